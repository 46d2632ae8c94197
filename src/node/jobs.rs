//! Jobs of the application that one node of the cluster does at a time.

use std::{future::poll_fn, task::Poll};

use super::Node;
use crate::{base::OnDrop, hub::Hub, proto::LeaseState};

impl Node {
    /// Runs a job on one node of the cluster. Call this on all nodes, with the same name.
    ///
    /// The chosen node calls `job` with an [epoch](crate::Subscription::epoch), and runs the future. If that node dies,
    /// another one begins about two seconds later. If it was replaced, it drops the future and waits for its next turn.
    /// A node that stood still does not run the future until it knows. During a partition, each side runs the job.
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

async fn run<F: Future>(hub: &Hub, name: &str, mut job: impl FnMut(u64) -> F) -> Option<F::Output> {
    let key = hub.with(|core, now| core.begin_job(name, now));
    let _ends = OnDrop::new(|| hub.unsubscribe(key));
    let mut running = None;
    poll_fn(move |cx| {
        let Some((_, lease)) = hub.read_subscription(key, cx) else { return Poll::Ready(None) };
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
