//! HTTP long polling: handles a client's polls (GET) and posts (POST), whichever node receives them.
//!
//! A client that wants to upgrade first *probes* the WebSocket with a ping. A `Channel` here is the session of one
//! namespace. It is *away* while its client has no open poll on this node.

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use scopeguard::ScopeGuard;

use super::{
    Endpoint,
    connection::{ConnectionState, End, EngineConnection, EngineTransport},
    packet::{self, Parser, Sink as _},
};
use crate::{
    base::clock,
    id::NodeId,
    proto::{AttachmentKey, Mark},
    server::{signals::ResettableTimer, write_queue::Backlog},
};

/// How long each further poll that arrives during an upgrade is parked. The first one is answered at once, because its
/// client upgrades only after that.
const PROBED_TIMEOUT: Duration = Duration::from_millis(100);

/// The timeout for an upgrade from polling to WebSocket.
pub(super) const UPGRADE_TIMEOUT: Duration = Duration::from_secs(10);

/// The connection refuses this request. The client must open a new connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::server) struct Refused;

/// Why a post was refused. The client must open a new connection.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::server) enum PostError {
    /// The connection is over, or does not poll.
    Unknown,
    /// A packet is invalid, which has ended the connection.
    Malformed,
}

impl From<Refused> for PostError {
    fn from(_: Refused) -> Self {
        Self::Unknown
    }
}

/// Identifies a poll, to detect that a proxy has sent it again.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct PollId {
    /// The client's id for the poll, from the `t` query parameter.
    pub(super) name: String,
    /// The node that received the HTTP request.
    pub(super) via: NodeId,
}

/// The last poll response, kept in case a proxy retries the poll.
///
/// If the node that forwards a response dies, a proxy retries the poll on another node, and the client needs
/// the same response again. But some clients give all their polls the same name, and need the next response.
/// So a response is replayed at most once for each name, and only if the poll arrives through another node.
#[derive(Debug)]
pub(super) struct LastAnswer {
    poll: PollId,
    /// The response to replay. `None` once a second poll with the same name has arrived.
    answer: Option<String>,
    /// True if the answer did not reach the forwarding node. Then any node may ask for it again.
    is_lost: bool,
}

impl LastAnswer {
    /// Returns the stored response if `poll` is a retry of the last poll: it has the same name, and either it came
    /// through another node or the response was lost. The response is replayed at most once. A poll with another name
    /// clears `last_answer`.
    fn repeat(last_answer: &mut Option<Self>, poll: Option<&PollId>) -> Option<String> {
        let Some(matching) = last_answer
            .as_mut()
            .filter(|answer| poll.is_some_and(|poll| poll.name == answer.poll.name))
        else {
            *last_answer = None;
            return None;
        };
        matching
            .answer
            .take()
            .filter(|_| matching.is_lost || poll.is_some_and(|poll| poll.via != matching.poll.via))
    }

    /// Records the answer to a poll.
    fn set(last: &mut Option<Self>, poll: PollId, answer: &str) {
        last.get_or_insert_with(|| Self { poll, answer: Some(answer.to_owned()), is_lost: false });
    }
}

impl EngineConnection {
    /// Waits for outgoing packets and returns the poll's response. `poll` is `None` if the client's
    /// polls have no ids.
    ///
    /// # Errors
    ///
    /// [`Refused`]: the connection has ended or is not polling. A second concurrent poll also ends it.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future ends the connection: its client has dropped the poll.
    pub(super) async fn poll(&self, poll: Option<PollId>) -> Result<String, Refused> {
        if let Some(last) = self.begin_poll(poll.as_ref())? {
            return Ok(last);
        }
        // A drop before the response means that the client aborted, and ends the connection.
        let abort = scopeguard::guard((), |()| {
            if self.state.lock().is_parked {
                self.end(End::Silent);
            }
        });
        let mut timer = ResettableTimer::new(self.state.lock().due());
        let answer = poll_fn(|cx| {
            loop {
                if let Poll::Ready(answer) = self.poll_packets(cx) {
                    return Poll::Ready(answer);
                }
                timer.set(self.state.lock().due());
                ready!(timer.poll(cx));
            }
        })
        .await;
        ScopeGuard::into_inner(abort);
        if let (Some(poll), Ok(answer)) = (poll, &answer) {
            LastAnswer::set(&mut self.state.lock().last_poll_answer, poll, answer);
        }
        answer
    }

