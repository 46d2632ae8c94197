//! The metrics of a node, in the text format of Prometheus.
//!
//! Every label has a limited set of values: kinds that are known here, the application's routes and events, and the nodes of the cluster.
//!
//! Here a settled message is one that all its recipients have confirmed. A cause is the reason for a refusal or a drop.
//! The flight recorder keeps recent events of sessions and deliveries for operators.

use std::{fmt::Display, sync::atomic::Ordering, time::Duration};

use super::{Node, statistics::transport_name, warnings};
use crate::{
    api::directory::CallCount,
    hub::{CallTotals, LoadFigures, Statistics, Times},
    proto::{Act, Audience, Dropped, Tally},
    report::{LicensingReport, LinkReport, NodeReport, RefusalCount, detachment_name},
};

impl Node {
    /// Returns the current metrics of this node.
    pub(crate) fn metrics(&self) -> String {
        let mut page = MetricsPage::default();
        let report = self.own_report();
        write_node(&mut page, &report);
        if let Some(licensing) = &report.licensing {
            write_licensing(&mut page, licensing);
        }
        write_links(&mut page, &report.links);
        write_refusals(&mut page, &report.refusals);
        write_load(&mut page, self.inner.hub.load().figures());
        page.counter(
            "incidents_total",
            "What the node has given up, dropped or refused, by the kind of its warning.",
        )
        .by("kind", self.inner.hub.warnings().totals());
        let is_ready = self.inner.hub.may(Act::Ready);
        page.gauge("ready", "Whether the node passes its health check.").value(u8::from(is_ready));
        self.write_members(&mut page, report.licensing.as_ref());
        self.write_messages(&mut page);
        self.write_sessions(&mut page);
        if let Some(relay) = &report.member.relay {
            write_relay(&mut page, relay);
        }
        #[cfg(feature = "tables")]
        if let Some(tables) = self.tables_report() {
            write_tables(&mut page, &tables);
        }
        self.write_streams(&mut page);
        write_calls(&mut page, &self.inner.routes.table().call_counts());
        #[cfg(any(feature = "nats", feature = "redis"))]
        write_bridges(&mut page, &self.bridge_reports());
        if let Some(statistics) = self.statistics() {
            write_clients(&mut page, &statistics);
            write_deliveries(&mut page, &statistics);
        }
        page.text
    }

    /// Writes the metrics of the cluster's nodes by state, and of gossip. An unlisted state counts as `other` (index
    /// 3).
    fn write_members(&self, page: &mut MetricsPage, licensing: Option<&LicensingReport>) {
        let standbys = licensing.map_or(&[][..], |licensing| &licensing.standbys);
        let states = ["active", "draining", "standby", "other"];
        let mut counts = [0_u32; 4];
        for member in self.members().current().members() {
            let state = if standbys.contains(&member.id.to_string()) {
                "standby".to_owned()
            } else {
                member.state().to_string()
            };
            counts[states.iter().position(|known| *known == state).unwrap_or(3)] += 1;
        }
        page.gauge("members", "Nodes that this node takes for alive, by state.")
            .by("state", states.into_iter().zip(counts));
        let missing = self.missing_members();
        page.gauge("members_missing", "Members that have gone without a drain.")
            .value(missing.len());
        let mut each = page.gauge("member_missing", "Each missing member, as labels; always 1.");
        for member in &missing {
            each.series("", &[("member", &member.id), ("address", &member.address)], 1);
        }
        let gossip = self.inner.mesh.gossip_traffic();
        page.counter("gossip_sent_total", "Gossip messages that were sent.").value(gossip.sent);
        let help = "Bytes of gossip that were sent, before compression.";
        page.counter("gossip_sent_bytes_total", help).value(gossip.sent_bytes);
        page.counter("gossip_received_total", "Gossip messages that were received.")
            .value(gossip.received);
        let help = "Bytes of gossip that were received, after decompression.";
        page.counter("gossip_received_bytes_total", help).value(gossip.received_bytes);
    }

