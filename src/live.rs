//! The way to write an application: an [`App`] with a sign-in, and a [`Channel`] for each kind of topic.
//!
//! ```no_run
//! # #[cfg(feature = "live")]
//! # mod chat {
//! use exosphere::live::*;
//!
//! const SAID: Event<String> = Event::new("said");
//!
//! async fn say(room: Topic, Data(text): Data<String>) -> Result {
//!     Ok(room.emit(SAID, text).await?) // to the room, on every node
//! }
//!
//! #[tokio::main]
//! async fn main() -> Result<(), exosphere::Error> {
//!     let app = App::new().channel("/chat/{room}", Channel::new(anyone).on("say", say));
//!     let node = Node::builder("chat").mount(app).start().await?;
//!     Ok(node.serve("127.0.0.1:8080").await?)
//! }
//! # }
//! ```
//!
//! Each function is an `async fn` or an async closure, with up to eight arguments. All may take [`State`].
//!
//! | function | may also take | returns a [`Result`] of |
//! |---|---|---|
//! | [sign-in](App::sign_in) | any axum extractor that reads no body, such as [`Cookies`] or [`Query`] | [`Principal`], or an `Option` of one |
//! | [guard](Channel::new) | [`Path`], [`Principal`], `Option<Principal>`, [`Claims`], [`Topic`], [`ClusterHandle`](crate::ClusterHandle), [your own](functions::Extract) | [`Allow`] |
//! | [load](Channel::load) | a guard's arguments, [`Granted`], [`Rows`] | [`Versioned`] |
//! | [handler](Channel::on) | a guard's arguments, [`Granted`], [`Data`], [`Caller`] | its answer, or [`Changed`] |
//! | [transaction](Channel::transact), without `async` | a guard's arguments, [`Granted`], [`Data`], [`tables::Tx`] | its answer |
//! | [query](Channel::query) | a guard's arguments, [`Granted`], [`Data`] | its answer |
//!
//! `use exosphere::live::*` imports all that a usual application needs, also the types of the optional features, such as
//! `Tx`. With only the feature `client`, this module has just [`Event`], [`Question`] and `Client`.

#[cfg(feature = "live")]
mod allow;
#[cfg(feature = "live")]
mod answer;
#[cfg(feature = "live")]
mod application;
#[cfg(feature = "live")]
mod arguments;
/// Questions to a user's device, such as commands. A `User` asks, and a client's channel `@me` answers.
pub mod asking {
    #[cfg(feature = "live")]
    pub use crate::api::asking::AskError;
    pub use crate::message::question::Question;
}
#[cfg(feature = "live")]
pub mod bearer;
#[cfg(feature = "live")]
mod call_key;
#[cfg(feature = "live")]
mod channel;
#[cfg(feature = "live")]
mod emit;
#[cfg(feature = "live")]
mod extract;
#[cfg(feature = "live")]
pub mod functions;
#[cfg(feature = "live")]
mod handlers;
#[cfg(feature = "live")]
mod loads;
#[cfg(feature = "live")]
mod map_loads;
#[cfg(feature = "live")]
mod mount;
#[cfg(feature = "live")]
mod path;
#[cfg(feature = "sqlx-0_9")]
pub(crate) mod postgres;
#[cfg(feature = "live")]
mod sign_in;
#[cfg(all(feature = "live", feature = "sim"))]
mod simulated;
#[cfg(feature = "live")]
mod status;
#[cfg(feature = "live")]
mod streams;
#[cfg(feature = "tables")]
pub(crate) mod tables;
/// The values that the cluster keeps for a topic: see [`Topic::map`] and [`Channel::map`].
#[cfg(feature = "live")]
pub mod topic_map {
    pub use crate::api::topic::map::{MapChange, MapChanges, MapError, TopicMap};
}
#[cfg(feature = "live")]
mod transactions;
#[cfg(feature = "typescript")]
pub(crate) mod typescript;

#[cfg(feature = "live")]
#[doc(no_inline)]
pub use axum::extract::{Path, Query, State};

#[doc(no_inline)]
pub use self::asking::Question;
#[cfg(feature = "live")]
pub use self::{
    allow::{Allow, anyone, signed_in},
    answer::{Changed, Result, refuse},
    application::App,
    arguments::{Claims, Data, Granted},
    channel::Channel,
    emit::Caller,
    sign_in::Cookies,
    status::with_status,
};
#[cfg(feature = "live")]
#[doc(no_inline)]
pub use self::{asking::AskError, bearer::Bearer, topic_map::TopicMap};
#[cfg(feature = "live")]
pub(crate) use self::{
    mount::{MountedApps, Target},
    transactions::Transactions,
};
#[cfg(feature = "client")]
#[doc(no_inline)]
pub use crate::client::Client;
#[cfg(all(feature = "live", feature = "control"))]
#[doc(no_inline)]
pub use crate::control::{Control, Role};
pub use crate::message::event::Event;
#[cfg(feature = "sqlx-0_9")]
#[doc(no_inline)]
pub use crate::postgres::Tx;
#[cfg(all(feature = "live", feature = "sim"))]
#[doc(no_inline)]
pub use crate::sim::Cluster;
#[cfg(feature = "typescript")]
#[doc(no_inline)]
pub use crate::typescript::Typed;
#[cfg(feature = "live")]
#[doc(no_inline)]
pub use crate::{
    api::{
        handler::{HandlerError, Retry},
        state::Versioned,
        topic::Topic,
    },
    error::Error,
    hub::{Rate, Rates, Rows},
    id::{InvalidPrincipal, Principal},
    message::Refusal,
    node::Node,
    proto::History,
};
