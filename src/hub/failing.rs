//! Replaces a core that has panicked, and stops a node that cannot continue.
//!
//! A panic in the middle of a change may leave any part of the core wrong. So that core is never
//! used again. An empty core takes its place. It is about to leave the cluster and knows no peer,
//! so it accepts nothing and sends nothing. To the cluster it looks as if the process had been
//! killed at that moment. Callers of the node still get an answer.

use std::{
    mem,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    task::Waker,
    thread,
};

use parking_lot::MutexGuard;

use super::{Hub, LockedState, Samples};
use crate::{
    base::{clock, message_of},
    proto::{Close, CloseCode, Core},
};

/// Returns the close that clients of a failed node receive.
pub(super) fn close() -> Close {
    Close::new(CloseCode::GoingAway, "this node has failed: connect to another node")
}

impl Hub {
    /// Runs `act` under the lock.
    ///
    /// # Panics
    ///
    /// Panics if `act` does. The node then fails.
    pub(super) fn locked<T>(&self, act: impl FnOnce(&mut LockedState) -> T) -> T {
        self.try_locked(act).unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Does the same as [`locked`](Self::locked), but returns a panic of `act` instead of passing it on.
    pub(super) fn try_locked<T>(
        &self,
        act: impl FnOnce(&mut LockedState) -> T,
    ) -> thread::Result<T> {
        let mut act = Some(act);
        let mut value = None;
        self.run_under_lock(self.state.lock(), &mut |state| {
            if let Some(act) = act.take() {
                value = Some(act(state));
            }
        })?;
        Ok(value.expect("`act` has returned"))
    }

    /// Runs `act` under the lock that the caller has taken, and releases it. Every use of the lock goes through here.
    ///
    /// Records how long the lock was held. If `act` panics, replaces the core with an empty one, fails the node, wakes
    /// all that waited for the old core, and returns the panic as the error.
    ///
    /// Calls `act` once. It is `dyn` so that this body is not compiled again for each of hundreds of callers.
    #[inline(never)] // So that a profile shows what runs under the lock.
    pub(super) fn run_under_lock(
        &self,
        mut state: MutexGuard<'_, LockedState>,
        act: &mut dyn FnMut(&mut LockedState),
    ) -> thread::Result<()> {
        let began = clock::now();
        state.now = began;
        let done = catch_unwind(AssertUnwindSafe(|| act(&mut state)));
        self.load.add_hold(clock::now().saturating_duration_since(began));
        let replaced = done.as_ref().err().map(|panic| (panic, state.replace_core()));
        let has_new_condition = self.condition.update(&state.core);
        drop(state);
        if has_new_condition {
            self.condition.notify();
        }
        if let Some((panic, (wakers, waiting))) = replaced {
            self.tasks.fail("core", message_of(&**panic));
            drop(waiting);
            for waker in wakers {
                waker.wake();
            }
        }
        done
    }

    /// Stops a node that cannot continue: it accepts nothing more, and its clients are sent to other nodes.
    pub(crate) fn give_up(&self) {
        let wakers = self.try_locked(|state| {
            state.core.begin_leaving();
            state.end_attachments(&close())
        });
        for waker in wakers.into_iter().flatten() {
            waker.wake();
        }
    }
}

impl LockedState {
    /// Replaces a core that has panicked with an empty one, and ends every attachment.
    ///
    /// Returns the tasks to wake, and the channels of the callers that wait for the outcome of a message or a post.
    /// Dropping those channels tells the callers that no outcome will come.
    fn replace_core(&mut self) -> (Vec<Waker>, impl Sized + use<>) {
        let mut core = Core::new(self.core.id(), *self.core.limits());
        core.begin_leaving();
        self.core = core;
        self.samples = Samples::default();
        self.sweep_at = None;
        let waiting = (mem::take(&mut self.verdict_waiters), mem::take(&mut self.post_waiters));
        let wakers = self.end_attachments(&close());
        self.live_topics = Default::default();
        self.slots.values_mut().for_each(|slot| slot.loan = None);
        (wakers, waiting)
    }
}

/// A guard that cleans up under the lock when a caller stops waiting.
pub(super) struct OnDrop<'a, F: FnMut(&mut LockedState)>(pub(super) &'a Hub, pub(super) F);

impl<F: FnMut(&mut LockedState)> Drop for OnDrop<'_, F> {
    fn drop(&mut self) {
        // A panic here has already failed the node, so it need not propagate.
        let _ = self.0.try_locked(&mut self.1);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::timeout;

    use super::*;
    use crate::{
        base::Tasks,
        hub::connection::{Connection, Evidence, Transport},
        id::{NodeId, SessionId, TopicName},
        proto::{CoreLimits, Detachment, Recipients, Refused},
    };

    /// Goal: after a panic under the lock no caller waits forever or panics as well, and nothing
    /// more is accepted.
    #[tokio::test]
    async fn a_core_that_panicked_accepts_nothing_more_and_answers_every_caller() {
        let hub = Hub::new(NodeId::from_bits(1), CoreLimits::default(), Tasks::default());
        hub.with(|core, now| core.handle_live(NodeId::from_bits(2), now));
        let topic = TopicName::parse("/a").unwrap();
        let publish = || {
            let to = Recipients::Everyone;
            hub.with(|core, now| core.publish(&topic, to, "m".into(), now))
        };
        let attach = |id| {
            let connection = Connection::new(Transport::WebSocket, Evidence::Pong);
            hub.attach(
                None,
                SessionId::from_bits(id),
                &crate::hub::AccessPermit::unchecked("/a"),
                connection,
                None,
            )
            .key
        };
        let (client, id) = (attach(7), publish().unwrap());
        let panics = async {
            tokio::task::yield_now().await;
            let panicked = catch_unwind(AssertUnwindSafe(|| hub.with(|_, _| panic!("a bug"))));
            assert!(panicked.is_err());
        };
        let watch = timeout(Duration::from_secs(9), hub.watch(|core| core.watch_stored(id, 1)));
        let (verdict, ()) = tokio::join!(watch, panics);
        assert_eq!(verdict, Ok(None));
        let failure = hub.tasks().failure().expect("the node fails");
        assert_eq!((failure.task, &*failure.reason), ("core", "a bug"));
        assert_eq!(publish(), Err(Refused::Leaving));
        assert_eq!(hub.ended(client), Some(close()));
        let late = attach(8);
        assert_eq!(hub.ended(late), Some(close()));
        for key in [client, late, client] {
            hub.detach(key, Detachment::Lost);
        }
        assert_eq!(hub.attachment_count(), 0);
    }
}
