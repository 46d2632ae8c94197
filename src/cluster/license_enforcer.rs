//! Enforces the licensed node limit. The enforcer exchanges seat requests with the other nodes, and decides whether
//! this one may serve clients. The rule itself is in [`Licensing`].
//!
//! Each node gossips an *announcement* with its licences and its seat request (`claim`). The *peak* is the most nodes
//! that have served at once. `wall` is the calendar time, whereas `now` is monotonic.

mod audit;
mod peers;
mod refused_peers;
mod reports;

use std::{
    net::SocketAddr,
    num::NonZeroU32,
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use tokio::sync::watch;

use self::{
    audit::{Cause, LicenseAudit},
    peers::{activity_of, announced_licenses, is_admitted},
    refused_peers::RefusedPeers,
    reports::Logged,
};
use crate::{
    base::clock,
    id::NodeId,
    license::{
        IfFull, InstallError, InvalidLicense, License, LicenseSettings, Licenses, NotInForce,
        Peaks, RemoveError, SavedLicenses, Seats,
    },
    proto::{
        MemberState, SmallMap,
        licensing::{
            Activity, LicenseAnnouncement, Licensing, SeatLimit, SeatState, Status, Usage,
        },
    },
    report::AuditEntry,
};

#[cfg(feature = "control")]
pub(crate) use self::reports::WARNING_KINDS;

/// A node's permission to serve clients.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum SeatStatus {
    /// The node has not found its cluster, so it cannot decide.
    Searching,
    /// The decision will be made in a moment.
    Pending,
    /// The node may serve clients.
    Granted,
    /// The node waits for a seat.
    Standby(SeatDenial),
    /// The node has a seat by its own count, but peers have cut it off.
    Excluded,
    /// The node may not serve clients, or may no longer do so.
    Denied(SeatDenial),
}

impl SeatStatus {
    /// Returns whether the node stays in the cluster, with a seat or as a standby.
    pub(crate) fn admits(&self) -> bool {
        matches!(self, Self::Granted | Self::Standby(_))
    }
}

/// Why a node has no seat.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct SeatDenial {
    /// How many nodes may be active.
    pub(crate) max: u32,
    /// How many nodes were active before this one.
    pub(crate) active: u32,
    /// If a licence would have allowed this node to serve clients, why that licence is not in force.
    pub(crate) reason: Option<NotInForce>,
}

/// What the mesh knows of the cluster at one moment.
#[derive(Debug, Default)]
pub(super) struct ClusterFacts {
    /// The current members with their addresses, and the states that they have announced.
    pub(super) members: SmallMap<NodeId, (SocketAddr, Option<MemberState>)>,
    /// True while this node looks for its cluster, or for `min_nodes`.
    pub(super) is_searching: bool,
    /// True while this node has stopped, because it sees too few members.
    pub(super) is_stopped: bool,
    /// True if discovery names a peer that has not answered.
    pub(super) lacks_discovered_peer: bool,
}

/// The most nodes whose seat requests a starting node waits for at a time.
const MAX_AWAITED: usize = 256;

/// How long a starting node waits for a node without a beacon or a link. That node may have left just then.
const AWAITED_FOR: Duration = Duration::from_secs(4);

/// How long a node announces its refusal before it stops: some rounds of gossip. Its final messages may not arrive.
const REFUSAL_ANNOUNCED_FOR: Duration = Duration::from_millis(800);

