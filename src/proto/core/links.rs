//! Links to peers: the frames that come from them, and the frames that are sent to them.
//!
//! A sweep also asks for missing operations. During a *restore*, this node merges a peer's snapshot into its own state.

use std::time::Instant;

use bytes::Bytes;

use super::{Core, Lane};
use crate::{
    id::{MessageId, NodeId, Seq},
    proto::{
        Op, Position, Reach, Stage,
        condition::sync_state::Awaited,
        replication::{peers::Source, uptime::PRECISION},
        wire::{Encoded, Frame},
    },
};

/// What is known about a node that is lost.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Loss {
    /// It has only gone silent, and may still be alive.
    MayReturn,
    /// It has said goodbye.
    Stopped,
}

impl Core {
    /// Handles a new link to `peer`, which has stored the operations before the position `have`. Resets what is left of
    /// an earlier link, and checks whether either node must catch up with the other. Then sends the peer this node's
    /// opening control frames, and marks it as alive.
    pub fn handle_link_up(&mut self, peer: NodeId, mut have: Position, now: Instant) {
        self.handle_link_down(peer);
        self.subscriptions.handle_link(&have, &self.replica);
        self.reinstate_origins_in(&have);
        self.reinstate_origin(peer);
        let has_known_others = have.iter().any(|(origin, _)| origin != peer && origin != self.id);
        self.replica.strip(&mut have); // Removes the retired nodes.
        self.audiences.departures.handle_link(peer, &have, &self.replica, now);
        // The peer may know that the messages which it is about to send are handled.
        let has_read_alone = !self.exclusives.is_empty() && self.peers.linked().is_empty();
        if has_read_alone
            && !self.condition.is_catching_up()
            && !self.replica.applied().includes(&have)
        {
            self.condition.sync.wait_for(Awaited::Peers, now);
        }
        self.condition.sync.handle_link(peer, &have);
        self.members.handle_link(peer, &self.peers.liveness);
        // The peer needs a snapshot, and its sessions may arrive here before that snapshot is sent.
        if self.peers.tails.has_dropped(MessageId::new(self.id, have.get(self.id))) {
            let known = self.replica.known().clone();
            self.replica.topics_mut().ledger.skipped = known;
        }
        self.peers.handle_link_up(peer, have, self.replica.topics().keys(), now);
        if let Some(peer) = self.peers.get_mut(peer) {
            peer.has_known_others = has_known_others;
            peer.had_operations_before_us =
                *self.replica.known() == Position::new() && peer.have != Position::new();
            peer.own_backlog =
                (self.condition.stage() == Stage::Done).then(|| self.replica.applied().clone());
        }
        self.announce_needs();
        self.peers.push_control(peer, Encoded::answers_queries());
        self.waits.handle_peers_changed(now);
        self.send_tick(peer, now);
        let grace_periods = self.audiences.departures.grace_periods(&self.replica, now);
        if !grace_periods.is_empty() {
            self.peers.push_control(peer, Encoded::grace_periods(&grace_periods));
        }
        self.send_awaited_topics(peer);
        self.handle_live(peer, now);
        self.watches.handle_nodes(&self.peers);
    }

    /// Handles the loss of the link to `peer`. Frames on their way may be lost, and are sent again later.
    pub fn handle_link_down(&mut self, peer: NodeId) {
        self.queues.note_news();
        for post in self.peers.handle_link_down(peer) {
            self.posts.defer(post);
        }
    }

    /// Returns whether `node` is another node, and not alive.
    #[cfg(feature = "node")]
    pub(crate) fn is_lost(&self, node: NodeId) -> bool {
        self.peers.liveness.is_lost(node)
    }

