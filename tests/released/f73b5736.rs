//! What the release `f73b5736` added to the public interface: what compiled with it must compile with this version.
//!
//! The macros are those of `b0ac285.rs`. Never take a line away: give a better function beside the old one instead.

#![allow(
    deprecated,
    irrefutable_let_patterns,
    unused,
    clippy::all,
    clippy::pedantic,
    clippy::restriction,
    reason = "only the compiler reads this"
)]

use std::{
    error::Error as StdError,
    fmt::{Debug, Display},
    hash::Hash,
    path::PathBuf,
    str::FromStr,
    time::Duration,
};

use exosphere::{
    client::{
        CallError, Committed, Follow, Heard, ListenError, Listener, LiveState, SubscribeError,
    },
    live::functions::{
        Answer, Argument, Arguments, CallHandler, ChannelFor, Function, Guard, Load,
    },
    *,
};
use serde::{Serialize, de::DeserializeOwned};

#[path = "f73b5736/readme.rs"]
mod readme;
#[path = "f73b5736/shapes.rs"]
mod shapes;

/// What the state of an application must implement.
trait AppState: Clone + Send + Sync + 'static {}

// Applications and their channels.
signatures! {
    Builder::mount::<S>: fn[S](this: Builder, app: live::App<S>) -> Builder;
    live::App::new: fn() -> live::App;
    live::App::with_state: fn[S: AppState](state: S) -> live::App<S>;
    live::App::sign_in::<A, F, T>: fn[S: AppState, A, F, T](this: live::App<S>, sign_in: F) -> live::App<S>
        where [A: axum::extract::FromRequestParts<S> + Send + 'static,
            F: Function<A, Output = live::Result<T>, Future: Send + 'static>, T: Into<Option<Principal>>];
    live::App::channel: fn[S: AppState](this: live::App<S>, pattern: &str, channel: impl ChannelFor<S>) -> live::App<S>;
    live::App::inbox: fn[S: AppState](this: live::App<S>, history: History) -> live::App<S>;
    live::App::online::<A, F>: fn[S: AppState, A, F](this: live::App<S>, guard: F) -> live::App<S>
        where [A: Arguments<S, Guard>, F: Function<A, Output = live::Result<live::Allow>, Future: Send + 'static>];
    live::App::merge::<T>: fn[S: AppState, T](this: live::App<S>, other: live::App<T>) -> live::App<S>;
    live::App::at: fn[S: AppState](this: live::App<S>, path: &str) -> live::App<S>;
    live::Channel::new::<A, F>: fn[S: AppState, A, F](guard: F) -> live::Channel<S>
        where [A: Arguments<S, Guard>, F: Function<A, Output = live::Result<live::Allow>, Future: Send + 'static>];
    live::Channel::on::<A, F, T>: fn[S: AppState, A, F, T: Answer](this: live::Channel<S>, name: &'static str,
        handler: F) -> live::Channel<S>
        where [A: Arguments<S, CallHandler>, F: Function<A, Output = live::Result<T>, Future: Send + 'static>];
    live::Channel::on_read::<A, F, T>: fn[S: AppState, A, F, T: Answer](this: live::Channel<S>, name: &'static str,
        handler: F) -> live::Channel<S>
        where [A: Arguments<S, CallHandler>, F: Function<A, Output = live::Result<T>, Future: Send + 'static>];
    live::Channel::load::<A, F>: fn[S: AppState, A, F](this: live::Channel<S>, load: F) -> live::Channel<S>
        where [A: Arguments<S, Load>, F: Function<A, Output = live::Result<Versioned>, Future: Send + 'static>];
    live::Channel::version::<A, F>: fn[S: AppState, A, F](this: live::Channel<S>, every: Duration, version: F)
        -> live::Channel<S>
        where [A: Arguments<S, Load>, F: Function<A, Output = live::Result<u64>, Future: Send + 'static>];
    live::Channel::history: fn[S: AppState](this: live::Channel<S>, history: History) -> live::Channel<S>;
    live::Channel::last_value: fn[S: AppState](this: live::Channel<S>) -> live::Channel<S>;
    live::Channel::presence: fn[S: AppState](this: live::Channel<S>) -> live::Channel<S>;
    live::Channel::presence_limit: fn[S: AppState](this: live::Channel<S>, people: usize) -> live::Channel<S>;
    live::Channel::max_message_bytes: fn[S: AppState](this: live::Channel<S>, bytes: usize) -> live::Channel<S>;
    live::Channel::rate: fn[S: AppState](this: live::Channel<S>, rates: impl Into<Rates>) -> live::Channel<S>;
    Function::call: fn[A, F: Function<A>](this: &F, arguments: A) -> F::Future;
}

// Guards, answers and refusals.
signatures! {
    live::Allow::read: fn() -> live::Allow;
    live::Allow::write: fn() -> live::Allow;
    live::Allow::with::<T>: fn[T: Clone + Send + Sync + 'static](this: live::Allow, value: T) -> live::Allow;
    live::Allow::show: fn(this: live::Allow, name: impl Into<String>, value: impl Serialize) -> live::Allow;
    live::anyone: fn() -> impl Future<Output = live::Result<live::Allow>> + Send;
    live::signed_in: fn(user: Principal) -> impl Future<Output = live::Result<live::Allow>> + Send;
    live::refuse::<T>: fn[T](code: &str, message: impl Into<String>) -> Result<T, HandlerError>;
    live::Changed::new::<T>: fn[T: Serialize](version: u64, event: live::Event<T>, data: T) -> live::Changed;
    live::Changed::answer: fn(this: live::Changed, data: impl Serialize) -> live::Changed;
    live::Cookies::get: fn(this: &'a live::Cookies, name: &str) -> Option<&'a str>;
    Refusal::with_code: fn(this: Refusal, code: impl Into<String>) -> Refusal;
    Refusal::with_data: fn(this: Refusal, data: impl Serialize) -> Refusal;
    Refusal::code: fn(this: &Refusal) -> Option<&str>;
    Refusal::data::<T>: fn[T: DeserializeOwned](this: &Refusal) -> Result<Option<T>, JsonError>;
}

// Events. A future is `Send` only if its data is, so `shapes.rs` checks that.
signatures! {
    live::Event::new: const fn[T](name: &'static str) -> live::Event<T>;
    live::Event::fleeting: const fn[T](name: &'static str) -> live::Event<T>;
    live::Event::name: const fn[T](this: live::Event<T>) -> &'static str;
    live::Event::is_fleeting: const fn[T](this: live::Event<T>) -> bool;
    live::Event::message: fn[T: Serialize](this: live::Event<T>, data: T) -> Result<Message, JsonError>;
    live::Event::change: fn[T: Serialize](this: live::Event<T>, version: u64, data: T) -> Result<Message, JsonError>;
    live::Event::parse: fn[T: DeserializeOwned](this: live::Event<T>, message: &Message)
        -> Result<Option<T>, JsonError>;
    Topic::emit::<T>: fn[T: Serialize](this: &Topic, event: live::Event<T>, data: T)
        -> impl Future<Output = Result<(), PublishError>>;
    User::emit::<T>: fn[T: Serialize](this: &User, event: live::Event<T>, data: T)
        -> impl Future<Output = Result<(), PublishError>>;
    live::Caller::emit::<T>: fn[T: Serialize](this: &live::Caller, event: live::Event<T>, data: T)
        -> impl Future<Output = Result<(), PublishError>>;
    live::Caller::emit_to_others::<T>: fn[T: Serialize](this: &live::Caller, event: live::Event<T>, data: T)
        -> impl Future<Output = Result<(), PublishError>>;
    Topic::change::<T>: fn[T: Serialize](this: &Topic, version: u64, event: live::Event<T>, data: T)
        -> impl Future<Output = Result<(), PublishError>>;
    live::Caller::id: fn(this: &live::Caller) -> SessionId;
    live::Caller::call_id: fn(this: &live::Caller) -> Option<String>;
    live::Caller::cluster: fn(this: &live::Caller) -> ClusterHandle;
    live::Caller::show: fn(this: &live::Caller, name: &str, value: impl Serialize)
        -> impl Future<Output = Result<(), AttributeError>>;
}

// The client.
signatures! {
    client::ClientBuilder::retry_first_connection: const fn(this: client::ClientBuilder) -> client::ClientBuilder;
    client::Client::shared_state::<S>: fn[S](this: &client::Client, topic: &str) -> Follow<S>;
    client::ConnectError::code: fn(this: &client::ConnectError) -> Option<&str>;
    SubscribeError::code: fn(this: &SubscribeError) -> Option<&str>;
    CallError::code: fn(this: &CallError) -> Option<&str>;
    ListenError::code: fn(this: &ListenError) -> Option<&str>;
    client::Channel::call::<A>: fn[A: DeserializeOwned](this: &client::Channel, name: &str, data: impl Serialize)
        -> impl Future<Output = Result<A, CallError>>;
    client::Channel::call_within::<A>: fn[A: DeserializeOwned](this: &client::Channel, name: &str,
        data: impl Serialize, within: Duration) -> impl Future<Output = Result<A, CallError>>;
    client::Channel::call_fleeting: fn(this: &client::Channel, name: &str, data: impl Serialize)
        -> Result<(), CallError>;
    client::Channel::on::<T>: fn[T: DeserializeOwned](this: &client::Channel, event: live::Event<T>) -> Listener<T>;
    client::Channel::on_presence: fn(this: &client::Channel) -> Listener<client::Presence>;
    Listener::next: fn[T](this: &mut Listener<T>) -> impl Future<Output = Result<Heard<T>, ListenError>>;
}

// The client's shared states.
signatures! {
    client::SharedState::changed: fn[S: Clone, C](this: &mut client::SharedState<S, C>)
        -> impl Future<Output = Result<(), SubscribeError>>;
    client::SharedState::current: fn[S: Clone, C](this: &client::SharedState<S, C>) -> Result<S, SubscribeError>;
    client::SharedState::state: fn[S: Clone, C](this: &client::SharedState<S, C>) -> S;
    client::SharedState::confirmed: fn[S: Clone, C](this: &client::SharedState<S, C>) -> (u64, S);
    Follow::reduce::<T>: fn[S, T: DeserializeOwned](this: Follow<S>, event: live::Event<T>,
        reduce: impl Fn(&mut S, T) + Send + 'static) -> Follow<S>;
    Follow::window: fn[R: 'static](this: Follow<Vec<R>>, rows: usize, cursor: fn(&R) -> i64) -> Follow<Vec<R>>;
    LiveState::changed: fn[S: Clone](this: &mut LiveState<S>) -> impl Future<Output = Result<(), SubscribeError>>;
    LiveState::current: fn[S: Clone](this: &LiveState<S>) -> Result<S, SubscribeError>;
    LiveState::state: fn[S: Clone](this: &LiveState<S>) -> S;
    LiveState::confirmed: fn[S: Clone](this: &LiveState<S>) -> (u64, S);
    LiveState::load_error: fn[S: Clone](this: &LiveState<S>) -> Option<Refusal>;
    LiveState::change::<A>: fn[S: Clone, A: DeserializeOwned](this: &LiveState<S>, name: &str, data: impl Serialize)
        -> impl Future<Output = Result<Committed<A>, CallError>>;
    LiveState::change_within::<A>: fn[S: Clone, A: DeserializeOwned](this: &LiveState<S>, name: &str,
        data: impl Serialize, within: Duration) -> impl Future<Output = Result<Committed<A>, CallError>>;
    LiveState::call::<A>: fn[S, A: DeserializeOwned](this: &LiveState<S>, name: &str, data: impl Serialize)
        -> impl Future<Output = Result<A, CallError>>;
    LiveState::call_within::<A>: fn[S, A: DeserializeOwned](this: &LiveState<S>, name: &str, data: impl Serialize,
        within: Duration) -> impl Future<Output = Result<A, CallError>>;
    LiveState::call_fleeting: fn[S](this: &LiveState<S>, name: &str, data: impl Serialize) -> Result<(), CallError>;
    LiveState::on::<T>: fn[S, T: DeserializeOwned](this: &LiveState<S>, event: live::Event<T>) -> Listener<T>;
    LiveState::on_presence: fn[S](this: &LiveState<S>) -> Listener<client::Presence>;
    LiveState::older: fn[R: Clone](this: &LiveState<Vec<R>>, rows: usize)
        -> impl Future<Output = Result<(), SubscribeError>>;
    LiveState::shrink: fn[R: Clone](this: &LiveState<Vec<R>>, rows: usize);
    LiveState::has_older: fn[R: Clone](this: &LiveState<Vec<R>>) -> bool;
}

// The simulation.
signatures! {
    sim::Builder::mount::<S>: fn[S](this: sim::Builder, app: live::App<S>) -> sim::Builder;
    sim::Builder::time_limit: fn(this: sim::Builder, limit: Duration) -> sim::Builder;
    sim::Cluster::connect: fn(this: &sim::Cluster, node: usize, path: &str) -> client::ClientBuilder;
    sim::Cluster::run::<T>: fn[T](this: &sim::Cluster, until: impl IntoFuture<Output = T>) -> T;
}

// Licences and operations.
signatures! {
    Builder::license_file: fn(this: Builder, path: impl Into<PathBuf>) -> Builder;
    Node::remove_license: fn(this: &Node, id: &str) -> Result<License, RemoveError>;
    Node::license_losses: fn(this: &Node, token: impl AsRef<[u8]>) -> Result<Vec<String>, InstallError>;
    ClusterHandle::is_stopping: fn(this: &ClusterHandle) -> bool;
    Control::allow_removals: fn(this: Control, publisher: impl Into<String>,
        patterns: impl IntoIterator<Item = impl AsRef<str>>) -> Control;
}

constants! {
    License::MAX_BYTES: usize;
}

fields! {
    Committed<String> { version: u64, data: String };
    Heard<String> { data: String, id: Option<MessageId>, order: Option<SortKey>, from: Option<client::Person> };
    PublishedMessage { order: SortKey };
    client::Presence { count: usize, people: Option<Vec<client::Person>> };
    client::Received { order: Option<SortKey> };
    report::LicensingReport { earlier_peaks: Vec<report::PeakReport>, on_spare_seats: Vec<report::SpareSeatReport> };
    report::PeakReport { license: String, since_ms: u64, peak: u32 };
    report::SpareSeatReport { node: String, until_ms: u64 };
}

exhaustive! {
    live::Claims<u8>: live::Claims(0..=u8::MAX),
    live::Data<u8>: live::Data(0..=u8::MAX),
    live::Granted<u8>: live::Granted(0..=u8::MAX),
}

variants! {
    CallError { Ended, Json { 0: JsonError }, Refused { 0: Refusal }, SessionOver, TimedOut { within: Duration },
        TooLarge { bytes: usize, limit: usize } };
    ControlError { NoSuchPublisher { name: String } };
    InstallError { Superseded { issued_ms: Option<u64>, own_issued_ms: Option<u64> } };
    InvalidLicense { Several };
    ListenError { Ended, Gap, Json { 0: JsonError }, Refused { 0: Refusal } };
    PublishError { Json { 0: JsonError } };
    RemoveError { Unlimited, Unknown { id: String } };
    StartError { LicenseFile { path: PathBuf, why: String } };
    SubscribeError { Denied { 0: Refusal } };
    client::ConnectError { Denied { 0: Refusal } };
}

implements! {
    Clone | Debug | Display | Eq | PartialEq | Send | StdError | Sync | Unpin: CallError, ListenError, RemoveError;
    From<JsonError>: CallError, ListenError, PublishError;
    From<Rate>: Rates;
    Display: HandlerError, Refusal;
    Default: live::App;
    Answer: live::Changed;
    Copy | Debug | Display | FromStr<Err = id::InvalidId> | Hash | Ord | Send | Sync | Unpin: SortKey, id::SortKey;
    Copy | Debug | Send | Sync | Unpin: live::Claims<u8>, live::Data<u8>, live::Granted<u8>, live::Event<*const u8>;
    Clone | Debug | Send | Sync | Unpin: live::App, live::Caller, live::Channel, live::Cookies, LiveState<String>;
    Debug | Send | Sync | Unpin: live::Allow, live::Changed, CallHandler, Guard, Listener<String>, Load;
    Debug | Send | Unpin: Follow<String>;
    Clone | Debug | Eq | PartialEq | Send | Sync | Unpin: Committed<String>, Heard<String>, client::Presence;
    DeserializeOwned: Committed<String>;
    Clone | Debug | Default | DeserializeOwned | PartialEq | Send | Serialize | Sync | Unpin: report::PeakReport,
        report::SpareSeatReport;
}

impls! {
    client::ClientBuilder: IntoFuture<Output = Result<client::Client, client::ConnectError>, IntoFuture: Send>;
    Follow<S>: IntoFuture<Output = Result<LiveState<S>, SubscribeError>, IntoFuture: Send>
        [S: Clone + DeserializeOwned + Send + 'static];
    LiveState<S>: Clone [S];
    live::Event<T>: Copy [T];
    live::Channel<S>: ChannelFor<S> [S];
    live::Cookies: axum::extract::FromRequestParts<S> [S: Sync];
    T: Answer [T: Serialize + 'static];
}

// The arguments of guards, loads and handlers.
impls! {
    axum::extract::State<T>: Argument<S, K> [S, K, T: axum::extract::FromRef<S>];
    axum::extract::Path<T>: Argument<S, K> [S, K, T: DeserializeOwned];
    Principal: Argument<S, K> [S, K];
    Option<Principal>: Argument<S, K> [S, K];
    live::Claims<T>: Argument<S, K> [S, K, T: DeserializeOwned];
    live::Granted<T>: Argument<S, Load> [S, T: Clone + 'static];
    Rows: Argument<S, Load> [S];
    live::Granted<T>: Argument<S, CallHandler> [S, T: Clone + 'static];
    live::Data<T>: Argument<S, CallHandler> [S, T: DeserializeOwned];
    Topic: Argument<S, CallHandler> [S];
    live::Caller: Argument<S, CallHandler> [S];
}
