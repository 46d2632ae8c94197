//! The log through power cuts and full disks.

#![cfg(test)]

use openraft::{AsyncRuntime, storage::RaftLogStorageExt};

use super::*;
use crate::{
    base::Tasks,
    group::{TableDisk, files::Enrollment, runtime::Runtime},
    proto::{
        dice::Dice,
        tables::{LogPlace, VoterId},
    },
};

fn id(term: u64, index: u64) -> LogId {
    log_id_of(LogPlace { term, leader: VoterId(1), index })
}

fn ids(entries: &Entries) -> Vec<LogId> {
    entries.list.iter().map(|entry| entry.log_id).collect()
}

async fn open(disk: &Disk, scope: &Scope) -> Log {
    let files::Stored { entries, damaged, .. } = files::load(disk).unwrap();
    assert_eq!(damaged, [""; 0]);
    let (group, voter, lineage) = Default::default();
    let enrollment = Some(Enrollment { group, voter, lineage, era: 1 });
    let identity = Identity { enrollment, ended: BTreeSet::new() };
    Log::start(identity, entries, Some(disk), scope).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_power_cut_loses_no_vote_no_entry_and_no_truncation_that_was_reported() {
    for seed in 0..50 {
        let (mut dice, files) = (Dice::new(seed), TableDisk::default());
        let (mut expected, mut term) = (Vec::new(), 1);
        for _ in 0..10 {
            let is_running = Arc::new(|_: &std::task::Context<'_>| std::task::Poll::Ready(()));
            let scope = Scope::new(Tasks::default(), dice.roll(), Some(is_running));
            let mut log = open(&files.mount(), &scope).await;
            assert_eq!(ids(&log.0.state.lock().entries), expected, "seed {seed}");
            assert_eq!(log.read_vote().await.unwrap().map_or(1, |it| it.leader_id.term), term);
            for _ in 0..dice.below(6) {
                if dice.chance(300) {
                    term += 1;
                    log.save_vote(&Vote::new(term, VoterId(1))).await.unwrap();
                    expected.truncate(dice.below(expected.len() + 1));
                    log.truncate_after(expected.last().copied()).await.unwrap();
                }
                expected.push(id(term, expected.len() as u64));
                let entry =
                    Entry { log_id: expected[expected.len() - 1], payload: EntryPayload::Blank };
                log.blocking_append([entry]).await.unwrap();
            }
            scope.stop().await;
            files.cut_power(dice.roll());
        }
    }
}

#[test]
fn a_log_whose_disk_has_failed_reports_nothing_as_stored_any_more() {
    Runtime::new(1).block_on(async {
        let (files, scope) = (TableDisk::default(), Scope::new(Tasks::default(), 0, None));
        let mut log = open(&files.mount(), &scope).await;
        for is_full in [true, false] {
            files.set_full(is_full);
            assert!(log.save_vote(&Vote::new(1, VoterId(1))).await.is_err());
        }
    });
}

#[test]
fn entries_continue_a_snapshot_only_if_they_lead_to_it() {
    let continued = |base: Option<LogId>, snapshot: Option<LogId>| {
        let first = base.map_or(0, |base| base.index + 1);
        let list =
            (first..6).map(|index| Entry { log_id: id(1, index), payload: EntryPayload::Blank });
        let mut entries = Entries { purged: base, list: list.collect(), ..Entries::default() };
        (entries.try_continue(snapshot), entries.list.len())
    };
    assert_eq!(continued(None, None), (true, 6));
    assert_eq!(continued(Some(id(1, 1)), Some(id(1, 1))), (true, 4));
    assert_eq!(continued(Some(id(1, 1)), Some(id(1, 3))), (true, 2));
    assert_eq!(continued(Some(id(1, 1)), Some(id(2, 3))), (true, 0));
    assert_eq!(continued(Some(id(1, 1)), Some(id(2, 9))), (true, 0));
    assert_eq!(continued(Some(id(1, 3)), Some(id(1, 1))), (false, 0));
}
