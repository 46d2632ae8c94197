//! Receives the whole body of a request within limits of size, time and memory, and answers posts
//! of postman.
//!
//! A user's `Claims` have nothing to do with a node's claim of a session: they are the data that the sign-in has
//! attached to the user.

use std::{error::Error as StdError, future::poll_fn, pin::pin, task::Poll, time::Duration};

use bytes::{Buf, BufMut, Bytes};
use http::{Response, StatusCode, header};
use http_body::Body as _;
use thiserror::Error;

use crate::{
    base::clock,
    hub::{AccessPermit, Application, Call, Denial, Hub, Intent, RefusalCause, Requester},
    id::{Principal, PushKey, SessionId, TopicName},
    message::{Message, Refusal},
    proto,
    proto::{
        Mark, Post,
        wire::{
            channels::Envelope,
            postman::{FromClient, FromNode, InvalidFrame},
        },
    },
    server::{
        Body, Negotiation, NoRoom, Purpose, Reservation, UploadPool, attaching,
        http::{responses, responses::RETRY_AFTER_SECONDS},
        poll::poller::Series,
    },
};

/// How much longer a body may take for each byte that has arrived. So an upload of 4 KB a second is fast enough.
pub(in crate::server) const TIME_PER_BYTE: Duration = Duration::from_micros(250);

/// A complete body, and the memory that it takes.
#[derive(Debug)]
pub(crate) struct Posted {
    pub(crate) body: Bytes,
    pub(crate) held: Reservation,
}

