//! Simulated withdrawals of messages. A node that knows of a withdrawal no longer sends the message.

use exosphere::{
    id::{MessageId, SessionId, TopicName},
    proto::Recipients,
};

use super::{
    Checked, violated,
    world::{World, short},
};

impl World {
    /// Withdraws the newest message that a node keeps of a topic, either from all sessions or from
    /// `session`.
    pub(super) fn withdraw(
        &mut self,
        node: usize,
        session: SessionId,
        topic: &TopicName,
    ) -> Checked {
        let topics = self.core(node).replica().topics();
        let newest = topics.find(topic).and_then(|key| topics.get(key).log.iter().next_back());
        let Some(id) = newest.map(|entry| entry.id()) else {
            return Ok(());
        };
        let from = match self.dice.chance(500) {
            true => Recipients::Everyone,
            false => Recipients::only([session]),
        };
        let (core, now) = (self.core(node), self.instant());
        let at = MessageId::new(core.id(), core.replica().applied().get(core.id()));
        let withdrawn = self.core_mut(node).withdraw(topic, id, from.clone(), now);
        withdrawn.expect("the message is kept, and there are few sessions");
        self.say(|| format!("n{node} withdraws {id} of {topic} from {from:?}"));
        if self.core(node).replica().applied().covers(at) {
            self.truth.withdrawn.entry(id).or_default().push((at, from));
        }
        self.after(node)
    }

    /// Checks rule S0: a node does not send a message to a session from which it knows the message to be
    /// withdrawn.
    pub(super) fn check_withdrawn(
        &self,
        node: usize,
        session: SessionId,
        id: MessageId,
    ) -> Checked {
        let known = self.core(node).replica().known();
        let mut withdrawn = self.truth.withdrawn.get(&id).into_iter().flatten();
        match withdrawn.any(|(at, from)| known.covers(*at) && from.include(session)) {
            true => {
                let text = format!("{} is sent {id}, which was withdrawn", short(session));
                violated("S0 recipients", text)
            }
            false => Ok(()),
        }
    }
}
