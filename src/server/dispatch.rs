//! Reads each request, and decides which transport, handler or error answers it.
//!
//! A `Negotiation` is what the request asks for: its session, transport and options.

mod polling;
pub(super) mod probes;
mod queries;
mod replacement_session;
#[cfg(feature = "socketio")]
mod socketio;
mod without_connection;

use std::{error::Error as StdError, fmt, sync::Arc, time::Duration};

use http::{HeaderMap, Method, Request, Response, StatusCode, Version, header, request::Parts};
use http_body::Body as HttpBody;
use hyper::upgrade::OnUpgrade;
use tracing::{Span, debug_span};

use super::{
    Body, ConnectPolicy, Feed, Negotiation, Purpose, attaching,
    failover::FailoverCheck,
    http::responses,
    middleware,
    pending_connects::{PendingConnect, PendingConnects},
    poll::poller::Polls,
    request::{
        connect_policy::BrowserCookies,
        local::{PageOfPeer, location_of},
        negotiation::{is_probe, is_upgrade},
        preflight::answer_preflight,
    },
    script, stock,
    stream::Stream,
    websocket::{
        self, bearer,
        upgraded::{self, BareUpgrade, SessionUpgrade},
    },
};
use crate::{
    base::{Tasks, clock},
    hub::{AccessPermit, Application, Denial, Hub, Intent, Requester, connection::Transport},
    id::{SessionId, TopicName, path, path::InvalidPath},
    proto::{Act, ChannelPart},
};

/// How long a client may take for the body of a request. Each piece that arrives adds some time.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// The response to a request. A refusal is an `Err`, so that `?` returns it.
type Answer = Result<Response<Body>, Response<Body>>;

/// The HTTP service of a node.
pub(crate) struct Server {
    hub: Arc<Hub>,
    application: Arc<dyn Application>,
    tasks: Tasks,
    connect_policy: ConnectPolicy,
    browser_cookies: Arc<BrowserCookies>,
    polls: Arc<Polls>,
    pending_connects: PendingConnects,
    failover: FailoverCheck,
    span: Span,
}

impl Server {
    /// Creates the router of client requests. Starts the task that detaches clients which have stopped polling, and the
    /// Socket.IO server if the application has one.
    pub(crate) fn new(
        hub: Arc<Hub>,
        application: Arc<dyn Application>,
        tasks: Tasks,
        connect_policy: ConnectPolicy,
        browser_cookies: Arc<BrowserCookies>,
        span: Span,
    ) -> Self {
        let polls = Arc::<Polls>::default();
        let polls_to_sweep = Arc::clone(&polls);
        let sweep_tasks = tasks.clone();
        let essential = hub.tasks().essential("polls");
        essential.spawn(span.clone(), async move { polls_to_sweep.sweep(&sweep_tasks).await });
        #[cfg(feature = "socketio")]
        {
            let upgrades = connect_policy.offers(Transport::SocketIoWebSocket);
            connect_policy.socket_io.start(upgrades, &hub, &application, &tasks, &span);
        }
        Self {
            hub,
            application,
            tasks,
            connect_policy,
            browser_cookies,
            polls,
            pending_connects: PendingConnects::default(),
            failover: FailoverCheck::default(),
            span,
        }
    }

    /// Returns the rules for which clients may connect.
    pub(crate) fn connect_policy(&self) -> &ConnectPolicy {
        &self.connect_policy
    }

    /// Warns if the cookies that this node gives cannot reach all public URLs.
    pub(crate) fn check_cookie_hosts(&self) {
        if let Some(cookies) = &self.browser_cookies.cookies
            && self.browser_cookies.gives_cookies
        {
            self.failover.check_cookies(cookies, &self.hub);
        }
    }