    /// Writes the metrics of published, stored, scheduled and evicted messages, and of the flight recorder's size.
    fn write_messages(&self, page: &mut MetricsPage) {
        let (accounting, usage, scheduled) = self
            .inner
            .hub
            .with(|core, _| (core.accounting(), core.view().usage(), core.scheduled()));
        write_tally(page, "messages", "published on this node", &accounting.published);
        let stored = "stored on this node, whichever node published them";
        // These leave out what was evicted while the node caught up, because only its peers know whether that is lost.
        let counts = self.inner.hub.read(|core| core.replica().topics().sure_counts());
        write_tally(page, "stored_messages", stored, &counts);
        if let Some(awaited) = self.awaited() {
            let help =
                "Messages of the whole cluster that a session or a subscription has yet to get.";
            page.gauge("messages_awaited", help).value(awaited);
        }
        page.gauge("messages_unaccounted", "Messages whose fate is unknown: always 0.")
            .value(accounting.unaccounted());
        let help = "Messages of the whole cluster that wait to be published later.";
        page.gauge("messages_scheduled", help).value(scheduled);
        let help = "Messages of histories that gave way to a limit of topics or of memory.";
        page.counter("history_evicted_total", help)
            .value(self.inner.hub.read(|core| core.replica().topics().evicted()));
        let help =
            "Keys of published messages that gave way to the limit of keys before their time.";
        page.counter("keys_evicted_total", help)
            .value(self.inner.hub.read(|core| core.replica().evicted_keys()));
        let rings = [("sessions", usage.remembered), ("deliveries", usage.remembered_deliveries)];
        let help = "Records in the flight recorder, of sessions and of deliveries.";
        page.gauge("flight_records", help).by("ring", rings);
    }

    fn write_streams(&self, page: &mut MetricsPage) {
        page.gauge("streams_running", "Text streams that are being written on this node.")
            .value(self.inner.hub.writers());
        let counters = self.inner.hub.counters();
        let ends = [
            ("finished", &counters.streams_finished),
            ("stopped", &counters.streams_stopped),
            ("failed", &counters.streams_failed),
        ];
        page.counter(
            "streams_ended_total",
            "Text streams that were written on this node, by their end.",
        )
        .by("end", ends.map(|(end, count)| (end, count.load(Ordering::Relaxed))));
    }

    fn write_sessions(&self, page: &mut MetricsPage) {
        let hub = &self.inner.hub;
        // The node keeps counting for a while after this handle is dropped, so the next scrape finds the count ready.
        let whole_cluster = None;
        let people = hub.presence(whole_cluster).read(Audience::len);
        let detached = hub.with(|core, _| core.view().detached());
        let help = "Sessions of this node, by whether their clients are connected, and by transport; detached sessions have none.";
        let mut sessions = page.gauge("sessions", help);
        for (transport, open) in hub.counters().open() {
            let Some(transport) = transport else { continue }; // Bare WebSockets have no session.
            sessions.series("", &[("state", "attached"), ("transport", transport.name())], open);
        }
        sessions.series("", &[("state", "detached"), ("transport", "none")], detached);
        let help = "People who are connected to any node of the cluster, each counted once.";
        page.gauge("people", help).value(people);
    }
}

fn write_calls(page: &mut MetricsPage, counts: &[CallCount]) {
    let help = "Calls to the handlers of an App, by channel, event and outcome.";
    let mut calls = page.counter("calls_total", help);
    for CallCount { pattern, event, totals, .. } in counts {
        let CallTotals { ok, refused, failed, .. } = totals;
        for (outcome, total) in [("ok", ok), ("refused", refused), ("failed", failed)] {
            calls.series(
                "",
                &[("channel", pattern), ("event", event), ("outcome", outcome)],
                total,
            );
        }
    }
    let mut retries = page.counter("call_retries_total", "Further runs for those calls.");
    for CallCount { pattern, event, totals, .. } in counts {
        retries.series("", &[("channel", pattern), ("event", event)], totals.retries);
    }
    let help = "Time that those calls have waited outside their handlers, as for a lock.";
    let mut waits = page.counter("call_wait_seconds_total", help);
    for CallCount { pattern, event, totals, .. } in counts {
        waits.series("", &[("channel", pattern), ("event", event)], totals.waited.as_secs_f64());
    }
    let help = "Runs of those handlers that have taken more than a second.";
    let mut slow_calls = page.counter("calls_slow_total", help);
    for CallCount { pattern, event, slow, .. } in counts {
        slow_calls.series("", &[("channel", pattern), ("event", event)], slow);
    }
    let help = "Time from the arrival of those calls to their answers.";
    let mut seconds = page.metric("histogram", "call_seconds", help);
    for CallCount { pattern, event, times, .. } in counts {
        seconds.times(&[("channel", pattern), ("event", event)], times);
    }
}

