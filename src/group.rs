//! Runs [tables](crate::proto::tables) on openraft, over streams of the links between nodes.
//!
//! - [`Tables`] is a node's service. Its `steward` exchanges statuses with the `peers`, and decides which group the node
//!   belongs to.
//! - A `member` is the node's part in one group: Raft with its `log`, its `copy` of the tables, and its `network`.
//!   `files` has the forms on the `disk`, and `wire` those between nodes.
//! - A [`Transaction`] runs on the node's `draft`. The `proposer` sends the runs to the `leader`, which gives turns and
//!   changes the voters. Its `relay` publishes the events.
//!
//! Raft runs on the cluster's thread. Transactions, the proposer and the relay run on the application's runtime.

mod copy;
mod disk;
mod draft;
mod files;
mod leader;
mod log;
mod member;
mod network;
mod outlook;
mod peers;
mod proposer;
mod relay;
mod runtime;
mod sessions;
mod signal;
#[cfg(feature = "sim")]
mod simulated_disk;
mod steward;
mod transaction;
mod wire;

use std::{
    collections::BTreeSet,
    fmt,
    sync::{
        Arc, Once,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, mpsc, oneshot, watch},
    time::timeout,
};
use tracing::{Span, warn};

use crate::{
    base::Tasks,
    hub::{Dial, Hub, PeerStream},
    id::NodeId,
    proto::{
        Impediment, Roster,
        tables::{Millis, Rows, Status, TableLimits, VoterId},
        wire::maps::Checksum,
    },
    report::RecoveryReport,
};
use member::Member;
use peers::Peers;
use runtime::Scope;
use signal::Signal;
use wire::{Conduit, Opening};

pub(crate) use copy::Bookmark;
use disk::AnyFile;
pub(crate) use disk::Disk;
pub(crate) use runtime::IsRunning;
#[cfg(feature = "sim")]
pub use simulated_disk::TableDisk;
pub(crate) use transaction::{Stuck, Transaction};

/// How long a node that shuts down waits until it has given up its lead and its vote.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// What a node lends to its tables. The simulator lends other things.
pub(crate) struct Surroundings {
    pub(crate) hub: Arc<Hub>,
    pub(crate) roster: watch::Receiver<Roster>,
    pub(crate) dial: Arc<dyn Dial>,
    /// The node's tasks, for the thread that talks to peers.
    pub(crate) peer_tasks: Tasks,
    pub(crate) span: Span,
    /// `None` if the tables are only in memory.
    pub(crate) disk: Option<Disk>,
    /// How many nodes must meet to found a group. `None` if no setting says that, although discovery leaves the machine.
    pub(crate) founders: Option<usize>,
    /// Returns false while the licence may still refuse the node.
    pub(crate) is_admitted: Box<dyn Fn() -> bool + Send + Sync>,
    pub(crate) calendar: Box<dyn Fn() -> Millis + Send + Sync>,
    pub(crate) seed: u64,
    /// Lets the simulator freeze the node.
    pub(crate) simulation: Option<IsRunning>,
}

/// The tables of one node. No task runs for them until the application or a peer uses them.
pub(crate) struct Tables {
    shared: Arc<Shared>,
    started: Once,
    recoveries: mpsc::Sender<RecoveryRequest>,
    /// The steward takes this when it starts.
    unstarted: Mutex<Option<mpsc::Receiver<RecoveryRequest>>>,
    current: Signal<Current>,
    limits: Mutex<TableLimits>,
    wants_group: AtomicBool,
    is_leaving: AtomicBool,
    dismissed: Mutex<BTreeSet<VoterId>>,
}

/// What the service shares with its members.
struct Shared {
    around: Surroundings,
    scope: Scope,
    peers: Peers,
    status: Signal<Option<Arc<Status>>>,
    /// Makes the steward look again before its time.
    news: Notify,
}

/// The steward's latest conclusion.
#[derive(Clone)]
struct Current {
    member: Option<Arc<Member>>,
    /// Why no transaction can begin.
    obstacle: Option<Arc<str>>,
    /// True if there has been an obstacle for long.
    is_stuck: bool,
    /// True if a peer has other tables, which would replace those of this node.
    is_outweighed: bool,
}

impl Current {
    fn without_member(obstacle: Arc<str>) -> Self {
        Self { member: None, obstacle: Some(obstacle), is_stuck: false, is_outweighed: false }
    }
}

type RecoveryRequest = oneshot::Sender<Result<(), String>>;

