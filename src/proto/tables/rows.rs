//! [`Rows`]: the entries of all tables. A copy costs next to nothing, because copies share what they have not changed.
//!
//! The library keeps its own facts in tables whose names begin with `@`, so that they are checked, expired and stored as
//! all others are.
//!
//! # Invariants
//!
//! 1. No table is empty.
//! 2. `expiring` has the first expiry of each table that has one and is not staged.
//! 3. `names` and `bytes` sum up the tables that [`is_listed`] and [`is_counted`] accept.

use std::{ops::BitXorAssign, sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Effect, Millis, effects::Effects};
use crate::{
    id::{NodeId, SortKey},
    proto::{dice::Dice, wire::maps::Checksum},
};

/// The outcomes of calls, by their ids.
pub(crate) const ANSWERS: &str = "@calls";

/// The timers. A key is a topic, a line feed and a name. A value is the event, which its expiry sends.
pub(crate) const TIMERS: &str = "@timers";

/// How the name of a table begins that a restore has brought and not yet swapped in. Its true name follows.
pub(crate) const STAGED: &str = "@staged";

/// What an entry counts against the limits in addition to its key and value, in bytes.
const ROW_BYTES: usize = 128;

/// A sorted map whose copies share their nodes. Each change of a copy clones one node of up to 16 entries.
type Tree<K, V> = immutable_chunkmap::map::Map<K, V, 16>;

/// The entries of all tables.
#[derive(Clone, Debug, Default)]
pub(crate) struct Rows {
    tables: Tree<Arc<str>, TableRows>,
    expiring: Tree<(Millis, Arc<str>), ()>,
    names: Version,
    bytes: usize,
    /// The number of the latest write.
    pub(super) writes: u64,
    pub(super) now: Millis,
}

impl Rows {
    /// Makes a change. `versions` yields the version of what it writes.
    pub(super) fn change(&mut self, change: &Change, versions: &mut Dice, effects: &mut Effects) {
        match change {
            Change::Set { table, key, value, expiry, is_followed } => {
                self.writes += 1;
                let expires = match *expiry {
                    Expiry::Never => None,
                    Expiry::After(duration) => Some(self.now.after(duration)),
                    Expiry::At(time) => Some(time),
                };
                let version = Version(versions.roll());
                let row = Row { value: value.clone(), version, number: self.writes, expires };
                effects.note_write(table, key, Some(value), row.order(), *is_followed);
                self.insert(table, Arc::clone(key), row, *is_followed);
            }
            Change::Remove { table, key, is_followed } => {
                self.remove(table, key, *is_followed, effects);
            }
            Change::Clear { table, is_followed } => self.clear(table, *is_followed, effects),
            Change::ClearStaged => {
                for (name, _) in self.clone().tables().filter(|(name, _)| name.starts_with(STAGED))
                {
                    self.edit(name, |rows| *rows = TableRows::default());
                }
            }
            Change::Emit { topic, message } => effects.note_event(topic, message),
            Change::Recheck { user } => {
                effects.note_first(Effect::Recheck { user: Arc::clone(user) })
            }
            Change::SwapInStaged => self.swap_in_staged(effects),
        }
    }

    pub(super) fn insert(&mut self, table: &Arc<str>, key: Arc<str>, row: Row, is_followed: bool) {
        self.edit(table, |rows| {
            rows.is_followed = is_followed;
            rows.insert(key, row);
        });
    }

    pub(super) fn remove(
        &mut self,
        table: &Arc<str>,
        key: &Arc<str>,
        is_followed: bool,
        effects: &mut Effects,
    ) {
        if self.get(table, key).is_some() {
            self.writes += 1;
            effects.note_write(table, key, None, order_of(self.writes), is_followed);
            self.edit(table, |rows| rows.remove(key));
        }
    }

    /// Returns the entry of a key.
    pub(crate) fn get(&self, table: &str, key: &str) -> Option<&Row> {
        self.table(table)?.get(key)
    }

    /// Returns a table, unless it has no entries.
    pub(crate) fn table(&self, name: &str) -> Option<&TableRows> {
        self.tables.get(name)
    }

    /// Returns all tables by their names, also those of the library.
    pub(crate) fn tables(&self) -> impl Iterator<Item = (&Arc<str>, &TableRows)> {
        self.tables.into_iter()
    }

