//! [`Clocks`]: whose time of day differs from that of most nodes.
//!
//! Each node sends its peers its time when a link begins, every few seconds, and when its clock has been set. The time
//! on which most live nodes agree is right. It stays right while no such majority is left, as after the death of one of
//! two nodes that agreed. If the nodes have never agreed, all their clocks count as wrong.

use std::time::{Duration, Instant};

use crate::{
    id::NodeId,
    proto::{SmallMap, membership::liveness::Liveness, time::Calendar},
};

/// By how much a clock may differ.
const TOLERANCE: Duration = Duration::from_secs(5);

/// How often a node sends its time, and by how much its clock must jump to be sent sooner.
const SEND_EVERY: Duration = Duration::from_secs(5);
const JUMP: Duration = Duration::from_secs(1);

/// The clocks of a node's peers.
#[derive(Debug, Default)]
pub(crate) struct Clocks {
    /// The clock of each live peer that has sent a tick. That of 0.2.2 has no time.
    peers: SmallMap<NodeId, Calendar>,
    agreed: Calendar,
    /// When this node last sent its time, and its clock then.
    sent: Option<(Instant, Calendar)>,
}

/// A clock that differs from the others.
#[cfg(any(test, feature = "node"))]
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct WrongClock {
    pub(crate) node: NodeId,
    pub(crate) by: Duration,
    pub(crate) is_ahead: bool,
}

impl Clocks {
    /// Notes a peer's time since 1970, if it has sent one.
    pub(in crate::proto) fn handle_peer(
        &mut self,
        peer: NodeId,
        today: Option<Duration>,
        now: Instant,
    ) {
        let clock = self.peers.get_or_insert_default(peer);
        if let Some(today) = today {
            clock.set(today, now);
        }
    }

    /// Returns whether this node must send its peers the time of its clock `own`.
    pub(in crate::proto) fn poll_send(&mut self, own: &Calendar, now: Instant) -> bool {
        let Some(today) = own.at(now) else { return false };
        let is_known = self.sent.is_some_and(|(at, sent)| {
            now < at + SEND_EVERY && sent.at(now).is_some_and(|sent| sent.abs_diff(today) < JUMP)
        });
        if !is_known {
            self.sent = Some((now, *own));
        }
        !is_known
    }

    /// Forgets the clocks of dead peers, and notes the time on which most nodes agree.
    pub(super) fn refresh(&mut self, own: &Calendar, liveness: &Liveness, now: Instant) {
        self.peers.retain(|&peer, _| liveness.is_live(peer));
        if self.of_peers(now).next().is_none() {
            self.agreed = Calendar::default();
            return;
        }
        let times = || self.of_peers(now).map(|(_, time)| time).chain(own.at(now));
        let has_majority = |time: &Duration| {
            2 * times().filter(|other| other.abs_diff(*time) <= TOLERANCE).count() > times().count()
        };
        let agreed = times().find(has_majority);
        if let Some(time) = agreed {
            self.agreed.set(time, now);
        }
    }

    pub(super) fn is_wrong(&self, own: &Calendar, now: Instant) -> bool {
        own.at(now).is_some_and(|today| self.right_time(today, own, now).is_some())
    }

    /// Returns the wrong clocks among those of the peers and that of this node.
    #[cfg(any(test, feature = "node"))]
    pub(in crate::proto) fn wrong(
        &self,
        id: NodeId,
        own: &Calendar,
        now: Instant,
    ) -> Vec<WrongClock> {
        let all = self.of_peers(now).chain(own.at(now).map(|today| (id, today)));
        let wrong = all.filter_map(|(node, time)| {
            let right = self.right_time(time, own, now)?;
            Some(WrongClock { node, by: time.abs_diff(right), is_ahead: time > right })
        });
        wrong.collect()
    }

