//! This version finds everything in the stores that released versions wrote.
//!
//! `tests/released/stores` has a store of the cluster `released` for each of them. Never change those files.

use std::{fs, time::Duration};

use crate::support::{Client, Place, TIMEOUT, publish, repository, serve, within};
use exosphere::{
    Builder, History, Message, Node, StartAt, StoreState, StreamEnd, StreamEvent,
    SubscriptionEvent, Topic, live::App,
};

/// Starts a node on a copy of the store that `commit` wrote, and checks that every record was usable.
///
/// A store does not depend on the secret. The node gets a new one, so that it meets no node of another test.
async fn open(commit: &str, place: &Place, configure: impl FnOnce(Builder) -> Builder) -> Node {
    let store = place.dir().join("store");
    fs::create_dir(&store).unwrap();
    for file in fs::read_dir(repository().join("tests/released/stores").join(commit)).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), store.join(file.file_name())).unwrap();
    }
    let builder = Node::builder("released").secret_file(place.secret()).store(store);
    // At a default port, the node could take the place of a member of the store.
    let builder = builder.bind(std::net::SocketAddr::from(([127, 0, 0, 1], 0)));
    let node = configure(builder).start().await.unwrap();
    let recovered = node.recovered().unwrap();
    assert_eq!(recovered.unfit, 0);
    assert_eq!(recovered.cuts, []);
    assert_eq!(node.store_state(), Some(StoreState::Working));
    node
}

/// Method: the example `chat` wrote this store. It had two sessions in `/chat/kept`. One of them received the
/// message `before` and lost its connection. Then 20 messages were published, which only the other one received.
#[tokio::test]
async fn the_store_of_31edf74_has_its_sessions_and_the_messages_that_wait() {
    const READER: &str = "3dd136a8-dd0b-4a52-8a3e-160a50f5df8d";
    const OTHER: &str = "977c921a-6101-4d99-be24-2711013850d9";
    let place = Place::new("store-31edf74");
    let node = open("31edf74", &place, |builder| builder.route("/chat/{room}", publish)).await;
    for id in [READER, OTHER] {
        assert!(node.cluster().session(id.parse().unwrap()).is_some(), "{id}");
    }

    let http = serve(&node);
    let mut reader = Client::resume(http, "/chat/kept", READER).await;
    let mut other = Client::resume(http, "/chat/kept", OTHER).await;
    other.send("after").await;
    for number in 0..20 {
        assert_eq!(reader.text().await, format!("kept {number} \u{1f600}|x"));
    }
    for client in [&mut reader, &mut other] {
        assert_eq!(client.text().await, "after");
    }
}

/// Method: a node with these rules wrote this store in December 2026, and died. It had published 31 messages to
/// `/kept/a` and two prices. It had scheduled one message for ten years later, and one for every ten years.
#[tokio::test]
async fn the_store_of_b0ac285_has_its_history_its_last_value_and_its_schedules() {
    let place = Place::new("store-b0ac285");
    let ten_years = Duration::from_secs(10 * 365 * 86_400);
    let history = History { kept_for: ten_years, ..History::default() };
    let rules =
        |builder: Builder| builder.history("/kept/{name}", history).last_value("/price/{name}");
    let node = open("b0ac285", &place, rules).await;

    let kept = node.topic("/kept/a").unwrap();
    assert!(kept.is_scheduled("each decade"));
    let is_waiting = kept.is_scheduled("some day");
    let found = kept.history(None, 100).messages;
    let found: Vec<_> = found.into_iter().map(|published| published.message).collect();
    let texts = (0..30).map(|number| Message::from(format!("kept {number} \u{1f600}")));
    let written: Vec<_> = texts.chain([Message::from(vec![0_u8, 255, 1])]).collect();
    assert!(found.starts_with(&written), "{found:?}");

    // From December 2036 on, both scheduled messages are due, and the node publishes them soon after it starts.
    let due = &found[written.len()..];
    assert!(is_waiting || due.contains(&"later".into()), "{due:?}");
    assert!(
        due.iter().all(|message| matches!(message.as_text(), Some("later" | "again"))),
        "{due:?}"
    );

    let mut prices = node.topic("/price/tea").unwrap().history(None, 1).messages;
    assert_eq!(prices.pop().unwrap().message, "2".into());
}

