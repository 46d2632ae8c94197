//! What happens in a run: users push and move, while nodes are well or not.

use std::time::Duration;

use exosphere::{Close, CloseCode, Principal, PublishError, sim::Cluster};
use tokio::sync::mpsc::UnboundedSender;

use super::{
    device::{self, Command, Setup},
    excusing::FaultTarget,
    site::{self, HandlerAction, ROOM, SESSION_KEPT, SharedRecord},
};
use crate::{dice::Dice, faults::FaultKind, lines::Uplink, soon::TICK};

/// What must happen at least once in the usual seeds. Otherwise the runs are too kind.
pub(super) const COUNTED: &[&str] = &[
    "runs",
    "moves",
    "signouts",
    "opened",
    "told",
    "abandoned",
    "expiries",
    "crashes",
    "kills",
    "freezes",
    "cutoffs",
    "breaks",
    "resets",
    "narrowings",
];

/// The faults to choose from. Those that make clients move come twice.
const FAULTS: [FaultKind; 10] = [
    FaultKind::Crash,
    FaultKind::BrokenLink,
    FaultKind::Freeze,
    FaultKind::NarrowLink,
    FaultKind::Kill,
    FaultKind::LinkReset,
    FaultKind::CutOff,
    FaultKind::Freeze,
    FaultKind::Kill,
    FaultKind::CutOff,
];

/// How many actions come before each fault, and after the last.
const STEPS: usize = 6;
const DEVICES: usize = 3;
const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// How often a busy room gets a message.
const BUSY: Duration = Duration::from_millis(300);

/// How long real nodes take to notice a death. The simulated network takes up to twice as long.
const NOTICED_WITHIN: Duration = Duration::from_secs(2);

/// What each lane of a narrow link carries in a second.
const NARROW_BYTES: u32 = 5_000;

struct Story {
    dice: Dice,
    cluster: Cluster,
    record: SharedRecord,
    nodes: usize,
    devices: Vec<(Setup, usize, UnboundedSender<Command>)>,
    /// The node that is frozen, or that was killed and has not started again.
    out: Option<usize>,
    /// How long it is until the room's next message, if the room is busy.
    next_message: Option<Duration>,
}

pub(super) fn run(seed: u64, mut dice: Dice) {
    let record = SharedRecord::default();
    let nodes = dice.pick(&[2, 3, 3, 3]);
    let guard_time = MILLI * dice.pick(&[0, 20, 200]);
    let cluster = site::start(seed, nodes, guard_time, &record);
    let mut story =
        Story { dice, cluster, record, nodes, devices: Vec::new(), out: None, next_message: None };
    story.say("seeds", format!("{nodes} nodes, and a guard of {guard_time:?}"));
    for device in 0..DEVICES {
        story.add_device(device);
    }
    // Two of the faults follow from the seed's number, so that a few seeds have all of them.
    let in_turn = |offset| FAULTS[(2 * seed as usize + offset) % FAULTS.len()];
    for kind in [in_turn(0), story.dice.pick(&FAULTS), in_turn(1)] {
        story.act();
        if seed.is_multiple_of(4) {
            story.act();
        } else {
            story.fail(kind);
        }
    }
    story.act();
    story.finish();
}

/// Time, and what users do.
impl Story {
    /// Runs `act` within the cluster's time.
    fn now<T>(&self, act: impl FnOnce() -> T) -> T {
        self.cluster.run(async { act() })
    }

    fn say(&self, counted: &'static str, step: String) {
        self.now(|| self.record.lock().steps.step(counted, step));
    }

    /// Returns a node that runs.
    fn any_node(&mut self) -> usize {
        let running: Vec<_> = (0..self.nodes).filter(|&node| Some(node) != self.out).collect();
        self.dice.pick(&running)
    }

    /// Lets time pass. A busy room gets its messages meanwhile.
    fn pass(&mut self, mut time: Duration) {
        while let Some(until) = self.next_message.filter(|until| *until <= time) {
            self.cluster.run_for(until);
            time -= until;
            let node = self.any_node();
            self.publish(node, ROOM, "news".to_owned());
            self.next_message = Some(BUSY);
        }
        self.cluster.run_for(time);
        self.next_message = self.next_message.map(|until| until - time);
    }

