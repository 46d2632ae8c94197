//! Handlers in a simulated cluster: see `exosphere::sim`.

use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use exosphere::{
    Close, CloseReason, Detachment, Handler, Message, Principal, Rooms, Session, SessionId,
    sim::{Client, Cluster},
};

use crate::support::seeds;

const ROOM: &str = "/chat/lobby";

const fn seconds(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// Publishes what clients push, after a delay of `thinks_for`.
#[derive(Clone, Default)]
struct Chat {
    thinks_for: Duration,
    begun: Arc<AtomicUsize>,
    done: Arc<AtomicUsize>,
}

impl Chat {
    fn new(thinks_for: Duration) -> Self {
        Self { thinks_for, ..Self::default() }
    }

    fn begun(&self) -> usize {
        self.begun.load(Ordering::Relaxed)
    }

    fn done(&self) -> usize {
        self.done.load(Ordering::Relaxed)
    }
}

impl Handler for Chat {
    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        self.begun.fetch_add(1, Ordering::Relaxed);
        tokio::time::sleep(self.thinks_for).await;
        session.publish(session.path().as_str(), message).await?;
        self.done.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}

fn cluster(seed: u64, chat: &Chat) -> Cluster {
    let chat = chat.clone();
    Cluster::builder(seed).route("/chat/{room}", move || chat.clone()).start().unwrap()
}

/// Returns a cluster in which both sides of a partition go on.
fn splittable(seed: u64, chat: &Chat) -> Cluster {
    let chat = chat.clone();
    let builder = Cluster::builder(seed).route("/chat/{room}", move || chat.clone());
    builder.allow_split_brain(true).start().unwrap()
}

fn texts(client: &Client) -> Vec<String> {
    client.received().iter().map(|message| message.as_text().unwrap().to_owned()).collect()
}

#[test]
fn a_client_keeps_its_session_when_its_running_node_is_restarted() {
    for seed in 0..seeds(10) {
        let cluster = cluster(seed, &Chat::default());
        let client = cluster.client(0, ROOM);
        cluster.run_for(seconds(1));
        cluster.restart(0);
        cluster.run_for(seconds(10));
        assert_eq!((client.is_connected(), client.expired()), (true, 0), "seed {seed}");
    }
}

#[test]
fn a_run_in_which_clients_wait_for_a_restarted_node_repeats_exactly() {
    let run = |seed| {
        let cluster = cluster(seed, &Chat::default());
        let reader = cluster.client(1, ROOM);
        let clients = [0; 8].map(|node| cluster.client(node, ROOM));
        cluster.run_for(seconds(1));
        cluster.restart(0);
        for (number, client) in clients.iter().enumerate() {
            client.push(number.to_string());
        }
        cluster.run_for(seconds(10));
        texts(&reader)
    };
    for seed in 0..seeds(10) {
        assert_eq!(run(seed), run(seed), "seed {seed}");
    }
}

#[test]
fn a_key_that_is_used_again_after_ten_minutes_reaches_a_client_again() {
    let cluster =
        Cluster::builder(1).nodes(1).route("/chat/{room}", Chat::default).start().unwrap();
    let client = cluster.client(0, ROOM);
    cluster.run_for(seconds(1));
    for (text, pause) in [("first", 1), ("duplicate", 700), ("second", 1)] {
        cluster.run(cluster.topic(0, ROOM).unwrap().publish_once("key", text)).unwrap();
        cluster.run_for(seconds(pause));
    }
    assert_eq!(texts(&client), ["first", "second"]);
}

#[test]
fn a_push_that_ends_its_session_at_once_is_acknowledged_and_runs_once() {
    for panics in [true, false] {
        let runs = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&runs);
        let handler = move |_: Session, _: Message| {
            counted.fetch_add(1, Ordering::Relaxed);
            async move {
                assert!(!panics, "a bug in the handler");
                Err::<(), _>(Close::new(exosphere::CloseCode::Internal, "a failure"))
            }
        };
        let builder = Cluster::builder(1).route("/chat/{room}", move || handler.clone());
        let cluster = builder.start().unwrap();
        let client = cluster.client(0, ROOM);
        cluster.run_for(seconds(1));
        client.push("fatal");
        cluster.run_for(seconds(5));
        client.connect(1);
        cluster.run_for(seconds(30));
        assert_eq!((runs.load(Ordering::Relaxed), client.unacknowledged()), (1, 0), "{panics}");
    }
}

