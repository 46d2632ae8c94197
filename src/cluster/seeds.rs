//! Repeated lookups of seeds, whose addresses change as nodes come and go, and of the application's
//! discovery.
//!
//! Each source has a task of its own, so a slow one delays no other.
//!
//! Users write a seed as `host`, `host:port`, `[v6]` or `[v6]:port`.
//!
//! A *seed* is a configured host at which a node looks for peers. The *join status* tracks whether this node has found
//! its cluster.

use std::{
    error::Error,
    fmt, io,
    net::{Ipv6Addr, SocketAddr, UdpSocket},
    ops::RangeInclusive,
    pin::Pin,
    str::FromStr,
    sync::Arc,
    time::{Duration, Instant},
};

use tokio::{
    net::lookup_host,
    time::{sleep_until, timeout},
};
use tracing::{debug_span, info};

use super::discovery::{DiscoveryHandle, DynDiscover};

use crate::{
    base::{clock, text_encoding::is_blank},
    hub::{FailedLookup, Incident},
};

/// A source of addresses, which the node looks up.
#[derive(Clone)]
pub(crate) enum Source {
    Seed(Seed),
    /// A name that has the addresses of the nodes that run now.
    Dns(Seed),
    Own(Arc<dyn DynDiscover>),
}

/// The addresses of a name, each with port 0.
pub(super) type Addresses = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

/// A function that looks up a name: [`system`], unless a test provides names.
pub(super) type Resolver = fn(String) -> Addresses;

/// Starts to look up each of the sources, until the node ends.
///
/// A node that is alone or misses a peer repeats the lookups often. Any other node repeats them rarely, in case the
/// cluster is split.
pub(super) fn start(resolver: Resolver, sources: Vec<Source>, discovery: &DiscoveryHandle) {
    for (number, source) in sources.into_iter().enumerate() {
        discovery
            .tasks
            .spawn(debug_span!("seed", %source), run(number, source, resolver, discovery.clone()));
    }
}

/// Looks up a name with the system's resolver.
pub(super) fn system(host: String) -> Addresses {
    Box::pin(async move { Ok(lookup_host((&*host, 0)).await?.collect()) })
}

/// Repeats the lookup of one source until the node ends. `number` identifies the source in the join status.
///
/// Lookups become more frequent while the node lacks peers.
async fn run(number: usize, source: Source, resolver: Resolver, discovery: DiscoveryHandle) {
    let tasks = discovery.tasks.clone();
    let mut members = discovery.members.clone();
    let mut schedule = LookupSchedule::new(clock::now());
    let mut nodes = 1;
    loop {
        tokio::select! {
            biased;
            () = tasks.cancelled() => return,
            changed = members.changed() => match changed {
                Ok(()) => {
                    let before = std::mem::replace(&mut nodes, members.borrow_and_update().len());
                    let has_gained_peers = nodes > before;
                    schedule.handle_peers(has_gained_peers, clock::now());
                }
                Err(_) => return,
            },
            () = sleep_until(schedule.next_lookup_at.into()) => {
                let succeeded = tasks.until_cancelled(try_look_up(number, &source, resolver, &discovery)).await;
                let has_all_peers = succeeded == Some(true)
                    && nodes > 1
                    && !discovery.join_status.reachability().lacks_nodes();
                schedule.handle_peers(has_all_peers, clock::now());
                schedule.handle_looked_up(clock::now());
            }
        }
    }
}

/// Looks up the addresses of one discovery source, and reports them for dialing. Also tells the join status which peers
/// to expect, leaving out this node itself. `number` identifies the source there. Returns false if the lookup fails.
async fn try_look_up(
    number: usize,
    source: &Source,
    resolver: Resolver,
    discovery: &DiscoveryHandle,
) -> bool {
    let mut peers = match source.peers(resolver, discovery).await {
        Ok(peers) => peers,
        Err(error) => {
            let failure =
                discovery.join_status.reachability().handle_lookup_failed(number, clock::now());
            match failure {
                FailedLookup::First => {
                    info!(%source, %error, "cannot look up other nodes; trying again")
                }
                FailedLookup::Expected => {}
                FailedLookup::Lasting => discovery.warnings.note(Incident::Lookup, source, error),
            }
            return false;
        }
    };
    let now = clock::now();
    let addrs = peers.concat();
    discovery.join_status.handle_looked_up(now);
    for addr in &addrs {
        if !is_own_address(*addr, discovery) {
            discovery.join_status.handle_named(now);
            continue;
        }
        peers.retain(|peer| !peer.contains(addr));
        if let Source::Seed(_) = source {
            discovery.join_status.handle_own_seed(now);
        }
    }
    // A name may list each node twice, with IPv4 and with IPv6.
    let is_usable = |addr: &SocketAddr| addr.is_ipv4() == discovery.addr().is_ipv4();
    if addrs.iter().any(is_usable) {
        peers.retain(|peer| peer.iter().any(is_usable));
    }
    discovery.join_status.reachability().handle_named(number, peers, now);
    for addr in addrs {
        discovery.report_address(addr);
    }
    true
}

