//! The checks after each step, for the node that took the step.

use std::collections::{BTreeMap, BTreeSet};

use exosphere::{
    id::{MessageId, SessionId, TopicName},
    proto::{Core, Cursor, Ending, Fate, Position, Stamp, TopicLog},
};

use super::{
    Checked,
    clients::Connection,
    links::brief,
    violated,
    world::{World, short},
};

/// Maximum number of requests that wait for a peer. A lane that stands still collects the repeated queries of each fence.
const MAX_REQUESTS: usize = 512;

/// Maximum number of frames in a snapshot: all messages of a full node, and some more for the rest.
const MAX_SNAPSHOT_FRAMES: usize = 3_000;

/// Maximum number of reports held for a peer: one for each topic, including private ones.
const MAX_HELD_REPORTS: usize = 200;

/// The state of a node at its last check.
#[derive(Debug, Default)]
pub(super) struct LastCheck {
    applied: Position,
    acknowledged: Acknowledged,
    logs: BTreeMap<TopicName, CheckedLog>,
}

/// When each session joined each topic, and what it has acknowledged there.
type Acknowledged = BTreeMap<(SessionId, TopicName), (Stamp, Position)>;

/// The messages of a topic, and the end of its log, which shows whether they have changed.
#[derive(Debug, Default)]
struct CheckedLog {
    end: Cursor,
    ids: Vec<MessageId>,
}

impl World {
    /// Checks everything that must always hold for one node.
    pub(super) fn check_node(&mut self, node: usize) -> Checked {
        let last_check = std::mem::take(&mut self.nodes[node].last_check);
        let (applied, last_check) = (last_check.applied.clone(), last_check);
        self.check_applied_goes_forward(node, &applied)?;
        let acknowledged = self.check_acknowledged(node, &last_check.acknowledged)?;
        let logs = self.check_trimmed(node, last_check.logs)?;
        self.check_memory(node)?;
        self.check_accounts(node)?;
        self.check_home(node)?;
        self.note_forks(node);
        let applied = self.core(node).replica().applied().clone();
        self.nodes[node].last_check = LastCheck { applied, acknowledged, logs };
        Ok(())
    }

    /// Checks rule S6: what a node has applied never goes back, except for dead nodes that it forgets.
    fn check_applied_goes_forward(&self, node: usize, before: &Position) -> Checked {
        let applied = self.core(node).replica().applied();
        for (origin, next) in before.iter() {
            let is_forgotten = applied.get(origin) == exosphere::id::Seq::FIRST
                && self
                    .index_of(origin)
                    .is_some_and(|other| !self.is_alive(other) || !self.views[&(node, other)].live);
            if applied.get(origin) < next && !is_forgotten {
                let text = format!("n{node} had {} and has {}", brief(before), brief(applied));
                return violated("S6 forward", text);
            }
        }
        Ok(())
    }

    /// Checks the rules S4 and S6: acknowledged positions do not go back, and the client has received the
    /// messages or a gap.
    fn check_acknowledged(
        &self,
        node: usize,
        before: &Acknowledged,
    ) -> Result<Acknowledged, super::Violation> {
        let mut now = BTreeMap::new();
        let nothing = Position::new();
        for (_, topic) in self.core(node).replica().topics().iter() {
            for (&session, member) in topic.members.iter() {
                let key = (session, topic.name.clone());
                let new = &member.acknowledged;
                let old = match before.get(&key) {
                    // The session left and has joined again, so its position starts again.
                    Some((stamp, old)) if *stamp != member.stamp && !new.includes(old) => &nothing,
                    Some((_, old)) => old,
                    None => &nothing,
                };
                if old != new {
                    self.check_acknowledgement(node, &key, old, new)?;
                }
                now.insert(key, (member.stamp, new.clone()));
            }
        }
        Ok(now)
    }

    fn check_acknowledgement(
        &self,
        node: usize,
        (session, topic): &(SessionId, TopicName),
        old: &Position,
        new: &Position,
    ) -> Checked {
        let who = || format!("n{node} of session {} in {topic}", short(*session));
        let applied = self.core(node).replica().applied();
        for (origin, next) in old.iter() {
            let is_forgotten = applied.get(origin) == exosphere::id::Seq::FIRST;
            if new.get(origin) < next && !is_forgotten {
                let text = format!("{}: from {} to {}", who(), brief(old), brief(new));
                return violated("S6 forward", text);
            }
        }
        for (origin, next) in new.iter() {
            for (id, published) in self.truth.range(origin, old.get(origin), next) {
                let promise = published.promises.iter().find(|p| p.session == *session);
                if published.topic == *topic
                    && promise.is_some_and(|promise| self.truth.is_due(id, promise))
                    && !self.truth.has(*session, id)
                {
                    let text = format!("{} counts {id} as received, by {}", who(), brief(new));
                    return violated("S4 acknowledged", text);
                }
            }
        }
        Ok(())
    }

