//! On one connection of gRPC or Socket.IO, a channel's guard and backlog hold up no other channel.

use std::sync::Arc;

use exosphere::{
    live::{self, Allow, App, Data, Path, State},
    socketio::SocketIo,
};
use tokio::sync::Semaphore;

use super::*;
use crate::support;

const BACKLOG: u32 = 300;

/// Starts a node on which the guard of `/room/guarded` and the handler of `/room/busy` wait until `hold` is closed.
async fn start(place: &Place, hold: &Arc<Semaphore>) -> Node {
    async fn guard(
        State(hold): State<Arc<Semaphore>>,
        Path(id): Path<String>,
    ) -> live::Result<Allow> {
        if id == "guarded" {
            hold.acquire().await.unwrap_err();
        }
        Ok(Allow::write())
    }
    async fn echo(
        State(hold): State<Arc<Semaphore>>,
        Path(id): Path<String>,
        Data(number): Data<u32>,
    ) -> live::Result<u32> {
        if id == "busy" {
            hold.acquire().await.unwrap_err();
        }
        Ok(number)
    }
    let app = App::with_state(Arc::clone(hold))
        .channel("/room/{id}", live::Channel::new(guard).on("echo", echo));
    place.node().mount(app).socket_io(SocketIo::new()).start().await.unwrap()
}

#[tokio::test]
async fn a_topic_of_a_grpc_stream_waits_for_no_other() {
    let place = Place::new("grpc-apart");
    let hold = Arc::new(Semaphore::new(0));
    let node = start(&place, &hold).await;
    let mut call = Call::new(serve_grpc(&node)).await;
    call.subscribe(Said::new(SUBSCRIBE, "/room/busy")).await;
    for _ in 0..BACKLOG {
        call.say(Said::message("/room/busy", r#"["echo",0]"#)).await;
    }
    call.say(Said::new(SUBSCRIBE, "/room/guarded")).await;
    call.say(Said::new(SUBSCRIBE, "/room/free")).await;
    call.say(Said::message("/room/free", r#"["echo",7]"#).with(KEY, "first")).await;
    assert_eq!(call.next().await.topic, "/room/free");
    assert_eq!(call.next().await.payload, "7");
    hold.close();
    let joined = call.next().await;
    assert_eq!((joined.kind, &*joined.topic), (ACK, "/room/guarded"));
}

#[tokio::test]
async fn a_namespace_of_socket_io_waits_for_no_other() {
    let place = Place::new("socketio-apart");
    let hold = Arc::new(Semaphore::new(0));
    let node = start(&place, &hold).await;
    let mut socket =
        support::Client::bare(support::serve(&node), "/socket.io/?EIO=4&transport=websocket").await;
    socket.text().await;
    socket.send("40/room/busy,").await;
    socket.text().await;
    for number in 0..BACKLOG {
        socket.send(format!(r#"42/room/busy,{number}["echo",{number}]"#)).await;
    }
    for packet in ["40/room/guarded,", "40/room/free,", r#"42/room/free,1["echo",7]"#] {
        socket.send(packet).await;
    }
    assert!(socket.text().await.starts_with("40/room/free,"));
    assert!(socket.text().await.starts_with("43/room/free,1["));
    hold.close();
    let mut packets = Vec::new();
    for _ in 0..=BACKLOG {
        packets.push(socket.text().await);
    }
    packets.retain(|packet| !packet.starts_with("40/room/guarded,"));
    for (number, packet) in packets.iter().enumerate() {
        assert!(packet.starts_with(&format!("43/room/busy,{number}[")), "{packet}");
    }
}
