//! Loads the shared states of topics from the application, so that many clients cause few loads.
//!
//! The clients of one topic load one at a time. A load answers the clients that had asked before it began: those that
//! have its version, and all of them unless the state is private. No older load is ever used, because its client would
//! miss the changes in between.
//!
//! Each load needs a permit of the node, and one of a quota: that of its topic, or that of the background checks. No
//! quota covers all of the node's permits, so a client of another topic waits for one load at most.
//!
//! A state is *private* if it is only for the client for which it was loaded. A *permit* here is the right to run one
//! load.

use std::{
    collections::HashMap,
    panic::AssertUnwindSafe,
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use tokio::{
    sync::{OnceCell, OwnedSemaphorePermit, Semaphore, oneshot},
    time::{sleep, sleep_until, timeout, timeout_at},
};
use tracing::Span;

use super::{
    Access, Allowed, ChannelKinds, Denial, Hub, Incident, RefusalCause, Requester, Right,
    gate::Template,
};
use crate::{
    base::{clock, message_of},
    id::TopicName,
    message::refusal::code,
    proto::{ChannelPart, Close, CloseCode, wire::rows::Rows},
};

/// How many loads a node runs at once, unless the application says so.
const LOADS: usize = 16;

/// The least time between two loads that answer several clients.
const LOAD_SPACING: Duration = Duration::from_millis(200);

/// After so long, some clients load for themselves. The load before them may be slow only for its own user.
const OVERTAKE_AFTER: Duration = Duration::from_secs(2);

/// How long a client waits for its load to begin, and then for its result. Clients give a request 25 s.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
const LOAD_TIMEOUT: Duration = Duration::from_secs(10);

/// When a load is dropped. Until then it keeps its permits, because the database goes on with a query that nobody
/// awaits.
const ABANDON_AFTER: Duration = Duration::from_secs(60);

/// How often a node checks for changes that nobody has published, unless the application says so.
pub(crate) const CHECK_EVERY: Duration = Duration::from_secs(10);

const NO_STATE: &str =
    "this topic has no state: give it one with `Channel::map` or `Channel::load`";

/// The application's functions for states, and the loads that are under way.
pub(crate) struct SharedStateLoader {
    pub(super) channels: ChannelKinds,
    waiting_by_topic: Mutex<HashMap<TopicName, Arc<WaitingClients>>>,
    max_loads: usize,
    permits: Arc<Semaphore>,
    check_permits: Arc<Semaphore>,
    /// The topics whose versions are checked.
    pub(crate) watched: Mutex<HashMap<TopicName, TopicActivity>>,
}

/// What has happened to a topic since its last check began.
#[derive(Debug, Default)]
pub(crate) struct TopicActivity {
    /// The last client that the guard has admitted.
    pub(crate) new_client: Option<Requester>,
    /// The highest version that was loaded.
    pub(crate) served: u64,
    pub(crate) is_unversioned: bool,
    /// True if the last state was for all whom the guard admits.
    is_same_for_all: bool,
}

pub(crate) type Loader =
    Arc<dyn Fn(Access) -> BoxFuture<'static, Result<Loaded, Close>> + Send + Sync>;

/// A version, if the state has them, with the JSON that a client gets, unless it needs none.
#[derive(Clone, Debug)]
pub(crate) struct Loaded {
    pub(crate) version: Option<u64>,
    pub(crate) json: Option<Arc<StateJson>>,
    /// True if the state is only for the client for which it was loaded.
    pub(crate) is_private: bool,
    /// The rows that were asked for, if the state is a list.
    pub(crate) rows: Option<Rows>,
}

/// The body of the responses that one load answers.
#[derive(Debug)]
pub(crate) struct StateJson {
    pub(crate) text: Bytes,
    /// The first client that accepts gzip compresses the text for all.
    pub(crate) gzipped: OnceCell<Bytes>,
}

impl StateJson {
    pub(crate) fn new(text: Bytes) -> Arc<Self> {
        Arc::new(Self { text, gzipped: OnceCell::new() })
    }
}

impl Loaded {
    /// Takes over the body of an `earlier` load if that is the same. Their clients then share its memory and its gzip.
    fn share_json_of(&mut self, earlier: &Self) {
        if let (Some(own), Some(earlier)) = (&mut self.json, &earlier.json)
            && own.text == earlier.text
        {
            *own = Arc::clone(earlier);
        }
    }
}

/// A client's request for a shared state. It needs no data if the state still has the `known` version.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoadRequest {
    pub(crate) known: Option<u64>,
    pub(crate) rows: Rows,
}

/// The clients that ask for one topic.
struct WaitingClients {
    /// How many have asked.
    request_count: Mutex<u64>,
    last_load: tokio::sync::Mutex<LastLoad>,
    quota: Arc<Semaphore>,
}

