//! A bridge on one node: runs while this node is chosen, reconnects after failures, and keeps counters.

use std::{
    convert::Infallible,
    future::pending,
    panic::AssertUnwindSafe,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::FutureExt;
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use tokio::{sync::watch, time::sleep};
use tracing::{debug, info, warn};

use super::{
    Failure, SocketIoHandles,
    config::{BridgeConfig, BrokerServers, Direction},
    inbound::RecentMessages,
    outbox::Outbox,
};
use crate::{
    base::{clock, message_of},
    cluster::backplane::{Outage, OutageStage},
    hub::Hub,
    id::Seq,
    proto::{Backoff, Gap, PAST, Position, Selection, StartAt},
    report::BridgeReport,
};

/// A bridge on one node.
pub(crate) struct BridgeTask {
    pub(super) config: BridgeConfig,
    /// The name of this cluster.
    pub(super) cluster: String,
    pub(super) hub: Arc<Hub>,
    #[cfg_attr(
        not(all(feature = "redis", feature = "socketio")),
        allow(dead_code, reason = "only a bridge from Redis emits to them")
    )]
    pub(super) clients: SocketIoHandles,
    /// The position from which topics are sent if no node has run the bridge before.
    initial_position: Position,
    status: Mutex<Status>,
    pub(super) recent: Mutex<RecentMessages>,
    /// Whether this node is to run the bridge.
    is_chosen: watch::Sender<bool>,
}

/// The mutable state of a running bridge.
#[derive(Default)]
struct Status {
    is_running: bool,
    connected_at: Option<Instant>,
    outage: Outage,
    /// Whether the bridge has made progress since the last failure.
    has_progressed: bool,
    /// How often in a row an answer of the broker took too long.
    consecutive_timeouts: u32,
    /// How far this node has read the broker's stream since it took over the bridge.
    read_cursor: Option<String>,
    /// The position up to which any node has sent the topics. `None` if this node does not know it yet.
    sent_position: Option<Position>,
    /// What `sent_position` was when the broker last turned out to have less.
    position_before_rewind: Position,
    /// The messages behind `sent_position` that the broker has acknowledged, or that were left out.
    #[cfg(feature = "nats")]
    finished_ids: std::collections::BTreeSet<crate::id::MessageId>,
    /// The counts and the last error.
    report: BridgeReport,
}

/// Whether a bridge has made progress between two failures.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Progress {
    Made,
    None,
}

