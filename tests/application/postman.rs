//! The acknowledged protocol ("postman") over a WebSocket.

use std::{net::SocketAddr, time::Duration};

use crate::support::{self, Client, Place, Received, TIMEOUT, publish, serve, within};
use exosphere::{Close, Message, Node, Session};
use serde_json::{Value, json};
use tokio::time::timeout;

/// How long a test waits for something that must not happen.
const QUIET: Duration = Duration::from_millis(300);

const ROOM: &str = "/chat/room";

async fn chat(place: &Place) -> Node {
    place.node().route("/chat/{room}", publish).start().await.unwrap()
}

/// A client that speaks postman, but not Atmosphere's protocol.
struct Postman {
    client: Client,
    hello: Value,
}

impl Postman {
    async fn new(http: SocketAddr) -> Self {
        Self::with(http, "").await
    }

    /// Opens another connection for the session of `before`.
    async fn again(http: SocketAddr, before: &Self, query: &str) -> Self {
        let session = before.session();
        Self::with(http, &format!("&X-Atmosphere-tracking-id={session}{query}")).await
    }

    async fn with(http: SocketAddr, query: &str) -> Self {
        let path = format!("{ROOM}?X-Exosphere-Postman=1{query}");
        let mut client = Client::bare(http, &path).await;
        let hello = read(&client.text().await);
        assert_eq!(hello["hello"], 1, "{hello}");
        Self { client, hello }
    }

    fn session(&self) -> String {
        self.hello["session"].as_str().unwrap().to_owned()
    }

    async fn next(&mut self) -> Value {
        read(&self.client.text().await)
    }

    /// Returns the next frame that is not a mark (a request to confirm). Confirms the marks before
    /// it.
    async fn next_confirmed(&mut self) -> Value {
        loop {
            let frame = self.next().await;
            let Some(mark) = frame.get("mark") else { return frame };
            self.confirm(mark).await;
        }
    }

    async fn confirm(&mut self, mark: &Value) {
        self.client.send(json!({ "confirm": mark }).to_string()).await;
    }
}

fn read(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text:?}"))
}

#[tokio::test]
async fn a_client_is_greeted_with_its_session_and_its_node() {
    let node = chat(&Place::new("hello")).await;
    let http = serve(&node);
    let first = Postman::new(http).await;
    assert_eq!(first.hello["node"], node.id().to_string());
    assert_eq!(first.hello["resumed"], false);
    let again = Postman::again(http, &first, "").await;
    assert_eq!(again.hello["session"], first.hello["session"]);
    assert_eq!(again.hello["resumed"], true);
    // The node must not mistake a client with another postman version for a client without postman.
    let refused = support::get(http, &format!("{ROOM}?X-Exosphere-Postman=2")).await;
    assert_eq!(refused.status, 501);
    assert!(refused.body.contains("version 1"), "{}", refused.body);
}

#[tokio::test]
async fn a_client_that_speaks_atmosphere_and_postman_gets_both_handshakes_and_framed_messages() {
    let node = chat(&Place::new("plugin")).await;
    let query = "X-Exosphere-Postman=1&X-Atmosphere-tracking-id=0&X-atmo-protocol=true\
                 &X-Atmosphere-Framework=3.1.3&X-Atmosphere-TrackMessageSize=true";
    let mut client = Client::bare(serve(&node), &format!("{ROOM}?{query}")).await;
    let unframed = |framed: String| {
        let (length, text) = framed.split_once('|').unwrap();
        assert_eq!(length.parse(), Ok(text.encode_utf16().count()), "{framed}");
        text.to_owned()
    };
    let handshake = unframed(client.text().await);
    let hello = read(&unframed(client.text().await));
    assert_eq!(handshake, format!("{}|60000|X|", hello["session"].as_str().unwrap()));
    let topic = node.topic(ROOM).unwrap();
    support::until("the client has joined", || topic.members().len() == 1).await;
    topic.publish("a|\u{1f600}X").await.unwrap();
    assert_eq!(read(&unframed(client.text().await))["message"], "a|\u{1f600}X");
    assert_eq!(read(&unframed(client.text().await))["mark"], 1);
}

