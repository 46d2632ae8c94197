//! The store: all that a node has applied, on its disk, so that it outlives the process.
//!
//! # The files
//!
//! ```text
//!   exosphere.store   what this is, and of which cluster
//!   lock              locked by the process that uses the directory
//!   licenses          the cluster's licences, if it has any
//!   licenses.tmp      room for their next version, in case the disk is full by then
//!   7.checkpoint      all that was known when journal 7 began
//!   7.journal         what happened then, one record after another
//!   8.checkpoint      all that was known when journal 8 began
//!   8.journal         what happened since
//!   tables/           the log and the snapshot of the tables, if the cluster has any
//!   5.journal.damaged a file that could not be read, until an operator deletes it
//! ```
//!
//! A checkpoint is written in slices, next to the journal that continues it. It gets its name once
//! all of it is on the disk, and counts only from then on. After that, all files older than the
//! checkpoint before it are removed. If the newer checkpoint cannot be read, the older one
//! and both journals replace it, unless it has a peer's snapshot.
//!
//! So a directory is never larger than two checkpoints, three journals, and the written part of a
//! further checkpoint. A journal ends at 64 MiB, or at twice the size of the checkpoint before it, or after 8 hours.
//!
//! Each record has a checksum, seeded with the checksum of the file's header. So only a record that was
//! written to this very file is accepted. Each sync of a journal is followed by a mark. A bad record before
//! such a mark is damage. One after the last mark is a write that a power cut has torn, and ends the journal.
//!
//! # Why a log of our own
//!
//! Nothing is ever looked up, changed or deleted by key: records are appended, and read once, from
//! the start. For this, storage engines cost more than they bring. The table shows how many
//! records of 200 bytes each of them stores in a second.
//!
//! | | each record durable on its own | 64 in a batch | |
//! |---|---|---|---|
//! | a plain log | 9,000 | 321,000 | |
//! | `fjall` | 11,700 | 271,000 | 47 crates |
//! | `redb` | 4,000 | 161,000 | writes seven times as much |
//! | SQLite | 7,600 | 192,000 | |
//!
//! `okaywal` is as fast as a plain log, but has not been maintained for a long time, and needs
//! its own threads, checkpoints and format. A log of our own needs only a checksum, and a rule
//! where to stop reading.
//!
//! # When the disk fails
//!
//! After a write or a sync has failed, nothing more is written to those files. Nobody can know what
//! is in them after a failed sync, and a second sync would report success. The node accepts
//! no work meanwhile. After a pause it begins new files, with a checkpoint of all that it
//! knows then. Once that is on the disk, the store works again. Until then, the old files stay. The
//! files of a failed attempt are removed, so that a full disk does not become fuller. On a full disk, the older of the
//! two checkpoints and its journal make room too.

mod directory;
mod disk_store;
#[cfg(any(test, fuzzing))]
pub(crate) mod faulty;
#[cfg(fuzzing)]
pub(crate) mod fuzz;
mod head;
pub(crate) mod licenses;
mod reader;
mod record;
#[cfg(feature = "tables")]
pub(crate) mod table_file;
#[cfg(test)]
mod tests;

use std::{fmt, io};

use thiserror::Error;

#[cfg(feature = "tables")]
pub(crate) use directory::Append;
pub(crate) use directory::{Directory, Files};
pub(crate) use disk_store::DiskStore;
pub(crate) use reader::{Loaded, kept_files, recover, writers};

/// A report of what a node found in its directory when it started.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Recovered {
    /// How many records could be used: operations, positions, and the parts of the checkpoint.
    pub records: u64,
    /// How many records were intact but unusable, because they depend on lost records. Other nodes may still
    /// have the lost ones.
    pub unfit: u64,
    /// Where files could not be read on. A node that was killed while it wrote leaves one cut, at the end,
    /// after all that was reported as stored.
    pub cuts: Vec<Cut>,
    /// The files in which something cannot be read that was reported as stored. They are kept, with the ending `.damaged`.
    pub damaged: Vec<String>,
    /// The first file that is damaged or missing, and that no other file replaces. A peer has given the node its data, or
    /// an operator has [accepted the loss](crate::Builder::accept_loss).
    pub lost_in: Option<String>,
}

/// A place in a file at which no record could be read.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Cut {
    /// The file's name.
    pub file: String,
    /// The place, in bytes from the file's start.
    pub at: u64,
    /// How many bytes there were after it.
    pub bytes: u64,
}

impl fmt::Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} from byte {} on, {} bytes", self.file, self.at, self.bytes)
    }
}

/// The reason why a directory cannot be used. Nothing in it was changed.
#[derive(Debug, Error)]
pub(crate) enum OpenError {
    /// Another process has locked the directory. Wait until it has ended, or use another directory.
    #[error("another process uses the directory")]
    InUse,
    /// The directory has unrelated files. Use a directory that is empty or does not exist.
    #[error("the directory has files in it and is not a store: it has {file:?}")]
    Foreign { file: String },
    /// The file that names the store's version and cluster cannot be read. Only an operator knows whose store it is.
    #[error(
        "exosphere.store is damaged: if this is a store of the cluster {cluster:?}, write these two lines into that file: \
        \"exosphere store 1\" and {cluster:?}"
    )]
    DamagedIdentity { cluster: String },
    /// Stored data cannot be read, and no peer has it.
    #[error(
        "{file} is damaged or missing, and no running node has its data: start the other nodes first, or restore a \
        backup. To go on without that data, set EXOSPHERE_ACCEPT_LOSS={file}, or call `Builder::accept_loss`"
    )]
    Damaged { file: String },
    /// The store belongs to another cluster. Use another directory.
    #[error("the directory is the store of the cluster {cluster:?}, says its file exosphere.store")]
    OtherCluster { cluster: String },
    /// The store has a newer format. Use the version that wrote it, or another directory.
    #[error(
        "a later version wrote the store, and this version cannot read it, says its file exosphere.store"
    )]
    Version,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Returns a function that adds the name of a file to an error of the system.
fn naming(file: &str) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{file}: {error}"))
}

/// The state of a node's store.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum StoreState {
    /// The store is writing all changes to the disk.
    Working,
    /// The disk has failed, hangs or is full, or the process has too many files open. Everything that was reported
    /// as stored is on the disk, as far as that can be read. The node accepts no work, and sends
    /// its clients elsewhere. It tries the disk again, at first after 1 s and later every 30 s. The store is
    /// [`Working`](Self::Working) again once all that the node knows is on the disk.
    Failed {
        /// The error message of the system.
        reason: String,
    },
    /// The node has been shut down.
    Closed,
}
