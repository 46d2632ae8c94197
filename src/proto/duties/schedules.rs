//! Scheduled messages, which are published after a delay, once or periodically.
//!
//! Each is a replicated record, so it outlives the node that accepted it. When it is due, a node chosen by
//! hash publishes it. If that node has died, the next in rank does so a second later. Both use the same
//! idempotency key, so the message counts once.
//!
//! A record is a named value that all nodes share. Its *plan* is the `ScheduleRecord` in that value: the topic, the
//! delay and the period.

use std::{
    ops::Bound,
    time::{Duration, Instant},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::sweep_timer::PAUSE;
use crate::{
    id::{Cause, MessageId, TopicName},
    message::Message,
    proto::{
        Record, RecordKey, Records, TimerKey, condition::clocks::Clocks,
        replication::record_key::RecordKind, time::Calendar, tools::deadlines::Deadlines,
        wire::marks::OwnKey,
    },
};

/// How long each node waits for the node ranked before it to publish a message.
const WAIT_PER_RANK: Duration = Duration::from_secs(1);

/// The shortest period of a periodic message.
const MIN_PERIOD: Duration = Duration::from_millis(100);

/// The longest delay and period. An instant cannot lie much further ahead.
const MAX_DELAY: Duration = Duration::from_secs(100 * 365 * 86_400);

/// A message that is published later.
#[derive(Debug, Deserialize, Serialize)]
pub(in crate::proto) struct ScheduleRecord {
    pub(in crate::proto) topic: TopicName,
    /// How long after the record was set the message is published.
    delay: Duration,
    /// The interval between repetitions, if the message is periodic.
    period: Option<Duration>,
    /// The operation that scheduled the message. Together with `turn`, it forms the idempotency key.
    accepted: MessageId,
    /// How many periods have passed. Those that were skipped count, so that all nodes give a moment the same key.
    turn: u64,
    is_text: bool,
    /// When the record was set, as the time since 1970. Only a store without ticks needs that.
    #[serde(default)]
    set_at: Option<Duration>,
}

/// A message that waits to be published.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Scheduled<'a> {
    /// Its topic and its name. As a text, this is the cursor for continuing a list after this message.
    pub key: &'a TimerKey,
    /// When it is published next.
    pub due: Instant,
    /// The interval between repetitions, if the message is periodic.
    pub period: Option<Duration>,
    /// How often it has been due.
    pub published: u64,
}

/// A message that this node must publish now.
#[derive(Debug)]
pub(in crate::proto) struct DueMessage {
    pub(in crate::proto) plan: ScheduleRecord,
    pub(in crate::proto) message: Message,
    /// When it was due.
    pub(in crate::proto) at: Instant,
}

/// This node's timers for scheduled messages, by their keys.
#[derive(Debug, Default)]
pub(in crate::proto) struct Schedules {
    timers: Deadlines<TimerKey>,
    /// When publishing resumes, if it is paused.
    resume_at: Option<Instant>,
    /// When this node last became able to publish. For a message that was due by then, its turn counts from there.
    able_since: Option<Instant>,
    loaded: Option<LoadedTimers>,
}

/// The timers of a store, whose ages lack the node's downtime until the node knows whether its clock is right.
#[derive(Debug)]
struct LoadedTimers {
    /// The records, with the ages that `clock` gives them.
    records: Vec<(RecordKey, Record)>,
    clock: Calendar,
}

impl Schedules {
    pub(in crate::proto) fn len(&self) -> usize {
        self.timers.len()
    }

    /// Notes when a message is due, after its record has changed.
    pub(in crate::proto) fn handle_record(&mut self, name: &TimerKey, records: &Records) {
        match DueMessage::read(name, records) {
            Some(due) => self.timers.set(name.clone(), due.at),
            None => self.timers.clear(name),
        }
    }

    pub(in crate::proto) fn handle_able(&mut self, now: Instant) {
        self.able_since = Some(now);
    }

    pub(in crate::proto) fn has_loaded(&self) -> bool {
        self.loaded.is_some()
    }

    /// Returns whether a message is due, or may be.
    pub(in crate::proto) fn has_waiting(&self, now: Instant) -> bool {
        self.has_loaded() || self.next_due().is_some_and(|due| due <= now)
    }

