//! [`TableDisk`]: a disk in memory, which loses in a power cut what was not synced.

use std::{
    collections::BTreeMap,
    io::{self, Cursor, Read},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;

use super::{AnyFile, Disk};
use crate::{
    proto::dice::Dice,
    store::{Append, Files},
};

/// How long each use of the disk takes.
const LATENCY: Duration = Duration::from_millis(3);

/// The directory of a simulated node's tables. A clone is the same directory.
#[derive(Clone, Debug, Default)]
#[doc(hidden)]
pub struct TableDisk(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    names: BTreeMap<String, Inode>,
    /// The names at the last sync of the directory.
    synced_names: BTreeMap<String, Inode>,
    is_full: bool,
}

type Inode = Arc<Mutex<Contents>>;

#[derive(Clone, Debug, Default)]
struct Contents {
    bytes: Vec<u8>,
    synced: usize,
}

impl TableDisk {
    /// Returns all files, as a backup would have them.
    pub fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let state = self.0.lock();
        state.names.iter().map(|(name, file)| (name.clone(), file.lock().bytes.clone())).collect()
    }

    /// Replaces all files. The node must not run.
    pub fn set_files(&self, files: BTreeMap<String, Vec<u8>>) {
        let inode = |bytes: Vec<u8>| Arc::new(Mutex::new(Contents { synced: bytes.len(), bytes }));
        let mut state = self.0.lock();
        state.names = files.into_iter().map(|(name, bytes)| (name, inode(bytes))).collect();
        state.synced_names = state.names.clone();
    }

    /// Sets whether writes fail.
    pub fn set_full(&self, is_full: bool) {
        self.0.lock().is_full = is_full;
    }

    /// Loses the names that were not synced, and a random part of such bytes.
    pub(crate) fn cut_power(&self, seed: u64) {
        let mut dice = Dice::new(seed);
        let mut state = self.0.lock();
        state.names = state.synced_names.clone();
        for file in state.names.values() {
            let Contents { bytes, synced } = &mut *file.lock();
            *synced += dice.below(bytes.len() - *synced + 1);
            bytes.truncate(*synced);
        }
    }

    pub(crate) fn mount(&self) -> Disk {
        let disk = self.clone();
        Disk::simulated(move || Ok(Box::new(disk.clone())), LATENCY)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().names.is_empty()
    }
}

impl Files for TableDisk {
    type File = AnyFile;

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.0.lock().names.keys().cloned().collect())
    }

    fn read(&self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        let file = self.0.lock().names.get(name).cloned().ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(Cursor::new(file.lock().bytes.clone())))
    }

    fn create(&self, name: &str) -> io::Result<AnyFile> {
        let inode = Inode::default();
        self.0.lock().names.insert(name.to_owned(), Arc::clone(&inode));
        Ok(Box::new(OpenFile { disk: self.clone(), inode }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let names = &mut self.0.lock().names;
        let file = names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        names.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        Ok(self.0.lock().names.remove(name).map(drop).ok_or(io::ErrorKind::NotFound)?)
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.0.lock();
        state.synced_names = state.names.clone();
        Ok(())
    }
}

struct OpenFile {
    disk: TableDisk,
    inode: Inode,
}

impl Append for OpenFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let is_full = self.disk.0.lock().is_full;
        let written = if is_full { &bytes[..bytes.len() / 2] } else { bytes };
        self.inode.lock().bytes.extend(written);
        if is_full { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    fn sync(&mut self) -> io::Result<()> {
        let mut contents = self.inode.lock();
        contents.synced = contents.bytes.len();
        Ok(())
    }
}