#[tokio::test]
async fn a_message_has_an_id_and_is_settled_once_the_client_confirms_it() {
    let node = chat(&Place::new("message")).await;
    let (http, topic) = (serve(&node), node.topic(ROOM).unwrap());
    let mut client = Postman::new(http).await;
    support::until("the client has joined", || topic.members().len() == 1).await;
    let text = topic.publish("hello").await.unwrap();
    let frame = client.next().await;
    let (id, order) = (text.id().to_string(), topic.history(None, 1).messages[0].order.to_string());
    let expected = json!({ "id": id, "topic": ROOM, "message": "hello", "order": order });
    assert_eq!(frame, expected);
    let mark = client.next().await;
    assert!(timeout(QUIET, text.settled()).await.is_err(), "the application does not have it");

    let bytes = topic.publish(Message::binary(vec![0, 255])).await.unwrap();
    assert_eq!(client.next().await["binary"], "AP8=");
    let silence = timeout(QUIET, client.next()).await;
    assert!(silence.is_err(), "one mark at a time: {silence:?}");
    client.confirm(&mark["mark"]).await;
    within(TIMEOUT, "the message is confirmed", text.settled()).await;
    let mark = client.next().await;
    assert_eq!(mark["mark"], 2);
    assert!(timeout(QUIET, bytes.settled()).await.is_err(), "it came after the first mark");
    client.confirm(&json!(3)).await; // The node has not sent this mark.
    client.confirm(&mark["mark"]).await;
    within(TIMEOUT, "the rest is confirmed", bytes.settled()).await;
}

#[tokio::test]
async fn an_unconfirmed_message_is_redelivered_unless_the_client_resumes_after_it() {
    let place = Place::new("again");
    let nodes = [chat(&place).await, chat(&place).await];
    support::meet(nodes.each_ref()).await;
    let http = [serve(&nodes[0]), serve(&nodes[1])];
    let topic = nodes[0].topic(ROOM).unwrap();
    let mut client = Postman::new(http[0]).await;
    support::until("the client has joined", || topic.members().len() == 1).await;
    let first = topic.publish("first").await.unwrap();
    within(TIMEOUT, "the other node has it", first.stored(1)).await;
    assert_eq!(client.next().await["message"], "first");
    let position = client.next().await["position"].as_str().unwrap().to_owned();

    let mut moved = Postman::again(http[1], &client, "").await;
    assert_eq!(moved.next().await["message"], "first", "it was not confirmed");
    topic.publish("second").await.unwrap();
    let query = format!("&X-Exosphere-Position={position}");
    let mut back = Postman::again(http[0], &moved, &query).await;
    assert_eq!(back.next_confirmed().await["message"], "second");
    assert_eq!(back.hello["resumed"], true);
}

#[tokio::test]
async fn a_client_gets_a_gap_for_lost_messages() {
    let node = chat(&Place::new("gap")).await;
    let (http, topic) = (serve(&node), node.topic(ROOM).unwrap());
    let client = Postman::new(http).await;
    support::until("the client has joined", || topic.members().len() == 1).await;
    let session = client.session();
    client.client.cut();
    for n in 0..10_003 {
        topic.publish(n.to_string()).await.unwrap();
    }
    let query = format!("&X-Atmosphere-tracking-id={session}");
    let mut client = Postman::with(http, &query).await;
    let gap = client.next_confirmed().await;
    assert_eq!(gap["gap"], ROOM, "{gap}");
    assert!(gap["from"].is_string() && gap["to"].is_string() && gap["from"] != gap["to"], "{gap}");
    for n in 3..10_003 {
        assert_eq!(client.next_confirmed().await["message"], n.to_string());
    }
}

