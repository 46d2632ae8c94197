//! Handlers that are bound to one client. They call the application, within the client's rate limits.
//!
//! A rate limit delays the next call, and so does a node that is behind. The client's mailbox then fills, and its
//! transport stops reading, as it does for a slow handler. So one wait here slows every transport, and drops nothing.

use std::{
    panic::AssertUnwindSafe,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http::{Request, Response};

use super::{failures::Sent, permission_cache::CachedPermissions};
use crate::{
    api::{
        directory::{ClusterLookup, SessionRoute, internal_error},
        handler::Retries,
        session::Session,
    },
    base::{
        clock,
        logging::{debug, error, quietly, warn},
        message_of, without_data,
    },
    hub::{
        AccessPermit, BoundHandler, BucketOwner, Call, CurrentCall, Denial, HandlerCall,
        HandlerFault, Order, RefusalCause, RefusedClient, Visit, counting_topics,
    },
    id::{Principal, PushKey, SessionId, TopicName},
    message::{Message, Refusal, refusal::code},
    proto::{
        CallError, Close, CloseCode, CloseReason, Core, FailedCall, FailureKind, PushQueue,
        wire::channels::Envelope,
    },
};

/// How long to wait for another node's call of `ready`, before this node calls it too.
const READY_ELSEWHERE_TIMEOUT: Duration = Duration::from_secs(3);

/// A route's handler, bound to the session whose events it receives.
pub(super) struct BoundSession {
    pub(super) session: Session,
    pub(super) route: Arc<SessionRoute>,
    pub(super) bucket_owner: BucketOwner,
    pub(super) permissions: CachedPermissions,
    /// True if the session's own path is a channel of an `App`. Its messages then pass the gate as those to any channel
    /// do.
    pub(super) is_channel: bool,
    /// True once the handler's `ready` is known to be done, so that later messages need not lock the core
    /// to check.
    is_ready_done: AtomicBool,
    /// Lets one call at a time run `ready`, and keeps its refusal for the others.
    ready_refusal: tokio::sync::Mutex<Option<Box<Close>>>,
    /// True once this node has left a push to the next owner, because it shuts down. Later pushes must follow that one.
    pub(super) has_handed_over_push: AtomicBool,
    /// True once a handler has dismissed this client. Its connection has stayed open meanwhile, and may have sent more.
    is_dismissed: AtomicBool,
    /// False for a visitor, whose id names no session.
    pub(super) has_session: bool,
    /// The visit of a client without a session. It must not end before the handler has returned.
    _visit: Option<Visit>,
}

impl BoundSession {
    /// Binds the handler of `path` to the session `id`, without a guard's answer. `None` if no route of sessions
    /// matches.
    pub(super) fn new(
        directory: &Arc<ClusterLookup>,
        id: SessionId,
        path: &str,
        principal: Option<&Principal>,
    ) -> Option<Self> {
        let guard_answer = None;
        let (session, route) = directory.session_at(id, path, principal, guard_answer)?;
        Some(Self::of_route(session, route))
    }

    /// Binds the handler of the permit's topic to the session `id`, with the user and the guard's answer from the
    /// permit. `None` if no route of sessions matches.
    pub(super) fn admitted(
        directory: &Arc<ClusterLookup>,
        id: SessionId,
        permit: &AccessPermit,
    ) -> Option<Self> {
        let allowed = permit.allowed().cloned();
        let (session, route) =
            directory.session_at(id, permit.topic(), permit.principal(), allowed)?;
        Some(Self::of_route(session, route))
    }

    /// Binds a route's handler to a session.
    pub(super) fn of_route(session: Session, route: Arc<SessionRoute>) -> Self {
        let limiter = session.hub().gate().limiter();
        Self {
            bucket_owner: limiter.buckets_of(session.path(), session.id(), session.principal()),
            session,
            is_channel: route.handler().is_channel(),
            route,
            permissions: CachedPermissions::default(),
            is_ready_done: false.into(),
            ready_refusal: None.into(),
            has_handed_over_push: false.into(),
            is_dismissed: false.into(),
            has_session: true,
            _visit: None,
        }
    }

    /// Binds the handler of the permit's topic to a visitor: a client that makes one request without a session. `None`
    /// if no route of sessions matches.
    pub(super) fn for_visitor(
        directory: &Arc<ClusterLookup>,
        permit: &AccessPermit,
    ) -> Option<Self> {
        let id = permit.visitor().map_or_else(SessionId::random, |(id, _)| *id);
        let mut bound = Self::admitted(directory, id, permit)?;
        bound.bucket_owner = directory.hub.gate().limiter().sessionless_buckets(permit);
        bound.is_ready_done = true.into(); // The gate has called `ready`, or a guard has decided instead.
        bound.has_session = false;
        bound._visit = permit.visitor().map(|(_, visit)| Arc::clone(visit));
        Some(bound)
    }

    pub(super) fn id(&self) -> SessionId {
        self.session.id()
    }

    /// Passes a plain HTTP request to the handler. Returns its response, 500 if it panics, or `None` if it does not
    /// answer.
    ///
    /// A request that writes, such as a POST, first waits for the rate limits. If the handler answers it, it counts as
    /// one message against them.
    pub(super) async fn request(&self, request: Request<Bytes>) -> Option<Response<Bytes>> {
        let written_bytes = Some(request.body().len()).filter(|_| !request.method().is_safe());
        if written_bytes.is_some() {
            self.try_wait_for_rate().await;
        }
        let handler = self.route.handler();
        let answer =
            self.run_charging_new_topics(async { handler.request(&self.session, request).await });
        let answer = AssertUnwindSafe(answer).catch_unwind().await.unwrap_or_else(|panic| {
            let route = &*self.route.template;
            let panic = message_of(&*panic);
            error!(route, panic, "handler panicked, request answered with 500");
            Some(internal_error("the handler failed"))
        });
        if let (Some(bytes), Some(_)) = (written_bytes, &answer) {
            self.charge(bytes, clock::now());
        }
        answer
    }

    /// Ends the session because its handler has returned `close`, and records each waiting push that this drops.
    /// `running_push` is the push that the handler was running, if any.
    pub(super) fn abort(&self, close: Close, running_push: Option<&PushKey>) {
        let hub = self.session.hub();
        let denial = Denial::of_close(RefusalCause::Handler, close.clone());
        let aborted = hub.abort(self.id(), close, running_push);
        for push in aborted.dropped {
            let subject = self.sender_of(&push.message);
            hub.gate().refusals().record_dropped_push(&subject, &denial, aborted.is_connected);
            self.record_failure(Sent::Message(push.message), &denial.close().clone().into());
        }
    }

    /// Runs a call and records its duration. If the client has sent it, first waits for the rate limits of `buckets`.
    ///
    /// Skips the call if the application ends the session during that wait. If the call fails at the limit of topics,
    /// records that as a refusal.
    async fn serve<F>(
        &self,
        buckets: Option<BucketOwner>,
        call: impl FnOnce(Instant) -> F,
    ) -> Result<(), CallError>
    where
        F: Future<Output = Result<(), CallError>>,
    {
        let mut began = clock::now();
        if let Some(buckets) = buckets
            && self.must_wait(buckets, began)
        {
            if !Box::pin(self.try_wait_for(buckets, || self.subject())).await {
                return Ok(());
            }
            began = clock::now();
        }
        // `run_charging_new_topics` holds copies of its argument, so it gets a pointer.
        let result = self.run_charging_new_topics(pin!(call(began))).await;
        self.session.hub().counters().end_call(began);
        if let Err(error) = &result
            && error.kind() == FailureKind::TopicLimit
        {
            let _ = self.refuse(error);
        }
        result
    }

    /// Charges a client's message to its rate limits, and passes it to the handler of its path or of the channel that
    /// it names. A raw route's handler runs again, after a pause, while it asks for a retry.
    ///
    /// This is for what no node stores: a plain message, a POST that waits for its answer, or a Socket.IO event. A stored
    /// message goes to `push`.
    async fn message(
        &self,
        call: Call,
        buckets: BucketOwner,
        now: Instant,
    ) -> Result<(), CallError> {
        self.session.hub().counters().received();
        self.session.hub().gate().limiter().charge_message(buckets, call.bytes(), now);
        self.ensure_ready_called().await?;
        let sent = Sent::of(&call);
        let result = if self.is_dismissed.load(Ordering::Relaxed) {
            Err(Refusal::new("the session is over").with_code(code::FORBIDDEN).into())
        } else {
            let current = CurrentCall::unstored(self.id(), call.awaits_acknowledgement());
            let conclude = |result: &_| {
                self.note_dismissal();
                CurrentCall::with_tally(|tally| tally.conclude(result, now, clock::now()));
            };
            current.during(self.run_unstored(call).inspect(conclude)).await
        };
        result.inspect_err(|error| self.record_failure(sent, error))
    }

    /// Records whether the handler that has just returned has dismissed this client.
    pub(super) fn note_dismissal(&self) {
        if CurrentCall::has_dismissed_caller() {
            self.is_dismissed.store(true, Ordering::Relaxed);
        }
    }

    async fn run_unstored(&self, call: Call) -> Result<(), CallError> {
        if self.is_channel && !call.is_channel_envelope() {
            return Box::pin(self.call_own_channel(call)).await;
        }
        let Call::Message(message) = &call else {
            return self.route.handler().call(&self.session, call).await;
        };
        if call.is_channel_envelope() {
            // Without a key, the message is never retried or left to another node, which is what `None` would mean.
            // The future is boxed, so that other messages reserve no memory.
            let push = None;
            return Box::pin(self.handle_envelope(message, push)).await.unwrap_or(Ok(()));
        }
        let mut retries = Retries::default();
        loop {
            let result = self.call_handler(Call::Message(message.clone())).await;
            match retries.pause_after(&result, clock::now()) {
                Some(pause) if self.try_wait_before_retry(&result, pause).await => {}
                _ => return result,
            }
        }
    }

    /// Runs the handler once for a client's message.
    pub(super) async fn call_handler(&self, call: Call) -> Result<(), CallError> {
        CurrentCall::set_handler(&self.route.template, None);
        self.route.handler().call(&self.session, call).await
    }

    /// Passes an event of the session, other than a message or a push, to the handler. Skips `Detached` and `Resumed`
    /// if they are out of date. Before `Disconnect`, each of the session's channels gets `Unsubscribed`.
    async fn dispatch(&self, call: Call) -> Result<(), CallError> {
        let hub = self.session.hub();
        match call {
            Call::Ready => self.ready().await,
            // The client may have reconnected or left since this was queued. Report its current state.
            Call::Detached(_) => match hub.why_detached(self.id()) {
                Some(why) => {
                    // Pushes may still arrive from the session's last node, and their guards need the request.
                    if hub.read(|core| core.is_taking_over(self.id())) {
                        self.retain_http_request();
                    }
                    self.route.handler().call(&self.session, Call::Detached(why)).await
                }
                None => Ok(()),
            },
            Call::Resumed if hub.why_detached(self.id()).is_some() => Ok(()),
            Call::Subscribed(_) | Call::Unsubscribed(_) => {
                Box::pin(self.notify_channel_handler(call)).await
            }
            Call::Disconnect(_) if hub.gate().covers_any() => {
                for topic in hub.read(|core| core.replica().channels_of(self.id())) {
                    let _ = Box::pin(self.notify_channel_handler(Call::Unsubscribed(topic))).await; // The session is over.
                }
                self.route.handler().call(&self.session, call).await
            }
            _ => self.route.handler().call(&self.session, call).await,
        }
    }

    /// Calls a channel's handler with `Subscribed` or `Unsubscribed`. A panic during `Subscribed` ends the channel.
    async fn notify_channel_handler(&self, call: Call) -> Result<(), CallError> {
        let (Call::Subscribed(topic) | Call::Unsubscribed(topic)) = &call else { return Ok(()) };
        let principal = self.session.latest_principal();
        let channel = Self::new(self.session.directory(), self.id(), topic, principal.as_ref());
        let Some(channel) = channel else { return Ok(()) };
        let is_subscribing = matches!(call, Call::Subscribed(_));
        channel.call_channel_handler(call).await.unwrap_or_else(|Panicked| {
            if is_subscribing {
                self.end_channel(
                    channel.session.path().clone(),
                    Panicked.to_error().answer().to_refusal(),
                );
            }
            Ok(())
        })
    }

    /// Calls this channel's handler with a message from `sender`, the session at the path where the client is
    /// connected. If the channel has other rate limit buckets than that path, they are charged too.
    pub(super) async fn handle_channel_call(
        &self,
        sender: &Self,
        call: Call,
    ) -> Result<(), CallError> {
        if self.bucket_owner != sender.bucket_owner {
            if !self.try_wait_for_rate().await {
                return Ok(());
            }
            self.charge(call.bytes(), clock::now());
        }
        self.run_channel_call(call).await
    }

    /// Calls this channel's handler with a message that is charged already.
    pub(super) async fn run_channel_call(&self, call: Call) -> Result<(), CallError> {
        self.call_channel_handler(call)
            .await
            .unwrap_or_else(|panicked| Err(panicked.to_error().in_channel(self.session.path())))
    }

    /// Calls this channel's handler, and catches a panic.
    async fn call_channel_handler(&self, call: Call) -> Result<Result<(), CallError>, Panicked> {
        let calling = self.call_handler(call);
        let result = AssertUnwindSafe(self.run_charging_new_topics(calling)).catch_unwind().await;
        let result = result.map(|ran| ran.map_err(|error| error.in_channel(self.session.path())));
        result.map_err(|panic| {
            let (route, topic) = (&*self.route.template, self.session.path().as_str());
            let panic = message_of(&*panic);
            let panic = &*without_data(&panic);
            quietly(|| {
                error!(route, topic, panic, "handler of a channel panicked, session goes on")
            });
            Panicked
        })
    }

    /// Calls [`ready`](Self::ready) before a message, unless it is known to be done.
    pub(super) async fn ensure_ready_called(&self) -> Result<(), CallError> {
        if self.is_ready_done.load(Ordering::Relaxed) {
            Ok(())
        } else {
            Box::pin(self.ready()).await
        }
    }

    /// Calls the handler's `ready` for the session, unless a node has done so. If another node may be calling it now,
    /// first waits a while for that node. Fails if `ready` refuses the client, or if the session ended before it was
    /// ready.
    async fn ready(&self) -> Result<(), CallError> {
        let id = self.id();
        let hub = self.session.hub();
        let mut refusal = self.ready_refusal.lock().await;
        if let Some(close) = refusal.clone() {
            return Err((*close).into());
        }
        if hub.read(|core| may_be_ready_elsewhere(core, id)) {
            // Boxed, because this is rare, and the timer would enlarge every call's future.
            let ready_settled = hub.until_reported(|core| !may_be_ready_elsewhere(core, id));
            let _ = Box::pin(tokio::time::timeout(READY_ELSEWHERE_TIMEOUT, ready_settled)).await;
        }
        // `ready_flag` says whether a node has called `ready`. It is `None` if this node does not know the session.
        let (is_open, ready_flag) = hub.read(|core| {
            let replica = core.replica();
            (
                replica.session(id).is_some(),
                replica.session_or_closed(id).map(|record| record.ready),
            )
        });
        if ready_flag == Some(false) && !is_open {
            // `ready` may have refused the client on another node.
            return Err(FailedCall::new(
                CloseCode::Normal,
                "the session is over",
                "the session ended before it was ready",
            )
            .into());
        }
        if ready_flag == Some(false) {
            let ready = self.route.handler().call(&self.session, Call::Ready).await;
            if let Err(error) = ready {
                let close = self.refuse(&error);
                *refusal = Some(Box::new(close.clone()));
                return Err(close.into());
            }
            let has_topics = hub.with(|core, now| {
                core.set_ready(id, now);
                let topics = core.replica().topics();
                let mut joined = core.replica().topics_of(id).iter();
                joined.any(|&topic| !topics.get(topic).name.is_private())
            });
            if !has_topics {
                self.route.log_no_topics();
            }
        }
        // If this node does not know the session yet, it may be replicated here later and still need `ready`.
        self.is_ready_done.store(ready_flag.is_some(), Ordering::Relaxed);
        Ok(())
    }

    /// Records an error of `ready`. Any such error ends the session, because a session that has not joined its
    /// topics is useless.
    fn refuse(&self, error: &CallError) -> Close {
        let cause = if error.kind() == FailureKind::TopicLimit {
            RefusalCause::Topics
        } else {
            RefusalCause::Ready
        };
        let refusals = self.session.hub().gate().refusals();
        refusals
            .refuse(&self.subject(), Denial::of_close(cause, error.answer().clone()))
            .close()
            .clone()
    }

    /// Returns whether [`try_wait_for`](Self::try_wait_for) would wait.
    pub(super) fn must_wait(&self, buckets: BucketOwner, now: Instant) -> bool {
        let hub = self.session.hub();
        hub.load().is_behind(now) || hub.gate().limiter().wait(buckets, now).is_some()
    }

    /// Charges an ephemeral call to this channel's own rate, if it has one. The error is the rate that is used up.
    pub(super) fn charge_own_ephemeral_rate(
        &self,
        sender: &Self,
        call: &Call,
    ) -> Result<(), RefusalCause> {
        if self.bucket_owner != sender.bucket_owner {
            let limiter = self.session.hub().gate().limiter();
            let buckets = self.bucket_owner.for_ephemeral_calls();
            limiter.check(buckets, clock::now()).map_err(|denial| denial.cause())?;
            limiter.charge_message(buckets, call.bytes(), clock::now());
        }
        Ok(())
    }

    async fn try_wait_for_rate(&self) -> bool {
        self.try_wait_for(self.bucket_owner, || self.subject()).await
    }

    /// Waits until the node has capacity and the client's rate limits allow its next message. Returns false if the
    /// client is over its limits and the application has ended the session: the caller then drops the message, so that
    /// the backlog of a flooding client is not worked off.
    pub(super) async fn try_wait_for(
        &self,
        buckets: BucketOwner,
        subject: impl FnOnce() -> RefusedClient,
    ) -> bool {
        let directory = self.session.directory();
        directory.hub.load().wait_for_capacity().await;
        if directory.hub.gate().limiter().wait(buckets, clock::now()).is_none() {
            return true;
        }
        let is_dismissed = || {
            let closed = directory.hub.read(|core| core.replica().closed(self.id()));
            closed.is_some_and(|closed| closed.reason == CloseReason::Application)
        };
        if !is_dismissed() {
            Box::pin(directory.wait_for_rate_limits(buckets, &subject())).await;
        }
        !is_dismissed()
    }

    pub(super) fn charge(&self, bytes: usize, now: Instant) {
        self.session.hub().gate().limiter().charge_message(self.bucket_owner, bytes, now);
    }

    fn run_charging_new_topics<T>(&self, call: impl Future<Output = T>) -> impl Future<Output = T> {
        self.session.directory().run_charging_new_topics(self.bucket_owner, call)
    }

    /// Describes this client at its own path, for refusal statistics and logs.
    pub(super) fn subject(&self) -> RefusedClient {
        RefusedClient {
            route: Some(Arc::clone(&self.route.template)),
            topic: Some(self.session.path().clone()),
            principal: self.session.principal().cloned(),
            session: Some(self.id()),
        }
    }

    /// Describes this client in the channel to which it has sent a message.
    pub(super) fn sender_of(&self, message: &Message) -> RefusedClient {
        let topic = Envelope::topic_of(message).and_then(|name| TopicName::parse(name).ok());
        topic.map_or_else(|| self.subject(), |topic| self.refused_client_in(&topic))
    }

    /// Describes this client in one of its channels, for refusal statistics and logs.
    pub(super) fn refused_client_in(&self, topic: &TopicName) -> RefusedClient {
        let route = self.session.directory().table.sessions_at(topic);
        let route = route.map(|route| Arc::clone(&route.template));
        RefusedClient { route, topic: Some(topic.clone()), ..self.subject() }
    }
}

/// The handler of a channel has panicked, which fails only that call.
struct Panicked;

impl Panicked {
    fn to_error(&self) -> CallError {
        let failed = FailedCall::new(CloseCode::Internal, "the handler failed", "it has panicked");
        failed.or_code(code::INTERNAL).into()
    }
}

impl Drop for BoundSession {
    fn drop(&mut self) {
        self.session.directory().requesters.release(self.id());
    }
}

impl BoundHandler for BoundSession {
    /// Each kind of call has a future of its own, so that the frequent ones allocate no room for the others.
    fn call(&self, call: Call) -> BoxFuture<'_, Result<(), CallError>> {
        match call {
            Call::Push(queue) => {
                Box::pin(self.serve(Some(self.bucket_owner), move |_| self.push(queue)))
            }
            _ if call.is_message() => {
                let buckets = match self.order_of(&call) {
                    Order::Ephemeral(_) => self.bucket_owner.for_ephemeral_calls(),
                    _ => self.bucket_owner,
                };
                Box::pin(self.serve(Some(buckets), move |now| self.message(call, buckets, now)))
            }
            _ => Box::pin(self.serve(None, |_| self.dispatch(call))),
        }
    }

    fn order_of(&self, call: &Call) -> Order {
        match call {
            Call::Push(queue) => Order::In(*queue),
            Call::Message(message) => Envelope::topic_of(message)
                .filter(|topic| self.session.directory().table.is_channel(topic))
                .map_or(Order::SESSION, |topic| Order::Ephemeral(PushQueue::of_channel(topic))),
            Call::Disconnect(_) => Order::Last,
            _ => Order::SESSION,
        }
    }

    fn end(&self, close: Close) {
        self.abort(close, None);
    }

    fn record_displaced(&self, call: &Call) {
        let Call::Message(message) = call else { return };
        let subject = self.sender_of(message);
        let why = "too many calls of its client wait for a handler";
        self.record_dropped_fleeting(&subject, RefusalCause::Handler, why);
    }

    /// Logs a handler's error, refusal or panic, under the route of the channel that failed or else the session's own.
    /// Repeated causes are throttled, and carry a count. The session's id is shortened to eight characters.
    fn log(&self, fault: HandlerFault<'_>) {
        let channel = match fault {
            HandlerFault::Error(error) => error.channel(),
            HandlerFault::Panic(_) => None,
        };
        let table = &self.session.directory().table;
        let failed_route =
            channel.and_then(|topic| table.sessions_at(topic)).unwrap_or(&self.route);
        let route = &*failed_route.template;
        let session = self.has_session.then(|| self.session.id().to_string());
        let session = session.as_ref().map(|id| &id[..8]);
        let principal = self.session.principal().map(Principal::as_str);
        let topic = channel.unwrap_or_else(|| self.session.path()).as_str();
        match fault {
            HandlerFault::Error(CallError::EndsSession {
                close: Close { code, reason, .. },
                ..
            }) => {
                if let Some(sessions) =
                    failed_route.close_warnings.count(reason, principal, clock::now())
                {
                    warn!(route, topic, principal, session, ?code, %reason, sessions, "handler ended the session");
                }
            }
            HandlerFault::Error(CallError::Failed(failed)) => {
                let cause = &*without_data(&failed.cause);
                if failed.is_refusal() {
                    debug!(route, topic, principal, session, cause, "message refused");
                } else if let Some(messages) =
                    failed_route.failure_warnings.count(cause, principal, clock::now())
                {
                    warn!(
                        route,
                        topic,
                        principal,
                        session,
                        cause,
                        messages,
                        "handler failed, session goes on"
                    );
                }
            }
            HandlerFault::Panic(panic) => {
                let panic = &*without_data(panic);
                let close = Close::new(CloseCode::Internal, format!("it panicked: {panic}"));
                self.record_failure(Sent::Unknown, &close.into());
                error!(
                    route,
                    topic, principal, session, panic, "handler panicked, session closed (1011)"
                );
            }
        }
    }
}