    /// Returns the application's tables by their names.
    pub(crate) fn listed_tables(&self) -> impl Iterator<Item = (&Arc<str>, &TableRows)> {
        self.tables().filter(|(name, _)| is_listed(name))
    }

    /// Returns a value that changes whenever one of the application's tables begins or ends.
    pub(super) fn names(&self) -> Version {
        self.names
    }

    /// Returns what all tables and timers count against their limit.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns an order that no write so far exceeds, and that each later one does.
    pub(crate) fn latest_order(&self) -> SortKey {
        order_of(self.writes)
    }

    /// Returns the cluster's time at the latest entry of the log.
    pub(crate) fn now(&self) -> Millis {
        self.now
    }

    /// Returns the tables and keys of the entries that are due at `now`. Of those up to `spared_until`, only timers are.
    pub(super) fn due(
        &self,
        spared_until: Millis,
        now: Millis,
    ) -> impl Iterator<Item = (&Arc<str>, &Arc<str>)> {
        let tables = self.expiring.into_iter().take_while(move |((first, _), ())| *first <= now);
        tables.flat_map(move |((_, name), ())| {
            let is_spared = spared_until != Millis(0) && &**name != TIMERS;
            let from = if is_spared { Millis(spared_until.0 + 1) } else { Millis(0) };
            let table = self.table(name).expect("a table that expires has entries");
            let later = table.expiries.range((from, Arc::from(""))..);
            later.take_while(move |((at, _), ())| *at <= now).map(move |((_, key), ())| (name, key))
        })
    }

    /// Returns whether one of the application's entries is due at `time`.
    pub(super) fn has_entry_due(&self, time: Millis) -> bool {
        self.due(Millis(0), time).any(|(table, _)| is_listed(table))
    }

    fn clear(&mut self, table: &Arc<str>, is_followed: bool, effects: &mut Effects) {
        let Some(rows) = self.table(table).cloned() else { return };
        if rows.len() <= Effects::MAX_REMOVALS {
            for (key, _) in rows.iter() {
                self.remove(table, key, is_followed, effects);
            }
        } else {
            effects.note_replacement(table, is_followed);
            self.edit(table, |rows| *rows = TableRows::default());
        }
    }

    fn swap_in_staged(&mut self, effects: &mut Effects) {
        let empty = Self { writes: self.writes, now: self.now, ..Self::default() };
        let before = std::mem::replace(self, empty);
        effects.note_first(Effect::Restored);
        for (name, rows) in before.tables() {
            match name.strip_prefix(STAGED).filter(|name| !name.is_empty()).map(Arc::from) {
                Some(name) => {
                    effects.note_replacement(&name, rows.is_followed);
                    self.edit(&name, |empty| *empty = rows.clone());
                }
                None => effects.note_replacement(name, rows.is_followed),
            }
        }
    }

    /// Changes a table, and keeps the invariants.
    fn edit(&mut self, name: &Arc<str>, edit: impl FnOnce(&mut TableRows)) {
        let rows = match self.tables.get_mut_cow(name) {
            Some(rows) => rows,
            None => self.tables.get_or_default_cow(Arc::clone(name)),
        };
        let (was_empty, bytes_before, first_before) =
            (rows.len() == 0, rows.bytes, rows.first_due());
        edit(rows);
        let (is_empty, bytes, first) = (rows.len() == 0, rows.bytes, rows.first_due());
        if is_empty {
            self.tables.remove_cow(name);
        }
        if is_empty != was_empty && is_listed(name) {
            self.names ^= Version::of_name(name);
        }
        if is_counted(name) {
            self.bytes = self.bytes - bytes_before + bytes;
        }
        if first != first_before && !name.starts_with(STAGED) {
            if let Some(time) = first_before {
                self.expiring.remove_cow(&(time, Arc::clone(name)));
            }
            if let Some(time) = first {
                self.expiring.insert_cow((time, Arc::clone(name)), ());
            }
        }
    }
}

fn is_listed(name: &str) -> bool {
    !name.starts_with('@')
}

fn is_counted(name: &str) -> bool {
    is_listed(name) || name == TIMERS
}

fn order_of(number: u64) -> SortKey {
    SortKey::new(number, NodeId::from_bits(0))
}

/// The entries of one table.
#[derive(Clone, Debug, Default)]
pub(crate) struct TableRows {
    rows: Tree<Arc<str>, Row>,
    expiries: Tree<(Millis, Arc<str>), ()>,
    /// The exclusive or of all versions.
    digest: Version,
    checksum: Checksum,
    bytes: usize,
    /// True if pages followed the table when it was last written.
    is_followed: bool,
}

