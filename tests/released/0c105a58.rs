//! What the release `0c105a58` added to the public interface: what compiled with it must compile with this version.
//!
//! The macros are those of `b0ac285.rs`. Never take a line away: give a better function beside the old one instead.
//! The program in its README is that of `f73b5736`.
//!
//! The folder `0c105a58` also has the release's `schema.sql`, and a `database.sql` that its program `orders.rs` wrote.
//! Never change those files.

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
    convert::Infallible,
    error::Error as StdError,
    fmt::{Debug, Display},
    ops::DerefMut,
};

use axum::extract::{FromRequestParts, OptionalFromRequestParts};
use exosphere::{
    live::{
        bearer::Bearer,
        functions::{Argument, Arguments, CallHandler, Extract, Load},
    },
    postgres::{SchemaError, Tx},
    *,
};
use serde::{Serialize, de::DeserializeOwned};
use sqlx::{PgConnection, PgPool};

#[path = "0c105a58/modules.rs"]
mod modules;
#[path = "0c105a58/shapes.rs"]
mod shapes;

// PostgreSQL. A future is `Send` only if its data is, so `shapes.rs` checks that.
signatures! {
    postgres::install: fn(pool: &PgPool) -> impl Future<Output = Result<(), SchemaError>> + Send;
    live::App::postgres: fn[S](this: live::App<S>, pool: PgPool) -> live::App<S>;
    Tx::emit::<T>: fn[T: Serialize](this: &mut Tx, event: live::Event<T>, data: T)
        -> impl Future<Output = live::Result>;
    Tx::emit_in::<T>: fn[T: Serialize](this: &mut Tx, topic: &str, event: live::Event<T>, data: T)
        -> impl Future<Output = live::Result>;
    Tx::emit_to_user::<T>: fn[T: Serialize](this: &mut Tx, user: impl AsRef<str>, event: live::Event<T>, data: T)
        -> impl Future<Output = live::Result>;
    Tx::change::<T>: fn[T: Serialize](this: &mut Tx, event: live::Event<T>, data: T)
        -> impl Future<Output = live::Result>;
    Tx::change_in::<T>: fn[T: Serialize](this: &mut Tx, topic: &str, event: live::Event<T>, data: T)
        -> impl Future<Output = live::Result>;
    Tx::invalidate: fn(this: &mut Tx) -> impl Future<Output = live::Result> + Send;
    Tx::recheck: fn(this: &mut Tx, user: impl AsRef<str>) -> impl Future<Output = live::Result>;
    Tx::versioned: fn(this: &Tx, state: impl Serialize) -> Versioned;
}

// Events, users and extractors.
signatures! {
    Topic::emit_once::<T>: fn[T: Serialize](this: &Topic, key: impl Display, event: live::Event<T>, data: T)
        -> impl Future<Output = Result<(), PublishError>>;
    User::emit_once::<T>: fn[T: Serialize](this: &User, key: impl Display, event: live::Event<T>, data: T)
        -> impl Future<Output = Result<(), PublishError>>;
    live::Caller::emit_once::<T>: fn[T: Serialize](this: &live::Caller, key: impl Display, event: live::Event<T>,
        data: T) -> impl Future<Output = Result<(), PublishError>>;
    User::recheck: fn(this: &User) -> impl Future<Output = Result<(), DismissError>> + Send;
    T::extract: fn[T: Extract](parts: T::From) -> impl Future<Output = live::Result<T>> + Send;
}

// The client, Socket.IO and the simulation.
signatures! {
    client::Channel::with_key: fn(this: &client::Channel, key: &str) -> client::Channel;
    client::LiveState::with_key: fn[S](this: &client::LiveState<S>, key: &str) -> client::LiveState<S>;
    socketio::SocketIo::invalidations: fn(this: socketio::SocketIo, is_on: bool) -> socketio::SocketIo;
    sim::Cluster::deploy::<S>: fn[S](this: &mut sim::Cluster, app: live::App<S>);
}

constants! {
    postgres::SCHEMA: &str;
}

fields! {
    Bearer { 0: String };
    Tally { missed: u64 };
    report::AccountingReport { missed: u64 };
    report::FateReport { missed: bool };
    report::MemberReport { relay: Option<report::RelayReport> };
    report::MessageDetails { missed: bool };
    report::MessageEntry { missed: bool };
    report::RelayReport { is_active: bool, backlog: u64, age_ms: u64, error: Option<String> };
}

exhaustive! {
    Bearer: Bearer(_),
}

variants! {
    StartError { Database { 0: SchemaError } };
    client::ConnectError { Ended { code: String, reason: String } };
}

implements! {
    Debug | Display | Send | StdError | Sync | Unpin: SchemaError;
    From<SchemaError>: StartError, HandlerError;
    Debug | DerefMut<Target = PgConnection> | Send | Sync | Unpin: Tx;
    Clone | Debug | Send | Sync | Unpin: Bearer;
    Clone | Debug | Default | DeserializeOwned | PartialEq | Send | Serialize | Sync | Unpin: report::RelayReport;
}

// The arguments of sign-ins, guards, loads and handlers.
impls! {
    Bearer: FromRequestParts<S, Rejection = (http::StatusCode, &'static str)> [S: Sync];
    Bearer: OptionalFromRequestParts<S, Rejection = Infallible> [S: Sync];
    ClusterHandle: Argument<S, K> [S, K];
    Topic: Argument<S, K> [S, K];
    T: Argument<S, K> [S, K, T: Extract<From: Arguments<S, K>>];
    Tx: Argument<S, CallHandler> [S];
    Tx: Argument<S, Load> [S];
}
