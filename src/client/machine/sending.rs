//! What the client sends next, and what has to wait.
//!
//! A channel is *apart* if its questions have an order of their own. All other writes share the *common* order.

use std::time::{Duration, Instant};

use super::{ClientMachine, Phase, Transmit};
use crate::{
    client::{nodes::ConnectTimeout, outbox::PushSerial},
    id::PushKey,
    message::Message,
    proto::wire::{
        channels::{Envelope, Request},
        postman::FromClient,
    },
};

impl ClientMachine {
    /// Returns the next ping or frame to send, or `None` if there is nothing or no connection.
    pub(in crate::client) fn poll_transmit(&mut self, now: Instant) -> Option<Transmit> {
        let Phase::Live { liveness, .. } = &mut self.phase else { return None };
        if liveness.take_due_ping() {
            return Some(Transmit::Ping);
        }
        self.sync_channels(now);
        self.questions.sync_withdrawals();
        if let Some(topic) = self.inbox.differing_topic.take() {
            self.questions.report_other_data(&topic);
        }
        let frame = self.poll_frame(now)?;
        if let FromClient::Push { message, .. } = &frame
            && let Phase::Live { liveness, .. } = &mut self.phase
        {
            liveness.handle_pushed(message.len(), now);
        }
        Some(Transmit::Frame(frame))
    }

    /// Queues an empty subscription request in place of a ping. Its answer arrives with a poll, which shows that polls
    /// work.
    pub(in crate::client) fn queue_poll_test(&mut self) {
        if let Some(earlier) = self.poll_test_key.take() {
            self.questions.forget(&earlier);
        }
        let request = Envelope::Request(Request::default());
        self.poll_test_key = Some(self.questions.ask(request.encode()));
    }

    /// Returns how much longer than usual a poll may take. The machine itself limits the first one.
    pub(in crate::client) const fn extra_timeout_of_polls(&self) -> Duration {
        if self.is_live() { self.extra_timeout.polls } else { ConnectTimeout::LONGEST }
    }

    pub(in crate::client) const fn handle_posting(&mut self, now: Instant) {
        self.extra_timeout.handle_posting(now);
    }

    /// Handles the response to a post. The poll may hang on another node meanwhile. So the response is a sign of life
    /// only after a slow upload.
    pub(in crate::client) fn handle_post_answered(&mut self, was_slow_upload: bool, now: Instant) {
        self.extra_timeout.handle_posted(was_slow_upload, now);
        if was_slow_upload {
            self.handle_sign_of_life(now);
        }
    }

    /// Queues a request for the changed subscriptions.
    pub(in crate::client) fn sync_channels(&mut self, now: Instant) {
        if self.session.is_some() {
            self.channels.sync(&mut self.questions, &self.inbox.seen, now);
        }
    }

    /// Returns the channel that a message goes to, if that is apart.
    pub(in crate::client) fn apart_channel_of<'a>(&self, message: &'a Message) -> Option<&'a str> {
        // Calls may outlast their subscription, and those of the next one must not overtake them.
        Envelope::topic_of(message).filter(|channel| {
            self.channels.is_apart(channel) || self.questions.has_backlog(channel)
        })
    }

    /// Returns the next frame to send: first a confirmation, then questions and pushes in their order, then fleeting
    /// messages. Holds writes back while their user is unknown or their channel is reopening.
    fn poll_frame(&mut self, now: Instant) -> Option<FromClient> {
        let confirmation = self.inbox.poll_confirmation(self.connection, now);
        if self.current_user.unverified().is_some() {
            return confirmation;
        }
        confirmation.or_else(|| self.poll_write(now))
    }

    /// Returns the next write. The common order takes turns with the channels that are apart, which share its window.
    fn poll_write(&mut self, now: Instant) -> Option<FromClient> {
        let is_reopening = self.channels.has_reopening_request();
        let is_common_held = is_reopening || self.is_waiting_for_channel();
        if self.has_common_sent_last
            && let Some(call) = self.poll_apart(now)
        {
            return Some(call);
        }
        if !is_common_held && let Some(frame) = self.poll_common(now) {
            self.has_common_sent_last = true;
            return Some(frame);
        }
        let unordered = if is_reopening {
            self.questions.poll_request()
        } else {
            self.questions.poll_transmit()
        };
        unordered.or_else(|| self.poll_apart(now)).or_else(|| self.poll_fleeting(is_common_held))
    }

    /// Returns the next question or push of the common order, unless its window is full. Neither overtakes the other.
    fn poll_common(&mut self, now: Instant) -> Option<FromClient> {
        let next_push = self.outbox.first_unsent();
        if self.questions.holds_up(next_push) {
            return self.questions.poll_before(next_push);
        }
        let channel = self.outbox.unsent().next().and_then(|(_, push)| Envelope::topic_of(push));
        if channel.is_some_and(|channel| self.questions.holds_up_in(channel, next_push)) {
            return None;
        }
        self.outbox.poll_transmit(self.wait_clock.read(now))
    }

    /// Returns the next question to a channel that is apart. It waits for that channel's subscription and pushes.
    fn poll_apart(&mut self, now: Instant) -> Option<FromClient> {
        let may_send = |channel: &str, after: PushSerial| {
            let mut earlier = self.outbox.unsent().take_while(|(serial, _)| *serial <= after);
            !self.channels.is_joining(channel)
                && !earlier.any(|(_, push)| Envelope::topic_of(push) == Some(channel))
        };
        let node_time = |deadline: Instant| {
            self.node_clock?
                .after(deadline.saturating_duration_since(self.wait_clock.read(now)), now)
        };
        let call = self.questions.poll_apart(may_send, node_time)?;
        self.has_common_sent_last = false;
        Some(call)
    }

    /// Returns whether a push goes to a channel that the new session has yet to join. The client would miss the events
    /// that this push causes. So the whole common order waits, unless that channel's guard keeps failing.
    fn is_waiting_for_channel(&self) -> bool {
        let mut pushes = self.outbox.messages().chain(self.questions.common_messages());
        self.channels.is_any_rejoining()
            && pushes.any(|message| {
                Envelope::topic_of(message).is_some_and(|topic| self.channels.is_rejoining(topic))
            })
    }

    /// Returns the next fleeting message to send.
    fn poll_fleeting(&mut self, is_common_held: bool) -> Option<FromClient> {
        let is_held = |message: &Message| match self.apart_channel_of(message) {
            Some(channel) => self.channels.is_joining(channel),
            None => is_common_held,
        };
        let at = self.unsent_fleeting.iter().position(|(_, message)| !is_held(message))?;
        let (_, message) = self.unsent_fleeting.remove(at)?;
        self.fleeting_sent += 1;
        let key = PushKey::Named(format!("fleeting {}", self.fleeting_sent).into());
        Some(FromClient::Fleeting { key, message })
    }
}
