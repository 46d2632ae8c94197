//! Opens connections to nodes, over TCP or TLS, and makes requests with the headers that the application adds.

pub(super) mod credentials;

use std::{
    fmt, io,
    net::{IpAddr, SocketAddr},
    panic::AssertUnwindSafe,
    path::{Path, PathBuf},
    sync::{Arc, LazyLock, OnceLock},
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt};
use http_body_util::Full;
use percent_encoding::percent_decode_str;
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};
use tokio_rustls::TlsConnector;
use tokio_tungstenite::{
    WebSocketStream, client_async_with_config,
    tungstenite::{
        self,
        client::IntoClientRequest,
        handshake::client::Request,
        http::{
            self, HeaderMap, HeaderName, HeaderValue, Method, StatusCode, Uri,
            header::{AUTHORIZATION, CONTENT_LENGTH, HOST},
        },
        protocol::WebSocketConfig,
    },
};

use self::credentials::{Fetch, fetch};
use super::{errors::ConnectError, machine::Dial, progress::Metered, shared::Shared};
use crate::{
    base::{dial, pem},
    proto::wire::postman,
};

/// The size of the read buffer. It is small because each connection touches all of this memory.
const READ_BUFFER_BYTES: usize = 16 << 10;

/// The size limit for a frame from a node: a message of 1 MiB as JSON, plus headroom.
pub(super) const MAX_FRAME_BYTES: usize = 8 << 20;

/// How much is buffered before the client waits for the socket.
const WRITE_BUFFER_BYTES: usize = 64 << 10;

/// How long the application may take to return the value of a header.
const HEADER_WITHIN: Duration = Duration::from_secs(30);

/// A WebSocket to a node.
pub(super) type Socket = WebSocketStream<Box<dyn Stream>>;

/// A connection to a node, with or without TLS.
pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The address of a node.
#[derive(Clone, Debug)]
pub(super) struct Address {
    uri: Uri,
    /// The host and the port to connect to.
    authority: String,
    /// The name that the node's certificate must have. `None` without TLS.
    tls_server_name: Option<ServerName<'static>>,
    /// The user and the password of the URL, as an `Authorization` header.
    basic_auth: Option<HeaderValue>,
    /// The id of the cluster that has named this address. A node of another cluster refuses requests with it.
    cluster_id: Option<HeaderValue>,
}

impl Address {
    /// Parses a `ws://` or `wss://` URL. Moves a user and password from the URL into a Basic authorization header. For
    /// `wss://`, also records the name that the server's certificate must have.
    pub(super) fn parse(url: &str) -> Result<Self, ConnectError> {
        let invalid = || ConnectError::InvalidUrl { url: without_password(url) };
        let mut uri: Uri = url.parse().map_err(|_| invalid())?;
        let mut basic_auth = None;
        if let Some((user, _)) =
            uri.authority().and_then(|authority| authority.as_str().rsplit_once('@'))
        {
            let colon = if user.contains(':') { "" } else { ":" };
            let pair: Vec<u8> = percent_decode_str(user).chain(colon.bytes()).collect();
            let mut value = HeaderValue::try_from(format!("Basic {}", STANDARD.encode(pair)))
                .map_err(|_| invalid())?;
            value.set_sensitive(true);
            basic_auth = Some(value);
            uri = url.replacen(&format!("{user}@"), "", 1).parse().map_err(|_| invalid())?;
        }
        let host = uri.host().filter(|host| !host.is_empty()).ok_or_else(invalid)?;
        // An IPv6 address has brackets in a URL, and none in a certificate.
        let name = host.trim_start_matches('[').trim_end_matches(']').to_owned();
        let (port, tls_server_name) = match uri.scheme_str() {
            Some("ws") => (80, None),
            Some("wss") => (443, Some(ServerName::try_from(name).map_err(|_| invalid())?)),
            _ => return Err(invalid()),
        };
        let port = match uri.authority().and_then(|authority| authority.as_str().strip_prefix(host))
        {
            Some("" | ":") => port,
            _ => uri.port_u16().ok_or_else(invalid)?,
        };
        let authority = format!("{host}:{port}");
        Ok(Self { uri, authority, tls_server_name, basic_auth, cluster_id: None })
    }

