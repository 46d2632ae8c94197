//! The simulated world: its nodes, its clock, and the planned events.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{Hash, Hasher},
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use exosphere::{
    id::{MessageId, NodeId, PushKey, SessionId, TopicName},
    proto::{
        AudienceKey, CloseReason, Core, CoreEvent, Ended, Entry, Gap, Impediments, Lane, LiveTopic,
        Mark, Position, PushQueue, Search, SessionRecord, Stage, TopicKey, WatchKey, dice::Dice,
    },
};

use super::{
    Checked, EventCounts, Summary,
    clients::{Client, Connection},
    fault_rates::FaultRates,
    gossip::View,
    ground_truth::{GroundTruth, SessionEnd},
    handlers::HandlerState,
    links::{LinkPair, Wire},
    oracle::LastCheck,
    pushers::ClientRun,
    stores::Disk,
    subscribers::Subscriber,
    trace::Trace,
    violated,
};
use crate::{driver::Driver, faults::FaultLog};

/// A time in microseconds since the start.
pub(super) type Micros = u64;

/// One second.
pub(super) const SECOND: Micros = 1_000_000;

/// The time of day at the start, since 1970.
const TODAY: Duration = Duration::from_secs(1_800_000_000);

/// Timeout for the cluster to come to rest after the faults have stopped, besides the time for which it keeps sessions.
const REST_WITHIN: Micros = 90 * SECOND;

/// A planned event.
#[derive(Debug)]
pub(super) enum PlannedEvent {
    Fault,
    Confirm { connection: usize, mark: Mark },
    Deliver { connection: usize, packet: Packet },
    Depart { node: usize },
    Detach { connection: usize },
    Farewell { node: usize },
    Frame { from: usize, to: usize, packet: PeerPacket },
    Handle { node: usize, session: SessionId, queue: PushQueue },
    HangUp { connection: usize },
    Listen { node: usize },
    LinkUp { node: usize, peer: usize, generation: u64, have: Position },
    Mark { connection: usize },
    Pump { node: usize },
    Push { connection: usize, key: PushKey },
    Read { connection: usize },
    Start { predecessor: usize },
    Thaw { node: usize },
    Think { client: usize },
    Tick,
    Timer { node: usize },
    Write { node: usize },
}

/// The data that a server writes to a client.
#[derive(Debug)]
pub(super) struct Packet {
    pub(super) entries: Vec<Arc<Entry>>,
    pub(super) gaps: Vec<Gap>,
    pub(super) mark: Option<Mark>,
    /// The acknowledged pushes.
    pub(super) acknowledged: Vec<PushKey>,
}

/// A frame that a node writes to a peer.
#[derive(Clone, Debug)]
pub(super) struct PeerPacket {
    pub(super) generation: u64,
    pub(super) lane: Lane,
    pub(super) bytes: Bytes,
}

/// A node. Its index is never used again.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) id: NodeId,
    /// The node's state machine, while the node is alive.
    pub(super) core: Option<Core>,
    /// The number of its machine, which has one address.
    pub(super) machine: usize,
    /// True unless it has started from the store of another node.
    pub(super) started_empty: bool,
    /// True until it has found its cluster, or has given that up.
    pub(super) is_searching: bool,
    /// Its stage and its impediments at the last check of its members.
    pub(super) condition: (Stage, Impediments),
    /// True if it accepts no more clients.
    pub(super) leaving: bool,
    /// Until when the node is paused. It keeps its memory.
    pub(super) paused_until: Micros,
    /// The events that wait for the end of its pause, in their order.
    backlog: Vec<PlannedEvent>,
    pub(super) started_at: Micros,
    pub(super) died_at: Option<Micros>,
    pub(super) disk: Disk,
    pub(super) handlers: BTreeMap<(SessionId, PushQueue), HandlerState>,
    /// The application that reads a topic on this node.
    pub(super) subscriber: Option<Subscriber>,
    /// Who is in the first topic, as this node sees it.
    pub(super) audience: AudienceKey,
    /// The topics that have lent readers. A reader is woken by the number of its connection.
    pub(super) live: BTreeMap<TopicKey, LiveTopic<usize>>,
    /// How many messages its connections have read.
    pub(super) given: u64,
    timer: Micros,
    pub(super) last_check: LastCheck,
}

