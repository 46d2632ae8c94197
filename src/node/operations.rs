//! Inspecting and changing a node while it runs: sessions, routes, filters, limits, the log filter, and
//! reloading.

use std::{
    error::Error,
    panic::{AssertUnwindSafe, catch_unwind},
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::{Inner, InvalidLimit, Limits, Node};
use crate::{
    api::{
        directory::{RouteInfo, SwapError},
        session::Session,
        topic::JoinError,
    },
    base::message_of,
    hub::{FilterError, FilterInfo},
    id::{SessionId, TopicName},
    report::LimitsPatch,
};

impl Node {
    /// Returns the session `id`, on whichever node its client is, for example to send to it or to close it.
    /// Returns `None` if this node does not know the session, or if the session has ended.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(node: exosphere::Node) -> Result<(), exosphere::Error> {
    /// # let id = "1b4e28ba-2fa1-41d2-883f-0016d3cca427".parse().unwrap();
    /// if let Some(session) = node.locate(id) {
    ///     session.send("psst").await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn locate(&self, id: SessionId) -> Option<Session> {
        self.inner.routes.locate(id)
    }

    /// Switches the sessions of the route `template` on this node to the handler called `name`, while their
    /// clients stay connected. It is a [named](crate::Builder::handler) handler, or the original handler of
    /// a route, which has the route's template as its name. New clients get the same handler.
    ///
    /// A running call ends with the handler that it began with. The session's next call then goes to the
    /// new handler, still one at a time and in order. The new handler learns of an existing session from
    /// its next event, not from [`ready`](crate::Handler::ready). It does not get the state that the old
    /// handler kept for its sessions.
    ///
    /// # Errors
    ///
    /// [`SwapError`]: the route keeps the handler that it had.
    pub fn swap(&self, template: &str, name: &str) -> Result<(), SwapError> {
        self.inner.routes.table().swap(template, name)
    }

    /// Returns the routes of this node, ordered by template, with their handlers.
    pub fn routes(&self) -> Vec<RouteInfo> {
        self.inner.routes.table().routes()
    }

    /// Returns the names of the handlers that routes can be [switched](Self::swap) to: those of
    /// [`Builder::handler`](crate::Builder::handler), and the templates of the routes.
    pub fn handlers(&self) -> Vec<String> {
        self.inner.routes.table().handlers()
    }

    /// Returns the [filters](crate::Builder::filter) of this node, in their order.
    pub fn filters(&self) -> Vec<FilterInfo> {
        self.inner.hub.filters().list()
    }

    /// Removes a filter of this node. Messages skip it until it is [put back](Self::restore_filter), or the node is
    /// started again.
    ///
    /// # Errors
    ///
    /// [`FilterError`]: the filters are unchanged.
    pub fn remove_filter(&self, name: &str) -> Result<(), FilterError> {
        self.inner.hub.filters().remove(name)
    }

    /// Puts a removed filter of this node back in its place. Harmless if the filter was not removed.
    ///
    /// # Errors
    ///
    /// [`FilterError`]: the filters are unchanged.
    pub fn restore_filter(&self, name: &str) -> Result<(), FilterError> {
        self.inner.hub.filters().restore(name)
    }

    /// Changes the order in which messages pass the filters of this node.
    ///
    /// # Errors
    ///
    /// [`FilterError`]: the filters are unchanged.
    pub fn order_filters(&self, names: &[&str]) -> Result<(), FilterError> {
        self.inner.hub.filters().reorder(names)
    }

    /// Returns the limits of this node.
    pub fn limits(&self) -> Limits {
        self.inner.limits.lock().clone()
    }

    /// Changes the limits of this node.
    ///
    /// A topic that is beyond its new limit drops messages at once, and sessions that lack them get a gap.
    /// Existing connections, sessions and topics beyond a limit stay, but no further ones begin.
    ///
    /// # Errors
    ///
    /// [`InvalidLimit`]: all limits are unchanged.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # fn example(node: exosphere::Node) -> Result<(), exosphere::InvalidLimit> {
    /// let mut limits = node.limits();
    /// limits.sessions = 2_000_000;
    /// node.set_limits(limits)
    /// # }
    /// ```
    pub fn set_limits(&self, limits: Limits) -> Result<(), InvalidLimit> {
        self.change_limits(|_| limits)
    }

    /// Changes the limits with a function of the current ones. Two such changes run one after the other, so
    /// neither undoes the other.
    fn change_limits(&self, change: impl FnOnce(Limits) -> Limits) -> Result<(), InvalidLimit> {
        let mut current_limits = self.inner.limits.lock();
        let limits = change(current_limits.clone());
        limits.check()?;
        let Inner { hub, server, connection_limit, .. } = &*self.inner;
        hub.with(|core, now| {
            let core_limits = limits.to_core_limits(core.limits());
            core.set_limits(core_limits, now);
        });
        hub.set_heartbeat(limits.heartbeat);
        connection_limit.resize(limits.connections);
        connection_limit.set_idle_timeout(limits.idle_connection);
        server.connect_policy().parking.resize(limits.parked_polls);
        server.connect_policy().bodies.resize(limits.posted_bytes);
        server.connect_policy().partial.resize(limits.partial_bytes);
        #[cfg(feature = "tables")]
        self.tables().set_limits(limits.of_tables());
        *current_limits = limits;
        Ok(())
    }
}

