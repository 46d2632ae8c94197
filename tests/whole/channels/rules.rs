//! The record of a run, and the rules that it must keep.
//!
//! | rule | |
//! |---|---|
//! | rights | A client reads or writes only if the guards have agreed, for this connection and for who it is now. It reads nothing 40 s after losing the right, without a recheck. Nobody with the right is refused. |
//! | once | A channel gets its history and then every message once, in its publisher's order. No gap is false. |
//! | outcome | Each push goes to its topic. It is handled, or its client is told that it was not. Each call gets its answer, or an error that has a cause. |
//! | share | What a greedy user does costs others no message. |
//! | soon | While its guard works, a subscription is answered within 5 s: see `soon.rs`. |
//! | session | A client keeps its session unless it is away for as long as that lasts. |

mod calls;

use std::collections::{BTreeMap, BTreeSet};

use exosphere::{NodeId, id::SessionId};
use tokio::time::Instant;

use super::{
    CEILINGS,
    sessions::{ExpiryCause, Sessions},
    site::{GuardHealth, Right, STAFF, millis_since},
};
use crate::{
    excuses::{Excuse, ExcuseCounts},
    faults::{FaultKind, FaultLog},
    soon::{SOON, TickKind, Wait},
};

/// Milliseconds of virtual time since the beginning of the run.
pub(super) type Millis = u64;

/// How long a message may take to reach all nodes while none is cut off.
const SPREAD: Millis = 8_000;

/// How long a request, or the answer of a guard that has begun to decide, may be under way.
const DECIDING: Millis = 6_000;

/// How long a guard's "yes" lasts at most.
const GRANTED_FOR: Millis = 40_000;

/// All that has happened in a run.
#[derive(Default)]
pub(super) struct Record {
    pub(super) began: Option<Instant>,
    pub(super) is_app: bool,
    pub(super) health: GuardHealth,
    /// When the guard last stopped failing.
    failed_until: Option<Millis>,
    pub(super) board: super::board::Board,
    pub(super) steps: Vec<String>,
    pub(super) counts: BTreeMap<&'static str, u64>,
    /// The history of each topic at the end.
    pub(super) kept: BTreeMap<String, BTreeSet<String>>,
    pub(super) excuses: ExcuseCounts,
    /// The partitions, which come one after the other. No rule asks about a crash.
    faults: FaultLog<Millis>,
    /// When the last slow call of a guard ends.
    pub(super) slow_until: Millis,
    /// How long nodes remember that a client may push.
    pub(super) remembered: Millis,
    broken: Vec<String>,
    /// Each right of a user in a topic, with the time from which it held.
    rights: BTreeMap<(String, String), Vec<(Millis, Right)>>,
    /// When `remove_person` had reached all nodes.
    removals: Vec<(Millis, String, String)>,
    guard_refusals: Vec<calls::GuardRefusal>,
    /// When the application took some session out of a topic.
    leaves: Vec<(Millis, String)>,
    devices: Vec<DeviceRecord>,
    /// In the order in which they were published.
    messages: Vec<Published>,
    pushes: BTreeMap<String, Push>,
    readings: Vec<SubscriptionRecord>,
}

struct DeviceRecord {
    user: &'static str,
    session: SessionId,
    cuts: Vec<Millis>,
    sessions: Sessions,
}

/// A run of a handler.
#[derive(Clone, Copy)]
struct HandlerRun {
    session: SessionId,
    node: NodeId,
    at: Millis,
}

struct Published {
    text: String,
    topic: String,
    publisher: String,
    at: Millis,
}

struct Push {
    device: usize,
    topic: String,
    at: Millis,
    is_acknowledged: Option<bool>,
    first_handling: Option<HandlerRun>,
    /// The start of the partition in which both sides have handled it.
    twin_of: Option<Millis>,
    is_told: bool,
    /// For a call, whether it has got an answer or an error.
    is_answered: Option<bool>,
}

