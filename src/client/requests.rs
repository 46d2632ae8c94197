//! All HTTP requests of a client: polls, posts, reads of pages and states, probes, and the close.
//!
//! | what happens | what [`Requests::send`] does |
//! |---|---|
//! | 401 | it asks the application for its headers again, and repeats the request once if they have changed |
//! | a redirect of HTTP | it follows within the same origin |
//! | a draining node names another | it follows. A poll leaves that to the machine, because the whole connection moves |
//! | silence | it fails after the caller's limit, or sooner if the client has lost the node. Each byte renews the limit |

use std::{
    io, mem,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesUnordered};
use http_body_util::{BodyExt, Full, Limited};
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::{sleep, timeout};
use tokio_tungstenite::tungstenite::http::{
    HeaderMap, Request, StatusCode,
    header::{CONTENT_TYPE, LOCATION, RETRY_AFTER},
};

use super::{
    connector::{Address, Connector, OwnHeader, Stream, TRACKING_ID},
    machine::ClientMachine,
    progress::time_to_send,
    shared::Shared,
};
use crate::{
    base::clock,
    message::{Refusal, refusal::Details},
    proto::{Close, CloseCode},
};

/// How many redirects a request follows.
const MAX_REDIRECTS: usize = 5;

/// The size limit of a response. The largest ones are maps.
const MAX_BODY_BYTES: usize = 32 << 20;

/// How long a request may be silent once the client has lost its node.
const AFTER_LOSS: Duration = Duration::from_secs(1);

/// After this time, a read whose answer has not begun is sent again. A shorter one would repeat loads that are only slow.
const SECOND_READ_AFTER: Duration = Duration::from_secs(4);

/// For how long a space from a node shows that its query still runs. The node sends one each second.
const PADDING_HOLDS: Duration = Duration::from_millis(2_500);

/// How many repeats of a read wait for `SECOND_READ_AFTER`. Each further wait is twice as long as the last, which
/// bounds the requests to a slow database.
const EVEN_REPEATS: u32 = 3;

/// A node or a proxy, and the credentials that the client presents there.
#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) connector: Arc<Connector>,
    pub(super) address: Address,
    /// The application's headers, as a node has last accepted them.
    pub(super) credentials: Mutex<HeaderMap>,
}

/// What a request is for.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Purpose {
    Poll,
    Post,
    Read,
    Close,
    /// Asks whether exactly the endpoint's credentials may use a session.
    Check,
    /// Asks whether a node is ready, without credentials.
    Probe,
}

/// Reads a page, a state or the answer to a query, from whichever node the client is connected to.
pub(super) struct HttpReader<'a> {
    shared: &'a Shared,
    /// Set for a query, which is a POST.
    body: Option<Bytes>,
    /// When this began, or when an answer that was on its way broke off.
    pub(super) last_progress_at: Instant,
}

impl<'a> HttpReader<'a> {
    pub(super) fn new(shared: &'a Shared) -> Self {
        Self { shared, body: None, last_progress_at: clock::now() }
    }

    /// Creates the reader of a query's answer.
    pub(super) fn posting(shared: &'a Shared, query: Bytes) -> Self {
        Self { body: Some(query), ..Self::new(shared) }
    }

    /// Sends one request to the node of the current session. The error is `NotConnected` if the client has no connection
    /// for `within`.
    ///
    /// Fails if the session changes during the request. A 401 or 410 response may make the client reconnect.
    pub(super) async fn get(
        &mut self,
        protocol_headers: &[OwnHeader],
        within: Duration,
    ) -> io::Result<HttpResponse> {
        let shared = self.shared;
        let live_session = shared.until(|machine| {
            let session = machine.session_to_continue().filter(|_| machine.is_live());
            (session.is_some() || machine.is_ended())
                .then(|| session.zip(shared.endpoint.lock().clone()))
        });
        let (session, endpoint) = shared
            .within(within, live_session)
            .await
            .flatten()
            .ok_or(io::ErrorKind::NotConnected)?;
        let protocol_headers =
            [protocol_headers, &[(TRACKING_ID, Some(session.to_string()))]].concat();
        let answer = self.first_answer(&endpoint, &protocol_headers, within).await?;
        if shared.read(ClientMachine::session_to_continue) != Some(session) {
            return Err(io::Error::other("the session has changed"));
        }
        if matches!(answer.status, StatusCode::UNAUTHORIZED | StatusCode::GONE) {
            shared.handle(ClientMachine::handle_stale_session);
        }
        Ok(answer)
    }

