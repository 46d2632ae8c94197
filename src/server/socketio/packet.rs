//! The packets of Engine.IO 4 and Socket.IO 5, read and written with the codecs of socketioxide.
//!
//! A packet of Socket.IO is the text of an Engine.IO message. Its attachments follow as binary packets.
//!
//! This module validates a packet's JSON, as the codecs do not. They also cannot write these three packets:
//!
//! - The event of a topic is encoded once for all readers, and each reader adds its own namespace and offset.
//! - A refusal may have `data` next to its message.
//! - The `sid` in the first packet names a node, and is longer than the 16 characters that the codec allows.

use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use engineioxide_core::{ProtocolVersion, Str};
use serde_json::json;
use socketioxide_core::{
    Value,
    packet::Packet,
    parser::{Parse, ParseConfig, ParseError, ParserState},
};
use socketioxide_parser_common::CommonParser;

use crate::{
    hub::{DecodedEvent, Emitted, Payload, Rejection, split},
    message::{event::is_reserved, surrogates::replace_lone_surrogates},
    proto::wire::MAX_MESSAGE_BYTES,
};

pub(crate) use engineioxide_core::Packet as EnginePacket;

/// The Engine.IO `close` packet, as a poll response. It closes the connection.
pub(super) const CLOSE: &str = "1";

/// The Engine.IO `noop` packet, as a poll response. It ends only the poll.
pub(super) const NOOP: &str = "6";

/// The character between two packets of a poll or a post.
pub(super) const SEPARATOR: char = '\x1e';

/// The limits for the attachments of a client's packet. Beyond them, the connection ends.
pub(super) const LIMITS: ParseConfig = ParseConfig {
    max_incoming_binaries: 64,
    max_incoming_binary_buf_size: MAX_MESSAGE_BYTES,
    packet_completion_timeout: Duration::MAX, // The heartbeat ends a silent connection.
};

/// The client has sent an invalid packet. Its connection ends.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Malformed;

/// Reads a packet of Engine.IO from its text.
pub(crate) fn parse(text: &str) -> Result<EnginePacket, Malformed> {
    let text = match text.starts_with('b') {
        true => Str::from(text.replace(['\r', '\n'], "")), // The Java client breaks base64 into lines.
        false => Str::copy_from_slice(text),
    };
    EnginePacket::parse(ProtocolVersion::V4, text).map_err(|_| Malformed)
}

/// Joins the packets of Socket.IO that a client sends, whose attachments may come by another transport.
#[derive(Default)]
pub(super) struct Parser {
    state: ParserState,
    /// The parts of a packet whose attachments are not complete.
    unfinished: Vec<EnginePacket>,
}

impl Parser {
    /// Returns the packet that `incoming` completes, if any. Its attachments may have `max_bytes` together.
    pub(super) fn push(
        &mut self,
        incoming: EnginePacket,
        max_bytes: usize,
    ) -> Result<Option<Packet>, Malformed> {
        if !matches!(incoming, EnginePacket::Message(_) | EnginePacket::Binary(_)) {
            return Ok(None);
        }
        let limits = ParseConfig { max_incoming_binary_buf_size: max_bytes, ..LIMITS };
        let packet = decode(&limits, &self.state, incoming.clone())?;
        match packet {
            Some(_) => self.unfinished = Vec::new(),
            None => self.unfinished.push(incoming),
        }
        Ok(packet)
    }

    /// Returns the parts of an incomplete packet as texts, so that another node's parser can complete it.
    pub(super) fn into_unfinished(self) -> Vec<String> {
        self.unfinished.into_iter().map(String::from).collect()
    }
}

/// Returns the packet of Socket.IO that `incoming` completes, if any. `parser` keeps an incomplete one.
pub(crate) fn decode(
    limits: &ParseConfig,
    parser: &ParserState,
    incoming: EnginePacket,
) -> Result<Option<Packet>, Malformed> {
    let decoded = match incoming {
        EnginePacket::Message(text) => CommonParser.decode_str(limits, parser, text),
        EnginePacket::Binary(bytes) => CommonParser.decode_bin(limits, parser, bytes),
        _ => return Ok(None),
    };
    match decoded {
        Ok(packet) => Ok(Some(packet)),
        Err(ParseError::NeedsMoreBinaryData) => Ok(None),
        Err(_) => Err(Malformed),
    }
}

/// Reads the JSON object of a connect packet, which may be left out.
pub(crate) fn read_object(value: Option<Value>) -> Result<String, Malformed> {
    match value {
        None => Ok("{}".to_owned()),
        Some(Value::Str(json, _)) if json.starts_with('{') => {
            Ok(replace_lone_surrogates(&json).into_owned())
        }
        Some(_) => Err(Malformed),
    }
}