#[test]
#[ignore = "full tier: slow"]
fn a_message_published_in_a_partition_arrives_after_it_heals() {
    for seed in 0..30 {
        let chat = Chat::new(seconds(5));
        let cluster = splittable(seed, &chat);
        let clients = [0, 1, 2].map(|node| cluster.client(node, ROOM));
        cluster.run_for(seconds(1));
        clients[0].push("hello");
        cluster.run_for(seconds(1));
        assert_eq!((chat.begun(), chat.done()), (1, 0), "seed {seed}");
        cluster.partition(0, 1);
        cluster.partition(0, 2);
        cluster.run_for(seconds(30));
        assert_eq!(texts(&clients[0]), ["hello"], "seed {seed}");
        cluster.heal();
        cluster.run_for(seconds(30));
        for client in &clients {
            assert_eq!(texts(client), ["hello"], "seed {seed}");
            assert_eq!((client.gaps(), client.expired()), (0, 0), "seed {seed}");
        }
        assert_eq!((clients[0].acknowledged(), clients[0].unacknowledged()), (1, 0));
        assert_eq!((chat.begun(), chat.done()), (2, 2), "seed {seed}: once on each side");
        assert_eq!(cluster.accounting().unaccounted(), 0, "seed {seed}");
    }
}

#[test]
fn a_node_that_cannot_receive_still_delivers_its_messages_to_others() {
    let cluster = cluster(1, &Chat::default());
    let (ana, bob) = (cluster.client(0, ROOM), cluster.client(1, ROOM));
    cluster.run_for(seconds(1));
    cluster.cut(0, 1);
    cluster.cut(2, 1); // Otherwise, node 2 would pass the message on.
    let said = [cluster.topic(0, ROOM).unwrap(), cluster.topic(1, ROOM).unwrap()];
    cluster.run(said[0].publish("of ana's node")).unwrap();
    cluster.run(said[1].publish("of bob's node")).unwrap();
    cluster.run_for(Duration::from_millis(400)); // Too short to notice the loss of a link.
    assert_eq!(texts(&ana), ["of ana's node", "of bob's node"]);
    assert_eq!(texts(&bob), ["of bob's node"]);
    cluster.heal();
    cluster.run_for(seconds(1));
    assert_eq!(texts(&bob), ["of bob's node", "of ana's node"]);
}

#[test]
#[ignore = "full tier: slow"]
fn a_push_is_handled_by_another_node_when_its_own_crashes() {
    for seed in 0..30 {
        let chat = Chat::new(seconds(5));
        let cluster = cluster(seed, &chat);
        let clients = [0, 1].map(|node| cluster.client(node, ROOM));
        cluster.run_for(seconds(1));
        clients[0].push("hello");
        cluster.run_for(seconds(1));
        assert_eq!((chat.begun(), clients[0].acknowledged()), (1, 1), "seed {seed}");
        cluster.crash(0);
        cluster.run_for(seconds(60));
        assert_eq!((chat.begun(), chat.done()), (2, 1), "seed {seed}");
        cluster.restart(0);
        cluster.run_for(seconds(10));
        let late = cluster.topic(0, ROOM).unwrap();
        cluster.run(late.publish("I am back")).unwrap();
        cluster.run_for(seconds(1));
        for client in &clients {
            assert_eq!(texts(client), ["hello", "I am back"], "seed {seed}");
        }
    }
}

#[test]
fn a_client_gets_missed_messages_on_another_node() {
    let cluster = cluster(2, &Chat::default());
    let (ana, bob) = (cluster.client(0, ROOM), cluster.client(1, ROOM));
    cluster.run_for(seconds(1));
    ana.disconnect();
    cluster.run_for(seconds(1));
    assert!(!ana.is_connected());
    (0..5).for_each(|number| bob.push(number.to_string()));
    cluster.run_for(seconds(60));
    assert!(ana.received().is_empty());
    let session = ana.session();
    ana.connect(2);
    cluster.run_for(seconds(1));
    assert_eq!(texts(&ana), ["0", "1", "2", "3", "4"]);
    assert_eq!((ana.session(), ana.is_connected()), (session, true));
    ana.close();
    cluster.run_for(seconds(1));
    assert_eq!(cluster.topic(1, ROOM).unwrap().members(), [bob.session().unwrap()]);
}

