//! Attachments: the live connections of sessions. An attachment tracks which messages were handed
//! to its transport, and which of them its client has confirmed.
//!
//! For each topic of its session, an attachment has a reader. It consists of a cursor into this
//! node's log, and the position up to which messages were handed to the transport. Live delivery,
//! catching up and a slow consumer are the same reader at different speeds.
//!
//! A message that was handed out is not acknowledged yet. The transport requests a mark, has its client
//! confirm the mark in whatever way it can, and then acknowledges it. At most one mark is outstanding.
//! A client may leave topics out of a confirmation. Their readers then *owe* that mark, and may be *paused*.
//!
//! A reader's `given` is the position that was handed to the transport, and its `until` is where the session left the
//! topic. A reader is *held* while it waits for an access check, and *lent* while it reads from a `LiveTopic`, without
//! the core's lock. `unmarked` means that something was handed out since the last mark.

mod reader;
mod review;

use std::time::Instant;

use smallvec::SmallVec;

use self::reader::{ReadPermission, Reader};
use super::{
    batch::{Batch, Budget, Gap, Mark},
    confirmation::{LastGiven, OwedMarks, PartialConfirmation},
    grants::{Grants, Scope, Standing},
    live_topic::LentReader,
    log_reader::LogReader,
};
use crate::{
    id::{MessageId, SessionId, TopicName},
    proto::{
        AttachmentKey, Cursor, Entry, Membership, Position, StoredPush, TopicKey, TopicLog,
        TopicState,
        log::{fleeting::ClientQueue, topics::Retired},
        pushing::{held_answers::HeldAnswers, unconfirmed::OutcomeReader},
        sessions::connection_claim::ConnectionClaim,
        tools::preload,
    },
};

/// After how many batches from one topic, with no mark or other topic between them, a reader is lent. A loan
/// costs more than it saves if it is shorter.
const BUSY_AFTER: u8 = 3;

/// How soon a client is asked to confirm its messages.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ConfirmationMode {
    Prompt,
    Delayed,
    /// Prompt until the next mark, and then delayed again.
    Hurried,
}

/// One attachment.
#[derive(Debug)]
pub(in crate::proto) struct Attachment {
    pub(in crate::proto) session: SessionId,
    /// The claim that this node has made for this attachment.
    pub(in crate::proto) evidence: ConnectionClaim,
    /// Most clients read one topic.
    readers: SmallVec<Reader, 1>,
    pub(in crate::proto) outcomes: OutcomeReader,
    pub(in crate::proto) answers: HeldAnswers,
    pub(in crate::proto) grants: Grants,
    /// True if all topics must wait while one waits for its guard.
    pub(in crate::proto) has_one_order: bool,
    /// True if something waited for a guard at the last review.
    awaits_guard: bool,
    /// The index of the reader to serve first. It rotates, so that a busy topic cannot starve the others.
    next_reader_index: usize,
    /// The positions that `last_mark` confirms, while that mark is outstanding.
    marked: Option<Vec<(TopicKey, Position)>>,
    last_mark: Mark,
    confirmation_mode: ConfirmationMode,
    /// How many messages the outstanding and owed marks cover, and how many were handed out after them.
    marked_messages: u64,
    unmarked_messages: u64,
    /// True if a message or a gap was handed out since the last mark.
    unmarked: bool,
    /// The value of `unmarked` before the last batch was handed out.
    had_unmarked_items: bool,
    /// True if readers have skipped messages for other sessions since the last mark.
    skipped: bool,
    /// The topic that was read last, and for how many batches in a row since the last mark.
    topic_batch_streak: (TopicKey, u8),
    /// True if the transport waits to be woken.
    pub(in crate::proto) waiting: bool,
    pub(in crate::proto) fleeting: ClientQueue,
    /// True if fleeting messages stay in their queue, because too many are in flight to the client.
    pub(in crate::proto) holds_fleeting: bool,
    /// The stored pushes that are still to be acknowledged to the client.
    pub(in crate::proto) acknowledged: SmallVec<StoredPush, 1>,
    /// True if the client has posted anything since its stream last asked.
    pub(in crate::proto) has_posted: bool,
    /// See [`Batch::shows_life`].
    pub(in crate::proto) shows_life: bool,
    /// How many of the client's pushes must be acknowledged once they are stored.
    pub(in crate::proto) unstored: usize,
    pub(in crate::proto) pushed_at: Option<Instant>,
    /// Until when the client may be resending pushes that have died with its last node.
    pub(in crate::proto) resends_until: Option<Instant>,
    /// True if the client's return to any node implicitly confirms the outstanding mark.
    pub(in crate::proto) implied: bool,
    /// True if the client has reported one position for all its topics, also for those that have no reader yet.
    pub(in crate::proto) has_shared_position: bool,
    /// True if the client polls and has no connection now. It may poll another node next.
    pub(in crate::proto) away: bool,
    /// True if the driver disconnects the client itself: see `Core::allow_graceful_disconnect`.
    pub(in crate::proto) disconnects_gracefully: bool,
    /// How the client left the session's previous owner, once that node has reported it.
    pub(in crate::proto) parting: Option<Parting>,
    /// The id that the client's posts must carry to confirm this attachment's marks. Set only if the client
    /// confirms marks in separate posts.
    pub(in crate::proto) series: Option<u64>,
    /// Kept only with a `series`.
    pub(in crate::proto) last_given: LastGiven,
    /// The position at which the session begins to read a topic that it has not joined yet, as its
    /// client requested.
    pub(in crate::proto) resumes: Option<Box<(TopicName, Position)>>,
    /// The gaps that no log shows, because they lie before the session's start: one for a topic at most.
    gaps_before_start: Vec<Gap>,
}

