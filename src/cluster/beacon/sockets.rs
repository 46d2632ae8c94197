//! The two sockets for beacons: one receives what is sent to the group, the other sends beacons and receives
//! the replies.
//!
//! Every node of the machine listens on the same group and port. Each sends from a socket of its own,
//! because a datagram to a single address reaches only one of several sockets.
//!
//! The sockets select interfaces explicitly where possible. Loopback has no multicast route, so the OS would
//! choose another interface, or none. It would also use only one of several interfaces.

use std::{
    future::poll_fn,
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    task::{Context, Poll},
};

use socket2::{Domain, Protocol, SockRef, Socket, Type};
use tokio::net::UdpSocket;
use tracing::debug;

use crate::{
    base::system::udp,
    cluster::{
        address::{GROUP, Interfaces},
        network,
        network::Network,
    },
    proto::SmallSet,
};

/// The two sockets of one node.
#[derive(Debug)]
pub(super) struct Sockets {
    /// Receives what is sent to the group.
    group: Arc<dyn network::Socket>,
    /// Sends this node's beacons, and receives the answers to them.
    own: Arc<dyn network::Socket>,
    /// The same two sockets as OS sockets. `None` on a simulated network.
    system: Option<System>,
}

/// The system's sockets, and the interfaces that they use.
#[derive(Debug)]
struct System {
    interfaces: Interfaces,
    group: Arc<UdpSocket>,
    own: Arc<UdpSocket>,
    /// The addresses of the interfaces that both sockets use.
    joined_interfaces: SmallSet<Ipv4Addr>,
}

impl Sockets {
    /// Opens the two sockets for beacons on these interfaces: `group` receives multicasts, and `own` sends beacons and
    /// receives the answers. If there is a `network`, the sockets are opened on it instead of the system's. Such a
    /// network has only one interface.
    pub(super) fn open(interfaces: Interfaces, network: Option<&dyn Network>) -> io::Result<Self> {
        if let Some(network) = network {
            let any = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 0);
            let group = network.bind(group_address())?;
            let own = network.bind(any)?;
            return Ok(Self { group, own, system: None });
        }
        // Bind the group socket first, so that the OS cannot assign its port to the other socket.
        let group = Arc::new(open_group()?);
        let own = Arc::new(open_own(interfaces == Interfaces::Loopback)?);
        let group_socket = Arc::clone(&group);
        let own_socket = Arc::clone(&own);
        let mut system = System { interfaces, group, own, joined_interfaces: SmallSet::new() };
        system.rescan()?;
        Ok(Self { group: group_socket, own: own_socket, system: Some(system) })
    }

    /// Updates the sockets to use the machine's current interfaces. Returns true if there is a new one.
    pub(super) fn rescan(&mut self) -> io::Result<bool> {
        let Some(system) = &mut self.system else { return Ok(false) };
        let before = system.joined_interfaces.clone();
        system.rescan()?;
        Ok(system.joined_interfaces.iter().any(|addr| !before.contains(addr)))
    }

    /// Returns whether there is an interface to send on.
    pub(super) fn has_interface(&self) -> bool {
        self.system.as_ref().is_none_or(|system| !system.joined_interfaces.is_empty())
    }

    /// Waits for a datagram, and returns it with its sender. A datagram longer than the buffer is cut off.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready loses no datagram.
    pub(super) async fn receive<'a>(
        &self,
        group_buffer: &'a mut [u8],
        own_buffer: &'a mut [u8],
    ) -> io::Result<(&'a [u8], SocketAddr)> {
        tokio::select! {
            received = poll_fn(|cx| self.group.poll_receive(cx, group_buffer)) => {
                received.map(|(bytes, from)| (&group_buffer[..bytes], from))
            }
            received = poll_fn(|cx| self.own.poll_receive(cx, own_buffer)) => {
                received.map(|(bytes, from)| (&own_buffer[..bytes], from))
            }
        }
    }

    /// Sends a datagram to all nodes, from each interface. What the system does not take at once is lost.
    pub(super) fn broadcast(&self, datagram: &[u8]) -> io::Result<()> {
        let Some(system) = &self.system else {
            return self.send_to(datagram, group_address());
        };
        if system.joined_interfaces.is_empty() {
            return Err(io::Error::other("no chosen interface is up and has multicast over IPv4"));
        }
        let mut result = Ok(());
        for addr in &system.joined_interfaces {
            let from_there = SockRef::from(&*system.own).set_multicast_if_v4(addr);
            if let Err(error) = from_there.and_then(|()| self.send_to(datagram, group_address())) {
                result = Err(error);
            }
        }
        result
    }

    /// Sends a datagram to one node.
    pub(super) fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        self.own.send_to(datagram, to)
    }
}

impl System {
    /// Joins the multicast group on each selected interface that is up now, and forgets the interfaces that are gone.
    fn rescan(&mut self) -> io::Result<()> {
        let found = self.interfaces.addrs()?;
        self.joined_interfaces.retain(|addr| found.contains(addr));
        for addr in found {
            match self.group.join_multicast_v4(GROUP, addr) {
                Ok(()) => debug!(%addr, "listening for beacons"),
                // The socket is in the group already. It stays there until the interface disappears.
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
                Err(error) => {
                    debug!(%addr, %error, "cannot receive beacons on this interface");
                    continue;
                }
            }
            self.joined_interfaces.insert(addr);
        }
        Ok(())
    }
}

/// The system's sockets.
impl network::Socket for UdpSocket {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.local_addr()
    }

    fn send_to(&self, datagram: &[u8], to: SocketAddr) -> io::Result<()> {
        // Bypass tokio, which sends only after it has seen the socket become writable.
        SockRef::from(self).send_to(datagram, &to.into()).map(drop)
    }

    fn poll_receive(
        &self,
        cx: &mut Context<'_>,
        buffer: &mut [u8],
    ) -> Poll<io::Result<(usize, SocketAddr)>> {
        udp::poll_receive(self, cx, buffer)
    }
}

fn group_address() -> SocketAddr {
    SocketAddr::new(GROUP.into(), GROUP_PORT)
}

fn open_group() -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    udp::bind_to_group(&socket, GROUP, GROUP_PORT)?;
    into_tokio(socket)
}

/// Opens the socket that sends this node's beacons, on any free port. With `is_local`, they stay on this machine.
fn open_own(is_local: bool) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    // With a TTL of 0 no beacon leaves the machine, and with 1 none leaves the network.
    let (at, ttl) = if is_local { (Ipv4Addr::LOCALHOST, 0) } else { (Ipv4Addr::UNSPECIFIED, 1) };
    socket.bind(&SocketAddr::new(at.into(), 0).into())?;
    socket.set_multicast_loop_v4(true)?;
    socket.set_multicast_ttl_v4(ttl)?;
    into_tokio(socket)
}

fn into_tokio(socket: Socket) -> io::Result<UdpSocket> {
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket.into())
}

const GROUP_PORT: u16 = 54570;