    /// Starts a poll, which confirms the previous response. Returns a response if one is ready at once: the replay for
    /// a retried poll, or the last packet of an ended connection. `None` means that the poll now waits (`is_parked`).
    /// Fails if the connection does not poll any more. A second poll while one waits fails too, and ends the
    /// connection.
    fn begin_poll(&self, poll: Option<&PollId>) -> Result<Option<String>, Refused> {
        if let Some(answer) = LastAnswer::repeat(&mut self.state.lock().last_poll_answer, poll) {
            return Ok(Some(answer));
        }
        let now = clock::now();
        self.check_alive(now)?;
        let mut state = self.state.lock();
        if state.is_parked {
            drop(state);
            self.end_with(End::Malformed, Some(packet::CLOSE));
            return Err(Refused);
        }
        match &mut state.transport {
            EngineTransport::Polled => {}
            EngineTransport::Probed { noop_at, pause, .. } => {
                *noop_at = now + std::mem::replace(pause, PROBED_TIMEOUT);
            }
            EngineTransport::Ended { last, .. } => {
                return last.take().map(|last| Some(last.to_owned())).ok_or(Refused);
            }
            EngineTransport::Socket | EngineTransport::Moved { .. } => return Err(Refused),
        }
        state.is_parked = true;
        let marks = std::mem::take(&mut state.marks);
        let is_away = false;
        state.channels.iter().for_each(|channel| channel.set_away(is_away));
        drop(state);
        self.acknowledge_all(marks);
        Ok(None)
    }

    /// Runs the heartbeat, and ends the connection if the client has timed out.
    pub(super) fn check_alive(&self, now: Instant) -> Result<(), Refused> {
        if self.state.lock().try_keep_alive(now, &self.endpoint.settings) {
            return Ok(());
        }
        self.end(End::Silent);
        Err(Refused)
    }

    /// Collects the pending packets, and returns them as the poll's response once there is one.
    fn poll_packets(&self, cx: &Context<'_>) -> Poll<Result<String, Refused>> {
        let now = clock::now();
        let mut packets = String::new();
        let mut has_more = self.check_alive(now).is_ok() && self.is_polling();
        while has_more && packets.has_room() {
            let backlog = self.write(&mut packets, cx).unwrap_or_else(|end| {
                // The Python client takes a CLOSE packet as final. All clients reconnect after a refused poll.
                self.end(end);
                Backlog::Empty
            });
            has_more = backlog == Backlog::More;
        }
        self.state.lock().answer(packets, now)
    }

    /// Handles the packets of a post, after those of earlier posts. A close packet or a malformed one ends the
    /// connection, and sets the packet with which the client's poll is answered.
    pub(super) async fn post(self: &Arc<Self>, body: &str) -> Result<(), PostError> {
        let mut parser = self.parser.lock().await;
        if !self.is_polling() {
            return Err(PostError::Unknown);
        }
        self.check_alive(clock::now())?;
        self.state.lock().is_handling_packets = true;
        let handled = self.receive_all(&mut parser, body).await;
        self.state.lock().is_handling_packets = false;
        match handled {
            Ok(()) => Ok(()),
            Err(End::Left) => {
                self.end_with(End::Left, Some(packet::NOOP));
                Ok(())
            }
            Err(end) => {
                let is_parked = self.state.lock().is_parked;
                self.end_with(end, is_parked.then_some(packet::CLOSE));
                Err(PostError::Malformed)
            }
        }
    }

    /// Returns whether a further post may be answered before it is handled. Otherwise its client must wait.
    pub(super) fn has_room_for_posts(&self) -> bool {
        self.state.lock().posted_bytes < 2 * self.endpoint.settings.max_bytes()
    }

    /// Handles the packets of a post one after the other.
    async fn receive_all(self: &Arc<Self>, parser: &mut Parser, body: &str) -> Result<(), End> {
        for text in body.split(packet::SEPARATOR) {
            if let Some(work) = self.receive(parser, packet::parse(text)?)? {
                work.await;
            }
        }
        Ok(())
    }

    /// Returns whether the last answer is kept for a proxy that repeats its poll.
    pub(super) fn can_repeat_answer(&self) -> bool {
        self.state.lock().last_poll_answer.as_ref().is_some_and(|last| last.answer.is_some())
    }

    /// Records that the last answer did not reach the node that forwarded its poll.
    pub(super) fn handle_lost_answer(&self) {
        self.state.lock().last_poll_answer.iter_mut().for_each(|last| last.is_lost = true);
    }

    /// Ends the connection because a forwarded poll or its response was lost, possibly seconds ago.
    /// A client that has upgraded since then has received all responses, and keeps its connection.
    pub(super) fn handle_lost_poll(&self) {
        if self.is_polling() {
            self.end(End::Silent);
        }
    }

    /// Returns whether a close waits for the client's next poll, and none of its requests is in progress.
    fn has_unfetched_close(&self) -> bool {
        let state = self.state.lock();
        let is_idle = !state.is_parked && state.posted_bytes == 0;
        is_idle && state.channels.iter().any(|channel| channel.feed.ended().is_some())
    }

    fn is_polling(&self) -> bool {
        matches!(
            self.state.lock().transport,
            EngineTransport::Polled | EngineTransport::Probed { .. }
        )
    }

    /// Starts an upgrade: a node has received the client's WebSocket probe. Polls now return quickly.
    ///
    /// # Errors
    ///
    /// [`Refused`]: the connection is over, or another WebSocket upgrades it or has done so. Or the client is ahead of
    /// its handler, and would give up while the upgrade waits for that.
    pub(super) fn probe(&self) -> Result<(), Refused> {
        let mut state = self.state.lock();
        if state.transport != EngineTransport::Polled || state.is_behind() {
            return Err(Refused);
        }
        let now = clock::now();
        state.transport = EngineTransport::Probed {
            noop_at: now,
            pause: Duration::ZERO,
            until: now + UPGRADE_TIMEOUT,
        };
        state.wake();
        Ok(())
    }

