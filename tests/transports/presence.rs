//! Clients see who is in their topic, where the application shares that.

use std::net::SocketAddr;

use crate::support::{self, Place, Stream, TIMEOUT, meet, serve, within};
use bytes::Bytes;
use exosphere::{
    Close, Message, Node, Principal, Session,
    client::{Client, Event},
};
use http::{Response, request::Parts};
use serde_json::{Value, json};

const PATH: &str = "/chat/room";

async fn set_status(session: Session, message: Message) -> Result<(), Close> {
    session.set_attribute("status", message.as_text().unwrap_or_default()).await?;
    session.set_attribute("secret", "nobody else's business").await?;
    Ok(())
}

/// Signs a client in under the name in its query, if there is one.
async fn sign_in(request: Parts) -> Result<Option<Principal>, Response<Bytes>> {
    let mut pairs = request.uri.query().unwrap_or_default().split('&');
    let name = pairs.find_map(|pair| pair.strip_prefix("as="));
    let name = name.map(|name| percent_encoding::percent_decode_str(name).decode_utf8_lossy());
    Ok(name.map(|name| name.parse().expect("the test gives a valid name")))
}

async fn start(place: &Place) -> (Node, SocketAddr) {
    let node = place.node().authenticate(sign_in);
    let node = node.route("/chat/{room}", set_status).route("/quiet", set_status);
    let node = node.share_presence("/chat/{room}", &["status"]).start().await.unwrap();
    let addr = serve(&node);
    (node, addr)
}

async fn connect(addr: SocketAddr, path: &str) -> Client {
    Client::builder([format!("ws://{addr}{path}")]).presence().connect().await.unwrap()
}

/// Waits until a client sees this many people, and returns their shared attributes.
async fn shown(client: &mut Client, expected: usize) -> Vec<String> {
    let seen = async {
        loop {
            let event = client.next().await.expect("the client has not ended");
            if let Event::Presence { topic, count, people } = event
                && count == expected
            {
                assert_eq!(topic.as_str(), PATH);
                let people = people.expect("a small audience is listed");
                assert!(people.iter().all(|it| it.guest.is_some() && it.principal.is_none()));
                return people.iter().map(|it| format!("{:?}", it.attributes)).collect();
            }
        }
    };
    within(TIMEOUT, &format!("{expected} people"), seen).await
}

#[tokio::test]
async fn clients_of_two_nodes_see_who_is_in_their_topic() {
    let place = Place::new("presence");
    let (one, first) = start(&place).await;
    let (two, second) = start(&place).await;
    meet([&one, &two]).await;
    let mut ana = connect(first, PATH).await;
    assert_eq!(shown(&mut ana, 1).await, ["{}"]);
    let mut bob = connect(second, PATH).await;
    assert_eq!(shown(&mut bob, 2).await.len(), 2);
    assert_eq!(shown(&mut ana, 2).await.len(), 2);
    bob.push("away").await.unwrap();
    let status = within(TIMEOUT, "bob's status", async {
        loop {
            let shown = shown(&mut ana, 2).await;
            if let Some(status) = shown.into_iter().find(|it| it != "{}") {
                return status;
            }
        }
    });
    assert_eq!(status.await, r#"{"status": "\"away\""}"#, "the secret is not shared");
    bob.close().await;
    assert_eq!(shown(&mut ana, 1).await, ["{}"]);

    let mut quiet = connect(first, "/quiet").await;
    let refused = within(TIMEOUT, "an answer", quiet.next()).await;
    assert!(matches!(refused, Some(Event::PresenceRefused { .. })), "{refused:?}");
}

/// Waits until a watching client sees the `expected` people. It must never see anybody else.
async fn watched(client: &mut Client, expected: &[&str]) {
    let seen = async {
        loop {
            let event = client.next().await.expect("the client has not ended");
            if let Event::Presence { count, people, .. } = event {
                let people = people.expect("those who are watched are listed");
                let names: Vec<_> = people.iter().flat_map(|it| it.principal.as_deref()).collect();
                assert_eq!(count, names.len());
                assert!(names.iter().all(|name| ["ana", "bob"].contains(name)), "{names:?}");
                if names == expected {
                    return;
                }
            }
        }
    };
    within(TIMEOUT, &format!("{expected:?}"), seen).await;
}

#[tokio::test]
async fn a_client_with_a_watch_list_sees_the_presence_of_only_those_people() {
    let place = Place::new("presence-watched");
    let (one, first) = start(&place).await;
    let (two, second) = start(&place).await;
    meet([&one, &two]).await;
    let signed_in = async |addr, name: &str| connect(addr, &format!("{PATH}?as={name}")).await;
    let url = |addr, path: &str| format!("ws://{addr}{path}");
    let mut eve =
        Client::builder([url(first, PATH)]).watch(["ana", "bob"]).connect().await.unwrap();
    watched(&mut eve, &[]).await;
    let _cid = signed_in(second, "cid").await;
    let _elsewhere = connect(first, "/chat/other?as=bob").await;
    let ana = signed_in(second, "ana").await;
    watched(&mut eve, &["ana"]).await;
    let bob = signed_in(first, "bob").await;
    watched(&mut eve, &["ana", "bob"]).await;
    ana.close().await;
    watched(&mut eve, &["bob"]).await;
    drop(bob);

    for (path, people, why) in [("/quiet", 1, "share_presence"), (PATH, 101, "at most 100")] {
        let people = (0..people).map(|it| it.to_string());
        let asking = Client::builder([url(first, path)]).watch(people);
        let mut refused = asking.connect().await.unwrap();
        match within(TIMEOUT, "an answer", refused.next()).await {
            Some(Event::PresenceRefused { reason, .. }) => {
                assert!(reason.contains(why), "{reason}")
            }
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test]
async fn an_event_stream_has_events_about_presence() {
    let place = Place::new("presence-events");
    let (_node, addr) = start(&place).await;
    let asked = format!("{PATH}?X-Atmosphere-Transport=sse&X-Exosphere-Presence=1");
    let mut stream = Stream::open(addr, &asked, &[]).await;
    let told = within(TIMEOUT, "an event", async {
        loop {
            let event = stream.event().await.expect("the stream goes on");
            if event.kind == "presence" {
                return event.data;
            }
        }
    });
    let told: Value = serde_json::from_str(&told.await).unwrap();
    assert_eq!((&told["presence"], &told["count"]), (&json!(PATH), &json!(1)));
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn exosphere_js_sees_who_is_present_over_each_transport() {
    let place = Place::new("presence-script");
    let (_node, addr) = start(&place).await;
    let args = ["drivers/script/presence.mjs", &format!("http://{addr}")];
    let output = support::node_js(&args).output().await.unwrap();
    let told = [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
    assert!(output.status.success(), "{told:?}");
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_page_that_vanishes_behind_a_proxy_leaves_within_a_minute_on_each_transport() {
    let place = Place::new("presence-vanished");
    let (_node, addr) = start(&place).await;
    let args = ["drivers/script/vanished.mjs", &format!("http://{addr}")];
    let output = support::node_js(&args).output().await.unwrap();
    let told = [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into_owned());
    println!("{}", told[0]);
    assert!(output.status.success(), "{told:?}");
}
