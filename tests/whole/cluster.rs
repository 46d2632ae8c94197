//! A cluster of simulated machines. A machine runs a real node, or is down.

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use exosphere::{
    Builder, Close, Gap, Handler, Message, Node, NodeId, Session, SessionId, StartError,
    proto::Core,
};
use futures_util::future::join_all;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::{
    dice::Dice,
    net::{Net, NetConditions, NetworkCard},
    now, spawn,
};

/// The topic that all readers read.
pub(crate) const ROOM: &str = "/room";

/// The route of all topics, including [`ROOM`].
const ROUTE: &str = "/{topic}";

/// How often a condition is checked.
const LOOK: Duration = Duration::from_millis(5);

/// The delay between the starts of two machines.
const STAGGER: Duration = Duration::from_millis(7);

/// A cluster of simulated machines.
pub(crate) struct Cluster {
    pub(crate) net: Arc<Net>,
    seats: Mutex<Vec<Option<Machine>>>,
    gaps: Arc<AtomicUsize>,
    dir: tempfile::TempDir,
}

/// A running machine.
#[derive(Clone)]
pub(crate) struct Machine {
    card: Arc<NetworkCard>,
    pub(crate) node: Node,
    /// Cancelled when the machine crashes.
    pub(crate) dead: CancellationToken,
}

impl Cluster {
    /// Creates the machines. None of them runs yet.
    pub(crate) fn new(machines: usize, conditions: NetConditions, dice: Dice) -> Arc<Self> {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let mut secret = std::fs::OpenOptions::new();
        secret.write(true).create_new(true);
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut secret, 0o600);
        let mut secret = secret.open(dir.path().join("secret")).expect("the file can be created");
        std::io::Write::write_all(&mut secret, &[7; 32]).expect("the file can be written");
        let seats = Mutex::new(vec![None; machines]);
        Arc::new(Self { net: Net::new(dice, conditions), seats, gaps: Arc::default(), dir })
    }

    /// Starts all machines, one shortly after the other, and waits until all of them are ready.
    pub(crate) async fn start_all(self: &Arc<Self>) {
        let starts = (0..self.seats().len()).map(|machine| async move {
            tokio::time::sleep(STAGGER * machine as u32).await;
            self.start(machine).await;
        });
        join_all(starts).await;
    }

    /// Returns the time between the first and the last start.
    pub(crate) fn last_start(&self) -> Duration {
        STAGGER * (self.seats().len() - 1) as u32
    }

    /// Starts a machine. Its address is always the same.
    pub(crate) async fn start(&self, machine: usize) {
        self.try_start(machine, |builder| builder).await.expect("the address is free");
    }

    /// Starts a machine with a node that `build` configures. Returns the error if the node does not start.
    pub(crate) async fn try_start(
        &self,
        machine: usize,
        build: impl FnOnce(Builder) -> Builder,
    ) -> Result<(), StartError> {
        let (card, gaps) = (self.net.card(machine), Arc::clone(&self.gaps));
        let node = Node::builder("whole")
            .secret_file(self.dir.path().join("secret"))
            .bind(addr(machine))
            .network(card.clone())
            .route(ROUTE, Room { gaps });
        let node = build(node).start().await.inspect_err(|_| card.switch_off())?;
        let dead = CancellationToken::new();
        let before = self.seats()[machine].replace(Machine { card, node, dead });
        assert!(before.is_none(), "machine {machine} was down");
        Ok(())
    }

    /// Stops a machine without notice to its peers.
    pub(crate) fn crash(&self, machine: usize) {
        let Machine { card, node, dead } = self.take(machine);
        card.switch_off();
        dead.cancel();
        // Ends the tasks of its node. The network is off, so no peer learns of the shutdown.
        let span = tracing::info_span!("node", id = %node.id().short());
        spawn(async move { node.shutdown().await }.instrument(span));
    }

    /// Shuts the machine's node down, and then switches the machine off.
    pub(crate) async fn leave(&self, machine: usize) {
        let Machine { card, node, .. } = self.take(machine);
        node.shutdown().await;
        card.switch_off();
    }

    /// Drains the machine's node, and then switches the machine off.
    pub(crate) async fn drain(&self, machine: usize) {
        self.node(machine).drain(exosphere::Pace::default()).await;
        let Machine { card, dead, .. } = self.take(machine);
        card.switch_off();
        dead.cancel();
    }

    fn take(&self, machine: usize) -> Machine {
        self.seats()[machine].take().expect("the machine is running")
    }

    pub(crate) fn machine(&self, machine: usize) -> Option<Machine> {
        self.seats()[machine].clone()
    }

    pub(crate) fn node(&self, machine: usize) -> Node {
        self.machine(machine).expect("the machine is running").node
    }

    /// Returns the running machines.
    pub(crate) fn running(&self) -> Vec<usize> {
        let seats = self.seats();
        (0..seats.len()).filter(|&machine| seats[machine].is_some()).collect()
    }

    /// Returns the machines that are down.
    pub(crate) fn down(&self) -> Vec<usize> {
        let seats = self.seats();
        (0..seats.len()).filter(|&machine| seats[machine].is_none()).collect()
    }

    fn seats(&self) -> MutexGuard<'_, Vec<Option<Machine>>> {
        self.seats.lock().expect("no holder of the lock panics")
    }

    /// Returns whether each of these machines sees all of them, and no others.
    pub(crate) fn see_each_other(&self, machines: &[usize]) -> bool {
        let ids: BTreeSet<NodeId> = machines.iter().map(|&it| self.node(it).id()).collect();
        machines.iter().all(|&machine| self.sees(machine) == ids)
    }

    /// Returns the nodes that a machine sees.
    pub(crate) fn sees(&self, machine: usize) -> BTreeSet<NodeId> {
        let roster = self.node(machine).members().current();
        roster.members().iter().map(|member| member.id).collect()
    }

    /// Returns how the states of the running machines differ, if they do.
    pub(crate) fn differs(&self) -> Option<String> {
        let running = self.running();
        if !self.see_each_other(&running) {
            let seen: Vec<_> = running.iter().map(|&it| (it, self.sees(it).len())).collect();
            return Some(format!("{} machines run, but they see: {seen:?}", running.len()));
        }
        let living: Vec<NodeId> = running.iter().map(|&it| self.node(it).id()).collect();
        let applied = self.differs_in(&running, "applied", |core| {
            let applied = core.replica().applied();
            living.iter().map(|&origin| applied.get(origin)).collect::<Vec<_>>()
        });
        let sessions = || {
            self.differs_in(&running, "sessions", |core| {
                let sessions = core.replica().sessions();
                sessions.map(|it| (it.id, it.claim.node, it.presence)).collect::<Vec<_>>()
            })
        };
        applied.or_else(sessions)
    }

    /// Returns the first machine whose state differs from that of the first one.
    fn differs_in<T: PartialEq>(
        &self,
        machines: &[usize],
        what: &str,
        of: impl Fn(&Core) -> T,
    ) -> Option<String> {
        let first = self.node(machines[0]).look(&of);
        let differs = |machine: &&usize| self.node(**machine).look(&of) != first;
        let other = machines[1..].iter().find(differs)?;
        Some(format!("{what} of {} and {other} differ", machines[0]))
    }

    /// Returns whether all running machines know a session.
    pub(crate) fn all_know(&self, session: SessionId) -> bool {
        self.running().into_iter().all(|machine| self.knows(machine, session))
    }

    /// Returns whether a machine knows a session.
    pub(crate) fn knows(&self, machine: usize, session: SessionId) -> bool {
        self.node(machine).look(|core| core.replica().session(session).is_some())
    }

    /// Returns how many gaps the handlers have received.
    pub(crate) fn gaps(&self) -> usize {
        self.gaps.load(Ordering::Relaxed)
    }
}

