//! What the client does with each frame of a node.

use std::{
    collections::BTreeMap,
    mem,
    time::{Duration, Instant},
};

use serde::de::IgnoredAny;
use tracing::info;

use super::{ClientMachine, Liveness, Phase};
use crate::{
    client::{
        deadlines::NodeClock,
        inbox::{Event, ReceivedMark},
        outbox::Acknowledgement,
        questions::Unanswered,
    },
    id::{NodeId, PushKey, SessionId},
    message::{Message, Refusal, question::Round},
    proto::{
        Level,
        wire::postman::{FromNode, Subscribed},
    },
};

impl ClientMachine {
    /// Handles a node's hello frame, which names the client's session. It arrives on each new connection, and again
    /// when an existing connection resumes on the same or another node.
    ///
    /// Tells the application whether its session has expired, moved to another node or resumed. A new connection or
    /// session then resends the unacknowledged pushes, and the client counts as connected.
    fn handle_hello(
        &mut self,
        session: SessionId,
        node: NodeId,
        resumed: bool,
        subscribed: Option<&Subscribed>,
        now: Instant,
    ) {
        let is_new_connection = matches!(self.phase, Phase::Greeting { .. });
        let is_renewed = self.renewal.try_finish();
        let was_lost = is_new_connection && !is_renewed;
        let is_new_session = !resumed || self.session.is_none_or(|(known, _)| known != session);
        if was_lost && self.session_to_continue().is_some() {
            info!(node = %self.nodes.current(), resumed = !is_new_session, "reconnected");
        }
        self.channels.handle_hello(is_new_connection, is_new_session);
        self.connection += 1; // This node knows none of the earlier marks.
        match self.session.replace((session, node)) {
            None => self.outbox.handle_connected(),
            Some((earlier, _)) if is_new_session => {
                self.outbox.handle_new_session(&mut self.dice);
                self.questions.handle_new_session(earlier);
                self.inbox.handle_new_session();
                self.inbox.handle_event(Event::Expired { session, node });
            }
            Some((_, before)) => {
                if before != node {
                    self.channels.handle_move(subscribed, was_lost, &mut self.questions, now);
                    self.questions.handle_move(was_lost);
                    self.inbox.handle_event(Event::Moved { node });
                } else if was_lost {
                    // A renewal emits neither `Interrupted` nor `Resumed`.
                    self.inbox.handle_event(Event::Resumed { node });
                }
                if !is_new_connection {
                    return;
                }
                self.resend();
            }
        }
        self.are_credentials_refused = false;
        self.refusal = None;
        self.denial = None;
        self.phase = Phase::Live { since: now, liveness: Liveness::new(now) };
    }

    /// Asks again for the client's rights and states, if the user was rechecked since the last hello.
    fn record_recheck(&mut self, recheck: Option<String>, node: NodeId) {
        if recheck.is_some() && recheck != self.recheck {
            self.recheck = recheck;
            self.channels.handle_renewal();
            for (_, follower) in &self.inbox.followers {
                let _ = follower.try_send(Event::Resumed { node }); // A state that is so far behind loads anyway.
            }
        }
    }

