//! Whether a node that has just started has what its cluster knows. Until then it must not take "unknown" for "none".
//!
//! ```text
//!             it meets a further peer
//!   Starting <=======================> Behind --+ a round took long
//!       |     it has what they had        ^-----+
//!       | it has met nobody new for a while
//!       v
//!     Ready
//! ```

use std::{
    fmt,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::timeout};

use super::{Arrival, Hub, Incident, Incidents};
use crate::{
    base::{Tasks, clock},
    proto::{Position, hold_back, linked_peers},
};

/// How long a node expects to meet further peers, after its start or its last round.
const MEETS_WITHIN: Duration = Duration::from_secs(5);

/// After a longer round, the cluster has moved on, and another round follows.
const SHORT_ROUND: Duration = Duration::from_secs(1);
const MAX_ROUNDS: u32 = 3;

/// When a node serves what it has: after a round this long, or after so long without a peer that has more.
const LONGEST_ROUND: Duration = Duration::from_secs(3_600);
const LONGEST_STALL: Duration = Duration::from_secs(15);

/// How often one task of a starting node looks how far it is.
const LOOK_EVERY: Duration = Duration::from_millis(25);

/// How far a starting node is.
#[derive(Debug)]
pub(super) struct Progress {
    state: Mutex<CatchingUp>,
    phase: Mutex<Phase>,
    /// Wakes those who wait for another phase, in a fixed order, so that a simulation can be repeated.
    changed: Notify,
}

impl Default for Progress {
    fn default() -> Self {
        Self {
            state: Mutex::new(CatchingUp::new()),
            phase: Mutex::new(Phase::Ready),
            changed: Notify::new(),
        }
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Phase {
    /// The node has just started, and will probably find its cluster in a moment.
    Searching,
    /// It has not found its cluster in that time.
    Stranded,
    Behind,
    Ready,
}

/// The first catching up of a node.
#[derive(Debug)]
enum CatchingUp {
    /// The node has all that so many peers have.
    Starting {
        until: Option<Instant>,
        peers: usize,
    },
    Behind(Round),
    Ready,
}

/// The wait for what the peers had at one moment.
#[derive(Debug)]
struct Round {
    target: Position,
    peers: usize,
    number: u32,
    since: Instant,
    /// When a linked peer last had anything that the node lacks.
    offered_at: Instant,
}

/// What a node knows at one moment.
struct Knowledge {
    /// What it has applied, also of retired origins. Nothing of a snapshot counts until it is complete.
    applied: Position,
    /// How many peers are linked, and what they have.
    peers: usize,
    heard_of: Position,
    is_restoring: bool,
    is_searching: bool,
}

/// How far a node is behind.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Behind {
    operations: u64,
    /// How much of a snapshot has arrived.
    received_bytes: usize,
}

impl fmt::Display for Behind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "this node is catching up with the cluster: it lacks {} operations",
            self.operations
        )?;
        match self.received_bytes >> 10 {
            0 => Ok(()),
            kib => write!(f, ", and has received {kib} KiB of a snapshot"),
        }
    }
}

impl CatchingUp {
    const fn new() -> Self {
        Self::Starting { until: None, peers: 0 }
    }

    /// Returns how many operations the node lacks, if it is behind.
    fn advance(&mut self, known: &Knowledge, incidents: &Incidents, now: Instant) -> Option<u64> {
        loop {
            *self = match self {
                Self::Ready => return None,
                Self::Starting { peers, .. } if known.peers > *peers => {
                    Self::Behind(Round::new(1, known, now))
                }
                Self::Starting { until, peers } => {
                    *peers = known.peers; // Another node may take the place of one that is lost.
                    if now < *until.get_or_insert(now + MEETS_WITHIN) || known.is_searching {
                        return None;
                    }
                    Self::Ready
                }
                Self::Behind(round) => match round.lacks(known, now) {
                    Some(lacks) if round.is_late(now) => {
                        incidents.note(Incident::CatchingUp, "missing operations", lacks);
                        Self::Starting { until: Some(now), peers: known.peers }
                    }
                    Some(lacks) => return Some(lacks),
                    None if now >= round.since + SHORT_ROUND && round.number < MAX_ROUNDS => {
                        Self::Behind(Round::new(round.number + 1, known, now))
                    }
                    None => Self::Starting { until: None, peers: round.peers },
                },
            };
        }
    }
}

