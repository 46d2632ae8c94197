//! Decoding of the frames that peers send.
//!
//! `header.read` takes the header's next MessagePack array. `read_optional` takes one that may be absent,
//! because it would be empty or because the frame comes from an old store.

use std::{collections::BTreeMap, iter::zip, sync::Arc, time::Duration};

use bytes::{Buf, Bytes};
use serde::Deserialize;

use super::{
    AgedRecord, ClaimAnswer, ClaimQuery, Encoded, Header, Hello, Marker, PREFIX_BYTES,
    SnapshotPart, WireError, flag, frequent, kind,
    maps::{EntryName, WriteNumber},
};
use crate::{
    id::{Answer, MessageId, NodeId, Principal, PushKey, Seq, SessionId, TopicName},
    message::Message,
    proto::{
        CallOutcome, Choice, Close, CloseCode, Dismissal, Dismissed, Entry, Fleeting, HandledKeys,
        InboxMemory, Mark, Op, OpenPush, PartialConfirmation, Position, Post, Posted, PushFacts,
        RecordKey, Released, Tick, Time,
        progress::Report,
        pushing::outcomes::KeptAnswer,
        pushing::repeats::{EarlierEvent, EarlierEvents, EventKind, Replaced},
    },
};

/// A frame from a peer.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Frame {
    /// The peer answers a [`ClaimQuery`]. All peers do, but a node of 0.2.2 must be told.
    AnswersQueries,
    /// Receipts of the peer begin or cease to wait for the confirmations of a topic's clients.
    Awaits {
        /// The topic. `None` begins a link, and says that none is awaited.
        topic: Option<TopicName>,
        /// True if they wait.
        is_awaited: bool,
    },
    /// The answer to a query, for this node or to be passed on.
    ClaimAnswer(ClaimAnswer),
    /// A query of a session's owner, for this node or to be passed on.
    ClaimQuery(ClaimQuery),
    /// A push or a receipt on the peer waits until this node has stored the operations before this frame.
    Confirm,
    /// A `Have` or a `Report` of a node that has no link to its receiver, for this node or to be passed on.
    Detour {
        /// The receiver.
        to: NodeId,
        /// The sender.
        from: NodeId,
        /// The bytes of that frame.
        frame: Bytes,
    },
    /// The peer is receiving the snapshot of this node, and needs no other.
    Donor(NodeId),
    /// The peer's disk has this node's journal up to here. `None` if that disk is not worth a wait now.
    Saved(Option<Seq>),
    /// A fleeting message, for clients that are connected to this node.
    Fleeting(Fleeting),
    /// The peer is shutting down gracefully.
    Goodbye,
    /// The detached sessions that presence still lists on the peer, each with the milliseconds that it has left.
    GracePeriods(Vec<(SessionId, u32)>),
    /// The peer has stored everything before this position.
    Have(Position),
    /// The peer opens the link.
    Hello(Hello),
    /// What the peer needs at once, besides the messages for its sessions and the confirmations that it asks for.
    Needs {
        /// True if it needs every message, because its application has subscriptions.
        all_messages: bool,
    },
    /// An operation of the peer's journal, or of another one that it passes on.
    Operation {
        /// The operation's origin and number.
        id: MessageId,
        /// The operation.
        op: Op,
        /// The frame as it was received, to be kept and passed on.
        encoded: Encoded,
    },
    /// A client's post for the node that owns its session.
    Post {
        /// The sender's number for the post.
        number: u64,
        /// The post.
        post: Post,
    },
    /// The result of a forwarded post.
    Posted {
        /// The receiver's number for the post.
        number: u64,
        /// The result.
        posted: Posted,
    },
    /// The peer requests an origin's operations.
    Pull {
        /// The origin.
        origin: NodeId,
        /// The first operation that it needs.
        from: Seq,
    },
    /// The peer's handover of a session that another node has claimed.
    Released(Released),
    /// A report of how far the peer's sessions have read a topic.
    Report(Report),
    /// A part of a snapshot of everything that the peer knows.
    Snapshot {
        /// The sender's number for the snapshot. Later snapshots have higher numbers.
        number: u64,
        /// The index of the part.
        index: u32,
        /// The part.
        part: SnapshotPart,
    },
    /// How long the cluster has run.
    Tick(Tick),
    /// A frame of a later version, to be skipped.
    Unknown,
}

