//! [`Log`]: Raft's entries and vote. They are in memory, and one task writes all that waits with one sync.
//!
//! After an error of the disk, nothing more is reported as stored. Raft then stops, and the steward opens the directory again.

use std::{
    collections::{BTreeSet, VecDeque},
    fmt::Debug,
    io,
    mem::take,
    ops::RangeBounds,
    sync::Arc,
    time::Duration,
};

use openraft::{
    EntryPayload, LogState, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, oneshot},
    time::timeout,
};

use super::{
    AnyFile, Disk,
    files::{self, Identity, Record},
    runtime::Scope,
    wire::{Entry, LogId, Types, Vote, log_id_of, place_of},
};
use crate::{proto::tables::GroupId, store::table_file::TableFile};

/// How often the index of the last commit is written, if no entry takes it along. It only shortens a restart.
const COMMITTED_EVERY: Duration = Duration::from_millis(250);

/// A disk that takes longer for one write has failed. Otherwise its leader would keep all others waiting.
const HANGS_AFTER: Duration = Duration::from_secs(10);

/// After how many bytes of entries a message to a follower ends.
const MESSAGE_BYTES: usize = 1 << 20;

/// The log of one member. Cheap to clone.
#[derive(Clone)]
pub(super) struct Log(Arc<Inner>);

struct Inner {
    state: Mutex<State>,
    has_work: Notify,
    has_disk: bool,
}

struct State {
    identity: Identity,
    entries: Entries,
    /// The bytes of the entries that no snapshot has.
    unsaved_bytes: usize,
    work: Work,
    failure: Option<String>,
}

/// What the writer must do next.
#[derive(Default)]
struct Work {
    /// True if the records are a new file.
    replaces_file: bool,
    records: Vec<Record>,
    has_commit: bool,
    /// Who waits for a sync.
    waiters: Vec<Waiter>,
}

type Waiter = Box<dyn FnOnce(io::Result<()>) + Send>;

impl Log {
    /// Writes a new file with these contents, and starts the task that continues it.
    pub(super) async fn start(
        identity: Identity,
        entries: Entries,
        disk: Option<&Disk>,
        scope: &Scope,
    ) -> io::Result<Self> {
        let (base, work, failure) = (entries.purged, Work::default(), None);
        let state = State { identity, entries, unsaved_bytes: 0, work, failure }.into();
        let log =
            Self(Arc::new(Inner { state, has_work: Notify::new(), has_disk: disk.is_some() }));
        if let Some(disk) = disk {
            scope.spawn(log.clone().write(disk.clone(), scope.clone()));
        }
        log.restart_after(base).await?;
        Ok(log)
    }

    /// Replaces the file by one without the entries up to `base`, which a snapshot on the disk has.
    pub(super) async fn restart_after(&self, base: Option<LogId>) -> io::Result<()> {
        self.store_and_wait(|state| {
            let Entries { vote, committed, list, .. } = &state.entries;
            let later = list.iter().filter(|entry| index_of(Some(entry.log_id)) > index_of(base));
            let mut records =
                vec![Record::Identity(state.identity.clone()), Record::Base(base.map(place_of))];
            records.extend(vote.map(|vote| Record::Vote(vote.into())));
            records.extend(later.clone().map(|entry| Record::Entry(entry.into())));
            records.push(Record::Committed(committed.map(place_of)));
            state.unsaved_bytes = later.map(bytes_of).sum();
            state.work.replaces_file = true;
            state.work.records = records;
        })
        .await
    }

    /// Stores which groups have ended, without waiting.
    pub(super) fn set_ended(&self, ended: BTreeSet<GroupId>) {
        let change = |state: &mut State| {
            state.identity.ended = ended;
            state.work.records.push(Record::Identity(state.identity.clone()));
        };
        self.store(change, Box::new(drop));
    }

    /// Returns the entries after an index, committed or not.
    pub(super) fn after(&self, index: Option<u64>) -> Vec<Entry> {
        self.0.state.lock().entries.range(index.map_or(0, |index| index + 1)..).cloned().collect()
    }

