//! What the node does about an application's middleware, which sees each request before it and each response after it.
//!
//! ```text
//!   the node's server --> pass_through --> middleware --> the node
//!                              ^                             |
//!                              +--------- FollowUp ----------+
//! ```
//!
//! - A middleware may name a user by *ambient credentials*, which a browser adds to the requests of any page. The node
//!   cannot tell that user from other extensions, so it has the request repeated without those credentials.
//! - A session layer may save its copy of a session when the response passes it. After a long poll, that would undo a
//!   sign-out. So polls [wait elsewhere](WaitsIn).
//!
//! In an application's own server there is no `pass_through`, and both have a simpler substitute.

use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use http::{Extensions, HeaderMap, HeaderValue, Request, Response, header, request::Parts};
use http_body::Body as _;
use hyper::body::Incoming;
use parking_lot::Mutex;

use super::{
    Body, BoxBody, ConnectionPermit, Origin, boxed, http::responses, service::RequestBody,
};
use crate::{base::clock, hub::Arrival};

/// The schemes of `Authorization` that a browser uses by itself.
const AMBIENT_SCHEMES: [&str; 4] = ["Basic", "Digest", "Negotiate", "NTLM"];

/// Passes a request to an application's service, and carries out the node's follow-up.
pub(super) async fn pass_through(
    request: Request<Incoming>,
    mut call: impl FnMut(Request<RequestBody>) -> BoxFuture<'static, Response<BoxBody>>,
) -> Response<BoxBody> {
    let (mut head, body) = request.into_parts();
    head.extensions.insert(Arrival(clock::now()));
    let can_repeat = body.is_end_stream()
        && has_ambient_credentials(&head.headers)
        && Origin::read(&head.uri, &head.headers) == Origin::Foreign;
    let copy = can_repeat.then(|| Box::new(head.clone()));
    let slot = Arc::default();
    head.extensions.insert(Passage { follow_up: Arc::downgrade(&slot), can_repeat });
    let response = call(Request::from_parts(head, RequestBody(Some(body)))).await;
    // Any other status is the middleware's own answer.
    let follow_up = slot.lock().take().filter(|_| response.status().is_success());
    match (follow_up, copy) {
        (Some(FollowUp::Repeat), Some(mut head)) => {
            drop(response);
            remove_ambient_credentials(&mut head.headers);
            call(Request::from_parts(*head, RequestBody(None))).await
        }
        (Some(FollowUp::Await(answer)), _) => {
            let mut headers = response.into_parts().0.headers;
            for of_body in [
                header::CONTENT_ENCODING,
                header::CONTENT_LENGTH,
                header::CONTENT_TYPE,
                header::ETAG,
            ] {
                headers.remove(of_body);
            }
            let mut answer = answer.await;
            answer.headers_mut().extend(headers);
            answer.map(boxed)
        }
        _ => response,
    }
}

/// Takes a request's ambient credentials away, with all that a middleware may have derived from them. Returns a
/// placeholder to respond with, if the request will be repeated without them.
pub(super) fn withhold_credentials(request: &mut Parts) -> Option<Response<Body>> {
    if let Some(passage) = request.extensions.get::<Passage>().filter(|passage| passage.can_repeat)
    {
        return Some(passage.follow_with(FollowUp::Repeat));
    }
    if has_ambient_credentials(&request.headers) {
        remove_ambient_credentials(&mut request.headers);
        let all = std::mem::take(&mut request.extensions);
        copy_extension::<Arrival>(&all, request);
        copy_extension::<ConnectionPermit>(&all, request);
        #[cfg(feature = "live")]
        copy_extension::<axum::extract::ConnectInfo<std::net::SocketAddr>>(&all, request);
    }
    None
}

/// Returns a request for a second sign-in, without what a middleware has found out when it came. A sign-in that needs
/// that then fails, and the client makes a new request.
pub(crate) fn without_findings(request: &Parts) -> Parts {
    let mut copy = request.clone();
    copy.extensions = Extensions::new();
    copy.extensions.insert(SecondSignIn);
    #[cfg(feature = "live")]
    copy_extension::<axum::extract::ConnectInfo<std::net::SocketAddr>>(
        &request.extensions,
        &mut copy,
    );
    copy
}

/// The extension of a request that is [without findings](without_findings).
#[derive(Clone)]
pub(crate) struct SecondSignIn;

/// Removes the extensions that [`pass_through`] has added.
pub(super) fn prune(extensions: &mut Extensions) {
    extensions.remove::<Arrival>();
    extensions.remove::<Passage>();
}

/// Where a poll waits for its answer.
pub(super) enum WaitsIn<'a> {
    /// In the node's service. There is no middleware, or no cookie by which it could have loaded a session.
    Service,
    /// In the node's server, once a placeholder has passed the middleware. The client sees no difference.
    Server(&'a Passage),
    /// In the body of a response whose head is sent at once.
    Body,
}

impl<'a> WaitsIn<'a> {
    pub(super) fn of(request: &'a Parts) -> Self {
        match request.extensions.get() {
            _ if !request.headers.contains_key(header::COOKIE) => Self::Service,
            Some(passage) => Self::Server(passage),
            None if request.extensions.get::<ConnectionPermit>().is_some() => Self::Service,
            None => Self::Body,
        }
    }
}

/// The extension by which the node reaches [`pass_through`].
#[derive(Clone)]
pub(super) struct Passage {
    follow_up: Weak<Mutex<Option<FollowUp>>>,
    can_repeat: bool,
}

impl Passage {
    /// Leaves a follow-up, and returns the placeholder to respond with.
    pub(super) fn follow_with(&self, follow_up: FollowUp) -> Response<Body> {
        if let Some(slot) = self.follow_up.upgrade() {
            *slot.lock() = Some(follow_up);
        }
        responses::done()
    }
}

/// What the node's server does once a placeholder has passed the middleware.
pub(super) enum FollowUp {
    /// Makes the request again, without its ambient credentials.
    Repeat,
    /// Sends this response, with the headers that the placeholder has got.
    Await(BoxFuture<'static, Response<Body>>),
}

fn has_ambient_credentials(headers: &HeaderMap) -> bool {
    headers.contains_key(header::COOKIE)
        || headers.get(header::AUTHORIZATION).is_some_and(is_ambient)
}

fn remove_ambient_credentials(headers: &mut HeaderMap) {
    headers.remove(header::COOKIE);
    if headers.get(header::AUTHORIZATION).is_some_and(is_ambient) {
        headers.remove(header::AUTHORIZATION);
    }
}

fn is_ambient(authorization: &HeaderValue) -> bool {
    let scheme = authorization.as_bytes().split(|&byte| byte == b' ').next().unwrap_or_default();
    AMBIENT_SCHEMES.iter().any(|ambient| scheme.eq_ignore_ascii_case(ambient.as_bytes()))
}

fn copy_extension<T: Clone + Send + Sync + 'static>(from: &Extensions, to: &mut Parts) {
    if let Some(extension) = from.get::<T>() {
        to.extensions.insert(extension.clone());
    }
}
