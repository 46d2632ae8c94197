//! Clients behind nginx, haproxy and Apache in their default configuration. Each proxy
//! balances requests round-robin over two nodes.
//!
//! Sticky sessions are not needed. nginx forwards no WebSocket upgrade unless it is
//! configured to. A stock client then falls back to another transport by itself.
//!
//! `bash tests/all.sh` installs the proxies if it runs as root.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use crate::support::{
    self, Client, Place, Received, Stream, TIMEOUT, meet, post, publish, serve, spawn, until,
    within,
};
use exosphere::{Node, Pace};
use serde_json::Value;
use tokio::{
    net::TcpStream,
    process::{Child, Command},
    sync::mpsc::{self, UnboundedSender},
};

/// The time limit for a client to find a transport that works.
const FALLBACK: Duration = Duration::from_secs(10);

/// How many messages each transport carries.
const COUNT: usize = 20;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Kind {
    Nginx,
    /// nginx with the three lines that its manual has for WebSockets.
    NginxWithUpgrades,
    /// nginx with the three lines that its manual has for reusing connections.
    NginxWithReuse,
    Haproxy,
    /// Apache with the modules and the compression that Debian enables.
    Apache,
}

const ALL: [Kind; 5] =
    [Kind::Nginx, Kind::NginxWithUpgrades, Kind::NginxWithReuse, Kind::Haproxy, Kind::Apache];

impl Kind {
    fn program(self) -> &'static str {
        match self {
            Self::Nginx | Self::NginxWithReuse | Self::NginxWithUpgrades => "nginx",
            Self::Haproxy => "haproxy",
            Self::Apache => "apache2",
        }
    }

    /// Returns whether browsers can open a WebSocket through the proxy.
    fn passes_on_upgrades(self) -> bool {
        matches!(self, Self::Haproxy | Self::NginxWithUpgrades)
    }

    fn args(self) -> &'static [&'static str] {
        match self {
            Self::Nginx | Self::NginxWithReuse | Self::NginxWithUpgrades => &["-e", "stderr", "-c"],
            Self::Haproxy => &["-db", "-f"],
            // One process. Workers would outlive the test, and keep its output open.
            Self::Apache => &["-X", "-f"],
        }
    }

    /// Returns a minimal configuration: the port, the nodes, and the settings that the proxy requires.
    fn config(self, dir: &str, port: u16, nodes: &[String]) -> String {
        let [a, b] = [&nodes[0], &nodes[1]];
        let servers: String = nodes.iter().map(|node| format!("server {node}; ")).collect();
        let (reuse, more) = match self {
            Self::NginxWithUpgrades => (
                "",
                "proxy_http_version 1.1; proxy_set_header Upgrade $http_upgrade; \
                 proxy_set_header Connection $connection_upgrade;",
            ),
            Self::NginxWithReuse => {
                ("keepalive 16;", "proxy_http_version 1.1; proxy_set_header Connection \"\";")
            }
            _ => ("", ""),
        };
        match self {
            Self::Nginx | Self::NginxWithReuse | Self::NginxWithUpgrades => format!(
                "daemon off; master_process off; pid {dir}/pid; error_log stderr crit;
                 events {{}}
                 http {{
                   access_log off;
                   client_body_temp_path {dir}/body; proxy_temp_path {dir}/proxy;
                   fastcgi_temp_path {dir}/fastcgi; uwsgi_temp_path {dir}/uwsgi;
                   scgi_temp_path {dir}/scgi;
                   map $http_upgrade $connection_upgrade {{ default upgrade; '' close; }}
                   upstream nodes {{ {servers} {reuse} }}
                   server {{
                     listen 127.0.0.1:{port};
                     location / {{
                       proxy_pass http://nodes; proxy_set_header Host $http_host; {more}
                     }}
                   }}
                 }}"
            ),
            Self::Haproxy => format!(
                "defaults\n mode http\n timeout connect 5s\n timeout client 50s\n timeout server 50s\n\
                 frontend clients\n bind 127.0.0.1:{port}\n default_backend nodes\n\
                 backend nodes\n balance roundrobin\n option redispatch 1\n\
                 option httpchk\n server a {a} check\n server b {b} check\n"
            ),
            Self::Apache => {
                let modules = [
                    "mpm_event",
                    "authz_core",
                    "filter",
                    "deflate",
                    "proxy",
                    "proxy_http",
                    "proxy_balancer",
                    "lbmethod_byrequests",
                    "slotmem_shm",
                ];
                let load =
                    |name| format!("LoadModule {name}_module {APACHE_MODULES}/mod_{name}.so\n");
                let modules: String = modules.map(load).concat();
                format!(
                    "ServerRoot {dir}\nServerName localhost\nListen 127.0.0.1:{port}\nPidFile {dir}/pid\n\
                     DefaultRuntimeDir {dir}\nErrorLog /dev/stderr\nLogLevel error\n{modules}\
                     User www-data\nGroup www-data\n\
                     Include /etc/apache2/mods-available/deflate.conf\n\
                     <Proxy balancer://nodes>\nBalancerMember http://{a}\nBalancerMember http://{b}\n</Proxy>\n\
                     ProxyPreserveHost On\nProxyPass / balancer://nodes/\n"
                )
            }
        }
    }
}

