//! What was sent to a client before the application ended its session arrives before the close.
//!
//! The session ends at once, and its topics need not keep anything for it. So its unread messages are read just
//! before that, and the driver writes them before it closes the connection.

use std::sync::Arc;

use super::{Core, CoreEvent};
use crate::{
    id::{Cause, SessionId, TopicName},
    proto::{Batch, Budget, CloseReason, Demand, Entry, Op, Reach},
};

/// The budget for a session's final messages. It is more than a topic keeps by default.
const BUDGET: Budget = Budget { messages: 16_384, bytes: 32 << 20 };

impl Core {
    /// Reads all unread messages of a session that `op` is about to end, if its client is connected here.
    ///
    /// This applies only if the application has ended the session, or if `op` repeats a close that was deferred.
    pub(super) fn take_final_messages(&mut self, op: &Op) {
        if let &Op::SessionClosed { session, reason, .. } = op
            && (reason == CloseReason::Application
                || self.replica.deferred_close(session).is_some())
        {
            self.read_final_messages(session);
        }
    }

    /// Reads all unread messages of a session whose connection is about to end, and queues them for the driver.
    ///
    /// If the handler's `ready` has not accepted the session, the client gets only the answers to its pushes, and their
    /// acknowledgements.
    pub(super) fn read_final_messages(&mut self, session: SessionId) {
        let Some(key) = self.attachment_of(session) else { return };
        if let Some(fence) = self.waits.fence_mut(session) {
            // The last owner's report would come too late. A repeated message is better than a lost one.
            fence.blocks_delivery = false;
        }
        let held =
            self.attachments.get_mut(key).and_then(|attached| attached.answers.release_all());
        let mut batch = Box::<Batch>::default();
        if self.replica.session(session).is_some_and(|record| record.ready) {
            for topic in self.replica.topics_of(session).to_vec() {
                self.attachments.follow(session, topic, self.replica.topics());
            }
            if let Some(attachment) = self.attachments.get_mut(key) {
                // If the reader is lent to a `LiveTopic`, read from where it was before that.
                attachment.forget_loan();
                attachment.set_paused(&[], |topic| self.replica.topics().get(topic));
                if let Some(now) = self.now {
                    // No guard can be asked any more, so only the topics with a lapsed grant are left out.
                    attachment.has_one_order = false;
                    attachment.review(|topic| self.replica.topics().get(topic), now);
                }
            }
            self.read_into(key, BUDGET, &mut batch);
        } else if let Some(attachment) = self.attachments.get_mut(key) {
            // A client that `ready` has refused must not read the topics that it has joined meanwhile. It only learns what
            // has become of its pushes.
            let private_topic = self.replica.topics().by_name(&TopicName::private(session));
            let is_answer =
                |entry: &&Arc<Entry>| entry.cause().and_then(Cause::as_answer).is_some();
            batch.entries.extend(
                private_topic
                    .into_iter()
                    .flat_map(|topic| topic.log.iter())
                    .filter(is_answer)
                    .cloned(),
            );
            batch.acknowledged.extend(attachment.acknowledged.drain(..));
        }
        self.read_outcomes(key, &mut batch);
        if !batch.is_empty() {
            let of_pushes = (!batch.acknowledged.is_empty()).then(|| self.demand(Reach::Copies));
            let demand = held.into_iter().chain(of_pushes).reduce(Demand::and);
            self.queues.push(CoreEvent::LastWords { key, batch, demand });
        }
    }

    /// Returns the answers and notices that a session's client has not confirmed, except those with pages of history.
    pub(crate) fn unconfirmed_notices(&self, session: SessionId) -> Vec<Arc<Entry>> {
        let name = TopicName::private(session);
        let private_topic = self.replica.topics().by_name(&name);
        let confirmed = private_topic.and_then(|topic| topic.settled()).unwrap_or_default();
        let is_unconfirmed_notice = |entry: &&Arc<Entry>| {
            !confirmed.covers(entry.id)
                && entry.to.include_application()
                && entry.cause().and_then(Cause::as_answer).is_some()
        };
        let messages = private_topic.into_iter().flat_map(|topic| topic.log.iter());
        let outcomes = self.replica.unconfirmed_outcomes(session).into_iter();
        let outcomes = outcomes.flat_map(|outcomes| outcomes.iter());
        let outcomes = outcomes.map(|outcome| Arc::new(outcome.to_entry(session, name.clone())));
        messages.filter(is_unconfirmed_notice).cloned().chain(outcomes).collect()
    }
}
