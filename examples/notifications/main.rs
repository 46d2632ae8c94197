//! Projects and notifications on one connection. Write `@name` in a project, and that user is notified.
//!
//! ```text
//! cargo run --example notifications -- [ADDR]
//! ```
//!
//! The folder `deploy` has files that run it on three nodes: see `docs/deployment.md`.

use std::{
    io::{self, IsTerminal},
    time::Duration,
};

use axum::{
    Router,
    extract::{Path, State},
    http::{HeaderMap, StatusCode, header, request::Parts},
    response::{Html, IntoResponse},
    routing::{get, post},
};
use exosphere::{
    Access, Close, CloseCode, History, Message, Node, Principal, Refusal, Session, bytes::Bytes,
    http::Response,
};
use serde_json::json;
use tracing_subscriber::EnvFilter;

/// Stands for your own sign-in, which would check a password and sign its cookie. Here anybody can be anybody.
async fn sign_in(Path(name): Path<String>) -> impl IntoResponse {
    let name = if is_name(&name) { name.as_str() } else { "" };
    [(header::SET_COOKIE, format!("user={name}; Path=/; HttpOnly; SameSite=Strict"))]
}

/// Ends the user's sessions, also those of other tabs and devices.
async fn sign_out(State(node): State<Node>, headers: HeaderMap) -> impl IntoResponse {
    let close = Close::new(CloseCode::Forbidden, "you have signed out");
    if let Some(user) = user_of(&headers)
        && node.cluster().close_sessions(&user, close).await.is_err()
    {
        return Err(StatusCode::SERVICE_UNAVAILABLE);
    }
    Ok([(header::SET_COOKIE, "user=; Path=/; Max-Age=0")])
}

fn user_of(headers: &HeaderMap) -> Option<Principal> {
    let cookies = headers.get_all(header::COOKIE).iter().filter_map(|line| line.to_str().ok());
    let name =
        cookies.flat_map(|line| line.split("; ")).find_map(|pair| pair.strip_prefix("user="));
    Principal::new(name.filter(|name| is_name(name))?).ok()
}

fn is_name(name: &str) -> bool {
    (1..=20).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_lowercase())
}

/// Says who makes a request. A client without the cookie gets 401, and its page asks for a name.
async fn authenticate(request: Parts) -> Result<Option<Principal>, Response<Bytes>> {
    user_of(&request.headers).map(Some).ok_or_else(|| {
        let mut response = Response::new(Bytes::from("please sign in"));
        *response.status_mut() = StatusCode::UNAUTHORIZED;
        response
    })
}

/// Stands for a query of your database.
fn is_member(user: &str, project: &str) -> bool {
    matches!(project, "apollo" | "borealis") || project == "payroll" && user == "ana"
}

/// Opens the projects to `subscribe`, for their members.
async fn members_only(access: Access) -> Result<(), Refusal> {
    let user = access.principal().map_or("", Principal::as_str);
    match is_member(user, access.param("id").unwrap_or_default()) {
        true => Ok(()),
        false => Err(Refusal::new("Only ana is a member of this project.")),
    }
}

/// Publishes a post to its project, and notifies the members whom it names.
async fn post_to_project(session: Session, message: Message) -> Result<(), Close> {
    let text: String = message.parse_json()?;
    if text.len() > 2_000 {
        return Err(Refusal::new("A post has at most 2,000 bytes.").into());
    }
    let project = session.param("id").unwrap_or_default();
    let from = session.principal().map(Principal::as_str);
    let post = json!({ "project": project, "from": from, "text": text });
    session.topic().publish(post.clone()).await?;
    let words = text.split(|letter: char| letter != '@' && !letter.is_alphanumeric());
    let named: std::collections::BTreeSet<_> =
        words.filter_map(|word| word.strip_prefix('@')).collect();
    for name in named.into_iter().filter(|name| is_name(name) && is_member(name, project)).take(10)
    {
        session.cluster().user(name).send(post.clone()).await?;
    }
    Ok(())
}

/// Handles the connection's own path. The page asks there for the name of its user, or for `"node"`.
async fn who_am_i(session: Session, question: Message) -> Result<(), Close> {
    let answer = match question.parse_json::<String>().as_deref() {
        Ok("node") => json!(session.cluster().node().short()),
        _ => json!(session.principal().map(Principal::as_str)),
    };
    session.answer(answer).await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), exosphere::Error> {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(io::stderr);
    log.with_ansi(io::stderr().is_terminal()).init();

    let node = Node::builder("notifications")
        .authenticate(authenticate)
        .route("/live", who_am_i)
        .route("/project/{id}", post_to_project)
        .authorize("/project/{id}", members_only)
        .remember_access(Duration::from_secs(30))
        .share_presence("/project/{id}", &[])
        .history("/project/{id}", History::default())
        .inbox(History { messages: 100, ..History::default() })
        .from_env()
        .start()
        .await?;
    node.drain_on_signal();
    let file = |kind, text| get(async move || ([(header::CONTENT_TYPE, kind)], text));
    let app = Router::new()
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
    Ok(server.app(app).await?)
}
