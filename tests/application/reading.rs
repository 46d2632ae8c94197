//! Reading writes nothing, and what a reader does not take costs others nothing.

use std::{collections::VecDeque, net::SocketAddr};

use axum::{Router, extract::State, http::HeaderMap, routing::get};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use exosphere::{Builder, History, Node, Rate, Rates, live::App};
use serde_json::json;
use tokio::{io::AsyncWriteExt, net::TcpSocket};

use crate::{
    application::access::sign_in,
    support::{Client, Place, Stream, TIMEOUT, meet, publish, serve, spawn, within},
};

fn site(place: &Place) -> Builder {
    let history = History { messages: 1_000, ..History::default() };
    let builder = place.node().authenticate(sign_in).route("/room/{name}", publish);
    let builder = builder.mount(App::new().inbox(History::default()));
    builder.authorize("/room/{name}", async |_| Ok(())).history("/room/{name}", history)
}

async fn fill(node: &Node, topic: &str, count: usize, bytes: usize) {
    let topic = node.topic(topic).unwrap();
    for _ in 0..count {
        topic.publish("m".repeat(bytes)).await.unwrap();
    }
}

async fn page(http: SocketAddr, user: &str) -> Client {
    let target = format!("/room/own?user={user}&X-Exosphere-Postman=1");
    let mut page = Client::bare(http, &target).await;
    page.text().await;
    page
}

/// Returns the frame with which a page asks for these rooms, each with its history.
fn subscription(number: usize, rooms: impl IntoIterator<Item: std::fmt::Display>) -> String {
    let wanted = |room| json!({"topic": format!("/room/{room}"), "history": 1_000});
    let request = json!({"subscribe": rooms.into_iter().map(wanted).collect::<Vec<_>>()});
    let envelope = [b"\xffexosphere\0r", request.to_string().as_bytes()].concat();
    json!({"id": format!("ask:0000000000000001.{number}"), "binary": STANDARD.encode(envelope)})
        .to_string()
}

/// Returns the outcomes of the next answer.
async fn answer(page: &mut Client) -> Vec<serde_json::Value> {
    loop {
        let frame: serde_json::Value = serde_json::from_str(&page.text().await).unwrap();
        if frame["answer"].is_string() {
            return serde_json::from_str(frame["message"].as_str().unwrap()).unwrap();
        }
    }
}

/// Lets pages load 20 channels with 50 messages of 200 bytes, and checks what the other node stores of the answers.
/// No page confirms its answer, so each is kept as the journal has carried it.
async fn load(pages: usize) {
    let place = Place::new("pages");
    let nodes = [site(&place).start().await.unwrap(), site(&place).start().await.unwrap()];
    meet(nodes.each_ref()).await;
    for room in 0..20 {
        fill(&nodes[0], &format!("/room/{room}"), 50, 200).await;
    }
    let stored = async || {
        nodes[0].topic("/room/last").unwrap().publish("").await.unwrap().stored(1).await;
        nodes[1].report().usage.log_bytes
    };
    let (http, before) = (serve(&nodes[0]), stored().await);
    for user in 0..pages {
        let mut page = page(http, &user.to_string()).await;
        page.send(subscription(1, 0..20)).await;
        let outcomes = answer(&mut page).await;
        let count = |it: &serde_json::Value| it["history"]["messages"].as_array().map(Vec::len);
        assert_eq!(outcomes.iter().map(count).collect::<Vec<_>>(), [Some(50); 20]);
    }
    let bytes = (stored().await - before) / pages;
    println!("a page has read 200,000 bytes, and the other node stores {bytes}");
    assert!(bytes < 10_000, "{bytes} bytes for each page");
}

#[tokio::test]
async fn the_history_of_channels_does_not_travel_between_nodes() {
    load(10).await;
}

#[tokio::test]
async fn subscriptions_count_towards_the_rates_of_their_topics() {
    let twice = Rate::per_minute(2);
    for (rates, rooms) in [
        (Rates::default().topics(twice), ["a", "b", "c", "d"]),
        (Rates::default().messages(twice), ["refused"; 4]),
    ] {
        let place = Place::new("subscription-rates");
        let builder = site(&place).rate_limit("/room/own", Rates::UNLIMITED);
        let builder =
            builder.authorize("/room/refused", async |_| Err(exosphere::Refusal::new("no")));
        let node = builder.rate_limit("/room/{name}", rates).start().await.unwrap();
        let mut page = page(serve(&node), "eve").await;
        page.send(subscription(1, rooms)).await;
        let outcomes = answer(&mut page).await;
        let are_slowed: Vec<_> = outcomes.iter().map(|outcome| outcome["again"] == true).collect();
        assert_eq!(are_slowed, [false, false, true, true], "{outcomes:?}");
    }
}

/// Returns a figure of this process's memory in MiB.
fn memory(name: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    line.split_whitespace().next().unwrap().parse::<u64>().unwrap() >> 10
}

