//! Events that a client may send again, as `socket.io-client` does with its option `retries`.
//!
//! Such an event has an idempotency key from the client. It becomes a keyed push, like a message from
//! exosphere's own clients: it is stored before its handler runs, and handled once across the cluster.
//! The acknowledgement is a message to the session, so the client gets it even if it retries on another node.
//!
//! If a handler fails, nothing is acknowledged. The client sends the event again, and that is a new push.

use std::{collections::VecDeque, time::Instant};

use ring::digest;
use uuid::{Uuid, Version};

use super::{
    LOOK_EVERY,
    channel::Channel,
    conn::Conn,
    packet::{self, Sink},
};
use crate::{
    base::logging::debug,
    hub::Payload,
    id::{Answer, PushKey, SessionId},
    message::Message,
    proto::{Core, Entry, Push, PushFacts, Refused, StoredPush},
};

/// The keyed events whose acknowledgement a client awaits, and their handlers' answers.
#[derive(Debug, Default)]
pub(super) struct Retried(VecDeque<KeyedEvent>);

#[derive(Debug)]
struct KeyedEvent {
    key: PushKey,
    /// The acknowledgement id. `None` once the acknowledgement is written.
    id: Option<i64>,
    is_stored: bool,
    answer: Option<Payload>,
}

impl Retried {
    /// The maximum number of tracked events. At the limit, the oldest one is evicted.
    const MAX: usize = 1_024;

    /// Records that the client waits for the acknowledgement of an event.
    pub(super) fn expect(&mut self, key: &PushKey, id: i64, is_stored: bool) {
        let sent = self.entry(key);
        (sent.id, sent.is_stored) = (Some(id), is_stored);
    }

    /// Returns the key and acknowledgement id of each event whose acknowledgement the client awaits.
    pub(super) fn expected(&self) -> Vec<(PushKey, i64)> {
        self.0.iter().filter_map(|sent| Some((sent.key.clone(), sent.id?))).collect()
    }

    fn entry(&mut self, key: &PushKey) -> &mut KeyedEvent {
        let at = self.0.iter().position(|sent| sent.key == *key).unwrap_or_else(|| {
            // A client with `retries` sends its next event only after the previous one is acknowledged.
            self.0.retain(|sent| sent.id.is_some());
            if self.0.len() == Self::MAX {
                self.0.pop_front();
            }
            let key = key.clone();
            self.0.push_back(KeyedEvent { key, id: None, is_stored: false, answer: None });
            self.0.len() - 1
        });
        &mut self.0[at]
    }

    /// Records the answer of an event's handler, or `None` if the handler failed. After a failure the
    /// client retries, and the retry gets a new push key.
    fn set_answer(&mut self, key: &PushKey, answer: Option<Payload>) {
        let sent = self.entry(key);
        if answer.is_none() {
            sent.id = None;
        }
        sent.answer = answer;
    }

    /// Returns the next acknowledgement that can be written.
    fn take_due(&mut self) -> Option<(i64, Payload)> {
        let is_due = |event: &&mut KeyedEvent| {
            event.id.is_some() && event.is_stored && event.answer.is_some()
        };
        let sent = self.0.iter_mut().find(is_due)?;
        // Keep the answer, because the client may retry the event.
        Some((sent.id.take()?, sent.answer.clone()?))
    }
}

/// Derives the push key from the client's idempotency key and an attempt number. The number is the lowest whose
/// push has not failed, so a retry after a failure is a new push.
fn push_key(core: &Core, session: SessionId, key: &str, now: Instant) -> PushKey {
    let digest = digest::digest(&digest::SHA256, key.as_bytes());
    let (id, _) = digest.as_ref().split_first_chunk().expect("a digest has 32 bytes");
    let id = u64::from_be_bytes(*id);
    let mut attempt = 1;
    while has_failed(core, session, &PushKey::event(id, attempt), now) {
        attempt += 1;
    }
    PushKey::event(id, attempt)
}

/// Returns whether an idempotency key names its event beyond its session. The page chooses the key: a counter would begin
/// again in the next tab, and two guests may both use the UUID of something that they share.
fn is_unique(core: &Core, session: SessionId, key: &str) -> bool {
    let version = Uuid::try_parse(key).ok().and_then(|key| key.get_version());
    let has_user =
        core.replica().session(session).is_some_and(|known| known.holder.principal.is_some());
    has_user && matches!(version, Some(Version::Random | Version::SortRand))
}

fn has_failed(core: &Core, session: SessionId, key: &PushKey, now: Instant) -> bool {
    let inbox = core.replica().inbox(session);
    let is_noted = |failed: PushKey| inbox.is_some_and(|inbox| inbox.has(&failed, now));
    key.failed().is_some_and(is_noted) && !is_open(core, session, key)
}

fn is_open(core: &Core, session: SessionId, key: &PushKey) -> bool {
    let inbox = core.replica().inbox(session);
    inbox.is_some_and(|inbox| inbox.open().any(|push| push.key == *key))
}

