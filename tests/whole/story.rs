//! One run of a cluster, drawn from a seed: the faults, the messages published meanwhile, and what must be
//! true after the last fault.
//!
//! 1. Every node sees all running nodes, and no others.
//! 2. All nodes have applied the same operations of the running nodes, and know the same sessions with the
//!    same owners.
//! 3. Every reader has all messages of nodes that still run. Of a stopped node, it has those that were
//!    stored on more nodes than have stopped. Messages of one node arrive in the order in which they were
//!    published.
//! 4. No reader receives a message twice before its first reconnection, has its session replaced, or
//!    receives a gap.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex},
    time::Duration,
};

use super::{
    cluster::{Cluster, ROOM, try_until},
    dice::Dice,
    net::{NetConditions, Trace},
    now,
    reader::Reader,
    spawn,
};

/// How long faults are injected.
const TROUBLE: Duration = Duration::from_secs(45);

/// Timeout for the recovery after the last fault. Unreachable nodes are dialed every five seconds, and
/// beacons are sent every ten, so several of each fit in.
const TIMEOUT: Duration = Duration::from_secs(40);

/// Maximum number of machines that crash or leave in one run.
const MAX_CRASHES: usize = 3;

/// Counts of the events of one run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EventCounts {
    pub(crate) machines: usize,
    pub(crate) published: u64,
    /// How many of the published messages every reader had to receive.
    pub(crate) due: u64,
    pub(crate) splits: usize,
    pub(crate) cuts: usize,
    pub(crate) crashes: usize,
    pub(crate) leaves: usize,
    pub(crate) restarts: usize,
    pub(crate) comebacks: usize,
}

/// The result of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Summary {
    pub(crate) seen: EventCounts,
    pub(crate) trace: Trace,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let EventCounts {
            machines,
            published,
            due,
            splits,
            cuts,
            crashes,
            leaves,
            restarts,
            comebacks,
        } = self.seen;
        write!(
            f,
            "machines={machines} published={published} due={due} splits={splits} cuts={cuts} \
             crashes={crashes} leaves={leaves} restarts={restarts} comebacks={comebacks} {}",
            self.trace
        )
    }
}

/// Runs a cluster of this many machines.
///
/// # Errors
///
/// A description of the first violated guarantee.
pub(crate) async fn run(machines: usize, mut dice: Dice) -> Result<Summary, String> {
    let conditions = match dice.below(3) {
        0 => NetConditions::CALM,
        1 => NetConditions { lost: 20, doubled: 20, late: 50, ..NetConditions::CALM },
        _ => NetConditions {
            delay: (Duration::from_millis(1), Duration::from_millis(25)),
            lost: 50,
            doubled: 10,
            late: 100,
        },
    };
    let cluster = Cluster::new(machines, conditions, Dice::new(dice.below(u64::MAX)));
    let mut story = Story {
        readers: Vec::new(),
        origins: Vec::new(),
        heal_at: None,
        seen: EventCounts { machines, ..EventCounts::default() },
        cluster,
        dice,
    };
    story.begin().await?;
    let end = now() + TROUBLE;
    let mut next_trouble = now();
    while now() < end {
        if next_trouble <= now() {
            story.trouble().await;
            next_trouble = now() + story.pause(300, 3_000);
        }
        if story.heal_at.is_some_and(|heal_at| heal_at <= now()) {
            story.heal();
        }
        story.publish().await;
        let pause = story.pause(1, 200);
        tokio::time::sleep(pause).await;
    }
    story.end().await
}

/// A node as a publisher of messages. Each restart of a machine makes a new origin.
struct Origin {
    machine: usize,
    published: u64,
    /// For each message, the minimum number of other nodes that store it, according to its receipt.
    stored: Arc<Mutex<BTreeMap<u64, usize>>>,
    runs: bool,
}

struct Story {
    cluster: Arc<Cluster>,
    dice: Dice,
    readers: Vec<Arc<Reader>>,
    origins: Vec<Origin>,
    heal_at: Option<tokio::time::Instant>,
    seen: EventCounts,
}

impl Story {
    /// Waits until all machines form one cluster, and all know all readers.
    async fn begin(&mut self) -> Result<(), String> {
        self.cluster.start_all().await;
        let running = self.cluster.running();
        running.iter().for_each(|&machine| self.handle_started(machine));
        self.readers = running.iter().map(|&at| Reader::start(&self.cluster, at)).collect();
        let is_well = || {
            let known = |reader: &Arc<Reader>| {
                reader.session().is_some_and(|session| self.cluster.all_know(session))
            };
            self.cluster.see_each_other(&running) && self.readers.iter().all(known)
        };
        match try_until(TIMEOUT, is_well).await {
            Some(_) => Ok(()),
            None => Err(format!("nodes did not form one cluster: {:?}", self.cluster.differs())),
        }
    }

    fn pause(&mut self, shortest_ms: u64, longest_ms: u64) -> Duration {
        self.dice.between(Duration::from_millis(shortest_ms), Duration::from_millis(longest_ms))
    }

    fn handle_started(&mut self, machine: usize) {
        self.origins.push(Origin { machine, published: 0, stored: Arc::default(), runs: true });
    }

    fn handle_gone(&mut self, machine: usize) {
        let of_it = self.origins.iter_mut().filter(|origin| origin.machine == machine);
        of_it.for_each(|origin| origin.runs = false);
    }

