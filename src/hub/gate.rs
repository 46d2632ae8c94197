//! The gate: the one place that decides whether a client may read or write a topic.
//!
//! ```text
//!             identify                 admit
//!   request ----------> Requester -------------> AccessPermit ---> Hub::attach_after, Application::mailbox, ...
//!                |                       |
//!                +-------> Denial <------+
//! ```
//!
//! Everything that attaches a client or hands its message to a handler takes an [`AccessPermit`], and only
//! [`Gate::admit`] makes one. So a transport cannot skip the gate. It asks these guards, in this order:
//!
//! 1. `authenticate`, again, if the transport has named the topic after its request. Its latest answer counts. The
//!    sign-in of an `App` is not asked again.
//! 2. The route's own guard, `Namespace::authorize`.
//! 3. Each `Builder::authorize` whose pattern matches.
//! 4. The guard of an `App`'s channel.
//! 5. The `load` of that channel, for a reader, if it may refuse some. A page's own request for the state can do that.
//! 6. The handler's `ready`, in a [`DryRun`], for a client without a session at that path. Only a guard with
//!    the route's own pattern replaces the dry run.
//!
//! A guard that panics or takes too long refuses. If the person is removed meanwhile, all are asked again. Whoever keeps a
//! permit later asks it one question: its [`Validity`].
//!
//! A connection keeps a "yes" only for a time: see `calls/renewals.rs`.
//!
//! If the application allows it, the permit of one push also covers later pushes: see `calls/permission_cache.rs`.

mod access;
mod channels;
mod decision_cache;
mod denial;
mod dry_run;
mod guard_runs;
#[cfg(any(feature = "grpc", feature = "socketio"))]
mod inbox;
mod mailbox;
mod page_memory;
mod permit;
mod presence_attributes;
mod rates;
mod rechecked_users;
mod refusals;
mod removals;
mod renewals;
mod requester;
mod template;
mod user_keys;

use std::{
    any::Any,
    collections::BTreeMap,
    fmt,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http::{HeaderMap, Response, request::Parts};
use tokio::sync::watch;

pub(crate) use self::presence_attributes::hide_if_left;
pub(super) use self::removals::Removals;
pub use self::{
    access::Access,
    rates::{Rate, Rates},
};
pub(crate) use self::{
    channels::{Allowed, ChannelGuard, ChannelGuards},
    decision_cache::REUSED_FOR,
    denial::{Cause, Denial},
    dry_run::DryRun,
    guard_runs::{GuardAnswer, GuardCheck, GuardRuns, GuardedConnection, RunPurpose, SLOW_GUARD},
    mailbox::GatedMailbox,
    page_memory::{HeldPage, PageMemory},
    permit::{AccessPermit, Validity},
    rates::{BucketOwner, counting_topics, note_opened_topics},
    refusals::{Refusals, RefusedClient},
    renewals::Renewals,
    requester::{Arrival, RequestCopy, Requester},
    template::Template,
    user_keys::UserKeys,
};
use self::{
    decision_cache::{CacheKey, CachedGrant, DecisionCache},
    permit::WriteAccess,
    rates::RateLimiter,
};
#[cfg(feature = "live")]
pub(crate) use self::{
    presence_attributes::{ShowError, show},
    refusals::warn_of_failed_sign_in,
};
use super::{
    ChannelKinds, EXPIRED, Hub, Refusal,
    shared_state::{ClientLoader, SharedStateLoader},
};
use crate::{
    base::{clock, message_of},
    id::{Principal, SessionId, TopicName, path},
    proto::{Close, Roster},
};

/// How long a guard may take.
const GUARD_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a channel's guard may take for a call. It is as long as a `Retry` lasts, because a pool such as that of
/// sqlx waits for a restarting database instead of failing.
const CALL_GUARD_TIMEOUT: Duration = Duration::from_secs(16);

/// How long a client waits for a node that is not ready yet, before it is sent to another one.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a permit for calls to a channel of an `App` is used again, by default.
const REMEMBERED_FOR: Duration = Duration::from_secs(10);

/// How often the gate asks the guards, if the user is removed during each attempt.
const MAX_ATTEMPTS: usize = 3;

const OTHER_USER: &str = "the client is no longer signed in as this user: connect again";

/// The guards and the rate limits of a node.
#[derive(Default)]
pub(crate) struct Gate {
    pub(crate) authenticate: Option<Authenticate>,
    /// True if `authenticate` is the sign-in of an `App`, whose answer holds for all topics of a request.
    pub(crate) authenticates_once: bool,
    guards: Vec<(Template, Guard)>,
    pub(crate) channels: ChannelKinds,
    pub(crate) channel_guards: ChannelGuards,
    pub(crate) runs: GuardRuns,
    /// For the topics that are no channels of an `App`.
    renewals: Renewals,
    pub(crate) limiter: RateLimiter,
    pub(crate) states: SharedStateLoader,
    page_memory: PageMemory,
    decisions: DecisionCache,
    /// How long a permit for pushes to a channel may be used again, if the application says so.
    pub(crate) permit_lifetime_override: Option<Duration>,
    refusals: Refusals,
    /// Set once the node has its secret.
    pub(crate) user_keys: OnceLock<UserKeys>,
    /// The live nodes, with their channels. Set once the node has begun to gossip.
    pub(crate) roster: OnceLock<watch::Receiver<Roster>>,
}

/// The application's function that authenticates a request.
pub(crate) type Authenticate =
    Box<dyn Fn(Parts) -> BoxFuture<'static, Authenticated> + Send + Sync>;

/// The principal, if any, with headers for the response, or the response that refuses the client.
type Authenticated = Result<(Option<Principal>, HeaderMap), Response<Bytes>>;

type Guard = Box<dyn Fn(Access) -> BoxFuture<'static, Result<(), Refusal>> + Send + Sync>;

/// The attributes that a route's own guard sets for the client's session: names, and values as JSON.
pub(crate) type Granted = BTreeMap<String, String>;

/// What a guard is asked to allow.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Right {
    Read,
    Write,
}

