//! Goal: a node never takes a damaged or missing store for an empty one.

use std::{fs, path::Path};

use exosphere::{
    Builder, Grant, Node, SigningKey, StartError,
    client::{Client, ListenError},
    live::{App, Channel, Event, anyone, topic_map::MapError},
};

use crate::support::{self, Place, TIMEOUT, within};

const LINE: Event<u32> = Event::new("line");

fn app() -> App {
    App::new().channel("/map", Channel::new(anyone).map()).channel("/room", Channel::new(anyone))
}

fn stored(place: &Place, name: &str) -> Builder {
    place.node().mount(app()).store(place.dir().join(name))
}

async fn fill(node: &Node) {
    for key in 0..100 {
        node.topic("/map").unwrap().map().set(key, &key).await.unwrap();
        node.topic("/room").unwrap().emit(LINE, key).await.unwrap();
    }
}

async fn count(node: &Node) -> usize {
    node.topic("/map").unwrap().map::<u32>().entries().await.unwrap().len()
}

/// Flips a bit after a fifth of a file, and returns its new contents.
fn flip(file: &Path) -> Vec<u8> {
    let mut bytes = fs::read(file).unwrap();
    let at = bytes.len() / 5;
    bytes[at] ^= 4;
    fs::write(file, &bytes).unwrap();
    bytes
}

fn warns_of_damage(node: &Node, file: &str) -> bool {
    let warnings = node.report().warnings;
    warnings.iter().any(|warning| warning.kind == "damage" && warning.message.contains(file))
}

#[tokio::test]
async fn a_node_with_a_damaged_journal_starts_only_once_the_loss_is_accepted_and_readers_get_a_gap()
{
    let place = Place::new("damaged-alone");
    let first = stored(&place, "store").start().await.unwrap();
    let relay = support::Relay::to(support::serve(&first).port()).await;
    let client = Client::builder([format!("ws://127.0.0.1:{}/live", relay.port)]).await.unwrap();
    let mut lines = client.subscribe("/room").await.unwrap().on(LINE);
    relay.switch(support::reserved_addr().port());
    relay.cut();
    fill(&first).await;
    first.shutdown().await;
    let journal = place.dir().join("store/1.journal");
    let damaged = flip(&journal);

    let refusal = stored(&place, "store").accept_loss("7.journal").start().await.unwrap_err();
    assert!(format!("{refusal:?}").contains("EXOSPHERE_ACCEPT_LOSS=1.journal"), "{refusal:?}");
    assert_eq!(fs::read(&journal).unwrap(), damaged);

    let variable = ("EXOSPHERE_ACCEPT_LOSS".into(), "1.journal".into());
    let second = stored(&place, "store").with_variables(vec![variable]).start().await.unwrap();
    assert!((99..=100).contains(&count(&second).await) && warns_of_damage(&second, "1.journal"));
    relay.switch(support::serve(&second).port());
    let until_gap = async { while !matches!(lines.next().await, Err(ListenError::Gap)) {} };
    within(TIMEOUT, "the reader gets a gap", until_gap).await;
    second.shutdown().await;

    let third = stored(&place, "store").start().await.unwrap();
    assert!(warns_of_damage(&third, "1.journal.damaged"));
    assert_eq!(fs::read(journal.with_extension("journal.damaged")).unwrap(), damaged);
}

#[tokio::test]
async fn a_node_with_a_damaged_journal_takes_its_data_from_a_peer() {
    let place = Place::new("damaged-with-peer");
    let first = stored(&place, "a").start().await.unwrap();
    let peer = stored(&place, "b").start().await.unwrap();
    support::meet([&first, &peer]).await;
    fill(&first).await;
    first.shutdown().await;
    flip(&place.dir().join("a/1.journal"));

    let second = stored(&place, "a").start().await.unwrap();
    assert!(count(&second).await == 100 && warns_of_damage(&second, "1.journal"));
    peer.shutdown().await;
    second.shutdown().await;

    assert_eq!(count(&stored(&place, "a").start().await.unwrap()).await, 100);
}

#[tokio::test]
async fn the_older_files_replace_a_damaged_checkpoint() {
    let place = Place::new("damaged-checkpoint");
    for (run, keys) in [(1, 100), (2, 101)] {
        let node = stored(&place, "store").start().await.unwrap();
        if run == 1 {
            fill(&node).await;
        } else {
            node.topic("/map").unwrap().map().set("later", &1).await.unwrap();
        }
        assert_eq!(count(&node).await, keys);
        node.shutdown().await;
    }
    flip(&place.dir().join("store/2.checkpoint"));

    let node = stored(&place, "store").start().await.unwrap();

    assert!(count(&node).await == 101 && warns_of_damage(&node, "2.checkpoint"));
}

#[tokio::test]
async fn a_damaged_licence_file_is_kept_and_reported() {
    let (place, vendor) = (Place::new("damaged-licence"), SigningKey::from_bytes([7; 32]));
    let start = || stored(&place, "store").max_unlicensed_nodes(1, [vendor.public_key()]).start();
    let first = start().await.unwrap();
    let token = vendor.issue(&Grant::new("Example Ltd", 3).unwrap()).unwrap().to_string();
    first.install_license(&token).unwrap();
    first.shutdown().await;
    let sound = start().await.unwrap();
    assert!(!warns_of_damage(&sound, "licenses"));
    sound.shutdown().await;
    let damaged = flip(&place.dir().join("store/licenses"));

    let second = start().await.unwrap();

    assert!(warns_of_damage(&second, "licenses"));
    second.shutdown().await;
    assert_eq!(fs::read(place.dir().join("store/licenses.damaged")).unwrap(), damaged);
}

#[tokio::test]
async fn maps_need_a_store_or_the_choice_of_memory() {
    let place = Place::new("no-store");
    let builder = || Node::builder(place.cluster()).secret_file(place.secret());
    let refusal = builder().mount(app()).start().await.unwrap_err();
    assert!(
        matches!(refusal, StartError::NoStore) && refusal.to_string().contains(".memory_only()")
    );

    let plain = builder().start().await.unwrap();
    assert_eq!(plain.topic("/a").unwrap().map().set("a", &1).await.unwrap_err(), MapError::NoStore);

    let variable = ("EXOSPHERE_MEMORY_ONLY".into(), "true".into());
    let node = builder().mount(app()).with_variables(vec![variable]).start().await.unwrap();
    node.topic("/map").unwrap().map().set("a", &1).await.unwrap();
}
