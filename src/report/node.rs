//! Reports on one node: its settings, limits, bridges and statistics.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    AccountingReport, LicenseReport, LicensingReport, LinkReport, MemberReport, RefusalCount,
    RefusalReport, WarningReport,
};
use crate::proto::Detachment;

/// A node's report on itself.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct NodeReport {
    /// The node as a member of the cluster.
    pub member: MemberReport,
    /// The cluster's name.
    pub cluster: String,
    /// The server for clients.
    pub server: ServerReport,
    /// The routes, ordered by template.
    pub routes: Vec<RouteReport>,
    /// The names of the handlers that routes can be switched to.
    pub handlers: Vec<String>,
    /// The filters, in the order in which messages pass them.
    pub filters: Vec<FilterReport>,
    /// The filters that were removed, and can be put back.
    pub removed_filters: Vec<FilterReport>,
    /// The settings that have no other place in this report.
    pub settings: Vec<SettingReport>,
    /// The limits of the node.
    pub limits: LimitsReport,
    /// The links to other nodes.
    pub links: Vec<LinkReport>,
    /// The node's journal, and how far the node has replicated other journals.
    pub journal: JournalReport,
    /// How much the node keeps.
    pub usage: UsageReport,
    /// What the node has counted since it was started. None while its statistics are switched off.
    pub statistics: Option<StatisticsReport>,
    /// What became of the messages that the node published.
    pub published: AccountingReport,
    /// What became of all messages that the node stored.
    pub stored: AccountingReport,
    /// The state of the store: `working`, `closed`, or `failed` and why. None if the node has no store.
    pub store: Option<String>,
    /// The licence that is in force for the node, if there is one.
    pub license: Option<LicenseReport>,
    /// The licence with its state, and the use of its seats. None if the node does not limit the number of nodes.
    pub licensing: Option<LicensingReport>,
    /// How nodes prove that they belong to the cluster.
    pub security: String,
    /// How WebSockets are served.
    pub websocket: WebSocketReport,
    /// The filter of the log lines that the application writes. None if operators cannot change it.
    pub log_filter: Option<String>,
    /// The current warnings.
    pub warnings: Vec<WarningReport>,
    /// How often clients were refused or slowed, by route and cause.
    pub refusals: Vec<RefusalCount>,
    /// The last 20 clients that were refused or slowed, the latest first.
    pub recent_refusals: Vec<RefusalReport>,
}

/// A node's server for clients.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ServerReport {
    /// The name of the library.
    pub name: String,
    /// The version of the library.
    pub version: String,
    /// The transports that clients may use.
    pub transports: Vec<String>,
    /// The first and the last version of the protocol between nodes that the node speaks.
    pub protocol: (u16, u16),
}

/// A route: the paths of a template, and their handler.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct RouteReport {
    /// The template of the paths.
    pub template: String,
    /// The kind of the route: `sessions`, or bare `websockets`.
    pub kind: String,
    /// The name of the handler. It is the template, unless the route was switched to another handler. None
    /// for bare `websockets`.
    pub handler: Option<String>,
}

/// A filter that messages pass.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct FilterReport {
    /// The name of the filter.
    pub name: String,
    /// The pattern of the topics that the filter sees.
    pub pattern: String,
    /// Whether the filter also sees each delivery to a client.
    pub deliveries: bool,
}

/// A node's limits.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct LimitsReport {
    /// Maximum number of messages in a topic.
    pub topic_messages: usize,
    /// Maximum size of a topic, in bytes.
    pub topic_bytes: usize,
    /// How long a message is kept for sessions that have not fetched it.
    pub unread_for_ms: u64,
    /// Maximum size of all topics together, in bytes.
    pub node_bytes: usize,
    /// How long people count as present once their last client is gone.
    pub presence_grace_ms: u64,
    /// How long a session is kept once its client is gone.
    pub session_kept_ms: u64,
    /// Maximum number of sessions.
    pub sessions: usize,
    /// Maximum number of topics.
    pub topics: usize,
    /// The durability level that a client's message must reach before it is acknowledged.
    pub durability: String,
    /// What happens to a client that reads too slowly.
    pub slow_consumers: String,
    /// Maximum number of clients connected to the node.
    pub connections: usize,
    /// Maximum number of waiting plain long polls.
    pub parked_polls: usize,
    /// Maximum total size of request bodies in progress, in bytes.
    pub posted_bytes: usize,
    /// Maximum total size of half-received WebSocket and gRPC messages, in bytes.
    pub partial_bytes: usize,
    /// How often the node sends heartbeats to clients that connect from now on.
    pub heartbeat_ms: u64,
    /// How long a connection stays open without a request.
    pub idle_connection_ms: u64,
    /// Maximum number of keys in a map.
    pub map_keys: usize,
    /// Maximum size of a map, in bytes.
    pub map_bytes: usize,
    /// Maximum number of keys in all maps together.
    pub total_map_keys: usize,
    /// Maximum size of all maps together, in bytes.
    pub total_map_bytes: usize,
    /// Maximum size of a table, in bytes.
    pub table_bytes: usize,
    /// Maximum size of all tables together, in bytes.
    pub total_table_bytes: usize,
}

