//! An in-memory directory that simulates a full disk, I/O errors, ignored syncs and power failures.

use std::{
    collections::BTreeMap,
    io::{self, Read},
    sync::{Arc, Mutex, MutexGuard},
};

use super::directory::{Append, Files};
use crate::base::system::files::TOO_MANY_OPEN;

/// A fault of the disk, which lasts once it has begun.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum DiskFault {
    /// Every write and every sync fails.
    Broken,
    /// Half of the data is written, and then the disk is full.
    Full,
    /// The process has too many files open. Open files can be written, but no file can be opened.
    NoDescriptors,
    /// Syncing fails, and the data may be on the disk or not.
    SyncFails,
}

/// A directory in memory. A clone is the same directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct FaultyFiles(Arc<Mutex<Disk>>);

#[derive(Debug, Default)]
struct Disk {
    contents: Vec<Content>,
    /// The directory entries as processes see them.
    names: BTreeMap<String, usize>,
    /// The directory entries on the disk, and the changes since the last sync.
    synced_names: BTreeMap<String, usize>,
    unsynced_changes: Vec<DirectoryChange>,
    /// After how many more calls a fault begins, and which.
    fault: Option<(u64, DiskFault)>,
    /// True if syncing a file does nothing, and reports success.
    skips_file_sync: bool,
}

#[derive(Debug, Default)]
struct Content {
    bytes: Vec<u8>,
    synced_bytes: usize,
    /// True if each read fails, as it does on a bad sector.
    is_unreadable: bool,
}

/// A file that can be opened, but not read.
struct BadSector;

impl Read for BadSector {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Err(io::Error::other("input/output error"))
    }
}

#[derive(Clone, Debug)]
enum DirectoryChange {
    Named(String, usize),
    Removed(String),
}

/// A file in the directory.
#[derive(Debug)]
pub(crate) struct FaultyFile {
    disk: FaultyFiles,
    content: usize,
}

impl FaultyFiles {
    /// Adds a file, as if it had always been there.
    pub(crate) fn put(&self, name: &str, bytes: Vec<u8>) {
        let mut disk = self.lock();
        let synced_bytes = bytes.len();
        disk.contents.push(Content { bytes, synced_bytes, is_unreadable: false });
        let content = disk.contents.len() - 1;
        disk.names.insert(name.to_owned(), content);
        disk.synced_names.insert(name.to_owned(), content);
    }

    /// Returns the bytes of a file.
    pub(crate) fn get(&self, name: &str) -> Vec<u8> {
        let disk = self.lock();
        disk.contents[disk.names[name]].bytes.clone()
    }

    #[cfg(test)]
    pub(crate) fn make_unreadable(&self, name: &str) {
        let mut disk = self.lock();
        let content = disk.names[name];
        disk.contents[content].is_unreadable = true;
    }

    /// Makes a fault begin after this many calls.
    #[cfg(test)]
    pub(crate) fn fail_after(&self, calls: u64, fault: DiskFault) {
        self.lock().fault = Some((calls, fault));
    }

    /// Makes every call wait, until the result is dropped.
    #[cfg(test)]
    pub(crate) fn hang(&self) -> impl Sized {
        self.lock()
    }

    /// Ends the fault.
    #[cfg(test)]
    pub(crate) fn mend(&self) {
        self.lock().fault = None;
    }

    /// Makes syncing do nothing, and report success, from now on.
    #[cfg(test)]
    pub(crate) fn lie(&self) {
        self.lock().skips_file_sync = true;
    }

    /// Simulates a power failure. `dice` chooses how much is left of what was not synced. It
    /// returns a number below the one that it is given.
    ///
    /// A prefix of the unsynced directory changes survives, and a prefix of each file's unsynced bytes, of which one
    /// may be corrupted. Injected faults end.
    #[cfg(test)]
    pub(crate) fn crash(&self, mut dice: impl FnMut(usize) -> usize) {
        let mut disk = self.lock();
        let kept = dice(disk.unsynced_changes.len() + 1);
        let unsynced_changes: Vec<_> = disk.unsynced_changes.drain(..).take(kept).collect();
        for change in unsynced_changes {
            change.apply(&mut disk.synced_names);
        }
        disk.names = disk.synced_names.clone();
        for content in &mut disk.contents {
            let surviving_bytes =
                content.synced_bytes + dice(content.bytes.len() - content.synced_bytes + 1);
            content.bytes.truncate(surviving_bytes);
            // A sector that was to be written may hold anything.
            if surviving_bytes > content.synced_bytes && dice(2) == 0 {
                let at = content.synced_bytes + dice(surviving_bytes - content.synced_bytes);
                content.bytes[at] ^= 1 + dice(255) as u8;
            }
            content.synced_bytes = content.bytes.len();
        }
        (disk.fault, disk.skips_file_sync) = (None, false);
    }

