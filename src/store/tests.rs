//! Tests of what a store recovers after its disk has failed, in every way and at every place.

use std::sync::Arc;

use super::{
    Cut, DiskStore, Files, Loaded, Recovered,
    faulty::{DiskFault, FaultyFiles},
    record::Mark,
    recover,
};
use crate::{
    id::{MessageId, NodeId, Seq, TopicName},
    message::Message,
    proto::{
        Entry, Op, Recipients,
        dice::Dice,
        testing::seeds,
        wire::{Encoded, Frame, SnapshotPart},
    },
};

const NODE: NodeId = NodeId::from_bits(7);

fn topic() -> TopicName {
    TopicName::parse("/a").unwrap()
}

fn message(seq: u64) -> Message {
    Message::text(format!("message {seq}"))
}

fn record(seq: u64) -> Encoded {
    let op = Op::Published {
        topic: topic(),
        to: Recipients::Everyone,
        message: message(seq),
        cause: None,
    };
    Encoded::op(MessageId::new(NODE, Seq::new(seq)), &op)
}

fn records(seqs: std::ops::Range<u64>) -> Vec<Encoded> {
    seqs.map(record).collect()
}

/// Returns a checkpoint of all messages before `next`.
fn checkpoint(next: u64) -> Vec<Encoded> {
    let entry = |seq| {
        let id = MessageId::new(NODE, Seq::new(seq));
        let entry = Arc::new(Entry::new(id, topic(), Recipients::Everyone, message(seq)));
        SnapshotPart::Message { topic: topic(), entry }
    };
    let mut parts: Vec<_> = (0..next).map(entry).collect();
    parts.push(SnapshotPart::End { view: [(NODE, Seq::new(next))].into_iter().collect() });
    (0..).zip(&parts).map(|(index, part)| Encoded::snapshot(1, index, part)).collect()
}

/// Recovers a directory, and returns how many messages it has. Each must be what was stored.
fn recovered(files: &FaultyFiles) -> (u64, Recovered) {
    let mut next = 0;
    let recovered = recover(files, |loaded| match loaded {
        Loaded::Checkpoint(parts) => {
            for part in &parts {
                match part {
                    SnapshotPart::Message { entry, .. } => {
                        assert_eq!(entry.message(), &message(entry.id().seq.get()));
                    }
                    SnapshotPart::End { view } => next = view.get(NODE).get(),
                    other => panic!("{other:?}"),
                }
            }
            assert_eq!(parts.len() as u64, next + 1);
            true
        }
        Loaded::Record(Frame::Operation { id, op, .. }) => {
            let Op::Published { message: told, .. } = op else { panic!("{op:?}") };
            assert_eq!(told, message(id.seq.get()));
            let is_next = id.seq.get() == next;
            next += u64::from(is_next);
            is_next
        }
        Loaded::Record(other) => panic!("{other:?}"),
    });
    (next, recovered.unwrap())
}

/// Returns a store that has its first checkpoint.
fn begun(files: &FaultyFiles) -> DiskStore<FaultyFiles> {
    let mut store = DiskStore::new(files.clone(), NODE, Vec::new()).unwrap();
    store.begin_checkpoint(checkpoint(0), false).unwrap();
    assert!(store.continue_checkpoint().unwrap().is_some());
    store
}

/// Returns the end offsets of a journal's header and of each record.
fn ends(journal: &[u8]) -> Vec<usize> {
    let mut ends = vec![super::head::Head::BYTES];
    while *ends.last().unwrap() < journal.len() {
        let at = ends.last().unwrap() + 4;
        let length = u32::from_be_bytes(journal[at..at + 4].try_into().unwrap());
        ends.push(at + 4 + length as usize);
    }
    ends
}

/// Returns how many of a journal's first `records` are messages, if it has one batch of them between two marks.
fn messages_among(records: usize, batch: u64) -> u64 {
    (records as u64).saturating_sub(1).min(batch)
}

