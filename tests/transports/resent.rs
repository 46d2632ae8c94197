//! Pushes that a client sends again in a later session, because it has not got their acknowledgements.

use std::net::SocketAddr;

use bytes::Bytes;
use exosphere::{Close, Handler, Message, Node, Principal, Session};
use http::{Response, request::Parts};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use crate::support::{Client, Place, TIMEOUT, get, post, serve, within};

/// Reports the text and the id of each push.
#[derive(Clone)]
struct Reporter(mpsc::UnboundedSender<(String, String)>);

impl Handler for Reporter {
    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        let text = message.as_text().unwrap().to_owned();
        self.0.send((text, session.push_id().unwrap())).unwrap();
        Ok(())
    }
}

struct Site {
    http: SocketAddr,
    runs: mpsc::UnboundedReceiver<(String, String)>,
    _node: Node,
    _place: Place,
}

impl Site {
    async fn start(name: &str) -> Self {
        let place = Place::new(name);
        let (reporter, runs) = mpsc::unbounded_channel();
        let builder = place.node().authenticate(async |request: Parts| {
            let user =
                if request.uri.query().unwrap().contains("user=bob") { "bob" } else { "ana" };
            Ok::<_, Response<Bytes>>(Principal::new(user).ok())
        });
        let node = builder.route("/chat", Reporter(reporter)).start().await.unwrap();
        Self { http: serve(&node), runs, _node: node, _place: place }
    }

    /// Returns a client and its session.
    async fn connect(&self, user: &str) -> (Client, String) {
        let target = format!("/chat?X-Exosphere-Postman=1&user={user}");
        let mut client = Client::bare(self.http, &target).await;
        let session = next(&mut client, "hello").await["session"].as_str().unwrap().to_owned();
        (client, session)
    }

    /// Returns a session of Ana that has handled the question 1, and the id of that push.
    async fn first_session(&mut self) -> (String, String) {
        let (mut client, session) = self.connect("ana").await;
        client.send(question(1, None)).await;
        next(&mut client, "answer").await;
        (session, self.run().await.1)
    }

    async fn run(&mut self) -> (String, String) {
        within(TIMEOUT, "the handler is called", self.runs.recv()).await.unwrap()
    }
}

fn question(number: u64, was: Option<&str>) -> String {
    let key = format!("ask:0198c9c401234567.{number}");
    json!({ "id": key, "message": number.to_string(), "was": was }).to_string()
}

fn target_of(session: &str) -> String {
    format!("/chat?X-Exosphere-Postman=1&X-Atmosphere-tracking-id={session}")
}

async fn next(client: &mut Client, kind: &str) -> Value {
    loop {
        let frame: Value = serde_json::from_str(&client.text().await).unwrap();
        if frame.get(kind).is_some() {
            return frame;
        }
    }
}

#[tokio::test]
async fn a_push_that_an_open_or_closed_session_had_is_not_handled_again() {
    for is_closed in [false, true] {
        let mut site = Site::start("had").await;
        let (was, _) = site.first_session().await;
        if is_closed {
            let close = format!("{}&X-Atmosphere-Transport=close", target_of(&was));
            get(site.http, &close).await;
            let is_gone =
                async { while post(site.http, &target_of(&was), b"").await.status != 410 {} };
            within(TIMEOUT, "the session is closed", is_gone).await;
        }
        let (mut client, _) = site.connect("ana").await;
        for (number, had) in [(1, json!(true)), (2, Value::Null)] {
            client.send(question(number, Some(&was))).await;
            assert_eq!(next(&mut client, "ack").await["had"], had);
        }
        assert_eq!(site.run().await.0, "2");
    }
}

#[tokio::test]
async fn a_post_is_answered_in_its_order_if_an_earlier_session_had_some_of_it() {
    let mut site = Site::start("had-posted").await;
    let (was, _) = site.first_session().await;
    let (_client, session) = site.connect("ana").await;
    for numbers in [&[1][..], &[2, 1, 3]] {
        let lines: Vec<_> = numbers.iter().map(|&number| question(number, Some(&was))).collect();
        let answer = post(site.http, &target_of(&session), lines.join("\n").as_bytes()).await;
        let had: Vec<_> = answer.body.lines().map(|line| line.contains(r#""had":true"#)).collect();
        assert_eq!(had, numbers.iter().map(|&number| number == 1).collect::<Vec<_>>());
    }
    assert_eq!([site.run().await.0, site.run().await.0], ["2", "3"]);
}

#[tokio::test]
async fn a_question_has_the_same_push_id_in_a_later_session_of_its_user_only() {
    let mut site = Site::start("same-id").await;
    let (was, id) = site.first_session().await;
    let (mut ana, _) = site.connect("ana").await;
    ana.send(question(1, Some("2c1f0000-1234-4abc-8def-0123456789ab"))).await;
    assert_eq!(site.run().await.1, id);
    let (mut bob, _) = site.connect("bob").await;
    bob.send(question(1, Some(&was))).await;
    assert_ne!(site.run().await.1, id);
}
