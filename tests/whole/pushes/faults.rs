//! The faults of a run, and what each of them excuses.
//!
//! An excuse names one fault, its node, and a session that this node had. It ends with the fault. A broken link or a
//! link reset excuses nothing, unless a node is taken for dead.
//!
//! | excuse | what it allows |
//! |---|---|
//! | `killed` | A push runs again, because its node has died before the peers knew of the run's end. |
//! | `apart` | A node that is taken for dead and one of its peers both run pushes of a session, until they are linked again. |
//! | `passed` | A push runs again beside its run that has outlasted a false death, because the session has since visited the fault's node. |
//! | `surplus` | A later push runs beside one of two such runs, once the other has handled their push. |
//! | `stranded` | A later push overtakes one that was acknowledged on the other side of such a node's partition. |
//! | `narrow` | A session waits while a link is narrow, because it has been at both ends of that link. |

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use exosphere::NodeId;

/// How long the news of a finished run takes to reach the other nodes, and how long a guard may delay a run.
const SPREAD: Duration = Duration::from_millis(300);

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Kind {
    /// The node dies, and starts again at once.
    Crash,
    /// The node dies, and stays down until the next fault.
    Kill,
    Freeze,
    CutOff,
    BrokenLink,
    LinkReset,
    NarrowLink,
}

impl Kind {
    /// Returns the name under which a run counts these faults.
    pub(super) fn counted(self) -> &'static str {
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

    pub(super) fn is_death(self) -> bool {
        matches!(self, Self::Crash | Self::Kill)
    }
}

/// Where a fault strikes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Target {
    pub(super) node: NodeId,
    /// The index of that node.
    pub(super) place: usize,
    /// The index of the node at the other end, if the fault is one of a link.
    pub(super) peer: usize,
}

/// One run of a handler.
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    pub(super) node: NodeId,
    /// When the node took the push up. That is before the run's begin if the run is a retry.
    pub(super) since: Duration,
    pub(super) begin: Duration,
    /// When the handler returned, or its node died.
    pub(super) end: Option<Duration>,
    /// When the last run of another push of this session ended on this node.
    pub(super) idle_since: Duration,
}

impl Span {
    /// Returns whether the peers knew of the run's end by this time.
    fn is_known_by(&self, time: Duration) -> bool {
        self.end.is_some_and(|end| end + SPREAD < time)
    }
}

struct Fault {
    kind: Kind,
    target: Target,
    begin: Duration,
    thawed_at: Option<Duration>,
    /// When the live nodes were linked again.
    end: Option<Duration>,
    /// True if the node and a peer have both lived, and one has taken the other for dead.
    is_false_death: bool,
    /// The visits that have been at each node during the fault, as `(visit, place)`.
    guests: BTreeSet<(usize, usize)>,
    /// When each visit was first at the fault's node after the end.
    returns: BTreeMap<usize, Duration>,
}

impl Fault {
    fn has_had(&self, visit: usize) -> bool {
        self.guests.contains(&(visit, self.target.place))
    }

    fn is_over_by(&self, time: Duration) -> bool {
        self.end.is_some_and(|end| end < time)
    }

    fn overlaps(&self, from: Duration, to: Duration) -> bool {
        self.begin <= to && !self.is_over_by(from)
    }

    /// Returns whether a node took a push up without a way to know what the other side did.
    fn hides(&self, run: &Span) -> bool {
        let taken_at = run.since.saturating_sub(SPREAD);
        match self.thawed_at {
            // A node that thaws knows that it was away. It may only go on with the one push that it had taken up.
            Some(thawed_at) if run.node == self.target.node => {
                taken_at <= thawed_at && run.idle_since < thawed_at
            }
            _ => !self.is_over_by(taken_at),
        }
    }
}

/// All faults of a run. They come one after the other.
#[derive(Default)]
pub(super) struct Faults {
    faults: Vec<Fault>,
    /// For each visit, when it last had a connection to each node.
    seen_at: BTreeMap<usize, BTreeMap<usize, Duration>>,
}

/// What happens.
impl Faults {
    pub(super) fn begin(&mut self, kind: Kind, target: Target, now: Duration) {
        let mut guests = BTreeSet::new();
        for (&visit, places) in &self.seen_at {
            // A session stays at its last node while its client is away.
            let last = places.values().copied().max().unwrap_or_default();
            let recent = places.iter().filter(|(_, at)| **at + SPREAD >= last);
            guests.extend(recent.map(|(&place, _)| (visit, place)));
        }
        self.faults.push(Fault {
            kind,
            target,
            begin: now,
            thawed_at: None,
            end: None,
            is_false_death: false,
            guests,
            returns: BTreeMap::new(),
        });
    }