#[derive(Default)]
struct LastLoad {
    /// How many clients had asked when the load began. The load may answer these.
    covered_requests: u64,
    loaded: Option<Loaded>,
    next_load_at: Option<Instant>,
}

type Permits = [OwnedSemaphorePermit; 2];

impl Default for SharedStateLoader {
    /// Creates a loader without functions. Periodic version checks may use only half of the permits for loads.
    fn default() -> Self {
        Self {
            channels: ChannelKinds::default(),
            waiting_by_topic: Mutex::default(),
            max_loads: LOADS,
            permits: Arc::new(Semaphore::new(LOADS)),
            check_permits: Arc::new(Semaphore::new(LOADS / 2)),
            watched: Mutex::default(),
        }
    }
}

impl SharedStateLoader {
    /// Sets how many loads run at once. The error says what is invalid.
    ///
    /// Periodic version checks may use only half of these, so that they leave room for clients.
    pub(crate) fn set_loads(&mut self, max_loads: usize) -> Result<(), String> {
        if !(1..=10_000).contains(&max_loads) {
            return Err("`state_loads` must be from 1 to 10,000".to_owned());
        }
        self.max_loads = max_loads;
        self.permits = Arc::new(Semaphore::new(max_loads));
        self.check_permits = Arc::new(Semaphore::new((max_loads / 2).max(1)));
        Ok(())
    }

    /// Returns how often the version of a topic is checked, if it has a state.
    pub(crate) fn interval(&self, topic: &TopicName) -> Option<Duration> {
        self.state_loader(topic)?;
        Some(self.version_loader(topic).map_or(CHECK_EVERY, |(.., every)| every))
    }

    /// Returns whether the load of a topic may refuse a reader whom the guard admits.
    pub(super) fn may_refuse_reader(&self, topic: &TopicName) -> bool {
        self.channels.of(topic).is_some_and(|kind| kind.load_sees_user)
            && !self.watched.lock().get(topic).is_some_and(|activity| activity.is_same_for_all)
    }

    fn state_loader(&self, topic: &TopicName) -> Option<(&Template, &Loader)> {
        let kind = self.channels.of(topic)?;
        Some((&kind.template, kind.load.as_ref()?))
    }

    fn version_loader(&self, topic: &TopicName) -> Option<(&Template, &Loader, Duration)> {
        let kind = self.channels.of(topic)?;
        let (every, load) = kind.version.as_ref()?;
        Some((&kind.template, load, *every))
    }

    /// Waits for a permit of `quota`, and then for one of the node.
    async fn acquire_permits(&self, quota: &Arc<Semaphore>) -> Permits {
        let acquire = |of: &Arc<Semaphore>| {
            Arc::clone(of)
                .acquire_owned()
                .map(|permit| permit.expect("no semaphore is ever closed"))
        };
        [acquire(quota).await, acquire(&self.permits).await]
    }
}

/// Checks the interval at which a version is loaded. The error says which values are valid.
#[cfg(feature = "live")]
pub(crate) fn check_interval(every: Duration) -> Result<(), String> {
    if !(LOAD_SPACING..=Duration::from_hours(24)).contains(&every) {
        return Err("the interval must be between 200 ms and 1 day".to_owned());
    }
    Ok(())
}

/// The loads of a topic's state in the name of one client, whom the gate has admitted.
pub(crate) struct ClientLoader<'a> {
    pub(crate) hub: &'a Arc<Hub>,
    pub(crate) requester: &'a Requester,
    pub(crate) topic: &'a TopicName,
    /// What the guard of an `App`'s channel has just allowed the client.
    pub(crate) allowed: Option<&'a Arc<Allowed>>,
}

