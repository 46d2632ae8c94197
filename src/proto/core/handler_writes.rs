//! Makes the writes of a handler's run to maps, except those that [repeat](crate::proto::pushing::repeats) an earlier run.

use std::time::Instant;

use super::{Core, MapRefused};
use crate::{
    id::{Cause, MessageId, PushKey, SessionId, TopicName},
    proto::{
        Reach, Time,
        pushing::repeats::{CallRecord, EarlierEvent, EarlierEvents, HandlerRun, Replaced},
        wire::maps::EntryName,
    },
};

impl Core {
    /// Makes a handler's write to a map, and returns its operation. Returns `None` if another node has finished the call.
    ///
    /// A write that repeats one of an earlier run changes nothing, and returns that one's operation. But if it has another
    /// value, it takes that one's place, unless a later write has, or it may derive from the earlier one.
    ///
    /// # Errors
    ///
    /// [`MapRefused`]: nothing changed.
    pub(crate) fn write_map_in_run(
        &mut self,
        run: &mut HandlerRun,
        topic: &TopicName,
        key: &str,
        value: Option<&str>,
        now: Instant,
    ) -> Result<Option<MessageId>, MapRefused> {
        if !run.has_room() || !run.numbering.is_by_kind() {
            return self.write_map(topic, key, value, now).map(Some);
        }
        let name = EntryName::new(topic, key);
        let none = EarlierEvents::default();
        if let CallRecord::Push { session, key } = &run.call
            && self.is_handled_elsewhere(*session, key)
        {
            return Ok(None);
        }
        let events = self.earlier_events(&run.call).unwrap_or(&none);
        let next_id = MessageId::new(self.id, self.replica.applied().get(self.id));
        let write = EarlierEvent::of_write(next_id, &name, value.map(str::as_bytes));
        let index = run.numbering.next(write.kind, events);
        let id = match events.get(index).copied() {
            Some(earlier)
                if earlier.checksum == write.checksum
                    || !events.replaced.contains_key(&index)
                    || !self.replica.maps().is_last_write(&name, earlier.id) =>
            {
                self.follow_repeated(earlier.id, now);
                earlier.id
            }
            _ => {
                let time = self.prepare_write(&name, value, now)?;
                match &mut run.call {
                    CallRecord::Push { session, key } => {
                        let cause = Cause::new(*session, key.clone(), index);
                        let rank = self.time_of_contested_write(&cause, &name, now).unwrap_or(time);
                        self.commit_write(name, value, rank, Some((cause, time)), now)
                    }
                    CallRecord::Local(events) => {
                        let replaced = Replaced::of(&name, self.replica.maps());
                        let id = self.commit_write(name, value, time, None, now);
                        events.add_write(index, EarlierEvent { id, ..write }, replaced);
                        id
                    }
                }
            }
        };
        let end = self.demand(Reach::AllPeers).until;
        if let CallRecord::Push { session, .. } = run.call
            && let Some(attachment) = self.attachments.of_mut(session)
        {
            attachment.answers.note_write(end);
        }
        Ok(Some(id))
    }

    /// Returns what a run must read in place of an entry, because it has yet to repeat an earlier run's write to that.
    pub(crate) fn replaced_entry(&self, run: &HandlerRun, name: &EntryName) -> Option<Replaced> {
        run.numbering.next_replaced(name, self.earlier_events(&run.call)?).cloned()
    }

    /// Does the same as [`replaced_entry`](Self::replaced_entry) for all entries of a topic's map.
    pub(crate) fn replaced_entries(&self, run: &HandlerRun, topic: &TopicName) -> Vec<Replaced> {
        let written =
            self.earlier_events(&run.call).into_iter().flat_map(|events| events.replaced.values());
        let names = written.map(|replaced| &replaced.name).filter(|name| name.topic() == topic);
        names.filter_map(|name| self.replaced_entry(run, name)).collect()
    }

    fn earlier_events<'a>(&'a self, call: &'a CallRecord) -> Option<&'a EarlierEvents> {
        match call {
            CallRecord::Push { session, key } => {
                Some(&self.replica.open_push(*session, key)?.events)
            }
            CallRecord::Local(events) => Some(events),
        }
    }

    /// Returns whether another node has finished a push that this one is still running.
    fn is_handled_elsewhere(&self, session: SessionId, key: &PushKey) -> bool {
        let is_closed_here =
            self.replica.closed(session).is_some_and(|closed| closed.by.origin == self.id);
        !self.replica.is_open_push(session, key) && !is_closed_here
    }

    /// Returns the time for a write of a push that a lost node may have run too. That node may have answered it, and have
    /// made later writes since. So this one counts as made when the push arrived, and beats only what this node knows.
    fn time_of_contested_write(
        &self,
        cause: &Cause,
        name: &EntryName,
        now: Instant,
    ) -> Option<Time> {
        let arrived_at = self.replica.open_push(cause.session, &cause.key)?.arrived_at;
        let age = arrived_at.map(|at| now.saturating_duration_since(at));
        let has_lost_peer = |age| self.peers.liveness.lost_within(age, now).next().is_some();
        if !self.is_inherited(cause.session, &cause.key) && !age.is_some_and(has_lost_peer) {
            return None;
        }
        let then = self.calendar.at(now).zip(age).map(|(today, age)| today.saturating_sub(age));
        Some(self.replica.maps().earliest_time(name, then.unwrap_or_default(), self.id))
    }
}