#[test]
fn all_stored_records_are_recovered() {
    let files = FaultyFiles::default();
    let mut store = begun(&files);
    store.append(records(0..5)).unwrap();
    store.append(records(5..9)).unwrap();
    let (next, recovered) = recovered(&files);
    assert_eq!(next, 9);
    assert_eq!(recovered, Recovered { records: 10, ..Recovered::default() });
}

#[test]
fn a_torn_journal_is_cut_after_its_last_whole_record() {
    let files = FaultyFiles::default();
    begun(&files).append(records(0..4)).unwrap();
    let journal = files.get("1.journal");
    let ends = ends(&journal);
    for length in 0..journal.len() {
        files.put("1.journal", journal[..length].to_vec());
        let (next, recovered) = recovered(&files);
        let whole = ends.iter().rposition(|&end| end <= length);
        assert_eq!(next, messages_among(whole.unwrap_or(0), 4), "torn at {length}");
        assert_eq!(recovered.lost_in, None, "torn at {length}");
        let at = whole.map_or(0, |whole| ends[whole]);
        let cut = Cut { file: "1.journal".into(), at: at as u64, bytes: (length - at) as u64 };
        let cuts = if whole.is_some() && at == length { vec![] } else { vec![cut] };
        assert_eq!(recovered.cuts, cuts, "torn at {length}");
    }
}

#[test]
fn a_flipped_bit_before_the_last_sync_is_never_taken_for_a_torn_write() {
    let files = FaultyFiles::default();
    begun(&files).append(records(0..4)).unwrap();
    let journal = files.get("1.journal");
    let ends = ends(&journal);
    for at in 0..journal.len() {
        for bit in 0..8 {
            let mut flipped = journal.clone();
            flipped[at] ^= 1 << bit;
            files.put("1.journal", flipped);
            let (next, recovered) = recovered(&files);
            let whole = ends.iter().rposition(|&end| end <= at);
            assert_eq!(next, messages_among(whole.unwrap_or(0), 4), "bit {bit} of byte {at}");
            let is_in_last_mark = at >= journal.len() - Mark::BYTES;
            assert_eq!(recovered.lost_in.is_none(), is_in_last_mark, "bit {bit} of byte {at}");
            assert_eq!(recovered.cuts.len(), 1, "bit {bit} of byte {at}");
            assert_eq!(recovered.cuts[0].at, whole.map_or(0, |whole| ends[whole]) as u64);
        }
    }
}

#[test]
fn a_damaged_checkpoint_loses_nothing() {
    let files = FaultyFiles::default();
    let mut store = begun(&files);
    store.append(records(0..4)).unwrap();
    store.begin_checkpoint(checkpoint(4), false).unwrap();
    assert!(store.continue_checkpoint().unwrap().is_some());
    store.append(records(4..7)).unwrap();
    let whole = files.get("2.checkpoint");
    for at in 0..whole.len() {
        let mut flipped = whole.clone();
        flipped[at] ^= 0x10;
        files.put("2.checkpoint", flipped);
        let (next, recovered) = recovered(&files);
        assert_eq!((next, recovered.lost_in), (7, None), "byte {at}");
        assert_eq!(recovered.damaged, ["2.checkpoint"], "byte {at}");
    }
    files.put("2.checkpoint", whole);
    files.make_unreadable("2.checkpoint");
    let (next, recovered) = recovered(&files);
    assert_eq!((next, recovered.lost_in), (7, None));
}

#[test]
fn a_file_that_no_other_can_replace_is_reported_as_a_loss() {
    for (name, is_missing) in [("2.checkpoint", false), ("2.journal", false), ("2.journal", true)] {
        let files = FaultyFiles::default();
        let mut store = begun(&files);
        let has_gap = true;
        store.begin_checkpoint(checkpoint(4), has_gap).unwrap();
        store.continue_checkpoint().unwrap();
        if is_missing {
            files.remove(name).unwrap();
        } else {
            files.make_unreadable(name);
        }
        assert_eq!(recovered(&files).1.lost_in.as_deref(), Some(name));
    }
}

