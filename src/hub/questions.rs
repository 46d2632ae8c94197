//! Tracks the application's questions to clients until they are answered.
//!
//! The client answers with a push whose key names the question. The *caller* is the channel through which the waiting
//! task gets the result.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use tokio::sync::oneshot;

use super::{Hub, traces::traced};
use crate::{
    id::{Cause, MessageId, NodeId, PushKey, SessionId, TopicName},
    message::{AnswerError, Message},
    proto::{Recipients, Refused, wire::MAX_MESSAGE_BYTES},
};

/// A client's answer, or the reason why there is none.
pub(super) type Answered = Result<Message, AnswerError>;

type Caller = oneshot::Sender<Answered>;

/// The questions of this node that have no answer yet.
#[derive(Debug, Default)]
pub(super) struct OpenQuestions {
    asked_count: u64,
    /// The waiting callers, by session and question id. No inner map is empty.
    open: BTreeMap<SessionId, BTreeMap<String, Caller>>,
}

impl OpenQuestions {
    /// Adds a question of this node to a session, and returns its id.
    fn open(&mut self, node: NodeId, session: SessionId, caller: Caller) -> String {
        let id = self.next_id(node);
        self.open.entry(session).or_default().insert(id.clone(), caller);
        id
    }

    fn next_id(&mut self, node: NodeId) -> String {
        self.asked_count += 1;
        format!("{node}.{}", self.asked_count)
    }

    /// Removes an open question, and returns its caller.
    fn close(&mut self, session: SessionId, id: &str) -> Option<Caller> {
        let by_id = self.open.get_mut(&session)?;
        let caller = by_id.remove(id);
        if by_id.is_empty() {
            self.open.remove(&session);
        }
        caller
    }

    /// Removes the callers that wait for answers from an ended session, and returns each with its error.
    pub(super) fn end(
        &mut self,
        session: SessionId,
    ) -> impl Iterator<Item = (Caller, Answered)> + use<> {
        let callers = self.open.remove(&session).into_iter().flat_map(BTreeMap::into_values);
        callers.map(|caller| (caller, Err(AnswerError::SessionOver)))
    }

    /// Removes and returns this answer's caller, with the result. Only the asked session can answer.
    pub(super) fn take(
        &mut self,
        (session, key, message): (SessionId, PushKey, Message),
    ) -> Option<(Caller, Answered)> {
        let (id, is_refused) = key.answered()?;
        let caller = self.close(session, id)?;
        let reason = || message.as_text().unwrap_or_default().to_owned();
        let refused = || AnswerError::Refused { reason: reason() };
        let answer = if is_refused { Err(refused()) } else { Ok(message) };
        Some((caller, answer))
    }
}

impl Hub {
    /// Sends a question to the client of a session, and waits for its answer.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws the question, unless the client has it already.
    pub(crate) async fn ask(
        self: &Arc<Self>,
        session: SessionId,
        message: Message,
        within: Duration,
    ) -> Result<Message, AnswerError> {
        let (sender, answered) = oneshot::channel();
        let id = self.locked(|state| {
            let is_ending = state.core.is_ending(session);
            (!is_ending).then(|| state.questions.open(self.id, session, sender))
        });
        let id = id.ok_or(AnswerError::SessionOver)?;
        let topic = TopicName::private(session);
        let mut question = Question { hub: self, id, session, topic, message: None };
        // This tag on the message marks it as a question, and carries the id.
        let cause = Cause::question(session, &question.id);
        let send = |message| self.with(|core, now| core.send(session, message, Some(cause), now));
        let sent = traced(&question.topic, message, send);
        question.message = Some(sent.map_err(error_of)?);
        self.counters.asked();
        let Ok(answer) = tokio::time::timeout(within, self.receive(answered)).await else {
            self.counters.timed_out();
            return Err(AnswerError::TimedOut { within });
        };
        answer.unwrap_or(Err(AnswerError::NoNode))
    }

    /// Sends a question whose answer nobody awaits. Does nothing if the session or this node has ended.
    #[cfg(feature = "live")]
    pub(crate) fn notify(&self, session: SessionId, message: Message) {
        let _ = self.try_change(|state, now| {
            let cause = Cause::question(session, &state.questions.next_id(self.id));
            state.core.send(session, message, Some(cause), now)
        });
    }
}

fn error_of(refused: Refused) -> AnswerError {
    match refused {
        Refused::Leaving => AnswerError::NoNode,
        Refused::TooLarge { bytes } => AnswerError::TooLarge { bytes, limit: MAX_MESSAGE_BYTES },
        _ => AnswerError::SessionOver,
    }
}

/// A question whose caller waits.
struct Question<'a> {
    hub: &'a Hub,
    id: String,
    session: SessionId,
    topic: TopicName,
    /// The message with the question, once it is sent.
    message: Option<MessageId>,
}

impl Drop for Question<'_> {
    /// Closes the question. If it is still unanswered, also withdraws its message from the client.
    fn drop(&mut self) {
        let _ = self.hub.try_change(|state, now| {
            let is_open = state.questions.close(self.session, &self.id).is_some();
            if let Some(id) = self.message.filter(|_| is_open) {
                // The withdrawal fails if the client already has the question, which is harmless.
                let _ = state.core.withdraw(&self.topic, id, Recipients::Everyone, now);
            }
        });
    }
}
