//! Accepts the [pushes](crate::proto::pushing::pushes) of clients, acknowledges them, and hands them to handlers.
//!
//! `key.answered()` is set if the push is the client's reply to a request of the server.

use std::time::Instant;

use super::{AttachmentKey, Core, Refused, check_message};
#[cfg(feature = "node")]
use crate::proto::pushing::confirmation_batching::ConfirmationBatching;
use crate::{
    id::{PushKey, SessionId},
    message::Message,
    proto::{
        Act, CloseReason, Inbox, Op, PostKey, PushFacts, PushQueue, Reach, Recipients, StoredPush,
        Threshold, pushing::pushes::UnacknowledgedPush,
    },
};

/// The most pushes of one client that wait to be acknowledged, including those that it sent again. At the
/// limit the client is not read from until some are stored.
const MAX_UNSTORED: usize = 1_024;

/// The result of a push.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Push {
    /// The push is accepted, now or before. [`Core::read`] will return a [`StoredPush`](crate::proto::StoredPush).
    Accepted,
    /// The push cannot be accepted yet: too many are open, the session is being taken over, or the attachment has ended.
    /// The attachment is [woken](super::Outputs::wakes) when the client may try again.
    Later,
    /// The push is refused, and always will be.
    Refused(Refused),
}

impl Core {
    /// Accepts a push from the client of an attachment.
    pub fn push(
        &mut self,
        attachment: AttachmentKey,
        key: &PushKey,
        message: &Message,
        now: Instant,
    ) -> Push {
        let post = None; // The push came over the connection.
        self.push_for(attachment, post, key, message, PushFacts::of_key(key), now)
    }

    /// Accepts a push from the client of `attachment`, with the `facts` that its transport knows about it. A repeated
    /// push is acknowledged again, but not stored twice. Returns `Push::Later` if the client must try again, because
    /// this node is leaving, overloaded or not ready for the session. If the push came in a `post`, a separate request
    /// of the client, the answer to that post carries the acknowledgement.
    pub(crate) fn push_for(
        &mut self,
        attachment: AttachmentKey,
        post: Option<PostKey>,
        key: &PushKey,
        message: &Message,
        facts: PushFacts,
        now: Instant,
    ) -> Push {
        let Some(session) = self.session_of(attachment) else {
            return Push::Later; // The connection is about to close. Its client sends the push again on the next one.
        };
        if let Err(refused) = check_message(message, &Recipients::Everyone) {
            return Push::Refused(refused);
        }
        let Some(inbox) = self.replica.inbox(session) else {
            return Push::Refused(Refused::NoSession);
        };
        let unstored = self.attachments.get(attachment).map_or(0, |attachment| attachment.unstored);
        let is_flooding = Threshold::UnstoredPushes.is_crossed_if(unstored >= MAX_UNSTORED);
        if self.is_taking_over(session) || is_flooding || !self.is_able_to(Act::Record) {
            return Push::Later;
        }
        if !self.is_able_to(Act::Acknowledge) {
            self.ask_to_reconnect(attachment, now);
            return Push::Later;
        }
        let is_duplicate = inbox.has(key, now);
        if !is_duplicate {
            // While peers lag behind, each queue has one open push. Its handler may wait for an answer.
            let is_throttled = !inbox.is_idle()
                && key.answered().is_none()
                && self.is_ahead(now)
                && self.has_open_push_in(session, self.scheduling.topics.queue_of(key, message));
            // The client sends this push again in its next session.
            let is_closing = (self.replica.deferred_close(session).is_some()
                || self.is_spared(session))
                && key.answered().is_none();
            let must_wait = !inbox.has_room() || is_closing || !self.may(Act::Accept, now);
            if must_wait || Threshold::PeerLag.is_crossed_if(is_throttled) {
                self.pushes.wait_for_room(session, attachment);
                return Push::Later;
            }
            self.commit_acceptance(session, key, message, facts, now);
            self.note_if_resent(attachment, key, now);
        } else {
            self.follow_acceptance(session, key, now);
        }
        self.release_resent_push(session, key, now);
        let next = self.replica.applied().get(self.id);
        let key = key.clone();
        self.pushes.add(UnacknowledgedPush { next, attachment, post, key });
        let mut previous_push_at = None;
        if let Some(attached) = self.attachments.get_mut(attachment) {
            attached.unstored += 1;
            previous_push_at =
                attached.pushed_at.replace(now).filter(|_| post.is_none() && !is_duplicate);
        }
        if self.confirmations.must_request(previous_push_at, now) {
            self.request_copies(Reach::Copies);
        }
        self.acknowledge_safe_pushes();
        Push::Accepted
    }

