//! Pushes: messages from clients that must be handled even if nodes die.
//!
//! A push is accepted by an operation that contains all of it. The client receives an acknowledgement once
//! that operation is [safe](crate::proto::safety). The push is open until the handler has returned. The node
//! that owns the session calls the handler, and is its [runner](super::runner) from then on. If that node dies before
//! the handler has returned, the next owner calls its own handler.
//!
//! A push is *unstored* until it can be acknowledged. A client *waits for room* if its push was put off, for example
//! because its session has too many open ones.

use std::collections::{BTreeMap, VecDeque};

use crate::{
    id::{PushKey, Seq, SessionId},
    message::Message,
    proto::{AttachmentKey, CloseReason, PostKey, readers::attachments::Attachments},
};

/// A client's answer to a question of the application.
type Answer = (SessionId, PushKey, Message);

/// A push that will be acknowledged once everything before `next` in this node's journal is stored.
#[derive(Debug)]
pub(crate) struct UnacknowledgedPush {
    pub(crate) next: Seq,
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

    /// Takes the oldest unacknowledged push if it is safe. This node's journal is safe before `safe_until`.
    pub(crate) fn pop_safe(&mut self, safe_until: Seq) -> Option<UnacknowledgedPush> {
        self.unstored.pop_front_if(|push| push.next <= safe_until)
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
    use crate::proto::Detachment;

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
