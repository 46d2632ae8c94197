//! The text streams of channels, as the Rust client reads them. `pages/examples/answers.mjs` has the script.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{
    Close, CloseCode, StreamEnd, StreamEvent, StreamWriter,
    client::{self, LiveStream, StreamText, SubscribeError},
    live::asking::Question,
    proto::dice::Dice,
    sim::Cluster,
};
use tokio::time::{sleep, timeout};

use super::*;
use crate::support::{TIMEOUT, Tower, encoded, limits, meet, within};

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const APPROVE: Question<(), bool> = Question::new("approve");
const TICKET: &str = "/ticket/7";

type Removed = Arc<Mutex<BTreeSet<String>>>;

async fn agent(State(removed): State<Removed>, user: Principal) -> Result<Allow> {
    match user.as_str() {
        name if removed.lock().unwrap().contains(name) => refuse("removed", "You have left."),
        "viewer" => Ok(Allow::read()),
        _ => Ok(Allow::write()),
    }
}

/// Writes without a task, so that a stop must not wait for this call.
async fn count(ticket: Topic, Data(last): Data<u32>) -> Result {
    write(ticket.stream("draft")?.start().await?, last).await
}

async fn write(mut writer: StreamWriter, last: u32) -> Result {
    for number in 1..=last {
        writer.append(format!("{number} ")).await?;
        sleep(50 * MILLI).await;
    }
    Ok(writer.finish().await?)
}

fn counted(last: u32) -> String {
    (1..=last).map(|number| format!("{number} ")).collect()
}

fn app(removed: &Removed) -> App<Removed> {
    let ticket = Channel::new(agent).stream("draft").stream("summary").on("count", count);
    App::with_state(Arc::clone(removed)).sign_in(by_query).channel("/ticket/{id}", ticket)
}

fn site(seed: u64) -> (Cluster, Removed) {
    let removed = Removed::default();
    (Cluster::builder(seed).mount(app(&removed)).start().unwrap(), removed)
}

async fn enter(cluster: &Cluster, node: usize, user: &str) -> (client::Client, client::Channel) {
    let client = cluster.connect(node, &format!("/live?user={user}")).await.unwrap();
    let ticket = client.subscribe(TICKET).await.unwrap();
    (client, ticket)
}

async fn begin(cluster: &Cluster, node: usize) -> StreamWriter {
    cluster.topic(node, TICKET).unwrap().stream("draft").unwrap().start().await.unwrap()
}

async fn until(stream: &mut LiveStream, is_so: impl Fn(&StreamText) -> bool) -> StreamText {
    while !stream.current().is_some_and(&is_so) {
        stream.changed().await.unwrap();
    }
    stream.current().unwrap().clone()
}

async fn whole(stream: &mut LiveStream) -> (String, StreamEnd) {
    let StreamText { text, end, .. } = until(stream, |it| it.end.is_some()).await;
    (text, end.unwrap())
}

/// Goal: whenever a reader comes, and whatever happens to its node, its text only grows, and ends whole.
///
/// Method: readers on both transports come at random times, until long after the parts have been merged.
#[test]
fn each_reader_gets_the_text_whole_and_once() {
    for seed in 0..10 {
        let ((cluster, _), mut dice) = (site(seed), Dice::new(seed));
        let delays =
            [0, 5_000, 10_000, 14_000, 15_000, 20_000, 40_000].map(|ms| ms + dice.below(900));
        cluster.run(async {
            let read = async |delay: usize| {
                sleep(delay as u32 * MILLI).await;
                let client = cluster.connect(1, "/live?user=ana");
                let client =
                    if delay.is_multiple_of(2) { client.long_polling_only() } else { client };
                let client = client.await.unwrap();
                let mut draft =
                    client.subscribe(TICKET).await.unwrap().stream("draft").await.unwrap();
                let is_finished = |it: &StreamText| {
                    assert!(counted(300).starts_with(&it.text), "seed {seed}: {it:?}");
                    it.end == Some(StreamEnd::Finished)
                };
                assert_eq!(until(&mut draft, is_finished).await.text, counted(300), "seed {seed}");
            };
            let faults = async {
                sleep(dice.millis(0..14_000)).await;
                if seed % 2 == 0 {
                    cluster.crash(1)
                } else {
                    cluster.freeze(1)
                }
                sleep(dice.millis(0..20_000)).await;
                if seed % 2 == 0 { cluster.restart(1) } else { cluster.thaw(1) }
            };
            let writing = async { write(begin(&cluster, 0).await, 300).await.unwrap() };
            tokio::join!(writing, futures_util::future::join_all(delays.map(read)), faults);
        });
    }
}

