//! Lets QUIC acknowledge packets rarely, without stalling a link that loses some.
//!
//! By default every second packet is acknowledged, and each acknowledgement wakes the sender. Links ask for fewer.
//! But a sender whose window had shrunk to fewer packets than that would wait for the peer's timer each time.
//! So the window has a floor.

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

/// Sets how links acknowledge packets and react to losses.
pub(super) fn configure(config: &mut TransportConfig) {
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(UNACKNOWLEDGED.into());
    config.ack_frequency_config(Some(acks)).congestion_controller_factory(Arc::new(Factory));
}

struct Factory;

impl ControllerFactory for Factory {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        let mut cubic = CubicConfig::default();
        cubic.initial_window(MIN_WINDOW * u64::from(mtu));
        Box::new(WithFloor { cubic: Arc::new(cubic).build(now, mtu), mtu })
    }
}

/// CUBIC, with a window of at least [`MIN_WINDOW`] packets.
struct WithFloor {
    cubic: Box<dyn Controller>,
    mtu: u16,
}

impl Controller for WithFloor {
    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet: u64) {
        self.cubic.on_sent(now, bytes, last_packet);
    }

    fn on_ack(&mut self, now: Instant, sent: Instant, bytes: u64, idle: bool, rtt: &RttEstimator) {
        self.cubic.on_ack(now, sent, bytes, idle, rtt);
    }

    fn on_end_acks(&mut self, now: Instant, in_flight: u64, idle: bool, largest: Option<u64>) {
        self.cubic.on_end_acks(now, in_flight, idle, largest);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_lasting: bool, bytes: u64) {
        self.cubic.on_congestion_event(now, sent, is_lasting, bytes);
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.mtu = mtu;
        self.cubic.on_mtu_update(mtu);
    }

    fn window(&self) -> u64 {
        self.cubic.window().max(MIN_WINDOW * u64::from(self.mtu))
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { cubic: self.cubic.clone_box(), mtu: self.mtu })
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
    fn after_any_losses_the_window_holds_enough_packets_for_an_acknowledgement() {
        let start = clock::now();
        let mut controller = Arc::new(Factory).build(start, 1_200);
        controller.on_mtu_update(9_000);
        for second in 1..20 {
            let now = start + Duration::from_secs(second);
            controller.on_congestion_event(now, now, true, 9_000);
        }
        assert!(controller.window() > u64::from(UNACKNOWLEDGED + 1) * 9_000);
    }
}
