//! The guards of an `App`. Unlike a raw guard, one answers for reading and writing at once, and its answer reaches
//! the channel's handlers.
//!
//! A client's channels share its queues, so no client waits for a guard longer than [`CHECK_TIMEOUT`]. A slower guard
//! continues in a task. Until it answers, each check for the same user and topic fails at once. The first check after
//! that gets the guard's answer.
//!
//! A `CacheKey` names the user, and counts how often that user was removed or signed out. A late answer is valid only
//! while both stay the same.
#![cfg_attr(not(feature = "live"), allow(dead_code, reason = "only an `App` has such guards"))]

use std::{
    any::Any,
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::timeout;
use tracing::Span;

use super::{Access, CacheKey, Denial, GUARD_TIMEOUT, Requester, run_guard};
use crate::{
    base::clock,
    hub::Hub,
    id::{Principal, TopicName},
    proto::Close,
};

/// How long a client waits for a guard.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a late answer waits to be used. Clients ask again within 5 s.
const LATE_ANSWER_TTL: Duration = Duration::from_secs(6);

/// How many slow guards may be running, or may have left an answer. Beyond that, a slow guard is cancelled.
const MAX_LATE: usize = 4_096;

/// The guard of a kind of channel.
pub(crate) type ChannelGuard =
    Arc<dyn Fn(Access) -> BoxFuture<'static, Result<Allowed, Close>> + Send + Sync>;

/// What a channel's guard has allowed a client.
#[derive(Clone, Debug, Default)]
pub(crate) struct Allowed {
    pub(crate) may_write: bool,
    /// The guard's value for handlers and loads.
    pub(crate) granted: Option<Arc<dyn Any + Send + Sync>>,
    /// What presence shows of the client, as a JSON object.
    pub(crate) shown: Option<String>,
}

/// Runs the guards of all mounted applications.
#[derive(Default)]
pub(crate) struct ChannelGuards {
    /// The path at which pages connect, and the guard of its presence.
    pub(crate) online: Option<(TopicName, ChannelGuard)>,
    slow_guards: Arc<Mutex<HashMap<GuardCall, LateGuard>>>,
}

type GuardCall = (Option<Principal>, TopicName);

/// A guard for which its client has stopped waiting.
struct LateGuard {
    cache_key: CacheKey,
    /// `None` while the guard runs.
    answer: Option<Result<Allowed, Denial>>,
    expires_at: Instant,
}

impl ChannelGuards {
    /// Asks the guard of a topic. Returns `None` if the topic is no channel of an application.
    ///
    /// # Errors
    ///
    /// The guard refuses, fails, or is slow.
    pub(crate) async fn ask(
        &self,
        hub: &Hub,
        requester: &Requester,
        topic: &TopicName,
    ) -> Result<Option<Allowed>, Denial> {
        let Some(kind) = hub.gate().channels.of(topic) else { return Ok(None) };
        let params = kind.template.params(topic).unwrap_or_default();
        let is_write = false;
        let access = Access::new(requester.clone(), topic.clone(), params, is_write);
        let answer = Box::pin(self.decide(hub, &kind.guard, access)).await;
        answer.map(Some).map_err(|denial| denial.by_guard_of(topic))
    }

    /// Asks whether a client may see who is connected. Returns `None` unless `topic` has such a guard.
    pub(crate) fn ask_online<'a>(
        &'a self,
        hub: &'a Hub,
        requester: &Requester,
        topic: &TopicName,
    ) -> Option<impl Future<Output = Result<Allowed, Denial>> + use<'a>> {
        let (_, guard) = self.online.as_ref().filter(|(path, _)| path == topic)?;
        let is_write = false;
        let access = Access::new(requester.clone(), topic.clone(), Vec::new(), is_write);
        Some(self.decide(hub, guard, access))
    }

    /// Returns a channel guard's decision. If the guard takes longer than [`CHECK_TIMEOUT`], this check fails, but the
    /// guard continues in a task. Its late answer is kept, and the next check for the same user and topic uses it.
    async fn decide(
        &self,
        hub: &Hub,
        guard: &ChannelGuard,
        access: Access,
    ) -> Result<Allowed, Denial> {
        let cache_key = CacheKey::now(hub, access.principal());
        let call = (cache_key.principal.clone(), access.topic().clone());
        if let Some(answer) = self.take_slow_guard_answer(&call, &cache_key) {
            return answer;
        }
        let guard = Arc::clone(guard);
        let mut deciding =
            Box::pin(async move { run_guard(|| guard(access)).await?.map_err(Denial::of_error) });
        if let Ok(answer) = timeout(CHECK_TIMEOUT, &mut deciding).await {
            return answer;
        }
        if self.try_track_slow_guard(&call, cache_key) {
            let (slow_guards, tasks) = (Arc::clone(&self.slow_guards), hub.tasks().clone());
            hub.tasks().spawn(Span::current(), async move {
                let answer = tasks.until_cancelled(deciding).await;
                let mut slow_guards = slow_guards.lock();
                match (answer.filter(is_decision), slow_guards.get_mut(&call)) {
                    (Some(answer), Some(late)) => {
                        late.answer = Some(answer);
                        late.expires_at = clock::now() + LATE_ANSWER_TTL;
                    }
                    _ => drop(slow_guards.remove(&call)),
                }
            });
        }
        Err(slow_guard_denial())
    }

    /// Takes the answer of a slow guard's earlier run, or returns an error while that run continues. Returns `None` if
    /// the guard must be asked again.
    fn take_slow_guard_answer(
        &self,
        call: &GuardCall,
        cache_key: &CacheKey,
    ) -> Option<Result<Allowed, Denial>> {
        let mut slow_guards = self.slow_guards.lock();
        let late = slow_guards.get(call)?;
        if late.answer.is_none() {
            return late.cache_key.has_same_access(cache_key).then(|| Err(slow_guard_denial()));
        }
        let late = slow_guards.remove(call)?;
        late.answer
            .filter(|_| late.cache_key.has_same_access(cache_key) && clock::now() < late.expires_at)
    }

    /// Records that a slow guard continues in the background. Returns false, and records nothing, if there are already
    /// `MAX_LATE` such records, or one for the same user and topic.
    fn try_track_slow_guard(&self, call: &GuardCall, cache_key: CacheKey) -> bool {
        let (mut slow_guards, now) = (self.slow_guards.lock(), clock::now());
        slow_guards.retain(|_, late| late.answer.is_none() || now < late.expires_at);
        let has_room = slow_guards.len() < MAX_LATE && !slow_guards.contains_key(call);
        if has_room {
            slow_guards.insert(
                call.clone(),
                LateGuard { cache_key, answer: None, expires_at: now + GUARD_TIMEOUT },
            );
        }
        has_room
    }
}

fn is_decision(answer: &Result<Allowed, Denial>) -> bool {
    answer.as_ref().err().is_none_or(Denial::is_final)
}

fn slow_guard_denial() -> Denial {
    Denial::failed(format!("it did not answer within {CHECK_TIMEOUT:?}"))
}
