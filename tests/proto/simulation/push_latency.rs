//! Rule S16: while the live nodes are linked, a connected client's next push is acknowledged and begins within 5 s,
//! however often the client moves.

use exosphere::{
    id::PushKey,
    proto::{Impediment, Inbox},
};

use super::{
    Checked,
    clients::Connection,
    links::Wire,
    violated,
    world::{Micros, SECOND, World, short},
};
use crate::excuses::Excuse;

const SOON: Micros = 5 * SECOND;

/// How long clients go on pushing and moving once the faults have stopped and the nodes are linked.
const TRAFFIC_FOR: Micros = SOON + SECOND;

/// Timeout for the nodes to find each other after the faults.
const LINKED_WITHIN: Micros = 30 * SECOND;

/// The pushes of one client that wait to be acknowledged and to begin, and since when.
#[derive(Debug, Default)]
pub(super) struct PendingPushes([Option<(PushKey, Micros)>; 2]);

impl World {
    /// Lets clients push and move without faults, for long enough that a wait shows.
    pub(super) fn keep_traffic_flowing(&mut self) -> Checked {
        let is_damaged = |(&(a, b), wire): (_, &Wire)| wire.has_lost_part && self.is_sound(a, b);
        if self.wires.iter().any(is_damaged) {
            return Ok(());
        }
        self.traffic = true;
        let latest = self.now + LINKED_WITHIN;
        while !self.is_whole() && self.now < latest {
            self.run_until(self.now + SECOND / 4)?;
        }
        self.run_until(self.now + TRAFFIC_FOR)?;
        self.traffic = false;
        Ok(())
    }

    pub(super) fn check_push_latency(&mut self) -> Checked {
        let is_whole = self.is_whole();
        for client in 0..self.clients.len() {
            let next = if is_whole { self.next_pushes(client) } else { [None, None] };
            for (at, (key, step)) in next.into_iter().zip(["be acknowledged", "begin"]).enumerate()
            {
                let waiting = &mut self.clients[client].waiting.0[at];
                let Some(key) = key else {
                    *waiting = None;
                    continue;
                };
                waiting.take_if(|(before, _)| *before != key);
                let waited = self.now - waiting.get_or_insert((key.clone(), self.now)).1;
                if waited > SOON && at == 1 && self.try_excuse_hold(client, &key) {
                    self.clients[client].waiting.0[at] = None;
                    continue;
                }
                self.seen.longest_wait_ms = self.seen.longest_wait_ms.max(waited / 1_000);
                if waited > SOON {
                    let session = self.clients[client].session.map(short).unwrap_or_default();
                    return violated(
                        "S16 soon",
                        format!("{key} of {session} waits for 5 s to {step}"),
                    );
                }
            }
        }
        Ok(())
    }

    /// Returns whether a push waits for the members of an old store, because a node that has died since has accepted it,
    /// or may have accepted an earlier one.
    fn try_excuse_hold(&mut self, client: usize, key: &PushKey) -> bool {
        let Some(connection) = self.clients[client].connection else { return false };
        let Connection { node, session, .. } = self.connections[connection];
        let accepted = &self.truth.pushes.all[&(session, key.clone())].accepted;
        let is_inherited =
            accepted.iter().any(|id| self.index_of(id.origin).is_some_and(|by| self.is_gone(by)));
        let core = self.core(node);
        let lacks_earlier = core.replica().inbox(session).is_some_and(|it| it.lacks_before(key));
        let is_held =
            core.impediments().contains(Impediment::OldStore) && (is_inherited || lacks_earlier);
        let pushed = self.truth.pushes.get_mut(session, key).expect("it was pushed");
        if is_held && !std::mem::replace(&mut pushed.was_held, true) {
            self.seen.excused_waits.cover(Excuse::OldStore);
        }
        is_held
    }

    /// Returns the pushes of a connected client that are to be acknowledged and to begin next, unless their handlers are busy.
    fn next_pushes(&self, client: usize) -> [Option<PushKey>; 2] {
        let Some(connection) = self.clients[client].connection else { return [None, None] };
        let (node, session) =
            (self.connections[connection].node, self.connections[connection].session);
        if !self.is_alive(node) || self.is_shared(session) {
            return [None, None];
        }
        let handlers = self.nodes.iter().flat_map(|node| &node.handlers);
        let busy = handlers.filter(|((of, _), handler)| *of == session && handler.is_busy());
        let busy = Vec::from_iter(busy.map(|((_, queue), _)| *queue));
        let is_free =
            |key: &PushKey| !busy.contains(&self.truth.pushes.all[&(session, key.clone())].queue);
        let open = self.core(node).replica().inbox(session).into_iter().flat_map(Inbox::open);
        [
            self.clients[client].run.unacknowledged().next().filter(|_| busy.is_empty()).cloned(),
            open.map(|push| push.key.clone()).find(is_free),
        ]
    }

    /// Returns whether all nodes know which of them live, and those are linked by links that work.
    fn is_whole(&self) -> bool {
        let loses_frames =
            self.chaos && self.faults.drop + self.faults.reorder + self.faults.delay > 0;
        let is_linked = |a: usize, b: usize| {
            let wire = &self.wires[&(a, b)];
            let works = wire.up && wire.slow_until <= self.now && !wire.has_lost_part;
            works && self.is_sound(a, b) && !self.is_suspected(a, b)
        };
        let is_right = |a: usize, b: usize| {
            self.views[&(a, b)].live == self.is_alive(b) && (!self.is_alive(b) || is_linked(a, b))
        };
        !loses_frames
            && self.alive().into_iter().all(|a| {
                self.is_awake(a)
                    && !self.nodes[a].leaving
                    && (0..self.nodes.len()).all(|b| a == b || is_right(a, b))
            })
    }
}
