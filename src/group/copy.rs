//! [`LocalCopy`]: a node's copy of the tables, and the [`StateMachine`] through which Raft changes and saves it.

use std::{
    collections::VecDeque,
    io,
    sync::{Arc, Weak},
};

use futures_util::{Stream, TryStreamExt};
use openraft::{
    EntryPayload, RaftSnapshotBuilder,
    storage::{EntryResponder, RaftStateMachine},
};
use parking_lot::Mutex;

use super::{
    Disk,
    files::{self, Enrollment},
    log::{Log, bytes_of},
    runtime::Scope,
    signal::Signal,
    wire::{Entry, LogId, Snapshot, SnapshotMeta, StoredMembership, Types},
};
use crate::proto::tables::{BatchOutcome, Machine, Millis, Rows, Touch};

/// How many changed keys are kept for readers. One that is further behind compares whole tables.
const MAX_TOUCHES: usize = 4_096;

/// A larger entry is applied on another thread, because it would delay the heartbeats of the cluster's thread.
pub(super) const INLINE_BYTES: usize = 64 << 10;

/// The tables at one entry of the log. A clone shares their rows.
#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    pub(super) meta: SnapshotMeta,
    pub(super) machine: Machine,
}

impl Image {
    pub(super) fn apply(&mut self, entry: Entry, touches: &mut Vec<Touch>) -> BatchOutcome {
        self.meta.last_log_id = Some(entry.log_id);
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(command) => return self.machine.apply(&command, touches),
            EntryPayload::Membership(members) => {
                self.meta.last_membership = StoredMembership::new(Some(entry.log_id), members);
            }
        }
        BatchOutcome::default()
    }

    fn index(&self) -> u64 {
        self.meta.last_log_id.map_or(0, |id| id.index)
    }
}

/// What a node has applied.
pub(super) struct LocalCopy {
    contents: Mutex<Contents>,
    /// The index of the last applied entry.
    applied: Signal<u64>,
}

struct Contents {
    image: Image,
    touches: VecDeque<Touch>,
    /// How many touches there have been.
    touched: u64,
}

/// How far a reader has followed the changes of a copy.
#[derive(Debug)]
pub(crate) struct Bookmark {
    copy: Weak<LocalCopy>,
    touched: u64,
}

impl Bookmark {
    pub(super) fn is_of(&self, copy: &Arc<LocalCopy>) -> bool {
        self.copy.as_ptr() == Arc::as_ptr(copy)
    }
}

impl LocalCopy {
    pub(super) fn new(image: Image) -> Arc<Self> {
        let applied = Signal::new(image.index());
        let contents = Contents { image, touches: VecDeque::new(), touched: 0 }.into();
        Arc::new(Self { contents, applied })
    }

    pub(super) fn read<T>(&self, read: impl FnOnce(&Machine) -> T) -> T {
        read(&self.contents.lock().image.machine)
    }

    pub(super) fn rows(&self) -> Rows {
        self.read(|machine| machine.rows().clone())
    }

    pub(super) fn image(&self) -> Image {
        self.contents.lock().image.clone()
    }

    pub(super) fn applied(&self) -> u64 {
        self.applied.get()
    }

    pub(super) async fn until_applied(&self, index: u64) {
        self.applied.until(|applied| (*applied >= index).then_some(())).await;
    }

    /// Does the work of [`Tables::next_change`](super::Tables::next_change) for this copy.
    pub(super) async fn next_change(
        self: &Arc<Self>,
        table: &str,
        bookmark: &mut Option<Bookmark>,
    ) -> (Rows, Option<Vec<Arc<str>>>) {
        loop {
            let applied = self.applied();
            if let Some(change) = self.take_change(table, bookmark) {
                return change;
            }
            self.until_applied(applied + 1).await;
        }
    }

    fn take_change(
        self: &Arc<Self>,
        table: &str,
        bookmark: &mut Option<Bookmark>,
    ) -> Option<(Rows, Option<Vec<Arc<str>>>)> {
        let Contents { image, touches, touched } = &*self.contents.lock();
        let before = bookmark.replace(Bookmark { copy: Arc::downgrade(self), touched: *touched });
        let missed = before.filter(|it| it.is_of(self)).map(|it| (touched - it.touched) as usize);
        let keys = missed.and_then(|missed| touches.len().checked_sub(missed)).and_then(|first| {
            let own = touches.range(first..).filter(|touch| &*touch.table == table);
            own.map(|touch| touch.key.clone()).collect::<Option<Vec<_>>>()
        });
        let is_unchanged = keys.as_ref().is_some_and(Vec::is_empty);
        (!is_unchanged).then(|| (image.machine.rows().clone(), keys))
    }