/// Method: a node wrote this store in December 2026, and died. It had sent seven notes to a user, finished a stream
/// and published five orders. The exclusive subscription `mailer` had confirmed two of them. The rules here
/// keep all messages for ever, so the date does not matter.
#[tokio::test]
async fn the_store_of_784da0be_has_its_inbox_its_stream_and_the_position_of_its_reader() {
    find_inbox_stream_and_reader("784da0be").await;
}

/// Method: the same program wrote this store, and then ran once more. So the store also has the cluster's running
/// time, and the ages of messages.
#[tokio::test]
async fn the_store_of_f88091c8_has_its_inbox_its_stream_and_the_position_of_its_reader() {
    find_inbox_stream_and_reader("f88091c8").await;
}

/// Method: the same program wrote this store, in one run.
#[tokio::test]
async fn the_store_of_3fd43d68_has_its_inbox_its_stream_and_the_position_of_its_reader() {
    find_inbox_stream_and_reader("3fd43d68").await;
}

/// Method: the same program wrote this store, in one run.
#[tokio::test]
async fn the_store_of_c314758e_has_its_inbox_its_stream_and_the_position_of_its_reader() {
    find_inbox_stream_and_reader("c314758e").await;
}

/// Method: the same program wrote this store, in one run.
#[tokio::test]
async fn the_store_of_f73b5736_has_its_inbox_its_stream_and_the_position_of_its_reader() {
    find_inbox_stream_and_reader("f73b5736").await;
}

/// Method: the same program wrote this store.
#[tokio::test]
async fn the_store_of_0c105a58_has_its_inbox_its_stream_and_the_position_of_its_reader() {
    find_inbox_stream_and_reader("0c105a58").await;
}

/// Method: the same program wrote this store.
#[tokio::test]
async fn the_store_of_19532933_has_its_inbox_its_stream_and_the_position_of_its_reader() {
    find_inbox_stream_and_reader("19532933").await;
}

/// Method: one of two nodes wrote this store. It set and removed keys of two maps, saw its peer die, and died too.
#[tokio::test]
async fn the_store_of_19532933_has_its_maps_and_its_missing_member() {
    let place = Place::new("store-19532933-maps");
    let node = open("19532933-maps", &place, |builder| builder).await;

    let stock = node.topic("/stock").unwrap().map::<u64>().entries().await.unwrap();
    assert_eq!(stock, [("large".to_owned(), u64::MAX), ("soup".to_owned(), 2)].into());
    let names = node.topic("/names").unwrap().map::<String>().entries().await.unwrap();
    assert_eq!(names, [("tisch/\u{e4}".to_owned(), "\u{1f600}".to_owned())].into());
    assert_eq!(node.missing_members().len(), 1);
}

async fn find_inbox_stream_and_reader(commit: &str) {
    let place = Place::new(&format!("store-{commit}"));
    let history = History { kept_for: Duration::MAX, ..History::default() };
    let rules = |builder: Builder| {
        builder
            .mount(App::new().inbox(history))
            .history("/orders", history)
            .streams_kept_for(history.kept_for)
    };
    let node = open(commit, &place, rules).await;

    assert_eq!(history_of(node.cluster().user("ana").topic()), numbered("note", 7));

    let mut reader = node.cluster().stream("answer").unwrap().read().await.unwrap();
    let parts = ["one ", "two ", "\u{1f600}"].map(|part| StreamEvent::Part(part.to_owned()));
    for written in parts.into_iter().chain([StreamEvent::End(StreamEnd::Finished)]) {
        assert_eq!(within(TIMEOUT, "the stream goes on", reader.next()).await, Some(written));
    }

    let orders = node.topic("/orders").unwrap();
    let written = numbered("order", 5);
    assert_eq!(history_of(&orders), written);
    let mut mailer = orders.subscribe_exclusive("mailer", StartAt::Oldest);
    for unconfirmed in &written[2..] {
        let event = within(TIMEOUT, "the mailer reads on", mailer.next()).await;
        let Some(SubscriptionEvent::Message(order)) = event else { panic!("{event:?}") };
        assert_eq!(&order.message, unconfirmed);
    }
}

fn history_of(topic: &Topic) -> Vec<Message> {
    topic.history(None, 100).messages.into_iter().map(|published| published.message).collect()
}

fn numbered(word: &str, count: usize) -> Vec<Message> {
    (0..count).map(|number| format!("{word} {number}").into()).collect()
}
