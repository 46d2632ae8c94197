//! The settings of a node that can be changed while it runs: named handlers, filters, the log filter, and
//! reloading. Also the history of topics, which has patterns like the filters.

use std::{sync::Arc, time::Duration};

use super::Builder;
use crate::{
    api::{handler::Handler, history::Retention},
    base::clock,
    cluster::{MeshConfig, SeatStatus},
    hub::{Filter, FilterInfo, Hub, InvalidPattern, Named, Pattern},
    node::{StartError, operations::LogFilter},
    proto::History,
};

/// How many filters a node may have.
const MAX_FILTERS: usize = 64;

/// Applies the history and last-value settings to a new node's core, and tells it the time of day and whether to
/// expect peers.
pub(super) fn prepare_core(hub: &Hub, retention: Retention, mesh: &MeshConfig) {
    let today = Duration::from_millis(clock::unix_millis());
    if mesh.licensing.limits() {
        hub.set_seat_obstacle(SeatStatus::Pending.obstacle());
    }
    hub.with(|core, now| {
        core.set_calendar(today, now);
        retention.apply(core, now);
        core.set_member_rules(super::MemberSettings::of(mesh).rules, now);
        if !mesh.seeds.is_empty() || !mesh.discoveries.is_empty() || mesh.backplane.is_some() {
            core.expect_peers(now);
        }
    });
}

fn no_history(pattern: &str, reason: String) -> StartError {
    StartError::InvalidHistory { pattern: pattern.to_owned(), reason }
}

impl Builder {
    /// Sets after how long a dead node is forgotten. This is for tests, which cannot wait for ten minutes.
    #[doc(hidden)]
    pub fn forget_dead_after(mut self, time: std::time::Duration) -> Self {
        self.core.dead_kept = time;
        self
    }

    /// Sets after how much silence a link breaks. This is for tests, whose machine may stand still for seconds.
    #[doc(hidden)]
    pub fn link_timeout(mut self, time: std::time::Duration) -> Self {
        self.mesh.link_timeout = Some(time);
        self
    }

    /// Registers a handler under a name, so that routes can be switched to it while the node runs: see
    /// [`Node::swap`](crate::Node::swap). May be called several times; the later of two handlers with the
    /// same name counts. The handler of a route has the route's template as its name.
    pub fn handler(mut self, name: impl AsRef<str>, handler: impl Handler) -> Self {
        self.routes.name(name.as_ref(), Arc::new(handler));
        self
    }

    /// Adds a filter, which sees the messages of topics until it is [removed](crate::Node::remove_filter).
    /// It sees each message that is published on this node to a topic whose name matches `pattern`, as for
    /// [`Node::topics`](crate::Node::topics). If the filter asks for it, it also sees each delivery to a
    /// client of this node. Messages that are sent to one session alone are not filtered.
    ///
    /// May be called several times, for at most 64 filters. A message passes all filters that match its
    /// topic, in the order in which they were added. Each filter gets the result of the one before. Give
    /// all nodes the same filters.
    pub fn filter(
        mut self,
        name: impl Into<String>,
        pattern: impl Into<String>,
        filter: impl Filter,
    ) -> Self {
        let name = name.into();
        let pattern = pattern.into();
        let deliveries = filter.filters_deliveries();
        match self.check_filter(&name, &pattern) {
            Ok(parsed) => {
                let info = FilterInfo { name, pattern, deliveries };
                let filter = Arc::new(filter);
                self.filters.push(Named { info, pattern: parsed, filter });
            }
            Err(why) => {
                self.mistake.get_or_insert(StartError::InvalidFilter { name, why });
            }
        }
        self
    }