    /// Publishes, unless the node has stopped in a minority.
    fn publish(&self, node: usize, topic: &str, text: String) {
        let published = self.cluster.run(self.cluster.topic(node, topic).unwrap().publish(text));
        assert!(matches!(published, Ok(_) | Err(PublishError::NotReady)), "{published:?}");
    }

    /// Lets time pass until all pushes so far have run, or for `longest`.
    fn let_pushes_run(&mut self, longest: Duration) {
        self.pass(TICK); // The devices carry out their commands.
        let sent = self.record.lock().sent();
        for _ in 0..longest.div_duration_f32(TICK) as usize {
            if self.record.lock().is_done(sent) {
                return;
            }
            self.pass(TICK);
        }
    }

    /// The first device always polls behind a balancer.
    fn add_device(&mut self, device: usize) {
        let delay = MILLI * self.dice.pick(&[1, 1, 20, 100]);
        let uplink =
            Uplink::new(self.cluster.entrance(), delay, device == 0 || self.dice.happens(700));
        uplink.balance_requests(self.nodes);
        if let Some(node) = self.out {
            uplink.bar(node, true);
        }
        let polls = device == 0 || self.dice.happens(300);
        let token_life = MILLI * self.dice.pick(&[4_000, 3_600_000]);
        let setup = Setup { uplink, delay, nodes: self.nodes, polls, token_life };
        let (visit, commands) = self.cluster.run(device::start(setup.clone(), &self.record));
        self.say(
            "devices",
            format!("visit {visit}: polls {polls}, {delay:?}, tokens for {token_life:?}"),
        );
        self.devices.push((setup, visit, commands));
    }

    fn act(&mut self) {
        for _ in 0..STEPS {
            self.step();
        }
    }

    fn step(&mut self) {
        let device = self.dice.below(DEVICES as u64) as usize;
        match self.dice.below(100) {
            0..45 => (0..self.dice.pick(&[1, 1, 4])).for_each(|_| self.push(device)),
            45..55 => self.command(device, Command::Open),
            55..70 => self.command(device, Command::Renew),
            70..84 => self.cut(device),
            84..90 => self.chatter(),
            90..94 => self.sign_out(device),
            94..96 => self.go_on_leave(device),
            _ => {}
        }
        let longest = MILLI * self.dice.pick(&[0, 30, 400, 1_500]);
        let pause = self.dice.between(Duration::ZERO, longest);
        self.pass(pause);
    }

    fn push(&mut self, device: usize) {
        use HandlerAction::{AskClient, Fail, Grant, Publish, Refuse, Retry};
        let wait = MILLI * self.dice.pick(&[0, 0, 5, 50, 50, 600, 600, 5_000]);
        let task = self.dice.pick(&[
            Publish,
            Publish,
            Publish,
            Publish,
            Fail,
            Refuse,
            Retry(2),
            AskClient,
            Grant,
        ]);
        let command = if self.dice.happens(200) {
            Command::Ask { wait, task }
        } else {
            Command::Push { wait, task, is_to_channel: self.dice.happens(700) }
        };
        self.command(device, command);
    }

    fn command(&self, device: usize, command: Command) {
        let (_, visit, commands) = &self.devices[device];
        self.say("commands", format!("visit {visit}: {command:?}"));
        commands.send(command).unwrap();
    }

    /// Pushes something that its handler publishes at once.
    fn push_briefly(&mut self, device: usize) {
        let is_to_channel = self.dice.happens(700);
        let push =
            Command::Push { wait: Duration::ZERO, task: HandlerAction::Publish, is_to_channel };
        self.command(device, push);
    }

    /// Cuts a device's connections. Their ends may never reach the nodes.
    fn cut(&mut self, device: usize) {
        let (Setup { uplink, .. }, visit, _) = &self.devices[device];
        if self.dice.happens(400) {
            self.say("abandoned", format!("the line of visit {visit} is cut in silence"));
            for node in 0..self.nodes {
                uplink.abandon(node);
            }
        } else {
            self.say("cuts", format!("the line of visit {visit} is cut"));
            uplink.cut(false);
        }
    }

