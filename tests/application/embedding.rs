//! The library in an application: mounted in its server, with its handlers, receipts and
//! members, and shut down with it.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use crate::support::{
    self, Client, Place, Received, TIMEOUT, limit, meet, now, post, publish, sees, serve, spawn,
    within,
};
use exosphere::{
    Accounting, Close, CloseCode, CloseReason, Ending, Fate, Handler, Level, Message, Node,
    NodeService, PublishError, ServeError, Session, SessionId,
};
use tokio::{
    net::TcpListener,
    sync::{Notify, mpsc},
    time::timeout,
};

/// How long a test waits for something that must not happen.
const QUIET: Duration = Duration::from_millis(300);

async fn chat(place: &Place) -> Node {
    place.node().route("/chat/{room}", publish).start().await.unwrap()
}

/// A call to a handler.
#[derive(Debug)]
enum Told {
    Ready(Session),
    Message(Session, String),
    Disconnect(SessionId, CloseReason),
}

/// A handler that passes its calls on to the test. It waits for the test at the message `wait`, panics at
/// `panic`, and closes the session at `leave`.
#[derive(Clone)]
struct Recorder {
    told: mpsc::UnboundedSender<Told>,
    go_on: Arc<Notify>,
}

impl Recorder {
    fn new() -> (Self, mpsc::UnboundedReceiver<Told>) {
        let (told, tells) = mpsc::unbounded_channel();
        (Self { told, go_on: Arc::default() }, tells)
    }
}

impl Handler for Recorder {
    async fn ready(&self, session: &Session) -> Result<(), Close> {
        self.told.send(Told::Ready(session.clone())).unwrap();
        Ok(session.join(session.path().as_str()).await?)
    }

    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        let text = message.as_text().unwrap().to_owned();
        match &*text {
            "wait" => self.go_on.notified().await,
            "panic" => panic!("the test asked for it"),
            "leave" => return Err(Close::new(CloseCode::Forbidden, "not you")),
            _ => {}
        }
        self.told.send(Told::Message(session.clone(), text)).unwrap();
        Ok(())
    }

    async fn disconnect(&self, session: &Session, reason: CloseReason) {
        self.told.send(Told::Disconnect(session.id(), reason)).unwrap();
    }
}

async fn next(tells: &mut mpsc::UnboundedReceiver<Told>) -> Told {
    within(TIMEOUT, "the handler is called", tells.recv()).await.unwrap()
}

async fn ready(tells: &mut mpsc::UnboundedReceiver<Told>) -> Session {
    match next(tells).await {
        Told::Ready(session) => session,
        other => panic!("{other:?}"),
    }
}

async fn message(tells: &mut mpsc::UnboundedReceiver<Told>) -> String {
    match next(tells).await {
        Told::Message(_, text) => text,
        other => panic!("{other:?}"),
    }
}

/// Serves the node with hyper alone.
async fn serve_with_hyper(service: NodeService) -> SocketAddr {
    use hyper_util::{
        rt::{TokioExecutor, TokioIo},
        server::conn::auto::Builder,
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let service = service.clone();
            spawn(async move {
                let builder = Builder::new(TokioExecutor::new());
                let io = TokioIo::new(stream);
                builder.serve_connection_with_upgrades(io, service).await
            });
        }
    });
    addr
}

/// Serves the node within an axum application.
async fn serve_with_axum(service: NodeService) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let router = axum::Router::new()
        .route("/own", axum::routing::get(async || "the application's"))
        .fallback_service(service);
    spawn(async move { axum::serve(listener, router).await });
    addr
}

#[tokio::test]
async fn a_node_serves_alone_and_within_axum_and_within_hyper() {
    let node = chat(&Place::new("mounted")).await;
    let servers = [
        serve(&node),
        serve_with_axum(node.service()).await,
        serve_with_hyper(node.service()).await,
    ];
    let mut clients = Vec::new();
    for http in servers {
        clients.push(Client::new(http, "/chat/room").await);
    }
    for (n, http) in servers.into_iter().enumerate() {
        let text = format!("to {n}");
        clients[n].send(&text).await;
        for client in &mut clients {
            assert_eq!(client.text().await, text);
        }
        let answer = post(http, "/chat/room", b"posted").await;
        assert_eq!((answer.status, answer.body.as_str()), (200, ""));
        for client in &mut clients {
            assert_eq!(client.text().await, "posted");
        }
    }
    let own = support::get(servers[1], "/own").await;
    assert_eq!((own.status, own.body.as_str()), (200, "the application's"));
}

