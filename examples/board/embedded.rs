//! Boards in a file, which the nodes of one machine share. It needs no server, so one command runs the example.

use std::{fs::File, path::Path, sync::Arc};

use anyhow::{Context, Result};
use redb::{ConcurrencyMode, Database, ReadableDatabase, ReadableTable, TableDefinition};

use crate::{
    board::{Board, SAMPLE},
    store::{Change, Outcome},
};

/// By id, the version and the JSON of a board.
const BOARDS: TableDefinition<&str, (u64, &str)> = TableDefinition::new("boards");
/// By the id of a call, the version that it has made.
const CALLS: TableDefinition<&str, u64> = TableDefinition::new("calls");
const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");

#[derive(Clone)]
pub(crate) struct Embedded(Arc<Database>);

impl Embedded {
    pub(crate) fn open(file: &Path) -> Result<Self> {
        let mut options = File::options();
        // The file has the key that signs tokens. On Windows, it is as private as its folder.
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        options.create(true).append(true).open(file)?;
        let database =
            Database::builder().set_concurrency_mode(ConcurrencyMode::MultiWriter).create(file)?;
        let transaction = database.begin_write()?;
        if transaction.open_table(BOARDS)?.get(SAMPLE)?.is_none() {
            let json = serde_json::to_string(&Board::sample())?;
            transaction.open_table(BOARDS)?.insert(SAMPLE, (0, json.as_str()))?;
        }
        transaction.commit()?;
        Ok(Self(Arc::new(database)))
    }

    pub(crate) fn load(&self, id: &str) -> Result<Option<(u64, Board)>> {
        let boards = self.0.begin_read()?.open_table(BOARDS)?;
        let Some(row) = boards.get(id)? else { return Ok(None) };
        let (version, json) = row.value();
        Ok(Some((version, serde_json::from_str(json)?)))
    }

    pub(crate) fn commit(&self, id: &str, call: &str, change: impl Change) -> Result<Outcome> {
        // Only one transaction writes at a time, so the board stays as it is loaded here.
        let transaction = self.0.begin_write()?;
        let (last, mut board) = self.load(id)?.context("the board is gone")?;
        if let Some(version) = transaction.open_table(CALLS)?.get(call)? {
            return Ok(Ok((version.value(), board)));
        }
        if let Err(refusal) = change(&mut board) {
            return Ok(Err(refusal));
        }
        let version = last + 1;
        let json = serde_json::to_string(&board)?;
        transaction.open_table(BOARDS)?.insert(id, (version, json.as_str()))?;
        transaction.open_table(CALLS)?.insert(call, version)?;
        transaction.commit()?;
        Ok(Ok((version, board)))
    }

    /// Returns a setting. Stores `default` if there is none.
    pub(crate) fn setting(&self, name: &str, default: &str) -> Result<String> {
        let transaction = self.0.begin_write()?;
        if let Some(value) = transaction.open_table(SETTINGS)?.get(name)? {
            return Ok(value.value().to_owned());
        }
        transaction.open_table(SETTINGS)?.insert(name, default)?;
        transaction.commit()?;
        Ok(default.to_owned())
    }
}