    /// A device loses its uplink before a push is acknowledged, and returns after its session has expired.
    fn go_on_leave(&mut self, device: usize) {
        self.let_pushes_run(20 * SECOND);
        let (Setup { uplink, delay, .. }, visit, _) = self.devices[device].clone();
        self.push_briefly(device);
        self.pass(delay + 2 * MILLI);
        self.say("leaves", format!("the line of visit {visit} is down for long"));
        self.record.lock().visits[visit].is_on_leave = true;
        uplink.cut(true);
        self.cluster.run_for(SESSION_KEPT + 5 * SECOND);
        uplink.mend();
        self.cluster.run_for(6 * SECOND); // The client pauses between its attempts.
    }

    /// The room is very busy for a moment, so each client that polls moves as fast as it can.
    fn chatter(&mut self) {
        self.say("chatter", "the room is busy".to_owned());
        let node = self.any_node();
        for turn in 0..30 {
            self.publish(node, ROOM, "chatter".to_owned());
            self.cluster.run_for(4 * MILLI);
            if turn % 10 == 5 {
                self.push(turn / 10);
            }
        }
    }

    /// The manual's sign-out, right after a push is acknowledged. The device then signs in again.
    fn sign_out(&mut self, device: usize) {
        let visit = self.devices[device].1;
        self.push(device);
        for _ in 0..100 {
            self.cluster.run_for(2 * MILLI);
            if self.record.lock().is_all_acknowledged(visit) {
                break;
            }
        }
        let node = self.any_node();
        self.now(|| self.record.lock().sign_out(visit));
        let (handle, person) =
            (self.cluster.handle(node), Principal::new(&visit.to_string()).unwrap());
        self.cluster
            .run(handle.close_sessions(&person, Close::new(CloseCode::Forbidden, "signed out")))
            .unwrap();
        self.cluster.run_for(300 * MILLI);
        self.add_device(device);
        self.devices.swap_remove(device);
    }

    fn finish(&mut self) {
        self.say("ends", "the actions stop".to_owned());
        self.let_pushes_run(20 * SECOND);
        self.next_message = None;
        self.let_pushes_run(300 * SECOND);
        self.cluster.run_for(6 * SECOND);
        self.now(|| self.record.lock().conclude());
    }
}

/// The faults of nodes and links.
impl Story {
    /// A fault comes while handlers have work. The room is busy until all pushes after it have run.
    fn fail(&mut self, kind: FaultKind) {
        // The only link of two nodes carries each push before its acknowledgement, so no session could avoid it.
        let kind = if kind == FaultKind::NarrowLink && self.nodes == 2 {
            FaultKind::LinkReset
        } else {
            kind
        };
        self.revive();
        self.next_message = Some(Duration::ZERO);
        for device in 0..DEVICES {
            self.push(device);
        }
        let lead = self.dice.between(Duration::ZERO, 500 * MILLI);
        self.pass(lead);

        let place = self.any_node();
        let peer = (place + 1 + self.dice.below(self.nodes as u64 - 1) as usize) % self.nodes;
        let target = FaultTarget { node: self.cluster.handle(place).node(), place, peer };
        self.now(|| self.record.lock().begin_fault(kind, target));
        match kind {
            FaultKind::Crash => self.crash(place),
            FaultKind::Kill => self.kill(place),
            FaultKind::Freeze => self.freeze(place),
            FaultKind::CutOff => self.cut_off(place),
            FaultKind::BrokenLink => self.break_link(target),
            FaultKind::LinkReset => self.cluster.reset_link(place, peer),
            FaultKind::NarrowLink => self.narrow(target),
        }
        self.await_links();
        self.now(|| self.record.lock().end_fault());
        if self.out.is_none() {
            self.admit(place, if kind == FaultKind::Crash { SECOND } else { Duration::ZERO });
        }

        for device in 0..DEVICES {
            self.push_briefly(device);
        }
        let device = self.dice.below(DEVICES as u64) as usize;
        self.command(device, Command::Open);
        if kind == FaultKind::Kill {
            self.await_death(place);
        }
        self.let_pushes_run(20 * SECOND);
        self.next_message = None;
    }

    fn crash(&mut self, node: usize) {
        self.bar(node);
        self.cluster.restart(node);
    }

    fn kill(&mut self, node: usize) {
        self.bar(node);
        self.cluster.crash(node);
        self.out = Some(node);
    }