/// Writes a counter for each way in which the node refuses, slows or drops what clients send, by route and cause. Each
/// counter's `HELP` and `TYPE` lines (`head`) are written even if it has no values yet.
fn write_refusals(page: &mut MetricsPage, counts: &[RefusalCount]) {
    for (name, action, help) in [
        (
            "clients",
            "refused",
            "Requests, connections and messages that were refused, by route and cause.",
        ),
        ("clients", "slowed", "Messages that a rate limit has delayed, by route and cause."),
        (
            "pushes",
            "dropped",
            "Acknowledged pushes that no handler got, and whose client was told, by route and cause.",
        ),
        (
            "pushes",
            "lost",
            "Acknowledged pushes that were dropped after their client had gone, by route and cause.",
        ),
    ] {
        let mut metric = page.counter(&format!("{name}_{action}_total"), help);
        // Alerts name these counters before they have a series.
        metric.text.extend(metric.head.take());
        for count in counts.iter().filter(|count| count.action == action) {
            metric.series("", &[("route", &count.route), ("cause", &count.cause)], count.total);
        }
    }
}

fn write_node(page: &mut MetricsPage, report: &NodeReport) {
    let NodeReport { member, cluster, usage, limits, .. } = report;
    let labels = [("node", &*member.id), ("cluster", cluster), ("version", &member.version)];
    page.gauge("info", "The node's id, cluster and version, as labels; always 1.")
        .series("", &labels, 1);
    page.gauge("uptime_seconds", "How long the node has been running.")
        .value(Duration::from_millis(member.uptime_ms).as_secs_f64());
    page.gauge("statistics_enabled", "Whether the statistics of clients are counted.")
        .value(u8::from(report.statistics.is_some()));
    page.gauge("topics", "Known topics, without the private topics of sessions.")
        .value(usage.topics);
    page.gauge("sessions_known", "Sessions of the whole cluster, as this node knows it.")
        .value(usage.sessions);
    page.gauge("log_messages", "Messages in the logs of all topics.").value(usage.messages);
    page.gauge("log_bytes", "Memory that the logs of all topics take.").value(usage.log_bytes);
    page.gauge("log_limit_bytes", "Memory that the logs of all topics may take.")
        .value(limits.node_bytes);
    page.gauge("journal_kept_operations", "The largest number of operations kept of one journal.")
        .value(usage.tail_operations);
    let help = "The first operation of each node's journal that this node lacks.";
    page.gauge("journal_next_operation", help).by("origin", &report.journal.origins);
    let count = |kind| report.warnings.iter().filter(|warning| warning.kind == kind).count();
    page.gauge("warnings", "Current warnings of the node, by kind.")
        .by("kind", warnings::kinds().map(|kind| (kind, count(kind))));
    if let Some(store) = &report.store {
        page.gauge("store_working", "Whether the store works.").value(u8::from(store == "working"));
    }
}

fn write_licensing(page: &mut MetricsPage, licensing: &LicensingReport) {
    let LicensingReport { seats, spare_seats, used, peak, standbys, refusals, .. } = licensing;
    let current = licensing.license.as_ref().map_or("none", |license| &license.state);
    let states = ["valid", "grace", "expired", "not_yet", "other_cluster", "none"];
    page.gauge("license_state", "1 for the state that the licence has, and 0 for the others.")
        .by("state", states.map(|state| (state, u8::from(state == current))));
    if let Some(license) = &licensing.license {
        let labels = [("id", &*license.id), ("customer", &license.customer)];
        page.gauge("license_info", "The licence's id and customer, as labels; always 1.")
            .series("", &labels, 1);
        page.gauge("license_nodes", "How many nodes the licence allows while it is in force.")
            .value(license.max_nodes);
    }
    if let Some(end) = licensing.covered_until {
        let help = "When the licence ends, or the last of the renewals that follow it.";
        page.gauge("license_expiry_timestamp_seconds", help).value(end);
    }
    page.gauge("license_seats", "How many nodes may serve clients now.").value(seats);
    page.gauge("license_spare_seats", "How many further nodes may serve during a deploy.")
        .value(spare_seats);
    page.gauge("license_seats_used", "Nodes that serve clients.").value(used);
    let help = "The most nodes that have served at one time, since the licence took effect.";
    page.gauge("license_seats_peak", help).value(peak);
    page.gauge("license_standbys", "Nodes that wait for a seat.").value(standbys.len());
    page.counter("license_refusals_total", "Nodes that have stopped for lack of a seat.")
        .value(refusals);
}

