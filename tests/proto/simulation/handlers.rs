//! Simulated handlers. Each node passes the pushes of a session to the session's handler, one at a time. A
//! handler publishes some messages, with pauses, and its node may die between any two of them.

use std::cmp::Ordering;

use exosphere::{
    Message,
    id::{Cause, Epoch, MessageId, PushKey, SessionId},
    proto::Recipients,
};

use super::{
    Checked,
    pushed::{Begun, Pushes},
    violated,
    world::{Happening, World, short},
};

/// The work of a session's handler on one node, and its progress.
#[derive(Debug, Default)]
pub(super) struct Desk {
    /// How many pushes wait for the handler, including the current one.
    waiting: usize,
    /// The push that it handles, and its next step.
    step: Option<(PushKey, u32)>,
}

impl World {
    /// Queues a push for a node's handler.
    pub(super) fn queue_push(&mut self, node: usize, session: SessionId) {
        let desk = self.nodes[node].desks.entry(session).or_default();
        desk.waiting += 1;
        if desk.waiting == 1 {
            self.plan_handling(node, session);
        }
    }

    /// Makes a handler take its next step.
    pub(super) fn handle(&mut self, node: usize, session: SessionId) -> Checked {
        if !self.is_alive(node) {
            return Ok(());
        }
        let Some(desk) = self.nodes[node].desks.get(&session) else {
            return Ok(());
        };
        let next = match desk.step.clone() {
            None => self.begin(node, session)?.map(|key| (key, 0)),
            Some((key, index)) => {
                let effects = Pushes::effects_of(self.ghost.pushes.number_of(session, &key));
                match index.cmp(&effects) {
                    Ordering::Less => self.publish_effect(node, session, &key, index)?,
                    Ordering::Equal => self.reply(node, session, &key, index)?,
                    Ordering::Greater => self.finish(node, session, &key)?,
                }
                (index <= effects).then_some((key, index + 1))
            }
        };
        let desk = self.nodes[node].desks.entry(session).or_default();
        desk.waiting -= usize::from(next.is_none());
        desk.step = next;
        match desk.waiting == 0 {
            true => drop(self.nodes[node].desks.remove(&session)),
            false => self.plan_handling(node, session),
        }
        self.after(node)
    }

    fn plan_handling(&mut self, node: usize, session: SessionId) {
        let is_slow = self.chaos && self.dice.chance(self.faults.slow_handler);
        let slowest = if is_slow { 4_000 } else { 30 };
        self.plan_within(slowest, Happening::Handle { node, session });
    }

    /// Passes the next push to a handler, if there is one.
    fn begin(
        &mut self,
        node: usize,
        session: SessionId,
    ) -> Result<Option<PushKey>, super::Violation> {
        let now = self.instant();
        let Some((key, message)) = self.core_mut(node).begin_push(session, now) else {
            return Ok(None);
        };
        self.seen.handled += 1;
        self.say(|| format!("n{node} starts the handler of {key} of {}", short(session)));
        let text = |what: &str| format!("n{node} handles {key} of {}, {what}", short(session));
        let known = self.core(node).replica().known().clone();
        let (is_split, pushes) = (self.ghost.split, &self.ghost.pushes);
        let Some(pushed) = pushes.all.get(&(session, key.clone())) else {
            violated("S7 names", text("which nobody pushed"))?;
            return Ok(None);
        };
        if pushed.message != message {
            violated("S7 names", text("which is another message"))?;
        }
        // An operation does not count if it depends on one that a node stopped waiting for. This holds on
        // that node, and on nodes that learned the operation from it.
        let counts = |id: &MessageId| known.covers(*id) && !self.ghost.doubted.contains(id);
        if pushed.finished.iter().any(counts) {
            violated("S2 once", text("which it knows to be handled"))?;
        }
        // Other nodes consider a node dead after its goodbye, so their handlers may already have the push.
        let is_split = is_split || self.nodes[node].leaving;
        let begun = self.begun(node, session);
        for &Begun { node: other, epoch, ref strangers } in &pushed.begun {
            let is_there = self.is_alive(other) && !self.nodes[other].leaving;
            // Two nodes that have only just met may both adopt a session. Both then pass its open pushes to
            // their handlers, for as long as the handlers run.
            let both_adopted = epoch == begun.epoch && strangers.contains(&node);
            // So may two nodes that take it over at once from a node that has died.
            let are_rivals = both_adopted || self.ghost.orphans.contains(&session);
            let is_known = !begun.strangers.contains(&other) && !are_rivals;
            let is_handed_over = !self.ghost.timed_out.contains(&session);
            if other == node || (is_there && is_known && is_handed_over && !is_split) {
                violated("S2 once", text(&format!("as does n{other}, which is still alive")))?;
            }
            self.seen.handled_again += 1;
        }
        if let Some(pushed) = self.ghost.pushes.get_mut(session, &key) {
            pushed.begun.push(begun);
        }
        Ok(Some(key))
    }

