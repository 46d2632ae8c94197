//! The address that peers dial, which may differ from the one that the node listens on, and the network
//! interfaces of this machine.

use std::{
    future::poll_fn,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    task::Poll,
    time::Duration,
};

use bytes::Buf;
use if_addrs::{IfAddr, Interface, get_if_addrs};
use tokio::time::timeout;

use super::{
    seeds,
    seeds::{Resolver, Seed},
};
use crate::proto::SmallSet;

/// The address at which peers reach a node, as far as it is known before the node's socket is bound.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct Address {
    /// `None` means the IP address that the socket is bound to. The same holds for the port.
    ip: Option<IpAddr>,
    port: Option<u16>,
}

impl Address {
    /// Returns the address of a node that listens on `bound`, and is configured to advertise `advertised`.
    ///
    /// A node that listens on all addresses and advertises nothing takes the only one that other machines
    /// can reach. If there are several, it takes the one from which it would send to a seed, else to the
    /// multicast group, else the first. Without any, it takes the loopback until its network comes. Returns `None` if
    /// peers cannot dial `advertised`.
    pub(super) async fn find(
        bound: IpAddr,
        advertised: Option<SocketAddr>,
        seeds: &[Seed],
    ) -> Option<Self> {
        match advertised {
            Some(addr) if addr.ip().is_unspecified() => None,
            Some(addr) => {
                let port = Some(addr.port()).filter(|&port| port != 0);
                Some(Self { ip: Some(addr.ip()), port })
            }
            None if !bound.is_unspecified() => Some(Self::default()),
            None => {
                let reachable = reachable(bound.is_ipv4());
                let ip = match *reachable {
                    [only] => only,
                    _ => match source_ip_for_seeds(seeds::system, bound, seeds).await {
                        Some(ip) => ip,
                        // Any port will do: only the route to the group matters.
                        None => source(bound, SocketAddr::new(GROUP.into(), 1))
                            .or_else(|| reachable.first().copied())
                            .unwrap_or_else(|| Ipv4Addr::LOCALHOST.into()),
                    },
                };
                Some(Self { ip: Some(ip), port: None })
            }
        }
    }

    /// Returns the address to advertise. A missing IP address or port is taken from `bound`.
    pub(super) fn of(self, bound: SocketAddr) -> SocketAddr {
        let ip = self.ip.unwrap_or_else(|| bound.ip());
        SocketAddr::new(ip, self.port.unwrap_or_else(|| bound.port()))
    }
}

/// Returns the address from which the machine would send to the first seed that resolves. All seeds are
/// looked up at the same time.
async fn source_ip_for_seeds(resolver: Resolver, bound: IpAddr, seeds: &[Seed]) -> Option<IpAddr> {
    let mut lookups: Vec<_> = seeds.iter().map(|seed| resolver(seed.host().to_owned())).collect();
    let first = poll_fn(|cx| {
        let mut first = None;
        lookups.retain_mut(|lookup| {
            let Poll::Ready(found) = lookup.as_mut().poll(cx) else { return true };
            let towards = |mut addr: SocketAddr| {
                // Any port will do: only the route to the host matters.
                addr.set_port(1);
                source(bound, addr)
            };
            first = first.or_else(|| found.ok()?.into_iter().find_map(towards));
            false
        });
        match first {
            None if !lookups.is_empty() => Poll::Pending,
            known => Poll::Ready(known),
        }
    });
    timeout(LOOKUP_TIMEOUT, first).await.ok().flatten()
}

/// Returns the address from which a socket bound to all addresses would send to `to`. Sends nothing.
pub(super) fn source(bound: IpAddr, to: SocketAddr) -> Option<IpAddr> {
    if bound.is_ipv4() && to.is_ipv6() {
        return None;
    }
    let any: IpAddr = match to {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(to).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified() && !ip.is_loopback())
}

/// Reads an IP address as beacons and gossip encode it: the byte 4 or 6, and then its octets.
pub(super) fn read_ip(bytes: &mut &[u8]) -> Option<IpAddr> {
    match bytes.try_get_u8().ok()? {
        4 => Some(bytes.try_get_u32().ok()?.to_be_bytes().into()),
        6 => Some(bytes.try_get_u128().ok()?.to_be_bytes().into()),
        _ => None,
    }
}

/// Returns whether a node can have this address.
pub(super) fn is_dialable(addr: SocketAddr) -> bool {
    !addr.ip().is_unspecified() && !addr.ip().is_multicast() && addr.port() != 0
}

/// How long a starting node waits for the address of a seed. A resolver takes five seconds until it asks
/// the second name server, and must have time for that.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);

/// A choice of this machine's network interfaces.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Interfaces {
    /// The loopback interface.
    Loopback,
    /// All interfaces that are up, except loopback.
    All,
    /// The interfaces with these names or IPv4 addresses.
    Named(Vec<String>),
}

impl Interfaces {
    /// Returns the current IPv4 addresses of these interfaces, at most [`MAX_INTERFACES`].
    pub(super) fn addrs(&self) -> io::Result<SmallSet<Ipv4Addr>> {
        if *self == Self::Loopback {
            return Ok(SmallSet::from([Ipv4Addr::LOCALHOST]));
        }
        let found = get_if_addrs()?;
        let ours = found.iter().filter(|interface| interface.is_oper_up());
        let addrs = ours.filter_map(|interface| self.addr_of(interface));
        Ok(addrs.take(MAX_INTERFACES).collect())
    }

