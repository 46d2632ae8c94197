//! Simulated handlers. Each node passes the pushes of each queue of a session to a handler, one at a time. A
//! handler publishes some messages, with pauses, and its node may die between any two of them.

use std::cmp::Ordering;

use exosphere::{
    Message,
    id::{Cause, MessageId, PushKey, Seq, SessionId},
    proto::{Position, PushQueue, Recipients},
};

use super::{
    Checked,
    push_records::{PushRecord, Pushes},
    safety::excuse_for_losing,
    violated,
    world::{PlannedEvent, World, short},
};
use crate::excuses::{Excuse, ExcuseCounts};

/// The work of a queue's handler on one node, and its progress.
#[derive(Debug, Default)]
pub(super) struct HandlerState {
    /// How many pushes wait for the handler, including the current one.
    waiting: usize,
    /// The push that it handles, and its next step.
    step: Option<(PushKey, u32)>,
    /// True if its next step takes long.
    is_slow: bool,
}

impl HandlerState {
    /// Returns whether the handler itself is the reason why the next push waits.
    pub(super) fn is_busy(&self) -> bool {
        self.step.is_some() || self.is_slow
    }
}

impl World {
    /// Queues a push for a node's handler.
    pub(super) fn queue_push(&mut self, node: usize, session: SessionId, queue: PushQueue) {
        let handler = self.nodes[node].handlers.entry((session, queue)).or_default();
        if handler.waiting == 0 {
            handler.waiting = 1;
            self.plan_handling(node, session, queue);
        } else if queue == PushQueue::Session {
            handler.waiting += 1; // The queue of a channel is reported again after each push.
        }
    }

    /// Makes a handler take its next step.
    pub(super) fn handle(&mut self, node: usize, session: SessionId, queue: PushQueue) -> Checked {
        if !self.is_alive(node) {
            return Ok(());
        }
        let Some(handler) = self.nodes[node].handlers.get(&(session, queue)) else {
            return Ok(());
        };
        let next = match handler.step.clone() {
            None if self.is_gone(node) => None, // It has said goodbye.
            None => self.begin(node, session, queue)?.map(|key| (key, 0)),
            Some((key, index)) => {
                let effects = Pushes::effects_of(self.truth.pushes.number_of(session, &key));
                let mut goes_on = index <= effects;
                match index.cmp(&effects) {
                    Ordering::Less => {
                        goes_on = self.try_publish_effect(node, session, &key, index)?
                    }
                    Ordering::Equal => self.reply(node, session, &key, index)?,
                    Ordering::Greater => self.finish(node, session, &key)?,
                }
                goes_on.then_some((key, index + 1))
            }
        };
        let handler = self.nodes[node].handlers.entry((session, queue)).or_default();
        handler.waiting -= usize::from(next.is_none());
        handler.step = next;
        match handler.waiting == 0 {
            true => drop(self.nodes[node].handlers.remove(&(session, queue))),
            false => self.plan_handling(node, session, queue),
        }
        self.after(node)
    }

    fn plan_handling(&mut self, node: usize, session: SessionId, queue: PushQueue) {
        let is_slow = self.chaos && self.dice.chance(self.faults.slow_handler);
        self.nodes[node].handlers.entry((session, queue)).or_default().is_slow = is_slow;
        let slowest = if is_slow { 4_000 } else { 30 };
        self.plan_within(slowest, PlannedEvent::Handle { node, session, queue });
    }

