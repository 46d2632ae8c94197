//! The licences on a node's disk: the file that the customer gives it, and the copy in its store.
//!
//! The enforcer is the part of the node that knows the licences, and applies the one in force.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{sync::watch, task::spawn_blocking, time::timeout};
use tracing::{Span, warn};

use crate::{
    base::logging,
    cluster::Mesh,
    hub::{FileKind, Incident},
    license::{License, LicenseSettings, SavedLicenses},
    node::{Node, StartError},
    store,
};

/// How much of a licence file is read. That is room for 32 of the longest licences, in any encoding.
const MAX_FILE_BYTES: u64 = 64 << 10;

/// How long after a failure the node tries again to save its licences.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// Keeps the cluster's licences in a node's store.
#[derive(Debug)]
pub(in crate::node) struct LicenseStore {
    path: PathBuf,
    current_licenses: watch::Receiver<SavedLicenses>,
    /// The data that was last written. Locked during each write.
    saved_licenses: Mutex<SavedLicenses>,
}

impl LicenseStore {
    /// Returns the licence store at `path`, if there is a store and the node has a limit.
    pub(in crate::node) fn of(path: Option<PathBuf>, mesh: &Mesh) -> Option<Arc<Self>> {
        let current_licenses = mesh.enforcer()?.lock().saved();
        let path = path?;
        store::licenses::reserve(&path);
        Some(Arc::new(Self { path, current_licenses, saved_licenses: Mutex::default() }))
    }

    /// Blocks until the node's current licence data is on the disk.
    pub(super) fn save(&self) -> io::Result<()> {
        let mut saved_licenses = self.saved_licenses.lock();
        let current_licenses = self.current_licenses.borrow().clone();
        if *saved_licenses != current_licenses {
            store::licenses::write(&self.path, &current_licenses.to_string())?;
            *saved_licenses = current_licenses;
        }
        Ok(())
    }

    /// Does the same as [`save`](Self::save) on another thread.
    pub(super) async fn save_in_background(self: Arc<Self>) -> io::Result<()> {
        spawn_blocking(logging::guard_thread(move || self.save())).await?
    }
}

impl Node {
    /// Starts the task that saves the cluster's licences in the store, if the node has one.
    pub(super) fn start_saving_licenses(&self, span: Span) {
        let Some(store) = self.inner.license_store.clone() else { return };
        if let Some(store_writer) = self.inner.hub.store_writer() {
            let store = Arc::clone(&store);
            store_writer.also_save(move || store.save());
        }
        let mut current_licenses = store.current_licenses.clone();
        let tasks = self.inner.hub.tasks().clone();
        self.inner.hub.tasks().spawn(span, async move {
            loop {
                // Save once more after the node has begun to stop, so that no change is lost.
                let is_last = tasks.is_cancelled();
                current_licenses.mark_unchanged();
                let saved = Arc::clone(&store).save_in_background().await;
                if let Err(error) = &saved {
                    warn!(%error, "cannot save the licence in the store; give it to the nodes when you start them");
                }
                if is_last {
                    return;
                }
                if saved.is_ok() {
                    tasks.until_cancelled(current_licenses.changed()).await;
                } else {
                    tasks.until_cancelled(timeout(RETRY_AFTER, current_licenses.changed())).await;
                }
            }
        });
    }

    /// Starts the task that reads the node's licence file again whenever it has changed.
    pub(super) fn watch_license_file(&self, path: PathBuf, span: Span) {
        let hub = &self.inner.hub;
        let mut watch = hub.watched_files().watch(FileKind::License, &path);
        let node = self.clone();
        let watching = async move {
            let mut accepted = None;
            loop {
                watch.due().await;
                let result = node.reload_license_file(&path, &mut accepted);
                let warnings = node.inner.hub.warnings();
                warnings.note_file(Incident::LicenseFile, &path, result.as_ref().err());
                watch.report(result);
            }
        };
        let tasks = hub.tasks().clone();
        hub.tasks().spawn(span, async move {
            tasks.until_cancelled(watching).await;
        });
    }

    /// Passes the licences in a file to the enforcer, unless its contents are those that were `accepted` last.
    fn reload_license_file(
        &self,
        path: &Path,
        accepted: &mut Option<Vec<u8>>,
    ) -> Result<(), String> {
        let contents = read(path)?;
        if let Some(enforcer) = self.inner.mesh.enforcer()
            && accepted.as_ref() != Some(&contents)
        {
            enforcer.lock().handle_file(&contents).map_err(|error| error.to_string())?;
            *accepted = Some(contents);
        }
        Ok(())
    }
}

/// Loads the licence file into `settings`, if they name one. Forgets the path of a pipe, which cannot be read again.
pub(in crate::node) fn read_license_file(settings: &mut LicenseSettings) -> Result<(), StartError> {
    let Some(path) = &settings.file else { return Ok(()) };
    let invalid = |why: String| StartError::LicenseFile { path: path.clone(), why };
    if settings.vendors.is_empty() {
        return Err(invalid(
            "no vendor is trusted: call `Builder::max_unlicensed_nodes`".to_owned(),
        ));
    }
    let licenses = License::verify_all(&read(path).map_err(invalid)?, &settings.vendors);
    settings.licenses = licenses.map_err(|error| invalid(error.to_string()))?;
    settings.file.take_if(|path| !path.is_file());
    Ok(())
}

fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut contents = Vec::new();
    let read =
        File::open(path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut contents));
    read.map_err(|error| format!("cannot read the file: {error}"))?;
    Ok(contents)
}
