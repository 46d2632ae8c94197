//! Browsers' cookies, by which their sessions are found. Also [`ConnectPolicy`], the settings for which clients may
//! connect.

use std::sync::Arc;

use http::{Response, header, request::Parts};

use super::{local::PageOfPeer, parameters::check_head};
use crate::{
    base::{WarningLimiter, clock, logging::warn},
    hub::{Incident, RequestCopy, Requester, Warnings, connection::Transport},
    proto::Holder,
    server::{
        AdjustableLimit, Body, ClusterId, ConnectionPermit, Cookies, Hosts, Origin, Subprotocols,
        UploadPool, http::responses, middleware,
    },
};

/// Reads and gives the cookies of browsers, and knows the id of the cluster.
#[derive(Debug, Default)]
pub(crate) struct BrowserCookies {
    pub(crate) cookies: Option<Cookies>,
    /// True if browsers are given cookies.
    pub(crate) gives_cookies: bool,
    pub(crate) cluster_id: ClusterId,
}

impl BrowserCookies {
    /// Returns the requester before authentication: the request, its remote address and its browser cookie.
    pub(in crate::server) fn receive(&self, request: &Arc<Parts>) -> Requester {
        let browser = self.cookies.as_ref().and_then(|cookies| cookies.read(&request.headers));
        let address = request.extensions.get::<ConnectionPermit>().map(|permit| permit.remote);
        Requester::new(Arc::clone(request), address, browser)
    }

    /// Adds a cookie to the answer that begins a session, unless the browser has one. A request does not show whether
    /// its cookie is for one host only, so a cookie with a domain is given again, with the same id.
    pub(in crate::server) fn offer_cookie(
        &self,
        response: &mut Response<Body>,
        request: &Parts,
        holder: &Holder,
    ) {
        let Some(cookies) = self.cookies.as_ref().filter(|_| self.gives_cookies) else { return };
        let connection_permit = request.extensions.get::<ConnectionPermit>();
        let is_secure = connection_permit.is_some_and(|permit| permit.is_secure)
            || Origin::is_secure(&request.headers);
        let cookie = match holder.browser {
            None => cookies.fresh(is_secure),
            Some(browser) if cookies.domain().is_some() => cookies.of(browser, is_secure),
            Some(_) => return,
        };
        response.headers_mut().append(header::SET_COOKIE, cookie);
    }
}

/// Returns a [`lasting_copy`] that has the credentials only if guards need them.
#[cfg(any(feature = "grpc", feature = "socketio"))]
pub(crate) fn lasting(requester: &Requester, is_guarded: bool) -> Requester {
    let kind = if is_guarded { RequestCopy::WithCredentials } else { RequestCopy::Redacted };
    lasting_copy(requester, kind)
}

/// Returns a requester to keep after its request has ended. Its connection then no longer counts as open.
pub(crate) fn lasting_copy(requester: &Requester, kind: RequestCopy) -> Requester {
    requester.lasting(kind, |extensions| {
        extensions.remove::<ConnectionPermit>();
        middleware::prune(extensions);
    })
}

/// Which clients may connect, and how.
#[derive(Debug)]
pub(crate) struct ConnectPolicy {
    /// The origins whose pages may connect, in addition to the node's own.
    pub(crate) origins: Vec<String>,
    pub(crate) refused_origins: WarningLimiter,
    /// The hosts that the node serves.
    pub(crate) hosts: Hosts,
    /// The subprotocols that WebSockets may use.
    pub(crate) subprotocols: Subprotocols,
    /// True if, at the session limit, a new session evicts the one that has been detached the
    /// longest.
    pub(crate) evicts_detached_sessions: bool,
    /// The server of Socket.IO, if there is one.
    #[cfg(feature = "socketio")]
    pub(crate) socket_io: crate::server::socketio::Mount,
    /// The transports that clients may not use.
    pub(crate) switched_off: Vec<Transport>,
    /// The memory limit for bodies that are being received.
    pub(crate) bodies: UploadPool,
    /// The memory limit for incomplete messages of WebSockets and gRPC.
    pub(crate) partial: UploadPool,
    /// The limit of parked plain polls, which wait for a message.
    pub(crate) parking: AdjustableLimit,
}

