//! [`Limits`]: how much a node accepts and keeps, and for how long.

use std::{num::NonZeroUsize, ops::RangeInclusive, time::Duration};

use thiserror::Error;

use crate::{
    base::system::process,
    hub::HEARTBEAT,
    proto,
    proto::{LogLimits, MapLimits},
    server::IDLE_CONNECTION,
};

/// The default number of clients that may be connected.
const CONNECTIONS: usize = 100_000;

/// The default number of bytes that may be posted at the same time.
const POSTED_BYTES: usize = 64 << 20;

/// The default number of bytes that incomplete messages may take together.
const PARTIAL_BYTES: usize = 128 << 20;

/// The default number of plain long polls that may wait.
const PARKED_POLLS: usize = 50_000;

/// The smallest allowed memory budget. With it, the journals still have room for a few messages of maximum size.
const MIN_MEMORY_BYTES: usize = 64 << 20;

/// The allowed values of a duration, and the error that describes them.
type DurationRange = (RangeInclusive<Duration>, &'static str);

const SECOND: Duration = Duration::from_secs(1);
const HEARTBEATS: DurationRange =
    (SECOND..=Duration::from_hours(1), "it must be between 1 s and 1 h");
const GRACE: DurationRange = (Duration::ZERO..=Duration::from_hours(1), "it must be at most 1 h");
const KEPT: DurationRange = (SECOND..=Duration::from_hours(24), "it must be between 1 s and 1 day");

/// The limits of a node: how much it accepts and keeps, and for how long. See
/// [`Builder::limits`](crate::Builder::limits) and [`Node::set_limits`](crate::Node::set_limits).
///
/// Each node has limits of its own. Give all nodes the same limits, or a client meets different ones on
/// each node.
///
/// # Fixed limits
///
/// - A session reads 128 topics, including that of its connection and its private one.
/// - The attributes of a session have 4 KiB, names and values together. It shows values in the presence of up to 60
///   channels. A channel counts twice if both its guard and a handler show something.
/// - For a session of exosphere's own clients, 256 calls or 4 MiB wait for handlers. Other clients, and raw routes,
///   have 64 or 1 MiB, or 1,024 calls without a key in a channel. The node then stops reading from them.
/// - A message above 1 MiB gets the WebSocket close code 1009, or status 413.
/// - Ephemeral events begin to wait once a WebSocket client has not confirmed about 32 KiB of earlier ones. So it
///   gets at most about that much for each round trip.
/// - Pages of history on their way to clients have 64 MiB in total, 4 MiB for each user, and 16 MiB for all guests
///   together. Beyond that, the client retries. Such pages, and refused or repeated subscriptions, have a rate that
///   is counted apart from that of messages.
/// - The cluster's scheduled messages have 64 MiB. Scheduling more fails.
/// - Exclusive subscriptions and jobs have 10,000 names. The node evicts the least recently used name. If all are in
///   use, the new reader waits.
/// - Up to 1,024 topics can be closed, and a node has up to 64 filters.
/// - The head of a request must arrive within 10 s of its first byte. An HTTP/2 connection has 100 open requests, and
///   further ones wait.
/// - A node has up to 254 peers. Its journal has 65,536 operations and 32 MiB. A peer that lags further behind needs
///   a snapshot, as a joining node does. For a million sessions and full topics, allow 1.5 GB of extra memory
///   meanwhile.
/// - Records of a fixed size, such as those of closed sessions, take about 20 MiB. They fill slowly, so under light
///   use a node's memory grows for some hours.
///
/// Nodes do not compress WebSockets. Short messages gain little alone, and compressing across messages costs memory
/// and time for each client. The compressed length could also reveal secrets.
///
/// # Fair shares
///
/// A user's messages are those in topics that no other user reads. A user's fair share is `logs_bytes` divided by the
/// number of users, but at least `logs_bytes / 16`.
///
/// When all topics together exceed `logs_bytes`, the node evicts in this order:
///
/// 1. Messages of users who exceed their fair share.
/// 2. The history of topics without sessions, least recently used first.
/// 3. The history of other topics, largest first.
/// 4. Unread messages, starting with the user or shared topic that occupies the most memory. Clients that miss
///    messages get a gap.
///
/// # Silent clients
///
/// The node disconnects a client that does not respond, but keeps its session:
///
/// | the client | is disconnected after |
/// |---|---|
/// | is silent, on a WebSocket | two heartbeats of 25 s (`Limits::heartbeat`), with the code 1001 |
/// | sends no further poll | 10 s, plus 1 s for each 4 KB of its last answer |
/// | answers no ping, over HTTP/2 | 40 s |
/// | does not confirm what was sent to it (TCP, on Linux) | 30 s |
/// | the same, on loopback or behind a proxy | 75 s |
/// | is idle, and its system does not answer (TCP keepalive, on Linux) | about 80 s. Probes begin after 60 s of silence |
/// | reads a streamed response without heartbeats, and nothing is published | 5 minutes |
///
/// A proxy gets more time because it reads in steps. The node recognizes it by the header `X-Forwarded-For`,
/// `Forwarded` or `Via`. Downloads from your own routes may pause for longer.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use exosphere::{Limits, Node};
///
/// let mut limits = Limits::default();
/// limits.session_kept = Duration::from_secs(600);
/// limits.topic_messages = 100_000;
/// let builder = Node::builder("chat").limits(limits);
/// # drop(builder);
/// ```
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Limits {
    /// How many clients may be connected to this node at the same time. Further clients get status 503.
    /// Lowering it closes no connection. Each connection needs a file descriptor, and if the system allows
    /// fewer, further clients wait. Clients of your own server, in which the node is mounted, do not count,
    /// unless the node [serves](crate::NodeServer::app) that server. Defaults to 100,000.
    ///
    /// The 503 follows the TLS handshake. The node sends up to 64 of these responses at a time, and closes further
    /// connections without responding.
    pub connections: usize,
    /// How often the node sends a client a heartbeat and expects an answer, from one second to an hour.
    /// After two intervals of silence, the client counts as gone. A change applies to connections
    /// that begin later. Defaults to 25 s, because many proxies end a connection that is silent for 30 s.
    /// A proxy may ask for one every 5 s on behalf of exosphere's own clients, which get no less time to answer.
    pub heartbeat: Duration,
    /// How long a connection without requests stays open, from one second to a day. If a load balancer
    /// reuses its connections for longer than this, it may send a request just as the node closes the
    /// connection, and the request is lost. A change applies to connections that begin later. Defaults to
    /// 75 s, because most load balancers reuse connections for 60 s. Google's need 620 s.
    pub idle_connection: Duration,
    /// How many keys of [published messages](crate::Topic::publish_once) a node remembers, of the whole cluster and all
    /// topics, at least one. Beyond that, it forgets the oldest before its 10 minutes are over, and warns. A key takes
    /// about 250 bytes. Defaults to 655,360, which is enough for 1,000 keys a second.
    pub keys: usize,
    /// How many bytes all topics may have together. Beyond that, histories give way first, and then
    /// the unread messages of whoever uses most. Defaults to 256 MiB.
    ///
    /// Usage is checked at least four times a second, so it can briefly exceed the limit. A node also caches an
    /// encoded copy of a message for each transport in use. These copies count towards no byte limit.
    pub logs_bytes: usize,
    /// How many bytes the [map](crate::Topic::map) of one topic may have. An entry counts its key, its value as JSON,
    /// and 64 bytes. Defaults to 4 MiB.
    pub map_bytes: usize,
    /// How many keys the map of one topic may have. Defaults to 10,000.
    pub map_keys: usize,
    /// One budget for messages, for the journals of all nodes, and for snapshots that this node receives, at
    /// least 64 MiB. It lowers `logs_bytes`, `sessions`, `keys` and the totals of maps as far as needed: 1 GiB allows 205 MiB of messages,
    /// 65,000 sessions and 419,000 keys. Sessions, keys, maps and connections take memory beyond it. Defaults to none, so that each
    /// further node adds up to 32 MiB for its journal.
    ///
    /// The budget has four shares. The last two are used only when the node catches up, as after joining or a
    /// partition.
    ///
    /// - 20 % for messages. Beyond that, messages are evicted.
    /// - 10 % for the journals of all nodes. Each operation counts as its size plus 128 bytes. Beyond that share, the
    ///   largest journal drops its oldest operations, and a peer that lacks them gets a snapshot.
    /// - 65 % for incoming snapshots. A snapshot that does not fit is refused, with a warning.
    /// - 5 % for operations that arrive while a snapshot is applied. Peers resend those that do not fit.
    pub memory_bytes: Option<usize>,
    /// How many plain long polls, such as those of `curl`, may wait at the same time. Each holds the buffers
    /// of its connection. Further ones are answered at once: with the messages that there are, or with 204 and
    /// a `Retry-After`. The polls of stock clients do not count. Defaults to 50,000.
    pub parked_polls: usize,
    /// How many bytes the half-received messages of WebSockets and gRPC calls may take together. At the limit, those
    /// that stall give way to others as for [`posted_bytes`](Self::posted_bytes), and their connections are closed.
    /// Defaults to 128 MiB.
    pub partial_bytes: usize,
    /// How many bytes the bodies of all requests may have together that this node has received and not yet
    /// answered. At the limit, uploads that stall give way to other requests. A request that does not fit gets
    /// status 503: waiting helps. A body has at most 1 MiB, so a lower limit than that refuses some requests
    /// for ever. Defaults to 64 MiB.
    ///
    /// To make room, the node aborts the oldest incomplete upload of 16 KiB or more. During its first second, that
    /// upload is aborted only for a message below 16 KiB.
    pub posted_bytes: usize,
    /// How long a session is kept while its client is away, from one second to a day. A change applies to
    /// connections that end later. Defaults to two minutes.
    pub session_kept: Duration,
    /// How long people count as [present](crate::Presence) after their last session has lost its client, up to
    /// an hour. Defaults to 5 s, in which a page can be loaded again.
    pub presence_grace: Duration,
    /// Whether the node, when it starts, raises the number of files that its process may have open. It raises
    /// the soft limit of `RLIMIT_NOFILE` to the hard limit, which is the most that the system allows. Each
    /// client needs one file. systemd and container runtimes set the soft limit to 1,024 for old programs,
    /// and expect others to raise it. Programs that the process starts inherit the limit. Defaults to true.
    pub raise_open_files: bool,
    /// How many sessions the cluster may have before this node refuses new ones with status 503. Clients that have a
    /// session are not affected, and a few more sessions may begin at the very same moment. Every node keeps every
    /// session in memory: `docs/scaling.md` says how much to plan for. Defaults to 1,000,000.
    pub sessions: usize,
    /// How many bytes one table may have. An entry counts its key, its value as JSON, and 128 bytes. Defaults to 256 MiB.
    pub table_bytes: usize,
    /// How many bytes a topic may have, at least one. Beyond that, it drops its oldest messages. Each
    /// message takes some 600 bytes in addition to its own. Defaults to 16 MiB.
    pub topic_bytes: usize,
    /// How many messages a topic may have, at least one. Beyond that, it drops its oldest ones. Defaults to
    /// 10,000.
    pub topic_messages: usize,
    /// How many topics this node may have, not counting the private topics of sessions. At the limit, the least
    /// recently used topic without sessions gives way to a new one, and loses its history. Only if all topics
    /// are in use does the node refuse to publish to a new topic, or to let a session join one. A topic is
    /// removed when it has neither sessions nor messages. Defaults to 100,000.
    pub topics: usize,
    /// How many bytes all tables may have together. Defaults to 512 MiB.
    pub total_table_bytes: usize,
    /// How many bytes all maps may have together. Defaults to 64 MiB.
    pub total_map_bytes: usize,
    /// How many keys all maps may have together. Defaults to 100,000.
    pub total_map_keys: usize,
    /// How long a message is kept for sessions that have not fetched it, from one second to a day. Defaults
    /// to five minutes.
    pub unread_for: Duration,
}

impl Limits {
    /// Checks that each limit is valid.
    ///
    /// # Errors
    ///
    /// [`InvalidLimit`] names one that is not.
    pub(crate) fn check(&self) -> Result<(), InvalidLimit> {
        let counts = [
            ("keys", self.keys),
            ("topic_bytes", self.topic_bytes),
            ("topic_messages", self.topic_messages),
        ];
        let times = [
            ("heartbeat", self.heartbeat, HEARTBEATS),
            ("idle_connection", self.idle_connection, KEPT),
            ("presence_grace", self.presence_grace, GRACE),
            ("session_kept", self.session_kept, KEPT),
            ("unread_for", self.unread_for, KEPT),
        ];
        if let Some((name, _)) = counts.into_iter().find(|&(_, count)| count == 0) {
            return Err(InvalidLimit { name, why: "it must be at least 1" });
        }
        if self.memory_bytes.is_some_and(|bytes| bytes < MIN_MEMORY_BYTES) {
            return Err(InvalidLimit { name: "memory_bytes", why: "it must be at least 64 MiB" });
        }
        for (name, time, (range, why)) in times {
            if !range.contains(&time) {
                return Err(InvalidLimit { name, why });
            }
        }
        Ok(())
    }

    /// Raises the number of files that the process may have open to the most that the system allows, unless
    /// the setting forbids it.
    pub(super) fn raise_open_files(&self) {
        if self.raise_open_files {
            process::raise_open_files();
        }
    }

    /// Returns the core's limits: `before`, overridden by the values of `self`.
    pub(super) fn to_core_limits(&self, before: &proto::CoreLimits) -> proto::CoreLimits {
        let count = |count| NonZeroUsize::new(count).unwrap_or(NonZeroUsize::MIN);
        let log = LogLimits {
            messages: count(self.topic_messages),
            bytes: count(self.topic_bytes),
            unread_for: self.unread_for,
            ..before.log
        };
        let Self { keys, logs_bytes, presence_grace, session_kept, sessions, topics, .. } = *self;
        let maps = MapLimits {
            keys: self.map_keys,
            bytes: self.map_bytes,
            total_keys: self.total_map_keys,
            total_bytes: self.total_map_bytes,
            ..MapLimits::default()
        };
        let before = proto::CoreLimits { log, maps, presence_grace, ..*before };
        proto::CoreLimits { keys, logs_bytes, session_kept, sessions, topics, ..before }
            .within(self.memory_bytes)
    }
}

impl Default for Limits {
    fn default() -> Self {
        let core = proto::CoreLimits::default();
        Self {
            connections: CONNECTIONS,
            heartbeat: HEARTBEAT,
            idle_connection: IDLE_CONNECTION,
            keys: core.keys,
            logs_bytes: core.logs_bytes,
            map_bytes: core.maps.bytes,
            map_keys: core.maps.keys,
            memory_bytes: core.memory_bytes,
            parked_polls: PARKED_POLLS,
            partial_bytes: PARTIAL_BYTES,
            posted_bytes: POSTED_BYTES,
            presence_grace: core.presence_grace,
            raise_open_files: true,
            session_kept: core.session_kept,
            sessions: core.sessions,
            topic_bytes: core.log.bytes.get(),
            topic_messages: core.log.messages.get(),
            topics: core.topics,
            table_bytes: proto::TABLE_BYTES,
            total_table_bytes: proto::TOTAL_TABLE_BYTES,
            total_map_bytes: core.maps.total_bytes,
            total_map_keys: core.maps.total_keys,
            unread_for: core.log.unread_for,
        }
    }
}

/// A limit has an invalid value. No limit was changed; correct the value and try again.
#[derive(Clone, Copy, Eq, Error, PartialEq)]
#[error("`Limits::{name}` is invalid: {why}")]
#[non_exhaustive]
pub struct InvalidLimit {
    /// The name of the field of [`Limits`].
    pub name: &'static str,
    /// The values that are allowed.
    pub why: &'static str,
}

debug_as_sentence!(InvalidLimit);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_an_invalid_limit_names_the_field() {
        let check = |change: fn(&mut Limits)| {
            let mut limits = Limits::default();
            change(&mut limits);
            limits.check().map_err(|err| err.name)
        };
        assert_eq!(check(|_| {}), Ok(()));
        assert_eq!(
            check(|limits| limits.sessions = 0),
            Ok(()),
            "zero is valid: no session can begin"
        );
        assert_eq!(check(|limits| limits.topic_messages = 0), Err("topic_messages"));
        assert_eq!(check(|limits| limits.topic_bytes = 0), Err("topic_bytes"));
        assert_eq!(check(|limits| limits.heartbeat = Duration::ZERO), Err("heartbeat"));
        assert_eq!(check(|limits| limits.idle_connection = Duration::ZERO), Err("idle_connection"));
        let two_hours = |limits: &mut Limits| limits.presence_grace = Duration::from_secs(7_200);
        assert_eq!(check(two_hours), Err("presence_grace"));
        let two_days = |limits: &mut Limits| limits.session_kept = Duration::from_secs(172_800);
        assert_eq!(check(two_days), Err("session_kept"));
        assert_eq!(check(|limits| limits.unread_for = Duration::ZERO), Err("unread_for"));
    }

    #[test]
    fn a_memory_budget_lowers_other_limits_only_while_it_is_set() {
        let of = |bytes| Limits { memory_bytes: Some(bytes), ..Limits::default() };
        let core = of(1 << 30).to_core_limits(&proto::CoreLimits::default());
        assert_eq!((core.logs_bytes >> 20, core.sessions), (204, 65_535));
        assert_eq!(Limits::default().to_core_limits(&core).sessions, 1_000_000);
        assert_eq!(of(512).check().unwrap_err().name, "memory_bytes");
    }

    #[test]
    fn applying_node_limits_keeps_core_limits_that_have_no_node_setting() {
        let limits = Limits { topics: 7, topic_bytes: 9, ..Limits::default() };
        let mut before = proto::CoreLimits::default();
        before.log.floor = Duration::from_secs(77);
        let core = limits.to_core_limits(&before);
        assert_eq!((core.topics, core.log.bytes.get(), core.sessions), (7, 9, 1_000_000));
        assert_eq!(core.log.floor, before.log.floor);
    }
}
