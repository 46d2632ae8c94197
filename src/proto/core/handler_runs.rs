//! Publishes the events of a handler's run, except those that [repeat](crate::proto::pushing::repeats) an earlier run.

use std::time::Instant;

use super::{Core, Refused};
use crate::{
    id::{Cause, MessageId, PushKey, SessionId, TopicName},
    message::Message,
    proto::{
        Entry, Recipients,
        pushing::repeats::{CallRecord, EarlierEvent, EarlierEvents, EventKind, HandlerRun},
        wire::marks::OwnKey,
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
