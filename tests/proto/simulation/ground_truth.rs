//! The record of what really happened. No node can know all of it, so the simulation judges nodes and
//! clients by it.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use exosphere::{
    Message,
    id::{Cause, MessageId, NodeId, Seq, SessionId, TopicName},
    proto::{Entry, Gap, Membership, Position, PushQueue, Recipients, Replica, Stamp},
};

use super::{
    Checked, maps::MapWrite, push_records::Pushes, safety::SafePoints, scheduled::Scheduled,
    violated,
};
use crate::excuses::ExcuseCounts;

/// A published message, and the sessions to which it was promised.
#[derive(Debug)]
pub(super) struct Published {
    pub(super) topic: TopicName,
    pub(super) to: Recipients,
    pub(super) message: Message,
    pub(super) promises: Vec<Promise>,
    /// The operations that the publishing node knew.
    pub(super) known: Position,
    /// The push for which it was published.
    pub(super) cause: Option<Cause>,
}

/// The promise that a session receives a message.
#[derive(Clone, Debug)]
pub(super) struct Promise {
    pub(super) session: SessionId,
    /// The operation that made the session a reader.
    pub(super) by: MessageId,
    stamp: Stamp,
}

/// A session's join or leave.
#[derive(Debug)]
struct JoinOrLeave {
    at: MessageId,
    stamp: Stamp,
    joined: bool,
    position: Position,
}

/// The messages and gaps that the client of a session has received.
#[derive(Debug, Default)]
pub(super) struct Received {
    got: BTreeSet<MessageId>,
    told: Vec<Gap>,
    last: BTreeMap<(TopicName, NodeId), Seq>,
}

impl Received {
    /// Returns whether the client has received a message.
    pub(super) fn has(&self, id: MessageId) -> bool {
        self.got.contains(&id)
    }
}

/// The end of a session, as a node reported it to a handler.
#[derive(Debug)]
pub(super) struct SessionEnd {
    pub(super) node: usize,
    /// The operations that this node knew.
    pub(super) known: Position,
    /// True if another node knew of a claim on the session that the reporting node did not know.
    pub(super) raced: bool,
}

/// The messages that a session has read and that handlers published for pushes, by topic, and by the run and the queue of the
/// pushing client. Each item names the push and the message, in the order in which they were first read.
type ReadsByRun =
    BTreeMap<(TopicName, SessionId, u64, PushQueue), Vec<((u64, u32), Cause, MessageId)>>;

/// The record of one simulation.
#[derive(Debug, Default)]
pub(super) struct GroundTruth {
    pub(super) published: BTreeMap<MessageId, Published>,
    steps: BTreeMap<(TopicName, SessionId), Vec<JoinOrLeave>>,
    pub(super) received: BTreeMap<SessionId, Received>,
    pub(super) pushes: Pushes,
    pub(super) safe: SafePoints,
    /// The messages that were published with each key.
    pub(super) keyed: BTreeMap<Cause, Vec<MessageId>>,
    /// The messages that nodes were to publish later.
    pub(super) scheduled: Vec<Scheduled>,
    pub(super) read: BTreeMap<SessionId, ReadsByRun>,
    /// Nodes that died so long ago that no node waits for their operations any more.
    pub(super) given_up: BTreeSet<NodeId>,
    /// Sessions that the application closed, even if they had open pushes.
    pub(super) cut_off: BTreeSet<SessionId>,
    /// Sessions that were closed or have expired at any time.
    pub(super) closed: BTreeSet<SessionId>,
    pub(super) ends: BTreeMap<SessionId, Vec<SessionEnd>>,
    /// The nodes that were asked to close each session.
    pub(super) closers: BTreeMap<SessionId, BTreeSet<usize>>,
    /// The writes to each key of the map.
    pub(super) map_writes: BTreeMap<String, Vec<MapWrite>>,
    /// The withdrawals of each message: the operation, and the sessions from which it was withdrawn.
    pub(super) withdrawn: BTreeMap<MessageId, Vec<(MessageId, Recipients)>>,
    /// Operations that died with the last node that had them: the origin, and the range of numbers.
    perished: Vec<(NodeId, Seq, Seq)>,
    pub(super) excused_late_effects: ExcuseCounts,
}