fn write_load(page: &mut MetricsPage, load: LoadFigures) {
    let help = "The longest time that a task has waited for the application's runtime, in the last minute.";
    page.gauge("runtime_delay_max_seconds", help).value(load.longest_delay.as_secs_f64());
    let help = "The longest hold of the core's lock, in the last minute.";
    page.gauge("lock_hold_max_seconds", help).value(load.longest_hold.as_secs_f64());
    page.counter("lock_held_seconds_total", "Time for which the core's lock was held.")
        .value(load.held.as_secs_f64());
    if let Some(busy) = load.peer_thread_busy {
        let help = "Time for which the one thread that talks to peers was busy.";
        page.counter("cluster_thread_busy_seconds_total", help).value(busy.as_secs_f64());
    }
    let help = "Messages and requests of clients that have waited, because this node or a peer was behind.";
    page.counter("overload_waits_total", help).value(load.waits);
}

fn write_links(page: &mut MetricsPage, links: &[LinkReport]) {
    page.gauge("links", "Links to other nodes.").value(links.len());
    let help = "Operations of this node's journal that the peer has not confirmed.";
    page.gauge("link_lag_operations", help)
        .by("peer", links.iter().map(|link| (&link.to, link.lag)));
    let help = "Frames that wait to be sent to the peer, without those of the journal.";
    page.gauge("link_queued_frames", help)
        .by("peer", links.iter().map(|link| (&link.to, link.queued)));
    page.gauge("link_round_trip_seconds", "Round-trip time to the peer.")
        .by("peer", links.iter().map(|link| (&link.to, link.rtt_us as f64 / 1e6)));
    page.counter("link_sent_bytes_total", "Bytes sent to the peer since the link began.")
        .by("peer", links.iter().map(|link| (&link.to, link.sent_bytes)));
    page.counter("link_received_bytes_total", "Bytes received from the peer since the link began.")
        .by("peer", links.iter().map(|link| (&link.to, link.received_bytes)));
    page.counter("link_lost_packets_total", "Packets to the peer that were lost, and sent again.")
        .by("peer", links.iter().map(|link| (&link.to, link.lost_packets)));
}

fn write_relay(page: &mut MetricsPage, relay: &crate::report::RelayReport) {
    page.gauge("relay_active", "Whether this node publishes the events of PostgreSQL.")
        .value(u8::from(relay.is_active));
    let backlog = if relay.error.is_some() { f64::NAN } else { relay.backlog as f64 };
    let help = "Committed events that wait for the relay. NaN while it cannot count them.";
    page.gauge("relay_backlog", help).value(backlog);
    let help = "The age of the oldest event that waits, or for how long the relay has failed.";
    page.gauge("relay_age_seconds", help).value(relay.age_ms as f64 / 1_000.0);
}

#[cfg(feature = "tables")]
fn write_tables(page: &mut MetricsPage, tables: &crate::report::TablesReport) {
    let help = "Transactions of the whole cluster that have changed something.";
    page.counter("tables_commits_total", help).value(tables.commits);
    page.gauge("tables_bytes", "What all tables count against their limit.").value(tables.bytes);
    let voters = || tables.members.iter().filter(|member| member.is_voter);
    page.gauge("tables_voters", "Nodes that count for the majority of a commit.")
        .value(voters().count());
    page.gauge("tables_voters_reachable", "Voters that this node reaches, including itself.")
        .value(voters().filter(|voter| voter.lag.is_some()).count());
}

#[cfg(any(feature = "nats", feature = "redis"))]
fn write_bridges(page: &mut MetricsPage, bridges: &[crate::report::BridgeReport]) {
    let connected =
        bridges.iter().map(|bridge| (&bridge.name, u8::from(bridge.state == "connected")));
    let help = "Whether this node runs the bridge and is connected to its broker.";
    page.gauge("bridge_connected", help).by("bridge", connected);
    page.counter("bridge_messages_total", "Messages that this node took across the bridge.")
        .by("bridge", bridges.iter().map(|bridge| (&bridge.name, bridge.messages)));
    page.counter("bridge_refused_total", "Messages that one side of the bridge did not accept.")
        .by("bridge", bridges.iter().map(|bridge| (&bridge.name, bridge.refused)));
    let help = "How often messages were gone before the bridge had read them.";
    page.counter("bridge_gaps_total", help)
        .by("bridge", bridges.iter().map(|bridge| (&bridge.name, bridge.gaps)));
    page.counter("bridge_lost_total", "Messages that were gone, as far as their source tells.")
        .by("bridge", bridges.iter().map(|bridge| (&bridge.name, bridge.lost)));
}