    /// Returns the addresses of the host.
    pub(super) async fn look_up(&self) -> io::Result<Vec<SocketAddr>> {
        dial::look_up(&self.authority).await
    }

    /// Returns the address of the same path at the redirect target `url`. `None` if that would downgrade from
    /// TLS: the client's session id and headers are secrets.
    pub(super) fn at(&self, url: &str) -> Option<Self> {
        let (scheme, host) = url.strip_prefix("http")?.trim_end_matches('/').split_once("://")?;
        if host.contains(['@', '/', '?', '#']) {
            return None;
        }
        let path = self.uri.path_and_query()?.as_str();
        let address = Self::parse(&format!("ws{scheme}://{host}{path}")).ok()?;
        (address.is_secure() || !self.is_secure())
            .then(|| Self { basic_auth: self.basic_auth.clone(), ..address })
    }

    /// Returns the address that a `Location` header names, if it has the same origin. No other one may get the
    /// client's credentials.
    pub(super) fn moved_to(&self, location: &str) -> Option<Self> {
        let scheme = self.uri.scheme_str()?;
        let url = match location.as_bytes() {
            [b'/', b'/', ..] => format!("{scheme}:{location}"),
            [b'/', ..] => format!("{scheme}://{}{location}", self.host()),
            _ => format!("ws{}", location.strip_prefix("http")?),
        };
        let moved = Self::parse(&url).ok().filter(|moved| moved.has_origin_of(self))?;
        Some(Self { uri: moved.uri, ..self.clone() })
    }

    /// Returns this address with a cluster id, so that a node of another cluster refuses requests to it.
    pub(super) fn named_by(&self, cluster_id: Option<&str>) -> Self {
        Self { cluster_id: cluster_id.and_then(|id| id.parse().ok()), ..self.clone() }
    }

    /// Returns the address for a probe. It has no password, and not the application's query, which may hold a token.
    pub(super) fn for_probe(&self) -> Self {
        let target = format!("{}?{}={PROBE}", self.uri.path(), postman::HEADER);
        let mut parts = self.uri.clone().into_parts();
        parts.path_and_query = target.parse().ok();
        let uri = Uri::from_parts(parts).unwrap_or_else(|_| self.uri.clone());
        Self { uri, basic_auth: None, ..self.clone() }
    }

    pub(super) fn has_origin_of(&self, other: &Self) -> bool {
        self.authority.eq_ignore_ascii_case(&other.authority)
            && self.is_secure() == other.is_secure()
    }

    /// Returns whether the host is `localhost`, a loopback address or an unspecified address.
    pub(super) fn is_loopback(&self) -> bool {
        let host = self.uri.host().unwrap_or_default().trim_matches(['[', ']', '.']);
        match host.parse::<IpAddr>() {
            Ok(ip) => ip.to_canonical().is_loopback() || ip.is_unspecified(),
            Err(_) => {
                host.rsplit('.').next().is_some_and(|top| top.eq_ignore_ascii_case("localhost"))
            }
        }
    }

    /// Returns the header that asks a node for the URLs of its peers.
    pub(super) fn cluster_header(&self) -> OwnHeader {
        ("X-Exosphere-Cluster", Some(self.host().to_owned()))
    }

    /// Returns the path without the query, which may hold a token.
    pub(super) fn path(&self) -> &str {
        self.uri.path()
    }

    /// Returns the host, and the port if the URL has one.
    fn host(&self) -> &str {
        self.uri.authority().map_or("", |authority| authority.as_str())
    }

    /// Returns whether connections to this address use TLS.
    pub(super) const fn is_secure(&self) -> bool {
        self.tls_server_name.is_some()
    }
}

/// Returns a URL for an error, without anything that may be a user and a password.
fn without_password(url: &str) -> String {
    let Some((before, place)) = url.rsplit_once('@') else { return url.to_owned() };
    let scheme = before.split_once("://").map_or("", |(scheme, _)| scheme);
    format!("{scheme}://{place}")
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.authority)
    }
}

