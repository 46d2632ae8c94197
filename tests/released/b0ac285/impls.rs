//! The traits that types implement.

use super::*;

implements! {
    Debug | Send | Sync | Unpin: BoxHandler, Fallible<String>, HandlerError, Json<String, String, String>,
        Subscription, Datagrams, Builder, MemberEvents, NodeEvents, RequestBody, client::Client,
        client::Pushed, socketio::Event;
    Clone | Debug | Eq | PartialEq | Send | Sync | Unpin: HistoryPage, RouteInfo, PublishedMessage,
        SubscriptionEvent, MessageReport, WebSocketEnd, ClientRequest, FilterInfo, Refusal, Close, Fate, Gap,
        NodeEvent, Pending, Person, TlsFiles, StoreState, client::OlderMessages, client::Event,
        client::Received, client::Person, socketio::Refusal;
    Clone | Copy | Debug | Eq | PartialEq | Send | Sync | Unpin: Reply<u8>, Stored, Connections,
        CloseCode, Older, client::Acknowledgement;
    Clone | Debug | Send | Sync | Unpin: Members, Presence, Rest<String>, ClusterHandle, Session, Receipt,
        Topic, Topics, WebSocket, Bridge, Datagram, Discovery, ControlService, SigningKey, Node, NodeService,
        client::ClientBuilder, client::Pusher, sim::Client, sim::SocketIoClient, socketio::Broadcast,
        socketio::Connected, socketio::Visitor, socketio::Socket;
    Debug | Send | Unpin: OnlineChanges, PresenceChanges, NodeServer;
    Debug | Default | Send | Sync | Unpin: Rooms, Control, Body, socketio::Namespace, socketio::SocketIo;
    Clone | Debug | Display | Eq | PartialEq | Send | StdError | Sync | Unpin: InvalidRoute, AttributeError,
        PublishError, InvalidPattern, InvalidLicense, NotInForce, AnswerError, JsonError,
        InvalidSessionFilter, InvalidAnnouncement, client::ConnectError, client::PushError,
        client::HistoryError;
    Clone | Copy | Debug | Display | Eq | PartialEq | Send | StdError | Sync | Unpin: SwapError, ClosureError,
        JoinError, NoDisk, ResumeError, WithdrawError, SendError, FilterError, InvalidPrincipal,
        InvalidPushKey, InvalidTopicName, InvalidKey, InvalidTraceContext, InvalidLimit, InvalidToken,
        id::InvalidId;
    Debug | Display | Send | StdError | Sync | Unpin: AskError, ControlError, Error, ServeError, StartError,
        TlsError;
    Clone | Debug | Display | Send | Sync | Unpin: Backplane;
    Clone | Debug | Default | Send | Sync | Unpin: Security;
    Clone | Copy | Debug | Eq | Hash | PartialEq | Send | Sync | Unpin: Connection, Transport;
    Clone | Copy | Debug | Eq | Hash | Ord | PartialEq | PartialOrd | Send | Sync | Unpin: Evidence, Browser;
    Clone | Copy | Debug | DeserializeOwned | Eq | Ord | PartialEq | PartialOrd | Send | Serialize | Sync |
        Unpin: Role;
    Clone | Debug | Default | Eq | PartialEq | Send | Sync | Unpin: OnlineChange, PresenceChange, Statistics,
        Times, Limits, StartAt, Recovered, socketio::Arguments;
    Clone | Copy | Debug | DeserializeOwned | Display | Eq | Hash | Ord | PartialEq | PartialOrd | Send |
        Serialize | Sync | Unpin: MessageId, NodeId, SessionId, Level;
    Clone | Debug | DeserializeOwned | Display | Eq | Hash | Ord | PartialEq | PartialOrd | Send | Serialize |
        Sync | Unpin: Principal, PushKey, TopicName;
    Clone | Debug | DeserializeOwned | Eq | PartialEq | Send | Serialize | Sync | Unpin: Grant;
    Clone | Debug | Display | Eq | PartialEq | Send | Sync | Unpin: License, Member, MemberEvent, Cut;
    Clone | Copy | Debug | Display | Eq | Hash | PartialEq | Send | Sync | Unpin: PublicKey;
    Clone | Copy | Debug | Eq | Ord | PartialEq | PartialOrd | Send | Sync | Unpin: Validity;
    Clone | Debug | Eq | Hash | PartialEq | Send | Sync | Unpin: Message;
    Clone | Copy | Debug | DeserializeOwned | Display | Eq | Hash | PartialEq | Send | Serialize | Sync |
        Unpin: TraceContext;
    AddAssign | Clone | Copy | Debug | Default | Eq | PartialEq | Send | Sum | Sync | Unpin: Accounting;
    Clone | Copy | Debug | DeserializeOwned | Eq | PartialEq | Send | Serialize | Sync | Unpin: CloseReason,
        Detachment, DropCause, Ending, Outcome, What;
    AddAssign | Clone | Copy | Debug | Default | Eq | PartialEq | Send | Sync | Unpin: Dropped, Tally;
    Clone | Copy | Debug | Default | Eq | PartialEq | Send | Sync | Unpin: Durability, History, Pace,
        SlowConsumers;
    Clone | Debug | DeserializeOwned | PartialEq | Send | Serialize | Sync | Unpin: Explanation, Step;
    Clone | Copy | Debug | Default | Display | Eq | PartialEq | Send | Sync | Unpin: MemberState;
    Clone | Debug | Default | DeserializeOwned | Display | Eq | Hash | PartialEq | Send | Serialize | Sync |
        Unpin: Position;
    Clone | Debug | Default | Display | Eq | PartialEq | Send | Sync | Unpin: Roster;
    Clone | Debug | DeserializeOwned | Eq | Hash | Ord | PartialEq | PartialOrd | Send | Serialize | Sync |
        Unpin: id::Cause;
    Clone | Copy | Debug | DeserializeOwned | Eq | Hash | Ord | PartialEq | PartialOrd | Send | Serialize |
        Sync | Unpin: id::BrowserId;
    Clone | Copy | Debug | Default | DeserializeOwned | Display | Eq | Hash | Ord | PartialEq | PartialOrd |
        Send | Serialize | Sync | Unpin: id::Seq, id::Epoch;
    Clone | Debug | Default | DeserializeOwned | PartialEq | Send | Serialize | Sync |
        Unpin: report::AccountingReport, report::DroppedReport, report::FateReport, report::MessageDetails,
        report::MessageEntry, report::ReaderReport, report::ScheduleReport, report::SubscriptionReport,
        report::TopicReport, report::BridgeReport, report::BrowserCount, report::ClusterReport,
        report::ConnectionCount, report::FilterReport, report::JournalReport, report::LicenseReport,
        report::LimitsPatch, report::LimitsReport, report::LinkReport, report::MemberReport,
        report::NodeReport, report::ReasonCount, report::RouteReport, report::ServerReport,
        report::StatisticsReport, report::TimesReport, report::TotalsReport, report::UsageReport,
        report::WebSocketReport, report::ConnectionReport, report::ExplanationReport, report::KeptReport,
        report::MembershipReport, report::PersonReport, report::PresenceReport, report::RequestReport,
        report::SessionDetails, report::SessionFilter, report::SessionReport, report::StepReport,
        report::EventReport, report::AuditEntry, report::Page<String>;
    Clone | Debug | Default | DeserializeOwned | Eq | PartialEq | Send | Serialize | Sync |
        Unpin: report::WarningReport;
    Debug | Unpin: sim::Builder, sim::Cluster;
    Clone | Debug | Default | DeserializeOwned | Eq | Hash | PartialEq | Send | Serialize | Sync |
        Unpin: socketio::Binary;
    Clone | Debug | Display | Send | StdError | Sync | Unpin: socketio::AcknowledgeError, socketio::EmitError;
    Clone | Copy | Debug | Display | Send | StdError | Sync | Unpin: socketio::RoomError;
}

