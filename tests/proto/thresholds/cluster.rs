//! Nodes whose clients push and read, their faults, and the rules that hold once the faults have ended.
//!
//! | rule | |
//! |---|---|
//! | agree | All nodes have the same sessions with the same owners, and no open push. |
//! | told | Each acknowledged push was handled, unless all nodes that had it have crashed. |
//! | shut out | A client that was signed out has lost its connection. |
//! | settled | A new message reaches a new client on each node, and no node then counts it as lost. |
//! | accounted | Each stored message is kept, or was counted as ended once. |

use std::{
    collections::BTreeSet,
    num::NonZeroUsize,
    time::{Duration, Instant},
};

use exosphere::{
    Message,
    id::{NodeId, Principal, PushKey, SessionId, TopicName},
    proto::{
        AttachmentKey, Budget, Close, CloseCode, Core, CoreEvent, CoreLimits, Dismissal, Dismissed,
        Holder, Lane, Push, Recipients, dice::Dice, wire::Frame,
    },
};

use crate::driver::{Driver, Wire};

const STEP: Duration = Duration::from_millis(250);
const ALL: Budget = Budget { messages: usize::MAX, bytes: usize::MAX };

pub(crate) struct Cluster {
    pub(crate) dice: Dice,
    pub(crate) driver: Driver,
    pub(crate) limits: CoreLimits,
    pub(crate) clients: Vec<Client>,
    /// The wires on which nothing arrives for now, and those that lose everything.
    pub(crate) stuck: BTreeSet<Wire>,
    pub(crate) lossy: BTreeSet<Wire>,
    pub(crate) frozen: Option<NodeId>,
    /// True while clients push now and then.
    pub(crate) is_busy: bool,
    pub(crate) do_handlers_hang: bool,
    /// How many snapshots have begun to arrive.
    pub(crate) snapshots: usize,
    /// The sessions for which a node's handler is called.
    calls: BTreeSet<(NodeId, SessionId)>,
    unhandled: BTreeSet<(SessionId, PushKey)>,
    handled: BTreeSet<(SessionId, PushKey)>,
}

pub(crate) struct Client {
    pub(crate) session: SessionId,
    pub(crate) node: NodeId,
    pub(crate) key: AttachmentKey,
    pub(crate) confirms: bool,
    received: usize,
    pushed: u64,
    is_signed_out: bool,
}

pub(crate) fn room() -> TopicName {
    TopicName::parse("/room").unwrap()
}

/// Returns the user of a client.
pub(crate) fn user(client: usize) -> Principal {
    Principal::new(&client.to_string()).unwrap()
}

/// Nodes and clients.
impl Cluster {
    /// Starts three nodes, each with one client of the same number.
    pub(crate) fn new(seed: u64, has_short_journals: bool) -> Self {
        let mut limits = CoreLimits::default();
        if has_short_journals {
            limits.tail.stable_ops = 0;
        }
        limits.tail.ops = NonZeroUsize::new(8_192).unwrap();
        let mut cluster = Self {
            dice: Dice::new(seed),
            driver: Driver::new(),
            limits,
            clients: Vec::new(),
            stuck: BTreeSet::new(),
            lossy: BTreeSet::new(),
            frozen: None,
            is_busy: true,
            do_handlers_hang: false,
            snapshots: 0,
            calls: BTreeSet::new(),
            unhandled: BTreeSet::new(),
            handled: BTreeSet::new(),
        };
        for _ in 0..3 {
            let node = cluster.start();
            cluster.connect(node);
        }
        let time = cluster.dice.millis(1_000..4_000);
        cluster.pass(time);
        cluster
    }

    pub(crate) fn first_nodes(&self) -> [NodeId; 3] {
        [0, 1, 2].map(|client| self.clients[client].node)
    }

    pub(crate) fn at(&mut self, node: NodeId) -> (&mut Core, Instant) {
        let now = self.driver.now;
        (self.driver.core(node), now)
    }

    /// Changes the limits of all nodes, for the rest of the episode.
    pub(crate) fn limit(&mut self, change: impl FnOnce(&mut CoreLimits)) {
        change(&mut self.limits);
        for core in self.driver.cores.values_mut() {
            core.set_limits(self.limits, self.driver.now);
        }
    }

    /// Starts a node, and links it to all others. Nothing has been sent yet.
    pub(crate) fn start(&mut self) -> NodeId {
        let node = NodeId::from_bits(self.dice.roll());
        let others = self.driver.nodes();
        self.driver.cores.insert(node, Core::new(node, self.limits));
        for other in others {
            self.driver.link(node, other);
        }
        node
    }