impl TableRows {
    pub(crate) fn get(&self, key: &str) -> Option<&Row> {
        self.rows.get(key)
    }

    /// Returns the entries, sorted by key.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Row)> {
        self.rows.into_iter()
    }

    pub(crate) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn digest(&self) -> Version {
        self.digest
    }

    pub(crate) fn checksum(&self) -> Checksum {
        self.checksum
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_followed(&self) -> bool {
        self.is_followed
    }

    /// Returns the time and the key of the entry that expires first.
    pub(super) fn first_expiry(&self) -> Option<&(Millis, Arc<str>)> {
        self.expiries.into_iter().next().map(|(first, ())| first)
    }

    fn first_due(&self) -> Option<Millis> {
        self.first_expiry().map(|(time, _)| *time)
    }

    fn insert(&mut self, key: Arc<str>, row: Row) {
        self.toggle(&row);
        self.bytes += Row::bytes(&key, &row.value);
        let expires = row.expires;
        if let Some(replaced) = self.rows.insert_cow(Arc::clone(&key), row) {
            self.forget(&key, &replaced);
        }
        if let Some(time) = expires {
            self.expiries.insert_cow((time, key), ());
        }
    }

    fn remove(&mut self, key: &Arc<str>) {
        if let Some(removed) = self.rows.remove_cow(key) {
            self.forget(key, &removed);
        }
    }

    fn forget(&mut self, key: &Arc<str>, row: &Row) {
        self.toggle(row);
        self.bytes -= Row::bytes(key, &row.value);
        if let Some(time) = row.expires {
            self.expiries.remove_cow(&(time, Arc::clone(key)));
        }
    }

    fn toggle(&mut self, row: &Row) {
        self.digest ^= row.version;
        self.checksum ^= Checksum::of(row.order());
    }
}

/// The value of a key, with what a node knows about it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Row {
    /// JSON.
    pub(crate) value: Bytes,
    pub(crate) version: Version,
    /// The number of its write.
    number: u64,
    pub(crate) expires: Option<Millis>,
}

impl Row {
    /// Returns what an entry counts against the limits.
    pub(crate) fn bytes(key: &str, value: &[u8]) -> usize {
        ROW_BYTES + key.len() + value.len()
    }

    /// Returns the rank of its write, by which pages merge events and loads.
    pub(crate) fn order(&self) -> SortKey {
        order_of(self.number)
    }
}

/// A random number that names one write, or the exclusive or of several.
///
/// It follows from the id of the run, and not from a place in the log. So a run can depend on one that is not logged yet.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct Version(u64);

impl Version {
    fn of_name(name: &str) -> Self {
        Self(name.bytes().fold(0, |hash, byte| Dice::new(hash ^ u64::from(byte)).roll()))
    }
}

impl BitXorAssign for Version {
    fn bitxor_assign(&mut self, other: Self) {
        self.0 ^= other.0;
    }
}

/// One thing that a transaction does. `is_followed` says whether the topic's clients get events of it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) enum Change {
    Clear {
        table: Arc<str>,
        is_followed: bool,
    },
    /// Drops all [staged](STAGED) tables.
    ClearStaged,
    Emit {
        topic: Arc<str>,
        message: Bytes,
    },
    Recheck {
        user: Arc<str>,
    },
    Remove {
        table: Arc<str>,
        key: Arc<str>,
        is_followed: bool,
    },
    Set {
        table: Arc<str>,
        key: Arc<str>,
        value: Bytes,
        expiry: Expiry,
        is_followed: bool,
    },
    /// Replaces all tables by the [staged](STAGED) ones.
    SwapInStaged,
}

impl Change {
    /// Returns about how many bytes it takes in the log.
    pub(crate) fn bytes(&self) -> usize {
        16 + match self {
            Self::Clear { table, .. } => table.len(),
            Self::Emit { topic, message } => topic.len() + message.len(),
            Self::Recheck { user } => user.len(),
            Self::Remove { table, key, .. } => table.len() + key.len(),
            Self::Set { table, key, value, .. } => table.len() + key.len() + value.len(),
            Self::ClearStaged | Self::SwapInStaged => 0,
        }
    }
}

/// When an entry expires.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) enum Expiry {
    /// This long after the commit.
    After(Duration),
    At(Millis),
    Never,
}