/// Enforces the licensed node limit on one node.
#[derive(Debug)]
pub(crate) struct LicenseEnforcer {
    /// The id of this node.
    own: NodeId,
    /// The state machine that decides which nodes have seats.
    seat_allocator: Licensing,
    licenses: Licenses,
    if_full: IfFull,
    /// The highest number of seats since this node became active. Neither an expiry nor a smaller licence stops a
    /// running node.
    retained_seats: NonZeroU32,
    usage: Usage,
    peaks: Peaks,
    /// When this node's spare seat ends, in milliseconds since 1970, if it has one.
    spare_until_ms: Option<u64>,
    audit: LicenseAudit,
    refusals: RefusedPeers,
    pub(super) exclusions: Exclusions,
    seat_status: watch::Sender<SeatStatus>,
    license: watch::Sender<Option<License>>,
    /// The licence data that the store keeps across a restart.
    saved: watch::Sender<SavedLicenses>,
    log_state: Logged,
    is_searching: bool,
    /// When discovery first named a peer that did not answer.
    unanswered_since: Option<Instant>,
    /// When the node first announced that it is refused.
    refused_at: Option<Instant>,
    /// The seat requests and tokens that nodes with a node limit currently announce.
    current_announcements: SmallMap<NodeId, LicenseAnnouncement>,
    /// The nodes whose announcements this starting node waits for, and when each was last seen.
    awaited_nodes: SmallMap<NodeId, Instant>,
    /// The last announcement of each other member, kept even if gossip briefly loses the member.
    last_announcements: SmallMap<NodeId, LicenseAnnouncement>,
    /// The activity of each member in `last_announcements`.
    peer_activities: SmallMap<NodeId, Activity>,
    /// The current or last addresses of the nodes that matter to the limit.
    node_addrs: SmallMap<NodeId, SocketAddr>,
    /// The excess nodes that should have left by now, with their last addresses. They get no links.
    refused: SmallMap<NodeId, Option<SocketAddr>>,
    /// The last announcement of this node.
    own_announcement: Option<LicenseAnnouncement>,
}

impl LicenseEnforcer {
    /// Returns the enforcer of node `own` of `cluster`, which starts now.
    pub(super) fn new(own: NodeId, settings: LicenseSettings, cluster: &str) -> Self {
        let wall = clock::calendar();
        let if_full = settings.if_full;
        let saved = watch::Sender::new(settings.stored.clone());
        let mut peaks = Peaks::default();
        peaks.merge(&settings.stored.peaks);
        let licenses = Licenses::new(settings, cluster.to_owned(), wall);
        let seats = licenses.seats(wall).regular;
        let waits = if_full != IfFull::Fail;
        let (joining, staying) = (seats, seats);
        let seat_limit = SeatLimit::new(joining, staying);
        Self {
            own,
            seat_allocator: Licensing::new(own, seat_limit, waits, millis(wall), clock::now()),
            if_full,
            retained_seats: seats,
            usage: Usage::default(),
            peaks,
            spare_until_ms: None,
            audit: LicenseAudit::default(),
            refusals: RefusedPeers::default(),
            exclusions: Exclusions::default(),
            seat_status: watch::Sender::new(SeatStatus::Pending),
            license: watch::Sender::new(licenses.in_force(wall).cloned()),
            saved,
            licenses,
            log_state: Logged::default(),
            is_searching: false,
            unanswered_since: None,
            refused_at: None,
            current_announcements: SmallMap::new(),
            awaited_nodes: SmallMap::new(),
            last_announcements: SmallMap::new(),
            peer_activities: SmallMap::new(),
            node_addrs: SmallMap::new(),
            refused: SmallMap::new(),
            own_announcement: None,
        }
    }

    /// Installs a licence on this node. Gossip then spreads it to the other nodes.
    pub(crate) fn install(&mut self, token: &[u8]) -> Result<License, InstallError> {
        let wall = clock::calendar();
        let license = self.licenses.install(token, wall)?;
        self.publish_licenses(Cause::Operator, wall);
        Ok(license)
    }

    /// Removes a licence on this node. Gossip then spreads the removal to the other nodes.
    pub(crate) fn remove(&mut self, id: &str) -> Result<License, RemoveError> {
        let wall = clock::calendar();
        let license = self.licenses.remove(id, wall)?;
        self.publish_licenses(Cause::Operator, wall);
        Ok(license)
    }

    /// Replaces the node's own licences with those in the contents of its licence file.
    pub(crate) fn handle_file(&mut self, contents: &[u8]) -> Result<(), InvalidLicense> {
        let wall = clock::calendar();
        self.licenses.read_own(contents, wall)?;
        self.publish_licenses(Cause::Settings, wall);
        Ok(())
    }