/// One subscription of a device, from the call to its end.
struct SubscriptionRecord {
    device: usize,
    topic: String,
    history: usize,
    asked_at: Millis,
    /// The start of the partition in which it began.
    began_in: Option<Millis>,
    /// `None` once it is answered, or if the guard has failed meanwhile. The client then pauses between its attempts.
    wait: Option<Wait>,
    confirmed_at: Option<Millis>,
    is_open: bool,
    received: Vec<String>,
    /// The messages of all older pages, once the device has read them.
    older: Option<Vec<String>>,
}

/// The index of a subscription whose older pages are being read, and since when.
pub(super) struct Paging(usize, Millis);

/// What happens.
impl Record {
    pub(super) fn now(&self) -> Millis {
        millis_since(self.began)
    }

    pub(super) fn step(&mut self, step: String) {
        self.steps.push(format!("{:6} {step}", self.now()));
    }

    pub(super) fn count(&mut self, what: &'static str) -> &mut Self {
        *self.counts.entry(what).or_default() += 1;
        self
    }

    pub(super) fn check(&mut self, holds: bool, what: &str) {
        if !holds {
            self.step(format!("!!! {what}"));
            self.broken.push(what.to_owned());
        }
    }

    pub(super) fn set_health(&mut self, health: GuardHealth) {
        if matches!(self.health, GuardHealth::RefusesForNow | GuardHealth::Panics) {
            self.failed_until = Some(self.now());
        }
        self.health = health;
    }

    pub(super) fn add_device(&mut self, user: &'static str, session: SessionId) {
        self.devices.push(DeviceRecord {
            user,
            session,
            cuts: Vec::new(),
            sessions: Sessions::default(),
        });
    }

    pub(super) fn begin_partition(&mut self, node: NodeId, machine: usize) {
        self.faults.begin(FaultKind::CutOff, node, machine, self.now());
    }

    pub(super) fn end_partition(&mut self) {
        self.faults.end(FaultKind::CutOff, self.now());
    }

    /// Returns the start of the present partition, if there is one.
    fn apart_since(&self) -> Option<Millis> {
        self.faults.current().map(|partition| partition.began_at)
    }

    /// Looks at a device, once in every tick.
    pub(super) fn watch(&mut self, device: usize, are_linked: bool, is_connected: bool) {
        let now = self.now();
        let apart_since = self.apart_since();
        self.devices[device].sessions.pass(is_connected, apart_since, now);
        let is_slow = self.health == GuardHealth::Slow || self.now() < self.slow_until;
        let tick = TickKind::new(are_linked, is_connected).unless(is_slow);
        let mut overdue = Vec::new();
        for reading in self.readings.iter_mut().filter(|reading| reading.device == device) {
            if !reading.is_open
                || matches!(self.health, GuardHealth::RefusesForNow | GuardHealth::Panics)
            {
                reading.wait = None;
            }
            if let Some(wait) = &mut reading.wait
                && wait.pass(tick)
            {
                overdue.push(reading.topic.clone());
            }
        }
        for topic in overdue {
            self.check(
                false,
                &format!("soon: device {device} waits for {topic} for over {SOON:?}"),
            );
        }
    }

    pub(super) fn session_of(&self, device: usize) -> SessionId {
        self.devices[device].session
    }

    pub(super) fn cut(&mut self, device: usize) {
        let now = self.now();
        self.devices[device].cuts.push(now);
    }

    pub(super) fn expire(&mut self, device: usize, session: SessionId) {
        let now = self.count("expired").now();
        let is_healing = self.faults.last_ended_at().is_some_and(|at| now < at + 1_000);
        let is_apart = self.faults.current().is_some();
        match self.devices[device].sessions.expire(is_apart, is_healing, now) {
            ExpiryCause::Absence => {}
            ExpiryCause::Partition => self.excuses.cover(Excuse::SessionLostInPartition, session),
            ExpiryCause::Unknown => {
                self.check(false, &format!("session: device {device} loses its session"))
            }
        }
        self.devices[device].session = session;
        // The application's own join begins anew with each session.
        if self.open(device, STAFF).is_some() {
            self.end_reading(device, STAFF);
            self.begin_reading(device, STAFF, 0);
            self.confirm_reading(device, STAFF);
        }
    }

