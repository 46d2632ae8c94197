//! The checks after the faults have stopped and the cluster has come to rest.

use std::collections::{BTreeMap, BTreeSet};

use exosphere::{
    id::{Seq, SessionId},
    proto::{Accounting, Position, Presence, SessionRecord, Stamp},
};

use super::{
    Checked, EventCounts,
    ground_truth::SessionEnd,
    links::brief,
    violated,
    world::{World, short},
};
use crate::excuses::{Excuse, ExcuseCounts};

/// A key for comparing the states of nodes: a session, one of its topics (empty for the session's own record), and
/// that entry's fields as text.
type StateKey = (String, String, String);

impl World {
    /// Checks everything that must hold after the faults. Returns what it has excused.
    pub(super) fn check_rest(&self) -> Checked<EventCounts> {
        if self.alive().is_empty() || self.nodes.iter().any(|node| node.disk.is_kept) {
            violated("L4 equal", "a node has yet to start".to_owned())?;
        }
        let mut seen = EventCounts::default();
        self.check_equal_positions()?;
        self.check_equal_replicas()?;
        self.check_members(&mut seen.excused_missing)?;
        self.check_owners()?;
        self.check_delivered(&mut seen.excused_silences)?;
        self.check_subscribers()?;
        self.check_scheduled()?;
        self.check_records()?;
        self.check_map()?;
        self.check_present()?;
        self.check_logs_are_trimmed()?;
        self.check_counts()?;
        self.check_answered()?;
        self.check_pushes(&mut seen.excused_lost_effects)?;
        self.check_explained()?;
        self.check_ends(&mut seen.excused_notices)?;
        Ok(seen)
    }

    /// Checks that all nodes forget dead nodes in the end.
    pub(super) fn check_forgotten(&self) -> Checked {
        for node in self.alive() {
            for (origin, _) in self.core(node).replica().applied().iter() {
                if self.index_of(origin).is_none_or(|other| !self.is_alive(other)) {
                    return violated("S10 memory", format!("n{node} still remembers {origin}"));
                }
            }
        }
        Ok(())
    }

    /// Checks rule L4: all nodes have applied the same operations of all live nodes.
    fn check_equal_positions(&self) -> Checked {
        let alive = self.alive();
        for pair in alive.windows(2) {
            let [a, b] =
                [pair[0], pair[1]].map(|node| self.of_living(self.core(node).replica().applied()));
            if a != b {
                let text =
                    format!("n{} has {}, n{} has {}", pair[0], brief(&a), pair[1], brief(&b));
                return violated("L4 equal", text);
            }
        }
        for node in alive {
            for other in 0..self.nodes.len() {
                if other != node && self.views[&(node, other)].live != self.is_alive(other) {
                    return violated("L4 equal", format!("n{node} is wrong about n{other}"));
                }
            }
        }
        Ok(())
    }

    /// Checks rule L4: all nodes know the same sessions, owners, memberships and positions.
    fn check_equal_replicas(&self) -> Checked {
        let mut known = self.alive().into_iter().map(|node| (node, self.states(node)));
        let Some((first, expected)) = known.next() else {
            return Ok(());
        };
        for (node, states) in known {
            let absent = |from: &BTreeMap<StateKey, Position>,
                          of: &BTreeMap<StateKey, Position>| {
                of.keys().find(|known| !from.contains_key(known)).cloned()
            };
            if let Some(known) = absent(&states, &expected) {
                return violated(
                    "L4 equal",
                    format!("only n{first}, not n{node}, knows {known:?}"),
                );
            }
            if let Some(known) = absent(&expected, &states) {
                return violated(
                    "L4 equal",
                    format!("only n{node}, not n{first}, knows {known:?}"),
                );
            }
        }
        match self.faults.drop + self.faults.reorder {
            0 => self.check_reported(),
            _ => Ok(()), // The last report may have been lost.
        }
    }