/// What a client wants of a topic.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Intent {
    /// To read, in a request or on a connection that carries no messages of the client.
    Read,
    /// To write, in a request of its session.
    Write,
    /// To read, and to write if it may, on one connection.
    Connect,
    /// The same, for a connection that has passed the route's own guard on another node.
    #[cfg(feature = "socketio")]
    Move,
    /// To post without a session.
    Post,
    /// To write without a session, with a method that only `Handler::request` serves.
    Request,
    /// To read or write a further topic, whose name the handler of its session may have taken from it.
    Further(Right),
    /// To read a further topic as a channel, and to write if it may. A page loads the channel's state next, so the gate
    /// leaves that load [for later](AccessPermit::awaits_load).
    Subscribe,
    /// The same with earlier events, which the client gets at once. So the gate runs the load.
    History,
    /// To go on reading a channel, or to get its state. The gate leaves the load for later.
    Follow,
    /// To write to a channel that the session reads, so that the handler's `ready` has agreed.
    Member,
    /// To go on reading at the path of its open connection, and writing too with `Right::Write`.
    Renew(Right),
}

/// The guards that belong to routes.
pub(crate) trait RouteGuards: Sync {
    /// Returns the route of a topic, if it has one.
    fn route_of(&self, topic: &TopicName) -> Option<GuardedRoute>;

    /// Returns whether a topic is internal to a handler, which alone lets clients in.
    fn is_internal(&self, topic: &TopicName) -> bool;

    /// Asks the route's own guard.
    fn ask_guard<'a>(
        &'a self,
        requester: &'a Requester,
        topic: &'a TopicName,
    ) -> BoxFuture<'a, Result<Granted, Denial>>;

    /// Calls the handler's `ready` in a [`DryRun`]. Its `disconnect` follows when the result is dropped.
    fn try_ready<'a>(
        &'a self,
        requester: &'a Requester,
        topic: &'a TopicName,
        session: SessionId,
    ) -> BoxFuture<'a, Result<Option<Visit>, Close>>;
}

/// What the gate must know about a route.
#[derive(Clone, Debug)]
pub(crate) struct GuardedRoute {
    pub(crate) template: Arc<str>,
    /// True if the route has a guard of its own.
    pub(crate) has_guard: bool,
}

/// Represents a client without a session for which `ready` was called. Dropping the last clone calls `disconnect`.
pub(crate) type Visit = Arc<dyn Send + Sync>;

impl Gate {
    /// Adds a guard for the topics of a pattern.
    ///
    /// # Errors
    ///
    /// Returns why the pattern is invalid.
    pub(crate) fn add_guard<F, Fut>(&mut self, pattern: &str, guard: F) -> Result<(), String>
    where
        F: Fn(Access) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<(), Refusal>> + Send + 'static,
    {
        let guard: Guard = Box::new(move |access| Box::pin(guard(access)));
        self.guards.push((Template::parse(pattern)?, guard));
        Ok(())
    }

