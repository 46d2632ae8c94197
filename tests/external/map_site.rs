//! A node with one map, for `upgrade-maps.mjs`. It joins the cluster of `tests/released/f73b5736/app.rs`, and starts as that does.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

use std::{collections::BTreeMap, env};

use axum::{Json, Router, extract::State, routing::get};
use exosphere::{Node, live::topic_map::TopicMap};

#[tokio::main]
async fn main() {
    let args: Vec<_> = env::args().collect();
    let [_, addr, store] = &args[..] else { panic!("expected ADDRESS STORE") };
    let node = Node::builder("released-app").store(store).start().await.unwrap();
    node.drain_on_signal();

    let members = async |State(node): State<Node>| Json(node.members().current().members().len());
    let entries = async |State(node): State<Node>| Json(map(&node).entries().await.unwrap());
    let routes = Router::new()
        .route("/members", get(members))
        .route("/map", get(entries).post(write))
        .fallback_service(node.service());
    let server = node.listen(addr.as_str()).unwrap();
    println!("listening http://{}", server.local_addr());
    server.app(routes.with_state(node.clone())).await.unwrap();
}

fn map(node: &Node) -> TopicMap<u32> {
    node.topic("/map").unwrap().map()
}

/// Sets keys, and removes those whose value is null.
async fn write(State(node): State<Node>, Json(entries): Json<BTreeMap<String, Option<u32>>>) {
    for (key, value) in entries {
        let written = match value {
            Some(value) => map(&node).set(key, &value).await,
            None => map(&node).remove(key).await,
        };
        written.unwrap();
    }
}
