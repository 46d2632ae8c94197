//! Receives the whole body of a request within limits of size, time and memory, and answers posts
//! of postman.

use std::{error::Error as StdError, pin::pin, time::Duration};

use bytes::{Buf, BufMut, Bytes};
use http::{Response, StatusCode};
use http_body_util::BodyExt;
use thiserror::Error;
use tokio::sync::OwnedSemaphorePermit;

use super::{Body, Negotiation, Purpose, Room, poller::Series, responses};
use crate::{
    hub::{Call, Front, Hub},
    id::{SessionId, TopicName},
    message::Message,
    postman::{FromClient, FromNode, InvalidFrame},
    proto,
    proto::{Mark, Post, StoredPush},
};

/// The memory limit for all request bodies that a node holds. Cheap to clone: clones share the same
/// limit.
pub(crate) type Bodies = Room;

/// A body's reservation within the memory limit. Dropping it releases the reservation.
#[derive(Debug)]
pub(crate) struct Held {
    taken: Option<OwnedSemaphorePermit>,
    room: Room,
}

impl Held {
    /// Extends the reservation by `bytes`.
    pub(super) fn add(&mut self, bytes: usize) -> Result<(), ReceiveError> {
        let bytes = u32::try_from(bytes).map_err(|_| ReceiveError::NoRoom)?;
        let more = self.room.take(bytes).ok_or(ReceiveError::NoRoom)?;
        match &mut self.taken {
            Some(taken) => taken.merge(more),
            none => *none = Some(more),
        }
        Ok(())
    }
}

/// A complete body, and the memory that it takes.
#[derive(Debug)]
pub(crate) struct Posted {
    pub(crate) body: Bytes,
    pub(crate) held: Held,
}

/// Receives the whole of `body`. A client that only announces a large body takes no memory.
///
/// # Errors
///
/// Returns [`ReceiveError`] if the body is longer than `limit_bytes`, takes longer than `patience`,
/// does not fit into the memory limit, or breaks off.
///
/// # Cancel safety
///
/// Not cancel safe: what was received is lost.
pub(crate) async fn receive<B>(
    body: B,
    limit_bytes: usize,
    patience: Duration,
    bodies: &Bodies,
) -> Result<Posted, ReceiveError>
where
    B: http_body::Body<Error: Into<Box<dyn StdError + Send + Sync>>>,
{
    let mut body = pin!(body);
    // A body that is announced to be too long is refused before any of it arrives.
    if body.size_hint().lower() > limit_bytes as u64 {
        return Err(ReceiveError::TooBig(limit_bytes));
    }
    let mut held = Held { taken: None, room: bodies.clone() };
    let receiving = async {
        // Even a single piece is copied, because it may be a small part of a large buffer.
        let mut whole = Vec::new();
        while let Some(frame) = body.frame().await {
            let frame = frame.map_err(|error| ReceiveError::Broken(error.into()))?;
            let Ok(data) = frame.into_data() else { continue };
            if whole.len() + data.remaining() > limit_bytes {
                return Err(ReceiveError::TooBig(limit_bytes));
            }
            held.add(data.remaining())?;
            whole.put(data);
        }
        whole.shrink_to_fit();
        Ok(Posted { body: Bytes::from(whole), held })
    };
    tokio::time::timeout(patience, receiving).await.unwrap_or(Err(ReceiveError::TooSlow(patience)))
}

/// The body of a request did not arrive completely. Nothing was done with it.
#[derive(Debug, Error)]
pub(crate) enum ReceiveError {
    /// The body has more than this many bytes. A retry does not help.
    #[error("the body is longer than {0} bytes; a retry does not help")]
    TooBig(usize),
    /// The memory limit for bodies is reached. Waiting helps.
    #[error("the node's memory limit for request bodies is reached; try again later")]
    NoRoom,
    /// The body did not arrive in time. A retry may help.
    #[error("the body did not arrive within {0:?}; a retry may help")]
    TooSlow(Duration),
    /// The connection was lost. A retry may help.
    #[error("the connection ended before the body was complete; a retry may help")]
    Broken(#[source] Box<dyn StdError + Send + Sync>),
}

impl ReceiveError {
    /// Returns the status of the answer.
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::TooBig(_) => StatusCode::PAYLOAD_TOO_LARGE,
            Self::NoRoom => StatusCode::SERVICE_UNAVAILABLE,
            Self::TooSlow(_) => StatusCode::REQUEST_TIMEOUT,
            Self::Broken(_) => StatusCode::BAD_REQUEST,
        }
    }
}

/// How long the answer to a post waits until everything is stored. After that, the client must post
/// again.
const STORED_PATIENCE: Duration = Duration::from_secs(10);

