//! Named events. On the wire and in topics, a call and an event are both the JSON text `["name", data]`.

use std::{borrow::Cow, fmt, marker::PhantomData};

use serde::{
    Deserialize, Deserializer, Serialize,
    de::{self, DeserializeOwned, IgnoredAny, SeqAccess, Visitor},
};
use serde_json::value::{RawValue, to_raw_value};

use super::{JsonError, Message};

/// The most bytes of a name.
const MAX_NAME_BYTES: usize = 64;

/// The names that Socket.IO's clients keep for their own events.
const RESERVED: [&str; 6] =
    ["connect", "connect_error", "disconnect", "disconnecting", "newListener", "removeListener"];

/// What is wrong with a name that is not [valid](is_valid_name).
pub(crate) const NAME_RULE: &str = "a name must have 1 to 64 bytes, and must not be one that Socket.IO reserves: connect, \
     connect_error, disconnect, disconnecting, newListener, removeListener";

/// The name and the type of an event that the server emits.
///
/// # Examples
///
/// ```
/// use exosphere::live::Event;
///
/// const SAID: Event<String> = Event::new("said");
///
/// let message = SAID.message("hello".to_owned())?;
/// assert_eq!(message.as_text(), Some(r#"["said","hello"]"#));
/// # Ok::<(), exosphere::JsonError>(())
/// ```
pub struct Event<T> {
    name: &'static str,
    is_ephemeral: bool,
    replaced: Option<Replaced>,
    data: PhantomData<fn() -> T>,
}

/// The event that another one replaces. `convert` takes JSON, because a function of `T` would make `Event<T>` invariant.
#[derive(Clone, Copy)]
struct Replaced {
    name: &'static str,
    convert: fn(&RawValue) -> serde_json::Result<Box<RawValue>>,
}

impl<T> Event<T> {
    /// Creates an event that each subscriber gets once, even one that is reconnecting.
    ///
    /// # Panics
    ///
    /// If the name is empty, has more than 64 bytes, or is reserved by Socket.IO, as `disconnect` is. In a `const`,
    /// that is a compile error.
    #[track_caller]
    pub const fn new(name: &'static str) -> Self {
        assert!(is_valid_name(name), "{}", NAME_RULE);
        Self { name, is_ephemeral: false, replaced: None, data: PhantomData }
    }

    /// Creates an ephemeral event, such as a cursor or a typing indicator. It reaches only the clients that are
    /// connected, and is never stored. A slow client gets only the latest one that each caller has sent to the others.
    ///
    /// # Panics
    ///
    /// As [`new`](Self::new) does.
    #[doc(alias = "volatile")]
    #[track_caller]
    pub const fn ephemeral(name: &'static str) -> Self {
        Self { is_ephemeral: true, ..Self::new(name) }
    }

    /// Returns the name.
    pub const fn name(self) -> &'static str {
        self.name
    }

    /// Returns whether the event is [ephemeral](Self::ephemeral).
    pub const fn is_ephemeral(self) -> bool {
        self.is_ephemeral
    }
}

impl<T: Serialize> Event<T> {
    /// Returns the event as a message, to publish it later, once by a key, or through an outbox.
    ///
    /// # Errors
    ///
    /// [`JsonError::Write`]: the data cannot be written as JSON.
    pub fn message(self, data: T) -> Result<Message, JsonError> {
        Message::json(&(self.name, data))
    }

    /// Does the same as [`message`](Self::message) for the change that brings a shared state to this version.
    ///
    /// # Errors
    ///
    /// [`JsonError::Write`]: the data cannot be written as JSON.
    pub fn change(self, version: u64, data: T) -> Result<Message, JsonError> {
        Message::json(&Change { version, change: self.write_change(data)? })
    }