#[test]
fn a_damaged_file_outlasts_all_later_checkpoints() {
    let files = FaultyFiles::default();
    begun(&files).append(records(0..4)).unwrap();
    let journal = files.get("1.journal");
    let mut store = DiskStore::new(files.clone(), NODE, vec!["1.journal".to_owned()]).unwrap();
    for _ in 0..3 {
        store.begin_checkpoint(checkpoint(0), true).unwrap();
        store.continue_checkpoint().unwrap();
    }
    assert_eq!(files.get("1.journal.damaged"), journal);
    assert_eq!(recovered(&files).1.lost_in, None);
}

#[test]
fn a_record_of_another_file_is_rejected() {
    let files = FaultyFiles::default();
    begun(&files).append(records(0..2)).unwrap();
    let head = super::head::Head::BYTES;
    let first = files.get("1.journal");
    begun(&files).append(records(0..2)).unwrap();
    let second = files.get("2.journal");
    let mixed = [&second[..head], &first[head..]].concat();
    files.put("2.journal", mixed);
    let (_, recovered) = recovered(&files);
    assert_eq!(recovered.cuts[0].at, head as u64);
}

#[test]
fn old_files_are_removed_except_the_checkpoint_before_the_last() {
    let files = FaultyFiles::default();
    let mut store = begun(&files);
    for next in 1..10 {
        store.append(records(next - 1..next)).unwrap();
        store.begin_checkpoint(checkpoint(next), false).unwrap();
        assert!(store.continue_checkpoint().unwrap().is_some());
    }
    let names = files.list().unwrap();
    assert_eq!(names, ["10.checkpoint", "10.journal", "9.checkpoint", "9.journal"]);
    assert_eq!(recovered(&files).0, 9);
}

/// Stores some messages, with checkpoints, until that fails or is done. Returns how many the store
/// was given, and how many it reported as stored.
fn store_some(files: &FaultyFiles, from: u64, dice: &mut Dice) -> (u64, u64) {
    let (mut handed, mut stored) = (from, from);
    let mut attempt = || {
        let mut store = DiskStore::new(files.clone(), NODE, Vec::new())?;
        let mut under_way = true;
        store.begin_checkpoint(checkpoint(from), false)?;
        for _ in 0..dice.below(30) {
            if !under_way && dice.below(4) == 0 {
                store.begin_checkpoint(checkpoint(handed), false)?;
                under_way = true;
            } else if under_way && dice.below(2) == 0 {
                under_way = store.continue_checkpoint()?.is_none();
            } else {
                let more = dice.below(5) as u64;
                handed += more;
                store.append(records(handed - more..handed))?;
                stored = handed;
            }
        }
        std::io::Result::Ok(())
    };
    let _ = attempt(); // After a failure, the store is not used any more.
    (handed, stored)
}

/// Goal: after a power failure, all that was reported as stored is there, and nothing that the
/// store was never given. That holds whatever failed before.
///
/// Method: for many seeds, store messages, let some call fail or none, cut the power, and start
/// again on what is left.
#[test]
#[ignore = "full tier: slow"]
fn stored_messages_survive_every_failure() {
    for seed in 0..3_000 {
        let files = FaultyFiles::default();
        let mut dice = Dice::new(seed);
        let mut from = 0;
        for life in 0..5 {
            let faults = [DiskFault::Broken, DiskFault::Full, DiskFault::SyncFails];
            match dice.below(4) {
                3 => {}
                fault => files.fail_after(dice.below(60) as u64, faults[fault]),
            }
            let (handed, stored) = store_some(&files, from, &mut dice);
            files.crash(|limit| dice.below(limit));
            let (next, recovered) = recovered(&files);
            assert!(stored <= next, "seed {seed}, life {life}: {stored} stored, {recovered:?}");
            assert!(next <= handed, "seed {seed}, life {life}: more than was given");
            assert_eq!(
                recovered.lost_in, None,
                "seed {seed}, life {life}: a power cut is no damage"
            );
            from = next;
        }
    }
}

