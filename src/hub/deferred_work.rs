//! Collects the core's outputs under the lock, and carries them out once the lock is released.
//!
//! This wakes the tasks that wait for messages of a subscription, and those that send to peers. A task that sends
//! is woken only if there may be something for it.
//!
//! *Notices* are the rarer outputs: events for the application, and results for waiting callers.

use std::{
    cell::Cell,
    future::Future,
    mem::{swap, take},
    sync::{Arc, Weak},
    task::{Context, Waker},
    thread,
    time::{Duration, Instant, SystemTime},
};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};

use super::{
    AccessNews, Call, FanOutTarget, Hub, Load, LockedState, PushCork, channel_news, disconnects,
    fan_out, load::PeerLag, missed_ends::MissedEnd, questions,
};
use crate::{
    base::clock,
    id::{NodeId, Principal},
    proto::{
        AttachmentKey, Budget, Close, CoreEvent, Detachment, Dismissal, Dismissed, Ended, Lane,
        LeaseState, NodeEvent, Position, Posted, PushQueue, Reading, Selection, SessionRecord,
        SmallMap, StartAt, SubscriptionKey, Verdict,
    },
};

/// Who writes new messages to the sockets of clients.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Writer {
    /// Tasks of the application's runtime.
    Tasks,
    /// The thread that has changed the core, as far as it has time for that.
    Caller,
}

/// The work that remains once the lock is released.
#[derive(Default)]
struct DeferredWork {
    wakers: Vec<Waker>,
    fan_out_targets: Vec<Weak<dyn FanOutTarget>>,
    lanes: Vec<(Lane, Option<NodeId>)>,
    /// Calls to session handlers, for events that do not come from a client's connection.
    calls: Vec<(SessionRecord, Call)>,
    notices: Option<Box<Notices>>,
    is_sweep_earlier: bool,
    is_store_due: bool,
    has_news: bool,
    has_asked: bool,
    have_peers_caught_up: bool,
}

thread_local! {
    /// Each thread uses its lists again, so that none is allocated under the lock.
    static SPARE: Cell<Option<Box<DeferredWork>>> = const { Cell::new(None) };
}

impl DeferredWork {
    fn empty() -> Box<Self> {
        SPARE.try_with(Cell::take).unwrap_or_default().unwrap_or_default()
    }

    fn notices(&mut self) -> &mut Notices {
        self.notices.get_or_insert_default()
    }
}

/// Results and events for the application and for waiting callers. Most changes produce none.
#[derive(Default)]
struct Notices {
    access: Vec<AccessNews>,
    verdicts: Vec<(oneshot::Sender<Verdict>, Verdict)>,
    posted: Vec<(oneshot::Sender<Posted>, Posted)>,
    answered: Vec<(oneshot::Sender<questions::Answered>, questions::Answered)>,
    /// The audiences that have changed.
    audiences: Vec<Arc<Notify>>,
    /// How long sampled messages took to settle.
    settled: Vec<Duration>,
    /// Node events to broadcast.
    events: Vec<NodeEvent>,
}

impl LockedState {
    /// Moves the core's outputs into `work`, and notes which background tasks must be woken.
    ///
    /// The flags are for the tasks that wait for the core's news, for session takeovers, for store writes, for lagging
    /// peers, and for the next timeout. The last of these, the sweeper, is woken only if it must run earlier than
    /// planned.
    fn collect_outputs(&mut self, work: &mut DeferredWork, load: &Load) {
        let now = self.now;
        if self.core.outputs().has_notices() {
            self.collect_events(work, now);
            // Until the handlers are set, their calls wait in a buffer.
            if let Some(buffered_calls) = &mut self.buffered_calls {
                buffered_calls.append(&mut work.calls);
            }
            // The events are taken now, so any remaining notices are results for callers.
            if self.core.outputs().has_notices() {
                self.collect_results(work.notices(), now);
            }
        }
        self.collect_readers(work, now);
        let out = self.core.outputs();
        work.has_news = take(out.has_news);
        work.has_asked = take(out.has_asked);
        work.is_store_due = self.core.has_work();
        work.have_peers_caught_up =
            load.set_peer_lag(self.core.is_ahead(now)) == PeerLag::JustEnded;
        let next = self.next_timeout();
        work.is_sweep_earlier =
            next.is_some_and(|next| self.sweep_at.is_none_or(|planned| next < planned));
        if work.is_sweep_earlier {
            self.sweep_at = next;
        }
    }

