//! The report on a whole cluster: its members, their links and their warnings.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{AccountingReport, LicenseReport, LicensingReport, TablesReport};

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
    /// The tables, as the node that answers sees them. None while it has none.
    pub tables: Option<TablesReport>,
    /// The current warnings of the nodes that answered.
    pub warnings: Vec<WarningReport>,
    /// When the report was made.
    pub at_ms: u64,
}

/// A node as a member of the cluster.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct MemberReport {
    /// The id of the node, which is new at each start.
    pub id: String,
    /// The host name of the node's machine or container. None if the node did not answer.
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

/// A condition that an operator should look at: a limit that is reached or nearly so, or a store that does
/// not work.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct WarningReport {
    /// The kind of the warning, which stays the same between versions: for example `no_majority`, `sessions` or
    /// `store`. `docs/observability.md` lists the kinds, and later versions may add some.
    pub kind: String,
    /// The id of the node that reports this.
    pub node: String,
    /// The problem, and what to do about it.
    pub message: String,
}