/// Receives the whole of `body`. A client that only announces a large body takes no memory.
///
/// # Errors
///
/// Returns [`ReceiveError`] if the body is longer than `limit_bytes`, takes longer than `timeout`
/// and the time that its bytes have earned, does not fit into the memory limit, or breaks off.
///
/// # Cancel safety
///
/// Not cancel safe: what was received is lost.
pub(crate) async fn receive<B>(
    body: B,
    limit_bytes: usize,
    timeout: Duration,
    bodies: &UploadPool,
) -> Result<Posted, ReceiveError>
where
    B: http_body::Body<Error: Into<Box<dyn StdError + Send + Sync>>>,
{
    let mut body = pin!(body);
    // A body that is announced to be too long is refused before any of it arrives.
    if body.size_hint().lower() > limit_bytes as u64 {
        return Err(ReceiveError::TooBig(limit_bytes));
    }
    let mut reservation = bodies.reservation();
    // Even a single piece is copied, because it may be a small part of a large buffer.
    let mut buffer = Vec::new();
    let mut timer = pin!(tokio::time::sleep(timeout));
    let receiving = poll_fn(|cx| {
        while let Poll::Ready(frame) = body.as_mut().poll_frame(cx) {
            let Some(frame) = frame else {
                return Poll::Ready(Ok(reservation.set_complete(buffer.len())?));
            };
            let frame = frame.map_err(|error| ReceiveError::Broken(error.into()))?;
            let Ok(data) = frame.into_data() else { continue };
            if buffer.len() + data.remaining() > limit_bytes {
                return Poll::Ready(Err(ReceiveError::TooBig(limit_bytes)));
            }
            let extended_deadline = timer.deadline() + TIME_PER_BYTE * data.remaining() as u32;
            timer.as_mut().reset(extended_deadline);
            buffer.put(data);
        }
        reservation.set_incomplete(buffer.len(), cx.waker())?;
        timer.as_mut().poll(cx).map(|()| Err(ReceiveError::TooSlow(timeout)))
    });
    receiving.await?;
    buffer.shrink_to_fit();
    Ok(Posted { body: Bytes::from(buffer), held: reservation })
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

impl From<NoRoom> for ReceiveError {
    fn from(_: NoRoom) -> Self {
        Self::NoRoom
    }
}

impl ReceiveError {
    /// Returns the response. A refusal for want of memory, or for the size, is recorded.
    pub(in crate::server) fn answer(
        &self,
        application: &dyn Application,
        requester: &Requester,
        topic: Option<&TopicName>,
    ) -> Response<Body> {
        if matches!(self, Self::NoRoom) {
            application.refuse(
                requester,
                topic,
                Denial::for_now(RefusalCause::Memory, self.to_string()),
            );
        } else if matches!(self, Self::TooBig(_)) {
            application.refuse(
                requester,
                topic,
                Denial::new(RefusalCause::Handler, self.to_string()),
            );
        }
        Response::from(self)
    }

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
const STORED_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a short post waits if another node owns its session. The link to that node may have low bandwidth, and the
/// client's retry is likely to take another route.
const FORWARDED_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a post waits for room among its session's open pushes. Then it is answered without an acknowledgement,
/// which slows its client down and is no error.
const ROOM_TIMEOUT: Duration = Duration::from_secs(1);

/// Handles an HTTP post of a client that speaks postman, exosphere's own protocol. Checks the client's rights, passes
/// its ephemeral messages to the handler, and has the cluster store its pushes and its confirmation. A push that an
/// earlier session of the client has accepted (`duplicates`) is only acknowledged.
/// A post whose only writes are ephemeral may reuse a cached decision of the gate (`admit_again`).
///
/// The answer has one line for each push that is stored. These are always the first ones of the
/// post. The client must post the others again, to any node.
///
/// # Errors
///
/// The response that names the mistake, or that asks the client to post again.
pub(in crate::server) async fn answer_posts(
    hub: &Hub,
    application: &dyn Application,
    session: Option<SessionId>,
    negotiation: &Negotiation,
    requester: &Requester,
    path: &TopicName,
    body: &Bytes,
) -> Result<Response<Body>, Response<Body>> {
    let session = session.ok_or_else(responses::no_session)?;
    // The body is read only now, so that a post without a valid session costs little.
    let was_accepted_by = |earlier, key: &PushKey| {
        let now = clock::now();
        hub.read(|core| core.replica().had_push(session, earlier, key, now))
    };
    let frames = match negotiation.purpose {
        Purpose::Close => {
            Ok(Frames { post: Post::done(session), fleeting: Vec::new(), duplicates: Vec::new() })
        }
        _ => read(session, negotiation.series, body, was_accepted_by),
    };
    let Frames { mut post, fleeting, duplicates } =
        frames.map_err(|error| responses::error(StatusCode::BAD_REQUEST, &error.to_string()))?;
    if let Some((series, had)) = negotiation.series.zip(negotiation.had) {
        post.confirmed.get_or_insert_with(|| (series.name, Mark::default()));
        post.had = Some(had);
    }
    let has_writes = post.pushes.iter().any(|(key, message)| is_write(key, message));
    let needs_write = has_writes || !fleeting.is_empty();
    let intent = if needs_write { Intent::Connect } else { Intent::Read };
    let permit = if fleeting.is_empty() || has_writes {
        application.admit(requester, path, intent).await
    } else {
        application.admit_again(requester, (session, path, intent)).await
    }
    .inspect_err(|denial| hub.end_refused_subscription(session, denial))?;
    if let Some(series) = negotiation.series.filter(|_| !post.pushes.is_empty())
        && !attaching::try_catch_up_with_series(hub, session, series.name).await
    {
        return Err(responses::post_elsewhere());
    }
    let (is_owner, has_same_claims) = hub.read(|core| {
        let record = core.replica().session(session);
        let user = record.and_then(|record| record.holder.principal.as_ref());
        let is_owner = core.replica().owner(session) == Some(core.id());
        (is_owner, Principal::are_alike(user, permit.principal()))
    });
    let mut refused = Vec::new();
    if !is_owner && !has_same_claims {
        refused = refuse_channel_writes(application, requester, &mut post).await;
    }
    // On the owner, this request now stands for the client when guards decide about its pushes.
    let represents_client = needs_write || is_owner && !post.pushes.is_empty();
    let mailbox =
        if represents_client { application.mailbox(&permit, Some(session)) } else { None };
    if let Some(mailbox) = &mailbox {
        if has_writes
            && refused.is_empty()
            && let Err(close) = mailbox.check_write()
        {
            refused = refuse_pushes(&mut post, &close.to_refusal(), is_write);
        }
        for message in fleeting {
            let _ = mailbox.try_post(Call::Message(message)); // Dropped if it is refused, or the handler is busy.
        }
    }
    let skips_store = (needs_write || !duplicates.is_empty() || !refused.is_empty())
        && post.pushes.is_empty()
        && post.confirmed.is_none();
    let mut lines = if skips_store {
        Vec::new()
    } else {
        store(hub, &permit, post, negotiation.series, body.len()).await?
    };
    lines.extend(refused);
    for (index, key) in duplicates {
        if index <= lines.len() {
            lines.insert(index, FromNode::had(key));
        }
    }
    let lines: String = lines.into_iter().map(|line| line.encode() + "\n").collect();
    Ok(responses::text(responses::TEXT_PLAIN, Body::from(Bytes::from(lines))))
}

/// Returns whether a push is something that the client writes to its path. A client that may only read still
/// answers the application's questions, and its channels have guards of their own.
pub(in crate::server) fn is_write(key: &PushKey, message: &Message) -> bool {
    key.answered().is_none() && !Envelope::is_one(message)
}

/// Refuses the pushes to a channel that the `Claims` of this post's user do not allow. The node that owns the session
/// does not know these `Claims`.
async fn refuse_channel_writes(
    application: &dyn Application,
    requester: &Requester,
    post: &mut Post,
) -> Vec<FromNode> {
    let topics = post.pushes.iter().filter_map(|(_, message)| Envelope::topic_of(message));
    let mut topics: Vec<_> = topics.filter_map(|topic| TopicName::parse(topic).ok()).collect();
    topics.dedup();
    for topic in topics {
        if let Err(denial) = application.admit(requester, &topic, Intent::Member).await
            && denial.is_decision()
            && !denial.is_about_credential()
        {
            let is_for_topic =
                |_: &PushKey, message: &Message| Envelope::topic_of(message) == Some(&topic);
            return refuse_pushes(post, &denial.to_refusal(), is_for_topic);
        }
    }
    Vec::new()
}

/// Removes the first push for which `is_refused` holds from a post, with all later ones. If allowed pushes remain,
/// returns nothing: they are stored first, and the client posts the rest again. Otherwise returns a refusal for each of
/// the leading refused pushes. So one response either refuses pushes or stores them.
fn refuse_pushes(
    post: &mut Post,
    why: &Refusal,
    is_refused: impl Fn(&PushKey, &Message) -> bool,
) -> Vec<FromNode> {
    let allowed = post.pushes.iter().take_while(|(key, message)| !is_refused(key, message)).count();
    let rest = post.pushes.split_off(allowed);
    if allowed > 0 {
        return Vec::new();
    }
    let refused = rest.into_iter().take_while(|(key, message)| is_refused(key, message));
    refused.map(|(key, _)| FromNode::Refused { key, why: why.clone() }).collect()
}

/// Passes a post to the cluster, and returns the acknowledgements of those of its first pushes that are stored.
///
/// A post that is forwarded to the session's owner gets a timeout that grows with its size, `bytes`. If the session's
/// queue is full, waits a while for room, and acknowledges nothing. Any other failure asks the client to post again.
async fn store(
    hub: &Hub,
    permit: &AccessPermit,
    post: Post,
    series: Option<Series>,
    bytes: usize,
) -> Result<Vec<FromNode>, Response<Body>> {
    let (session, has_pushes) = (post.session, !post.pushes.is_empty());
    let is_owner = hub.read(|core| core.replica().owner(session) == Some(core.id()));
    let if_forwarded = STORED_TIMEOUT.min(FORWARDED_TIMEOUT + TIME_PER_BYTE * bytes as u32);
    let timeout = if is_owner { STORED_TIMEOUT } else { if_forwarded };
    let is_cut_off = |series: Series| hub.read(|core| core.is_series_cut_off(series.name));
    match tokio::time::timeout(timeout, hub.post(permit, post)).await {
        Ok(proto::Posted::Stored(stored)) => Ok(stored.into_iter().map(FromNode::stored).collect()),
        Ok(_) if has_pushes && is_full(hub, session) => {
            let _ = tokio::time::timeout(ROOM_TIMEOUT, hub.until(|| !is_full(hub, session))).await;
            Ok(Vec::new())
        }
        Ok(_) | Err(_) if series.is_some_and(is_cut_off) => Err(responses::post_elsewhere()),
        Ok(_) | Err(_) => Err(responses::post_again()),
    }
}

/// Returns whether a session takes no further push until its handler has finished one.
pub(in crate::server) fn is_full(hub: &Hub, session: SessionId) -> bool {
    hub.read(|core| core.replica().inbox(session).is_some_and(|inbox| !inbox.has_room()))
}

/// The frames of a post, grouped by how they are handled.
struct Frames {
    post: Post,
    fleeting: Vec<Message>,
    /// The pushes that an earlier session has accepted, with their places among all pushes of the post.
    duplicates: Vec<(usize, PushKey)>,
}

/// Parses the body of a post, one frame a line, into pushes, ephemeral messages and a confirmation. Pushes beyond
/// `Post::MAX_PUSHES` are ignored. A push may name earlier sessions to which it was sent (`earlier_sessions`). If
/// `was_accepted_by` says that one of them has accepted it, it goes into `duplicates`, with its index among the
/// post's pushes. A confirmation needs `series`, which names the client's current event stream or sequence of polls.
fn read(
    session: SessionId,
    series: Option<Series>,
    body: &Bytes,
    was_accepted_by: impl Fn(SessionId, &PushKey) -> bool,
) -> Result<Frames, InvalidFrame> {
    let text = str::from_utf8(body).map_err(|_| InvalidFrame::Incomplete)?;
    let mut confirmed = None;
    let mut partial = None;
    let mut pushes = Vec::new();
    let mut fleeting = Vec::new();
    let mut duplicates = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty()) {
        match FromClient::decode(line)? {
            FromClient::Push { .. } if pushes.len() + duplicates.len() == Post::MAX_PUSHES => {}
            FromClient::Push { key, was: earlier_sessions, .. }
                if earlier_sessions.iter().any(|&id| was_accepted_by(id, &key)) =>
            {
                duplicates.push((pushes.len() + duplicates.len(), key));
            }
            FromClient::Push { key, message, .. } => pushes.push((key, message)),
            FromClient::Fleeting { message, .. } => fleeting.push(message),
            FromClient::Had(_) => {} // A post has that in its URL, which also a close can have.
            FromClient::Confirm(number) => {
                let Series { name, .. } = series.ok_or(InvalidFrame::Incomplete)?;
                confirmed = Some((name, Mark::new(number)));
                partial = None;
            }
            FromClient::ConfirmPartly(confirmation) => {
                let Series { name, .. } = series.ok_or(InvalidFrame::Incomplete)?;
                confirmed = Some((name, Mark::default()));
                partial = Some(Box::new(confirmation));
            }
        }
    }
    let post = Post { partial, ..Post::new(session, confirmed, pushes) };
    Ok(Frames { post, fleeting, duplicates })
}

impl From<&ReceiveError> for Response<Body> {
    fn from(refused: &ReceiveError) -> Self {
        let mut response = responses::error(refused.status(), &refused.to_string());
        if refused.status() == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(header::RETRY_AFTER, RETRY_AFTER_SECONDS);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use futures_util::stream;
    use http_body::Frame;
    use http_body_util::{Full, StreamBody};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    async fn receive<B>(
        body: B,
        limit_bytes: usize,
        timeout: Duration,
    ) -> Result<Bytes, ReceiveError>
    where
        B: http_body::Body<Error: Into<Box<dyn StdError + Send + Sync>>>,
    {
        super::receive(body, limit_bytes, timeout, &UploadPool::new(100))
            .await
            .map(|posted| posted.body)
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
            assert_eq!(receive(pieces(body), 5, TIMEOUT).await.unwrap(), "abcde");
        }
        assert_eq!(receive(pieces(&[]), 0, TIMEOUT).await.unwrap(), "");
    }

    #[tokio::test]
    async fn a_body_that_is_too_long_is_refused() {
        let too_big = |received| matches!(received, Err(ReceiveError::TooBig(5)));
        assert!(too_big(receive(Full::new(Bytes::from_static(b"abcdef")), 5, TIMEOUT).await));
        assert!(too_big(receive(pieces(&["abc", "def"]), 5, TIMEOUT).await));
        assert!(too_big(receive(pieces(&["abcdef"]), 5, TIMEOUT).await));
    }

    #[tokio::test(start_paused = true)]
    async fn a_body_that_never_ends_times_out() {
        let endless = StreamBody::new(stream::pending::<Result<Frame<Bytes>, Infallible>>());
        let received = receive(endless, 5, TIMEOUT).await;
        assert_eq!(received.unwrap_err().status(), StatusCode::REQUEST_TIMEOUT);
    }

    /// Goal: the memory for all bodies together is limited, and free again once they are dropped.
    #[tokio::test]
    async fn a_body_beyond_the_memory_limit_is_refused_until_others_are_dropped() {
        let bodies = UploadPool::new(5);
        let receive = |body: &[&'static str]| super::receive(pieces(body), 5, TIMEOUT, &bodies);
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