    pub(super) fn last(&self) -> Option<LogId> {
        self.0.state.lock().entries.last()
    }

    pub(super) fn unsaved_bytes(&self) -> usize {
        self.0.state.lock().unsaved_bytes
    }

    /// Returns the error of the disk, if there was one.
    pub(super) fn failure(&self) -> Option<String> {
        self.0.state.lock().failure.clone()
    }

    /// Notes an error of the disk, and returns it.
    pub(super) fn fail(&self, error: io::Error) -> io::Error {
        self.0.state.lock().failure.get_or_insert_with(|| error.to_string());
        error
    }

    /// Makes a change, and tells `waiter` once its records are on the disk.
    fn store(&self, change: impl FnOnce(&mut State), waiter: Waiter) {
        let mut state = self.0.state.lock();
        change(&mut state);
        if self.0.has_disk {
            state.work.waiters.push(waiter);
            self.0.has_work.notify_one();
        } else {
            state.work = Work::default();
            drop(state);
            waiter(Ok(()));
        }
    }

    async fn store_and_wait(&self, change: impl FnOnce(&mut State)) -> io::Result<()> {
        let (sender, stored) = oneshot::channel();
        self.store(change, Box::new(move |result| _ = sender.send(result)));
        stored.await.map_err(io::Error::other)?
    }

    async fn write(self, disk: Disk, scope: Scope) {
        let mut file = None;
        loop {
            let _ = timeout(COMMITTED_EVERY, self.0.has_work.notified()).await;
            let mut work = self.take_work();
            if work.records.is_empty() {
                continue;
            }
            let waiters = take(&mut work.waiters);
            if self.failure().is_none() {
                let (open, random, must_sync) = (file.take(), scope.roll(), !waiters.is_empty());
                // A new file may take as long as its size needs.
                let patience = if work.replaces_file { Duration::MAX } else { HANGS_AFTER };
                let writing = move |disk: &Disk| write(disk, open, work, must_sync, random);
                let written = timeout(patience, disk.run(&scope, writing)).await;
                let written = written.unwrap_or_else(|_| Err(io::Error::other("the disk hangs")));
                file = written.map_err(|error| self.fail(error)).ok();
            }
            let failure = self.failure();
            for waiter in waiters {
                waiter(failure.as_deref().map_or(Ok(()), |why| Err(io::Error::other(why))));
            }
        }
    }

    fn take_work(&self) -> Work {
        let mut state = self.0.state.lock();
        let mut work = take(&mut state.work);
        if work.has_commit {
            work.records.push(Record::Committed(state.entries.committed.map(place_of)));
        }
        work
    }
}