    /// Answers a client's HTTP request. `try_answer` makes the response. This function adapts an error to clients that
    /// cannot read it, and adds the application's headers and those for CORS. A node that refuses new clients also
    /// closes an HTTP/1 connection after the response.
    pub(crate) async fn answer<B>(self: &Arc<Self>, mut request: Request<B>) -> Response<Body>
    where
        B: HttpBody<Data: Send, Error: Into<Box<dyn StdError + Send + Sync>>> + Send,
    {
        self.hub.counters().requested();
        bearer::move_token_to_header(request.headers_mut());
        let upgrade = request.extensions_mut().remove::<OnUpgrade>();
        let (mut parts, body) = request.into_parts();
        websocket::translate_extended_connect(&mut parts);
        // A page that another node has served is allowed without a setting.
        PageOfPeer::mark(&mut parts, &self.hub);
        if self.connect_policy.is_from_stranger(&parts)
            && let Some(placeholder) = middleware::withhold_credentials(&mut parts)
        {
            return placeholder;
        }
        let parts = Arc::new(parts);
        let mut app_headers = HeaderMap::new();
        let mut response = match self.try_answer(&parts, upgrade, body, &mut app_headers).await {
            Ok(response) | Err(response) => response,
        };
        let request = Request::from_parts(Arc::unwrap_or_clone(parts), ());
        if response.status().is_client_error() || response.status().is_server_error() {
            stock::adapt_refusal(&mut response, &request, &self.hub);
        }
        if is_temporary(response.status()) && responses::is_event_source(&request) {
            response = responses::event_stream_retry(&response);
        }
        responses::add(&mut response, &app_headers);
        responses::allow_origin(&mut response, &request, &self.connect_policy.origins);
        if request.version() < Version::HTTP_2 && !self.hub.may(Act::Ready) {
            responses::end_connection(&mut response);
        }
        match *request.method() {
            Method::HEAD => responses::without_body(response),
            _ => response,
        }
    }

    /// Checks a request's host and origin, and routes it: to a health check, Socket.IO, the script, a CORS preflight, a
    /// client's probe of this node, a bare WebSocket (one without a session) or a route with sessions. Puts the
    /// application's headers for the response into `app_headers`.
    async fn try_answer<B>(
        self: &Arc<Self>,
        parts: &Arc<Parts>,
        upgrade: Option<OnUpgrade>,
        body: B,
        app_headers: &mut HeaderMap,
    ) -> Answer
    where
        B: HttpBody<Data: Send, Error: Into<Box<dyn StdError + Send + Sync>>> + Send,
    {
        if let Some(health) = self.health(parts) {
            return Ok(health);
        }
        // Posts that were sent before the shutdown was known are still handled. The shutdown waits
        // for them.
        if self.tasks.is_cancelled() && parts.method != Method::POST {
            return Err(responses::elsewhere("this node is shutting down; try another node"));
        }
        self.connect_policy.check(parts, self.hub.warnings())?;
        // A page could not read the refusal of a preflight.
        if parts.method != Method::OPTIONS && self.browser_cookies.cluster_id.is_misdirected(parts)
        {
            return Err(responses::other_cluster());
        }
        #[cfg(feature = "socketio")]
        if let Some(endpoint) = self.connect_policy.socket_io.serving(parts) {
            return self.answer_socket_io(endpoint, parts, upgrade, body, app_headers).await;
        }
        #[cfg(feature = "socketio")]
        if let Some(settings) = self.connect_policy.socket_io.settings_for_script(parts.uri.path())
            && !self.application.has_route(parts.uri.path())
        {
            return Ok(socketio::client_script(settings));
        }
        let path = path::read(parts.uri.path()).map_err(refuse_path)?;
        let is_bare = self.application.is_bare(path.as_str());
        if !is_bare && !self.application.has_route(path.as_str()) {
            let script = script::answer(&parts.method, path.as_str(), &parts.headers);
            if script.is_none() {
                self.hub.check_peers_lack(&path, ChannelPart::Guard).map_err(Denial::from)?;
            }
            return Err(script.unwrap_or_else(responses::not_found));
        }
        if !self.connect_policy.allows_origin(parts) {
            return Err(responses::foreign_origin());
        }
        if parts.method == Method::OPTIONS {
            return Ok(answer_preflight(&parts.headers));
        }
        if !self.connect_policy.offers(Transport::WebSocket) && is_upgrade(&parts.headers) {
            return Err(responses::switched_off(Transport::WebSocket));
        }
        let is_probe = is_probe(&parts.uri, &parts.headers);
        if is_probe && parts.method == Method::GET && !is_upgrade(&parts.headers) {
            return Ok(self.answer_probe(parts));
        }
        if is_bare {
            let requester = self.identify(parts, Some(&path), app_headers).await?;
            return self.upgrade_bare_socket(&requester, &path, upgrade).await;
        }
        if is_probe && is_upgrade(&parts.headers) {
            return self.answer_socket_probe(parts, upgrade);
        }
        self.answer_route(parts, &path, upgrade, body, app_headers).await
    }

