//! The task that runs all timers: the core's timeouts, the reviews of grants, and the expiry of credentials.

use std::{task::Waker, time::Instant};

use super::{EXPIRED, Hub, Incident, LockedState};
use crate::proto::{AttachmentKey, Close, CloseCode, Core, Detachment, DropCause, Missing};

/// How many slices of long work the sweeper does before it lets other tasks run.
const SLICES_AT_ONCE: usize = 32;

impl Hub {
    /// Schedules an attachment to expire at `end`, in place of any earlier time. Its session continues when the client
    /// reconnects.
    pub(crate) fn expire_at(&self, key: AttachmentKey, end: Instant) {
        self.change(|state, _| {
            if let Some(slot) = state.slots.get_mut(&key) {
                if let Some(before) = slot.expires_at.replace(end) {
                    state.expiries.remove(&(before, key));
                }
                state.expiries.insert((end, key));
            }
        });
    }

    /// Runs the core's timeouts and expires attachments, until the node ends.
    ///
    /// Sleeps until the next timeout, or until a change brings that forward. Timeouts are handled in slices, and the
    /// lock is released after each.
    pub(crate) async fn sweep(&self) {
        loop {
            let due = self.locked(|state| {
                state.sweep_at = state.next_timeout();
                state.sweep_at
            });
            let sleep = async {
                match due {
                    Some(due) => tokio::time::sleep_until(due.into()).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                () = self.tasks.cancelled() => return,
                () = self.sweeper_wakeup.notified() => {}
                () = sleep => {
                    self.refresh_wall_clock();
                    for _ in 0..SLICES_AT_ONCE {
                        let slice = self.with(sweep_slice);
                        if !slice.is_more_due {
                            break;
                        }
                    }
                    for waker in self.change(LockedState::end_expired) { waker.wake(); }
                    self.review_due_grants();
                    self.warn_of_overdue_pushes();
                    self.warn_of_overflow();
                }
            }
        }
    }

    /// Warns if a full topic has dropped messages.
    fn warn_of_overflow(&self) {
        let Some((topic, cause)) = self.locked(|state| state.core.take_overflow()) else { return };
        let limit = if cause == DropCause::TopicBytes {
            "`Limits::topic_bytes`"
        } else {
            "`Limits::topic_messages`"
        };
        // The name of a private topic has the id of its session, which is a secret.
        let name = if topic.is_private() { "a session's own topic" } else { topic.as_str() };
        self.warnings().note(Incident::TopicOverflow, name, limit);
    }

    /// Warns if pushes have waited too long for another node.
    fn warn_of_overdue_pushes(&self) {
        let (node, why) = match self.locked(|state| state.core.take_overdue_wait()) {
            Some(Missing::Answer(node)) => (node, "it has not answered"),
            Some(Missing::Operation(id)) => (id.origin, "its operations have not arrived"),
            None => return,
        };
        self.warnings().note(Incident::PushWait, format_args!("node {}", node.short()), why);
    }
}

/// The result of [`sweep_slice`].
struct SweptSlice<D> {
    /// True if further timeouts are due already.
    is_more_due: bool,
    /// The discarded messages, which are freed outside the lock.
    _discarded: D,
}

/// Handles a limited number of the core's due timeouts, and reports whether more are due. The result holds the
/// discarded messages, so that the caller frees them outside the lock.
fn sweep_slice(core: &mut Core, now: Instant) -> SweptSlice<impl Sized + use<>> {
    *core.outputs().discarded = Some(Vec::with_capacity(1_024));
    core.handle_timeout(now);
    SweptSlice {
        is_more_due: core.poll_timeout().is_some_and(|due| due <= now),
        _discarded: core.outputs().discarded.take(),
    }
}

impl LockedState {
    /// Returns when the sweeper has something to do.
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        let expiry = self.expiries.first().map(|(end, _)| *end);
        self.core.poll_timeout().into_iter().chain(expiry).chain(self.reviews.next()).min()
    }

    /// Ends the attachments whose credentials have expired. Returns the tasks to wake.
    fn end_expired(&mut self, now: Instant) -> Vec<Waker> {
        let mut wakers = Vec::new();
        let keep_for = self.core.limits().session_kept;
        while let Some(&(end, key)) = self.expiries.first()
            && end <= now
        {
            self.expiries.pop_first();
            self.take_back(key);
            self.core.detach(key, Detachment::Resumed, keep_for, now);
            if let Some(slot) = self.slots.get_mut(&key) {
                slot.ended.get_or_insert_with(|| Close::new(CloseCode::GoingAway, EXPIRED));
                wakers.extend(slot.interrupt());
            }
        }
        wakers
    }
}
