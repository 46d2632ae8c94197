//! [`SeriesName`]: how a node tells that a client reads from the other side of a partition.
//!
//! A balancer can send each request of a series to any node, but answers only travel on the client's stream or poll. So
//! a series is named after the claim that has begun it. A node that lacks this claim would pass the client's pushes to
//! an earlier connection, from which nobody reads.
//!
//! ```text
//!   | 16 bits: MARKER | 20 bits: the end of the node's id | 28 bits: the end of the claim's number |
//! ```

use crate::{
    id::NodeId,
    proto::{Position, Stamp},
};

/// The name of a series. A client may send any number, and one without the marker says nothing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SeriesName(pub(crate) u64);

impl SeriesName {
    const MARKER: u64 = 0x5e51;
    const NODE_BITS: u32 = 20;
    const SEQ_BITS: u32 = 28;
    const MAX_LEAD: u64 = 1 << 24;

    pub(crate) fn of(claim: Stamp) -> Self {
        let seq = last_bits(claim.seq.get(), Self::SEQ_BITS);
        Self(Self::prefix_of(claim.node) << Self::SEQ_BITS | seq)
    }

    /// Returns whether the series has begun with a claim that `known` does not cover.
    pub(crate) fn is_ahead_of(self, known: &Position) -> bool {
        // The numbers wrap around. A claim that seems very far ahead is that of an old stream.
        let is_before =
            |next: u64| last_bits(self.0.wrapping_sub(next), Self::SEQ_BITS) >= Self::MAX_LEAD;
        self.names_claim()
            && !known.iter().any(|(origin, next)| self.is_from(origin) && is_before(next.get()))
    }

    /// Returns whether the series has begun at a node that is not among `nodes`.
    pub(crate) fn is_from_outside(self, mut nodes: impl Iterator<Item = NodeId>) -> bool {
        self.names_claim() && !nodes.any(|node| self.is_from(node))
    }

    fn names_claim(self) -> bool {
        self.0 >> (Self::NODE_BITS + Self::SEQ_BITS) == Self::MARKER
    }

    fn is_from(self, node: NodeId) -> bool {
        self.0 >> Self::SEQ_BITS == Self::prefix_of(node)
    }

    fn prefix_of(node: NodeId) -> u64 {
        Self::MARKER << Self::NODE_BITS | last_bits(node.to_bits(), Self::NODE_BITS)
    }
}

fn last_bits(value: u64, bits: u32) -> u64 {
    value & ((1 << bits) - 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Epoch, Seq};

    const NODE: NodeId = NodeId::from_bits(0x1234_5678);

    #[test]
    fn a_series_is_ahead_until_its_claim_is_known_also_where_its_number_wraps() {
        let known = |next: u64| [(NODE, Seq::new(next))].into_iter().collect::<Position>();
        for seq in [1, (1 << 28) - 1, 1 << 28, 1 << 40] {
            let name = SeriesName::of(Stamp::new(Epoch::default(), NODE, Seq::new(seq)));
            assert!(name.is_ahead_of(&Position::new()));
            assert!(name.is_ahead_of(&known(seq)));
            assert!(!name.is_ahead_of(&known(seq + 1)));
        }
    }

    #[test]
    fn a_name_without_the_marker_says_nothing() {
        let name = SeriesName(0x0123_4567_89ab_cdef);
        assert!(!name.is_ahead_of(&Position::new()));
        assert!(!name.is_from_outside([NODE].into_iter()));
    }
}
