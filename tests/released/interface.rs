//! The public interface of the first release, `31edf74`: what compiled with it must compile with this version.
//!
//! Of `proto`, only the types that public signatures use are here. The programs of that release are beside this
//! file. Never take a line away: give a better function beside the old one instead.

#![allow(
    deprecated,
    unreachable_patterns,
    unused,
    clippy::all,
    clippy::pedantic,
    clippy::restriction,
    reason = "only the compiler reads this"
)]

use std::{
    borrow::Cow,
    collections::BTreeMap,
    error::Error as StdError,
    fmt::{Debug, Display},
    hash::Hash,
    net::{SocketAddr, TcpListener},
    num::{NonZeroU32, NonZeroUsize},
    panic::{RefUnwindSafe, UnwindSafe},
    path::PathBuf,
    str::FromStr,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use exosphere::*;
use futures_util::Stream;
use serde::{Serialize, de::DeserializeOwned};

/// Checks that each of the types implements all of the traits.
macro_rules! implements {
    ($($($bound:path)|+ : $($type:ty),+;)+) => {
        $(const _: fn() = || {
            fn all<T: Sized $(+ $bound)+>() {}
            $(all::<$type>();)+
        };)+
    };
}

/// Checks that a type can be made of each of the others.
macro_rules! conversions {
    ($($into:ty: $($from:ty),+;)+) => { $($(const _: fn($from) -> $into = <$into>::from;)+)+ };
}

/// Checks that fields are there, with their types.
macro_rules! fields {
    ($($type:ty { $($field:ident: $of:ty),+ };)+) => {
        $(const _: fn($type) = |value| {
            type Type = $type;
            let Type { $($field),+, .. } = value;
            $(let _: $of = $field;)+
        };)+
    };
}

/// Checks that patterns match.
macro_rules! variants {
    ($($type:ty { $($name:ident $(($($item:tt)*))? $({$($field:tt)*})?),+ };)+) => {
        $(const _: fn($type) = |value| {
            type Type = $type;
            match value {
                $(Type::$name $(($($item)*))? $({$($field)*})? => {})+
                _ => {}
            }
        };)+
    };
}

/// Checks the arguments and results of functions.
macro_rules! functions {
    ($($path:path: $type:ty;)+) => { fn functions<'a>() { $(let _: $type = $path;)+ } };
}

implements! {
    Send | Sync | StdError | Debug | Display: TlsError, AskError, ControlError, Error, ServeError, StartError;
    Clone | Eq | PartialEq | Send | Sync | Debug: TlsFiles, client::Event, client::Received, ClientRequest,
        Close, Fate, Gap, NodeEvent, Pending, RouteInfo, FilterInfo, Refusal, StoreState, MessageReport,
        WebSocketEnd;
    Clone | Copy | Eq | PartialEq | Send | Sync | Debug: client::Acknowledgement, CloseCode, Connections,
        Stored;
    Send | Sync | Debug: client::Client, Builder, MemberEvents, NodeEvents, RequestBody;
    Clone | Send | Sync | Debug: client::ClientBuilder, client::Pusher, sim::Client, Discovery, Members, Node,
        NodeService, Session, Receipt, Topic, Topics, WebSocket;
    Clone | Eq | PartialEq | Send | Sync | StdError | Debug | Display: client::ConnectError,
        client::PushError, InvalidLicense, NotInForce, InvalidSessionFilter, InvalidAnnouncement,
        InvalidRoute, InvalidPattern, PublishError;
    Future | Send | Sync | Debug: client::Pushed;
    Clone | Copy | Eq | PartialEq | Send | Sync | StdError | Debug | Display: InvalidPrincipal,
        InvalidPushKey, InvalidTopicName, id::InvalidId, InvalidKey, InvalidTraceContext, InvalidLimit,
        SwapError, FilterError, ClosureError, JoinError, NoDisk, ResumeError, WithdrawError, SendError;
    Clone | Eq | Ord | PartialEq | PartialOrd | Send | Sync | Serialize | DeserializeOwned | Debug | Display |
        Hash | FromStr: Principal, PushKey;
    Clone | Eq | Ord | PartialEq | PartialOrd | Send | Sync | Serialize | DeserializeOwned | Debug | Hash:
        id::Cause;
    Clone | Eq | Ord | PartialEq | PartialOrd | Send | Sync | Serialize | DeserializeOwned | Debug | Display |
        Hash: TopicName;
    Clone | Copy | Eq | Ord | PartialEq | PartialOrd | Send | Sync | Serialize | DeserializeOwned | Debug |
        Display | Hash | FromStr: NodeId, SessionId, MessageId;
    Clone | Copy | Eq | Ord | PartialEq | PartialOrd | Send | Sync | Serialize | DeserializeOwned | Debug |
        Hash: id::BrowserId;
    Clone | Copy | Default | Eq | Ord | PartialEq | PartialOrd | Send | Sync | Serialize | DeserializeOwned |
        Debug | Display | Hash: id::Seq, id::Epoch;
    Debug: sim::Builder, sim::Cluster;
    UnwindSafe | RefUnwindSafe: client::ClientBuilder, MemberEvents, Members, NodeEvents;
    Clone | Default | Send | Sync | Debug: Security;
    Clone | Copy | Eq | PartialEq | Send | Sync | Debug | Hash: Connection, Transport;
    Clone | Copy | Eq | Ord | PartialEq | PartialOrd | Send | Sync | Debug | Hash: Evidence, Browser;
    Default | Send | Sync | Debug: Control, Body;
    Clone | Copy | Eq | Ord | PartialEq | PartialOrd | Send | Sync | Serialize | DeserializeOwned | Debug:
        Role;
    Clone | Eq | PartialEq | Send | Sync | Serialize | DeserializeOwned | Debug: Grant;
    Clone | Eq | PartialEq | Send | Sync | Debug | Display: License, Member, MemberEvent, Cut;
    Clone | Copy | Eq | PartialEq | Send | Sync | Debug | Display | Hash | FromStr: PublicKey;
    Clone | Send | Sync | Debug | FromStr: SigningKey;
    Clone | Copy | Eq | Ord | PartialEq | PartialOrd | Send | Sync | Debug: Validity;
    Clone | Eq | PartialEq | Send | Sync | Debug | Hash: Message;
    Clone | Copy | Eq | PartialEq | Send | Sync | Serialize | DeserializeOwned | Debug | Display | Hash |
        FromStr: TraceContext;
    Clone | Default | Eq | PartialEq | Send | Sync | Debug: Limits, Statistics, Times, Recovered;
    Clone | Copy | Default | Eq | PartialEq | Send | Sync | Debug: Accounting, Dropped, Durability, Pace,
        SlowConsumers, Tally;
    Clone | Copy | Eq | PartialEq | Send | Sync | Serialize | DeserializeOwned | Debug: CloseReason,
        Detachment, DropCause, Ending, Outcome, What;
    Clone | PartialEq | Send | Sync | Serialize | DeserializeOwned | Debug: Explanation, Step;
    Clone | Copy | Eq | Ord | PartialEq | PartialOrd | Send | Sync | Serialize | DeserializeOwned | Debug |
        Display | Hash: Level;
    Clone | Copy | Default | Eq | PartialEq | Send | Sync | Debug | Display: MemberState;
    Clone | Default | Eq | PartialEq | Send | Sync | Debug | Display: Roster;
}

conversions! {
    ControlError: ServeError;
    Error: InvalidTopicName, JoinError, PublishError, ServeError, StartError;
    Message: &'static str, String, Vec<u8>;
    ServeError: TlsError;
    StartError: InvalidAnnouncement, InvalidRoute, InvalidLimit;
    Close: JoinError, PublishError, SendError;
    CloseReason: u8;
    Detachment: u8;
    JoinError: InvalidTopicName;
    PublishError: InvalidTopicName;
}

fields! {
    client::Acknowledgement { level: Level, nodes: usize };
    client::Received { id: MessageId, topic: TopicName, message: Message };
    InvalidPrincipal { bytes: usize };
    id::Cause { session: SessionId, key: PushKey, index: u32 };
    InvalidPushKey { bytes: usize };
    MessageId { origin: NodeId, seq: id::Seq };
    Connection { transport: Transport, evidence: Evidence };
    Grant { id: String, customer: String, max_nodes: NonZeroU32, not_before: u64, expires: Option<u64>,
        grace_days: u16, features: Vec<String>, cluster: Option<String> };
    InvalidLimit { name: &'static str, why: &'static str };
    InvalidSessionFilter { name: &'static str, why: String };
    Limits { connections: usize, heartbeat: Duration, logs_bytes: usize, parked_polls: usize, posted_bytes:
        usize, session_kept: Duration, sessions: usize, topic_bytes: usize, topic_messages: usize, topics:
        usize, unread_for: Duration };
    Accounting { stored: Tally, published: Tally };
    Close { code: CloseCode, reason: Cow<'static, str> };
    Dropped { topic_messages: u64, topic_bytes: u64, node_bytes: u64, unheard: u64, withdrawn: u64 };
    Explanation { message: MessageId, session: SessionId, outcome: Outcome, sentence: String, topic:
        Option<TopicName>, kept_on: Vec<NodeId>, steps: Vec<Step>, unanswered: Vec<NodeId> };
    Gap { topic: TopicName, from: proto::Position, to: proto::Position };
    Member { id: NodeId, addr: SocketAddr, this: bool };
    Pending { topic: TopicName, sessions: usize, acknowledged: usize, waiting: Vec<SessionId> };
    Step { at_ms: u64, node: NodeId, what: What };
    Tally { accepted: u64, acknowledged: u64, pending: u64, expired: u64, dropped: Dropped };
    InvalidRoute { template: String, why: String };
    RouteInfo { template: String, handler: Option<String> };
    Connections { transport: Option<Transport>, open: u64, total: u64 };
    Statistics { connections: Vec<Connections>, detached: Vec<(Detachment, u64)>, browsers: Vec<(Browser,
        u64)>, requests: u64, received: u64, refused: u64, given: u64, withheld: u64, confirmed: u64, gaps:
        u64, slow: u64, sessions_begun: u64, sessions_closed: Vec<(&'static str, u64)>, parked_polls: u64,
        delivery: Times, settled: Times, handler: Times };
    Times { upto: Vec<(Option<Duration>, u64)>, sum: Duration };
    FilterInfo { name: String, pattern: String, deliveries: bool };
    InvalidPattern { pattern: String, why: &'static str };
    Cut { file: String, at: u64, bytes: u64 };
    Recovered { records: u64, unfit: u64, cuts: Vec<Cut> };
    MessageReport { nodes: usize, level: Level, fate: Fate };
    Stored { nodes: usize, short: bool, level: Level };
}

variants! {
    TlsError { Pem { path: _, source: _ }, Certificate(_) };
    client::ConnectError { InvalidUrl { url: _ }, NoUrl, Unreachable { reason: _ } };
    client::Event { Message(_), Gap { topic: _, from: _, to: _ }, Interrupted { reason: _ }, Resumed { node: _
        }, Moved { node: _ }, Expired { session: _, node: _ }, Ended { code: _, reason: _ } };
    client::PushError { Ended, Refused { reason: _ }, TooLarge { bytes: _, limit: _ } };
    PushKey { Counted { epoch: _, number: _ }, Named(_) };
    InvalidTopicName { ControlCharacter, EmptySegment, Length(_), Private };
    AskError { Late, NoLink, Malformed, Refused(_), TooLong, Unanswered(_) };
    Evidence { Written, Pong, NextRequest, Client };
    Transport { WebSocket, EventStream, Streaming, LongPolling, Jsonp, Grpc };
    ControlError { Bind(_), Exposed { addr: _ }, InvalidHost { host: _ }, NoToken, Ended(_), Tls(_), WeakToken
        };
    Role { Read, Operate, Admin };
    Error { InvalidTopicName(_), Join(_), Publish(_), Serve(_), Start(_) };
    InvalidLicense { TooLong { bytes: _ }, NotAToken, OtherVersion, NotSigned { keys: _ }, Payload(_),
        NoNodes, Names };
    NotInForce { NotYet { customer: _, not_before: _ }, Expired { customer: _, expires: _, grace_days: _ },
        OtherCluster { customer: _, licensed: _, cluster: _ } };
    Validity { NotYet, Valid, Grace, Expired };
    ServeError { Bind(_), MaxLicenses { max: _, active: _ }, Tls(_) };
    StartError { Announcement(_), Bind { addr: _, source: _ }, InvalidCluster { name: _ }, InvalidHost { host:
        _ }, InvalidRoute(_), LicenseNotInForce { active: _, reason: _ }, MaxLicenses { max: _, active: _ },
        InvalidFilter { name: _, why: _ }, InvalidLimit(_), InvalidSeed { seed: _, source: _ }, NoSeal,
        NoSecret { addr: _ }, NothingToSeal { what: _ }, Security { what: _, source: _ }, Store { path: _,
        source: _ }, Unreachable { addr: _ }, Unspecified { addr: _ }, Transport(_) };
    CloseCode { Normal, GoingAway, Protocol, NotText, Policy, TooLarge, Internal, Forbidden, SlowConsumer,
        Superseded };
    CloseReason { Abandoned(_), Application, Client, Other };
    Detachment { Left, Lost, NodeDied, NodeLeft, Resumed, Slow, Violation, Other };
    DropCause { TopicMessages, TopicBytes, NodeBytes, Unheard, Withdrawn };
    Durability { Local, Replicated(_), Disk };
    Ending { Acknowledged, Expired, Dropped(_) };
    Fate { Unheard, Pending(_), Ended { topic: _, ending: _ }, Forgotten };
    InvalidAnnouncement { TooManyTags, Url(_), Word(_) };
    Level { Local, Replicated, Disk };
    MemberEvent { Joined(_), Draining(_), Left(_), Died(_), Replaced(_), Missed(_) };
    MemberState { Active, Draining, Joining };
    NodeEvent { SessionAttached { session: _, node: _, path: _, resumed: _ }, SessionDetached { session: _,
        node: _, why: _ }, SessionClosed { session: _, node: _, reason: _ }, Gap { session: _, topic: _ },
        TopicOpened(_), TopicClosed(_), Dropped { topic: _, ending: _, messages: _ }, Missed(_) };
    Outcome { Acknowledged, Delivered, InFlight, NeverJoined, JoinedLater, LeftBefore, NotAddressed, Closed,
        Dropped(_), Expired, Gap, Withdrawn, Unknown };
    Pace { PerSecond(_), Within(_) };
    SlowConsumers { Gap, Close };
    What { Accepted, Stored, Ended(_), Attached { resumed: _, from: _ }, Detached(_), Claimed { by: _ },
        Adopted { from: _ }, Joined { behind: _ }, Left { before: _ }, Gap { over: _ }, Given, Withheld,
        Confirmed, Closed(_) };
    SwapError { NoRoute, NoHandler };
    Browser { Chrome, Edge, Firefox, Opera, Safari, Other, Unnamed };
    FilterError { NoFilter, NotAll };
    StoreState { Working, Failed { reason: _ }, Closed };
    ClosureError { ShuttingDown, TooMany };
    JoinError { InvalidTopicName(_), NoRoom, SessionOver, ShuttingDown, TooManyTopics, TopicClosed };
    PublishError { Filtered { filter: _, reason: _ }, InvalidTopicName(_), SessionOver, ShuttingDown, TooLarge
        { bytes: _ }, TooManyTopics, TooManyRecipients { named: _ }, TopicClosed };
    ResumeError { SessionOver, ShuttingDown };
    WithdrawError { NotKept, ShuttingDown, TooManySessions { named: _ } };
    SendError { LongPing { bytes: _ }, Over };
    WebSocketEnd { Client { code: _, reason: _ }, Ours { code: _, reason: _ }, Violation { code: _, reason: _
        }, Lost };
}

functions! {
    TlsFiles::new: fn(PathBuf, PathBuf) -> TlsFiles;
    client::Client::builder: fn(Vec<String>) -> client::ClientBuilder;
    client::Client::push: fn(&'a client::Client, Message) -> _;
    client::Client::begin_push: fn(&'a client::Client, Message) -> _;
    client::Client::pusher: fn(&'a client::Client) -> client::Pusher;
    client::Client::next: fn(&'a mut client::Client) -> _;
    client::Client::done: fn(&'a mut client::Client);
    client::Client::session: fn(&'a client::Client) -> SessionId;
    client::Client::node: fn(&'a client::Client) -> NodeId;
    client::Client::close: fn(client::Client) -> _;
    client::ClientBuilder::ack_interval: fn(client::ClientBuilder, Duration) -> client::ClientBuilder;
    client::ClientBuilder::heartbeat: fn(client::ClientBuilder, Duration) -> client::ClientBuilder;
    client::ClientBuilder::push_only: fn(client::ClientBuilder) -> client::ClientBuilder;
    client::ClientBuilder::connect: fn(client::ClientBuilder) -> _;
    client::Pusher::push: fn(&'a client::Pusher, Message) -> _;
    client::Pusher::begin_push: fn(&'a client::Pusher, Message) -> _;
    Principal::new: fn(&'a str) -> Result<Principal, InvalidPrincipal>;
    Principal::as_str: fn(&'a Principal) -> &'a str;
    id::Cause::new: fn(SessionId, PushKey, u32) -> id::Cause;
    TopicName::parse: fn(&'a str) -> Result<TopicName, InvalidTopicName>;
    TopicName::private: fn(SessionId) -> TopicName;
    TopicName::private_session: fn(&'a TopicName) -> Option<SessionId>;
    TopicName::as_str: fn(&'a TopicName) -> &'a str;
    NodeId::from_bits: fn(u64) -> NodeId;
    NodeId::to_bits: fn(NodeId) -> u64;
    NodeId::short: fn(NodeId) -> String;
    SessionId::from_bits: fn(u128) -> SessionId;
    SessionId::to_bits: fn(SessionId) -> u128;
    id::BrowserId::from_bits: fn(u128) -> id::BrowserId;
    id::BrowserId::to_bits: fn(id::BrowserId) -> u128;
    id::Seq::new: fn(u64) -> id::Seq;
    id::Seq::next: fn(id::Seq) -> id::Seq;
    id::Seq::since: fn(id::Seq, id::Seq) -> Option<u64>;
    id::Seq::get: fn(id::Seq) -> u64;
    id::Epoch::new: fn(u64) -> id::Epoch;
    id::Epoch::get: fn(id::Epoch) -> u64;
    id::Epoch::next: fn(id::Epoch) -> id::Epoch;
    MessageId::new: fn(NodeId, id::Seq) -> MessageId;
    sim::Builder::nodes: fn(sim::Builder, usize) -> sim::Builder;
    sim::Builder::durability: fn(sim::Builder, Durability) -> sim::Builder;
    sim::Builder::start: fn(sim::Builder) -> Result<sim::Cluster, InvalidRoute>;
    sim::Client::push: fn(&'a sim::Client, Message);
    sim::Client::connect: fn(&'a sim::Client, usize);
    sim::Client::disconnect: fn(&'a sim::Client);
    sim::Client::close: fn(&'a sim::Client);
    sim::Client::received: fn(&'a sim::Client) -> Vec<Message>;
    sim::Client::acknowledged: fn(&'a sim::Client) -> usize;
    sim::Client::unacknowledged: fn(&'a sim::Client) -> usize;
    sim::Client::refused: fn(&'a sim::Client) -> usize;
    sim::Client::gaps: fn(&'a sim::Client) -> usize;
    sim::Client::expired: fn(&'a sim::Client) -> usize;
    sim::Client::session: fn(&'a sim::Client) -> Option<SessionId>;
    sim::Client::is_connected: fn(&'a sim::Client) -> bool;
    sim::Client::ended: fn(&'a sim::Client) -> Option<Close>;
    sim::Cluster::builder: fn(u64) -> sim::Builder;
    sim::Cluster::client: fn(&'a sim::Cluster, usize, &'a str) -> sim::Client;
    sim::Cluster::client_as: fn(&'a sim::Cluster, Principal, usize, &'a str) -> sim::Client;
    sim::Cluster::topic: fn(&'a sim::Cluster, usize, &'a str) -> Result<Topic, InvalidTopicName>;
    sim::Cluster::run_for: fn(&'a sim::Cluster, Duration);
    sim::Cluster::partition: fn(&'a sim::Cluster, usize, usize);
    sim::Cluster::cut: fn(&'a sim::Cluster, usize, usize);
    sim::Cluster::heal: fn(&'a sim::Cluster);
    sim::Cluster::crash: fn(&'a sim::Cluster, usize);
    sim::Cluster::restart: fn(&'a sim::Cluster, usize);
    sim::Cluster::accounting: fn(&'a sim::Cluster) -> Accounting;
    Discovery::loopback: fn() -> Discovery;
    Discovery::multicast: fn() -> Discovery;
    Discovery::multicast_on: fn(Vec<String>) -> Discovery;
    Discovery::seeds: fn(Vec<String>) -> Discovery;
    Discovery::dns: fn(String) -> Discovery;
    Security::auto: fn() -> Security;
    Security::secret: fn(Vec<u8>) -> Security;
    Security::secret_file: fn(PathBuf) -> Security;
    Security::passphrase: fn(String) -> Security;
    Security::pki: fn(PathBuf, PathBuf, PathBuf) -> Security;
    Security::accepting: fn(Security, Security) -> Security;
    Security::sealing: fn(Security, Security) -> Security;
    ClientRequest::since: fn(&'a ClientRequest) -> std::time::SystemTime;
    ClientRequest::address: fn(&'a ClientRequest) -> Option<SocketAddr>;
    ClientRequest::query: fn(&'a ClientRequest) -> &'a str;
    ClientRequest::headers: fn(&'a ClientRequest) -> _;
    ClientRequest::header: fn(&'a ClientRequest, &'a str) -> Option<&'a str>;
    ClientRequest::user_agent: fn(&'a ClientRequest) -> Option<&'a str>;
    Evidence::name: fn(Evidence) -> &'static str;
    Transport::name: fn(Transport) -> &'static str;
    Control::new: fn() -> Control;
    Control::token: fn(Control, String, Role, String) -> Control;
    Control::random_token: fn() -> String;
    Control::allow_host: fn(Control, String) -> Control;
    Control::tls: fn(Control, TlsFiles) -> Control;
    Grant::new: fn(String, u32) -> Result<Grant, InvalidLicense>;
    Grant::for_days: fn(Grant, std::time::SystemTime, u32) -> Grant;
    Grant::end: fn(&'a Grant) -> Option<_>;
    Grant::has_feature: fn(&'a Grant, &'a str) -> bool;
    License::verify: fn(Vec<u8>, &'a [PublicKey]) -> Result<License, InvalidLicense>;
    License::inspect: fn(Vec<u8>) -> Result<Grant, InvalidLicense>;
    License::grant: fn(&'a License) -> &'a Grant;
    License::validity: fn(&'a License, std::time::SystemTime) -> Validity;
    License::check: fn(&'a License, &'a str, std::time::SystemTime) -> Result<(), NotInForce>;
    License::max_nodes: fn(&'a License) -> NonZeroU32;
    License::id: fn(&'a License) -> &'a str;
    SigningKey::generate: fn() -> SigningKey;
    SigningKey::from_bytes: fn([u8; 32]) -> SigningKey;
    SigningKey::public_key: fn(&'a SigningKey) -> PublicKey;
    SigningKey::issue: fn(&'a SigningKey, &'a Grant) -> Result<License, InvalidLicense>;
    SigningKey::to_text: fn(&'a SigningKey) -> String;
    Validity::allows_start: fn(Validity) -> bool;
    Message::text: fn(String) -> Message;
    Message::binary: fn(Bytes) -> Message;
    Message::from_utf8: fn(Bytes) -> Result<Message, std::str::Utf8Error>;
    Message::as_text: fn(&'a Message) -> Option<&'a str>;
    Message::is_text: fn(&'a Message) -> bool;
    Message::as_bytes: fn(&'a Message) -> &'a Bytes;
    Message::len: fn(&'a Message) -> usize;
    Message::is_empty: fn(&'a Message) -> bool;
    Message::traced: fn(Message, TraceContext) -> Message;
    Message::trace: fn(&'a Message) -> Option<TraceContext>;
    TraceContext::new: fn(u128, u64, u8) -> TraceContext;
    TraceContext::trace: fn(TraceContext) -> u128;
    TraceContext::span: fn(TraceContext) -> u64;
    TraceContext::flags: fn(TraceContext) -> u8;
    Builder::bind: fn(Builder, SocketAddr) -> Builder;
    Builder::advertise: fn(Builder, SocketAddr) -> Builder;
    Builder::discover: fn(Builder, Discovery) -> Builder;
    Builder::seed: fn(Builder, String) -> Builder;
    Builder::security: fn(Builder, Security) -> Builder;
    Builder::secret_file: fn(Builder, PathBuf) -> Builder;
    Builder::role: fn(Builder, String) -> Builder;
    Builder::tag: fn(Builder, String, String) -> Builder;
    Builder::public_url: fn(Builder, String) -> Builder;
    Builder::allow_origin: fn(Builder, String) -> Builder;
    Builder::allow_host: fn(Builder, String) -> Builder;
    Builder::jsonp: fn(Builder, bool) -> Builder;
    Builder::browser_cookies: fn(Builder, bool) -> Builder;
    Builder::limits: fn(Builder, Limits) -> Builder;
    Builder::max_connections: fn(Builder, usize) -> Builder;
    Builder::max_parked_polls: fn(Builder, usize) -> Builder;
    Builder::max_posted_bytes: fn(Builder, usize) -> Builder;
    Builder::max_sessions: fn(Builder, usize) -> Builder;
    Builder::max_topics: fn(Builder, usize) -> Builder;
    Builder::slow_consumers: fn(Builder, SlowConsumers) -> Builder;
    Builder::flight_recorder: fn(Builder, usize, usize) -> Builder;
    Builder::durability: fn(Builder, Durability) -> Builder;
    Builder::store: fn(Builder, PathBuf) -> Builder;
    Builder::license: fn(Builder, License) -> Builder;
    Builder::max_unlicensed_nodes: fn(Builder, u32, Vec<PublicKey>) -> Builder;
    Builder::standby: fn(Builder, bool) -> Builder;
    Builder::start: fn(Builder) -> _;
    MemberEvents::next: fn(&'a mut MemberEvents) -> _;
    Members::current: fn(&'a Members) -> Roster;
    Members::changed: fn(&'a mut Members) -> _;
    Node::serve_control_listener: fn(&'a Node, TcpListener, Control) -> _;
    Node::drain: fn(&'a Node, Pace) -> _;
    Node::events: fn(&'a Node) -> NodeEvents;
    Node::explain: fn(&'a Node, MessageId, SessionId) -> Explanation;
    Node::explain_everywhere: fn(&'a Node, MessageId, SessionId) -> _;
    Node::message_details: fn(&'a Node, MessageId) -> _;
    Node::grpc_service: fn(&'a Node) -> NodeService;
    Node::serve_grpc_listener: fn(&'a Node, TcpListener) -> _;
    Node::session_reports: fn(&'a Node, &'a report::SessionFilter, Option<SessionId>, NonZeroUsize) -> _;
    Node::session_details: fn(&'a Node, SessionId) -> _;
    Node::topic_reports: fn(&'a Node, &'a str, Option<&'a TopicName>, NonZeroUsize) -> _;
    Node::closed_topics: fn(&'a Node) -> Vec<TopicName>;
    Node::topic_report: fn(&'a Node, &'a TopicName) -> Option<report::TopicReport>;
    Node::message_reports: fn(&'a Node, &'a TopicName, Option<MessageId>, NonZeroUsize) -> _;
    Node::reader_reports: fn(&'a Node, &'a TopicName, Option<SessionId>, NonZeroUsize) -> _;
    Node::report: fn(&'a Node) -> report::NodeReport;
    Node::report_of: fn(&'a Node, NodeId) -> _;
    Node::cluster_report: fn(&'a Node) -> _;
    Node::statistics: fn(&'a Node) -> Option<Statistics>;
    Node::count_statistics: fn(&'a Node, bool);
    Node::locate: fn(&'a Node, SessionId) -> Option<Session>;
    Node::swap: fn(&'a Node, &'a str, &'a str) -> Result<(), SwapError>;
    Node::routes: fn(&'a Node) -> Vec<RouteInfo>;
    Node::handlers: fn(&'a Node) -> Vec<String>;
    Node::filters: fn(&'a Node) -> Vec<FilterInfo>;
    Node::remove_filter: fn(&'a Node, &'a str) -> Result<(), FilterError>;
    Node::order_filters: fn(&'a Node, &'a [&'a str]) -> Result<(), FilterError>;
    Node::limits: fn(&'a Node) -> Limits;
    Node::set_limits: fn(&'a Node, Limits) -> Result<(), InvalidLimit>;
    Node::builder: fn(String) -> Builder;
    Node::id: fn(&'a Node) -> NodeId;
    Node::addr: fn(&'a Node) -> SocketAddr;
    Node::members: fn(&'a Node) -> Members;
    Node::member_events: fn(&'a Node) -> MemberEvents;
    Node::license: fn(&'a Node) -> Option<License>;
    Node::store_state: fn(&'a Node) -> Option<StoreState>;
    Node::recovered: fn(&'a Node) -> Option<Recovered>;
    Node::topic: fn(&'a Node, &'a str) -> Result<Topic, InvalidTopicName>;
    Node::topics: fn(&'a Node, &'a str) -> Result<Topics, InvalidPattern>;
    Node::receipt: fn(&'a Node, MessageId) -> Receipt;
    Node::accounting: fn(&'a Node) -> Accounting;
    Node::service: fn(&'a Node) -> NodeService;
    Node::serve_listener: fn(&'a Node, TcpListener) -> _;
    Node::serve_listener_tls: fn(&'a Node, TcpListener, TlsFiles) -> _;
    Node::ended: fn(&'a Node) -> _;
    Node::shutdown: fn(&'a Node) -> _;
    NodeEvents::next: fn(&'a mut NodeEvents) -> _;
    Accounting::unaccounted: fn(&'a Accounting) -> u64;
    Close::new: fn(CloseCode, Cow<'static, str>) -> Close;
    Close::go_to: fn(&'a str) -> Close;
    Close::destination: fn(u16, &'a str) -> Option<&'a str>;
    CloseCode::get: fn(CloseCode) -> u16;
    CloseCode::may_be_sent: fn(u16) -> bool;
    Dropped::total: fn(&'a Dropped) -> u64;
    Explanation::of: fn(MessageId, SessionId, &'a [_], Vec<NodeId>) -> Explanation;
    Member::new: fn(NodeId, SocketAddr, Option<Arc<_>>) -> Member;
    Member::has_told: fn(&'a Member) -> bool;
    Member::state: fn(&'a Member) -> MemberState;
    Member::role: fn(&'a Member) -> Option<&'a str>;
    Member::tags: fn(&'a Member) -> &'a BTreeMap<String, String>;
    Member::url: fn(&'a Member) -> Option<&'a str>;
    Outcome::name: fn(Outcome) -> &'static str;
    Pace::turn: fn(Pace, usize, usize) -> Duration;
    Roster::new: fn(Member, Vec<Member>) -> Roster;
    Roster::members: fn(&'a Roster) -> &'a [Member];
    Roster::protocol: fn(&'a Roster) -> u16;
    Roster::get: fn(&'a Roster, NodeId) -> Option<&'a Member>;
    Tally::unaccounted: fn(&'a Tally) -> u64;
    Browser::of: fn(Option<&'a str>) -> Browser;
    Browser::name: fn(Browser) -> &'static str;
    Statistics::delivered: fn(&'a Statistics) -> u64;
    Statistics::clean: fn(&'a Statistics) -> u64;
    Statistics::dirty: fn(&'a Statistics) -> u64;
    Times::count: fn(&'a Times) -> u64;
    Times::quantile: fn(&'a Times, f64) -> Option<Duration>;
    Refusal::new: fn(String) -> Refusal;
    Refusal::reason: fn(&'a Refusal) -> &'a str;
    Session::id: fn(&'a Session) -> SessionId;
    Session::path: fn(&'a Session) -> &'a TopicName;
    Session::param: fn(&'a Session, &'a str) -> Option<&'a str>;
    Session::principal: fn(&'a Session) -> Option<&'a Principal>;
    Session::connection: fn(&'a Session) -> Option<Connection>;
    Session::request: fn(&'a Session) -> Option<ClientRequest>;
    Session::send: fn(&'a Session, Message) -> _;
    Session::join: fn(&'a Session, &'a str) -> _;
    Session::leave: fn(&'a Session, &'a str) -> _;
    Session::publish: fn(&'a Session, &'a str, Message) -> _;
    Session::resume: fn(&'a Session) -> _;
    Session::close: fn(&'a Session, Close);
    Receipt::id: fn(&'a Receipt) -> MessageId;
    Receipt::stored: fn(&'a Receipt, usize) -> _;
    Receipt::durable: fn(&'a Receipt) -> _;
    Receipt::settled: fn(&'a Receipt) -> _;
    Receipt::report: fn(&'a Receipt) -> MessageReport;
    Topic::withdraw: fn(&'a Topic, MessageId) -> _;
    Topic::exclude: fn(&'a Topic, MessageId, Vec<SessionId>) -> _;
    Topic::add: fn(&'a Topic, SessionId) -> _;
    Topic::remove: fn(&'a Topic, SessionId) -> _;
    Topic::resume: fn(&'a Topic) -> _;
    Topic::close: fn(&'a Topic) -> _;
    Topic::open: fn(&'a Topic) -> _;
    Topic::is_closed: fn(&'a Topic) -> bool;
    Topic::publish: fn(&'a Topic, Message) -> _;
    Topic::publish_to: fn(&'a Topic, Vec<SessionId>, Message) -> _;
    Topic::publish_except: fn(&'a Topic, Vec<SessionId>, Message) -> _;
    Topic::name: fn(&'a Topic) -> &'a TopicName;
    Topic::members: fn(&'a Topic) -> Vec<SessionId>;
    Topic::accounting: fn(&'a Topic) -> Accounting;
    Topics::names: fn(&'a Topics) -> Vec<TopicName>;
    Topics::publish: fn(&'a Topics, Message) -> _;
    WebSocket::path: fn(&'a WebSocket) -> &'a TopicName;
    WebSocket::param: fn(&'a WebSocket, &'a str) -> Option<&'a str>;
    WebSocket::principal: fn(&'a WebSocket) -> Option<&'a Principal>;
    WebSocket::is_open: fn(&'a WebSocket) -> bool;
    WebSocket::publish: fn(&'a WebSocket, &'a str, Message) -> _;
    WebSocket::send: fn(&'a WebSocket, Message) -> _;
    WebSocket::ping: fn(&'a WebSocket, Bytes) -> _;
    WebSocket::close: fn(&'a WebSocket, u16, Cow<'static, str>);
}

mod proto_types;
mod reports;

/// The constants.
fn constants() {
    let _: [usize; 5] = [
        Principal::MAX_BYTES,
        PushKey::MAX_BYTES,
        TopicName::MAX_BYTES,
        License::MAX_BYTES,
        Pending::MAX_WAITING,
    ];
    let _ = (id::Seq::FIRST, id::Epoch::FIRST, Grant::GRACE_DAYS, CloseCode::NONE);
    let _ = (Transport::ALL.iter(), Browser::ALL.iter());
}

/// What takes a type of the application's own.
async fn generic(addr: SocketAddr, tls: TlsFiles) -> Result<(), Box<dyn StdError>> {
    async fn echo(session: Session, message: Message) -> Result<(), Close> {
        session.send(message).await?;
        Ok(())
    }
    async fn greet(_: Session, name: String) -> Result<Reply<String>, Close> {
        Ok(Reply::Topic(name))
    }
    async fn plain(socket: WebSocket, message: Message) -> Result<(), Close> {
        let _ = socket.param("room");
        drop(message);
        Ok(())
    }
    struct Careful;
    impl Handler for Careful {
        async fn ready(&self, _: &Session) -> Result<(), Close> {
            Ok(())
        }
        async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
            echo(session.clone(), message).await
        }
    }
    struct Everything;
    impl Filter for Everything {
        fn publish(&self, _: &TopicName, message: Message) -> Result<Message, Refusal> {
            Ok(message)
        }
    }
    struct Nobody;
    impl Discover for Nobody {
        async fn addresses(&self) -> Result<Vec<SocketAddr>, Box<dyn StdError + Send + Sync>> {
            Ok(Vec::new())
        }
    }
    let node = Node::builder("app")
        .bind(addr)
        .bind(([127, 0, 0, 1], 0))
        .advertise(addr)
        .discover(Discovery::own(Nobody))
        .route("/echo", echo)
        .route("/greet", json(greet))
        .route("/careful", Careful)
        .handler("echo", echo)
        .websocket("/plain", plain)
        .filter("everything", "/{*rest}", Everything)
        .authenticate(async |_| Ok(None))
        .on_log_filter("info", |_| Ok(()))
        .on_reload(|| Ok(()))
        .start()
        .await?;
    node.serve(addr).await?;
    node.serve("localhost:0").await?;
    node.serve_tls(("localhost", 0), tls.clone()).await?;
    node.serve_grpc(addr).await?;
    node.serve_grpc_tls(addr, tls).await?;
    node.serve_control(addr, Control::new()).await?;
    Ok(())
}