    /// Sends a request, and repeats it while no answer begins, because a balancer may have given it to a frozen node. The
    /// earlier attempts stay open, in case the node is only slow. Returns the first result.
    async fn first_answer(
        &mut self,
        endpoint: &Endpoint,
        protocol_headers: &[OwnHeader],
        within: Duration,
    ) -> io::Result<HttpResponse> {
        let shared = self.shared;
        let repeat_from = &Mutex::new(clock::now());
        let body = &self.body.clone();
        let attempt = || async move {
            let mut requests = Requests::new(shared, endpoint, Purpose::Read);
            requests.repeat_from = Some(repeat_from);
            let answer = requests.send(protocol_headers, body.clone(), within).await;
            (answer, requests.last_progress_at)
        };
        let mut attempts = FuturesUnordered::from_iter([attempt()]);
        let mut wait = SECOND_READ_AFTER;
        let mut repeats = 0;
        loop {
            if let Ok(Some((answer, progress_at))) = timeout(wait, attempts.next()).await {
                // An unfit node that gets the repeat must not end the attempt that is only slow.
                let is_unfit = |it: &HttpResponse| it.status == StatusCode::SERVICE_UNAVAILABLE;
                if answer.as_ref().is_ok_and(is_unfit) && !attempts.is_empty() {
                    continue;
                }
                if let (Err(_), Some(progress_at)) = (&answer, progress_at) {
                    self.last_progress_at = progress_at;
                }
                return answer;
            }
            if clock::now() >= *repeat_from.lock() {
                attempts.push(attempt());
            }
            repeats += 1;
            if repeats >= EVEN_REPEATS {
                wait *= 2;
            }
        }
    }
}

/// A sender of requests to one endpoint, one after the other, over one connection.
pub(super) struct Requests<'a> {
    shared: &'a Shared,
    endpoint: &'a Endpoint,
    purpose: Purpose,
    /// How many connections the client had lost at the beginning.
    connection_losses: u64,
    last_progress_at: Option<Instant>,
    /// From when a repeat of the request may help. Each piece of a successful response postpones that.
    repeat_from: Option<&'a Mutex<Instant>>,
    /// The connection, while no request uses it. So dropping a request closes its connection.
    idle: Option<Connection>,
}

struct Connection {
    sender: http1::SendRequest<Full<Bytes>>,
    /// Does the I/O. It ends when the connection is closed.
    io: http1::Connection<TokioIo<Box<dyn Stream>>, Full<Bytes>>,
}

impl<'a> Requests<'a> {
    pub(super) fn new(shared: &'a Shared, endpoint: &'a Endpoint, purpose: Purpose) -> Self {
        let connection_losses = shared.read(|machine| machine.connection_losses);
        Self {
            shared,
            endpoint,
            purpose,
            connection_losses,
            last_progress_at: None,
            repeat_from: None,
            idle: None,
        }
    }

    /// Sends a request with the application's credentials and the `protocol_headers`. It is a POST if it has a
    /// body. Returns the whole response, or fails once the node has been silent for `within`.
    ///
    /// Follows redirects within the same origin and, except for polls and probes, to the target of a draining node.
    /// After a 401, retries once if the application has different credentials. Remembers the credentials that succeed.
    pub(super) async fn send(
        &mut self,
        protocol_headers: &[OwnHeader],
        body: Option<Bytes>,
        within: Duration,
    ) -> io::Result<HttpResponse> {
        let Endpoint { connector, address, credentials: accepted } = self.endpoint;
        let within = within + time_to_send(body.as_ref().map_or(0, Bytes::len));
        let mut credentials = accepted.lock().clone();
        // After a sign-out, only the credentials from before can end the session.
        if !matches!(self.purpose, Purpose::Close | Purpose::Check | Purpose::Probe) {
            credentials = connector.credentials(&credentials).await?;
        }
        let mut address = address.clone();
        let mut may_renew = !matches!(self.purpose, Purpose::Check | Purpose::Probe);
        for _ in 0..=MAX_REDIRECTS {
            let request =
                Connector::request(&address, &credentials, protocol_headers, body.clone())?;
            let answer = self.exchange(&address, request, within).await?;
            if answer.status == StatusCode::UNAUTHORIZED && mem::take(&mut may_renew) {
                self.shared.update_without_waking(|machine, _| machine.renewal.may_reuse = false);
                let renewed = connector.credentials(&HeaderMap::new()).await?;
                if mem::replace(&mut credentials, renewed) == credentials {
                    return Ok(answer);
                }
            } else if let Some(location) = &answer.location {
                let elsewhere = || {
                    io::Error::other("redirected to another origin: connect to that URL instead")
                };
                address = address.moved_to(location).ok_or_else(elsewhere)?;
            } else if let Some(target) = answer.drain_target(&address)
                && !matches!(self.purpose, Purpose::Poll | Purpose::Probe)
            {
                address = self.shared.read(|machine| machine.nodes.named(&target));
            } else {
                if answer.status.is_success() {
                    *accepted.lock() = credentials;
                    if self.purpose == Purpose::Poll || self.purpose == Purpose::Post {
                        self.shared.update_without_waking(|machine, _| {
                            machine.renewal.may_reuse |= machine.is_live();
                        });
                    }
                }
                return Ok(answer);
            }
        }
        Err(io::Error::other("too many redirects"))
    }

