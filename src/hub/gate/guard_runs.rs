//! [`GuardRuns`]: guards that run on after their client has stopped waiting, so that its other channels can go on.
//!
//! A run belongs to one session, because guards can read its request. Its answer is used once, and only for the same
//! user, claims and connection.
//!
//! A client's polls count as one connection, on whichever nodes they arrive. Several nodes may then have a run for the
//! same channel. Attributes of the session tell them when their answers are out of date.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::Span;

use super::{AccessPermit, Cause, Denial};
use crate::{
    base::clock,
    hub::{Hub, Refusal, connection::Transport},
    id::{MessageId, Principal, PushKey, SessionId, TopicName},
    proto::{AttachmentKey, SessionState},
};

/// How long a client's other channels wait for a guard.
pub(crate) const SLOW_GUARD: Duration = Duration::from_millis(250);

/// How long an answer waits for the client's next request. Clients ask again within 5 s.
const ANSWER_TTL: Duration = Duration::from_secs(6);

/// The longest time that an answer waits for a poll.
const MAX_POLL_TTL: Duration = Duration::from_secs(60);

/// How many runs and answers a session may have. Beyond that, it is refused for now.
const MAX_RUNS: usize = 2 * SessionState::MAX_TOPICS;

/// The attribute that changes when a polling client connects again. All earlier runs are then out of date.
const RECONNECT: &str = "exosphere.reconnect";

/// The attribute that changes when a polling client gets the refusal of a slow guard. The client may then obtain the
/// right, so the refusals that other nodes still have are out of date.
const REFUSAL: &str = "exosphere.refusal";

/// The runs of all sessions.
#[derive(Default)]
pub(crate) struct GuardRuns(Mutex<HashMap<SessionId, HashMap<RunKey, Run>>>);

type RunKey = (TopicName, RunPurpose);

/// Why the guards of a channel are asked.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub(crate) enum RunPurpose {
    Subscribe,
    /// For a page of history.
    Page,
    /// For a subscriber whose poll has come to this node, in a cluster of so many nodes.
    Poll {
        nodes: u32,
    },
}

struct Run {
    connection: GuardedConnection,
    user: Option<Principal>,
    /// `None` while the guards run, and once the client has got their failure.
    answer: Option<GuardAnswer>,
    last_failure: Option<Refusal>,
    finished: CancellationToken,
    /// Ends the run's task.
    removed: CancellationToken,
}

/// The result of a run.
pub(crate) struct GuardAnswer {
    pub(crate) permit: Result<AccessPermit, Denial>,
    pub(crate) began: Instant,
    pub(crate) is_slow: bool,
    /// The pushes that were unhandled when the run began, and that may grant the right.
    pub(crate) earlier_pushes: Arc<[PushKey]>,
}

/// One client's access to the run for one channel.
pub(crate) struct GuardCheck<'a> {
    pub(crate) hub: &'a Arc<Hub>,
    pub(crate) connection: &'a GuardedConnection,
    pub(crate) user: Option<&'a Principal>,
    pub(crate) key: RunKey,
}

impl GuardCheck<'_> {
    /// Returns whether a run is under way or has left an answer, and is valid for this client.
    pub(crate) fn has_run(&self) -> bool {
        let has_run = |run: &mut Run| run.answer.is_some() || !run.finished.is_cancelled();
        self.with_run(has_run) == Some(true)
    }

    /// Begins a run in place of any other. Returns its answer if the guards decide without waiting.
    pub(crate) fn begin(
        &self,
        mut asking: BoxFuture<'static, Result<AccessPermit, Denial>>,
        earlier_pushes: Arc<[PushKey]>,
    ) -> Option<GuardAnswer> {
        let began = clock::now();
        let answer = move |permit| {
            let is_slow = began + SLOW_GUARD <= clock::now();
            GuardAnswer { permit, began, is_slow, earlier_pushes }
        };
        let session = self.connection.session;
        let last_failure = self.last_failure();
        self.runs().remove(session, &self.key);
        if self.runs().0.lock().get(&session).is_some_and(|runs| runs.len() >= MAX_RUNS) {
            let reason = "too many guards are deciding about this client: try again";
            return Some(answer(Err(Denial::for_now(Cause::Guard, reason))));
        }
        match (&mut asking).now_or_never() {
            // A failure needs a record, to be repeated during the next run.
            Some(Err(denial)) if denial.is_undecided() => asking = Box::pin(async { Err(denial) }),
            Some(permit) => return Some(answer(permit)),
            None => {}
        }
        self.spawn(asking.map(answer), last_failure);
        None
    }

    /// Waits until no run is under way.
    pub(crate) async fn finished(&self) {
        if let Some(finished) = self.with_run(|run| run.finished.clone()) {
            finished.cancelled().await;
        }
    }

    /// Takes the run's answer, if there is one and it is still valid.
    pub(crate) fn take_answer(&self) -> Option<GuardAnswer> {
        let answer = self.with_run(|run| run.answer.take())??;
        if let Err(denial) = &answer.permit
            && denial.is_undecided()
        {
            self.with_run(|run| run.last_failure = Some(denial.to_refusal()));
            return Some(answer);
        }
        let session = self.connection.session;
        let run = self.runs().remove(session, &self.key)?;
        match &answer.permit {
            Ok(permit) if permit.is_outdated(self.hub) => return None,
            Err(_) if run.connection.refusal != self.connection.refusal => return None,
            Err(_) if answer.is_slow && self.connection.is_polling => {
                change_attribute(self.hub, session, REFUSAL);
            }
            _ => {}
        }
        Some(answer)
    }

    /// Returns why the previous run could not decide.
    pub(crate) fn last_failure(&self) -> Option<Refusal> {
        self.with_run(|run| run.last_failure.clone())?
    }

    /// Records a run, and starts the task that finishes it and removes its unused answer.
    fn spawn(
        &self,
        running: impl Future<Output = GuardAnswer> + Send + 'static,
        last_failure: Option<Refusal>,
    ) {
        let removed = CancellationToken::new();
        let run = Run {
            connection: self.connection.clone(),
            user: self.user.cloned(),
            answer: None,
            last_failure,
            finished: removed.child_token(),
            removed: removed.clone(),
        };
        let session = self.connection.session;
        let key = self.key.clone();
        self.runs().insert(session, key.clone(), run);
        let hub = Arc::clone(self.hub);
        self.hub.tasks().spawn(Span::current(), async move {
            let runs = &hub.gate().runs;
            let keeping = async {
                let answer = running.await;
                let (_, purpose) = key;
                let lifetime = purpose.answer_lifetime(clock::now() - answer.began);
                runs.with(session, &key, |run| {
                    // Otherwise another run has taken this one's place.
                    if !removed.is_cancelled() {
                        run.answer = Some(answer);
                        run.finished.cancel();
                    }
                });
                sleep(lifetime).await;
            };
            removed.run_until_cancelled(hub.tasks().until_cancelled(keeping)).await;
            if !removed.is_cancelled() {
                runs.remove(session, &key);
            }
        });
    }

    /// Calls `act` with the run, if that is valid for this client.
    fn with_run<T>(&self, act: impl FnOnce(&mut Run) -> T) -> Option<T> {
        self.runs().with(self.connection.session, &self.key, |run| {
            let is_valid = self.connection.continues(&run.connection)
                && Principal::are_alike(run.user.as_ref(), self.user);
            if is_valid { Some(act(run)) } else { None }
        })?
    }

    fn runs(&self) -> &GuardRuns {
        &self.hub.gate().runs
    }
}

