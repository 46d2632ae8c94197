//! The queue of node events for applications that subscribe to them.

use std::time::{Duration, Instant};

use crate::{
    id::{NodeId, SessionId, TopicName},
    proto::{CloseReason, Detachment, Ending},
};

/// How many events may wait to be reported. At the limit, further events are only counted.
const MAX_WAITING: usize = 1_024;

/// How many combinations of topic and ending are counted separately. At the limit, further ones are
/// added to the last counter.
const MAX_KINDS: usize = 64;

/// How long drops are collected and then reported together.
const GATHER_FOR: Duration = Duration::from_secs(1);

/// The events that wait to be reported. Events are queued only while an application subscribes.
#[derive(Debug, Default)]
pub(in crate::proto) struct EventQueue {
    has_subscribers: bool,
    queued: Vec<NodeEvent>,
    missed_count: u64,
    drops: Vec<(TopicName, Ending, u64)>,
    /// When drops were last reported.
    drops_reported_at: Option<Instant>,
}

impl EventQueue {
    /// Sets whether any application subscribes to the events. If none does, the queue is cleared.
    pub(in crate::proto) fn set_followed(&mut self, has_subscribers: bool) {
        if !has_subscribers {
            *self = Self::default();
        }
        self.has_subscribers = has_subscribers;
    }

    /// Adds an event. `event` is called only if the event is to be reported.
    pub(in crate::proto) fn tell(&mut self, event: impl FnOnce() -> NodeEvent) {
        if !self.has_subscribers {
            return;
        }
        if self.queued.len() < MAX_WAITING {
            self.queued.push(event())
        } else {
            self.missed_count += 1
        }
    }

    /// Counts a message that was dropped before all sessions had it.
    ///
    /// Drops are counted by topic and cause (`ending`), and only while the application subscribes to events. Once there
    /// are `MAX_KINDS` such counts, a drop of a new kind is added to the last count.
    pub(in crate::proto) fn count_drop(&mut self, topic: &TopicName, ending: Ending) {
        if !self.has_subscribers {
            return;
        }
        let is_same_kind =
            |(of, how, _): &&mut (TopicName, Ending, u64)| of == topic && *how == ending;
        let is_full = self.drops.len() >= MAX_KINDS;
        match self.drops.iter_mut().find(is_same_kind) {
            Some((.., count)) => *count += 1,
            None if is_full => {
                if let Some((_, _, count)) = self.drops.last_mut() {
                    *count += 1;
                }
            }
            None => self.drops.push((topic.clone(), ending, 1)),
        }
    }

    /// Returns whether drops wait to be reported.
    pub(in crate::proto) fn has_drops(&self) -> bool {
        !self.drops.is_empty()
    }

    /// Takes the queued events. Adds the counts of dropped messages, at most once in each `GATHER_FOR`, and the number
    /// of events that were missed, if any.
    pub(in crate::proto) fn poll(&mut self, now: Instant) -> Vec<NodeEvent> {
        let mut events = std::mem::take(&mut self.queued);
        let is_due = |last| now.saturating_duration_since(last) >= GATHER_FOR;
        if self.has_drops() && self.drops_reported_at.is_none_or(is_due) {
            self.drops_reported_at = Some(now);
            let drops = self.drops.drain(..);
            events.extend(drops.map(|(topic, ending, messages)| NodeEvent::Dropped {
                topic,
                ending,
                messages,
            }));
        }
        if self.missed_count > 0 {
            events.push(NodeEvent::Missed(std::mem::take(&mut self.missed_count)));
        }
        events
    }

    #[inline]
    pub(in crate::proto) fn is_empty(&self) -> bool {
        self.queued.is_empty() && !self.has_drops() && self.missed_count == 0
    }
}

/// An event of a node, for applications that [follow](crate::proto::Core::set_followed) it.
///
/// An event of another node's session is reported when this node hears of it. Topic events describe
/// this node's copy of the topic.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum NodeEvent {
    /// A session's client has connected.
    SessionAttached {
        /// The session.
        session: SessionId,
        /// The node to which it is connected.
        node: NodeId,
        /// The path that it asked for.
        path: Box<str>,
        /// True if the session existed before.
        resumed: bool,
    },
    /// A session's client has disconnected.
    SessionDetached {
        /// The session.
        session: SessionId,
        /// The node to which it was connected.
        node: NodeId,
        /// The reason.
        why: Detachment,
    },
    /// A session has ended.
    SessionClosed {
        /// The session.
        session: SessionId,
        /// The node that owned it.
        node: NodeId,
        /// The reason.
        reason: CloseReason,
    },
    /// A client of this node was notified of a gap: messages for it were dropped.
    Gap {
        /// The client's session.
        session: SessionId,
        /// The topic.
        topic: TopicName,
    },
    /// A topic was opened on this node.
    TopicOpened(TopicName),
    /// A topic has neither sessions nor messages on this node any more.
    TopicClosed(TopicName),
    /// Messages were dropped before all their recipients had them. The drops of one second are
    /// reported together.
    Dropped {
        /// The topic.
        topic: TopicName,
        /// How the messages ended.
        ending: Ending,
        /// The number of messages.
        messages: u64,
    },
    /// Too many events happened, so this many were not reported.
    Missed(u64),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    fn topic(number: usize) -> TopicName {
        TopicName::parse(&format!("/{number}")).unwrap()
    }

    #[test]
    fn drops_of_one_second_are_reported_together() {
        let (mut news, begin) = (EventQueue::default(), start());
        news.count_drop(&topic(0), Ending::Expired);
        assert!(!news.has_drops(), "no application follows");
        news.set_followed(true);
        news.count_drop(&topic(0), Ending::Expired);
        let of = |number, messages| {
            let (topic, ending) = (topic(number), Ending::Expired);
            NodeEvent::Dropped { topic, ending, messages }
        };
        assert_eq!(news.poll(begin), [of(0, 1)]);
        for _ in 0..1_000 {
            news.count_drop(&topic(0), Ending::Expired);
        }
        for number in 1..100 {
            news.count_drop(&topic(number), Ending::Expired);
        }
        assert!(news.poll(begin + GATHER_FOR / 2).is_empty());
        let events = news.poll(begin + GATHER_FOR);
        assert_eq!((events.len(), &events[0]), (MAX_KINDS, &of(0, 1_000)));
        assert_eq!(events[MAX_KINDS - 1], of(63, 1 + 36), "the rest counts for the last");
        assert!(!news.has_drops());
    }

    #[test]
    fn events_beyond_the_queue_limit_are_reported_only_as_a_count() {
        let mut news = EventQueue::default();
        news.set_followed(true);
        let opened = || NodeEvent::TopicOpened(topic(0));
        (0..MAX_WAITING + 7).for_each(|_| news.tell(opened));
        let events = news.poll(start());
        assert_eq!((events.len(), events.last()), (MAX_WAITING + 1, Some(&NodeEvent::Missed(7))));
        news.tell(opened);
        news.set_followed(false);
        news.set_followed(true);
        assert!(news.poll(start()).is_empty());
    }
}