/// A header that the application adds to each connection.
#[derive(Clone)]
pub(super) struct Header {
    pub(super) name: String,
    pub(super) value: Value,
}

/// The value of a [`Header`].
#[derive(Clone)]
pub(super) enum Value {
    Fixed(String),
    /// A function that returns a fresh value for each request.
    Renewed(Arc<dyn Fn() -> String + Send + Sync>),
    /// A function whose value lasts for a connection, or until a node refuses it.
    Awaited(Arc<Fetch>),
}

impl Header {
    /// Returns the value for the next connection.
    async fn value(&self) -> io::Result<HeaderValue> {
        let asking = AssertUnwindSafe(async {
            match &self.value {
                Value::Fixed(value) => Ok(value.clone()),
                Value::Renewed(value) => Ok(value()),
                Value::Awaited(value) => {
                    match timeout(HEADER_WITHIN, fetch(&self.name, &**value)).await {
                        Ok(value) => value.map_err(|error| format!("failed: {error}")),
                        Err(_) => Err("timed out".to_owned()),
                    }
                }
            }
        });
        let text = asking.catch_unwind().await.unwrap_or_else(|_| Err("panicked".to_owned()));
        let text = text.map_err(|what| {
            io::Error::other(format!("the function for the header {:?} {what}", self.name))
        })?;
        let mut value = HeaderValue::from_bytes(text.as_bytes()).map_err(|_| {
            io::Error::other(format!("the value of the header {:?} is invalid", self.name))
        })?;
        value.set_sensitive(true);
        Ok(value)
    }
}

impl fmt::Debug for Header {
    /// Does not show the value, which may be a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Header").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A header that the client sets itself, if it has a value.
pub(super) type OwnHeader = (&'static str, Option<String>);

/// Opens the connection to a port in a simulation, which has no sockets.
#[derive(Clone)]
pub(super) struct Dialer(pub(super) Arc<dyn Fn(u16) -> io::Result<Box<dyn Stream>> + Send + Sync>);

impl fmt::Debug for Dialer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Dialer")
    }
}

/// Opens connections to nodes.
#[derive(Debug)]
pub(super) struct Connector {
    /// True if the client does not try a WebSocket.
    pub(super) only_polls: bool,
    pub(super) dialer: Option<Dialer>,
    headers: Vec<(HeaderName, Header)>,
    ca_file: Option<PathBuf>,
    /// Set once a connection needs TLS.
    tls: OnceLock<Result<Arc<ClientConfig>, ConnectError>>,
}

impl Connector {
    /// Checks the headers and, if an address uses TLS, reads the certificates of the authorities that
    /// the client trusts: those in `ca_file`, or else those of the system.
    pub(super) fn new(
        addresses: &[Address],
        headers: Vec<Header>,
        ca_file: Option<PathBuf>,
    ) -> Result<Self, ConnectError> {
        let checked = |header: Header| {
            let invalid = || ConnectError::InvalidHeader { name: header.name.clone() };
            let name = HeaderName::try_from(&header.name).map_err(|_| invalid())?;
            match &header.value {
                _ if is_reserved(&name) => Err(invalid()),
                Value::Fixed(value) if HeaderValue::from_bytes(value.as_bytes()).is_err() => {
                    Err(invalid())
                }
                _ => Ok((name, header)),
            }
        };
        let headers = headers.into_iter().map(checked).collect::<Result<_, _>>()?;
        let connector =
            Self { only_polls: false, dialer: None, headers, ca_file, tls: OnceLock::new() };
        if addresses.iter().any(Address::is_secure) {
            connector.tls()?;
        }
        Ok(connector)
    }

    /// Returns the settings for TLS. A client that began without TLS reads the certificates when a node
    /// redirects it to an address with TLS.
    fn tls(&self) -> Result<Arc<ClientConfig>, ConnectError> {
        self.tls.get_or_init(|| client_config(self.ca_file.as_deref())).clone()
    }

    /// Returns whether the value of a header takes time to fetch.
    pub(super) fn has_async_header(&self) -> bool {
        self.headers.iter().any(|(_, header)| matches!(header.value, Value::Awaited(_)))
    }

