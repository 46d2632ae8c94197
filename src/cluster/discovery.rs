//! The ways in which a node finds the other nodes of its cluster.

use std::{error::Error, fmt, net::SocketAddr, panic::AssertUnwindSafe, pin::Pin, sync::Arc};

use futures_util::FutureExt;
use tokio::sync::{mpsc, watch};

use super::{address::Interfaces, network::Network, own_address::OwnAddress};
use crate::{
    base::{Tasks, message_of},
    hub::{JoinStatus, Warnings},
    id::NodeId,
    proto::SmallMap,
};

/// A way to find the other nodes of a cluster. [`Builder::discover`](crate::Builder::discover) takes
/// several.
///
/// Each continues for as long as the node runs, so that a cluster that was split becomes one again. An
/// address that is found is only a hint: the node there must prove that it belongs to the cluster.
#[derive(Clone, Debug)]
pub struct Discovery(pub(super) Method);

#[derive(Clone, Debug)]
pub(super) enum Method {
    Loopback,
    Multicast(Interfaces),
    Seeds(Vec<String>),
    Dns(String),
    Own(Arc<dyn DynDiscover>),
}

impl Discovery {
    /// Finds nodes on this machine, by beacons on its loopback interface, which do not leave it. This is the
    /// default for a node that listens on a loopback address.
    ///
    /// The beacons use multicast. A node on a default port, 5701 to 5800, also sends them to the eight default ports
    /// on each side of its own, so such nodes need no multicast.
    pub fn loopback() -> Self {
        Self(Method::Loopback)
    }

    /// Finds nodes on this network, by beacons to the multicast group 239.192.57.1, UDP port 54570, from
    /// every IPv4 interface that is up except loopback. No router forwards them (their TTL is 1).
    ///
    /// The node checks every five seconds which interfaces there are. Beacons are encrypted, so this needs a
    /// secret that all nodes are given, and an address that others can reach. Most clouds drop multicast.
    pub fn multicast() -> Self {
        Self(Method::Multicast(Interfaces::All))
    }

    /// Finds nodes as [`multicast`](Self::multicast) does, but from these interfaces only. Each is given by
    /// its name (`eth0`) or its IPv4 address.
    pub fn multicast_on<I: Into<String>>(interfaces: impl IntoIterator<Item = I>) -> Self {
        let named = interfaces.into_iter().map(Into::into).collect();
        Self(Method::Multicast(Interfaces::Named(named)))
    }

    /// Finds nodes at these addresses, each `host` or `host:port`. One reachable node is enough.
    ///
    /// Names are looked up as often as those of [`dns`](Self::dns). One slow lookup does not delay the others.
    /// Without a port, 5701 to 5703 are tried, and beyond loopback also this node's own port.
    pub fn seeds<S: Into<String>>(seeds: impl IntoIterator<Item = S>) -> Self {
        Self(Method::Seeds(seeds.into_iter().map(Into::into).collect()))
    }

    /// Finds nodes at all addresses, A and AAAA, of a name: `name` or `name:port`, such as a headless service
    /// of Kubernetes. Without a port, 5701 is tried, and beyond loopback also this node's own port.
    ///
    /// The node looks the name up every second for ten seconds, then every ten while it misses a peer, and
    /// then every minute. A lookup may take a minute, so that resolvers can try all name servers. If it
    /// fails, the node logs a warning, once a minute at most, and tries again.
    pub fn dns(name: impl Into<String>) -> Self {
        Self(Method::Dns(name.into()))
    }

    /// Finds nodes with your own [`Discover`], which is called as often as names are looked up.
    pub fn own(discover: impl Discover) -> Self {
        Self(Method::Own(Arc::new(discover)))
    }

    /// Describes this discovery method for operators.
    pub(crate) fn describe(&self) -> String {
        match &self.0 {
            Method::Loopback => "loopback".to_owned(),
            Method::Multicast(Interfaces::Named(on)) => format!("multicast on {}", on.join(", ")),
            Method::Multicast(_) => "multicast".to_owned(),
            Method::Seeds(seeds) => format!("seeds {}", seeds.join(", ")),
            Method::Dns(name) => format!("DNS {name}"),
            Method::Own(_) => "the application's own".to_owned(),
        }
    }
}

