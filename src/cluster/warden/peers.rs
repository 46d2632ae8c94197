//! Reads what peers announce about licences, in this version or an earlier one.

use std::collections::BTreeMap;

use crate::{
    id::NodeId,
    license::{License, Shown},
    proto::{
        MemberState,
        licensing::{Activity, Papers, Status},
    },
};

/// Returns what the peers send about licences to a node that does `own`.
pub(super) fn shown_by(told: &BTreeMap<NodeId, Papers>, own: Activity) -> Shown<'_> {
    let mut shown = Shown::default();
    for papers in told.values() {
        let activity = papers.status.map(|status| status.activity);
        if is_of_cluster(papers) {
            shown.kept.extend(papers.tokens().chain(&papers.replaced).cloned());
            shown.decisions.push(&papers.decisions);
        } else if own == Activity::Deciding && activity == Some(Activity::Deciding) {
            shown.offered.extend(papers.offer.iter().chain(&papers.token).cloned());
            shown.decisions.push(&papers.decisions);
        }
    }
    shown
}

/// Returns false for a peer that is refused, or may be.
pub(super) fn is_of_cluster(papers: &Papers) -> bool {
    let may_go = |status: Status| matches!(status.activity, Activity::Deciding | Activity::Refused);
    !papers.status.is_some_and(may_go)
}

/// Returns what a peer does. For a node of an earlier version, its state and its claim show that.
pub(super) fn activity_of(papers: &Papers, state: Option<MemberState>) -> Activity {
    match (papers.status, state) {
        (_, Some(MemberState::Draining)) => Activity::Leaving,
        (Some(status), _) => status.activity,
        (None, Some(MemberState::Active)) => Activity::Serving,
        (None, _) if papers.claim.has_place() => Activity::Deciding,
        (None, _) => Activity::Waiting,
    }
}

/// Returns the limit that a peer keeps to. For a node of an earlier version, its licence shows that.
pub(super) fn limit_of(papers: &Papers) -> u32 {
    let of_license = || Some(License::inspect(&**papers.token.as_ref()?).ok()?.max_nodes.get());
    papers.status.map(|status| status.limit).or_else(of_license).unwrap_or(0)
}
