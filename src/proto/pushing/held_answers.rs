//! [`HeldAnswers`]: the answers that a connection keeps from its client until they are [safe](crate::proto::safety).
//!
//! An answer follows its handler's operations in the journal, so it is safe only after them. Later messages to the session
//! wait behind it, except for a client with one position for all topics. The messages of topics do not.

use std::collections::VecDeque;

use crate::{
    id::{MessageId, Seq},
    proto::{Demand, Reach, safety::SafePoint},
};

/// The answers of one connection that are not safe yet. The limits of the session's outcomes and messages bound them.
#[derive(Debug, Default)]
pub(in crate::proto) struct HeldAnswers {
    /// The oldest comes first.
    held: VecDeque<(MessageId, Demand)>,
    /// The end of the last write to a map that a call of the session may have made.
    written_until: Seq,
}

impl HeldAnswers {
    /// Notes that the session's calls may have written to maps before `end`. All peers must have that before an answer.
    pub(in crate::proto) fn note_write(&mut self, end: Seq) {
        self.written_until = end;
    }

    pub(in crate::proto) fn hold(&mut self, answer: MessageId, demand: Demand) {
        if self.held.is_empty() {
            self.held.reserve_exact(1); // Most clients wait for each answer.
        }
        self.held.push_back((answer, demand));
    }

    /// Releases the oldest answers, as far as they are safe.
    pub(in crate::proto) fn release(&mut self, safe: &SafePoint) {
        while self.held.pop_front_if(|(_, demand)| safe.meets(*demand)).is_some() {}
        if self.held.is_empty() {
            self.held.shrink_to(1);
        }
    }

    /// Releases all answers, and returns what the caller must wait for in their place.
    pub(in crate::proto) fn release_all(&mut self) -> Option<Demand> {
        self.held.drain(..).map(|(_, demand)| demand).reduce(Demand::and)
    }

    /// Returns which peers must have the next answer of this node.
    pub(in crate::proto) fn reach(&self, safe: &SafePoint) -> Reach {
        if self.written_until > safe.until(Reach::AllPeers) {
            Reach::AllPeers
        } else {
            Reach::Copies
        }
    }

    /// Returns whether a message to the session is a held answer, or follows one in its journal.
    #[inline]
    pub(in crate::proto) fn holds(&self, id: MessageId) -> bool {
        self.held.iter().any(|(answer, _)| answer.origin == id.origin && answer.seq <= id.seq)
    }

    #[cfg(any(feature = "grpc", feature = "socketio"))]
    pub(in crate::proto) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }
}
