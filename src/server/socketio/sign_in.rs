//! Signs a client in with the `token` of its `auth`.
//!
//! The token arrives with the CONNECT packet of a namespace, after the request. It becomes that request's
//! `Authorization` header, so the application's one `authenticate` function serves these clients too.

use http::HeaderValue;
use serde::Deserialize;

use super::connection::EngineConnection;
use crate::hub::{Rejection, Requester};

const SCHEME: &str = "Bearer ";

#[derive(Deserialize)]
struct Credentials {
    token: Option<String>,
}

impl EngineConnection {
    /// Returns the client as the gate sees it in a namespace to which it has sent `auth`.
    ///
    /// # Errors
    ///
    /// The token cannot be the value of a header.
    pub(super) fn requester(&self, auth: &str) -> Result<Requester, Rejection> {
        let mut requester = self.client.with_auth(auth);
        if self.endpoint.settings.auth_token
            && let Some(value) = authorization(auth)?
        {
            requester.set_authorization(value);
        }
        Ok(requester)
    }
}

/// Returns the `Authorization` header for the token in `auth`, if there is one.
fn authorization(auth: &str) -> Result<Option<HeaderValue>, Rejection> {
    let invalid = || Rejection::new("`auth.token` must be a string without control characters");
    let Credentials { token } = serde_json::from_str(auth).map_err(|_| invalid())?;
    let Some(token) = token.filter(|token| !token.is_empty()) else { return Ok(None) };
    let token = token.strip_prefix(SCHEME).unwrap_or(&token);
    let mut value =
        HeaderValue::from_bytes(format!("{SCHEME}{token}").as_bytes()).map_err(|_| invalid())?;
    value.set_sensitive(true);
    Ok(Some(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_becomes_a_bearer_token_or_is_refused() {
        for auth in [r#"{"token":"a"}"#, r#"{"token":"Bearer a","pid":7}"#] {
            assert_eq!(authorization(auth).unwrap().unwrap(), "Bearer a");
        }
        let accented = authorization(r#"{"token":"\u00e9"}"#).unwrap().unwrap();
        assert_eq!(accented.as_bytes(), "Bearer \u{e9}".as_bytes());
        for auth in ["{}", r#"{"token":null}"#, r#"{"token":""}"#] {
            assert_eq!(authorization(auth).unwrap(), None);
        }
        for auth in [r#"{"token":7}"#, r#"{"token":"a\r\nb"}"#] {
            assert!(authorization(auth).is_err(), "{auth}");
        }
    }
}
