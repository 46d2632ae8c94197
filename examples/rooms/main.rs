//! The program of the README with the system's allocator, which `benches/side-by-side` measures. The variables of
//! `docs/settings.md` set its address, its cluster and its metrics.

use axum::{Router, response::Html, routing::get};
use exosphere::live::*;
use serde::{Deserialize, Serialize};

#[derive(Deserialize)]
struct Login {
    user: String,
}

#[derive(Serialize)]
struct Said {
    by: Principal,
    text: String,
}

const SAID: Event<Said> = Event::new("said");

/// Trusts `?user=ana`. Check your cookie or token here.
async fn sign_in(Query(login): Query<Login>) -> Result<Principal> {
    Ok(Principal::new(&login.user)?)
}

async fn say(room: Topic, by: Principal, Data(text): Data<String>) -> Result {
    if text.trim().is_empty() {
        return refuse("empty", "Say something.");
    }
    Ok(room.emit(SAID, Said { by, text }).await?) // to the room, on every node
}

#[tokio::main]
async fn main() -> Result<(), exosphere::Error> {
    let room = Channel::new(signed_in).on("say", say);
    let app = App::new().sign_in(sign_in).channel("/chat/{room}", room);
    let node = Node::builder("chat").mount(app).from_env().start().await?;

    let page = get(Html(include_str!("page.html")));
    let routes = Router::new().route("/", page).fallback_service(node.service());
    Ok(node.listen("127.0.0.1:8080")?.app(routes).await?)
}
