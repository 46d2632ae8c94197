//! What the release `3fd43d68` added to the public interface: what compiled with it must compile with this version.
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
    time::Duration,
};

use exosphere::*;
use serde::{Serialize, de::DeserializeOwned};

// Shared state and lists.
signatures! {
    Builder::state_loads: fn(this: Builder, at_once: usize) -> Builder;
    Versioned::unversioned: fn(state: impl Serialize) -> Versioned;
    Versioned::list: fn(this: Versioned, cursor: &'static str) -> Versioned;
    Access::rows: fn(this: &Access) -> Rows;
    Topic::invalidate: fn(this: &Topic) -> impl Future<Output = Result<Receipt, PublishError>> + Send;
    client::Client::follow_list::<R, C, F>: fn[R: Clone + DeserializeOwned + Send + 'static,
        C: DeserializeOwned + Send + 'static, F: Fn(&mut Vec<R>, &C, bool) + Send + 'static](this: &client::Client,
        topic: &str, rows: usize, cursor: fn(&R) -> i64, apply: F)
        -> impl Future<Output = Result<client::SharedState<Vec<R>, C>, client::SubscribeError>> + Send + 'static;
    client::SharedState::change_within: fn[S: Clone, C: Serialize](this: &client::SharedState<S, C>, change: C,
        within: Duration) -> impl Future<Output = Result<Option<Message>, AnswerError>>;
    client::SharedState::change_within: fn(this: &client::SharedState<String, String>, change: String,
        within: Duration) -> impl Future<Output = Result<Option<Message>, AnswerError>> + Send;
    client::SharedState::current: fn[S: Clone, C: Serialize](this: &client::SharedState<S, C>)
        -> Result<S, client::SubscribeError>;
    client::SharedState::older: fn[R: Clone, C](this: &client::SharedState<Vec<R>, C>, rows: usize)
        -> impl Future<Output = Result<(), client::SubscribeError>>;
    client::SharedState::older: fn(this: &client::SharedState<Vec<String>, String>, rows: usize)
        -> impl Future<Output = Result<(), client::SubscribeError>> + Send;
    client::SharedState::shrink: fn[R: Clone, C](this: &client::SharedState<Vec<R>, C>, rows: usize);
    client::SharedState::has_older: fn[R: Clone, C](this: &client::SharedState<Vec<R>, C>) -> bool;
}

// The client's connection.
signatures! {
    client::ClientBuilder::without_discovery: const fn(this: client::ClientBuilder) -> client::ClientBuilder;
    client::ClientBuilder::report_failures: const fn(this: client::ClientBuilder) -> client::ClientBuilder;
    client::ClientBuilder::header_with_async::<F, Fut, E>: fn[F: Fn() -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<String, E>> + Send + 'static, E: Display](this: client::ClientBuilder,
        name: impl Into<String>, value: F) -> client::ClientBuilder;
    client::Client::forget: fn(this: &client::Client);
    client::Client::connected: fn(this: &client::Client)
        -> impl Future<Output = Result<(), client::ConnectError>> + Send + 'static;
    client::Client::state: fn(this: &client::Client) -> client::ConnectionState;
    client::Client::nodes: fn(this: &client::Client) -> Option<usize>;
    client::Client::user: fn(this: &client::Client) -> Option<String>;
}

// Handlers, settings and operations.
signatures! {
    Retry::because: fn(cause: impl Into<Box<dyn StdError + Send + Sync>>) -> Retry;
    Builder::min_nodes: fn(this: Builder, nodes: usize) -> Builder;
    Control::metrics_token: fn(this: Control, name: impl Into<String>, token: impl AsRef<str>) -> Control;
}

fields! {
    Limits { keys: usize };
    Rows { first: i64, last: i64, limit: i64 };
}

variants! {
    AnswerError { Failed { reason: String } };
    ServeError { NotHandedOver { messages: usize } };
    client::ConnectError { Refused { status: u16, reason: String } };
    client::ConnectionState { Connected, Reconnecting, Unauthorized, Closed };
    client::Event { PushFailed { is_temporary: bool } };
}

implements! {
    Debug | Send | Sync | Unpin: Retry;
    Clone | Copy | Debug | Eq | PartialEq | Send | Sync | Unpin: Rows, client::ConnectionState;
    From<Retry>: Close, HandlerError;
}
