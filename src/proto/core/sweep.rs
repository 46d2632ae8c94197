//! Work that becomes due with time: logs are trimmed, detached sessions expire, and the sessions of dead
//! nodes are adopted before those nodes are forgotten.
//!
//! What grows with the number of sessions or topics is done in slices. The next slice is due at once, so the driver
//! only has to release its lock in between.
//!
//! An *orphan* is a session whose owner is gone, and to *adopt* it is to claim it without its client.

use std::time::{Duration, Instant};

use super::{Core, CoreEvent};
use crate::{
    id::{NodeId, SessionId},
    proto::{
        Act, CloseReason, Closed, Detachment, Inbox, Op, Position, Presence, SessionRecord,
        SlowConsumers, Threshold, TopicKey, TopicLog, Topics,
        duties::{
            Duty,
            sweep_timer::{PAUSE, SWEEP_SOON},
        },
        log::topics::Readers,
    },
};

/// The period before a node's detected death in which that node may have failed to notify handlers of closed
/// sessions. It is longer than it takes to detect a death.
const MISSED_CLOSE_WINDOW: Duration = Duration::from_secs(5);

/// How long each node leaves an orphan to the nodes before it. They may be unable to adopt, and not have said so.
const ADOPTION_PER_RANK: Duration = Duration::from_secs(10);

/// What closing a topic costs, as steps of a slice. It changes several maps by name.
const STEPS_TO_CLOSE_TOPIC: usize = 8;

impl Core {
    /// Schedules the next sweep, the periodic cleanup that trims the logs. It comes soon if anything depends on it:
    /// slow clients must be closed, the logs exceed their memory, or this node has a store, waits for its peers or has
    /// exclusive subscriptions. Otherwise it can wait.
    pub(super) fn schedule_trim(&mut self, now: Instant) {
        let is_urgent = self.limits.slow_consumers == SlowConsumers::Close
            || self.replica.topics().bytes() > self.limits.logs_bytes
            || self.disk.is_there()
            || self.condition.is_catching_up()
            || !self.exclusives.is_empty();
        if is_urgent { self.sweeps.soon(now) } else { self.sweeps.later(now) }
    }

    /// Takes the last topic that has lost a message at one of its own limits since the previous call.
    #[cfg(feature = "node")]
    pub(crate) fn take_overflow(
        &mut self,
    ) -> Option<(crate::id::TopicName, crate::proto::DropCause)> {
        self.replica.topics_mut().ledger.overflow.take()
    }

    /// Claims the sessions that fall to this node, because their owners are dead or cannot run their pushes. It claims
    /// some at once and the others soon, as there may be very many.
    pub(super) fn adopt_orphans(&mut self, now: Instant) {
        let is_unable =
            |owner| self.peers.is_gone(owner, &self.replica) || self.is_stranding(owner);
        if self.is_able_to(Act::Adopt) && self.replica.owners().any(is_unable) {
            self.adopt_orphans_after(None, now);
        }
    }

    /// Returns whether a live peer leaves to others the pushes of the clients that have left it.
    fn is_stranding(&self, owner: NodeId) -> bool {
        self.duties.announced_by(owner).yields(Act::Own)
    }

    /// Returns whether it is this node's turn to adopt a session.
    ///
    /// A live owner loses only a session that has open pushes and no client. Only that node has the client's request.
    /// So the session stays if a guard would need that for one of its pushes.
    fn is_orphan(&self, session: &SessionRecord, now: Instant) -> bool {
        let owner = session.claim.node;
        let rank = || self.rank(Act::Adopt, Duty::of_session(session.id), now);
        if self.peers.is_gone(owner, &self.replica) {
            let has_waited =
                |rank| self.peers.liveness.is_dead_for(owner, ADOPTION_PER_RANK * rank, now);
            return rank().is_some_and(|rank| has_waited(rank) || self.replica.is_retired(owner));
        }
        let can_move =
            |inbox: &Inbox| !inbox.is_idle() && inbox.open().all(|push| push.facts.is_from_writer);
        self.is_stranding(owner)
            && session.presence != Presence::Attached
            && self.replica.inbox(session.id).is_some_and(can_move)
            && rank() == Some(0)
    }

