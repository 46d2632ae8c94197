//! Sends the node the changes to the client's subscriptions, one request at a time.
//!
//! A request travels as a *question*: a push that awaits an answer. A channel is *deferred* if the node's last answer
//! was to ask again.

use std::{mem, time::Instant};

use super::{Channel, Channels, moves::UnreplicatedRequest};
use crate::{
    client::{duplicates::DuplicateFilter, errors::SubscribeError, questions::ClientQuestions},
    proto::{
        SessionState,
        wire::channels::{Envelope, Request},
    },
};

/// To how many channels one request subscribes.
const REQUEST_CHANNELS: usize = 32;

impl Channels {
    /// Queues a request that subscribes to or leaves the changed channels, unless an earlier request is still pending.
    ///
    /// Also waits until a scheduled retry is due. A request names a limited number of channels, and the others follow
    /// in the next one.
    pub(in crate::client) fn sync(
        &mut self,
        questions: &mut ClientQuestions,
        seen: &DuplicateFilter,
        now: Instant,
    ) {
        self.retry_at.take_if(|at| *at <= now);
        if self.pending_request.take_if(|(key, _)| !questions.is_open(key)).is_some() {
            self.mark_all_due();
        }
        if self.pending_request.is_some()
            || self.retry_at.is_some()
            || !mem::take(&mut self.may_need_request)
        {
            return;
        }
        let mut request = Request::default();
        // A failing guard may take seconds, so it shares no request with a channel that may succeed.
        let has_healthy =
            self.by_name.values().any(|channel| channel.needs_request && !channel.is_deferred);
        let is_next = |channel: &Channel| {
            channel.needs_request && !(has_healthy && channel.guard_failures.is_some())
        };
        for (name, channel) in self.by_name.iter_mut().filter(|(_, channel)| is_next(channel)) {
            match channel.wanted(name, seen) {
                Some(wanted) if request.subscribe.len() < REQUEST_CHANNELS => {
                    request.subscribe.push(wanted);
                }
                None if request.unsubscribe.len() < SessionState::MAX_TOPICS => {
                    request.unsubscribe.push(name.clone());
                }
                _ => continue,
            }
            channel.needs_request = false;
        }
        if request != Request::default() {
            let left = request.unsubscribe.clone();
            let joined = request.subscribe.iter().map(|wanted| &wanted.topic);
            let names = joined.chain(&left).cloned().collect();
            let key = questions.ask(Envelope::Request(request).encode());
            self.unreplicated = Some(UnreplicatedRequest { key: key.clone(), since: now, names });
            self.pending_request = Some((key, left));
            self.asked_at = Some(now);
        }
    }

    /// Marks all channels for the next request, because a request has failed.
    pub(super) fn mark_all_due(&mut self) {
        self.may_need_request = true;
        for channel in self.by_name.values_mut() {
            channel.needs_request = true;
        }
    }

    pub(in crate::client) fn poll_timeout(&self) -> Option<Instant> {
        self.retry_at
    }

    /// Clears the node's request for a newer credential. Returns true if there was one, so the client should reconnect.
    pub(in crate::client) fn take_renewal_request(&mut self) -> bool {
        mem::take(&mut self.needs_renewal)
    }

    /// Returns the next channel that was accepted or refused, with the result for its waiting `subscribe` calls.
    pub(in crate::client) fn poll_settled(
        &mut self,
    ) -> Option<(String, Result<(), SubscribeError>)> {
        self.results.pop_front()
    }
}
