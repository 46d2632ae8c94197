//! The conditions for a node to start: loading its store, and waiting until the licence allows it to be
//! active.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use scopeguard::ScopeGuard;
use tokio::time::timeout;
use tracing::{Span, debug, info, warn};

use super::{Node, StartError, members::is_admitted};
use crate::{
    base::{Tasks, clock, logging},
    cluster::Mesh,
    hub::{Hub, StoreWriter, member_facts},
    id::NodeId,
    proto::Core,
    store::{Directory, DiskStore, Loaded, OpenError, Recovered, licenses, recover, writers},
};

/// How long a starting node waits to catch up with its peers.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// A store that was opened, and whose content was loaded.
pub(super) struct LoadedStore {
    store: DiskStore<Directory>,
    recovered: Recovered,
    path: PathBuf,
    /// The nodes that have written its files, the latest first.
    writers: Vec<NodeId>,
    /// The tokens of the licences that it has kept.
    pub(super) licenses: String,
}

impl LoadedStore {
    /// Opens the store at `path`, and loads its content into a new hub.
    pub(super) async fn open(
        path: PathBuf,
        cluster: &str,
        hub: &Arc<Hub>,
        span: &Span,
    ) -> Result<Self, StartError> {
        let hub = Arc::clone(hub);
        let cluster = cluster.to_owned();
        let span = span.clone();
        let dir = path.clone();
        let opening = tokio::task::spawn_blocking(logging::guard_thread(move || {
            let _span = span.enter();
            let directory = Directory::open(&dir, &cluster)?;
            let recovered = hub.with(|core, now| load(&directory, core, now))?;
            let writers = writers(&directory)?;
            let store = DiskStore::new(directory, hub.id())?;
            log_recovery(&recovered);
            let licenses = licenses::read(&dir)?;
            Ok(Self { store, recovered, path: dir, writers, licenses })
        }));
        let opened = opening.await.map_err(std::io::Error::other).map_err(OpenError::Io);
        let opened: Result<Self, OpenError> = opened.and_then(|opened| opened);
        opened.map_err(|source| StartError::Store { path, source: Box::new(source) })
    }

    /// Makes this node the successor of the store's last writer, and starts writing every change to the store.
    pub(super) fn begin(self, hub: &Arc<Hub>, mesh: &Mesh, span: &Span) -> Result<(), StartError> {
        let Self { store, recovered, path, writers, .. } = self;
        let facts = member_facts(&mesh.roster().borrow(), is_admitted(mesh));
        hub.with(|core, now| core.replace_writer(&writers, &facts, now));
        let store_writer = StoreWriter::start(hub, store, recovered, span.clone());
        let failed = |source| StartError::Store { path, source: Box::new(source) };
        hub.set_store_writer(store_writer.map_err(failed)?);
        Ok(())
    }
}

/// Replays the store's checkpoint and journals into the core.
fn load(directory: &Directory, core: &mut Core, now: Instant) -> std::io::Result<Recovered> {
    // The closure returns whether the core could use the item. It can always use a checkpoint.
    let recovered = recover(directory, |loaded| match loaded {
        Loaded::Checkpoint(parts) => {
            core.load_checkpoint(parts, now);
            true
        }
        Loaded::Record(frame) => core.load(frame, now),
    })?;
    core.finish_loading(clock::now()); // Loading takes its time.
    Ok(recovered)
}

/// Logs how many records the store has loaded. Warns of damaged file ends that were ignored (`cuts`), and of records
/// that were skipped because they depend on lost ones (`unfit`).
fn log_recovery(recovered: &Recovered) {
    let Recovered { records, unfit, cuts } = recovered;
    info!(records, "loaded the store");
    // A full disk leaves empty files behind.
    for cut in cuts.iter().filter(|cut| cut.bytes > 0) {
        warn!(%cut, "a store file is damaged or incomplete, and was read up to its last good record");
    }
    if *unfit > 0 {
        warn!("skipped {unfit} store records that depend on lost ones; other nodes may have them");
    }
}

/// Waits until the node may serve clients. Shuts the node down if the licence does not allow it to be active.
pub(super) async fn begin(node: &Node) -> Result<(), StartError> {
    node.take_seat().await?;
    node.spawn_url_broadcaster();
    catch_up(&node.inner.hub).await;
    #[cfg(any(feature = "nats", feature = "redis"))]
    node.start_bridges().await;
    #[cfg(feature = "sqlx-0_9")]
    node.start_database();
    Ok(())
}

/// Waits until this node has caught up with its peers, for [`CATCH_UP_TIMEOUT`] at most. The gate lets
/// clients wait for longer.
async fn catch_up(hub: &Hub) {
    let caught_up = hub.until_reported(|core| !core.is_restoring() && core.is_caught_up());
    if timeout(CATCH_UP_TIMEOUT, caught_up).await.is_err() {
        debug!("timed out catching up with peers; the node starts anyway");
    }
}

/// Returns a guard that stops the tasks of a node whose start fails or is dropped.
pub(super) fn cancel_on_drop(tasks: Tasks) -> ScopeGuard<(), impl FnOnce(())> {
    scopeguard::guard((), move |()| tasks.cancel())
}