    pub(super) fn set_right(&mut self, user: &str, topic: &str, right: Right) {
        let now = self.now();
        self.rights.entry((user.to_owned(), topic.to_owned())).or_default().push((now, right));
    }

    pub(super) fn remove(&mut self, user: &str, topic: &str) {
        self.removals.push((self.now(), user.to_owned(), topic.to_owned()));
    }

    pub(super) fn take_out(&mut self, topic: &str) {
        self.leaves.push((self.now(), topic.to_owned()));
    }

    pub(super) fn publish(&mut self, topic: &str, publisher: &str) -> String {
        let text = format!("{publisher}-{}", self.messages.len());
        self.add_message(&text, topic, publisher);
        text
    }

    fn add_message(&mut self, text: &str, topic: &str, publisher: &str) {
        let [text, topic, publisher] = [text, topic, publisher].map(str::to_owned);
        self.messages.push(Published { text, topic, publisher, at: self.now() });
    }

    fn message(&self, text: &str) -> Option<&Published> {
        self.messages.iter().find(|message| message.text == text)
    }
}

/// The rule "rights".
impl Record {
    pub(super) fn right(&self, user: &str, topic: &str) -> Right {
        self.rights_since(user, topic, Millis::MAX).last().copied().unwrap_or(Right::None)
    }

    /// Returns the rights that a user has had from `since` until now. Only guarded topics have any.
    fn rights_since(&self, user: &str, topic: &str, since: Millis) -> Vec<Right> {
        let Some(all) = self.rights.get(&(user.to_owned(), topic.to_owned())) else {
            return Vec::new();
        };
        let first = all.iter().rposition(|(at, _)| *at < since).unwrap_or(0);
        all[first..].iter().map(|(_, right)| *right).collect()
    }

    fn has_had(&self, device: usize, topic: &str, since: Millis, wanted: Right) -> bool {
        let rights = self.rights_since(self.devices[device].user, topic, since);
        rights.is_empty() || rights.iter().any(|right| *right >= wanted)
    }

    fn has_lacked(&self, device: usize, topic: &str, since: Millis, wanted: Right) -> bool {
        let user = self.devices[device].user;
        // A connection has the claims that it began with, until `authenticate` is asked again.
        let since = since.saturating_sub(DECIDING);
        self.rights_since(user, topic, since).iter().any(|right| *right < wanted)
    }

    /// Returns the last time up to `at` after which the gate must have been asked: a cut or a removal.
    fn last_fence(&self, device: usize, topic: &str, at: Millis) -> Millis {
        let DeviceRecord { user, cuts, .. } = &self.devices[device];
        let removals = self.removals.iter().filter(|(_, who, of)| who == user && of == topic);
        let fences = removals.map(|(at, ..)| at).chain(cuts);
        fences.copied().filter(|fence| *fence <= at).max().unwrap_or(0)
    }

    /// Returns the earliest time from which a "yes" can still hold. A guard that fails keeps its last answer.
    fn oldest_grant(&self) -> Millis {
        let since = self.now().saturating_sub(GRANTED_FOR);
        let is_failing = matches!(self.health, GuardHealth::RefusesForNow | GuardHealth::Panics);
        if is_failing || self.failed_until.is_some_and(|until| until >= since) { 0 } else { since }
    }

    /// A device must have had the right lately, and since the last cut, removal or refused call before the message.
    pub(super) fn check_read(&mut self, device: usize, text: &str) {
        let Some(Published { topic, at, .. }) = self.message(text) else { return };
        let (user, since) = (self.devices[device].user, self.last_fence(device, topic, *at));
        let since = since.max(self.last_refused_call(device, topic, *at)).max(self.oldest_grant());
        let is_own = !topic.starts_with('@') || *topic == format!("@user/{user}");
        let may = is_own && self.has_had(device, topic, since, Right::Read);
        self.check(may, &format!("rights: device {device} reads {text} of {topic}"));
    }

