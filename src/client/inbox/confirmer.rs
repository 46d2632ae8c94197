//! Confirms a node's marks topic by topic, so that a slow reader holds up no other channel.
//!
//! A topic is *behind* while confirmations leave it out. The node goes on sending it until a reader's queue is full.
//! It is then *paused* until half of that queue is read.

use std::{
    collections::BTreeMap,
    mem,
    time::{Duration, Instant},
};

use tracing::warn;

use crate::{
    id::TopicName,
    proto::{PartialConfirmation, wire::postman::FromClient},
};

/// How long a mark waits for readers. Then it is confirmed for the other topics.
const MARK_WAIT: Duration = Duration::from_millis(100);

/// How long an event may stay unread before a warning names its channel.
const WARN_AFTER: Duration = Duration::from_secs(60);

/// Decides which confirmation of the latest mark is due.
#[derive(Debug, Default)]
pub(in crate::client) struct Confirmer {
    latest: LastMark,
    waits_until: Option<Instant>,
    /// The last confirmation of the latest mark.
    sent: Option<FromClient>,
    behind: BTreeMap<TopicName, Behind>,
}

/// The last mark before an event. The default precedes all marks.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct LastMark {
    connection: u64,
    number: u64,
}

/// What the readers of a topic have not had yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backlog {
    pub(super) oldest: LastMark,
    pub(super) fill: Fill,
}

/// How much of its limit a queue uses.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Fill {
    Low,
    OverHalf,
    Full,
}

#[derive(Debug)]
struct Behind {
    oldest: LastMark,
    /// When `oldest` last changed.
    since: Instant,
    is_paused: bool,
    has_warned: bool,
}

impl Confirmer {
    /// Begins a connection or a series of polls, whose marks count from one.
    pub(in crate::client) fn handle_hello(&mut self) {
        self.latest = LastMark { connection: self.latest.connection + 1, number: 0 };
        self.waits_until = None;
    }

    /// Handles a new mark, or one that the node repeats because a confirmation may be lost.
    pub(in crate::client) fn handle_mark(&mut self, number: u64, now: Instant) {
        self.latest.number = number;
        self.waits_until = Some(now + MARK_WAIT);
        self.sent = None;
    }

    pub(in crate::client) fn handle_timeout(&mut self, now: Instant) {
        self.waits_until.take_if(|until| *until <= now);
    }

    /// Returns the confirmation of a mark for all topics.
    pub(super) fn confirm_whole(&mut self, number: u64) -> FromClient {
        if number == self.latest.number {
            self.waits_until = None;
            self.sent = Some(FromClient::Confirm(number));
        }
        FromClient::Confirm(number)
    }

    /// Returns the confirmation to send now, if it differs from the last one.
    pub(super) fn poll_transmit(
        &mut self,
        mut backlogs: BTreeMap<TopicName, Backlog>,
        now: Instant,
    ) -> Option<FromClient> {
        if self.latest.number == 0 {
            return None;
        }
        let is_open = !matches!(self.sent, Some(FromClient::Confirm(_)));
        backlogs.retain(|topic, backlog| {
            is_open && backlog.oldest < self.latest || self.must_pause(topic, backlog.fill)
        });
        let may_catch_up = |(topic, backlog): (&TopicName, &Backlog)| {
            backlog.fill != Fill::Full && !self.behind.contains_key(topic)
        };
        if self.waits_until.is_some() && backlogs.iter().any(may_catch_up) {
            return None;
        }
        self.waits_until = None;
        self.behind.retain(|topic, _| backlogs.contains_key(topic));
        for (topic, backlog) in backlogs {
            self.leave_out(&topic, backlog, now);
        }
        let frame = Some(self.frame());
        if frame == self.sent {
            return None;
        }
        self.sent.clone_from(&frame);
        frame
    }

    pub(in crate::client) const fn poll_timeout(&self) -> Option<Instant> {
        self.waits_until
    }

    pub(super) const fn latest(&self) -> LastMark {
        self.latest
    }

    pub(super) fn behind(&self) -> impl Iterator<Item = &TopicName> {
        self.behind.keys()
    }

    fn must_pause(&self, topic: &TopicName, fill: Fill) -> bool {
        match fill {
            Fill::Low => false,
            Fill::OverHalf => self.behind.get(topic).is_some_and(|behind| behind.is_paused),
            Fill::Full => true,
        }
    }

    /// Records that a topic is behind. Warns once if its reader seems to be stuck.
    fn leave_out(&mut self, topic: &TopicName, Backlog { oldest, fill }: Backlog, now: Instant) {
        let is_paused = self.must_pause(topic, fill);
        let new = Behind { oldest, since: now, is_paused, has_warned: false };
        let behind = self.behind.entry(topic.clone()).or_insert(new);
        behind.is_paused = is_paused;
        if mem::replace(&mut behind.oldest, oldest) != oldest {
            behind.since = now;
        }
        if !behind.has_warned && (is_paused || behind.since + WARN_AFTER <= now) {
            behind.has_warned = true;
            // The name of a private topic contains the session's secret id.
            let channel = if topic.is_private() { "~" } else { topic.as_str() };
            warn!(channel, is_paused, "events are not read: call `next`, or drop the listener");
        }
    }

    fn frame(&self) -> FromClient {
        if self.behind.is_empty() {
            return FromClient::Confirm(self.latest.number);
        }
        let mut partial = PartialConfirmation::default();
        if self.behind.len() <= PartialConfirmation::MAX_TOPICS {
            partial.mark = self.latest.number;
        }
        for (topic, behind) in self.behind.iter().take(PartialConfirmation::MAX_TOPICS) {
            partial.except.push(topic.clone());
            if !behind.is_paused {
                let LastMark { connection, number } = behind.oldest;
                let consumed = if connection == self.latest.connection { number } else { 0 };
                partial.reading.insert(topic.clone(), consumed);
            }
        }
        FromClient::ConfirmPartly(partial)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_topic_is_left_out_after_a_wait_and_paused_until_half_of_its_queue_is_read() {
        let now = crate::base::clock::now();
        let poll = |confirmer: &mut Confirmer, fill| {
            let backlog = Backlog { oldest: LastMark::default(), fill };
            let backlogs = [(TopicName::parse("/a").unwrap(), backlog)].into();
            confirmer.poll_transmit(backlogs, now).map(|frame| frame.encode())
        };
        let reading = r#"{"confirm":0,"mark":1,"except":["/a"],"reading":{"/a":0}}"#;
        let paused = r#"{"confirm":0,"mark":1,"except":["/a"]}"#;
        let mut confirmer = Confirmer::default();
        confirmer.handle_hello();
        confirmer.handle_mark(1, now);
        assert_eq!(poll(&mut confirmer, Fill::Low), None);
        confirmer.handle_timeout(now + MARK_WAIT);
        assert_eq!(poll(&mut confirmer, Fill::OverHalf).unwrap(), reading);
        assert_eq!(poll(&mut confirmer, Fill::Full).unwrap(), paused);
        assert_eq!(poll(&mut confirmer, Fill::OverHalf), None);
        assert_eq!(poll(&mut confirmer, Fill::Low).unwrap(), reading);
        assert_eq!(confirmer.poll_transmit(BTreeMap::new(), now), Some(FromClient::Confirm(1)));
    }
}
