//! Draining a node, so that its clients notice little, and stopping a node that has failed.

use std::{
    collections::BTreeMap,
    num::NonZeroU32,
    panic::AssertUnwindSafe,
    time::{Duration, Instant},
};

use futures_util::{FutureExt, future::join};
use scopeguard::ScopeGuard;
use tokio::time::{sleep, sleep_until, timeout, timeout_at};
use tracing::{Span, error, info, warn};

use super::{Inner, Node, SHUTDOWN_STEP};
use crate::{
    base::{Failure, Tasks, clock, logging},
    cluster::LONGEST_HAND_OVER,
    hub::{HANDLER_TIME_LIMIT, redirect_close},
    proto::{Core, Impediment, MemberState, Pace, Roster, wire::channels::Envelope},
};

/// How long a drain waits for nodes that have just joined to announce their public URL.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum duration of a drain while clients are connected. A proxy needs this long to get a response
/// that tells it not to reuse its connection.
const MIN_DRAIN: Duration = Duration::from_secs(1);

/// How long a drain waits at most for clients that it has sent away. That covers the return of a stock client.
const LONGEST_DEPARTURE: Duration = Duration::from_secs(8);

/// How long a drain waits for the next poll of a Socket.IO client. Such a client polls again at once, unless it is gone.
#[cfg(feature = "socketio")]
const NEXT_POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// How often a drain counts the open TCP connections. Their permits signal nothing when they are dropped.
const COUNT_CONNECTIONS_EVERY: Duration = Duration::from_millis(20);

/// How long a drain waits at least for handlers, and a shutdown for silent peers, whatever the pace.
pub(super) const MIN_FINISH_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_FINISH_TIMEOUT: Duration = Duration::from_secs(86_400);

/// How long a drain waits for the responses of the last handlers to be written.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a drain at the default pace waits for the application's own work. A supervisor is to allow 60 s in all.
const OWN_WORK_TIMEOUT: Duration = Duration::from_secs(50);

const DRAINING: &str = "this node is draining: connect to another node";

/// For how many topics a shutdown logs the pushes that it strands.
const MAX_LOGGED_TOPICS: usize = 16;

impl Node {
    /// Leaves the cluster gradually: takes no new clients, sends the connected ones to other nodes at the
    /// given pace, and then [shuts down](Self::shutdown). Meanwhile all nodes see this node as
    /// [draining](MemberState::Draining).
    ///
    /// Nothing is lost, and no session ends. The other nodes have everything that this node has. Each
    /// client continues on its new node with the messages that it has not had yet.
    ///
    /// Other nodes may have a [`public_url`](crate::Builder::public_url). Clients that speak Postman, and
    /// bare WebSockets, are then sent to the URLs of the live nodes in turn. All other clients come back
    /// the way they came, for example through a load balancer.
    ///
    /// Keep serving while the node drains: it still handles what clients post, and load balancers learn from its
    /// answers that it leaves. `/healthz` answers 503, and gRPC's health service `NOT_SERVING`. A client that tries
    /// to connect gets 503, or, if it is an `EventSource`, the time after which to ask again. A stock page of atmosphere.js
    /// would give up after 503, so the node lets it ask the balancer again. Requests in flight are
    /// answered. Each answer is the last on its connection, which ends with `Connection: close` (HTTP/1.1) or
    /// `GOAWAY` (HTTP/2).
    ///
    /// The drain waits for the [streams](crate::TextStream) that this node writes, within its pace. With
    /// `Pace::Grace`, it waits until five sixths of the grace period have passed. It waits as long, and at least 10 s, for
    /// the pushes that its handlers are running, and for silent peers if none of them has all its messages. At the
    /// default pace, it waits for each running handler of an `App`, which is cancelled after 25 s. It also waits up to
    /// 50 s for streams, questions and PostgreSQL transactions. A task has 5 s more after its stream or question.
    ///
    /// Under a licence, the node hands its seat on at once. If no other node serves, it waits as long for one that
    /// [waits for a seat](crate::Builder::wait_for_seat), before it moves its clients.
    ///
    /// While all its peers are still catching up, the node serves on as before. At the default pace, the drain begins only
    /// after that, or after ten minutes. At any other pace, that time is a part of the drain's.
    ///
    /// Without another node, the clients have nowhere to go, and what is not [stored](crate::Builder::store) is lost
    /// with this node. If its peers stay silent, [`ended`](Self::ended) reports that loss.
    ///
    /// Does nothing if the node has ended already.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the node draining, with some of its clients. To go on, call this again,
    /// or call [`shutdown`](Self::shutdown).
    pub async fn drain(&self, pace: Pace) {
        logging::guard(self.run_drain(pace)).await;
    }