impl BridgeTask {
    /// Creates a bridge without starting it. An outbound bridge starts with the messages published from now on,
    /// unless another node has run it before: then it resumes from that node's position.
    pub(crate) fn new(
        config: BridgeConfig,
        cluster: &str,
        hub: &Arc<Hub>,
        clients: SocketIoHandles,
    ) -> Self {
        let initial_position = hub.read(|core| match &config.direction {
            Direction::Outbound(topics) => {
                core.replica().topics().end_of_all(topics, core.replica().applied())
            }
            _ => core.replica().applied().clone(),
        });
        let status = Status { report: config.report(), ..Status::default() };
        let cluster = cluster.to_owned();
        let hub = Arc::clone(hub);
        Self {
            config,
            cluster,
            hub,
            clients,
            initial_position,
            status: Mutex::new(status),
            recent: Mutex::default(),
            is_chosen: watch::Sender::new(false),
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.config.name
    }

    /// Returns the name of the stream at the broker, its key, or a subject.
    pub(super) fn stream(&self) -> &str {
        &self.config.bridge.stream
    }

    /// Sets whether this node is to run the bridge.
    pub(crate) fn choose(&self, is_chosen: bool) {
        self.is_chosen
            .send_if_modified(|current| std::mem::replace(current, is_chosen) != is_chosen);
    }

    pub(crate) fn is_chosen(&self) -> bool {
        *self.is_chosen.borrow()
    }

    /// Updates the sent position from the bridge report of another node.
    pub(crate) fn learn(&self, report: &BridgeReport) {
        let position = report.position.as_deref().map(serde_json::from_str::<Position>);
        if let Some(Ok(position)) = position {
            self.handle_position(&position);
        }
    }

    /// Records that everything before `position` was sent to the broker, by this node or another.
    ///
    /// If the position then names more than `MANY_ORIGINS` nodes, removes those that ended long ago, so that it can
    /// still be parsed.
    fn handle_position(&self, position: &Position) {
        let mut status = self.status.lock();
        let sent = status.sent_position.get_or_insert_default();
        sent.merge(position);
        let is_long = sent.iter().count() > MANY_ORIGINS;
        drop(status);
        if is_long {
            let applied = self.hub.with(|core, _| core.replica().applied().clone());
            self.status.lock().sent_position.iter_mut().for_each(|sent| shorten(sent, &applied));
        }
    }

    /// Returns the state of the bridge on this node.
    pub(crate) fn report(&self) -> BridgeReport {
        let status = self.status.lock();
        let state = match (status.is_running, status.connected_at.is_some()) {
            (false, _) => "standby",
            (true, false) => "retrying",
            (true, true) => "connected",
        };
        BridgeReport {
            state: state.to_owned(),
            node: status.is_running.then(|| self.hub.id().to_string()),
            position: status
                .sent_position
                .as_ref()
                .and_then(|sent| serde_json::to_string(sent).ok()),
            ..status.report.clone()
        }
    }

    /// Runs the bridge whenever this node is chosen, until the node ends.
    pub(crate) async fn run(&self) {
        let running = async {
            let mut chosen = self.is_chosen.subscribe();
            while chosen.wait_for(|is_chosen| *is_chosen).await.is_ok() {
                self.begin_running();
                tokio::select! {
                    biased;
                    _ = chosen.wait_for(|is_chosen| !*is_chosen) => {}
                    () = self.keep_connected() => {}
                }
                let mut status = self.status.lock();
                status.is_running = false;
                status.connected_at = None;
            }
        };
        tokio::select! {
            biased;
            () = self.hub.tasks().cancelled() => {}
            () = self.retain_unsent_messages() => {}
            () = running => {}
        }
    }

    /// Resets the status when this node takes over the bridge. If the bridge sends to the broker, and this node does
    /// not know how far any node has sent, it begins at `initial_position`.
    fn begin_running(&self) {
        let mut status = self.status.lock();
        (status.is_running, status.read_cursor) = (true, None);
        status.outage = Outage::default();
        #[cfg(feature = "nats")]
        status.finished_ids.clear();
        if let Direction::Outbound(_) = self.config.direction {
            status.sent_position.get_or_insert_with(|| self.initial_position.clone());
        }
    }

    /// Keeps the messages in the topics' logs that no node has sent yet, so that this node can take over. For that, it
    /// subscribes with an outbox that it never reads, and regularly replaces it with one at the newest sent position.
    async fn retain_unsent_messages(&self) {
        let Direction::Outbound(topics) = &self.config.direction else { return pending().await };
        let mut retaining_outbox =
            Outbox::new(&self.hub, topics, &StartAt::Position(self.initial_position.clone()));
        loop {
            sleep(RENEW_HOLD_EVERY).await;
            let start =
                self.status.lock().sent_position.clone().map_or(StartAt::Oldest, StartAt::Position);
            // Subscribe before dropping the old outbox, so that no message is trimmed in between.
            let next = Outbox::new(&self.hub, topics, &start);
            drop(std::mem::replace(&mut retaining_outbox, next));
        }
    }

    /// Connects to the broker, and reconnects with backoff after each failure.
    async fn keep_connected(&self) {
        let mut failures: u32 = 0;
        loop {
            let since = clock::now();
            let error = match AssertUnwindSafe(self.connect()).catch_unwind().await {
                Ok(Err(error)) => error,
                Err(panic) => message_of(&*panic).into(),
            };
            // Connecting alone does not reset the backoff: the same message may fail on every connection.
            let has_worked = self.handle_lost(&error) == Progress::Made
                || clock::now() - since >= RECONNECT.longest;
            failures = if has_worked { 0 } else { failures.saturating_add(1) };
            sleep(RECONNECT.pause(failures)).await;
        }
    }

    /// Carries messages for as long as the connection lasts.
    async fn connect(&self) -> Result<Infallible, Failure> {
        match &self.config.server {
            #[cfg(feature = "nats")]
            BrokerServers::JetStream(nats) => super::jetstream::run(self, nats).await,
            #[cfg(feature = "nats")]
            BrokerServers::Nats(nats) => super::nats::run(self, nats).await,
            #[cfg(all(feature = "redis", feature = "socketio"))]
            BrokerServers::Redis(redis) if matches!(self.config.direction, Direction::Clients) => {
                super::emitter::read(self, redis).await
            }
            #[cfg(feature = "redis")]
            BrokerServers::Redis(redis) => super::redis::run(self, redis).await,
        }
    }

    /// Returns an outbox that reads `topics` from the last sent position. A position that the broker has `stored`
    /// takes precedence over the one that this node knows.
    pub(super) fn outbox(&self, topics: &Selection, stored: Option<Position>) -> Outbox {
        if let Some(stored) = stored {
            let mut status = self.status.lock();
            if let Some(sent) = status.sent_position.take().filter(|sent| !stored.includes(sent)) {
                status.position_before_rewind = sent;
            }
            drop(status);
            self.handle_position(&stored);
        }
        let start = self
            .status
            .lock()
            .sent_position
            .clone()
            .unwrap_or_else(|| self.initial_position.clone());
        Outbox::new(&self.hub, topics, &StartAt::Position(start))
    }

    /// Records how far this node has read, in case the broker loses the cursor that it keeps for the bridge.
    pub(super) fn remember(&self, cursor: &impl Serialize) {
        self.status.lock().read_cursor = serde_json::to_string(cursor).ok();
    }

    /// Returns how far this node has read. `None` if it has read nothing since it took over the bridge.
    pub(super) fn remembered<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_str(self.status.lock().read_cursor.as_ref()?).ok()
    }