/// Goal: a store that restarts after failures, however often, keeps all that was reported as stored.
///
/// Method: let some call fail or none, restart the store after a failure, and cut the power at the end.
#[test]
fn stored_messages_survive_every_restart_of_the_store() {
    let mut restarts = 0;
    for seed in 0..2_000 {
        let files = FaultyFiles::default();
        let mut dice = Dice::new(seed);
        let mut store = DiskStore::new(files.clone(), NODE, Vec::new()).unwrap();
        let (mut handed, mut stored, mut has_failed) = (0, 0, false);
        for _ in 0..6 {
            let faults = [
                DiskFault::Broken,
                DiskFault::Full,
                DiskFault::NoDescriptors,
                DiskFault::SyncFails,
            ];
            match dice.below(6) {
                fault @ 0..4 => files.fail_after(dice.below(20) as u64, faults[fault]),
                _ => files.mend(),
            }
            let mut attempt = || {
                if has_failed {
                    store.restart()?;
                    restarts += 1;
                }
                store.begin_checkpoint(checkpoint(handed), has_failed)?;
                let mut is_whole = false;
                for _ in 0..dice.below(10) {
                    let more = dice.below(3) as u64;
                    handed += more;
                    store.append(records(handed - more..handed))?;
                    is_whole = is_whole || store.continue_checkpoint()?.is_some();
                    stored = if is_whole { handed } else { stored };
                }
                while !is_whole {
                    is_whole = store.continue_checkpoint()?.is_some();
                }
                std::io::Result::Ok(())
            };
            has_failed = attempt().is_err();
        }
        files.crash(|limit| dice.below(limit));
        let (next, recovered) = recovered(&files);
        assert!(stored <= next, "seed {seed}: {stored} stored, {next} found, {recovered:?}");
        assert!(next <= handed, "seed {seed}: more than was given");
        assert_eq!(recovered.lost_in, None, "seed {seed}: a power cut is no damage");
    }
    assert!(restarts > 1_000, "{restarts}");
}

#[test]
fn a_disk_that_ignores_syncs_loses_only_the_latest_records() {
    for seed in 0..seeds(1_000) {
        let files = FaultyFiles::default();
        let mut dice = Dice::new(seed);
        let (first, _) = store_some(&files, 0, &mut dice);
        files.lie();
        let (handed, _) = store_some(&files, first, &mut dice);
        files.crash(|limit| dice.below(limit));
        // `recovered` checks that each message is what it was, and follows the one before.
        let (next, _) = recovered(&files);
        assert!(next <= handed, "seed {seed}");
    }
}

#[test]
fn an_empty_directory_recovers_nothing() {
    assert_eq!(recovered(&FaultyFiles::default()), (0, Recovered::default()));
}

/// Goal: the example file in `proto-notes.md` is, byte for byte, what a store writes.
#[test]
fn a_store_file_matches_the_example_in_the_protocol_notes() {
    let notes = include_str!("../../proto-notes.md");
    let block = notes.split("```store\n").nth(1).and_then(|rest| rest.split("```").next());
    let hex = block.and_then(|block| block.split("hex:").nth(1)).unwrap();
    let node = |bits: u64| NodeId::from_bits(0x0198_c9c4_0000_0000 + bits);
    let session = "1b4e28ba-2fa1-41d2-883f-0016d3cca401".parse().unwrap();
    let (id, op) = (MessageId::new(node(2), Seq::new(7)), Op::SessionReady { session });

    let files = FaultyFiles::default();
    let mut store = DiskStore::new(files.clone(), node(1), Vec::new()).unwrap();
    for _ in 0..2 {
        store.begin_checkpoint(checkpoint(0), false).unwrap();
        store.continue_checkpoint().unwrap();
    }
    store.append(vec![Encoded::op(id, &op)]).unwrap();
    let file = files.get("2.journal");
    let written = file.iter().map(|byte| format!("{byte:02x}"));
    assert_eq!(
        hex.split_whitespace().collect::<Vec<_>>(),
        written.collect::<Vec<_>>(),
        "the file in the notes, and the one that is written"
    );
}