    /// Lets time pass until all survivors have noticed the death of a node.
    fn await_death(&mut self, dead: usize) {
        self.pass(NOTICED_WITHIN);
        self.record.lock().is_detector_late = true;
        while (0..self.nodes).any(|node| node != dead && self.sees_all(node)) {
            self.pass(TICK);
        }
        self.record.lock().is_detector_late = false;
    }

    /// Starts the node again that was killed, if there is one.
    fn revive(&mut self) {
        if let Some(node) = self.out.take() {
            self.say("revivals", format!("node {node} starts again"));
            self.cluster.restart(node);
            self.await_links();
            self.admit(node, SECOND);
        }
    }

    fn freeze(&mut self, node: usize) {
        for uplink in self.uplinks() {
            uplink.stall(Some(node));
        }
        self.cluster.freeze(node);
        self.out = Some(node);
        let time = MILLI * self.dice.pick(&[500, 2_000, 8_000, 8_000, 12_000]);
        self.endure_outage(node, time);
        self.now(|| self.record.lock().thaw());
        self.cluster.thaw(node);
        self.out = None;
        for uplink in self.uplinks() {
            uplink.stall(None);
        }
    }

    fn cut_off(&mut self, node: usize) {
        for other in (0..self.nodes).filter(|&other| other != node) {
            self.cluster.partition(node, other);
        }
        let time = MILLI * self.dice.pick(&[2_000, 7_000, 7_000]);
        self.endure_outage(node, time);
        self.cluster.heal();
    }

    fn break_link(&mut self, target: FaultTarget) {
        self.cluster.cut(target.place, target.peer);
        if self.dice.happens(700) {
            self.cluster.cut(target.peer, target.place);
        }
        let time = MILLI * self.dice.pick(&[1_000, 3_500, 8_000]);
        self.endure(time);
        self.cluster.heal();
    }

    /// More waits for one direction of a link than it carries during the fault.
    fn narrow(&mut self, target: FaultTarget) {
        self.cluster.narrow(target.place, target.peer, NARROW_BYTES);
        self.publish(target.place, ROOM, "x".repeat(10 * NARROW_BYTES as usize));
        self.endure(7 * SECOND);
        self.cluster.heal();
    }

    /// Lets the outage of a node last. Its clients stay, leave at once, or leave after its peers have adopted their sessions.
    fn endure_outage(&mut self, node: usize, time: Duration) {
        let stay = self.dice.pick(&[Duration::ZERO, time * 3 / 4, time * 3 / 4, time]);
        self.endure(stay);
        if stay < time {
            self.abandon(node);
            self.endure(time - stay);
        }
    }

    /// Lets a fault last. Users go on pushing meanwhile.
    fn endure(&mut self, time: Duration) {
        for _ in 0..time.div_duration_f32(TICK) as usize {
            if self.dice.happens(50) {
                let device = self.dice.below(DEVICES as u64) as usize;
                self.push_briefly(device);
            }
            self.pass(TICK);
            if self.is_taken_for_dead() {
                self.record.lock().faults.log.last_mut().is_false_death = true;
            }
        }
    }

    /// Returns whether a node takes another for dead, although all live.
    fn is_taken_for_dead(&self) -> bool {
        !(0..self.nodes).all(|node| self.sees_all(node))
    }

    fn sees_all(&self, node: usize) -> bool {
        self.cluster.handle(node).members().current().members().len() == self.nodes
    }

    fn await_links(&mut self) {
        while !self.cluster.entrance().is_linked() {
            self.pass(10 * MILLI);
        }
    }

    /// All clients leave a node, and the ends of their connections never reach it.
    fn abandon(&self, node: usize) {
        self.say("abandoned", format!("the clients leave node {node} in silence"));
        for uplink in self.uplinks() {
            uplink.abandon(node);
        }
        self.bar(node);
    }

    fn bar(&self, node: usize) {
        for uplink in self.uplinks() {
            uplink.bar(node, true);
        }
    }

    /// Lets clients reach a node again, after the time that it needs to catch up.
    fn admit(&mut self, node: usize, after: Duration) {
        self.pass(after);
        for uplink in self.uplinks() {
            uplink.bar(node, false);
        }
    }

    fn uplinks(&self) -> impl Iterator<Item = &Uplink> {
        self.devices.iter().map(|(setup, ..)| &setup.uplink)
    }
}
