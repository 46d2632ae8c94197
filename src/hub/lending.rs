//! Gives each busy topic its own lock, under which its clients read without the lock of the core.
//!
//! `proto` decides when a reader is [lent](crate::proto::Core::lend), and what it may read meanwhile. The core's
//! lock is always taken before a topic's, and never two locks of topics at once.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::{Arc, Weak},
    task::{Context, Poll, Waker},
    time::Instant,
};

use parking_lot::Mutex;

use super::{
    AttachmentSlot, AttachmentStep, FanOutTarget, Hub, LockedState, WantedMark,
    statistics::SAMPLE_EVERY,
};
use crate::{
    base::clock,
    id::SessionId,
    proto::{AttachmentKey, Batch, Budget, Core, LiveTopic, Loan, TopicKey},
};

/// The fewest sessions for which a topic gets its own lock. In smaller topics, loans cost the core more than they save.
const MIN_SESSIONS: usize = 4;

type Writable = Weak<dyn FanOutTarget>;
type LockedTopic = Arc<Mutex<LiveTopic<Writable>>>;

/// The topics that have lent readers.
#[derive(Debug, Default)]
pub(super) struct LiveTopics(BTreeMap<TopicKey, LockedTopic>);

/// A reader's loan to a busy topic, shared by the attachment's slot and its connection.
#[derive(Debug)]
pub(super) struct SharedLoan {
    topic: LockedTopic,
    loan: Loan,
    /// The waker that the slot has. A read with another waker must go to the core, which registers it.
    waker: Waker,
}

/// A connection's last loan, which may have ended, and a count of its batches for sampling their latency.
#[derive(Debug, Default)]
pub(crate) struct LastLoan(Mutex<(Option<Arc<SharedLoan>>, u32)>);

impl LastLoan {
    pub(super) fn set(&self, loan: Arc<SharedLoan>) {
        self.0.lock().0 = Some(loan);
    }
}

impl Hub {
    /// Does the same as [`poll_step`](Self::poll_step) under the lock of a topic. Returns `None` if only the
    /// core can decide.
    ///
    /// # Panics
    ///
    /// A panic under the lock of a topic fails the node, as one under the lock of the core does.
    pub(super) fn poll_lent_reader(
        &self,
        last_loan: &LastLoan,
        budget: Budget,
        mark: Option<WantedMark<'_>>,
        batch: &mut Batch,
        cx: &Context<'_>,
    ) -> Option<Poll<AttachmentStep>> {
        let read = AssertUnwindSafe(|| self.read_lent_reader(last_loan, budget, mark, batch, cx));
        catch_unwind(read).unwrap_or_else(|panic| self.locked(|_| resume_unwind(panic)))
    }

    /// Reads a batch from the topic that the reader is lent to. Returns `None` if the caller must read from the core:
    /// there is no valid loan, a mark is due, or the waker has changed.
    ///
    /// A mark asks the client to confirm its messages, and only the core can set one. Returns `Pending` if there is no
    /// new message. Records the delivery latency of one in every `SAMPLE_EVERY` batches.
    ///
    /// `supplied_at(n)` is when the topic received the message that is `n` places before its newest. The loan is taken
    /// out of `last_loan`, and put back only if it could be used.
    fn read_lent_reader(
        &self,
        last_loan: &LastLoan,
        budget: Budget,
        mark: Option<WantedMark<'_>>,
        batch: &mut Batch,
        cx: &Context<'_>,
    ) -> Option<Poll<AttachmentStep>> {
        let (last_loan, batches) = &mut *last_loan.0.lock();
        let shared = last_loan.take()?;
        let now = clock::now();
        let mut topic = shared.topic.lock();
        let newest_at = topic.supplied_at(0).unwrap_or(now);
        let is_mark_due = mark.is_some_and(|mark| newest_at >= mark.from);
        let can_use_loan = !is_mark_due && shared.waker.will_wake(cx.waker());
        if !can_use_loan || !topic.read(shared.loan, budget, now, batch) {
            return None;
        }
        let oldest_at = batch.entries.len().checked_sub(1).and_then(|back| topic.supplied_at(back));
        drop(topic);
        *last_loan = Some(shared);
        let Some(oldest_at) = oldest_at else { return Some(Poll::Pending) };
        *batches = batches.wrapping_add(1);
        if batches.is_multiple_of(SAMPLE_EVERY) && self.counters.is_on() {
            self.counters.delivery.record(now.saturating_duration_since(oldest_at));
        }
        Some(Poll::Ready(AttachmentStep::Write { now: newest_at }))
    }

