//! Reports on a node and on what it knows, as plain data, and the limits on the time that they take.

#[cfg(feature = "control")]
mod calls;
mod sessions;
pub(super) mod throttle;
mod topics;

use std::{
    sync::Arc,
    time::{Duration, Instant, SystemTime},
};

use super::{Limits, Node, operator_requests::OperatorRequest, warnings};
use crate::{
    api::directory::RouteInfo,
    base::{clock, system::process},
    hub::{FilterInfo, connection::Transport},
    id::{NodeId, SessionId},
    proto,
    proto::{Core, Member, wire::MAX_MESSAGE_BYTES},
    report::{
        AccountingReport, ClusterReport, FilterReport, JournalReport, LicenseReport,
        LicensingReport, LimitsReport, MemberReport, NodeReport, RouteReport, ServerReport,
        UsageReport, WarningReport, WebSocketReport,
    },
    store::StoreState,
};

/// How many topics or sessions are searched before the core's lock is released.
const SLICE: usize = 256;

/// In lists, how many of a topic's newest messages are checked to count a session's pending ones.
const PENDING_WITHIN: usize = 128;

/// How many pairs of a message and a session are compared under the core's lock: 100 messages
/// and 1,000 sessions take about a millisecond.
const MAX_COMPARED: usize = 100_000;

/// How many of the latest refusals a report lists.
pub(super) const MAX_REFUSALS: usize = 20;

impl Node {
    /// Returns this node's report on itself.
    pub(crate) fn own_report(&self) -> NodeReport {
        let own_limits = self.limits();
        let refusals = self.inner.hub.gate().refusals();
        let licensing = self.licensing();
        let mut report = NodeReport {
            member: with_standby(self.own_member_report(), licensing.as_ref()),
            cluster: self.inner.mesh.cluster().to_owned(),
            server: self.server_report(),
            routes: self.routes().into_iter().map(route).collect(),
            handlers: self.handlers(),
            filters: self.filters().into_iter().map(filter).collect(),
            removed_filters: self.inner.hub.filters().removed().into_iter().map(filter).collect(),
            settings: self.settings(),
            links: self.inner.mesh.links(),
            statistics: self.statistics_report(),
            log_filter: self.log_filter(),
            warnings: self.warning_reports(),
            refusals: refusals.counts(),
            recent_refusals: refusals.recent(self.id(), MAX_REFUSALS, |_| true),
            store: self.store_state().map(|state| store(&state)),
            license: in_force(licensing.as_ref()),
            licensing,
            security: self.inner.mesh.security().to_owned(),
            websocket: WebSocketReport {
                max_message_bytes: MAX_MESSAGE_BYTES,
                heartbeat_ms: millis(own_limits.heartbeat),
            },
            ..NodeReport::default()
        };
        self.inner.hub.with(|core, _| {
            let accounting = core.accounting();
            report.published = AccountingReport::published(&accounting);
            report.stored = AccountingReport::stored(&accounting);
            report.journal = journal(core, self.id());
            report.usage = usage(core);
            report.limits = limits(core.limits(), &own_limits);
        });
        report
    }