    /// Passes a decoded frame of the node to the part of the client that handles its kind.
    pub(super) fn handle_frame(&mut self, frame: FromNode, now: Instant) {
        match frame {
            FromNode::Hello {
                session,
                node,
                resumed,
                expires,
                time,
                user,
                cluster,
                series,
                subscribed,
                recheck,
                ..
            } => {
                let previous_users_writes =
                    self.current_user.handle_hello(user, resumed, self.sent_counts());
                if let Some(written) = previous_users_writes {
                    self.discard_previous_user(written, now);
                }
                self.nodes.handle_hello(cluster.as_ref(), &mut self.dice, now);
                self.extend_timeouts_for_handshake(series.is_some());
                self.node_clock = time.map(|time| NodeClock::new(time, now));
                self.handle_hello(session, node, resumed, subscribed.as_ref(), now);
                if mem::take(&mut self.is_session_discarded) || previous_users_writes.is_some() {
                    self.inbox.clear();
                    self.inbox.handle_event(Event::UserChanged { session, node });
                }
                self.record_recheck(recheck, node);
                self.inbox.confirmer.handle_hello();
                self.renewal.handle_accepted(expires, &mut self.dice, now);
            }
            FromNode::Message { id, topic, cause, message, ask: Some(ask), .. }
                if self.answers_questions || message.parse_json::<Round>().is_ok() =>
            {
                let is_new = self.inbox.seen.record(&topic, id, cause);
                if is_new {
                    self.questions.handle_question(ask, message);
                }
            }
            FromNode::Message { .. }
            | FromNode::Fleeting { .. }
            | FromNode::Presence { .. }
            | FromNode::Gap { .. } => self.handle_content(frame),
            FromNode::Answer { to, said, .. } => {
                self.handle_answer(&to, said, now);
                if self.channels.take_renewal_request() {
                    self.reconnect(now);
                }
            }
            FromNode::Mark { number, position } => self.handle_mark(number, position, now),
            FromNode::Acknowledged { key, level, nodes, had: was_accepted_earlier } => {
                if was_accepted_earlier {
                    self.questions.handle_answer(&key, Err(Unanswered::AcceptedEarlier));
                }
                self.handle_acknowledged(&key, Acknowledgement { level, nodes }, now);
            }
            FromNode::Cluster(view) => self.nodes.handle_view(&view, &mut self.dice),
            FromNode::Closed { code, reason } => self.handle_closed(code, &reason, now),
            FromNode::Refused { key, why } => self.handle_refused_push(&key, why, now),
        }
    }

    fn handle_refused_push(&mut self, key: &PushKey, why: Refusal, now: Instant) {
        let error = why.reason().to_owned();
        let refused = Unanswered::Refused(why);
        self.questions.handle_answer(key, Err(refused));
        self.outbox.handle_refused(key, error, self.wait_clock.read(now));
    }

    fn handle_mark(&mut self, number: u64, position: Option<String>, now: Instant) {
        self.inbox.confirmer.handle_mark(number, now);
        let connection = self.connection;
        self.inbox.handle_mark(ReceivedMark { connection, number, position });
    }

    fn handle_content(&mut self, frame: FromNode) {
        if matches!(&frame, FromNode::Gap { topic, .. } if topic.is_private()) {
            self.questions.handle_lost_answers();
        }
        self.channels.handle_frame(frame, &mut self.inbox);
    }

    /// Gives a new connection by polls more time after a slow handshake, because each of its requests passes the
    /// guards.
    fn extend_timeouts_for_handshake(&mut self, is_polling: bool) {
        if !self.is_live() {
            let slow = self.nodes.connect_timeout.slow_handshake();
            self.extra_timeout.handle_connected(if is_polling { slow } else { Duration::ZERO });
        }
    }

    /// Marks a push or a question as stored, so that it is not sent again.
    fn handle_acknowledged(&mut self, key: &PushKey, stored: Acknowledgement, now: Instant) {
        self.questions.handle_acknowledged(key, stored.level);
        if stored.level != Level::Local {
            self.channels.handle_replicated(key);
        }
        self.wait_clock.handle_arrived(now);
        self.outbox.handle_acknowledged(key, stored, self.wait_clock.read(now));
    }

    /// Handles the answer to a question or to a subscription request, or an unrequested report of the node.
    fn handle_answer(
        &mut self,
        to: &PushKey,
        said: Result<Option<Message>, Refusal>,
        now: Instant,
    ) {
        match (said, self.session) {
            (Ok(Some(news)), _) if to.is_news() => {
                if self.inbox.seen.try_record_news(to) {
                    self.channels.handle_news(&news, &mut self.inbox);
                }
            }
            (said, Some((session, _))) if self.channels.is_pending_request(to) => {
                self.questions.forget(to);
                self.channels.handle_answer(
                    said.ok().flatten().as_ref(),
                    session,
                    &mut self.inbox,
                    now,
                );
                self.questions.refuse_waiting(|name| self.channels.stall_refusal(name));
            }
            (said, _) => {
                if let (Err(refusal), Some(clock)) = (&said, &mut self.node_clock) {
                    clock.handle_refusal(refusal, now);
                }
                self.questions.handle_answer(to, said.map_err(Unanswered::Refused));
            }
        }
    }
}

/// Returns whether a frame is a message, a fleeting message or presence. The session can continue if one is skipped.
pub(super) fn is_content(frame: &str) -> bool {
    let fields: BTreeMap<String, IgnoredAny> = serde_json::from_str(frame).unwrap_or_default();
    ["id", "fleeting", "presence"].into_iter().any(|kind| fields.contains_key(kind))
}