/// Reads the JSON array of a packet, with its attachments.
pub(crate) fn read_array(value: Value) -> Result<Payload, Malformed> {
    match value {
        Value::Str(json, attachments) if json.starts_with('[') => Ok(Payload {
            json: replace_lone_surrogates(&json).into_owned(),
            attachments: attachments.unwrap_or_default().into(),
        }),
        _ => Err(Malformed),
    }
}

/// Reads the name and the arguments of an event.
pub(crate) fn read_event(value: Value) -> Result<Emitted, Malformed> {
    let Payload { json, attachments } = read_array(value)?;
    let (name, json) = split(&json).filter(|(name, _)| !is_reserved(name)).ok_or(Malformed)?;
    Ok(Emitted { name, payload: Payload { json, attachments }, acknowledge: None })
}

/// Builds a CONNECT packet for a namespace: the client's request or the server's response.
pub(crate) fn connect(namespace: &str, json: String) -> Packet {
    Packet::connect(namespace.to_owned(), Some(Value::Str(json.into(), None)))
}

/// Returns an event, whose name is the first element of `payload`. An `id` requests an acknowledgement.
pub(crate) fn event(namespace: &str, payload: Payload, id: Option<i64>) -> Packet {
    let mut packet = Packet::event(namespace.to_owned(), to_value(payload));
    if let Some(id) = id {
        packet.inner.set_ack_id(id);
    }
    packet
}

/// Returns the acknowledgement of the event `id`.
pub(crate) fn acknowledgement(namespace: &str, payload: Payload, id: i64) -> Packet {
    Packet::ack(namespace.to_owned(), to_value(payload), id)
}

fn to_value(payload: Payload) -> Value {
    Value::Str(payload.json.into(), Some(payload.attachments.into()))
}

/// Returns the packet that refuses a client's request to connect.
pub(super) fn refusal(namespace: &str, Rejection { message, data }: Rejection) -> EnginePacket {
    let mut error = json!({ "message": message });
    if let Some(data) = data {
        error["data"] = data;
    }
    let [namespace, comma] = prefix(namespace);
    EnginePacket::Message(format!("4{namespace}{comma}{error}").into())
}

/// Returns a packet's namespace prefix in two parts, the name and a comma. Both are empty for `/`.
fn prefix(namespace: &str) -> [&str; 2] {
    if namespace == "/" { ["", ""] } else { [namespace, ","] }
}

/// Encodes the part of an event that all readers share: its JSON, then its attachments, each length-prefixed.
pub(super) fn encode_shared(DecodedEvent { json, attachments }: &DecodedEvent<'_>) -> Bytes {
    let parts =
        [json.as_bytes()].into_iter().chain(attachments.iter().map(|attachment| &attachment[..]));
    let mut shared =
        Vec::with_capacity(parts.clone().map(|part| size_of::<u64>() + part.len()).sum());
    for part in parts {
        shared.put_u64(part.len() as u64);
        shared.put_slice(part);
    }
    shared.into()
}

/// Writes an event from [`encode_shared`] for one reader, with the reader's offset as its last argument.
///
/// `shared` has the event's JSON array without its closing bracket, and then its attachments, each after its length.
/// `42` is the packet type of an event, and `45N-` that of an event with N binary attachments.
pub(super) fn write_shared(
    namespace: &str,
    mut shared: &[u8],
    offset: Option<&str>,
    sink: &mut dyn Sink,
) {
    let mut parts = std::iter::from_fn(move || {
        let len = shared.try_get_u64().ok()? as usize;
        shared.split_off(..len)
    });
    let json = parts.next().and_then(|json| str::from_utf8(json).ok());
    let json = json.expect("a shared event begins with its JSON");
    let kind = match parts.clone().count() {
        0 => "42",
        attachments => &format!("45{attachments}-"),
    };
    let [namespace, comma] = prefix(namespace);
    match offset {
        Some(offset) => sink.text(&[kind, namespace, comma, json, ",\"", offset, "\"]"]),
        None => sink.text(&[kind, namespace, comma, json, "]"]),
    }
    parts.for_each(|attachment| sink.bytes(attachment));
}

/// A destination for packets: a WebSocket or the body of a poll response.
pub(crate) trait Sink {
    /// Writes a text packet that consists of these parts.
    fn text(&mut self, parts: &[&str]);

    /// Writes a binary packet.
    fn bytes(&mut self, bytes: &[u8]);

    /// Returns whether another packet may be written.
    fn has_room(&self) -> bool;

    /// Writes a packet of Engine.IO.
    fn engine_packet(&mut self, packet: EnginePacket) {
        match packet {
            EnginePacket::Binary(bytes) => self.bytes(&bytes),
            packet => self.text(&[&String::from(packet)]),
        }
    }

