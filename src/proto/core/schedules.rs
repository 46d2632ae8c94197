//! Scheduled messages, which are published after a delay, once or periodically.
//!
//! Each is a replicated record, so it outlives the node that accepted it. When it is due, a node chosen by
//! hash publishes it. If that node has died, the next in rank does so a second later. Both use the same
//! idempotency key, so the message counts once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Core, Refused, check_message, sweep::PAUSE};
use crate::{
    id::{Cause, MessageId, PushKey, TopicName},
    message::Message,
    proto::{Recipients, Record, records::SCHEDULE},
};

/// How long each node waits for the node ranked before it to publish a message.
const TURN: Duration = Duration::from_secs(1);

/// The shortest period of a periodic message.
const SHORTEST: Duration = Duration::from_millis(100);

/// The longest delay and period. An instant cannot lie much further ahead.
const LONGEST: Duration = Duration::from_secs(100 * 365 * 86_400);

/// A message that is published later.
#[derive(Debug, Deserialize, Serialize)]
struct Plan {
    topic: TopicName,
    /// How long after the record was set the message is published.
    delay: Duration,
    /// The interval between repetitions, if the message is periodic.
    period: Option<Duration>,
    /// The operation that scheduled the message. Together with `turn`, it forms the idempotency key.
    accepted: MessageId,
    /// How often it has been published.
    turn: u64,
    is_text: bool,
    /// When the record was set, as the time since 1970. Only a node that loads it from a store needs that.
    #[serde(default)]
    set_at: Option<Duration>,
}

/// A message that waits to be published.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Scheduled<'a> {
    /// The pagination cursor for continuing a list after this message.
    pub key: &'a str,
    /// The topic.
    pub topic: TopicName,
    /// The name by which it is cancelled or replaced.
    pub name: &'a str,
    /// When it is published next.
    pub due: Instant,
    /// The interval between repetitions, if the message is periodic.
    pub period: Option<Duration>,
    /// How often it has been published.
    pub published: u64,
}

/// This node's timers for scheduled messages.
#[derive(Debug, Default)]
pub(super) struct Schedules {
    due: BTreeSet<(Instant, Arc<str>)>,
    due_at: BTreeMap<Arc<str>, Instant>,
    /// When publishing resumes, if it is paused.
    resume_at: Option<Instant>,
}