/// How a client left the previous owner of its session.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Parting {
    /// As far as that node knew, the client had received everything in flight.
    Whole,
    /// The client had lost its connection.
    Lost,
}

impl Attachment {
    /// Creates the state of a client that has just connected to `session` on this node. It reads no topic yet.
    pub(in crate::proto) fn new(session: SessionId, claim: ConnectionClaim) -> Self {
        Self {
            session,
            evidence: claim,
            readers: SmallVec::new(),
            outcomes: OutcomeReader::default(),
            answers: HeldAnswers::default(),
            grants: Grants::default(),
            has_one_order: false,
            awaits_guard: false,
            next_reader_index: 0,
            marked: None,
            last_mark: Mark::default(),
            confirmation_mode: ConfirmationMode::Prompt,
            marked_messages: 0,
            unmarked_messages: 0,
            unmarked: false,
            had_unmarked_items: false,
            skipped: false,
            topic_batch_streak: (TopicKey(0), 0),
            waiting: false,
            fleeting: ClientQueue::default(),
            holds_fleeting: false,
            acknowledged: SmallVec::new(),
            has_posted: false,
            shows_life: false,
            unstored: 0,
            pushed_at: None,
            resends_until: None,
            implied: false,
            has_shared_position: false,
            away: false,
            disconnects_gracefully: false,
            parting: None,
            series: None,
            last_given: LastGiven::default(),
            resumes: None,
            gaps_before_start: Vec::new(),
        }
    }

