//! Pushes: messages from clients that must be handled even if nodes die.
//!
//! A push is accepted by an operation that contains all of it. The client receives an acknowledgement once
//! that operation is stored as [`Durability`] asks. The push is open until the handler has returned. The node
//! that owns the session calls the handler, and is its [runner](super::runner) from then on. If that node dies before
//! the handler has returned, the next owner calls its own handler.
//!
//! A push is *unstored* until it can be acknowledged. A client *waits for room* if its push was put off, for example
//! because its session has too many open ones.

use std::{
    collections::{BTreeMap, VecDeque},
    time::{Duration, Instant},
};

use super::durability::StoredPush;
use crate::{
    id::{MessageId, NodeId, PushKey, Seq, SessionId},
    message::Message,
    proto::{
        AttachmentKey, CloseReason, Durability, Level, PostKey, Threshold,
        readers::attachments::Attachments,
        replication::{disk::Disk, peers::Peers},
    },
};

/// A client's answer to a question of the application.
type Answer = (SessionId, PushKey, Message);

/// How long to wait for lost peers when too few are left for the configured durability. This is longer than
/// it takes to detect a death. After that, the remaining nodes are enough.
const LOST_PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// A push that will be acknowledged once everything before `next` in this node's journal is stored.
#[derive(Debug)]
pub(crate) struct UnacknowledgedPush {
    pub(crate) next: Seq,
    /// For a repeated push, which another node may have accepted first: how many records of all journals had
    /// been queued for the disk when it was repeated.
    pub(crate) recorded: Option<u64>,
    pub(crate) attachment: AttachmentKey,
    /// The post that carried the push, and whose answer acknowledges it.
    pub(crate) post: Option<PostKey>,
    pub(crate) key: PushKey,
}

/// The pushes on their way between clients and handlers.
#[derive(Debug, Default)]
pub(crate) struct Pushes {
    /// The pushes that wait to be stored, in the order of this node's journal.
    unstored: VecDeque<UnacknowledgedPush>,
    /// The deadline for lost peers to return, while too few are left for the configured durability.
    lost_peer_deadline: Option<Instant>,
    /// The attachments that are at the limit of open pushes, and wait for the handler to finish one.
    awaiting_room: BTreeMap<SessionId, AttachmentKey>,
    /// Answers of clients to questions of the application, which may have been asked on this node.
    answers: Vec<Answer>,
    /// The sessions whose clients will answer no more questions.
    ended: Vec<SessionId>,
    /// The sessions to be closed once all their pushes are handled.
    closing: BTreeMap<SessionId, CloseReason>,
}

/// The output queues of [`Pushes`].
#[derive(Debug)]
pub(crate) struct PushOutputs<'a> {
    /// The answers of clients to questions of the application.
    pub(crate) answers: &'a mut Vec<Answer>,
    /// The sessions whose clients will answer no more questions.
    pub(crate) ended: &'a mut Vec<SessionId>,
}

impl UnacknowledgedPush {
    /// Returns the acknowledgement of this push, with the level that it has reached by now. `own` is this node.
    ///
    /// `last` is the operation of this node that must be stored for the push to be safe. `nodes` counts the nodes that
    /// have it, including this one.
    pub(crate) fn acknowledgement(self, own: NodeId, peers: &Peers, disk: &Disk) -> StoredPush {
        let last = MessageId::new(own, Seq::new(self.next.get().saturating_sub(1)));
        let nodes = 1 + peers.storing(last).count();
        let is_on_disk =
            disk.durable().is_some_and(|durable| durable >= self.next) && self.is_recorded(disk);
        let level = match nodes {
            _ if is_on_disk => Level::Disk,
            1 => Level::Local,
            _ => Level::Replicated,
        };
        StoredPush { key: self.key, level, nodes }
    }

    fn is_recorded(&self, disk: &Disk) -> bool {
        self.recorded.is_none_or(|recorded| disk.has_stored(recorded))
    }
}

impl Pushes {
    /// Adds a push that is accepted and not yet acknowledged.
    pub(crate) fn add(&mut self, push: UnacknowledgedPush) {
        self.unstored.push_back(push);
    }

    pub(crate) fn has_unstored_pushes(&self) -> bool {
        !self.unstored.is_empty()
    }

    /// Returns the keys of an attachment's pushes that wait to be stored.
    #[cfg(feature = "node")]
    pub(crate) fn unstored_keys(&self, attachment: AttachmentKey) -> Vec<&PushKey> {
        let own = self.unstored.iter().filter(|push| push.attachment == attachment);
        own.map(|push| &push.key).collect()
    }

    /// Takes all pushes that wait to be stored, because they never will be.
    pub(crate) fn take_unstored(&mut self) -> VecDeque<UnacknowledgedPush> {
        std::mem::take(&mut self.unstored)
    }

    /// Takes the pushes of an attachment that wait to be stored, and whose keys pass `is_wanted`.
    pub(crate) fn take_unstored_of(
        &mut self,
        attachment: AttachmentKey,
        is_wanted: impl Fn(&PushKey) -> bool,
    ) -> VecDeque<UnacknowledgedPush> {
        let is_taken =
            |push: &UnacknowledgedPush| push.attachment == attachment && is_wanted(&push.key);
        let (taken, others) = self.take_unstored().into_iter().partition(is_taken);
        self.unstored = others;
        taken
    }

