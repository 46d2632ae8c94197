//! A store in a directory.
//!
//! The *journal* with a checkpoint's number holds the *records* of what happened after that checkpoint. Each new
//! checkpoint gets the next number.

use std::io;

use super::{
    directory::{Append, Files},
    head::{FileKind, Head, damaged_name, name_of, parse_file_name, unfinished_name},
    record::{self, Mark},
};
use crate::{id::NodeId, proto::wire::Encoded};

/// How many bytes are buffered before they are written with one call.
const WRITE_BYTES: usize = 1 << 20;

/// How much of a checkpoint is written and synced before journal writes resume.
const SLICE_BYTES: u64 = 4 << 20;

/// A directory in which a node's operations outlive its process.
///
/// After an error, only [`restart`](Self::restart) may be called.
pub(crate) struct DiskStore<F: Files> {
    files: F,
    node: NodeId,
    /// The number of the next checkpoint and its journal.
    next_number: u64,
    journal: Option<Output<F::File>>,
    /// The records from before the first journal. It repeats them, so that it can replace its checkpoint.
    first_records: Vec<Encoded>,
    checkpoint: Option<Checkpoint<F::File>>,
    /// The files that were found damaged. They are set aside once a checkpoint has replaced them.
    damaged: Vec<String>,
    /// The newest checkpoint that is on the disk.
    newest_checkpoint: Option<u64>,
    /// True once this node has stored a checkpoint. One that it has found may be damaged.
    is_newest_own: bool,
    /// True if the store was restarted, and has stored no checkpoint since then.
    is_restarting: bool,
}

struct Checkpoint<A> {
    number: u64,
    parts: Box<dyn Iterator<Item = Encoded> + Send>,
    output: Output<A>,
}

/// A file and its write buffer.
#[derive(Debug)]
struct Output<A> {
    file: A,
    checksum_seed: u32,
    buffer: Vec<u8>,
    written_bytes: u64,
}

impl<F: Files> DiskStore<F> {
    /// Creates a store in a directory, to which `node` writes. Older files stay until the first
    /// checkpoints are stored, and the `damaged` ones stay for good.
    ///
    /// # Errors
    ///
    /// Returns an error if the disk cannot be read. Nothing was changed then.
    pub(crate) fn new(files: F, node: NodeId, damaged: Vec<String>) -> io::Result<Self> {
        let names = files.list()?;
        let numbers = names.iter().filter_map(|name| parse_file_name(name));
        let checkpoints = numbers.clone().filter(|&(kind, _)| kind == FileKind::Checkpoint);
        let newest_checkpoint = checkpoints.map(|(_, number)| number).max();
        let next_number = numbers.map(|(_, number)| number).max().map_or(1, |last| last + 1);
        let journal = None;
        let checkpoint = None;
        let is_restarting = false;
        Ok(Self {
            files,
            node,
            next_number,
            journal,
            first_records: Vec::new(),
            checkpoint,
            damaged,
            newest_checkpoint,
            is_newest_own: false,
            is_restarting,
        })
    }

    /// Prepares to continue after a disk error: closes the open files, and removes the remains of the last checkpoint
    /// if that was not completed. Nothing is stored until the caller begins a new checkpoint.
    pub(crate) fn restart(&mut self) -> io::Result<()> {
        (self.journal, self.checkpoint) = (None, None); // Their descriptors are free from now on.
        let last = self.next_number - 1;
        if self.newest_checkpoint != Some(last) {
            self.remove_attempt(last)?;
        }
        self.is_restarting = true;
        Ok(())
    }

    /// Makes room on a full disk: removes the files that are kept only in case the newest checkpoint is damaged.
    pub(crate) fn remove_spare_files(&mut self) -> io::Result<()> {
        let Some(newest) = self.newest_checkpoint.filter(|_| self.is_newest_own) else {
            return Ok(());
        };
        self.remove_older(newest)
    }

    /// Stores records after those that were stored before. They are on the disk when this returns.
    pub(crate) fn append(&mut self, records: Vec<Encoded>) -> io::Result<()> {
        let Some(journal) = &mut self.journal else {
            self.first_records = records; // The journal begins with the first checkpoint.
            return Ok(());
        };
        if records.is_empty() {
            return Ok(());
        }
        for record in &records {
            journal.push(record)?;
        }
        journal.sync()?;
        journal.push(&Mark::Synced(journal.written_bytes).encode())?;
        journal.write()
    }

    /// Syncs the journal's last mark, because no further records will.
    pub(crate) fn finish(&mut self) -> io::Result<()> {
        self.journal.as_mut().map_or(Ok(()), Output::sync)
    }

