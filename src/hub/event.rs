//! Events of Socket.IO, and the form in which topics carry them.
//!
//! A topic carries an event as a text message, so that clients of all transports can read it: a JSON array
//! with the event's name and its arguments. Bytes follow as lines of base64, and their places in the array
//! hold `{"_placeholder":true,"num":0}`, as on the wire.

use std::{
    borrow::Cow,
    fmt,
    sync::atomic::{AtomicBool, Ordering},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use serde_json::value::RawValue;

use crate::{
    base::logging::warn,
    id::PushKey,
    message::{
        Message, Refusal,
        event::{Named, is_reserved},
        refusal::code,
    },
};

/// The event name under which plain messages of the other transports appear.
pub(crate) const MESSAGE: &str = "message";

/// The JSON placeholder for a payload's only binary attachment.
const PLACEHOLDER: &str = r#"{"_placeholder":true,"num":0}"#;

/// How the handler of a path exchanges events with Socket.IO clients.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum EventForm {
    /// A plain handler: each message is the event `message`, even if it looks like an encoded event.
    Messages,
    /// A namespace: events have any arguments, and an acknowledgement cannot carry an error.
    Arguments,
    /// A channel of an `App`, or an inbox: an event has one datum, and an acknowledgement is an answer or a refusal.
    Calls,
}

/// The arguments of an event, or of an acknowledgement.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Payload {
    /// The arguments, as a JSON array.
    pub(crate) json: String,
    /// The bytes for the placeholders in the array.
    pub(crate) attachments: Vec<Bytes>,
}

impl Payload {
    /// Returns the arguments between the brackets of the array.
    fn inner(&self) -> &str {
        let inner =
            self.json.trim_ascii().strip_prefix('[').and_then(|json| json.strip_suffix(']'));
        inner.unwrap_or_default().trim()
    }

    /// Returns the JSON array of the event's name followed by the arguments.
    pub(crate) fn to_array(&self, event: &str) -> String {
        let name = serde_json::Value::from(event);
        match self.inner() {
            "" => format!("[{name}]"),
            inner => format!("[{name},{inner}]"),
        }
    }

    /// Encodes an event with these arguments as a topic message.
    pub(crate) fn to_message(&self, event: &str) -> Message {
        self.with_attachments(self.to_array(event))
    }

    /// Encodes these arguments as a handler's answer.
    pub(crate) fn to_answer(&self) -> Message {
        self.with_attachments(self.json.clone())
    }

    /// Converts a handler's answer to the arguments of a Socket.IO acknowledgement. If `is_event` is true and the
    /// message is an encoded list of arguments, returns that list. Otherwise the whole message is the only argument.
    pub(crate) fn of_answer(message: &Message, is_event: bool) -> Self {
        let arguments = || {
            let (json, attachments) = split_attachments(message.as_text()?)?;
            Some(Self { json: json.to_owned(), attachments })
        };
        let as_single_argument = || {
            let may_be_event = false;
            Some(DecodedEvent::read(message, may_be_event).into_event()?.payload)
        };
        is_event.then(arguments).flatten().or_else(as_single_argument).unwrap_or_default()
    }

    /// Returns the acknowledgement of a call whose handler has answered with this JSON.
    pub(crate) fn of_call_answer(answer: &Message) -> Self {
        let json = format!(r#"[{{"data":{}}}]"#, answer.as_text().unwrap_or("null"));
        Self { json, attachments: Vec::new() }
    }

    /// Returns the acknowledgement of a call that was refused, or has failed.
    pub(crate) fn of_refusal(refusal: &Refusal) -> Self {
        Self { json: format!("[{}]", refusal.to_json()), attachments: Vec::new() }
    }

    fn with_attachments(&self, mut text: String) -> Message {
        for attachment in &self.attachments {
            text.push('\n');
            STANDARD.encode_string(attachment, &mut text);
        }
        Message::text(text)
    }

    /// Returns the only argument as a message, as the other transports know it: a string as text, bytes as
    /// bytes, and anything else as JSON. `None` if there is not exactly one argument.
    fn into_message(mut self) -> Option<Message> {
        let arguments: Vec<&RawValue> = serde_json::from_str(&self.json).ok()?;
        let [only] = arguments[..] else { return None };
        Some(match serde_json::from_str::<Cow<'_, str>>(only.get()) {
            Ok(text) => Message::text(text),
            Err(_) if self.attachments.len() == 1 => Message::binary(self.attachments.remove(0)),
            Err(_) => Message::text(only.get()),
        })
    }
}

impl Default for Payload {
    fn default() -> Self {
        Self { json: "[]".to_owned(), attachments: Vec::new() }
    }
}

