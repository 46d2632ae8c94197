//! Merges a snapshot into the replica, some parts at a time.
//!
//! Until all parts are merged, `applied`, `known` and the ends of retired journals do not advance, so that this node
//! never reports having what it lacks. In the meantime, no operation of another node may be applied, and no origin may
//! be forgotten: only `applied` distinguishes a message of the snapshot from one that was here before.
//!
//! A snapshot's `view` is the position that covers all operations which its sender knew. `news` is that position
//! without the nodes that are retired here.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map},
    iter::Peekable,
    sync::Arc,
    time::{Duration, Instant},
};

use super::{Change, Replica, maps::MapMerge, origins::Retirements};
use crate::{
    id::{MessageId, NodeId, SessionId, TopicName},
    proto::{
        Entry, InboxMemory, OpenPush, Position, Record, RecordKey, SessionState, Time,
        log::published_keys::KEPT_FOR,
        wire::{Marker, SnapshotPart, maps::EntryName},
    },
};

/// A snapshot that is being merged.
#[derive(Debug)]
pub(in crate::proto) struct SnapshotMerge {
    /// Everything that its sender knew.
    view: Position,
    /// `view` without the origins that were retired here when the merge began.
    news: Position,
    retired: Retirements,
    parts: Peekable<btree_map::IntoValues<u32, SnapshotPart>>,
    /// The sessions in the parts that were merged so far.
    named: Vec<SessionId>,
    /// The pushes collected so far for the last session in `named`.
    inbox: Option<(SessionId, InboxMemory, Vec<OpenPush>)>,
    /// The records in the parts that were merged so far.
    records: BTreeSet<RecordKey>,
    /// True once the marker has come that follows all records. The oldest stores have neither.
    has_all_records: bool,
    maps: MapMerge,
    /// The effects of the decisions that the snapshot replaces. They follow once all sessions are known.
    missed: Vec<Change>,
    /// The filter as it was before the merge, because the snapshot's topics come in any order.
    #[cfg(feature = "tables")]
    table_events: Option<crate::proto::tables::EventFilter>,
}

impl Replica {
    /// Merges a whole snapshot at once, from a node that knew `view`.
    ///
    /// Returns false and changes nothing if this node already knows everything within `view`.
    pub fn restore(&mut self, view: &Position, parts: Vec<SnapshotPart>, now: Instant) -> bool {
        let parts = (0..).zip(parts).collect();
        let Some(mut restoring) = self.begin_restore(view.clone(), parts) else {
            return false;
        };
        while !self.try_complete_restore(&mut restoring, usize::MAX, now) {}
        true
    }

    /// Begins to merge a snapshot from a node that knew `view`. Returns `None` if this node already
    /// knows everything within it.
    ///
    /// The sender's list of active and retired nodes is merged at once. `news` is `view` without the retired
    /// nodes. `try_complete_restore` merges the `parts` afterwards.
    pub(in crate::proto) fn begin_restore(
        &mut self,
        view: Position,
        parts: BTreeMap<u32, SnapshotPart>,
    ) -> Option<SnapshotMerge> {
        if self.knows(&view) {
            return None;
        }
        let mut news = view.clone();
        self.strip(&mut news);
        let origins = parts.values().rev().find_map(|part| match part {
            SnapshotPart::Marker(Marker::Origins(lists)) => Some(&lists[..]),
            _ => None,
        });
        let retired = self.merge_origins(origins.unwrap_or_default(), &view, &mut news);
        self.untaken_snapshot_view.merge(&news);
        self.merged_snapshot_views.meet(&self.applied); // This drops retired origins.
        self.merged_snapshot_views.merge(&news);
        let parts = parts.into_values().peekable();
        let named = Vec::new();
        let inbox = None;
        let records = BTreeSet::new();
        Some(SnapshotMerge {
            view,
            news,
            retired,
            parts,
            named,
            inbox,
            records,
            has_all_records: false,
            maps: MapMerge::new(&self.maps),
            missed: Vec::new(),
            #[cfg(feature = "tables")]
            table_events: self.table_events,
        })
    }

