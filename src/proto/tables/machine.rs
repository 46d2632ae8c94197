//! [`Machine`]: the state that results from the log. It is the same on all nodes at each place of the log.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fmt,
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{
    ANSWERS, Ancestry, Effect, Group, GroupId, LoggedStart, Millis, Reading, Row, Rows, Run,
    TIMERS, Touch, VoterId, effects::Effects, events::MARK_COUNTER_BITS, time::ClusterTime,
};
use crate::proto::limits::REMEMBERED_FOR;

/// Beyond this many bytes of answers, the oldest go. Those of the last `REMEMBERED_FOR` stay, because their calls may run again.
const MAX_ANSWER_BYTES: usize = 32 << 20;

/// How many entries one command expires at most. The leader logs further commands for the rest.
const EXPIRED_AT_ONCE: usize = 1_024;

/// How often an idle leader logs the time. A longer step then means that the node was off, or that its clock has jumped.
const TICK_EVERY: Duration = Duration::from_hours(1);

/// Of how many proposers the last batch is remembered. The one that has been silent for longest goes first.
const MAX_PROPOSERS: usize = 1_024;

/// About how many bytes of entries one part of a snapshot has.
const PART_BYTES: usize = 256 << 10;

/// The tables, and all that the group has agreed on.
#[derive(Clone, Debug, Default)]
pub(crate) struct Machine {
    rows: Rows,
    facts: Facts,
    /// The effects that may not have been published yet, each list with its *mark*.
    outbox: VecDeque<(u64, Arc<[Effect]>)>,
    outbox_bytes: usize,
}

/// What a machine has besides rows and effects.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Facts {
    /// The first of the groups that have had these tables. It outlasts recoveries.
    pub(crate) origin: GroupId,
    /// How many runs have changed something.
    pub(crate) commits: u64,
    /// When a backup was last restored into these tables.
    pub(crate) restored_at: Option<Millis>,
    /// False until the nodes that were there at the founding vote.
    pub(crate) is_open: bool,
    pub(crate) starts: BTreeMap<VoterId, LoggedStart>,
    /// The groups that have lost by a verdict of this one.
    pub(crate) losers: BTreeSet<GroupId>,
    /// The mark of the latest effects.
    pub(crate) mark: u64,
    /// The mark that they had when this group took them over.
    inherited_mark: u64,
    time: ClusterTime,
    batches: u64,
    last_batches: BTreeMap<ProposerId, LastBatch>,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
struct LastBatch {
    number: u64,
    /// Its place among all batches.
    place: u64,
    outcome: BatchOutcome,
}

impl Machine {
    /// How long an answer is kept, if there is room.
    pub(crate) const ANSWERS_KEPT_FOR: Duration = Duration::from_hours(30 * 24);

    /// Makes these tables those of a new group.
    pub(crate) fn found(&mut self, group: &Group) {
        // Pages may have had later writes, which are lost. So the numbers skip those, and differ from a rival's.
        let first = group.generation << 52 | (group.id.0 & 0xfff) << MARK_COUNTER_BITS;
        self.rows.writes = self.rows.writes.max(first);
        let Facts { origin, commits, restored_at, mark, time, .. } = self.facts;
        let origin = if commits == 0 { group.id } else { origin };
        self.facts = Facts { origin, commits, restored_at, time, ..Facts::default() };
        self.facts.inherited_mark = mark;
        self.facts.mark = mark.max(first);
    }

    /// Applies an entry of the log. Adds the keys that it changes to `touches`.
    pub(crate) fn apply(&mut self, command: &Command, touches: &mut Vec<Touch>) -> BatchOutcome {
        while let Some((_, effects)) =
            self.outbox.pop_front_if(|(mark, _)| *mark <= command.relayed)
        {
            self.outbox_bytes -= effects.iter().map(Effect::bytes).sum::<usize>();
        }
        self.facts.time = self.time_after(command.reading);
        self.rows.now = self.facts.time.now();
        let mut effects = Effects::collected();
        self.expire(&mut effects);
        let mut outcome = BatchOutcome::default();
        match &command.action {
            Action::Batch(batch) => outcome = self.commit(batch, &mut effects),
            Action::Forgotten(voter) => _ = self.facts.starts.remove(voter),
            Action::Open(group) => self.facts.is_open |= !self.facts.losers.contains(group),
            Action::Started(voter, start) => _ = self.facts.starts.insert(*voter, start.clone()),
            Action::Tick => {}
            Action::Verdict { winner, loser, was_open } => {
                if *was_open == self.facts.is_open && !self.facts.losers.contains(winner) {
                    self.facts.losers.insert(*loser);
                }
            }
        }
        if !effects.finished.is_empty() {
            self.facts.mark += 1;
            self.push_effects(self.facts.mark, effects.finished.into());
        }
        touches.append(&mut effects.touches);
        outcome
    }