#[tokio::test]
async fn an_invalid_frame_closes_the_connection_with_a_reason() {
    let node = chat(&Place::new("nonsense")).await;
    let http = serve(&node);
    for nonsense in ["", "hello", "{}", "{\"confirm\":\"1\"}", "[1]", "X"] {
        let mut client = Postman::new(http).await;
        client.client.send(nonsense).await;
        let Received::Closed(code, reason) = client.client.next().await else { panic!("no close") };
        assert_eq!(code, 1002);
        assert!(reason.starts_with("invalid postman frame: "), "{reason}");
    }
    let mut client = Postman::new(http).await;
    client.client.send_binary(vec![1]).await;
    let Received::Closed(1002, reason) = client.client.next().await else { panic!("no close") };
    assert!(reason.contains("base64"), "{reason}");
}

impl Postman {
    async fn push(&mut self, number: u64, text: &str) {
        let key = format!("00000000000000ab.{number}");
        self.client.send(json!({ "id": key, "message": text }).to_string()).await;
    }

    /// Returns the next acknowledgement and the next message, in whichever order they come.
    async fn acknowledgement_and_message(&mut self) -> (Value, Value) {
        let (first, second) = (self.next_confirmed().await, self.next_confirmed().await);
        if first.get("ack").is_some() { (first, second) } else { (second, first) }
    }
}

#[tokio::test]
async fn a_repeated_push_is_acknowledged_again_and_handled_once_on_any_node() {
    let place = Place::new("push");
    let nodes = [chat(&place).await, chat(&place).await];
    support::meet(nodes.each_ref()).await;
    let http = [serve(&nodes[0]), serve(&nodes[1])];
    let topic = nodes[0].topic(ROOM).unwrap();
    let mut client = Postman::new(http[0]).await;
    support::until("the client has joined", || topic.members().len() == 1).await;
    client.push(1, "one").await;
    let (ack, message) = client.acknowledgement_and_message().await;
    let expected = json!({ "ack": "00000000000000ab.1", "level": "replicated", "nodes": 2 });
    assert_eq!((ack, &message["message"]), (expected, &json!("one")));
    assert!(message["cause"].is_string(), "{message}");

    client.push(1, "one").await;
    assert_eq!(client.next_confirmed().await["ack"], "00000000000000ab.1");
    client.push(2, "two").await;
    let (ack, message) = client.acknowledgement_and_message().await;
    assert_eq!((&ack["ack"], &message["message"]), (&json!("00000000000000ab.2"), &json!("two")));

    let mut moved = Postman::again(http[1], &client, "").await;
    moved.push(2, "two").await;
    moved.push(3, "three").await;
    // Unconfirmed messages may come again, but a repeated push is not handled again.
    let (mut acks, mut messages) = (Vec::new(), Vec::new());
    while acks.len() < 2 || messages.last() != Some(&json!("three")) {
        let frame = moved.next_confirmed().await;
        match frame.get("ack") {
            Some(ack) => acks.push(ack.clone()),
            None => messages.push(frame["message"].clone()),
        }
    }
    assert_eq!(acks, ["00000000000000ab.2", "00000000000000ab.3"]);
    messages.retain(|message| message != "one");
    messages.dedup_by(|a, b| a == b && a == "two");
    assert!(messages == ["two", "three"] || messages == ["three"], "{messages:?}");
}

#[tokio::test]
async fn a_push_with_an_invalid_id_ends_the_connection_and_the_session_goes_on() {
    let node = chat(&Place::new("refused")).await;
    let mut client = Postman::new(serve(&node)).await;
    let topic = node.topic(ROOM).unwrap();
    support::until("the client has joined", || topic.members().len() == 1).await;
    client.client.send(json!({ "id": "", "message": "x" }).to_string()).await;
    let Received::Closed(1002, _) = client.client.next().await else { panic!("no close") };
    let mut client = Postman::again(serve(&node), &client, "").await;
    client.push(1, "small").await;
    let (ack, message) = client.acknowledgement_and_message().await;
    assert_eq!((&ack["level"], &message["message"]), (&json!("local"), &json!("small")));
}

