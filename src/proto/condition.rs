//! [`Condition`]: the one set of [impediments](Impediment) that says what a node may do.
//!
//! The driver reports some impediments, such as a missing seat. The others follow from the node's peers, members and
//! replica, and are worked out again when those change.

pub(super) mod clocks;
pub(super) mod startup;
pub(super) mod sync_state;
pub(super) mod table;

use std::{
    ops::Range,
    time::{Duration, Instant},
};

use self::{
    clocks::Clocks,
    startup::{Search, Stage, Startup, StartupFacts},
    sync_state::SyncState,
    table::{Act, Impediment, Impediments},
};
use super::{
    CoreLimits, Durability, Replica,
    duties::Duties,
    membership::members::Members,
    replication::{disk::Disk, peers::Peers},
    time::Calendar,
};

/// The ages of a link at which a peer that is ahead gets this node's clients. Most catch-ups are over earlier. The end
/// lets in again those clients that can reach no other node.
const BEHIND_AT: Range<Duration> = Duration::from_secs(3)..Duration::from_secs(60);

/// The impediments of a node, and the facts that only they depend on.
#[derive(Debug, Default)]
pub(crate) struct Condition {
    /// The set as of the last refresh.
    current: Impediments,
    reported: Impediments,
    /// `None` until the driver has reported it.
    search: Option<Search>,
    startup: Startup,
    pub(in crate::proto) sync: SyncState,
    pub(in crate::proto) clocks: Clocks,
    /// True if a member's record has changed since the last refresh.
    is_outdated: bool,
    /// When the node last became able to let sessions expire.
    may_expire_since: Option<Instant>,
}

/// The parts of the core from which a node's condition follows.
pub(in crate::proto) struct Surroundings<'a> {
    pub(in crate::proto) peers: &'a Peers,
    pub(in crate::proto) disk: &'a Disk,
    pub(in crate::proto) replica: &'a Replica,
    pub(in crate::proto) members: &'a Members,
    pub(in crate::proto) duties: &'a Duties,
    pub(in crate::proto) limits: &'a CoreLimits,
    pub(in crate::proto) calendar: &'a Calendar,
    pub(in crate::proto) is_restoring: bool,
}

impl Condition {
    /// Returns the condition of a node that has no peers yet.
    pub(in crate::proto) fn new(limits: &CoreLimits) -> Self {
        let mut condition = Self::default();
        condition.current.set(Impediment::NoCopies, lacks_copies(limits, 0));
        condition
    }

    /// Sets an impediment that only the driver knows of. It counts from the next refresh on.
    pub(in crate::proto) fn report(&mut self, impediment: Impediment, holds: bool) {
        self.reported.set(impediment, holds);
    }

    /// Adds an impediment that never ends. It counts at once.
    pub(in crate::proto) fn report_for_good(&mut self, impediment: Impediment) {
        self.reported.set(impediment, true);
        self.current.set(impediment, true);
    }

    pub(in crate::proto) fn handle_search(&mut self, search: Search) {
        self.search = Some(search);
    }

    pub(in crate::proto) fn handle_member_changed(&mut self) {
        self.is_outdated = true;
    }

    /// Works out the set again. Returns the one before.
    pub(in crate::proto) fn refresh(
        &mut self,
        around: &Surroundings<'_>,
        now: Instant,
    ) -> Impediments {
        let Surroundings { peers, replica, members, limits, .. } = *around;
        let liveness = &peers.liveness;
        let search = self.search.unwrap_or_default();
        let mut set = self.reported | members.impediments(liveness);
        if self.search.is_some() && self.startup.stage() != Stage::Done {
            self.startup.advance(&StartupFacts::of(around, search), now);
        }
        if search.is_too_small {
            set.set(Impediment::TooFew, false); // The node has yet to reach its minimum.
        }
        if peers.iter().all(|(_, peer)| !peer.linked) {
            set.set(Impediment::Stopping, false);
        }
        if around.disk.has_failed() && limits.durability != Durability::Local {
            set.set(Impediment::NoStore, true);
        }
        set.set(Impediment::Searching, search.is_going_on);
        set.set(Impediment::Starting, matches!(self.startup.stage(), Stage::Behind(_)));
        set.set(Impediment::Behind, self.is_behind(around, now));
        set.set(Impediment::Ignored, peers.is_ignored_by_peers());
        set.set(Impediment::NoCopies, lacks_copies(limits, liveness.live().len()));
        self.clocks.refresh(around.calendar, liveness, now);
        set.set(Impediment::WrongClock, self.clocks.is_wrong(around.calendar, now));
        let set = set | self.sync.refresh(liveness, replica, now);
        if set.allows(Act::Expire) && !self.current.allows(Act::Expire) {
            self.may_expire_since = Some(now);
        }
        self.is_outdated = false;
        std::mem::replace(&mut self.current, set)
    }

    /// Takes the number of operations that the start has given up, because only dead peers had them.
    pub(in crate::proto) fn take_given_up(&mut self) -> Option<u64> {
        self.startup.given_up.take()
    }

    /// Returns the set as of the last refresh. It lacks `Restoring`, and what follows from a pause.
    #[inline]
    pub(crate) fn current(&self) -> Impediments {
        self.current
    }

    /// Returns whether neither further operations nor a little time can change the set.
    #[inline]
    pub(in crate::proto) fn is_settled(&self) -> bool {
        !self.is_outdated && !self.is_catching_up() && !self.current.contains(Impediment::InDoubt)
    }

    /// Returns whether the node waits for its peers' operations or answers, and so lacks news of its readers.
    pub(in crate::proto) fn is_catching_up(&self) -> bool {
        !self.current.allows(Act::RunJob)
    }

    pub(crate) fn stage(&self) -> Stage {
        self.startup.stage()
    }

    /// Returns until when no session may expire. Once the node may let them expire again, their clients and their other
    /// owners get `session_time` to return.
    pub(in crate::proto) fn sessions_spared_until(
        &self,
        session_time: Duration,
        now: Instant,
    ) -> Option<Instant> {
        let since = if self.current.allows(Act::Expire) { self.may_expire_since? } else { now };
        Some(since + session_time).filter(|until| now < *until)
    }

    /// Returns whether a peer that serves is ahead of this node. Such a peer has all that this node had when their link
    /// began, and this node lacks a part of what the peer had. So two nodes are never ahead of each other.
    fn is_behind(&self, around: &Surroundings<'_>, now: Instant) -> bool {
        let Surroundings { peers, replica, duties, .. } = *around;
        let is_ahead = |node| {
            let peer = peers.get(node)?;
            let mut own_backlog = peer.own_backlog.clone()?;
            replica.strip(&mut own_backlog);
            let age = now.saturating_duration_since(peer.linked_at?);
            Some(BEHIND_AT.contains(&age) && peer.have.includes(&own_backlog))
        };
        let serves =
            |node| [Act::Serve, Act::Stay].iter().all(|&act| duties.announced_by(node).allows(act));
        let mut lacked = self.sync.lacked_backlogs(&peers.liveness, replica);
        lacked.any(|node| serves(node) && is_ahead(node) == Some(true))
    }
}

fn lacks_copies(limits: &CoreLimits, live_peers: usize) -> bool {
    matches!(limits.durability, Durability::Strict(wanted) if live_peers < wanted)
}
