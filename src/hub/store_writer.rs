//! The thread that writes to the store what happens on a node.
//!
//! Group commit: the thread takes all queued records, stores them with one sync, reports them as stored, and
//! repeats. The more callers wait, the more share a sync. No other thread ever blocks on the disk.
//!
//! If the disk fails, the node accepts no work. After a pause the thread begins new files with
//! a checkpoint. Once that is stored, the store works again. A disk that hangs counts as failed
//! until its write returns.
//!
//! Records here are those of the journal on disk.

use std::{
    fmt, io,
    panic::{self, AssertUnwindSafe},
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, Thread},
    time::Duration,
};

use tokio::sync::{Notify, watch};
use tracing::{Span, debug, info, warn};

use super::Hub;
use crate::{
    base::{clock, logging, message_of},
    proto::{Backoff, Work},
    store::{DiskStore, Files, Recovered, StoreState},
};

/// The name of the thread among the essential tasks.
const TASK: &str = "store";

/// The pauses before the disk is tried again after a failure.
const BACKOFF: Backoff = Backoff::from_millis(1_000, 30_000);

/// How often the node checks whether a write has returned, and after how many checks the disk counts as stalled.
/// Counting checks, and not time, keeps a pause of the whole process from counting.
const CHECK_EVERY: Duration = Duration::from_millis(500);
const STALLED_FROM_CHECKS: u32 = 10;

const STALLED: &str = "a write has not returned for 5 s";

const MEANWHILE: &str = "can store nothing safely until it works again";

const ADVICE: &str = "Check the disk, and the limit of open files (ulimit -n, LimitNOFILE=)";

const ADVICE_IF_FULL: &str = "Its volume is full: free some room there, or enlarge it, and the node uses it again \
    within 30 s. If you cannot, and other nodes are running, drain this node, empty the store's directory, and start \
    it again";

/// A node's handle to the thread that writes its store.
#[derive(Debug)]
pub(crate) struct StoreWriter {
    thread: Thread,
    status: Arc<StoreStatus>,
    recovered: Recovered,
}

/// The status of the store, shared by the node and the thread.
#[derive(Debug)]
struct StoreStatus {
    state: watch::Sender<StoreState>,
    /// Rises before and after each batch, so it is odd while the thread writes.
    write_steps: AtomicU64,
    /// Wakes the task that watches for stalls.
    write_began: Notify,
    is_stalled: AtomicBool,
    /// True if the last failure was that of a full disk.
    is_full: AtomicBool,
    other_files: OnceLock<OtherFiles>,
    is_closing: AtomicBool,
    /// True once the thread has released the directory.
    has_ended: watch::Sender<bool>,
}

/// Saves what the store has apart from its checkpoints and journals.
struct OtherFiles(Box<dyn Fn() -> io::Result<()> + Send + Sync>);

impl fmt::Debug for OtherFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

impl StoreWriter {
    /// Starts the thread, which stores all that happens from now on. `recovered` is what was there before.
    ///
    /// The thread ends when the hub does, or when the store is closed. If the disk fails, it tries again.
    ///
    /// # Errors
    ///
    /// Returns an error if the system cannot start another thread.
    pub(crate) fn start(
        hub: &Arc<Hub>,
        store: DiskStore<impl Files + 'static>,
        recovered: Recovered,
        span: Span,
    ) -> io::Result<Self> {
        let status = Arc::new(StoreStatus {
            state: watch::Sender::new(StoreState::Working),
            write_steps: AtomicU64::new(0),
            write_began: Notify::new(),
            is_stalled: AtomicBool::new(false),
            is_full: AtomicBool::new(false),
            other_files: OnceLock::new(),
            is_closing: AtomicBool::new(false),
            has_ended: watch::Sender::new(false),
        });
        // A paused clock runs ahead of any disk.
        if !clock::is_paused() {
            let watching = watch_for_stalls(Arc::downgrade(hub), Arc::clone(&status));
            let tasks = hub.tasks().clone();
            hub.tasks().spawn(span.clone(), async move {
                tasks.until_cancelled(watching).await;
            });
        }
        let weak = Arc::downgrade(hub);
        let own_status = Arc::clone(&status);
        #[cfg(feature = "sim")]
        hub.tasks().expose_thread(TASK);
        let run = move || span.in_scope(|| write(&weak, &own_status, store));
        let thread = thread::Builder::new()
            .name("exosphere-store".into())
            .spawn(logging::guard_thread(run))?;
        Ok(Self { thread: thread.thread().clone(), status, recovered })
    }

