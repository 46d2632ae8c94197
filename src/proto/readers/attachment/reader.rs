//! [`Reader`]: how an attachment reads the log of one topic.
//!
//! `until` is the position at which the session left the topic, if it has. An entry's `Relevance` says whether it is a
//! new message, one that the client has, or a stand-in for lost ones (`Gap`).

use std::sync::Arc;

use crate::{
    id::{MessageId, SessionId},
    proto::{
        Cursor, Position, TopicKey, TopicLog, TopicState,
        pushing::held_answers::HeldAnswers,
        readers::{
            batch::{Batch, Budget},
            confirmation::OwedMarks,
            grants::Standing,
            log_reader::{LogReader, Next, Relevance},
        },
    },
};

/// One attachment's progress in one topic.
#[derive(Debug)]
pub(super) struct Reader {
    pub(super) topic: TopicKey,
    pub(super) log: LogReader,
    pub(super) until: Option<Position>,
    /// True if the client has reported its own position in this topic, so no other node knows that position
    /// better.
    pub(super) has_client_position: bool,
    /// True if the client's own position counts, even if the session has acknowledged more.
    pub(super) trusts_client_position: bool,
    /// What the topic had lost when the session joined, if the reader begins before that, at a last value.
    pub(super) lost_before_join: Option<Box<Position>>,
    /// True while the reader is in a [`LiveTopic`](crate::proto::LiveTopic). `log` lags behind then.
    pub(super) is_lent: bool,
    pub(super) permission: ReadPermission,
    /// How old its grants were at the last review.
    pub(super) standing: Standing,
    /// True while the client takes no stored messages of this topic.
    pub(super) is_paused: bool,
    pub(super) owed: OwedMarks,
}

/// Whether a connection may read a topic.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ReadPermission {
    /// The application has chosen the topic, so no access check is needed.
    NotRequired,
    /// The client has chosen the topic, and reads nothing until the gate grants access.
    Held,
    Granted,
}

/// The result of [`Reader::read`].
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadOutcome {
    /// True if the reader has skipped messages that the session does not need.
    pub(super) has_skipped: bool,
}

impl Reader {
    /// Pauses or resumes the reader. What the log has dropped during a pause is a gap, and makes no client slow.
    pub(super) fn set_paused(&mut self, is_paused: bool, topic: &TopicState) {
        let was_paused = std::mem::replace(&mut self.is_paused, is_paused);
        if was_paused && self.is_overtaken(topic) {
            self.log.cursor = Cursor::default();
        }
    }

    /// Returns whether a read would find something to look at.
    pub(super) fn has_news(&self, topic: &TopicState) -> bool {
        let has_lost = !self.log.given.includes(topic.log.lost());
        !self.is_paused && (topic.log.read(self.log.cursor).is_some() || has_lost)
    }

    /// Returns whether the log dropped messages that the cursor had not reached. A new reader is
    /// not affected: it starts at the oldest kept message. A lent reader is checked when its loan ends.
    pub(super) fn is_overtaken(&self, topic: &TopicState) -> bool {
        let is_begun = self.log.cursor != Cursor::default() && !self.is_lent;
        is_begun
            && !self.is_paused
            && self.log.cursor < topic.log.start()
            && !self.log.given.includes(topic.log.lost())
    }

