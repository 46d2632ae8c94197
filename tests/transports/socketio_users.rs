//! Socket.IO clients that sign in with `auth: { token }`, and the answers to their keyed events.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use exosphere::{
    Access, Close, CloseCode, HandlerError, History, Node, Pace, Principal, Refusal,
    bytes::Bytes,
    http::{Response, header, request::Parts},
    live::App,
    socketio::{self, Connected, Event, Namespace, Socket, SocketIo, Visitor},
};
use serde_json::{Value, json};

use super::socketio::run;
use crate::support::{self, Client, Place, get, post, sees, serve, until};

/// How long a token that begins with `brief-` lasts.
const BRIEF: Duration = Duration::from_secs(2);

/// Believes the token `ana` or `brief-ana`. Refuses the token `wrong`, and a request without a token.
#[expect(clippy::disallowed_methods, reason = "a token expires by the real clock")]
async fn authenticate(request: Parts) -> Result<Option<Principal>, Response<Bytes>> {
    let value = request.headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
    let token = value.and_then(|value| value.strip_prefix("Bearer "));
    let Some(token) = token.filter(|token| *token != "wrong") else {
        return Err(Response::builder().status(401).body(Bytes::new()).unwrap());
    };
    let user = match token.strip_prefix("brief-") {
        Some(name) => Principal::new(name).unwrap().until(SystemTime::now() + BRIEF),
        None => Principal::new(token).unwrap(),
    };
    let is_staff = user.as_str() == "ana";
    Ok(Some(user.with_claims(&is_staff).unwrap()))
}

async fn only_staff(access: Access) -> Result<(), Refusal> {
    if access.claims()? { Ok(()) } else { Err(Refusal::new("staff only")) }
}

async fn not_mallory(visitor: Visitor) -> Result<(), socketio::Refusal> {
    let is_banned = visitor.principal().is_some_and(|user| user.as_str() == "mallory");
    if is_banned { Err(socketio::Refusal::new("banned")) } else { Ok(()) }
}

/// The function of the manual.
async fn read_inbox(socket: Socket, connected: Connected) -> Result<(), HandlerError> {
    let session = socket.session();
    let Some(principal) = session.principal() else { return Ok(()) };
    let user = session.cluster().user(principal);
    if !connected.recovered() {
        socket.join_topic(user.topic().name().as_str()).await?;
        for earlier in user.topic().history(None, 50).messages {
            socket.emit("message", earlier.message.as_text()).await?;
        }
    }
    Ok(())
}

/// The items that the handlers of all nodes have received.
type Orders = Arc<Mutex<Vec<String>>>;

async fn order(orders: Orders, socket: Socket, event: Event) -> Result<(), HandlerError> {
    let (item, _key): (String, String) = event.parse()?;
    orders.lock().unwrap().push(item.clone());
    match &*item {
        "large" => event.acknowledge("x".repeat(300_000))?,
        "huge" => event.acknowledge("x".repeat(2_000_000))?,
        "silent" => {}
        _ => event.acknowledge(format!("did {item}"))?,
    }
    socket.emit("ordered", item).await?;
    Ok(())
}

/// Acknowledges with the client's user, and whether it may join the room `/staff`.
async fn who(socket: Socket, event: Event) -> Result<(), HandlerError> {
    let user = socket.session().principal().map(ToString::to_string);
    Ok(event.acknowledge((user, socket.join("/staff").await.is_ok()))?)
}

struct Shop {
    place: Place,
    orders: Orders,
    nodes: Vec<Node>,
    addresses: Vec<SocketAddr>,
}

impl Shop {
    async fn start(name: &str) -> Self {
        let place = Place::new(name);
        let mut shop =
            Self { place, orders: Orders::default(), nodes: Vec::new(), addresses: Vec::new() };
        shop.add_node().await;
        shop.add_node().await;
        sees(&shop.nodes[0], 2).await;
        sees(&shop.nodes[1], 2).await;
        shop
    }