#[test]
fn only_the_sessions_of_the_smaller_side_expire_when_a_split_brain_lasts_too_long() {
    let cluster = splittable(3, &Chat::default());
    let (ana, bob) = (cluster.client(0, ROOM), cluster.client(1, ROOM));
    cluster.run_for(seconds(1));
    cluster.partition(0, 1);
    cluster.partition(0, 2);
    cluster.run_for(seconds(100));
    cluster.heal();
    cluster.run_for(seconds(10));
    assert_eq!((ana.expired(), bob.expired()), (0, 0));
    cluster.partition(0, 1);
    cluster.partition(0, 2);
    cluster.run_for(seconds(180));
    cluster.heal();
    cluster.run_for(seconds(10));
    assert_eq!((ana.expired(), bob.expired()), (1, 0));
    bob.push("welcome");
    cluster.run_for(seconds(1));
    assert_eq!(texts(&ana), ["welcome"]);
}

/// Runs a cluster with faults of every kind. Returns what each client received.
fn run(seed: u64) -> Vec<Vec<String>> {
    let cluster = cluster(seed, &Chat::new(Duration::from_millis(3)));
    let clients = [0, 1, 2, 0].map(|node| cluster.client(node, ROOM));
    cluster.run_for(seconds(1));
    for round in 0..20 {
        for (at, client) in clients.iter().enumerate() {
            client.push(format!("{at} {round}"));
        }
        cluster.run_for(Duration::from_millis(150));
        match round {
            5 => cluster.partition(0, 1),
            8 => cluster.cut(1, 2),
            12 => cluster.heal(),
            14 => cluster.crash(2),
            _ => {}
        }
    }
    cluster.run_for(seconds(60));
    clients.iter().map(texts).collect()
}

#[test]
fn a_handler_knows_the_principal_of_a_client_on_every_node() {
    let who = || {
        async |session: Session, _: Message| -> Result<(), Close> {
            let name = session.principal().map_or("nobody", Principal::as_str).to_owned();
            session.send(name).await?;
            Ok(())
        }
    };
    let cluster = Cluster::builder(11).route(ROOM, who).start().unwrap();
    let ana = cluster.client_as(Principal::new("ana").unwrap(), 0, ROOM);
    let bob = cluster.client(0, ROOM);
    for client in [&ana, &bob] {
        client.push("who");
    }
    cluster.run_for(seconds(1));
    let session = ana.session();
    cluster.crash(0);
    cluster.run_for(seconds(5));
    for client in [&ana, &bob] {
        client.push("who");
    }
    cluster.run_for(seconds(5));
    assert_eq!((texts(&ana), texts(&bob)), (vec!["ana".into(); 2], vec!["nobody".into(); 2]));
    assert_eq!(ana.session(), session);
}

/// Records when clients are away, and when they are back.
#[derive(Clone, Default)]
struct Comings(Arc<Mutex<Vec<(SessionId, String)>>>);

impl Comings {
    fn of(&self, client: &Client) -> Vec<String> {
        let (session, all) = (client.session().unwrap(), self.0.lock().unwrap());
        all.iter().filter(|(whose, _)| *whose == session).map(|(_, what)| what.clone()).collect()
    }
}

impl Handler for Comings {
    async fn message(&self, _: &Session, _: Message) -> Result<(), Close> {
        Ok(())
    }

    async fn detached(&self, session: &Session, why: Detachment) {
        self.0.lock().unwrap().push((session.id(), format!("{why:?}")));
    }

    async fn resumed(&self, session: &Session) {
        self.0.lock().unwrap().push((session.id(), "back".to_owned()));
    }
}

