//! The example `rooms` with raw routes, where a message is only its text. `benches/side-by-side` compares the two.

use std::time::Duration;

use exosphere::{Access, Close, Message, Node, Principal, Refusal, Session, http::request::Parts};

/// Trusts `?user=ana`. Check your cookie or token here.
fn user_of(request: &Parts) -> Option<Principal> {
    let name = request.uri.query()?.split('&').find_map(|pair| pair.strip_prefix("user="))?;
    Principal::new(name).ok()
}

async fn signed_in(access: Access) -> Result<(), Refusal> {
    access.principal().ok_or_else(|| Refusal::new("sign in first"))?;
    Ok(())
}

async fn chat(session: Session, message: Message) -> Result<(), Close> {
    session.topic().publish(message).await?; // to the room, on every node
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), exosphere::Error> {
    let node = Node::builder("chat")
        .route("/live", async |_: Session, _: Message| Ok(())) // where pages connect
        .authenticate(async |request: Parts| Ok(user_of(&request)))
        .authorize("/chat/{room}", signed_in)
        .remember_access(Duration::from_secs(30)) // or else each push signs in again
        .route("/chat/{room}", chat)
        .from_env()
        .start()
        .await?;
    Ok(node.serve("127.0.0.1:8080").await?)
}
