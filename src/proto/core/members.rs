//! Keeps the [records of members](crate::proto::membership::records) true.
#![cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node has an address"))]

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use super::Core;
#[cfg(feature = "control")]
use crate::proto::replication::record_key::RecordKind;
use crate::{
    id::NodeId,
    proto::{
        RecordKey,
        membership::records::{MemberEdit, MissingMember},
    },
};

/// What the core cannot know about the members.
#[derive(Debug)]
pub(crate) struct MemberFacts {
    /// The address of this node.
    pub(crate) addr: SocketAddr,
    /// The addresses of all live nodes.
    pub(crate) live_addrs: Vec<SocketAddr>,
    /// False while the licence may still refuse this node.
    pub(crate) is_admitted: bool,
    /// True if this node has waited long enough for its links.
    pub(crate) is_link_overdue: bool,
    pub(crate) forget_lost_after: Option<Duration>,
}

impl Core {
    /// Takes the place of the member that has written this node's store. `writers` has the latest writer first.
    pub(crate) fn replace_writer(&mut self, writers: &[NodeId], addr: SocketAddr, now: Instant) {
        let edits = self.members.replace_writer(writers, addr, &self.peers.liveness);
        self.edit_members(edits, now);
        self.check_hold(now);
    }

    /// Brings the records of members up to date. The driver calls this several times a second.
    pub(crate) fn check_members(&mut self, facts: &MemberFacts, now: Instant) {
        if self.leaving || self.restoring.is_some() {
            return;
        }
        self.members.handle_live_addrs(&facts.live_addrs);
        self.edit_members(self.members.mark_dead(&self.peers.liveness), now);
        // A member that was just killed still counts as alive, but has no link. Its successor waits for its death.
        let has_met_all = facts.is_link_overdue || self.peers.live().all(|peer| peer.linked);
        if facts.is_admitted && has_met_all && !self.lacks_backlog() {
            self.dismiss_displaced_member(facts.addr, now);
        }
        self.check_hold(now);
        if let Some(time) = facts.forget_lost_after {
            self.edit_members(self.members.forget_lost(time, &self.peers.liveness, now), now);
        }
        let knows_members = has_met_all && self.hold.is_none() && !self.lacks_backlog();
        let is_in_cluster = !self.is_alone() || !self.members.is_empty();
        if self.members.has_own_record() || facts.is_admitted && is_in_cluster && knows_members {
            let edits = self.members.record_self(facts.addr, &self.peers.liveness);
            self.edit_members(edits, now);
        }
    }

    /// Records that a member leaves on purpose, which may be this node.
    pub(crate) fn mark_member_left(&mut self, node: NodeId, now: Instant) {
        if !self.leaving {
            self.edit_members(Vec::from_iter(self.members.mark_left(node)), now);
        }
    }

    /// Removes a member that the licence has refused, or that an operator has dismissed.
    pub(crate) fn remove_member(&mut self, node: NodeId, now: Instant) {
        if self.members.contains(node) && !self.leaving {
            self.edit_members(vec![MemberEdit::Remove(node)], now);
        }
    }

    /// Removes an absent member. Returns false if `node` is none.
    ///
    /// If it is unaccounted for, nobody will learn whether it has answered the held calls, so those are given up.
    pub(crate) fn try_dismiss_member(&mut self, node: NodeId, now: Instant) -> bool {
        let may_dismiss = self.members.is_absent(node, &self.peers.liveness) && !self.leaving;
        if may_dismiss {
            if self.members.is_unaccounted(node, &self.peers.liveness) {
                self.give_up_held_pushes(now);
            }
            self.remove_member(node, now);
        }
        may_dismiss
    }

    /// Returns the members that have gone without a goodbye. A newcomer names none while it still reads their records.
    pub(crate) fn missing_members(&self, now: Instant) -> Vec<MissingMember> {
        if !self.members.has_own_record() && self.lacks_backlog() {
            return Vec::new();
        }
        let has_waited = self.awaits_members_since(now).is_some();
        self.members.missing(&self.peers.liveness, has_waited, now)
    }

    /// Returns the members that are missing, and those that have left or were replaced within `time`.
    #[cfg(feature = "control")]
    pub(crate) fn members_gone_within(&self, time: Duration, now: Instant) -> Vec<NodeId> {
        let records =
            self.replica.records().of_kind(RecordKind::Member, std::ops::Bound::Unbounded);
        let removed = records.filter_map(|(key, record)| {
            let &RecordKey::Member(node) = key else { return None };
            let is_removed = !self.members.contains(node) && self.peers.liveness.is_lost(node);
            (is_removed && now.saturating_duration_since(record.since) < time).then_some(node)
        });
        self.missing_members(now).into_iter().map(|member| member.id).chain(removed).collect()
    }

    /// Returns whether there is any record to keep true.
    pub(crate) fn has_members(&self) -> bool {
        !self.members.is_empty() || self.members.has_own_record() || self.hold.is_some()
    }

    /// Dismisses the last member that a hold awaits, if its machine is back without its store.
    fn dismiss_displaced_member(&mut self, addr: SocketAddr, now: Instant) {
        if self.hold.as_ref().is_some_and(|hold| hold.has_heard_of_deaths(now))
            && let Some(member) = self.members.displaced(addr, &self.peers.liveness)
        {
            self.try_dismiss_member(member, now);
        }
    }

    pub(super) fn edit_members(&mut self, edits: Vec<MemberEdit>, now: Instant) {
        for edit in edits {
            match edit {
                MemberEdit::Set(node, record) => {
                    self.set_record(RecordKey::Member(node), Some(record.encode()), now);
                }
                MemberEdit::Update(node, record) => {
                    self.update_record(RecordKey::Member(node), Some(record.encode()), now);
                }
                MemberEdit::Remove(node) => {
                    self.set_record(RecordKey::Member(node), None, now);
                }
            }
        }
    }
}