    /// Takes the entries for the audit log. There may be new ones after each change of [`saved`](Self::saved) or
    /// [`license`](Self::license).
    pub(crate) fn take_audit_entries(&mut self) -> Vec<AuditEntry> {
        self.audit.take()
    }

    /// Returns what the customer would lose by installing a licence.
    pub(crate) fn losses(&self, token: &[u8]) -> Result<Vec<String>, InstallError> {
        self.licenses.losses(token, self.usage.used(), clock::calendar())
    }

    /// Returns the node's permission to serve clients, now and after each change.
    pub(crate) fn seat_status(&self) -> watch::Receiver<SeatStatus> {
        self.seat_status.subscribe()
    }

    /// Returns the licence in force, now and after each change.
    pub(crate) fn license(&self) -> watch::Receiver<Option<License>> {
        self.license.subscribe()
    }

    /// Returns what a store should keep, now and after each change.
    pub(crate) fn saved(&self) -> watch::Receiver<SavedLicenses> {
        self.saved.subscribe()
    }

    pub(crate) fn if_full(&self) -> IfFull {
        self.if_full
    }

    pub(super) fn refuses(&self, node: NodeId) -> bool {
        self.refused.contains_key(&node)
    }

    pub(super) fn refuses_at(&self, addr: SocketAddr) -> bool {
        self.refused.values().any(|&at| at == Some(addr))
    }

    /// Returns whether a peer is still deciding on its seat, or has been refused one.
    pub(super) fn may_be_refused(&self, peer: NodeId) -> bool {
        self.current_announcements.get(&peer).is_some_and(|announcement| !is_admitted(announcement))
    }

    /// Returns the addresses whose silence the node limit explains, each with the time until which it does.
    pub(super) fn explained_silences(&self) -> SmallMap<SocketAddr, Instant> {
        self.refusals.explained_silences().chain(self.exclusions.explained_silences()).collect()
    }

    /// Makes this node wait for the seat request of `node` before it decides on its own seat.
    pub(super) fn await_node(&mut self, node: NodeId) {
        if self.activity() == Activity::Deciding && self.awaited_nodes.len() < MAX_AWAITED {
            self.awaited_nodes.insert(node, clock::now());
        }
    }

    /// Stops waiting for the nodes for which `is_over` is true, and for those not seen for [`AWAITED_FOR`].
    pub(super) fn stop_awaiting(&mut self, is_over: impl Fn(NodeId) -> bool) {
        let now = clock::now();
        self.awaited_nodes.retain(|&node, seen| !is_over(node) && now < *seen + AWAITED_FOR);
    }

    /// Updates what the members announce about licences, including those that have just left.
    ///
    /// Also counts and logs each member that announces that it was refused a seat.
    pub(super) fn handle_announcements(
        &mut self,
        mut announcements: SmallMap<NodeId, LicenseAnnouncement>,
    ) {
        announcements.remove(&self.own);
        for (&node, announcement) in &announcements {
            let is_refused = announcement.status.activity == Activity::Refused;
            if let Some(&addr) = self.node_addrs.get(&node).filter(|_| is_refused) {
                self.refusals.note(node, addr, millis(clock::calendar()), clock::now());
            }
        }
        self.last_announcements.extend(announcements.clone()); // Gossip may lose a member again before the next step.
        self.current_announcements = announcements;
    }

