//! Shows the core's [impediments](Impediment) to the rest of the node, and lets tasks wait for them.
//!
//! The set is copied after each change of the core, so that a request need not lock the core to ask.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{sleep, timeout, timeout_at},
};

use super::{Hub, Incident};
use crate::{
    base::clock,
    proto::{Act, Core, Impediment, Impediments, Search, Stage},
};

/// How often a starting node reports its search for the cluster to the core.
const REPORT_EVERY: Duration = Duration::from_millis(25);

/// For how long after its start a node will probably find its cluster in a moment, so that clients wait for that.
const FINDS_WITHIN: Duration = Duration::from_secs(5);

/// How long a read waits for a node that has worked before, and is catching up again.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// A copy of the core's impediments, and the signal for the tasks that wait for them to change.
#[derive(Debug)]
pub(super) struct ConditionCopy {
    impediments: AtomicU32,
    /// Wakes its tasks in a fixed order, so that a simulation can be repeated.
    changed: Notify,
    created_at: Instant,
    /// True once the core has reached [`Stage::Done`].
    has_started: AtomicBool,
    /// True from the start until the node has first been able to read.
    is_new: AtomicBool,
    /// Why the node has no seat.
    why_no_seat: Mutex<String>,
}

/// A node cannot answer, because it may lack data. Another node can, and so can this one later.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct NotReady;

impl ConditionCopy {
    pub(super) fn new(core: &Core, now: Instant) -> Self {
        Self {
            impediments: core.lasting_impediments().to_bits().into(),
            changed: Notify::new(),
            created_at: now,
            has_started: false.into(),
            is_new: false.into(),
            why_no_seat: Mutex::default(),
        }
    }

    /// Copies the impediments, under the core's lock. Returns true if they have changed: then call `notify`.
    #[inline]
    pub(super) fn update(&self, core: &Core) -> bool {
        let bits = core.lasting_impediments().to_bits();
        let has_changed = self.impediments.load(Relaxed) != bits;
        if has_changed {
            self.impediments.store(bits, Relaxed);
        }
        has_changed
    }

    pub(super) fn notify(&self) {
        self.changed.notify_waiters();
    }
}

impl Hub {
    /// Sets or ends an impediment that the core cannot know of.
    pub(crate) fn set_impediment(&self, impediment: Impediment, holds: bool) {
        self.with(|core, now| core.set_impediment(impediment, holds, now));
    }

    /// Sets why this node has no seat, or that it has one.
    pub(crate) fn set_seat_obstacle(&self, why: Option<String>) {
        let has_no_seat = why.is_some();
        if let Some(why) = why {
            *self.condition.why_no_seat.lock() = why;
        }
        self.set_impediment(Impediment::NoSeat, has_no_seat);
    }

    /// Returns this node's impediments, except those of a pause that it has not noticed yet.
    pub(crate) fn impediments(&self) -> Impediments {
        Impediments::from_bits(self.condition.impediments.load(Relaxed))
    }

    pub(crate) fn may(&self, act: Act) -> bool {
        self.impediments().allows(act)
    }

    /// Returns why this node must not do an act, or `None` if it may.
    pub(crate) fn why_not(&self, act: Act) -> Option<String> {
        let impediment = self.impediments().blocker(act)?;
        let details = match impediment {
            Impediment::Searching => self.join_status().obstacle(clock::now()).map(str::to_owned),
            Impediment::Starting => self.describe_catch_up(),
            Impediment::NoSeat => Some(self.condition.why_no_seat.lock().clone()),
            _ => None,
        };
        Some(details.unwrap_or_else(|| impediment.to_string()))
    }

    /// Returns whether the start of this node is over.
    pub(crate) fn has_started(&self) -> bool {
        self.condition.has_started.load(Relaxed)
    }

