//! The exclusive subscriptions of the whole cluster, as readers for which every node keeps messages.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    id::TopicName,
    proto::{Position, ReaderKey, Records, Selection, TopicState, duties::hash, replica::Origins},
};

/// The topic of the subscriptions that only choose a node for a job. Nothing is published there.
const JOBS: &str = "(job)";

/// The longest subscription name in a record. The rest of a longer name is replaced by its hash.
const MAX_NAME_BYTES: usize = 1_024;

/// The positions in the records of exclusive subscriptions, by their keys.
#[derive(Debug, Default)]
pub(crate) struct DurableReaders {
    handled_positions: BTreeMap<ReaderKey, Position>,
    records_by_topic: BTreeMap<TopicName, BTreeSet<ReaderKey>>,
    records_of_patterns: BTreeSet<ReaderKey>,
}

impl DurableReaders {
    /// How many names a cluster remembers.
    pub(crate) const MAX: usize = 10_000;

    /// Returns the key of the exclusive subscription `name` to `topics`. The part of `name` beyond `MAX_NAME_BYTES` is
    /// replaced by its hash.
    pub(crate) fn record_of(topics: &Selection, name: &str) -> ReaderKey {
        let cut = (MAX_NAME_BYTES..name.len()).find(|&at| name.is_char_boundary(at));
        let (start, rest) = name.split_at(cut.unwrap_or(name.len()));
        let name =
            if rest.is_empty() { name.to_owned() } else { format!("{start}~{:016x}", hash(rest)) };
        ReaderKey { topics: topics.clone(), name: name.into() }
    }

    /// Returns the key that a subscription uses. In old stores, a pattern has `{name}` in place of `{*name}`, and such a
    /// reader keeps its position.
    pub(crate) fn record_in(records: &Records, topics: &Selection, name: &str) -> ReaderKey {
        if let Selection::Pattern(pattern) = topics
            && let Ok(stored) = pattern.to_string().replace("{*}", "{}").parse()
            && let stored = Self::record_of(&Selection::Pattern(stored), name)
            && records.get(&stored.record()).is_some()
        {
            return stored;
        }
        Self::record_of(topics, name)
    }

    /// Returns the topics of a job.
    pub(crate) fn jobs() -> Selection {
        Selection::Topic(TopicName::parse(JOBS).expect("a valid name"))
    }

    /// Returns whether a record is that of a job.
    pub(crate) fn is_job(record: &ReaderKey) -> bool {
        record.topics == Self::jobs()
    }

    /// Sets the position up to which the exclusive subscription with the key `record` has handled its messages.
    /// `None` removes the subscription. A new one is also indexed by its topic or pattern.
    pub(crate) fn set(&mut self, record: &ReaderKey, handled: Option<Position>) {
        let Some(handled) = handled else { return self.remove(record) };
        if self.handled_positions.insert(record.clone(), handled).is_some() {
            return;
        }
        let index = match &record.topics {
            Selection::Topic(topic) => self.records_by_topic.entry(topic.clone()).or_default(),
            Selection::Pattern(_) => &mut self.records_of_patterns,
        };
        index.insert(record.clone());
    }

    /// Returns the position before which a topic's messages may be dropped, or `None` if the topic has no readers.
    ///
    /// `read_by_others` is that position for all other readers. It is lowered to what each exclusive subscription has
    /// handled. Their positions may come from other nodes, so each is first adjusted for the nodes that are retired
    /// here.
    pub(crate) fn hold(
        &self,
        topic: &TopicState,
        origins: &Origins,
        read_by_others: Option<Position>,
    ) -> Option<Position> {
        let mut read_by_all = read_by_others;
        for mut handled in self.of(&topic.name).cloned() {
            topic.log.translate(&mut handled, origins);
            read_by_all.get_or_insert_with(|| handled.clone()).meet(&handled);
        }
        read_by_all
    }

    /// Returns the positions of the subscriptions to a topic.
    pub(super) fn of(&self, topic: &TopicName) -> impl Iterator<Item = &Position> {
        let patterns =
            self.records_of_patterns.iter().filter(|record| record.topics.includes(topic));
        let records = self.records_by_topic.get(topic).into_iter().flatten();
        records.chain(patterns).map(|record| &self.handled_positions[record])
    }

    /// Returns the keys of all records.
    pub(crate) fn records(&self) -> impl ExactSizeIterator<Item = &ReaderKey> {
        self.handled_positions.keys()
    }

    /// Removes the subscription with this record from all indexes.
    fn remove(&mut self, record: &ReaderKey) {
        self.handled_positions.remove(record);
        self.records_of_patterns.remove(record);
        if let Selection::Topic(topic) = &record.topics
            && let Some(records) = self.records_by_topic.get_mut(topic)
        {
            records.remove(record);
            if records.is_empty() {
                self.records_by_topic.remove(topic);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_has_the_readers_of_its_name_and_of_matching_patterns() {
        let topic = TopicName::parse("/a/b").unwrap();
        let patterns = ["/a/*", "/c/*"].map(|pattern| Selection::Pattern(pattern.parse().unwrap()));
        let selections = patterns.into_iter().chain([Selection::Topic(topic.clone())]);
        let records: Vec<_> =
            selections.map(|topics| DurableReaders::record_of(&topics, "x\ny")).collect();
        let mut readers = DurableReaders::default();
        for (handled, expected) in [(Some(Position::new()), 2), (None, 0)] {
            records.iter().for_each(|record| readers.set(record, handled.clone()));
            assert_eq!(readers.of(&topic).count(), expected);
        }
        assert!(readers.records_by_topic.is_empty() && readers.records_of_patterns.is_empty());
    }
}