    /// Keeps messages of matching topics for later readers, although all sessions have them:
    /// [`Topic::history`](crate::Topic::history) returns them in pages. In `pattern`, `*` stands for any text,
    /// including slashes, and `{name}` for any one segment, as in a route.
    ///
    /// May be called several times. The first pattern that matches a topic counts. Give all nodes the same
    /// settings. Defaults to nothing: a message is dropped soon after everybody has it.
    ///
    /// Keep the clocks of all nodes synchronized. If a node with a wrong clock publishes before it finds its peers,
    /// clients that resume from very old positions can miss those messages.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::{History, Node};
    ///
    /// let history = History { messages: 200, ..History::default() };
    /// let builder = Node::builder("chat").history("/chat/{room}", history);
    /// # drop(builder);
    /// ```
    pub fn history(mut self, pattern: &str, history: History) -> Self {
        self.shown.add("history", history.describe(pattern));
        if let Err(reason) = self.retention.add_history(pattern, history) {
            self.mistake.get_or_insert_with(|| no_history(pattern, reason));
        }
        self
    }

    /// Sets how long each part of a [stream](crate::TextStream) is kept, at least a second. A stream that has lost its
    /// start cannot be read any more, so choose more than the longest stream takes. Defaults to an hour.
    pub fn streams_kept_for(mut self, kept_for: std::time::Duration) -> Self {
        self.retention.stream_retention = Some(kept_for.max(std::time::Duration::from_secs(1)));
        self
    }

    /// Keeps the latest message of each matching topic, whatever its age. Each session that joins the topic gets it
    /// at once. So a topic can stand for a value, such as a price. The latest message is the last one in the order of
    /// `Topic::history`.
    ///
    /// Give each value a topic of its own, and all nodes the same settings. The patterns are as for
    /// [`history`](Self::history), and come before those: of a topic that matches both, only the last few messages
    /// are kept.
    ///
    /// # Examples
    ///
    /// ```
    /// let builder = exosphere::Node::builder("stocks").last_value("/prices/{symbol}");
    /// # drop(builder);
    /// ```
    pub fn last_value(mut self, pattern: &str) -> Self {
        self.shown.add("last_value", pattern);
        if let Err(reason) = self.retention.add_last_value(pattern) {
            self.mistake.get_or_insert_with(|| no_history(pattern, reason));
        }
        self
    }

    /// Lets operators choose which log lines the application writes. An operator enters a filter such as
    /// `info,exosphere=debug`, which the application's own `tracing` subscriber must understand. `set`
    /// applies it. Operators see `in_force` as the current filter until `set` has accepted another.
    /// Defaults to none: operators then get an error.
    ///
    /// # Errors
    ///
    /// The operator receives the error that `set` returns.
    pub fn on_log_filter<F>(mut self, in_force: impl Into<String>, set: F) -> Self
    where
        F: Fn(&str) -> Result<(), String> + Send + Sync + 'static,
    {
        let in_force = parking_lot::Mutex::new(in_force.into());
        self.hooks.log_filter = Some(LogFilter { in_force, set: Box::new(set) });
        self
    }

    /// Sets what the application does when an operator reloads the configuration. The node itself always
    /// checks the files of certificates. `reload` should be quick, because it runs on a thread that serves
    /// others. Defaults to nothing.
    ///
    /// # Errors
    ///
    /// The operator receives the error that `reload` returns.
    pub fn on_reload<F>(mut self, reload: F) -> Self
    where
        F: Fn() -> Result<(), String> + Send + Sync + 'static,
    {
        self.hooks.reload = Some(Box::new(reload));
        self
    }

    /// Checks that a new filter has an unused name and fits the limit. Returns its parsed pattern, or why it is
    /// invalid.
    fn check_filter(&self, name: &str, pattern: &str) -> Result<Pattern, String> {
        if self.filters.iter().any(|named| named.info.name == name) {
            return Err("another filter has this name".to_owned());
        }
        if self.filters.len() == MAX_FILTERS {
            return Err(format!("there are {MAX_FILTERS} filters already, which is the limit"));
        }
        pattern.parse().map_err(|err: InvalidPattern| err.to_string())
    }
}
