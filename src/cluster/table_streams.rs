//! Carries the streams of tables over the links. They begin with a byte of their own, which a node of 0.2.2 refuses.

use std::{
    io,
    sync::{Arc, OnceLock, Weak},
};

use futures_util::future::BoxFuture;
use quinn::{RecvStream, SendStream};

use super::{Mesh, link::LocalNode};
use crate::{
    base::Tasks,
    hub::{Dial, PeerStream},
    id::NodeId,
};

/// The first byte of such a stream.
pub(super) const TABLES: u8 = 2;

/// That of the journal. Each commit waits for both, so neither may starve the other.
const PRIORITY: i32 = 0;

/// Who takes the streams that peers open.
#[derive(Default)]
pub(super) struct Acceptor(OnceLock<Accept>);

type Accept = Box<dyn Fn(NodeId, PeerStream) + Send + Sync>;

impl Acceptor {
    /// Passes a stream on, whose first byte has been read. Drops it while the node starts.
    pub(super) fn accept(&self, peer: NodeId, stream: (SendStream, RecvStream)) {
        if let Some(accept) = self.0.get() {
            accept(peer, wrap(stream));
        }
    }
}

impl Mesh {
    /// Returns what opens streams, and the node's tasks for the thread on which they are read and written.
    pub(crate) fn table_streams(&self) -> (Arc<dyn Dial>, Tasks) {
        (Arc::new(Dialer(Arc::downgrade(self.local()))), self.local().tasks.clone())
    }

    /// Sets who takes the streams that peers open. Only the first call has an effect.
    pub(crate) fn accept_table_streams(
        &self,
        accept: impl Fn(NodeId, PeerStream) + Send + Sync + 'static,
    ) {
        self.local().table_streams.0.get_or_init(|| Box::new(accept));
    }
}

/// It does not keep the node's socket open.
struct Dialer(Weak<LocalNode>);

impl Dial for Dialer {
    fn open(&self, peer: NodeId) -> BoxFuture<'_, io::Result<PeerStream>> {
        Box::pin(async move {
            let link = self.0.upgrade().and_then(|local| local.peer_requests.link(peer));
            let (mut send, receive) = link.ok_or(io::ErrorKind::NotConnected)?.open_bi().await?;
            send.write_all(&[TABLES]).await?;
            Ok(wrap((send, receive)))
        })
    }
}

fn wrap((send, receive): (SendStream, RecvStream)) -> PeerStream {
    let _ = send.set_priority(PRIORITY); // It fails only if the stream is gone.
    PeerStream { reader: Box::new(receive), writer: Box::new(send) }
}
