//! [`Effects`]: what the readers of topics and tables must learn of commits.

use std::{collections::BTreeMap, mem::take, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::STAGED;
use crate::{
    id::{SortKey, TopicName},
    proto::wire::maps::EntryName,
};

/// Collects the effects of one transaction after another.
#[derive(Debug, Default)]
pub(super) struct Effects {
    /// False for a draft, whose changes nobody hears of.
    is_on: bool,
    /// The current transaction's last write of each key, by table. `None` if the table was replaced as a whole.
    writes: BTreeMap<Arc<str>, Option<BTreeMap<Arc<str>, Write>>>,
    events: Vec<Effect>,
    pub(super) finished: Vec<Effect>,
    pub(super) touches: Vec<Touch>,
}

type Write = (Option<Bytes>, SortKey);

impl Effects {
    /// The readers of a larger table that is cleared get a gap, instead of an event for each key.
    pub(super) const MAX_REMOVALS: usize = 1_024;

    pub(super) fn collected() -> Self {
        Self { is_on: true, ..Self::default() }
    }

    pub(super) fn note_write(
        &mut self,
        table: &Arc<str>,
        key: &Arc<str>,
        value: Option<&Bytes>,
        order: SortKey,
        is_followed: bool,
    ) {
        if !self.is_on || table.starts_with('@') {
            return;
        }
        self.touches.push(Touch { table: Arc::clone(table), key: Some(Arc::clone(key)) });
        if is_followed
            && let Some(writes) =
                self.writes.entry(Arc::clone(table)).or_insert_with(|| Some(BTreeMap::new()))
        {
            writes.insert(Arc::clone(key), (value.cloned(), order));
        }
    }

    pub(super) fn note_replacement(&mut self, table: &Arc<str>, is_followed: bool) {
        if !self.is_on || table.starts_with(STAGED) {
            return;
        }
        self.touches.push(Touch { table: Arc::clone(table), key: None });
        if is_followed {
            self.writes.insert(Arc::clone(table), None);
        }
    }

    pub(super) fn note_event(&mut self, topic: &Arc<str>, message: &Bytes) {
        if self.is_on {
            self.events.push(Effect::Event { topic: Arc::clone(topic), message: message.clone() });
        }
    }

    /// Notes an effect that comes before the writes and events of its transaction.
    pub(super) fn note_first(&mut self, effect: Effect) {
        if self.is_on {
            self.finished.push(effect);
        }
    }

    /// Ends a transaction. Its events follow its writes, so a page that hears one has the new state of that topic.
    pub(super) fn finish_transaction(&mut self) {
        for (topic, writes) in take(&mut self.writes) {
            let (Some(writes), Ok(name)) = (writes, TopicName::parse(&topic)) else {
                self.finished.push(Effect::Gap { topic });
                continue;
            };
            let count = writes.len();
            for (at, (key, (value, order))) in writes.into_iter().enumerate() {
                let value = value.as_deref().map(String::from_utf8_lossy);
                let event = EntryName::new(&name, &key).event(value.as_deref(), order);
                let message = if at + 1 < count { EntryName::with_more(event) } else { event };
                self.finished.push(Effect::Write { topic: topic.clone(), message: message.into() });
            }
        }
        self.finished.append(&mut self.events);
    }
}

/// What the leader publishes after a commit.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) enum Effect {
    /// An event of the application.
    Event { topic: Arc<str>, message: Bytes },
    /// The topic's table has changed in a way that no events describe.
    Gap { topic: Arc<str> },
    /// The clients of a user must pass the sign-in and the guards again.
    Recheck { user: Arc<str> },
    /// A restore has undone transactions, on which the events of any channel and the rights of any user may rest.
    Restored,
    /// The event of a write or a removal, in the form that maps have.
    Write { topic: Arc<str>, message: Bytes },
}

impl Effect {
    /// Returns its topic, if it concerns only one.
    pub(crate) fn topic(&self) -> Option<&str> {
        match self {
            Self::Event { topic, .. } | Self::Gap { topic } | Self::Write { topic, .. } => {
                Some(topic)
            }
            Self::Recheck { .. } | Self::Restored => None,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        match self {
            Self::Event { topic, message } | Self::Write { topic, message } => {
                topic.len() + message.len()
            }
            Self::Gap { topic } => topic.len(),
            Self::Recheck { user } => user.len(),
            Self::Restored => 0,
        }
    }
}

/// A key that has changed, for the readers on this node.
#[derive(Clone, Debug)]
pub(crate) struct Touch {
    pub(crate) table: Arc<str>,
    /// `None` if any key may have changed.
    pub(crate) key: Option<Arc<str>>,
}