impls! {
    F: Handler [F: Fn(Session, Message) -> Fut + Send + Sync + 'static, Fut: Future<Output = Result<(),
        Close>> + Send];
    Arc<H>: Handler [H: Handler];
    BoxHandler: Handler;
    Fallible<F>: Handler [F: Fn(Session, Message) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), HandlerError>> + Send];
    Json<F, In, Out>: Handler [F: Fn(Session, In) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Reply<Out>, Close>> + Send, In: DeserializeOwned + Send + 'static,
        Out: Serialize + Send + 'static];
    Rest<S>: Handler [S: tower_service::Service<http::Request<Body>, Response = http::Response<B>,
        Error = Infallible> + Clone + Send + Sync + 'static, B: http_body::Body<Data: Send,
        Error: Into<Box<dyn StdError + Send + Sync>>> + Send + 'static] where [S::Future: Send];
    Rooms: Handler;
    Close: From<HandlerError>;
    HandlerError: From<Close>;
    HandlerError: From<E> [E: StdError + Send + Sync + 'static];
    Members: Stream<Item = Roster>;
    OnlineChanges: Stream<Item = OnlineChange>;
    PresenceChanges: Stream<Item = PresenceChange>;
    StartError: From<InvalidRoute>;
    Close: From<AttributeError>;
    AttributeError: From<JsonError>;
    Subscription: Stream<Item = SubscriptionEvent>;
    Close: From<JoinError>;
    JoinError: From<InvalidTopicName>;
    Error: From<JoinError>;
    socketio::RoomError: From<JoinError>;
    Close: From<PublishError>;
    PublishError: From<InvalidPushKey>;
    PublishError: From<InvalidTopicName>;
    PublishError: From<(String, Refusal)>;
    Error: From<PublishError>;
    socketio::EmitError: From<PublishError>;
    Close: From<SendError>;
    F: WebSocketHandler [F: Fn(WebSocket, Message) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), Close>> + Send];
    Backplane: From<&'a str>;
    Backplane: From<String>;
    tokio::net::UdpSocket: DatagramSocket;
    ControlError: From<ServeError>;
    Error: From<ControlError>;
    ControlService: tower_service::Service<http::Request<B>, Response = http::Response<Body>,
        Error = Infallible> [B: http_body::Body<Data = Bytes> + Send + 'static] where
        [B::Error: Into<Box<dyn StdError + Send + Sync>>];
    ControlService: hyper::service::Service<http::Request<B>, Response = http::Response<Body>,
        Error = Infallible> [B: http_body::Body<Data = Bytes> + Send + 'static] where
        [B::Error: Into<Box<dyn StdError + Send + Sync>>];
    Error: From<InvalidPattern>;
    Error: From<InvalidTopicName>;
    Error: From<JsonError>;
    Error: From<ServeError>;
    Error: From<StartError>;
    F: Filter [F: Fn(&TopicName, Message) -> Result<Message, Refusal> + Send + Sync + 'static];
    Close: From<Refusal>;
    socketio::EmitError: From<InvalidTopicName>;
    socketio::RoomError: From<InvalidTopicName>;
    MessageId: FromStr<Err = id::InvalidId>;
    NodeId: FromStr<Err = id::InvalidId>;
    Principal: FromStr<Err = InvalidPrincipal>;
    PushKey: FromStr<Err = InvalidPushKey>;
    SessionId: FromStr<Err = id::InvalidId>;
    TopicName: Deref<Target = str>;
    TopicName: Borrow<str>;
    PublicKey: FromStr<Err = InvalidKey>;
    SigningKey: FromStr<Err = InvalidKey>;
    Close: From<JsonError>;
    socketio::EmitError: From<JsonError>;
    Message: From<&'a str>;
    Message: From<String>;
    Message: From<Vec<u8>>;
    Message: From<Bytes>;
    TraceContext: FromStr<Err = InvalidTraceContext>;
    A: IntoAddress<SocketAddr> [A: Into<SocketAddr>];
    &'a str: IntoAddress<String>;
    String: IntoAddress<String>;
    TcpListener: IntoListener;
    tokio::net::TcpListener: IntoListener;
    &'a str: IntoListener;
    String: IntoListener;
    &'a String: IntoListener;
    (&'a str, u16): IntoListener;
    (String, u16): IntoListener;
    SocketAddr: IntoListener;
    SocketAddrV4: IntoListener;
    SocketAddrV6: IntoListener;
    &'a [SocketAddr]: IntoListener;
    (IpAddr, u16): IntoListener;
    (Ipv4Addr, u16): IntoListener;
    (Ipv6Addr, u16): IntoListener;
    StartError: From<InvalidLimit>;
    MemberEvents: Stream<Item = MemberEvent>;
    NodeEvents: Stream<Item = NodeEvent>;
    NodeServer: IntoFuture<Output = Result<(), ServeError>>;
    ServeError: From<TlsError>;
    StartError: From<InvalidAnnouncement>;
    CloseReason: From<u8>;
    u8: From<CloseReason>;
    Detachment: From<u8>;
    u8: From<Detachment>;
    Position: FromStr<Err = InvalidToken>;
    Position: FromIterator<(NodeId, id::Seq)>;
    Body: From<Bytes>;
    Body: http_body::Body<Data = Bytes, Error = Infallible>;
    NodeService: tower_service::Service<http::Request<B>, Response = http::Response<Body>, Error = Infallible>
        [B: http_body::Body<Data = Bytes> + Send + 'static] where [B::Error: Into<Box<dyn StdError + Send +
        Sync>>];
    NodeService: hyper::service::Service<http::Request<B>, Response = http::Response<Body>,
        Error = Infallible> [B: http_body::Body<Data = Bytes> + Send + 'static] where
        [B::Error: Into<Box<dyn StdError + Send + Sync>>];
    RequestBody: http_body::Body<Data = Bytes, Error = io::Error>;
    client::Client: Stream<Item = client::Event>;
    client::Pushed: Future<Output = Result<client::Acknowledgement, client::PushError>>;
    T: socketio::IntoArguments [T: Serialize];
    socketio::Arguments: socketio::IntoArguments;
    &'a socketio::Arguments: socketio::IntoArguments;
    socketio::AcknowledgeError: From<socketio::EmitError>;
}
