//! Projects and notifications on one connection. Write `@name` in a project, and that user is notified.
//!
//! ```text
//! cargo run --example notifications -- [ADDR]
//! ```
//!
//! The folder `deploy` has files that run it on three nodes: see `docs/deployment.md`.

use std::{
    collections::BTreeSet,
    io::{self, IsTerminal},
};

use axum::{
    Router,
    http::{StatusCode, header},
    response::{Html, IntoResponse},
    routing::{get, post},
};
use exosphere::{Close, CloseCode, History, Node, live::*};
use serde::Serialize;
use tracing_subscriber::EnvFilter;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The most users that one post notifies.
const MAX_MENTIONS: usize = 10;

const POSTED: Event<Post> = Event::new("posted");
const NOTIFIED: Event<Post> = Event::new("notified");

#[derive(Clone, Serialize)]
struct Post {
    project: String,
    from: Principal,
    text: String,
}

fn app() -> App {
    let project =
        Channel::new(member).on("post", post_to_project).history(History::default()).presence();
    // The page cannot read its cookie, so it asks for the user's name.
    let account = Channel::new(signed_in).on("name", async |user: Principal| Ok(user));
    App::new()
        .sign_in(current_user)
        .channel("/project/{id}", project)
        .channel("/account", account)
        .inbox(History { messages: 100, ..History::default() })
}

/// Says who a client is. The page of a refused client asks for a name.
async fn current_user(cookies: Cookies) -> Result<Principal> {
    match cookies.get("user") {
        Some(name) if is_name(name) => Ok(Principal::new(name)?),
        _ => refuse("unauthorized", "Please sign in."),
    }
}

/// Opens a project to its members.
async fn member(user: Principal, Path(project): Path<String>) -> Result<Allow> {
    if !is_member(user.as_str(), &project) {
        return refuse("members_only", "Only ana is a member of this project.");
    }
    Ok(Allow::write())
}

/// Sends a post to its project, and notifies the members whom it names.
async fn post_to_project(
    Path(project): Path<String>,
    topic: Topic,
    caller: Caller,
    from: Principal,
    Data(text): Data<String>,
) -> Result {
    if text.len() > 2_000 {
        return refuse("too_long", "A post has at most 2,000 bytes.");
    }
    let post = Post { project, from, text };
    topic.emit(POSTED, post.clone()).await?;
    for name in mentioned_members(&post).into_iter().take(MAX_MENTIONS) {
        caller.cluster().user(name).emit(NOTIFIED, post.clone()).await?;
    }
    Ok(())
}

fn mentioned_members(post: &Post) -> BTreeSet<&str> {
    let words = post.text.split(|letter: char| letter != '@' && !letter.is_alphanumeric());
    let names = words.filter_map(|word| word.strip_prefix('@'));
    names.filter(|name| is_name(name) && is_member(name, &post.project)).collect()
}

/// Stands for a query of your database.
fn is_member(user: &str, project: &str) -> bool {
    matches!(project, "apollo" | "borealis") || project == "payroll" && user == "ana"
}

fn is_name(name: &str) -> bool {
    (1..=20).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_lowercase())
}

/// Stands for your own route, which would check a password and sign its cookie. Here anybody can be anybody.
async fn sign_in(Path(name): Path<String>) -> impl IntoResponse {
    let name = if is_name(&name) { name.as_str() } else { "" };
    [(header::SET_COOKIE, format!("user={name}; Path=/; HttpOnly; SameSite=Strict"))]
}

/// Ends the user's sessions, also those of other tabs and devices.
async fn sign_out(State(node): State<Node>, cookies: Cookies) -> impl IntoResponse {
    let close = Close::new(CloseCode::Forbidden, "you have signed out");
    if let Ok(user) = current_user(cookies).await
        && node.cluster().close_sessions(&user, close).await.is_err()
    {
        return Err(StatusCode::SERVICE_UNAVAILABLE);
    }
    Ok([(header::SET_COOKIE, "user=; Path=/; Max-Age=0")])
}

#[tokio::main]
async fn main() -> Result<(), exosphere::Error> {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr);
    log.with_ansi(io::stderr().is_terminal()).init();

    let node = Node::builder("notifications").mount(app()).from_env().start().await?;
    let file = |kind, text| get(async move || ([(header::CONTENT_TYPE, kind)], text));
    let routes = Router::new()
        .route("/", get(Html(include_str!("index.html"))))
        .route("/page.js", file("text/javascript", include_str!("page.js")))
        .route("/theme.css", file("text/css", include_str!("../theme.css")))
        .route("/sign-in/{name}", post(sign_in))
        .route("/sign-out", post(sign_out))
        .with_state(node.clone())
        .fallback_service(node.service());
    let server =
        node.listen(std::env::args().nth(1).unwrap_or_else(|| "127.0.0.1:8080".to_owned()))?;
    println!("listening http://{}", server.local_addr());
    Ok(server.app(routes).await?)
}
