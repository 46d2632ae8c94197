//! The inbox of a session: what its client has pushed, as far as this node has stored it.
//!
//! A push is accepted once, by an operation that contains the whole push. Only such operations in
//! this node's own store decide whether a push was accepted before, never a number from another node.
//! A node that knew the number and lacked the push could neither handle it nor accept it again.
//!
//! ```text
//!             Accepted               the handler returned: Handled
//!   unknown ------------->   open   -------------------------------> done
//! ```
//!
//! A push's key is either a name, or a number within one run of its client. A *runner* is the node that has begun to
//! handle a push, and the push's *effects* are the messages that its handler has published.
//!
//! The names of [calls](super::call_keys) contain numbers too, so they are remembered as ranges.
//!
//! # Invariants
//!
//! 1. For each run of the client, every number below `next` is open, done or missing, and no number
//!    from `next` on is.
//! 2. No push is open twice.

mod named_keys;

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};

use self::named_keys::{MAX_NAMED, NAMED_FOR, NamedKeys};
use super::{
    call_keys::{CallKey, CallKeys, interleave},
    facts::PushFacts,
    handled_keys::HandledKeys,
    outcomes::KeptAnswer,
    queues::{self, PushQueue},
    repeats::{EarlierEvent, EarlierEvents, EventKind, Replaced},
    runner::{PossibleRunners, Runner, Running},
};
use crate::{
    id::{Answer, Cause, MessageId, NodeId, PushKey, Seq},
    message::Message,
    proto::{Entry, Position, Threshold},
};

/// How many pushes of one session may be open. At the limit, the node stops reading from its client. So clients hold
/// back the calls of a busy channel.
const MAX_OPEN: usize = 256;

/// How many of those may be other pushes than calls and requests in envelopes.
const MAX_OPEN_PLAIN: usize = 64;

/// How many bytes of one session's pushes may be open. At the limit, the node stops reading from
/// its client.
const MAX_OPEN_BYTES: usize = 4 << 20;

/// How many runs of its client a session remembers. At the limit, the run that has been unused for the longest
/// time is forgotten.
const MAX_RUNS: usize = 16;

/// How many numbers of a run may be missing. At the limit, the lowest one counts as done.
const MAX_MISSING: usize = 1_024;

/// The push numbers seen from one run of a client. Each run numbers its pushes separately.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub(in crate::proto) struct ClientRun {
    /// One more than the highest accepted number.
    next: u64,
    /// The lower numbers that this node has not heard of.
    missing: BTreeSet<u64>,
}

/// A push that the handler has not received yet, or has not returned from.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct OpenPush {
    /// The client's key for it.
    pub key: PushKey,
    /// The operation that accepted it.
    pub id: MessageId,
    /// The message.
    pub message: Message,
    /// What the node that accepted it has recorded.
    pub facts: PushFacts,
    /// The operations that the handler has made for it so far.
    pub effects: BTreeMap<u32, MessageId>,
    /// What a second run must know of those operations.
    pub(crate) events: EarlierEvents,
    /// This node's run of the push, if this node has begun one.
    pub(crate) runner: Option<Runner>,
    pub(crate) possible_runners: PossibleRunners,
    /// True if a lost node may have accepted it before this one did.
    pub(crate) may_be_resent: bool,
    /// When this node learned of it, unless a snapshot has brought it.
    pub(crate) arrived_at: Option<Instant>,
    /// Its queue, once this node has had to know it.
    pub(crate) queue: Option<PushQueue>,
}

impl OpenPush {
    /// Creates a push that operation `id` accepted.
    pub fn new(key: PushKey, id: MessageId, message: Message) -> Self {
        Self {
            key,
            id,
            message,
            facts: PushFacts::default(),
            effects: BTreeMap::new(),
            events: EarlierEvents::default(),
            runner: None,
            possible_runners: PossibleRunners::new(id.origin),
            may_be_resent: false,
            arrived_at: None,
            queue: None,
        }
    }

    /// Adds the effects that another node knows. `events` describes some of them.
    pub(in crate::proto) fn add_effects(
        &mut self,
        effects: &BTreeMap<u32, MessageId>,
        events: &EarlierEvents,
    ) {
        for (&index, &id) in effects {
            if let Some(event) = events.get(index) {
                self.add_event(index, *event);
            }
            if let Some(replaced) = events.replaced.get(&index) {
                self.events.replaced.entry(index).or_insert_with(|| replaced.clone());
            }
            self.effects.entry(index).or_insert(id);
        }
    }

