//! A node inside an axum application, beside its other routes.
//!
//! ```text
//! cargo run --example axum -- [ADDR]
//! ```

use std::{error::Error, time::Duration};

use axum::{Router, routing::get};
use exosphere::{Node, live::*};

const SAID: Event<String> = Event::new("said");

/// Sends what a client says to everyone in its room, on every node.
async fn say(room: Topic, Data(text): Data<String>) -> Result {
    Ok(room.emit(SAID, text).await?)
}

/// An ordinary axum route.
async fn members(State(node): State<Node>) -> String {
    node.members().current().to_string()
}

/// Waits until the node has drained, or failed. The server goes on meanwhile.
async fn ended(node: Node) {
    let _ = node.ended().await; // `main` returns the error.
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    // This program opens the socket itself, so it also reads the variable.
    let variable = std::env::var("EXOSPHERE_HTTP").ok().filter(|addr| !addr.is_empty());
    let addr = variable.or_else(|| std::env::args().nth(1));
    let addr = addr.as_deref().unwrap_or("127.0.0.1:8080");
    let app = App::new().channel("/chat/{room}", Channel::new(anyone).on("say", say));
    let node = Node::builder("axum").mount(app).from_env().start().await?;
    node.drain_on_signal();
    let routes = Router::new()
        .route("/members", get(members))
        .with_state(node.clone())
        .fallback_service(node.service());
    let listener = tokio::net::TcpListener::bind(addr).await?;
    println!("listening http://{}", listener.local_addr()?);
    let serving = axum::serve(listener, routes).with_graceful_shutdown(ended(node.clone()));
    // A client that has gone silent would keep the server for ever.
    let too_late = async {
        ended(node.clone()).await;
        tokio::time::sleep(Duration::from_secs(5)).await;
    };
    tokio::select! {
        served = serving.into_future() => served?,
        () = too_late => {}
    }
    Ok(node.ended().await?)
}
