//! Frames as bytes, encoded once and sent to every peer.

use std::{cell::Cell, ops::Deref, time::Duration};

use bytes::Bytes;
use serde::{Serialize, de::IgnoredAny};

use super::{AgedRecord, Hello, Marker, PREFIX_BYTES, SnapshotPart, flag, kind};
use crate::{
    id::{Cause, MessageId, NodeId, Principal, PushKey, Seq, SessionId, TopicName},
    message::Message,
    proto::{
        Choice, Dismissal, Dismissed, Fleeting, InboxMemory, Op, OpenPush, Position, Post, Posted,
        PushFacts, Recipients, Released, SessionState, Tick, Time,
        progress::Report,
        pushing::{outcomes::KeptAnswer, repeats::Replaced},
    },
};

/// A frame as it goes over the wire. Cheap to clone: all but a short head is shared.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Encoded {
    /// Everything before the payload.
    head: HeadBytes,
    /// The payload. It shares the memory in which the message arrived.
    payload: Bytes,
}

impl Encoded {
    /// How much memory a kept frame takes in addition to its bytes.
    const OVERHEAD_BYTES: usize = 128;

    /// Encodes the frame that opens a link.
    pub fn hello(hello: &Hello) -> Self {
        let head = Head::new(kind::HELLO).array(hello);
        match (hello.revision, &hello.database) {
            (0, None) => head.end(),
            (revision, None) => head.array(&(revision,)).end(),
            (revision, Some(database)) => head.array(&(revision,)).array(&(database,)).end(),
        }
    }

    /// Encodes the frame that reports what this node has stored.
    pub fn have(have: &Position) -> Self {
        Head::new(kind::HAVE).fields(1).position(have).end()
    }

    /// Encodes the frame that reports how much of the receiver's journal is on this node's disk.
    pub fn saved(until: Option<Seq>) -> Self {
        Head::new(kind::SAVED).array(&(until,)).end()
    }

    /// Encodes the frame that reports how far this node's sessions have read a topic.
    pub fn report(report: &Report) -> Self {
        let Report { as_of, topic, common, behind } = report;
        let head = Head::new(kind::REPORT).fields(4).position(as_of);
        head.field(topic).position(common).field(behind).end()
    }

    /// Encodes the frame that requests `origin`'s operations from `from` on.
    pub fn pull(origin: NodeId, from: Seq) -> Self {
        Head::new(kind::PULL).array(&(origin, from)).end()
    }

    /// Encodes the report that this node is receiving the snapshot of `donor`.
    pub fn donor(donor: NodeId) -> Self {
        Head::new(kind::DONOR).array(&(donor,)).end()
    }

    /// Encodes the frame that hands over what this node knew of a session when another one claimed it.
    pub fn released(released: &Released) -> Self {
        let head = Head::new(kind::RELEASED).array(released);
        if released.running.is_empty() && released.left_out.is_empty() {
            return head.end();
        }
        let unused = (Position::new(),);
        head.array(&unused).array(&released.running).array(&released.left_out).end()
    }

    /// Encodes the frame that forwards a client's post: its pushes, and what it confirms. `number` identifies the post.
    /// The header lists each push's key, kind and length, and the payload joins their messages.
    pub fn post(number: u64, post: &Post) -> Self {
        let confirmed = post.confirmed.map(|(series, mark)| (series, mark.get()));
        let pushes = post.pushes.iter();
        let (pushes, messages): (Vec<_>, Vec<_>) = pushes
            .map(|(key, message)| ((key, message.is_text(), message.len()), message.as_bytes()))
            .unzip();
        let payload = match &messages[..] {
            [message] => (*message).clone(),
            messages => messages.iter().flat_map(|message| message.iter().copied()).collect(),
        };
        let head = Head::new(kind::POST).array(&(number, post.session, confirmed, post.is_done));
        let head = head.array(&pushes);
        let head = match (&post.partial, post.had) {
            (partial, Some(had)) => head.array(&(post.has_unique_keys,)).array(partial).array(&had),
            (Some(partial), None) => head.array(&(post.has_unique_keys,)).array(partial),
            (None, None) if post.has_unique_keys => head.array(&(true,)),
            (None, None) => head,
        };
        head.payload(payload)
    }

