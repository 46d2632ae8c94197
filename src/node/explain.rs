//! Explanations: why a session got a message or did not, and what became of a message.
//!
//! A message's fate is what became of it on one node. A refusal is a record of something that the gate has denied a
//! client. `OperatorRequest::Testify` asks a node for its facts on whether a session got a message.

use super::{
    Node,
    inspect::{MAX_REFUSALS, calendar},
    operator_requests::{OperatorRequest, split},
};
use crate::{
    id::{MessageId, Principal, SessionId, TopicName},
    proto::{Core, DeliveryFacts, Explanation, Fate},
    report::{ExplanationReport, FateReport, MessageDetails, RefusalReport, StepReport, end_of},
};

impl Node {
    /// Explains why a session got a message or did not, as far as this node alone can tell. This is for tests.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    pub fn explain(&self, message: MessageId, session: SessionId) -> Explanation {
        let calendar = calendar();
        let read_facts = |core: &Core| core.view().testify(message, session, None, calendar);
        let facts = self.inner.hub.read_after_loan(Some(session), read_facts);
        Explanation::of(message, session, &[facts], Vec::new())
    }

    /// Explains why a session got a message or did not, from what all nodes know and answer within a
    /// second.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn explain_everywhere(
        &self,
        message: MessageId,
        session: SessionId,
    ) -> ExplanationReport {
        let ask = |topic| OperatorRequest::Testify { message, session, topic };
        let known_topic = None;
        let own = self.delivery_facts(message, session, known_topic).await;
        let (mut all_facts, mut unanswered) = split(self.ask_all(&ask(own.topic.clone())).await);
        // Some nodes do not know the message. Ask again with its topic, which another node has named.
        let topic = all_facts.iter().find_map(|facts: &DeliveryFacts| facts.topic.clone());
        if topic.is_some() && all_facts.iter().any(|facts| facts.topic.is_none()) {
            (all_facts, unanswered) = split(self.ask_all(&ask(topic)).await);
        }
        let explanation = Explanation::of(message, session, &all_facts, unanswered);
        let mut report = ExplanationReport::of(&explanation, &all_facts);
        // Add the refusals of the session and its user to the explanation's steps, in the order of time.
        let principal =
            |core: &Core| core.replica().session_or_closed(session)?.holder.principal.clone();
        let principal = self.inspect(principal).await;
        for refusal in self.refusals_of(Some(session), principal).await {
            let at = report.steps.iter().position(|step| step.at_ms > refusal.at_ms);
            let detail = refusal.sentence();
            let RefusalReport { at_ms, node, action, .. } = refusal;
            report.steps.insert(
                at.unwrap_or(report.steps.len()),
                StepReport { at_ms, node, what: action, detail },
            );
        }
        report
    }

    /// Returns the recent refusals of a session and of its user on all nodes, the oldest first.
    pub(super) async fn refusals_of(
        &self,
        session: Option<SessionId>,
        principal: Option<Principal>,
    ) -> Vec<RefusalReport> {
        let (answers, _unanswered) = self
            .gather::<Vec<RefusalReport>>(&OperatorRequest::Refusals { session, principal })
            .await;
        let mut refusals = answers.concat();
        refusals.reverse(); // Nodes list the latest first, and sorting keeps the order within a millisecond.
        refusals.sort_by_key(|refusal| refusal.at_ms);
        refusals
    }

    /// Returns the recent refusals of a session and of its user on this node.
    pub(super) fn own_refusals(
        &self,
        session: Option<SessionId>,
        principal: Option<&Principal>,
    ) -> Vec<RefusalReport> {
        self.inner.hub.gate().refusals().recent(self.id(), MAX_REFUSALS, |subject| {
            session.is_some() && subject.session == session
                || principal.is_some() && subject.principal.as_ref() == principal
        })
    }

    /// Returns what became of a message, from what all nodes know and answer within a second. Returns
    /// `None` if no node that answered knows the message.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn message_details(&self, message: MessageId) -> Option<MessageDetails> {
        let (nodes, unanswered) = self.gather(&OperatorRequest::Fate(message)).await;
        let mut details = MessageDetails {
            id: message.to_string(),
            origin: message.origin.to_string(),
            topic: nodes.iter().find_map(|report: &FateReport| report.topic.clone()),
            missed: nodes.iter().any(|report| report.missed),
            unanswered,
            ..MessageDetails::default()
        };
        for node in nodes.iter().filter(|report| report.fate == KEPT) {
            details.kept_on.push(node.node.clone());
            // Take the highest count: a node may miss acknowledgements, but never counts too many.
            if details.kept_on.len() == 1 || node.acknowledged > details.acknowledged {
                (details.sessions, details.acknowledged) = (node.sessions, node.acknowledged);
                details.waiting.clone_from(&node.waiting);
            }
        }
        details.nodes = nodes;
        details.topic.is_some().then_some(details)
    }

    /// Returns this node's facts on whether a session got a message. `topic` names the message's topic, in case this
    /// node does not know the message.
    pub(super) async fn delivery_facts(
        &self,
        message: MessageId,
        session: SessionId,
        topic: Option<&TopicName>,
    ) -> DeliveryFacts {
        let calendar = calendar();
        let read_facts = |core: &Core| core.view().testify(message, session, topic, calendar);
        self.inspect_session(Some(session), read_facts).await
    }

    /// Returns what became of a message on this node.
    pub(super) async fn fate_report(&self, message: MessageId) -> FateReport {
        let (fate, missed) =
            self.inspect(|core| (core.view().fate(message), core.view().is_missed(message))).await;
        let report = FateReport { node: self.id().to_string(), missed, ..FateReport::default() };
        match fate {
            Fate::Pending(pending) => FateReport {
                fate: KEPT.to_owned(),
                topic: Some(pending.topic.to_string()),
                sessions: pending.sessions,
                acknowledged: pending.acknowledged,
                waiting: pending.waiting.iter().map(SessionId::to_string).collect(),
                ..report
            },
            Fate::Ended { topic, ending } => {
                let (fate, cause) = end_of(ending);
                let topic = Some(topic.to_string());
                FateReport { fate: fate.to_owned(), cause, topic, ..report }
            }
            Fate::Unheard => FateReport { fate: "unheard".to_owned(), ..report },
            Fate::Forgotten => FateReport { fate: "forgotten".to_owned(), ..report },
        }
    }
}

/// The fate of a message that a node still keeps.
const KEPT: &str = "kept";
