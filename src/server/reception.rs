//! Identifies who makes a request: by the application's authentication, and by the browser's
//! cookie. Also [`Admission`], the settings for which clients may connect.

use std::{fmt, future::Future, pin::Pin};

use bytes::Bytes;
use http::{HeaderMap, Response, StatusCode, header, request::Parts};

use super::{
    Bodies, Body, Cookies, Hosts, Origin, Room, Slot, Subprotocols, parameters::check_head,
    responses,
};
use crate::{
    hub::{EXPIRED, clock},
    id::Principal,
    proto::Holder,
};

/// The application's answer to an authentication: the principal, if any, with headers for the
/// response, or the response that refuses the client.
pub(crate) type Authenticated = Result<(Option<Principal>, HeaderMap), Response<Bytes>>;

/// The application's function that authenticates a request.
pub(crate) type Authenticate =
    Box<dyn Fn(Parts) -> Pin<Box<dyn Future<Output = Authenticated> + Send>> + Send + Sync>;

/// How a node identifies its clients: authentication and cookies.
#[derive(Default)]
pub(crate) struct Reception {
    pub(crate) authenticate: Option<Authenticate>,
    pub(crate) cookies: Option<Cookies>,
    /// True if browsers are given cookies.
    pub(crate) gives_cookies: bool,
}

impl Reception {
    /// Returns who makes a request, including the cookie by which the browser's sessions are found. Puts
    /// the application's headers for the response into `added`.
    ///
    /// # Errors
    ///
    /// The application's response, if it refuses the client, or 401 if the client's credential has expired.
    pub(super) async fn receive(
        &self,
        request: &Parts,
        added: &mut HeaderMap,
    ) -> Result<Holder, Response<Bytes>> {
        let browser = self.cookies.as_ref().and_then(|it| it.read(&request.headers));
        Ok(Holder::new(self.principal(request, added).await?, browser))
    }

    /// Adds a cookie to the answer that begins a session, unless the browser has one.
    pub(super) fn offer_cookie(
        &self,
        response: &mut Response<Body>,
        request: &Parts,
        holder: &Holder,
    ) {
        let is_due = self.gives_cookies && holder.browser.is_none();
        if let Some(cookies) = self.cookies.as_ref().filter(|_| is_due) {
            let slot = request.extensions.get::<Slot>();
            let is_secure =
                slot.is_some_and(|slot| slot.is_secure) || Origin::is_secure(&request.headers);
            response.headers_mut().append(header::SET_COOKIE, cookies.fresh(is_secure));
        }
    }

    /// Returns the authenticated principal of a request, without looking at cookies. Puts the application's
    /// headers for the response into `added`.
    ///
    /// # Errors
    ///
    /// The same as for [`receive`](Self::receive).
    pub(super) async fn principal(
        &self,
        request: &Parts,
        added: &mut HeaderMap,
    ) -> Result<Option<Principal>, Response<Bytes>> {
        let principal = match &self.authenticate {
            Some(authenticate) => {
                let (principal, headers) = authenticate(request.clone()).await?;
                *added = headers;
                principal
            }
            // The server that the node is mounted in may have authenticated the request.
            None => request.extensions.get::<Principal>().cloned(),
        };
        let left = principal.as_ref().and_then(|it| it.time_left(clock::calendar()));
        if left.is_some_and(|left| left.is_zero()) {
            let mut refused = Response::new(Bytes::from(format!("{EXPIRED}\n")));
            *refused.status_mut() = StatusCode::UNAUTHORIZED;
            return Err(refused);
        }
        Ok(principal)
    }
}

impl fmt::Debug for Reception {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reception").field("cookies", &self.cookies).finish_non_exhaustive()
    }
}

/// Which clients may connect, and how.
#[derive(Debug)]
pub(crate) struct Admission {
    /// The origins whose pages may connect, in addition to the node's own.
    pub(crate) origins: Vec<String>,
    /// The hosts that the node serves.
    pub(crate) hosts: Hosts,
    /// The subprotocols that WebSockets may use.
    pub(crate) subprotocols: Subprotocols,
    /// True if, at the session limit, a new session evicts the one that has been detached the
    /// longest.
    pub(crate) gone_give_way: bool,
    /// The server of Socket.IO, if there is one.
    #[cfg(feature = "socketio")]
    pub(crate) socket_io: super::socketio::Mount,
    /// True if JSONP is enabled. Any page can read its answers.
    pub(crate) scripts: bool,
    /// The memory limit for bodies that are being received.
    pub(crate) bodies: Bodies,
    /// The limit of plain polls that wait for a message.
    pub(crate) parking: Room,
}

impl Admission {
    /// Creates the default settings, with limits for the bodies being received and for waiting polls.
    pub(crate) fn new(posted_bytes: usize, parked_polls: usize) -> Self {
        Self {
            origins: Vec::new(),
            hosts: Hosts::default(),
            subprotocols: Subprotocols::default(),
            gone_give_way: false,
            #[cfg(feature = "socketio")]
            socket_io: super::socketio::Mount::default(),
            scripts: false,
            bodies: Bodies::new(posted_bytes),
            parking: Room::new(parked_polls),
        }
    }

    /// Checks that a request is unambiguous, and that the node serves the host that it names.
    #[expect(clippy::result_large_err, reason = "it is the response, one for each request")]
    pub(super) fn check(&self, request: &Parts) -> Result<(), Response<Body>> {
        check_head(request)?;
        let local = request.extensions.get::<Slot>().and_then(|slot| slot.local);
        let checked = self.hosts.check(&request.uri, &request.headers, local);
        checked.map_err(|host| responses::unknown_host(&host))
    }
}
