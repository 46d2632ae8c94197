//! Reads what peers announce about licences.
//!
//! A peer is *admitted* if it is neither refused a seat nor still deciding on one.

use crate::{
    id::NodeId,
    license::AnnouncedLicenses,
    proto::{
        MemberState, SmallMap,
        licensing::{Activity, LicenseAnnouncement},
    },
};

/// Collects the licences, and the operators' decisions to install or remove them, that peers announce. The licences of
/// admitted peers go into `kept`. Those of peers that still await their seat decision go into `offered`, but only while
/// this node, whose activity is `own`, awaits its decision too.
pub(super) fn announced_licenses(
    last_announcements: &SmallMap<NodeId, LicenseAnnouncement>,
    own: Activity,
) -> AnnouncedLicenses<'_> {
    let mut announced = AnnouncedLicenses::default();
    for announcement in last_announcements.values() {
        let activity = announcement.status.activity;
        if is_admitted(announcement) {
            announced.kept.extend(announcement.tokens().chain(&announcement.replaced).cloned());
            announced.decisions.push(&announcement.decisions);
        } else if own == Activity::Deciding && activity == Activity::Deciding {
            announced.offered.extend(announcement.offer.iter().chain(&announcement.token).cloned());
            announced.decisions.push(&announcement.decisions);
        }
    }
    announced
}

/// Returns whether a peer is neither refused nor still deciding on its seat.
pub(super) fn is_admitted(announcement: &LicenseAnnouncement) -> bool {
    !matches!(announcement.status.activity, Activity::Deciding | Activity::Refused)
}

/// Returns a peer's activity. A peer that drains is leaving, even before it announces that.
pub(super) fn activity_of(
    announcement: &LicenseAnnouncement,
    state: Option<MemberState>,
) -> Activity {
    match state {
        Some(MemberState::Draining) => Activity::Leaving,
        _ => announcement.status.activity,
    }
}
