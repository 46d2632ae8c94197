//! Opens connections to servers, for the Rust client and for brokers.

use std::{io, net::SocketAddr, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use rustls::{CertificateError, ClientConfig, RootCertStore, pki_types::CertificateDer};
use tokio::{
    net::{TcpStream, lookup_host},
    time::timeout,
};

/// How long the lookup of a name may take. Resolvers wait 5 s for each silent name server.
pub(crate) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(11);

/// How long an address may be silent before the next one is tried beside it (RFC 8305).
const NEXT_ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Returns the addresses of `host:port`.
pub(crate) async fn look_up(authority: &str) -> io::Result<Vec<SocketAddr>> {
    let found = timeout(LOOKUP_TIMEOUT, lookup_host(authority)).await;
    let found = found.unwrap_or_else(|_| Err(io::Error::other("the name servers do not answer")));
    let found = found.map_err(|error| {
        io::Error::new(error.kind(), format!("cannot look up {authority}: {error}"))
    })?;
    Ok(found.collect())
}

/// Connects to the first of these addresses that answers. The caller must apply a timeout.
///
/// An attempt at the next address begins when one fails, or after `NEXT_ATTEMPT_DELAY`. Earlier attempts continue
/// meanwhile. If all fail, the last error is returned.
pub(crate) async fn connect(addrs: &[SocketAddr]) -> io::Result<TcpStream> {
    let (mut untried, mut attempts) = (addrs.iter(), FuturesUnordered::new());
    let mut error = io::Error::other("the name has no address");
    loop {
        attempts.extend(untried.next().map(|&addr| TcpStream::connect(addr)));
        match timeout(NEXT_ATTEMPT_DELAY, attempts.next()).await {
            Ok(Some(Ok(stream))) => return stream.set_nodelay(true).map(|()| stream),
            Ok(Some(Err(failed))) => error = failed,
            Ok(None) => return Err(error),
            Err(_) => {}
        }
    }
}

/// Returns TLS client settings that trust these certificate authorities, or `None` if none of them can be used.
///
/// The settings name their crypto provider, because the default one panics in a program that links two.
pub(crate) fn trusting(authorities: Vec<CertificateDer<'static>>) -> Option<ClientConfig> {
    let mut roots = RootCertStore::empty();
    let (usable, _) = roots.add_parsable_certificates(authorities);
    let builder = ClientConfig::builder_with_provider(super::crypto::provider());
    let builder = builder
        .with_safe_default_protocol_versions()
        .expect("the provider supports the default versions of TLS");
    (usable > 0).then(|| builder.with_root_certificates(roots).with_no_client_auth())
}

/// Returns TLS client settings that trust the system's certificate authorities, or those in `SSL_CERT_FILE`.
///
/// # Errors
///
/// Fails if no usable authority is found. The error's text may suggest `setting`, the name of the option with which the
/// user can supply a file of authorities.
pub(crate) fn tls_with_system_roots(setting: &str) -> Result<ClientConfig, String> {
    let found = rustls_native_certs::load_native_certs();
    trusting(found.certs).ok_or_else(|| match found.errors.first() {
        Some(error) => error.to_string(),
        None => format!(
            "this system has no certificate authorities: install the package ca-certificates, or name a file with `{setting}`"
        ),
    })
}

/// Returns what to change if a handshake failed because of the server's certificate.
pub(crate) fn advice(error: &io::Error) -> Option<&'static str> {
    let rustls::Error::InvalidCertificate(error) = error.get_ref()?.downcast_ref()? else {
        return None;
    };
    match error {
        CertificateError::UnknownIssuer => {
            Some("trust its authority, such as by naming its file in `SSL_CERT_FILE`")
        }
        CertificateError::Other(other) if format!("{other:?}").contains("CaUsedAsEndEntity") => {
            Some(
                "the server's certificate is that of an authority: make it with `-addext basicConstraints=CA:FALSE`",
            )
        }
        _ => None,
    }
}

/// Adds [`advice`] to the error of a handshake.
pub(crate) fn explained(error: io::Error) -> io::Error {
    match advice(&error) {
        Some(advice) => io::Error::new(error.kind(), format!("{error}; {advice}")),
        None => error,
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn a_silent_address_delays_the_next_one_only_briefly() {
        // A listener whose queue is full ignores further connections.
        let full = TcpSocket::new_v4().unwrap();
        full.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let full = full.listen(1).unwrap();
        let silent = full.local_addr().unwrap();
        let mut queued = Vec::new();
        while let Ok(Ok(stream)) = timeout(NEXT_ATTEMPT_DELAY, TcpStream::connect(silent)).await {
            queued.push(stream);
        }
        let open = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = open.local_addr().unwrap();
        assert_eq!(connect(&[silent, addr]).await.unwrap().peer_addr().unwrap(), addr);
        assert!(connect(&[]).await.is_err());
    }
}