    /// Wakes the thread, because there may be something to store.
    pub(super) fn wake(&self) {
        self.thread.unpark();
    }

    /// Sets what must be saved too, before a store that has failed counts as working again.
    pub(crate) fn also_save(&self, save: impl Fn() -> io::Result<()> + Send + Sync + 'static) {
        self.status.other_files.get_or_init(|| OtherFiles(Box::new(save)));
    }

    /// Returns what an operator should do about the store's failure.
    pub(crate) fn advice(&self) -> &'static str {
        self.status.advice()
    }

    /// Returns what the store held when the node started.
    pub(crate) fn recovered(&self) -> &Recovered {
        &self.recovered
    }

    /// Returns the state of the store.
    pub(crate) fn state(&self) -> StoreState {
        match self.status.state() {
            StoreState::Working if self.status.is_stalled.load(Ordering::Acquire) => {
                StoreState::Failed { reason: STALLED.to_owned() }
            }
            state => state,
        }
    }

    /// Flushes queued records, and releases the directory. Waits for `timeout` at most.
    pub(super) async fn close(&self, timeout: Duration) {
        self.status.is_closing.store(true, Ordering::Release);
        self.wake();
        let mut has_ended = self.status.has_ended.subscribe();
        let closed = has_ended.wait_for(|has_ended| *has_ended);
        if tokio::time::timeout(timeout, closed).await.is_err() {
            warn!("shutdown: the store did not finish writing within {timeout:?}");
        }
    }
}

/// Reports a write that does not return, so that the node stops and operators see it.
///
/// `write_steps` rises before and after each write, so it is odd during one. The disk counts as stalled once
/// `STALLED_FROM_CHECKS` checks in a row find the same odd value.
async fn watch_for_stalls(hub: Weak<Hub>, status: Arc<StoreStatus>) {
    let mut last_step: u64 = 0;
    let mut stalled_checks: u32 = 0;
    loop {
        if last_step.is_multiple_of(2) {
            status.write_began.notified().await;
        }
        tokio::time::sleep(CHECK_EVERY).await;
        let Some(hub) = hub.upgrade() else { return };
        let step = status.write_steps.load(Ordering::Acquire);
        let is_same_write = step % 2 == 1 && step == last_step;
        last_step = step;
        stalled_checks = if is_same_write { stalled_checks.saturating_add(1) } else { 0 };
        let is_stalled = stalled_checks >= STALLED_FROM_CHECKS;
        if status.is_stalled.swap(is_stalled, Ordering::AcqRel) == is_stalled {
            continue;
        }
        hub.with(|core, now| core.set_disk_stalled(is_stalled, now));
        if is_stalled {
            warn!("the store has failed: {STALLED}; check the disk. This node {MEANWHILE}");
        } else {
            info!("the store's write has returned");
        }
    }
}

