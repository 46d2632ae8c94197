//! The runtime of a node: the core behind its lock, and the node's gate, tasks, handlers, filters, store
//! thread and statistics.
//!
//! Every change goes through [`Hub::change`]: lock, act, collect the outputs, unlock, wake. While the
//! lock is held, nothing is awaited, no task is woken, and no application code runs: no handler, no
//! filter, and no subscriber of log lines. So a panic under the lock is a bug in the core. The core
//! cannot be trusted after that, and the node fails.
//!
//! The clients of a busy topic read under that topic's own lock instead: see [`lending`].

mod access;
mod application;
#[cfg_attr(not(feature = "live"), expect(dead_code, reason = "only `live` asks devices"))]
mod asked_questions;
mod attachment_steps;
#[cfg(feature = "control")]
mod awaited;
mod call_counts;
mod channel_kind;
mod channel_news;
mod cluster_view;
mod condition;
pub(crate) mod connection;
mod cork;
mod counters;
mod deferred_work;
mod disconnects;
#[cfg(feature = "socketio")]
mod event;
mod failed_calls;
mod failing;
mod fan_out;
mod filters;
mod gate;
mod joined;
mod joining;
mod lending;
mod load;
mod mailbox;
mod members;
mod missed_ends;
pub(crate) mod own_work;
#[cfg(feature = "tables")]
mod peer_streams;
mod presence;
mod push_scope;
mod questions;
mod reachability;
mod rechecks;
mod renewals;
mod safety;
pub(crate) mod shared_state;
mod socket_queue;
mod statistics;
mod store_writer;
mod sweeper;
pub(crate) mod traces;
mod waiting;
mod warnings;
mod watched_files;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    panic::resume_unwind,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicU64, Ordering},
    },
    task::Waker,
    thread,
    time::{Duration, Instant},
};

use parking_lot::{Mutex, RwLock};
use rustc_hash::FxHashMap;
use tokio::sync::{Notify, broadcast, oneshot};
use tokio_util::task::TaskTracker;
use tracing::Span;

use crate::{
    base::{Tasks, clock},
    id::{NodeId, SessionId, TopicName},
    proto::{
        Attached, AttachmentKey, AudienceKey, Batch, ClientLocation, Close, Core, CoreLimits,
        Deadlines, Demand, Detachment, NodeEvent, Post, PostKey, Posted, PublicUrls, Reach,
        SessionRecord, SubscriptionKey, Verdict, WatchKey,
    },
};
use condition::ConditionCopy;
use connection::{ClientRequest, Connection, Transport};
use counters::Samples;
use deferred_work::Writer;
use failed_calls::FailedCalls;
use failing::OnDrop;
use fan_out::DirectWrites;
use gate::note_opened_topics;
use lending::{LiveTopics, SharedLoan};
use presence::{PresenceBoard, PresenceView};
use statistics::Counters;

