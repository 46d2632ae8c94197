//! The statistics of a node: what it has counted since it started, for the application and for reports.

use std::collections::BTreeMap;

use super::Node;
use crate::{
    hub::{Statistics, Times, connection::Transport},
    report::{
        BrowserCount, ConnectionCount, ReasonCount, StatisticsReport, TimesReport, TotalsReport,
        detachment_name,
    },
};

impl Node {
    /// Returns what this node has counted since it was started, or `None` while counting is
    /// [switched off](Self::count_statistics).
    pub fn statistics(&self) -> Option<Statistics> {
        self.inner.hub.statistics()
    }

    /// Starts or stops counting [statistics](Self::statistics). A node counts them from its start.
    ///
    /// Statistics cost little, and continue from their old values when they are switched on again. Open
    /// connections are counted in any case, and so is [what became of messages](Self::accounting).
    pub fn count_statistics(&self, on: bool) {
        self.inner.hub.count_statistics(on);
    }

    /// Returns how many clients are connected, for each transport that is in use.
    pub(super) fn open_connections(&self) -> BTreeMap<String, u64> {
        let open = self.inner.hub.counters().open().filter(|(_, open)| *open > 0);
        open.map(|(transport, open)| (transport_name(transport).to_owned(), open)).collect()
    }

    /// Returns the totals of this node's statistics.
    pub(super) fn totals(&self) -> TotalsReport {
        let statistics = self.statistics().unwrap_or_default();
        TotalsReport {
            received: statistics.received,
            delivered: statistics.delivered(),
            acknowledged: statistics.confirmed,
            published: self.accounting().published.accepted,
        }
    }

    /// Returns this node's statistics as plain data, or `None` while they are switched off.
    pub(super) fn statistics_report(&self) -> Option<StatisticsReport> {
        self.statistics().as_ref().map(report)
    }
}

/// Converts the node's statistics to the report that operators see.
fn report(statistics: &Statistics) -> StatisticsReport {
    let connections = statistics.connections.iter().map(|of| ConnectionCount {
        transport: transport_name(of.transport).to_owned(),
        open: of.open,
        total: of.total,
    });
    let browsers = statistics
        .browsers
        .iter()
        .map(|(browser, total)| BrowserCount { browser: browser.name().to_owned(), total: *total });
    let reason = |reason: &str, total: u64| ReasonCount { reason: reason.to_owned(), total };
    StatisticsReport {
        connections: connections.collect(),
        disconnects_clean: statistics.clean(),
        disconnects_dirty: statistics.dirty(),
        disconnects: statistics
            .detached
            .iter()
            .map(|&(why, n)| reason(detachment_name(why), n))
            .collect(),
        browsers: browsers.collect(),
        requests: statistics.requests,
        received: statistics.received,
        refused: statistics.refused,
        delivered: statistics.delivered(),
        acknowledged: statistics.confirmed,
        gaps: statistics.gaps,
        slow: statistics.slow,
        sessions_begun: statistics.sessions_begun,
        sessions_closed: statistics
            .sessions_closed
            .iter()
            .map(|&(why, n)| reason(why, n))
            .collect(),
        parked_polls: statistics.parked_polls,
        delivery: times(&statistics.delivery),
        settled: times(&statistics.settled),
        handler: times(&statistics.handler),
    }
}

/// Returns the name of a transport. `None` stands for WebSockets without a session.
pub(super) fn transport_name(transport: Option<Transport>) -> &'static str {
    transport.map_or("websocket_bare", Transport::name)
}

/// Summarizes durations as their count, mean, median and 99th percentile, in milliseconds.
fn times(times: &Times) -> TimesReport {
    let quantile = |part| times.quantile(part).map(|time| time.as_secs_f64() * 1e3);
    let count = times.count();
    TimesReport {
        count,
        mean_ms: (count > 0).then(|| times.sum.as_secs_f64() * 1e3 / count as f64),
        p50_ms: quantile(0.5),
        p99_ms: quantile(0.99),
    }
}