    /// Asks the application for its headers. Reuses the value of an asynchronous header if `earlier` has one.
    pub(super) async fn credentials(&self, earlier: &HeaderMap) -> io::Result<HeaderMap> {
        let mut headers = HeaderMap::new();
        for (name, header) in &self.headers {
            let value = match (&header.value, earlier.get(name)) {
                (Value::Awaited(_), Some(value)) => value.clone(),
                _ => header.value().await?,
            };
            headers.insert(name, value);
        }
        Ok(headers)
    }

    /// Connects to one of the `resolved` addresses, with TLS if `address` needs it. The connection reports its
    /// progress to `watcher`.
    ///
    /// A simulation's `dialer` replaces both TCP and TLS with an in-memory connection.
    pub(super) async fn open(
        &self,
        address: &Address,
        resolved: &[SocketAddr],
        watcher: Option<&Arc<Shared>>,
    ) -> io::Result<Box<dyn Stream>> {
        let mut stream: Box<dyn Stream> = match (&self.dialer, resolved.first()) {
            (Some(dialer), Some(addr)) => dialer.0(addr.port())?,
            _ => Box::new(dial::connect(resolved).await?),
        };
        if let Some(shared) = watcher {
            stream = Box::new(Metered::new(stream, Arc::clone(shared)));
        }
        Ok(match address.tls_server_name.as_ref().filter(|_| self.dialer.is_none()) {
            Some(name) => {
                let connector = TlsConnector::from(self.tls().map_err(io::Error::other)?);
                Box::new(connector.connect(name.clone(), stream).await.map_err(dial::explained)?)
            }
            None => stream,
        })
    }

    /// Opens a WebSocket to a node. Returns `None` if the client should poll instead.
    pub(super) async fn connect(
        &self,
        dial: &Dial,
        resolved: &[SocketAddr],
        credentials: &HeaderMap,
        shared: &Arc<Shared>,
    ) -> Result<Option<Socket>, tungstenite::Error> {
        if self.only_polls {
            return Ok(None);
        }
        let stream = self.open(&dial.address, resolved, Some(shared)).await?;
        let request = Self::upgrade(dial, credentials)?;
        match client_async_with_config(request, stream, Some(socket_config())).await {
            Ok((socket, _)) => Ok(Some(socket)),
            Err(tungstenite::Error::Http(answer)) if may_poll(answer.status()) => Ok(None),
            Err(err) => Err(err),
        }
    }

    /// Returns whether a WebSocket gets through to a node, which closes it at once. The node touches no session, and
    /// does not ask its application. The credentials are for a proxy.
    pub(super) async fn probe_websocket(
        &self,
        address: &Address,
        credentials: &HeaderMap,
    ) -> Result<bool, tungstenite::Error> {
        let stream = self.open(address, &address.look_up().await?, None).await?;
        let mut request = address.uri.clone().into_client_request()?;
        let protocol_headers = [(postman::HEADER, Some(PROBE.to_owned()))];
        request.headers_mut().extend(Self::headers(address, credentials, &protocol_headers)?);
        let (mut socket, _) =
            client_async_with_config(request, stream, Some(socket_config())).await?;
        // Some proxies pass the upgrade, and no frames.
        Ok(matches!(socket.next().await, Some(Ok(tungstenite::Message::Close(_)))))
    }

    /// Returns the request for a WebSocket, with the session and the position to continue from.
    fn upgrade(dial: &Dial, credentials: &HeaderMap) -> Result<Request, tungstenite::Error> {
        let address = &dial.address;
        let mut request = address.uri.clone().into_client_request()?;
        let session = dial.session.map(|session| session.to_string());
        let protocol_headers =
            [(TRACKING_ID, session), (POSITION, dial.position.clone()), address.cluster_header()];
        request.headers_mut().extend(Self::headers(address, credentials, &protocol_headers)?);
        Ok(request)
    }

