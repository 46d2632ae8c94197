//! Encodes messages for one client, and decodes what the client sends.
//!
//! A plain client gets messages as they are, and acknowledges them by answering pings. A client
//! that speaks [`postman`](crate::proto::wire::postman) sends and receives only postman frames, as text. A stock
//! Atmosphere client may speak postman too, with a plugin. It keeps Atmosphere's framing, handshake
//! and heartbeats, and carries each postman frame as a message.
//!
//! The *envelope* is the transport's wrapping: a WebSocket frame, an event or a chunk. The *framing* says whether a
//! text has its length before it.

use std::{collections::BTreeMap, time::Duration};

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use bytes::Bytes;
use ring::digest;
use uuid::Uuid;

use super::{envelope::Envelope, greeting};
use crate::{
    base::clock,
    hub::connection::Transport,
    id::{Answer, Cause, MessageId, PushKey, SessionId, TopicName},
    message::{Message, Refusal},
    proto::{
        Attached, Batch, Close, CloseCode, Entry, Gap, Mark, PartialConfirmation, Position,
        StoredPush,
        wire::postman::{FromClient, FromNode, NamedCause, Shown},
    },
    server::{
        Feed, Framing, Greeting, Negotiation, feed::token_of, presence::guest_of,
        request::resume_point::FINAL_ID, websocket::frame,
    },
};

/// How often a client that supports it is asked to send a heartbeat.
const CLIENT_HEARTBEAT: Duration = Duration::from_secs(60);

/// A text that old clients may send once after the handshake. It has no meaning.
pub(in crate::server) const LEGACY_ACK: &str = "...ACK...";

/// How messages are encoded for one client.
#[derive(Clone, Debug)]
pub(in crate::server) struct Dialect {
    envelope: Envelope,
    framing: Framing,
    /// True if the client speaks the Atmosphere protocol.
    protocol: bool,
    /// The topic whose position a postman client receives with each mark. `None` for a plain
    /// client.
    postman: Option<TopicName>,
    /// True if a postman client wants a frame before the close of its WebSocket.
    announces_close: bool,
    /// True if long frames are sent in parts, because a browser shows no progress within a message.
    wants_parts: bool,
    /// True if the client may confirm late.
    pub(in crate::server) is_patient: bool,
}

/// A decoded message from a client.
#[derive(Debug)]
pub(in crate::server) enum Decoded {
    /// A message for the handler.
    Message(Message),
    /// A message for the handler, with the client's key for it, and the earlier sessions in which it was sent.
    Push(PushKey, Message, Vec<SessionId>),
    /// A message for the handler, which is dropped if the handler is busy.
    Fleeting(Message),
    /// The client's application has received everything before this mark.
    Confirmed(Mark),
    /// The client's application is behind in some topics.
    ConfirmedPartly(PartialConfirmation),
    /// The client's application has received everything up to this message.
    LastReceived(MessageId),
    /// A heartbeat of the client.
    Heartbeat,
}

impl Dialect {
    /// Chooses how messages are encoded for a client that connects to `path`, from the options in its request.
    /// `postman` is exosphere's own client protocol. Its options `closes` and `parts` apply only to WebSockets.
    pub(in crate::server) fn new(negotiation: &Negotiation, path: &TopicName) -> Self {
        let is_socket = negotiation.uses(Transport::WebSocket);
        // Polls of a postman client are answered in the event stream format.
        let (envelope, framing) = if negotiation.postman && !is_socket {
            (Envelope::Event, Framing::Bare)
        } else {
            (Envelope::of(negotiation.purpose), negotiation.framing)
        };
        Self {
            envelope,
            framing,
            protocol: negotiation.protocol,
            postman: negotiation.postman.then(|| path.clone()),
            announces_close: negotiation.postman && is_socket && negotiation.closes,
            is_patient: negotiation.postman && negotiation.is_patient,
            wants_parts: negotiation.postman
                && is_socket
                && negotiation.parts
                && framing == Framing::Bare,
        }
    }

    /// Returns true if the client understands heartbeats that are text messages.
    pub(in crate::server) fn has_heartbeats(&self) -> bool {
        self.protocol
    }

    /// Returns true if the client speaks postman: it confirms marks by frames, and its pushes are answered.
    pub(in crate::server) fn is_postman(&self) -> bool {
        self.postman.is_some()
    }

    /// Returns the topic whose position is sent with each mark.
    pub(in crate::server) fn mark_topic(&self) -> Option<&TopicName> {
        self.postman.as_ref()
    }

