//! Every guard, crossed with every way to read or write a topic.
//!
//! Ana may enter the room, and Eve may not. A resident says a secret there all the time. In each cell of the table,
//! Ana must hear the secret and be heard, and Eve must hear nothing and leave no trace.

mod link;
mod returns;

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use exosphere::{
    Access, Builder, Close, CloseCode, Handler, HandlerError, History, Message, Node, Principal,
    Refusal, Rooms, Session, TopicName, Transport, WebSocket, WebSocketHandler,
    socketio::{self, Event, Namespace, Socket, SocketIo, Visitor},
};
use http::{Request, Response, StatusCode, request::Parts};
use serde_json::json;

use self::link::{Link, Site};
use crate::{
    grpc::{Call, Said, serve_grpc},
    support::{Client, Place, TIMEOUT, get, meet, post, request, serve, spawn, until, within},
};

const ROOM: &str = "/room/a";
const BARE: &str = "/room/of/sockets";
const ATMOSPHERE: &str = "/room/of/atmosphere";

/// Where clients connect that use the room as a channel. Everybody is let in.
const LIVE: &str = "/live";

/// The key of a push that is a question.
const QUESTION: &str = "ask:00000000000000ab.1";

/// What every refusal within a connection says.
const NO: &str = "Unauthorized";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Guard {
    Authorize,
    PathInAuthenticate,
    Ready,
    Namespace,
    Rooms,
}

#[derive(Clone, Copy, Debug)]
enum Way {
    Connect(Transport),
    PostWithoutSession,
    GrpcWithoutSession,
    /// With the id of one of Ana's sessions.
    Resume,
    /// With the user's own session, which began while everybody was let in.
    ResumeAfterRevocation,
    History,
    Presence,
    Fleeting,
    Question,
    AtmosphereRooms,
    BareWebSocket,
    SocketIoRoom,
    Channel,
    /// A push to the channel, by a client that has not subscribed.
    ChannelPush {
        is_fleeting: bool,
    },
    ChannelPostWithoutSession,
    /// Another spelling of the room's path.
    Spelled(&'static str, Transport),
    /// A path that other software might take for the room's. It names nothing.
    Misspelled(&'static str, Transport),
}

impl Way {
    fn all() -> Vec<Self> {
        use Transport::{EventStream, Grpc, SocketIoWebSocket, WebSocket};
        let mut ways = Vec::from(Transport::ALL.map(Self::Connect));
        ways.extend([Self::PostWithoutSession, Self::GrpcWithoutSession]);
        ways.extend([Self::Resume, Self::ResumeAfterRevocation]);
        ways.extend([Self::History, Self::Presence, Self::Fleeting, Self::Question]);
        ways.extend([Self::AtmosphereRooms, Self::BareWebSocket, Self::SocketIoRoom]);
        ways.extend([Self::Channel, Self::ChannelPostWithoutSession]);
        ways.extend([false, true].map(|is_fleeting| Self::ChannelPush { is_fleeting }));
        for transport in [WebSocket, EventStream] {
            ways.extend(
                ["/%72oom/a", "/room/%61", "/room/a/"].map(|it| Self::Spelled(it, transport)),
            );
        }
        for transport in [WebSocket, EventStream, Grpc, SocketIoWebSocket] {
            let paths = ["//room/a", "/room//a", "/room%2Fa", "/x/../room/a", "/./room/a"];
            ways.extend(paths.map(|it| Self::Misspelled(it, transport)));
        }
        ways
    }

    /// Returns whether a guard is meant to cover this way.
    fn concerns(self, guard: Guard, wide: Option<&str>) -> bool {
        match (self, guard) {
            // Only `Builder::authorize` opens a topic as a channel, and only routes handle pushes to one.
            (Self::Channel | Self::ChannelPush { .. } | Self::ChannelPostWithoutSession, _) => {
                guard == Guard::Authorize
                    || wide.is_some() && matches!(guard, Guard::PathInAuthenticate | Guard::Ready)
            }
            // The same opens it as a room.
            (Self::SocketIoRoom, _) => {
                guard == Guard::Authorize || wide.is_some() && guard != Guard::Rooms
            }
            (_, Guard::Authorize | Guard::PathInAuthenticate) => true,
            // These have routes of their own, and the other guards belong to the room's route.
            (Self::AtmosphereRooms | Self::BareWebSocket, _) => false,
            // These two decide once for each session.
            (Self::ResumeAfterRevocation, Guard::Ready | Guard::Rooms) => false,
            // Atmosphere's rooms have their own history and presence, which a join returns.
            (Self::Connect(_) | Self::Resume | Self::Spelled(..), Guard::Rooms) => true,
            (_, guard) => guard != Guard::Rooms,
        }
    }
}

/// Who may enter.
#[derive(Clone, Default)]
struct Door(Arc<AtomicBool>);

impl Door {
    fn lets_in(&self, user: Option<&Principal>) -> bool {
        self.0.load(Ordering::SeqCst) || user.is_some_and(|user| user.as_str() != "eve")
    }

    fn set_open(&self, is_open: bool) {
        self.0.store(is_open, Ordering::SeqCst);
    }
}

/// Publishes each message. With a door, it refuses in `ready`.
struct Chat(Option<Door>);

impl Handler for Chat {
    async fn ready(&self, session: &Session) -> Result<(), Close> {
        if self.0.as_ref().is_some_and(|door| !door.lets_in(session.principal())) {
            return Err(Close::new(CloseCode::Forbidden, NO));
        }
        Ok(session.join(session.path()).await?)
    }

    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        Ok(session.broadcast(message).await.map(drop)?)
    }
}

struct Bare;

impl WebSocketHandler for Bare {
    async fn open(&self, socket: &WebSocket, _: Request<()>) -> Result<(), Close> {
        Ok(socket.send("secret").await?)
    }