    async fn apply(&self, entry: Entry, scope: &Scope) -> BatchOutcome {
        let index = entry.log_id.index;
        let mut touches = Vec::new();
        let outcome = if bytes_of(&entry) <= INLINE_BYTES {
            let mut contents = self.contents.lock();
            let outcome = contents.image.apply(entry, &mut touches);
            contents.add(touches);
            outcome
        } else {
            let mut image = self.image();
            let applying = move || (image.apply(entry, &mut touches), image, touches);
            let (outcome, image, touches) = scope.unblock(applying).await;
            let mut contents = self.contents.lock();
            contents.image = image;
            contents.add(touches);
            outcome
        };
        self.applied.set(index);
        outcome
    }

    fn replace(&self, image: Image) {
        let index = image.index();
        let mut contents = self.contents.lock();
        *contents = Contents { image, touches: VecDeque::new(), touched: contents.touched + 1 };
        drop(contents);
        self.applied.set(index);
    }
}

impl Contents {
    fn add(&mut self, touches: Vec<Touch>) {
        self.touched += touches.len() as u64;
        let skipped = touches.len().saturating_sub(MAX_TOUCHES);
        self.touches.extend(touches.into_iter().skip(skipped));
        self.touches.drain(..self.touches.len().saturating_sub(MAX_TOUCHES));
    }
}

/// Applies Raft's entries to a copy, and keeps its snapshots. Cheap to clone.
#[derive(Clone)]
pub(super) struct StateMachine(Arc<Parts>);

struct Parts {
    copy: Arc<LocalCopy>,
    log: Log,
    disk: Option<Disk>,
    enrollment: Enrollment,
    scope: Scope,
    saved: Mutex<Image>,
    /// Locked while a snapshot is written.
    saving: tokio::sync::Mutex<()>,
}

impl StateMachine {
    /// Continues the snapshot that `copy` has.
    pub(super) fn new(
        copy: Arc<LocalCopy>,
        log: Log,
        disk: Option<Disk>,
        enrollment: Enrollment,
        scope: Scope,
    ) -> Self {
        let (saved, saving) = (copy.image().into(), Default::default());
        Self(Arc::new(Parts { copy, log, disk, enrollment, scope, saved, saving }))
    }

    /// Returns the cluster's time at the latest snapshot.
    pub(super) fn saved_at(&self) -> Millis {
        self.0.saved.lock().machine.rows().now()
    }

    pub(super) fn is_saving(&self) -> bool {
        self.0.saving.try_lock().is_err()
    }

    /// Makes this the latest snapshot, unless there is a later one.
    async fn save(&self, image: &Image) -> io::Result<()> {
        let Parts { log, disk, enrollment, scope, saved, saving, .. } = &*self.0;
        let _saving = saving.lock().await;
        if saved.lock().meta.last_log_id > image.meta.last_log_id {
            return Ok(());
        }
        if let Some(disk) = disk {
            let (enrollment, image, random) = (enrollment.clone(), image.clone(), scope.roll());
            let writing =
                move |disk: &Disk| files::write_snapshot(disk, &enrollment, &image, random);
            disk.run(scope, writing).await.map_err(|error| log.fail(error))?;
        }
        let replaced = std::mem::replace(&mut *saved.lock(), image.clone());
        scope.unblock(move || drop(replaced)).await;
        log.restart_after(image.meta.last_log_id).await
    }
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = Machine;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let meta = self.0.copy.contents.lock().image.meta.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let mut bytes = 0;
        while let Some((entry, responder)) = entries.try_next().await? {
            bytes += bytes_of(&entry);
            let outcome = self.0.copy.apply(entry, &self.0.scope).await;
            if let Some(responder) = responder {
                responder.send(outcome);
            }
            if bytes >= INLINE_BYTES {
                bytes = 0;
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, machine: Machine) -> io::Result<()> {
        let image = Image { meta: meta.clone(), machine };
        self.save(&image).await?;
        self.0.copy.replace(image);
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let Image { meta, machine } = self.0.saved.lock().clone();
        Ok(meta.last_log_id.map(|_| Snapshot { meta, snapshot: machine }))
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = Machine;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let image = self.0.copy.image();
        self.save(&image).await?;
        Ok(Snapshot { meta: image.meta, snapshot: image.machine })
    }
}
