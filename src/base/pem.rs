//! Reads certificates and keys from PEM files, tolerating variations in encoding and layout. Also detects
//! changes of their contents.
//!
//! A file is first parsed unchanged, except that a byte order mark is stripped: it would hide just the first
//! certificate. Lines are repaired only if that misses a certificate that is not indented, because a certificate may be
//! indented on purpose, for example.

use std::{
    fs,
    hash::{DefaultHasher, Hasher},
    path::Path,
};

use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem, pem::PemObject};
use thiserror::Error;

use super::text_encoding::{Contents, decode, repair_pem};

/// Reads the certificates in a PEM file, of which there must be at least one.
///
/// If fewer can be parsed than the file has `BEGIN CERTIFICATE` lines, this repairs the file's white space and tries
/// again. If some are still missing, it fails.
pub(crate) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let bytes = read(path)?;
    let parse_all = |pem: &[u8]| CertificateDer::pem_slice_iter(pem).collect::<Result<Vec<_>, _>>();
    let text = decode(&bytes);
    let begin_lines = count_begin_lines(&text).max(1);
    let found = match parse_all(text.as_bytes()) {
        Ok(found) if found.len() >= begin_lines => return Ok(found),
        Ok(_) => pem::Error::NoItemsFound,
        Err(error) => error,
    };
    match parse_all(repair_pem(&bytes).as_bytes()) {
        Ok(repaired) if repaired.len() >= begin_lines => Ok(repaired),
        Ok(repaired) if !repaired.is_empty() => Err(PemError::Contents(format!(
            "only {} of its {begin_lines} certificates are complete",
            repaired.len()
        ))),
        _ => Err(PemError::of(&bytes, PemKind::Certificate, found)),
    }
}

/// Returns how many certificates begin in a text, except those that are indented or commented out.
fn count_begin_lines(text: &str) -> usize {
    let lines = text.lines().filter(|line| !line.starts_with([' ', '\t', '#']));
    lines.map(|line| line.matches("-----BEGIN CERTIFICATE-----").count()).sum()
}

/// Reads the first private key in a file.
pub(crate) fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, PemError> {
    let bytes = read(path)?;
    PrivateKeyDer::from_pem_slice(decode(&bytes).as_bytes()).or_else(|error| {
        let repaired = PrivateKeyDer::from_pem_slice(repair_pem(&bytes).as_bytes());
        repaired.map_err(|_| PemError::of(&bytes, PemKind::PrivateKey, error))
    })
}

fn read(path: &Path) -> Result<Vec<u8>, PemError> {
    fs::read(path).map_err(|error| PemError::Pem(pem::Error::Io(error)))
}

/// The reason why a file yields no certificate or no key. Use another file.
#[derive(Debug, Error)]
pub(crate) enum PemError {
    /// The file cannot be read, or is damaged.
    #[error(transparent)]
    Pem(pem::Error),
    /// The file holds something else.
    #[error("{0}")]
    Contents(String),
}

impl PemError {
    /// Returns an error that says what the file holds instead of the `wanted` item, or how that item is damaged.
    fn of(bytes: &[u8], wanted: PemKind, error: pem::Error) -> Self {
        let damaged = || match error {
            pem::Error::MissingSectionEnd { .. } => {
                Self::Contents("it is cut off: a line `-----END` is missing".to_owned())
            }
            error => Self::Pem(error),
        };
        match Contents::of(bytes) {
            Some(Contents::Certificate) if wanted == PemKind::Certificate => damaged(),
            Some(Contents::PrivateKey) if wanted == PemKind::PrivateKey => damaged(),
            Some(contents) => Self::Contents(wanted.mismatch_text(contents)),
            None => Self::Contents(format!(
                "it has no line `-----BEGIN {}-----`, so it is not {} as PEM",
                wanted.label(),
                wanted.name()
            )),
        }
    }
}

/// The expected content of a file.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum PemKind {
    Certificate,
    PrivateKey,
}

impl PemKind {
    const fn label(self) -> &'static str {
        match self {
            Self::Certificate => "CERTIFICATE",
            Self::PrivateKey => "PRIVATE KEY",
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Certificate => "a certificate",
            Self::PrivateKey => "a private key",
        }
    }

    /// Returns the error text for a file that should hold `self`, but holds `contents`. If a command can convert the
    /// file, the text names it.
    fn mismatch_text(self, contents: Contents) -> String {
        let convert = match (self, contents) {
            (Self::Certificate, Contents::Der) => "openssl x509 -inform der -in FILE",
            (Self::PrivateKey, Contents::Der) => "openssl pkey -inform der -in FILE",
            (Self::Certificate, Contents::Pkcs12) => "openssl pkcs12 -nokeys -in FILE",
            (Self::PrivateKey, Contents::Pkcs12) => "openssl pkcs12 -nocerts -nodes -in FILE",
            (Self::PrivateKey, Contents::EncryptedKey) => "openssl pkey -in FILE",
            (Self::PrivateKey, Contents::OpenSshKey) => "ssh-keygen -p -m PKCS8 -f FILE",
            (_, Contents::Twice | Contents::Empty | Contents::OtherEncoding) => {
                return format!("this is {}", contents.name());
            }
            _ => return format!("this is {}, not {}", contents.name(), self.name()),
        };
        format!("this is {}: convert it with `{convert}`", contents.name())
    }
}

