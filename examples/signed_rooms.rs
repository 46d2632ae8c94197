//! The example `rooms` with a real sign-in: clients connect to `/live?token=JWT`, and the token is signed with ES256.
//! `benches/side-by-side` measures it.
//!
//! `TOKEN_KEY` is the issuer's public key: an uncompressed point, in base64url. `REMEMBER_ACCESS_S` is how long a node
//! remembers that a user may push, in seconds.

use std::{
    env,
    error::Error,
    time::{Duration, UNIX_EPOCH},
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use exosphere::{Access, Close, Message, Node, Principal, Refusal, Session, http::request::Parts};
use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};

#[derive(serde::Deserialize)]
struct Claims {
    sub: String,
    exp: u32,
}

/// Returns the user of a valid token. The node refuses one that has expired.
fn user_of(request: &Parts, key: &[u8]) -> Option<Principal> {
    let token = request.uri.query()?.split('&').find_map(|pair| pair.strip_prefix("token="))?;
    let (signed, signature) = token.rsplit_once('.')?;
    let signature = URL_SAFE_NO_PAD.decode(signature).ok()?;
    let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, key);
    key.verify(signed.as_bytes(), &signature).ok()?;

    let (_header, claims) = signed.split_once('.')?;
    let claims: Claims = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(claims).ok()?).ok()?;
    let expiry = UNIX_EPOCH + Duration::from_secs(claims.exp.into());
    Some(Principal::new(&claims.sub).ok()?.until(expiry))
}

async fn signed_in(access: Access) -> Result<(), Refusal> {
    access.principal().ok_or_else(|| Refusal::new("sign in first"))?;
    Ok(())
}

async fn chat(session: Session, message: Message) -> Result<(), Close> {
    session.topic().publish(message).await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let key = env::var("TOKEN_KEY").map_err(|_| "set TOKEN_KEY to the issuer's public key")?;
    let key = URL_SAFE_NO_PAD.decode(key).map_err(|_| "TOKEN_KEY must be base64url")?;
    let seconds = env::var("REMEMBER_ACCESS_S").map_or(Ok(30), |seconds| seconds.parse());
    let seconds = seconds.map_err(|_| "REMEMBER_ACCESS_S must be a whole number")?;

    let node = Node::builder("chat")
        .route("/live", async |_: Session, _: Message| Ok(()))
        .authenticate(move |request: Parts| std::future::ready(Ok(user_of(&request, &key))))
        .authorize("/chat/{room}", signed_in)
        .remember_access(Duration::from_secs(seconds))
        .route("/chat/{room}", chat)
        .from_env()
        .start()
        .await?;
    Ok(node.serve("127.0.0.1:8080").await?)
}