    /// Returns when a timer must be checked.
    pub(in crate::proto) fn next_due(&self) -> Option<Instant> {
        self.timers.next().map(|due| self.resume_at.map_or(due, |resume_at| due.max(resume_at)))
    }

    /// Returns the first timer that has expired.
    pub(in crate::proto) fn expired(&self, now: Instant) -> Option<TimerKey> {
        self.timers.due(now).cloned()
    }

    /// Returns the scheduled message `name`, whose timer has expired, if this node must publish it now. Each node waits
    /// `WAIT_PER_RANK` for each step of its `rank`, so that usually only one publishes. Returns `None` and
    /// sets the timer again if it is too early. Returns `None` and clears the timer if the message is gone.
    pub(in crate::proto) fn check(
        &mut self,
        name: &TimerKey,
        records: &Records,
        rank: u32,
        now: Instant,
    ) -> Option<DueMessage> {
        let Some(due) = DueMessage::read(name, records) else {
            self.timers.clear(name);
            return None;
        };
        let publish_at =
            self.able_since.map_or(due.at, |since| since.max(due.at)) + WAIT_PER_RANK * rank;
        if publish_at > now {
            // This node's rank improves if others die, so check again within one `WAIT_PER_RANK`.
            self.timers.set(name.clone(), publish_at.min(now + WAIT_PER_RANK));
            return None;
        }
        Some(due)
    }

    /// Tries a message again later, because it cannot be published now.
    pub(in crate::proto) fn retry(&mut self, name: TimerKey, now: Instant) {
        self.timers.set(name, now + WAIT_PER_RANK);
    }

    /// Pauses, so that the node can do other things.
    pub(in crate::proto) fn pause(&mut self, now: Instant) {
        self.resume_at = Some(now + PAUSE);
    }

    /// Computes the age of the scheduled messages that were loaded from a store.
    ///
    /// `stored_for` returns how long the store has had an operation, by this machine's clock alone. Only if it
    /// cannot tell does the clock of the scheduling node count, which may differ from this one.
    pub(in crate::proto) fn handle_loaded(
        &mut self,
        records: &Records,
        stored_for: impl Fn(MessageId) -> Option<Duration>,
        clock: Calendar,
        now: Instant,
    ) {
        let Some(today) = clock.at(now) else { return };
        let records = records.of_kind(RecordKind::Timer, Bound::Unbounded);
        let backdated_records = records.filter_map(|(key, record)| {
            let (plan, _) = ScheduleRecord::decode(record.value.as_ref()?)?;
            let since = match stored_for(record.by) {
                Some(time) => record.since.checked_sub(time)?,
                None => now.checked_sub(today.saturating_sub(plan.set_at?))?,
            };
            Some((key.clone(), Record { since, ..record.clone() }))
        });
        let records = Vec::from_iter(backdated_records);
        self.loaded = (!records.is_empty()).then_some(LoadedTimers { records, clock });
    }

    /// Takes the loaded records that have not changed since, backdated by their ages. Those leave out the time by which
    /// this node's clock was ahead of all its peers' `clocks`.
    pub(in crate::proto) fn take_loaded(
        &mut self,
        known: &Records,
        clocks: &Clocks,
        now: Instant,
    ) -> Vec<(RecordKey, Record)> {
        let Some(LoadedTimers { mut records, clock }) = self.loaded.take() else {
            return Vec::new();
        };
        let lead = clocks.lead_of(&clock, now);
        records
            .retain(|(key, record)| known.get(key).is_some_and(|(kept, _)| kept.by == record.by));
        for (_, record) in &mut records {
            record.since = record.since.checked_add(lead).unwrap_or(now);
        }
        records
    }

    /// Returns the scheduled messages that follow the cursor `after`. A topic as the cursor begins with that
    /// topic.
    pub(in crate::proto) fn list<'a>(
        records: &'a Records,
        after: &str,
    ) -> impl Iterator<Item = Scheduled<'a>> {
        let first = match (TimerKey::parse(after), TopicName::parse_any(after)) {
            (Some(last), _) => Bound::Excluded(last),
            (None, Some(topic)) => Bound::Included(TimerKey::new(&topic, "")),
            (None, None) => Bound::Unbounded,
        };
        records.of_kind(RecordKind::Timer, first.map(RecordKey::Timer)).filter_map(
            |(key, record)| {
                let RecordKey::Timer(key) = key else { return None };
                let (plan, _) = ScheduleRecord::decode(record.value.as_ref()?)?;
                let due = record.since + plan.delay;
                Some(Scheduled { key, due, period: plan.period, published: plan.turn })
            },
        )
    }
}