    /// Checks rule L4: all nodes know the positions that a session's owner has reported.
    fn check_reported(&self) -> Checked {
        let states: Vec<_> = self.alive().into_iter().map(|n| (n, self.states(n))).collect();
        for (owner, told) in &states {
            let core = self.core(*owner);
            let own = core.replica().sessions().filter(|s| s.claim.node == core.id());
            let own: BTreeSet<_> = own.map(|session| short(session.id)).collect();
            for (known, has) in told.iter().filter(|(known, _)| own.contains(&known.0)) {
                let is_behind = |(_, states): &&(usize, BTreeMap<StateKey, Position>)| {
                    !states.get(known).is_some_and(|here| here.includes(has))
                };
                if let Some((node, _)) = states.iter().find(is_behind) {
                    let text = format!("n{node} has not heard of {} of {known:?}", brief(has));
                    return violated("L4 equal", text);
                }
            }
        }
        Ok(())
    }

    /// Checks rule L2: every promise was kept, or the client has received a gap. Each lost message or join counts once.
    fn check_delivered(&self, excused: &mut ExcuseCounts) -> Checked {
        let known = |session| {
            self.alive().iter().any(|&node| self.core(node).replica().session(session).is_some())
        };
        let mut lost = BTreeSet::new();
        for (&id, published) in &self.truth.published {
            for promise in &published.promises {
                let session = promise.session;
                if self.truth.has(session, id) || !self.truth.stands(id, promise) || !known(session)
                {
                    continue;
                }
                if self.truth.has_perished(id) {
                    lost.extend(self.truth.safe.excuse_for(id).map(|excuse| (excuse, id)));
                } else if self.truth.has_perished(promise.by) {
                    lost.insert((Excuse::JoinLost, promise.by));
                } else {
                    let (topic, session) = (&published.topic, short(session));
                    let text =
                        format!("{session} never got {id} of {topic}, promised by {}", promise.by);
                    return violated("L2 delivered", text);
                }
            }
        }
        for (excuse, _) in lost {
            excused.cover(excuse);
        }
        Ok(())
    }

    /// Checks rule L3: no node keeps a message that nobody waits for.
    fn check_logs_are_trimmed(&self) -> Checked {
        for node in self.alive() {
            for (_, topic) in self.core(node).replica().topics().iter() {
                if let Some(entry) = topic.log.iter().next() {
                    let text = format!("n{node} keeps {} of {}", entry.id(), topic.name);
                    return violated("L3 trimmed", text);
                }
                let limits = &self.faults.limits;
                let usage = self.core(node).view().usage();
                let waits = usage.requests + usage.snapshot_frames;
                if waits > 0 || usage.tail_ops > limits.tail.stable_ops {
                    return violated("L3 trimmed", format!("n{node} still holds {usage:?}"));
                }
                if topic.members.is_empty() {
                    return violated("L3 trimmed", format!("n{node} keeps {}", topic.name));
                }
            }
        }
        Ok(())
    }

    /// Checks rule S12: a node has counted all messages that it published, and each of them has ended.
    fn check_counts(&self) -> Checked {
        for node in self.alive() {
            let core = self.core(node);
            let all = self.truth.range(core.id(), Seq::FIRST, Seq::new(u64::MAX)).count() as u64;
            let Accounting { stored, published, .. } = core.accounting();
            if published.accepted != all || stored.pending + published.pending > 0 {
                let text = format!("n{node} published {all}: {:?}", core.accounting());
                return violated("S12 accounted", text);
            }
        }
        Ok(())
    }

