//! The headers and the names of a store's files.

use crate::id::NodeId;

/// The kind of a file.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum FileKind {
    Journal,
    Checkpoint,
}

/// The header of a file.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Head {
    pub(crate) kind: FileKind,
    /// The number of the file. A journal continues the checkpoint with the same number.
    pub(crate) number: u64,
    /// The node that wrote it.
    pub(crate) node: NodeId,
}

impl Head {
    /// The length of a header.
    pub(crate) const BYTES: usize = 32;

    const MAGIC: [u8; 8] = *b"EXOSTORE";

    /// Encodes the header.
    pub(crate) fn encode(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&Self::MAGIC);
        bytes[8..10].copy_from_slice(&VERSION.to_be_bytes());
        bytes[10] = match self.kind {
            FileKind::Journal => 1,
            FileKind::Checkpoint => 2,
        };
        bytes[12..20].copy_from_slice(&self.number.to_be_bytes());
        bytes[20..28].copy_from_slice(&self.node.to_bits().to_be_bytes());
        let checksum = crc32c::crc32c(&bytes[..28]);
        bytes[28..].copy_from_slice(&checksum.to_be_bytes());
        bytes
    }

    /// Returns the header's trailing checksum, which seeds the checksums of the records.
    pub(crate) fn seed(self) -> u32 {
        crc32c::crc32c(&self.encode()[..28])
    }

    /// Decodes a header. Returns `None` if it is damaged, or of another version.
    pub(crate) fn decode(bytes: &[u8; Self::BYTES]) -> Option<Self> {
        let number =
            |at: usize| bytes[at..at + 8].iter().fold(0, |sum, &b| sum << 8 | u64::from(b));
        let kind = match bytes[10] {
            1 => FileKind::Journal,
            2 => FileKind::Checkpoint,
            _ => return None,
        };
        let head = Self { kind, number: number(12), node: NodeId::from_bits(number(20)) };
        (head.encode() == *bytes).then_some(head)
    }
}

/// The version of the format.
pub(crate) const VERSION: u16 = 1;

/// Returns the name of a file.
pub(crate) fn name_of(kind: FileKind, number: u64) -> String {
    match kind {
        FileKind::Journal => format!("{number}.journal"),
        FileKind::Checkpoint => format!("{number}.checkpoint"),
    }
}

/// Returns the name of a checkpoint that is not complete yet.
pub(crate) fn unfinished_name(number: u64) -> String {
    format!("{number}.checkpoint.new")
}

/// The ending of a file that is kept because it is damaged.
pub(super) const DAMAGED: &str = ".damaged";

/// Returns the name under which a damaged file is kept.
pub(crate) fn damaged_name(name: &str) -> String {
    format!("{name}{DAMAGED}")
}

/// Returns the kind and the number of the file with this name. `None` if it is not a store's
/// journal or checkpoint.
pub(crate) fn parse_file_name(name: &str) -> Option<(FileKind, u64)> {
    let (number, kind) = name.split_once('.')?;
    let number = number.parse().ok()?;
    let kind = match kind {
        "journal" => FileKind::Journal,
        "checkpoint" => FileKind::Checkpoint,
        _ => return None,
    };
    (name_of(kind, number) == name).then_some((kind, number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_header_round_trips_and_a_damaged_one_is_rejected() {
        let node = NodeId::from_bits(0x0198_c9c4_0000_0001);
        let head = Head { kind: FileKind::Checkpoint, number: 0x0102, node };
        assert_eq!(Head::decode(&head.encode()), Some(head));
        for bit in 0..Head::BYTES * 8 {
            let mut bytes = head.encode();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Head::decode(&bytes), None, "bit {bit}");
        }
    }

    #[test]
    fn a_file_name_is_parsed_into_kind_and_number() {
        for kind in [FileKind::Journal, FileKind::Checkpoint] {
            assert_eq!(parse_file_name(&name_of(kind, 17)), Some((kind, 17)));
        }
        for name in ["lock", "17.checkpoint.new", "017.journal", "+1.journal", "x.journal"] {
            assert_eq!(parse_file_name(name), None, "{name}");
        }
    }
}
