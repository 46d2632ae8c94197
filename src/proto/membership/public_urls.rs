//! Decides which URLs of nodes a client learns, and which pages of other nodes may connect.
//!
//! A URL that the application has set is public. A loopback URL is only for a client that has dialed this node's own
//! loopback port: behind a proxy it would be an internal address, and mean the client's machine.
//!
//! *Page ports* are the loopback ports whose pages may connect. *Page origins* are the origins of the other public
//! URLs. Both are kept after their node is gone, because a page may outlive it.

use std::{
    collections::VecDeque,
    net::{IpAddr, SocketAddr},
};

use crate::proto::{
    Announcement, Member, MemberState, Roster, SmallSet, wire::postman::ClusterView,
};

/// The most URLs that a client learns. Each node lists those that follow it, so all are used.
const MAX_URLS: usize = 16;

/// The most loopback ports that are remembered. Beyond that, only pages of live nodes may connect.
const MAX_PAGE_PORTS: usize = 128;

/// The most page origins: more than gossip knows members. At the limit, the oldest is forgotten.
const MAX_PAGE_ORIGINS: usize = 1_024;

/// Where clients reach the nodes of a cluster.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct PublicUrls {
    /// The number of nodes, or 0 before the first roster.
    cluster_size: usize,
    cluster_id: Option<String>,
    /// True if all nodes are on this machine, whatever their addresses say: they share a broker on the loopback.
    is_one_machine: bool,
    /// The URLs of the active nodes. This node's are last.
    urls: Vec<String>,
    own_ports: SmallSet<u16>,
    page_ports: SmallSet<u16>,
    page_origins: VecDeque<String>,
}

/// Where a client is.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ClientLocation {
    /// Anywhere, or behind a proxy.
    Remote,
    /// On this machine, which it calls by a loopback address.
    Loopback,
    /// On this machine, which it calls `localhost`. Its cookies belong to that name.
    Localhost,
}

impl ClientLocation {
    pub(crate) const ALL: [Self; 3] = [Self::Remote, Self::Loopback, Self::Localhost];
}

impl PublicUrls {
    pub(crate) fn of_cluster(id: String, is_one_machine: bool) -> Self {
        Self { cluster_id: Some(id), is_one_machine, ..Self::default() }
    }

    /// Rebuilds the list of URLs from the active members, and adds the loopback ports that they announce.
    ///
    /// The list begins with the member after this node and ends with this node, so each node offers another order. A
    /// member's local URL and page ports count only if it runs on the same machine.
    ///
    /// A node that `may_stop` as a minority keeps the URLs of the lost members in front, because its clients need them.
    pub(crate) fn handle_roster(&mut self, roster: &Roster, may_stop: bool) {
        let members = roster.members();
        let Some(own_index) = members.iter().position(|member| member.this) else { return };
        let own_addr = members[own_index].addr;
        self.cluster_size = members.len();
        let mut lost = std::mem::take(&mut self.urls);
        for member in members[own_index + 1..].iter().chain(&members[..=own_index]) {
            let announced = member.announcement();
            let is_same_machine = self.is_one_machine || share_a_machine(member.addr, own_addr);
            let local_url = announced.local_url.as_ref().filter(|_| is_same_machine);
            if member.state() == MemberState::Active {
                self.urls.extend(announced.url.as_ref().or(local_url).cloned());
            }
            if member.this {
                let urls = announced.url.iter().chain(local_url);
                self.own_ports.extend(urls.filter_map(|url| loopback_port(url)));
            }
            self.handle_announcement(member.addr, announced, own_addr);
        }
        lost.retain(|url| may_stop && !self.urls.contains(url));
        self.urls.splice(..0, lost.into_iter().take(MAX_URLS));
    }