    fn add_event(&mut self, index: u32, event: EarlierEvent) {
        if self.effects.contains_key(&index) {
            return;
        }
        // An event has no number among its kind if a snapshot has brought earlier ones, without their kinds.
        let earlier = self.effects.len() - self.effects.range(Answer::Nothing.index()..).count();
        if !self.facts.numbers_by_kind && self.events.counted() == earlier {
            self.events.count(index, event.kind);
        }
        self.events.insert(index, event);
        self.effects.insert(index, event.id);
    }

    /// Returns whether its client has sent it before `other`. A client keeps the order of its calls only for each topic.
    fn is_before(&self, other: &Self) -> bool {
        self.key.is_before(&other.key)
            || self.key.is_earlier_call(&other.key)
                && queues::topic_of(&self.message) == queues::topic_of(&other.message)
    }

    /// Returns whether this is a client's request about its channels, which no handler receives.
    pub(crate) fn is_request(&self) -> bool {
        queues::is_request(&self.key, &self.message)
    }

    /// Returns whether a handler gets it. Requests and the client's replies reach none.
    pub(crate) fn is_for_handler(&self) -> bool {
        !self.is_request() && self.key.answered().is_none()
    }
}

/// The inbox of a session: what its client has pushed.
#[derive(Clone, Debug, Default)]
pub struct Inbox {
    /// The client's runs with their ids. The one that was used last comes last.
    runs: Vec<(u64, ClientRun)>,
    calls: CallKeys,
    /// The names that are not those of calls.
    named: NamedKeys,
    /// True once `calls` has been full, or a merged inbox may have forgotten keys.
    may_have_forgotten: bool,
    open: VecDeque<OpenPush>,
    /// For each journal, its last operation that reports a handled push, until
    /// [`take_handled`](Self::take_handled) returns it. This node's own journal counts up to where it gave the session up.
    handled: Position,
}

impl Inbox {
    /// Returns whether a push was accepted before.
    pub fn has(&self, key: &PushKey, now: Instant) -> bool {
        self.remembers(key, now) || self.open.iter().any(|push| push.key == *key)
    }

    /// Records an accepted push and opens it. Returns false if it is a duplicate.
    pub fn accept(&mut self, push: OpenPush, now: Instant) -> bool {
        let is_new = self.remember(&push.key, now);
        if is_new {
            self.insert(push);
        }
        is_new
    }

    /// Records that the handler has returned from a push, as operation `by` reports. This may
    /// arrive before the operation that accepted the push. Then the push is done already.
    pub fn finish(&mut self, key: &PushKey, by: MessageId, now: Instant) {
        if let Some(at) = self.open.iter().position(|push| push.key == *key) {
            self.open.remove(at);
        }
        self.handled.advance(by.origin, by.seq.next());
        self.remember(key, now);
    }

    /// Counts each open push as done, unless one of these operations has accepted it.
    pub(in crate::proto) fn keep_only(&mut self, accepted_by: &[MessageId]) {
        self.open.retain(|push| accepted_by.contains(&push.id));
    }

    /// Takes the position that covers the `Handled` operations recorded since the last call.
    pub fn take_handled(&mut self) -> Position {
        std::mem::take(&mut self.handled)
    }

    /// Returns whether [`take_handled`](Self::take_handled) would return anything.
    pub(in crate::proto) fn has_handled(&self) -> bool {
        self.handled != Position::new()
    }

    /// Forgets a dead origin.
    pub fn forget(&mut self, origin: NodeId) {
        self.handled.forget(origin);
    }

    /// Records an operation that the handler made while handling a push.
    pub fn note(&mut self, cause: &Cause, id: MessageId) {
        if let Some(push) = self.find_mut(&cause.key) {
            push.effects.entry(cause.index).or_insert(id);
        }
    }

    /// Does the same as [`note`](Self::note), and remembers the kind and the data of an event.
    pub(in crate::proto) fn note_entry(&mut self, cause: &Cause, entry: &Entry) {
        let push = self.find_mut(&cause.key).filter(|_| cause.as_answer().is_none());
        if let Some(push) = push {
            let kind = EventKind::of(entry.topic(), entry.to(), entry.message());
            let checksum = entry.message().checksum();
            push.add_event(cause.index, EarlierEvent { id: entry.id(), kind, checksum });
        }
        self.note(cause, entry.id());
    }

