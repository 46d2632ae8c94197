//! The counters and latencies of a node, for monitoring, and the kinds of browsers that it counts.
//!
//! Counters are atomics with relaxed ordering. The code that does what is counted adds to them, and they are
//! read on request. Deliveries are counted by the core, which is locked for each delivery anyway. Latencies
//! are samples: one delivery in [`SAMPLE_EVERY`], and a published message every [`SETTLED_EVERY`].

use std::{
    sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed},
    time::{Duration, Instant},
};

use super::connection::Transport;
use crate::{
    base::clock,
    proto::{CloseReason, Detachment},
};

/// The latency of the first message is sampled for one in this many connection wake-ups.
pub(super) const SAMPLE_EVERY: u32 = 16;

/// How often a published message is sampled for how long it takes to settle.
pub(super) const SETTLED_EVERY: Duration = Duration::from_millis(250);

/// How many messages are watched at a time until they settle. At the limit, no further one is sampled.
pub(super) const MAX_SETTLING: usize = 16;

/// The counters of a node.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    is_off: AtomicBool,
    /// One for each transport, and a last one for bare WebSockets.
    open: [AtomicI64; KINDS],
    opened: [AtomicU64; KINDS],
    /// One for each reason, in the order of [`DETACHMENTS`].
    detached: [AtomicU64; DETACHMENTS.len()],
    browsers: [AtomicU64; Browser::ALL.len()],
    requests: AtomicU64,
    received: AtomicU64,
    refused: AtomicU64,
    answers: AtomicU64,
    questions: AtomicU64,
    questions_timed_out: AtomicU64,
    begun: AtomicU64,
    closed: [AtomicU64; REASONS.len()],
    parked: AtomicI64,
    /// The streams that were written here, by how they have ended. They count even while statistics are off.
    pub(crate) streams_finished: AtomicU64,
    pub(crate) streams_stopped: AtomicU64,
    pub(crate) streams_failed: AtomicU64,
    pub(super) delivery: Histogram,
    pub(super) settled: Histogram,
    handler: Histogram,
}

/// How many kinds of connections there are: one for each transport, and bare WebSockets.
const KINDS: usize = Transport::ALL.len() + 1;

const DETACHMENTS: [Detachment; 8] = [
    Detachment::Left,
    Detachment::Lost,
    Detachment::NodeDied,
    Detachment::NodeLeft,
    Detachment::Resumed,
    Detachment::Slow,
    Detachment::Violation,
    Detachment::Other,
];

/// The metric labels for the reasons why a session ends.
const REASONS: [&str; 4] = ["abandoned", "application", "client", "other"];

impl Counters {
    /// Switches counting on or off. Open connections are counted in any case.
    pub(super) fn switch(&self, on: bool) {
        self.is_off.store(!on, Relaxed);
    }

    pub(crate) fn is_on(&self) -> bool {
        !self.is_off.load(Relaxed)
    }

    /// Counts a client that connects. `None` stands for a bare WebSocket.
    pub(crate) fn opened(&self, transport: Option<Transport>) {
        self.open[kind_of(transport)].fetch_add(1, Relaxed);
        self.count(&self.opened[kind_of(transport)]);
    }

    /// Counts a client as no longer connected.
    pub(crate) fn ended(&self, transport: Option<Transport>) {
        self.open[kind_of(transport)].fetch_sub(1, Relaxed);
    }

    /// Counts the end of a session's connection, by its reason.
    pub(super) fn detached(&self, why: Detachment) {
        if let Some(at) = DETACHMENTS.iter().position(|detachment| *detachment == why) {
            self.count(&self.detached[at]);
        }
    }

    /// Counts a new connection under the browser that its `User-Agent` names.
    pub(crate) fn told(&self, user_agent: Option<&str>) {
        if self.is_on() {
            self.count(&self.browsers[Browser::of(user_agent) as usize]);
        }
    }

    /// Counts a request of a client.
    pub(crate) fn requested(&self) {
        self.count(&self.requests);
    }

    /// Counts a message of a client.
    pub(crate) fn received(&self) {
        self.count(&self.received);
    }

    /// Counts a message that a filter refused to publish.
    pub(crate) fn refused(&self) {
        self.count(&self.refused);
    }

    /// Counts an answer to the question of a client.
    pub(crate) fn answered(&self) {
        self.count(&self.answers);
    }

    /// Counts a question of the application to a client.
    pub(super) fn asked(&self) {
        self.count(&self.questions);
    }

    /// Counts a question that a client did not answer in time.
    pub(super) fn timed_out(&self) {
        self.count(&self.questions_timed_out);
    }