impl GroundTruth {
    /// Records that `session` joined or left `topic` with the operation `at`.
    pub(super) fn step(
        &mut self,
        (session, topic): (SessionId, &TopicName),
        (at, stamp): (MessageId, Stamp),
        joined: bool,
        position: Position,
    ) {
        let steps = self.steps.entry((topic.clone(), session)).or_default();
        steps.push(JoinOrLeave { at, stamp, joined, position });
    }

    /// Records that a handler published a message because of a push.
    pub(super) fn effect(
        &mut self,
        id: MessageId,
        cause: Cause,
        topic: TopicName,
        (message, promises, known): (Message, Vec<Promise>, Position),
    ) {
        self.pushes.effects.entry(cause.clone()).or_default().push(id);
        let (to, cause) = (Recipients::Everyone, Some(cause));
        let published = Published { topic, to, message, promises, known, cause };
        self.published.insert(id, published);
    }

    /// Returns the sessions that are promised a message published now by a node that has applied `known`: those
    /// that it takes for readers, and those that really are.
    pub(super) fn promises(
        &self,
        topic: &TopicName,
        to: &Recipients,
        known: &Position,
    ) -> Vec<Promise> {
        let from = (topic.clone(), SessionId::from_bits(0));
        let of_topic = self.steps.range(from..).take_while(|((name, _), _)| name == topic);
        let promise = |session: SessionId, steps: &[JoinOrLeave]| {
            let heard = steps.iter().filter(|step| known.covers(step.at));
            let left = steps.iter().filter(|step| !self.has_perished(step.at));
            let last = [heard.max_by_key(|step| step.stamp), left.max_by_key(|step| step.stamp)];
            let join = last.into_iter().flatten().find(|step| step.joined)?;
            to.include(session).then_some(Promise { session, by: join.at, stamp: join.stamp })
        };
        of_topic.filter_map(|((_, session), steps)| promise(*session, steps)).collect()
    }

    /// Promises a session that has just joined a topic the messages of `origin` from `first` on, which its node lacks.
    pub(super) fn promise_earlier(
        &mut self,
        (session, topic): (SessionId, &TopicName),
        origin: NodeId,
        first: Seq,
    ) {
        let join = self.steps[&(topic.clone(), session)].last().expect("it has joined");
        let ids = MessageId::new(origin, first)..MessageId::new(origin, Seq::new(u64::MAX));
        for (_, Published { topic: of, to, promises, .. }) in self.published.range_mut(ids) {
            if of == topic && to.include(session) && promises.iter().all(|it| it.session != session)
            {
                promises.push(Promise { session, by: join.at, stamp: join.stamp });
            }
        }
    }

    /// Returns how many promises rest on a join that the publishing node did not know.
    pub(super) fn late_promises(&self) -> u64 {
        let late = |it: &Published| it.promises.iter().filter(|to| !it.known.covers(to.by)).count();
        self.published.values().map(late).sum::<usize>() as u64
    }

    /// Returns the delivery promise for a message that is sent to one session only. The operation that claimed the
    /// session takes the place of a join.
    pub(super) fn private_promise(session: SessionId, claim: Stamp) -> Promise {
        Promise { session, by: MessageId::new(claim.node, claim.seq), stamp: claim }
    }

    /// Returns whether `session` has ever joined `topic`, or the topic is its private one.
    pub(super) fn ever_joined(&self, session: SessionId, topic: &TopicName) -> bool {
        topic.private_session() == Some(session)
            || self.steps.contains_key(&(topic.clone(), session))
    }

    /// Returns whether a promise still stands, and neither its message nor its join has died with the last node that had it.
    pub(super) fn is_due(&self, id: MessageId, promise: &Promise) -> bool {
        self.stands(id, promise) && !self.has_perished(id) && !self.has_perished(promise.by)
    }

