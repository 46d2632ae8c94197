//! [`DecisionCache`]: the gate's answers for messages that are not stored, so that a moving cursor causes no queries.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::{Allowed, Cause, WriteAccess};
use crate::{
    hub::Hub,
    id::{Principal, SessionId, TopicName},
    proto::Close,
};

/// How long an answer is used again.
pub(crate) const REUSED_FOR: Duration = Duration::from_secs(5);

/// How many answers are kept. Beyond that, the guards are asked each time.
const MAX_ANSWERS: usize = 65_536;

/// The answers of the last [`REUSED_FOR`].
#[derive(Debug, Default)]
pub(super) struct DecisionCache(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    answers: HashMap<(SessionId, TopicName), (Instant, CacheKey, CachedDecision)>,
    /// When old answers are removed next.
    sweep_at: Option<Instant>,
}

/// The user for whom a decision was made. The decision is valid only while this stays the same.
#[derive(Debug)]
pub(super) struct CacheKey {
    pub(super) principal: Option<Principal>,
    /// The count of the person's removals.
    pub(super) removals: Option<u32>,
}

impl CacheKey {
    pub(super) fn now(hub: &Hub, principal: Option<&Principal>) -> Self {
        Self {
            principal: principal.cloned(),
            removals: principal.map(|user| hub.removals().of(user)),
        }
    }

    /// Returns whether a decision that was cached under this key is valid for `other`.
    pub(super) fn has_same_access(&self, other: &Self) -> bool {
        self.removals == other.removals
            && Principal::are_alike(self.principal.as_ref(), other.principal.as_ref())
    }
}

/// A decision of the gate: a grant, or the cause and the close of a refusal.
pub(super) type CachedDecision = Result<CachedGrant, (Cause, Close)>;

/// The identity and the rights that the gate has established for a client.
#[derive(Clone, Debug)]
pub(super) struct CachedGrant {
    pub(super) principal: Option<Principal>,
    pub(super) writing: WriteAccess,
    pub(super) allowed: Option<Arc<Allowed>>,
}

impl DecisionCache {
    /// Returns the cached decision for a session and topic, unless it has expired or the user has changed.
    pub(super) fn get(
        &self,
        key: &(SessionId, TopicName),
        cache_key: &CacheKey,
        now: Instant,
    ) -> Option<CachedDecision> {
        let entries = self.0.lock();
        let (expires_at, cached_key, answer) = entries.answers.get(key)?;
        (now < *expires_at && cached_key.has_same_access(cache_key)).then(|| answer.clone())
    }

    /// Caches a decision, unless the cache is full. Removes expired decisions from time to time.
    pub(super) fn insert(
        &self,
        key: (SessionId, TopicName),
        cache_key: CacheKey,
        answer: CachedDecision,
        now: Instant,
    ) {
        let mut entries = self.0.lock();
        if entries.sweep_at.is_none_or(|due| due <= now) {
            entries.answers.retain(|_, (expires_at, ..)| now < *expires_at);
            entries.answers.shrink_to_fit();
            entries.sweep_at = Some(now + REUSED_FOR);
        }
        if entries.answers.len() < MAX_ANSWERS {
            entries.answers.insert(key, (now + REUSED_FOR, cache_key, answer));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    #[test]
    fn a_cached_decision_ends_on_expiry_on_removal_and_when_claims_change() {
        let (answers, now) = (DecisionCache::default(), clock::now());
        let key = (SessionId::from_bits(1), TopicName::parse("/a").unwrap());
        let cache_key = |claims: &str, removals| {
            let mut principal = Principal::new("ana").unwrap();
            principal.set_claims_json(claims.to_owned());
            CacheKey { principal: Some(principal), removals: Some(removals) }
        };
        let agreed = CachedGrant { principal: None, writing: WriteAccess::Allowed, allowed: None };
        answers.insert(key.clone(), cache_key("1", 0), Ok(agreed), now);
        assert!(answers.get(&key, &cache_key("1", 0), now + REUSED_FOR / 2).is_some());
        assert!(answers.get(&key, &cache_key("1", 0), now + REUSED_FOR).is_none());
        assert!(answers.get(&key, &cache_key("1", 1), now).is_none());
        assert!(answers.get(&key, &cache_key("2", 0), now).is_none());
    }
}
