//! The periodic check of a shared state finds unpublished changes, wherever its followers are connected.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use exosphere::{client::Client, live::*, sim::Cluster};
use tokio::{io::duplex, time::sleep};

const HOP: Duration = Duration::from_secs(4);

/// A state that is its own version.
async fn load(State(version): State<Arc<AtomicU64>>) -> Result<Versioned> {
    let version = version.load(Relaxed);
    Ok(Versioned::new(version, version))
}

/// Goal: a client that polls through round robin is seldom at a node at the moment of its check, and is not missed.
///
/// Method: the client changes its node every 4 s, so it is elsewhere when each node checks for the first time.
#[test]
fn a_follower_that_keeps_changing_its_node_gets_an_unpublished_change() {
    let version = Arc::new(AtomicU64::new(1));
    let list = Channel::new(anyone).load(load);
    let app = App::with_state(Arc::clone(&version)).channel("/list", list);
    let cluster = Cluster::builder(1).nodes(3).mount(app).start().unwrap();
    let entrance = cluster.entrance();
    let node = Arc::new(AtomicUsize::new(0));
    let next = Arc::clone(&node);
    let builder = Client::builder(["ws://127.0.0.1:1/live"]).dial_with(move |_| {
        let (near, far) = duplex(64 << 10);
        assert!(entrance.accept(next.load(Relaxed), far));
        Ok(near)
    });
    cluster.run(async {
        let client = builder.await.unwrap();
        let list = client.shared_state::<u64>("/list").await.unwrap();
        version.store(2, Relaxed);
        for hop in [1, 2] {
            sleep(HOP).await;
            node.store(hop, Relaxed);
            client.renew();
            client.connected().await.unwrap();
        }
        sleep(HOP / 4).await;
        assert_eq!(list.current().unwrap(), 1, "a move alone loads nothing");

        sleep(HOP / 2).await;
        assert_eq!(list.current().unwrap(), 2);
    });
}
