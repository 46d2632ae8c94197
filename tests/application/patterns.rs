//! A pattern means the same wherever it is written, and two names of streams are two streams.

use std::sync::{Arc, Mutex};

use exosphere::{History, Message, Rate, Rates, Refusal, StartAt, SubscriptionEvent, TopicName};

use crate::support::{Place, TIMEOUT, post, publish, serve, until, within};

const NAMES: [&str; 6] = ["/chat", "/chat/a", "/chat/a/b", "/chats", "/news/a", "/chat/{a}"];

/// Each pattern, with the names that it matches.
const TABLE: [(&str, &[&str]); 7] = [
    ("/chat", &["/chat"]),
    ("/chat/{room}", &["/chat/a", "/chat/{a}"]),
    ("/{kind}/a", &["/chat/a", "/news/a"]),
    ("/chat/{room}/{thread}", &["/chat/a/b"]),
    ("/chat/{*rest}", &["/chat/a", "/chat/a/b", "/chat/{a}"]),
    ("/{*rest}", &NAMES),
    ("/chat/{{a}}", &["/chat/{a}"]),
];

/// Routes cannot have these.
const WITH_STARS: [(&str, &[&str]); 3] = [
    ("/chat/*", &["/chat/a", "/chat/a/b", "/chat/{a}"]),
    ("/chat*", &["/chat", "/chat/a", "/chat/a/b", "/chats", "/chat/{a}"]),
    ("*", &NAMES),
];

/// Posts to each name, and returns the names for which the last of `count` posts gets `status`.
async fn answered_with(
    builder: exosphere::Builder,
    count: usize,
    status: u16,
) -> Vec<&'static str> {
    let node = builder.authenticate(crate::application::access::sign_in).start().await.unwrap();
    let (http, mut names) = (serve(&node), Vec::new());
    for (user, name) in NAMES.into_iter().enumerate() {
        let target = format!("{}?user={user}", name.replace('{', "%7B").replace('}', "%7D"));
        for _ in 1..count {
            post(http, &target, b"x").await;
        }
        names.extend((post(http, &target, b"x").await.status == status).then_some(name));
    }
    names
}

#[tokio::test]
#[ignore = "full tier: slow"]
async fn routes_guards_and_rates_match_by_the_table() {
    for (pattern, matched) in TABLE {
        let place = Place::new("route-patterns");
        let routed = answered_with(place.node().route(pattern, publish), 1, 200).await;
        assert_eq!(routed, matched, "route {pattern}");
    }
    for (pattern, matched) in TABLE.into_iter().chain(WITH_STARS) {
        let place = Place::new("gate-patterns");
        let open = || place.node().route("/{*any}", publish);
        let guarded = open().authorize(pattern, async |_| Err(Refusal::new("no")));
        assert_eq!(answered_with(guarded, 1, 403).await, matched, "guard {pattern}");
        let limited = open().rate_limit(pattern, Rates::default().messages(Rate::per_minute(1)));
        assert_eq!(answered_with(limited, 2, 429).await, matched, "rate {pattern}");
    }
}

#[tokio::test]
async fn filters_histories_and_subscriptions_match_by_the_table() {
    let rows = TABLE.into_iter().chain(WITH_STARS);
    futures_util::future::join_all(rows.map(|(pattern, matched)| match_topics(pattern, matched)))
        .await;
}

async fn match_topics(pattern: &str, matched: &[&str]) {
    let place = Place::new("topic-patterns");
    let filtered = Arc::<Mutex<Vec<String>>>::default();
    let record = Arc::clone(&filtered);
    let record = move |topic: &TopicName, message: Message| -> Result<Message, Refusal> {
        record.lock().unwrap().push(topic.to_string());
        Ok(message)
    };
    let builder = place.node().filter("record", pattern, record);
    let node = builder.history(pattern, History::default()).start().await.unwrap();
    let mut subscription = node.topics(pattern).unwrap().subscribe(StartAt::Now);
    for name in NAMES {
        node.topic(name).unwrap().publish("x").await.unwrap();
    }
    assert_eq!(*filtered.lock().unwrap(), matched, "filter {pattern}");
    node.topic(matched[0]).unwrap().publish("last").await.unwrap();
    let mut read = Vec::new();
    while read.len() <= matched.len() {
        let event = within(TIMEOUT, "a message", subscription.next()).await;
        let Some(SubscriptionEvent::Message(got)) = event else { panic!("{event:?}") };
        read.push(got.topic.to_string());
    }
    assert!(read.iter().all(|name| matched.contains(&&**name)), "subscription {pattern}: {read:?}");
    drop(subscription);
    let is_kept = |name: &&str| !node.topic(name).unwrap().history(None, 1).messages.is_empty();
    let kept = || NAMES.into_iter().filter(is_kept).collect::<Vec<_>>();
    until(&format!("only the history {pattern} is left"), || kept() == matched).await;
}

#[tokio::test]
async fn two_names_are_two_streams() {
    let place = Place::new("stream-names");
    let node = place.node().start().await.unwrap();
    let mut writers = Vec::new();
    for name in ["42", "/42", "%2F42", "%252F42", "%42"] {
        let stream = node.cluster().stream(name).unwrap();
        assert!(stream.read().await.is_none(), "{name} has begun");
        writers.push(stream.start().await.unwrap());
    }
}