/// A Socket.IO event, decoded from a topic message and ready to be sent to a client.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct DecodedEvent<'a> {
    /// The array with the name and the arguments, without its last bracket.
    pub(crate) json: Cow<'a, str>,
    pub(crate) attachments: Vec<Bytes>,
}

impl<'a> DecodedEvent<'a> {
    /// Converts a topic's message to a Socket.IO event. If `is_event` is true and the message is an encoded event,
    /// returns that event. Otherwise returns the event [`MESSAGE`], with the whole message as its only argument.
    pub(crate) fn read(message: &'a Message, is_event: bool) -> Self {
        let Some(text) = message.as_text() else {
            let json = format!("[\"{MESSAGE}\",{PLACEHOLDER}").into();
            return Self { json, attachments: vec![message.as_bytes().clone()] };
        };
        let event = is_event.then(|| Self::read_event(text)).flatten();
        event.unwrap_or_else(|| {
            let json = format!("[\"{MESSAGE}\",{}", serde_json::Value::from(text)).into();
            Self { json, attachments: Vec::new() }
        })
    }

    /// Reads a change of a shared state as the event that it carries, and its replacement. Returns none for news of a
    /// version alone.
    pub(crate) fn of_change(message: &Message) -> Vec<Self> {
        let event = Named::from_event_message(message);
        let replacement = event.as_ref().and_then(Named::replacement);
        let forms = event.into_iter().chain(replacement).filter(|form| !is_reserved(&form.name));
        let encode = |Named { name, data, .. }| {
            let json = format!("[{},{data}", serde_json::Value::from(name)).into();
            Self { json, attachments: Vec::new() }
        };
        forms.map(encode).collect()
    }

    /// Decodes a text as an event. Returns `None` if it is no encoded event, or its name is reserved.
    ///
    /// The result's JSON lacks the closing bracket of its array.
    fn read_event(text: &'a str) -> Option<Self> {
        let (json, attachments) = split_attachments(text)?;
        let parts: Vec<&RawValue> = serde_json::from_str(json).ok()?;
        let name: Cow<'_, str> = serde_json::from_str(parts.first()?.get()).ok()?;
        let json = json.strip_suffix(']')?.into();
        (!is_reserved(&name)).then_some(Self { json, attachments })
    }

    /// Returns the event with its arguments.
    pub(crate) fn into_event(self) -> Option<Emitted> {
        let Self { json, attachments } = self;
        let (name, json) = split(&format!("{json}]"))?;
        Some(Emitted { name, payload: Payload { json, attachments }, acknowledge: None })
    }
}

/// Splits a text into the JSON array with which it begins, and the base64-decoded attachments on the lines after it.
///
/// The array may span several lines, and is returned without the white space around it.
fn split_attachments(text: &str) -> Option<(&str, Vec<Bytes>)> {
    if !text.trim_ascii_start().starts_with('[') {
        return None;
    }
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
    let json = values.next()?.ok()?.get();
    let rest = &text[values.byte_offset()..];
    // A blank line is an empty attachment only if the array has a place for one.
    if rest.is_empty() || (rest.trim_ascii().is_empty() && !json.contains("\"_placeholder\"")) {
        return Some((json, Vec::new()));
    }
    let mut lines = rest.split('\n').map(str::trim_ascii);
    if !lines.next()?.is_empty() {
        return None;
    }
    let attachments = lines.map(|line| STANDARD.decode(line).map(Bytes::from));
    Some((json, attachments.collect::<Result<_, _>>().ok()?))
}

/// Splits an array into its first element, which must be a string or a number, and the array of the others.
pub(crate) fn split(json: &str) -> Option<(String, String)> {
    let parts: Vec<&RawValue> = serde_json::from_str(json).ok()?;
    let first = parts.first()?.get();
    let name = match serde_json::from_str::<serde_json::Value>(first).ok()? {
        serde_json::Value::String(name) => name,
        serde_json::Value::Number(number) => number.to_string(),
        _ => return None,
    };
    let after_name = json.split_once(first)?.1.trim_start();
    let rest = after_name.strip_prefix(',').unwrap_or("]");
    Some((name, format!("[{rest}")))
}

/// Sends an acknowledgement to the client.
pub(crate) type Acknowledge = Box<dyn FnOnce(Payload) + Send + Sync>;

/// An event that a client has emitted.
pub(crate) struct Emitted {
    pub(crate) name: String,
    pub(crate) payload: Payload,
    /// Answers the client, if it waits for an acknowledgement.
    pub(crate) acknowledge: Option<Acknowledge>,
}

