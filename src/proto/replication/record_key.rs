//! [`RecordKey`]: what a replicated record is about, and the rules of each kind.
//!
//! Frames and stores have a key as a text: see [`wire::names`](crate::proto::wire::names).

use std::sync::Arc;

use crate::{
    id::{NodeId, TopicName},
    proto::{Recheck, Selection, UserDismissal},
};

/// The key of a [`Record`](super::records::Record).
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum RecordKey {
    /// A node asks its peers for a confirmation, as after a pause. The record has no value, and no effect.
    Awake,
    /// A user has lost access. The record has no value.
    Dismissal(UserDismissal),
    /// What the cluster remembers of a member.
    Member(NodeId),
    /// The lease and the position of an exclusive subscription.
    Reader(ReaderKey),
    /// A user's clients must sign in again. The record has no value.
    Recheck(Recheck),
    /// A topic's clients must connect again. The record has no value.
    Resumed(TopicName),
    /// Up to where the journals have the events of tables.
    TableMark,
    /// A scheduled message.
    Timer(TimerKey),
    /// A record of a later version, with its name. It is kept and passed on.
    Unknown(Arc<str>),
}

impl RecordKey {
    pub(in crate::proto) fn kind(&self) -> RecordKind {
        match self {
            Self::Awake => RecordKind::Awake,
            Self::Dismissal(_) => RecordKind::Dismissal,
            Self::Member(_) => RecordKind::Member,
            Self::Reader(_) => RecordKind::Reader,
            Self::Recheck(_) => RecordKind::Recheck,
            Self::Resumed(_) => RecordKind::Resumed,
            Self::TableMark => RecordKind::TableMark,
            Self::Timer(_) => RecordKind::Timer,
            Self::Unknown(_) => RecordKind::Unknown,
        }
    }
}

/// The kind of a [`RecordKey`].
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(in crate::proto) enum RecordKind {
    Awake,
    Dismissal,
    Member,
    Reader,
    Recheck,
    Resumed,
    TableMark,
    Timer,
    Unknown,
}

impl RecordKind {
    /// Returns how two versions of such a record merge, and when a node forgets it.
    pub(in crate::proto) fn rules(self) -> Rules {
        match self {
            Self::Awake | Self::Member | Self::TableMark | Self::Timer | Self::Unknown => {
                Rules { merge: Merge::HigherRank, forget: Forget::AfterRemoval }
            }
            Self::Reader => {
                Rules { merge: Merge::HigherRankWithProgress, forget: Forget::AfterRemovalOrDisuse }
            }
            Self::Dismissal | Self::Recheck | Self::Resumed => {
                Rules { merge: Merge::HigherRank, forget: Forget::AsDecision }
            }
        }
    }
}

/// The rules of one kind of record.
#[derive(Clone, Copy, Debug)]
pub(in crate::proto) struct Rules {
    pub(in crate::proto) merge: Merge,
    pub(in crate::proto) forget: Forget,
}

/// How a node merges two versions of a record.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::proto) enum Merge {
    /// The version with the higher [rank](super::records::Record::rank) wins.
    HigherRank,
    /// The winner also inherits the epoch and the progress of the loser: see
    /// [`ReaderRecord`](crate::proto::duties::reader_record::ReaderRecord).
    HigherRankWithProgress,
}

/// When a node forgets a record.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::proto) enum Forget {
    /// A value stays. A removal leaves a tombstone, for as long as an older version may still arrive.
    AfterRemoval,
    /// A value also expires if nobody updates it.
    AfterRemovalOrDisuse,
    /// The record is only a tombstone, by which a snapshot carries a decision. A node notes up to where it has
    /// forgotten these, so that a peer can tell that it has missed one.
    AsDecision,
}

/// Names a scheduled message.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub struct TimerKey {
    /// The topic to which it is published.
    pub topic: TopicName,
    /// The name by which it is cancelled or replaced.
    pub name: Arc<str>,
}

impl TimerKey {
    /// Returns the key of the message `name` for `topic`.
    pub fn new(topic: &TopicName, name: &str) -> Self {
        Self { topic: topic.clone(), name: name.into() }
    }

    pub(in crate::proto) fn record(&self) -> RecordKey {
        RecordKey::Timer(self.clone())
    }
}

/// Names an exclusive subscription.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub struct ReaderKey {
    /// The topic or the pattern.
    pub topics: Selection,
    /// The name of the subscription.
    pub name: Arc<str>,
}

impl ReaderKey {
    pub(in crate::proto) fn record(&self) -> RecordKey {
        RecordKey::Reader(self.clone())
    }
}
