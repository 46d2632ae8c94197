//! Reports on sessions, and explanations of what happened to a message for a session.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::proto::{DeliveryFacts, DropCause, Ending, Explanation, Kept, Outcome, Step, What};

/// A session, as every node knows it.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct SessionReport {
    /// The id of the session.
    pub(crate) id: String,
    /// The path that the client requested.
    pub(crate) path: String,
    /// The id of the node to which the client is, or was, connected.
    pub(crate) node: String,
    /// Whether the client is connected: `attached`, or `detached`.
    pub(crate) state: String,
    /// Why the client is not connected. None if it is connected.
    pub(crate) detached: Option<String>,
    /// How the client is connected. None if it is not, or if its node did not answer.
    pub(crate) connection: Option<ConnectionReport>,
    /// The user of the client, if the application has authenticated it.
    pub(crate) principal: Option<String>,
    /// How many topics the session reads.
    pub(crate) topics: usize,
    /// How many messages the session has yet to get, of the newest 128 of each topic.
    pub(crate) pending: usize,
}

/// Everything that is known of a session.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct SessionDetails {
    /// The session's summary, as lists show it.
    pub(crate) session: SessionReport,
    /// How many times the session has been attached to a connection.
    pub(crate) epoch: u64,
    /// Whether the handler's `ready` has run for this session.
    pub(crate) ready: bool,
    /// The topics that the session reads.
    pub(crate) memberships: Vec<MembershipReport>,
    /// How many pushes of the client the handler has not finished.
    pub(crate) open_pushes: usize,
    /// The request of the client. None if it is not connected, or if its node did not answer.
    pub(crate) request: Option<RequestReport>,
    /// Whether an operator tracks this session on the answering node, whose event stream then reports its changes.
    pub(crate) tracked: bool,
}

/// A person who is present: an authenticated user with all their sessions, or one anonymous session.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct PersonReport {
    /// The user, if the application has authenticated the client.
    pub(crate) principal: Option<String>,
    /// The ids of the person's connected sessions, at most 100. If the last one has just lost its client, it is still
    /// listed. `session_count` has the total.
    pub(crate) sessions: Vec<String>,
    /// How many connected sessions the person has.
    pub(crate) session_count: usize,
    /// The attributes that the application has set.
    pub(crate) attributes: BTreeMap<String, serde_json::Value>,
}

/// An explanation of why somebody counts as present in a topic, or as connected at all, or does not.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct PresenceReport {
    /// The user, or the id of a session without one.
    pub(crate) person: String,
    /// The topic. None for the whole cluster.
    pub(crate) topic: Option<String>,
    /// When the report was made.
    pub(crate) at_ms: u64,
    /// Whether the person counts as present.
    pub(crate) present: bool,
    /// When the person's presence ends, if no session is connected there any more and none reconnects.
    pub(crate) until_ms: Option<u64>,
    /// The answer and its reason, as a sentence for people.
    pub(crate) sentence: String,
    /// The sessions that make the person count as present, at most 100: the connected ones, or else the one that
    /// disconnected last.
    pub(crate) counted: Vec<SessionReport>,
    /// The person's other sessions, at most 100: their clients are gone, or they are not in the topic.
    pub(crate) others: Vec<SessionReport>,
    /// The ids of the nodes that did not answer. The connection times of their clients are unknown.
    pub(crate) unanswered: Vec<String>,
}

/// The membership of a session in a topic.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct MembershipReport {
    /// The topic.
    pub(crate) topic: String,
    /// How far the client has read, as a position token.
    pub(crate) position: String,
    /// How many of the newest 1,024 messages the session has yet to get.
    pub(crate) pending: usize,
    /// Whether the session has left the topic, and still gets only what was published before.
    pub(crate) left: bool,
}