/// Goal: if a client's node dies, one handler in the cluster learns that the client is disconnected. If the node
/// was only partitioned, a handler learns afterwards that the client is back.
#[test]
#[ignore = "full tier: slow"]
fn a_handler_learns_that_the_node_of_a_client_died() {
    for seed in 0..20 {
        let comings = Comings::default();
        let handler = comings.clone();
        let builder = Cluster::builder(seed).route(ROOM, move || handler.clone());
        let cluster = builder.allow_split_brain(true).start().unwrap();
        let (ana, bob) = (cluster.client(0, ROOM), cluster.client(1, ROOM));
        cluster.run_for(seconds(1));
        cluster.partition(0, 1);
        cluster.partition(0, 2);
        cluster.run_for(seconds(30));
        assert_eq!(comings.of(&ana), ["NodeDied"], "seed {seed}");
        cluster.heal();
        cluster.run_for(seconds(30));
        for client in [&ana, &bob] {
            assert_eq!(comings.of(client), ["NodeDied", "back"], "seed {seed}");
        }
        ana.disconnect();
        cluster.crash(0);
        cluster.run_for(seconds(30));
        assert_eq!(comings.of(&ana), ["NodeDied", "back", "NodeDied"], "seed {seed}");
        assert_eq!(comings.of(&bob).len(), 2, "seed {seed}: its node lives");
    }
}

/// Records how its sessions end.
#[derive(Clone, Default)]
struct Ends(Arc<Mutex<Vec<CloseReason>>>);

impl Handler for Ends {
    async fn message(&self, _: &Session, _: Message) -> Result<(), Close> {
        Ok(())
    }

    async fn disconnect(&self, _: &Session, reason: CloseReason) {
        self.0.lock().unwrap().push(reason);
    }
}

#[test]
#[ignore = "full tier: slow"]
fn a_handler_gets_one_disconnect_with_its_reason() {
    type Gone = fn(&Cluster, &Client);
    let ways: [(Gone, CloseReason); 3] = [
        (|_, client| client.close(), CloseReason::Client),
        (|_, client| client.disconnect(), CloseReason::Abandoned(Detachment::Lost)),
        (
            |cluster, client| {
                cluster.crash(0);
                client.disconnect();
            },
            CloseReason::Abandoned(Detachment::NodeDied),
        ),
    ];
    for (go, expected) in ways {
        let ends = Ends::default();
        let told = ends.clone();
        let cluster = Cluster::builder(7).route(ROOM, move || ends.clone()).start().unwrap();
        let client = cluster.client(0, ROOM);
        cluster.run_for(seconds(1));
        go(&cluster, &client);
        cluster.run_for(seconds(100));
        let by_then = told.0.lock().unwrap().clone();
        let is_waited_for = expected != CloseReason::Client;
        assert!(by_then.is_empty() == is_waited_for, "{expected:?}: {by_then:?}");
        cluster.run_for(seconds(60));
        assert_eq!(*told.0.lock().unwrap(), [expected]);
    }
}

/// Waits two seconds, sends the client's question back to it, and answers with the client's reply.
async fn confirm(session: Session, message: Message) -> Result<(), Close> {
    tokio::time::sleep(seconds(2)).await;
    let answer = session.ask(message, seconds(30)).await;
    session.answer(answer.map_err(|_| exosphere::Refusal::new("not confirmed"))?).await?;
    Ok(())
}

#[test]
fn questions_in_both_directions_are_answered_once_although_the_node_dies() {
    for seed in 0..seeds(10) {
        let cluster = Cluster::builder(seed).route("/chat/{room}", || confirm).start().unwrap();
        let ana = cluster.client(0, ROOM);
        ana.on_question(
            |it| if it == "tea".into() { Ok("yes".into()) } else { Err("no".to_owned()) },
        );
        ana.ask("tea");
        ana.ask("coffee");
        cluster.run_for(seconds(1));
        cluster.crash(0);
        cluster.run_for(seconds(60));
        let refused = exosphere::AnswerError::Refused { reason: "not confirmed".to_owned() };
        assert_eq!(ana.answers(), [Ok(Some("yes".into())), Err(refused)], "seed {seed}");
        assert_eq!(ana.received(), [], "seed {seed}");
    }
}

#[test]
fn a_history_and_a_last_value_outlive_their_node() {
    let builder = Cluster::builder(1).route("/chat/{room}", Chat::default);
    let builder = builder.history("/chat/*", exosphere::History::default());
    let cluster = builder.last_value("/chat/price").start().unwrap();
    let clients = [ROOM, "/chat/price"].map(|path| cluster.client(0, path));
    for text in ["1", "2"] {
        cluster.run_for(seconds(1));
        clients.iter().for_each(|client| client.push_fleeting(text));
    }
    cluster.run_for(seconds(1));
    cluster.crash(0);
    cluster.run_for(seconds(60));
    let late = cluster.client(1, "/chat/price");
    cluster.run_for(seconds(1));
    assert_eq!(late.received(), ["2".into()]);
    assert_eq!(cluster.topic(2, ROOM).unwrap().history(None, 10).messages.len(), 2);
}

