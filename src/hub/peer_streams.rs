//! Streams between two nodes, for tables. The links of a node provide them, and so does the simulator.

use std::io;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::id::NodeId;

/// How many bytes a stream within one process holds.
const PAIR_BYTES: usize = 256 << 10;

/// Bytes in order, in both directions. It ends when its link does, or when one end drops it.
pub(crate) struct PeerStream {
    pub(crate) reader: Box<dyn AsyncRead + Send + Unpin>,
    pub(crate) writer: Box<dyn AsyncWrite + Send + Unpin>,
}

impl PeerStream {
    /// Returns both ends of a stream within this process.
    pub(crate) fn pair() -> [Self; 2] {
        let (there_in, there_out) = tokio::io::duplex(PAIR_BYTES);
        let (back_in, back_out) = tokio::io::duplex(PAIR_BYTES);
        [
            Self { reader: Box::new(back_out), writer: Box::new(there_in) },
            Self { reader: Box::new(there_out), writer: Box::new(back_in) },
        ]
    }
}

/// Opens streams to peers.
pub(crate) trait Dial: Send + Sync {
    /// Fails if there is no link to the peer.
    fn open(&self, peer: NodeId) -> BoxFuture<'_, io::Result<PeerStream>>;
}
