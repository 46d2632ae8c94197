//! What happens in a run: the actions of users, of the application, and of nodes.

use std::time::Duration;

use exosphere::{Close, CloseCode, Principal, sim::Cluster};
use tokio::sync::mpsc::UnboundedSender;

use super::{
    app::{SAID, text_of},
    device::{self, Command, Device},
    site::{self, ARCHIVE, GuardHealth, Right, SESSION_KEPT, STAFF, SharedRecord, TOPICS, USERS},
};
use crate::{dice::Dice, lines::Uplink};

/// What must happen at least once in 50 seeds. Otherwise the runs are too kind.
pub(super) const COUNTED: &[&str] = &[
    "received",
    "handled",
    "told",
    "refused",
    "ended",
    "expired",
    "removals",
    "revocations",
    "remembered",
    "plain",
    "crashes",
    "partitions",
    "greedy",
    "pages",
    "changes",
    "followers",
    "older",
    "restores",
    "apps",
    "calls",
    "called_while_remembered",
    "called_too_late",
    "heard",
];

const STEPS: usize = 45;

/// The second user has two devices.
const DEVICES: [&str; 4] = [USERS[0], USERS[1], USERS[1], USERS[2]];

const CHANNELS: [&str; 4] = [TOPICS[0], TOPICS[1], TOPICS[2], "@me"];

struct Story {
    dice: Dice,
    cluster: Cluster,
    record: SharedRecord,
    devices: Vec<(Uplink, UnboundedSender<Command>)>,
    /// The uplink of requests that no device makes.
    other_uplink: Uplink,
    /// How often each node has started.
    starts: [usize; 3],
}

pub(super) fn run(seed: u64, dice: Dice) -> SharedRecord {
    let record = SharedRecord::default();
    let cluster = site::start(seed, &record);
    let other_uplink = Uplink::new(cluster.entrance(), Duration::from_millis(1), true);
    let devices = Vec::new();
    let mut story = Story { dice, cluster, record, devices, other_uplink, starts: [0; 3] };
    story.begin();
    for _ in 0..STEPS {
        story.step();
    }
    story.keep_pushing();
    story.push_after_removal();
    story.keep_listening();
    story.finish();
    story.record
}

impl Story {
    /// Runs `act` within the cluster's time.
    fn now<T>(&self, act: impl FnOnce() -> T) -> T {
        self.cluster.run(async { act() })
    }

    fn say(&self, counted: &'static str, step: String) {
        self.now(|| self.record.lock().count(counted).step(step));
    }

    fn wait(&mut self, least_millis: u64, most_millis: u64) {
        let millis = least_millis + self.dice.below(most_millis - least_millis + 1);
        self.cluster.run_for(Duration::from_millis(millis));
    }

    fn below(&mut self, limit: usize) -> usize {
        self.dice.below(limit as u64) as usize
    }

    fn begin(&mut self) {
        for user in USERS {
            for topic in TOPICS {
                let right = if self.dice.happens(200) { Right::None } else { Right::Write };
                self.now(|| self.record.lock().set_right(user, topic, right));
            }
        }
        let archive = self.cluster.topic(0, ARCHIVE).unwrap();
        self.cluster.run(archive.publish("x".repeat(20 << 10))).unwrap();
        for (number, user) in DEVICES.into_iter().enumerate() {
            let delay = Duration::from_millis(self.dice.pick(&[1, 1, 20, 150]));
            let uplink = Uplink::new(self.cluster.entrance(), delay, self.dice.happens(500));
            let polls = self.dice.happens(300);
            let started = Device::start((number, user), polls, &uplink, &self.record);
            let commands = self.cluster.run(started);
            self.say("devices", format!("device {number} of {user}: polls {polls}, {delay:?}"));
            self.devices.push((uplink, commands));
            for name in CHANNELS {
                if self.dice.happens(850) {
                    self.command(number, Command::Subscribe(name, 0));
                }
            }
        }
    }

