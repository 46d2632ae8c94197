//! Pushes: messages from clients that must be handled even if nodes die.
//!
//! A push is accepted by an operation that contains all of it. The client receives an acknowledgement once
//! that operation is stored as [`Durability`] asks. The push is open until the handler has returned. The node
//! that owns the session calls the handler. If that node dies before the handler has returned, the next owner
//! calls its own handler.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use super::{AttachmentKey, Core, CoreEvent, PostKey, Refused, check_message};
use crate::{
    id::{MessageId, PushKey, Seq, SessionId},
    message::Message,
    proto::{CloseReason, Durability, Inbox, Level, Op, OpenPush, Recipients},
};

/// How long to wait for lost peers when too few are left for the configured durability. This is longer than
/// it takes to detect a death. After that, the remaining nodes are enough.
const SHORT_FOR: Duration = Duration::from_secs(2);

/// The most pushes of one client that wait to be acknowledged, including those that it sent again. At the
/// limit the client is not read from until some are stored.
const MAX_UNSTORED: usize = 1_024;

/// How long a reconnected client's pushes wait for its earlier pushes that this node has not received. The client
/// does not resend the earlier ones, as another node has acknowledged them. Their operations may be in transit,
/// or on the disk of a node that is about to start. After this time, later pushes may overtake them.
pub(super) const PATIENT_FOR: Duration = Duration::from_secs(3);

/// The result of a push.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Push {
    /// The push is accepted, now or before. [`Core::read`] will return a [`StoredPush`].
    Accepted,
    /// The push cannot be accepted yet: too many are open, or the session is being taken over.
    /// The attachment is [woken](super::Outputs::wakes) when the client may try again.
    Later,
    /// The push is refused, and always will be.
    Refused(Refused),
}

/// An acknowledgement: a push is stored and need not be sent again.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct StoredPush {
    /// The client's key for the push.
    pub key: PushKey,
    /// How safely it is stored.
    pub level: Level,
    /// The number of nodes that have stored it, as far as this one has heard. This node is included.
    pub nodes: usize,
}

/// A push that will be acknowledged once everything before `next` in this node's journal is stored.
#[derive(Debug)]
struct Unstored {
    next: Seq,
    /// For a repeated push, which another node may have accepted first: how many records of all journals had
    /// been queued for the disk when it was repeated.
    recorded: Option<u64>,
    attachment: AttachmentKey,
    /// The post that carried the push, and whose answer acknowledges it.
    post: Option<PostKey>,
    key: PushKey,
}

