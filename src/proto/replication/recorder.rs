//! Decides what a node writes to its disk, and tracks how much of that is durable.
//!
//! The recorder treats the disk as a peer that is always a little behind. It gives the disk every
//! operation that this node applies, of every origin, in that order. From time to time it adds a
//! *checkpoint*: a snapshot of everything, after which the older records can be deleted. If the
//! disk falls too far behind, the recorder drops the waiting records and takes a checkpoint
//! instead, as a peer gets a snapshot. So memory is bounded, however slow the disk is.
//!
//! ```text
//!                        poll, which takes a checkpoint
//!      +---------> Gap -------------------------------------> Checkpointing
//!      |             ^                                           |
//!      |             | too much waits                            | checkpoint stored
//!   too much waits   |                                           v
//!      |             +---------------------------------------  Complete
//! ```
//!
//! If the disk fails, the recorder is suspended: it has a gap, and hands out nothing until the disk
//! is tried again.
//!
//! # Invariants
//!
//! 1. The records that were handed out and those that wait have no gap in any origin since the last
//!    checkpoint. While `has_gap` is true, no record waits.
//! 2. `durable` covers only operations that the disk has reported as stored.
//! 3. The waiting records never take more than `MAX_WAITING_BYTES`.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::snapshot::Snapshot;
use crate::{
    id::Seq,
    proto::{TopicKey, wire::Encoded},
};

/// How much may wait for the disk, in bytes. At the limit, the waiting records are dropped and a
/// checkpoint is taken. A message that must be on disk waits longer then.
pub(in crate::proto) const MAX_WAITING_BYTES: usize = 64 << 20;

/// How many bytes are stored after a checkpoint before the next one is taken. The threshold is
/// twice the size of the last checkpoint if that is larger.
const CHECKPOINT_EVERY_BYTES: u64 = 64 << 20;

/// How long acknowledgements are collected before they are stored. If a whole cluster is killed, it
/// delivers again what its clients acknowledged during the last interval.
const PROGRESS_EVERY: Duration = Duration::from_millis(200);

/// A batch of writes for the disk.
#[derive(Debug)]
#[non_exhaustive]
pub struct Work {
    /// Records of what happened, in order. They follow the records stored last, and precede the
    /// checkpoint.
    pub records: Vec<Encoded>,
    /// A snapshot of everything that this node knows, including `records`. It is written
    /// concurrently with later records.
    pub checkpoint: Option<Snapshot>,
    /// True if the checkpoint has something that the earlier records lack.
    pub has_gap: bool,
    /// The point that is durable once the records are stored.
    pub up_to: Recorded,
}

/// A point in the sequence of everything that happened on a node. The default is its start.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Recorded {
    /// The end of this node's own journal.
    pub(in crate::proto) journal: Seq,
    /// How many changes had been recorded up to this point, from all journals.
    pub(in crate::proto) count: u64,
}

impl Recorded {
    fn max(self, other: Self) -> Self {
        if other.count > self.count { other } else { self }
    }
}

/// The records that wait for the disk, and the state of the disk.
#[derive(Debug, Default)]
pub(in crate::proto) struct Recorder {
    waiting: Vec<Encoded>,
    waiting_bytes: usize,
    /// True if records were dropped since the last checkpoint was taken.
    has_gap: bool,
    /// True until the first checkpoint is taken. What the store had before may not be synced.
    is_new: bool,
    is_checkpoint_wanted: bool,
    /// True if the disk has failed and is not being retried yet.
    is_suspended: bool,
    checkpoint: Option<OpenCheckpoint>,
    /// How many bytes were handed out since the last checkpoint was taken.
    recorded_bytes: u64,
    /// The size of the last stored checkpoint, in bytes.
    checkpoint_bytes: u64,
    /// How many changes have been recorded: operations, reports, and changes that only a checkpoint can store.
    change_count: u64,
    durable: Recorded,
    /// The topics whose acknowledgements must be stored.
    changed_topics: BTreeSet<TopicKey>,
    /// The topics whose acknowledgements are due, and that the last poll has left over.
    due_topics: Vec<TopicKey>,
    next_progress_at: Option<Instant>,
}

