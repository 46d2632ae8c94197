//! The state that the application's handles and the client's task share: the machine, and the
//! callers that wait.
//!
//! Pushes and questions together are *writes*.

use std::{
    collections::BTreeMap,
    future::Future,
    pin::pin,
    sync::Arc,
    task::{Context, Poll},
    time::{Duration, Instant},
};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use scopeguard::ScopeGuard;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore, oneshot},
    time::sleep,
};

use super::{
    answering::Answering,
    channels::{Hold, Holder},
    deadlines::is_expiry,
    errors::{CallError, PushError, SubscribeError},
    machine::ClientMachine,
    outbox::{Acknowledgement, PushSerial},
    permits::{QueueLocks, QueuePermit},
    questions::{Answer, ClientQuestions, Unanswered},
    requests::Endpoint,
};
use crate::{
    base::clock,
    id::PushKey,
    message::{AnswerError, Message},
    proto::wire::{MAX_MESSAGE_BYTES, postman::FromClient},
};

/// The state that the application's handles and the client's task share.
#[derive(Debug)]
pub(super) struct Shared {
    state: Mutex<LockedState>,
    pub(super) queue_locks: QueueLocks,
    pub(super) answering: Answering,
    /// The free capacity of the push queue, in bytes.
    push_capacity: Arc<Semaphore>,
    /// Notified when there is something to send, or when there will be no more.
    pub(super) transmit: Notify,
    /// Notified when the next timeout has changed.
    pub(super) timer: Notify,
    /// Notified when an attempt has begun or ended, so that probes may be due.
    pub(super) probes_changed: Notify,
    /// Notified when a renewal waits for a new credential.
    pub(super) fetch_due: Notify,
    /// Notified when the application has made room in the inbox.
    pub(super) inbox_has_room: Notify,
    /// Notified when the application on the node has asked something.
    question_arrived: Notify,
    /// Notified when the machine may have changed: see [`until`](Self::until).
    changed: Notify,
    /// The node of the last connection. Reads of pages and states go there.
    pub(super) endpoint: Mutex<Option<Arc<Endpoint>>>,
    /// Wakes the application, which waits in one place only: see [`poll_news`](Self::poll_news).
    pub(super) application_waker: AtomicWaker,
}

#[derive(Debug)]
struct LockedState {
    machine: ClientMachine,
    pending_pushes: BTreeMap<PushSerial, PendingPush>,
    /// The callers that wait for answers.
    answer_waiters: BTreeMap<PushKey, oneshot::Sender<Answer>>,
    /// The callers that wait for channels, by name.
    subscribe_waiters: BTreeMap<String, Vec<oneshot::Sender<Result<(), SubscribeError>>>>,
}

/// A push that has no result yet.
#[derive(Debug)]
struct PendingPush {
    result: oneshot::Sender<Result<Acknowledgement, PushError>>,
    /// The push's share of the queue's capacity, released on drop.
    _room: OwnedSemaphorePermit,
}

/// What a new session does with a question that an earlier session has already accepted.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum InNewSession {
    /// The handler runs again, because the caller needs an answer.
    MayRunAgain,
    /// The handler does not run again. This is for calls, and for changes of shared states.
    NeverRunsAgain,
}

impl Shared {
    /// How many pushes are kept until they are acknowledged. At the limit, pushing waits.
    const MAX_PUSHES: usize = 1024;

    /// How many bytes of pushes are kept until they are acknowledged. At the limit, pushing waits.
    const MAX_PUSHED_BYTES: usize = 4 << 20;

    /// The minimum size charged for a push, so that [`MAX_PUSHES`](Self::MAX_PUSHES) of them fill the queue.
    const LEAST_ROOM: usize = Self::MAX_PUSHED_BYTES / Self::MAX_PUSHES;

    pub(super) fn new(machine: ClientMachine) -> Self {
        Self {
            state: Mutex::new(LockedState {
                machine,
                pending_pushes: BTreeMap::new(),
                answer_waiters: BTreeMap::new(),
                subscribe_waiters: BTreeMap::new(),
            }),
            queue_locks: QueueLocks::default(),
            answering: Answering::default(),
            push_capacity: Arc::new(Semaphore::new(Self::MAX_PUSHED_BYTES)),
            transmit: Notify::new(),
            timer: Notify::new(),
            probes_changed: Notify::new(),
            fetch_due: Notify::new(),
            inbox_has_room: Notify::new(),
            question_arrived: Notify::new(),
            changed: Notify::new(),
            endpoint: Mutex::new(None),
            application_waker: AtomicWaker::new(),
        }
    }