fn write_clients(page: &mut MetricsPage, statistics: &Statistics) {
    page.gauge("connections", "Connected clients, by transport.").by(
        "transport",
        statistics.connections.iter().map(|of| (transport_name(of.transport), of.open)),
    );
    page.counter("connections_opened_total", "Connections of clients, by transport.").by(
        "transport",
        statistics.connections.iter().map(|of| (transport_name(of.transport), of.total)),
    );
    page.counter("disconnects_total", "Connections of sessions that ended, by reason.").by(
        "reason",
        statistics.detached.iter().map(|(why, total)| (detachment_name(*why), total)),
    );
    page.counter("clients_total", "Clients that connected, by the browser that they name.")
        .by("browser", statistics.browsers.iter().map(|(browser, total)| (browser.name(), total)));
    page.counter("sessions_closed_total", "Sessions that ended, by reason.")
        .by("reason", statistics.sessions_closed.iter().copied());
    page.counter("sessions_begun_total", "Sessions that began on this node.")
        .value(statistics.sessions_begun);
    page.counter("requests_total", "Requests of clients.").value(statistics.requests);
    page.gauge("polls_parked", "Polls that wait for a message.").value(statistics.parked_polls);
}

fn write_deliveries(page: &mut MetricsPage, statistics: &Statistics) {
    page.counter("messages_received_total", "Messages of clients that handlers received.")
        .value(statistics.received);
    let help = "Messages that were taken for connections of clients, including those that a filter withheld.";
    page.counter("messages_delivered_total", help).value(statistics.given);
    let help = "Messages that a filter withheld from connections of clients.";
    page.counter("messages_withheld_total", help).value(statistics.withheld);
    page.counter("messages_confirmed_total", "Messages that clients have confirmed.")
        .value(statistics.confirmed);
    page.counter("messages_refused_total", "Messages that a filter refused to publish.")
        .value(statistics.refused);
    page.counter("gaps_total", "How often a client got a gap, because messages were dropped.")
        .value(statistics.gaps);
    let help = "How often a connected client read too slowly, and got a gap or was closed.";
    page.counter("slow_consumers_total", help).value(statistics.slow);
    page.counter("answers_total", "Questions of clients that were answered or refused.")
        .value(statistics.answers);
    page.counter("questions_total", "Questions of the application to clients.")
        .value(statistics.questions);
    page.counter("questions_timed_out_total", "Questions without an answer.")
        .value(statistics.questions_timed_out);
    page.counter("fleeting_messages_total", "Fleeting messages for connected clients.")
        .value(statistics.fleeting);
    let help =
        "Fleeting messages that were replaced or dropped while they waited for a client or a node.";
    page.counter("fleeting_messages_dropped_total", help).value(statistics.fleeting_dropped);
    let help = "Time from storing a message on this node to handing it to the connection of a client that was connected all the while; one wake-up in 16.";
    page.histogram("delivery_seconds", help, &statistics.delivery);
    let help = "Time from publishing a message on this node until all its recipients confirmed it, which pages may put off for 6 s; one message every quarter of a second.";
    page.histogram("settled_seconds", help, &statistics.settled);
    let help = "Time that handlers took for a call.";
    page.histogram("handler_seconds", help, &statistics.handler);
}

