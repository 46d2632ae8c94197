//! Tower Control as a service: its routes, and the state that they share. The application's own server may
//! serve it below a path.

use std::{fmt, sync::Arc};

use axum::{Router, extract::State, middleware, response::IntoResponse, routing::get};
use http::{Extensions, Method, Request, StatusCode, Uri, header};
use hyper::upgrade::OnUpgrade;
use tower_service::Service;
use tracing::Span;

use super::{
    Control, ControlError, admin, admin::Broadcasters, api, endpoint::endpoint, events::Events,
    guard, page, problem, problem::Problem, state::ControlState, streams, throttle,
    tracker::Tracker,
};
use crate::{
    node::Node,
    server::{
        ConnectionPermit,
        service::{Answer, Body, implement_service},
        websocket,
    },
};

/// The prefixes of the paths that Tower Control serves.
const ROOTS: [&str; 5] = ["/api/v1/", "/api/admin/", "/atmosphere/", "/console/", "/metrics"];

/// Maximum length of a body in bytes: a published message, and the JSON around it.
const MAX_BODY_BYTES: usize = 2 << 20;

/// Tower Control, for a server of your own that works with `tower` or `hyper`. Cheap to clone.
///
/// [`Node::control_service`](crate::Node::control_service) returns it.
#[derive(Clone)]
pub struct ControlService {
    router: Router,
    base: Base,
}

impl ControlService {
    pub(super) fn new(router: Router, base: Base) -> Self {
        Self { router, base }
    }

    /// Passes a request from the application's server to Tower Control's router, without the path at which it is
    /// mounted.
    #[inline(never)]
    fn answer(&self, request: Request<crate::server::BoxBody>) -> Answer {
        let (mut parts, body) = request.into_parts();
        websocket::translate_extended_connect(&mut parts);
        parts.uri = self.base.below(parts.uri);
        // Drop the outer router's extensions, so that our router does not mistake them for its own.
        let mut kept = Extensions::new();
        if let Some(permit) = parts.extensions.remove::<ConnectionPermit>() {
            kept.insert(permit);
        }
        if let Some(upgrade) = parts.extensions.remove::<OnUpgrade>() {
            kept.insert(upgrade);
        }
        parts.extensions = kept;
        let answering = self.router.clone().call(Request::from_parts(parts, body));
        Box::pin(async move { Ok(answering.await?.map(Body::control)) })
    }
}

implement_service!(ControlService);

impl fmt::Debug for ControlService {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ControlService").field("base", &self.base).finish_non_exhaustive()
    }
}

/// The path prefix at which Tower Control is mounted: empty, or with a leading `/` and no trailing one.
#[derive(Clone, Debug, Default)]
pub(super) struct Base(Arc<str>);

impl Base {
    /// Reads a path such as `/tower`.
    pub(super) fn parse(path: &str) -> Result<Self, ControlError> {
        let base = path.strip_suffix('/').unwrap_or(path);
        // Allow only characters that need no escaping in a URL or in HTML.
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
        let mut parts = base.split('/');
        let is_valid = parts.next() == Some("")
            && parts.all(|part| !part.is_empty() && part != ".." && part.bytes().all(is_plain));
        if is_valid {
            Ok(Self(base.into()))
        } else {
            Err(ControlError::InvalidPath { path: path.to_owned() })
        }
    }

    pub(super) fn as_str(&self) -> &str {
        &self.0
    }

    /// Strips this path prefix from `uri`, unless the outer server has already stripped it.
    ///
    /// The prefix is stripped only if the rest is empty, `/`, or starts with one of Tower Control's `ROOTS`.
    fn below(&self, uri: Uri) -> Uri {
        let Some(rest) = uri.path().strip_prefix(&*self.0) else { return uri };
        let is_ours =
            rest.is_empty() || rest == "/" || ROOTS.iter().any(|root| rest.starts_with(root));
        if !is_ours || self.0.is_empty() {
            return uri;
        }
        let path = if rest.is_empty() { "/" } else { rest };
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let target = format!("{path}{query}").parse();
        let mut parts = uri.clone().into_parts();
        parts.path_and_query = target.ok();
        Uri::from_parts(parts).unwrap_or(uri)
    }
}