/// Writes until the node has ended or the store is closed.
///
/// After a disk error, tries again with growing pauses. A panic fails the node. At the end, releases the store's
/// directory, and reports that the thread has ended.
fn write(hub: &Weak<Hub>, status: &StoreStatus, mut store: DiskStore<impl Files>) {
    let written = AssertUnwindSafe(|| {
        let mut failures: u32 = 0;
        loop {
            // The disk gets a last try when the store is closed: the operator may just have mended it.
            let is_last_try = status.is_closing.load(Ordering::Acquire);
            let Err(error) = write_all(hub, status, &mut store) else { return };
            if status.state() == StoreState::Working {
                failures = 0;
            }
            let pause = BACKOFF.pause(failures);
            fail(hub, status, &error, pause);
            if is_last_try || !try_back_off(hub, status, pause) {
                return;
            }
            failures = failures.saturating_add(1);
        }
    });
    let ended = panic::catch_unwind(written);
    drop(store); // The directory is free before the end is reported.
    if let Err(panic) = ended {
        let reason = message_of(&*panic);
        if let Some(hub) = hub.upgrade() {
            hub.tasks().fail(TASK, reason.clone());
        }
        status.fail(hub, reason);
    } else if status.state() == StoreState::Working {
        status.state.send_replace(StoreState::Closed);
    }
    status.has_ended.send_replace(true);
}

/// Reports that the disk has failed. Warns only if the reason is not that of the last failure.
fn fail(hub: &Weak<Hub>, status: &StoreStatus, error: &io::Error, pause: Duration) {
    let reason = error.to_string();
    let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    status.is_full.store(is_full, Ordering::Release);
    let before = status.state();
    match before {
        StoreState::Failed { reason: before } if before == reason => {
            debug!(%error, ?pause, "store retry failed with the same error");
        }
        _ => warn!(
            %error,
            "the store has failed, and this node {MEANWHILE}. {}",
            status.advice()
        ),
    }
    status.fail(hub, reason);
}

/// Waits until the disk is to be tried again, or the store is closed. Returns false if the node ends before that.
fn try_back_off(hub: &Weak<Hub>, status: &StoreStatus, pause: Duration) -> bool {
    let until = clock::now() + pause;
    loop {
        if hub.strong_count() == 0 {
            return false;
        }
        let left = until.saturating_duration_since(clock::now());
        if left.is_zero() || status.is_closing.load(Ordering::Acquire) {
            return true;
        }
        thread::park_timeout(left);
    }
}

/// Writes until the node ends or the store is closed. Returns an error if the disk fails.
///
/// First restarts a store that has failed. Sleeps while there is nothing to write. `write_steps` rises before and after
/// each batch, so that `watch_for_stalls` can detect a write that hangs.
fn write_all(
    hub: &Weak<Hub>,
    status: &StoreStatus,
    store: &mut DiskStore<impl Files>,
) -> io::Result<()> {
    if status.state() != StoreState::Working {
        store.restart()?;
        if status.is_full.load(Ordering::Acquire) {
            store.remove_spare_files()?;
        }
        if let Some(hub) = hub.upgrade() {
            hub.with(|core, _| core.retry_disk());
        }
    }
    let mut is_checkpointing = false;
    loop {
        let Some(hub) = hub.upgrade() else { return Ok(()) };
        #[cfg(feature = "sim")]
        hub.tasks().expose_thread(TASK);
        let is_closing = status.is_closing.load(Ordering::Acquire);
        status.write_steps.fetch_add(1, Ordering::AcqRel);
        status.write_began.notify_one();
        let written = write_batch(&hub, status, store, &mut is_checkpointing);
        status.write_steps.fetch_add(1, Ordering::AcqRel);
        let is_busy = written? == BatchOutcome::Wrote;
        if !is_busy && is_closing {
            return store.finish();
        }
        drop(hub); // A sleeping thread must not keep the hub alive.
        if !is_busy {
            thread::park();
        }
    }
}

/// Whether [`write_batch`] had anything to write.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum BatchOutcome {
    Wrote,
    Idle,
}

