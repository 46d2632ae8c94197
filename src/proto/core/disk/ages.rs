//! Ages the messages that come from a store, by the time that [`Uptime`](crate::proto::replication::uptime::Uptime) has counted.

use std::time::{Duration, Instant};

use crate::{id::MessageId, proto::Core};

impl Core {
    /// Makes each message that was loaded from the disk, at or before `loaded_at`, older by `age_of` its id. Messages that
    /// this node has published since its start keep their age. Then requests a checkpoint, and drops the messages that have
    /// expired.
    pub(in crate::proto::core) fn age_loaded_messages(
        &mut self,
        loaded_at: Instant,
        age_of: impl Fn(MessageId) -> Duration,
        now: Instant,
    ) {
        let own_node = self.id;
        let age_of =
            |id: MessageId| if id.origin == own_node { Duration::ZERO } else { age_of(id) };
        self.peers.tails.add_ages(loaded_at, age_of);
        if self.replica.topics().messages() == 0 {
            return;
        }
        for key in self.replica.topics().keys() {
            self.replica.topics_mut().get_mut(key).log.add_ages(loaded_at, age_of);
        }
        self.disk.request_checkpoint();
        self.drop_expired_messages(now);
    }

    /// Trims the logs to which a store or a snapshot has brought expired messages. Does nothing during a restore.
    pub(in crate::proto::core) fn drop_expired_messages(&mut self, now: Instant) {
        let stored_by_all = self.peers.stable(self.replica.applied());
        for key in self.replica.topics().keys() {
            let has_expired =
                self.replica.topics().get(key).log.expired(Some(now)).next().is_some();
            if has_expired && self.restoring.is_none() {
                self.trim_log(key, &stored_by_all, now);
            }
        }
    }
}