impl ClientLoader<'_> {
    /// Returns the result of a load that started after this call, so it is never stale. Returns `None`, and warns, if
    /// no load could begin in time.
    ///
    /// The clients of one topic wait together, so that they can share a load. One topic may use only three quarters of
    /// the node's concurrent loads, which leaves room for other topics.
    ///
    /// # Errors
    ///
    /// The application refuses the client, or has failed.
    pub(crate) async fn state(&self, request: LoadRequest) -> Option<Result<Loaded, Denial>> {
        let Self { hub, topic, .. } = *self;
        let states = &hub.gate().states;
        let new = || {
            let quota = Arc::new(Semaphore::new((states.max_loads * 3 / 4).max(1)));
            Arc::new(WaitingClients {
                request_count: Mutex::new(0),
                last_load: Default::default(),
                quota,
            })
        };
        let waiting =
            Arc::clone(states.waiting_by_topic.lock().entry(topic.clone()).or_insert_with(new));
        // The entry outlasts its last client for a moment, so that a steady trickle of clients is spaced, too.
        let _leaving = scopeguard::guard((), |()| {
            let (hub, topic, waiting) = (Arc::clone(hub), topic.clone(), Arc::clone(&waiting));
            self.hub.tasks().spawn(Span::current(), async move {
                sleep(LOAD_SPACING).await;
                drop(waiting);
                let mut waiting_by_topic = hub.gate().states.waiting_by_topic.lock();
                if waiting_by_topic
                    .get(&topic)
                    .is_some_and(|waiting| Arc::strong_count(waiting) == 1)
                {
                    waiting_by_topic.remove(&topic);
                }
            });
        });
        let answer = self.answer(&waiting, request).await;
        match &answer {
            None => hub.warnings().note(Incident::StateLoads, topic, "a client must ask again"),
            Some(Ok(loaded)) => self.record_version(loaded),
            Some(Err(_)) => {}
        }
        Some(answer?.map_err(|denial| hub.gate().coded(topic, denial)))
    }

    /// Checks that the load does not refuse the client.
    ///
    /// # Errors
    ///
    /// It refuses, has failed, or could not begin in time.
    pub(super) async fn check(&self) -> Result<(), Denial> {
        match self.state(LoadRequest { known: None, rows: Rows::FIRST_PAGE }).await {
            Some(Err(denial)) if denial.to_refusal().code() != Some(code::TOO_LARGE) => Err(denial),
            Some(_) => Ok(()),
            None => {
                Err(Denial::for_now(RefusalCause::GuardFailed, "too many clients wait for states"))
            }
        }
    }

    /// Loads the state's current version for a periodic check, whose interval is `every`. Returns `None` if the state
    /// has no versions. Warns if the check has to wait long for a permit, and keeps waiting.
    ///
    /// # Errors
    ///
    /// The application refuses the client, or has failed.
    pub(crate) async fn version(&self, every: Duration) -> Result<Option<u64>, Denial> {
        let states = &self.hub.gate().states;
        let mut acquiring = pin!(states.acquire_permits(&states.check_permits));
        let permits = match timeout(every.max(CHECK_EVERY), acquiring.as_mut()).await {
            Ok(permits) => permits,
            Err(_) => {
                self.hub.warnings().note(Incident::StateChecks, self.topic, "its check is late");
                acquiring.await
            }
        };
        let no_rows = Rows::newest(0);
        let loaded = self.run_loader(permits, no_rows, Needed::Version).await?;
        self.record_version(&loaded);
        Ok(loaded.version)
    }

    /// Records a loaded version for the periodic check of this topic.
    fn record_version(&self, loaded: &Loaded) {
        if let Some(activity) = self.hub.gate().states.watched.lock().get_mut(self.topic) {
            activity.served = activity.served.max(loaded.version.unwrap_or(0));
            activity.is_unversioned = loaded.version.is_none();
            if loaded.json.is_some() {
                activity.is_same_for_all = !loaded.is_private;
            }
        }
    }

    /// Answers a request from the last load if that began after the client asked, and otherwise runs a load. Returns
    /// `None` if no permit became free in time.
    ///
    /// Requests are numbered, and `last_load.covered_requests` is the highest number that the last load may answer.
    /// Shared loads run one at a time, `LOAD_SPACING` apart. If the client has a version, only the version is loaded at
    /// first.
    ///
    /// A client loads alone if it wants older rows of a list, if it needs the data of a private state, if the shared
    /// load has other rows, or if it has waited `OVERTAKE_AFTER` for its turn.
    async fn answer(
        &self,
        waiting: &WaitingClients,
        request: LoadRequest,
    ) -> Option<Result<Loaded, Denial>> {
        let states = &self.hub.gate().states;
        let deadline = clock::now() + WAIT_TIMEOUT;
        let wait_for_permits =
            || timeout_at(deadline.into(), states.acquire_permits(&waiting.quota)).map(Result::ok);
        let load_alone = |permits| {
            self.run_loader(permits, request.rows, Needed::Data).map(|loaded| {
                Some(loaded.map(|loaded| request.answer_from(&loaded).unwrap_or(loaded)))
            })
        };
        if request.rows.is_page() {
            return load_alone(wait_for_permits().await?).await;
        }
        let number = {
            let mut asked = waiting.request_count.lock();
            *asked += 1;
            *asked
        };
        let mut last_load = tokio::select! {
            biased;
            last_load = waiting.last_load.lock() => last_load,
            permits = sleep(OVERTAKE_AFTER).then(|()| wait_for_permits()) => return load_alone(permits?).await,
        };
        // A second round follows if the first has loaded only the version, and the client's version is outdated.
        loop {
            let reusable =
                last_load.loaded.as_ref().filter(|_| last_load.covered_requests >= number);
            if let Some(answer) = reusable.and_then(|reusable| request.answer_from(reusable)) {
                return Some(Ok(answer));
            }
            // A recent load that could not answer shows that the version alone is not enough.
            let needs_data = reusable.is_some() || request.known.is_none();
            let is_private = last_load.loaded.as_ref().is_some_and(|loaded| loaded.is_private);
            let has_other_rows = reusable.is_some_and(|reusable| reusable.rows.is_some());
            if needs_data && is_private || has_other_rows {
                drop(last_load);
                return load_alone(wait_for_permits().await?).await;
            }
            if let Some(next_at) = last_load.next_load_at.filter(|_| reusable.is_none()) {
                sleep_until(next_at.into()).await;
            }
            let permits = wait_for_permits().await?;
            let covered_requests = *waiting.request_count.lock();
            let next_at = clock::now() + LOAD_SPACING;
            let needed = if needs_data { Needed::Data } else { Needed::Version };
            let loaded = self.run_loader(permits, request.rows, needed).await;
            if !loaded.as_ref().is_err_and(Denial::is_final) {
                last_load.next_load_at = Some(next_at);
            }
            let Ok(mut loaded) = loaded else { return Some(loaded) };
            if let Some(earlier) = &last_load.loaded {
                loaded.share_json_of(earlier);
            }
            last_load.covered_requests = covered_requests;
            last_load.loaded =
                Some(Loaded { json: loaded.json.clone().filter(|_| !loaded.is_private), ..loaded });
            if let Some(answer) = request.answer_from(&loaded) {
                return Some(Ok(answer));
            }
        }
    }

    /// Runs the application's load function in a task, and waits for its result. If only the version is needed,
    /// the cheaper version function runs instead, if the topic has one.
    ///
    /// A refusal is passed on. A failure, a panic or a timeout is logged, and becomes a temporary refusal. After a
    /// timeout, the task keeps running with its permits until `ABANDON_AFTER`.
    async fn run_loader(
        &self,
        permits: Permits,
        rows: Rows,
        needed: Needed,
    ) -> Result<Loaded, Denial> {
        let Self { hub, requester, topic, allowed } = *self;
        let states = &hub.gate().states;
        let found = match states.version_loader(topic) {
            Some((pattern, load, _)) if needed == Needed::Version => Some((pattern, load)),
            _ => states.state_loader(topic),
        };
        let found =
            found.and_then(|(pattern, load)| Some((pattern.params(topic)?, Arc::clone(load))));
        let Some((params, load)) = found else {
            hub.check_peers_lack(topic, ChannelPart::Load)?;
            return Err(Denial::new(RefusalCause::Guard, NO_STATE));
        };
        let access = Access::new(requester.clone(), topic.clone(), params, Right::Read);
        let access = access.for_load(rows, allowed.cloned());
        let (sender, result) = oneshot::channel();
        let tasks = hub.tasks().clone();
        hub.tasks().spawn(Span::current(), async move {
            let loading = AssertUnwindSafe(async { load(access).await }).catch_unwind();
            if let Some(Ok(loaded)) = tasks.until_cancelled(timeout(ABANDON_AFTER, loading)).await {
                let _ = sender.send(loaded); // The client may be gone.
            }
            drop(permits);
        });
        let error = match timeout(LOAD_TIMEOUT, result).await.ok().and_then(Result::ok) {
            Some(Ok(Ok(loaded))) => return Ok(loaded),
            // The clients of a raw route expect to keep trying.
            Some(Ok(Err(close)))
                if close.code == CloseCode::TooLarge && hub.gate().channels.covers(topic) =>
            {
                hub.warnings().note(Incident::State, topic, &close.reason);
                return Err(close.to_refusal().into());
            }
            Some(Ok(Err(close))) => {
                let denial = Denial::of_error(close);
                let Some(fault) = denial.fault() else { return Err(denial) };
                fault.to_owned()
            }
            Some(Err(panic)) => format!("it panicked: {}", message_of(&*panic)),
            None => format!("it did not answer within {LOAD_TIMEOUT:?}"),
        };
        hub.warnings().note(Incident::State, topic, error);
        Err(Denial::for_now(
            RefusalCause::GuardFailed,
            "the state could not be loaded: see the node's log",
        ))
    }
}

impl LoadRequest {
    /// Returns the answer to this request, if `loaded` is sufficient for it.
    fn answer_from(self, loaded: &Loaded) -> Option<Loaded> {
        if self.known.is_some() && self.known == loaded.version {
            return Some(Loaded { json: None, ..*loaded });
        }
        (loaded.json.is_some() && loaded.rows.is_none_or(|rows| rows == self.rows))
            .then(|| loaded.clone())
    }
}

/// What a load must find out about a state.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Needed {
    Version,
    /// The data with its version.
    Data,
}
