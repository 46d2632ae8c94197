//! Rate limits, and what gives way when one client takes what all need.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use exosphere::{Builder, Close, History, Limits, Message, Node, Rate, Rates, Session};
use tokio::{io::AsyncWriteExt, net::TcpStream};

use crate::{
    application::access::sign_in,
    support::{
        Client, Place, RawSocket, Stream, frame, now, post, publish, serve, spawn, until, within,
    },
};

fn rooms(place: &Place, rates: Rates) -> Builder {
    place.node().authenticate(sign_in).route("/room/{name}", publish).rate_limit("/room/*", rates)
}

fn count(node: &Node, action: &str, cause: &str) -> u64 {
    let counts = node.report().refusals.into_iter();
    counts.filter(|it| it.action == action && it.cause == cause).map(|it| it.total).sum()
}

#[tokio::test]
async fn a_client_beyond_its_rate_is_slowed_and_loses_nothing() {
    let place = Place::new("slowed");
    let rates = Rates::default().messages(Rate::new(5, Duration::from_millis(100)));
    let node = rooms(&place, rates).start().await.unwrap();
    let mut client = Client::bare(serve(&node), "/room/a").await;
    let began = now();
    for number in 0..30 {
        client.send(number.to_string()).await;
    }
    for number in 0..30 {
        assert_eq!(client.text().await, number.to_string());
    }
    assert!(now() - began >= Duration::from_millis(480), "25 messages wait for 20 ms each");
    assert!(count(&node, "slowed", "message_rate") > 0);
}

#[tokio::test]
async fn requests_beyond_a_rate_are_told_when_to_come_back_and_other_users_go_on() {
    let twice = Rate::new(2, Duration::from_hours(2));
    let limits = [
        ("message_rate", Rates::default().messages(twice)),
        ("byte_rate", Rates::default().bytes(twice)),
        ("topic_rate", Rates::default().topics(twice)),
        ("session_rate", Rates::default().sessions(twice)),
    ];
    for (cause, rates) in limits {
        let place = Place::new("too-many");
        let node =
            rooms(&place, rates).history("/room/*", History::default()).start().await.unwrap();
        let http = serve(&node);
        let ask = async |user: &str, room: u32| {
            let target = format!("/room/{room}?user={user}");
            let wait = |wait: Option<&str>| wait.map(|it| it.parse::<u32>().unwrap().div_ceil(100));
            if cause == "session_rate" {
                let answer =
                    Stream::open(http, &format!("{target}&X-Atmosphere-Transport=streaming"), &[])
                        .await;
                return (answer.status, wait(answer.header("retry-after")));
            }
            let answer = post(http, &target, b"x").await;
            (answer.status, wait(answer.header("retry-after")))
        };
        let answers =
            [ask("eve", 1).await, ask("eve", 2).await, ask("eve", 3).await, ask("ana", 3).await];
        assert_eq!(answers, [(200, None), (200, None), (429, Some(36)), (200, None)], "{cause}");
        assert_eq!(count(&node, "refused", cause), 1, "{cause}");
    }
}

#[tokio::test]
async fn a_stalled_websocket_message_gives_way_to_one_that_arrives() {
    let place = Place::new("partial");
    let mut limits = Limits::default();
    limits.partial_bytes = 1 << 20;
    let node = rooms(&place, Rates::default()).limits(limits).start().await.unwrap();
    let http = serve(&node);
    let half = &frame(0x82, &vec![0; 1 << 20])[..700 << 10];
    let mut stalled =
        [RawSocket::connect(http, "/room/a").await, RawSocket::connect(http, "/room/a").await];
    for socket in &mut stalled {
        socket.send(half).await;
    }
    let [first, second] = &mut stalled;
    let code = tokio::select! { code = first.closed() => code, code = second.closed() => code };
    assert_eq!(code, 1013);
    let mut other = Client::bare(http, "/room/b").await;
    other.send("goes on").await;
    assert_eq!(other.text().await, "goes on");
}

/// Begins large posts, and never sends their last byte.
async fn stall(http: SocketAddr, uploads: usize) -> Vec<TcpStream> {
    let mut post =
        format!("POST /room/x HTTP/1.1\r\nHost: {http}\r\nContent-Length: 1048576\r\n\r\n");
    post += &"x".repeat((1 << 20) - 1);
    let mut stalled = Vec::new();
    for _ in 0..uploads {
        let mut stream = TcpStream::connect(http).await.unwrap();
        let _ = stream.write_all(post.as_bytes()).await; // The node may have refused it already.
        stalled.push(stream);
    }
    stalled
}