    /// Accepts the calls and answers of a client that has no connection, without acknowledging them. A browser ends the
    /// stream of a page that it leaves before it sends that page's last post.
    pub(super) fn accept_last_calls(
        &mut self,
        session: SessionId,
        pushes: &[(PushKey, Message)],
        now: Instant,
    ) {
        let is_closing = self.is_ending(session)
            || self.replica.deferred_close(session).is_some()
            || self.is_spared(session);
        let may_accept = self.may(Act::Accept, now) && self.is_able_to(Act::Acknowledge);
        if is_closing || self.is_taking_over(session) || !may_accept {
            return;
        }
        for (key, message) in pushes {
            let Some(inbox) = self.replica.inbox(session).filter(|inbox| inbox.has_room()) else {
                return;
            };
            let is_for_channel =
                matches!(self.scheduling.topics.queue_of(key, message), PushQueue::Channel(_));
            let is_answer = key.answered().is_some();
            if !(is_for_channel || is_answer) || inbox.has(key, now) {
                continue;
            }
            if !(key.is_question() || is_answer)
                || check_message(message, &Recipients::Everyone).is_err()
            {
                return; // Later calls must not overtake it.
            }
            self.commit_acceptance(session, key, message, PushFacts::of_key(key), now);
        }
    }

    fn commit_acceptance(
        &mut self,
        session: SessionId,
        key: &PushKey,
        message: &Message,
        facts: PushFacts,
        now: Instant,
    ) {
        let skips_numbers =
            self.replica.inbox(session).is_some_and(|inbox| inbox.would_skip_numbers(key));
        let facts = PushFacts { numbers_by_kind: true, ..facts };
        #[cfg(feature = "node")]
        let facts = facts.with_sender(&self.replica, session, message);
        self.commit(
            Op::Accepted { session, key: key.clone(), message: message.clone(), facts },
            now,
        );
        if skips_numbers {
            // An earlier owner that was away may have acknowledged the pushes in between.
            self.raise_fence(session, now);
        }
    }

    /// Orders this node's next operations after the one that first accepted a push, perhaps on another node.
    /// A peer that has stored the next ones has then stored the acceptance, too.
    ///
    /// They are also ordered after the session's handled pushes, and after the journals of all dead nodes, any of which
    /// may contain the acceptance.
    fn follow_acceptance(&mut self, session: SessionId, key: &PushKey, now: Instant) {
        if let Some(id) = self.replica.open_push(session, key).map(|push| push.id) {
            self.follow_journal(id.origin, id.seq.next(), now);
        }
        self.follow_handled_pushes(session, now);
        let dead: Vec<_> = self.peers.liveness.dead().collect();
        for origin in dead {
            let next = self.replica.applied().get(origin);
            self.follow_journal(origin, next, now);
        }
    }

    /// Orders this node's next operations after the `Handled` operations of a session's pushes.
    pub(super) fn follow_handled_pushes(&mut self, session: SessionId, now: Instant) {
        for (origin, next) in self.replica.take_handled(session).iter() {
            self.follow_journal(origin, next, now);
        }
    }

    /// Records that the handler has returned from a push. Does nothing once this node is about to leave. The
    /// operations of the handler may have been refused by then, so the next owner's handler receives the push
    /// again.
    pub fn finish_push(&mut self, session: SessionId, key: &PushKey, now: Instant) {
        if !self.is_able_to(Act::Record) {
            return;
        }
        if self.replica.open_push(session, key).is_some() {
            self.commit(Op::Handled { session, key: key.clone(), outcome: None }, now);
        }
        self.handle_push_progress(session, now);
    }

    /// Marks a push key as handled in a session, although the client has not sent that push.
    pub fn note_push(&mut self, session: SessionId, key: &PushKey, now: Instant) {
        let is_new = |inbox: &Inbox| !inbox.has(key, now);
        if self.is_able_to(Act::Record) && self.replica.inbox(session).is_some_and(is_new) {
            self.commit(Op::Handled { session, key: key.clone(), outcome: None }, now);
        }
    }

    /// Ends a session once all pushes of its client are handled.
    pub(crate) fn close_when_idle(
        &mut self,
        session: SessionId,
        reason: CloseReason,
        now: Instant,
    ) {
        if self.is_idle(session) {
            self.pushes.cancel_close(session);
            self.close(session, reason, now);
        } else {
            self.pushes.close_later(session, reason);
        }
    }

    /// Returns whether a session has no open push, and its last owner cannot still report one.
    pub(super) fn is_idle(&self, session: SessionId) -> bool {
        self.replica
            .inbox(session)
            .is_none_or(|inbox| inbox.is_idle() && !self.is_taking_over(session))
    }

    /// Wakes the clients that were throttled because peers lagged, once the peers have caught up. A handler may wait
    /// for such a client.
    pub(super) fn wake_throttled_clients(&mut self, now: Instant) {
        if !self.is_ahead(now) {
            let has_room = |session| self.replica.inbox(session).is_none_or(Inbox::has_room);
            self.pushes.wake_clients_with_room(has_room, &mut self.attachments);
        }
    }

    /// Ends the sessions that waited for pushes which another node has handled.
    pub(super) fn close_idle(&mut self, now: Instant) {
        for (session, reason) in self.pushes.closing() {
            self.close_when_idle(session, reason, now);
        }
    }

    /// Returns whether a session ends as soon as all pushes of its client are handled.
    pub fn is_ending(&self, session: SessionId) -> bool {
        self.pushes.close_reason(session).is_some() || self.replica.is_ended(session)
    }