#[tokio::test]
async fn serving_on_a_taken_address_fails_and_the_node_goes_on() {
    let node = chat(&Place::new("taken")).await;
    let http = serve(&node);
    let again = node.serve(http).await;
    assert!(matches!(again, Err(ServeError::Bind(_))), "{again:?}");
    Client::new(http, "/chat/room").await;
}

#[tokio::test]
#[ignore = "full tier: asserts a time"]
async fn the_member_watch_reports_who_joins_and_leaves_in_time() {
    let place = Place::new("members");
    let first = chat(&place).await;
    let mut members = first.members();
    assert_eq!(members.current().members().len(), 1);
    let second = chat(&place).await;
    let roster = within(TIMEOUT, "another node joins", members.changed()).await.unwrap();
    let mut ids: Vec<_> = roster.members().iter().map(|member| (member.id, member.this)).collect();
    let mut expected = [(first.id(), true), (second.id(), false)];
    ids.sort();
    expected.sort();
    assert_eq!(ids, expected);
    assert_eq!(roster, members.current());

    let left = now();
    second.shutdown().await;
    let roster = within(TIMEOUT, "the other node leaves", members.changed()).await.unwrap();
    assert!(left.elapsed() < limit(Duration::from_secs(1)), "{:?}", left.elapsed());
    assert_eq!(roster.members().len(), 1);
    let late = first.members();
    assert_eq!(late.current(), roster);
    first.shutdown().await;
    assert_eq!(within(TIMEOUT, "the node ends", members.changed()).await, None);
}

#[tokio::test]
async fn a_new_member_watch_does_not_report_earlier_changes() {
    let place = Place::new("watch");
    let (first, _second) = (chat(&place).await, chat(&place).await);
    sees(&first, 2).await;
    let mut members = first.members();
    assert_eq!(members.current().members().len(), 2);
    assert!(timeout(QUIET, members.changed()).await.is_err(), "nothing has changed since");
}

#[tokio::test]
#[ignore = "full tier: asserts a time"]
async fn a_shutdown_sends_clients_to_another_node_where_they_miss_nothing_in_time() {
    let place = Place::new("shutdown");
    let (leaving, staying) = (chat(&place).await, chat(&place).await);
    meet([&leaving, &staying]).await;
    let http = [serve(&leaving), serve(&staying)];
    let mut client = Client::new(http[0], "/chat/room").await;
    client.send("before").await;
    assert_eq!(client.text().await, "before");
    let id = client.id.clone();
    let start = now();
    let (code, ()) = tokio::join!(client.closed(), leaving.shutdown());
    assert_eq!(code, 1001);
    assert!(start.elapsed() < limit(Duration::from_secs(1)), "{:?}", start.elapsed());
    sees(&staying, 1).await;
    post(http[1], "/chat/room", b"meanwhile").await;
    let mut client = Client::resume(http[1], "/chat/room", &id).await;
    assert_eq!(client.id, id);
    let mut heard = client.text().await;
    if heard == "before" {
        heard = client.text().await; // It had not been acknowledged.
    }
    assert_eq!(heard, "meanwhile");
    assert!(leaving.topic("/chat/room").unwrap().publish("late").await.is_err());
    leaving.shutdown().await;
}

/// Goal: every accepted message is handed over to another node, however late it was accepted.
///
/// Method: publish on a node as fast as possible until it reports that it is shutting down.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_accepted_during_a_shutdown_are_not_lost() {
    let place = Place::new("late");
    let (leaving, staying) = (chat(&place).await, chat(&place).await);
    meet([&leaving, &staying]).await;
    let mut client = Client::new(serve(&staying), "/chat/room").await;
    let topic = leaving.topic("/chat/room").unwrap();
    support::until("the session is known", || topic.members().len() == 1).await;
    let publishing = spawn(async move {
        for n in 0_u32.. {
            if let Err(refused) = topic.publish(n.to_string()).await {
                return (n, refused);
            }
            tokio::task::yield_now().await;
        }
        unreachable!("a message is refused first");
    });
    assert_eq!(client.text().await, "0");
    leaving.shutdown().await;
    let (count, refused) = publishing.await.unwrap();
    assert_eq!(refused, PublishError::ShuttingDown);
    println!("{count} were accepted");
    let mut last = 0;
    while last + 1 < count {
        last = client.text().await.parse().unwrap();
    }
}