/// A change that a node applies to itself only.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NodeChange {
    /// Remove a filter.
    RemoveFilter(String),
    /// Put a removed filter back.
    RestoreFilter(String),
    /// Put the filters into this order.
    OrderFilters(Vec<String>),
    /// Change limits.
    Limits(Box<LimitsPatch>),
    /// Change the interval of heartbeats, in milliseconds, for clients that connect from now on.
    Heartbeat(u64),
    /// Switch a route to another handler.
    Swap {
        /// The template of the route.
        template: String,
        /// The name of the handler.
        handler: String,
    },
    /// Remove the node's sessions from this topic.
    EmptyTopic(TopicName),
}

impl Node {
    /// Makes a change on this node.
    pub(super) fn apply_change(&self, change: NodeChange) -> Result<(), Box<dyn Error>> {
        match change {
            NodeChange::RemoveFilter(name) => self.remove_filter(&name)?,
            NodeChange::RestoreFilter(name) => self.restore_filter(&name)?,
            NodeChange::OrderFilters(names) => {
                let names: Vec<_> = names.iter().map(String::as_str).collect();
                self.order_filters(&names)?;
            }
            NodeChange::Limits(patch) => {
                self.change_limits(|before| patched(before, &patch))?;
            }
            NodeChange::Heartbeat(millis) => {
                let heartbeat = Duration::from_millis(millis);
                self.change_limits(|before| Limits { heartbeat, ..before })?;
            }
            NodeChange::Swap { template, handler } => self.swap(&template, &handler)?,
            NodeChange::EmptyTopic(topic) => self.empty(&topic)?,
        }
        Ok(())
    }

    /// Removes the sessions of this node from a topic. Each node removes only its own sessions, because a
    /// change by the node that owns a session always takes effect.
    fn empty(&self, topic: &TopicName) -> Result<(), JoinError> {
        let members = self.topic(topic.as_str())?.members();
        for session in members {
            self.inner.hub.with(|core, now| {
                let known = core.replica().session(session);
                if known.is_some_and(|known| known.claim.node == self.id()) {
                    core.leave(session, topic, now)
                } else {
                    Ok(())
                }
            })?;
        }
        Ok(())
    }
}

/// Returns the limits with the changes of `patch`.
fn patched(before: Limits, patch: &LimitsPatch) -> Limits {
    let time = |millis: Option<u64>, before| millis.map_or(before, Duration::from_millis);
    Limits {
        connections: patch.connections.unwrap_or(before.connections),
        logs_bytes: patch.node_bytes.unwrap_or(before.logs_bytes),
        parked_polls: patch.parked_polls.unwrap_or(before.parked_polls),
        posted_bytes: patch.posted_bytes.unwrap_or(before.posted_bytes),
        presence_grace: time(patch.presence_grace_ms, before.presence_grace),
        session_kept: time(patch.session_kept_ms, before.session_kept),
        sessions: patch.sessions.unwrap_or(before.sessions),
        topic_bytes: patch.topic_bytes.unwrap_or(before.topic_bytes),
        topic_messages: patch.topic_messages.unwrap_or(before.topic_messages),
        topics: patch.topics.unwrap_or(before.topics),
        unread_for: time(patch.unread_for_ms, before.unread_for),
        idle_connection: time(patch.idle_connection_ms, before.idle_connection),
        map_keys: patch.map_keys.unwrap_or(before.map_keys),
        map_bytes: patch.map_bytes.unwrap_or(before.map_bytes),
        total_map_keys: patch.total_map_keys.unwrap_or(before.total_map_keys),
        table_bytes: patch.table_bytes.unwrap_or(before.table_bytes),
        total_table_bytes: patch.total_table_bytes.unwrap_or(before.total_table_bytes),
        total_map_bytes: patch.total_map_bytes.unwrap_or(before.total_map_bytes),
        ..before
    }
}

type SetLogFilter = Box<dyn Fn(&str) -> Result<(), String> + Send + Sync>;

/// The filter of the log lines that the application writes.
pub(super) struct LogFilter {
    pub(super) in_force: Mutex<String>,
    pub(super) set: SetLogFilter,
}

type Reload = Box<dyn Fn() -> Result<(), String> + Send + Sync>;

/// The application's callbacks for operator requests (log filter and reload), and the node's bridges.
#[derive(Default)]
pub(super) struct Hooks {
    #[cfg(any(feature = "nats", feature = "redis"))]
    pub(super) bridges: super::bridges::Bridges,
    pub(super) log_filter: Option<LogFilter>,
    pub(super) reload: Option<Reload>,
}

impl Node {
    /// Sets the filter of the log lines that the application writes.
    pub(super) fn set_log_filter(&self, filter: &str) -> Result<(), String> {
        match &self.inner.hooks.log_filter {
            Some(log) => {
                caught(|| (log.set)(filter)).map(|()| *log.in_force.lock() = filter.to_owned())
            }
            None => Err("the application takes no log filter: see Builder::on_log_filter".into()),
        }
    }

    /// Returns the filter of the application's log lines, if operators can change it.
    pub(super) fn log_filter(&self) -> Option<String> {
        self.inner.hooks.log_filter.as_ref().map(|log| log.in_force.lock().clone())
    }

    /// Reloads the files of certificates and tokens, and has the application reload its configuration.
    pub(super) async fn reload(&self) -> Result<(), String> {
        self.watched_files().reload().await;
        self.inner.hooks.reload.as_ref().map_or(Ok(()), caught)
    }
}

/// Calls a function of the application. Turns a panic into an error.
fn caught(call: impl FnOnce() -> Result<(), String>) -> Result<(), String> {
    let called = catch_unwind(AssertUnwindSafe(call));
    called.unwrap_or_else(|panic| Err(format!("the application panicked: {}", message_of(&*panic))))
}
