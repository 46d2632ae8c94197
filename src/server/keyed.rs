//! Messages to which a client of another protocol gives a key, so that it can send them again.
//!
//! Such a message becomes a push. It is stored before its handler runs, and handled once across the cluster. Every node
//! keeps its [outcome](PushOutcome), so a retry gets the same one wherever it arrives.

use std::{collections::VecDeque, time::Instant};

use ring::digest;
use uuid::{Uuid, Version};

use super::Feed;
use crate::{
    hub::Hub,
    id::{MessageId, PushKey, SessionId},
    proto::{Core, Entry, PushFacts, PushOutcome},
};

/// When a retry runs the handler again.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[allow(dead_code, reason = "each transport uses one variant, and has a feature of its own")]
pub(super) enum Rerun {
    /// After any failure, because the protocol cannot report a failure to the client.
    AfterFailure,
    /// After a temporary failure. If the refusal was final, a retry gets the same refusal.
    AfterTemporaryFailure,
}

/// Returns the key and the facts of the push for a message with the client's key `text`.
pub(super) fn push_key(feed: &Feed, text: &str, rerun: Rerun) -> (PushKey, PushFacts) {
    push_key_of(feed.hub(), feed.session(), text, rerun)
}

/// Does the same as [`push_key`] for a session whose client may be connected to another node.
pub(super) fn push_key_of(
    hub: &Hub,
    session: SessionId,
    text: &str,
    rerun: Rerun,
) -> (PushKey, PushFacts) {
    let is_random = PushKey::ends_in_random_id(text);
    hub.with(|core, now| {
        let (key, mut facts) = key_in(core, session, text, rerun, now);
        // Only channels accept these further keys as unique. Namespaces and raw routes keep their released push ids,
        // which applications have stored.
        if is_random && let Some(known) = core.replica().session(session) {
            facts.has_unique_key |=
                known.holder.principal.is_some() && hub.gate().channels.covers(&known.path);
        }
        (key, facts)
    })
}

/// Converts a client's idempotency key `text` to the key of a push in `session`: a hash of the text, and an attempt
/// number. A retry gets the number of the latest attempt, and so counts as a duplicate. If that attempt was refused
/// temporarily, or if `rerun` allows it after any refusal, the retry gets the next number, and the handler runs again.
/// The returned facts say whether the key names this push in all sessions of its sender, and not only in this one.
fn key_in(
    core: &Core,
    session: SessionId,
    text: &str,
    rerun: Rerun,
    now: Instant,
) -> (PushKey, PushFacts) {
    let digest = digest::digest(&digest::SHA256, text.as_bytes());
    let (id, _) = digest.as_ref().split_first_chunk().expect("a digest has 32 bytes");
    let key = |attempt| PushKey::event(u64::from_be_bytes(*id), attempt);
    let replica = core.replica();
    let is_known = |key| replica.inbox(session).is_some_and(|inbox| inbox.has(&key, now));
    let asks_rerun = |key| match replica.outcome(session, &key, now) {
        PushOutcome::Refused(refusal) => refusal.is_temporary() || rerun == Rerun::AfterFailure,
        _ => false,
    };
    let mut attempt = 1;
    while asks_rerun(key(attempt)) || is_known(key(attempt + 1)) {
        attempt += 1;
    }
    let has_unique_key = is_unique(core, session, text);
    (key(attempt), PushFacts { has_unique_key, ..PushFacts::default() })
}

/// Returns whether a key names its message beyond its session. The client chooses the key: a counter would begin
/// again in the next tab, and two guests may both use the UUID of something that they share.
fn is_unique(core: &Core, session: SessionId, text: &str) -> bool {
    let version = Uuid::try_parse(text).ok().and_then(|key| key.get_version());
    let has_user =
        core.replica().session(session).is_some_and(|known| known.holder.principal.is_some());
    has_user && matches!(version, Some(Version::Random | Version::SortRand))
}

/// The keyed pushes for whose outcomes one connection waits. A tag `T` says where each outcome goes.
#[derive(Debug)]
pub(super) struct AwaitedPushes<T>(VecDeque<AwaitedPush<T>>);

#[derive(Debug)]
struct AwaitedPush<T> {
    key: PushKey,
    tag: T,
    is_stored: bool,
    outcome: PushOutcome,
    /// The message that has brought the outcome, if one has.
    answer: Option<MessageId>,
}

impl<T> Default for AwaitedPushes<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T: PartialEq> AwaitedPushes<T> {
    /// How many pushes are awaited at most. At the limit, the oldest one gets no outcome.
    const MAX: usize = 1_024;

    /// Records that the client waits for the outcome of the push `key`. `tag` identifies the client's request, and
    /// replaces an entry with the same tag. At the limit, the oldest entry is dropped.
    pub(super) fn expect(&mut self, key: &PushKey, tag: T) {
        self.0.retain(|push| push.tag != tag);
        if self.0.len() == Self::MAX {
            self.0.pop_front();
        }
        let outcome = PushOutcome::Pending;
        self.0.push_back(AwaitedPush {
            key: key.clone(),
            tag,
            is_stored: false,
            outcome,
            answer: None,
        });
    }