    /// Adds a part of a snapshot.
    pub(crate) fn load(&mut self, part: Part) {
        match part {
            Part::Effects(mark, effects) => self.push_effects(mark, effects),
            Part::Facts { facts, writes } => {
                self.rows.writes = writes;
                self.rows.now = facts.time.now();
                self.facts = *facts;
            }
            Part::Rows { table, is_followed, rows } => {
                for (key, row) in rows {
                    self.rows.insert(&table, key, row, is_followed);
                }
            }
        }
    }

    /// Returns the parts of a snapshot, each made when it is needed.
    pub(crate) fn parts(&self) -> impl Iterator<Item = Part> + Send {
        let facts = Part::Facts { facts: Box::new(self.facts.clone()), writes: self.rows.writes };
        let effects =
            self.outbox.iter().map(|(mark, effects)| Part::Effects(*mark, effects.clone()));
        let rows = self.rows.tables().flat_map(|(name, table)| {
            let mut rest = table.iter().peekable();
            std::iter::from_fn(move || {
                rest.peek()?;
                let mut rows = Vec::new();
                let mut bytes = 0;
                while let Some((key, row)) = rest.next_if(|_| bytes < PART_BYTES) {
                    bytes += Row::bytes(key, &row.value);
                    rows.push((Arc::clone(key), row.clone()));
                }
                Some(Part::Rows { table: Arc::clone(name), is_followed: table.is_followed(), rows })
            })
        });
        [facts].into_iter().chain(effects).chain(rows)
    }

    pub(crate) fn rows(&self) -> &Rows {
        &self.rows
    }

    pub(crate) fn facts(&self) -> &Facts {
        &self.facts
    }

    pub(crate) fn ancestry(&self) -> Ancestry {
        let Facts { origin, mark, inherited_mark, .. } = self.facts;
        Ancestry { origin, inherited: inherited_mark, era: mark >> MARK_COUNTER_BITS }
    }

    /// Returns the effects whose marks follow `mark`.
    pub(crate) fn effects_after(&self, mark: u64) -> impl Iterator<Item = &(u64, Arc<[Effect]>)> {
        self.outbox.range(self.outbox.partition_point(|(other, _)| *other <= mark)..)
    }

    pub(crate) fn outbox_bytes(&self) -> usize {
        self.outbox_bytes
    }

    /// Returns whether a command with this reading would expire an entry or fire a timer.
    pub(crate) fn has_due(&self, reading: Option<Reading>) -> bool {
        let time = self.time_after(reading);
        self.rows.due(time.spared_until(), time.now()).next().is_some()
    }

    /// Returns whether the log's time must be set, although nothing is due.
    pub(crate) fn is_time_stale(&self, reading: Option<Reading>) -> bool {
        let (before, after) = (self.facts.time, self.time_after(reading));
        after.now().since(before.now()) >= TICK_EVERY || after.calendar() < before.calendar()
    }

    /// Returns what the clocks show, if a command with this reading were the next.
    pub(crate) fn calendar(&self, reading: Option<Reading>) -> Millis {
        self.time_after(reading).calendar()
    }

    /// A group that is not open has only its founder's clock, which may be the wrong one.
    fn time_after(&self, reading: Option<Reading>) -> ClusterTime {
        let mut time = self.facts.time;
        if let Some(reading) = reading.filter(|_| self.facts.is_open) {
            time.handle_reading(reading);
        }
        time
    }

    /// Returns the length of a jump of the clock, if entries stay because it is in doubt.
    pub(crate) fn sparing_jump(&self) -> Option<Duration> {
        let time = &self.facts.time;
        time.doubted_jump().filter(|_| self.rows.has_entry_due(time.spared_until()))
    }

    /// Returns the age of the oldest answer, if younger ones than `ANSWERS_KEPT_FOR` must go for lack of room.
    pub(crate) fn crowded_answers(&self) -> Option<Duration> {
        let answers = self.rows.table(ANSWERS)?;
        let (expires, _) = answers.first_expiry()?;
        (answers.bytes() > MAX_ANSWER_BYTES / 10 * 9).then(|| self.age_of_answer(*expires))
    }

