//! Answers the requests of clients that speak Socket.IO.

use std::{error::Error as StdError, sync::Arc};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, request::Parts};
use http_body::Body as HttpBody;
use hyper::upgrade::OnUpgrade;
use serde_json::json;
use tracing::debug_span;

use super::{Answer, BODY_TIMEOUT, Server};
use crate::{
    base::logging::debug,
    hub::{Requester, connection::Transport},
    proto::Act,
    server::{
        Body, Parameters, Posted,
        http::responses,
        lasting, receive,
        request::preflight::answer_preflight,
        socketio::{ConnectionRequest, Endpoint, PostError, Settings},
        websocket,
        websocket::upgraded,
    },
};

/// The Engine.IO error code with which a request is refused.
#[derive(Clone, Copy, Debug)]
enum EngineErrorCode {
    UnknownTransport = 0,
    UnknownSession = 1,
    HandshakeMethod = 2,
    BadRequest = 3,
    Forbidden = 4,
    UnsupportedVersion = 5,
}

impl From<EngineErrorCode> for Response<Body> {
    fn from(code: EngineErrorCode) -> Self {
        let (status, message) = match code {
            EngineErrorCode::UnknownTransport => (StatusCode::BAD_REQUEST, "Transport unknown"),
            EngineErrorCode::UnknownSession => (StatusCode::BAD_REQUEST, "Session ID unknown"),
            EngineErrorCode::HandshakeMethod => (StatusCode::BAD_REQUEST, "Bad handshake method"),
            EngineErrorCode::BadRequest => (StatusCode::BAD_REQUEST, "Bad request"),
            EngineErrorCode::Forbidden => (StatusCode::FORBIDDEN, "Forbidden"),
            EngineErrorCode::UnsupportedVersion => {
                (StatusCode::BAD_REQUEST, "Unsupported protocol version")
            }
        };
        debug!(message, "Socket.IO request refused");
        let body = json!({ "code": code as u8, "message": message }).to_string();
        let mut response = responses::text(responses::JSON, Body::from(Bytes::from(body)));
        *response.status_mut() = status;
        response
    }
}

/// The query parameters of an Engine.IO request.
struct EngineQuery {
    is_socket: bool,
    sid: Option<String>,
    /// The `t` parameter, which serves as the client's id for this request.
    request_id: Option<String>,
}

impl EngineQuery {
    /// The longest `sid` or `t` that is read.
    const MAX_SID_BYTES: usize = 64;

    /// Parses the query, and refuses an unknown transport, an invalid `sid` or an unsupported Engine.IO version.
    fn read(parts: &Parts) -> Result<Self, EngineErrorCode> {
        let parameters = Parameters::new(&parts.uri, &parts.headers);
        let value = |name| parameters.get(name, Self::MAX_SID_BYTES);
        let is_socket = match value("transport").as_deref() {
            Some("polling") => false,
            Some("websocket") => true,
            _ => return Err(EngineErrorCode::UnknownTransport),
        };
        let sid = value("sid").map(|sid| sid.into_owned());
        if parameters.has("sid") && sid.is_none() {
            return Err(EngineErrorCode::UnknownSession);
        }
        // Some clients send the time in seconds as `t`, which does not identify a request.
        let is_unique =
            |request_id: &str| request_id.contains(|c: char| c != '.' && !c.is_ascii_digit());
        let request_id = value("t")
            .filter(|request_id| is_unique(request_id))
            .map(|request_id| request_id.into_owned());
        match value("eio").as_deref() {
            Some("4") => Ok(Self { is_socket, sid, request_id }),
            _ => Err(EngineErrorCode::UnsupportedVersion),
        }
    }
}

