//! [`Members`]: who belongs to the cluster, whether this node sees enough of them, and what an old store holds back.
//!
//! A node that counts at least three members, and sees no majority of them, is in a *minority* and stops. A member
//! leaves the count by a goodbye, by a dismissal, or after a majority has missed it for a minute. New nodes count at
//! once.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::{
    hold::Hold,
    liveness::Liveness,
    records::{MemberEdit, MemberRecords, MissingMember},
};
use crate::{
    id::{NodeId, SessionId},
    proto::{CoreLimits, Impediment, Impediments, OpenPush, Records, replication::peers::Peers},
};

/// For how long a majority misses a member before that counts no more. A minority has stopped long before.
const COUNTED_FOR: Duration = Duration::from_secs(60);

/// How long a node waits for its links to all live members, before it writes its record without them.
const LINKS_WITHIN: Duration = Duration::from_secs(15);

/// The members of the cluster, as one node knows them.
#[derive(Debug)]
pub(crate) struct Members {
    pub(in crate::proto) records: MemberRecords,
    pub(in crate::proto) rules: MemberRules,
    /// Set while members are unaccounted for.
    hold: Option<Hold>,
    /// `None` until the driver has reported the first facts.
    watch: Option<Watch>,
}

/// The settings that concern members.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::exhaustive_structs, reason = "any values are right")]
pub struct MemberRules {
    /// The number of nodes below which this one stops. 0 if there is none.
    pub kept_nodes: usize,
    /// True if the node goes on in a minority.
    pub allows_split_brain: bool,
    /// After how long a missing member is forgotten, if ever.
    pub forget_lost_after: Option<Duration>,
}

/// What the core cannot know about the members.
#[derive(Clone, Debug)]
#[expect(clippy::exhaustive_structs, reason = "any values are right")]
pub struct MemberFacts {
    /// This node and its live peers, each with its address.
    pub addrs: Vec<(NodeId, SocketAddr)>,
    /// False while the licence may still refuse this node, or too few nodes run to begin a cluster.
    pub is_admitted: bool,
}

#[derive(Clone, Copy, Debug)]
struct Watch {
    began: Instant,
    is_admitted: bool,
    is_minority: bool,
    /// When `is_minority` last changed.
    since: Instant,
}

impl Members {
    pub(in crate::proto) fn new(own: NodeId) -> Self {
        Self {
            records: MemberRecords::new(own),
            rules: MemberRules::default(),
            hold: None,
            watch: None,
        }
    }

    /// Notes what the driver knows.
    pub(in crate::proto) fn handle_facts(&mut self, facts: &MemberFacts, now: Instant) {
        let first = Watch { began: now, is_admitted: false, is_minority: false, since: now };
        self.watch.get_or_insert(first).is_admitted = facts.is_admitted;
        self.records.handle_addrs(&facts.addrs);
    }

    /// Reads the record of `node` again, which has changed.
    pub(in crate::proto) fn handle_record(
        &mut self,
        node: NodeId,
        records: &Records,
        liveness: &Liveness,
        now: Instant,
    ) {
        self.records.handle_record(node, records);
        self.begin_hold_if_due(liveness, now);
    }

    pub(in crate::proto) fn handle_link(&mut self, peer: NodeId, liveness: &Liveness) {
        self.records.handle_link(peer, liveness);
    }

    /// Notes that a client has just sent an open push again, and so still lacks its answer.
    pub(in crate::proto) fn handle_resent(
        &mut self,
        session: SessionId,
        push: &OpenPush,
        liveness: &Liveness,
    ) {
        if let Some(hold) = &mut self.hold
            && !self.records.has_seen(push.id.origin, liveness)
        {
            hold.handle_resent(session, &push.key);
        }
    }

