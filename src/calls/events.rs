//! The events of a session that its client has not sent: it is ready, has gone, is back, or has changed its channels.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use super::{
    channel::{Channel, Panicked},
    connection::Connection,
};
use crate::{
    base::clock,
    hub::{Call, RefusalCause},
    id::SessionId,
    proto::{CallError, CloseCode, Core, FailedCall, FailureKind},
};

/// How long to wait for another node's call of `ready`, before this node calls it too.
const READY_ELSEWHERE_TIMEOUT: Duration = Duration::from_secs(3);

impl Connection {
    /// Passes an event to the handler. Skips `Detached` and `Resumed` if they are out of date. Before `Disconnect`, each
    /// of the session's channels gets `Unsubscribed`.
    pub(super) async fn handle_event(&self, event: Call) -> Result<(), CallError> {
        let hub = self.hub();
        let began = clock::now();
        let result = match event {
            Call::Ready => self.ready().await,
            // The client may have reconnected or left since this was queued. Report its current state.
            Call::Detached(_) => match hub.why_detached(self.id()) {
                Some(why) => {
                    // Pushes may still arrive from the session's last node, and their guards need the request.
                    if hub.read(|core| core.is_taking_over(self.id())) {
                        self.retain_http_request();
                    }
                    self.own.call(Call::Detached(why)).await
                }
                None => Ok(()),
            },
            Call::Resumed if hub.why_detached(self.id()).is_some() => Ok(()),
            Call::Subscribed(_) | Call::Unsubscribed(_) => {
                Box::pin(self.notify_channel(event)).await
            }
            Call::Disconnect(_) if hub.gate().covers_any() => {
                for topic in hub.read(|core| core.replica().channels_of(self.id())) {
                    let _ = Box::pin(self.notify_channel(Call::Unsubscribed(topic))).await; // The session is over.
                }
                self.own.call(event).await
            }
            _ => self.own.call(event).await,
        };
        self.record_end(began, result)
    }

    /// Calls a channel's handler with `Subscribed` or `Unsubscribed`. A panic during `Subscribed` ends the channel.
    async fn notify_channel(&self, event: Call) -> Result<(), CallError> {
        let (Call::Subscribed(topic) | Call::Unsubscribed(topic)) = &event else { return Ok(()) };
        let principal = self.session().latest_principal();
        let channel = Channel::new(self.directory(), self.id(), topic, principal.as_ref());
        let Some(channel) = channel else { return Ok(()) };
        let is_subscribing = matches!(event, Call::Subscribed(_));
        channel.call_apart(event).await.unwrap_or_else(|Panicked(error)| {
            if is_subscribing {
                self.end_channel(channel.topic().clone(), error.answer().to_refusal());
            }
            Ok(())
        })
    }

    /// Calls [`ready`](Self::ready) before a message, unless it is known to be done.
    pub(super) async fn ensure_ready_called(&self) -> Result<(), CallError> {
        if self.is_ready_done.load(Relaxed) { Ok(()) } else { Box::pin(self.ready()).await }
    }

    /// Calls the handler's `ready` for the session, unless a node has done so. If another node may be calling it now,
    /// first waits a while for that node. Fails if `ready` refuses the client, or if the session ended before it was
    /// ready.
    async fn ready(&self) -> Result<(), CallError> {
        let id = self.id();
        let hub = self.hub();
        let mut refusal = self.ready_refusal.lock().await;
        if let Some(close) = refusal.clone() {
            return Err((*close).into());
        }
        if hub.read(|core| may_be_ready_elsewhere(core, id)) {
            // Boxed, because this is rare, and the timer would enlarge every call's future.
            let ready_settled = hub.until_reported(|core| !may_be_ready_elsewhere(core, id));
            let _ = Box::pin(tokio::time::timeout(READY_ELSEWHERE_TIMEOUT, ready_settled)).await;
        }
        // `ready_flag` says whether a node has called `ready`. It is `None` if this node does not know the session.
        let (is_open, ready_flag) = hub.read(|core| {
            let replica = core.replica();
            (
                replica.session(id).is_some(),
                replica.session_or_closed(id).map(|record| record.ready),
            )
        });
        if ready_flag == Some(false) && !is_open {
            // `ready` may have refused the client on another node.
            return Err(FailedCall::new(
                CloseCode::Normal,
                "the session is over",
                "the session ended before it was ready",
            )
            .into());
        }
        if ready_flag == Some(false) {
            let ready = self.own.call(Call::Ready).await;
            if let Err(error) = ready {
                // Any error ends the session, because a session that has not joined its topics is useless.
                let is_at_limit = error.kind() == FailureKind::TopicLimit;
                let cause = if is_at_limit { RefusalCause::Topics } else { RefusalCause::Ready };
                let close = self.record_refusal_by_handler(cause, &error);
                *refusal = Some(Box::new(close.clone()));
                return Err(close.into());
            }
            let has_topics = hub.with(|core, now| {
                core.set_ready(id, now);
                let topics = core.replica().topics();
                let mut joined = core.replica().topics_of(id).iter();
                joined.any(|&topic| !topics.get(topic).name.is_private())
            });
            if !has_topics {
                self.own.route.log_no_topics();
            }
        }
        // If this node does not know the session yet, it may be replicated here later and still need `ready`.
        self.is_ready_done.store(ready_flag.is_some(), Relaxed);
        Ok(())
    }
}

/// Returns whether another node may have called `ready` for a session without this node knowing yet. A client can
/// arrive before that fact is replicated.
fn may_be_ready_elsewhere(core: &Core, id: SessionId) -> bool {
    core.replica().session(id).is_some_and(|session| {
        !session.ready && (core.is_linked(session.claim.node) || core.is_taking_over(id))
    })
}
