//! Schedules: which deviations strike a story, and where.
//!
//! A *point* is the moment just before a frame arrives. Points are numbered in the order in which a play reaches
//! them. A frame is no point if its wire has carried the same frame before, or if it only serves readers and clocks.
//! A deviation strikes the frame's lane, link, sender or receiver. One that would strike the same target twice within
//! a millisecond is tried only at the first of those points.
//!
//! There are too many pairs to try all, so a *minor* deviation is only tried alone. See [`is_minor`].

use std::{collections::BTreeSet, fmt};

use exosphere::proto::{Lane, wire::Frame};

use crate::{
    driver::Wire,
    network::{Fault, Millis},
};

/// Longer than a handler or a move takes, and shorter than every timeout.
const BRIEF: Millis = 300;

/// Long enough for a node to notice that it stood still, and too short for its links to time out.
const STUMBLE: Millis = 1_300;

/// Long enough for an adoption, and for a client to give up on its node.
const ABSENCE: Millis = 4_000;

/// Longer than every short timeout, and than a push may wait.
const LONG: Millis = 10_000;

/// A kind of deviation: its name, how long it lasts, and its fault at a frame of some wire.
type DeviationKind = (&'static str, Millis, fn(Wire) -> Fault);

const KINDS: [DeviationKind; 11] = [
    ("late", BRIEF, Fault::Late),
    ("stuck", LONG, Fault::Late),
    ("lost", 0, Fault::Loss),
    ("doubled", BRIEF, Fault::Echo),
    ("reset", 0, |Wire { from, to, .. }| Fault::Reset(from.min(to), from.max(to))),
    ("broken", LONG, |Wire { from, to, .. }| Fault::Broken(from.min(to), from.max(to))),
    ("false-death", ABSENCE, |wire| Fault::FalseDeath { by: wire.to, of: wire.from }),
    ("cut-off", ABSENCE, |wire| Fault::CutOff(wire.from)),
    ("stumble", STUMBLE, |wire| Fault::Pause(wire.to)),
    ("pause", ABSENCE, |wire| Fault::Pause(wire.to)),
    ("crash", 0, |wire| Fault::Crash(wire.from)),
];

#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Deviation {
    point: usize,
    /// An index into `KINDS`.
    kind: usize,
}

/// A deviation that could follow a schedule.
#[derive(Clone, Copy)]
pub(crate) struct Candidate {
    pub(crate) deviation: Deviation,
    pub(crate) is_minor: bool,
}

/// Deviations, in the order of their points.
#[derive(Clone, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Schedule(Vec<Deviation>);

impl Schedule {
    /// Reads what `Display` has written.
    pub(crate) fn parse(text: &str) -> Self {
        let parse = |part: &str| {
            let (point, name) = part.split_once(':')?;
            let kind = KINDS.iter().position(|kind| kind.0 == name)?;
            Some(Deviation { point: point.parse().ok()?, kind })
        };
        let deviations = text.split_terminator(',').map(parse).collect::<Option<_>>();
        Self(deviations.unwrap_or_else(|| panic!("{text} is not a schedule like 12:crash,30:late")))
    }

    pub(crate) fn with(&self, deviation: Deviation) -> Self {
        Self([&self.0[..], &[deviation]].concat())
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }
}

impl fmt::Display for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.0.iter().map(|it| format!("{}:{}", it.point, KINDS[it.kind].0));
        f.write_str(&parts.collect::<Vec<_>>().join(","))
    }
}

/// Follows a schedule through the points of one play.
pub(crate) struct Points<'a> {
    /// The deviations that have not struck yet.
    ahead: &'a [Deviation],
    /// The frames of the points so far.
    passed: BTreeSet<(Wire, String)>,
    /// The deviations that could follow the schedule's last one.
    pub(crate) candidates: Vec<Candidate>,
    /// The offers of the latest millisecond.
    tried: Vec<CandidateFault>,
}

