//! Messages that are published with a key. Several nodes publish with the same key, one after the other or at
//! the same moment. All messages with one key are the same message.

use exosphere::{
    Message,
    id::{Cause, MessageId, PushKey, SessionId, TopicName},
    proto::{Entry, Recipients},
};

use super::{
    Checked,
    ground_truth::{GroundTruth, Published},
    violated,
    world::{SECOND, World, short},
};

impl World {
    /// Publishes a message with a key that other clients use as well. Checks rule S2: a node that knows a
    /// message with this key publishes no other one.
    pub(super) fn publish_once(&mut self, node: usize, topic: &TopicName) -> Checked {
        let number = self.now / SECOND + self.dice.below(2) as u64;
        let key = format!("{topic} {number}");
        let cause = Cause::published(PushKey::Named(key.as_str().into()));
        let (to, message) = (Recipients::Everyone, Message::text(&key));
        let known = self.core(node).replica().known().clone();
        let (own, next) = (self.core(node).id(), self.core(node).replica().applied());
        let fresh = MessageId::new(own, next.get(own));
        let promises = self.truth.promises(topic, &to, &known);
        let (given, now) = (Some(cause.clone()), self.instant());
        let core = self.core_mut(node);
        let published = core.publish_because(topic, to.clone(), message.clone(), given, now);
        let Some(id) = self.unless_stopped(node, published)? else { return Ok(()) };
        let earlier = self.truth.keyed.entry(cause.clone()).or_default();
        if id.origin != own || id.seq < fresh.seq {
            self.seen.repeated += 1;
            return match earlier.contains(&id) {
                true => self.after(node),
                false => violated("S7 names", format!("n{node} takes {id} for {key}")),
            };
        }
        if let Some(first) = earlier.iter().find(|first| known.covers(**first)) {
            let text = format!("n{node} publishes {id} for {key}, and knows {first}");
            return violated("S2 once", text);
        }
        earlier.push(id);
        self.seen.published += 1;
        self.say(|| format!("n{node} publishes {id} for {key}"));
        let (topic, cause) = (topic.clone(), Some(cause));
        let published = Published { topic, to, message, promises, known, cause };
        self.truth.published.insert(id, published);
        self.after(node)
    }

    /// Checks rule S2: a client that was always on one node receives one message of each key.
    pub(super) fn check_received_once(&self, session: SessionId, entry: &Entry) -> Checked {
        let mut homes = self.connections.iter().filter(|c| c.session == session).map(|c| c.node);
        let first = homes.next();
        let received = self.truth.received.get(&session);
        let has = |twin: &MessageId| received.is_some_and(|received| received.has(*twin));
        match self.truth.twins(entry.id()).find(has) {
            Some(twin) if homes.all(|home| Some(home) == first) => {
                let text = format!("{} gets {} and {twin}", short(session), entry.id());
                violated("S2 once", text)
            }
            _ => Ok(()),
        }
    }
}

impl GroundTruth {
    /// Returns the other messages that were published with the same key.
    pub(super) fn twins(&self, id: MessageId) -> impl Iterator<Item = MessageId> {
        let cause = self.published.get(&id).and_then(|published| published.cause.as_ref());
        let twins = cause.and_then(|cause| self.keyed.get(cause)).into_iter().flatten();
        twins.copied().filter(move |twin| *twin != id)
    }
}
