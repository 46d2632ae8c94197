//! The choice of how nodes prove that they belong to a cluster, and the credentials that follow from it.
//!
//! The *forms* of a secret are its spellings, such as with and without a final newline.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use ring::digest;
use rustls::pki_types::UnixTime;
use thiserror::Error;

use super::{
    identity::{IdentityError, TlsIdentity},
    keys::Keys,
    secret::{InvalidSecret, Secret, SecretError},
};
use crate::base::{
    FileHashes,
    expiry::{Expiry, Lifetime},
    pem,
    pem::PemError,
    text_encoding::is_blank,
};

/// How the nodes of a cluster prove to each other that they belong to it.
///
/// In every case nodes talk over TLS 1.3, both ends show a certificate, and no node can impersonate another. A node's
/// id is the fingerprint of a key that it generates at startup and uses to authenticate its connections. The debug
/// form shows no secret.
///
/// A secret may be text. Then a line end, a byte order mark or white space around it, or UTF-16 instead
/// of UTF-8, does not matter: nodes that have the same text are one cluster. UTF-16 without a byte order mark is
/// refused.
///
/// # Examples
///
/// ```
/// use exosphere::{Node, Security};
///
/// # fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let secret = std::env::var("CHAT_SECRET")?;
/// let builder = Node::builder("chat").security(Security::secret(secret));
/// # drop(builder);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Default)]
pub struct Security(Mode);

#[derive(Clone, Default)]
enum Mode {
    #[default]
    Auto,
    Secrets(Vec<Source>),
    Pki {
        files: PkiFiles,
        sealing: Vec<Source>,
    },
    Conflicting(ConflictingModes),
}

/// Where a secret comes from.
#[derive(Clone)]
enum Source {
    Bytes(Vec<u8>),
    File(PathBuf),
    Passphrase(String),
}

