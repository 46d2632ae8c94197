//! The database of the application, what has happened to it, and the rules.
//!
//! - **once:** no user hears an event twice, or one that is for another user.
//! - **kept:** each user hears each event, or gets a gap after it. Only a later value may replace a last value.
//! - **gap:** there is no gap where the runs of a handler emit the same data, or have keys, unless a second run emits nothing.
//! - **run:** a call does not run again once a whole cluster has had a second since its answer.
//! - **presence:** all users stay listed, except in a partition.
//!
//! `story.rs` checks the **answer** of each call, and at the end each **state** and what a **latecomer** gets.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use exosphere::NodeId;

use super::app::{Features, Keeps, ROOMS, UNDECIDABLE, USERS};
use crate::{dice::Dice, excuses::Excuse, record::StepLog};

/// Within this time, a peer has each message.
const COPIED_WITHIN: Duration = Duration::from_millis(100);

/// The record, as all parts of a run share it.
#[derive(Clone)]
pub(super) struct Site(Arc<Mutex<Record>>);

impl Site {
    pub(super) fn new(mut dice: Dice) -> Self {
        Self(Arc::new(Mutex::new(Record {
            rooms: ROOMS.into_iter().map(|room| (room, Features::draw(&mut dice))).collect(),
            dice,
            log: StepLog::default(),
            rows: BTreeSet::new(),
            changes: BTreeMap::new(),
            calls: BTreeMap::new(),
            events: BTreeMap::new(),
            last_gaps: BTreeMap::new(),
            deaths: BTreeMap::new(),
            are_all_present: false,
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Record> {
        self.0.lock().unwrap()
    }
}

pub(super) struct Record {
    pub(super) rooms: BTreeMap<&'static str, Features>,
    pub(super) dice: Dice,
    pub(super) log: StepLog,
    pub(super) rows: BTreeSet<String>,
    /// The calls that have changed the state of each room.
    changes: BTreeMap<String, Vec<String>>,
    calls: BTreeMap<String, Call>,
    events: BTreeMap<String, Emitted>,
    /// When each user has last got a gap in each channel.
    last_gaps: BTreeMap<(String, String), Duration>,
    deaths: BTreeMap<NodeId, Duration>,
    pub(super) are_all_present: bool,
}

#[derive(Default)]
struct Call {
    channel: String,
    runs: Vec<NodeId>,
    /// True if the last run has emitted something.
    has_emitted: bool,
    answered_at: Option<Duration>,
    is_settled: bool,
}

impl Call {
    fn has_silent_second_run(&self) -> bool {
        !self.has_emitted && self.runs.first() != self.runs.last()
    }
}

struct Emitted {
    call: Option<String>,
    channel: String,
    is_private: bool,
    unheard_by: BTreeSet<String>,
    by: Vec<(NodeId, Duration)>,
}

impl Record {
    pub(super) fn version(&self, room: &str) -> u64 {
        self.changes.get(room).map_or(0, |calls| calls.len() as u64)
    }

    /// Changes the state of a room, unless the call has done so. Returns the version of its change.
    pub(super) fn commit(&mut self, room: &str, call: &String) -> u64 {
        let calls = self.changes.entry(room.to_owned()).or_default();
        if !calls.contains(call) {
            calls.push(call.clone());
        }
        calls.iter().position(|known| known == call).unwrap() as u64 + 1
    }

    pub(super) fn does_query_fail(&mut self, call: &str) -> bool {
        self.calls[call].runs.len() < 3 && self.dice.happens(120)
    }

    pub(super) fn call(&mut self, name: &str, channel: &str) {
        self.calls.insert(name.to_owned(), Call { channel: channel.to_owned(), ..Call::default() });
    }

    pub(super) fn begin_run(&mut self, name: &str, node: NodeId) {
        let call = self.calls.get_mut(name).unwrap();
        let counted = match call.runs.last() {
            None => "runs",
            Some(last) if *last == node => "retries",
            Some(_) => "inherited",
        };
        call.runs.push(node);
        call.has_emitted = false;
        self.log.step(counted, format!("{node} runs {name}"));
        self.log.check(!call.is_settled, format!("run: {name} runs long after its answer"));
    }

    pub(super) fn answer(&mut self, name: &str) {
        self.calls.get_mut(name).unwrap().answered_at = Some(self.log.now());
        self.log.step("answers", format!("{name} is answered"));
    }

    /// Records the death of a node, in a cluster that has been whole for over a second.
    pub(super) fn kill(&mut self, node: NodeId) {
        let now = self.log.now();
        self.log.step("kills", format!("{node} is killed"));
        self.deaths.insert(node, now);
        for call in self.calls.values_mut() {
            call.is_settled = call.answered_at.is_some_and(|at| at + Duration::from_secs(1) < now);
        }
    }

    /// Notes that an event is one of a call.
    pub(super) fn attribute(&mut self, text: &str, call: &str) {
        self.events.get_mut(text).unwrap().call = Some(call.to_owned());
        self.calls.get_mut(call).unwrap().has_emitted = true;
    }

    pub(super) fn emit(&mut self, channel: &str, users: &[&str], text: &str, node: NodeId) {
        let emitted = self.events.entry(text.to_owned()).or_insert_with(|| Emitted {
            call: None,
            channel: channel.to_owned(),
            is_private: users.len() == 1,
            unheard_by: users.iter().map(ToString::to_string).collect(),
            by: Vec::new(),
        });
        emitted.by.push((node, self.log.now()));
        self.log.step("events", format!("{node} emits {text} in {channel}"));
    }

    pub(super) fn hear(&mut self, user: &str, text: &str) {
        let is_new = self.events.get_mut(text).unwrap().unheard_by.remove(user);
        self.log.check(is_new, format!("once: {user} hears {text}"));
    }

    pub(super) fn gap(&mut self, user: &str, channel: &str) {
        self.last_gaps.insert((user.to_owned(), channel.to_owned()), self.log.now());
        self.log.step("gaps", format!("{user} gets a gap in {channel}"));
        let is_in_doubt = |call: &Call| call.channel == channel && call.has_silent_second_run();
        let has_cause = channel == UNDECIDABLE || self.calls.values().any(is_in_doubt);
        self.log.check(has_cause, format!("gap: {user} gets one in {channel}"));
    }

    pub(super) fn see_presence(&mut self, user: &str, room: &str, count: usize) {
        let holds = count == USERS.len() || !self.are_all_present;
        self.log.check(holds, format!("presence: {user} sees {count} in {room}"));
    }

    /// Checks that no event is missing, and forgets the gaps, so that they cover no later event.
    pub(super) fn check_kept(&mut self) {
        for (text, Emitted { call, channel, is_private, unheard_by, by }) in &mut self.events {
            let keeps = self.rooms.get(channel.as_str()).map(|room| room.keeps);
            let may_be_replaced = keeps == Some(Keeps::LastValue) && !*is_private;
            let survives = |(node, at): &&(NodeId, Duration)| {
                self.deaths.get(node).is_none_or(|death| *death > *at + COPIED_WITHIN)
            };
            for user in std::mem::take(unheard_by) {
                let gap = self.last_gaps.get(&(user.clone(), channel.clone()));
                let what = format!("kept: {user} misses {text} in {channel}");
                let emits_others = call.as_ref().is_some_and(|call| self.calls[call].has_emitted);
                match by.iter().find(survives).or_else(|| by.last().filter(|_| !emits_others)) {
                    _ if may_be_replaced => {}
                    Some((_, at)) => self.log.check(gap.is_some_and(|gap| gap >= at), what),
                    None => self.log.excuse(Excuse::LeftOutBySecondRun, text, what),
                }
            }
        }
        self.last_gaps.clear();
    }
}