impl Frame {
    /// Decodes one frame, which must be all that `bytes` holds.
    ///
    /// Accepts any bytes: an invalid frame is an error, never a panic.
    ///
    /// # Errors
    ///
    /// [`WireError`] if the bytes are not a frame.
    pub fn decode(bytes: &Bytes) -> Result<Self, WireError> {
        let mut prefix = bytes.get(..PREFIX_BYTES).ok_or(WireError::Malformed)?;
        let length = prefix.get_u32() as usize;
        let kind = prefix.get_u8();
        let flags = prefix.get_u8();
        let payload_start = (PREFIX_BYTES)
            .checked_add(prefix.get_u32() as usize)
            .filter(|&start| start <= bytes.len() && length == bytes.len() - 4)
            .ok_or(WireError::Malformed)?;
        let header = &bytes[PREFIX_BYTES..payload_start];
        let payload = bytes.slice(payload_start..);
        let is_text = flags & flag::TEXT != 0;
        if flags & flag::OPERATION == 0 {
            return Self::read_non_operation(kind, &mut Header::new(header), payload, is_text);
        }
        let encoded = Encoded::from_bytes(bytes, payload.len());
        let (id, op) = match frequent::read_op(kind, header, &payload, is_text) {
            Some(read) => read,
            None => read_any_op(kind, Header::new(header), payload, is_text)?,
        };
        Ok(Self::Operation { id, op, encoded })
    }

    /// Decodes a frame that is not an operation of a journal. An unknown kind becomes [`Frame::Unknown`].
    fn read_non_operation(
        kind: u8,
        header: &mut Header<'_>,
        payload: Bytes,
        is_text: bool,
    ) -> Result<Self, WireError> {
        Ok(match kind {
            kind::HELLO => Self::Hello(read_hello(header)?),
            kind::HAVE => Self::Have(header.read::<(Position,)>()?.0),
            kind::REPORT => Self::Report(header.read()?),
            kind::FLEETING => Self::Fleeting(read_fleeting(header, payload, is_text)?),
            kind::TICK => Self::Tick(header.read()?),
            kind::GOODBYE => Self::Goodbye,
            kind::GRACE_PERIODS => Self::GracePeriods(header.read::<(_,)>()?.0),
            kind::ANSWERS_QUERIES => Self::AnswersQueries,
            kind::CLAIM_QUERY => Self::ClaimQuery(header.read()?),
            kind::CLAIM_ANSWER => Self::ClaimAnswer(header.read()?),
            kind::CONFIRM => Self::Confirm,
            kind::DONOR => Self::Donor(header.read::<(_,)>()?.0),
            kind::SAVED => Self::Saved(header.read::<(_,)>()?.0),
            kind::NEEDS => Self::Needs { all_messages: header.read::<(_,)>()?.0 },
            kind::AWAITS => {
                let (topic, is_awaited) = header.read()?;
                Self::Awaits { topic, is_awaited }
            }
            kind::DETOUR => {
                let (to, from) = header.read()?;
                Self::Detour { to, from, frame: payload }
            }
            kind::PULL => {
                let (origin, from) = header.read()?;
                Self::Pull { origin, from }
            }
            kind::POST => {
                let (number, session, confirmed, is_done) =
                    header.read::<(_, _, Option<(_, u64)>, _)>()?;
                let confirmed = confirmed.map(|(series, mark)| (series, Mark::new(mark)));
                let pushes = read_pushes(header, payload)?;
                let (has_unique_keys,) = header.read_optional().unwrap_or_default();
                let partial = header
                    .read_optional::<Option<_>>()
                    .flatten()
                    .filter(PartialConfirmation::is_within_limits)
                    .map(Box::new);
                let had = header.read_optional();
                let post = Post::new(session, confirmed, pushes);
                Self::Post { number, post: Post { partial, had, is_done, has_unique_keys, ..post } }
            }
            kind::POSTED => {
                let (number, stored) = header.read::<(_, Option<_>)>()?;
                Self::Posted { number, posted: stored.map_or(Posted::Later, Posted::Stored) }
            }
            kind::RELEASED => {
                let released = header.read()?;
                let _unused = header.read_optional::<(Position,)>();
                let running = header.read_optional().unwrap_or_default();
                let left_out = header.read_optional().unwrap_or_default();
                Self::Released(Released { running, left_out, ..released })
            }
            kind::SNAPSHOT_SESSION..=kind::SNAPSHOT_PUSH
            | kind::SNAPSHOT_WITHDRAWN
            | kind::SNAPSHOT_CLOSURE => {
                let (number, index) = header.read()?;
                let part = read_part(kind, header, payload, is_text)?;
                Self::Snapshot { number, index, part }
            }
            _ => Self::Unknown,
        })
    }
}

