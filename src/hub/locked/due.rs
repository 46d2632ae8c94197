//! Collects the core's outputs under the lock, and carries them out once the lock is released.

use std::{
    collections::BTreeSet,
    mem::take,
    sync::{Arc, Weak},
    task::Waker,
    time::{Duration, Instant},
};

use tokio::sync::{Notify, oneshot};

use super::{Hub, State, farewell, questions};
use crate::{
    hub::{Call, FanOutTarget, fan_out},
    id::NodeId,
    proto::{Detachment, Event, Lane, NodeEvent, Posted, Session, Verdict},
};

/// The work that remains once the lock is released.
#[derive(Default)]
pub(super) struct Due {
    wakers: Vec<Waker>,
    writables: Vec<Weak<dyn FanOutTarget>>,
    /// Calls to the handlers of sessions, for events that no client's connection brings.
    calls: Vec<(Session, Call)>,
    lanes: BTreeSet<(Lane, Option<NodeId>)>,
    verdicts: Vec<(oneshot::Sender<Verdict>, Verdict)>,
    posted: Vec<(oneshot::Sender<Posted>, Posted)>,
    answered: Vec<(oneshot::Sender<questions::Answered>, questions::Answered)>,
    /// The audiences that have changed.
    audiences: Vec<Arc<Notify>>,
    /// How long sampled messages took to settle.
    settled: Vec<Duration>,
    /// Events for followers.
    events: Vec<NodeEvent>,
    is_sweep_earlier: bool,
    is_store_due: bool,
    has_news: bool,
    has_asked: bool,
}

impl State {
    /// Turns the core's outputs into the work that follows once the lock is released.
    pub(super) fn collect(&mut self, now: Instant) -> Due {
        self.now = now;
        let mut due = Due::default();
        let mut out = self.core.outputs();
        while let Some(event) = out.events.pop_front() {
            match event {
                Event::SessionEnded { session, reason } => {
                    due.calls.push((session, Call::Disconnect(reason)));
                }
                Event::Pushed { session } => due.calls.push((session, Call::Push)),
                Event::NodeDied { session } => {
                    due.calls.push((session, Call::Detached(Detachment::NodeDied)));
                }
                Event::NeverGone { session } => due.calls.push((session, Call::Resumed)),
                Event::AttachmentEnded { key, why } => {
                    if let Some(slot) = self.slots.get_mut(&key) {
                        slot.ended.get_or_insert_with(|| farewell::closing(why));
                        due.wakers.extend(slot.waker.take());
                    }
                }
            }
        }
        if let Some(early) = &mut self.early {
            early.append(&mut due.calls);
        }
        for key in take(out.wakes) {
            let Some(slot) = self.slots.get_mut(&key) else { continue };
            match &slot.writable {
                Some(writable) => due.writables.push(Weak::clone(writable)),
                None => due.wakers.extend(slot.waker.take()),
            }
        }
        for key in take(out.subscriptions) {
            due.wakers.extend(self.subscribers.remove(&key));
        }
        for (key, verdict) in take(out.verdicts) {
            due.settled.extend(self.samples.settle(key, verdict, now));
            due.verdicts.extend(self.watchers.remove(&key).map(|watcher| (watcher, verdict)));
        }
        for (key, posted) in take(out.posted) {
            due.posted.extend(self.posters.remove(&key).map(|poster| (poster, posted)));
        }
        for answer in take(out.answers) {
            due.answered.extend(self.questions.take(answer));
        }
        for session in take(out.ended) {
            due.answered.extend(self.questions.end(session));
        }
        while let Some(key) = out.audiences.pop_first() {
            due.audiences.extend(self.audiences.get(&key).cloned());
        }
        due.lanes = take(out.lanes);
        due.has_news = take(out.has_news);
        due.has_asked = take(out.has_asked);
        due.events = out.node_events(now);
        due.is_store_due = self.core.has_work();
        let next = self.next_timeout();
        due.is_sweep_earlier =
            next.is_some_and(|next| self.sweep_at.is_none_or(|planned| next < planned));
        if due.is_sweep_earlier {
            self.sweep_at = next;
        }
        due
    }
}

impl Hub {
    pub(super) fn carry_out(&self, due: Due) {
        due.wakers.into_iter().for_each(Waker::wake);
        fan_out::write_to(due.writables, &self.tasks);
        self.lanes.wake(due.lanes);
        self.call(due.calls);
        if due.is_sweep_earlier {
            self.timeout.notify_one();
        }
        if due.is_store_due
            && let Some(scribe) = self.scribe.get()
        {
            scribe.wake();
        }
        if !due.events.is_empty() {
            self.tell(due.events);
        }
        due.settled.into_iter().for_each(|time| self.counters.settled.record(time));
        for (watcher, verdict) in due.verdicts {
            let _ = watcher.send(verdict); // The caller may have stopped waiting.
        }
        for (poster, posted) in due.posted {
            let _ = poster.send(posted);
        }
        for (caller, answer) in due.answered {
            let _ = caller.send(answer);
        }
        due.audiences.iter().for_each(|changed| changed.notify_waiters());
        if due.has_news {
            self.news.notify_waiters();
        }
        if due.has_asked {
            self.asked.notify_one();
        }
    }
}