    /// Adds a reader for `topic` that starts at the client's acknowledged position. If the topic has a reader already,
    /// updates it from `member`, whose `until` is set once the session has left the topic.
    ///
    /// Returns true if the reader has just become held: it delivers nothing until the access check has granted it.
    pub(in crate::proto) fn follow(&mut self, topic: TopicKey, member: &Membership) -> bool {
        let permission =
            if member.is_gated() { ReadPermission::Held } else { ReadPermission::NotRequired };
        if permission == ReadPermission::NotRequired {
            self.grants.remove(Scope::Topic(topic));
        }
        match self.readers.iter().position(|reader| reader.topic == topic) {
            Some(at) => {
                let reader = &mut self.readers[at];
                let old_permission = reader.permission;
                let has_rejoined = reader.until.is_some() && member.until.is_none();
                if old_permission != ReadPermission::Granted
                    || permission == ReadPermission::NotRequired
                    || has_rejoined
                {
                    reader.permission = permission;
                }
                if reader.until != member.until {
                    self.next_reader_index = at; // The topic's last messages must precede the notice of its end.
                    // The session may have joined the topic again. Rewind the cursor, as the session then needs
                    // messages that were skipped after its leave.
                    (reader.until, reader.log.cursor) = (member.until.clone(), Cursor::default());
                    reader.trusts_client_position = false;
                    reader.is_paused = false;
                }
                if !reader.trusts_client_position {
                    reader.log.given.merge(&member.acknowledged);
                }
                reader.permission == ReadPermission::Held && old_permission != ReadPermission::Held
            }
            None => {
                self.readers.reserve_exact(1); // `push` would double the memory.
                self.readers.push(Reader {
                    topic,
                    log: LogReader::new(member.acknowledged.clone()),
                    until: member.until.clone(),
                    has_client_position: false,
                    trusts_client_position: false,
                    lost_before_join: None,
                    is_lent: false,
                    permission,
                    standing: Standing::Fresh,
                    is_paused: false,
                    owed: OwedMarks::default(),
                });
                permission == ReadPermission::Held
            }
        }
    }

    /// Lets the reader of `topic` deliver messages, if it was waiting for the access check, which has now succeeded.
    pub(in crate::proto) fn agree(&mut self, topic: TopicKey) {
        let is_held_reader = |reader: &&mut Reader| {
            reader.topic == topic && reader.permission == ReadPermission::Held
        };
        if let Some(reader) = self.readers.iter_mut().find(is_held_reader) {
            reader.permission = ReadPermission::Granted;
        }
    }

    /// Suspends all readers that have passed an access check until they pass another one. Returns their topics.
    pub(in crate::proto) fn hold_all(&mut self) -> Vec<TopicKey> {
        let mut held = Vec::new();
        for reader in
            self.readers.iter_mut().filter(|reader| reader.permission == ReadPermission::Granted)
        {
            reader.permission = ReadPermission::Held;
            held.push(reader.topic);
        }
        held
    }

    /// Returns the topics whose readers wait for the gate's access check.
    pub(in crate::proto) fn held(&self) -> impl Iterator<Item = TopicKey> {
        self.readers
            .iter()
            .filter(|reader| reader.permission == ReadPermission::Held)
            .map(|reader| reader.topic)
    }

    /// [Preloads](preload) the positions of the readers.
    #[inline]
    pub(in crate::proto) fn preload(&self) {
        for reader in self.readers.iter().take(preload::PER_ITEM) {
            reader.log.given.preload();
        }
    }

    /// Updates the positions of all readers after origins were retired.
    pub(in crate::proto) fn retire(&mut self, retired: &Retired<'_>) {
        for reader in &mut self.readers {
            retired.update(reader.topic, &mut reader.log.given);
            for position in reader.until.iter_mut().chain(reader.owed.positions_mut()) {
                retired.update(reader.topic, position);
            }
        }
    }

    /// Sets the gap that the client gets before the first message of a topic.
    pub(in crate::proto) fn set_missed(&mut self, topic: &TopicName, gap: Option<Gap>) {
        self.gaps_before_start.retain(|gap| gap.topic != *topic);
        self.gaps_before_start.extend(gap);
    }

    /// Stops reading `topic`.
    pub(in crate::proto) fn unfollow(&mut self, topic: TopicKey) {
        self.readers.retain(|reader| reader.topic != topic);
        self.grants.remove(Scope::Topic(topic));
        if let Some(marked) = &mut self.marked {
            marked.retain(|(key, _)| *key != topic); // Another topic may get this key.
        }
    }

    /// Records that the client has reported how far it has read `topic`.
    pub(in crate::proto) fn note_client_position(&mut self, topic: TopicKey) {
        let readers = self.readers.iter_mut().filter(|reader| reader.topic == topic);
        readers.for_each(|reader| reader.has_client_position = true);
    }

    /// Restarts the reader of `topic` at the client's own position, even if the session has acknowledged more.
    pub(in crate::proto) fn rewind(&mut self, topic: TopicKey, position: Position) {
        if let Some(reader) = self.readers.iter_mut().find(|reader| reader.topic == topic) {
            reader.log = LogReader::new(position);
            reader.has_client_position = true;
            reader.trusts_client_position = true;
        }
    }