    fn step(&mut self) {
        let device = self.below(DEVICES.len());
        if self.dice.happens(300) {
            self.change_board(device);
        }
        match self.dice.below(100) {
            0..55 => self.act(device),
            55..67 => self.change_right(device),
            67..71 => self.take_out(device),
            71..79 => self.reconnect(device, 0),
            79..82 => self.return_plainly(device),
            82..84 => self.reconnect(device, SESSION_KEPT.as_millis() as u64 + 1_500),
            84..93 => {
                use GuardHealth::{Panics, RefusesForNow, Slow, Works};
                let health = self.dice.pick(&[Works, Works, Works, Slow, RefusesForNow, Panics]);
                self.say("guards", format!("the guard: {health:?}"));
                self.now(|| self.record.lock().set_health(health));
            }
            93..96 => self.crash(),
            96..98 => self.partition(),
            _ => {
                let wants_pages = self.dice.happens(500);
                self.say("greedy", format!("a greedy user asks; for pages: {wants_pages}"));
                self.cluster.run(device::be_greedy(&self.other_uplink, wants_pages));
            }
        }
        let longest = self.dice.pick(&[0, 30, 400]);
        self.wait(0, longest);
    }

    /// A user or the application does something ordinary.
    fn act(&mut self, device: usize) {
        let (name, topic) = (self.dice.pick(&CHANNELS), self.dice.pick(&TOPICS));
        let command = match self.dice.below(20) {
            0..5 => Command::Subscribe(name, self.dice.pick(&[0, 2, 50])),
            5..7 => Command::Unsubscribe(name),
            7..12 => Command::Push(topic, self.dice.happens(150)),
            12 => Command::Fleeting(topic),
            13..15 => Command::PageBack(name),
            15 => Command::Subscribe(STAFF, 0),
            16 => Command::Renew,
            _ => return self.publish(),
        };
        self.command(device, command);
    }

    /// A device changes the shared state, or a job does so and publishes nothing.
    fn change_board(&mut self, device: usize) {
        let item = self.dice.below(1 << 30);
        let list = self.record.lock().board.lists[device].clone();
        self.say("items", format!("device {device} writes {item}"));
        let row = super::board::Row { n: 0, item };
        match (self.dice.below(20), list.clone()) {
            (0, _) => {
                let has_epoch = self.dice.happens(500);
                self.say("restores", format!("the board is restored; with an epoch: {has_epoch}"));
                self.record.lock().board.restore(item as usize, has_epoch);
            }
            (1..6, Some(list)) => list.shrink(1),
            (6..14, Some(list)) => {
                self.now(|| crate::spawn(async move { _ = list.older(2).await }))
            }
            _ => {}
        }
        match list.filter(|_| self.dice.happens(900)) {
            Some(list) => {
                self.now(|| crate::spawn(async move { _ = list.change::<()>("write", row).await }))
            }
            None => _ = self.record.lock().board.commit(item),
        }
    }

    fn command(&self, device: usize, command: Command) {
        self.say("commands", format!("device {device}: {command:?}"));
        self.devices[device].1.send(command).unwrap();
    }

    fn topics() -> impl Iterator<Item = String> {
        let inboxes = USERS.iter().map(|user| format!("@user/{user}"));
        TOPICS.iter().chain([&STAFF]).map(ToString::to_string).chain(inboxes)
    }

    /// One node publishes a message to each topic.
    fn publish(&mut self) {
        let node = self.below(3);
        let publisher = format!("n{node}.{}", self.starts[node]);
        self.say("published", format!("node {node} publishes"));
        for topic in Self::topics() {
            let text = self.now(|| self.record.lock().publish(&topic, &publisher));
            let topic = self.cluster.topic(node, &topic).unwrap();
            if self.record.lock().is_app {
                self.cluster.run(topic.emit(SAID, text)).unwrap();
            } else {
                self.cluster.run(topic.publish(text)).unwrap();
            }
        }
    }

