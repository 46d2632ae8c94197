//! Builds the responses of a node, except the bodies of streams and long polls.
//!
//! No response may be cached, or held back by a proxy. An error carries its reason twice: in the
//! header `X-Atmosphere-error`, as Atmosphere does, and as the text of the body, for people.
//!
//! # Other origins
//!
//! A page may talk to the node that it came from, and to others only if the application allows its
//! origin. Only then does the response carry `Access-Control-Allow-Origin`. A page of the same host
//! and port ([`Origin::Same`]) gets the header too. It needs the header if a proxy in front of the
//! node changes the scheme, because the browser then sees two origins.

use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Version, header,
};
use http_body::Body as _;

use super::LongRunning;
use crate::{
    base::{logging::debug, without_data},
    hub::{Denial, RefusalCause, connection::Transport},
    id::SessionId,
    message::refusal::code,
    proto::{Close, CloseCode},
    server::{
        Body, Negotiation, NegotiationError, Origin,
        request::parameters::{AmbiguousHead, list},
    },
};

/// Returns a success without content.
pub(crate) fn done() -> Response<Body> {
    answer(StatusCode::OK, Body::default())
}

/// Returns a success with a body of the given type.
pub(crate) fn text(kind: HeaderValue, body: Body) -> Response<Body> {
    let mut response = answer(StatusCode::OK, body);
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    response
}

/// Returns a success whose body is written as messages come.
pub(crate) fn long_running(kind: HeaderValue, body: Body) -> Response<Body> {
    let mut response = text(kind, body);
    // A proxy that compresses would hold the messages back.
    let untouched = HeaderValue::from_static("no-store, no-cache, must-revalidate, no-transform");
    response.headers_mut().insert(header::CACHE_CONTROL, untouched);
    response.extensions_mut().insert(LongRunning);
    response
}

/// Returns the empty 204 response for a client that has no new messages.
pub(crate) fn nothing_new() -> Response<Body> {
    answer(StatusCode::NO_CONTENT, Body::default())
}

/// Returns an empty response to a poll that cannot be parked, because too many are parked already.
pub(crate) fn nothing_yet() -> Response<Body> {
    let mut response = nothing_new();
    response.headers_mut().insert(header::RETRY_AFTER, RETRY_AFTER_SECONDS);
    response
}

/// Returns a temporary redirect.
pub(crate) fn redirect(location: HeaderValue) -> Response<Body> {
    let mut response = answer(StatusCode::TEMPORARY_REDIRECT, Body::default());
    response.headers_mut().insert(header::LOCATION, location);
    response
}

/// Returns an error with a sentence that explains it.
pub(crate) fn error(status: StatusCode, sentence: &str) -> Response<Body> {
    debug!(%status, sentence = &*without_data(sentence), "request refused");
    let body = format!("{sentence}\n");
    let mut response = answer(status, Body::from(Bytes::from(body)));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, TEXT_PLAIN);
    // A header holds one line of visible characters; the body has the sentence in any case.
    if let Ok(sentence) = HeaderValue::from_bytes(sentence.as_bytes()) {
        headers.insert(ERROR, sentence);
    }
    mark_as_own(response)
}

/// Adds the header by which a client distinguishes the node's refusal from a proxy's, and the code of its status.
fn mark_as_own(mut response: Response<Body>) -> Response<Body> {
    let reason = response.status().canonical_reason().unwrap_or("Refused");
    response.headers_mut().entry(ERROR).or_insert(HeaderValue::from_static(reason));
    let code = match response.status() {
        StatusCode::UNAUTHORIZED => code::UNAUTHORIZED,
        StatusCode::FORBIDDEN => code::FORBIDDEN,
        StatusCode::NOT_FOUND => code::NOT_FOUND,
        StatusCode::PAYLOAD_TOO_LARGE => code::TOO_LARGE,
        StatusCode::INTERNAL_SERVER_ERROR => code::INTERNAL,
        StatusCode::REQUEST_TIMEOUT
        | StatusCode::TOO_MANY_REQUESTS
        | StatusCode::SERVICE_UNAVAILABLE => code::UNAVAILABLE,
        _ => code::REFUSED,
    };
    response.headers_mut().entry(CODE).or_insert(HeaderValue::from_static(code));
    response
}

