//! Fleeting messages: ephemeral data, such as typing indicators and cursors.
//!
//! They are in no journal or log, are never acknowledged, and have no position. A message queued for a slow client or
//! peer is replaced by the next one from the same sending client with the same name, or dropped at a limit.

use std::sync::Arc;

use crate::{
    id::{Principal, SessionId, TopicName},
    message::Message,
    proto::{Budget, Entry, Recipients},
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
    /// Creates a fleeting message for the recipients `to` in `topic`. `from` is the session that sent it, if any.
    pub fn new(
        from: Option<SessionId>,
        topic: TopicName,
        to: Recipients,
        message: Message,
    ) -> Self {
        Self { from, entry: Arc::new(Entry::fleeting(topic, to, message)) }
    }

    /// Creates a message whose readers learn who has sent it: a principal, or else the guest with the session `from`.
    pub(crate) fn signed(
        (from, principal): (SessionId, Option<&Principal>),
        topic: TopicName,
        to: Recipients,
        message: Message,
    ) -> Self {
        let entry = Entry::fleeting(topic, to, message).signed_by(from, principal);
        Self { from: Some(from), entry: Arc::new(entry) }
    }

    /// Returns whether this message supersedes an earlier one: both have the same sending session, topic, recipients
    /// and event name. A message that no session has sent supersedes nothing.
    fn replaces(&self, earlier: &Self) -> bool {
        let new = &self.entry;
        let old = &earlier.entry;
        self.from.is_some()
            && self.from == earlier.from
            && new.topic() == old.topic()
            && new.to() == old.to()
            && name_of(new.message()) == name_of(old.message())
    }
}

/// Returns the name of an event, or nothing for any other message.
fn name_of(message: &Message) -> &[u8] {
    /// Longer than any name of an event, even with escapes.
    const MAX_SCANNED_BYTES: usize = 400;
    let Some(rest) = message.as_bytes().strip_prefix(b"[\"") else { return &[] };
    let end = rest.iter().take(MAX_SCANNED_BYTES).position(|&byte| byte == b'"');
    &rest[..end.unwrap_or(0)]
}

/// The fleeting messages that wait for one client. A cursor and a typing indicator of 250 senders fit.
pub(in crate::proto) type ClientQueue = FleetingQueue<512, { 64 << 10 }>;

/// The fleeting messages that wait for one peer. They are for all of its clients, in all topics.
pub(in crate::proto) type PeerQueue = FleetingQueue<1_024, { 2 << 20 }>;

/// A queue of at most `MAX` fleeting messages and `MAX_BYTES` bytes, though a single message may be
/// larger. At a limit, the oldest message is dropped.
#[derive(Debug, Default)]
pub(in crate::proto) struct FleetingQueue<const MAX: usize, const MAX_BYTES: usize>(Vec<Fleeting>);

impl<const MAX: usize, const MAX_BYTES: usize> FleetingQueue<MAX, MAX_BYTES> {
    /// Queues a message, in place of an earlier one that it supersedes. Drops the oldest messages while the queue
    /// exceeds its limits, but always keeps one. Returns how many messages were superseded or dropped.
    pub(in crate::proto) fn push(&mut self, message: Fleeting) -> u64 {
        let len_before = self.0.len();
        match self.0.iter_mut().find(|earlier| message.replaces(earlier)) {
            Some(earlier) => *earlier = message,
            None => self.0.push(message),
        }
        let bytes = |fleeting: &Fleeting| fleeting.entry.message().len();
        let mut queued_bytes: usize = self.0.iter().map(bytes).sum();
        while self.0.len() > MAX || (queued_bytes > MAX_BYTES && self.0.len() > 1) {
            queued_bytes -= bytes(&self.0.remove(0));
        }
        (len_before + 1 - self.0.len()) as u64
    }

    pub(in crate::proto) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(in crate::proto) fn has_topic(&self, topic: &TopicName) -> bool {
        self.0.iter().any(|message| message.entry.topic() == topic)
    }

    /// Removes the messages of the topics that `is_chosen` accepts, and returns them as a queue.
    pub(in crate::proto) fn split_off(&mut self, is_chosen: impl Fn(&TopicName) -> bool) -> Self {
        Self(self.0.extract_if(.., |message| is_chosen(message.entry.topic())).collect())
    }

    /// Puts back the messages that were [split off](Self::split_off).
    pub(in crate::proto) fn append(&mut self, mut other: Self) {
        self.0.append(&mut other.0);
    }

    /// Dequeues as many messages as the budget `left` allows, and deducts them from it.
    pub(in crate::proto) fn take(&mut self, left: &mut Budget) -> impl Iterator<Item = Fleeting> {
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
        taken.map(|fleeting| fleeting.entry.message().as_text().unwrap().to_owned()).collect()
    }

    #[test]
    fn a_queue_keeps_the_latest_message_per_client_and_all_application_messages() {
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
    fn an_event_replaces_only_one_of_the_same_name() {
        let mut queue = ClientQueue::default();
        for text in [r#"["typing",1]"#, r#"["cursor",1]"#, r#"["cursor",2]"#] {
            queue.push(said(Some(1), Recipients::Everyone, text));
        }
        assert_eq!(take(&mut queue, 9), [r#"["typing",1]"#, r#"["cursor",2]"#]);
    }

    #[test]
    fn a_queue_stays_within_its_message_and_byte_limits() {
        let mut queue = ClientQueue::default();
        let dropped: u64 = (0..580)
            .map(|number| queue.push(said(None, Recipients::Everyone, &number.to_string())))
            .sum();
        assert_eq!(dropped, 68);
        assert_eq!(take(&mut queue, 1), ["68"]);
        let long = "x".repeat(64 << 10);
        assert_eq!(queue.push(said(None, Recipients::Everyone, &long)), 511);
        assert_eq!(take(&mut queue, 9), [long]);
    }
}