/// A node's journal, and how far the node has replicated other journals.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct JournalReport {
    /// The number of the next operation in the node's journal.
    pub next: u64,
    /// The first operation of the node's journal that is not on its disk. None if the node has no working
    /// store.
    pub durable: Option<u64>,
    /// For each node, by id, the number of the first operation of its journal that this node lacks.
    pub origins: BTreeMap<String, u64>,
}

/// How much a node holds.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct UsageReport {
    /// The number of messages, in all topics.
    pub messages: usize,
    /// How much memory these messages take, in bytes.
    pub log_bytes: usize,
    /// The number of topics, without the private topics of sessions.
    pub topics: usize,
    /// The number of sessions in the cluster, attached or not.
    pub sessions: usize,
    /// The largest number of operations that this node keeps of any one node's journal.
    pub tail_operations: usize,
}

/// How WebSockets are served.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct WebSocketReport {
    /// The longest message that a client may send, in bytes.
    pub max_message_bytes: usize,
    /// How often the node sends a client a heartbeat.
    pub heartbeat_ms: u64,
}

/// A setting of a node. It contains no secret.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct SettingReport {
    /// What the setting concerns: `access`, `clients`, `topics`, `cluster` or `node`.
    pub group: String,
    /// Its name, which is mostly that of the builder's method.
    pub name: String,
    /// Its name for people.
    pub title: String,
    /// Its values, as text for people.
    pub values: Vec<String>,
    /// What applies instead, if there are no values.
    pub default: Option<String>,
}

/// Changes of limits. Limits that are not named stay as they are.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub(crate) struct LimitsPatch {
    /// Maximum number of messages in a topic, at least one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) topic_messages: Option<usize>,
    /// Maximum size of a topic in bytes, at least one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) topic_bytes: Option<usize>,
    /// How long a message is kept for sessions that have not fetched it, from a second to a day.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unread_for_ms: Option<u64>,
    /// Maximum size of all topics together, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) node_bytes: Option<usize>,
    /// How long people count as present once their last client is gone, up to an hour.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) presence_grace_ms: Option<u64>,
    /// How long a session is kept once its client is gone, from a second to a day.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) session_kept_ms: Option<u64>,
    /// Maximum number of sessions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sessions: Option<usize>,
    /// Maximum number of topics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) topics: Option<usize>,
    /// Maximum number of clients connected to a node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) connections: Option<usize>,
    /// Maximum number of waiting plain long polls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) parked_polls: Option<usize>,
    /// Maximum total size of request bodies in progress, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) posted_bytes: Option<usize>,
    /// How long a connection stays open without a request, from a second to a day.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) idle_connection_ms: Option<u64>,
    /// Maximum number of keys in a map.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) map_keys: Option<usize>,
    /// Maximum size of a map, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) map_bytes: Option<usize>,
    /// Maximum number of keys in all maps together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) total_map_keys: Option<usize>,
    /// Maximum size of all maps together, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) total_map_bytes: Option<usize>,
    /// Maximum size of a table, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) table_bytes: Option<usize>,
    /// Maximum size of all tables together, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) total_table_bytes: Option<usize>,
}