    /// Records that the failure detector reports `node` as alive, and reinstates it if it was retired as dead. If it
    /// was not alive before, sessions that wait for the answers of peers ask again. Ignores this node's own id.
    pub fn handle_live(&mut self, node: NodeId, now: Instant) {
        self.queues.note_news();
        if node != self.id {
            let is_new = !self.peers.liveness.is_live(node);
            if is_new {
                self.waits.handle_peers_changed(now);
                self.peers.handle_newcomer(node, &self.replica, now);
            }
            if self.peers.liveness.silent.contains(&node) && !self.is_linked(node) {
                self.condition.sync.handle_return(node);
            }
            self.peers.handle_live(node);
            let is_alive = true;
            self.replica.set_alive(node, is_alive);
            self.reinstate_origin(node);
            let is_return_awaited = false; // No peer was lost.
            self.handle_live_peers_changed(is_return_awaited, now);
            self.sweeps.soon(now);
        }
    }

    /// Notes that membership reports `node` as dead, or as having left.
    pub fn handle_dead(&mut self, node: NodeId, now: Instant) {
        self.handle_node_lost(node, Loss::MayReturn, now);
    }

    /// Handles the loss of a node: adopts its sessions, fetches its missing operations from other peers, and rechecks
    /// all that waited for it. If the node may return, only some of its sessions are adopted at first.
    fn handle_node_lost(&mut self, node: NodeId, loss: Loss, now: Instant) {
        self.notice_pause(now); // Without its last peer, this node would not notice a pause.
        self.queues.note_news();
        // A node that this one has never met has stored nothing for it, so nothing waits for its return.
        let is_return_awaited = loss == Loss::MayReturn && self.peers.liveness.is_live(node);
        self.replica.set_alive(node, node == self.id);
        if is_return_awaited {
            self.peers.liveness.silent.insert(node);
            self.orphans.doubt(node, self.limits.at_once.get(), now);
        }
        let is_newly_dead = self.peers.liveness.handle_dead(node, now);
        if is_newly_dead {
            self.waits.handle_peers_changed(now);
            self.handle_live_peers_changed(is_return_awaited, now);
            self.report_closes_missed_by(node, now);
            self.adopt_orphans(now);
            // Exchange positions now: clients may wait for operations of the lost node that only one survivor
            // has.
            self.peers.confirm_now();
            self.peers.pull_missing(&self.replica, now);
            self.watches.handle_nodes(&self.peers);
            self.advance_due_waits(now);
            self.check_exclusives(now);
            self.sweeps.soon(now);
        }
    }

    /// Handles a frame from `peer`, by passing it to the part of the core that it concerns. First checks whether this
    /// node's process was paused, so that the frame is not handled as if the node were up to date.
    pub fn handle_frame(&mut self, peer: NodeId, frame: Frame, now: Instant) {
        self.notice_pause(now);
        self.update_ledger_freshness(now);
        let Some(peer_state) = self.peers.get_mut(peer).filter(|peer| peer.linked) else {
            return; // It was still on its way when the link went down.
        };
        peer_state.unreachable = false;
        self.queues.note_news();
        match frame {
            Frame::Operation { id, op, encoded } => self.handle_op(id, op, encoded, now),
            Frame::Awaits { topic, is_awaited } => self.handle_awaits(peer, topic, is_awaited),
            Frame::Confirm => {
                peer_state.confirmation_due = true;
                self.peers.wake(Lane::Progress, Some(peer));
            }
            Frame::Needs { all_messages } => peer_state.accepts_batches = !all_messages,
            Frame::Have(have) => self.handle_have(peer, have, now),
            Frame::Saved(saved) => {
                peer_state.saved = saved;
                self.advance_safe_point(now);
            }
            Frame::Detour { to, from, frame } if to != self.id => {
                self.peers.pass_on(peer, from, to, Encoded::detour(to, from, frame));
            }
            Frame::Detour { from, frame, .. } => self.handle_detour(from, &frame, now),
            Frame::Donor(donor) => self.peers.handle_donor(peer, donor, now),
            Frame::Report(report) => self.handle_report(peer, report, now),
            Frame::Pull { origin, from } => self.peers.handle_pull(peer, origin, from, now),
            Frame::Snapshot { number, index, part } => {
                self.handle_part(peer, number, index, part, now);
            }
            Frame::Post { number, post } => self.handle_post(peer, number, post, now),
            Frame::Posted { number, posted } => {
                self.posts.handle_posted(peer, number, posted, &mut self.peers)
            }
            Frame::Fleeting(message) => self.attachments.deliver_fleeting(
                &message,
                self.replica.topics(),
                &mut self.flight_recorder,
            ),
            Frame::Tick(tick) => {
                if let Some((loaded_at, missed)) = self.disk.uptime.handle_peer(tick, now) {
                    self.age_loaded_messages(loaded_at, |_| missed, now);
                }
                self.handle_peer_clock(peer, tick, now);
            }
            Frame::Goodbye => {
                self.mark_member_left(peer, now); // First, so that it never counts as absent.
                self.handle_node_lost(peer, Loss::Stopped, now);
            }
            Frame::GracePeriods(periods) => {
                let grace = self.limits.presence_grace;
                self.audiences.handle_grace_periods(&periods, &self.replica, grace, now);
            }
            Frame::Released(released) => self.handle_released(peer, released, now),
            Frame::ClaimQuery(query) => self.handle_claim_query(peer, &query, now),
            Frame::ClaimAnswer(answer) => self.handle_claim_answer(peer, answer, now),
            Frame::AnswersQueries | Frame::Hello(_) | Frame::Unknown => {}
        }
    }