    /// Counts a session that began here.
    pub(super) fn begun(&self) {
        self.count(&self.begun);
    }

    /// Counts the end of a session whose handler is called on this node.
    pub(super) fn closed(&self, reason: CloseReason) {
        self.count(
            &self.closed[match reason {
                CloseReason::Abandoned(_) => 0,
                CloseReason::Application => 1,
                CloseReason::Client => 2,
                CloseReason::Other => 3,
            }],
        );
    }

    /// Counts a poll that begins to wait for messages.
    pub(crate) fn park(&self) {
        self.parked.fetch_add(1, Relaxed);
    }

    /// Counts a poll that no longer waits.
    pub(crate) fn unpark(&self) {
        self.parked.fetch_sub(1, Relaxed);
    }

    /// Records how long a call to a handler took.
    pub(crate) fn end_call(&self, began: Instant) {
        if self.is_on() {
            self.handler.record(clock::now() - began);
        }
    }

    /// Returns how many clients are connected, by transport.
    pub(crate) fn open(&self) -> impl Iterator<Item = (Option<Transport>, u64)> {
        let kinds = Transport::ALL.into_iter().map(Some).chain([None]);
        kinds.zip(self.open.iter().map(|open| open.load(Relaxed).max(0) as u64))
    }

    /// Returns all figures except those that the core counts.
    pub(super) fn read(&self) -> Statistics {
        let value_of = |counter: &AtomicU64| counter.load(Relaxed);
        let connections = self.open().zip(&self.opened).map(|((transport, open), total)| {
            Connections { transport, open, total: value_of(total) }
        });
        Statistics {
            connections: connections.collect(),
            detached: DETACHMENTS.into_iter().zip(self.detached.iter().map(value_of)).collect(),
            browsers: Browser::ALL.into_iter().zip(self.browsers.iter().map(value_of)).collect(),
            requests: value_of(&self.requests),
            received: value_of(&self.received),
            refused: value_of(&self.refused),
            answers: value_of(&self.answers),
            questions: value_of(&self.questions),
            questions_timed_out: value_of(&self.questions_timed_out),
            sessions_begun: value_of(&self.begun),
            sessions_closed: REASONS.into_iter().zip(self.closed.iter().map(value_of)).collect(),
            parked_polls: self.parked.load(Relaxed).max(0) as u64,
            delivery: self.delivery.times(),
            settled: self.settled.times(),
            handler: self.handler.times(),
            ..Statistics::default()
        }
    }

    fn count(&self, counter: &AtomicU64) {
        if self.is_on() {
            counter.fetch_add(1, Relaxed);
        }
    }
}

fn kind_of(transport: Option<Transport>) -> usize {
    Transport::ALL
        .iter()
        .position(|known| Some(*known) == transport)
        .unwrap_or(Transport::ALL.len())
}

/// The figures that a node has counted since it started, while counting was [switched
/// on](crate::Node::count_statistics).
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Statistics {
    /// The connections of clients, by transport.
    pub connections: Vec<Connections>,
    /// How many connections of sessions ended, by reason. A client that [left](Detachment::Left),
    /// or was sent to [another node](Detachment::NodeLeft), ended its connection cleanly.
    pub detached: Vec<(Detachment, u64)>,
    /// How many clients connected, by their browser.
    pub browsers: Vec<(Browser, u64)>,
    /// Requests of clients, including upgrades to WebSockets and polls.
    pub requests: u64,
    /// Messages of clients that handlers received.
    pub received: u64,
    /// Messages that a filter refused to publish on this node.
    pub refused: u64,
    /// Questions of clients that handlers answered or refused.
    pub answers: u64,
    /// [Questions](crate::Session::ask) of the application to clients.
    pub questions: u64,
    /// How many of the `questions` had no answer in time.
    pub questions_timed_out: u64,
    /// Messages that were read from topic logs for delivery to clients, including those that a filter then
    /// withheld.
    pub given: u64,
    /// How many of the `given` messages a filter withheld from their client.
    pub withheld: u64,
    /// How many of the `given` messages clients have confirmed.
    pub confirmed: u64,
    /// How often a client was notified of a gap.
    pub gaps: u64,
    /// How often a connected client read more slowly than messages were published, and was notified
    /// of a gap or closed: see [`SlowConsumers`](crate::SlowConsumers).
    pub slow: u64,
    /// [Fleeting](crate::Topic::publish_fleeting) messages for connected clients.
    pub fleeting: u64,
    /// Fleeting messages that were replaced or dropped while they waited for a client or another node.
    pub fleeting_dropped: u64,
    /// Sessions that began on this node.
    pub sessions_begun: u64,
    /// Sessions that ended and whose handler was called on this node, by what ended them:
    /// `abandoned`, `application`, `client`, `other`.
    pub sessions_closed: Vec<(&'static str, u64)>,
    /// Polls that wait for messages now.
    pub parked_polls: u64,
    /// The time from when this node had a message until it reached the connection of a client that
    /// was connected all that time. One wake-up in 16 is sampled.
    pub delivery: Times,
    /// The time from when a message was published on this node until every session that was to get
    /// it had confirmed it or was gone. Pages may take 6 s to confirm. One message is sampled every 250 ms.
    pub settled: Times,
    /// How long calls to handlers took.
    pub handler: Times,
}

impl Statistics {
    /// Returns how many messages reached connections of clients.
    pub fn delivered(&self) -> u64 {
        self.given.saturating_sub(self.withheld)
    }

    /// Returns how many connections ended cleanly: the client left, was sent to another node, or
    /// was asked to connect again.
    pub fn clean(&self) -> u64 {
        let clean = [Detachment::Left, Detachment::NodeLeft, Detachment::Resumed];
        self.detached.iter().filter(|(why, _)| clean.contains(why)).map(|(_, count)| count).sum()
    }

    /// Returns how many connections ended in any other way.
    pub fn dirty(&self) -> u64 {
        self.detached.iter().map(|(_, count)| count).sum::<u64>() - self.clean()
    }
}

/// The connections of clients by one transport.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Connections {
    /// The transport. `None` stands for bare WebSockets.
    pub transport: Option<Transport>,
    /// How many are open. A client that polls also counts between two polls.
    pub open: u64,
    /// How many were opened in all.
    pub total: u64,
}