/// Stores all queued records, and a part of a checkpoint.
///
/// `is_checkpointing` stays true between calls until the checkpoint is complete. A store that has failed counts as
/// working again only then. Returns whether there was anything to write.
fn write_batch(
    hub: &Hub,
    status: &StoreStatus,
    store: &mut DiskStore<impl Files>,
    is_checkpointing: &mut bool,
) -> io::Result<BatchOutcome> {
    let work = hub.with(|core, _| core.poll_work());
    let is_busy = work.is_some() || *is_checkpointing;
    if let Some(Work { records, checkpoint, has_gap, up_to }) = work {
        store.append(records)?;
        hub.with(|core, now| core.handle_stored(up_to, now));
        if let Some(parts) = checkpoint {
            store.begin_checkpoint(parts, has_gap)?;
            *is_checkpointing = true;
        }
    }
    if *is_checkpointing && let Some(bytes) = store.continue_checkpoint()? {
        *is_checkpointing = false;
        if status.state() != StoreState::Working
            && let Some(OtherFiles(save)) = status.other_files.get()
        {
            save()?;
        }
        // The core is updated first, because callers may rely on a working store as soon as it is reported.
        hub.with(|core, now| core.handle_checkpointed(bytes, now));
        if status.state() != StoreState::Working {
            status.state.send_replace(StoreState::Working);
            info!(bytes, "the store works again: everything that this node knows is on the disk");
        }
    }
    Ok(if is_busy { BatchOutcome::Wrote } else { BatchOutcome::Idle })
}

impl StoreStatus {
    fn state(&self) -> StoreState {
        self.state.borrow().clone()
    }