    /// Records the sessions that a node leaves behind.
    pub(super) fn note_orphans(&mut self, node: usize) {
        let Some(gone) = self.nodes[node].core.as_ref().map(|core| core.id()) else { return };
        let sessions = self.alive().into_iter().flat_map(|it| self.core(it).replica().sessions());
        let own: Vec<_> = sessions.filter(|it| it.claim.node == gone).map(|it| it.id).collect();
        self.ghost.orphans.extend(own);
    }

    fn begun(&self, node: usize, session: SessionId) -> Begun {
        let known = self.core(node).replica().session(session);
        let epoch = known.map_or_else(Epoch::default, |known| known.claim.epoch);
        let is_known = |other| self.has_been_live(node, other) && self.has_been_live(other, node);
        let others = (0..self.nodes.len()).filter(|&other| other != node);
        Begun { node, epoch, strangers: others.filter(|&other| !is_known(other)).collect() }
    }

    /// Publishes a message of a handler because of a push.
    fn publish_effect(
        &mut self,
        node: usize,
        session: SessionId,
        key: &PushKey,
        index: u32,
    ) -> Checked {
        let run = self.ghost.pushes.all[&(session, key.clone())].run;
        let topic = self.topics[(run % 3) as usize].clone();
        let cause = Cause::new(session, key.clone(), index);
        self.check_handled_in_order(node, &cause)?;
        let message = Message::text(format!("{key} led to {index}"));
        let known = self.core(node).replica().known().clone();
        let (own, next) = (self.core(node).id(), self.core(node).replica().applied());
        let fresh = MessageId::new(own, next.get(own));
        let is_open = self
            .core(node)
            .replica()
            .inbox(session)
            .is_some_and(|inbox| inbox.open().any(|push| push.key == *key));
        let to = Recipients::Everyone;
        let promises = self.ghost.promises(&topic, &to, &known);
        let (given, now) = (Some(cause.clone()), self.instant());
        let core = self.core_mut(node);
        let published = core.publish_because(&topic, to.clone(), message.clone(), given, now);
        let id = published.expect("the message is small and has few recipients");
        let knew = self.ghost.pushes.knows_effect(&cause, &known);
        if id.origin == own && id.seq >= fresh.seq {
            self.say(|| format!("n{node} publishes {id} in {topic} because of {key}, {index}"));
            if knew && is_open {
                let text = format!("n{node} publishes {id} again for {key}, {index}");
                return violated("S2 once", text);
            }
            self.seen.published += 1;
            self.ghost.effect(id, cause, topic, (message, promises, known));
        } else if !knew {
            return violated("S7 names", format!("n{node} takes {id} for {key}, {index}"));
        }
        Ok(())
    }

    /// Checks rule S3: the earlier pushes of a client were handled first, as far as the node knows.
    fn check_handled_in_order(&self, node: usize, cause: &Cause) -> Checked {
        if self.ghost.split || self.ghost.bereft || self.ghost.hurried.contains(&cause.session) {
            return Ok(());
        }
        let known = self.core(node).replica().known();
        let pushes = &self.ghost.pushes;
        let (session, key) = (cause.session, &cause.key);
        let this = &pushes.all[&(session, key.clone())];
        for (&number, earlier) in pushes.runs[&(session, this.run)].range(..this.number) {
            let was_accepted = !pushes.all[&(session, earlier.clone())].accepted.is_empty();
            let is_done = (0..Pushes::effects_of(number)).all(|index| {
                pushes.knows_effect(&Cause::new(session, earlier.clone(), index), known)
            });
            if was_accepted && !is_done {
                let text = format!("n{node} handles {key} of {} before {earlier}", short(session));
                return violated("S3 order", text);
            }
        }
        Ok(())
    }

    /// Sends a handler's answer to the client that pushed.
    fn reply(&mut self, node: usize, session: SessionId, key: &PushKey, index: u32) -> Checked {
        let Some(claim) = self.core(node).replica().session(session).map(|known| known.claim)
        else {
            return Ok(());
        };
        let known = self.core(node).replica().known().clone();
        let (own, next) = (self.core(node).id(), self.core(node).replica().applied());
        let fresh = MessageId::new(own, next.get(own));
        let message = Message::text(format!("{key} is done"));
        let cause = Cause::new(session, key.clone(), index);
        let (given, now) = (Some(cause.clone()), self.instant());
        let sent = self.core_mut(node).send(session, message.clone(), given, now);
        let id = sent.expect("the session exists");
        if id.origin == own && id.seq >= fresh.seq {
            self.seen.published += 1;
            let topic = exosphere::id::TopicName::private(session);
            let promises = vec![super::ghost::Ghost::private_promise(session, claim)];
            self.ghost.effect(id, cause, topic, (message, promises, known));
        }
        Ok(())
    }

