//! The settings for how a node and its peers find each other, and the ways to write an address.

use std::{
    io,
    net::{SocketAddr, UdpSocket},
    sync::Arc,
    time::Duration,
};

use super::{Builder, StartError};
use crate::cluster::{Backplane, DatagramSocket, Discovery, network::OwnSocket};

/// An IP address and a port: as text such as `0.0.0.0:5701`, or as anything that converts into a
/// [`SocketAddr`], such as `([0, 0, 0, 0], 5701)`.
///
/// `Form` is `String` for text and `SocketAddr` for anything else. The compiler finds it by itself.
pub trait IntoAddress<Form> {
    /// Returns the address.
    ///
    /// # Errors
    ///
    /// Returns the text if it is not an address.
    fn into_address(self) -> Result<SocketAddr, String>;
}

impl<A: Into<SocketAddr>> IntoAddress<SocketAddr> for A {
    fn into_address(self) -> Result<SocketAddr, String> {
        Ok(self.into())
    }
}

impl IntoAddress<String> for &str {
    fn into_address(self) -> Result<SocketAddr, String> {
        self.parse().map_err(|_| self.to_owned())
    }
}

impl IntoAddress<Self> for String {
    fn into_address(self) -> Result<SocketAddr, String> {
        self.as_str().into_address()
    }
}

impl Builder {
    /// Adds a way to find the other nodes. May be called several times, to combine different kinds of discovery.
    ///
    /// Defaults to [`Discovery::loopback`] if peers reach the node at a loopback address, and otherwise to
    /// none. Adding any way replaces the default.
    pub fn discover(mut self, discovery: Discovery) -> Self {
        self.mesh.discoveries.push(discovery);
        self
    }

    /// Adds a peer from which this node learns of the others, as `host` or `host:port`, next to any other
    /// way to [`discover`](Self::discover) them. May be called several times. See [`Discovery::seeds`].
    pub fn seed(mut self, seed: impl Into<String>) -> Self {
        self.mesh.seeds.push(seed.into());
        self
    }

    /// Sets how many nodes the cluster must have, with this one, before this node is first ready. Choose more than
    /// half of your nodes, so that a blocked network cannot give you two clusters. Defaults to 1.
    ///
    /// [`start`](Self::start) does not wait for that. Until then, `/healthz`, clients and backends get 503, and jobs
    /// and maps wait. What your own code publishes stays on this node until it has peers.
    /// The size does not count later, unless the node [keeps its minimum](Self::keep_min_nodes). After a restart it would
    /// wait again, so never scale below this size.
    ///
    /// With the default, a node starts a new cluster after 3 s if discovery works but lists no peers, or within a
    /// minute if it lists one that never answers. If it lists several, the node waits for one of them, unless its store
    /// knows the members. It never becomes ready if a seed or the backplane rejects it.
    ///
    /// A node that has found its cluster copies the state of a peer. Meanwhile, `/healthz` reports how many
    /// operations remain, and new clients wait for up to 2 s. `OPTIONS /` answers like `/healthz`, unless a route of
    /// yours takes it.
    #[doc(alias = "quorum", alias = "min_cluster_size")]
    pub fn min_nodes(mut self, nodes: usize) -> Self {
        self.mesh.min_nodes = nodes;
        self
    }

    /// Sets whether this node goes on while it sees no majority of its cluster. Defaults to false.
    ///
    /// By default, a node that counts at least three members, and sees no majority of them, stops. It fails `/healthz`,
    /// sends its clients elsewhere, drops its jobs, and takes no call, event or write. It takes 2 to 6 s to notice that,
    /// so a job still needs its epoch. It goes on once returning or new nodes make a majority, or the missing ones are
    /// [dismissed](crate::Node::dismiss_member).
    ///
    /// With true, each side of a partition goes on. Each then runs the jobs, and what a side has answered is lost if its
    /// nodes are replaced before it heals. Nodes that find each other only on their own machine always go on.
    #[doc(alias = "minority", alias = "partition")]
    pub fn allow_split_brain(mut self, is_allowed: bool) -> Self {
        self.mesh.allows_split_brain = is_allowed;
        self
    }