    /// Returns the clock on which most nodes agree, if they do.
    pub(in crate::proto) fn agreed(&self, now: Instant) -> Option<&Calendar> {
        Some(&self.agreed).filter(|agreed| agreed.at(now).is_some())
    }

    /// Returns whether a live peer has sent a tick.
    pub(in crate::proto) fn has_heard_peer(&self) -> bool {
        !self.peers.is_empty()
    }

    /// Returns by how much `clock` is ahead of the clocks of all peers.
    pub(in crate::proto) fn lead_of(&self, clock: &Calendar, now: Instant) -> Duration {
        let latest = self.of_peers(now).map(|(_, time)| time).max();
        let lead = clock.at(now).zip(latest).map(|(time, latest)| time.saturating_sub(latest));
        lead.filter(|lead| *lead > TOLERANCE).unwrap_or_default()
    }

    /// Returns what a clock that shows `time` should show, if it is wrong.
    fn right_time(&self, time: Duration, own: &Calendar, now: Instant) -> Option<Duration> {
        let differs = |other: &Duration| other.abs_diff(time) > TOLERANCE;
        match self.agreed.at(now) {
            Some(agreed) => Some(agreed).filter(differs),
            None => self.of_peers(now).map(|(_, time)| time).chain(own.at(now)).find(differs),
        }
    }

    fn of_peers(&self, now: Instant) -> impl Iterator<Item = (NodeId, Duration)> {
        self.peers.iter().filter_map(move |(&peer, clock)| Some((peer, clock.at(now)?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::testing::{node, start};

    /// Gives node 1 the first of these times in seconds, and its live peers the others. Returns whose clocks are wrong.
    fn wrong(clocks: &mut Clocks, seconds: &[u64], now: Instant) -> Vec<u64> {
        let mut own = Calendar::default();
        own.set(Duration::from_secs(seconds[0]), now);
        let mut liveness = Liveness::new(node(1));
        for (id, &seconds) in (2..).zip(&seconds[1..]) {
            liveness.handle_live(node(id));
            clocks.handle_peer(node(id), Some(Duration::from_secs(seconds)), now);
        }
        clocks.refresh(&own, &liveness, now);
        let wrong = clocks.wrong(node(1), &own, now);
        assert_eq!(clocks.is_wrong(&own, now), wrong.iter().any(|clock| clock.node == node(1)));
        wrong.iter().map(|clock| clock.node.to_bits()).collect()
    }

    #[test]
    fn a_clock_is_wrong_if_it_differs_from_most_by_over_five_seconds() {
        let cases: [(&[u64], &[u64]); 6] = [
            (&[100], &[]),
            (&[100, 105, 100], &[]),
            (&[100, 100, 106], &[3]),
            (&[0, 100, 101], &[1]),
            (&[100, 900, 900, 100, 100], &[2, 3]),
            (&[100, 900], &[2, 1]),
        ];
        for (seconds, expected) in cases {
            assert_eq!(wrong(&mut Clocks::default(), seconds, start()), expected, "{seconds:?}");
        }
    }

    #[test]
    fn a_wrong_clock_stays_wrong_when_a_right_one_dies_but_not_when_it_is_alone() {
        let (mut clocks, now) = (Clocks::default(), start());
        assert_eq!(wrong(&mut clocks, &[900, 100, 100], now), [1]);
        assert_eq!(wrong(&mut clocks, &[900, 100], now), [1]);
        assert_eq!(wrong(&mut clocks, &[900], now), [0; 0]);
    }

    #[test]
    fn a_node_sends_its_time_at_once_after_its_clock_was_set() {
        let (mut clocks, mut own, now) = (Clocks::default(), Calendar::default(), start());
        own.set(Duration::from_secs(100), now);
        assert_eq!([(); 2].map(|()| clocks.poll_send(&own, now)), [true, false]);
        own.set(Duration::from_secs(90), now);
        assert!(clocks.poll_send(&own, now));
        assert!(clocks.poll_send(&own, now + SEND_EVERY));
    }
}