    /// Returns a request that needs no WebSocket: a POST if it has a body, else a GET.
    pub(super) fn request(
        address: &Address,
        credentials: &HeaderMap,
        protocol_headers: &[OwnHeader],
        body: Option<Bytes>,
    ) -> io::Result<http::Request<Full<Bytes>>> {
        let target = address.uri.path_and_query().map_or("/", |target| target.as_str());
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let length = body.as_ref().map(Bytes::len);
        let request = http::Request::builder().method(method).uri(target);
        let body = Full::from(body.unwrap_or_default());
        let mut request = request.body(body).map_err(io::Error::other)?;
        *request.headers_mut() = Self::headers(address, credentials, protocol_headers)?;
        let host = HeaderValue::from_str(address.host()).map_err(io::Error::other)?;
        request.headers_mut().insert(HOST, host);
        if let Some(length) = length {
            // Some proxies refuse a POST without `Content-Length`, and hyper adds none for an empty body.
            request.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from(length));
        }
        Ok(request)
    }

    /// Returns the headers of the application, and the client's own.
    fn headers(
        address: &Address,
        credentials: &HeaderMap,
        protocol_headers: &[OwnHeader],
    ) -> io::Result<HeaderMap> {
        let mut headers = HeaderMap::from_iter(
            address.basic_auth.clone().map(|basic_auth| (AUTHORIZATION, basic_auth)),
        );
        headers.extend(credentials.clone());
        headers.insert(postman::HEADER, HeaderValue::from(u16::from(postman::VERSION)));
        if let Some(id) = &address.cluster_id {
            headers.insert(postman::CLUSTER_ID, id.clone());
        }
        for (name, value) in protocol_headers {
            if let Some(value) = value {
                headers.insert(*name, HeaderValue::from_str(value).map_err(io::Error::other)?);
            }
        }
        Ok(headers)
    }
}

pub(super) const TRACKING_ID: &str = "X-Atmosphere-tracking-id";
pub(super) const PROBE: &str = "probe";
pub(super) const POSITION: &str = "X-Exosphere-Position";

fn socket_config() -> WebSocketConfig {
    WebSocketConfig::default()
        .read_buffer_size(READ_BUFFER_BYTES)
        .write_buffer_size(WRITE_BUFFER_BYTES)
        .max_message_size(Some(MAX_FRAME_BYTES))
        .max_frame_size(Some(MAX_FRAME_BYTES))
}

/// Returns whether to fall back to polling after a WebSocket upgrade failed with this status.
///
/// Proxies without WebSocket support return various statuses, or forward a plain request. But 401 means that
/// the credentials are refused, 421 that the node is of another cluster, and 429 and 503 that no node accepts the
/// client now.
fn may_poll(status: StatusCode) -> bool {
    !matches!(
        status,
        StatusCode::UNAUTHORIZED
            | StatusCode::MISDIRECTED_REQUEST
            | StatusCode::TOO_MANY_REQUESTS
            | StatusCode::SERVICE_UNAVAILABLE
    )
}

/// Returns whether the client or the WebSocket handshake sets this header.
fn is_reserved(name: &HeaderName) -> bool {
    let protocol_headers =
        [postman::HEADER, TRACKING_ID, POSITION, "Connection", "Host", "Upgrade"];
    protocol_headers.iter().any(|reserved| name.as_str().eq_ignore_ascii_case(reserved))
        || name.as_str().starts_with("sec-websocket-")
}

