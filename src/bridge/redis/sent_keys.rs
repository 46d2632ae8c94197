//! The keys of the messages that an outbound bridge has added to its stream lately.
//!
//! Redis keeps them, so they outlast the node that ran the bridge. They change in one transaction with the bridge's
//! position, so a node that has read outdated ones cannot write.

use std::time::Duration;

use ::redis::{Pipeline, RedisResult, cmd};

use super::{BridgeTask, Connection, Failure, in_slot_of, key};
use crate::{
    base::logging::info,
    bridge::{deduplication_key::DeduplicationKey, outbox::Outgoing},
};

/// For how many seconds Redis keeps a key: as long as the nodes do.
const KEPT_SECONDS: u64 = 600;

/// Where Redis has the keys. Each holds the time of its message, in milliseconds since 1970.
pub(super) struct SentKeys {
    /// `None` if the user may not have such keys.
    prefix: Option<String>,
}

impl SentKeys {
    /// Chooses a key prefix that Redis accepts together with the stream. Without one, no keys are recorded.
    pub(super) async fn find(task: &BridgeTask, redis: &mut Connection) -> Result<Self, Failure> {
        let plain = format!("{}:key:", key(task));
        for prefix in [plain.clone(), in_slot_of(task.stream(), &plain)] {
            // Two keys, because in cluster mode one may be in the stream's slot by chance.
            let mut probe = cmd("MGET");
            probe.arg(task.stream()).arg(format!("{prefix}a")).arg(format!("{prefix}b"));
            match probe.exec_async(redis).await {
                Ok(()) => return Ok(Self { prefix: Some(prefix) }),
                Err(error) if matches!(error.code(), Some("CROSSSLOT" | "NOPERM" | "ERR")) => {}
                Err(error) => return Err(error.into()),
            }
        }
        info!(
            bridge = task.name(),
            "Redis refuses MGET of {plain}*, so a repeated publish may reach the stream twice"
        );
        Ok(Self { prefix: None })
    }

    /// Removes from `messages` those of which a copy was already sent to the stream. Redis holds a time in milliseconds
    /// for each publish key that was sent, which tells a copy from a later reuse of the key.
    pub(super) async fn remove_copies(
        &self,
        messages: &mut Vec<Outgoing>,
        redis: &mut Connection,
    ) -> RedisResult<()> {
        let names = self.names(messages);
        if names.is_empty() {
            return Ok(());
        }
        let times: Vec<Option<Vec<u8>>> = cmd("MGET").arg(names).query_async(redis).await?;
        let mut times = times.into_iter().map(|time| str::from_utf8(&time?).ok()?.parse().ok());
        messages.retain(|message| {
            let Some((_, deduplication_key)) = self.name(message) else { return true };
            let sent = times.next().flatten().map(Duration::from_millis);
            !sent.is_some_and(|sent| deduplication_key.is_copy_of(sent))
        });
        Ok(())
    }

    /// Adds the command that remembers the key of a message, if it has one.
    pub(super) fn remember(&self, message: &Outgoing, commands: &mut Pipeline) {
        if let Some((name, DeduplicationKey { keyed_at: Some(at), .. })) = self.name(message) {
            let millis = at.as_millis().to_string();
            commands.cmd("SET").arg(name).arg(millis).arg("EX").arg(KEPT_SECONDS).ignore();
        }
    }

    /// Returns the keys in Redis for those of the messages that have keys.
    pub(super) fn names(&self, messages: &[Outgoing]) -> Vec<String> {
        messages.iter().filter_map(|message| Some(self.name(message)?.0)).collect()
    }

    fn name<'a>(&self, message: &'a Outgoing) -> Option<(String, &'a DeduplicationKey)> {
        let deduplication_key = message
            .deduplication_key
            .as_ref()
            .filter(|deduplication_key| deduplication_key.keyed_at.is_some())?;
        Some((format!("{}{}", self.prefix.as_ref()?, deduplication_key.text), deduplication_key))
    }
}
