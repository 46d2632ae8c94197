//! [`Backlog`]: the rows that wait in the outbox, and which of them go next.
//!
//! Rechecks go first, the latest before a bulk of earlier ones. Then the topics take turns, each with its rows in their order. A topic that has just got a row
//! has the next turn. So a bulk delays no other topic, even if it is spread over many.

use std::{
    collections::{BTreeMap, HashMap, HashSet, VecDeque},
    time::Instant,
};

/// How many rows of a topic go in one turn.
const ROWS_A_TURN: usize = 25;

/// What is known of a row before it is read.
#[derive(Clone, Copy, Debug)]
pub(super) struct Header {
    pub(super) id: i64,
    /// `None` for a recheck.
    pub(super) topic: Option<TopicHash>,
    pub(super) bytes: usize,
    pub(super) emitted_at: Instant,
}

/// Topics with the same hash share their turns.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(super) struct TopicHash(pub(super) i64);

/// The limits of one read. The row that exceeds `bytes` is the last.
#[derive(Clone, Copy)]
pub(super) struct BatchSize {
    pub(super) rows: usize,
    pub(super) bytes: usize,
}

#[derive(Default)]
pub(super) struct Backlog {
    /// Also those that are taken, until they are [removed](Self::remove).
    rows: BTreeMap<i64, Header>,
    rechecks: VecDeque<i64>,
    topics: HashMap<TopicHash, VecDeque<i64>>,
    /// May name a topic twice, or one that has no rows any more.
    turns: VecDeque<TopicHash>,
}

impl Backlog {
    /// Adds the rows that one scan has found, in the order of their ids.
    pub(super) fn add(&mut self, headers: &[Header]) {
        let mut has_turn = HashSet::new();
        for header in headers {
            self.rows.insert(header.id, *header);
            let Some(topic) = header.topic else {
                self.rechecks.push_front(header.id);
                continue;
            };
            self.topics.entry(topic).or_default().push_back(header.id);
            if has_turn.insert(topic) {
                self.turns.push_front(topic);
            }
        }
    }

    pub(super) fn take_rechecks(&mut self, size: BatchSize) -> Vec<i64> {
        self.rechecks.drain(..size.rows.min(self.rechecks.len())).collect()
    }

    /// Returns the next rows. They include no event that would pass a recheck.
    pub(super) fn take(&mut self, size: BatchSize) -> Vec<i64> {
        let mut ids = self.take_rechecks(size);
        let mut bytes = 0;
        let has_room = |ids: &Vec<i64>, bytes| ids.len() < size.rows && bytes < size.bytes;
        while has_room(&ids, bytes)
            && let Some(topic) = self.turns.pop_front()
        {
            let Some(queue) = self.topics.get_mut(&topic) else { continue };
            let turn_ends_at = ids.len() + ROWS_A_TURN;
            while has_room(&ids, bytes)
                && ids.len() < turn_ends_at
                && let Some(id) = queue.pop_front()
            {
                bytes += self.rows.get(&id).map_or(0, |header| header.bytes);
                ids.push(id);
            }
            if queue.is_empty() {
                self.topics.remove(&topic);
            } else {
                self.turns.push_back(topic);
            }
        }
        ids
    }

    /// Forgets a row that was taken. Frees the memory of a bulk with its last row.
    pub(super) fn remove(&mut self, id: i64) {
        if self.rows.remove(&id).is_some() && self.rows.is_empty() {
            *self = Self::default();
        }
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn contains(&self, id: i64) -> bool {
        self.rows.contains_key(&id)
    }

    pub(super) fn highest_id(&self) -> Option<i64> {
        self.rows.keys().next_back().copied()
    }

    /// Returns when the oldest row was emitted. The ids of rechecks are negative, and rise with time as others do.
    pub(super) fn oldest(&self) -> Option<Instant> {
        let firsts = self.rows.range(..0).next().into_iter().chain(self.rows.range(0..).next());
        firsts.map(|(_, header)| header.emitted_at).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    const SIZE: BatchSize = BatchSize { rows: 100, bytes: 1_000 };

    fn header(id: i64, topic: Option<i64>) -> Header {
        Header { id, topic: topic.map(TopicHash), bytes: 1, emitted_at: clock::now() }
    }

    #[test]
    fn a_recheck_and_another_topic_pass_any_bulk_and_each_topic_keeps_its_order() {
        for topics in [1, 50, 5_000] {
            let mut backlog = Backlog::default();
            backlog.add(&Vec::from_iter((0..5_000).map(|id| header(id, Some(id % topics)))));
            let mut bulk = backlog.take(SIZE);
            backlog.add(&[header(5_000, Some(-1)), header(5_001, None)]);
            assert_eq!(backlog.take(BatchSize { rows: 2, ..SIZE }), [5_001, 5_000]);

            while bulk.len() < 5_000 {
                bulk.extend(backlog.take(SIZE));
            }
            bulk.sort_by_key(|id| id % topics);
            assert!(bulk.is_sorted_by_key(|&id| (id % topics, id)));
            assert_eq!(backlog.take(SIZE), [0; 0]);
        }
    }

    #[test]
    fn a_recheck_passes_a_bulk_of_earlier_ones_and_no_event_does() {
        let mut backlog = Backlog::default();
        backlog.add(&Vec::from_iter((0..5_000).map(|id| header(id, None))));
        backlog.add(&[header(5_000, Some(1)), header(5_001, None)]);
        let taken = backlog.take(SIZE);
        assert!(taken[0] == 5_001 && !taken.contains(&5_000));
    }

    #[test]
    fn a_large_row_ends_its_batch() {
        let mut backlog = Backlog::default();
        backlog.add(&[Header { bytes: 5_000, ..header(1, Some(1)) }, header(2, Some(1))]);
        assert_eq!([backlog.take(SIZE), backlog.take(SIZE)], [[1], [2]]);
    }
}
