//! Who somebody is. This is the file that a product replaces by its own sign-in.
//!
//! There are no passwords. A name belongs to the browser that used it first, because that has the token: the
//! name, the time at which the token ends, and a signature that only the nodes can make.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use exosphere::live::*;
use ring::hmac;

/// How long a token is valid. The page gets a new one each time it is loaded.
const VALID_FOR: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Makes and reads the tokens of all nodes.
#[derive(Clone)]
pub(crate) struct Tokens {
    key: hmac::Key,
}

impl Tokens {
    pub(crate) fn new(secret: &[u8]) -> Self {
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, secret) }
    }

    /// Returns a token with which somebody is `name` for a month.
    pub(crate) fn issue(&self, name: &str) -> String {
        let claim = format!("{name}.{}", (now() + VALID_FOR).as_secs());
        let signature = hmac::sign(&self.key, claim.as_bytes());
        format!("{claim}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    /// Returns whose token this is, if it is valid.
    pub(crate) fn read(&self, token: &str) -> Option<Principal> {
        let (claim, signature) = token.rsplit_once('.')?;
        let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
        hmac::verify(&self.key, claim.as_bytes(), &signature).ok()?;
        let (name, end) = claim.rsplit_once('.')?;
        let end = Duration::from_secs(end.parse().ok()?);
        let is_valid = now() < end;
        // The node ends the connection with the token, unless the client renews it.
        is_valid.then(|| Principal::new(name).ok())?.map(|it| it.until(UNIX_EPOCH + end))
    }
}

/// Says who a client is, by its token.
pub(crate) async fn sign_in(
    State(tokens): State<Tokens>,
    token: Option<Bearer>,
) -> Result<Principal> {
    match token.and_then(|Bearer(token)| tokens.read(&token)) {
        Some(user) => Ok(user),
        None => refuse("unauthorized", "Sign in first."),
    }
}

#[expect(clippy::disallowed_methods, reason = "the example is no node")]
fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}
