//! Gives a stock client whose session is gone one new session, although it keeps sending the old id.
//!
//! atmosphere.js up to 4.x reads only its first handshake, and a poll has none. A random id would give such a client a
//! new session with each request. So the ids of its later sessions are derived from the one that it sends.

use ring::digest::{Context, SHA256};

use crate::{
    id::{SessionId, TopicName},
    proto::{Holder, Replica},
    server::{Negotiation, Purpose, TrackingId, encoding::greeting::Greeting},
};

/// How many replacement ids are derived from one id. A closed one is free again once its close is forgotten. If none is
/// free, the new session gets a random id.
const MAX_REPLACEMENTS: u8 = 16;

/// Returns the id that a request names, if its client would not learn another one.
pub(super) fn kept_id(negotiation: &Negotiation) -> Option<SessionId> {
    // A stock client's request to close does not show its version.
    let may_be_stock = negotiation.is_stock() || negotiation.purpose == Purpose::Close;
    let reads_new_id =
        !may_be_stock || negotiation.postman || Greeting::of(negotiation) == Greeting::Handshake;
    negotiation.tracking_id.session().filter(|_| !reads_new_id)
}

/// Handles a client that keeps sending the session id `stale_id`, because it cannot learn a new one. If that session is
/// gone, makes the request resume an open replacement session, whose id is derived from `stale_id`. If none is open,
/// chooses the first unused derived id for a new session.
pub(super) fn follow(
    negotiation: &mut Negotiation,
    stale_id: SessionId,
    path: &TopicName,
    replica: &Replica,
) {
    let holder = &negotiation.holder;
    let is_usable = |&id: &SessionId| replica.session_of(id, path, holder).is_some();
    if is_usable(&stale_id) {
        return;
    }
    let mut replacements =
        (0..MAX_REPLACEMENTS).map(|number| derive(stale_id, number, path, holder));
    if let Some(open) = replacements.clone().find(is_usable) {
        negotiation.tracking_id = TrackingId::Resume(open);
    } else {
        let is_free =
            |&id: &SessionId| replica.session(id).is_none() && replica.closed(id).is_none();
        negotiation.new_session_id = replacements.find(is_free);
    }
}

/// Derives the id of the replacement session `number` from the client's old id, its path and its user.
fn derive(stale_id: SessionId, number: u8, path: &TopicName, holder: &Holder) -> SessionId {
    let mut hash = Context::new(&SHA256);
    hash.update(&stale_id.to_bits().to_be_bytes());
    hash.update(&[number]);
    hash.update(path.as_str().as_bytes());
    if let Some(user) = &holder.principal {
        hash.update(b"\n");
        hash.update(user.as_str().as_bytes());
    }
    let bytes = *hash.finish().as_ref().first_chunk().expect("a digest has 32 bytes");
    SessionId::from_bits(uuid::Builder::from_random_bytes(bytes).into_uuid().as_u128())
}