    /// Returns up to where this node's journal has reached `durability`, or the best level that is available.
    /// `journal_end` is the end of the journal. While this node waits for a lost peer, nothing counts as stored.
    pub(crate) fn durable_until(
        &mut self,
        journal_end: Seq,
        durability: Durability,
        peers: &Peers,
        disk: &Disk,
        now: Instant,
    ) -> Seq {
        self.lost_peer_deadline
            .take_if(|until| Threshold::LostPeerTime.is_crossed_if(*until <= now));
        let stored = match peers.awaited_copies(durability) {
            _ if self.lost_peer_deadline.is_some() => Seq::FIRST,
            0 => journal_end,
            reachable => peers.stored_on(reachable),
        };
        match durability {
            // After a disk failure, the acknowledgement says that the push is not on the disk.
            Durability::Disk => stored.min(disk.durable().unwrap_or(journal_end)),
            Durability::Local | Durability::Replicated(_) | Durability::Strict(_) => stored,
        }
    }

    /// Takes the oldest unacknowledged push if it has reached `durability`. This node's journal has reached that level
    /// up to `durable_until`. If a working disk is required, a repeated push also waits until the disk has the
    /// operation that first accepted it, which may be another node's.
    pub(crate) fn pop_stored(
        &mut self,
        durable_until: Seq,
        durability: Durability,
        disk: &Disk,
    ) -> Option<UnacknowledgedPush> {
        let waits_for_disk = durability == Durability::Disk && disk.durable().is_some();
        self.unstored.pop_front_if(|push| {
            push.next <= durable_until && (!waits_for_disk || push.is_recorded(disk))
        })
    }

    /// Starts or ends the wait for lost peers. `are_enough` is true if the live peers suffice for the durability.
    /// `may_return` is true if a lost one may come back.
    pub(crate) fn handle_peers(&mut self, are_enough: bool, may_return: bool, now: Instant) {
        if are_enough {
            self.lost_peer_deadline = None;
        } else if may_return {
            self.lost_peer_deadline = Some(now + LOST_PEER_TIMEOUT);
        }
    }

    /// Returns when to stop waiting for peers that should store pushes.
    pub(crate) fn next_due(&self) -> Option<Instant> {
        self.lost_peer_deadline.filter(|_| self.has_unstored_pushes())
    }

    /// Notes that a client may push again only when its handler has finished a push.
    pub(crate) fn wait_for_room(&mut self, session: SessionId, attachment: AttachmentKey) {
        self.awaiting_room.insert(session, attachment);
    }

    /// Wakes the client of a session, if it waits for room.
    pub(crate) fn wake_client_awaiting_room(
        &mut self,
        session: SessionId,
        attachments: &mut Attachments,
    ) {
        if let Some(key) = self.awaiting_room.remove(&session) {
            attachments.wake_pusher(key);
        }
    }

    /// Wakes all clients that wait for room and have it.
    pub(crate) fn wake_clients_with_room(
        &mut self,
        has_room: impl Fn(SessionId) -> bool,
        attachments: &mut Attachments,
    ) {
        for (_, key) in self.awaiting_room.extract_if(.., |&session, _| has_room(session)) {
            attachments.wake_pusher(key);
        }
    }

    /// Plans to close a session once all its pushes are handled.
    pub(crate) fn close_later(&mut self, session: SessionId, reason: CloseReason) {
        // Avoid a deadlock: the close awaits the handler, which may await this client's answer.
        if self.closing.insert(session, reason).is_none() {
            self.note_ended(session);
        }
    }

    /// Returns why a session will be closed once its pushes are handled, if it will.
    pub(crate) fn close_reason(&self, session: SessionId) -> Option<CloseReason> {
        self.closing.get(&session).copied()
    }

    /// Returns all planned closes.
    pub(crate) fn closing(&self) -> BTreeMap<SessionId, CloseReason> {
        self.closing.clone()
    }

    pub(crate) fn cancel_close(&mut self, session: SessionId) {
        self.closing.remove(&session);
    }

    /// Cancels the planned end of an abandoned session, as another node waits for its client now. If the
    /// client said that it is done, the session still ends.
    pub(crate) fn cancel_abandonment(&mut self, session: SessionId) {
        if let Some(CloseReason::Abandoned(_)) = self.close_reason(session) {
            self.cancel_close(session);
        }
    }

    pub(crate) fn note_answer(&mut self, session: SessionId, key: PushKey, message: Message) {
        self.answers.push((session, key, message));
    }

    /// Notes that the client of a session will answer no more questions.
    pub(crate) fn note_ended(&mut self, session: SessionId) {
        self.ended.push(session);
    }

    /// Lends the output queues to the driver.
    pub(crate) fn outputs(&mut self) -> PushOutputs<'_> {
        PushOutputs { answers: &mut self.answers, ended: &mut self.ended }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::{
        Detachment, TailLimits,
        testing::{node, start},
    };

    #[test]
    fn a_node_that_lost_its_peers_waits_a_moment_before_it_acknowledges_alone() {
        let (mut pushes, now) = (Pushes::default(), start());
        let (peers, own) = (Peers::new(node(1), TailLimits::default()), Seq::new(7));
        pushes.handle_peers(false, true, now);
        let stored = |now| {
            pushes.durable_until(own, Durability::Replicated(1), &peers, &Disk::default(), now)
        };
        assert_eq!([now, now + LOST_PEER_TIMEOUT].map(stored), [Seq::FIRST, own]);
    }

    #[test]
    fn a_session_that_moves_is_still_closed_if_its_client_is_done() {
        let mut pushes = Pushes::default();
        let sessions @ [done, abandoned] = [1, 2].map(SessionId::from_bits);
        pushes.close_later(done, CloseReason::Client);
        pushes.close_later(abandoned, CloseReason::Abandoned(Detachment::Lost));
        for session in sessions {
            pushes.cancel_abandonment(session);
        }
        assert_eq!(
            sessions.map(|session| pushes.close_reason(session)),
            [Some(CloseReason::Client), None]
        );
    }
}
