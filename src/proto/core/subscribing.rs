//! Subscriptions of the application on this node: see [`StartAt`].

use std::time::Instant;

use super::Core;
use crate::proto::LeaseState;
use crate::{
    id::TopicName,
    proto::{
        Act, Budget, History, HistoryReader, Page, Pattern, Position, Reading, Selection, StartAt,
        SubscriptionKey, Time,
    },
};

/// The soft size limit of a history page, in bytes. The last message may exceed it.
const PAGE_BYTES: usize = 1 << 20;

impl Core {
    /// Begins to read topics for the application on this node.
    ///
    /// A message that the subscription has not read counts as unread: it is kept until it was read, or until
    /// a limit is reached. Other nodes do not wait for it.
    ///
    /// Returns also the position at which the subscription begins.
    pub fn subscribe(&mut self, topics: Selection, start: &StartAt) -> (SubscriptionKey, Position) {
        let today = self.now.and_then(|now| self.calendar.at(now));
        let begun = self.subscriptions.insert(topics, start, &self.replica, today.map(Time::of));
        self.announce_needs();
        begun
    }

    /// Ends a subscription. Harmless if it has ended.
    pub fn unsubscribe(&mut self, key: SubscriptionKey) {
        self.exclusives.remove(key, &self.subscriptions);
        self.subscriptions.remove(key);
    }

    /// Returns what a subscription reads next, as far as `budget` allows. If that is nothing,
    /// the subscription is [woken](super::Outputs::subscriptions) once there is something.
    /// Returns `None` for a subscription that has ended.
    ///
    /// It reads nothing while a snapshot is being restored, or while this node may have lost the right to read an
    /// exclusive subscription. On a node that is stopping, an exclusive subscription gets no further messages.
    pub fn read_subscription(
        &mut self,
        key: SubscriptionKey,
        budget: Budget,
    ) -> Option<Vec<Reading>> {
        if self.restoring.is_some() || self.lease_state(key) == LeaseState::InDoubt {
            // Hold the subscription back during a restore: no position covers the snapshot's messages until it
            // ends.
            return self.subscriptions.hold_back(key);
        }
        if !self.is_able_to(Act::Consume)
            && let Some(nothing) = self.subscriptions.finish(key)
        {
            return Some(nothing); // Another node continues after the handled messages.
        }
        self.subscriptions.read(key, &self.replica, budget)
    }

    /// Sets how much is kept for later readers of the topics that match. The first match counts.
    pub fn set_history(&mut self, history: Vec<(Pattern, History)>, now: Instant) {
        self.replica.topics_mut().set_history(history);
        self.sweeps.soon(now);
    }

    /// Sets the last-value topics: a session that joins one receives its latest message, if still kept.
    pub fn set_latest(&mut self, latest: Vec<Pattern>) {
        self.replica.topics_mut().set_latest(latest);
    }

    /// Sets the topics that have a shared state, before any topic exists.
    pub fn set_states(&mut self, patterns: Vec<Pattern>) {
        self.replica.topics_mut().state_patterns = patterns;
    }