    /// Sets whether [`min_nodes`](Self::min_nodes) also holds after the start. Defaults to false.
    ///
    /// While a node sees fewer nodes, it stops as a [minority](Self::allow_split_brain) does, even if the others have
    /// left by a drain. With a minimum of two, neither of two nodes goes on alone.
    pub fn keep_min_nodes(mut self, is_kept: bool) -> Self {
        self.mesh.keeps_min_nodes = is_kept;
        self
    }

    /// Sets after how long the cluster forgets a [missing member](crate::Node::missing_members), for platforms that
    /// scale down by killing nodes. Defaults to never.
    pub fn forget_lost_after(mut self, time: Duration) -> Self {
        self.mesh.forget_lost_after = Some(time);
        self
    }

    /// Sets the address on which this node listens for its peers, such as `0.0.0.0:5701`: one UDP port. Port 0
    /// means any free port.
    ///
    /// Defaults to the first free port of 127.0.0.1 from 5701 on. An address that is not a loopback address
    /// needs a [`security`](Self::security) that all nodes can share.
    pub fn bind<Form>(mut self, addr: impl IntoAddress<Form>) -> Self {
        self.mesh.bind = self.read(addr);
        self
    }

    /// Sets the socket on which this node listens for its peers, instead of an address to
    /// [`bind`](Self::bind): for example one that a supervisor has opened, or with options of your own.
    ///
    /// # Examples
    ///
    /// ```
    /// # fn main() -> std::io::Result<()> {
    /// let socket = std::net::UdpSocket::bind("127.0.0.1:0")?;
    /// socket.set_ttl(1)?; // No router forwards what this node sends.
    /// let builder = exosphere::Node::builder("chat").socket(socket);
    /// # drop(builder);
    /// # Ok(())
    /// # }
    /// ```
    pub fn socket(self, socket: UdpSocket) -> Self {
        self.on(socket.local_addr(), OwnSocket::Udp(Arc::new(socket)))
    }

    /// Sets a custom datagram socket on which this node listens for its peers. A node can thus share the UDP
    /// port of your own QUIC endpoint: route each datagram by its sender's address.
    ///
    /// # Examples
    ///
    /// A socket that counts what the node sends:
    ///
    /// ```no_run
    /// use std::{
    ///     io,
    ///     net::SocketAddr,
    ///     sync::atomic::{AtomicUsize, Ordering},
    ///     task::{Context, Poll, ready},
    /// };
    ///
    /// use exosphere::{DatagramSocket, Node};
    /// use tokio::{io::ReadBuf, net::UdpSocket};
    ///
    /// #[derive(Debug)]
    /// struct Counting {
    ///     socket: UdpSocket,
    ///     sent: AtomicUsize,
    /// }
    ///
    /// impl DatagramSocket for Counting {
    ///     fn local_addr(&self) -> io::Result<SocketAddr> {
    ///         self.socket.local_addr()
    ///     }
    ///
    ///     fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
    ///         self.sent.fetch_add(datagram.len(), Ordering::Relaxed);
    ///         self.socket.try_send_to(datagram, to).map(drop)
    ///     }
    ///
    ///     fn poll_receive(
    ///         &self,
    ///         cx: &mut Context<'_>,
    ///         buffer: &mut [u8],
    ///     ) -> Poll<io::Result<(usize, SocketAddr)>> {
    ///         let mut buffer = ReadBuf::new(buffer);
    ///         let from = ready!(self.socket.poll_recv_from(cx, &mut buffer))?;
    ///         Poll::Ready(Ok((buffer.filled().len(), from)))
    ///     }
    /// }
    ///
    /// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let socket = UdpSocket::bind("127.0.0.1:5701").await?;
    /// let socket = Counting { socket, sent: AtomicUsize::new(0) };
    /// let node = Node::builder("chat").own_socket(socket).start().await?;
    /// # drop(node);
    /// # Ok(())
    /// # }
    /// ```
    pub fn own_socket(self, socket: impl DatagramSocket) -> Self {
        self.on(socket.local_addr(), OwnSocket::Other(Arc::new(socket)))
    }

