//! [`Liveness`]: when a connection is tested, and when it counts as dead.
//!
//! A node that is silent for a heartbeat is pinged, and given up after another one. After a push, the same happens
//! within 10 s, however long the heartbeat is. Slow requests add their [`ExtraTimeout`] to both.

use std::time::{Duration, Instant};

use crate::client::{nodes::ConnectTimeout, progress::time_to_send};

/// How long a node may be silent after a push. It is longer than a node holds a poll by default.
const PING_AFTER_PUSH: Duration = Duration::from_millis(4_500);

/// How long the answer to the test after a push may take.
const TEST_WITHIN: Duration = Duration::from_secs(5);

/// How much longer a node may be silent, because polls or posts are slow.
#[derive(Debug, Default)]
pub(super) struct ExtraTimeout {
    /// The extra time for each poll, which may take as long as the first one did.
    pub(super) polls: Duration,
    /// The extra time for the liveness test, which waits for the previous post and is a post itself.
    posts: Duration,
    posting_since: Option<Instant>,
}

impl ExtraTimeout {
    /// The least extra time for posts after a connection has timed out during one.
    const AFTER_SILENCE: Duration = Duration::from_secs(10);

    pub(super) const fn handle_connected(&mut self, polls: Duration) {
        self.polls = polls;
        self.posting_since = None;
    }

    pub(super) const fn handle_posting(&mut self, now: Instant) {
        self.posting_since = Some(now);
    }

    /// Adjusts the extra time for posts to the duration of the last one. Ignores a slow upload, which says nothing
    /// about other posts.
    pub(super) fn handle_posted(&mut self, was_slow_upload: bool, now: Instant) {
        if let Some(since) = self.posting_since.take().filter(|_| !was_slow_upload) {
            let took = now - since;
            self.posts = if took > PING_AFTER_PUSH { took * 2 } else { Duration::ZERO };
        }
    }

    /// Raises the extra time for posts if the connection has timed out during one. That post may only have been slow.
    pub(super) fn handle_silence(&mut self) {
        if self.posting_since.take().is_some() {
            self.posts = (self.posts * 2).clamp(Self::AFTER_SILENCE, ConnectTimeout::LONGEST);
        }
    }
}

/// What a client has last heard on its connection.
#[derive(Debug)]
pub(super) struct Liveness {
    heard: Instant,
    /// When the pushes since then should have arrived.
    pushed: Option<Instant>,
    ping: Ping,
}

/// The state of the ping to a silent node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Ping {
    NotNeeded,
    Due,
    Sent,
}

impl Liveness {
    /// Returns the state of a connection that has just shown a sign of life.
    pub(super) const fn new(now: Instant) -> Self {
        Self { heard: now, pushed: None, ping: Ping::NotNeeded }
    }

    pub(super) fn handle_pushed(&mut self, bytes: usize, now: Instant) {
        self.pushed = Some(self.pushed.unwrap_or(now) + time_to_send(bytes));
    }

    pub(super) fn handle_timeout(&mut self, heartbeat: Duration, now: Instant) {
        if self.ping == Ping::NotNeeded && self.ping_at(heartbeat) <= now {
            self.ping = Ping::Due;
        }
    }

    /// Marks a due ping as sent. Returns false if none is due.
    pub(super) fn take_due_ping(&mut self) -> bool {
        let is_due = self.ping == Ping::Due;
        if is_due {
            self.ping = Ping::Sent;
        }
        is_due
    }

    /// Returns the next deadline: when to send a ping or, if one is already due or sent, when the node counts as dead.
    pub(super) fn poll_timeout(
        &self,
        heartbeat: Duration,
        extra_timeout: &ExtraTimeout,
    ) -> Instant {
        match self.ping {
            Ping::NotNeeded => self.ping_at(heartbeat),
            Ping::Due | Ping::Sent => self.dead_at(heartbeat, extra_timeout),
        }
    }

    /// Returns when the connection counts as dead, unless the node sends something first.
    pub(super) fn dead_at(&self, heartbeat: Duration, extra_timeout: &ExtraTimeout) -> Instant {
        self.earlier_of(heartbeat * 2, PING_AFTER_PUSH + TEST_WITHIN + extra_timeout.posts)
            + extra_timeout.polls
    }

    fn ping_at(&self, heartbeat: Duration) -> Instant {
        self.earlier_of(heartbeat, PING_AFTER_PUSH)
    }

    fn earlier_of(&self, after_heard: Duration, after_pushed: Duration) -> Instant {
        let idle = self.heard + after_heard;
        self.pushed.map_or(idle, |pushed| idle.min(pushed + after_pushed))
    }
}
