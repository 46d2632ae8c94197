//! A page that stays open through an upgrade runs the script of 0.2.2 against today's nodes.

use crate::support::node_js;

#[tokio::test]
#[ignore = "full tier: other software"]
async fn nodes_serve_the_released_script_on_each_transport() {
    drive(&["drivers/script/released-script.mjs", env!("CARGO_BIN_EXE_channel-site")]).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_released_script_calls_an_app_and_hears_its_events() {
    drive(&["drivers/script/released-calls.mjs", env!("CARGO_BIN_EXE_released-app")]).await;
}

async fn drive(args: &[&str]) {
    assert!(node_js(args).status().await.unwrap().success());
}
