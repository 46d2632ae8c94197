//! Tests of the hub: waits and watches.

use std::cell::Cell;

use super::*;
use crate::{
    id::TopicName,
    proto::{Position, Recipients},
};

#[tokio::test]
async fn a_local_publish_does_not_wake_a_task_that_waits_for_peers() {
    let hub = Hub::new(NodeId::from_bits(1), CoreLimits::default(), Tasks::default());
    let (checks, peer) = (Cell::new(0), NodeId::from_bits(2));
    let waits = hub.until_reported(|core| {
        checks.set(checks.get() + 1);
        core.is_linked(peer)
    });
    let happens = async {
        let topic = TopicName::parse("/a").unwrap();
        for _ in 0..100 {
            let to = Recipients::Everyone;
            hub.with(|core, now| core.publish(&topic, to, "m".into(), now)).unwrap();
            tokio::task::yield_now().await;
        }
        assert_eq!(checks.get(), 1);
        hub.with(|core, now| core.handle_link_up(peer, Position::new(), now));
    };
    tokio::join!(waits, happens);
    assert_eq!(checks.get(), 2);
}

#[tokio::test]
async fn a_wait_for_replication_ends_when_it_is_dropped_or_the_node_shuts_down() {
    let hub = Hub::new(NodeId::from_bits(1), CoreLimits::default(), Tasks::default());
    hub.with(|core, now| core.handle_live(NodeId::from_bits(2), now));
    let topic = TopicName::parse("/a").unwrap();
    let publish =
        |core: &mut Core, now| core.publish(&topic, Recipients::Everyone, "m".into(), now).unwrap();
    let id = hub.with(publish);
    let mut waits = Box::pin(hub.watch(|core| core.watch_stored(id, 1)));
    tokio::select! {
        biased;
        verdict = &mut waits => panic!("{verdict:?}"),
        () = tokio::task::yield_now() => {}
    }
    assert_eq!(hub.state.lock().verdict_waiters.len(), 1);
    drop(waits);
    assert!(hub.state.lock().verdict_waiters.is_empty());
    let (verdict, ()) = tokio::join!(
        hub.watch(|core| core.watch_stored(id, 1)),
        hub.tasks().shutdown(std::time::Duration::from_secs(1)),
    );
    assert_eq!(verdict, None);
}
