//! Stock clients of Socket.IO see the same of nodes as of Socket.IO's own server.

use std::{
    path::Path,
    process::{Output, Stdio},
    time::Duration,
};

use exosphere::{
    CloseReason, HandlerError, Node, Pace,
    socketio::{Connected, Event, Namespace, Refusal, Socket, SocketIo, Visitor},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
};

use super::socketio::run;
use crate::support::{self, Place, TIMEOUT, repository, sees, serve};

async fn sign_in(visitor: Visitor) -> Result<(), Refusal> {
    let auth: Value = visitor.auth().unwrap();
    let user = auth["user"].as_str().filter(|user| !user.is_empty());
    Ok(visitor
        .set_attribute("user", user.ok_or_else(|| Refusal::new("sign in").data(7.into()))?)?)
}

fn user(socket: &Socket) -> String {
    socket.session().attribute("user").unwrap().unwrap()
}

async fn greet(socket: Socket, connected: Connected) -> Result<(), HandlerError> {
    if !connected.recovered() {
        socket.emit("hello", user(&socket)).await?;
    }
    if user(&socket) == "banned" {
        socket.emit("why", "bye").await?;
        socket.disconnect();
    }
    Ok(())
}

async fn part(socket: Socket, _: CloseReason) {
    for room in socket.rooms() {
        socket.to(&room).emit("left", user(&socket)).await.unwrap();
    }
}

/// Does what the server in `drivers/socketio/conversations.mjs` does.
async fn handle(socket: Socket, event: Event) -> Result<(), HandlerError> {
    let answer = match event.name() {
        "echo" => {
            let arguments = event.arguments().clone();
            return Ok(event.acknowledge(arguments)?);
        }
        "ask" => {
            return Ok(event.acknowledge(socket.emit_with_ack("question", (), TIMEOUT).await?)?);
        }
        "mirror" => return Ok(socket.emit("mirrored", event.arguments()).await.map(drop)?),
        "kick" => {
            socket.emit("why", "bye").await?;
            socket.disconnect();
            return Ok(());
        }
        "leave all" => {
            socket.disconnect_everywhere();
            return Ok(());
        }
        "optional" => {
            let (text, number): (String, Option<u8>) = event.parse()?;
            json!({ "text": text, "number": number })
        }
        "join" => {
            socket.join(&event.parse::<String>()?).await?;
            json!(socket.rooms())
        }
        "say" => {
            let (rooms, text): (Vec<String>, String) = event.parse()?;
            let chosen = rooms.iter().fold(socket.namespace(), |chosen, room| chosen.to(room));
            chosen.emit("said", (user(&socket), text)).await?;
            json!(true)
        }
        "kick other" => {
            let other = socket.namespace().to(&event.parse::<String>()?);
            other.emit("why", "bye").await?;
            other.disconnect()?;
            json!(true)
        }
        "flood" => {
            let count: u32 = event.parse()?;
            for number in 0..count {
                socket.emit("n", number).await?;
            }
            json!(count)
        }
        "twice" => json!(event.parse::<String>()?.repeat(2)),
        "ask room" => {
            let room = socket.namespace().to(&event.parse::<String>()?);
            let answers = room.emit_with_ack("question", (), TIMEOUT).await?.into_iter();
            let mut names: Vec<String> =
                answers.map(|(_, answer)| answer.unwrap().parse().unwrap()).collect();
            names.sort();
            json!(names)
        }
        _ => return Ok(()),
    };
    Ok(event.acknowledge(answer)?)
}

async fn start(place: &Place, recovery: bool) -> Node {
    let main =
        Namespace::new().authorize(sign_in).on_connect(greet).on_any(handle).on_disconnect(part);
    let io = SocketIo::new()
        .recovery(recovery)
        .max_payload(3_000_000)
        .ns("/", main)
        .ns("/other", Namespace::new());
    place.node().socket_io(io).start().await.unwrap()
}

async fn compare(mode: &str) {
    let (alone, pair, recovery) = (Place::new("alone"), Place::new("pair"), mode == "recovery");
    let nodes =
        [start(&alone, recovery).await, start(&pair, recovery).await, start(&pair, recovery).await];
    for node in &nodes[1..] {
        sees(node, 2).await;
    }
    let [one, a, b] = nodes.each_ref().map(|node| serve(node).port().to_string());
    run(&["drivers/socketio/conversations.mjs", mode, &one, &a, &b]).await;
}

async fn succeeds(command: &mut Command) {
    let Output { status, stderr, .. } = command.kill_on_drop(true).output().await.unwrap();
    assert!(status.success(), "{}", String::from_utf8_lossy(&stderr));
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_python_and_java_clients_send_and_get_bytes() {
    let python = support::python_with_socket_io();
    let jars = support::java_socket_io();
    let place = Place::new("languages");
    let node = start(&place, false).await;
    let url = format!("http://{}", serve(&node));
    let driver = |name: &str| repository().join("tests/clients").join(Path::new(name));
    succeeds(Command::new(python).arg(driver("drivers/socketio/python_bytes.py")).arg(&url)).await;
    let classes = format!("{}/*:{}", jars.display(), place.dir().display());
    let mut javac = Command::new("javac");
    javac.args(["-Xlint:all,-path", "-Werror", "-cp", &classes, "-d"]).arg(place.dir());
    succeeds(javac.arg(driver("drivers/socketio/java/SocketIoBytes.java"))).await;
    succeeds(Command::new("java").args(["-cp", &classes, "SocketIoBytes", &url])).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_java_client_notices_that_a_drain_ends_its_websocket() {
    let jars = support::java_socket_io();
    let place = Place::new("java-drain");
    let namespaces = SocketIo::new().ns("/", Namespace::new());
    let node = place.node().socket_io(namespaces).start().await.unwrap();
    let classes = format!("{}/*:{}", jars.display(), place.dir().display());
    let source = repository().join("tests/clients/drivers/socketio/java/SocketIoDrain.java");
    let mut javac = Command::new("javac");
    javac.args(["-Xlint:all,-path", "-Werror", "-cp", &classes, "-d"]).arg(place.dir());
    succeeds(javac.arg(source)).await;
    let mut java = Command::new("java");
    java.args(["-cp", &classes, "SocketIoDrain", &format!("http://{}", serve(&node))]);
    let mut client = java.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(client.stdout.take().unwrap()).lines();
    assert_eq!(lines.next_line().await.unwrap().as_deref(), Some("connected"));
    node.drain(Pace::Grace(Duration::ZERO)).await;
    assert!(client.wait().await.unwrap().success());
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_python_clients_that_poll_connect_again_after_a_drain() {
    let python = support::python_with_socket_io();
    let place = Place::new("python-drain");
    let start = || place.node().socket_io(SocketIo::new().ns("/", Namespace::new())).start();
    let nodes = [start().await.unwrap(), start().await.unwrap()];
    let mut command = Command::new(python);
    command.arg(repository().join("tests/clients/drivers/socketio/python_drain.py"));
    command.args(nodes.each_ref().map(|node| format!("http://{}", serve(node))));
    let mut clients = command.stdout(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    let mut lines = BufReader::new(clients.stdout.take().unwrap()).lines();
    for _ in 0..2 {
        assert_eq!(lines.next_line().await.unwrap().as_deref(), Some("connected"));
    }
    nodes[0].drain(Pace::Grace(Duration::ZERO)).await;
    assert!(clients.wait().await.unwrap().success());
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn the_stock_client_sees_the_same_as_with_the_original_server() {
        compare("plain").await;
    }

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn the_stock_client_sees_the_same_as_with_the_original_server_with_recovery() {
        compare("recovery").await;
    }
}
