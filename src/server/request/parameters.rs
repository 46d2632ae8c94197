//! Reads the parameters of a request, which are in its headers or its query, and refuses ambiguous
//! requests.
//!
//! A browser cannot set the headers of a WebSocket or of an `EventSource`, so any parameter may
//! also be in the query. A header takes precedence. Names are compared without case. Values are
//! percent-decoded, but a `+` stays a `+`, because clients do not escape the one in a
//! `Content-Type`.

use std::borrow::Cow;

use http::{
    HeaderMap, HeaderName, StatusCode, Uri, Version, header, request::Parts, uri::Authority,
};
use percent_encoding::percent_decode_str;
use smallvec::SmallVec;
use thiserror::Error;

/// The parameters of one request.
#[derive(Debug)]
pub(crate) struct Parameters<'a> {
    headers: &'a HeaderMap,
    /// The decoded names of the query, each with its encoded value. A request is asked for some twenty names.
    query: SmallVec<(Cow<'a, str>, &'a str), 10>,
}

impl<'a> Parameters<'a> {
    pub(crate) fn new(uri: &'a Uri, headers: &'a HeaderMap) -> Self {
        let pairs = uri.query().into_iter().flat_map(|query| query.split('&'));
        let pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
        Self { headers, query: pairs.map(|(name, value)| (decode(name), value)).collect() }
    }

    /// Returns the value of the first parameter with this name.
    ///
    /// Returns `None` if the value is longer than `limit_bytes` or contains anything except
    /// printable ASCII, because no valid value does.
    pub(crate) fn get(&self, name: &str, limit_bytes: usize) -> Option<Cow<'a, str>> {
        let value = self.raw(name)?;
        let printable = value.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        (printable && value.len() <= limit_bytes).then_some(value)
    }

    /// Returns true if there is a parameter with this name, whatever its value.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.raw(name).is_some()
    }

    /// Returns the value of the header `name`, or else the decoded value of the query parameter of that name. Ignores
    /// the case of the name, and does not limit the value's length.
    fn raw(&self, name: &str) -> Option<Cow<'a, str>> {
        // A request has few headers, and a lookup by text would parse and hash the name first.
        let mut headers = self.headers.iter();
        if let Some((_, value)) =
            headers.find(|(header, _)| header.as_str().eq_ignore_ascii_case(name))
        {
            return Some(String::from_utf8_lossy(value.as_bytes()));
        }
        let (_, value) = self.query.iter().find(|(found, _)| found.eq_ignore_ascii_case(name))?;
        Some(decode(value))
    }
}

/// Returns the items of a header that is a comma-separated list, without values that are not ASCII.
pub(in crate::server) fn list(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim).filter(|item| !item.is_empty())
}

fn decode(text: &str) -> Cow<'_, str> {
    if text.contains('%') { percent_decode_str(text).decode_utf8_lossy() } else { text.into() }
}

/// Refuses a request whose head can be read in two ways.
///
/// A proxy and the node behind it may read the same bytes differently. Then one of them takes a
/// part of a body for a separate request (request smuggling), or assumes another host. The HTTP
/// server refuses most ambiguous requests. This function refuses the rest.
///
/// # Errors
///
/// [`AmbiguousHead`] names what is ambiguous.
pub(crate) fn check_head(request: &Parts) -> Result<(), AmbiguousHead> {
    let headers = &request.headers;
    if headers.contains_key(header::TRANSFER_ENCODING) {
        let encoding = once(headers, header::TRANSFER_ENCODING).ok().flatten();
        if encoding.is_none_or(|encoding| !encoding.eq_ignore_ascii_case(b"chunked")) {
            return Err(AmbiguousHead::Coding);
        }
    }
    once(headers, header::ORIGIN)?;
    let host = once(headers, header::HOST)?;
    if host.is_none() && request.version == Version::HTTP_11 {
        return Err(AmbiguousHead::Host);
    }
    match (host, request.uri.authority().map(Authority::as_str)) {
        (Some(host), Some(asked)) if !host.eq_ignore_ascii_case(asked.as_bytes()) => {
            Err(AmbiguousHead::Host)
        }
        _ => Ok(()),
    }
}