impl DueMessage {
    fn read(name: &TimerKey, records: &Records) -> Option<Self> {
        let (record, value) = records.get(&name.record())?;
        let (plan, message) = ScheduleRecord::decode(value)?;
        Some(Self { at: record.since + plan.delay, plan, message })
    }

    /// Returns the idempotency key with which every node would publish it.
    pub(in crate::proto) fn cause(&self) -> Cause {
        OwnKey::timer(self.plan.accepted, self.plan.turn)
    }

    /// Returns the encoded record that schedules the next repetition of a message, or `None` if it is not periodic. The
    /// repetition is due at the next whole period after `now`. `today` is the calendar time, if it is known.
    pub(in crate::proto) fn repetition(
        self,
        today: Option<Duration>,
        now: Instant,
    ) -> Option<Bytes> {
        let period = self.plan.period?;
        // Skip the periods that were missed while no node was running.
        let late_nanos = now.saturating_duration_since(self.at).as_nanos();
        let period_nanos = period.as_nanos().max(1);
        let delay = period.saturating_sub(Duration::from_nanos((late_nanos % period_nanos) as u64));
        let turn = self.plan.turn.saturating_add(1 + (late_nanos / period_nanos) as u64);
        Some(
            ScheduleRecord { delay, turn, set_at: today, ..self.plan }
                .encode(self.message.as_bytes()),
        )
    }
}

impl ScheduleRecord {
    /// Creates the record for a message that the operation `accepted` will schedule.
    ///
    /// `delay` and `period` are clamped to their limits. `turn` counts the periods that have passed, and `today` is the
    /// calendar time, if it is known.
    pub(in crate::proto) fn new(
        topic: TopicName,
        message: &Message,
        delay: Duration,
        period: Option<Duration>,
        accepted: MessageId,
        today: Option<Duration>,
    ) -> Self {
        Self {
            topic,
            delay: delay.min(MAX_DELAY),
            period: period.map(|period| period.clamp(MIN_PERIOD, MAX_DELAY)),
            accepted,
            turn: 0,
            is_text: message.is_text(),
            set_at: today,
        }
    }

    /// Encodes the value of the replicated record: the length of this header, the header, and the message's body.
    pub(in crate::proto) fn encode(&self, body: &[u8]) -> Bytes {
        let plan = rmp_serde::to_vec(self).expect("writing to memory does not fail");
        let length = u32::try_from(plan.len()).expect("a topic's name is short").to_be_bytes();
        [&length[..], &plan, body].concat().into()
    }

    /// Decodes a record's value: the header's length in four bytes, the header in MessagePack, and then the message.
    /// Returns `None` if the value is invalid, for example because another version has written it differently.
    fn decode(value: &Bytes) -> Option<(Self, Message)> {
        let length = u32::from_be_bytes(*value.first_chunk()?) as usize;
        let end = length.checked_add(4).filter(|&end| end <= value.len())?;
        let plan: Self = rmp_serde::from_slice(&value[4..end]).ok()?;
        let is_valid =
            plan.delay <= MAX_DELAY && plan.period.is_none_or(|period| period <= MAX_DELAY);
        let body = value.slice(end..);
        let message =
            if plan.is_text { Message::from_utf8(body).ok()? } else { Message::binary(body) };
        is_valid.then_some((plan, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::testing::{id, start};

    #[test]
    fn a_late_repetition_keeps_its_rhythm_and_has_a_new_key() {
        let (message, period, at) = (Message::text("tick"), Duration::from_secs(10), start());
        let plan = ScheduleRecord::new(
            TopicName::parse("/a").unwrap(),
            &message,
            period,
            Some(period),
            id(1, 0),
            None,
        );
        let first = DueMessage { plan, message, at };
        let cause = first.cause();
        let value = first.repetition(None, at + Duration::from_secs(33)).unwrap();
        let (plan, message) = ScheduleRecord::decode(&value).unwrap();
        assert_eq!((plan.delay, message.as_text()), (Duration::from_secs(7), Some("tick")));
        assert_ne!(DueMessage { plan, message, at }.cause(), cause);
    }
}
