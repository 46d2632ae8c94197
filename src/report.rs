//! Reports on a running node and its cluster, as plain data for people and machines.
//!
//! Ids, names and addresses are text here. Times are milliseconds since the Unix epoch. Durations are in
//! milliseconds unless their name says otherwise. Later versions only add fields.

mod call;
mod license;
mod message;
mod node;
mod refusal;
mod session;

use std::num::NonZeroUsize;

use serde::{Deserialize, Serialize};

pub(crate) use call::{CallFilter, FailedCallReport, RecentCalls};
pub use license::{LicenseReport, LicensingReport, PeakReport, RefusedNodeReport, SpareSeatReport};
pub use message::{
    AccountingReport, DroppedReport, FateReport, MessageDetails, MessageEntry, ReaderReport,
    ScheduleReport, SubscriptionReport, TopicReport,
};
pub(crate) use node::detachment_name;
pub use node::{
    BridgeReport, BrowserCount, ClusterReport, ConnectionCount, FilterReport, JournalReport,
    LimitsPatch, LimitsReport, LinkReport, MemberReport, MissingMemberReport, NodeReport,
    ReasonCount, RelayReport, RouteReport, ServerReport, StatisticsReport, TimesReport,
    TotalsReport, UsageReport, WarningReport, WebSocketReport,
};
pub use refusal::{RefusalCount, RefusalReport};
pub(crate) use session::end_of;
pub use session::{
    ConnectionReport, ExplanationReport, KeptReport, MembershipReport, PersonReport,
    PresenceReport, RequestReport, SessionDetails, SessionFilter, SessionReport, StepReport,
};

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

/// An event of the cluster, as followers receive it.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct EventReport {
    /// The kind of the event: `node.joined`, `session.closed`, `audit`, and so on.
    #[serde(rename = "type")]
    pub kind: String,
    /// When this node learned of the event.
    pub at_ms: u64,
    /// The id of the node that the event concerns.
    pub node: String,
    /// The subject of the event: a session, a topic or a message.
    pub subject: String,
    /// The details, as text for people.
    pub detail: String,
}

/// An action of an operator, or an attempt. Each text is cut after 512 bytes, and then ends in `...`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct AuditEntry {
    /// The number of the entry, counted on its node.
    pub number: u64,
    /// When the action ended.
    pub at_ms: u64,
    /// The id of the node that received the request.
    pub node: String,
    /// The name of the operator.
    pub who: String,
    /// The action.
    pub what: String,
    /// The target of the action. If the operator's role did not allow the action, the path of the request.
    pub target: String,
    /// Whether the action was done. If not, nothing was changed, unless `detail` says otherwise.
    pub done: bool,
    /// What went wrong, if anything did: why the action was not done, or on which nodes it was not done.
    pub detail: String,
    /// The published text, if the action published one.
    pub message: Option<String>,
}

/// One page of a list, and where the next one begins.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Page<T> {
    /// The items of this page.
    pub items: Vec<T>,
    /// The value of `after` that returns the next page. None if this was the last.
    pub next: Option<String>,
    /// The length of the whole list, if it is known.
    pub total: Option<usize>,
    /// The ids of the nodes that were asked for some of the items and did not answer within a second. What
    /// only they know is missing.
    pub unanswered: Vec<String>,
}

impl<T> Page<T> {
    /// Returns the first `limit` items of a list. Each comes with the key from which the next page continues.
    pub(crate) fn first(
        mut list: impl Iterator<Item = (impl ToString, T)>,
        limit: NonZeroUsize,
    ) -> Self {
        let (keys, items): (Vec<_>, _) = list.by_ref().take(limit.get()).unzip();
        let next = list.next().and_then(|_| keys.last()).map(ToString::to_string);
        Self { items, next, total: None, unanswered: Vec::new() }
    }
}
