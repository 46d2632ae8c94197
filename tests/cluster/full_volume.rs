//! A store on a small volume, which gets full.

use std::{
    fs,
    io::{BufRead, BufReader},
    path::PathBuf,
    pin::pin,
    process::{Child, Command, Stdio},
};

use exosphere::{
    Grant, Node, SigningKey, StoreState,
    client::Client,
    live::{self, App, Channel, Data, Event, Topic, anyone, topic_map::MapError},
    report::WarningReport,
};

use crate::support::{self, Place, TIMEOUT, until, within};

/// A file system of 4 MiB, in a mount namespace that ends with its process.
struct Volume {
    holder: Child,
    path: PathBuf,
}

impl Volume {
    fn new(place: &Place) -> Self {
        let dir = place.dir().join("volume");
        fs::create_dir(&dir).unwrap();
        let mount = r#"mount -t tmpfs -o size=4m none "$0" && echo mounted && exec cat"#;
        let mut holder = Command::new("unshare");
        holder.args(["--mount", "sh", "-c", mount]).arg(&dir);
        let mut holder = holder.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let said = BufReader::new(holder.stdout.take().unwrap()).lines().next();
        assert!(said.is_some(), "a mount needs root and `unshare`");
        Self { path: format!("/proc/{}/root{}", holder.id(), dir.display()).into(), holder }
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = self.holder.wait(); // This closes its standard input, which ends it.
    }
}

/// Publishes 64 KiB that nobody keeps. Returns whether they are on the disk.
async fn try_store(node: &Node) -> bool {
    let receipt = node.topic("/readings").unwrap().publish("x".repeat(64 << 10)).await.unwrap();
    receipt.durable().await.is_ok()
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_store_that_has_filled_its_volume_makes_room_with_its_older_files() {
    let place = Place::new("full-volume");
    let volume = Volume::new(&place);
    let start = async || place.node().store(volume.path.join("store")).start().await.unwrap();
    let first = start().await;
    for _ in 0..32 {
        assert!(try_store(&first).await);
    }
    first.shutdown().await;
    let node = start().await;

    while try_store(&node).await {}

    until("the store has failed", || node.store_state() != Some(StoreState::Working)).await;
    until("the store works", || node.store_state() == Some(StoreState::Working)).await;
    assert!(try_store(&node).await);
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_node_with_a_full_volume_answers_nothing_until_there_is_room() {
    const STORED: Event<String> = Event::new("stored");
    let store = async |room: Topic, Data(text): Data<String>| -> live::Result {
        Ok(room.emit(STORED, text).await?)
    };
    let place = Place::new("full-answers");
    let volume = Volume::new(&place);
    let app = App::new().channel("/room", Channel::new(anyone).on("store", store));
    let node = place.node().mount(app).store(volume.path.join("store")).start().await.unwrap();
    let (http, map) = (support::serve(&node), node.topic("/map").unwrap().map());
    let client = Client::builder([format!("ws://{http}/live")]).await.unwrap();
    let room = client.subscribe("/room").await.unwrap();
    fs::write(volume.path.join("filler"), vec![0; 4 << 20]).unwrap_err();

    let mut call = pin!(room.call::<()>("store", "x".repeat(32 << 10)));
    let until_stopped = async {
        while support::get(http, "/healthz").await.status == 200 {}
        assert_eq!(map.set("a", &1).await.unwrap_err(), MapError::NotReady);
    };
    tokio::select! {
        answer = &mut call => panic!("{answer:?}"),
        () = within(TIMEOUT, "the node stops", until_stopped) => {}
    }

    fs::remove_file(volume.path.join("filler")).unwrap();
    call.await.unwrap();
    map.set("a", &1).await.unwrap();
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_node_with_a_full_volume_leaves_without_a_loss_if_it_has_a_peer() {
    let place = Place::new("full-leaves");
    let volume = Volume::new(&place);
    let node = place.node().store(volume.path.join("store")).start().await.unwrap();
    let peer = place.node().start().await.unwrap();
    support::meet([&node, &peer]).await;
    fs::write(volume.path.join("filler"), vec![0; 4 << 20]).unwrap_err();
    while try_store(&node).await {}
    let map = peer.topic("/map").unwrap().map();
    let keep_writing = async {
        for value in 0..u32::MAX {
            map.set("a", &value).await.unwrap();
        }
    };

    tokio::select! {
        () = keep_writing => {}
        () = node.shutdown() => {}
    }

    node.ended().await.unwrap();
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_full_volume_gets_advice_and_still_takes_a_licence() {
    let place = Place::new("full-licence");
    let (volume, vendor) = (Volume::new(&place), SigningKey::from_bytes([7; 32]));
    let store = volume.path.join("store");
    let builder = place.node().max_unlicensed_nodes(1, [vendor.public_key()]).store(&store);
    let node = builder.start().await.unwrap();
    fs::write(volume.path.join("filler"), vec![0; 4 << 20]).unwrap_err();
    while try_store(&node).await {}
    let has_advice = |warning: &WarningReport| warning.message.contains("free some room there");
    until("the node warns", || node.report().warnings.iter().any(has_advice)).await;

    let token = vendor.issue(&Grant::new("Example Ltd", 3).unwrap()).unwrap().to_string();
    node.install_license(&token).unwrap();

    assert!(fs::read_to_string(store.join("licenses")).unwrap().contains(&token));
    fs::remove_file(volume.path.join("filler")).unwrap();
    until("the store works", || node.store_state() == Some(StoreState::Working)).await;
}
