//! Replicates the operations of a leaving node to its peers, for as long as that makes progress.

use std::time::{Duration, Instant};

use tokio::time::{timeout, timeout_at};
use tracing::{info, warn};

use super::Mesh;
use crate::{
    base::clock,
    proto::{Core, Position},
};

/// How much a link must carry in one step to count as progress. Gossip and heartbeats stay far below that.
const PROGRESS_BYTES: u64 = 48 << 10;

/// How many steps a hand-over that has made progress may stall: a link may be down, or the peer may be restoring.
const MAX_STALLED_STEPS: u32 = 2;

pub(crate) const LONGEST_HAND_OVER: Duration = Duration::from_secs(600);

impl Mesh {
    /// Stops accepting new work, and waits until the peers have all of this node's operations. Checks for progress
    /// after each `step`. If no peer answers while only this node has some messages or pushes, waits until `end` for
    /// one to answer. Returns how many messages and pushes no peer has received.
    pub(super) async fn hand_over(&self, step: Duration, end: Instant) -> usize {
        let hub = &self.local.hub;
        let applied = hub.with(|core, now| {
            core.mark_member_left(core.id(), now);
            core.begin_leaving();
            core.replica().applied().clone()
        });
        let is_isolated = |core: &Core| core.is_cut_off(clock::now());
        loop {
            let is_done = self.try_send_all(&applied, step).await;
            let is_in_doubt = |core: &Core| !is_done || is_isolated(core);
            let messages =
                hub.read(|core| if is_in_doubt(core) { core.unreplicated_count() } else { 0 });
            if messages == 0 {
                return 0;
            }
            if is_done && clock::now() < end {
                warn!(
                    messages,
                    "shutdown: no peer answers; waiting for one to take the messages that only this node has"
                );
                let peer_answers = hub.until_reported(|core| !is_isolated(core));
                if timeout_at(end.into(), peer_answers).await.is_ok() {
                    continue;
                }
            }
            warn!(messages, "shutdown: no peer has taken these messages and pushes");
            return messages;
        }
    }

    /// Waits until the linked peers have all operations in `applied`. Logs a warning and returns false if replication
    /// stalls or takes too long.
    ///
    /// Checks the links after each `step`. Gives up if the first step brings no progress, or after more than
    /// `MAX_STALLED_STEPS` later steps in a row without any. Once a step has passed, success also needs at least one
    /// peer that is still linked.
    async fn try_send_all(&self, applied: &Position, step: Duration) -> bool {
        let hub = &self.local.hub;
        let end = clock::now() + LONGEST_HAND_OVER;
        let mut stalled_steps_left = None; // `None` until a step has brought progress.
        loop {
            let before = self.links();
            let is_done = |core: &Core| {
                core.has_handed_over(applied)
                    && (stalled_steps_left.is_none() || core.linked_peers() > 0)
            };
            if timeout(step, hub.until_reported(is_done)).await.is_ok() {
                return true;
            }
            let has_progress = self.links().iter().any(|link| {
                let earlier = before.iter().find(|earlier| earlier.to == link.to);
                earlier.is_none_or(|earlier| {
                    link.lag < earlier.lag
                        || link.sent_bytes.abs_diff(earlier.sent_bytes) >= PROGRESS_BYTES
                })
            });
            if has_progress && stalled_steps_left.is_none() {
                info!("shutdown: still sending peers what they lack");
            }
            stalled_steps_left = if has_progress {
                Some(MAX_STALLED_STEPS)
            } else {
                stalled_steps_left.and_then(|steps: u32| steps.checked_sub(1))
            };
            if stalled_steps_left.is_none() || clock::now() >= end {
                break;
            }
        }
        let (stored_by_peers, kept_messages) =
            hub.read(|core| (core.heard_of(), core.replica().topics().messages()));
        match applied
            .iter()
            .filter_map(|(origin, next)| next.since(stored_by_peers.get(origin)))
            .sum::<u64>()
        {
            0 => warn!(
                "shutdown: replication incomplete; a peer is behind, and gets the rest from the others"
            ),
            operations => warn!(
                operations,
                kept_messages,
                "shutdown: replication incomplete; some operations are on no other live node, and their messages and sessions are lost without a store"
            ),
        }
        false
    }
}