    /// Records that the cluster has stored a push.
    pub(super) fn set_stored(&mut self, key: &PushKey) {
        for push in self.0.iter_mut().filter(|push| push.key == *key) {
            push.is_stored = true;
        }
    }

    /// Records `entry` if it is a handler's answer to a push. Returns whether it is.
    pub(super) fn take_answer(&mut self, entry: &Entry) -> bool {
        let Some(cause) = entry.cause() else { return false };
        let Some(kind) = cause.as_answer() else { return false };
        self.decide(&cause.key, &PushOutcome::of(kind, entry.message()));
        for push in self.0.iter_mut().filter(|push| push.key == cause.key) {
            push.answer = Some(entry.id());
        }
        true
    }

    /// Records what [`known_outcomes`](Self::known_outcomes) has returned. Call it once the feed has no more
    /// messages, so that an outcome follows what its handler has sent before.
    pub(super) fn apply_known(&mut self, known: Vec<(PushKey, PushOutcome)>) {
        for (key, outcome) in known {
            self.decide(&key, &outcome);
        }
    }

    /// Takes the next push that is stored and has an outcome, unless its answer `is_held` because it is not safe yet.
    pub(super) fn take_due(
        &mut self,
        is_held: impl Fn(MessageId) -> bool,
    ) -> Option<(T, PushOutcome)> {
        let is_due = |push: &AwaitedPush<T>| {
            push.is_stored
                && push.outcome != PushOutcome::Pending
                && !push.answer.is_some_and(&is_held)
        };
        let push = self.0.remove(self.0.iter().position(is_due)?)?;
        Some((push.tag, push.outcome))
    }

    /// Returns the outcomes that this node has for the awaited pushes. Call it before the feed is polled, so that
    /// the batch has the messages that precede these outcomes.
    ///
    /// Returns nothing while this node asks the previous one for the client's position, because no message can be
    /// read until then. The same holds while answers are not safe yet.
    pub(super) fn known_outcomes(&self, feed: &Feed) -> Vec<(PushKey, PushOutcome)> {
        if self.0.is_empty() {
            return Vec::new();
        }
        let session = feed.session();
        feed.hub().with(|core, now| {
            // `is_asking`: the session's last owner has yet to report how far the client has read.
            if core.is_asking(session) || core.holds_answers(session) {
                return Vec::new();
            }
            let outcome = |key: &PushKey| (key.clone(), core.replica().outcome(session, key, now));
            let outcomes = self.0.iter().map(|push| outcome(&push.key));
            outcomes.filter(|(_, outcome)| *outcome != PushOutcome::Pending).collect()
        })
    }

    #[cfg(feature = "grpc")]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the key and the tag of each awaited push.
    #[cfg(feature = "socketio")]
    pub(super) fn iter(&self) -> impl Iterator<Item = (&PushKey, &T)> {
        self.0.iter().map(|push| (&push.key, &push.tag))
    }

    /// Sets the outcome of the pushes with this key, unless they have one other than a refusal.
    fn decide(&mut self, key: &PushKey, outcome: &PushOutcome) {
        for push in self.0.iter_mut().filter(|push| push.key == *key) {
            if matches!(push.outcome, PushOutcome::Pending | PushOutcome::Refused { .. }) {
                push.outcome = outcome.clone();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::clock,
        id::NodeId,
        proto::{CoreLimits, derived},
    };

    #[test]
    fn an_outcome_is_due_once_its_push_is_stored() {
        let mut awaited = AwaitedPushes::default();
        let key = PushKey::event(7, 1);
        awaited.expect(&key, 3);
        awaited.expect(&key, 4);
        awaited.apply_known(vec![(key.clone(), PushOutcome::Done)]);
        assert_eq!(awaited.take_due(|_| false), None);
        awaited.set_stored(&key);
        let due: Vec<_> = std::iter::from_fn(|| awaited.take_due(|_| false)).collect();
        assert_eq!(due, [(3, PushOutcome::Done), (4, PushOutcome::Done)]);
    }

    #[test]
    fn the_number_of_awaited_pushes_is_bounded() {
        let mut awaited = AwaitedPushes::default();
        for id in 0..2_000 {
            awaited.expect(&PushKey::event(id, 1), id);
        }
        assert_eq!(awaited.0.len(), AwaitedPushes::<u64>::MAX);
    }

    #[test]
    fn an_event_has_the_released_push_key() {
        let core = Core::new(NodeId::from_bits(1), CoreLimits::default());
        let (key, _) = key_in(&core, derived::SESSION, "a", Rerun::AfterFailure, clock::now());
        assert_eq!(key.to_string(), derived::text("event key"));
    }
}