    /// Returns whether a promise still stands. It ends
    ///
    /// - when the message is withdrawn from the session,
    /// - when the session is closed,
    /// - when the session leaves on a node that does not know the message,
    /// - when the session joins again after the message, on a node that does not know the first join, or
    /// - when one of these happens to another message with the same key, or the session joined after it.
    pub(super) fn stands(&self, id: MessageId, promise: &Promise) -> bool {
        let published = &self.published[&id];
        let steps = self.steps.get(&(published.topic.clone(), promise.session));
        let has_ended_for = |twin| {
            let mut steps = steps.into_iter().flatten();
            steps.any(|step| step.joined && step.position.covers(twin))
                || self.is_withdrawn(twin, promise.session)
        };
        if self.twins(id).any(has_ended_for) {
            return false;
        }
        let ended = steps.into_iter().flatten().any(|step| match step.joined {
            true => step.position.covers(id) && !step.position.covers(promise.by),
            false => step.stamp > promise.stamp && !step.position.covers(id),
        });
        !ended && !self.closed.contains(&promise.session) && !self.is_withdrawn(id, promise.session)
    }

    fn is_withdrawn(&self, id: MessageId, session: SessionId) -> bool {
        let mut withdrawn = self.withdrawn.get(&id).into_iter().flatten();
        withdrawn.any(|(_, from)| from.include(session))
    }

    /// Returns whether a session was promised a message, and the promise still stands.
    pub(super) fn is_promised(&self, session: SessionId, id: MessageId) -> bool {
        let promised = self.published[&id].promises.iter().find(|p| p.session == session);
        promised.is_some_and(|promise| self.is_due(id, promise))
    }

    /// Returns whether the client of `session` has the message, or has received a gap for it. Another message
    /// with the same key is as good.
    pub(super) fn has(&self, session: SessionId, id: MessageId) -> bool {
        let Some(received) = self.received.get(&session) else {
            return false;
        };
        let has = |id| received.got.contains(&id) || self.was_told(received, id);
        has(id) || self.twins(id).any(has)
    }

    /// Returns the messages of one origin in `from..to`.
    pub(super) fn range(
        &self,
        origin: NodeId,
        from: Seq,
        to: Seq,
    ) -> impl Iterator<Item = (MessageId, &Published)> {
        let bounds = (
            Bound::Included(MessageId::new(origin, from)),
            Bound::Excluded(MessageId::new(origin, to)),
        );
        let range = (from < to).then(|| self.published.range(bounds));
        range.into_iter().flatten().map(|(&id, published)| (id, published))
    }

    /// Records the death of a node that had seen `had`. `left` is the most that live nodes and stores have of
    /// each origin.
    pub(super) fn bury(&mut self, had: &Position, left: &Position) {
        for (origin, next) in had.iter() {
            if left.get(origin) < next {
                self.perished.push((origin, left.get(origin), next));
            }
        }
    }

    /// Records what a live node knows. An operation that was on its way when its last node died has survived.
    pub(super) fn recover(&mut self, known: &Position) {
        for (origin, from, _) in &mut self.perished {
            *from = known.get(*origin).max(*from);
        }
    }

    pub(super) fn has_perished(&self, id: MessageId) -> bool {
        let is_in = |&(origin, from, to): &(NodeId, Seq, Seq)| {
            id.origin == origin && from <= id.seq && id.seq < to
        };
        self.perished.iter().any(is_in)
    }

    /// Records that a client has received a gap.
    pub(super) fn told(&mut self, session: SessionId, gap: Gap) {
        self.received.entry(session).or_default().told.push(gap);
    }

