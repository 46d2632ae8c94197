//! Kinds of handlers: JSON values, HTTP services, hooks, handlers that may fail, and
//! handlers that use the cluster.

use std::{net::SocketAddr, time::Duration};

use crate::support::{self, Client, Place, TIMEOUT, get, post, request, serve, within};
use axum::{Extension, Json, Router, routing};
use bytes::Bytes;
use exosphere::{
    Close, CloseCode, Handler, HandlerError, Message, Node, Principal, Refusal, Reply, Session,
    TopicName, fallible, json, rest,
};
use http::{Method, Request, Response, StatusCode};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
enum Said {
    Line { text: String },
    Whisper { text: String },
    Shout { text: String },
    Nothing,
}

#[derive(Serialize)]
struct Told {
    text: String,
}

async fn answer(_: Session, said: Said) -> Result<Reply<Told>, Close> {
    Ok(match said {
        Said::Line { text } => Reply::Topic(Told { text }),
        Said::Whisper { text } => Reply::Session(Told { text }),
        Said::Shout { text } => Reply::Everyone(Told { text }),
        Said::Nothing => Reply::Nothing,
    })
}

#[tokio::test]
async fn json_values_are_exchanged_and_invalid_ones_get_an_error() {
    let place = Place::new("json");
    let node = place.node().route("/chat/{room}", json(answer)).start().await.unwrap();
    let http = serve(&node);
    let mut ana = Client::bare(http, "/chat/a").await;
    let mut bob = Client::bare(http, "/chat/a").await;
    let mut eve = Client::bare(http, "/chat/b").await;
    ana.send(r#"{"type":"nothing"}"#).await;
    ana.send(r#"{"type":"whisper","text":"to myself"}"#).await;
    assert_eq!(ana.text().await, r#"{"text":"to myself"}"#);
    ana.send(r#"{"type":"line","text":"to the room"}"#).await;
    for client in [&mut ana, &mut bob] {
        assert_eq!(client.text().await, r#"{"text":"to the room"}"#);
    }
    for wrong in [r#"{"type":"dance"}"#, "no JSON", r#"{"type":"line"}"#] {
        ana.send(wrong).await;
        let told = ana.text().await;
        assert!(told.starts_with(r#"{"error":""#), "{told}");
    }
    ana.send(r#"{"type":"shout","text":"to all"}"#).await;
    for client in [&mut ana, &mut bob, &mut eve] {
        assert_eq!(client.text().await, r#"{"text":"to all"}"#);
    }
}

async fn say(Extension(session): Extension<Session>, body: String) -> String {
    session.publish(session.path().as_str(), format!("{body}!")).await.unwrap();
    format!("said {body}")
}

async fn judge(principal: Option<Extension<Principal>>, body: Json<Vec<u32>>) -> String {
    let who = principal.map(|Extension(principal)| principal.as_str().to_owned());
    format!("{} of {who:?}", body.iter().sum::<u32>())
}

async fn tell(body: String) -> (Extension<Reply<()>>, String) {
    (Extension(Reply::Topic(())), body)
}

async fn shop(place: &Place) -> (Node, SocketAddr) {
    let service = Router::new()
        .route("/shop/{name}", routing::post(say).get(|| async { "the shop" }))
        .route("/shop/{name}/orders", routing::post(tell).delete(|| async { "cancelled" }));
    let builder = place.node().route("/shop/{name}", rest(service.clone()));
    let node = builder.route("/shop/{name}/orders", rest(service)).start().await.unwrap();
    let http = serve(&node);
    (node, http)
}

#[tokio::test]
async fn a_rest_service_answers_requests_and_messages() {
    let place = Place::new("rest");
    let (_node, http) = shop(&place).await;
    let mut client = Client::bare(http, "/shop/books").await;
    client.send("hello").await;
    let mut told = [client.text().await, client.text().await];
    told.sort();
    assert_eq!(told, ["hello!", "said hello"]);
    client.send("@@/orders@@one novel").await;
    assert_eq!(client.text().await, "one novel", "the response names the topic as its recipient");
    let answer = get(http, "/shop/books").await;
    assert_eq!((answer.status, &*answer.body), (200, "the shop"));
    let answer = post(http, "/shop/books", b"by POST").await;
    assert_eq!(answer.body, "said by POST");
    assert_eq!(client.text().await, "by POST!");
    let answer = request(http, "DELETE", "/shop/books/orders", &[], b"").await;
    assert_eq!((answer.status, &*answer.body), (200, "cancelled"));
    assert_eq!(request(http, "DELETE", "/shop/books", &[], b"").await.status, 405);
    client.send("@@/nowhere@@x").await;
    client.send("@@no path").await;
    let mut told = [client.text().await, client.text().await];
    told.sort();
    assert_eq!(told, ["@@no path!", "said @@no path"], "a path without a route gets no answer");
}

/// Goal: a service sees the sender and the content type of a message, as with a request. No message
/// bypasses a path-based access check.
#[tokio::test]
async fn a_rest_service_sees_the_sender_of_a_message_and_path_traversal_is_refused() {
    let place = Place::new("rest-below");
    let sums = Router::new().route("/sums/{name}", routing::post(judge));
    let builder = place.node().route("/sums/{name}", rest(sums).texts_as("application/json"));
    let builder = builder.authenticate(async |_| Ok(Some(Principal::new("ana").unwrap())));
    let node = builder.start().await.unwrap();
    let http = serve(&node);
    let mut client = Client::bare(http, "/sums/a").await;
    client.send("[1, 2, 3]").await;
    assert_eq!(client.text().await, r#"6 of Some("ana")"#);
    for path in ["/../secret", "/%2e%2e/secret", "/a%2fb", "/a%"] {
        client.send(format!("@@{path}@@[1]")).await;
        client.send("[2]").await;
        assert_eq!(client.text().await, r#"2 of Some("ana")"#, "{path} has reached the service");
    }
}

/// Passes its calls on to the test, as text.
struct Hooks(mpsc::UnboundedSender<String>);

impl Handler for Hooks {
    async fn message(&self, _: &Session, message: Message) -> Result<(), Close> {
        self.0.send(format!("message {}", message.as_text().unwrap())).unwrap();
        Ok(())
    }

    async fn request(&self, session: &Session, request: Request<Bytes>) -> Option<Response<Bytes>> {
        let (method, item) = (request.method().clone(), session.param("item")?);
        let text = format!("{method} {item} {}", str::from_utf8(request.body()).unwrap());
        (method != Method::POST && method != Method::PATCH).then(|| {
            let response = Response::builder().status(StatusCode::ACCEPTED);
            response.body(Bytes::from(text)).unwrap()
        })
    }

    async fn resumed(&self, _: &Session) {
        self.0.send("resumed".to_owned()).unwrap();
    }
}

#[tokio::test]
async fn a_handler_can_answer_http_methods_and_learns_of_resumed_sessions() {
    let place = Place::new("hooks");
    let (told, mut tells) = mpsc::unbounded_channel();
    let node = place.node().route("/items/{item}", Hooks(told)).start().await.unwrap();
    let http = serve(&node);
    for method in ["PUT", "DELETE", "GET"] {
        let body: &[u8] = if method == "GET" { b"" } else { b"body" };
        let answer = request(http, method, "/items/7", &[], body).await;
        let body = str::from_utf8(body).unwrap();
        assert_eq!((answer.status, answer.body), (202, format!("{method} 7 {body}")));
    }
    assert_eq!(request(http, "PATCH", "/items/7", &[], b"x").await.status, 405);
    assert_eq!(post(http, "/items/7", b"posted").await.status, 200);
    let mut next = async || within(TIMEOUT, "the handler is called", tells.recv()).await.unwrap();
    assert_eq!(next().await, "message posted");
    let client = Client::new(http, "/items/7").await;
    let id = client.id.clone();
    client.cut();
    let mut client = Client::resume(http, "/items/7", &id).await;
    assert_eq!(next().await, "resumed");
    client.send("here").await;
    assert_eq!(next().await, "message here");
}

#[tokio::test]
async fn a_pattern_publishes_to_all_matching_topics() {
    let place = Place::new("patterns");
    let node = place.node().route("/chat/{room}", json(answer)).start().await.unwrap();
    let http = serve(&node);
    let mut clients = [Client::bare(http, "/chat/a").await, Client::bare(http, "/chat/b").await];
    let topics = node.topics("/chat/{room}").unwrap();
    let names: Vec<_> = topics.names().iter().map(|name| name.as_str().to_owned()).collect();
    assert_eq!(names, ["/chat/a", "/chat/b"]);
    assert_eq!(topics.publish("to each").await.unwrap().len(), 2);
    for client in &mut clients {
        assert_eq!(client.text().await, "to each");
    }
    assert!(node.topics("/other/*").unwrap().names().is_empty());
    assert!(node.topics("/{").is_err());
}

/// Refuses rude words.
fn polite(_: &TopicName, message: Message) -> Result<Message, Refusal> {
    match message.as_text() {
        Some("darn") => Err(Refusal::new("mind your language")),
        _ => Ok(message),
    }
}

/// Publishes half of a number, and closes the session at the message `stop`.
async fn halve(session: Session, message: Message) -> Result<(), HandlerError> {
    let text = message.as_text().unwrap_or_default();
    match text {
        "stop" => return Err(Close::new(CloseCode::Normal, "as you wish").into()),
        "darn" => drop(session.topic().publish(message).await?),
        _ => drop(session.topic().publish((text.parse::<i64>()? / 2).to_string()).await?),
    }
    Ok(())
}

/// Goal: if the handler fails on a message, the client loses only that message.
#[tokio::test]
async fn a_session_survives_a_message_that_cannot_be_handled() {
    let place = Place::new("fallible");
    let builder =
        place.node().filter("polite", "*", polite).route("/chat/{room}", support::publish);
    let node = builder.route("/sums/{name}", fallible(halve)).start().await.unwrap();
    let http = serve(&node);
    for (path, fine, told) in [("/sums/a", "42", "21"), ("/chat/a", "hello", "hello")] {
        let mut client = Client::bare(http, path).await;
        client.send("darn").await;
        if path == "/sums/a" {
            client.send("no number").await;
        }
        client.send(fine).await;
        assert_eq!(client.text().await, told);
        let answer = post(http, path, b"darn").await;
        assert!(answer.body.contains("mind your language"), "{answer:?}");
    }
    let answer = post(http, "/sums/a", b"no number").await;
    assert_eq!((answer.status, &*answer.body), (500, "the message could not be handled\n"));
    let mut client = Client::bare(http, "/sums/a").await;
    client.send("stop").await;
    assert_eq!(client.closed().await, 1000);
}

/// Sends a message to the others in the room, or only to the session that the message names.
async fn relay(session: Session, message: Message) -> Result<(), Close> {
    let text = message.as_text().unwrap_or_default();
    let named = text.split_once(' ').and_then(|(id, rest)| Some((id.parse().ok()?, rest)));
    match named.map(|(id, rest)| (session.cluster().session(id), rest)) {
        Some((Some(other), rest)) => drop(other.send(rest.to_owned()).await?),
        Some((None, _)) => drop(session.send("nobody").await?),
        None => drop(session.broadcast(message).await?),
    }
    Ok(())
}

#[tokio::test]
async fn a_handler_can_send_to_the_others_in_its_room_and_to_any_session() {
    let place = Place::new("relay");
    let start = async || place.node().route("/chat/{room}", relay).start().await.unwrap();
    let nodes = [start().await, start().await];
    support::sees(&nodes[0], 2).await;
    support::sees(&nodes[1], 2).await;
    let mut ana = Client::new(serve(&nodes[0]), "/chat/a").await;
    let mut bob = Client::new(serve(&nodes[1]), "/chat/a").await;
    let joined = |node: &Node| node.topic("/chat/a").unwrap().members().len() == 2;
    support::until("both are in the room", || nodes.iter().all(joined)).await;
    ana.send("hello").await;
    assert_eq!(bob.text().await, "hello");
    bob.send(format!("{} psst", ana.id)).await;
    assert_eq!(ana.text().await, "psst", "her own message does not come back");
    ana.send("00000000-0000-4000-8000-000000000000 psst").await;
    assert_eq!(ana.text().await, "nobody");
}

#[cfg(feature = "sim")]
#[test]
fn a_handler_that_uses_the_cluster_can_be_simulated() {
    let cluster = exosphere::sim::Cluster::builder(7).nodes(2).route("/chat/{room}", || relay);
    let cluster = cluster.start().unwrap();
    let (ana, bob) = (cluster.client(0, "/chat/a"), cluster.client(1, "/chat/a"));
    cluster.run_for(Duration::from_secs(1));
    ana.push("hello");
    cluster.run_for(Duration::from_secs(5));
    assert_eq!(bob.received(), ["hello".into()]);
    assert!(ana.received().is_empty());
}
