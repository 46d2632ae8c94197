//! Withdraws the calls that were sent, and whose callers have given up.
//!
//! One request is open at a time. A call keeps its place in the backlog until that request is answered, which also
//! limits how many withdrawals can wait.

use super::ClientQuestions;
use crate::{
    id::PushKey,
    message::Message,
    proto::wire::channels::{Envelope, Request},
};

/// How many calls one request withdraws. Further ones wait for the next request.
const MAX_KEYS: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Withdrawals {
    /// The calls, the oldest first.
    pub(super) calls: Vec<PushKey>,
    /// The open request, and how many of the calls it names.
    request: Option<(PushKey, usize)>,
}

impl Withdrawals {
    fn encode(&self, count: usize) -> Message {
        let withdraw = self.calls[..count].iter().map(PushKey::to_string).collect();
        Envelope::Request(Request { withdraw, ..Request::default() }).encode()
    }
}

impl ClientQuestions {
    /// Frees the places of the calls whose withdrawal is answered, and queues the next request.
    pub(in crate::client) fn sync_withdrawals(&mut self) {
        let Withdrawals { calls, request } = &mut self.withdrawals;
        if let Some((_, count)) = request.take_if(|(key, _)| !self.open.contains_key(key)) {
            for call in calls.drain(..count) {
                self.backlog.remove(&call);
            }
        }
        if request.is_none() && !calls.is_empty() {
            let count = calls.len().min(MAX_KEYS);
            let key = self.ask(self.withdrawals.encode(count));
            self.withdrawals.request = Some((key, count));
        }
    }

    /// Sends a stored request again, because the session's next node may lack it. The request keeps its key, so that
    /// the first answer still counts if each poll reaches another node.
    pub(super) fn repeat_withdrawals(&mut self) {
        if let Some((key, count)) = self.withdrawals.request.clone()
            && self.is_stored(&key)
        {
            self.open.insert(key.clone(), None);
            self.queue_unordered(key, self.withdrawals.encode(count));
        }
    }

    /// Gives the open request up. The next one names its calls again.
    pub(super) fn forget_withdrawal_request(&mut self) {
        if let Some((key, _)) = self.withdrawals.request.take() {
            self.forget(&key);
        }
    }
}
