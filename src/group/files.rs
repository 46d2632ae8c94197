//! The files in the directory of tables. All of this blocks.
//!
//! ```text
//!   log                   who this directory is, its vote, and the entries since the snapshot
//!   <era>.snapshot        the tables at one entry of the log
//!   set-aside-<era>.jsonl a backup of tables that have lost to another group, until an operator deletes it
//!   <name>.<n>.damaged    a file that could not be read, until an operator deletes it
//! ```
//!
//! Each file gets its name once all of it is on the disk. The *era* is a random number that changes whenever the node
//! enters a group. So replacing `log` switches to other tables in one step.

use std::{collections::BTreeSet, io};

use serde::{Deserialize, Serialize};

use super::{
    AnyFile, Disk,
    copy::Image,
    log::Entries,
    wire::{EntryForm, MetaForm, VoteForm},
};
use crate::{
    proto::tables::{Group, GroupId, Lineage, LogPlace, Machine, Part, Rows, VoterId, backup},
    store::table_file::{TableFile, read_and_find_damage},
};

const LOG: &str = "log";
const SNAPSHOT: &str = ".snapshot";
const UNFINISHED: &str = ".tmp";
pub(super) const DAMAGED: &str = ".damaged";
pub(super) const SET_ASIDE: &str = "set-aside-";

/// Who a directory is.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(super) struct Identity {
    pub(super) enrollment: Option<Enrollment>,
    /// The groups of which the node knows that they have ended.
    pub(super) ended: BTreeSet<GroupId>,
}

/// A directory's part in a group.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(super) struct Enrollment {
    pub(super) group: Group,
    pub(super) voter: VoterId,
    pub(super) lineage: Lineage,
    pub(super) era: u64,
}

/// A record of the file `log`.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Record {
    /// The snapshot has all up to this entry, and the log continues it.
    Base(Option<LogPlace>),
    Committed(Option<LogPlace>),
    Entry(EntryForm),
    Identity(Identity),
    /// The entries after this one no longer count.
    Truncated(Option<LogPlace>),
    Vote(VoteForm),
}

/// A record of a snapshot's file.
#[derive(Debug, Deserialize, Serialize)]
enum SnapshotRecord {
    End,
    Head(Group, MetaForm),
    Part(Part),
}

/// All that a directory has.
#[derive(Default)]
pub(super) struct Stored {
    pub(super) identity: Identity,
    pub(super) image: Image,
    pub(super) entries: Entries,
    /// The files in which something is lost that had been synced. The directory's votes can no longer be trusted.
    pub(super) damaged: Vec<String>,
}

/// Reads the directory, as far as it is intact.
pub(super) fn load(disk: &Disk) -> io::Result<Stored> {
    let names = disk.files()?.list()?;
    let mut stored = Stored::default();
    let mut identity = None;
    if names.iter().any(|name| name == LOG) {
        let is_damaged = read_and_find_damage(disk.files()?.read(LOG)?, |record| match record {
            Record::Identity(latest) => identity = Some(latest),
            record => stored.entries.replay(record),
        })?;
        stored.damaged.extend((is_damaged || identity.is_none()).then(|| LOG.to_owned()));
    }
    stored.identity = match identity {
        Some(identity) => identity,
        None => guess_identity(disk, &names, &mut stored.damaged)?,
    };
    if let Some(Enrollment { era, .. }) = stored.identity.enrollment {
        let name = snapshot_name(era);
        let exists = names.contains(&name);
        let image = if exists { read_snapshot(disk, &name)? } else { None };
        let is_unreadable = exists && image.is_none();
        stored.image = image.map(|(_, image)| image).unwrap_or_default();
        if !stored.entries.try_continue(stored.image.meta.last_log_id) || is_unreadable {
            stored.damaged.push(name);
        }
    }
    Ok(stored)
}

/// Finds out what a directory without a readable log has belonged to. That must keep it from founding empty tables.
fn guess_identity(
    disk: &Disk,
    names: &[String],
    damaged: &mut Vec<String>,
) -> io::Result<Identity> {
    for name in names {
        let era = name.strip_suffix(SNAPSHOT).and_then(|era| u64::from_str_radix(era, 16).ok());
        if let Some(era) = era
            && let Some((group, _)) = read_snapshot(disk, name)?
        {
            *damaged = vec![LOG.to_owned()];
            let (voter, lineage) = Default::default();
            let enrollment = Some(Enrollment { group, voter, lineage, era });
            return Ok(Identity { enrollment, ended: BTreeSet::new() });
        }
    }
    damaged.extend(names.iter().filter(|name| name.ends_with(SNAPSHOT)).cloned());
    let unknown_group = (!damaged.is_empty()).then(GroupId::default);
    Ok(Identity { enrollment: None, ended: unknown_group.into_iter().collect() })
}

