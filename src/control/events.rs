//! The event stream of Tower Control. It is a topic on a hub of its own: operators can read it over every
//! transport that clients have, and an operator who is briefly disconnected misses nothing.
//!
//! The hub has no links, so events reach neither a peer's journal nor the figures of the cluster.

use std::{num::NonZeroUsize, sync::Arc, time::Duration};

use tokio::sync::broadcast::error::RecvError;
use tracing::Span;

use super::{
    admin::Feed,
    state::SharedState,
    streams::{ATMOSPHERE_PATH, PATH, publish, report},
};
use crate::{
    api::{
        directory::{Route, RouteTable},
        handler::{AnyHandler, Handler},
        session::Session,
        topic::Topic,
    },
    calls::Routes,
    hub::Hub,
    id::{NodeId, TopicName},
    license::License,
    message::Message,
    node::Node,
    proto::{Close, CloseCode, CoreLimits, LogLimits, MemberEvent, NodeEvent},
    report::{AuditEntry, EventReport, detachment_name, end_of},
    server::{BrowserCookies, ConnectPolicy, Hosts, Server, service::NodeService},
};

/// Maximum number of events kept for disconnected operators.
const MAX_KEPT: NonZeroUsize = NonZeroUsize::new(10_000).expect("not zero");

/// How long an operator can be disconnected without missing events, even if this node does not know the
/// operator's session.
const KEPT_FOR: Duration = Duration::from_secs(30);

/// Maximum number of operators that follow the events. At the limit, the one disconnected for the longest
/// is removed, so that nobody can block others by reconnecting again and again.
const MAX_FOLLOWERS: usize = 256;

/// The publishing side of a node's event streams.
pub(super) struct Events {
    topic: Topic,
    /// The topic that carries the events in Atmosphere's format. `feed` is its handler, and counts published
    /// messages.
    atmosphere_topic: Topic,
    feed: Arc<Feed>,
    hub: Arc<Hub>,
}

/// Handler of the operators who follow the events. They may not send anything.
struct Followers;

impl Handler for Followers {
    async fn message(&self, _: &Session, _: Message) -> Result<(), Close> {
        Err(Close::new(CloseCode::Policy, "this stream is read-only"))
    }
}

impl Events {
    /// Creates the two event streams of Tower Control for `node`, its own and Atmosphere's, and the service that serves
    /// them for `hosts`. Each stream is a topic in a separate hub, apart from the application's topics.
    ///
    /// That hub has the node's id, which is new at each start. So a client with a position from before the start, or
    /// from another node, receives all recent events that are kept, even those from before anybody followed.
    pub(super) fn new(node: &Node, hosts: Hosts) -> (Self, NodeService) {
        let tasks = node.client_tasks();
        let feed = Arc::new(Feed::new(node.clone()));
        let routes: [(_, Arc<dyn AnyHandler>); 2] =
            [(PATH, Arc::new(Followers)), (ATMOSPHERE_PATH, feed.clone())];
        let mut table = RouteTable::default();
        for (path, handler) in routes {
            let route = Route::sessions(path, handler);
            table.insert(path, route).expect("the template is a plain path");
        }
        let log = LogLimits { messages: MAX_KEPT, floor: KEPT_FOR, ..LogLimits::default() };
        let limits = CoreLimits {
            log,
            session_kept: KEPT_FOR,
            sessions: MAX_FOLLOWERS,
            ..CoreLimits::default()
        };
        let hub = Arc::new(Hub::new(node.id(), limits, tasks.clone()));
        let span = Span::current();
        let clients = tasks.clone();
        let members = node.members();
        let routes = Routes::new(table, Arc::clone(&hub), clients, members, span.clone());
        let hub_to_sweep = Arc::clone(&hub);
        tasks.spawn(span, async move { hub_to_sweep.sweep().await });
        let posted_bytes = 0;
        let partial_bytes = 1 << 20;
        let connect_policy = ConnectPolicy {
            hosts,
            evicts_detached_sessions: true,
            ..ConnectPolicy::new(posted_bytes, partial_bytes, MAX_FOLLOWERS)
        };
        let browser_cookies = BrowserCookies::default();
        let server = Server::new(
            Arc::clone(&hub),
            routes,
            tasks.clone(),
            connect_policy,
            Arc::new(browser_cookies),
            Span::current(),
        );
        let topic = |path| {
            let name = TopicName::parse(path).expect("the template is a plain path");
            Topic::new(name, Arc::clone(&hub))
        };
        let service = NodeService::http(Arc::new(server));
        (Self { topic: topic(PATH), atmosphere_topic: topic(ATMOSPHERE_PATH), feed, hub }, service)
    }

