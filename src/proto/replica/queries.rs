//! What the core asks the replica about messages, memberships and pushes.

use std::time::Instant;

use super::Replica;
use crate::{
    id::{Epoch, MessageId, PushKey, SessionId, TopicName},
    proto::{Choice, CloseReason, OpenPush, Recipients, TopicKey, sessions::attributes::ENDED},
};

impl Replica {
    /// Returns whether a push that is new to `session` was accepted by `earlier`, a session of the same user.
    /// That one may be closed.
    #[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node reads `was`"))]
    pub(crate) fn had_push(
        &self,
        session: SessionId,
        earlier: SessionId,
        key: &PushKey,
        now: Instant,
    ) -> bool {
        let has = |id| match self.inbox(id) {
            Some(inbox) => inbox.has(key, now),
            None => self.tombstones.get(&id).is_some_and(|closed| closed.handled.has(key)),
        };
        let sender = |id| Some(&self.session_or_closed(id)?.holder.principal);
        sender(session) == sender(earlier) && has(earlier) && !has(session)
    }

    /// Returns the topic and the recipients of a message that is still kept. Newer messages are found sooner.
    pub(in crate::proto) fn find_message(&self, id: MessageId) -> Option<(TopicKey, Recipients)> {
        let line = self.topics().ledger.line(id)?;
        let key = self.topics().find(&line.topic)?;
        let entry = self.topics().get(key).log.find(id)?;
        Some((key, entry.to().clone()))
    }

    /// Returns the sessions from `from` on that must get a message and have not acknowledged it.
    pub(in crate::proto) fn lacking(
        &self,
        topic: TopicKey,
        to: &Recipients,
        id: MessageId,
        from: SessionId,
    ) -> impl Iterator<Item = SessionId> {
        let topic = self.topics().try_get(topic);
        let id = topic.map_or(id, |topic| self.place_of(topic, id));
        let members = topic.into_iter().flat_map(move |topic| topic.members.range(from..));
        let lacks =
            members.filter(move |(session, member)| member.lacks(id) && to.include(**session));
        lacks.map(|(&session, _)| session)
    }

    /// Returns whether a message is still kept, but withdrawn from all sessions that had not received it.
    pub(in crate::proto) fn is_withdrawn(&self, id: MessageId) -> bool {
        let key = self.find_message(id).map(|(key, _)| key);
        key.is_some_and(|key| self.topics().get(key).log.is_withdrawn(id))
    }

    /// Returns the epoch for a join or a leave of `topic` that this node decides, so that it wins over all known ones.
    /// Returns `None` if the session is unknown.
    ///
    /// Within one epoch, the decision of the node with the higher id wins. So if such a node made the last decision,
    /// this node uses the next epoch.
    pub(in crate::proto) fn epoch_for(
        &self,
        session: SessionId,
        topic: &TopicName,
    ) -> Option<Epoch> {
        let claimed = self.session(session)?.claim.epoch;
        let member = self.membership(session, topic).map(|member| member.stamp);
        let Some(last) = member.max(self.departed(session, topic)) else {
            return Some(claimed);
        };
        let later = if last.node > self.origins.own() { last.epoch.next() } else { last.epoch };
        Some(claimed.max(later))
    }

    /// Returns whether a session is in a topic, and has not left it.
    pub(crate) fn is_member(&self, session: SessionId, topic: &TopicName) -> bool {
        self.membership(session, topic).is_some_and(|member| member.until.is_none())
    }

    /// Returns who has chosen a topic for a session, if the session is in it.
    pub(crate) fn choice(&self, session: SessionId, topic: &TopicName) -> Option<Choice> {
        let member = self.membership(session, topic)?;
        member.until.is_none().then_some(member.choice)
    }

    /// Returns whether a session is in a channel to which the gate has let it write.
    #[cfg(feature = "node")]
    pub(crate) fn is_writer(&self, session: SessionId, topic: &str) -> bool {
        let topic = self.topics.find_text(topic).map(|key| self.topics.get(key));
        let member = topic.and_then(|topic| topic.members.get(&session));
        member.is_some_and(|member| member.until.is_none() && member.choice.is_writer())
    }

    /// Returns whether the application has ended a session that still has to be closed.
    pub(crate) fn is_ended(&self, session: SessionId) -> bool {
        let deferred = self.deferred_close(session);
        self.sessions.get(&session).is_some_and(|known| known.attributes.get(ENDED).is_some())
            || deferred.is_some_and(|close| close.reason == CloseReason::Application)
    }

    /// Returns how many keys of published messages were forgotten before their time.
    pub fn evicted_keys(&self) -> u64 {
        self.keys.evicted()
    }

    /// Returns whether a push is accepted, and no node is known to have handled it.
    #[cfg(feature = "node")]
    pub(crate) fn is_open_push(&self, session: SessionId, key: &PushKey) -> bool {
        self.open_push(session, key).is_some()
    }

    pub(crate) fn open_push(&self, session: SessionId, key: &PushKey) -> Option<&OpenPush> {
        self.inbox(session)?.open().find(|push| push.key == *key)
    }
}
