//! One execution of a transaction: the [`Sketch`] while it runs, and the [`Run`] that it proposes.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ANSWERS, Change, Row, Rows, STAGED, TableRows, effects::Effects, rows::Version};
use crate::proto::{TABLE_BYTES, TOTAL_TABLE_BYTES, dice::Dice, wire::MAX_MESSAGE_BYTES};

/// How many bytes the changes of one run may have. The rest of a message is for the event around a value.
pub(crate) const MAX_RUN_BYTES: usize = MAX_MESSAGE_BYTES - (2 << 10);

/// A run that reads more keys depends on the whole tables of further ones, so that its proposal stays small.
const MAX_KEY_READS: usize = 2_048;

/// The share of a limit from which a node warns, in percent.
const NEAR_PERCENT: u128 = 80;

/// A transaction that is running. It sees its own changes.
#[derive(Debug)]
pub(crate) struct Sketch {
    id: u64,
    versions: Dice,
    limits: TableLimits,
    base: Rows,
    rows: Rows,
    keys_read: BTreeMap<Arc<str>, BTreeSet<Arc<str>>>,
    key_reads: usize,
    tables_read: BTreeSet<Arc<str>>,
    has_read_names: bool,
    changes: Vec<Change>,
    bytes: usize,
}

impl Sketch {
    /// Begins a run on `base`. Its `id` must be random.
    pub(crate) fn new(base: Rows, id: u64, limits: TableLimits) -> Self {
        Self {
            id,
            versions: Dice::new(id),
            limits,
            rows: base.clone(),
            base,
            keys_read: BTreeMap::new(),
            key_reads: 0,
            tables_read: BTreeSet::new(),
            has_read_names: false,
            changes: Vec::new(),
            bytes: 0,
        }
    }

    /// Reads an entry.
    pub(crate) fn get(&mut self, table: &Arc<str>, key: &Arc<str>) -> Option<&Row> {
        if self.key_reads >= MAX_KEY_READS && &**table != ANSWERS {
            return self.table(table)?.get(key);
        }
        let keys = self.keys_read.entry(Arc::clone(table)).or_default();
        self.key_reads += usize::from(keys.insert(Arc::clone(key)));
        self.rows.get(table, key)
    }

    /// Reads a whole table.
    pub(crate) fn table(&mut self, name: &Arc<str>) -> Option<&TableRows> {
        self.tables_read.insert(Arc::clone(name));
        self.rows.table(name)
    }

    /// Reads the names of the application's tables.
    pub(crate) fn names(&mut self) -> impl Iterator<Item = &Arc<str>> {
        self.has_read_names = true;
        // Whether a table outlasts this run's removals depends on its other entries.
        for change in &self.changes {
            if let Change::Remove { table, .. } = change {
                self.tables_read.insert(Arc::clone(table));
            }
        }
        self.rows.listed_tables().map(|(name, _)| name)
    }

    /// Makes a change.
    ///
    /// # Errors
    ///
    /// [`NoRoom`]: the run is as it was.
    pub(crate) fn change(&mut self, change: Change) -> Result<(), NoRoom> {
        let bytes = self.bytes + change.bytes();
        if bytes > MAX_RUN_BYTES {
            return Err(NoRoom::Run);
        }
        if let Change::Set { table, key, value, .. } = &change {
            let before = self.rows.get(table, key).map_or(0, |row| Row::bytes(key, &row.value));
            let growth = Row::bytes(key, value).saturating_sub(before);
            self.limits.check(&self.rows, table, growth)?;
        }
        self.bytes = bytes;
        self.rows.change(&change, &mut self.versions, &mut Effects::default());
        self.changes.push(change);
        Ok(())
    }

    /// Drops all changes. The reads stay, because the run's refusal or error rests on them.
    pub(crate) fn roll_back(&mut self) {
        self.rows = self.base.clone();
        self.versions = Dice::new(self.id);
        self.changes.clear();
        self.bytes = 0;
    }

    /// Returns the entry of a key if this run has read it.
    pub(crate) fn seen(&self, table: &str, key: &str) -> Option<&Row> {
        let has_read = self.tables_read.contains(table)
            || self.keys_read.get(table).is_some_and(|keys| keys.contains(key));
        self.rows.get(table, key).filter(|_| has_read)
    }

    /// Returns the values of a table that this run has read.
    pub(crate) fn seen_values(&self, table: &str) -> Vec<Bytes> {
        let Some(rows) = self.rows.table(table) else { return Vec::new() };
        if self.tables_read.contains(table) {
            return rows.iter().map(|(_, row)| row.value.clone()).collect();
        }
        let keys = self.keys_read.get(table).into_iter().flatten();
        keys.filter_map(|key| Some(rows.get(key)?.value.clone())).collect()
    }

    /// Returns what the run proposes, and the rows as they are if it commits on its base.
    pub(crate) fn finish(self) -> (Run, Rows) {
        let mut reads = Vec::new();
        for (table, keys) in self.keys_read {
            if !self.tables_read.contains(&table) {
                reads.extend(keys.into_iter().map(|key| Subject::Key(Arc::clone(&table), key)));
            }
        }
        reads.extend(self.tables_read.into_iter().map(Subject::Table));
        reads.extend(self.has_read_names.then_some(Subject::Names));
        let reads = reads.into_iter().map(|subject| (subject.version_in(&self.base), subject));
        (Run { id: self.id, reads: reads.collect(), changes: self.changes }, self.rows)
    }
}