impl<'a> Points<'a> {
    pub(crate) fn new(schedule: &'a Schedule) -> Self {
        Self {
            ahead: &schedule.0,
            passed: BTreeSet::new(),
            candidates: Vec::new(),
            tried: Vec::new(),
        }
    }

    /// Notes a frame that is about to arrive. Returns the fault that strikes first, and how long it lasts.
    pub(crate) fn pass(
        &mut self,
        wire: Wire,
        frame: &Frame,
        now: Millis,
    ) -> Option<(Fault, Millis)> {
        let point = self.passed.len();
        if is_incidental(frame) || !self.passed.insert((wire, name_of(frame))) {
            return None;
        }
        match self.ahead {
            [] => self.candidate(point, wire, frame, now),
            [next, rest @ ..] if next.point == point => {
                self.ahead = rest;
                let (_, lasts, fault_at) = KINDS[next.kind];
                return Some((fault_at(wire), lasts));
            }
            _ => {}
        }
        None
    }

    /// Returns whether all deviations of the schedule have struck.
    pub(crate) fn is_done(&self) -> bool {
        self.ahead.is_empty()
    }

    fn candidate(&mut self, point: usize, wire: Wire, frame: &Frame, now: Millis) {
        self.tried.retain(|tried| tried.at == now);
        for (kind, (_, lasts, fault_at)) in KINDS.into_iter().enumerate() {
            let fault = fault_at(wire);
            // Nodes never repeat a forwarded post. They rely on a lane to lose frames only with its link.
            if fault == Fault::Loss(wire)
                && matches!(frame, Frame::Post { .. } | Frame::Posted { .. })
            {
                continue;
            }
            let is_minor = is_minor(fault, lasts, wire.lane);
            let tried = CandidateFault { at: now, fault, lasts, is_minor, wire };
            if !self.tried.iter().any(|earlier| earlier.covers(&tried)) {
                self.candidates.push(Candidate { deviation: Deviation { point, kind }, is_minor });
                self.tried.push(tried);
            }
        }
    }
}

/// The fault of a candidate.
struct CandidateFault {
    at: Millis,
    fault: Fault,
    lasts: Millis,
    is_minor: bool,
    wire: Wire,
}

impl CandidateFault {
    /// Returns whether a later offer of the same millisecond adds nothing to this one.
    fn covers(&self, later: &Self) -> bool {
        let is_same = match self.fault {
            Fault::Loss(_) | Fault::Echo(_) => false,
            // One peer may get what the other never gets.
            Fault::Crash(_) => self.fault == later.fault && self.wire == later.wire,
            _ => self.fault == later.fault && self.lasts == later.lasts,
        };
        is_same && (later.is_minor || !self.is_minor)
    }
}

/// Returns whether a fault at a frame of this lane differs little from the same fault at a frame nearby.
fn is_minor(fault: Fault, lasts: Millis, lane: Lane) -> bool {
    match fault {
        // The other lanes number their frames, or repeat them anyway.
        Fault::Loss(_) | Fault::Echo(_) => lane != Lane::Control,
        Fault::Late(_) => lane == Lane::Progress && lasts == BRIEF,
        Fault::Pause(_) if lasts == STUMBLE => true,
        _ => lane == Lane::Progress,
    }
}

/// Returns a text that tells a frame from all others.
fn name_of(frame: &Frame) -> String {
    match frame {
        Frame::Operation { id, .. } => id.to_string(),
        other => format!("{other:?}"),
    }
}

/// Returns whether a frame has no part in deciding who runs a push.
fn is_incidental(frame: &Frame) -> bool {
    matches!(
        frame,
        Frame::AnswersQueries
            | Frame::Awaits { .. }
            | Frame::Confirm
            | Frame::GracePeriods(_)
            | Frame::Needs { .. }
            | Frame::Report(_)
            | Frame::Tick(_)
    )
}