/// Serves a node, and at `/answer` a stream of 2 MB.
async fn serve_with_stream(node: &Node) -> SocketAddr {
    let mut writer = node.cluster().stream("answer").unwrap().start().await.unwrap();
    for _ in 0..2_000 {
        writer.append("t".repeat(1_000)).await.unwrap();
    }
    writer.finish().await.unwrap();
    let read = async |State(node): State<Node>, headers: HeaderMap| {
        node.cluster().stream("answer").unwrap().event_source_response(&headers).await
    };
    let app = Router::new()
        .route("/answer", get(read))
        .with_state(node.clone())
        .fallback_service(node.service());
    let server = node.listen("127.0.0.1:0").unwrap();
    let http = server.local_addr();
    spawn(server.app(app).into_future());
    http
}

#[tokio::test]
async fn a_page_that_lacks_memory_is_soon_asked_for_again_and_blames_no_setting() {
    use hyper::service::Service;

    let node = site(&Place::new("pages")).start().await.unwrap();
    fill(&node, "/room/large", 1_000, 500).await;
    let target = "/room/large?user=eve&X-Atmosphere-Transport=streaming&X-atmo-protocol=true\
                  &X-Atmosphere-Framework=5.0.45&X-Atmosphere-tracking-id=0";
    let session = Stream::open(serve(&node), target, &[]).await;
    let id = session.id();
    let history =
        format!("/room/large?user=eve&X-Exosphere-History=1000&X-Atmosphere-tracking-id={id}");
    let mut unread = Vec::new();

    let refused = loop {
        let request = http::Request::get(&history).header("host", "localhost");
        let response = node.service().call(request.body(String::new()).unwrap()).await.unwrap();
        if response.status() != 200 {
            break response;
        }
        unread.push(response);
    };

    assert_eq!(refused.headers()["retry-after"], "1");
    assert_eq!(node.report().recent_refusals[0].cause, "pages");
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "full tier: a large load"]
    async fn at_scale_the_history_of_channels_does_not_travel_between_nodes() {
        load(1_000).await;
    }

    /// Goal: with default limits, one user makes 10,000 requests for history and streams, and takes none of the answers.
    /// The others lose nothing, and the node grows by at most 100 MiB.
    ///
    /// Method: both nodes and the clients share this process, so it grows more than one node does. The user asks 30 times
    /// in each session, and has 1,000 further connections open at a time.
    #[cfg(target_os = "linux")]
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "full tier: a large load"]
    async fn at_scale_a_reader_who_takes_nothing_costs_others_nothing() {
        let place = Place::new("greedy");
        let nodes = [site(&place).start().await.unwrap(), site(&place).start().await.unwrap()];
        meet(nodes.each_ref()).await;
        for id in 0..20 {
            fill(&nodes[0], &format!("/room/{id}"), 100, 200).await;
            for _ in 0..10 {
                nodes[0].cluster().user(id.to_string()).send("news").await.unwrap();
            }
        }
        fill(&nodes[0], "/room/large", 1_000, 500).await;
        let http = serve_with_stream(&nodes[0]).await;
        let mut ana = Client::bare(serve(&nodes[1]), "/room/0?user=ana").await;
        let target = "/room/large?user=eve&X-Atmosphere-Transport=streaming&X-atmo-protocol=true\
                      &X-Atmosphere-Framework=5.0.45&X-Atmosphere-tracking-id=0";
        let session = Stream::open(http, target, &[]).await;
        assert_eq!(session.status, 200);
        let history = "/room/large?user=eve&X-Exosphere-History=1000&X-Atmosphere-tracking-id=";
        let targets = [format!("{history}{}", session.id()), "/answer".to_owned()];
        let (mut pages, mut open) = (Vec::new(), VecDeque::new());
        let before = memory("VmRSS:");
        for number in 0..3_334 {
            if number % 30 == 0 {
                pages.push(page(http, "eve").await);
            }
            pages[number / 30].send(subscription(number + 1, ["large"])).await;
            for target in &targets {
                let socket = TcpSocket::new_v4().unwrap();
                socket.set_recv_buffer_size(4 << 10).unwrap();
                let mut stream = socket.connect(http).await.unwrap();
                let request = format!("GET {target} HTTP/1.1\r\nHost: {http}\r\n\r\n");
                stream.write_all(request.as_bytes()).await.unwrap();
                within(TIMEOUT, "the answer begins", stream.readable()).await.unwrap();
                open.push_back(stream);
            }
            open.drain(..open.len().saturating_sub(1_000));
        }
        let grown = memory("VmHWM:") - before;
        println!("the process has grown by {grown} MiB");
        ana.send("still here").await;
        assert_eq!(ana.text().await, "still here");
        for node in &nodes {
            for id in 0..20 {
                let inbox = node.cluster().user(id.to_string()).topic().clone();
                let topics = [node.topic(&format!("/room/{id}")).unwrap(), inbox];
                assert_eq!(topics.map(|topic| topic.history(None, 100).messages.len()), [100, 10]);
            }
            assert!(node.cluster().stream("answer").unwrap().read().await.is_some());
        }
        assert!(grown <= 100, "{grown} MiB");
    }
}