    /// Commits each run whose reads still hold. A batch that comes again gets its first outcome.
    fn commit(&mut self, batch: &Batch, effects: &mut Effects) -> BatchOutcome {
        match self.facts.last_batches.get(&batch.proposer) {
            Some(last) if last.number == batch.number => return last.outcome.clone(),
            Some(last) if last.number > batch.number => return BatchOutcome::default(),
            _ => {}
        }
        let mut committed = Vec::with_capacity(batch.runs.len());
        for run in &batch.runs {
            let is_committed = run.try_commit(&mut self.rows, effects);
            self.facts.commits += u64::from(is_committed && run.has_changes());
            if is_committed && run.restores_backup() {
                self.facts.restored_at = Some(self.rows.now);
            }
            committed.push(is_committed);
        }
        self.trim_answers(effects);
        let mark = self.facts.mark + u64::from(!effects.finished.is_empty());
        let outcome = BatchOutcome { committed, mark };
        self.remember(batch, outcome.clone());
        outcome
    }

    fn remember(&mut self, batch: &Batch, outcome: BatchOutcome) {
        let Facts { batches, last_batches, .. } = &mut self.facts;
        *batches += 1;
        let last = LastBatch { number: batch.number, place: *batches, outcome };
        last_batches.insert(batch.proposer, last);
        if last_batches.len() > MAX_PROPOSERS
            && let Some((&oldest, _)) = last_batches.iter().min_by_key(|(_, last)| last.place)
        {
            last_batches.remove(&oldest);
        }
    }

    fn expire(&mut self, effects: &mut Effects) {
        let before = self.rows.clone();
        let due = before.due(self.facts.time.spared_until(), before.now);
        for (table, key) in due.take(EXPIRED_AT_ONCE) {
            let rows = before.table(table).expect("the entry is there");
            self.rows.remove(table, key, rows.is_followed(), effects);
            if &**table == TIMERS
                && let Some(((topic, _), timer)) = key.split_once('\n').zip(rows.get(key))
            {
                effects.note_event(&topic.into(), &timer.value);
            }
        }
        effects.finish_transaction();
    }

    fn trim_answers(&mut self, effects: &mut Effects) {
        while let Some(answers) = self.rows.table(ANSWERS)
            && answers.bytes() > MAX_ANSWER_BYTES
            && let Some((expires, key)) = answers.first_expiry().cloned()
            && self.age_of_answer(expires) > REMEMBERED_FOR
        {
            let is_followed = false;
            self.rows.remove(&ANSWERS.into(), &key, is_followed, effects);
        }
    }

    fn age_of_answer(&self, expires: Millis) -> Duration {
        self.rows.now.after(Self::ANSWERS_KEPT_FOR).since(expires)
    }

    fn push_effects(&mut self, mark: u64, effects: Arc<[Effect]>) {
        self.outbox_bytes += effects.iter().map(Effect::bytes).sum::<usize>();
        self.outbox.push_back((mark, effects));
    }
}

/// An entry of the log.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Command {
    /// `None` if the leader knows too few clocks.
    pub(crate) reading: Option<Reading>,
    /// The effects up to this mark are published, and safe.
    pub(crate) relayed: u64,
    pub(crate) action: Action,
}

impl Command {
    /// Returns about how many bytes it takes in the log.
    pub(crate) fn bytes(&self) -> usize {
        match &self.action {
            Action::Batch(batch) => 128 + batch.runs.iter().map(Run::bytes).sum::<usize>(),
            _ => 128,
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a command of {} bytes", self.bytes())
    }
}

/// What an entry of the log does, besides setting the time.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Action {
    Batch(Batch),
    /// A member has left the group.
    Forgotten(VoterId),
    /// Opens this group, unless it has logged its own defeat.
    Open(GroupId),
    Started(VoterId, LoggedStart),
    Tick,
    /// Decides between two groups, unless an earlier verdict has, or this group has opened since its leader judged.
    Verdict {
        winner: GroupId,
        loser: GroupId,
        was_open: bool,
    },
}

/// The runs that a node proposes together. Each has seen the changes of those before it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Batch {
    pub(crate) proposer: ProposerId,
    /// Rises with each batch of the proposer, which has only one under way.
    pub(crate) number: u64,
    pub(crate) runs: Vec<Run>,
}

/// A random name of a node, for as long as it proposes to one group.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub(crate) struct ProposerId(pub(crate) u64);

/// What became of a [`Batch`].
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
pub(crate) struct BatchOutcome {
    /// For each run, whether it has committed.
    pub(crate) committed: Vec<bool>,
    /// Covers the effects of its runs.
    pub(crate) mark: u64,
}

/// A part of a snapshot.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Part {
    Effects(u64, Arc<[Effect]>),
    Facts { facts: Box<Facts>, writes: u64 },
    Rows { table: Arc<str>, is_followed: bool, rows: Vec<(Arc<str>, Row)> },
}

#[cfg(test)]
mod tests;
