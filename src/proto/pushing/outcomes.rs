//! [`Outcomes`]: the answers to a session's keyed pushes, kept for clients that send such a push again.
//!
//! The session's position moves past an answer, also if the client cannot use it because it has lost its connection. So
//! each node also keeps the answer with its key. Snapshots carry these answers.

use std::{
    collections::VecDeque,
    time::{Duration, Instant},
};

use bytes::Bytes;

#[cfg(any(feature = "grpc", feature = "socketio"))]
use crate::message::Refusal;
use crate::{
    id::{Answer, Cause, PushKey},
    message::Message,
    proto::{CallOutcome, Threshold, limits::REMEMBERED_FOR},
};

/// How long an answer is kept: as long as the key of its push.
pub(in crate::proto) const KEPT_FOR: Duration = REMEMBERED_FOR;

/// How many answers of a session are kept: as many as keys. At the limit, the oldest is forgotten.
const MAX_ANSWERS: usize = 1_024;

/// How many bytes the answers of a session may have. At the limit, the oldest are forgotten, but never the newest.
const MAX_BYTES: usize = 256 << 10;

/// What has become of a keyed push.
#[cfg(any(feature = "grpc", feature = "socketio"))]
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum PushOutcome {
    /// This node does not know that a handler has answered or returned.
    Pending,
    /// The handler has answered.
    Answered(Message),
    /// The handler has returned without an answer.
    Done,
    /// The handler has failed, or has refused the push.
    Refused(Refusal),
    /// The push was handled, but this node does not have its answer.
    Forgotten,
}

#[cfg(any(feature = "grpc", feature = "socketio"))]
impl PushOutcome {
    /// Returns the outcome that a handler's answer stands for.
    pub(crate) fn of(kind: Answer, message: &Message) -> Self {
        match kind {
            Answer::Message => Self::Answered(message.clone()),
            Answer::Nothing => Self::Done,
            Answer::Refusal => {
                Self::Refused(Refusal::decode(message.as_text().unwrap_or_default()))
            }
        }
    }
}

/// The answer to a keyed push.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(in crate::proto) struct KeptAnswer {
    pub(in crate::proto) key: PushKey,
    pub(in crate::proto) kind: Answer,
    pub(in crate::proto) message: Message,
}

impl KeptAnswer {
    pub(in crate::proto) fn new(key: PushKey, outcome: CallOutcome) -> Self {
        Self { key, kind: outcome.kind, message: outcome.message }
    }

    /// Returns the message as an answer to keep, if its cause says that it answers a push which the client may send
    /// again.
    pub(in crate::proto) fn of(cause: &Cause, message: &Message) -> Option<Self> {
        let kind = cause.as_answer().filter(|_| cause.key.is_event())?;
        Some(Self { key: cause.key.clone(), kind, message: message.clone() })
    }

    /// Returns how much memory this takes, in bytes.
    pub(in crate::proto) fn cost(&self) -> usize {
        size_of::<Self>() + self.message.len()
    }
}

/// The answers to the last keyed pushes of a session, the oldest first.
#[derive(Clone, Debug, Default)]
pub(in crate::proto) struct Outcomes(VecDeque<(Instant, KeptAnswer)>);

impl Outcomes {
    /// Stores a handler's answer to a push. An earlier answer to the same push stays, unless it is a refusal, which the
    /// new answer replaces. The oldest answers are dropped beyond `MAX_ANSWERS` or `MAX_BYTES`, but the newest always
    /// stays.
    pub(in crate::proto) fn keep(&mut self, mut answer: KeptAnswer, now: Instant) {
        self.expire(now);
        if self.get(&answer.key).is_some_and(|kept| kept.kind != Answer::Refusal) {
            return;
        }
        self.forget(&answer.key);
        answer.message = copy_of(&answer.message);
        self.0.push_back((now, answer));
        let mut bytes: usize = self.iter().map(|kept| kept.message.len()).sum();
        while Threshold::Answers.is_crossed_if(self.0.len() > MAX_ANSWERS)
            || Threshold::AnswerBytes.is_crossed_if(bytes > MAX_BYTES && self.0.len() > 1)
        {
            bytes -= self.0.pop_front().map_or(0, |(_, oldest)| oldest.message.len());
        }
    }

    pub(in crate::proto) fn forget(&mut self, key: &PushKey) {
        self.0.retain(|(_, kept)| kept.key != *key);
    }

    /// Forgets the answers that are too old.
    pub(in crate::proto) fn expire(&mut self, now: Instant) {
        self.0.retain(|(since, _)| {
            !Threshold::AnswerAge.is_crossed_if(now.saturating_duration_since(*since) >= KEPT_FOR)
        });
        if self.0.is_empty() {
            self.0.shrink_to_fit();
        }
    }

    pub(in crate::proto) fn get(&self, key: &PushKey) -> Option<&KeptAnswer> {
        self.iter().rfind(|kept| kept.key == *key)
    }

    pub(in crate::proto) fn iter(&self) -> impl DoubleEndedIterator<Item = &KeptAnswer> {
        self.0.iter().map(|(_, kept)| kept)
    }

    pub(in crate::proto) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Copies a message. The original may be a slice of a large buffer, and would keep all of it alive.
fn copy_of(message: &Message) -> Message {
    match message.as_text() {
        Some(text) => Message::text(text),
        None => Message::binary(Bytes::copy_from_slice(message.as_bytes())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{id::SessionId, proto::testing::start};

    fn answer(id: u64, kind: Answer, text: &str) -> KeptAnswer {
        KeptAnswer { key: PushKey::event(id, 1), kind, message: Message::text(text) }
    }

    fn texts(outcomes: &Outcomes) -> Vec<&str> {
        outcomes.iter().filter_map(|kept| kept.message.as_text()).collect()
    }

    #[test]
    fn the_first_answer_stays_unless_it_is_a_refusal() {
        let mut outcomes = Outcomes::default();
        outcomes.keep(answer(1, Answer::Refusal, "no"), start());
        outcomes.keep(answer(1, Answer::Message, "first"), start());
        outcomes.keep(answer(1, Answer::Message, "second"), start());
        outcomes.keep(answer(1, Answer::Nothing, ""), start());
        assert_eq!(texts(&outcomes), ["first"]);
    }

    #[test]
    fn answers_are_limited_in_number_size_and_age() {
        let mut outcomes = Outcomes::default();
        let now = start();
        for id in 0..2_000 {
            outcomes.keep(answer(id, Answer::Message, "a"), now);
        }
        assert_eq!(texts(&outcomes).len(), MAX_ANSWERS);
        let large = "x".repeat(MAX_BYTES + 1);
        outcomes.keep(answer(2_000, Answer::Message, &large), now);
        assert_eq!(texts(&outcomes), [&large], "the newest answer stays");
        outcomes.expire(now + KEPT_FOR);
        assert!(outcomes.is_empty());
    }

    #[test]
    fn the_answer_to_an_ordinary_question_is_not_kept() {
        let cause = |key| Cause::answer(SessionId::from_bits(1), key, Answer::Message);
        let is_kept = |key| KeptAnswer::of(&cause(key), &"a".into()).is_some();
        assert!(is_kept(PushKey::event(1, 1)));
        assert!(!is_kept(PushKey::question(1, 1)));
    }
}