    /// Encodes the frame that returns the result of a post. `number` is the receiver's id for the post.
    pub fn posted(number: u64, posted: &Posted) -> Self {
        let stored = match posted {
            Posted::Stored(stored) => Some(stored),
            Posted::Later => None,
        };
        Head::new(kind::POSTED).array(&(number, stored)).end()
    }

    /// Encodes a fleeting message.
    pub fn fleeting(message: &Fleeting) -> Self {
        let Fleeting { from, entry } = message;
        let sender = entry.sender().map(|(_, principal)| (principal,));
        let head = Head::new(kind::FLEETING).array(&(entry.topic(), entry.to(), from));
        head.message_and_array(entry.message(), sender)
    }

    /// Encodes the frame that announces that this node leaves.
    pub fn goodbye() -> Self {
        Head::new(kind::GOODBYE).array(&((),)).end()
    }

    /// Encodes the request to confirm at once what was sent before.
    pub fn confirm() -> Self {
        Head::new(kind::CONFIRM).array(&((),)).end()
    }

    /// Encodes whether receipts of this node wait in a topic.
    pub fn awaits(topic: Option<&TopicName>, is_awaited: bool) -> Self {
        Head::new(kind::AWAITS).array(&(topic, is_awaited)).end()
    }

    /// Encodes whether this node needs every message at once.
    pub fn needs(all_messages: bool) -> Self {
        Head::new(kind::NEEDS).array(&(all_messages,)).end()
    }

    /// Encodes how long the cluster has run.
    pub fn tick(tick: &Tick) -> Self {
        Head::new(kind::TICK).array(tick).end()
    }

    /// Encodes a mark in a store's journal. It is decoded as [`Frame::Unknown`](super::Frame::Unknown).
    #[cfg(feature = "node")]
    pub(crate) fn store_mark(value: u64) -> Self {
        Head::new(kind::STORE_MARK).payload(Bytes::copy_from_slice(&value.to_be_bytes()))
    }

    /// Encodes the operation `id` of a journal.
    pub fn op(id: MessageId, op: &Op) -> Self {
        let head = |kind| Head::new(kind).flag(flag::OPERATION).place(id.origin, id.seq);
        match op {
            Op::Accepted { session, key, message, facts } => {
                head(kind::ACCEPTED).fields(2).push_key(*session, key).push(message, *facts)
            }
            Op::AttributeSet { session, name, number, value } => {
                head(kind::ATTRIBUTE_SET).array(&(session, name, number, value)).end()
            }
            Op::Dismissed(dismissal) => head(kind::DISMISSED).dismissal(dismissal),
            Op::Follows { after } => head(kind::FOLLOWS).array(&(after,)).end(),
            Op::Handled { session, key, outcome: None } => {
                head(kind::HANDLED).fields(2).push_key(*session, key).end()
            }
            Op::Handled { session, key, outcome: Some(outcome) } => {
                let head = head(kind::HANDLED).fields(2).push_key(*session, key);
                head.fields(1).number(outcome.kind.index().into()).content(&outcome.message)
            }
            Op::OutcomesConfirmed(sessions) => head(kind::OUTCOMES_CONFIRMED).array(sessions).end(),
            Op::Departed { session, topic, left } => {
                head(kind::DEPARTED).array(&(session, topic, left)).end()
            }
            Op::Joined { session, epoch, topic, from, choice: Choice::UNRECORDED } => {
                head(kind::JOINED).array(&(session, epoch, topic, from)).end()
            }
            Op::Joined { session, epoch, topic, from, choice } => head(kind::JOINED)
                .array(&(session, epoch, topic, from))
                .array(&(choice.bits(),))
                .end(),
            Op::Left { session, epoch, topic, until } => {
                head(kind::LEFT).array(&(session, epoch, topic, until)).end()
            }
            Op::Published { topic, to, message, cause } => {
                head(kind::PUBLISHED).published(topic, to, cause.as_ref(), message)
            }
            Op::MapChecked { name, number, write, view } => {
                head(kind::RECORD_SET).record_set(&name.check_of(*write, view), number.0, None)
            }
            Op::MapWritten { name, number, value, call: None } => {
                head(kind::RECORD_SET).record_set(name.text(), number.0, value.as_ref())
            }
            Op::MapWritten { name, number, value, call: Some(call) } => {
                let head = head(kind::RECORD_SET).array(&(name.text(), number.0, value.is_some()));
                head.array(call).payload(value.clone().unwrap_or_default())
            }
            Op::RecordSet { key, number, value } => {
                head(kind::RECORD_SET).record_set(&key.to_string(), *number, value.as_ref())
            }
            Op::Retired { ends } => head(kind::RETIRED).array(&(ends,)).end(),
            Op::Resumed { topic } => head(kind::RESUMED).array(&(topic,)).end(),
            Op::SessionClaimed(state) => head(kind::SESSION_CLAIMED).session(state).end(),
            Op::SessionClosed { session, owner, reason, knew: None } => {
                head(kind::SESSION_CLOSED).array(&(session, owner, reason)).end()
            }
            Op::SessionClosed { session, owner, reason, knew: Some(knew) } => {
                head(kind::SESSION_CLOSED).array(&(session, owner, reason)).array(&(knew,)).end()
            }
            Op::SessionDetached { session, epoch, why } => {
                head(kind::SESSION_DETACHED).array(&(session, epoch, u8::from(*why))).end()
            }
            Op::SessionReady { session } => head(kind::SESSION_READY).array(&(session,)).end(),
            Op::TopicClosure { topic, turn, is_closed } => {
                head(kind::TOPIC_CLOSURE).array(&(topic, turn, is_closed)).end()
            }
            Op::Withdrawn { topic, id, from } => {
                head(kind::WITHDRAWN).array(&(topic, id, from)).end()
            }
            Op::Unknown => head(u8::MAX).array(&((),)).end(),
        }
    }