    /// Runs `act` on the state machine, and wakes every task that waits for a change.
    pub(super) fn handle<T>(&self, act: impl FnOnce(&mut ClientMachine, Instant) -> T) -> T {
        let output = self.update(act);
        self.application_waker.wake();
        self.changed.notify_waiters();
        self.wake_connection();
        self.timer.notify_one();
        output
    }

    /// Runs `act` on the state machine for a call by the application, and wakes only the connection task.
    /// Each poll for an event calls this, so waking the application would never end.
    pub(super) fn command<T>(&self, act: impl FnOnce(&mut ClientMachine) -> T) -> T {
        let output = self.update(|machine, _| act(machine));
        self.wake_connection();
        self.timer.notify_one();
        output
    }

    /// Wakes the writer, and also the reader: it reads ahead for the answer to what is written.
    pub(super) fn wake_connection(&self) {
        self.inbox_has_room.notify_one();
        self.transmit.notify_one();
    }

    /// Returns `Ready` if `read` returns `Some`. Otherwise the caller is woken when the client's state changes.
    pub(super) fn poll_news<T>(
        &self,
        cx: &Context<'_>,
        read: impl FnOnce(&Self) -> Option<T>,
    ) -> Poll<T> {
        self.application_waker.register(cx.waker()); // Register before checking, so that no wakeup is lost.
        read(self).map_or(Poll::Pending, Poll::Ready)
    }

