//! The names of records, as frames and stores have them. Only this module writes and parses them.
//!
//! | record | name |
//! |---|---|
//! | [`RecordKey::Awake`] | `awake` |
//! | [`RecordKey::Dismissal`] | `dismissal <code>\n<reason>\n<topic, or nothing>\n<user>` |
//! | [`RecordKey::Member`] | `member <node>` |
//! | [`RecordKey::Reader`] | `subscription <topic>\n<name>`, or `subscription \n<pattern>\n<name>` |
//! | [`RecordKey::Recheck`] | `recheck <operation>\n<user>` |
//! | [`RecordKey::Resumed`] | `resumed <topic>` |
//! | [`RecordKey::TableMark`] | `tables` |
//! | [`RecordKey::Timer`] | `schedule <topic>\n<name>` |
//!
//! Only the last field of a name can contain a line feed. [Maps](super::maps) and [markers](super::Marker) travel as
//! records too.

use std::{fmt, sync::Arc};

use crate::{
    id::{Principal, TopicName},
    proto::{ReaderKey, Recheck, RecordKey, Selection, TimerKey, UserDismissal},
};

impl RecordKey {
    /// Reads the name of a record. The key is always written as the same name again: one that this version would
    /// write differently is [unknown](Self::Unknown).
    pub fn parse(name: &str) -> Self {
        let known = Self::parse_known(name).filter(|key| key.to_string() == name);
        known.unwrap_or_else(|| Self::Unknown(name.into()))
    }

    fn parse_known(name: &str) -> Option<Self> {
        let (kind, fields) = name.split_once(' ').unwrap_or((name, ""));
        match kind {
            "awake" => Some(Self::Awake),
            "dismissal" => parse_dismissal(fields).map(Self::Dismissal),
            "member" => fields.parse().ok().map(Self::Member),
            "recheck" => parse_recheck(fields).map(Self::Recheck),
            "resumed" => TopicName::parse_any(fields).map(Self::Resumed),
            "schedule" => TimerKey::parse(fields).map(Self::Timer),
            "subscription" => ReaderKey::parse(fields).map(Self::Reader),
            "tables" => Some(Self::TableMark),
            _ => None,
        }
    }
}

impl fmt::Display for RecordKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Awake => f.write_str("awake"),
            Self::Dismissal(UserDismissal { user, topic, code, reason }) => {
                let topic = topic.as_deref().unwrap_or_default();
                write!(f, "dismissal {code}\n{reason}\n{topic}\n{}", user.as_str())
            }
            Self::Member(node) => write!(f, "member {node}"),
            Self::Reader(reader) => write!(f, "subscription {reader}"),
            Self::Recheck(Recheck { id, user }) => write!(f, "recheck {id}\n{}", user.as_str()),
            Self::Resumed(topic) => write!(f, "resumed {topic}"),
            Self::TableMark => f.write_str("tables"),
            Self::Timer(timer) => write!(f, "schedule {timer}"),
            Self::Unknown(name) => f.write_str(name),
        }
    }
}

impl TimerKey {
    /// Reads the key as it is displayed. That text is also the cursor in a list of scheduled messages.
    pub(in crate::proto) fn parse(text: &str) -> Option<Self> {
        let (topic, name) = text.split_once('\n')?;
        Some(Self { topic: TopicName::parse_any(topic)?, name: name.into() })
    }
}

impl fmt::Display for TimerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}\n{}", self.topic, self.name)
    }
}

impl ReaderKey {
    /// Reads the key as it is displayed. That text is also the cursor in a list of exclusive subscriptions.
    pub(in crate::proto) fn parse(text: &str) -> Option<Self> {
        let (topics, name) = match text.split_once('\n')? {
            ("", rest) => {
                let (pattern, name) = rest.split_once('\n')?;
                (Selection::Pattern(pattern.parse().ok()?), name)
            }
            (topic, name) => (Selection::Topic(TopicName::parse_any(topic)?), name),
        };
        Some(Self { topics, name: name.into() })
    }
}

impl fmt::Display for ReaderKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.topics {
            Selection::Topic(topic) => write!(f, "{topic}\n{}", self.name),
            Selection::Pattern(pattern) => write!(f, "\n{pattern}\n{}", self.name),
        }
    }
}

fn parse_dismissal(text: &str) -> Option<UserDismissal> {
    let mut fields = text.splitn(4, '\n');
    let code = fields.next()?.parse().ok()?;
    let reason = Arc::from(fields.next()?);
    let topic = match fields.next()? {
        "" => None,
        topic => Some(TopicName::parse(topic).ok()?),
    };
    Some(UserDismissal { user: Principal::new(fields.next()?).ok()?, topic, code, reason })
}

fn parse_recheck(text: &str) -> Option<Recheck> {
    let (id, user) = text.split_once('\n')?;
    Some(Recheck { id: id.parse().ok()?, user: Principal::new(user).ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{dice::Dice, replication::record_key::RecordKind};

    const NAMES: [(&str, RecordKind); 11] = [
        ("awake", RecordKind::Awake),
        ("tables", RecordKind::TableMark),
        ("dismissal 4003\nremoved\n/a\nana\nb", RecordKind::Dismissal),
        ("dismissal 4999\n\n\nana", RecordKind::Dismissal),
        ("member 00000000000000ab", RecordKind::Member),
        ("recheck 00000000000000ab-7\nana", RecordKind::Recheck),
        ("resumed /a b", RecordKind::Resumed),
        ("schedule /a\nend\nof it", RecordKind::Timer),
        ("subscription /a\nmail", RecordKind::Reader),
        ("subscription \n/a/{}/{*}\nmail", RecordKind::Reader),
        ("table /a", RecordKind::Unknown),
    ];

    #[test]
    fn each_kind_of_record_has_the_released_name() {
        for (name, kind) in NAMES {
            assert_eq!(RecordKey::parse(name).kind(), kind, "{name:?}");
        }
    }

    #[test]
    fn any_name_is_written_as_it_was_read() {
        let insertions = ["", "\n", " ", "0", "+", "A", "{", "}", "*", "~", "\u{e9}"];
        for seed in 0..5_000 {
            let mut dice = Dice::new(seed);
            let mut name = NAMES[dice.below(NAMES.len())].0.to_owned();
            let at = dice.below(name.len());
            name.replace_range(at..at + dice.below(2), insertions[dice.below(insertions.len())]);
            assert_eq!(RecordKey::parse(&name).to_string(), name, "seed {seed}");
        }
    }
}
