//! What happens in a run: episodes that each go beyond a limit, with a check of the whole cluster after each.

use std::time::Duration;

use exosphere::{Close, CloseCode, Ending, Principal, sim::Cluster};
use tokio::time::timeout;

use super::{
    device::{self, Command, Device},
    site::{self, HandlerAction, ROOM, Setup, SharedRecord},
};
use crate::{dice::Dice, lines::Uplink};

/// What must happen at least once in the usual seeds.
pub(super) const COUNTED: &[&str] = &[
    "partitions",
    "freezes",
    "breaks",
    "backlogs",
    "panics",
    "removals",
    "rechecks",
    "expiries",
    "told",
];

const MILLI: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Longer than a member is counted, than a session lasts, than an unread message is kept, and than a tombstone is.
const BEYOND_THE_COUNT: Duration = Duration::from_secs(66);
const BEYOND_A_SESSION: Duration = Duration::from_secs(135);
const BEYOND_A_MESSAGE: Duration = Duration::from_secs(330);
const BEYOND_A_TOMBSTONE: Duration = Duration::from_secs(1_300);

#[derive(Clone, Copy, Debug)]
enum Episode {
    /// A partition in which the minority stops.
    Stop(Duration),
    /// One in which both sides go on.
    Partition(Duration),
    Freeze(Duration),
    BrokenLink(Duration),
    Backlog,
    Panics,
}

const EPISODES: [Episode; 14] = [
    Episode::Partition(Duration::from_secs(15)),
    Episode::Freeze(BEYOND_THE_COUNT),
    Episode::Panics,
    Episode::Partition(BEYOND_A_SESSION),
    Episode::BrokenLink(Duration::from_secs(12)),
    Episode::Backlog,
    Episode::Freeze(Duration::from_secs(300)),
    Episode::BrokenLink(BEYOND_A_MESSAGE),
    Episode::Partition(BEYOND_A_TOMBSTONE),
    Episode::Freeze(BEYOND_A_TOMBSTONE),
    Episode::Stop(Duration::from_secs(15)),
    Episode::Stop(BEYOND_A_SESSION),
    Episode::Stop(BEYOND_A_TOMBSTONE),
    Episode::Partition(BEYOND_A_SESSION),
];

/// The users that are there from the start have the numbers of their nodes. A further one is behind a balancer.
struct Story {
    dice: Dice,
    setup: Setup,
    cluster: Cluster,
    record: SharedRecord,
    devices: Vec<Device>,
    published: usize,
}

