//! Writes a backup of the tables and maps while the cluster runs, and restores one.

use std::{
    collections::BTreeMap,
    io::{self, Write},
    path::Path,
    sync::Arc,
};

use bytes::Bytes;
use serde_json::value::RawValue;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, BufReader};

use super::{
    Tx,
    execution::{Execution, current_rows, failure},
    topic_named,
    tx::is_followed,
};
use crate::{
    api::{
        session::ClusterHandle,
        table_errors::{BackupError, TransactError},
        topic::map::MapError,
    },
    base::system::files,
    id::TopicName,
    live::Result,
    proto::{
        MapCopy,
        tables::{
            ANSWERS, Change, Expiry, MAX_RUN_BYTES, Row, Rows, STAGED, TIMERS,
            backup::{self, Line},
        },
        wire::MAX_MESSAGE_BYTES,
    },
};

/// The longest line. It has room for the largest value, and for its key.
const MAX_LINE_BYTES: u64 = 2 * MAX_MESSAGE_BYTES as u64;

/// After how many bytes of entries a restore commits a part. Other transactions go on between the parts.
const PART_BYTES: usize = MAX_RUN_BYTES / 4;

/// The key of the entry that names the restore to which the staged tables belong.
const OWNER: &str = "owner";

/// How much a backup has.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct BackupSummary {
    /// The number of entries in the application's tables.
    pub table_entries: usize,
    /// The number of entries in maps.
    pub map_entries: usize,
}

impl ClusterHandle {
    /// Writes all tables, with their timers and kept answers, and all maps into a file. The cluster goes on meanwhile.
    ///
    /// The tables are those of one instant. The file has a line of JSON for each entry, and replaces an earlier one only
    /// once all of it is on the disk.
    ///
    /// # Errors
    ///
    /// [`BackupError`]: no backup was written.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the file may be written all the same.
    #[doc(alias = "export", alias = "dump")]
    pub async fn backup(&self, path: impl AsRef<Path>) -> Result<BackupSummary, BackupError> {
        let (backup, path) = (self.take_backup().await?, path.as_ref().to_owned());
        let (summary, own_path) = (backup.summary(), path.clone());
        let written = tokio::task::spawn_blocking(move || backup.save(&own_path)).await;
        let written = written.map_err(io::Error::other).flatten();
        written.map(|()| summary).map_err(|source| BackupError::File { path, source })
    }

    /// Replaces all tables and maps by those of a [backup](Self::backup). What was written since is gone, and what was
    /// removed since is back. The cluster goes on meanwhile, and pages follow.
    ///
    /// The tables change in one step, after the whole file has been read. The maps follow, entry by entry.
    ///
    /// # Errors
    ///
    /// [`BackupError`] says what has changed, if anything.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the tables may have been replaced, and some of the maps.
    #[doc(alias = "import")]
    pub async fn restore(&self, path: impl AsRef<Path>) -> Result<BackupSummary, BackupError> {
        let path = path.as_ref();
        let failed = |source| BackupError::File { path: path.to_owned(), source };
        let file = tokio::fs::File::open(path).await.map_err(failed)?;
        self.restore_from(BufReader::new(file)).await
    }

    /// Returns the tables and maps as they are now.
    pub(crate) async fn take_backup(&self) -> Result<Backup, BackupError> {
        let rows = if self.has_used_tables() { current_rows(self).await? } else { Rows::default() };
        if let Some(reason) = self.tables().and_then(|tables| tables.doubt()) {
            return Err(TransactError::NotBegun { reason: reason.to_owned() }.into());
        }
        let mut maps = Vec::new();
        for name in self.maps("*").await? {
            maps.push((name.clone(), self.any_topic(name).copy_of_map().await?));
        }
        if rows.tables().next().is_none() && maps.is_empty() {
            return Err(BackupError::Empty);
        }
        Ok(Backup { rows, maps })
    }

    /// Does the work of [`restore`](Self::restore).
    pub(crate) async fn restore_from(
        &self,
        file: impl AsyncBufRead + Unpin,
    ) -> Result<BackupSummary, BackupError> {
        let mut restore = Restore::new(self);
        let staged = restore.stage(file).await;
        if matches!(staged, Err(BackupError::Invalid { .. })) && restore.has_begun {
            let _ = restore.commit(clear_staged).await; // Otherwise the next restore does that.
        }
        staged?;
        if restore.has_begun || self.has_used_tables() {
            restore.commit(|tx| Ok(tx.change(Change::SwapInStaged)?)).await?;
        }
        if let Some(maps) = restore.maps {
            self.replace_maps(maps).await.map_err(BackupError::PartlyRestored)?;
        }
        Ok(restore.summary)
    }

