//! An index of the queue of `Client::next` by topic, so that a confirmation need not search that queue.

use std::collections::{BTreeMap, VecDeque};

use super::{Event, confirmer::LastMark, listeners::topic_of};
use crate::id::TopicName;

/// When the messages and gaps that are not consumed have arrived.
#[derive(Debug, Default)]
pub(super) struct UnreadTopics {
    queued: BTreeMap<TopicName, Arrivals>,
    /// The event that the application is handling.
    returned: Option<(TopicName, LastMark)>,
}

#[derive(Debug, Default)]
struct Arrivals {
    marks: VecDeque<LastMark>,
    ends_with_gap: bool,
}

impl UnreadTopics {
    pub(super) fn push(&mut self, event: &Event, after: LastMark) {
        let Some(topic) = topic_of(event) else { return };
        let arrivals = self.queued.entry(topic.clone()).or_default();
        arrivals.marks.push_back(after);
        arrivals.ends_with_gap = matches!(event, Event::Gap { .. });
    }

    /// Records that the application has got the queue's first event. It counts until [`done`](Self::done).
    pub(super) fn pop(&mut self, event: &Event) {
        let Some(topic) = topic_of(event) else { return };
        let Some(arrivals) = self.queued.get_mut(topic) else { return };
        self.returned = arrivals.marks.pop_front().map(|after| (topic.clone(), after));
        if arrivals.marks.is_empty() {
            self.queued.remove(topic);
        }
    }

    pub(super) fn done(&mut self) {
        self.returned = None;
    }

    /// Indexes a queue from which events were removed. The others then count as older than any mark.
    pub(super) fn rebuild<'a>(&mut self, events: impl Iterator<Item = &'a Event>) {
        self.queued.clear();
        for event in events {
            self.push(event, LastMark::default());
        }
    }

    pub(super) fn ends_with_gap(&self, topic: &TopicName) -> bool {
        self.queued.get(topic).is_some_and(|arrivals| arrivals.ends_with_gap)
    }

    /// Returns the arrival of each topic's first queued event, and that of the event being handled.
    pub(super) fn oldest(&self) -> impl Iterator<Item = (&TopicName, LastMark)> {
        let queued = self.queued.iter();
        let first = queued.filter_map(|(topic, arrivals)| Some((topic, *arrivals.marks.front()?)));
        first.chain(self.returned.iter().map(|(topic, after)| (topic, *after)))
    }
}
