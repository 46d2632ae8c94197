//! A node with Tower Control, and requests as operators send them.

use std::net::SocketAddr;

use exosphere::{Builder, Control, Node, Role};
use serde_json::Value;

use super::{Answer, Place, meet, request, serve, spawn};

/// A node in this process that serves clients and operators.
pub(crate) struct Tower {
    pub(crate) node: Node,
    /// The address for clients.
    pub(crate) http: SocketAddr,
    /// The address for operators.
    pub(crate) control: SocketAddr,
}

/// The token of each role.
const TOKENS: [(Role, &str); 3] = [
    (Role::Read, "the token of readers"),
    (Role::Operate, "the token of operators"),
    (Role::Admin, "the token of admins"),
];

impl Tower {
    /// Starts a node.
    pub(crate) async fn start(builder: Builder) -> Self {
        Self::of(builder.start().await.unwrap())
    }

    /// Serves a node that runs already.
    pub(crate) fn of(node: Node) -> Self {
        let listener = std::net::TcpListener::bind(super::reserved_addr()).unwrap();
        let control = listener.local_addr().unwrap();
        let tokens = TOKENS.into_iter();
        let named = Control::new().allow_host("ops.example");
        let served = tokens
            .fold(named, |control, (role, token)| control.token(format!("{role:?}"), role, token));
        let serving = node.clone();
        spawn(async move { serving.serve_control_listener(listener, served).await.unwrap() });
        Self { http: serve(&node), control, node }
    }

    /// Starts a cluster of three nodes, each configured by `plan`.
    pub(crate) async fn three(place: &Place, plan: impl Fn(Builder) -> Builder) -> [Self; 3] {
        let start = async || Self::start(plan(place.node())).await;
        let towers = [start().await, start().await, start().await];
        meet(towers.each_ref().map(|tower| &tower.node)).await;
        towers
    }

    /// Sends a `GET` request as an admin, and returns the answer.
    pub(crate) async fn get(&self, path: &str) -> Value {
        let answer = self.ask(Some(Role::Admin), "GET", path, None).await;
        assert_eq!(answer.status, 200, "{path}: {}", answer.body);
        serde_json::from_str(&answer.body).unwrap()
    }

    /// Sends a request that changes something as an admin, and returns the answer.
    pub(crate) async fn act(&self, method: &str, path: &str, body: Option<Value>) -> Value {
        let answer = self.ask(Some(Role::Admin), method, path, body).await;
        assert!((200..300).contains(&answer.status), "{method} {path}: {}", answer.body);
        if answer.body.is_empty() {
            Value::Null
        } else {
            serde_json::from_str(&answer.body).unwrap()
        }
    }

    /// Sends a request with the token of `role`, or without a token.
    pub(crate) async fn ask(
        &self,
        role: Option<Role>,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Answer {
        let token = TOKENS.iter().find(|(known, _)| Some(*known) == role);
        let shown = token.map(|(_, token)| format!("Authorization: Bearer {token}"));
        let mut headers: Vec<&str> = shown.iter().map(String::as_str).collect();
        if body.is_some() {
            headers.push("Content-Type: application/json");
        }
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        request(self.control, method, path, &headers, body.as_bytes()).await
    }
}

/// Percent-encodes a topic's name or another text for a path.
pub(crate) fn encoded(name: &str) -> String {
    name.bytes()
        .map(|byte| match byte.is_ascii_alphanumeric() {
            true => char::from(byte).to_string(),
            false => format!("%{byte:02X}"),
        })
        .collect()
}