    fn has_used_tables(&self) -> bool {
        self.tables().is_some_and(|tables| tables.is_started())
    }

    /// Writes anew what differs, so that it beats each removal.
    async fn replace_maps(&self, mut maps: Maps) -> Result<(), MapError> {
        for name in self.maps("*").await? {
            maps.entry(name).or_default();
        }
        let writes = async {
            for (name, mut wanted) in maps {
                let map = self.any_topic(name).map::<Box<RawValue>>();
                for (key, value) in map.entries().await? {
                    match wanted.get(&key) {
                        Some(same) if same.get() == value.get() => _ = wanted.remove(&key),
                        Some(_) => {}
                        None => _ = map.overwrite(key, None).await?,
                    }
                }
                for (key, value) in wanted {
                    map.overwrite(key, &value).await?;
                }
            }
            Ok(())
        };
        let (written, safe) = self.hub().run_batch(writes).await;
        safe.map_err(|not_safe| MapError::Topic(not_safe.into())).and(written)
    }
}

/// The tables and maps of one moment.
pub(crate) struct Backup {
    rows: Rows,
    maps: Vec<(TopicName, MapCopy)>,
}

impl Backup {
    /// Returns the lines of its file.
    pub(crate) fn lines(&self) -> impl Iterator<Item = Vec<u8>> {
        let of_maps = self.maps.iter().flat_map(|(name, map)| {
            map.entries().map(|entry| Line {
                map: Some(name.as_str().into()),
                ..Line::of_entry(entry.key, entry.value.as_bytes())
            })
        });
        backup::lines(&self.rows, Some(of_maps))
    }

    fn summary(&self) -> BackupSummary {
        BackupSummary {
            table_entries: self.rows.listed_tables().map(|(_, table)| table.len()).sum(),
            map_entries: self.maps.iter().map(|(_, map)| map.entries().count()).sum(),
        }
    }

    fn save(&self, path: &Path) -> io::Result<()> {
        let unfinished = path.with_added_extension("tmp");
        let write = || {
            let file = files::private_options()
                .write(true)
                .create(true)
                .truncate(true)
                .open(&unfinished)?;
            let mut file = io::BufWriter::new(file);
            for line in self.lines() {
                file.write_all(&line)?;
            }
            file.into_inner()?.sync_all()?;
            std::fs::rename(&unfinished, path)
        };
        write().inspect_err(|_| _ = std::fs::remove_file(&unfinished))?;
        files::sync_dir(std::path::absolute(path)?.parent().unwrap_or(path))
    }
}

type Maps = BTreeMap<TopicName, BTreeMap<String, Box<RawValue>>>;

/// A restore while it reads its file. Entries of tables go into staged tables, and those of maps wait in memory.
struct Restore<'a> {
    cluster: &'a ClusterHandle,
    /// The id of its first transaction, as JSON.
    owner: Option<Bytes>,
    has_begun: bool,
    part: Vec<Change>,
    part_bytes: usize,
    table_bytes: usize,
    map_bytes: usize,
    /// `None` if the file does not cover maps.
    maps: Option<Maps>,
    summary: BackupSummary,
}

impl<'a> Restore<'a> {
    fn new(cluster: &'a ClusterHandle) -> Self {
        Self {
            cluster,
            owner: None,
            has_begun: false,
            part: Vec::new(),
            part_bytes: 0,
            table_bytes: 0,
            map_bytes: 0,
            maps: None,
            summary: BackupSummary::default(),
        }
    }

    async fn stage(&mut self, mut file: impl AsyncBufRead + Unpin) -> Result<(), BackupError> {
        let mut text = String::new();
        let mut entries = None;
        let mut has_ended = false;
        for number in 1.. {
            let invalid = |reason: String| BackupError::Invalid { line: number, reason };
            text.clear();
            match (&mut file).take(MAX_LINE_BYTES).read_line(&mut text).await {
                Ok(0) if has_ended => break,
                Ok(0) => return Err(invalid("the file ends before its last line".to_owned())),
                Ok(_) if text.trim().is_empty() => continue,
                Ok(_) if has_ended => {
                    return Err(invalid(
                        "it follows the end of the backup: split the file".to_owned(),
                    ));
                }
                Ok(_) => {}
                Err(error) => {
                    return Err(invalid(format!("it cannot be read as UTF-8 text: {error}")));
                }
            }
            let line = serde_json::from_str::<Line<'_>>(text.trim_start_matches('\u{feff}'));
            let line =
                line.map_err(|error| invalid(format!("it is no line of a backup: {error}")))?;
            let Some(count) = &mut entries else {
                self.begin(&line).map_err(invalid)?;
                entries = Some(0);
                continue;
            };
            match line.entries {
                Some(expected) if expected == *count => {
                    has_ended = true;
                    continue;
                }
                Some(expected) => {
                    return Err(invalid(format!("it counts {expected} entries, not {count}")));
                }
                None => *count += 1,
            }
            let change = self.take(line).map_err(invalid)?;
            if self.part_bytes + change.as_ref().map_or(0, Change::bytes) > PART_BYTES {
                self.commit_part().await?;
            }
            self.part_bytes += change.as_ref().map_or(0, Change::bytes);
            self.part.extend(change);
        }
        Ok(self.commit_part().await?)
    }