    /// Records a handler's write to a map. It replaces an earlier run's write with the same cause.
    pub(in crate::proto) fn note_write(
        &mut self,
        cause: &Cause,
        write: EarlierEvent,
        replaced: Replaced,
    ) {
        if let Some(push) = self.find_mut(&cause.key) {
            push.events.add_write(cause.index, write, replaced);
            push.effects.insert(cause.index, write.id);
        }
    }

    /// Returns the operation that was made for this cause, if the handler has not returned.
    pub fn effect(&self, cause: &Cause) -> Option<MessageId> {
        let push = self.open.iter().find(|push| push.key == cause.key)?;
        push.effects.get(&cause.index).copied()
    }

    /// Returns the open pushes, in the order in which they were accepted.
    pub fn open(&self) -> impl Iterator<Item = &OpenPush> {
        self.open.iter()
    }

    /// Marks the first push of a queue that this node has not begun as begun by `runner`, and returns it.
    pub(in crate::proto) fn begin(
        &mut self,
        runner: Runner,
        is_in_queue: impl Fn(&OpenPush) -> bool,
    ) -> Option<&OpenPush> {
        let push = self.open.iter_mut().find(|push| push.runner.is_none() && is_in_queue(push))?;
        push.runner = Some(runner);
        Some(push)
    }

    /// Records that a node has owned the session, and so may have begun its open pushes.
    pub(in crate::proto) fn note_former_owner(&mut self, node: NodeId) {
        for push in &mut self.open {
            push.possible_runners.insert(node);
        }
    }

    /// Records that the peers that have answered run no other pushes than these.
    pub(in crate::proto) fn note_runs(
        &mut self,
        running: &Running,
        has_answered: impl Fn(NodeId) -> bool,
    ) {
        for push in &mut self.open {
            push.possible_runners.retain(|node| !has_answered(node));
            for (_, runner) in running.0.iter().filter(|(key, _)| *key == push.key) {
                push.possible_runners.insert(runner.0.origin);
            }
        }
    }

    /// Returns the pushes that this node's handler is running.
    pub(in crate::proto) fn running(&self) -> Running {
        let pushes = self.open.iter().filter(|push| !push.is_request());
        Running(pushes.filter_map(|push| Some((push.key.clone(), push.runner?))).collect())
    }

    /// Records that this node's operations before `next` may include work for the session, so that the next owner
    /// awaits them.
    pub(in crate::proto) fn note_work(&mut self, own: NodeId, next: Seq) {
        self.handled.advance(own, next);
    }

    /// Returns the position just after all operations that concern this session's pushes: those that marked a push as
    /// handled, those that accepted an unhandled push, and the messages that handlers have published for one.
    pub(in crate::proto) fn end_of_push_operations(&self) -> Position {
        let mut end = self.handled.clone();
        for push in &self.open {
            for id in push.effects.values().chain([&push.id]) {
                end.advance(id.origin, id.seq.next());
            }
        }
        end
    }

    /// Returns the `runner` field of a push, if the push is open.
    pub(in crate::proto) fn runner_mut(&mut self, key: &PushKey) -> Option<&mut Option<Runner>> {
        self.find_mut(key).map(|push| &mut push.runner)
    }

    /// Returns whether this node has not yet accepted some push that the client numbered before `key`. A client numbers
    /// the pushes of each run, or series, from 1. A key that is a name has no order, so the result is false.
    pub fn lacks_before(&self, key: &PushKey) -> bool {
        let PushKey::Counted { epoch: run_id, number } = key else {
            return false;
        };
        match self.run(*run_id) {
            Some(run) => {
                run.next < *number || run.missing.first().is_some_and(|missing| missing < number)
            }
            None => *number > 1,
        }
    }

    /// Returns whether accepting a push would leave out a number of its client's run.
    pub(in crate::proto) fn would_skip_numbers(&self, key: &PushKey) -> bool {
        let PushKey::Counted { epoch: run_id, number } = key else { return false };
        self.run(*run_id).map_or(1, |run| run.next) < *number
    }

    /// Returns whether another push may be accepted.
    pub fn has_room(&self) -> bool {
        let bytes: usize = self.open.iter().map(|push| push.message.len()).sum();
        let is_plain = |push: &&OpenPush| {
            matches!(push.key, PushKey::Counted { .. })
                || !push.message.as_bytes().starts_with(queues::MAGIC)
        };
        let plain = self.open.iter().filter(is_plain).count();
        !Threshold::OpenPushes.is_crossed_if(self.open.len() >= MAX_OPEN || plain >= MAX_OPEN_PLAIN)
            && !Threshold::OpenPushBytes.is_crossed_if(bytes >= MAX_OPEN_BYTES)
    }

