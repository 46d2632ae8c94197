//! The live end of a busy topic: its newest messages, and the readers that keep up with them.
//!
//! The core [lends](crate::proto::Core::lend) such readers to a [`LiveTopic`], and
//! [supplies](crate::proto::Core::supply) it with each new message. The readers then read without the core, so a driver
//! can give each live topic its own lock. The core learns what a reader has read when it [takes it
//! back](crate::proto::Core::take_back).
//!
//! Only the usual case is decided here: a reader gets the next messages, which are all for it. In any other
//! case, [`read`](LiveTopic::read) refuses, and the core decides.
//!
//! A *loan* is one reader's stay in a live topic. The *driver* is the code that calls the core: the hub, or a
//! simulation.
//!
//! # Invariants
//!
//! 1. `messages` is the part of the topic's log from the start of the oldest loan to the end. So it keeps no
//!    message that the log has dropped.
//! 2. A reader that has read all messages is in `waiting`. A reader with unread messages was woken for them.

use std::{
    collections::{BTreeMap, VecDeque, btree_map, vec_deque::Iter},
    mem,
    sync::Arc,
    time::{Duration, Instant},
};

use slab::Slab;

use crate::{
    id::SessionId,
    proto::{AttachmentKey, Batch, Budget, Cursor, Entry, Mark, Position, TopicKey, TopicLog},
};

/// The most messages that a reader reads in one loan. This bounds the time that the core needs to record them.
const MAX_READ: usize = 64;

/// The most messages that are kept. Beyond that a reader is far behind, and all loans end.
const MAX_KEPT: usize = 4 * MAX_READ;

/// How old a message may be when it is read here. The flight recorder shows it as given when it was supplied, so
/// this bounds the error of that time.
const MAX_AGE: Duration = Duration::from_millis(100);

/// A reader's place in a [`LiveTopic`]. It is harmless to use after the loan has ended.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Loan {
    key: AttachmentKey,
    place: usize,
}

/// The newest messages of a topic, and the readers that were lent to it. `W` is what the driver needs to wake
/// a reader.
#[derive(Debug)]
pub struct LiveTopic<W> {
    pub(in crate::proto) topic: TopicKey,
    /// True if a reader may be delaying its confirmations. Only the core can ask it to confirm now.
    pub(in crate::proto) has_delaying_reader: bool,
    messages: VecDeque<LiveMessage>,
    /// The place of the first message in the topic's log.
    start: Cursor,
    readers: Slab<(LentReader, W)>,
    /// How many loans have started at each place.
    loan_counts_by_start: BTreeMap<Cursor, usize>,
    waiting: Vec<W>,
    /// Every reader was given everything before this position. So none has a gap if the log loses no more.
    received_by_all: Position,
    /// No reader had anything after this position when its loan began. So none has a later message already.
    received_by_any: Position,
    /// How many messages the readers have read in their present loans.
    unrecorded_reads: u64,
}

/// A message in a live topic.
#[derive(Debug)]
pub(in crate::proto) struct LiveMessage {
    pub(in crate::proto) entry: Arc<Entry>,
    pub(in crate::proto) at: Instant,
    /// The same time, as the flight recorder keeps it.
    pub(in crate::proto) micros: u64,
}

/// The reader of one attachment, while it is lent.
#[derive(Clone, Copy, Debug)]
pub(in crate::proto) struct LentReader {
    pub(in crate::proto) key: AttachmentKey,
    pub(in crate::proto) session: SessionId,
    /// The attachment's last mark before the loan.
    pub(in crate::proto) mark: Mark,
    pub(in crate::proto) from: Cursor,
    pub(in crate::proto) next: Cursor,
    pub(in crate::proto) is_interrupted: bool,
}

impl<W: Clone> LiveTopic<W> {
    /// Creates the live end of a topic, without readers.
    pub fn new(topic: TopicKey) -> Self {
        Self {
            topic,
            has_delaying_reader: false,
            messages: VecDeque::new(),
            start: Cursor::default(),
            readers: Slab::new(),
            loan_counts_by_start: BTreeMap::new(),
            waiting: Vec::new(),
            received_by_all: Position::new(),
            received_by_any: Position::new(),
            unrecorded_reads: 0,
        }
    }

    /// Puts a reader's new messages, if there are any, into an empty batch. The reader then waits, and
    /// [`supply`](crate::proto::Core::supply) wakes it.
    ///
    /// Returns false if the core must decide, as when a message is for other recipients, does not fit into the batch,
    /// or is older than 100 ms. The driver then [takes the reader back](crate::proto::Core::take_back), and reads
    /// from the core.
    pub fn read(&mut self, loan: Loan, mut left: Budget, now: Instant, batch: &mut Batch) -> bool {
        let end = self.end();
        let Some((reader, waiter)) = self.readers.get_mut(loan.place) else { return false };
        if reader.key != loan.key || reader.is_interrupted || end.since(reader.from) > MAX_READ {
            return false;
        }
        let unread = self.messages.range(reader.next.since(self.start)..);
        let is_fast_path = unread.clone().all(|LiveMessage { entry, at, .. }| {
            left.spend(entry);
            left.has_room() && entry.to().include(reader.session) && now <= *at + MAX_AGE
        });
        if !is_fast_path {
            return false;
        }
        (batch.more, batch.is_partial, batch.is_late) = (false, false, false);
        if unread.len() > 0 {
            self.unrecorded_reads += unread.len() as u64;
            batch.entries.extend(unread.map(|recent| Arc::clone(&recent.entry)));
            reader.next = end;
            self.waiting.push(waiter.clone());
        }
        true
    }