impl Schedules {
    fn set(&mut self, name: &Arc<str>, due: Option<Instant>) {
        if let Some(before) = self.due_at.remove(name) {
            self.due.remove(&(before, Arc::clone(name)));
        }
        if let Some(due) = due {
            self.due_at.insert(Arc::clone(name), due);
            self.due.insert((due, Arc::clone(name)));
        }
    }
}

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
        self.check_staying()?;
        check_message(message, &Recipients::Everyone)?;
        self.make_room_for(topic, now)?;
        if !self.replica.records().have_room(message.len()) {
            return Err(Refused::TooManyWaiting);
        }
        let plan = Plan {
            topic: topic.clone(),
            delay: delay.min(LONGEST),
            period: period.map(|period| period.clamp(SHORTEST, LONGEST)),
            accepted: MessageId::new(self.id, self.replica.applied().get(self.id)),
            turn: 0,
            is_text: message.is_text(),
            set_at: self.calendar.at(now),
        };
        let value = plan.encode(message.as_bytes());
        Ok(self.set_record(&record_of(topic, name), Some(value), now))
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
        self.check_staying()?;
        let record = record_of(topic, name);
        let is_there = self.replica.records().get(&record).is_some();
        if is_there {
            self.set_record(&record, None, now);
        }
        Ok(is_there)
    }

    /// Returns how many messages of all nodes wait to be published later.
    pub fn scheduled(&self) -> usize {
        self.schedules.due_at.len()
    }

    /// Returns the scheduled messages that follow the cursor `after`, ordered by topic and name.
    pub fn scheduled_after(&self, after: &str) -> impl Iterator<Item = Scheduled<'_>> {
        self.replica.records().of_kind(SCHEDULE, after).filter_map(|(key, record, value)| {
            let (Plan { topic, delay, period, turn, .. }, _) = Plan::decode(value)?;
            let (_, name) = key.split_once('\n')?;
            Some(Scheduled { key, topic, name, due: record.since + delay, period, published: turn })
        })
    }

    /// Returns whether a message waits to be published, now or again.
    pub fn is_waiting(&self, topic: &TopicName, name: &str) -> bool {
        self.replica.records().get(&record_of(topic, name)).is_some()
    }

    /// Returns when [`publish_due`](Self::publish_due) has something to do.
    pub(super) fn next_schedule(&self) -> Option<Instant> {
        let next =
            self.schedules.due.first().map(|(due, _)| Some(*due).max(self.schedules.resume_at));
        let is_held = self.restoring.is_some() || self.leaving || self.standstill.is_waiting();
        next.flatten().filter(|_| !is_held)
    }

    /// Computes the age of the scheduled messages that were loaded from a store.
    pub(super) fn date_schedules(&mut self, now: Instant) {
        let Some(today) = self.calendar.at(now) else { return };
        let records = self.replica.records().iter().filter(|(name, _)| name.starts_with(SCHEDULE));
        let dated = records.filter_map(|(name, record)| {
            let (plan, _) = Plan::decode(record.value.as_ref()?)?;
            let since = now.checked_sub(today.saturating_sub(plan.set_at?))?;
            Some((Arc::clone(name), Record { since, ..record.clone() }))
        });
        for (name, record) in dated.collect::<Vec<_>>() {
            self.replica.fold_record(&name, record);
        }
    }

    /// Notes when a message is due, after its record has changed.
    pub(super) fn look_at_schedule(&mut self, name: &Arc<str>) {
        let record = self.replica.records().get(name);
        let due = record.and_then(|(it, value)| Some(it.since + Plan::decode(value)?.0.delay));
        self.schedules.set(name, due);
    }

    /// Publishes the messages whose time has come, if it is this node's turn. [`handle_timeout`](Self::handle_timeout)
    /// does this as well.
    pub fn publish_due(&mut self, now: Instant) {
        self.check_standstill(now);
        let mut left = self.limits.at_once.get();
        while self.next_schedule().is_some_and(|due| due <= now)
            && let Some((_, name)) = self.schedules.due.first().cloned()
        {
            if left == 0 {
                self.schedules.resume_at = Some(now + PAUSE);
                return;
            }
            left -= 1;
            let record = self.replica.records().get(&name);
            let plan = record.and_then(|(it, value)| Some((it.since, Plan::decode(value)?)));
            let Some((since, (plan, message))) = plan else {
                self.schedules.set(&name, None);
                continue;
            };
            let due = since + plan.delay;
            let turn = due + TURN * self.rank(&name);
            match turn > now {
                // This node's rank improves if others die, so check again within one `TURN`.
                true => self.schedules.set(&name, Some(turn.min(now + TURN))),
                false => self.publish_planned(&name, plan, message, due, now),
            }
        }
    }

    fn publish_planned(
        &mut self,
        name: &Arc<str>,
        plan: Plan,
        message: Message,
        due: Instant,
        now: Instant,
    ) {
        let key = format!("{SCHEDULE}{} {}", plan.accepted, plan.turn);
        let cause = Cause::published(PushKey::Named(key.into()));
        let to = Recipients::Everyone;
        let body = message.as_bytes().clone();
        let published = self.publish_because(&plan.topic, to, message, Some(cause), now);
        if published == Err(Refused::NoRoom) {
            self.schedules.set(name, Some(now + TURN));
            return;
        }
        let next = plan.period.map(|period| {
            // Skip the periods that were missed while no node was running.
            let late = now.saturating_duration_since(due).as_nanos() % period.as_nanos().max(1);
            let delay = period.saturating_sub(Duration::from_nanos(late as u64));
            let set_at = self.calendar.at(now);
            Plan { delay, turn: plan.turn.saturating_add(1), set_at, ..plan }
        });
        self.update_record(name, next.map(|next| next.encode(&body)), now);
    }
}

impl Plan {
    /// Returns the plan and the message as the value of a record: the length of the plan, the plan, and the body.
    fn encode(&self, body: &[u8]) -> Bytes {
        let plan = rmp_serde::to_vec(self).expect("writing to memory does not fail");
        let length = u32::try_from(plan.len()).expect("a topic's name is short").to_be_bytes();
        [&length[..], &plan, body].concat().into()
    }

    /// Reads a plan and its message. Returns `None` if another version has written them differently.
    fn decode(value: &Bytes) -> Option<(Self, Message)> {
        let length = u32::from_be_bytes(*value.first_chunk()?) as usize;
        let end = length.checked_add(4).filter(|&end| end <= value.len())?;
        let plan: Self = rmp_serde::from_slice(&value[4..end]).ok()?;
        let is_valid = plan.delay <= LONGEST && plan.period.is_none_or(|it| it <= LONGEST);
        let body = value.slice(end..);
        let message =
            if plan.is_text { Message::from_utf8(body).ok()? } else { Message::binary(body) };
        is_valid.then_some((plan, message))
    }
}

/// Returns the name of the record for a message. No topic's name contains a line feed.
fn record_of(topic: &TopicName, name: &str) -> Arc<str> {
    format!("{SCHEDULE}{topic}\n{name}").into()
}
