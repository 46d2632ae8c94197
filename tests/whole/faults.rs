//! The record of a run's faults: which node was killed, frozen or cut off, and from when to when.
//!
//! Each run keeps its own clock, so the record is generic over the type of its times.

use exosphere::NodeId;

/// All faults of a run, in the order in which they began.
pub(crate) struct FaultLog<Time>(Vec<Fault<Time>>);

impl<Time: Copy + Ord> FaultLog<Time> {
    pub(crate) fn begin(&mut self, kind: FaultKind, node: NodeId, machine: usize, now: Time) {
        self.0.push(Fault {
            kind,
            node,
            machine,
            began_at: now,
            thawed_at: None,
            ended_at: None,
            is_false_death: false,
        });
    }

    /// Ends the latest fault of this kind.
    pub(crate) fn end(&mut self, kind: FaultKind, at: Time) {
        self.0.iter_mut().rfind(|fault| fault.kind == kind).unwrap().ended_at = Some(at);
    }

    /// Ends the open faults of a machine, because a new node starts on it.
    pub(crate) fn end_all_on(&mut self, machine: usize, now: Time) {
        for fault in self.0.iter_mut().filter(|fault| fault.machine == machine) {
            fault.ended_at.get_or_insert(now);
        }
    }

    /// Returns the latest fault, which must exist.
    pub(crate) fn last_mut(&mut self) -> &mut Fault<Time> {
        self.0.last_mut().unwrap()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Fault<Time>> {
        self.0.iter()
    }

    /// Returns the latest fault, unless it has ended.
    pub(crate) fn current(&self) -> Option<&Fault<Time>> {
        self.0.last().filter(|fault| fault.ended_at.is_none())
    }

    /// Returns when the latest fault that is over has ended.
    pub(crate) fn last_ended_at(&self) -> Option<Time> {
        self.0.iter().rev().find_map(|fault| fault.ended_at)
    }

    pub(crate) fn deaths(&self) -> impl Iterator<Item = &Fault<Time>> {
        self.iter().filter(|fault| fault.kind.is_death())
    }

    pub(crate) fn has_died(&self, node: NodeId) -> bool {
        self.deaths().any(|death| death.node == node)
    }

    /// Returns whether a node has died at this time or earlier.
    pub(crate) fn has_died_by(&self, node: NodeId, time: Time) -> bool {
        self.deaths().any(|death| death.node == node && death.began_at <= time)
    }

    /// Returns whether all nodes and links have been well since this time.
    pub(crate) fn is_calm_since(&self, time: Time) -> bool {
        self.iter().all(|fault| fault.is_over_by(time))
    }
}

impl<Time> Default for FaultLog<Time> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

/// One fault of a node, or of one of its links.
#[derive(Clone, Copy)]
pub(crate) struct Fault<Time> {
    pub(crate) kind: FaultKind,
    pub(crate) node: NodeId,
    /// The index of the node in its cluster. A node that replaces it has the same index.
    pub(crate) machine: usize,
    pub(crate) began_at: Time,
    /// When a frozen node ran again.
    pub(crate) thawed_at: Option<Time>,
    pub(crate) ended_at: Option<Time>,
    /// True if the node and a peer were both alive, and one has taken the other for dead.
    pub(crate) is_false_death: bool,
}

impl<Time: Copy + Ord> Fault<Time> {
    pub(crate) fn is_over_by(&self, time: Time) -> bool {
        self.ended_at.is_some_and(|end| end < time)
    }

    pub(crate) fn overlaps(&self, from: Time, to: Time) -> bool {
        self.began_at <= to && !self.is_over_by(from)
    }

    /// Returns whether exactly one of two nodes is the node of this fault.
    pub(crate) fn separates(&self, a: NodeId, b: NodeId) -> bool {
        (a == self.node) != (b == self.node)
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum FaultKind {
    /// The node dies, and starts again at once.
    Crash,
    /// The node dies, and stays down for a while.
    Kill,
    Freeze,
    /// The node reaches no peer.
    CutOff,
    BrokenLink,
    LinkReset,
    NarrowLink,
}

impl FaultKind {
    /// Returns the name under which a run counts these faults.
    pub(crate) fn counted(self) -> &'static str {
        match self {
            Self::Crash => "crashes",
            Self::Kill => "kills",
            Self::Freeze => "freezes",
            Self::CutOff => "cutoffs",
            Self::BrokenLink => "breaks",
            Self::LinkReset => "resets",
            Self::NarrowLink => "narrowings",
        }
    }

    pub(crate) fn is_death(self) -> bool {
        matches!(self, Self::Crash | Self::Kill)
    }
}
