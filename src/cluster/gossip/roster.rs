//! Decides which members are shown as alive, from the failure detector's result, and how many may be known.
//!
//! A process that was stopped for a while has heard from nobody. So its failure detector declares all others
//! dead as soon as the process continues. A roster therefore watches the time between its own inputs, which
//! come many times a second. After a gap, it ignores deaths until the others had time to be heard again.
//!
//! The failure detector is slow for a member that it has only just met: it has few samples, and the last
//! heartbeat may arrive late, through a third node. So a member also counts as dead while it is unheard: its
//! link has timed out, and nobody has passed on a new heartbeat for [`UNHEARD_FOR`]. The next
//! heartbeat ends that state, and the failure detector decides alone again, for up to [`SILENT_FOR`].
//!
//! # Invariants
//!
//! 1. No member that has left is shown.
//! 2. Every member that is alive, is not unheard and has not left is shown.
//! 3. No other member is shown, except after a gap, for [`HOLD`].

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::precheck::{DigestEntry, Member};
use crate::{id::NodeId, proto::SmallMap};

/// The members of the cluster, as one node sees them.
#[derive(Debug)]
pub(super) struct MemberTable {
    own: NodeId,
    alive: SmallMap<NodeId, SocketAddr>,
    left: BTreeSet<NodeId>,
    shown: SmallMap<NodeId, SocketAddr>,
    last_heartbeats: SmallMap<NodeId, LastHeartbeat>,
    /// When the roster was last updated. A long time since then means that the process was paused.
    updated_at: Instant,
    keep_members_until: Instant,
    longest_gap: Duration,
}

/// The latest heartbeat of a member.
#[derive(Debug)]
struct LastHeartbeat {
    heartbeat: u64,
    /// When this heartbeat was first seen.
    since: Instant,
    /// Whether the member's link has timed out since then.
    has_timed_out: bool,
}

impl MemberTable {
    /// Returns a roster with only `own`. Unless it [is alone](Self::is_alone), it must be updated at least every
    /// `longest_gap`, or it assumes that the process was paused.
    pub(super) fn new(own: (NodeId, SocketAddr), longest_gap: Duration, now: Instant) -> Self {
        let alive = SmallMap::from([own]);
        let own = own.0;
        let left = BTreeSet::new();
        let shown = alive.clone();
        let last_heartbeats = SmallMap::new();
        Self {
            own,
            alive,
            left,
            shown,
            last_heartbeats,
            updated_at: now,
            keep_members_until: now,
            longest_gap,
        }
    }

    /// Updates which members the failure detector believes to be alive, and which said that they leave.
    pub(super) fn handle_alive(
        &mut self,
        alive: SmallMap<NodeId, SocketAddr>,
        left: BTreeSet<NodeId>,
        now: Instant,
    ) {
        self.alive = alive;
        self.left = left;
        self.handle_timeout(now);
    }

    /// Records the heartbeat counter of each member that the failure detector believes to be alive, and when that
    /// counter last changed. Then recomputes which members are shown as alive.
    pub(super) fn handle_heartbeats(&mut self, heartbeats: &SmallMap<NodeId, u64>, now: Instant) {
        self.last_heartbeats.retain(|node, last| match heartbeats.get(node) {
            Some(&heartbeat) => heartbeat == last.heartbeat,
            None => self.alive.contains_key(node), // Its death is about to be reported.
        });
        for (&node, &heartbeat) in heartbeats {
            self.last_heartbeats
                .get_or_insert(node, LastHeartbeat { heartbeat, since: now, has_timed_out: false });
        }
        self.handle_timeout(now);
    }

    /// Notes that the last link to `node` has timed out. The next update takes that into account.
    pub(super) fn handle_link_timeout(&mut self, node: NodeId) {
        if let Some(last) = self.last_heartbeats.get_mut(&node) {
            last.has_timed_out = true;
        }
    }