    /// Cancels the upgrade and returns to polling, because the WebSocket is gone.
    pub(super) fn forget_probe(&self) {
        let mut state = self.state.lock();
        if let EngineTransport::Probed { .. } = state.transport {
            state.transport = EngineTransport::Polled;
        }
    }

    /// Completes the upgrade and stops polling. A client upgrades only after it has all poll responses. Returns the
    /// parser, which may have the first part of a packet.
    ///
    /// # Errors
    ///
    /// [`Refused`]: the connection is not being upgraded.
    pub(super) async fn upgrade(&self, transport: EngineTransport) -> Result<Parser, Refused> {
        let mut parser = self.parser.lock().await; // Finish earlier POSTs before any WebSocket packet.
        if transport != EngineTransport::Socket {
            // Only a connected namespace can move to another node.
            let connecting = self.state.lock().connecting.clone();
            for (_, connected) in connecting {
                connected.cancelled().await;
            }
        }
        let mut state = self.state.lock();
        if !matches!(state.transport, EngineTransport::Probed { .. }) {
            return Err(Refused);
        }
        state.transport = transport;
        state.is_parked = false;
        state.last_poll_answer = None;
        let marks = std::mem::take(&mut state.marks);
        let is_away = true; // Unless the WebSocket is on this node.
        for channel in &state.channels {
            match transport {
                EngineTransport::Socket => channel.set_upgraded(),
                _ => channel.set_away(is_away),
            }
        }
        state.wake();
        drop(state);
        self.acknowledge_all(marks);
        Ok(std::mem::take(&mut parser))
    }

    /// Records that the client has received everything up to these marks.
    pub(super) fn acknowledge_all(&self, marks: Vec<(AttachmentKey, Mark)>) {
        if !marks.is_empty() {
            self.endpoint.hub.with(|core, _| {
                for (key, mark) in marks {
                    core.acknowledge(key, mark);
                }
            });
        }
    }
}

impl Endpoint {
    /// Ends the connections whose clients a drain has sent away, and that have not polled since.
    ///
    /// After a failed request, a client opens a new connection and does not close the old one. Only the heartbeat would
    /// end that, which takes longer than a drain waits.
    pub(crate) fn end_abandoned_connections(&self) {
        self.expire(); // This releases the sessions of connections that have moved.
        let connections: Vec<_> = self.connections.lock().values().cloned().collect();
        for connection in connections {
            if connection.is_polling() && connection.has_unfetched_close() {
                connection.end(End::SentAway);
            }
        }
    }
}

impl ConnectionState {
    /// Returns `packets` as the answer to the waiting poll, and records the marks that the next poll will confirm.
    /// Without packets the poll goes on waiting, unless the connection has stopped polling, or an upgrade to a
    /// WebSocket needs the poll to end with a `NOOP`.
    fn answer(&mut self, packets: String, now: Instant) -> Poll<Result<String, Refused>> {
        let is_noop_due = match &mut self.transport {
            EngineTransport::Ended { last, .. } => {
                let last = last.take().map(str::to_owned);
                let answer = if packets.is_empty() { last } else { Some(packets) };
                return Poll::Ready(answer.ok_or(Refused));
            }
            EngineTransport::Probed { noop_at, .. } => *noop_at <= now,
            EngineTransport::Socket | EngineTransport::Moved { .. } if packets.is_empty() => {
                return Poll::Ready(Err(Refused));
            }
            _ => false,
        };
        let answer = match packets.is_empty() {
            false => packets,
            true if is_noop_due => packet::NOOP.to_owned(),
            true => return Poll::Pending,
        };
        self.marks = self.mark(now);
        let is_away = true;
        self.channels.iter().for_each(|channel| channel.set_away(is_away));
        self.is_parked = false;
        Poll::Ready(Ok(answer))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn poll(name: &str, via: u64) -> PollId {
        PollId { name: name.to_owned(), via: NodeId::from_bits(via) }
    }

    #[test]
    fn a_poll_that_a_proxy_sends_again_gets_the_same_answer() {
        let mut last = None;
        LastAnswer::set(&mut last, poll("a", 1), "first");
        assert_eq!(LastAnswer::repeat(&mut last, Some(&poll("a", 2))).as_deref(), Some("first"));
        assert_eq!(LastAnswer::repeat(&mut last, Some(&poll("b", 2))), None);
        LastAnswer::set(&mut last, poll("b", 2), "second");
        assert_eq!(LastAnswer::repeat(&mut last, Some(&poll("b", 1))).as_deref(), Some("second"));
    }

    #[test]
    fn a_client_that_reuses_one_poll_id_gets_new_responses() {
        let mut last = None;
        for via in [1, 1, 2, 1, 2] {
            assert_eq!(LastAnswer::repeat(&mut last, Some(&poll("token", via))), None);
            LastAnswer::set(&mut last, poll("token", via), "an answer");
        }
    }
}
