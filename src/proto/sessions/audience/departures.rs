//! The sessions that have gone within the grace time. The replica no longer shows them as present, so an audience that
//! is built now finds them here.
//!
//! A snapshot does not say when a session was detached. So each new link carries the rest of these grace periods, and
//! a node that has just started *inherits* them.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    SeenSession,
    changes::{is_in, seen_session},
    restart::RestartGrace,
};
use crate::{
    id::{NodeId, SessionId, TopicName},
    proto::{Op, Position, Presence, Replica, SessionRecord},
};

/// How many pairs of a session and a topic are remembered. At the limit, the oldest is forgotten.
const MAX_DEPARTURES: usize = 65_536;

/// How many grace periods a node sends to a peer, and how many it inherits. Further sessions get none on a new node.
const MAX_INHERITED: usize = 16_384;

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
    first_link_at: Option<Instant>,
    /// When the grace periods end that peers have reported.
    inherited: BTreeMap<SessionId, Instant>,
    /// When the last of those ends.
    inherited_until: Option<Instant>,
    pub(super) restart: Option<RestartGrace>,
}

impl RecentDepartures {
    /// Notes a new link to a peer that has stored `have`.
    pub(in crate::proto) fn handle_link(
        &mut self,
        peer: NodeId,
        have: &Position,
        replica: &Replica,
        now: Instant,
    ) {
        self.restart.take_if(|restart| restart.is_survivor(peer));
        self.first_link_at.get_or_insert(now);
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
            Op::SessionDetached { session, .. } | Op::SessionClosed { session, .. } => {
                (*session, None)
            }
            // An adoption detaches the session of a dead node.
            Op::SessionClaimed(claimed) if claimed.session.presence != Presence::Attached => {
                (claimed.session.id, None)
            }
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
        let topics = topics.filter(|topic| is_in(topic, id) && !topic.name.is_private());
        let places = topics.map(|topic| Some(&topic.name)).chain([None]);
        for place in places.filter(|&place| left_topic.is_none() || place == left_topic) {
            self.last_number += 1;
            self.sessions.insert((place.cloned(), self.last_number), Arc::clone(&seen));
            self.expiry_queue.push_back((seen.leaves_at, (place.cloned(), self.last_number)));
        }
        self.expire(now);
    }

    /// Forgets the departures that were loaded from a store, because they are old. Begins the grace period after a
    /// restart, which ends at `until`.
    pub(in crate::proto) fn handle_loaded(&mut self, replica: &Replica, until: Instant) {
        *self = Self { restart: RestartGrace::new(replica.known(), until), ..Self::default() };
    }

    /// Remembers a peer's report that the grace period of `session` ends at `until`.
    pub(super) fn inherit(&mut self, session: SessionId, until: Instant) {
        if self.inherited.len() < MAX_INHERITED {
            let known = self.inherited.entry(session).or_insert(until);
            *known = until.max(*known);
            self.inherited_until = self.inherited_until.max(Some(until));
        }
    }

    /// Forgets the departed sessions whose grace time is over, and the oldest ones beyond `MAX_DEPARTURES`.
    pub(super) fn expire(&mut self, now: Instant) {
        while let Some((_, key)) = self
            .expiry_queue
            .pop_front_if(|(until, _)| *until <= now || self.sessions.len() > MAX_DEPARTURES)
        {
            self.sessions.remove(&key);
        }
        if self.inherited_until.take_if(|until| *until <= now).is_some() {
            self.inherited.clear();
        }
    }

    /// Returns the detached sessions that are within their grace period, each with the milliseconds that it has left.
    pub(in crate::proto) fn grace_periods(
        &self,
        replica: &Replica,
        now: Instant,
    ) -> Vec<(SessionId, u32)> {
        let mut ends = self.inherited.clone();
        if self.restart.as_ref().is_some_and(|restart| restart.lasts(now)) {
            let end_of = |session: &SessionRecord| Some((session.id, self.inherited_end(session)?));
            ends.extend(replica.sessions().filter_map(end_of).take(MAX_INHERITED));
        }
        for seen in self.of(None) {
            ends.insert(seen.session, seen.leaves_at);
        }
        let periods = ends.into_iter().filter_map(|(id, until)| {
            let is_detached = replica.session(id)?.presence != Presence::Attached;
            let left_ms = u32::try_from(until.saturating_duration_since(now).as_millis()).ok()?;
            (is_detached && left_ms > 0).then_some((id, left_ms))
        });
        periods.take(MAX_INHERITED).collect()
    }

    /// Returns whether this node has joined so recently that a grace period from before that may still last.
    pub(super) fn is_new_node(&self, grace: Duration, now: Instant) -> bool {
        self.first_link_at.is_some_and(|at| now < at + grace)
    }

    /// Returns when the grace period of a session ends, if a peer has reported one, or a restart has begun one.
    pub(super) fn inherited_end(&self, session: &SessionRecord) -> Option<Instant> {
        let after_restart =
            self.restart.as_ref().and_then(|restart| restart.end_for(session.presence));
        self.inherited.get(&session.id).copied().max(after_restart)
    }

    /// Returns the sessions that have left a topic, or the whole cluster, the earliest first.
    pub(super) fn of(&self, topic: Option<&TopicName>) -> Vec<SeenSession> {
        let all = self.sessions.range((topic.cloned(), 0)..(topic.cloned(), u64::MAX));
        all.map(|(_, seen)| SeenSession::clone(seen)).collect()
    }
}