/// The directory of Apache's modules on Debian.
const APACHE_MODULES: &str = "/usr/lib/apache2/modules";

/// A proxy, with two nodes behind it.
struct Proxy {
    http: SocketAddr,
    nodes: [Node; 2],
    _place: Place,
    _child: Child,
}

impl Proxy {
    /// Starts a proxy and its nodes.
    async fn start(kind: Kind) -> Self {
        support::require_program(kind.program());
        let place = Place::new("proxies");
        let node = || place.node().route("/chat/{room}", publish).start();
        let nodes = [node().await.unwrap(), node().await.unwrap()];
        meet(nodes.each_ref()).await;
        let behind = nodes.each_ref().map(|node| serve(node).to_string());
        let (http, child) = start(kind, &place, &behind).await;
        Self { http, nodes, _place: place, _child: child }
    }
}

/// Starts a proxy in front of some nodes, and returns its address.
pub(super) async fn start(kind: Kind, place: &Place, nodes: &[String]) -> (SocketAddr, Child) {
    let http = support::reserved_addr();
    let config = place.dir().join("proxy.conf");
    let text = kind.config(place.dir().to_str().unwrap(), http.port(), nodes);
    std::fs::write(&config, text).unwrap();
    let mut command = Command::new(kind.program());
    let child = command.args(kind.args()).arg(&config).kill_on_drop(true).spawn().unwrap();
    support::until("the proxy listens", || std::net::TcpStream::connect(http).is_ok()).await;
    drop(TcpStream::connect(http).await.unwrap());
    (http, child)
}

fn stock(transport: &str, session: &str) -> String {
    format!(
        "/chat/a?X-Atmosphere-tracking-id={session}&X-Atmosphere-Framework=5.0.7\
         &X-Atmosphere-Transport={transport}&X-Atmosphere-TrackMessageSize=true&X-atmo-protocol=true"
    )
}

fn texts(transport: &str) -> BTreeSet<String> {
    (0..COUNT).map(|n| format!("{transport} {n}")).collect()
}

/// Publishes messages one after the other. The proxy sends them to both nodes in turn.
async fn publish_all(http: SocketAddr, transport: &str) {
    for n in 0..COUNT {
        let answer = post(http, "/chat/a", format!("{transport} {n}").as_bytes()).await;
        assert_eq!(answer.status, 200, "{answer:?}");
    }
}

async fn streaming(http: SocketAddr, transport: &str) -> BTreeSet<String> {
    let mut stream = Stream::open(http, &stock(transport, "0"), &[]).await;
    assert_eq!(stream.status, 200);
    if transport == "streaming" {
        assert!(stream.framed().await.unwrap().ends_with("|X|"), "a handshake");
    } else {
        assert!(stream.event().await.unwrap().data.ends_with("|X|"), "a handshake");
    }
    publish_all(http, transport).await;
    let mut heard = BTreeSet::new();
    while heard.len() < COUNT {
        let text = match transport {
            "streaming" => stream.framed().await.unwrap(),
            _ => {
                let data = stream.event().await.unwrap().data;
                data.split_once('|').expect("a length").1.to_owned()
            }
        };
        // The last message for the transport before may reach this node only now.
        heard.extend(Some(text).filter(|text| text.starts_with(transport)));
    }
    heard
}

