//! The handles that application code holds, such as `Topic` and `Session`, and the handler traits of raw routes.
//!
//! `App` is in `live`, and the code that runs handlers is in `calls`.

#[cfg(feature = "live")]
pub(crate) mod asking;
pub(crate) mod claims;
pub(crate) mod directory;
pub(crate) mod dismissal;
pub(crate) mod fleeting;
pub(crate) mod handler;
pub(crate) mod history;
pub(crate) mod json;
pub(crate) mod members;
pub(crate) mod presence;
pub(crate) mod questions;
#[cfg(feature = "control")]
pub(crate) mod reports;
pub(crate) mod rest;
pub(crate) mod rooms;
pub(crate) mod session;
pub(crate) mod state;
pub(crate) mod streams;
pub(crate) mod subscription;
#[cfg(feature = "tables")]
pub(crate) mod table_errors;
pub(crate) mod topic;
pub(crate) mod users;
pub(crate) mod websocket;
