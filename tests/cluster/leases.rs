//! Goal: one node at a time reads an exclusive subscription or does a job, and an epoch fences off the one before.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{Durability, Node, StartAt, SubscriptionEvent};
#[cfg(unix)]
use rustix::process::Signal;
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    sync::mpsc,
};

use crate::{
    cluster::program::{Program, Role, obey},
    support::{Place, TIMEOUT, get, meet, sees, serve, spawn, until, within},
};

/// A database with a fence. Each bid raises the price by one.
#[derive(Default)]
struct Auction {
    epoch: u64,
    /// Each price, and the bid that has won at it.
    winners: Vec<(usize, String)>,
    /// The nodes that have acquired the subscription, and those that have lost it.
    acquired: Vec<usize>,
    lost: Vec<usize>,
}

impl Auction {
    fn answer(&mut self, request: &str) -> String {
        match request.split(' ').collect::<Vec<_>>()[..] {
            ["load", node, epoch] => {
                assert!(epoch.parse::<u64>().unwrap() > self.epoch, "epochs grow");
                self.epoch = epoch.parse().unwrap();
                self.acquired.push(node.parse().unwrap());
            }
            ["lost", node] => self.lost.push(node.parse().unwrap()),
            ["win", epoch, price, bid] if epoch.parse() == Ok(self.epoch) => {
                self.winners.push((price.parse().unwrap(), bid.to_owned()));
            }
            _ => {}
        }
        format!("{}\n", self.winners.len())
    }
}

async fn database(listener: TcpListener, auction: Arc<Mutex<Auction>>) {
    while let Ok((stream, _)) = listener.accept().await {
        let (mut stream, auction) = (BufReader::new(stream), Arc::clone(&auction));
        spawn(async move {
            let mut request = String::new();
            while stream.read_line(&mut request).await.is_ok_and(|bytes| bytes > 0) {
                let answer =
                    auction.lock().unwrap().answer(std::mem::take(&mut request).trim_end());
                let _ = stream.write_all(answer.as_bytes()).await;
            }
        });
    }
}

async fn auctioneer(node: Node, argument: String) {
    let (name, database) = argument.split_once(' ').unwrap();
    let mut database = BufReader::new(TcpStream::connect(database).await.unwrap());
    let mut ask = async |request: String| {
        let mut answer = String::new();
        database.write_all(format!("{request}\n").as_bytes()).await.unwrap();
        database.read_line(&mut answer).await.unwrap();
        answer.trim_end().parse::<usize>().unwrap()
    };
    let mut bids =
        node.topic("/bids").unwrap().subscribe_exclusive("a", StartAt::Oldest).with_epochs();
    let mut price = 0;
    while let Some(event) = bids.next().await {
        match event {
            SubscriptionEvent::Acquired { epoch } => {
                price = ask(format!("load {name} {epoch}")).await
            }
            SubscriptionEvent::Message(bid) => {
                tokio::time::sleep(Duration::from_millis(20)).await; // So that it is stopped in the middle.
                let (epoch, bid) = (bids.epoch().unwrap(), bid.message.as_text().unwrap());
                ask(format!("win {epoch} {price} {bid}")).await;
                price += 1;
            }
            _ => drop(ask(format!("lost {name}")).await),
        }
    }
}

#[cfg(unix)]
#[tokio::test]
#[ignore = "full tier: stops a process for seconds"]
async fn an_auction_whose_reader_stands_still_has_one_winner_for_each_price() {
    if let Some(Role { builder, argument }) = Role::of_this_process() {
        let node = builder.start().await.unwrap();
        sees(&node, 4).await;
        let answering = obey(async |_| String::new());
        return tokio::select! { () = auctioneer(node, argument) => {}, () = answering => {} };
    }
    let (place, auction) = (Place::new("auction"), Arc::<Mutex<Auction>>::default());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    spawn(database(listener, Arc::clone(&auction)));
    let bidder = place.node().start().await.unwrap();
    let nodes = [0, 1, 2]
        .map(|at| Program::start("an_auction_whose_reader", &place, &format!("{at} {address}")));
    until("a node reads", || !auction.lock().unwrap().acquired.is_empty()).await;
    let first = auction.lock().unwrap().acquired[0];

    for bid in 0..400 {
        bidder.topic("/bids").unwrap().publish(bid.to_string()).await.unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
        match bid {
            50 => nodes[first].signal(Signal::STOP),
            300 => {
                until("another node reads", || auction.lock().unwrap().acquired.len() > 1).await;
                nodes[first].signal(Signal::CONT);
            }
            _ => {}
        }
    }
    let is_over = |auction: &Auction| {
        auction.lost.contains(&first) && auction.winners.last().is_some_and(|(_, bid)| bid == "399")
    };
    until("all bids are handled", || is_over(&auction.lock().unwrap())).await;
    let Auction { winners, .. } = &*auction.lock().unwrap();
    assert!(winners.iter().map(|(price, _)| *price).eq(0..winners.len()), "{winners:?}");
    assert!((0..400).all(|bid| winners.iter().any(|(_, won)| *won == bid.to_string())));
}

