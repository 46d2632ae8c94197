//! Chooses the readers of [exclusive subscriptions](crate::proto::duties::exclusives), and records their positions.
//!
//! Each exclusive subscription has a record. It says which node has the lease, and up to where the messages are
//! handled. Setting a record to `None` removes it.

use std::time::{Duration, Instant};

use super::{Core, Refused};
use crate::{
    id::MessageId,
    proto::{
        Act, LeaseState, Op, Position, ReaderKey, Record, Selection, StartAt, SubscriptionKey,
        condition::sync_state::is_stored_by_most,
        duties::{
            Duty,
            exclusives::Exclusives,
            lease::{Answers, Lease, LeaseAction, LeaseHolder, LeaseRank},
            reader_record::ReaderRecord,
        },
        readers::durable_readers::DurableReaders,
    },
};

/// How often the reader reports its position to other nodes.
const REPORT_EVERY: Duration = Duration::from_millis(250);

/// How often an idle reader reports its position, so that the record does not expire.
const RENEW_EVERY: Duration = Duration::from_secs(86_400);

/// What a node says about the lease when it writes a position to the record.
#[derive(Clone, Copy, Eq, PartialEq)]
enum LeaseUse {
    /// This node keeps reading.
    Taken,
    /// Any node may request the lease.
    Free,
}

impl Core {
    /// Starts an exclusive subscription: of all subscriptions in the cluster with the same name and topics, only one
    /// reads at a time. A message counts as handled once the application asks for the next ones.
    ///
    /// The first of them begins at `start`, and each later one where the last reader was. Returns also the
    /// position at which this one would begin.
    pub fn subscribe_exclusively(
        &mut self,
        name: &str,
        topics: Selection,
        start: &StartAt,
        now: Instant,
    ) -> (SubscriptionKey, Position) {
        let name = DurableReaders::record_in(self.replica.records(), &topics, name);
        self.exclusives.count_job(&name); // Before `subscribe` reports this node's needs to peers.
        let (key, position) = self.subscribe(topics, start);
        self.subscriptions.make_exclusive(key);
        self.exclusives.insert(key, &name);
        self.release_ended_leases(now);
        self.check_exclusive(&name, now);
        self.sweeps.soon(now);
        (key, position)
    }

    /// Begins an exclusive subscription that has no messages. Its [state](Self::lease_state) says whether this node
    /// does the job `name`.
    pub fn begin_job(&mut self, name: &str, now: Instant) -> SubscriptionKey {
        self.subscribe_exclusively(name, DurableReaders::jobs(), &StartAt::Now, now).0
    }

    /// Makes the cluster forget the position of an exclusive subscription. Returns whether there was one.
    ///
    /// # Errors
    ///
    /// [`Refused::Leaving`]: nothing changed.
    pub fn remove_exclusive(
        &mut self,
        name: &str,
        topics: &Selection,
        now: Instant,
    ) -> Result<bool, Refused> {
        self.check(Act::Write)?;
        self.release_ended_leases(now);
        let record = DurableReaders::record_in(self.replica.records(), topics, name).record();
        let record_exists = self.replica.records().get(&record).is_some();
        if record_exists {
            self.set_record(record, None, now);
        }
        Ok(record_exists)
    }

    /// Notes that this new node expects peers. Its exclusive subscriptions wait a moment for those.
    pub fn expect_peers(&mut self, now: Instant) {
        self.exclusives.expect_peers(now);
    }

    /// Returns whether an exclusive subscription has a message that the application has not confirmed.
    pub fn is_handling_exclusively(&self) -> bool {
        self.subscriptions.are_handling()
    }

    /// Returns whether an exclusive subscription is the one that reads, at the [last known time](Self::set_now).
    ///
    /// The state is `InDoubt` if the subscription holds the lease, but this node must not act on it now, as after a
    /// pause.
    pub fn lease_state(&self, key: SubscriptionKey) -> LeaseState {
        match self.exclusives.held(key) {
            Some(_) if !self.impediments().allows(Act::RunJob) => LeaseState::InDoubt,
            Some(rank) => LeaseState::Holding { epoch: rank.epoch(self.id) },
            None => LeaseState::Waiting,
        }
    }

    /// Decides which of this node's exclusive subscriptions read, and reports their positions to peers.
    pub(super) fn check_exclusives(&mut self, now: Instant) {
        self.release_ended_leases(now);
        for name in self.exclusives.names() {
            self.check_exclusive(&name, now);
        }
    }

    /// Handles a change of the record `name`.
    pub(super) fn handle_reader_record(&mut self, name: &ReaderKey, now: Instant) {
        let handled = ReaderRecord::read(name, &self.replica).map(|(_, value)| value.furthest());
        self.subscriptions.durable.set(name, handled);
        self.check_exclusive(name, now);
    }