/// The application's own way to find the other nodes: an API, a file, a registry.
///
/// # Examples
///
/// ```
/// use std::{error::Error, net::SocketAddr};
///
/// use exosphere::{Discover, Discovery, Node};
///
/// /// Addresses in a file, one on each line.
/// struct File(&'static str);
///
/// impl Discover for File {
///     async fn addresses(&self) -> Result<Vec<SocketAddr>, Box<dyn Error + Send + Sync>> {
///         let lines = std::fs::read_to_string(self.0)?;
///         Ok(lines.lines().map(str::parse).collect::<Result<_, _>>()?)
///     }
/// }
///
/// let builder = Node::builder("chat").discover(Discovery::own(File("/etc/chat/nodes")));
/// # drop(builder);
/// ```
pub trait Discover: Send + Sync + 'static {
    /// Returns the addresses at which there may be nodes now. The node's own address may be among them, and
    /// so may addresses without a node. Only the first 64 are dialed.
    ///
    /// # Errors
    ///
    /// Any error. The node logs a warning, at most once a minute, and asks again.
    ///
    /// # Cancel safety
    ///
    /// The future is dropped if it is not ready after five seconds, or when the node ends.
    fn addresses(
        &self,
    ) -> impl Future<Output = Result<Vec<SocketAddr>, Box<dyn Error + Send + Sync>>> + Send;
}

/// The future that a [`Discover`] returns.
pub(crate) type DiscoveryFuture =
    Pin<Box<dyn Future<Output = Result<Vec<SocketAddr>, Box<dyn Error + Send + Sync>>> + Send>>;

/// A type-erased [`Discover`]. A panic in it becomes an error.
pub(crate) trait DynDiscover: Send + Sync {
    fn addresses(self: Arc<Self>) -> DiscoveryFuture;
}

impl<D: Discover> DynDiscover for D {
    /// Asks the application's discovery for the addresses of peers, and turns a panic in it into an error.
    fn addresses(self: Arc<Self>) -> DiscoveryFuture {
        Box::pin(async move {
            let found = AssertUnwindSafe(async { Discover::addresses(&*self).await });
            found.catch_unwind().await.unwrap_or_else(|panic| {
                Err(format!("the application panicked: {}", message_of(&*panic)).into())
            })
        })
    }
}

impl fmt::Debug for dyn DynDiscover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

/// An address worth dialing.
///
/// It is a hint, and may be wrong, old, repeated or the node's own: the handshake shows who is there.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct DiscoveredAddress {
    /// The node that is said to be there, if that is known.
    pub(crate) node: Option<NodeId>,
    /// The address of the node's QUIC endpoint.
    pub(crate) addr: SocketAddr,
    /// True if the node has just announced itself, and so is reachable now even if earlier dials failed.
    pub(crate) is_announced: bool,
}

/// The handle through which a discovery task reports possible peers and sees the current members. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct DiscoveryHandle {
    pub(super) discoveries: mpsc::Sender<DiscoveredAddress>,
    /// The live members, including this node.
    pub(super) members: watch::Receiver<SmallMap<NodeId, SocketAddr>>,
    pub(super) warnings: Warnings,
    pub(super) join_status: Arc<JoinStatus>,
    pub(super) own_address: Arc<OwnAddress>,
    pub(super) tasks: Tasks,
    /// The simulated network that replaces the system's, if there is one.
    pub(super) network: Option<Arc<dyn Network>>,
}

impl DiscoveryHandle {
    /// Returns the address at which peers reach this node.
    pub(super) fn addr(&self) -> SocketAddr {
        self.own_address.current()
    }

    /// Reports a possible peer at `addr`. If the channel is full, the report is dropped and repeated later.
    pub(super) fn report_address(&self, addr: SocketAddr) {
        let _ =
            self.discoveries.try_send(DiscoveredAddress { node: None, addr, is_announced: false });
    }

    /// Reports that a node has just announced itself.
    pub(super) fn report_announced(&self, node: NodeId, addr: SocketAddr) {
        let _ = self.discoveries.try_send(DiscoveredAddress {
            node: Some(node),
            addr,
            is_announced: true,
        });
    }
}

#[cfg(test)]
impl DiscoveryHandle {
    /// Returns a handle that knows no members, with the other ends of its channels.
    pub(super) fn for_tests()
    -> (Self, mpsc::Receiver<DiscoveredAddress>, watch::Sender<SmallMap<NodeId, SocketAddr>>) {
        let (discoveries, heard) = mpsc::channel(64);
        let members = watch::Sender::default();
        let tasks = Tasks::default();
        let members_seen = members.subscribe();
        let discovery = Self {
            discoveries,
            members: members_seen,
            warnings: Warnings::default(),
            join_status: Arc::default(),
            own_address: Arc::new(OwnAddress::new(([127, 0, 0, 1], 0).into(), None)),
            tasks,
            network: None,
        };
        (discovery, heard, members)
    }

    pub(super) fn at(self, addr: SocketAddr) -> Self {
        Self { own_address: Arc::new(OwnAddress::new(addr, None)), ..self }
    }
}