#[cfg(feature = "live")]
pub(crate) use self::condition::NotReady;
pub(crate) use self::{
    application::{Application, BareSocketParts},
    call_counts::{CallTally, CallTotals},
    fan_out::FanOutTarget,
    filters::{Filters, Named},
    gate::{
        AccessPermit, Allowed, Arrival, BucketOwner, Cause as RefusalCause, Denial, DryRun, Gate,
        GatedMailbox, Granted, GuardedRoute, HeldPage, Intent, REUSED_FOR, RefusedClient,
        Requester, RouteGuards, UserKeys, Validity, Visit, counting_topics,
    },
    joining::JoinStatus,
    load::{Load, LoadFigures},
    mailbox::{
        AccessNews, BoundHandler, Call, EventReceivers, HandlerCall, HandlerFault, Handlers,
        IsIdle, Mailbox, MailboxFull, Order,
    },
    members::{member_facts, redirect_close},
    missed_ends::MissedEnd,
    push_scope::{
        AnswerSlot, CurrentCall, PushScope, current_push, current_question, set_answered,
    },
    reachability::{FailedLookup, Links, Reachability},
    safety::NotSafe,
    socket_queue::{QueueClosed, SocketCall, SocketQueue, SocketWrite, Subprotocol},
    store_writer::StoreWriter,
    warnings::{ActiveWarnings, Incident, Warnings},
    watched_files::{FileKind, WatchedFiles},
};
pub use self::{
    filters::{Filter, FilterError, FilterInfo},
    gate::{Access, Rate, Rates},
    socket_queue::WebSocketEnd,
    statistics::{Browser, Connections, Statistics, Times},
};
pub use crate::proto::{InvalidPattern, wire::rows::Rows};
pub(crate) use crate::{message::Refusal, proto::Pattern};
pub(crate) use attachment_steps::WantedMark;
#[cfg(feature = "live")]
pub(crate) use call_counts::CallCounts;
#[cfg(feature = "control")]
pub(crate) use call_counts::RECENT_FOR;
pub(crate) use channel_kind::{ChannelKind, ChannelKinds};
pub(crate) use channel_news::{send_outcome, send_push_failure};
pub(crate) use cork::PushCork;
pub(crate) use counters::CountedSocket;
#[cfg(feature = "socketio")]
pub(crate) use event::{Acknowledge, DecodedEvent, Emitted, EventForm, Payload, Rejection, split};
pub(crate) use gate::CATCH_UP_TIMEOUT;
#[cfg(feature = "live")]
pub(crate) use gate::{ChannelGuard, Renewals, ShowError, Template, show, warn_of_failed_sign_in};
pub(crate) use gate::{
    GuardAnswer, GuardCheck, GuardedConnection, RequestCopy, Right, RunPurpose, SLOW_GUARD,
    hide_if_left,
};
#[cfg(feature = "sqlx-0_9")]
pub(crate) use joined::JoinedMark;
pub(crate) use lending::LastLoan;
#[cfg(feature = "tables")]
pub(crate) use peer_streams::{Dial, PeerStream};
pub(crate) use presence::{LISTED, OnlineFeed, Presence, PresenceFeed, PresenceSharing};
pub use presence::{OnlineChange, PresenceChange};
#[cfg(feature = "control")]
pub(crate) use watched_files::FileReport;

/// How many node events are buffered. A receiver that lags further behind misses some.
const MAX_FOLLOWED: usize = 4_096;

/// How long the thread that talks to peers waits for the lock before it turns to its other tasks.
const LOCK_WAIT: Duration = Duration::from_millis(1);

/// When a handler of an `App` is cancelled. A page waits 30 s for an answer.
pub(crate) const HANDLER_TIME_LIMIT: Duration = Duration::from_secs(25);

/// How often a client receives a heartbeat by default. It is below the 30 s after which proxies time out.
pub(crate) const HEARTBEAT: Duration = Duration::from_secs(25);

/// The reason that a client receives when its credential has expired.
pub(crate) const EXPIRED: &str = "the credential has expired; connect again with a new one";

/// What an application must do before it may write to a map or a table.
pub(crate) const NO_STORE: &str = "a restart would empty the maps and tables, because the node has no store: add `.store(\"data\")` to its \
    builder, or set EXOSPHERE_STORE. If they may be lost, add `.memory_only()`, or set EXOSPHERE_MEMORY_ONLY=true";

/// The kinds of the warnings about tables, besides `clock`.
#[cfg(any(feature = "control", feature = "tables"))]
pub(crate) const TABLE_WARNINGS: [&str; 4] = ["no_majority", "no_spare", "set_aside", "tables"];

/// The next step of an attachment.
#[derive(Debug)]
pub(crate) enum AttachmentStep {
    /// Write the batch. `now` saves reading the clock again.
    Write { now: Instant },
    /// Close the connection, and send this close to the client.
    End(Close),
}