pub(super) fn run(seed: u64, mut dice: Dice) {
    let turn = seed as usize / 2 % EPISODES.len();
    let episode = EPISODES[turn];
    // Of two nodes, neither is the majority.
    let nodes = if turn == EPISODES.len() - 1 { 2 } else { 3 };
    let setup = Setup {
        nodes,
        is_app: seed % 2 == 1,
        has_short_journals: dice.happens(600),
        allows_split_brain: nodes > 2
            && matches!(episode, Episode::Partition(_) | Episode::Freeze(_)),
    };
    let record = SharedRecord::default();
    let cluster = site::start(seed, setup, &record);
    let mut story = Story { dice, setup, cluster, record, devices: Vec::new(), published: 0 };
    story.say("seeds", format!("{setup:?}"));
    for home in 0..nodes {
        story.add_user(Some(home));
    }
    story.add_user(None);
    story.pass(SECOND);
    let aftermath = story.dice.pick(&[Episode::Backlog, Episode::Panics]);
    for episode in [episode, aftermath] {
        match episode {
            Episode::Stop(time) | Episode::Partition(time) => story.partition(time),
            Episode::Freeze(time) => story.freeze(time),
            Episode::BrokenLink(time) => story.break_link(time),
            Episode::Backlog => story.fall_behind(),
            Episode::Panics => story.panic(),
        }
        story.check_calm();
    }
    story.change_access();
    story.now(|| story.record.lock().steps.conclude());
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

    fn check(&self, holds: bool, what: String) {
        self.now(|| self.record.lock().steps.check(holds, what));
    }

    fn pass(&self, time: Duration) {
        self.cluster.run_for(time);
    }

    /// Lets time pass, while these nodes publish to the room.
    fn endure(&mut self, time: Duration, publishers: &[usize]) {
        const ROUNDS: u32 = 6;
        for _ in 0..ROUNDS {
            for &node in publishers {
                let text = self.next_text();
                self.cluster.run(self.cluster.topic(node, ROOM).unwrap().publish(text)).unwrap();
            }
            self.pass(time / ROUNDS);
        }
    }

    fn next_text(&mut self) -> String {
        self.published += 1;
        format!("message {}", self.published)
    }

    fn any_node(&mut self) -> usize {
        self.dice.below(self.setup.nodes as u64) as usize
    }

    fn all_nodes(&self) -> Vec<usize> {
        (0..self.setup.nodes).collect()
    }

    /// Connects a new user to a node. Without one, the user polls behind a balancer.
    fn add_user(&mut self, home: Option<usize>) -> usize {
        let user = self.devices.len();
        self.record.lock().users.push(Default::default());
        let uplink = Uplink::new(self.cluster.entrance(), MILLI, home.is_none());
        uplink.balance_requests(self.setup.nodes);
        let polls = home.is_none() || self.dice.happens(300);
        self.say("users", format!("user {user} is at {home:?}, and polls: {polls}"));
        let place = (home.unwrap_or(0), self.setup.nodes);
        let starting = device::start(user, uplink, place, polls, self.record.clone());
        self.devices.push(self.cluster.run(starting));
        user
    }

    fn push(&self, user: usize, task: HandlerAction) -> usize {
        let push = self.now(|| self.record.lock().send(user, task));
        self.devices[user].commands.send(Command::PushToRoom(push)).unwrap();
        push
    }

    /// Takes a user's access away at a node, to the room or to all. The node removes or rechecks the user.
    fn shut_out(&mut self, user: usize, node: usize) {
        let person = Principal::new(&user.to_string()).unwrap();
        let close = Close::new(CloseCode::Forbidden, "no access");
        let handle = self.cluster.handle(node);
        self.say("removals", format!("node {node} shuts user {user} out"));
        let keeps_login = self.dice.happens(500);
        self.record.lock().users[user].is_removed = keeps_login;
        self.record.lock().users[user].is_signed_out = !keeps_login;
        if self.dice.happens(500) {
            self.recheck(user, node);
        } else if keeps_login {
            self.cluster.run(handle.topic(ROOM).unwrap().remove_person(&person, close)).unwrap();
        } else {
            self.cluster.run(handle.close_sessions(&person, close)).unwrap();
        }
    }

    fn recheck(&self, user: usize, node: usize) {
        self.say("rechecks", format!("node {node} rechecks user {user}"));
        self.cluster.run(self.cluster.handle(node).user(user.to_string()).recheck()).unwrap();
    }

    fn let_pushes_run(&self) {
        for _ in 0..200 {
            if self.record.lock().open_pushes().is_empty() {
                return;
            }
            self.pass(SECOND);
        }
    }

    /// Checks the cluster after an episode.
    fn check_calm(&mut self) {
        self.let_pushes_run();
        self.pass(15 * SECOND);
        self.now(|| self.record.lock().check_told());
        let (node, text) = (self.any_node(), self.next_text());
        let topic = self.cluster.topic(node, ROOM).unwrap();
        let receipt = self.cluster.run(topic.publish(text.clone())).unwrap();
        // A client behind the balancer may have left sessions behind, which last for two minutes.
        let ending = self.cluster.run(async { timeout(150 * SECOND, receipt.settled()).await });
        let is_settled = ending == Ok(Some(Ending::Acknowledged));
        self.check(is_settled, format!("settled: {text:?} ends with {ending:?}"));
        self.pass(SECOND);
        self.now(|| self.record.lock().check_readers(&text));
    }

    /// Checks that no count has a loss, unless a client has one.
    fn check_counts(&self) {
        let stored = self.cluster.accounting().stored;
        let record = self.record.lock();
        let has_loss = record.users.iter().any(|user| user.gaps + user.expiries.len() > 0);
        drop(record);
        let is_true = has_loss || stored.expired + stored.dropped.total() == 0;
        self.check(is_true, format!("settled: all is delivered, and the counts are {stored:?}"));
    }
}

/// The episodes.
impl Story {
    /// One node is cut off. A user comes to it, and loses access on the other side. All have a backlog at the healing.
    fn partition(&mut self, time: Duration) {
        let (lone, all) = (self.any_node(), self.all_nodes());
        let others: Vec<_> = all.iter().copied().filter(|&node| node != lone).collect();
        self.say("partitions", format!("node {lone} is cut off for {time:?}"));
        for &other in &others {
            self.cluster.partition(lone, other);
        }
        self.pass(6 * SECOND);
        let outcast = self.add_user(Some(lone));
        self.add_user(Some(lone));
        self.shut_out(outcast, others[0]);
        let goes_on = self.setup.allows_split_brain || others.len() == 1;
        self.endure(time - 9 * SECOND, if goes_on { &all } else { &others });
        for user in 0..=self.setup.nodes {
            for _ in 0..4 {
                self.push(user, HandlerAction::Work(3 * SECOND));
            }
        }
        self.pass(2 * SECOND);
        // This client is gone at the healing, so its node has no reason to claim its session back.
        let leaver = self.dice.happens(300).then(|| self.devices[lone].uplink.clone());
        if let Some(uplink) = &leaver {
            uplink.cut(true);
        }
        self.pass(SECOND);
        self.say("healings", "the partition heals".to_owned());
        self.cluster.heal();
        self.pass(20 * SECOND);
        if let Some(uplink) = &leaver {
            uplink.mend();
            self.pass(15 * SECOND); // The client learns of a loss only once it is back.
        }
        for &user in others.iter().filter(|_| others.len() > 1 && time <= BEYOND_A_SESSION) {
            let is_kept = self.record.lock().users[user].expiries.is_empty();
            self.check(is_kept, format!("return: user {user} of the majority loses its session"));
        }
        self.check_counts();
    }