#[test]
fn a_long_text_comes_in_pages_with_its_data_before_and_after_it_is_merged() {
    let (cluster, _) = site(1);
    cluster.run(async {
        let (_client, ticket) = enter(&cluster, 1, "ana").await;
        let (mut writer, line) = (begin(&cluster, 0).await, "\u{e9}\n".repeat(500));
        for number in 0..1_500 {
            writer.append(&line).await.unwrap();
            writer.append_json(number).await.unwrap();
            sleep(120 * MILLI).await;
        }
        let mut early = ticket.stream("draft").await.unwrap();
        let draft = cluster.topic(2, TICKET).unwrap().stream("draft").unwrap();
        let mut slow = draft.read().await.unwrap();
        writer.finish().await.unwrap();
        assert_eq!(whole(&mut early).await.0, line.repeat(1_500));
        sleep(60 * SECOND).await;

        let late = ticket.stream("draft").await.unwrap();

        assert_eq!(late.current(), early.current());
        assert_eq!(late.current().unwrap().data, Vec::from_iter((0..1_500).map(Value::from)));
        for _ in 0..1_500 {
            assert_eq!(slow.next().await, Some(StreamEvent::Part(line.clone())));
        }
        assert_eq!(slow.next().await, Some(StreamEvent::End(StreamEnd::Finished)));
    });
}

#[test]
fn a_writer_stops_the_stream_that_its_own_call_writes_and_a_viewer_may_not() {
    let (cluster, _) = site(1);
    cluster.run(async {
        let (_ana, ticket) = enter(&cluster, 0, "ana").await;
        let (_viewer, viewed) = enter(&cluster, 1, "viewer").await;
        let (mut own, mut seen) =
            (ticket.stream("draft").await.unwrap(), viewed.stream("draft").await.unwrap());
        assert_eq!(seen.current(), None);
        let stopping = async {
            until(&mut seen, |it| it.text.len() > 10).await;
            assert_eq!(seen.stop().await.unwrap_err().code(), Some("forbidden"));
            own.changed().await.unwrap();
            assert!(own.stop().await.unwrap());
        };

        let (written, ()) = tokio::join!(ticket.call::<()>("count", 400), stopping);

        let (text, end) = whole(&mut seen).await;
        assert!(written.is_err() && end == StreamEnd::Stopped && text.len() < 100, "{text}");
        ticket.call::<()>("count", 2).await.unwrap();
        let next = until(&mut seen, |it| it.end == Some(StreamEnd::Finished)).await;
        assert_eq!(next.text, "1 2 ");
        assert_eq!(ticket.stream("summary").await.unwrap().current(), None);
    });
}

#[test]
fn a_reader_whose_right_ends_gets_no_more() {
    for way in ["recheck", "remove_person", "close", "nothing"] {
        let (cluster, removed) = site(1);
        cluster.run(async {
            let (_bob, ticket) = enter(&cluster, 1, "bob").await;
            let mut draft = ticket.stream("draft").await.unwrap();
            let mut writer = begin(&cluster, 0).await;
            writer.append("public").await.unwrap();
            until(&mut draft, |it| it.text == "public").await;
            // The stream must end by itself, and not because its client follows the channel.
            ticket.unsubscribe();
            sleep(SECOND).await;
            if way != "close" {
                removed.lock().unwrap().insert("bob".to_owned());
            }
            let (topic, bob) = (cluster.topic(2, TICKET).unwrap(), Principal::new("bob").unwrap());
            match way {
                "recheck" => cluster.handle(2).user(&bob).recheck().await.unwrap(),
                "remove_person" => {
                    let close = Close::new(CloseCode::Forbidden, "You have left.");
                    topic.remove_person(&bob, close).await.unwrap();
                }
                "close" => {
                    topic.close().await.unwrap();
                    sleep(SECOND).await;
                }
                _ => sleep(40 * SECOND).await,
            }

            writer.append(", secret").await.unwrap();

            assert!(timeout(10 * SECOND, draft.changed()).await.unwrap().is_err(), "{way}");
            assert!(ticket.stream("draft").await.is_err(), "{way}");
        });
    }
}