    pub(super) fn handle_connected(&self) {
        self.status.lock().connected_at = Some(clock::now());
        info!(bridge = self.config.name, "bridge connected");
    }

    /// Returns the timeout for the broker's responses. It doubles after each timeout, so that large messages get
    /// through.
    pub(super) fn timeout(&self) -> Duration {
        TIMEOUTS.pause(self.status.lock().consecutive_timeouts)
    }

    /// Returns whether this node has forwarded any message over this bridge.
    pub(super) fn has_forwarded(&self) -> bool {
        self.status.lock().report.messages > 0
    }

    /// Runs `act` on the set of messages that must not be sent again, although their batch is not complete.
    #[cfg(feature = "nats")]
    pub(super) fn with_finished_ids<T>(
        &self,
        act: impl FnOnce(&mut std::collections::BTreeSet<crate::id::MessageId>) -> T,
    ) -> T {
        act(&mut self.status.lock().finished_ids)
    }

    /// Logs why a connection has ended or was never made, unless the same error was just logged. Returns whether
    /// the bridge has made progress since the last failure.
    ///
    /// Also counts consecutive timeouts. The log level rises to a warning once the outage is long.
    fn handle_lost(&self, error: &Failure) -> Progress {
        let text = format_error_chain(error);
        let mut status = self.status.lock();
        let now = clock::now();
        let worked_for = status.connected_at.take().map(|since| now - since);
        let stage = status.outage.handle_failure(worked_for.unwrap_or_default(), now);
        let has_progressed = std::mem::take(&mut status.has_progressed);
        status.consecutive_timeouts = match (is_timeout(error), has_progressed) {
            (true, false) => status.consecutive_timeouts.saturating_add(1),
            (is_timeout, _) => is_timeout.into(),
        };
        let is_new_error = status.report.last_error.replace(text.clone()).as_ref() != Some(&text);
        drop(status);
        let bridge = &self.config.name;
        match (stage, is_new_error || worked_for.is_some()) {
            (OutageStage::Short, true) => {
                info!(bridge, error = text, "bridge interrupted; trying again")
            }
            (OutageStage::BecomesLong, _) | (OutageStage::Long, true) => {
                warn!(bridge, error = text, "bridge interrupted for over 10 s: check the broker")
            }
            (_, false) => debug!(bridge, error = text, "bridge still interrupted"),
        }
        if has_progressed { Progress::Made } else { Progress::None }
    }

    /// Counts messages that the bridge has forwarded.
    pub(super) fn handle_forwarded(&self, messages: usize) {
        let mut status = self.status.lock();
        status.report.messages += messages as u64;
        status.has_progressed |= messages > 0;
    }