    /// Merges about `at_most` further parts. Returns true if that completes the merge.
    pub(in crate::proto) fn try_complete_restore(
        &mut self,
        restoring: &mut SnapshotMerge,
        at_most: usize,
        now: Instant,
    ) -> bool {
        let mut merged = 0;
        // All parts of one session are merged together. Otherwise its pushes could be taken for new ones.
        while merged < at_most || restoring.is_within_session() {
            let Some(part) = restoring.parts.next() else {
                self.merge_inbox(restoring, now);
                let is_done = self.try_finish_maps(restoring, at_most);
                if is_done {
                    self.finish_restore(restoring, now);
                }
                return is_done;
            };
            self.merge_part(restoring, part, now);
            merged += 1;
        }
        self.merge_inbox(restoring, now);
        false
    }

    /// Merges one part of a snapshot. The pushes of a session are collected first, and merged together.
    fn merge_part(&mut self, restoring: &mut SnapshotMerge, part: SnapshotPart, now: Instant) {
        match part {
            SnapshotPart::Session(state) => {
                self.merge_inbox(restoring, now);
                let id = state.session.id;
                restoring.named.push(id);
                restoring.inbox = Some((id, InboxMemory::default(), Vec::new()));
                self.merge_session(state, &restoring.view, now);
            }
            SnapshotPart::Closed { session, closed, knew: knew @ None, .. } => {
                self.apply_close(session, closed, knew, now)
            }
            SnapshotPart::Closed { session, closed, knew: Some(knew), handled } => {
                self.merge_inbox(restoring, now); // The last session's pushes may defer this close.
                self.merge_close(session, closed, knew, handled, now);
            }
            SnapshotPart::Lost { topic, before } => self.restore_lost(&topic, before),
            SnapshotPart::Message { mut entry, .. } => {
                if self.lacks(&entry, restoring) {
                    // The sender may have closed the session, while this node still has the push.
                    self.note_effect(&entry);
                    // The keys of old messages are forgotten. Their sender has found the duplicates.
                    if entry.age < KEPT_FOR && !self.is_known_duplicate(&entry) {
                        entry = self.deduplicate(entry, now);
                    }
                    #[cfg(feature = "tables")]
                    let entry = self.screen(entry, restoring.table_events);
                    self.store(entry, now);
                }
            }
            SnapshotPart::Inbox { session, memory } => {
                if let Some((_, known, _)) = restoring.inbox_of(session) {
                    *known = memory;
                }
            }
            SnapshotPart::Push { session, push } => {
                if let Some((.., open)) = restoring.inbox_of(session) {
                    open.push(push);
                }
            }
            SnapshotPart::Passed { topic, before } => self.restore_dropped(&topic, before),
            SnapshotPart::Keys { topic, keys, ages } => {
                let ages = ages.into_iter().chain(std::iter::repeat(Duration::ZERO));
                for ((key, id), age) in keys.into_iter().zip(ages) {
                    self.keys.learn((topic.clone(), key), id, age, now);
                }
            }
            SnapshotPart::MapRecord { name, record } => {
                self.merge_map_record(restoring, &name, record.received(now));
            }
            SnapshotPart::Marker(marker) => self.merge_marker(restoring, marker, now),
            SnapshotPart::Record { key, record } => {
                self.merge_inbox(restoring, now); // A member's record may hold the last session's pushes back.
                self.merge_record(restoring, key, record.received(now));
            }
            SnapshotPart::Closure { topic, closure } => self.apply_closure(&topic, closure),
            SnapshotPart::Withdrawn { topic, id, from } => {
                self.apply_withdrawal(&topic, id, &from);
            }
            SnapshotPart::LastDropped { topic, id } => {
                self.topics.handle_last_dropped(&topic, id, Time::NONE)
            }
            SnapshotPart::Dropped { topic, last } => {
                for (id, time) in last {
                    self.topics.handle_last_dropped(&topic, id, time);
                }
            }
            SnapshotPart::End { .. } => {}
        }
    }