    /// Begins a checkpoint of these parts, which are taken one by one as they are written. Later
    /// records come after the checkpoint. `has_gap` is true if it has something that the earlier records lack.
    ///
    /// No other checkpoint may be in progress.
    pub(crate) fn begin_checkpoint<P>(&mut self, parts: P, has_gap: bool) -> io::Result<()>
    where
        P: IntoIterator<Item = Encoded, IntoIter: Send + 'static>,
    {
        let number = self.next_number;
        self.next_number += 1;
        let mut journal =
            self.create_output(&name_of(FileKind::Journal, number), FileKind::Journal, number)?;
        if !has_gap {
            journal.push(&Mark::Continues.encode())?;
        }
        journal.sync()?;
        let output = self.create_output(&unfinished_name(number), FileKind::Checkpoint, number)?;
        self.files.sync()?;
        self.journal = Some(journal);
        let parts = Box::new(parts.into_iter());
        self.checkpoint = Some(Checkpoint { number, parts, output });
        let first_records = std::mem::take(&mut self.first_records);
        self.append(first_records)
    }

    /// Writes and syncs the next `SLICE_BYTES` of the checkpoint. After the last part, gives the file its final name,
    /// removes outdated files, and returns the checkpoint's size in bytes. Returns `None` if parts remain, or if no
    /// checkpoint is in progress.
    pub(crate) fn continue_checkpoint(&mut self) -> io::Result<Option<u64>> {
        let Some(Checkpoint { number, parts, output }) = &mut self.checkpoint else {
            return Ok(None);
        };
        let end = output.written_bytes + SLICE_BYTES;
        let mut is_complete = false;
        while output.written_bytes < end && !is_complete {
            match parts.next() {
                Some(part) => output.push(&part)?,
                None => is_complete = true,
            }
        }
        output.sync()?;
        if !is_complete {
            return Ok(None);
        }
        let number = *number;
        let bytes = output.written_bytes;
        self.checkpoint = None;
        self.is_restarting = false;
        self.files.rename(&unfinished_name(number), &name_of(FileKind::Checkpoint, number))?;
        self.files.sync()?;
        self.remove_older(number)?;
        self.is_newest_own = true;
        Ok(Some(bytes))
    }

    /// Removes what a failed attempt to store checkpoint `number` has left. If the store had
    /// restarted, its journal goes too: it follows a gap and is useless. Otherwise the journal
    /// continues the one before it, and stays.
    fn remove_attempt(&self, number: u64) -> io::Result<()> {
        let names = self.files.list()?;
        let journal = name_of(FileKind::Journal, number);
        let unfinished_name = unfinished_name(number);
        let is_leftover =
            |name: &&String| **name == unfinished_name || (self.is_restarting && **name == journal);
        names.iter().filter(is_leftover).try_for_each(|name| self.files.remove(name))
    }

    /// Creates a file, and buffers its header.
    fn create_output(
        &self,
        name: &str,
        kind: FileKind,
        number: u64,
    ) -> io::Result<Output<F::File>> {
        let head = Head { kind, number, node: self.node };
        let file = self.files.create(name)?;
        let checksum_seed = head.seed();
        let buffer = head.encode().to_vec();
        Ok(Output { file, checksum_seed, buffer, written_bytes: 0 })
    }

    /// Records that checkpoint `number` is on the disk, and removes outdated files and unfinished ones (`.new`). The
    /// previous checkpoint and its journals stay, in case the new one is damaged.
    fn remove_older(&mut self, number: u64) -> io::Result<()> {
        let keep_from = self.newest_checkpoint.replace(number).unwrap_or(number);
        for name in self.files.list()? {
            let is_unfinished = name.ends_with(".new");
            let is_old = parse_file_name(&name).is_some_and(|(_, number)| number < keep_from);
            if self.damaged.contains(&name) {
                self.files.rename(&name, &damaged_name(&name))?;
            } else if is_old || is_unfinished {
                self.files.remove(&name)?;
            }
        }
        self.files.sync()
    }
}

impl<A: Append> Output<A> {
    /// Buffers the record of a frame, and writes the buffer once it is full.
    fn push(&mut self, frame: &Encoded) -> io::Result<()> {
        record::write(frame, self.checksum_seed, &mut self.buffer);
        if self.buffer.len() >= WRITE_BYTES {
            self.write()?;
        }
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.write()?;
        self.file.sync()
    }

    /// Writes the buffered bytes to the file, without syncing it.
    fn write(&mut self) -> io::Result<()> {
        if !self.buffer.is_empty() {
            self.file.append(&self.buffer)?;
            self.written_bytes += self.buffer.len() as u64;
            self.buffer.clear();
        }
        Ok(())
    }
}
