//! The sentences of explanations, for people.

use super::Outcome;
use crate::{
    id::{MessageId, NodeId},
    proto::{Detachment, DropCause},
};

pub(super) const FORGOTTEN: &str = "what became of the message: each node remembers the last 65,536 that it \
     dropped, and this one is older or never existed";
pub(super) const HAD_OR_JOINED: &str =
    "when the session joined: it has the message, was notified of a gap, or joined after it";
pub(super) const HAD_OR_GAP: &str =
    "if the session has the message, or was notified that it is gone";
pub(super) const HAD_OR_FILTERED: &str = "if the session has the message, or a filter withheld it";
pub(super) const HAD_OR_OVER: &str =
    "what the session was given: its client may have had the message before the session ended";
pub(super) const HAD_OR_TAKEN_BACK: &str =
    "what the session was given: its client may have had the message before it was taken back";
pub(super) const OWNER_UNKNOWN: &str =
    "if the session's client has the message: the node that owns the session did not report it";
pub(super) const NO_SESSION: &str =
    "which session this is: no node that answered has known it in the last ten minutes";
pub(super) const NO_SUCH: &str =
    "which message this is: its node has not used this number, so there is no message with this id";
pub(super) const NO_SUCH_NODE: &str =
    "which message this is: no node that answered remembers the node that its id names";
pub(super) const NOT_REMEMBERED: &str =
    "if the session was in the topic when the message was published: no node remembers so far back";
pub(super) const ORIGIN_SILENT: &str = "what became of the message: no node that answered has it";

pub(super) const FILTERED: &str = "a filter withheld it from the session";
pub(super) const TAKEN_BACK_LATE: &str = "it was taken back after it had been handed to the connection of the \
     session's client, which has not confirmed that it has it";
pub(super) const ENDED_UNCONFIRMED: &str = "it was handed to the connection of the session's client, and the \
     session ended before the client confirmed that it has it";
pub(super) const GIVEN_BEFORE: &str = "; it was sent before, so the client may have it";
pub(super) const NOT_TAKEN: &str =
    "it is on the session's node, and the session's connection has not taken it yet";
pub(super) const NOT_THERE: &str = "it has not reached the session's node yet";

/// Returns the default sentence for an outcome.
pub(super) fn of(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Acknowledged => "the session's client has it",
        Outcome::Closed => "the session ended before its client had it",
        Outcome::Delivered => {
            "it was handed to the connection of the session's client, which has not confirmed that it \
             has it; a client confirms only every few seconds"
        }
        Outcome::Dropped(cause) => dropped(cause),
        Outcome::Expired => "it waited too long for the session's client, and was dropped",
        Outcome::Gap => "it was lost before it reached the session's node",
        Outcome::InFlight => "it is on its way",
        Outcome::JoinedLater => "the session joined the topic after the message",
        Outcome::LeftBefore => "the session left the topic before the message",
        Outcome::NeverJoined => "the session was not in the topic",
        Outcome::NotAddressed => "the message was for other sessions of the topic",
        Outcome::Unknown => "the outcome is not known",
        Outcome::Withdrawn => "it was taken back before the session's client had it",
    }
}

/// Returns the sentence for a message that waits for a client that is away.
pub(super) fn away(why: Detachment) -> String {
    let why = match why {
        Detachment::Left => "it closed its connection",
        Detachment::Lost => "its connection broke or timed out",
        Detachment::NodeDied => "its node died",
        Detachment::NodeLeft => "its node left the cluster",
        Detachment::Resumed => "it was asked to connect again",
        Detachment::Slow => "it read too slowly and was disconnected",
        Detachment::Violation => "it broke a rule and was disconnected",
        Detachment::Other => "for a reason that this version does not know",
    };
    format!("it is kept for the session's client, which is away: {why}")
}

/// Returns the sentence for a message that was lost with its node.
pub(super) fn died(message: MessageId) -> String {
    let node = message.origin;
    format!(
        "no live node has ever had it, and node {node} is gone: it is lost, unless that node is only cut off or has never used this id"
    )
}

/// Returns the sentence for an unknown outcome: what is missing, and which nodes did not answer.
pub(super) fn unknown(missing: &str, unanswered: &[NodeId]) -> String {
    let silent: Vec<_> = unanswered.iter().map(NodeId::to_string).collect();
    if silent.is_empty() {
        format!("it is not known {missing}")
    } else {
        format!("it is not known {missing}; no answer from {}", silent.join(", "))
    }
}

/// Returns the sentence that tells an operator why a message was dropped before the session's client had it.
fn dropped(cause: DropCause) -> &'static str {
    match cause {
        DropCause::TopicMessages => {
            "it was dropped before the session's client had it, as the topic was at its limit of messages"
        }
        DropCause::TopicBytes => {
            "it was dropped before the session's client had it, as the topic was at its limit of bytes"
        }
        DropCause::NodeBytes => {
            "it was dropped before the session's client had it, as all topics of the node together were at \
             their limit of bytes"
        }
        DropCause::Withdrawn => of(Outcome::Withdrawn),
        DropCause::Unheard => {
            "a node dropped it before it knew the session, because a partition had separated them"
        }
    }
}