/// Returns settings for TLS that trust the authorities in `ca_file`, or else those of the system.
fn client_config(ca_file: Option<&Path>) -> Result<Arc<ClientConfig>, ConnectError> {
    /// All clients of a process share the certificates of the system.
    static SYSTEM: LazyLock<Result<Arc<ClientConfig>, String>> =
        LazyLock::new(|| dial::tls_with_system_roots("ClientBuilder::ca_file").map(Arc::new));
    let of_file = |path: &Path| {
        let certificates = pem::certificates(path).map_err(|error| error.to_string());
        let config = certificates.and_then(|certificates| {
            dial::trusting(certificates)
                .map(Arc::new)
                .ok_or_else(|| "it has no certificate that can be used".to_owned())
        });
        config.map_err(|error| format!("{}: {error}", path.display()))
    };
    let config = ca_file.map_or_else(|| SYSTEM.clone(), of_file);
    config.map_err(|reason| ConnectError::NoCertificates { reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn upgrade(address: &Address, headers: Vec<Header>) -> io::Result<Request> {
        let connector = Connector::new(&[], headers, None).unwrap();
        let credentials = connector.credentials(&HeaderMap::new()).now_or_never().unwrap()?;
        let dial = Dial { address: address.clone(), session: None, position: None };
        Ok(Connector::upgrade(&dial, &credentials).unwrap())
    }

    fn header(name: &str, value: &str) -> Header {
        Header { name: name.to_owned(), value: Value::Fixed(value.to_owned()) }
    }

    #[test]
    fn a_header_may_have_any_letters() {
        let address = Address::parse("ws://chat.example/chat").unwrap();
        let request = upgrade(&address, vec![header("user", "Jos\u{e9}")]).unwrap();
        assert_eq!(request.headers()["user"].as_bytes(), "Jos\u{e9}".as_bytes());
    }

    #[test]
    fn an_address_has_the_default_port_of_its_scheme() {
        for (url, authority, is_secure) in [
            ("ws://chat.example/chat", "chat.example:80", false),
            ("wss://chat.example/chat", "chat.example:443", true),
            ("wss://[::1]:8443/chat", "[::1]:8443", true),
        ] {
            let address = Address::parse(url).unwrap();
            assert_eq!((&*address.to_string(), address.is_secure()), (authority, is_secure));
        }
    }

    #[test]
    fn a_url_may_have_credentials_but_no_invalid_port() {
        let address = Address::parse("ws://me:p%40ss@chat.example/chat").unwrap();
        let request = upgrade(&address, Vec::new()).unwrap();
        assert_eq!(request.headers()["authorization"], "Basic bWU6cEBzcw==");
        assert_eq!(request.headers()["host"], "chat.example");
        let error =
            Address::parse("ws://me:secret@chat.example:80800/chat").unwrap_err().to_string();
        assert!(error.contains(":80800") && !error.contains("secret"), "{error}");
    }

    #[test]
    fn a_redirect_may_add_tls_but_not_remove_it() {
        let address = Address::parse("ws://one.example/chat?token=1").unwrap();
        let plain = address.at("http://two.example:8080").unwrap();
        assert_eq!(plain.uri, "ws://two.example:8080/chat?token=1");
        let secure = address.at("https://two.example").unwrap();
        assert_eq!(secure.uri, "wss://two.example/chat?token=1");
        assert!(secure.at("http://two.example").is_none(), "the session would not be secret");
        let none = Some(PathBuf::from("/nowhere"));
        assert!(Connector::new(&[address, plain], Vec::new(), none.clone()).is_ok());
        let refused = Connector::new(&[secure], Vec::new(), none).unwrap_err().to_string();
        assert!(refused.contains("/nowhere"), "{refused}");
    }

    #[test]
    fn custom_headers_are_sent_and_invalid_or_reserved_ones_are_refused() {
        let renewed = |value: fn() -> String| Header {
            name: "authorization".to_owned(),
            value: Value::Renewed(Arc::new(value)),
        };
        let headers = vec![header("X-Device", "secret"), renewed(|| "Bearer new".to_owned())];
        assert!(!format!("{headers:?}").contains("secret"), "values may be secrets");
        let address = Address::parse("ws://chat.example/chat").unwrap();
        let request = upgrade(&address, headers).unwrap();
        assert_eq!(request.headers()["x-device"], "secret");
        assert_eq!(request.headers()["authorization"], "Bearer new");
        let tracking = header("x-atmosphere-tracking-id", "1");
        for invalid in [header("two words", "1"), header("x", "1\r\ny: 2"), tracking] {
            let refused = Connector::new(&[], vec![invalid], None).unwrap_err();
            assert!(matches!(refused, ConnectError::InvalidHeader { .. }), "{refused}");
        }
        for value in [|| panic!("a test asked for this panic"), || "two\nlines".to_owned()] {
            let failed = upgrade(&address, vec![renewed(value)]).unwrap_err().to_string();
            assert!(failed.contains("authorization"), "{failed}");
        }
    }
}
