//! [`Disk`]: the directory of a node's tables.

use std::{
    io::{self, Read},
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};

use super::runtime::Scope;
use crate::store::{Append, Directory, Files};

/// The name of the tables' directory within a store.
const DIRECTORY: &str = "tables";

/// A file that is being written, on whichever disk.
pub(crate) type AnyFile = Box<dyn Append + Send>;

/// A directory, on whichever disk.
pub(crate) type AnyFiles = Box<dyn Files<File = AnyFile>>;

/// A directory that is opened when it is first used. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Disk(Arc<Inner>);

struct Inner {
    path: PathBuf,
    open: Box<dyn Fn() -> io::Result<AnyFiles> + Send + Sync>,
    files: Mutex<Option<AnyFiles>>,
    /// How long each use takes, in a simulation.
    latency: Option<Duration>,
}

impl Disk {
    /// Returns the directory within the store at `store`.
    pub(crate) fn in_store(store: &std::path::Path, cluster: &str) -> Self {
        let (path, cluster) = (store.join(DIRECTORY), cluster.to_owned());
        let own = path.clone();
        let open = move || -> io::Result<AnyFiles> {
            Ok(Box::new(Boxed(Directory::open(&own, &cluster).map_err(io::Error::other)?)))
        };
        Self(Arc::new(Inner { path, open: Box::new(open), files: Mutex::default(), latency: None }))
    }

    #[cfg(feature = "sim")]
    pub(crate) fn simulated(
        open: impl Fn() -> io::Result<AnyFiles> + Send + Sync + 'static,
        latency: Duration,
    ) -> Self {
        let (path, files) = (DIRECTORY.into(), Mutex::default());
        Self(Arc::new(Inner { path, open: Box::new(open), files, latency: Some(latency) }))
    }

    /// Returns whether a node has used tables on this store.
    pub(crate) fn exists(&self) -> bool {
        self.0.path.exists()
    }

    pub(super) fn path_of(&self, file: &str) -> PathBuf {
        self.0.path.join(file)
    }

    /// Lets `work` use the disk, without blocking the caller's thread.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        scope: &Scope,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        if let Some(latency) = self.0.latency {
            tokio::time::sleep(latency).await;
        }
        let disk = self.clone();
        scope.unblock(move || work(&disk)).await
    }

    pub(super) fn files(&self) -> io::Result<MappedMutexGuard<'_, AnyFiles>> {
        let mut files = self.0.files.lock();
        if files.is_none() {
            *files = Some((self.0.open)()?);
        }
        Ok(MutexGuard::map(files, |files| files.as_mut().expect("it was just opened")))
    }

    /// Lets another node open the directory.
    pub(super) fn close(&self) {
        *self.0.files.lock() = None;
    }
}

struct Boxed(Directory);

impl Files for Boxed {
    type File = AnyFile;

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn read(&self, name: &str) -> io::Result<Box<dyn Read + '_>> {
        self.0.read(name)
    }

    fn create(&self, name: &str) -> io::Result<AnyFile> {
        Ok(Box::new(self.0.create(name)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync()
    }
}

impl Append for AnyFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        (**self).append(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        (**self).sync()
    }
}