impl ClusterLookup {
    /// Waits until a client's rate limits allow its next message, or the node shuts down.
    pub(super) async fn wait_for_rate_limits(
        &self,
        bucket_owner: BucketOwner,
        subject: &RefusedClient,
    ) {
        let gate = self.hub.gate();
        while let Some((wait, cause)) = gate.limiter().wait(bucket_owner, clock::now()) {
            gate.refusals().slow(subject, cause);
            if self.clients.until_cancelled(tokio::time::sleep(wait)).await.is_none() {
                return;
            }
        }
    }

    /// Runs a handler's `call`, and counts the topics that it creates against the client's rate limit for new topics.
    pub(super) async fn run_charging_new_topics<T>(
        &self,
        bucket_owner: BucketOwner,
        call: impl Future<Output = T>,
    ) -> T {
        let (result, topics) = counting_topics(call).await;
        if topics > 0 {
            self.hub.gate().limiter().charge_topics(bucket_owner, topics, clock::now());
        }
        result
    }
}

/// Returns whether another node may have called `ready` for a session without this node knowing yet. A client can
/// arrive before that fact is replicated.
fn may_be_ready_elsewhere(core: &Core, id: SessionId) -> bool {
    core.replica().session(id).is_some_and(|session| {
        !session.ready && (core.is_linked(session.claim.node) || core.is_taking_over(id))
    })
}