impl Conn {
    /// Pushes a keyed event to the core, retrying while the core defers it. `id` is the acknowledgement id.
    pub(super) async fn push_event(
        &self,
        session: SessionId,
        (key, event): (String, Message),
        id: Option<i64>,
    ) {
        loop {
            let push = |channel: &mut Channel| channel.push_event(&key, &event, id);
            let pushed = self.state.lock().channel_of(session).map(push);
            match pushed {
                Some(Push::Later) => {}
                Some(Push::Refused(why)) => {
                    return debug!(%why, "Socket.IO event with an idempotency key refused");
                }
                _ => return,
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

impl Channel {
    fn push_event(&mut self, key: &str, event: &Message, id: Option<i64>) -> Push {
        let session = self.feed.session();
        let (key, facts) = self.feed.hub().with(|core, now| {
            let facts =
                PushFacts { has_unique_key: is_unique(core, session, key), ..PushFacts::default() };
            (push_key(core, session, key, now), facts)
        });
        if let Some(id) = id {
            self.retried.expect(&key, id, false);
        }
        self.feed.push_with(&key, event, facts).unwrap_or(Push::Refused(Refused::NoSession))
    }

    /// Returns the unacknowledged events whose handlers have returned. Their answers are among this node's
    /// messages by now, unless the client has already read them. Returns nothing while this node asks the
    /// previous node for the client's position, because the answers cannot be read until then.
    pub(super) fn handled(&self) -> Vec<PushKey> {
        let expected = self.retried.expected();
        if expected.is_empty() {
            return Vec::new();
        }
        let session = self.feed.session();
        self.feed.hub().with(|core, now| {
            if core.is_asking(session) {
                return Vec::new();
            }
            let is_known = |key: &PushKey| {
                core.replica().inbox(session).is_some_and(|inbox| inbox.has(key, now))
            };
            let is_handled = |key: &PushKey| {
                is_known(key)
                    && !is_open(core, session, key)
                    && !has_failed(core, session, key, now)
            };
            expected.into_iter().map(|(key, _)| key).filter(is_handled).collect()
        })
    }

    /// Records that the cluster has stored an event.
    pub(super) fn set_stored(&mut self, stored: &StoredPush) {
        self.retried.entry(&stored.key).is_stored = true;
    }

    /// Gives each of these events an empty acknowledgement, unless its handler's answer is recorded.
    pub(super) fn conclude(&mut self, handled: Vec<PushKey>) {
        for key in handled {
            self.retried.entry(&key).answer.get_or_insert_default();
        }
    }

    /// Records `entry` if it is a handler's answer to a keyed event. Returns whether it is.
    pub(super) fn take_answer(&mut self, entry: &Entry) -> bool {
        let Some((cause, answer)) =
            entry.cause().and_then(|cause| Some((cause, cause.as_answer()?)))
        else {
            return false;
        };
        let payload = match answer {
            Answer::Message => Some(Payload::of_answer(entry.message(), self.knows_events)),
            Answer::Nothing => Some(Payload::default()),
            Answer::Refusal => None,
        };
        self.retried.set_answer(&cause.key, payload);
        true
    }

    /// Writes the acknowledgements of events that are stored and handled.
    pub(super) fn write_answers(&mut self, sink: &mut dyn Sink) {
        while let Some((id, payload)) = self.retried.take_due() {
            sink.packet(packet::acknowledgement(&self.namespace, payload, id));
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
    fn an_event_is_acknowledged_once_it_is_stored_and_handled() {
        let mut retried = Retried::default();
        let key = PushKey::event(7, 1);
        retried.expect(&key, 3, false);
        retried.entry(&key).answer = Some(Payload::default());
        assert_eq!(retried.take_due(), None);
        retried.entry(&key).is_stored = true;
        assert_eq!(retried.take_due(), Some((3, Payload::default())));
        assert_eq!(retried.take_due(), None);
        retried.expect(&key, 4, true);
        assert_eq!(
            retried.take_due(),
            Some((4, Payload::default())),
            "the client has sent it again"
        );
    }

    #[test]
    fn no_acknowledgement_is_pending_after_the_handler_fails() {
        let mut retried = Retried::default();
        let key = PushKey::event(7, 1);
        retried.expect(&key, 3, true);
        retried.set_answer(&key, None);
        assert_eq!(retried.expected(), []);
    }

    #[test]
    fn the_number_of_tracked_events_is_bounded() {
        let mut retried = Retried::default();
        for id in 0..2_000 {
            retried.expect(&PushKey::event(id, 1), id as i64, false);
        }
        assert_eq!(retried.0.len(), Retried::MAX);
        retried.0.iter_mut().for_each(|sent| sent.id = None);
        retried.expect(&PushKey::event(1, 1), 2_000, false);
        assert_eq!(retried.expected(), [(PushKey::event(1, 1), 2_000)]);
        assert_eq!(retried.0.len(), 1);
    }

    #[test]
    fn an_event_has_the_released_push_key() {
        let core = Core::new(NodeId::from_bits(1), CoreLimits::default());
        let key = push_key(&core, derived::SESSION, "a", clock::now());
        assert_eq!(key.to_string(), derived::text("event key"));
    }
}
