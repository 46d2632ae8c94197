//! [`Members`]: lets applications and handlers watch the cluster's membership.

use std::{
    future::poll_fn,
    panic::{RefUnwindSafe, UnwindSafe},
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures_core::Stream;
use tokio::sync::watch;
use tokio_util::sync::ReusableBoxFuture;

use crate::proto::Roster;

/// The nodes of the cluster, now and after each change.
///
/// This type is also a [`Stream`] of the changes, which ends once the node has been shut down.
#[derive(Debug)]
pub struct Members {
    roster: watch::Receiver<Roster>,
    /// The list from which the next change must differ.
    last: Roster,
    /// Waits for the next change, with its own receiver. The future is kept between polls, because dropping
    /// it would unregister the waker.
    change: Option<ReusableBoxFuture<'static, Option<watch::Receiver<Roster>>>>,
}

// A panic cannot leave a partial update: the future is replaced as a whole.
impl UnwindSafe for Members {}
impl RefUnwindSafe for Members {}

impl Members {
    pub(crate) fn new(mut roster: watch::Receiver<Roster>) -> Self {
        let last = roster.borrow_and_update().announced();
        Self { roster, last, change: None }
    }

    /// Returns a new handle that reports only the changes from now on.
    pub(crate) fn renewed(&self) -> Self {
        Self::new(self.roster.clone())
    }

    /// Returns the live nodes, including this one.
    pub fn current(&self) -> Roster {
        self.roster.borrow().announced()
    }

    /// Returns the live nodes, also those whose announcement has yet to arrive.
    pub(crate) fn with_unannounced(&self) -> Roster {
        self.roster.borrow().clone()
    }

    /// Waits until the nodes differ from those that this method returned last, or from those at the time of
    /// [`Node::members`](crate::Node::members). Returns the new ones, or `None` once the node has been shut
    /// down.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future misses no change.
    pub async fn changed(&mut self) -> Option<Roster> {
        poll_fn(|cx| Pin::new(&mut *self).poll_next(cx)).await
    }
}

impl Clone for Members {
    fn clone(&self) -> Self {
        Self { roster: self.roster.clone(), last: self.last.clone(), change: None }
    }
}

impl Stream for Members {
    type Item = Roster;

    /// Yields the list of the cluster's nodes each time that it changes.
    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Roster>> {
        let Self { roster, last, change } = self.get_mut();
        loop {
            let waiting = change
                .get_or_insert_with(|| ReusableBoxFuture::new(wait_for_change(roster.clone())));
            let changed = ready!(waiting.poll(cx));
            *change = None;
            let Some(changed) = changed else { return Poll::Ready(None) };
            *roster = changed;
            let current = roster.borrow_and_update().announced();
            if current != *last {
                last.clone_from(&current);
                return Poll::Ready(Some(current));
            }
        }
    }
}

/// Returns the receiver once there is a change, or `None` once there can be no more.
async fn wait_for_change(mut roster: watch::Receiver<Roster>) -> Option<watch::Receiver<Roster>> {
    roster.changed().await.ok()?;
    Some(roster)
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt, StreamExt};

    use super::*;
    use crate::{id::NodeId, proto::Member};

    fn roster(node: u64) -> Roster {
        let addr = ([127, 0, 0, 1], 5701).into();
        Roster::new(Member::new(NodeId::from_bits(node), addr, Some(Default::default())), [])
    }

    #[tokio::test]
    async fn each_membership_change_is_returned_once_by_changed_or_the_stream() {
        let sender = watch::Sender::new(roster(1));
        let mut members = Members::new(sender.subscribe());
        assert_eq!(members.changed().now_or_never(), None, "nothing has changed");
        let (next, ()) = tokio::join!(members.next(), async {
            tokio::task::yield_now().await;
            sender.send_replace(roster(2));
        });
        assert_eq!(next, Some(roster(2)), "the waiting reader is woken");
        assert_eq!(members.changed().now_or_never(), None, "the change was returned");
        sender.send_replace(roster(3));
        assert_eq!(members.clone().next().await, Some(roster(3)));
        assert_eq!(members.changed().await, Some(roster(3)));
        drop(sender);
        assert_eq!(members.next().await, None);
        assert_eq!(members.changed().await, None);
        assert_eq!(members.current(), roster(3));
    }
}
