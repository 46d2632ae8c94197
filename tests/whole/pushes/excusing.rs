//! Decides which runs of handlers a fault excuses.
//!
//! An excuse names one fault, its node, and a session that this node had. It ends with the fault. A broken link or a
//! link reset excuses nothing, unless a node is taken for dead.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use exosphere::NodeId;

use crate::faults::{Fault, FaultKind, FaultLog};

/// How long the news of a finished run takes to reach the other nodes, and how long a guard may delay a run.
const SPREAD: Duration = Duration::from_millis(300);

/// Where a fault strikes.
#[derive(Clone, Copy, Debug)]
pub(super) struct FaultTarget {
    pub(super) node: NodeId,
    /// The index of that node.
    pub(super) place: usize,
    /// The index of the node at the other end, if the fault is one of a link.
    pub(super) peer: usize,
}

/// One run of a handler.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunSpan {
    pub(super) node: NodeId,
    /// When the node took the push up. That is before the run's begin if the run is a retry.
    pub(super) since: Duration,
    pub(super) begin: Duration,
    /// When the handler returned, or its node died.
    pub(super) end: Option<Duration>,
    /// When the last run of another push of this session ended on this node.
    pub(super) idle_since: Duration,
}

impl RunSpan {
    /// Returns whether a fault has kept the node from knowing what the other side did, when it took the push up.
    fn is_blinded_by(&self, fault: &Fault<Duration>) -> bool {
        let taken_at = self.since.saturating_sub(SPREAD);
        match fault.thawed_at {
            // A node that thaws knows that it was away. It may only go on with the one push that it had taken up.
            Some(thawed_at) if self.node == fault.node => {
                taken_at <= thawed_at && self.idle_since < thawed_at
            }
            _ => !fault.is_over_by(taken_at),
        }
    }

    /// Returns whether the peers knew of the run's end by this time.
    fn is_known_by(&self, time: Duration) -> bool {
        self.end.is_some_and(|end| end + SPREAD < time)
    }
}

/// The sessions that one fault has affected.
struct Exposure {
    target: FaultTarget,
    /// The visits that have been at each node during the fault, as `(visit, place)`.
    guests: BTreeSet<(usize, usize)>,
    /// When each visit was first at the fault's node after the end.
    returns: BTreeMap<usize, Duration>,
}

impl Exposure {
    fn has_had(&self, visit: usize) -> bool {
        self.guests.contains(&(visit, self.target.place))
    }
}

/// All faults of a run. They come one after the other.
#[derive(Default)]
pub(super) struct Faults {
    pub(super) log: FaultLog<Duration>,
    /// One for each fault of `log`, in the same order.
    exposures: Vec<Exposure>,
    /// For each visit, when it last had a connection to each node.
    seen_at: BTreeMap<usize, BTreeMap<usize, Duration>>,
}

/// What happens.
impl Faults {
    pub(super) fn begin(&mut self, kind: FaultKind, target: FaultTarget, now: Duration) {
        let mut guests = BTreeSet::new();
        for (&visit, places) in &self.seen_at {
            // A session stays at its last node while its client is away.
            let last = places.values().copied().max().unwrap_or_default();
            let recent = places.iter().filter(|(_, at)| **at + SPREAD >= last);
            guests.extend(recent.map(|(&place, _)| (visit, place)));
        }
        self.log.begin(kind, target.node, target.place, now);
        self.exposures.push(Exposure { target, guests, returns: BTreeMap::new() });
    }

    /// Notes that a visit has a connection to the node with the index `place`.
    pub(super) fn see(&mut self, visit: usize, place: usize, now: Duration) {
        self.seen_at.entry(visit).or_default().insert(place, now);
        let Some(exposure) = self.exposures.last_mut() else { return };
        if self.log.current().is_some() {
            exposure.guests.insert((visit, place));
        } else if place == exposure.target.place {
            exposure.returns.entry(visit).or_insert(now);
        }
    }
}

/// The excuses.
impl Faults {
    /// Returns whether a run's node has died before its peers knew of the run's end.
    pub(super) fn has_killed(&self, run: &RunSpan) -> bool {
        self.log.deaths().any(|death| death.node == run.node && !run.is_known_by(death.began_at))
    }

    /// Returns whether a false death has kept the node of `second` from knowing of `first`.
    ///
    /// A run that was under way when the nodes were linked again cannot be stopped, so later pushes may run beside it.
    pub(super) fn keeps_apart(&self, first: &RunSpan, second: &RunSpan, are_beside: bool) -> bool {
        self.false_deaths().any(|(fault, _)| {
            fault.separates(first.node, second.node)
                && fault.began_at <= second.begin
                && !first.is_known_by(fault.began_at)
                && first.is_blinded_by(fault)
                && (are_beside && first.since <= fault.ended_at.unwrap_or(Duration::MAX)
                    || second.is_blinded_by(fault))
        })
    }

    /// Returns whether `second` began beside `first`, after the session had passed through a node that took the runner of
    /// `first` for dead. That node may begin a push itself then, so it hands the right over without naming `first`.
    pub(super) fn has_passed_through(
        &self,
        visit: usize,
        first: &RunSpan,
        second: &RunSpan,
    ) -> bool {
        let are_beside =
            first.begin <= second.begin && first.end.is_none_or(|end| second.begin < end);
        are_beside
            && self.false_deaths().any(|(fault, exposure)| {
                first.node != fault.node
                    && first.node != second.node
                    && exposure.has_had(visit)
                    && !fault.is_over_by(first.since)
                    && exposure.returns.get(&visit).is_some_and(|at| *at <= second.begin)
            })
    }

    /// Returns whether a false death has kept a push from the node that began `later`, a run of a later push.
    pub(super) fn has_stranded(&self, visit: usize, stored_at: Duration, later: &RunSpan) -> bool {
        self.false_deaths().any(|(fault, exposure)| {
            exposure.has_had(visit)
                && fault.overlaps(stored_at, stored_at)
                && fault.began_at <= later.begin
                && later.is_blinded_by(fault)
        })
    }

    /// Returns whether a node that had a visit was taken for dead within this time.
    pub(super) fn has_split(&self, visit: usize, from: Duration, to: Duration) -> bool {
        self.false_deaths()
            .any(|(fault, exposure)| exposure.has_had(visit) && fault.overlaps(from, to))
    }

    /// Returns whether a link is narrow now, and a visit has been at both of its ends meanwhile.
    pub(super) fn is_in_narrows(&self, visit: usize) -> bool {
        let Some(exposure) = self.exposures.last() else { return false };
        self.log.current().is_some_and(|fault| fault.kind == FaultKind::NarrowLink)
            && exposure.has_had(visit)
            && exposure.guests.contains(&(visit, exposure.target.peer))
    }

    fn false_deaths(&self) -> impl Iterator<Item = (&Fault<Duration>, &Exposure)> {
        self.log.iter().zip(&self.exposures).filter(|(fault, _)| fault.is_false_death)
    }
}
