//! Sign-in with JSON Web Tokens. A page trades its refresh token for short access tokens, and connects with those.

use std::time::{Duration, UNIX_EPOCH};

use axum::{
    Router,
    body::Bytes,
    extract::State,
    http::{Response, StatusCode, request::Parts},
    routing::post,
};
use exosphere::{HandlerError, Message, Principal, Refusal, Session};
use jsonwebtoken::{DecodingKey, EncodingKey, Header, Validation, get_current_timestamp};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::board::{NAME_RULE, is_name};

/// How long a sign-in lasts.
const REFRESH_SECONDS: u64 = 24 * 60 * 60;

#[derive(Clone)]
pub(crate) struct Tokens {
    encoding: EncodingKey,
    decoding: DecodingKey,
    access_seconds: u64,
}

impl Tokens {
    pub(crate) fn new(secret: &str, access_seconds: u64) -> anyhow::Result<Self> {
        let encoding = EncodingKey::from_secret(secret.as_bytes())?;
        Ok(Self {
            encoding,
            decoding: DecodingKey::from_secret(secret.as_bytes())?,
            access_seconds,
        })
    }

    pub(crate) fn routes(self) -> Router {
        Router::new()
            .route("/api/sign-in", post(sign_in))
            .route("/api/token", post(renew))
            .with_state(self)
    }

    /// Says who makes a request. The token is in the query, because a page cannot add a header to a WebSocket.
    pub(crate) async fn authenticate(
        self,
        request: Parts,
    ) -> Result<Option<Principal>, Response<Bytes>> {
        let query = request.uri.query().unwrap_or_default();
        if let Some(token) = query.split('&').find_map(|pair| pair.strip_prefix("token="))
            && let Some(claims) = self.verify(token, "access")
            && let Ok(user) = Principal::new(&claims.sub)
        {
            // With `until`, the client gets a new token in time, and keeps its session.
            return Ok(Some(user.until(UNIX_EPOCH + Duration::from_secs(claims.exp))));
        }
        let mut response = Response::new(Bytes::from("Please sign in."));
        *response.status_mut() = StatusCode::UNAUTHORIZED;
        Err(response)
    }

    /// Returns an access token. Check here that the user still exists.
    fn trade(&self, refresh: &str) -> Option<String> {
        let claims = self.verify(refresh, "refresh")?;
        Some(self.issue(claims.sub, "access", self.access_seconds))
    }

    fn issue(&self, user: String, audience: &str, seconds: u64) -> String {
        let claims =
            Claims { sub: user, aud: audience.to_owned(), exp: get_current_timestamp() + seconds };
        jsonwebtoken::encode(&Header::default(), &claims, &self.encoding)
            .expect("the key suits HS256")
    }

    fn verify(&self, token: &str, audience: &str) -> Option<Claims> {
        let mut validation = Validation::default();
        validation.set_audience(&[audience]);
        Some(jsonwebtoken::decode(token, &self.decoding, &validation).ok()?.claims)
    }
}

#[derive(Deserialize, Serialize)]
struct Claims {
    sub: String,
    aud: String,
    exp: u64,
}

type Answer = Result<String, (StatusCode, &'static str)>;

/// Returns a refresh token. Check a password here: in this example, anybody can be anybody.
async fn sign_in(State(tokens): State<Tokens>, name: String) -> Answer {
    if !is_name(&name) {
        return Err((StatusCode::BAD_REQUEST, NAME_RULE));
    }
    Ok(tokens.issue(name, "refresh", REFRESH_SECONDS))
}

async fn renew(State(tokens): State<Tokens>, refresh: String) -> Answer {
    tokens.trade(&refresh).ok_or((StatusCode::UNAUTHORIZED, "Please sign in again."))
}

/// Does the same over a page's connection. Without a load balancer, `/api/token` dies with the page's first node.
pub(crate) async fn spare_token(
    tokens: Tokens,
    session: Session,
    message: Message,
) -> Result<(), HandlerError> {
    let token = tokens.trade(&message.parse_json::<String>()?);
    let token = token.ok_or_else(|| Refusal::new("Please sign in again."))?;
    session.answer(json!({ "token": token, "seconds": tokens.access_seconds })).await?;
    Ok(())
}
