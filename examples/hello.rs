//! The smallest chat with a page: run it twice, on two ports, and it is a cluster.

use std::io;

use axum::{Router, response::Html, routing::get};
use exosphere::live::*;
use tracing_subscriber::filter::LevelFilter;

const SAID: Event<String> = Event::new("said");

/// Sends what a client says to everyone in its room, on every node.
async fn say(room: Topic, Data(text): Data<String>) -> Result {
    Ok(room.emit(SAID, text).await?)
}

/// Says how many nodes there are, whenever that changes.
async fn count_nodes(node: &Node) {
    let mut members = node.members();
    let mut said = 1;
    loop {
        let count = members.current().members().len();
        if std::mem::replace(&mut said, count) != count {
            println!("nodes in the cluster: {count}");
        }
        if members.changed().await.is_none() {
            return;
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), exosphere::Error> {
    // A node reports its problems through `tracing`.
    tracing_subscriber::fmt()
        .with_max_level(LevelFilter::WARN)
        .with_writer(io::stderr)
        .with_ansi(false)
        .init();
    let addr = std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:8080".to_owned());
    let app = App::new().channel("/chat/{room}", Channel::new(anyone).on("say", say));
    // A third node would need a licence. This example has no vendor's key, so it accepts none.
    let builder = Node::builder("hello").max_unlicensed_nodes(2, []);
    let node = builder.mount(app).from_env().start().await?;
    let page = get(Html(include_str!("hello.html")));
    let routes = Router::new().route("/", page).fallback_service(node.service());
    let server = match node.listen(addr) {
        Ok(server) => server,
        Err(error) => {
            node.shutdown().await; // Otherwise the other nodes would report a crash.
            return Err(error.into());
        }
    };
    println!("listening http://{}", server.local_addr());
    let (served, ()) = tokio::join!(server.app(routes), count_nodes(&node));
    Ok(served?)
}
