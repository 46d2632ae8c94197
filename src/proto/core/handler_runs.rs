//! Publishes the events and the writes of a handler's run, except those that [repeat](crate::proto::pushing::repeats) an earlier run.

use std::time::Instant;

use super::{Core, MapRefused, Refused};
use crate::{
    id::{Cause, MessageId, PushKey, SessionId, TopicName},
    message::Message,
    proto::{
        Entry, Reach, Recipients, Time,
        pushing::repeats::{
            CallRecord, EarlierEvent, EarlierEvents, EventKind, HandlerRun, Replaced,
        },
        wire::{maps::EntryName, marks::OwnKey},
    },
};

impl Core {
    /// Publishes a handler's message. If it repeats one of an earlier run, returns that one's id instead. If the two
    /// differ, something may be lost, so the recipients get a gap.
    ///
    /// # Errors
    ///
    /// [`Refused`]: nothing was published.
    pub(crate) fn publish_in_run(
        &mut self,
        run: &mut HandlerRun,
        topic: &TopicName,
        to: Recipients,
        message: Message,
        now: Instant,
    ) -> Result<MessageId, Refused> {
        if !run.has_room() {
            return self.publish(topic, to, message, now);
        }
        let kind = EventKind::of(topic, &to, &message);
        let (id, may_differ) = match &mut run.call {
            CallRecord::Push { session, key } => {
                let none = EarlierEvents::default();
                let push = self.replica.open_push(*session, key);
                let index = run.numbering.next(kind, push.map_or(&none, |push| &push.events));
                let cause = Cause::new(*session, key.clone(), index);
                let may_differ = self.may_differ(topic, &cause, &message).unwrap_or(false);
                (self.publish_because(topic, to.clone(), message, Some(cause), now)?, may_differ)
            }
            CallRecord::Local(events) => {
                let index = run.numbering.next(kind, events);
                let checksum = message.checksum();
                let Some(earlier) = events.get(index) else {
                    let id = self.publish(topic, to, message, now)?;
                    events.insert(index, EarlierEvent { id, kind, checksum });
                    return Ok(id);
                };
                (earlier.id, earlier.checksum != checksum)
            }
        };
        if may_differ {
            self.publish_gap_to(topic, &to, now)?;
            run.has_new_gap = true;
        }
        Ok(id)
    }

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

    /// Gives a channel a gap if a lost node may have run a call, and this node's run has emitted nothing. It may have
    /// found its work done, while the events for that work have died with that node.
    pub(crate) fn end_silent_run(
        &mut self,
        session: SessionId,
        key: &PushKey,
        channel: &TopicName,
        now: Instant,
    ) {
        if self.may_have_run(session, key) {
            let _ = self.publish_gap_to(channel, &Recipients::Everyone, now); // A closed topic has no readers.
        }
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

    /// Returns whether a message may differ from the earlier one with its cause, or `None` if there is none.
    fn may_differ(&self, topic: &TopicName, cause: &Cause, message: &Message) -> Option<bool> {
        let push = self.replica.open_push(cause.session, &cause.key)?;
        if let Some(earlier) = push.events.get(cause.index) {
            return Some(earlier.checksum != message.checksum());
        }
        // A snapshot may have only the id.
        let id = *push.effects.get(&cause.index)?;
        let earlier = self.replica.topics().by_name(topic).and_then(|topic| topic.log.find(id));
        Some(earlier.is_none_or(|earlier| earlier.message().as_bytes() != message.as_bytes()))
    }

    /// Gives some readers of a topic a gap. Each lost event needs its own, because a reader may have loaded its data
    /// since the last one.
    fn publish_gap_to(
        &mut self,
        topic: &TopicName,
        to: &Recipients,
        now: Instant,
    ) -> Result<MessageId, Refused> {
        let id = MessageId::new(self.id, self.replica.applied().get(self.id));
        let cause = OwnKey::gap(&id.to_string());
        self.publish_own(topic, Recipients::only([]), Entry::gap_for(to), Some(cause), now)
    }
}