    /// Makes the next [`read`](Self::read) of a reader refuse, because the driver has other events for that reader.
    pub fn interrupt(&mut self, loan: Loan) {
        if let Some((reader, _)) = self.readers.get_mut(loan.place) {
            reader.is_interrupted |= reader.key == loan.key;
        }
    }

    /// Returns the topic whose live end this is.
    pub fn topic(&self) -> TopicKey {
        self.topic
    }

    /// Returns when the message that is `back` places before the newest was supplied.
    pub fn supplied_at(&self, back: usize) -> Option<Instant> {
        self.messages.iter().nth_back(back).map(|recent| recent.at)
    }

    /// Returns how many messages were read here that the core has not counted yet.
    pub fn unrecorded(&self) -> u64 {
        self.unrecorded_reads
    }

    /// Returns whether there is no reader. The driver can then drop this.
    pub fn is_empty(&self) -> bool {
        self.loan_counts_by_start.is_empty()
    }

    /// Returns all present loans.
    pub fn loans(&self) -> Vec<Loan> {
        self.readers.iter().map(|(place, (reader, _))| Loan { key: reader.key, place }).collect()
    }

    /// Adds a reader whose client has all messages before `sent`, and returns its loan. `waiter` wakes the client when
    /// a message arrives. Returns `None` if there are other readers, and this one is not at the end of their messages.
    pub(in crate::proto) fn admit(
        &mut self,
        reader: LentReader,
        sent: &Position,
        waiter: W,
    ) -> Option<Loan> {
        if self.is_empty() {
            (self.start, self.received_by_all) = (reader.from, sent.clone());
        } else if reader.from != self.end() {
            return None;
        }
        self.received_by_all.meet(sent);
        self.received_by_any.merge(sent);
        *self.loan_counts_by_start.entry(reader.from).or_default() += 1;
        self.waiting.push(waiter.clone());
        let place = self.readers.insert((reader, waiter));
        Some(Loan { key: reader.key, place })
    }

    /// [Interrupts](Self::interrupt) a loan, and removes the messages that its reader has read from `batch`.
    pub fn finish(&mut self, loan: Loan, batch: &mut Batch) {
        self.interrupt(loan);
        if let Some((_, read)) = self.progress(loan) {
            let read: std::collections::BTreeSet<_> =
                read.map(|supplied| supplied.entry.id()).collect();
            batch.entries.retain(|entry| !read.contains(&entry.id()));
        }
    }

    /// Returns the reader of a loan that has not ended, and the messages that it has read.
    pub(in crate::proto) fn progress(
        &self,
        loan: Loan,
    ) -> Option<(LentReader, Iter<'_, LiveMessage>)> {
        let (reader, _) = self.readers.get(loan.place)?;
        let read = reader.from.since(self.start)..reader.next.since(self.start);
        (reader.key == loan.key).then(|| (*reader, self.messages.range(read)))
    }

    /// Removes a reader, and the messages that were kept only for it.
    pub(in crate::proto) fn dismiss(&mut self, loan: Loan) {
        if self.readers.get(loan.place).is_none_or(|(reader, _)| reader.key != loan.key) {
            return;
        }
        let (reader, _) = self.readers.remove(loan.place);
        self.unrecorded_reads -= reader.next.since(reader.from) as u64;
        if let btree_map::Entry::Occupied(mut loans) = self.loan_counts_by_start.entry(reader.from)
        {
            *loans.get_mut() -= 1;
            if *loans.get() == 0 {
                loans.remove();
            }
        }
        let Some((&start, _)) = self.loan_counts_by_start.first_key_value() else {
            return *self = Self::new(self.topic);
        };
        for LiveMessage { entry, .. } in self.messages.drain(..start.since(self.start)) {
            self.received_by_all.advance(entry.id().origin, entry.id().seq.next());
        }
        self.start = start;
    }

    /// Returns whether the new messages of `log` are the usual case: no reader lacks a lost message, is far
    /// behind, or has one of the new messages already.
    pub(in crate::proto) fn can_append(&self, log: &TopicLog) -> bool {
        log.start() <= self.start
            && log.end().since(self.start) <= MAX_KEPT
            && self.received_by_all.includes(log.lost())
            && log.after(self.end()).all(|entry| {
                !entry.is_past
                    && !self.received_by_any.covers(entry.id())
                    && !log.is_repeated(entry)
            })
    }

    /// Adds the new messages of `log`. Returns whether there were any.
    pub(in crate::proto) fn append(&mut self, log: &TopicLog, at: Instant, micros: u64) -> bool {
        let end = self.end();
        let new = log.after(end).map(|entry| LiveMessage { entry: Arc::clone(entry), at, micros });
        self.messages.extend(new);
        self.end() > end
    }

    /// Takes the readers that wait. This may include some whose loans have ended.
    pub(in crate::proto) fn take_waiting(&mut self) -> Vec<W> {
        let room = Vec::with_capacity(self.waiting.len());
        mem::replace(&mut self.waiting, room)
    }

    fn end(&self) -> Cursor {
        self.start.plus(self.messages.len())
    }
}

#[cfg(test)]
mod tests;