    /// Adds the page origin and the page ports that the node at `addr` has announced. That node may be gone.
    pub(crate) fn handle_announcement(
        &mut self,
        addr: SocketAddr,
        announced: &Announcement,
        own_addr: SocketAddr,
    ) {
        if let Some(url) = announced.url.as_deref().filter(|url| loopback_port(url).is_none()) {
            let origin = origin_of(url);
            if !self.is_public_origin(&origin) {
                self.page_origins.push_front(origin);
                self.page_origins.truncate(MAX_PAGE_ORIGINS);
            }
        }
        let is_same_machine = self.is_one_machine || share_a_machine(addr, own_addr);
        let local_url = announced.local_url.as_ref().filter(|_| is_same_machine);
        let ports = announced.url.iter().chain(local_url).filter_map(|url| loopback_port(url));
        for port in ports.chain(announced.page_ports.iter().copied().filter(|_| is_same_machine)) {
            if self.page_ports.len() < MAX_PAGE_PORTS {
                self.page_ports.insert(port);
            }
        }
    }

    /// Notes that this node listens on a loopback port. Its first client may come before the next roster.
    pub(crate) fn handle_listener(&mut self, port: u16) {
        self.own_ports.insert(port);
    }

    /// Returns whether a client that shows no sign of a proxy is remote or on this machine. `dialed` is the host and
    /// port that it has used. It is on this machine if that is one of this node's loopback ports, and the result then
    /// says whether it used the name `localhost` or an address.
    pub(crate) fn location(&self, dialed: &str) -> ClientLocation {
        if !loopback_port(dialed).is_some_and(|port| self.own_ports.contains(&port)) {
            ClientLocation::Remote
        } else if dialed.starts_with("localhost") {
            ClientLocation::Localhost
        } else {
            ClientLocation::Loopback
        }
    }

    /// Returns the cluster's size and the URLs that a client at `location` may learn, or `None` before the first
    /// roster.
    ///
    /// Remote clients get no loopback URLs. A client that has dialed `localhost` gets them with that name.
    pub(crate) fn view(&self, location: ClientLocation) -> Option<ClusterView> {
        let urls = self.urls.iter().filter_map(|url| match location {
            _ if loopback_port(url).is_none() => Some(url.clone()),
            ClientLocation::Remote => None,
            ClientLocation::Loopback => Some(url.clone()),
            ClientLocation::Localhost => {
                Some(url.replace("/127.0.0.1:", "/localhost:").replace("[::1]", "localhost"))
            }
        });
        (self.cluster_size > 0).then(|| ClusterView {
            size: self.cluster_size,
            urls: urls.take(MAX_URLS).collect(),
            id: self.cluster_id.clone(),
        })
    }

    /// Returns the URLs that clients on any machine learn.
    pub(crate) fn remote(&self) -> impl Iterator<Item = &str> {
        self.urls.iter().map(String::as_str).filter(|url| loopback_port(url).is_none())
    }

    /// Returns whether this is the origin of a member's public URL. That member may be dead.
    pub(crate) fn is_public_origin(&self, origin: &str) -> bool {
        self.page_origins.iter().any(|known| known == origin)
    }

    /// Returns whether a node on this machine has served a page of this origin. That node may be dead.
    pub(crate) fn is_page_of_peer(&self, origin: &str) -> bool {
        loopback_port(origin).is_some_and(|port| {
            self.page_ports.contains(&port)
                || self.urls.iter().any(|url| loopback_port(url) == Some(port))
        })
    }

    /// Returns whether the URL of a new node is probably about to arrive. That is so if `roster` has more members than
    /// the last one, this node has a URL, and some member has none yet.
    pub(crate) fn awaits_url(&self, roster: &Roster) -> bool {
        let has_url =
            |member: &Member| member.url().is_some() || member.announcement().local_url.is_some();
        let members = roster.members();
        members.len() > self.cluster_size
            && members.iter().any(|member| member.this && has_url(member))
            && !members.iter().all(has_url)
    }

    /// Returns the ports that nodes which start later must learn.
    pub(crate) fn page_ports(&self) -> Vec<u16> {
        self.page_ports.iter().copied().collect()
    }
}

fn share_a_machine(one: SocketAddr, other: SocketAddr) -> bool {
    let [one, other] = [one, other].map(|addr| addr.ip().to_canonical());
    one == other || one.is_loopback() && other.is_loopback()
}

