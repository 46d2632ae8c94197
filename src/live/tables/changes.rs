//! [`TableChanges`]: follows a table in the application itself, from the node's own copy.

use std::{
    collections::{BTreeSet, VecDeque},
    fmt,
    sync::Arc,
};

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::{Table, tx::parse_value};
use crate::{
    api::{session::ClusterHandle, table_errors::TableError},
    group::Bookmark,
    proto::tables::TableRows,
};

/// The entries of a table, and then its changes: see [`ClusterHandle::changes`].
///
/// It yields only what is committed. A slow reader delays nobody. It may skip values, but always gets the last one of each
/// key.
#[must_use = "changes come from `next`"]
pub struct TableChanges<T> {
    cluster: ClusterHandle,
    table: Table<T>,
    bookmark: Option<Bookmark>,
    /// The table with all that was queued.
    seen: TableRows,
    queued: VecDeque<(Arc<str>, Option<Bytes>)>,
}

/// An entry of a table, or a change of one.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct TableChange<T> {
    /// The key.
    pub key: String,
    /// The new value, or `None` if the entry was removed or has expired.
    pub value: Option<T>,
}

impl<T> TableChanges<T> {
    pub(super) fn new(cluster: ClusterHandle, table: Table<T>) -> Self {
        Self { cluster, table, bookmark: None, seen: TableRows::default(), queued: VecDeque::new() }
    }

    /// Waits for the next entry or change, also while the tables have no majority. Returns `None` once the node has been
    /// shut down.
    ///
    /// # Errors
    ///
    /// [`TableError::Value`]: this value is no `T`, and the reader continues. Any other error is a mistake of the
    /// application, and comes again.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future misses nothing.
    pub async fn next(&mut self) -> Option<Result<TableChange<T>, TableError>>
    where
        T: DeserializeOwned,
    {
        let tables = Arc::clone(self.cluster.tables()?);
        loop {
            if let Some((key, value)) = self.queued.pop_front() {
                let value = value.map(|value| parse_value(self.table.name(), &key, &value));
                return Some(
                    value.transpose().map(|value| TableChange { key: key.to_string(), value }),
                );
            }
            let mistake = tables.mistake().map(|advice| TableError::Misused { advice });
            if let Some(mistake) = mistake.or_else(|| self.table.checked_name().err()) {
                return Some(Err(mistake));
            }
            let (rows, keys) = tables.next_change(self.table.name(), &mut self.bookmark).await?;
            self.queue(rows.table(self.table.name()).cloned().unwrap_or_default(), keys);
        }
    }

    /// Queues how `rows` differs from what the reader has seen. If `keys` are given, no others differ.
    fn queue(&mut self, rows: TableRows, keys: Option<Vec<Arc<str>>>) {
        let keys = keys.unwrap_or_else(|| {
            let removed = self.seen.iter().filter(|(key, _)| rows.get(key).is_none());
            removed.chain(rows.iter()).map(|(key, _)| Arc::clone(key)).collect()
        });
        let mut done = BTreeSet::new();
        for key in keys {
            let (before, after) = (self.seen.get(&key), rows.get(&key));
            let is_changed = before.map(|row| row.version) != after.map(|row| row.version);
            if is_changed && done.insert(Arc::clone(&key)) {
                self.queued.push_back((key, after.map(|row| row.value.clone())));
            }
        }
        self.seen = rows;
    }
}

impl<T> fmt::Debug for TableChanges<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TableChanges").field(&self.table.name()).finish()
    }
}