    /// Lets a reader that has just joined `topic` pass the `lost` messages without a gap.
    pub(in crate::proto) fn ignore_earlier_losses(&mut self, topic: TopicKey, lost: &Position) {
        if let Some(reader) = self.readers.iter_mut().find(|reader| reader.topic == topic)
            && !reader.log.given.includes(lost)
        {
            reader.lost_before_join = Some(Box::new(lost.clone()));
        }
    }

    /// Returns whether the client has reported how far it has read any topic.
    pub(in crate::proto) fn has_told(&self) -> bool {
        self.readers.iter().any(|reader| reader.has_client_position)
    }

    pub(in crate::proto) fn topics(&self) -> impl Iterator<Item = TopicKey> {
        self.readers.iter().map(|reader| reader.topic)
    }

    /// Returns whether a fleeting message is for this client. The session must be among its recipients. It must also
    /// read `topic`, without having left it or waiting for an access check. `topic` is `None` for a direct message.
    pub(in crate::proto) fn is_recipient(&self, topic: Option<TopicKey>, entry: &Entry) -> bool {
        let reads = |topic| {
            let mut open =
                self.readers.iter().filter(|reader| reader.permission != ReadPermission::Held);
            open.any(|reader| reader.topic == topic && reader.until.is_none())
        };
        topic.is_none_or(reads) && entry.to().include(self.session)
    }

