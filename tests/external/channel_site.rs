//! The application behind the tests of channels in a browser. It mounts its node below `/rt`, beside a fallback of
//! its own. A file `banned` in the working directory takes project 20 away from the user `page`, and a
//! file with the name of a token revokes that. The query or a cookie names the user. The variable `BROWSER_COOKIES` turns those on,
//! and `COOKIE_DOMAIN` gives them a domain.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::{
    env,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{Router, extract, routing::get};
use exosphere::{
    Access, Close, CloseCode, History, Limits, Message, Node, Principal, Refusal, Session,
    Versioned,
    live::{App, Channel, signed_in},
};
use http::{Response, StatusCode, header::COOKIE, request::Parts};

async fn publish(session: Session, message: Message) -> Result<(), Close> {
    match message.as_text() {
        Some("\"where?\"") => drop(session.answer(Message::json(session.path())?).await?),
        Some("\"typing\"") => session.topic().publish_fleeting(message)?,
        Some("\"cursor\"") => session.broadcast_fleeting(message)?,
        Some("\"sign out\"") => {
            let close = Close::new(CloseCode::Forbidden, "signed out");
            session.cluster().close_sessions(session.principal().unwrap(), close).await.unwrap();
        }
        Some("\"to me\"") => {
            drop(session.cluster().user(session.principal().unwrap()).send(message).await?)
        }
        _ => drop(session.topic().publish(message).await?),
    }
    Ok(())
}

async fn guard(access: Access) -> Result<(), Refusal> {
    let (user, id) = (access.principal().unwrap().as_str(), access.param("id").unwrap());
    if user == "page" && (id == "secret" || id == "20" && Path::new("banned").exists()) {
        return Err(Refusal::new("members only"));
    }
    if user == "guest" && access.is_write() {
        return Err(Refusal::new("guests may only read"));
    }
    Ok(())
}

#[tokio::main]
async fn main() {
    let mut limits = Limits::default();
    limits.session_kept = Duration::from_secs(10);
    let node = Node::builder("channel-site").limits(limits).authenticate(async |request: Parts| {
        let pairs = || request.uri.query().unwrap_or_default().split('&');
        let cookies = request.headers.get(COOKIE).map_or("", |line| line.to_str().unwrap());
        let value =
            |name| pairs().chain(cookies.split("; ")).find_map(|pair| pair.strip_prefix(name));
        let is_revoked = value("token=").is_some_and(|token| Path::new(token).exists());
        let user = value("user=").filter(|_| !is_revoked);
        let refusal =
            || Response::builder().status(StatusCode::UNAUTHORIZED).body("who?".into()).unwrap();
        user.and_then(|user| Principal::new(user).ok()).map(Some).ok_or_else(refusal)
    });
    let node = node
        .route("/live", publish)
        .route("/project/{id}", publish)
        .authorize("/project/{id}", guard);
    let history = History { messages: 5_000, ..History::default() };
    let load = async || Ok(Versioned::new(0, serde_json::json!([])).list("n"));
    let app = App::new().channel("/list/a", Channel::new(signed_in).load(load)).inbox(history);
    let node =
        node.share_presence("/project/{id}", &[]).history("/project/{id}", history).mount(app);
    let mut node = node.browser_cookies(env::var_os("BROWSER_COOKIES").is_some());
    if let Ok(domain) = env::var("COOKIE_DOMAIN") {
        node = node.cookie_domain(domain);
    }
    let node = node.from_env().start().await.unwrap();
    let remove = async |extract::State(node): extract::State<Node>| {
        let close = Close::new(CloseCode::Forbidden, "you were removed");
        let person = Principal::new("page").unwrap();
        node.topic("/project/20").unwrap().remove_person(&person, close).await.unwrap();
    };
    let awaited = Arc::new(Mutex::new(None));
    let linked = async move |extract::State(node): extract::State<Node>| {
        // Under steady traffic a node is rarely caught up. It is enough that it has what it had heard of when the
        // driver began to ask.
        let mut awaited = awaited.lock().unwrap();
        let has_all = node.look(|core| {
            let heard_of = awaited.get_or_insert_with(|| core.heard_of());
            !core.is_restoring()
                && (core.is_caught_up() || core.replica().applied().includes(heard_of))
        });
        awaited.take_if(|_| has_all);
        let members = node.members().current();
        let is_linked =
            |other: &&exosphere::Member| has_all && node.look(|core| core.is_linked(other.id));
        let linked = members.members().iter().filter(is_linked);
        format!("{} of {}", linked.count() + 1, members.members().len())
    };
    let has = async |extract::State(node): extract::State<Node>,
                     extract::Path(id): extract::Path<String>| {
        node.cluster().session(id.parse().unwrap()).is_some().to_string()
    };
    let app = Router::new()
        .route("/remove", get(remove))
        .route("/linked", get(linked))
        .route("/has/{id}", get(has));
    let app = app
        .nest_service("/rt", node.service())
        .fallback(async || "the application's own")
        .with_state(node.clone());
    let server = node.listen(env::args().nth(1).unwrap().as_str()).unwrap();
    println!("listening http://{}", server.local_addr());
    server.app(app).await.unwrap();
}