    /// Records that everything before `position` was sent.
    pub(super) fn handle_sent(&self, messages: usize, position: &Position) {
        let mut status = self.status.lock();
        status.report.messages += messages as u64;
        status.has_progressed = true;
        drop(status);
        self.handle_position(position);
    }

    /// Records that the broker or the topic rejected a message, which the bridge skips.
    pub(super) fn handle_refused(&self, id: &str, error: &dyn std::error::Error) {
        let text = format!("message {id} was left out: {error}");
        warn!(bridge = self.config.name, "{text}");
        let mut status = self.status.lock();
        status.report.refused += 1;
        status.report.last_error = Some(text);
    }

    /// Records that a topic no longer has messages that the broker lacks.
    pub(super) fn handle_topic_gap(&self, Gap { topic, from, to, .. }: &Gap) {
        let mut sent = self.status.lock().position_before_rewind.clone();
        sent.meet(to);
        let why = if from.includes(&sent) {
            format!(
                "{topic} reached a limit before they were sent. Find out why the broker is slow or away, or raise the limits of topics"
            )
        } else {
            format!(
                "the broker has lost them, as in a failover to a replica that was behind, and {topic} no longer has them. A history lets the bridge send them again"
            )
        };
        self.handle_uncounted_gap(&why);
    }

    /// Records that an unknown number of messages were gone before the bridge had read them.
    pub(super) fn handle_uncounted_gap(&self, why: &str) {
        self.handle_gap(0, why);
    }

    /// Records that messages were gone before the bridge had read them. `lost` is 0 if nobody knows how many.
    pub(super) fn handle_gap(&self, lost: u64, why: &str) {
        let text = match lost {
            0 => format!("some messages are lost: {why}"),
            1 => format!("1 message is lost: {why}"),
            _ => format!("{lost} messages are lost: {why}"),
        };
        warn!(bridge = self.config.name, "{text}");
        let mut status = self.status.lock();
        status.report.gaps += 1;
        status.report.lost += lost;
        status.report.last_error = Some(text);
    }
}

/// Formats an error and its chain of causes as one text.
fn format_error_chain(error: &Failure) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        source = cause.source();
    }
    text
}

/// Returns whether an answer of the broker took too long.
fn is_timeout(error: &Failure) -> bool {
    let of_brokers: &[fn(&Failure) -> bool] = &[
        #[cfg(feature = "nats")]
        super::jetstream::is_timeout,
        #[cfg(feature = "redis")]
        super::redis::is_timeout,
    ];
    of_brokers.iter().any(|is_timeout| is_timeout(error))
}

/// Removes from `position` the origin nodes of which this node has `applied` no operation: those nodes ended long
/// ago. A position with too many origins cannot be parsed again.
fn shorten(position: &mut Position, applied: &Position) {
    let origins: Vec<_> = position.iter().map(|(origin, _)| origin).collect();
    let is_gone = |origin: &_| applied.get(*origin) == Seq::FIRST && *origin != PAST;
    for origin in origins.into_iter().filter(is_gone) {
        position.forget(origin);
    }
}

/// How many origins a position may have before those that ended long ago are removed. Until then they stay,
/// because a node that has yet to start may have stored their messages.
const MANY_ORIGINS: usize = Position::MAX_ORIGINS / 2;

/// The timeouts for a response from the broker, which grow with each timeout in a row.
const TIMEOUTS: Backoff = Backoff::from_millis(2_000, 64_000);

/// How often a node releases the held messages that were sent. They are kept that much longer than needed.
const RENEW_HOLD_EVERY: Duration = Duration::from_secs(1);

/// The pauses before a bridge connects again.
const RECONNECT: Backoff = Backoff::from_millis(100, 5_000);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;

    #[test]
    fn a_position_with_too_many_origin_nodes_drops_the_unknown_ones() {
        let position = |nodes: std::ops::Range<u64>| -> Position {
            nodes.map(|node| (NodeId::from_bits(node), Seq::new(9))).collect()
        };
        let mut long = position(1..300);
        shorten(&mut long, &position(298..400));
        assert_eq!(long, position(298..300));
    }
}