#[tokio::test]
async fn a_job_runs_on_one_node_and_moves_with_a_higher_epoch() {
    let place = Place::new("job");
    let nodes = [place.node().start().await.unwrap(), place.node().start().await.unwrap()];
    meet(nodes.each_ref()).await;
    let (began, mut begun) = mpsc::unbounded_channel();
    let jobs = [0, 1].map(|at| {
        let (node, began) = (nodes[at].clone(), began.clone());
        let job = move |epoch| {
            began.send((at, epoch)).unwrap();
            std::future::pending::<()>()
        };
        spawn(async move { node.run_exclusive("a", job).await })
    });
    let (first, epoch) = within(TIMEOUT, "the job begins", begun.recv()).await.unwrap();
    nodes[first].shutdown().await;
    let (second, later) = within(TIMEOUT, "the job moves", begun.recv()).await.unwrap();
    assert!(second != first && later > epoch && later < 1 << 53, "{epoch}, then {later}");
    assert_eq!(jobs.into_iter().nth(first).unwrap().await.unwrap(), None);
    assert_eq!(nodes[second].run_exclusive("b", async |_| 7).await, Some(7));
}

#[tokio::test]
async fn a_busy_reader_whose_node_shuts_down_hands_over_without_a_repeat() {
    let place = Place::new("lease-busy");
    let first = place.node().start().await.unwrap();
    let subscribe =
        |node: &Node| node.topic("/a").unwrap().subscribe_exclusive("a", StartAt::Oldest);
    let mut reader = subscribe(&first);
    for text in ["1", "2", "3"] {
        first.topic("/a").unwrap().publish(text).await.unwrap();
    }
    reader.next().await.unwrap();
    let second = place.node().start().await.unwrap();
    meet([&first, &second]).await;
    let mut standby = subscribe(&second);
    let mut shutdown = std::pin::pin!(first.shutdown());
    let early = tokio::time::timeout(Duration::from_secs(1), &mut shutdown).await;
    assert!(early.is_err(), "the node waits while its reader handles the first message");
    assert_eq!(tokio::join!(reader.next(), shutdown).0, None);
    let Some(SubscriptionEvent::Message(next)) = standby.next().await else { panic!() };
    assert_eq!(next.message.as_text(), Some("2"));
}

#[tokio::test]
async fn a_node_with_strict_durability_is_healthy_only_with_its_peers() {
    let place = Place::new("strict");
    let node = place.node().durability(Durability::Strict(1)).start().await.unwrap();
    let http = serve(&node);
    assert_eq!(get(http, "/healthz").await.status, 503);
    let _other = place.node().start().await.unwrap();
    sees(&node, 2).await;
    let healthy = async { while get(http, "/healthz").await.status != 200 {} };
    within(TIMEOUT, "the node is healthy", healthy).await;
}

#[tokio::test]
async fn messages_with_one_cause_have_one_key() {
    let (places, mut keys) = ([Place::new("side"), Place::new("side")], Vec::new());
    for place in &places {
        let topic = place.node().start().await.unwrap().topic("/a").unwrap();
        topic.publish_once("order 17", "paid").await.unwrap();
        topic.publish("plain").await.unwrap();
        keys.push(topic.history(None, 2).messages.iter().map(|it| it.key()).collect::<Vec<_>>());
    }
    assert!(keys[0][0] == keys[1][0] && keys[0][1] != keys[1][1], "{keys:?}");
}
