//! Commits what the [members](crate::proto::membership::members) decide about their records.

use std::time::Instant;

use super::Core;
#[cfg(feature = "control")]
use crate::proto::replication::record_key::RecordKind;
use crate::{
    id::NodeId,
    proto::{
        Act, MemberFacts, MemberRules, MissingMember, RecordKey, membership::records::MemberEdit,
    },
};

/// How many rounds of edits one check commits at most. Each round settles one rule, and the next check goes on.
const MAX_ROUNDS: usize = 8;

impl Core {
    /// Applies the settings that concern members.
    pub fn set_member_rules(&mut self, rules: MemberRules, now: Instant) {
        self.members.rules = rules;
        self.refresh_condition(now);
    }

    /// Takes the place of the member that has written this node's store. `writers` has the latest writer first.
    pub fn replace_writer(&mut self, writers: &[NodeId], facts: &MemberFacts, now: Instant) {
        self.members.handle_facts(facts, now);
        let may_go_on = self.allows_split_brain();
        let edits = self.members.records.replace_writer(writers, may_go_on, &self.peers.liveness);
        self.edit_members(edits, now);
        self.check_members(facts, now);
    }

    /// Brings the records of members and this node's impediments up to date. The driver calls this several times a
    /// second. Until it first does, the node is never in a minority.
    pub fn check_members(&mut self, facts: &MemberFacts, now: Instant) {
        self.members.handle_facts(facts, now);
        if self.is_able_to(Act::Record) && self.restoring.is_none() {
            for _ in 0..MAX_ROUNDS {
                let lacks_backlog = self.lacks_backlog();
                let edits = self.members.poll_edits(&self.peers, lacks_backlog, &self.limits, now);
                if edits.is_empty() {
                    break;
                }
                self.edit_members(edits, now);
            }
        }
        self.refresh_condition(now);
        self.check_some_held_queues(now);
    }

    /// Records that a member leaves on purpose, which may be this node.
    pub fn mark_member_left(&mut self, node: NodeId, now: Instant) {
        self.try_decide(Vec::from_iter(self.members.records.mark_left(node)), now);
    }

    /// Removes a member that the licence has refused.
    pub fn remove_refused_member(&mut self, node: NodeId, now: Instant) {
        self.try_decide(Vec::from_iter(self.members.records.remove_refused(node)), now);
    }

    /// Removes an absent member. Returns false if `node` is none.
    ///
    /// If it is unaccounted for, nobody will learn whether it has answered the held calls, so those are given up.
    pub fn try_dismiss_member(&mut self, node: NodeId, now: Instant) -> bool {
        self.try_decide(self.members.records.dismiss(node, &self.peers.liveness), now)
    }

    /// Returns the members that have gone without a goodbye.
    pub fn missing_members(&self, now: Instant) -> Vec<MissingMember> {
        self.members.missing(&self.peers.liveness, self.lacks_backlog(), now)
    }

    /// Returns how many of the members that count for a majority this node sees, and how many those are.
    pub fn headcount(&self) -> (usize, usize) {
        self.members.headcount(&self.peers.liveness)
    }

    /// Returns whether this node may stop as a minority, once it sees only this many nodes.
    #[cfg(feature = "node")]
    pub(crate) fn may_stop_with(&self, nodes: usize) -> bool {
        !self.allows_split_brain() && self.members.may_be_minority(nodes, &self.peers.liveness)
    }

    /// Returns whether `node` is recorded as a member that has not left.
    pub fn is_member(&self, node: NodeId) -> bool {
        self.members.records.contains(node)
    }

    /// Returns the members that are missing, and those that have left or were replaced within `time`.
    #[cfg(feature = "control")]
    pub(crate) fn members_gone_within(
        &self,
        time: std::time::Duration,
        now: Instant,
    ) -> Vec<NodeId> {
        let records =
            self.replica.records().of_kind(RecordKind::Member, std::ops::Bound::Unbounded);
        let removed = records.filter_map(|(key, record)| {
            let &RecordKey::Member(node) = key else { return None };
            let is_removed = !self.is_member(node) && self.peers.liveness.is_lost(node);
            (is_removed && now.saturating_duration_since(record.since) < time).then_some(node)
        });
        self.missing_members(now).into_iter().map(|member| member.id).chain(removed).collect()
    }

    /// Returns whether this node goes on in a minority.
    pub fn allows_split_brain(&self) -> bool {
        self.members.rules.allows_split_brain
    }

    /// Returns whether there is any record to keep true.
    pub fn has_members(&self) -> bool {
        self.members.has_any()
    }

    /// Commits edits that come from outside a check, unless this node is about to leave. Returns whether it has.
    fn try_decide(&mut self, edits: Vec<MemberEdit>, now: Instant) -> bool {
        let is_decided = !edits.is_empty() && self.is_able_to(Act::Record);
        if is_decided {
            self.edit_members(edits, now);
            self.refresh_condition(now);
        }
        is_decided
    }

    fn edit_members(&mut self, edits: Vec<MemberEdit>, now: Instant) {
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
                MemberEdit::GiveUpHeld => self.give_up_held_pushes(now),
            }
        }
    }
}