/// A checkpoint that is being stored.
#[derive(Clone, Copy, Debug)]
struct OpenCheckpoint {
    /// True if the records before the checkpoint have a gap, which it closes.
    closes_gap: bool,
    /// The point that is durable once the checkpoint is stored.
    up_to: Recorded,
}

impl Recorder {
    pub(in crate::proto) fn new() -> Self {
        Self { is_new: true, ..Self::default() }
    }

    /// Queues a record for the disk. If more than `MAX_WAITING_BYTES` are waiting, recording is interrupted
    /// (`has_gap`): records are then only counted, until the next checkpoint saves the whole state.
    pub(in crate::proto) fn push(&mut self, record: Encoded) {
        self.change_count += 1;
        if self.has_gap {
            return; // The next checkpoint will contain it.
        }
        self.waiting_bytes += record.cost();
        self.waiting.push(record);
        if self.waiting_bytes > MAX_WAITING_BYTES {
            self.interrupt();
        }
        self.check();
    }

    /// Drops the waiting records and requests a checkpoint, for a change that no record describes.
    pub(in crate::proto) fn interrupt(&mut self) {
        self.change_count += 1;
        self.has_gap = true;
        (self.waiting, self.waiting_bytes) = (Vec::new(), 0);
    }

    pub(in crate::proto) fn request_checkpoint(&mut self) {
        self.is_checkpoint_wanted = true;
    }

    /// Notes that the disk has failed. Nothing counts as durable, and no work is handed out until `resume`.
    pub(in crate::proto) fn suspend(&mut self) {
        self.interrupt();
        self.is_suspended = true;
        self.checkpoint = None;
        self.durable = Recorded::default();
        self.changed_topics.clear();
    }

    /// Tries the disk again, beginning with a checkpoint.
    pub(in crate::proto) fn resume(&mut self) {
        self.is_suspended = false;
    }

    /// Notes that sessions have acknowledged more of a topic.
    pub(in crate::proto) fn note_progress(&mut self, topic: TopicKey) {
        self.changed_topics.insert(topic);
    }

    /// Takes up to `at_most` topics whose changed read positions must be stored now. Changed topics become due
    /// together, every `PROGRESS_EVERY`, and wait in `due_topics` until they are taken. The final call (`is_last`)
    /// takes all. Returns none while recording is interrupted until the next checkpoint (`has_gap`).
    pub(in crate::proto) fn poll_progress(
        &mut self,
        is_last: bool,
        at_most: usize,
        now: Instant,
    ) -> Vec<TopicKey> {
        if self.has_gap {
            return Vec::new();
        }
        let is_due =
            self.due_topics.is_empty() && self.next_progress_at.is_none_or(|due| due <= now);
        if (is_due || is_last) && !self.changed_topics.is_empty() {
            self.next_progress_at = Some(now + PROGRESS_EVERY);
            self.due_topics.extend(std::mem::take(&mut self.changed_topics));
        }
        let kept = if is_last { 0 } else { self.due_topics.len().saturating_sub(at_most) };
        self.due_topics.split_off(kept)
    }

    /// Returns whether there is something to store.
    pub(in crate::proto) fn has_work(&self) -> bool {
        !self.is_suspended && (!self.waiting.is_empty() || self.is_checkpoint_due())
    }

