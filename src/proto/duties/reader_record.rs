//! The value of an exclusive subscription's record, and what it inherits from the values that it wins over.
//!
//! Nodes that cannot reach each other set the record independently, and only one value wins. But a database has seen
//! the loser's epoch, and the loser's messages are handled. So each node adds those two facts to the winner.

use bytes::Bytes;
use serde::Deserialize;

use super::lease::LeaseRank;
use crate::proto::{Position, ReaderKey, Record, RecordKey, Replica};

/// The value of an exclusive subscription's replicated record.
#[derive(Debug, Default, Eq, PartialEq)]
pub(in crate::proto) struct ReaderRecord {
    /// The position up to which the application has handled all messages.
    pub(in crate::proto) handled: Position,
    /// False if the node that set the record no longer reads.
    pub(in crate::proto) is_taken: bool,
    /// The highest epoch that any node is known to have requested the lease with.
    pub(in crate::proto) epoch: u64,
    /// How far other readers have come, for the origins in which they are ahead of `handled`.
    pub(in crate::proto) ahead: Position,
}

impl ReaderRecord {
    pub(in crate::proto) fn read(reader: &ReaderKey, replica: &Replica) -> Option<(Record, Self)> {
        let (record, value) = replica.records().get(&reader.record())?;
        let mut value = Self::decode(value)?;
        replica.strip(&mut value.ahead);
        Some((record.clone(), value))
    }

    pub(in crate::proto) fn decode(value: &[u8]) -> Option<Self> {
        let mut arrays = rmp_serde::Deserializer::from_read_ref(value);
        let (handled, is_taken) = Deserialize::deserialize(&mut arrays).ok()?;
        // Old stores lack the second array.
        let (epoch, ahead) = Deserialize::deserialize(&mut arrays).unwrap_or_default();
        Some(Self { handled, is_taken, epoch: LeaseRank::MAX_EPOCH.min(epoch), ahead })
    }

    /// Merges two versions of an exclusive subscription's replicated record: the local one and `arriving`.
    /// Returns the value of the higher-ranked one, with the highest epoch of both, and with the loser's further
    /// progress in `ahead`. Returns `None` if there is nothing to merge, because a value is missing or unreadable.
    /// The winner's value then applies unchanged.
    pub(in crate::proto) fn merged(
        key: &RecordKey,
        arriving: &Record,
        replica: &Replica,
    ) -> Option<Bytes> {
        let (local, _) = replica.records().get(key)?;
        let (winner, loser) =
            if arriving.rank() > local.rank() { (arriving, local) } else { (local, arriving) };
        let mut value = Self::decode(winner.value.as_ref()?)?;
        let losing_value = Self::decode(loser.value.as_ref()?)?;
        value.epoch = value.epoch.max(losing_value.epoch);
        value.ahead.merge(&losing_value.ahead);
        // A node that knew no record has begun where it liked, and may have skipped messages.
        if loser.by.origin != winner.by.origin && loser.number >= LeaseRank::LOWEST_NUMBER {
            value.ahead.merge(&losing_value.handled);
        }
        replica.strip(&mut value.ahead);
        let ahead = value.ahead.iter().filter(|&(origin, next)| next > value.handled.get(origin));
        let room = Position::MAX_ORIGINS.saturating_sub(value.handled.iter().count());
        value.ahead = ahead.take(room).collect();
        Some(value.encode())
    }

    pub(in crate::proto) fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        rmp_serde::encode::write(&mut bytes, &(&self.handled, self.is_taken))
            .and_then(|()| rmp_serde::encode::write(&mut bytes, &(self.epoch, &self.ahead)))
            .expect("writing to memory does not fail");
        bytes.into()
    }

    /// Returns the position up to which any reader has handled the messages.
    pub(in crate::proto) fn furthest(&self) -> Position {
        let mut furthest = self.handled.clone();
        furthest.merge(&self.ahead);
        furthest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{id::Seq, proto::testing::node};

    #[test]
    fn a_value_is_read_with_and_without_its_second_array() {
        let at = |seq| Position::from_iter([(node(1), Seq::new(seq))]);
        let value = ReaderRecord { handled: at(3), is_taken: true, epoch: 7, ahead: at(5) };
        let released: (Position, bool) = rmp_serde::from_slice(&value.encode()).unwrap();
        assert_eq!(ReaderRecord::decode(&value.encode()), Some(value));
        let plain = ReaderRecord { handled: at(3), is_taken: true, ..ReaderRecord::default() };
        assert_eq!(ReaderRecord::decode(&rmp_serde::to_vec(&released).unwrap()), Some(plain));
    }
}
