//! A published message, as a topic's log holds it and its readers share it.
//!
//! A *duplicate* has the same cause as another message.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;

use crate::{
    id::{Cause, MessageId, NodeId, Principal, PushKey, Seq, SessionId, SortKey, TopicName},
    message::{Message, TraceContext},
    proto::{Recipients, Time, log::version::StateNotice, position::PAST, wire::marks::OwnKey},
};

/// One published message, shared by all its readers.
#[derive(Clone, Debug)]
#[repr(C)] // A retirement reads the first three fields of many entries, so they stay together.
pub struct Entry {
    pub(in crate::proto) id: MessageId,
    pub(in crate::proto) time: Time,
    /// True if the message's origin is retired: see [`place`](Self::place).
    pub(in crate::proto) is_past: bool,
    /// True if the message is for all readers of a topic that keeps its last value.
    pub(in crate::proto) is_value: bool,
    /// Set if the topic has a shared state, and the message only names its version.
    pub(in crate::proto) notice: Option<StateNotice>,
    pub(in crate::proto) cause: Option<Cause>, // Its alignment needs no padding here.
    pub(in crate::proto) topic: TopicName,
    pub(in crate::proto) to: Recipients,
    pub(in crate::proto) message: Message,
    /// How long other nodes had kept the message before it came here.
    pub(in crate::proto) age: Duration,
    /// The recipients and the payload of a duplicate before it was emptied. A history shows them if the duplicate is
    /// the earlier of the two messages.
    pub(in crate::proto) original: Option<Box<(Recipients, Message)>>,
    /// The form that was encoded first, with its number. The readers of most messages need no other.
    first_encoding: OnceLock<(usize, Bytes)>,
    other_encodings: OnceLock<Box<[OnceLock<Bytes>; Self::FORMS]>>,
}

impl Entry {
    /// How many encoded forms can be kept next to a message.
    pub const FORMS: usize =
        9 + cfg!(feature = "grpc") as usize + 2 * cfg!(feature = "socketio") as usize;

    /// The approximate overhead of an entry with several forms, in bytes. The encoded forms themselves are
    /// not counted. Each form in use is another copy of the message.
    const OVERHEAD_BYTES: usize = 224 + 40 * Self::FORMS;

    /// Creates the entry of message `id`, published to `topic` for the recipients `to`.
    ///
    /// The time and the age that `message` carries move into the entry.
    pub fn new(id: MessageId, topic: TopicName, to: Recipients, mut message: Message) -> Self {
        Self {
            id,
            topic,
            to,
            time: Time::from_bits(std::mem::take(&mut message.time)),
            age: Duration::from_millis(std::mem::take(&mut message.age_ms)),
            message,
            cause: None,
            is_past: false,
            is_value: false,
            notice: None,
            original: None,
            first_encoding: OnceLock::new(),
            other_encodings: OnceLock::new(),
        }
    }

    /// Creates the entry of a [fleeting](crate::proto::Fleeting) message, which has no id of its own.
    pub(in crate::proto) fn fleeting(topic: TopicName, to: Recipients, message: Message) -> Self {
        // No real operation ever gets this sequence number.
        let id = MessageId::new(NodeId::from_bits(0), Seq::new(u64::MAX));
        Self::new(id, topic, to, message)
    }

    /// Records the sender of a fleeting message: its session, and its user's name, which is empty for a guest. Both are
    /// stored in the field `cause`, which a fleeting message does not otherwise use.
    pub(in crate::proto) fn signed_by(
        self,
        session: SessionId,
        principal: Option<&Principal>,
    ) -> Self {
        let name = PushKey::Named(principal.map_or("", Principal::as_str).into());
        Self { cause: Some(Cause::new(session, name, 0)), ..self }
    }

    /// Returns the session and the principal that have sent a fleeting message, if its readers may know.
    pub(crate) fn sender(&self) -> Option<(SessionId, Option<&str>)> {
        let cause = self.cause.as_ref().filter(|_| self.is_fleeting())?;
        let PushKey::Named(name) = &cause.key else { return None };
        Some((cause.session, Some(&**name).filter(|name| !name.is_empty())))
    }

    /// Returns whether this is a fleeting message.
    pub fn is_fleeting(&self) -> bool {
        self.id.seq == Seq::new(u64::MAX)
    }

    /// Sets the entry's cause: the push that made a handler publish it.
    #[must_use]
    pub fn caused_by(self, cause: Option<Cause>) -> Self {
        Self { cause, ..self }
    }

