//! Accepts [scheduled messages](crate::proto::duties::schedules), and publishes them when they are due.
//!
//! Each scheduled message is a record. Setting it to `None` removes it.

use std::time::{Duration, Instant};

use super::{Core, Refused, check_message};
use crate::{
    id::{MessageId, TopicName},
    message::Message,
    proto::{
        Act, Recipients, TimerKey,
        duties::{Duty, schedules::ScheduleRecord},
    },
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
        self.check(Act::Write)?;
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
        self.check(Act::Write)?;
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
        self.schedules.next_due().filter(|_| self.is_able_to(Act::Fire))
    }

    /// Adds the time in which this node was down to the ages of the timers that it has loaded. Its peers' clocks correct
    /// that time.
    pub(super) fn date_loaded_timers(&mut self, now: Instant) {
        for (key, record) in
            self.schedules.take_loaded(self.replica.records(), &self.condition.clocks, now)
        {
            self.replica.apply_record(key, record);
            self.disk.request_checkpoint();
        }
        self.handle_changes(now);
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
            let duty = Duty::named(&name.record().to_string());
            let Some(rank) = self.rank(Act::Fire, duty, now) else { return };
            let Some(due) = self.schedules.check(&name, self.replica.records(), rank, now) else {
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