    /// Takes over the sessions that fall to this node. It checks a limited number of sessions, beginning behind `after`
    /// or with the first, and schedules the rest for later. While an owner's death is in doubt, only some of its
    /// sessions are adopted, but always those with unhandled pushes.
    pub(super) fn adopt_orphans_after(&mut self, after: Option<SessionId>, now: Instant) {
        let mut orphans = Vec::new();
        let mut last_checked = after;
        for (steps, session) in self.replica.sessions_after(after).enumerate() {
            if steps == self.limits.steps_at_once() || orphans.len() == self.limits.at_once.get() {
                // Adoptions are operations, so they wait for peers as clients do.
                let pause = if self.is_ahead(now) { SWEEP_SOON } else { PAUSE };
                self.orphans.search(last_checked, now + pause);
                break;
            }
            last_checked = Some(session.id);
            let has_pushes =
                || self.replica.inbox(session.id).is_some_and(|inbox| !inbox.is_idle());
            if self.is_orphan(session, now)
                && (has_pushes() || self.orphans.try_count_adoption(session.claim.node, now))
            {
                orphans.push(session.id);
            }
        }
        for session in orphans {
            self.apply_deferred_reports_to(session);
            // The session may have a new owner by now, or have ended.
            let record =
                self.replica.session(session).filter(|session| self.is_orphan(session, now));
            let Some(record) = record else { continue };
            if record.presence == Presence::Attached {
                self.queues.push(CoreEvent::NodeDied { session: record.clone() });
            }
            self.adopt_session(session, Detachment::NodeDied, now);
        }
    }

    /// Notifies handlers in place of the dead `node`. This covers the sessions that other nodes closed just
    /// before it died, and whose close it had not received.
    pub(super) fn report_closes_missed_by(&mut self, node: NodeId, now: Instant) {
        let Some(peer) = self.peers.get(node) else { return };
        let closed = self.replica.closed_for(node, now.checked_sub(MISSED_CLOSE_WINDOW));
        let missed_closes = closed.filter(|(session, closed)| {
            let has_received = closed.by.origin == node || peer.have.covers(closed.by);
            !has_received && self.rank(Act::Adopt, Duty::of_session(session.id), now) == Some(0)
        });
        let events = missed_closes.map(|(session, Closed { reason, .. })| {
            let session = session.clone();
            CoreEvent::SessionEnded { session, reason }
        });
        let events: Vec<_> = events.collect();
        for event in events {
            self.queues.push(event);
        }
    }

    /// Closes a session whose deadline has passed, once its pushes are handled. That is either a session that the
    /// application has ended, or a session of this node whose client has not reconnected in time. Any other session is
    /// left alone.
    pub(super) fn close_abandoned(&mut self, session: SessionId, now: Instant) {
        if self.replica.is_ended(session) {
            self.handle_owner_timeout(session, now);
        } else if let Some(record) = self.replica.session(session)
            && record.claim.node == self.id
            && let Presence::Detached(why) = record.presence
        {
            Threshold::SessionAbsence.record_crossed();
            self.raise_fence_if_in_doubt(session, now); // A peer may have the client.
            self.close_when_idle(session, CloseReason::Abandoned(why), now);
        }
    }

    /// Runs the periodic cleanup: trims logs, enforces limits, retransmits to peers, and schedules the next sweep. If
    /// trimming needs more than one slice of work, the rest waits for another sweep, which is due at once. `stable` is
    /// the position up to which all live nodes have stored everything.
    pub(super) fn sweep(&mut self, now: Instant) {
        let stable = self.peers.stable(self.replica.applied());
        self.peers.tails.trim(&stable);
        let messages_before = self.replica.topics().messages();
        let is_trimming_done = self.try_finish_trimming(&stable, now);
        if self.replica.topics().messages() < messages_before {
            self.record_time(Duration::ZERO, now); // What has expired must not come back.
        } else if messages_before > 0 {
            self.record_time(self.disk.uptime.idle_pause(now), now);
        }
        if !is_trimming_done {
            self.sweeps.set(Some(now));
            return self.handle_changes(now);
        }
        self.sweeps.next_turn();
        self.leave_closed_topics(now); // Sessions may have moved here, or joined before the close was known.
        self.replica.topics_mut().recount(self.limits.steps_at_once());
        self.enforce_limits(&stable, now);
        self.check_clock(now);
        self.check_exclusives(now);
        self.replica.sweep_tombstones(now);
        self.sweep_maps(now);
        self.replica.keys.forget(self.limits.steps_at_once(), now);
        let lacks_operations = self.peers.pull_missing(&self.replica, now);
        if self.sweeps.take_repeat(now) {
            self.retransmit_and_clean_up(now);
        }
        let at_once = self.limits.at_once.get();
        let report_on = |topic| self.large.report_on(topic, &self.replica, at_once);
        self.peers.continue_detours(&self.replica, self.limits.steps_at_once(), report_on);
        self.condition.sync.forget_backlogs(&self.replica);
        self.handle_changes(now);
        let is_quiet = self.is_quiet();
        self.disk.record_progress(&self.replica, is_quiet, self.limits.steps_at_once(), now);
        if is_quiet {
            self.sweeps.set(None);
        } else if lacks_operations {
            self.sweeps.soon(now);
        } else {
            self.schedule_trim(now);
        }
    }

