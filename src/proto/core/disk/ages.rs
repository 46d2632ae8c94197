//! Ages the messages that come from a store, by the time that [`Uptime`](crate::proto::replication::uptime::Uptime) has counted.

use std::time::{Duration, Instant};

use crate::{id::MessageId, proto::Core};

/// Makes each message that was loaded from the disk, at or before `loaded_at`, older by `age_of` its id. Messages that
/// this node has published since its start keep their age. Then requests a checkpoint, and drops the messages that have
/// expired.
pub(in crate::proto::core) fn add(
    core: &mut Core,
    loaded_at: Instant,
    age_of: impl Fn(MessageId) -> Duration,
    now: Instant,
) {
    let own_node = core.id;
    let age_of = |id: MessageId| if id.origin == own_node { Duration::ZERO } else { age_of(id) };
    core.peers.tails.add_ages(loaded_at, age_of);
    if core.replica.topics().messages() == 0 {
        return;
    }
    for key in core.replica.topics().keys() {
        core.replica.topics_mut().get_mut(key).log.add_ages(loaded_at, age_of);
    }
    core.disk.request_checkpoint();
    drop_expired(core, now);
}

/// Trims the logs to which a store or a snapshot has brought expired messages. Does nothing during a restore.
pub(in crate::proto::core) fn drop_expired(core: &mut Core, now: Instant) {
    let stored_by_all = core.peers.stable(core.replica.applied());
    for key in core.replica.topics().keys() {
        let has_expired = core.replica.topics().get(key).log.expired(Some(now)).next().is_some();
        if has_expired && core.restoring.is_none() {
            core.trim_log(key, &stored_by_all, now);
        }
    }
}
