//! What the release `f88091c8` added to the public interface: what compiled with it must compile with this version.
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

use std::{ffi::OsString, fmt::Debug, time::Duration};

use exosphere::{http, *};
use serde::{Serialize, de::DeserializeOwned};

// Shared state.
signatures! {
    Builder::state::<F, Fut>: fn[F: Fn(Access) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Versioned, HandlerError>> + Send + 'static](this: Builder, pattern: &str,
        load: F) -> Builder;
    Builder::state_version::<F, Fut>: fn[F: Fn(Access) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<u64, HandlerError>> + Send + 'static](this: Builder, pattern: &str,
        every: Duration, version: F) -> Builder;
    sim::Builder::state::<F, Fut>: fn[F: Fn(Access) -> Fut + Clone + Send + Sync + 'static,
        Fut: Future<Output = Result<Versioned, HandlerError>> + Send + 'static](this: sim::Builder, pattern: &str,
        load: F) -> sim::Builder;
    Versioned::new: fn(version: u64, state: impl Serialize) -> Versioned;
    Versioned::same_for_all: fn(this: Versioned) -> Versioned;
    Message::change: fn(version: u64, change: impl Serialize) -> Result<Message, JsonError>;
    Topic::publish_version: fn(this: &Topic, version: u64) -> impl Future<Output = Result<Receipt, PublishError>>
        + Send;
    Session::publish_change: fn(this: &Session, version: u64, change: impl Serialize)
        -> impl Future<Output = Result<(), Close>>;
    Session::publish_change: fn(this: &Session, version: u64, change: impl Serialize + Send)
        -> impl Future<Output = Result<(), Close>> + Send;
    client::Client::follow::<S, C, F>: fn[S: Clone + DeserializeOwned + Send + 'static,
        C: DeserializeOwned + Send + 'static, F: Fn(&mut S, &C) + Send + 'static](this: &client::Client,
        topic: &str, apply: F)
        -> impl Future<Output = Result<client::SharedState<S, C>, client::SubscribeError>> + Send + 'static;
    client::SharedState::changed: fn[S: Clone, C: Serialize](this: &mut client::SharedState<S, C>)
        -> impl Future<Output = Result<(), client::SubscribeError>>;
    client::SharedState::changed: fn(this: &mut client::SharedState<String, String>)
        -> impl Future<Output = Result<(), client::SubscribeError>> + Send;
    client::SharedState::change: fn[S: Clone, C: Serialize](this: &client::SharedState<S, C>, change: C)
        -> impl Future<Output = Result<Option<Message>, AnswerError>>;
    client::SharedState::change: fn(this: &client::SharedState<String, String>, change: String)
        -> impl Future<Output = Result<Option<Message>, AnswerError>> + Send;
    client::SharedState::state: fn[S: Clone, C: Serialize](this: &client::SharedState<S, C>) -> S;
    client::SharedState::confirmed: fn[S: Clone, C: Serialize](this: &client::SharedState<S, C>) -> (u64, S);
}

// Settings and operations.
signatures! {
    Builder::from_env: fn(this: Builder) -> Builder;
    Builder::with_variables: fn(this: Builder, environment: Vec<(OsString, OsString)>) -> Builder;
    Builder::transport: fn(this: Builder, transport: Transport, is_allowed: bool) -> Builder;
    Builder::anonymous_key: fn(this: Builder,
        key_of: impl Fn(&http::request::Parts) -> Option<String> + Send + Sync + 'static) -> Builder;
    Control::publisher: fn(this: Control, name: impl Into<String>, token: impl AsRef<str>,
        patterns: impl IntoIterator<Item = impl AsRef<str>>) -> Control;
    Control::behind_proxy: fn(this: Control, is_behind_proxy: bool) -> Control;
    Node::drain_on_signal: fn(this: &Node);
    Node::restore_filter: fn(this: &Node, name: &str) -> Result<(), FilterError>;
}

// Streams, broadcasts and channels.
signatures! {
    TextStream::stop_run: fn(this: &TextStream, id: &str) -> impl Future<Output = Result<bool, PublishError>> + Send;
    TextStream::is_running: fn(this: &TextStream) -> impl Future<Output = bool> + Send;
    StreamWriter::append_json: fn(this: &mut StreamWriter, part: impl Serialize)
        -> impl Future<Output = Result<(), StreamError>>;
    StreamWriter::append_json: fn(this: &mut StreamWriter, part: impl Serialize + Send)
        -> impl Future<Output = Result<(), StreamError>> + Send;
    WebSocket::broadcast: fn(this: &WebSocket, message: impl Into<Message>)
        -> impl Future<Output = Result<Receipt, PublishError>>;
    WebSocket::broadcast: fn(this: &WebSocket, message: impl Into<Message> + Send)
        -> impl Future<Output = Result<Receipt, PublishError>> + Send;
    client::Channel::history: fn(this: &client::Channel, before: Option<&str>, at_most: usize)
        -> impl Future<Output = Result<client::OlderMessages, client::HistoryError>> + Send;
    client::Channel::push_fleeting: fn(this: &client::Channel, message: impl Into<Message>)
        -> Result<(), client::PushError>;
}

fields! {
    report::SettingReport { group: String, name: String, title: String, values: Vec<String>,
        default: Option<String> };
    report::MessageEntry { published_ms: Option<u64> };
    report::AccountingReport { awaited: Option<u64> };
    report::NodeReport { removed_filters: Vec<report::FilterReport>, settings: Vec<report::SettingReport> };
}

variants! {
    ControlError { InvalidPattern { 0: InvalidPattern }, SharedToken };
    StartError { InvalidState { pattern: String, why: String }, Variable { name: String, why: String } };
    client::PushError { UserChanged };
    client::Event { PushFailed { topic: String, message: Option<Message>, reason: String },
        UserChanged { session: SessionId, node: NodeId } };
}

implements! {
    Debug | Send | Sync | Unpin: Versioned;
    Clone | Debug | Send | Sync | Unpin: client::SharedState<String, String>;
    Clone | Debug | Default | DeserializeOwned | PartialEq | Send | Serialize | Sync | Unpin: report::SettingReport;
}