    /// Makes the node [drain](Self::drain) at the default pace when the process gets SIGTERM or Ctrl-C, and returns
    /// at once. A second signal ends the process. On Windows, the signals are Ctrl-C and Ctrl-Break.
    ///
    /// The server of [`listen`](Self::listen) or [`serve`](Self::serve) does this by itself. Call it if you run a server
    /// of your own, and stop that once the node has [`ended`](Self::ended).
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime.
    #[doc(alias = "sigterm", alias = "graceful")]
    pub fn drain_on_signal(&self) {
        let draining = self.drain_at_signal(Pace::default());
        let ended = self.inner.ended.clone();
        // Spawned outside the node's task set: this task runs the shutdown, which waits for that set.
        Tasks::guarded().spawn(Span::current(), async move {
            ended.run_until_cancelled(draining).await;
        });
    }

    /// Announces the drain, redirects the clients at `pace`, waits for text streams and pushes, and shuts the node
    /// down. The waits share one time budget, `drain_time_budget(pace)`, and some have a minimum of their own.
    async fn run_drain(&self, pace: Pace) {
        let Inner { hub, mesh, connection_limit, ended, .. } = &*self.inner;
        if ended.is_cancelled() {
            return;
        }
        let host_deadline = clock::now() + host_patience(pace);
        let pace = pace_after(pace, self.await_host(host_deadline).await);
        mesh.announce(|own| own.state = MemberState::Draining).await;
        let mut roster = mesh.roster();
        let all_announced = |roster: &Roster| {
            roster.members().iter().all(|member| member.this || member.has_told())
        };
        // A node that has just joined may not have announced yet where clients reach it.
        let _ = timeout(ANNOUNCEMENT_TIMEOUT, roster.wait_for(all_announced)).await;
        hub.refuse_new_clients(redirect_close(&roster.borrow(), 0, DRAINING));
        connection_limit.leave(); // Each connection now closes after its next response.
        let began = clock::now();
        self.await_successor(drain_time_budget(pace)).await;
        self.await_host(host_deadline).await; // The successor may have just started.
        // A peer that has just gone silent may be running, and the warning `alone` is about that.
        let is_only_node =
            roster.borrow().members().len() == 1 && !hub.read(|core| core.is_cut_off(clock::now()));
        if is_only_node && hub.attachment_count() > 0 {
            warn!(
                "this is the cluster's only node: its clients have nowhere to go after the drain"
            );
        }
        let clients = hub.attachments();
        let total = clients.len();
        info!(
            clients = total,
            "draining this node: disconnecting its clients gradually, then shutting down"
        );
        for (number, client) in clients.into_iter().enumerate() {
            sleep_until((began + pace.turn(number, total)).into()).await;
            let close = redirect_close(&roster.borrow(), number, DRAINING);
            hub.refuse_new_clients(close.clone());
            hub.send_away(client, close);
        }
        let time_left = drain_time_budget(pace).saturating_sub(clock::now() - began);
        self.await_departures(began, time_left.clamp(SHUTDOWN_STEP, LONGEST_DEPARTURE)).await;
        // Wait for the remaining connections to close, but only until the drain has lasted `MIN_DRAIN`.
        while connection_limit.taken() > 0 && clock::now() - began < MIN_DRAIN {
            sleep(COUNT_CONNECTIONS_EVERY).await;
        }
        let time_left = drain_time_budget(pace).saturating_sub(clock::now() - began);
        let end = clock::now() + time_left.clamp(MIN_FINISH_TIMEOUT, MAX_FINISH_TIMEOUT);
        // The shutdown closes the ports. A balancer then takes the node for dead, and may cut its requests.
        let requests = timeout(SHUTDOWN_STEP, connection_limit.open_requests.finished());
        let _ = join(self.finish_pushes(end), requests).await;
        if pace == Pace::default() && !hub.app_runs().is_empty() {
            hub.app_runs().close();
            let _ = timeout(HANDLER_TIME_LIMIT, hub.app_runs().wait()).await;
            let _ = timeout(ANSWER_TIMEOUT, connection_limit.open_requests.finished()).await;
        }
        // The last handlers may have started streams.
        let has_work = !hub.own_work.is_over();
        self.finish_own_work(work_patience(pace).saturating_sub(clock::now() - began)).await;
        self.shut_down(if has_work { end.max(clock::now() + MIN_FINISH_TIMEOUT) } else { end })
            .await;
    }