/// Returns the error for a request that is refused, or whose session has ended. A refusal with a code is JSON.
pub(in crate::server) fn ended(close: Close) -> Response<Body> {
    let mut response = plain_close_error(close.code, &close.reason);
    if let Some(refusal) = close.coded() {
        *response.body_mut() = Body::from(Bytes::from(refusal.to_json().to_string()));
        response.headers_mut().insert(header::CONTENT_TYPE, JSON);
        if let Ok(code) = HeaderValue::from_str(refusal.code_or_general()) {
            response.headers_mut().insert(CODE, code);
        }
    }
    response
}

/// Returns a plain-text error with the HTTP status that corresponds to a close code.
fn plain_close_error(code: CloseCode, reason: &str) -> Response<Body> {
    let status = match code {
        CloseCode::TryAgainLater => return unavailable(reason, RETRY_AFTER_SECONDS),
        CloseCode::Forbidden => StatusCode::FORBIDDEN,
        CloseCode::GoingAway | CloseCode::SlowConsumer => StatusCode::SERVICE_UNAVAILABLE,
        CloseCode::Normal => StatusCode::GONE,
        CloseCode::NotText | CloseCode::Policy | CloseCode::Protocol => StatusCode::BAD_REQUEST,
        CloseCode::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        CloseCode::Superseded => StatusCode::CONFLICT,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    };
    error(status, reason)
}

/// Returns the response for a client that an `App`'s sign-in has refused: 401, unless the refusal is temporary. The
/// refusal is also stored as an extension, for transports that send no HTTP response.
#[cfg(feature = "live")]
pub(crate) fn refused_sign_in(refusal: crate::message::Refusal) -> Response<Bytes> {
    let mut response = ended(refusal.clone().into()).map(|_| refusal.to_json().to_string().into());
    if !refusal.is_temporary() {
        *response.status_mut() = StatusCode::UNAUTHORIZED;
    }
    response.extensions_mut().insert(refusal);
    response
}

/// Returns the error for a path without a handler.
pub(crate) fn not_found() -> Response<Body> {
    error(StatusCode::NOT_FOUND, "Not Found")
}

/// Returns the error for a method that the path does not support.
pub(crate) fn method_not_allowed() -> Response<Body> {
    let mut response =
        error(StatusCode::METHOD_NOT_ALLOWED, "this path takes GET, POST and OPTIONS only");
    response.headers_mut().insert(header::ALLOW, METHODS);
    response
}

/// Returns the error for a client that names WebSocket as its transport but does not request an
/// upgrade.
pub(crate) fn not_a_websocket() -> Response<Body> {
    error(StatusCode::NOT_IMPLEMENTED, "Websocket protocol not supported")
}

/// Returns the error for a transport that is switched off. Clients try their next one after this status.
pub(crate) fn switched_off(transport: Transport) -> Response<Body> {
    let sentence = match transport {
        Transport::Jsonp => "JSONP is not enabled on this node: see Builder::jsonp".to_owned(),
        _ => format!("{} is switched off on this node: see Builder::transport", transport.name()),
    };
    error(StatusCode::NOT_IMPLEMENTED, &sentence)
}

/// Returns the error for a page whose origin is not allowed.
pub(crate) fn foreign_origin() -> Response<Body> {
    error(StatusCode::FORBIDDEN, "pages of other origins may not connect to this node")
}

/// Returns the error for a host that this node does not serve.
pub(crate) fn unknown_host(host: &str) -> Response<Body> {
    let sentence = format!("this node does not serve the host {host:?}: see Builder::allow_host");
    error(StatusCode::FORBIDDEN, &sentence)
}

/// Returns the error for a client that expects another cluster at this address.
pub(crate) fn other_cluster() -> Response<Body> {
    let sentence = "this node belongs to another cluster than the one that has named its address";
    error(StatusCode::MISDIRECTED_REQUEST, sentence)
}

/// Returns the error that sends a client to another node, because this one accepts no clients any
/// more.
pub(crate) fn elsewhere(why: &str) -> Response<Body> {
    unavailable(why, HeaderValue::from_static("1"))
}

/// Returns the error for a new session when the limit of sessions is reached.
#[cfg(any(test, feature = "socketio"))]
pub(crate) fn no_room() -> Response<Body> {
    let sentence = "the limit of sessions is reached; try again later";
    unavailable(sentence, RETRY_AFTER_SECONDS)
}

