//! Frames as bytes, encoded once and sent to every peer.

use std::borrow::Cow;

use bytes::{BufMut, Bytes, BytesMut};
use serde::Serialize;

use super::{Hello, PREFIX_BYTES, SnapshotPart, flag, kind, write_array};
use crate::{
    id::{MessageId, NodeId, Seq},
    message::Message,
    proto::{Fleeting, Op, Position, Post, Posted, Released, SessionState, progress::Report},
};

/// A frame as it goes over the wire. Cheap to clone: the bytes are shared.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Encoded {
    /// Everything before the payload.
    head: Bytes,
    /// The payload. It shares the memory in which the message arrived.
    payload: Bytes,
}

impl Encoded {
    /// How much memory a kept frame takes in addition to its bytes.
    const OVERHEAD_BYTES: usize = 128;

    /// Encodes the frame that opens a link.
    pub fn hello(hello: &Hello) -> Self {
        Self::plain(kind::HELLO, hello)
    }

    /// Encodes the frame that reports what this node has stored.
    pub fn have(have: &Position) -> Self {
        Self::plain(kind::HAVE, &(have,))
    }

    /// Encodes the frame that reports how far this node's sessions have read a topic.
    pub fn report(report: &Report) -> Self {
        Self::plain(kind::REPORT, report)
    }

    /// Encodes the frame that requests `origin`'s operations from `from` on.
    pub fn pull(origin: NodeId, from: Seq) -> Self {
        Self::plain(kind::PULL, &(origin, from))
    }

    /// Encodes the frame that hands over what this node knew of a session when another one claimed it.
    pub fn released(released: &Released) -> Self {
        Self::plain(kind::RELEASED, released)
    }

    /// Encodes the frame that forwards a client's post. `number` is this node's id for the post.
    pub fn post(number: u64, post: &Post) -> Self {
        let confirmed = post.confirmed.map(|(series, mark)| (series, mark.get()));
        let pushes = post.pushes.iter();
        let (pushes, messages): (Vec<_>, Vec<_>) = pushes
            .map(|(key, message)| ((key, message.is_text(), message.len()), message.as_bytes()))
            .unzip();
        let header =
            [array(&(number, post.session, confirmed, post.is_done)), array(&pushes)].concat();
        let payload = match &messages[..] {
            [message] => (*message).clone(),
            messages => messages.iter().flat_map(|message| message.iter().copied()).collect(),
        };
        Self::assemble(kind::POST, 0, &header, payload)
    }

    /// Encodes the frame that returns the result of a post. `number` is the receiver's id for the post.
    pub fn posted(number: u64, posted: &Posted) -> Self {
        let stored = match posted {
            Posted::Stored(stored) => Some(stored),
            Posted::Later => None,
        };
        Self::plain(kind::POSTED, &(number, stored))
    }

    /// Encodes a fleeting message.
    pub fn fleeting(message: &Fleeting) -> Self {
        let Fleeting { from, entry } = message;
        let header = array(&(entry.topic(), entry.to(), from));
        Self::with_message(kind::FLEETING, 0, &header, entry.message())
    }

    /// Encodes the frame that announces that this node leaves.
    pub fn goodbye() -> Self {
        Self::plain(kind::GOODBYE, &((),))
    }