    /// Returns whether any key is remembered by its name.
    pub(in crate::proto) fn has_names(&self) -> bool {
        self.named.iter().next().is_some()
    }

    /// Returns whether no push is open.
    pub fn is_idle(&self) -> bool {
        self.open.is_empty()
    }

    /// Returns the keys of the accepted pushes, by which another node can recognize duplicates. Each named key carries
    /// its age at `now` in seconds, and expired ones are left out. With `None`, all named keys are included, without
    /// ages.
    pub fn memory(&self, now: Option<Instant>) -> InboxMemory {
        let age = |since| Some(now?.saturating_duration_since(since));
        let mut named: Vec<_> =
            self.named.iter().map(|(since, name)| (age(*since), Arc::clone(name))).collect();
        let count = named.len();
        named.retain(|(age, _)| *age < Some(NAMED_FOR));
        let calls = CallMemory {
            keys: self.calls.clone(),
            unused: 0,
            may_have_forgotten: self.may_have_forgotten
                || named.len() < count
                || count >= MAX_NAMED,
        };
        InboxMemory {
            runs: self.runs.clone(),
            outcomes: Vec::new(),
            ages: named.iter().filter_map(|&(age, _)| Some(age?.as_secs() as u16)).collect(),
            named: named.into_iter().map(|(_, name)| name).collect(),
            calls: Some(calls).filter(|calls| calls.may_have_forgotten || !calls.keys.is_empty()),
            answers: Vec::new(),
        }
    }

    /// Returns the keys of the handled pushes, which are remembered after the session is closed. Of each series of
    /// numbered pushes, only the numbers after the last missing one are included.
    ///
    /// A push that has begun counts too. Its run goes on, and no inbox is left to keep a second run from repeating its effects.
    pub(in crate::proto) fn handled_keys(&self) -> HandledKeys {
        let runs = self.runs.iter().map(|(run_id, run)| {
            let first = run.missing.last().map_or(1, |missing| missing + 1);
            (*run_id, first..run.next)
        });
        let named = self.named.iter().map(|(_, name)| name);
        let waiting =
            self.open.iter().filter(|push| push.runner.is_none() && push.effects.is_empty());
        let open: Vec<_> = waiting.map(|push| &push.key).collect();
        HandledKeys::new(runs, self.calls.clone(), named, &open)
    }

    /// Merges another node's copy of this inbox: `memory` has the keys of the pushes that it has accepted, and `open`
    /// its unhandled pushes. `told_at` returns whether that node knew an operation, and `known_here` whether this node
    /// does.
    ///
    /// A push that is open here is done if the other node knew it and has it no longer open. A push
    /// that is open there is done if it was accepted here and is no longer open. A push may have
    /// been accepted twice, by two operations of which neither node has both.
    pub fn merge(
        &mut self,
        memory: InboxMemory,
        open: Vec<OpenPush>,
        told_at: impl Fn(MessageId) -> bool,
        known_here: impl Fn(MessageId) -> bool,
        now: Instant,
    ) {
        let is_open = |key: &PushKey| open.iter().any(|remote| remote.key == *key);
        let is_known_remotely = |push: &OpenPush| told_at(push.id) || memory.has(&push.key);
        self.open.retain(|local| !is_known_remotely(local) || is_open(&local.key));
        for remote in open {
            let is_done = known_here(remote.id) || self.has(&remote.key, now);
            match self.find_mut(&remote.key) {
                Some(local) => local.add_effects(&remote.effects, &remote.events),
                None if is_done => {}
                None => self.insert(remote),
            }
        }
        self.merge_keys(memory, now);
    }

    fn merge_keys(&mut self, memory: InboxMemory, now: Instant) {
        for (run_id, run) in interleave(std::mem::take(&mut self.runs), memory.runs) {
            self.use_run(run_id).merge(&run);
        }
        let calls = memory.calls.unwrap_or_else(|| CallMemory::among(&memory.named));
        self.calls.merge(calls.keys);
        self.may_have_forgotten |= calls.may_have_forgotten || self.calls.is_full();
        let ages = memory.ages.into_iter().chain(std::iter::repeat(0));
        let named = memory.named.into_iter().zip(ages);
        let named = named.filter(|(name, _)| CallKey::of_name(name).is_none());
        // Each new name may displace a known one, which must not return as a new one.
        let unknown: Vec<_> = named.filter(|(name, _)| !self.named.has(name, now)).collect();
        for (name, age) in unknown {
            self.named.push(name, now.checked_sub(Duration::from_secs(age.into())).unwrap_or(now));
        }
    }