/// The whole state of a simulation.
#[derive(Debug)]
pub(super) struct World {
    start: Instant,
    pub(super) now: Micros,
    pub(super) dice: Dice,
    pub(super) faults: FaultRates,
    /// True if faults happen now.
    pub(super) chaos: bool,
    /// True if clients push and move, although the faults have stopped.
    pub(super) traffic: bool,
    /// True if nodes lend their readers.
    pub(super) lends: bool,
    planned_events: BTreeMap<(Micros, u64), PlannedEvent>,
    next_event_number: u64,
    pub(super) nodes: Vec<Node>,
    pub(super) wires: BTreeMap<(usize, usize), Wire>,
    pub(super) pairs: BTreeMap<(usize, usize), LinkPair>,
    pub(super) views: BTreeMap<(usize, usize), View>,
    pub(super) clients: Vec<Client>,
    pub(super) connections: Vec<Connection>,
    pub(super) topics: Vec<TopicName>,
    /// The topic of the map.
    pub(super) map: TopicName,
    /// The requests for the fate of messages, by node and key.
    pub(super) asked: BTreeMap<(usize, WatchKey), MessageId>,
    pub(super) truth: GroundTruth,
    /// The last member that has crashed without a successor, and how many nodes had started by then.
    pub(super) unreplaced: Option<(usize, usize)>,
    pub(super) fault_log: FaultLog<usize>,
    /// For each session, the nodes that were apart from its owner while they had it too.
    pub(super) forks: BTreeMap<SessionId, BTreeSet<usize>>,
    pub(super) trace: Trace,
    pub(super) seen: EventCounts,
    /// What the checks at the last rest have excused. They judge the whole run so far.
    seen_at_rest: EventCounts,
}

impl World {
    pub(super) fn new(seed: u64, start: Instant, trace: Trace) -> Self {
        let mut dice = Dice::new(seed);
        let faults = FaultRates::draw(&mut dice);
        let topic = |name| TopicName::parse(name).expect("the name is valid");
        let mut world = Self {
            start,
            now: 0,
            dice,
            faults,
            chaos: true,
            traffic: false,
            lends: seed % 2 == 1,
            planned_events: BTreeMap::new(),
            next_event_number: 0,
            nodes: Vec::new(),
            wires: BTreeMap::new(),
            pairs: BTreeMap::new(),
            views: BTreeMap::new(),
            clients: Vec::new(),
            connections: Vec::new(),
            topics: ["/a", "/b", "/c"].map(topic).to_vec(),
            map: topic("/map"),
            asked: BTreeMap::new(),
            truth: GroundTruth::default(),
            unreplaced: None,
            fault_log: FaultLog::default(),
            forks: BTreeMap::new(),
            trace,
            seen: EventCounts::default(),
            seen_at_rest: EventCounts::default(),
        };
        for _ in 0..world.faults.nodes {
            world.start_node(None);
        }
        for client in 0..world.dice.between(4, 6) as usize {
            let run = ClientRun::new(&mut world.dice, world.faults.has_channels);
            let polls = world.dice.chance(world.faults.polling);
            world.clients.push(Client::new(run, polls));
            world.plan_within(500, PlannedEvent::Think { client });
        }
        world.plan(0, PlannedEvent::Tick);
        world
    }

    /// Returns a world whose nodes are linked, and whose clients are connected and do nothing.
    pub(super) fn without_faults() -> Self {
        let mut world = Self::new(0, Driver::new().now, Trace::new(None));
        world.chaos = false;
        world.run_until(20 * SECOND).expect("no rule is broken");
        world
    }

    /// Runs a phase of faults, one of traffic alone and one of rest, once or twice.
    pub(super) fn play(&mut self) -> Checked {
        for _ in 0..self.dice.between(1, 2) {
            self.chaos = true;
            self.plan_within(2_000, PlannedEvent::Fault);
            let until = self.now + self.dice.between(6, 14) * SECOND;
            self.run_until(until)?;
            self.calm_down()?;
            self.keep_traffic_flowing()?;
            self.close_abandoned_connections();
            self.rest()?;
            if self.faults.limits.dead_kept.as_secs() <= 20 && self.dice.chance(250) {
                // This is long enough for all nodes to forget the dead ones.
                self.run_until(self.now + 32 * SECOND)?;
                self.check_forgotten()?;
                self.rest()?;
            }
        }
        Ok(())
    }