    /// Writes a change as `["name", data]`. If it replaces an event, writes that, with this one as a third element.
    pub(crate) fn write_change(self, data: T) -> Result<Box<RawValue>, JsonError> {
        let written = match self.replaced {
            None => to_raw_value(&(self.name, data)),
            Some(Replaced { name, convert }) => to_raw_value(&data)
                .and_then(|data| to_raw_value(&(name, convert(&data)?, (self.name, data)))),
        };
        written.map_err(|error| JsonError::Write { reason: error.to_string() })
    }
}

impl<T: DeserializeOwned> Event<T> {
    /// Lets each change of a shared state carry the `old` event too, for pages that have only its reducer. Use this
    /// when a deploy changes an event's type, and remove it once the old pages are gone.
    ///
    /// A client applies the new event if it has a reducer for that, and otherwise the old one. Listeners hear
    /// both. This has no effect on `emit`.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::live::Event;
    ///
    /// #[derive(serde::Deserialize, serde::Serialize)]
    /// struct Item {
    ///     text: String,
    ///     count: u32,
    /// }
    ///
    /// impl From<Item> for String {
    ///     fn from(item: Item) -> Self {
    ///         item.text
    ///     }
    /// }
    ///
    /// const ADDED: Event<String> = Event::new("added");
    /// const ITEM_ADDED: Event<Item> = Event::new("item_added").replaces(ADDED);
    /// ```
    #[must_use]
    pub const fn replaces<Old: From<T> + Serialize>(self, old: Event<Old>) -> Self {
        let convert = |new: &RawValue| to_raw_value(&Old::from(serde_json::from_str(new.get())?));
        Self { replaced: Some(Replaced { name: old.name, convert }), ..self }
    }

    /// Returns the data of a message that is this event, or this change of a shared state. For subscriptions and
    /// histories on the server.
    ///
    /// # Errors
    ///
    /// [`JsonError::Read`]: the message has this name, but its data is no `T`.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::live::Event;
    ///
    /// const BID: Event<u32> = Event::new("bid");
    ///
    /// assert_eq!(BID.parse(&BID.message(20)?)?, Some(20));
    /// assert_eq!(BID.parse(&BID.change(7, 30)?)?, Some(30));
    /// assert_eq!(BID.parse(&r#"["closed",null]"#.into())?, None);
    /// assert!(BID.parse(&r#"["bid","much"]"#.into()).is_err());
    /// # Ok::<(), exosphere::JsonError>(())
    /// ```
    pub fn parse(self, message: &Message) -> Result<Option<T>, JsonError> {
        let event = Named::from_event_message(message).and_then(|event| event.form(self.name));
        let data = event.map(|event| serde_json::from_str(event.data.get())).transpose();
        data.map_err(|error| JsonError::Read { reason: error.to_string() })
    }
}

impl<T> Clone for Event<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for Event<T> {}

impl<T> fmt::Debug for Event<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Event").field(&self.name).finish()
    }
}

/// A change of a shared state.
#[derive(Deserialize, Serialize)]
pub(crate) struct Change<T> {
    pub(crate) version: u64,
    pub(crate) change: T,
}

/// A call or an event, as it is read from `["name", data]`. Missing data is null, and further elements are ignored.
#[derive(Clone, Debug)]
pub(crate) struct Named<'a> {
    pub(crate) name: Cow<'a, str>,
    pub(crate) data: &'a RawValue,
    /// The third element, which may have a call's key, or the event that replaces this one.
    pub(crate) options: Option<&'a RawValue>,
}

#[allow(dead_code, reason = "each feature reads only some kinds of messages")]
impl<'a> Named<'a> {
    /// Reads a call, or an event that is no change.
    pub(crate) fn parse(message: &'a Message) -> Option<Self> {
        serde_json::from_slice(message.as_bytes()).ok()
    }

    /// Reads the name and data of an event. The message is `["name", data]`, or, for a shared state, a JSON object that
    /// has the event in its field `change`. Returns `None` for any other message.
    pub(crate) fn from_event_message(message: &'a Message) -> Option<Self> {
        let change = || serde_json::from_slice::<Change<Self>>(message.as_bytes()).ok();
        Self::parse(message).or_else(|| {
            // Serde would also read the fields of a change from an array.
            let is_object = message.as_bytes().trim_ascii_start().starts_with(b"{");
            Some(change().filter(|_| is_object)?.change)
        })
    }

