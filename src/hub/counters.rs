//! A hub's counters, latency samples and node events.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::sync::broadcast;
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

#[cfg(feature = "socketio")]
use super::connection::Connection;
use super::{
    FailedCalls, Hub, Load, LockedState,
    statistics::{Counters, MAX_SETTLING, SAMPLE_EVERY, SETTLED_EVERY, Statistics},
};
#[cfg(feature = "socketio")]
use crate::proto::AttachmentKey;
use crate::{
    base::clock,
    proto::{Batch, Core, Ending, NodeEvent, SmallMap, Verdict, WatchKey},
};

/// Samples of how long deliveries and settling take.
#[derive(Debug, Default)]
pub(super) struct Samples {
    /// How many times connections were woken.
    batch_count: u32,
    /// The messages that are watched until they settle, and when each was published.
    settling: SmallMap<WatchKey, Instant>,
    /// The earliest time for the next sample.
    next_sample_at: Option<Instant>,
}

impl Samples {
    /// Records the latency of the first message in one of every [`SAMPLE_EVERY`] batches. Skips a client that
    /// was disconnected when that message was published.
    pub(super) fn sample_delivery(
        &mut self,
        core: &Core,
        attached_at: Instant,
        batch: &Batch,
        counters: &Counters,
    ) {
        self.batch_count = self.batch_count.wrapping_add(1);
        if self.batch_count.is_multiple_of(SAMPLE_EVERY)
            && counters.is_on()
            && let Some(first) = batch.entries.first()
            && let Some(stored) = core.view().stored_at(first.id())
            && attached_at <= stored
        {
            counters.delivery.record(clock::now().saturating_duration_since(stored));
        }
    }

    /// Starts timing how long the message that was just published takes to settle, if a sample is due.
    ///
    /// A message is settled once every recipient has it or is gone.
    pub(super) fn sample_published(&mut self, core: &mut Core, now: Instant) {
        let Some(id) = core.outputs().published.take() else { return };
        let is_due = self.next_sample_at.is_none_or(|next| next <= now);
        if is_due && self.settling.len() < MAX_SETTLING {
            self.next_sample_at = Some(now + SETTLED_EVERY);
            self.settling.insert(core.watch_settled(id), now);
        }
    }

    /// Stops timing a message, and returns how long it took until every recipient had it or was gone.
    ///
    /// `verdict` is the outcome that the core reports under `key`. Returns `None` if that key belongs to no latency
    /// sample, or if the message did not end as acknowledged.
    pub(super) fn finish_sample(
        &mut self,
        key: WatchKey,
        verdict: Verdict,
        now: Instant,
    ) -> Option<Duration> {
        let since = self.settling.remove(&key)?;
        let is_settled = verdict == Verdict::Settled(Some(Ending::Acknowledged));
        is_settled.then(|| now.saturating_duration_since(since))
    }
}

impl Hub {
    /// Counts a stream that is written here, until the result is dropped.
    pub(crate) fn count_writer(&self) -> TaskTrackerToken {
        self.writers.token()
    }

    /// Returns how many streams are being written here.
    pub(crate) fn writers(&self) -> usize {
        self.writers.len()
    }

    /// Counts a run of a push, until the result is dropped.
    pub(crate) fn begin_run(&self) -> TaskTrackerToken {
        self.running_pushes.token()
    }

    /// Returns how many pushes are running on this node.
    pub(crate) fn runs(&self) -> usize {
        self.running_pushes.len()
    }

    /// Waits until no push is running on this node.
    pub(crate) async fn until_no_runs(&self) {
        self.running_pushes.close();
        self.running_pushes.wait().await;
    }

    /// Returns the tracker of the handlers of an `App` that are running.
    pub(crate) fn app_runs(&self) -> &TaskTracker {
        &self.app_runs
    }

    /// Returns the counters.
    pub(crate) fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Returns the record of failed calls.
    pub(crate) fn failed_calls(&self) -> &FailedCalls {
        &self.failed_calls
    }

    /// Returns how far the node is behind.
    pub(crate) fn load(&self) -> &Load {
        &self.load
    }

    /// Returns what was counted. `None` while counting is off.
    ///
    /// `unrecorded` are the deliveries that busy topics have made under their own locks, and the core has not counted
    /// yet.
    pub(crate) fn statistics(&self) -> Option<Statistics> {
        let (deliveries, unrecorded) = self.locked(|state| {
            self.counters
                .is_on()
                .then(|| (state.core.view().deliveries(), state.live_topics.unrecorded()))
        })?;
        Some(Statistics {
            given: deliveries.given + unrecorded,
            withheld: deliveries.withheld,
            confirmed: deliveries.confirmed,
            gaps: deliveries.gaps,
            slow: deliveries.slow,
            fleeting: deliveries.fleeting,
            fleeting_dropped: deliveries.fleeting_dropped,
            ..self.counters.read()
        })
    }

    /// Switches counting on or off.
    pub(crate) fn count_statistics(&self, on: bool) {
        self.locked(|LockedState { core, slots, live_topics, .. }| {
            slots.values_mut().for_each(|slot| live_topics.take_back(core, slot));
            core.count_deliveries(on);
            self.counters.switch(on);
        });
    }

    /// Returns a receiver of the events from now on.
    pub(crate) fn follow(&self) -> broadcast::Receiver<NodeEvent> {
        let events = self.event_sender.subscribe();
        self.locked(|state| state.core.set_followed(true));
        events
    }

    /// Broadcasts node events. The core stops collecting events once there are no receivers.
    pub(super) fn broadcast_events(&self, events: Vec<NodeEvent>) {
        for event in events {
            if self.event_sender.send(event).is_err() {
                let is_followed = self.event_sender.receiver_count() > 0;
                self.locked(|state| state.core.set_followed(is_followed));
                return;
            }
        }
    }

    /// Records that an attached client has changed its transport.
    #[cfg(feature = "socketio")]
    pub(crate) fn set_connection(&self, key: AttachmentKey, connection: Connection) {
        let before = self.locked(|state| {
            Some(std::mem::replace(&mut state.slots.get_mut(&key)?.connection, connection))
        });
        if let Some(before) = before {
            self.counters.opened(Some(connection.transport));
            self.counters.ended(Some(before.transport));
        }
    }
}

/// A guard that counts a bare WebSocket as open until it is dropped.
#[derive(Debug)]
pub(crate) struct CountedSocket(Arc<Hub>);

impl CountedSocket {
    pub(crate) fn new(hub: Arc<Hub>) -> Self {
        hub.counters.opened(None);
        Self(hub)
    }
}

impl Drop for CountedSocket {
    fn drop(&mut self) {
        self.0.counters.ended(None);
    }
}
