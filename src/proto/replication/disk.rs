//! A node's optional disk: the records that wait to be written, how much is durable, and whether the disk has failed.

use std::time::{Duration, Instant};

use super::{recorder::Recorder, saves::Saves, snapshot::Snapshot, uptime::Uptime};
use crate::{
    id::{NodeId, Seq},
    proto::{
        Position, Recorded, Replica, Tick, TopicKey, Work, progress::Report, time::Calendar,
        wire::Encoded,
    },
};

/// The disk of a node. The default is no disk, which drops all records.
#[derive(Debug, Default)]
pub(crate) struct Disk {
    recorder: Option<Recorder>,
    /// How far this node's own journal is stored. `None` without a working disk.
    durable: Option<Seq>,
    /// True while a write takes so long that the disk counts as failed.
    is_stalled: bool,
    checkpoints_made: u64,
    renewal: Renewal,
    saves: Saves,
    /// How long the cluster has run. A node without a disk counts this too, for the disks of its peers.
    pub(in crate::proto) uptime: Uptime,
}

impl Disk {
    /// Creates a disk on which nothing is durable yet.
    pub(crate) fn new() -> Self {
        Self { recorder: Some(Recorder::new()), durable: Some(Seq::FIRST), ..Self::default() }
    }

    /// Returns whether the node has a disk, working or not.
    pub(crate) fn is_there(&self) -> bool {
        self.recorder.is_some()
    }

    /// Returns how far this node's own journal is stored, if the disk works.
    pub(crate) fn durable(&self) -> Option<Seq> {
        self.durable.filter(|_| !self.is_stalled)
    }

    /// Returns how far a peer's journal is stored. Returns `None` if that peer must not wait for this disk, because it does
    /// not work, or is catching up by a checkpoint.
    pub(crate) fn saved_of(&self, peer: NodeId) -> Option<Seq> {
        let is_current = self.durable().is_some() && !self.recorder.as_ref()?.awaits_checkpoint();
        is_current.then(|| self.saves.get(peer))
    }

    /// Returns whether the node has a disk that does not work.
    pub(crate) fn has_failed(&self) -> bool {
        self.is_there() && self.durable().is_none()
    }

    /// Returns whether the disk has this operation of the node's own journal.
    pub(crate) fn has(&self, seq: Seq) -> bool {
        self.durable.is_some_and(|durable| seq < durable)
    }

    pub(crate) fn has_work(&self) -> bool {
        self.recorder.as_ref().is_some_and(Recorder::has_work)
    }

    /// Returns whether no record is queued or being written.
    pub(crate) fn is_idle(&self) -> bool {
        self.recorder.as_ref().is_none_or(Recorder::is_idle)
    }

    /// Takes the next records to write, and a checkpoint if one is due: a snapshot of everything, which replaces the
    /// older records. `journal` is the end of this node's journal. Returns `None` without a store, or without work.
    pub(crate) fn poll_work(
        &mut self,
        replica: &Replica,
        journal: Seq,
        now: Option<Instant>,
    ) -> Option<Work> {
        let recorder = self.recorder.as_mut()?;
        let work = recorder.poll(journal, || {
            self.checkpoints_made += 1;
            self.uptime.handle_checkpoint(now);
            let nothing_stored = Position::new(); // A checkpoint leaves out no message.
            Snapshot::new(replica, self.checkpoints_made, &nothing_stored, now)
        })?;
        self.saves.handle_write(recorder.change_count(), replica.applied());
        Some(work)
    }

    /// Notes that records are stored. This never marks a failed disk as working again.
    pub(crate) fn handle_stored(&mut self, up_to: Recorded) {
        if let Some(recorder) = &mut self.recorder {
            recorder.handle_stored(up_to);
            self.saves.handle_durable(recorder.durable().count);
            self.durable = self.durable.map(|before| recorder.durable().journal.max(before));
        }
    }

    /// Notes that a checkpoint of this many bytes is stored. A disk that had failed works again then.
    pub(crate) fn handle_checkpointed(&mut self, bytes: u64, now: Instant) {
        if let Some(recorder) = &mut self.recorder {
            self.renewal.handle_checkpointed(now);
            recorder.handle_checkpointed(bytes);
            self.saves.handle_durable(recorder.durable().count);
            self.durable = self.durable.max(Some(recorder.durable().journal));
        }
    }

    pub(crate) fn handle_failed(&mut self) {
        self.durable = None;
        self.saves = Saves::default();
        if let Some(recorder) = &mut self.recorder {
            recorder.suspend();
        }
    }

