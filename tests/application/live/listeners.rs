//! A reader of the Rust client that is slow or stuck holds up its own channel at most.

use std::{
    io,
    num::NonZeroUsize,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use exosphere::{
    Close, CloseCode, Receipt, SlowConsumers,
    client::{self, ListenError, Listener},
    sim::Cluster,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, copy_bidirectional, duplex},
    time::{sleep, timeout},
};

use super::*;
use crate::support::spawn;

const COUNTED: Event<usize> = Event::new("counted");
const SECOND: Duration = Duration::from_secs(1);

/// How many messages a topic keeps.
const KEPT: usize = 2_000;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Route {
    WebSocket,
    /// Polls reach one node, and posts another.
    Polls,
    /// Each poll reaches another node than the last.
    MovingPolls,
}

const ALL: &[Route] = &[Route::WebSocket, Route::Polls, Route::MovingPolls];
const STEADY: &[Route] = &[Route::WebSocket, Route::Polls];

struct Site<'a> {
    cluster: &'a Cluster,
    client: client::Client,
    polls: Arc<AtomicUsize>,
}

impl Site<'_> {
    async fn listen(&self, topic: &str) -> Listener<usize> {
        self.client.subscribe(topic).await.unwrap().on(COUNTED)
    }

    /// Publishes these numbers, and returns the receipt of the last one.
    async fn count(&self, topic: &str, numbers: Range<usize>) -> Receipt {
        let topic = self.cluster.topic(0, topic).unwrap();
        let mut last = None;
        for number in numbers {
            last = topic.publish(json!(["counted", number]).to_string()).await.ok();
            if number % 50 == 49 {
                sleep(SECOND / 10).await;
            }
        }
        last.unwrap()
    }

    /// Checks that a new channel gets and confirms its events at once.
    async fn assert_others_go_on(&self) {
        let mut other = timeout(SECOND, self.listen("/room/other")).await.unwrap();
        for number in 0..3 {
            let receipt = self.count("/room/other", number..number + 1).await;
            assert_eq!(timeout(SECOND, other.next()).await.unwrap().unwrap().data, number);
            assert!(is_confirmed(&receipt).await);
        }
    }
}

async fn is_confirmed(receipt: &Receipt) -> bool {
    timeout(5 * SECOND, receipt.settled()).await.is_ok()
}

async fn expect(listener: &mut Listener<usize>, numbers: Range<usize>) {
    for number in numbers {
        assert_eq!(timeout(5 * SECOND, listener.next()).await.unwrap().unwrap().data, number);
    }
}

