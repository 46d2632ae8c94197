//! The tables of a simulated node: its streams to peers, its clock, and the faults that the tests of this repository use.

use std::{
    io,
    sync::{
        Arc, Weak,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tracing::Span;

use super::{
    Cluster,
    network::{Network, Path},
    node::SimulatedNode,
};
use crate::{
    api::table_errors::RecoverError,
    base::clock,
    group::{Surroundings, TableDisk, Tables},
    hub::{Dial, PeerStream},
    id::NodeId,
    proto::tables::{Millis, majority_of},
    report::{RecoveryReport, TablesReport},
};

/// How many bytes of a stream travel together.
const CHUNK_BYTES: usize = 64 << 10;

/// What outlasts the nodes of one place.
#[derive(Debug, Default)]
pub(super) struct Machine {
    pub(super) disk: TableDisk,
    clock_offset_ms: Arc<AtomicI64>,
}

impl Machine {
    /// Gives a new node its tables. `today` is the time since 1970.
    pub(super) fn equip(&self, sim_node: &SimulatedNode, network: &Arc<Network>, today: Duration) {
        let (started_at, offset) = (clock::now(), Arc::clone(&self.clock_offset_ms));
        let calendar = move || {
            let Millis(right) = Millis(0).after(today + (clock::now() - started_at));
            Millis(right.saturating_add_signed(offset.load(Relaxed)))
        };
        let around = Surroundings {
            hub: Arc::clone(&sim_node.hub),
            roster: sim_node.roster(),
            dial: Arc::new(Dialer { network: Arc::downgrade(network), node: sim_node.id() }),
            peer_tasks: sim_node.hub.tasks().clone(),
            span: sim_node.span.clone(),
            disk: Some(self.disk.mount()),
            founders: Some(majority_of(network.len())),
            is_admitted: Box::new(|| true),
            calendar: Box::new(calendar),
            seed: sim_node.id().to_bits(), // A roll of the network would change the runs of applications without tables.
            simulation: Some(sim_node.is_running()),
        };
        let tables = Tables::new(around);
        if sim_node.hub.gate().channels.use_tables() || !self.disk.is_empty() {
            tables.start_with_node();
        }
        sim_node.routes.directory().tables.get_or_init(|| tables);
    }
}

impl Cluster {
    /// Returns who leads the tables and who votes, as a node sees it.
    ///
    /// # Panics
    ///
    /// If the node does not run.
    pub fn tables_report(&self, node: usize) -> Option<TablesReport> {
        let _guard = self.enter();
        self.tables_of(node).report()
    }

    /// Returns the disk of a place. A crash is a power cut to it.
    #[doc(hidden)]
    pub fn table_disk(&self, node: usize) -> &TableDisk {
        &self.machines[node].disk
    }

    /// Sets by how much the clock of a place is ahead, for its tables.
    #[doc(hidden)]
    pub fn skew_table_clock(&self, node: usize, millis: i64) {
        self.machines[node].clock_offset_ms.store(millis, Relaxed);
    }

    /// Lets a node give up its lead and its vote, as before a shutdown.
    #[doc(hidden)]
    pub async fn leave_tables(&self, node: usize) {
        self.tables_of(node).leave().await;
    }

    /// Recovers the tables on a node.
    #[doc(hidden)]
    pub async fn recover_tables(&self, node: usize) -> Result<RecoveryReport, RecoverError> {
        self.tables_of(node).recover().await.map_err(RecoverError::of)
    }

    fn tables_of(&self, node: usize) -> Arc<Tables> {
        Arc::clone(self.handle(node).tables().expect("each node has tables"))
    }
}

struct Dialer {
    network: Weak<Network>,
    node: NodeId,
}

impl Dial for Dialer {
    fn open(&self, peer: NodeId) -> BoxFuture<'_, io::Result<PeerStream>> {
        let stream = self.try_open(peer).ok_or_else(|| io::ErrorKind::NotConnected.into());
        Box::pin(std::future::ready(stream))
    }
}

impl Dialer {
    fn try_open(&self, peer: NodeId) -> Option<PeerStream> {
        let network = self.network.upgrade()?;
        let (there, back) = (network.path(self.node, peer)?, network.path(peer, self.node)?);
        let ([own, near], [far, of_peer]) = (PeerStream::pair(), PeerStream::pair());
        network.spawn(Span::none(), carry(there, near.reader, far.writer));
        network.spawn(Span::none(), carry(back, far.reader, near.writer));
        network.find(peer)?.routes.directory().tables.get()?.accept(self.node, of_peer);
        Some(own)
    }
}

/// Carries one direction of a stream, and its end, until the link is lost.
async fn carry(
    path: Path,
    mut from: Box<dyn AsyncRead + Send + Unpin>,
    mut to: Box<dyn AsyncWrite + Send + Unpin>,
) {
    let carrying = async {
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let count = from.read_buf(&mut chunk).await?;
            path.travel(count).await;
            if count == 0 {
                return io::Result::Ok(());
            }
            to.write_all(&chunk).await?;
        }
    };
    tokio::select! {
        biased;
        () = path.until_lost() => {}
        _ = carrying => {}
    }
}