/// The node's core behind its lock, with what the runtime adds to it.
#[derive(Debug)]
pub(crate) struct Hub {
    id: NodeId,
    tasks: Tasks,
    counters: Counters,
    failed_calls: FailedCalls,
    load: Load,
    /// Broadcasts node events to the receivers from `follow`.
    event_sender: broadcast::Sender<NodeEvent>,
    state: Mutex<LockedState>,
    lanes: deferred_work::AllLanes,
    direct_writes: DirectWrites,
    changes: waiting::ChangeSignal,
    sweeper_wakeup: Notify,
    core_news: Notify,
    /// Notified when takeovers start waiting for the previous owners of their sessions.
    takeover_wakeup: Notify,
    handlers: Handlers,
    heartbeat_millis: AtomicU64,
    filters: Filters,
    gate: Gate,
    /// Changed under the lock, and read without it.
    removals: Arc<gate::Removals>,
    join_status: Arc<JoinStatus>,
    condition: ConditionCopy,
    warnings: Warnings,
    watched_files: WatchedFiles,
    public_urls: RwLock<PublicUrls>,
    /// The writers of text streams on this node.
    writers: TaskTracker,
    pub(crate) own_work: own_work::OwnWork,
    /// The pushes whose handlers run on this node.
    running_pushes: TaskTracker,
    /// Counts the running handlers of an `App`, which end by themselves.
    app_runs: TaskTracker,
    #[cfg(feature = "control")]
    awaited: awaited::LastCount,
    /// The thread that writes the store, if there is one.
    store_writer: OnceLock<StoreWriter>,
    /// False if the application has chosen neither a store nor memory for its maps.
    keeps_maps: bool,
    /// The kind and the text of each current warning about tables.
    table_warnings: Mutex<Vec<(&'static str, String)>>,
}

/// Everything that the hub's lock guards: the core, and the tasks and callers that wait for it.
#[derive(Debug)]
struct LockedState {
    core: Core,
    /// One for each task that serves an attachment, until that task drops the attachment.
    ///
    /// A slot outlives the core's attachment, so that the task learns why that ended. The core may reuse the key's
    /// index in the meantime, so this cannot be a `Vec` with that index.
    /// The hasher needs no defence against chosen keys, because this node assigns them by counting.
    slots: FxHashMap<AttachmentKey, AttachmentSlot>,
    live_topics: LiveTopics,
    /// The tasks that wait for messages, at most one for each subscription.
    subscriber_wakers: BTreeMap<SubscriptionKey, Waker>,
    /// Callers that wait for the outcome of a message.
    verdict_waiters: BTreeMap<WatchKey, oneshot::Sender<Verdict>>,
    /// Callers that wait for the outcome of a post.
    post_waiters: BTreeMap<PostKey, oneshot::Sender<Posted>>,
    questions: questions::OpenQuestions,
    /// For each audience in use, notified when a person joins or leaves.
    audiences: BTreeMap<AudienceKey, Arc<Notify>>,
    /// The latest presence frame and its viewers, by topic.
    presence_boards: BTreeMap<TopicName, PresenceBoard>,
    removals: Arc<gate::Removals>,
    missed_ends: missed_ends::MissedEnds,
    /// The close that new attachments receive, once the node turns clients away.
    shutdown_close: Option<Close>,
    /// Calls that are buffered until the [handlers](Hub::set_handlers) are set. `None` after that.
    buffered_calls: Option<Vec<(SessionRecord, Call)>>,
    /// The attachments whose credentials expire, ordered by expiry time.
    expiries: BTreeSet<(Instant, AttachmentKey)>,
    /// When the grants of each attachment must be reviewed.
    reviews: Deadlines<AttachmentKey>,
    /// When the sweeper runs next.
    sweep_at: Option<Instant>,
    /// Latency samples.
    samples: Samples,
    /// When the lock was taken.
    now: Instant,
}

/// The runtime's part of an attachment.
#[derive(Debug)]
struct AttachmentSlot {
    session: SessionId,
    waker: Option<Waker>,
    /// The connection, if messages can be written to it without its task.
    writable: Option<Weak<dyn FanOutTarget>>,
    /// The loan of its reader to a busy topic, which the core may have ended.
    loan: Option<Arc<SharedLoan>>,
    ended: Option<Close>,
    /// True if the session is detached, and the connection stays open only [for an answer](rechecks).
    awaits_last_answer: bool,
    /// The messages to write before `ended`. Once they are taken, it stays empty until the close is taken, too.
    final_messages: Option<Box<Batch>>,
    /// What must be safe before the connection may write its last answers, and end.
    last_demand: Option<Demand>,
    connection: Connection,
    request: Option<ClientRequest>,
    /// When the client attached.
    attached_at: Instant,
    /// When the client's credential expires.
    expires_at: Option<Instant>,
    /// The client's presence updates, if it has requested them.
    view: Option<Box<PresenceView>>,
    /// The client's network location, if it has asked for the list of nodes.
    location: Option<ClientLocation>,
}

impl Hub {
    /// Creates the hub of node `id`.
    pub(crate) fn new(id: NodeId, limits: CoreLimits, tasks: Tasks) -> Self {
        let core = Core::new(id, limits);
        let removals = Arc::default();
        let now = clock::now();
        Self {
            id,
            tasks,
            condition: ConditionCopy::new(&core, now),
            counters: Counters::default(),
            failed_calls: FailedCalls::default(),
            load: Load::new(),
            event_sender: broadcast::Sender::new(MAX_FOLLOWED),
            state: Mutex::new(LockedState {
                core,
                slots: HashMap::default(),
                live_topics: LiveTopics::default(),
                subscriber_wakers: Default::default(),
                verdict_waiters: BTreeMap::new(),
                post_waiters: BTreeMap::new(),
                questions: Default::default(),
                audiences: BTreeMap::new(),
                presence_boards: BTreeMap::new(),
                removals: Arc::clone(&removals),
                missed_ends: Default::default(),
                shutdown_close: None,
                buffered_calls: Some(Vec::new()),
                expiries: BTreeSet::new(),
                reviews: Deadlines::default(),
                sweep_at: None,
                samples: Samples::default(),
                now,
            }),
            lanes: Default::default(),
            direct_writes: DirectWrites::default(),
            changes: Default::default(),
            sweeper_wakeup: Notify::new(),
            core_news: Notify::new(),
            takeover_wakeup: Notify::new(),
            handlers: Handlers::default(),
            watched_files: WatchedFiles::default(),
            heartbeat_millis: AtomicU64::new(HEARTBEAT.as_millis() as u64),
            filters: Filters::default(),
            gate: Gate::default(),
            removals,
            join_status: Arc::default(),
            warnings: Default::default(),
            public_urls: RwLock::default(),
            writers: TaskTracker::new(),
            own_work: own_work::OwnWork::default(),
            running_pushes: TaskTracker::new(),
            app_runs: TaskTracker::new(),
            #[cfg(feature = "control")]
            awaited: awaited::LastCount::default(),
            store_writer: OnceLock::new(),
            keeps_maps: true,
            table_warnings: Mutex::default(),
        }
    }