    /// Answers a request for a path whose handler has sessions. Authenticates the client, and waits until this node can
    /// know the session that it names. Then closes that session, attaches a WebSocket, an event stream or a poll to it,
    /// or handles a request that attaches nothing, such as a post.
    async fn answer_route<B>(
        self: &Arc<Self>,
        parts: &Arc<Parts>,
        path: &TopicName,
        upgrade: Option<OnUpgrade>,
        body: B,
        app_headers: &mut HeaderMap,
    ) -> Answer
    where
        B: HttpBody<Data: Send, Error: Into<Box<dyn StdError + Send + Sync>>> + Send,
    {
        let mut negotiation = Negotiation::read(&parts.uri, &parts.headers)?;
        let is_connecting = parts.method == Method::GET && negotiation.is_connecting();
        // The sign-in may need what this node lacks, and would then hang, or take a valid user for none.
        if negotiation.purpose != Purpose::Close
            && let Some(why) = self.hub.until_serving(crate::hub::CATCH_UP_TIMEOUT).await
        {
            return Err(Denial::of_catching_up(why).into());
        }
        let pending_connect = is_connecting.then(|| self.pending_connects.enter(clock::now()));
        let requester = match self.identify(parts, Some(path), app_headers).await {
            Ok(requester) => requester,
            Err(denial) => {
                let end = Box::pin(self.answer_signed_out(parts, &negotiation, path)).await;
                return end.ok_or_else(|| denial.into());
            }
        };
        negotiation.holder = requester.holder().clone();
        // A middleware may have overlooked the token. The client then tries a transport that has headers.
        if negotiation.holder.principal.is_none() && bearer::is_offered(&parts.headers) {
            return Err(responses::error(StatusCode::UNAUTHORIZED, "the token names no user"));
        }
        if let Some(session) = negotiation.tracking_id.session()
            && !attaching::try_catch_up_for(&self.hub, &self.tasks, session).await
        {
            return Err(responses::elsewhere("this node is catching up; try another node"));
        }
        // An old stock client cannot learn a new session id, so it may be led to a replacement session.
        if let Some(stale_id) = replacement_session::kept_id(&negotiation) {
            self.hub.read(|core| {
                replacement_session::follow(&mut negotiation, stale_id, path, core.replica())
            });
        }
        negotiation.location = location_of(parts, &self.hub);
        if is_connecting && negotiation.location.is_some() {
            self.failover.check_page(parts, &self.connect_policy.origins, &self.hub);
        }
        if negotiation.purpose == Purpose::Close {
            return self.close(&negotiation, &requester, path).await;
        }
        match parts.method {
            Method::GET if is_upgrade(&parts.headers) => {
                let permit = self.application.admit(&requester, path, Intent::Connect).await?;
                self.attach(upgrade, negotiation, &permit).await
            }
            Method::GET if negotiation.purpose != Purpose::Undefined => {
                let permit = self.application.admit(&requester, path, Intent::Read).await?;
                self.answer_receiver(&negotiation, &permit, pending_connect).await
            }
            _ => self.answer_unattached(&negotiation, &requester, path, body).await,
        }
    }