    /// Trims the topics that are due for a check, until the work budget of one slice is used up. Returns true if no due
    /// topic is left. `stable` is the position up to which all live nodes have stored everything.
    fn try_finish_trimming(&mut self, stable: &Position, now: Instant) -> bool {
        let has_room = self.replica.topics().bytes() < self.limits.logs_bytes / 2;
        let mut steps = 0;
        while steps < self.limits.steps_at_once() {
            let Some(key) = self.replica.topics_mut().next_due(now) else { return true };
            let topics = self.replica.topics_mut();
            if has_room && self.sweeps.may_skip(key, topics.get(key).log.len(), topics.due()) {
                topics.schedule_check(key);
                steps += 1;
                continue;
            }
            steps += self.apply_deferred_reports(key);
            self.end_departed_memberships(key, now);
            steps += 1 + self.trim_log(key, stable, now);
            self.finish_topic_check(key, now);
            if self.replica.topics().try_get(key).is_none() {
                steps += STEPS_TO_CLOSE_TOPIC;
            }
        }
        false
    }

    /// Drops the messages that a topic need not keep any more, after sorting its log if that is due. `stable` is the
    /// position up to which all live nodes have stored everything. Returns how many members and messages were visited,
    /// which the sweep counts against its budget.
    pub(super) fn trim_log(&mut self, key: TopicKey, stable: &Position, now: Instant) -> usize {
        let length_before = self.replica.topics().get(key).log.len();
        let mut steps = 0;
        if self.replica.topics().get(key).log.is_sort_due() {
            let read_position = self.subscriptions.read_by_all(key, &self.replica);
            steps = length_before + self.replica.topics().get(key).members.len();
            self.replica.topics_mut().get_mut(key).log.sort(read_position.as_ref());
        }
        if !self.replica.topics().get(key).log.is_trim_due(now) {
            return steps;
        }
        // A node that is catching up does not know yet who waits for a message.
        let is_behind = self.condition.is_catching_up() && !self.is_caught_up();
        let stable = if is_behind { &Position::new() } else { stable };
        let received_by_all = self.subscriptions.received_by_all_readers(key, &self.replica);
        self.replica.topics_mut().trim(
            key,
            received_by_all.as_ref(),
            stable,
            self.condition.sync.time_for_ages(now),
        );
        self.attachments.note_log_changed(key);
        let topic = self.replica.topics().get(key);
        steps + topic.members.len() + length_before - topic.log.len()
    }

    /// Trims a log that has just become nearly full, so that its limit need not drop what everybody has. Also drops a
    /// message that has expired on its way here.
    pub(super) fn make_room_in(&mut self, topic: TopicKey, now: Instant) {
        let log = self.replica.topics().try_get(topic).map(|topic| &topic.log);
        let is_due = |log: &TopicLog| log.has_become_nearly_full() || log.has_got_expired();
        if log.is_some_and(is_due) && self.restoring.is_none() {
            self.apply_deferred_reports(topic);
            self.trim_log(topic, &self.peers.stable(self.replica.applied()), now);
        }
    }

    /// Ends the check of a topic, which may have lost messages. Closes the topic if it is idle.
    fn finish_topic_check(&mut self, key: TopicKey, now: Instant) {
        self.close_slow_consumers(key, now);
        self.subscriptions.close_if_idle(key, self.replica.topics());
        self.replica.topics_mut().settle(key, now); // Closes the topic if it is idle.
    }

    /// Ends the memberships of this node's sessions that have left `topic` and have received all they were to
    /// get.
    fn end_departed_memberships(&mut self, topic: TopicKey, now: Instant) {
        let open_topic = self.replica.topics().get(topic);
        let mut departed = open_topic.departed(self.replica.applied());
        let is_own = |id| self.replica.session(id).is_some_and(|s| s.claim.node == self.id);
        departed.retain(|&(session, _)| is_own(session));
        let name = open_topic.name.clone();
        for (session, left) in departed {
            self.commit(Op::Departed { session, topic: name.clone(), left }, now);
        }
    }