    /// Publishes the events of both streams, until the node shuts down.
    pub(super) async fn run(self, state: SharedState) {
        let node = &state.node;
        let sources = futures_util::future::join5(
            self.end_streams_after_removals(&state),
            self.forward_events(node),
            self.forward_licenses(node),
            state.tracker.run(node, &self.topic),
            self.feed.run(&state.broadcasters, &self.atmosphere_topic),
        );
        node.client_tasks().until_cancelled(sources).await;
        // An application's own server would wait for these streams for ever.
        self.hub.end_attachments(&Close::new(CloseCode::GoingAway, "the node is shutting down"));
    }

    /// Ends all event streams whenever a token is removed, so that their clients must authenticate again. Any session
    /// may have been resumed with that token. Clients that reconnect with their positions miss nothing.
    async fn end_streams_after_removals(&self, state: &SharedState) {
        loop {
            state.tokens.removal().await;
            for session in [self.topic.members(), self.atmosphere_topic.members()].concat() {
                self.hub.end(session, Close::new(CloseCode::GoingAway, "the tokens have changed"));
            }
        }
    }

    /// Publishes membership changes, the node's events and audit entries to the event stream.
    async fn forward_events(&self, node: &Node) {
        let mut members = node.member_events();
        let mut events = node.events();
        let mut audit = node.audit_log().follow();
        loop {
            let event = tokio::select! {
                event = members.next() => event.as_ref().map(member_event),
                event = events.next() => event.map(|event| node_event(node.id(), event)),
                entry = audit.recv() => match entry {
                    Err(RecvError::Lagged(missed)) => Some(report("events.missed", node.id(), missed, "too many actions")),
                    entry => entry.ok().map(audit_event),
                },
            };
            let Some(event) = event else { return };
            publish(&self.topic, &event);
        }
    }

    /// Publishes an event whenever the licence in force changes.
    async fn forward_licenses(&self, node: &Node) {
        let Some(mut licenses) = node.licenses() else { return };
        licenses.mark_unchanged();
        while licenses.changed().await.is_ok() {
            let event = license_event(node.id(), licenses.borrow_and_update().as_ref());
            publish(&self.topic, &event);
        }
    }
}

/// Converts an event that node `own` observed, locally or through its peers, into a report for the event stream.
fn node_event(own: NodeId, event: NodeEvent) -> EventReport {
    match event {
        NodeEvent::SessionAttached { session, node, path, resumed } => {
            let detail = if resumed { format!("back at {path}") } else { format!("at {path}") };
            report("session.attached", node, session, detail)
        }
        NodeEvent::SessionDetached { session, node, why } => {
            report("session.detached", node, session, detachment_name(why))
        }
        NodeEvent::SessionClosed { session, node, reason } => {
            report("session.closed", node, session, format!("{reason:?}"))
        }
        NodeEvent::Gap { session, topic } => report("session.gap", own, session, topic),
        NodeEvent::TopicOpened(topic) => report("topic.opened", own, topic, ""),
        NodeEvent::TopicClosed(topic) => report("topic.closed", own, topic, ""),
        NodeEvent::Dropped { topic, ending, messages } => {
            let (how, cause) = end_of(ending);
            let cause = cause.map(|cause| format!(": {cause}")).unwrap_or_default();
            report("message.dropped", own, topic, format!("{messages} {how}{cause}"))
        }
        NodeEvent::Missed(missed) => report("events.missed", own, missed, "too many events"),
    }
}

/// Returns the event that reports a change of node `own`'s licence. `None` means that it now has no licence.
fn license_event(own: NodeId, license: Option<&License>) -> EventReport {
    match license.map(License::grant) {
        Some(grant) => {
            let nodes = if grant.max_nodes.get() == 1 { "node" } else { "nodes" };
            let detail = format!("{}: {} {nodes}", grant.customer, grant.max_nodes);
            report("license.changed", own, &grant.id, detail)
        }
        None => report("license.changed", own, "", "no licence in force"),
    }
}

fn audit_event(entry: AuditEntry) -> EventReport {
    let AuditEntry { node, who, what, target, done, detail, .. } = entry;
    let result = if done { "done" } else { "refused" };
    report("audit", node, target, format!("{who}: {what}: {result} {detail}").trim_end())
}

/// Converts a membership change into a report for the event stream.
fn member_event(event: &MemberEvent) -> EventReport {
    let (kind, member) = match event {
        MemberEvent::Joined(member) => ("node.joined", member),
        MemberEvent::Draining(member) => ("node.draining", member),
        MemberEvent::Left(member) => ("node.left", member),
        MemberEvent::Died(member) => ("node.died", member),
        MemberEvent::Replaced(member) => ("node.replaced", member),
        _ => return report("node.missed", "", "", event),
    };
    report(kind, member.id, member.addr, event)
}