    fn advice(&self) -> &'static str {
        if self.is_full.load(Ordering::Acquire) { ADVICE_IF_FULL } else { ADVICE }
    }

    /// Marks the store as failed. From then on nothing is reported as being on the disk.
    fn fail(&self, hub: &Weak<Hub>, reason: String) {
        if let Some(hub) = hub.upgrade() {
            hub.with(|core, now| core.handle_disk_failed(now));
        }
        self.state.send_replace(StoreState::Failed { reason });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::Tasks,
        id::{MessageId, NodeId, TopicName},
        proto::{
            CoreLimits, Durability, Recipients, Verdict,
            wire::{Frame, SnapshotPart},
        },
        store::{
            DiskStore, Loaded,
            faulty::{DiskFault, FaultyFiles},
            recover,
        },
    };

    fn hub(files: &FaultyFiles) -> Arc<Hub> {
        // With this durability, the node writes on while its disk has failed.
        let limits = CoreLimits { durability: Durability::Local, ..CoreLimits::default() };
        let hub = Hub::new(NodeId::from_bits(1), limits, Tasks::default());
        let hub = Arc::new(hub);
        let store = DiskStore::new(files.clone(), hub.id(), Vec::new()).unwrap();
        hub.with(|core, _| core.handle_disk());
        let store_writer = StoreWriter::start(&hub, store, Recovered::default(), Span::none());
        hub.set_store_writer(store_writer.unwrap());
        hub
    }

    fn publish(hub: &Hub) -> MessageId {
        let topic = TopicName::parse("/a").unwrap();
        hub.with(|core, now| core.publish(&topic, Recipients::Everyone, "m".into(), now)).unwrap()
    }

    async fn is_durable(hub: &Hub, id: MessageId) -> bool {
        matches!(hub.watch(|core| core.watch_durable(id)).await, Some(Verdict::OnDisk))
    }

    async fn wait_until(hub: &Hub, is_so: impl FnMut(&StoreState) -> bool) {
        let mut state = hub.store_writer().unwrap().status.state.subscribe();
        state.wait_for(is_so).await.unwrap();
    }

    /// Goal: the store works again once the disk does, and holds all that happened meanwhile.
    /// Nothing is reported as stored that is not.
    #[tokio::test]
    async fn a_store_recovers_from_a_full_disk_and_from_too_many_open_files() {
        for fault in [DiskFault::NoDescriptors, DiskFault::Full, DiskFault::SyncFails] {
            let files = FaultyFiles::default();
            let is_first = fault == DiskFault::NoDescriptors; // Open files can still be written.
            if is_first {
                files.fail_after(0, fault);
            }
            let hub = hub(&files);
            let first = publish(&hub);
            assert_eq!(is_durable(&hub, first).await, !is_first, "{fault:?}");
            files.fail_after(0, fault);
            let meanwhile = publish(&hub);
            assert!(!is_durable(&hub, meanwhile).await, "{fault:?}");
            wait_until(&hub, |state| matches!(state, StoreState::Failed { .. })).await;
            files.mend();
            wait_until(&hub, |state| *state == StoreState::Working).await;
            let last = publish(&hub);
            assert!(is_durable(&hub, last).await && is_durable(&hub, meanwhile).await, "{fault:?}");
            let mut stored = 0;
            let load = |loaded| {
                stored += match loaded {
                    Loaded::Checkpoint(parts) => {
                        parts.iter().filter(|part| is_message(part)).count()
                    }
                    Loaded::Record(frame) => usize::from(!matches!(frame, Frame::Tick(_))),
                };
                true
            };
            let recovered = recover(&files, load).unwrap();
            assert_eq!((stored, recovered.cuts), (3, vec![]), "{fault:?}");
        }
    }

    #[tokio::test]
    async fn nothing_waits_for_a_disk_that_hangs_and_it_loses_nothing() {
        let files = FaultyFiles::default();
        let hub = hub(&files);
        assert!(is_durable(&hub, publish(&hub)).await);
        let hang = files.hang();
        let meanwhile = publish(&hub);
        assert!(!is_durable(&hub, meanwhile).await);
        assert!(matches!(hub.store_writer().unwrap().state(), StoreState::Failed { .. }));
        drop(hang);
        hub.until_reported(|core| core.durable().is_some()).await;
        assert!(is_durable(&hub, meanwhile).await);
        assert_eq!(hub.store_writer().unwrap().state(), StoreState::Working);
    }

    #[tokio::test]
    async fn a_store_that_is_closed_tries_its_failed_disk_again() {
        let files = FaultyFiles::default();
        let hub = hub(&files);
        files.fail_after(0, DiskFault::Full);
        assert!(!is_durable(&hub, publish(&hub)).await);
        files.mend();
        hub.close_store(BACKOFF.longest).await;
        assert_eq!(hub.store_writer().unwrap().state(), StoreState::Closed);
    }

    fn is_message(part: &SnapshotPart) -> bool {
        matches!(part, SnapshotPart::Message { .. })
    }

    #[tokio::test]
    async fn a_failed_disk_stops_the_store_and_not_the_node() {
        for fault in [DiskFault::Broken, DiskFault::Full, DiskFault::SyncFails] {
            let files = FaultyFiles::default();
            let hub = hub(&files);
            let first = publish(&hub);
            assert!(is_durable(&hub, first).await);
            files.fail_after(0, fault);
            let second = publish(&hub);
            assert!(!is_durable(&hub, second).await, "{fault:?}");
            assert!(!is_durable(&hub, first).await, "no longer reported as stored after {fault:?}");
            let mut state = hub.store_writer().unwrap().status.state.subscribe();
            let failed = state.wait_for(|state| *state != StoreState::Working).await.unwrap();
            assert!(matches!(*failed, StoreState::Failed { .. }), "{failed:?}");
        }
    }

    #[tokio::test]
    async fn the_store_thread_ends_with_the_node() {
        let hub = hub(&FaultyFiles::default());
        let id = publish(&hub);
        assert!(is_durable(&hub, id).await);
        let mut state = hub.store_writer().unwrap().status.state.subscribe();
        drop(hub);
        state.wait_for(|state| *state == StoreState::Closed).await.unwrap();
    }

    #[tokio::test]
    async fn the_store_survives_a_log_subscriber_that_panics() {
        let log = logging::PanickingLog::default();
        let _log = log.install();
        let files = FaultyFiles::default();
        let hub = hub(&files);
        assert!(is_durable(&hub, publish(&hub)).await);
        files.fail_after(0, DiskFault::Full);
        assert!(!is_durable(&hub, publish(&hub)).await);
        log.line_with("the store has failed").await;
        files.mend();
        log.line_with("the store works again").await;
        assert!(is_durable(&hub, publish(&hub)).await);
        assert_eq!(hub.tasks().failure(), None);
    }
}
