//! A client for a node's HTTP API.

use std::{
    borrow::Cow,
    env,
    error::Error,
    fs::{self, File},
    io::Read,
    path::Path,
    time::Duration,
};

use serde_json::Value;
use ureq::{
    Agent, RequestBuilder,
    http::{StatusCode, Uri},
    tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem},
    typestate::WithBody,
};

use crate::{
    crypto,
    proxy::EnvProxy,
    show::plain,
    text_encoding::{Contents, decode, is_blank, repair_pem},
};

/// The response timeout. It is longer than the time that a node waits for its peers.
const TIMEOUT: Duration = Duration::from_secs(15);

/// How long a node may be silent during a request that has no total timeout.
const MAX_SILENCE: Duration = Duration::from_mins(2);

/// A node's HTTP API.
pub(crate) struct Api {
    agent: Agent,
    /// `scheme://host:port`, and the path prefix at which Tower Control is mounted.
    base: String,
    /// The origin and the proxy, for error messages.
    endpoint_label: String,
    token: String,
}

impl Api {
    /// Creates a client for the API at `url`, which may be a link that includes the token. White space around the
    /// URL and the token is removed, because environment variables that are filled from files often end in a
    /// newline. No error shows the token.
    pub(crate) fn new(
        url: &str,
        token: Option<&str>,
        ca: Option<&Path>,
    ) -> Result<Self, Box<dyn Error>> {
        let uri: Uri = url.trim_matches(is_blank).parse().map_err(|_| NO_URL)?;
        let (scheme, authority) = uri.scheme_str().zip(uri.authority()).ok_or(NO_URL)?;
        let mut in_link = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
        let in_link = in_link.find(|(name, _)| name == "token").map(|(_, token)| token);
        let token = token.map(Cow::Borrowed).or(in_link);
        let token = token.ok_or("there is no token: give --token, or EXOSPHERE_TOKEN")?;
        if token.trim_matches(is_blank).contains(['\r', '\n']) {
            return Err("the token has several lines: give one token, and nothing beside it".into());
        }
        // Rebuild the origin from host and port, which drops any user name and password in the URL.
        let port = authority.port().map(|port| format!(":{port}")).unwrap_or_default();
        let origin = format!("{scheme}://{}{port}", authority.host());
        // The link may point to the console or to an API endpoint.
        let route_start =
            ["/api/", "/console/"].iter().filter_map(|part| uri.path().find(part)).min();
        let path = &uri.path()[..route_start.unwrap_or_else(|| uri.path().len())];
        let base = format!("{origin}{}", path.trim_end_matches('/'));
        let proxy = EnvProxy::of(&uri, |name| env::var(name).ok())?;
        let through = proxy.as_ref().map(|proxy| format!(" through {proxy}"));
        let mut tls = TlsConfig::builder().unversioned_rustls_crypto_provider(crypto::provider());
        if let Some(path) = ca {
            tls = tls.root_certs(RootCerts::from(certificates(path)?));
        }
        let config = Agent::config_builder()
            .tls_config(tls.build())
            .timeout_global(Some(TIMEOUT))
            .http_status_as_error(false)
            .proxy(proxy.map(|chosen| chosen.proxy))
            .user_agent(concat!("exosphere/", env!("CARGO_PKG_VERSION")));
        Ok(Self {
            agent: config.build().into(),
            endpoint_label: format!("{origin}{}", through.unwrap_or_default()),
            base,
            token: token.trim_matches(is_blank).to_owned(),
        })
    }

    /// Sends a `GET` request. The error is [`Unreachable`] if no connection can be made, or the node has ended.
    pub(crate) fn get(&self, path: &str, query: &[(&str, &str)]) -> Result<Value, Box<dyn Error>> {
        let request = self.agent.get(format!("{}/api/v1/{path}", self.base));
        let request = request.query_pairs(query.iter().copied());
        self.read(request.header("Authorization", format!("Bearer {}", self.token)).call())
    }

    /// Sends a `PUT` request with the bytes of a text file.
    pub(crate) fn put(&self, path: &str, body: &[u8]) -> Result<Value, Box<dyn Error>> {
        let request = self.agent.put(format!("{}/api/v1/{path}", self.base));
        let request = request.content_type("text/plain");
        self.read(request.header("Authorization", format!("Bearer {}", self.token)).send(body))
    }

    /// Sends a `POST` request with the bytes of a text file.
    pub(crate) fn post_file(&self, path: &str, body: &[u8]) -> Result<Value, Box<dyn Error>> {
        let request = self.agent.post(format!("{}/api/v1/{path}", self.base));
        let request = request.content_type("text/plain");
        self.read(request.header("Authorization", format!("Bearer {}", self.token)).send(body))
    }

    /// Sends a `DELETE` request.
    pub(crate) fn delete(&self, path: &str) -> Result<Value, Box<dyn Error>> {
        let request = self.agent.delete(format!("{}/api/v1/{path}", self.base));
        self.read(request.header("Authorization", format!("Bearer {}", self.token)).call())
    }

    /// Sends a `POST` request.
    pub(crate) fn post(&self, path: &str, body: &Value) -> Result<Value, Box<dyn Error>> {
        let request = self.agent.post(format!("{}/api/v1/{path}", self.base));
        self.read(request.header("Authorization", format!("Bearer {}", self.token)).send_json(body))
    }