    /// Returns the same report, for tests.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    pub fn report(&self) -> NodeReport {
        self.own_report()
    }

    /// Asks a node of the cluster for its report on itself.
    ///
    /// # Errors
    ///
    /// `AskError` says why the node did not answer.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    #[cfg(feature = "control")]
    pub(crate) async fn report_of(&self, node: NodeId) -> Result<NodeReport, super::AskError> {
        let mut report: NodeReport = self.ask(node, &OperatorRequest::Node).await?;
        report.member.this = node == self.id();
        Ok(report)
    }

    /// Returns a report on the whole cluster, from what this node knows and the others answer within a
    /// second.
    ///
    /// The report lists current warnings, as do `exosphere top`, `exosphere members` and `GET /api/v1/cluster`. A
    /// node also logs each warning with advice, at most once a minute.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn cluster_report(&self) -> ClusterReport {
        let licensing = self.licensing();
        let mut cluster = ClusterReport {
            name: self.inner.mesh.cluster().to_owned(),
            at_ms: now_ms(),
            license: in_force(licensing.as_ref()),
            #[cfg(feature = "tables")]
            tables: self.tables_report(),
            ..ClusterReport::default()
        };
        self.inner.hub.with(|core, _| {
            cluster.sessions = core.replica().session_count();
            cluster.topics = core.replica().topics().named();
        });
        let roster = self.members().current();
        for (node, answer) in self.ask_all::<NodeReport>(&OperatorRequest::Node).await {
            match answer {
                Ok(report) => {
                    cluster.accounting.add(&report.published);
                    cluster.links.extend(report.links);
                    cluster.warnings.extend(report.warnings);
                    let this = node == self.id();
                    cluster.nodes.push(MemberReport { this, ..report.member });
                }
                Err(_) => {
                    cluster.unanswered.push(node.to_string());
                    cluster.nodes.extend(roster.get(node).map(member));
                }
            }
        }
        cluster.missing = self.missing_members();
        cluster.vanished = cluster.missing.iter().map(|member| member.id.clone()).collect();
        let nodes = cluster.nodes.into_iter();
        cluster.nodes = nodes.map(|member| with_standby(member, licensing.as_ref())).collect();
        ClusterReport { licensing, ..cluster }
    }

    /// Returns the node's current warnings, including those about licences.
    fn warning_reports(&self) -> Vec<WarningReport> {
        let mut warnings = warnings::current(&self.inner.hub, self.inner.member_settings);
        let of_license = self.inner.mesh.enforcer().map(|enforcer| enforcer.lock().warnings());
        for (kind, message) in of_license.unwrap_or_default() {
            warnings.push(WarningReport {
                kind: kind.to_owned(),
                node: self.id().to_string(),
                message,
            });
        }
        warnings
    }

    /// Builds the member report of this node.
    fn own_member_report(&self) -> MemberReport {
        let announcement = Arc::new(self.inner.mesh.announcement());
        MemberReport {
            this: true,
            answered: true,
            host: process::host_name(),
            version: VERSION.to_owned(),
            uptime_ms: millis(clock::now().saturating_duration_since(self.inner.started_at)),
            sessions: self.inner.hub.with(|core, _| core.view().attached()),
            connections: self.open_connections(),
            totals: self.totals(),
            #[cfg(feature = "sqlx-0_9")]
            relay: self
                .inner
                .database
                .as_ref()
                .map(|database| database.status.report(clock::now())),
            ..member(&Member::new(self.id(), self.addr(), Some(announcement)))
        }
    }

    fn server_report(&self) -> ServerReport {
        let protocol = self.inner.mesh.announcement().protocol;
        let transports = self.inner.server.connect_policy().transports();
        ServerReport {
            name: env!("CARGO_PKG_NAME").to_owned(),
            version: VERSION.to_owned(),
            transports: transports.map(Transport::name).map(str::to_owned).collect(),
            protocol: (protocol.min, protocol.max),
        }
    }
}

const VERSION: &str = env!("CARGO_PKG_VERSION");

fn route(route: RouteInfo) -> RouteReport {
    let kind = if route.handler.is_some() { "sessions" } else { "websockets" };
    RouteReport { template: route.template, kind: kind.to_owned(), handler: route.handler }
}

fn filter(filter: FilterInfo) -> FilterReport {
    let FilterInfo { name, pattern, deliveries } = filter;
    FilterReport { name, pattern, deliveries }
}

/// Builds a member's report from only what that node has announced. Nothing more is known of a node that did not
/// answer.
fn member(member: &Member) -> MemberReport {
    MemberReport {
        id: member.id.to_string(),
        address: member.addr.to_string(),
        state: member.state().to_string(),
        this: member.this,
        role: member.role().map(str::to_owned),
        tags: member.tags().clone(),
        url: member.url().map(str::to_owned),
        ..MemberReport::default()
    }
}