    /// Collects the lanes of peer links that may have something to send.
    fn collect_lanes(&mut self, work: &mut DeferredWork) {
        self.core.outputs().lanes.move_to(&mut work.lanes);
    }

    /// Pairs the core's results with the callers that wait for them, and collects presence changes and node events.
    fn collect_results(&mut self, work: &mut Notices, now: Instant) {
        let mut out = self.core.outputs();
        for (key, verdict) in take(out.verdicts) {
            work.settled.extend(self.samples.finish_sample(key, verdict, now));
            work.verdicts
                .extend(self.verdict_waiters.remove(&key).map(|watcher| (watcher, verdict)));
        }
        for (key, posted) in take(out.posted) {
            work.posted.extend(self.post_waiters.remove(&key).map(|poster| (poster, posted)));
        }
        for answer in take(out.answers) {
            work.answered.extend(self.questions.take(answer));
        }
        for session in take(out.ended) {
            work.answered.extend(self.questions.end(session));
        }
        while let Some(key) = out.audiences.pop_first() {
            work.audiences.extend(self.audiences.get(&key).cloned());
        }
        work.events = out.node_events(now);
    }

    /// Applies the core's events to the attachment slots, and collects the resulting handler calls and access changes.
    ///
    /// A *dismissal* is the application's decision to take access away, which closes the connections that it concerns.
    /// `Held` means that a client has chosen a topic, and reads nothing of it until the gate has agreed. `LastWords`
    /// are the messages that a connection writes before its close.
    fn collect_events(&mut self, work: &mut DeferredWork, now: Instant) {
        while let Some(event) = self.core.outputs().events.pop_front() {
            match event {
                CoreEvent::SessionEnded { session, reason } => {
                    work.calls.push((session, Call::Disconnect(reason)));
                }
                CoreEvent::Pushed { session } => {
                    work.calls.push((session, Call::Push(PushQueue::Session)))
                }
                CoreEvent::Queued { session, queue } => {
                    work.calls.push((session, Call::Push(queue)))
                }
                CoreEvent::NodeDied { session } => {
                    work.calls.push((session, Call::Detached(Detachment::NodeDied)));
                }
                CoreEvent::NeverGone { session } => work.calls.push((session, Call::Resumed)),
                CoreEvent::Dismissed { dismissal, attachments } => {
                    for key in attachments {
                        if let Some(slot) = self.slots.get_mut(&key) {
                            slot.ended = Some(dismissal.close.clone());
                        }
                    }
                    self.removals.note(&dismissal);
                    work.notices().access.push(AccessNews::Dismissed { dismissal, at: now });
                }
                CoreEvent::DismissedBefore { dismissal, at, attachment } => {
                    let slot = attachment.and_then(|key| self.slots.get_mut(&key));
                    if let Some(slot) = slot.filter(|slot| slot.attached_at <= at) {
                        slot.ended.get_or_insert_with(|| dismissal.close.clone());
                    }
                    self.removals.note(&dismissal);
                    work.notices().access.push(AccessNews::Dismissed { dismissal, at });
                }
                CoreEvent::Dismissing { session, close, news } => {
                    self.missed_ends.insert(session, MissedEnd { news, close }, now);
                }
                CoreEvent::DismissalsMissed => {
                    self.removals.note_missed();
                    work.notices().access.push(AccessNews::InDoubt);
                }
                CoreEvent::Rechecked { user, attachments } => {
                    self.handle_recheck(user, &attachments, work);
                }
                CoreEvent::Held { session, topic } => {
                    // Usually the gate has admitted the session in the same change.
                    if !self.core.is_admitted(session, &topic) {
                        work.notices().access.push(AccessNews::Held { session, topic });
                    }
                }
                CoreEvent::ChannelChanged { session, topic, is_open } => {
                    let call =
                        if is_open { Call::Subscribed(topic) } else { Call::Unsubscribed(topic) };
                    work.calls.push((session, call));
                }
                CoreEvent::ChannelEnded { session, topic, reason } => {
                    channel_news::send_channel_end(&mut self.core, session, &topic, &reason, now);
                }
                CoreEvent::LastWords { key, batch, demand } => {
                    if let Some(demand) = demand {
                        self.hold_end(key, demand);
                    }
                    if let Some(slot) = self.slots.get_mut(&key) {
                        slot.set_final_messages(batch);
                    }
                }
                CoreEvent::AttachmentEnded { key, why } => self.end_slot(key, why, work),
            }
        }
    }