    /// Encodes the operation `id` of a journal.
    pub fn op(id: MessageId, op: &Op) -> Self {
        let place = (id.origin, id.seq);
        match op {
            Op::Accepted { session, key, message } => {
                let header = [array(&place), array(&(session, key))].concat();
                Self::with_message(kind::ACCEPTED, flag::OPERATION, &header, message)
            }
            Op::AttributeSet { session, name, number, value } => {
                Self::operation(kind::ATTRIBUTE_SET, place, &(session, name, number, value))
            }
            Op::Follows { after } => Self::operation(kind::FOLLOWS, place, &(after,)),
            Op::Handled { session, key } => Self::operation(kind::HANDLED, place, &(session, key)),
            Op::Departed { session, topic, left } => {
                Self::operation(kind::DEPARTED, place, &(session, topic, left))
            }
            Op::Joined { session, epoch, topic, from } => {
                Self::operation(kind::JOINED, place, &(session, epoch, topic, from))
            }
            Op::Left { session, epoch, topic, until } => {
                Self::operation(kind::LEFT, place, &(session, epoch, topic, until))
            }
            Op::Published { topic, to, message, cause } => {
                let header = [array(&place), array(&(topic, to, cause))].concat();
                Self::with_message(kind::PUBLISHED, flag::OPERATION, &header, message)
            }
            Op::RecordSet { name, number, value } => {
                let header = [array(&place), array(&(name, number, value.is_some()))].concat();
                let value = value.clone().unwrap_or_default();
                Self::assemble(kind::RECORD_SET, flag::OPERATION, &header, value)
            }
            Op::Resumed { topic } => Self::operation(kind::RESUMED, place, &(topic,)),
            Op::SessionClaimed(state) => {
                let header = [array(&place), session_state(state)].concat();
                Self::assemble(kind::SESSION_CLAIMED, flag::OPERATION, &header, Bytes::new())
            }
            Op::SessionClosed { session, owner, reason } => {
                Self::operation(kind::SESSION_CLOSED, place, &(session, owner, reason))
            }
            Op::SessionDetached { session, epoch, why } => {
                Self::operation(kind::SESSION_DETACHED, place, &(session, epoch, u8::from(*why)))
            }
            Op::SessionReady { session } => {
                Self::operation(kind::SESSION_READY, place, &(session,))
            }
            Op::TopicClosure { topic, turn, is_closed } => {
                Self::operation(kind::TOPIC_CLOSURE, place, &(topic, turn, is_closed))
            }
            Op::Withdrawn { topic, id, from } => {
                Self::operation(kind::WITHDRAWN, place, &(topic, id, from))
            }
            Op::Unknown => Self::operation(u8::MAX, place, &((),)),
        }
    }

    /// Encodes part `index` of this node's snapshot `number`.
    pub fn snapshot(number: u64, index: u32, part: &SnapshotPart) -> Self {
        let place = array(&(number, index));
        let frame = |kind, header: Vec<u8>| {
            Self::assemble(kind, 0, &[place.as_slice(), &header].concat(), Bytes::new())
        };
        match part {
            SnapshotPart::Session(state) => frame(kind::SNAPSHOT_SESSION, session_state(state)),
            SnapshotPart::Closed { session, closed } => {
                frame(kind::SNAPSHOT_CLOSED, array(&(session, closed)))
            }
            SnapshotPart::Lost { topic, before } => {
                frame(kind::SNAPSHOT_LOST, array(&(topic, before)))
            }
            SnapshotPart::Keys { topic, keys } => {
                // Earlier versions decode this as an empty `Lost` part.
                let header = [array(&(topic, Position::new())), array(keys)].concat();
                frame(kind::SNAPSHOT_LOST, header)
            }
            SnapshotPart::Passed { topic, before } => {
                let nothing = array(&(topic, Position::new()));
                let no_keys = array(&[(); 0]);
                frame(kind::SNAPSHOT_LOST, [nothing, no_keys, array(&(before,))].concat())
            }
            SnapshotPart::Record { name, number, by, age, value } => {
                let nothing = array(&(NO_TOPIC, Position::new()));
                let no_keys = array(&[(); 0]);
                let record = array(&(name, number, by, age, value.is_some()));
                let none = array(&(Position::new(),));
                let header = [place, nothing, no_keys, none, record].concat();
                let value = value.clone().unwrap_or_default();
                Self::assemble(kind::SNAPSHOT_LOST, 0, &header, value)
            }
            SnapshotPart::Withdrawn { topic, id, from } => {
                frame(kind::SNAPSHOT_WITHDRAWN, array(&(topic, id, from)))
            }
            SnapshotPart::Closure { topic, closure } => {
                frame(kind::SNAPSHOT_CLOSURE, array(&(topic, closure)))
            }
            SnapshotPart::End { view } => frame(kind::SNAPSHOT_END, array(&(view,))),
            SnapshotPart::Inbox { session, memory } => {
                frame(kind::SNAPSHOT_INBOX, array(&(session, memory)))
            }
            SnapshotPart::Push { session, push } => {
                let fields = array(&(session, &push.key, push.id, &push.effects));
                Self::with_message(kind::SNAPSHOT_PUSH, 0, &[place, fields].concat(), &push.message)
            }
            SnapshotPart::Message { topic, entry } => {
                let fields = array(&(topic, entry.id(), entry.to(), entry.cause()));
                let header = [place, fields].concat();
                Self::with_message(kind::SNAPSHOT_MESSAGE, 0, &header, entry.message())
            }
        }
    }

