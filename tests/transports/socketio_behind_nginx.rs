//! The stock Socket.IO client behind nginx, which distributes requests round-robin over three nodes.
//!
//! `ROUNDS` sets how many nodes are killed (50, for example). 200 times as many events go in each direction.

use std::process::Stdio;

use serde_json::json;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    process::Child,
};

use super::{
    proxies::{Kind, start},
    socketio::run,
};
use crate::support::{self, Chat, Mark, Place};

/// The number of nodes.
const NODES: usize = 3;

/// Three nodes behind nginx. When one is killed, another takes its address.
struct Site {
    chats: Vec<Chat>,
    addrs: [String; NODES],
    port: String,
    _nginx: Child,
    place: Place,
}

impl Site {
    async fn start() -> Self {
        let place = Place::new("nginx");
        let addrs = [(); NODES].map(|()| support::reserved_addr().to_string());
        // Without `max_fails=0`, nginx avoids a killed node's address for 10 s, even if a new node listens there.
        let nodes = addrs.each_ref().map(|addr| format!("{addr} max_fails=0"));
        let (http, nginx) = start(Kind::NginxWithUpgrades, &place, &nodes).await;
        let port = http.port().to_string();
        let mut site = Self { chats: Vec::new(), addrs, port, _nginx: nginx, place };
        for node in 0..NODES {
            let chat = site.join(node).await;
            site.chats.push(chat);
        }
        for chat in &site.chats {
            chat.sees(NODES, Mark::default()).await;
        }
        site
    }

    async fn join(&self, node: usize) -> Chat {
        Chat::join_at(&self.place, &self.addrs[node], &[]).await
    }

    /// Starts a new node in the place of a killed one.
    async fn replace(&mut self, node: usize) {
        let marks: Vec<_> = self.chats.iter().map(Chat::mark).collect();
        self.chats[node].ended().await;
        self.chats[node] = self.join(node).await;
        for (other, chat) in self.chats.iter().enumerate() {
            let mark = if other == node { Mark::default() } else { marks[other] };
            chat.sees(NODES, mark).await;
        }
    }

    /// Kills one node after the other, while clients listen.
    async fn kill(&mut self, driver: &str, rounds: usize, more: &[&str]) {
        let seconds = (300 + 20 * rounds).to_string();
        let args = [driver, &self.port, "kills", "--seconds", &seconds];
        let mut command = support::node_js(&[&args, more].concat());
        let mut driver = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut stdin = driver.stdin.take().unwrap();
        let mut lines = BufReader::new(driver.stdout.take().unwrap()).lines();
        for round in 0..rounds {
            let killed = round % NODES;
            let mut nodes: Vec<_> =
                self.chats.iter().map(|chat| (chat.http().port(), chat.pid())).collect();
            nodes.rotate_left(killed);
            stdin.write_all(format!("{}\n", json!(nodes)).as_bytes()).await.unwrap();
            let line = lines.next_line().await.unwrap().expect("the driver has finished the round");
            assert!(line.contains("\"round\""), "{line}");
            self.replace(killed).await;
        }
        drop(stdin);
        println!("{more:?}: {:?}", lines.next_line().await);
        assert!(driver.wait().await.unwrap().success());
    }
}

mod long {
    use super::*;

    /// Goal: clients need no sticky sessions on any transport. Each event arrives once and in order, however
    /// many nodes are killed, and also if the upgrade to a WebSocket is interrupted again and again.
    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn socket_io_clients_behind_nginx_lose_nothing_in_time() {
        support::require_program("nginx");
        let rounds = support::rounds(1);
        let mut site = Site::start().await;
        let count = (200 * rounds).to_string();
        let [a, b] = [site.chats[0].url(""), site.chats[1].url("")];
        let more = ["--through", &site.port, "--each", "1", "--seconds", "900"];
        run(&[&["drivers/socketio/round-robin.mjs", &a, &b, "all", &count], &more[..]].concat())
            .await;
        site.kill("drivers/socketio/kills.mjs", rounds, &[]).await;
        site.kill("drivers/socketio/kills.mjs", rounds, &["--break", "1"]).await;
    }

    /// Goal: a page in Chromium also gets each event once and in order, without sticky sessions.
    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn a_page_with_socket_io_behind_nginx_loses_nothing() {
        support::require_program("nginx");
        let chromium = support::chromium();
        let mut site = Site::start().await;
        for breaks in ["0", "1"] {
            let more = ["--chromium", &chromium, "--break", breaks];
            site.kill("pages/stock/socketio-kills.mjs", support::rounds(1), &more).await;
        }
    }
}