    /// Returns whether a topic's log has dropped messages that this attachment had not reached yet.
    pub(in crate::proto) fn is_overtaken<'a>(
        &self,
        topic: impl Fn(TopicKey) -> &'a TopicState,
    ) -> bool {
        self.readers.iter().any(|reader| reader.is_overtaken(topic(reader.topic)))
    }

    /// Returns the topics that have unread messages.
    pub(in crate::proto) fn unread<'a>(
        &self,
        topic: impl Fn(TopicKey) -> &'a TopicState,
    ) -> impl Iterator<Item = TopicKey> {
        let has_more =
            move |reader: &&Reader| topic(reader.topic).log.read(reader.log.cursor).is_some();
        self.readers.iter().filter(has_more).map(|reader| reader.topic)
    }

    /// Returns the session's private topic, if it has one yet, and its next unread message.
    pub(in crate::proto) fn private_topic<'a>(
        &self,
        topic: impl Fn(TopicKey) -> &'a TopicState,
    ) -> Option<(&'a TopicName, Option<MessageId>)> {
        let reader = self.readers.iter().find(|reader| topic(reader.topic).name.is_private())?;
        let private = topic(reader.topic);
        Some((&private.name, private.log.read(reader.log.cursor).map(|(entry, _)| entry.id())))
    }

    /// Records that the last batch has the outcome with this number.
    pub(in crate::proto) fn note_given_outcome(&mut self, number: u64) {
        self.outcomes.given = number + 1;
        self.unmarked = true;
    }

    /// Returns whether unread messages were lost.
    pub(in crate::proto) fn has_gap<'a>(&self, topic: impl Fn(TopicKey) -> &'a TopicState) -> bool {
        self.readers.iter().any(|reader| !reader.log.given.includes(topic(reader.topic).log.lost()))
    }

    /// Adds the next messages to `batch`, up to `budget`. If `only_reported` is set, reads only the
    /// topics in which the client has reported its position.
    ///
    /// Queued gaps of joined topics come first, and fleeting messages last. Held, lapsed and paused readers are
    /// skipped. The topics take turns: when the budget ends, the next call starts at the following one, unless the
    /// session is leaving the current one. `topic_batch_streak` counts the consecutive batches from one topic.
    pub(in crate::proto) fn read<'a>(
        &mut self,
        topic: impl Fn(TopicKey) -> &'a TopicState,
        budget: Budget,
        only_reported: bool,
        batch: &mut Batch,
    ) {
        let mut left = budget;
        let count = self.readers.len();
        let is_joined =
            |gap: &mut Gap| self.readers.iter().any(|reader| topic(reader.topic).name == gap.topic);
        if !self.gaps_before_start.is_empty() {
            batch.gaps.extend(self.gaps_before_start.extract_if(.., is_joined));
        }
        for at in (0..count).map(|step| (self.next_reader_index + step) % count) {
            let reader = &mut self.readers[at];
            if only_reported && !reader.has_client_position
                || reader.permission == ReadPermission::Held
                || reader.standing == Standing::Lapsed
                || reader.is_paused
            {
                continue;
            }
            debug_assert!(!reader.is_lent, "the driver takes a reader back before it reads");
            let before = batch.entries.len();
            let topic_state = topic(reader.topic);
            // One position for all topics would pass what is held. The transport of such a client holds the answer instead.
            let answers = (!self.has_one_order).then_some(&self.answers);
            let outcome = reader.read(self.session, topic_state, answers, &mut left, batch);
            self.skipped |= outcome.has_skipped;
            if batch.entries.len() > before {
                let streak = if self.topic_batch_streak.0 == reader.topic {
                    self.topic_batch_streak.1
                } else {
                    0
                };
                self.topic_batch_streak = (reader.topic, streak.saturating_add(1));
            }
            if !left.has_room() {
                self.next_reader_index = if reader.until.is_some() { at } else { at + 1 };
                break;
            }
        }
        self.had_unmarked_items = self.unmarked;
        self.unmarked_messages += batch.entries.len() as u64;
        self.unmarked |= !batch.entries.is_empty() || !batch.gaps.is_empty();
        if !self.fleeting.is_empty() && !self.holds_fleeting {
            let waiting = self.split_off_waiting_fleeting(&topic);
            batch.fleeting.extend(self.fleeting.take(&mut left).map(|fleeting| fleeting.entry));
            self.fleeting.append(waiting);
        }
        batch.is_partial |= self.awaits_guard;
        batch.more |= !left.has_room();
    }

    /// Creates a mark: a numbered request that the client confirm all messages handed out so far. Remembers the
    /// positions that the confirmation will acknowledge. Returns `None` if an earlier mark is still unconfirmed, or if
    /// nothing was handed out since.
    pub(in crate::proto) fn mark(&mut self) -> Option<Mark> {
        if self.marked.is_some() || !self.unmarked {
            return None;
        }
        self.last_mark = Mark::new(self.last_mark.get() + 1);
        self.marked = Some(self.sent());
        self.outcomes.mark();
        self.marked_messages += std::mem::take(&mut self.unmarked_messages);
        (self.unmarked, self.skipped) = (false, false);
        self.topic_batch_streak.1 = 0;
        if self.confirmation_mode == ConfirmationMode::Hurried {
            self.confirmation_mode = ConfirmationMode::Delayed;
        }
        Some(self.last_mark)
    }

    /// Lets the client delay its confirmations.
    pub(in crate::proto) fn allow_delayed_confirmation(&mut self) {
        self.confirmation_mode = ConfirmationMode::Delayed;
    }

    /// Switches from delayed to prompt confirmation until the next mark. Returns false if there is nothing to confirm.
    pub(in crate::proto) fn hurry(&mut self) -> bool {
        if self.unmarked {
            self.confirmation_mode = ConfirmationMode::Hurried;
        }
        self.unmarked
    }

    /// Returns whether the client may delay its confirmations now.
    pub(in crate::proto) fn is_patient(&self) -> bool {
        self.confirmation_mode == ConfirmationMode::Delayed
    }

    /// Returns whether the client may confirm by naming its last message in a post.
    pub(in crate::proto) fn may_post_last_message(&self) -> bool {
        self.series.is_some() && self.confirmation_mode != ConfirmationMode::Prompt
    }

    pub(in crate::proto) fn is_leaving_any(&self) -> bool {
        self.readers.iter().any(|reader| reader.until.is_some())
    }

    /// Returns the topic from which the last batches came, if there were enough of them for a loan.
    pub(in crate::proto) fn busy_topic(&self) -> Option<TopicKey> {
        (self.topic_batch_streak.1 >= BUSY_AFTER).then_some(self.topic_batch_streak.0)
    }

    pub(in crate::proto) fn is_lent(&self) -> bool {
        self.readers.iter().any(|reader| reader.is_lent)
    }

    /// Returns the reader of `topic` in the form for a live topic, and the position up to which it has read. Returns
    /// `None` unless the attachment waits for messages, stays in the topic, and has read all of `log`.
    pub(in crate::proto) fn lendable_reader(
        &self,
        key: AttachmentKey,
        topic: TopicKey,
        log: &TopicLog,
    ) -> Option<(LentReader, &Position)> {
        let reader = self.readers.iter().find(|reader| reader.topic == topic)?;
        let has_all = reader.log.cursor == log.end() && reader.log.given.includes(log.lost());
        let (session, mark, from) = (self.session, self.last_mark, reader.log.cursor);
        let lent = LentReader { key, session, mark, from, next: from, is_interrupted: false };
        let is_open = reader.until.is_none()
            && reader.permission != ReadPermission::Held
            && reader.standing == Standing::Fresh;
        let may_lend = self.waiting && has_all && is_open && !reader.is_paused && !self.is_lent();
        may_lend.then_some((lent, &reader.log.given))
    }

    /// Records that the reader of `topic` was lent.
    pub(in crate::proto) fn lend(&mut self, topic: TopicKey) {
        self.readers.iter_mut().for_each(|reader| reader.is_lent = reader.topic == topic);
    }

    /// Ends a loan without recording its progress. The reader continues at the position at which it was lent.
    pub(in crate::proto) fn forget_loan(&mut self) {
        self.readers.iter_mut().for_each(|reader| reader.is_lent = false);
    }

    /// Ends the loan of a reader, and records the messages that it has `read` from the live topic.
    pub(in crate::proto) fn take_back(
        &mut self,
        lent: &LentReader,
        read: impl ExactSizeIterator<Item = MessageId>,
    ) {
        self.unmarked |= read.len() > 0;
        self.unmarked_messages += read.len() as u64;
        // The session may have left the topic since the driver last read.
        let Some(reader) = self.readers.iter_mut().find(|reader| reader.is_lent) else { return };
        read.for_each(|id| _ = reader.log.given.advance(id.origin, id.seq.next()));
        // If a leave or a join has rewound the cursor, it stays there.
        if reader.log.cursor == lent.from {
            reader.log.cursor = lent.next;
        }
        reader.is_lent = false;
        if !self.waiting {
            self.topic_batch_streak.1 = 0; // Another event has ended the loan, and would soon end the next one.
        }
    }

    /// Returns the last mark that was created.
    pub(in crate::proto) fn last_mark(&self) -> Mark {
        self.last_mark
    }

    /// Returns the position in `topic` that the outstanding mark confirms.
    pub(in crate::proto) fn marked(&self, topic: TopicKey) -> Option<&Position> {
        let positions = self.marked.as_ref()?;
        positions.iter().find(|(key, _)| *key == topic).map(|(_, position)| position)
    }

    /// Returns the position in `topic` up to which messages were handed to the transport.
    pub(in crate::proto) fn given(&self, topic: TopicKey) -> Option<&Position> {
        self.readers.iter().find(|reader| reader.topic == topic).map(|reader| &reader.log.given)
    }

    /// Confirms `mark` if it is outstanding. Returns the number of messages it covers, and its positions.
    pub(in crate::proto) fn confirm(
        &mut self,
        mark: Mark,
    ) -> Option<(u64, Vec<(TopicKey, Position)>)> {
        let positions = self.marked.take_if(|_| mark == self.last_mark)?;
        self.outcomes.confirm_mark();
        Some((std::mem::take(&mut self.marked_messages), positions))
    }

    /// Applies a confirmation topic by topic, and returns the positions that it acknowledges.
    pub(in crate::proto) fn confirm_partly<'a>(
        &mut self,
        confirmation: &PartialConfirmation,
        topic: impl Fn(TopicKey) -> &'a TopicState,
    ) -> Vec<(TopicKey, Position)> {
        let marked = self.marked.take_if(|_| confirmation.mark == self.last_mark.get());
        if marked.is_some() {
            self.outcomes.confirm_mark(); // An outcome waits for no listener.
        }
        for (key, position) in marked.into_iter().flatten() {
            if let Some(reader) = self.readers.iter_mut().find(|reader| reader.topic == key) {
                reader.owed.push(self.last_mark, position);
            }
        }
        let expects_another = self.marked.is_some() || self.unmarked || self.is_lent();
        let mut positions = Vec::new();
        for reader in &mut self.readers {
            let topic = topic(reader.topic);
            let position = reader.owed.confirm(confirmation.mark_of(&topic.name));
            positions.extend(position.map(|position| (reader.topic, position)));
            // A post may come late. Only a further confirmation would end its pause.
            let may_pause = expects_another || !reader.owed.is_empty();
            reader.set_paused(may_pause && confirmation.pauses(&topic.name), topic);
        }
        positions
    }

    /// Takes the number of messages before the last mark, once the client has confirmed it for all topics.
    pub(in crate::proto) fn take_confirmed_count(&mut self) -> Option<u64> {
        let is_confirmed = self.marked_messages > 0 && !self.awaits(self.last_mark);
        is_confirmed.then(|| std::mem::take(&mut self.marked_messages))
    }

    /// Pauses exactly the readers of `paused`.
    pub(in crate::proto) fn set_paused<'a>(
        &mut self,
        paused: &[TopicName],
        topic: impl Fn(TopicKey) -> &'a TopicState,
    ) {
        for reader in &mut self.readers {
            let topic = topic(reader.topic);
            reader.set_paused(paused.contains(&topic.name), topic);
        }
    }

    /// Returns whether any reader is paused, or owes a mark.
    pub(in crate::proto) fn has_topics_left_out(&self) -> bool {
        self.readers.iter().any(|reader| reader.is_paused || !reader.owed.is_empty())
    }

    /// Returns whether `mark` is the last one, and is not confirmed for all topics.
    pub(in crate::proto) fn awaits(&self, mark: Mark) -> bool {
        (self.marked.is_some() || self.has_topics_left_out()) && mark == self.last_mark
    }

    /// Returns the positions that can be acknowledged without a mark: the client has confirmed
    /// everything handed out, and the messages skipped since were for other sessions. The list is
    /// empty if something is still unconfirmed.
    pub(in crate::proto) fn skip(&mut self) -> Vec<(TopicKey, Position)> {
        if self.marked.is_none() && !self.unmarked && std::mem::take(&mut self.skipped) {
            self.outcomes.mark();
            self.outcomes.confirm_mark();
            let confirmed = self.readers.iter().filter(|reader| reader.owed.is_empty());
            confirmed.map(|reader| (reader.topic, reader.log.given.clone())).collect()
        } else {
            Vec::new()
        }
    }

    /// Treats the last batch as skipped, because none of it turned out to be for the client. Returns the
    /// positions that can now be acknowledged without a mark.
    pub(in crate::proto) fn forgo(&mut self) -> Vec<(TopicKey, Position)> {
        (self.unmarked, self.skipped) = (self.had_unmarked_items, true);
        self.skip()
    }

    /// Returns, for each topic, the position up to which messages were handed to the transport.
    fn sent(&self) -> Vec<(TopicKey, Position)> {
        self.readers.iter().map(|reader| (reader.topic, reader.log.given.clone())).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{NodeId, Seq},
        proto::Stamp,
    };

    #[test]
    fn an_old_mark_confirms_nothing_in_a_new_topic_with_a_reused_key() {
        let stamp = Stamp::new(crate::id::Epoch::default(), NodeId::from_bits(1), Seq::FIRST);
        let member = Membership::new(stamp, Position::new());
        let mut attachment = Attachment::new(SessionId::from_bits(1), ConnectionClaim::default());
        attachment.follow(TopicKey(0), &member);
        attachment.follow(TopicKey(1), &member);
        attachment.unmarked = true;
        let mark = attachment.mark().unwrap();
        attachment.unfollow(TopicKey(0));
        attachment.follow(TopicKey(0), &member);
        assert_eq!(attachment.confirm(mark), Some((0, vec![(TopicKey(1), Position::new())])));
    }
}