    /// Returns the IPv4 address of `interface`, or `None` if it has none or is not among the selected interfaces.
    fn addr_of(&self, interface: &Interface) -> Option<Ipv4Addr> {
        let IfAddr::V4(addr) = &interface.addr else { return None };
        let is_selected = match self {
            Self::Loopback => addr.ip.is_loopback(),
            Self::All => !addr.ip.is_loopback(),
            Self::Named(names) => {
                names.iter().any(|name| *name == interface.name || *name == addr.ip.to_string())
            }
        };
        is_selected.then_some(addr.ip)
    }
}

/// Returns this machine's addresses that other machines may reach: IPv4 first, or IPv4 only.
pub(super) fn reachable(must_be_v4: bool) -> Vec<IpAddr> {
    let mut found = get_if_addrs().unwrap_or_default();
    // IPv4 first: some of a machine's IPv6 addresses are temporary.
    found.sort_by_key(|interface| interface.ip().is_ipv6());
    let is_reachable = |interface: &&Interface| {
        let ip = interface.ip();
        let is_usable = match ip {
            IpAddr::V4(ip) => !ip.is_link_local(),
            IpAddr::V6(ip) => !ip.is_unicast_link_local() && !must_be_v4,
        };
        interface.is_oper_up() && !ip.is_loopback() && is_usable
    };
    found.iter().filter(is_reachable).map(Interface::ip).collect()
}

/// How many interfaces are used at most. Systems let a socket join 20 groups.
const MAX_INTERFACES: usize = 16;

/// The multicast group, from the range that is for use within an organization (RFC 2365).
pub(crate) const GROUP: Ipv4Addr = Ipv4Addr::new(239, 192, 57, 1);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    const ANY: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

    fn addr(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    #[tokio::test]
    async fn an_advertised_address_without_a_port_gets_the_bound_port() {
        let find = |told: &str| Address::find(ANY, Some(addr(told)), &[]);
        let bound = addr("0.0.0.0:5701");
        let (whole, ip_only) = (find("192.0.2.1:7").await, find("192.0.2.1:0").await);
        assert_eq!(whole.unwrap().of(bound), addr("192.0.2.1:7"));
        assert_eq!(ip_only.unwrap().of(bound), addr("192.0.2.1:5701"));
        assert_eq!(find("0.0.0.0:7").await, None);
    }

    /// Goal: a seed that is slow to resolve delays no other. The node waits for it only if there is no
    /// other.
    #[tokio::test(start_paused = true)]
    async fn the_first_seed_that_resolves_determines_the_advertised_address() {
        fn names(host: String) -> seeds::Addresses {
            Box::pin(async move {
                let seconds = host.parse().map_err(io::Error::other)?;
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                Ok(vec![([192, 0, 2, 1], 0).into()])
            })
        }
        let took = async |hosts: &[&str]| {
            let (start, seeds) = (clock::now(), hosts.iter().map(|host| host.parse().unwrap()));
            source_ip_for_seeds(names, ANY, &seeds.collect::<Vec<_>>()).await;
            (clock::now() - start).as_secs()
        };
        assert_eq!(took(&["1000", "no-number", "1001"]).await, LOOKUP_TIMEOUT.as_secs());
        assert_eq!(took(&["no-number"]).await, 0);
        // A machine without a route to others has no address to send from.
        let is_connected = source(ANY, ([192, 0, 2, 1], 1).into()).is_some();
        assert_eq!(
            took(&["1000", "5"]).await,
            if is_connected { 5 } else { LOOKUP_TIMEOUT.as_secs() }
        );
    }

    #[tokio::test]
    async fn the_bound_address_is_advertised_unless_it_is_unspecified() {
        let bound = addr("127.0.0.1:5701");
        assert_eq!(Address::find(bound.ip(), None, &[]).await.unwrap().of(bound), bound);
        for any in [ANY, Ipv6Addr::UNSPECIFIED.into()] {
            let seeds = ["127.0.0.1".parse().unwrap()];
            let found = Address::find(any, None, &seeds).await.unwrap();
            let found = found.of(SocketAddr::new(any, 5701));
            assert_eq!(found.ip().is_loopback(), reachable(any.is_ipv4()).is_empty(), "{found}");
            assert!(is_dialable(found) && found.port() == 5701, "{found}");
        }
    }

    #[test]
    fn interfaces_are_found_by_name_and_address() {
        let named = |name: &str| Interfaces::Named(vec![name.to_owned()]).addrs().unwrap();
        let local = SmallSet::from([Ipv4Addr::LOCALHOST]);
        assert_eq!(named("127.0.0.1"), local);
        let lo = get_if_addrs().unwrap();
        let lo = lo.iter().find(|interface| interface.ip() == Ipv4Addr::LOCALHOST).unwrap();
        assert!(named(&lo.name).contains(&Ipv4Addr::LOCALHOST));
        assert_eq!(named("no-such-interface"), SmallSet::new());
        assert!(!Interfaces::All.addrs().unwrap().contains(&Ipv4Addr::LOCALHOST));
        assert_eq!(Interfaces::Loopback.addrs().unwrap(), local);
    }

    #[test]
    fn reachable_addresses_are_never_loopback() {
        assert!(reachable(true).iter().all(|ip| ip.is_ipv4() && !ip.is_loopback()));
        assert!(reachable(false).iter().all(|ip| !ip.is_loopback()));
    }
}