#[tokio::test]
async fn a_receipt_reports_when_a_message_is_replicated_and_when_it_is_settled() {
    let place = Place::new("receipt");
    let first = chat(&place).await;
    let topic = first.topic("/chat/room").unwrap();
    let early = topic.publish("early").await.unwrap();
    let stored = within(TIMEOUT, "there is no other node", early.stored(1)).await;
    assert_eq!((stored.nodes, stored.short, stored.level), (0, true, Level::Local));
    let settled = within(TIMEOUT, "it has no recipients", early.settled()).await;
    assert_eq!(settled, Some(Ending::Acknowledged));

    let second = chat(&place).await;
    meet([&first, &second]).await;
    let mut client = Client::new(serve(&second), "/chat/room").await;
    support::until("the session is known", || topic.members().len() == 1).await;
    let receipt = topic.publish("hello").await.unwrap();
    let stored = within(TIMEOUT, "the other node has it", receipt.stored(1)).await;
    assert_eq!((stored.nodes, stored.short, stored.level), (1, false, Level::Replicated));
    // This client acknowledges messages only while the test reads from it.
    assert!(timeout(QUIET, receipt.settled()).await.is_err(), "the client has not read yet");
    for node in [&first, &second] {
        let Fate::Pending(pending) = node.receipt(receipt.id()).report().fate else {
            panic!("{node:?} must keep it");
        };
        assert_eq!((pending.sessions, pending.acknowledged), (1, 0));
        assert_eq!(pending.waiting, topic.members());
    }
    assert_eq!(client.text().await, "hello");
    tokio::select! {
        settled = within(TIMEOUT, "the client has it", receipt.settled()) => {
            assert_eq!(settled, Some(Ending::Acknowledged));
        }
        other = client.next() => panic!("{other:?}"),
    }
    // A receipt does not wait for a closed session.
    let receipt = topic.publish("late").await.unwrap();
    client.close().await;
    within(TIMEOUT, "no session is left", receipt.settled()).await;
}

/// Goal: each node reports what became of every message, and the figures of all nodes can be added up.
///
/// Method: two nodes publish to a topic without members, and wait until the topic is closed.
#[tokio::test]
async fn each_node_counts_what_became_of_every_message() {
    let place = Place::new("accounting");
    let nodes = [chat(&place).await, chat(&place).await];
    meet(nodes.each_ref()).await;
    let topics = [0, 1].map(|node| nodes[node].topic("/chat/empty").unwrap());
    let mut receipts = Vec::new();
    for _ in 0..3 {
        for topic in &topics {
            receipts.push(topic.publish("m").await.unwrap());
        }
    }
    for receipt in &receipts {
        within(TIMEOUT, "both have it", receipt.stored(1)).await;
    }
    let of_topic = topics[1].accounting();
    assert_eq!((of_topic.stored.pending, of_topic.published.pending), (6, 3));

    let is_over = || nodes.iter().all(|node| node.accounting().stored.acknowledged == 6);
    support::until("all messages that no session needs are dropped", is_over).await;
    assert_eq!(topics[1].accounting().stored.accepted, 0, "the topic is closed");
    let cluster: Accounting = nodes.iter().map(Node::accounting).sum();
    assert_eq!((cluster.published.accepted, cluster.published.acknowledged), (6, 6));
    assert_eq!((cluster.stored.accepted, cluster.unaccounted()), (12, 0));
    let Fate::Ended { topic, ending } = nodes[0].receipt(receipts[5].id()).report().fate else {
        panic!("the node must remember how it ended");
    };
    assert_eq!((&topic, ending), (topics[0].name(), Ending::Acknowledged));
}

#[tokio::test]
async fn a_message_reaches_only_its_recipients_on_any_node() {
    let place = Place::new("recipients");
    let nodes = [chat(&place).await, chat(&place).await];
    meet(nodes.each_ref()).await;
    let http = [serve(&nodes[0]), serve(&nodes[1])];
    let mut clients =
        [Client::new(http[0], "/chat/room").await, Client::new(http[1], "/chat/room").await];
    let ids = clients.each_ref().map(|client| client.id.parse::<SessionId>().unwrap());
    for node in &nodes {
        let topic = node.topic("/chat/room").unwrap();
        support::until("both are known", || topic.members().len() == 2).await;
        topic.publish_to([ids[0]], "to 0").await.unwrap();
        topic.publish_to([ids[1]], "to 1").await.unwrap();
        topic.publish_except([ids[0]], "not to 0").await.unwrap();
        topic.publish_except([ids[1]], "not to 1").await.unwrap();
        topic.publish("to all").await.unwrap();
        let [one, two] = &mut clients;
        for expected in ["to 0", "not to 1", "to all"] {
            assert_eq!(one.text().await, expected);
        }
        for expected in ["to 1", "not to 0", "to all"] {
            assert_eq!(two.text().await, expected);
        }
    }
}

