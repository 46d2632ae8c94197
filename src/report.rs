//! The [report on a cluster](crate::Node::cluster_report), as plain data. Tower Control's HTTP API has further reports.
//!
//! Ids, names and addresses are text here. Times are milliseconds since the Unix epoch. Durations are in
//! milliseconds unless their name says otherwise. Later versions only add fields.
#![cfg_attr(not(feature = "control"), allow(dead_code, reason = "most are for Tower Control"))]

mod call;
mod cluster;
mod license;
mod message;
#[cfg_attr(not(feature = "sim"), expect(unreachable_pub, reason = "only tests get these reports"))]
mod node;
#[cfg_attr(not(feature = "sim"), expect(unreachable_pub, reason = "only tests get these reports"))]
mod refusal;
mod session;
mod tables;

use std::num::NonZeroUsize;

use serde::{Deserialize, Serialize};

pub(crate) use call::{CallFilter, FailedCallReport, RecentCalls};
pub use cluster::{
    ClusterReport, LinkReport, MemberReport, MissingMemberReport, RelayReport, TotalsReport,
    WarningReport,
};
pub use license::{LicenseReport, LicensingReport, PeakReport, RefusedNodeReport, SpareSeatReport};
pub use message::{AccountingReport, DroppedReport};
pub(crate) use message::{
    FateReport, MessageDetails, MessageEntry, ReaderReport, ScheduleReport, SubscriptionReport,
    TopicReport,
};
pub(crate) use session::{
    ConnectionReport, ExplanationReport, MembershipReport, PersonReport, PresenceReport,
    RequestReport, SessionDetails, SessionFilter, SessionReport, StepReport, end_of,
};
pub use tables::{RecoveryReport, TableMemberReport, TablesReport};

// The tests of this repository read a node's own report. It may change at any time.
#[cfg(feature = "sim")]
#[doc(hidden)]
pub use self::{node::*, refusal::*};
#[cfg(not(feature = "sim"))]
pub(crate) use self::{node::*, refusal::*};

/// An event of the cluster, as followers receive it.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct EventReport {
    /// The kind of the event: `node.joined`, `session.closed`, `audit`, and so on.
    #[serde(rename = "type")]
    pub(crate) kind: String,
    /// When this node learned of the event.
    pub(crate) at_ms: u64,
    /// The id of the node that the event concerns.
    pub(crate) node: String,
    /// The subject of the event: a session, a topic or a message.
    pub(crate) subject: String,
    /// The details, as text for people.
    pub(crate) detail: String,
}

/// An action of an operator, or an attempt. Each text is cut after 512 bytes, and then ends in `...`.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct AuditEntry {
    /// The number of the entry, counted on its node.
    pub(crate) number: u64,
    /// When the action ended.
    pub(crate) at_ms: u64,
    /// The id of the node that received the request.
    pub(crate) node: String,
    /// The name of the operator.
    pub(crate) who: String,
    /// The action.
    pub(crate) what: String,
    /// The target of the action. If the operator's role did not allow the action, the path of the request.
    pub(crate) target: String,
    /// Whether the action was done. If not, nothing was changed, unless `detail` says otherwise.
    pub(crate) done: bool,
    /// What went wrong, if anything did: why the action was not done, or on which nodes it was not done.
    pub(crate) detail: String,
    /// The published text, if the action published one.
    pub(crate) message: Option<String>,
}

/// One page of a list, and where the next one begins.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
pub(crate) struct Page<T> {
    /// The items of this page.
    pub(crate) items: Vec<T>,
    /// The value of `after` that returns the next page. None if this was the last.
    pub(crate) next: Option<String>,
    /// The length of the whole list, if it is known.
    pub(crate) total: Option<usize>,
    /// The ids of the nodes that were asked for some of the items and did not answer within a second. What
    /// only they know is missing.
    pub(crate) unanswered: Vec<String>,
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