/// Decodes an operation of a journal, and its id.
pub(super) fn read_any_op(
    kind: u8,
    mut header: Header<'_>,
    payload: Bytes,
    is_text: bool,
) -> Result<(MessageId, Op), WireError> {
    let (origin, seq) = header.read()?;
    Ok((MessageId::new(origin, seq), read_op(kind, &mut header, payload, is_text)?))
}

/// Decodes an operation of a journal, after its id. An unknown kind becomes [`Op::Unknown`].
fn read_op(
    kind: u8,
    header: &mut Header<'_>,
    payload: Bytes,
    is_text: bool,
) -> Result<Op, WireError> {
    Ok(match kind {
        kind::ACCEPTED => {
            let (session, key) = header.read()?;
            let (message, facts) = read_pushed(header, payload, is_text)?;
            Op::Accepted { session, key, message, facts }
        }
        kind::ATTRIBUTE_SET => {
            let (session, name, number, value) = header.read()?;
            Op::AttributeSet { session, name, number, value }
        }
        kind::DISMISSED => read_dismissal(header)?,
        kind::FOLLOWS => Op::Follows { after: header.read::<(_,)>()?.0 },
        kind::HANDLED => read_handled(header, payload, is_text)?,
        kind::OUTCOMES_CONFIRMED => Op::OutcomesConfirmed(header.read()?),
        kind::DEPARTED => {
            let (session, topic, left) = header.read()?;
            Op::Departed { session, topic, left }
        }
        kind::JOINED => {
            let (session, epoch, topic, from) = header.read()?;
            let (bits,) = header.read_optional().unwrap_or_default();
            Op::Joined { session, epoch, topic, from, choice: Choice::from_bits(bits) }
        }
        kind::LEFT => {
            let (session, epoch, topic, until) = header.read()?;
            Op::Left { session, epoch, topic, until }
        }
        kind::PUBLISHED => read_published(header, payload, is_text)?,
        kind::SESSION_CLAIMED => Op::SessionClaimed(header.read_session()?),
        kind::SESSION_CLOSED => {
            let (session, owner, reason) = header.read()?;
            let knew = header.read_optional().map(|(knew,)| knew);
            Op::SessionClosed { session, owner, reason, knew }
        }
        kind::SESSION_DETACHED => {
            let (session, epoch, why) = header.read::<(_, _, u8)>()?;
            Op::SessionDetached { session, epoch, why: why.into() }
        }
        kind::RECORD_SET => {
            let (name, number, is_set) = header.read::<(_, _, bool)>()?;
            record_op(&name, number, is_set.then_some(payload), header)
        }
        kind::RETIRED => Op::Retired { ends: header.read::<(_,)>()?.0 },
        kind::RESUMED => Op::Resumed { topic: header.read::<(_,)>()?.0 },
        kind::TOPIC_CLOSURE => {
            let (topic, turn, is_closed) = header.read()?;
            Op::TopicClosure { topic, turn, is_closed }
        }
        kind::WITHDRAWN => {
            let (topic, id, from) = header.read()?;
            Op::Withdrawn { topic, id, from }
        }
        kind::SESSION_READY => Op::SessionReady { session: header.read::<(_,)>()?.0 },
        _ => Op::Unknown,
    })
}