impl GuardRuns {
    /// Ends the run for a subscription that its client no longer wants. Returns whether there was one.
    pub(crate) fn cancel(&self, session: SessionId, topic: &TopicName) -> bool {
        self.remove(session, &(topic.clone(), RunPurpose::Subscribe)).is_some()
    }

    fn insert(&self, session: SessionId, key: RunKey, run: Run) {
        let mut by_session = self.0.lock();
        if let Some(replaced) = by_session.entry(session).or_default().insert(key, run) {
            replaced.removed.cancel();
        }
    }

    fn with<T>(
        &self,
        session: SessionId,
        key: &RunKey,
        act: impl FnOnce(&mut Run) -> T,
    ) -> Option<T> {
        self.0.lock().get_mut(&session)?.get_mut(key).map(act)
    }

    fn remove(&self, session: SessionId, key: &RunKey) -> Option<Run> {
        let mut by_session = self.0.lock();
        let runs = by_session.get_mut(&session)?;
        let run = runs.remove(key)?;
        // The task must see this before another run can take the place.
        run.removed.cancel();
        if runs.is_empty() {
            by_session.remove(&session);
        }
        Some(run)
    }
}

impl RunPurpose {
    /// Returns how long the answer of a run that `took` so long is kept.
    fn answer_lifetime(self, took: Duration) -> Duration {
        match self {
            Self::Subscribe | Self::Page => ANSWER_TTL,
            // Either a poll outlasts the guard, or round robin brings the client back within this time.
            Self::Poll { nodes } => took.saturating_mul(nodes).clamp(SLOW_GUARD, MAX_POLL_TTL),
        }
    }
}

/// How a session's client is connected at one moment.
#[derive(Clone)]
pub(crate) struct GuardedConnection {
    session: SessionId,
    pub(crate) key: Option<AttachmentKey>,
    /// Also true while the client has no connection here, as between two polls.
    pub(crate) is_polling: bool,
    reconnect: Option<String>,
    recheck: Option<MessageId>,
    refusal: Option<String>,
}

impl GuardedConnection {
    pub(crate) fn of(hub: &Hub, session: SessionId) -> Self {
        let key = hub.read(|core| core.attachment_of(session));
        let connection = hub.connection_of(session);
        let is_polling = connection.is_none_or(|known| known.transport == Transport::LongPolling);
        let ([reconnect, refusal], recheck) = hub.read(|core| {
            let attributes = core.replica().attributes(session);
            let value_of = |name| attributes?.get(name).map(ToString::to_string);
            ([RECONNECT, REFUSAL].map(value_of), core.latest_recheck(session))
        });
        Self { session, key, is_polling, reconnect, recheck, refusal }
    }

    /// Notes that a session's client has connected again, and does not continue its earlier polls.
    pub(crate) fn handle_reconnect(hub: &Hub, session: SessionId) {
        if hub.gate().covers_any() && Self::of(hub, session).is_polling {
            change_attribute(hub, session, RECONNECT);
        }
    }

    fn continues(&self, earlier: &Self) -> bool {
        self.reconnect == earlier.reconnect
            && self.recheck == earlier.recheck
            && (self.key == earlier.key || self.is_polling && earlier.is_polling)
    }
}

/// Gives an attribute a value that it has not had on any node.
fn change_attribute(hub: &Hub, session: SessionId, name: &str) {
    let value = format!("\"{}\"", SessionId::random());
    // This fails if the session has ended, or if the node is leaving.
    let _ = hub.with(|core, now| core.set_attribute(session, name, Some(&value), now));
}