#[tokio::test]
async fn a_message_to_a_session_reaches_it_on_another_node() {
    let place = Place::new("send");
    let (recorder, mut tells) = Recorder::new();
    let start = || place.node().route("/chat/{room}", recorder.clone()).start();
    let nodes = [start().await.unwrap(), start().await.unwrap()];
    meet(nodes.each_ref()).await;
    let http = [serve(&nodes[0]), serve(&nodes[1])];
    let client = Client::new(http[0], "/chat/room").await;
    let session = ready(&mut tells).await;
    support::until("the session is known", || nodes[1].cluster().session(session.id()).is_some())
        .await;
    session.send("here").await.unwrap();
    let id = client.id.clone();
    client.cut();
    let mut client = Client::resume(http[1], "/chat/room", &id).await;
    assert_eq!(client.text().await, "here");
    session.send("there").await.unwrap();
    assert_eq!(client.text().await, "there");
    session.close(Close::new(CloseCode::Normal, "enough"));
    assert_eq!(client.closed().await, 1000);
    let Told::Disconnect(ended, _) = next(&mut tells).await else { panic!("no disconnect") };
    assert_eq!(ended, session.id());
    // The owner closes the session, and the first node hears of that a moment later.
    let refused = async {
        while session.send("nowhere").await.is_ok() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    within(TIMEOUT, "a message to the closed session is refused", refused).await;
    assert!(timeout(QUIET, tells.recv()).await.is_err(), "no further call");
}

#[tokio::test]
async fn each_path_has_its_parameters_and_its_own_topic() {
    let (recorder, mut tells) = Recorder::new();
    let node = Place::new("paths").node().route("/{app}/of/{*rest}", recorder);
    let node = node.route("/other", publish).start().await.unwrap();
    let http = serve(&node);
    let mut clients = Vec::new();
    for (path, app, rest) in [
        ("/chat/of/a/b", "chat", "a/b"),
        ("/caf%C3%A9/of/%F0%9F%9A%80", "caf\u{e9}", "\u{1f680}"),
        ("/a%20b/of/c", "a b", "c"),
    ] {
        clients.push(Client::new(http, path).await);
        let session = ready(&mut tells).await;
        assert_eq!((session.param("app"), session.param("rest")), (Some(app), Some(rest)));
        assert_eq!(session.param("room"), None);
        assert_eq!(session.path().as_str(), format!("/{app}/of/{rest}"));
    }
    node.topic("/caf\u{e9}/of/\u{1f680}").unwrap().publish("to one").await.unwrap();
    assert_eq!(clients[1].text().await, "to one");
    assert_eq!(post(http, "/a%20b/of/c", b"posted").await.status, 200);
    assert_eq!(ready(&mut tells).await.param("app"), Some("a b"), "a post must pass `ready`");
    assert_eq!(message(&mut tells).await, "posted");
}

#[tokio::test]
async fn a_slow_handler_gets_one_message_at_a_time_and_delays_no_other_session() {
    let (recorder, mut tells) = Recorder::new();
    let node = Place::new("slow").node().route("/chat", recorder.clone()).start().await.unwrap();
    let http = serve(&node);
    let mut slow = Client::new(http, "/chat").await;
    ready(&mut tells).await;
    let mut other = Client::new(http, "/chat").await;
    ready(&mut tells).await;
    slow.send("wait").await;
    let texts: Vec<_> = (0..100).map(|n| n.to_string()).collect();
    for text in &texts {
        slow.send(text).await;
    }
    other.send("quick").await;
    assert_eq!(message(&mut tells).await, "quick");
    assert!(timeout(QUIET, tells.recv()).await.is_err(), "the first message still waits");
    recorder.go_on.notify_one();
    assert_eq!(message(&mut tells).await, "wait");
    for text in texts {
        assert_eq!(message(&mut tells).await, text);
    }
}

#[tokio::test]
async fn a_panic_in_a_handler_ends_only_its_own_session() {
    let (recorder, mut tells) = Recorder::new();
    let node = Place::new("panic").node().route("/chat", recorder).start().await.unwrap();
    let http = serve(&node);
    let mut bad = Client::new(http, "/chat").await;
    let session = ready(&mut tells).await;
    let mut good = Client::new(http, "/chat").await;
    ready(&mut tells).await;
    bad.send("panic").await;
    assert_eq!(bad.closed().await, 1011);
    let Told::Disconnect(ended, reason) = next(&mut tells).await else { panic!("no disconnect") };
    assert_eq!((ended, reason), (session.id(), CloseReason::Application));
    good.send("hello").await;
    assert_eq!(message(&mut tells).await, "hello");
    good.send("leave").await;
    assert_eq!(good.closed().await, 4403);
    assert!(matches!(next(&mut tells).await, Told::Disconnect(..)));
}

/// Goal: a session has one beginning and one end in the whole cluster, whichever nodes its client uses.
#[tokio::test]
#[ignore = "full tier: asserts a time"]
async fn a_session_begins_once_and_ends_once_when_its_client_moves_in_time() {
    let place = Place::new("moves");
    let (recorder, mut tells) = Recorder::new();
    let start = || place.node().route("/chat", recorder.clone()).start();
    let nodes = [start().await.unwrap(), start().await.unwrap()];
    meet(nodes.each_ref()).await;
    let http = [serve(&nodes[0]), serve(&nodes[1])];
    let mut client = Client::new(http[0], "/chat").await;
    let session = ready(&mut tells).await;
    support::until("the session is known", || nodes[1].cluster().session(session.id()).is_some())
        .await;
    for n in 0..10 {
        client.send("here").await;
        let Told::Message(from, _) = next(&mut tells).await else { panic!("no message") };
        assert_eq!(from.id(), session.id());
        let id = client.id.clone();
        if n % 2 == 0 {
            client.cut();
            client = Client::resume(http[(n + 1) % 2], "/chat", &id).await;
        } else {
            // The newer connection wins, and the older one is closed.
            let newer = Client::resume(http[(n + 1) % 2], "/chat", &id).await;
            assert_eq!(client.closed().await, 4409);
            client = newer;
        }
        assert_eq!(client.id, id);
    }
    let closed = now();
    client.close().await;
    let Told::Disconnect(ended, reason) = next(&mut tells).await else { panic!("no disconnect") };
    assert!(closed.elapsed() < limit(Duration::from_secs(1)), "{:?}", closed.elapsed());
    assert_eq!((ended, reason), (session.id(), CloseReason::Client));
    assert!(timeout(QUIET, tells.recv()).await.is_err(), "no further call");

    // A client that returns with the id of a closed session gets a new one.
    let back = Client::resume(http[0], "/chat", &session.id().to_string()).await;
    assert_ne!(back.id, session.id().to_string());
    assert_eq!(ready(&mut tells).await.id().to_string(), back.id);
}

/// A handler that delays before it joins a session to its topic.
struct Slow;

impl Handler for Slow {
    async fn ready(&self, session: &Session) -> Result<(), Close> {
        for _ in 0..1000 {
            tokio::task::yield_now().await;
        }
        Ok(session.join(session.path().as_str()).await?)
    }

    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        publish(session.clone(), message).await
    }
}