    /// Tells the linked peers that this node leaves, so that they take over its sessions.
    pub fn say_goodbye(&mut self) {
        for peer in self.peers.linked() {
            self.peers.push_control(peer, Encoded::goodbye());
        }
    }

    /// Returns whether there is a link to `peer`.
    pub fn is_linked(&self, peer: NodeId) -> bool {
        self.peers.is_linked(peer)
    }

    /// Returns the merged positions of all peers that are linked and reachable.
    pub fn heard_of(&self) -> Position {
        self.peers.heard_of(&self.replica)
    }

    /// Returns whether there is no other live node to hear from.
    pub fn is_alone(&self) -> bool {
        self.peers.liveness.is_alone()
    }

    /// Returns whether every live node is linked, and this node has applied all operations that those nodes
    /// reported as stored.
    pub fn is_caught_up(&self) -> bool {
        self.peers.is_caught_up(self.replica.applied())
    }

    /// Returns whether this node has live peers, and all of them are still catching up with it.
    #[cfg(feature = "node")]
    pub(crate) fn has_only_newcomers(&self) -> bool {
        self.peers.has_only_newcomers()
    }

    /// Returns whether this node still lacks what a live peer had when its link began, `patience` or longer ago.
    #[cfg(feature = "node")]
    pub(crate) fn lacks_backlog_for(&self, patience: std::time::Duration, now: Instant) -> bool {
        let is_old = |node| {
            let linked_at = self.peers.get(node).and_then(|peer| peer.linked_at);
            linked_at.is_some_and(|since| now >= since + patience)
        };
        self.condition.sync.lacked_backlogs(&self.peers.liveness, &self.replica).any(is_old)
    }

    /// Returns how many peers have a working link to this node.
    #[cfg(feature = "node")]
    pub(crate) fn linked_peers(&self) -> usize {
        self.peers.iter().filter(|(_, peer)| peer.linked && !peer.unreachable).count()
    }

    /// Returns how many bytes have arrived of the largest snapshot that a linked peer is sending.
    #[cfg(feature = "node")]
    pub(crate) fn incoming_snapshot_bytes(&self) -> usize {
        let linked = self.peers.iter().filter(|(_, peer)| peer.linked && !peer.unreachable);
        let snapshots = linked.filter_map(|(_, peer)| peer.arriving.as_ref());
        snapshots.map(|snapshot| snapshot.kept_bytes()).max().unwrap_or(0)
    }

    /// Returns whether this node has no link, although a peer may be alive: it counts as live, or went silent a short while ago.
    #[cfg(feature = "node")]
    pub(crate) fn is_cut_off(&self, now: Instant) -> bool {
        let may_live = !self.peers.liveness.is_alone()
            || self.view().has_lost_peer_within(self.limits.dead_kept, now);
        self.linked_peers() == 0 && may_live
    }

