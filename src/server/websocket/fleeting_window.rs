//! Limits the ephemeral bytes that are in flight to one client.
//!
//! The buffers of the kernel and of proxies hold many seconds of a slow connection's traffic. Nothing can replace a
//! message there, and stored messages wait behind it. So the node stops writing ephemeral messages once the client has
//! not confirmed [`MAX_IN_FLIGHT_BYTES`] of them. Further ones wait in the client's queue, where newer ones replace
//! them. Stored messages neither count nor wait.
//!
//! A pong confirms all that was written before its ping. The pings of heartbeats and marks count too, so a client with
//! few ephemeral messages gets no additional ping.

/// At how many unconfirmed bytes ephemeral messages wait. The batch that reaches this limit is written as a whole.
pub(super) const MAX_IN_FLIGHT_BYTES: usize = 32 << 10;

/// After how many bytes without a ping one is due. A fast client then confirms them before the window is full.
const PING_AFTER_BYTES: usize = MAX_IN_FLIGHT_BYTES / 4;

/// How many unanswered pings are remembered. A further one replaces the last, and takes over its bytes.
const MAX_PINGS: usize = 8;

/// The ephemeral bytes that were written to a client, and that it has not confirmed.
#[derive(Debug, Default)]
pub(super) struct FleetingWindow {
    /// The unanswered pings that follow ephemeral messages, oldest first.
    pings: Vec<SentPing>,
    bytes_since_ping: usize,
}

#[derive(Debug)]
struct SentPing {
    number: u64,
    /// The ephemeral bytes between the previous ping and this one.
    bytes: usize,
}

impl FleetingWindow {
    /// Records that ephemeral messages were written.
    pub(super) fn handle_written(&mut self, bytes: usize) {
        self.bytes_since_ping += bytes;
    }

    /// Records that a ping was written, for whatever purpose.
    pub(super) fn handle_ping(&mut self, number: u64) {
        let mut bytes = std::mem::take(&mut self.bytes_since_ping);
        if bytes == 0 {
            return;
        }
        if self.pings.len() == MAX_PINGS
            && let Some(last) = self.pings.pop()
        {
            bytes = bytes.saturating_add(last.bytes);
        }
        self.pings.push(SentPing { number, bytes });
    }

    /// Records the answer to a ping, which also answers all earlier pings.
    pub(super) fn handle_pong(&mut self, number: u64) {
        self.pings.retain(|ping| ping.number > number);
    }

    /// Returns whether the client must be asked to confirm what was written.
    pub(super) fn is_ping_due(&self) -> bool {
        self.bytes_since_ping >= PING_AFTER_BYTES
    }

    /// Returns whether further ephemeral messages must wait for a pong.
    pub(super) fn is_full(&self) -> bool {
        let pinged_bytes = self.pings.iter().map(|ping| ping.bytes);
        pinged_bytes.fold(self.bytes_since_ping, usize::saturating_add) >= MAX_IN_FLIGHT_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pong_frees_only_the_bytes_before_its_ping() {
        let mut window = FleetingWindow::default();
        for number in 1..=4 {
            assert!(!window.is_full());
            window.handle_written(PING_AFTER_BYTES);
            assert!(window.is_ping_due());
            window.handle_ping(number);
        }
        assert!(window.is_full());
        window.handle_pong(2);
        window.handle_written(2 * PING_AFTER_BYTES - 1);
        assert!(!window.is_full());
        window.handle_written(1);
        assert!(window.is_full());
    }

    #[test]
    fn heartbeats_suffice_to_confirm_a_few_ephemeral_messages() {
        let mut window = FleetingWindow::default();
        for heartbeat in 1..100 {
            window.handle_written(PING_AFTER_BYTES - 1);
            assert!(!window.is_ping_due() && !window.is_full());
            window.handle_ping(heartbeat);
            window.handle_pong(heartbeat);
        }
    }

    #[test]
    fn unanswered_pings_take_bounded_memory_and_lose_no_bytes() {
        let mut window = FleetingWindow::default();
        for number in 1..=32 {
            window.handle_written(MAX_IN_FLIGHT_BYTES / 32);
            window.handle_ping(number);
        }
        assert_eq!(window.pings.len(), MAX_PINGS);
        assert!(window.is_full());
        window.handle_pong(32);
        assert!(window.pings.is_empty());
    }
}
