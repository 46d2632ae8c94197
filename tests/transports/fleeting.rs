//! Fleeting messages reach the clients of all transports that are connected now, on every node.

use std::net::SocketAddr;

use crate::support::{self, Place, Stream, TIMEOUT, get, meet, serve, spawn, until, within};
use exosphere::{
    Close, Message, Node, Session,
    client::{Client, Event},
};

const PATH: &str = "/chat/room";

async fn relay(session: Session, message: Message) -> Result<(), Close> {
    match message.as_text() {
        Some(text) if text.contains("typing") => session.broadcast_fleeting(message)?,
        _ => drop(session.broadcast(message).await?),
    }
    Ok(())
}

async fn start(place: &Place) -> (Node, SocketAddr) {
    let node = place.node().route("/chat/{room}", relay).start().await.unwrap();
    let addr = serve(&node);
    (node, addr)
}

/// Waits for the next fleeting message.
async fn fleeting(client: &mut Client) -> Message {
    let next = async {
        loop {
            match client.next().await.expect("the client has not ended") {
                Event::Fleeting { topic, message } => {
                    assert_eq!(topic.as_str(), PATH);
                    return message;
                }
                Event::Message(received) => panic!("{received:?}"),
                _ => {}
            }
        }
    };
    within(TIMEOUT, "a fleeting message", next).await
}

#[tokio::test]
async fn a_fleeting_message_reaches_every_kind_of_client_and_is_not_kept() {
    let place = Place::new("fleeting");
    let ((one, first), (two, second)) = (start(&place).await, start(&place).await);
    meet([&one, &two]).await;
    let url = |addr| [format!("ws://{addr}{PATH}")];
    let mut ana = Client::builder(url(first)).connect().await.unwrap();
    let mut bob = Client::builder(url(second)).connect().await.unwrap();
    let mut carl = Client::builder(url(second)).long_polling_only().connect().await.unwrap();
    let mut plain = support::Client::new(second, PATH).await;
    let mut events = Stream::open(second, &format!("{PATH}?X-Atmosphere-Transport=sse"), &[]).await;
    let polls = format!("{PATH}?X-Atmosphere-Transport=long-polling");
    let poll = spawn(async move { get(second, &polls).await.body });
    let topics = [&one, &two].map(|node| node.topic(PATH).unwrap());
    for topic in &topics {
        until("all six are known", || topic.members().len() == 6).await;
    }
    ana.push_fleeting("ana is typing").unwrap();
    for client in [&mut bob, &mut carl] {
        assert_eq!(fleeting(client).await, "ana is typing".into());
    }
    assert_eq!(plain.text().await, "ana is typing");
    let event = within(TIMEOUT, "an event", events.event()).await.unwrap();
    assert_eq!((&*event.data, event.id), ("ana is typing", None));
    assert_eq!(within(TIMEOUT, "the answer", poll).await.unwrap(), "ana is typing");

    carl.push_fleeting("carl is typing").unwrap();
    assert_eq!(fleeting(&mut ana).await, "carl is typing".into());
    for topic in &topics {
        assert_eq!(topic.accounting().stored.accepted, 0, "nothing was stored");
    }
    assert!(one.statistics().unwrap().fleeting >= 1);
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn exosphere_js_sends_and_gets_fleeting_messages_over_each_transport() {
    let place = Place::new("fleeting-script");
    let (_node, addr) = start(&place).await;
    let args = ["drivers/script/fleeting.mjs", &format!("http://{addr}")];
    let output = support::node_js(&args).output().await.unwrap();
    let told = [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
    assert!(output.status.success(), "{told:?}");
}