    /// Sets whether the application may write to maps.
    pub(crate) fn with_maps(mut self, keeps_maps: bool) -> Self {
        self.keeps_maps = keeps_maps;
        self
    }

    #[cfg(feature = "live")]
    pub(crate) fn keeps_maps(&self) -> bool {
        self.keeps_maps
    }

    /// Returns the id of this node.
    pub(crate) fn id(&self) -> NodeId {
        self.id
    }

    /// Returns the status of this node's search for its cluster.
    pub(crate) fn join_status(&self) -> &Arc<JoinStatus> {
        &self.join_status
    }

    pub(crate) fn warnings(&self) -> &Warnings {
        &self.warnings
    }

    #[cfg(feature = "tables")]
    pub(crate) fn set_table_warnings(&self, warnings: Vec<(&'static str, String)>) {
        *self.table_warnings.lock() = warnings;
    }

    pub(crate) fn table_warnings(&self) -> Vec<(&'static str, String)> {
        self.table_warnings.lock().clone()
    }

    pub(crate) fn watched_files(&self) -> &WatchedFiles {
        &self.watched_files
    }

    /// Returns the tasks of this node.
    pub(crate) fn tasks(&self) -> &Tasks {
        &self.tasks
    }

    /// Runs `act` on the core, and then does the work that follows from it.
    ///
    /// Also notes how many topics `act` has created, for the rate limit on new topics, and whether the current call has
    /// written. Samples the latency of a message that `act` has published.
    ///
    /// # Panics
    ///
    /// Panics if `act` does. The node then [fails](failing).
    pub(crate) fn with<T>(&self, act: impl FnOnce(&mut Core, Instant) -> T) -> T {
        self.change(|state, now| {
            let opened_before = state.core.replica().topics().opened();
            let journal_before = state.core.demand(Reach::Copies);
            let value = act(&mut state.core, now);
            if state.core.demand(Reach::Copies) != journal_before {
                CurrentCall::try_note_write(Reach::Copies);
            }
            match state.core.replica().topics().opened() - opened_before {
                0 => {}
                topics => note_opened_topics(topics),
            }
            if self.counters.is_on() {
                state.samples.sample_published(&mut state.core, now);
            }
            value
        })
    }

    /// Does the same as [`with`](Self::with), but lets other tasks of this thread run while the lock is busy. This is
    /// for the thread that talks to peers, whose heartbeats must not wait for the lock. If a few clients have new
    /// messages afterwards, this thread [writes to them](DirectWrites).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that `act` has not run.
    pub(crate) async fn with_core_yielding<T>(
        &self,
        act: impl FnOnce(&mut Core, Instant) -> T,
    ) -> T {
        loop {
            if let Some(state) = self.state.try_lock_for(LOCK_WAIT) {
                let done = self.change_under_lock(state, Writer::Caller, |state, now| {
                    act(&mut state.core, now)
                });
                return done.unwrap_or_else(|panic| resume_unwind(panic));
            }
            tokio::time::sleep(LOCK_WAIT).await;
        }
    }

    /// Locks, runs `act`, collects the core's outputs, unlocks, and carries them out.
    fn change<T>(&self, act: impl FnOnce(&mut LockedState, Instant) -> T) -> T {
        self.try_change(act).unwrap_or_else(|panic| resume_unwind(panic))
    }

    /// Does the same as [`change`](Self::change) for a `drop`, which must not panic. It may ignore the error,
    /// because the node has already failed then.
    fn try_change<T>(&self, act: impl FnOnce(&mut LockedState, Instant) -> T) -> thread::Result<T> {
        self.change_under_lock(self.state.lock(), Writer::Tasks, act)
    }

    /// Changes the slot of an attachment, if there is one, and wakes its task.
    fn change_slot(&self, key: AttachmentKey, act: impl FnOnce(&mut AttachmentSlot)) {
        let waker = self.locked(|state| {
            let slot = state.slots.get_mut(&key)?;
            act(slot);
            slot.interrupt()
        });
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Lets the [fan-out loop](fan_out) write the messages of an attachment to its connection.
    pub(crate) fn set_writable(&self, key: AttachmentKey, connection: Weak<dyn FanOutTarget>) {
        self.change_slot(key, |slot| slot.writable = Some(connection));
    }

    /// Reads the core. This is cheaper than [`with`](Self::with), because no outputs are collected.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&Core) -> T) -> T {
        self.locked(|state| read(&state.core))
    }

    /// Attaches a client whose request has not waited.
    #[cfg(test)]
    pub(crate) fn attach(
        &self,
        resume_id: Option<SessionId>,
        new_id: SessionId,
        permit: &AccessPermit,
        connection: Connection,
        request: Option<ClientRequest>,
    ) -> Attached {
        self.attach_after(Duration::ZERO, resume_id, new_id, permit, connection, request)
    }

    /// Attaches a client that has passed the gate, and has `waited` for this node to catch up: see [`Core::attach`].
    ///
    /// `resume_id` is the session that the client wants to resume, and `new_id` is the id for a new one if it cannot.
    pub(crate) fn attach_after(
        &self,
        waited: Duration,
        resume_id: Option<SessionId>,
        new_id: SessionId,
        permit: &AccessPermit,
        connection: Connection,
        request: Option<ClientRequest>,
    ) -> Attached {
        self.change(|state, now| {
            let (path, holder) = (permit.topic(), permit.holder());
            let attached = state.core.attach_after(waited, resume_id, new_id, path, holder, now);
            let slot = AttachmentSlot {
                session: attached.session,
                waker: None,
                writable: None,
                loan: None,
                ended: state.shutdown_close.clone(),
                final_messages: None,
                last_demand: None,
                awaits_last_answer: false,
                connection,
                request,
                attached_at: now,
                expires_at: None,
                view: None,
                location: None,
            };
            state.slots.insert(attached.key, slot);
            permit.grant(&mut state.core, attached.session, now);
            // A removal or a recheck may have come too early to find this connection.
            if !permit.validity(self).is_valid() {
                state.demand_sign_in(attached.key, now);
            }
            if matches!(
                connection.transport,
                Transport::SocketIoPolling | Transport::SocketIoWebSocket
            ) {
                state.core.keep_one_order(attached.key);
            }
            self.counters.opened(Some(connection.transport));
            if !attached.resumed {
                self.counters.begun();
            }
            attached
        })
    }

    /// Detaches a client whose connection is gone: see [`Core::detach`]. If this node sent the
    /// client to another node, that counts as the reason instead of `why`.
    ///
    /// Never panics, because it is called from `drop`, perhaps during a panic.
    pub(crate) fn detach(&self, key: AttachmentKey, why: Detachment) {
        self.detach_for(key, why, None);
    }

    /// Does the same as [`detach`](Self::detach), but keeps the session for `at_most`. Calls the handler's `detached`
    /// if the session continues without a client.
    ///
    /// If this node has sent the client away, that reason replaces `why`. The session is never kept longer than the
    /// node's own limit, which also applies if `at_most` is `None`.
    pub(crate) fn detach_for(
        &self,
        key: AttachmentKey,
        why: Detachment,
        at_most: Option<Duration>,
    ) {
        let disconnects::RemovedSlot { session, sent_away_reason } = self.remove_slot(key);
        let why = sent_away_reason.unwrap_or(why);
        let has_left = why == Detachment::Lost && session.is_some_and(|id| self.has_left(id));
        self.counters.detached(if has_left { Detachment::Left } else { why });
        let call = self.try_change(|state, now| {
            let keep_for = state.core.limits().session_kept.min(at_most.unwrap_or(Duration::MAX));
            state.core.detach(key, why, keep_for, now);
            let (session, why) = state.detached_session(session?)?;
            Some((session.clone(), Call::Detached(why)))
        });
        self.call(call.unwrap_or_default());
    }

    /// Returns the filters that messages pass through.
    pub(crate) fn filters(&self) -> &Filters {
        &self.filters
    }

    /// Returns how often clients receive heartbeats.
    pub(crate) fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.heartbeat_millis.load(Ordering::Relaxed))
    }