/// A filter for sessions. A session matches if all of these conditions are true.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::IntoParams))]
#[cfg_attr(feature = "control", into_params(parameter_in = Query))]
#[serde(default)]
pub(crate) struct SessionFilter {
    /// The session reads this topic.
    pub(crate) topic: Option<String>,
    /// The client requested this path.
    pub(crate) path: Option<String>,
    /// The session belongs to the node with this id.
    pub(crate) node: Option<String>,
    /// The session is `attached`, or `detached`.
    pub(crate) state: Option<String>,
    /// The client uses this transport: `websocket`, `event_stream`, `streaming`, `long_polling`, `jsonp`,
    /// `grpc`, `socketio_websocket` or `socketio_polling`.
    pub(crate) transport: Option<String>,
    /// The client is this user, as the application has authenticated it.
    pub(crate) principal: Option<String>,
    /// The session's id begins with this text.
    pub(crate) prefix: Option<String>,
}

/// How a session's client is connected, as its node knows.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct ConnectionReport {
    /// The transport.
    pub(crate) transport: String,
    /// The kind of evidence by which the node knows that the client has received a message.
    pub(crate) evidence: String,
    /// When the client connected.
    pub(crate) since_ms: Option<u64>,
    /// The address of the client, or of the proxy in front of it.
    pub(crate) address: Option<String>,
    /// The program that the client names as its user agent.
    pub(crate) user_agent: Option<String>,
}

/// The request with which a session's client connected, without credentials.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct RequestReport {
    /// The part of the URL after the `?`, with `***` for each value.
    pub(crate) query: String,
    /// The names and values of the headers.
    pub(crate) headers: Vec<(String, String)>,
}

/// An explanation of why a session got a message or did not, from what all nodes know.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct ExplanationReport {
    /// The message's id.
    pub(crate) message: String,
    /// The session's id.
    pub(crate) session: String,
    /// The topic of the message, if any node knows it.
    pub(crate) topic: Option<String>,
    /// The result: `acknowledged`, `delivered`, `in_flight`, `never_joined`, `joined_later`, `left_before`,
    /// `not_addressed`, `closed`, `withdrawn`, `dropped`, `expired`, `gap`, or `unknown`.
    pub(crate) verdict: String,
    /// The cause, if the message was dropped: `topic_messages`, `topic_bytes`, `node_bytes`, or `unheard`.
    pub(crate) cause: Option<String>,
    /// The result and its reason, as a sentence for people. If the result is unknown, the sentence says
    /// what information is missing.
    pub(crate) sentence: String,
    /// The recorded steps, with times from the clocks of the nodes.
    pub(crate) steps: Vec<StepReport>,
    /// What became of the message on each node that answered.
    pub(crate) nodes: Vec<KeptReport>,
    /// The ids of the nodes that did not answer.
    pub(crate) unanswered: Vec<String>,
}

/// A recorded step on the way of a message to a session.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct StepReport {
    /// When the step happened.
    pub(crate) at_ms: u64,
    /// The id of the node on which the step happened.
    pub(crate) node: String,
    /// The kind of the step: `accepted`, `stored`, `ended`, `attached`, `detached`, `claimed`, `adopted`,
    /// `joined`, `left`, `gap`, `given`, `withheld`, `confirmed`, or `closed`. Also `refused`, `slowed`, `dropped`
    /// and `lost`, for what recently happened to the session or its user.
    pub(crate) what: String,
    /// The details, as text for people.
    pub(crate) detail: String,
}

/// What became of a message on a node.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
#[cfg_attr(feature = "control", derive(utoipa::ToSchema))]
#[serde(default)]
pub(crate) struct KeptReport {
    /// The node's id.
    pub(crate) node: String,
    /// The fate of the message on this node: `kept`, `acknowledged`, `expired`, `dropped`, `unheard`, or
    /// `forgotten`.
    pub(crate) fate: String,
    /// The cause, if the message was dropped.
    pub(crate) cause: Option<String>,
    /// When the node stored the message.
    pub(crate) stored_ms: Option<u64>,
}

impl ExplanationReport {
    /// Converts the explanation of whether a session got a message into its public report. `all_facts` has the answer
    /// of each node that was asked.
    pub(crate) fn of(explanation: &Explanation, all_facts: &[DeliveryFacts]) -> Self {
        Self {
            message: explanation.message.to_string(),
            session: explanation.session.to_string(),
            topic: explanation.topic.as_ref().map(ToString::to_string),
            verdict: explanation.outcome.name().to_owned(),
            cause: match explanation.outcome {
                Outcome::Dropped(cause) => Some(name_of(cause)),
                _ => None,
            },
            sentence: explanation.sentence.clone(),
            steps: explanation.steps.iter().map(StepReport::of).collect(),
            nodes: all_facts.iter().map(KeptReport::of).collect(),
            unanswered: explanation.unanswered.iter().map(ToString::to_string).collect(),
        }
    }
}

