//! Work that becomes due with time: logs are trimmed, detached sessions expire, and the sessions of dead
//! nodes are adopted before those nodes are forgotten.
//!
//! What grows with the number of sessions or topics is done in slices. The next slice is due at once, so the driver
//! only has to release its lock in between.

use std::{
    collections::BTreeSet,
    time::{Duration, Instant},
};

use super::{Core, CoreEvent, Happened, Lane};
use crate::{
    id::{NodeId, SessionId},
    proto::{
        CloseReason, Closed, Detachment, Op, Position, Presence, SessionRecord, SlowConsumers,
        TopicKey, TopicLog, Topics, What, topics::Readers,
    },
};

/// The interval between sweeps, which look for data to drop and for missing operations.
const SWEEP_EVERY: Duration = Duration::from_millis(250);

/// The shorter interval that applies while something waits for a sweep.
const SWEEP_SOON: Duration = Duration::from_millis(100);

/// The pause between two parts of a large piece of work, in which the node does other things.
pub(super) const PAUSE: Duration = Duration::from_millis(1);

/// The interval of retransmissions to peers, in case frames were lost.
const REPEAT_EVERY: Duration = Duration::from_secs(1);

/// On how many topics reports are repeated at a time. With more, a busy node would do little else.
const MAX_REPEATED: usize = 1_024;

/// How long an origin may stay unknown to membership before it counts as dead. Such a node must have died
/// before this one started.
const STRANGER_FOR: Duration = Duration::from_secs(5);

/// The period before a node's detected death in which that node may have failed to notify handlers of closed
/// sessions. It is longer than it takes to detect a death.
const TELL_WITHIN: Duration = Duration::from_secs(5);

/// How long an adopted session that no client can resume is kept, in case its node was taken for dead by mistake.
const UNTIL_SURELY_DEAD: Duration = Duration::from_secs(3);

impl Core {
    /// Returns when [`handle_timeout`](Self::handle_timeout) is due.
    pub fn poll_timeout(&self) -> Option<Instant> {
        let deadline = self.deadlines.first().map(|&(due, _)| due);
        let takeover = self.takeovers.next_due();
        let sweep = self.restoring.as_ref().map_or(self.next_sweep, |it| Some(it.due()));
        let others = [self.pushes_due(), self.audiences.next_due(), self.next_schedule()];
        let dues = [sweep, deadline, takeover, self.orphans.due()].into_iter().chain(others);
        dues.flatten().min()
    }

