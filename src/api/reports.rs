//! Reports that only Tower Control returns: on users, on calls, on maps, on streams, and on what applies to a topic.

use serde::Serialize;
use utoipa::ToSchema;

use crate::report::{
    FailedCallReport, FilterReport, RefusalReport, ScheduleReport, SessionDetails,
    SubscriptionReport, TopicReport,
};

/// A user, as every node knows it.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(crate) struct UserReport {
    /// The name of the principal.
    pub(crate) name: String,
    /// The topic that carries the messages to this user.
    pub(crate) topic: String,
    /// How many sessions the user has, counted up to 1,000.
    pub(crate) sessions: usize,
    /// How many of these are connected.
    pub(crate) connected: usize,
    /// How many messages to this user are kept.
    pub(crate) messages: usize,
    /// How many messages the user's inbox keeps at most. 0 if there is no inbox.
    pub(crate) history_messages: usize,
}

/// Everything that the nodes know of a user.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct UserDetails {
    /// The user's summary, as lists show it.
    pub(crate) user: UserReport,
    /// Up to 20 sessions with their topics, the connected ones first.
    pub(crate) devices: Vec<SessionDetails>,
    /// The ids of up to 20 sessions that have expired in the last ten minutes, the latest first.
    pub(crate) expired_sessions: Vec<String>,
    /// The last 20 times that each node has refused or slowed this user, the oldest first.
    pub(crate) refusals: Vec<RefusalReport>,
    /// Up to 20 recent times that the application has taken access from this user, the newest first.
    pub(crate) removals: Vec<RemovalReport>,
    /// The ids of the nodes that did not say how their clients are connected.
    pub(crate) unanswered: Vec<String>,
}

/// The removal of a user from a topic, or from the whole cluster.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct RemovalReport {
    /// When it happened.
    pub(crate) at_ms: u64,
    /// The topic. None if all sessions of the user were ended.
    pub(crate) topic: Option<String>,
    /// The reason that the clients were given.
    pub(crate) reason: String,
}

/// The map of a topic.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct MapReport {
    /// The name of the topic.
    pub(crate) name: String,
    /// How many entries the map has.
    pub(crate) keys: usize,
    /// How many bytes they count against the limit.
    pub(crate) bytes: usize,
    /// How many entries one map may have on this node.
    pub(crate) max_keys: usize,
    /// How many bytes one map may have on this node.
    pub(crate) max_bytes: usize,
}

/// One entry of a map.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct MapEntryReport {
    /// The key.
    pub(crate) key: String,
    /// The value as JSON: the first 4,096 bytes.
    pub(crate) text: String,
    /// Whether `text` holds only the beginning of the value.
    pub(crate) cut: bool,
    /// The length of the value, in bytes.
    pub(crate) bytes: usize,
    /// When the value was written, by the clock that was furthest ahead.
    pub(crate) written_ms: u64,
    /// The id of the node that has written it.
    pub(crate) node: String,
}

/// The latest failed calls on all nodes.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct FailedCallList {
    /// Up to 100 calls, the latest first.
    pub(crate) items: Vec<FailedCallReport>,
    /// The refusals of the selected user, the latest first. A node does not read the calls of a request that it refuses.
    pub(crate) refusals: Vec<RefusalReport>,
    #[serde(flatten)]
    pub(crate) missing: MissingNodes,
}

/// The handlers of all nodes.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct HandlerList {
    /// The handlers, the one with the highest `p99_us` first.
    pub(crate) items: Vec<HandlerReport>,
    #[serde(flatten)]
    pub(crate) missing: MissingNodes,
}

/// The calls of a handler that have ended in the last five minutes.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct HandlerReport {
    /// The pattern of its channel.
    pub(crate) channel: String,
    /// The name of its calls.
    pub(crate) name: String,
    /// How many calls have ended.
    pub(crate) calls: u64,
    /// How often the handler has run again for them.
    pub(crate) retries: u64,
    /// The sum of `calls` and `retries`.
    pub(crate) runs: u64,
    /// The mean rate of the calls.
    pub(crate) per_second: f64,
    /// How many of them have ended with a refusal.
    pub(crate) refused: u64,
    /// How many have ended with an error, a panic or a timeout.
    pub(crate) failed: u64,
    /// The median time from a call's arrival to its answer, in microseconds and within 6 %. None without calls.
    pub(crate) p50_us: Option<u64>,
    /// The time that 99 % of the calls have not exceeded.
    pub(crate) p99_us: Option<u64>,
    /// The same for the time outside the handler: behind earlier calls, a rate, a guard or a lock, and between retries.
    pub(crate) wait_p99_us: Option<u64>,
}

/// The nodes whose calls a report lacks.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(crate) struct MissingNodes {
    /// The ids of the nodes that did not answer.
    pub(crate) unanswered: Vec<String>,
    /// The ids of the nodes that are missing, or have lately stopped. Their records have ended with them.
    pub(crate) gone: Vec<String>,
}

/// The latest run of a text stream.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct StreamReport {
    /// The name of the stream.
    pub(crate) name: String,
    /// The id of the run.
    pub(crate) run: String,
    /// `running`, `finished`, `stopped` or `failed`.
    pub(crate) state: &'static str,
    /// Why the run has failed.
    pub(crate) reason: Option<String>,
    /// The id of the writer's node.
    pub(crate) writer: String,
    /// When the run began.
    pub(crate) started_ms: u64,
    /// The size of the run's kept messages, in bytes.
    pub(crate) bytes: usize,
    /// The last 64 KiB of the text, without parts of JSON. None in lists.
    pub(crate) text: Option<String>,
    /// Whether `text` lacks the beginning.
    pub(crate) cut: bool,
}

/// A topic, and what applies to it on the node that answers.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TopicDetails {
    #[serde(flatten)]
    pub(crate) topic: TopicReport,
    /// The highest version that was published, if the topic has a shared state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<u64>,
    /// The filters that its messages pass, in their order.
    pub(crate) filters: Vec<FilterReport>,
    /// Its limits.
    pub(crate) limits: TopicLimits,
    /// The first 50 messages that wait to be published to it.
    pub(crate) schedules: Vec<ScheduleReport>,
    /// The first 50 exclusive subscriptions that read it.
    pub(crate) subscriptions: Vec<SubscriptionReport>,
}

/// The limits of a topic.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct TopicLimits {
    /// Maximum number of messages. A long history raises it above the node's limit.
    pub(crate) messages: usize,
    /// Maximum size, in bytes.
    pub(crate) bytes: usize,
    /// How long a message is kept for sessions that have not fetched it.
    pub(crate) unread_for_ms: u64,
    /// Maximum size of the history, in bytes.
    pub(crate) history_bytes: usize,
    /// How long the history keeps a message.
    pub(crate) history_kept_for_ms: u64,
}
