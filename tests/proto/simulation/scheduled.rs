//! Messages that are published later. Some node publishes each of them once, whichever nodes die meanwhile.

use exosphere::{
    Message,
    id::{Cause, MessageId, TopicName},
    proto::{Position, Recipients},
};

use super::{
    Checked,
    ground_truth::Published,
    violated,
    world::{Micros, World},
};

/// A message that a node has accepted, to publish it later.
#[derive(Debug)]
pub(super) struct Scheduled {
    /// The operation that accepted it.
    accepted: MessageId,
    topic: TopicName,
    name: String,
    /// Its text, which no other message has.
    text: String,
    due: Micros,
    /// True if another scheduled message may have replaced this one, or if this entry is a cancellation.
    is_replaced: bool,
    /// The key with which it was published, once it was.
    cause: Option<Cause>,
}

impl World {
    /// Makes a node publish a message later, or cancels one.
    pub(super) fn schedule(&mut self, node: usize, topic: &TopicName) -> Checked {
        let name = self.dice.below(30).to_string();
        let (own, known) = (self.core(node).id(), self.core(node).replica().known().clone());
        let accepted = MessageId::new(own, known.get(own));
        let (now, delay) = (self.instant(), self.dice.millis(0..4_000));
        let text = format!("later {}", self.truth.scheduled.len());
        let core = self.core_mut(node);
        let mut is_replaced = accepted.seq.get().is_multiple_of(7);
        let by = match is_replaced {
            true => core.cancel_later(topic, &name, now).map(|_| accepted),
            false => core.publish_later((topic, &name), &Message::text(&text), delay, None, now),
        };
        let Some(by) = self.unless_stopped(node, by)? else { return Ok(()) };
        assert_eq!(by, accepted);
        // If the node does not know of another message with this name, either of the two may win.
        for older in
            self.truth.scheduled.iter_mut().filter(|it| it.topic == *topic && it.name == name)
        {
            older.is_replaced = true;
            is_replaced |= !known.covers(older.accepted);
        }
        self.say(|| format!("n{node} will publish {text:?} in {delay:?}, by {accepted}"));
        self.truth.scheduled.push(Scheduled {
            accepted,
            topic: topic.clone(),
            name,
            text,
            due: self.now + delay.as_micros() as Micros,
            is_replaced,
            cause: None,
        });
        self.after(node)
    }

    /// Lets a node publish what is due. Checks rule S2: it publishes nothing that it knows to be published.
    pub(super) fn publish_due(&mut self, node: usize) -> Checked {
        let known = self.core(node).replica().known().clone();
        let (now, own) = (self.instant(), self.core(node).id());
        self.core_mut(node).publish_due(now);
        let from = self.core(node).replica().known();
        if from.get(own) == known.get(own) {
            return Ok(());
        }
        let topics = self.core(node).replica().topics().iter();
        let entries = topics.flat_map(|(_, topic)| topic.log.iter());
        let fresh = entries.filter(|it| it.id().origin == own && !known.covers(it.id()));
        let fresh: Vec<_> = fresh.cloned().collect();
        for entry in fresh {
            let (id, message) = (entry.id(), entry.message().clone());
            let cause = entry.cause().expect("it has a key").clone();
            self.check_work(node, true)?;
            self.note_scheduled(node, &known, id, &message, &cause)?;
            let (topic, to) = (entry.topic().clone(), Recipients::Everyone);
            let promises = self.truth.promises(&topic, &to, &known);
            let (known, cause) = (known.clone(), Some(cause));
            let published = Published { topic, to, message, promises, known, cause };
            self.truth.published.insert(id, published);
            self.seen.published += 1;
        }
        Ok(())
    }

    fn note_scheduled(
        &mut self,
        node: usize,
        known: &Position,
        id: MessageId,
        message: &Message,
        cause: &Cause,
    ) -> Checked {
        let text = message.as_text().unwrap_or_default();
        self.say(|| format!("n{node} publishes {text:?} as {id}"));
        let mut all = self.truth.scheduled.iter_mut();
        let Some(scheduled) = all.find(|it| it.text == text) else {
            return violated("S7 names", format!("n{node} publishes {text:?}, never scheduled"));
        };
        if *scheduled.cause.get_or_insert_with(|| cause.clone()) != *cause {
            return violated("S2 once", format!("{text:?} is published with two keys"));
        }
        if self.now < scheduled.due {
            return violated("S2 once", format!("{text:?} is published too early"));
        }
        let earlier = self.truth.keyed.entry(cause.clone()).or_default();
        if let Some(first) = earlier.iter().find(|first| known.covers(**first)) {
            let text = format!("n{node} publishes {text:?} as {id}, and knows {first}");
            return violated("S2 once", text);
        }
        earlier.push(id);
        Ok(())
    }

    /// Checks rule L7: every message was published, unless it was lost with all nodes that knew of it.
    pub(super) fn check_scheduled(&self) -> Checked {
        for it in &self.truth.scheduled {
            let is_known = |node| self.core(node).replica().known().covers(it.accepted);
            if it.cause.is_none() && !it.is_replaced && self.alive().into_iter().any(is_known) {
                return violated("L7 scheduled", format!("{:?} is never published", it.text));
            }
        }
        Ok(())
    }

    /// Checks rule L4: all nodes know the same records.
    pub(super) fn check_records(&self) -> Checked {
        let of = |node: usize| {
            let records = self.core(node).replica().records().iter();
            let set = records.filter(|(_, record)| record.value.is_some());
            set.map(|(name, it)| (name.clone(), it.number, it.by)).collect::<Vec<_>>()
        };
        for pair in self.alive().windows(2) {
            let [one, other] = [pair[0], pair[1]].map(of);
            if one != other {
                let text = format!("n{} has {one:?}, n{} has {other:?}", pair[0], pair[1]);
                return violated("L4 equal", text);
            }
        }
        Ok(())
    }
}
