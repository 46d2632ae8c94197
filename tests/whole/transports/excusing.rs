//! Decides what a kill or a partition excuses. A drain and a broken uplink excuse nothing.

use std::time::Duration;

use exosphere::NodeId;

use crate::{
    excuses::Excuse,
    faults::{FaultKind, FaultLog},
};

/// How long the peers of a node may take to learn what it has done. This includes the longest handler.
const NEWS_TAKE: Duration = Duration::from_millis(600);

/// What a node did for one session, and when.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeAction {
    pub(super) node: NodeId,
    pub(super) at: Duration,
}

/// Returns the excuse of the fault that kept the node of `later` from knowing of `earlier`, if there is one.
/// `report_takes` is how long the node of `earlier` may have had to wait for its client.
pub(super) fn excuse_for_missing(
    faults: &FaultLog<Duration>,
    earlier: NodeAction,
    later: NodeAction,
    report_takes: Duration,
) -> Option<Excuse> {
    if earlier.node == later.node {
        return None;
    }
    let known_at = earlier.at + report_takes + NEWS_TAKE;
    if faults.has_died_by(earlier.node, known_at.min(later.at)) {
        return Some(Excuse::NodeDied);
    }
    let mut cuts = faults.iter().filter(|fault| fault.kind == FaultKind::CutOff);
    let were_apart = cuts.any(|cut| {
        cut.separates(earlier.node, later.node)
            && cut.began_at <= known_at
            && cut.ended_at.is_none_or(|until| {
                // What a node did alone is never known if it dies before the cut ends.
                later.at <= until + report_takes || faults.has_died_by(earlier.node, until)
            })
    });
    were_apart.then_some(Excuse::CutOff)
}
