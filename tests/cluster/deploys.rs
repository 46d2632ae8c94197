//! Goal: rolling restarts leave no trace in histories, last values, event streams and exclusive subscriptions.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::Write,
    net::SocketAddr,
    path::Path,
    time::Duration,
};

use exosphere::{History, Limits, Node, Older, StartAt, SubscriptionEvent};

use crate::{
    cluster::program::{Program, Role, obey},
    support::{Client, Place, Stream, TIMEOUT, publish, rounds, sees, serve, spawn, until, within},
};

async fn application(Role { builder, argument }: Role) {
    let store = Path::new(&argument);
    let mut limits = Limits::default();
    limits.session_kept = Duration::from_secs(1);
    let builder = builder.store(store).limits(limits).forget_dead_after(Duration::from_secs(8));
    let builder = builder.history("/chat", History::default()).last_value("/price");
    let node = builder.route("/{topic}", publish).start().await.unwrap();
    let http = serve(&node);
    let load = node.topic("/load").unwrap();
    spawn(async move {
        while load.publish("m").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    // Only one of the three nodes has the subscription, so it is often away.
    if store.ends_with("0") {
        spawn(work(
            node.clone(),
            File::options().append(true).open(store.with_file_name("orders")).unwrap(),
        ));
    }
    obey(async |command| match *command {
        ["join"] => {
            sees(&node, 3).await;
            http.to_string()
        }
        ["publish", number] => {
            for topic in ["/chat", "/price", "/orders"] {
                node.topic(topic).unwrap().publish(number).await.unwrap().stored(2).await;
            }
            String::new()
        }
        ["leave"] => {
            node.shutdown().await;
            String::new()
        }
        ["origins"] => node.look(|core| core.replica().applied().iter().count().to_string()),
        _ => history(&node),
    })
    .await;
}

async fn work(node: Node, mut orders: File) {
    let mut events = node.topic("/orders").unwrap().subscribe_exclusive("worker", StartAt::Oldest);
    while let Some(event) = events.next().await {
        let line = match event {
            SubscriptionEvent::Message(order) => order.message.as_text().unwrap().to_owned(),
            other => format!("{other:?}"),
        };
        orders.write_all(format!("{line}\n").as_bytes()).unwrap();
    }
}

fn history(node: &Node) -> String {
    let (chat, mut texts, mut before) = (node.topic("/chat").unwrap(), Vec::new(), None);
    loop {
        let page = chat.history(before.as_ref(), 30);
        texts.extend(page.messages.iter().rev().map(|it| it.message.as_text().unwrap().to_owned()));
        before = Some(page.start.to_string().parse().unwrap());
        if page.older != Older::Kept {
            texts.reverse();
            return texts.join(" ");
        }
    }
}

/// An `EventSource`: it has the id of its last event, and comes back with it.
#[derive(Clone)]
struct Source {
    id: String,
    /// The numbers that it has read. Those of different publishers may come in any order.
    read: BTreeSet<usize>,
}

impl Source {
    async fn read(&mut self, http: SocketAddr, end: usize) {
        let id = format!("Last-Event-ID: {}", self.id);
        let mut stream = Stream::open(http, "/chat", &["Accept: text/event-stream", &id]).await;
        within(TIMEOUT, "the events arrive", self.read_from(&mut stream, end)).await;
    }

    async fn read_from(&mut self, stream: &mut Stream, end: usize) {
        loop {
            let event = stream.event().await.expect("the stream goes on");
            assert_ne!(event.kind, "gap", "after {:?}", self.read.last());
            if let Ok(number) = event.data.parse::<usize>() {
                assert!(self.read.insert(number), "{number} comes twice");
            }
            if let Some(id) = event.id.filter(|_| self.read.len() == end) {
                self.id = id;
                return;
            }
        }
    }
}

async fn join(nodes: &mut [Program]) -> Vec<SocketAddr> {
    let mut addresses = Vec::new();
    for node in nodes {
        addresses.push(node.ask("join").await.parse().unwrap());
    }
    addresses
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "full tier: restarts nodes 100 times"]
    async fn a_hundred_rolling_restarts_leave_no_trace() {
        if let Some(role) = Role::of_this_process() {
            return application(role).await;
        }
        let place = Place::new("deploys");
        let orders = place.dir().join("orders");
        File::create(&orders).unwrap();
        let start = |at: usize| {
            Program::start(
                "a_hundred_rolling_restarts",
                &place,
                place.dir().join(at.to_string()).to_str().unwrap(),
            )
        };
        let mut nodes = [0, 1, 2].map(start);
        let first = join(&mut nodes).await[0];
        let mut stream = Stream::open(first, "/chat", &["Accept: text/event-stream"]).await;
        let mut source = Source { id: String::new(), read: BTreeSet::new() };
        nodes[0].ask("publish 0").await;
        source.read_from(&mut stream, 1).await;
        drop(stream);
        let (mut sleeper, mut count) = (source.clone(), 1);

        for round in 0..rounds(100) {
            let at = round % 3;
            if round % 10 != 9 {
                nodes[at].ask("leave").await;
            }
            nodes[at].kill().await;
            nodes[(at + 1) % 3].ask(&format!("publish {count}")).await;
            nodes[at] = start(at);
            let addresses = join(&mut nodes).await;
            for (node, number) in nodes.iter_mut().zip(count + 1..) {
                node.ask(&format!("publish {number}")).await;
            }
            count += 4;
            source.read(addresses[at], count).await;
        }

        let all: Vec<_> = (0..count).map(|number| number.to_string()).collect();
        for (http, node) in join(&mut nodes).await.into_iter().zip(&mut nodes) {
            within(TIMEOUT, "the dead nodes are forgotten", async {
                while node.ask("origins").await != "3" {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            })
            .await;
            assert_eq!(node.ask("history").await, all.join(" "));
            assert_eq!(Client::bare(http, "/price").await.text().await, all[count - 1]);
        }
        sleeper.read(join(&mut nodes).await[1], count).await;
        let handled = || {
            fs::read_to_string(&orders).unwrap().lines().map(str::to_owned).collect::<BTreeSet<_>>()
        };
        until("all orders are handled", || handled().len() >= count).await;
        assert_eq!(handled(), BTreeSet::from_iter(all));
    }
}
