//! The request by which a client is connected, without its credentials and with a limited length.

use std::{net::SocketAddr, sync::Arc, time::SystemTime};

use http::{HeaderMap, Uri, header};

use super::credentials::is_credential_name;

/// The request by which a client is connected now. Cheap to clone.
///
/// The node that the client is connected to keeps it while the client is connected: at most 32 headers and
/// 4 KiB in all. Values longer than 256 bytes are cut.
///
/// Credentials are recognized by their names and not kept. A header is left out, and a parameter's value in
/// the query is `***`, if one of the whole words of its name means a credential: `Cookie`, `X-Auth-Token`,
/// `access_token`, `apiKey`, `JSESSIONID`. `author` and `keyword` are kept, and so is `language_code`, though
/// `code` alone is not. Also left out are `Sec-WebSocket-Protocol`, which browsers use for tokens, parameters
/// without a name, and the query of URLs in headers such as `Referer`. A credential under any other name is
/// kept.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ClientRequest(Arc<Redacted>);

#[derive(Debug, Eq, PartialEq)]
struct Redacted {
    since: SystemTime,
    address: Option<SocketAddr>,
    /// The query, and then the name and the value of each header. A line feed, which none of them can
    /// contain, stands before each name and each value. All are in one string to save memory, as there is one
    /// for each client.
    text: Box<str>,
}

/// The most headers that are kept.
const MAX_HEADERS: usize = 32;

/// The most bytes that are kept of a value, and of a name.
const MAX_VALUE_BYTES: usize = 256;

/// The most bytes that are kept in all.
const MAX_BYTES: usize = 4 << 10;

/// How many bytes are enough for the request of a browser.
const USUAL_BYTES: usize = 1 << 10;

/// Words in the names of headers whose values are URLs.
const URLS: [&str; 3] = ["referer", "uri", "url"];

/// The replacement for a value that is not kept.
const HIDDEN: &str = "***";

impl ClientRequest {
    /// Creates a redacted copy of a request that a client at `address` made at `since`.
    ///
    /// The copy is one text: the query, and then each header's name and value, each after a line feed (hence `+ 2`).
    /// Headers with credentials are left out, and so are those that do not fit.
    pub(crate) fn new(
        uri: &Uri,
        headers: &HeaderMap,
        address: Option<SocketAddr>,
        since: SystemTime,
    ) -> Self {
        let mut text = String::with_capacity(USUAL_BYTES);
        if let Some(query) = uri.query() {
            text.push_str(truncate(&redact_query(query)));
        }
        // The user agent is needed most, so it comes first and always has room.
        let agent = headers.get(header::USER_AGENT).map(|agent| (&header::USER_AGENT, agent));
        let others = headers.iter().filter(|(name, _)| *name != header::USER_AGENT);
        let kept =
            agent.into_iter().chain(others).filter(|(name, _)| !is_credential_name(name.as_str()));
        for (name, value) in kept.take(MAX_HEADERS) {
            let value = String::from_utf8_lossy(value.as_bytes());
            let (name, value) =
                (truncate(name.as_str()), truncate(without_query(name.as_str(), &value)));
            if text.len() + name.len() + value.len() + 2 <= MAX_BYTES {
                text.extend(["\n", name, "\n", value]);
            }
        }
        // A copy, because shrinking the buffer would leave a hole in the heap for each client.
        Self(Arc::new(Redacted { since, address, text: text.as_str().into() }))
    }

    /// Returns when the client sent the request. For a client that polls, it is the first poll.
    pub fn since(&self) -> SystemTime {
        self.0.since
    }

    /// Returns the address of the client, or of the proxy in front of it. It is `None` if the node is mounted
    /// in the application's own server.
    pub fn address(&self) -> Option<SocketAddr> {
        self.0.address
    }

    /// Returns the part of the client's URL after the `?`. Secret values, and parameters without a name, are
    /// replaced by `***`.
    pub fn query(&self) -> &str {
        self.0.text.split('\n').next().unwrap_or_default()
    }

    /// Returns the headers that are kept, the user agent first.
    pub fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        let mut pieces = self.0.text.split('\n').skip(1);
        std::iter::from_fn(move || Some((pieces.next()?, pieces.next()?)))
    }

    /// Returns the first header with this name, if it is kept. Case does not matter.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers().find(|(kept, _)| kept.eq_ignore_ascii_case(name)).map(|(_, value)| value)
    }

    /// Returns the client's `User-Agent` header.
    pub fn user_agent(&self) -> Option<&str> {
        self.header(header::USER_AGENT.as_str())
    }
}

/// Replaces the secret values of a query.
fn redact_query(query: &str) -> String {
    let pairs = query.split('&').map(|pair| match pair.split_once('=') {
        Some((name, _)) if is_credential_name(name) => format!("{name}={HIDDEN}"),
        Some(_) => pair.to_owned(),
        // A parameter without a name may be a secret.
        None if pair.is_empty() => String::new(),
        None => HIDDEN.to_owned(),
    });
    pairs.collect::<Vec<_>>().join("&").replace('\n', " ")
}

