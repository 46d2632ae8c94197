//! Counts the time in which any node of the cluster runs, so that messages keep their ages across restarts.
//!
//! A node writes [ticks](Tick) between the records of its store. The next node on that store adds up the ticks behind
//! each message. Its peers' ticks then show how long the cluster ran without it. The time of day only limits that, so
//! a wrong clock never makes a message expire.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use crate::id::MessageId;

/// By how much a stored message may seem older than it is.
pub(in crate::proto) const PRECISION: Duration = Duration::from_millis(100);

/// An idle node writes a tick after this part of its run, and at least every `MAX_PAUSE`. If all nodes are killed, the
/// time since their last tick does not count.
const PAUSE_PART: u32 = 64;
const MAX_PAUSE: Duration = Duration::from_secs(10);

/// How long the cluster has run, as a node writes it to its store or sends it to a peer.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Tick {
    /// The time in which any node has run.
    pub total: Duration,
    /// In a store, the time since the tick or the checkpoint before.
    pub elapsed: Duration,
    /// In a store, the time since 1970, if it is known.
    pub today: Option<Duration>,
}

/// One node's count of the time in which the cluster has run.
#[derive(Debug, Default)]
pub(in crate::proto) struct Uptime {
    /// When this node began to count, and the total at that moment.
    counting_since: Option<Instant>,
    total_at_start: Duration,
    /// When the last tick or checkpoint for the store was made.
    stored_at: Option<Instant>,
    /// How much of the time between the last stored tick and this node's start is not counted yet.
    downtime: Duration,
    replay: Replay,
}

impl Uptime {
    /// Notes a tick that is loaded from the store.
    pub(in crate::proto) fn load_tick(&mut self, tick: Tick, today: Option<Duration>) {
        self.total_at_start = tick.total;
        let downtime = today.zip(tick.today).map(|(today, then)| today.saturating_sub(then));
        self.downtime = downtime.unwrap_or_default();
        self.replay.downtime = downtime;
        self.replay.elapsed = self.replay.elapsed.saturating_add(tick.elapsed);
    }

    /// Returns the time of day that has passed since the last tick that was loaded.
    pub(in crate::proto) fn downtime(&self) -> Duration {
        self.downtime
    }

    /// Notes an operation that is loaded from the store.
    pub(in crate::proto) fn load_op(&mut self, id: MessageId) {
        if self.replay.age_of(id) > Duration::ZERO {
            self.replay.stored.insert(id, self.replay.elapsed);
        }
    }

    /// Begins to count, and returns how much older the loaded operations have become in the store.
    pub(in crate::proto) fn finish_loading(&mut self, now: Instant) -> Replay {
        self.counting_since = Some(now);
        std::mem::take(&mut self.replay)
    }

    /// Adopts the cluster's total running time from a peer's `tick`, if that is higher than this node's. The difference
    /// may show that the cluster has run while this node's store was not in use. In that case, returns when the store
    /// was loaded, and how much running time it has missed. Returns `None` if that is less than `PRECISION`.
    pub(in crate::proto) fn handle_peer(
        &mut self,
        tick: Tick,
        now: Instant,
    ) -> Option<(Instant, Duration)> {
        let peer_lead = tick.total.saturating_sub(self.for_peer(now).total);
        self.total_at_start = self.total_at_start.saturating_add(peer_lead);
        let missed = peer_lead.min(self.downtime);
        self.downtime -= missed;
        (missed >= PRECISION).then_some((self.counting_since?, missed))
    }

    /// Notes that a checkpoint has the ages up to `now`.
    pub(in crate::proto) fn handle_checkpoint(&mut self, now: Option<Instant>) {
        self.stored_at = now;
    }

    /// Returns a tick with the current total, to be sent to a peer.
    pub(in crate::proto) fn for_peer(&mut self, now: Instant) -> Tick {
        let run = now.saturating_duration_since(*self.counting_since.get_or_insert(now));
        Tick { total: self.total_at_start.saturating_add(run), ..Tick::default() }
    }

    /// Returns a tick, a record of the running time, to write to the store. Returns `None` if the last one is at most
    /// `pause` old. The first call only starts the timer.
    pub(in crate::proto) fn poll_store(&mut self, pause: Duration, now: Instant) -> Option<Tick> {
        let elapsed = now.saturating_duration_since(*self.stored_at.get_or_insert(now));
        if elapsed <= pause {
            return None;
        }
        self.stored_at = Some(now);
        Some(Tick { elapsed, ..self.for_peer(now) })
    }

    /// Returns the time between the ticks of a node that has nothing else to store.
    pub(in crate::proto) fn idle_pause(&self, now: Instant) -> Duration {
        let run = now.saturating_duration_since(self.counting_since.unwrap_or(now));
        (run / PAUSE_PART).clamp(PRECISION, MAX_PAUSE)
    }
}

/// The times in the journal of a store, counted from its checkpoint.
#[derive(Debug, Default)]
pub(in crate::proto) struct Replay {
    elapsed: Duration,
    /// The time of day that has passed since the last tick, if that has one.
    downtime: Option<Duration>,
    /// The first operation of each origin after a tick, and the time of that tick.
    stored: BTreeMap<MessageId, Duration>,
}

impl Replay {
    /// Returns a lower bound for how long the store has had an operation, including the time in which no node ran.
    pub(in crate::proto) fn stored_for(&self, id: MessageId) -> Option<Duration> {
        Some(self.age_of(id).saturating_add(self.downtime?).saturating_sub(PRECISION))
    }

    /// Returns how much running time the store has recorded since the operation `id` was written. For an operation that
    /// is part of the checkpoint, returns the time since the checkpoint.
    pub(in crate::proto) fn age_of(&self, id: MessageId) -> Duration {
        match self.stored.range(..=id).next_back() {
            Some((first, &stored)) if first.origin == id.origin => {
                self.elapsed.saturating_sub(stored)
            }
            _ => self.elapsed,
        }
    }
}
