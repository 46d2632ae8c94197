//! [`Draft`]: the tables as they will be if all runs of this node commit. Each new run begins on it.

use std::{
    mem::take,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering::SeqCst},
    },
};

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::proto::tables::{MAX_RUN_BYTES, Rows, Run};

/// A draft, and who waits for it.
#[derive(Default)]
pub(super) struct SharedDraft {
    draft: Mutex<Draft>,
    released: Notify,
    pub(super) has_runs: Notify,
}

impl SharedDraft {
    /// Lets `act` work on the draft, once no run has reserved it.
    pub(super) async fn with<T>(&self, act: impl FnOnce(&mut Draft) -> T) -> T {
        loop {
            let released = self.released.notified();
            if let Some(mut draft) = Some(self.draft.lock()).filter(|draft| !draft.is_reserved) {
                return act(&mut draft);
            }
            released.await;
        }
    }

    /// Ends a reservation, right after `act`.
    pub(super) fn release<T>(&self, act: impl FnOnce(&mut Draft) -> T) -> T {
        let mut draft = self.draft.lock();
        draft.is_reserved = false;
        let value = act(&mut draft);
        drop(draft);
        self.released.notify_waiters();
        value
    }
}

#[derive(Default)]
pub(super) struct Draft {
    rows: Rows,
    /// Rises with each change of `rows`.
    revision: u64,
    /// The runs that have not been sent, in their order.
    waiting: Vec<(Run, Caller)>,
    /// True while `rows` has the changes of a batch that is under way.
    has_batch: bool,
    /// True while a run that has failed before is running, so that nothing can make it fail again.
    pub(super) is_reserved: bool,
}

impl Draft {
    /// Returns the rows for a new run, and their revision. `committed` returns the node's copy.
    pub(super) fn begin(&mut self, committed: impl FnOnce() -> Rows) -> (Rows, u64) {
        if self.waiting.is_empty() && !self.has_batch {
            self.rows = committed();
            self.revision += 1;
        }
        (self.rows.clone(), self.revision)
    }

    /// Adds a run that has begun at `revision`, and whose own result is `rows`. Returns false if it has failed since.
    pub(super) fn try_add(&mut self, run: Run, rows: Rows, revision: u64, caller: Caller) -> bool {
        if revision == self.revision {
            self.rows = rows;
        } else if !run.try_apply(&mut self.rows) {
            return false;
        }
        self.revision += 1;
        self.waiting.push((run, caller));
        true
    }

    /// Puts the waiting runs on top of the node's copy, after the last batch has ended. Returns the callers of those
    /// that fail there.
    pub(super) fn rebase(&mut self, committed: Rows) -> Vec<Caller> {
        self.rows = committed;
        self.revision += 1;
        self.has_batch = false;
        let mut failed = Vec::new();
        for (run, caller) in take(&mut self.waiting) {
            if !caller.is_gone() && run.try_apply(&mut self.rows) {
                self.waiting.push((run, caller));
            } else {
                failed.push(caller);
            }
        }
        failed.retain(|caller| !caller.is_gone());
        failed
    }

    /// Takes the runs of the next batch, whose callers can no longer withdraw them.
    pub(super) fn take_batch(&mut self) -> (Vec<Run>, Vec<Caller>) {
        let mut bytes = 0;
        let fitting = self.waiting.iter().take_while(|(run, _)| {
            let has_room = bytes < MAX_RUN_BYTES;
            bytes += run.bytes();
            has_room
        });
        let count = fitting.count();
        self.has_batch = count > 0;
        self.waiting.drain(..count).filter(|(_, caller)| caller.stage.try_send()).unzip()
    }

    /// Takes back a batch that the leader has not logged.
    pub(super) fn put_back(&mut self, runs: Vec<Run>, callers: Vec<Caller>) {
        for caller in &callers {
            caller.stage.handle_unlogged();
        }
        self.waiting.splice(..0, runs.into_iter().zip(callers));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

/// The proposer's end of a run.
pub(super) struct Caller {
    pub(super) stage: Stage,
    pub(super) verdict: oneshot::Sender<Verdict>,
}

impl Caller {
    pub(super) fn is_gone(&self) -> bool {
        self.verdict.is_closed()
    }
}

/// What became of a run.
pub(super) enum Verdict {
    /// Its effects have this mark at most.
    Committed(u64),
    /// It has failed, and the node has a turn for the next run.
    RunAgain(Ticket),
}

/// The proposer waits until this is dropped, so that the next run is in the batch of its turn.
pub(super) type Ticket = mpsc::Sender<()>;

/// Whether a run may be in the log. Its caller and the proposer share it.
#[derive(Clone, Default)]
pub(super) struct Stage(Arc<AtomicU8>);

impl Stage {
    const HERE: u8 = 0;
    const SENT: u8 = 1;
    const WITHDRAWN: u8 = 2;

    /// Makes sure that the run never commits. Returns false if it is too late for that.
    pub(super) fn try_withdraw(&self) -> bool {
        self.0.swap(Self::WITHDRAWN, SeqCst) != Self::SENT
    }

    /// Notes that a run which was sent has not committed, and never will.
    pub(super) fn handle_unlogged(&self) {
        let _ = self.0.compare_exchange(Self::SENT, Self::HERE, SeqCst, SeqCst); // Its caller may be gone.
    }

    fn try_send(&self) -> bool {
        self.0.compare_exchange(Self::HERE, Self::SENT, SeqCst, SeqCst).is_ok()
    }
}