    /// Takes the next records to write, and a checkpoint if one is due. `journal` is the end of this node's journal,
    /// and `checkpoint` makes a checkpoint.
    pub(in crate::proto) fn poll(
        &mut self,
        journal: Seq,
        checkpoint: impl FnOnce() -> Snapshot,
    ) -> Option<Work> {
        if !self.has_work() {
            return None;
        }
        let is_checkpoint_due = self.is_checkpoint_due();
        let records = std::mem::take(&mut self.waiting);
        self.waiting_bytes = 0;
        self.recorded_bytes += records.iter().map(|record| record.len() as u64).sum::<u64>();
        // If later records were dropped (`has_gap`), storing these makes nothing durable. Only the next
        // checkpoint does.
        let current = Recorded { journal, count: self.change_count };
        let has_gap = self.has_gap;
        let closes_gap = has_gap || self.is_new;
        let up_to = if closes_gap { Recorded::default() } else { current };
        let checkpoint = is_checkpoint_due.then(|| {
            self.has_gap = false;
            self.is_new = false;
            self.is_checkpoint_wanted = false;
            self.checkpoint = Some(OpenCheckpoint { closes_gap, up_to: current });
            self.recorded_bytes = 0;
            self.changed_topics.clear();
            checkpoint()
        });
        self.check();
        Some(Work { records, checkpoint, has_gap, up_to })
    }

    /// Records that the records of a [`Work`] are on the disk, so that everything before `up_to` is durable. If earlier
    /// records were dropped, they become durable only with the checkpoint that closes that gap. Does nothing while the
    /// store is suspended.
    pub(in crate::proto) fn handle_stored(&mut self, up_to: Recorded) {
        if self.is_suspended {
            return;
        }
        match &mut self.checkpoint {
            Some(OpenCheckpoint { closes_gap: true, up_to: then }) => *then = up_to.max(*then),
            _ => self.durable = up_to.max(self.durable),
        }
    }

    /// Notes that the checkpoint is on the disk, with its size in bytes.
    pub(in crate::proto) fn handle_checkpointed(&mut self, bytes: u64) {
        if let Some(OpenCheckpoint { up_to, .. }) = self.checkpoint.take() {
            self.durable = up_to.max(self.durable);
            self.checkpoint_bytes = bytes;
        }
    }

    /// Returns the point up to which everything is on the disk.
    pub(in crate::proto) fn durable(&self) -> Recorded {
        self.durable
    }

    pub(in crate::proto) fn change_count(&self) -> u64 {
        self.change_count
    }

    /// Returns whether nothing becomes durable before a checkpoint does.
    pub(in crate::proto) fn awaits_checkpoint(&self) -> bool {
        self.has_gap || self.is_new || self.checkpoint.is_some_and(|open| open.closes_gap)
    }

    /// Returns whether no record is queued or being written.
    pub(in crate::proto) fn is_idle(&self) -> bool {
        let is_stored = self.checkpoint.is_none() && self.durable.count == self.change_count;
        self.is_suspended || (!self.has_work() && is_stored)
    }

    fn is_checkpoint_due(&self) -> bool {
        let every = CHECKPOINT_EVERY_BYTES.max(2 * self.checkpoint_bytes);
        let is_wanted = self.has_gap || self.is_new || self.is_checkpoint_wanted;
        self.checkpoint.is_none() && (is_wanted || self.recorded_bytes >= every)
    }