    pub(super) fn summary(&mut self) -> Summary {
        for node in self.alive() {
            self.seen.count(&self.nodes[node].core.as_ref().expect("it is alive").accounting());
        }
        self.seen.add(&self.seen_at_rest);
        self.seen.late_promises = self.truth.late_promises();
        self.seen.excused_late_effects = self.truth.excused_late_effects;
        Summary { hash: self.trace.hash(), steps: self.trace.steps(), seen: self.seen }
    }

    pub(super) fn into_trace(self) -> Trace {
        self.trace
    }

    /// Returns the time in the form that nodes use.
    pub(super) fn instant(&self) -> Instant {
        self.start + Duration::from_micros(self.now)
    }

    /// Plans an event after `delay` microseconds.
    pub(super) fn plan(&mut self, delay: Micros, planned_event: PlannedEvent) {
        self.planned_events.insert((self.now + delay, self.next_event_number), planned_event);
        self.next_event_number += 1;
    }

    /// Plans an event at a random time within this many milliseconds.
    pub(super) fn plan_within(&mut self, millis: u64, planned_event: PlannedEvent) {
        let delay = self.dice.between(0, millis * 1_000);
        self.plan(delay, planned_event);
    }

    pub(super) fn say(&mut self, words: impl FnOnce() -> String) {
        self.trace.say(self.now, words);
    }