/// Returns whether an address is this node's. Its host may have several, such as one of IPv4 and one of IPv6.
fn is_own_address(addr: SocketAddr, discovery: &DiscoveryHandle) -> bool {
    let is_of_this_host = || discovery.network.is_none() && UdpSocket::bind((addr.ip(), 0)).is_ok();
    addr == discovery.addr() || addr.port() == discovery.addr().port() && is_of_this_host()
}

impl Source {
    /// Returns the peers that the source names now, each with the addresses at which it may be.
    ///
    /// All addresses of a seed count as one peer, whereas each address of a DNS name is a peer of its own.
    async fn peers(
        &self,
        resolver: Resolver,
        discovery: &DiscoveryHandle,
    ) -> Result<Vec<Vec<SocketAddr>>, Box<dyn Error + Send + Sync>> {
        let (seed, ports) = match self {
            Self::Seed(seed) => (seed, seed.ports()),
            Self::Dns(name) => (name, name.clone().or_first_port().ports()),
            Self::Own(own) => {
                let found = timeout(OWN_TIMEOUT, Arc::clone(own).addresses()).await??;
                return Ok(found.into_iter().take(MAX_ADDRS).map(|addr| vec![addr]).collect());
            }
        };
        let hosts = timeout(RESOLVER_TIMEOUT, resolver(seed.host().to_owned())).await??;
        // Nodes with the same settings listen on the same port.
        let own_port = Some(discovery.addr().port())
            .filter(|port| *port != 0 && seed.port.is_none() && !ports.contains(port));
        let peers = hosts.into_iter().take(MAX_ADDRS).map(|host| {
            let at = |port| {
                let mut addr = host;
                addr.set_port(port);
                addr
            };
            ports.clone().chain(own_port.filter(|_| !host.ip().is_loopback())).map(at).collect()
        });
        let mut peers: Vec<Vec<_>> = peers.collect();
        peers.sort(); // Name servers shuffle their answers.
        Ok(if matches!(self, Self::Seed(_)) && peers.len() > 1 {
            vec![peers.concat()]
        } else {
            peers
        })
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Seed(seed) | Self::Dns(seed) => seed.fmt(f),
            Self::Own(_) => f.write_str("the application's own discovery"),
        }
    }
}

/// Decides how often a source is looked up.
#[derive(Debug)]
struct LookupSchedule {
    next_lookup_at: Instant,
    /// Since when the node has been alone, or has missed a peer.
    lacks_peers_since: Option<Instant>,
}

impl LookupSchedule {
    fn new(now: Instant) -> Self {
        Self { next_lookup_at: now, lacks_peers_since: Some(now) }
    }

    fn handle_looked_up(&mut self, now: Instant) {
        self.next_lookup_at = now + self.pause(now);
    }

    /// Records whether the node has all its peers now. When it starts to lack some, brings the next lookup forward.
    fn handle_peers(&mut self, has_all_peers: bool, now: Instant) {
        match (has_all_peers, self.lacks_peers_since) {
            (true, _) => self.lacks_peers_since = None,
            (false, Some(_)) => {}
            (false, None) => {
                self.lacks_peers_since = Some(now);
                self.next_lookup_at = self.next_lookup_at.min(now + self.pause(now));
            }
        }
    }

    fn pause(&self, now: Instant) -> Duration {
        match self.lacks_peers_since {
            None => WITH_PEERS,
            Some(since) if now.duration_since(since) < EAGER_FOR => EAGER,
            Some(_) => ALONE,
        }
    }
}

/// A host that may run one or several nodes, now or later.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Seed {
    host: String,
    port: Option<u16>,
}

impl Seed {
    /// Returns the name or the address of the host.
    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    /// Returns this seed with the first port that nodes use, unless it has a port.
    pub(crate) fn or_first_port(mut self) -> Self {
        self.port.get_or_insert(FIRST_PORT);
        self
    }

    /// Returns the ports to dial: the seed's own, or the first three that nodes use.
    pub(crate) fn ports(&self) -> RangeInclusive<u16> {
        match self.port {
            Some(port) => port..=port,
            None => FIRST_PORT..=FIRST_PORT + 2,
        }
    }
}

impl fmt::Display for Seed {
    /// Writes `host` or `host:port`, with an IPv6 address in brackets.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]", self.host)?
        } else {
            f.write_str(&self.host)?
        }
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

impl FromStr for Seed {
    type Err = InvalidSeed;