    /// Decides whether this node reads for the exclusive subscription whose replicated record is `name`. Only the first
    /// local subscription of that name competes for the lease, and the others wait once the record exists. Does nothing
    /// while a snapshot is being restored.
    pub(super) fn check_exclusive(&mut self, name: &ReaderKey, now: Instant) {
        if self.restoring.is_some() {
            return;
        }
        let keys = self.exclusives.named(name);
        let Some((&first, others)) = keys.split_first() else { return };
        if self.replica.records().get(&name.record()).is_some() {
            others.iter().for_each(|&key| self.subscriptions.wait(key));
        }
        self.choose_reader(first, name, now);
    }

    /// Writes the final positions of ended exclusive subscriptions to their replicated records, and releases their
    /// leases, so that another reader can continue there. Leaves a record alone if another node wrote it last. Does
    /// nothing during a restore.
    fn release_ended_leases(&mut self, now: Instant) {
        if self.restoring.is_none() {
            for (name, handled) in self.exclusives.take_ended() {
                if ReaderRecord::read(&name, &self.replica)
                    .is_some_and(|(record, _)| record.by.origin == self.id)
                {
                    self.write_reader_position(&name, handled, LeaseUse::Free, now);
                }
            }
        }
    }

    /// Decides whether the subscription `key` waits, requests the lease `name`, begins to read or keeps reading.
    ///
    /// The lease is the right to be the only reader. `lease_record` is its replicated record, if there is one.
    fn choose_reader(&mut self, key: SubscriptionKey, name: &ReaderKey, now: Instant) {
        let lease_record = ReaderRecord::read(name, &self.replica);
        let holder = self.exclusives.holder(lease_record.as_ref(), &self.replica, &self.peers, now);
        let own = self.lasting_impediments();
        let better = Vec::from_iter(self.duties.better(own, Act::TakeJob, &self.peers));
        let must_yield = holder == LeaseHolder::This
            && own.yields(Act::KeepJob)
            && self.exclusives.has_new_rival(key, &better);
        if must_yield || !own.allows(Act::KeepJob) {
            let own_record = lease_record.filter(|_| holder == LeaseHolder::This);
            return self.give_up_lease(key, name, own_record.map(|(_, value)| value), now);
        }
        let node_rank = self.rank(Act::TakeJob, Duty::named(&name.record().to_string()), now);
        let Some(lease) = self.exclusives.lease(key) else { return };
        let answers = match lease.pending_request_id() {
            Some(id) if self.peers.have_answered(id, self.replica.applied()) => Answers::All,
            Some(id) if is_stored_by_most(id, &self.peers) => Answers::Most,
            _ => Answers::Few,
        };
        let action = lease.decide(holder, node_rank, answers, now);
        if lease.pending_request_id().is_some() {
            self.exclusives.unanswered.insert(name.clone());
        }
        let is_reading = self.subscriptions.reading_from(key).is_some();
        if matches!(action, LeaseAction::Wait | LeaseAction::Request)
            && (is_reading || holder == LeaseHolder::Other)
        {
            self.subscriptions.wait(key);
        }
        match (action, lease_record) {
            (LeaseAction::Request, lease_record) => {
                self.exclusives.note_declined(key, better);
                self.request_lease(key, name, lease_record.map(|(_, value)| value), now)
            }
            (LeaseAction::Begin, Some((_, value))) => {
                self.subscriptions.resume(key, value.furthest(), &self.replica)
            }
            (LeaseAction::Continue, Some(lease_record)) => {
                self.renew_lease(key, name, lease_record, now)
            }
            (LeaseAction::Wait, None)
                if holder == LeaseHolder::Nobody
                    && node_rank.is_some()
                    && self.try_make_room_for_reader(now) =>
            {
                // Record this subscription's start position, so that the first reader, on any node, does not begin
                // after it.
                if let Some(start) = self.subscriptions.handled(key).cloned() {
                    self.write_reader_position(name, start, LeaseUse::Free, now);
                }
            }
            _ => {}
        }
    }

    /// Makes the subscription `key` wait. If this node has the lease by `own_record`, another may continue at once.
    fn give_up_lease(
        &mut self,
        key: SubscriptionKey,
        name: &ReaderKey,
        own_record: Option<ReaderRecord>,
        now: Instant,
    ) {
        let handled = self.subscriptions.reading_from(key).cloned();
        if let Some(lease) = self.exclusives.lease(key) {
            *lease = Lease::default();
        }
        self.subscriptions.wait(key);
        if let Some(record) = own_record {
            let handled = handled.unwrap_or_else(|| record.furthest());
            self.write_reader_position(name, handled, LeaseUse::Free, now);
        }
    }

