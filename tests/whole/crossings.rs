//! Goal: in a partition, a call runs on the side from which its client reads, wherever a balancer sends its POST.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{
    History, Message, Session,
    client::{Client, Event},
    sim::{Builder, Cluster},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, DuplexStream},
    time::{sleep, timeout},
};

use crate::{entropy, isolated, lines::Uplink, now};

const SECOND: Duration = Duration::from_secs(1);
const DELAY: Duration = Duration::from_millis(2);

/// Starts three nodes. Their handler records each run, sends an event, waits, and answers.
fn start(builder: Builder) -> (Cluster, Arc<Mutex<Vec<Message>>>) {
    let runs = Arc::<Mutex<Vec<Message>>>::default();
    let recorded = Arc::clone(&runs);
    let handler = move |session: Session, message: Message| {
        recorded.lock().unwrap().push(message.clone());
        async move {
            session.send("begun").await?;
            sleep(SECOND / 2).await;
            session.answer(message).await?;
            Ok::<_, exosphere::Close>(())
        }
    };
    (builder.route("/live", move || handler.clone()).start().unwrap(), runs)
}

fn cut_off(cluster: &Cluster, node: usize) {
    cluster.partition(node, (node + 1) % 3);
    cluster.partition(node, (node + 2) % 3);
}

struct Response(BufReader<DuplexStream>);