    /// Reads a seed. White space around it is ignored, since a variable that is filled from a file ends with
    /// a line end.
    fn from_str(text: &str) -> Result<Self, InvalidSeed> {
        let text = text.trim_matches(is_blank);
        let invalid = |why| InvalidSeed { seed: text.chars().take(MAX_HOST).collect(), why };
        let (host, port) = match text.strip_prefix('[') {
            Some(rest) => {
                let (host, port) =
                    rest.split_once(']').ok_or_else(|| invalid("a `]` is missing"))?;
                host.parse::<Ipv6Addr>()
                    .map_err(|_| invalid("there is no IPv6 address in the brackets"))?;
                (host, port)
            }
            None => {
                let (host, port) = text.split_at(text.find(':').unwrap_or(text.len()));
                let v6 = text.parse::<Ipv6Addr>().is_ok();
                let fits = (1..=MAX_HOST).contains(&host.len());
                match host.bytes().all(|byte| byte.is_ascii_graphic() && !b"/@?#".contains(&byte)) {
                    _ if v6 => return Err(invalid("an IPv6 address must be in brackets")),
                    true if fits => (host, port),
                    _ => return Err(invalid("the host is neither a name nor an address")),
                }
            }
        };
        let port = match port.strip_prefix(':') {
            None if port.is_empty() => None,
            Some(port) => match port.parse() {
                Ok(number) if number != 0 && !port.starts_with('+') => Some(number),
                _ => return Err(invalid("the port is not one of 1 to 65535")),
            },
            None => return Err(invalid("only a port can follow the `]`")),
        };
        Ok(Self { host: host.to_owned(), port })
    }
}

/// The reason why a text is not a seed. The node was not started, and trying again does not help.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("`{seed}` is not `host`, `host:port` or `[address]:port`: {why}")]
pub(crate) struct InvalidSeed {
    seed: String,
    why: &'static str,
}

/// The pause between lookups of a node that has just become alone.
const EAGER: Duration = Duration::from_secs(1);

/// How long a node without peers keeps the short `EAGER` interval between lookups.
const EAGER_FOR: Duration = Duration::from_secs(10);

/// The pause between lookups once a node has had no peer for longer than `EAGER_FOR`.
const ALONE: Duration = Duration::from_secs(10);

/// The pause between lookups of a node that has peers.
const WITH_PEERS: Duration = Duration::from_secs(60);

/// How long the lookup of a name may take. Resolvers ask each of up to three name servers twice, and wait for
/// five seconds each time. They may do so for several names, if the system has a list of domains to search.
const RESOLVER_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the application's own discovery may take.
const OWN_TIMEOUT: Duration = Duration::from_secs(5);

/// How many addresses of one source are used at most. Gossip finds the other nodes.
const MAX_ADDRS: usize = 64;

/// The length limit of a host's name.
const MAX_HOST: usize = 253;