    /// Runs one round of licence enforcement: updates the licence in force from the date and from the peers'
    /// announcements, then decides which members have seats, and counts the seats in use.
    ///
    /// For a node that is no member, `has_left` returns whether it is certainly gone. Returns the nodes that are newly
    /// refused because they exceed the limit.
    pub(super) fn handle_members(
        &mut self,
        facts: &ClusterFacts,
        has_left: impl Fn(NodeId) -> bool,
    ) -> Vec<NodeId> {
        let now = clock::now();
        let wall = clock::calendar();
        let members = &facts.members;
        self.last_announcements.extend(
            self.current_announcements
                .iter()
                .map(|(&node, announcement)| (node, announcement.clone())),
        );
        // Publish after each step, so that the audit log names what has changed the licence.
        self.licenses.plan(wall);
        self.publish_licenses(Cause::Date, wall);
        self.licenses
            .handle_announced(&announced_licenses(&self.last_announcements, self.activity()), wall);
        self.publish_licenses(Cause::Peer, wall);
        self.last_announcements.retain(|node, _| members.contains_key(node));
        self.node_addrs.extend(members.iter().map(|(&node, &(addr, _))| (node, addr)));
        let activity = |(&node, announcement)| (node, activity_of(announcement, members[&node].1));
        self.peer_activities = self.last_announcements.iter().map(activity).collect();
        self.update_seat_requests(facts, has_left, now);
        self.wait_for_cluster(facts, now);
        self.update_seat_limit(wall);
        self.seat_allocator.handle_timeout(now);
        self.count_used_seats(now, wall);
        self.note_spare_seat(now, wall);
        self.publish_licenses(Cause::Settings, wall); // The node may have got its seat.
        let refused = self.seat_allocator.refused(now).into_iter();
        let refused = refused.map(|node| (node, self.node_addrs.get(&node).copied())).collect();
        let before = std::mem::replace(&mut self.refused, refused);
        self.node_addrs.retain(|&node, _| {
            members.contains_key(&node)
                || self.seat_allocator.knows(node)
                || self.current_announcements.contains_key(&node)
        });
        self.refused.keys().filter(|node| !before.contains_key(node)).copied().collect()
    }

    /// Builds this node's licence announcement. Returns it only if it differs from the last one.
    ///
    /// The announcement has the node's seat request, licences and status. A node that still awaits its seat decision
    /// also offers its licence in force, and a serving node also names the licence that was replaced.
    pub(super) fn poll_announcement(&mut self) -> Option<LicenseAnnouncement> {
        let wall = clock::calendar();
        let (token, mut later) = self.licenses.tokens(wall);
        later.truncate(LicenseAnnouncement::MAX_LATER);
        let spare = self.licenses.seats(wall).spare;
        let limit = self.retained_seats.get().saturating_add(spare);
        let mut status = Status::new(self.activity(), limit, self.usage.peak());
        status.spare_until_ms = self.spare_until_ms;
        let mut announcement =
            LicenseAnnouncement::new(self.seat_allocator.claim().clone(), status, token);
        announcement.later = later;
        let in_force =
            self.licenses.in_force(wall).filter(|_| status.activity == Activity::Deciding);
        announcement.offer = in_force.map(|license| Arc::from(license.to_string()));
        let replaced =
            self.licenses.replaced(wall).filter(|_| status.activity == Activity::Serving);
        announcement.replaced = replaced.map(|license| Arc::from(license.to_string()));
        announcement.decisions = self.licenses.decisions().to_string();
        announcement.peaks = self.peaks.to_string();
        let has_changed = self.own_announcement.as_ref() != Some(&announcement);
        has_changed.then(|| self.own_announcement.insert(announcement).clone())
    }

    /// Publishes the seat status, and logs its changes and the warnings. Call it after gossip has got the announcement,
    /// because a denied node stops, and could then no longer announce its refusal.
    ///
    /// A refused node delays this for `REFUSAL_ANNOUNCED_FOR`, so that its peers learn of the refusal before it stops.
    pub(super) fn publish(&mut self) {
        let now = clock::now();
        if self.activity() == Activity::Refused
            && now < *self.refused_at.get_or_insert(now) + REFUSAL_ANNOUNCED_FOR
        {
            return;
        }
        let seat_status = self
            .current_seat_status()
            .filter(|seat_status| *seat_status != *self.seat_status.borrow());
        if let Some(seat_status) = seat_status {
            self.log_seat_status(&seat_status);
            self.seat_status.send_replace(seat_status);
        }
        self.log_warnings();
    }