impl Emitted {
    /// Returns how many bytes the arguments have.
    pub(crate) fn bytes(&self) -> usize {
        self.payload.json.len() + self.payload.attachments.iter().map(Bytes::len).sum::<usize>()
    }

    /// Returns the idempotency key that the client passed as the event's last argument.
    pub(crate) fn key(&self) -> Option<String> {
        let arguments: Vec<&RawValue> = serde_json::from_str(&self.payload.json).ok()?;
        let key = serde_json::from_str::<String>(arguments.last()?.get()).ok();
        key.filter(|key| !key.is_empty())
    }

    /// Converts the event `emit("message", data, key)` to an idempotency key and a message for a raw route's handler.
    /// Returns `None` if the event has another name or other arguments.
    pub(crate) fn to_push(&self) -> Option<(String, Message)> {
        let arguments: Vec<&RawValue> = serde_json::from_str(&self.payload.json).ok()?;
        let [message, _] = arguments[..] else { return None };
        // The second argument may be ordinary data, such as a name. So the key also includes the message, and
        // different messages never share a key.
        let mut key = format!("{} {}", message.get(), self.key()?);
        self.payload.attachments.iter().for_each(|bytes| STANDARD.encode_string(bytes, &mut key));
        let json = format!("[{}]", message.get());
        let attachments = self.payload.attachments.clone();
        let message = Payload { json, attachments }.into_message()?;
        (self.name == MESSAGE).then_some((key, message))
    }

    /// Returns the event as a call to a channel of an `App`.
    ///
    /// # Errors
    ///
    /// The event has bytes, or more arguments than its data and a key.
    pub(crate) fn to_call(&self) -> Result<Message, Refusal> {
        let invalid = |why| Refusal::own(code::INVALID_DATA, why);
        if !self.payload.attachments.is_empty() {
            return Err(invalid("the data of a call is JSON: encode bytes as a text"));
        }
        let arguments: Vec<&RawValue> =
            serde_json::from_str(&self.payload.json).unwrap_or_default();
        let data = match arguments[..] {
            [] => RawValue::NULL,
            [data] => data,
            [data, _] if self.key().is_some() => data,
            _ => {
                return Err(invalid(
                    "a call has one argument, and optionally a text as its idempotency key",
                ));
            }
        };
        Ok(Message::text(format!("[{},{data}]", serde_json::Value::from(&*self.name))))
    }

    /// Returns the idempotency key of a call, and the call. `None` if it has no key, or is invalid.
    pub(crate) fn to_keyed_call(&self) -> Option<(String, Message)> {
        let [_, key]: [&RawValue; 2] = serde_json::from_str(&self.payload.json).ok()?;
        let key: String = serde_json::from_str(key.get()).ok()?;
        let call = self.to_call().ok()?;
        // Any other text may be meant as data, or be a counter. So that key includes the call, and different calls
        // never share one. The client's text comes last, so that an id in the data cannot make the key look random.
        let is_id = uuid::Uuid::try_parse(&key).is_ok() || PushKey::ends_in_random_id(&key);
        static HAS_WARNED: AtomicBool = AtomicBool::new(false);
        if !is_id && !HAS_WARNED.swap(true, Ordering::Relaxed) {
            warn!(
                "a Socket.IO call has a second argument that is no UUID or ULID: it counts as an idempotency key, and no handler gets it; send several values as one object"
            );
        }
        Some((if is_id { key } else { format!("{} {key}", call.as_text()?) }, call))
    }

    /// Converts the event to a message for a plain handler. `None` if the event does not carry one.
    pub(crate) fn into_message(self) -> Option<(Message, Option<Acknowledge>)> {
        let Self { name, payload, acknowledge } = self;
        let message = (name == MESSAGE).then(|| payload.into_message()).flatten()?;
        Some((message, acknowledge))
    }
}

impl fmt::Debug for Emitted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Emitted").field("name", &self.name).finish_non_exhaustive()
    }
}

/// The error that a client receives when it may not connect to a namespace.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Rejection {
    pub(crate) message: String,
    pub(crate) data: Option<serde_json::Value>,
}

