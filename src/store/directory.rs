//! A directory of the file system, which one process uses at a time.
//!
//! Its *identity* is a file that names the store's version and cluster. A directory with other files and no identity is
//! *foreign*, and is not used.

use std::{
    cell::RefCell,
    fs::{self, File, TryLockError},
    io::{self, ErrorKind, Read, Write},
    path::{Path, PathBuf},
};

use super::{OpenError, head::VERSION};
use crate::base::system::files;

/// The file that identifies the directory as a store.
const IDENTITY: &str = "exosphere.store";

/// The temporary name of the identity file while it is written.
const NEW_IDENTITY: &str = "exosphere.store.new";

/// The name of the lock file, which keeps other processes out of the directory.
const LOCK: &str = "lock";

/// The directory that some file systems create at their root. It does not count as a foreign file.
const LOST_AND_FOUND: &str = "lost+found";

/// The prefix of the identity file, before the version.
const TITLE: &str = "exosphere store ";

/// How many file descriptors are reserved for when the process has no others left. A checkpoint needs two
/// files, and the directory. Without the reserve, clients that connect would take the last descriptors.
const SPARE_DESCRIPTORS: usize = 4;

/// The maximum size of the identity file. A larger file does not belong to a store.
const MAX_IDENTITY_BYTES: u64 = 1024;

/// A directory of the file system, which only this process uses while this value exists.
#[derive(Debug)]
pub(crate) struct Directory {
    path: PathBuf,
    /// The system unlocks it if the process is killed.
    lock: File,
    /// Descriptors that are closed when another is needed and none is left.
    spare_descriptors: RefCell<Vec<File>>,
}

impl Directory {
    /// Opens the store of `cluster` at `path`, and creates it if nothing is there.
    ///
    /// # Errors
    ///
    /// Returns an [`OpenError`] if the directory cannot be used. Its contents are then unchanged.
    pub(crate) fn open(path: &Path, cluster: &str) -> Result<Self, OpenError> {
        files::create_private_dir(path)?;
        let identity = read_identity(path)?;
        if identity.is_none()
            && let Some(file) = find_other_file(path)?
        {
            return Err(OpenError::Foreign { file });
        }
        let mut options = files::private_options();
        options.read(true).write(true).create(true).truncate(false);
        let lock = options.open(path.join(LOCK))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(OpenError::InUse),
            Err(TryLockError::Error(error)) => return Err(error.into()),
        }
        let directory = Self { path: path.to_owned(), lock, spare_descriptors: RefCell::default() };
        // The process that had the lock may have written the identity since.
        match read_identity(path)? {
            Some(identity) => check_identity(&identity, cluster)?,
            None => directory.write_identity(cluster)?,
        }
        Ok(directory)
    }

    /// Calls `open`. If the process is out of file descriptors, frees a reserved one and tries again.
    ///
    /// The reserve consists of duplicates of the lock file's descriptor, and each call refills it first.
    fn open_with_reserve<T>(&self, open: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let mut spare_descriptors = self.spare_descriptors.borrow_mut();
        while spare_descriptors.len() < SPARE_DESCRIPTORS
            && let Ok(duplicate) = self.lock.try_clone()
        {
            spare_descriptors.push(duplicate);
        }
        loop {
            match open() {
                Err(error) if is_exhausted(&error) && spare_descriptors.pop().is_some() => {}
                result => return result,
            }
        }
    }

    /// Writes the identity file atomically, and syncs it to the disk.
    fn write_identity(&self, cluster: &str) -> io::Result<()> {
        let mut file = self.create(NEW_IDENTITY)?;
        file.append(format!("{TITLE}{VERSION}\n{cluster}\n").as_bytes())?;
        Append::sync(&mut file)?;
        self.rename(NEW_IDENTITY, IDENTITY)?;
        Files::sync(self)?;
        // The directory may be new, so its entry in the parent must be synced, too.
        let parent = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        match files::sync_dir(parent.unwrap_or_else(|| Path::new("."))) {
            // The process may enter the parent, but not read it. So it has hardly made this entry either.
            Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
            synced => synced,
        }
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // Closing is not enough: a child process that is just starting has a copy of the descriptor.
        let _ = self.lock.unlock();
    }
}

impl Files for Directory {
    type File = File;

    fn list(&self) -> io::Result<Vec<String>> {
        self.open_with_reserve(|| names(&self.path))
    }

    fn read(&self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        Ok(Box::new(self.open_with_reserve(|| File::open(self.path.join(name)))?))
    }

    fn create(&self, name: &str) -> io::Result<File> {
        // New files would have neither an identity nor a lock.
        check_named(&self.lock)?;
        let mut options = files::private_options();
        options.write(true).create(true).truncate(true);
        self.open_with_reserve(|| options.open(self.path.join(name)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path.join(from), self.path.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path.join(name))
    }

    fn sync(&self) -> io::Result<()> {
        self.open_with_reserve(|| files::sync_dir(&self.path))
    }
}

impl Append for File {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sync_data()?;
        check_named(self)
    }
}

