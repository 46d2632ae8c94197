//! The limits of a node, and the checks that refuse new work at these limits.

use std::time::Instant;

use super::Core;
use crate::{
    id::{SessionId, TopicName},
    proto::{
        Holder, Impediment, Threshold,
        limits::{CoreLimits, Refused},
    },
};

/// Admission checks for work that a client or the application starts. The node refuses work at a limit, or if
/// no time is left to hand the work over. It always accepts operations of other nodes, because all replicas
/// must converge.
impl Core {
    /// Applies new limits, except `tail`, the limit of the operations that are kept for peers, which cannot change.
    /// Messages beyond the limits are dropped at once. Sessions that exist are kept, even if they are too many.
    pub fn set_limits(&mut self, limits: CoreLimits, now: Instant) {
        self.limits = CoreLimits { tail: self.limits.tail, ..limits };
        self.replica.keys.limit = limits.keys;
        self.replica.maps.limits = limits.maps;
        for topic in self.replica.topics_mut().set_limits(limits.log) {
            self.wake_readers(topic);
        }
        self.peers.tails.shrink(&self.limits);
        self.handle_changes(now);
        self.refresh_condition(now);
    }

    /// Makes this node refuse new work, because it is about to leave and peers might not receive that work.
    /// Once [`has_handed_over`](Self::has_handed_over) is true, peers have everything accepted earlier.
    pub fn begin_leaving(&mut self) {
        self.condition.report_for_good(Impediment::Leaving);
        if let Some(now) = self.now {
            self.check_exclusives(now); // Their last positions belong to what is handed over.
        }
        // Ask every peer to confirm this node's journal at once.
        self.peers.await_copies(usize::MAX, self.replica.applied());
        // Sweep at once, so that other nodes can take over this node's duties.
        self.sweeps.set(self.now.or_else(|| self.sweeps.due()));
    }

    /// Returns whether a client may connect under the limit of sessions. At the limit, it may only resume: `asked` must
    /// name an existing session with the same `path` and the same `holder`, the client's identity.
    pub fn has_room_for_session(
        &self,
        asked: Option<SessionId>,
        path: &str,
        holder: &Holder,
    ) -> bool {
        let is_resumable = |session| self.replica.session_of(session, path, holder).is_some();
        !Threshold::Sessions.is_crossed_if(self.replica.session_count() >= self.limits.sessions)
            || asked.is_some_and(is_resumable)
    }

    /// Closes the session whose client has been away for the longest, if any client is away.
    pub fn give_up_longest_gone(&mut self, now: Instant) {
        if let Some(session) = self.deadlines.pop_first() {
            self.close_abandoned(session, now);
        }
    }

    /// Returns the topic of a text stream that was evicted since the last call, if there is one.
    #[cfg(feature = "node")]
    pub(crate) fn take_evicted_stream(&mut self) -> Option<TopicName> {
        self.replica.topics_mut().take_evicted_stream()
    }

    /// Returns an error if a topic is closed, or if it does not exist and no other topic can be evicted to make room
    /// for it.
    ///
    /// Private topics of sessions do not count against the limit.
    pub(super) fn make_room_for(&mut self, topic: &TopicName, now: Instant) -> Result<(), Refused> {
        if self.is_closed(topic) {
            return Err(Refused::TopicClosed);
        }
        let topics = self.replica.topics();
        let needs_no_room = || topics.find(topic).is_some() || topic.is_private();
        let public_topics = topics.named();
        if public_topics < self.limits.topics || needs_no_room() {
            return Ok(());
        }
        self.evict_topics(self.limits.topics.saturating_sub(1), now);
        if self.replica.topics().named() < self.limits.topics {
            Ok(())
        } else {
            Err(Refused::NoRoom)
        }
    }
}
