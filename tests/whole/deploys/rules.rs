//! The record of a run with deploys, and the rules that it must keep.
//!
//! | rule | |
//! |---|---|
//! | ready | A node that says it is ready answers as an old node does. No session expires, and no stream fails. |
//! | age | Nothing is kept longer than its topic says, and no old message is delivered as a new one. |
//! | gap | A client gets each message once, or a gap. No gap is false. |
//! | soon | While all running nodes are ready, a connected client's push is handled within 5 s: see `soon.rs`. |
//! | quiet | Only a crash or a cut gives a warning, and its advice fits: see `quiet.rs`. |

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use exosphere::{Message, Node, client::Event};
use tokio::time::Instant;

use super::{quiet::WarningRule, site::BRIEF};
use crate::{
    now,
    soon::{SOON, TickKind, Wait},
};

/// How long a small message may take to reach all nodes, and by how much a node may misjudge an age.
const SPREAD: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Record {
    began: Option<Instant>,
    steps: Vec<String>,
    counts: BTreeMap<&'static str, u64>,
    broken: Vec<String>,
    /// The topic and the time of each message. Its text begins with its index.
    messages: Vec<(String, Instant)>,
    readings: BTreeMap<(usize, String), SubscriptionRecord>,
    /// The devices that were away for so long that their sessions may expire.
    pub(super) long_away: BTreeSet<usize>,
    /// True from the start of a node until it is ready.
    pub(super) is_node_starting: bool,
    /// The wait of each device that has an open push.
    waits: BTreeMap<usize, Wait>,
    pub(super) quiet: WarningRule,
}

struct SubscriptionRecord {
    asked_at: Instant,
    confirmed_at: Instant,
    received: BTreeSet<usize>,
    last_gap: Option<Instant>,
}

impl Record {
    pub(super) fn step(&mut self, counted: &'static str, step: &str) {
        *self.counts.entry(counted).or_default() += 1;
        let millis = self.began.get_or_insert_with(now).elapsed().as_millis();
        self.steps.push(format!("{millis:7} {step}"));
    }

    pub(super) fn check(&mut self, holds: bool, what: &str) {
        if !holds && self.broken.len() < 5 && !self.broken.iter().any(|known| known == what) {
            self.step("broken", &format!("!!! {what}"));
            self.broken.push(what.to_owned());
        }
    }

    /// Returns the text of a new message.
    pub(super) fn publish(&mut self, topic: &str, bytes: usize) -> String {
        self.messages.push((topic.to_owned(), now()));
        format!("{} {}", self.messages.len() - 1, "x".repeat(bytes))
    }

    pub(super) fn subscribe(&mut self, device: usize, topic: &str, asked_at: Instant) {
        let reading = SubscriptionRecord {
            asked_at,
            confirmed_at: now(),
            received: BTreeSet::new(),
            last_gap: None,
        };
        self.readings.insert((device, topic.to_owned()), reading);
    }

    pub(super) fn begin_push(&mut self, device: usize) {
        self.waits.insert(device, Wait::default());
    }

    pub(super) fn end_push(&mut self, device: usize) {
        self.waits.remove(&device);
        self.step("pushes", &format!("the push of device {device} has ended"));
    }

    /// Looks at a device, once in every tick.
    pub(super) fn watch(&mut self, device: usize, is_connected: bool) {
        let tick = TickKind::new(!self.is_node_starting, is_connected);
        if self.waits.get_mut(&device).is_some_and(|wait| wait.pass(tick)) {
            self.check(false, &format!("soon: a push of device {device} waits for over {SOON:?}"));
        }
    }