/// Fails if somebody has removed a file of the store.
fn check_named(file: &File) -> io::Result<()> {
    if files::is_removed(file)? {
        return Err(io::Error::other("its files were removed or replaced: restart the node"));
    }
    Ok(())
}

/// Returns whether the process, or the system, has as many files open as it may.
fn is_exhausted(error: &io::Error) -> bool {
    error.raw_os_error().is_some_and(|code| files::TOO_MANY_OPEN.contains(&code))
}

fn names(path: &Path) -> io::Result<Vec<String>> {
    let entries = fs::read_dir(path)?;
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// Returns a file that a half-created store would not have. Volumes and checkouts bring hidden ones, which do not count.
fn find_other_file(path: &Path) -> io::Result<Option<String>> {
    let ours = [LOCK, NEW_IDENTITY, LOST_AND_FOUND];
    Ok(names(path)?
        .into_iter()
        .filter(|name| !ours.contains(&name.as_str()) && !name.starts_with('.'))
        .min())
}

/// Returns the text of the file that names the version and cluster of the store at `path`, or `None` if it is missing.
fn read_identity(path: &Path) -> io::Result<Option<String>> {
    let file = match File::open(path.join(IDENTITY)) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let mut bytes = Vec::new();
    file.take(MAX_IDENTITY_BYTES).read_to_end(&mut bytes)?;
    Ok(Some(String::from_utf8_lossy(&bytes).into_owned()))
}

/// Checks that the identity file belongs to a store of this version and of `cluster`.
fn check_identity(identity: &str, cluster: &str) -> Result<(), OpenError> {
    let title = identity.split_once('\n').and_then(|(title, rest)| {
        let version = title.strip_prefix(TITLE)?.parse::<u16>().ok()?;
        Some((version, rest.strip_suffix('\n')?))
    });
    match title {
        None => Err(OpenError::DamagedIdentity { cluster: cluster.to_owned() }),
        Some((version, _)) if version != VERSION => Err(OpenError::Version),
        Some((_, named)) if named != cluster => {
            Err(OpenError::OtherCluster { cluster: named.to_owned() })
        }
        Some(_) => Ok(()),
    }
}

/// A directory of files.
pub(crate) trait Files: Send {
    /// A file that is being written.
    type File: Append + Send;

    /// Returns the names of all files.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Opens a file to be read from its start.
    fn read(&self, name: &str) -> io::Result<Box<dyn Read + '_>>;

    /// Creates a file, or empties it if it exists.
    fn create(&self, name: &str) -> io::Result<Self::File>;

    /// Renames a file, and replaces any file that has the new name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Syncs the directory, so that its entries are on the disk.
    fn sync(&self) -> io::Result<()>;
}

/// A file that is being written.
pub(crate) trait Append {
    /// Appends all of these bytes.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;

    /// Waits until all that was appended is on the disk.
    fn sync(&mut self) -> io::Result<()>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_belongs_to_one_process_and_one_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b");
        let first = Directory::open(&path, "chat").unwrap();
        assert!(matches!(Directory::open(&path, "chat"), Err(OpenError::InUse)));
        drop(first);
        match Directory::open(&path, "other") {
            Err(OpenError::OtherCluster { cluster }) => assert_eq!(cluster, "chat"),
            other => panic!("{other:?}"),
        }
        Directory::open(&path, "chat").unwrap();
    }

    #[test]
    fn a_closed_directory_is_free_although_a_child_process_has_its_descriptors() {
        let dir = tempfile::tempdir().unwrap();
        let first = Directory::open(dir.path(), "chat").unwrap();
        let _inherited = first.lock.try_clone().unwrap();
        drop(first);
        Directory::open(dir.path(), "chat").unwrap();
    }

    #[test]
    fn a_directory_that_is_no_store_of_this_version_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("letter.txt"), "dear").unwrap();
        assert!(
            Directory::open(dir.path(), "chat").unwrap_err().to_string().contains("letter.txt")
        );
        assert_eq!(names(dir.path()).unwrap(), ["letter.txt"]);

        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(IDENTITY), "exosphere store 2\nchat\n").unwrap();
        assert!(matches!(Directory::open(dir.path(), "chat"), Err(OpenError::Version)));
    }

    #[test]
    fn the_error_for_any_flipped_bit_of_the_identity_names_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let intact = *b"exosphere store 1\nchat\n";
        for bit in 0..8 * intact.len() {
            let mut damaged = intact;
            damaged[bit / 8] ^= 1 << (bit % 8);
            fs::write(dir.path().join(IDENTITY), damaged).unwrap();
            let error = Directory::open(dir.path(), "chat").unwrap_err().to_string();
            assert!(error.contains(IDENTITY) && !error.contains("not a store"), "{error}");
        }
        fs::write(dir.path().join(IDENTITY), intact).unwrap();
        Directory::open(dir.path(), "chat").unwrap();
    }

    #[test]
    fn hidden_entries_do_not_make_a_directory_foreign() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(".gitkeep"), "").unwrap();
        fs::create_dir(dir.path().join(".snapshot")).unwrap();
        Directory::open(dir.path(), "chat").unwrap();
    }
}