    /// Sends one request, and reads the whole response. Reuses the idle connection for the endpoint's own origin.
    async fn exchange(
        &mut self,
        address: &Address,
        request: Request<Full<Bytes>>,
        within: Duration,
    ) -> io::Result<HttpResponse> {
        let is_same_origin = address.has_origin_of(&self.endpoint.address);
        let idle = self.idle.take_if(|_| is_same_origin);
        let connecting = Connection::reuse_or_open(idle, &self.endpoint.connector, address);
        let Connection { mut sender, mut io } = self.unless_silent(within, connecting).await??;
        let (answer, is_open) = {
            let answer = async {
                let answer = self.unless_silent(within, sender.send_request(request)).await?;
                let (head, body) = answer.map_err(io::Error::other)?.into_parts();
                let body = self.receive(body, head.status, within).await?;
                Ok(HttpResponse::new(head.status, &head.headers, &body))
            };
            let mut answer = pin!(answer);
            // `io` drives the connection, and ends when that closes. The response may still be complete then.
            tokio::select! {
                biased;
                answer = &mut answer => (answer, true),
                _ = &mut io => (answer.await, false),
            }
        };
        if is_same_origin && is_open && answer.is_ok() {
            self.idle = Some(Connection { sender, io });
        }
        answer
    }

    /// Reads a response's body, and reports its progress to the machine as a sign of life.
    async fn receive(
        &mut self,
        body: Incoming,
        status: StatusCode,
        within: Duration,
    ) -> io::Result<Vec<u8>> {
        let mut body = Limited::new(body, MAX_BODY_BYTES);
        let mut whole = Vec::new();
        while let Some(frame) = self.unless_silent(within, body.frame()).await? {
            let Ok(bytes) = frame.map_err(io::Error::other)?.into_data() else { continue };
            let is_padding = self.purpose == Purpose::Read && bytes.trim_ascii().is_empty();
            if let Some(repeat_from) = self.repeat_from.filter(|_| status.is_success()) {
                let until =
                    if is_padding { clock::now() + PADDING_HOLDS } else { clock::far_off() };
                let mut repeat_from = repeat_from.lock();
                *repeat_from = until.max(*repeat_from);
            }
            if self.purpose == Purpose::Poll {
                self.shared.update_without_waking(ClientMachine::handle_bytes_received);
            } else if status.is_success() && !whole.is_empty() && !is_padding {
                // A long answer fills the line, so the connection's own signs of life come late.
                self.shared.update_without_waking(ClientMachine::handle_sign_of_life);
                self.last_progress_at = Some(clock::now());
            }
            whole.extend_from_slice(&bytes);
        }
        Ok(whole)
    }

    /// Awaits one step of a request. Fails after `within`, and for a read also soon after the client has lost its node.
    async fn unless_silent<T>(
        &mut self,
        within: Duration,
        step: impl Future<Output = T>,
    ) -> io::Result<T> {
        let Self { shared, connection_losses, .. } = *self;
        let lost = async {
            shared
                .until(|machine| (machine.connection_losses != connection_losses).then_some(()))
                .await;
            sleep(AFTER_LOSS).await;
        };
        tokio::select! {
            biased;
            done = timeout(within, step) => done.map_err(|_| io::Error::other("the request timed out")),
            // Polls and posts end with their connection.
            () = lost, if self.purpose == Purpose::Read => Err(io::Error::other("the node is gone")),
        }
    }
}