    /// Sets the channels of the mounted applications.
    #[cfg(feature = "live")]
    pub(crate) fn set_channels(&mut self, channels: ChannelKinds) {
        self.limiter.channels = channels.clone();
        self.states.channels = channels.clone();
        self.channels = channels;
    }

    /// Sets the rate limits for the paths of a pattern.
    ///
    /// # Errors
    ///
    /// Returns why the pattern or a rate is invalid.
    pub(crate) fn add_rates(&mut self, pattern: &str, rates: Rates) -> Result<(), String> {
        self.limiter.add(Template::parse(pattern)?, rates)
    }

    /// Returns whether the application has set a guard here. A route may have one of its own.
    pub(crate) fn has_guards(&self) -> bool {
        self.authenticate.is_some() || self.covers_any()
    }

    /// Returns whether a guard covers a topic, so that it can be a channel.
    pub(crate) fn covers(&self, topic: &TopicName) -> bool {
        self.templates().any(|template| template.matches(topic))
    }

    /// Returns whether any topic has a guard, so that there may be channels.
    pub(crate) fn covers_any(&self) -> bool {
        self.templates().next().is_some()
    }

    /// Returns how long this permit may be reused for later pushes.
    pub(crate) fn permit_lifetime(&self, permit: &AccessPermit) -> Duration {
        let default = if permit.allowed.is_some() { REMEMBERED_FOR } else { Duration::ZERO };
        self.permit_lifetime_override.unwrap_or(default)
    }

    /// Gives a refusal a code, if its topic is a channel of an `App`.
    pub(crate) fn coded(&self, topic: &str, denial: Denial) -> Denial {
        if self.channels.covers(topic) { denial.with_code() } else { denial }
    }

    /// Returns the key by which a client notices a change of its user, if the application authenticates.
    pub(crate) fn key_of(&self, principal: Option<&Principal>) -> Option<String> {
        // The users of an `App` may come from a middleware.
        let has_users = self.authenticate.is_some() || !self.channels.is_empty();
        let keys = self.user_keys.get().filter(|_| has_users)?;
        Some(keys.of(principal))
    }

    pub(crate) fn limiter(&self) -> &RateLimiter {
        &self.limiter
    }

    pub(crate) fn reads(&self) -> &PageMemory {
        &self.page_memory
    }

    pub(crate) fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// Finds out who makes a request. `topic` is the topic of its path, if it has one. Puts the application's headers
    /// for the response into `response_headers`.
    ///
    /// If the client's credential may still follow its request, as with Socket.IO, a final refusal is ignored here. The
    /// client is then returned unidentified, and `admit` authenticates it again.
    ///
    /// # Errors
    ///
    /// The application refuses the client, or the client's credential has expired.
    pub(crate) async fn identify(
        &self,
        routes: &dyn RouteGuards,
        mut requester: Requester,
        topic: Option<&TopicName>,
        response_headers: &mut HeaderMap,
        last_user: impl FnOnce(&Requester) -> Option<Principal>,
    ) -> Result<Requester, Denial> {
        match self.authenticate(&requester, topic).await {
            Ok((principal, headers)) => {
                *response_headers = headers;
                let identified_for =
                    topic.cloned().or_else(|| path::read(requester.head().uri.path()).ok());
                let identified_for = identified_for.filter(|_| !requester.signs_in_later());
                requester.set_identity(principal, identified_for);
                requester.is_signed_in = self.authenticates_once && !requester.signs_in_later();
                Ok(requester)
            }
            Err(denial)
                if requester.signs_in_later()
                    && denial.is_final()
                    && self.authenticate.is_some() =>
            {
                Ok(requester)
            }
            Err(denial) => {
                let route = topic.and_then(|topic| routes.route_of(topic));
                let route = route.map(|route| route.template);
                // A sign-in that refuses names nobody, but operators look for the user who is locked out.
                let principal = denial.user().cloned().or_else(|| last_user(&requester));
                let subject = RefusedClient {
                    route,
                    topic: topic.cloned(),
                    principal,
                    ..RefusedClient::default()
                };
                Err(self.refusals.refuse(&subject, denial))
            }
        }
    }