    /// Recomputes which members are shown as alive: those that the failure detector believes to be alive, that have a
    /// recent heartbeat, and that have not left. It does no harm to call this early, late or twice.
    ///
    /// A long gap since the last call means that this process was paused, so all heartbeats look old. For `HOLD` after
    /// that, only members that have left are removed.
    pub(super) fn handle_timeout(&mut self, now: Instant) {
        if !self.is_alone() && now.saturating_duration_since(self.updated_at) > self.longest_gap {
            self.keep_members_until = now + HOLD;
        }
        self.updated_at = now;
        if now >= self.keep_members_until {
            self.shown.clear();
        }
        for (&node, &addr) in &self.alive {
            if !self.lacks_recent_heartbeat(node) {
                self.shown.insert(node, addr);
            }
        }
        self.shown.retain(|node, _| !self.left.contains(node));
        self.check();
    }

    /// Returns whether the latest heartbeat of `node` is too old.
    fn lacks_recent_heartbeat(&self, node: NodeId) -> bool {
        self.last_heartbeats.get(&node).filter(|_| node != self.own).is_some_and(|last| {
            self.updated_at
                >= last.since + if last.has_timed_out { UNHEARD_FOR } else { SILENT_FOR }
        })
    }

    /// Returns whether no other member is shown.
    fn is_alone(&self) -> bool {
        self.shown.keys().all(|&node| node == self.own)
    }

    /// Returns the members that are shown as alive.
    pub(super) fn shown(&self) -> &SmallMap<NodeId, SocketAddr> {
        &self.shown
    }

    /// Asserts in debug builds that the members shown are exactly the live ones that have not left. Shortly after a
    /// pause of this process, until `keep_members_until`, others may still be shown too.
    fn check(&self) {
        let is_shown = |node: &NodeId| self.shown.contains_key(node);
        debug_assert!(!self.left.iter().any(is_shown));
        let is_live =
            |node: &NodeId| self.alive.contains_key(node) && !self.lacks_recent_heartbeat(*node);
        let mut live = self.alive.keys().filter(|node| is_live(node));
        debug_assert!(live.all(|node| self.left.contains(node) || is_shown(node)));
        let is_after_pause = self.updated_at < self.keep_members_until;
        debug_assert!(is_after_pause || self.shown.keys().all(is_live));
    }
}

/// How long deaths are ignored after a process pause: as long as the failure detector takes to declare one.
pub(super) const HOLD: Duration = Duration::from_secs(2);

/// How long any member may go without a new heartbeat. A pause among its first samples makes the failure detector
/// wait for half a minute.
const SILENT_FOR: Duration = Duration::from_secs(4);

/// How long a member whose link has timed out may go without a new heartbeat: four rounds of gossip. If only
/// that link is broken, other members pass on its heartbeats in most rounds.
const UNHEARD_FOR: Duration = super::GOSSIP_INTERVAL.saturating_mul(4);

/// The members, alive or dead, that chitchat knows or is about to hear of.
///
/// chitchat fails once the digest of all members, including the dead, leaves no room for anything else in a
/// message. Each restart adds a member, and a broken member can invent any number. So the dead give way: among many
/// members, a new one must show that it is alive, and chitchat forgets the dead before it is full.
#[derive(Debug, Default)]
pub(super) struct KnownMembers {
    admitted: BTreeSet<Member>,
    /// The highest heartbeat of each member that was not admitted.
    waiting: BTreeMap<Member, u64>,
}

impl KnownMembers {
    /// The digest of twice as many members with the longest addresses has 48,300 bytes. That leaves chitchat
    /// the 16,384 bytes that it wants for a block. Only half as many may be known, because messages that were
    /// checked before the last [`refresh`](Self::refresh) may still wait.
    pub(super) const MAX_MEMBERS: usize = 350;

    /// How many members may wait for their next heartbeat. Beyond that, the list begins again.
    const MAX_WAITING: usize = 4_096;

