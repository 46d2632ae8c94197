//! The peers that have cut this node off, because it exceeds their limit.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    time::{Duration, Instant},
};

/// The pause before the node dials such a peer again, to learn whether the peer still excludes it.
const REDIAL_PAUSE: Duration = Duration::from_secs(1);

/// How long an exclusion counts. That leaves time for two further dials.
const EXCLUDED_FOR: Duration = Duration::from_secs(5);

/// The most peers that are remembered. Further ones change nothing.
const MAX_PEERS: usize = 256;

/// When each peer last closed a link to this node for exceeding the node limit.
#[derive(Debug, Default)]
pub(in crate::cluster) struct Exclusions(BTreeMap<SocketAddr, Instant>);

impl Exclusions {
    /// Records that `peer` has closed a link because this node exceeds the limit. Forgets expired exclusions.
    pub(in crate::cluster) fn note(&mut self, peer: SocketAddr, now: Instant) {
        self.0.retain(|_, at| now < *at + EXCLUDED_FOR);
        if self.0.len() < MAX_PEERS || self.0.contains_key(&peer) {
            self.0.insert(peer, now);
        }
    }

    /// Returns the peers that exclude this node.
    pub(in crate::cluster) fn peers(&self, now: Instant) -> impl Iterator<Item = SocketAddr> {
        self.explained_silences().filter(move |(_, until)| now < *until).map(|(peer, _)| peer)
    }

    /// Returns whether it is too early to dial `peer` again.
    pub(in crate::cluster) fn is_paused(&self, peer: SocketAddr, now: Instant) -> bool {
        self.0.get(&peer).is_some_and(|at| now < *at + REDIAL_PAUSE)
    }

    pub(super) fn is_excluded(&self, now: Instant) -> bool {
        self.peers(now).next().is_some()
    }

    /// Returns each peer, and until when its exclusion counts.
    pub(super) fn explained_silences(&self) -> impl Iterator<Item = (SocketAddr, Instant)> {
        self.0.iter().map(|(&peer, &at)| (peer, at + EXCLUDED_FOR))
    }
}
