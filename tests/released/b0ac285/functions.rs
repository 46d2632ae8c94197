//! The functions at the top level of the crate.

use super::*;

signatures! {
    BoxHandler::new: fn(handler: impl Handler) -> BoxHandler;
    fallible::<F, Fut>: fn[F: Fn(Session, Message) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), HandlerError>> + Send](handle: F) -> Fallible<F>;
    json::<F, Fut, In, Out>: fn[F: Fn(Session, In) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Reply<Out>, Close>> + Send, In: DeserializeOwned + Send + 'static,
        Out: Serialize + Send + 'static](answer: F) -> Json<F, In, Out>;
    Members::current: fn(this: &Members) -> Roster;
    Members::changed: fn(this: &mut Members) -> impl Future<Output = Option<Roster>> + Send;
    OnlineChanges::next: fn(this: &mut OnlineChanges) -> impl Future<Output = Option<OnlineChange>> + Send;
    Presence::limit: fn(this: Presence, people: usize) -> Presence;
    Presence::count: fn(this: &Presence) -> usize;
    Presence::people: fn(this: &Presence) -> Option<Vec<Person>>;
    Presence::has: fn(this: &Presence, principal: &Principal) -> bool;
    Presence::changes: fn(this: &Presence) -> PresenceChanges;
    PresenceChanges::next: fn(this: &mut PresenceChanges) -> impl Future<Output = Option<PresenceChange>> +
        Send;
    Rest::texts_as: fn[S](this: Rest<S>, content_type: &'static str) -> Rest<S>;
    rest::<S, B>: fn[S: tower_service::Service<http::Request<Body>, Response = http::Response<B>,
        Error = Infallible> + Clone + Send + Sync + 'static, B: http_body::Body<Data: Send,
        Error: Into<Box<dyn StdError + Send + Sync>>> + Send + 'static](service: S) -> Rest<S> where
        [S::Future: Send];
    Rooms::new: fn() -> Rooms;
    Rooms::authorized: fn(authorize: impl Fn(&Session, &str, &str) -> bool + Send + Sync + 'static) -> Rooms;
    ClusterHandle::presence: fn(this: &ClusterHandle) -> Presence;
    ClusterHandle::watch_people: fn(this: &ClusterHandle, people: impl IntoIterator<Item = Principal>)
        -> OnlineChanges;
    ClusterHandle::node: fn(this: &ClusterHandle) -> NodeId;
    ClusterHandle::members: fn(this: &ClusterHandle) -> Members;
    ClusterHandle::session: fn(this: &ClusterHandle, id: SessionId) -> Option<Session>;
    ClusterHandle::topic: fn(this: &ClusterHandle, name: &str) -> Result<Topic, InvalidTopicName>;
    ClusterHandle::topics: fn(this: &ClusterHandle, pattern: &str) -> Result<Topics, InvalidPattern>;
    Session::broadcast_fleeting: fn(this: &Session, message: impl Into<Message>) -> Result<(), PublishError>;
    Session::broadcast_fleeting_in: fn(this: &Session, topic: &str, message: impl Into<Message>) -> Result<(),
        PublishError>;
    Session::send_fleeting: fn(this: &Session, message: impl Into<Message>) -> Result<(), PublishError>;
    Session::answer: fn(this: &Session, message: impl Into<Message>) -> impl Future<Output = Result<Receipt,
        PublishError>>;
    Session::answer: fn(this: &Session, message: impl Into<Message> + Send)
        -> impl Future<Output = Result<Receipt, PublishError>> + Send;
    Session::ask: fn(this: &Session, message: impl Into<Message>, within: Duration)
        -> impl Future<Output = Result<Message, AnswerError>>;
    Session::ask: fn(this: &Session, message: impl Into<Message> + Send, within: Duration)
        -> impl Future<Output = Result<Message, AnswerError>> + Send;
    Session::id: fn(this: &Session) -> SessionId;
    Session::path: fn(this: &'a Session) -> &'a TopicName;
    Session::cluster: fn(this: &Session) -> ClusterHandle;
    Session::topic: fn(this: &Session) -> Topic;
    Session::param: fn(this: &'a Session, name: &str) -> Option<&'a str>;
    Session::principal: fn(this: &'a Session) -> Option<&'a Principal>;
    Session::connection: fn(this: &Session) -> Option<Connection>;
    Session::request: fn(this: &Session) -> Option<ClientRequest>;
    Session::push_id: fn(this: &Session) -> Option<String>;
    Session::push_key: fn(this: &Session) -> Option<PushKey>;
    Session::send: fn(this: &Session, message: impl Into<Message>) -> impl Future<Output = Result<Receipt,
        PublishError>>;
    Session::send: fn(this: &Session, message: impl Into<Message> + Send)
        -> impl Future<Output = Result<Receipt, PublishError>> + Send;
    Session::join: fn(this: &Session, topic: &str) -> impl Future<Output = Result<(), JoinError>> + Send;
    Session::leave: fn(this: &Session, topic: &str) -> impl Future<Output = Result<(), JoinError>> + Send;
    Session::publish: fn(this: &Session, topic: &str, message: impl Into<Message>)
        -> impl Future<Output = Result<Receipt, PublishError>>;
    Session::publish: fn(this: &Session, topic: &str, message: impl Into<Message> + Send)
        -> impl Future<Output = Result<Receipt, PublishError>> + Send;
    Session::broadcast: fn(this: &Session, message: impl Into<Message>)
        -> impl Future<Output = Result<Receipt, PublishError>>;
    Session::broadcast: fn(this: &Session, message: impl Into<Message> + Send)
        -> impl Future<Output = Result<Receipt, PublishError>> + Send;
    Session::resume: fn(this: &Session) -> impl Future<Output = Result<(), ResumeError>> + Send;
    Session::close: fn(this: &Session, close: Close);
    Session::set_attribute::<T>: fn[T: Serialize + Sync + ?Sized](this: &Session, name: &str, value: &T)
        -> impl Future<Output = Result<(), AttributeError>>;
    Session::remove_attribute: fn(this: &Session, name: &str) -> impl Future<Output = Result<(),
        AttributeError>> + Send;
    Session::attribute::<T>: fn[T: DeserializeOwned](this: &Session, name: &str) -> Result<Option<T>,
        JsonError>;
    Subscription::next: fn(this: &mut Subscription) -> impl Future<Output = Option<SubscriptionEvent>> + Send;
    Subscription::position: fn(this: &'a Subscription) -> &'a Position;
    Receipt::id: fn(this: &Receipt) -> MessageId;
    Receipt::stored: fn(this: &Receipt, nodes: usize) -> impl Future<Output = Stored> + Send;
    Receipt::durable: fn(this: &Receipt) -> impl Future<Output = Result<(), NoDisk>> + Send;
    Receipt::settled: fn(this: &Receipt) -> impl Future<Output = Option<Ending>> + Send;
    Receipt::report: fn(this: &Receipt) -> MessageReport;
    Topic::publish_fleeting: fn(this: &Topic, message: impl Into<Message>) -> Result<(), PublishError>;
    Topic::history: fn(this: &Topic, before: Option<&Position>, at_most: usize) -> HistoryPage;
    Topic::presence: fn(this: &Topic) -> Presence;
    Topic::subscribe: fn(this: &Topic, start: StartAt) -> Subscription;
    Topic::subscribe_exclusive: fn(this: &Topic, name: &str, start: StartAt) -> Subscription;
    Topic::withdraw: fn(this: &Topic, id: MessageId) -> impl Future<Output = Result<(), WithdrawError>> +
        Send;
    Topic::exclude: fn(this: &Topic, id: MessageId, sessions: impl IntoIterator<Item = SessionId>)
        -> impl Future<Output = Result<(), WithdrawError>>;
    Topic::add: fn(this: &Topic, session: SessionId) -> impl Future<Output = Result<(), JoinError>> + Send;
    Topic::remove: fn(this: &Topic, session: SessionId) -> impl Future<Output = Result<(), JoinError>> + Send;
    Topic::resume: fn(this: &Topic) -> impl Future<Output = Result<(), ResumeError>> + Send;
    Topic::close: fn(this: &Topic) -> impl Future<Output = Result<(), ClosureError>> + Send;
    Topic::open: fn(this: &Topic) -> impl Future<Output = Result<(), ClosureError>> + Send;
    Topic::is_closed: fn(this: &Topic) -> bool;
    Topic::publish: fn(this: &Topic, message: impl Into<Message>) -> impl Future<Output = Result<Receipt,
        PublishError>>;
    Topic::publish: fn(this: &Topic, message: impl Into<Message> + Send)
        -> impl Future<Output = Result<Receipt, PublishError>> + Send;
    Topic::publish_to: fn(this: &Topic, sessions: impl IntoIterator<Item = SessionId>,
        message: impl Into<Message>) -> impl Future<Output = Result<Receipt, PublishError>>;
    Topic::publish_except: fn(this: &Topic, sessions: impl IntoIterator<Item = SessionId>,
        message: impl Into<Message>) -> impl Future<Output = Result<Receipt, PublishError>>;
    Topic::publish_once: fn(this: &Topic, key: &str, message: impl Into<Message>)
        -> impl Future<Output = Result<Receipt, PublishError>>;
    Topic::publish_once: fn(this: &Topic, key: &str, message: impl Into<Message> + Send)
        -> impl Future<Output = Result<Receipt, PublishError>> + Send;
    Topic::name: fn(this: &'a Topic) -> &'a TopicName;
    Topic::members: fn(this: &Topic) -> Vec<SessionId>;
    Topic::accounting: fn(this: &Topic) -> Accounting;
    Topic::publish_in: fn(this: &Topic, name: &str, delay: Duration, message: impl Into<Message>)
        -> impl Future<Output = Result<Stored, PublishError>>;
    Topic::publish_in: fn(this: &Topic, name: &str, delay: Duration, message: impl Into<Message> + Send)
        -> impl Future<Output = Result<Stored, PublishError>> + Send;
    Topic::publish_every: fn(this: &Topic, name: &str, period: Duration, message: impl Into<Message>)
        -> impl Future<Output = Result<Stored, PublishError>>;
    Topic::publish_every: fn(this: &Topic, name: &str, period: Duration, message: impl Into<Message> + Send)
        -> impl Future<Output = Result<Stored, PublishError>> + Send;
    Topic::cancel: fn(this: &Topic, name: &str) -> Result<bool, PublishError>;
    Topic::is_scheduled: fn(this: &Topic, name: &str) -> bool;
    Topics::subscribe: fn(this: &Topics, start: StartAt) -> Subscription;
    Topics::subscribe_exclusive: fn(this: &Topics, name: &str, start: StartAt) -> Subscription;
    Topics::names: fn(this: &Topics) -> Vec<TopicName>;
    Topics::publish: fn(this: &Topics, message: impl Into<Message>)
        -> impl Future<Output = Result<Vec<Receipt>, PublishError>>;
    Topics::publish: fn(this: &Topics, message: impl Into<Message> + Send)
        -> impl Future<Output = Result<Vec<Receipt>, PublishError>> + Send;
    WebSocket::path: fn(this: &'a WebSocket) -> &'a TopicName;
    WebSocket::param: fn(this: &'a WebSocket, name: &str) -> Option<&'a str>;
    WebSocket::principal: fn(this: &'a WebSocket) -> Option<&'a Principal>;
    WebSocket::subprotocol: fn(this: &'a WebSocket) -> Option<&'a str>;
    WebSocket::is_open: fn(this: &WebSocket) -> bool;
    WebSocket::publish: fn(this: &WebSocket, topic: &str, message: impl Into<Message>)
        -> impl Future<Output = Result<Receipt, PublishError>>;
    WebSocket::publish: fn(this: &WebSocket, topic: &str, message: impl Into<Message> + Send)
        -> impl Future<Output = Result<Receipt, PublishError>> + Send;
    WebSocket::send: fn(this: &WebSocket, message: impl Into<Message>) -> impl Future<Output = Result<(),
        SendError>>;
    WebSocket::send: fn(this: &WebSocket, message: impl Into<Message> + Send)
        -> impl Future<Output = Result<(), SendError>> + Send;
    WebSocket::ping: fn(this: &WebSocket, payload: impl Into<Bytes>) -> impl Future<Output = Result<(),
        SendError>>;
    WebSocket::ping: fn(this: &WebSocket, payload: impl Into<Bytes> + Send) -> impl Future<Output = Result<(),
        SendError>> + Send;
    WebSocket::close: fn(this: &WebSocket, code: u16, reason: impl Into<Cow<'static, str>>);
    Bridge::nats: fn(url: impl Into<String>, subject: impl Into<String>) -> Bridge;
    Bridge::jetstream: fn(url: impl Into<String>, stream: impl Into<String>) -> Bridge;
    Bridge::redis_stream: fn(url: impl Into<String>, key: impl Into<String>) -> Bridge;
    Bridge::socket_io_emitter: fn(url: impl Into<String>) -> Bridge;
    Bridge::socket_io_emitter_with_key: fn(url: impl Into<String>, key: impl Into<String>) -> Bridge;
    Bridge::into_topic: fn(this: Bridge, topic: impl Into<String>) -> Bridge;
    Bridge::from_topics: fn(this: Bridge, pattern: impl Into<String>) -> Bridge;
    Bridge::name: fn(this: Bridge, name: impl Into<String>) -> Bridge;
    Bridge::from_oldest: fn(this: Bridge) -> Bridge;
    Bridge::field: fn(this: Bridge, field: impl Into<String>) -> Bridge;
    Bridge::max_length: fn(this: Bridge, entries: u64) -> Bridge;
    Bridge::subject: fn(this: Bridge, subject: impl Into<String>) -> Bridge;
    Backplane::url: fn(url: impl Into<String>) -> Backplane;
    Backplane::own: fn(carrier: impl Carrier) -> Backplane;
    Datagrams::channels: fn(this: &'a Datagrams) -> &'a [String; 2];
    Datagrams::next: fn(this: &mut Datagrams) -> impl Future<Output = Datagram> + Send;
    Datagrams::try_next: fn(this: &mut Datagrams) -> Option<Datagram>;
    Datagrams::receive: fn(this: &Datagrams, payload: impl Into<Bytes>);
    Discovery::loopback: fn() -> Discovery;
    Discovery::multicast: fn() -> Discovery;
    Discovery::multicast_on::<I>: fn[I: Into<String>](interfaces: impl IntoIterator<Item = I>) -> Discovery;
    Discovery::seeds::<S>: fn[S: Into<String>](seeds: impl IntoIterator<Item = S>) -> Discovery;
    Discovery::dns: fn(name: impl Into<String>) -> Discovery;
    Discovery::own: fn(discover: impl Discover) -> Discovery;
    Security::auto: fn() -> Security;
    Security::secret: fn(secret: impl Into<Vec<u8>>) -> Security;
    Security::secret_file: fn(path: impl Into<PathBuf>) -> Security;
    Security::passphrase: fn(passphrase: impl Into<String>) -> Security;
    Security::pki: fn(authorities: impl Into<PathBuf>, certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>) -> Security;
    Security::accepting: fn(this: Security, other: Security) -> Security;
    Security::sealing: fn(this: Security, secret: Security) -> Security;
    ClientRequest::since: fn(this: &ClientRequest) -> SystemTime;
    ClientRequest::address: fn(this: &ClientRequest) -> Option<SocketAddr>;
    ClientRequest::query: fn(this: &'a ClientRequest) -> &'a str;
    ClientRequest::headers: fn(this: &'a ClientRequest) -> impl Iterator<Item = (&'a str, &'a str)>;
    ClientRequest::header: fn(this: &'a ClientRequest, name: &str) -> Option<&'a str>;
    ClientRequest::user_agent: fn(this: &'a ClientRequest) -> Option<&'a str>;
    Evidence::name: fn(this: Evidence) -> &'static str;
    Transport::name: fn(this: Transport) -> &'static str;
    Control::new: fn() -> Control;
    Control::token: fn(this: Control, name: impl Into<String>, role: Role, token: impl AsRef<str>) -> Control;
    Control::random_token: fn() -> String;
    Control::allow_host: fn(this: Control, host: impl Into<String>) -> Control;
    Control::tls: fn(this: Control, files: TlsFiles) -> Control;
    Browser::of: fn(user_agent: Option<&str>) -> Browser;
    Browser::name: fn(this: Browser) -> &'static str;
    Refusal::new: fn(reason: impl Into<String>) -> Refusal;
    Refusal::reason: fn(this: &'a Refusal) -> &'a str;
    Statistics::delivered: fn(this: &Statistics) -> u64;
    Statistics::clean: fn(this: &Statistics) -> u64;
    Statistics::dirty: fn(this: &Statistics) -> u64;
    Times::count: fn(this: &Times) -> u64;
    Times::quantile: fn(this: &Times, part: f64) -> Option<Duration>;
    MessageId::new: const fn(origin: NodeId, seq: id::Seq) -> MessageId;
    NodeId::from_bits: const fn(bits: u64) -> NodeId;
    NodeId::to_bits: const fn(this: NodeId) -> u64;
    NodeId::short: fn(this: NodeId) -> String;
    Principal::new: fn(name: &str) -> Result<Principal, InvalidPrincipal>;
    Principal::until: fn(this: Principal, end: SystemTime) -> Principal;
    Principal::as_str: fn(this: &'a Principal) -> &'a str;
    SessionId::from_bits: const fn(bits: u128) -> SessionId;
    SessionId::to_bits: const fn(this: SessionId) -> u128;
    TopicName::parse: fn(name: &str) -> Result<TopicName, InvalidTopicName>;
    TopicName::private: fn(session: SessionId) -> TopicName;
    TopicName::private_session: fn(this: &TopicName) -> Option<SessionId>;
    TopicName::as_str: fn(this: &'a TopicName) -> &'a str;
    Grant::new: fn(customer: impl Into<String>, max_nodes: u32) -> Result<Grant, InvalidLicense>;
    Grant::for_days: fn(this: Grant, now: SystemTime, days: u32) -> Grant;
    Grant::end: fn(this: &Grant) -> Option<impl Display + use<>>;
    Grant::has_feature: fn(this: &Grant, name: &str) -> bool;
    License::verify: fn(token: impl AsRef<[u8]>, vendors: &[PublicKey]) -> Result<License, InvalidLicense>;
    License::inspect: fn(token: impl AsRef<[u8]>) -> Result<Grant, InvalidLicense>;
    License::grant: fn(this: &'a License) -> &'a Grant;
    License::validity: fn(this: &License, now: SystemTime) -> Validity;
    License::check: fn(this: &License, cluster: &str, now: SystemTime) -> Result<(), NotInForce>;
    License::max_nodes: fn(this: &License) -> NonZeroU32;
    License::id: fn(this: &'a License) -> &'a str;
    PublicKey::read: fn(file: impl AsRef<[u8]>) -> Result<PublicKey, InvalidKey>;
    SigningKey::generate: fn() -> SigningKey;
    SigningKey::from_bytes: fn(bytes: [u8; 32]) -> SigningKey;
    SigningKey::read: fn(file: impl AsRef<[u8]>) -> Result<SigningKey, InvalidKey>;
    SigningKey::public_key: fn(this: &SigningKey) -> PublicKey;
    SigningKey::issue: fn(this: &SigningKey, grant: &Grant) -> Result<License, InvalidLicense>;
    SigningKey::to_text: fn(this: &SigningKey) -> String;
    Validity::allows_start: fn(this: Validity) -> bool;
    Message::text: fn(text: impl Into<String>) -> Message;
    Message::binary: fn(bytes: impl Into<Bytes>) -> Message;
    Message::from_utf8: fn(bytes: Bytes) -> Result<Message, Utf8Error>;
    Message::as_text: fn(this: &'a Message) -> Option<&'a str>;
    Message::is_text: fn(this: &Message) -> bool;
    Message::as_bytes: fn(this: &'a Message) -> &'a Bytes;
    Message::len: fn(this: &Message) -> usize;
    Message::is_empty: fn(this: &Message) -> bool;
    Message::traced: fn(this: Message, trace: TraceContext) -> Message;
    Message::trace: fn(this: &Message) -> Option<TraceContext>;
    Message::json::<T>: fn[T: Serialize + ?Sized](value: &T) -> Result<Message, JsonError>;
    Message::parse_json::<T>: fn[T: DeserializeOwned](this: &Message) -> Result<T, JsonError>;
    TraceContext::new: const fn(trace: u128, span: u64, flags: u8) -> TraceContext;
    TraceContext::trace: const fn(this: TraceContext) -> u128;
    TraceContext::span: const fn(this: TraceContext) -> u64;
    TraceContext::flags: const fn(this: TraceContext) -> u8;
    Builder::bridge: fn(this: Builder, bridge: Bridge) -> Builder;
    Builder::bind::<Form>: fn[Form](this: Builder, addr: impl IntoAddress<Form>) -> Builder;
    Builder::socket: fn(this: Builder, socket: UdpSocket) -> Builder;
    Builder::own_socket: fn(this: Builder, socket: impl DatagramSocket) -> Builder;
    Builder::backplane: fn(this: Builder, backplane: impl Into<Backplane>) -> Builder;
    Builder::advertise::<Form>: fn[Form](this: Builder, addr: impl IntoAddress<Form>) -> Builder;
    Builder::authenticate::<F, Fut>: fn[F: Fn(http::request::Parts) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Option<Principal>, http::Response<Bytes>>> + Send +
        'static](this: Builder, authenticate: F) -> Builder;
    Builder::authenticate_with_headers::<F, Fut>: fn[F: Fn(http::request::Parts) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(Option<Principal>, http::HeaderMap), http::Response<Bytes>>> + Send +
        'static](this: Builder, authenticate: F) -> Builder;
    Builder::handler: fn(this: Builder, name: impl AsRef<str>, handler: impl Handler) -> Builder;
    Builder::filter: fn(this: Builder, name: impl Into<String>, pattern: impl Into<String>,
        filter: impl Filter) -> Builder;
    Builder::history: fn(this: Builder, pattern: &str, history: History) -> Builder;
    Builder::last_value: fn(this: Builder, pattern: &str) -> Builder;
    Builder::on_log_filter::<F>: fn[F: Fn(&str) -> Result<(), String> + Send + Sync + 'static](this: Builder,
        in_force: impl Into<String>, set: F) -> Builder;
    Builder::on_reload::<F>: fn[F: Fn() -> Result<(), String> + Send + Sync + 'static](this: Builder,
        reload: F) -> Builder;
    Builder::route: fn(this: Builder, path: &str, handler: impl Handler) -> Builder;
    Builder::share_presence: fn(this: Builder, path: &str, attributes: &[&str]) -> Builder;
    Builder::websocket: fn(this: Builder, path: &str, handler: impl WebSocketHandler) -> Builder;
    Builder::discover: fn(this: Builder, discovery: Discovery) -> Builder;
    Builder::seed: fn(this: Builder, seed: impl Into<String>) -> Builder;
    Builder::security: fn(this: Builder, security: Security) -> Builder;
    Builder::secret_file: fn(this: Builder, path: impl Into<PathBuf>) -> Builder;
    Builder::role: fn(this: Builder, role: impl Into<String>) -> Builder;
    Builder::tag: fn(this: Builder, name: impl Into<String>, value: impl Into<String>) -> Builder;
    Builder::public_url: fn(this: Builder, url: impl Into<String>) -> Builder;
    Builder::allow_origin: fn(this: Builder, origin: impl Into<String>) -> Builder;
    Builder::allow_host: fn(this: Builder, host: impl Into<String>) -> Builder;
    Builder::subprotocol: fn(this: Builder, name: impl Into<String>) -> Builder;
    Builder::jsonp: fn(this: Builder, is_allowed: bool) -> Builder;
    Builder::browser_cookies: fn(this: Builder, are_given: bool) -> Builder;
    Builder::limits: fn(this: Builder, limits: Limits) -> Builder;
    Builder::max_connections: fn(this: Builder, connections: usize) -> Builder;
    Builder::max_parked_polls: fn(this: Builder, polls: usize) -> Builder;
    Builder::max_posted_bytes: fn(this: Builder, bytes: usize) -> Builder;
    Builder::max_sessions: fn(this: Builder, sessions: usize) -> Builder;
    Builder::max_topics: fn(this: Builder, topics: usize) -> Builder;
    Builder::slow_consumers: fn(this: Builder, policy: SlowConsumers) -> Builder;
    Builder::flight_recorder: fn(this: Builder, sessions: usize, deliveries: usize) -> Builder;
    Builder::durability: fn(this: Builder, durability: Durability) -> Builder;
    Builder::store: fn(this: Builder, path: impl Into<PathBuf>) -> Builder;
    Builder::license: fn(this: Builder, license: License) -> Builder;
    Builder::max_unlicensed_nodes: fn(this: Builder, nodes: u32, vendors: impl IntoIterator<Item = PublicKey>)
        -> Builder;
    Builder::standby: fn(this: Builder, waits: bool) -> Builder;
    Builder::start: fn(this: Builder) -> impl Future<Output = Result<Node, StartError>> + Send;
    Builder::socket_io: fn(this: Builder, io: socketio::SocketIo) -> Builder;
    MemberEvents::next: fn(this: &mut MemberEvents) -> impl Future<Output = Option<MemberEvent>> + Send;
    Node::serve_control: fn(this: &Node, addr: impl ToSocketAddrs, control: Control)
        -> impl Future<Output = Result<(), ControlError>>;
    Node::serve_control: fn(this: &Node, addr: impl ToSocketAddrs + Send, control: Control)
        -> impl Future<Output = Result<(), ControlError>> + Send;
    Node::serve_control_listener: fn(this: &Node, listener: TcpListener, control: Control)
        -> impl Future<Output = Result<(), ControlError>> + Send;
    Node::control_service: fn(this: &Node, path: &str, control: Control) -> Result<ControlService,
        ControlError>;
    Node::bridges: fn(this: &Node) -> Vec<report::BridgeReport>;
    Node::drain: fn(this: &Node, pace: Pace) -> impl Future<Output = ()> + Send;
    Node::events: fn(this: &Node) -> NodeEvents;
    Node::explain: fn(this: &Node, message: MessageId, session: SessionId) -> Explanation;
    Node::explain_everywhere: fn(this: &Node, message: MessageId, session: SessionId)
        -> impl Future<Output = report::ExplanationReport> + Send;
    Node::message_details: fn(this: &Node, message: MessageId)
        -> impl Future<Output = Option<report::MessageDetails>> + Send;
    Node::session_reports: fn(this: &Node, filter: &report::SessionFilter, after: Option<SessionId>,
        limit: NonZeroUsize) -> impl Future<Output = Result<report::Page<report::SessionReport>,
        InvalidSessionFilter>> + Send;
    Node::session_details: fn(this: &Node, id: SessionId)
        -> impl Future<Output = Option<report::SessionDetails>> + Send;
    Node::people_reports: fn(this: &Node, topic: Option<&TopicName>, limit: NonZeroUsize)
        -> report::Page<report::PersonReport>;
    Node::explain_presence: fn(this: &Node, person: &str, topic: Option<&TopicName>)
        -> impl Future<Output = Result<report::PresenceReport, InvalidPrincipal>> + Send;
    Node::topic_reports: fn(this: &Node, prefix: &str, after: Option<&TopicName>, limit: NonZeroUsize)
        -> impl Future<Output = report::Page<report::TopicReport>> + Send;
    Node::schedule_reports: fn(this: &Node, after: Option<&str>, limit: NonZeroUsize)
        -> report::Page<report::ScheduleReport>;
    Node::subscription_reports: fn(this: &Node, after: Option<&str>, limit: NonZeroUsize)
        -> report::Page<report::SubscriptionReport>;
    Node::closed_topics: fn(this: &Node) -> Vec<TopicName>;
    Node::topic_report: fn(this: &Node, name: &TopicName) -> Option<report::TopicReport>;
    Node::message_reports: fn(this: &Node, name: &TopicName, before: Option<MessageId>, limit: NonZeroUsize)
        -> impl Future<Output = Option<report::Page<report::MessageEntry>>> + Send;
    Node::reader_reports: fn(this: &Node, name: &TopicName, after: Option<SessionId>, limit: NonZeroUsize)
        -> impl Future<Output = Option<report::Page<report::ReaderReport>>> + Send;
    Node::report: fn(this: &Node) -> report::NodeReport;
    Node::report_of: fn(this: &Node, node: NodeId) -> impl Future<Output = Result<report::NodeReport,
        AskError>> + Send;
    Node::cluster_report: fn(this: &Node) -> impl Future<Output = report::ClusterReport> + Send;
    Node::listen: fn(this: &Node, on: impl IntoListener) -> Result<NodeServer, ServeError>;
    Node::serve: fn(this: &Node, addr: impl ToSocketAddrs) -> impl Future<Output = Result<(), ServeError>>;
    Node::serve: fn(this: &Node, addr: impl ToSocketAddrs + Send) -> impl Future<Output = Result<(),
        ServeError>> + Send;
    Node::serve_tls: fn(this: &Node, addr: impl ToSocketAddrs, files: TlsFiles)
        -> impl Future<Output = Result<(), ServeError>>;
    Node::serve_tls: fn(this: &Node, addr: impl ToSocketAddrs + Send, files: TlsFiles)
        -> impl Future<Output = Result<(), ServeError>> + Send;
    Node::serve_listener: fn(this: &Node, listener: TcpListener) -> impl Future<Output = Result<(),
        ServeError>> + Send;
    Node::serve_listener_tls: fn(this: &Node, listener: TcpListener, files: TlsFiles)
        -> impl Future<Output = Result<(), ServeError>> + Send;
    Node::serve_app::<S, B>: fn[S: tower_service::Service<http::Request<RequestBody>,
        Response = http::Response<B>, Error = Infallible> + Clone + Send + 'static,
        B: http_body::Body<Data: Send, Error: Into<Box<dyn StdError + Send + Sync>>> + Send +
        'static](this: &Node, listener: TcpListener, app: S) -> impl Future<Output = Result<(), ServeError>>
        where [S::Future: Send];
    Node::serve_app_tls::<S, B>: fn[S: tower_service::Service<http::Request<RequestBody>,
        Response = http::Response<B>, Error = Infallible> + Clone + Send + 'static,
        B: http_body::Body<Data: Send, Error: Into<Box<dyn StdError + Send + Sync>>> + Send +
        'static](this: &Node, listener: TcpListener, app: S, files: TlsFiles)
        -> impl Future<Output = Result<(), ServeError>> where [S::Future: Send];
    Node::serve_grpc: fn(this: &Node, addr: impl ToSocketAddrs) -> impl Future<Output = Result<(),
        ServeError>>;
    Node::serve_grpc: fn(this: &Node, addr: impl ToSocketAddrs + Send) -> impl Future<Output = Result<(),
        ServeError>> + Send;
    Node::serve_grpc_tls: fn(this: &Node, addr: impl ToSocketAddrs, files: TlsFiles)
        -> impl Future<Output = Result<(), ServeError>>;
    Node::serve_grpc_tls: fn(this: &Node, addr: impl ToSocketAddrs + Send, files: TlsFiles)
        -> impl Future<Output = Result<(), ServeError>> + Send;
    Node::serve_grpc_listener: fn(this: &Node, listener: TcpListener) -> impl Future<Output = Result<(),
        ServeError>> + Send;
    Node::namespace: fn(this: &Node, name: &str) -> Result<socketio::Broadcast, InvalidTopicName>;
    Node::statistics: fn(this: &Node) -> Option<Statistics>;
    Node::count_statistics: fn(this: &Node, on: bool);
    Node::locate: fn(this: &Node, id: SessionId) -> Option<Session>;
    Node::swap: fn(this: &Node, template: &str, name: &str) -> Result<(), SwapError>;
    Node::routes: fn(this: &Node) -> Vec<RouteInfo>;
    Node::handlers: fn(this: &Node) -> Vec<String>;
    Node::filters: fn(this: &Node) -> Vec<FilterInfo>;
    Node::remove_filter: fn(this: &Node, name: &str) -> Result<(), FilterError>;
    Node::order_filters: fn(this: &Node, names: &[&str]) -> Result<(), FilterError>;
    Node::limits: fn(this: &Node) -> Limits;
    Node::set_limits: fn(this: &Node, limits: Limits) -> Result<(), InvalidLimit>;
    Node::builder: fn(cluster: impl Into<String>) -> Builder;
    Node::id: fn(this: &Node) -> NodeId;
    Node::addr: fn(this: &Node) -> SocketAddr;
    Node::members: fn(this: &Node) -> Members;
    Node::member_events: fn(this: &Node) -> MemberEvents;
    Node::license: fn(this: &Node) -> Option<License>;
    Node::store_state: fn(this: &Node) -> Option<StoreState>;
    Node::recovered: fn(this: &Node) -> Option<Recovered>;
    Node::cluster: fn(this: &Node) -> ClusterHandle;
    Node::topic: fn(this: &Node, name: &str) -> Result<Topic, InvalidTopicName>;
    Node::topics: fn(this: &Node, pattern: &str) -> Result<Topics, InvalidPattern>;
    Node::receipt: fn(this: &Node, id: MessageId) -> Receipt;
    Node::accounting: fn(this: &Node) -> Accounting;
    Node::service: fn(this: &Node) -> NodeService;
    Node::grpc_service: fn(this: &Node) -> NodeService;
    Node::ended: fn(this: &Node) -> impl Future<Output = Result<(), ServeError>> + Send;
    Node::shutdown: fn(this: &Node) -> impl Future<Output = ()> + Send;
    NodeEvents::next: fn(this: &mut NodeEvents) -> impl Future<Output = Option<NodeEvent>> + Send;
    NodeServer::local_addr: fn(this: &NodeServer) -> SocketAddr;
    NodeServer::app::<S, B>: fn[S: tower_service::Service<http::Request<RequestBody>,
        Response = http::Response<B>, Error = Infallible> + Clone + Send + 'static,
        B: http_body::Body<Data: Send, Error: Into<Box<dyn StdError + Send + Sync>>> + Send +
        'static](this: NodeServer, app: S) -> NodeServer where [S::Future: Send];
    NodeServer::grpc: fn(this: NodeServer) -> NodeServer;
    NodeServer::tls: fn(this: NodeServer, files: TlsFiles) -> NodeServer;
    NodeServer::shutdown_on: fn(this: NodeServer, signal: impl Future + Send + 'static) -> NodeServer;
    NodeServer::pace: fn(this: NodeServer, pace: Pace) -> NodeServer;
    Accounting::unaccounted: fn(this: &Accounting) -> u64;
    Close::new: fn(code: CloseCode, reason: impl Into<Cow<'static, str>>) -> Close;
    Close::go_to: fn(url: &str) -> Close;
    Close::destination: fn(code: u16, reason: &'a str) -> Option<&'a str>;
    CloseCode::get: const fn(this: CloseCode) -> u16;
    CloseCode::may_be_sent: const fn(code: u16) -> bool;
    Dropped::total: fn(this: &Dropped) -> u64;
    Member::has_told: fn(this: &Member) -> bool;
    Member::state: fn(this: &Member) -> MemberState;
    Member::role: fn(this: &'a Member) -> Option<&'a str>;
    Member::tags: fn(this: &'a Member) -> &'a BTreeMap<String, String>;
    Member::url: fn(this: &'a Member) -> Option<&'a str>;
    Outcome::name: fn(this: Outcome) -> &'static str;
    Pace::turn: fn(this: Pace, number: usize, total: usize) -> Duration;
    Person::attribute::<T>: fn[T: DeserializeOwned](this: &Person, name: &str) -> Result<Option<T>,
        JsonError>;
    Position::new: const fn() -> Position;
    Position::advance: fn(this: &mut Position, origin: NodeId, next: id::Seq) -> bool;
    Position::merge: fn(this: &mut Position, other: &Position) -> bool;
    Position::meet: fn(this: &mut Position, other: &Position);
    Position::forget: fn(this: &mut Position, origin: NodeId);
    Position::get: fn(this: &Position, origin: NodeId) -> id::Seq;
    Position::covers: fn(this: &Position, id: MessageId) -> bool;
    Position::includes: fn(this: &Position, other: &Position) -> bool;
    Position::iter: fn(this: &Position) -> impl Iterator<Item = (NodeId, id::Seq)>;
    Position::total: fn(this: &Position) -> u64;
    Position::token: fn(this: &Position) -> String;
    Position::parse_token: fn(token: &str) -> Result<Position, InvalidToken>;
    Roster::new: fn(this: Member, others: impl IntoIterator<Item = Member>) -> Roster;
    Roster::members: fn(this: &'a Roster) -> &'a [Member];
    Roster::protocol: fn(this: &Roster) -> u16;
    Roster::get: fn(this: &'a Roster, id: NodeId) -> Option<&'a Member>;
    Tally::unaccounted: fn(this: &Tally) -> u64;
    TlsFiles::new: fn(certificates: impl Into<PathBuf>, key: impl Into<PathBuf>) -> TlsFiles;
}
