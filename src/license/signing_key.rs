//! The keys of a vendor: the secret one that signs licences, and the public one that checks them.

use std::{fmt, str::FromStr};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64};
use ed25519_dalek::{Signature, Signer, VerifyingKey};
use ring::rand::{Random, SystemRandom, generate};
use thiserror::Error;

use super::{Grant, InvalidLicense, License, VERSION};
use crate::base::text_encoding::{Contents, compact};

/// The start of a secret key as text.
const PREFIX: &str = "exosphere-vendor-secret:";

/// The secret key with which a vendor signs licences. It must not be in an application or in a repository.
///
/// Its debug form does not show the key. [`to_text`](Self::to_text) does, and [`FromStr`] reads that text.
#[derive(Clone)]
pub struct SigningKey(ed25519_dalek::SigningKey);

impl SigningKey {
    /// Generates a new key from the system's random numbers.
    pub fn generate() -> Self {
        let random: Random<[u8; 32]> =
            generate(&SystemRandom::new()).expect("the operating system has randomness");
        Self::from_bytes(random.expose())
    }

    /// Returns the key with these bytes, which must come from a good source of random numbers.
    pub fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(ed25519_dalek::SigningKey::from_bytes(&bytes))
    }

    /// Reads a key from the bytes of a file. Line ends, white space and byte order marks do not
    /// matter. The file is UTF-8, or UTF-16 with such a mark.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidKey`] if this is not the secret key of a vendor.
    pub fn read(file: impl AsRef<[u8]>) -> Result<Self, InvalidKey> {
        read_key(file.as_ref(), Contents::SigningKey, PREFIX, |bytes| Some(Self::from_bytes(bytes)))
    }

    /// Returns the public key that belongs to this key.
    pub fn public_key(&self) -> PublicKey {
        PublicKey(self.0.verifying_key())
    }

    /// Signs a grant, and returns the licence.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidLicense::Names`] if the token would be longer than [`License::MAX_BYTES`].
    pub fn issue(&self, grant: &Grant) -> Result<License, InvalidLicense> {
        match License::verify(self.sign_payload(&grant.to_payload()), &[self.public_key()]) {
            Err(InvalidLicense::TooLong { .. }) => Err(InvalidLicense::Names),
            issued => issued,
        }
    }

    /// Returns a signed token with this payload, whatever that is.
    pub(crate) fn sign_payload(&self, payload: &[u8]) -> String {
        let signed = format!("{VERSION}.{}", BASE64.encode(payload));
        let signature = BASE64.encode(self.0.sign(signed.as_bytes()).to_bytes());
        format!("{signed}.{signature}")
    }

    /// Returns the key as text: one line, to be kept where only the vendor can read it.
    pub fn to_text(&self) -> String {
        format!("{PREFIX}{}", BASE64.encode(self.0.as_bytes()))
    }
}

impl FromStr for SigningKey {
    type Err = InvalidKey;

    fn from_str(text: &str) -> Result<Self, InvalidKey> {
        Self::read(text)
    }
}

impl fmt::Debug for SigningKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SigningKey").field(&self.public_key()).finish_non_exhaustive()
    }
}

/// The start of a public key as text.
const VENDOR_PREFIX: &str = "exosphere-vendor:";

/// The public key that checks the licences of a vendor.
///
/// Its text form, which [`FromStr`] reads, is one line: `exosphere-vendor:` and 32 bytes in base64url.
#[derive(Clone, Copy, Eq, Hash, PartialEq)]
pub struct PublicKey(VerifyingKey);

/// The error of a text that is not a vendor's key. Use another file, or the whole of this one.
#[derive(Clone, Copy, Eq, Error, PartialEq)]
#[error("{}", self.sentence())]
#[non_exhaustive]
pub struct InvalidKey {
    wanted: Contents,
    prefix: &'static str,
    found: Option<Contents>,
}

debug_as_sentence!(InvalidKey);

impl InvalidKey {
    /// Returns the error text for input that is not the wanted kind of key. It names what was found instead, if that is
    /// known, and otherwise says what such a key looks like.
    fn sentence(&self) -> String {
        let wanted = self.wanted.name();
        match self.found.filter(|found| *found != self.wanted) {
            Some(found @ Contents::OtherEncoding) => format!("this is {}", found.name()),
            Some(found) => format!("this is {}, not {wanted}", found.name()),
            None => {
                let begins = format!("it is one line that begins with {}", self.prefix);
                format!("this is not {wanted}, or a part is missing: {begins}")
            }
        }
    }
}

impl PublicKey {
    /// Reads a key from the bytes of a file. Line ends, white space and byte order marks do not
    /// matter. The file is UTF-8, or UTF-16 with such a mark.
    ///
    /// # Errors
    ///
    /// Returns [`InvalidKey`] if this is not the public key of a vendor.
    pub fn read(file: impl AsRef<[u8]>) -> Result<Self, InvalidKey> {
        read_key(file.as_ref(), Contents::VendorKey, VENDOR_PREFIX, |bytes| {
            VerifyingKey::from_bytes(&bytes).ok().filter(|key| !key.is_weak()).map(Self)
        })
    }

    /// Returns whether this key has signed `text`. The check is strict: there is one signature for
    /// each key and text, and a weak key signs nothing.
    pub(super) fn has_signed(&self, text: &[u8], signature: &Signature) -> bool {
        self.0.verify_strict(text, signature).is_ok()
    }
}

impl FromStr for PublicKey {
    type Err = InvalidKey;

    fn from_str(text: &str) -> Result<Self, InvalidKey> {
        Self::read(text)
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{VENDOR_PREFIX}{}", BASE64.encode(self.0.as_bytes()))
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Reads the text form of a key: `prefix`, and then the bytes for `parse` in base64url.
fn read_key<K>(
    file: &[u8],
    wanted: Contents,
    prefix: &'static str,
    parse: fn([u8; 32]) -> Option<K>,
) -> Result<K, InvalidKey> {
    let read = || parse(BASE64.decode(compact(file).strip_prefix(prefix)?).ok()?.try_into().ok()?);
    read().ok_or_else(|| InvalidKey { wanted, prefix, found: Contents::of(file) })
}