impl Round {
    fn new(number: u32, known: &Knowledge, now: Instant) -> Self {
        Self {
            target: known.heard_of.clone(),
            peers: known.peers,
            number,
            since: now,
            offered_at: now,
        }
    }

    fn lacks(&mut self, known: &Knowledge, now: Instant) -> Option<u64> {
        // A peer that is left may be behind itself, so the target stays.
        let is_coming =
            |(origin, next)| known.applied.get(origin) < Ord::min(next, known.heard_of.get(origin));
        if known.is_restoring || self.target.iter().any(is_coming) {
            self.offered_at = now;
        }
        let operations = self
            .target
            .iter()
            .filter_map(|(origin, next)| next.since(known.applied.get(origin)))
            .sum();
        (operations > 0 || known.is_restoring).then_some(operations)
    }

    fn is_late(&self, now: Instant) -> bool {
        now >= self.since + LONGEST_ROUND || now >= self.offered_at + LONGEST_STALL
    }
}

impl Hub {
    /// Returns why this node fails its health check, if it does. `clients` are the tasks of its clients.
    pub(crate) fn why_unready(&self, clients: &Tasks) -> Option<String> {
        if self.is_leaving(clients) {
            return Some("this node accepts no new clients".to_owned());
        }
        self.why_unable()
    }

    /// Returns whether this node drains or shuts down.
    pub(crate) fn is_leaving(&self, clients: &Tasks) -> bool {
        clients.is_cancelled() || self.turned_away().is_some()
    }

    /// Returns why this node cannot keep its promises for a new message, if it cannot.
    pub(crate) fn why_unable(&self) -> Option<String> {
        let why = if let Some(why) = self.why_starting() {
            return Some(why);
        } else if self.look(|core| core.lacks_peers()) {
            "this node has too few peers for its durability"
        } else if self.look(|core| core.is_ignored()) {
            "the other nodes ignore this one: see their warning `origins`"
        } else {
            return None;
        };
        Some(why.to_owned())
    }

    /// Returns what this node waits for before it is first ready, or since it has lost its licensed seat.
    pub(crate) fn why_starting(&self) -> Option<String> {
        let obstacle = self.arrival().obstacle(clock::now());
        let why = obstacle.map(str::to_owned).or_else(|| Some(self.behind()?.to_string()));
        why.or_else(|| self.arrival().lacking_seat())
    }

    /// Returns whether this node has found its cluster.
    pub(crate) fn arrival(&self) -> &Arc<Arrival> {
        &self.arrival
    }

    /// Returns how far this node is behind, while it catches up after its start.
    fn behind(&self) -> Option<Behind> {
        if self.has_caught_up() {
            return None;
        }
        let now = clock::now();
        let is_searching = self.arrival().obstacle(now).is_some();
        self.look(|core| {
            let known = Knowledge {
                applied: core.replica().known().clone(),
                peers: linked_peers(core).count(),
                heard_of: core.heard_of(),
                is_restoring: core.is_restoring(),
                is_searching,
            };
            // Under the core's lock, so that no other caller brings older knowledge later.
            let operations =
                self.catching_up.state.lock().advance(&known, self.incidents(), now)?;
            Some(Behind { operations, received_bytes: linked_peers(core).max().unwrap_or(0) })
        })
    }