    fn remembers(&self, key: &PushKey, now: Instant) -> bool {
        if let Some(call) = CallKey::of(key) {
            return self.calls.has(call);
        }
        match key {
            PushKey::Counted { epoch: run_id, number } => {
                self.run(*run_id).is_some_and(|run| run.has(*number))
            }
            named => self.named.has(&named.to_name(), now),
        }
    }

    fn run(&self, run_id: u64) -> Option<&ClientRun> {
        self.runs.iter().rfind(|(id, _)| *id == run_id).map(|(_, run)| run)
    }

    pub(in crate::proto) fn find_mut(&mut self, key: &PushKey) -> Option<&mut OpenPush> {
        self.open.iter_mut().find(|push| push.key == *key)
    }

    /// Adds an open push at the end, or before later ones of the same run.
    fn insert(&mut self, push: OpenPush) {
        let at = self.open.iter().position(|other| push.is_before(other));
        reserve_first(&mut self.open);
        self.open.insert(at.unwrap_or(self.open.len()), push);
    }

    /// Remembers the key of an accepted push. Returns true if the key is new.
    fn remember(&mut self, key: &PushKey, now: Instant) -> bool {
        if self.has(key, now) {
            return false;
        }
        if let Some(call) = CallKey::of(key) {
            self.calls.insert(call);
            self.may_have_forgotten |= self.calls.is_full();
            return true;
        }
        match key {
            PushKey::Counted { epoch: run_id, number } => self.use_run(*run_id).insert(*number),
            named => self.named.push(named.to_name(), now),
        }
        true
    }

    /// Returns a run of the client, and makes it the latest. A new run may displace the oldest.
    fn use_run(&mut self, run_id: u64) -> &mut ClientRun {
        if let Some(at) = self.runs.iter().rposition(|(id, _)| *id == run_id) {
            self.runs[at..].rotate_left(1);
        } else {
            if Threshold::ClientRuns.is_crossed_if(self.runs.len() >= MAX_RUNS) {
                self.runs.remove(0);
            }
            self.runs.reserve_exact(1);
            self.runs.push((run_id, ClientRun { next: 1, missing: BTreeSet::new() }));
        }
        &mut self.runs.last_mut().expect("the run was just put there").1
    }
}

/// Makes room for one item in an empty queue, which would otherwise get room for four. Most clients need no more.
fn reserve_first<T>(queue: &mut VecDeque<T>) {
    if queue.is_empty() {
        queue.reserve_exact(1);
    }
}

impl ClientRun {
    fn has(&self, number: u64) -> bool {
        number < self.next && !self.missing.contains(&number)
    }

    /// Marks a number as accepted, and the numbers that it skips as missing.
    fn insert(&mut self, number: u64) {
        self.extend_to(number);
        self.missing.remove(&number);
        self.next = self.next.max(number.saturating_add(1));
    }

    /// Raises the next expected push number to `next`, and marks the numbers in between as missing. Only the newest
    /// `MAX_MISSING` missing numbers are remembered.
    fn extend_to(&mut self, next: u64) {
        if next > self.next {
            let first = self.next.max(next.saturating_sub(MAX_MISSING as u64));
            self.missing.extend(first..next);
            self.next = next;
        }
        while Threshold::MissingPushes.is_crossed_if(self.missing.len() > MAX_MISSING) {
            self.missing.pop_first();
        }
    }

    /// Merges another node's record of this run. A number stays missing only if neither node has accepted it.
    fn merge(&mut self, other: &Self) {
        let local_next = self.next;
        let remote_next = other.next;
        let is_missing = |number: &u64| {
            (*number >= local_next || self.missing.contains(number))
                && (*number >= remote_next || other.missing.contains(number))
        };
        let missing = self.missing.union(&other.missing).copied().filter(is_missing).collect();
        (self.next, self.missing) = (local_next.max(remote_next), missing);
    }
}