    /// Node 0 dies with open pushes. Their client goes to node 1, which freezes while it waits. Node 2 handles them.
    fn freeze(&mut self, time: Duration) {
        self.say("freezes", format!("node 0 dies, and node 1 freezes for {time:?}"));
        for _ in 0..3 {
            self.push(0, HandlerAction::Work(2 * SECOND));
        }
        self.pass(500 * MILLI);
        for Device { uplink, .. } in &self.devices {
            uplink.bar(0, true);
        }
        self.cluster.crash(0);
        self.pass(300 * MILLI);
        self.cluster.freeze(1);
        for Device { uplink, .. } in &self.devices {
            uplink.abandon(1);
            uplink.bar(1, true);
        }
        self.endure(30 * SECOND, &[2]);
        // The session may be closed, and even forgotten, when its former owner returns.
        if self.dice.happens(500) {
            self.shut_out(0, 2);
        }
        self.endure(time - 30 * SECOND, &[2]);
        let thawed = self.cluster.handle(1).node();
        self.say("thaws", "node 1 thaws".to_owned());
        self.now(|| {
            let mut record = self.record.lock();
            record.thawed = Some((thawed, record.steps.now()));
        });
        self.cluster.thaw(1);
        self.cluster.restart(0);
        self.pass(20 * SECOND);
        for Device { uplink, .. } in &self.devices {
            uplink.bar(0, false);
            uplink.bar(1, false);
        }
        let expiries: usize = self.record.lock().users.iter().map(|user| user.expiries.len()).sum();
        self.check(expiries == 0, "return: the thaw has ended a session".to_owned());
    }

    /// Two nodes have no link. Each publishes to the other's client.
    fn break_link(&mut self, time: Duration) {
        self.say("breaks", format!("the link of nodes 0 and 1 is broken for {time:?}"));
        self.cluster.partition(0, 1);
        self.endure(time, &[0, 1, 2]);
        self.cluster.heal();
        self.pass(5 * SECOND);
        self.check_counts();
    }

    /// A client sends more pushes than a session takes, behind one that hangs.
    fn fall_behind(&mut self) {
        let user = self.any_member();
        self.say("backlogs", format!("user {user} is ahead of its handler"));
        let before = self.record.lock().users[user].interruptions;
        self.push(user, HandlerAction::Hang);
        for _ in 0..100 {
            self.push(user, HandlerAction::Work(10 * MILLI));
        }
        self.let_pushes_run();
        let is_connected = self.record.lock().users[user].interruptions == before;
        self.check(is_connected, format!("slowed: user {user} is cut off"));
    }

    /// Handlers panic, with further pushes behind them.
    fn panic(&mut self) {
        let user = self.any_member();
        self.say("panics", format!("the handlers of user {user} panic"));
        if !self.setup.is_app {
            self.devices[user].commands.send(Command::OpenBrokenChannel).unwrap();
            self.pass(3 * SECOND);
            let knows = self.record.lock().users[user].knows_of_broken_channel;
            self.check(knows, format!("told: user {user} hears nothing of the broken channel"));
        }
        self.push(user, HandlerAction::Work(SECOND));
        self.push(user, HandlerAction::Panic);
        let behind = self.push(user, HandlerAction::Work(MILLI));
        self.let_pushes_run();
        let is_handled = self.record.lock().is_handled(behind);
        self.check(is_handled, format!("local: a panic has cost push {behind}"));
        // This panic ends the session. A balancer may take the client's next poll to a node that has no last words for it.
        if !self.setup.is_app && user != self.setup.nodes {
            self.push(user, HandlerAction::Work(SECOND));
            let push = self.now(|| self.record.lock().send(user, HandlerAction::Panic));
            self.devices[user].commands.send(Command::PushToPath(push)).unwrap();
            self.push(user, HandlerAction::Work(MILLI));
        }
    }

    /// One user is shut out, and another is rechecked again and again. Any node publishes right after each of these.
    fn change_access(&mut self) {
        let (outcast, node) = (self.any_member(), self.any_node());
        self.shut_out(outcast, node);
        let user = self.any_member();
        let before = self.record.lock().users[user].disturbances();
        let mut texts = Vec::new();
        for _ in 0..8 {
            let (publisher, node, text) = (self.any_node(), self.any_node(), self.next_text());
            let room = self.cluster.topic(publisher, ROOM).unwrap();
            self.cluster.run(room.publish(text.clone())).unwrap();
            texts.push(text);
            self.push(user, HandlerAction::Work(MILLI));
            let pause = self.dice.pick(&[0, 1, 5, 300]);
            self.pass(pause * MILLI);
            self.recheck(user, node);
        }
        self.check_calm();
        for text in texts {
            self.now(|| self.record.lock().check_readers(&text));
        }
        let is_undisturbed = self.record.lock().users[user].disturbances() == before;
        self.check(is_undisturbed, format!("recheck: user {user} is interrupted"));
    }

    fn any_member(&mut self) -> usize {
        let record = self.record.lock();
        let users = 0..record.users.len();
        let members: Vec<_> = users.filter(|&user| record.users[user].is_member()).collect();
        drop(record);
        self.dice.pick(&members)
    }
}
