//! Serving clients of Socket.IO, on this node and together with the others.

use std::sync::{Arc, Weak};

use super::{
    Builder, Inner, Node,
    operator_requests::{OperatorRequest, OperatorResponse, value},
};
use crate::{
    api::{directory::Route, topic::Topic},
    id::{InvalidTopicName, NodeId},
    server::socketio::{
        Endpoint, PeerRequest, PeerResponse, Peers, ResponseFuture, Started, path_of,
    },
    socketio::{Broadcast, SocketIo},
};

impl Builder {
    /// Serves clients of Socket.IO, version 3 and 4, under `/socket.io/`, next to all other clients.
    ///
    /// A client connects to the namespaces of `io`, and also to every [`route`](Self::route): the route
    /// `/chat/{room}` serves the namespace `/chat/lobby`. See [`socketio`](crate::socketio).
    pub fn socket_io(mut self, io: SocketIo) -> Self {
        let SocketIo { settings, namespaces } = io;
        for (path, namespace) in namespaces {
            self.insert(&path, Route::sessions(&path, Arc::new(namespace)));
        }
        self.shown.set("socket_io", settings.describe());
        self.connect_policy.socket_io.settings = Some(settings);
        self
    }
}

impl Node {
    /// Returns a namespace of Socket.IO, to emit events to its clients on all nodes.
    ///
    /// # Errors
    ///
    /// [`InvalidTopicName`] says what is wrong with the name.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(node: exosphere::Node) -> Result<(), Box<dyn std::error::Error>> {
    /// node.namespace("/chat")?.to("admins").emit("news", "we are back").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn namespace(&self, name: &str) -> Result<Broadcast, InvalidTopicName> {
        let path = path_of(name)?;
        let topic = Topic::new(path, Arc::clone(&self.inner.hub));
        Ok(Broadcast::new(topic, self.cluster(), self.socket_io_started()))
    }

    pub(super) fn socket_io_started(&self) -> Started {
        self.socket_io().map(|endpoint| endpoint.started()).unwrap_or_default()
    }

    pub(super) fn socket_io(&self) -> Option<&Arc<Endpoint>> {
        self.inner.server.connect_policy().socket_io.endpoint()
    }

    /// Lets the Socket.IO server ask the other nodes.
    pub(super) fn enable_socketio_peer_requests(&self) {
        if let Some(endpoint) = self.socket_io() {
            endpoint.set_peers(Arc::new(NodePeers(Arc::downgrade(&self.inner))));
        }
    }

    pub(super) async fn answer_for_client(&self, request: PeerRequest) -> OperatorResponse {
        match self.socket_io() {
            Some(endpoint) => value(&endpoint.answer_peer(request).await),
            None => Err("this node does not serve Socket.IO".to_owned()),
        }
    }
}

/// The Socket.IO server's access to peers. It does not keep this node alive.
struct NodePeers(Weak<Inner>);

impl Peers for NodePeers {
    fn ask(&self, node: NodeId, request: PeerRequest) -> ResponseFuture<'_> {
        Box::pin(async move {
            let this = Node { inner: self.0.upgrade()? };
            this.ask::<PeerResponse>(node, &OperatorRequest::SocketIo(request)).await.ok()
        })
    }
}