/// Returns all routes, behind the access control. The links in answers begin with `base`.
///
/// Also starts the task that feeds the event streams. Waiting calls of backends may take half of the `connections`.
pub(super) fn router(node: &Node, control: Control, base: &Base, connections: usize) -> Router {
    let Control { tokens, keyring, hosts, .. } = control;
    keyring.fill(tokens);
    let (events, streams) = Events::new(node, hosts.clone());
    let state = Arc::new(ControlState {
        node: node.clone(),
        tokens: keyring,
        hosts,
        backend_call_permits: tokio::sync::Semaphore::new(connections / 2),
        tracker: Tracker::default(),
        broadcasters: Broadcasters::default(),
        page: page::below(base.as_str()),
    });
    node.client_tasks().spawn(Span::current(), events.run(Arc::clone(&state)));
    api::routes(base.as_str())
        .merge(admin::routes())
        .merge(page::routes())
        .route("/metrics", get(endpoint!(metrics)))
        .route_service(streams::PATH, streams.clone())
        .route_service(streams::ATMOSPHERE_PATH, streams)
        .fallback(async || Problem::missing("path"))
        .method_not_allowed_fallback(async || {
            Problem::new(StatusCode::METHOD_NOT_ALLOWED, "the path exists, but not for this method")
        })
        .layer(middleware::from_fn_with_state(
            (node.client_tasks().clone(), node.warnings().clone()),
            throttle::limit,
        ))
        .layer(middleware::from_fn_with_state(node.clone(), refuse_if_ended))
        .layer(middleware::from_fn(problem::convert_plain_errors))
        .layer(middleware::from_fn_with_state(state.clone(), guard::admit))
        .layer(middleware::from_fn(admin::add_error_field))
        .layer(axum::extract::DefaultBodyLimit::max(MAX_BODY_BYTES))
        .with_state(state)
}

/// Answers GET requests with 410 once the node has ended. An application's server may outlive the node, whose last view
/// of the cluster would mislead.
async fn refuse_if_ended(
    State(node): State<Node>,
    request: axum::extract::Request,
    next: middleware::Next,
) -> axum::response::Response {
    // A backend's publish gets its own 503, which asks for a retry.
    if node.has_ended() && request.method() == Method::GET {
        return Problem::new(StatusCode::GONE, "this node has ended: ask another one")
            .into_response();
    }
    next.run(request).await
}

/// Returns the metrics of this node, with the content type that Prometheus defines.
async fn metrics(State(node): State<Node>) -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], node.metrics())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_base_path_is_stripped_unless_the_outer_server_already_stripped_it() {
        let below = |base: &str, uri: &str| {
            Base::parse(base).unwrap().below(uri.parse().unwrap()).to_string()
        };
        for base in ["", "/", "/tower", "/tower/", "/api", "/api/v1", "/ops/metrics"] {
            let path = base.trim_end_matches('/');
            for own in ["/", "/?token=1", "/api/v1/nodes?limit=1", "/console/api.js", "/metrics"] {
                assert_eq!(below(base, own), own, "{base}");
                assert_eq!(below(base, &format!("{path}{own}")), own, "{base}");
            }
        }
        assert_eq!(below("/tower", "/tower"), "/");
        assert_eq!(
            below("/tower", "http://ops.example/tower/metrics"),
            "http://ops.example/metrics"
        );
        assert_eq!(below("/tower", "/towers"), "/towers");
    }

    #[test]
    fn an_invalid_base_path_is_refused() {
        for wrong in ["tower", "//", "/a//b", "/a b", "/\"><b", "/%2e", "/..", "/{x}", "/a?b"] {
            let refused = Base::parse(wrong).unwrap_err().to_string();
            assert!(refused.contains("such as /tower"), "{wrong}: {refused}");
        }
    }
}