/// The kind of program that a client is, as its `User-Agent` names it.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Browser {
    /// Chrome, Chromium, and browsers built on it that do not name themselves.
    Chrome,
    /// Microsoft Edge.
    Edge,
    /// Firefox.
    Firefox,
    /// Opera.
    Opera,
    /// Safari.
    Safari,
    /// Any other `User-Agent`, which is mostly that of a program.
    Other,
    /// No `User-Agent`, or an empty one.
    Unnamed,
}

impl Browser {
    /// All kinds, in the order of their declaration.
    pub const ALL: [Self; 7] = [
        Self::Chrome,
        Self::Edge,
        Self::Firefox,
        Self::Opera,
        Self::Safari,
        Self::Other,
        Self::Unnamed,
    ];

    /// Returns the browser that sends this `User-Agent`.
    pub fn of(user_agent: Option<&str>) -> Self {
        // Order matters: a `User-Agent` also names other browsers (Edge's names Chrome and Safari), so the
        // most specific name comes first.
        let names = [
            ("Edg", Self::Edge),
            ("OPR/", Self::Opera),
            ("Opera", Self::Opera),
            ("Firefox/", Self::Firefox),
            ("FxiOS/", Self::Firefox),
            ("Chrome/", Self::Chrome),
            ("CriOS/", Self::Chrome),
            ("Safari/", Self::Safari),
        ];
        let Some(agent) = user_agent.filter(|agent| !agent.is_empty()) else {
            return Self::Unnamed;
        };
        let found = names.into_iter().find(|(name, _)| agent.contains(name));
        found.map_or(Self::Other, |(_, browser)| browser)
    }

    /// Returns its name in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Chrome => "chrome",
            Self::Edge => "edge",
            Self::Firefox => "firefox",
            Self::Opera => "opera",
            Self::Safari => "safari",
            Self::Other => "other",
            Self::Unnamed => "unnamed",
        }
    }
}

/// The number of buckets, not counting the overflow bucket.
const BUCKETS: usize = BOUNDS_MICROS.len();

/// The upper bound of each bucket, in microseconds.
const BOUNDS_MICROS: [u64; 16] = [
    100,
    250,
    500,
    1_000,
    2_500,
    5_000,
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    5_000_000,
    30_000_000,
    120_000_000,
];

/// A histogram of durations, to which any task can add.
#[derive(Debug, Default)]
pub(crate) struct Histogram {
    buckets: [AtomicU64; BUCKETS + 1],
    sum_micros: AtomicU64,
}

impl Histogram {
    pub(crate) fn record(&self, time: Duration) {
        let micros = time.as_micros() as u64;
        let bucket = BOUNDS_MICROS.partition_point(|bound| *bound < micros);
        self.buckets[bucket].fetch_add(1, Relaxed);
        self.sum_micros.fetch_add(micros, Relaxed);
    }