    fn merge_marker(&mut self, restoring: &mut SnapshotMerge, marker: Marker, now: Instant) {
        self.merge_inbox(restoring, now); // The marker may concern the last session's pushes.
        match marker {
            Marker::Doubt(node, doubt) => self.merge_doubt(node, &doubt, &restoring.news, now),
            Marker::EarlyOperation(frame) => {
                self.merge_early_operation(&frame, &restoring.news, now)
            }
            Marker::ForgottenDecisions(forgotten) => {
                if !self.knows(&forgotten) {
                    restoring.missed.push(Change::DecisionsMissed);
                }
                self.records.forgotten_decisions.merge(&forgotten);
            }
            Marker::ForgottenWrites(topic, number) => {
                self.maps.forgotten.raise(topic.as_ref(), number)
            }
            Marker::Origins(_) => restoring.has_all_records = true,
            Marker::Unknown => {}
        }
    }

    /// Merges a record of a snapshot. Some records stand for a decision, such as a dismissal. If this node has missed
    /// that operation, its effect is queued in `restoring.missed`.
    fn merge_record(&mut self, restoring: &mut SnapshotMerge, key: RecordKey, record: Record) {
        restoring.records.insert(key.clone());
        restoring.retired.by_sender.note_record(record.by);
        if !self.has_had(record.by) {
            restoring.missed.extend(decision_of(&key, record.by.origin));
        } else if self.records.record(&key).is_none() {
            return; // It was removed since, and its tombstone is gone.
        }
        self.apply_record(key, record);
    }

    fn merge_map_record(
        &mut self,
        restoring: &mut SnapshotMerge,
        name: &EntryName,
        record: Record,
    ) {
        restoring.retired.by_sender.note_record(record.by);
        let is_known = self.has_had(record.by);
        let sender_knew = |by| restoring.retired.sender_knew(&restoring.view, by);
        restoring.maps.merge(&mut self.maps, (name, record), is_known, sender_knew);
    }

    /// Compares some more of this node's own entries with those of the snapshot. Returns true if none is left.
    fn try_finish_maps(&mut self, restoring: &mut SnapshotMerge, at_most: usize) -> bool {
        let sender_knew = |by| restoring.retired.sender_knew(&restoring.view, by);
        !restoring.has_all_records
            || restoring.maps.try_finish(&mut self.maps, sender_knew, at_most)
    }

    /// Returns whether a message of a snapshot is new here: this node has not applied it, and does not keep it as a
    /// message of a retired node. `is_past` means that the sender has retired the message's origin.
    fn lacks(&self, entry: &Entry, restoring: &SnapshotMerge) -> bool {
        let origin = entry.id.origin;
        // Skip the messages of an origin that was retired when the merge began. If it has come back since, they
        // arrive from its journal.
        let is_new_here = match entry.is_past {
            true => restoring.retired.done.contains(&origin) || !self.is_retired(origin),
            false => restoring.news.covers(entry.id),
        };
        let is_kept =
            || self.topics.by_name(&entry.topic).is_some_and(|topic| topic.log.has_in_past(entry));
        is_new_here && !self.applied.covers(entry.id) && !is_kept()
    }

    /// Returns whether the sender has emptied a message whose duplicate is kept here. That duplicate may be old enough
    /// for its key to be forgotten.
    fn is_known_duplicate(&self, entry: &Entry) -> bool {
        entry.original.is_some()
            && self.topics.by_name(&entry.topic).is_some_and(|topic| topic.log.has_cause_of(entry))
    }