    /// Asks the guards whether a client may use a topic as `intent` says, and returns its permit. The client first
    /// waits while the node is overloaded, and for a short time while the node is starting.
    ///
    /// If the user is removed from a topic or signed out while the guards decide, their answer may be stale. They are
    /// then asked again, up to `MAX_ATTEMPTS` times in all. A [stale](Requester::is_stale) request begins no session:
    /// its client gets the application's refusal, or else must make a new request.
    ///
    /// # Errors
    ///
    /// A guard or a rate limit refuses the client. That is counted and logged.
    pub(crate) async fn admit(
        &self,
        hub: &Arc<Hub>,
        routes: &dyn RouteGuards,
        requester: &Requester,
        topic: &TopicName,
        intent: Intent,
    ) -> Result<AccessPermit, Denial> {
        hub.load().wait_for_capacity().await;
        if let Some(why) = hub.until_admitting(CATCH_UP_TIMEOUT).await {
            return Err(Denial::of_catching_up(why)); // No refusal of this client.
        }
        let route = routes.route_of(topic);
        let has_guard = route.as_ref().is_some_and(|route| route.has_guard);
        let mut permit = AccessPermit::new(requester, topic, route);
        permit.has_session = intent.has_session();
        let is_guarded = has_guard || self.has_guards();
        // A sign-out or an expiry ends existing sessions, but misses a client without one.
        let is_stale = |requester: &Requester| !intent.has_session() && requester.is_stale(hub);
        let mut was_stale = is_stale(requester);
        let mut denial = None;
        for attempt in 0..MAX_ATTEMPTS {
            if attempt > 0 {
                permit.requester = requester.clone();
            }
            if was_stale {
                permit.requester.begin_sign_in(hub);
            }
            permit.removals =
                permit.principal().filter(|_| is_guarded).map(|user| hub.removals().of(user));
            let rechecks = &hub.removals().rechecks;
            let rechecks_before = rechecks.count();
            let answer = self.ask_guards(hub, routes, &mut permit, has_guard, intent).await;
            // A recheck ends the connections of sessions itself. What they have sent before still counts.
            if !intent.has_session() && permit.requester.is_rechecked(hub) {
                // A browser cannot read the refusal of a WebSocket. So that is accepted, and closed at once.
                let is_upgrade = intent == Intent::Connect && !requester.is_lasting();
                return if is_upgrade && answer.is_ok() {
                    Ok(permit)
                } else {
                    Err(Denial::of_recheck())
                };
            }
            if permit.principal().is_some_and(|user| rechecks.has_since(user, rechecks_before)) {
                continue; // A refusal may be stale too.
            }
            match answer {
                Ok(()) if was_stale => {
                    denial = Some(Denial::of_stale_request());
                    break;
                }
                Ok(()) if is_stale(&permit.requester) => was_stale = true,
                Ok(()) if permit.is_outdated(hub) => {}
                Ok(()) => {
                    permit.requester.is_signed_in = requester.is_signed_in;
                    return Ok(permit);
                }
                Err(refusal) => {
                    denial = Some(refusal);
                    break;
                }
            }
        }
        let denial = denial.unwrap_or_else(Denial::of_changing_access);
        let denial = self.coded(topic, denial);
        Err(self.refusals.refuse(&permit.subject(None), denial))
    }

    /// Does the same as [`admit`](Self::admit) for an ephemeral message, but reuses a recent grant or refusal.
    pub(crate) async fn admit_again(
        &self,
        hub: &Arc<Hub>,
        routes: &dyn RouteGuards,
        requester: &Requester,
        (session, topic, intent): (SessionId, &TopicName, Intent),
    ) -> Result<AccessPermit, Denial> {
        let key = (session, topic.clone());
        let cache_key = CacheKey::now(hub, requester.holder().principal.as_ref());
        if let Some(answer) = self.decisions.get(&key, &cache_key, clock::now()) {
            let CachedGrant { principal, writing, allowed } =
                answer.map_err(|(cause, close)| Denial::of_close(cause, close))?;
            let mut permit = AccessPermit {
                writing,
                allowed,
                removals: cache_key.removals,
                has_session: intent.has_session(),
                ..AccessPermit::new(requester, topic, routes.route_of(topic))
            };
            permit.requester.set_identity(principal, Some(topic.clone()));
            return Ok(permit);
        }
        let admitted = self.admit(hub, routes, requester, topic, intent).await;
        let answer = match &admitted {
            Ok(permit) => Ok(CachedGrant {
                principal: permit.principal().cloned(),
                writing: permit.writing.clone(),
                allowed: permit.allowed.clone(),
            }),
            Err(denial) if denial.close().asks_to_reconnect() => return admitted,
            Err(denial) => Err((denial.cause(), denial.close().clone())),
        };
        self.decisions.insert(key, cache_key, answer, clock::now());
        admitted
    }

