//! The exclusive subscriptions of the whole cluster, as readers for which every node keeps messages.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    id::TopicName,
    proto::{
        Position, Records, Selection, TopicState, membership::liveness::hash, replica::Origins,
        replication::records::SUBSCRIPTION,
    },
};

/// The topic of the subscriptions that only choose a node for a job. Nothing is published there.
const JOBS: &str = "(job)";

/// The longest subscription name in a record. The rest of a longer name is replaced by its hash.
const MAX_NAME_BYTES: usize = 1_024;

/// The positions in the records of exclusive subscriptions, by the names of the records.
#[derive(Debug, Default)]
pub(crate) struct DurableReaders {
    handled_positions: BTreeMap<Arc<str>, Position>,
    records_by_topic: BTreeMap<TopicName, BTreeSet<Arc<str>>>,
    patterns_by_record: BTreeMap<Arc<str>, Selection>,
}

impl DurableReaders {
    /// How many names a cluster remembers.
    pub(crate) const MAX: usize = 10_000;

    /// Returns the name of the replicated record that stores the progress of the exclusive subscription `name` to
    /// `topics`. Line feeds separate its parts, because no topic's name contains one. The part of `name` beyond
    /// `MAX_NAME_BYTES` is replaced by its hash.
    pub(crate) fn record_of(topics: &Selection, name: &str) -> Arc<str> {
        let cut = (MAX_NAME_BYTES..name.len()).find(|&at| name.is_char_boundary(at));
        let (start, rest) = name.split_at(cut.unwrap_or(name.len()));
        let name =
            if rest.is_empty() { name.to_owned() } else { format!("{start}~{:016x}", hash(rest)) };
        match topics {
            Selection::Topic(topic) => format!("{SUBSCRIPTION}{topic}\n{name}").into(),
            Selection::Pattern(pattern) => format!("{SUBSCRIPTION}\n{pattern}\n{name}").into(),
        }
    }

    /// Returns the record that a subscription uses. Versions up to `784da0be` took `{*name}` for `{name}`, and a reader
    /// that they have recorded keeps its position.
    pub(crate) fn record_in(records: &Records, topics: &Selection, name: &str) -> Arc<str> {
        let record = Self::record_of(topics, name);
        let Selection::Pattern(pattern) = topics else { return record };
        let pattern = pattern.to_string();
        let earlier = record.replacen(&pattern, &pattern.replace("{*}", "{}"), 1);
        if records.get(&earlier).is_some() { earlier.into() } else { record }
    }

    /// Returns the topics of a job.
    pub(crate) fn jobs() -> Selection {
        Selection::Topic(TopicName::parse(JOBS).expect("a valid name"))
    }

    /// Returns whether a record is that of a job.
    pub(crate) fn is_job(record: &str) -> bool {
        selection_of(record) == Some(Self::jobs())
    }

    /// Sets the position up to which the exclusive subscription with this `record` name has handled its messages.
    /// `None` removes the subscription. A new one is also indexed by its topic or pattern.
    pub(crate) fn set(&mut self, record: &Arc<str>, handled: Option<Position>) {
        let Some(handled) = handled else { return self.remove(record) };
        if self.handled_positions.insert(Arc::clone(record), handled).is_some() {
            return;
        }
        match selection_of(record) {
            Some(Selection::Topic(topic)) => {
                self.records_by_topic.entry(topic).or_default().insert(Arc::clone(record));
            }
            Some(pattern) => drop(self.patterns_by_record.insert(Arc::clone(record), pattern)),
            None => {}
        }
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
        let patterns = self.patterns_by_record.iter().filter(|(_, topics)| topics.includes(topic));
        let records = self.records_by_topic.get(topic).into_iter().flatten();
        records
            .chain(patterns.map(|(record, _)| record))
            .map(|record| &self.handled_positions[record])
    }

    /// Returns the names of all records.
    pub(crate) fn records(&self) -> impl ExactSizeIterator<Item = &Arc<str>> {
        self.handled_positions.keys()
    }

    /// Removes the subscription with this record from all indexes.
    fn remove(&mut self, record: &Arc<str>) {
        self.handled_positions.remove(record);
        self.patterns_by_record.remove(record);
        if let Some(Selection::Topic(topic)) = selection_of(record)
            && let Some(records) = self.records_by_topic.get_mut(&topic)
        {
            records.remove(record);
            if records.is_empty() {
                self.records_by_topic.remove(&topic);
            }
        }
    }
}

/// Parses the topic or the pattern out of the name of a subscription's record.
fn selection_of(record: &str) -> Option<Selection> {
    match record.strip_prefix(SUBSCRIPTION)?.split_once('\n')? {
        ("", rest) => rest.split_once('\n')?.0.parse().ok().map(Selection::Pattern),
        (topic, _) => TopicName::parse(topic).ok().map(Selection::Topic),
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
        assert!(readers.records_by_topic.is_empty() && readers.patterns_by_record.is_empty());
    }
}