impl Security {
    /// Returns the kind of security, in one word.
    pub(crate) fn name(&self) -> &'static str {
        match &self.0 {
            Mode::Auto => "auto",
            Mode::Secrets(_) => "secret",
            Mode::Pki { .. } | Mode::Conflicting(_) => "pki",
        }
    }

    /// Describes for operators where the credentials come from, without any secret.
    pub(crate) fn describe(&self) -> Vec<String> {
        let describe = |source: &Source| match source {
            Source::Bytes(_) => "a secret".to_owned(),
            Source::File(path) => format!("the secret in {}", path.display()),
            Source::Passphrase(_) => "a passphrase".to_owned(),
        };
        match &self.0 {
            Mode::Auto | Mode::Conflicting(_) => Vec::new(),
            Mode::Secrets(sources) => sources.iter().map(describe).collect(),
            Mode::Pki { files, sealing } => {
                let own = format!("the certificate in {}", files.certificate.display());
                let trusted = format!("the authorities in {}", files.authorities.display());
                [own, trusted].into_iter().chain(sealing.iter().map(describe)).collect()
            }
        }
    }

    /// Uses a secret of this user on this machine. This is the default.
    ///
    /// The secret is in the file `$HOME/.local/state/exosphere/<cluster>.secret`, which the node creates if
    /// it is missing. If the node cannot use that file, it logs a warning and uses `$XDG_RUNTIME_DIR/exosphere`.
    /// No other machine knows the secret, so a node that others can reach does not start with it.
    ///
    /// On Windows, the folder is `%USERPROFILE%\.local\state\exosphere`, and the node does not check access rights.
    pub fn auto() -> Self {
        Self(Mode::Auto)
    }

    /// Uses a secret that all nodes are given: 16 to 1,024 bytes. They must be random, since anyone who dials
    /// a node gets its certificate, and can test guesses against that.
    pub fn secret(secret: impl Into<Vec<u8>>) -> Self {
        Self(Mode::Secrets(vec![Source::Bytes(secret.into())]))
    }

    /// Uses the secret in a file. If the file is missing, the node creates it with a new secret.
    ///
    /// Only the user that runs the node may have access to the file. Files that root owns, and files on a
    /// read-only mount, are how orchestrators hand over secrets: the node uses them, and logs a warning if
    /// everybody can read them.
    pub fn secret_file(path: impl Into<PathBuf>) -> Self {
        Self(Mode::Secrets(vec![Source::File(path.into())]))
    }

    /// Uses a passphrase that all nodes are given, and that a person has chosen: at least 12 bytes.
    ///
    /// Argon2id stretches it (64 MiB of memory, 3 passes, 4 lanes), which takes a fraction of a second when
    /// the node starts. A good passphrase is still weaker than random bytes.
    pub fn passphrase(passphrase: impl Into<String>) -> Self {
        Self(Mode::Secrets(vec![Source::Passphrase(passphrase.into())]))
    }

    /// Uses certificates of your own authority, in PEM files. `authorities` has the authorities whose nodes
    /// are accepted. `certificate` has the node's own certificate, followed by the intermediate ones, and
    /// `key` has its private key.
    ///
    /// A node's certificate is for the DNS name `exosphere` and the URI `exo://<cluster>/node`, and
    /// may be used by servers and clients. In the URI, every byte except letters, digits, `-` and `_` is
    /// written as `%` and two digits. Several nodes may have the same certificate.
    ///
    /// The node checks the files every five seconds, and uses changed ones from the next connection on. If
    /// it cannot use them, it logs a warning and keeps those that it has. Certificates are not revoked:
    /// let them be valid for days, and renew them.
    ///
    /// These commands make a CA, and a certificate for one node of the cluster `chat`:
    ///
    /// ```sh
    /// # Once: the CA's key and certificate.
    /// cat > ca.cnf <<END
    /// [req]
    /// distinguished_name = name
    /// [name]
    /// [authority]
    /// basicConstraints = critical, CA:TRUE
    /// keyUsage = critical, keyCertSign
    /// END
    /// (umask 077; openssl ecparam -name prime256v1 -genkey -noout -out ca.key)
    /// openssl req -new -x509 -sha256 -key ca.key -days 3650 -subj "/CN=nodes of our chat" \
    ///     -config ca.cnf -extensions authority -out ca.pem
    ///
    /// # For each node: a key, and a certificate that the CA signs.
    /// cat > node.ext <<END
    /// subjectAltName = DNS:exosphere, URI:exo://chat/node
    /// extendedKeyUsage = serverAuth, clientAuth
    /// basicConstraints = CA:FALSE
    /// END
    /// (umask 077; openssl ecparam -name prime256v1 -genkey -noout -out node1.key)
    /// openssl req -new -sha256 -key node1.key -subj "/CN=node 1" -config ca.cnf -out node1.csr
    /// openssl x509 -req -sha256 -in node1.csr -CA ca.pem -CAkey ca.key -CAcreateserial -days 30 \
    ///     -extfile node.ext -out node1.pem
    /// ```
    ///
    /// The keys use the curve P-256 (`prime256v1`), so that the commands work with both OpenSSL and the LibreSSL of
    /// macOS. Nodes also accept Ed25519 keys.
    pub fn pki(
        authorities: impl Into<PathBuf>,
        certificate: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        let files = PkiFiles {
            authorities: authorities.into(),
            certificate: certificate.into(),
            key: key.into(),
        };
        Self(Mode::Pki { files, sealing: Vec::new() })
    }

    /// Also accepts nodes that have the secret of `other`, so that a secret can be changed while the
    /// cluster runs. Restart every node three times: with the old secret and accepting the new one, with
    /// the new one and accepting the old one, and with the new one alone. A node may have four secrets.
    ///
    /// This is for secrets only: a file of authorities may hold several.
    #[must_use]
    pub fn accepting(self, other: Self) -> Self {
        match (self.0, other.0) {
            (Mode::Secrets(mut own), Mode::Secrets(others)) => {
                own.extend(others);
                Self(Mode::Secrets(own))
            }
            _ => Self(Mode::Conflicting(ConflictingModes::Accepting)),
        }
    }

    /// Adds a secret to certificates. It encrypts what everybody can see: the beacons of
    /// [`Discovery::multicast`](crate::Discovery::multicast), and the cookies of
    /// [`Builder::browser_cookies`](crate::Builder::browser_cookies). It gives no access to the cluster.
    ///
    /// Without this secret, the id by which clients recognize their cluster depends only on the cluster's name.
    #[must_use]
    pub fn sealing(self, secret: Self) -> Self {
        match (self.0, secret.0) {
            (Mode::Pki { files, .. }, Mode::Secrets(sealing)) => Self(Mode::Pki { files, sealing }),
            _ => Self(Mode::Conflicting(ConflictingModes::Sealing)),
        }
    }

    /// Returns whether nodes of other machines can have the same credentials.
    pub(crate) fn is_shared(&self) -> bool {
        !matches!(self.0, Mode::Auto)
    }

    /// Reads the files and derives the keys. It may block for a second.
    pub(crate) fn load(&self, cluster: &str) -> Result<Credentials, SecurityError> {
        match &self.0 {
            Mode::Auto => Credentials::of_secrets(&[Secret::of_user(cluster)?.forms()], cluster),
            Mode::Secrets(sources) => {
                Credentials::of_secrets(&load_all(sources, cluster)?, cluster)
            }
            Mode::Pki { files, sealing } => {
                Credentials::of_files(files, &load_all(sealing, cluster)?, cluster)
            }
            Mode::Conflicting(mixed) => Err((*mixed).into()),
        }
    }
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Mode::Auto => f.write_str("Security::auto()"),
            Mode::Secrets(secrets) => write!(f, "Security of {} secrets", secrets.len()),
            Mode::Pki { files, .. } => f.debug_tuple("Security").field(files).finish(),
            Mode::Conflicting(mixed) => f.debug_tuple("Security").field(mixed).finish(),
        }
    }
}