/// The hashes of the contents of some files.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct FileHashes(Vec<Option<u64>>);

impl FileHashes {
    /// Hashes the files at `paths`, in this order. An unreadable file has no hash. Neither has a pipe, which can be
    /// read only once.
    pub(crate) fn of<'a>(paths: impl IntoIterator<Item = &'a Path>) -> Self {
        let hash = |path: &Path| {
            let contents = if path.is_file() { fs::read(path).ok() } else { None };
            let mut hasher = DefaultHasher::new();
            hasher.write(&contents?);
            Some(hasher.finish())
        };
        Self(paths.into_iter().map(hash).collect())
    }

    /// Returns whether each file has a hash.
    pub(crate) fn are_complete(&self) -> bool {
        self.0.iter().all(Option::is_some)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two certificates and a key, as PEM.
    fn pem() -> (String, String) {
        let make = || rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let (first, second) = (make(), make());
        (first.cert.pem() + &second.cert.pem(), first.signing_key.serialize_pem())
    }

    fn utf16(text: &str) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
    }

    #[test]
    fn a_chain_is_read_whole_or_not_at_all() {
        let (chain, _) = pem();
        let file = tempfile::NamedTempFile::new().unwrap();
        let count = |text: &str| {
            fs::write(file.path(), text).unwrap();
            certificates(file.path()).ok().map(|found| found.len())
        };
        let chain = chain.replace('\r', "");
        assert_eq!(count(&chain.replace("-----\n-----", "----------")), Some(2));
        assert_eq!(count(&chain[..chain.len() - 100]), None);
    }

    #[test]
    fn certificates_and_keys_are_read_however_they_were_saved() {
        let (chain, key) = pem();
        let file = tempfile::NamedTempFile::new().unwrap();
        let saved: [fn(&str) -> Vec<u8>; 7] = [
            |text| text.into(),
            |text| format!("\u{feff}{text}").into(),
            |text| text.replace('\n', "\r\n").into(),
            |text| format!("  {}", text.replace('\n', "\n  ")).into(),
            |text| text.replace('\n', "\\n").into(),
            |text| text.replace("-----B", "\u{a0}-----B").into(),
            utf16,
        ];
        let read = |save: fn(&str) -> Vec<u8>| {
            fs::write(&file, save(&chain)).unwrap();
            let certificates = certificates(file.path()).unwrap();
            fs::write(&file, save(&key)).unwrap();
            (certificates, private_key(file.path()).unwrap().secret_der().to_vec())
        };
        let expected = read(saved[0]);
        assert_eq!(expected.0.len(), 2);
        for (at, save) in saved.into_iter().enumerate() {
            assert_eq!(read(save), expected, "{at}");
        }
    }

    #[test]
    fn utf_16_without_a_byte_order_mark_is_refused_with_advice() {
        let (chain, key) = pem();
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, &utf16(&(chain + &key))[2..]).unwrap();
        let errors =
            [certificates(file.path()).unwrap_err(), private_key(file.path()).unwrap_err()];
        for error in errors {
            assert!(error.to_string().ends_with("save it as UTF-8"), "{error}");
        }
    }

    #[test]
    fn an_indented_certificate_among_others_is_ignored() {
        let (chain, _) = pem();
        let second = chain.rfind("-----BEGIN").unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        for mark in ["", "\u{feff}"] {
            fs::write(&file, format!("{mark}{}  {}", &chain[..second], &chain[second..])).unwrap();
            assert_eq!(certificates(file.path()).unwrap().len(), 1);
        }
    }

    #[test]
    fn the_error_names_what_a_wrong_file_holds_and_what_helps() {
        let (chain, key) = pem();
        let der = CertificateDer::from_pem_slice(chain.as_bytes()).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        let encrypted =
            "-----BEGIN ENCRYPTED PRIVATE KEY-----\nTUlJ\n-----END ENCRYPTED PRIVATE KEY-----\n";
        for (bytes, certificate, private) in [
            (&*der, "DER, not PEM: convert it with `openssl x509", "`openssl pkey -inform der"),
            (key.as_bytes(), "this is a private key, not a certificate", ""),
            (chain.as_bytes(), "", "this is a certificate, not a private key"),
            (encrypted.as_bytes(), "encrypted private key, not a cert", "`openssl pkey -in FILE`"),
            (b"", "an empty file", "an empty file"),
            (b"hello", "no line `-----BEGIN CERTIFICATE-----`", "no line `-----BEGIN PRIVATE KEY"),
            (&chain.as_bytes()[..500], "it is cut off", "this is a certificate, not"),
        ] {
            fs::write(&file, bytes).unwrap();
            let errors = [
                certificates(file.path()).err().map(|error| error.to_string()),
                private_key(file.path()).err().map(|error| error.to_string()),
            ];
            for (error, expected) in errors.into_iter().zip([certificate, private]) {
                let error = error.unwrap_or_default();
                assert!(
                    error.contains(expected) && error.is_empty() == expected.is_empty(),
                    "{error}"
                );
            }
        }
    }
}
