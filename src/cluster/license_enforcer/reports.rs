//! The enforcer's output for operators: its report, its warnings, the reasons for not being ready, and the log.

use std::time::{Duration, SystemTime};

use tracing::{info, warn};

use super::{LicenseEnforcer, SeatDenial, SeatStatus};
use crate::{
    base::{clock, day::rfc_3339},
    hub::ActiveWarnings,
    id::NodeId,
    license::{DAY, IfFull, License, Licenses, OperatorAction, Peak, Validity},
    proto::licensing::{Activity, GRACE, SPARE_FOR},
    report::{LicenseReport, LicensingReport, PeakReport, SpareSeatReport},
};

const EXCESS: &str = "license_excess";
const UNVERIFIED: &str = "license_unverified";
const EXCLUDED: &str = "license_excluded";
const REFUSAL: &str = "license_refusal";
const SPARE: &str = "license_spare";
const SHORTAGE: &str = "license_shortage";

/// The kinds of all warnings about licences.
#[cfg(feature = "control")]
pub(crate) const WARNING_KINDS: [&str; 9] = [
    Licenses::ENDS,
    Licenses::GRACE,
    Licenses::NOT_IN_FORCE,
    EXCESS,
    UNVERIFIED,
    EXCLUDED,
    REFUSAL,
    SPARE,
    SHORTAGE,
];

const WHY_EXCLUDED: &str = "peers have cut this node off, because it exceeds the licence that they know: \
    give all nodes the same vendor keys and limit, or stop this node";

/// How long before the end of its spare seat a node warns. A deploy needs the seat for a shorter time.
const SPARE_WARNING: Duration = Duration::from_secs(5 * 60);

/// How long a node may be without any seat before it warns. It may learn of a peer's death only a moment later.
const UNCOVERED_WARNING: Duration = Duration::from_secs(5);

/// How often the node logs a warning again that has not changed.
const WARN_EVERY: Duration = Duration::from_secs(24 * 60 * 60);

impl LicenseEnforcer {
    /// Reports the licences and the use of their seats.
    pub(crate) fn report(&self) -> LicensingReport {
        let wall = clock::calendar();
        let seats = self.licenses.seats(wall);
        let own = (self.activity() == Activity::Waiting).then_some(self.own);
        let standbys = self.peers_with_activity(Activity::Waiting).chain(own);
        let describe = |license| describe(license, self.licenses.cluster(), wall);
        let earlier = self.peaks.except(self.licenses.in_force(wall)).into_iter();
        LicensingReport {
            license: self.licenses.current().map(describe),
            next: self.licenses.later().first().map(describe),
            covered_until: self
                .licenses
                .last_gapless_license()
                .and_then(|last| last.grant().expires),
            seats: seats.regular.get(),
            spare_seats: seats.spare,
            used: self.usage.used(),
            peak: self.usage.peak().max(self.usage.used()),
            earlier_peaks: earlier
                .map(|Peak { license, since_ms, peak }| PeakReport { license, since_ms, peak })
                .collect(),
            on_spare_seats: self.spare_seats(),
            standbys: standbys.map(|node| node.to_string()).collect(),
            refusals: self.refusals.count(),
            recent_refusals: self.refusals.report(),
        }
    }

    /// Returns the kind and the text of each current warning.
    pub(crate) fn warnings(&self) -> Vec<(&'static str, String)> {
        let now = clock::now();
        let wall = clock::calendar();
        let seats = self.licenses.seats(wall).regular.get();
        let mut warnings = Vec::from_iter(self.licenses.date_warning(wall));
        let is_uncovered =
            self.seat_allocator.uncovered_since().is_some_and(|at| now >= at + UNCOVERED_WARNING);
        if self.usage.is_excess(now) || is_uncovered {
            warnings.push((EXCESS, self.describe_excess(seats)));
        }
        if self.seat_allocator.spare_until().is_some_and(|until| now + SPARE_WARNING >= until) {
            let advice = "stop another node, or install a licence for more";
            warnings.extend(
                self.describe_spare_seat().map(|text| (SPARE, format!("{text}: {advice}"))),
            );
        }
        if let Some((at, shortage)) = self.licenses.upcoming_seat_shortage(self.usage.used(), wall)
            && at <= wall + DAY * Licenses::WARNING_DAYS
        {
            let advice = "run fewer nodes by then, or install a licence for more";
            warnings.push((SHORTAGE, format!("the next licence is smaller: {shortage}; {advice}")));
        }
        let is_unverified = |token: &std::sync::Arc<str>| self.licenses.is_unverified(token);
        if self
            .last_announcements
            .values()
            .any(|announcement| announcement.tokens().any(is_unverified))
        {
            let text = "a peer has a licence that no vendor key of this node verifies, so this node ignores it: \
                        run a version of the application that has the licence's key";
            warnings.push((UNVERIFIED, text.to_owned()));
        }
        if *self.seat_status.borrow() == SeatStatus::Excluded {
            warnings.push((EXCLUDED, WHY_EXCLUDED.to_owned()));
        }
        if self.refusals.has_unresolved(now) && self.usage.used() >= seats {
            let text = "a node has stopped lately, because no licensed seat is free: install a licence for more \
                        nodes, run fewer, or let nodes wait with `EXOSPHERE_STANDBY=true`";
            warnings.push((REFUSAL, text.to_owned()));
        }
        warnings
    }

