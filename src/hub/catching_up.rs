//! Lets clients and the application wait until a node that has just started has found its cluster, and has caught up.
//!
//! The core reports a `Stage` of the start: it is meeting peers, is stranded (it has not found its cluster in time), is
//! behind, has timed out, or is done. A `Phase` combines that with the search for the cluster, and is what tasks wait
//! for.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::timeout};

use super::{Hub, Incident, JoinStatus};
use crate::{
    base::{Tasks, clock},
    proto::{Core, Search, Stage},
};

/// How often the watcher task of a starting node checks the node's progress.
const ADVANCE_EVERY: Duration = Duration::from_millis(25);

/// The startup phase of a node, and the signal for the tasks that wait for it to change.
#[derive(Debug)]
pub(super) struct StartupWaiters {
    /// True once the core has reached [`Stage::Done`], so that requests need not lock it to ask.
    is_done: AtomicBool,
    phase: Mutex<Phase>,
    /// Wakes the tasks that wait for another phase, in a fixed order, so that a simulation can be repeated.
    changed: Notify,
}

impl Default for StartupWaiters {
    fn default() -> Self {
        Self { is_done: false.into(), phase: Mutex::new(Phase::Ready), changed: Notify::new() }
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Phase {
    /// The node has just started, and will probably find its cluster in a moment.
    Searching,
    /// The node has not found its cluster in that time.
    Stranded,
    Behind,
    Ready,
}

impl Hub {
    /// Returns why this node fails its health check, if it does. `clients` are the tasks of its clients.
    pub(crate) fn why_unready(&self, clients: &Tasks) -> Option<String> {
        if self.is_leaving(clients) {
            return Some("this node accepts no new clients".to_owned());
        }
        let is_returning = self.read(|core| core.is_returning(clock::now()));
        let why = "this node stood still, and is catching up with the cluster";
        self.why_cannot_deliver().or_else(|| is_returning.then(|| why.to_owned()))
    }

    /// Returns whether this node drains or shuts down.
    pub(crate) fn is_leaving(&self, clients: &Tasks) -> bool {
        clients.is_cancelled() || self.turned_away().is_some()
    }

    /// Returns why this node cannot give its delivery guarantees for a new message, if it cannot.
    pub(crate) fn why_cannot_deliver(&self) -> Option<String> {
        let why = if let Some(why) = self.why_starting() {
            return Some(why);
        } else if self.read(|core| core.lacks_peers()) {
            "this node has too few peers for its durability, or for `min_nodes`"
        } else if self.read(|core| core.is_ignored()) {
            "the other nodes ignore this one: see their warning `origins`"
        } else {
            return None;
        };
        Some(why.to_owned())
    }

    /// Returns what this node waits for before it is first ready, or since it has become unfit for clients.
    pub(crate) fn why_starting(&self) -> Option<String> {
        let obstacle = self.join_status().obstacle(clock::now());
        let why = obstacle.map(str::to_owned).or_else(|| self.why_behind());
        why.or_else(|| self.join_status().why_unfit())
    }

    /// Returns the status of this node's search for its cluster.
    pub(crate) fn join_status(&self) -> &Arc<JoinStatus> {
        &self.join_status
    }

    /// Returns a text that says how many operations this starting node lacks, and how many KiB it has of the largest
    /// snapshot that a peer is sending. Returns `None` unless the node is at the stage `Behind`.
    fn why_behind(&self) -> Option<String> {
        let Stage::Behind(operations) = self.advance_stage() else { return None };
        let why =
            format!("this node is catching up with the cluster: it lacks {operations} operations");
        Some(match self.read(Core::incoming_snapshot_bytes) / 1024 {
            0 => why,
            kib => format!("{why}, and has received {kib} KiB of a snapshot"),
        })
    }

    /// Reports the status of the search for the cluster to the core, and returns the resulting startup stage.
    ///
    /// The search goes on while `JoinStatus` names an obstacle, which is a reason not to start alone. Warns if the node
    /// has just given up waiting for operations.
    fn advance_stage(&self) -> Stage {
        if self.has_caught_up() {
            return Stage::Done;
        }
        let search = Search {
            is_going_on: self.join_status().obstacle(clock::now()).is_some(),
            is_too_small: self.join_status().is_too_small(),
        };
        let stage = self.with(|core, now| core.advance_startup(search, now));
        match stage {
            Stage::TimedOut(operations) => {
                self.warnings().note(Incident::CatchingUp, "missing operations", operations);
            }
            Stage::Done => self.catching_up.is_done.store(true, Ordering::Relaxed),
            Stage::Meeting | Stage::Stranded | Stage::Behind(_) => {}
        }
        stage
    }

    /// Waits until this node is first ready: for a few seconds while it searches for its cluster, and then for
    /// `catch_up_timeout`. Returns the reason if the node is still not ready.
    ///
    /// A node that has caught up, but is unfit for clients, is not ready either. `None` means that the node is ready.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn until_ready(&self, catch_up_timeout: Duration) -> Option<String> {
        if self.has_caught_up() {
            return self.join_status().why_unfit();
        }
        // Boxed, because each request has this future.
        Box::pin(async {
            self.until_phase(|phase| phase != Phase::Searching).await;
            let ready =
                timeout(catch_up_timeout, self.until_phase(|phase| phase == Phase::Ready)).await;
            if ready.is_ok() { self.join_status().why_unfit() } else { self.why_starting() }
        })
        .await
    }

    /// Waits until this node has caught up, so that the application may treat data that the node lacks as nonexistent.
    /// A node that has not found its cluster has nothing to wait for.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn until_caught_up(&self) {
        if !self.has_caught_up() {
            Box::pin(self.until_phase(|phase| matches!(phase, Phase::Stranded | Phase::Ready)))
                .await;
        }
    }