fn write(
    disk: &Disk,
    file: Option<TableFile<AnyFile>>,
    work: Work,
    must_sync: bool,
    random: u64,
) -> io::Result<TableFile<AnyFile>> {
    if work.replaces_file {
        drop(file); // Windows replaces no open file.
        return files::write_log(disk, &work.records, random);
    }
    let mut file = file.expect("the first work makes the file");
    for record in &work.records {
        file.add(record)?;
    }
    if must_sync { file.sync() } else { file.flush() }?;
    Ok(file)
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<Entry>> {
        Ok(self.0.state.lock().entries.range(range).cloned().collect())
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            let has_room = bytes < MESSAGE_BYTES;
            bytes += bytes_of(entry);
            has_room
        };
        Ok(self.0.state.lock().entries.range(start..end).take_while(fits).cloned().collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.0.state.lock().entries.vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let entries = &self.0.state.lock().entries;
        Ok(LogState { last_purged_log_id: entries.purged, last_log_id: entries.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, &vote: &Vote) -> io::Result<()> {
        self.store_and_wait(|state| {
            state.entries.vote = Some(vote);
            state.work.records.push(Record::Vote(vote.into()));
        })
        .await
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        let mut state = self.0.state.lock();
        state.entries.committed = committed;
        state.work.has_commit = true;
        Ok(())
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.0.state.lock().entries.committed)
    }

    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry, IntoIter: Send> + Send,
    {
        let change = |state: &mut State| {
            for entry in entries {
                state.unsaved_bytes += bytes_of(&entry);
                state.work.records.push(Record::Entry((&entry).into()));
                state.entries.push(entry);
            }
        };
        self.store(change, Box::new(move |result| flushed.io_completed(result)));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.store_and_wait(|state| {
            state.entries.truncate_after(index_of(last));
            state.work.records.push(Record::Truncated(last.map(place_of)));
        })
        .await
    }

    /// Only frees memory. The file has dropped these entries with their snapshot.
    async fn purge(&mut self, last: LogId) -> io::Result<()> {
        self.0.state.lock().entries.purge(last);
        Ok(())
    }
}

/// A vote, and entries without a hole.
#[derive(Default)]
pub(super) struct Entries {
    vote: Option<Vote>,
    committed: Option<LogId>,
    /// The entry before the first of `list`.
    purged: Option<LogId>,
    list: VecDeque<Entry>,
}

impl Entries {
    /// Returns the log of a founder, which has only a snapshot up to `base`.
    pub(super) fn of_founder(base: LogId) -> Self {
        let vote = Some(Vote { leader_id: base.leader_id, committed: false });
        Self { vote, committed: Some(base), purged: Some(base), list: VecDeque::new() }
    }

    pub(super) fn replay(&mut self, record: Record) {
        match record {
            Record::Base(base) => self.purged = base.map(log_id_of),
            Record::Committed(committed) => self.committed = committed.map(log_id_of),
            Record::Entry(entry) => self.push(entry.into()),
            Record::Identity(_) => {}
            Record::Truncated(last) => self.truncate_after(last.map(|last| last.index)),
            Record::Vote(vote) => self.vote = Some(vote.into()),
        }
    }

    /// Makes the replayed entries continue a snapshot up to `base`. Returns false if entries between the two are lost.
    pub(super) fn try_continue(&mut self, base: Option<LogId>) -> bool {
        let is_whole = index_of(self.purged) <= index_of(base);
        let at_base =
            base.and_then(|base| self.range(base.index..).next()).map(|entry| entry.log_id);
        if !is_whole || index_of(self.purged) < index_of(base) && at_base != base {
            self.list.clear();
        }
        self.purged = None;
        if let Some(base) = base {
            self.purge(base);
        }
        self.committed = self.committed.min(self.last()).max(base);
        // After damage, the vote may be older than the snapshot.
        let last_leader =
            self.last().map(|last| Vote { leader_id: last.leader_id, committed: false });
        if self.vote.map(|vote| vote.leader_id) < last_leader.map(|vote| vote.leader_id) {
            self.vote = last_leader;
        }
        is_whole
    }

    /// Adds an entry. If it follows a snapshot of the leader, the entries that the snapshot has replaced go.
    fn push(&mut self, entry: Entry) {
        if self.list.back().is_some_and(|last| last.log_id.index + 1 != entry.log_id.index) {
            self.list.clear();
        }
        self.list.push_back(entry);
    }

    fn truncate_after(&mut self, index: Option<u64>) {
        while self.list.pop_back_if(|entry| Some(entry.log_id.index) > index).is_some() {}
    }

    fn purge(&mut self, last: LogId) {
        while self.list.pop_front_if(|entry| entry.log_id.index <= last.index).is_some() {}
        self.purged = self.purged.max(Some(last));
    }

    fn last(&self) -> Option<LogId> {
        self.list.back().map(|entry| entry.log_id).or(self.purged)
    }

    fn range(&self, range: impl RangeBounds<u64>) -> impl Iterator<Item = &Entry> {
        let is_early = |entry: &Entry| {
            !(range.start_bound(), std::ops::Bound::Unbounded).contains(&entry.log_id.index)
        };
        let later = self.list.range(self.list.partition_point(is_early)..);
        later.take_while(move |entry| range.contains(&entry.log_id.index))
    }
}

fn index_of(id: Option<LogId>) -> Option<u64> {
    id.map(|id| id.index)
}

/// Returns about how many bytes an entry takes in the log.
pub(super) fn bytes_of(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(command) => command.bytes(),
        _ => 128,
    }
}

#[cfg(all(test, feature = "sim"))]
mod tests;