    /// Checks the rules L4 and L5: every session has a client, and the node to which the client is attached
    /// owns the session.
    fn check_owners(&self) -> Checked {
        for node in self.alive() {
            let core = self.core(node);
            for session in core.replica().sessions() {
                let (id, owner) = (session.id, self.index_of(session.claim.node));
                let who = format!("session {}, owned by n{owner:?} for n{node}", short(id));
                let client = self.clients.iter().find(|client| client.session == Some(id));
                let Some(connection) = client.and_then(|client| client.connection) else {
                    return violated("L5 over", format!("{who}: it no longer has a client"));
                };
                let connection = &self.connections[connection];
                let key = owner
                    .filter(|&owner| self.is_alive(owner))
                    .and_then(|owner| self.core(owner).attachment_of(id));
                let is_home = Some(connection.node) == owner && key == Some(connection.key);
                if !is_home || session.presence != Presence::Attached {
                    let text = format!("{who} and {:?}: see {connection:?}", session.presence);
                    return violated("L4 equal", text);
                }
            }
        }
        Ok(())
    }

    /// Checks rule L5: the end of a session is reported to its handler exactly once. But two nodes that did not know of
    /// each other may both end it. For example, its client closed it on the new node, and the application on the old one.
    fn check_ends(&self, excused: &mut ExcuseCounts) -> Checked {
        for &session in &self.truth.closed {
            let ends = self.truth.ends.get(&session).map_or(&[][..], Vec::as_slice);
            let repeats = ends.iter().enumerate().filter_map(|(at, end)| {
                let is_known =
                    |first: &&SessionEnd| !first.raced && end.known.includes(&first.known);
                Some(self.excuse_for_ending_again(ends[..at].iter().find(is_known)?, end))
            });
            let missing = ends.is_empty().then(|| self.excuse_for_no_end(session));
            for excuse in repeats.chain(missing) {
                let Some(excuse) = excuse else {
                    return violated(
                        "L5 over",
                        format!("{} has the ends {ends:?}", short(session)),
                    );
                };
                excused.cover(excuse);
            }
        }
        Ok(())
    }

    /// A node reports an end in the place of one that it takes for dead.
    fn excuse_for_ending_again(&self, first: &SessionEnd, again: &SessionEnd) -> Option<Excuse> {
        if self.is_gone(first.node) {
            return Some(Excuse::NodeDied);
        }
        self.fault_log.apart_at(first.node, again.node).map(|_| Excuse::Fork)
    }

    /// The node that was to close the session, or to report its end, has died.
    fn excuse_for_no_end(&self, session: SessionId) -> Option<Excuse> {
        let closes =
            self.alive().into_iter().filter_map(|node| self.core(node).replica().closed(session));
        let notifiers = closes.filter_map(|closed| self.index_of(closed.owner));
        let mut nodes =
            notifiers.chain(self.truth.closers.get(&session).into_iter().flatten().copied());
        nodes.any(|node| self.is_gone(node)).then_some(Excuse::NodeDied)
    }

    /// Returns the part of a node's state that must be the same on all nodes, with the positions of
    /// sessions.
    fn states(&self, node: usize) -> BTreeMap<StateKey, Position> {
        let replica = self.core(node).replica();
        let stamp =
            |stamp: Stamp| format!("{}@{}-{}", stamp.epoch, &stamp.node.short()[..4], stamp.seq);
        let mut states = BTreeMap::new();
        for session in replica.sessions() {
            let SessionRecord { id, claim, presence, ready, holder, .. } = session;
            let what = format!("{} {presence:?} {ready} {holder:?}", stamp(*claim));
            states.insert((short(*id), String::new(), what), Position::new());
            for (topic, member) in replica.state_of(*id).into_iter().flat_map(|s| s.memberships) {
                let until = member.until.map(|until| brief(&self.of_living(&until)));
                // The first private message to arrive makes the session a member, so the stamp may differ
                // between nodes.
                let is_private = topic.private_session().is_some();
                let what = if is_private { String::new() } else { stamp(member.stamp) };
                let known = (short(*id), topic.to_string(), format!("{what} {until:?}"));
                states.insert(known, self.of_living(&member.acknowledged));
            }
        }
        states
    }

    pub(super) fn of_living(&self, position: &Position) -> Position {
        let lives = |id| self.index_of(id).is_some_and(|node| self.is_alive(node));
        position.iter().filter(|&(origin, next)| lives(origin) && next > Seq::FIRST).collect()
    }
}