    /// Causes a random fault, or ends one.
    async fn trouble(&mut self) {
        let (running, down) = (self.cluster.running(), self.cluster.down());
        let may_crash = running.len() > 2 && self.seen.crashes + self.seen.leaves < MAX_CRASHES;
        match self.dice.below(8) {
            0 | 1 => self.split(),
            2 | 3 => {
                let (from, to) = (self.dice.pick(&running), self.dice.pick(&running));
                self.cluster.net.cut(from, to);
                self.seen.cuts += 1;
                self.heal_later();
            }
            4 | 5 if may_crash => {
                let victim = self.dice.pick(&running);
                self.cluster.crash(victim);
                self.handle_gone(victim);
                self.seen.crashes += 1;
                if self.dice.happens(500) {
                    self.restart(victim).await;
                }
            }
            6 if may_crash => {
                let leaver = self.dice.pick(&running);
                self.leave(leaver).await;
            }
            _ if !down.is_empty() => {
                let machine = self.dice.pick(&down);
                self.restart(machine).await;
            }
            _ => self.heal(),
        }
    }

    fn split(&mut self) {
        let mut sides = [Vec::new(), Vec::new()];
        for machine in 0..self.seen.machines {
            sides[self.dice.below(2) as usize].push(machine);
        }
        self.cluster.net.split(&sides[0], &sides[1]);
        self.seen.splits += 1;
        self.heal_later();
    }

    fn heal_later(&mut self) {
        self.heal_at = Some(now() + self.pause(100, 15_000));
    }

    fn heal(&mut self) {
        self.cluster.net.heal();
        self.heal_at = None;
    }

    async fn leave(&mut self, leaver: usize) {
        // While all nodes are connected, a leaving node hands over everything.
        let is_well = self.heal_at.is_none() && self.cluster.differs().is_none();
        let others = self.cluster.running().len() - 1;
        self.cluster.leave(leaver).await;
        let of_it = self.origins.iter().filter(|origin| origin.machine == leaver && origin.runs);
        for origin in of_it.filter(|_| is_well) {
            let mut stored = origin.stored.lock().expect("no holder of the lock panics");
            *stored = (0..origin.published).map(|number| (number, others)).collect();
        }
        self.handle_gone(leaver);
        self.seen.leaves += 1;
    }

    async fn restart(&mut self, machine: usize) {
        self.cluster.start(machine).await;
        self.handle_started(machine);
        self.seen.restarts += 1;
    }

    /// Publishes some messages on a random machine, if that machine knows all readers. If it does not, its
    /// messages still arrive, but perhaps late.
    async fn publish(&mut self) {
        let running = self.cluster.running();
        let machine = self.dice.pick(&running);
        let mut sessions = self.readers.iter().filter_map(|reader| reader.session());
        if !sessions.all(|session| self.cluster.knows(machine, session)) {
            return;
        }
        let index =
            self.origins.iter().rposition(|origin| origin.machine == machine && origin.runs);
        let index = index.expect("a running machine was started");
        for _ in 0..=self.dice.below(3) {
            let origin = &mut self.origins[index];
            let (number, stored) = (origin.published, Arc::clone(&origin.stored));
            let topic = self.cluster.node(machine).topic(ROOM).expect("the topic's name is valid");
            let receipt = topic.publish(format!("{index} {number}")).await.expect("accepted");
            origin.published += 1;
            self.seen.published += 1;
            spawn(async move {
                let nodes = receipt.stored(MAX_CRASHES).await.nodes;
                stored.lock().expect("no holder of the lock panics").insert(number, nodes);
            });
        }
    }

    /// Ends all faults, and checks what must be true then.
    async fn end(mut self) -> Result<Summary, String> {
        self.heal();
        self.cluster.net.set_conditions(NetConditions::CALM);
        if self.dice.happens(500) {
            for machine in self.cluster.down() {
                self.restart(machine).await;
            }
        }
        if try_until(TIMEOUT, || self.wrong().is_none()).await.is_none() {
            return Err(self.wrong().expect("the last check failed"));
        }
        self.seen.comebacks = self.readers.iter().map(|reader| reader.comebacks()).sum();
        self.seen.due = (0..self.origins.len()).map(|origin| self.due(origin).len() as u64).sum();
        Ok(Summary { seen: self.seen, trace: self.cluster.net.trace() })
    }

    /// Returns the numbers of an origin's messages that every reader must receive.
    fn due(&self, origin: usize) -> Vec<u64> {
        let Origin { published, stored, runs, .. } = &self.origins[origin];
        let stored = stored.lock().expect("no holder of the lock panics");
        let gone = self.seen.crashes + self.seen.leaves;
        let is_due = |number: &u64| *runs || stored.get(number).is_some_and(|&nodes| nodes >= gone);
        (0..*published).filter(is_due).collect()
    }

    /// Returns a guarantee that is violated after the last fault, if any.
    fn wrong(&self) -> Option<String> {
        if self.cluster.gaps() > 0 {
            return Some(format!("{} gaps", self.cluster.gaps()));
        }
        for (reader, it) in self.readers.iter().enumerate() {
            if let Some(wrong) = it.wrong() {
                return Some(format!("reader {reader}: {wrong}"));
            }
            for origin in 0..self.origins.len() {
                let heard = it.heard(origin);
                let due = self.due(origin);
                let lacks = due.iter().find(|number| heard.binary_search(number).is_err());
                if let Some(number) = lacks {
                    let (has, due) = (heard.len(), due.len());
                    return Some(format!(
                        "reader {reader} has {has} of {due} from {origin}, not {number}"
                    ));
                }
            }
        }
        self.cluster.differs()
    }
}
