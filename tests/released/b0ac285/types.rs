//! The constants, fields and variants.

use super::*;

constants! {
    Presence::LIMIT: usize;
    Principal::MAX_BYTES: usize;
    PushKey::MAX_BYTES: usize;
    TopicName::MAX_BYTES: usize;
    Grant::GRACE_DAYS: u16;
    License::MAX_BYTES: usize;
    CloseCode::NONE: u16;
    Pending::MAX_WAITING: usize;
    Position::MAX_ORIGINS: usize;
    Position::MAX_TOKEN_CHARS: usize;
    id::Seq::FIRST: id::Seq;
    id::Epoch::FIRST: id::Epoch;
}

fields! {
    HistoryPage { messages: Vec<PublishedMessage>, start: Position, end: Position, older: Older };
    InvalidRoute { template: String, why: String };
    RouteInfo { template: String, handler: Option<String> };
    PublishedMessage { id: MessageId, topic: TopicName, message: Message, position: Position };
    MessageReport { nodes: usize, level: Level, fate: Fate };
    Stored { nodes: usize, short: bool, level: Level };
    Datagram { channel: String, payload: Bytes };
    Connection { transport: Transport, evidence: Evidence };
    Connections { transport: Option<Transport>, open: u64, total: u64 };
    FilterInfo { name: String, pattern: String, deliveries: bool };
    InvalidPattern { pattern: String, why: &'static str };
    OnlineChange { came: Vec<Principal>, went: Vec<Principal> };
    PresenceChange { count: usize, people: Option<Vec<Person>>, joined: Vec<Person>, left: Vec<Person>,
        updated: Vec<Person> };
    Statistics { connections: Vec<Connections>, detached: Vec<(Detachment, u64)>, browsers: Vec<(Browser,
        u64)>, requests: u64, received: u64, refused: u64, answers: u64, questions: u64,
        questions_timed_out: u64, given: u64, withheld: u64, confirmed: u64, gaps: u64, slow: u64,
        fleeting: u64, fleeting_dropped: u64, sessions_begun: u64, sessions_closed: Vec<(&'static str, u64)>,
        parked_polls: u64, delivery: Times, settled: Times, handler: Times };
    Times { upto: Vec<(Option<Duration>, u64)>, sum: Duration };
    InvalidPrincipal { bytes: usize };
    InvalidPushKey { bytes: usize };
    MessageId { origin: NodeId, seq: id::Seq };
    Grant { id: String, customer: String, max_nodes: NonZeroU32, not_before: u64, expires: Option<u64>,
        grace_days: u16, features: Vec<String>, cluster: Option<String> };
    InvalidLimit { name: &'static str, why: &'static str };
    InvalidSessionFilter { name: &'static str, why: String };
    Limits { connections: usize, heartbeat: Duration, idle_connection: Duration, logs_bytes: usize,
        memory_bytes: Option<usize>, parked_polls: usize, posted_bytes: usize, session_kept: Duration,
        presence_grace: Duration, raise_open_files: bool, sessions: usize, topic_bytes: usize,
        topic_messages: usize, topics: usize, unread_for: Duration };
    Accounting { stored: Tally, published: Tally };
    Close { code: CloseCode, reason: Cow<'static, str> };
    Dropped { topic_messages: u64, topic_bytes: u64, node_bytes: u64, unheard: u64, withdrawn: u64 };
    Explanation { message: MessageId, session: SessionId, outcome: Outcome, sentence: String,
        topic: Option<TopicName>, kept_on: Vec<NodeId>, steps: Vec<Step>, unanswered: Vec<NodeId> };
    Gap { topic: TopicName, from: Position, to: Position };
    History { messages: usize, bytes: usize, kept_for: Duration };
    Member { id: NodeId, addr: SocketAddr, this: bool };
    Pending { topic: TopicName, sessions: usize, acknowledged: usize, waiting: Vec<SessionId> };
    Person { principal: Option<Principal>, sessions: Vec<SessionId>, attributes: BTreeMap<Arc<str>,
        Arc<str>> };
    Step { at_ms: u64, node: NodeId, what: What };
    Tally { accepted: u64, acknowledged: u64, pending: u64, expired: u64, dropped: Dropped };
    Cut { file: String, at: u64, bytes: u64 };
    Recovered { records: u64, unfit: u64, cuts: Vec<Cut> };
    client::OlderMessages { messages: Vec<client::Received>, start: String, older: Older };
    client::Received { id: MessageId, topic: TopicName, message: Message };
    client::Acknowledgement { level: Level, nodes: usize };
    client::Person { principal: Option<String>, guest: Option<String>, attributes: BTreeMap<String, String> };
    id::Cause { session: SessionId, key: PushKey, index: u32 };
    report::AccountingReport { accepted: u64, acknowledged: u64, pending: u64, expired: u64,
        dropped: report::DroppedReport, unaccounted: u64 };
    report::DroppedReport { topic_messages: u64, topic_bytes: u64, node_bytes: u64, unheard: u64,
        withdrawn: u64 };
    report::FateReport { node: String, fate: String, cause: Option<String>, topic: Option<String>,
        sessions: usize, acknowledged: usize, waiting: Vec<String> };
    report::MessageDetails { id: String, origin: String, topic: Option<String>, kept_on: Vec<String>,
        sessions: usize, acknowledged: usize, waiting: Vec<String>, nodes: Vec<report::FateReport>,
        unanswered: Vec<String> };
    report::MessageEntry { id: String, origin: String, bytes: usize, text: Option<String>,
        base64: Option<String>, cut: bool, to: String, named: Vec<String>, named_in_all: usize,
        cause: Option<String>, stored_ms: Option<u64>, waiting: Option<usize> };
    report::ReaderReport { session: String, node: String, state: String, position: String, pending: usize };
    report::ScheduleReport { topic: String, name: String, due_ms: u64, period_ms: Option<u64>,
        published: u64 };
    report::SubscriptionReport { topics: String, name: String, node: Option<String>, changed_ms: u64 };
    report::TopicReport { name: String, sessions: usize, messages: usize, bytes: usize, closed: bool,
        history_messages: usize, last_value: bool, accounting: report::AccountingReport };
    report::BridgeReport { name: String, direction: String, broker: String, topics: String, state: String,
        node: Option<String>, messages: u64, refused: u64, gaps: u64, lost: u64, last_error: Option<String>,
        position: Option<String> };
    report::BrowserCount { browser: String, total: u64 };
    report::ClusterReport { name: String, nodes: Vec<report::MemberReport>, unanswered: Vec<String>,
        sessions: usize, topics: usize, accounting: report::AccountingReport, links: Vec<report::LinkReport>,
        license: Option<report::LicenseReport>, warnings: Vec<report::WarningReport>, at_ms: u64 };
    report::ConnectionCount { transport: String, open: u64, total: u64 };
    report::FilterReport { name: String, pattern: String, deliveries: bool };
    report::JournalReport { next: u64, durable: Option<u64>, origins: BTreeMap<String, u64> };
    report::LicenseReport { id: String, customer: String, max_nodes: u32, not_before: u64,
        expires: Option<u64>, grace_days: u16, features: Vec<String>, cluster: Option<String> };
    report::LimitsPatch { topic_messages: Option<usize>, topic_bytes: Option<usize>,
        unread_for_ms: Option<u64>, node_bytes: Option<usize>, presence_grace_ms: Option<u64>,
        session_kept_ms: Option<u64>, sessions: Option<usize>, topics: Option<usize>,
        connections: Option<usize>, parked_polls: Option<usize>, posted_bytes: Option<usize>,
        idle_connection_ms: Option<u64> };
    report::LimitsReport { topic_messages: usize, topic_bytes: usize, unread_for_ms: u64, node_bytes: usize,
        presence_grace_ms: u64, session_kept_ms: u64, sessions: usize, topics: usize, durability: String,
        slow_consumers: String, connections: usize, parked_polls: usize, posted_bytes: usize,
        heartbeat_ms: u64, idle_connection_ms: u64 };
    report::LinkReport { from: String, to: String, address: String, rtt_us: u64, lag: u64, queued: usize,
        sent_bytes: u64, received_bytes: u64, lost_packets: u64 };
    report::MemberReport { id: String, address: String, state: String, this: bool, answered: bool,
        role: Option<String>, tags: BTreeMap<String, String>, url: Option<String>, version: String,
        uptime_ms: u64, sessions: usize, connections: BTreeMap<String, u64>, totals: report::TotalsReport };
    report::NodeReport { member: report::MemberReport, cluster: String, server: report::ServerReport,
        routes: Vec<report::RouteReport>, handlers: Vec<String>, filters: Vec<report::FilterReport>,
        limits: report::LimitsReport, links: Vec<report::LinkReport>, journal: report::JournalReport,
        usage: report::UsageReport, statistics: Option<report::StatisticsReport>,
        published: report::AccountingReport, stored: report::AccountingReport, store: Option<String>,
        license: Option<report::LicenseReport>, security: String, websocket: report::WebSocketReport,
        log_filter: Option<String>, warnings: Vec<report::WarningReport> };
    report::ReasonCount { reason: String, total: u64 };
    report::RouteReport { template: String, kind: String, handler: Option<String> };
    report::ServerReport { name: String, version: String, transports: Vec<String>, protocol: (u16, u16) };
    report::StatisticsReport { connections: Vec<report::ConnectionCount>, disconnects_clean: u64,
        disconnects_dirty: u64, disconnects: Vec<report::ReasonCount>, browsers: Vec<report::BrowserCount>,
        requests: u64, received: u64, refused: u64, delivered: u64, acknowledged: u64, gaps: u64, slow: u64,
        sessions_begun: u64, sessions_closed: Vec<report::ReasonCount>, parked_polls: u64,
        delivery: report::TimesReport, settled: report::TimesReport, handler: report::TimesReport };
    report::TimesReport { count: u64, mean_ms: Option<f64>, p50_ms: Option<f64>, p99_ms: Option<f64> };
    report::TotalsReport { received: u64, delivered: u64, acknowledged: u64, published: u64 };
    report::UsageReport { messages: usize, log_bytes: usize, topics: usize, sessions: usize,
        tail_operations: usize };
    report::WarningReport { kind: String, node: String, message: String };
    report::WebSocketReport { max_message_bytes: usize, heartbeat_ms: u64 };
    report::ConnectionReport { transport: String, evidence: String, since_ms: Option<u64>,
        address: Option<String>, user_agent: Option<String> };
    report::ExplanationReport { message: String, session: String, topic: Option<String>, verdict: String,
        cause: Option<String>, sentence: String, steps: Vec<report::StepReport>,
        nodes: Vec<report::KeptReport>, unanswered: Vec<String> };
    report::KeptReport { node: String, fate: String, cause: Option<String>, stored_ms: Option<u64> };
    report::MembershipReport { topic: String, position: String, pending: usize, left: bool };
    report::PersonReport { principal: Option<String>, sessions: Vec<String>, session_count: usize,
        attributes: BTreeMap<String, serde_json::Value> };
    report::PresenceReport { person: String, topic: Option<String>, at_ms: u64, present: bool,
        until_ms: Option<u64>, sentence: String, counted: Vec<report::SessionReport>,
        others: Vec<report::SessionReport>, unanswered: Vec<String> };
    report::RequestReport { query: String, headers: Vec<(String, String)> };
    report::SessionDetails { session: report::SessionReport, epoch: u64, ready: bool,
        memberships: Vec<report::MembershipReport>, open_pushes: usize,
        request: Option<report::RequestReport>, tracked: bool };
    report::SessionFilter { topic: Option<String>, path: Option<String>, node: Option<String>,
        state: Option<String>, transport: Option<String>, principal: Option<String>, prefix: Option<String> };
    report::SessionReport { id: String, path: String, node: String, state: String, detached: Option<String>,
        connection: Option<report::ConnectionReport>, principal: Option<String>, topics: usize,
        pending: usize };
    report::StepReport { at_ms: u64, node: String, what: String, detail: String };
    report::EventReport { kind: String, at_ms: u64, node: String, subject: String, detail: String };
    report::AuditEntry { number: u64, at_ms: u64, node: String, who: String, what: String, target: String,
        done: bool, detail: String, message: Option<String> };
    report::Page<String> { items: Vec<String>, next: Option<String>, total: Option<usize>,
        unanswered: Vec<String> };
    socketio::Binary { 0: Bytes };
}

variants! {
    Reply<String> { Nothing, Session { 0: String }, Topic { 0: String }, Everyone { 0: String } };
    SwapError { NoRoute, NoHandler };
    AttributeError { InvalidName { bytes: usize }, Json { 0: JsonError }, SessionOver, ShuttingDown,
        TooLarge { bytes: usize } };
    SubscriptionEvent { Message { 0: PublishedMessage }, Gap { 0: Gap } };
    ClosureError { ShuttingDown, TooMany };
    JoinError { InvalidTopicName { 0: InvalidTopicName }, NoRoom, SessionOver, ShuttingDown, TooManyTopics,
        TopicClosed };
    PublishError { Filtered { filter: String, reason: String }, InvalidKey { 0: InvalidPushKey },
        InvalidTopicName { 0: InvalidTopicName }, SessionOver, ShuttingDown, TooLarge { bytes: usize },
        TooManyTopics, TooManyRecipients { named: usize }, TooManyWaiting, TopicClosed };
    ResumeError { SessionOver, ShuttingDown };
    WithdrawError { NotKept, ShuttingDown, TooManySessions { named: usize } };
    SendError { LongPing { bytes: usize }, Over };
    WebSocketEnd { Client { code: u16, reason: String }, Ours { code: u16, reason: Cow<'static, str> },
        Violation { code: u16, reason: String }, Lost };
    AskError { Late, NoLink, Malformed, Refused { 0: String }, TooLong, Unanswered { 0: Box<dyn StdError +
        Send + Sync> } };
    Evidence { Written, Pong, NextRequest, Client };
    Transport { WebSocket, EventStream, Streaming, LongPolling, Jsonp, Grpc, SocketIoWebSocket,
        SocketIoPolling };
    ControlError { Bind { 0: io::Error }, Exposed { addr: SocketAddr }, InvalidHost { host: String },
        InvalidPath { path: String }, NoToken, NotItsOwnServer, Ended { 0: ServeError }, Tls { 0: TlsError },
        WeakToken };
    Role { Read, Operate, Admin };
    Error { Control { 0: ControlError }, InvalidPattern { 0: InvalidPattern },
        InvalidTopicName { 0: InvalidTopicName }, Join { 0: JoinError }, Json { 0: JsonError },
        Publish { 0: PublishError }, Serve { 0: ServeError }, Start { 0: StartError } };
    Browser { Chrome, Edge, Firefox, Opera, Safari, Other, Unnamed };
    FilterError { NoFilter, NotAll };
    InvalidTopicName { ControlCharacter, EmptySegment, Length { 0: usize }, Private };
    PushKey { Counted { epoch: u64, number: u64 }, Named { 0: Arc<str> } };
    InvalidLicense { TooLong { bytes: usize }, NotAToken, Character { character: char },
        OtherFile { contents: &'static str }, OtherVersion, NotSigned { keys: usize }, Payload { 0: String },
        NoNodes, Names };
    NotInForce { NotYet { customer: String, not_before: u64 }, Expired { customer: String, expires: u64,
        grace_days: u16 }, OtherCluster { customer: String, licensed: String, cluster: String } };
    Validity { NotYet, Valid, Grace, Expired };
    AnswerError { Refused { reason: String }, SessionOver, NoNode, TimedOut { within: Duration },
        TooLarge { bytes: usize, limit: usize } };
    JsonError { Read { reason: String }, Write { reason: String } };
    ServeError { Bind { 0: io::Error }, Failed { task: String, reason: String }, MaxLicenses { max: u32,
        active: u32 }, Tls { 0: TlsError } };
    StartError { Announcement { 0: InvalidAnnouncement }, Backplane { 0: Box<dyn StdError + Send + Sync> },
        Bind { addr: SocketAddr, source: io::Error }, InvalidAddress { address: String },
        InvalidBridge { broker: String, why: String }, InvalidCluster { name: String },
        InvalidHost { host: String }, InvalidRoute { 0: InvalidRoute }, LicenseNotInForce { active: u32,
        reason: NotInForce }, MaxLicenses { max: u32, active: u32 }, InvalidFilter { name: String,
        why: String }, InvalidHistory { pattern: String, reason: String }, InvalidLimit { 0: InvalidLimit },
        InvalidSeed { seed: String, source: Box<dyn StdError + Send + Sync> }, NoSeal,
        NoSecret { addr: SocketAddr }, NothingToSeal { what: &'static str }, Security { what: &'static str,
        source: Box<dyn StdError + Send + Sync> }, Store { path: PathBuf, source: Box<dyn StdError + Send +
        Sync> }, Unreachable { addr: SocketAddr }, Unspecified { addr: SocketAddr },
        Transport { 0: Box<dyn StdError + Send + Sync> } };
    CloseCode { Normal, GoingAway, Protocol, NotText, Policy, TooLarge, Internal, Forbidden, SlowConsumer,
        Superseded };
    CloseReason { Abandoned { 0: Detachment }, Application, Client, Other };
    Detachment { Left, Lost, NodeDied, NodeLeft, Resumed, Slow, Violation, Other };
    DropCause { TopicMessages, TopicBytes, NodeBytes, Unheard, Withdrawn };
    Durability { Local, Replicated { 0: usize }, Disk };
    Ending { Acknowledged, Expired, Dropped { 0: DropCause } };
    Fate { Unheard, Pending { 0: Pending }, Ended { topic: TopicName, ending: Ending }, Forgotten };
    InvalidAnnouncement { TooManyTags, Url { 0: String }, Word { 0: String } };
    Level { Local, Replicated, Disk };
    MemberEvent { Joined { 0: Member }, Draining { 0: Member }, Left { 0: Member }, Died { 0: Member },
        Replaced { 0: Member }, Missed { 0: u64 } };
    MemberState { Active, Draining, Joining };
    NodeEvent { SessionAttached { session: SessionId, node: NodeId, path: Box<str>, resumed: bool },
        SessionDetached { session: SessionId, node: NodeId, why: Detachment },
        SessionClosed { session: SessionId, node: NodeId, reason: CloseReason }, Gap { session: SessionId,
        topic: TopicName }, TopicOpened { 0: TopicName }, TopicClosed { 0: TopicName },
        Dropped { topic: TopicName, ending: Ending, messages: u64 }, Missed { 0: u64 } };
    Older { Kept, Dropped, None };
    Outcome { Acknowledged, Delivered, InFlight, NeverJoined, JoinedLater, LeftBefore, NotAddressed, Closed,
        Dropped { 0: DropCause }, Expired, Gap, Withdrawn, Unknown };
    Pace { PerSecond { 0: NonZeroU32 }, Within { 0: Duration }, Grace { 0: Duration } };
    SlowConsumers { Gap, Close };
    StartAt { Now, Oldest, Position { 0: Position } };
    What { Accepted, Stored, Ended { 0: Ending }, Attached { resumed: bool, from: Option<NodeId> },
        Detached { 0: Detachment }, Claimed { by: NodeId }, Adopted { from: NodeId },
        Joined { behind: Option<bool> }, Left { before: bool }, Gap { over: bool }, Given, Withheld,
        Confirmed, Closed { 0: CloseReason } };
    TlsError { Contents { path: PathBuf, problem: String }, Pem { path: PathBuf }, Certificate };
    StoreState { Working, Failed { reason: String }, Closed };
    client::ConnectError { InvalidHeader { name: String }, InvalidUrl { url: String },
        NoCertificates { reason: String }, NoUrl, Unreachable { reason: String } };
    client::PushError { Ended, Refused { reason: String }, TooLarge { bytes: usize, limit: usize } };
    client::HistoryError { Unreachable { reason: String }, Refused { reason: String } };
    client::Event { Message { 0: client::Received }, Fleeting { topic: TopicName, message: Message },
        Gap { topic: TopicName, from: String, to: String }, Presence { topic: TopicName, count: usize,
        people: Option<Vec<client::Person>> }, PresenceRefused { topic: TopicName, reason: String },
        Interrupted { reason: String }, Refused { status: u16, reason: String }, Resumed { node: NodeId },
        Moved { node: NodeId }, Expired { session: SessionId, node: NodeId }, Ended { code: u16,
        reason: String } };
    socketio::AcknowledgeError { Disconnected, Emit { 0: socketio::EmitError }, Late };
    socketio::EmitError { Arguments { 0: JsonError }, Room { 0: InvalidTopicName },
        Publish { 0: PublishError }, Reserved { event: String } };
    socketio::RoomError { Join { 0: JoinError }, Name { 0: InvalidTopicName } };
}

exhaustive! {
    Reply<String>: Reply::Nothing { .. } | Reply::Session { .. } | Reply::Topic { .. } |
        Reply::Everyone { .. },
    History: History { messages: _, bytes: _, kept_for: _ },
    socketio::Binary: socketio::Binary { 0: _ },
}
