//! Reads what peers announce about licences, in this version or an earlier one.

use std::collections::BTreeMap;

use crate::{
    id::NodeId,
    license::{AnnouncedLicenses, License},
    proto::{
        MemberState,
        licensing::{Activity, LicenseAnnouncement, Status},
    },
};

/// Returns what the peers send about licences to a node that does `own`.
pub(super) fn shown_by(
    told: &BTreeMap<NodeId, LicenseAnnouncement>,
    own: Activity,
) -> AnnouncedLicenses<'_> {
    let mut shown = AnnouncedLicenses::default();
    for announcement in told.values() {
        let activity = announcement.status.map(|status| status.activity);
        if is_of_cluster(announcement) {
            shown.kept.extend(announcement.tokens().chain(&announcement.replaced).cloned());
            shown.decisions.push(&announcement.decisions);
        } else if own == Activity::Deciding && activity == Some(Activity::Deciding) {
            shown.offered.extend(announcement.offer.iter().chain(&announcement.token).cloned());
            shown.decisions.push(&announcement.decisions);
        }
    }
    shown
}

/// Returns false for a peer that is refused, or may be.
pub(super) fn is_of_cluster(announcement: &LicenseAnnouncement) -> bool {
    let may_go = |status: Status| matches!(status.activity, Activity::Deciding | Activity::Refused);
    !announcement.status.is_some_and(may_go)
}

/// Returns what a peer does. For a node of an earlier version, its state and its claim show that.
pub(super) fn activity_of(
    announcement: &LicenseAnnouncement,
    state: Option<MemberState>,
) -> Activity {
    match (announcement.status, state) {
        (_, Some(MemberState::Draining)) => Activity::Leaving,
        (Some(status), _) => status.activity,
        (None, Some(MemberState::Active)) => Activity::Serving,
        (None, _) if announcement.claim.has_place() => Activity::Deciding,
        (None, _) => Activity::Waiting,
    }
}

/// Returns the limit that a peer keeps to. For a node of an earlier version, its licence shows that.
pub(super) fn limit_of(announcement: &LicenseAnnouncement) -> u32 {
    let of_license =
        || Some(License::inspect(&**announcement.token.as_ref()?).ok()?.max_nodes.get());
    announcement.status.map(|status| status.limit).or_else(of_license).unwrap_or(0)
}