impl ConnectPolicy {
    /// Creates the default settings. The arguments limit the bytes of all request bodies in memory, the bytes of all
    /// incomplete WebSocket and gRPC messages, and the number of plain polls that wait.
    pub(crate) fn new(posted_bytes: usize, partial_bytes: usize, parked_polls: usize) -> Self {
        Self {
            origins: Vec::new(),
            refused_origins: WarningLimiter::default(),
            hosts: Hosts::default(),
            subprotocols: Subprotocols::default(),
            evicts_detached_sessions: false,
            #[cfg(feature = "socketio")]
            socket_io: crate::server::socketio::Mount::default(),
            switched_off: vec![Transport::Jsonp], // Any page can read its answers.
            bodies: UploadPool::new(posted_bytes),
            partial: UploadPool::new(partial_bytes),
            parking: AdjustableLimit::new(parked_polls),
        }
    }

    /// Returns the transports that clients may use.
    pub(crate) fn transports(&self) -> impl Iterator<Item = Transport> {
        Transport::ALL.into_iter().filter(|&transport| self.offers(transport))
    }

    /// Returns whether this node has a transport, and has not switched it off.
    pub(in crate::server) fn offers(&self, transport: Transport) -> bool {
        #[cfg(feature = "socketio")]
        let has_socket_io = self.socket_io.settings.is_some();
        #[cfg(not(feature = "socketio"))]
        let has_socket_io = false;
        let exists = match transport {
            Transport::Grpc => cfg!(feature = "grpc"),
            Transport::SocketIoWebSocket | Transport::SocketIoPolling => has_socket_io,
            _ => true,
        };
        exists && !self.switched_off.contains(&transport)
    }

    /// Returns whether a request may be served, as far as the page that made it is concerned. Logs a refusal.
    pub(in crate::server) fn allows_origin(&self, request: &Parts) -> bool {
        if !self.is_from_unlisted_origin(request) || responses::allows_all(&self.origins) {
            return true;
        }
        if let Some(requests) = self.refused_origins.count(clock::now()) {
            let origin = request.headers.get(header::ORIGIN);
            let host = request.headers.get(header::HOST).and_then(|host| host.to_str().ok());
            let host = host.or_else(|| Some(request.uri.authority()?.as_str()));
            warn!(
                ?origin,
                ?host,
                requests,
                "a page of another origin was refused: name it in `EXOSPHERE_ORIGINS` or `Builder::allow_origin`, or let the proxy pass on `Host`"
            );
        }
        false
    }

    /// Returns whether a page is only allowed because all are. Its browser's credentials must not count then.
    /// Otherwise any site could act as the user, since browsers send them with WebSockets and posts.
    pub(in crate::server) fn is_from_stranger(&self, request: &Parts) -> bool {
        responses::allows_all(&self.origins) && self.is_from_unlisted_origin(request)
    }

    /// Returns whether a request comes from a page of a foreign origin that is neither listed, nor a peer's or a
    /// proxy's.
    fn is_from_unlisted_origin(&self, request: &Parts) -> bool {
        Origin::read(&request.uri, &request.headers) == Origin::Foreign
            && !responses::is_listed(&request.headers, &self.origins)
            && !PageOfPeer::is_in(&request.extensions)
            && !self.is_page_of_proxy(request)
    }

    /// Returns whether a page has the origin of a proxy that replaces `Host`, such as a rewrite of Next.js. The node
    /// must serve the page's host too, or the proxy would undo the protection against DNS rebinding.
    fn is_page_of_proxy(&self, request: &Parts) -> bool {
        let Some(original) = Origin::before_proxy(&request.headers) else { return false };
        let local = request.extensions.get::<ConnectionPermit>().and_then(|permit| permit.local);
        Origin::read(&request.uri, &original) == Origin::Same
            && self.hosts.check(&request.uri, &original, local).is_ok()
    }

    /// Checks that a request is unambiguous, and that the node serves the host that it names.
    pub(in crate::server) fn check(
        &self,
        request: &Parts,
        warnings: &Warnings,
    ) -> Result<(), Response<Body>> {
        check_head(request)?;
        let local = request.extensions.get::<ConnectionPermit>().and_then(|permit| permit.local);
        let checked = self.hosts.check(&request.uri, &request.headers, local);
        checked.map_err(|host| {
            warnings.note(Incident::Host, "a client", &host);
            responses::unknown_host(&host)
        })
    }
}