    /// Sets how often clients that connect from now on receive heartbeats.
    pub(crate) fn set_heartbeat(&self, every: Duration) {
        let millis = u64::try_from(every.as_millis()).unwrap_or(u64::MAX);
        self.heartbeat_millis.store(millis, Ordering::Relaxed);
    }

    /// Returns how a session's client is connected here, if it is.
    pub(crate) fn connection_of(&self, session: SessionId) -> Option<Connection> {
        self.locked(|state| Some(state.slot_of(session)?.connection))
    }

    /// Returns the request with which a session's client connected here, if it is connected here.
    pub(crate) fn request_of(&self, session: SessionId) -> Option<ClientRequest> {
        self.locked(|state| state.slot_of(session)?.request.clone())
    }

    /// Waits until a takeover needs an answer from a session's previous owner: see [`Core::asked`].
    pub(crate) async fn asked(&self) {
        self.takeover_wakeup.notified().await;
    }

    /// Waits until `condition` returns true for the core. `condition` is called again only after peers or the disk
    /// have reported something, so its result must not depend on anything else.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub(crate) async fn until_reported(&self, condition: impl Fn(&Core) -> bool) {
        self.until_state(&self.core_news, move |state| condition(&state.core)).await;
    }

    /// Waits until `condition` returns true. `condition` is called again each time that `changed` is notified.
    async fn until_state(&self, changed: &Notify, condition: impl Fn(&LockedState) -> bool) {
        loop {
            let mut changed = std::pin::pin!(changed.notified());
            changed.as_mut().enable();
            if self.locked(|state| condition(state)) {
                return;
            }
            changed.await;
        }
    }

    /// Waits for the outcome of a message. `watch` tells the core what to wait for, and returns the key under which the
    /// core reports the outcome. Returns `None` if the node ends first.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future ends the watch.
    pub(crate) async fn watch(&self, watch: impl FnOnce(&mut Core) -> WatchKey) -> Option<Verdict> {
        let (sender, verdict) = oneshot::channel();
        let key = self.change(|state, _| {
            let key = watch(&mut state.core);
            state.verdict_waiters.insert(key, sender);
            key
        });
        let _unwatch = OnDrop(self, |state: &mut LockedState| {
            state.core.unwatch(key);
            state.verdict_waiters.remove(&key);
        });
        self.receive(verdict).await
    }

    /// Passes a client's post to the core, and waits for the outcome: see [`Core::post`].
    ///
    /// A post holds a client's messages and confirmations, in a request apart from its connection.
    /// Returns `Posted::Later` if the node ends first.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not withdraw the post: it may still be carried out.
    pub(crate) async fn post(&self, _: &AccessPermit, post: Post) -> Posted {
        let (sender, posted) = oneshot::channel();
        let key = self.change(|state, now| {
            let key = state.core.post(post, now);
            state.post_waiters.insert(key, sender);
            key
        });
        let _forget = OnDrop(self, |state: &mut LockedState| {
            state.core.forget_post(key);
            state.post_waiters.remove(&key);
        });
        self.receive(posted).await.unwrap_or(Posted::Later)
    }

    /// Waits for a result of the core. Returns `None` if the node ends first.
    async fn receive<T>(&self, result: oneshot::Receiver<T>) -> Option<T> {
        tokio::select! {
            biased;
            result = result => result.ok(),
            () = self.tasks.cancelled() => None,
        }
    }

    /// Sets the handlers, which run in `span`, and passes them the calls that were buffered so far.
    pub(crate) fn set_handlers(&self, receivers: Weak<dyn EventReceivers>, span: Span) {
        self.handlers.set(receivers, span);
        let buffered_calls = self.locked(|state| state.buffered_calls.take());
        self.call(buffered_calls.unwrap_or_default());
    }

    /// Queues each call for the handler of its session, and counts the sessions that have ended. Queues nothing once
    /// the node has ended.
    fn call(&self, calls: impl IntoIterator<Item = (SessionRecord, Call)>) {
        for (session, call) in calls {
            if let Call::Disconnect(reason) = call {
                self.counters.closed(reason);
            }
            if !self.tasks.is_cancelled() {
                self.handlers.call(&session, call);
            }
        }
    }

    /// Sets the thread that writes the store from now on. Only the first call has an effect.
    pub(crate) fn set_store_writer(&self, store_writer: StoreWriter) {
        self.store_writer.get_or_init(|| store_writer).wake();
    }

    /// Returns the thread that writes the store, if there is one.
    pub(crate) fn store_writer(&self) -> Option<&StoreWriter> {
        self.store_writer.get()
    }

    /// Flushes and closes the store. Waits for `at_most` at most.
    pub(crate) async fn close_store(&self, at_most: Duration) {
        if let Some(store_writer) = self.store_writer.get() {
            self.with(|core, now| core.flush_progress(now));
            store_writer.close(at_most).await;
        }
    }
}