    pub(super) fn alive(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&node| self.nodes[node].core.is_some()).collect()
    }

    pub(super) fn is_alive(&self, node: usize) -> bool {
        self.nodes[node].core.is_some()
    }

    /// Returns a node, which must be alive.
    pub(super) fn core(&self, node: usize) -> &Core {
        self.nodes[node].core.as_ref().expect("the node is alive")
    }

    /// Returns a node, which must be alive. Call [`after`](Self::after) when it has changed.
    pub(super) fn core_mut(&mut self, node: usize) -> &mut Core {
        self.nodes[node].core.as_mut().expect("the node is alive")
    }

    pub(super) fn index_of(&self, id: NodeId) -> Option<usize> {
        self.nodes.iter().position(|node| node.id == id)
    }

    pub(super) fn start_node(&mut self, predecessor: Option<usize>) {
        let id = NodeId::from_bits(self.dice.roll());
        let mut core = Core::new(id, self.faults.limits);
        if let Some(history) = self.faults.history {
            let all = "*".parse().expect("the pattern is valid");
            core.set_history(vec![(all, history)], self.instant());
        }
        core.set_calendar(TODAY + Duration::from_micros(self.now), self.instant());
        core.set_channel_topics(|topic| topic.starts_with("/channel/"));
        let keeps_machine = |node: &usize| {
            !self.is_alive(*node)
                && (self.nodes[*node].disk.is_kept || id.to_bits().is_multiple_of(2))
        };
        let machine = predecessor
            .filter(keeps_machine)
            .map_or(self.nodes.len(), |node| self.nodes[node].machine);
        let disk = self.load_disk(&mut core, predecessor);
        let audience = core.enter_audience(Some(&self.topics[0]), self.instant());
        let core = Some(core);
        let node = self.nodes.len();
        for other in 0..node {
            self.pairs.insert((other, node), LinkPair::default());
            for way in [(other, node), (node, other)] {
                self.wires.insert(way, Wire::default());
                self.views.insert(way, View::default());
            }
        }
        let last_check = LastCheck::default();
        self.nodes.push(Node {
            id,
            core,
            machine,
            started_empty: disk.writers.len() == 1,
            is_searching: true,
            condition: (Stage::Meeting, Impediments::NONE),
            leaving: false,
            paused_until: 0,
            backlog: Vec::new(),
            started_at: self.now,
            died_at: None,
            disk,
            handlers: BTreeMap::new(),
            subscriber: None,
            audience,
            live: BTreeMap::new(),
            given: 0,
            timer: Micros::MAX,
            last_check,
        });
        self.plan_within(4_000, PlannedEvent::Listen { node });
        let (writers, facts, now) =
            (self.nodes[node].disk.writers.clone(), self.member_facts(node), self.instant());
        let core = self.core_mut(node);
        core.handle_search(Search { is_going_on: true, is_too_small: false }, now);
        core.replace_writer(&writers[1..], &facts, now);
        self.say(|| format!("n{node} starts as {id}, after {predecessor:?}"));
    }

    /// Ends a node. Everything in its memory is lost, unless other nodes have it.
    pub(super) fn end_node(&mut self, node: usize) -> Checked {
        self.note_death(node);
        let Some(core) = self.nodes[node].core.take() else {
            return Ok(());
        };
        self.nodes[node].died_at = Some(self.now);
        self.nodes[node].handlers.clear();
        self.seen.died += 1;
        self.seen.count(&core.accounting());
        self.asked.retain(|&(asked, _), _| asked != node);
        let mut left = self.kept_on_disks();
        for other in self.alive() {
            left.merge(self.core(other).replica().known());
        }
        self.truth.bury(core.replica().known(), &left);
        for connection in 0..self.connections.len() {
            if self.connections[connection].node == node {
                self.connections[connection].server_open = false;
                self.plan_within(1_500, PlannedEvent::HangUp { connection });
            }
        }
        self.check_deaths(node, &core)
    }

    /// Returns whether a node is alive and not paused.
    pub(super) fn is_awake(&self, node: usize) -> bool {
        self.is_alive(node) && self.nodes[node].paused_until <= self.now
    }

    pub(super) fn run_until(&mut self, until: Micros) -> Checked {
        while let Some(next) = self.planned_events.first_entry()
            && next.key().0 <= until
        {
            let ((time, _), planned_event) = next.remove_entry();
            self.now = time;
            self.trace.step(time, &planned_event);
            self.run_event(planned_event)?;
        }
        self.now = until;
        Ok(())
    }

    /// Carries out what a node requests after a change, and checks its new state.
    pub(super) fn after(&mut self, node: usize) -> Checked {
        while let Some(event) = self.core_mut(node).outputs().events.pop_front() {
            self.handle_event(node, event)?;
        }
        for key in std::mem::take(self.core_mut(node).outputs().wakes) {
            let is_its = |c: &Connection| c.node == node && c.key == key;
            if let Some(connection) = self.connections.iter().rposition(is_its) {
                self.take_back(connection);
                self.plan_read(connection);
            }
        }
        self.supply(node);
        for _ in std::mem::take(self.core_mut(node).outputs().subscriptions) {
            self.plan_listening(node);
        }
        self.pump(node);
        self.plan_write(node);
        if let Some(due) = self.core(node).poll_timeout() {
            let due = due.saturating_duration_since(self.start).as_micros() as Micros;
            if due < self.nodes[node].timer {
                self.nodes[node].timer = due;
                self.plan(due.saturating_sub(self.now), PlannedEvent::Timer { node });
            }
        }
        let core = self.nodes[node].core.as_ref().expect("the node is alive");
        self.truth.recover(core.replica().known());
        self.note_map_events(node);
        self.check_verdicts(node)?;
        self.check_safe_point(node)?;
        self.check_node(node)
    }

    /// Returns the node that must be awake for an event, if there is one.
    fn place_of(&self, planned_event: &PlannedEvent) -> Option<usize> {
        match planned_event {
            PlannedEvent::Confirm { connection, .. }
            | PlannedEvent::Detach { connection }
            | PlannedEvent::Mark { connection }
            | PlannedEvent::Push { connection, .. }
            | PlannedEvent::Read { connection } => Some(self.connections[*connection].node),
            PlannedEvent::Farewell { node }
            | PlannedEvent::Handle { node, .. }
            | PlannedEvent::LinkUp { node, .. }
            | PlannedEvent::Listen { node }
            | PlannedEvent::Pump { node }
            | PlannedEvent::Timer { node }
            | PlannedEvent::Write { node } => Some(*node),
            PlannedEvent::Frame { to, .. } => Some(*to),
            _ => None,
        }
    }

    fn run_event(&mut self, planned_event: PlannedEvent) -> Checked {
        if let Some(node) = self.place_of(&planned_event)
            && (self.nodes[node].paused_until > self.now || !self.nodes[node].backlog.is_empty())
        {
            if self.nodes[node].backlog.is_empty() {
                self.plan(0, PlannedEvent::Thaw { node });
            }
            self.nodes[node].backlog.push(planned_event);
            return Ok(());
        }
        match planned_event {
            PlannedEvent::Fault => self.inject_fault(),
            PlannedEvent::Confirm { connection, mark } => self.confirm(connection, mark),
            PlannedEvent::Deliver { connection, packet } => self.deliver(connection, packet),
            PlannedEvent::Depart { node } => self.end_node(node),
            PlannedEvent::Detach { connection } => self.detach(connection),
            PlannedEvent::Farewell { node } => {
                if self.is_alive(node) {
                    let now = self.instant();
                    let core = self.core_mut(node);
                    core.mark_member_left(core.id(), now);
                    core.flush_progress(now);
                    self.write_store(node)?;
                    self.pump(node);
                    self.note_death(node);
                    self.say_goodbye(node);
                }
                Ok(())
            }
            PlannedEvent::Frame { from, to, packet } => self.arrive(from, to, packet),
            PlannedEvent::Handle { node, session, queue } => self.handle(node, session, queue),
            PlannedEvent::HangUp { connection } => {
                self.hang_up(connection);
                Ok(())
            }
            PlannedEvent::LinkUp { node, peer, generation, have } => {
                self.link_up(node, peer, generation, have)
            }
            PlannedEvent::Listen { node } => self.listen(node),
            PlannedEvent::Mark { connection } => self.mark_late(connection),
            PlannedEvent::Pump { node } => {
                if self.is_alive(node) {
                    self.pump(node);
                }
                Ok(())
            }
            PlannedEvent::Push { connection, key } => self.pushed(connection, key),
            PlannedEvent::Read { connection } => self.read(connection),
            PlannedEvent::Start { predecessor } => {
                self.start_node(Some(predecessor));
                Ok(())
            }
            PlannedEvent::Thaw { node } => self.thaw(node),
            PlannedEvent::Think { client } => self.think(client),
            PlannedEvent::Tick => self.tick(),
            PlannedEvent::Timer { node } => self.timer(node),
            PlannedEvent::Write { node } => self.write_store(node),
        }
    }

    /// Runs the events that have waited for a node, once its pause is over.
    fn thaw(&mut self, node: usize) -> Checked {
        if self.nodes[node].paused_until > self.now {
            self.plan(self.nodes[node].paused_until - self.now, PlannedEvent::Thaw { node });
            return Ok(());
        }
        for planned_event in std::mem::take(&mut self.nodes[node].backlog) {
            self.run_event(planned_event)?;
        }
        Ok(())
    }

    fn timer(&mut self, node: usize) -> Checked {
        if self.nodes[node].timer > self.now || !self.is_alive(node) {
            return Ok(());
        }
        self.nodes[node].timer = Micros::MAX;
        self.publish_due(node)?;
        let now = self.instant();
        self.core_mut(node).handle_timeout(now);
        self.after(node)
    }

    fn handle_event(&mut self, node: usize, event: CoreEvent) -> Checked {
        match event {
            CoreEvent::AttachmentEnded { key, why } => {
                let is_its = |c: &Connection| c.node == node && c.key == key;
                if let Some(connection) = self.connections.iter().rposition(is_its) {
                    self.say(|| format!("n{node} ends connection {connection}: {why:?}"));
                    self.connections[connection].server_open = false;
                    self.take_back(connection);
                    self.plan_within(100, PlannedEvent::HangUp { connection });
                    if why == Ended::Superseded {
                        return self.check_superseded(connection);
                    }
                }
                Ok(())
            }
            CoreEvent::LastWords { key, batch, .. } => self.write_last_words(node, key, *batch),
            CoreEvent::Pushed { session, .. } => {
                self.queue_push(node, session.id, PushQueue::Session);
                Ok(())
            }
            CoreEvent::Queued { session, queue } => {
                self.queue_push(node, session.id, queue);
                Ok(())
            }
            CoreEvent::NodeDied { .. } | CoreEvent::NeverGone { .. } => Ok(()),
            // The application joins the sessions here, so no gate has admitted them.
            CoreEvent::ChannelEnded { .. } | CoreEvent::DismissedBefore { .. } => Ok(()),
            CoreEvent::SessionEnded { session, reason } => self.end_session(node, &session, reason),
            other => unreachable!("the simulation does not know {other:?}"),
        }
    }

    fn end_session(
        &mut self,
        node: usize,
        session: &SessionRecord,
        reason: CloseReason,
    ) -> Checked {
        self.seen.ended += 1;
        let id = session.id;
        self.say(|| format!("n{node} reports the end of session {}: {reason:?}", short(id)));
        let is_later = |other: &usize| {
            let known = self.core(*other).replica().session(id);
            known.is_some_and(|known| !known.claim.is_known_at(self.core(node).replica().known()))
        };
        // A node may end a session as abandoned while its client is connected to an unreachable node. That
        // counts as a race.
        let is_there = |other: &usize| self.core(*other).attachment_of(id).is_some();
        let is_abandoned = matches!(reason, CloseReason::Abandoned(_));
        let raced =
            self.alive().iter().any(|other| is_later(other) || (is_abandoned && is_there(other)));
        if is_abandoned {
            self.truth.closed.insert(id);
        } else if !self.truth.closed.contains(&id) {
            let text = format!("n{node} ended session {id}: {reason:?}, but nobody closed it");
            return violated("S8 one home", text);
        }
        let known = self.core(node).replica().known().clone();
        self.truth.ends.entry(id).or_default().push(SessionEnd { node, known, raced });
        Ok(())
    }

    /// Stops all faults, and lets all nodes and clients notice.
    fn calm_down(&mut self) -> Checked {
        self.say(|| "the faults stop".to_owned());
        self.chaos = false;
        for wire in self.wires.values_mut() {
            wire.mend();
        }
        for view in self.views.values_mut() {
            view.suspected_until = 0;
        }
        for connection in 0..self.connections.len() {
            self.hear_again(connection);
        }
        for client in 0..self.clients.len() {
            self.give_back(client);
        }
        Ok(())
    }

    /// Waits until the cluster has come to rest. Returns the broken rule if that takes too long.
    fn rest(&mut self) -> Checked {
        let latest = self.now + REST_WITHIN + self.faults.limits.session_kept.as_micros() as Micros;
        loop {
            self.run_until(self.now + SECOND)?;
            match self.check_rest() {
                Ok(excused) => {
                    self.seen_at_rest = excused;
                    return Ok(());
                }
                Err(violation) if self.now >= latest => return Err(violation),
                Err(_) => {}
            }
        }
    }
}

