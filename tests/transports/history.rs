//! Clients read a topic's history together with its live messages, and get each message exactly once.

use std::net::SocketAddr;

use crate::support::{Place, TIMEOUT, meet, publish, serve, spawn, within};
use exosphere::{
    Filter, History, Limits, Message, Node, Older, SessionId, TopicName,
    client::{Client, Event, OlderMessages},
};

const PATH: &str = "/chat/lobby";

async fn start(place: &Place) -> (Node, SocketAddr) {
    let node = place.node().route("/chat/{room}", publish);
    let node = node.history("/chat/{room}", History::default());
    let node = node.start().await.unwrap();
    let addr = serve(&node);
    (node, addr)
}

/// Publishes the numbers of a range, and yields to other tasks after each.
async fn count(node: &Node, numbers: std::ops::Range<u32>) {
    let topic = node.topic(PATH).unwrap();
    for number in numbers {
        topic.publish(number.to_string()).await.unwrap();
        tokio::task::yield_now().await;
    }
}

fn numbers(page: &OlderMessages) -> Vec<u32> {
    let text = |it: &exosphere::client::Received| it.message.as_text().unwrap().parse().unwrap();
    page.messages.iter().map(text).collect()
}

#[tokio::test]
#[ignore = "full tier: slow"]
async fn a_client_gets_history_and_live_messages_without_a_gap_or_a_duplicate() {
    let place = Place::new("history");
    let (one, first) = start(&place).await;
    let (two, second) = start(&place).await;
    meet([&one, &two]).await;
    count(&one, 0..50).await;
    for (polls, addr, new) in [(false, first, 50..500), (true, second, 500..950)] {
        let builder = Client::builder([format!("ws://{addr}{PATH}")]);
        let builder = if polls { builder.long_polling_only() } else { builder };
        let mut client = builder.connect().await.unwrap();
        let (publisher, end) = (one.clone(), new.end);
        let published = spawn(async move { count(&publisher, new).await });
        let mut all = Vec::new();
        let mut before = None;
        loop {
            let page = client.history(before.as_deref(), 7).await.unwrap();
            all.splice(0..0, numbers(&page));
            if page.older != Older::Kept {
                assert_eq!(page.older, Older::None);
                break;
            }
            before = Some(page.start);
        }
        published.await.unwrap();
        while all.last() != Some(&(end - 1)) {
            match within(TIMEOUT, "a message", client.next()).await {
                Some(Event::Message(it)) => {
                    all.push(it.message.as_text().unwrap().parse().unwrap())
                }
                other => panic!("instead of a message, {other:?}"),
            }
        }
        assert_eq!(all, Vec::from_iter(0..end));
    }
}

#[tokio::test]
async fn a_client_learns_whether_older_messages_were_dropped() {
    let place = Place::new("history-dropped");
    let mut limits = Limits::default();
    limits.topic_messages = 20;
    let builder = place.node().route("/chat/{room}", publish).limits(limits);
    let history = History { messages: 10, ..History::default() };
    let node = builder.history("/chat/{room}", history).start().await.unwrap();
    let addr = serve(&node);
    let client = Client::builder([format!("ws://{addr}{PATH}")]).connect().await.unwrap();
    let empty = client.history(None, 5).await.unwrap();
    assert_eq!((numbers(&empty).len(), empty.older), (0, Older::None));
    client.close().await;
    count(&node, 0..200).await;
    let client = Client::builder([format!("ws://{addr}{PATH}")]).connect().await.unwrap();
    let mut page = client.history(None, 5).await.unwrap();
    assert_eq!(numbers(&page), Vec::from_iter(195..200));
    while page.older == Older::Kept {
        page = client.history(Some(&page.start), 5).await.unwrap();
    }
    assert_eq!(page.older, Older::Dropped);
}

/// Withholds odd numbers from every client.
struct Even;

impl Filter for Even {
    fn filters_deliveries(&self) -> bool {
        true
    }

    fn deliver(&self, _: &TopicName, _: SessionId, message: &Message) -> bool {
        message.as_text().unwrap().parse::<u32>().unwrap().is_multiple_of(2)
    }
}

#[tokio::test]
async fn a_history_page_omits_messages_that_filters_withhold() {
    let place = Place::new("history-filters");
    let builder = place.node().route(PATH, publish).filter("even", PATH, Even);
    let node = builder.history(PATH, History::default()).start().await.unwrap();
    let addr = serve(&node);
    count(&node, 0..5).await;
    let client = Client::builder([format!("ws://{addr}{PATH}")]).connect().await.unwrap();
    let page = client.history(None, 4).await.unwrap();
    assert_eq!((numbers(&page), page.older), (vec![2, 4], Older::Kept));
}