    /// Notes that a visit has a connection to the node with the index `place`.
    pub(super) fn see(&mut self, visit: usize, place: usize, now: Duration) {
        self.seen_at.entry(visit).or_default().insert(place, now);
        let Some(fault) = self.faults.last_mut() else { return };
        if fault.end.is_none() {
            fault.guests.insert((visit, place));
        } else if place == fault.target.place {
            fault.returns.entry(visit).or_insert(now);
        }
    }

    pub(super) fn note_false_death(&mut self) {
        self.last().is_false_death = true;
    }

    pub(super) fn thaw(&mut self, now: Duration) {
        self.last().thawed_at = Some(now);
    }

    pub(super) fn end(&mut self, now: Duration) {
        self.last().end = Some(now);
    }

    fn last(&mut self) -> &mut Fault {
        self.faults.last_mut().unwrap()
    }
}

/// The excuses.
impl Faults {
    /// Returns whether a run's node has died before its peers knew of the run's end.
    pub(super) fn has_killed(&self, run: &Span) -> bool {
        let mut deaths = self.faults.iter().filter(|fault| fault.kind.is_death());
        deaths.any(|fault| fault.target.node == run.node && !run.is_known_by(fault.begin))
    }

    /// Returns whether a false death has kept the node of `second` from knowing of `first`.
    ///
    /// A run that was under way when the nodes were linked again cannot be stopped, so later pushes may run beside it.
    pub(super) fn keeps_apart(&self, first: &Span, second: &Span, are_beside: bool) -> bool {
        self.false_deaths().any(|fault| {
            let node = fault.target.node;
            (first.node == node) != (second.node == node)
                && fault.begin <= second.begin
                && !first.is_known_by(fault.begin)
                && fault.hides(first)
                && (are_beside && first.since <= fault.end.unwrap_or(Duration::MAX)
                    || fault.hides(second))
        })
    }

    /// Returns whether `second` began beside `first`, after the session had passed through a node that took the runner of
    /// `first` for dead. That node may begin a push itself then, so it hands the right over without naming `first`.
    pub(super) fn has_passed_through(&self, visit: usize, first: &Span, second: &Span) -> bool {
        let are_beside =
            first.begin <= second.begin && first.end.is_none_or(|end| second.begin < end);
        are_beside
            && self.false_deaths().any(|fault| {
                first.node != fault.target.node
                    && first.node != second.node
                    && fault.has_had(visit)
                    && !fault.is_over_by(first.since)
                    && fault.returns.get(&visit).is_some_and(|at| *at <= second.begin)
            })
    }

    /// Returns whether a false death has kept a push from the node that began `later`, a run of a later push.
    pub(super) fn has_stranded(&self, visit: usize, stored_at: Duration, later: &Span) -> bool {
        self.false_deaths().any(|fault| {
            fault.has_had(visit)
                && fault.overlaps(stored_at, stored_at)
                && fault.begin <= later.begin
                && fault.hides(later)
        })
    }

    /// Returns whether a node that had a visit was taken for dead within this time.
    pub(super) fn has_split(&self, visit: usize, from: Duration, to: Duration) -> bool {
        self.false_deaths().any(|fault| fault.has_had(visit) && fault.overlaps(from, to))
    }

    /// Returns whether a link is narrow now, and a visit has been at both of its ends meanwhile.
    pub(super) fn is_in_narrows(&self, visit: usize) -> bool {
        self.faults.last().is_some_and(|fault| {
            fault.kind == Kind::NarrowLink
                && fault.end.is_none()
                && fault.has_had(visit)
                && fault.guests.contains(&(visit, fault.target.peer))
        })
    }

    /// Returns whether all nodes and links have been well since this time. Then a stricter limit than "soon" holds.
    pub(super) fn is_calm_since(&self, time: Duration) -> bool {
        self.faults.iter().all(|fault| fault.is_over_by(time))
    }

    fn false_deaths(&self) -> impl Iterator<Item = &Fault> {
        self.faults.iter().filter(|fault| fault.is_false_death)
    }
}