/// Returns a header's value, without the query if it is a URL.
fn without_query<'a>(name: &str, value: &'a str) -> &'a str {
    if URLS.iter().any(|url| name.contains(url)) {
        value.split(['?', '#']).next().unwrap_or_default()
    } else {
        value
    }
}

/// Truncates a text to at most `MAX_VALUE_BYTES`.
fn truncate(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_VALUE_BYTES)]
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;

    fn request(uri: &str, headers: &[(&str, &str)]) -> ClientRequest {
        let headers = headers.iter().map(|(name, value)| {
            let name: HeaderName = name.parse().unwrap();
            (name, HeaderValue::from_str(value).unwrap())
        });
        let headers: HeaderMap = headers.collect();
        ClientRequest::new(&uri.parse().unwrap(), &headers, None, SystemTime::UNIX_EPOCH)
    }

    #[test]
    fn credentials_are_not_kept() {
        let headers = [
            ("authorization", "Bearer x-x"),
            ("cookie", "a=x-x"),
            ("x-api-key", "x-x"),
            ("x-atmosphere-tracking-id", "x-x"),
            ("sec-websocket-key", "x-x"),
            ("proxy-authorization", "x-x"),
            ("x-forwarded-for", "192.0.2.7"),
            ("user-agent", "test/1"),
            ("sec-websocket-protocol", "bearer, x-x"),
            ("referer", "https://a.example/b?ticket=x-x"),
            ("x-forwarded-uri", "/chat?x-x"),
            ("sec-ch-ua-mobile", "?0"),
        ];
        let query = "/chat?a=1&Token=x-x&X-Atmosphere-tracking-id=x-x&pass%77ord=x-x&x-x";
        let request = request(query, &headers);
        assert!(!format!("{request:?}").contains("x-x"), "{request:?}");
        let kept: Vec<_> = request.headers().collect();
        let shown = [
            ("user-agent", "test/1"),
            ("x-forwarded-for", "192.0.2.7"),
            ("referer", "https://a.example/b"),
            ("x-forwarded-uri", "/chat"),
            ("sec-ch-ua-mobile", "?0"),
        ];
        assert_eq!(kept, shown);
        let shown = "a=1&Token=***&X-Atmosphere-tracking-id=***&pass%77ord=***&***";
        assert_eq!((request.query(), request.user_agent()), (shown, Some("test/1")));
        assert_eq!(request.header("X-Forwarded-For"), Some("192.0.2.7"));
        assert_eq!(request.header("cookie"), None);
    }

    #[test]
    fn parameters_that_grant_access_are_hidden() {
        for name in ["ticket", "code", "otp", "PIN", "access_key", "sessionid", "id-token"] {
            let request = request(&format!("/?{name}=x-x"), &[]);
            assert_eq!(request.query(), format!("{name}=***"));
        }
        let plain = "X-Atmosphere-Transport=websocket&X-Heartbeat-Server=60000&room=1&&n=";
        assert_eq!(request(&format!("/?{plain}"), &[]).query(), plain);
    }

    #[test]
    fn names_that_only_contain_a_word_for_a_credential_are_kept() {
        let query = "author=Ada&language_code=en&keyword=a&shipping=fast&filter%5Bauthor%5D=Ada";
        let request = request(&format!("/?{query}"), &[("x-author", "Ada"), ("x-design", "new")]);
        assert_eq!(request.query(), query);
        assert_eq!(
            request.headers().collect::<Vec<_>>(),
            [("x-author", "Ada"), ("x-design", "new")]
        );
    }

    #[test]
    fn a_request_is_kept_up_to_its_limits() {
        let long = "\u{e9}".repeat(400);
        let mut headers = HeaderMap::new();
        for at in 0..200 {
            let name: HeaderName = format!("x-{at}").parse().unwrap();
            headers.insert(name, HeaderValue::from_bytes(long.as_bytes()).unwrap());
        }
        headers.insert("user-agent", HeaderValue::from_static("last"));
        let uri: Uri = format!("/?q={}", "q".repeat(5_000)).parse().unwrap();
        let request = ClientRequest::new(&uri, &headers, None, SystemTime::UNIX_EPOCH);
        assert_eq!((request.query().len(), request.user_agent()), (MAX_VALUE_BYTES, Some("last")));
        assert!(request.0.text.len() <= MAX_BYTES);
        assert!(request.headers().count() > 10, "{}", request.headers().count());
        assert!(request.headers().all(|(_, value)| value.len() <= MAX_VALUE_BYTES));
    }

    #[test]
    fn a_header_with_a_tab_or_invalid_utf8_stays_one_value() {
        let mut headers = HeaderMap::new();
        headers.insert("x-a", HeaderValue::from_bytes(b"one\xff\ttwo").unwrap());
        let uri: Uri = "/?a=1".parse().unwrap();
        let request = ClientRequest::new(&uri, &headers, None, SystemTime::UNIX_EPOCH);
        assert_eq!(request.headers().collect::<Vec<_>>(), [("x-a", "one\u{fffd}\ttwo")]);
    }
}