    fn change_right(&mut self, device: usize) {
        let (user, topic) = (DEVICES[device], self.dice.pick(&TOPICS));
        // `ready` cannot tell reading from writing.
        let middle = if topic == TOPICS[2] { Right::Write } else { Right::Read };
        let right = self.dice.pick(&[Right::None, Right::None, middle, Right::Write]);
        self.say("rights", format!("{user} gets {right:?} in {topic}"));
        self.now(|| self.record.lock().set_right(user, topic, right));
        if right == Right::None && self.dice.happens(500) {
            let node = self.below(3);
            self.remove_person(node, user, topic);
        }
        if self.dice.happens(600) {
            self.command(device, Command::Subscribe(topic, 2));
        }
    }

    fn remove_person(&mut self, node: usize, user: &str, topic: &str) {
        self.say("removals", format!("node {node} removes {user} from {topic}"));
        let (person, room) = (Principal::new(user).unwrap(), self.cluster.topic(node, topic));
        let close = Close::new(CloseCode::Forbidden, "removed");
        self.cluster.run(room.unwrap().remove_person(&person, close)).unwrap();
        self.wait(200, 200);
        self.now(|| self.record.lock().remove(user, topic));
    }

    /// The application takes one session out of a topic, or closes the topic for a moment.
    fn take_out(&mut self, device: usize) {
        let (node, name) = (self.below(3), self.dice.pick(&TOPICS));
        let topic = self.cluster.topic(node, name).unwrap();
        self.say("leaves", format!("node {node} takes device {device} out of {name}"));
        self.now(|| self.record.lock().take_out(name));
        let session = self.record.lock().session_of(device);
        let _ = self.cluster.run(topic.remove(session)); // The session may have expired.
        self.wait(100, 100);
    }

    fn cut(&self, device: usize) {
        self.now(|| self.record.lock().cut(device));
        self.devices[device].0.cut(true);
    }

    fn reconnect(&mut self, device: usize, away_millis: u64) {
        self.say("cuts", format!("the line of device {device} is cut for {away_millis} ms"));
        self.cut(device);
        self.wait(1, 100);
        self.publish();
        self.wait(away_millis, away_millis + 200);
        self.devices[device].0.mend();
    }

    fn return_plainly(&mut self, device: usize) {
        self.say("plain", format!("device {device} returns by a plain event stream"));
        self.cut(device);
        self.wait(400, 400);
        self.publish();
        let session = self.record.lock().session_of(device);
        let reading = device::read_plainly(&self.other_uplink, DEVICES[device], session);
        for text in self.cluster.run(reading) {
            self.now(|| self.record.lock().check_read(device, &text));
        }
        self.wait(100, 100);
        self.devices[device].0.mend();
    }

    fn bar(&self, node: usize, is_barred: bool) {
        for uplink in self.devices.iter().map(|(uplink, _)| uplink).chain([&self.other_uplink]) {
            uplink.bar(node, is_barred);
        }
    }

    /// A node dies while it handles pushes. The application's own messages have reached the others by then.
    fn crash(&mut self) {
        let node = self.below(3);
        self.wait(300, 300);
        for device in 0..DEVICES.len() {
            self.command(device, Command::Push(TOPICS[0], false));
        }
        self.change_board(node);
        self.wait(0, 40);
        self.say("crashes", format!("node {node} crashes, and starts again"));
        self.bar(node, true);
        self.cluster.restart(node);
        self.starts[node] += 1;
        self.wait(4_500, 4_500);
        self.bar(node, false);
    }

    /// A node is cut off from the others and from all clients, as if it stood still, while it handles pushes.
    fn partition(&mut self) {
        let node = self.below(3);
        self.wait(300, 300);
        self.say("partitions", format!("node {node} is cut off"));
        self.now(|| self.record.lock().begin_partition(self.cluster.handle(node).node(), node));
        self.cluster.partition(node, (node + 1) % 3);
        self.cluster.partition(node, (node + 2) % 3);
        for device in 0..DEVICES.len() {
            self.command(device, Command::Push(TOPICS[0], false));
        }
        self.wait(100, 100);
        self.bar(node, true);
        self.wait(5_000, 5_000);
        let device = self.below(DEVICES.len());
        self.command(device, Command::Unsubscribe(TOPICS[0]));
        self.command(device, Command::Subscribe(TOPICS[0], 2));
        self.wait(1_000, 1_000);
        self.say("heals", format!("node {node} is back"));
        self.now(|| self.record.lock().end_partition());
        self.cluster.heal();
        self.wait(2_000, 2_000);
        self.bar(node, false);
    }