    /// Sends a `POST` request that may take long.
    pub(crate) fn post_and_wait(&self, path: &str) -> Result<Value, Box<dyn Error>> {
        self.read(self.lengthy_post(path).send_empty())
    }

    /// Sends a `POST` request, and returns the body of its answer, which may have any size.
    pub(crate) fn download(&self, path: &str) -> Result<impl Read + use<>, Box<dyn Error>> {
        match self.lengthy_post(path).send_empty() {
            Ok(answer) if answer.status().is_success() => Ok(answer.into_body().into_reader()),
            failed => Err(self.read(failed).expect_err("only a success has a value")),
        }
    }

    /// Sends a `POST` request with a file of any size.
    pub(crate) fn upload(&self, path: &str, file: File) -> Result<Value, Box<dyn Error>> {
        // A node that refuses the token reads no body, and a failed write would hide its answer.
        let request = self.lengthy_post(path).header("Expect", "100-continue");
        self.read(request.content_type("text/plain").send(file))
    }

    /// Begins a `POST` request that only silence ends.
    fn lengthy_post(&self, path: &str) -> RequestBuilder<WithBody> {
        let request = self.agent.post(format!("{}/api/v1/{path}", self.base));
        request
            .header("Authorization", format!("Bearer {}", self.token))
            .config()
            .timeout_global(None)
            .timeout_resolve(Some(TIMEOUT))
            .timeout_connect(Some(TIMEOUT))
            .timeout_await_100(Some(TIMEOUT))
            .timeout_per_read(Some(MAX_SILENCE))
            .timeout_per_write(Some(MAX_SILENCE))
            .build()
    }

    /// Returns the JSON body of a response. Each error says how to fix the problem.
    fn read(
        &self,
        answer: Result<ureq::http::Response<ureq::Body>, ureq::Error>,
    ) -> Result<Value, Box<dyn Error>> {
        let endpoint_label = &self.endpoint_label;
        let explain_failure = |error: ureq::Error| -> Box<dyn Error> {
            if matches!(error, ureq::Error::Timeout(_)) {
                return format!(
                    "{endpoint_label} does not answer: it may hang or be cut off, so ask another node"
                )
                .into();
            }
            let hint = if error.to_string().contains("certificate") { TLS_HINT } else { URL_HINT };
            Unreachable(format!("cannot reach {endpoint_label}: {error}; {hint}")).into()
        };
        let mut answer = answer.map_err(explain_failure)?;
        let status = answer.status();
        let value: Option<Value> = answer.body_mut().read_json().ok();
        let detail = value.as_ref().and_then(|problem| problem["detail"].as_str());
        match (&value, detail) {
            _ if status == StatusCode::NO_CONTENT => Ok(Value::Null),
            (Some(_), _) if status.is_success() => Ok(value.unwrap_or_default()),
            (_, None) => Err(format!(
                "{endpoint_label} answers {status}, but is not Tower Control: {URL_HINT}"
            )
            .into()),
            _ if status.as_u16() == 401 => {
                Err(format!("{endpoint_label} rejects this token: {TOKEN_HINT}").into())
            }
            (_, Some(detail)) if status == StatusCode::GONE => {
                Err(Unreachable(format!("{endpoint_label}: {}", plain(detail))).into())
            }
            (_, Some(detail)) => Err(format!("{status}: {}", plain(detail)).into()),
        }
    }
}

/// Reads the certificates in a PEM file, in any common text encoding.
///
/// If the file has none as it is, tries again with its PEM text repaired. Fails if there is still none.
fn certificates(path: &Path) -> Result<Vec<Certificate<'static>>, Box<dyn Error>> {
    let pem = fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?;
    let parse_certificates = |pem: &[u8]| -> Vec<_> {
        let certificate = |item| match item {
            Ok(PemItem::Certificate(certificate)) => Some(certificate),
            _ => None,
        };
        parse_pem(pem).filter_map(certificate).collect()
    };
    let mut found = parse_certificates(decode(&pem).as_bytes());
    if found.is_empty() {
        found = parse_certificates(repair_pem(&pem).as_bytes());
    }
    if found.is_empty() {
        let file_kind = Contents::of(&pem).map_or("not a certificate", Contents::name);
        let path = path.display();
        return Err(format!("{path}: this is {file_kind}; --ca takes certificates as PEM").into());
    }
    Ok(found)
}

/// The error when a node does not answer at all, with how to fix it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Unreachable(String);

/// The error for an invalid URL. The URL may include a token, so the error does not show it.
const NO_URL: &str =
    "--url, or EXOSPHERE_URL, is not a URL such as http://127.0.0.1:7080/?token=TOKEN";

/// The hint if there is no Tower Control at the URL.
const URL_HINT: &str = "--url, or EXOSPHERE_URL, must be where a node serves Tower Control, \
                     not where its clients connect. With TLS, it begins with https://";

/// The hint for a certificate that is rejected.
const TLS_HINT: &str = "check the certificate's name and dates, and give its authority with --ca; \
                        a self-signed one needs basicConstraints=CA:FALSE";

/// The hint if a node does not know the token.
const TOKEN_HINT: &str = "use one that the node accepts, with --token, EXOSPHERE_TOKEN or the link at \
                           --url; a token that a node generated is valid until that node stops";

/// Percent-encodes text for a path.
pub(crate) fn encoded(text: &str) -> String {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(encode).collect()
}