/// The deduplication state of an inbox, without its open pushes.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct InboxMemory {
    runs: Vec<(u64, ClientRun)>,
    named: Vec<Arc<str>>,
    /// The age of each name, in seconds. Frames have them in an array of their own.
    #[serde(skip)]
    pub(in crate::proto) ages: Vec<u16>,
    /// The answers to keyed pushes. Frames have them behind the ages.
    #[serde(skip)]
    pub(in crate::proto) answers: Vec<KeptAnswer>,
    /// Frames have this behind the answers. Old stores have the calls among the names instead.
    #[serde(skip)]
    pub(in crate::proto) calls: Option<CallMemory>,
    /// The unconfirmed outcomes, each with the operation that has brought it. Frames have them last.
    #[serde(skip)]
    pub(in crate::proto) outcomes: Vec<(MessageId, KeptAnswer)>,
}

/// What an [`InboxMemory`] knows of calls.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(in crate::proto) struct CallMemory {
    keys: CallKeys,
    /// Keeps the place of the next field in the frame.
    unused: u16,
    /// True if keys of any kind may be missing, because of a limit or their age.
    may_have_forgotten: bool,
}

impl CallMemory {
    /// Returns the calls among the names of an old store.
    fn among(names: &[Arc<str>]) -> Self {
        let may_have_forgotten = names.len() >= MAX_NAMED;
        Self { keys: CallKeys::among(names.iter()), unused: 0, may_have_forgotten }
    }
}

impl InboxMemory {
    /// Returns whether a push was accepted before.
    fn has(&self, key: &PushKey) -> bool {
        if let Some((calls, call)) = self.calls.as_ref().zip(CallKey::of(key)) {
            return calls.keys.has(call);
        }
        match key {
            PushKey::Counted { epoch: run_id, number } => {
                self.runs.iter().any(|(run, remote)| run == run_id && remote.has(*number))
            }
            named => self.named.contains(&named.to_name()),
        }
    }

    /// Estimates how much memory the contents take, in bytes. Each missing push number counts twice, to allow for the
    /// overhead of its set.
    pub(in crate::proto) fn cost(&self) -> usize {
        let run = |(run_id, run): &(u64, ClientRun)| {
            size_of_val(run_id) + size_of_val(run) + 2 * size_of::<u64>() * run.missing.len()
        };
        let name = |name: &Arc<str>| size_of_val(name) + name.len();
        let outcomes = self.outcomes.iter().map(|(_, answer)| answer);
        let answers = self.answers.iter().chain(outcomes).map(KeptAnswer::cost);
        let calls = self.calls.as_ref().map(|calls| calls.keys.cost());
        self.runs
            .iter()
            .map(run)
            .chain(self.named.iter().map(name))
            .chain(answers)
            .chain(calls)
            .sum()
    }

    /// Returns whether keys may have been forgotten.
    pub(in crate::proto) fn may_have_forgotten(&self) -> bool {
        let lacks_names = match &self.calls {
            Some(calls) => calls.may_have_forgotten,
            None => self.named.len() >= MAX_NAMED,
        };
        lacks_names || self.runs.len() >= MAX_RUNS
    }

