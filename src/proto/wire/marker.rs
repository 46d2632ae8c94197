//! [`Marker`]: the parts of a snapshot that travel as records without a name. The record's number says which it is.

use bytes::{Buf, Bytes};

use super::maps::WriteNumber;
use crate::{
    id::{NodeId, TopicName},
    proto::{Doubt, Position},
};

const ORIGINS: u64 = 0;
const FORGOTTEN_DECISIONS: u64 = 1;
const DOUBT: u64 = 2;
const EARLY_OPERATION: u64 = 3;
const FORGOTTEN_WRITES: u64 = 4;
const FORGOTTEN_WRITES_OF_MAP: u64 = 5;

/// What a snapshot says about its sender's replica as a whole.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Marker {
    /// The sender's doubt about the journal of a node.
    Doubt(NodeId, Doubt),
    /// The frame of an operation that waits for its session.
    EarlyOperation(Bytes),
    /// Covers the decisions, such as dismissals, whose records the sender has forgotten.
    ForgottenDecisions(Position),
    /// The highest number of a tombstone that the sender has forgotten in the map of a topic. With `None`, it counts
    /// for all maps.
    ForgottenWrites(Option<TopicName>, WriteNumber),
    /// The lists of active and retired origins, encoded. It follows all records, and shows that they are complete.
    Origins(Bytes),
    /// A marker of a later version, to be skipped.
    Unknown,
}

impl Marker {
    /// Reads the number and the value of a record without a name.
    pub(super) fn decode(number: u64, mut value: Bytes) -> Self {
        let known = match number {
            ORIGINS => Some(Self::Origins(value)),
            FORGOTTEN_DECISIONS => str::from_utf8(&value)
                .ok()
                .and_then(|token| Position::parse_token(token).ok())
                .map(Self::ForgottenDecisions),
            DOUBT => {
                rmp_serde::from_slice(&value).ok().map(|(node, doubt)| Self::Doubt(node, doubt))
            }
            EARLY_OPERATION => Some(Self::EarlyOperation(value)),
            FORGOTTEN_WRITES => value
                .try_get_u64()
                .ok()
                .map(|number| Self::ForgottenWrites(None, WriteNumber(number))),
            FORGOTTEN_WRITES_OF_MAP => rmp_serde::from_slice(&value)
                .ok()
                .map(|(topic, number)| Self::ForgottenWrites(Some(topic), WriteNumber(number))),
            _ => None,
        };
        known.unwrap_or(Self::Unknown)
    }

    /// Returns the number and the value of the record.
    pub(super) fn encode(&self) -> (u64, Bytes) {
        match self {
            Self::Doubt(node, doubt) => {
                let value =
                    rmp_serde::to_vec(&(node, doubt)).expect("writing to memory does not fail");
                (DOUBT, value.into())
            }
            Self::EarlyOperation(frame) => (EARLY_OPERATION, frame.clone()),
            Self::ForgottenDecisions(position) => (FORGOTTEN_DECISIONS, position.token().into()),
            Self::ForgottenWrites(Some(topic), WriteNumber(number)) => {
                let value =
                    rmp_serde::to_vec(&(topic, number)).expect("writing to memory does not fail");
                (FORGOTTEN_WRITES_OF_MAP, value.into())
            }
            Self::ForgottenWrites(None, WriteNumber(number)) => {
                (FORGOTTEN_WRITES, Bytes::copy_from_slice(&number.to_be_bytes()))
            }
            Self::Origins(lists) => (ORIGINS, lists.clone()),
            Self::Unknown => (u64::MAX, Bytes::new()),
        }
    }

    /// Returns how much memory the contents take, in bytes.
    pub(super) fn cost(&self) -> usize {
        match self {
            Self::Doubt(_, doubt) => doubt.cost(),
            Self::EarlyOperation(bytes) | Self::Origins(bytes) => bytes.len(),
            Self::ForgottenDecisions(position) => position.cost(),
            Self::ForgottenWrites(Some(topic), _) => topic.len(),
            Self::ForgottenWrites(None, _) | Self::Unknown => 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{id::Seq, proto::testing::node};

    #[test]
    fn each_marker_has_the_released_number_and_is_read_as_it_was_written() {
        let position = Position::from_iter([(node(1), Seq::new(3))]);
        let markers = [
            Marker::Origins("lists".into()),
            Marker::ForgottenDecisions(position.clone()),
            Marker::Doubt(node(2), Doubt::new(position)),
            Marker::EarlyOperation("frame".into()),
            Marker::ForgottenWrites(None, WriteNumber(7)),
            Marker::ForgottenWrites(TopicName::parse("/a").ok(), WriteNumber(7)),
        ];
        for (released, marker) in (0..).zip(markers) {
            let (number, value) = marker.encode();
            assert_eq!(number, released);
            assert_eq!(Marker::decode(number, value.clone()).encode(), (number, value));
        }
    }
}