    /// Waits for the application's streams, questions and transactions, at most for `time_left`.
    async fn finish_own_work(&self, time_left: Duration) {
        let hub = &self.inner.hub;
        let _ = timeout(time_left, hub.own_work.until_over()).await;
        if let streams @ 1.. = hub.writers() {
            warn!(streams, "drain timed out: streams that are still being written may fail");
        } else if hub.own_work.has_open_step() {
            warn!("drain timed out: open questions and PostgreSQL transactions may fail");
        }
    }

    /// Waits while all peers are catching up, because they would refuse the clients, but only until `end`. Returns how
    /// long that took.
    async fn await_host(&self, end: Instant) -> Duration {
        let Inner { hub, ended, .. } = &*self.inner;
        if !hub.read(Core::has_only_newcomers) {
            return Duration::ZERO;
        }
        info!("draining: keeping the clients until a peer has caught up");
        let began = clock::now();
        let has_host = hub.until_reported(|core| !core.has_only_newcomers());
        let _ = timeout_at(end.into(), ended.run_until_cancelled(has_host)).await;
        clock::now() - began
    }

    /// Waits until the clients that were connected when the drain `began` have left, at most for `max_wait`.
    ///
    /// A polling client learns of the drain from its next poll. An unmodified Atmosphere client counts until it has
    /// connected to another node.
    async fn await_departures(&self, began: Instant, max_wait: Duration) {
        let hub = &self.inner.hub;
        let end = clock::now() + max_wait;
        let have_left = || !hub.has_client_from(began);
        #[cfg(feature = "socketio")]
        if let Some(endpoint) = self.socket_io()
            && timeout(NEXT_POLL_TIMEOUT, hub.until(have_left)).await.is_err()
        {
            endpoint.end_abandoned_connections();
        }
        if timeout_at(end.into(), hub.until(have_left)).await.is_err() {
            warn!(
                clients = hub.attachment_count(),
                "drain timed out: some clients are still connected; shutting down anyway"
            );
        }
    }

    /// Waits until this node has no running push and none that waits for another node, at most until `end`.
    ///
    /// The peers may be stopping too, so this node handles what it can. Shortly before `end`, it stops starting pushes,
    /// which might not finish.
    async fn finish_pushes(&self, end: Instant) {
        let hub = &self.inner.hub;
        let until_idle = async || {
            while hub.runs() > 0 || hub.read(Core::has_waiting_sessions) {
                hub.until_no_runs().await;
                hub.until(|| !hub.read(Core::has_waiting_sessions)).await;
            }
        };
        let _ = timeout_at((end - MIN_FINISH_TIMEOUT).into(), until_idle()).await;
        hub.set_impediment(Impediment::Stopping, true);
        let _ = timeout_at(end.into(), until_idle()).await; // The shutdown warns of what is left.
    }