    /// Returns whether nothing is remembered.
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty() && self.named.is_empty() && self.calls.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: u64) -> PushKey {
        PushKey::Counted { epoch: 7, number }
    }

    fn push(key: PushKey, seq: u64) -> OpenPush {
        OpenPush::new(key, at(seq), "m".into())
    }

    fn at(seq: u64) -> MessageId {
        MessageId::new(NodeId::from_bits(1), Seq::new(seq))
    }

    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn start() -> Instant {
        Instant::now()
    }

    #[test]
    fn a_push_is_accepted_once() {
        let (mut inbox, now) = (Inbox::default(), start());
        assert!(inbox.accept(push(key(1), 0), now));
        assert!(!inbox.accept(push(key(1), 1), now));
        inbox.finish(&key(1), at(9), now);
        assert!(inbox.is_idle());
        assert!(!inbox.accept(push(key(1), 2), now), "a push that is done is not accepted again");
        assert!(inbox.accept(push(key(2), 3), now));
    }

    #[test]
    fn a_push_that_arrives_after_a_higher_numbered_one_is_accepted() {
        let (mut inbox, now) = (Inbox::default(), start());
        assert!(inbox.accept(push(key(5), 0), now), "1 to 4 were acknowledged elsewhere");
        assert!(!inbox.has(&key(3), now));
        assert!(inbox.accept(push(key(3), 1), now), "its operation comes later");
        assert!(!inbox.accept(push(key(3), 2), now));
        assert!(inbox.accept(push(key(u64::MAX), 3), now));
        assert!(inbox.run(7).unwrap().missing.len() <= MAX_MISSING);
    }

    #[test]
    fn a_skipped_push_number_counts_as_missing_until_its_push_is_known() {
        let (mut inbox, now) = (Inbox::default(), start());
        assert!(!inbox.lacks_before(&key(1)));
        assert!(inbox.lacks_before(&key(2)));
        inbox.accept(push(key(1), 0), now);
        assert!(!inbox.lacks_before(&key(2)));
        inbox.accept(push(key(3), 1), now);
        assert!(inbox.lacks_before(&key(4)));
        assert!(!inbox.lacks_before(&key(2)));
        inbox.finish(&key(2), at(9), now);
        assert!(!inbox.lacks_before(&key(4)));
        assert!(!inbox.lacks_before(&PushKey::Named("a".into())));
    }

    #[test]
    fn a_named_push_is_remembered_for_a_while() {
        let (mut inbox, now) = (Inbox::default(), start());
        let named = |name: &str| PushKey::Named(name.into());
        assert!(inbox.accept(push(named("a"), 0), now));
        assert!(!inbox.accept(push(named("a"), 1), now));
        assert!(inbox.has(&named("a"), now + NAMED_FOR), "it is still open");
        inbox.finish(&named("a"), at(9), now);
        assert!(inbox.accept(push(named("a"), 2), now + NAMED_FOR));
        for number in 0..MAX_NAMED {
            inbox.accept(push(named(&number.to_string()), 3), now);
        }
        assert_eq!(inbox.named.iter().count(), MAX_NAMED);
    }

    fn call(run: u64, number: u64) -> PushKey {
        PushKey::question(u64::MAX - run, number)
    }

    fn inbox_with(keys: impl IntoIterator<Item = PushKey>, now: Instant) -> Inbox {
        let mut inbox = Inbox::default();
        for key in keys {
            inbox.finish(&key, at(0), now);
        }
        inbox
    }

    #[test]
    fn the_keys_of_a_busy_client_take_under_two_kib() {
        let check = |what: &str, remembered: u64, key: fn(u64) -> PushKey| {
            let now = start();
            let inbox = inbox_with((0..20_000).map(key), now);
            assert_eq!(inbox.named.iter().count(), 0);
            let bytes = size_of::<Inbox>() + inbox.calls.cost();
            println!("{what}: {bytes} bytes");
            assert!(bytes < 2_048, "{what}");
            assert!((20_000 - remembered..20_000).all(|at| inbox.has(&key(at), now)), "{what}");
        };
        check("in order", 20_000, |at| call(0, 1 + at));
        check("overtaking", 20_000, |at| call(0, 1 + (at ^ 0x155)));
        check("every second is withdrawn", 2_000, |at| call(0, 1 + 2 * at));
        check("a reload after every tenth", 640, |at| call(at / 10, 1 + at % 10));
    }

    #[test]
    fn a_call_that_thousands_have_overtaken_is_accepted_once() {
        let now = start();
        let mut inbox = inbox_with((1..5_000).map(|half| call(0, 2 * half)), now);
        assert!(inbox.accept(push(call(0, 1), 1), now));
        for run in 1..100 {
            inbox.finish(&call(run, 1), at(2), now);
        }
        assert!(!inbox.accept(push(call(0, 1), 3), now));
    }

    #[test]
    fn the_calls_among_the_names_of_an_old_store_are_remembered() {
        let now = start();
        let named = (1_977..=3_000).map(|number| call(0, number).to_name()).collect();
        let stored = InboxMemory { named, ..InboxMemory::default() };
        let mut inbox = Inbox::default();
        inbox.merge(stored, Vec::new(), |_| true, |_| true, now);
        assert!((1..=3_000).filter(|&number| inbox.has(&call(0, number), now)).eq(1_977..=3_000));
        assert_eq!(inbox.named.iter().count(), 0);
    }

    #[test]
    fn a_snapshot_says_that_names_have_expired() {
        let now = start();
        let inbox = inbox_with([PushKey::event(1, 1)], now);
        assert!(!inbox.memory(Some(now)).may_have_forgotten());
        let mut copy = Inbox::default();
        copy.merge(inbox.memory(Some(now + NAMED_FOR)), Vec::new(), |_| true, |_| true, now);
        assert!(copy.memory(Some(now)).may_have_forgotten());
    }

    #[test]
    fn a_named_push_keeps_its_age_in_a_snapshot() {
        let (mut one, mut other, now) = (Inbox::default(), Inbox::default(), start());
        let (named, later) = (PushKey::Named("a".into()), now + NAMED_FOR / 2);
        one.finish(&named, at(0), now);
        other.merge(one.memory(Some(later)), Vec::new(), |_| true, |_| true, later);
        assert_eq!([later, now + NAMED_FOR].map(|time| other.has(&named, time)), [true, false]);
    }

    #[test]
    fn merging_two_inboxes_combines_their_open_and_handled_pushes() {
        let (mut one, mut other, now) = (Inbox::default(), Inbox::default(), start());
        for number in 1..=3 {
            one.accept(push(key(number), number), now);
        }
        one.finish(&key(1), at(9), now);
        for number in 2..=5 {
            other.accept(push(key(number), number), now);
        }
        let open = other.open.iter().cloned().collect();
        // The other node knows only the operations above 3. This node knows only those up to 3.
        one.merge(other.memory(None), open, |id| id.seq.get() > 3, |id| id.seq.get() <= 3, now);
        let left: Vec<_> = one.open.iter().map(|push| push.key.clone()).collect();
        assert_eq!(left, [2, 3, 4, 5].map(key));
        assert_eq!(one.run(7), Some(&ClientRun { next: 6, missing: BTreeSet::new() }));
        // Push 2 is done once a node that knew its acceptance no longer lists it as open.
        one.merge(InboxMemory::default(), Vec::new(), |id| id.seq.get() == 2, |_| true, now);
        assert_eq!(one.open.len(), 3);
    }

    #[test]
    fn a_push_that_was_accepted_twice_is_done_once() {
        let (mut one, mut other, now) = (Inbox::default(), Inbox::default(), start());
        one.accept(push(key(1), 1), now);
        one.finish(&key(1), at(9), now);
        other.accept(push(key(1), 2), now);
        let open: Vec<_> = other.open.iter().cloned().collect();
        one.merge(other.memory(None), open, |_| true, |id| id.seq.get() == 1, now);
        assert!(one.is_idle(), "it is done here");
        other.merge(one.memory(None), Vec::new(), |id| id.seq.get() == 1, |_| true, now);
        assert!(other.is_idle(), "it is done there");
    }

    #[test]
    fn a_push_is_not_opened_if_it_was_reported_as_handled_before_it_arrived() {
        let (mut inbox, now) = (Inbox::default(), start());
        inbox.finish(&key(1), at(9), now);
        assert!(!inbox.accept(push(key(1), 0), now));
        assert!(inbox.is_idle());
    }

    #[test]
    fn the_handler_receives_pushes_in_the_order_of_their_numbers() {
        let (mut inbox, now) = (Inbox::default(), start());
        for number in [1, 4, 2, 3] {
            inbox.accept(push(key(number), number), now);
        }
        let next = || inbox.begin(Runner(at(9)), |_| true).map(|push| push.key.clone());
        let told: Vec<_> = std::iter::from_fn(next).collect();
        assert_eq!(told, [1, 2, 3, 4].map(key));
    }

    #[test]
    fn a_call_that_a_partition_has_kept_away_begins_before_later_ones() {
        let (mut inbox, now) = (Inbox::default(), start());
        for number in [3, 4, 2] {
            inbox.accept(push(call(1, number), number), now);
        }
        let open = Vec::from_iter(inbox.open().map(|push| push.key.clone()));
        assert_eq!(open, [2, 3, 4].map(|number| call(1, number)));
    }

    #[test]
    fn a_merge_adds_the_effects_of_pushes_that_are_open_on_both_sides() {
        let (mut one, mut other, now) = (Inbox::default(), Inbox::default(), start());
        one.accept(push(key(1), 0), now);
        other.accept(push(key(1), 0), now);
        let cause = Cause::new(crate::id::SessionId::from_bits(1), key(1), 0);
        let id = at(9);
        other.note(&cause, id);
        let open = other.open.iter().cloned().collect();
        one.merge(other.memory(None), open, |_| true, |_| true, now);
        assert_eq!(one.effect(&cause), Some(id));
    }

    #[test]
    fn an_effect_is_known_until_the_handler_has_returned() {
        let (mut inbox, now) = (Inbox::default(), start());
        inbox.accept(push(key(1), 0), now);
        let cause = Cause::new(crate::id::SessionId::from_bits(1), key(1), 0);
        let id = at(9);
        assert_eq!(inbox.effect(&cause), None);
        inbox.note(&cause, id);
        assert_eq!(inbox.effect(&cause), Some(id));
        inbox.finish(&key(1), at(9), now);
        assert_eq!(inbox.effect(&cause), None);
    }
}