    /// How many members may arrive between two checks of [`needs_room`](Self::needs_room).
    const RESERVE: usize = 50;

    /// Adds the members of a digest that `sender` has sent. Returns the entries that chitchat must not see.
    pub(super) fn admit(
        &mut self,
        sender: NodeId,
        mut digest: Vec<DigestEntry>,
    ) -> Vec<DigestEntry> {
        digest.retain(|entry| !self.admitted.contains(&entry.member));
        let has_room_for_dead = self.admitted.len() + digest.len() <= Self::MAX_MEMBERS / 2;
        if self.waiting.len() > Self::MAX_WAITING {
            self.waiting.clear();
        }
        digest.retain(|&DigestEntry { member, heartbeat, .. }| {
            let highest = self.waiting.remove(&member).unwrap_or(heartbeat);
            let is_alive = member.0 == sender || heartbeat > highest;
            if has_room_for_dead || is_alive && self.admitted.len() < Self::MAX_MEMBERS {
                self.admitted.insert(member);
                return false;
            }
            self.waiting.insert(member, highest.max(heartbeat));
            true
        });
        digest
    }

    /// Returns whether chitchat is nearly full with its `members`, and would gain much room without the `dead` ones.
    pub(super) fn needs_room(members: usize, dead: usize) -> bool {
        members + Self::RESERVE >= Self::MAX_MEMBERS && dead >= Self::RESERVE
    }

    /// Sets the members that chitchat knows now.
    pub(super) fn refresh(&mut self, members: BTreeSet<Member>) {
        self.admitted = members;
    }
}

#[cfg(test)]
mod tests {
    use super::{super::forge::member, *};
    use crate::base::clock;

    const GAP: Duration = Duration::from_millis(600);
    const TICK: Duration = Duration::from_millis(50);

    fn members(ids: &[u64]) -> SmallMap<NodeId, SocketAddr> {
        ids.iter().map(|id| member(*id)).collect()
    }

    fn left(ids: &[u64]) -> BTreeSet<NodeId> {
        members(ids).keys().copied().collect()
    }

    /// Runs the roster for `time`, while the heartbeat of member 2 is what `heartbeat` returns.
    fn beat(roster: &mut MemberTable, time: Duration, mut heartbeat: impl FnMut() -> u64) {
        let end = roster.updated_at + time;
        while roster.updated_at < end {
            let heartbeats = SmallMap::from([(member(2).0, heartbeat())]);
            roster.handle_heartbeats(&heartbeats, roster.updated_at + TICK);
        }
    }

    fn with_a_peer() -> MemberTable {
        let mut roster = MemberTable::new(member(1), GAP, clock::now());
        roster.handle_alive(members(&[1, 2]), left(&[]), roster.updated_at);
        roster
    }

    #[test]
    fn a_member_is_dead_from_the_timeout_of_its_link_until_its_next_heartbeat() {
        let mut roster = with_a_peer();
        beat(&mut roster, UNHEARD_FOR * 2, || 7);
        assert_eq!(*roster.shown(), members(&[1, 2]));
        roster.handle_link_timeout(member(2).0);
        beat(&mut roster, TICK, || 7);
        assert_eq!(*roster.shown(), members(&[1]));
        beat(&mut roster, TICK, || 8);
        assert_eq!(*roster.shown(), members(&[1, 2]));
    }

    #[test]
    fn a_silent_member_is_dead_although_the_failure_detector_still_waits() {
        let mut roster = with_a_peer();
        beat(&mut roster, SILENT_FOR + TICK, || 7);
        assert_eq!(*roster.shown(), members(&[1]));
    }