    /// Handles a change of the number of live peers. `may_return` is true if a lost peer may come back.
    pub(super) fn handle_live_peers_changed(&mut self, may_return: bool, now: Instant) {
        let durability = self.limits.durability;
        let are_enough = self.peers.awaited_copies(durability) >= durability.peers();
        self.safe.handle_peers(are_enough, may_return, now);
        self.refresh_condition(now);
        self.advance_safe_point(now);
    }

    pub(super) fn acknowledge_safe_pushes(&mut self) {
        while let Some(push) = self.pushes.pop_safe(self.safe.until(Reach::Copies)) {
            self.acknowledge_push(push);
        }
    }

    /// Asks the clients whose pushes are not safe to reconnect, and so to send them again.
    pub(super) fn return_unsafe_pushes(&mut self, now: Instant) {
        for UnacknowledgedPush { attachment, post, .. } in self.pushes.take_unstored() {
            if let Some(post) = post {
                let acknowledgement = None;
                self.posts.finish_pending(post, acknowledgement, &mut self.peers);
            }
            self.ask_to_reconnect(attachment, now);
        }
    }

    /// Acknowledges a push with the durability level that it has reached, and wakes its connection. If the push came in
    /// a post, a separate request of the client, the acknowledgement goes into the answer to that post instead of over
    /// the connection.
    pub(super) fn acknowledge_push(&mut self, push: UnacknowledgedPush) {
        let (key, post) = (push.attachment, push.post);
        let (level, nodes) = self.level_before(push.next);
        let mut acknowledgement = Some(StoredPush { key: push.key, level, nodes });
        if let Some(post) = post {
            self.posts.finish_pending(post, acknowledgement.take(), &mut self.peers);
        }
        if let Some(attachment) = self.attachments.get_mut(key) {
            attachment.unstored -= 1;
            attachment.acknowledged.extend(acknowledgement);
            attachment.waiting = false;
            self.attachments.wake_pusher(key);
        }
    }

    /// Returns whether pushes wait for their copies, because the peers that must store them are catching up.
    #[cfg(feature = "node")]
    pub(crate) fn is_stalled_by_catch_up(&self, now: Instant) -> bool {
        let needed = self.peers.awaited_copies(self.limits.durability);
        self.awaits_safety() && self.peers.able_to_store(&self.replica, now) < needed
    }

    /// Returns the rules by which this node batches its requests for confirmations.
    #[cfg(feature = "node")]
    pub(crate) fn confirmation_batching(&self) -> &ConfirmationBatching {
        &self.confirmations
    }

    /// Sets whether further operations of the same push are expected. Meanwhile, the driver leaves the lanes in the outputs.
    #[cfg(feature = "node")]
    pub(crate) fn set_corked(&mut self, is_corked: bool) {
        self.peers.set_corked(is_corked);
    }
}

#[cfg(all(test, feature = "node"))]
mod tests {
    use std::{num::NonZeroUsize, time::Duration};

    use super::*;
    use crate::{
        id::NodeId,
        proto::{CoreLimits, Durability, Holder, Lane, Position, TailLimits, testing::start},
    };

    #[test]
    fn a_peer_that_is_catching_up_does_not_shorten_the_wait_for_a_lost_one() {
        let (mut core, mut now) = (Core::new(NodeId::from_bits(1), CoreLimits::default()), start());
        let [old, new] = [2, 3].map(NodeId::from_bits);
        core.handle_link_up(old, Position::new(), now);
        let client = core.attach(None, SessionId::from_bits(1), "/a", &Holder::default(), now).key;
        core.handle_link_up(new, Position::new(), now);
        core.push(client, &"a:1".parse().unwrap(), &"m".into(), now);
        now += Duration::from_secs(3);
        core.handle_timeout(now);

        core.handle_dead(old, now);

        assert!(core.pushes.has_unstored_pushes());
        core.handle_timeout(now + Duration::from_secs(2));
        assert!(!core.pushes.has_unstored_pushes());
    }

    #[test]
    fn a_lasting_wait_for_a_peer_that_needs_a_snapshot_is_noticed() {
        let tail = TailLimits { ops: NonZeroUsize::MIN, ..TailLimits::default() };
        let limits =
            CoreLimits { tail, durability: Durability::Strict(1), ..CoreLimits::default() };
        let (mut core, now) = (Core::new(NodeId::from_bits(1), limits), start());
        let attach = |session| {
            core.attach(None, SessionId::from_bits(session), "/a", &Holder::default(), now).key
        };
        let attachments = Vec::from_iter((1..10).map(attach));
        let peer = NodeId::from_bits(2);
        core.handle_link_up(peer, Position::new(), now);
        core.poll_transmit(peer, Lane::Journal, usize::MAX, now);
        let later = now + Duration::from_secs(5);
        assert!(!core.is_stalled_by_catch_up(later));

        core.push(attachments[0], &"a:1".parse().unwrap(), &"m".into(), now);

        assert!(!core.is_stalled_by_catch_up(now) && core.is_stalled_by_catch_up(later));
    }
}