    /// Creates a frame from bytes that were received, to pass it on unchanged.
    ///
    /// `bytes` must be one whole frame, and `payload` the length of its payload.
    pub(super) fn from_bytes(bytes: &Bytes, payload: usize) -> Self {
        let head = bytes.len() - payload;
        Self { head: bytes.slice(..head), payload: bytes.slice(head..) }
    }

    /// Returns the frame's length on the wire, in bytes.
    pub fn len(&self) -> usize {
        self.head.len() + self.payload.len()
    }

    /// Returns how much memory the frame takes while it is kept, in bytes.
    pub(crate) fn cost(&self) -> usize {
        self.len() + Self::OVERHEAD_BYTES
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
        [self.head, self.payload]
    }

    /// Returns a copy of the bytes for the wire, in one piece.
    pub fn to_bytes(&self) -> Bytes {
        [&self.head[..], &self.payload].concat().into()
    }

    fn plain(kind: u8, header: &impl Serialize) -> Self {
        Self::assemble(kind, 0, &array(header), Bytes::new())
    }

    fn operation(kind: u8, place: (NodeId, Seq), fields: &impl Serialize) -> Self {
        let header = [&array(&place)[..], &array(fields)].concat();
        Self::assemble(kind, flag::OPERATION, &header, Bytes::new())
    }

    /// Encodes a frame whose payload is a message.
    fn with_message(kind: u8, flags: u8, header: &[u8], message: &Message) -> Self {
        let text = if message.is_text() { flag::TEXT } else { 0 };
        let mut header = Cow::Borrowed(header);
        if let Some(trace) = message.trace() {
            write_array(header.to_mut(), &trace);
        }
        Self::assemble(kind, flags | text, &header, message.as_bytes().clone())
    }

    pub(super) fn assemble(kind: u8, flags: u8, header: &[u8], payload: Bytes) -> Self {
        let length = PREFIX_BYTES - 4 + header.len() + payload.len();
        let mut head = BytesMut::with_capacity(PREFIX_BYTES + header.len());
        head.put_u32(u32::try_from(length).expect("every limit is far below 4 GiB"));
        head.put_u8(kind);
        head.put_u8(flags);
        head.put_u32(u32::try_from(header.len()).expect("every limit is far below 4 GiB"));
        head.put_slice(header);
        Self { head: head.freeze(), payload }
    }
}

/// The placeholder topic of a snapshot part that earlier versions decode as an empty `Lost` part.
const NO_TOPIC: &str = "-";

/// Encodes the state of a session, and its attributes if there are any.
fn session_state(state: &SessionState) -> Vec<u8> {
    let mut header = array(state);
    if !state.attributes.is_empty() {
        write_array(&mut header, &state.attributes);
    }
    header
}

fn array(value: &impl Serialize) -> Vec<u8> {
    let mut header = Vec::with_capacity(64);
    write_array(&mut header, value);
    header
}