    async fn message(&self, socket: &WebSocket, message: Message) -> Result<(), Close> {
        Ok(socket.publish(ROOM, message).await.map(drop)?)
    }
}

/// An open namespace that passes on the names of rooms from its clients.
fn lobby() -> Namespace {
    Namespace::new().on_any(async |socket: Socket, event: Event| -> Result<(), HandlerError> {
        let is_done = match event.name() {
            "join" => socket.join(&event.parse::<String>()?).await.is_ok(),
            room => socket.to(room).emit("message", event.parse::<String>()?).await.is_ok(),
        };
        if !is_done {
            socket.emit("message", NO).await?;
        }
        Ok(())
    })
}

/// Trusts the name that a client gives.
fn user_of(request: &Parts) -> Option<Principal> {
    let mut pairs = request.uri.query().unwrap_or_default().split('&');
    let header = request.headers.get("x-user").map(|user| user.to_str().unwrap());
    Principal::new(header.or_else(|| pairs.find_map(|pair| pair.strip_prefix("user=")))?).ok()
}

/// Returns a push that asks for the room as a channel.
fn subscription() -> serde_json::Value {
    let request = json!({"subscribe": [{"topic": ROOM, "history": 10, "presence": true}]});
    json!({"id": QUESTION, "binary": STANDARD.encode(envelope(&format!("r{request}")))})
}

fn envelope(rest: &str) -> Vec<u8> {
    [b"\xffexosphere\0", rest.as_bytes()].concat()
}

/// `wide` is the pattern of a further guard, which lets everybody in.
fn guarded(builder: Builder, guard: Guard, wide: Option<&str>, door: &Door) -> Builder {
    let builder =
        wide.into_iter().fold(builder, |builder, wide| builder.authorize(wide, async |_| Ok(())));
    let [door, entrance] = [door.clone(), door.clone()];
    let builder = builder.authenticate(move |request: Parts| {
        let user = user_of(&request);
        let is_checked =
            guard == Guard::PathInAuthenticate && request.uri.path().starts_with("/room/");
        let refusal = Response::builder().status(StatusCode::FORBIDDEN).body(Bytes::new()).unwrap();
        let is_refused = is_checked && !entrance.lets_in(user.as_ref());
        async move { if is_refused { Err(refusal) } else { Ok(user) } }
    });
    let mut io = SocketIo::new().recovery(true).ns("/lobby", lobby());
    let builder = match guard {
        Guard::Authorize => {
            builder.route("/room/{name}", Chat(None)).authorize("/room/*", move |access: Access| {
                let is_in = door.lets_in(access.principal());
                async move { if is_in { Ok(()) } else { Err(Refusal::new(NO)) } }
            })
        }
        Guard::PathInAuthenticate => builder.route("/room/{name}", Chat(None)),
        Guard::Ready => builder.route("/room/{name}", Chat(Some(door))),
        Guard::Namespace => {
            let namespace = Namespace::new().authorize(move |visitor: Visitor| {
                let is_in = door.lets_in(visitor.principal());
                async move { if is_in { Ok(()) } else { Err(socketio::Refusal::new(NO)) } }
            });
            let tell = async |socket: Socket, event: Event| -> Result<(), HandlerError> {
                Ok(socket.broadcast().emit("message", event.parse::<String>()?).await?)
            };
            io = io.ns("/room/{name}", namespace.on_any(tell));
            builder
        }
        Guard::Rooms => {
            let rooms = Rooms::authorized(move |session, _, _| door.lets_in(session.principal()));
            builder.route("/room/{name}", rooms)
        }
    };
    let builder = builder.socket_io(io).websocket(BARE, Bare).route(ATMOSPHERE, Rooms::new());
    let builder = builder.route(LIVE, async |_: Session, _: Message| Ok(()));
    builder.jsonp(true).history("/room/*", History::default()).share_presence("/room/{name}", &[])
}

/// Two nodes with one guard. The resident is on one, and Ana and Eve use the other.
struct Table {
    guard: Guard,
    door: Door,
    site: Site,
    nodes: [Node; 2],
    /// Everything that was published through the node of Ana and Eve.
    published: Arc<Mutex<Vec<String>>>,
    kept: Mutex<Vec<Link>>,
}

impl Table {
    async fn start(place: &Place, guard: Guard, wide: Option<&str>) -> Self {
        let door = Door::default();
        let published = Arc::<Mutex<Vec<String>>>::default();
        let record = Arc::clone(&published);
        let record = move |_: &TopicName, message: Message| -> Result<Message, Refusal> {
            record.lock().unwrap().push(message.as_text().unwrap_or_default().to_owned());
            Ok(message)
        };
        let home = guarded(place.node(), guard, wide, &door).start().await.unwrap();
        let node = guarded(place.node(), guard, wide, &door).filter("record", "*", record);
        let node = node.start().await.unwrap();
        meet([&home, &node]).await;
        let site = Site { http: serve(&node), grpc: serve_grpc(&node) };
        let table =
            Self { guard, door, site, nodes: [home, node], published, kept: Mutex::default() };
        let home = serve(&table.nodes[0]);
        for path in [ROOM, ATMOSPHERE] {
            table.settle(home, path).await;
        }
        table
    }