    async fn add_node(&mut self) {
        let orders = Arc::clone(&self.orders);
        let order = move |socket, event| order(Arc::clone(&orders), socket, event);
        let root = Namespace::new().authorize(not_mallory).on_connect(read_inbox).on("who", who);
        let root = root.on("unkeyed", order.clone()).on_keyed("order", order);
        let io = SocketIo::new().recovery(true).auth_token(true);
        let builder = self.place.node().socket_io(io.ns("/", root).ns("/staff", Namespace::new()));
        let builder = builder.authenticate(authenticate).authorize("/staff", only_staff);
        let inbox = History { messages: 100, ..History::default() };
        let node = builder.mount(App::new().inbox(inbox)).start().await.unwrap();
        self.addresses.push(serve(&node));
        self.nodes.push(node);
    }

    fn orders(&self) -> Vec<String> {
        self.orders.lock().unwrap().clone()
    }
}

/// A connection of Engine.IO.
enum Line {
    Socket(Box<Client>),
    /// The requests of this one go to the nodes in turn.
    Polled {
        path: String,
        nodes: Vec<SocketAddr>,
        packets: Vec<String>,
    },
}

impl Line {
    async fn socket(http: SocketAddr) -> Self {
        let mut client = Client::bare(http, "/socket.io/?EIO=4&transport=websocket").await;
        client.text().await;
        Self::Socket(Box::new(client))
    }

    async fn polled(nodes: &[SocketAddr]) -> Self {
        let path = "/socket.io/?EIO=4&transport=polling";
        let greeting: Value = serde_json::from_str(&get(nodes[0], path).await.body[1..]).unwrap();
        let path = format!("{path}&sid={}", greeting["sid"].as_str().unwrap());
        Self::Polled { path, nodes: nodes.to_vec(), packets: Vec::new() }
    }

    async fn upgrade(&mut self, http: SocketAddr) {
        let Self::Polled { path, .. } = self else { panic!("it does not poll") };
        let mut client = Client::bare(http, &path.replace("polling", "websocket")).await;
        client.send("2probe").await;
        assert_eq!(client.text().await, "3probe");
        client.send("5").await;
        *self = Self::Socket(Box::new(client));
    }

    async fn send(&mut self, packet: &str) {
        match self {
            Self::Socket(client) => client.send(packet).await,
            Self::Polled { path, nodes, .. } => {
                nodes.rotate_left(1);
                assert_eq!(post(nodes[0], path, packet.as_bytes()).await.body, "ok");
            }
        }
    }

    /// Returns the next packet, or the body of a refused poll.
    async fn next(&mut self) -> String {
        match self {
            Self::Socket(client) => client.text().await,
            Self::Polled { path, nodes, packets } => {
                if packets.is_empty() {
                    nodes.rotate_left(1);
                    let body = get(nodes[0], path).await.body;
                    *packets = body.rsplit('\x1e').map(str::to_owned).collect();
                }
                packets.pop().unwrap()
            }
        }
    }

    /// Returns the JSON of the next packet, which must begin with `start`.
    async fn expect(&mut self, start: &str) -> Value {
        let packet = self.next().await;
        let json = packet.strip_prefix(start).unwrap_or_else(|| panic!("unexpected {packet}"));
        serde_json::from_str(json).unwrap()
    }

    /// Connects to the namespace `/`, and returns the node's greeting.
    async fn connect(&mut self, auth: Value) -> Value {
        self.send(&format!("40{auth}")).await;
        self.expect("40").await
    }