/// Returns an event stream that ends at once, in place of a temporary error. An `EventSource` gives
/// up for good when it gets any status other than 200. After this response it reconnects to the
/// same URL.
pub(crate) fn event_stream_retry<B>(refused: &Response<B>) -> Response<Body> {
    let text = |name| refused.headers().get(name).and_then(|value| value.to_str().ok());
    let seconds = text(header::RETRY_AFTER).and_then(|text| text.parse().ok()).unwrap_or(1_u32);
    let why = text(ERROR).unwrap_or_default();
    let body = format!(":{why}\r\nretry:{}\r\n\r\n", u64::from(seconds) * 1000);
    self::text(EVENTS, Body::from(Bytes::from(body)))
}

/// Returns the error for a connection beyond the limit. It is the last response on that connection.
pub(crate) fn too_many_connections<B>(request: &Request<B>) -> Response<Body> {
    let sentence =
        "this node has reached its limit of connections; try another node, or try again later";
    let mut response = unavailable(sentence, RETRY_AFTER_SECONDS);
    if is_event_source(request) {
        response = event_stream_retry(&response);
        // Without these CORS headers, a browser never retries a cross-origin event stream. They
        // reveal nothing.
        if let Some(origin) = request.headers().get(header::ORIGIN) {
            let headers = response.headers_mut();
            headers.append(header::VARY, HeaderValue::from_static("Origin"));
            grant_access(headers, origin);
        }
    }
    if request.version() < Version::HTTP_2 {
        end_connection(&mut response);
    }
    response
}

/// Returns the error for a post that names an unknown session.
pub(crate) fn no_session() -> Response<Body> {
    error(StatusCode::GONE, "unknown session; connect again to begin a new one")
}

/// Returns the error for a post that cannot be accepted now, or whose result is unknown.
pub(crate) fn post_again() -> Response<Body> {
    let sentence = "not everything is known to be stored; it is safe to post it again";
    unavailable(sentence, HeaderValue::from_static("1"))
}

/// Returns the response to a post that another node must take. It closes its connection, because a balancer may
/// choose a node only once for each connection.
pub(crate) fn post_elsewhere() -> Response<Body> {
    let sentence = "this node cannot reach the client's connection; it is safe to post again";
    let mut response = unavailable(sentence, HeaderValue::from_static("1"));
    response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    response
}

/// Returns the error for a poll whose client has not received the last answer of its series.
pub(crate) fn series_out_of_sync() -> Response<Body> {
    error(StatusCode::CONFLICT, "an answer of this series was lost; begin a new series")
}

/// Returns the methods and headers that a path supports, without asking its handler.
pub(crate) fn options() -> Response<Body> {
    let mut response = done();
    let headers = response.headers_mut();
    headers.insert(header::ALLOW, METHODS);
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, METHODS);
    headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, ALLOWED_HEADERS);
    headers.insert(header::ACCESS_CONTROL_MAX_AGE, HeaderValue::from_static("-1"));
    response
}

/// Returns the upgrade to a WebSocket, after which the connection carries frames.
pub(crate) fn switching_protocols(accept: &str) -> Response<Body> {
    let mut response = Response::new(Body::default());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
    let accept = HeaderValue::from_str(accept).expect("an accept key is base64");
    headers.insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    response
}

/// Adds the headers that let a page read `response` and send credentials such as cookies, if the
/// page's origin is allowed.
pub(crate) fn allow_origin<B, T>(
    response: &mut Response<B>,
    request: &Request<T>,
    listed: &[String],
) {
    let Some(origin) = request.headers().get(header::ORIGIN) else { return };
    let headers = response.headers_mut();
    headers.append(header::VARY, HeaderValue::from_static("Origin"));
    if Origin::read(request.uri(), request.headers()) == Origin::Same
        || is_listed(request.headers(), listed)
        || crate::server::request::local::PageOfPeer::is_in(request.extensions())
    {
        grant_access(headers, origin);
    } else if allows_all(listed) {
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
        headers.remove(header::ACCESS_CONTROL_ALLOW_CREDENTIALS);
    } else {
        return;
    }
    headers.append(header::ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED_HEADERS);
}

/// Returns true if the application lets pages of all origins connect, without their cookies.
pub(crate) fn allows_all(origins: &[String]) -> bool {
    origins.iter().any(|origin| origin == "*")
}

/// Returns true if a request comes from a page of one of these origins, which the application has
/// allowed.
pub(crate) fn is_listed(headers: &HeaderMap, origins: &[String]) -> bool {
    let origin = headers.get(header::ORIGIN);
    origin.is_some_and(|origin| origins.iter().any(|allowed| is_named(origin.as_bytes(), allowed)))
}