/// The port that a node tries first, and the first one of a seed without a port.
pub(crate) const FIRST_PORT: u16 = 5701;

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use tokio::sync::mpsc;

    use super::*;
    use crate::cluster::{Discover, DiscoveredAddress};

    fn seed(text: &str) -> Source {
        Source::Seed(text.parse().unwrap())
    }

    async fn next(heard: &mut mpsc::Receiver<DiscoveredAddress>) -> String {
        let discovered = timeout(Duration::from_secs(10), heard.recv()).await;
        discovered.expect("a sighting within ten seconds").expect("the task runs").addr.to_string()
    }

    /// A fake resolver. Only the last name server knows `slow`, and answers at the second attempt.
    fn names(host: String) -> Addresses {
        Box::pin(async move {
            match &*host {
                "slow" => {
                    tokio::time::sleep(Duration::from_secs(30)).await;
                    Ok(vec![([127, 0, 0, 7], 0).into()])
                }
                host => {
                    let ip = host.parse::<IpAddr>().map_err(io::Error::other)?;
                    Ok(vec![SocketAddr::new(ip, 0)])
                }
            }
        })
    }

    /// Goal: a name is found even if only a resolver's last attempt succeeds, and no other seed waits for it.
    #[tokio::test(start_paused = true)]
    async fn a_name_server_that_is_down_delays_only_its_seed() {
        let (discovery, mut heard, _members) = DiscoveryHandle::for_tests();
        let began = clock::now();
        start(names, vec![seed("slow:7"), seed("127.0.0.9:7")], &discovery);
        let mut discovered = async || heard.recv().await.expect("the tasks run").addr.to_string();
        assert_eq!(discovered().await, "127.0.0.9:7");
        assert_eq!(clock::now(), began, "the other seed does not wait");
        while discovered().await != "127.0.0.7:7" {}
        assert!(clock::now() - began < RESOLVER_TIMEOUT);
    }

    #[tokio::test]
    async fn the_system_resolver_finds_host_names() {
        let found = system("localhost".to_owned()).await.unwrap();
        assert!(!found.is_empty() && found.iter().all(|addr| addr.ip().is_loopback()), "{found:?}");
        assert_eq!(system("::1".to_owned()).await.unwrap(), ["[::1]:0".parse().unwrap()]);
    }

    #[tokio::test]
    async fn a_seed_is_reported_repeatedly_with_its_own_port_or_the_default_ports() {
        for (text, addrs) in [
            ("127.0.0.9:7", &["127.0.0.9:7"][..]),
            ("[::1]:8", &["[::1]:8"]),
            ("127.0.0.8", &["127.0.0.8:5701", "127.0.0.8:5702", "127.0.0.8:5703"]),
        ] {
            let (discovery, mut heard, _members) = DiscoveryHandle::for_tests();
            start(names, vec![seed("no-such-host"), seed(text)], &discovery);
            for addr in addrs.repeat(2) {
                assert_eq!(next(&mut heard).await, addr);
            }
            discovery.tasks.shutdown(Duration::from_secs(1)).await;
        }
    }

    /// Goal: the addresses that an application finds are reported, even after a failed attempt.
    #[tokio::test]
    async fn the_applications_own_discovery_is_called_again_and_again() {
        struct Own(std::sync::atomic::AtomicU16);
        impl Discover for Own {
            async fn addresses(&self) -> Result<Vec<SocketAddr>, Box<dyn Error + Send + Sync>> {
                match self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed) {
                    1 => Err("just now it cannot be asked".into()),
                    asked => Ok(vec![([127, 0, 0, 1], asked + 1).into(); 2]),
                }
            }
        }
        let (discovery, mut heard, _members) = DiscoveryHandle::for_tests();
        start(names, vec![Source::Own(Arc::new(Own(0.into())))], &discovery);
        for addr in ["127.0.0.1:1", "127.0.0.1:1", "127.0.0.1:3", "127.0.0.1:3"] {
            assert_eq!(next(&mut heard).await, addr);
        }
    }

    #[test]
    fn lookups_slow_down_while_a_node_stays_alone() {
        let start = clock::now();
        let mut schedule = LookupSchedule::new(start);
        let mut at = Vec::new();
        for _ in 0..13 {
            let next_lookup_at = schedule.next_lookup_at;
            at.push((next_lookup_at - start).as_secs());
            schedule.handle_looked_up(next_lookup_at);
        }
        assert_eq!(at, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 20, 30]);
    }

    #[test]
    fn lookups_are_rare_until_a_node_loses_its_peers() {
        let start = clock::now();
        let mut schedule = LookupSchedule::new(start);
        schedule.handle_peers(true, start);
        schedule.handle_looked_up(start);
        assert_eq!(schedule.next_lookup_at, start + WITH_PEERS);
        let lost = start + Duration::from_secs(30);
        schedule.handle_peers(false, lost);
        assert_eq!(schedule.next_lookup_at, lost + EAGER);
        schedule.handle_peers(false, lost + EAGER);
        assert_eq!(schedule.next_lookup_at, lost + EAGER);
    }

    fn parse(text: &str) -> Result<Seed, InvalidSeed> {
        text.parse()
    }

    #[test]
    fn a_seed_may_have_a_port() {
        for (text, host, ports) in [
            ("chat-0.internal:7946", "chat-0.internal", 7946..=7946),
            ("chat-0.internal", "chat-0.internal", 5701..=5703),
            ("10.0.0.1:1", "10.0.0.1", 1..=1),
            ("10.0.0.1", "10.0.0.1", 5701..=5703),
            ("[::1]:65535", "::1", 65535..=65535),
            ("[2001:db8::7]", "2001:db8::7", 5701..=5703),
        ] {
            let seed = parse(text).unwrap();
            assert_eq!((seed.host(), seed.ports()), (host, ports.clone()), "{text}");
            assert_eq!(seed.to_string(), text);
            assert_eq!(seed.or_first_port().ports(), *ports.start()..=*ports.start());
        }
    }

    #[test]
    fn white_space_around_a_seed_does_not_matter() {
        for text in
            ["chat-0.internal:7946\n", " chat-0.internal:7946\r\n", "\u{feff}chat-0.internal:7946"]
        {
            assert_eq!(parse(text), parse("chat-0.internal:7946"), "{text:?}");
        }
    }

    #[test]
    fn an_invalid_seed_is_refused_with_the_reason() {
        for (text, why) in [
            ("", "neither a name"),
            (":5701", "neither a name"),
            ("a b", "neither a name"),
            ("http://host:80", "the port"),
            ("host/path", "neither a name"),
            ("host:", "the port"),
            ("host:0", "the port"),
            ("host:+1", "the port"),
            ("host:65536", "the port"),
            ("::1", "in brackets"),
            ("[::1", "missing"),
            ("[host]:1", "no IPv6"),
            ("[::1]x", "follow"),
            (&"x".repeat(300), "neither a name"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
