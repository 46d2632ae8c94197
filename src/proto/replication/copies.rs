//! Chooses the peers that store a busy node's newest operations at once, and decides when peers must confirm them.
//!
//! A peer whose client reads a message gets it at once anyway, so it also keeps the copy. But a push is accepted before
//! its handler names a topic. So the driver may *cork* the operations of a push, and the choice is made after the last.
//!
//! Without such a reader, the copy goes to the node's successor in id order, so that no node gets everyone's copies.

use std::time::{Duration, Instant};

use crate::id::{NodeId, Seq, TopicName};

/// A reader keeps the copy if its round trip takes at most twice that of the successor, and this much more.
/// Otherwise it is in another zone, and would delay the acknowledgement.
const NEAR_WITHIN: Duration = Duration::from_micros(500);

/// The copies that this node's newest operations need.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// True while further operations of the same push are expected.
    pub(super) is_corked: bool,
    unplaced: Option<Unplaced>,
    awaited: Option<Awaited>,
}

/// Operations whose copies have no peers yet.
#[derive(Debug)]
pub(super) struct Unplaced {
    /// How many peers must get them at once.
    pub(super) copies: usize,
    /// The peers that get them for their readers.
    pub(super) readers: Vec<NodeId>,
    /// The topic and the time of the last one, if all are messages. Only those may be coalesced.
    pub(super) message: Option<(TopicName, Instant)>,
}

/// A push or a receipt waits until `copies` peers have stored this node's journal before `end`.
#[derive(Clone, Copy, Debug)]
struct Awaited {
    end: Seq,
    copies: usize,
}

impl Copies {
    /// Adds new operations to those for which no peers have been chosen yet to store a copy. Together they need the
    /// larger number of copies, and go to the readers' nodes of both. `message` stays set only if all of them are
    /// messages.
    pub(super) fn add(&mut self, new: Unplaced) {
        let Some(pending) = &mut self.unplaced else {
            self.unplaced = Some(new);
            return;
        };
        pending.copies = pending.copies.max(new.copies);
        pending.message = pending.message.take().and(new.message);
        for reader in new.readers {
            if !pending.readers.contains(&reader) {
                pending.readers.push(reader);
            }
        }
    }

    /// Takes the operations for whose copies peers must be chosen now. Returns `None` while the push is corked.
    pub(super) fn take_unplaced(&mut self) -> Option<Unplaced> {
        self.unplaced.take_if(|_| !self.is_corked)
    }

    /// Notes that a push or a receipt waits until `copies` peers have stored this node's journal before `end`.
    pub(super) fn wait_for(&mut self, end: Seq, copies: usize) {
        let copies = self.awaited.map_or(copies, |before| before.copies.max(copies));
        self.awaited = Some(Awaited { end, copies });
    }

    /// Ends the wait if enough peers have confirmed. `stored` has the end of the journal at each live peer.
    pub(super) fn handle_stored(&mut self, stored: impl Iterator<Item = Seq> + Clone) {
        self.awaited.take_if(|awaited| {
            let confirmed = stored.clone().filter(|&end| end >= awaited.end).count();
            confirmed >= awaited.copies.min(stored.count())
        });
    }

    /// Returns the end of the operations that peers must confirm at once.
    pub(super) fn awaited(&self) -> Seq {
        self.awaited.map_or(Seq::FIRST, |awaited| awaited.end)
    }
}

impl Unplaced {
    /// Chooses up to `self.copies` peers to store a copy of the new operations. `ring` has the linked peers with their
    /// round-trip times, in the order of their ids, starting after this node.
    ///
    /// Peers that get the operations for their readers anyway are preferred, unless their round trip takes over about
    /// twice that of the ring's first peers. Those first peers fill the remaining places.
    pub(super) fn choose_peers(
        &self,
        ring: impl Iterator<Item = (NodeId, Duration)> + Clone,
    ) -> Vec<NodeId> {
        let successors = ring.clone().take(self.copies);
        let longest = successors.clone().map(|(_, round_trip)| round_trip).max();
        let limit = longest.unwrap_or_default() * 2 + NEAR_WITHIN;
        let near_readers =
            ring.filter(|(node, round_trip)| *round_trip <= limit && self.readers.contains(node));
        let mut chosen = Vec::new();
        for (node, _) in near_readers.chain(successors) {
            if chosen.len() < self.copies && !chosen.contains(&node) {
                chosen.push(node);
            }
        }
        chosen
    }
}

/// The shortest time in which a peer has confirmed operations on its current link. It shows the distance, not the load.
#[derive(Debug, Default)]
pub(crate) struct RoundTrip {
    shortest: Option<Duration>,
    /// The end of the operations that are being timed, and when they were sent.
    timed: Option<(Seq, Instant)>,
}

impl RoundTrip {
    /// Notes that the operations before `end` are sent now, with a request to confirm them.
    pub(super) fn handle_confirmation_requested(&mut self, end: Seq, now: Instant) {
        self.timed.get_or_insert((end, now));
    }

    /// Notes that the peer has stored the operations before `stored`.
    pub(super) fn handle_stored(&mut self, stored: Seq, now: Instant) {
        if let Some((_, sent)) = self.timed.take_if(|(end, _)| *end <= stored) {
            let taken = now.saturating_duration_since(sent);
            self.shortest = Some(self.shortest.map_or(taken, |shortest| shortest.min(taken)));
        }
    }

    /// Returns the shortest round trip. It is zero until the first measurement, so a new peer is tried.
    pub(super) fn get(&self) -> Duration {
        self.shortest.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::testing::node;

    #[test]
    fn near_readers_keep_the_copies_and_successors_the_rest() {
        let ring = [(2, 200), (3, 300), (4, 30_000), (5, 100)]
            .map(|(id, micros)| (node(id), Duration::from_micros(micros)));
        for (copies, readers, expected) in [
            (1, vec![], vec![2]),
            (1, vec![5], vec![5]),
            (1, vec![5, 3], vec![3]),
            (1, vec![4], vec![2]),
            (2, vec![5], vec![5, 2]),
            (2, vec![2], vec![2, 3]),
            (9, vec![4], vec![4, 2, 3, 5]),
        ] {
            let nodes = |ids: Vec<u64>| ids.into_iter().map(node).collect::<Vec<_>>();
            let unplaced = Unplaced { copies, readers: nodes(readers), message: None };
            assert_eq!(unplaced.choose_peers(ring.into_iter()), nodes(expected), "{unplaced:?}");
        }
    }
}
