//! Questions: pushes and messages whose sender waits for an answer. Only their keys and causes mark them, so
//! they are stored, replicated and delivered like all other pushes and messages.
//!
//! | who asks | the question | the answer |
//! |---|---|---|
//! | a client | a push with the key `ask:` and an id | a message to its session, caused by that push, with one of the last indices |
//! | the application | a message to the session, with a cause whose key is `question:` and an id | a push with the key `answer:` or `refusal:`, and the question's id |
//!
//! An id is 16 hexadecimal digits, a dot, and a number from 1 on. Clients may use any other text as a key for ordinary
//! pushes.
//!
//! A Socket.IO event that the client may retry is also a question, with the key `event:` and an id. The
//! number in the id is the attempt, because a handler that fails gets the event again.

use super::{Cause, PushKey, SessionId, TopicName, push_key::counted};

const EVENT: &str = "event:";
const QUESTION: &str = "question:";
const ANSWER: &str = "answer:";
const REFUSAL: &str = "refusal:";

impl PushKey {
    /// Returns the key of a client's question. `run_id` and `number` must name no other question of its session.
    pub(crate) fn question(run_id: u64, number: u64) -> Self {
        Self::Call { run_id, number }
    }

    /// Returns whether this is the key of a node's news for its client: the answer to a question with run id 0, which
    /// no client asks.
    pub(crate) fn is_news(&self) -> bool {
        matches!(self.as_call(), Some((0, _)))
    }

    /// Returns the key of a client's answer to the question `id` of the application, or of its refusal to answer.
    pub(crate) fn answer(id: &str, is_refused: bool) -> Self {
        let kind = if is_refused { REFUSAL } else { ANSWER };
        Self::Named(format!("{kind}{id}").into())
    }

    /// Returns whether the client waits for an answer to this push.
    pub(crate) fn is_question(&self) -> bool {
        self.is_call() || self.is_event()
    }

    /// Returns whether this is a question of an exosphere client.
    pub(crate) fn is_call(&self) -> bool {
        self.as_call().is_some()
    }

    /// Returns whether this is an [event](Self::event) that its client may send again.
    pub(crate) fn is_event(&self) -> bool {
        self.event_id().is_some()
    }

    /// Returns whether this is a counted key or that of a question, with a run id that its client has drawn at random.
    /// A small run id is a constant or a counter, which another run of the client would use again.
    pub(crate) fn is_random(&self) -> bool {
        match self {
            Self::Counted { epoch: run_id, .. } => is_random(*run_id),
            _ => self.as_random_question().is_some(),
        }
    }

    /// Returns the run id and the number of a client's question, if that run id [is random](Self::is_random).
    pub(crate) fn as_random_question(&self) -> Option<(u64, u64)> {
        self.as_call().filter(|&(run_id, _)| is_random(run_id))
    }

    /// Returns the key of an event that a client of Socket.IO may send again. `id` names the event within the session,
    /// and `attempt` is 1 unless its handler has failed.
    pub(crate) fn event(id: u64, attempt: u64) -> Self {
        Self::Named(format!("{EVENT}{id:016x}.{attempt}").into())
    }

    /// Returns the id and the attempt of an [event](Self::event), as its key has them.
    pub(crate) fn event_id(&self) -> Option<&str> {
        let Self::Named(name) = self else { return None };
        id_after(EVENT, name)
    }

    /// Returns the text of this key. For a Socket.IO event, the attempt number is left out, so that all retries
    /// have the same text.
    pub(crate) fn lasting(&self) -> String {
        let text = self.to_string();
        match text.rsplit_once('.').filter(|_| self.is_event()) {
            Some((event, _)) => event.to_owned(),
            None => text,
        }
    }

    /// Returns the id of the application's question that this push answers, and whether it refuses to answer.
    pub(crate) fn answered(&self) -> Option<(&str, bool)> {
        let Self::Named(name) = self else { return None };
        let answer = id_after(ANSWER, name).map(|id| (id, false));
        answer.or_else(|| id_after(REFUSAL, name).map(|id| (id, true)))
    }
}

fn is_random(run_id: u64) -> bool {
    run_id > u64::from(u32::MAX)
}

/// Returns the id of a question, if the text of a key is `kind` and such an id.
fn id_after<'a>(kind: &str, text: &'a str) -> Option<&'a str> {
    text.strip_prefix(kind).filter(|id| counted(id).is_some())
}

/// The kind of an answer to a client's question.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Answer {
    /// The handler has answered with the message.
    Message,
    /// The handler has refused the question. The message is the refusal, as `Refusal::encode` writes it.
    Refusal,
    /// The handler has returned without an answer. The message is empty.
    Nothing,
}

impl Answer {
    /// Returns the kind for which a cause index is reserved.
    pub(crate) fn of_index(index: u32) -> Option<Self> {
        [Self::Message, Self::Refusal, Self::Nothing].into_iter().find(|kind| kind.index() == index)
    }

    /// Returns the cause index reserved for this kind. No handler makes that many operations for one push.
    pub(crate) const fn index(self) -> u32 {
        match self {
            Self::Message => u32::MAX,
            Self::Refusal => u32::MAX - 1,
            Self::Nothing => u32::MAX - 2,
        }
    }
}