    /// Returns the next edits that make the records true. The caller commits them, and asks again until there are none.
    ///
    /// `lacks_backlog` is true if a peer may have news of the members that this node lacks.
    pub(in crate::proto) fn poll_edits(
        &mut self,
        peers: &Peers,
        lacks_backlog: bool,
        limits: &CoreLimits,
        now: Instant,
    ) -> Vec<MemberEdit> {
        let liveness = &peers.liveness;
        let Some(watch) = self.observe(liveness, now) else { return Vec::new() };
        // A member that was just killed still counts as alive, but has no link. Its successor waits for its death.
        let has_met_all = now >= watch.began + LINKS_WITHIN || peers.live().all(|peer| peer.linked);
        let knows_members = has_met_all && !lacks_backlog;
        let mut edits = self.records.mark_dead(liveness);
        if edits.is_empty() && watch.is_admitted && knows_members {
            edits = self.dismiss_displaced(liveness, now);
        }
        if edits.is_empty() {
            edits = self.end_hold_if_due(liveness, lacks_backlog, limits.session_kept, now);
        }
        if edits.is_empty() && watch.is_admitted {
            edits = self.record_self(watch, liveness, knows_members);
        }
        if edits.is_empty() && knows_members {
            edits = self.give_up_lost(watch, liveness, limits.dead_kept, now);
        }
        edits
    }

    /// Returns the impediments that follow from the members.
    pub(in crate::proto) fn impediments(&self, liveness: &Liveness) -> Impediments {
        let mut set = Impediments::NONE;
        let is_minority = self.watch.is_some() && self.records.headcount(liveness).is_minority();
        set.set(Impediment::Minority, is_minority && !self.rules.allows_split_brain);
        set.set(Impediment::Outnumbered, is_minority && self.rules.allows_split_brain);
        set.set(Impediment::TooFew, liveness.live().len() + 1 < self.rules.kept_nodes);
        set.set(Impediment::OldStore, self.hold.is_some());
        set
    }

    /// Returns how many of the members that count this node sees, and how many those are.
    pub(crate) fn headcount(&self, liveness: &Liveness) -> (usize, usize) {
        let count = self.records.headcount(liveness);
        (count.present(), count.total())
    }

    /// Returns whether this many nodes may be a minority of the members that count.
    #[cfg(feature = "node")]
    pub(in crate::proto) fn may_be_minority(&self, nodes: usize, liveness: &Liveness) -> bool {
        self.records.headcount(liveness).may_outvote(nodes)
    }

    /// Returns whether an open push may neither run nor be dropped yet, because an absent member may have answered it.
    pub(in crate::proto) fn holds(
        &self,
        session: SessionId,
        push: &OpenPush,
        liveness: &Liveness,
    ) -> bool {
        self.hold.as_ref().is_some_and(|hold| !hold.is_resent(session, &push.key))
            && push.is_for_handler()
            && !self.records.has_seen(push.id.origin, liveness)
    }

    pub(in crate::proto) fn hold(&self) -> Option<&Hold> {
        self.hold.as_ref()
    }

    /// Returns the members that have gone without a goodbye. A newcomer names none while it still reads their records.
    pub(in crate::proto) fn missing(
        &self,
        liveness: &Liveness,
        lacks_backlog: bool,
        now: Instant,
    ) -> Vec<MissingMember> {
        if !self.records.has_own_record() && lacks_backlog {
            return Vec::new();
        }
        let has_waited =
            !lacks_backlog && self.hold().is_some_and(|hold| hold.lasting_since(now).is_some());
        let mut missing = self.records.missing(liveness, has_waited, now);
        // A live node without a seat is listed, because it may be refused. In a minority, it only waits for a majority.
        let is_minority = self.watch.is_some_and(|watch| watch.is_minority);
        missing.retain(|member| !is_minority || liveness.is_lost(member.id));
        missing
    }

    /// Returns whether there is any record to keep true.
    pub(in crate::proto) fn has_any(&self) -> bool {
        !self.records.is_empty() || self.records.has_own_record() || self.hold.is_some()
    }

