//! The builder's settings as operators see them: as text, and without secrets.
//!
//! Routes, filters and limits have reports of their own. `tests/control/settings.rs` fails if a method of the builder
//! is shown in neither place.

use super::Builder;
use crate::{
    api::streams::KEPT,
    cluster::{Discovery, MeshConfig},
    hub::{Rates, connection::Transport},
    node::Node,
    proto::{FlightLimits, SmallMap, wire::channels::OWN_USER},
    report::SettingReport,
};

/// The group, the name and the title of each setting, and what is shown if it has no value.
const SETTINGS: &[[&str; 4]] = &[
    ["access", "mount", "Channels of the App", "none"],
    ["access", "authenticate", "Authentication", "none"],
    ["access", "authorize", "Guards", "none"],
    [
        "access",
        "remember_access",
        "Access remembered for",
        "10s in an App, otherwise not remembered",
    ],
    ["access", "namespace_guards", "Guards of namespaces", "none"],
    ["access", "subscribe", "Open to subscribe", "none"],
    ["access", "rate_limit", "Rate limits", "none"],
    ["access", "anonymous_key", "Anonymous posts", "counted by connection"],
    ["clients", "transport", "Allowed transports", "none"],
    ["clients", "allow_origin", "Other origins", "none"],
    ["clients", "allow_host", "Hosts", "any; on loopback only localhost and IP addresses"],
    ["clients", "subprotocol", "Subprotocols", "any"],
    ["clients", "browser_cookies", "Browser cookies", "off"],
    ["clients", "cookie_domain", "Domain of browser cookies", "the host alone"],
    ["clients", "public_url", "Public URL", "none"],
    ["clients", "socket_io", "Socket.IO", "off"],
    ["topics", "history", "Histories", "none"],
    ["topics", "inbox", "Inboxes", "none"],
    ["topics", "last_value", "Last values", "none"],
    ["topics", "share_presence", "Shared presence", "none"],
    ["topics", "state", "Shared state", "none"],
    ["topics", "state_version", "Separate version loaders", "none"],
    ["topics", "state_loads", "Loads of states at once", "16"],
    ["topics", "streams_kept_for", "Streams kept for", "none"],
    ["topics", "bridge", "Bridges", "none"],
    ["cluster", "bind", "Address for peers", "automatic"],
    ["cluster", "advertise", "Advertised address", "automatic"],
    ["cluster", "socket", "Socket for peers", "automatic"],
    ["cluster", "seed", "Seeds", "none"],
    ["cluster", "discover", "Discovery", "on this machine, if the address is loopback"],
    ["cluster", "min_nodes", "Nodes before it is ready", "1"],
    ["cluster", "keep_min_nodes", "Stops below that number", "off"],
    ["cluster", "allow_split_brain", "Goes on in a minority", "off"],
    ["cluster", "forget_lost_after", "Missing members are forgotten after", "never"],
    ["cluster", "backplane", "Backplane", "none"],
    ["cluster", "security", "Security", "a secret of this user on this machine"],
    ["cluster", "max_unlicensed_nodes", "Nodes without a licence", "any number"],
    ["cluster", "standby", "Standby", "off"],
    ["node", "role", "Role", "none"],
    ["node", "tag", "Tags", "none"],
    ["node", "store", "Store", "none"],
    ["node", "memory_only", "Maps without a store", "off"],
    ["node", "accept_loss", "Accepted loss", "none"],
    ["node", "memory_bytes", "Memory budget", "none"],
    ["node", "keys", "Keys of published messages", "none"],
    ["node", "raise_open_files", "Raise the limit of open files", "off"],
    ["node", "flight_recorder", "Flight recorder", "none"],
    ["node", "on_reload", "Reload", "certificates"],
    ["node", "from_env", "Environment variables", "none"],
];