impl Source {
    /// Loads the secret, and returns it as given, followed by its variants that differ only in white space or text
    /// encoding.
    fn load(&self, cluster: &str) -> Result<Vec<Secret>, SecurityError> {
        match self {
            Self::Bytes(bytes) => Ok(Secret::from_bytes(bytes.clone())?.forms()),
            Self::File(path) => Ok(Secret::load_or_create(path)?.forms()),
            Self::Passphrase(passphrase) => {
                let mut forms = vec![Secret::from_passphrase(passphrase, cluster)?];
                // Argon2id is slow, so the only other form is the passphrase with white space trimmed.
                let plain = passphrase.trim_matches(is_blank);
                if plain != passphrase {
                    forms.extend(Secret::from_passphrase(plain, cluster).ok());
                }
                Ok(forms)
            }
        }
    }
}

fn load_all(sources: &[Source], cluster: &str) -> Result<Vec<Vec<Secret>>, SecurityError> {
    match sources.len() {
        0..=MAX_SECRETS => sources.iter().map(|source| source.load(cluster)).collect(),
        count => Err(SecurityError::TooMany { count }),
    }
}

/// Two kinds of security that cannot be combined.
#[derive(Clone, Copy, Debug, Error)]
pub(crate) enum ConflictingModes {
    #[error("`Security::accepting` works only with secrets, not with certificates")]
    Accepting,
    #[error("`Security::sealing` must be called on `Security::pki`, with a secret as its argument")]
    Sealing,
}

