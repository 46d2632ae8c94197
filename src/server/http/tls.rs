//! TLS for clients: certificates from files, which are reloaded when they change.

use std::{
    error::Error,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use rustls::{
    ServerConfig,
    pki_types::{UnixTime, pem},
};
use thiserror::Error;
use tokio_rustls::TlsAcceptor;
use webpki::{EndEntityCert, KeyUsage};

use crate::base::{
    Stamps, Tasks, crypto,
    logging::{info, warn},
    pem::{PemError, certificates, private_key},
};

/// The files of a certificate and its key, in PEM format.
///
/// The node reloads both when one of them changes, so you can renew a certificate while clients are
/// connected. New connections get the new one. If the node cannot use the new files, or their
/// certificate is not valid now, it logs a warning and keeps the old certificate. So write the key first, or replace both at once.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct TlsFiles {
    certificates: PathBuf,
    key: PathBuf,
}

impl TlsFiles {
    /// Names the two files. `certificates` holds the node's certificate, followed by its
    /// intermediate ones. `key` holds its private key as PKCS#8, PKCS#1 or SEC1, not encrypted.
    pub fn new(certificates: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        Self { certificates: certificates.into(), key: key.into() }
    }

    fn load(&self) -> Result<ServerConfig, TlsError> {
        let chain = certificates(&self.certificates);
        let chain = chain.map_err(|error| TlsError::of(&self.certificates, error))?;
        let key = private_key(&self.key).map_err(|error| TlsError::of(&self.key, error))?;
        let builder = ServerConfig::builder_with_provider(crypto::provider());
        let builder = builder.with_safe_default_protocol_versions()?.with_no_client_auth();
        let mut config = builder.with_single_cert(chain, key)?;
        config.alpn_protocols = [HTTP2, HTTP1].map(<[u8]>::to_vec).to_vec();
        Ok(config)
    }

    /// Fails if the certificate or its issuer has expired, or is not valid yet. Further ones may be cross-signatures
    /// that clients do without.
    fn check_dates(&self) -> Result<(), TlsError> {
        let chain = certificates(&self.certificates);
        let chain = chain.map_err(|error| TlsError::of(&self.certificates, error))?;
        for (der, name) in chain.iter().zip(["the certificate", "the intermediate certificate"]) {
            let Ok(certificate) = EndEntityCert::try_from(der) else { continue };
            // Without authorities this always fails, but it looks at the dates first.
            let usage = KeyUsage::server_auth();
            let problem = match certificate.verify_for_usage(
                &[],
                &[],
                &[],
                UnixTime::now(),
                usage,
                None,
                None,
            ) {
                Err(webpki::Error::CertExpired { .. }) => format!("{name} has expired"),
                Err(webpki::Error::CertNotValidYet { .. }) => format!("{name} is not valid yet"),
                _ => continue,
            };
            return Err(TlsError::Contents { path: self.certificates.clone(), problem });
        }
        Ok(())
    }

    fn stamps(&self) -> Stamps {
        Stamps::of([&*self.certificates, &*self.key])
    }
}

/// The reason why a certificate cannot be used. A running node keeps its old certificate.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The file holds something else, such as DER, or a certificate in place of a key. Another file
    /// helps.
    #[error("cannot use {}: {problem}", path.display())]
    Contents {
        /// The file.
        path: PathBuf,
        /// The problem with the contents, and how to fix it.
        problem: String,
    },
    /// The file cannot be read, or is damaged. Another file helps.
    #[error("cannot read the certificate or key in {}", path.display())]
    Pem {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: pem::Error,
    },
    /// The certificate does not match the key, or its type is not supported. Other files help.
    #[error("cannot use the certificate with this key")]
    Certificate(#[from] rustls::Error),
}

impl TlsError {
    fn of(path: &Path, error: PemError) -> Self {
        let path = path.to_owned();
        match error {
            PemError::Pem(source) => Self::Pem { path, source },
            PemError::Contents(problem) => Self::Contents { path, problem },
        }
    }
}