    /// Returns the maximum delay between a message and the mark that asks an impatient client to confirm it.
    pub(in crate::server) fn marks_within(&self) -> Duration {
        match self.postman {
            Some(_) => POSTMAN_MARK_WITHIN,
            None => MARK_WITHIN,
        }
    }

    /// Returns the `Hello` frame, which tells a client its session, its node, when its credential expires, and what the
    /// node supports. Returns `None` unless the client speaks postman, exosphere's own protocol.
    pub(in crate::server) fn hello(&self, feed: &Feed, negotiation: &Negotiation) -> Option<Bytes> {
        let Negotiation { holder, location, .. } = negotiation;
        self.postman.as_ref()?;
        let Attached { session, resumed, .. } = *feed.attached();
        let series = feed.series.map(|series| format!("{series:016x}"));
        let time_left =
            holder.principal.as_ref().and_then(|principal| principal.time_left(clock::calendar()));
        let expires =
            time_left.map(|time_left| u64::try_from(time_left.as_millis()).unwrap_or(u64::MAX));
        let node = feed.hub().id();
        let lost_session = negotiation.tracking_id.session().filter(|_| !resumed);
        let sign_out = lost_session.and_then(|lost| feed.hub().missed_sign_out(lost, holder));
        let hello = FromNode::Hello {
            session,
            node,
            resumed,
            series,
            expires,
            time: Some(clock::steady_millis()),
            answers: true,
            channels: true,
            user: feed.hub().gate().key_of(holder.principal.as_ref()),
            closes: self.announces_close,
            bound: holder.browser.is_some() && feed.is_bound(),
            recheck: feed.hub().read(|core| core.latest_recheck(session).map(|id| id.to_string())),
            ended: sign_out.map(|close| (close.code.get(), close.reason.into_owned())),
            subscribed: resumed.then(|| feed.subscribed()),
            cluster: location
                .and_then(|location| feed.hub().subscribe_cluster_view(feed.key(), location)),
        };
        Some(self.frame(&hello))
    }

    /// Encodes a batch, and passes the bytes to `out` in the order in which they are sent: presence, an empty frame if
    /// the batch must show that the node is alive, ephemeral messages, gaps and stored messages. Long frames are split
    /// if the client has asked for that.
    pub(in crate::server) fn write(&self, batch: &Batch, mut out: impl FnMut(&Bytes)) {
        let mut write = |bytes: &Bytes| {
            if self.wants_parts { frame::in_parts(bytes, &mut out) } else { out(bytes) }
        };
        if let Some(presence) =
            batch.presence.as_ref().and_then(|people| self.notice("presence", people))
        {
            write(&presence);
        }
        if batch.shows_life && self.is_postman() {
            write(&self.envelope.wrap(self.framing, "{}")); // Every client skips a frame that it does not know.
        }
        batch.fleeting.iter().for_each(|entry| write(self.message(entry)));
        batch.gaps.iter().filter_map(|gap| self.gap(gap)).for_each(|gap| write(&gap));
        batch.entries.iter().for_each(|entry| write(self.message(entry)));
    }

