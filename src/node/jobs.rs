//! Jobs of the application that one node of the cluster does at a time.
//!
//! The right to run a job is its lease. The lease's epoch rises each time another node takes the job over.

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll},
};

use super::Node;
use crate::{
    hub::Hub,
    proto::{LeaseState, SubscriptionKey},
};

impl Node {
    /// Runs a job on one node of the cluster. Call this on all nodes, with the same name.
    ///
    /// The chosen node calls `job` with an [epoch](crate::Subscription::epoch), and runs the future. If that node dies,
    /// another one begins about two seconds later. If it was replaced, it drops the future and waits for its next turn.
    /// A node that stood still does not run the future until it knows, unless its monotonic clock stood still too.
    /// A [minority](crate::Builder::allow_split_brain) drops the job within seconds. In a partition of two nodes, each runs it.
    ///
    /// Returns the job's output, and lets another node begin. Returns `None` once the node has been shut down.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the job, and lets another node begin.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn publish_next_row(epoch: u64) {}
    /// # async fn example(node: exosphere::Node) {
    /// let outbox = |epoch| async move {
    ///     loop {
    ///         publish_next_row(epoch).await;
    ///     }
    /// };
    /// node.run_exclusive("outbox", outbox).await;
    /// # }
    /// ```
    #[doc(alias = "leader", alias = "singleton", alias = "lock")]
    pub async fn run_exclusive<F: Future>(
        &self,
        name: &str,
        job: impl FnMut(u64) -> F,
    ) -> Option<F::Output> {
        let hub = &self.inner.hub;
        hub.tasks().until_cancelled(run(hub, name, job)).await.flatten()
    }
}

/// Polls the job while this node holds its lease, and restarts the job when the epoch changes. Drops the job when the
/// lease is lost, and only suspends it while the lease is in doubt. Returns the job's output, or `None` if this node no
/// longer competes for the lease.
pub(super) async fn run<F: Future>(
    hub: &Arc<Hub>,
    name: &str,
    mut job: impl FnMut(u64) -> F,
) -> Option<F::Output> {
    let candidate = Job::begin(hub, name);
    let mut running = None;
    poll_fn(move |cx| {
        let Some(lease) = candidate.lease(cx) else { return Poll::Ready(None) };
        match lease {
            LeaseState::Holding { epoch } => {
                running.take_if(|(begun_in, _)| *begun_in != epoch);
                let (_, future) = running.get_or_insert_with(|| (epoch, Box::pin(job(epoch))));
                return future.as_mut().poll(cx).map(Some);
            }
            LeaseState::Waiting => running = None,
            LeaseState::InDoubt => {}
        }
        Poll::Pending
    })
    .await
}

/// This node's offer to do a job. Dropping it lets another node begin.
pub(super) struct Job {
    hub: Arc<Hub>,
    key: SubscriptionKey,
}

impl Job {
    pub(super) fn begin(hub: &Arc<Hub>, name: &str) -> Self {
        Self { hub: Arc::clone(hub), key: hub.with(|core, now| core.begin_job(name, now)) }
    }

    /// Returns the state of this node's lease on the job, and wakes `cx` once it changes. `None` if the node has
    /// failed.
    pub(super) fn lease(&self, cx: &Context<'_>) -> Option<LeaseState> {
        self.hub.read_subscription(self.key, cx).map(|(_, lease)| lease)
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.hub.unsubscribe(self.key);
    }
}