/// Returns `None` if the snapshot is damaged.
fn read_snapshot(disk: &Disk, name: &str) -> io::Result<Option<(Group, Image)>> {
    let (mut head, mut machine, mut is_whole) = (None, Machine::default(), false);
    read_and_find_damage(disk.files()?.read(name)?, |record| match record {
        SnapshotRecord::End => is_whole = true,
        SnapshotRecord::Head(group, meta) => head = Some((group, meta)),
        SnapshotRecord::Part(part) => machine.load(part),
    })?;
    let head = head.filter(|_| is_whole);
    Ok(head.map(|(group, meta)| (group, Image { meta: meta.into(), machine })))
}

/// Keeps a copy of each damaged file under a further name.
pub(super) fn keep_damaged(disk: &Disk, damaged: &[String], random: u64) -> io::Result<()> {
    let names = disk.files()?.list()?;
    for name in damaged.iter().filter(|name| names.contains(name)) {
        let mut bytes = Vec::new();
        disk.files()?.read(name)?.read_to_end(&mut bytes)?;
        write_whole(disk, &format!("{name}.{:08x}{DAMAGED}", random as u32), |mut file| {
            file.append(&bytes)?;
            file.sync()
        })?;
    }
    Ok(())
}

/// Replaces the log. Returns the file, to which further records go.
pub(super) fn write_log(
    disk: &Disk,
    records: &[Record],
    random: u64,
) -> io::Result<TableFile<AnyFile>> {
    write_whole(disk, LOG, |file| {
        let mut file = TableFile::new(file, random as u32);
        for record in records {
            file.add(record)?;
        }
        file.sync()?;
        Ok(file)
    })
}

/// Replaces the snapshot of an era.
pub(super) fn write_snapshot(
    disk: &Disk,
    Enrollment { group, era, .. }: &Enrollment,
    image: &Image,
    random: u64,
) -> io::Result<()> {
    write_whole(disk, &snapshot_name(*era), |file| {
        let mut file = TableFile::new(file, random as u32);
        file.add(&SnapshotRecord::Head(*group, (&image.meta).into()))?;
        for part in image.machine.parts() {
            file.add(&SnapshotRecord::Part(part))?;
        }
        file.add(&SnapshotRecord::End)?;
        file.sync()
    })
}

/// Writes tables that the node gives up into a backup, and returns its name.
pub(super) fn set_aside(disk: &Disk, rows: &Rows, era: u64, commits: u64) -> io::Result<String> {
    const BUFFER_BYTES: usize = 1 << 20;
    let name = format!("{SET_ASIDE}{commits}-commits-{:08x}.jsonl", era as u32);
    write_whole(disk, &name, |mut file| {
        let mut buffer = Vec::new();
        for line in backup::lines(rows, None::<std::iter::Empty<_>>) {
            buffer.extend(line);
            if buffer.len() >= BUFFER_BYTES {
                file.append(&std::mem::take(&mut buffer))?;
            }
        }
        file.append(&buffer)?;
        file.sync()
    })?;
    Ok(name)
}

/// Removes unfinished files, and the snapshots of other eras than this one.
pub(super) fn remove_leftovers(disk: &Disk, era: Option<u64>) -> io::Result<()> {
    let files = disk.files()?;
    let current = era.map(snapshot_name);
    for name in files.list()? {
        let is_outdated = name.ends_with(SNAPSHOT) && Some(&name) != current.as_ref();
        if is_outdated || name.ends_with(UNFINISHED) {
            files.remove(&name)?;
        }
    }
    Ok(())
}

/// Lets `write` fill and sync a file, and then gives that its name. Removes it after an error, in case the disk is full.
fn write_whole<T>(
    disk: &Disk,
    name: &str,
    write: impl FnOnce(AnyFile) -> io::Result<T>,
) -> io::Result<T> {
    let unfinished = format!("{name}{UNFINISHED}");
    let file = disk.files()?.create(&unfinished)?;
    let written = write(file);
    let files = disk.files()?;
    if written.is_ok() {
        files.rename(&unfinished, name)?;
        files.sync()?;
    } else {
        let _ = files.remove(&unfinished); // The first error says more.
    }
    written
}

fn snapshot_name(era: u64) -> String {
    format!("{era:016x}{SNAPSHOT}")
}