impl Tables {
    pub(crate) fn new(around: Surroundings) -> Arc<Self> {
        let scope = Scope::new(around.peer_tasks.clone(), around.seed, around.simulation.clone());
        let (peers, status, news) = (Peers::default(), Signal::new(None), Notify::new());
        let (recoveries, unstarted) = mpsc::channel(1);
        Arc::new(Self {
            shared: Arc::new(Shared { around, scope, peers, status, news }),
            started: Once::new(),
            recoveries,
            unstarted: Mutex::new(Some(unstarted)),
            current: Signal::new(Current::without_member(outlook::STARTING.into())),
            limits: Mutex::default(),
            wants_group: false.into(),
            is_leaving: false.into(),
            dismissed: Mutex::default(),
        })
    }

    /// Starts the tables with their node, which is not ready until they have caught up.
    pub(crate) fn start_with_node(self: &Arc<Self>) {
        if !self.is_started() {
            self.hub().set_impediment(Impediment::NoTables, true);
            self.start();
        }
    }

    /// Serves a stream that a peer has opened.
    pub(crate) fn accept(self: &Arc<Self>, peer: NodeId, stream: PeerStream) {
        self.start();
        let tables = Arc::clone(self);
        self.shared.scope.spawn(async move {
            // The peer sees the end of the stream, and tries again.
            let _ = tables.serve(peer, Conduit::new(stream)).await;
        });
    }

    pub(crate) fn set_limits(&self, limits: TableLimits) {
        *self.limits.lock() = limits;
    }

    /// Takes the vote from the absent voter that last ran as `node`. Returns false if there is none.
    pub(crate) fn try_dismiss(&self, node: NodeId) -> bool {
        let voter = self.member().and_then(|member| member.absent_voter_at(node));
        self.dismissed.lock().extend(voter);
        voter.is_some()
    }

    /// Waits until the voters that were dismissed here have lost their votes. The error says why they keep them.
    #[cfg(feature = "control")]
    pub(crate) async fn until_dismissed(&self) -> Result<(), Arc<str>> {
        let dismissed = self.dismissed.lock().clone();
        let is_done = |current: &Current| {
            let votes =
                |member: &Arc<Member>| dismissed.iter().any(|&id| member.has_committed_vote(id));
            (!current.member.as_ref().is_some_and(votes)).then_some(())
        };
        let waiting = timeout(transaction::FAILOVER, self.current.until(is_done));
        waiting.await.map_err(|_| self.obstacle())
    }

    /// Gives up the lead, and the vote if the rules allow that. Warns if the tables stop without this node.
    pub(crate) async fn leave(&self) {
        self.is_leaving.store(true, Relaxed);
        self.shared.news.notify_one();
        let Current { member: Some(member), obstacle: None, .. } = self.current.get() else {
            return;
        };
        tokio::select! {
            biased;
            _ = timeout(LEAVE_TIMEOUT, member.until_left()) => {}
            // Nobody can take its place without a leader. But the lead is vacant for a moment while it is handed over.
            () = self.until_stuck_for(LEAVE_TIMEOUT / 5) => return,
        }
        if let Some(why) = outlook::of_departure(&member) {
            warn!("{why}");
        }
    }

    /// Returns whether this node or a peer has used tables.
    pub(crate) fn is_started(&self) -> bool {
        self.started.is_completed()
    }