    /// Passes the next push to a handler, if there is one.
    fn begin(
        &mut self,
        node: usize,
        session: SessionId,
        queue: PushQueue,
    ) -> Result<Option<PushKey>, super::Violation> {
        let now = self.instant();
        let Some((key, message)) = self.core_mut(node).begin_push_in(session, queue, now) else {
            return Ok(None);
        };
        self.check_work(node, true)?;
        self.seen.handled += 1;
        self.seen.calls += u64::from(queue != PushQueue::Session);
        self.say(|| format!("n{node} starts the handler of {key} of {}", short(session)));
        let text = |what: &str| format!("n{node} handles {key} of {}, {what}", short(session));
        let Some(pushed) = self.truth.pushes.all.get(&(session, key.clone())) else {
            violated("S7 names", text("which nobody pushed"))?;
            return Ok(None);
        };
        if pushed.message != message || pushed.queue != queue {
            violated("S7 names", text("which is another message"))?;
        }
        let mut excused = pushed.is_resigned.then_some(Excuse::NodeStopped);
        for &other in &pushed.begun {
            excused = self.excuse_for_repeating(node, other, session, pushed);
            if excused.is_none() {
                violated("S2 once", text(&format!("after n{other}: {pushed:?}")))?;
            }
        }
        if let Some(excuse) = excused {
            self.seen.handled_again += 1;
            self.seen.excused_repeats.cover(excuse);
        }
        self.check_handled_in_order(node, session, &key)?;
        if let Some(pushed) = self.truth.pushes.get_mut(session, &key) {
            pushed.begun.push(node);
        }
        Ok(Some(key))
    }

    /// Returns why `node` may begin a push that `other` has begun before, if there is a reason.
    fn excuse_for_repeating(
        &self,
        node: usize,
        other: usize,
        session: SessionId,
        pushed: &PushRecord,
    ) -> Option<Excuse> {
        let mut ends = pushed.finished.iter().zip(&pushed.finished_knowing);
        let Some((&end, knew)) = ends.find(|(id, _)| id.origin == self.nodes[other].id) else {
            if self.is_gone(other) {
                return Some(Excuse::NodeDied);
            }
            return (other != node && self.is_forked(session, other)).then_some(Excuse::Fork);
        };
        if self.rests_on_lost_operations(node, knew) {
            return Some(Excuse::NodeDied);
        }
        let core = self.core(node);
        let is_known = core.replica().known().covers(end) && core.doubted().all(|id| id != end);
        self.excuse_for_lacking(node, session, end).filter(|_| !is_known)
    }

    /// Returns whether a handler that `knew` this much may have relied on a message that has died with its node.
    fn rests_on_lost_operations(&self, node: usize, knew: &Position) -> bool {
        knew.iter().any(|(origin, next)| {
            let last = MessageId::new(origin, Seq::new(next.get() - 1));
            !self.core(node).replica().known().covers(last)
                && self.has_died_with_its_node(node, last)
        })
    }

    /// Publishes a message of a handler because of a push. If its node has stopped, gives the run up and returns false.
    fn try_publish_effect(
        &mut self,
        node: usize,
        session: SessionId,
        key: &PushKey,
        index: u32,
    ) -> Checked<bool> {
        let run = self.truth.pushes.all[&(session, key.clone())].run;
        let topic = self.topics[(run % 3) as usize].clone();
        let cause = Cause::new(session, key.clone(), index);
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
        let promises = self.truth.promises(&topic, &to, &known);
        let (given, now) = (Some(cause.clone()), self.instant());
        let core = self.core_mut(node);
        let published = core.publish_because(&topic, to.clone(), message.clone(), given, now);
        let Some(id) = self.unless_stopped(node, published)? else {
            self.resign(node, session, key);
            return Ok(false);
        };
        let knew = self.truth.pushes.knows_effect(&cause, &known);
        if id.origin == own && id.seq >= fresh.seq {
            self.say(|| format!("n{node} publishes {id} in {topic} because of {key}, {index}"));
            if knew && is_open {
                let text = format!("n{node} publishes {id} again for {key}, {index}");
                violated("S2 once", text)?;
            }
            self.seen.published += 1;
            self.truth.effect(id, cause, topic, (message, promises, known));
        } else if !knew {
            violated("S7 names", format!("n{node} takes {id} for {key}, {index}"))?;
        }
        Ok(true)
    }