impl Rejection {
    pub(crate) fn new(message: &str) -> Self {
        Self { message: message.to_owned(), data: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(json: &str, attachments: &[&'static [u8]]) -> Payload {
        let attachments = attachments.iter().map(|bytes| Bytes::from_static(bytes)).collect();
        Payload { json: json.to_owned(), attachments }
    }

    #[test]
    fn an_event_round_trips_through_a_topic_message() {
        for (event, payload) in [
            ("news", payload("[]", &[])),
            ("a \"b\"\n", payload(r#"[1,"2",{"3":[true]}]"#, &[])),
            ("file", payload(&format!("[{PLACEHOLDER}]"), &[b"\x00\n\xff"])),
        ] {
            let message = payload.to_message(event);
            let read = DecodedEvent::read(&message, true).into_event().unwrap();
            assert_eq!((&*read.name, read.payload), (event, payload));
        }
    }

    #[test]
    fn white_space_in_and_around_an_event_does_not_change_it() {
        for text in [
            "[\"status\",{\n  \"a\": 1\n}]",
            "[\"status\",{\r\n\"a\":1}]",
            "[\n  \"status\",\n  {\"a\": 1}\n]",
            " \t[\"status\",{\"a\":1}]\r\n",
            "[\"status\",{\"a\":1}]\n\n",
        ] {
            let message = Message::text(text);
            let read = DecodedEvent::read(&message, true).into_event().unwrap();
            assert_eq!(read.name, "status", "{text:?}");
            let arguments: serde_json::Value = read.payload.json.parse().unwrap();
            assert_eq!(arguments, serde_json::json!([{ "a": 1 }]), "{text:?}");
            assert!(read.payload.attachments.is_empty(), "{text:?}");
        }
    }

    #[test]
    fn arguments_with_line_breaks_keep_their_attachments() {
        let json = format!("[7,\r\n{PLACEHOLDER}]");
        for file in [payload(&json, &[b"\x00\n"]), payload(&json, &[b""])] {
            assert_eq!(Payload::of_answer(&file.to_answer(), true), file);
            let message = file.to_message("file");
            assert_eq!(DecodedEvent::read(&message, true).into_event().unwrap().payload, file);
        }
    }

    #[test]
    fn arguments_that_end_in_a_line_break_are_passed_on() {
        assert_eq!(payload("[1]\n", &[]).to_array("a"), "[\"a\",1]");
    }

    #[test]
    fn an_answer_round_trips_through_a_message() {
        let file = payload(&format!("[7,{PLACEHOLDER}]"), &[b"\x00\n"]);
        for payload in [payload("[]", &[]), payload("[[1],\"a\\n\"]", &[]), file] {
            assert_eq!(Payload::of_answer(&payload.to_answer(), true), payload);
        }
        let text = Message::text("[1]");
        assert_eq!(Payload::of_answer(&text, false), payload("[\"[1]\"]", &[]));
        assert_eq!(Payload::of_answer(&"hi".into(), true), payload("[\"hi\"]", &[]));
    }

    #[test]
    fn only_a_trailing_string_argument_is_an_idempotency_key() {
        let event = |json| Emitted {
            name: MESSAGE.to_owned(),
            payload: payload(json, &[]),
            acknowledge: None,
        };
        assert_eq!(event("[\"hi\",\"k\"]").to_push(), Some(("\"hi\" k".to_owned(), "hi".into())));
        assert_eq!(event("[1,2,\"k\"]").key().as_deref(), Some("k"));
        for json in ["[]", "[\"hi\"]", "[\"hi\",7]", "[\"hi\",\"\"]", "[1,2,\"k\"]"] {
            assert_eq!(event(json).to_push(), None, "{json}");
        }
    }

    #[test]
    fn a_plain_message_becomes_the_argument_of_a_message_event() {
        for text in ["hi", "[1]", "[\"a\"", "[\"connect\"]", "[\"a\"]\n~", "[\"a\"]x", ""] {
            let message = Message::text(text);
            let read = DecodedEvent::read(&message, true).into_event().unwrap();
            assert_eq!(read.name, MESSAGE, "{text}");
            assert_eq!(read.into_message().unwrap().0, message);
        }
        let event = Message::text("[\"news\"]");
        let read = DecodedEvent::read(&event, false).into_event().unwrap();
        assert_eq!(read.into_message().unwrap().0, event, "the topic's handler knows no events");
        let bytes = Message::binary(vec![1, 2]);
        let read = DecodedEvent::read(&bytes, true).into_event().unwrap();
        assert_eq!(read.into_message().unwrap().0, bytes);
    }

    #[test]
    fn only_an_array_with_a_name_is_split() {
        let split = |json: &str| super::split(json);
        let two = |name: &str, rest: &str| Some((name.to_owned(), rest.to_owned()));
        assert_eq!(split(r#"[ "a" , 1 ]"#), two("a", "[ 1 ]"));
        assert_eq!(split("[7]"), two("7", "[]"));
        for wrong in ["", "{}", "[]", "[{}]", "[null]", "[\"a\",]", "[\"a\"] 1"] {
            assert_eq!(split(wrong), None, "{wrong}");
        }
    }
}