    fn lock(&self) -> MutexGuard<'_, Disk> {
        self.0.lock().expect("nothing panics while the disk is locked")
    }
}

impl Disk {
    /// Counts one disk call towards the injected fault. Returns the fault once its countdown is over, and for every
    /// later call.
    fn fault(&mut self) -> Option<DiskFault> {
        match &mut self.fault {
            Some((0, fault)) => Some(*fault),
            Some((calls, _)) => {
                *calls -= 1;
                None
            }
            None => None,
        }
    }

    /// Changes the directory, unless an injected fault prevents it. Until the next sync, a simulated crash may undo the
    /// change.
    fn change(&mut self, change: DirectoryChange) -> io::Result<()> {
        if let Some(DiskFault::Broken | DiskFault::Full) = self.fault() {
            return Err(io::ErrorKind::StorageFull.into());
        }
        change.apply(&mut self.names);
        self.unsynced_changes.push(change);
        Ok(())
    }
}

impl DirectoryChange {
    /// Applies the creation, renaming or removal of a file to a directory, which maps names to the indexes of their
    /// contents.
    fn apply(&self, names: &mut BTreeMap<String, usize>) {
        match self {
            Self::Named(name, content) => {
                names.retain(|_, named| named != content); // It had another name.
                names.insert(name.clone(), *content);
            }
            Self::Removed(name) => {
                names.remove(name);
            }
        }
    }
}

impl Files for FaultyFiles {
    type File = FaultyFile;

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.lock().names.keys().cloned().collect())
    }

    fn read(&self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        let disk = self.lock();
        let content = disk.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        if disk.contents[*content].is_unreadable {
            return Ok(Box::new(BadSector));
        }
        Ok(Box::new(io::Cursor::new(disk.contents[*content].bytes.clone())))
    }

    /// Creates an empty file in the simulated directory, unless an injected fault prevents it.
    fn create(&self, name: &str) -> io::Result<FaultyFile> {
        let mut disk = self.lock();
        if disk.fault() == Some(DiskFault::NoDescriptors) {
            return Err(io::Error::from_raw_os_error(TOO_MANY_OPEN[0]));
        }
        disk.contents.push(Content::default());
        let content = disk.contents.len() - 1;
        disk.change(DirectoryChange::Named(name.to_owned(), content))?;
        Ok(FaultyFile { disk: self.clone(), content })
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut disk = self.lock();
        let content = *disk.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        disk.change(DirectoryChange::Named(to.to_owned(), content))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.lock().change(DirectoryChange::Removed(name.to_owned()))
    }

    /// Makes the directory's entries survive a simulated crash, unless an injected fault prevents it.
    fn sync(&self) -> io::Result<()> {
        let mut disk = self.lock();
        if let Some(DiskFault::Broken | DiskFault::SyncFails) = disk.fault() {
            return Err(io::Error::other("input/output error"));
        }
        disk.unsynced_changes.clear();
        disk.synced_names = disk.names.clone();
        Ok(())
    }
}

impl Append for FaultyFile {
    /// Appends to the simulated file. On a broken disk this fails and writes nothing. On a full one it fails after
    /// half.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut disk = self.disk.lock();
        let (written, result) = match disk.fault() {
            Some(DiskFault::Broken) => (0, Err(io::Error::other("input/output error"))),
            Some(DiskFault::Full) => (bytes.len() / 2, Err(io::ErrorKind::StorageFull.into())),
            Some(DiskFault::NoDescriptors | DiskFault::SyncFails) | None => (bytes.len(), Ok(())),
        };
        disk.contents[self.content].bytes.extend_from_slice(&bytes[..written]);
        result
    }

    /// Makes the file's bytes survive a simulated crash, unless an injected fault prevents it. With `skips_file_sync`,
    /// it reports success, but syncs nothing.
    fn sync(&mut self) -> io::Result<()> {
        let mut disk = self.disk.lock();
        if let Some(DiskFault::Broken | DiskFault::SyncFails) = disk.fault() {
            return Err(io::Error::other("input/output error"));
        }
        if !disk.skips_file_sync {
            let content = &mut disk.contents[self.content];
            content.synced_bytes = content.bytes.len();
        }
        Ok(())
    }
}