    /// Encodes part `index` of this node's snapshot `number`.
    pub fn snapshot(number: u64, index: u32, part: &SnapshotPart) -> Self {
        let head = |kind| Head::new(kind).array(&(number, index));
        // Several kinds of parts begin as an empty `Lost` part, and differ in the arrays that follow.
        let nothing_lost = |topic: &str| head(kind::SNAPSHOT_LOST).array(&(topic, Position::new()));
        let no_keys = |topic: &str| nothing_lost(topic).array(&[(); 0]);
        let nothing_passed = || no_keys(NO_TOPIC).array(&(Position::new(),));
        match part {
            SnapshotPart::Session(state) => head(kind::SNAPSHOT_SESSION).session(state).end(),
            SnapshotPart::Closed { session, closed, knew: None, .. } => {
                head(kind::SNAPSHOT_CLOSED).array(&(session, closed)).end()
            }
            SnapshotPart::Closed { session, closed, knew: Some(knew), handled } => {
                head(kind::SNAPSHOT_CLOSED).array(&(session, closed)).covered_pushes(knew, handled)
            }
            SnapshotPart::Lost { topic, before } => {
                head(kind::SNAPSHOT_LOST).array(&(topic, before)).end()
            }
            SnapshotPart::Keys { topic, keys, ages } => {
                // A further array would make this another kind of part.
                let ages = ages.iter().flat_map(|age| (age.as_millis() as u32).to_be_bytes());
                nothing_lost(topic).array(keys).payload(ages.collect())
            }
            SnapshotPart::Passed { topic, before } => no_keys(topic).array(&(before,)).end(),
            SnapshotPart::LastDropped { topic, id } => {
                no_keys(topic).array(&(Position::new(), id)).end()
            }
            SnapshotPart::Dropped { topic, last } => {
                let latest = last.last().map(|(id, _)| id);
                no_keys(topic).array(&(Position::new(), latest)).array(last).end()
            }
            SnapshotPart::MapRecord { name, record } => {
                nothing_passed().record(name.text(), record)
            }
            SnapshotPart::Marker(marker) => nothing_passed().marker(marker),
            SnapshotPart::Record { key, record } => {
                nothing_passed().record(&key.to_string(), record)
            }
            SnapshotPart::Withdrawn { topic, id, from } => {
                head(kind::SNAPSHOT_WITHDRAWN).array(&(topic, id, from)).end()
            }
            SnapshotPart::Closure { topic, closure } => {
                head(kind::SNAPSHOT_CLOSURE).array(&(topic, closure)).end()
            }
            SnapshotPart::End { view } => head(kind::SNAPSHOT_END).array(&(view,)).end(),
            SnapshotPart::Inbox { session, memory } => {
                head(kind::SNAPSHOT_INBOX).array(&(session, memory)).ages_and_answers(memory)
            }
            SnapshotPart::Push { session, push } => {
                let fields = (session, &push.key, push.id, &push.effects);
                head(kind::SNAPSHOT_PUSH).array(&fields).open_push(push)
            }
            SnapshotPart::Message { topic, entry } => {
                let kept = (entry.time, entry.age, entry.is_past, entry.original.is_some());
                let kept = (entry.time != Time::NONE).then_some(kept);
                let entry = entry.with_original_payload();
                let fields = (topic, entry.id(), entry.to(), entry.cause());
                head(kind::SNAPSHOT_MESSAGE).array(&fields).message_and_array(entry.message(), kept)
            }
        }
    }

