//! The application behind the Python client of `docs/grpc.md`, in `grpc/phone.rs`.
//!
//! Its arguments are the cluster's name, the path of its secret, and the address for gRPC. A token is its user's name.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::time::Duration;

use exosphere::{
    Close, History, Limits, Message, Node, Pace, Principal, Refusal, Session, live::App,
};
use http::request::Parts;
use tokio::signal::unix::{SignalKind, signal};

#[tokio::main(worker_threads = 2)]
async fn main() {
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    let [_, cluster, secret, addr] = &std::env::args().collect::<Vec<_>>()[..] else {
        panic!("expected a cluster, a secret and an address");
    };
    let mut limits = Limits::default();
    limits.session_kept = Duration::from_secs(6);
    let builder = Node::builder(cluster)
        .secret_file(secret)
        .limits(limits)
        .authenticate(async |request: Parts| Ok(user_of(&request)))
        .mount(App::new().inbox(History { messages: 10_000, ..History::default() }))
        .route("/orders", order);
    let node = builder.start().await.unwrap();
    let mut terminate = signal(SignalKind::terminate()).unwrap();
    let server = node.listen(addr.as_str()).unwrap().grpc();
    println!("listening http://{}", server.local_addr());
    let server = server.pace(Pace::Within(Duration::from_secs(1)));
    server.shutdown_on(async move { terminate.recv().await }).await.unwrap();
}

fn user_of(request: &Parts) -> Option<Principal> {
    let token = request.headers.get("authorization")?.to_str().ok()?.strip_prefix("Bearer ")?;
    Principal::new(token).ok()
}

/// Refuses each fifth order. Notifies Ana of the others, and answers with the number of her sessions.
async fn order(session: Session, message: Message) -> Result<(), Close> {
    let number: u32 = message.as_text().unwrap().parse().unwrap();
    tracing::info!("order {number} {}", session.push_id().unwrap());
    tokio::time::sleep(Duration::from_millis(20)).await; // So most faults come while a handler runs.
    if number.is_multiple_of(5) {
        return Err(Refusal::new(format!("{number} is sold out")).into());
    }
    let ana = session.cluster().user("ana");
    ana.send(message).await?;
    session.answer(format!("{number} for {}", ana.topic().members().len())).await?;
    Ok(())
}