    /// Authenticates a request, and puts the application's headers for the response into `app_headers`.
    async fn identify(
        &self,
        parts: &Arc<Parts>,
        path: Option<&TopicName>,
        app_headers: &mut HeaderMap,
    ) -> Result<Requester, Denial> {
        self.application.identify(self.browser_cookies.receive(parts), path, app_headers).await
    }

    /// Returns the [session](Self::session_of) that a request names. Waits briefly for replication,
    /// because the session may just have begun on another node.
    async fn find_session(&self, negotiation: &Negotiation, path: &TopicName) -> Option<SessionId> {
        let asked = negotiation.tracking_id.session()?;
        if self.hub.read(|core| core.replica().session(asked).is_none()) {
            attaching::catch_up(&self.hub, &self.tasks, asked).await;
        }
        self.session_of(negotiation, path)
    }

    /// Returns the session that a request names, if it belongs to this path and to the client.
    fn session_of(&self, negotiation: &Negotiation, path: &TopicName) -> Option<SessionId> {
        let path = path.as_str();
        let holder = &negotiation.holder;
        negotiation.tracking_id.session().filter(|&session| {
            self.hub.read(|core| core.replica().session_of(session, path, holder).is_some())
        })
    }

    /// Counts a new client by its user agent.
    fn count_client(&self, parts: &Parts) {
        let user_agent = parts.headers.get(header::USER_AGENT);
        self.hub.counters().told(user_agent.and_then(|value| value.to_str().ok()));
    }

    /// Refuses a client if the node takes no more, or if a limit of sessions is reached.
    ///
    /// A stock Atmosphere client on a WebSocket is exempt from the first check.
    fn check_capacity(
        &self,
        negotiation: &Negotiation,
        permit: &AccessPermit,
    ) -> Result<(), Response<Body>> {
        let is_stock_socket =
            stock::is_plain(negotiation) && negotiation.uses(Transport::WebSocket);
        if let Some(close) = self.hub.turned_away().filter(|_| !is_stock_socket) {
            return Err(responses::elsewhere(&close.reason));
        }
        let evicts = self.connect_policy.evicts_detached_sessions;
        Ok(self.hub.check_session(permit, negotiation.tracking_id.session(), evicts)?)
    }

    /// Answers a client that receives messages without a WebSocket: by a streamed response or by a poll.
    async fn answer_receiver(
        self: &Arc<Self>,
        negotiation: &Negotiation,
        permit: &AccessPermit,
        pending_connect: Option<PendingConnect<'_>>,
    ) -> Answer {
        let transport = negotiation.connection().transport;
        if !self.connect_policy.offers(transport) {
            return Err(responses::switched_off(transport));
        }
        match negotiation.purpose {
            Purpose::Connect(Transport::EventStream | Transport::Streaming) => {
                self.stream(negotiation, permit).await
            }
            Purpose::Connect(Transport::Jsonp | Transport::LongPolling) | Purpose::Polling => {
                self.poll(negotiation, permit, pending_connect).await
            }
            Purpose::Connect(Transport::WebSocket) => Err(responses::not_a_websocket()),
            _ => Ok(responses::done()),
        }
    }

    /// Attaches the requested session, unless the session limit is reached or the handler rejects it.
    async fn open(
        &self,
        negotiation: &Negotiation,
        permit: &AccessPermit,
    ) -> Result<Feed, Response<Body>> {
        self.check_capacity(negotiation, permit)?;
        let feed =
            Feed::open(&self.hub, &*self.application, &self.tasks, negotiation, permit).await;
        match feed.ended() {
            Some(close) => Err(responses::ended(close)),
            None => Ok(feed),
        }
    }

    /// Attaches the client's session, and responds with an event stream or a streamed response.
    async fn stream(&self, negotiation: &Negotiation, permit: &AccessPermit) -> Answer {
        let path = permit.topic();
        let parts = permit.requester().head();
        let feed = self.open(negotiation, permit).await?;
        self.count_client(parts);
        let session = feed.session();
        let kind = match negotiation.purpose {
            Purpose::Connect(Transport::EventStream) => responses::EVENTS,
            _ => responses::TEXT_PLAIN,
        };
        let body = Body::from(Stream::new(feed, negotiation, path));
        let mut response = responses::long_running(kind, body);
        responses::set_session_header(&mut response, session);
        self.browser_cookies.offer_cookie(&mut response, parts, &negotiation.holder);
        Ok(response)
    }