    /// Connects a new client, which joins the room. Returns its number.
    pub(crate) fn connect(&mut self, node: NodeId) -> usize {
        let number = self.clients.len();
        let session = SessionId::from_bits(u128::from(self.dice.roll()) << 64 | 1 << 63);
        let (core, now) = self.at(node);
        let key = core.attach(None, session, "/", &Holder::new(Some(user(number)), None), now).key;
        core.join(session, &room(), now).unwrap();
        core.set_ready(session, now);
        let client = Client {
            session,
            node,
            key,
            confirms: true,
            received: 0,
            pushed: 0,
            is_signed_out: false,
        };
        self.clients.push(client);
        number
    }

    pub(crate) fn move_to(&mut self, number: usize, node: NodeId) {
        let session = self.clients[number].session;
        let (core, now) = self.at(node);
        let holder = Holder::new(Some(user(number)), None);
        self.clients[number].key = core.attach(Some(session), session, "/", &holder, now).key;
        self.clients[number].node = node;
    }

    /// Sends a client's next push. It is not sent again if the node says so.
    pub(crate) fn push(&mut self, number: usize, message: &Message) -> Push {
        let key = PushKey::Counted { epoch: 1, number: self.clients[number].pushed + 1 };
        let result = self.push_as(number, &key, message);
        self.clients[number].pushed += u64::from(result == Push::Accepted);
        result
    }

    pub(crate) fn push_as(&mut self, number: usize, key: &PushKey, message: &Message) -> Push {
        let Client { node, key: attachment, .. } = self.clients[number];
        let (core, now) = self.at(node);
        core.push(attachment, key, message, now)
    }

    pub(crate) fn publish(&mut self, node: NodeId, topic: &TopicName, bytes: usize) {
        let (core, now) = self.at(node);
        core.publish(topic, Recipients::Everyone, Message::binary(vec![0; bytes]), now).unwrap();
    }

    pub(crate) fn sign_out(&mut self, number: usize, node: NodeId) {
        let whom = Dismissed::Person { principal: user(number), topic: None };
        let (core, now) = self.at(node);
        core.dismiss(Dismissal::new(whom, &Close::new(CloseCode::Forbidden, "out")), now).unwrap();
        self.clients[number].is_signed_out = true;
    }
}

/// Faults, and time.
impl Cluster {
    /// Holds up all lanes from one node to another.
    pub(crate) fn block(&mut self, from: NodeId, to: NodeId) {
        self.stuck.extend(Lane::ALL.map(|lane| Wire { from, to, lane }));
    }

    pub(crate) fn cut_off(&mut self, node: NodeId) {
        for other in self.driver.nodes().into_iter().filter(|&other| other != node) {
            self.driver.partition(node, other);
        }
    }

    pub(crate) fn crash(&mut self, node: NodeId) {
        self.driver.cores.remove(&node);
        for other in self.driver.nodes() {
            self.driver.partition(node, other);
        }
        let now = self.driver.now;
        let is_kept = |(session, key): &(SessionId, PushKey)| {
            let mut inboxes =
                self.driver.cores.values().filter_map(|core| core.replica().inbox(*session));
            inboxes.any(|inbox| inbox.has(key, now))
        };
        self.unhandled.retain(is_kept);
    }

    /// Ends all faults of the network.
    pub(crate) fn heal(&mut self) {
        self.stuck.clear();
        self.lossy.clear();
        self.frozen = None;
        let nodes = self.driver.nodes();
        for (&a, &b) in nodes.iter().flat_map(|a| nodes.iter().map(move |b| (a, b))) {
            if a < b && !self.driver.is_linked(a, b) {
                self.driver.link(a, b);
            }
        }
    }

    pub(crate) fn pass(&mut self, time: Duration) {
        let end = self.driver.now + time;
        while self.driver.now < end {
            self.driver.now += STEP;
            let client = self.dice.below(self.clients.len());
            if self.is_busy && self.dice.chance(100) && self.runs(self.clients[client].node) {
                self.push(client, &"push".into());
            }
            for node in self.driver.nodes() {
                // Long work goes on after a pause that is much shorter than a step.
                for _ in 0..if self.runs(node) { 8 } else { 0 } {
                    self.driver.run_timer(node);
                }
            }
            self.exchange();
        }
    }

    /// Lets frames arrive, handlers run and clients read, without any time passing.
    pub(crate) fn exchange(&mut self) {
        self.deliver();
        self.run_handlers();
        self.deliver();
        self.read();
    }

    fn runs(&self, node: NodeId) -> bool {
        self.driver.cores.contains_key(&node) && self.frozen != Some(node)
    }

