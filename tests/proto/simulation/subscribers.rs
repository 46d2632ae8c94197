//! Simulated applications that read a topic on each node. They read the history page by page, and then what is
//! published from then on. A subscription is read only when its node wakes it.

use std::collections::BTreeSet;

use exosphere::{
    id::{MessageId, TopicName},
    proto::{
        Budget, Entry, Gap, HistoryReader, Older, Page, Position, Reading, Recipients, Selection,
        StartAt, SubscriptionKey,
    },
};

use super::{
    Checked,
    ground_truth::Published,
    violated,
    world::{PlannedEvent, World},
};

/// An application on one node, and what it has read.
#[derive(Debug)]
pub(super) struct Subscriber {
    key: SubscriptionKey,
    /// The position at which the history ended and the subscription began.
    from: Position,
    got: BTreeSet<MessageId>,
    told: Vec<Gap>,
    position: Position,
}

impl World {
    /// Schedules a node's application to read soon, or so late that its unread messages would be dropped.
    pub(super) fn plan_listening(&mut self, node: usize) {
        let is_slow = self.chaos && self.dice.chance(100);
        self.plan_within(if is_slow { 5_000 } else { 200 }, PlannedEvent::Listen { node });
    }

    /// Makes the application on a node read, for the first time or again.
    pub(super) fn listen(&mut self, node: usize) -> Checked {
        if !self.is_alive(node) {
            return Ok(());
        }
        let topic = self.topics[0].clone();
        let mut subscriber = match self.nodes[node].subscriber.take() {
            Some(subscriber) => subscriber,
            None => self.subscribe(node, &topic)?,
        };
        let budget = Budget { messages: self.dice.between(1, 9) as usize, bytes: 2_000 };
        let read = self.core_mut(node).read_subscription(subscriber.key, budget);
        let read = read.expect("the subscription has not ended");
        if !read.is_empty() {
            self.plan_listening(node);
        }
        for reading in read {
            let position = match reading {
                Reading::Gap { gap, position } => {
                    subscriber.told.push(gap);
                    position
                }
                Reading::Message { entry, position } => {
                    self.check_read(node, &subscriber, &entry)?;
                    subscriber.got.insert(entry.id());
                    position
                }
                other => unreachable!("the simulation does not know {other:?}"),
            };
            if !position.includes(&self.of_living(&subscriber.position)) {
                return violated("S6 forward", format!("a subscription of n{node} went back"));
            }
            subscriber.position = position;
        }
        self.nodes[node].subscriber = Some(subscriber);
        self.after(node)
    }

    /// Reads the whole history, and begins a subscription where it ends. Checks that the pages have every kept
    /// message once, or another one with its cause, unless one of these has expired, was withdrawn, or belongs to a
    /// snapshot that is still being restored. The manual names that last limit.
    fn subscribe(
        &mut self,
        node: usize,
        topic: &TopicName,
    ) -> Result<Subscriber, super::Violation> {
        let (mut got, mut before, mut end) = (Vec::new(), None, None);
        loop {
            let at_most = self.dice.between(1, 4) as usize;
            let reader = HistoryReader::Application;
            let page = self.core(node).history(topic, reader, before.as_ref(), at_most);
            let Page { entries, start, end: upto, older, .. } = page;
            got.extend(entries.iter().rev().map(|entry| entry.id()));
            end.get_or_insert(upto);
            if older != Older::Kept {
                break;
            }
            before = Some(start);
        }
        let end = end.expect("there is a first page");
        let topics = self.core(node).replica().topics();
        let kept = topics.find(topic).into_iter().flat_map(|key| topics.get(key).log.iter());
        let kept: Vec<_> = kept.filter(|entry| end.covers(entry.place())).collect();
        let shown: Vec<_> = kept.iter().filter(|entry| got.contains(&entry.id())).collect();
        let mut excused = Vec::new();
        if let Some(log) = topics.by_name(topic).map(|topic| &topic.log) {
            let expired: Vec<_> = log.expired(Some(self.instant())).collect();
            let is_gone = |id| expired.contains(&id) || log.is_withdrawn(id);
            let is_later = |entry: &Entry| !end.covers(entry.place());
            excused.extend(log.iter().filter(|entry| is_gone(entry.id()) || is_later(entry)));
        }
        let is_shown = |entry: &Entry| {
            shown.iter().copied().chain(&excused).any(|it| {
                it.id() == entry.id() || it.cause().is_some() && it.cause() == entry.cause()
            })
        };
        if shown.len() != got.len()
            || kept.iter().any(|entry| is_for_all(entry.to()) && !is_shown(entry))
        {
            let kept: Vec<_> = kept.iter().map(|entry| entry.id()).collect();
            violated("S14 history", format!("n{node} keeps {kept:?}, its pages have {got:?}"))?;
        }
        let start = StartAt::Position(end.clone());
        let selection = Selection::Topic(topic.clone());
        let (key, position) = self.core_mut(node).subscribe(selection, &start);
        let (got, told) = (got.into_iter().collect(), Vec::new());
        Ok(Subscriber { key, from: end, got, told, position })
    }

