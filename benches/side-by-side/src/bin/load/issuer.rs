//! The tokens with which clients sign in: JWTs with ES256, and the claims `sub` and `exp`.

use std::{io, sync::Arc, time::Duration};

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use ring::{
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair},
};
use serde_json::json;

use crate::meter;

/// Longer than any measurement, so no client has to refresh its token.
const LIFETIME: Duration = Duration::from_secs(3_600);

#[derive(Clone, Debug)]
pub(crate) struct Issuer {
    key: Arc<EcdsaKeyPair>,
}

impl Issuer {
    /// Reads a private key as `token-key` prints it: PKCS #8 in base64url.
    pub(crate) fn parse(text: &str) -> io::Result<Self> {
        let der = BASE64_URL_SAFE_NO_PAD.decode(text).map_err(io::Error::other)?;
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let key = EcdsaKeyPair::from_pkcs8(algorithm, &der, &SystemRandom::new())
            .map_err(|reason| io::Error::other(format!("not a private P-256 key: {reason}")))?;
        Ok(Self { key: Arc::new(key) })
    }

    /// Returns a signed token for `user`.
    pub(crate) fn token(&self, user: &str) -> String {
        let claims = json!({ "sub": user, "exp": (meter::unix_time() + LIFETIME).as_secs() });
        let header = BASE64_URL_SAFE_NO_PAD.encode(r#"{"alg":"ES256","typ":"JWT"}"#);
        let signed = format!("{header}.{}", BASE64_URL_SAFE_NO_PAD.encode(claims.to_string()));
        let signature = self.key.sign(&SystemRandom::new(), signed.as_bytes());
        let signature = signature.expect("the system has random numbers");
        format!("{signed}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature))
    }
}
