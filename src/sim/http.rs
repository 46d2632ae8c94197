//! [`Entrance`]: real HTTP connections to simulated nodes, for the seeded runs of this crate.

use std::{fmt, sync::Arc};

use tokio::io::DuplexStream;

use super::{Cluster, network::Network};

/// Lets clients reach the nodes of a [`Cluster`] through their real transports, in memory.
#[derive(Clone)]
pub struct Entrance(Arc<Network>);

impl Cluster {
    /// Returns the entrance for real clients.
    #[doc(hidden)]
    pub fn entrance(&self) -> Entrance {
        Entrance(Arc::clone(&self.network))
    }
}

impl Entrance {
    /// Lets a node serve HTTP/1.1 on a connection. Returns false if the node has crashed. The caller must cut its
    /// connections to a node before it crashes that node.
    pub fn accept(&self, node: usize, connection: DuplexStream) -> bool {
        let Some(sim_node) = self.0.sim_node(node) else { return false };
        sim_node.serve(connection);
        true
    }

    /// Returns whether a link carries frames between each two running nodes.
    pub fn is_linked(&self) -> bool {
        self.0.is_linked()
    }
}

impl fmt::Debug for Entrance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entrance").finish_non_exhaustive()
    }
}
