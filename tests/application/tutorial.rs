//! The tutorial: its code blocks make up the example of the same name, the test that it shows passes, and
//! three of its nodes exchange messages.

/// The example, which includes the test that the tutorial shows.
#[path = "../../examples/tutorial/main.rs"]
#[allow(dead_code, reason = "the test runs the built program instead")]
mod program;

use std::{fs, net::SocketAddr, path::Path, process::Stdio, time::Duration};

use crate::support::{
    self, Place, Stream, TIMEOUT, example, post, request, reserve, reserved_addr, within,
};
#[cfg(unix)]
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    net::TcpStream,
    process::{Child, Command},
    time::sleep,
};

/// Returns the code blocks of a language, one after the other.
fn code(page: &str, language: &str) -> String {
    let fence = format!("```{language}\n");
    let blocks = page.split(&fence).skip(1).map(|rest| rest.split("```").next().unwrap());
    blocks.collect::<Vec<_>>().join("\n")
}

#[test]
fn the_code_blocks_of_the_tutorial_make_up_the_example() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |path: &str| fs::read_to_string(root.join(path)).unwrap();
    let page = read("docs/tutorial.md");
    assert_eq!(code(&page, "rust"), read("examples/tutorial/main.rs"));
    assert_eq!(code(&page, "html"), read("examples/tutorial/page.html"));
}

/// Reserves a port for clients, and the port for operators 1,000 above it. Returns the first.
fn port() -> u16 {
    loop {
        let port = reserved_addr().port();
        if port < 64_000 && reserve(port + 1_000).is_ok() {
            return port;
        }
    }
}

fn start(home: &Path, port: u16) -> Child {
    let mut node = Command::new(example("tutorial"));
    // The secret is in a directory of its own, so that the node meets no other nodes on this machine.
    node.arg(port.to_string())
        .env("HOME", home)
        .env("USERPROFILE", home)
        .env("XDG_RUNTIME_DIR", home);
    node.stdout(Stdio::piped()).stdin(Stdio::null()).kill_on_drop(true).spawn().unwrap()
}

/// Returns the token in the link that a node prints, and discards the rest of its output.
async fn token_of(node: &mut Child) -> String {
    let mut lines = BufReader::new(node.stdout.take().unwrap()).lines();
    loop {
        if let Some((_, token)) = lines.next_line().await.unwrap().unwrap().split_once("/?token=") {
            support::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
            return token.to_owned();
        }
    }
}

/// Returns the number of nodes that an operator sees.
async fn members(control: SocketAddr, token: &str) -> usize {
    let bearer = format!("Authorization: Bearer {token}");
    let answer = request(control, "GET", "/api/v1/cluster", &[&bearer], b"").await;
    let cluster: serde_json::Value = serde_json::from_str(&answer.body).unwrap();
    cluster["nodes"].as_array().unwrap().len()
}

#[tokio::test]
async fn three_nodes_of_the_tutorial_exchange_messages() {
    let place = Place::new("tutorial");
    let ports = [port(), port(), port()];
    let mut nodes = ports.map(|port| start(place.dir(), port));
    let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
    within(TIMEOUT, "the three nodes find each other", async {
        for port in ports.iter().flat_map(|port| [*port, port + 1_000]) {
            while TcpStream::connect(at(port)).await.is_err() {
                sleep(Duration::from_millis(20)).await;
            }
        }
        for (port, node) in ports.iter().zip(&mut nodes) {
            let token = token_of(node).await;
            while members(at(port + 1_000), &token).await != 3 {
                sleep(Duration::from_millis(20)).await;
            }
        }
    })
    .await;
    let page = support::get(at(ports[1]), "/").await;
    assert!(page.body.contains("exosphere.mjs"), "{page:?}");
    let room = "/chat/lobby";
    let mut reader = Stream::open(at(ports[2]), room, &["Accept: text/event-stream"]).await;
    let say = br#"["say", {"text": "hello"}]"#;
    post(at(ports[0]), &format!("{room}?user=ana"), say).await;
    let said = reader.event().await.unwrap().data;
    assert_eq!(said, r#"["said",{"user":"ana","text":"hello"}]"#);
    assert_eq!(post(at(ports[1]), room, say).await.status, 403, "a guest may only read");
    for (user, status) in [("eve", 403), ("bob", 200)] {
        let staff = format!("/chat/staff?user={user}");
        assert_eq!(post(at(ports[1]), &staff, say).await.status, status);
    }
    #[cfg(unix)]
    stop(&nodes[1], at(ports[1]), at(ports[0]), room).await;
    drop(nodes);
}

/// The last step: a node that is stopped sends its page to another one, which lets the page in.
#[cfg(unix)]
async fn stop(node: &Child, addr: SocketAddr, other: SocketAddr, room: &str) {
    let client = support::Client::new(addr, room).await;
    let pid = Pid::from_raw(node.id().unwrap().try_into().unwrap()).unwrap();
    kill_process(pid, Signal::INT).unwrap();
    assert_eq!(client.closed().await, 1001, "the client is sent away");
    let origin = format!("Origin: http://{}", addr);
    within(TIMEOUT, "another node lets the page in", async {
        while request(other, "OPTIONS", room, &[&origin], b"").await.status != 200 {
            sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
}
