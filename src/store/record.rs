//! The bytes of a file's records, and the [marks](Mark) among them.
//!
//! A record is a checksum, a length, and a frame of that length.

use crate::proto::wire::Encoded;

/// A record that says something about its journal, and nothing about the cluster.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Mark {
    /// The older files hold all that this journal's checkpoint has. It is the first record, if it is there.
    Continues,
    /// The file was synced up to this place, where the mark begins. It is written after that sync, so a power cut cannot
    /// have torn anything before it.
    Synced(u64),
}

impl Mark {
    /// The length of a mark's record.
    pub(super) const BYTES: usize = 22;

    /// The part of each mark's record that is the same in all.
    const CONSTANT: std::ops::Range<usize> = 4..14;

    pub(super) fn encode(self) -> Encoded {
        Encoded::store_mark(match self {
            Self::Continues => 0,
            Self::Synced(at) => at,
        })
    }

    /// Returns the mark's record in a file with this checksum seed.
    pub(super) fn record(self, seed: u32) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(Self::BYTES);
        write(&self.encode(), seed, &mut bytes);
        bytes
    }

    /// Returns where in `tail` the first [`Synced`](Self::Synced) begins. `tail` begins at `offset` in its file.
    pub(super) fn find_synced(tail: &[u8], offset: u64, seed: u32) -> Option<usize> {
        let any = Self::Continues.record(seed);
        let found = memchr::memmem::find_iter(tail, &any[Self::CONSTANT]);
        let mut starts = found.filter_map(|at| at.checked_sub(Self::CONSTANT.start));
        starts.find(|&at| tail[at..].starts_with(&Self::Synced(offset + at as u64).record(seed)))
    }
}

/// Appends the record of a frame to `bytes`.
pub(super) fn write(frame: &Encoded, seed: u32, bytes: &mut Vec<u8>) {
    let [head, payload] = frame.pieces();
    let checksum = crc32c::crc32c_append(crc32c::crc32c_append(seed, head), payload);
    bytes.extend(checksum.to_be_bytes());
    bytes.extend_from_slice(head);
    bytes.extend_from_slice(payload);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_found_only_at_its_own_place_and_in_its_own_file() {
        let record = Mark::Synced(105).record(7);
        assert_eq!(record.len(), Mark::BYTES);
        let tail = [b"noise", &record[..], b"more"].concat();
        assert_eq!(Mark::find_synced(&tail, 100, 7), Some(5));
        assert_eq!(Mark::find_synced(&tail, 101, 7), None);
        assert_eq!(Mark::find_synced(&tail, 100, 8), None);
    }
}