    fn check_read(&self, node: usize, subscriber: &Subscriber, entry: &Entry) -> Checked {
        let id = entry.id();
        let text = |what: &str| format!("a subscription of n{node} reads {id}, {what}");
        let Some(published) = self.truth.published.get(&id) else {
            return violated("S7 names", text("which nobody published"));
        };
        if published.message != *entry.message() || published.topic != self.topics[0] {
            return violated("S7 names", text("which is another message"));
        }
        if !is_for_all(&published.to) {
            return violated("S0 recipients", text("which is for some sessions only"));
        }
        let has = |id: &MessageId| subscriber.got.contains(id);
        if has(&id) || self.truth.twins(id).any(|twin| has(&twin)) {
            return violated("S14 history", text("which it has read before"));
        }
        let later = subscriber.got.range(id..).next().filter(|later| later.origin == id.origin);
        match later {
            Some(later) => violated("S3 order", text(&format!("after {later}"))),
            None => Ok(()),
        }
    }

    /// Returns whether `origin` died before `node` started. If so, `node` may never have learned of `origin`.
    fn had_died(&self, origin: exosphere::id::NodeId, node: usize) -> bool {
        let died_at = self.index_of(origin).and_then(|origin| self.nodes[origin].died_at);
        died_at.is_some_and(|died_at| died_at < self.nodes[node].started_at)
    }

    /// Checks rule S14: each subscription has read every message that its node knows, or a gap.
    pub(super) fn check_subscribers(&self) -> Checked {
        for node in self.alive() {
            let known = self.core(node).replica().known();
            let Some(subscriber) = &self.nodes[node].subscriber else { continue };
            let is_due = |(id, published): &(&MessageId, &Published)| {
                published.topic == self.topics[0]
                    && is_for_all(&published.to)
                    && known.covers(**id)
                    && !subscriber.from.covers(**id)
                    && !self.had_died(id.origin, node)
            };
            // Only the first of several messages with one key is delivered, and it may be older than the
            // subscription.
            let has = |id: MessageId| {
                let is_in = |gap: &Gap| gap.to.covers(id) && !gap.from.covers(id);
                subscriber.got.contains(&id)
                    || subscriber.told.iter().any(is_in)
                    || subscriber.from.covers(id)
                    || self.had_died(id.origin, node)
                    || self.truth.withdrawn.contains_key(&id)
            };
            for (&id, published) in self.truth.published.iter().filter(is_due) {
                let cause = published.cause.as_ref();
                let effects = cause.and_then(|cause| self.truth.pushes.effects.get(cause));
                let same = effects.into_iter().flatten().copied().chain(self.truth.twins(id));
                if !same.chain([id]).any(has) {
                    let text = format!("a subscription of n{node} has never read {id}");
                    return violated("S14 history", text);
                }
            }
        }
        Ok(())
    }
}

fn is_for_all(to: &Recipients) -> bool {
    !matches!(to, Recipients::Only(_))
}