    /// Attaches the request's connection to the session that the request names, or to a new
    /// session.
    ///
    /// Returns once the session is open, so that the client misses nothing that is published after
    /// its answer.
    async fn attach(
        &self,
        upgrade: Option<OnUpgrade>,
        negotiation: Negotiation,
        permit: &AccessPermit,
    ) -> Answer {
        let parts = permit.requester().head();
        let mut response = websocket::accept(parts)?;
        self.connect_policy.subprotocols.answer(&mut response, &parts.headers);
        let upgrade = upgrade.ok_or_else(responses::not_a_websocket)?;
        self.check_capacity(&negotiation, permit)?;
        self.browser_cookies.offer_cookie(&mut response, parts, &negotiation.holder);
        self.count_client(parts);
        let connection_permit = parts.extensions.get().cloned();
        let feed =
            Feed::open(&self.hub, &*self.application, &self.tasks, &negotiation, permit).await;
        responses::set_session_header(&mut response, feed.session());
        let span =
            debug_span!(parent: &self.span, "session", id = &feed.session().to_string()[..8]);
        // Messages that have only partly arrived count towards the node's memory limit.
        let memory = self.connect_policy.partial.reservation();
        let attach = SessionUpgrade {
            feed,
            negotiation,
            path: permit.topic().clone(),
            connection_permit,
            memory,
        };
        upgraded::upgrade(upgrade, attach, &self.tasks, span.clone(), span);
        Ok(response)
    }

    /// Admits a client to a route of bare WebSockets, which have no stored session, and returns the upgrade response.
    /// The route's handler then serves the socket in a task of its own. The socket counts towards the limits of
    /// sessions, and closes when the user's credential expires.
    async fn upgrade_bare_socket(
        &self,
        requester: &Requester,
        path: &TopicName,
        upgrade: Option<OnUpgrade>,
    ) -> Answer {
        let permit = self.application.admit(requester, path, Intent::Connect).await?;
        let parts = requester.head();
        let mut response = websocket::accept(parts)?;
        let selected = self.connect_policy.subprotocols.answer(&mut response, &parts.headers);
        let upgrade = upgrade.ok_or_else(responses::not_a_websocket)?;
        let gate = self.hub.gate();
        let taken = gate.limiter().charge_new_session(&permit, clock::now());
        let no_session = None;
        taken.map_err(|denial| gate.refusals().refuse(&permit.subject(no_session), denial))?;
        let time_left =
            permit.principal().and_then(|principal| principal.time_left(clock::calendar()));
        let bare = self.application.bare(&permit).expect("a handler serves the path");
        let mut request = Request::from_parts(parts.clone(), ());
        request.extensions_mut().clear();
        if let Some(subprotocol) = selected {
            request.extensions_mut().insert(subprotocol);
        }
        let tasks = self.tasks.clone();
        let connection_permit = parts.extensions.get().cloned();
        let span = debug_span!(parent: &self.span, "websocket", path = parts.uri.path());
        let heartbeat = self.hub.heartbeat();
        let memory = self.connect_policy.partial.reservation();
        let bare_upgrade =
            BareUpgrade { bare, request, tasks, connection_permit, heartbeat, time_left, memory };
        upgraded::upgrade(upgrade, bare_upgrade, &self.tasks, self.span.clone(), span);
        Ok(response)
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").finish_non_exhaustive()
    }
}

fn refuse_path(invalid: InvalidPath) -> Response<Body> {
    match invalid {
        InvalidPath::Root => responses::not_found(),
        invalid => responses::error(StatusCode::BAD_REQUEST, &invalid.to_string()),
    }
}

/// Returns true if a retry may help after a response with this status.
fn is_temporary(status: StatusCode) -> bool {
    matches!(status.as_u16(), 429 | 500 | 502..=504)
}