    pub(super) fn check_end(&mut self, device: usize, topic: &str) {
        let since = self.count("ended").open(device, topic).map_or(0, |open| open.asked_at);
        let is_taken_out = self.leaves.iter().any(|(at, of)| of == topic && at + DECIDING >= since);
        let has_reason = is_taken_out || self.has_lacked(device, topic, since, Right::Read);
        self.check(has_reason, &format!("rights: {topic} ends for device {device} without reason"));
    }
}

/// Subscriptions.
impl Record {
    fn open(&mut self, device: usize, topic: &str) -> Option<&mut SubscriptionRecord> {
        let mut open = self.readings.iter_mut().filter(|reading| reading.is_open);
        open.find(|reading| reading.device == device && reading.topic == topic)
    }

    pub(super) fn begin_reading(&mut self, device: usize, topic: &str, history: usize) {
        self.readings.push(SubscriptionRecord {
            device,
            topic: topic.to_owned(),
            history,
            asked_at: self.now(),
            began_in: self.apart_since(),
            wait: Some(Wait::default()),
            confirmed_at: None,
            is_open: true,
            received: Vec::new(),
            older: None,
        });
    }

    pub(super) fn confirm_reading(&mut self, device: usize, topic: &str) {
        let now = self.now();
        let Some(reading) = self.open(device, topic) else { return };
        reading.confirmed_at = Some(now);
        reading.wait = None;
        let since = reading.asked_at;
        let may = self.has_had(device, topic, since, Right::Read);
        self.check(may, &format!("rights: device {device} subscribes to {topic}"));
    }

    pub(super) fn fail_reading(&mut self, device: usize, topic: &str, is_refused: bool) {
        let has_wide_guard = self.is_app || self.counts.contains_key("wide");
        if is_refused && (has_wide_guard || !topic.starts_with("/vip")) {
            self.count("refused").check_end(device, topic);
        }
        self.end_reading(device, topic);
    }

    pub(super) fn end_reading(&mut self, device: usize, topic: &str) {
        if let Some(reading) = self.open(device, topic) {
            reading.is_open = false;
        }
    }

    pub(super) fn receive(&mut self, device: usize, topic: &str, text: &str) {
        self.count("received").step(format!("device {device} receives {text} of {topic}"));
        self.check_read(device, text);
        match self.open(device, topic) {
            Some(reading) => reading.received.push(text.to_owned()),
            None => self.check(false, &format!("once: device {device} has no channel {topic}")),
        }
    }

    pub(super) fn begin_paging(&self, device: usize, topic: &str) -> Paging {
        let is_it =
            |reading: &SubscriptionRecord| reading.device == device && reading.topic == topic;
        Paging(self.readings.iter().rposition(is_it).unwrap(), self.now())
    }

    pub(super) fn end_paging(&mut self, Paging(index, since): Paging, texts: Vec<String>) {
        let SubscriptionRecord { device, ref topic, .. } = self.readings[index];
        let may = self.has_had(device, topic, since, Right::Read);
        let what = format!("device {device} reads the pages of {topic}: {texts:?}");
        self.count("pages").step(what.clone());
        self.check(may, &format!("rights: {what}"));
        self.readings[index].older = self.readings[index].is_open.then_some(texts);
    }

    /// Histories keep everything, so a gap is false, unless the device's position may be from the other side of a partition.
    pub(super) fn gap(&mut self, device: usize, topic: &str) {
        if self.faults.current().is_some_and(|fault| fault.kind == FaultKind::CutOff) {
            return self.excuses.cover(Excuse::UnreachablePosition, device);
        }
        self.check(false, &format!("once: device {device} gets a false gap in {topic}"));
    }
}

/// The rule "outcome".
impl Record {
    pub(super) fn push(&mut self, device: usize, topic: &str, fails: bool) -> String {
        let text = format!("d{device}-{}{}", self.pushes.len(), if fails { "!" } else { "" });
        self.add_push(&text, device, topic);
        text
    }