fn run(routes: &[Route], test: impl AsyncFn(Site<'_>)) {
    for &route in routes {
        println!("{route:?}");
        let app = App::new().sign_in(by_query).channel("/room/{id}", Channel::new(anyone));
        let builder = Cluster::builder(1).nodes(2).mount(app).core_limits(|limits| {
            limits.slow_consumers = SlowConsumers::Close;
            limits.log.messages = NonZeroUsize::new(KEPT).unwrap();
        });
        let cluster = builder.start().unwrap();
        let polls = Arc::new(AtomicUsize::new(0));
        let mut client = cluster.connect(0, "/live?user=ana");
        if route != Route::WebSocket {
            client =
                client.long_polling_only().dial_with(balancer(&cluster, route, Arc::clone(&polls)));
        }
        cluster.run(async {
            test(Site { cluster: &cluster, client: client.await.unwrap(), polls }).await;
        });
    }
}

/// Returns a dialer that chooses a node for each request.
fn balancer(
    cluster: &Cluster,
    route: Route,
    polls: Arc<AtomicUsize>,
) -> impl Fn(u16) -> io::Result<DuplexStream> + use<> {
    let entrance = cluster.entrance();
    move |_| {
        let (client, mut near) = duplex(64 << 10);
        let entrance = entrance.clone();
        let polls = Arc::clone(&polls);
        spawn(async move {
            let mut line = Vec::new();
            while !line.ends_with(b"\r\n") {
                line.push(near.read_u8().await?);
            }
            let mut node = 1;
            if line.starts_with(b"GET") {
                let number = polls.fetch_add(1, Relaxed);
                node = if route == Route::MovingPolls { number % 2 } else { 0 };
            }
            let (mut far, served) = duplex(64 << 10);
            entrance.accept(node, served);
            line.extend(b"Connection: close\r\n");
            far.write_all(&line).await?;
            copy_bidirectional(&mut near, &mut far).await
        });
        Ok(client)
    }
}

#[test]
#[ignore = "full tier: slow"]
fn an_unread_listener_holds_up_only_its_channel_and_loses_nothing() {
    run(ALL, async |site| {
        let mut stuck = site.listen("/room/st\u{fc}ck").await;
        let first = site.count("/room/st\u{fc}ck", 0..1).await;
        let last = site.count("/room/st\u{fc}ck", 1..1_500).await;
        site.polls.store(0, Relaxed);
        sleep(90 * SECOND).await;
        assert!(site.polls.load(Relaxed) < 100);

        site.assert_others_go_on().await;
        assert!(!is_confirmed(&first).await);
        expect(&mut stuck, 0..1_500).await;
        assert!(is_confirmed(&last).await);
    });
}

#[test]
fn a_dropped_listener_holds_up_nothing() {
    run(ALL, async |site| {
        let stuck = site.listen("/room/stuck").await;
        let last = site.count("/room/stuck", 0..1_300).await;
        drop(stuck);
        assert!(is_confirmed(&last).await);
    });
}

#[test]
fn a_paused_channel_that_overflows_gets_a_gap_and_keeps_its_connection() {
    run(STEADY, async |mut site| {
        let mut stuck = site.listen("/room/stuck").await;
        site.count("/room/stuck", 0..1_500 + KEPT).await;
        site.assert_others_go_on().await;

        expect(&mut stuck, 0..1_024).await;
        while stuck.next().await != Err(ListenError::Gap) {}
        expect(&mut stuck, 1_500..1_500 + KEPT).await;
        let event = site.client.next().await.unwrap();
        assert!(matches!(event, client::Event::Gap { .. }), "{event:?}");
    });
}

#[test]
fn a_listener_that_is_always_behind_confirms_what_it_has_had() {
    run(STEADY, async |site| {
        let mut slow = site.listen("/room/slow").await;
        let mut receipts = vec![site.count("/room/slow", 0..1).await];
        for number in 1..6 {
            sleep(SECOND).await;
            receipts.push(site.count("/room/slow", number..number + 1).await);
            sleep(SECOND).await;
            expect(&mut slow, number - 1..number).await;
        }
        assert!(is_confirmed(&receipts[4]).await);
        assert!(!is_confirmed(&receipts[5]).await);
    });
}

#[test]
fn the_unread_stream_of_the_client_holds_up_no_listener() {
    run(ALL, async |mut site| {
        site.client.subscribe("/room/raw").await.unwrap();
        let _listener = site.listen("/room/quiet").await;
        while timeout(SECOND, site.client.next()).await.is_ok() {}
        let first = site.count("/room/raw", 0..1).await;
        let last = site.count("/room/raw", 1..1_300).await;

        site.assert_others_go_on().await;
        assert!(!is_confirmed(&first).await);
        for _ in 0..1_300 {
            while !matches!(site.client.next().await.unwrap(), client::Event::Message(_)) {}
        }
        site.client.done();
        assert!(is_confirmed(&last).await);
    });
}

#[test]
fn the_events_of_a_channel_come_before_its_end_also_for_a_paused_or_late_listener() {
    run(STEADY, async |site| {
        let game = site.client.subscribe("/room/game").await.unwrap();
        let mut paused = game.on(COUNTED);
        site.count("/room/game", 0..1_300).await;
        let topic = site.cluster.topic(0, "/room/game").unwrap();
        topic.emit(SAID, "over".to_owned()).await.unwrap();
        let close = Close::new(CloseCode::Forbidden, "the game is over");
        topic.remove_person(&Principal::new("ana").unwrap(), close).await.unwrap();
        sleep(SECOND).await;

        expect(&mut paused, 0..1_300).await;
        assert!(matches!(paused.next().await, Err(ListenError::Refused(_))));
        let mut late = game.on(SAID);
        assert_eq!(late.next().await.unwrap().data, "over");
        assert!(matches!(late.next().await, Err(ListenError::Refused(_))));
    });
}
