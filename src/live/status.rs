//! Converts between the errors of functions and of axum routes, so that each can return the other's.

use std::pin::Pin;

use axum::{
    Json,
    response::{IntoResponse, Response},
};
use futures_util::FutureExt;
use http::{StatusCode, header};
use serde_json::Value;

use super::{HandlerError, Refusal, Result, functions::Function};
use crate::{
    api::handler::NOT_HANDLED,
    base::{logging::warn, without_data},
    message::refusal::code,
    proto::CallError,
};

/// The longest body of an error that is read.
const MAX_BODY_BYTES: usize = 16 << 10;

/// Lets a handler, a query, a transaction, a guard or a load return any error that axum can answer with. The status of
/// that response decides what the client gets:
///
/// | status | the client's error |
/// |---|---|
/// | 401, or a redirect | `unauthorized` |
/// | 413 | `too_large` |
/// | 429 | `rate_limited`, which is temporary |
/// | 408, 503 | `unavailable`, which is temporary |
/// | any other 4xx | the field `code` of a JSON body, or else the status's name, such as `not_found` or `conflict` |
/// | any other | `internal`. Only the log shows the body |
///
/// The refusal's message is a body of plain text, or the field `message` or `error` of a JSON body. Its data is the
/// whole JSON. A body that is streamed, or has over 16 KiB, is left out.
///
/// # Examples
///
/// ```
/// use axum::http::StatusCode;
/// use exosphere::live::*;
///
/// async fn close(Data(id): Data<u32>) -> Result<(), (StatusCode, String)> {
///     Err((StatusCode::NOT_FOUND, format!("There is no ticket {id}.")))
/// }
///
/// let tickets: Channel = Channel::new(signed_in).on("close", with_status(close));
/// ```
#[doc(alias = "map_error", alias = "AppError", alias = "IntoResponse")]
pub const fn with_status<F>(function: F) -> WithStatus<F> {
    WithStatus(function)
}

/// A function whose error is an HTTP response: see [`with_status`].
#[derive(Clone, Copy, Debug)]
pub struct WithStatus<F>(F);

#[diagnostic::do_not_recommend]
impl<A, F, T, E> Function<A> for WithStatus<F>
where
    F: Function<A, Output = Result<T, E>, Future: Send + 'static>,
    E: IntoResponse,
{
    type Output = Result<T>;
    type Future = Pin<Box<dyn Future<Output = Result<T>> + Send>>;

    fn call(&self, arguments: A) -> Self::Future {
        let running = self.0.call(arguments);
        Box::pin(async { convert(running.await) })
    }
}

#[cfg(feature = "tables")]
#[diagnostic::do_not_recommend]
impl<A, F, T, E> super::tables::Transaction<A> for WithStatus<F>
where
    F: super::tables::Transaction<A, Output = Result<T, E>>,
    E: IntoResponse,
{
    type Output = Result<T>;

    fn call(&self, arguments: A) -> Result<T> {
        convert(self.0.call(arguments))
    }
}

fn convert<T>(result: Result<T, impl IntoResponse>) -> Result<T> {
    result.map_err(|error| error_of(error.into_response()))
}

fn error_of(response: Response) -> HandlerError {
    let (head, body) = response.into_parts();
    let body = axum::body::to_bytes(body, MAX_BODY_BYTES).now_or_never().and_then(Result::ok);
    let text = String::from_utf8_lossy(body.as_deref().unwrap_or_default());
    let status = head.status;
    let name = status.canonical_reason().unwrap_or("refused");
    let kind = head.headers.get(header::CONTENT_TYPE).map_or(&[][..], |kind| kind.as_bytes());
    let json: Value = serde_json::from_str(&text).unwrap_or_default();
    let plain = Some(&*text).filter(|text| kind.starts_with(b"text/plain") && !text.is_empty());
    let message = json["message"].as_str().or_else(|| json["error"].as_str()).or(plain);
    let message = message.unwrap_or(name);
    let refusal = match status {
        StatusCode::TOO_MANY_REQUESTS => Refusal::temporary(message).with_code(code::RATE_LIMITED),
        // As for any 5xx, the body may be meant for the log.
        StatusCode::SERVICE_UNAVAILABLE => {
            return Refusal::temporary(name).with_code(code::UNAVAILABLE).into();
        }
        StatusCode::REQUEST_TIMEOUT => Refusal::temporary(message).with_code(code::UNAVAILABLE),
        StatusCode::PAYLOAD_TOO_LARGE => Refusal::new(message).with_code(code::TOO_LARGE),
        StatusCode::UNAUTHORIZED => Refusal::new(message).with_code(code::UNAUTHORIZED),
        _ if status.is_redirection() => Refusal::new("sign in first").with_code(code::UNAUTHORIZED),
        _ if status.is_client_error() => {
            let of_status = name.to_lowercase().replace(' ', "_").replace('\'', "");
            Refusal::new(message).with_code(json["code"].as_str().unwrap_or(&of_status))
        }
        _ => return format!("it has answered {status}: {text}").into(),
    };
    if json.is_object() { refusal.with_data(json) } else { refusal }.into()
}

impl IntoResponse for HandlerError {
    /// Answers an axum route that has failed. A refusal is JSON with the status 400, or 503 if it is temporary. Any other
    /// error is logged, and has the status 500.
    fn into_response(self) -> Response {
        match self.into_call_error() {
            CallError::Failed(failed) if failed.is_refusal() => {
                let refusal = failed.answer.to_refusal();
                let status = if refusal.is_temporary() {
                    StatusCode::SERVICE_UNAVAILABLE
                } else {
                    StatusCode::BAD_REQUEST
                };
                (status, Json(refusal.to_json())).into_response()
            }
            error => {
                warn!(cause = &*without_data(error.cause()), "route failed");
                (StatusCode::INTERNAL_SERVER_ERROR, NOT_HANDLED).into_response()
            }
        }
    }
}