    /// Returns this histogram with cumulative counts: for each bound, how many durations were within it. The last entry
    /// has no bound, and counts all.
    pub(crate) fn times(&self) -> Times {
        let buckets: Vec<_> = self.buckets.iter().map(|bucket| bucket.load(Relaxed)).collect();
        let bounds = BOUNDS_MICROS.iter().map(|&bound| Some(Duration::from_micros(bound)));
        let mut sum = 0;
        let upto = bounds.chain([None]).zip(buckets).map(|(bound, count)| {
            sum += count;
            (bound, sum)
        });
        Times { upto: upto.collect(), sum: Duration::from_micros(self.sum_micros.load(Relaxed)) }
    }
}

/// A histogram of durations.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Times {
    /// How many measurements did not exceed each bound. The last entry has no bound and counts all of them.
    pub upto: Vec<(Option<Duration>, u64)>,
    /// The sum of all measurements.
    pub sum: Duration,
}

impl Times {
    /// Returns how many measurements there are.
    pub fn count(&self) -> u64 {
        self.upto.last().map_or(0, |&(_, count)| count)
    }

    /// Returns a quantile (`part` is 0.5 for the median), as the upper bound of its bucket. `None` if the
    /// quantile is above all bounds, or nothing was measured.
    pub fn quantile(&self, part: f64) -> Option<Duration> {
        let wanted = (self.count() as f64 * part).ceil().max(1.0) as u64;
        self.upto.iter().find(|&&(_, upto)| upto >= wanted).and_then(|&(bound, _)| bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_connections_are_counted_while_counting_is_off() {
        let counters = Counters::default();
        counters.opened(Some(Transport::Grpc));
        counters.switch(false);
        counters.opened(Some(Transport::Grpc));
        counters.opened(None);
        counters.ended(Some(Transport::Grpc));
        counters.detached(Detachment::Lost);
        counters.requested();
        counters.end_call(clock::now());
        assert!(counters.handler.buckets.iter().all(|bucket| bucket.load(Relaxed) == 0));
        counters.switch(true);
        counters.detached(Detachment::Left);
        counters.detached(Detachment::Slow);
        let read = counters.read();
        let of = |transport| {
            let found =
                read.connections.iter().find(|counted| counted.transport == transport).unwrap();
            (found.open, found.total)
        };
        assert_eq!(of(Some(Transport::Grpc)), (1, 1));
        assert_eq!(of(None), (1, 0));
        assert_eq!((read.clean(), read.dirty(), read.requests), (1, 1, 0));
    }

    #[test]
    fn a_browser_is_recognized_though_its_user_agent_names_others() {
        let like = "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko)";
        let agent = |rest: &str| Browser::of(Some(&format!("{like} {rest}")));
        assert_eq!(agent("Chrome/126.0.0.0 Safari/537.36"), Browser::Chrome);
        assert_eq!(agent("Chrome/126.0.0.0 Safari/537.36 Edg/126.0"), Browser::Edge);
        assert_eq!(agent("Chrome/126.0.0.0 Safari/537.36 OPR/111.0"), Browser::Opera);
        assert_eq!(agent("Version/17.5 Safari/605.1.15"), Browser::Safari);
        assert_eq!(agent("CriOS/126.0 Mobile/15E148 Safari/604.1"), Browser::Chrome);
        let firefox = "Mozilla/5.0 (X11; Linux x86_64; rv:127.0) Gecko/20100101 Firefox/127.0";
        assert_eq!(Browser::of(Some(firefox)), Browser::Firefox);
        assert_eq!(Browser::of(Some("curl/8.8.0")), Browser::Other);
        assert_eq!(Browser::of(Some("")), Browser::Unnamed);
        assert_eq!(Browser::of(None), Browser::Unnamed);
    }

    #[test]
    fn histogram_buckets_are_cumulative() {
        let histogram = Histogram::default();
        for micros in [1, 100, 101, 4_000, 500_000_000] {
            histogram.record(Duration::from_micros(micros));
        }
        let times = histogram.times();
        assert_eq!(times.count(), 5);
        assert_eq!(times.sum, Duration::from_micros(500_004_202));
        assert_eq!(
            times.upto[..2],
            [(Some(Duration::from_micros(100)), 2), (Some(Duration::from_micros(250)), 3)]
        );
        assert_eq!(times.upto.last(), Some(&(None, 5)));
        assert_eq!(times.quantile(0.5), Some(Duration::from_micros(250)));
        assert_eq!(times.quantile(0.8), Some(Duration::from_millis(5)));
        assert_eq!(times.quantile(1.0), None);
        assert_eq!(Times::default().quantile(0.5), None);
    }
}