impl Cause {
    /// Returns the cause of the answer to the question `key` of `session`.
    pub(crate) const fn answer(session: SessionId, key: PushKey, answer: Answer) -> Self {
        Self::new(session, key, answer.index())
    }

    /// Returns the cause of the question `id` to `session`.
    pub(crate) fn question(session: SessionId, id: &str) -> Self {
        Self::new(session, PushKey::Named(format!("{QUESTION}{id}").into()), 0)
    }

    /// Returns the kind of the answer, if this is the cause of an answer to a client's question.
    pub(crate) fn as_answer(&self) -> Option<Answer> {
        Answer::of_index(self.index).filter(|_| self.key.is_question())
    }

    /// Returns the id of the question to a client, if this is the cause of one in `topic`.
    ///
    /// A question must be in the private topic of its cause's session. Clients choose their push keys, so
    /// they could forge such a cause in other topics. In its own topic, a client can fool only itself.
    ///
    /// A cause is the tag on a message that says which session and key it stems from.
    pub(crate) fn as_question(&self, topic: &TopicName) -> Option<&str> {
        match &self.key {
            PushKey::Named(name) if topic.private_session() == Some(self.session) => {
                id_after(QUESTION, name)
            }
            _ => None,
        }
    }
}

#[cfg(all(test, feature = "client", feature = "node"))]
mod tests {
    use super::*;

    const ID: &str = "00000000000000ff.2";

    #[test]
    fn keys_and_causes_identify_questions_and_answers() {
        let (session, asked) = (SessionId::from_bits(1), PushKey::question(0xab, 7));
        let own = TopicName::private(session);
        assert_eq!(asked.to_string(), "ask:00000000000000ab.7");
        assert!(asked.is_question() && asked.answered().is_none());
        assert_eq!(PushKey::answer(ID, false).answered(), Some((ID, false)));
        assert_eq!(PushKey::answer(ID, true).answered(), Some((ID, true)));
        for kind in [Answer::Message, Answer::Refusal, Answer::Nothing] {
            let cause = Cause::answer(session, asked.clone(), kind);
            assert_eq!((cause.as_answer(), cause.as_question(&own)), (Some(kind), None));
        }
        assert_eq!(Cause::question(session, ID).as_question(&own), Some(ID));
        let push = PushKey::Counted { epoch: 0xab, number: 7 };
        assert!(!push.is_question() && push.answered().is_none());
        for cause in [Cause::new(session, push, u32::MAX), Cause::new(session, asked, 0)] {
            assert_eq!((cause.as_answer(), cause.as_question(&own)), (None, None));
        }
    }

    #[test]
    fn the_key_of_a_call_compares_and_hashes_as_its_text_does() {
        use std::hash::{BuildHasher, RandomState};

        let hasher = RandomState::new();
        let texts = ["a", "ask:00000000000000ab.10", "ask:00000000000000ab.9", "ask:1", "b"];
        let named = |text: &str| PushKey::Named(text.into());
        for text in texts {
            let key: PushKey = text.parse().unwrap();
            assert_eq!(
                (key.to_string(), hasher.hash_one(&key)),
                (text.into(), hasher.hash_one(named(text)))
            );
            for other in texts {
                assert_eq!(key.cmp(&other.parse().unwrap()), text.cmp(other));
                assert_eq!(
                    (key == named(other), key.cmp(&named(other))),
                    (text == other, text.cmp(other))
                );
            }
        }
    }

    #[test]
    fn a_retryable_socket_io_event_is_a_question_with_a_stable_name() {
        let [first, second] = [1, 2].map(|attempt| PushKey::event(0xab, attempt));
        assert!(first.is_question() && first.answered().is_none());
        assert_eq!(first.lasting(), second.lasting());
        assert_ne!(first.lasting(), PushKey::event(0xac, 1).lasting());
        assert_ne!(first.event_id(), second.event_id());
        let push = PushKey::Counted { epoch: 0xab, number: 7 };
        assert_eq!((push.event_id(), push.lasting()), (None, push.to_string()));
    }

    #[test]
    fn a_key_without_a_valid_question_id_is_an_ordinary_push_key() {
        for id in
            ["", "17", "1.2", "00000000000000FF.2", "00000000000000ff.0", "00000000000000ff.2 "]
        {
            let key = |kind: &str| format!("{kind}{id}").parse::<PushKey>().unwrap();
            assert!(!key("ask:").is_question(), "{id}");
            assert_eq!((key(ANSWER).answered(), key(REFUSAL).answered()), (None, None), "{id}");
        }
    }

    #[test]
    fn a_push_cannot_forge_a_question_to_other_clients() {
        let (asked, other) = (SessionId::from_bits(1), SessionId::from_bits(2));
        let question = Cause::question(asked, ID);
        let published = Cause::published(question.key.clone());
        let room = TopicName::parse("/chat").unwrap();
        for topic in [room, TopicName::private(other)] {
            assert_eq!((question.as_question(&topic), published.as_question(&topic)), (None, None));
        }
    }
}
