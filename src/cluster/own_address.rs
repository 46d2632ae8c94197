//! [`OwnAddress`]: the address of a running node, which follows the machine's network if the node has chosen it.
//!
//! A node may start before its network, and then takes a container bridge's address or none. So it chooses again when it
//! greets a peer on another machine, until the route to one has confirmed the choice. It also does when that address has
//! left the machine.
//!
//! Gossip tells nodes apart by a *name*, which is their address when they met their first peer. The name never changes
//! after that, because peers would take the node for an impostor.

use std::net::{IpAddr, SocketAddr};

use parking_lot::Mutex;

use super::address::{reachable, source};

/// The address and the name of this node.
#[derive(Debug)]
pub(crate) struct OwnAddress {
    /// The unspecified address that the node is bound to. `None` if its address is given.
    automatic: Option<IpAddr>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    current: SocketAddr,
    name: SocketAddr,
    is_confirmed: bool,
    /// True once a peer knows the name.
    is_name_fixed: bool,
}

/// A new address of this node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Move {
    /// It is the node's name too.
    Renamed(SocketAddr),
    /// The node keeps its name.
    Moved(SocketAddr),
}

impl OwnAddress {
    pub(super) fn new(addr: SocketAddr, automatic: Option<IpAddr>) -> Self {
        let state = State { current: addr, name: addr, is_confirmed: false, is_name_fixed: false };
        Self { automatic, state: Mutex::new(state) }
    }

    /// Chooses the address again if that is due, because the node is about to greet the node at `peer`.
    pub(super) fn handle_peer(&self, mut peer: SocketAddr) -> Option<Move> {
        let bound = self.automatic?;
        peer.set_ip(peer.ip().to_canonical());
        let own = reachable(bound.is_ipv4());
        let route = source(bound, peer).filter(|ip| own.contains(ip) && !own.contains(&peer.ip()));
        self.state.lock().handle_route(route?, &own)
    }

    /// Keeps the name that a peer has just learned. Returns false if the node has another one by now.
    pub(super) fn try_fix_name(&self, name: SocketAddr) -> bool {
        let mut state = self.state.lock();
        state.is_name_fixed |= state.name == name;
        state.name == name
    }

    /// Returns the address at which peers reach this node.
    pub(super) fn current(&self) -> SocketAddr {
        self.state.lock().current
    }

    pub(super) fn name(&self) -> SocketAddr {
        self.state.lock().name
    }
}

impl State {
    /// Handles the address `route` from which this machine sends to a peer. `own` are all its addresses.
    fn handle_route(&mut self, route: IpAddr, own: &[IpAddr]) -> Option<Move> {
        let was_confirmed = std::mem::replace(&mut self.is_confirmed, true);
        let ip = self.current.ip();
        // A peer that comes by the other version of IP says nothing about this address.
        let may_stay = was_confirmed || ip == route || ip.is_ipv4() != route.is_ipv4();
        if may_stay && own.contains(&ip) {
            return None;
        }
        self.current.set_ip(route);
        if self.is_name_fixed {
            return Some(Move::Moved(self.current));
        }
        self.name = self.current;
        Some(Move::Renamed(self.current))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const BRIDGE: IpAddr = IpAddr::V4(Ipv4Addr::new(172, 17, 0, 1));
    const FIRST: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
    const SECOND: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));

    fn at(ip: IpAddr) -> SocketAddr {
        SocketAddr::new(ip, 5701)
    }

    #[test]
    fn the_first_peer_corrects_the_name_and_later_ones_only_an_address_that_is_gone() {
        let address = OwnAddress::new(at(BRIDGE), None);
        let route = |route, own: &[_]| address.state.lock().handle_route(route, own);
        assert_eq!(route(FIRST, &[BRIDGE, FIRST]), Some(Move::Renamed(at(FIRST))));
        assert!(!address.try_fix_name(at(BRIDGE)), "a greeting that began before is void");
        assert!(address.try_fix_name(at(FIRST)));

        assert_eq!(route(SECOND, &[BRIDGE, FIRST, SECOND]), None);
        assert_eq!(route(SECOND, &[BRIDGE, SECOND]), Some(Move::Moved(at(SECOND))));
        assert_eq!((address.name(), address.current()), (at(FIRST), at(SECOND)));
    }
}
