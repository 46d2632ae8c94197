//! The application of `doors.rs`: one channel, for every kind of client.
//!
//! Its arguments are the cluster's name, the path of its secret, and the addresses for HTTP, gRPC and Tower Control.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use exosphere::{Control, Node, live::*, socketio::SocketIo};
use http::HeaderMap;

const SAID: Event<String> = Event::new("said");

#[derive(serde::Deserialize)]
struct Login {
    user: Option<String>,
}

async fn sign_in(Query(login): Query<Login>, headers: HeaderMap) -> Result<Principal> {
    let metadata = headers.get("x-user").map(|name| name.to_str()).transpose()?;
    match login.user.as_deref().or(metadata) {
        Some(name) => Ok(Principal::new(name)?),
        None => refuse("unauthorized", "Please sign in."),
    }
}

async fn member(user: Principal) -> Result<Allow> {
    match user.as_str() {
        "stranger" => refuse("members_only", "Ask for an invitation."),
        "reader" => Ok(Allow::read()),
        _ => Ok(Allow::write()),
    }
}

async fn say(room: Topic, user: Principal, Data(text): Data<String>) -> Result<usize> {
    if text.is_empty() {
        return Err(Refusal::new("Say something.").with_code("empty").with_data(1).into());
    }
    room.emit(SAID, format!("{user} {text}")).await?;
    Ok(text.len())
}

#[tokio::main(worker_threads = 2)]
async fn main() {
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    let [_, cluster, secret, http, grpc, control] = &std::env::args().collect::<Vec<_>>()[..]
    else {
        panic!("expected a cluster, a secret and three addresses");
    };
    let app =
        App::new().sign_in(sign_in).channel("/room/{id}", Channel::new(member).on("say", say));
    let builder = Node::builder(cluster).secret_file(secret).mount(app);
    let node = builder.socket_io(SocketIo::new().recovery(true)).start().await.unwrap();

    let backend =
        Control::new().publisher("backend", "the-token-of-the-backend", ["/room/*", "@user/*"]);
    let control =
        node.serve_control_listener(std::net::TcpListener::bind(control).unwrap(), backend);
    let grpc = node.listen(grpc.as_str()).unwrap().grpc();
    let http = node.listen(http.as_str()).unwrap();
    println!("listening http://{}", http.local_addr());
    let (http, grpc, control) = tokio::join!(http, grpc, control);
    http.and(grpc).unwrap();
    control.unwrap();
}