    /// Notes that a dead node will not return. Gossip may report a node's death although the node has said goodbye.
    #[cfg(feature = "node")]
    pub(crate) fn record_departure(&mut self, node: NodeId) {
        self.peers.liveness.silent.remove(&node);
    }

    /// Returns how many kept messages and unhandled pushes no peer is known to have. Peers that have stopped answering
    /// still count as having their copies. Messages of retired nodes (`is_past`) are left out.
    #[cfg(feature = "node")]
    pub(crate) fn unreplicated_count(&self) -> usize {
        let is_unreplicated = |id| !self.peers.iter().any(|(_, peer)| peer.have.covers(id));
        let entries = self.replica.topics().iter().flat_map(|(_, topic)| topic.log.iter());
        let messages = entries.filter(|entry| !entry.is_past).map(|entry| entry.id);
        let inboxes = self.replica.shared().values().map(|session| &session.inbox);
        let pushes = inboxes.flat_map(|inbox| inbox.open()).map(|push| push.id);
        messages.chain(pushes).filter(|&id| is_unreplicated(id)).count()
    }

    /// Returns whether every linked peer has stored this node's whole journal, and the other journals up to
    /// `view`. A fixed `view` is needed because peers never fully catch up under steady traffic.
    pub fn has_handed_over(&self, view: &Position) -> bool {
        self.peers.has_handed_over(view, &self.replica)
    }

    /// Returns whether a peer lags so far behind this node's journal that clients should wait for it. Otherwise the
    /// journal would outgrow its tail, and the peer would need a snapshot of everything.
    pub fn is_ahead(&self, now: Instant) -> bool {
        self.peers.is_ahead(self.replica.applied(), now)
    }

    /// Reports to the peers whether this node needs every message at once.
    pub(super) fn announce_needs(&mut self) {
        self.peers.announce_needs(self.subscriptions.len() > self.exclusives.jobs());
    }

    /// Returns when to poll [`Lane::Progress`] for `peer` again, if frames or a batch of operations wait.
    pub fn poll_reports(&self, peer: NodeId) -> Option<Instant> {
        self.peers.progress_due(peer, self.restoring.is_none())
    }

    /// Returns the next frames for `peer` on one lane, about `limit_bytes` of them. [`Lane::Journal`] can
    /// return about as many bytes of posts in addition. Returns nothing if the peer has everything.
    ///
    /// A lane is one kind of traffic on the link. A post is a client's request with pushes, which a node forwards to
    /// the owner of the session.
    pub fn poll_transmit(
        &mut self,
        peer: NodeId,
        lane: Lane,
        limit_bytes: usize,
        now: Instant,
    ) -> Vec<Encoded> {
        let Some(peer_state) = self.peers.get_mut(peer).filter(|peer| peer.linked) else {
            return Vec::new();
        };
        match lane {
            Lane::Control => peer_state.control.drain(..).collect(),
            Lane::Progress => {
                if self.confirmations.take_overdue(now) && self.awaits_safety() {
                    self.request_copies(Reach::Copies);
                }
                self.peers.send_due_batch(peer, now);
                // During a restore, owners may be newer than the `as_of` of a report.
                if self.restoring.is_none() {
                    let (topics, at_once) = (self.replica.topics(), self.limits.at_once.get());
                    let report_on = |topic| self.large.report_on(topic, &self.replica, at_once);
                    self.peers.make_reports(
                        peer,
                        topics,
                        self.limits.steps_at_once(),
                        report_on,
                        now,
                    );
                }
                self.peers.transmit_progress(peer, &self.replica, &self.disk, now)
            }
            Lane::Journal => {
                let source = Source {
                    replica: &self.replica,
                    is_restoring: self.restoring.is_some(),
                    has_schedules: self.schedules.len() > 0,
                    at_once: self.limits.at_once.get(),
                };
                self.peers.transmit_journal(peer, limit_bytes, source, now)
            }
            Lane::Snapshot => {
                if let Some(offer) =
                    peer_state.offer.as_ref().filter(|_| peer_state.snapshot.is_some())
                {
                    // The peer may never get the messages up to here that have left the logs already.
                    self.replica.topics_mut().ledger.skipped.clone_from(&offer.view);
                }
                peer_state.transmit_snapshot(limit_bytes, now)
            }
        }
    }