impl Server {
    /// Answers a request of Engine.IO, the transport of Socket.IO, after the usual checks of origin and sign-in. A
    /// request without a connection id (`sid`) opens a connection, once the node is ready. A request with one polls
    /// that connection, posts packets to it, or upgrades it to a WebSocket.
    pub(super) async fn answer_socket_io<B>(
        &self,
        endpoint: &Arc<Endpoint>,
        parts: &Arc<Parts>,
        upgrade: Option<OnUpgrade>,
        body: B,
        app_headers: &mut HeaderMap,
    ) -> Result<Response<Body>, Response<Body>>
    where
        B: HttpBody<Data: Send, Error: Into<Box<dyn StdError + Send + Sync>>> + Send,
    {
        if !self.connect_policy.allows_origin(parts) {
            return Err(EngineErrorCode::Forbidden.into());
        }
        if parts.method == Method::OPTIONS {
            return Ok(answer_preflight(&parts.headers));
        }
        let EngineQuery { is_socket, sid, request_id } = EngineQuery::read(parts)?;
        let transport =
            if is_socket { Transport::SocketIoWebSocket } else { Transport::SocketIoPolling };
        if !self.connect_policy.offers(transport) {
            return Err(EngineErrorCode::UnknownTransport.into());
        }
        if sid.is_none() {
            self.accept_new_client().await?;
        }
        let mut requester = self.browser_cookies.receive(parts);
        if endpoint.settings.auth_token {
            requester.allow_later_sign_in();
        }
        let no_topic = None; // The client names its namespaces later, in packets.
        let requester = self.application.identify(requester, no_topic, app_headers).await?;
        let holder = requester.holder();
        let is_new = sid.is_none();
        let request = sid.map(|sid| ConnectionRequest {
            sid,
            principal: holder.principal.clone(),
            turn: request_id,
        });
        let client = || lasting(&requester, self.application.has_guards());
        let mut response = match (&parts.method, request) {
            (&Method::GET, request) if is_socket => {
                let mut response = websocket::accept(parts)?;
                self.connect_policy.subprotocols.answer(&mut response, &parts.headers);
                let upgrade = upgrade.ok_or(EngineErrorCode::BadRequest)?;
                let connection_permit = parts.extensions.get().cloned();
                let memory = self.connect_policy.partial.reservation();
                let engine_upgrade = endpoint
                    .open(request, client(), connection_permit, memory)
                    .ok_or(EngineErrorCode::UnknownSession)?;
                let span = debug_span!(parent: &self.span, "socket.io");
                upgraded::upgrade(upgrade, engine_upgrade, &self.tasks, self.span.clone(), span);
                response
            }
            (&Method::GET, None) => text(endpoint.begin(client()).ok_or_else(responses::no_room)?),
            (_, None) => return Err(EngineErrorCode::HandshakeMethod.into()),
            (&Method::GET, Some(request)) => {
                self.answer_packet_poll(endpoint, request, parts).await?
            }
            (&Method::POST, Some(request)) if !is_socket => {
                self.handle_packet_post(endpoint, request, &requester, body).await?
            }
            _ => return Err(EngineErrorCode::BadRequest.into()),
        };
        if is_new {
            self.browser_cookies.offer_cookie(&mut response, parts, holder);
            self.count_client(parts);
        }
        Ok(response)
    }

    /// Waits until this node is ready. Returns the response that sends a new client to another node, if this one is
    /// not ready in time, or accepts no new clients.
    async fn accept_new_client(&self) -> Result<(), Response<Body>> {
        let why = self.hub.until_admitting(crate::hub::CATCH_UP_TIMEOUT).await;
        why.or_else(|| self.hub.why_not(Act::Stay))
            .map_or(Ok(()), |why| Err(responses::elsewhere(&why)))
    }

    /// Answers a poll with the next packets of its connection.
    async fn answer_packet_poll(
        &self,
        endpoint: &Arc<Endpoint>,
        request: ConnectionRequest,
        parts: &Parts,
    ) -> Answer {
        let endpoint = Arc::clone(endpoint);
        let answer = async move {
            Ok(text(endpoint.poll(request).await.map_err(|_| EngineErrorCode::UnknownSession)?))
        };
        self.await_poll(parts, responses::TEXT_PLAIN, Box::pin(answer)).await
    }

    /// Handles the packets in a post.
    async fn handle_packet_post<B>(
        &self,
        endpoint: &Arc<Endpoint>,
        request: ConnectionRequest,
        requester: &Requester,
        body: B,
    ) -> Result<Response<Body>, Response<Body>>
    where
        B: HttpBody<Data: Send, Error: Into<Box<dyn StdError + Send + Sync>>> + Send,
    {
        let bodies = &self.connect_policy.bodies;
        let posted = receive(body, endpoint.settings.max_bytes(), BODY_TIMEOUT, bodies).await;
        let no_topic = None;
        let Posted { body, held } =
            posted.map_err(|error| error.answer(&*self.application, requester, no_topic))?;
        let body = String::from_utf8(body.into()).map_err(|_| EngineErrorCode::BadRequest)?;
        let handled = endpoint.post(request, body).await;
        drop(held); // The packets are handled, so the memory is free.
        handled.map_err(|error| match error {
            PostError::Unknown => EngineErrorCode::UnknownSession,
            PostError::Malformed => EngineErrorCode::BadRequest,
        })?;
        Ok(text("ok".to_owned()))
    }
}

/// Answers a request for the stock client's script.
pub(super) fn client_script(settings: &Settings) -> Response<Body> {
    const JAVASCRIPT: HeaderValue = HeaderValue::from_static("text/javascript; charset=utf-8");
    match settings.script.clone() {
        Some(script) => responses::text(JAVASCRIPT, Body::from(script)),
        None => responses::error(
            StatusCode::NOT_FOUND,
            "the application serves no script: see SocketIo::client_script",
        ),
    }
}

fn text(text: String) -> Response<Body> {
    responses::text(responses::TEXT_PLAIN, Body::from(Bytes::from(text)))
}