    /// Adds the next messages and gaps to `batch`, and deducts the messages from `left`.
    ///
    /// The result says whether messages were skipped because the session has them or is not their recipient. A session
    /// that has left the topic gets only the messages before `until`, and none if that position is empty.
    /// `self.log.given` covers what the client has been handed so far.
    pub(super) fn read(
        &mut self,
        session: SessionId,
        topic: &TopicState,
        answers: Option<&HeldAnswers>,
        left: &mut Budget,
        batch: &mut Batch,
    ) -> ReadOutcome {
        let mut has_skipped = false;
        let entries_before = batch.entries.len();
        let is_withdrawn = self.until.as_ref().is_some_and(|until| *until == Position::new());
        if is_withdrawn
            || self.log.cursor == topic.log.end() && self.log.given.includes(topic.log.lost())
        {
            return ReadOutcome { has_skipped };
        }
        let mut value_before_loss = None;
        if !self.log.given.includes(topic.log.lost()) {
            has_skipped = self.lost_before_join.is_some();
            value_before_loss = self.pass_lost(session, topic, batch);
        } else if self.log.cursor == Cursor::default() && topic.log.is_covered_by(&self.log.given) {
            self.log.cursor = topic.log.end(); // A new reader need not walk through the history.
            has_skipped = true;
        }
        while left.has_room()
            && let Some(mut next) = self.log.peek(&topic.log)
        {
            let entry = next.entry;
            if answers.is_some_and(|answers| answers.holds(entry.id())) && topic.name.is_private() {
                break;
            }
            if self.until.as_ref().is_some_and(|until| !until.covers(entry.place())) {
                self.log.leave_out(&next); // The session may join again and then need this message.
                continue;
            }
            next.relevance = self.relevance_for(session, &next, &topic.log);
            if next.relevance == Relevance::Gap && batch.entries.len() > entries_before {
                batch.more = true; // A batch lists gaps first, so this gap must wait for the next batch.
                break;
            }
            if let Some(gap) = self.log.take(&next, &topic.name) {
                // A page loads its data for each gap, so adjacent ones are joined.
                match batch.gaps.last_mut().filter(|last| last.topic == gap.topic) {
                    Some(last) => last.to = gap.to,
                    None => batch.gaps.push(gap),
                }
            } else if next.relevance == Relevance::Message {
                left.spend(entry);
                batch.entries.push(Arc::clone(entry));
            } else {
                has_skipped = true;
            }
            if value_before_loss == Some(entry.place()) {
                self.log.cursor = Cursor::default(); // Otherwise the reader would count as overtaken.
                batch.more = true;
                return ReadOutcome { has_skipped };
            }
        }
        if let Some(removed) = topic.log.removed()
            && self.until.is_none()
            && topic.log.read(self.log.cursor).is_none()
        {
            self.log.cursor = topic.log.end();
            has_skipped |= self.log.given.merge(&removed.end);
        }
        ReadOutcome { has_skipped }
    }

    /// Returns what an entry is to this session. It is `Known` if the session does not need it.
    fn relevance_for(&self, session: SessionId, next: &Next<'_>, log: &TopicLog) -> Relevance {
        let entry = next.entry;
        let given = &self.log.given;
        let is_missed = |until| log.is_missed_duplicate(entry, session, (given, until));
        match next.relevance {
            Relevance::Gap if !entry.readers_of_gap().include(session) => Relevance::Known,
            Relevance::Message if self.until.as_ref().is_some_and(is_missed) => Relevance::Gap,
            Relevance::Message if !entry.to().include(session) => Relevance::Known,
            // A client that has subscribed after the first copy cannot recognize the second as a duplicate.
            Relevance::Message if self.permission == ReadPermission::Granted => {
                let data = entry.message().as_bytes();
                match log.received_copy(entry, session, given) {
                    Some(copy) if copy.message().as_bytes() == data => Relevance::Known,
                    Some(_) => Relevance::Gap,
                    None => Relevance::Message,
                }
            }
            relevance => relevance,
        }
    }

    /// Moves past the lost messages, and adds their gap to `batch`.
    ///
    /// A last value outlasts later private messages. The reader stops before such a value, which is returned, and
    /// passes the rest in its next batch.
    fn pass_lost(
        &mut self,
        session: SessionId,
        topic: &TopicState,
        batch: &mut Batch,
    ) -> Option<MessageId> {
        let mut lost = topic.log.lost().clone();
        let value = topic.log.last_value(session).filter(|&value| {
            self.until.is_none() && lost.covers(value) && !self.log.given.covers(value)
        });
        if let Some(value) = value {
            lost.retreat(value);
        }
        if self.lost_before_join.as_ref().is_some_and(|earlier| earlier.includes(&lost)) {
            self.log.given.merge(&lost);
        } else if !self.log.given.includes(&lost) {
            batch.is_late |= self.is_overtaken(topic);
            batch.gaps.push(self.log.jump(&topic.name, |given| _ = given.merge(&lost)));
        }
        if value.is_none() {
            self.lost_before_join = None;
        }
        value
    }
}