    fn deliver(&mut self) {
        let mut is_moving = true;
        while std::mem::take(&mut is_moving) {
            for wire in self.driver.wires() {
                if !self.runs(wire.from) || !self.runs(wire.to) || self.stuck.contains(&wire) {
                    continue;
                }
                self.driver.transmit(wire, 1 << 20, |sent| {
                    is_moving = true;
                    self.snapshots +=
                        usize::from(matches!(sent.frame, Frame::Snapshot { index: 0, .. }));
                });
                while self.lossy.contains(&wire)
                    && self.driver.oldest().any(|(other, _)| other == wire)
                {
                    self.driver.lose(wire);
                }
                while self.driver.deliver(wire) {}
            }
        }
    }

    fn run_handlers(&mut self) {
        for node in self.driver.nodes() {
            for event in self.driver.take_events(node) {
                if let CoreEvent::Pushed { session } = event {
                    self.calls.insert((node, session.id));
                }
            }
        }
        for (node, session) in self.calls.clone() {
            if self.do_handlers_hang || !self.runs(node) {
                continue;
            }
            self.calls.remove(&(node, session));
            let (core, now) = (self.driver.cores.get_mut(&node).unwrap(), self.driver.now);
            while let Some((key, _)) = core.begin_push(session, now) {
                let _ = core.publish(&room(), Recipients::Everyone, "news".into(), now);
                core.finish_push(session, &key, now);
                self.unhandled.remove(&(session, key.clone()));
                self.handled.insert((session, key));
            }
        }
    }

    fn read(&mut self) {
        for client in &mut self.clients {
            let core = self.driver.cores.get_mut(&client.node);
            let Some(core) = core.filter(|_| self.frozen != Some(client.node)) else { continue };
            let batch = core.read(client.key, ALL);
            client.received += batch.entries.len();
            let stored = batch.acknowledged.into_iter().map(|stored| (client.session, stored.key));
            self.unhandled.extend(stored.filter(|push| !self.handled.contains(push)));
            if client.confirms
                && let Some(mark) = core.mark(client.key)
            {
                core.acknowledge(client.key, mark);
            }
        }
    }
}

/// The rules.
impl Cluster {
    pub(crate) fn check_after_the_faults(&mut self) {
        self.heal();
        self.is_busy = false;
        self.do_handlers_hang = false;
        self.limit(|limits| *limits = CoreLimits { tail: limits.tail, ..CoreLimits::default() });
        self.clients.iter_mut().for_each(|client| client.confirms = true);
        self.pass(Duration::from_secs(200));

        assert_eq!(self.unhandled, BTreeSet::new(), "told");
        let sessions = |core: &Core| {
            let replica = core.replica();
            assert!(
                replica.sessions().all(|known| replica.inbox(known.id).unwrap().is_idle()),
                "agree"
            );
            Vec::from_iter(replica.sessions().map(|known| (known.id, known.claim)))
        };
        let views: BTreeSet<_> = self.driver.cores.values().map(sessions).collect();
        assert_eq!(views.len(), 1, "agree");
        for (client, (is_connected, ..)) in self.clients.iter().zip(self.outcomes()) {
            assert!(!client.is_signed_out || !is_connected, "shut out: {:?}", client.session);
        }
        self.check_new_messages();
    }

    /// Returns for each client whether it is connected, whether its session is open, and whether that reads the room.
    pub(crate) fn outcomes(&self) -> Vec<(bool, bool, bool)> {
        let outcome = |client: &Client| {
            let Some(core) = self.driver.cores.get(&client.node) else { return Default::default() };
            let member = core.replica().membership(client.session, &room());
            (
                core.session_of(client.key).is_some(),
                core.replica().session(client.session).is_some(),
                member.is_some_and(|member| member.until.is_none()),
            )
        };
        self.clients.iter().map(outcome).collect()
    }

    fn check_new_messages(&mut self) {
        let nodes = self.driver.nodes();
        let topic = TopicName::parse("/new").unwrap();
        let readers: Vec<_> = nodes.iter().map(|&node| self.connect(node)).collect();
        for &reader in &readers {
            let Client { node, session, .. } = self.clients[reader];
            let (core, now) = self.at(node);
            core.join(session, &topic, now).unwrap();
        }
        self.pass(STEP);
        for &node in &nodes {
            self.publish(node, &topic, 1);
        }
        self.pass(Duration::from_secs(10));
        for reader in readers {
            assert_eq!(self.clients[reader].received, nodes.len(), "settled");
        }
        for core in self.driver.cores.values() {
            let counts = core.replica().topics().by_name(&topic).unwrap().log.accounting();
            assert_eq!(counts.stored.acknowledged, nodes.len() as u64, "settled");
            assert_eq!(core.accounting().stored.unaccounted(), 0, "accounted");
        }
    }
}