/// Returns a URL without a path as browsers write it in `Origin`.
fn origin_of(url: &str) -> String {
    let default_port = if url.starts_with("https:") { ":443" } else { ":80" };
    url.strip_suffix(default_port).unwrap_or(url).to_ascii_lowercase()
}

/// Returns the port of a URL without a path, or of a host with a port, if the host is the loopback.
fn loopback_port(url: &str) -> Option<u16> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
    let default_port = if scheme == "https" { "443" } else { "80" };
    let (host, port) =
        rest.rsplit_once(':').filter(|_| !rest.ends_with(']')).unwrap_or((rest, default_port));
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    let is_loopback =
        host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback() || ip.is_unspecified());
    port.parse().ok().filter(|_| is_loopback)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;

    fn member(number: u8, machine: u8, change: impl FnOnce(&mut Announcement)) -> Member {
        let local_url = Some(format!("http://127.0.0.1:800{number}"));
        let mut announced = Announcement { local_url, ..Announcement::default() };
        change(&mut announced);
        let addr = ([10, 0, 0, machine], u16::from(number)).into();
        Member::new(NodeId::from_bits(number.into()), addr, Some(announced.into()))
    }

    fn beside(others: impl IntoIterator<Item = Member>) -> PublicUrls {
        let mut urls = PublicUrls::default();
        urls.handle_roster(&Roster::new(member(1, 1, |_| {}), others), false);
        urls
    }

    #[test]
    fn only_a_client_that_has_dialed_this_node_learns_loopback_urls() {
        let urls = beside([
            member(2, 1, |_| {}),
            member(3, 1, |announced| announced.state = MemberState::Draining),
            member(4, 2, |_| {}),
            member(5, 2, |announced| announced.url = Some("https://e.example".into())),
        ]);
        let seen = |dialed| urls.view(urls.location(dialed)).unwrap().urls.join(" ");
        assert_eq!(
            seen("127.0.0.1:8001"),
            "http://127.0.0.1:8002 https://e.example http://127.0.0.1:8001"
        );
        assert_eq!(
            seen("localhost:8001"),
            "http://localhost:8002 https://e.example http://localhost:8001"
        );
        for proxy in ["localhost", "127.0.0.1:5173", "a.example:8001", "localhost.example:8001", ""]
        {
            assert_eq!(seen(proxy), "https://e.example");
        }
    }

    #[test]
    fn nodes_that_share_a_local_broker_are_on_one_machine_whatever_their_addresses() {
        let mut urls = PublicUrls::of_cluster("id".into(), true);
        urls.handle_roster(&Roster::new(member(1, 1, |_| {}), [member(2, 2, |_| {})]), false);
        let seen = urls.view(urls.location("127.0.0.1:8001")).unwrap().urls;
        assert_eq!(seen, ["http://127.0.0.1:8002", "http://127.0.0.1:8001"]);
    }

    #[test]
    fn a_node_that_may_stop_still_names_the_members_that_it_has_lost() {
        let mut urls = beside([member(2, 1, |_| {}), member(3, 1, |_| {})]);
        let mut seen_alone = |may_stop| {
            urls.handle_roster(&Roster::new(member(1, 1, |_| {}), []), may_stop);
            urls.view(ClientLocation::Loopback).unwrap().urls.join(" ")
        };
        assert_eq!(
            seen_alone(true),
            "http://127.0.0.1:8002 http://127.0.0.1:8003 http://127.0.0.1:8001"
        );
        assert_eq!(seen_alone(false), "http://127.0.0.1:8001");
    }

    #[test]
    fn a_page_outlives_its_node_also_on_nodes_that_start_later() {
        let mut urls = beside([member(2, 1, |_| {}), member(3, 2, |_| {})]);
        urls.handle_roster(&Roster::new(member(1, 1, |_| {}), []), false);
        let later = beside([member(4, 1, |announced| announced.page_ports = urls.page_ports())]);
        assert!(later.is_page_of_peer("http://localhost:8002"));
        for stranger in ["http://localhost:8003", "http://a.example:8002", "null"] {
            assert!(!later.is_page_of_peer(stranger));
        }
    }
}
