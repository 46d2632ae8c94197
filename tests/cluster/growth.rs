//! Traffic per message as a cluster of real nodes grows. `src/proto/core/tests/costs.rs` counts the frames of
//! up to twenty simulated nodes.

use std::time::Duration;

use exosphere::Node;

use crate::support::{Place, now, sees, within};

const MESSAGES: u32 = 300;

/// Returns how many bytes all nodes have sent to each other.
fn sent_bytes(nodes: &[Node]) -> f64 {
    let links = nodes.iter().flat_map(|node| node.report().links);
    links.map(|link| link.sent_bytes as f64).sum()
}

/// Returns the bytes sent per message and per receiving node, excluding idle traffic.
async fn bytes_for_each_further_node(count: usize) -> f64 {
    let place = Place::new("growth");
    let mut nodes = Vec::new();
    for _ in 0..count {
        nodes.push(place.node().start().await.unwrap());
    }
    for node in &nodes {
        sees(node, count).await;
    }
    let topic = nodes[0].topic("/growth").unwrap();
    let mut readers: Vec<_> = nodes
        .iter()
        .map(|node| node.topic("/growth").unwrap().subscribe(exosphere::StartAt::Now))
        .collect();
    let mut publish = async |messages| {
        for _ in 0..messages {
            topic.publish("m".repeat(128)).await.unwrap();
            for reader in &mut readers {
                within(Duration::from_secs(60), "a node gets the message", reader.next())
                    .await
                    .unwrap();
            }
        }
    };
    publish(50).await; // New links send more at first.
    let before = sent_bytes(&nodes);
    let began = now();
    publish(MESSAGES).await;
    let busy = sent_bytes(&nodes);
    // This sleep measures idle traffic over an equally long period. It waits for no event.
    tokio::time::sleep(now() - began).await;
    let idle = sent_bytes(&nodes) - busy;
    for node in &nodes {
        node.shutdown().await;
    }
    (busy - before - idle) / f64::from(MESSAGES) / (count - 1) as f64
}

mod long {
    use super::*;

    /// If each node acknowledged each message to all others, the cost per node would more than double at ten.
    ///
    /// It runs alone and optimized, because messages share an acknowledgement only if they follow each other quickly.
    #[tokio::test]
    #[ignore = "full tier: asserts a time"]
    async fn traffic_per_message_grows_linearly_with_real_nodes_at_scale_in_time() {
        let of_three = bytes_for_each_further_node(3).await;
        let of_ten = bytes_for_each_further_node(10).await;
        println!("bytes for each further node: {of_three:.0} of three, {of_ten:.0} of ten");
        assert!(of_three > 128.0 && of_ten < 1.6 * of_three, "{of_three} and {of_ten}");
    }
}
