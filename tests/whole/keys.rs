//! Goal: a key lives for ten minutes on every node and in the client, and no restart loses a message in silence.
//!
//! Method: each seed runs one or three nodes of `exosphere::sim`, with stores or without, and two real clients. Nodes
//! publish with a few keys, while minutes pass and one or all of them restart. `SEED=n` runs one seed.
//!
//! | rule | |
//! |---|---|
//! | one lifetime | A publish is a duplicate exactly if its key was used within ten minutes. Clients get each other message, once. |
//! | gap | A client gets each message, or a gap after it. With stores there is no gap. |

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use exosphere::{
    History, Message, MessageId, Session,
    client::{Client, Event},
    sim::Cluster,
};

use crate::{
    check_seeds,
    dice::Dice,
    lines::Uplink,
    record::{self, StepLog},
    variable,
};

const NEWS: &str = "/news";
const STEPS: usize = 14;
const SECOND: Duration = Duration::from_secs(1);
const LIFE: Duration = Duration::from_secs(600);

#[test]
fn a_key_has_one_lifetime_and_no_restart_hides_a_loss() {
    match variable("SEED") {
        Some(seed) => record::run_seed(seed, run),
        None => check_seeds(
            "keys::a_key_has_one_lifetime_and_no_restart_hides_a_loss",
            6,
            &["duplicates", "reuses", "gaps", "outages"],
            &[],
        ),
    }
}

#[derive(Default)]
struct Record {
    steps: StepLog,
    /// When each new message was published. Its text is its index.
    messages: Vec<Duration>,
    /// Those that a client may take for duplicates, because nodes without stores have forgotten their keys early.
    twins: BTreeSet<usize>,
    /// The messages that each device has got, and the time of its last gap.
    devices: Vec<(BTreeSet<usize>, Duration)>,
}

struct Story {
    dice: Dice,
    cluster: Cluster,
    record: Arc<Mutex<Record>>,
    nodes: usize,
    has_stores: bool,
    uplinks: Vec<Uplink>,
    /// The latest use of each key, and the ids of the messages that the nodes know.
    keys: BTreeMap<&'static str, (Duration, MessageId)>,
    known: BTreeSet<MessageId>,
}

fn run(seed: u64, mut dice: Dice) {
    let (nodes, has_stores) = (dice.pick(&[1, 1, 3]), dice.happens(500));
    let cluster = Cluster::builder(seed)
        .nodes(nodes)
        .stores(has_stores)
        .route("/live", || async |_: Session, _: Message| Ok(()))
        .authorize(NEWS, async |_| Ok(()))
        .history(NEWS, History { messages: 1_000, kept_for: 100 * LIFE, ..History::default() })
        .start()
        .unwrap();
    let (record, uplinks, keys, known) = Default::default();
    let mut story = Story { dice, cluster, record, nodes, has_stores, uplinks, keys, known };
    story.say("seeds", format!("{nodes} nodes; stores: {has_stores}"));
    story.add_device(false);
    story.add_device(true);
    story.cluster.run_for(SECOND); // The stores have the sessions then.
    for _ in 0..STEPS {
        story.step();
    }
    story.finish();
}