    fn check(&self) {
        debug_assert!(self.waiting_bytes <= MAX_WAITING_BYTES);
        debug_assert!(!self.has_gap || self.waiting.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{MessageId, NodeId},
        message::Message,
        proto::{LogLimits, Op, Position, Recipients, Replica},
    };

    const LARGE: usize = 1 << 20;

    fn record(seq: u64, bytes: usize) -> Encoded {
        let op = Op::Published {
            topic: crate::id::TopicName::parse("/a").unwrap(),
            to: Recipients::Everyone,
            message: Message::binary(vec![0; bytes]),
            cause: None,
        };
        Encoded::op(MessageId::new(NodeId::from_bits(1), Seq::new(seq)), &op)
    }

    /// Makes a snapshot of a new node, which has one part.
    fn snapshot() -> Snapshot {
        let replica = Replica::new(NodeId::from_bits(1), LogLimits::default());
        Snapshot::new(&replica, 1, &Position::new(), None)
    }

    fn seq(number: u64) -> Seq {
        Seq::new(number)
    }

    /// Creates a recorder whose first checkpoint is stored.
    fn whole() -> Recorder {
        let mut recorder = Recorder::new();
        let work = recorder.poll(Seq::FIRST, snapshot).unwrap();
        assert!(work.checkpoint.is_some() && work.records.is_empty());
        recorder.handle_checkpointed(100);
        recorder
    }

    #[test]
    fn only_stored_records_are_durable() {
        let mut recorder = whole();
        recorder.push(record(0, 10));
        let work = recorder.poll(seq(1), snapshot).unwrap();
        recorder.push(record(1, 10));
        assert_eq!((work.records.len(), recorder.durable().journal), (1, seq(0)));
        recorder.handle_stored(work.up_to);
        assert_eq!(recorder.durable().journal, seq(1));
        assert!(!recorder.is_idle());
    }

    #[test]
    fn nothing_is_durable_before_the_first_checkpoint_is() {
        let mut recorder = Recorder::new();
        recorder.push(record(0, 10));
        let work = recorder.poll(seq(1), snapshot).unwrap();
        recorder.handle_stored(work.up_to);
        recorder.push(record(1, 10));
        let work = recorder.poll(seq(2), snapshot).unwrap();
        assert_eq!((work.records.len(), work.checkpoint.is_none()), (1, true));
        recorder.handle_stored(work.up_to);
        assert_eq!(recorder.durable().journal, seq(0), "only the checkpoint has the first record");
        recorder.handle_checkpointed(100);
        assert_eq!(recorder.durable().journal, seq(2));
        assert!(recorder.is_idle());
    }

    #[test]
    fn a_disk_that_is_far_behind_gets_a_checkpoint_instead() {
        let mut recorder = whole();
        for number in 0..100 {
            recorder.push(record(number, LARGE)); // The disk takes none of it.
        }
        assert!(recorder.waiting.is_empty());
        let work = recorder.poll(seq(100), snapshot).unwrap();
        assert_eq!((work.records.len(), work.checkpoint.is_some()), (0, true));
        recorder.push(record(100, 10));
        let work = recorder.poll(seq(101), snapshot).unwrap();
        recorder.handle_stored(work.up_to);
        assert_eq!(recorder.durable().journal, seq(0), "there is a gap before it");
        recorder.handle_checkpointed(100);
        assert_eq!(recorder.durable().journal, seq(101));
    }

    #[test]
    fn records_dropped_during_a_checkpoint_are_durable_after_the_next_one() {
        let mut recorder = Recorder::new();
        recorder.poll(Seq::FIRST, snapshot).unwrap();
        recorder.interrupt();
        recorder.push(record(0, 10));
        assert!(recorder.poll(seq(1), snapshot).is_none(), "one checkpoint at a time");
        recorder.handle_checkpointed(100);
        assert_eq!(recorder.durable().journal, seq(0));
        assert!(recorder.poll(seq(1), snapshot).unwrap().checkpoint.is_some());
        recorder.handle_checkpointed(100);
        assert_eq!(recorder.durable().journal, seq(1));
    }

    #[test]
    fn a_checkpoint_is_taken_when_much_was_stored_since_the_last() {
        let mut recorder = whole();
        let mut checkpoints = 0;
        for number in 0..200 {
            recorder.push(record(number, LARGE));
            let work = recorder.poll(seq(number + 1), snapshot).unwrap();
            recorder.handle_stored(work.up_to);
            assert_eq!(recorder.durable().journal, seq(number + 1), "a checkpoint delays nothing");
            if work.checkpoint.is_some() {
                checkpoints += 1;
                recorder.handle_checkpointed(40 << 20);
            }
        }
        assert_eq!(checkpoints, 2, "after 64 MiB, and after twice 40 MiB");
    }
}