    async fn who(&mut self) -> Value {
        self.send(r#"421["who"]"#).await;
        self.expect("431").await
    }

    /// Sends a keyed event, and returns the arguments of its acknowledgement.
    async fn order(&mut self, item: &str) -> Value {
        self.send(&format!("421{}", json!(["order", item, item]))).await;
        loop {
            if let Some(json) = self.next().await.strip_prefix("431") {
                return serde_json::from_str(json).unwrap();
            }
        }
    }

    /// Waits for the event with this argument, and returns its offset.
    async fn offset_after(&mut self, argument: &str) -> Value {
        loop {
            let event = self.expect("42").await;
            if event[1] == argument {
                return event[2].clone();
            }
        }
    }
}

#[tokio::test]
async fn the_user_of_a_token_reaches_guards_handlers_and_presence() {
    let shop = Shop::start("token-guards").await;
    for mut line in [Line::socket(shop.addresses[0]).await, Line::polled(&shop.addresses).await] {
        for (connect, refusal) in [
            ("40", "401 Unauthorized"),
            (r#"40{"token":"wrong"}"#, "401 Unauthorized"),
            (r#"40{"token":"mallory"}"#, "banned"),
        ] {
            line.send(connect).await;
            assert_eq!(line.expect("44").await["message"], refusal);
        }
        line.send(r#"40/staff,{"token":"bob"}"#).await;
        assert_eq!(line.expect("44/staff,").await["message"], "staff only");
        line.connect(json!({ "token": "bob" })).await;
        assert_eq!(line.who().await, json!(["bob", false]));
    }

    let mut line = Line::polled(&shop.addresses).await;
    line.connect(json!({ "token": "ana" })).await;
    assert_eq!(line.who().await, json!(["ana", true]));
    line.upgrade(shop.addresses[1]).await;
    assert_eq!(line.who().await, json!(["ana", true]), "also after a move to another node");
    let presence = shop.nodes[0].topic("/staff").unwrap().presence();
    until("ana is present", || presence.has(&"ana".parse().unwrap())).await;
}

#[tokio::test]
async fn only_its_user_recovers_a_session_and_reads_its_inbox() {
    let shop = Shop::start("token-inbox").await;
    let ana = shop.nodes[0].cluster().user("ana");
    ana.send("before").await.unwrap();
    let mut first = Line::socket(shop.addresses[0]).await;
    let pid = first.connect(json!({ "token": "ana" })).await["pid"].clone();
    assert_eq!(first.expect("42").await[1], "before");
    ana.send("live").await.unwrap();
    let offset = first.offset_after("live").await;
    drop(first);
    ana.send("while away").await.unwrap();

    let auth = |token| json!({ "token": token, "pid": pid, "offset": offset });
    let mut thief = Line::socket(shop.addresses[1]).await;
    assert_ne!(thief.connect(auth("bob")).await["pid"], pid);
    assert_eq!(thief.who().await[0], "bob");
    let mut second = Line::socket(shop.addresses[1]).await;
    assert_eq!(second.connect(auth("ana")).await["pid"], pid);
    assert_eq!(second.expect("42").await[1], "while away");
}

#[tokio::test]
async fn a_sign_out_or_a_removal_disconnects_the_user_of_a_token() {
    let shop = Shop::start("token-sign-out").await;
    let ana: Principal = "ana".parse().unwrap();
    for is_removal in [false, true] {
        let mut lines =
            [Line::socket(shop.addresses[0]).await, Line::polled(&shop.addresses).await];
        for line in &mut lines {
            line.connect(json!({ "token": "ana" })).await;
        }
        let close = Close::new(CloseCode::Forbidden, "signed out");
        if is_removal {
            shop.nodes[1].topic("/socket.io").unwrap().remove_person(&ana, close).await.unwrap();
        } else {
            shop.nodes[1].cluster().close_sessions(&ana, close).await.unwrap();
        }
        let [socket, polled] = &mut lines;
        assert_eq!(socket.next().await, "41");
        polled.send(r#"42["unkeyed","late","key"]"#).await;
        assert_eq!(polled.next().await, "41");
    }
    for node in &shop.nodes {
        node.shutdown().await;
    }
    assert_eq!(shop.orders(), [""; 0]);
}

#[tokio::test]
#[ignore = "full tier: slow"]
async fn a_connection_ends_when_its_token_expires() {
    let shop = Shop::start("token-expiry").await;
    let auth = || json!({ "token": "brief-ana" });
    let mut polled = Line::polled(&shop.addresses).await;
    polled.connect(auth()).await;
    let mut sockets = Vec::new();
    for upgraded_at in [Some(0), Some(1), None] {
        let mut line = match upgraded_at {
            Some(_) => Line::polled(&shop.addresses).await,
            None => Line::socket(shop.addresses[0]).await,
        };
        line.connect(auth()).await;
        if let Some(node) = upgraded_at {
            line.upgrade(shop.addresses[node]).await;
        }
        sockets.push(line);
    }
    for line in sockets {
        let Line::Socket(client) = line else { unreachable!() };
        assert_eq!(client.closed().await, 1001);
    }
    polled.send(r#"42["unkeyed","late","key"]"#).await;
    assert!(polled.next().await.contains("Session ID unknown"));
    for node in &shop.nodes {
        node.shutdown().await;
    }
    assert_eq!(shop.orders(), [""; 0], "a post after the expiry is not handled");
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_stock_client_renews_its_token_and_misses_nothing() {
    let shop = Shop::start("token-stock").await;
    let urls: Vec<_> = shop.addresses.iter().map(|http| format!("http://{http}")).collect();
    let ana = shop.nodes[0].cluster().user("ana");
    let notify = async {
        for number in 0..u64::MAX {
            ana.send(format!("{number}")).await.unwrap();
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let driver = ["drivers/socketio/tokens.mjs", &urls[0], &urls[1]];
    tokio::select! {
        () = run(&driver) => {}
        () = notify => {}
    }
}

/// Goal: the answer outlasts other keyed events, an offset behind it, and the nodes that had it first.
#[tokio::test]
async fn a_retry_gets_the_original_answer_on_every_node_whatever_its_offset() {
    let mut shop = Shop::start("answers").await;
    let mut line = Line::socket(shop.addresses[0]).await;
    let pid = line.connect(json!({ "token": "ana" })).await["pid"].clone();
    assert_eq!(line.order("tea").await, json!(["did tea"]));
    assert_eq!(line.order("silent").await, json!([]));
    assert_eq!(line.order("jam").await, json!(["did jam"]));
    shop.nodes[0].cluster().user("ana").send("later").await.unwrap();
    let offset = line.offset_after("later").await;
    assert_eq!(line.order("tea").await, json!(["did tea"]));

    for next in [1, 2] {
        if next == 2 {
            shop.add_node().await; // It gets the answers with a snapshot.
            sees(&shop.nodes[2], 2).await;
        }
        drop(line);
        line = Line::socket(shop.addresses[next]).await;
        let auth = json!({ "token": "ana", "pid": pid, "offset": offset });
        assert_eq!(line.connect(auth).await["pid"], pid);
        shop.nodes[next - 1].drain(Pace::Grace(Duration::ZERO)).await;
        shop.nodes[next - 1].shutdown().await;
        assert_eq!(line.order("tea").await, json!(["did tea"]));
        assert_eq!(line.order("silent").await, json!([]));
    }
    assert_eq!(shop.orders(), ["tea", "silent", "jam"]);
}

#[tokio::test]
async fn a_client_is_told_if_the_answer_to_its_event_is_lost() {
    let shop = Shop::start("lost-answers").await;
    let mut line = Line::socket(shop.addresses[0]).await;
    line.connect(json!({ "token": "ana" })).await;
    line.order("tea").await;
    let large = line.order("large").await;
    assert_eq!(line.order("large").await, large, "the newest answer is kept whatever its size");
    assert_eq!(line.order("tea").await[0]["error"], "answer_lost");
    assert_eq!(line.order("huge").await[0]["error"], "answer_lost");
    assert_eq!(shop.orders(), ["tea", "large", "huge"]);
}

#[tokio::test]
async fn a_malformed_packet_is_logged_with_its_user_and_without_its_payload() {
    let log = support::Log::default();
    let _log = tracing::subscriber::set_default(log.clone());
    let shop = Shop::start("malformed").await;
    // Other tests of this process share the limit of one such line a second.
    let logged = async {
        while !log.has("violated the protocol") {
            let mut line = Line::socket(shop.addresses[0]).await;
            line.connect(json!({ "token": "bob" })).await;
            line.send(r#"421["who",{"latitude":NaN}]"#).await;
            let Line::Socket(client) = line else { panic!("it is no WebSocket") };
            assert_eq!(client.closed().await, 1002);
        }
    };
    tokio::time::timeout(support::TIMEOUT, logged).await.unwrap();
    assert!(log.line_with("violated the protocol").contains(r#"user="bob""#));
    assert!(!log.has("latitude"));
}