    fn begin(&mut self, first: &Line<'_>) -> Result<(), String> {
        match first.backup {
            Some(backup::VERSION) => {}
            Some(_) => return Err("a later version of exosphere has written it".to_owned()),
            None => return Err(r#"a backup begins with {"backup":1}"#.to_owned()),
        }
        self.maps = first.has_maps.filter(|&has_maps| has_maps).map(|_| Maps::new());
        Ok(())
    }

    /// Checks an entry. Returns its change if it belongs to a table.
    fn take(&mut self, line: Line<'_>) -> Result<Option<Change>, String> {
        let key = line.key.filter(|key| !key.is_empty()).ok_or("an entry needs a key")?;
        let value = line.value.unwrap_or(RawValue::NULL);
        let bytes = Row::bytes(&key, value.get().as_bytes());
        if let (Some(name), Some(maps)) = (&line.map, &mut self.maps) {
            self.map_bytes += key.len() + value.get().len();
            if self.map_bytes > self.cluster.hub().read(|core| core.limits().maps.total_bytes) {
                return Err("its maps exceed `Limits::total_map_bytes`: raise that".to_owned());
            }
            let name = TopicName::parse_any(name).ok_or("the name of its map is invalid")?;
            maps.entry(name).or_default().insert(key.into_owned(), value.to_owned());
            self.summary.map_entries += 1;
            return Ok(None);
        }
        let table = line.table.ok_or("an entry needs a table")?;
        if ![ANSWERS, TIMERS].contains(&&*table) {
            topic_named(&table).map_err(|error| error.to_string())?;
            self.summary.table_entries += 1;
        }
        self.table_bytes += if table == ANSWERS { 0 } else { bytes };
        if self
            .cluster
            .tables()
            .is_some_and(|tables| self.table_bytes > tables.limits().total_bytes)
        {
            return Err("its tables exceed `Limits::total_table_bytes`: raise that".to_owned());
        }
        Ok(Some(Change::Set {
            is_followed: !table.starts_with('@') && is_followed(self.cluster.hub(), &table),
            table: format!("{STAGED}{table}").into(),
            key: key.into(),
            value: Bytes::copy_from_slice(value.get().as_bytes()),
            expiry: line.expires.map_or(Expiry::Never, Expiry::At),
        }))
    }

    async fn commit_part(&mut self) -> Result<(), TransactError> {
        self.part_bytes = 0;
        let part = std::mem::take(&mut self.part);
        if part.is_empty() {
            return Ok(());
        }
        self.commit(|tx| Ok(part.iter().try_for_each(|change| tx.change(change.clone()))?)).await
    }

    /// Runs a transaction, unless another restore has begun since this one. The first clears what an earlier one has left.
    async fn commit(&mut self, work: impl Fn(&Tx) -> Result) -> Result<(), TransactError> {
        let (table, key) = (Arc::<str>::from(STAGED), Arc::<str>::from(OWNER));
        if !self.has_begun {
            self.has_begun = true;
            let take_over = |tx: &Tx| {
                clear_staged(tx)?;
                let value = Bytes::from(format!("{:?}", tx.id()));
                let (table, key, expiry) = (table.clone(), key.clone(), Expiry::Never);
                tx.change(Change::Set {
                    table,
                    key,
                    value: value.clone(),
                    expiry,
                    is_followed: false,
                })?;
                Ok(value)
            };
            self.owner = Some(transact(self.cluster, take_over).await?);
        }
        transact(self.cluster, |tx| {
            if tx.with(|sketch| Some(sketch.get(&table, &key)?.value.clone()))? != self.owner {
                return Err("another restore has begun meanwhile".into());
            }
            work(tx)
        })
        .await
    }
}

async fn transact<T>(
    cluster: &ClusterHandle,
    work: impl Fn(&Tx) -> Result<T>,
) -> Result<T, TransactError> {
    let mut execution = Execution::new(cluster, None, None)?;
    loop {
        if let Some(result) = execution.try_run(|tx| work(&tx)).await? {
            return result.map_err(failure);
        }
    }
}

fn clear_staged(tx: &Tx) -> Result {
    Ok(tx.change(Change::ClearStaged)?)
}
