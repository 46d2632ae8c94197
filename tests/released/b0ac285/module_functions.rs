//! The functions in the modules of the crate.

use super::*;

signatures! {
    client::Client::builder::<U>: fn[U: Into<String>](urls: impl IntoIterator<Item = U>)
        -> client::ClientBuilder;
    client::Client::push: fn(this: &client::Client, message: impl Into<Message>)
        -> impl Future<Output = Result<client::Acknowledgement, client::PushError>>;
    client::Client::push: fn(this: &client::Client, message: impl Into<Message> + Send)
        -> impl Future<Output = Result<client::Acknowledgement, client::PushError>> + Send;
    client::Client::begin_push: fn(this: &client::Client, message: impl Into<Message>)
        -> impl Future<Output = Result<client::Pushed, client::PushError>>;
    client::Client::begin_push: fn(this: &client::Client, message: impl Into<Message> + Send)
        -> impl Future<Output = Result<client::Pushed, client::PushError>> + Send;
    client::Client::push_fleeting: fn(this: &client::Client, message: impl Into<Message>) -> Result<(),
        client::PushError>;
    client::Client::pusher: fn(this: &client::Client) -> client::Pusher;
    client::Client::next: fn(this: &mut client::Client) -> impl Future<Output = Option<client::Event>> + Send;
    client::Client::done: fn(this: &mut client::Client);
    client::Client::renew: fn(this: &client::Client);
    client::Client::session: fn(this: &client::Client) -> SessionId;
    client::Client::node: fn(this: &client::Client) -> NodeId;
    client::Client::close: fn(this: client::Client) -> impl Future<Output = ()> + Send;
    client::Client::history: fn(this: &client::Client, before: Option<&str>, at_most: usize)
        -> impl Future<Output = Result<client::OlderMessages, client::HistoryError>> + Send;
    client::Client::ask: fn(this: &client::Client, message: impl Into<Message>, within: Duration)
        -> impl Future<Output = Result<Option<Message>, AnswerError>>;
    client::Client::ask: fn(this: &client::Client, message: impl Into<Message> + Send, within: Duration)
        -> impl Future<Output = Result<Option<Message>, AnswerError>> + Send;
    client::ClientBuilder::ack_interval: const fn(this: client::ClientBuilder, interval: Duration)
        -> client::ClientBuilder;
    client::ClientBuilder::heartbeat: const fn(this: client::ClientBuilder, heartbeat: Duration)
        -> client::ClientBuilder;
    client::ClientBuilder::push_only: const fn(this: client::ClientBuilder) -> client::ClientBuilder;
    client::ClientBuilder::long_polling_only: const fn(this: client::ClientBuilder) -> client::ClientBuilder;
    client::ClientBuilder::header: fn(this: client::ClientBuilder, name: impl Into<String>,
        value: impl Into<String>) -> client::ClientBuilder;
    client::ClientBuilder::header_with::<F>: fn[F: Fn() -> String + Send + Sync +
        'static](this: client::ClientBuilder, name: impl Into<String>, value: F) -> client::ClientBuilder;
    client::ClientBuilder::ca_file: fn(this: client::ClientBuilder, path: impl Into<PathBuf>)
        -> client::ClientBuilder;
    client::ClientBuilder::connect: fn(this: client::ClientBuilder)
        -> impl Future<Output = Result<client::Client, client::ConnectError>> + Send;
    client::ClientBuilder::presence: fn(this: client::ClientBuilder) -> client::ClientBuilder;
    client::ClientBuilder::watch::<P>: fn[P: Into<String>](this: client::ClientBuilder,
        people: impl IntoIterator<Item = P>) -> client::ClientBuilder;
    client::ClientBuilder::watch_with::<F>: fn[F: Fn() -> Vec<String> + Send + Sync +
        'static](this: client::ClientBuilder, people: F) -> client::ClientBuilder;
    client::ClientBuilder::on_question::<F, Fut>: fn[F: Fn(Message) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Message, String>> + Send + 'static](this: client::ClientBuilder,
        answer: F) -> client::ClientBuilder;
    client::Pusher::push: fn(this: &client::Pusher, message: impl Into<Message>)
        -> impl Future<Output = Result<client::Acknowledgement, client::PushError>>;
    client::Pusher::push: fn(this: &client::Pusher, message: impl Into<Message> + Send)
        -> impl Future<Output = Result<client::Acknowledgement, client::PushError>> + Send;
    client::Pusher::begin_push: fn(this: &client::Pusher, message: impl Into<Message>)
        -> impl Future<Output = Result<client::Pushed, client::PushError>>;
    client::Pusher::begin_push: fn(this: &client::Pusher, message: impl Into<Message> + Send)
        -> impl Future<Output = Result<client::Pushed, client::PushError>> + Send;
    client::Pusher::ask: fn(this: &client::Pusher, message: impl Into<Message>, within: Duration)
        -> impl Future<Output = Result<Option<Message>, AnswerError>>;
    client::Pusher::ask: fn(this: &client::Pusher, message: impl Into<Message> + Send, within: Duration)
        -> impl Future<Output = Result<Option<Message>, AnswerError>> + Send;
    id::Cause::new: const fn(session: SessionId, key: PushKey, index: u32) -> id::Cause;
    id::Cause::published: const fn(key: PushKey) -> id::Cause;
    id::Cause::published_key: fn(this: &'a id::Cause) -> Option<&'a PushKey>;
    id::BrowserId::from_bits: const fn(bits: u128) -> id::BrowserId;
    id::BrowserId::to_bits: const fn(this: id::BrowserId) -> u128;
    id::Seq::new: const fn(value: u64) -> id::Seq;
    id::Seq::next: const fn(this: id::Seq) -> id::Seq;
    id::Seq::since: const fn(this: id::Seq, earlier: id::Seq) -> Option<u64>;
    id::Seq::get: const fn(this: id::Seq) -> u64;
    id::Epoch::new: const fn(value: u64) -> id::Epoch;
    id::Epoch::get: const fn(this: id::Epoch) -> u64;
    id::Epoch::next: const fn(this: id::Epoch) -> id::Epoch;
    report::AccountingReport::published: fn(accounting: &Accounting) -> report::AccountingReport;
    report::AccountingReport::stored: fn(accounting: &Accounting) -> report::AccountingReport;
    report::AccountingReport::add: fn(this: &mut report::AccountingReport, other: &report::AccountingReport);
    report::DroppedReport::total: fn(this: &report::DroppedReport) -> u64;
    sim::Client::push: fn(this: &sim::Client, message: impl Into<Message>);
    sim::Client::push_fleeting: fn(this: &sim::Client, message: impl Into<Message>);
    sim::Client::ask: fn(this: &sim::Client, message: impl Into<Message>);
    sim::Client::answers: fn(this: &sim::Client) -> Vec<Result<Option<Message>, AnswerError>>;
    sim::Client::on_question: fn(this: &sim::Client, answer: impl FnMut(Message) -> Result<Message, String> +
        Send + 'static);
    sim::Client::connect: fn(this: &sim::Client, node: usize);
    sim::Client::disconnect: fn(this: &sim::Client);
    sim::Client::close: fn(this: &sim::Client);
    sim::Client::received: fn(this: &sim::Client) -> Vec<Message>;
    sim::Client::fleeting: fn(this: &sim::Client) -> Vec<Message>;
    sim::Client::acknowledged: fn(this: &sim::Client) -> usize;
    sim::Client::unacknowledged: fn(this: &sim::Client) -> usize;
    sim::Client::refused: fn(this: &sim::Client) -> usize;
    sim::Client::gaps: fn(this: &sim::Client) -> usize;
    sim::Client::expired: fn(this: &sim::Client) -> usize;
    sim::Client::session: fn(this: &sim::Client) -> Option<SessionId>;
    sim::Client::is_connected: fn(this: &sim::Client) -> bool;
    sim::Client::ended: fn(this: &sim::Client) -> Option<Close>;
    sim::Builder::nodes: fn(this: sim::Builder, nodes: usize) -> sim::Builder;
    sim::Builder::route::<H>: fn[H: Handler](this: sim::Builder, path: &str, handler: impl Fn() -> H +
        'static) -> sim::Builder;
    sim::Builder::durability: fn(this: sim::Builder, durability: Durability) -> sim::Builder;
    sim::Builder::presence_grace: fn(this: sim::Builder, grace: Duration) -> sim::Builder;
    sim::Builder::history: fn(this: sim::Builder, pattern: &str, history: History) -> sim::Builder;
    sim::Builder::last_value: fn(this: sim::Builder, pattern: &str) -> sim::Builder;
    sim::Builder::start: fn(this: sim::Builder) -> Result<sim::Cluster, InvalidRoute>;
    sim::Builder::socket_io: fn(this: sim::Builder, io: impl Fn() -> socketio::SocketIo + 'static)
        -> sim::Builder;
    sim::Cluster::builder: fn(seed: u64) -> sim::Builder;
    sim::Cluster::client: fn(this: &sim::Cluster, node: usize, path: &str) -> sim::Client;
    sim::Cluster::client_as: fn(this: &sim::Cluster, principal: Principal, node: usize, path: &str)
        -> sim::Client;
    sim::Cluster::topic: fn(this: &sim::Cluster, node: usize, name: &str) -> Result<Topic, InvalidTopicName>;
    sim::Cluster::handle: fn(this: &sim::Cluster, node: usize) -> ClusterHandle;
    sim::Cluster::run::<T>: fn[T](this: &sim::Cluster, until: impl Future<Output = T>) -> T;
    sim::Cluster::run_for: fn(this: &sim::Cluster, duration: Duration);
    sim::Cluster::partition: fn(this: &sim::Cluster, a: usize, b: usize);
    sim::Cluster::cut: fn(this: &sim::Cluster, from: usize, to: usize);
    sim::Cluster::heal: fn(this: &sim::Cluster);
    sim::Cluster::crash: fn(this: &sim::Cluster, node: usize);
    sim::Cluster::restart: fn(this: &sim::Cluster, node: usize);
    sim::Cluster::accounting: fn(this: &sim::Cluster) -> Accounting;
    sim::Cluster::socket_io_client: fn(this: &sim::Cluster, node: usize, namespace: &str,
        auth: serde_json::Value) -> sim::SocketIoClient;
    sim::Cluster::socket_io_client_as: fn(this: &sim::Cluster, principal: Principal, node: usize,
        namespace: &str, auth: serde_json::Value) -> sim::SocketIoClient;
    sim::Cluster::namespace: fn(this: &sim::Cluster, node: usize, name: &str) -> Result<socketio::Broadcast,
        InvalidTopicName>;
    sim::SocketIoClient::emit: fn(this: &sim::SocketIoClient, event: &str,
        arguments: impl socketio::IntoArguments);
    sim::SocketIoClient::emit_with_ack: fn(this: &sim::SocketIoClient, event: &str,
        arguments: impl socketio::IntoArguments);
    sim::SocketIoClient::emit_with_retries: fn(this: &sim::SocketIoClient, event: &str,
        arguments: impl socketio::IntoArguments);
    sim::SocketIoClient::on_question::<A>: fn[A: socketio::IntoArguments](this: &sim::SocketIoClient,
        answer: impl FnMut(&str, &socketio::Arguments) -> A + Send + 'static);
    sim::SocketIoClient::connect: fn(this: &sim::SocketIoClient, node: usize);
    sim::SocketIoClient::disconnect: fn(this: &sim::SocketIoClient);
    sim::SocketIoClient::close: fn(this: &sim::SocketIoClient);
    sim::SocketIoClient::received: fn(this: &sim::SocketIoClient) -> Vec<(String, socketio::Arguments)>;
    sim::SocketIoClient::acknowledgements: fn(this: &sim::SocketIoClient) -> Vec<socketio::Arguments>;
    sim::SocketIoClient::id: fn(this: &sim::SocketIoClient) -> Option<String>;
    sim::SocketIoClient::is_connected: fn(this: &sim::SocketIoClient) -> bool;
    sim::SocketIoClient::recovered: fn(this: &sim::SocketIoClient) -> bool;
    sim::SocketIoClient::refusal: fn(this: &sim::SocketIoClient) -> Option<socketio::Refusal>;
    socketio::Arguments::new::<T>: fn[T: Serialize + ?Sized](value: &T) -> Result<socketio::Arguments,
        JsonError>;
    socketio::Arguments::parse::<T>: fn[T: DeserializeOwned](this: &socketio::Arguments) -> Result<T,
        JsonError>;
    socketio::Arguments::as_json: fn(this: &'a socketio::Arguments) -> &'a str;
    socketio::Arguments::attachments: fn(this: &'a socketio::Arguments) -> &'a [Bytes];
    socketio::Broadcast::to: fn(this: socketio::Broadcast, room: &str) -> socketio::Broadcast;
    socketio::Broadcast::except: fn(this: socketio::Broadcast, room: &str) -> socketio::Broadcast;
    socketio::Broadcast::emit: fn(this: &socketio::Broadcast, event: &str,
        arguments: impl socketio::IntoArguments) -> impl Future<Output = Result<(), socketio::EmitError>>;
    socketio::Broadcast::emit: fn(this: &socketio::Broadcast, event: &str,
        arguments: impl socketio::IntoArguments + Send) -> impl Future<Output = Result<(),
        socketio::EmitError>> + Send;
    socketio::Broadcast::emit_volatile: fn(this: &socketio::Broadcast, event: &str,
        arguments: impl socketio::IntoArguments) -> Result<(), socketio::EmitError>;
    socketio::Broadcast::fetch_sockets: fn(this: &socketio::Broadcast) -> Result<Vec<socketio::Socket>,
        InvalidTopicName>;
    socketio::Broadcast::join: fn(this: &socketio::Broadcast, room: &str) -> impl Future<Output = Result<(),
        socketio::RoomError>> + Send;
    socketio::Broadcast::leave: fn(this: &socketio::Broadcast, room: &str) -> impl Future<Output = Result<(),
        socketio::RoomError>> + Send;
    socketio::Broadcast::disconnect: fn(this: &socketio::Broadcast) -> Result<(), InvalidTopicName>;
    socketio::Connected::recovered: fn(this: &socketio::Connected) -> bool;
    socketio::Connected::auth::<T>: fn[T: DeserializeOwned](this: &socketio::Connected) -> Result<T,
        JsonError>;
    socketio::Event::name: fn(this: &'a socketio::Event) -> &'a str;
    socketio::Event::arguments: fn(this: &'a socketio::Event) -> &'a socketio::Arguments;
    socketio::Event::parse::<T>: fn[T: DeserializeOwned](this: &socketio::Event) -> Result<T, JsonError>;
    socketio::Event::wants_acknowledgement: fn(this: &socketio::Event) -> bool;
    socketio::Event::acknowledge: fn(this: socketio::Event, arguments: impl socketio::IntoArguments)
        -> Result<(), JsonError>;
    socketio::Namespace::new: fn() -> socketio::Namespace;
    socketio::Namespace::authorize::<F, Fut>: fn[F: Fn(socketio::Visitor) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), socketio::Refusal>> + Send + 'static](this: socketio::Namespace,
        decide: F) -> socketio::Namespace;
    socketio::Namespace::on_connect::<F, Fut>: fn[F: Fn(socketio::Socket, socketio::Connected) -> Fut + Send +
        Sync + 'static, Fut: Future<Output = Result<(), HandlerError>> + Send +
        'static](this: socketio::Namespace, greet: F) -> socketio::Namespace;
    socketio::Namespace::on::<F, Fut>: fn[F: Fn(socketio::Socket, socketio::Event) -> Fut + Send + Sync +
        'static, Fut: Future<Output = Result<(), HandlerError>> + Send + 'static](this: socketio::Namespace,
        event: &str, handle: F) -> socketio::Namespace;
    socketio::Namespace::on_keyed::<F, Fut>: fn[F: Fn(socketio::Socket, socketio::Event) -> Fut + Send +
        Sync + 'static, Fut: Future<Output = Result<(), HandlerError>> + Send +
        'static](this: socketio::Namespace, event: &str, handle: F) -> socketio::Namespace;
    socketio::Namespace::on_any::<F, Fut>: fn[F: Fn(socketio::Socket, socketio::Event) -> Fut + Send + Sync +
        'static, Fut: Future<Output = Result<(), HandlerError>> + Send + 'static](this: socketio::Namespace,
        handle: F) -> socketio::Namespace;
    socketio::Namespace::on_disconnect::<F, Fut>: fn[F: Fn(socketio::Socket, CloseReason) -> Fut + Send +
        Sync + 'static, Fut: Future<Output = ()> + Send + 'static](this: socketio::Namespace, part: F)
        -> socketio::Namespace;
    socketio::Refusal::new: fn(message: &str) -> socketio::Refusal;
    socketio::Refusal::data: fn(this: socketio::Refusal, data: serde_json::Value) -> socketio::Refusal;
    socketio::Visitor::auth::<T>: fn[T: DeserializeOwned](this: &socketio::Visitor) -> Result<T, JsonError>;
    socketio::Visitor::path: fn(this: &'a socketio::Visitor) -> &'a TopicName;
    socketio::Visitor::principal: fn(this: &'a socketio::Visitor) -> Option<&'a Principal>;
    socketio::Visitor::request: fn(this: &'a socketio::Visitor) -> &'a ClientRequest;
    socketio::Socket::id: fn(this: &socketio::Socket) -> String;
    socketio::Socket::session: fn(this: &'a socketio::Socket) -> &'a Session;
    socketio::Socket::emit: fn(this: &socketio::Socket, event: &str, arguments: impl socketio::IntoArguments)
        -> impl Future<Output = Result<Receipt, socketio::EmitError>>;
    socketio::Socket::emit: fn(this: &socketio::Socket, event: &str, arguments: impl socketio::IntoArguments +
        Send) -> impl Future<Output = Result<Receipt, socketio::EmitError>> + Send;
    socketio::Socket::emit_volatile: fn(this: &socketio::Socket, event: &str,
        arguments: impl socketio::IntoArguments) -> Result<(), socketio::EmitError>;
    socketio::Socket::emit_with_ack: fn(this: &socketio::Socket, event: &str,
        arguments: impl socketio::IntoArguments, patience: Duration)
        -> impl Future<Output = Result<socketio::Arguments, socketio::AcknowledgeError>>;
    socketio::Socket::emit_with_ack: fn(this: &socketio::Socket, event: &str,
        arguments: impl socketio::IntoArguments + Send, patience: Duration)
        -> impl Future<Output = Result<socketio::Arguments, socketio::AcknowledgeError>> + Send;
    socketio::Socket::join: fn(this: &socketio::Socket, room: &str) -> impl Future<Output = Result<(),
        socketio::RoomError>> + Send;
    socketio::Socket::leave: fn(this: &socketio::Socket, room: &str) -> impl Future<Output = Result<(),
        socketio::RoomError>> + Send;
    socketio::Socket::rooms: fn(this: &socketio::Socket) -> Vec<String>;
    socketio::Socket::to: fn(this: &socketio::Socket, room: &str) -> socketio::Broadcast;
    socketio::Socket::except: fn(this: &socketio::Socket, room: &str) -> socketio::Broadcast;
    socketio::Socket::broadcast: fn(this: &socketio::Socket) -> socketio::Broadcast;
    socketio::Socket::disconnect: fn(this: &socketio::Socket);
    socketio::SocketIo::new: fn() -> socketio::SocketIo;
    socketio::SocketIo::ns: fn(this: socketio::SocketIo, name: &str, namespace: socketio::Namespace)
        -> socketio::SocketIo;
    socketio::SocketIo::recovery: fn(this: socketio::SocketIo, is_on: bool) -> socketio::SocketIo;
    socketio::SocketIo::path: fn(this: socketio::SocketIo, path: &str) -> socketio::SocketIo;
    socketio::SocketIo::ping_interval: fn(this: socketio::SocketIo, interval: Duration) -> socketio::SocketIo;
    socketio::SocketIo::ping_timeout: fn(this: socketio::SocketIo, timeout: Duration) -> socketio::SocketIo;
    socketio::SocketIo::connect_timeout: fn(this: socketio::SocketIo, timeout: Duration)
        -> socketio::SocketIo;
}