    /// Checks rule S5: when a message is dropped, every recipient has it, or will receive a gap.
    fn check_trimmed(
        &self,
        node: usize,
        mut before: BTreeMap<TopicName, CheckedLog>,
    ) -> Result<BTreeMap<TopicName, CheckedLog>, super::Violation> {
        let mut now = BTreeMap::new();
        for (_, topic) in self.core(node).replica().topics().iter() {
            let mut last_check = before.remove(&topic.name).unwrap_or_default();
            if (last_check.end, last_check.ids.len()) != (topic.log.end(), topic.log.len()) {
                let ids: Vec<_> = topic.log.iter().map(|entry| entry.id()).collect();
                let left: BTreeSet<_> = ids.iter().collect();
                for &id in last_check.ids.iter().filter(|id| !left.contains(id)) {
                    self.check_drop(node, id, Some(&topic.log))?;
                }
                last_check = CheckedLog { end: topic.log.end(), ids };
            }
            now.insert(topic.name.clone(), last_check);
        }
        for id in before.into_values().flat_map(|last_check| last_check.ids) {
            self.check_drop(node, id, None)?;
        }
        Ok(now)
    }

    fn check_drop(&self, node: usize, id: MessageId, log: Option<&TopicLog>) -> Checked {
        let Fate::Ended { ending, .. } = self.core(node).view().fate(id) else {
            return violated("S12 accounted", format!("n{node} has no ending for {id}"));
        };
        if ending != Ending::Acknowledged && log.is_none_or(|log| log.lost().covers(id)) {
            return Ok(());
        }
        let known = self.core(node).replica().known();
        let Some(published) = self.truth.published.get(&id) else {
            return violated("S7 names", format!("n{node} had {id}, which nobody published"));
        };
        for promise in &published.promises {
            if known.covers(promise.by)
                && self.truth.is_due(id, promise)
                && !self.truth.has(promise.session, id)
            {
                let (topic, session) = (&published.topic, short(promise.session));
                let text = format!("n{node}: {id} of {topic}, {session} lacks it: {ending:?}");
                return violated("S5 trimmed", text);
            }
        }
        Ok(())
    }

    /// Checks rule S10: every queue, log and map keeps to its limit.
    fn check_memory(&self, node: usize) -> Checked {
        let core = self.core(node);
        let limits = &self.faults.limits;
        for (_, topic) in core.replica().topics().iter() {
            let (messages, bytes) = (topic.log.len(), topic.log.bytes());
            if messages > limits.log.messages.get() || bytes > limits.log.bytes.get() {
                let text =
                    format!("n{node} keeps {messages} messages, {bytes} B of {}", topic.name);
                return violated("S10 memory", text);
            }
        }
        let usage = core.view().usage();
        let holds = usage.tail_ops <= limits.tail.ops.get()
            && usage.requests <= MAX_REQUESTS
            && usage.snapshot_frames <= MAX_SNAPSHOT_FRAMES
            && usage.arriving_parts <= MAX_SNAPSHOT_FRAMES
            && usage.held_reports <= MAX_HELD_REPORTS;
        match holds {
            true => Ok(()),
            false => violated("S10 memory", format!("n{node} holds {usage:?}")),
        }
    }

    /// Checks rule S12: every stored message is either kept, or was counted as ended once.
    fn check_accounts(&self, node: usize) -> Checked {
        let core = self.core(node);
        let (mut kept, mut bytes) = ((0, 0), 0);
        for (_, topic) in core.replica().topics().iter() {
            let accounting = topic.log.accounting();
            if accounting.unaccounted() > 0 {
                let text = format!("n{node} in {}: {accounting:?}", topic.name);
                return violated("S12 accounted", text);
            }
            kept.0 += accounting.stored.pending;
            kept.1 += accounting.published.pending;
            bytes += topic.log.bytes();
        }
        let (accounting, usage) = (core.accounting(), core.view().usage());
        let told = (accounting.stored.pending, accounting.published.pending);
        match accounting.unaccounted() == 0 && told == kept && usage.log_bytes == bytes {
            true => Ok(()),
            false => {
                let text = format!("n{node} keeps {kept:?}, {bytes} B: {accounting:?}, {usage:?}");
                violated("S12 accounted", text)
            }
        }
    }

    /// Checks rule S8: the node that has a session's attachment owns the session.
    fn check_home(&self, node: usize) -> Checked {
        let core = self.core(node);
        let is_home = |core: &Core, session| {
            let known = core.replica().session(session);
            known.is_some_and(|known| known.claim.node == core.id())
        };
        for connection in self.connections.iter().filter(|c| c.node == node && c.server_open) {
            let session = connection.session;
            if core.attachment_of(session) == Some(connection.key) && !is_home(core, session) {
                let text = format!("n{node} has an attachment of {session}, but does not own it");
                return violated("S8 one home", text);
            }
        }
        Ok(())
    }

    /// Checks rule S8: a connection is superseded only if its client has left it, or another client has its session.
    pub(super) fn check_superseded(&self, connection: usize) -> Checked {
        let state = &self.connections[connection];
        let is_current = self.clients[state.client].connection == Some(connection);
        let is_other =
            |other: &Connection| other.session == state.session && other.client != state.client;
        if is_current && !self.connections.iter().any(is_other) {
            let text = format!(
                "n{} supersedes the only connection of {}",
                state.node,
                short(state.session)
            );
            return violated("S8 one home", text);
        }
        Ok(())
    }
}