impl Response {
    /// Sends a request, which is a POST if it has a body.
    async fn to(uplink: &Uplink, node: usize, query: &str, body: &str) -> Self {
        let method = if body.is_empty() { "GET" } else { "POST" };
        let request = format!(
            "{method} /live?X-Exosphere-Postman=1{query} HTTP/1.1\r\nHost: 127.0.0.1\r\n\
             Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = uplink.connect(node).unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        Self(BufReader::new(stream))
    }

    async fn line_with(&mut self, text: &str) -> String {
        let mut line = String::new();
        while !line.contains(text) {
            line.clear();
            let read = timeout(10 * SECOND, self.0.read_line(&mut line)).await;
            assert!(matches!(read, Ok(Ok(1..))), "no line with {text} has come");
        }
        line
    }

    /// Reads the hello, and returns the parameters that name its session and its series.
    async fn hello(&mut self) -> (String, String) {
        let line = self.line_with("\"hello\"").await;
        let hello: Value = serde_json::from_str(line.strip_prefix("data:").unwrap()).unwrap();
        let session = format!("&X-Atmosphere-tracking-id={}", hello["session"].as_str().unwrap());
        (session, format!("&X-Exosphere-Series={}.1", hello["series"].as_str().unwrap()))
    }
}

/// Posts a call, and returns whether the node has accepted it.
async fn try_call(uplink: &Uplink, node: usize, query: &str) -> bool {
    let call = json!({ "id": "ask:0000000000000001.1", "message": "call" }).to_string();
    Response::to(uplink, node, query, &call).await.line_with("HTTP/1.1").await.contains("200")
}

#[test]
fn the_side_that_a_client_has_left_takes_none_of_its_calls() {
    for transport in ["sse", "long-polling"] {
        // The nodes may not have noticed the partition yet.
        for (lone, age) in [(0, 0), (0, 5), (2, 0), (2, 5)] {
            let (cluster, runs) = start(Cluster::builder(1).allow_split_brain(true));
            let uplink = Uplink::new(cluster.entrance(), DELAY, false);
            let listen = format!("&X-Atmosphere-Transport={transport}");
            let mut first = cluster.run(Response::to(&uplink, 0, &listen, ""));
            let (session, series) = cluster.run(first.hello());
            cluster.run_for(SECOND);
            cut_off(&cluster, lone);
            cluster.run_for(age * SECOND);
            cluster.run(async {
                let series = if transport == "sse" { "" } else { &series };
                let query = format!("{listen}{session}{series}");
                let mut second = Response::to(&uplink, 2, &query, "").await;
                let (_, series) = second.hello().await;
                let query = format!("{session}{series}");
                assert!(!try_call(&uplink, 0, &query).await, "{transport}, {lone}, {age}");
                assert!(lone == 0 || !try_call(&uplink, 1, &query).await);
                sleep(5 * SECOND).await;
                assert!(try_call(&uplink, 2, &query).await, "{transport}, {lone}, {age}");
                if transport == "sse" {
                    second.line_with("\"answer\"").await;
                }
            });
            assert_eq!(runs.lock().unwrap().len(), 1);
        }
    }
}

#[test]
fn a_call_that_polls_have_overtaken_is_accepted_in_a_whole_cluster() {
    let (cluster, _) = start(Cluster::builder(1));
    let uplink = Uplink::new(cluster.entrance(), DELAY, false);
    let poll = "&X-Atmosphere-Transport=long-polling";
    cluster.run(async {
        let (session, series) = Response::to(&uplink, 0, poll, "").await.hello().await;
        for node in [1, 2] {
            Response::to(&uplink, node, &format!("{poll}{session}"), "").await.hello().await;
        }
        sleep(SECOND).await;
        assert!(try_call(&uplink, 1, &format!("{session}{series}")).await);
    });
}

#[test]
fn a_polling_client_behind_round_robin_gets_its_answers_in_a_partition() {
    isolated(|| {
        entropy::draw_from(1);
        let mut waits = Vec::new();
        for seed in 0..crate::seeds(6) {
            let (cluster, runs) = start(Cluster::builder(seed));
            let uplink = Uplink::new(cluster.entrance(), DELAY, true);
            // The other balancers choose a node for each connection.
            if seed < 3 {
                uplink.balance_requests(3);
            }
            let builder = Client::builder(["ws://127.0.0.1:1/live"]).long_polling_only();
            let client = cluster.run(builder.dial_with(move |_| uplink.connect(0))).unwrap();
            cluster.run_for(SECOND);
            cut_off(&cluster, seed as usize % 3);
            for call in 0..12 {
                if call % 3 == 2 {
                    client.renew();
                }
                cluster.run_for(2 * SECOND);
                cluster.run(async {
                    let began = now();
                    let answer = client.ask(call.to_string(), 30 * SECOND).await;
                    assert!(answer.is_ok(), "seed {seed}, call {call}: {answer:?}");
                    waits.push(began.elapsed());
                });
            }
            assert_eq!(runs.lock().unwrap().len(), 12, "seed {seed}");
        }
        assert!(waits.iter().all(|&wait| wait < 10 * SECOND), "{waits:?}");
    });
}

/// The client's next node cannot tell whether the first one is dead, nor what that has published.
#[test]
fn a_subscription_that_only_an_unreachable_node_knew_continues_with_a_gap() {
    let builder = Cluster::builder(1).route("/{any}", || async |_: Session, _: Message| Ok(()));
    let builder = builder.authorize("/room", async |_| Ok(())).history("/room", History::default());
    let cluster = builder.allow_split_brain(true).start().unwrap();
    let uplink = Uplink::new(cluster.entrance(), DELAY, true);
    let dialer = uplink.clone();
    let builder = Client::builder(["ws://127.0.0.1:1/live"]).dial_with(move |_| dialer.connect(0));
    let mut client = cluster.run(builder).unwrap();
    cluster.run_for(SECOND);
    cut_off(&cluster, 0);
    let _room = cluster.run(client.subscribe("/room")).unwrap();
    cluster.run_for(5 * SECOND);
    uplink.bar(0, true);
    let _receipt = cluster.run(cluster.topic(0, "/room").unwrap().publish("late")).unwrap();
    let mut until = |is_awaited: fn(&Event) -> bool| {
        let seen = async { while !is_awaited(&client.next().await.unwrap()) {} };
        cluster.run(async { timeout(30 * SECOND, seen).await.unwrap() });
    };
    until(|event| matches!(event, Event::Gap { .. }));
    cluster.heal();
    until(|event| matches!(event, Event::Message(_)));
}