    /// Sets whether the link to `peer` still carries the parts that [`Lane::Snapshot`] has returned.
    #[cfg(feature = "node")]
    pub(crate) fn set_snapshot_in_flight(
        &mut self,
        peer: NodeId,
        is_in_flight: bool,
        now: Instant,
    ) {
        self.peers.set_snapshot_in_flight(peer, is_in_flight, now);
    }

    /// Applies another node's operation. Holds it back during a restore, and defers it while a dependency is missing.
    pub(super) fn handle_op(&mut self, id: MessageId, mut op: Op, encoded: Encoded, now: Instant) {
        if id.origin == self.id || !self.replica.has_room_for(id.origin) {
            return;
        }
        if let Op::Published { topic, message, .. } = &mut op
            && self.replica.topics().history_of(topic).messages > 0
        {
            message.unshare(); // Otherwise the history would keep the link's whole read buffer.
        }
        if let Some(restoration) = &mut self.restoring {
            restoration.hold(id, op, encoded);
            return;
        }
        if matches!(op, Op::Follows { after } if after.origin == self.id) {
            self.peers.flush_batch(); // Other nodes need this node's operation to continue that journal.
        }
        if self.must_wait(id, &op, now) {
            self.dependencies.defer(id, op, encoded, now);
            return;
        }
        // This operation may release deferred operations of other origins. If any are deferred, do not attribute the
        // progress to a single origin.
        let origin = (!self.dependencies.has_any_deferred()).then_some(id.origin);
        let may_wait = op.may_wait();
        if self.try_apply(id, op, encoded, now) {
            self.apply_deferred_ops(now);
            self.peers.schedule_confirmation(id.origin, may_wait);
            self.handle_operations_applied(origin, now);
        } else if id.seq > self.replica.applied().get(id.origin) {
            self.sweeps.soon(now); // Something before it is missing; the sweep asks for it.
        }
    }

    /// Applies the deferred operations whose dependency will never arrive.
    pub(super) fn give_up_waiting(&mut self, now: Instant) {
        let before = self.replica.applied().clone();
        self.apply_deferred_ops(now);
        if *self.replica.applied() != before {
            self.handle_operations_applied(None, now);
        }
    }

    /// Applies the deferred operations whose dependencies have arrived.
    ///
    /// Repeats until nothing more can be applied, because one operation may release others. The time for which a
    /// message has waited is added to its age.
    pub(super) fn apply_deferred_ops(&mut self, now: Instant) {
        let mut has_progressed = self.dependencies.has_any_deferred();
        while std::mem::take(&mut has_progressed) {
            for origin in self.dependencies.origins() {
                let mut deferred_ops = self.dependencies.take(origin);
                while let Some((id, mut op, mut encoded, deferred_at)) =
                    deferred_ops.pop_front_if(|(id, op, ..)| !self.must_wait(*id, op, now))
                {
                    let waited = now.saturating_duration_since(deferred_at);
                    if let Op::Published { message, .. } = &mut op
                        && waited > PRECISION
                    {
                        message.age_ms = message.age_ms.saturating_add(waited.as_millis() as u64);
                        encoded = encoded.older_by(waited);
                    }
                    has_progressed |= self.try_apply(id, op, encoded, now);
                }
                self.dependencies.put_back(origin, deferred_ops);
            }
        }
    }

    fn must_wait(&self, id: MessageId, op: &Op, now: Instant) -> bool {
        self.dependencies.must_wait(id, op, &self.replica, &self.peers, self.limits.dead_kept, now)
    }

