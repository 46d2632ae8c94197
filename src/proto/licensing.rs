//! Limits how many nodes of a cluster are active at once to the number that is licensed.
//!
//! ```text
//!   start --LOOK--> Joining --PROBATION--> Active --over the limit for GRACE--> Exceeded
//!                    ^  |                    |
//!                    |  +-- PROBATION, and no seat is free --> Refused
//!      a seat is     |  |                    |
//!      free          |  +--------------------+-- the same, if the node waits for a seat
//!                    |  v
//!                   Standby                        any but Refused and Exceeded --release--> Released
//! ```
//!
//! When a node joins, it requests a seat with a seniority behind every one that it has heard of, and announces that to
//! all nodes. All nodes order the seat requests alike. A node's rank is the number of nodes before it. So no node has
//! to ask another: nodes that know the same nodes agree on which of them are over the limit.
//!
//! - The oldest node is never over the limit.
//! - A newcomer never ranks before a node that was there already.
//! - If two nodes request the last seat at once, each sees the other before it is active, and one
//!   gives up.
//!
//! Only a node that takes clients has a seat. A node that drains releases its seat, and that of a node which
//! disappears is free at once. That node may be on the other side of a partition. When the two sides meet again, the
//! nodes that came later give up their seats. A side whose nodes all started again ranks behind the other side, because
//! its lineage is younger.
//!
//! Nodes may have different limits, for example while their vendor's keys differ. Each node keeps to its own. If one
//! does not, the others [refuse](Licensing::refused) it.
//!
//! Nodes trust each other's seat requests. A node that has the cluster's secret and lies about its seniority
//! keeps others out. The rule only ensures that there are no more honest nodes than were paid for.
//!
//! A *lineage* is the start time of a group of nodes. A request's *seniority* is its place in the order: by lineage,
//! then by number, then by node id. A *spare seat* is a further seat that a licence grants for the time of a deploy.

mod announcement;
mod seat_request;
mod usage;

use std::{
    collections::BTreeSet,
    num::NonZeroU32,
    time::{Duration, Instant},
};

use self::seat_request::Seniority;
use crate::{id::NodeId, proto::SmallMap};
pub use announcement::{Activity, LicenseAnnouncement, Status};
pub use seat_request::{InvalidSeatRequest, SeatRequest};
pub use usage::Usage;

/// How long a node looks for others before it requests a seat: at least two rounds of gossip.
pub const LOOK: Duration = Duration::from_secs(1);

/// How long a node that has requested a seat waits to hear of nodes that rank before it.
pub const PROBATION: Duration = Duration::from_secs(1);

/// How long the probation lasts at most while another starting node has not announced its seat request.
const CONTESTED_PROBATION: Duration = Duration::from_secs(6);

/// How long after finding its cluster a node delays its decisions for members whose seat requests it has not received.
pub const TIMEOUT: Duration = Duration::from_secs(15);

/// How long an active node may be over the limit before it must give up its seat.
pub const GRACE: Duration = Duration::from_secs(30);

/// How long a node may stay on a spare seat.
pub const SPARE_FOR: Duration = Duration::from_secs(10 * 60);

/// For how long after finding its cluster a node may take a spare seat. Otherwise one standby after another would take
/// it.
pub const SPARE_WITHIN: Duration = Duration::from_secs(2 * 60);

/// How much longer than [`GRACE`] the other nodes tolerate a node over the limit, while its clients
/// move to other nodes.
pub const MARGIN: Duration = Duration::from_secs(5);

/// How long a refused node that is gone stays refused.
pub const REFUSED_FOR: Duration = Duration::from_secs(10 * 60);

/// How long any other lost node is remembered. Its return is then not a first contact.
const LOST_FOR: Duration = Duration::from_secs(60);

/// A node that has not run for this long may have seemed dead to its peers.
const LONG_PAUSE: Duration = Duration::from_millis(1_250);

