//! Answers the requests with which browsers ask what a page of another origin may send.

use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, header};

use crate::server::Body;

use crate::server::http::responses;

/// Answers an `OPTIONS` request, whether it is a preflight or not.
///
/// Only a page whose origin is allowed gets this far, so it may use all methods and headers that it
/// asks for. Tracing adds headers such as `traceparent` to every request, and an application has
/// headers and methods of its own. A page that may not connect is refused by its origin, with the
/// preflight and with the request itself.
pub(in crate::server) fn answer_preflight(request_headers: &HeaderMap) -> Response<Body> {
    let mut response = responses::options();
    let allowed = response.headers_mut();
    let Some(method) = request_headers.get(header::ACCESS_CONTROL_REQUEST_METHOD) else {
        return response;
    };
    for name in ASKED_BY {
        allowed.append(header::VARY, name);
    }
    allowed.insert(header::ACCESS_CONTROL_MAX_AGE, MAX_AGE_SECONDS);
    let usual = allowed.get(header::ACCESS_CONTROL_ALLOW_METHODS);
    let mut usual =
        usual.into_iter().flat_map(|methods| methods.as_bytes().split(|&byte| byte == b','));
    let is_usual = usual.any(|usual| usual.trim_ascii() == method.as_bytes());
    if !is_usual && Method::from_bytes(method.as_bytes()).is_ok() {
        allowed.append(header::ACCESS_CONTROL_ALLOW_METHODS, method.clone());
    }
    for names in request_headers.get_all(header::ACCESS_CONTROL_REQUEST_HEADERS) {
        if are_names(names) {
            allowed.append(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
        }
    }
    // Chromium sends this for a page of the internet that wants to talk to a node on a local
    // network.
    if request_headers.get(ASKS_PRIVATE_NETWORK).is_some_and(|asks| asks == "true") {
        allowed.insert(ALLOWS_PRIVATE_NETWORK, HeaderValue::from_static("true"));
    }
    response
}

/// Returns true if this is a list of valid header names.
fn are_names(value: &HeaderValue) -> bool {
    let names = value.as_bytes().split(|&byte| byte == b',');
    names.map(<[u8]>::trim_ascii).all(|name| HeaderName::from_bytes(name).is_ok())
}

const ASKED_BY: [HeaderValue; 3] = [
    HeaderValue::from_static("Access-Control-Request-Method"),
    HeaderValue::from_static("Access-Control-Request-Headers"),
    HeaderValue::from_static("Access-Control-Request-Private-Network"),
];

/// How long a browser may cache the answer. The origin is still checked with each request.
const MAX_AGE_SECONDS: HeaderValue = HeaderValue::from_static("600");

const ASKS_PRIVATE_NETWORK: &str = "access-control-request-private-network";
const ALLOWS_PRIVATE_NETWORK: HeaderName =
    HeaderName::from_static("access-control-allow-private-network");

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::request::{origin::Origin, preflight::answer_preflight};

    fn origin(origin: &str, host: &str) -> Origin {
        let mut headers = HeaderMap::new();
        headers.insert(header::ORIGIN, origin.parse().unwrap());
        headers.insert(header::HOST, host.parse().unwrap());
        Origin::read(&"/chat".parse().unwrap(), &headers)
    }

    #[test]
    fn an_origin_is_the_same_only_if_host_and_port_match() {
        assert_eq!(origin("http://localhost:8080", "localhost:8080"), Origin::Same);
        assert_eq!(origin("https://Example.com", "example.com"), Origin::Same);
        assert_eq!(origin("https://example.com", "example.com:443"), Origin::Same);
        assert_eq!(origin("http://[::1]:80", "[::1]"), Origin::Same);
        let foreign = [
            ("http://localhost:3000", "localhost:8080"),
            ("https://example.com", "example.com:80"),
            ("https://evil.example", "example.com"),
            ("https://example.com.evil.example", "example.com"),
            ("chrome-extension://example.com", "example.com"),
            ("null", "example.com"),
            ("", "example.com"),
            ("https://", "example.com"),
        ];
        for (page, host) in foreign {
            assert_eq!(origin(page, host), Origin::Foreign, "{page} {host}");
        }
    }

    #[test]
    fn a_missing_origin_is_unknown_and_the_uri_replaces_a_missing_host_header() {
        let uri = "http://example.com:8080/chat".parse().unwrap();
        let mut headers = HeaderMap::new();
        assert_eq!(Origin::read(&uri, &headers), Origin::Unknown);
        headers.insert(header::ORIGIN, "http://example.com:8080".parse().unwrap());
        assert_eq!(Origin::read(&uri, &headers), Origin::Same);
        assert_eq!(Origin::read(&"/chat".parse().unwrap(), &headers), Origin::Foreign);
    }

    /// Answers a preflight with the headers `asked`, and returns the values of the response header `name`.
    fn allowed(asked: &[(&'static str, &'static str)], name: &str) -> Vec<String> {
        let pair =
            |&(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value));
        let response = answer_preflight(&asked.iter().map(pair).collect());
        let values = response.headers().get_all(name).into_iter();
        values.map(|value| value.to_str().unwrap().to_owned()).collect()
    }

    #[test]
    fn a_preflight_gets_the_methods_and_headers_it_asks_for() {
        let asked = [
            ("access-control-request-method", "PURGE"),
            ("access-control-request-headers", "baggage, traceparent,x-mine"),
            ("access-control-request-private-network", "true"),
        ];
        let headers = allowed(&asked, "access-control-allow-headers");
        assert!(headers.contains(&"baggage, traceparent,x-mine".to_owned()), "{headers:?}");
        assert!(allowed(&asked, "access-control-allow-methods").contains(&"PURGE".to_owned()));
        let usual = [("access-control-request-method", "POST")];
        assert_eq!(allowed(&usual, "access-control-allow-methods").len(), 1);
        assert_eq!(allowed(&asked, "access-control-max-age"), ["600"]);
        assert_eq!(allowed(&asked, "access-control-allow-private-network"), ["true"]);
        assert_eq!(allowed(&asked[..1], "access-control-allow-private-network").len(), 0);
    }

    #[test]
    fn a_preflight_response_does_not_echo_invalid_header_names() {
        let method = ("access-control-request-method", "GET");
        for wrong in ["", "a b", "a,,b", "a=b"] {
            let wrong = ("access-control-request-headers", wrong);
            assert_eq!(allowed(&[method, wrong], "access-control-allow-headers").len(), 1);
        }
        assert_eq!(allowed(&[], "vary").len(), 0);
        assert_eq!(allowed(&[], "allow").len(), 1);
    }
}