    /// Runs `read` on the core. If the reader of `session` is lent to a busy topic, first takes it back, so that the
    /// core knows how far that client has read.
    pub(crate) fn read_after_loan<T>(
        &self,
        session: Option<SessionId>,
        read: impl FnOnce(&Core) -> T,
    ) -> T {
        self.change(|state, _| {
            let key = session.and_then(|session| state.core.attachment_of(session));
            if let Some(key) = key {
                state.take_back(key);
            }
            read(&state.core)
        })
    }
}

impl LiveTopics {
    /// Lends an attachment's reader to its topic, if that is busy and a fan-out loop can write to the client.
    ///
    /// The client then reads under the topic's own lock instead of the core's. Returns the loan, or `None` if the
    /// reader stays with the core, as it does in a topic with fewer than `MIN_SESSIONS` members.
    pub(super) fn lend(
        &mut self,
        core: &mut Core,
        key: AttachmentKey,
        slot: &mut AttachmentSlot,
        cx: &Context<'_>,
    ) -> Option<Arc<SharedLoan>> {
        let writable = slot.writable.as_ref()?;
        let is_large = |topic| {
            core.replica()
                .topics()
                .try_get(topic)
                .is_some_and(|topic| topic.members.len() >= MIN_SESSIONS)
        };
        let topic_key = core.busy_topic(key).filter(|&topic| is_large(topic))?;
        let existing = self.0.get(&topic_key).cloned();
        let topic = existing.unwrap_or_else(|| Arc::new(Mutex::new(LiveTopic::new(topic_key))));
        let loan = core.lend(key, &mut topic.lock(), Weak::clone(writable))?;
        self.0.entry(topic_key).or_insert_with(|| Arc::clone(&topic));
        slot.loan = Some(Arc::new(SharedLoan { topic, loan, waker: cx.waker().clone() }));
        slot.loan.clone()
    }

    /// Returns a connection's reader from the busy topic that it is lent to, if any, to the core.
    #[inline]
    pub(super) fn take_back(&mut self, core: &mut Core, slot: &mut AttachmentSlot) {
        let Some(shared) = &slot.loan else { return };
        let mut topic = shared.topic.lock();
        // An empty topic was removed already, and another may be listed under its `TopicKey` by now.
        if !topic.is_empty() {
            core.take_back(shared.loan, &mut topic);
            self.remove_if_empty(&topic);
        }
        drop(topic);
        slot.loan = None; // Only now, so that the connection can still be interrupted after a panic above.
    }

    /// Gives a topic its new messages, and returns the clients to write to.
    pub(super) fn supply(&mut self, core: &mut Core, key: TopicKey, now: Instant) -> Vec<Writable> {
        let Some(topic) = self.0.get(&key).cloned() else { return Vec::new() };
        let mut topic = topic.lock();
        let waiting = core.supply(&mut topic, now);
        self.remove_if_empty(&topic);
        waiting
    }

    /// Returns how many messages clients were given that the core has not counted yet.
    pub(super) fn unrecorded(&self) -> u64 {
        self.0.values().map(|topic| topic.lock().unrecorded()).sum()
    }

    fn remove_if_empty(&mut self, topic: &LiveTopic<Writable>) {
        if topic.is_empty() {
            self.0.remove(&topic.topic());
        }
    }
}

impl LockedState {
    /// Ends the loan of an attachment, if it has one.
    pub(super) fn take_back(&mut self, key: AttachmentKey) {
        if let Some(slot) = self.slots.get_mut(&key) {
            self.live_topics.take_back(&mut self.core, slot);
        }
    }
}

impl AttachmentSlot {
    /// Keeps the messages that the client gets before its connection is closed.
    pub(super) fn set_final_messages(&mut self, mut batch: Box<Batch>) {
        if let Some(shared) = &self.loan {
            shared.topic.lock().finish(shared.loan, &mut batch);
        }
        self.final_messages = Some(batch);
    }

