//! The figures that Atmosphere's dashboard shows, for the whole cluster.

use axum::{Json, extract::State};
use serde_json::{Value, json};

use crate::{
    node::{Node, Question},
    report::{AccountingReport, NodeReport, TimesReport},
};

/// The sums over all nodes that answered.
#[derive(Debug, Default)]
struct Figures {
    active: u64,
    total: u64,
    disconnects: u64,
    slow: u64,
    broadcasters: usize,
    kept: usize,
    messages: AccountingReport,
    deliveries: u64,
    delivery_ms: f64,
}

impl Figures {
    async fn gather(node: &Node) -> Self {
        let usage = node.report().usage;
        let mut figures =
            Self { broadcasters: usage.topics, kept: usage.messages, ..Self::default() };
        let (reports, _) = node.gather(&Question::Node).await;
        reports.iter().for_each(|report| figures.add(report));
        figures
    }

    fn add(&mut self, node: &NodeReport) {
        self.active += node.member.sessions as u64;
        self.messages.add(&node.published);
        let Some(statistics) = &node.statistics else { return };
        self.total += statistics.connections.iter().map(|of| of.total).sum::<u64>();
        self.disconnects += statistics.disconnects_clean + statistics.disconnects_dirty;
        self.slow += statistics.slow;
        let TimesReport { count, mean_ms, .. } = statistics.delivery;
        self.deliveries += count;
        self.delivery_ms += mean_ms.unwrap_or_default() * count as f64;
    }

    /// Returns each figure with the name of Atmosphere's meter, its kind and its description.
    fn meters(&self) -> [(&'static str, &'static str, &'static str, u64); 9] {
        let messages = &self.messages;
        let gauge = "GAUGE";
        let counter = "COUNTER";
        [
            ("atmosphere.connections.active", gauge, "Connected clients", self.active),
            ("atmosphere.connections.total", counter, "Connections since the start", self.total),
            ("atmosphere.connections.disconnects", counter, "Ended connections", self.disconnects),
            ("atmosphere.broadcasters.active", gauge, "Topics", self.broadcasters as u64),
            ("atmosphere.messages.broadcast", counter, "Published messages", messages.accepted),
            (
                "atmosphere.messages.delivered",
                counter,
                "Messages that all recipients have",
                messages.acknowledged,
            ),
            ("atmosphere.cache.size", gauge, "Messages kept on this node", self.kept as u64),
            (
                "atmosphere.backpressure.drops",
                counter,
                "Messages dropped at a limit",
                messages.dropped.total(),
            ),
            (
                "atmosphere.backpressure.disconnects",
                counter,
                "Clients that read too slowly",
                self.slow,
            ),
        ]
    }
}

/// Returns the figures by category, and again by their full names.
pub(super) async fn nested(State(node): State<Node>) -> Json<Value> {
    let figures = Figures::gather(&node).await;
    let messages = &figures.messages;
    let mut latency = json!({ "count": figures.deliveries, "totalTimeMs": figures.delivery_ms });
    if figures.deliveries > 0 {
        latency["meanMs"] = json!(figures.delivery_ms / figures.deliveries as f64);
    }
    let mut nested = json!({
        "connections": {
            "active": figures.active,
            "total": figures.total,
            "disconnects": figures.disconnects,
        },
        "messages": { "broadcast": messages.accepted, "delivered": messages.acknowledged },
        "broadcastLatency": latency,
        "activeBroadcasters": figures.broadcasters,
        "cache": { "size": figures.kept },
        "backpressure": { "drops": messages.dropped.total(), "disconnects": figures.slow },
    });
    for (name, _, _, value) in figures.meters() {
        nested[name] = json!(value);
    }
    Json(nested)
}

/// Returns the figures as a list.
pub(super) async fn all(State(node): State<Node>) -> Json<Value> {
    let meters = Figures::gather(&node).await.meters();
    let meters = meters.into_iter().map(|(name, kind, description, value)| {
        json!({ "name": name, "type": kind, "description": description, "value": value })
    });
    Json(meters.collect())
}
