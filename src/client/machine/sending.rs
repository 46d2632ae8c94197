//! What the client sends next, and what has to wait.
//!
//! A *question* is a push that awaits an answer: a call, or a request about channels. *Writes* are all kinds of pushes.

use std::time::{Duration, Instant};

use super::{ClientMachine, Phase, Transmit};
use crate::{
    client::{errors::SubscribeError, nodes::ConnectTimeout},
    id::PushKey,
    proto::wire::{
        channels::{Envelope, Request},
        postman::{FromClient, FromNode},
    },
};

impl ClientMachine {
    /// Returns the next ping or frame to send, or `None` if there is nothing or no connection. If the node's version
    /// has no channels, a push to a channel is refused locally instead of being sent.
    pub(in crate::client) fn poll_transmit(&mut self, now: Instant) -> Option<Transmit> {
        let Phase::Live { liveness, .. } = &mut self.phase else { return None };
        if liveness.take_due_ping() {
            return Some(Transmit::Ping);
        }
        self.sync_channels(now);
        loop {
            match self.poll_frame(now)? {
                // The handler of an earlier version would take it for a message to the client's own path.
                FromClient::Push { key, message, .. }
                    if self.node_lacks_channels && Envelope::is_one(&message) =>
                {
                    let error = SubscribeError::OldNode.to_string();
                    self.handle_frame(FromNode::Refused { key, error }, now);
                }
                frame => {
                    if let FromClient::Push { message, .. } = &frame
                        && let Phase::Live { liveness, .. } = &mut self.phase
                    {
                        liveness.handle_pushed(message.len(), now);
                    }
                    return Some(Transmit::Frame(frame));
                }
            }
        }
    }

    /// Queues an empty subscription request in place of a ping. Its answer arrives with a poll, which shows that polls
    /// work. Returns false if the node's version has no channels.
    pub(in crate::client) fn try_queue_poll_test(&mut self) -> bool {
        if let Some(earlier) = self.poll_test_key.take() {
            self.questions.forget(&earlier);
        }
        if !self.node_lacks_channels {
            self.poll_test_key =
                Some(self.questions.ask(Envelope::Request(Request::default()).encode()));
        }
        self.poll_test_key.is_some()
    }

    /// Returns how much longer than usual a poll may take. The machine itself limits the first one.
    pub(in crate::client) const fn extra_timeout_of_polls(&self) -> Duration {
        if self.is_live() { self.extra_timeout.polls } else { ConnectTimeout::LONGEST }
    }

    pub(in crate::client) const fn handle_posting(&mut self, now: Instant) {
        self.extra_timeout.handle_posting(now);
    }

    /// Handles the response to a post. The poll may hang on another node meanwhile. So the response is a sign of life
    /// only after a slow upload, or if polls cannot be tested.
    pub(in crate::client) fn handle_post_answered(&mut self, was_slow_upload: bool, now: Instant) {
        self.extra_timeout.handle_posted(was_slow_upload, now);
        if was_slow_upload || self.node_lacks_channels {
            self.handle_sign_of_life(now);
        }
    }

    /// Queues a request for the changed subscriptions, or fails them if the node's version has no channels.
    pub(in crate::client) fn sync_channels(&mut self, now: Instant) {
        if self.node_lacks_channels {
            self.channels.handle_old_node();
        } else if self.session.is_some() {
            self.channels.sync(&mut self.questions, &self.inbox.seen, now);
        }
    }

    /// Returns the next frame to send: first a confirmation, then questions and pushes in their order, then fleeting
    /// messages. Holds writes back while their user is unknown or their channel is reopening.
    fn poll_frame(&mut self, now: Instant) -> Option<FromClient> {
        let confirmation = self.inbox.poll_confirmation(self.connection, now);
        if self.current_user.unverified().is_some() {
            return confirmation;
        }
        if let Some(request) = self.channels.reopening_request() {
            return confirmation.or_else(|| self.questions.poll_transmit(Some(request)));
        }
        let only_key = None; // Any request about channels may go, and any answer to the node.
        if self.is_waiting_for_channel() {
            return confirmation.or_else(|| self.questions.poll_transmit(only_key));
        }
        confirmation
            .or_else(|| self.poll_ordered(now))
            .or_else(|| self.questions.poll_transmit(only_key))
            .or_else(|| self.poll_fleeting())
    }

    /// Returns the application's next question or push, unless its window is full. Neither overtakes the other.
    fn poll_ordered(&mut self, now: Instant) -> Option<FromClient> {
        let next_push = self.outbox.first_unsent();
        if self.questions.holds_up(next_push) {
            self.questions.poll_before(next_push)
        } else {
            self.outbox.poll_transmit(self.wait_clock.read(now))
        }
    }

    /// Returns whether a push goes to a channel that the new session has yet to join. The client would miss the events
    /// that this push causes. Pushes keep their order, so all wait, unless that channel's guard keeps failing.
    fn is_waiting_for_channel(&self) -> bool {
        let mut pushes = self.outbox.messages().chain(self.questions.messages());
        !self.node_lacks_channels
            && self.channels.is_any_rejoining()
            && pushes.any(|message| {
                Envelope::topic_of(message).is_some_and(|topic| self.channels.is_rejoining(topic))
            })
    }

    /// Returns the next fleeting message to send. Drops those for channels if the node's version has none.
    fn poll_fleeting(&mut self) -> Option<FromClient> {
        self.unsent_fleeting
            .retain(|(_, message)| !self.node_lacks_channels || !Envelope::is_one(message));
        let (_, message) = self.unsent_fleeting.pop_front()?;
        self.fleeting_sent += 1;
        // The key must be unique within the session: nodes of earlier versions take the message for a push.
        let key = PushKey::Named(format!("fleeting {}", self.fleeting_sent).into());
        Some(FromClient::Fleeting { key, message })
    }
}
