//! Lets QUIC acknowledge packets rarely, without stalling a link that loses some.
//!
//! By default every second packet is acknowledged, and each acknowledgement wakes the sender. Links ask for fewer.
//! But a sender whose window had shrunk to fewer packets than that would wait for the peer's timer each time.
//! So the window has a floor.
//!
//! CUBIC takes each loss for congestion. With a round trip of 100 ms and 1 % loss, it sends about 200 kB a second on
//! any link. So a loss counts only if a queue has built up, or if losses are frequent.

use std::{any::Any, sync::Arc, time::Instant};

use quinn::{
    AckFrequencyConfig, TransportConfig,
    congestion::{Controller, ControllerFactory, CubicConfig},
};
use quinn_proto::RttEstimator;

/// How many packets a peer may leave unacknowledged, for up to 25 ms.
const UNACKNOWLEDGED: u32 = 8;

/// The smallest window, in packets. It is the initial window of TCP and QUIC.
const MIN_WINDOW: u64 = 10;

/// Losses are frequent from one in this many of the last `RECENT_BYTES`.
const FREQUENT: u64 = 25;
const RECENT_BYTES: u64 = 512 << 10;

/// Sets how links acknowledge packets and react to losses.
pub(super) fn configure(config: &mut TransportConfig) {
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(UNACKNOWLEDGED.into());
    config.ack_frequency_config(Some(acks)).congestion_controller_factory(Arc::new(CubicFactory));
}

struct CubicFactory;

impl ControllerFactory for CubicFactory {
    /// Creates the congestion controller of one connection: CUBIC, with a window of at least `MIN_WINDOW` packets.
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let mut cubic = CubicConfig::default();
        cubic.initial_window(MIN_WINDOW * u64::from(mtu));
        Box::new(CubicWithFloor {
            cubic: Arc::new(cubic).build(now, mtu),
            mtu,
            signals: CongestionSignals::default(),
        })
    }
}

/// CUBIC, with a window of at least [`MIN_WINDOW`] packets.
struct CubicWithFloor {
    cubic: Box<dyn Controller>,
    mtu: u16,
    signals: CongestionSignals,
}

/// The signs of congestion on a link.
#[derive(Clone, Copy, Default)]
struct CongestionSignals {
    /// True if round trips take half as long again as the shortest.
    has_queue: bool,
    arrived_bytes: u64,
    lost_bytes: u64,
}

impl CongestionSignals {
    /// Counts `bytes` that have reached the peer. `has_queue` is true if long round trips show that packets queue up on
    /// the way. Halves both counters beyond `RECENT_BYTES`, so that the loss rate reflects recent traffic.
    fn handle_arrived(&mut self, bytes: u64, has_queue: bool) {
        self.has_queue = has_queue;
        self.arrived_bytes += bytes;
        if self.arrived_bytes > RECENT_BYTES {
            self.arrived_bytes /= 2;
            self.lost_bytes /= 2;
        }
    }

    /// Counts a loss, and returns whether it indicates congestion. A loss of zero bytes is a router's congestion
    /// notice.
    fn is_congested_after_loss(&mut self, bytes: u64) -> bool {
        self.lost_bytes += bytes;
        bytes == 0
            || self.has_queue
            || self.lost_bytes * FREQUENT > self.arrived_bytes.max(RECENT_BYTES / 2)
    }
}

impl Controller for CubicWithFloor {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet: u64) {
        self.cubic.on_sent(now, bytes, last_packet);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, idle: bool, rtt: &RttEstimator) {
        self.signals.handle_arrived(bytes, rtt.get() > rtt.min() * 3 / 2);
        self.cubic.on_ack(now, sent, bytes, idle, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, idle: bool, largest: Option<u64>) {
        self.cubic.on_end_acks(now, in_flight, idle, largest);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_lasting: bool, bytes: u64) {
        if self.signals.is_congested_after_loss(bytes) || is_lasting {
            self.cubic.on_congestion_event(now, sent, is_lasting, bytes);
        }
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.mtu = mtu;
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window().max(MIN_WINDOW * u64::from(self.mtu))
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { cubic: self.cubic.clone_box(), ..*self })
    }

    fn initial_window(&self) -> u64 {
        self.cubic.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::base::clock;

    #[test]
    fn a_loss_means_congestion_with_a_queue_or_among_many() {
        for (packets, has_queue, expected) in
            [(100, false, false), (100, true, true), (10, false, true)]
        {
            let mut signals = CongestionSignals::default();
            let is_congested = (0..100).any(|_| {
                signals.handle_arrived(packets * 1_200, has_queue);
                signals.is_congested_after_loss(1_200)
            });
            assert_eq!(is_congested, expected);
        }
    }

    #[test]
    fn after_any_losses_the_window_holds_enough_packets_for_an_acknowledgement() {
        let start = clock::now();
        let mut controller = Arc::new(CubicFactory).build(start, 1_200);
        controller.on_mtu_update(9_000);
        for second in 1..20 {
            let now = start + Duration::from_secs(second);
            controller.on_congestion_event(now, now, true, 9_000);
        }
        assert!(controller.window() > u64::from(UNACKNOWLEDGED + 1) * 9_000);
    }
}