    /// Sets whether a write takes too long. A stalled disk counts as failed, but keeps its records: its write may still
    /// succeed.
    pub(crate) fn set_stalled(&mut self, is_stalled: bool) {
        self.is_stalled = is_stalled;
    }

    /// Tries a failed disk again, beginning with a checkpoint.
    pub(crate) fn retry(&mut self) {
        if let Some(recorder) = &mut self.recorder {
            recorder.resume();
        }
    }

    /// Queues an applied operation, or the change of a doubt, for the disk.
    pub(crate) fn record(&mut self, op: &Encoded) {
        if let Some(recorder) = &mut self.recorder {
            recorder.push(op.clone());
        }
    }

    /// Queues a tick, a record of the running time and the time of day, for the disk. Does nothing without a store, or
    /// if the last tick is at most `pause` old.
    pub(in crate::proto) fn record_time(
        &mut self,
        pause: Duration,
        calendar: &Calendar,
        now: Instant,
    ) {
        if let Some(recorder) = &mut self.recorder
            && let Some(tick) = self.uptime.poll_store(pause, now)
        {
            recorder.push(Encoded::tick(&Tick { today: calendar.at(now), ..tick }));
        }
    }

    /// Requests a new checkpoint. Records become durable meanwhile, as before.
    pub(crate) fn request_checkpoint(&mut self) {
        if let Some(recorder) = &mut self.recorder {
            recorder.request_checkpoint();
        }
    }

    /// Requests a checkpoint if the last one is too old.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if self.renewal.take_due(now) {
            self.request_checkpoint();
        }
    }

    pub(crate) fn poll_timeout(&self) -> Option<Instant> {
        self.renewal.due
    }

    /// Notes that this node has learned something that no operation contains. Nothing later is durable before the next
    /// checkpoint is.
    pub(crate) fn note_unrecorded_change(&mut self) {
        if let Some(recorder) = &mut self.recorder {
            recorder.interrupt();
        }
    }

    /// Notes that sessions have acknowledged more of a topic, which is stored later.
    pub(crate) fn note_progress(&mut self, topic: TopicKey) {
        if let Some(recorder) = &mut self.recorder {
            recorder.note_progress(topic);
        }
    }

    /// Queues the read positions of all nodes' sessions for the disk, if that is due.
    ///
    /// One call covers up to `at_most` topics. The final call before the node stops (`is_last`) covers all that have
    /// changed.
    pub(crate) fn record_progress(
        &mut self,
        replica: &Replica,
        is_last: bool,
        at_most: usize,
        now: Instant,
    ) {
        let Some(recorder) = &mut self.recorder else {
            return;
        };
        for key in recorder.poll_progress(is_last, at_most, now) {
            if let Some(topic) = replica.topics().try_get(key) {
                let known = replica.known().clone();
                let all = topic.members.iter().map(|(&id, member)| (id, &member.acknowledged));
                if let Some(report) = Report::of(known, topic.name.clone(), all) {
                    recorder.push(Encoded::report(&report));
                }
            }
        }
    }
}

/// When the next checkpoint is due, however little was recorded. A removed value has left the disk after two of them.
#[derive(Debug, Default)]
struct Renewal {
    due: Option<Instant>,
    has_renewed: bool,
}

impl Renewal {
    /// The checkpoint at a node's start has the events that it has replayed. They are trimmed by this time.
    const FIRST_AFTER: Duration = Duration::from_mins(15);
    const EVERY: Duration = Duration::from_hours(8);

    fn handle_checkpointed(&mut self, now: Instant) {
        let pause = if self.has_renewed { Self::EVERY } else { Self::FIRST_AFTER };
        self.due.get_or_insert(now + pause);
    }

    fn take_due(&mut self, now: Instant) -> bool {
        let is_due = self.due.take_if(|due| *due <= now).is_some();
        self.has_renewed |= is_due;
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{
        LogLimits,
        testing::{node, start},
    };

    #[test]
    fn a_failed_disk_works_again_only_once_it_has_a_new_checkpoint() {
        let (mut disk, replica) = (Disk::new(), Replica::new(node(1), LogLimits::default()));
        let work = disk.poll_work(&replica, Seq::new(3), None).unwrap();
        disk.handle_checkpointed(1, start());
        assert!(disk.has(Seq::new(2)) && !disk.has(Seq::new(3)));
        disk.handle_failed();
        disk.handle_stored(work.up_to);
        assert!(disk.durable().is_none() && !disk.has_work());
        disk.retry();
        assert!(disk.poll_work(&replica, Seq::new(5), None).unwrap().checkpoint.is_some());
        assert_eq!(disk.durable(), None);
        disk.handle_checkpointed(1, start());
        assert_eq!(disk.durable(), Some(Seq::new(5)));
    }
}
