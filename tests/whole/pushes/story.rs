//! What happens in a run: users push and move, while nodes are well or not.

use std::time::Duration;

use exosphere::{Close, CloseCode, Principal, sim::Cluster};
use tokio::sync::mpsc::UnboundedSender;

use super::{
    device::{self, Command, Setup},
    site::{self, ROOM, Shared, Task},
};
use crate::{dice::Dice, lines::Line};

const STEPS: usize = 40;
const DEVICES: usize = 3;
const MILLI: Duration = Duration::from_millis(1);

struct Story {
    dice: Dice,
    cluster: Cluster,
    record: Shared,
    nodes: usize,
    devices: Vec<(Setup, usize, UnboundedSender<Command>)>,
}

pub(super) fn live(seed: u64, mut dice: Dice) {
    let record = Shared::default();
    let nodes = dice.pick(&[2, 3, 3]);
    let guard_time = MILLI * dice.pick(&[0, 20, 200]);
    let cluster = site::start(seed, nodes, guard_time, &record);
    let mut story = Story { dice, cluster, record, nodes, devices: Vec::new() };
    story.say("seeds", format!("{nodes} nodes, and a guard of {guard_time:?}"));
    for _ in 0..DEVICES {
        story.add_device();
    }
    for _ in 0..STEPS {
        story.step(seed % 2 == 1);
    }
    story.finish();
}

impl Story {
    /// Runs `act` within the cluster's time.
    fn now<T>(&self, act: impl FnOnce() -> T) -> T {
        self.cluster.run(async { act() })
    }

    fn say(&self, counted: &'static str, step: String) {
        self.now(|| self.record.lock().steps.step(counted, step));
    }

    fn any_node(&mut self) -> usize {
        self.dice.below(self.nodes as u64) as usize
    }

    fn add_device(&mut self) {
        let delay = MILLI * self.dice.pick(&[1, 1, 20, 100]);
        let line = Line::new(self.cluster.entrance(), delay, self.dice.happens(800));
        line.balance_requests(self.nodes);
        let polls = self.dice.happens(500);
        let token_life = MILLI * self.dice.pick(&[4_000, 3_600_000]);
        let setup = Setup { line, nodes: self.nodes, polls, token_life };
        let (visit, commands) = self.cluster.run(device::start(setup.clone(), &self.record));
        self.say(
            "devices",
            format!("visit {visit}: polls {polls}, {delay:?}, tokens for {token_life:?}"),
        );
        self.devices.push((setup, visit, commands));
    }

    fn step(&mut self, has_faults: bool) {
        let device = self.dice.below(DEVICES as u64) as usize;
        match self.dice.below(100) {
            0..45 => (0..self.dice.pick(&[1, 1, 4])).for_each(|_| self.push(device)),
            45..55 => self.command(device, Command::Open),
            55..70 => self.command(device, Command::Renew),
            70..80 => self.cut(device),
            80..90 => self.chatter(),
            90..94 => self.sign_out(device),
            94..97 if has_faults => self.crash(),
            97.. if has_faults => self.freeze(),
            _ => {}
        }
        let longest = MILLI * self.dice.pick(&[0, 30, 400, 1_500]);
        self.cluster.run_for(self.dice.between(Duration::ZERO, longest));
    }

    fn push(&mut self, device: usize) {
        use Task::{AskClient, Fail, Grant, Publish, Refuse, Retry};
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

    fn cut(&mut self, device: usize) {
        let (Setup { line, .. }, visit, _) = &self.devices[device];
        self.now(|| self.record.lock().cut(*visit));
        line.cut(false);
    }

    /// The room is busy, so each client that polls moves as fast as it can.
    fn chatter(&mut self) {
        self.say("chatter", "the room is busy".to_owned());
        let node = self.any_node();
        let room = self.cluster.topic(node, ROOM).unwrap();
        for turn in 0..30 {
            self.cluster.run(room.publish("chatter")).unwrap();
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
        self.add_device();
        self.devices.swap_remove(device);
    }

    fn crash(&mut self) {
        let node = self.begin_fault("crashes");
        self.lines().for_each(|line| line.bar(node, true));
        self.cluster.restart(node);
        self.cluster.run_for(4_500 * MILLI);
        self.lines().for_each(|line| line.bar(node, false));
        self.now(|| self.record.lock().end_fault());
    }

    fn freeze(&mut self) {
        let node = self.begin_fault("freezes");
        self.lines().for_each(|line| line.stall(Some(node)));
        self.cluster.freeze(node);
        self.cluster.run_for(MILLI * self.dice.pick(&[500, 2_000, 12_000]));
        self.now(|| self.record.lock().thaw());
        self.cluster.thaw(node);
        self.lines().for_each(|line| line.stall(None));
        // Its links may break only now.
        self.cluster.run_for(2_000 * MILLI);
        self.now(|| self.record.lock().end_fault());
    }

    /// Chooses the node of a fault, which comes while handlers have work.
    fn begin_fault(&mut self, what: &'static str) -> usize {
        (0..DEVICES).for_each(|device| self.push(device));
        self.cluster.run_for(self.dice.between(Duration::ZERO, 500 * MILLI));
        let node = self.any_node();
        let id = self.cluster.handle(node).node();
        self.now(|| self.record.lock().begin_fault(id, what));
        node
    }

    fn lines(&self) -> impl Iterator<Item = &Line> {
        self.devices.iter().map(|(setup, ..)| &setup.line)
    }

    fn finish(&mut self) {
        self.say("ends", "the actions stop".to_owned());
        for _ in 0..300 {
            self.cluster.run_for(1_000 * MILLI);
            if self.record.lock().is_done() {
                break;
            }
        }
        self.cluster.run_for(6_000 * MILLI);
        self.now(|| self.record.lock().conclude());
    }
}
