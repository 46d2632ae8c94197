//! Reports on nodes, their limits, links, bridges and statistics, and the cluster that they form.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{
    AccountingReport, LicenseReport, LicensingReport, RefusalCount, RefusalReport, SettingReport,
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
    /// The settings that have no other place in this report. Empty if the node is too old to report them.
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

/// A node as a member of the cluster.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct MemberReport {
    /// The id of the node, which is new at each start.
    pub id: String,
    /// The host name of the node's machine or container. None if the node did not answer, or is too old to say.
    pub host: Option<String>,
    /// The address at which peers reach the node.
    pub address: String,
    /// The state of the node: `active`, `draining`, `joining`, or `standby` while it waits for a seat.
    pub state: String,
    /// Whether this is the node that answers the request.
    #[serde(rename = "self")]
    pub this: bool,
    /// Whether the node answered in time. If not, the other fields hold what the other nodes know, or zero.
    pub answered: bool,
    /// The role that the application gave the node.
    pub role: Option<String>,
    /// The tags that the application gave the node.
    pub tags: BTreeMap<String, String>,
    /// The URL at which clients reach the node.
    pub url: Option<String>,
    /// The version of this library on the node.
    pub version: String,
    /// How long the node has been running.
    pub uptime_ms: u64,
    /// How many sessions are attached to the node.
    pub sessions: usize,
    /// How many clients are connected to the node, by transport.
    pub connections: BTreeMap<String, u64>,
    /// What the node has counted since it was started.
    pub totals: TotalsReport,
    /// The node's relay. None if its application has no PostgreSQL database.
    pub relay: Option<RelayReport>,
}

/// A member that has gone without a drain: it has crashed, hangs or is cut off.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct MissingMemberReport {
    /// The id that the node had.
    pub id: String,
    /// The address at which its peers reached it.
    pub address: String,
    /// When it was found missing. The time for which all nodes were down may be left out.
    pub since_ms: u64,
}

/// One node's relay, which publishes the events that PostgreSQL has committed.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct RelayReport {
    /// Whether this node is the one that publishes. The others report no backlog.
    pub is_active: bool,
    /// How many committed events waited at the last count. Beyond 500,000, it is an estimate. With an
    /// `error`, it may be out of date.
    pub backlog: u64,
    /// How old the oldest of them was, or for how long the relay has failed.
    pub age_ms: u64,
    /// Why the relay cannot read its events.
    pub error: Option<String>,
}

/// The totals of a node since it was started. Zero while its statistics are switched off.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct TotalsReport {
    /// Messages that clients sent to the node.
    pub received: u64,
    /// Messages that the node handed to its clients' connections.
    pub delivered: u64,
    /// Delivered messages that clients have confirmed.
    pub acknowledged: u64,
    /// Messages that were published on the node.
    pub published: u64,
}

/// A link between two nodes, as one of them sees it.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct LinkReport {
    /// The id of the node that reports this.
    pub from: String,
    /// The id of the peer.
    pub to: String,
    /// The address from which the peer sends.
    pub address: String,
    /// The round-trip time to the peer, in microseconds.
    pub rtt_us: u64,
    /// How many operations of the node's journal the peer has not confirmed.
    pub lag: u64,
    /// How many frames wait to be sent, not counting those that replicate the journal.
    pub queued: usize,
    /// Bytes sent, in datagrams.
    pub sent_bytes: u64,
    /// Bytes received, in datagrams.
    pub received_bytes: u64,
    /// Packets that were lost, and sent again.
    pub lost_packets: u64,
}

/// A report on a whole cluster, from what one node knows and the others answer.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ClusterReport {
    /// The cluster's name.
    pub name: String,
    /// The nodes, ordered by id.
    pub nodes: Vec<MemberReport>,
    /// The ids of the nodes that did not answer in time. What only they know is missing here.
    pub unanswered: Vec<String>,
    /// The members that have gone without a drain, until they are replaced or dismissed.
    pub missing: Vec<MissingMemberReport>,
    /// The ids of the `missing` members.
    pub vanished: Vec<String>,
    /// The number of sessions, attached or not.
    pub sessions: usize,
    /// The number of topics, without the private topics of sessions.
    pub topics: usize,
    /// What became of the messages that were published on the nodes that answered.
    pub accounting: AccountingReport,
    /// The links between the nodes, each as both of its ends see it.
    pub links: Vec<LinkReport>,
    /// The licence that is in force, if there is one.
    pub license: Option<LicenseReport>,
    /// The licence with its state, and the use of its seats. None if the number of nodes is not limited.
    pub licensing: Option<LicensingReport>,
    /// The current warnings of the nodes that answered.
    pub warnings: Vec<WarningReport>,
    /// When the report was made.
    pub at_ms: u64,
}

/// A condition that an operator should look at: a limit that is reached or nearly so, or a store that does
/// not work.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct WarningReport {
    /// The kind of the warning, which stays the same between versions: `origins`, `sessions`,
    /// `snapshot_refused`, `snapshot_not_taken`, `store`, `topics` or `unconfirmed_operations`. Later
    /// versions may add kinds.
    pub kind: String,
    /// The id of the node that reports this.
    pub node: String,
    /// The problem, and what to do about it.
    pub message: String,
}

/// Changes of limits. Limits that are not named stay as they are.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct LimitsPatch {
    /// Maximum number of messages in a topic, at least one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic_messages: Option<usize>,
    /// Maximum size of a topic in bytes, at least one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic_bytes: Option<usize>,
    /// How long a message is kept for sessions that have not fetched it, from a second to a day.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unread_for_ms: Option<u64>,
    /// Maximum size of all topics together, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_bytes: Option<usize>,
    /// How long people count as present once their last client is gone, up to an hour.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub presence_grace_ms: Option<u64>,
    /// How long a session is kept once its client is gone, from a second to a day.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session_kept_ms: Option<u64>,
    /// Maximum number of sessions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sessions: Option<usize>,
    /// Maximum number of topics.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topics: Option<usize>,
    /// Maximum number of clients connected to a node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connections: Option<usize>,
    /// Maximum number of waiting plain long polls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parked_polls: Option<usize>,
    /// Maximum total size of request bodies in progress, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub posted_bytes: Option<usize>,
    /// How long a connection stays open without a request, from a second to a day.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub idle_connection_ms: Option<u64>,
    /// Maximum number of keys in a map.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub map_keys: Option<usize>,
    /// Maximum size of a map, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub map_bytes: Option<usize>,
    /// Maximum number of keys in all maps together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total_map_keys: Option<usize>,
    /// Maximum size of all maps together, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total_map_bytes: Option<usize>,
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
