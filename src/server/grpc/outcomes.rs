//! Reports the outcomes of a gRPC client's messages to that client.
//!
//! A message with a key is a [keyed push](crate::server::keyed), and always has an outcome. A message without a key is
//! a plain call of the handler, and its client hears only of a refusal.
//!
//! The *outcome* of a message is what became of it: the handler's answer, its success without one, or its refusal.

use std::{
    collections::VecDeque,
    pin::Pin,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use tokio::{sync::oneshot, time::timeout};
use tonic::Status;

use super::{dispatcher, message::AtmosphereMessage};
use crate::{
    base::clock,
    hub::{AccessPermit, Call, Hub, NotSafe},
    id::{PushKey, SessionId},
    message::Message,
    proto::{Batch, CallError, CloseReason, Core, Entry, Post, Posted, Push, PushOutcome},
    server::{
        Feed,
        keyed::{self, AwaitedPushes, Rerun},
        request::received::is_full,
        signals::ResettableTimer,
    },
};

/// The client receives every failure, so only a temporary one is worth another run of the handler.
const RERUN: Rerun = Rerun::AfterTemporaryFailure;

/// How often a stream checks for outcomes that do not arrive in its feed, because its session has read their answers
/// before.
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// The pause before a `Send` posts its push again, if the session has not accepted it.
const REPOST_AFTER: Duration = Duration::from_millis(32);

/// How long a `Send` tries again if its session takes no push, as during a takeover.
const ACCEPTED_WITHIN: Duration = Duration::from_secs(1);

/// For how long a `Send` posts its push again, until it is stored.
const STORED_WITHIN: Duration = Duration::from_secs(5);

/// When a `Send` first posts its push again. A post between two nodes is lost if their link is replaced just then.
const REPEAT_AFTER: Duration = Duration::from_secs(1);

/// A client's message with its key.
#[derive(Debug)]
pub(super) struct Keyed {
    pub(super) key: String,
    pub(super) message: Message,
}

/// The messages of one subscription whose results are still to come.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    /// The keyed messages, each with a number of its own and the client's key.
    keyed: AwaitedPushes<(u64, String)>,
    push_count: u64,
    /// The outcomes that the node had before the last batch was read.
    known: Vec<(PushKey, PushOutcome)>,
    timer: Option<ResettableTimer>,
    /// The handler's results for messages without a key, in their order. The mailbox limits their number.
    unkeyed_results: VecDeque<oneshot::Receiver<Result<(), CallError>>>,
}

impl Outcomes {
    /// Pushes a message that has an idempotency key, and records that the client awaits its outcome. Pending while the
    /// session accepts no push: the feed's task is then woken once it does.
    ///
    /// # Errors
    ///
    /// The client may only read, or the session is over.
    pub(super) fn push(&mut self, feed: &Feed, keyed: &Keyed) -> Poll<Result<(), Status>> {
        let (key, facts) = keyed::push_key(feed, &keyed.key, RERUN);
        Poll::Ready(match feed.push_with(&key, &keyed.message, facts) {
            Ok(Push::Later) => return Poll::Pending,
            Ok(Push::Accepted) => {
                self.push_count += 1;
                self.keyed.expect(&key, (self.push_count, keyed.key.clone()));
                Ok(())
            }
            Ok(Push::Refused(refused)) => Err(Status::unavailable(refused.to_string())),
            Err(close) => Err(dispatcher::status_of(&close)),
        })
    }

    /// Passes a message without a key to the handler. Pending while the handler's mailbox is full.
    ///
    /// # Errors
    ///
    /// The client may only read.
    pub(super) fn post_unkeyed(
        &mut self,
        feed: &Feed,
        message: &Message,
        cx: &Context<'_>,
    ) -> Poll<Result<(), Status>> {
        let mailbox = feed.mailbox();
        std::task::ready!(mailbox.poll_room(cx));
        mailbox.check_write().map_err(|close| dispatcher::status_of(&close))?;
        self.unkeyed_results.extend(mailbox.post_and_listen(Call::Message(message.clone())));
        Poll::Ready(Ok(()))
    }

    /// Saves the outcomes that this node already knows. Call it before the feed is polled.
    pub(super) fn load_known(&mut self, feed: &Feed) {
        self.known = self.keyed.known_outcomes(feed);
    }

    /// Records which pushes a batch reports as stored.
    pub(super) fn handle_stored(&mut self, batch: &mut Batch) {
        for stored in batch.acknowledged.drain(..) {
            self.keyed.set_stored(&stored.key);
        }
    }

    /// Records `entry` if it is the handler's answer to a keyed message. Returns whether it is.
    pub(super) fn take_answer(&mut self, entry: &Entry) -> bool {
        self.keyed.take_answer(entry)
    }

    /// Applies the outcomes that [`load_known`](Self::load_known) has saved. Call it once the feed has no more
    /// messages.
    pub(super) fn apply_known(&mut self) {
        self.keyed.apply_known(std::mem::take(&mut self.known));
    }

