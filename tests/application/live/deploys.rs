//! Two releases of an application in one cluster.

use std::time::Duration;

use exosphere::{client::CallError, sim::Cluster};
use tokio::time::{sleep, timeout};

use super::*;
use crate::support::meet;

const SECOND: Duration = Duration::from_secs(1);

fn old_release() -> App {
    App::new().channel("/room", Channel::new(anyone))
}

fn new_release() -> App {
    let room = Channel::new(anyone).on("say", say).load(async || Ok(Versioned::new(1, 7)));
    App::new().channel("/room", room).channel("/poll/{id}", Channel::new(anyone).on("say", say))
}

/// Starts three nodes, of which only node 1 has the old release.
fn mixed_cluster() -> Cluster {
    let mut cluster = Cluster::builder(1).mount(old_release()).start().unwrap();
    cluster.deploy(new_release());
    for node in [0, 2] {
        cluster.restart(node);
        cluster.run_for(10 * SECOND);
    }
    cluster
}

#[test]
fn a_new_channel_and_a_new_state_open_once_the_old_node_is_gone() {
    let cluster = mixed_cluster();
    cluster.run(async {
        let ana = cluster.connect(1, "/live").await.unwrap();

        let (poll, state, ()) = tokio::join!(
            ana.subscribe("/poll/1").into_future(),
            ana.shared_state::<u32>("/room").into_future(),
            async {
                sleep(2 * SECOND).await;
                cluster.crash(1);
            }
        );

        assert_eq!(poll.unwrap().call("say", "a").await, Ok(1));
        assert_eq!(state.unwrap().current().unwrap(), 7);
    });
}

#[test]
fn a_subscriber_that_passes_an_old_node_misses_nothing() {
    let cluster = mixed_cluster();
    cluster.run(async {
        let ana = cluster.connect(0, "/live").await.unwrap();
        let poll = ana.subscribe("/poll/1").await.unwrap();
        let mut said = poll.on(SAID);
        sleep(SECOND).await;
        cluster.crash(0);
        sleep(10 * SECOND).await;

        let refused = poll.call::<usize>("say", "a").await.unwrap_err();
        assert_eq!(refused.code(), Some("unavailable"));
        cluster.topic(2, "/poll/1").unwrap().emit(SAID, "meanwhile".to_owned()).await.unwrap();
        sleep(100 * SECOND).await;
        cluster.crash(1);

        assert_eq!(said.next().await.unwrap().data, "meanwhile");
    });
}

#[test]
fn a_new_handler_is_unavailable_and_a_misspelt_name_fails_for_good() {
    let cluster = mixed_cluster();
    cluster.run(async {
        let ana = cluster.connect(1, "/live").await.unwrap();
        let room = ana.subscribe("/room").await.unwrap();
        for (name, code) in [("say", "unavailable"), ("sya", "unknown_event")] {
            let result = room.call::<usize>(name, "a").await;
            let Err(CallError::Refused(refusal)) = result else { panic!("{result:?}") };
            assert_eq!((refusal.code(), refusal.is_temporary()), (Some(code), name == "say"));
        }
        assert!(timeout(SECOND, ana.subscribe("/pol/1")).await.unwrap().is_err());
    });
}

#[tokio::test]
async fn gossip_tells_an_old_node_which_posts_to_refuse_only_for_now() {
    let place = Place::new("live-deploy");
    let (old, addr) = start(&place, old_release()).await;
    let (new, _) = start(&place, new_release()).await;
    meet([&old, &new]).await;

    for (path, status) in [("/poll/1", 503), ("/room", 503), ("/pol/1", 404)] {
        assert_eq!(post(addr, path, br#"["say","a"]"#).await.status, status, "{path}");
    }
}

#[test]
fn a_change_of_an_events_type_makes_no_client_load_again() {
    #[derive(Deserialize, serde::Serialize)]
    struct Item(String, u32);

    impl From<Item> for String {
        fn from(Item(text, _): Item) -> Self {
            text
        }
    }

    const ADDED: Event<String> = Event::new("added");
    const ITEM_ADDED: Event<Item> = Event::new("item_added").replaces(ADDED);

    let load = async || Ok(Versioned::new(0, Vec::<String>::new()));
    let app = App::new().channel("/list", Channel::new(anyone).load(load));
    let cluster = Cluster::builder(1).mount(app).start().unwrap();
    cluster.run(async {
        let client = cluster.connect(0, "/live").await.unwrap();
        let add_item =
            |list: &mut Vec<String>, Item(text, count)| list.push(format!("{count} {text}"));
        let follow = || client.shared_state("/list").reduce(ADDED, Vec::push);
        let old = follow().await.unwrap();
        let new = follow().reduce(ITEM_ADDED, add_item).await.unwrap();

        let (mut hears_old, mut hears_new) = (old.on(ADDED), new.on(ITEM_ADDED));
        let list = cluster.topic(1, "/list").unwrap();
        list.change(1, ITEM_ADDED, Item("eggs".to_owned(), 6)).await.unwrap();

        assert_eq!(hears_old.next().await.unwrap().data, "eggs");
        assert_eq!(timeout(SECOND, hears_new.next()).await.unwrap().unwrap().data.1, 6);
        // A load would bring an empty list.
        for (mut state, expected) in [(old, "eggs"), (new, "6 eggs")] {
            while state.confirmed().0 == 0 {
                timeout(SECOND, state.changed()).await.unwrap().unwrap();
            }
            assert_eq!(state.state(), [expected]);
        }
    });
}

#[test]
fn a_query_that_only_new_nodes_have_is_unavailable_on_an_old_one() {
    let mut cluster = Cluster::builder(1).mount(old_release()).start().unwrap();
    cluster
        .deploy(App::new().channel("/room", Channel::new(anyone).query("count", async || Ok(7))));
    cluster.restart(0);
    cluster.run_for(10 * SECOND);
    cluster.run(async {
        let count_at = async |node| {
            let client = cluster.connect(node, "/live").await.unwrap();
            client.subscribe("/room").await.unwrap().query::<u32>("count", ()).await
        };

        assert_eq!(count_at(0).await, Ok(7));
        let mut trying = std::pin::pin!(count_at(1));
        let early = tokio::time::timeout(2 * SECOND, &mut trying).await;
        assert!(early.is_err(), "a balancer may give a further try to a new node");
        assert_eq!(trying.await.unwrap_err().code(), Some("unavailable"));
    });
}