    fn end_slot(&mut self, key: AttachmentKey, why: Ended, work: &mut DeferredWork) {
        if let Some(slot) = self.slots.get_mut(&key) {
            self.live_topics.take_back(&mut self.core, slot);
            let close = disconnects::close_for_ended(&self.core, slot.session, why);
            slot.ended.get_or_insert(close);
            work.wakers.extend(slot.waker.take());
        }
    }

    fn handle_recheck(
        &mut self,
        user: Principal,
        attachments: &[AttachmentKey],
        work: &mut DeferredWork,
    ) {
        self.removals.rechecks.note(&user);
        for &key in attachments {
            work.wakers.extend(self.close_rechecked(key));
        }
        // For remembered answers and for bare WebSockets, a recheck is the same as a sign-out.
        let whom = Dismissed::Person { principal: user, topic: None };
        let dismissal = Dismissal::new(whom, &Close::sign_in_again());
        self.removals.note(&dismissal);
        work.notices().access.push(AccessNews::Dismissed { dismissal, at: self.now });
    }

    /// Collects the clients and the subscriptions that have something new to read.
    ///
    /// A client whose socket other tasks can write to goes into `fan_out_targets`. For any other, its task's waker is
    /// collected. Busy topics with lent readers receive their new messages here, and return the clients that wait for
    /// them.
    fn collect_readers(&mut self, work: &mut DeferredWork, now: Instant) {
        for key in self.core.outputs().subscriptions.drain(..) {
            work.wakers.extend(self.subscriber_wakers.remove(&key));
        }
        for at in 0..self.core.outputs().wakes.len() {
            let key = self.core.outputs().wakes[at];
            let Some(slot) = self.slots.get_mut(&key) else { continue };
            self.live_topics.take_back(&mut self.core, slot);
            match slot.writable.as_ref().filter(|_| slot.ended.is_none()) {
                Some(writable) => work.fan_out_targets.push(Weak::clone(writable)),
                None => work.wakers.extend(slot.waker.take()),
            }
        }
        self.core.outputs().wakes.clear();
        while let Some(topic) = self.core.outputs().lent.pop() {
            let mut waiting = self.live_topics.supply(&mut self.core, topic, now);
            // Append the shorter list to the longer one.
            if waiting.len() > work.fan_out_targets.len() {
                swap(&mut waiting, &mut work.fan_out_targets);
            }
            work.fan_out_targets.append(&mut waiting);
        }
    }
}

impl Hub {
    /// Runs `act` under the lock that the caller has taken, releases it, and does the work that follows.
    ///
    /// While this thread holds back a push's operations (`PushCork`), the tasks that send to peers are not woken. With
    /// `Writer::Caller`, this thread may itself write new messages to a few clients. Returns an error if `act` panics.
    pub(super) fn change_under_lock<T>(
        &self,
        state: MutexGuard<'_, LockedState>,
        writer: Writer,
        act: impl FnOnce(&mut LockedState, Instant) -> T,
    ) -> thread::Result<T> {
        let mut act = Some(act);
        let mut value = None;
        self.run_change(state, writer, &mut |state| {
            if let Some(act) = act.take() {
                value = Some(act(state, state.now));
            }
        })?;
        Ok(value.expect("`act` has returned"))
    }