/// Returns the value of a header that may occur only once.
fn once(headers: &HeaderMap, name: HeaderName) -> Result<Option<&[u8]>, AmbiguousHead> {
    let mut values = headers.get_all(name).iter();
    let value = values.next();
    match values.next() {
        Some(_) => Err(AmbiguousHead::Twice),
        None => Ok(value.map(|value| value.as_bytes())),
    }
}

/// A request can be read in more than one way. It had no effect, and its connection is closed. The
/// same request will fail again.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
pub(crate) enum AmbiguousHead {
    #[error("the only supported transfer coding is `chunked`")]
    Coding,
    #[error("a request must name exactly one host")]
    Host,
    #[error("the `Host` or `Origin` header occurs more than once")]
    Twice,
}

impl AmbiguousHead {
    /// Returns the status of the answer.
    pub(crate) fn status(self) -> StatusCode {
        match self {
            Self::Coding => StatusCode::NOT_IMPLEMENTED,
            Self::Host | Self::Twice => StatusCode::BAD_REQUEST,
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    #[test]
    fn a_header_takes_precedence_over_the_query() {
        let uri: Uri = "/chat?x-one=query&X-Two=a%2Fb+c&X-One=later&flag".parse().unwrap();
        let headers = HeaderMap::new();
        let query_only = Parameters::new(&uri, &headers);
        assert_eq!(query_only.get("X-One", 10).as_deref(), Some("query"));
        assert_eq!(query_only.get("X-TWO", 10).as_deref(), Some("a/b+c"));
        assert_eq!(query_only.get("X-TWO", 4), None);
        assert!(query_only.has("Flag") && !query_only.has("fla"));

        let mut headers = headers.clone();
        headers.insert("x-one", "header".parse().unwrap());
        assert_eq!(Parameters::new(&uri, &headers).get("X-One", 10).as_deref(), Some("header"));
    }

    #[test]
    fn an_unprintable_value_counts_as_missing() {
        let uri: Uri = "/?a=%00&b=%ff&c=%0d%0a&d=%C3%A9&%=%&&=&e=%".parse().unwrap();
        let headers = HeaderMap::new();
        let parameters = Parameters::new(&uri, &headers);
        for name in ["a", "b", "c", "d", "f"] {
            assert_eq!(parameters.get(name, 10), None, "{name}");
        }
        assert_eq!(parameters.get("e", 10).as_deref(), Some("%"));
    }

    fn checked(uri: &str, headers: &[(&str, &str)]) -> Result<(), AmbiguousHead> {
        let mut request = Request::post(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        check_head(&request.body(()).unwrap().into_parts().0)
    }

    #[test]
    fn an_ambiguous_request_is_refused() {
        let host = ("host", "node:1");
        let chunked = ("transfer-encoding", "Chunked");
        assert_eq!(checked("/chat", &[host, chunked]), Ok(()));
        assert_eq!(checked("http://NODE:1/chat", &[host]), Ok(()));
        let refused = |uri, headers: &[_]| checked(uri, headers).unwrap_err();
        let zipped = ("transfer-encoding", "gzip, chunked");
        assert_eq!(refused("/chat", &[host, zipped]), AmbiguousHead::Coding);
        assert_eq!(refused("/chat", &[host, chunked, chunked]), AmbiguousHead::Coding);
        assert_eq!(refused("/chat", &[]), AmbiguousHead::Host);
        assert_eq!(refused("http://other:1/chat", &[host]), AmbiguousHead::Host);
        assert_eq!(refused("/chat", &[host, host]), AmbiguousHead::Twice);
        let origin = ("origin", "http://node:1");
        assert_eq!(refused("/chat", &[host, origin, origin]), AmbiguousHead::Twice);
    }
}