    /// Passes the other members' seat requests and node limits to `seat_allocator`, the state machine that assigns
    /// seats. A draining node, including this one, gives up its seat whatever it requests.
    fn update_seat_requests(
        &mut self,
        facts: &ClusterFacts,
        has_left: impl Fn(NodeId) -> bool,
        now: Instant,
    ) {
        let drains =
            |node| matches!(facts.members.get(node), Some((_, Some(MemberState::Draining))));
        if drains(&self.own) {
            self.seat_allocator.release();
        }
        let seat_requests = self.last_announcements.iter().map(|(node, announcement)| {
            let seat_request = if drains(node) {
                announcement.claim.without_place()
            } else {
                announcement.claim.clone()
            };
            (*node, seat_request)
        });
        // A node is gone for good if another one has its address.
        let is_replaced = |node: NodeId| {
            let at = self.node_addrs.get(&node);
            facts.members.iter().any(|(&other, (addr, _))| other != node && Some(addr) == at)
        };
        self.seat_allocator.handle_members(
            &seat_requests.collect(),
            |node| has_left(node) || is_replaced(node),
            now,
        );
        for (&node, announcement) in &self.last_announcements {
            self.seat_allocator.handle_limit(node, announcement.status.limit);
        }
    }

    /// Tells `seat_allocator`, the state machine that assigns seats, whether there are reasons to postpone this node's
    /// seat decision: an expected node has not announced itself, discovery is still searching, or a starting peer has
    /// not requested a seat yet. A silent discovered address is awaited for `AWAITED_FOR` at most.
    fn wait_for_cluster(&mut self, facts: &ClusterFacts, now: Instant) {
        // A node that serves knows the whole cluster, so a silent address is then probably that of a dead node.
        let is_forming = facts.lacks_discovered_peer && self.serving_peers().next().is_none();
        let awaits_discovered =
            is_forming && now < *self.unanswered_since.get_or_insert(now) + AWAITED_FOR;
        self.seat_allocator.set_expecting(awaits_discovered || !self.awaited_nodes.is_empty());
        self.seat_allocator.set_searching(facts.is_searching);
        self.seat_allocator.set_stopped(facts.is_stopped);
        let lacks_seat_request = |node| !self.last_announcements[&node].claim.has_place();
        let has_rival = self.peers_with_activity(Activity::Deciding).any(lacks_seat_request);
        self.seat_allocator.set_rival(has_rival);
        self.is_searching = facts.is_searching || facts.is_stopped;
    }

    /// Passes the current numbers of regular and spare seats to `seat_allocator`, the state machine that assigns seats.
    /// An active node retains the highest number that it has seen, so that a smaller or expired licence does not stop
    /// it.
    fn update_seat_limit(&mut self, wall: SystemTime) {
        let Seats { regular: seats, spare } = self.licenses.seats(wall);
        let is_active = self.seat_allocator.standing() == SeatState::Active;
        self.retained_seats = if is_active { self.retained_seats.max(seats) } else { seats };
        self.seat_allocator
            .set_allowance(SeatLimit::new(seats, self.retained_seats).with_spare(spare));
    }

    /// Counts the seats in use, and updates the peak usage of each licence.
    fn count_used_seats(&mut self, now: Instant, wall: SystemTime) {
        let Seats { regular: seats, spare } = self.licenses.seats(wall);
        let used = self.serving_peers().count() + usize::from(self.activity() == Activity::Serving);
        let used = u32::try_from(used).unwrap_or(u32::MAX);
        self.usage.observe(used, SeatLimit::new(seats, seats).with_spare(spare), now);
        for announcement in
            self.last_announcements.values().filter(|announcement| is_admitted(announcement))
        {
            self.peaks.merge(&announcement.peaks);
        }
        let Some(license) = self.licenses.in_force(wall) else { return };
        self.usage.handle_peak(self.peaks.of(license));
        if self.activity() == Activity::Serving {
            self.peaks.note(license, self.usage.peak(), millis(wall));
        }
    }