    /// Does the work of [`change_under_lock`](Self::change_under_lock). It is not generic, so it is compiled once.
    fn run_change(
        &self,
        state: MutexGuard<'_, LockedState>,
        writer: Writer,
        act: &mut dyn FnMut(&mut LockedState),
    ) -> thread::Result<()> {
        let mut work = DeferredWork::empty();
        let done = self.run_under_lock(state, &mut |state| {
            state.core.set_now(state.now);
            let is_corked = PushCork::is_on(self.id, state.now);
            state.core.set_corked(is_corked);
            act(state);
            state.collect_outputs(&mut work, &self.load);
            if !is_corked {
                state.collect_lanes(&mut work);
            }
        });
        self.changes.notify();
        done?;
        // Filters are the application's code, which may block.
        if writer == Writer::Caller && self.filters.withholds_nothing() {
            self.direct_writes.try_write(&mut work.fan_out_targets);
        }
        self.run_deferred_work(work);
        Ok(())
    }

    /// Does the deferred work outside the lock: wakes tasks, starts writes and calls handlers.
    ///
    /// The *sweeper* is the task that runs the timers. `has_news` means that a peer, a link, the disk or a restore has
    /// changed state. `has_asked` means that this node has asked a session's previous owner for the client's position.
    /// The emptied `work` is kept for this thread's next change.
    fn run_deferred_work(&self, mut work: Box<DeferredWork>) {
        work.wakers.drain(..).for_each(Waker::wake);
        if !work.fan_out_targets.is_empty() {
            fan_out::write_to(work.fan_out_targets.drain(..), &self.tasks);
        }
        self.lanes.wake(&work.lanes);
        work.lanes.clear();
        if work.is_sweep_earlier {
            self.sweeper_wakeup.notify_one();
        }
        if work.is_store_due
            && let Some(store_writer) = self.store_writer.get()
        {
            store_writer.wake();
        }
        if !work.calls.is_empty() {
            self.call(work.calls.drain(..));
        }
        if let Some(notices) = work.notices.take() {
            self.send_notices(*notices);
        }
        if work.has_news {
            self.core_news.notify_waiters();
        }
        if work.has_asked {
            self.takeover_wakeup.notify_one();
        }
        if work.have_peers_caught_up {
            self.load.resume();
        }
        let _ = SPARE.try_with(|spare| spare.set(Some(work))); // The thread may be ending.
    }

    /// Delivers results to waiting callers, and events to the application.
    fn send_notices(&self, work: Notices) {
        for news in work.access {
            self.handlers.notify_access(news);
        }
        self.broadcast_events(work.events);
        for time in work.settled {
            self.counters.settled.record(time);
        }
        for (watcher, verdict) in work.verdicts {
            let _ = watcher.send(verdict); // The caller may have stopped waiting.
        }
        for (poster, posted) in work.posted {
            let _ = poster.send(posted);
        }
        for (caller, answer) in work.answered {
            let _ = caller.send(answer);
        }
        work.audiences.iter().for_each(|changed| changed.notify_waiters());
    }

    /// Passes the wall-clock time to the core, because it may have been adjusted. Does nothing in a simulation.
    pub(crate) fn refresh_wall_clock(&self) {
        if !clock::is_paused() {
            self.locked(|state| {
                let since_epoch =
                    clock::calendar().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
                state.core.set_calendar(since_epoch, state.now);
            });
        }
    }

    /// Begins a subscription: see [`Core::subscribe`](crate::proto::Core::subscribe). The caller must end it.
    /// Returns also the position at which it begins.
    pub(crate) fn subscribe(
        &self,
        topics: Selection,
        start: &StartAt,
    ) -> (SubscriptionKey, Position) {
        self.with(|core, _| core.subscribe(topics, start))
    }

    /// Begins an exclusive subscription: see
    /// [`Core::subscribe_exclusively`](crate::proto::Core::subscribe_exclusively). The caller must end it.
    pub(crate) fn subscribe_exclusively(
        &self,
        name: &str,
        topics: Selection,
        start: &StartAt,
    ) -> (SubscriptionKey, Position) {
        self.with(|core, now| core.subscribe_exclusively(name, topics, start, now))
    }

