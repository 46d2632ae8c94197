//! A node's request for a licensed seat, as nodes announce it to each other.

use std::{fmt, str::FromStr};

use thiserror::Error;

use crate::id::NodeId;

/// The sort key of a node's seat request. The smallest key is the oldest request.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) struct Seniority {
    /// When the node's lineage (the cluster that it joined) began, in milliseconds since 1970. So
    /// clocks are compared only between clusters that did not know of each other.
    pub(super) lineage: u64,
    /// One more than the highest number of the nodes that had joined before.
    seq: u64,
    /// Orders nodes that joined at the same moment.
    node: NodeId,
}

/// A node's request for a seat, as it announces it to the others.
///
/// Gossip carries it as text: `<lineage>,<seq>,<highest>` in decimal digits.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SeatRequest {
    /// When the node's lineage began, in milliseconds since 1970.
    pub(super) lineage: u64,
    /// The number of the request in the lineage, or 0 if the node requests no seat.
    pub(super) seq: u64,
    /// The highest `seq` that the node has heard of.
    pub(super) highest: u64,
}

/// The text is not a valid [`SeatRequest`]. The reader treats it as if the node had announced no seat request.
#[derive(Clone, Copy, Eq, Error, PartialEq)]
#[error("the claim to a licensed place is invalid")]
#[non_exhaustive]
pub struct InvalidSeatRequest;

debug_as_sentence!(InvalidSeatRequest);

impl SeatRequest {
    /// The largest valid number. Neither counters nor times in milliseconds reach it.
    pub(super) const MAX_NUMBER: u64 = 1 << 48;

    /// Creates the value of a node that requests no seat yet.
    pub(super) fn new(lineage: u64) -> Self {
        let lineage = lineage.min(Self::MAX_NUMBER);
        Self { lineage, seq: 0, highest: 0 }
    }

    /// Returns whether the node holds or requests a seat.
    pub fn has_place(&self) -> bool {
        self.seq > 0
    }

    /// Returns the value that the node would announce after giving up its seat.
    #[must_use]
    pub fn without_place(&self) -> Self {
        Self { seq: 0, ..self.clone() }
    }

    /// Returns the seniority that this request gives `node`, if it requests a seat.
    pub(super) fn seniority(&self, node: NodeId) -> Option<Seniority> {
        self.has_place().then_some(Seniority { lineage: self.lineage, seq: self.seq, node })
    }

    /// Parses `<lineage>,<seq>,<highest>`: when the node's group began, the number of its request, and the highest
    /// number that it has heard of. Returns `None` if the text is invalid or not canonical.
    fn read(text: &str) -> Option<Self> {
        let mut parts = text.split(',');
        let mut number = || parts.next()?.parse::<u64>().ok();
        let lineage = number()?;
        let seq = number()?;
        let highest = number()?;
        let request = Self { lineage, seq, highest };
        let are_numbers_valid = seq <= highest && lineage.max(highest) <= Self::MAX_NUMBER;
        // Only the canonical encoding of a request is valid.
        (are_numbers_valid && request.to_string() == text).then_some(request)
    }
}

impl FromStr for SeatRequest {
    type Err = InvalidSeatRequest;

    fn from_str(text: &str) -> Result<Self, InvalidSeatRequest> {
        Self::read(text).ok_or(InvalidSeatRequest)
    }
}

impl fmt::Display for SeatRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { lineage, seq, highest } = self;
        write!(f, "{lineage},{seq},{highest}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seat_request_has_only_one_valid_spelling() {
        for text in ["5,0,0", "1795277526000,3,27"] {
            assert_eq!(text.parse::<SeatRequest>().unwrap().to_string(), text);
        }
        let big = SeatRequest::MAX_NUMBER;
        for text in [
            "",
            "5,0",
            "5,0,",
            "05,0,0",
            "+5,0,0",
            "5,2,1",
            "5,0,0,",
            &format!("5,0,{}", big + 1),
            &format!("{},0,0", big + 1),
            "5,0,0,00000000000000aa",
            "18446744073709551616,0,0",
        ] {
            assert_eq!(text.parse::<SeatRequest>(), Err(InvalidSeatRequest), "{text}");
        }
    }
}