    /// Creates a frame from bytes that were received, to pass it on unchanged.
    ///
    /// `bytes` must be one whole frame, and `payload` the length of its payload.
    pub(super) fn from_bytes(bytes: &Bytes, payload: usize) -> Self {
        let head = bytes.len() - payload;
        let payload = bytes.slice(head..);
        Self { head: HeadBytes::new(&bytes[..head], |head| bytes.slice_ref(head)), payload }
    }

    /// Adds to the age of a published message. Other operations, and the arrays of later versions, stay as they are.
    pub(in crate::proto) fn older_by(self, age: Duration) -> Self {
        if age.is_zero() || self.head[4] != kind::PUBLISHED {
            return self;
        }
        // The age follows the id, the topic, the trace and the time. A message from an old store may lack the last two.
        let mut rest = &self.head[PREFIX_BYTES..];
        let found =
            (0..4).take_while(|_| rmp_serde::from_read::<_, IgnoredAny>(&mut rest).is_ok()).count();
        let mut head = Head(self.head[..self.head.len() - rest.len()].to_vec());
        if found < 3 {
            head = head.array(&());
        }
        if found < 4 {
            head = head.array(&(Time::NONE,));
        }
        let mut age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let mut after_age = rest;
        if let Ok((before,)) = rmp_serde::from_read(&mut after_age) {
            age_ms = age_ms.saturating_add(before);
            rest = after_age;
        }
        head = head.array(&(age_ms,));
        head.0.extend_from_slice(rest);
        head.payload(self.payload)
    }

    /// Returns the frame's length on the wire, in bytes.
    pub fn len(&self) -> usize {
        self.head.len() + self.payload.len()
    }

    /// Returns how much memory the frame takes while it is kept, in bytes.
    pub(crate) fn cost(&self) -> usize {
        self.len() + Self::OVERHEAD_BYTES
    }

    #[cfg(feature = "node")]
    pub(crate) fn is_report(&self) -> bool {
        self.head[4] == kind::REPORT
    }

    /// Returns false: every frame has a prefix.
    pub fn is_empty(&self) -> bool {
        false
    }

    /// Returns the bytes for the wire in two pieces. The second one may be empty.
    pub fn pieces(&self) -> [&[u8]; 2] {
        [&self.head, &self.payload]
    }

    /// Converts the frame to the bytes for the wire, in two pieces. The second one may be empty.
    pub fn into_pieces(self) -> [Bytes; 2] {
        match self.head {
            HeadBytes::Long(head) => [head, self.payload],
            short => [Bytes::copy_from_slice(&short), self.payload],
        }
    }

    /// Returns a copy of the bytes for the wire, in one piece.
    pub fn to_bytes(&self) -> Bytes {
        [&self.head[..], &self.payload].concat().into()
    }
}

/// The placeholder topic of a snapshot part that concerns none.
const NO_TOPIC: &str = "-";

/// The longest head that needs no allocation: that of a message whose topic has about 35 bytes.
const SHORT_BYTES: usize = 78;

/// The capacity of the buffer in which a head is encoded.
const BUFFER_BYTES: usize = 256;

/// MessagePack for an array. Its length, below 16, is added.
pub(super) const ARRAY: u8 = 0x90;

/// The same for a text of fewer than 32 bytes.
pub(super) const TEXT: u8 = 0xa0;

/// Begins bytes in MessagePack, if their length follows in one byte.
pub(super) const BYTES: u8 = 0xc4;

