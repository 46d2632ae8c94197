//! [`UnconfirmedOutcomes`]: what has become of a session's calls, until its client has confirmed that.
//!
//! A call's outcome travels with the record that the call is handled. Every node keeps it here, so the client gets it
//! wherever it is by then. An outcome that is large, or finds no room, is a message in the session's private topic
//! instead. So the limits of topics apply to it, and the client gets a gap if it is evicted.

use std::collections::VecDeque;

use super::outcomes::KeptAnswer;
use crate::{
    id::{Answer, Cause, MessageId, SessionId, TopicName},
    message::Message,
    proto::{Entry, Position, Recipients},
};

/// The most bytes of an outcome that travels with its record.
const MAX_OUTCOME_BYTES: usize = 1 << 10;

/// How many outcomes of a session may be unconfirmed, and their bytes. Further ones are sent as messages.
const MAX_OUTCOMES: usize = 256;
const MAX_BYTES: usize = 32 << 10;

/// How many times those limits a node keeps. Peers learn of confirmations late, and a session may have had two owners.
const HEADROOM: usize = 8;

/// What a handler has answered to a call, or why it has refused it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CallOutcome {
    pub(crate) kind: Answer,
    pub(crate) message: Message,
}

impl CallOutcome {
    /// Returns the outcome of a call whose handler has succeeded.
    pub fn answer(answer: Option<Message>) -> Self {
        match answer {
            Some(message) => Self { kind: Answer::Message, message },
            None => Self { kind: Answer::Nothing, message: Message::text(String::new()) },
        }
    }

    /// Returns the outcome of a call that was refused or has failed. `refusal` is its encoded reason.
    pub fn refusal(refusal: String) -> Self {
        Self { kind: Answer::Refusal, message: Message::text(refusal) }
    }
}

/// The outcomes of one session, in the order in which this node has learned them.
#[derive(Clone, Debug, Default)]
pub(in crate::proto) struct UnconfirmedOutcomes {
    outcomes: VecDeque<UnconfirmedOutcome>,
    bytes: usize,
    next_number: u64,
}

impl UnconfirmedOutcomes {
    /// Keeps the outcome that operation `id` has brought. Beyond the headroom, the oldest ones are forgotten: only a
    /// node that has missed their confirmation can have so many.
    pub(in crate::proto) fn keep(&mut self, id: MessageId, answer: KeptAnswer) {
        self.bytes += answer.message.len();
        self.outcomes.push_back(UnconfirmedOutcome { number: self.next_number, id, answer });
        self.next_number += 1;
        while self.outcomes.len() > HEADROOM * MAX_OUTCOMES || self.bytes > HEADROOM * MAX_BYTES {
            self.bytes -= self.outcomes.pop_front().map_or(0, |oldest| oldest.answer.message.len());
        }
    }

    /// Removes the outcomes below a number. Returns the position that covers them, and their count.
    pub(in crate::proto) fn remove_before(&mut self, number: u64) -> (Position, usize) {
        let mut position = Position::new();
        let count = self.outcomes.partition_point(|outcome| outcome.number < number);
        for outcome in self.outcomes.drain(..count) {
            position.pass(outcome.id);
            self.bytes -= outcome.answer.message.len();
        }
        self.free_if_empty();
        (position, count)
    }

    /// Removes the outcomes that a client has confirmed to another node.
    pub(in crate::proto) fn remove_covered(&mut self, confirmed: &Position) {
        self.outcomes.retain(|outcome| !confirmed.covers(outcome.id));
        self.bytes = self.outcomes.iter().map(|outcome| outcome.answer.message.len()).sum();
        self.free_if_empty();
    }

    /// Returns whether one more outcome may travel with its record.
    pub(in crate::proto) fn has_room_for(&self, outcome: &CallOutcome) -> bool {
        outcome.message.len() <= MAX_OUTCOME_BYTES
            && self.outcomes.len() < MAX_OUTCOMES
            && self.bytes < MAX_BYTES
    }

    /// Returns the outcomes from a number on.
    pub(in crate::proto) fn since(&self, number: u64) -> impl Iterator<Item = &UnconfirmedOutcome> {
        self.outcomes.range(self.outcomes.partition_point(|outcome| outcome.number < number)..)
    }

