//! News of channels: what a node tells a client without being asked. It is stored as any message to the session is.

use std::time::Instant;

use crate::{
    id::{Answer, Cause, SessionId, TopicName},
    message::{Message, Refusal, refusal::code},
    proto::{
        Core,
        wire::channels::{ATTRIBUTE, OWN_USER, Outcome, USERS, news_key},
    },
};

/// Tells the client of a session that a channel has ended, if it has channels. `reason` is an encoded [`Refusal`].
pub(super) fn tell_end(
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
        tell(
            core,
            session,
            Outcome { topic: name.to_owned(), ..Outcome::of_refusal(&refusal) },
            now,
        );
    }
}

/// Sends news to a client that speaks postman.
pub(crate) fn tell(core: &mut Core, session: SessionId, outcome: Outcome, now: Instant) {
    let message = Message::json(&[outcome]).expect("an outcome can be written as JSON");
    let key = news_key(SessionId::random().to_bits() as u64);
    let cause = Cause::answer(session, key, Answer::Message);
    let _ = core.send(session, message, Some(cause), now); // The session has ended.
}