/// The pushes on their way between clients and handlers.
#[derive(Debug, Default)]
pub(super) struct Pushes {
    /// The pushes that wait to be stored, in the order of this node's journal.
    unstored: VecDeque<Unstored>,
    /// The deadline for lost peers to return, while too few are left for the configured durability.
    short_until: Option<Instant>,
    /// The attachments that are at the limit of open pushes, and wait for the handler to finish one.
    waiting: BTreeMap<SessionId, AttachmentKey>,
    /// The sessions whose next push waits for missing earlier pushes, each with the deadline of that wait.
    patient: BTreeSet<(Instant, SessionId)>,
    /// Answers of clients to questions of the application, which may have been asked on this node.
    pub(super) answers: Vec<(SessionId, PushKey, Message)>,
    /// The sessions whose clients will answer no more questions.
    pub(super) ended: Vec<SessionId>,
    /// The sessions to be closed once all their pushes are handled.
    pub(super) closing: BTreeMap<SessionId, CloseReason>,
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
        self.push_for(attachment, None, key, message, now)
    }

    /// Accepts a push as [`push`](Self::push) does. If it came with a post, the post receives the
    /// acknowledgement.
    pub(super) fn push_for(
        &mut self,
        attachment: AttachmentKey,
        post: Option<PostKey>,
        key: &PushKey,
        message: &Message,
        now: Instant,
    ) -> Push {
        let Some(session) = self.session_of(attachment) else {
            // A failed node has no attachments left. The client may retry, as another node will accept the
            // push.
            let later = self.leaving.then_some(Push::Later);
            return later.unwrap_or(Push::Refused(Refused::NoSession));
        };
        if let Err(refused) = check_message(message, &Recipients::Everyone) {
            return Push::Refused(refused);
        }
        let Some(inbox) = self.replica.inbox(session) else {
            return Push::Refused(Refused::NoSession);
        };
        let unstored = self.attachments.get(attachment).map_or(0, |it| it.unstored);
        if self.leaving || self.is_taking_over(session) || unstored >= MAX_UNSTORED {
            return Push::Later;
        }
        if self.lacks_peers() {
            self.ask_to_reconnect(attachment, now);
            return Push::Later;
        }
        let is_known = inbox.has(key, now);
        if !is_known {
            let due = self.attachments.get(attachment).and_then(|it| it.patient_until);
            if let Some(due) = due.filter(|due| now < *due && inbox.lacks_before(key)) {
                self.pushes.patient.insert((due, session));
                return Push::Later;
            }
            // While peers lag behind, each client has one open push. Its handler may wait for an answer.
            let is_slowed = !inbox.is_idle() && key.answered().is_none() && self.is_ahead(now);
            if !inbox.has_room() || is_slowed {
                self.pushes.waiting.insert(session, attachment);
                return Push::Later;
            }
            let key = key.clone();
            let message = message.clone();
            self.commit(Op::Accepted { session, key, message }, now);
        } else {
            self.follow_acceptance(session, key, now);
        }
        let next = self.replica.applied().get(self.id);
        let recorded = is_known.then(|| self.recorded());
        let key = key.clone();
        self.pushes.unstored.push_back(Unstored { next, recorded, attachment, post, key });
        if let Some(it) = self.attachments.get_mut(attachment) {
            it.unstored += 1;
        }
        self.await_copies(self.limits.durability.peers());
        self.acknowledge_pushes(now);
        Push::Accepted
    }

    /// Orders this node's next operations after the one that first accepted a push, perhaps on another node.
    /// A peer that has stored the next ones has then stored the acceptance, too.
    fn follow_acceptance(&mut self, session: SessionId, key: &PushKey, now: Instant) {
        if let Some(id) = self.open_push(session, key).map(|push| push.id) {
            self.follow_journal(id.origin, id.seq.next(), now);
        }
        self.follow_handled(session, now);
        let dead: Vec<_> = self.dead.keys().copied().collect();
        for origin in dead {
            let next = self.replica.applied().get(origin);
            self.follow_journal(origin, next, now);
        }
    }

    /// Returns the next push that a session's handler must receive, and marks it as begun. Returns `None` if
    /// there is none for this node's handler now:
    ///
    /// - The handler has received all pushes.
    /// - Another node owns the session, or owned it until now and is being asked.
    /// - This node is about to leave, so the next owner calls its handler.
    /// - A snapshot is being restored, which may contain what another handler has done. An event follows
    ///   later.
    ///
    /// A handler that receives one push at a time receives them in the order in which the client sent them,
    /// even if another node owned the session for a while. On every node, the handler's operations for this
    /// push come after the operation that accepted it, and after the operations for earlier pushes.
    pub fn begin_push(&mut self, session: SessionId, now: Instant) -> Option<(PushKey, Message)> {
        let owner = self.replica.session(session)?.claim.node;
        if owner != self.id || self.is_taking_over(session) || self.leaving {
            return None;
        }
        if let Some(restoration) = &mut self.restoring {
            restoration.hold_pushes(session);
            return None;
        }
        let OpenPush { key, id, message, .. } = self.replica.begin_push(session)?.clone();
        // Peers must apply the push before its effects, or they could not record those effects.
        if !self.replica.is_retired(id.origin) {
            self.follow_journal(id.origin, id.seq.next(), now);
        }
        self.follow_handled(session, now);
        Some((key, message))
    }

    /// Orders this node's next operations after the `Handled` operations of a session's pushes.
    fn follow_handled(&mut self, session: SessionId, now: Instant) {
        for (origin, next) in self.replica.take_handled(session).iter() {
            self.follow_journal(origin, next, now);
        }
    }

    /// Records that the handler has returned from a push. Does nothing once this node is about to leave. The
    /// operations of the handler may have been refused by then, so the next owner's handler receives the push
    /// again.
    pub fn finish_push(&mut self, session: SessionId, key: &PushKey, now: Instant) {
        if self.leaving {
            return;
        }
        if self.open_push(session, key).is_some() {
            self.commit(Op::Handled { session, key: key.clone() }, now);
        }
        if let Some(attachment) = self.pushes.waiting.remove(&session) {
            self.wakes.push(attachment);
        }
        if let Some(&reason) = self.pushes.closing.get(&session) {
            self.close_when_idle(session, reason, now);
        }
    }

    /// Marks a push key as handled in a session, although the client has not sent that push.
    pub fn note_push(&mut self, session: SessionId, key: &PushKey, now: Instant) {
        let is_new = |inbox: &Inbox| !inbox.has(key, now);
        if !self.leaving && self.replica.inbox(session).is_some_and(is_new) {
            self.commit(Op::Handled { session, key: key.clone() }, now);
        }
    }

    /// Ends a session once all pushes of its client are handled.
    pub(super) fn close_when_idle(
        &mut self,
        session: SessionId,
        reason: CloseReason,
        now: Instant,
    ) {
        let is_own = self.replica.owner(session) == Some(self.id);
        let is_idle = self.replica.inbox(session).is_none_or(|inbox| inbox.is_idle());
        if is_own && !is_idle {
            // Avoid a deadlock: the close awaits the handler, which may await this client's answer.
            if self.pushes.closing.insert(session, reason).is_none() {
                self.pushes.ended.push(session);
            }
        } else {
            self.pushes.closing.remove(&session);
            self.close(session, reason, now);
        }
    }

    /// Lets the clients push again that were slowed for the sake of peers. A handler may wait for such a client.
    pub(super) fn wake_slowed(&mut self, now: Instant) {
        if !self.is_ahead(now) {
            let has_room =
                |session: &_, _: &mut _| self.replica.inbox(*session).is_none_or(Inbox::has_room);
            self.wakes.extend(self.pushes.waiting.extract_if(.., has_room).map(|(_, key)| key));
        }
    }

    /// Ends the sessions that waited for pushes which another node has handled.
    pub(super) fn close_idle(&mut self, now: Instant) {
        for (session, reason) in self.pushes.closing.clone() {
            if self.replica.inbox(session).is_none_or(Inbox::is_idle) {
                self.close_when_idle(session, reason, now);
            }
        }
    }

    /// Cancels the planned end of an abandoned session, as another node waits for its client now. If the
    /// client said that it is done, the session still ends.
    pub(super) fn forget_giving_up(&mut self, session: SessionId) {
        if let Some(CloseReason::Abandoned(_)) = self.pushes.closing.get(&session) {
            self.pushes.closing.remove(&session);
        }
    }

    /// Returns whether a session ends as soon as all pushes of its client are handled.
    pub fn is_ending(&self, session: SessionId) -> bool {
        self.pushes.closing.contains_key(&session)
    }

    fn open_push(&self, session: SessionId, key: &PushKey) -> Option<&OpenPush> {
        self.replica.inbox(session)?.open().find(|push| push.key == *key)
    }

    /// Queues an event about a push for the handler, if this node owns the session.
    pub(super) fn tell_of_push(&mut self, session: SessionId, key: &PushKey) {
        if key.answered().is_some()
            && let Some(push) = self.open_push(session, key)
        {
            self.pushes.answers.push((session, key.clone(), push.message.clone()));
        }
        self.wake_if_patient(session);
        if let Some(known) = self.replica.session(session)
            && known.claim.node == self.id
            && !self.is_taking_over(session)
        {
            self.events.push_back(CoreEvent::Pushed { session: known.clone() });
        }
    }

    /// Queues events about all open pushes of a session.
    pub(super) fn tell_of_pushes(&mut self, session: SessionId) {
        let inbox = self.replica.inbox(session).into_iter();
        let open: Vec<_> =
            inbox.flat_map(|inbox| inbox.open().map(|push| push.key.clone())).collect();
        for key in open {
            self.tell_of_push(session, &key);
        }
    }

    /// Handles a change of the number of live peers. `may_return` is true if a lost peer may come back.
    pub(super) fn handle_reachable(&mut self, may_return: bool, now: Instant) {
        if self.live.len() >= self.limits.durability.peers() {
            self.pushes.short_until = None;
        } else if may_return {
            self.pushes.short_until = Some(now + SHORT_FOR);
        }
        self.acknowledge_pushes(now);
    }

    /// Returns when to stop waiting, either for peers that should store pushes or for earlier pushes that are
    /// missing.
    pub(super) fn pushes_due(&self) -> Option<Instant> {
        let short = self.pushes.short_until.filter(|_| !self.pushes.unstored.is_empty());
        let patient = self.pushes.patient.first().map(|&(due, _)| due);
        short.into_iter().chain(patient).min()
    }

    /// Wakes a session that waits for missing earlier pushes, because one of them may just have been accepted.
    fn wake_if_patient(&mut self, session: SessionId) {
        if !self.pushes.patient.is_empty()
            && let Some(due) = self.attachment(session).and_then(|it| it.patient_until)
            && self.pushes.patient.remove(&(due, session))
        {
            self.wake_session(session);
        }
    }

    /// Wakes the sessions whose wait for earlier pushes expires by `due`. `None` wakes all that wait.
    pub(super) fn wake_patient(&mut self, due: Option<Instant>) {
        while let Some(&(until, session)) = self.pushes.patient.first()
            && due.is_none_or(|due| until <= due)
        {
            self.pushes.patient.pop_first();
            self.wake_session(session);
        }
    }

    /// Acknowledges the pushes that have reached the configured durability.
    pub(super) fn acknowledge_pushes(&mut self, now: Instant) {
        if self.pushes.unstored.is_empty() {
            return;
        }
        self.pushes.short_until.take_if(|until| *until <= now);
        if self.lacks_peers() {
            for Unstored { attachment, post, .. } in std::mem::take(&mut self.pushes.unstored) {
                if let Some(post) = post {
                    self.finish_one(post);
                }
                self.ask_to_reconnect(attachment, now);
            }
        }
        let stored = self.stored_as_asked();
        let waits_for_disk = self.limits.durability == Durability::Disk && self.durable.is_some();
        while let Some(push) = self.pushes.unstored.front()
            && push.next <= stored
            && (!waits_for_disk || push.recorded.is_none_or(|recorded| self.has_stored(recorded)))
            && let Some(push) = self.pushes.unstored.pop_front()
        {
            let Unstored { next, recorded, attachment, post, key } = push;
            let acknowledgement = self.acknowledgement(key, next, recorded);
            let told = match post {
                Some(post) => {
                    self.note_stored(post, acknowledgement);
                    None
                }
                None => Some(acknowledgement),
            };
            if let Some(it) = self.attachments.get_mut(attachment) {
                it.unstored -= 1;
                it.acknowledged.extend(told);
                it.waiting = false;
                self.wakes.push(attachment);
            }
        }
    }

    /// Returns whether this node has too few peers for [`Durability::Strict`].
    pub fn lacks_peers(&self) -> bool {
        matches!(self.limits.durability, Durability::Strict(wanted) if self.live.len() < wanted)
    }

    fn acknowledgement(&self, key: PushKey, next: Seq, recorded: Option<u64>) -> StoredPush {
        let last = MessageId::new(self.id, Seq::new(next.get().saturating_sub(1)));
        let nodes = 1 + self.stored_on(last);
        let is_on_disk = self.durable.is_some_and(|durable| durable >= next)
            && recorded.is_none_or(|recorded| self.has_stored(recorded));
        let level = match nodes {
            _ if is_on_disk => Level::Disk,
            1 => Level::Local,
            _ => Level::Replicated,
        };
        StoredPush { key, level, nodes }
    }

    /// Returns up to where this node's journal has the configured durability, or the best one available.
    fn stored_as_asked(&self) -> Seq {
        let own = self.replica.applied().get(self.id);
        let stored = match self.limits.durability.peers().min(self.live.len()) {
            _ if self.pushes.short_until.is_some() => Seq::FIRST,
            0 => own,
            reachable => self.stored_on_peers(reachable),
        };
        match self.limits.durability {
            // After a disk failure, the acknowledgement says that the push is not on the disk.
            Durability::Disk => stored.min(self.durable.unwrap_or(own)),
            Durability::Local | Durability::Replicated(_) | Durability::Strict(_) => stored,
        }
    }

    /// Returns up to where at least this many live peers have stored this node's journal.
    fn stored_on_peers(&self, peers: usize) -> Seq {
        let live = self.live.iter().filter_map(|node| self.peers.get(node));
        let mut ends: Vec<_> = live.map(|peer| peer.have.get(self.id)).collect();
        ends.sort_unstable_by(|a, b| b.cmp(a));
        ends.get(peers - 1).copied().unwrap_or(Seq::FIRST)
    }
}
