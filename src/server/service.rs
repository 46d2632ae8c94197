//! A node as a service, for any server that works with `tower` or `hyper`.

use std::{
    convert::Infallible,
    future::{Future, poll_fn},
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures_util::FutureExt;
use http::{Request, Response};
use http_body::{Frame, SizeHint};
use hyper::body::Incoming;

pub use super::http::body::Body;
#[cfg(feature = "grpc")]
use crate::server::Grpc;

use super::{
    BoxBody, HealthFallback, Responder, Server, boxed,
    http::{BoxError, exchange::Exchange},
    middleware, move_token_to_header,
};

/// A service with a node's routes, for `tower` and `hyper`. Cheap to clone.
#[derive(Clone, Debug)]
pub struct NodeService(Protocol);

/// The protocol of a service.
#[derive(Clone, Debug)]
enum Protocol {
    Http(Arc<Server>),
    #[cfg(feature = "grpc")]
    Grpc(Arc<Grpc>),
}

/// The future of a response.
pub(crate) type Answer = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

impl NodeService {
    pub(crate) fn http(server: Arc<Server>) -> Self {
        Self(Protocol::Http(server))
    }

    #[cfg(feature = "grpc")]
    pub(crate) fn grpc(grpc: Arc<Grpc>) -> Self {
        Self(Protocol::Grpc(grpc))
    }

    /// Returns this service in the form that the node's HTTP server calls.
    pub(crate) fn responder(self) -> Responder {
        Responder::new(move |request| self.answer(request.map(boxed)))
    }

    /// Not generic, so that the node's side of a request is compiled here and not in each application.
    #[inline(never)]
    fn answer(&self, request: Request<BoxBody>) -> Answer {
        match self.0.clone() {
            Protocol::Http(server) => Box::pin(async move { Ok(server.answer(request).await) }),
            #[cfg(feature = "grpc")]
            Protocol::Grpc(grpc) => Box::pin(async move { Ok(grpc.answer(request).await) }),
        }
    }
}

/// Implements `Service` of `tower` and of `hyper` for a type that has an `answer` method.
macro_rules! implement_service {
    ($service:ty) => {
        impl<B> tower_service::Service<http::Request<B>> for $service
        where
            B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
            B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
        {
            type Response = http::Response<$crate::server::service::Body>;
            type Error = std::convert::Infallible;
            type Future = $crate::server::service::Answer;

            fn poll_ready(
                &mut self,
                _: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Result<(), Self::Error>> {
                std::task::Poll::Ready(Ok(()))
            }

            fn call(&mut self, request: http::Request<B>) -> Self::Future {
                self.answer($crate::server::service::claimed(request))
            }
        }

        impl<B> hyper::service::Service<http::Request<B>> for $service
        where
            B: http_body::Body<Data = bytes::Bytes> + Send + 'static,
            B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
        {
            type Response = http::Response<$crate::server::service::Body>;
            type Error = std::convert::Infallible;
            type Future = $crate::server::service::Answer;

            fn call(&self, request: http::Request<B>) -> Self::Future {
                self.answer($crate::server::service::claimed(request))
            }
        }
    };
}
#[cfg(feature = "control")]
pub(crate) use implement_service;

implement_service!(NodeService);

/// Takes a request over from the application, and hides the type of its body.
pub(crate) fn claimed<B>(mut request: Request<B>) -> Request<BoxBody>
where
    B: http_body::Body<Error: Into<BoxError>> + Send + 'static,
{
    Exchange::claim(request.extensions_mut());
    request.map(boxed)
}

/// The body of a request, as it arrives.
#[derive(Debug)]
pub struct RequestBody(pub(super) Option<Incoming>);

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, io::Error>>> {
        let Some(body) = &mut self.0 else { return Poll::Ready(None) };
        Pin::new(body).poll_frame(cx).map_err(io::Error::other)
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.0.as_ref().map_or_else(|| SizeHint::with_exact(0), Incoming::size_hint)
    }
}

/// Returns a `tower` service in the form that the node's HTTP server calls.
pub(crate) fn responder<S, B>(service: S, health: Option<HealthFallback>) -> Responder
where
    S: tower_service::Service<Request<RequestBody>, Response = Response<B>, Error = Infallible>,
    S: Clone + Send + 'static,
    S::Future: Send,
    B: http_body::Body<Error: Into<BoxError>> + Send + 'static,
{
    let health = health.map(Arc::new);
    Responder::new(move |mut request| {
        // The application's middleware then finds the token of a WebSocket where other requests have it.
        move_token_to_header(request.headers_mut());
        let service = service.clone();
        let call = move |request| {
            let mut service = service.clone();
            let responding = async move {
                poll_fn(|cx| service.poll_ready(cx)).await?;
                service.call(request).await
            };
            responding.map(|Ok(response)| response.map(boxed)).boxed()
        };
        match health.clone() {
            Some(health) => health.answer(request, call).left_future(),
            None => middleware::pass_through(request, call).right_future(),
        }
        .map(Ok)
    })
}
