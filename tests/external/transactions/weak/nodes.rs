//! Several nodes, of which some lose the database or freeze.

use std::time::Duration;

use exosphere::{
    client::{self, Client, ListenError},
    live::{Allow, Channel, Data, Result, Retry, State},
    postgres::Tx,
};
use futures_util::future::join_all;
use rustix::process::Signal;
use sqlx::PgPool;

use super::{
    Wired,
    cable::Cable,
    honest::{self, LONG_WAIT},
    list,
};
use crate::{
    support::{Chat, TIMEOUT, get, meet, now, post, reserved_addr, until, within},
    transactions::{ADDED, Site, add, next, until_true},
};

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_node_that_alone_lacks_the_database_sends_its_clients_away_in_time() {
    let site = Site::new().await;
    let nodes = [site.wire(4, list()).await, site.wire(4, list()).await];
    meet(nodes.each_ref().map(|node| &node.tower.node)).await;
    let health = async |at: usize| get(nodes[at].tower.http, "/healthz").await;
    let ana =
        Client::builder([format!("ws://{}/live?user=ana", nodes[0].tower.http)]).await.unwrap();
    let list = ana.subscribe("/list/1").await.unwrap();
    let mut added = list.on(ADDED);

    nodes[0].cable.cut();
    let began = now();
    list.call::<serde_json::Value>("add", "tea").await.unwrap();
    assert_eq!(next(&mut added).await, "tea");
    println!("the call was answered after {:?}", began.elapsed());
    assert!(began.elapsed() < LONG_WAIT);
    assert!(health(0).await.body.contains("database"));
    assert_eq!([health(0).await.status, health(1).await.status], [503, 200]);
    honest::names(&nodes[0].tower.node, "cannot use the database").await;
    assert!(honest::warnings(&nodes[1].tower.node).is_empty());
    assert_eq!(nodes[0].tower.node.report().member.relay.unwrap().age_ms, 0);
    // The sign-in may need the database, so the node refuses before that: a missing user would be a 401.
    assert_eq!(get(nodes[0].tower.http, "/live").await.status, 503);
    assert_eq!(post(nodes[0].tower.http, "/list/1", br#"["add","milk"]"#).await.status, 503);

    nodes[1].cable.cut();
    honest::names(&nodes[1].tower.node, "cannot use the database").await;
    assert_eq!([health(0).await.status, health(1).await.status], [200, 200]);
    let relays = nodes.each_ref().map(|node| node.tower.node.report().member.relay.unwrap());
    assert!(relays.iter().all(|relay| relay.error.is_some()), "{relays:?}");

    for node in &nodes {
        node.cable.mend();
    }
    list.call::<serde_json::Value>("add", "milk").await.unwrap();
    for node in &nodes {
        honest::calms_down(&node.tower.node).await;
    }
    assert_eq!([health(0).await.status, health(1).await.status], [200, 200]);
    assert_eq!(site.items().await, ["tea", "milk"]);
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_node_that_alone_has_a_slow_way_to_the_database_is_named_and_not_ready() {
    let site = Site::new().await;
    let nodes = [site.wire(4, list()).await, site.wire(4, list()).await];
    meet(nodes.each_ref().map(|node| &node.tower.node)).await;
    let health = async |at: usize| get(nodes[at].tower.http, "/healthz").await.status;

    for (slow, statuses) in [(0, [503, 200]), (1, [200, 200])] {
        nodes[slow].cable.delay(Duration::from_millis(200));
        honest::names(&nodes[slow].tower.node, "the way to the database is slow").await;
        assert_eq!([health(0).await, health(1).await], statuses);
    }

    for node in &nodes {
        node.cable.delay(Duration::ZERO);
        honest::calms_down(&node.tower.node).await;
    }
}

/// Starts two nodes, and a client on the first, whose way to the database then takes `delay` in each direction.
///
/// `chat` makes as many round trips as its data says, and `add_slowly` does that before it adds an item.
async fn with_one_distant(site: &Site, delay: Duration) -> ([Wired; 2], Client, client::Channel) {
    async fn chat(tx: &mut Tx, round_trips: u32) -> Result {
        for _ in 0..round_trips {
            sqlx::raw_sql("SELECT 1").execute(&mut **tx).await?;
        }
        Ok(())
    }
    let list = || {
        let query = async |mut tx: Tx, Data(round_trips)| chat(&mut tx, round_trips).await;
        list().query("chat", query).on("add_slowly", async |mut tx: Tx, Data(round_trips)| {
            chat(&mut tx, round_trips).await?;
            add(tx, Data("tea".to_owned())).await
        })
    };
    let nodes = [site.wire(8, list()).await, site.wire(8, list()).await];
    meet(nodes.each_ref().map(|node| &node.tower.node)).await;
    let ana =
        Client::builder([format!("ws://{}/live?user=ana", nodes[0].tower.http)]).await.unwrap();
    let list = ana.subscribe("/list/1").await.unwrap();
    nodes[0].cable.delay(delay);
    (nodes, ana, list)
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_call_that_a_distant_node_has_begun_follows_its_client() {
    let site = Site::new().await;
    let (nodes, _ana, list) = with_one_distant(&site, Duration::from_millis(500)).await;

    // On the first node, it would take longer than a handler may.
    list.call::<serde_json::Value>("add_slowly", 100).await.unwrap();

    assert_eq!(site.items().await, ["tea"]);
    // To close the connection instead would hold the topic for one more round trip.
    let mut connections = nodes[0].cable.take_requests().into_iter().map(|sent| sent.concat());
    let first_run = connections.find(|sent| sent.contains("_begin_run")).unwrap();
    assert!(first_run.contains("ROLLBACK"), "{first_run}");
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn another_node_runs_the_calls_that_a_client_has_left_on_a_node_without_its_database() {
    let with_fault = async |fault: fn(&Cable)| {
        let site = Site::new().await;
        let (nodes, ana, list) = with_one_distant(&site, Duration::ZERO).await;
        let session = ana.session();
        let open_calls = || {
            nodes[1]
                .tower
                .node
                .look(|core| core.replica().inbox(session).map_or(0, |inbox| inbox.open().count()))
        };
        fault(&nodes[0].cable);
        let leaving = async {
            until("the cluster has both calls", || open_calls() == 2).await;
            ana.close().await;
        };

        let _ = tokio::join!(
            list.call::<()>("add_slowly", 100),
            list.call::<()>("add", "milk"),
            leaving
        );

        until_true(&site.server, "count(*) = 2 FROM items").await;
        assert_eq!(site.items().await, ["tea", "milk"]);
    };
    tokio::join!(
        with_fault(Cable::cut),
        with_fault(|cable| cable.delay(Duration::from_millis(500)))
    );
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_distant_node_leaves_the_relay_to_a_near_one() {
    let site = Site::new().await;
    let nodes = [site.wire(4, list()).await, site.wire(4, list()).await];
    meet(nodes.each_ref().map(|node| &node.tower.node)).await;
    let relays =
        |at: usize| nodes[at].tower.node.report().member.relay.is_some_and(|it| it.is_active);
    until("one node is the relay", || relays(0) != relays(1)).await;
    let first = usize::from(relays(1));

    for (slow, near) in [(first, 1 - first), (1 - first, first)] {
        nodes[near].cable.delay(Duration::ZERO);
        nodes[slow].cable.delay(Duration::from_millis(200));
        until("the near node is the relay", || relays(near) && !relays(slow)).await;
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_node_says_why_the_queries_of_one_user_pile_up() {
    let with_delay = async |millis, cause| {
        let site = Site::new().await;
        let (nodes, _ana, list) = with_one_distant(&site, Duration::from_millis(millis)).await;
        // Each takes about a second.
        let round_trips = 500 / millis;
        let flood = join_all((0..25).map(|_| list.query::<()>("chat", round_trips)));
        tokio::select! {
            answers = flood => panic!("no warning has {cause:?}: {answers:?}"),
            () = honest::names(&nodes[0].tower.node, cause) => {}
        }
    };
    tokio::join!(
        with_delay(5, "queries wait for their turn"),
        with_delay(100, "the way to the database is slow")
    );
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_node_whose_work_piles_up_on_its_way_to_the_database_yields_only_to_a_near_one() {
    let with_peer_at = async |peer_millis, status| {
        let site = Site::new().await;
        let (nodes, _ana, list) = with_one_distant(&site, Duration::from_millis(100)).await;
        nodes[1].cable.delay(Duration::from_millis(peer_millis));
        let health = async |at: usize| get(nodes[at].tower.http, "/healthz").await.status;

        // One user's queries run one at a time here, and each takes over a second.
        let answers = join_all((0..9).map(|_| list.query::<()>("chat", 5))).await;

        assert!(answers.iter().all(std::result::Result::is_ok), "{answers:?}");
        assert_eq!([health(0).await, health(1).await], [status, 200]);
        honest::names(&nodes[0].tower.node, "the way to the database is slow").await;
        nodes[0].cable.delay(Duration::ZERO);
        honest::calms_down(&nodes[0].tower.node).await;
        assert_eq!(health(0).await, 200);
    };
    tokio::join!(with_peer_at(0, 503), with_peer_at(100, 200));
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_distant_node_ends_its_queries_so_that_clients_ask_another() {
    let site = Site::new().await;
    let (nodes, ana, _) = with_one_distant(&site, Duration::from_millis(500)).await;
    let session = ana.session();
    let target = format!(
        "/live?user=ana&X-Exosphere-Query=1&X-Exosphere-Channel=/list/1&X-Atmosphere-tracking-id={session}"
    );

    let posted = post(nodes[0].tower.http, &target, br#"["chat",100]"#).await;

    assert!(posted.body.contains(r#""error":"unavailable""#), "{}", posted.body);
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_distant_node_finishes_a_call_that_no_other_node_would_run() {
    let site = Site::new().await;
    let (nodes, ..) = with_one_distant(&site, Duration::from_millis(200)).await;

    let posted = post(nodes[0].tower.http, "/list/1?user=ana", br#"["add_slowly",20]"#).await;

    assert_eq!([posted.status, get(nodes[0].tower.http, "/healthz").await.status], [200, 503]);
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_node_whose_connections_can_only_read_says_so() {
    let site = Site::new().await;
    let node = site.wire(4, list().query("count", async |_: Tx| Ok(0))).await;

    site.run(
        "ALTER ROLE CURRENT_USER SET default_transaction_read_only = on; \
         SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'node'",
    )
    .await;

    // Reads still work, and must not hide that.
    let reading = async {
        loop {
            let _ = post(node.tower.http, "/list/1?user=ana", br#"["count"]"#).await;
        }
    };
    tokio::select! {
        _ = honest::names(&node.tower.node, "can only read") => {}
        () = reading => {}
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_guard_on_a_silent_connection_holds_up_no_call_in_time() {
    async fn member(State(pool): State<PgPool>) -> Result<Allow> {
        sqlx::query("SELECT 1").execute(&pool).await.map_err(Retry::because)?;
        Ok(Allow::write())
    }
    let with_fault = async |fault: fn(&Cable)| {
        let site = Site::new().await;
        let list = || Channel::new(member).on("add", add);
        let nodes = [site.wire(4, list()).await, site.wire(4, list()).await];
        meet(nodes.each_ref().map(|node| &node.tower.node)).await;
        let url = format!("ws://{}/live?user=ana", nodes[0].tower.http);
        let ana = Client::builder([url]).await.unwrap();
        let list = ana.subscribe("/list/1").await.unwrap();
        tokio::time::sleep(Duration::from_secs(11)).await; // The node forgets the guard's answer.

        fault(&nodes[0].cable);
        let began = now();
        list.call::<serde_json::Value>("add", "tea").await.unwrap();
        assert!(began.elapsed() < LONG_WAIT, "{:?}", began.elapsed());
    };
    tokio::join!(with_fault(Cable::silence), with_fault(Cable::cut));
}

/// Starts a process of `site.rs`.
async fn start(site: &Site, url: &str) -> Chat {
    let (http, secret) = (reserved_addr().to_string(), site.place.secret());
    let arguments = [&http, site.place.cluster(), secret.to_str().unwrap(), url];
    Chat::start_program(env!("CARGO_BIN_EXE_tx-site"), &site.place, &arguments).await
}

/// Waits until a process says whether it is the relay, and how many members it sees.
async fn until_status(node: &Chat, is_relay: bool, members: usize) {
    let has_status = async {
        while get(node.http(), "/status").await.body != format!("[{is_relay},{members}]") {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    within(TIMEOUT, "the node has its status", has_status).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn readers_get_a_gap_for_what_only_a_lost_relay_has_published() {
    let site = Site::new().await;
    let cable = Cable::to(site.server.port).await;
    let mut lone = start(&site, &site.server.url()).await;
    until_status(&lone, true, 1).await;
    let other = start(&site, &cable.url()).await;
    until_status(&other, false, 2).await;
    let client = Client::builder([format!("ws://{}/live", other.http())]).await.unwrap();
    let mut feed = client.subscribe("/feed").await.unwrap().on(ADDED);
    let emit = |text| format!(r#"SELECT exosphere.emit('/feed', 'added', '"{text}"')"#);
    site.run(&emit("shared")).await;
    assert_eq!(next(&mut feed).await, "shared");

    lone.signal(Signal::USR1);
    cable.cut();
    until_status(&lone, true, 1).await;
    site.run(&emit("lost")).await;
    until_true(&site.server, "NOT EXISTS (SELECT FROM exosphere.outbox)").await;
    lone.kill().await;
    site.run(&emit("later")).await;
    cable.mend();

    let heard = within(TIMEOUT, "the reader learns of its loss", feed.next()).await;
    assert!(matches!(heard, Err(ListenError::Gap)), "{heard:?}");
    assert_eq!(next(&mut feed).await, "later");
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_node_that_freezes_in_a_large_result_frees_its_topic() {
    let site = Site::new().await;
    // Only TCP has a timeout for a peer that does not read.
    for url in [site.server.url(), site.server.socket_url()] {
        let frozen = start(&site, &url).await;
        let http = frozen.http();
        let reading =
            crate::support::spawn(async move { post(http, "/list/1", br#"["read"]"#).await });
        let waits_in =
            |event| format!("EXISTS (SELECT FROM pg_stat_activity WHERE wait_event = '{event}')");
        until_true(&site.server, &waits_in("PgSleep")).await;
        frozen.signal(Signal::STOP);
        until_true(&site.server, &waits_in("ClientWrite")).await;

        let other = site.start(list()).await;
        until("the node is ready", || other.node.report().member.relay.is_some()).await;
        assert_eq!(post(other.http, "/list/1?user=ana", br#"["add","tea"]"#).await.status, 200);
        reading.abort();
        other.node.shutdown().await;
    }
}
