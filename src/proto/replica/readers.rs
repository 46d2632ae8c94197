//! Who reads a topic, and how far: what decides which messages may be dropped.

use std::{collections::VecDeque, sync::Arc};

use super::{Change, KnownSession, Replica};
use crate::{
    id::{MessageId, SessionId},
    proto::{
        Membership, Position, SharedMap, TopicKey, TopicState, Topics, log::topics::Readers,
        position::PAST, readers::subscriptions::Subscriptions, sessions::audience::Identity,
        wire::SnapshotPart,
    },
};

/// The most sessions of one person with which a topic still counts as that person's alone.
const MAX_OWN_SESSIONS: usize = 8;

impl Replica {
    /// Gives a gap to the members whose joins the sender of a snapshot did not know, if it has dropped messages that they
    /// lack. This must precede the merge, or they would read the later messages first, and so pass the gap.
    pub(in crate::proto) fn handle_unknown_joins<'a>(
        &mut self,
        view: &Position,
        parts: impl DoubleEndedIterator<Item = &'a SnapshotPart>,
    ) {
        let is_trailing = |part: &&SnapshotPart| {
            !matches!(
                part,
                SnapshotPart::Message { .. }
                    | SnapshotPart::Session(_)
                    | SnapshotPart::MapRecord { .. }
            )
        };
        for part in parts.rev().take_while(is_trailing) {
            let SnapshotPart::Passed { topic, before } = part else { continue };
            let Some(key) = self.topics.find(topic) else { continue };
            for (origin, next) in before.iter() {
                let first = self.applied.get(origin);
                let misses_some = |member: &Arc<Membership>| {
                    let first = first.max(member.acknowledged.get(origin));
                    first < next
                        && member.lacks(MessageId::new(origin, first))
                        && !member.is_known_at(view)
                };
                let is_named = origin != PAST && !self.is_retired(origin);
                if is_named
                    && first < next
                    && self.topics.get(key).members.values().any(misses_some)
                {
                    self.topics.handle_lost(topic, origin, next);
                    self.changes.push_back(Change::Grew(key));
                }
            }
        }
    }

    /// Returns the position up to which every recipient has the messages of `topic`. Returns `None`
    /// if no session is in it.
    pub fn settled(&self, topic: TopicKey) -> Option<Position> {
        settled(self.topics.get(topic), &self.early_messages)
    }

    /// Calls `act` with the topics and with the positions of their readers, which it needs to drop messages.
    ///
    /// The readers of a topic are its sessions, this node's subscriptions, and the cluster's exclusive subscriptions.
    /// Each `hold` lowers the position to what those subscriptions have read. `stable` is what all nodes have stored.
    pub(in crate::proto) fn with_readers<T>(
        &mut self,
        subscriptions: &Subscriptions,
        stable: &Position,
        act: impl FnOnce(&mut Topics, &Readers<'_>) -> T,
    ) -> T {
        let Self { topics, sessions, early_messages: early, origins, .. } = self;
        let readers = Readers {
            stable,
            settled: &|key, topic| {
                let read_by_sessions = settled(topic, early);
                let read = subscriptions.hold(key, &topic.name, read_by_sessions);
                subscriptions.durable.hold(topic, origins, read)
            },
            only_reader: &|topic| only_reader(topic, sessions),
        };
        act(topics, &readers)
    }
}

/// Returns the position up to which all recipients have a topic's messages. `early` are the sessions that got a message
/// before this node knew them.
fn settled(topic: &TopicState, early: &VecDeque<(SessionId, MessageId)>) -> Option<Position> {
    let addressee = if early.is_empty() { None } else { topic.name.private_session() };
    match addressee {
        Some(session) if early.iter().any(|&(early, _)| early == session) => Some(Position::new()),
        _ => topic.settled(),
    }
}

/// Returns the only person who reads a topic: a user, or else a guest's session. Returns `None` if the topic has no
/// readers, several people, or more than `MAX_OWN_SESSIONS` sessions.
fn only_reader(
    topic: &TopicState,
    sessions: &SharedMap<SessionId, Arc<KnownSession>>,
) -> Option<Identity> {
    if topic.members.len() > MAX_OWN_SESSIONS {
        return None;
    }
    // The session of a private topic counts as a reader even if it is not a member: its messages can arrive in a
    // snapshot before the session is known, and remain after it ends.
    let addressee = topic.name.private_session();
    let mut readers = topic.members.keys().chain(&addressee).map(|session| {
        let principal =
            sessions.get(session).and_then(|known| known.session.holder.principal.clone());
        principal.map_or(Identity::Session(*session), Identity::Principal)
    });
    let first = readers.next()?;
    readers.all(|other| other == first).then_some(first)
}
