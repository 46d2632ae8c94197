//! What a token may publish through the API for backends, and how many calls it may have under way.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::scope::Scope;
use crate::id::TopicName;

/// The path at which backends publish.
pub(super) const PATH: &str = "/api/v1/publish";

/// Maximum number of simultaneous calls with one token. Further calls wait, with their bodies unread.
const MAX_CALLS: usize = 128;

/// How often the audit log notes that an operator's token is used to publish.
const AUDIT_EVERY: Duration = Duration::from_secs(3_600);

/// The right of one token to publish.
#[derive(Debug)]
pub(super) struct Publisher {
    scope: Scope,
    calls: Semaphore,
    audited_at: Mutex<Option<Instant>>,
}

impl Publisher {
    pub(super) fn new(scope: Scope) -> Self {
        Self { scope, calls: Semaphore::new(MAX_CALLS), audited_at: Mutex::new(None) }
    }

    pub(super) fn may_publish_to(&self, topic: &TopicName) -> bool {
        self.scope.contains(topic)
    }

    /// Waits until a further call may run, and counts it until the permit is dropped.
    pub(super) async fn begin_call(&self) -> SemaphorePermit<'_> {
        self.calls.acquire().await.expect("the semaphore is never closed")
    }

    /// Returns whether the audit log should record this call, which is true once in each [`AUDIT_EVERY`].
    pub(super) fn take_due_audit(&self, now: Instant) -> bool {
        let mut audited_at = self.audited_at.lock();
        let is_due = audited_at.is_none_or(|at| at + AUDIT_EVERY <= now);
        if is_due {
            *audited_at = Some(now);
        }
        is_due
    }
}
