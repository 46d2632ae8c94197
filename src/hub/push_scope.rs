//! The push that a task handles: which effects it causes, where its key is unique, and where its answer goes.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicBool, AtomicU32, Ordering},
};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::digest;

use crate::{
    id::{Cause, Principal, PushKey, SessionId, TopicName},
    message::Message,
};

/// The length of a push id, in digest bytes. It is long enough to rule out collisions.
const ID_BYTES: usize = 16;

/// The set of pushes within which a push key is unique.
#[derive(Clone, Debug)]
pub(crate) enum PushScope {
    /// Those of one session.
    Session(SessionId),
    /// Those of one user's sessions with this path. All guests share a scope, in which their random keys keep them
    /// apart: no client learns the keys of another.
    User { path: TopicName, principal: Option<Principal> },
}

impl PushScope {
    /// Returns the id of a push. Applications store it, so every version must return the same one.
    pub(crate) fn id_of(&self, key: &PushKey) -> String {
        let key = key.lasting();
        let text = match self {
            Self::Session(session) => format!("{session} {key}"),
            // Only the principal can contain a line feed, and it comes last.
            Self::User { path, principal } => {
                format!("{path}\n{key}\n{}", principal.as_ref().map_or("", Principal::as_str))
            }
        };
        let digest = digest::digest(&digest::SHA256, text.as_bytes());
        URL_SAFE_NO_PAD.encode(&digest.as_ref()[..ID_BYTES])
    }
}

tokio::task_local! {
    /// The push that this task handles.
    static PUSH: Push;
}

struct Push {
    session: SessionId,
    key: PushKey,
    scope: PushScope,
    /// How many effects, such as published messages, the push's handler has caused so far.
    effects: AtomicU32,
    /// True if the client does not wait for an answer, or has got it.
    is_answered: AtomicBool,
}

/// Runs `handler` for a push. What the handler publishes is tagged with that push, so that it is deduplicated
/// if the push is handled again.
///
/// `effects` counts what the handler causes. Only a question, a push whose client waits for an answer, begins as
/// unanswered.
pub(crate) fn because<F: Future>(
    session: SessionId,
    key: PushKey,
    scope: PushScope,
    handler: F,
) -> impl Future<Output = F::Output> {
    let is_answered = AtomicBool::new(!key.is_question());
    let push = Push { session, key, scope, effects: AtomicU32::new(0), is_answered };
    PUSH.scope(push, handler)
}

/// Returns the deduplication tag (`Cause`) for the handler's next effect, such as a publish. `None` if this
/// task handles no push, which includes tasks that the handler spawns.
pub(crate) fn next_cause() -> Option<Cause> {
    let count = |push: &Push| {
        let index = push.effects.fetch_add(1, Ordering::Relaxed);
        Cause::new(push.session, push.key.clone(), index)
    };
    PUSH.try_with(count).ok()
}

/// Returns the key of the push that this task handles, if `session` has sent it and waits for an answer.
pub(crate) fn current_question(session: SessionId) -> Option<PushKey> {
    let is_open =
        |push: &Push| push.session == session && !push.is_answered.load(Ordering::Relaxed);
    PUSH.try_with(|push| is_open(push).then(|| push.key.clone())).ok()?
}

/// Records that the push which this task handles is answered.
pub(crate) fn set_answered() {
    let _ = PUSH.try_with(|push| push.is_answered.store(true, Ordering::Relaxed));
}

/// Returns the key of the push that this task handles, and where that key is unique.
pub(crate) fn current_push() -> Option<(PushKey, PushScope)> {
    PUSH.try_with(|push| (push.key.clone(), push.scope.clone())).ok()
}

/// Holds the answer to a call that is not a push, and so has no key by which an answer could find its client.
#[derive(Clone, Debug, Default)]
pub(crate) struct AnswerSlot(Arc<OnceLock<Message>>);

impl AnswerSlot {
    /// Sets the answer, unless there is one.
    #[cfg(feature = "live")]
    pub(crate) fn set(&self, answer: Message) {
        self.0.get_or_init(|| answer);
    }

    /// Returns the answer as JSON. It is `null` if the handler has set none.
    pub(crate) fn get(&self) -> Message {
        self.0.get().cloned().unwrap_or_else(|| Message::text("null"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::derived;

    #[tokio::test]
    async fn each_effect_of_a_push_handler_gets_the_next_index() {
        assert_eq!(next_cause(), None);
        let (session, key) = (SessionId::from_bits(1), PushKey::Named("a".into()));
        let indices = because(session, key, PushScope::Session(session), async {
            let first = next_cause().unwrap().index;
            tokio::task::yield_now().await;
            (first, next_cause().unwrap().index)
        });
        assert_eq!(indices.await, (0, 1));
        assert_eq!(next_cause(), None);
    }

    #[test]
    fn a_push_has_the_released_id() {
        let scope = PushScope::Session(derived::SESSION);
        assert_eq!(scope.id_of(&"a".parse().unwrap()), derived::text("push id"));
        assert_eq!(scope.id_of(&PushKey::event(7, 2)), derived::text("push id of an event"));
    }

    #[test]
    fn the_id_of_a_push_with_a_unique_key_depends_on_its_user() {
        let id = |user| {
            let path = TopicName::parse("/chat").unwrap();
            let scope = PushScope::User { path, principal: Principal::new(user).ok() };
            scope.id_of(&"0198c9c401234567.17".parse().unwrap())
        };
        assert_eq!(id("ana"), derived::text("push id of a user"));
        assert_eq!(id(""), derived::text("push id of a guest"));
        assert_ne!(id("ana"), id("bob"));
    }
}