    /// Finishes the merge of a snapshot. Removes the sessions and records that its sender knew and no longer has. Then
    /// counts the snapshot's operations as applied and known, and queues the decisions that this node had missed.
    fn finish_restore(&mut self, restoring: &mut SnapshotMerge, now: Instant) {
        let mut named = std::mem::take(&mut restoring.named);
        named.sort_unstable();
        self.drop_absent(&named, &restoring.view, now);
        if restoring.has_all_records {
            let sender_knew = |by| restoring.retired.sender_knew(&restoring.view, by);
            let gone = self.records.drop_absent(&restoring.records, sender_knew);
            self.changes.extend(gone.into_iter().map(Change::RecordSet));
        }
        self.maps.sort_removals();
        self.applied.merge(&restoring.news);
        self.known.merge(&restoring.news);
        self.merge_ends(&restoring.retired.by_sender);
        self.note_retired_elsewhere(&restoring.retired.pending);
        self.changes.extend(std::mem::take(&mut restoring.missed));
        self.check();
    }

    /// Records the sender's lost messages as lost here too, except those that this node has applied.
    fn restore_lost(&mut self, topic: &TopicName, lost: Position) {
        let missing = self.not_applied(lost);
        for (origin, before) in missing.iter() {
            self.topics.handle_lost(topic, origin, before);
        }
        self.report_missing(topic, missing);
    }

    /// Records that the sender has dropped a topic's messages before `passed`, except those that this node has applied.
    fn restore_dropped(&mut self, topic: &TopicName, passed: Position) {
        let missing = self.not_applied(passed);
        if missing != Position::new() {
            self.topics.handle_dropped_elsewhere(topic, &missing);
            self.report_missing(topic, missing);
        }
    }

    /// Returns the part of a position that is ahead of this node, without retired origins.
    fn not_applied(&self, mut position: Position) -> Position {
        self.strip(&mut position);
        position.iter().filter(|&(origin, next)| next > self.applied.get(origin)).collect()
    }

    fn report_missing(&mut self, topic: &TopicName, before: Position) {
        self.changes.push_back(match self.topics.find(topic) {
            Some(key) => Change::Grew(key),
            None => Change::Missing { topic: topic.clone(), before },
        });
    }

    /// Merges a session of a snapshot whose sender was at position `view`.
    ///
    /// A session that this node knew and no longer has is closed, so it is ignored. A membership that the sender knew
    /// and no longer lists has ended, so it is removed here, except in the session's private topic.
    fn merge_session(&mut self, state: SessionState, view: &Position, now: Instant) {
        let id = state.session.id;
        match self.state_of(id) {
            None if state.session.claim.is_known_at(&self.known) => return,
            None => {}
            Some(here) => {
                for (name, member) in here.memberships {
                    let is_in_snapshot = state.memberships.iter().any(|(topic, _)| *topic == name);
                    if !is_in_snapshot
                        && !name.is_private()
                        && member.is_known_at(view)
                        && let Some(key) = self.topics.find(&name)
                    {
                        self.remove_member(id, key);
                    }
                }
            }
        }
        self.apply_claim(state, now);
    }

    /// Merges the pushes and the kept answers that were collected from the snapshot for one session, if there are any.
    /// All parts of that session must have been read: pushes that are merged apart could be taken for new ones.
    fn merge_inbox(&mut self, restoring: &mut SnapshotMerge, now: Instant) {
        if let Some((session, mut memory, open)) = restoring.inbox.take() {
            for answer in std::mem::take(&mut memory.answers) {
                self.keep_answer(session, answer, now);
            }
            self.merge_outcomes(session, std::mem::take(&mut memory.outcomes));
            self.note_handled_within(session, &restoring.view, &open);
            self.merge_pushes(session, memory, open, &restoring.view, now);
        }
    }

