//! The disk: what is stored there, and what is loaded from it when the node starts.
//!
//! A node that starts on the directory of an earlier one is a new node, which knows what the earlier one did
//! and heard. The journals in the directory are those of nodes that membership does not know. So these nodes
//! count as dead after a while, and their sessions are adopted, as after any other death.

use std::time::{Duration, Instant};

use super::Core;
use crate::{
    id::{MessageId, Seq},
    proto::{
        Op, Position, Recorded, Work,
        condition::sync_state::Awaited,
        progress::Report,
        replication::disk::Disk,
        wire::{Frame, SnapshotPart},
    },
};

impl Core {
    /// Loads a stored checkpoint from all of its parts, in their order. Must be called before anything else.
    pub fn load_checkpoint(&mut self, parts: Vec<SnapshotPart>, now: Instant) {
        let Some(SnapshotPart::End { view }) = parts.last().cloned() else {
            return; // The store returns only complete checkpoints.
        };
        self.replica.restore(&view, parts, now);
    }

    /// Loads a record that was stored after the checkpoint. Must be called for all records in their order.
    /// Returns false, and changes nothing, if the record depends on an earlier one that is missing.
    pub fn load(&mut self, frame: Frame, now: Instant) -> bool {
        match frame {
            Frame::Operation { id, op, encoded } => {
                // A node's first journal repeats what it did before its first checkpoint.
                if self.replica.applied().covers(id) {
                    return true;
                }
                self.replica.recall(id.origin); // Its retirement, if there was one, came too early.
                let is_next =
                    self.replica.has_room_for(id.origin) && self.try_apply_next(id, op, now);
                if is_next {
                    self.peers.tails.push(id, encoded, &self.limits, now);
                    self.disk.uptime.load_op(id);
                    self.handle_changes(now);
                }
                is_next
            }
            Frame::Report(report) => self.try_load_report(&report, now),
            Frame::Snapshot { part, .. } => {
                self.load_doubt(&part, now);
                true
            }
            Frame::Tick(tick) => {
                // A tick records that time has passed. The idempotency keys age by that time.
                self.replica.keys.skip(tick.elapsed);
                self.disk.uptime.load_tick(tick, self.calendar.at(now));
                true
            }
            _ => true,
        }
    }

    /// Ends the loading of the store, after the last record. Messages, idempotency keys and scheduled messages get the
    /// age that they have reached meanwhile. If the store had any operations, this node counts as behind until it has
    /// caught up with its peers.
    ///
    /// The flight recorder, the sessions' diagnostic history, is told that it is complete only from now on.
    pub fn finish_loading(&mut self, now: Instant) {
        self.audiences.departures.handle_loaded(&self.replica, now + self.limits.presence_grace);
        self.replica.topics_mut().ledger.overflow = None; // The node that wrote the store has warned.
        self.check_doubts(now); // A crash may have cut off the record of a doubt's end.
        self.replica.keys.finish_loading(self.disk.uptime.downtime());
        let replay = self.disk.uptime.finish_loading(now);
        self.age_loaded_messages(now, |id| replay.age_of(id), now);
        self.retire_dead_nodes(now); // A node in a crash loop does not live until its first sweep.
        if *self.replica.known() != Position::new() {
            self.condition.sync.wait_for(Awaited::Peers, now);
        }
        self.set_now(now);
        self.flight_recorder.handle_missed();
        self.schedules.handle_loaded(
            self.replica.records(),
            |id| replay.stored_for(id),
            self.calendar,
            now,
        );
        self.handle_changes(now);
        if self.members.records.is_empty() {
            self.date_loaded_timers(now); // No peer will say whether this node's clock is right.
        }
        self.refresh_condition(now);
    }

    /// Enables storing operations on a disk. No operation counts as durable yet.
    pub fn handle_disk(&mut self) {
        let uptime = std::mem::take(&mut self.disk.uptime);
        self.disk = Disk::new();
        self.disk.uptime = uptime;
        self.refresh_safe_point();
    }