    pub(super) fn fleeting(&mut self, device: usize, topic: &str) -> String {
        let text = format!("~d{device}-{}", self.pushes.len());
        self.add_push(&text, device, topic);
        text
    }

    fn add_push(&mut self, text: &str, device: usize, topic: &str) {
        self.step(format!("device {device} pushes {text} to {topic}"));
        let (topic, at) = (topic.to_owned(), self.now());
        let push = Push {
            device,
            topic,
            at,
            is_acknowledged: None,
            first_handling: None,
            twin_of: None,
            is_told: false,
            is_answered: None,
        };
        self.pushes.insert(text.to_owned(), push);
    }

    pub(super) fn settle_push(&mut self, text: &str, is_acknowledged: bool) {
        self.pushes.get_mut(text).unwrap().is_acknowledged = Some(is_acknowledged);
    }

    /// Records that a handler has a push. Returns whether the handler should publish it.
    ///
    /// A push that was not acknowledged when its session expired comes again in the next one. Only the application can
    /// tell that it is the same.
    pub(super) fn handle(
        &mut self,
        text: &str,
        user: &str,
        topic: &str,
        (session, node): (SessionId, NodeId),
    ) -> bool {
        let handling = HandlerRun { session, node, at: self.now() };
        self.count("handled").step(format!("the handler of {topic} gets {text} of {user}"));
        let is_fleeting = text.starts_with('~');
        let push = self.pushes.get_mut(text).unwrap();
        let was_handled = push.first_handling.is_some();
        let first = *push.first_handling.get_or_insert(handling);
        if let Some(partition) = self.faults.current()
            && partition.separates(first.node, node)
        {
            push.twin_of = Some(partition.began_at);
        }
        let is_first_session = first.session == handling.session;
        let (device, is_there) = (push.device, push.topic == topic);
        let at = push.at;
        let since = self.consent_since(device, topic, at, is_fleeting);
        let is_right = is_there && self.devices[device].user == user;
        self.check(is_right, &format!("outcome: {text} comes to {topic} as {user}'s"));
        let may = self.has_had(device, topic, since, Right::Write);
        self.check(may, &format!("rights: device {device} writes {text} to {topic}"));
        if !was_handled && !is_fleeting && !text.ends_with('!') {
            let session = self.devices[device].sessions.expiries.len();
            self.add_message(text, topic, &format!("d{device}.{session}"));
        }
        !is_fleeting && is_first_session
    }

    /// Records that a client is told of a push that was not handled.
    pub(super) fn tell(&mut self, device: usize, topic: &str, text: &str) {
        let push = self.count("told").pushes.get_mut(text).unwrap();
        push.is_told = true;
        let is_its = push.device == device && push.topic == topic;
        self.check(is_its, &format!("outcome: device {device} is told of {text} in {topic}"));
    }

    fn check_push(&self, text: &str, push: &Push, excuses: &mut ExcuseCounts) -> Option<String> {
        let Push { device, topic, at, .. } = push;
        let fails = text.ends_with('!');
        let expiry = self.devices[*device].sessions.expiries.iter().find(|expiry| expiry.at >= *at);
        let has_left_before_news = expiry.is_some_and(|expiry| {
            push.first_handling.is_none_or(|first| expiry.left_at <= first.at + DECIDING)
        });
        let is_untold =
            has_left_before_news && (fails || self.has_lacked(*device, topic, *at, Right::Write));
        let is_kept = self.kept[topic].contains(text);
        let is_told = push.is_told;
        let what = match push.is_acknowledged {
            _ if text.starts_with('~') => return None,
            _ if push.is_answered == Some(true) && !is_kept && !fails => "is answered, and lost",
            _ if push.is_answered.is_some() => return None,
            None => "is never acknowledged",
            Some(false) if push.first_handling.is_some() => "is refused, and handled",
            Some(true) if !is_kept && !is_told && is_untold => {
                excuses.cover(Excuse::SessionExpired, text);
                return None;
            }
            Some(true) if !is_kept && !is_told => "is lost in silence",
            Some(true) if !is_kept && is_told && !fails => {
                if self.has_lacked(*device, topic, *at, Right::Write) {
                    return None;
                }
                "is refused, although its user may write"
            }
            _ => return None,
        };
        Some(format!("outcome: {text} to {topic} {what}"))
    }
}