    /// Notes the vacancies, a hold that is due, and the side that this node is on.
    fn observe(&mut self, liveness: &Liveness, now: Instant) -> Option<Watch> {
        self.begin_hold_if_due(liveness, now);
        self.records.note_awaited(liveness);
        self.records.note_vacancies(liveness, now);
        let is_minority = self.records.headcount(liveness).is_minority();
        let watch = self.watch.as_mut()?;
        if std::mem::replace(&mut watch.is_minority, is_minority) != is_minority {
            watch.since = now;
        }
        if let Some(hold) = &mut self.hold
            && is_minority
            && !self.rules.allows_split_brain
        {
            hold.handle_stopped(now);
        }
        Some(*watch)
    }

    fn begin_hold_if_due(&mut self, liveness: &Liveness, now: Instant) {
        if self.records.has_unaccounted(liveness) {
            self.hold.get_or_insert_with(|| Hold::new(now));
        }
    }

    /// Dismisses this machine's member, if all machines that a hold awaits are back without their stores.
    fn dismiss_displaced(&self, liveness: &Liveness, now: Instant) -> Vec<MemberEdit> {
        let has_waited = self.hold().is_some_and(|hold| hold.has_heard_of_deaths(now));
        let displaced = self.records.displaced(liveness).filter(|_| has_waited);
        displaced.map_or_else(Vec::new, |member| self.records.dismiss(member, liveness))
    }

    /// Ends the hold once every member is accounted for, and this node has what its peers know.
    ///
    /// The other members count as lost once a majority is back. They also do after the session time, but then nothing is
    /// known about the held calls, so those are given up.
    fn end_hold_if_due(
        &mut self,
        liveness: &Liveness,
        lacks_backlog: bool,
        session_time: Duration,
        now: Instant,
    ) -> Vec<MemberEdit> {
        let Some(hold) = &self.hold else { return Vec::new() };
        let is_overdue = hold.is_overdue(session_time, now);
        if lacks_backlog && !is_overdue {
            return Vec::new();
        }
        let mut edits = self.records.mark_unaccounted(liveness);
        let has_majority =
            hold.lasting_since(now).is_some() && self.records.is_majority_back(liveness);
        if edits.is_empty() {
            self.hold = None;
        } else if is_overdue && !has_majority {
            edits.insert(0, MemberEdit::GiveUpHeld);
        } else if !has_majority {
            edits.clear();
        }
        edits
    }

    /// Writes or corrects this node's record, once it has a cluster. It chooses its place only if it knows who is gone.
    fn record_self(
        &mut self,
        watch: Watch,
        liveness: &Liveness,
        knows_members: bool,
    ) -> Vec<MemberEdit> {
        let is_in_cluster = !liveness.is_alone() || !self.records.is_empty();
        if is_in_cluster && knows_members && self.hold.is_none() {
            self.records.choose_place(liveness);
        }
        if !self.records.has_own_record() {
            return Vec::new();
        }
        let edits = self.records.record_self(knows_members && !watch.is_minority);
        if edits.is_empty() && knows_members {
            self.records.remove_replaced(liveness)
        } else {
            edits
        }
    }

    /// Takes members out of the count or forgets them, if this node has missed them for long enough while it worked.
    ///
    /// A node that goes on in a minority counts the others for `dead_kept`, so that their sessions last.
    fn give_up_lost(
        &self,
        watch: Watch,
        liveness: &Liveness,
        dead_kept: Duration,
        now: Instant,
    ) -> Vec<MemberEdit> {
        if watch.is_minority && !self.rules.allows_split_brain {
            return Vec::new();
        }
        let counted_for = if watch.is_minority { dead_kept } else { COUNTED_FOR };
        let forgotten =
            self.rules.forget_lost_after.map(|time| self.records.forget_lost(time, liveness, now));
        let forgotten = forgotten.unwrap_or_default();
        if forgotten.is_empty() && now >= watch.since + counted_for {
            return self.records.uncount_lost(counted_for, liveness, now);
        }
        forgotten
    }
}