    /// Returns the text of the warning that more nodes serve than there are `seats`.
    fn describe_excess(&self, seats: u32) -> String {
        let used = self.usage.used();
        let excess = format!("{used} nodes serve clients, and only {seats} may");
        let advice = "stop a node, or install a licence for more";
        if !self.seat_allocator.is_over() {
            return format!("{excess}: {advice}");
        }
        let ends = self.describe_seat_loss();
        let (seconds, minutes) = (GRACE.as_secs(), SPARE_FOR.as_secs() / 60);
        let when = format!("after {seconds} s, or {minutes} minutes on a spare seat");
        format!("{excess}; this node came last, so it {ends} {when}: {advice}")
    }

    fn describe_seat_loss(&self) -> &'static str {
        if self.if_full == IfFull::Fail { "stops" } else { "waits for a seat again" }
    }

    /// Lists the nodes on spare seats, including this one, each with the end of its seat.
    fn spare_seats(&self) -> Vec<SpareSeatReport> {
        let of_peers = self
            .serving_peers()
            .map(|node| (node, self.last_announcements[&node].status.spare_until_ms));
        let report = |(node, until_ms): (NodeId, Option<u64>)| {
            Some(SpareSeatReport { node: node.to_string(), until_ms: until_ms? })
        };
        of_peers.chain([(self.own, self.spare_until_ms)]).filter_map(report).collect()
    }

    fn describe_spare_seat(&self) -> Option<String> {
        let until = rfc_3339((self.spare_until_ms? / 1_000).cast_signed(), 0).replace(".000", "");
        let ends = self.describe_seat_loss();
        Some(format!(
            "this node has a spare seat, and {ends} at {until} unless a seat is free by then"
        ))
    }

    pub(super) fn log_spare_seat(&self) {
        if let Some(text) = self.describe_spare_seat() {
            info!("licence state: {text}");
        }
    }

    /// Logs a new seat status. Warns if the seat was granted while awaited nodes were still silent.
    pub(super) fn log_seat_status(&self, seat_status: &SeatStatus) {
        if *seat_status == SeatStatus::Granted && !self.awaited_nodes.is_empty() {
            let nodes: Vec<_> =
                self.awaited_nodes.keys().map(|node| node.short().to_string()).collect();
            warn!(
                "waited in vain for the nodes {}; check that they can reach the cluster port of this node",
                nodes.join(", ")
            );
        }
        match (seat_status, self.license.borrow().as_ref().map(License::grant)) {
            (SeatStatus::Granted, Some(grant)) => {
                info!(
                    "licence state: active ({}, {})",
                    nodes(grant.max_nodes.get()),
                    grant.customer
                );
            }
            (SeatStatus::Granted, None) => info!("licence state: active without a licence"),
            (SeatStatus::Standby(denied), _) => info!("licence state: {}", denied.why_waiting()),
            (SeatStatus::Denied(denied), Some(_)) => {
                info!("licence state: refused ({})", denied.count())
            }
            (SeatStatus::Denied(denied), None) => {
                info!("licence state: refused ({}, and no licence is in force)", denied.count());
            }
            (SeatStatus::Searching | SeatStatus::Pending | SeatStatus::Excluded, _) => {}
        }
    }

    pub(super) fn log_warnings(&mut self) {
        let warnings = self.warnings();
        self.log_state.warnings.update(warnings, clock::now());
    }
}