#[test]
fn a_client_reaches_only_the_declared_streams_and_writes_none() {
    let (cluster, _) = site(1);
    cluster.run(async {
        let (client, ticket) = enter(&cluster, 0, "ana").await;
        let Err(SubscribeError::Denied(refusal)) = ticket.stream("drafts").await else { panic!() };
        assert!(refusal.reason().contains("`Channel::stream`"), "{refusal:?}");
        assert!(cluster.topic(0, TICKET).unwrap().stream("drafts").is_err());

        for name in ["/ticket/7/draft", "%/ticket/7/draft"] {
            let _writer = cluster.handle(0).stream(name).unwrap().start().await.unwrap();
            assert_eq!(ticket.stream("draft").await.unwrap().current(), None, "{name}");
        }
        assert!(client.subscribe("@stream/%2Fticket/7/draft").await.is_err());
        let own = client.subscribe("@stream/%/ticket/7/draft").await.unwrap();
        assert!(own.push(r#"{"run":1,"start":""}"#).await.is_err());
    });
}

#[test]
fn a_reader_learns_that_the_writer_has_died_also_if_it_comes_later() {
    for comes_later in [false, true] {
        let (cluster, _) = site(1);
        cluster.run(async {
            let (_client, ticket) = enter(&cluster, 1, "ana").await;
            let early = if comes_later { None } else { ticket.stream("draft").await.ok() };
            let mut writer = begin(&cluster, 0).await;
            writer.append("half").await.unwrap();
            sleep(SECOND).await;
            cluster.crash(0);
            let mut draft = match early {
                Some(draft) => draft,
                None => {
                    sleep(60 * SECOND).await;
                    ticket.stream("draft").await.unwrap()
                }
            };

            let (text, end) = timeout(6 * SECOND, whole(&mut draft)).await.unwrap();

            assert_eq!(
                (&*text, end),
                ("half", StreamEnd::Failed("the writer's node is gone".into()))
            );
        });
    }
}

#[test]
fn a_node_that_was_cut_off_ends_the_stream_for_nobody() {
    let cluster = Cluster::builder(1).nodes(2).mount(app(&Removed::default())).start().unwrap();
    cluster.run(async {
        let (_client, ticket) = enter(&cluster, 1, "ana").await;
        let mut draft = ticket.stream("draft").await.unwrap();
        let writer = begin(&cluster, 0).await;
        cluster.partition(0, 1);
        assert!(matches!(whole(&mut draft).await.1, StreamEnd::Failed(_)));

        cluster.heal();

        until(&mut draft, |it| it.end.is_none()).await;
        write(writer, 3).await.unwrap();
        assert_eq!(whole(&mut draft).await, (counted(3), StreamEnd::Finished));
    });
}

#[test]
fn a_stream_with_an_invalid_name_stops_the_start() {
    let app = App::new().channel("/a", Channel::new(anyone).stream("a/b"));
    let error = Cluster::builder(1).mount(app).start().err().unwrap().to_string();
    assert!(error.contains(r#"the stream "a/b" is invalid"#), "{error}");
}

/// Returns how much memory a node counts for a ticket's stream.
async fn bytes_of(tower: &Tower, ticket: &str) -> u64 {
    let topic = encoded(&format!("@stream/%{ticket}/draft"));
    tower.get(&format!("/api/v1/topics/{topic}")).await["bytes"].as_u64().unwrap()
}

#[tokio::test]
async fn a_finished_stream_takes_at_most_twice_its_text_and_1_kb_on_each_node() {
    let place = Place::new("stream-size");
    let start = || Tower::start(place.node().mount(app(&Removed::default())));
    let towers = [start().await, start().await];
    meet(towers.each_ref().map(|tower| &tower.node)).await;
    let texts =
        [("/ticket/empty", String::new()), ("/ticket/letters", "Dear \"x\",\n".repeat(100))];
    for (ticket, text) in &texts {
        for _earlier_run_too in 0..2 {
            let draft = towers[0].node.topic(ticket).unwrap().stream("draft").unwrap();
            let mut writer = draft.start().await.unwrap();
            for letter in text.chars() {
                writer.append(letter.to_string()).await.unwrap();
            }
            writer.finish().await.unwrap();
        }
    }

    for (tower, (ticket, text)) in towers.iter().flat_map(|it| texts.iter().map(move |of| (it, of)))
    {
        let shrunk = async {
            while bytes_of(tower, ticket).await > 2 * text.len() as u64 + 1_000 {
                sleep(100 * MILLI).await;
            }
        };
        within(TIMEOUT, "the stream is merged", shrunk).await;
        let shown =
            tower.get(&format!("/api/v1/streams/{}", encoded(&format!("{ticket}/draft")))).await;
        assert_eq!((&shown["state"], &shown["text"]), (&json!("finished"), &json!(text)));
    }
    let listed = towers[1].get("/api/v1/streams?prefix=/ticket/l").await;
    assert_eq!(listed["items"][0]["name"], "/ticket/letters/draft");
}

#[tokio::test]
async fn at_the_limit_of_memory_the_topic_whose_streams_take_most_gives_way_with_a_warning() {
    let place = Place::new("stream-limit");
    let builder = place.node().limits(limits(|limits| limits.logs_bytes = 4 << 20));
    let node = builder.mount(app(&Removed::default())).start().await.unwrap();
    let stream = |ticket: &str, name| node.topic(ticket).unwrap().stream(name).unwrap();
    let finish = async |ticket: &str, name, bytes| {
        let mut writer = stream(ticket, name).start().await.unwrap();
        writer.append("x".repeat(bytes)).await.unwrap();
        writer.finish().await.unwrap();
    };
    finish("/ticket/small", "draft", 5_000).await;

    for ticket in 0..8 {
        finish(&format!("/ticket/{ticket}"), "draft", 300_000).await;
        finish(&format!("/ticket/{ticket}"), "summary", 300_000).await;
    }

    let warned = async {
        while node.cluster_report().await.warnings.iter().all(|it| it.kind != "streams") {
            sleep(100 * MILLI).await;
        }
    };
    within(TIMEOUT, "the node warns", warned).await;
    assert!(stream("/ticket/small", "draft").read().await.is_some());
}

#[tokio::test]
#[ignore = "full tier: slow"]
async fn a_default_drain_waits_for_an_answer_of_45_s() {
    let place = Place::new("stream-long-drain");
    let start = async || place.node().mount(app(&Removed::default())).start().await.unwrap();
    let [a, b] = [start().await, start().await];
    meet([&a, &b]).await;
    let draft = |node: &Node| node.topic(TICKET).unwrap().stream("draft").unwrap();
    let writer = draft(&a).start().await.unwrap();
    let mut reader = draft(&b).read().await.unwrap();
    let answering = async {
        sleep(45 * SECOND).await;
        writer.finish().await
    };

    let ((), written) = tokio::join!(a.drain(exosphere::Pace::default()), answering);

    assert_eq!(
        (written, reader.next().await),
        (Ok(()), Some(StreamEvent::End(StreamEnd::Finished)))
    );
}

/// Drains a node while its task does a `step` of 8 s, and asserts that the task can still publish 3 s later.
async fn drain_during(name: &str, step: impl AsyncFnOnce(&Node, StreamWriter)) {
    let place = Place::new(name);
    let start = || Tower::start(place.node().mount(app(&Removed::default())));
    let [a, b] = [start().await, start().await];
    meet([&a.node, &b.node]).await;
    let client = client::Client::builder([format!("ws://{}/live?user=ana", b.http)]);
    let client = client.connect().await.unwrap();
    let me = client.subscribe("@me").await.unwrap();
    me.answer(APPROVE, async |(), _| {
        sleep(8 * SECOND).await;
        Ok(true)
    });
    let ticket = a.node.topic(TICKET).unwrap();
    let writer = ticket.stream("draft").unwrap().start().await.unwrap();
    let task = async {
        step(&a.node, writer).await;
        sleep(3 * SECOND).await;
        ticket.publish("saved").await
    };

    let (saved, ()) = tokio::join!(biased; task, a.node.drain(exosphere::Pace::default()));

    saved.unwrap();
}

#[tokio::test]
#[ignore = "full tier: slow"]
async fn a_default_drain_lets_a_writer_save_after_its_stream() {
    drain_during("stream-sequel", async |_, writer| {
        sleep(8 * SECOND).await;
        writer.finish().await.unwrap();
    })
    .await;
}

#[tokio::test]
#[ignore = "full tier: slow"]
async fn a_default_drain_lets_a_task_act_on_the_answer_to_its_question() {
    drain_during("question-sequel", async |node, writer| {
        drop(writer);
        assert_eq!(node.cluster().user("ana").ask(APPROVE, (), 30 * SECOND).await, Ok(true));
    })
    .await;
}
