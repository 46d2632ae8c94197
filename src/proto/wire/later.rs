//! Frames that a later version of this protocol may send, for tests. One node of a test cluster
//! sends them, to check that its peers read them as chapter 11 of proto-notes.md demands.

use bytes::Bytes;

use super::{Encoded, ProtocolRange, encoded::Head};

/// A kind of frame that this version does not know.
const KIND: u8 = 0x70;

impl ProtocolRange {
    /// The range that the next version of the library might speak.
    pub const NEXT: Self = Self { min: Self::OURS.min, max: Self::OURS.max + 1 };

    /// Returns the frames as a node that speaks this range would send them.
    #[must_use]
    pub fn dress(self, frames: Vec<Encoded>) -> Vec<Encoded> {
        if self == Self::OURS {
            return frames;
        }
        let dressed = frames.into_iter().map(Encoded::with_further_array);
        dressed.chain([Encoded::of_later_kind()]).collect()
    }
}

impl Encoded {
    /// Returns the frame with an extra array in its header, as a later version might append.
    fn with_further_array(self) -> Self {
        let [head, payload] = self.into_pieces();
        Head(head.to_vec()).array(&("of a later version", 2)).payload(payload)
    }

    /// Creates a frame of a kind that this version does not know.
    fn of_later_kind() -> Self {
        let mut head = Head::new(KIND);
        head.0.extend_from_slice(b"no MessagePack \xc1");
        head.payload(Bytes::from_static(b"payload"))
    }
}