    /// Authenticates a client again for `path`, and checks that it is still the same user as before.
    ///
    /// # Errors
    ///
    /// The client is no longer that user. That is counted and logged.
    pub(crate) async fn confirm_user(
        &self,
        requester: &Requester,
        path: &TopicName,
    ) -> Result<(), Denial> {
        let principal = requester.holder().principal.clone();
        let denial = match self.authenticate(requester, Some(path)).await {
            Ok((current_user, _)) if current_user == principal || self.authenticate.is_none() => {
                return Ok(());
            }
            Ok(_) => Denial::new(Cause::Authentication, OTHER_USER),
            Err(denial) => denial,
        };
        let subject =
            RefusedClient { topic: Some(path.clone()), principal, ..RefusedClient::default() };
        Err(self.refusals.refuse(&subject, denial))
    }

    /// Returns whether a guard has this route's own pattern.
    fn has_guard_for_route(&self, route: &str) -> bool {
        self.templates().any(|template| template.is_like(route))
    }

    fn templates(&self) -> impl Iterator<Item = &Template> {
        self.guards
            .iter()
            .map(|(template, _)| template)
            .chain(self.channels.iter().map(|kind| &kind.template))
    }

    /// Asks all guards, records their answers in `permit`, and returns the first refusal. `has_guard` is true if the
    /// topic's route has a guard of its own.
    ///
    /// The order is: authentication, the route's guard, the guards of matching patterns, the rate limits, the channel's
    /// guard, its load, and a dry run of the handler's `ready`. The dry run is for a client without a session at that path,
    /// unless a guard has the route's own pattern. A client that may read but not write is admitted as read-only.
    async fn ask_guards(
        &self,
        hub: &Arc<Hub>,
        routes: &dyn RouteGuards,
        permit: &mut AccessPermit,
        has_guard: bool,
        intent: Intent,
    ) -> Result<(), Denial> {
        let topic = permit.topic.clone();
        permit.reads_since = self.grants_for_a_time(&topic, intent, has_guard).then(clock::now);
        if routes.is_internal(&topic) {
            return Err(Denial::new(Cause::Guard, "this topic belongs to a room: join the room"));
        }
        // The credential for a route's own guard comes later than the request, where `authenticate` may not see it.
        let needs_authentication = !has_guard || permit.requester.signs_in_later();
        if self.authenticate.is_some()
            && needs_authentication
            && !permit.requester.is_identified_for(&topic)
        {
            let (principal, _) = self.authenticate(&permit.requester, Some(&topic)).await?;
            permit.set_identity(hub, principal, intent)?;
        }
        if has_guard && intent.needs_route_guard() {
            permit.granted = run_guard(|| routes.ask_guard(&permit.requester, &topic)).await??;
        }
        if intent.reads() {
            self.authorize(&permit.requester, &topic, Right::Read).await?;
        }
        if intent.writes() {
            permit.writing = match self.authorize(&permit.requester, &topic, Right::Write).await {
                Ok(()) => WriteAccess::Allowed,
                Err(denial) if intent.reads() && denial.is_final() => {
                    WriteAccess::Refused(denial.reason())
                }
                Err(denial) => return Err(denial),
            };
        }
        if intent != Intent::Write && !intent.has_session() {
            self.limiter.check_request(hub, permit, intent)?;
        }
        let within = if intent == Intent::Member { CALL_GUARD_TIMEOUT } else { GUARD_TIMEOUT };
        permit.allowed = self
            .channel_guards
            .ask(&self.channels, &permit.requester, &topic, within)
            .await?
            .map(Arc::new);
        permit.awaits_load = intent.reads() && self.states.may_refuse_reader(&topic);
        if permit.awaits_load && !matches!(intent, Intent::Subscribe | Intent::Follow) {
            let AccessPermit { requester, allowed, .. } = &*permit;
            let loader = ClientLoader { hub, requester, topic: &topic, allowed: allowed.as_ref() };
            Box::pin(loader.check()).await.map_err(|denial| denial.by_guard_of(&topic))?;
            permit.awaits_load = false;
        }
        if intent.needs_dry_run()
            && permit.route.as_ref().is_some_and(|route| !self.has_guard_for_route(route))
        {
            let session = SessionId::random();
            let dry_run =
                run_guard(|| routes.try_ready(&permit.requester, &topic, session)).await?;
            permit.visitor = dry_run.map_err(Denial::of_dry_run)?.map(|visit| (session, visit));
        }
        Ok(())
    }

