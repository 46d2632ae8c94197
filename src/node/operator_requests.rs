//! The requests that nodes send each other for operators, and the answers.

use std::{
    num::NonZeroU32,
    sync::{Arc, Weak},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{Inner, Node, operations::NodeChange};
use crate::{
    cluster::{ASK_TIMEOUT, AskError},
    id::{MessageId, NodeId, Principal, SessionId, TopicName},
    report::CallFilter,
};

/// A query or command that only the addressed node can answer or carry out.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum OperatorRequest {
    /// The node's report on itself: a [`NodeReport`](crate::report::NodeReport).
    Node,
    /// How the given sessions are connected, if they are connected to the node: pairs of a session's id and
    /// a [`ConnectionReport`](crate::report::ConnectionReport).
    Connections(Vec<String>),
    /// The request of a session's client, if the client is connected to the node: a
    /// [`RequestReport`](crate::report::RequestReport), or null.
    Request(String),
    /// Change a setting of the node. The answer is empty.
    Change(NodeChange),
    /// Start or stop counting statistics. The answer is empty.
    CountStatistics(bool),
    /// What became of a message on the node: a [`FateReport`](crate::report::FateReport).
    Fate(MessageId),
    /// Whether a session got a message, and why: a [`DeliveryFacts`](crate::proto::DeliveryFacts).
    Testify {
        /// The message.
        message: MessageId,
        /// The session.
        session: SessionId,
        /// The topic in which the message was published, if the asking node knows it.
        topic: Option<TopicName>,
    },
    /// The recent refusals of a session and of its user: a list of [`RefusalReport`](crate::report::RefusalReport).
    Refusals { session: Option<SessionId>, principal: Option<Principal> },
    /// The latest failed calls that match: a list of [`FailedCallReport`](crate::report::FailedCallReport).
    FailedCalls(CallFilter),
    /// For each handler its channel's pattern, its name, and its [`RecentCalls`](crate::report::RecentCalls).
    HandlerRuns,
    /// What operators did on the node: a list of [`AuditEntry`](crate::report::AuditEntry).
    Audit,
    /// The node's bridges: a list of [`BridgeReport`](crate::report::BridgeReport).
    Bridges,
    /// Set the filter of the log lines that the application writes. The answer is empty.
    LogFilter(String),
    /// Reload the configuration. The answer is empty.
    Reload,
    /// Read the watched files again. The answer is a list of what became of each.
    ReloadFiles,
    /// Drain the node. The answer is empty, and comes before the drain begins.
    Drain {
        /// How many clients the node sends to other nodes each second, or `None` for the usual pace.
        per_second: Option<NonZeroU32>,
    },
    /// A request about Socket.IO clients that are connected to the node: a
    /// [`PeerResponse`](crate::server::socketio::PeerResponse).
    #[cfg(feature = "socketio")]
    SocketIo(crate::server::socketio::PeerRequest),
}

/// How many sessions one request may name.
pub(super) const MAX_ASKED_SESSIONS: usize = 1_000;

/// How many failed calls an answer lists.
pub(super) const MAX_FAILED_CALLS: usize = 100;

/// What every version answers to a request of a later one.
const UNKNOWN_QUESTION: &str = "the node does not know this question";

/// A node's answer, or why it could not answer.
pub(super) type OperatorResponse = Result<Value, String>;

