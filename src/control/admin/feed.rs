//! Events for Atmosphere's dashboard, sent a few times a second while somebody follows them.
//!
//! A client follows the events by reading their topic, which is called `stream` here. In Atmosphere's terms, a
//! broadcaster is a topic, and a resource is a session. A destroyed broadcaster is one that an operator has emptied.

use std::{collections::BTreeMap, mem::take, time::Duration};

use serde_json::{Value, json};
use tokio::{
    sync::{Mutex, Notify, broadcast::error::RecvError},
    time::MissedTickBehavior,
};

use super::{
    action_of,
    broadcasters::{Broadcasters, MAX_ITEMS},
    transport_of,
};
use crate::{
    api::{handler::Handler, session::Session, topic::Topic},
    control::{operator::EMPTY_TOPIC, streams},
    hub::Incident,
    message::Message,
    node::{Node, now_ms},
    proto::{Close, CloseCode, CloseReason, NodeEvent},
    report::AuditEntry,
};

/// How often to look for new messages and to send the events.
const FLUSH_EVERY: Duration = Duration::from_millis(250);

/// Maximum number of events that wait to be sent. At the limit, further events are dropped.
const MAX_WAITING: usize = 1_000;

/// For each topic, how many messages it has had and how many sessions it has.
type Counts = BTreeMap<String, (u64, usize)>;

/// Handler of the clients that follow the events. They may not send anything. Messages published before the
/// first client connected are not reported.
pub(in crate::control) struct Feed {
    node: Node,
    /// The topics' counts at the last check. `None` while no client follows the events.
    last_counts: Mutex<Option<Counts>>,
    client_joined: Notify,
}

impl Handler for Feed {
    /// Subscribes a new client to the event feed, and wakes the feed's task. For the first client, records each topic's
    /// current message count, so that only later messages are reported.
    async fn ready(&self, session: &Session) -> Result<(), Close> {
        session.join(streams::ATMOSPHERE_PATH).await?;
        self.client_joined.notify_one();
        let mut last_counts = self.last_counts.lock().await;
        if last_counts.is_none() {
            *last_counts = Some(self.count().await);
        }
        Ok(())
    }

    async fn message(&self, _: &Session, _: Message) -> Result<(), Close> {
        Err(Close::new(CloseCode::Policy, "this stream is read-only"))
    }
}

impl Feed {
    pub(in crate::control) fn new(node: Node) -> Self {
        Self { node, last_counts: Mutex::default(), client_joined: Notify::new() }
    }