/// Returns true if `allowed` is this origin, or a pattern that matches it.
fn is_named(origin: &[u8], allowed: &str) -> bool {
    let both = crate::server::AllowedOrigin::parse(allowed).zip(str::from_utf8(origin).ok());
    origin == allowed.as_bytes() || both.is_some_and(|(allowed, origin)| allowed.allows(origin))
}

/// Adds the id of the client's session.
pub(crate) fn set_session_header<B>(response: &mut Response<B>, session: SessionId) {
    let id = HeaderValue::from_str(&session.to_string()).expect("an id is ASCII");
    response.headers_mut().insert(TRACKING_ID, id);
}

/// Adds the position that the client has reached with this response, which it can send with its
/// next request.
pub(crate) fn set_position_header<B>(response: &mut Response<B>, token: &str) {
    let tag = HeaderValue::from_str(&format!("\"{token}\"")).expect("a token is ASCII");
    response.headers_mut().insert(header::ETAG, tag);
}

/// Returns true if a request comes from a browser's `EventSource`, or looks like it. A client that
/// speaks postman does not count, because it reads the status.
pub(crate) fn is_event_source<B>(request: &Request<B>) -> bool {
    let negotiation = Negotiation::read(request.uri(), request.headers());
    request.method() == Method::GET
        && negotiation.is_ok_and(|negotiation| {
            negotiation.uses(Transport::EventStream) && !negotiation.postman
        })
}

/// Returns the `ETag` of a file, which differs for each version of its text.
pub(crate) fn entity_tag(text: &str) -> HeaderValue {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    let hex: String = digest.as_ref()[..8].iter().map(|byte| format!("{byte:02x}")).collect();
    HeaderValue::try_from(format!("\"{hex}\"")).expect("hexadecimal is ASCII")
}

/// Returns true if a client has the version of a response with this `tag`, which is letters and
/// digits in quotes.
///
/// `If-None-Match` is `*`, or a list of tags that are compared weakly (RFC 9110, 13.1.2). A proxy
/// that compresses a response appends to its tag, within the quotes or behind them: `-gzip` as
/// Apache does, `--gzip`, `-br`. Such a tag still names this version.
pub(crate) fn is_known(headers: &HeaderMap, tag: &HeaderValue) -> bool {
    let tag = tag.to_str().unwrap_or_default().trim_end_matches('"');
    let matches_tag = |client_tag: &str| {
        let appended = client_tag.strip_prefix("W/").unwrap_or(client_tag).strip_prefix(tag);
        appended.is_some_and(|rest| !rest.starts_with(|first: char| first.is_ascii_alphanumeric()))
    };
    list(headers, header::IF_NONE_MATCH)
        .any(|client_tag| client_tag == "*" || matches_tag(client_tag))
}

/// Returns the response to `HEAD`, given the response to `GET`.
pub(crate) fn without_body(response: Response<Body>) -> Response<Body> {
    let (mut parts, body) = response.into_parts();
    if let Some(length @ 1..) = body.size_hint().exact() {
        parts.headers.entry(header::CONTENT_LENGTH).or_insert(length.into());
    }
    Response::from_parts(parts, Body::default())
}

/// Makes a response the last on its HTTP/1 connection, so that a client or proxy opens another one
/// for the next request.
pub(crate) fn end_connection<B>(response: &mut Response<B>) {
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
    }
}

/// Adds the application's headers to a response, except those that the node sets itself. Only
/// `Set-Cookie` is appended to the node's own values.
pub(crate) fn add<B>(response: &mut Response<B>, app_headers: &HeaderMap) {
    let headers = response.headers_mut();
    for name in app_headers.keys().filter(|name| !FRAMING.contains(name)) {
        if *name == header::SET_COOKIE || !headers.contains_key(name) {
            for value in app_headers.get_all(name) {
                headers.append(name, value.clone());
            }
        }
    }
}

/// The headers that say where a response ends, and what becomes of its connection.
const FRAMING: [HeaderName; 4] =
    [header::CONNECTION, header::CONTENT_LENGTH, header::TRANSFER_ENCODING, header::UPGRADE];