    /// Waits until `read` returns `Some`, and returns that value.
    pub(super) async fn until<T>(&self, read: impl Fn(&ClientMachine) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = self.read(&read) {
                return found;
            }
            changed.await;
        }
    }

    /// Waits until `take` returns `Some`. Then wakes the connection, which may now read or confirm more.
    pub(super) async fn take<T>(&self, take: impl Fn(&mut ClientMachine) -> Option<T>) -> T {
        loop {
            let changed = self.changed.notified();
            if let Some(found) = self.update_without_waking(|machine, _| take(machine)) {
                self.wake_connection();
                return found;
            }
            changed.await;
        }
    }

    /// Awaits `work`, or returns `None` once `limit` has passed on the machine's `WaitClock`. That clock pauses while a
    /// long frame occupies the connection, so each sleep is followed by another for the time that is left.
    pub(super) async fn within<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let read = || self.update_without_waking(|machine, now| machine.wait_clock.read(now));
        let since = read();
        let mut work = pin!(work);
        let mut left = limit;
        loop {
            tokio::select! {
                biased;
                output = &mut work => return Some(output),
                () = sleep(left) => {}
            }
            left =
                limit.checked_sub(read() - since).filter(|left| !left.is_zero())?.max(LEAST_SLEEP);
        }
    }

    /// Awaits a call for `within`. `call` gets the deadline, so that the node can enforce it too.
    pub(super) async fn call_within<T, F>(
        &self,
        within: Duration,
        call: impl FnOnce(Option<Instant>) -> F,
    ) -> Result<T, CallError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        let since = self.update_without_waking(|machine, now| machine.wait_clock.read(now));
        let answer = self.within(within, call(since.checked_add(within))).await;
        let in_time = answer
            .filter(|answer| !matches!(answer, Err(CallError::Refused(why)) if is_expiry(why)));
        in_time.unwrap_or(Err(CallError::TimedOut { within }))
    }

    /// Waits until `is_done` holds or the client ends. Returns false after `SUBSCRIBE_TIMEOUT`.
    pub(super) async fn wait_for_channels(&self, is_done: impl Fn(&ClientMachine) -> bool) -> bool {
        let output = self.until(|machine| (machine.is_ended() || is_done(machine)).then_some(()));
        self.within(SUBSCRIBE_TIMEOUT, output).await.is_some()
    }

    /// Waits until the client should read from the node.
    pub(super) async fn wait_for_inbox_room(&self) {
        while !self.read(|machine| machine.has_inbox_room()) {
            self.inbox_has_room.notified().await;
        }
    }

    /// Makes the client read past full listeners for a shared state, until the returned guard is dropped.
    pub(super) fn read_ahead(&self) -> ScopeGuard<(), impl FnOnce(())> {
        self.command(|machine| machine.waiting_states += 1);
        scopeguard::guard((), move |()| {
            self.update_without_waking(|machine, _| machine.waiting_states -= 1)
        })
    }

    /// Runs `act` on the machine, and wakes nobody. This is for changes that only the caller waits for.
    pub(super) fn update_without_waking<T>(
        &self,
        act: impl FnOnce(&mut ClientMachine, Instant) -> T,
    ) -> T {
        act(&mut self.state.lock().machine, clock::now())
    }

    /// Reads something from the machine.
    pub(super) fn read<T>(&self, at: impl FnOnce(&ClientMachine) -> T) -> T {
        at(&self.state.lock().machine)
    }

    /// Runs `act` on the machine, and passes the results of pushes, questions and subscriptions to their callers. Once
    /// the client has ended, drops the senders of all other results, which ends those waits.
    fn update<T>(&self, act: impl FnOnce(&mut ClientMachine, Instant) -> T) -> T {
        let mut state = self.state.lock();
        let output = act(&mut state.machine, clock::now());
        while let Some((serial, result)) = state.machine.outbox.poll_settled() {
            if let Some(waiting) = state.pending_pushes.remove(&serial) {
                let _ = waiting.result.send(result); // The caller may have stopped waiting.
            }
        }
        while let Some((key, answer)) = state.machine.questions.poll_answered() {
            if let Some(caller) = state.answer_waiters.remove(&key) {
                let _ = caller.send(answer);
            }
        }
        while let Some((name, result)) = state.machine.channels.poll_settled() {
            for caller in state.subscribe_waiters.remove(&name).into_iter().flatten() {
                let _ = caller.send(result.clone());
            }
        }
        if state.machine.questions.has_incoming() {
            self.question_arrived.notify_waiters();
        }
        if state.machine.is_ended() {
            state.pending_pushes.clear();
            state.answer_waiters.clear();
            state.machine.inbox.followers.clear();
            state.subscribe_waiters.clear();
            self.push_capacity.close();
        }
        output
    }

    /// Waits until the earlier pushes and questions of the common order are queued.
    pub(super) async fn acquire_permit(&self) -> Result<QueuePermit, PushError> {
        self.as_one_user(self.queue_locks.acquire()).await
    }

    /// Queues `message` once there is room, releases the permit, and waits for the acknowledgement.
    pub(super) async fn push(
        &self,
        permit: QueuePermit,
        message: Message,
    ) -> Result<Acknowledgement, PushError> {
        check_length(&message)?;
        let room = self.reserve_queue_bytes(&message).await?;
        let (result, settled) = oneshot::channel();
        {
            let mut state = self.state.lock();
            let serial = state.machine.push(message).ok_or(PushError::Ended)?;
            state.pending_pushes.insert(serial, PendingPush { result, _room: room });
        }
        self.wake_connection();
        drop(permit);
        settled.await.unwrap_or(Err(PushError::Ended))
    }

    /// Waits for `work` before a write. Fails if the write would then be sent for another user. If the credentials were
    /// renewed meanwhile, first waits until a node has named their user, or the client has ended.
    pub(super) async fn as_one_user<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<T, PushError> {
        let author = self.read(|machine| machine.current_user.author());
        let output = work.await;
        let is_same = |machine: &ClientMachine| {
            machine
                .current_user
                .is_current_author(author)
                .or_else(|| machine.is_ended().then_some(true))
        };
        if self.until(is_same).await { Ok(output) } else { Err(PushError::UserChanged) }
    }

    /// Asks the handler, and waits for its answer.
    pub(super) async fn ask_handler(
        &self,
        message: Message,
        within: Duration,
    ) -> Result<Option<Message>, AnswerError> {
        let asking = async {
            let permit = self.acquire_permit().await.or(Err(AnswerError::SessionOver))?;
            self.ask_raw(permit, message).await
        };
        self.within(within, asking).await.unwrap_or(Err(AnswerError::TimedOut { within }))
    }

    /// Asks the handler without a time limit, and converts a failure into an `AnswerError`.
    pub(super) async fn ask_raw(
        &self,
        permit: QueuePermit,
        message: Message,
    ) -> Result<Option<Message>, AnswerError> {
        let answer = self.ask(permit, message, InNewSession::MayRunAgain, None).await;
        answer.or_else(Unanswered::into_ask_result)
    }

    /// Queues a question, and waits for its answer. Dropping the future cancels the question.
    pub(super) async fn ask(
        &self,
        permit: QueuePermit,
        message: Message,
        in_new_session: InNewSession,
        deadline: Option<Instant>,
    ) -> Answer {
        let too_large = |error| match error {
            PushError::TooLarge { bytes, limit } => Unanswered::TooLarge { bytes, limit },
            _ => Unanswered::SessionOver,
        };
        check_length(&message).map_err(too_large)?;
        // The backlog of one channel must not take the room of the others.
        let is_apart = self.read(|machine| machine.apart_channel_of(&message).is_some());
        let _room = if is_apart {
            None
        } else {
            Some(self.reserve_queue_bytes(&message).await.or(Err(Unanswered::SessionOver))?)
        };
        let (caller, answer) = oneshot::channel();
        let key = {
            let mut state = self.state.lock();
            let key = state.machine.ask(message, deadline)?;
            if in_new_session == InNewSession::NeverRunsAgain {
                state.machine.questions.changes.insert(key.clone());
            }
            state.answer_waiters.insert(key.clone(), caller);
            key
        };
        drop(permit);
        let _cancel = scopeguard::guard((), |()| {
            let mut state = self.state.lock();
            if state.answer_waiters.remove(&key).is_none() {
                return;
            }
            if is_apart && in_new_session == InNewSession::NeverRunsAgain {
                state.machine.questions.withdraw(&key);
            } else {
                state.machine.questions.forget(&key);
            }
            drop(state);
            self.wake_connection();
        });
        self.wake_connection();
        answer.await.unwrap_or(Err(Unanswered::SessionOver))
    }

    /// Subscribes to a channel, and waits for the node's answer.
    ///
    /// Returns the handle that keeps the subscription. Releases it again if the node refuses, the wait times out, or
    /// the future is dropped.
    pub(super) async fn subscribe(
        &self,
        name: &str,
        holder: Holder,
    ) -> Result<Hold, SubscribeError> {
        let (caller, result) = oneshot::channel();
        let hold = {
            let mut state = self.state.lock();
            state.subscribe_waiters.entry(name.to_owned()).or_default().push(caller);
            state.machine.channels.subscribe(name, holder)
        };
        self.handle(ClientMachine::sync_channels);
        let cancel = scopeguard::guard((), |()| {
            self.state.lock().subscribe_waiters.retain(|_, callers| {
                callers.retain(|caller| !caller.is_closed());
                !callers.is_empty()
            });
            self.handle(|machine, _| machine.channels.release(name, &hold));
        });
        let result = self.within(SUBSCRIBE_TIMEOUT, result).await.ok_or_else(|| {
            let failure = self.read(|machine| machine.channels.failure(name).cloned());
            failure.map_or(SubscribeError::TimedOut, SubscribeError::Denied)
        })?;
        result.unwrap_or(Err(SubscribeError::Ended))?;
        std::mem::forget(cancel);
        Ok(hold)
    }

    /// Waits until `take` finds a question of the application on the node.
    pub(super) async fn next_question<T>(
        &self,
        take: impl Fn(&mut ClientQuestions) -> Option<T>,
    ) -> T {
        loop {
            let mut arrived = pin!(self.question_arrived.notified());
            arrived.as_mut().enable();
            if let Some(question) =
                self.update_without_waking(|machine, _| take(&mut machine.questions))
            {
                return question;
            }
            arrived.await;
        }
    }

    /// Waits until the push queue has room for `message`, and reserves that room.
    async fn reserve_queue_bytes(
        &self,
        message: &Message,
    ) -> Result<OwnedSemaphorePermit, PushError> {
        let bytes = message.len().max(Self::LEAST_ROOM);
        let room = u32::try_from(bytes).expect("a push has at most 1 MiB");
        let taking = Arc::clone(&self.push_capacity).acquire_many_owned(room);
        self.as_one_user(taking).await?.or(Err(PushError::Ended))
    }
}