    pub(super) fn see(&mut self, device: usize, event: &Event) {
        match event {
            Event::Message(got) => {
                let index = index_of(&got.message);
                let what = format!("device {device} gets {index} of {}", got.topic);
                let reading = self.readings.get_mut(&(device, got.topic.to_string())).unwrap();
                let is_new = self.messages[index].1 + SPREAD >= reading.asked_at;
                let is_first = reading.received.insert(index);
                self.step("received", &what);
                self.check(is_new, &format!("age: {what} as a new message"));
                self.check(is_first, &format!("gap: {what} twice"));
            }
            Event::Gap { topic, .. } => {
                self.step("gaps", &format!("device {device} sees {event:?}"));
                if let Some(reading) = self.readings.get_mut(&(device, topic.to_string())) {
                    reading.last_gap = Some(now());
                }
            }
            Event::Expired { .. } => {
                self.step("expired", &format!("device {device} has a new session"));
                let may = self.long_away.contains(&device);
                self.check(may, &format!("ready: the session of device {device} expires"));
            }
            Event::ChannelEnded { .. } | Event::Ended { .. } => {
                self.check(false, &format!("ready: device {device} sees {event:?}"));
            }
            _ => self.step("events", &format!("device {device} sees {event:?}")),
        }
    }

    /// Returns whether each device has the last message of each topic that keeps it.
    pub(super) fn has_all_last(&self) -> bool {
        self.readings.iter().filter(|((_, topic), _)| !topic.starts_with("/brief")).all(
            |((_, topic), reading)| {
                self.messages.iter().rposition(|(of, _)| of == topic).as_ref()
                    == reading.received.last()
            },
        )
    }

    /// A ready node has what was published until `since`, and nothing that has expired.
    pub(super) fn check_node(&mut self, machine: usize, node: &Node, since: Instant) {
        let topics: BTreeSet<_> = self.messages.iter().map(|(topic, _)| topic).collect();
        let history = |topic: &String| node.topic(topic).unwrap().history(None, 1_000).messages;
        let kept: BTreeSet<_> =
            topics.into_iter().flat_map(history).map(|kept| index_of(&kept.message)).collect();
        for (index, (topic, at)) in self.messages.clone().into_iter().enumerate() {
            let age = at.elapsed();
            let what = format!("{index} of {topic}, which is {age:?} old");
            let is_brief = topic.starts_with("/brief");
            if kept.contains(&index) {
                // A session that is away holds the messages of its topics.
                let is_read = self.readings.keys().any(|(_, read)| *read == topic);
                self.check(
                    !is_brief || is_read || age < BRIEF + SPREAD,
                    &format!("age: node {machine} keeps {what}"),
                );
            } else {
                self.check(
                    at > since || is_brief && age > BRIEF / 2,
                    &format!("ready: node {machine} lacks {what}"),
                );
            }
        }
    }

    /// Checks what the devices have received, and prints the result.
    pub(super) fn conclude(&mut self) {
        for ((device, topic), reading) in &self.readings {
            let is_missed = |&(index, (of, _)): &(usize, &(String, Instant))| {
                of == topic && !reading.received.contains(&index)
            };
            let last_missed = self
                .messages
                .iter()
                .enumerate()
                .rfind(is_missed)
                .map(|(index, (_, at))| (index, *at));
            let may_lose = topic.starts_with("/brief") && self.long_away.contains(device);
            if let Some((index, at)) = last_missed
                && at > reading.confirmed_at
                && reading.last_gap.is_none_or(|gap| gap < at)
            {
                self.broken
                    .push(format!("gap: device {device} misses {index} of {topic} in silence"));
            }
            let has_lost =
                may_lose && last_missed.is_some_and(|(_, at)| at + SPREAD > reading.asked_at);
            if reading.last_gap.is_some() && !has_lost {
                self.broken.push(format!("false gap: device {device} gets one in {topic}"));
            }
        }
        if !self.broken.is_empty() {
            panic!("\n{}\nbroken: {}", self.steps.join("\n"), self.broken.join("\nbroken: "));
        }
        let counts = self.counts.iter().map(|(what, count)| format!("{what}={count}"));
        let counts = counts.chain(self.quiet.excuses.counts());
        println!("\n{}{}", crate::SUMMARY_PREFIX, counts.collect::<Vec<_>>().join(" "));
    }
}

fn index_of(message: &Message) -> usize {
    message.as_text().unwrap().split(' ').next().unwrap().parse().unwrap()
}
