//! The questions of a simulated client, and those that the application asks it.

use std::collections::BTreeSet;

use crate::{
    id::{Answer, PushKey},
    message::{AnswerError, Message},
    proto::Entry,
};

/// The application of a client, which answers a question or refuses it with a reason.
pub(super) type Answering = Box<dyn FnMut(Message) -> Result<Message, String> + Send>;

/// The questions of a client and to it.
#[derive(Default)]
pub(super) struct Questions {
    asked: u64,
    /// The client's questions that have no answer yet.
    open: BTreeSet<PushKey>,
    unstored: Vec<Unstored>,
    pub(super) answers: Vec<Result<Option<Message>, AnswerError>>,
    pub(super) answering: Option<Answering>,
}

/// A question or an answer that no node has acknowledged.
struct Unstored {
    key: PushKey,
    message: Message,
    /// True if it was pushed on this connection.
    is_pushed: bool,
}

impl Questions {
    pub(super) fn ask(&mut self, message: Message) {
        self.asked += 1;
        let key = PushKey::question(0, self.asked);
        self.open.insert(key.clone());
        self.unstored.push(Unstored { key, message, is_pushed: false });
    }

    /// Handles a new connection. In a new session, nobody answers what the last one had stored.
    pub(super) fn handle_attached(&mut self, is_new_session: bool) {
        self.unstored.iter_mut().for_each(|it| it.is_pushed = false);
        let is_lost =
            |key: &PushKey| is_new_session && self.unstored.iter().all(|it| it.key != *key);
        self.answers
            .extend(self.open.extract_if(.., is_lost).map(|_| Err(AnswerError::SessionOver)));
    }

    pub(super) fn handle_pushed(&mut self, key: &PushKey) {
        self.unstored.iter_mut().for_each(|it| it.is_pushed |= it.key == *key);
    }

    pub(super) fn handle_acknowledged(&mut self, key: &PushKey) {
        self.unstored.retain(|it| it.key != *key);
    }

    /// Records the result of a question, unless it has one.
    pub(super) fn settle(&mut self, key: &PushKey, answer: Result<Option<Message>, AnswerError>) {
        self.handle_acknowledged(key);
        self.answers.extend(self.open.remove(key).then_some(answer));
    }

    /// Handles a message if it is an answer, or a question that the client answers. Returns whether it is.
    pub(super) fn take(&mut self, entry: &Entry) -> bool {
        let Some(cause) = entry.cause() else { return false };
        let message = entry.message().clone();
        if let Some(kind) = cause.as_answer() {
            let reason = message.as_text().unwrap_or_default().to_owned();
            let answer = match kind {
                Answer::Message => Ok(Some(message)),
                Answer::Nothing => Ok(None),
                Answer::Refusal => Err(AnswerError::Refused { reason }),
            };
            self.settle(&cause.key, answer);
            return true;
        }
        let Some((id, answering)) = cause.as_question(entry.topic()).zip(self.answering.as_mut())
        else {
            return false;
        };
        let answer = answering(message);
        let key = PushKey::answer(id, answer.is_err());
        let message = answer.unwrap_or_else(Message::text);
        self.unstored.push(Unstored { key, message, is_pushed: false });
        true
    }

    /// Returns the next question or answer for this connection.
    pub(super) fn to_push(&self) -> Option<(PushKey, Message)> {
        let next = self.unstored.iter().find(|it| !it.is_pushed)?;
        Some((next.key.clone(), next.message.clone()))
    }
}
