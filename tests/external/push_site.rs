//! The application behind `tests/clients/drivers/script/pushes-through-faults.mjs` and `benches/polled-pushes.mjs`.
//!
//! Its handler prints each push as it begins, and sends it back to its sender. The variables of `docs/settings.md` place
//! the node. To compare two commits, build this same file with each.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use axum::{
    Json, Router,
    extract::State,
    routing::{get, post},
};
use exosphere::{Close, Message, Node, Session};

#[tokio::main(worker_threads = 2)]
async fn main() {
    let builder = Node::builder("push-site")
        .route("/live", echo)
        .route("/room", echo)
        .authorize("/room", async |_| Ok(()));
    let node = builder.from_env().start().await.unwrap();
    let app = Router::new()
        .route("/say", post(say))
        .route("/linked", get(linked))
        .fallback_service(node.service())
        .with_state(node.clone());
    let server = node.listen("127.0.0.1:0").unwrap();
    println!("listening http://{}", server.local_addr());
    server.app(app).await.unwrap();
}

async fn echo(session: Session, message: Message) -> Result<(), Close> {
    println!("{}", message.as_text().unwrap());
    session.send(message).await?;
    Ok(())
}

/// Publishes a text to the room.
async fn say(State(node): State<Node>, text: String) {
    drop(node.topic("/room").unwrap().publish(text).await.unwrap());
}

/// Returns to how many peers the node is linked.
async fn linked(State(node): State<Node>) -> Json<usize> {
    let roster = node.members().current();
    let peers = roster.members().iter().filter(|member| !member.this);
    Json(peers.filter(|peer| node.look(|core| core.is_linked(peer.id))).count())
}