    #[test]
    fn a_member_that_others_still_hear_survives_the_timeout_of_its_link() {
        let mut roster = with_a_peer();
        beat(&mut roster, TICK, || 0);
        roster.handle_link_timeout(member(2).0);
        for heartbeat in 0..5 {
            beat(&mut roster, UNHEARD_FOR - TICK, || heartbeat);
            assert_eq!(*roster.shown(), members(&[1, 2]));
        }
        beat(&mut roster, UNHEARD_FOR * 2, || 5);
        assert_eq!(*roster.shown(), members(&[1, 2]), "the failure detector decides alone again");
    }

    #[test]
    fn a_link_that_times_out_in_a_pause_of_the_process_does_not_end_a_member_at_once() {
        let mut roster = with_a_peer();
        beat(&mut roster, TICK, || 7);
        roster.handle_link_timeout(member(2).0);
        roster.handle_timeout(roster.updated_at + UNHEARD_FOR * 4);
        beat(&mut roster, HOLD - TICK, || 7);
        assert_eq!(*roster.shown(), members(&[1, 2]));
        beat(&mut roster, TICK, || 7);
        assert_eq!(*roster.shown(), members(&[1]));
    }

    #[test]
    fn a_dead_member_is_removed_from_the_roster_at_once() {
        let mut now = clock::now();
        let mut roster = MemberTable::new(member(1), GAP, now);
        assert_eq!(*roster.shown(), members(&[1]));
        now += TICK;
        roster.handle_alive(members(&[1, 2, 3]), left(&[]), now);
        assert_eq!(*roster.shown(), members(&[1, 2, 3]));
        now += GAP;
        roster.handle_alive(members(&[1, 3]), left(&[]), now);
        assert_eq!(*roster.shown(), members(&[1, 3]));
    }

    #[test]
    fn a_node_ignores_deaths_for_a_while_after_its_process_was_paused() {
        let mut now = clock::now();
        let mut roster = MemberTable::new(member(1), GAP, now);
        roster.handle_alive(members(&[1, 2, 3]), left(&[]), now);
        now += GAP + TICK;
        roster.handle_alive(members(&[1]), left(&[]), now);
        assert_eq!(*roster.shown(), members(&[1, 2, 3]));
        roster.handle_alive(members(&[1, 2, 4]), left(&[]), now);
        assert_eq!(*roster.shown(), members(&[1, 2, 3, 4]), "a new member is shown at once");
        for _ in 0..39 {
            now += TICK;
            roster.handle_timeout(now);
            assert_eq!(*roster.shown(), members(&[1, 2, 3, 4]));
        }
        roster.handle_timeout(now + TICK);
        assert_eq!(*roster.shown(), members(&[1, 2, 4]), "member 3 had time to be heard");
    }

    #[test]
    fn a_member_that_left_is_removed_even_after_a_process_pause() {
        let mut now = clock::now();
        let mut roster = MemberTable::new(member(1), GAP, now);
        roster.handle_alive(members(&[1, 2, 3]), left(&[]), now);
        now += GAP * 9;
        roster.handle_alive(members(&[1, 2, 3]), left(&[3]), now);
        assert_eq!(*roster.shown(), members(&[1, 2]));
        roster.handle_alive(members(&[1]), left(&[]), now);
        assert_eq!(*roster.shown(), members(&[1, 2]));
    }

    #[test]
    fn among_many_members_only_the_living_are_admitted_up_to_the_limit() {
        let mut known = KnownMembers::default();
        let mut excess = |ids: std::ops::Range<u64>, heartbeat| {
            let entry = |id| DigestEntry { member: member(id), heartbeat, bytes: 0..0 };
            known.admit(member(100).0, ids.map(entry).collect()).len()
        };
        let most = KnownMembers::MAX_MEMBERS as u64;
        assert_eq!(excess(0..100, 7), 0);
        assert_eq!(excess(0..200, 7), 99, "the sender is alive");
        assert_eq!([6, 7, 8].map(|heartbeat| excess(0..200, heartbeat)), [99, 99, 0]);
        assert_eq!([8, 9].map(|heartbeat| excess(0..most + 1, heartbeat)), [151, 1]);
    }
}