    /// Waits until the exclusive subscriptions have handled their last messages, but only until `end`.
    pub(super) async fn finish_exclusives(&self, end: Instant) {
        let hub = &self.inner.hub;
        let handled = hub.until(|| !hub.read(Core::is_handling_exclusively));
        if timeout_at(end.into(), handled).await.is_err() {
            warn!(
                "shutdown: an exclusive subscription is still handling a message, so another node will get it again"
            );
        }
    }

    /// Returns whether no other member is active.
    fn is_last_node(&self) -> bool {
        let stays = |member: &crate::Member| !member.this && member.state() == MemberState::Active;
        !self.members().with_unannounced().members().iter().any(stays)
    }

    /// Logs the pushes that stay unhandled because no node is left to run them, and returns how many they are.
    pub(super) fn report_stranded_pushes(&self) -> usize {
        if !self.is_last_node() {
            return 0;
        }
        let by_topic = self.inner.hub.read(waiting_pushes);
        for (topic, pushes) in by_topic.iter().take(MAX_LOGGED_TOPICS) {
            warn!(
                topic,
                pushes,
                "shutdown: acknowledged pushes are not handled, and no node is left to run them"
            );
        }
        by_topic.values().sum()
    }

    /// Returns how many messages and pushes end with this node, because it is the last one.
    pub(super) fn count_last_copies(&self) -> usize {
        if !self.is_last_node() {
            return 0;
        }
        self.inner
            .hub
            .read(|core| core.unreplicated_count().max(core.replica().topics().messages()))
    }

    /// Starts to drain the node, and returns at once, so that the operator's request can be answered first.
    /// `per_second` is the number of clients a second; `None` means the usual pace.
    pub(super) fn spawn_drain(&self, per_second: Option<NonZeroU32>) {
        let pace = per_second.map(Pace::PerSecond).unwrap_or_default();
        let node = self.clone();
        // Spawned outside the node's task set: this task runs the shutdown, which waits for that set.
        Tasks::guarded().spawn(Span::current(), async move { node.drain(pace).await });
    }
}

/// Counts the pushes of this node's sessions that no handler has finished, by topic. Requests about channels, and
/// a client's answers to what the application has asked it, do not count.
fn waiting_pushes(core: &Core) -> BTreeMap<String, usize> {
    let mut by_topic = BTreeMap::new();
    for session in core.replica().sessions().filter(|session| session.claim.node == core.id()) {
        let open = core.replica().inbox(session.id).into_iter().flat_map(|inbox| inbox.open());
        for push in open.filter(|push| push.is_for_handler()) {
            let topic = Envelope::topic_of(&push.message).unwrap_or(&session.path);
            *by_topic.entry(topic.to_owned()).or_default() += 1;
        }
    }
    by_topic
}

/// Returns how long after its start a drain waits for the application's own work.
fn work_patience(pace: Pace) -> Duration {
    if pace == Pace::default() { OWN_WORK_TIMEOUT } else { drain_time_budget(pace) }
}

/// Returns how long after its start a drain waits for clients and pushes.
fn drain_time_budget(pace: Pace) -> Duration {
    match pace {
        Pace::Grace(time) => time / 6 * 5, // The rest is for the hand-over.
        Pace::Within(time) => time,
        _ => drain_time_budget(Pace::default()),
    }
}

/// Returns how long a drain waits for a peer to catch up. Its shutdown would wait as long anyway, and serve nobody. But
/// a pace other than the default may be all the time that a supervisor gives.
fn host_patience(pace: Pace) -> Duration {
    if pace == Pace::default() {
        return LONGEST_HAND_OVER;
    }
    drain_time_budget(pace).min(LONGEST_HAND_OVER)
}