    /// Returns when the message was published, as the time since 1970, if the application has given it a key.
    pub fn keyed_at(&self) -> Option<Duration> {
        let is_keyed = self.cause.as_ref()?.published_key().is_some();
        let is_scheduled = self.own_key() == Some(OwnKey::Timer);
        (self.time != Time::NONE && is_keyed && !is_scheduled).then(|| self.time.since_1970())
    }

    pub(in crate::proto) fn add_age(&mut self, age: Duration) {
        self.age = self.age.saturating_add(age);
    }

    /// Returns a copy with other contents, which keeps the entry's place in the log.
    pub(in crate::proto) fn with(&self, to: Recipients, message: Message) -> Self {
        let Self { time, age, is_past, is_value, notice, .. } = *self;
        let other = Self::new(self.id, self.topic.clone(), to, message);
        Self { time, age, is_past, is_value, notice, cause: self.cause.clone(), ..other }
    }

    /// Returns whether this is an answer to which its node must add pages of history. Only such an answer names its
    /// recipient, so no application can make one.
    #[cfg(feature = "node")]
    #[inline]
    pub(crate) fn has_pages(&self) -> bool {
        matches!(self.to, Recipients::Only(_))
            && self.cause.as_ref().is_some_and(|cause| cause.as_answer().is_some())
    }

    /// Returns a copy of an answer that [has pages](Self::has_pages), with them in `message`.
    #[cfg(feature = "node")]
    pub(crate) fn with_pages(&self, message: Message) -> Self {
        self.with(Recipients::Everyone, message)
    }

    /// Returns a copy without payload and recipients. It remembers them if `is_history` is true.
    pub(in crate::proto) fn emptied(&self, is_history: bool) -> Self {
        let original = is_history.then(|| Box::new((self.to.clone(), self.message.clone())));
        Self { original, ..self.with(Recipients::only([]), Message::binary(Bytes::new())) }
    }

    /// Returns a [gap](Self::is_gap) for all readers, which takes the entry's place in the log.
    #[cfg(feature = "tables")]
    pub(in crate::proto) fn as_gap(&self, key: &str) -> Self {
        let gap = self.with(Recipients::only([]), Self::gap_for(&Recipients::Everyone));
        Self { cause: Some(OwnKey::gap(key)), is_value: false, notice: None, ..gap }
    }

    /// Returns the entry as it was before it was [emptied](Self::emptied), if that is remembered.
    pub(in crate::proto) fn with_original_payload(self: &Arc<Self>) -> Arc<Self> {
        match self.original.as_deref() {
            Some((to, message)) => Arc::new(self.with(to.clone(), message.clone())),
            None => Arc::clone(self),
        }
    }

    /// Returns the message's place in [positions](crate::proto::Position). That is its id, until its origin is retired.
    pub fn place(&self) -> MessageId {
        if self.is_past { MessageId::new(PAST, self.time.seq()) } else { self.id }
    }

    /// Returns when the message was published, as the time since 1970. `None` if its node gave it no time of day.
    #[cfg(feature = "node")]
    pub(crate) fn published(&self) -> Option<Duration> {
        // Without a calendar, the times of a topic count up from zero.
        const EARLIEST: Duration = Duration::from_secs(1_000_000_000);
        Some(self.time.distance(Time::NONE)).filter(|time| *time >= EARLIEST)
    }

    /// Returns the key by which a history is sorted.
    pub(in crate::proto) fn rank(&self) -> (Time, NodeId) {
        (self.time, self.id.origin)
    }

    /// Returns the key by which a history is sorted, in the form that readers get.
    pub fn sort_key(&self) -> SortKey {
        SortKey::new(self.time.seq().get(), self.id.origin)
    }

    /// Returns whether the message is a value of its topic, so that one with a higher sort key replaces it.
    pub fn is_value(&self) -> bool {
        self.is_value
    }

    /// Returns whether this answers a question that a client has asked, and has no pages of history.
    pub(crate) fn is_plain_answer(&self) -> bool {
        self.to == Recipients::Everyone && self.is_answer()
    }

    /// Returns whether this answers a question that a client has asked.
    pub(crate) fn is_answer(&self) -> bool {
        self.cause.as_ref().is_some_and(|cause| cause.as_answer().is_some() && !cause.key.is_news())
    }

    /// Returns whether this stands for messages that were lost before they came to the topic: see
    /// [`Core::publish_gap`](crate::proto::Core::publish_gap). Its readers get a gap.
    pub fn is_gap(&self) -> bool {
        // If two nodes publish the same gap, the duplicate entry is emptied and is no gap.
        self.to.are_none() && !self.message.is_empty() && self.own_key() == Some(OwnKey::Gap)
    }

    pub(in crate::proto) fn own_key(&self) -> Option<OwnKey> {
        self.cause.as_ref().and_then(OwnKey::of)
    }

