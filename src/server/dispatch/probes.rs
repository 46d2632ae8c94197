//! Answers the health checks and probes of load balancers, supervisors and clients, without calling the application.

use bytes::Bytes;
use http::{HeaderValue, Method, Response, Version, request::Parts};
use hyper::upgrade::OnUpgrade;

use super::{Answer, Server};
use crate::{
    base::clock,
    proto::{Act, wire::postman::ProbeAnswer},
    server::{
        Body,
        http::responses,
        request::local::has_passed_proxy,
        websocket::{self, upgraded, upgraded::ProbeUpgrade},
    },
};

/// The path at which load balancers ask whether this node accepts clients, unless the application
/// has a route there.
pub(in crate::server) const HEALTH: &str = "/healthz";

/// The path at which a supervisor asks whether this node must be restarted, with the same exception.
pub(in crate::server) const LIVENESS: &str = "/livez";

/// The extension of a response that is the node's answer to a health check.
#[derive(Clone, Copy, Debug)]
pub(in crate::server) struct NodeHealth;

impl Server {
    /// Answers the health checks of load balancers. Returns `None` for any other request.
    ///
    /// Some load balancers send `OPTIONS /` without a host. No application can have a route for
    /// that here.
    ///
    /// `LIVENESS` succeeds while the node runs and none of its tasks has failed. The other checks succeed only if the
    /// node is ready for clients.
    pub(in crate::server) fn health(&self, parts: &Parts) -> Option<Response<Body>> {
        let path = parts.uri.path();
        let is_health_check = match (&parts.method, path) {
            (&Method::OPTIONS, "/" | "*") => true,
            (&Method::GET | &Method::HEAD | &Method::OPTIONS, HEALTH | LIVENESS) => {
                !self.application.has_route(path) && !self.application.is_bare(path)
            }
            _ => false,
        };
        let ok = || responses::text(responses::TEXT_PLAIN, Body::from(Bytes::from_static(b"ok\n")));
        is_health_check.then(|| {
            let tasks = self.hub.tasks();
            let mut response =
                if path == LIVENESS && tasks.failure().is_none() && !tasks.is_cancelled() {
                    ok()
                } else if let Some(why) = self.hub.why_not(Act::Ready) {
                    responses::elsewhere(&why)
                } else {
                    ok()
                };
            response.extensions_mut().insert(NodeHealth);
            response
        })
    }

    /// Answers a client's probe with this node's readiness and the id of its cluster.
    pub(super) fn answer_probe(&self, parts: &Parts) -> Response<Body> {
        let mut response = match self.hub.why_not(Act::Ready) {
            Some(why) => responses::elsewhere(&why),
            None => {
                let cluster = self.browser_cookies.cluster_id.as_str().to_owned();
                let answer =
                    ProbeAnswer { cluster, busy: self.pending_connects.is_busy(clock::now()) };
                let json = serde_json::to_vec(&answer).expect("a text and a flag are valid JSON");
                let kind = HeaderValue::from_static("application/json");
                responses::text(kind, Body::from(Bytes::from(json)))
            }
        };
        // Each client would otherwise hold an idle connection to each node that it has probed.
        if parts.version < Version::HTTP_2 && !has_passed_proxy(&parts.headers) {
            responses::end_connection(&mut response);
        }
        response
    }

    /// Accepts a probe's WebSocket and closes it, which proves to the client that WebSockets reach this node.
    pub(super) fn answer_socket_probe(&self, parts: &Parts, upgrade: Option<OnUpgrade>) -> Answer {
        let response = websocket::accept(parts)?;
        let upgrade = upgrade.ok_or_else(responses::not_a_websocket)?;
        upgraded::upgrade(upgrade, ProbeUpgrade, &self.tasks, self.span.clone(), self.span.clone());
        Ok(response)
    }
}
