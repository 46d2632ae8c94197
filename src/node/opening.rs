//! The conditions for a node to start: loading its store, and waiting until the licence allows it to be
//! active.

use std::{
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{sync::watch, time::timeout};
use tracing::{Span, debug, info, warn};

use super::{Node, StartError};
use crate::{
    base::{OnDrop, Tasks, clock, logging},
    cluster::{Denied, Permit},
    hub::{Hub, Scribe},
    proto::{Core, MemberState, Pace, licensing::MARGIN},
    store::{Directory, DiskStore, Loaded, OpenError, Recovered, recover},
};

/// How long a starting node waits to catch up with its peers.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// A store that was opened, and whose content was loaded.
pub(super) struct LoadedStore {
    store: DiskStore<Directory>,
    recovered: Recovered,
    path: PathBuf,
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
            let store = DiskStore::new(directory, hub.id())?;
            log_recovery(&recovered);
            Ok(Self { store, recovered, path: dir })
        }));
        let opened = opening.await.map_err(std::io::Error::other).map_err(OpenError::Io);
        let opened: Result<Self, OpenError> = opened.and_then(|opened| opened);
        opened.map_err(|source| StartError::Store { path, source: Box::new(source) })
    }

    /// Starts writing every later change of the hub to the store.
    pub(super) fn begin(self, hub: &Arc<Hub>, span: &Span) -> Result<(), StartError> {
        let Self { store, recovered, path } = self;
        let scribe = Scribe::start(hub, store, recovered, span.clone());
        let failed = |source| StartError::Store { path, source: Box::new(source) };
        hub.set_scribe(scribe.map_err(failed)?);
        Ok(())
    }
}

fn load(directory: &Directory, core: &mut Core, now: Instant) -> std::io::Result<Recovered> {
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

fn log_recovery(recovered: &Recovered) {
    let Recovered { records, unfit, cuts } = recovered;
    info!(records, "loaded the store");
    for cut in cuts {
        warn!(%cut, "a store file is damaged or incomplete, and was read up to its last good record");
    }
    if *unfit > 0 {
        warn!("skipped {unfit} store records that depend on lost ones; other nodes may have them");
    }
}

/// Waits until the node may serve clients. Shuts the node down if the licence does not allow it to be active.
pub(super) async fn begin(node: &Node) -> Result<(), StartError> {
    let hub = Arc::clone(&node.inner.hub);
    node.inner.hub.tasks().spawn(Span::current(), async move { hub.watch_catching_up().await });
    admit(node).await?;
    node.follow_urls();
    catch_up(&node.inner.hub).await;
    #[cfg(feature = "grpc")]
    hold_grpc_health(node).await;
    #[cfg(any(feature = "nats", feature = "redis"))]
    node.start_bridges().await;
    Ok(())
}

/// Waits until the node may be active. Shuts the node down if the licence does not allow it.
async fn admit(node: &Node) -> Result<(), StartError> {
    let Some(licensed) = node.inner.mesh.licensed() else { return Ok(()) };
    let mut permits = licensed.permits.clone();
    // `None` if the mesh task ends before the licence decision is made.
    let decided = permits
        .wait_for(|permit| *permit != Permit::Pending)
        .await
        .ok()
        .map(|permit| permit.clone());
    match decided {
        Some(Permit::Denied(Denied { max, active, reason })) => {
            node.shutdown().await;
            Err(match reason {
                Some(reason) => StartError::LicenseNotInForce { active, reason },
                None => StartError::MaxLicenses { max, active },
            })
        }
        _ => {
            node.inner.mesh.announce(|own| own.state = MemberState::Active).await;
            // Spawned outside the node's task set: this task runs the shutdown, which waits for that set.
            Tasks::guarded().spawn(Span::current(), drain_when_denied(node.clone(), permits));
            Ok(())
        }
    }
}

/// Waits until this node has caught up with its peers, for [`CATCH_UP_TIMEOUT`] at most. The gate lets
/// clients wait for longer.
async fn catch_up(hub: &Hub) {
    let caught_up = hub.until(|core| !core.is_restoring() && core.is_caught_up());
    if timeout(CATCH_UP_TIMEOUT, caught_up).await.is_err() {
        debug!("timed out catching up with peers; the node starts anyway");
    }
}

/// Lets gRPC's check of health say `NOT_SERVING` until the node has found its cluster and has caught up.
#[cfg(feature = "grpc")]
async fn hold_grpc_health(node: &Node) {
    if node.inner.hub.why_starting().is_none() {
        return;
    }
    let hub = Arc::clone(&node.inner.hub);
    let grpc = Arc::clone(&node.inner.grpc);
    grpc.set_serving(false).await;
    node.inner.hub.tasks().spawn(Span::current(), async move {
        hub.until_ready(Duration::MAX).await;
        grpc.set_serving(hub.turned_away().is_none()).await;
    });
}

/// Drains the node once the licence no longer allows it to be active.
async fn drain_when_denied(node: Node, mut permits: watch::Receiver<Permit>) {
    let denied = permits.wait_for(|permit| matches!(permit, Permit::Denied(_)));
    let denied = tokio::select! {
        biased;
        () = node.inner.hub.tasks().cancelled() => return,
        denied = denied => match denied.as_deref() {
            Ok(Permit::Denied(denied)) => denied.clone(),
            _ => return, // The mesh has ended, and with it the node.
        },
    };
    warn!("this node leaves the cluster: {}", too_many(denied.max, denied.active));
    let _ = node.inner.denied.set(denied); // Only this task sets it.
    node.drain(Pace::Within(MARGIN)).await;
}

/// Returns a guard that stops the tasks of a node whose start fails or is dropped.
pub(super) fn cancel_on_drop(tasks: Tasks) -> OnDrop<impl FnOnce()> {
    OnDrop::new(move || tasks.cancel())
}

/// Returns the error of a node that the licence does not allow to be active. The text ends with Atmosphere's
/// wording for this error, which its operators recognize.
pub(super) fn too_many(max: u32, active: u32) -> String {
    let running = match (max, active) {
        (1, 1) => "the one licensed node is running".to_owned(),
        _ if max == active => format!("all {max} licensed nodes are running"),
        _ => format!("{active} nodes are running, and the licence is for {max}"),
    };
    let one = if active == 1 { "it" } else { "one" };
    let helps = "or install a licence for more";
    format!("{running}: stop {one}, {helps} (Maximum Licenced Satellite {max})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_licence_error_says_how_many_nodes_run_and_what_helps() {
        for (max, active, begin) in [
            (27, 27, "all 27 licensed nodes are running: stop one, or install a licence for more"),
            (1, 1, "the one licensed node is running: stop it, or "),
            (4, 6, "6 nodes are running, and the licence is for 4: "),
        ] {
            let said = too_many(max, active);
            assert!(said.starts_with(begin), "{said}");
            assert!(said.ends_with(&format!(" (Maximum Licenced Satellite {max})")), "{said}");
        }
    }
}
