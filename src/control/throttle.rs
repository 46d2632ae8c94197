//! The timeout of requests, the queue of each token, and what happens to a request whose client
//! disconnects.

use std::{sync::Arc, time::Duration};

use axum::{
    RequestExt,
    body::{Body, Bytes},
    extract::{Request, State},
    middleware::Next,
    response::{IntoResponse, Response},
};
use http::{Method, StatusCode, header};
use tokio::{sync::oneshot, time::timeout};
use tracing::Span;

use super::{
    guard,
    problem::Problem,
    publisher,
    request_queue::{Permits, RequestQueue},
    streams,
};
use crate::{
    base::Tasks,
    hub::{Incident, Warnings},
};

/// Timeout of a request. It is longer than the timeout for answers of peers.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Paths whose POSTs take as long as their work does. Their routes read the body, and limit a client's silence.
const LENGTHY_PATHS: &[&str] = &["/api/v1/backup", "/api/v1/restore", "/api/v1/tables/recovery"];

/// A lengthy request's place in the queue of its token. A route keeps it while its answer is still being written.
#[derive(Clone)]
pub(super) struct QueuePlace {
    _permits: Arc<Option<Permits>>,
}

/// Lets a request wait in the queue of its token, if it has one, and then answers it within the timeout.
/// Event streams neither wait nor time out, and the route for backends has its own limits. Lengthy requests wait,
/// but do not time out.
pub(super) async fn limit(
    State((tasks, warnings)): State<(Tasks, Warnings)>,
    mut request: Request,
    next: Next,
) -> Response {
    if streams::is_stream(request.uri().path()) || request.uri().path() == publisher::PATH {
        return next.run(request).await;
    }
    let refuse = |status, why| {
        warnings.note(Incident::ControlRequests, status, why);
        Problem::new(status, why)
    };
    let mut permits = None;
    if let Some(queue) = request.extensions().get::<RequestQueue>() {
        permits = queue.acquire().await;
        if permits.is_none() {
            let why = "too many requests with this token are in progress; retry later";
            let problem = refuse(StatusCode::TOO_MANY_REQUESTS, why);
            return ([(header::RETRY_AFTER, "1")], problem).into_response();
        }
    }
    if request.method() == Method::POST && LENGTHY_PATHS.contains(&request.uri().path()) {
        let place = QueuePlace { _permits: Arc::new(permits) };
        request.extensions_mut().insert(place.clone());
        return answer_in_task(&tasks, place, request, next).await;
    }
    let late = || refuse(StatusCode::GATEWAY_TIMEOUT, "the request timed out");
    let answered = timeout(TIMEOUT, answer(&tasks, permits, request, next)).await;
    answered.unwrap_or_else(|_| late().into_response())
}

/// Answers a request. One that changes something runs to its end, and is recorded in the audit log, even if
/// the client disconnects.
///
/// `permits` are the request's place in the queue of its token. They are given back when the request has ended.
async fn answer(tasks: &Tasks, permits: Option<Permits>, request: Request, next: Next) -> Response {
    if !guard::is_mutating(&request) {
        return next.run(request).await;
    }
    // Read the whole body first, because a request that runs in a detached task must not wait for a client.
    let (parts, body) = request.into_parts();
    let whole = Request::from_parts(parts.clone(), body).extract::<Bytes, _>().await;
    let body = match whole {
        Ok(body) => Body::from(body),
        Err(refusal) => return refusal.into_response(),
    };
    answer_in_task(tasks, permits, Request::from_parts(parts, body), next).await
}

/// Answers a request in a task of its own, which keeps `permits` until it ends.
async fn answer_in_task(
    tasks: &Tasks,
    permits: impl Send + 'static,
    request: Request,
    next: Next,
) -> Response {
    let (sender, response) = oneshot::channel();
    tasks.spawn(Span::current(), async move {
        let _ = sender.send(next.run(request).await);
        drop(permits); // The request counts until here, even if the client has disconnected.
    });
    let broken = || Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "the request failed");
    response.await.unwrap_or_else(|_| broken().into_response())
}

#[cfg(test)]
mod tests {
    use axum::{Router, middleware, routing::post};
    use futures_util::FutureExt;
    use tokio::sync::Notify;
    use tower_service::Service;

    use super::*;

    #[tokio::test]
    async fn a_mutating_request_completes_even_if_its_client_disconnects() {
        let (begun, go_on, done) = <(Arc<Notify>, Arc<Notify>, Arc<Notify>)>::default();
        let steps = (Arc::clone(&begun), Arc::clone(&go_on), Arc::clone(&done));
        let act = async move |_: String| {
            let (begun, go_on, done) = steps.clone();
            begun.notify_one();
            go_on.notified().await;
            done.notify_one();
        };
        let limit = middleware::from_fn_with_state((Tasks::default(), Warnings::default()), limit);
        let mut served = Router::new().route("/", post(act)).layer(limit);
        let request = Request::post("/").body(Body::from("what")).unwrap();
        let mut asked = Box::pin(Service::<Request>::call(&mut served, request));
        while begun.notified().now_or_never().is_none() {
            assert!((&mut asked).now_or_never().is_none());
            tokio::task::yield_now().await;
        }
        drop(asked);
        go_on.notify_one();
        timeout(TIMEOUT, done.notified()).await.expect("the change completes");
    }
}
