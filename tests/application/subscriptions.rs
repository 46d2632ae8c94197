//! Subscriptions of an application to topics.

use std::time::Duration;

use exosphere::{
    History, Older, Position, StartAt, StartError, Subscription, SubscriptionEvent, Topic,
    sim::Cluster,
};
use serde_json::Value;
use tokio::time::timeout;

use crate::support::{Client, Place, TIMEOUT, get, meet, publish, seeds, serve, until, within};

/// Returns the text of the next message.
async fn text(subscription: &mut Subscription) -> String {
    match subscription.next().await {
        Some(SubscriptionEvent::Message(it)) => it.message.as_text().unwrap().to_owned(),
        other => panic!("{other:?}"),
    }
}

/// Goal: a subscriber that stores its position gets every message once, and those of each node in order,
/// even if the node that it read from dies.
#[test]
fn a_subscription_resumes_from_its_position_on_another_node() {
    for seed in 0..seeds(10) {
        let cluster = Cluster::builder(seed).nodes(3).start().unwrap();
        cluster.run_for(Duration::from_secs(1));
        let [here, there, _] = [0, 1, 2].map(|node| cluster.topic(node, "/orders").unwrap());
        let (mut read, stored) = cluster.run(async {
            let mut orders = here.subscribe(StartAt::Now);
            for number in 0..100 {
                let topic = if number % 2 == 0 { &here } else { &there };
                topic.publish(number.to_string()).await.unwrap();
            }
            let mut read = Vec::new();
            for _ in 0..60 {
                read.push(text(&mut orders).await);
            }
            (read, orders.position().to_string())
        });
        cluster.run_for(Duration::from_secs(1));
        cluster.crash(0);
        let position: Position = stored.parse().unwrap();
        let mut orders = there.subscribe(StartAt::Position(position));
        while let Some(text) = cluster.run(async {
            let next = tokio::time::timeout(Duration::from_secs(1), text(&mut orders));
            next.await.ok()
        }) {
            read.push(text);
        }
        for parity in [0, 1] {
            let numbers = read.iter().map(|text| text.parse::<u32>().unwrap());
            let numbers: Vec<_> = numbers.filter(|number| number % 2 == parity).collect();
            let expected: Vec<_> = (parity..100).step_by(2).collect();
            assert_eq!(numbers, expected, "seed {seed}");
        }
    }
}

/// Returns the messages that are available to a subscription now.
async fn rest(subscription: &mut Subscription) -> Vec<u32> {
    let mut read = Vec::new();
    while let Ok(text) = timeout(Duration::from_millis(20), text(subscription)).await {
        read.push(text.parse().unwrap());
    }
    read
}

/// Goal: only one of three nodes reads the subscription, and another takes over when it dies. No message is
/// lost, and only the one that was being handled is redelivered.
#[test]
fn an_exclusive_subscription_continues_on_another_node() {
    for seed in 0..seeds(5) {
        let cluster = Cluster::builder(seed).nodes(3).start().unwrap();
        cluster.run_for(Duration::from_secs(1));
        let topics = [0, 1, 2].map(|node| cluster.topic(node, "/orders").unwrap());
        let subscribe = |it: &Topic| it.subscribe_exclusive("mailer", StartAt::Now);
        let mut readers = cluster.run(async { topics.each_ref().map(subscribe) });
        cluster.run_for(Duration::from_secs(1));
        let publish = |node: usize, numbers: std::ops::Range<u32>| {
            for number in numbers {
                cluster.run(topics[node].publish(number.to_string())).unwrap();
            }
        };
        publish(0, 0..20);
        cluster.run_for(Duration::from_secs(1));
        let mut first = Vec::new();
        for (node, reader) in readers.iter_mut().enumerate() {
            let read = cluster.run(rest(reader));
            if !read.is_empty() {
                first.push((node, read));
            }
        }
        assert_eq!(first.len(), 1, "seed {seed}: one node reads");
        let (reader, read) = first.remove(0);
        assert_eq!(read, (0..20).collect::<Vec<_>>(), "seed {seed}");

        cluster.run_for(Duration::from_secs(1));
        publish((reader + 1) % 3, 20..25);
        let last = cluster.run(text(&mut readers[reader]));
        assert_eq!(last, "20", "seed {seed}");
        cluster.crash(reader);
        cluster.run_for(Duration::from_secs(5)); // The simulated network needs up to 4 s to notice.
        let others = readers.iter_mut().enumerate().filter(|(node, _)| *node != reader);
        let rest: Vec<_> = others.flat_map(|(_, it)| cluster.run(rest(it))).collect();
        assert_eq!(rest, (20..25).collect::<Vec<_>>(), "seed {seed}: 20 was not handled");
    }
}