/// Polls until all messages have come. Each poll reaches another node than the one before.
async fn polling(http: SocketAddr, nodes: &[Node]) -> BTreeSet<String> {
    let transport = "long-polling";
    let mut greeting = Stream::open(http, &stock(transport, "0"), &[]).await;
    let session = greeting.id();
    support::agree_on_owner(nodes, &session).await;
    assert!(greeting.framed().await.unwrap().ends_with("|X|"), "a handshake");
    let mut heard = BTreeSet::new();
    let polls = async {
        while heard.len() < COUNT {
            let mut poll = Stream::open(http, &stock(transport, &session), &[]).await;
            assert_eq!(poll.id(), session);
            while let Some(text) = poll.framed().await {
                // A client that moves gets another handshake.
                if text.starts_with(transport) {
                    heard.insert(text);
                }
            }
        }
    };
    tokio::join!(polls, publish_all(http, transport));
    heard
}

/// Tries every transport, with clients that know nothing but HTTP.
async fn transports_work_through(kind: Kind) {
    let proxy = Proxy::start(kind).await;
    let http = proxy.http;
    for transport in ["sse", "streaming"] {
        let heard = within(TIMEOUT, transport, streaming(http, transport)).await;
        assert_eq!(heard, texts(transport), "{kind:?}");
    }
    let heard = within(TIMEOUT, "long-polling", polling(http, &proxy.nodes)).await;
    assert_eq!(heard, texts("long-polling"), "{kind:?}");
    if !kind.passes_on_upgrades() {
        let refused = Client::try_connect(http, "/chat/a?X-Atmosphere-Transport=websocket").await;
        assert!(refused.is_err(), "the proxy forwards no upgrade");
    } else {
        let mut socket = Client::bare(http, "/chat/a").await;
        publish_all(http, "websocket").await;
        let mut heard = BTreeSet::new();
        while heard.len() < COUNT {
            match socket.next().await {
                Received::Text(text) => {
                    heard.extend(Some(text).filter(|text| text.starts_with("websocket")))
                }
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(heard, texts("websocket"), "{kind:?}");
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn every_transport_works_through_nginx_that_forwards_upgrades() {
    transports_work_through(Kind::NginxWithUpgrades).await;
}

/// The number of clients of each kind while a node drains.
const CLIENTS: usize = 6;

/// The last message, at which every reader ends.
const LAST: &str = "last";

/// Goal: one of two nodes leaves under load, and no client behind a proxy notices. Each post is handled, no
/// event stream is given up, and every reader gets every message.
///
/// Method: clients post numbers one after the other, and others read them. The requests of each client go to
/// both nodes. One node drains and ends meanwhile, and the clients post some more numbers after that.
async fn a_node_leaves_behind(kind: Kind) {
    let proxy = Proxy::start(kind).await;
    let http = proxy.http;
    let (tell, mut hears) = mpsc::unbounded_channel();
    let mut readers = Vec::new();
    for _ in 0..CLIENTS {
        readers.push(spawn(read_events(http, tell.clone())));
        readers.push(spawn(read_polls(http, tell.clone())));
    }
    let over = Arc::new(AtomicBool::new(false));
    let posts = Arc::new(AtomicUsize::new(0));
    let post_on = |id| spawn(post_on(http, id, over.clone(), posts.clone()));
    let posters: Vec<_> = (0..CLIENTS).map(post_on).collect();
    for _ in 0..readers.len() {
        within(TIMEOUT, "every reader gets a message", hears.recv()).await.unwrap();
    }
    within(TIMEOUT, "the node leaves", proxy.nodes[0].drain(Pace::default())).await;
    let before = posts.load(Ordering::Relaxed);
    until("more numbers are posted", || posts.load(Ordering::Relaxed) >= before + 100).await;
    over.store(true, Ordering::Relaxed);
    let mut posted = Vec::new();
    for poster in posters {
        posted.push(within(TIMEOUT, "a client stops posting", poster).await.unwrap());
    }
    println!("{kind:?}: posted {posted:?}");
    assert_eq!(post(http, "/chat/a", LAST.as_bytes()).await.status, 200);
    for reader in readers {
        let heard = within(TIMEOUT, "a reader gets the last", reader).await.unwrap();
        for (id, &count) in posted.iter().enumerate() {
            let of_one = heard.iter().filter_map(|text| text.strip_prefix(&format!("{id}:")));
            let numbers: BTreeSet<usize> = of_one.map(|number| number.parse().unwrap()).collect();
            let first = *numbers.first().expect("a reader hears every poster");
            assert!(numbers.iter().copied().eq(first..count), "{kind:?}: {id}: {numbers:?}");
        }
    }
}

/// Posts numbers until `over` is set, and returns how many. Also counts them in `posts`.
async fn post_on(
    http: SocketAddr,
    id: usize,
    over: Arc<AtomicBool>,
    posts: Arc<AtomicUsize>,
) -> usize {
    let mut count = 0;
    while !over.load(Ordering::Relaxed) {
        let answer = post(http, "/chat/a", format!("{id}:{count}").as_bytes()).await;
        assert_eq!(answer.status, 200, "{id}:{count}: {answer:?}");
        count += 1;
        posts.fetch_add(1, Ordering::Relaxed);
    }
    count
}

/// Behaves like an `EventSource`: reconnects whenever a stream ends, and gives up at any status except
/// 200. Returns the messages.
async fn read_events(http: SocketAddr, tell: UnboundedSender<()>) -> Vec<String> {
    let (mut heard, mut id) = (Vec::new(), None);
    loop {
        let last = id.iter().map(|id| format!("Last-Event-ID: {id}"));
        let headers: Vec<_> =
            ["Accept: text/event-stream".to_owned()].into_iter().chain(last).collect();
        let headers: Vec<_> = headers.iter().map(String::as_str).collect();
        let mut stream = Stream::open(http, "/chat/a", &headers).await;
        assert_eq!(stream.status, 200, "an `EventSource` would give up");
        while let Some(event) = stream.event().await {
            id = event.id.or(id);
            if heard.is_empty() {
                tell.send(()).unwrap();
            }
            if event.data == LAST {
                return heard;
            }
            heard.push(event.data);
        }
        tokio::time::sleep(Duration::from_secs(1)).await; // The node has asked for this delay.
    }
}

/// Polls, each time with the ETag of the previous response. Returns the messages.
async fn read_polls(http: SocketAddr, tell: UnboundedSender<()>) -> Vec<String> {
    let (mut heard, mut tag) = (Vec::new(), None);
    loop {
        let known: Vec<_> = tag.iter().map(|tag| format!("If-None-Match: {tag}")).collect();
        let known: Vec<_> = known.iter().map(String::as_str).collect();
        let poll = "/chat/a?X-Atmosphere-Transport=long-polling&X-Atmosphere-TrackMessageSize=true";
        let mut poll = Stream::open(http, poll, &known).await;
        if poll.status == 503 {
            tokio::time::sleep(Duration::from_millis(50)).await;
            continue;
        }
        assert!([200, 204].contains(&poll.status), "{}", poll.status);
        tag = poll.header("etag").map(str::to_owned).or(tag);
        while let Some(text) = if poll.status == 200 { poll.framed().await } else { None } {
            if heard.is_empty() {
                tell.send(()).unwrap();
            }
            if text == LAST {
                return heard;
            }
            heard.push(text);
        }
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn clients_lose_nothing_when_a_node_behind_nginx_leaves() {
    a_node_leaves_behind(Kind::Nginx).await;
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn every_transport_except_websockets_works_through_default_nginx() {
        transports_work_through(Kind::Nginx).await;
    }

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn every_transport_works_through_haproxy() {
        transports_work_through(Kind::Haproxy).await;
    }

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn every_transport_except_websockets_works_through_apache() {
        transports_work_through(Kind::Apache).await;
    }

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn every_transport_except_websockets_works_through_nginx_that_reuses_connections() {
        transports_work_through(Kind::NginxWithReuse).await;
    }

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn clients_lose_nothing_when_a_node_behind_nginx_with_reused_connections_leaves() {
        a_node_leaves_behind(Kind::NginxWithReuse).await;
    }

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn clients_lose_nothing_when_a_node_behind_haproxy_leaves() {
        a_node_leaves_behind(Kind::Haproxy).await;
    }

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn clients_lose_nothing_when_a_node_behind_apache_leaves() {
        a_node_leaves_behind(Kind::Apache).await;
    }

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn stock_clients_fall_back_to_a_transport_that_works() {
        for kind in ALL {
            let proxy = Proxy::start(kind).await;
            for (generation, transport, fallback) in [
                ("5", "websocket", "long-polling"),
                ("5", "websocket", "sse"),
                ("5", "streaming", "long-polling"),
                ("3", "websocket", "long-polling"),
                ("2", "websocket", "long-polling"),
            ] {
                let url = format!("http://{}/chat/{generation}-{transport}-{fallback}", proxy.http);
                let args =
                    ["drivers/atmosphere/fallback.mjs", generation, &url, transport, fallback];
                let output = support::node_js(&args).output().await.unwrap();
                let why = String::from_utf8_lossy(&output.stderr);
                assert!(output.status.success(), "{kind:?}, {args:?}: {why}");
                let told: Value = serde_json::from_slice(&output.stdout).unwrap();
                let opened = Duration::from_millis(told["opened"].as_u64().unwrap());
                println!("{kind:?}: {generation} over {transport} or {fallback} after {opened:?}");
                assert!(opened < FALLBACK, "{kind:?}, {args:?}: {opened:?}");
            }
        }
    }

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn exosphere_js_falls_back_to_a_transport_that_works_and_loses_nothing() {
        for kind in ALL {
            let proxy = Proxy::start(kind).await;
            let best = if kind.passes_on_upgrades() { "websocket" } else { "sse" };
            for (transport, only) in
                [(best, &[][..]), ("long-polling", &["--only", "long-polling"])]
            {
                let url = format!("http://{}/chat/script-{transport}", proxy.http);
                let args = [&["drivers/script/behind-a-proxy.mjs", &url, transport], only].concat();
                let output = support::node_js(&args).output().await.unwrap();
                let why = String::from_utf8_lossy(&output.stderr);
                assert!(output.status.success(), "{kind:?}, {args:?}: {why}");
                let told: Value = serde_json::from_slice(&output.stdout).unwrap();
                let opened = Duration::from_millis(told["opened"].as_u64().unwrap());
                println!("{kind:?}: {transport} after {opened:?}");
                assert!(opened < FALLBACK, "{kind:?}, {args:?}: {opened:?}");
            }
        }
    }

    /// Goal: pages with our script continue when a node behind a proxy leaves, and lose nothing.
    ///
    /// Method: two scripts push and listen over each transport, so that some are on the node that leaves.
    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn exosphere_js_loses_nothing_when_a_node_behind_a_proxy_leaves() {
        for kind in [Kind::NginxWithReuse, Kind::Haproxy, Kind::Apache] {
            let proxy = Proxy::start(kind).await;
            let best = if kind.passes_on_upgrades() { "websocket" } else { "sse" };
            let transports = [best, best, "sse", "sse", "long-polling", "long-polling"];
            let mut scripts = Vec::new();
            for (number, transport) in transports.into_iter().enumerate() {
                let url = format!("http://{}/chat/{number}", proxy.http);
                let more = ["--only", transport, "--messages", "2000"];
                let mut script = support::node_js(
                    &[&["drivers/script/behind-a-proxy.mjs", &url, transport], &more[..]].concat(),
                );
                scripts.push(spawn(async move { script.output().await.unwrap() }));
            }
            // A finished script counts as begun, because a fast one may be done before a slow one has begun.
            let has_begun = |number: usize| {
                let topic = proxy.nodes[1].topic(&format!("/chat/{number}")).unwrap();
                !topic.members().is_empty() || scripts[number].is_finished()
            };
            until("all have begun", || (0..transports.len()).all(has_begun)).await;
            within(TIMEOUT, "the node leaves", proxy.nodes[0].drain(Pace::default())).await;
            for (script, transport) in scripts.into_iter().zip(transports) {
                let output = script.await.unwrap();
                let why = String::from_utf8_lossy(&output.stderr);
                assert!(output.status.success(), "{kind:?}, {transport}: {why}");
            }
        }
    }
}