    /// Starts the resident of a room.
    async fn settle(&self, home: SocketAddr, path: &str) {
        let mut resident = Client::bare(home, &format!("{path}?user=secret-resident")).await;
        if let Some(join) = self.join(path, "secret-resident") {
            resident.send(join).await;
        }
        let secret = self.frame(path, "secret");
        let topic = self.nodes[0].topic(path).unwrap();
        spawn(async move {
            loop {
                resident.send(&*secret).await;
                topic.publish_fleeting("whispered").unwrap();
                let pause =
                    async { while resident.next().await != crate::support::Received::Gone {} };
                let _ = tokio::time::timeout(Duration::from_millis(30), pause).await;
            }
        });
    }

    fn has_rooms(&self, path: &str) -> bool {
        self.guard == Guard::Rooms || path == ATMOSPHERE
    }

    fn join(&self, path: &str, user: &str) -> Option<String> {
        let join = json!({"type": "join", "room": "r", "memberId": user});
        self.has_rooms(path).then(|| join.to_string())
    }

    /// Returns the message with which a client says a text.
    fn frame(&self, path: &str, text: &str) -> String {
        match self.has_rooms(path) {
            true => json!({"type": "broadcast", "room": "r", "data": text}).to_string(),
            false => json!(["message", text]).to_string(),
        }
    }

