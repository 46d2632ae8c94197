//! Publishes what is in the outbox, once, on one node of the cluster.

use std::{collections::HashMap, error::Error, time::Duration};

use exosphere::{Node, PublishError, StartAt, Topic};
use futures_util::FutureExt;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use crate::store::{Event, Store};

/// How often the publisher looks for events of which it was not told, and how long it waits after a failure.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// How long a published event stays in the outbox. In a partition each side has a publisher, and each must find it.
const KEEP: Duration = Duration::from_secs(10);

/// Publishes events whenever the cluster has chosen this node. Does not return.
pub(crate) async fn publish(node: Node, store: Store) {
    // No client can reach a topic without a leading slash.
    let bell = node.topic("outbox").expect("the name is valid");
    let ring = async {
        loop {
            store.written().await;
            let _ = bell.publish("").await; // The publisher also looks by itself.
        }
    };
    let job = |_epoch| async {
        info!("this node publishes the outbox");
        while let Err(error) = take_turn(&node, &store, &bell).await {
            warn!("the outbox waits: {error}");
            sleep(LOOK_EVERY).await;
        }
    };
    tokio::join!(ring, node.run_exclusive("outbox", job));
}

/// Publishes events until something fails. Then the events are still there, for this node or the next one.
#[expect(clippy::disallowed_methods, reason = "an application reads the clock")]
async fn take_turn(
    node: &Node,
    store: &Store,
    bell: &Topic,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut rings = bell.subscribe(StartAt::Now);
    let mut published = HashMap::<i64, Instant>::new();
    loop {
        while rings.next().now_or_never().flatten().is_some() {}
        let old = published.extract_if(|_, since| since.elapsed() > KEEP);
        let old: Vec<_> = old.map(|(id, _)| id).collect();
        if !old.is_empty() {
            store.remove(old).await?;
        }
        let events = store.events(published.keys().copied().collect()).await?;
        if !events.is_empty() {
            publish_all(node, &events).await?;
            published.extend(events.iter().map(|event| (event.id, Instant::now())));
        } else if let Ok(None) = timeout(LOOK_EVERY, rings.next()).await {
            return Err("the node has stopped".into());
        }
    }
}

/// Publishes events, and waits until another node has them, too. So the cluster has them when they are
/// removed from the outbox.
async fn publish_all(node: &Node, events: &[Event]) -> Result<(), Box<dyn Error + Send + Sync>> {
    let mut receipts = Vec::with_capacity(events.len());
    for Event { key, topic, message, .. } in events {
        // The key makes it harmless that the last publisher may have come as far as this.
        let published = async { node.topic(topic)?.publish_once(key, message.as_str()).await };
        match published.await {
            Ok(receipt) => receipts.push(receipt),
            Err(error @ (PublishError::ShuttingDown | PublishError::TooManyTopics)) => {
                return Err(error.into());
            }
            // Waiting does not help, and must not hold up the others.
            Err(error) => warn!(%topic, "an event is dropped: {error}"),
        }
    }
    for receipt in receipts {
        let is_alone = node.members().current().members().len() == 1;
        if receipt.stored(1).await.short && !is_alone {
            return Err("no other node has the events yet".into());
        }
    }
    Ok(())
}