thread_local! {
    /// The buffer of the last head, for the next one.
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The prefix and the header of a frame. Their length alone decides the variant.
#[derive(Clone, Debug, Eq, PartialEq)]
enum HeadBytes {
    Short { len: u8, bytes: [u8; SHORT_BYTES] },
    Long(Bytes),
}

impl HeadBytes {
    fn new(head: &[u8], share: impl FnOnce(&[u8]) -> Bytes) -> Self {
        let mut bytes = [0; SHORT_BYTES];
        let Some(used) = bytes.get_mut(..head.len()) else { return Self::Long(share(head)) };
        used.copy_from_slice(head);
        Self::Short { len: head.len() as u8, bytes }
    }
}

impl Deref for HeadBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Short { len, bytes } => &bytes[..usize::from(*len)],
            Self::Long(bytes) => bytes,
        }
    }
}

/// The prefix and the header of a frame that is being encoded. The lengths are filled in at the end.
pub(super) struct Head(pub(super) Vec<u8>);

impl Head {
    fn dismissal(self, Dismissal { whom, close }: &Dismissal) -> Encoded {
        let (session, principal, topic) = match whom {
            Dismissed::Session(session) => (Some(session), None, None),
            Dismissed::Person { principal, topic } => (None, Some(principal), topic.as_ref()),
        };
        self.array(&(session, principal, topic, close.code.get(), &close.reason)).end()
    }

    /// Ends the frame of an operation that sets the record `name`, or removes it.
    fn record_set(self, name: &str, number: u64, value: Option<&Bytes>) -> Encoded {
        self.array(&(name, number, value.is_some())).payload(value.cloned().unwrap_or_default())
    }

    /// Ends the frame of a snapshot's record.
    fn record(self, name: &str, AgedRecord { number, by, age, value }: &AgedRecord) -> Encoded {
        let head = self.array(&(name, number, by, age, value.is_some()));
        head.payload(value.clone().unwrap_or_default())
    }

    /// Ends the frame of a marker, which is a record without a name.
    fn marker(self, marker: &Marker) -> Encoded {
        let (number, value) = marker.encode();
        let by = MessageId::new(NodeId::from_bits(0), Seq::FIRST);
        self.record("", &AgedRecord { number, by, age: Duration::ZERO, value: Some(value) })
    }

    /// Ends the frame of a close with the pushes that it has covered.
    fn covered_pushes(self, knew: &Position, handled: &crate::proto::HandledKeys) -> Encoded {
        let head = self.array(&(knew, handled));
        if handled.is_empty() {
            head.end()
        } else {
            head.array(&(&handled.calls, &handled.sender)).end()
        }
    }

    /// Ends the frame of an inbox with the ages of its names, its kept answers, its calls and its unconfirmed outcomes.
    fn ages_and_answers(self, memory: &InboxMemory) -> Encoded {
        let InboxMemory { ages, answers, calls, outcomes, .. } = memory;
        if answers.is_empty() && calls.is_none() && outcomes.is_empty() {
            return if ages.is_empty() { self.end() } else { self.array(ages).end() };
        }
        let mut payload = Vec::new();
        let mut head = self.array(ages).answers(answers.iter(), &mut payload);
        if !outcomes.is_empty() {
            let ids: Vec<_> = outcomes.iter().map(|(id, _)| id).collect();
            let answers = outcomes.iter().map(|(_, answer)| answer);
            head = head.array(calls).answers(answers, &mut payload).array(&ids);
        } else if let Some(calls) = calls {
            head = head.array(calls);
        }
        head.payload(payload.into())
    }