/// Handles a post of a client that speaks postman: its pushes, and its confirmation.
///
/// The answer has one line for each push that is stored. These are always the first ones of the
/// post. The client must post the others again, to any node.
///
/// # Errors
///
/// The response that names the mistake, or that asks the client to post again.
pub(super) async fn answer_posts(
    hub: &Hub,
    front: &dyn Front,
    session: Option<SessionId>,
    negotiation: &Negotiation,
    path: &TopicName,
    body: &Bytes,
) -> Result<Response<Body>, Response<Body>> {
    let session = session.ok_or_else(responses::no_session)?;
    // The body is read only now, so that a post without a valid session costs little.
    let post = match negotiation.purpose {
        Purpose::Close => Ok((Post::done(session), Vec::new())),
        _ => read(session, negotiation.series, body),
    };
    let (post, fleeting) =
        post.map_err(|error| responses::error(StatusCode::BAD_REQUEST, &error.to_string()))?;
    if !fleeting.is_empty() {
        let mailbox = front.mailbox(session, path.as_str(), negotiation.holder.principal.as_ref());
        for message in fleeting {
            // A fleeting message is dropped if the handler is busy.
            let _ = mailbox.as_ref().map(|mailbox| mailbox.try_post(Call::Message(message)));
        }
        if post.pushes.is_empty() && post.confirmed.is_none() {
            return Ok(responses::done());
        }
    }
    match tokio::time::timeout(STORED_PATIENCE, hub.post(post)).await {
        Ok(proto::Posted::Stored(stored)) => {
            let lines: String = stored.into_iter().map(line).collect();
            Ok(responses::text(responses::TEXT_PLAIN, Body::from(Bytes::from(lines))))
        }
        Ok(_) | Err(_) => Err(responses::post_again()),
    }
}

/// Reads the frames of a post. Returns fleeting messages apart from the rest.
fn read(
    session: SessionId,
    series: Option<Series>,
    body: &Bytes,
) -> Result<(Post, Vec<Message>), InvalidFrame> {
    let text = str::from_utf8(body).map_err(|_| InvalidFrame::Incomplete)?;
    let mut confirmed = None;
    let mut pushes = Vec::new();
    let mut fleeting = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty()) {
        match FromClient::decode(line)? {
            FromClient::Push { key, message } => pushes.push((key, message)),
            FromClient::Fleeting { message, .. } => fleeting.push(message),
            FromClient::Confirm(number) => {
                let Series { name, .. } = series.ok_or(InvalidFrame::Incomplete)?;
                confirmed = Some((name, Mark::new(number)));
            }
        }
    }
    Ok((Post::new(session, confirmed, pushes), fleeting))
}

fn line(stored: StoredPush) -> String {
    let StoredPush { key, level, nodes, .. } = stored;
    FromNode::Acknowledged { key, level, nodes }.encode() + "\n"
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::stream;
    use http_body::Frame;
    use http_body_util::{Full, StreamBody};

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(30);

    async fn receive<B>(
        body: B,
        limit_bytes: usize,
        patience: Duration,
    ) -> Result<Bytes, ReceiveError>
    where
        B: http_body::Body<Error: Into<Box<dyn StdError + Send + Sync>>>,
    {
        super::receive(body, limit_bytes, patience, &Bodies::new(100)).await.map(|it| it.body)
    }

    fn pieces(
        pieces: &[&'static str],
    ) -> impl http_body::Body<Data = Bytes, Error = Infallible> + use<> {
        let frames: Vec<_> = pieces
            .iter()
            .map(|piece| Ok(Frame::data(Bytes::from_static(piece.as_bytes()))))
            .collect();
        StreamBody::new(stream::iter(frames))
    }

    #[tokio::test]
    async fn a_body_in_pieces_is_put_together() {
        for body in [&["", "ab", "", "cd", "e"][..], &["abcde"], &["abcd", "e"]] {
            assert_eq!(receive(pieces(body), 5, PATIENCE).await.unwrap(), "abcde");
        }
        assert_eq!(receive(pieces(&[]), 0, PATIENCE).await.unwrap(), "");
    }

    #[tokio::test]
    async fn a_body_that_is_too_long_is_refused() {
        let too_big = |received| matches!(received, Err(ReceiveError::TooBig(5)));
        assert!(too_big(receive(Full::new(Bytes::from_static(b"abcdef")), 5, PATIENCE).await));
        assert!(too_big(receive(pieces(&["abc", "def"]), 5, PATIENCE).await));
        assert!(too_big(receive(pieces(&["abcdef"]), 5, PATIENCE).await));
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_never_ends_times_out() {
        let endless = StreamBody::new(stream::pending::<Result<Frame<Bytes>, Infallible>>());
        let received = receive(endless, 5, PATIENCE).await;
        assert_eq!(received.unwrap_err().status(), StatusCode::REQUEST_TIMEOUT);
    }

    /// Goal: the memory for all bodies together is limited, and free again once they are dropped.
    #[tokio::test]
    async fn a_body_beyond_the_memory_limit_is_refused_until_others_are_dropped() {
        let bodies = Bodies::new(5);
        let receive = |body: &[&'static str]| super::receive(pieces(body), 5, PATIENCE, &bodies);
        let first = receive(&["ab", "c"]).await.unwrap();
        let refused = receive(&["ab", "c"]).await.unwrap_err();
        assert_eq!(refused.status(), StatusCode::SERVICE_UNAVAILABLE);
        let second = receive(&["ab"]).await.unwrap();
        assert!(matches!(receive(&["a"]).await, Err(ReceiveError::NoRoom)));
        assert_eq!(receive(&[]).await.unwrap().body, "");
        drop((first, second));
        assert_eq!(receive(&["abc", "de"]).await.unwrap().body, "abcde");
        let too_big = receive(&["abc", "def"]).await;
        assert!(matches!(too_big, Err(ReceiveError::TooBig(5))));
        assert_eq!(receive(&["abcde"]).await.unwrap().body, "abcde");
    }
}
