//! Goal: the main scenarios of `exosphere.js` hold in Firefox and in Chromium. `.ci/hunt webkit` runs them in WebKit.
//!
//! Method: see `tests/clients/pages/script/every-browser.mjs`.

use crate::support;

async fn drive(browser: &str, program: String, scenarios: &[&str]) {
    let mut command = support::node_js(&["pages/script/every-browser.mjs"]);
    command.arg(support::example("notifications")).args([browser, &program]).args(scenarios);
    assert!(command.status().await.unwrap().success());
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn pages_in_chromium_lose_nothing_in_cuts_reloads_and_closed_tabs() {
    drive("chromium", support::chromium(), &["--except", "failover"]).await;
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn pages_in_firefox_lose_nothing_in_cuts_reloads_and_closed_tabs() {
        drive("firefox", support::firefox(), &["--except", "failover"]).await;
    }

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn ten_tabs_fail_over_twice_in_time() {
        drive("firefox", support::firefox(), &["failover"]).await;
        drive("chromium", support::chromium(), &["failover"]).await;
    }
}
