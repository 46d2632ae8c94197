//! The example `rooms` with a real sign-in: clients connect to `/live` with a JSON Web Token that is signed with ES256.
//! `benches/side-by-side` measures it.
//!
//! `TOKEN_KEY` is the issuer's public key: an uncompressed point, in base64url.

use std::{
    env,
    error::Error,
    time::{Duration, UNIX_EPOCH},
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use exosphere::{
    Node,
    live::{bearer::Bearer, *},
};
use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
use serde::{Deserialize, Serialize};

type Key = UnparsedPublicKey<Vec<u8>>;

#[derive(Deserialize)]
struct Payload {
    sub: String,
    exp: u32,
}

#[derive(Serialize)]
struct Said {
    by: Principal,
    text: String,
}

const SAID: Event<Said> = Event::new("said");

/// Returns what a token says, if its signature is valid.
fn verify(token: &str, key: &Key) -> Option<Payload> {
    let (signed, signature) = token.rsplit_once('.')?;
    key.verify(signed.as_bytes(), &URL_SAFE_NO_PAD.decode(signature).ok()?).ok()?;
    let (_header, payload) = signed.split_once('.')?;
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).ok()?).ok()
}

/// Returns the user of a valid token. The node refuses one that has expired.
async fn sign_in(State(key): State<Key>, Bearer(token): Bearer) -> Result<Principal> {
    let Some(Payload { sub, exp }) = verify(&token, &key) else {
        return refuse("unauthorized", "The token is invalid.");
    };
    Ok(Principal::new(&sub)?.until(UNIX_EPOCH + Duration::from_secs(exp.into())))
}

async fn say(room: Topic, by: Principal, Data(text): Data<String>) -> Result {
    Ok(room.emit(SAID, Said { by, text }).await?)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let key = env::var("TOKEN_KEY").map_err(|_| "set TOKEN_KEY to the issuer's public key")?;
    let key = URL_SAFE_NO_PAD.decode(key).map_err(|_| "TOKEN_KEY must be base64url")?;
    let app = App::with_state(Key::new(&ECDSA_P256_SHA256_FIXED, key))
        .sign_in(sign_in)
        .channel("/chat/{room}", Channel::new(signed_in).on("say", say));
    let node = Node::builder("chat").mount(app).from_env().start().await?;
    Ok(node.serve("127.0.0.1:8080").await?)
}