    /// Gives up a run whose node has stopped, so that its push begins again.
    fn resign(&mut self, node: usize, session: SessionId, key: &PushKey) {
        self.say(|| format!("n{node} gives up {key} of {}", short(session)));
        let now = self.instant();
        let pushed = self.truth.pushes.get_mut(session, key).expect("it has begun");
        pushed.begun.retain(|&other| other != node);
        pushed.is_resigned = true;
        let queue = pushed.queue;
        self.core_mut(node).resign_push(session, key, now);
        self.core_mut(node).continue_queue(session, queue);
    }

    /// Returns whether no handler will get a push any more, because a node that had it has closed its session.
    fn has_ended_with_its_session(&self, session: SessionId, key: &PushKey, id: MessageId) -> bool {
        let replicas = || self.alive().into_iter().map(|node| self.core(node).replica());
        let mut open =
            replicas().filter_map(|replica| replica.inbox(session)).flat_map(|inbox| inbox.open());
        replicas().any(|replica| replica.closed(session).is_some() && replica.known().covers(id))
            && open.all(|push| push.key != *key)
    }

    /// Checks rule S3: a push begins after the earlier pushes of its client and queue are handled.
    ///
    /// A lost push is counted as a loss. It is out of order only if it turns up after all.
    fn check_handled_in_order(
        &mut self,
        node: usize,
        session: SessionId,
        key: &PushKey,
    ) -> Checked {
        let (now, pushes) = (self.instant(), &self.truth.pushes);
        let Some(inbox) = self.core(node).replica().inbox(session) else { return Ok(()) };
        let this = &pushes.all[&(session, key.clone())];
        let mut counted = this.lost.then_some(Excuse::NodeDied);
        for (_, earlier) in pushes.runs[&(session, this.run)].range(..this.number) {
            let is_open = inbox.open().any(|push| push.key == *earlier);
            if inbox.has(earlier, now) && !is_open {
                continue;
            }
            let overtaken = &pushes.all[&(session, earlier.clone())];
            if overtaken.queue != this.queue {
                continue;
            }
            for &id in &overtaken.accepted {
                if self.has_ended_with_its_session(session, earlier, id) {
                    continue;
                }
                // Pushes without numbers keep the order in which they were accepted.
                let overtook = this.overtook.filter(|_| matches!(key, PushKey::Named(_)));
                let excused = self.excuse_for_lacking(node, session, id).or(overtook);
                if excused.is_none() {
                    let text =
                        format!("n{node} handles {key} of {} before {earlier}", short(session));
                    return violated("S3 order", text);
                }
                if overtaken.was_only_on_disk && !overtaken.lost {
                    counted = Some(Excuse::OldStore);
                } else if !overtaken.lost {
                    counted = excused;
                }
            }
        }
        if let Some(excuse) = counted {
            self.seen.excused_reorderings.cover(excuse);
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
            let promises = vec![super::ground_truth::GroundTruth::private_promise(session, claim)];
            self.truth.effect(id, cause, topic, (message, promises, known));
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
        let knew = self.core(node).replica().known().clone();
        let queue = self.truth.pushes.all[&(session, key.clone())].queue;
        self.core_mut(node).finish_push(session, key, now);
        self.core_mut(node).continue_queue(session, queue);
        self.say(|| format!("n{node}'s handler of {key} of {} returns", short(session)));
        if is_open && let Some(pushed) = self.truth.pushes.get_mut(session, key) {
            pushed.finished.push(fresh);
            pushed.finished_knowing.push(knew);
        }
        Ok(())
    }

    /// Checks rule S1: the death of a node loses no acknowledged push, unless as many nodes have died as
    /// had stored the push.
    pub(super) fn check_deaths(&mut self, node: usize, core: &exosphere::proto::Core) -> Checked {
        let now = self.instant();
        let alive = self.alive();
        let on_disks = self.kept_on_disks();
        let mut fallen = Vec::new();
        for ((session, key), pushed) in &self.truth.pushes.all {
            let has = |core: &exosphere::proto::Core| {
                core.replica().inbox(*session).is_some_and(|inbox| inbox.has(key, now))
            };
            let is_due = pushed.copies.is_some() && !pushed.lost;
            if is_due && has(core) {
                let is_last = !alive.iter().any(|&other| has(self.core(other)));
                fallen.push(((*session, key.clone()), is_last));
            }
        }
        for ((session, key), is_last) in fallen {
            let Some(pushed) = self.truth.pushes.get_mut(session, &key) else { continue };
            pushed.died += 1;
            let is_on_disk = pushed.accepted.iter().any(|&id| on_disks.covers(id));
            pushed.was_only_on_disk |= is_last && is_on_disk;
            let is_last = is_last && !is_on_disk;
            pushed.lost = is_last;
            // A node that has closed the session holds no copy any more.
            let is_closed = self.truth.closed.contains(&session);
            if is_last && !is_closed && pushed.died < pushed.copies.unwrap_or(0) {
                let text = format!("{key} of {} died with n{node}: {pushed:?}", short(session));
                return violated("S1 kept", text);
            }
            let excuse = excuse_for_losing(pushed.copies.unwrap_or(0));
            if is_last && self.promises_safety() {
                self.seen.excused_losses.cover(excuse);
            }
        }
        Ok(())
    }

    /// Checks the rules S1 and L1: every push of a connected client is acknowledged, and every acknowledged
    /// push is handled once, as all nodes agree.
    pub(super) fn check_pushes(&self, excused: &mut ExcuseCounts) -> Checked {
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
        for ((session, key), pushed) in &self.truth.pushes.all {
            let has = |&node: &usize| {
                Some((node, self.core(node).replica().inbox(*session)?.has(key, now)))
            };
            let have: Vec<_> = alive.iter().filter_map(has).collect();
            // If the push itself has died with its node, a snapshot does not spread the news that it was handled.
            let is_kept = |id: &MessageId| self.core(alive[0]).replica().known().covers(*id);
            if pushed.accepted.iter().any(is_kept) && have.iter().any(|(_, has)| *has != have[0].1)
            {
                let text = format!("some lack {key} of {}: {have:?}", short(*session));
                return violated("L4 equal", text);
            }
            self.check_push_handled(*session, key, pushed, excused)?;
        }
        Ok(())
    }

    fn check_push_handled(
        &self,
        session: SessionId,
        key: &PushKey,
        pushed: &PushRecord,
        excused: &mut ExcuseCounts,
    ) -> Checked {
        // Only the application drops pushes with their session.
        let is_over = self.truth.cut_off.contains(&session);
        if pushed.copies.is_none() || pushed.lost || is_over {
            return Ok(());
        }
        let text = |what: &str| format!("{key} of {}: {what}: {pushed:?}", short(session));
        if pushed.finished.is_empty() {
            return violated("S1 kept", text("never handled"));
        }
        for index in 0..Pushes::effects_of(pushed.number) {
            let cause = Cause::new(session, key.clone(), index);
            let Some(effects) = self.truth.pushes.effects.get(&cause) else {
                return violated("S1 kept", text(&format!("effect {index} was never published")));
            };
            if effects.iter().all(|&id| self.truth.has_perished(id)) {
                // The death of a node that has closed the session is not recorded as the loss of its pushes.
                let has_perished = pushed.accepted.iter().all(|&id| self.truth.has_perished(id));
                if !(has_perished && self.truth.closed.contains(&session)) {
                    return violated("S1 kept", text(&format!("effect {index} is gone")));
                }
                if self.promises_safety() {
                    excused.cover(excuse_for_losing(pushed.copies.unwrap_or(0)));
                }
            }
        }
        Ok(())
    }
}