/// A [bridge](crate::Builder::bridge), as one node or the whole cluster sees it.
///
/// The counters omit messages whose acknowledgement timed out.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct BridgeReport {
    /// The bridge's name.
    pub name: String,
    /// `in` if messages flow from a broker into topics, `out` if they flow from topics to a broker.
    pub direction: String,
    /// The broker, and the stream or subject there.
    pub broker: String,
    /// The topics that the bridge forwards messages from or to.
    pub topics: String,
    /// `connected`, or `retrying` while the broker cannot be used. `standby` if another node runs the bridge.
    pub state: String,
    /// The id of the node that runs the bridge. None if no node does.
    pub node: Option<String>,
    /// How many messages the bridge has forwarded.
    pub messages: u64,
    /// How many messages the bridge skipped because the broker or this cluster did not accept them.
    pub refused: u64,
    /// How often the source had dropped messages before the bridge could read them.
    pub gaps: u64,
    /// How many messages were lost, as far as the source reports it.
    pub lost: u64,
    /// The last error or loss.
    pub last_error: Option<String>,
    /// The position in the topics up to which the bridge has forwarded messages to the broker.
    pub position: Option<String>,
}

/// The statistics of a node since it was started.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct StatisticsReport {
    /// The connections of clients, by transport.
    pub connections: Vec<ConnectionCount>,
    /// Connections of sessions that ended well: the client left, or was sent to another node.
    pub disconnects_clean: u64,
    /// Connections of sessions that ended otherwise.
    pub disconnects_dirty: u64,
    /// Connections of sessions that ended, by reason.
    pub disconnects: Vec<ReasonCount>,
    /// How many clients connected, by the browser in their `User-Agent`.
    pub browsers: Vec<BrowserCount>,
    /// Requests of clients.
    pub requests: u64,
    /// Messages of clients that handlers received.
    pub received: u64,
    /// Messages that a filter refused to publish.
    pub refused: u64,
    /// Messages that were handed to clients' connections.
    pub delivered: u64,
    /// Delivered messages that clients have confirmed.
    pub acknowledged: u64,
    /// How often a client got a gap.
    pub gaps: u64,
    /// How often a connected client read too slowly, and got a gap or was closed.
    pub slow: u64,
    /// Sessions that began on this node.
    pub sessions_begun: u64,
    /// Sessions that ended and whose handler ran on this node, by reason.
    pub sessions_closed: Vec<ReasonCount>,
    /// Polls that are waiting now.
    pub parked_polls: u64,
    /// The time from storing a message on the node to handing it to a connection. Measured for a sample of
    /// messages.
    pub delivery: TimesReport,
    /// The time from publishing a message on the node until all its recipients confirmed it. Measured for a sample of
    /// messages.
    pub settled: TimesReport,
    /// The time that handlers took for a call.
    pub handler: TimesReport,
}

/// The connections of clients by one transport.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ConnectionCount {
    /// The transport: `websocket`, `event_stream`, `streaming`, `long_polling`, `jsonp`, `grpc`,
    /// `socketio_websocket`, `socketio_polling`, or `websocket_bare`.
    pub transport: String,
    /// How many connections are open.
    pub open: u64,
    /// How many connections there were in total.
    pub total: u64,
}

/// How many clients used one browser.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct BrowserCount {
    /// The browser: `chrome`, `edge`, `firefox`, `opera`, `safari`, `other`, or `unnamed`.
    pub browser: String,
    /// How many clients connected.
    pub total: u64,
}

/// How many connections or sessions ended for one reason.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ReasonCount {
    /// The reason.
    pub reason: String,
    /// How many ended for this reason.
    pub total: u64,
}

/// How long something took, and how often it was measured.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct TimesReport {
    /// How often it was measured.
    pub count: u64,
    /// The mean duration.
    pub mean_ms: Option<f64>,
    /// The median duration, rounded up to the upper bound of its histogram bucket.
    pub p50_ms: Option<f64>,
    /// The 99th percentile, rounded up to the upper bound of its histogram bucket.
    pub p99_ms: Option<f64>,
}

/// Returns the reason why a connection ended, as one word.
pub(crate) fn detachment_name(why: Detachment) -> &'static str {
    match why {
        Detachment::Left => "left",
        Detachment::Lost => "lost",
        Detachment::NodeDied => "node_died",
        Detachment::NodeLeft => "node_left",
        Detachment::Resumed => "resumed",
        Detachment::Slow => "slow",
        Detachment::Violation => "violation",
        Detachment::Other => "other",
    }
}