/// The values of settings, by name.
#[derive(Clone, Default)]
pub(crate) struct ShownSettings(SmallMap<&'static str, Vec<String>>);

impl ShownSettings {
    /// Adds a value to a setting.
    pub(crate) fn add(&mut self, name: &'static str, value: impl ToString) {
        self.0.get_or_insert_default(name).push(value.to_string());
    }

    /// Replaces the values of a setting.
    pub(crate) fn set(&mut self, name: &'static str, values: impl IntoIterator<Item: ToString>) {
        self.0.insert(name, values.into_iter().map(|value| value.to_string()).collect());
    }

    /// Records the settings of the cluster's networking and licensing, as operators will see them.
    fn set_mesh(&mut self, mesh: &MeshConfig) {
        self.set("bind", mesh.bind);
        self.set("advertise", mesh.advertise);
        self.set("socket", mesh.socket.is_some().then_some("the application's own"));
        self.set("seed", &mesh.seeds);
        self.set("discover", mesh.discoveries.iter().map(Discovery::describe));
        if mesh.seeds_only {
            self.add("discover", "the seeds");
        }
        self.set("min_nodes", Some(mesh.min_nodes).filter(|nodes| *nodes > 1));
        self.set("keep_min_nodes", mesh.keeps_min_nodes.then_some("on"));
        self.set("allow_split_brain", mesh.allows_split_brain.then_some("on"));
        self.set("forget_lost_after", mesh.forget_lost_after.map(|time| format!("{time:?}")));
        self.set("backplane", &mesh.backplane);
        self.set("security", mesh.security.describe());
        self.set("max_unlicensed_nodes", mesh.licensing.unlicensed);
        self.set(
            "standby",
            (mesh.licensing.if_full != crate::license::IfFull::Fail).then_some("on"),
        );
        let announced = &mesh.announcement;
        self.set("public_url", &announced.url);
        self.set("role", &announced.role);
        self.set("tag", announced.tags.iter().map(|(name, value)| format!("{name}={value}")));
    }

    /// Returns a report for each known setting, with its recorded values, or with its default if it has none.
    fn into_reports(mut self) -> Vec<SettingReport> {
        let reports = SETTINGS.iter().map(|row| {
            let [group, name, title, otherwise] = row.map(str::to_owned);
            let values = self.0.remove(&*name).unwrap_or_default();
            let default = values.is_empty().then_some(otherwise);
            SettingReport { group, name, title, values, default }
        });
        reports.collect()
    }
}

impl Builder {
    /// Records the builder's settings as texts for operators. Builder methods that take a pattern, such as `authorize`,
    /// have recorded theirs already.
    pub(super) fn show_settings(&mut self) {
        let Self { shown, gate, connect_policy, .. } = self;
        shown.set_mesh(&self.mesh);
        shown.set("authenticate", gate.authenticate.is_some().then_some("by the application"));
        // A guard opens its topics as channels, so its pattern is also one that clients may subscribe to.
        for pattern in shown.0.get("authorize").cloned().unwrap_or_default() {
            shown.add("subscribe", pattern);
        }
        shown.add("subscribe", OWN_USER);
        let remembered = gate.permit_lifetime_override;
        shown.set("remember_access", remembered.map(|time| format!("{time:?}")));
        shown.add("rate_limit", format!("by default: {}", Rates::default().describe()));
        let has_key = gate.limiter.visitor_key.is_some();
        shown.set("anonymous_key", has_key.then_some("counted by the application's key"));
        shown.set("transport", connect_policy.transports().map(Transport::name));
        shown.set("allow_origin", &connect_policy.origins);
        shown.set("allow_host", connect_policy.hosts.allowed());
        shown.set("browser_cookies", self.cookies.issues_cookies.then_some("on"));
        shown.set("cookie_domain", &self.cookies.domain);
        let stream_retention = self.retention.stream_retention.unwrap_or(KEPT.kept_for);
        shown.add("streams_kept_for", format!("{stream_retention:?}"));
        shown.set("store", self.storage.path.iter().map(|path| path.display()));
        shown.set("accept_loss", &self.storage.accepted_loss);
        shown.set("memory_only", self.storage.is_memory_enough.then_some("on"));
        let FlightLimits { sessions, deliveries } = self.core.flight;
        shown.add("flight_recorder", format!("{sessions} session events, {deliveries} deliveries"));
        let reloads = self.hooks.reload.is_some();
        shown.set("on_reload", reloads.then_some("certificates and the application's settings"));
    }
}

impl Node {
    /// Reports the settings, with those that may have changed since the start.
    pub(in crate::node) fn settings(&self) -> Vec<SettingReport> {
        let mut shown = self.inner.shown.clone();
        let limits = self.limits();
        shown.set("namespace_guards", self.inner.routes.table().guarded());
        shown.set("memory_bytes", limits.memory_bytes.map(|bytes| format!("{bytes} bytes")));
        shown.set(
            "keys",
            Some(format!("at most {}", self.inner.hub.read(|core| core.limits().keys))),
        );
        shown.set("raise_open_files", limits.raise_open_files.then_some("on"));
        shown.into_reports()
    }
}