    /// Returns the payload of a gap that only these readers get.
    #[cfg(feature = "node")]
    pub(in crate::proto) fn gap_for(readers: &Recipients) -> Message {
        Message::binary(rmp_serde::to_vec(readers).expect("writing to memory does not fail"))
    }

    /// Returns who gets this [gap](Self::is_gap). That is everyone, unless its payload names readers.
    pub(in crate::proto) fn readers_of_gap(&self) -> Recipients {
        rmp_serde::from_slice(self.message.as_bytes()).unwrap_or_default()
    }

    /// Returns the push that made a handler publish it, or the key with which it was published, if there was
    /// one. Two messages of one topic with one cause are the same message. It was published twice, because
    /// two nodes did not know of each other at that moment.
    pub fn cause(&self) -> Option<&Cause> {
        self.cause.as_ref()
    }

    /// Returns the message's id.
    pub fn id(&self) -> MessageId {
        self.id
    }

    /// Returns the message's topic.
    pub fn topic(&self) -> &TopicName {
        &self.topic
    }

    /// Returns the recipients.
    pub fn to(&self) -> &Recipients {
        &self.to
    }

    /// Returns whether the message is only for named sessions, or is the duplicate of such a message.
    pub(crate) fn is_private(&self) -> bool {
        !self.private_recipients().is_empty()
    }

    /// Returns whether the entry counts towards the limits of a history. Private messages, gaps and notices do not.
    pub(in crate::proto) fn counts_in_history(&self) -> bool {
        !self.is_private() && !self.is_gap() && self.notice.is_none()
    }

    /// Returns the sessions of a [private](Self::is_private) message, and none for any other.
    pub(in crate::proto) fn private_recipients(&self) -> &[SessionId] {
        match self.original.as_deref().map_or(&self.to, |(to, _)| to) {
            Recipients::Only(sessions) => sessions,
            Recipients::Everyone | Recipients::Except(_) => &[],
        }
    }

    /// Returns the message itself.
    pub fn message(&self) -> &Message {
        &self.message
    }

    /// Returns the message as a transport writes it. It is encoded once and shared by all clients
    /// of that transport. `form` identifies the form, and is less than [`FORMS`](Self::FORMS).
    pub fn form(&self, form: usize, encode: impl Fn(&Self) -> Bytes) -> &Bytes {
        let (first, bytes) = self.first_encoding.get_or_init(|| (form, encode(self)));
        if *first == form {
            return bytes;
        }
        self.other_encodings.get_or_init(Box::default)[form].get_or_init(|| encode(self))
    }

    /// Returns how much memory the entry takes, in bytes.
    ///
    /// A duplicate whose payload was removed counts with its `original` payload and recipients, if it still holds them.
    pub(in crate::proto) fn cost(&self) -> usize {
        let original = self.original.as_deref().map(|(to, message)| (to, message));
        let (to, message) = original.unwrap_or((&self.to, &self.message));
        let recipient_bytes = to.named() * size_of::<SessionId>();
        let key = self.cause.as_ref().map_or(0, |cause| cause.key.cost());
        let trace = message.trace().map_or(0, |_| size_of::<TraceContext>());
        Self::OVERHEAD_BYTES
            + message.len()
            + self.topic.as_str().len()
            + recipient_bytes
            + key
            + trace
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_encoded_once_for_each_transport_format() {
        let entry =
            Entry::fleeting(TopicName::parse("/a").unwrap(), Recipients::Everyone, "m".into());
        for (form, text) in [(3, "first"), (0, "second"), (8, "third")] {
            assert_eq!(entry.form(form, |_| text.into()), text);
            assert_eq!(entry.form(form, |_| panic!("form {form} is encoded again")), text);
        }
    }

    #[test]
    fn the_memory_of_an_entry_includes_recipients_topic_and_key() {
        let id = MessageId::new(NodeId::from_bits(1), Seq::FIRST);
        let cost = |topic: &str, to, key| {
            let topic = TopicName::parse(topic).unwrap();
            let cause = Cause::new(SessionId::from_bits(1), key, 0);
            Entry::new(id, topic, to, "m".into()).caused_by(Some(cause)).cost()
        };
        let number = || PushKey::Counted { epoch: 1, number: 1 };
        let plain = cost("/a", Recipients::Everyone, number());
        let named = Recipients::only((0..1_000).map(SessionId::from_bits));
        assert_eq!(cost("/a", named, number()), plain + 16_000);
        let key = PushKey::Named("x".repeat(100).into());
        assert_eq!(cost("/aa", Recipients::Everyone, key), plain + 101);
    }
}
