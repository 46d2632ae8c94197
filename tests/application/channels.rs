//! Channels and users, with the Rust client.

use std::{
    collections::BTreeSet,
    fs,
    net::SocketAddr,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use exosphere::{
    Access, AnswerError, Builder, Close, CloseCode, Durability, History, Message, Node, Principal,
    Refusal, Session,
    client::{Client, Event, PushError, SubscribeError},
    live::App,
};

use crate::support::{Place, Relay, TIMEOUT, limits, meet, serve, until, within};

/// Who may no longer read anything.
type Banned = Arc<Mutex<BTreeSet<String>>>;

async fn tag(session: Session, message: Message) -> Result<(), Close> {
    let Some(text) = message.as_text() else {
        session.topic().publish(message).await?;
        return Ok(());
    };
    if text == "which?" {
        session.answer(session.param("id").unwrap_or("none")).await?;
    } else {
        session.topic().publish(text).await?;
    }
    Ok(())
}

/// `/kept/{id}` has a history, `/plain/{id}` has none, and `/closed` has no guard. Guests may only read.
fn site(place: &Place, banned: &Banned) -> Builder {
    let banned = Arc::clone(banned);
    let guard = move |access: Access| {
        let user = access.principal().unwrap().as_str();
        let is_refused =
            access.param("id") == Some("secret") || banned.lock().unwrap().contains(user);
        std::future::ready(match (is_refused, access.is_write() && user == "guest") {
            (true, _) => Err(Refusal::new("members only")),
            (_, true) => Err(Refusal::new("guests may only read")),
            _ => Ok(()),
        })
    };
    let mut builder = place.node().authenticate(async |request: http::request::Parts| {
        Ok(request.headers.get("user").map(|user| Principal::new(user.to_str().unwrap()).unwrap()))
    });
    for path in ["/kept/{id}", "/plain/{id}"] {
        builder = builder.route(path, tag).authorize(path, guard.clone());
    }
    let builder =
        builder.route("/live", tag).route("/closed", tag).share_presence("/kept/{id}", &[]);
    // The connection's own path is for reading only.
    let builder = builder.authorize("/live", async |access: Access| match access.is_write() {
        true => Err(Refusal::new("nobody writes here")),
        false => Ok(()),
    });
    builder
        .history("/kept/{id}", History::default())
        .mount(App::new().inbox(History { messages: 3, ..History::default() }))
}

async fn start(place: &Place, banned: &Banned) -> (Node, SocketAddr) {
    let node = site(place, banned).start().await.unwrap();
    let addr = serve(&node);
    (node, addr)
}

pub(crate) async fn connect(addr: SocketAddr, user: &str, polls: bool) -> Client {
    let builder = Client::builder([format!("ws://{addr}/live")]).header("user", user);
    if polls { builder.long_polling_only() } else { builder }.connect().await.unwrap()
}

/// Returns the next message, gap or news of a channel, in short.
pub(crate) async fn next(client: &mut Client) -> String {
    loop {
        match within(TIMEOUT, "an event", client.next()).await.unwrap() {
            Event::Message(got) => {
                return format!("{} {}", got.topic, got.message.as_text().unwrap_or("bytes"));
            }
            Event::Gap { topic, .. } => return format!("{topic} gap"),
            Event::ChannelEnded { channel, reason } => return format!("{channel} ended: {reason}"),
            Event::ChannelError { channel, reason } => return format!("{channel} error: {reason}"),
            _ => {}
        }
    }
}

pub(crate) async fn say(node: &Node, topic: &str, text: &str) {
    node.topic(topic).unwrap().publish(text).await.unwrap();
}

#[tokio::test]
async fn channels_share_one_session_and_each_has_its_own_route_and_guard() {
    let (place, banned) = (Place::new("channels"), Banned::default());
    let ((a, at_a), (b, at_b)) = (start(&place, &banned).await, start(&place, &banned).await);
    meet([&a, &b]).await;
    for polls in [false, true] {
        let (mut ana, mut guest) =
            (connect(at_a, "ana", polls).await, connect(at_b, "guest", polls).await);
        let (one, two) =
            (ana.subscribe("/plain/1").await.unwrap(), ana.subscribe("/plain/2").await.unwrap());
        let watched = guest.subscribe("/plain/2").await.unwrap();
        for (name, why) in [
            ("/plain/secret", "members only"),
            ("/closed", "Builder::authorize"),
            ("/live", "path of the connection"),
            ("@user/bob", "begins with /"),
        ] {
            let refused = ana.subscribe(name).await.unwrap_err();
            assert_eq!(refused.code(), Some("refused"), "{refused}");
            assert!(refused.to_string().contains(why), "{refused}");
        }
        let refused = watched.push("no").await.unwrap_err();
        assert!(
            matches!(&refused, PushError::Refused { reason } if reason == "guests may only read")
        );
        assert_eq!(two.ask("which?", TIMEOUT).await.unwrap(), Some("2".into()));
        one.push("first").await.unwrap();
        assert_eq!(next(&mut ana).await, "/plain/1 first");
        one.unsubscribe();
        assert!(matches!(one.ask("which?", TIMEOUT).await, Err(AnswerError::Refused { .. })));
        say(&a, "/plain/1", "unheard").await;
        two.push(vec![0, 255]).await.unwrap();
        for client in [&mut ana, &mut guest] {
            assert_eq!(next(client).await, "/plain/2 bytes");
        }
        ana.done();
        let topic = a.topic("/plain/1").unwrap();
        until("the session has left", || !topic.members().contains(&ana.session())).await;
    }
}

/// Goal: the node enforces what the client only checks for convenience.
#[tokio::test]
async fn a_client_that_makes_its_own_envelopes_gets_no_further_than_the_guards_allow() {
    let (place, banned) = (Place::new("envelopes"), Banned::default());
    let (node, addr) = start(&place, &banned).await;
    for polls in [false, true] {
        let mut guest = connect(addr, "guest", polls).await;
        guest.subscribe("/kept/1").await.unwrap();
        for (rest, why) in [
            ("t/kept/1\nx", "guests may only read"),
            ("t/kept/secret\nx", "members only"),
            ("t/closed\nx", "Builder::authorize"),
            ("t/live\nx", "nobody writes here"),
            ("t@user/guest\nx", "Builder::authorize"),
            ("r{", "invalid envelope"),
        ] {
            let refused = guest.ask([b"\xffexosphere\0", rest.as_bytes()].concat(), TIMEOUT).await;
            assert!(
                matches!(&refused, Err(AnswerError::Refused { reason }) if reason.contains(why)),
                "{refused:?}"
            );
        }
        assert_eq!(next(&mut guest).await, "/kept/1 error: guests may only read");
    }
    for topic in ["/kept/1", "/kept/secret", "/closed", "/live", "@user/guest"] {
        assert_eq!(node.topic(topic).unwrap().history(None, 1).messages, [], "{topic}");
    }
}

#[tokio::test]
async fn history_joins_the_live_messages_while_another_node_publishes() {
    let (place, banned) = (Place::new("channel-history"), Banned::default());
    let ((a, at_a), (b, _)) = (start(&place, &banned).await, start(&place, &banned).await);
    meet([&a, &b]).await;
    let mut client = connect(at_a, "ana", false).await;
    let publish = async {
        for number in 0..900 {
            say(&b, "/kept/1", &number.to_string()).await;
            tokio::task::yield_now().await;
        }
    };
    let subscribe = async {
        until("some have come", || {
            a.topic("/kept/1").unwrap().history(None, 50).messages.len() == 50
        })
        .await;
        client.subscribe("/kept/1").history(1_000).await.unwrap()
    };
    let ((), channel) = tokio::join!(publish, subscribe);
    for number in 0..900 {
        assert_eq!(next(&mut client).await, format!("/kept/1 {number}"));
    }
    channel.unsubscribe();
    client.subscribe("/kept/1").history(1).await.unwrap().push("new").await.unwrap();
    assert_eq!([next(&mut client).await, next(&mut client).await], ["/kept/1 899", "/kept/1 new"]);
}

#[tokio::test]
async fn after_an_expired_session_a_channel_has_what_it_missed_or_a_gap() {
    for missed in [2, 5] {
        let place = Place::new("channel-expiry");
        let brief = limits(|limits| limits.session_kept = Duration::from_secs(1));
        let node = site(&place, &Banned::default()).limits(brief).start().await.unwrap();
        let port = serve(&node).port();
        let relay = Relay::to(port).await;
        let mut laptop = connect(([127, 0, 0, 1], relay.port).into(), "ana", false).await;
        let ana = node.cluster().user("ana");
        ana.send("before").await.unwrap();
        for name in ["@me", "/kept/1", "/plain/1"] {
            laptop.subscribe(name).await.unwrap();
        }
        ana.send("seen").await.unwrap();
        assert_eq!(next(&mut laptop).await, "@user/ana seen");
        let old = laptop.session();
        relay.cut();
        until("the session has expired", || node.cluster().session(old).is_none()).await;
        for number in 0..missed {
            ana.send(number.to_string()).await.unwrap();
        }
        node.cluster().user("bob").send("not hers").await.unwrap();
        say(&node, "/kept/1", "missed").await;
        say(&node, "/plain/1", "lost").await;
        until("the inbox is full", || ana.topic().history(None, 9).messages.len() == 3).await;
        relay.switch(port);
        let inbox: &[_] = if missed == 2 { &["0", "1"] } else { &["gap", "2", "3", "4"] };
        let mut events = Vec::new();
        while events.len() < inbox.len() + 2 {
            events.push(next(&mut laptop).await);
        }
        let (own, mut others): (Vec<_>, Vec<_>) =
            events.iter().partition(|event| event.starts_with('@'));
        others.sort();
        assert_eq!(others, ["/kept/1 missed", "/plain/1 gap"]);
        assert_eq!(own.iter().map(|event| &event["@user/ana ".len()..]).collect::<Vec<_>>(), inbox);
        ana.send("live").await.unwrap();
        assert_eq!(next(&mut laptop).await, "@user/ana live");
    }
}

#[tokio::test]
async fn after_a_restart_without_a_store_an_inbox_begins_with_one_gap() {
    for has_news in [false, true] {
        let place = Place::new("inbox-restart");
        let (before, at_before) = start(&place, &Banned::default()).await;
        let relay = Relay::to(at_before.port()).await;
        let mut laptop = connect(([127, 0, 0, 1], relay.port).into(), "ana", false).await;
        laptop.subscribe("@me").await.unwrap();
        relay.cut();
        before.shutdown().await;
        let (after, at_after) = start(&place, &Banned::default()).await;
        let ana = after.cluster().user("ana");
        if has_news {
            ana.send("news").await.unwrap();
        }
        relay.switch(at_after.port());
        assert_eq!(next(&mut laptop).await, "/live gap");
        assert_eq!(next(&mut laptop).await, "@user/ana gap");
        if has_news {
            assert_eq!(next(&mut laptop).await, "@user/ana news");
        }
        laptop.subscribe("/kept/1").await.unwrap();
        ana.send("live").await.unwrap();
        assert_eq!(next(&mut laptop).await, "@user/ana live");
    }
}

#[tokio::test]
async fn after_a_restart_from_a_backup_a_newer_channel_goes_on() {
    let place = Place::new("outdated-store");
    let (store, backup) = (place.dir().join("store"), place.dir().join("backup"));
    let start = async |store: &Path| {
        let builder = site(&place, &Banned::default()).store(store).durability(Durability::Disk);
        let node = builder.start().await.unwrap();
        let port = serve(&node).port();
        (node, port)
    };
    let (before, port) = start(&store).await;
    let relay = Relay::to(port).await;
    let mut laptop = connect(([127, 0, 0, 1], relay.port).into(), "ana", false).await;
    let older = laptop.subscribe("/plain/older").await.unwrap();
    older.push("stored").await.unwrap();
    assert_eq!(next(&mut laptop).await, "/plain/older stored");
    fs::create_dir(&backup).unwrap();
    for file in fs::read_dir(&store).unwrap().map(Result::unwrap) {
        if file.file_name() != "lock" {
            fs::copy(file.path(), backup.join(file.file_name())).unwrap();
        }
    }
    laptop.subscribe("/plain/newer").await.unwrap();
    relay.cut();
    before.shutdown().await;

    let (after, port) = start(&backup).await;
    relay.switch(port);
    let newer = after.topic("/plain/newer").unwrap();
    until("the client has subscribed again", || !newer.members().is_empty()).await;
    newer.publish("heard").await.unwrap();
    loop {
        let event = next(&mut laptop).await;
        assert_ne!(event, "/live gap", "the session has not resumed");
        if event == "/plain/newer heard" {
            break;
        }
    }
}

#[tokio::test]
async fn the_guards_of_several_channels_decide_side_by_side() {
    let place = Place::new("guards-at-once");
    // The first channel may have a request of its own. The guards of the other two wait for each other.
    let both_are_asked = Arc::new(tokio::sync::Barrier::new(2));
    let guard = move |access: Access| {
        let both_are_asked = Arc::clone(&both_are_asked);
        async move {
            if !access.is_write() && access.param("id") != Some("1") {
                both_are_asked.wait().await;
            }
            Ok(())
        }
    };
    let builder = place.node().route("/live", tag).route("/room/{id}", tag);
    let node = builder.authorize("/room/{id}", guard).start().await.unwrap();
    let client = connect(serve(&node), "ana", false).await;
    let all = ["/room/1", "/room/2", "/room/3"].map(|name| client.subscribe(name).into_future());
    within(TIMEOUT, "the channels", futures_util::future::try_join_all(all)).await.unwrap();
}

#[tokio::test]
async fn a_channel_ends_when_its_user_is_removed_or_refused_at_the_next_connection() {
    let (place, banned) = (Place::new("channel-removal"), Banned::default());
    let ((a, at_a), (b, _)) = (start(&place, &banned).await, start(&place, &banned).await);
    meet([&a, &b]).await;
    let mut bob = connect(at_a, "bob", false).await;
    for name in ["/kept/1", "/kept/2", "@me"] {
        bob.subscribe(name).await.unwrap();
    }
    let topic = b.topic("/kept/1").unwrap();
    until("both nodes know the channel", || !topic.members().is_empty()).await;
    banned.lock().unwrap().insert("bob".to_owned());
    let close = Close::new(CloseCode::Forbidden, "you were removed");
    topic.remove_person(&Principal::new("bob").unwrap(), close).await.unwrap();
    assert_eq!(next(&mut bob).await, "/kept/1 ended: you were removed");
    bob.renew();
    assert_eq!(next(&mut bob).await, "/kept/2 ended: members only");
    for name in ["/kept/1", "/kept/2"] {
        until("the session has left", || a.topic(name).unwrap().members().is_empty()).await;
    }
    b.cluster().user("bob").send("still here").await.unwrap();
    assert_eq!(next(&mut bob).await, "@user/bob still here");
}

#[tokio::test]
async fn each_channel_has_its_own_presence_also_after_a_new_connection() {
    let (place, banned) = (Place::new("channel-presence"), Banned::default());
    let (_node, addr) = start(&place, &banned).await;
    let (mut ana, bob) = (connect(addr, "ana", false).await, connect(addr, "bob", true).await);
    let sees = async |client: &mut Client, mut wanted: Vec<(&str, usize)>| {
        while !wanted.is_empty() {
            if let Event::Presence { topic, count, .. } =
                within(TIMEOUT, "presence", client.next()).await.unwrap()
            {
                wanted.retain(|&other| other != (topic.as_str(), count));
            }
        }
    };
    ana.subscribe("/plain/1").presence().await.unwrap();
    assert!(next(&mut ana).await.contains("share_presence"));
    for name in ["/kept/1", "/kept/2"] {
        ana.subscribe(name).presence().await.unwrap();
    }
    let second = bob.subscribe("/kept/2").await.unwrap();
    sees(&mut ana, vec![("/kept/1", 1), ("/kept/2", 2)]).await;
    ana.renew();
    second.unsubscribe();
    bob.subscribe("/kept/1").await.unwrap();
    sees(&mut ana, vec![("/kept/1", 2), ("/kept/2", 1)]).await;
}

#[tokio::test]
async fn a_user_who_is_refused_on_return_gets_nothing_of_what_was_missed() {
    for polls in [false, true] {
        let (place, banned) = (Place::new("channel-backlog"), Banned::default());
        let (node, addr) = start(&place, &banned).await;
        let relay = Relay::to(addr.port()).await;
        let mut bob = connect(([127, 0, 0, 1], relay.port).into(), "bob", polls).await;
        bob.subscribe("/kept/1").await.unwrap();
        relay.cut();
        while !matches!(bob.next().await, Some(Event::Interrupted { .. })) {}
        banned.lock().unwrap().insert("bob".to_owned());
        say(&node, "/kept/1", "secret").await;
        relay.switch(addr.port());
        assert_eq!(next(&mut bob).await, "/kept/1 ended: members only");
    }
}

#[tokio::test]
async fn a_removal_counts_although_the_guard_is_still_deciding() {
    let place = Place::new("channel-race");
    let (asked, mut askings) = tokio::sync::mpsc::unbounded_channel();
    let builder =
        site(&place, &Banned::default()).authorize("/kept/{id}", move |access: Access| {
            let (verdict, decided) = tokio::sync::oneshot::channel();
            if !access.is_write() {
                asked.send(verdict).unwrap();
            }
            async { decided.await.unwrap_or(Ok(())) }
        });
    let node = builder.start().await.unwrap();
    let bob = connect(serve(&node), "bob", false).await;
    let remove = async {
        let outdated = askings.recv().await.unwrap();
        let (person, close) =
            (Principal::new("bob").unwrap(), Close::new(CloseCode::Forbidden, "removed"));
        node.topic("/kept/1").unwrap().remove_person(&person, close).await.unwrap();
        outdated.send(Ok(())).unwrap();
        let again = within(TIMEOUT, "the guard is asked again", askings.recv()).await;
        again.unwrap().send(Err(Refusal::new("removed"))).unwrap();
    };
    let (subscribed, ()) = tokio::join!(bob.subscribe("/kept/1").into_future(), remove);
    assert_eq!(subscribed.unwrap_err(), SubscribeError::Refused { reason: "removed".to_owned() });
    assert_eq!(node.topic("/kept/1").unwrap().members(), []);
}

#[tokio::test]
async fn a_history_has_messages_of_any_size() {
    let (place, banned) = (Place::new("channel-large"), Banned::default());
    let (node, addr) = start(&place, &banned).await;
    let texts = [&"y".repeat(1 << 20), "small", &"x".repeat(600_000), "last"];
    say(&node, "/kept/2", texts[0]).await;
    for text in texts {
        say(&node, "/kept/1", text).await;
    }
    let mut ana = connect(addr, "ana", false).await;
    let channel = ana.subscribe("/kept/1").history(50).await.unwrap();
    for text in &texts[1..] {
        assert!(next(&mut ana).await == format!("/kept/1 {text}"), "{} bytes", text.len());
    }
    assert_eq!(channel.history(None, 50).await.unwrap().messages[0].message.len(), 1 << 20);
    ana.subscribe("/kept/2").history(50).await.unwrap();
    assert!(next(&mut ana).await.ends_with(texts[0]));
}

#[tokio::test]
async fn a_stored_push_waits_for_a_guard_that_is_briefly_unable_to_decide() {
    let place = Place::new("channel-hiccup");
    let fails_next = Arc::new(Mutex::new(false));
    let fails = Arc::clone(&fails_next);
    let builder = site(&place, &Banned::default()).authorize("/kept/{id}", move |_| {
        let is_away = std::mem::take(&mut *fails.lock().unwrap());
        std::future::ready(if is_away {
            Err(Refusal::temporary("the database is away"))
        } else {
            Ok(())
        })
    });
    let node = builder.start().await.unwrap();
    let mut ana = connect(serve(&node), "ana", false).await;
    let channel = ana.subscribe("/kept/1").await.unwrap();
    *fails_next.lock().unwrap() = true;
    for text in ["first", "second"] {
        channel.push(text).await.unwrap();
    }
    assert_eq!([next(&mut ana).await, next(&mut ana).await], ["/kept/1 first", "/kept/1 second"]);
}

#[tokio::test]
async fn a_message_to_all_topics_enters_no_stream_and_no_inbox() {
    let place = Place::new("channel-everywhere");
    let (node, _) = start(&place, &Banned::default()).await;
    let _writer = node.cluster().stream("answer").unwrap().start().await.unwrap();
    node.cluster().user("ana").send("personal").await.unwrap();
    say(&node, "/kept/1", "open").await;
    let reached = async |pattern| node.topics(pattern).unwrap().publish("all").await.unwrap().len();
    assert_eq!(
        [reached("*").await, reached("@user/*").await, reached("@stream/*").await],
        [1, 1, 0]
    );
}