/// Reports the number of the next operation in each journal that this node applies, and how much of its own is on
/// disk.
fn journal(core: &Core, own_id: NodeId) -> JournalReport {
    let applied = core.replica().applied();
    JournalReport {
        next: applied.get(own_id).get(),
        durable: core.durable().map(crate::id::Seq::get),
        origins: applied.iter().map(|(node, next)| (node.to_string(), next.get())).collect(),
    }
}

/// Reports how many messages, topics, sessions and journal operations this node holds.
fn usage(core: &Core) -> UsageReport {
    let usage = core.view().usage();
    UsageReport {
        messages: usage.messages,
        log_bytes: usage.log_bytes,
        topics: core.replica().topics().named(),
        sessions: core.replica().session_count(),
        tail_operations: usage.tail_ops,
    }
}

/// Reports the limits in force. A memory budget may have lowered those of the core below `node_limits`.
fn limits(limits: &proto::CoreLimits, node_limits: &Limits) -> LimitsReport {
    LimitsReport {
        topic_messages: limits.log.messages.get(),
        topic_bytes: limits.log.bytes.get(),
        unread_for_ms: millis(limits.log.unread_for),
        node_bytes: limits.logs_bytes,
        presence_grace_ms: millis(limits.presence_grace),
        session_kept_ms: millis(limits.session_kept),
        sessions: limits.sessions,
        topics: limits.topics,
        durability: format!("{:?}", limits.durability),
        slow_consumers: format!("{:?}", limits.slow_consumers),
        connections: node_limits.connections,
        parked_polls: node_limits.parked_polls,
        posted_bytes: node_limits.posted_bytes,
        partial_bytes: node_limits.partial_bytes,
        heartbeat_ms: millis(node_limits.heartbeat),
        idle_connection_ms: millis(node_limits.idle_connection),
        map_keys: limits.maps.keys,
        map_bytes: limits.maps.bytes,
        total_map_keys: limits.maps.total_keys,
        total_map_bytes: limits.maps.total_bytes,
        table_bytes: node_limits.table_bytes,
        total_table_bytes: node_limits.total_table_bytes,
    }
}

fn store(state: &StoreState) -> String {
    match state {
        StoreState::Working => "working".to_owned(),
        StoreState::Failed { reason } => format!("failed: {reason}"),
        StoreState::Closed => "closed".to_owned(),
    }
}

fn in_force(licensing: Option<&LicensingReport>) -> Option<LicenseReport> {
    licensing?.license.clone().filter(|license| matches!(&*license.state, "valid" | "grace"))
}

/// Gives a member the state `standby` if it waits for a seat. It announces only that it is joining.
fn with_standby(mut member: MemberReport, licensing: Option<&LicensingReport>) -> MemberReport {
    if member.state == "joining"
        && licensing.is_some_and(|seats| seats.standbys.contains(&member.id))
    {
        member.state = "standby".to_owned();
    }
    member
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns a function that converts an instant to milliseconds since the Unix epoch, by the current time of
/// the clock.
pub(super) fn calendar() -> impl Fn(Instant) -> u64 {
    let now = clock::now();
    let now_ms = now_ms();
    move |at| now_ms.saturating_sub(millis(now.saturating_duration_since(at)))
}

pub(crate) fn now_ms() -> u64 {
    since_epoch_ms(clock::calendar())
}

fn since_epoch_ms(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, millis)
}

impl Node {
    /// Waits for the inspection throttle, and then calls `read` under the core's lock.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future unblocks the next caller, which still waits as long as the inspections before require.
    pub(super) async fn inspect<T>(&self, read: impl FnOnce(&Core) -> T) -> T {
        self.inspect_session(None, read).await
    }

    /// Does the same as [`inspect`](Self::inspect), to read which messages the client of `session` has received.
    pub(super) async fn inspect_session<T>(
        &self,
        session: Option<SessionId>,
        read: impl FnOnce(&Core) -> T,
    ) -> T {
        self.inner.inspections.read(&self.inner.hub, session, read).await
    }
}