    /// Returns the client's user, if any, and the application's headers for the response. Refuses an expired
    /// credential.
    ///
    /// The application's function sees the canonical path of `topic`, if given, in place of the request's own. It is
    /// not called again for a request that has already passed the sign-in of an `App`.
    async fn authenticate(
        &self,
        requester: &Requester,
        topic: Option<&TopicName>,
    ) -> Result<(Option<Principal>, HeaderMap), Denial> {
        let (principal, headers) = match &self.authenticate {
            Some(_) if requester.is_signed_in => {
                (requester.holder().principal.clone(), HeaderMap::new())
            }
            Some(authenticate) => {
                let ask = || {
                    let mut request = requester.head().clone();
                    if let Some(topic) = topic {
                        path::replace(&mut request.uri, topic);
                    }
                    authenticate(request)
                };
                run_guard(ask).await.map_err(Denial::by_sign_in)?.map_err(Denial::of_response)?
            }
            // The server that the node is mounted in may have authenticated the request.
            None => (requester.head().extensions.get::<Principal>().cloned(), HeaderMap::new()),
        };
        let validity_left =
            principal.as_ref().and_then(|principal| principal.time_left(clock::calendar()));
        if validity_left.is_some_and(|validity_left| validity_left.is_zero()) {
            return Err(Denial::new(Cause::Expired, EXPIRED).of_user(principal));
        }
        Ok((principal, headers))
    }

    /// Asks each guard whose pattern matches `topic` whether the client has `right` there.
    /// Returns the first refusal.
    async fn authorize(
        &self,
        requester: &Requester,
        topic: &TopicName,
        right: Right,
    ) -> Result<(), Denial> {
        for (template, guard) in &self.guards {
            let Some(params) = template.params(topic) else { continue };
            let access = || Access::new(requester.clone(), topic.clone(), params, right);
            run_guard(|| guard(access())).await?.map_err(Denial::from)?;
        }
        Ok(())
    }
}

impl fmt::Debug for Gate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gate").field("guards", &self.guards.len()).finish_non_exhaustive()
    }
}

async fn run_guard<'a, T>(ask: impl FnOnce() -> BoxFuture<'a, T>) -> Result<T, Denial> {
    run_guard_within(GUARD_TIMEOUT, ask).await
}

/// Runs a guard, and turns a panic or a timeout into a denial. Only a guard that has to wait gets a timer.
async fn run_guard_within<'a, T>(
    within: Duration,
    ask: impl FnOnce() -> BoxFuture<'a, T>,
) -> Result<T, Denial> {
    let panicked = |panic: Box<dyn Any + Send>| {
        Denial::failed(format!("it panicked: {}", message_of(&*panic)))
    };
    let guard = catch_unwind(AssertUnwindSafe(ask)).map_err(panicked)?;
    let mut guard = AssertUnwindSafe(guard).catch_unwind();
    if let Some(answer) = (&mut guard).now_or_never() {
        return answer.map_err(panicked);
    }
    match Box::pin(tokio::time::timeout(within, guard)).await {
        Ok(answer) => answer.map_err(panicked),
        Err(_) => Err(Denial::failed(format!("it did not answer within {within:?}"))),
    }
}

impl Intent {
    /// Returns whether the client has an open session, and wants a further topic.
    fn has_session(self) -> bool {
        matches!(
            self,
            Self::Further(_)
                | Self::Subscribe
                | Self::Member
                | Self::History
                | Self::Follow
                | Self::Renew(_)
        )
    }

    /// Returns whether the client wants to read the topic.
    fn reads(self) -> bool {
        !matches!(
            self,
            Self::Write | Self::Post | Self::Request | Self::Member | Self::Further(Right::Write)
        )
    }

    fn writes(self) -> bool {
        !matches!(
            self,
            Self::Read | Self::Follow | Self::Further(Right::Read) | Self::Renew(Right::Read)
        )
    }

    /// Returns whether the client uses a path at which it has no session, so that the handler's `ready` has not seen it.
    fn needs_dry_run(self) -> bool {
        matches!(
            self,
            Self::Post | Self::Further(_) | Self::Subscribe | Self::History | Self::Follow
        )
    }

    /// Returns whether the route's own guard must be asked.
    fn needs_route_guard(self) -> bool {
        cfg_select! {
            feature = "socketio" => self != Self::Move,
            _ => true,
        }
    }
}