    /// Appends a list of answers, and adds their messages to `payload`.
    fn answers<'a>(
        self,
        answers: impl Iterator<Item = &'a KeptAnswer>,
        payload: &mut Vec<u8>,
    ) -> Self {
        let mut list = Vec::new();
        for kept in answers {
            list.push((&kept.key, kept.kind.index(), kept.message.is_text(), kept.message.len()));
            payload.extend_from_slice(kept.message.as_bytes());
        }
        self.array(&list)
    }

    /// Begins a frame of this kind in the thread's reused buffer. The four bytes of its length are filled in at the
    /// end.
    #[inline]
    pub(super) fn new(kind: u8) -> Self {
        let mut bytes = BUFFER.try_with(Cell::take).unwrap_or_default();
        bytes.clear();
        bytes.reserve_exact(BUFFER_BYTES);
        bytes.extend_from_slice(&[0; PREFIX_BYTES]);
        bytes[4] = kind;
        Self(bytes)
    }

    fn flag(mut self, flag: u8) -> Self {
        self.0[5] |= flag;
        self
    }

    /// Appends an array to the header.
    pub(super) fn array(self, array: &impl Serialize) -> Self {
        self.field(array)
    }

    /// Begins an array whose fields follow one by one. That is cheaper than serializing a tuple.
    fn fields(mut self, count: u8) -> Self {
        self.0.push(ARRAY + count);
        self
    }

    #[inline]
    fn field(mut self, field: &impl Serialize) -> Self {
        rmp_serde::encode::write(&mut self.0, field).expect("writing to memory does not fail");
        self
    }

    /// Appends a number in the shortest form of MessagePack, as serde does.
    #[inline]
    fn number(mut self, number: u64) -> Self {
        let [a, b, c, d, e, f, g, h] = number.to_be_bytes();
        match number {
            0..0x80 => self.0.push(h),
            0x80..0x100 => self.0.extend_from_slice(&[0xcc, h]),
            0x100..0x1_0000 => self.0.extend_from_slice(&[0xcd, g, h]),
            0x1_0000..0x1_0000_0000 => self.0.extend_from_slice(&[0xce, e, f, g, h]),
            _ => self.0.extend_from_slice(&[0xcf, a, b, c, d, e, f, g, h]),
        }
        self
    }

    /// Appends a session id and a push's key as MessagePack. A key under 32 bytes is written by hand, which is faster.
    fn push_key(mut self, session: SessionId, key: &PushKey) -> Self {
        self.0.extend_from_slice(&[BYTES, 16]);
        self.0.extend_from_slice(&session.to_bits().to_be_bytes());
        let text = key.text();
        let text = text.as_ref();
        let Ok(len @ ..32) = u8::try_from(text.len()) else { return self.field(key) };
        self.0.push(TEXT + len);
        self.0.extend_from_slice(text);
        self
    }

    /// Appends an origin and a number in its journal.
    fn place(self, origin: NodeId, seq: Seq) -> Self {
        self.fields(2).number(origin.to_bits()).number(seq.get())
    }

    /// Appends a position as an array of (node, number) pairs. Serde takes over if it needs a long header: from 16
    /// pairs.
    fn position(self, position: &Position) -> Self {
        let Ok(count @ ..16) = u8::try_from(position.iter().count()) else {
            return self.field(position);
        };
        let mut head = self.fields(count);
        for (origin, next) in position.iter() {
            head = head.place(origin, next);
        }
        head
    }

    /// Ends the frame of a message: its topic, recipients and `cause` (the push or the key that published it), then its
    /// time and age unless they are 0. `Everyone`, the usual recipients, is written by hand as `[0, []]`.
    fn published(
        self,
        topic: &TopicName,
        to: &Recipients,
        cause: Option<&Cause>,
        message: &Message,
    ) -> Encoded {
        let head = self.fields(3).field(topic);
        let head = match to {
            Recipients::Everyone => head.fields(2).number(0).fields(0),
            some => head.field(some),
        };
        let head = match cause {
            Some(Cause { session, key, index }) => {
                head.fields(3).push_key(*session, key).number((*index).into())
            }
            None => head.field(&cause),
        };
        let frame = match message.time {
            0 => head.message(message),
            time => head.array(&message.trace()).fields(1).number(time).content(message),
        };
        if message.age_ms == 0 {
            frame
        } else {
            frame.older_by(Duration::from_millis(message.age_ms))
        }
    }

    /// Appends a session's state, then its attributes, user's claims and each membership's `Choice`, if there are any.
    fn session(self, state: &SessionState) -> Self {
        let head = self.array(state);
        let claims = state.session.holder.principal.as_ref().and_then(Principal::claims_json);
        let choices = state.memberships.iter().map(|(_, member)| member.choice);
        if choices.clone().any(|choice| choice != Choice::UNRECORDED) {
            let choices: Vec<_> = choices.map(Choice::bits).collect();
            return head.array(&state.attributes).array(&(claims,)).array(&(choices,));
        }
        match claims {
            Some(claims) => head.array(&state.attributes).array(&(claims,)),
            None if state.attributes.is_empty() => head,
            None => head.array(&state.attributes),
        }
    }

    /// Ends a frame that has no payload.
    pub(super) fn end(self) -> Encoded {
        self.payload(Bytes::new())
    }

    /// Ends a frame whose payload is a message.
    fn message(self, message: &Message) -> Encoded {
        self.message_and_array(message, None::<()>)
    }

    /// Ends a frame whose payload is a pushed message.
    fn push(self, message: &Message, facts: PushFacts) -> Encoded {
        self.message_and_array(message, facts.bits().map(|bits| (bits,)))
    }

    /// Ends the frame of an open push, with the kind and the checksum of each event if the header has room for them.
    fn open_push(self, push: &OpenPush) -> Encoded {
        const MAX_EVENTS: usize = 8_192;
        let describe = |&index: &u32| {
            push.events.get(index).map(|event| (index, event.kind.0, event.checksum))
        };
        let events: Vec<_> = push.effects.keys().filter_map(describe).collect();
        if events.is_empty() || push.effects.len() > MAX_EVENTS {
            return self.push(&push.message, push.facts);
        }
        let facts = (push.facts.bits().unwrap_or(0),);
        let head = self.array(&push.message.trace()).array(&facts).array(&events);
        head.replaced_entries(push).content(&push.message)
    }

    /// Adds what the writes of an open push have replaced, as far as the header has room.
    fn replaced_entries(self, push: &OpenPush) -> Self {
        const MAX_BYTES: usize = 96 << 10;
        const OVERHEAD_BYTES: usize = 16;
        let (mut entries, mut room) = (Vec::new(), MAX_BYTES);
        for (index, Replaced { name, value }) in &push.events.replaced {
            let value = value.as_deref().map(String::from_utf8_lossy);
            let bytes = OVERHEAD_BYTES + name.text().len() + value.as_deref().map_or(0, str::len);
            if let Some(left) = room.checked_sub(bytes) {
                entries.push((index, name.text(), value));
                room = left;
            }
        }
        if entries.is_empty() { self } else { self.array(&entries) }
    }

    /// Ends a frame whose payload is a message. `further` follows the trace, so a missing trace is then written as nil.
    fn message_and_array(mut self, message: &Message, further: Option<impl Serialize>) -> Encoded {
        if message.trace().is_some() || further.is_some() {
            self = self.array(&message.trace());
        }
        if let Some(further) = further {
            self = self.array(&further);
        }
        self.content(message)
    }

    /// Ends a frame with the bytes of a message.
    fn content(self, message: &Message) -> Encoded {
        let text = if message.is_text() { flag::TEXT } else { 0 };
        self.flag(text).payload(message.as_bytes().clone())
    }

    /// Ends a frame with this payload, and fills in the lengths of the frame (bytes 0 to 3) and of its header (from 6).
    pub(super) fn payload(self, payload: Bytes) -> Encoded {
        let Self(mut head) = self;
        let length = |bytes| u32::try_from(bytes).expect("every limit is far below 4 GiB");
        let frame_bytes = length(head.len() - 4 + payload.len());
        let header_bytes = length(head.len() - PREFIX_BYTES);
        head[..4].copy_from_slice(&frame_bytes.to_be_bytes());
        head[6..PREFIX_BYTES].copy_from_slice(&header_bytes.to_be_bytes());
        // Journals keep many frames, and the copy has no spare capacity.
        let encoded = Encoded { head: HeadBytes::new(&head, Bytes::copy_from_slice), payload };
        if head.capacity() <= BUFFER_BYTES {
            let _ = BUFFER.try_with(|buffer| buffer.set(head)); // It fails only while the thread ends.
        }
        encoded
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_positions_have_the_bytes_that_serde_writes() {
        let mut position = Position::new();
        for number in (0..64).flat_map(|bits| [(1u64 << bits) - 1, 1 << bits]) {
            position.advance(NodeId::from_bits(number), Seq::new(number));
            let own = Head::new(0).number(number).position(&position);
            assert_eq!(own.0, Head::new(0).field(&number).field(&position).0);
        }
    }

    #[test]
    fn sessions_and_keys_have_the_bytes_that_serde_writes() {
        let session = SessionId::from_bits(u128::MAX / 7);
        let counted = [1, u64::MAX].map(|number| PushKey::Counted { epoch: 0xab, number });
        let named = [1, 31, 32, 128].map(|len| PushKey::Named("x".repeat(len).into()));
        for key in counted.iter().chain(&named) {
            assert_eq!(
                Head::new(0).push_key(session, key).0,
                Head::new(0).field(&session).field(key).0
            );
        }
    }
}
