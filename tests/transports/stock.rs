//! The stock clients from npm, `exosphere.js`, and the chat's page in Chromium, on two nodes.
//!
//! The tests need Node, Chromium and npm packages, which `bash tests/all.sh` installs.

use std::path::Path;

use crate::support::{self, Chat, Mark, Place};

async fn two(name: &str) -> [Chat; 2] {
    let place = Place::new(name);
    let chats = [Chat::join(&place).await, Chat::join(&place).await];
    for chat in &chats {
        chat.sees(2, Mark::default()).await;
    }
    chats
}

/// Runs a driver, which must succeed.
async fn run(driver: &str, args: &[&str]) {
    let output = support::node_js(&[&[driver], args].concat()).output().await.unwrap();
    let (said, why) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    println!("{driver}: {said}");
    assert!(output.status.success(), "{driver}: {said}{why}");
}

/// `MESSAGES` sets how many messages each client sends.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn both_generations_of_atmosphere_js_exchange_messages_across_nodes() {
    let [a, b] = two("exchange").await;
    let path = "/chat/exchange";
    let messages = std::env::var("MESSAGES").unwrap_or_else(|_| "2000".to_owned());
    run("drivers/atmosphere/two-versions.mjs", &[&a.url(path), &b.url(path), &messages]).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn atmosphere_js_gets_missed_messages_after_a_reconnect() {
    let [a, b] = two("reconnect").await;
    let path = "/chat/reconnect";
    run("drivers/atmosphere/reconnect.mjs", &[&a.url(path), &b.url(path)]).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn atmosphere_rooms_of_both_dialects_interoperate_across_two_nodes() {
    let [a, b] = two("rooms").await;
    run("drivers/atmosphere/rooms-protocol.mjs", &[&a.url("/rooms"), &b.url("/rooms")]).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn rooms_of_react_vue_and_svelte_interoperate_in_a_browser() {
    let chromium = support::chromium();
    let [a, b] = two("rooms-page").await;
    run(
        "pages/stock/atmosphere-frameworks.mjs",
        &[&a.url(""), &b.url(""), "--chromium", &chromium],
    )
    .await;
}

/// Goal: a client that knows only the draining node is sent to another one, and misses nothing.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_draining_node_sends_exosphere_js_to_another_node() {
    let [mut a, b] = two("drain").await;
    let path = "/chat/drain";
    run("drivers/script/drain.mjs", &[&a.url(path), &a.pid().to_string(), &b.url(path)]).await;
    assert!(a.ended().await.success());
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn exosphere_js_installs_as_an_npm_package_with_types() {
    let place = Place::new("package");
    let chat = Chat::join(&place).await;
    run("drivers/script/npm-package.mjs", &[env!("CARGO_PKG_VERSION"), &chat.url("/")]).await;
}

mod long {
    use super::*;

    /// Goal: each version of atmosphere.js gets each message once on each transport, and nothing else, through `resume` and
    /// a rolling restart behind a plain nginx. With `plug`, a reload loses nothing.
    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn stock_pages_lose_no_message_in_a_rolling_restart() {
        support::require_program("nginx");
        let chromium = support::chromium();
        let chat = support::example("chat");
        run(
            "pages/stock/atmosphere-deploys.mjs",
            &[chat.to_str().unwrap(), "--chromium", &chromium],
        )
        .await;
    }

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn exosphere_js_loses_nothing_alone_and_as_a_plugin_of_each_atmosphere_js() {
        let [a, b] = two("script").await;
        let path = "/chat/script";
        run("drivers/script/cut-connections.mjs", &[&a.url(path), &b.url(path), "1000"]).await;
    }

    /// Goal: the guarantees of the script depend neither on its transport nor on which node gets which request.
    /// They hold even if one of two nodes is killed under traffic.
    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn exosphere_js_loses_nothing_when_its_requests_reach_any_node_and_one_is_killed() {
        let [a, b] = two("requests").await;
        let path = "/chat/requests";
        run("drivers/script/without-websockets.mjs", &[&a.url(path), &b.url(path), "500"]).await;
        let killed = b.pid().to_string();
        run(
            "drivers/script/without-websockets.mjs",
            &[&a.url(path), &b.url(path), "500", "--kill", &killed],
        )
        .await;
    }

    /// Goal: the page also gets no message twice, whatever its transport. `CYCLES` sets how often this is
    /// repeated over a WebSocket. Each cycle takes about two seconds.
    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn a_page_misses_nothing_when_it_is_reloaded_opened_twice_or_cut_off() {
        let chromium = support::chromium();
        let [a, b] = two("cycles").await;
        let cycles = std::env::var("CYCLES").map_or(6, |cycles| cycles.parse::<u32>().unwrap());
        let (seconds, cycles) = ((300 + 6 * cycles).to_string(), cycles.to_string());
        for (by, cycles) in [("websocket", &*cycles), ("sse", "3"), ("long-polling", "3")] {
            let args =
                ["--cycles", cycles, "--by", by, "--seconds", &seconds, "--chromium", &chromium];
            run("pages/script/reloads.mjs", &[&[&*a.url(""), &*b.url("")], &args[..]].concat())
                .await;
        }
    }

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn the_page_chats_across_two_nodes_in_chromium() {
        let chromium = support::chromium();
        let [a, b] = two("page").await;
        let shots = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap().join("screenshots");
        let shots = shots.to_str().unwrap();
        run("pages/examples/chat.mjs", &[&a.url(""), &b.url(""), shots, "--chromium", &chromium])
            .await;
    }
}