    /// Requests the lease by setting its record. Reading will continue at the position in `current_record`, or else
    /// at the subscription's own position.
    ///
    /// The record `name` is replicated. If several nodes set it, the one with the highest `number` wins, so a request
    /// with the number 1 yields to an established record.
    fn request_lease(
        &mut self,
        key: SubscriptionKey,
        name: &ReaderKey,
        current_record: Option<ReaderRecord>,
        now: Instant,
    ) {
        if current_record.is_none() && !self.try_make_room_for_reader(now) {
            return;
        }
        let previous_epoch = current_record.as_ref().map_or(0, |record| record.epoch);
        let handled = current_record.as_ref().map(ReaderRecord::furthest);
        let handled =
            handled.or_else(|| self.subscriptions.handled(key).cloned()).unwrap_or_default();
        let rank = LeaseRank::new(
            self.replica.records().next_number(),
            previous_epoch,
            self.calendar.at(now),
        );
        let id = MessageId::new(self.id, self.replica.applied().get(self.id));
        if let Some(lease) = self.exclusives.lease(key) {
            lease.handle_request(id, rank, now);
        }
        // A node that has met nobody may be about to join a cluster that has this record. That cluster's record must
        // win.
        let is_requested_alone = self.peers.liveness.is_alone()
            && self.replica.records().record(&name.record()).is_none();
        let number = if is_requested_alone { 1 } else { rank.number() };
        let epoch = rank.epoch(self.id);
        let value =
            Some(ReaderRecord { handled, is_taken: true, epoch, ahead: Position::new() }.encode());
        self.commit(Op::RecordSet { key: name.record(), number, value }, now);
    }

    /// Makes room for one more record of an exclusive subscription, and returns true on success. At the limit, removes
    /// the record that has had no reader for longest.
    fn try_make_room_for_reader(&mut self, now: Instant) -> bool {
        if self.subscriptions.durable.records().len() < DurableReaders::MAX {
            return true;
        }
        let without_reader =
            Exclusives::list(&self.replica, &self.peers, "").filter(|reader| reader.node.is_none());
        let oldest =
            without_reader.min_by_key(|reader| reader.since).map(|reader| reader.key.record());
        oldest.map(|key| self.set_record(key, None, now)).is_some()
    }

    /// Updates the record of the subscription that holds the lease, when that is due. Releases the lease if this node
    /// is leaving, and requests it again if another node may have had a higher epoch.
    ///
    /// Also skips the messages that other readers have handled, which the record lists in `ahead`. `record` says when
    /// and with which number the replicated record was written, and `recorded` is its decoded value.
    fn renew_lease(
        &mut self,
        key: SubscriptionKey,
        name: &ReaderKey,
        (record, recorded): (Record, ReaderRecord),
        now: Instant,
    ) {
        let Some(mut handled) = self.subscriptions.reading_from(key).cloned() else { return };
        let is_leaving = !self.is_able_to(Act::Record);
        if is_leaving && self.subscriptions.is_waiting(key) {
            return self.give_up_lease(key, name, Some(recorded), now);
        }
        let Some(lease) = self.exclusives.lease(key) else { return };
        let Some(rank) = lease.held() else { return };
        let may_be_outranked = lease.is_outdated() || recorded.epoch > rank.epoch(self.id);
        let number = rank.number();
        let interval = if handled == recorded.handled { RENEW_EVERY } else { REPORT_EVERY };
        let is_final_report = is_leaving && handled != recorded.handled;
        let is_requested_alone = record.number < number;
        let has_won = !is_requested_alone || !self.peers.liveness.is_alone() && self.is_caught_up();
        let may_request = !is_leaving && self.may(Act::RunJob, now);
        let have_others_read_further = handled.merge(&recorded.ahead);
        if have_others_read_further {
            self.subscriptions.skip_to(key, handled.clone(), &self.replica);
            self.write_reader_position(name, handled, LeaseUse::Taken, now);
        } else if may_be_outranked && has_won && may_request {
            self.request_lease(key, name, Some(ReaderRecord { handled, ..recorded }), now);
        } else if is_requested_alone && has_won {
            // This node requested the lease while it was alone. Later epochs must be higher than that request's.
            let value = Some(ReaderRecord { handled, ..recorded }.encode());
            self.commit(Op::RecordSet { key: name.record(), number, value }, now);
        } else if is_final_report || now.saturating_duration_since(record.since) >= interval {
            self.write_reader_position(name, handled, LeaseUse::Taken, now);
        }
    }

    /// Updates the replicated record with the handled position, and whether this node keeps reading.
    fn write_reader_position(
        &mut self,
        name: &ReaderKey,
        handled: Position,
        lease_use: LeaseUse,
        now: Instant,
    ) {
        let is_taken = lease_use == LeaseUse::Taken;
        let value = ReaderRecord { handled, is_taken, ..ReaderRecord::default() };
        self.update_record(name.record(), Some(value.encode()), now);
    }
}