impl Story {
    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap()
    }

    fn now<T>(&self, act: impl FnOnce(&mut Record) -> T) -> T {
        self.cluster.run(async { act(&mut self.record()) })
    }

    fn say(&self, counted: &'static str, step: String) {
        self.now(|record| record.steps.step(counted, step));
    }

    fn any_node(&mut self) -> usize {
        self.dice.below(self.nodes as u64) as usize
    }

    fn add_device(&mut self, polls: bool) {
        let uplink = Uplink::new(self.cluster.entrance(), Duration::from_millis(5), false);
        self.uplinks.push(uplink.clone());
        let urls = (1..=self.nodes).map(|port| format!("ws://127.0.0.1:{port}/live"));
        let builder = Client::builder(urls)
            .heartbeat(25 * SECOND)
            .dial_with(move |port| uplink.connect(usize::from(port) - 1));
        let builder = if polls { builder.long_polling_only() } else { builder };
        let (record, has_stores, device) =
            (Arc::clone(&self.record), self.has_stores, self.uplinks.len() - 1);
        self.record().devices.push(Default::default());
        self.cluster.run(async {
            let mut client = builder.connect().await.unwrap();
            client.subscribe(NEWS).await.unwrap();
            crate::spawn(async move {
                while let Some(event) = client.next().await {
                    record.lock().unwrap().see(device, &event, has_stores);
                }
            });
        });
    }

    fn step(&mut self) {
        match self.dice.below(10) {
            0..3 => self.cluster.run_for(SECOND * self.dice.pick(&[1, 30, 290, 320])),
            3..5 if self.nodes > 1 => {
                let node = self.any_node();
                self.say("restarts", format!("node {node} restarts"));
                self.uplinks.iter().for_each(|uplink| uplink.cut(false));
                self.cluster.restart(node);
                self.cluster.run_for(5 * SECOND);
            }
            3..7 => self.restart_all(),
            _ => {}
        }
        self.publish();
    }

    /// All nodes stop for a while. The clients may be away meanwhile, and miss messages before and after.
    fn restart_all(&mut self) {
        self.uplinks.iter().for_each(|uplink| uplink.cut(true));
        if self.dice.happens(600) {
            self.publish();
        }
        let down = SECOND * self.dice.pick(&[0, 0, 100, 610]);
        self.say("outages", format!("all nodes are down for {down:?}"));
        (0..self.nodes).for_each(|node| self.cluster.crash(node));
        self.cluster.run_for(down);
        (0..self.nodes).for_each(|node| self.cluster.restart(node));
        if !self.has_stores {
            self.known.clear();
        }
        self.cluster.run_for(5 * SECOND); // The nodes have met then.
        if self.dice.happens(600) {
            self.publish();
        }
        self.uplinks.iter().for_each(Uplink::mend);
        self.cluster.run_for(SECOND * self.dice.pick(&[1, 40, 40]));
    }

    fn publish(&mut self) {
        let (node, key) = (self.any_node(), self.dice.pick(&["a", "a", "b", "c"]));
        let (now, text) = self.now(|record| (record.steps.now(), record.messages.len()));
        let last = self.keys.get(key).map(|&(at, id)| (now - at, id));
        if last.is_some_and(|(age, _)| age.abs_diff(LIFE) < SECOND) {
            return;
        }
        let topic = self.cluster.topic(node, NEWS).unwrap();
        let id = self.cluster.run(topic.publish_once(key, text.to_string())).unwrap().id();
        let living = last.filter(|&(age, _)| age < LIFE).map(|(_, id)| id);
        let expected = living.filter(|id| self.known.contains(id));
        let is_new = self.known.insert(id);
        let what = format!("node {node} publishes {text} with {key} as {id}, after {last:?}");
        self.say(
            if !is_new {
                "duplicates"
            } else if last.is_some() {
                "reuses"
            } else {
                "keys"
            },
            what.clone(),
        );
        self.now(|record| {
            record.steps.check(expected == (!is_new).then_some(id), format!("one lifetime: {what}"))
        });
        if is_new {
            self.record().messages.push(now);
            self.record().twins.extend(living.map(|_| text));
            self.keys.insert(key, (now, id));
        }
        self.cluster.run_for(SECOND / 2); // All nodes and stores have it then.
    }

    fn finish(&self) {
        self.cluster.run_for(70 * SECOND);
        self.now(|Record { steps, messages, twins, devices }| {
            for (device, (received, last_gap)) in devices.iter().enumerate() {
                for (index, at) in messages.iter().enumerate() {
                    let is_told =
                        received.contains(&index) || last_gap > at || twins.contains(&index);
                    let rule = if self.has_stores { "one lifetime" } else { "gap" };
                    steps.check(
                        is_told,
                        format!("{rule}: device {device} misses {index} in silence"),
                    );
                }
            }
            steps.conclude();
        });
    }
}

impl Record {
    fn see(&mut self, device: usize, event: &Event, has_stores: bool) {
        let (received, last_gap) = &mut self.devices[device];
        match event {
            Event::Message(got) => {
                let index = got.message.as_text().unwrap().parse().unwrap();
                self.steps.step("received", format!("device {device} gets {index}"));
                self.steps.check(
                    received.insert(index),
                    format!("one lifetime: device {device} gets {index} twice"),
                );
            }
            Event::Gap { topic, .. } => {
                if topic.as_str() == NEWS {
                    *last_gap = self.steps.now();
                }
                self.steps.step("gaps", format!("device {device} sees {event:?}"));
                self.steps.check(!has_stores, format!("gap: device {device} gets a false one"));
            }
            _ => self.steps.step("events", format!("device {device} sees {event:?}")),
        }
    }
}