    /// Returns a page of a topic's history as `reader` may see it: the newest kept messages before the position
    /// `before`, or the newest of all with `None`. The page has at most `at_most` messages, and about a mebibyte.
    pub fn history(
        &self,
        topic: &TopicName,
        reader: HistoryReader,
        before: Option<&Position>,
        at_most: usize,
    ) -> Page {
        let mut end = self.replica.topics().end_of(topic, self.replica.applied());
        if let Some(mut before) = before.cloned() {
            if self.replica.topics().history_of(topic) != History::NONE {
                self.replica.translate_in(topic, &mut before);
            }
            end.meet(&before); // Messages that are not applied yet will arrive as new ones.
        }
        self.replica.topics().page(topic, reader, end, (at_most, PAGE_BYTES), self.now)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::{
        id::{NodeId, SessionId},
        proto::{CoreLimits, Gap, LogLimits, Older, Recipients},
    };

    const ALL: Budget = Budget { messages: usize::MAX, bytes: usize::MAX };

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    fn core(messages: usize) -> Core {
        let messages = messages.try_into().unwrap();
        let log = LogLimits { messages, ..LogLimits::default() };
        Core::new(NodeId::from_bits(1), CoreLimits { log, ..CoreLimits::default() })
    }

    fn name(topic: &str) -> TopicName {
        TopicName::parse(topic).unwrap()
    }

    fn publish(core: &mut Core, topic: &str, text: &str, now: Instant) {
        core.publish(&name(topic), Recipients::Everyone, text.into(), now).unwrap();
    }

    fn one(topic: &str) -> Selection {
        Selection::Topic(name(topic))
    }

    fn all(pattern: &str) -> Selection {
        Selection::Pattern(pattern.parse().unwrap())
    }

    fn subscribe(core: &mut Core, topics: Selection, start: &StartAt) -> SubscriptionKey {
        core.subscribe(topics, start).0
    }

    /// Returns the texts that a subscription reads, `GAP` for each gap, and the last position.
    fn read(core: &mut Core, key: SubscriptionKey, budget: Budget) -> (Vec<String>, Position) {
        let (mut texts, mut last) = (Vec::new(), Position::new());
        for reading in core.read_subscription(key, budget).unwrap() {
            let (text, position) = match reading {
                Reading::Message { entry, position } => {
                    (entry.message().as_text().unwrap().to_owned(), position)
                }
                Reading::Gap { gap: Gap { topic, .. }, position } => {
                    (format!("GAP {topic}"), position)
                }
                Reading::Missed { gap, position } => (format!("MISSED {}", gap.topic), position),
            };
            texts.push(text);
            last = position;
        }
        (texts, last)
    }

    #[test]
    fn a_subscription_begins_now_at_a_position_or_with_the_oldest_message() {
        let (mut core, now) = (core(10), start());
        publish(&mut core, "/a", "1", now);
        let from_now = subscribe(&mut core, one("/a"), &StartAt::Now);
        let oldest = subscribe(&mut core, one("/a"), &StartAt::Oldest);
        assert!(read(&mut core, from_now, ALL).0.is_empty());
        assert_eq!(std::mem::take(core.outputs().subscriptions), []);
        publish(&mut core, "/b", "other", now);
        assert_eq!(std::mem::take(core.outputs().subscriptions), []);
        publish(&mut core, "/a", "2", now);
        assert_eq!(std::mem::take(core.outputs().subscriptions), [from_now]);
        assert_eq!(read(&mut core, from_now, ALL).0, ["2"]);
        let (texts, position) = read(&mut core, oldest, Budget { messages: 1, bytes: 9 });
        assert_eq!(texts, ["1"]);
        let later = subscribe(&mut core, one("/a"), &StartAt::Position(position));
        assert_eq!(read(&mut core, later, ALL).0, ["2"]);
        core.unsubscribe(later);
        assert!(core.read_subscription(later, ALL).is_none());
    }

    #[test]
    fn a_slow_subscription_gets_a_gap_where_a_limit_was_reached() {
        let (mut core, now) = (core(3), start());
        let key = subscribe(&mut core, one("/a"), &StartAt::Now);
        for number in 0..5 {
            publish(&mut core, "/a", &number.to_string(), now);
        }
        let (texts, position) = read(&mut core, key, ALL);
        assert_eq!(texts, ["GAP /a", "2", "3", "4"]);
        // An unread message is kept for the subscription until it expires, although no session needs it.
        publish(&mut core, "/a", "5", now);
        let later = now + LogLimits::default().floor;
        core.handle_timeout(later);
        assert_eq!(core.replica().topics().messages(), 1, "the rest was read");
        core.handle_timeout(now + LogLimits::default().unread_for);
        assert_eq!(core.replica().topics().len(), 0);
        assert_eq!(read(&mut core, key, ALL).0, ["GAP /a"]);
        assert!(read(&mut core, key, ALL).0.is_empty());
        let again = subscribe(&mut core, one("/a"), &StartAt::Position(position));
        assert_eq!(
            read(&mut core, again, ALL).0,
            ["GAP /a"],
            "the topic is forgotten, its loss is not"
        );
    }

    #[test]
    fn a_subscriber_that_resumes_after_settled_messages_were_trimmed_gets_a_gap() {
        let (mut core, now) = (core(9), start());
        let first = subscribe(&mut core, all("/*"), &StartAt::Now);
        publish(&mut core, "/a", "1", now);
        let (_, position) = read(&mut core, first, ALL);
        core.unsubscribe(first);
        let same = subscribe(&mut core, all("/*"), &StartAt::Position(position.clone()));
        assert!(read(&mut core, same, ALL).0.is_empty());
        core.unsubscribe(same);
        publish(&mut core, "/a", "2", now);
        core.handle_timeout(now + LogLimits::default().floor + Duration::from_secs(1));
        let again = subscribe(&mut core, all("/*"), &StartAt::Position(position));
        assert_eq!(read(&mut core, again, ALL).0, ["GAP /a"]);
        let oldest = subscribe(&mut core, all("/*"), &StartAt::Oldest);
        assert!(
            read(&mut core, oldest, ALL).0.is_empty(),
            "there is no gap before the oldest message"
        );
    }

    /// Goal: a subscriber that resumes from a stored position misses nothing, in any topic.
    #[test]
    fn resuming_a_pattern_subscription_skips_no_message_of_any_topic() {
        let (mut core, now) = (core(99), start());
        let key = subscribe(&mut core, all("/{room}"), &StartAt::Now);
        for number in 0..9 {
            publish(&mut core, ["/c", "/a", "/b"][number % 3], &number.to_string(), now);
        }
        let mut had: Vec<String> = Vec::new();
        loop {
            let (texts, position) = read(&mut core, key, Budget { messages: 1, bytes: 9 });
            if texts.is_empty() {
                break;
            }
            had.extend(texts);
            let again = subscribe(&mut core, all("/{room}"), &StartAt::Position(position));
            let (rest, _) = read(&mut core, again, ALL);
            core.unsubscribe(again);
            let is_there = |number: usize| {
                let text = number.to_string();
                had.contains(&text) || rest.contains(&text)
            };
            assert!((0..9).all(is_there), "{had:?} then {rest:?}");
            if had.len() == 9 {
                assert!(rest.is_empty(), "{rest:?}");
            }
        }
        assert_eq!(had.len(), 9);
    }

    #[test]
    fn a_topic_with_only_history_is_counted_and_is_trimmed_when_the_history_expires() {
        let (mut core, now) = (core(9), start());
        let history = History { kept_for: Duration::from_secs(60), ..History::default() };
        core.set_history(vec![("/a".parse().unwrap(), history)], now);
        publish(&mut core, "/a", "1", now);
        publish(&mut core, "/b", "1", now);
        let page = |core: &Core| core.history(&name("/a"), HistoryReader::Application, None, 9);
        for second in 1..60 {
            core.handle_timeout(now + Duration::from_secs(second));
            assert_eq!(core.accounting().unaccounted(), 0);
        }
        assert_eq!(core.replica().topics().messages(), 1, "/b has no history");
        assert_eq!((page(&core).entries.len(), page(&core).older), (1, Older::None));
        for second in 60..65 {
            core.handle_timeout(now + Duration::from_secs(second));
        }
        assert_eq!(core.replica().topics().len(), 0);
        assert_eq!((page(&core).entries.len(), page(&core).older), (0, Older::Dropped));
    }

    #[test]
    fn a_message_for_some_sessions_only_is_not_for_subscribers() {
        let (mut core, now) = (core(9), start());
        let key = subscribe(&mut core, all("*"), &StartAt::Now);
        let session = SessionId::from_bits(7);
        for to in [Recipients::only([session]), Recipients::except([session])] {
            let text = format!("{to:?}");
            core.publish(&name("/a"), to, text.into(), now).unwrap();
        }
        let (texts, _) = read(&mut core, key, ALL);
        assert!(matches!(&texts[..], [text] if text.starts_with("Except")), "{texts:?}");
    }
}