/// Sends this many bytes, and never reads. They lie unread in many rooms, of 2 MiB each.
async fn flood(http: SocketAddr, bytes: usize) -> Vec<Client> {
    let mut sockets = Vec::new();
    for room in 0..bytes / (2 << 20) {
        let mut socket = Client::bare(http, &format!("/room/flood-{room}?user=mallory")).await;
        for _ in 0..32 {
            socket.try_send(&"x".repeat(64 << 10)).await;
        }
        sockets.push(socket);
    }
    sockets
}

/// Three clients take all that they can, while ordinary users open rooms and post. One of those is away, and must
/// find every message when it is back.
async fn abuse(limits: Limits, topics: usize, uploads: usize) {
    let place = Place::new("abuse");
    let opened = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&opened);
    let open = move |session: Session, name: Message| {
        let counter = Arc::clone(&counter);
        async move {
            session.publish(&format!("/room/{}", name.as_text().unwrap()), "mine").await?;
            counter.fetch_add(1, Ordering::SeqCst);
            Ok::<_, Close>(())
        }
    };
    let builder =
        rooms(&place, Rates::UNLIMITED).route("/open", open).rate_limit("/open", Rates::UNLIMITED);
    let node = builder
        .limits(limits.clone())
        .history("/room/*", History::default())
        .start()
        .await
        .unwrap();
    let http = serve(&node);
    let away = Client::new(http, "/room/quiet").await;
    let id = away.id.clone();
    away.cut();

    let mut opener = Client::bare(http, "/open?user=eve").await;
    let opening = spawn(async move {
        for number in 0..topics {
            opener.send(format!("eve-{number}")).await;
        }
        opener
    });
    let flood = spawn(flood(http, 2 * limits.logs_bytes));
    let stalling = spawn(stall(http, uploads));

    let mut posts = 0;
    let is_over =
        || opened.load(Ordering::SeqCst) == topics && flood.is_finished() && stalling.is_finished();
    let ordinary = async {
        while posts < 20 || !is_over() {
            let mut user = Client::bare(http, &format!("/room/ana-{posts}?user=ana")).await;
            user.send("hello").await;
            assert_eq!(user.text().await, "hello");
            user.close().await;
            assert_eq!(
                post(http, "/room/quiet?user=ana", posts.to_string().as_bytes()).await.status,
                200
            );
            posts += 1;
            assert!(node.report().usage.topics <= limits.topics);
            until("the next sweep keeps the limit of memory", || {
                node.report().usage.log_bytes <= limits.logs_bytes
            })
            .await;
            tokio::time::sleep(Duration::from_millis(100)).await; // The pace of a user.
        }
    };
    within(Duration::from_secs(600), "the abuse ends", ordinary).await;
    let mut back = Client::resume(http, "/room/quiet", &id).await;
    for number in 0..posts {
        assert_eq!(back.text().await, number.to_string());
    }
    until("uploads have given way", || count(&node, "refused", "memory") > 0).await;
    drop(opening);
}

#[tokio::test(flavor = "multi_thread")]
async fn ordinary_users_go_on_while_others_take_all_topics_and_memory() {
    let mut limits = Limits::default();
    (limits.topics, limits.logs_bytes, limits.posted_bytes) = (500, 16 << 20, 4 << 20);
    abuse(limits, 2_000, 20).await;
}

#[tokio::test]
async fn anonymous_clients_behind_one_connection_have_a_share_for_each_key() {
    let place = Place::new("visitors");
    let builder = rooms(&place, Rates::default().messages(Rate::per_minute(1)));
    let builder = builder.anonymous_key(|request| request.uri.query().map(str::to_owned));
    let node = builder.start().await.unwrap();
    let mut proxy = TcpStream::connect(serve(&node)).await.unwrap();
    for (visitor, last) in [("a", "keep-alive"), ("b", "keep-alive"), ("a", "close")] {
        let head =
            format!("POST /room/a?{visitor} HTTP/1.1\r\nHost: localhost\r\nConnection: {last}");
        proxy.write_all(format!("{head}\r\nContent-Length: 1\r\n\r\nx").as_bytes()).await.unwrap();
    }
    let mut answers = String::new();
    tokio::io::AsyncReadExt::read_to_string(&mut proxy, &mut answers).await.unwrap();
    let statuses: Vec<_> = answers.split("HTTP/1.1 ").skip(1).map(|answer| &answer[..3]).collect();
    assert_eq!(statuses, ["200", "200", "429"]);
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "full tier: a large load"]
    async fn ordinary_users_go_on_under_the_default_limits_while_others_open_200_000_topics() {
        abuse(Limits::default(), 200_000, 500).await;
    }
}
