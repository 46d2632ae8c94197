//! Reports on clients that were refused or slowed.

use serde::{Deserialize, Serialize};

/// How often clients of a route were refused or slowed for one cause, since the node started.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct RefusalCount {
    /// The template of the route, or `none` if the client had not named a topic that has one.
    pub route: String,
    /// What the node did: `refused` or `slowed` a client, or `dropped` an acknowledged push. A push is `lost` if its
    /// client was gone by then.
    pub action: String,
    /// The cause: `authentication`, `expired`, `guard`, `guard_failed`, `subscription`, `read_only`, `ready`,
    /// `ready_without_session`, `message_rate`, `byte_rate`, `session_rate`, `topic_rate`, `sessions`, `topics`,
    /// `memory`, `pages`, `unready`, `database`, or `handler`.
    pub cause: String,
    /// How often.
    pub total: u64,
}

/// A client that was refused or slowed recently.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct RefusalReport {
    /// When it happened last.
    pub at_ms: u64,
    /// The id of the node on which it happened.
    pub node: String,
    /// What the node did: `refused` or `slowed` a client, or `dropped` an acknowledged push. A push is `lost` if its
    /// client was gone by then.
    pub action: String,
    /// The cause, as in the counts.
    pub cause: String,
    /// The reason, as text for people.
    pub reason: String,
    /// How often it happened to this client in a short time.
    pub times: u64,
    /// The topic that the client wanted last, if it had named one.
    pub topic: Option<String>,
    /// The user, if the application has authenticated the client.
    pub principal: Option<String>,
    /// The client's session, if it has one.
    pub session: Option<String>,
}

impl RefusalReport {
    /// Returns what happened, as text for people.
    pub(crate) fn sentence(&self) -> String {
        let Self { action, cause, reason, times, .. } = self;
        let place = self.topic.as_ref().map_or_else(String::new, |topic| format!(" at {topic}"));
        let often = if *times > 1 { format!(" {times} times") } else { String::new() };
        let what = if matches!(&**action, "dropped" | "lost") {
            "an acknowledged push"
        } else {
            "a client"
        };
        format!("{what} of this person was {action}{often}{place} ({cause}): {reason}")
    }
}
