//! Access control for every request: host, origin, token and role.
//!
//! Clients send a token in `Authorization`. Pages of other origins cannot set this header, so they cannot
//! forge requests. Links, and clients that cannot set headers, may send `token` in the query instead, but
//! only for requests that change nothing. Requests that change something and are not listed here need the
//! highest role. A token for publishing or for metrics has no role, and opens only its own routes.

use axum::{
    extract::{MatchedPath, Request, State},
    middleware::Next,
    response::{IntoResponse, Response},
};
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};

use super::{
    api::removals, operator::Operator, problem::Problem, publisher, state::SharedState, streams,
    token::Role,
};
use crate::{
    base::clock,
    hub::Incident,
    server::{ConnectionPermit, Origin},
};

/// The header in which tools for Atmosphere send a token.
const ATMOSPHERE_TOKEN: &str = "x-atmosphere-auth";

/// Policy for the console: it may load only its own files, and connect only to the node that served it.
const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; \
     connect-src 'self'; img-src 'self' data:; base-uri 'none'; form-action 'none'; \
     frame-ancestors 'none'";

/// Paths that need no token: the files of the console.
const PUBLIC_PATHS: &[&str] = &["/", "/console/index.html", "/console/{*file}"];

/// Paths where `Role::Operate` may make changes. All other changes need `Role::Admin`.
const OPERATE_ROLE_PATHS: &[&str] = &[
    publisher::PATH,
    removals::REMOVE,
    removals::SIGN_OUT,
    removals::RECHECK,
    "/api/v1/topics/{name}",
    "/api/v1/topics/{name}/publish",
    "/api/v1/topics/{name}/resume",
    "/api/v1/topics/{name}/schedules/{schedule}",
    "/api/v1/topics/{name}/sessions/{id}",
    "/api/v1/topics/{name}/messages/{id}",
    "/api/v1/topics/{name}/messages/{id}/exclude",
    "/api/v1/sessions/{id}",
    "/api/v1/sessions/{id}/send",
    "/api/v1/sessions/{id}/resume",
    "/api/v1/streams/{name}/stop",
    "/api/v1/tracked",
    "/api/v1/tracked/{session}",
    "/api/admin/broadcasters/broadcast",
    "/api/admin/broadcasters/unicast",
    "/api/admin/broadcasters/destroy",
    "/api/admin/resources/{uuid}",
    "/api/admin/resources/{uuid}/resume",
];

/// Paths that only `Role::Admin` may read.
const ADMIN_READ_PATHS: &[&str] = &["/api/v1/tables/recovery"];

/// Passes a request on if it clears the access checks, or refuses it. Adds security headers to either response.
pub(super) async fn admit(
    State(state): State<SharedState>,
    mut request: Request,
    next: Next,
) -> Response {
    let mut response = match check(&state, &mut request) {
        Ok(()) if streams::is_stream(request.uri().path()) => {
            open_event_stream(&state, request, next).await
        }
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    };
    add_security_headers(response.headers_mut());
    response
}

/// Opens an event stream, and then checks its token again. Removing a token ends only the streams that are already
/// open, so a stream whose token was removed while it opened is refused here.
async fn open_event_stream(state: &SharedState, request: Request, next: Next) -> Response {
    let presented = token_of(&request, is_mutating(&request)).unwrap_or_default();
    let response = next.run(request).await;
    match state.tokens.find(&presented) {
        Some(_) => response,
        None => Problem::new(StatusCode::UNAUTHORIZED, "the token was removed").into_response(),
    }
}