    /// Returns why this node lets no request in, if it does not. A starting node first waits: for a few seconds while
    /// it searches for most of its cluster, and then for `patience`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn until_admitting(&self, patience: Duration) -> Option<String> {
        let found_by = self.condition.created_at + FINDS_WITHIN;
        let is_young = || clock::now() < found_by;
        if !self.may(Act::Admit) && (!self.has_started() || is_young()) {
            // Boxed, because each request has this future.
            Box::pin(async {
                let has_found = self.until_impediments(|set| {
                    !set.contains(Impediment::Searching) && !set.contains(Impediment::Minority)
                });
                let _ = timeout_at(found_by.into(), has_found).await;
                // While the nodes start together, their count goes up and down.
                let is_decided = |set: Impediments| {
                    let lasting = if is_young() { set.without(Impediment::Minority) } else { set };
                    set.allows(Act::Admit) || !lasting.allows(Act::Serve)
                };
                let _ = timeout(patience, self.until_impediments(is_decided)).await;
            })
            .await;
        }
        self.why_not(Act::Admit)
    }

    /// Returns why this node sends its clients away, if it does. After a stop of all nodes, each is a minority for a
    /// moment, so a node that has just started first waits for the others.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn until_serving(&self, patience: Duration) -> Option<String> {
        if self.impediments().blocker(Act::Serve)? == Impediment::Minority {
            Box::pin(self.until_admitting(patience)).await;
        }
        self.why_not(Act::Serve)
    }

    /// Reads the core once the application may treat what this node lacks as nonexistent.
    ///
    /// A new node waits for its cluster without a limit, because a program that reads right after its start would
    /// otherwise end before its peers can meet it.
    ///
    /// # Errors
    ///
    /// [`NotReady`]: the node has stopped or shuts down, or has not caught up again within `READ_TIMEOUT`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn read_current<T>(&self, read: impl Fn(&Core) -> T) -> Result<T, NotReady> {
        let try_read =
            || self.locked(|state| state.core.may(Act::Read, state.now).then(|| read(&state.core)));
        if let Some(value) = try_read() {
            return Ok(value);
        }
        let mut give_up_at = clock::now() + READ_TIMEOUT;
        loop {
            let changed = self.condition.changed.notified();
            if let Some(value) = try_read() {
                return Ok(value);
            }
            if self.condition.is_new.load(Relaxed)
                || self.impediments().contains(Impediment::Starting)
            {
                give_up_at = clock::now() + READ_TIMEOUT;
            } else if !self.may(Act::Write) || clock::now() >= give_up_at {
                return Err(NotReady);
            }
            let waiting = self.tasks().until_cancelled(timeout(READ_TIMEOUT / 10, changed));
            Box::pin(waiting).await.ok_or(NotReady)?.ok();
        }
    }

    /// Waits while this node has started in a minority, for the same reason as [`read_current`](Self::read_current).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    #[inline]
    pub(crate) async fn until_first_write(&self) {
        if self.condition.is_new.load(Relaxed) && !self.may(Act::Write) {
            Box::pin(self.until_impediments(|set| set.allows(Act::Write))).await;
        }
    }

    /// Waits until `is_awaited` accepts this node's impediments, or the node shuts down.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn until_impediments(&self, is_awaited: impl Fn(Impediments) -> bool) {
        loop {
            let changed = self.condition.changed.notified();
            if is_awaited(self.impediments())
                || self.tasks().until_cancelled(changed).await.is_none()
            {
                return;
            }
        }
    }

    /// Begins the start. Returns the future that advances it until the node has caught up, and has been able to read.
    pub(crate) fn begin_start(self: &Arc<Self>) -> impl Future<Output = ()> + use<> {
        self.condition.is_new.store(true, Relaxed);
        self.report_search();
        let hub = Arc::clone(self);
        async move {
            while !hub.has_started()
                && hub.tasks().until_cancelled(sleep(REPORT_EVERY)).await.is_some()
            {
                hub.report_search();
            }
            hub.until_impediments(|set| set.allows(Act::Read)).await;
            hub.condition.is_new.store(false, Relaxed);
        }
    }

    /// Reports the status of the search for the cluster to the core. Warns if the node has just given up operations.
    fn report_search(&self) {
        if self.read(|core| core.has_members() || core.allows_split_brain()) {
            self.join_status().allow_minority();
        }
        let search = Search {
            is_going_on: self.join_status().obstacle(clock::now()).is_some(),
            is_too_small: self.join_status().is_too_small(),
        };
        let (stage, given_up) =
            self.with(|core, now| (core.handle_search(search, now), core.take_given_up()));
        if let Some(operations) = given_up {
            self.warnings().note(Incident::CatchingUp, "missing operations", operations);
        }
        self.condition.has_started.store(stage == Stage::Done, Relaxed);
        if self.may(Act::Read) {
            self.condition.is_new.store(false, Relaxed);
        }
    }

    /// Returns a text that says how many operations this starting node lacks, and how many KiB it has of the largest
    /// snapshot that a peer is sending.
    fn describe_catch_up(&self) -> Option<String> {
        let Stage::Behind(operations) = self.read(Core::stage) else { return None };
        let why = format!("{}: it lacks {operations} operations", Impediment::Starting);
        Some(match self.read(Core::incoming_snapshot_bytes) / 1024 {
            0 => why,
            kib => format!("{why}, and has received {kib} KiB of a snapshot"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{base::Tasks, hub::Links, id::NodeId};

    #[tokio::test(start_paused = true)]
    async fn a_node_that_waits_for_its_cluster_admits_nobody_and_reads_nothing() {
        let hub = Arc::new(Hub::new(NodeId::from_bits(1), Default::default(), Tasks::guarded()));
        hub.join_status().set_min_nodes(2, clock::now());
        hub.tasks().spawn(tracing::Span::none(), hub.begin_start());
        assert!(hub.until_admitting(Duration::ZERO).await.unwrap().contains("min_nodes"));
        let mut reading = std::pin::pin!(hub.read_current(|_| ()));
        assert!(timeout(9 * READ_TIMEOUT, &mut reading).await.is_err());

        hub.join_status().handle_links(Links { count: 1, ..Links::default() }, clock::now());
        assert_eq!(reading.await, Ok(()));
        assert_eq!(hub.until_admitting(Duration::ZERO).await, None);
    }
}