    /// Notes and logs that this node has got a spare seat, or no longer has one.
    fn note_spare_seat(&mut self, now: Instant, wall: SystemTime) {
        let Some(until) = self.seat_allocator.spare_until() else {
            self.spare_until_ms = None;
            return;
        };
        if self.spare_until_ms.is_none() {
            self.spare_until_ms = Some(millis(wall + until.saturating_duration_since(now)));
            self.log_spare_seat();
        }
    }

    /// Publishes the licence in force and the licence data to save, if they have changed, and logs the changes. A
    /// serving node also records a change in the audit log, with `cause` as the reason. A new licence resets the peak
    /// usage.
    fn publish_licenses(&mut self, cause: Cause, wall: SystemTime) {
        if self.activity() == Activity::Serving {
            self.licenses.handle_seat(); // From now on, this node passes its own licences on.
            self.audit.note(&self.licenses, cause, &self.last_announcements, wall);
        } else {
            self.audit.follow(&self.licenses, wall);
        }
        let in_force = self.licenses.in_force(wall);
        if self.license.borrow().as_ref() != in_force {
            if in_force.map(License::max_nodes)
                > self.license.borrow().as_ref().map(License::max_nodes)
            {
                self.refusals.handle_more_seats();
            }
            if in_force.is_some() {
                self.usage.reset_peak();
            }
            self.license.send_replace(in_force.cloned());
        }
        self.log_state.log_licenses(&self.licenses, wall);
        let saved = SavedLicenses {
            tokens: self.licenses.tokens_to_save(),
            decisions: self.licenses.decisions().to_string(),
            peaks: self.peaks.to_string(),
        };
        if *self.saved.borrow() != saved {
            self.saved.send_replace(saved);
        }
    }

    /// Converts this node's state in the seat assignment into the status that the rest of the node sees. Returns `None`
    /// if the node has released its seat: the last status then stays.
    fn current_seat_status(&self) -> Option<SeatStatus> {
        let wall = clock::calendar();
        let max = self.licenses.seats(wall).regular.get();
        let denied = |active| SeatDenial { max, active, reason: self.licenses.not_in_force(wall) };
        Some(match self.seat_allocator.standing() {
            SeatState::Active if self.exclusions.is_excluded(clock::now()) => SeatStatus::Excluded,
            SeatState::Active => SeatStatus::Granted,
            // `active` also counts nodes that are about to be refused, so cap it at the seats in use or allowed.
            SeatState::Standby { active } => {
                SeatStatus::Standby(denied(active.min(self.usage.used().max(max))))
            }
            SeatState::Refused { active } | SeatState::Exceeded { active } => {
                SeatStatus::Denied(denied(active))
            }
            SeatState::Released => return None,
            _ if self.is_searching => SeatStatus::Searching,
            _ => SeatStatus::Pending,
        })
    }

    /// Returns the activity that this node announces for its seat state.
    fn activity(&self) -> Activity {
        match self.seat_allocator.standing() {
            SeatState::Active => Activity::Serving,
            SeatState::Standby { .. } => Activity::Waiting,
            SeatState::Refused { .. } | SeatState::Exceeded { .. } => Activity::Refused,
            SeatState::Released => Activity::Leaving,
            _ => Activity::Deciding,
        }
    }

    fn serving_peers(&self) -> impl Iterator<Item = NodeId> {
        self.peers_with_activity(Activity::Serving)
    }

    fn peers_with_activity(&self, activity: Activity) -> impl Iterator<Item = NodeId> {
        self.peer_activities
            .iter()
            .filter(move |(_, does)| **does == activity)
            .map(|(&node, _)| node)
    }
}

