//! [`HealthFallback`]: answers health checks in place of an application whose router has no route for them.
//!
//! A node that is nested below a prefix never sees `/healthz`. The router's fallback gets it, and may answer 200 with a
//! page while the node drains. A route that the application has written itself keeps its answer.

use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response, StatusCode, Uri, header};
use http_body::Body as _;
use hyper::body::Incoming;

use super::{
    BoxBody, Server, boxed,
    dispatch::probes::{HEALTH, LIVENESS, NodeHealth},
    middleware,
    service::RequestBody,
};

/// A path for which no router has a route of its own.
const UNROUTED: &str = "/exosphere-has-no-route-here";

/// The health checks of one server.
#[derive(Debug)]
pub(crate) struct HealthFallback {
    server: Arc<Server>,
    /// Whether the router's fallback answers `HEALTH`, and `LIVENESS`, once that is known.
    is_unrouted: [OnceLock<bool>; 2],
}

impl HealthFallback {
    pub(crate) fn new(server: Arc<Server>) -> Self {
        Self { server, is_unrouted: Default::default() }
    }

    /// Passes a request to the application, unless it is a health check that the application has no route for.
    pub(super) async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
        mut call: impl FnMut(Request<RequestBody>) -> BoxFuture<'static, Response<BoxBody>>,
    ) -> Response<BoxBody> {
        let check = [HEALTH, LIVENESS].iter().position(|path| *path == request.uri().path());
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        let Some(is_unrouted) = check.filter(|_| is_read).map(|check| &self.is_unrouted[check])
        else {
            return middleware::pass_through(request, call).await;
        };
        let (mut head, body) = request.into_parts();
        let health = self.server.health(&head);
        let response =
            middleware::pass_through(Request::from_parts(head.clone(), body), &mut call).await;
        let Some(health) = health.filter(|_| response.extensions().get::<NodeHealth>().is_none())
        else {
            return response;
        };
        let status = response.status();
        if is_unrouted.get().is_none() && (status.is_success() || status.is_redirection()) {
            head.uri = Uri::from_static(UNROUTED);
            let of_fallback = call(Request::from_parts(head, RequestBody(None))).await;
            is_unrouted.get_or_init(|| outline(&of_fallback) == outline(&response));
        }
        if status == StatusCode::NOT_FOUND || is_unrouted.get() == Some(&true) {
            health.map(boxed)
        } else {
            response
        }
    }
}

/// Returns what two answers of one fallback have in common. The length of a page may depend on its path.
fn outline(response: &Response<BoxBody>) -> (StatusCode, Option<&HeaderValue>, Option<u64>) {
    let kind = response.headers().get(header::CONTENT_TYPE);
    let is_page = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/html"));
    (response.status(), kind, response.body().size_hint().exact().filter(|_| !is_page))
}
