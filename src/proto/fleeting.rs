//! Fleeting messages, such as typing indicators and cursors: only the moment needs them.
//!
//! They are in no journal and in no log. Nobody acknowledges them, and they have no position. What still waits
//! for a slow client or peer is replaced by the next message of the same client, and dropped at a limit.

use std::sync::Arc;

use super::{Budget, Entry, Recipients};
use crate::{
    id::{SessionId, TopicName},
    message::Message,
};

/// A fleeting message.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Fleeting {
    /// The session of the client that it comes from, or `None` if the application sends it.
    pub from: Option<SessionId>,
    /// The message, with its topic and recipients. Its id means nothing.
    pub entry: Arc<Entry>,
}

impl Fleeting {
    /// Creates a message to a topic.
    pub fn new(
        from: Option<SessionId>,
        topic: TopicName,
        to: Recipients,
        message: Message,
    ) -> Self {
        Self { from, entry: Arc::new(Entry::fleeting(topic, to, message)) }
    }

    /// Returns whether an earlier message is out of date because of this one.
    fn replaces(&self, earlier: &Self) -> bool {
        let new = &self.entry;
        let old = &earlier.entry;
        self.from.is_some()
            && self.from == earlier.from
            && new.topic() == old.topic()
            && new.to() == old.to()
    }
}

/// The fleeting messages that wait for one client.
pub(super) type ClientQueue = FleetingQueue<32, { 64 << 10 }>;

/// The fleeting messages that wait for one peer. They are for all of its clients, in all topics.
pub(super) type PeerQueue = FleetingQueue<1_024, { 2 << 20 }>;

/// At most `MAX` fleeting messages, with at most `MAX_BYTES` if they are several. At a limit, the first one is
/// dropped.
#[derive(Debug, Default)]
pub(super) struct FleetingQueue<const MAX: usize, const MAX_BYTES: usize>(Vec<Fleeting>);

impl<const MAX: usize, const MAX_BYTES: usize> FleetingQueue<MAX, MAX_BYTES> {
    /// Adds a message. Returns how many others are dropped for it.
    pub(super) fn push(&mut self, message: Fleeting) -> u64 {
        let before = self.0.len();
        match self.0.iter_mut().find(|earlier| message.replaces(earlier)) {
            Some(earlier) => *earlier = message,
            None => self.0.push(message),
        }
        let bytes = |it: &Fleeting| it.entry.message().len();
        let mut left: usize = self.0.iter().map(bytes).sum();
        while self.0.len() > MAX || (left > MAX_BYTES && self.0.len() > 1) {
            left -= bytes(&self.0.remove(0));
        }
        (before + 1 - self.0.len()) as u64
    }

    /// Removes and returns the next messages, as far as `left` allows, which becomes less.
    pub(super) fn take(&mut self, left: &mut Budget) -> impl Iterator<Item = Fleeting> {
        let fits = |message: &&Fleeting| {
            let is_room = left.has_room();
            left.spend(&message.entry);
            is_room
        };
        let taken = self.0.iter().take_while(fits).count();
        self.0.drain(..taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(from: Option<u128>, to: Recipients, text: &str) -> Fleeting {
        let topic = TopicName::parse("/a").unwrap();
        Fleeting::new(from.map(SessionId::from_bits), topic, to, text.into())
    }

    fn take(queue: &mut ClientQueue, messages: usize) -> Vec<String> {
        let mut left = Budget { messages, bytes: 1 << 20 };
        let taken = queue.take(&mut left);
        taken.map(|it| it.entry.message().as_text().unwrap().to_owned()).collect()
    }

    #[test]
    fn the_latest_message_of_each_client_waits_and_all_of_the_application() {
        let (mut queue, all) = (ClientQueue::default(), || Recipients::Everyone);
        assert_eq!(queue.push(said(Some(1), all(), "1")), 0);
        queue.push(said(Some(2), all(), "2"));
        let only = Recipients::only([SessionId::from_bits(7)]);
        queue.push(said(Some(1), only, "for one"));
        assert_eq!(queue.push(said(Some(1), all(), "3")), 1);
        queue.push(said(None, all(), "4"));
        queue.push(said(None, all(), "5"));
        assert_eq!(take(&mut queue, 2), ["3", "2"]);
        assert_eq!(take(&mut queue, 9), ["for one", "4", "5"]);
    }

    #[test]
    fn little_waits_however_much_is_sent() {
        let mut queue = ClientQueue::default();
        let dropped: u64 = (0..100)
            .map(|number| queue.push(said(None, Recipients::Everyone, &number.to_string())))
            .sum();
        assert_eq!(dropped, 68);
        assert_eq!(take(&mut queue, 1), ["68"]);
        let long = "x".repeat(64 << 10);
        assert_eq!(queue.push(said(None, Recipients::Everyone, &long)), 31);
        assert_eq!(take(&mut queue, 9), [long]);
    }
}
