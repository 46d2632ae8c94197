//! Notifications about channels, which a node sends to a client unasked. They are stored like any message to the
//! session.

use std::time::Instant;

use crate::{
    id::{Answer, Cause, PushKey, SessionId, TopicName},
    message::{Message, Refusal, refusal::code},
    proto::{
        Core,
        wire::channels::{ATTRIBUTE, Envelope, FailedPush, OWN_USER, Outcome, USERS, news_key},
    },
};

/// Notifies a session's client that a channel has ended, if it has channels. `reason` is an encoded [`Refusal`].
///
/// A session uses channels if it has the attribute `ATTRIBUTE`. The client knows its user's private topic by the name
/// `OWN_USER`.
pub(super) fn send_channel_end(
    core: &mut Core,
    session: SessionId,
    topic: &TopicName,
    reason: &str,
    now: Instant,
) {
    let attributes = core.replica().attributes(session);
    if attributes.is_some_and(|attributes| attributes.get(ATTRIBUTE).is_some()) {
        let name = if topic.starts_with(USERS) { OWN_USER } else { topic.as_str() };
        let refusal = Refusal::decode(reason).or_code(code::FORBIDDEN);
        send_outcome(
            core,
            session,
            Outcome { topic: name.to_owned(), ..Outcome::of_refusal(&refusal) },
            now,
        );
    }
}

/// Notifies a client that one of its pushes was refused, has failed or was dropped.
///
/// A push to a channel is wrapped in an envelope that names the topic. The client chose that name, so it is cut just
/// beyond the longest valid length. Any other push belongs to the session's own path.
pub(crate) fn send_push_failure(
    core: &mut Core,
    session: SessionId,
    (key, message): (&PushKey, &Message),
    refusal: &Refusal,
    now: Instant,
) {
    let Some(record) = core.replica().session(session) else { return };
    let (topic, message, refused) = match Envelope::push_of(message) {
        Some((topic, message)) => {
            let topic = topic.chars().take(TopicName::MAX_BYTES + 1).collect();
            (topic, message, Some(refusal.reason().to_owned()))
        }
        None => (record.path.to_string(), message.clone(), None),
    };
    let failed = Some(FailedPush::new(key, &message, refusal));
    send_outcome(core, session, Outcome { topic, refused, failed, ..Outcome::default() }, now);
}

/// Sends an outcome as a notification to a client that speaks the postman protocol.
pub(crate) fn send_outcome(core: &mut Core, session: SessionId, outcome: Outcome, now: Instant) {
    let message = Message::json(&[outcome]).expect("an outcome can be written as JSON");
    let key = news_key(SessionId::random().to_bits() as u64);
    let cause = Cause::answer(session, key, Answer::Message);
    let _ = core.send(session, message, Some(cause), now); // The session has ended.
}