    /// Waits until this node is first ready: for a few seconds while it looks for its cluster, and then for `patience`.
    /// Returns why it is not ready then.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn until_ready(&self, patience: Duration) -> Option<String> {
        if self.has_caught_up() {
            return self.arrival().lacking_seat();
        }
        // Boxed, because each request has this future.
        Box::pin(async {
            self.until_phase(|phase| phase != Phase::Searching).await;
            let ready = timeout(patience, self.until_phase(|phase| phase == Phase::Ready)).await;
            if ready.is_ok() { self.arrival().lacking_seat() } else { self.why_starting() }
        })
        .await
    }

    /// Waits until the application may take "unknown" for "none". A node without its cluster has nothing to wait for.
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

    /// Wakes those who wait, and keeps this node from claiming leases and publishing scheduled messages too early.
    pub(crate) async fn watch_catching_up(&self) {
        while !self.tasks().is_cancelled() {
            let is_last_look = self.has_caught_up();
            let is_too_small = self.arrival().is_too_small();
            if self.phase() == Phase::Behind || is_too_small {
                self.with(|core, now| hold_back(core, is_too_small, now));
            }
            if is_last_look {
                return;
            }
            self.tasks().until_cancelled(tokio::time::sleep(LOOK_EVERY)).await;
        }
    }

    async fn until_phase(&self, is_awaited: fn(Phase) -> bool) {
        loop {
            let mut changed = pin!(self.catching_up.changed.notified());
            changed.as_mut().enable();
            if is_awaited(self.phase()) || self.tasks().until_cancelled(changed).await.is_none() {
                return;
            }
        }
    }

    /// Returns the phase, and wakes those who wait if it has changed.
    fn phase(&self) -> Phase {
        let now = clock::now();
        // First, because the peer that ends the search may have more than this node.
        let has_arrived = self.arrival().obstacle(now).is_none();
        let phase = if self.behind().is_some() {
            Phase::Behind
        } else if has_arrived {
            Phase::Ready
        } else if matches!(*self.catching_up.state.lock(), CatchingUp::Starting { until, .. } if Some(now) < until)
        {
            Phase::Searching
        } else {
            Phase::Stranded
        };
        let last = std::mem::replace(&mut *self.catching_up.phase.lock(), phase);
        if last != phase {
            self.catching_up.changed.notify_waiters();
        }
        phase
    }

    fn has_caught_up(&self) -> bool {
        matches!(*self.catching_up.state.lock(), CatchingUp::Ready)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{NodeId, Seq};

    /// Each step has its second, the number of peers, what they have, and what the node has.
    fn lacks<const N: usize>(steps: [(u64, usize, u64, u64); N]) -> [Option<u64>; N] {
        let at = |next| {
            let mut position = Position::new();
            position.advance(NodeId::from_bits(1), Seq::new(next));
            position
        };
        let start = clock::now();
        let mut state = CatchingUp::new();
        steps.map(|(second, peers, heard_of, applied)| {
            let known = Knowledge {
                applied: at(applied),
                peers,
                heard_of: at(heard_of),
                is_restoring: false,
                is_searching: false,
            };
            state.advance(&known, &Incidents::default(), start + Duration::from_secs(second))
        })
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_client_is_woken_only_when_the_phase_changes() {
        let hub = Hub::new(NodeId::from_bits(1), Default::default(), Tasks::guarded());
        let hub = Arc::new(hub);
        hub.arrival().set_min_nodes(2, clock::now());
        let watched = Arc::clone(&hub);
        hub.tasks().spawn(tracing::Span::none(), async move {
            let _ = timeout(Duration::from_secs(60), watched.watch_catching_up()).await;
            let links = crate::hub::Links { count: 1, ..Default::default() };
            watched.arrival().handle_links(links, clock::now());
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

    #[test]
    fn a_node_catches_up_although_the_cluster_moves_on() {
        let steps = [
            (0, 1, 100, 0),
            (9, 1, 130, 60),
            (10, 1, 140, 100),
            (10, 1, 145, 140),
            (11, 1, 900, 140),
        ];
        assert_eq!(lacks(steps), [Some(100), Some(40), Some(40), None, None]);
    }

    #[test]
    fn a_node_that_loses_its_links_stays_behind_for_a_while() {
        assert_eq!(
            lacks([(0, 1, 100, 0), (9, 0, 0, 10), (15, 0, 0, 10)]),
            [Some(100), Some(90), None]
        );
    }

    #[test]
    fn a_node_that_is_left_with_a_peer_that_lacks_as_much_stays_behind_for_a_while() {
        assert_eq!(
            lacks([(0, 2, 100, 0), (9, 1, 10, 10), (15, 1, 10, 10)]),
            [Some(100), Some(90), None]
        );
    }

    #[test]
    fn a_node_waits_for_a_second_peer_unless_that_comes_late() {
        assert_eq!(lacks([(0, 1, 0, 0), (1, 2, 100, 0)]), [None, Some(100)]);
        assert_eq!(lacks([(0, 1, 0, 0), (5, 1, 0, 0), (6, 2, 100, 0)]), [None; 3]);
    }
}