impl KeptReport {
    /// Reports what has become of a message on one node: it is still kept, never arrived (`unheard`), was removed for a
    /// reason that the node no longer knows (`forgotten`), or for a known one. `cause` says why it was dropped, if it was.
    fn of(facts: &DeliveryFacts) -> Self {
        let (fate, cause) = match facts.kept {
            Kept::Still => ("kept", None),
            Kept::Unheard => ("unheard", None),
            Kept::Forgotten => ("forgotten", None),
            Kept::Ended(ending) => end_of(ending),
        };
        Self {
            node: facts.node.to_string(),
            fate: fate.to_owned(),
            cause,
            stored_ms: facts.stored_ms,
        }
    }
}

impl StepReport {
    fn of(step: &Step) -> Self {
        let (what, detail) = describe_step(step.what);
        Self { at_ms: step.at_ms, node: step.node.to_string(), what: what.to_owned(), detail }
    }
}

/// Returns how a message ended, and the cause if it was dropped.
pub(crate) fn end_of(ending: Ending) -> (&'static str, Option<String>) {
    match ending {
        Ending::Acknowledged => ("acknowledged", None),
        Ending::Expired => ("expired", None),
        Ending::Dropped(cause) => ("dropped", Some(name_of(cause))),
    }
}

/// Returns the name of a cause, for programs.
fn name_of(cause: DropCause) -> String {
    let name = match cause {
        DropCause::TopicMessages => "topic_messages",
        DropCause::TopicBytes => "topic_bytes",
        DropCause::NodeBytes => "node_bytes",
        DropCause::Unheard => "unheard",
        DropCause::Withdrawn => "withdrawn",
    };
    name.to_owned()
}

/// Returns a name for programs and a sentence for people for one event on a message's way to a session. In the
/// sentences about joining and leaving a topic, "it" is the session.
fn describe_step(what: What) -> (&'static str, String) {
    let say = |text: &str| text.to_owned();
    match what {
        What::Accepted => {
            ("accepted", say("the node stored the message, which was published there"))
        }
        What::Stored => ("stored", say("the node stored the message")),
        What::Ended(ending) => ("ended", format!("the node dropped the message: {}", end(ending))),
        What::Attached { from: Some(node), .. } => {
            ("attached", format!("the client was back, from node {node}"))
        }
        What::Attached { resumed: true, .. } => ("attached", say("the client was back")),
        What::Attached { resumed: false, .. } => ("attached", say("the session began")),
        What::Adopted { from } => (
            "adopted",
            format!(
                "the node took over the session, because node {from} is gone or has lost its database"
            ),
        ),
        What::Detached(why) => ("detached", format!("the client was away: {why:?}")),
        What::Claimed { by } => ("claimed", format!("the session moved to node {by}")),
        What::Joined { behind: Some(true) } => ("joined", say("it joined after the message")),
        What::Joined { behind: Some(false) } => ("joined", say("it joined before the message")),
        What::Joined { behind: None } => ("joined", say("the node learned that it had joined")),
        What::Left { before: true } => ("left", say("it left before the message")),
        What::Left { before: false } => ("left", say("it left after the message")),
        What::Gap { over: true } => ("gap", say("the client got a gap that includes the message")),
        What::Gap { over: false } => ("gap", say("the client got a gap of other messages")),
        What::Withheld => ("withheld", say("a filter withheld the message")),
        What::Given => ("given", say("the message was handed to the client's connection")),
        What::Confirmed => ("confirmed", say("the client confirmed that it has the message")),
        What::Closed(reason) => ("closed", format!("the session was closed: {reason:?}")),
    }
}

fn end(ending: Ending) -> String {
    match ending {
        Ending::Acknowledged => "all its recipients have it, or are gone".to_owned(),
        Ending::Expired => "it expired".to_owned(),
        Ending::Dropped(cause) => format!("at a limit, {}", name_of(cause)),
    }
}
