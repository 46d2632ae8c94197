//! gRPC clients behind the nginx block of `docs/grpc.md`.

use std::{fs, net::SocketAddr, time::Duration};

use exosphere::{Close, Message, Node, Pace, Session, http::Request};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use tokio::{
    net::TcpStream,
    process::{Child, Command},
    time::sleep,
};

use super::{ACK, Call, Chat, HEARTBEAT, SUBSCRIBE, Said};
use crate::support::{
    Place, TIMEOUT, meet, repository, require_program, reserved_addr, spawn, within,
};

async fn ignore(_: Session, _: Message) -> Result<(), Close> {
    Ok(())
}

async fn start(place: &Place, addr: SocketAddr) -> Node {
    let builder = place.node().route("/chat/{room}", Chat).route("/sensor", ignore);
    let node = builder.start().await.unwrap();
    spawn(node.listen(addr).unwrap().grpc().into_future());
    node
}

async fn nginx(place: &Place, nodes: [SocketAddr; 2]) -> (SocketAddr, Child) {
    let page = fs::read_to_string(repository().join("docs/grpc.md")).unwrap();
    let (block, _) = page.split_once("```nginx\n").unwrap().1.split_once("```").unwrap();
    let block = block.replace("10.0.0.1:50051", &nodes[0].to_string());
    let block = block.replace("10.0.0.2:50051", &nodes[1].to_string());
    let addr = reserved_addr();
    let block = block.replace("listen 50051", &format!("listen {addr}"));
    let kinds = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let folders = kinds.map(|kind| format!("{kind}_temp_path {kind};")).concat();
    let settings = format!(
        "daemon off; master_process off; pid pid; events {{}}
         http {{ access_log off; {folders} {block} }}"
    );
    fs::write(place.dir().join("nginx.conf"), settings).unwrap();
    let mut command = Command::new("nginx");
    command.arg("-p").arg(place.dir()).args(["-e", "nginx.log", "-c", "nginx.conf"]);
    let child = command.kill_on_drop(true).spawn().unwrap();
    let listens = async {
        while TcpStream::connect(addr).await.is_err() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    within(TIMEOUT, "nginx listens", listens).await;
    (addr, child)
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_quick_rolling_restart_locks_no_client_out() {
    require_program("nginx");
    let place = Place::new("grpc-restarts");
    let addrs = [reserved_addr(), reserved_addr()];
    let mut nodes = [start(&place, addrs[0]).await, start(&place, addrs[1]).await];
    let (proxy, _nginx) = nginx(&place, addrs).await;
    let mut id = String::new();
    for at in [0, 1] {
        meet(nodes.each_ref()).await;
        nodes[at].drain(Pace::default()).await;
        // Round robin sends one of two calls to the closed port, for which nginx bans that node.
        for _ in 0..2 {
            let mut call = Call::new(proxy).await;
            call.say(Said::new(SUBSCRIBE, "/chat/a").of(&id)).await;
            let answer = call.next().await;
            assert_eq!(answer.kind, ACK, "{answer:?}");
            assert!(id.is_empty() || id == answer.tracking_id, "the session goes on");
            id = answer.tracking_id;
        }
        nodes[at] = start(&place, addrs[at]).await;
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_stream_that_only_sends_stays_open() {
    require_program("nginx");
    let place = Place::new("grpc-sensor");
    let addr = reserved_addr();
    let _node = start(&place, addr).await;
    let (proxy, _nginx) = nginx(&place, [addr, addr]).await;
    let mut call = Call::new(proxy).await;
    call.subscribe(Said::new(SUBSCRIBE, "/sensor")).await;
    // That is longer than the block's `grpc_read_timeout`.
    for _ in 0..28 {
        call.say(Said::message("/sensor", "21 degrees")).await;
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(call.next().await.kind, HEARTBEAT);
    call.sync().await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_client_gets_a_status_of_grpc_while_no_node_answers() {
    require_program("nginx");
    let place = Place::new("grpc-outage");
    let (proxy, _nginx) = nginx(&place, [reserved_addr(), reserved_addr()]).await;
    let client = Client::builder(TokioExecutor::new()).http2_only(true).build_http();
    let url = format!("http://{proxy}/org.atmosphere.grpc.AtmosphereService/Subscribe");
    let request = Request::post(url).header("content-type", "application/grpc");
    let answer = client.request(request.body(String::new()).unwrap()).await.unwrap();
    assert_eq!(answer.headers()["grpc-status"], "14");
}