/// The rule "once".
impl Record {
    fn check_reading(
        &self,
        reading: &SubscriptionRecord,
        excuses: &mut ExcuseCounts,
    ) -> Option<String> {
        let SubscriptionRecord { device, topic, .. } = reading;
        let received: Vec<_> =
            reading.older.iter().flatten().chain(&reading.received).cloned().collect();
        let broken = |what: String| Some(format!("once: device {device} in {topic} {what}"));
        if let Some((_, twice)) =
            received.iter().enumerate().find(|(at, text)| received[..*at].contains(text))
        {
            return broken(format!("gets {twice} twice"));
        }
        let is_kept = |message: &&Published| self.kept[topic].contains(&message.text);
        // A node may keep the other side's twin of an older message, which is not before the channel's start.
        let is_in_no_page = |Published { text, at, .. }: &Published| {
            let twin_of = self.pushes.get(text).and_then(|push| push.twin_of);
            twin_of.is_some()
                && reading.began_in == twin_of
                && *at < reading.asked_at
                && reading.older.is_some()
                && !received.contains(text)
        };
        let (twins, all): (Vec<_>, Vec<_>) =
            self.messages.iter().filter(is_kept).partition(|message| is_in_no_page(message));
        for twin in twins {
            excuses.cover(Excuse::HandledOnBothSides, &twin.text);
        }
        for publisher in all.iter().map(|message| &message.publisher).collect::<BTreeSet<_>>() {
            let own = all.iter().filter(|message| message.publisher == *publisher);
            let own: Vec<_> = own.map(|message| &message.text).collect();
            let places = received.iter().filter_map(|text| own.iter().position(|own| *own == text));
            let places: Vec<_> = places.collect();
            if let Some(pair) = places.windows(2).find(|pair| pair[1] != pair[0] + 1) {
                return broken(format!("gets {} after {}", own[pair[1]], own[pair[0]]));
            }
        }
        let confirmed_at = reading.confirmed_at.filter(|_| reading.is_open)?;
        let is_missed = |message: &&&Published| !received.contains(&message.text);
        if let Some(missed) = all.iter().filter(is_missed).find(|it| it.at > confirmed_at) {
            return broken(format!("misses {}, and is not told", missed.text));
        }
        let older = all.iter().filter(|message| message.at + SPREAD < reading.asked_at).count();
        let got = all.iter().filter(|it| it.at <= confirmed_at && !is_missed(it)).count();
        let wanted = if reading.older.is_some() { older } else { older.min(reading.history) };
        if got < wanted {
            return broken(format!("gets {got} of {wanted} older messages"));
        }
        None
    }
}

/// Returns the rules that a finished run has broken.
pub(super) fn broken(record: &mut Record) -> Vec<String> {
    let mut excuses = std::mem::take(&mut record.excuses);
    excuses.list(CEILINGS);
    let of_nodes = record.messages.iter().filter(|message| message.publisher.starts_with('n'));
    let lost = of_nodes.filter(|message| !record.kept[&message.topic].contains(&message.text));
    let lost = lost.take(1).map(|message| format!("share: {} has lost its history", message.topic));
    let mut broken: Vec<_> = lost.collect();
    for (text, push) in &record.pushes {
        broken.extend(record.check_push(text, push, &mut excuses));
    }
    for reading in &record.readings {
        broken.extend(record.check_reading(reading, &mut excuses));
    }
    broken.extend(super::board::differing(record));
    broken.extend(record.broken.iter().cloned());
    record.excuses = excuses;
    broken
}