    /// Publishes the node's events and the operators' actions to `stream` in Atmosphere's format, until the node has
    /// shut down. Events are queued, up to `MAX_WAITING`, and sent after each `FLUSH_EVERY`. That timer rests while no
    /// client follows the stream and no destroyed broadcaster needs watching.
    pub(in crate::control) async fn run(&self, broadcasters: &Broadcasters, stream: &Topic) {
        let mut events = self.node.events();
        let mut audit = self.node.audit_log().follow();
        let mut ticks = tokio::time::interval(FLUSH_EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut queued_events = Vec::new();
        let mut is_idle = true;
        loop {
            let new = tokio::select! {
                event = events.next() => event.map(|event| convert_node_event(broadcasters, &event)),
                entry = audit.recv() => match entry {
                    Err(RecvError::Lagged(missed)) => {
                        self.node.warnings().note(Incident::Events, "actions", missed);
                        continue;
                    }
                    entry => entry.ok().as_ref().map(convert_audit_entry),
                },
                () = self.client_joined.notified() => Some(Vec::new()),
                _ = ticks.tick(), if !is_idle => {
                    let destroyed = broadcasters.destroyed(&self.node); // Forgets those in use again.
                    self.flush(stream, take(&mut queued_events)).await;
                    is_idle = destroyed.is_empty() && self.last_counts.lock().await.is_none();
                    continue;
                }
            };
            let Some(new) = new else { return };
            if take(&mut is_idle) {
                ticks.reset();
            }
            queued_events.extend(new);
            if queued_events.len() > MAX_WAITING {
                queued_events.truncate(MAX_WAITING);
                if self.last_counts.lock().await.is_some() {
                    self.node.warnings().note(
                        Incident::Events,
                        "Atmosphere's feed",
                        "its queue is full",
                    );
                }
            }
        }
    }

    /// Publishes the waiting events and those about new messages, if any client follows.
    async fn flush(&self, stream: &Topic, mut queued_events: Vec<Value>) {
        let Some(published) = self.published(stream).await else { return };
        add_transports(&self.node, &mut queued_events).await;
        for event in queued_events.into_iter().chain(published) {
            streams::publish(stream, &event);
        }
    }

    /// Returns how many messages and sessions each topic has, for at most `MAX_ITEMS` topics.
    async fn count(&self) -> Counts {
        let topics = self.node.topic_reports("", None, MAX_ITEMS).await.items;
        topics
            .into_iter()
            .map(|topic| (topic.name, (topic.accounting.accepted, topic.sessions)))
            .collect()
    }

    /// Returns one event for each topic with new messages since the last call. `None` if no client follows.
    async fn published(&self, stream: &Topic) -> Option<Vec<Value>> {
        let mut last_counts = self.last_counts.lock().await;
        // No race: a new client joins the stream before it takes this lock to set the initial counts.
        if !stream.is_read() {
            *last_counts = None;
            return None;
        }
        let counts = self.count().await;
        let before = last_counts.replace(counts.clone()).unwrap_or_else(|| counts.clone());
        let mut published = Vec::new();
        for (topic, (count, resources)) in counts {
            // A count that went down means that the topic was removed and created again, so count from 0.
            let previous_count = before
                .get(&topic)
                .map(|&(messages, _sessions)| messages)
                .filter(|before| *before <= count);
            let messages = count - previous_count.unwrap_or_default();
            if messages > 0 {
                let details = json!({
                    "broadcasterId": topic,
                    "resourceCount": resources,
                    "messages": messages,
                });
                published.push(event("MessageBroadcast", now_ms(), details));
            }
        }
        Some(published)
    }
}

/// Adds the transport to each event about a new connection, as the client's node reports it.
async fn add_transports(node: &Node, events: &mut [Value]) {
    let session_of = |event: &Value| {
        Some((event["node"].as_str()?.parse().ok()?, event["uuid"].as_str()?.to_owned()))
    };
    let sessions =
        events.iter().filter(|event| event["type"] == CONNECTED).filter_map(session_of).collect();
    let (connections, _unanswered) = node.connections_of(sessions).await;
    for event in events.iter_mut().filter(|event| event["type"] == CONNECTED) {
        let connection = event["uuid"].as_str().and_then(|id| connections.get(id));
        event["transport"] =
            json!(transport_of(connection.map_or("undefined", |connection| &connection.transport)));
    }
}

/// Atmosphere's name for the event that a client has connected.
const CONNECTED: &str = "ResourceConnected";

/// Converts a node's event into Atmosphere's events, if Atmosphere has a counterpart.
fn convert_node_event(broadcasters: &Broadcasters, happened: &NodeEvent) -> Vec<Value> {
    let one = |kind, details| vec![event(kind, now_ms(), details)];
    match happened {
        NodeEvent::SessionAttached { session, node, path, .. } => one(
            CONNECTED,
            json!({
                "uuid": session.to_string(), "broadcaster": path, "node": node.to_string(),
            }),
        ),
        // An earlier event already reported the end of this session's connection.
        NodeEvent::SessionClosed { reason: CloseReason::Abandoned(_), .. } => Vec::new(),
        NodeEvent::SessionClosed { session, reason, .. } => {
            let is_ours = *reason == CloseReason::Application;
            let reason = if is_ours { "application" } else { "client" };
            one("ResourceDisconnected", json!({ "uuid": session.to_string(), "reason": reason }))
        }
        NodeEvent::SessionDetached { session, .. } => {
            one("ResourceDisconnected", json!({ "uuid": session.to_string(), "reason": "client" }))
        }
        NodeEvent::TopicOpened(topic) => one("BroadcasterCreated", json!({ "id": topic.as_str() })),
        NodeEvent::TopicClosed(topic) if !broadcasters.is_destroyed(topic) => {
            one("BroadcasterDestroyed", json!({ "id": topic.as_str() }))
        }
        _ => Vec::new(),
    }
}

/// Converts an entry of the audit log into Atmosphere's events.
fn convert_audit_entry(entry: &AuditEntry) -> Vec<Value> {
    let action = event(
        "ControlActionExecuted",
        entry.at_ms,
        json!({
            "principal": entry.who, "action": action_of(entry), "target": entry.target, "success": entry.done,
        }),
    );
    let mut events = vec![action];
    if entry.done && entry.what == EMPTY_TOPIC {
        events.push(event("BroadcasterDestroyed", entry.at_ms, json!({ "id": entry.target })));
    }
    events
}

fn event(kind: &str, at_ms: u64, mut details: Value) -> Value {
    (details["type"], details["timestamp"]) = (json!(kind), json!(rfc_3339(at_ms)));
    details
}

/// Formats a time as RFC 3339, in UTC.
fn rfc_3339(at_ms: u64) -> String {
    crate::base::day::rfc_3339((at_ms / 1_000).cast_signed(), (at_ms % 1_000) as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_formatted_as_rfc_3339() {
        let times = [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (951_868_799_999, "2000-02-29T23:59:59.999Z"),
            (1_735_689_599_000, "2024-12-31T23:59:59.000Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
        ];
        for (at_ms, expected) in times {
            assert_eq!(rfc_3339(at_ms), expected);
        }
    }
}