    /// Refreshes the phase periodically until the node has caught up. Each change wakes the tasks in `until_phase`.
    pub(crate) async fn watch_catching_up(&self) {
        while !self.tasks().is_cancelled() {
            let was_caught_up = self.has_caught_up();
            self.refresh_phase();
            if was_caught_up {
                return;
            }
            self.tasks().until_cancelled(tokio::time::sleep(ADVANCE_EVERY)).await;
        }
    }

    /// Waits until `is_awaited` accepts the phase, or the node shuts down.
    async fn until_phase(&self, is_awaited: fn(Phase) -> bool) {
        loop {
            let mut changed = pin!(self.catching_up.changed.notified());
            changed.as_mut().enable();
            if is_awaited(self.refresh_phase())
                || self.tasks().until_cancelled(changed).await.is_none()
            {
                return;
            }
        }
    }

    /// Computes the current phase and returns it. Wakes the waiting tasks if it has changed.
    fn refresh_phase(&self) -> Phase {
        let now = clock::now();
        // Read this first, because the peer that ends the search may have operations that this node lacks.
        let has_joined = self.join_status().obstacle(now).is_none();
        let phase = match self.advance_stage() {
            Stage::Behind(_) => Phase::Behind,
            _ if has_joined => Phase::Ready,
            Stage::Meeting => Phase::Searching,
            Stage::Stranded | Stage::TimedOut(_) | Stage::Done => Phase::Stranded,
        };
        let previous_phase = std::mem::replace(&mut *self.catching_up.phase.lock(), phase);
        if previous_phase != phase {
            self.catching_up.changed.notify_waiters();
        }
        phase
    }

    /// Returns whether the start of this node is over.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.catching_up.is_done.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;

    #[tokio::test(start_paused = true)]
    async fn a_waiting_client_is_woken_only_when_the_phase_changes() {
        let hub = Hub::new(NodeId::from_bits(1), Default::default(), Tasks::guarded());
        let hub = Arc::new(hub);
        hub.join_status().set_min_nodes(2, clock::now());
        let watched = Arc::clone(&hub);
        hub.tasks().spawn(tracing::Span::none(), async move {
            let _ = timeout(Duration::from_secs(60), watched.watch_catching_up()).await;
            let links = crate::hub::Links { count: 1, ..Default::default() };
            watched.join_status().handle_links(links, clock::now());
            watched.watch_catching_up().await;
        });
        let mut waiting = std::pin::pin!(hub.until_ready(Duration::MAX));
        let mut polls = 0;
        let counted = std::future::poll_fn(|cx| {
            polls += 1;
            waiting.as_mut().poll(cx)
        });
        assert_eq!(counted.await, None);
        assert_eq!(polls, 3, "searching, stranded, ready");
    }
}
