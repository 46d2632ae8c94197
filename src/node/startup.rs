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
    hub::{Hub, Incident, StoreWriter, member_facts},
    id::NodeId,
    license::{LicenseSettings, SavedLicenses},
    proto::{Core, Impediment, Op, Position, wire::Frame},
    store::{
        Directory, DiskStore, Loaded, OpenError, Recovered, kept_files, licenses, recover, writers,
    },
};

/// How long a starting node waits to catch up with its peers.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node whose store is damaged looks for a peer that has its data.
const PEER_TIMEOUT: Duration = Duration::from_secs(10);

/// A store that was opened, and whose content was loaded.
pub(super) struct LoadedStore {
    store: DiskStore<Directory>,
    recovered: Recovered,
    path: PathBuf,
    /// The nodes that have written its files, the latest first.
    writers: Vec<NodeId>,
    beyond_loss: BeyondLoss,
    licenses: licenses::Contents,
    /// The damaged files that earlier starts have kept.
    kept: Vec<String>,
}

/// The intact operations that follow lost ones in a store's journals.
#[derive(Default)]
struct BeyondLoss {
    /// Covers all of them.
    position: Position,
    /// Those that write to maps, which mean something without the lost ones.
    writes: Vec<Op>,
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
            let (recovered, beyond_loss) = hub.with(|core, now| load(&directory, core, now))?;
            let writers = writers(&directory)?;
            let kept = kept_files(&directory)?;
            let store = DiskStore::new(directory, hub.id(), recovered.damaged.clone())?;
            log_recovery(&recovered);
            let licenses = licenses::read(&dir)?;
            Ok(Self { store, recovered, path: dir, writers, beyond_loss, licenses, kept })
        }));
        let opened = opening.await.map_err(std::io::Error::other).map_err(OpenError::Io);
        let opened: Result<Self, OpenError> = opened.and_then(|opened| opened);
        opened.map_err(|source| StartError::Store { path, source: Box::new(source) })
    }

    /// Returns the licences that the store has kept. If their file is damaged, keeps a copy of it and warns.
    pub(super) fn licenses(
        &self,
        settings: &LicenseSettings,
        hub: &Hub,
    ) -> Result<SavedLicenses, StartError> {
        let saved = SavedLicenses::read(&self.licenses.text);
        if self.licenses.has_wrong_checksum || settings.refuses_any(&saved) {
            let kept =
                licenses::keep_damaged(&self.path).map_err(|error| self.failure(error.into()))?;
            let why = "a licence in it may be lost: install that again, unless a peer has it";
            hub.warnings().note(Incident::Damage, kept.display(), why);
        }
        Ok(saved)
    }

    /// Makes sure that the node has what its store has lost, if anything. It takes that from a peer, unless an operator has
    /// `accepted` the loss of that file.
    pub(super) async fn make_up_for_damage(
        &mut self,
        accepted: Option<&str>,
        hub: &Hub,
    ) -> Result<(), StartError> {
        let why = match &self.recovered.lost_in {
            None => "the other files have all of its data",
            Some(file) if accepted == Some(file) => {
                let writes = std::mem::take(&mut self.beyond_loss.writes);
                hub.with(|core, now| core.accept_loss(writes, now));
                "its loss was accepted, and all readers get a gap"
            }
            Some(file) if !try_take_from_peer(&self.beyond_loss.position, hub).await => {
                return Err(self.failure(OpenError::Damaged { file: file.clone() }));
            }
            Some(_) => "a peer had its data",
        };
        hub.set_impediment(Impediment::NoStore, false);
        let warn = |file: &String, why| {
            hub.warnings().note(Incident::Damage, self.path.join(file).display(), why);
        };
        for file in &self.recovered.damaged {
            warn(file, why);
        }
        for file in &self.kept {
            warn(file, "an earlier start has found it");
        }
        Ok(())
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

    fn failure(&self, source: OpenError) -> StartError {
        StartError::Store { path: self.path.clone(), source: Box::new(source) }
    }
}

/// Waits until this node has caught up with a peer, and so knows all that its store once had. Returns false if there is no
/// such peer after `PEER_TIMEOUT`.
async fn try_take_from_peer(stored: &Position, hub: &Hub) -> bool {
    let is_caught_up = |core: &Core| !core.is_restoring() && core.is_caught_up();
    let is_restored =
        |core: &Core| core.has_older_peer() && is_caught_up(core) && core.replica().knows(stored);
    while timeout(PEER_TIMEOUT, hub.until_reported(is_restored)).await.is_err() {
        if hub.read(|core| !core.has_older_peer() || is_caught_up(core)) {
            return false;
        }
    }
    true
}

/// Replays the store's checkpoint and journals into the core.
fn load(
    directory: &Directory,
    core: &mut Core,
    now: Instant,
) -> std::io::Result<(Recovered, BeyondLoss)> {
    let mut unfit = BeyondLoss::default();
    // The closure returns whether the core could use the item. It can always use a checkpoint.
    let recovered = recover(directory, |loaded| match loaded {
        Loaded::Checkpoint(parts) => {
            core.load_checkpoint(parts, now);
            true
        }
        Loaded::Record(frame) => {
            let (id, write) = match &frame {
                Frame::Operation { id, op: op @ Op::MapWritten { .. }, .. } => {
                    (Some(*id), Some(op.clone()))
                }
                Frame::Operation { id, .. } => (Some(*id), None),
                _ => (None, None),
            };
            let fits = core.load(frame, now);
            if let Some(id) = id.filter(|_| !fits) {
                unfit.position.pass(id);
                unfit.writes.extend(write);
            }
            fits
        }
    })?;
    core.handle_disk();
    core.finish_loading(clock::now()); // Loading takes its time.
    if recovered.lost_in.is_some() {
        core.handle_damage();
        core.set_impediment(Impediment::NoStore, true, clock::now());
    }
    Ok((recovered, unfit))
}

/// Logs how many records the store has loaded. Warns of ends that were ignored (`cuts`), and of records
/// that were skipped because they depend on lost ones (`unfit`).
fn log_recovery(recovered: &Recovered) {
    let Recovered { records, unfit, cuts, damaged, .. } = recovered;
    info!(records, "loaded the store");
    // A full disk leaves empty files behind.
    for cut in cuts.iter().filter(|cut| cut.bytes > 0) {
        if damaged.contains(&cut.file) {
            warn!(%cut, "a store file is damaged");
        } else {
            warn!(%cut, "a store file ends with a torn write, as after a power cut");
        }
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