    /// Records in the journal that this node's next operations follow those of `origin` before `next`, unless
    /// that is recorded already.
    pub(super) fn follow_journal(&mut self, origin: NodeId, next: Seq, now: Instant) {
        if origin != self.id
            && let Some(op) = self.dependencies.follow(origin, next)
        {
            self.commit(op, now);
        }
    }

    /// Applies an operation if it is the next in the journal of its origin, and returns true if so. If this node
    /// has doubts about the operation, it counts as applied, but its effect is suspended until they are resolved. A
    /// claim of a session that is connected here is also recorded with that connection.
    pub(super) fn try_apply_next(&mut self, id: MessageId, op: Op, now: Instant) -> bool {
        let is_next = id.seq == self.replica.applied().get(id.origin);
        let op = if is_next { self.replica.suspend(id, op, now) } else { op };
        if is_next {
            self.set_now(now);
            self.take_final_messages(&op);
            self.record_session_effects(id.origin, &op, now);
            if let Op::SessionClaimed(claimed) = &op
                && let Some(attachment) = self.attachments.of_mut(claimed.session.id)
            {
                attachment.evidence.note_claim(claimed, self.id, self.replica.known());
            }
        }
        self.replica.apply(id, op, now)
    }

    /// Applies an operation if it is the next of its origin, and keeps it for peers and for the disk. Returns true if
    /// it was applied.
    pub(super) fn try_apply(
        &mut self,
        id: MessageId,
        op: Op,
        encoded: Encoded,
        now: Instant,
    ) -> bool {
        self.doubt_if_given_up(id, &op);
        let is_next = self.try_apply_next(id, op, now);
        if is_next {
            self.record_time(PRECISION, now);
            self.disk.record(&encoded);
            self.peers.tails.push(id, encoded, &self.limits, now);
        }
        is_next
    }

    /// Continues all that waited for operations, after this node has applied more of them: confirmations to peers,
    /// suspended operations, held reports and waiting pushes. `origin` is the node that made all of the operations, and
    /// peers then get one cumulative confirmation soon. `None` means that the operations had been held up, so they are
    /// confirmed at once.
    pub(super) fn handle_operations_applied(&mut self, origin: Option<NodeId>, now: Instant) {
        let is_urgent = origin.is_none();
        self.peers.confirm(is_urgent, now);
        self.check_doubts(now);
        self.handle_changes(now);
        self.check_catch_up(now);
        self.apply_unblocked_reports(origin, now);
        self.waits.handle_applied(&self.replica, now);
        self.advance_due_waits(now);
    }

    /// Handles a peer's report of what it has stored, which may complete watches, pushes and lease requests.
    ///
    /// If the peer has operations that this node lacks, of a node to which it has no link, an early sweep fetches them.
    fn handle_have(&mut self, peer: NodeId, mut have: Position, now: Instant) {
        self.reinstate_origins_in(&have);
        self.replica.strip(&mut have); // Removes the retired nodes.
        if let Some(before) = self.peers.handle_have(peer, &have, &self.replica, now) {
            self.watches.handle_stored(&before, &have, &self.peers);
        }
        self.advance_safe_point(now);
        for name in std::mem::take(&mut self.exclusives.unanswered) {
            self.check_exclusive(&name, now);
        }
        // Missing operations of a linked origin are usually in flight, so they need no early sweep.
        let applied = self.replica.applied();
        let is_missing = |(origin, next)| next > applied.get(origin) && !self.is_linked(origin);
        if have.iter().any(is_missing) { self.sweeps.soon(now) } else { self.schedule_trim(now) }
    }

    /// Handles a frame of the live node `from` that a third node has passed on.
    ///
    /// Only reports of stored operations and of read positions are accepted this way. Other frames are ignored.
    fn handle_detour(&mut self, from: NodeId, frame: &Bytes, now: Instant) {
        if !self.peers.liveness.is_live(from) {
            return;
        }
        match Frame::decode(frame) {
            Ok(Frame::Have(have)) => self.handle_have(from, have, now),
            Ok(Frame::Report(report)) => self.handle_report(from, report, now),
            _ => {}
        }
    }
}