    /// Writes a packet of Socket.IO, and its attachments.
    fn packet(&mut self, packet: Packet) {
        let Value::Str(text, attachments) = CommonParser.encode(packet) else {
            unreachable!("the common parser writes text");
        };
        self.engine_packet(EnginePacket::Message(text));
        attachments.iter().flatten().for_each(|attachment| self.bytes(attachment));
    }
}

/// No further packet is written once the answer to a poll has this many bytes.
const POLL_BYTES: usize = 256 << 10;

/// Collects packets into the body of a poll response.
impl Sink for String {
    fn text(&mut self, parts: &[&str]) {
        if !self.is_empty() {
            self.push(SEPARATOR);
        }
        self.extend(parts.iter().copied());
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.text(&[&Self::from(EnginePacket::Binary(Bytes::copy_from_slice(bytes)))]);
    }

    fn has_room(&self) -> bool {
        self.len() < POLL_BYTES
    }
}

/// Returns the events in a post.
#[cfg(any(test, fuzzing))]
fn events_in(post: &str) -> Result<Vec<Emitted>, Malformed> {
    use socketioxide_core::packet::PacketData::{BinaryEvent, Event};
    let parser = ParserState::default();
    let mut events = Vec::new();
    for text in post.split(SEPARATOR) {
        let packet = decode(&LIMITS, &parser, parse(text)?)?;
        if let Some(Event(value, _) | BinaryEvent(value, _)) = packet.map(|packet| packet.inner) {
            events.push(read_event(value)?);
        }
    }
    Ok(events)
}

/// Parses arbitrary text as a POST body. The arguments of each accepted event must be a JSON array.
#[cfg(fuzzing)]
pub(crate) fn fuzz(post: &str) {
    for event in events_in(post).unwrap_or_default() {
        serde_json::from_str::<Vec<serde::de::IgnoredAny>>(&event.payload.json)
            .expect("the arguments are a JSON array");
        drop((event.to_push(), event.into_message()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_packets_are_refused() {
        for wrong in ["", "abc", "6\u{1e}", "b~", "\u{e9}", "bAQ==", "451-[\"a\"]\u{1e}40"] {
            assert!(events_in(wrong).is_err(), "{wrong}");
        }
        for wrong in
            ["", "abc", "4", "9", "2{}", "2", "2abc[\"a\"]", "3[]", "5[\"a\"]", "565-[\"a\"]"]
        {
            assert!(events_in(&format!("4{wrong}")).is_err(), "{wrong}");
        }
        assert_eq!(read_object(Some(Value::Str("[]".into(), None))), Err(Malformed));
        assert_eq!(read_array(Value::Str("{}".into(), None)), Err(Malformed));
    }

    #[test]
    fn base64_may_have_line_breaks() {
        let events = events_in("451-[\"a\"]\u{1e}bAQ\r\nID\n").unwrap();
        assert_eq!(events[0].payload.attachments, [&[1, 2, 3][..]]);
    }

    #[test]
    fn the_size_of_attachments_is_limited() {
        for (len, is_valid) in [(MAX_MESSAGE_BYTES - 1, true), (MAX_MESSAGE_BYTES, false)] {
            let mut post = "452-[\"a\"]\u{1e}bAQ==".to_owned();
            Sink::bytes(&mut post, &vec![0; len]);
            assert_eq!(events_in(&post).is_ok(), is_valid);
        }
    }

    #[test]
    fn an_event_with_a_missing_or_reserved_name_is_refused() {
        assert_eq!(events_in("42/a,12[\"a\",1]").unwrap()[0].payload.json, "[1]");
        for wrong in ["42[]", "42[{}]", "42[\"disconnect\"]", "42[\"a\""] {
            assert!(events_in(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_shared_event_is_written_as_the_codec_writes_it() {
        for attachments in [vec![], vec![Bytes::new(), Bytes::from_static(&[1, 2])]] {
            let outline = DecodedEvent { json: "[\"a\"".into(), attachments: attachments.clone() };
            for (namespace, offset, json) in
                [("/", None, "[\"a\"]"), ("/b", Some("c"), "[\"a\",\"c\"]")]
            {
                let mut ours = String::new();
                write_shared(namespace, &encode_shared(&outline), offset, &mut ours);
                let payload = Payload { json: json.to_owned(), attachments: attachments.clone() };
                let mut expected = String::new();
                expected.packet(event(namespace, payload, None));
                assert_eq!(ours, expected);
            }
        }
    }

    #[test]
    fn packets_in_a_poll_response_are_joined_by_the_record_separator() {
        let mut answer = String::new();
        answer.text(&["4", "hello"]);
        Sink::bytes(&mut answer, &[1, 2, 3, 4]);
        assert_eq!(answer, "4hello\u{1e}bAQIDBA==");
    }
}