/// Writes the metrics of what became of messages of one kind. `prefix` begins their names, and `which` describes the
/// kind in their help texts. `unheard` counts the messages that were wrongly taken for delivered to all.
fn write_tally(page: &mut MetricsPage, prefix: &str, which: &str, tally: &Tally) {
    let Tally { accepted, acknowledged, missed, pending, expired, dropped, .. } = *tally;
    let Dropped { topic_messages, topic_bytes, node_bytes, unheard, withdrawn, .. } = dropped;
    let causes = [
        ("topic_messages", topic_messages),
        ("topic_bytes", topic_bytes),
        ("node_bytes", node_bytes),
        ("unheard", unheard),
        ("withdrawn", withdrawn),
    ];
    let name = |name| format!("{prefix}_{name}");
    let that = |clause| format!("Messages {which} that {clause}.");
    page.counter(&name("accepted_total"), &format!("Messages {which}.")).value(accepted);
    // A counter must never go down. So messages that were wrongly taken for settled count both as settled
    // and as dropped.
    let help = that("nobody waits for any more: see missed, and dropped with the cause unheard");
    page.counter(&name("settled_total"), &help).value(acknowledged + unheard);
    let help = that("count as settled, although a session expired without acknowledging them");
    page.counter(&name("missed_total"), &help).value(missed);
    let help = that("expired, because a recipient did not fetch them in time");
    page.counter(&name("expired_total"), &help).value(expired);
    let help = that("were dropped before all their recipients had them, by cause");
    page.counter(&name("dropped_total"), &help).by("cause", causes);
    page.gauge(&name("pending"), &that("are still kept, also if only for a history"))
        .value(pending);
}

/// The text that Prometheus scrapes. Each name gets the prefix `exosphere_`.
#[derive(Default)]
struct MetricsPage {
    text: String,
}

impl MetricsPage {
    fn gauge(&mut self, name: &str, help: &str) -> Metric<'_> {
        self.metric("gauge", name, help)
    }

    fn counter(&mut self, name: &str, help: &str) -> Metric<'_> {
        self.metric("counter", name, help)
    }

    /// Writes durations as a Prometheus histogram, in seconds.
    fn histogram(&mut self, name: &str, help: &str, times: &Times) {
        self.metric("histogram", name, help).times(&[], times);
    }

    fn metric(&mut self, kind: &str, name: &str, help: &str) -> Metric<'_> {
        let name = format!("exosphere_{name}");
        let head = Some(format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
        Metric { text: &mut self.text, name, head }
    }
}

/// A metric whose series are being written.
struct Metric<'a> {
    text: &'a mut String,
    name: String,
    /// The help text and the type, until the first series is written. A metric without series is left out.
    head: Option<String>,
}

impl Metric<'_> {
    /// Writes the only series, which has no labels.
    fn value(mut self, value: impl Display) {
        self.series("", &[], value);
    }

    /// Writes one series for each value of a label.
    fn by(mut self, label: &str, all: impl IntoIterator<Item = (impl AsRef<str>, impl Display)>) {
        for (key, value) in all {
            self.series("", &[(label, key.as_ref())], value);
        }
    }

    /// Writes the series of one histogram.
    fn times(&mut self, labels: &[(&str, &str)], times: &Times) {
        for (bound, count) in &times.upto {
            let bound = bound.map_or("+Inf".to_owned(), |bound| bound.as_secs_f64().to_string());
            self.series("_bucket", &[labels, &[("le", &bound)]].concat(), count);
        }
        self.series("_sum", labels, times.sum.as_secs_f64());
        self.series("_count", labels, times.count());
    }

    /// Writes one Prometheus sample: the metric's name with `suffix`, the labels, and the value. The metric's `HELP`
    /// and `TYPE` lines (`head`) go before its first sample.
    fn series(&mut self, suffix: &str, labels: &[(&str, &str)], value: impl Display) {
        let escape =
            |text: &str| text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
        let pairs = labels.iter().map(|(label, value)| format!("{label}=\"{}\"", escape(value)));
        let pairs = pairs.collect::<Vec<_>>().join(",");
        let labels = if pairs.is_empty() { pairs } else { format!("{{{pairs}}}") };
        self.text.extend(self.head.take());
        self.text.push_str(&format!("{}{suffix}{labels} {value}\n", self.name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped_and_metrics_without_series_are_left_out() {
        let mut page = MetricsPage::default();
        page.gauge("empty", "Nothing.").by("name", [("", 0); 0]);
        page.counter("a_total", "Help.").by("name", [("plain", 1), ("\\\"\n", 2)]);
        let expected = [
            "# HELP exosphere_a_total Help.",
            "# TYPE exosphere_a_total counter",
            r#"exosphere_a_total{name="plain"} 1"#,
            r#"exosphere_a_total{name="\\\"\n"} 2"#,
        ];
        assert_eq!(page.text.lines().collect::<Vec<_>>(), expected);
    }
}
