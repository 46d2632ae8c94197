//! The entry point for fuzzing the store.

use super::{DiskStore, Loaded, Recovered, faulty::FaultyFiles, head, recover};
use crate::{
    id::{MessageId, NodeId, Seq, SessionId},
    proto::{
        Op, Position,
        wire::{Encoded, Frame, SnapshotPart},
    },
};

const NODE: NodeId = NodeId::from_bits(7);

/// How many operations are written to the store.
const OPERATIONS: u64 = 8;

/// Recovers a store from `bytes` in three ways: as files, as records with valid checksums, and as
/// damage to a journal.
pub(crate) fn recovery(bytes: &[u8]) {
    as_files(bytes);
    as_records(bytes);
    as_damage(bytes);
}

/// Recovers a store whose checkpoint and journal are the two halves of the fuzzer's input. Checks that recovery does
/// not report more bytes as discarded than the files have. Each `cut` is the damaged end of one file.
fn as_files(bytes: &[u8]) {
    let (checkpoint, journal) = bytes.split_at(bytes.len() / 2);
    let files = FaultyFiles::default();
    files.put("1.checkpoint", checkpoint.to_vec());
    files.put("1.journal", journal.to_vec());
    let read = read(&files, |_| true);
    let discarded_bytes: u64 = read.cuts.iter().map(|cut| cut.bytes).sum();
    assert!(discarded_bytes <= bytes.len() as u64);
}

/// Recovers a store whose records have valid checksums but arbitrary content, which must not cause a panic. The
/// fuzzer's input is split into frames: each is one byte of length, followed by that many bytes.
fn as_records(bytes: &[u8]) {
    let files = FaultyFiles::default();
    for kind in [head::FileKind::Checkpoint, head::FileKind::Journal] {
        let head = head::Head { kind, number: 1, node: NODE };
        let mut file = head.encode().to_vec();
        let mut rest = bytes;
        while let Some((&length, more)) = rest.split_first() {
            let (frame, more) = more.split_at(usize::from(length).min(more.len()));
            let framed =
                [&u32::try_from(frame.len()).unwrap_or(0).to_be_bytes()[..], frame].concat();
            file.extend(crc32c::crc32c_append(head.seed(), &framed).to_be_bytes());
            file.extend(framed);
            rest = more;
        }
        files.put(&head::name_of(kind, 1), file);
    }
    read(&files, |_| true);
}

/// Writes a valid store, damages its journal as the fuzzer's input says, and recovers it. Checks that recovery yields
/// only operations that were written, unchanged and in order.
fn as_damage(bytes: &[u8]) {
    let files = FaultyFiles::default();
    let store = || {
        let mut store = DiskStore::new(files.clone(), NODE, Vec::new())?;
        let part = SnapshotPart::End { view: Position::new() };
        let has_gap = false;
        store.begin_checkpoint(vec![Encoded::snapshot(1, 0, &part)], has_gap)?;
        store.continue_checkpoint()?;
        store.append((0..OPERATIONS).map(|seq| Encoded::op(id(seq), &op(seq))).collect())
    };
    let stored: std::io::Result<()> = store();
    stored.expect("a store without a fault works");
    let mut journal = files.get("1.journal");
    // Each three input bytes corrupt one byte of the journal. Leftover bytes truncate the journal.
    for damage in bytes.chunks_exact(3) {
        let at = usize::from(u16::from_be_bytes([damage[0], damage[1]]));
        if let Some(byte) = journal.get_mut(at) {
            *byte ^= damage[2];
        }
    }
    for &length in bytes.chunks_exact(3).remainder() {
        journal.truncate(journal.len().saturating_sub(usize::from(length)));
    }
    files.put("1.journal", journal);
    let mut next = 0;
    read(&files, |frame| {
        let Frame::Operation { id: read_id, op: read_op, .. } = frame else {
            panic!("a frame that was never written: {frame:?}");
        };
        let seq = read_id.seq.get();
        assert!(seq >= next);
        assert_eq!((*read_id, read_op), (id(seq), &op(seq)));
        next = seq + 1;
        true
    });
}

fn id(seq: u64) -> MessageId {
    MessageId::new(NODE, Seq::new(seq))
}

fn op(seq: u64) -> Op {
    Op::SessionReady { session: SessionId::from_bits(seq.into()) }
}

fn read(files: &FaultyFiles, mut load: impl FnMut(&Frame) -> bool) -> Recovered {
    let read = recover(files, |loaded| match loaded {
        Loaded::Checkpoint(_) => true,
        Loaded::Record(frame) => load(&frame),
    });
    read.expect("memory can be read")
}