/// How many nodes may be active. Neither limit is zero, so the first node may always be active.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct SeatLimit {
    /// The limit for nodes that want to become active.
    pub joining: NonZeroU32,
    /// The limit for nodes that are active already. The expiry of a licence does not lower it.
    pub staying: NonZeroU32,
    /// How many further nodes may be active, each for [`SPARE_FOR`].
    pub spare: u32,
}

impl SeatLimit {
    /// Creates a seat limit without spare seats.
    pub fn new(joining: NonZeroU32, staying: NonZeroU32) -> Self {
        Self { joining, staying, spare: 0 }
    }

    /// Returns the same limits with this many spare seats.
    #[must_use]
    pub fn with_spare(self, spare: u32) -> Self {
        Self { spare, ..self }
    }
}

/// A node's state under the licence.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum SeatState {
    /// The node looks for others.
    Discovering,
    /// The node has requested a seat, and waits to hear whether other nodes rank before it.
    Joining,
    /// The node serves clients.
    Active,
    /// The node waits until it may be active.
    Standby {
        /// How many nodes are active.
        active: u32,
    },
    /// The node was not admitted.
    Refused {
        /// How many nodes ranked before it.
        active: u32,
    },
    /// The node was active, but is over the limit and gives up its seat.
    Exceeded {
        /// How many nodes ranked before it.
        active: u32,
    },
    /// The node drains, and wants no seat any more.
    Released,
}

/// One node's state machine for enforcing the licensed node count.
#[derive(Debug)]
pub struct Licensing {
    own: NodeId,
    seat_limit: SeatLimit,
    /// True if the node goes to standby, instead of being refused, when the licence has no free seat.
    may_stand_by: bool,
    request: SeatRequest,
    seat_state: SeatState,
    /// When the node began to look for others, or to join.
    since: Instant,
    /// True while the node has not found its cluster.
    is_seeking_cluster: bool,
    /// True while the node does not work, because it sees too few members. The others may have all seats.
    is_stopped: bool,
    /// True while the node knows of members whose gossip entries have not arrived.
    lacks_member_requests: bool,
    /// True while another starting node has not announced its seat request.
    has_starting_rival: bool,
    /// When the node found its cluster, or else started.
    cluster_found_at: Instant,
    last_run_at: Instant,
    over_limit: Option<Excess>,
    others: SmallMap<NodeId, OtherNode>,
}

/// The time that an active node spends over the limit.
#[derive(Clone, Copy, Debug)]
struct Excess {
    since: Instant,
    /// Since when not even a spare seat covers the node.
    uncovered_since: Option<Instant>,
}

#[derive(Debug)]
struct OtherNode {
    seniority: Option<Seniority>,
    /// The limit that the node has announced for itself.
    limit: u32,
    /// When the node disappeared, if it is gone.
    gone_since: Option<Instant>,
    /// When the node was first seen over the limit, if it is. Only an active observer sets this.
    over_limit_since: Option<Instant>,
}

impl OtherNode {
    fn is_live(&self) -> bool {
        self.gone_since.is_none()
    }

    fn is_refused(&self, now: Instant) -> bool {
        self.over_limit_since.is_some_and(|since| now >= since + GRACE + MARGIN)
    }
}

impl Licensing {
    /// Creates the state of node `own`, which starts at `now`. `started` is the same moment by the
    /// node's clock, in milliseconds since 1970.
    ///
    /// If `may_stand_by` is true and no seat is free, the node becomes a standby instead of being refused.
    pub fn new(
        own: NodeId,
        seat_limit: SeatLimit,
        may_stand_by: bool,
        started: u64,
        now: Instant,
    ) -> Self {
        Self {
            own,
            seat_limit,
            may_stand_by,
            request: SeatRequest::new(started),
            seat_state: SeatState::Discovering,
            since: now,
            is_seeking_cluster: false,
            is_stopped: false,
            lacks_member_requests: false,
            has_starting_rival: false,
            cluster_found_at: now,
            last_run_at: now,
            over_limit: None,
            others: SmallMap::new(),
        }
    }