    /// Returns a subscription's next events and the state of its lease, or `None` once the node has failed. If there
    /// are no events, the task is woken once there are some, or once the lease has changed.
    ///
    /// The lease is the right to be the one reader of an exclusive subscription.
    pub(crate) fn read_subscription(
        &self,
        key: SubscriptionKey,
        cx: &Context<'_>,
    ) -> Option<(Vec<Reading>, LeaseState)> {
        self.locked(|state| {
            state.core.set_now(state.now);
            let read = state.core.read_subscription(key, BUDGET)?;
            if read.is_empty() {
                state.subscriber_wakers.insert(key, cx.waker().clone());
            }
            Some((read, state.core.lease_state(key)))
        })
    }

    /// Ends a subscription.
    ///
    /// Never panics, because it is called from `drop`.
    pub(crate) fn unsubscribe(&self, key: SubscriptionKey) {
        let _ = self.try_locked(|state| {
            state.core.unsubscribe(key);
            state.subscriber_wakers.remove(&key)
        });
    }

    /// Returns the wake-up signals for the tasks that send to a peer, one for each `Lane` of its link.
    pub(crate) fn lanes(&self, peer: NodeId) -> Arc<Lanes> {
        let mut by_peer = self.lanes.0.lock();
        if let Some(lanes) = by_peer.get(&peer).and_then(Weak::upgrade) {
            return lanes;
        }
        by_peer.retain(|_, lanes| lanes.strong_count() > 0);
        let lanes = Arc::<Lanes>::default();
        by_peer.insert(peer, Arc::downgrade(&lanes));
        lanes
    }
}

/// The most messages and bytes that a subscriber reads from the log at once. This bounds the memory that it
/// holds.
const BUDGET: Budget = Budget { messages: 64, bytes: 1 << 20 };

/// The lane wake-up signals of all peers that this node sends to.
#[derive(Debug, Default)]
pub(super) struct AllLanes(Mutex<SmallMap<NodeId, Weak<Lanes>>>);

/// One wake-up signal for each lane of a peer, kept alive by the tasks that send to that peer.
#[derive(Debug, Default)]
pub(crate) struct Lanes([Notify; Lane::ALL.len()]);

impl Lanes {
    /// Waits until there may be something to send on `lane`.
    ///
    /// Call this before looking for data: `let due = lanes.due(..); look; due.await`.
    pub(crate) fn due(&self, lane: Lane) -> impl Future<Output = ()> + '_ {
        self.0[lane as usize].notified()
    }
}

impl AllLanes {
    /// Returns whether this node has ever had a link.
    pub(super) fn has_any(&self) -> bool {
        !self.0.lock().is_empty()
    }

    /// Wakes the tasks that send on these lanes, each to the given peer, or to all peers.
    fn wake(&self, due: &[(Lane, Option<NodeId>)]) {
        if due.is_empty() {
            return;
        }
        let by_peer = self.0.lock();
        for &(lane, peer) in due {
            let wake = |lanes: Arc<Lanes>| lanes.0[lane as usize].notify_waiters();
            match peer {
                Some(peer) => {
                    if let Some(lanes) = by_peer.get(&peer).and_then(Weak::upgrade) {
                        wake(lanes);
                    }
                }
                None => by_peer.values().filter_map(Weak::upgrade).for_each(wake),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use futures_util::poll;

    use super::*;

    #[tokio::test]
    async fn only_the_task_that_sends_to_a_peer_is_woken_for_it() {
        let all = AllLanes::default();
        let nodes = [1, 2].map(NodeId::from_bits);
        let lanes = nodes.map(|node| {
            let lanes = Arc::<Lanes>::default();
            all.0.lock().insert(node, Arc::downgrade(&lanes));
            lanes
        });
        for (woken, expected) in [(Some(nodes[1]), [false, true]), (None, [true, true])] {
            let mut due = lanes.each_ref().map(|lanes| Box::pin(lanes.due(Lane::Journal)));
            all.wake(&[(Lane::Progress, None), (Lane::Journal, woken)]);
            for (due, expected) in due.iter_mut().zip(expected) {
                assert_eq!(poll!(due) == Poll::Ready(()), expected, "{woken:?}");
            }
        }
    }
}
