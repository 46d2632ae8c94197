//! Errors of the API, in a format for machines and people (RFC 9457).

use axum::{
    extract::Request,
    middleware::Next,
    response::{IntoResponse, Response},
};
use http::{HeaderValue, StatusCode, header};
use serde::Serialize;
use utoipa::ToSchema;

/// The media type of a problem.
pub(super) const MEDIA_TYPE: &str = "application/problem+json";

/// Maximum length of an error's detail in bytes.
const MAX_DETAIL_BYTES: usize = 4 << 10;

/// An error that answers a request.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(super) struct Problem {
    /// Always `about:blank`: the status names the kind of error.
    #[serde(rename = "type")]
    kind: &'static str,
    /// The meaning of the status.
    title: &'static str,
    /// The HTTP status of the answer.
    status: u16,
    /// The cause of the error, and how to fix it.
    detail: String,
    /// For `/api/v1/publish`: the message that was refused, counted from 0.
    #[serde(skip_serializing_if = "Option::is_none")]
    index: Option<usize>,
    /// For `/api/v1/publish`: how many messages were published, from the first one on. Absent means none.
    #[serde(skip_serializing_if = "Option::is_none")]
    published: Option<usize>,
}

impl Problem {
    /// Creates an error response in the `application/problem+json` format. `detail` is the explanation for the caller.
    pub(super) fn new(status: StatusCode, detail: impl Into<String>) -> Self {
        Self {
            kind: "about:blank",
            title: status.canonical_reason().unwrap_or("Error"),
            status: status.as_u16(),
            detail: detail.into(),
            index: None,
            published: None,
        }
    }

    /// Names the message of a batch that has caused the error.
    pub(super) fn at(self, index: usize) -> Self {
        Self { index: Some(index), ..self }
    }

    /// Adds how many messages of a batch were published despite the error.
    pub(super) fn after_publishing(self, count: usize) -> Self {
        Self { published: Some(count), ..self }
    }

    /// Returns the cause of the error, and how to fix it.
    pub(super) fn detail(&self) -> String {
        self.detail.clone()
    }

    /// The requested resource does not exist.
    pub(super) fn missing(what: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, format!("{what} not found"))
    }

    /// The request conflicts with the current state.
    pub(super) fn conflict(why: impl std::fmt::Display) -> Self {
        Self::new(StatusCode::CONFLICT, why.to_string())
    }

    /// The request is invalid.
    pub(super) fn invalid(why: impl std::fmt::Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, why.to_string())
    }
}

/// Converts plain-text errors into problems. They come from requests refused before their route ran, for
/// example because the body is not JSON.
pub(super) async fn convert_plain_errors(request: Request, next: Next) -> Response {
    let response = next.run(request).await;
    let status = response.status();
    let headers = response.headers();
    let is_plain = |kind: &HeaderValue| kind.as_bytes().starts_with(b"text/plain");
    let is_refusal = status.is_client_error() || status.is_server_error();
    if !is_refusal || !headers.get(header::CONTENT_TYPE).is_some_and(is_plain) {
        return response;
    }
    let text = axum::body::to_bytes(response.into_body(), MAX_DETAIL_BYTES).await;
    let text = text.unwrap_or_default();
    Problem::new(status, String::from_utf8_lossy(&text)).into_response()
}

impl IntoResponse for Problem {
    /// Builds the JSON response, with the headers that a 401 or 503 needs. Keeps the problem in the response's
    /// extensions, where middleware can read it.
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::BAD_REQUEST);
        let mut response = (status, axum::Json(&self)).into_response();
        response.extensions_mut().insert(self);
        let kind = HeaderValue::from_static(MEDIA_TYPE);
        response.headers_mut().insert(header::CONTENT_TYPE, kind);
        if status == StatusCode::UNAUTHORIZED {
            let how = HeaderValue::from_static("Bearer");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, how);
        }
        if status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}
