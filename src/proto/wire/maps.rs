//! How [maps](crate::proto::Maps) appear in records, and in the events that clients get.
//!
//! | what | form |
//! |---|---|
//! | an entry or a tombstone | the record `map <topic>\n<key>` |
//! | a check of a write | a removed record `check <id of the write> <position> map <topic>\n<key>`, with the write's number |
//! | the event of a write | `["map:set",{"key":"a","value":1,"order":"..."}]` |
//! | the event of a removal | `["map:remove",{"key":"a","order":"..."}]` |

use std::{fmt::Write as _, ops::BitXorAssign, sync::Arc, time::Duration};

use crate::{
    id::{MessageId, NodeId, SortKey, TopicName},
    proto::{Position, Time},
};

/// The name prefix of the records of maps.
const MAP: &str = "map ";

/// The name prefix of the records that check a write.
const CHECK: &str = "check ";

/// How the event of each write and removal begins.
const EVENT_PREFIX: &str = r#"["map:"#;

/// Returns whether a message looks like the event of a write or a removal.
#[cfg(any(feature = "client", feature = "node"))]
pub(crate) fn is_event(message: &[u8]) -> bool {
    message.starts_with(EVENT_PREFIX.as_bytes())
}

/// A topic and one key of its map.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct EntryName {
    topic: TopicName,
    /// The name of the record.
    text: Arc<str>,
}

impl EntryName {
    /// Returns the name of `key` in the map of `topic`.
    pub fn new(topic: &TopicName, key: &str) -> Self {
        Self { topic: topic.clone(), text: [MAP, topic, "\n", key].concat().into() }
    }

    /// Reads the name of a record. Returns `None` if it belongs to no map.
    pub(in crate::proto) fn parse(record: &Arc<str>) -> Option<Self> {
        let (topic, _) = record.strip_prefix(MAP)?.split_once('\n')?;
        let topic = TopicName::parse(topic).ok()?;
        Some(Self { topic, text: Arc::clone(record) })
    }

    /// Reads the name of a record that [checks](Self::check_of) a write.
    pub(super) fn parse_check(record: &str) -> Option<(Self, MessageId, Position)> {
        let (write, rest) = record.strip_prefix(CHECK)?.split_once(' ')?;
        let (view, name) = rest.split_once(' ')?;
        Some((Self::parse(&name.into())?, write.parse().ok()?, Position::parse_token(view).ok()?))
    }

    pub(crate) fn topic(&self) -> &TopicName {
        &self.topic
    }

    pub(crate) fn key(&self) -> &str {
        &self.text[MAP.len() + self.topic.len() + 1..]
    }

    pub(in crate::proto) fn text(&self) -> &Arc<str> {
        &self.text
    }

    /// Returns the name of the record that asks peers whether they have removed a write of this key. A peer can answer
    /// once it knows `view`.
    pub(super) fn check_of(&self, write: MessageId, view: &Position) -> String {
        format!("{CHECK}{write} {} {}", view.token(), self.text)
    }

    /// Returns the event that tells clients of a `value` in JSON, or of a removal.
    pub(in crate::proto) fn event(&self, value: Option<&str>, order: SortKey) -> String {
        let mut event = String::with_capacity(96 + self.key().len() + value.map_or(0, str::len));
        event.extend([
            EVENT_PREFIX,
            if value.is_some() { "set" } else { "remove" },
            r#"",{"key":""#,
        ]);
        for letter in self.key().chars() {
            match letter {
                '"' | '\\' => event.extend(['\\', letter]),
                ..' ' => _ = write!(event, "\\u{:04x}", u32::from(letter)),
                _ => event.push(letter),
            }
        }
        event.push('"');
        if let Some(value) = value {
            event.extend([r#","value":"#, value]);
        }
        _ = write!(event, r#","order":"{order}"}}]"#);
        event
    }

    /// Adds to such an event that further writes of its transaction follow.
    #[cfg(feature = "tables")]
    pub(in crate::proto) fn with_more(mut event: String) -> String {
        event.insert_str(event.len() - "}]".len(), r#","more":true"#);
        event
    }
}

/// The version number of a map's record: the microseconds of its [`Time`], and then six bits for its kind.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct WriteNumber(pub(in crate::proto) u64);

impl WriteNumber {
    const KIND_BITS: u32 = 6;

    /// Returns the number of a value that is written at `time`.
    pub(in crate::proto) fn at(time: Time) -> Self {
        Self((time.since_1970().as_micros() as u64) << Self::KIND_BITS | 0b001)
    }

    /// Returns the number of a removal that is made at the same time.
    pub(in crate::proto) fn removal(self) -> Self {
        Self(self.0 | 0b011)
    }

    /// Returns the number of a repeated removal. It beats this write, and no later one.
    pub(in crate::proto) fn repeated_removal(self) -> Self {
        Self(self.0 | 0b111)
    }

    pub(in crate::proto) fn is_repeated_removal(self) -> bool {
        self == self.repeated_removal()
    }

    /// Returns the time of a write of `node`, which is also that of its event.
    pub(in crate::proto) fn time(self, node: NodeId) -> Time {
        Time::NONE.next(Duration::ZERO, Duration::from_micros(self.0 >> Self::KIND_BITS), node)
    }
}

/// What a node and its clients compare to find out whether they have the same entries: the exclusive or of the
/// hashes of their orders.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Checksum(pub(crate) u32);

impl Checksum {
    /// Returns the checksum of one entry, which is FNV-1a of the text of its order.
    pub(crate) fn of(order: SortKey) -> Self {
        let step = |hash: u32, digit: u8| (hash ^ u32::from(digit)).wrapping_mul(0x0100_0193);
        Self(order.digits().into_iter().fold(0x811c_9dc5, step))
    }
}

impl BitXorAssign for Checksum {
    fn bitxor_assign(&mut self, other: Self) {
        self.0 ^= other.0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{id::Seq, proto::testing::node};

    #[test]
    fn a_key_may_be_any_text() {
        let key = "a \"b\"\n\\ \u{e9}\u{0}";
        let name = EntryName::new(&TopicName::parse("/a b").unwrap(), key);
        let write = MessageId::new(node(7), Seq::new(3));
        let (checked, by, _) =
            EntryName::parse_check(&name.check_of(write, &Position::new())).unwrap();
        assert_eq!((checked.topic().as_str(), checked.key(), by), ("/a b", key, write));

        let order = SortKey::new(1, node(2));
        let fields = format!(r#"{{"key":"a \"b\"\u000a\\ {}\u0000""#, '\u{e9}');
        assert_eq!(
            name.event(Some("[1]"), order),
            format!(r#"["map:set",{fields},"value":[1],"order":"{order}"}}]"#)
        );
        assert_eq!(
            name.event(None, order),
            format!(r#"["map:remove",{fields},"order":"{order}"}}]"#)
        );
    }

    #[test]
    fn a_removal_beats_only_the_write_of_its_own_time() {
        let time = Time::NONE.next(Duration::ZERO, Duration::from_secs(1_800_000_000), node(1));
        let [write, next] =
            [time, time.next(Duration::ZERO, Duration::ZERO, node(1))].map(WriteNumber::at);
        assert!(write < write.removal() && write.repeated_removal() < next);
        assert_eq!(write.removal().time(node(1)), time);
    }
}