/// Adds the headers that every response has, including streams.
pub(crate) fn common(headers: &mut HeaderMap) {
    headers.insert(
        header::CACHE_CONTROL,
        HeaderValue::from_static("no-store, no-cache, must-revalidate"),
    );
    headers.insert(header::EXPIRES, HeaderValue::from_static("-1"));
    headers.insert(header::PRAGMA, HeaderValue::from_static("no-cache"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // Without this header, nginx buffers the response instead of streaming it.
    headers.insert(ACCEL_BUFFERING, HeaderValue::from_static("no"));
}

impl From<Denial> for Response<Body> {
    fn from(mut denial: Denial) -> Self {
        if let Some(response) = denial.take_response() {
            return mark_as_own(response.map(Body::from));
        }
        let mut response = ended(denial.close().clone());
        if denial.cause() == RefusalCause::Expired {
            *response.status_mut() = StatusCode::UNAUTHORIZED;
            response.headers_mut().insert(CODE, HeaderValue::from_static(code::UNAUTHORIZED));
        } else if denial.cause().is_rate() {
            *response.status_mut() = StatusCode::TOO_MANY_REQUESTS;
        }
        if let Some(wait) = denial.retry_after() {
            let seconds = wait.as_millis().div_ceil(1_000) as u64;
            response.headers_mut().insert(header::RETRY_AFTER, seconds.into());
        }
        response
    }
}

impl From<NegotiationError> for Response<Body> {
    fn from(refused: NegotiationError) -> Self {
        if refused == NegotiationError::Over {
            return nothing_new(); // An `EventSource` does not reconnect after this.
        }
        error(refused.status(), &refused.to_string())
    }
}

impl From<AmbiguousHead> for Response<Body> {
    fn from(refused: AmbiguousHead) -> Self {
        let mut response = error(refused.status(), &refused.to_string());
        // Close the connection: after an ambiguous request, the start of the next one is unknown.
        end_connection(&mut response);
        response
    }
}

fn grant_access(headers: &mut HeaderMap, origin: &HeaderValue) {
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    headers.insert(header::ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
}

fn unavailable(sentence: &str, retry_after: HeaderValue) -> Response<Body> {
    let mut response = error(StatusCode::SERVICE_UNAVAILABLE, sentence);
    response.headers_mut().insert(header::RETRY_AFTER, retry_after);
    response
}

fn answer(status: StatusCode, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    common(response.headers_mut());
    response
}

/// How long a client should wait if a limit was reached. By then, some sessions will have ended and
/// some handlers returned.
pub(in crate::server) const RETRY_AFTER_SECONDS: HeaderValue = HeaderValue::from_static("5");

pub(crate) const TRACKING_ID: HeaderName = HeaderName::from_static("x-atmosphere-tracking-id");

const ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");
pub(in crate::server) const CODE: HeaderName = HeaderName::from_static("x-exosphere-code");
const ERROR: HeaderName = HeaderName::from_static("x-atmosphere-error");
const METHODS: HeaderValue = HeaderValue::from_static("OPTIONS, GET, POST, PUT, PATCH, DELETE");
pub(crate) const EVENTS: HeaderValue = HeaderValue::from_static("text/event-stream;charset=utf-8");
pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json");
pub(crate) const SCRIPT: HeaderValue =
    HeaderValue::from_static("application/javascript;charset=utf-8");
pub(crate) const TEXT_PLAIN: HeaderValue = HeaderValue::from_static("text/plain;charset=utf-8");
const EXPOSED_HEADERS: HeaderValue = HeaderValue::from_static(
    "X-Atmosphere-tracking-id, X-Atmosphere-error, X-Atmosphere-Auth-Refresh, ETag, Retry-After, \
     X-Exosphere-Code",
);
const ALLOWED_HEADERS: HeaderValue = HeaderValue::from_static(
    "Origin, Content-Type, Authorization, AuthToken, X-Requested-With, Last-Event-ID, If-None-Match, \
     X-Atmosphere-Framework, X-Atmosphere-tracking-id, X-Atmosphere-Transport, \
     X-Atmosphere-TrackMessageSize, X-atmo-protocol, X-Heartbeat-Server, X-Exosphere-Position, \
     X-Exosphere-Postman, X-Exosphere-Series",
);

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[test]
    fn the_header_of_an_error_may_have_any_letters() {
        let response = error(StatusCode::FORBIDDEN, "ferm\u{e9}");
        assert_eq!(response.headers()[ERROR].as_bytes(), "ferm\u{e9}".as_bytes());
    }

    #[tokio::test]
    async fn an_error_has_its_reason_in_the_header_and_the_body() {
        let response = Response::from(NegotiationError::Version);
        assert_eq!(response.status(), StatusCode::NOT_IMPLEMENTED);
        assert_eq!(response.headers()[ERROR], "Atmosphere Protocol version not supported.");
        let body = response.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(body, "Atmosphere Protocol version not supported.\n");
    }

    #[test]
    fn a_wildcard_in_an_origin_matches_only_the_port() {
        let is_allowed = |origin: &str| is_named(origin.as_bytes(), "http://localhost:*");
        assert!(is_allowed("http://localhost:5173") && is_allowed("http://localhost"));
        for other in [
            "http://localhost.example",
            "http://localhost:1@a.example",
            "https://localhost:1",
            "null",
        ] {
            assert!(!is_allowed(other), "{other}");
        }
        assert!(!is_named(b"http://a.example", "http:*") && !is_named(b"http://a.example", "*"));
    }

    #[test]
    fn no_response_is_cached_or_buffered() {
        for response in [done(), options(), not_found(), method_not_allowed()] {
            let headers = response.headers();
            assert_eq!(headers[header::CACHE_CONTROL], "no-store, no-cache, must-revalidate");
            assert_eq!(headers[ACCEL_BUFFERING], "no");
        }
    }

    #[test]
    fn only_a_page_of_an_allowed_origin_may_read_a_response() {
        let ask = |origin: &str| {
            let request = Request::builder().header("host", "localhost:8080");
            let request = request.header("origin", origin).body(()).unwrap();
            let mut response = done();
            allow_origin(&mut response, &request, &["http://listed.example".to_owned()]);
            response.headers().get(header::ACCESS_CONTROL_ALLOW_ORIGIN).cloned()
        };
        assert_eq!(ask("http://localhost:8080").unwrap(), "http://localhost:8080");
        assert_eq!(ask("http://localhost:3000"), None);
        assert_eq!(ask("http://listed.example").unwrap(), "http://listed.example");
        assert_eq!(ask("http://listed.example.evil"), None);
        assert_eq!(ask("null"), None);
    }

    #[test]
    fn an_etag_is_recognized_after_a_proxy_changed_it() {
        let tag = HeaderValue::from_static("\"12ab\"");
        let is_known = |known: &'static str| {
            let known = [(header::IF_NONE_MATCH, HeaderValue::from_static(known))];
            super::is_known(&HeaderMap::from_iter(known), &tag)
        };
        for known in [
            "\"12ab\"",
            "W/\"12ab\"",
            "*",
            "\"other\", W/\"12ab\"",
            "\"12ab-gzip\"",
            "\"12ab--gzip\"",
            "W/\"12ab-br\"",
            "\"12ab;zstd\"",
            "\"12ab\"-gzip",
            "\"a,b\",\"12ab\"",
        ] {
            assert!(is_known(known), "{known}");
        }
        for other in ["", "12ab", "\"12abc\"", "\"12a\"", "\"-12ab\"", "\"*\"", "W/", "\"\""] {
            assert!(!is_known(other), "{other}");
        }
        assert!(!super::is_known(&HeaderMap::new(), &tag));
        let lists = ["\"other\"", "\"12ab\""].map(HeaderValue::from_static);
        let lists = lists.map(|list| (header::IF_NONE_MATCH, list));
        let mut headers = HeaderMap::new();
        for (name, list) in lists {
            headers.append(name, list);
        }
        assert!(super::is_known(&headers, &tag), "the tag is in the second header");
    }

    #[tokio::test]
    async fn a_refused_event_source_gets_a_200_with_a_retry_delay() {
        for (refused, expected) in [
            (no_room(), ":the limit of sessions is reached; try again later\r\nretry:5000"),
            (elsewhere("go to http://b"), ":go to http://b\r\nretry:1000"),
            (
                error(StatusCode::INTERNAL_SERVER_ERROR, "a\nb"),
                ":Internal Server Error\r\nretry:1000",
            ),
        ] {
            let later = event_stream_retry(&refused);
            assert_eq!(
                (later.status(), &later.headers()[header::CONTENT_TYPE]),
                (StatusCode::OK, &EVENTS)
            );
            let body = later.into_body().collect().await.unwrap().to_bytes();
            assert_eq!(body, format!("{expected}\r\n\r\n"));
        }
    }

    #[test]
    fn a_reason_with_a_line_end_is_left_out_of_the_header() {
        let response = error(StatusCode::BAD_REQUEST, "a\r\nb: c");
        assert_eq!(response.headers()[ERROR], "Bad Request");
    }
}