/// Goal: a client is connected only once it has joined, however long that takes the handler. Without this, a
/// test of the stock clients failed now and then.
#[tokio::test]
async fn a_client_misses_no_message_although_its_handler_joins_the_topic_late() {
    let place = Place::new("connected");
    let node = place.node().route("/chat/{room}", Slow).start().await.unwrap();
    let http = serve(&node);
    for n in 0..20 {
        let mut client = Client::bare(http, "/chat/lobby").await;
        let text = n.to_string();
        node.topic("/chat/lobby").unwrap().publish(text.as_str()).await.unwrap();
        assert_eq!(client.text().await, text);
    }
}

#[tokio::test]
async fn text_and_binary_messages_arrive_unchanged() {
    let place = Place::new("bytes");
    let nodes = [chat(&place).await, chat(&place).await];
    meet(nodes.each_ref()).await;
    let mut sender = Client::bare(serve(&nodes[0]), "/chat/room").await;
    let mut receiver = Client::bare(serve(&nodes[1]), "/chat/room").await;
    let topic = nodes[0].topic("/chat/room").unwrap();
    support::until("both are known", || topic.members().len() == 2).await;
    let large = vec![0xff; 1 << 20];
    for bytes in [vec![], vec![0, 0xff], large] {
        sender.send_binary(bytes.clone()).await;
        assert_eq!(receiver.next().await, Received::Binary(bytes));
    }
    let large = "\u{1f600}|".repeat((1 << 20) / 5);
    for text in ["", " ", "X", "a|X", "line\n\u{0}", &large] {
        sender.send(text).await;
        assert_eq!(receiver.next().await, Received::Text(text.to_owned()));
    }
}
