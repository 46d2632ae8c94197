//! Many clients that are connected but read nothing.

use std::collections::VecDeque;

use exosphere::{Body, Node};
use hyper::service::Service;

use super::reader::asks_for;

/// The number of topics over which the clients are spread.
const TOPICS: usize = 1_000;

/// The clients of one node, oldest first.
pub(crate) struct Crowd {
    node: Node,
    clients: VecDeque<Body>,
    came: usize,
}

impl Crowd {
    pub(crate) fn new(node: Node) -> Self {
        Self { node, clients: VecDeque::new(), came: 0 }
    }

    /// Connects this many new clients.
    pub(crate) async fn come(&mut self, clients: usize) {
        for _ in 0..clients {
            let request = asks_for(&format!("/crowd-{}", self.came % TOPICS));
            let request = request.body(String::new()).expect("the request is valid");
            let response =
                self.node.service().call(request).await.expect("the service never fails");
            assert_eq!(response.status(), 200);
            self.clients.push_back(response.into_body());
            self.came += 1;
        }
    }

    /// Replaces one client in twenty, and publishes to as many topics.
    pub(crate) async fn change(&mut self) {
        let some = self.clients.len() / 20;
        self.clients.drain(..some);
        self.come(some).await;
        for topic in 0..some {
            let topic =
                self.node.topic(&format!("/crowd-{topic}")).expect("the topic's name is valid");
            topic.publish("news").await.expect("the message is accepted");
        }
    }
}