/// Returns what is left of a pace after the drain has `waited` for a peer.
fn pace_after(pace: Pace, waited: Duration) -> Pace {
    match pace {
        Pace::Grace(time) if pace != Pace::default() => Pace::Grace(time.saturating_sub(waited)),
        Pace::Within(time) => Pace::Within(time.saturating_sub(waited)),
        _ => pace,
    }
}

/// How long a node that has failed waits for its connections and its store to be closed.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// Waits in a task for the node to fail, and then stops it.
///
/// A node that has lost an essential task must not look alive. Its clients would wait for it, and its peers
/// would leave its sessions to it. So it stops completely and at once, and others take over. It hands
/// nothing over: what it acknowledged is stored elsewhere, as if the process had been killed.
pub(super) fn watch_for_failure(node: &Node, span: Span) {
    let node = node.clone();
    let inner = std::sync::Arc::clone(&node.inner);
    // A runtime drops its tasks when it ends, but handles of the node may live on.
    let orphaned = scopeguard::guard((), move |()| {
        if !inner.ended.is_cancelled() {
            inner
                .hub
                .tasks()
                .fail("runtime", "the runtime that started the node has ended".to_owned());
            inner.hub.give_up();
            inner.ended.cancel();
        }
    });
    // Spawned outside the node's task set: the shutdown waits for that set, and this task outlives it.
    Tasks::guarded().spawn(span, async move {
        tokio::select! {
            biased;
            failure = node.inner.hub.tasks().failed() => node.stop(failure).await,
            () = node.inner.ended.cancelled() => {}
        }
        ScopeGuard::into_inner(orphaned);
    });
}

impl Node {
    /// Stops a failed node at once, without a hand-over.
    async fn stop(&self, Failure { task, reason }: &Failure) {
        let Inner { hub, mesh, clients, ended, .. } = &*self.inner;
        hub.give_up();
        mesh.abandon();
        clients.cancel();
        hub.tasks().cancel();
        error!(
            task,
            reason, "the node has failed and stopped; a supervisor should restart the process"
        );
        let closed = async { tokio::join!(mesh.closed(), hub.close_store(CLOSE_TIMEOUT)) };
        let closed = AssertUnwindSafe(closed).catch_unwind();
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, closed).await; // The end of the process closes the rest.
        ended.cancel();
    }
}

#[cfg(feature = "sim")]
impl Node {
    /// Returns the names of the tasks that the node cannot do without.
    #[doc(hidden)]
    pub fn essential_tasks(&self) -> Vec<&'static str> {
        self.inner.hub.tasks().essential_names()
    }

    /// Makes the essential task `name` panic, for tests. The store's task panics when it next has something to
    /// write.
    #[doc(hidden)]
    pub fn break_task(&self, name: &str) {
        self.inner.hub.tasks().sabotage(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        cluster::Security,
        hub::connection::{Connection, Evidence, Transport},
        id::SessionId,
    };

    #[tokio::test]
    async fn a_drain_that_times_out_logs_the_client_count_and_ends_despite_a_broken_log() {
        let log = logging::PanickingLog::default();
        let _log = log.install();
        let security = Security::secret((0..32).collect::<Vec<u8>>());
        let builder = Node::builder(format!("drain-{}", std::process::id())).security(security);
        let node = builder.bind("127.0.0.1:0").start().await.unwrap();
        // No task serves these clients, so they never leave.
        for id in [1, 2].map(SessionId::from_bits) {
            let connection = Connection::new(Transport::WebSocket, Evidence::Pong);
            let _ = node.inner.hub.attach(
                None,
                id,
                &crate::hub::AccessPermit::unchecked("/a"),
                connection,
                None,
            );
        }
        node.spawn_drain(None);
        let line = log.line_with("drain timed out").await;
        assert!(line.contains("clients=2"), "{line}");
        timeout(Duration::from_secs(60), node.ended()).await.unwrap().unwrap();
    }
}