/// Returns the last digits of a session's id.
pub(super) fn short(session: SessionId) -> String {
    format!("{:04x}", session.to_bits() & 0xffff)
}

impl Hash for PlannedEvent {
    fn hash<H: Hasher>(&self, state: &mut H) {
        std::mem::discriminant(self).hash(state);
        match self {
            Self::Fault | Self::Tick => {}
            Self::Depart { node }
            | Self::Farewell { node }
            | Self::Listen { node }
            | Self::Pump { node }
            | Self::Thaw { node }
            | Self::Start { predecessor: node }
            | Self::Timer { node }
            | Self::Write { node } => node.hash(state),
            Self::Think { client } => client.hash(state),
            Self::Detach { connection }
            | Self::HangUp { connection }
            | Self::Mark { connection }
            | Self::Read { connection } => connection.hash(state),
            Self::Handle { node, session, .. } => (node, session.to_bits()).hash(state),
            Self::Push { connection, key } => (connection, key).hash(state),
            Self::Confirm { connection, mark } => (connection, mark.get()).hash(state),
            Self::Deliver { connection, packet } => {
                (connection, packet.gaps.len(), &packet.acknowledged).hash(state);
                packet.entries.iter().for_each(|entry| entry.id().hash(state));
            }
            Self::Frame { from, to, packet } => (from, to, &packet.bytes[..]).hash(state),
            Self::LinkUp { node, peer, generation, have } => {
                (node, peer, generation, have).hash(state);
            }
        }
    }
}
