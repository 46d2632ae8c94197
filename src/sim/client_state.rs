//! The state of a simulated client, which outlives its connections.

use std::{
    collections::{BTreeMap, BTreeSet},
    task::Waker,
};

use super::questions::Questions;
use crate::{
    id::{Cause, MessageId, PushKey, SessionId},
    message::{AnswerError, Message},
    proto::{Close, Entry},
};

/// The state of a simulated client.
#[derive(Default)]
pub(super) struct ClientState {
    pub(super) session: Option<SessionId>,
    /// The epoch of the client's pushes: see [`PushKey::Counted`].
    epoch: u64,
    /// The pushes that are not acknowledged yet, by number.
    outbox: BTreeMap<u64, Message>,
    next_number: u64,
    /// The number of the next push on this connection.
    next_to_push: u64,
    pub(super) acknowledged: usize,
    pub(super) refused: usize,
    pub(super) received: Vec<Message>,
    pub(super) fleeting: Vec<Message>,
    /// The fleeting message that is to be pushed.
    pub(super) next_fleeting: Option<Message>,
    pub(super) questions: Questions,
    ids: BTreeSet<MessageId>,
    causes: BTreeSet<Cause>,
    pub(super) gaps: usize,
    pub(super) expired: usize,
    pub(super) is_connected: bool,
    pub(super) ended: Option<Close>,
    /// Wakes the task that pushes, when there may be something to push.
    pub(super) pusher: Option<Waker>,
}

impl ClientState {
    pub(super) fn new(epoch: u64) -> Self {
        Self { epoch, next_number: 1, next_to_push: 1, ..Self::default() }
    }

    /// Notes a new connection, which belongs to `session`.
    pub(super) fn handle_attached(&mut self, session: SessionId, epoch: u64) {
        let before = self.session.replace(session);
        let is_new = before.is_some_and(|before| before != session);
        self.questions.handle_attached(is_new);
        self.next_fleeting = None;
        if is_new {
            self.expired += 1;
            self.epoch = epoch; // Pushes to a new session are numbered from 1.
            let waiting = std::mem::take(&mut self.outbox);
            self.outbox = (1..).zip(waiting.into_values()).collect();
            self.next_number = 1 + self.outbox.len() as u64;
        }
        // Pushes that are not acknowledged are sent again.
        (self.next_to_push, self.is_connected) = (1, true);
    }

    pub(super) fn push(&mut self, message: Message) {
        self.outbox.insert(self.next_number, message);
        self.next_number += 1;
    }

    /// Returns the next push for this connection.
    pub(super) fn to_push(&self) -> Option<(PushKey, Message)> {
        let Some((&number, message)) = self.outbox.range(self.next_to_push..).next() else {
            return self.questions.to_push();
        };
        Some((PushKey::Counted { epoch: self.epoch, number }, message.clone()))
    }

    /// Notes that this connection has sent a push.
    pub(super) fn handle_pushed(&mut self, key: &PushKey) {
        self.questions.handle_pushed(key);
        if let PushKey::Counted { number, .. } = *key {
            self.next_to_push = number + 1;
        }
    }

    /// Removes a push that the node refused for good.
    pub(super) fn handle_refused(&mut self, key: &PushKey, reason: String) {
        self.questions.settle(key, Err(AnswerError::Refused { reason }));
        self.refused += usize::from(self.remove(key));
    }

    pub(super) fn handle_acknowledged(&mut self, key: &PushKey) {
        self.questions.handle_acknowledged(key);
        self.acknowledged += usize::from(self.remove(key));
    }

    fn remove(&mut self, key: &PushKey) -> bool {
        match *key {
            PushKey::Counted { epoch, number } if epoch == self.epoch => {
                self.outbox.remove(&number).is_some()
            }
            _ => false,
        }
    }

    /// Returns how many pushes are not acknowledged.
    pub(super) fn unacknowledged(&self) -> usize {
        self.outbox.len()
    }

    /// Adds a message that arrived, unless the client has it already.
    pub(super) fn handle_message(&mut self, entry: &Entry) {
        let is_first = self.ids.insert(entry.id())
            && entry.cause().is_none_or(|cause| self.causes.insert(cause.clone()));
        if is_first && !self.questions.take(entry) {
            self.received.push(entry.message().clone());
        }
    }
}