    /// Returns a message as it is encoded for this client. The entry caches each encoding for all clients that use it.
    /// Each `form` has two slots in that cache: one without a length prefix, and one with it.
    pub(in crate::server) fn message<'a>(&self, entry: &'a Entry) -> &'a Bytes {
        let form = match (self.envelope, &self.postman) {
            (Envelope::Frame, None) => form::FRAME,
            (Envelope::Frame, Some(_)) => form::POSTMAN_FRAME,
            (Envelope::Event, None) => form::EVENT,
            (Envelope::Event, Some(_)) => form::POSTMAN_EVENT,
            (Envelope::Chunk, _) => form::CHUNK,
        };
        let is_framed = usize::from(self.framing == Framing::Length);
        entry.form(2 * form + is_framed, |entry| self.encode(entry))
    }

    /// Returns the postman frame that asks to confirm everything that was written before.
    pub(in crate::server) fn mark(&self, mark: Mark, position: Option<&Position>) -> Bytes {
        self.frame(&FromNode::Mark { number: mark.get(), position: position.and_then(token_of) })
    }

    /// Encodes a gap notice, if the client's protocol can carry one.
    fn gap(&self, gap: &Gap) -> Option<Bytes> {
        let topic = gap.topic.clone();
        let from = gap.from.token();
        let to = gap.to.token();
        self.notice("gap", &FromNode::Gap { topic, from, to }.encode())
    }

    /// Encodes a notice, such as a gap or a presence update. A postman client (one that speaks exosphere's own
    /// protocol) gets it as an ordinary frame. An `EventSource` gets it as an event of the type `kind`, so that only
    /// pages that listen for it receive it. Returns `None` for other clients, which cannot read notices.
    fn notice(&self, kind: &str, text: &str) -> Option<Bytes> {
        if self.is_postman() {
            return Some(self.envelope.wrap(self.framing, text));
        }
        let event =
            (self.envelope == Envelope::Event).then(|| self.envelope.wrap(Framing::Bare, text))?;
        Some(Bytes::from([format!("event:{kind}\r\n").as_bytes(), &event[..]].concat()))
    }

    /// Returns the confirmation that a message from the client is stored.
    pub(in crate::server) fn acknowledged(&self, acknowledgement: StoredPush) -> Bytes {
        self.frame(&FromNode::stored(acknowledgement))
    }

    /// Returns the confirmation that an earlier session of the client has accepted a message.
    pub(in crate::server) fn had(&self, key: PushKey) -> Bytes {
        self.frame(&FromNode::had(key))
    }

    /// Returns the notice that a message from the client is refused for good.
    pub(in crate::server) fn refused(&self, key: PushKey, why: Refusal) -> Bytes {
        self.frame(&FromNode::Refused { key, why })
    }

    /// Encodes the reason why the session ended, if the transport's own close cannot carry it. Only
    /// two kinds of clients can read it: a postman client, and an `EventSource`, which reconnects
    /// by itself unless its last event forbids it.
    pub(in crate::server) fn closed(&self, close: &Close) -> Option<Bytes> {
        if self.postman.is_none() {
            let forbids_reconnect = self.envelope == Envelope::Event && is_final(close.code);
            return forbids_reconnect.then(|| Bytes::from(format!("id:{FINAL_ID}\r\n\r\n")));
        }
        let code = close.code.get();
        let reason = close.reason.to_string();
        Some(self.frame(&FromNode::Closed { code, reason }))
    }

    /// Returns the frame that precedes the close of a WebSocket, if its client has asked for one.
    pub(in crate::server) fn before_close(&self, close: &Close) -> Option<Bytes> {
        self.closed(close).filter(|_| self.announces_close)
    }

    /// Returns a heartbeat for a client that [has them](Self::has_heartbeats).
    pub(in crate::server) fn heartbeat(&self) -> Bytes {
        self.envelope.wrap(Framing::Bare, self.framing.heartbeat())
    }

    /// Encodes `greeting` for this client. Returns `None` if nothing is to be sent.
    pub(in crate::server) fn greeting(
        &self,
        greeting: Greeting,
        session: SessionId,
    ) -> Option<Bytes> {
        match greeting {
            Greeting::Handshake => {
                let handshake = greeting::handshake(session, CLIENT_HEARTBEAT);
                Some(self.envelope.wrap(self.framing, &handshake))
            }
            // Whitespace is never framed: with a length before it, it would be a message.
            Greeting::Whitespace => Some(self.envelope.wrap(Framing::Bare, " ")),
            Greeting::Nothing => None,
        }
    }

    /// Decodes a message from the client: as a heartbeat if it speaks the Atmosphere protocol, as a frame if it speaks
    /// postman (exosphere's own protocol), and otherwise as a plain message for the handler.
    ///
    /// # Errors
    ///
    /// The message is invalid in this client's protocol. It had no effect.
    pub(in crate::server) fn read(&self, message: Message) -> Result<Decoded, Close> {
        if !self.protocol && self.postman.is_none() {
            return Ok(Decoded::Message(message));
        }
        match message.as_text() {
            Some(Framing::PADDING | LEGACY_ACK) if self.protocol => Ok(Decoded::Heartbeat),
            Some(text) if self.postman.is_some() => match FromClient::decode(text) {
                Ok(FromClient::Push { key, message, was }) => Ok(Decoded::Push(key, message, was)),
                Ok(FromClient::Fleeting { message, .. }) => Ok(Decoded::Fleeting(message)),
                Ok(FromClient::Confirm(number)) => Ok(Decoded::Confirmed(Mark::new(number))),
                Ok(FromClient::ConfirmPartly(partial)) => Ok(Decoded::ConfirmedPartly(partial)),
                Ok(FromClient::Had(id)) => Ok(Decoded::LastReceived(id)),
                Err(error) => Err(Close::new(CloseCode::Protocol, error.to_string())),
            },
            None if self.postman.is_some() => Err(Close::new(
                CloseCode::Protocol,
                "invalid postman frame: send bytes as base64, in `binary` of a text message",
            )),
            _ => Ok(Decoded::Message(message)),
        }
    }

    /// Encodes a message for this client's protocol, transport and framing, without using the cache of encoded forms.
    fn encode(&self, entry: &Entry) -> Bytes {
        let message = entry.message();
        if self.postman.is_some() && entry.is_fleeting() {
            let topic = entry.topic().clone();
            let message = message.clone();
            let sender = entry.sender().map(|(session, principal)| Shown {
                principal: principal.map(str::to_owned),
                guest: principal.is_none().then(|| guest_of(session)),
                attributes: BTreeMap::new(),
            });
            return self.frame(&FromNode::Fleeting { topic, message, sender });
        }
        if self.postman.is_some() {
            return self.frame(&postman_frame(entry));
        }
        if self.envelope == Envelope::Frame && self.framing == Framing::Bare {
            return frame::message(message);
        }
        match message.as_text() {
            Some(text) => self.envelope.wrap(self.framing, text),
            None if self.envelope == Envelope::Frame => frame::binary(message.as_bytes()),
            // Event streams and streamed responses carry only text, so bytes are sent as base64.
            None => self.envelope.wrap(self.framing, &STANDARD.encode(message.as_bytes())),
        }
    }

    fn frame(&self, said: &FromNode) -> Bytes {
        said.with_json(|json| match (self.envelope, self.framing) {
            (Envelope::Frame, Framing::Bare) => frame::json(json),
            _ => self.envelope.wrap(self.framing, str::from_utf8(json).expect("JSON is UTF-8")),
        })
    }
}