    /// Goes on without a part of the store that no peer has. Repeats the `writes` to maps that have followed it, with their
    /// own numbers, so that they beat nothing newer. Then gives all readers a gap.
    pub fn accept_loss(&mut self, writes: Vec<Op>, now: Instant) {
        for write in writes {
            if let Op::MapWritten { name, number, value, .. } = write {
                self.commit(Op::MapWritten { name, number, value, call: None }, now);
            }
        }
        let topics = self.replica.topics().iter().map(|(_, topic)| &topic.name);
        for topic in Vec::from_iter(topics.filter(|name| !name.is_private()).cloned()) {
            let _ = self.publish_gap(&topic, &self.id.to_string(), now); // A closed topic has no readers.
        }
    }

    /// Notes that the store's files do not lead up to this node's state, because one of them is damaged.
    pub fn handle_damage(&mut self) {
        self.disk.note_unrecorded_change();
    }

    /// Returns whether a linked peer has known the cluster before it met this node, and so can replace a damaged store.
    pub fn has_older_peer(&self) -> bool {
        self.peers.iter().any(|(_, peer)| peer.linked && peer.has_known_others)
    }

    /// Returns what must be stored next, if there is anything.
    pub fn poll_work(&mut self) -> Option<Work> {
        if self.restoring.is_some() {
            return None; // The replica is incomplete.
        }
        let journal = self.replica.applied().get(self.id);
        self.disk.poll_work(&self.replica, journal, self.now)
    }

    /// Notes that the records of a `Work` batch, and all earlier ones, are on the disk.
    pub fn handle_stored(&mut self, up_to: Recorded, now: Instant) {
        self.disk.handle_stored(up_to);
        self.handle_disk_progress(now);
    }

    /// Notes that the checkpoint of a `Work` batch is on the disk, and has this many bytes.
    pub fn handle_checkpointed(&mut self, bytes: u64, now: Instant) {
        self.disk.handle_checkpointed(bytes, now);
        // A checkpoint has no time of day, from which its keys could age.
        self.record_time(Duration::ZERO, now);
        self.handle_disk_changed(now);
    }

    /// Stops or resumes this node's work, after the disk may have failed or recovered.
    fn handle_disk_changed(&mut self, now: Instant) {
        self.refresh_condition(now);
        self.handle_disk_progress(now);
    }

    fn handle_disk_progress(&mut self, now: Instant) {
        self.queues.note_news();
        self.watches.handle_disk(&self.disk);
        self.peers.report_saves(&self.disk);
        self.advance_safe_point(now);
    }

    /// Handles a failure of the disk. Nothing more is stored there, and nothing counts as stored there, until
    /// it has been [tried again](Self::retry_disk) with success.
    pub fn handle_disk_failed(&mut self, now: Instant) {
        self.disk.handle_failed();
        self.handle_disk_changed(now);
    }

    /// Notes whether a write takes too long. Meanwhile, the disk counts as failed.
    pub fn set_disk_stalled(&mut self, is_stalled: bool, now: Instant) {
        self.disk.set_stalled(is_stalled);
        self.handle_disk_changed(now);
    }

    /// Retries a failed disk. The disk counts as working once it has stored a checkpoint.
    pub fn retry_disk(&mut self) {
        self.disk.retry();
    }

    /// Queues all acknowledgements of sessions for the disk at once, as this node may be about to stop.
    pub fn flush_progress(&mut self, now: Instant) {
        self.finish_restorations(now);
        self.record_time(Duration::ZERO, now);
        self.disk.record_progress(&self.replica, true, self.limits.steps_at_once(), now);
    }

    /// Returns the end of the part of this node's journal that is on its disk. Returns `None` if there is no
    /// disk, or if it has failed and does not work again.
    pub fn durable(&self) -> Option<Seq> {
        self.disk.durable()
    }

    /// Returns whether [`poll_work`](Self::poll_work) has something.
    pub fn has_work(&self) -> bool {
        self.restoring.is_none() && self.disk.has_work()
    }

    /// Returns whether everything that this node knows is on its disk, or will never be stored there.
    pub fn is_stored(&self) -> bool {
        self.disk.is_idle()
    }

    /// Makes each message that was loaded from the disk, at or before `loaded_at`, older by `age_of` its id. Messages that
    /// this node has published since its start keep their age. Then requests a checkpoint, and drops the messages that have
    /// expired.
    pub(super) fn age_loaded_messages(
        &mut self,
        loaded_at: Instant,
        age_of: impl Fn(MessageId) -> Duration,
        now: Instant,
    ) {
        let own_node = self.id;
        let age_of =
            |id: MessageId| if id.origin == own_node { Duration::ZERO } else { age_of(id) };
        self.peers.tails.add_ages(loaded_at, age_of);
        if self.replica.topics().messages() == 0 {
            return;
        }
        for key in self.replica.topics().keys() {
            self.replica.topics_mut().get_mut(key).log.add_ages(loaded_at, age_of);
        }
        self.disk.request_checkpoint();
        self.drop_expired_messages(now);
    }

