//! Real Rust clients of a simulated cluster. Their connections are in memory, and end when their node crashes.

use std::{io, sync::Arc};

use tokio::io::{DuplexStream, copy_bidirectional, duplex};
use tracing::Span;

use super::{Cluster, network::Network};
use crate::{
    base::Tasks,
    client::{Client, ClientBuilder},
};

/// How much a connection buffers in each direction.
const BUFFER_BYTES: usize = 64 << 10;

impl Cluster {
    /// Returns the builder of a real [`Client`] of a node. Await it within [`run`](Self::run). Before that, you may
    /// add a [header](ClientBuilder::header), such as `Cookie`. This needs the cargo feature `client`.
    ///
    /// `path` may have a query, as in `/live?user=ana`. If its node crashes, the client goes to the next one. A
    /// partition separates only nodes, so the client stays where it is.
    ///
    /// # Panics
    ///
    /// If `path` does not begin with `/`.
    pub fn connect(&self, node: usize, path: &str) -> ClientBuilder {
        let nodes = self.network.len();
        assert!(node < nodes, "there is no node {node}: the cluster has {nodes}");
        assert!(path.starts_with('/'), "a path begins with a slash, as `/live` does");
        // The port is only a name.
        let urls =
            (node..node + nodes).map(|at| format!("ws://127.0.0.1:{}{path}", at % nodes + 1));
        let (network, tasks) = (Arc::clone(&self.network), self.tasks.clone());
        Client::builder(urls).dial_with(move |port| dial(&network, &tasks, port))
    }
}

/// Opens an in-memory connection to the node that `port` stands for. It ends when that node crashes.
fn dial(network: &Network, tasks: &Tasks, port: u16) -> io::Result<DuplexStream> {
    let node = usize::from(port).checked_sub(1).filter(|&node| node < network.len());
    let sim_node = node.and_then(|node| network.sim_node(node));
    let sim_node = sim_node.ok_or(io::ErrorKind::ConnectionRefused)?;
    let (client, mut near) = duplex(BUFFER_BYTES);
    let (mut far, served) = duplex(BUFFER_BYTES);
    sim_node.serve(served);
    tasks.spawn(Span::none(), async move {
        tokio::select! {
            biased;
            () = sim_node.crashed() => {}
            _ = copy_bidirectional(&mut near, &mut far) => {}
        }
    });
    Ok(client)
}
