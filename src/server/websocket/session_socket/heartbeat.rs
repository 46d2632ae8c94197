//! [`Heartbeat`]: when the WebSocket of a session gets a heartbeat, and when its client has been silent for too long.

use std::time::{Duration, Instant};

use crate::server::{
    Negotiation, request::negotiation::AskedHeartbeat, websocket::socket_task::MAX_MISSED,
};

/// The heartbeats of one connection.
pub(super) struct Heartbeat {
    every: Duration,
    due: Instant,
    missed: u32,
    /// How many may be missed. A client that gets them more often has no less time to answer.
    max_missed: u32,
    /// When the client last got a keepalive in place of an answer to its pings.
    pub(super) keepalive_at: Instant,
    /// True if anything was written since the last heartbeat.
    pub(super) wrote_messages: bool,
    /// True if the client wants no heartbeat messages.
    pub(super) is_disabled: bool,
}

impl Heartbeat {
    /// Starts the heartbeats that a client has asked for. `configured` is the node's own interval.
    pub(super) fn new(negotiation: &Negotiation, configured: Duration, now: Instant) -> Self {
        let every = negotiation.heartbeat.interval(configured, negotiation.postman);
        let beats = configured.as_millis().div_ceil(every.as_millis()) as u32;
        Self {
            every,
            due: now + every,
            missed: 0,
            max_missed: MAX_MISSED * beats,
            keepalive_at: now,
            wrote_messages: false,
            is_disabled: negotiation.heartbeat == AskedHeartbeat::Off,
        }
    }

    /// Notes a sign of life from the client.
    pub(super) fn handle_progress(&mut self) {
        self.missed = 0;
    }

    /// Schedules the next heartbeat. This one counts as missed until the client shows progress, but only if the node
    /// `is_reading`: otherwise it could not see a pong.
    pub(super) fn beat(&mut self, is_reading: bool, now: Instant) {
        self.due = now + self.every;
        self.missed += u32::from(is_reading);
    }

    pub(super) fn due(&self) -> Instant {
        self.due
    }

    pub(super) fn has_missed_too_many(&self) -> bool {
        self.missed > self.max_missed
    }
}