    pub(in crate::proto) fn iter(&self) -> impl Iterator<Item = &UnconfirmedOutcome> {
        self.outcomes.iter()
    }

    pub(in crate::proto) fn is_empty(&self) -> bool {
        self.outcomes.is_empty()
    }

    fn free_if_empty(&mut self) {
        if self.outcomes.is_empty() {
            self.outcomes = VecDeque::new();
        }
    }
}

/// The outcome of one call.
#[derive(Clone, Debug)]
pub(in crate::proto) struct UnconfirmedOutcome {
    /// Its place among the outcomes of its session. It means nothing on other nodes.
    pub(in crate::proto) number: u64,
    /// The operation that has recorded the call as handled.
    pub(in crate::proto) id: MessageId,
    pub(in crate::proto) answer: KeptAnswer,
}

impl UnconfirmedOutcome {
    /// Returns the outcome as the message that transports know. `topic` is the session's private one.
    pub(in crate::proto) fn to_entry(&self, session: SessionId, topic: TopicName) -> Entry {
        let cause = Cause::answer(session, self.answer.key.clone(), self.answer.kind);
        Entry::new(self.id, topic, Recipients::Everyone, self.answer.message.clone())
            .caused_by(Some(cause))
    }
}

/// How far one connection has read the outcomes of its session. Each number is that of the first outcome behind.
#[derive(Debug, Default)]
pub(in crate::proto) struct OutcomeReader {
    pub(in crate::proto) given: u64,
    marked: u64,
    confirmed: u64,
    /// True if there is no outcome behind `given`, so that a read need not look.
    pub(in crate::proto) has_all: bool,
}

impl OutcomeReader {
    pub(in crate::proto) fn mark(&mut self) {
        self.marked = self.given;
    }

    pub(in crate::proto) fn confirm_mark(&mut self) {
        self.confirmed = self.marked;
    }

    /// Returns up to where the client has confirmed, if it has done so since the last call.
    pub(in crate::proto) fn take_confirmed(&mut self) -> Option<u64> {
        Some(std::mem::take(&mut self.confirmed)).filter(|&confirmed| confirmed > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{NodeId, PushKey, Seq};

    fn keep(outcomes: &mut UnconfirmedOutcomes, node: u64, seq: u64, bytes: usize) {
        let message = Message::text("x".repeat(bytes));
        let answer = KeptAnswer { key: PushKey::question(1, seq), kind: Answer::Message, message };
        outcomes.keep(MessageId::new(NodeId::from_bits(node), Seq::new(seq)), answer);
    }

    #[test]
    fn a_confirmation_means_the_same_on_a_node_that_has_another_order() {
        let mut owner = UnconfirmedOutcomes::default();
        let mut peer = UnconfirmedOutcomes::default();
        for (node, seq) in [(1, 1), (2, 2), (1, 3)] {
            keep(&mut owner, node, seq, 1);
        }
        for (node, seq) in [(1, 1), (1, 3), (2, 2)] {
            keep(&mut peer, node, seq, 1);
        }
        let (confirmed, count) = owner.remove_before(2);
        peer.remove_covered(&confirmed);
        assert_eq!(count, 2);
        for outcomes in [owner, peer] {
            assert_eq!(outcomes.iter().map(|left| left.id.seq.get()).collect::<Vec<_>>(), [3]);
            assert_eq!(outcomes.bytes, 1);
        }
    }

    #[test]
    fn there_is_room_only_for_few_and_small_outcomes() {
        let of_size = |bytes| CallOutcome::answer(Some(Message::text("x".repeat(bytes))));
        assert!(!UnconfirmedOutcomes::default().has_room_for(&of_size(MAX_OUTCOME_BYTES + 1)));
        for (bytes, fitting) in [(0, MAX_OUTCOMES), (1_024, MAX_BYTES / 1_024)] {
            let mut outcomes = UnconfirmedOutcomes::default();
            for seq in 1..=10_000 {
                assert_eq!(outcomes.has_room_for(&of_size(bytes)), seq <= fitting as u64);
                keep(&mut outcomes, 1, seq, bytes);
            }
            assert_eq!(outcomes.iter().count(), HEADROOM * fitting);
        }
    }
}