    /// A user loses a right, which only the database knows, and pushes for longer than nodes remember access.
    fn keep_pushing(&mut self) {
        if self.record.lock().remembered == 0 {
            return;
        }
        let device = self.below(DEVICES.len());
        let (user, topic) = (DEVICES[device], TOPICS[0]);
        self.now(|| self.record.lock().set_health(GuardHealth::Works));
        self.now(|| self.record.lock().set_right(user, topic, Right::Write));
        self.command(device, Command::Subscribe(topic, 0));
        self.wait(2_000, 2_000);
        self.command(device, Command::Push(topic, false));
        self.wait(1_000, 1_000);
        self.say("rights", format!("{user} may only read {topic}, and keeps pushing"));
        self.now(|| self.record.lock().set_right(user, topic, Right::Read));
        for pause in [6_000, 4_100, 1_900, 6_000] {
            self.wait(pause, pause);
            self.command(device, Command::Push(topic, false));
        }
    }

    /// A user whose access is remembered is removed, and pushes before the device has heard of that.
    fn push_after_removal(&mut self) {
        if self.record.lock().remembered == 0 {
            return;
        }
        let (device, node) = (self.below(DEVICES.len()), self.below(3));
        let (user, topic) = (DEVICES[device], TOPICS[1]);
        self.now(|| self.record.lock().set_right(user, topic, Right::Write));
        self.command(device, Command::Subscribe(topic, 0));
        self.wait(2_000, 2_000);
        self.command(device, Command::Push(topic, false));
        self.wait(1_000, 1_000);
        self.devices[device].0.set_delay(Duration::from_millis(400));
        self.now(|| self.record.lock().set_right(user, topic, Right::None));
        self.remove_person(node, user, topic);
        self.command(device, Command::Push(topic, false));
        self.wait(1_000, 1_000);
        self.devices[device].0.set_delay(Duration::from_millis(1));
    }

    /// A reader loses a right, which only the database knows. The topic is busy or quiet meanwhile.
    fn keep_listening(&mut self) {
        let (device, topic) = (self.below(DEVICES.len()), self.dice.pick(&TOPICS));
        let user = DEVICES[device];
        self.now(|| self.record.lock().set_health(GuardHealth::Works));
        self.now(|| self.record.lock().set_right(user, topic, Right::Write));
        self.command(device, Command::Subscribe(topic, 0));
        self.wait(2_000, 2_000);
        self.say("revocations", format!("{user} loses {topic}, and nobody rechecks"));
        self.now(|| self.record.lock().set_right(user, topic, Right::None));
        let pauses = self.dice.pick(&[1, 4]);
        for _ in 0..pauses {
            self.wait(41_000 / pauses, 44_000 / pauses);
            self.publish();
        }
    }

    /// The faults stop. A last message shows whether each channel is alive.
    fn finish(&mut self) {
        self.say("ends", "the faults stop".to_owned());
        self.now(|| self.record.lock().set_health(GuardHealth::Works));
        self.wait(12_000, 12_000);
        self.publish();
        self.wait(3_000, 3_000);
        // Nodes look for unpublished changes every 10 s, and an unanswered change shows for 30 s.
        if super::board::differing(&self.record.lock()).next().is_some() {
            self.wait(16_000, 16_000);
        }
        for topic in Self::topics() {
            let page = self.now(|| self.cluster.topic(0, &topic).unwrap().history(None, 1_000));
            let texts = page.messages.iter().map(|kept| text_of(&kept.message));
            self.record.lock().kept.insert(topic, texts.collect());
        }
    }
}