/// Checks a request's host, origin, token and role. Adds the token's queue, and its operator, publisher or scope, to
/// the request's extensions for the route.
///
/// Only the token of a metrics scraper has no `publisher`. One with a `publisher` and no role is a backend's. An
/// operator's calls of the route for backends are audited only now and then.
fn check(state: &SharedState, request: &mut Request) -> Result<(), Problem> {
    let forbidden = |why: &str| Problem::new(StatusCode::FORBIDDEN, why);
    let permit = request.extensions().get::<ConnectionPermit>();
    let local = permit.and_then(|permit| permit.local);
    let caller =
        || permit.map_or_else(|| "a caller".to_owned(), |permit| permit.remote.to_string());
    let hosts = state.hosts.check(request.uri(), request.headers(), local);
    hosts.map_err(|host| {
        state.node.warnings().note(Incident::Host, "Tower Control", &host);
        let why = format!("host {host:?} is not allowed; `Control::allow_host` adds hosts");
        Problem::new(StatusCode::MISDIRECTED_REQUEST, why)
    })?;
    if Origin::read(request.uri(), request.headers()) == Origin::Foreign {
        return Err(forbidden("requests from pages of other origins are refused"));
    }
    let route_path = request.extensions().get::<MatchedPath>();
    let route_path = route_path.map_or("", MatchedPath::as_str).to_owned();
    let is_mutating = is_mutating(request);
    if PUBLIC_PATHS.contains(&&*route_path) && !is_mutating {
        return Ok(());
    }
    let unknown = |why: &str| Problem::new(StatusCode::UNAUTHORIZED, why);
    let presented = token_of(request, is_mutating)
        .ok_or_else(|| unknown("missing token: send `Authorization: Bearer TOKEN`"))?;
    let token = state.tokens.find(&presented).ok_or_else(|| {
        state.node.warnings().note(Incident::Token, caller(), &route_path);
        unknown("the token is unknown: each node knows only the tokens that it was given")
    })?;
    let publishes = route_path == publisher::PATH && request.method() == Method::POST;
    request.extensions_mut().insert(token.queue.clone());
    let Some(publisher) = &token.publisher else {
        let why = "this token may only GET /metrics";
        return if route_path == "/metrics" && !is_mutating { Ok(()) } else { Err(forbidden(why)) };
    };
    if publishes {
        request.extensions_mut().insert(publisher.clone());
    }
    let role = match token.role {
        Some(role) => role,
        None if publishes => return Ok(()),
        None if is_mutating && removals::PATHS.contains(&&*route_path) => {
            let scope = token.removals.ok_or_else(|| forbidden(removals::NOT_ALLOWED))?;
            request.extensions_mut().insert(scope);
            return Ok(());
        }
        // Not audited, or a backend could push the operators' entries out of the log.
        None => {
            let why =
                format!("the publisher {:?} may only POST to {}", token.name, publisher::PATH);
            return Err(forbidden(&why));
        }
    };
    let operator = Operator { name: token.name.clone(), role, state: state.clone() };
    let needed = match is_mutating {
        false if ADMIN_READ_PATHS.contains(&&*route_path) => Role::Admin,
        false => Role::Read,
        true if OPERATE_ROLE_PATHS.contains(&&*route_path) => Role::Operate,
        true => Role::Admin,
    };
    if operator.role < needed {
        let refused = forbidden(&format!("this requires the role {needed:?}"));
        let what = format!("{} {route_path}", request.method());
        return operator.record(&what, request.uri().path(), None, Err(refused));
    }
    if publishes && publisher.take_due_audit(clock::now()) {
        operator.record("use the API for backends", publisher::PATH, None, Ok(()))?;
    }
    request.extensions_mut().insert(operator);
    Ok(())
}

/// Returns whether a request may change something.
pub(super) fn is_mutating(request: &Request) -> bool {
    !matches!(*request.method(), Method::GET | Method::HEAD)
}

/// Returns the token in a request's `Authorization` header, else in Atmosphere's header, else in its query. A token in
/// the query counts only for a request that changes nothing.
fn token_of(request: &Request, is_mutating: bool) -> Option<String> {
    if let Some(presented) = request.headers().get(header::AUTHORIZATION) {
        let (scheme, token) = presented.to_str().ok()?.split_once(' ')?;
        return scheme.eq_ignore_ascii_case("bearer").then(|| token.trim().to_owned());
    }
    if let Some(presented) = request.headers().get(ATMOSPHERE_TOKEN) {
        return presented.to_str().ok().map(str::to_owned);
    }
    let query = request.uri().query().filter(|_| !is_mutating)?;
    let mut pairs = form_urlencoded::parse(query.as_bytes());
    let is_token = |name: &str| name == "token" || name.eq_ignore_ascii_case(ATMOSPHERE_TOKEN);
    pairs.find(|(name, _)| is_token(name)).map(|(_, token)| token.into_owned())
}

/// Adds the headers that restrict what browsers do with an answer.
fn add_security_headers(headers: &mut HeaderMap) {
    let fixed = [
        (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_FRAME_OPTIONS, "DENY"),
    ];
    for (name, value) in fixed {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::token::Token;

    #[test]
    fn a_token_identifies_its_operator() {
        let tokens = [
            Token::new("eye".to_owned(), Role::Read, "one"),
            Token::new("hand".to_owned(), Role::Operate, "two"),
        ];
        assert_eq!(Token::find(&tokens, "one").unwrap().role, Some(Role::Read));
        assert_eq!(Token::find(&tokens, "two").unwrap().name, "hand");
        for wrong in ["", "on", "one ", "One", "three"] {
            assert!(Token::find(&tokens, wrong).is_none(), "{wrong:?}");
        }
    }
}