/// What a run has read, and what it changes.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Run {
    id: u64,
    reads: Vec<(Option<Version>, Subject)>,
    changes: Vec<Change>,
}

impl Run {
    /// Applies the run to a draft, unless something that it has read has changed.
    pub(crate) fn try_apply(&self, rows: &mut Rows) -> bool {
        self.try_commit(rows, &mut Effects::default())
    }

    pub(super) fn try_commit(&self, rows: &mut Rows, effects: &mut Effects) -> bool {
        if self.reads.iter().any(|(seen, subject)| subject.version_in(rows) != *seen) {
            return false;
        }
        let mut versions = Dice::new(self.id);
        for change in &self.changes {
            rows.change(change, &mut versions, effects);
        }
        effects.finish_transaction();
        true
    }

    pub(super) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    pub(super) fn restores_backup(&self) -> bool {
        matches!(self.changes.last(), Some(Change::SwapInStaged))
    }

    /// Returns whether the readers of a topic hear of this run.
    pub(crate) fn has_effects(&self) -> bool {
        self.changes.iter().any(|change| match change {
            Change::Clear { is_followed, .. }
            | Change::Remove { is_followed, .. }
            | Change::Set { is_followed, .. } => *is_followed,
            Change::ClearStaged => false,
            Change::Emit { .. } | Change::Recheck { .. } | Change::SwapInStaged => true,
        })
    }

    /// Returns about how many bytes it takes in the log.
    pub(crate) fn bytes(&self) -> usize {
        let of_reads = self.reads.iter().map(|(_, subject)| match subject {
            Subject::Key(table, key) => 16 + table.len() + key.len(),
            Subject::Names => 16,
            Subject::Table(table) => 16 + table.len(),
        });
        16 + of_reads.chain(self.changes.iter().map(Change::bytes)).sum::<usize>()
    }
}

/// What a run can read.
#[derive(Clone, Debug, Deserialize, Serialize)]
enum Subject {
    Key(Arc<str>, Arc<str>),
    Names,
    Table(Arc<str>),
}

impl Subject {
    /// Returns `None` for what is missing. That it is still missing is all that its reader needs, so there are no tombstones.
    fn version_in(&self, rows: &Rows) -> Option<Version> {
        match self {
            Self::Key(table, key) => rows.get(table, key).map(|row| row.version),
            Self::Names => Some(rows.names()),
            Self::Table(table) => rows.table(table).map(TableRows::digest),
        }
    }
}

/// How much tables may hold. Only the node that runs a transaction checks that, so copies cannot differ by their settings.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct TableLimits {
    pub(crate) bytes: usize,
    pub(crate) total_bytes: usize,
}

impl Default for TableLimits {
    fn default() -> Self {
        Self { bytes: TABLE_BYTES, total_bytes: TOTAL_TABLE_BYTES }
    }
}

impl TableLimits {
    /// Returns the limit that the tables have nearly reached, if there is one.
    pub(crate) fn nearly_reached(&self, rows: &Rows) -> Option<NoRoom> {
        let is_near =
            |used: usize, limit: usize| used as u128 * 100 >= limit as u128 * NEAR_PERCENT;
        if is_near(rows.bytes(), self.total_bytes) {
            return Some(NoRoom::AllTables { limit: self.total_bytes });
        }
        if !is_near(rows.bytes(), self.bytes) {
            return None;
        }
        let (table, _) =
            rows.listed_tables().find(|(_, rows)| is_near(rows.bytes(), self.bytes))?;
        Some(NoRoom::Table { table: Arc::clone(table), limit: self.bytes })
    }

    fn check(&self, rows: &Rows, table: &Arc<str>, growth: usize) -> Result<(), NoRoom> {
        let own_bytes = rows.table(table).map_or(0, TableRows::bytes) + growth;
        // A call that makes room in full tables has an answer too.
        if &**table == ANSWERS && own_bytes > self.total_bytes {
            Err(NoRoom::Answers { limit: self.total_bytes })
        } else if growth == 0 || &**table == ANSWERS || table.starts_with(STAGED) {
            Ok(())
        } else if own_bytes > self.bytes {
            Err(NoRoom::Table { table: Arc::clone(table), limit: self.bytes })
        } else if rows.bytes() + growth > self.total_bytes {
            Err(NoRoom::AllTables { limit: self.total_bytes })
        } else {
            Ok(())
        }
    }
}

/// The limit that a change would exceed.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum NoRoom {
    AllTables { limit: usize },
    Answers { limit: usize },
    Run,
    Table { table: Arc<str>, limit: usize },
}

impl fmt::Display for NoRoom {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AllTables { limit } => write!(
                f,
                "all tables may have {limit} bytes: remove entries, or raise `Limits::total_table_bytes`"
            ),
            Self::Answers { limit } => write!(
                f,
                "the answers of the last ten minutes may have {limit} bytes: make answers smaller, or raise \
                 `Limits::total_table_bytes`"
            ),
            Self::Run => write!(
                f,
                "the writes, events and answer of one transaction may have {MAX_RUN_BYTES} bytes: split it into several"
            ),
            Self::Table { table, limit } => write!(
                f,
                "the table {table:?} may have {limit} bytes: remove entries, or raise `Limits::table_bytes`"
            ),
        }
    }
}
