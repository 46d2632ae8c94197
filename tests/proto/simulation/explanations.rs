//! Checks the explanations why a session did or did not receive a message.
//!
//! An explanation may be that the reason is unknown. But if a session was in a topic, no node may claim
//! that it was not. There is one exception: joins that died with the last node that knew of them.

use std::collections::BTreeSet;

use exosphere::{
    id::{MessageId, SessionId},
    proto::{DeliveryFacts, Explanation, Outcome, What},
};

use super::{
    Checked, violated,
    world::{World, short},
};

impl World {
    /// Checks rule S13 for every message and every session.
    pub(super) fn check_explained(&self) -> Checked {
        let sessions: BTreeSet<_> = self.truth.received.keys().copied().collect();
        for &id in self.truth.published.keys() {
            for &session in &sessions {
                self.check_explanation(id, session)?;
            }
        }
        Ok(())
    }

    fn check_explanation(&self, id: MessageId, session: SessionId) -> Checked {
        if self.truth.twins(id).next().is_some() {
            return Ok(()); // A session gets one of the duplicates, and nodes differ in which.
        }
        let (explanation, testimonies) = self.explain(id, session);
        let got = self.truth.received[&session].has(id);
        let is_wrong = match explanation.outcome {
            Outcome::JoinedLater
            | Outcome::LeftBefore
            | Outcome::NeverJoined
            | Outcome::NotAddressed => {
                let is_given = explanation.steps.iter().any(|step| step.what == What::Given);
                (got && is_given) || self.truth.is_promised(session, id)
            }
            Outcome::Acknowledged => !got,
            _ => false,
        };
        match is_wrong {
            true => {
                let (outcome, session) = (explanation.outcome, short(session));
                let text = format!("{id} for {session}: {outcome:?}, got {got}: {testimonies:#?}");
                violated("S13 explained", text)
            }
            false => Ok(()),
        }
    }

    /// Returns the explanation that all nodes give together.
    fn explain(&self, id: MessageId, session: SessionId) -> (Explanation, Vec<DeliveryFacts>) {
        let topic = &self.truth.published[&id].topic;
        let testify = |node: usize| self.core(node).view().testify(id, session, Some(topic), |_| 0);
        let testimonies: Vec<_> = self.alive().into_iter().map(testify).collect();
        (Explanation::of(id, session, &testimonies, Vec::new()), testimonies)
    }
}