    /// Replaces the limits from now on.
    pub fn set_allowance(&mut self, seat_limit: SeatLimit) {
        self.seat_limit = seat_limit;
    }

    /// Sets whether there are members whose seat requests may still come. On a busy machine, gossip can take longer
    /// than [`LOOK`] and [`PROBATION`].
    pub fn set_expecting(&mut self, lacks_member_requests: bool) {
        self.lacks_member_requests = lacks_member_requests;
    }

    /// Sets whether another starting node has yet to announce its seat request. That may rank before this node's.
    pub fn set_rival(&mut self, has_starting_rival: bool) {
        self.has_starting_rival = has_starting_rival;
    }

    /// Sets whether the node still looks for its cluster. It decides nothing until it has found it.
    pub fn set_searching(&mut self, is_seeking_cluster: bool) {
        self.is_seeking_cluster = is_seeking_cluster;
    }

    /// Sets whether the node has stopped because it sees too few members. It then takes no seat.
    pub fn set_stopped(&mut self, is_stopped: bool) {
        self.is_stopped = is_stopped;
    }

    /// Gives up this node's seat, and stops requesting one.
    pub fn release(&mut self) {
        if !matches!(self.seat_state, SeatState::Refused { .. } | SeatState::Exceeded { .. }) {
            self.request.seq = 0;
            self.seat_state = SeatState::Released;
        }
    }

    /// Notes the limit that another node keeps to. This node tolerates it within that limit.
    pub fn handle_limit(&mut self, node: NodeId, limit: u32) {
        if let Some(other) = self.others.get_mut(&node) {
            other.limit = limit;
        }
    }

    /// Updates the live nodes and their seat requests. A node that is missing from `live` is marked as gone. It is
    /// forgotten at once if `has_left` says that it certainly left, unless it is refused for exceeding the licence.
    pub fn handle_members(
        &mut self,
        live: &SmallMap<NodeId, SeatRequest>,
        has_left: impl Fn(NodeId) -> bool,
        now: Instant,
    ) {
        let own = self.own;
        let knew_nobody = self.others.is_empty();
        for (&node, request) in live.iter().filter(|&(&node, _)| node != own) {
            self.note_request(node, request);
        }
        // Restart the timer at the first contact, so that there is time to hear of all other nodes.
        if knew_nobody && !self.others.is_empty() && !self.is_decided() {
            self.since = now;
        }
        self.others.retain(|node, other| {
            if !live.contains_key(node) {
                other.gone_since.get_or_insert(now);
            }
            other.is_live() || other.is_refused(now) || !has_left(*node)
        });
    }

