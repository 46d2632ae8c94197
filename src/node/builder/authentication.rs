//! The settings for authenticating clients.

use std::future::Future;

use bytes::Bytes;
use http::{HeaderMap, Response, request::Parts};

use super::Builder;
use crate::id::Principal;

impl Builder {
    /// Sets a function that authenticates each request, before the node acts on it. The function returns
    /// the client's [`Principal`], or `None` for an anonymous client, or a response, which is then all that
    /// the client gets. To add headers to the response of a client that you accept, use
    /// [`authenticate_with_headers`](Self::authenticate_with_headers).
    ///
    /// A session belongs to the principal of the request that began it, on every node. For any other principal, a
    /// session with this id does not exist. So a client that signs in or out begins a new session. A POST with the id
    /// of another user's session runs without a session, and a close request does nothing. The same holds for a
    /// session that is bound to another cookie.
    ///
    /// The function is called for every request of every transport: once for a WebSocket or a stream, however long
    /// it lasts, and for each poll and POST. The node checks the request's origin first. [`Principal::until`] ends
    /// the WebSocket or stream when the client's credential expires, so that the client connects again with a new
    /// one.
    ///
    /// The request has the canonical path of its topic, however the client spelled it. gRPC and Socket.IO name their
    /// topics after the request. For them, the function is called once more for each topic, with that topic's path.
    /// A function that panics, or does not answer within 10 s, refuses the client with 503. To decide who may use
    /// which topic, prefer [`authorize`](Self::authorize).
    ///
    /// Without this setting, the client's principal is the `Principal` that a layer in front of the node
    /// has put into the request's extensions. If there is none, the client is anonymous. gRPC clients are
    /// authenticated in the same way, except for gRPC's own health and reflection services. A page of
    /// another origin sends its cookies only if it makes requests with credentials, on every transport that
    /// it uses.
    ///
    /// # Examples
    ///
    /// ```
    /// use bytes::Bytes;
    /// use exosphere::{Node, Principal};
    /// use http::{Response, StatusCode, header, request::Parts};
    ///
    /// async fn authenticate(request: Parts) -> Result<Option<Principal>, Response<Bytes>> {
    ///     let token = request.headers.get(header::AUTHORIZATION);
    ///     match token.map(|token| token.as_bytes()) {
    ///         None => Ok(None),
    ///         Some(b"Bearer of-alice") => Ok(Principal::new("alice").ok()),
    ///         Some(_) => {
    ///             let mut refused = Response::new(Bytes::new());
    ///             *refused.status_mut() = StatusCode::FORBIDDEN;
    ///             Err(refused)
    ///         }
    ///     }
    /// }
    ///
    /// let builder = Node::builder("chat").authenticate(authenticate);
    /// # drop(builder);
    /// ```
    pub fn authenticate<F, Fut>(self, authenticate: F) -> Self
    where
        F: Fn(Parts) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Option<Principal>, Response<Bytes>>> + Send + 'static,
    {
        self.authenticate_with_headers(move |request| {
            let answered = authenticate(request);
            async move { Ok((answered.await?, HeaderMap::new())) }
        })
    }

    /// Sets a function that authenticates each request, as [`authenticate`](Self::authenticate) does, and
    /// that returns headers as well. The node adds them to its response, for example to renew a cookie or a
    /// token.
    ///
    /// This holds for every response, also for the one that opens a WebSocket. The node ignores headers that
    /// it sets itself, except that it sends your cookies next to its own.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::{
    ///     Node, Principal,
    ///     bytes::Bytes,
    ///     http::{HeaderMap, HeaderValue, Response, header, request::Parts},
    /// };
    ///
    /// async fn authenticate(
    ///     request: Parts,
    /// ) -> Result<(Option<Principal>, HeaderMap), Response<Bytes>> {
    ///     let (mut user, mut headers) = (None, HeaderMap::new());
    ///     if request.headers.get(header::COOKIE).is_some_and(|it| it == "login=old") {
    ///         user = Principal::new("alice").ok();
    ///         headers.insert(header::SET_COOKIE, HeaderValue::from_static("login=new; HttpOnly"));
    ///     }
    ///     Ok((user, headers))
    /// }
    ///
    /// let builder = Node::builder("chat").authenticate_with_headers(authenticate);
    /// # drop(builder);
    /// ```
    pub fn authenticate_with_headers<F, Fut>(mut self, authenticate: F) -> Self
    where
        F: Fn(Parts) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(Option<Principal>, HeaderMap), Response<Bytes>>>
            + Send
            + 'static,
    {
        self.gate.authenticate = Some(Box::new(move |request| Box::pin(authenticate(request))));
        self
    }
}