    /// Returns the event that [replaces](Event::replaces) this one, if it has that too.
    pub(crate) fn replacement(&self) -> Option<Self> {
        serde_json::from_str(self.options?.get()).ok()
    }

    /// Returns this event or its replacement, whichever has the name.
    pub(crate) fn form(&self, name: &str) -> Option<Self> {
        if self.name == name {
            return Some(self.clone());
        }
        self.replacement().filter(|replacement| replacement.name == name)
    }
}

impl<'de> Deserialize<'de> for Named<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_seq(NamedVisitor)
    }
}

struct NamedVisitor;

impl<'de> Visitor<'de> for NamedVisitor {
    type Value = Named<'de>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an array of a name and its data")
    }

    /// Reads an event from the array `["name", data]`. Missing data becomes `null`, and further elements are ignored.
    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Named<'de>, A::Error> {
        /// A `Cow` by itself would always be a copy.
        #[derive(Deserialize)]
        struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

        let Name(name) =
            elements.next_element()?.ok_or_else(|| de::Error::invalid_length(0, &self))?;
        let data = elements.next_element()?.unwrap_or(RawValue::NULL);
        let options = elements.next_element()?;
        while elements.next_element::<IgnoredAny>()?.is_some() {}
        Ok(Named { name, data, options })
    }
}

/// Returns whether a call or an event may have this name.
pub(crate) const fn is_valid_name(name: &str) -> bool {
    !name.is_empty() && name.len() <= MAX_NAME_BYTES && !is_reserved(name)
}

/// Returns whether Socket.IO reserves this name for its own events.
pub(crate) const fn is_reserved(name: &str) -> bool {
    let mut at = 0;
    while at < RESERVED.len() {
        if are_equal(RESERVED[at].as_bytes(), name.as_bytes()) {
            return true;
        }
        at += 1;
    }
    false
}

/// Compares bytes in a `const fn`, where `==` cannot.
const fn are_equal(one: &[u8], other: &[u8]) -> bool {
    match (one, other) {
        ([first, rest @ ..], [other_first, other_rest @ ..]) => {
            *first == *other_first && are_equal(rest, other_rest)
        }
        _ => one.is_empty() && other.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Option<String> {
        let message = Message::text(text);
        Named::from_event_message(&message).map(|Named { name, data, .. }| format!("{name} {data}"))
    }

    #[test]
    fn missing_data_is_null_and_further_elements_are_ignored() {
        assert_eq!(read(r#"["ping"]"#).unwrap(), "ping null");
        assert_eq!(read(r#" [ "s\u0061y" , [1,2], "later"]"#).unwrap(), "say [1,2]");
        assert_eq!(read(r#"{"version":7,"change":["sold",3]}"#).unwrap(), "sold 3");
        assert_eq!(read("\n{\n\"version\": 7,\n\"change\": [\"sold\",3]}\n").unwrap(), "sold 3");
    }

    #[test]
    fn other_texts_are_no_events() {
        for text in ["", "say", "[]", "[7]", r#"["a""#, r#"{"version":7}"#, r#"[7,["a"]]"#] {
            assert_eq!(read(text), None, "{text}");
        }
    }

    #[test]
    fn a_tuple_is_one_datum() {
        let moved = Event::<(u8, u8)>::new("moved").message((1, 2)).unwrap();
        assert_eq!(moved.as_text(), Some(r#"["moved",[1,2]]"#));
    }

    #[test]
    fn a_name_is_short_and_not_reserved() {
        assert!(["say", "connected", "Connect"].into_iter().all(is_valid_name));
        assert!(!["", "connect", "disconnect", &"x".repeat(65)].into_iter().any(is_valid_name));
    }
}
