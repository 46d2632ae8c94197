//! Pages with the script that every node serves, in Chromium: in old browsers, and in many tabs.
//!
//! The tests need Node, Chromium and npm packages, which `bash tests/all.sh` installs.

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
    let [said, why] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    println!("{driver}: {said}");
    assert!(output.status.success(), "{driver}: {said}{why}");
}

/// Goal: the script and the chat's page need no function that one of the oldest supported browsers lacks.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_page_in_an_old_browser_reloads_and_moves_when_its_node_drains() {
    let chromium = support::chromium();
    let [mut a, b] = two("older").await;
    let (urls, pid) = ([a.url(""), b.url("")], a.pid().to_string());
    run("pages/script/old-browsers.mjs", &[&urls[0], &pid, &urls[1], "--chromium", &chromium])
        .await;
    assert!(a.ended().await.success());
}

/// Goal: the browser's console shows a developer's mistakes. A page reconnects after the machine has slept.
/// The session of a page that the user leaves is closed.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_page_logs_developer_mistakes_reconnects_after_sleep_and_closes_its_session_on_leave() {
    let chromium = support::chromium();
    let [a, _b] = two("visits").await;
    run("pages/script/page-lifecycle.mjs", &[&a.url(""), "--chromium", &chromium]).await;
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn the_last_calls_of_a_page_arrive_on_every_transport() {
        let chromium = support::chromium();
        let hello = support::example("hello");
        run("pages/script/last-calls.mjs", &[hello.to_str().unwrap(), "--chromium", &chromium])
            .await;
    }

    /// Goal: a browser's six connections to a host are enough for many tabs.
    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn eight_tabs_without_websockets_get_every_message_and_push_without_delay_in_time() {
        let chromium = support::chromium();
        let [a, _b] = two("tabs").await;
        for by in ["sse", "long-polling"] {
            run("pages/script/many-tabs.mjs", &[&a.url(""), "--by", by, "--chromium", &chromium])
                .await;
        }
    }
}