    /// Makes the connection's next step read this slot, and not only its busy topic. Returns the waker to wake.
    pub(super) fn interrupt(&mut self) -> Option<Waker> {
        if let Some(shared) = &self.loan {
            shared.topic.lock().interrupt(shared.loan);
        }
        self.waker.take()
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            atomic::{AtomicBool, Ordering},
            mpsc,
        },
        task::Wake,
        thread,
        time::Duration,
    };

    use super::*;
    use crate::{
        base::Tasks,
        hub::connection::{Connection, Evidence, Transport},
        id::{MessageId, NodeId, TopicName},
        proto::{Close, CloseCode, CoreLimits, Recipients},
    };

    const SESSION: SessionId = SessionId::from_bits(7);

    struct NoSocket;

    impl FanOutTarget for NoSocket {
        fn try_queue(&self) -> bool {
            false
        }

        fn try_flush(&self) -> bool {
            false
        }

        fn wake(&self) {}
    }

    /// Whether a task was woken.
    #[derive(Default)]
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    /// A hub whose only reading client is in a busy topic. Its time stands still, so no message is too old for a loan.
    struct Busy {
        hub: Hub,
        key: AttachmentKey,
        loan: LastLoan,
        woken: Arc<Woken>,
        waker: Waker,
    }

    impl Busy {
        fn new() -> Self {
            let hub = Hub::new(NodeId::from_bits(1), CoreLimits::default(), Tasks::default());
            let connection = Connection::new(Transport::WebSocket, Evidence::Pong);
            let join = |session| {
                let permit = crate::hub::AccessPermit::unchecked("/a");
                let key = hub.attach(None, session, &permit, connection, None).key;
                hub.with(|core, now| core.join(session, &TopicName::parse("/a").unwrap(), now))
                    .unwrap();
                key
            };
            for other in 1..MIN_SESSIONS {
                join(SessionId::from_bits(other as u128));
            }
            let key = join(SESSION);
            hub.set_writable(key, Weak::<NoSocket>::new());
            let woken = Arc::<Woken>::default();
            let waker = Waker::from(Arc::clone(&woken));
            let this = Self { hub, key, loan: LastLoan::default(), woken, waker };
            for _ in 0..10 {
                let id = this.publish();
                assert_eq!(this.read(), Ok(vec![id]));
            }
            this
        }

        fn publish(&self) -> MessageId {
            let (topic, to) = (TopicName::parse("/a").unwrap(), Recipients::Everyone);
            self.hub.with(|core, now| core.publish(&topic, to, "m".into(), now)).unwrap()
        }

        fn read(&self) -> Result<Vec<MessageId>, Close> {
            let (budget, mut batch) = (Budget { messages: 9, bytes: 999 }, Batch::default());
            let cx = Context::from_waker(&self.waker);
            match self.hub.poll_step((self.key, &self.loan), budget, None, &mut batch, &cx) {
                Poll::Ready(AttachmentStep::End(close)) => Err(close),
                _ => Ok(batch.entries.iter().map(|entry| entry.id()).collect()),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_of_a_busy_topic_reads_while_the_core_is_locked() {
        let (busy, runtime) = (Busy::new(), tokio::runtime::Handle::current());
        let (id, (sender, read)) = (busy.publish(), mpsc::channel());
        let read = thread::scope(|scope| {
            busy.hub.read(|_| {
                scope.spawn(|| {
                    let _paused = runtime.enter();
                    sender.send(busy.read())
                });
                read.recv_timeout(Duration::from_secs(30))
            })
        });
        assert_eq!(read, Ok(Ok(vec![id])));
    }

    #[tokio::test(start_paused = true)]
    async fn what_a_lent_client_was_given_is_counted_marked_and_explained() {
        let busy = Busy::new();
        let id = busy.publish();
        assert_eq!(busy.read(), Ok(vec![id]));
        assert_eq!(busy.hub.statistics().unwrap().given, 11);
        let testify = |core: &Core| core.view().testify(id, SESSION, None, |_| 0);
        assert!(busy.hub.read_after_loan(Some(SESSION), testify).is_given);

        let busy = Busy::new();
        let (mark, _) = busy.hub.mark(busy.key, None).unwrap();
        busy.hub.with(|core, _| core.acknowledge(busy.key, mark));
        assert_eq!(busy.hub.statistics().unwrap().confirmed, 10);
        assert!(busy.hub.state.lock().live_topics.0.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_lent_client_learns_that_its_connection_ends() {
        let close = Close::new(CloseCode::GoingAway, "bye");
        let ends: [&dyn Fn(&Busy); 4] = [
            &|lent| lent.hub.send_away(lent.key, close.clone()),
            &|lent| lent.hub.end_attachments(&close),
            &|lent| lent.hub.end(SESSION, close.clone()),
            &|lent| _ = lent.hub.try_locked(|_| panic!("a bug")),
        ];
        for (number, end) in ends.into_iter().enumerate() {
            let busy = Busy::new();
            busy.woken.0.store(false, Ordering::Relaxed);
            end(&busy);
            assert!(busy.woken.0.load(Ordering::Relaxed), "{number}");
            assert!(busy.read().is_err(), "{number}");
            busy.hub.detach(busy.key, crate::proto::Detachment::Lost);
            assert!(busy.hub.state.lock().live_topics.0.is_empty(), "{number}");
        }
    }
}
