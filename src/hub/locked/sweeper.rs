//! Does what is due at a certain time: the core's timeouts, and the ends of connections whose clients must
//! connect again with a new credential.

use std::{task::Waker, time::Instant};

use super::{Hub, State};
use crate::proto::{AttachmentKey, Close, CloseCode, Detachment};

/// The reason that a client receives when its credential has expired.
pub(crate) const EXPIRED: &str = "the credential has expired; connect again with a new one";

impl Hub {
    /// Ends an attachment at `end`, if it lasts until then. Its session continues when the client is back.
    pub(crate) fn expire_at(&self, key: AttachmentKey, end: Instant) {
        self.change(|state, _| {
            if let Some(slot) = state.slots.get_mut(&key) {
                slot.expires = Some(end);
                state.expiries.insert((end, key));
            }
        });
    }

    /// Does what is due until the node ends.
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
                () = self.timeout.notified() => {}
                () = sleep => {
                    self.with(|core, now| core.handle_timeout(now));
                    self.change(State::end_expired).into_iter().for_each(Waker::wake);
                }
            }
        }
    }
}

impl State {
    /// Returns when the sweeper has something to do.
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        let expiry = self.expiries.first().map(|(end, _)| *end);
        self.core.poll_timeout().into_iter().chain(expiry).min()
    }

    /// Ends the attachments whose time has come. Returns the tasks to wake.
    fn end_expired(&mut self, now: Instant) -> Vec<Waker> {
        let mut wakers = Vec::new();
        let kept = self.core.limits().session_kept;
        while let Some(&(end, key)) = self.expiries.first()
            && end <= now
        {
            self.expiries.pop_first();
            self.core.detach(key, Detachment::Resumed, kept, now);
            if let Some(slot) = self.slots.get_mut(&key) {
                slot.ended.get_or_insert_with(|| Close::new(CloseCode::GoingAway, EXPIRED));
                wakers.extend(slot.waker.take());
            }
        }
        wakers
    }
}