/// Converts a log entry to a frame of postman, exosphere's own client protocol: an `Answer` if the entry answers one of
/// the client's pushes, and otherwise a `Message`. The entry's cause is the push or publish key that produced it.
pub(crate) fn postman_frame(entry: &Entry) -> FromNode {
    let cause = entry.cause();
    let message = entry.message().clone();
    if let Some(cause) = cause
        && let Some(answer) = cause.as_answer()
    {
        let said = match answer {
            Answer::Message => Ok(Some(message)),
            Answer::Nothing => Ok(None),
            Answer::Refusal => Err(Refusal::decode(message.as_text().unwrap_or_default())),
        };
        return FromNode::Answer { to: cause.key.clone(), at: Some(entry.id()), said };
    }
    FromNode::Message {
        id: entry.id(),
        topic: entry.topic().clone(),
        cause: cause.map(|cause| NamedCause {
            name: name_of(cause, entry.topic()),
            keyed_at: entry.keyed_at().map(|at| at.as_millis() as u64),
        }),
        message,
        ask: cause.and_then(|cause| cause.as_question(entry.topic())).map(str::to_owned),
        order: Some(entry.sort_key()),
        is_value: entry.is_value(),
    }
}

/// Returns true if a client whose session was closed with `code` has no reason to reconnect.
fn is_final(code: CloseCode) -> bool {
    !matches!(code, CloseCode::GoingAway | CloseCode::Internal | CloseCode::SlowConsumer)
}

/// Returns a stable hash of a message's `Cause` (the push or publish key that produced it). The hash hides the
/// session's id, with which anybody could take over the session.
pub(in crate::server) fn name_of(cause: &Cause, topic: &TopicName) -> String {
    // The hash is that of "TOPIC KEY" or "SESSION INDEX KEY". The name then takes the place of that text.
    let mut text = Vec::with_capacity(128);
    if cause.published_key().is_some() {
        text.extend_from_slice(topic.as_bytes());
    } else {
        let session = Uuid::from_u128(cause.session.to_bits()).hyphenated();
        text.extend_from_slice(session.encode_lower(&mut Uuid::encode_buffer()).as_bytes());
        text.push(b' ');
        serde_json::to_writer(&mut text, &cause.index).expect("writing to memory does not fail");
    }
    text.push(b' ');
    text.extend_from_slice(cause.key.text().as_ref());
    let digest = digest::digest(&digest::SHA256, &text);
    text.resize((CAUSE_BYTES * 4).div_ceil(3), 0);
    URL_SAFE_NO_PAD.encode_slice(&digest.as_ref()[..CAUSE_BYTES], &mut text).expect("it fits");
    String::from_utf8(text).expect("base64 is ASCII")
}

/// How many bytes of the digest are used: enough to avoid collisions.
const CAUSE_BYTES: usize = 16;