    /// Advances this node's seat state. It sets no timer, so call it several times a second, and after each change of
    /// the members.
    ///
    /// A node looks for peers for `LOOK`, requests a seat, and waits out a probation to hear of earlier requests. It
    /// then becomes active if the nodes that rank before it (`active`) leave a seat free. Spare seats count only
    /// shortly after it found its cluster. These steps pause while it searches for the cluster, awaits its members'
    /// requests, or is stopped.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.notice_pause(now);
        self.forget_lost_nodes(now);
        self.mark_nodes_over_limit(now);
        let active = self.rank();
        let spare =
            if now < self.cluster_found_at + SPARE_WITHIN { self.seat_limit.spare } else { 0 };
        let may_join = active < self.seat_limit.joining.get().saturating_add(spare);
        let awaits_members = self.lacks_member_requests && now < self.cluster_found_at + TIMEOUT;
        let probation = if self.has_starting_rival { CONTESTED_PROBATION } else { PROBATION };
        match self.seat_state {
            SeatState::Discovering | SeatState::Joining if self.is_seeking_cluster => {
                self.cluster_found_at = now
            }
            SeatState::Discovering | SeatState::Joining if awaits_members => {}
            SeatState::Discovering if now >= self.since + LOOK => self.join(now),
            SeatState::Joining if self.is_stopped => self.since = now,
            // Decide only after the probation: a node that ranked before this one may give up until then.
            SeatState::Joining if now >= self.since + probation => {
                if may_join {
                    self.seat_state = SeatState::Active
                } else {
                    self.give_up(SeatState::Refused { active }, active)
                }
            }
            SeatState::Standby { .. } if may_join => self.join(now),
            SeatState::Standby { .. } => self.seat_state = SeatState::Standby { active },
            SeatState::Active => self.check_active_seat(active, now),
            _ => {}
        }
    }

    /// Returns whether this node still keeps track of another one, and so needs updates about it.
    pub fn knows(&self, node: NodeId) -> bool {
        self.others.contains_key(&node)
    }

    /// Returns the seat request that this node announces to all others. Only the `handle_*` methods change it.
    pub fn claim(&self) -> &SeatRequest {
        &self.request
    }

    /// Returns this node's seat state.
    pub fn standing(&self) -> SeatState {
        self.seat_state
    }

    /// Returns whether this node is active over the limit, and so will give up its seat.
    pub fn is_over(&self) -> bool {
        self.seat_state == SeatState::Active && self.over_limit.is_some()
    }

    /// Returns when this node must give up its seat, if it has a spare seat.
    pub fn spare_until(&self) -> Option<Instant> {
        let over_limit = self
            .over_limit
            .filter(|over_limit| self.is_over() && over_limit.uncovered_since.is_none())?;
        Some(over_limit.since + SPARE_FOR)
    }

    /// Returns since when this node is active although not even a spare seat covers it. It may stay for [`GRACE`].
    pub fn uncovered_since(&self) -> Option<Instant> {
        self.over_limit.filter(|_| self.is_over())?.uncovered_since
    }

    /// Returns the nodes that have stayed active over the limit for too long. No node may talk to them.
    pub fn refused(&self, now: Instant) -> BTreeSet<NodeId> {
        let refused = self.others.iter().filter(|(_, other)| other.is_refused(now));
        refused.map(|(&node, _)| node).collect()
    }

    fn is_decided(&self) -> bool {
        !matches!(self.seat_state, SeatState::Discovering | SeatState::Joining)
    }

    /// Records another node's seat request, and marks that node as live.
    ///
    /// This node also adopts the highest request number that the other has heard of. Until it has requested a seat
    /// itself (`seq` is 0), it adopts the older lineage too: the start time by which groups of nodes rank after a
    /// partition.
    fn note_request(&mut self, node: NodeId, request: &SeatRequest) {
        self.request.highest = self.request.highest.max(request.highest);
        if self.request.seq == 0 {
            self.request.lineage = self.request.lineage.min(request.lineage);
        }
        let unknown =
            OtherNode { seniority: None, limit: 0, gone_since: None, over_limit_since: None };
        let other = self.others.get_or_insert(node, unknown);
        other.seniority = request.seniority(node);
        other.gone_since = None;
    }

    /// Requests a seat, and starts the probation, during which the node waits to hear of earlier requests.
    ///
    /// Requests rank by lineage (the start time of a group of nodes), and then by number. To rank last, this one takes
    /// the lineage of the last known request, and a number above all known ones.
    fn join(&mut self, now: Instant) {
        // A node that has started long ago, or whose clock is behind, must not rank before those that have a seat.
        // Lost nodes count if no live one has a seat: they may be beyond a partition.
        let ranked =
            self.others.values().filter_map(|other| Some((other.is_live(), other.seniority?)));
        if let Some((_, last)) = ranked.max() {
            self.request.lineage = last.lineage;
        }
        let seq = (self.request.highest + 1).min(SeatRequest::MAX_NUMBER);
        (self.request.seq, self.request.highest) = (seq, seq);
        (self.seat_state, self.since) = (SeatState::Joining, now);
    }

    /// Withdraws the node's seat request, because no seat is free. The node becomes a standby if `may_stand_by`, and
    /// enters the state `end` otherwise.
    fn give_up(&mut self, end: SeatState, active: u32) {
        self.request.seq = 0;
        self.seat_state = if self.may_stand_by { SeatState::Standby { active } } else { end };
    }

    /// Makes this active node give up its seat if it has been over the limit for too long: for `SPARE_FOR` in all, or
    /// for `GRACE` without even a spare seat to cover it. `active` is the number of nodes that rank before it.
    fn check_active_seat(&mut self, active: u32, now: Instant) {
        let Some(places_over_limit) = active.checked_sub(self.seat_limit.staying.get()) else {
            self.over_limit = None;
            return;
        };
        let over_limit =
            self.over_limit.get_or_insert(Excess { since: now, uncovered_since: None });
        let is_uncovered = places_over_limit >= self.seat_limit.spare;
        over_limit.uncovered_since =
            is_uncovered.then(|| over_limit.uncovered_since.unwrap_or(now));
        if now >= over_limit.since + SPARE_FOR
            || over_limit.uncovered_since.is_some_and(|at| now >= at + GRACE)
        {
            self.over_limit = None;
            self.give_up(SeatState::Exceeded { active }, active);
        }
    }

    /// Returns how many live nodes rank before this one, as far as it knows. A node without a seat
    /// ranks behind all others.
    fn rank(&self) -> u32 {
        let own = self.request.seniority(self.own);
        let live = self.others.values().filter(|other| other.is_live());
        let seniorities = live.filter_map(|other| other.seniority);
        let before = seniorities.filter(|&seniority| own.is_none_or(|own| seniority < own));
        u32::try_from(before.count()).unwrap_or(u32::MAX)
    }

    /// Records which nodes are over the limit. Only an active node does so: it has waited long
    /// enough to hear of all others.
    ///
    /// A node is over the limit if the nodes with more seniority fill all seats, by the higher of its own limit and
    /// this node's. A node that is gone keeps the mark only if it is already refused.
    fn mark_nodes_over_limit(&mut self, now: Instant) {
        if self.seat_state != SeatState::Active {
            for other in self.others.values_mut() {
                other.over_limit_since = None;
            }
            return;
        }
        let live = self.others.values().filter(|other| other.is_live());
        let mut seniorities: Vec<_> = live.filter_map(|other| other.seniority).collect();
        seniorities.extend(self.request.seniority(self.own));
        seniorities.sort_unstable();
        let own_limit = self.seat_limit.staying.get().saturating_add(self.seat_limit.spare);
        for other in self.others.values_mut() {
            let max_seats = usize::try_from(own_limit.max(other.limit)).unwrap_or(usize::MAX);
            let count_senior =
                |seniority: Seniority| seniorities.partition_point(|&other| other < seniority);
            let is_over =
                other.seniority.is_some_and(|seniority| count_senior(seniority) >= max_seats);
            let keeps_mark = other.is_live() || other.is_refused(now);
            let since = other.over_limit_since.unwrap_or(now);
            other.over_limit_since = (is_over && keeps_mark).then_some(since);
        }
    }

    /// After a pause of this node, begins the grace of the nodes over the limit again. They have taken this one for dead
    /// meanwhile, so their own count of the grace has begun again too.
    fn notice_pause(&mut self, now: Instant) {
        let before = std::mem::replace(&mut self.last_run_at, now);
        if now >= before + LONG_PAUSE {
            for other in self.others.values_mut().filter(|other| !other.is_refused(before)) {
                other.over_limit_since = None;
            }
        }
    }

    /// Forgets the nodes that have been gone for `LOST_FOR`, or for `REFUSED_FOR` if they are refused.
    fn forget_lost_nodes(&mut self, now: Instant) {
        self.others.retain(|_, other| {
            let remembered_for = if other.is_refused(now) { REFUSED_FOR } else { LOST_FOR };
            let is_recent = |gone| now.saturating_duration_since(gone) < remembered_for;
            other.gone_since.is_none_or(is_recent)
        });
    }
}

#[cfg(test)]
mod tests;
