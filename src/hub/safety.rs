//! Lets tasks wait until what they have done is safe, so that they may report it as done.
//!
//! A handler does not wait for each of its writes, and neither does a batch. They wait once, at their end.

use std::cell::Cell;

use super::{CurrentCall, DryRun, Hub};
use crate::{
    base::clock,
    id::NodeId,
    proto::{Demand, Reach, Safety, Verdict},
};

tokio::task_local! {
    /// The node of the batch that this task runs, and which peers must have its writes.
    static BATCH: (NodeId, Cell<Reach>);
}

/// Operations were made, but are not known to be safe. They may take effect, or be lost.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct NotSafe;

impl Hub {
    /// Waits until this node's operations so far are safe, unless the current batch or call will wait for them.
    ///
    /// # Errors
    ///
    /// [`NotSafe`]: the node has stopped or ended.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn secure(&self, reach: Reach) -> Result<(), NotSafe> {
        let join_batch = |(node, of_batch): &(NodeId, Cell<Reach>)| {
            if *node == self.id {
                of_batch.set(reach.max(of_batch.get()));
            }
            *node == self.id
        };
        if CurrentCall::try_note_write(reach)
            || BATCH.try_with(join_batch) == Ok(true)
            || DryRun::is_running()
        {
            return Ok(());
        }
        self.until_safe(reach).await
    }

    /// Runs `writes`, which do not wait, and then waits once until they are safe.
    pub(crate) async fn run_batch<T>(
        &self,
        writes: impl Future<Output = T>,
    ) -> (T, Result<(), NotSafe>) {
        let batch = async { (writes.await, BATCH.with(|(_, reach)| reach.get())) };
        let (value, reach) = BATCH.scope((self.id, Cell::new(Reach::Copies)), batch).await;
        (value, self.secure(reach).await)
    }

    /// Does the same as [`secure`](Self::secure), but always waits itself.
    pub(crate) async fn until_safe(&self, reach: Reach) -> Result<(), NotSafe> {
        match self.unmet_demand(reach) {
            Some(demand) => Box::pin(self.until_met(demand)).await, // Boxed, because each handler has this future.
            None => Ok(()),
        }
    }

    /// Does the same as [`until_safe`](Self::until_safe) for the operations of an earlier moment.
    pub(crate) async fn until_met(&self, demand: Demand) -> Result<(), NotSafe> {
        match self.watch(|core| core.watch_safe(demand, clock::now())).await {
            Some(Verdict::Safety(Safety::Safe)) => Ok(()),
            _ => Err(NotSafe),
        }
    }

    /// Returns the demand that this node's operations so far be safe, unless they are.
    pub(crate) fn unmet_demand(&self, reach: Reach) -> Option<Demand> {
        self.read(|core| {
            Some(core.demand(reach)).filter(|&demand| core.safety_of(demand) != Safety::Safe)
        })
    }

    /// Wakes a connection once `demand` is met, and keeps it from ending until then.
    #[cfg(feature = "socketio")]
    pub(crate) fn hold_until_met(&self, key: crate::proto::AttachmentKey, demand: Demand) {
        self.change(|state, _| state.hold_end(key, demand));
    }
}