    /// Lets a user try one way. Returns whether the user has heard something of the room. Whatever the user writes
    /// contains `word`.
    async fn attempt(&self, way: Way, user: &str, word: &str) -> bool {
        let http = self.site.http;
        let frame = self.frame(ROOM, word);
        let push = |key, is_fleeting| json!({"id": key, "message": frame, "fleeting": is_fleeting});
        match way {
            Way::Connect(transport) => self.converse(transport, ROOM, user, None, word).await,
            Way::Spelled(path, transport) | Way::Misspelled(path, transport) => {
                self.converse(transport, path, user, None, word).await
            }
            Way::AtmosphereRooms => {
                self.converse(Transport::WebSocket, ATMOSPHERE, user, None, word).await
            }
            Way::PostWithoutSession => {
                post(http, &format!("{ROOM}?user={user}"), frame.as_bytes()).await.status == 200
            }
            Way::GrpcWithoutSession => {
                let mut call = Call::by(self.site.grpc, user).await;
                call.say(Said::message(ROOM, &frame)).await;
                call.say(Said::message("/no/route", "")).await;
                call.next().await.code() == tonic::Code::NotFound
            }
            Way::Resume => {
                let session = self.session_of("ana").await;
                self.converse(Transport::LongPolling, ROOM, user, Some(&session), word).await
            }
            Way::ResumeAfterRevocation => {
                self.door.set_open(true);
                let session = self.session_of(user).await;
                self.door.set_open(false);
                let target = format!("{ROOM}?user={user}&X-Atmosphere-tracking-id={session}");
                post(http, &target, frame.as_bytes()).await;
                let has_heard =
                    self.converse(Transport::EventStream, ROOM, user, Some(&session), word).await;
                self.door.set_open(true);
                post(http, &format!("{target}&X-Atmosphere-Transport=close"), b"").await;
                self.door.set_open(false);
                has_heard
            }
            Way::History => {
                let session = self.session_of("ana").await;
                let target = format!("{ROOM}?user={user}&X-Atmosphere-tracking-id={session}");
                post(http, &target, frame.as_bytes()).await;
                let history = get(http, &format!("{target}&X-Exosphere-History=1000")).await;
                history.body.contains("secret")
            }
            Way::Presence => self.by_postman(user, push("key", false), "secret-resident").await,
            Way::Fleeting => self.by_postman(user, push("key", true), "whispered").await,
            Way::Question => self.by_postman(user, push(QUESTION, false), r#""answer""#).await,
            Way::BareWebSocket => {
                let Some(mut link) = Link::socket(http, &format!("{BARE}?user={user}")).await
                else {
                    return false;
                };
                link.say(word).await;
                self.keep(link, "secret").await
            }
            Way::SocketIoRoom => {
                let transport = Transport::SocketIoWebSocket;
                let mut link =
                    Link::open(transport, self.site, "/lobby", user, None).await.unwrap();
                link.emit(ROOM, word).await;
                link.emit("join", ROOM).await;
                link.hears("secret").await | self.keep(link, "secret").await
            }
            Way::Channel | Way::ChannelPush { .. } | Way::ChannelPostWithoutSession => {
                self.by_channel(way, user, &envelope(&format!("t{ROOM}\n{frame}"))).await
            }
        }
    }

    async fn by_channel(&self, way: Way, user: &str, push: &[u8]) -> bool {
        let (http, target) = (self.site.http, format!("{LIVE}?user={user}"));
        if matches!(way, Way::ChannelPostWithoutSession) {
            let binary = ["Content-Type: application/octet-stream"];
            return request(http, "POST", &target, &binary, push).await.status == 200;
        }
        let mut link =
            Link::socket(http, &format!("{target}&X-Exosphere-Postman=1")).await.unwrap();
        let is_fleeting = matches!(way, Way::ChannelPush { is_fleeting: true });
        let push = json!({"id": "key", "binary": STANDARD.encode(push), "fleeting": is_fleeting});
        let mut frames = [push, subscription()];
        if matches!(way, Way::Channel) {
            frames.reverse();
        }
        for frame in frames {
            link.say(&frame.to_string()).await;
        }
        self.keep(link, "secret").await
    }

    async fn converse(
        &self,
        transport: Transport,
        path: &str,
        user: &str,
        session: Option<&str>,
        word: &str,
    ) -> bool {
        let Some(mut link) = Link::open(transport, self.site, path, user, session).await else {
            return false;
        };
        for frame in self.join(path, user).into_iter().chain([self.frame(path, word)]) {
            link.say(&frame).await;
        }
        self.keep(link, "secret").await
    }

    async fn by_postman(&self, user: &str, push: serde_json::Value, wanted: &str) -> bool {
        let target = format!("{ROOM}?user={user}&X-Exosphere-Postman=1&X-Exosphere-Presence=1");
        let Some(mut link) = Link::socket(self.site.http, &target).await else { return false };
        link.say(&push.to_string()).await;
        self.keep(link, wanted).await
    }

    /// Returns whether a client hears a text. Keeps it connected, because its own message may still be on its way.
    async fn keep(&self, mut link: Link, wanted: &str) -> bool {
        let has_heard = link.hears(wanted).await;
        self.kept.lock().unwrap().push(link);
        has_heard
    }

    /// Begins a session that has heard the secret, and returns its id.
    async fn session_of(&self, user: &str) -> String {
        let mut link =
            Link::open(Transport::EventStream, self.site, ROOM, user, None).await.unwrap();
        if let Some(join) = self.join(ROOM, user) {
            link.say(&join).await;
        }
        assert!(link.hears("secret").await);
        link.session().to_owned()
    }

    fn was_published(&self, word: &str) -> bool {
        self.published.lock().unwrap().iter().any(|text| text.contains(word))
    }
}

/// A further guard lets nobody in whom another one refuses.
async fn cross(guard: Guard) {
    let wide = if guard == Guard::Ready { &["*", "/{*rest}"][..] } else { &["*"] };
    for wide in [None].into_iter().chain(wide.iter().copied().map(Some)) {
        cross_with(guard, wide).await;
    }
}

async fn cross_with(guard: Guard, wide: Option<&str>) {
    let place = Place::new("gate");
    let table = Table::start(&place, guard, wide).await;
    let ways = Way::all().into_iter().filter(|way| way.concerns(guard, wide));
    for (row, way) in ways.enumerate() {
        println!("{guard:?}, {wide:?} and {way:?}");
        let [intrusion, greeting] = ["intrusion", "greeting"].map(|word| format!("{word}-{row}."));
        let attempt =
            |user, word| within(TIMEOUT, "the attempt ends", table.attempt(way, user, word));
        assert!(!attempt("eve", &intrusion).await, "Eve got in");
        let is_a_way = !matches!(way, Way::Misspelled(..));
        assert_eq!(attempt("ana", &greeting).await, is_a_way, "Ana");
        until("Ana is heard", || table.was_published(&greeting) == is_a_way).await;
        assert!(!table.was_published("intrusion"), "Eve was heard");
        table.kept.lock().unwrap().clear();
    }
    let room = table.nodes[1].topic(ROOM).unwrap();
    let cluster = table.nodes[1].cluster();
    let sessions = room.members().into_iter().filter_map(|id| cluster.session(id));
    assert!(sessions.into_iter().all(|session| table.door.lets_in(session.principal())));
    assert!(!table.was_published("eve"), "Eve was announced");
}

#[tokio::test(flavor = "multi_thread")]
async fn authorize_guards_every_way() {
    cross(Guard::Authorize).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_of_the_path_in_authenticate_guards_every_way() {
    cross(Guard::PathInAuthenticate).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ready_guards_every_way() {
    cross(Guard::Ready).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_guard_of_a_namespace_guards_every_way() {
    cross(Guard::Namespace).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_guard_of_atmospheres_rooms_guards_every_way() {
    cross(Guard::Rooms).await;
}

/// Goal: a handler that serves every path gives no client the topics in which `Rooms` keeps its messages.
#[tokio::test]
async fn the_topics_of_atmospheres_rooms_are_reached_only_by_joining() {
    let place = Place::new("gate-rooms");
    let builder = place.node().route("/rooms", Rooms::new()).route("/{*any}", Chat(None));
    let node = builder.socket_io(SocketIo::new().ns("/lobby", lobby())).start().await.unwrap();
    let site = Site { http: serve(&node), grpc: serve_grpc(&node) };
    let mut member = Link::socket(site.http, "/rooms").await.unwrap();
    member.say(r#"{"type":"join","room":"r","memberId":"ana"}"#).await;
    assert!(member.hears("join_ack").await);
    let topics = node.cluster().topics("/rooms/*").unwrap();
    until("the room has its topics", || topics.names().len() >= 2).await;
    for topic in topics.names() {
        for transport in Transport::ALL {
            assert!(Link::open(transport, site, &topic, "eve", None).await.is_none(), "{topic}");
        }
        let mut link =
            Link::open(Transport::SocketIoWebSocket, site, "/lobby", "eve", None).await.unwrap();
        link.emit("join", &topic).await;
        assert!(!link.hears("anything").await);
    }
}