    /// Makes a handler return.
    fn finish(&mut self, node: usize, session: SessionId, key: &PushKey) -> Checked {
        let now = self.instant();
        let (own, next) = (self.core(node).id(), self.core(node).replica().applied());
        let fresh = MessageId::new(own, next.get(own));
        let is_open = self
            .core(node)
            .replica()
            .inbox(session)
            .is_some_and(|inbox| inbox.open().any(|push| push.key == *key));
        self.core_mut(node).finish_push(session, key, now);
        self.say(|| format!("n{node}'s handler of {key} of {} returns", short(session)));
        if is_open && let Some(pushed) = self.ghost.pushes.get_mut(session, key) {
            pushed.finished.push(fresh);
        }
        Ok(())
    }

    /// Checks rule S1: the death of a node loses no acknowledged push, unless as many nodes have died as
    /// had stored the push.
    pub(super) fn check_deaths(&mut self, node: usize, core: &exosphere::proto::Core) -> Checked {
        let now = self.instant();
        let alive = self.alive();
        let mut fallen = Vec::new();
        for ((session, key), pushed) in &self.ghost.pushes.all {
            let has = |core: &exosphere::proto::Core| {
                core.replica().inbox(*session).is_some_and(|inbox| inbox.has(key, now))
            };
            let is_due = pushed.copies.is_some() && !pushed.lost;
            if is_due && !self.ghost.closed.contains(session) && has(core) {
                let is_last = !alive.iter().any(|&other| has(self.core(other)));
                fallen.push(((*session, key.clone()), is_last));
            }
        }
        for ((session, key), is_last) in fallen {
            let Some(pushed) = self.ghost.pushes.get_mut(session, &key) else { continue };
            pushed.died += 1;
            pushed.lost = is_last;
            if is_last && pushed.died < pushed.copies.unwrap_or(0) {
                let text = format!("{key} of {} died with n{node}: {pushed:?}", short(session));
                return violated("S1 kept", text);
            }
        }
        Ok(())
    }

    /// Checks the rules S1 and L1: every push of a connected client is acknowledged, and every acknowledged
    /// push is handled once, as all nodes agree.
    pub(super) fn check_pushes(&self) -> Checked {
        for client in &self.clients {
            if let Some(key) = client.run.unacknowledged().next() {
                return violated("L1 acknowledged", format!("{key} is not acknowledged"));
            }
        }
        let now = self.instant();
        let alive = self.alive();
        for &node in &alive {
            for session in self.core(node).replica().sessions() {
                let inbox = self.core(node).replica().inbox(session.id);
                if let Some(open) = inbox.and_then(|inbox| inbox.open().next()) {
                    let who = short(session.id);
                    let text = format!("n{node} has {} of {who} still open: {open:?}", open.key);
                    return violated("L1 handled", text);
                }
            }
        }
        for ((session, key), pushed) in &self.ghost.pushes.all {
            let inboxes = alive.iter().filter_map(|&n| self.core(n).replica().inbox(*session));
            let mut has = inboxes.map(|inbox| inbox.has(key, now));
            let first = has.next();
            if has.any(|has| Some(has) != first) {
                return violated("L4 equal", format!("some lack {key} of {}", short(*session)));
            }
            self.check_push_handled(*session, key, pushed)?;
        }
        Ok(())
    }

    fn check_push_handled(
        &self,
        session: SessionId,
        key: &PushKey,
        pushed: &super::pushed::Pushed,
    ) -> Checked {
        // A session that was on several nodes may have been closed by a node that did not know of the
        // others.
        let mut homes = self.connections.iter().filter(|c| c.session == session).map(|c| c.node);
        let first = homes.next();
        let is_sure = !self.ghost.split && !self.ghost.bereft && homes.all(|n| Some(n) == first);
        let is_over = self.ghost.cut_off.contains(&session)
            || (self.ghost.closed.contains(&session) && !is_sure);
        if pushed.copies.is_none() || pushed.lost || is_over {
            return Ok(());
        }
        let text = |what: &str| format!("{key} of {}: {what}: {pushed:?}", short(session));
        if pushed.finished.is_empty() {
            return violated("S1 kept", text("never handled"));
        }
        for index in 0..Pushes::effects_of(pushed.number) {
            let cause = Cause::new(session, key.clone(), index);
            let effects = self.ghost.pushes.effects.get(&cause);
            // Messages on their way when their node died may have arrived after all.
            let has_come =
                |id| self.alive().iter().any(|&n| self.core(n).replica().known().covers(id));
            let is_left = |id: &MessageId| !self.ghost.has_perished(*id) || has_come(*id);
            if !effects.is_some_and(|effects| effects.iter().any(is_left)) {
                return violated("S1 kept", text(&format!("effect {index} is gone")));
            }
        }
        Ok(())
    }
}
