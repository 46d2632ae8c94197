//! Accepts [scheduled messages](crate::proto::duties::schedules), and publishes them when they are due.
//!
//! Each scheduled message is a record. Setting it to `None` removes it.

use std::time::{Duration, Instant};

use super::{Core, Refused, check_message};
use crate::{
    id::{MessageId, TopicName},
    message::Message,
    proto::{Recipients, TimerKey, duties::schedules::ScheduleRecord},
};

impl Core {
    /// Publishes a message to a topic after `delay`, and then after each `period`, if there is one. `name` is
    /// unique within the topic: the message replaces an earlier one with the same name that still waits.
    ///
    /// Returns the operation that other nodes must have, so that the message survives this one.
    ///
    /// # Errors
    ///
    /// [`Refused`]: nothing changed.
    pub fn publish_later(
        &mut self,
        (topic, name): (&TopicName, &str),
        message: &Message,
        delay: Duration,
        period: Option<Duration>,
        now: Instant,
    ) -> Result<MessageId, Refused> {
        self.check_not_leaving()?;
        check_message(message, &Recipients::Everyone)?;
        self.make_room_for(topic, now)?;
        if !self.replica.records().have_room(message.len()) {
            return Err(Refused::TooManyWaiting);
        }
        let accepted = MessageId::new(self.id, self.replica.applied().get(self.id));
        let plan = ScheduleRecord::new(
            topic.clone(),
            message,
            delay,
            period,
            accepted,
            self.calendar.at(now),
        );
        let value = plan.encode(message.as_bytes());
        Ok(self.set_record(TimerKey::new(topic, name).record(), Some(value), now))
    }

    /// Cancels a message that waits to be published. Returns whether there was one.
    ///
    /// # Errors
    ///
    /// [`Refused::Leaving`]: nothing changed.
    pub fn cancel_later(
        &mut self,
        topic: &TopicName,
        name: &str,
        now: Instant,
    ) -> Result<bool, Refused> {
        self.check_not_leaving()?;
        let record = TimerKey::new(topic, name).record();
        let record_exists = self.replica.records().get(&record).is_some();
        if record_exists {
            self.set_record(record, None, now);
        }
        Ok(record_exists)
    }

    /// Returns how many messages of all nodes wait to be published later.
    pub fn scheduled(&self) -> usize {
        self.schedules.len()
    }

    /// Returns whether a message waits to be published, now or again.
    pub fn is_waiting(&self, topic: &TopicName, name: &str) -> bool {
        self.replica.records().get(&TimerKey::new(topic, name).record()).is_some()
    }

    /// Returns when [`publish_due`](Self::publish_due) has something to do.
    pub(super) fn next_scheduled_message_at(&self) -> Option<Instant> {
        let is_held = self.restoring.is_some()
            || self.leaving
            || self.sync.is_waiting()
            || self.holds_duties();
        self.schedules.next_due().filter(|_| !is_held)
    }

    /// Publishes the messages whose time has come, if it is this node's turn. [`handle_timeout`](Self::handle_timeout)
    /// does this as well.
    ///
    /// It handles at most `at_once` messages in one call. A message is retried if there is no room for its topic.
    /// Otherwise its record is set to the next repetition, or removed if it is not periodic.
    pub fn publish_due(&mut self, now: Instant) {
        self.check_pause(now);
        let mut remaining_budget = self.limits.at_once.get();
        while self.next_scheduled_message_at().is_some_and(|due| due <= now)
            && let Some(name) = self.schedules.expired(now)
        {
            if remaining_budget == 0 {
                return self.schedules.pause(now);
            }
            remaining_budget -= 1;
            let Some(due) =
                self.schedules.check(&name, self.replica.records(), &self.peers.liveness, now)
            else {
                continue;
            };
            let (message, idempotency_key) = (due.message.clone(), Some(due.cause()));
            match self.publish_because(
                &due.plan.topic,
                Recipients::Everyone,
                message,
                idempotency_key,
                now,
            ) {
                Err(Refused::NoRoom) => self.schedules.retry(name, now),
                _ => self.update_record(
                    name.record(),
                    due.repetition(self.calendar.at(now), now),
                    now,
                ),
            }
        }
    }
}