/// Returns the operation that setting the record `name` stands for.
fn record_op(name: &Arc<str>, number: u64, value: Option<Bytes>, header: &mut Header<'_>) -> Op {
    if let Some(name) = EntryName::parse(name) {
        Op::MapWritten { name, number: WriteNumber(number), value, call: header.read_optional() }
    } else if let Some((name, write, view)) = EntryName::parse_check(name) {
        Op::MapChecked { name, number: WriteNumber(number), write, view }
    } else {
        Op::RecordSet { key: RecordKey::parse(name), number, value }
    }
}

/// Returns the part of a snapshot that the record `name` stands for.
fn record_part(name: &Arc<str>, record: AgedRecord) -> SnapshotPart {
    if name.is_empty() {
        SnapshotPart::Marker(Marker::decode(record.number, record.value.unwrap_or_default()))
    } else if let Some(name) = EntryName::parse(name) {
        SnapshotPart::MapRecord { name, record }
    } else {
        SnapshotPart::Record { key: RecordKey::parse(name), record }
    }
}

/// Decodes the record of a handled push, which may have its outcome.
fn read_handled(header: &mut Header<'_>, payload: Bytes, is_text: bool) -> Result<Op, WireError> {
    let (session, key) = header.read()?;
    let Some(kind) = header.read_optional().and_then(|(index,)| Answer::of_index(index)) else {
        return Ok(Op::Handled { session, key, outcome: None });
    };
    let outcome = CallOutcome { kind, message: read_message(payload, is_text)? };
    Ok(Op::Handled { session, key, outcome: Some(outcome) })
}

/// Decodes a published message. Old stores have neither its time nor its age.
fn read_published(header: &mut Header<'_>, payload: Bytes, is_text: bool) -> Result<Op, WireError> {
    let (topic, to, cause) = header.read()?;
    let (mut message, time) = read_message_and_array(header, payload, is_text)?;
    if time.is_some() {
        (message.age_ms,) = header.read_optional().unwrap_or_default();
    }
    let (time,) = time.unwrap_or((Time::NONE,));
    Ok(Op::Published { topic, to, message: time.stamp(message), cause })
}

/// Decodes the dismissal of a session or a user. An unknown close code becomes `Forbidden`.
fn read_dismissal(header: &mut Header<'_>) -> Result<Op, WireError> {
    let (session, principal, topic, code, reason) = header.read::<(_, _, _, u16, String)>()?;
    let whom = match (session, principal, topic) {
        (Some(session), None, None) => Dismissed::Session(session),
        (None, Some(principal), topic) => Dismissed::Person { principal, topic },
        _ => return Err(WireError::Malformed),
    };
    let code = CloseCode::from_number(code).unwrap_or(CloseCode::Forbidden);
    Ok(Op::Dismissed(Dismissal::new(whom, &Close::new(code, reason))))
}

