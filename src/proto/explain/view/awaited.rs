//! Counts the kept messages that a reader still waits for. This runs on an operator's request, so publishing costs
//! nothing extra.

use super::View;
use crate::proto::{Entry, Position, Recipients, TopicKey, TopicState};

/// How many sessions are compared with one message. If it has more recipients, it counts until the topic's slowest
/// session is past it, even if that session is no recipient.
const MAX_COMPARED: usize = 16;

impl View<'_> {
    /// Returns how many messages of a topic a session or a subscription has yet to get, as far as this node has heard.
    ///
    /// `sessions` and `subscribers` are the positions that all readers of that kind have reached, or `None` if there is
    /// no such reader. This may visit each session and message of the topic. It adds their number to `steps`, the
    /// caller's measure of the work done.
    pub(crate) fn awaited(self, key: TopicKey, steps: &mut usize) -> u64 {
        let topic = self.replica.topics().get(key);
        *steps += 1;
        if topic.log.is_empty() {
            return 0;
        }
        let sessions = topic.settled();
        // Each `hold` lowers a position to what its subscriptions have read: first ordinary, then exclusive ones.
        let no_readers_yet = None;
        let subscribers = self.subscriptions.hold(key, &topic.name, no_readers_yet);
        let subscribers =
            self.subscriptions.durable.hold(topic, self.replica.origins(), subscribers);
        if sessions.is_none() && subscribers.is_none() {
            return 0;
        }
        *steps += topic.members.len() + topic.log.len();
        let awaited = topic.log.iter().filter(|entry| {
            let is_behind = |read: &Position| !read.covers(entry.place());
            subscribers.as_ref().is_some_and(is_behind) && entry.to().include_application()
                || sessions.as_ref().is_some_and(is_behind) && may_be_lacked(topic, entry)
        });
        awaited.count() as u64
    }

    /// Returns whether a subscription of this node, or an exclusive one of any node, selects a topic.
    #[cfg(feature = "control")]
    pub(crate) fn is_subscribed(self, topic: &crate::id::TopicName) -> bool {
        self.subscriptions.include(topic)
    }
}

/// Returns whether a recipient among the topic's sessions may still lack a message. If more than `MAX_COMPARED`
/// sessions would have to be checked, it returns true without checking.
fn may_be_lacked(topic: &TopicState, entry: &Entry) -> bool {
    let lacks =
        |session| topic.members.get(session).is_some_and(|member| member.lacks(entry.place()));
    match entry.to() {
        Recipients::Only(named) if named.len() <= MAX_COMPARED => named.iter().any(lacks),
        _ if topic.members.len() > MAX_COMPARED => true,
        to => topic.members.keys().filter(|session| to.include(**session)).any(lacks),
    }
}
