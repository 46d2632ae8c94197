//! Tower Control mounted under a path prefix in the application's own server.

use std::net::SocketAddr;

use crate::support::{Answer, Place, Stream, TIMEOUT, get, publish, request, spawn, within};
use axum::Router;
use exosphere::{Control, ControlError, Node, Role};
use serde_json::Value;
use tower_service::Service;

const READER: &str = "the token of readers";
const OPERATOR: &str = "the token of operators";
pub(crate) const ADMIN: &str = "the token of admins";

fn control() -> Control {
    let control = Control::new().token("eye", Role::Read, READER);
    control.token("hand", Role::Operate, OPERATOR).token("head", Role::Admin, ADMIN)
}

/// Serves an axum application with Tower Control nested at `/ops/tower`.
pub(crate) async fn serve(node: &Node) -> SocketAddr {
    let tower = node.control_service("/ops/tower", control()).unwrap();
    let app = Router::new()
        .nest("/{tenant}", Router::new().nest_service("/tower", tower))
        .fallback_service(node.service());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    spawn(async move { axum::serve(listener, app).await.unwrap() });
    addr
}

async fn ask(http: SocketAddr, token: &str, method: &str, path: &str, body: &str) -> Answer {
    let token = format!("Authorization: Bearer {token}");
    let headers = [&*token, "Content-Type: application/json"];
    request(http, method, path, &headers[usize::from(token.ends_with(' '))..], body.as_bytes())
        .await
}

#[tokio::test]
async fn a_node_that_has_ended_in_a_server_that_goes_on_ends_its_event_streams_and_is_not_live() {
    let place = Place::new("mounted-end");
    let node = place.node().start().await.unwrap();
    let http = serve(&node).await;
    let token = format!("Authorization: Bearer {READER}");
    let headers = [&*token, "Accept: text/event-stream"];
    let mut events = Stream::open(http, "/ops/tower/api/v1/events", &headers).await;
    node.shutdown().await;
    within(TIMEOUT, "the stream ends", events.rest()).await;
    assert_eq!(get(http, "/livez").await.status, 503);
    assert_eq!(ask(http, READER, "GET", "/ops/tower/api/v1/cluster", "").await.status, 410);
}

/// Goal: under a path prefix of another server, the console and the tools find every endpoint, and
/// tokens protect Tower Control as they do on its own address.
#[tokio::test]
async fn an_axum_server_mounts_tower_control_under_a_path_prefix() {
    let place = Place::new("mounted");
    let node = place.node().route("/chat/{room}", publish).start().await.unwrap();
    let http = serve(&node).await;
    let page = ask(http, "", "GET", "/ops/tower", "").await;
    assert_eq!(page.status, 200, "{page:?}");
    let links = page.body.split('"').filter(|it| it.contains("/console/"));
    for link in links {
        assert_eq!(ask(http, "", "GET", link, "").await.status, 200, "{link}");
    }
    assert_eq!(ask(http, "", "GET", "/ops/tower/api/v1/nodes", "").await.status, 401);
    for path in ["api/v1/nodes", "api/admin/overview", "metrics"] {
        let answer = ask(http, READER, "GET", &format!("/ops/tower/{path}"), "").await;
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
    }
    let publish = "/ops/tower/api/v1/topics/%2Fchat%2Froom/publish";
    for (token, status) in [(READER, 403), (OPERATOR, 200)] {
        let answer = ask(http, token, "POST", publish, r#"{"message": "hello"}"#).await;
        assert_eq!(answer.status, status, "{answer:?}");
    }
    let api = ask(http, READER, "GET", "/ops/tower/api/v1/openapi.json", "").await;
    let api: Value = serde_json::from_str(&api.body).unwrap();
    assert_eq!(api["servers"][0]["url"], "/ops/tower");
    let events = "/ops/tower/api/v1/events?X-Atmosphere-Transport=polling";
    assert_eq!(ask(http, READER, "GET", events, "").await.status, 204);
}

/// Goal: a server that does not strip the path prefix, such as plain hyper, can also serve Tower Control.
#[tokio::test]
async fn the_control_service_strips_its_own_path_prefix() {
    let node = Place::new("unstripped").node().start().await.unwrap();
    let mut tower = node.control_service("/tower/", control()).unwrap();
    let target = format!("/tower/metrics?token={}", READER.replace(' ', "+"));
    let request = http::Request::get(target).body(axum::body::Body::empty()).unwrap();
    assert_eq!(tower.call(request).await.unwrap().status(), 200);

    let mistake = |path, control| node.control_service(path, control).unwrap_err();
    assert!(matches!(mistake("tower", control()), ControlError::InvalidPath { .. }));
    assert!(matches!(mistake("/tower", Control::new()), ControlError::NoToken));
    let tls = exosphere::TlsFiles::new("cert.pem", "key.pem");
    assert!(matches!(mistake("/tower", control().tls(tls)), ControlError::NotItsOwnServer));
}