impl SeatStatus {
    /// Returns why the node is not ready, if it lacks a seat. A denied node drains, and reports that instead.
    pub(crate) fn obstacle(&self) -> Option<String> {
        match self {
            Self::Granted | Self::Denied(_) => None,
            Self::Searching | Self::Pending => {
                Some("this node checks whether a seat is free".to_owned())
            }
            Self::Standby(denied) => Some(format!("this node is {}", denied.why_waiting())),
            Self::Excluded => Some(WHY_EXCLUDED.to_owned()),
        }
    }
}

impl SeatDenial {
    fn why_waiting(&self) -> String {
        let waiting = format!("waiting for a free licensed seat ({})", self.count());
        match &self.reason {
            Some(reason) => format!("{waiting}: {reason}"),
            None => waiting,
        }
    }

    fn count(&self) -> String {
        format!("the limit is {}, with {} active", nodes(self.max), self.active)
    }
}

/// The licences and warnings that the enforcer has logged, so that it can log changes.
#[derive(Debug)]
pub(super) struct Logged {
    /// The licence in force, the next one, and the node's own if that is passed over.
    licenses: [Option<License>; 3],
    warnings: ActiveWarnings,
}

impl Default for Logged {
    fn default() -> Self {
        Self {
            licenses: Default::default(),
            warnings: ActiveWarnings::on_change_and_every(WARN_EVERY),
        }
    }
}

impl Logged {
    /// Logs which licence applies and why, if that has changed.
    ///
    /// Compares three licences with those of the last call: the one in force (0), the next one (1), and this node's own
    /// if another was preferred to it (2).
    pub(super) fn log_licenses(&mut self, licenses: &Licenses, wall: SystemTime) {
        let all = [licenses.in_force(wall), licenses.later().first(), licenses.passed_over()];
        let before = std::mem::replace(&mut self.licenses, all.map(Option::<&License>::cloned));
        let changed = |index: usize| all[index].filter(|now| before[index].as_ref() != Some(now));
        for (license, what) in [(changed(0), "is in force"), (changed(1), "will take over later")] {
            let Some(grant) = license.map(License::grant) else { continue };
            let ends = grant.end().map_or_else(|| "never".to_owned(), |end| end.to_string());
            info!(
                customer = grant.customer,
                nodes = grant.max_nodes.get(),
                ends,
                "licence {} {what}",
                grant.id
            );
        }
        if let (Some(own), Some(other)) = (changed(2), licenses.current()) {
            let passed_over = format!("licence {} of this node is passed over", own.id());
            if licenses.decisions().about(own) == Some(OperatorAction::Removed) {
                warn!(
                    "{passed_over}: an operator has removed it; correct this node's licence file"
                );
            } else if other.grant().issued_ms > own.grant().issued_ms {
                info!("{passed_over}: licence {} was issued later", other.id());
            } else if own.check(licenses.cluster(), wall).is_err() {
                info!("{passed_over}: it is not in force");
            } else {
                warn!(
                    "{passed_over}: licence {} is as large and as long, and their dates of issue do not \
                     decide; ask the vendor to issue a new one",
                    other.id()
                );
            }
        }
    }
}

/// Builds the report on a licence, with its validity for `cluster` at `now`.
fn describe(license: &License, cluster: &str, now: SystemTime) -> LicenseReport {
    let grant = license.grant();
    let state = match license.validity(now) {
        _ if !license.is_for(cluster) => "other_cluster",
        Validity::NotYet => "not_yet",
        Validity::Valid => "valid",
        Validity::Grace => "grace",
        Validity::Expired => "expired",
    };
    LicenseReport {
        id: grant.id.clone(),
        customer: grant.customer.clone(),
        state: state.to_owned(),
        max_nodes: grant.max_nodes.get(),
        spare_nodes: grant.spare_nodes,
        issued_ms: grant.issued_ms,
        not_before: grant.not_before,
        expires: grant.expires,
        grace_days: grant.grace_days,
        features: grant.features.clone(),
        cluster: grant.cluster.clone(),
    }
}

/// Returns "1 node", "2 nodes" and so on.
fn nodes(count: u32) -> String {
    if count == 1 { "1 node".to_owned() } else { format!("{count} nodes") }
}
