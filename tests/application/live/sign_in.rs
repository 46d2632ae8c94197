//! The sign-in: how often it runs, what it can read, and what it shares with an axum application.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::SeqCst},
};

use axum::{
    Extension, Router,
    extract::{ConnectInfo, FromRequestParts, Request},
    http::{StatusCode, request::Parts},
    middleware,
    routing::get,
};

use super::*;
use crate::support::{self, request, reserved_addr, spawn};

fn who() -> Channel {
    Channel::new(signed_in).on("who", async |user: Principal| Ok(user))
}

async fn ask_who(addr: SocketAddr, header: &str) -> (u16, Value) {
    let answer = request(addr, "POST", "/who", &[header], br#"["who"]"#).await;
    (answer.status, serde_json::from_str(&answer.body).unwrap())
}

async fn listen(
    place: &Place,
    app: App,
    wrap: impl FnOnce(Router) -> Router,
) -> (Node, SocketAddr) {
    let node = place.node().mount(app.channel("/who", who())).start().await.unwrap();
    let server = node.listen(reserved_addr()).unwrap();
    let addr = server.local_addr();
    let routes = wrap(Router::new().fallback_service(node.service()));
    spawn(async move { server.app(routes).await.unwrap() });
    (node, addr)
}

#[tokio::test]
async fn the_sign_in_runs_once_for_all_channels_and_calls_of_a_websocket() {
    async fn counted(State(runs): State<Arc<AtomicUsize>>) -> Result<Principal> {
        runs.fetch_add(1, SeqCst);
        Ok(Principal::new("ana")?)
    }
    let (place, runs) = (Place::new("live-once"), Arc::new(AtomicUsize::new(0)));
    let room = Channel::new(signed_in).on("say", say).presence();
    let app = App::with_state(Arc::clone(&runs)).sign_in(counted).channel("/room/{id}", room);
    // Without remembered access, each call asks the guard.
    let builder = place.node().mount(app).remember_access(std::time::Duration::ZERO);
    let node = builder.start().await.unwrap();
    let mut page = Page::open(serve(&node), "").await;

    for topic in ["/room/1", "/room/2", "@me"] {
        assert!(page.subscribe(topic).await.get("error").is_none());
    }
    for topic in ["/room/1", "/room/2", "/room/1"] {
        assert_eq!(page.call(topic, "say", json!("a")).await, Ok(json!(1)));
    }

    assert_eq!(runs.load(SeqCst), 1);
}

#[tokio::test]
async fn a_sign_in_reads_cookies_and_the_address_and_its_failure_is_no_refusal() {
    async fn sign_in(
        cookies: Cookies,
        ConnectInfo(peer): ConnectInfo<SocketAddr>,
    ) -> Result<Principal> {
        match cookies.get("session") {
            Some("broken") => Err("the database is down".into()),
            Some(name) => Ok(Principal::new(&format!("{name} at {}", peer.ip()))?),
            None => refuse("no_cookie", "Please sign in."),
        }
    }
    let place = Place::new("live-cookies");
    let (_node, addr) = start(&place, App::new().sign_in(sign_in).channel("/who", who())).await;

    assert_eq!(ask_who(addr, "Cookie: a=b; session=ana").await, (200, json!("ana at 127.0.0.1")));
    let refused = json!({ "error": "no_cookie", "message": "Please sign in." });
    assert_eq!(ask_who(addr, "Cookie: a=b").await, (401, refused));
    let (status, failed) = ask_who(addr, "Cookie: session=broken").await;
    assert_eq!(
        json!([status, failed["error"], failed["temporary"]]),
        json!([503, "unavailable", true])
    );
    assert!(!failed.to_string().contains("database"), "{failed}");
}

/// The extractor that an axum application already has.
struct CurrentUser(String);

impl<S: Sync> FromRequestParts<S> for CurrentUser {
    type Rejection = (StatusCode, &'static str);

    async fn from_request_parts(request: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        let name = request.headers.get("x-user").and_then(|name| name.to_str().ok());
        name.map(|name| Self(name.to_owned())).ok_or((StatusCode::FORBIDDEN, "who are you?"))
    }
}

/// Goal: one file has axum's routes and a channel's handlers, with the same extractors and no aliases.
#[tokio::test]
async fn an_extractor_serves_both_the_routes_and_the_sign_in() {
    async fn greet(
        user: CurrentUser,
        Path(word): Path<String>,
        peer: ConnectInfo<SocketAddr>,
    ) -> String {
        format!("{word}, {} at {}", user.0, peer.ip())
    }
    let place = Place::new("live-extractor");
    let app = App::new().sign_in(async |user: CurrentUser| Ok(Principal::new(&user.0)?));
    let (_node, addr) =
        listen(&place, app, |routes| routes.route("/greet/{word}", get(greet))).await;

    assert_eq!(ask_who(addr, "X-User: ana").await, (200, json!("ana")));
    let refused = json!({ "error": "unauthorized", "message": "who are you?" });
    assert_eq!(ask_who(addr, "X-Other: ana").await, (401, refused));
    let greeting = support::request(addr, "GET", "/greet/hello", &["X-User: ana"], b"").await;
    assert_eq!(greeting.body, "hello, ana at 127.0.0.1");
}

#[tokio::test]
async fn the_sign_in_takes_what_a_middleware_has_found() {
    async fn find_user(user: CurrentUser, mut request: Request) -> Request {
        request.extensions_mut().insert(user.0);
        request
    }
    let place = Place::new("live-middleware");
    let app = App::new().sign_in(async |name: Extension<String>| Ok(Principal::new(&name)?));
    let (_node, addr) =
        listen(&place, app, |routes| routes.layer(middleware::map_request(find_user))).await;

    assert_eq!(ask_who(addr, "X-User: ana").await, (200, json!("ana")));
}

#[tokio::test]
async fn without_a_sign_in_the_user_is_the_principal_of_a_middleware() {
    async fn find_user(mut request: Request) -> Request {
        request.extensions_mut().insert(Principal::new("ana").unwrap());
        request
    }
    let place = Place::new("live-principal");
    let layer = middleware::map_request(find_user);
    let (_node, addr) = listen(&place, App::new(), |routes| routes.layer(layer)).await;

    let mut page = Page::enter(addr, "", "/who").await;

    assert_eq!(page.call("/who", "who", Value::Null).await, Ok(json!("ana")));
    let hello = page.find(|frame| frame.get("hello").is_some()).await;
    assert!(
        hello["user"].as_str().is_some_and(|key| !key.is_empty()),
        "a page must notice another user"
    );
}