/// How long a node may take to accept a channel.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(30);

/// The shortest sleep of `within`, so that it does not spin while the wait clock is paused.
const LEAST_SLEEP: Duration = Duration::from_millis(20);

/// The maximum size of one message byte after JSON escaping, in bytes.
const MAX_ESCAPED_BYTES: usize = 6;

/// Returns an error if a node would refuse this message for its length.
pub(super) fn check_length(message: &Message) -> Result<(), PushError> {
    if message.len().saturating_mul(MAX_ESCAPED_BYTES) <= MAX_MESSAGE_BYTES - PushKey::MAX_BYTES {
        return Ok(()); // It fits even with worst-case escaping.
    }
    let key = PushKey::Counted { epoch: u64::MAX, number: u64::MAX };
    let bytes = FromClient::Push { key, message: message.clone(), was: Vec::new() }.encode().len();
    if bytes <= MAX_MESSAGE_BYTES {
        Ok(())
    } else {
        Err(PushError::TooLarge { bytes, limit: MAX_MESSAGE_BYTES })
    }
}

#[cfg(test)]
impl Shared {
    /// Returns the state of a client that connects to its only node.
    pub(super) fn dialing() -> Self {
        let config = super::machine::Config {
            nodes: vec![super::connector::Address::parse("ws://chat.example/chat").unwrap()],
            ack_interval: std::time::Duration::from_secs(5),
            heartbeat: std::time::Duration::from_secs(5),
            is_push_only: false,
            seed: 3,
        };
        let mut machine = ClientMachine::new(&config, clock::now());
        machine.poll_dial(clock::now()).expect("a new client dials at once");
        Self::new(machine)
    }
}