#[tokio::test]
async fn a_client_that_joins_gets_the_last_value_of_its_topic() {
    let place = Place::new("last-value");
    let start = async || {
        let node = place.node().route("/prices/{symbol}", publish);
        node.last_value("/prices/{symbol}").start().await.unwrap()
    };
    let (one, two) = (start().await, start().await);
    meet([&one, &two]).await;
    let price = one.topic("/prices/EURUSD").unwrap();
    for value in ["1.08", "1.09"] {
        assert_eq!(price.publish(value).await.unwrap().stored(1).await.nodes, 1);
    }
    for node in [&one, &two] {
        let mut client = Client::new(serve(node), "/prices/EURUSD").await;
        assert_eq!(client.text().await, "1.09");
        price.publish("1.10").await.unwrap();
        assert_eq!(client.text().await, "1.10");
        price.publish("1.09").await.unwrap().stored(1).await;
    }
    let invalid = place.node().last_value("/prices/{").start().await;
    assert!(matches!(invalid, Err(StartError::InvalidHistory { .. })), "{invalid:?}");
}

#[tokio::test]
async fn a_pattern_subscription_includes_new_topics_and_ends_with_its_node() {
    let node = Place::new("subscriptions").node().start().await.unwrap();
    let mut rooms = node.topics("/chat/*").unwrap().subscribe(StartAt::Now);
    for (topic, said) in [("/chat/a", "1"), ("/news", "2"), ("/chat/b", "3")] {
        node.topic(topic).unwrap().publish(said).await.unwrap();
    }
    let reads = async { [text(&mut rooms).await, text(&mut rooms).await] };
    assert_eq!(within(TIMEOUT, "both rooms", reads).await, ["1", "3"]);
    let ends = async { tokio::join!(node.shutdown(), rooms.next()).1 };
    assert_eq!(within(TIMEOUT, "the end", ends).await, None);
}

/// Goal: a subscriber that pages through the history and then reads live messages gets every message
/// once. The node that published the first ones is gone.
#[tokio::test]
async fn live_messages_follow_the_history_without_a_gap_or_a_duplicate() {
    let place = Place::new("history");
    let kept = History { messages: 30, ..History::default() };
    let start = async || place.node().history("/chat/{room}", kept).start().await.unwrap();
    let (first, second) = (start().await, start().await);
    meet([&first, &second]).await;
    let [there, here] = [&first, &second].map(|node| node.topic("/chat/lobby").unwrap());
    assert_eq!(here.history(None, 9).older, Older::None);
    for number in 0..20 {
        let receipt = there.publish(number.to_string()).await.unwrap();
        assert_eq!(receipt.stored(1).await.nodes, 1);
    }
    first.shutdown().await;
    let mut pages = vec![here.history(None, 7)];
    let mut live = here.subscribe(StartAt::Position(pages[0].end.clone()));
    for number in 20..25 {
        here.publish(number.to_string()).await.unwrap();
    }
    while let Some(page) = pages.last().filter(|page| page.older == Older::Kept) {
        let older = here.history(Some(&page.start), 7);
        pages.push(older);
    }
    assert_eq!(pages.last().unwrap().older, Older::None);
    let old = pages.iter().rev().flat_map(|page| &page.messages);
    let mut all: Vec<_> = old.map(|it| it.message.as_text().unwrap().to_owned()).collect();
    for _ in 20..25 {
        all.push(within(TIMEOUT, "the next message", text(&mut live)).await);
    }
    assert_eq!(all, (0..25).map(|number| number.to_string()).collect::<Vec<_>>());
    let invalid = place.node().history("/chat/*", History { messages: 0, ..kept }).start().await;
    assert!(matches!(invalid, Err(StartError::InvalidHistory { .. })), "{invalid:?}");
}

#[tokio::test]
async fn a_client_reads_the_history_of_its_topic_by_http() {
    let place = Place::new("http-history");
    let node = place.node().route("/chat/{room}", publish);
    let node = node.history("/chat/*", History::default()).start().await.unwrap();
    let (http, lobby) = (serve(&node), node.topic("/chat/lobby").unwrap());
    let client = Client::new(http, "/chat/lobby").await;
    until("the client is in the topic", || lobby.members().len() == 1).await;
    for number in 0..5 {
        lobby.publish(number.to_string()).await.unwrap();
    }
    lobby.publish_to([], "for nobody").await.unwrap();
    let page = async |more: &str| {
        let path = format!("/chat/lobby?X-Atmosphere-tracking-id={}&{more}", client.id);
        let answer = get(http, &path).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        let page: Value = serde_json::from_str(&answer.body).unwrap();
        let messages = page["messages"].as_array().unwrap().iter();
        let texts = messages.map(|it| it["message"].as_str().unwrap().to_owned());
        (texts.collect::<Vec<_>>(), page)
    };
    let (texts, last) = page("X-Exosphere-History=3").await;
    assert_eq!(
        (texts, last["older"].as_str()),
        (["2", "3", "4"].map(str::to_owned).into(), Some("kept"))
    );
    let start = last["start"].as_str().unwrap();
    let (texts, first) = page(&format!("X-Exosphere-History=3&X-Exosphere-Position={start}")).await;
    assert_eq!(
        (texts, first["older"].as_str()),
        (["0", "1"].map(str::to_owned).into(), Some("none"))
    );
    assert_eq!(get(http, "/chat/lobby?X-Exosphere-History=3").await.status, 403);
    assert_eq!(get(http, "/chat/lobby?X-Exosphere-History=0").await.status, 400);
}
