//! Gives all handlers of Tower Control one type, which shortens the build.
//!
//! axum has dozens of generic functions for each type of handler. For each of them, the compiler proves again that the
//! handler's future is `Send`, and that proof visits the whole node.

use axum::{
    extract::{Request, State},
    response::Response,
};
use futures_util::future::BoxFuture;

use super::state::SharedState;

/// A handler that extracts its own arguments.
pub(super) type Endpoint = fn(State<SharedState>, Request) -> BoxFuture<'static, Response>;

/// Turns a handler into an [`Endpoint`].
macro_rules! endpoint {
    ($handler:path) => {{
        let endpoint: $crate::control::endpoint::Endpoint =
            |state, request| axum::handler::Handler::call($handler, request, state.0);
        endpoint
    }};
}

/// Returns the description and the [`Endpoint`]s of handlers that share a path.
macro_rules! routes {
    ($($handler:ident),+) => {{
        // The description is found by the handler's name, so the endpoint takes that name.
        $(let $handler = $crate::control::endpoint::endpoint!($handler);)+
        utoipa_axum::routes!($($handler),+)
    }};
}

pub(super) use {endpoint, routes};
