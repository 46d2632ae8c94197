//! Busy nodes: they stay members, slow their clients, and say so.

use std::{sync::mpsc, thread, time::Duration};

use exosphere::{Close, Message, Node, Session};
use tokio::{runtime, sync::oneshot};

use crate::support::{Client, Place, sees, serve, until, within};

/// Starts a node on a runtime of its own. Each `Receiver` that is sent to the result blocks that runtime until
/// its sender is dropped.
#[expect(clippy::disallowed_methods, reason = "a test is not a node")]
async fn blockable(place: &Place) -> tokio::sync::mpsc::UnboundedSender<Block> {
    let (blocks, mut asked) = tokio::sync::mpsc::unbounded_channel::<Block>();
    let builder = place.node();
    thread::spawn(move || {
        runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let _node = builder.start().await.unwrap();
            while let Some((began, ends)) = asked.recv().await {
                began.send(()).unwrap();
                let _ = ends.recv();
            }
        });
    });
    blocks
}

type Block = (oneshot::Sender<()>, mpsc::Receiver<()>);

/// Goal: a node whose runtime is blocked stays a member and stores what peers send. Only if that lasts, the others
/// take over.
#[tokio::test]
#[ignore = "full tier: waits until a runtime counts as stuck"]
async fn a_busy_runtime_is_no_death_and_a_stuck_one_is() {
    let place = Place::new("blocked");
    let node = place.node().start().await.unwrap();
    let other = blockable(&place).await;
    sees(&node, 2).await;
    until("the nodes are linked", || node.report().links.len() == 1).await;
    let ((began, begins), (unblock, ends)) = (oneshot::channel(), mpsc::channel());
    other.send((began, ends)).unwrap();
    begins.await.unwrap();

    let (topic, since) = (node.topic("/a").unwrap(), crate::support::now());
    while since.elapsed() < Duration::from_secs(5) {
        let stored = topic.publish("m").await.unwrap().stored(1).await;
        assert_eq!((stored.nodes, node.members().current().members().len()), (1, 2));
    }
    sees(&node, 1).await;
    drop(unblock);
    sees(&node, 2).await;
}

#[tokio::test]
#[ignore = "full tier: outlasts the time after which a runtime counts as stuck"]
#[expect(clippy::disallowed_methods, reason = "a test is not a node")]
async fn a_runtime_with_a_long_queue_of_short_tasks_is_not_stuck() {
    let place = Place::new("queued");
    let (busy, observer) = (place.node().start().await.unwrap(), place.node());
    let (joined, joins) = oneshot::channel();
    let (finished, finishes) = oneshot::channel::<()>();
    let saw_death = thread::spawn(move || {
        runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let node = observer.start().await.unwrap();
            sees(&node, 2).await;
            let mut members = node.members();
            joined.send(()).unwrap();
            tokio::select! {
                () = async { while members.changed().await.unwrap().members().len() == 2 {} } => true,
                _ = finishes => false,
            }
        })
    });
    joins.await.unwrap();
    sees(&busy, 2).await;

    // The sleeps stand for work: 15 s in all, of which each task does little.
    let mut crowd = tokio::task::JoinSet::new();
    for _ in 0..3_000 {
        crowd.spawn(async { thread::sleep(Duration::from_millis(5)) });
    }
    crowd.join_all().await;
    drop(finished);
    assert!(!saw_death.join().unwrap());
}

#[tokio::test]
async fn a_node_ends_with_its_runtime() {
    let place = Place::new("dropped");
    let node = place.node().start().await.unwrap();
    let other = blockable(&place).await;
    sees(&node, 2).await;
    drop(other);
    sees(&node, 1).await;
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "full tier: overloads a node for seconds"]
    async fn an_overloaded_node_warns_loses_nothing_and_recovers() {
        let is_heavy = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(true));
        let heavy = is_heavy.clone();
        let handler = move |session: Session, message: Message| {
            if heavy.load(std::sync::atomic::Ordering::Relaxed) {
                thread::sleep(Duration::from_millis(350));
            }
            async move {
                session.topic().publish(message).await?;
                Ok::<_, Close>(())
            }
        };
        let node = Place::new("overload").node().route("/a", handler).start().await.unwrap();
        let mut client = Client::bare(serve(&node), "/a").await;
        let is_overloaded = async |node: &Node| {
            node.cluster_report().await.warnings.iter().any(|warning| warning.kind == "overload")
        };
        for expected in [true, false] {
            is_heavy.store(expected, std::sync::atomic::Ordering::Relaxed);
            within(Duration::from_secs(60), "the warning changes", async {
                while is_overloaded(&node).await != expected {
                    client.send("m").await;
                    assert_eq!(client.text().await, "m");
                }
            })
            .await;
        }
    }
}