#[test]
fn a_crashed_node_sends_nothing() {
    let cluster = Cluster::builder(1).route(ROOM, Chat::default).start().unwrap();
    let client = cluster.client(1, ROOM);
    cluster.run_for(seconds(1));
    let topic = cluster.topic(0, ROOM).unwrap();
    cluster.run(async {
        topic.publish("unsent").await.unwrap();
        cluster.crash(0);
    });
    cluster.run_for(seconds(10));
    assert_eq!(client.received(), []);
}

#[test]
fn a_client_that_joins_a_room_with_both_join_formats_gets_each_message_once_until_it_leaves() {
    let cluster = Cluster::builder(1).route("/rooms", Rooms::new).start().unwrap();
    let ada = cluster.client(0, "/rooms");
    let bob = cluster.client(1, "/rooms");
    let push = |client: &Client, frame: &str| {
        client.push(frame.to_owned());
        cluster.run_for(seconds(1));
    };
    push(&ada, r#"{"type":"join","room":"a","memberId":"ada"}"#);
    push(&ada, r#"{"type":"join","room":"a","member":{"id":"ada"}}"#);
    push(&bob, r#"{"type":"join","room":"a","memberId":"bob"}"#);
    push(&bob, r#"{"type":"broadcast","room":"a","data":"before"}"#);
    push(&ada, r#"{"type":"leave","room":"a"}"#);
    push(&bob, r#"{"type":"broadcast","room":"a","data":"after"}"#);
    let count = |word| texts(&ada).iter().filter(|text| text.contains(word)).count();
    assert_eq!((count("before"), count("after")), (1, 0), "{:?}", texts(&ada));
}

#[test]
fn a_member_whose_connection_is_lost_leaves_after_the_grace_and_joins_again_when_it_is_back() {
    let cluster = Cluster::builder(1).route("/rooms", Rooms::new).start().unwrap();
    let [ada, bob] = [0, 1].map(|node| cluster.client(node, "/rooms"));
    for (client, name) in [(&ada, "ada"), (&bob, "bob")] {
        client.push(format!(r#"{{"type":"join","room":"a","memberId":"{name}"}}"#));
        cluster.run_for(seconds(1));
    }
    let heard = |word: &str| {
        texts(&ada).iter().filter(|text| text.contains("bob") && text.contains(word)).count()
    };
    for (away, times) in [(1, 0), (20, 1)] {
        bob.disconnect();
        cluster.run_for(seconds(away));
        assert_eq!(heard("leave"), times, "{:?}", texts(&ada));
        bob.connect(0);
        cluster.run_for(seconds(20));
        assert_eq!(heard("join"), 1 + times, "{:?}", texts(&ada));
    }
    bob.disconnect();
    cluster.run_for(seconds(200));
    assert_eq!(heard("leave"), 2, "the end of the session is not announced again");
}

#[test]
fn a_room_beyond_the_limit_of_topics_is_not_reported_as_joined() {
    let cluster = Cluster::builder(1).route("/rooms", Rooms::new).start().unwrap();
    let ada = cluster.client(0, "/rooms");
    for room in 1..=64 {
        ada.push(format!(r#"{{"type":"join","room":"r{room}","member":{{"id":"ada"}}}}"#));
        cluster.run_for(Duration::from_millis(50));
    }
    let texts = texts(&ada);
    assert!(texts.iter().any(|text| text.contains("r63")), "{texts:?}");
    assert!(texts.iter().all(|text| !text.contains("r64") || text.contains("error")), "{texts:?}");
}

mod long {
    use super::*;

    #[test]
    #[ignore = "full tier: slow"]
    fn a_run_repeats_exactly_from_its_seed() {
        let runs: Vec<_> = (0..20).map(run).collect();
        for (seed, before) in runs.iter().enumerate() {
            assert!(run(seed as u64) == *before, "seed {seed}");
            for texts in before {
                let mut sorted = texts.clone();
                sorted.sort_unstable();
                sorted.dedup();
                assert_eq!((texts.len(), sorted.len()), (80, 80), "seed {seed}: each came once");
            }
        }
        assert!(runs.iter().any(|other| *other != runs[0]), "all seeds gave the same run");
    }
}