/// The certificate that is in use.
#[derive(Debug)]
pub(crate) struct Tls {
    files: TlsFiles,
    config: Mutex<Arc<ServerConfig>>,
}

impl Tls {
    /// Loads these files, and starts a task that reloads them when they change, until the node
    /// ends.
    pub(crate) fn watch(files: TlsFiles, tasks: &Tasks) -> Result<Arc<Self>, TlsError> {
        let stamps = files.stamps();
        let config = Mutex::new(Arc::new(files.load()?));
        let tls = Arc::new(Self { files, config });
        let watched = Arc::downgrade(&tls);
        let ending = tasks.clone();
        tasks.spawn(tracing::Span::current(), async move {
            let mut in_use = stamps;
            let mut refused = None;
            while ending.until_cancelled(ending.look_due()).await.is_some() {
                match watched.upgrade() {
                    Some(tls) => tls.reload(&mut in_use, &mut refused),
                    None => return,
                }
            }
        });
        Ok(tls)
    }

    /// Returns the acceptor for the next client, which offers HTTP/2 only if `offers_http2` is
    /// true.
    pub(crate) fn acceptor(&self, offers_http2: bool) -> TlsAcceptor {
        let config = Arc::clone(&self.config.lock());
        if offers_http2 {
            return TlsAcceptor::from(config);
        }
        let mut config = ServerConfig::clone(&config);
        config.alpn_protocols = vec![HTTP1.to_vec()];
        TlsAcceptor::from(Arc::new(config))
    }

    /// Reloads the files if they differ from those `in_use`. Warns only once of files that were `refused`.
    fn reload(&self, in_use: &mut Stamps, refused: &mut Option<Stamps>) {
        let now = self.files.stamps();
        if now == *in_use {
            return;
        }
        match self.files.check_dates().and_then(|()| self.files.load()) {
            Ok(config) => {
                *in_use = now;
                *self.config.lock() = Arc::new(config);
                info!(path = %self.files.certificates.display(), "TLS certificate reloaded");
            }
            Err(_) if refused.as_ref() == Some(&now) => {}
            Err(error) => {
                *refused = Some(now);
                // As a field, the error is logged with its causes.
                let error: &dyn Error = &error;
                warn!(error, "cannot use the new TLS certificate, the old one stays in use");
            }
        }
    }
}

/// The names of the HTTP versions in a TLS handshake (ALPN, RFC 7301).
pub(in crate::server) const HTTP2: &[u8] = b"h2";
const HTTP1: &[u8] = b"http/1.1";

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn only_a_certificate_that_is_valid_now_replaces_the_one_in_use() {
        let dir = tempfile::tempdir().unwrap();
        let files = TlsFiles::new(dir.path().join("cert.pem"), dir.path().join("key.pem"));
        let write = |from, until| {
            let key = KeyPair::generate().unwrap();
            let mut params = CertificateParams::new(["localhost".to_owned()]).unwrap();
            params.not_before = date_time_ymd(from, 1, 1);
            params.not_after = date_time_ymd(until, 1, 1);
            std::fs::write(&files.certificates, params.self_signed(&key).unwrap().pem()).unwrap();
            std::fs::write(&files.key, key.serialize_pem()).unwrap();
        };
        write(2000, 4000);
        let tls = Tls { files: files.clone(), config: Mutex::new(Arc::new(files.load().unwrap())) };
        for (from, until, is_taken) in
            [(2000, 2001, false), (3000, 4000, false), (2000, 4000, true)]
        {
            let (before, mut in_use) = (Arc::clone(&tls.config.lock()), files.stamps());
            write(from, until);
            tls.reload(&mut in_use, &mut None);
            assert_eq!(!Arc::ptr_eq(&before, &tls.config.lock()), is_taken, "{from} to {until}");
        }
        let valid = std::fs::read_to_string(&files.certificates).unwrap();
        write(2000, 2001);
        let expired = std::fs::read_to_string(&files.certificates).unwrap();
        std::fs::write(&files.certificates, valid + &expired).unwrap();
        assert!(files.check_dates().unwrap_err().to_string().contains("intermediate"));
    }
}
