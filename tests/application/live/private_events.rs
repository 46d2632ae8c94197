//! Private events neither displace nor hide what a channel keeps for everybody.

use std::time::Duration;

use exosphere::{History, StartAt, SubscriptionEvent, client::Client, live::*, sim::Cluster};
use tokio::time::{sleep, timeout};

const PRICE: Event<usize> = Event::new("price");
const RECEIPT: Event<String> = Event::new("receipt");

/// Long enough for the nodes to drop what they need not keep.
const TRIMMED: Duration = Duration::from_secs(15);

async fn receipts(caller: Caller, Data((count, bytes)): Data<(usize, usize)>) -> Result {
    for _ in 0..count {
        caller.emit(RECEIPT, "x".repeat(bytes)).await?;
    }
    Ok(())
}

async fn tell_others(caller: Caller, Data(price): Data<usize>) -> Result {
    Ok(caller.emit_to_others(PRICE, price).await?)
}

fn start() -> Cluster {
    let channel = || {
        Channel::new(async || Ok(Allow::write())).on("receipts", receipts).on("tell", tell_others)
    };
    let history = History { messages: 3, bytes: 10_000, ..History::default() };
    let app = App::new()
        .channel("/value", channel().last_value())
        .channel("/history", channel().history(history));
    let builder = Cluster::builder(1).nodes(2).stores(true).time_limit(100 * TRIMMED).mount(app);
    builder.core_limits(|limits| limits.log.messages = 60.try_into().unwrap()).start().unwrap()
}

async fn connect(cluster: &Cluster, node: usize) -> Client {
    cluster.connect(node, "/live").await.unwrap()
}

/// Returns the prices with which a subscription begins. Panics at a gap.
async fn first_prices(client: &Client, topic: &str) -> Vec<usize> {
    let history = if topic == "/history" { 3 } else { 0 };
    let channel = client.subscribe(topic).history(history).await.unwrap();
    let mut listener = channel.on(PRICE);
    let mut prices = Vec::new();
    while let Ok(heard) = timeout(Duration::from_secs(1), listener.next()).await {
        prices.push(heard.unwrap().data);
    }
    channel.unsubscribe();
    prices
}

/// Emits four prices, each followed by receipts. Then checks latecomers, a node that joins, and a restart of all.
fn check_latecomers(topic: &str, count: usize, bytes: usize, expected: &[usize]) {
    let cluster = start();
    let check = async |when: &str| {
        for node in 0..2 {
            let prices = first_prices(&connect(&cluster, node).await, topic).await;
            assert_eq!(prices, expected, "{count} receipts, node {node}, {when}");
            let mut oldest = cluster.topic(node, topic).unwrap().subscribe(StartAt::Oldest);
            let first = timeout(TRIMMED, oldest.next()).await.unwrap();
            assert!(matches!(first, Some(SubscriptionEvent::Message { .. })), "{first:?}");
        }
    };
    cluster.run(async {
        let ana = connect(&cluster, 0).await;
        let channel = ana.subscribe(topic).await.unwrap();
        for price in 0..4 {
            cluster.topic(0, topic).unwrap().emit(PRICE, price).await.unwrap();
            channel.call::<()>("receipts", (count, bytes)).await.unwrap();
        }
        check("at once").await;
        sleep(TRIMMED).await;
        check("after trimming").await;
        let kept = cluster.accounting().stored.pending;
        // Each node also keeps an answer for each of the two latecomers that have just gone.
        assert!(kept <= 2 * (4 + 2), "the nodes keep {kept} messages");
        cluster.restart(1);
        sleep(TRIMMED).await;
        check("after a node has joined").await;
        cluster.crash(1);
        cluster.restart(0);
        cluster.restart(1);
        sleep(TRIMMED).await;
        check("after a restart from disk").await;
        sleep(12 * TRIMMED).await;
        check("much later").await;
    });
}

#[test]
#[ignore = "full tier: slow"]
fn a_last_value_outlasts_private_events_and_their_overflow() {
    for count in [4, 90] {
        check_latecomers("/value", count, 1, &[3]);
    }
}

#[test]
#[ignore = "full tier: slow"]
fn a_history_outlasts_many_and_large_private_events() {
    for (count, bytes) in [(4, 1), (1, 20_000), (90, 1)] {
        check_latecomers("/history", count, bytes, &[1, 2, 3]);
    }
}

#[test]
fn the_recipient_of_private_events_gets_the_whole_history_again() {
    for (count, bytes) in [(10, 1), (6, 200_000)] {
        let cluster = start();
        cluster.run(async {
            let ana = connect(&cluster, 0).await;
            let channel = ana.subscribe("/history").await.unwrap();
            for price in 0..3 {
                cluster.topic(0, "/history").unwrap().emit(PRICE, price).await.unwrap();
            }
            channel.call::<()>("receipts", (count, bytes)).await.unwrap();
            channel.unsubscribe();
            assert_eq!(first_prices(&ana, "/history").await, [0, 1, 2]);
        });
    }
}

