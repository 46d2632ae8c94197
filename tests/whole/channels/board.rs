//! The shared state of the seeded run: a list in a database. Devices and the application add, edit, delete and bring back
//! its rows. The list is also restored from backups, and made again.
//!
//! The rule "state": what a device shows as confirmed is a window of the database at one version, without a hole. At rest,
//! that is the latest version. Only a list without epochs may show a mix, of versions that it has used twice, and until its
//! next epoch. The mix may stay only in a row whose change has used a version again, and was never published.

use std::{collections::BTreeMap, time::Duration};

use exosphere::{
    HandlerError, Refusal, Rows, Versioned,
    client::{Client, Follow, LiveState},
};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::{
    app::WRITTEN,
    rules::Record,
    site::{GuardHealth, SharedRecord},
};
use crate::excuses::Excuse;

pub(super) const BOARD: &str = "/board";

const EPOCH: u64 = 1_000;

/// A device's copy.
pub(super) type List = LiveState<Vec<Row>>;

pub(super) fn follow(client: &Client) -> Follow<Vec<Row>> {
    client.shared_state(BOARD).window(2, |row: &Row| row.n).reduce(WRITTEN, apply)
}

/// A row, and the change that writes it. The handler chooses `n`.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct Row {
    pub(super) n: i64,
    pub(super) item: u64,
}

/// Some items delete their row.
fn apply(rows: &mut Vec<Row>, row: Row) {
    rows.retain(|other| other.n != row.n);
    if !row.item.is_multiple_of(6) {
        rows.insert(rows.partition_point(|other| other.n < row.n), row);
    }
}

#[derive(Default)]
pub(super) struct Board {
    now: (u64, Vec<Row>),
    earlier: Vec<(u64, Vec<Row>)>,
    /// The version and the row of each item, for a handler that runs again.
    handled: BTreeMap<u64, (u64, Row)>,
    /// The versions that the list has gone back to without a new epoch.
    restored: Vec<u64>,
    /// The row of each item that has used a version again, until it is published.
    unseen: BTreeMap<u64, i64>,
    pub(super) lists: [Option<List>; 4],
}

impl Board {
    /// Writes an item to a new row or an earlier one, unless that has happened.
    pub(super) fn commit(&mut self, item: u64) -> (u64, Row) {
        *self.handled.entry(item).or_insert_with(|| {
            self.earlier.push(self.now.clone());
            self.now.0 += 1;
            let newest = self.now.0 % EPOCH;
            let n = if item.is_multiple_of(3) { 1 + item / 6 % newest } else { newest };
            let row = Row { n: n as i64, item };
            apply(&mut self.now.1, row);
            if self.earlier.iter().any(|(version, _)| *version == self.now.0) {
                self.unseen.insert(item, row.n);
            }
            (self.now.0, row)
        })
    }

    pub(super) fn restore(&mut self, backup: usize, has_epoch: bool) {
        self.earlier.push(self.now.clone());
        self.now = self.earlier[backup % self.earlier.len()].clone();
        if has_epoch {
            self.now.0 = self.earlier.len() as u64 * EPOCH + self.now.0 % EPOCH;
        } else {
            self.restored.push(self.now.0);
        }
    }

    fn has_had(&self, list: &List) -> bool {
        self.earlier.iter().chain([&self.now]).any(|database| is_window(list, database))
    }

    /// Returns whether a version follows a restore within its epoch.
    fn may_be_mixed(&self, version: u64) -> bool {
        self.restored
            .iter()
            .any(|&restored| restored < version && restored / EPOCH == version / EPOCH)
    }
}

fn is_window(list: &List, (version, rows): &(u64, Vec<Row>)) -> bool {
    let (shown_version, shown) = list.confirmed();
    shown_version == *version && rows.ends_with(&shown) && (list.has_older() || shown == *rows)
}

/// An item decides whether it is refused, and how long after its commit it is published, if at all.
pub(super) async fn write(record: &SharedRecord, item: u64) -> Result<(u64, Row), HandlerError> {
    if item.is_multiple_of(7) {
        return Err(Refusal::new("not this one").into());
    }
    let (version, row) = record.lock().count("changes").board.commit(item);
    sleep(Duration::from_millis([0, 0, 30, 300, 1_500][item as usize % 5])).await;
    if item.is_multiple_of(11) {
        return Err("the database has not confirmed the commit".into());
    }
    record.lock().board.unseen.remove(&item);
    Ok((version, row))
}

pub(super) async fn load(
    record: SharedRecord,
    wanted: Rows,
    is_shared: bool,
) -> Result<Versioned, HandlerError> {
    let what = if wanted.last == i64::MAX { "loads" } else { "older" };
    let (version, rows) = record.lock().count(what).board.now.clone();
    let health = record.lock().health;
    match health {
        GuardHealth::Works => sleep(Duration::from_millis(20)).await,
        GuardHealth::Slow => sleep(Duration::from_secs(2)).await,
        _ => return Err("the database is away".into()),
    }
    let rows = rows.iter().rev().filter(|row| (wanted.first..=wanted.last).contains(&row.n));
    let state =
        Versioned::new(version, rows.take(wanted.limit as usize).collect::<Vec<_>>()).list("n");
    Ok(if is_shared { state.same_for_all() } else { state })
}

pub(super) async fn watch(device: usize, following: Follow<Vec<Row>>, record: SharedRecord) {
    let Ok(mut list) = following.await else { return }; // The database was away for too long.
    record.lock().count("followers").board.lists[device] = Some(list.clone());
    loop {
        check_shown(&mut record.lock(), device, &list);
        if let Err(why) = list.changed().await {
            return record
                .lock()
                .check(false, &format!("state: device {device} stops following: {why}"));
        }
    }
}

fn check_shown(record: &mut Record, device: usize, list: &List) {
    if record.board.has_had(list) {
        return;
    }
    let (version, rows) = list.confirmed();
    if record.board.may_be_mixed(version) {
        record.excuses.cover(Excuse::VersionReused, version);
    } else {
        record.check(false, &format!("state: device {device} has {rows:?} at version {version}"));
    }
}

/// Returns the devices that do not show what the database has.
pub(super) fn differing(record: &Record) -> impl Iterator<Item = String> {
    let Board { now, lists, unseen, .. } = &record.board;
    lists.iter().enumerate().filter_map(move |(device, list)| {
        let list = list.as_ref()?;
        let (version, shown) = list.confirmed();
        let seen = |rows: &[Row]| -> Vec<Row> {
            rows.iter().copied().filter(|row| unseen.values().all(|n| *n != row.n)).collect()
        };
        let (all, window) = (seen(&now.1), seen(&shown));
        let has_rows = all.ends_with(&window) && (list.has_older() || all == window);
        let is_right = version == now.0 && has_rows && list.state() == shown;
        (!is_right)
            .then(|| format!("state: device {device} ends with {:?}, not {now:?}", list.state()))
    })
}
