//! Goal: behind nginx with round robin, each push runs once and in order, for both clients on each transport.
//!
//! Method: a client sends 1,000 pushes. The handler answers each, so a client that polls changes its node all the time.
//! Other clients renew their connection after every 50 pushes.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{Close, Handler, Message, Node, NodeId, Session, client::Client};
use tokio::process::Child;

use crate::{
    support::{self, Place, TIMEOUT, begin, meet, serve, until, within},
    transports::proxies::{self, Kind},
};

const PUSHES: usize = 1_000;

/// Records where each push begins and ends. A push is its number.
#[derive(Clone, Default)]
struct Runs(Arc<Mutex<Vec<(usize, NodeId)>>>);

impl Handler for Runs {
    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        let push: usize = message.parse_json()?;
        let note = || self.0.lock().unwrap().push((push, session.cluster().node()));
        note();
        session.topic().publish(message).await?;
        tokio::time::sleep(Duration::from_millis(if push % 50 == 49 { 50 } else { 0 })).await;
        note();
        Ok(())
    }
}

impl Runs {
    async fn check(&self, client: &str) {
        until("all pushes have run", || self.0.lock().unwrap().len() >= 2 * PUSHES).await;
        let runs = std::mem::take(&mut *self.0.lock().unwrap());
        let wrong = runs.iter().enumerate().position(|(at, (push, _))| *push != at / 2);
        assert_eq!(wrong.map(|at| &runs[at.saturating_sub(4)..=at]), None, "{client}");
        let nodes: BTreeSet<_> = runs.iter().map(|(_, node)| node).collect();
        assert!(nodes.len() > 1, "{client} has never moved");
        let moves = runs.windows(2).filter(|pair| pair[0].1 != pair[1].1).count();
        println!("{client}: {PUSHES} pushes ran once each, and changed their node {moves} times");
    }
}

async fn start(place: &Place, runs: &Runs) -> (SocketAddr, [Node; 3], Child) {
    let node = async || place.node().route("/live", runs.clone()).start().await.unwrap();
    let nodes = [node().await, node().await, node().await];
    meet(nodes.each_ref()).await;
    let behind = nodes.each_ref().map(|node| serve(node).to_string());
    let (http, nginx) = proxies::start(Kind::NginxWithUpgrades, place, &behind).await;
    (http, nodes, nginx)
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn each_push_of_the_rust_client_runs_once_behind_round_robin() {
    support::require_program("nginx");
    let (place, runs) = (Place::new("round-robin"), Runs::default());
    let (http, _nodes, _nginx) = start(&place, &runs).await;
    for polls in [false, true] {
        let builder = Client::builder([format!("ws://{http}/live")]);
        let builder = if polls { builder.long_polling_only() } else { builder };
        let mut client = builder.connect().await.unwrap();
        for first in (0..PUSHES).step_by(50) {
            for push in first..first + 50 {
                drop(begin(client.push(push.to_string())));
            }
            let last = Message::from((first + 49).to_string());
            let is_last = |event| matches!(event, exosphere::client::Event::Message(got) if got.message == last);
            while !is_last(within(TIMEOUT, "an answer", client.next()).await.unwrap()) {}
            client.renew();
        }
        runs.check(if polls { "polls" } else { "WebSocket" }).await;
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn each_push_of_the_script_runs_once_behind_round_robin() {
    support::require_program("nginx");
    let (place, runs) = (Place::new("round-robin-script"), Runs::default());
    let (http, _nodes, _nginx) = start(&place, &runs).await;
    for transport in ["websocket", "sse", "long-polling"] {
        let (url, pushes) = (format!("http://{http}/live"), PUSHES.to_string());
        let mut driver =
            support::node_js(&["drivers/script/round-robin.mjs", &url, transport, &pushes]);
        assert!(driver.status().await.unwrap().success(), "{transport}");
        runs.check(transport).await;
    }
}