#[test]
fn a_value_for_all_others_does_not_hide_the_senders_value() {
    let cluster = start();
    cluster.run(async {
        let ana = connect(&cluster, 0).await;
        let channel = ana.subscribe("/value").await.unwrap();
        cluster.topic(0, "/value").unwrap().emit(PRICE, 1).await.unwrap();
        channel.call::<()>("tell", 2).await.unwrap();
        channel.unsubscribe();
        sleep(TRIMMED).await;
        assert_eq!(first_prices(&ana, "/value").await, [1]);
        assert_eq!(first_prices(&connect(&cluster, 1).await, "/value").await, [2]);
    });
}

#[test]
fn a_recipient_gets_a_gap_for_private_events_that_overflow() {
    let cluster = start();
    cluster.run(async {
        cluster.topic(0, "/value").unwrap().emit(PRICE, 1).await.unwrap();
        let ana = connect(&cluster, 0).await;
        let channel = ana.subscribe("/value").await.unwrap();
        let mut heard = channel.on(RECEIPT);
        channel.call::<()>("receipts", (90, 1)).await.unwrap();
        while heard.next().await.is_ok() {}
    });
}

#[test]
fn private_events_do_not_wait_for_a_slow_reader_of_the_others() {
    let cluster = start();
    cluster.run(async {
        let topic = cluster.topic(0, "/history").unwrap();
        let mut slow = topic.subscribe(StartAt::Now);
        let ana = connect(&cluster, 0).await;
        let channel = ana.subscribe("/history").await.unwrap();
        for price in 0..6 {
            topic.emit(PRICE, price).await.unwrap();
            channel.call::<()>("receipts", (20, 1)).await.unwrap();
            sleep(TRIMMED).await;
        }
        for _ in 0..6 {
            let next = slow.next().await;
            assert!(matches!(next, Some(SubscriptionEvent::Message { .. })), "{next:?}");
        }
    });
}

#[test]
fn a_second_channel_of_one_client_gets_the_last_value() {
    let cluster = start();
    cluster.run(async {
        let ana = connect(&cluster, 0).await;
        let first = ana.subscribe("/value").await.unwrap();
        let mut prices = first.on(PRICE);
        cluster.topic(0, "/value").unwrap().emit(PRICE, 7).await.unwrap();
        first.call::<()>("receipts", (5, 1)).await.unwrap();
        assert_eq!(prices.next().await.unwrap().data, 7);

        assert_eq!(first_prices(&ana, "/value").await, [7]);
        assert!(timeout(TRIMMED, prices.next()).await.is_err());
    });
}

#[test]
fn a_second_channel_of_one_client_gets_its_own_history() {
    let cluster = start();
    cluster.run(async {
        let emit = async |node, price| {
            cluster.topic(node, "/history").unwrap().emit(PRICE, price).await.unwrap();
            sleep(Duration::from_secs(1)).await;
        };
        emit(0, 1).await;
        let ana = connect(&cluster, 0).await;
        let mut first = ana.subscribe("/history").await.unwrap().on(PRICE);
        emit(1, 2).await;
        let mut second = ana.subscribe("/history").history(3).await.unwrap().on(PRICE);
        emit(0, 3).await;

        for (listener, expected) in [(&mut second, 1..=3), (&mut first, 2..=3)] {
            for price in expected {
                assert_eq!(listener.next().await.unwrap().data, price);
            }
            assert!(timeout(TRIMMED, listener.next()).await.is_err());
        }
        emit(1, 4).await;
        assert_eq!(first_prices(&ana, "/history").await, [2, 3, 4]);
    });
}

#[test]
fn the_notices_of_a_shared_state_displace_nothing_and_do_not_pile_up() {
    let channel = || Channel::new(anyone).load(async || Ok(Versioned::new(1, 0)));
    let app = App::new()
        .channel("/value", channel().last_value())
        .channel("/history", channel().history(History { messages: 3, ..History::default() }));
    let cluster = Cluster::builder(1).nodes(1).mount(app).start().unwrap();
    cluster.run(async {
        for name in ["/value", "/history"] {
            let topic = cluster.topic(0, name).unwrap();
            topic.emit(PRICE, 7).await.unwrap();
            for _ in 0..10 {
                topic.invalidate().await.unwrap();
                topic.publish_version(1).await.unwrap();
            }
            sleep(TRIMMED).await;
            assert_eq!(topic.accounting().stored.pending, 3, "{name}");
            assert_eq!(first_prices(&connect(&cluster, 0).await, name).await, [7], "{name}");
        }
    });
}