impl Drop for Hub {
    fn drop(&mut self) {
        if let Some(store_writer) = self.store_writer.get() {
            store_writer.wake(); // So that its thread ends.
        }
    }
}

impl LockedState {
    /// Keeps a connection from ending until `demand` is met, and wakes it then.
    fn hold_end(&mut self, key: AttachmentKey, demand: Demand) {
        if let Some(slot) = self.slots.get_mut(&key) {
            slot.last_demand = Some(slot.last_demand.map_or(demand, |earlier| earlier.and(demand)));
            self.core.wake_when_safe(key, demand);
        }
    }

    /// Returns the slot of a session whose client is attached here.
    fn slot_of(&mut self, session: SessionId) -> Option<&mut AttachmentSlot> {
        self.slots.get_mut(&self.core.attachment_of(session)?)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::{
        id::TopicName,
        proto::{Position, Recipients},
    };

    #[tokio::test]
    async fn a_local_publish_does_not_wake_a_task_that_waits_for_peers() {
        let hub = Hub::new(NodeId::from_bits(1), CoreLimits::default(), Tasks::default());
        let (checks, peer) = (Cell::new(0), NodeId::from_bits(2));
        let waits = hub.until_reported(|core| {
            checks.set(checks.get() + 1);
            core.is_linked(peer)
        });
        let happens = async {
            let topic = TopicName::parse("/a").unwrap();
            for _ in 0..100 {
                let to = Recipients::Everyone;
                hub.with(|core, now| core.publish(&topic, to, "m".into(), now)).unwrap();
                tokio::task::yield_now().await;
            }
            assert_eq!(checks.get(), 1);
            hub.with(|core, now| core.handle_link_up(peer, Position::new(), now));
        };
        tokio::join!(waits, happens);
        assert_eq!(checks.get(), 2);
    }

    #[tokio::test]
    async fn a_wait_for_replication_ends_when_it_is_dropped_or_the_node_shuts_down() {
        let hub = Hub::new(NodeId::from_bits(1), CoreLimits::default(), Tasks::default());
        hub.with(|core, now| core.handle_live(NodeId::from_bits(2), now));
        let topic = TopicName::parse("/a").unwrap();
        let publish = |core: &mut Core, now| {
            core.publish(&topic, Recipients::Everyone, "m".into(), now).unwrap()
        };
        let id = hub.with(publish);
        let mut waits = Box::pin(hub.watch(|core| core.watch_stored(id, 1)));
        tokio::select! {
            biased;
            verdict = &mut waits => panic!("{verdict:?}"),
            () = tokio::task::yield_now() => {}
        }
        assert_eq!(hub.state.lock().verdict_waiters.len(), 1);
        drop(waits);
        assert!(hub.state.lock().verdict_waiters.is_empty());
        let (verdict, ()) = tokio::join!(
            hub.watch(|core| core.watch_stored(id, 1)),
            hub.tasks().shutdown(std::time::Duration::from_secs(1)),
        );
        assert_eq!(verdict, None);
    }
}