impl Connection {
    /// Returns the `idle` connection if it is still open, and otherwise opens a new one.
    async fn reuse_or_open(
        idle: Option<Self>,
        connector: &Connector,
        address: &Address,
    ) -> io::Result<Self> {
        if let Some(mut idle) = idle
            && idle.is_open().await
        {
            return Ok(idle);
        }
        let progress_watcher = None;
        let stream = connector.open(address, &address.look_up().await?, progress_watcher).await?;
        let (sender, io) =
            http1::handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        Ok(Self { sender, io })
    }

    async fn is_open(&mut self) -> bool {
        tokio::select! {
            biased;
            _ = &mut self.io => false,
            ready = self.sender.ready() => ready.is_ok(),
        }
    }
}

/// The answer to a request, from a node or a proxy.
#[derive(Debug)]
pub(super) struct HttpResponse {
    pub(super) status: StatusCode,
    pub(super) body: String,
    /// True if a node has made this error, and no proxy.
    pub(super) is_from_node: bool,
    /// The error of a node, if that has a code.
    pub(super) refusal: Option<Box<Refusal>>,
    /// How long the client should wait before it asks again.
    pub(super) retry_after: Option<Duration>,
    /// Where a redirect leads.
    location: Option<String>,
}

impl HttpResponse {
    /// The maximum length of the reason that is taken from an error response.
    const MAX_REASON_BYTES: usize = 500;

    /// The longest `Retry-After` that the client obeys, in seconds.
    const MAX_WAIT_SECONDS: u64 = 3_600;

    /// Extracts what the client needs from an HTTP response: a node's refusal, a redirect, and a capped `Retry-After`.
    /// The header `x-atmosphere-error` shows that an error comes from a node rather than a proxy.
    pub(super) fn new(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Self {
        let seconds = headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
        let location = headers.get(LOCATION).filter(|_| status.is_redirection());
        let is_from_node = headers.contains_key("x-atmosphere-error");
        let is_json = headers
            .get(CONTENT_TYPE)
            .is_some_and(|kind| kind.as_bytes().starts_with(b"application/json"));
        Self {
            status,
            refusal: (is_from_node && is_json).then_some(body).and_then(read_refusal).map(Box::new),
            location: location.and_then(|value| value.to_str().ok()).map(str::to_owned),
            body: String::from_utf8_lossy(body).into_owned(),
            is_from_node,
            retry_after: seconds
                .map(|asked| Duration::from_secs(Self::MAX_WAIT_SECONDS.min(asked))),
        }
    }

    /// Returns the node to which the draining node at `from` sends the client.
    pub(super) fn drain_target(&self, from: &Address) -> Option<Address> {
        let url = Close::destination(CloseCode::GoingAway.get(), self.reason());
        from.at(url.filter(|_| self.status == StatusCode::SERVICE_UNAVAILABLE)?)
    }

    /// Returns the sentence with which a node explains a refusal. A proxy's error page is left out, because it would
    /// break the lines of a log.
    pub(super) fn reason(&self) -> &str {
        if !self.is_from_node && self.body.trim_start().starts_with('<') {
            return "an error page of a proxy";
        }
        let text = self.refusal.as_deref().map_or(&*self.body, Refusal::reason);
        text[..text.floor_char_boundary(Self::MAX_REASON_BYTES)].trim()
    }
}

/// Reads the body of an error that has a code.
pub(super) fn read_refusal(body: &[u8]) -> Option<Refusal> {
    #[derive(Deserialize)]
    struct Fields {
        error: String,
        message: String,
        data: Option<serde_json::Value>,
        #[serde(default)]
        temporary: bool,
    }
    let Fields { error, message, data, temporary } = serde_json::from_slice(body).ok()?;
    Some(Refusal::of_parts(message, temporary, Details { code: Some(error), data }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_page_of_a_proxy_is_one_short_line() {
        let page = b"<html><body><h1>503</h1>\nNo server is available.\n</body></html>\n";
        let answer = HttpResponse::new(StatusCode::SERVICE_UNAVAILABLE, &HeaderMap::new(), page);
        assert_eq!(answer.reason(), "an error page of a proxy");
    }
}