impl Node {
    /// Sends an operator's request to a node, this one or a peer, and returns its decoded answer.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not cancel the request: the node may still carry it out.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: &OperatorRequest,
    ) -> Result<T, AskError> {
        decode(self.ask_for_json(node, request).await?)
    }

    /// Sends the request of [`ask`](Self::ask). It is not generic, so it is compiled once.
    async fn ask_for_json(
        &self,
        node: NodeId,
        request: &OperatorRequest,
    ) -> Result<Value, AskError> {
        let answered: OperatorResponse = if node == self.id() {
            let answer = tokio::time::timeout(ASK_TIMEOUT, self.answer(request.clone()));
            answer.await.map_err(|_| AskError::Late)?
        } else {
            let request = serde_json::to_vec(request).map_err(|_| AskError::Malformed)?;
            let answer = self.inner.mesh.peer_requests().ask(node, request.into()).await?;
            serde_json::from_slice(&answer).map_err(|_| AskError::Malformed)?
        };
        answered.map_err(AskError::Refused)
    }

    /// Asks all nodes at the same time. Returns their answers, ordered by the nodes' ids.
    pub(crate) async fn ask_all<T: DeserializeOwned>(
        &self,
        request: &OperatorRequest,
    ) -> Vec<(NodeId, Result<T, AskError>)> {
        let mut answers = Vec::new();
        for (node, answer) in self.ask_all_for_json(request).await {
            answers.push((node, answer.and_then(decode)));
        }
        answers
    }

    /// Sends the requests of [`ask_all`](Self::ask_all). It is not generic, so it is compiled once.
    async fn ask_all_for_json(
        &self,
        request: &OperatorRequest,
    ) -> Vec<(NodeId, Result<Value, AskError>)> {
        let nodes: Vec<_> =
            self.members().with_unannounced().members().iter().map(|member| member.id).collect();
        let asked =
            nodes.into_iter().map(async |node| (node, self.ask_for_json(node, request).await));
        let mut answers = futures_util::future::join_all(asked).await;
        answers.sort_by_key(|&(node, _)| node);
        answers
    }

    /// Asks all nodes. Returns the answers, and the ids of the nodes that did not answer, for a report.
    pub(crate) async fn gather<T: DeserializeOwned>(
        &self,
        request: &OperatorRequest,
    ) -> (Vec<T>, Vec<String>) {
        let (answers, unanswered) = split(self.ask_all(request).await);
        (answers, unanswered.iter().map(NodeId::to_string).collect())
    }

    /// Answers the requests of peers from now on.
    pub(super) fn start_answering_peers(&self) {
        let node = Arc::downgrade(&self.inner);
        let peer_requests = self.inner.mesh.peer_requests();
        peer_requests
            .set_handler(Box::new(move |request| Box::pin(answer_peer(node.clone(), request))));
        #[cfg(feature = "socketio")]
        self.enable_socketio_peer_requests();
    }

    /// Carries out a request on this node, and returns the result as JSON.
    async fn answer(&self, request: OperatorRequest) -> OperatorResponse {
        match request {
            OperatorRequest::Node => value(&self.own_report()),
            OperatorRequest::Connections(sessions) => value(&self.connections(&sessions)),
            OperatorRequest::Request(session) => value(&self.request(&session)),
            OperatorRequest::Change(change) => {
                value(&self.apply_change(change).map_err(|error| error.to_string())?)
            }
            OperatorRequest::CountStatistics(on) => {
                self.count_statistics(on);
                value(&())
            }
            OperatorRequest::Fate(message) => value(&self.fate_report(message).await),
            OperatorRequest::Testify { message, session, topic } => {
                value(&self.delivery_facts(message, session, topic.as_ref()).await)
            }
            OperatorRequest::Refusals { session, principal } => {
                value(&self.own_refusals(session, principal.as_ref()))
            }
            OperatorRequest::FailedCalls(filter) => {
                value(&self.inner.hub.failed_calls().recent(&filter, MAX_FAILED_CALLS))
            }
            OperatorRequest::HandlerRuns => {
                let counts = self.inner.routes.table().call_counts();
                let runs = counts.iter().map(|count| (&*count.pattern, count.event, &count.recent));
                value(&runs.collect::<Vec<_>>())
            }
            OperatorRequest::Audit => value(&self.inner.audit.entries()),
            #[cfg(any(feature = "nats", feature = "redis"))]
            OperatorRequest::Bridges => self.answer_bridges(),
            #[cfg(not(any(feature = "nats", feature = "redis")))]
            OperatorRequest::Bridges => Ok(Value::Array(Vec::new())),
            OperatorRequest::LogFilter(filter) => value(&self.set_log_filter(&filter)?),
            OperatorRequest::Reload => value(&self.reload().await?),
            OperatorRequest::ReloadFiles => value(&self.watched_files().reload().await),
            OperatorRequest::Drain { per_second } => {
                self.spawn_drain(per_second);
                value(&())
            }
            #[cfg(feature = "socketio")]
            OperatorRequest::SocketIo(request) => self.answer_for_client(request).await,
        }
    }
}

/// Returns the answers, and the ids of the nodes that did not answer.
pub(super) fn split<T, E>(answers: Vec<(NodeId, Result<T, E>)>) -> (Vec<T>, Vec<NodeId>) {
    let mut values = Vec::new();
    let mut unanswered = Vec::new();
    for (node, answer) in answers {
        match answer {
            Ok(value) => values.push(value),
            Err(_) => unanswered.push(node),
        }
    }
    (values, unanswered)
}

fn decode<T: DeserializeOwned>(answer: Value) -> Result<T, AskError> {
    serde_json::from_value(answer).map_err(|_| AskError::Malformed)
}

pub(super) fn value(answer: &impl Serialize) -> OperatorResponse {
    serde_json::to_value(answer).map_err(|error| error.to_string())
}

/// Answers the request of a peer, if the node still exists.
async fn answer_peer(node: Weak<Inner>, request: Bytes) -> Bytes {
    let answered: OperatorResponse = match (node.upgrade(), serde_json::from_slice(&request)) {
        (Some(inner), Ok(request)) => Node { inner }.answer(request).await,
        (None, _) => Err("the node has ended".to_owned()),
        (_, Err(_)) => Err(UNKNOWN_QUESTION.to_owned()),
    };
    serde_json::to_vec(&answered).unwrap_or_default().into()
}