    /// Sets the application's own socket. If its address `addr` is an error, [`start`](Self::start) returns that.
    fn on(mut self, addr: io::Result<SocketAddr>, socket: OwnSocket) -> Self {
        match addr {
            Ok(addr) => self.mesh.bind = Some(addr),
            Err(source) => {
                let addr = ([0, 0, 0, 0], 0).into();
                self.mistake.get_or_insert(StartError::Bind { addr, source });
            }
        }
        self.mesh.socket = Some(socket);
        self
    }

    /// Sets a broker through which the nodes reach and find each other, instead of UDP: the URL of a NATS or
    /// Redis server, or a [`Backplane`] of your own. This is for platforms where instances cannot reach each
    /// other. All nodes of the cluster need the same broker.
    ///
    /// Such a node opens no UDP socket, and cannot have settings for one, such as [`bind`](Self::bind) or
    /// [`discover`](Self::discover). Nodes are as secure as without a broker, which sees only ciphertext. If
    /// other machines can reach the broker, this needs a [`security`](Self::security) that all nodes share.
    ///
    /// The node starts even if the broker is away, and logs a warning. It connects again by itself. While the broker
    /// is away, each node is alone: its clients go on, and get what they have missed once the broker is back. Nodes
    /// that start during the outage can exceed your licence's node limit. The excess nodes leave when the broker
    /// returns.
    pub fn backplane(mut self, backplane: impl Into<Backplane>) -> Self {
        self.mesh.backplane = Some(backplane.into());
        self
    }

    /// Sets the address at which peers reach this node, if it differs from the address on which the node
    /// listens: for example behind address translation (NAT). Port 0 means the port on which the node
    /// listens.
    ///
    /// Defaults to the address on which the node listens. If that address stands for all addresses of the
    /// machine, as `0.0.0.0` and `[::]` do, the default is the first of these:
    ///
    /// 1. the address from which the machine would send to a seed
    /// 2. the address from which it would send to [`Discovery::multicast`](crate::Discovery::multicast)
    /// 3. the first address that is not a loopback address
    ///
    /// The node corrects that choice by the route to its first peer, and again whenever the address has left the machine.
    pub fn advertise<Form>(mut self, addr: impl IntoAddress<Form>) -> Self {
        self.mesh.advertise = self.read(addr);
        self
    }

    /// Reads an address. If it is invalid, [`start`](Self::start) returns the error.
    fn read<Form>(&mut self, addr: impl IntoAddress<Form>) -> Option<SocketAddr> {
        let read = addr.into_address();
        read.map_err(|address| {
            self.mistake.get_or_insert(StartError::InvalidAddress { address });
        })
        .ok()
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[tokio::test]
    async fn an_address_may_be_text_or_convert_into_a_socket_addr() {
        let bound = |builder: Builder| builder.mesh.bind.unwrap().to_string();
        let builder = || crate::Node::builder("test");
        assert_eq!(bound(builder().bind("0.0.0.0:5701")), "0.0.0.0:5701");
        assert_eq!(bound(builder().bind("[::1]:5701".to_owned())), "[::1]:5701");
        assert_eq!(bound(builder().bind(([127, 0, 0, 1], 0))), "127.0.0.1:0");
        assert_eq!(bound(builder().bind((Ipv4Addr::LOCALHOST, 1))), "127.0.0.1:1");
        let refused = builder().advertise("chat-0:5701").start().await.unwrap_err().to_string();
        assert!(refused.contains("chat-0:5701") && refused.contains("such as"), "{refused}");
    }
}