    /// Brings the number of topics and their memory within the limits. Other nodes may have exceeded both.
    ///
    /// `stable` is the position up to which all live nodes have stored everything. The readers of each topic that has
    /// lost messages are woken.
    fn enforce_limits(&mut self, stable: &Position, now: Instant) {
        self.evict_topics(self.limits.topics, now);
        let limit_bytes = self.limits.logs_bytes;
        let fit = |topics: &mut Topics, readers: &Readers<'_>| topics.fit(limit_bytes, readers);
        for key in self.replica.with_readers(&self.subscriptions, stable, fit) {
            self.wake_readers(key);
            // An emptied topic must free its place now: nothing else may be left that could be evicted.
            self.finish_topic_check(key, now);
        }
    }

    /// Closes topics that nobody reads, least recently used first, until at most `limit` topics are left.
    pub(super) fn evict_topics(&mut self, limit: usize, now: Instant) {
        // A snapshot that is being restored, and changes that wait, hold keys of topics.
        if self.replica.topics().named() <= limit
            || self.restoring.is_some()
            || self.is_handling_changes
        {
            return;
        }
        let stable = self.peers.stable(self.replica.applied());
        while self.replica.topics().named() > limit
            && let Some(key) =
                self.replica.with_readers(&self.subscriptions, &stable, Topics::empty_least_used)
        {
            Threshold::Topics.record_crossed();
            self.subscriptions.close_if_idle(key, self.replica.topics());
            self.replica.topics_mut().settle(key, now); // Closes the topic if it is idle.
        }
    }

    /// Does the sweep's less frequent work. It sends again the reports that peers may have missed, adopts the sessions
    /// of dead nodes and retires those nodes. It also retries or ends what has been waiting: throttled clients, missing
    /// operations, deferred closes and incomplete snapshots.
    fn retransmit_and_clean_up(&mut self, now: Instant) {
        let topics_to_report = self.large.next_repeated(self.replica.topics());
        self.peers.repeat(&topics_to_report, self.replica.applied(), now);
        // A detour takes a report to a peer through a third node.
        self.peers.begin_detours(&topics_to_report, &self.replica);
        self.watch_strangers(now);
        self.announce_needs();
        self.announce_unawaited_topics();
        self.announce_confirmed_outcomes(now);
        self.wake_throttled_clients(now);
        if self.orphans.due().is_none() {
            self.adopt_orphans(now);
        }
        self.give_up_waiting(now);
        self.waits.forget_promises(&self.peers, &self.replica);
        self.dependencies.pull_late(&mut self.peers, &self.replica, now);
        self.resolve_doubts_of_live_nodes(now);
        for session in self.replica.closing_sessions() {
            self.continue_deferred_close(session, now);
        }
        self.close_idle(now);
        self.peers.drop_stale_parts(now);
        self.peers.name_donor(now);
        self.retire_dead_nodes(now);
    }

    /// Declares nodes dead that the failure detector has reported neither as alive nor as dead for too long. It checks
    /// the nodes that this node knows of indirectly: those that have made operations, own sessions, or are waited for
    /// by a deferred operation or a doubt.
    fn watch_strangers(&mut self, now: Instant) {
        let origins = self.replica.known().iter().map(|(origin, _)| origin);
        let owners = self.replica.owners();
        let missing = self.replica.doubts.missing().flat_map(|(_, missing)| missing.iter());
        let waited_for = self.dependencies.waited_for().chain(missing.map(|(origin, _)| origin));
        let referenced_nodes = origins.chain(owners).chain(waited_for);
        let referenced_nodes =
            referenced_nodes.filter(|&node| !self.replica.is_retired(node)).collect();
        for node in self.peers.liveness.watch_strangers(referenced_nodes, now) {
            Threshold::StrangerTime.record_crossed();
            self.handle_dead(node, now);
        }
    }

    /// Returns whether periodic sweeps can pause. They can if there are no kept messages, unreported drops, topics due
    /// for a check or other known nodes, and if neither an exclusive subscription nor this node itself is waiting.
    fn is_quiet(&self) -> bool {
        let are_logs_empty = self.replica.topics().messages() == 0;
        let are_drops_reported = !self.replica.topics().ledger.events.has_drops();
        let is_alone = self.peers.is_empty();
        let has_duties = self.exclusives.has_waiting() || self.condition.is_catching_up();
        are_logs_empty
            && is_alone
            && are_drops_reported
            && !has_duties
            && self.replica.topics().due() == 0
    }
}