/// Goal: a patient client is not asked to confirm each message, unless a receipt waits for it.
#[tokio::test]
async fn a_patient_client_confirms_on_demand_and_before_it_leaves_in_time() {
    let node = chat(&Place::new("patient")).await;
    let (http, room) = (serve(&node), node.topic(ROOM).unwrap());
    let mut client = Postman::with(http, "&X-Exosphere-Patient=2").await;
    let mut receipt = room.publish("first").await.unwrap();
    assert_eq!(client.next().await["message"], "first");
    let mark = client.next().await;
    client.confirm(&mark["mark"]).await;
    for _ in 0..2 {
        receipt = room.publish("unmarked").await.unwrap();
        assert_eq!(client.next().await["message"], "unmarked");
        assert!(timeout(QUIET, client.next()).await.is_err());
    }
    let confirming = async {
        let mark = client.next().await;
        client.confirm(&mark["mark"]).await;
    };
    let settled = async { tokio::join!(receipt.settled(), confirming) };
    within(Duration::from_secs(3), "the receipt hurries the client", settled).await;

    let receipt = room.publish("last").await.unwrap();
    let last = client.next().await;
    client.client.send(json!({ "confirm": 0, "had": last["id"] }).to_string()).await;
    within(TIMEOUT, "the client has confirmed without a mark", receipt.settled()).await;
}

/// Goal: answers cost no marks, yet a client never confirms one that it lacks.
#[tokio::test]
async fn a_patient_client_confirms_answers_late_in_time() {
    let (sender, mut receipts) = tokio::sync::mpsc::unbounded_channel();
    let echo = move |session: Session, message: Message| {
        let sender = sender.clone();
        async move {
            sender.send(session.answer(message).await?).unwrap();
            Ok::<_, Close>(())
        }
    };
    let place = Place::new("late-answers");
    let node = place.node().route("/chat/{room}", echo).start().await.unwrap();
    let http = serve(&node);
    let field = async |client: &mut Postman, name| loop {
        if let Some(value) = client.next().await.get(name) {
            return value.clone();
        }
    };
    let mut ask = async |client: &mut Postman, number: u32| {
        let question = json!({ "id": format!("ask:1111111111111111.{number}"), "message": "x" });
        client.client.send(question.to_string()).await;
        (field(client, "at").await, receipts.recv().await.unwrap())
    };
    let confirm = async |client: &mut Postman| {
        let mark = within(Duration::from_secs(3), "a prompt mark", field(client, "mark")).await;
        client.confirm(&mark).await;
    };

    let mut client = Postman::with(http, "&X-Exosphere-Patient=2").await;
    ask(&mut client, 3).await;
    confirm(&mut client).await;
    let (earlier, _) = ask(&mut client, 4).await;
    let (_, receipt) = ask(&mut client, 5).await;
    client.client.send(json!({ "confirm": 0, "had": earlier }).to_string()).await;
    assert!(timeout(QUIET, field(&mut client, "mark")).await.is_err());
    tokio::join!(receipt.settled(), confirm(&mut client));

    let (last, receipt) = ask(&mut client, 6).await;
    client.client.send(json!({ "confirm": 0, "had": last }).to_string()).await;
    within(TIMEOUT, "the client has confirmed without a mark", receipt.settled()).await;
}

/// Goal: a line that keeps breaking does not carry each message twice.
#[tokio::test]
async fn a_patient_client_confirms_promptly_after_a_reconnect_in_time() {
    let node = chat(&Place::new("unsteady")).await;
    let (http, room) = (serve(&node), node.topic(ROOM).unwrap());
    let first = Postman::with(http, "&X-Exosphere-Patient=2").await;
    let mut client = Postman::again(http, &first, "&X-Exosphere-Patient=2").await;
    for _ in 0..3 {
        room.publish("m").await.unwrap();
        assert_eq!(client.next().await["message"], "m");
        let mark = within(Duration::from_secs(3), "a mark follows", client.next()).await;
        client.confirm(&mark["mark"]).await;
    }
}
