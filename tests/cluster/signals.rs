//! Goal: a program that only serves drains on its first signal, and ends at once on the second.

use exosphere::client::Client;
use rustix::process::Signal;

use crate::support::{self, Chat, Place, TIMEOUT, example, within};

/// Starts the example `hello`, which has no line about signals, and connects a client.
async fn start_hello(place: &Place) -> (Chat, Client) {
    let cluster = format!("EXOSPHERE_CLUSTER={}", place.cluster());
    let program = example("hello");
    let hello =
        Chat::start_program("env", place, &[&cluster, program.to_str().unwrap(), "127.0.0.1:0"])
            .await;
    let client = Client::builder([format!("ws://{}/live", hello.http())]).await.unwrap();
    (hello, client)
}

#[tokio::test]
async fn the_first_signal_drains_the_node() {
    for signal in [Signal::TERM, Signal::INT] {
        let place = Place::new("first-signal");
        let (mut hello, _client) = start_hello(&place).await;
        hello.signal(signal);
        assert!(hello.ended().await.success(), "{signal:?}");
    }
}

/// Method: the only peer is frozen, so the drain cannot end.
#[tokio::test]
async fn a_second_signal_ends_the_process() {
    let place = Place::new("second-signal");
    let (mut hello, client) = start_hello(&place).await;
    let (peer, _other) = start_hello(&place).await;
    hello.prints("nodes in the cluster: 2").await;
    peer.signal(Signal::STOP);
    drop(client);
    hello.signal(Signal::TERM);
    let until_draining =
        async { while support::get(hello.http(), "/healthz").await.status == 200 {} };
    within(TIMEOUT, "the node drains", until_draining).await;

    hello.signal(Signal::INT);

    assert_eq!(hello.ended().await.code(), Some(130));
}

/// Method: the store is damaged, so the start looks for a peer.
#[cfg(target_os = "linux")]
#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_signal_ends_process_1_during_its_start() {
    use rustix::process::{Pid, kill_process};
    let place = Place::new("process-1");
    let store = place.dir().join("store");
    place.node().store(&store).start().await.unwrap().shutdown().await;
    std::fs::write(store.join("1.journal"), [0; 100]).unwrap();
    let variables = [
        format!("EXOSPHERE_CLUSTER={}", place.cluster()),
        format!("EXOSPHERE_STORE={}", store.display()),
    ];
    let hello = example("hello");
    let args = [
        &variables[0],
        &variables[1],
        "unshare",
        "--pid",
        "--kill-child",
        hello.to_str().unwrap(),
        "127.0.0.1:0",
    ];
    let mut unshare = Chat::spawn_program("env", &place, &args);
    unshare.logs("a store file is damaged", support::Mark::default()).await;
    let child =
        std::fs::read_to_string(format!("/proc/{0}/task/{0}/children", unshare.pid())).unwrap();

    kill_process(Pid::from_raw(child.trim().parse().unwrap()).unwrap(), Signal::TERM).unwrap();

    assert_eq!(unshare.ended().await.code(), Some(143));
}