    /// Records that a client has received a message. Checks the rules S3, S7 and S9 as far as the client
    /// can see them.
    pub(super) fn receive(&mut self, session: SessionId, entry: &Entry) -> Checked {
        let id = entry.id();
        let Some(published) = self.published.get(&id) else {
            return violated("S7 names", format!("{session} got {id}, which nobody published"));
        };
        if published.message != *entry.message() {
            return violated("S7 names", format!("{session} got another message as {id}"));
        }
        let topic = published.topic.clone();
        if !published.to.include(session) || !self.ever_joined(session, &topic) {
            return violated("S0 recipients", format!("{session} got {id}, which is not for it"));
        }
        self.check_causes(session, entry)?;
        let received = self.received.entry(session).or_default();
        if !received.got.insert(id) {
            return Ok(()); // A repetition: the client had not confirmed the message.
        }
        let last = received.last.entry((topic.clone(), id.origin)).or_default();
        let before = *last;
        *last = before.max(id.seq.next());
        if id.seq < before {
            return self.check_order(session, id, before);
        }
        self.check_silence(session, &topic, (id.origin, before, id.seq))
    }

    /// Checks rule S3: a promised message does not arrive after a later one of the same origin. Messages that
    /// share a key with another are exempt, because another node may deliver them again.
    fn check_order(&self, session: SessionId, id: MessageId, before: Seq) -> Checked {
        let is_due = self.is_promised(session, id) && self.twins(id).next().is_none();
        match is_due && !self.was_told(&self.received[&session], id) {
            true => violated("S3 order", format!("{session} got {id} after {before} of the same")),
            false => Ok(()),
        }
    }

    /// Checks rule S9: between two received messages, no promised one is missing without a gap.
    fn check_silence(
        &self,
        session: SessionId,
        topic: &TopicName,
        (origin, from, to): (NodeId, Seq, Seq),
    ) -> Checked {
        for (id, published) in self.range(origin, from, to) {
            let promise = published.promises.iter().find(|p| p.session == session);
            if published.topic == *topic
                && promise.is_some_and(|promise| self.is_due(id, promise))
                && !self.has(session, id)
            {
                let text = format!("{session} got {origin}-{to} of {topic} but not {id} before it");
                return violated("S9 no silent gap", text);
            }
        }
        Ok(())
    }

    /// Checks rule S0: a session that has left receives no message if both the publishing and the sending
    /// node knew of that.
    pub(super) fn check_left(&self, session: SessionId, id: MessageId, giver: &Replica) -> Checked {
        let Some(published) = self.published.get(&id) else {
            return Ok(()); // The check on arrival reports that.
        };
        let topic = giver.topics().find(&published.topic);
        let member = topic.and_then(|key| giver.topics().get(key).members.get(&session));
        let knows = giver.known();
        // The session may have rejoined. A node can learn that from a claim on the session, even if the join
        // itself, or a later leave, was lost.
        let is_due = |member: &Membership| match &member.until {
            None => true,
            Some(until) => until.covers(id) && !member.stamp.is_known_at(knows),
        };
        if member.is_some_and(|member| is_due(member)) {
            return Ok(());
        }
        let steps = self.steps.get(&(published.topic.clone(), session));
        let steps = steps.map_or(&[][..], |steps| steps);
        let left = |known: &Position| {
            let heard = steps.iter().filter(|step| known.covers(step.at));
            let last = heard.max_by_key(|step| step.stamp)?;
            (!last.joined).then_some(last.at)
        };
        let (then, now) = (left(&published.known), left(knows));
        match then.is_some() && then == now {
            true => violated("S0 recipients", format!("{session} is sent {id}, but has left")),
            false => Ok(()),
        }
    }

    /// Returns whether the client of `session` has received a gap for a message.
    pub(super) fn was_told_of(&self, session: SessionId, id: MessageId) -> bool {
        self.received.get(&session).is_some_and(|received| self.was_told(received, id))
    }

    fn was_told(&self, received: &Received, id: MessageId) -> bool {
        let topic = &self.published[&id].topic;
        received
            .told
            .iter()
            .any(|gap| gap.topic == *topic && gap.to.covers(id) && !gap.from.covers(id))
    }
}