    /// Merges a snapshot's inbox into that of a session, and reports the pushes that are newly open.
    fn merge_pushes(
        &mut self,
        session: SessionId,
        memory: InboxMemory,
        open: Vec<OpenPush>,
        view: &Position,
        now: Instant,
    ) {
        let is_closing = self.deferred_close(session).is_some();
        let Self { sessions, known: here, known_before_pause, changes, .. } = self;
        let Some(known) = sessions.get_mut(&session) else { return };
        if memory.is_empty() && open.is_empty() && known.inbox.is_idle() {
            return; // The snapshot has no pushes, and no open push here could be done.
        }
        let inbox = &mut Arc::make_mut(known).inbox;
        let before: BTreeSet<_> = inbox.open().map(|push| push.key.clone()).collect();
        // A sender that had closed the session has ignored later pushes. So a push that it does not remember counts as handled
        // only if it may have forgotten that.
        let may_have_forgotten = memory.may_have_forgotten();
        let is_forgotten =
            |id| view.covers(id) && (may_have_forgotten || known_before_pause.covers(id));
        // While a close waits here, this node may have merged the snapshot of such a sender. Its position then covers pushes
        // that it has never had, so only the inbox's own memory shows that one is handled.
        let was_here = |id| here.covers(id) && !is_closing;
        inbox.merge(memory, open, is_forgotten, was_here, now);
        for push in inbox.open().filter(|push| !before.contains(&push.key)) {
            changes.extend(Change::answer_in(session, push));
            changes.push_back(Change::Pushed { session, key: push.key.clone() });
        }
    }

    /// Removes the sessions that the snapshot lacks although its sender knew their claims. Other sessions that it lacks
    /// are merged with an empty inbox. `named` has the snapshot's sessions, in ascending order.
    fn drop_absent(&mut self, named: &[SessionId], view: &Position, now: Instant) {
        let mut named = named.iter().peekable();
        let mut gone = Vec::new();
        let mut unknown_to_sender = Vec::new();
        for (id, known) in self.sessions.iter() {
            while named.next_if(|named| *named < id).is_some() {}
            // The sender has ignored the pushes for which a close waits, even if it has applied their operations.
            if named.peek() == Some(&id) || self.deferred_closes.contains_key(id) {
                continue;
            }
            if known.session.claim.is_known_at(view) {
                gone.push(*id)
            } else {
                unknown_to_sender.push(*id)
            }
        }
        for session in gone {
            self.close_absent(session, view);
        }
        for session in unknown_to_sender {
            self.merge_pushes(session, InboxMemory::default(), Vec::new(), view, now);
        }
    }
}

/// Returns the effect of the decision that a record stands for, if it stands for one. The node `by` has made it.
fn decision_of(key: &RecordKey, by: NodeId) -> Option<Change> {
    match key {
        RecordKey::Dismissal(of_user) => {
            Some(Change::Dismissed { dismissal: of_user.dismissal(), by })
        }
        RecordKey::Recheck(recheck) => Some(Change::Rechecked(recheck.clone())),
        RecordKey::Resumed(topic) => Some(Change::Resumed(topic.clone())),
        RecordKey::Awake
        | RecordKey::Member(_)
        | RecordKey::Reader(_)
        | RecordKey::TableMark
        | RecordKey::Timer(_)
        | RecordKey::Unknown(_) => None,
    }
}

impl Retirements {
    /// Returns whether the snapshot's sender, which was at the position `view`, knew an operation.
    fn sender_knew(&self, view: &Position, id: MessageId) -> bool {
        view.covers(id) || self.by_sender.cover(id)
    }
}

impl SnapshotMerge {
    /// Returns whether this node and the sender have each retired operations that the other lacked.
    pub(in crate::proto) fn is_reunion(&self) -> bool {
        self.retired.is_reunion
    }

    /// Returns whether the next part belongs to the same session as the last one.
    fn is_within_session(&mut self) -> bool {
        let next = self.parts.peek();
        matches!(next, Some(SnapshotPart::Inbox { .. } | SnapshotPart::Push { .. }))
    }

    /// Returns the collected pushes of `session`, if it is the current one.
    fn inbox_of(
        &mut self,
        session: SessionId,
    ) -> Option<&mut (SessionId, InboxMemory, Vec<OpenPush>)> {
        self.inbox.as_mut().filter(|(named, ..)| *named == session)
    }
}
