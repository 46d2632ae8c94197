//! Runs the sign-in of an application, and turns its errors into responses. Also [`Cookies`], which it may take.

use std::{convert::Infallible, fmt, sync::Arc};

use axum::{extract::FromRequestParts, response::IntoResponse};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderValue, Response, StatusCode, header, request::Parts};

use super::{Result, functions::Function};
use crate::{
    api::handler::{ErrorOrigin, HandlerError},
    hub::{Denial, warn_of_failed_sign_in},
    id::Principal,
    message::{Refusal, refusal::code},
    server::{SecondSignIn, refused_sign_in},
};

/// The longest body of an extractor's rejection that is read as its reason.
const MAX_REASON_BYTES: usize = 1_024;

/// A sign-in with the state of its application.
pub(super) type SignIn = Arc<
    dyn Fn(Parts) -> BoxFuture<'static, Result<Option<Principal>, Response<Bytes>>> + Send + Sync,
>;

/// Binds a sign-in function to the application's state. The result extracts its arguments from each request.
pub(super) fn bind<S, A, F, T>(sign_in: F, state: S) -> SignIn
where
    S: Send + Sync + 'static,
    A: FromRequestParts<S> + Send + 'static,
    F: Function<A, Output = Result<T>, Future: Send + 'static>,
    T: Into<Option<Principal>>,
{
    let bound = Arc::new((sign_in, state));
    Arc::new(move |mut request| {
        let bound = Arc::clone(&bound);
        Box::pin(async move {
            let (sign_in, state) = &*bound;
            let extracted = A::from_request_parts(&mut request, state).await;
            let arguments = match extracted.map_err(IntoResponse::into_response) {
                Ok(arguments) => arguments,
                // The extractor may miss a middleware, which is no failure. The client connects again.
                Err(_) if request.extensions.get::<SecondSignIn>().is_some() => {
                    return Err(refused_sign_in(Refusal::new("sign in again")));
                }
                Err(rejection) => {
                    return Err(refused_sign_in(refusal_of_rejection(rejection).await));
                }
            };
            let user = sign_in.call(arguments).await;
            user.map(Into::into).map_err(|error| refused_sign_in(of_error(error)))
        })
    })
}

/// Converts the error of a sign-in to the refusal for its client.
fn of_error(error: HandlerError) -> Refusal {
    if error.origin == ErrorOrigin::Principal {
        return Refusal::new(error.to_string()).with_code(code::UNAUTHORIZED);
    }
    let denial = Denial::of_error(error.into_close());
    // A fault is a failure of the application. A final denial is one that the client should not retry.
    match denial.fault() {
        Some(cause) => log_failed_sign_in(cause),
        None if denial.is_final() => denial.to_refusal().or_code(code::UNAUTHORIZED),
        None => denial.to_refusal().or_code(code::UNAVAILABLE),
    }
}

/// Returns the refusal for the response of an extractor. A client of a WebSocket can follow no redirect to a login
/// page.
async fn refusal_of_rejection(response: axum::response::Response) -> Refusal {
    let status = response.status();
    let kind = response.headers().get(header::CONTENT_TYPE);
    let is_text = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
    let body =
        axum::body::to_bytes(response.into_body(), MAX_REASON_BYTES).await.unwrap_or_default();
    let text = String::from_utf8_lossy(&body);
    if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
        return log_failed_sign_in(&format!("an extractor has answered {status}: {text}"));
    }
    let reason = if is_text && !text.is_empty() { &text } else { "sign in first" };
    Refusal::new(reason).with_code(code::UNAUTHORIZED)
}

/// Logs why a sign-in has failed, and returns what its client learns.
fn log_failed_sign_in(cause: &str) -> Refusal {
    warn_of_failed_sign_in(cause);
    Refusal::temporary("the sign-in has failed; try again later").with_code(code::UNAVAILABLE)
}

/// The cookies of a request, for a [sign-in](super::App::sign_in) or an axum route.
///
/// # Examples
///
/// ```
/// use exosphere::live::*;
///
/// # async fn user_of(_: &str) -> std::io::Result<String> { Ok("ana".to_owned()) }
/// async fn sign_in(cookies: Cookies) -> Result<Principal> {
///     let Some(session) = cookies.get("session") else {
///         return refuse("unauthorized", "Please sign in.");
///     };
///     Ok(Principal::new(&user_of(session).await?)?)
/// }
/// ```
#[derive(Clone)]
pub struct Cookies(Vec<HeaderValue>);

impl Cookies {
    /// Returns the value of the first cookie with this name, as it was set: nothing is decoded.
    pub fn get(&self, name: &str) -> Option<&str> {
        // Other cookies of the same line need not be UTF-8.
        let pairs = self.0.iter().flat_map(|line| line.as_bytes().split(|&byte| byte == b';'));
        let mut pairs = pairs.filter_map(|pair| str::from_utf8(pair).ok()?.split_once('='));
        pairs.find(|(known, _)| known.trim() == name).map(|(_, value)| value.trim())
    }
}

impl<S: Sync> FromRequestParts<S> for Cookies {
    type Rejection = Infallible;

    async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self(request.headers.get_all(header::COOKIE).iter().cloned().collect()))
    }
}

impl fmt::Debug for Cookies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cookies").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cookie_is_found_in_any_line_and_beside_invalid_ones() {
        let lines = [&b"theme=\xff; a=1;b = x=y "[..], b"novalue; c=3; a=2"];
        let cookies = Cookies(lines.map(|line| HeaderValue::from_bytes(line).unwrap()).into());
        let found = ["a", "b", "c", "novalue", "A"].map(|name| cookies.get(name));
        assert_eq!(found, [Some("1"), Some("x=y"), Some("3"), None, None]);
    }
}