/// Returns the milliseconds since 1970.
fn millis(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// The pause before the node dials such a peer again, to learn whether the peer still excludes it.
const REDIAL_PAUSE: Duration = Duration::from_secs(1);

/// How long an exclusion counts. That leaves time for two further dials.
const EXCLUDED_FOR: Duration = Duration::from_secs(5);

/// The most peers that are remembered. Further ones change nothing.
const MAX_PEERS: usize = 256;

/// When each peer last closed a link to this node for exceeding the node limit.
#[derive(Debug, Default)]
pub(super) struct Exclusions(SmallMap<SocketAddr, Instant>);

impl Exclusions {
    /// Records that `peer` has closed a link because this node exceeds the limit. Forgets expired exclusions.
    pub(super) fn note(&mut self, peer: SocketAddr, now: Instant) {
        self.0.retain(|_, at| now < *at + EXCLUDED_FOR);
        if self.0.len() < MAX_PEERS || self.0.contains_key(&peer) {
            self.0.insert(peer, now);
        }
    }

    /// Returns the peers that exclude this node.
    pub(super) fn peers(&self, now: Instant) -> impl Iterator<Item = SocketAddr> {
        self.explained_silences().filter(move |(_, until)| now < *until).map(|(peer, _)| peer)
    }

    /// Returns whether it is too early to dial `peer` again.
    pub(super) fn is_paused(&self, peer: SocketAddr, now: Instant) -> bool {
        self.0.get(&peer).is_some_and(|at| now < *at + REDIAL_PAUSE)
    }

    fn is_excluded(&self, now: Instant) -> bool {
        self.peers(now).next().is_some()
    }

    /// Returns each peer, and until when its exclusion counts.
    fn explained_silences(&self) -> impl Iterator<Item = (SocketAddr, Instant)> {
        self.0.iter().map(|(&peer, &at)| (peer, at + EXCLUDED_FOR))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns after how many whole seconds a node starts. Before each step, `prepare` gets the second.
    async fn seconds_to_start(
        prepare: impl Fn(&mut LicenseEnforcer, &mut ClusterFacts, u64),
    ) -> u64 {
        let settings =
            LicenseSettings { unlicensed: Some(NonZeroU32::MIN), ..LicenseSettings::default() };
        let mut enforcer = LicenseEnforcer::new(NodeId::from_bits(1), settings, "chat");
        for second in 0..60 {
            let mut facts = ClusterFacts::default();
            prepare(&mut enforcer, &mut facts, second);
            enforcer.handle_members(&facts, |_| false);
            enforcer.publish();
            if *enforcer.seat_status.borrow() == SeatStatus::Granted {
                return second;
            }
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        panic!("the node does not start");
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_waits_for_a_node_only_while_that_is_seen_and_unheard() {
        let seeing = async |seen_for, heard_after| {
            let prepare = |enforcer: &mut LicenseEnforcer, _: &mut ClusterFacts, second| {
                if second < seen_for {
                    enforcer.await_node(NodeId::from_bits(2));
                }
                enforcer.stop_awaiting(|_| second >= heard_after);
            };
            seconds_to_start(prepare).await
        };
        assert_eq!(seeing(0, 99).await, 2, "alone");
        assert_eq!(seeing(99, 7).await, 8, "slow gossip");
        assert_eq!(seeing(1, 99).await, 5, "the other node has left");
        assert_eq!(seeing(99, 99).await, 16, "the other node never answers");
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_waits_a_while_for_the_place_of_a_node_that_starts_too() {
        let rival = NodeId::from_bits(2);
        let status = Status::new(Activity::Deciding, 1, 0);
        let announcement = LicenseAnnouncement::new("5,0,0".parse().unwrap(), status, None);
        let prepare = |enforcer: &mut LicenseEnforcer, facts: &mut ClusterFacts, _| {
            facts.members.insert(rival, (([127, 0, 0, 1], 1).into(), None));
            enforcer.handle_announcements([(rival, announcement.clone())].into());
        };
        assert_eq!(seconds_to_start(prepare).await, 7);
    }

    #[tokio::test(start_paused = true)]
    async fn a_start_waits_for_its_cluster_and_a_while_for_named_peers() {
        assert_eq!(seconds_to_start(|_, facts, second| facts.is_searching = second < 40).await, 41);
        assert_eq!(seconds_to_start(|_, facts, _| facts.lacks_discovered_peer = true).await, 5);
    }
}