/// Decodes a part of a snapshot, after the snapshot's number and the part's index.
///
/// Several kinds of parts share `SNAPSHOT_LOST`, and differ in the arrays that follow. The last arm is for a message.
fn read_part(
    kind: u8,
    header: &mut Header<'_>,
    payload: Bytes,
    is_text: bool,
) -> Result<SnapshotPart, WireError> {
    Ok(match kind {
        kind::SNAPSHOT_SESSION => SnapshotPart::Session(header.read_session()?),
        kind::SNAPSHOT_CLOSED => {
            let (session, closed) = header.read()?;
            let (knew, handled) = header.read_optional().unzip();
            let mut handled: HandledKeys = handled.unwrap_or_default();
            handled.complete(header.read_optional());
            SnapshotPart::Closed { session, closed, knew, handled }
        }
        kind::SNAPSHOT_LOST => {
            let (topic, before) = header.read()?;
            let Some(keys) = header.read_optional() else {
                return Ok(SnapshotPart::Lost { topic, before });
            };
            let Some(Passed(before, last)) = header.read_optional() else {
                let (ages, _) = payload.as_chunks();
                let ages =
                    ages.iter().map(|&ms| Duration::from_millis(u32::from_be_bytes(ms).into()));
                return Ok(SnapshotPart::Keys { topic, keys, ages: ages.collect() });
            };
            if let Some(id) = last {
                return Ok(
                    match header.read_optional::<Vec<_>>().filter(|last| !last.is_empty()) {
                        Some(last) => SnapshotPart::Dropped { topic, last },
                        None => SnapshotPart::LastDropped { topic, id },
                    },
                );
            }
            let Some((name, number, by, age, is_set)) = header.read_optional() else {
                return Ok(SnapshotPart::Passed { topic, before });
            };
            record_part(
                &name,
                AgedRecord { number, by, age, value: bool::then_some(is_set, payload) },
            )
        }
        kind::SNAPSHOT_WITHDRAWN => {
            let (topic, id, from) = header.read()?;
            SnapshotPart::Withdrawn { topic, id, from }
        }
        kind::SNAPSHOT_CLOSURE => {
            let (topic, closure) = header.read()?;
            SnapshotPart::Closure { topic, closure }
        }
        kind::SNAPSHOT_END => SnapshotPart::End { view: header.read::<(_,)>()?.0 },
        kind::SNAPSHOT_INBOX => read_inbox(header, payload)?,
        kind::SNAPSHOT_PUSH => {
            let (session, key, id, effects) = header.read()?;
            let (message, facts) = read_pushed(header, payload, is_text)?;
            let mut push = OpenPush { facts, ..OpenPush::new(key, id, message) };
            push.add_effects(&effects, &read_events(header, &effects));
            SnapshotPart::Push { session, push }
        }
        _ => read_message_part(header, payload, is_text)?,
    })
}

/// Decodes the part of a snapshot that says which pushes of a session were accepted, and what has become of them.
fn read_inbox(header: &mut Header<'_>, mut payload: Bytes) -> Result<SnapshotPart, WireError> {
    let (session, mut memory): (_, InboxMemory) = header.read()?;
    memory.ages = header.read_optional().unwrap_or_default();
    memory.answers = read_answers(header, &mut payload)?.into_iter().flatten().collect();
    memory.calls = header.read_optional().flatten();
    let outcomes = read_answers(header, &mut payload)?;
    let ids: Vec<MessageId> = header.read_optional().unwrap_or_default();
    memory.outcomes = zip(ids, outcomes).filter_map(|(id, answer)| Some((id, answer?))).collect();
    Ok(SnapshotPart::Inbox { session, memory })
}

/// Decodes the part of a snapshot that holds one message of a topic's log.
fn read_message_part(
    header: &mut Header<'_>,
    payload: Bytes,
    is_text: bool,
) -> Result<SnapshotPart, WireError> {
    let (topic, id, to, cause) = header.read::<(TopicName, _, _, _)>()?;
    let (message, kept) = read_message_and_array(header, payload, is_text)?;
    let mut entry = Entry::new(id, topic.clone(), to, message).caused_by(cause);
    let is_duplicate;
    (entry.time, entry.age, entry.is_past, is_duplicate) = kept.unwrap_or_default();
    let keeps_original = true;
    let entry = Arc::new(if is_duplicate { entry.emptied(keeps_original) } else { entry });
    Ok(SnapshotPart::Message { topic, entry })
}