/// Indices into a message's cache of encoded forms. The index is twice the number below, plus one
/// if texts have a length prefix.
pub(in crate::server) mod form {
    pub(super) const FRAME: usize = 0;
    pub(super) const POSTMAN_FRAME: usize = 1;
    pub(super) const EVENT: usize = 2;
    pub(super) const CHUNK: usize = 3;
    /// A postman event never has a length prefix, so it takes only one index.
    pub(super) const POSTMAN_EVENT: usize = 4;
    /// The index of the one form of gRPC, after the others.
    #[cfg(feature = "grpc")]
    pub(in crate::server) const GRPC: usize = 9;
    /// The encoded form for Socket.IO clients whose path has a plain handler, without named events.
    #[cfg(feature = "socketio")]
    pub(in crate::server) const SOCKET_IO_MESSAGE: usize = 9 + cfg!(feature = "grpc") as usize;
    /// The encoded form for Socket.IO clients if the message may be a named event.
    #[cfg(feature = "socketio")]
    pub(in crate::server) const SOCKET_IO_EVENT: usize = SOCKET_IO_MESSAGE + 1;
}

/// How long after a message a plain client is asked to confirm it. Unconfirmed messages may be
/// redelivered after a lost connection.
const MARK_WITHIN: Duration = Duration::from_millis(750);

/// The maximum delay of a mark for a postman client. It is short, because the client's application
/// acknowledges, and others may be waiting for that.
pub(in crate::server) const POSTMAN_MARK_WITHIN: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::derived;

    #[test]
    fn the_hash_of_a_cause_hides_the_session_id() {
        let session = SessionId::from_bits(7);
        let [topic, other] = ["/a", "/b"].map(|name| TopicName::parse(name).unwrap());
        let name =
            |index, key: &str| name_of(&Cause::new(session, key.parse().unwrap(), index), &topic);
        assert_eq!(name(0, "a"), name(0, "a"));
        assert_ne!(name(0, "a"), name(1, "a"));
        assert_ne!(name(0, "a"), name(0, "b"));
        assert_eq!(name(0, "a").len(), 22);
        let published = Cause::published("a".parse().unwrap());
        assert_ne!(name_of(&published, &topic), name_of(&published, &other));
    }

    #[test]
    fn only_an_event_source_gets_a_final_id_and_only_on_a_final_close() {
        let closed = |transport: &str, code| {
            let uri = format!("/chat?X-Atmosphere-Transport={transport}").parse().unwrap();
            let negotiation = Negotiation::read(&uri, &http::HeaderMap::new()).unwrap();
            let dialect = Dialect::new(&negotiation, &TopicName::parse("/chat").unwrap());
            dialect.closed(&Close::new(code, ""))
        };
        let last = Some(Bytes::from_static(b"id:closed\r\n\r\n"));
        for code in [CloseCode::Normal, CloseCode::Forbidden, CloseCode::Superseded] {
            assert_eq!(closed("sse", code), last, "{code:?}");
            assert_eq!(closed("streaming", code), None, "{code:?}");
        }
        for code in [CloseCode::GoingAway, CloseCode::Internal, CloseCode::SlowConsumer] {
            assert_eq!(closed("sse", code), None, "{code:?}");
        }
    }

    #[test]
    fn a_greeting_is_encoded_for_the_transport_and_framing() {
        let id = "2c1f0000-1234-4abc-8def-0123456789ab";
        let greet = |query: &str, greeting| {
            let uri = format!("/chat?X-Atmosphere-Transport={query}").parse().unwrap();
            let negotiation = Negotiation::read(&uri, &http::HeaderMap::new()).unwrap();
            let dialect = Dialect::new(&negotiation, &TopicName::parse("/chat").unwrap());
            let frame = dialect.greeting(greeting, id.parse().unwrap());
            frame.map(|frame| String::from_utf8(frame.to_vec()).unwrap())
        };
        let handshake = format!("{id}|60000|X|");
        let framed = format!("45|{handshake}");
        assert_eq!(greet("streaming", Greeting::Handshake), Some(handshake));
        let tracked = |transport| format!("{transport}&X-Atmosphere-TrackMessageSize=true");
        let event = format!("data:{framed}\r\n\r\n");
        assert_eq!(greet(&tracked("sse"), Greeting::Handshake), Some(event));
        assert_eq!(greet(&tracked("long-polling"), Greeting::Handshake), Some(framed));
        assert_eq!(greet(&tracked("streaming"), Greeting::Whitespace), Some(" ".to_owned()));
        assert_eq!(greet(&tracked("sse"), Greeting::Nothing), None);
    }

    #[test]
    fn a_cause_has_the_released_hash() {
        let topic = TopicName::parse("/chat").unwrap();
        let pushed = Cause::new(derived::SESSION, "a".parse().unwrap(), 1);
        assert_eq!(name_of(&pushed, &topic), derived::text("cause"));
        let published = Cause::published("a".parse().unwrap());
        assert_eq!(name_of(&published, &topic), derived::text("cause of a publish"));
    }
}