/// Waits until a condition is true, and returns how long that took.
///
/// # Panics
///
/// If the condition is not true within `timeout`.
pub(crate) async fn until(what: &str, timeout: Duration, is_so: impl FnMut() -> bool) -> Duration {
    let took = try_until(timeout, is_so).await;
    took.unwrap_or_else(|| panic!("not within {timeout:?}: {what}"))
}

/// Waits until a condition is true, and returns how long that took. `None` after `timeout`.
pub(crate) async fn try_until(
    timeout: Duration,
    mut is_so: impl FnMut() -> bool,
) -> Option<Duration> {
    let start = now();
    while !is_so() {
        if start.elapsed() >= timeout {
            return None;
        }
        tokio::time::sleep(LOOK).await;
    }
    Some(start.elapsed())
}

/// Returns the address of a machine's node.
pub(crate) fn addr(machine: usize) -> SocketAddr {
    ([127, 0, 0, machine as u8 + 1], 5701).into()
}

/// The handler of topics to which only nodes publish.
struct Room {
    gaps: Arc<AtomicUsize>,
}

impl Handler for Room {
    async fn message(&self, _: &Session, _: Message) -> Result<(), Close> {
        Ok(())
    }

    async fn gap(&self, _: &Session, _: &Gap) {
        self.gaps.fetch_add(1, Ordering::Relaxed);
    }
}