/// Why a node has no credentials. It was not started.
#[derive(Debug, Error)]
pub(crate) enum SecurityError {
    /// The configured secret or passphrase is invalid. Trying again does not help.
    #[error(transparent)]
    Given(#[from] InvalidSecret),
    /// Incompatible kinds of security were combined. Trying again does not help.
    #[error(transparent)]
    Conflicting(#[from] ConflictingModes),
    /// The certificates cannot be used. Trying again helps once the files have changed.
    #[error(transparent)]
    Pki(#[from] PkiError),
    /// The secret cannot be loaded. The inner error says how to fix that.
    #[error(transparent)]
    Secret(#[from] SecretError),
    /// Too many secrets are configured. Trying again does not help.
    #[error("there are {count} secrets, but a node may have only {MAX_SECRETS}")]
    TooMany { count: usize },
}

/// How many secrets a node may have: the one that it presents, and those that it accepts during a change.
const MAX_SECRETS: usize = 4;

/// The certificates that a node shows to its peers, and the keys that seal what it sends to everybody.
#[derive(Debug)]
pub(crate) struct Credentials {
    pub(crate) identity: TlsIdentity,
    /// The keys that all nodes have. The first key encrypts, and any of them decrypts. There are none if the
    /// node has certificates and no secret.
    pub(crate) shared: Vec<Keys>,
    /// The keys for this node's QUIC endpoint.
    pub(crate) own: Keys,
    /// The certificate files to watch.
    pub(crate) files: Option<PkiFiles>,
}

impl Credentials {
    /// Returns the credentials of a node that has these secrets, each in all its forms. The node presents a
    /// certificate of the first secret.
    fn of_secrets(secrets: &[Vec<Secret>], cluster: &str) -> Result<Self, SecurityError> {
        let (first, others) = secrets.split_first().expect("a node has at least one secret");
        let forms = derive(first, cluster);
        let others = derive(others.iter().flatten(), cluster);
        let identity = TlsIdentity::derive(&forms, &others).map_err(PkiError::Made)?;
        let own = forms[0].clone();
        let shared = [forms, others].concat();
        Ok(Self { identity, shared, own, files: None })
    }

    /// Returns the credentials of a node that uses certificate files. `sealing` has the secrets that nodes share
    /// besides, for example to encrypt beacons, each in all its spellings. It may be empty.
    fn of_files(
        files: &PkiFiles,
        sealing: &[Vec<Secret>],
        cluster: &str,
    ) -> Result<Self, SecurityError> {
        let identity = files.load(cluster)?;
        // Only this node, and nodes with the same certificate, can derive these keys.
        let key = digest::digest(&digest::SHA256, identity.private_key());
        let own = Secret::from_bytes(key.as_ref().to_vec())?;
        let own = Keys::derive(&own, cluster);
        let shared = derive(sealing.iter().flatten(), cluster);
        Ok(Self { identity, shared, own, files: Some(files.clone()) })
    }
}

fn derive<'a>(secrets: impl IntoIterator<Item = &'a Secret>, cluster: &str) -> Vec<Keys> {
    secrets.into_iter().map(|secret| Keys::derive(secret, cluster)).collect()
}

/// The PEM files of the authorities, the certificate and the key.
#[derive(Clone, Debug)]
pub(crate) struct PkiFiles {
    authorities: PathBuf,
    certificate: PathBuf,
    key: PathBuf,
}

impl PkiFiles {
    /// Reads the files, and checks that a node of `cluster` can use them today.
    pub(crate) fn load(&self, cluster: &str) -> Result<TlsIdentity, PkiError> {
        let read_error = |path: &Path| {
            let path = path.to_owned();
            move |source| PkiError::Pem { path, source }
        };
        let authorities =
            pem::certificates(&self.authorities).map_err(read_error(&self.authorities))?;
        let chain = pem::certificates(&self.certificate).map_err(read_error(&self.certificate))?;
        let key = pem::private_key(&self.key).map_err(read_error(&self.key))?;
        let unfit = |source| PkiError::Unfit { path: self.certificate.clone(), source };
        let identity = TlsIdentity::check(authorities, chain, key, cluster).map_err(unfit)?;
        // This fails if the key does not belong to the certificate.
        identity.server_config().map_err(unfit)?;
        Ok(identity)
    }

    /// Returns a file with a certificate that needs a renewal at the time `now`. A pipe cannot be read again, and is left out.
    pub(crate) fn first_expiry(&self, now: UnixTime) -> Option<(&Path, Expiry)> {
        let paths = [&*self.certificate, &*self.authorities];
        paths.into_iter().filter(|path| path.is_file()).find_map(|path| {
            let certificates = pem::certificates(path).ok()?;
            let lifetimes: Vec<_> = certificates.iter().filter_map(Lifetime::of).collect();
            Some((path, Expiry::first_due(&lifetimes, now)?))
        })
    }

    pub(crate) fn certificate(&self) -> &Path {
        &self.certificate
    }

    /// Returns the hashes of the files, by which a change is detected.
    pub(crate) fn stamps(&self) -> FileHashes {
        FileHashes::of([&*self.authorities, &*self.certificate, &*self.key])
    }
}

/// Why there is no certificate that the node can use.
#[derive(Debug, Error)]
pub(crate) enum PkiError {
    /// No certificate can be derived from the secret. Trying again does not help.
    #[error("cannot make a certificate from the secret")]
    Made(#[source] IdentityError),
    /// A PEM file cannot be read. Trying again helps once the file has changed.
    #[error("cannot read the certificate or key in {}", path.display())]
    Pem { path: PathBuf, source: PemError },
    /// Peers would reject the certificate. Trying again helps with another certificate.
    #[error("no node of this cluster would accept the certificate in {}", path.display())]
    Unfit { path: PathBuf, source: IdentityError },
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(security: &Security) -> String {
        security.load("chat").unwrap_err().to_string()
    }

    #[test]
    fn invalid_combinations_are_refused() {
        let secret = || Security::secret([7; 16]);
        let pki = || Security::pki("ca", "certificate", "key");
        for security in [Security::auto(), pki()] {
            assert!(refused(&security.accepting(secret())).contains("accepting"));
        }
        assert!(refused(&secret().accepting(pki())).contains("accepting"));
        assert!(refused(&secret().sealing(secret())).contains("sealing"));
        assert!(refused(&pki().sealing(Security::auto())).contains("sealing"));
    }

    #[test]
    fn a_node_has_at_most_four_secrets_and_each_must_be_valid() {
        let secrets = |count| {
            let first = Security::secret([0; 16]);
            (1..count).fold(first, |all, n| all.accepting(Security::secret([n; 16])))
        };
        assert_eq!(secrets(4).load("chat").unwrap().shared.len(), 4);
        assert!(refused(&secrets(5)).contains("5 secrets"));
        assert!(
            refused(&secrets(2).accepting(Security::secret([7; 15]))).contains("it has 15 bytes")
        );
    }

    #[test]
    fn the_debug_form_shows_no_secret() {
        let security = Security::secret("0123456789abcdef").accepting(Security::passphrase("abc"));
        assert_eq!(format!("{security:?}"), "Security of 2 secrets");
    }
}