    /// Does what is due at the time that [`poll_timeout`](Self::poll_timeout) returned.
    ///
    /// Calling this early, late or twice does no harm.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.publish_due(now);
        for _ in 0..self.limits.at_once.get() {
            let Some(&(_, session)) = self.deadlines.first().filter(|(due, _)| *due <= now) else {
                break;
            };
            self.clear_deadline(session);
            self.close_abandoned(session, now);
        }
        self.expire_takeovers(now);
        self.audiences.expire(now);
        self.acknowledge_pushes(now);
        self.wake_patient(Some(now));
        self.continue_restoration(now);
        if let Some(after) = self.orphans.take_due(now) {
            self.adopt_after(after, now);
        }
        let is_due = self.next_sweep.is_some_and(|due| due <= now);
        if is_due && self.restoring.is_none() {
            self.next_sweep = None;
            self.sweep(now);
        }
    }

    /// Schedules a sweep within `SWEEP_SOON`, because pending work waits for it.
    pub(super) fn schedule_sweep(&mut self, now: Instant) {
        self.sweep_within(SWEEP_SOON, now);
    }

    /// Schedules a sweep that may find something to drop.
    pub(super) fn schedule_trim(&mut self, now: Instant) {
        let is_urgent = self.limits.slow_consumers == SlowConsumers::Close
            || self.replica.topics().bytes() > self.limits.logs_bytes
            || self.recorder.is_some()
            || self.standstill.is_waiting()
            || self.has_exclusives();
        self.sweep_within(if is_urgent { SWEEP_SOON } else { SWEEP_EVERY }, now);
    }

    fn sweep_within(&mut self, time: Duration, now: Instant) {
        let due = now + time;
        self.next_sweep = Some(self.next_sweep.map_or(due, |next| next.min(due)));
    }

    pub(super) fn set_deadline(&mut self, session: SessionId, due: Instant) {
        self.clear_deadline(session);
        self.deadlines.insert((due, session));
        self.deadline_of.insert(session, due);
    }

    pub(super) fn clear_deadline(&mut self, session: SessionId) {
        if let Some(due) = self.deadline_of.remove(&session) {
            self.deadlines.remove(&(due, session));
        }
    }

    /// Claims the sessions of dead nodes that are assigned to this node. It claims some at once and the
    /// others soon, as there may be very many.
    pub(super) fn adopt_orphans(&mut self, now: Instant) {
        if self.replica.owners().any(|owner| self.is_gone(owner)) {
            self.adopt_after(None, now);
        }
    }

    /// Returns whether a node is dead or forgotten.
    pub(super) fn is_gone(&self, node: NodeId) -> bool {
        self.dead.contains_key(&node) || self.replica.is_retired(node)
    }

    /// Returns whether the owner of a session is gone and the session is assigned to this node.
    fn is_orphan(&self, session: &SessionRecord) -> bool {
        self.is_gone(session.claim.node) && self.falls_to_us(session.id)
    }

    /// Adopts the orphans in the next slice of all sessions.
    fn adopt_after(&mut self, after: Option<SessionId>, now: Instant) {
        let mut orphans = Vec::new();
        let mut last = after;
        for (steps, session) in self.replica.sessions_after(after).enumerate() {
            if steps == self.limits.steps_at_once() || orphans.len() == self.limits.at_once.get() {
                // Adoptions are operations, so they wait for peers as clients do.
                let pause = if self.is_ahead(now) { SWEEP_SOON } else { PAUSE };
                self.orphans.search(last, now + pause);
                break;
            }
            last = Some(session.id);
            if self.is_orphan(session) && self.orphans.admit(session.claim.node, now) {
                orphans.push(session.id);
            }
        }
        for session in orphans {
            self.apply_deferred_reports_to(session);
            // The session may have a new owner by now, or have ended.
            let known = self.replica.session(session).filter(|session| self.is_orphan(session));
            if known.is_some()
                && let Some(state) = self.replica.state_of(session)
            {
                let last_owner = state.session.claim.node;
                let presence = match state.session.presence {
                    Presence::Attached => {
                        self.events
                            .push_back(CoreEvent::NodeDied { session: state.session.clone() });
                        Presence::Detached(Detachment::NodeDied)
                    }
                    away => away,
                };
                self.claim(state, presence, now);
                self.flight.record(session, Happened::Step(What::Adopted { from: last_owner }));
                let mut kept = self.limits.session_kept;
                if session.is_for_one_connection() {
                    kept = kept.min(UNTIL_SURELY_DEAD);
                }
                self.set_deadline(session, now + kept);
                self.take_over(session, last_owner, now);
            }
        }
    }

    /// Notifies handlers in place of the dead `node`. This covers the sessions that other nodes closed just
    /// before it died, and whose close it had not received.
    pub(super) fn tell_for(&mut self, node: NodeId, now: Instant) {
        let Some(peer) = self.peers.get(&node) else { return };
        let closed = self.replica.closed_for(node, now.checked_sub(TELL_WITHIN));
        let due = closed.filter(|(session, closed)| {
            let has_heard = closed.by.origin == node || peer.have.covers(closed.by);
            !has_heard && self.falls_to_us(session.id)
        });
        let told = due.map(|(session, Closed { reason, .. })| {
            let session = session.clone();
            CoreEvent::SessionEnded { session, reason }
        });
        let told: Vec<_> = told.collect();
        self.events.extend(told);
    }

    /// Returns whether rendezvous hashing over the live nodes assigns a dead node's session to this node.
    fn falls_to_us(&self, session: SessionId) -> bool {
        let others = self.live.iter().map(|&node| weight(session, node));
        others.max().is_none_or(|most| weight(session, self.id) > most)
    }

    pub(super) fn close_abandoned(&mut self, session: SessionId, now: Instant) {
        if let Some(known) = self.replica.session(session)
            && known.claim.node == self.id
            && let Presence::Detached(why) = known.presence
        {
            self.close_when_idle(session, CloseReason::Abandoned(why), now);
        }
    }

    fn sweep(&mut self, now: Instant) {
        let stable = self.stable();
        for (&origin, tail) in &mut self.tails {
            tail.trim(stable.get(origin));
        }
        if !self.trim_logs(&stable, now) {
            self.next_sweep = Some(now);
            return self.handle_changes(now);
        }
        self.leave_closed(now); // Sessions may have moved here, or joined before the close was known.
        self.replica.topics_mut().recount(self.limits.steps_at_once());
        self.keep_limits(&stable, now);
        self.look_at_exclusives(now);
        self.replica.sweep_tombstones(now);
        let is_missing = self.pull_missing(now);
        if self.next_repeat.is_none_or(|due| due <= now) {
            self.next_repeat = Some(now + REPEAT_EVERY);
            self.repeat(now);
        }
        self.handle_changes(now);
        let is_quiet = self.is_quiet();
        self.record_progress(is_quiet, now);
        if is_quiet {
            self.next_sweep = None;
        } else if is_missing {
            self.schedule_sweep(now);
        } else {
            self.schedule_trim(now);
        }
    }

    /// Returns the position up to which every live node has stored everything.
    fn stable(&self) -> Position {
        let mut stable = self.replica.applied().clone();
        for &node in &self.live {
            let own = stable.get(node);
            stable.meet(&self.peers[&node].have);
            stable.advance(node, own); // A node has its own journal, though it seldom says so.
        }
        stable
    }

    /// Checks the next slice of the topics that are due. Returns whether it was the last one.
    fn trim_logs(&mut self, stable: &Position, now: Instant) -> bool {
        let mut steps = 0;
        while steps < self.limits.steps_at_once() {
            let Some(key) = self.replica.topics_mut().next_due(now) else { return true };
            steps += self.apply_deferred_reports(key);
            self.end_departed(key, now);
            steps += 1 + self.trim_log(key, stable, now);
            self.finish_check(key, now);
        }
        false
    }

    /// Drops what a topic need not keep any more. Returns how many members and messages that has looked at.
    fn trim_log(&mut self, key: TopicKey, stable: &Position, now: Instant) -> usize {
        let before = self.replica.topics().get(key).log.len();
        let mut steps = 0;
        if self.replica.topics().get(key).log.is_sort_due() {
            let read = self.read_by_all(key);
            steps = before + self.replica.topics().get(key).members.len();
            self.replica.topics_mut().get_mut(key).log.sort(read.as_ref());
        }
        if !self.replica.topics().get(key).log.is_trim_due(now) {
            return steps;
        }
        let settled = self.had_by_all(key);
        self.replica.topics_mut().trim(key, settled.as_ref(), stable, now);
        self.note_log_changed(key);
        let topic = self.replica.topics().get(key);
        steps + topic.members.len() + before - topic.log.len()
    }

    /// Trims a log that has just become nearly full, so that its limit need not drop what everybody has.
    pub(super) fn make_room_in(&mut self, topic: TopicKey, now: Instant) {
        let log = self.replica.topics().try_get(topic).map(|topic| &topic.log);
        if log.is_some_and(TopicLog::has_become_nearly_full) && self.restoring.is_none() {
            self.apply_deferred_reports(topic);
            self.trim_log(topic, &self.stable(), now);
        }
    }

    /// Ends the check of a topic, which may have lost messages. Closes the topic if it is idle.
    fn finish_check(&mut self, key: TopicKey, now: Instant) {
        self.close_slow(key, now);
        self.end_idle_subscriptions(key);
        self.replica.topics_mut().settle(key, now);
    }

    /// Ends the memberships of this node's sessions that have left `topic` and have received all they were to
    /// get.
    fn end_departed(&mut self, topic: TopicKey, now: Instant) {
        let open = self.replica.topics().get(topic);
        let mut departed = open.departed(self.replica.applied());
        let is_own = |id| self.replica.session(id).is_some_and(|s| s.claim.node == self.id);
        departed.retain(|&(session, _)| is_own(session));
        let name = open.name.clone();
        for (session, left) in departed {
            self.commit(Op::Departed { session, topic: name.clone(), left }, now);
        }
    }

    /// Brings the number of topics and their memory within the limits. Other nodes may have exceeded both.
    fn keep_limits(&mut self, stable: &Position, now: Instant) {
        self.evict_topics(self.limits.topics, now);
        let limit_bytes = self.limits.logs_bytes;
        let fit = |topics: &mut Topics, readers: &Readers<'_>| topics.fit(limit_bytes, readers);
        for key in self.replica.with_readers(&self.subscriptions, stable, fit) {
            self.wake_readers(key);
            // An emptied topic must free its place now: nothing else may be left that could give way.
            self.finish_check(key, now);
        }
    }

    /// Closes topics that nobody reads, least recently used first, until at most `limit` topics are left.
    pub(super) fn evict_topics(&mut self, limit: usize, now: Instant) {
        // A snapshot that is being restored, and changes that wait, hold keys of topics.
        if self.replica.topics().named() <= limit || self.restoring.is_some() || self.is_handling {
            return;
        }
        let stable = self.stable();
        while self.replica.topics().named() > limit
            && let Some(key) =
                self.replica.with_readers(&self.subscriptions, &stable, Topics::empty_least_used)
        {
            self.end_idle_subscriptions(key);
            self.replica.topics_mut().settle(key, now);
        }
    }

    /// Returns the position up to which every recipient and every subscription of this node has the messages of a
    /// topic. Returns `None` if there is neither.
    pub(super) fn read_by_all(&self, topic: TopicKey) -> Option<Position> {
        let name = &self.replica.topics().get(topic).name;
        self.subscriptions.hold(topic, name, self.replica.settled(topic))
    }

    /// Does the same as [`read_by_all`](Self::read_by_all), but includes the exclusive subscriptions of all nodes.
    pub(super) fn had_by_all(&self, topic: TopicKey) -> Option<Position> {
        let open = self.replica.topics().get(topic);
        self.subscriptions.durable.hold(open, self.replica.origins(), self.read_by_all(topic))
    }

    /// Sends again what peers may have missed, and cleans up after dead nodes.
    fn repeat(&mut self, now: Instant) {
        let unsettled = self.replica.topics().unsettled(self.large.repeated);
        let unsettled: Vec<_> = unsettled.take(MAX_REPEATED).collect();
        self.large.repeated = unsettled.get(MAX_REPEATED - 1).copied();
        let own_end = self.replica.applied().get(self.id);
        for peer in self.peers.values_mut().filter(|peer| peer.linked) {
            peer.have_due = true;
            if peer.unreported.is_empty() {
                peer.unreported.clone_from(&unsettled);
            }
            // The peer has not stored what it was sent for a whole interval: it was lost, so send it again.
            let stored = peer.have.get(self.id);
            if peer.stored_before.replace(stored) == Some(stored)
                && stored < own_end
                && let Some(next) = peer.sending.get_mut(&self.id)
            {
                *next = stored;
            }
        }
        self.lanes_due.extend(Lane::ALL.map(|lane| (lane, None)));
        self.watch_strangers(now);
        self.tell_needs();
        self.wake_slowed(now);
        if self.orphans.due().is_none() {
            self.adopt_orphans(now);
        }
        self.give_up_waiting(now);
        self.trust_the_living(now);
        self.close_idle(now);
        self.drop_stale_parts(now);
        self.retire_dead(now);
    }

    /// Declares origins dead that have been unknown to membership for `STRANGER_FOR`.
    fn watch_strangers(&mut self, now: Instant) {
        let origins = self.replica.known().iter().map(|(origin, _)| origin);
        let owners = self.replica.owners();
        let followed = self.takeovers.waited_for();
        let mut strangers: BTreeSet<_> = origins.chain(owners).chain(followed).collect();
        strangers.retain(|node| {
            let is_told = self.live.contains(node) || self.dead.contains_key(node);
            *node != self.id && !is_told && !self.replica.is_retired(*node)
        });
        self.strangers.retain(|node, _| strangers.contains(node));
        for node in strangers {
            let since = *self.strangers.entry(node).or_insert(now);
            if now.saturating_duration_since(since) >= STRANGER_FOR {
                self.handle_dead(node, now);
            }
        }
    }

    /// Returns whether periodic sweeps can pause: there are no kept messages, unreported drops, pending leaves or
    /// other known nodes.
    fn is_quiet(&self) -> bool {
        let is_settled = self.replica.topics().messages() == 0;
        let is_told = !self.replica.topics().ledger.events.has_drops();
        let is_alone = self.peers.is_empty() && self.dead.is_empty() && self.strangers.is_empty();
        let has_duties = self.awaits_turn() || self.standstill.is_waiting();
        is_settled && is_alone && is_told && !has_duties && !self.replica.topics().has_due()
    }
}

/// Returns the weight of `node` for `session`. The node with the highest weight gets the session (rendezvous
/// hashing). The mixing is that of splitmix64.
pub(super) fn weight(session: SessionId, node: NodeId) -> u64 {
    let bits = session.to_bits();
    let mut mixed = (bits as u64) ^ ((bits >> 64) as u64).rotate_left(32) ^ node.to_bits();
    for multiplier in [0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb] {
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(multiplier);
    }
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{core::hash, derived};

    #[test]
    fn a_node_has_the_released_weights_for_a_session_and_a_job() {
        let weight = |session| weight(session, NodeId::from_bits(0xab)).to_be_bytes();
        assert_eq!(derived::bytes("weight for a session"), weight(derived::SESSION));
        let job = SessionId::from_bits(hash("orders").into());
        assert_eq!(derived::bytes("weight for a job"), weight(job));
    }
}