    /// Returns the next reply for the client of `session`, which has subscribed to `topic`: the outcome of a message
    /// with an idempotency key, or else the handler's refusal of a message without one (those in `unkeyed_results`).
    pub(super) fn poll_next(
        &mut self,
        topic: &str,
        session: SessionId,
        cx: &mut Context<'_>,
    ) -> Poll<AtmosphereMessage> {
        let is_held = |_| false; // The feed gives this client only answers that are safe.
        if let Some(((_, key), outcome)) = self.keyed.take_due(is_held) {
            return Poll::Ready(AtmosphereMessage::outcome(topic, session, key, outcome));
        }
        while let Some(first) = self.unkeyed_results.front_mut()
            && let Poll::Ready(result) = Pin::new(first).poll(cx)
        {
            self.unkeyed_results.pop_front();
            // Any other error ends the session, and the client receives that close.
            if let Ok(Err(CallError::Failed(failed))) = result {
                let status = dispatcher::status_of(&failed.answer);
                return Poll::Ready(AtmosphereMessage::error(topic, &status).of(session));
            }
        }
        self.poll_timer(cx);
        Poll::Pending
    }

    /// Returns whether the client waits for the outcome of a keyed message.
    pub(super) fn is_awaited(&self) -> bool {
        !self.keyed.is_empty()
    }

    /// Wakes the task every `CHECK_EVERY` while an outcome is awaited.
    fn poll_timer(&mut self, cx: &mut Context<'_>) {
        if !self.is_awaited() {
            self.timer = None;
            return;
        }
        let timer =
            self.timer.get_or_insert_with(|| ResettableTimer::new(clock::now() + CHECK_EVERY));
        while let Poll::Ready(now) = timer.poll(cx) {
            timer.set(now + CHECK_EVERY);
        }
    }
}

/// Pushes the keyed message of a `Send` call, on whichever node its session is, and waits for the outcome.
///
/// # Errors
///
/// There is no outcome: the session has no subscription now, or has ended.
///
/// # Cancel safety
///
/// If the future is dropped, the push may be handled all the same.
pub(super) async fn send(
    hub: &Hub,
    permit: &AccessPermit,
    session: SessionId,
    keyed: &Keyed,
) -> Result<PushOutcome, Status> {
    let (key, facts) = keyed::push_key_of(hub, session, &keyed.key, RERUN);
    let no_confirmation = None;
    let mut post = Post::new(session, no_confirmation, vec![(key.clone(), keyed.message.clone())]);
    post.has_unique_keys = facts.has_unique_key;
    store(hub, permit, &post).await?;
    let mut outcome = Ok(PushOutcome::Pending);
    hub.until(|| {
        outcome = hub.read(|core| outcome_of(core, session, &key, clock::now()));
        !matches!(outcome, Ok(PushOutcome::Pending))
    })
    .await;
    let outcome = outcome.or_else(|ended| hub.last_outcome(session, &key).ok_or(ended))?;
    let demand = hub.with(|core, now| core.demand_answers(session, now));
    hub.until_met(demand).await.map_err(|NotSafe| {
        Status::unavailable("this node has stopped; send again with the same key")
    })?;
    Ok(outcome)
}

/// Returns the current outcome of a push, or the error for a session that has ended.
fn outcome_of(
    core: &Core,
    session: SessionId,
    key: &PushKey,
    now: Instant,
) -> Result<PushOutcome, Status> {
    let replica = core.replica();
    match replica.session(session) {
        // An incomplete snapshot may have a push's key without its answer.
        Some(_) if core.is_restoring() => Ok(PushOutcome::Pending),
        Some(_) => Ok(replica.outcome(session, key, now)),
        None => Err(ended(replica.closed(session).map(|closed| closed.reason))),
    }
}

/// Posts a push until the cluster has stored it.
///
/// A post that times out is repeated with twice the timeout, within `STORED_WITHIN`. One that is not accepted is
/// repeated within `ACCEPTED_WITHIN`, or for as long as the session's queue is full. Then this fails as unavailable.
async fn store(hub: &Hub, permit: &AccessPermit, post: &Post) -> Result<(), Status> {
    let mut began = clock::now();
    let mut attempt_timeout = REPEAT_AFTER;
    loop {
        match timeout(attempt_timeout, hub.post(permit, post.clone())).await {
            Ok(Posted::Stored(stored)) if !stored.is_empty() => return Ok(()),
            // The handler is behind, which only slows the client down.
            Ok(_) if is_full(hub, post.session) && !hub.tasks().is_cancelled() => {
                tokio::time::sleep(REPOST_AFTER).await;
                began = clock::now();
            }
            Ok(_) if clock::now() < began + ACCEPTED_WITHIN => {
                tokio::time::sleep(REPOST_AFTER).await
            }
            Err(_) if clock::now() < began + STORED_WITHIN => attempt_timeout *= 2,
            _ => {
                let why = "the session takes no message now; keep it subscribed, and send again with the same key";
                return Err(Status::unavailable(why));
            }
        }
    }
}

/// Returns the status of a `Send` whose session has ended before the outcome was known.
fn ended(reason: Option<CloseReason>) -> Status {
    let why = "the session has ended; the handler may have had the message";
    match reason {
        Some(CloseReason::Application | CloseReason::Client) => Status::failed_precondition(why),
        _ => Status::not_found(why),
    }
}
