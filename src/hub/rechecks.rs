//! Closes the connections of a user who is rechecked, and waits until peers have applied a change of access.
//!
//! If a handler rechecks its own caller, that session is detached like the others, and reads nothing more. But its
//! connection stays open for the answer: the client may be unable to come back, or to get an answer on a new one.

use std::{sync::Arc, task::Waker, time::Duration};

use tokio::time::{sleep, timeout};
use tracing::Span;

use super::{
    AttachmentSlot, CurrentCall, DryRun, Hub, Incident, LockedState, NotSafe, connection::Transport,
};
use crate::{
    id::{MessageId, Principal, PushKey, Seq},
    proto::{AttachmentKey, Batch, Close, Core, Level, Reach, Refused, StoredPush},
};

/// How long a removal, a sign-out or a recheck waits for peers.
const APPLIED_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a connection stays open for an answer. The handler may first wait for [`APPLIED_TIMEOUT`].
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

impl Hub {
    /// Makes the clients of a user connect again, on all nodes.
    pub(crate) fn recheck(self: &Arc<Self>, user: &Principal) -> Result<(), Refused> {
        if DryRun::is_running() {
            return Ok(());
        }
        let caller = CurrentCall::waiting_session();
        let answering = self.change(|state, now| {
            let key = caller.and_then(|caller| state.core.attachment_of(caller));
            state.core.recheck(user, now)?;
            let detached = key.filter(|&key| state.core.session_of(key).is_none());
            if let Some(slot) = detached.and_then(|key| state.slots.get_mut(&key)) {
                slot.awaits_last_answer = true;
            }
            Ok::<_, Refused>(detached)
        })?;
        if let Some(key) = answering {
            CurrentCall::close_afterwards(self, key);
            let hub = Arc::clone(self);
            self.tasks.spawn(Span::current(), async move {
                hub.tasks.until_cancelled(sleep(ANSWER_TIMEOUT)).await;
                hub.send_away(key, Close::sign_in_again());
            });
        }
        Ok(())
    }

    /// Waits until a change of access is in force on all nodes, and is safe.
    pub(crate) async fn secure_access(&self) -> Result<(), NotSafe> {
        self.until_peers_have_applied().await;
        self.secure(Reach::Copies).await
    }

    /// Waits until all live peers have applied this node's operations so far. Gives up with a warning after
    /// [`APPLIED_TIMEOUT`].
    async fn until_peers_have_applied(&self) {
        let next = self.read(|core| core.replica().applied().get(self.id));
        let Some(last) = next.get().checked_sub(1).filter(|_| !DryRun::is_running()) else {
            return;
        };
        let last = MessageId::new(self.id, Seq::new(last));
        // A peer confirms an operation only once it has applied it.
        let all_peers = usize::MAX;
        let applied = self.watch(|core| core.watch_stored(last, all_peers));
        if timeout(APPLIED_TIMEOUT, applied).await.is_err() {
            self.warnings().note(Incident::AccessWait, "a peer", "no confirmation within 2 s");
        }
    }

    /// Returns whether a recheck has ended a connection, or has left it open only for an answer.
    #[cfg(any(feature = "grpc", feature = "socketio"))]
    pub(crate) fn is_ending_for_recheck(&self, key: AttachmentKey) -> bool {
        self.locked(|state| {
            let Some(slot) = state.slots.get(&key) else { return false };
            slot.awaits_last_answer || slot.ended == Some(Close::sign_in_again())
        })
    }

    /// Closes a connection that has stayed open for an answer. If the call was stored as `push`, sends that answer
    /// first. Never panics, because it is called from `drop`.
    pub(super) fn close_after_answer(&self, key: AttachmentKey, push: Option<&PushKey>) {
        let waker = self.try_change(|state, _| {
            state.hold_end(key, state.core.demand(Reach::AllPeers));
            let slot = state.slots.get_mut(&key).filter(|slot| slot.ended.is_none())?;
            if let Some(push) = push {
                let answer = last_answer(&state.core, slot, push);
                slot.set_final_messages(answer);
            }
            slot.ended = Some(Close::sign_in_again());
            slot.interrupt()
        });
        if let Ok(Some(waker)) = waker {
            waker.wake();
        }
    }
}

impl LockedState {
    /// Closes a connection of a rechecked user, unless it must carry an answer. Returns the task to wake.
    pub(super) fn close_rechecked(&mut self, key: AttachmentKey) -> Option<Waker> {
        self.take_back(key);
        let slot = self.slots.get_mut(&key).filter(|slot| !slot.awaits_last_answer)?;
        slot.ended.get_or_insert_with(Close::sign_in_again);
        slot.interrupt()
    }
}

/// Returns a batch with only the answer to `push`.
fn last_answer(core: &Core, slot: &AttachmentSlot, push: &PushKey) -> Box<Batch> {
    use Transport::{Grpc, SocketIoPolling, SocketIoWebSocket};
    let mut batch = Box::<Batch>::default();
    batch.entries.extend(core.unconfirmed_notices(slot.session));
    batch.entries.retain(|entry| entry.cause().is_some_and(|cause| cause.key == *push));
    // These answer only a stored push, and a detached session reports none. The recheck has waited for the peers.
    if matches!(slot.connection.transport, Grpc | SocketIoPolling | SocketIoWebSocket) {
        batch.acknowledged.push(StoredPush { key: push.clone(), level: Level::Local, nodes: 1 });
    }
    batch
}
