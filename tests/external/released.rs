//! The examples of the first release and the released script, unchanged, with today's library.

use std::process::Output;

use crate::support::{Chat, Client, Mark, Place, example, node_js};
use tokio::process::Command;

#[tokio::test]
async fn the_released_chat_and_the_current_one_form_a_cluster() {
    let place = Place::new("released-chat");
    let secret = place.secret();
    let args = ["--http", "127.0.0.1:0", "--cluster", place.cluster(), "--secret"];
    let args = [&args[..], &[secret.to_str().unwrap()]].concat();
    let released = Chat::start_program(env!("CARGO_BIN_EXE_released-chat"), &place, &args).await;
    let current = Chat::join(&place).await;
    for chat in [&released, &current] {
        chat.sees(2, Mark::default()).await;
    }
    let mut alice = Client::new(released.http(), "/chat/lobby").await;
    let mut bob = Client::new(current.http(), "/chat/lobby").await;
    for (number, sender) in [&mut alice, &mut bob].into_iter().enumerate() {
        sender.send(&number.to_string()).await;
    }
    for client in [&mut alice, &mut bob] {
        let mut heard = [client.text().await, client.text().await];
        heard.sort();
        assert_eq!(heard, ["0", "1"]);
    }
}

#[tokio::test]
async fn the_released_servers_serve_clients() {
    for name in [env!("CARGO_BIN_EXE_released-axum"), env!("CARGO_BIN_EXE_released-hyper")] {
        let place = Place::new("released-server");
        let server = Chat::start_program(name, &place, &["127.0.0.1:0"]).await;
        let mut client = Client::new(server.http(), "/chat/lobby").await;
        client.send("hello").await;
        assert_eq!(client.text().await, "hello", "{name}");
    }
}

#[tokio::test]
async fn the_released_tool_issues_and_verifies_a_licence() {
    let place = Place::new("released-license");
    let file = |name: &str| place.dir().join(name).to_str().unwrap().to_owned();
    let run = async |args: &[&str]| -> Output {
        Command::new(env!("CARGO_BIN_EXE_released-license")).args(args).output().await.unwrap()
    };
    let (key, public, license) = (file("vendor.key"), file("vendor.pub"), file("license"));
    let issue = ["issue", "--key", &key, "--customer", "Example Ltd", "--nodes", "3"];
    for args in [
        &["keygen", "--out", place.dir().to_str().unwrap()][..],
        &[&issue[..], &["--out", &license]].concat(),
        &["verify", "--public", &public, &license],
    ] {
        let output = run(args).await;
        assert!(output.status.success(), "{args:?}: {output:?}");
    }
}

/// Method: the program does not print its address, so the test asks the kernel which port it got.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_released_example_hello_serves_clients() {
    let place = Place::new("released-hello");
    let hello = Chat::spawn_program(env!("CARGO_BIN_EXE_released-hello"), &place, &["127.0.0.1:0"]);
    let mut port = None;
    crate::support::until("hello listens", || {
        port = listening_port(hello.pid());
        port.is_some()
    })
    .await;
    let mut client = Client::new(([127, 0, 0, 1], port.unwrap()).into(), "/chat").await;
    client.send("hello").await;
    assert_eq!(client.text().await, "hello");
}

#[tokio::test]
async fn the_released_torture_example_finds_no_loss_when_a_node_is_killed() {
    let args = ["--rounds", "1", "--fault", "kill", "--rate", "200"];
    // The program starts the `chat` that lies beside it.
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let torture = folder.path().join("torture");
    std::fs::hard_link(env!("CARGO_BIN_EXE_released-torture"), &torture).unwrap();
    std::fs::hard_link(example("chat"), folder.path().join("chat")).unwrap();
    let output = Command::new(torture).args(args).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn nodes_serve_the_script_of_784da0be_on_each_transport() {
    drive(&["drivers/script/released-script.mjs", env!("CARGO_BIN_EXE_channel-site"), "784da0be"])
        .await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn nodes_serve_the_script_of_f88091c8_on_each_transport() {
    drive(&["drivers/script/released-script.mjs", env!("CARGO_BIN_EXE_channel-site"), "f88091c8"])
        .await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn nodes_serve_the_script_of_3fd43d68_on_each_transport() {
    drive(&["drivers/script/released-script.mjs", env!("CARGO_BIN_EXE_channel-site"), "3fd43d68"])
        .await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn nodes_serve_the_script_of_c314758e_on_each_transport() {
    drive(&["drivers/script/released-script.mjs", env!("CARGO_BIN_EXE_channel-site"), "c314758e"])
        .await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn nodes_serve_the_script_of_f73b5736_on_each_transport() {
    drive(&["drivers/script/released-script.mjs", env!("CARGO_BIN_EXE_channel-site"), "f73b5736"])
        .await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_script_of_f73b5736_calls_an_app_and_hears_its_events() {
    drive(&["drivers/script/released-calls.mjs", env!("CARGO_BIN_EXE_released-app"), "f73b5736"])
        .await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn nodes_serve_the_script_of_0c105a58_on_each_transport() {
    drive(&["drivers/script/released-script.mjs", env!("CARGO_BIN_EXE_channel-site"), "0c105a58"])
        .await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_script_of_0c105a58_calls_an_app_and_hears_its_events() {
    drive(&["drivers/script/released-calls.mjs", env!("CARGO_BIN_EXE_released-app"), "0c105a58"])
        .await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_page_for_the_released_script_works_with_the_current_one() {
    drive(&["drivers/script/released-script.mjs", env!("CARGO_BIN_EXE_channel-site")]).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn the_script_and_the_hooks_offer_all_that_the_released_ones_did() {
    for commit in ["784da0be", "f88091c8", "3fd43d68", "c314758e", "f73b5736", "0c105a58"] {
        drive(&["drivers/script/released-interface.mjs", commit]).await;
    }
}

async fn drive(args: &[&str]) {
    assert!(node_js(args).status().await.unwrap().success());
}

/// Returns the TCP port on which a process listens, if there is one yet.
#[cfg(target_os = "linux")]
fn listening_port(pid: u32) -> Option<u16> {
    const LISTEN: &str = "0A";
    let open = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?;
    let open: Vec<_> = open.filter_map(|file| file.ok()?.path().read_link().ok()).collect();
    let sockets = std::fs::read_to_string(format!("/proc/{pid}/net/tcp")).ok()?;
    sockets.lines().find_map(|line| {
        let columns: Vec<_> = line.split_whitespace().collect();
        let [_, addr, _, LISTEN, _, _, _, _, _, inode, ..] = columns[..] else { return None };
        let port = u16::from_str_radix(addr.split_once(':')?.1, 16).ok()?;
        open.contains(&format!("socket:[{inode}]").into()).then_some(port)
    })
}
