//! The sessions that have gone within the grace time. The replica no longer shows them as present, so an audience that
//! is built now finds them here.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    SeenSession,
    changes::{is_in, seen_session},
};
use crate::{
    id::{NodeId, TopicName},
    proto::{Op, Position, Presence, Replica},
};

/// How many pairs of a session and a topic are remembered. At the limit, the oldest is forgotten.
const MAX_DEPARTURES: usize = 65_536;

/// A topic, or `None` for the whole cluster, and a running number.
type Key = (Option<TopicName>, u64);

/// The sessions that have just gone, as they were before.
#[derive(Debug, Default)]
pub(in crate::proto) struct RecentDepartures {
    sessions: BTreeMap<Key, Arc<SeenSession>>,
    expiry_queue: VecDeque<(Instant, Key)>,
    last_number: u64,
    /// What peers had when their links began. These operations may be of any age.
    backlog: Position,
}

impl RecentDepartures {
    /// Notes a new link to a peer that has stored `have`.
    pub(in crate::proto) fn handle_link(&mut self, have: &Position, replica: &Replica) {
        self.backlog.merge(have);
        replica.strip(&mut self.backlog);
    }

    /// Remembers the attached session that an operation of `origin` detaches, closes or takes out of a topic. Must be
    /// called before the operation is applied.
    ///
    /// An audience that is created within the `grace` period then still shows that person. The session is remembered
    /// for each of its topics and for the whole cluster (`None`), or only for the topic that it leaves. Operations
    /// from the `backlog` of a new link are old, and are ignored.
    pub(in crate::proto) fn handle_op(
        &mut self,
        origin: NodeId,
        op: &Op,
        replica: &Replica,
        grace: Duration,
        now: Instant,
    ) {
        let (id, left_topic) = match op {
            Op::SessionDetached { session, .. }
            | Op::SessionClosed { session, .. }
            | Op::ClosedKnowing { session, .. } => (*session, None),
            Op::Left { session, topic, .. } => (*session, Some(topic)),
            _ => return,
        };
        let Some(session) = replica.session(id) else { return };
        if session.presence != Presence::Attached
            || replica.applied().get(origin) < self.backlog.get(origin)
        {
            return;
        }
        let seen = Arc::new(seen_session(replica, session, grace, now));
        let topics = replica.topics_of(id).iter().map(|&key| replica.topics().get(key));
        let topics =
            topics.filter(|topic| is_in(topic, id) && topic.name.private_session().is_none());
        let places = topics.map(|topic| Some(&topic.name)).chain([None]);
        for place in places.filter(|&place| left_topic.is_none() || place == left_topic) {
            self.last_number += 1;
            self.sessions.insert((place.cloned(), self.last_number), Arc::clone(&seen));
            self.expiry_queue.push_back((seen.leaves_at, (place.cloned(), self.last_number)));
        }
        self.expire(now);
    }

    pub(in crate::proto) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Forgets the departed sessions whose grace time is over, and the oldest ones beyond `MAX_DEPARTURES`.
    pub(super) fn expire(&mut self, now: Instant) {
        while let Some((_, key)) = self
            .expiry_queue
            .pop_front_if(|(until, _)| *until <= now || self.sessions.len() > MAX_DEPARTURES)
        {
            self.sessions.remove(&key);
        }
    }

    /// Returns the sessions that have left a topic, or the whole cluster, the earliest first.
    pub(super) fn of(&self, topic: Option<&TopicName>) -> Vec<SeenSession> {
        let all = self.sessions.range((topic.cloned(), 0)..(topic.cloned(), u64::MAX));
        all.map(|(_, seen)| SeenSession::clone(seen)).collect()
    }
}
