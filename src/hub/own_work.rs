//! [`OwnWork`]: what the application does outside its handlers, and a drain lets end.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::time::sleep_until;
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

use crate::base::clock;

/// How long a task has after its stream or its question has ended, to save the text or to act on the answer.
const SEQUEL: Duration = Duration::from_secs(5);

/// The streams, questions and transactions of the application's tasks. The node does not know the tasks themselves.
#[derive(Debug, Default)]
pub(crate) struct OwnWork {
    steps: TaskTracker,
    sequel_ends_at: Arc<Mutex<Option<Instant>>>,
}

/// A piece of work, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct WorkStep {
    sequel_ends_at: Option<Arc<Mutex<Option<Instant>>>>,
    _counted: TaskTrackerToken,
}

impl OwnWork {
    pub(crate) fn begin_stream(&self) -> WorkStep {
        let sequel_ends_at = Some(Arc::clone(&self.sequel_ends_at));
        WorkStep { sequel_ends_at, _counted: self.steps.token() }
    }

    /// Returns `None` once a drain waits, because a job that asks every second would never let it end.
    #[cfg(feature = "live")]
    pub(crate) fn begin_question(&self) -> Option<WorkStep> {
        (!self.steps.is_closed()).then(|| self.begin_stream())
    }

    #[cfg(feature = "sqlx-0_9")]
    pub(crate) fn begin_transaction(&self) -> WorkStep {
        WorkStep { sequel_ends_at: None, _counted: self.steps.token() }
    }

    pub(crate) fn has_open_step(&self) -> bool {
        !self.steps.is_empty()
    }

    pub(crate) fn is_over(&self) -> bool {
        !self.has_open_step() && self.sequel().is_none()
    }

    pub(crate) async fn until_over(&self) {
        self.steps.close(); // A closed tracker still counts, and wakes `wait` when it is empty.
        self.steps.wait().await;
        while let Some(end) = self.sequel() {
            sleep_until(end.into()).await;
            self.steps.wait().await;
        }
    }

    /// Returns until when a task may still be at the sequel of a step.
    fn sequel(&self) -> Option<Instant> {
        self.sequel_ends_at.lock().filter(|end| *end > clock::now())
    }
}

impl Drop for WorkStep {
    fn drop(&mut self) {
        if let Some(end) = &self.sequel_ends_at {
            *end.lock() = Some(clock::now() + SEQUEL);
        }
    }
}