    /// Returns why this node's tables may not be the right ones, if a peer has others.
    pub(crate) fn doubt(&self) -> Option<&'static str> {
        self.current.get().is_outweighed.then_some(outlook::OUTWEIGHED)
    }

    pub(crate) fn limits(&self) -> TableLimits {
        *self.limits.lock()
    }

    /// Returns the checksum of a table, if this node's journal has the events of exactly the writes that it covers.
    pub(crate) fn settled_checksum(&self, table: &str) -> Option<Checksum> {
        relay::settled_checksum(&*self.member()?, table)
    }

    /// Waits until the node's copy differs from the one at `bookmark`, and moves that. Returns the rows, and the keys of
    /// `table` that may have changed: `None` for any. Returns `None` once the node has ended.
    pub(crate) async fn next_change(
        self: &Arc<Self>,
        table: &str,
        bookmark: &mut Option<Bookmark>,
    ) -> Option<(Rows, Option<Vec<Arc<str>>>)> {
        let changing = async {
            loop {
                let member = self.until_usable().await;
                let change = async {
                    // A copy that is new to the reader may still be catching up.
                    if !bookmark.as_ref().is_some_and(|it| it.is_of(&member.copy)) {
                        member.reads.until_current().await;
                    }
                    member.copy.next_change(table, bookmark).await
                };
                if let Some(change) = member.scope.until_stopped(change).await {
                    return change;
                }
            }
        };
        self.hub().tasks().until_cancelled(changing).await
    }

    pub(crate) fn hub(&self) -> &Arc<Hub> {
        &self.shared.around.hub
    }

    /// Returns a random number, which repeats with the seed of a simulation.
    pub(crate) fn roll(&self) -> u64 {
        self.shared.scope.roll()
    }

    /// Returns why transactions can never work with this node's settings, if that is so.
    pub(crate) fn mistake(&self) -> Option<&'static str> {
        let lacks_count = self.shared.around.founders.is_none() && self.member().is_none();
        let no_store = (!self.hub().keeps_maps()).then_some(crate::hub::NO_STORE);
        no_store.or_else(|| lacks_count.then_some(NO_COUNT))
    }

    fn start(self: &Arc<Self>) {
        self.started.call_once(|| {
            let recoveries = self.unstarted.lock().take().expect("the steward starts once");
            steward::start(Arc::clone(self), recoveries);
        });
    }

    /// Waits until this node belongs to a group that has a leader.
    async fn until_usable(self: &Arc<Self>) -> Arc<Member> {
        self.wants_group.store(true, Relaxed);
        self.start();
        let usable = |current: &Current| {
            let member = current.member.as_ref().filter(|_| current.obstacle.is_none());
            member.filter(|member| !member.scope.is_stopped()).cloned()
        };
        self.current.until(usable).await
    }

    async fn until_stuck_for(&self, time: Duration) {
        let until = |is_stuck| {
            self.current.until(move |it| (it.obstacle.is_some() == is_stuck).then_some(()))
        };
        loop {
            until(true).await;
            if timeout(time, until(false)).await.is_err() {
                return;
            }
        }
    }

    fn obstacle(&self) -> Arc<str> {
        self.current.get().obstacle.unwrap_or_else(|| SLOW.into())
    }

    fn member(&self) -> Option<Arc<Member>> {
        self.current.get().member
    }

    async fn serve(&self, peer: NodeId, mut conduit: Conduit) -> std::io::Result<()> {
        match conduit.source.receive().await? {
            Opening::Member { group, voter, purpose } => {
                let member = self.member().filter(|it| (it.group.id, it.voter) == (group, voter));
                if let Some(member) = member.filter(|member| member.trusts(peer)) {
                    member.serve(purpose, conduit);
                }
                Ok(())
            }
            Opening::Recover => conduit.sink.send(&self.recover_here().await).await,
            Opening::Status => peers::listen(&self.shared, peer, conduit).await,
        }
    }

    /// Founds the next generation from this node's log.
    async fn recover_here(&self) -> Result<(), String> {
        let (request, answer) = oneshot::channel();
        let _ = self.recoveries.send(request).await; // The answer shows whether the steward is gone.
        answer.await.map_err(|_| "the node has ended")?
    }

    /// Lets the node with the longest log found the next generation, and dismisses all missing members. The error says what
    /// has gone wrong, or is `None` if no recovery is needed.
    pub(crate) async fn recover(self: &Arc<Self>) -> Result<RecoveryReport, Option<String>> {
        let (source, report) = self.plan_recovery().ok_or(None)?;
        self.recover_from(source).await?;
        self.hub().with(|core, now| {
            for member in core.missing_members(now) {
                core.try_dismiss_member(member.id, now);
            }
        });
        let RecoveryReport { source, must_stay_off, may_lose_writes, .. } = &report;
        warn!(
            source,
            ?must_stay_off,
            may_lose_writes,
            "the tables were recovered without their majority"
        );
        Ok(report)
    }

    /// Asks the node `source` to found the next generation, and waits until transactions work here.
    async fn recover_from(self: &Arc<Self>, source: NodeId) -> Result<(), String> {
        let before = self.member().map(|member| member.group);
        if source == self.hub().id() {
            self.recover_here().await?;
        } else {
            let asking = async {
                let mut conduit = self.shared.open(source, &Opening::Recover).await?;
                conduit.source.receive::<Result<(), String>>().await
            };
            asking
                .await
                .map_err(|error| format!("node {} did not answer: {error}", source.short()))??;
        }
        let is_over = |current: &Current| {
            let is_new = current.member.as_ref().is_some_and(|it| Some(it.group) != before);
            (is_new && current.obstacle.is_none()).then_some(())
        };
        // The recovery has happened, however long this node takes to get the tables.
        let _ = timeout(transaction::PATIENCE, self.current.until(is_over)).await;
        Ok(())
    }
}

impl Shared {
    /// Opens a stream to a peer.
    async fn open(&self, peer: NodeId, opening: &Opening) -> std::io::Result<Conduit> {
        let mut conduit = Conduit::new(self.around.dial.open(peer).await?);
        conduit.sink.send(opening).await?;
        Ok(conduit)
    }
}

impl fmt::Debug for Tables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tables").finish_non_exhaustive()
    }
}

const SLOW: &str = "the leader of the tables is slow, or this node is far behind it: look at their disks and the \
    network between them";

/// What an application must do before it may use tables on several machines.
pub(crate) const NO_COUNT: &str = "two halves of a new cluster could each begin tables of their own: set `min_nodes` \
    (EXOSPHERE_MIN_NODES) to more than half of the machines, such as 2 of 3, or name at least two seeds";
