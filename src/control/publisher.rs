//! What a token may publish through the API for backends, and how many calls it may have under way.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::{
    hub::{InvalidPattern, Pattern},
    id::TopicName,
    proto::wire::channels::USERS,
};

/// The only path that a publisher's token opens.
pub(super) const PATH: &str = "/api/v1/publish";

/// Maximum number of simultaneous calls with one token. Further calls wait, with their bodies unread.
const MAX_CALLS: usize = 128;

/// How often the audit log notes that an operator's token is used to publish.
const AUDIT_EVERY: Duration = Duration::from_secs(3_600);

/// The prefixes of the library's own topics. A pattern opens these only if it begins with the same prefix.
const INTERNAL: [&str; 2] = [USERS, "socket.io"];

/// The right of one token to publish.
#[derive(Debug)]
pub(super) struct Publisher {
    /// Each pattern, with the internal prefix that it names. `None` for an operator, who needs no pattern.
    patterns: Option<Vec<(Option<&'static str>, Pattern)>>,
    calls: Semaphore,
    audited_at: Mutex<Option<Instant>>,
}

impl Publisher {
    /// Creates the right to publish to all topics and users.
    pub(super) fn unlimited() -> Self {
        Self { patterns: None, calls: Semaphore::new(MAX_CALLS), audited_at: Mutex::new(None) }
    }

    /// Creates the right to publish to what matches one of `patterns`.
    pub(super) fn within(
        patterns: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Self, InvalidPattern> {
        let mut parsed = Vec::new();
        for pattern in patterns {
            let pattern = pattern.as_ref();
            if pattern.starts_with(['@', '~']) && !pattern.starts_with(USERS) {
                let why = "names that begin with @ or ~ are reserved; `@user/*` allows all users";
                return Err(InvalidPattern { pattern: pattern.to_owned(), why });
            }
            parsed.push((internal_prefix(pattern), pattern.parse()?));
        }
        if parsed.is_empty() {
            let why = "a publisher needs at least one pattern, such as `/orders/*`";
            return Err(InvalidPattern { pattern: String::new(), why });
        }
        Ok(Self { patterns: Some(parsed), ..Self::unlimited() })
    }

    pub(super) fn allows(&self, topic: &TopicName) -> bool {
        let Some(patterns) = &self.patterns else { return true };
        let prefix = internal_prefix(topic.as_str());
        patterns.iter().any(|(named, pattern)| *named == prefix && pattern.matches(topic))
    }

    /// Waits until a further call may run, and counts it until the permit is dropped.
    pub(super) async fn begin_call(&self) -> SemaphorePermit<'_> {
        self.calls.acquire().await.expect("the semaphore is never closed")
    }

    /// Returns true once in each [`AUDIT_EVERY`].
    pub(super) fn take_audit_turn(&self, now: Instant) -> bool {
        let mut audited_at = self.audited_at.lock();
        let is_due = audited_at.is_none_or(|at| at + AUDIT_EVERY <= now);
        if is_due {
            *audited_at = Some(now);
        }
        is_due
    }
}

fn internal_prefix(name: &str) -> Option<&'static str> {
    INTERNAL.into_iter().find(|prefix| name.starts_with(prefix))
}
