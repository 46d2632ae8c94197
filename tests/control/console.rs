//! The console of Tower Control, in Chromium, on a live cluster with many clients.
//!
//! The tests need Node, Chromium and npm packages, which `bash tests/all.sh` installs.

use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use crate::control::licenses::{full_cluster, grant, licensed, token};
use crate::control::{mounted, users};
use crate::support::{self, Chat, Mark, Place, Tower, publish, shout, signed};
use exosphere::Builder;

/// Goal: operators can make all changes to nodes and messages on the console's pages, and clients of
/// other nodes see the effect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: other software"]
async fn an_operator_changes_nodes_and_messages_in_a_browser() {
    let chromium = support::chromium();
    let place = Place::new("steering");
    let reloads = Arc::new(AtomicUsize::new(0));
    let plan = |builder: Builder| {
        let reloads = Arc::clone(&reloads);
        let known = |filter: &str| match filter {
            "debug" => Ok(()),
            _ => Err("no such filter".to_owned()),
        };
        let builder = builder.route("/chat/{room}", publish).handler("shout", shout);
        let builder = builder.filter("ask", "/chat/*", signed("?"));
        let builder = builder.filter("exclaim", "/chat/*", signed("!"));
        builder.on_log_filter("info", known).on_reload(move || {
            reloads.fetch_add(1, Ordering::Relaxed);
            Ok(())
        })
    };
    let [a, b, c] = Tower::three(&place, plan).await;
    // The console also works under a path prefix of another server.
    let (own, token) = (mounted::serve(&a.node).await, support::encoded(mounted::ADMIN));
    let control = format!("http://{own}/ops/tower?token={token}");
    let urls = [&b, &c].map(|tower| format!("http://{}", tower.http));
    let leaving = c.node.id().to_string();
    let args = [
        "pages/console/operator-actions.mjs",
        &urls[0],
        &urls[1],
        &control,
        &leaving,
        "--chromium",
        &chromium,
    ];
    let output = support::node_js(&args).output().await.unwrap();
    let [said, why] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    println!("{said}");
    assert!(output.status.success(), "{said}{why}");
    assert_eq!(reloads.load(Ordering::Relaxed), 3);
    for node in [&a.node, &b.node] {
        let limits = node.limits();
        assert_eq!((limits.topic_messages, limits.heartbeat), (50, Duration::from_secs(7)));
        assert_eq!(node.report().log_filter.as_deref(), Some("debug"));
        assert_eq!(node.statistics(), None);
    }
}

/// Returns the link to a node's console for `readers` or `admins`.
fn link(tower: &Tower, who: &str) -> String {
    format!("http://{}/?token={}", tower.control, support::encoded(&format!("the token of {who}")))
}

/// Runs a script of `pages/console`, which must succeed.
async fn drive(script: &str, args: &[&str], chromium: &str) {
    let script = format!("pages/console/{script}");
    let args = [&[&*script], args, &["--chromium", chromium]].concat();
    let output = support::node_js(&args).output().await.unwrap();
    let [said, why] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    println!("{said}");
    assert!(output.status.success(), "{said}{why}");
}

mod long {
    use super::*;

    /// Goal: every page works in both themes, on a wide screen and on a phone. Messages from clients are shown as
    /// text only. A killed node is shown as gone within 3 s.
    ///
    /// `CLIENTS` sets the number of clients.
    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn an_operator_sees_and_steers_a_live_cluster_in_a_browser_in_time() {
        let chromium = support::chromium();
        let place = Place::new("console");
        let (mut chats, mut controls) = (Vec::new(), Vec::new());
        for _ in 0..3 {
            let mut chat = Chat::join_with(&place, &["--control", "127.0.0.1:0"]).await;
            controls.push(chat.control().await);
            chats.push(chat);
        }
        for chat in &chats {
            chat.sees(3, Mark::default()).await;
        }
        let clients = std::env::var("CLIENTS").unwrap_or_else(|_| "60".to_owned());
        let shots =
            Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap().join("screenshots/console");
        let [a, b, c] = &chats[..] else { unreachable!("three were started") };
        let (urls, pids) =
            ([a.url(""), b.url(""), c.url("")], [b.pid(), c.pid()].map(|it| it.to_string()));
        let args = [&*urls[0], &urls[1], &urls[2], &controls[0], &controls[2], &pids[0], &pids[1]];
        let more = [shots.to_str().unwrap(), "--clients", &clients, "--chromium", &chromium];
        let output =
            support::node_js(&[&["pages/console/live-cluster.mjs"], &args[..], &more].concat())
                .output()
                .await;
        let output = output.unwrap();
        let [said, why] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        println!("{said}");
        assert!(output.status.success(), "{said}{why}");
    }

    /// Method: give every view something to show, and watch what the console reads in the answers.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "full tier: other software"]
    async fn no_view_reads_a_field_that_the_api_does_not_send() {
        let chromium = support::chromium();
        let place = Place::new("fields");
        let [a, b, _standby] = full_cluster(|| users::site(&place)).await;
        a.node.install_license(token(&grant(2, 100, 400))).unwrap();
        users::device(&a, "bob", &["@me", "/board/1"]).await;
        users::device(&b, "bob", &["/board/1", "/board/secret"]).await;
        a.node.cluster().user("bob").send("hello").await.unwrap();
        b.node.remove_filter("ask").unwrap();
        let topic = a.node.topic("/board/1").unwrap();
        topic.publish("moved").await.unwrap();
        topic.publish_every("digest", Duration::from_secs(3_600), "news").await.unwrap();
        let _reader = topic.subscribe_exclusive("mailer", exosphere::StartAt::Now);
        let mut writer = a.node.cluster().stream("answer").unwrap().start().await.unwrap();
        writer.append("The exosphere").await.unwrap();
        users::shows(&a, "users/bob", "/refusals/0/reason", "members only").await;
        let control = link(&a, "admins");
        drive("known-fields.mjs", &[&control, "/board/1", "bob", "answer"], &chromium).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "full tier: other software"]
    async fn the_console_shows_the_state_of_a_licence_and_installs_another() {
        let chromium = support::chromium();
        let places = ["licence-full", "licence-grace", "licence-expired"].map(Place::new);
        let ([full, _second, _standby], grace, expired) = tokio::join!(
            full_cluster(|| places[0].node()),
            Tower::start(licensed(places[1].node(), &grant(3, -370, -5))),
            Tower::start(licensed(places[2].node(), &grant(3, -400, -35))),
        );
        let shots = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("screenshots/console");
        let args = [
            &*link(&full, "admins"),
            &link(&grace, "readers"),
            &link(&expired, "admins"),
            &token(&grant(5, 25, 390)),
            &token(&grant(3, 0, 365)),
            shots.to_str().unwrap(),
        ];
        drive("licence.mjs", &args, &chromium).await;
    }
}