/// The array of a `Passed` part, or of a `LastDropped` part.
#[derive(Deserialize)]
struct Passed(Position, #[serde(default)] Option<MessageId>);

/// Reads the pushes of a post. The payload holds their messages, one after another.
fn read_pushes(
    header: &mut Header<'_>,
    mut payload: Bytes,
) -> Result<Vec<(PushKey, Message)>, WireError> {
    let pushes =
        header.read::<Vec<(PushKey, bool, usize)>>()?.into_iter().map(|(key, is_text, len)| {
            let fits = len <= payload.len();
            let message = fits.then(|| payload.split_to(len)).ok_or(WireError::Malformed)?;
            Ok((key, read_message(message, is_text)?))
        });
    let pushes = pushes.collect::<Result<_, _>>()?;
    if payload.is_empty() { Ok(pushes) } else { Err(WireError::Malformed) }
}

/// Reads the answers to a session's pushes that a snapshot carries. The header lists each one's push key, kind, text
/// flag and length, and the payload holds their messages, one after another. An answer of an unknown kind is `None`.
fn read_answers(
    header: &mut Header<'_>,
    payload: &mut Bytes,
) -> Result<Vec<Option<KeptAnswer>>, WireError> {
    let list: Vec<(PushKey, u32, bool, usize)> = header.read_optional().unwrap_or_default();
    let mut answers = Vec::new();
    for (key, index, is_text, len) in list {
        if len > payload.len() {
            return Err(WireError::Malformed);
        }
        let message = read_message(payload.split_to(len), is_text)?;
        answers.push(Answer::of_index(index).map(|kind| KeptAnswer { key, kind, message }));
    }
    Ok(answers)
}

/// Reads a pushed message from the payload. Returns it with the push's flags (`PushFacts`), which follow the trace
/// context in the header. A frame without them has none set.
fn read_pushed(
    header: &mut Header<'_>,
    payload: Bytes,
    is_text: bool,
) -> Result<(Message, PushFacts), WireError> {
    let (message, bits) = read_message_and_array(header, payload, is_text)?;
    let (bits,) = bits.unwrap_or_default();
    Ok((message, PushFacts::from_bits(bits)))
}

/// Reads the kinds and checksums of an open push's `effects`, and what its writes have replaced. Old stores have neither.
fn read_events(header: &mut Header<'_>, effects: &BTreeMap<u32, MessageId>) -> EarlierEvents {
    let mut events = EarlierEvents::default();
    for (index, kind, checksum) in header.read_optional::<Vec<_>>().unwrap_or_default() {
        if let Some(&id) = effects.get(&index) {
            events.insert(index, EarlierEvent { id, kind: EventKind(kind), checksum });
        }
    }
    let replaced = header.read_optional::<Vec<(u32, Arc<str>, Option<String>)>>();
    for (index, name, value) in replaced.unwrap_or_default() {
        if let Some(name) = EntryName::parse(&name) {
            events.replaced.insert(index, Replaced { name, value: value.map(Bytes::from) });
        }
    }
    events
}

/// Reads a greeting, whose later arrays an older node leaves out.
fn read_hello(header: &mut Header<'_>) -> Result<Hello, WireError> {
    let hello = header.read()?;
    let (revision,) = header.read_optional().unwrap_or_default();
    let (database,) = header.read_optional().unwrap_or_default();
    Ok(Hello { revision, database, ..hello })
}

/// Decodes a fleeting message, with its sender if the frame names one.
fn read_fleeting(
    header: &mut Header<'_>,
    payload: Bytes,
    is_text: bool,
) -> Result<Fleeting, WireError> {
    let (topic, to, from): (_, _, Option<SessionId>) = header.read()?;
    let (message, sender) =
        read_message_and_array::<(Option<Principal>,)>(header, payload, is_text)?;
    Ok(match from.zip(sender) {
        Some((from, (principal,))) => {
            Fleeting::signed((from, principal.as_ref()), topic, to, message)
        }
        None => Fleeting::new(from, topic, to, message),
    })
}

/// Reads the message that fills the payload, and two optional items of the header: the message's trace context, which
/// may be nil, and a further array. Returns the message and that array, if the header has it.
fn read_message_and_array<'a, T: Deserialize<'a>>(
    header: &mut Header<'a>,
    payload: Bytes,
    is_text: bool,
) -> Result<(Message, Option<T>), WireError> {
    let message = read_message(payload, is_text)?;
    Ok(match header.read_optional() {
        Some(Some(trace)) => (message.traced(trace), header.read_optional()),
        Some(None) => (message, header.read_optional()),
        None => (message, None),
    })
}

pub(super) fn read_message(payload: Bytes, is_text: bool) -> Result<Message, WireError> {
    if is_text {
        Message::from_utf8(payload).map_err(|_| WireError::Malformed)
    } else {
        Ok(Message::binary(payload))
    }
}