    /// Trims the logs to which a store or a snapshot has brought expired messages. Does nothing during a restore.
    pub(super) fn drop_expired_messages(&mut self, now: Instant) {
        let stored_by_all = self.peers.stable(self.replica.applied());
        for key in self.replica.topics().keys() {
            let has_expired =
                self.replica.topics().get(key).log.expired(Some(now)).next().is_some();
            if has_expired && self.restoring.is_none() {
                self.trim_log(key, &stored_by_all, now);
            }
        }
    }

    /// Loads a stored report of how far the sessions of a topic have acknowledged its messages. Sessions that the
    /// report lists as `behind` get their own position, and all others get its `common` one. Returns false if
    /// operations that the report depends on are missing.
    fn try_load_report(&mut self, report: &Report, now: Instant) -> bool {
        if !self.replica.knows(&report.as_of) {
            return false; // A session that is still here may have ended by then.
        }
        let Some(key) = self.replica.topics().find(&report.topic) else {
            return true;
        };
        let members = self.replica.topics().get(key).members.keys();
        let members: Vec<_> = members.copied().collect();
        for session in members {
            let lagging_entry = report.behind.iter().find(|(behind, _)| *behind == session);
            let position = lagging_entry.map_or(&report.common, |(_, position)| position);
            self.replica.acknowledge(session, key, position);
        }
        // Replay does not repeat the earlier node's trimming. So trim the messages that all sessions have,
        // before a limit drops those that some session may still lack.
        if self.replica.topics().get(key).log.is_crowded() {
            let received_by_all = self.subscriptions.received_by_all_readers(key, &self.replica);
            let applied = self.replica.applied().clone();
            self.replica.topics_mut().trim(key, received_by_all.as_ref(), &applied, now);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{NodeId, PushKey, SessionId, TopicName},
        message::Message,
        proto::{
            Budget, CoreLimits, Detachment, Holder, Level, Op, Presence, Push, Recipients,
            wire::Encoded,
        },
    };

    const ALL: Budget = Budget { messages: usize::MAX, bytes: usize::MAX };
    const SESSION: SessionId = SessionId::from_bits(1);

    /// A disk that loses nothing.
    #[derive(Default)]
    struct Disk {
        checkpoint: Vec<Encoded>,
        records: Vec<Encoded>,
        /// The checkpoint before, and its records.
        older: Vec<Encoded>,
        /// The time of day at which it is loaded, as the time since 1970.
        loaded_at: Duration,
    }

    impl Disk {
        /// Stores everything that is queued.
        fn store(&mut self, core: &mut Core, now: Instant) {
            while let Some(work) = core.poll_work() {
                self.records.extend(work.records);
                core.handle_stored(work.up_to, now);
                if let Some(parts) = work.checkpoint {
                    self.older = std::mem::replace(&mut self.checkpoint, parts.collect());
                    self.older.append(&mut self.records);
                    core.handle_checkpointed(1, now);
                }
            }
        }

        /// Returns a new node that has loaded this disk.
        fn load(&self, id: u64, now: Instant) -> Core {
            let read = |encoded: &Encoded| Frame::decode(&encoded.to_bytes()).unwrap();
            let part = |encoded| match read(encoded) {
                Frame::Snapshot { part, .. } => part,
                other => panic!("{other:?}"),
            };
            let mut core = Core::new(NodeId::from_bits(id), CoreLimits::default());
            core.set_calendar(self.loaded_at, now);
            core.load_checkpoint(self.checkpoint.iter().map(part).collect(), now);
            for record in &self.records {
                assert!(core.load(read(record), now));
            }
            core.finish_loading(now);
            core
        }
    }

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    fn topic() -> TopicName {
        TopicName::parse("/a").unwrap()
    }

    fn publish(core: &mut Core, text: &str, now: Instant) -> MessageId {
        core.publish(&topic(), Recipients::Everyone, Message::text(text), now).unwrap()
    }

    fn read(core: &mut Core, now: Instant) -> Vec<String> {
        let attached =
            core.attach(Some(SESSION), SessionId::from_bits(2), "/a", &Holder::default(), now);
        assert!(attached.resumed);
        let batch = core.read(attached.key, ALL);
        let texts = batch.entries.iter().map(|entry| entry.message().as_text().unwrap());
        texts.map(str::to_owned).collect()
    }

    fn sweep(core: &mut Core, mut now: Instant, until: Instant) {
        while now < until {
            now += Duration::from_millis(100);
            core.handle_timeout(now);
        }
    }

    /// A node with a session that has read the first of two messages.
    fn node(disk: &mut Disk, now: Instant) -> Core {
        let mut core = Core::new(NodeId::from_bits(1), CoreLimits::default());
        core.handle_disk();
        disk.store(&mut core, now);
        let attached = core.attach(None, SESSION, "/a", &Holder::default(), now);
        core.join(SESSION, &topic(), now).unwrap();
        publish(&mut core, "read", now);
        core.read(attached.key, ALL);
        let mark = core.mark(attached.key).unwrap();
        core.acknowledge(attached.key, mark);
        publish(&mut core, "unread", now);
        core.flush_progress(now);
        disk.store(&mut core, now);
        core
    }

    #[test]
    fn a_node_that_starts_on_a_disk_knows_what_was_stored() {
        let (now, mut disk) = (start(), Disk::default());
        let before = node(&mut disk, now);
        let mut after = disk.load(2, now);
        assert_eq!(after.replica().applied(), before.replica().applied());
        assert_eq!(after.replica().state_of(SESSION), before.replica().state_of(SESSION));
        assert_eq!(read(&mut after, now), ["unread"]);
    }

    #[test]
    fn a_checkpoint_contains_the_same_as_the_journal() {
        let (now, mut disk) = (start(), Disk::default());
        let mut before = node(&mut disk, now);
        before.disk.request_checkpoint();
        disk.store(&mut before, now);
        assert!(disk.records.is_empty());
        assert_eq!(read(&mut disk.load(2, now), now), ["unread"]);
    }

    #[test]
    fn only_stored_operations_count_as_durable() {
        let (now, mut disk) = (start(), Disk::default());
        let mut core = node(&mut disk, now);
        let id = publish(&mut core, "waits", now);
        assert_eq!(core.durable(), Some(id.seq));
        disk.store(&mut core, now);
        assert_eq!(core.durable(), Some(id.seq.next()));
        assert!(core.is_stored());
        core.handle_disk_failed(now);
        core.handle_stored(Recorded { journal: id.seq.next(), count: u64::MAX }, now);
        assert_eq!(core.durable(), None);
    }

    /// Goal: a disk that recovers gets everything that happened during its failure. Nothing counts as durable
    /// before it is written.
    #[test]
    fn a_disk_that_works_again_gets_everything_that_it_missed() {
        let (now, mut disk) = (start(), Disk::default());
        let mut core = node(&mut disk, now);
        let missed = publish(&mut core, "missed", now);
        core.handle_disk_failed(now);
        assert!(!core.has_work() && core.is_stored(), "nothing is sent to it or waits for it");
        core.retry_disk();
        assert_eq!(core.durable(), None, "it may fail again");
        disk.store(&mut core, now);
        assert!(core.is_on_disk(missed));
        assert_eq!(read(&mut disk.load(2, now), now), ["unread", "missed"]);
    }

    #[test]
    fn a_push_that_another_node_accepted_is_acknowledged_once_it_is_on_this_disk() {
        let (now, mut disk) = (start(), Disk::default());
        let mut core = node(&mut disk, now);
        let attachment = core.attachment_of(SESSION).unwrap();
        let (peer, key): (_, PushKey) = (NodeId::from_bits(9), "any".parse().unwrap());
        let (id, message) = (MessageId::new(peer, Seq::FIRST), Message::text("m"));
        let op = Op::Accepted {
            session: SESSION,
            key: key.clone(),
            message: message.clone(),
            facts: Default::default(),
        };
        core.handle_link_up(peer, Position::new(), now);
        let encoded = Encoded::op(id, &op);
        core.handle_frame(peer, Frame::Operation { id, op, encoded }, now);
        core.waits.remove(SESSION); // This peer answers no query.
        assert_eq!(core.push(attachment, &key, &message, now), Push::Accepted);
        let have = core.replica().applied().clone();
        core.handle_frame(peer, Frame::Have(have), now);
        assert!(core.read(attachment, ALL).acknowledged.is_empty(), "the push is in memory only");
        disk.store(&mut core, now);
        let told = core.read(attachment, ALL).acknowledged;
        assert_eq!(told.iter().map(|told| told.level).collect::<Vec<_>>(), [Level::Disk]);
    }

    /// Goal: after all nodes died and came back, a client's node knows what was acknowledged before, even if
    /// another node's disk comes back later.
    #[test]
    fn a_push_on_disk_is_acknowledged_once_a_peer_has_it_or_the_wait_for_peers_times_out() {
        let (now, mut disk) = (start(), Disk::default());
        let mut core = node(&mut disk, now);
        let (peer, attachment) = (NodeId::from_bits(9), core.attachment_of(SESSION).unwrap());
        core.handle_link_up(peer, Position::new(), now);
        let mut push = |core: &mut Core, key: &str, now| {
            core.push(attachment, &key.parse().unwrap(), &Message::text("m"), now);
            disk.store(core, now);
        };
        let told = |core: &mut Core| {
            let told = core.read(attachment, ALL).acknowledged.into_iter();
            told.map(|told| (told.level, told.nodes)).collect::<Vec<_>>()
        };
        push(&mut core, "first", now);
        assert_eq!(told(&mut core), [], "the push is on one disk only");
        let have = core.replica().applied().clone();
        core.handle_frame(peer, Frame::Have(have), now);
        assert_eq!(told(&mut core), [(Level::Disk, 2)]);
        core.handle_link_down(peer);
        core.handle_dead(peer, now);
        push(&mut core, "second", now);
        assert_eq!(told(&mut core), [], "the peer may come back");
        sweep(&mut core, now, now + Duration::from_secs(3));
        assert_eq!(told(&mut core), [(Level::Disk, 1)]);
    }

    #[test]
    fn loaded_sessions_are_adopted_and_their_timeout_starts_again() {
        let (now, mut disk) = (start(), Disk::default());
        node(&mut disk, now);
        let mut core = disk.load(2, now);
        let kept = CoreLimits::default().session_kept;
        sweep(&mut core, now, now + kept);
        let session = core.replica().session(SESSION).expect("the client may still come back");
        assert_eq!(
            (session.claim.node, session.presence),
            (core.id(), Presence::Detached(Detachment::NodeDied))
        );
        sweep(&mut core, now + kept, now + kept + Duration::from_secs(10));
        assert!(core.replica().session(SESSION).is_none());
    }

    #[test]
    fn a_loaded_session_is_adopted_even_without_messages() {
        let (now, mut disk) = (start(), Disk::default());
        let mut core = Core::new(NodeId::from_bits(1), CoreLimits::default());
        core.handle_disk();
        core.attach(None, SESSION, "/a", &Holder::default(), now);
        disk.store(&mut core, now);
        let mut core = disk.load(2, now);
        sweep(&mut core, now, now + Duration::from_secs(10));
        assert_eq!(core.replica().session(SESSION).unwrap().claim.node, core.id());
    }

    /// Method: the node runs for so long each day, and starts from its disk. That keeps two checkpoints, as a store does.
    #[test]
    fn a_removed_value_has_left_the_disk_within_a_day_of_running() {
        const MINUTE: Duration = Duration::from_secs(60);
        for minutes_a_day in [60, 600, 1_440] {
            let (mut now, mut disk) = (start(), Disk::default());
            let mut core = node(&mut disk, now);
            for value in [Some(r#""secret""#), None] {
                core.write_map(&topic(), "key", value, now).unwrap();
            }
            for minute in 1..=1_440 {
                disk.store(&mut core, now);
                if minute % minutes_a_day == 0 {
                    core = disk.load(minute, now);
                    core.handle_disk();
                }
                now += MINUTE;
                core.handle_timeout(now);
            }
            let frames = disk.older.iter().chain(&disk.checkpoint).chain(&disk.records);
            let has_secret =
                |frame: &&Encoded| String::from_utf8_lossy(&frame.to_bytes()).contains("secret");
            assert_eq!(frames.filter(has_secret).count(), 0, "{minutes_a_day} minutes a day");
        }
    }

    #[test]
    fn a_record_that_refers_to_a_lost_one_is_not_loaded() {
        let (now, mut disk) = (start(), Disk::default());
        node(&mut disk, now);
        let report = disk.records.pop().unwrap();
        let unread = disk.records.pop().unwrap();
        let mut core = disk.load(2, now);
        let read = |encoded: &Encoded| Frame::decode(&encoded.to_bytes()).unwrap();
        assert!(!core.load(read(&report), now), "the members of the topic are uncertain");
        assert!(core.load(read(&unread), now));
        assert!(core.load(read(&report), now));
    }

    #[test]
    fn a_scheduled_message_is_published_on_time_after_its_node_restarts() {
        const MINUTE: Duration = Duration::from_secs(60);
        for is_in_checkpoint in [false, true] {
            let (now, mut disk) = (start(), Disk::default());
            let mut core = node(&mut disk, now);
            core.set_calendar(MINUTE, now);
            core.publish_later((&topic(), "end"), &"m".into(), 60 * MINUTE, None, now).unwrap();
            if is_in_checkpoint {
                core.disk.request_checkpoint();
            }
            disk.store(&mut core, now);
            let published = |core: &mut Core, after: Duration| {
                let before = core.accounting().published.accepted;
                core.publish_due(now + after);
                core.accounting().published.accepted - before
            };
            disk.loaded_at = 41 * MINUTE;
            let mut core = disk.load(2, now);
            assert_eq!([19, 20].map(|minutes| published(&mut core, minutes * MINUTE)), [0, 1]);
            disk.loaded_at = 99 * MINUTE;
            let mut core = disk.load(2, now);
            let seconds = [0, 1, 2].map(|offset| published(&mut core, Duration::from_secs(offset)));
            assert_eq!(seconds, [0, 0, 1], "it may have been cancelled meanwhile");
        }
    }

    #[test]
    fn a_stored_timer_does_not_depend_on_the_clock_of_the_node_that_set_it() {
        const MINUTE: Duration = Duration::from_secs(60);
        let (now, mut disk) = (start(), Disk::default());
        let mut core = node(&mut disk, now);
        core.set_calendar(MINUTE, now); // The plan gets a time that is long past.
        core.publish_later((&topic(), "end"), &"m".into(), 60 * MINUTE, None, now).unwrap();
        core.set_calendar(600 * MINUTE, now);
        core.flush_progress(now + 10 * MINUTE);
        disk.store(&mut core, now);
        disk.loaded_at = 640 * MINUTE;
        let core = disk.load(2, now);
        let due = core.view().scheduled_after("").next().unwrap().due;
        assert_eq!((due - now).as_secs(), 20 * 60);
    }

    #[test]
    fn setting_a_clock_right_between_two_runs_makes_no_timer_early() {
        const MINUTE: Duration = Duration::from_secs(60);
        let (now, mut disk) = (start(), Disk::default());
        let mut core = node(&mut disk, now);
        core.set_calendar(MINUTE, now);
        core.publish_later((&topic(), "end"), &"m".into(), 60 * MINUTE, None, now).unwrap();
        for peer in [7, 8].map(NodeId::from_bits) {
            core.handle_live(peer, now);
            let tick = crate::proto::Tick { today: Some(600 * MINUTE), ..Default::default() };
            core.handle_peer_clock(peer, tick, now);
        }
        core.flush_progress(now + MINUTE);
        disk.store(&mut core, now);
        disk.loaded_at = 610 * MINUTE;
        let core = disk.load(2, now);
        let due = core.view().scheduled_after("").next().unwrap().due;
        assert_eq!((due - now).as_secs(), 50 * 60);
    }

    #[test]
    fn loading_drops_acknowledged_messages_before_unread_ones() {
        let (now, mut disk) = (start(), Disk::default());
        let mut core = node(&mut disk, now);
        let attached = core.attachment_of(SESSION).unwrap();
        for _ in 0..30 {
            for number in 0..1_000 {
                publish(&mut core, &number.to_string(), now);
            }
            while core.read(attached, ALL).more {}
            let mark = core.mark(attached).unwrap();
            core.acknowledge(attached, mark);
            core.flush_progress(now);
            disk.store(&mut core, now);
        }
        let core = disk.load(2, now);
        let key = core.replica().topics().find(&topic()).unwrap();
        assert_eq!(core.replica().topics().get(key).log.lost(), &Position::new());
    }
}
