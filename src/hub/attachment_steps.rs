//! Decides what each attachment does next: write, wait or end.
//!
//! A slot's `view` holds the presence updates that wait for the client.

use std::{
    task::{Context, Poll},
    time::Instant,
};

use super::{AttachmentSlot, AttachmentStep, Hub, LastLoan, LockedState, failing};
use crate::{
    id::{SessionId, TopicName},
    proto::{AttachmentKey, Batch, Budget, Close, Core, Mark, Position, Safety},
};

/// An attachment's request for a mark (a point that its client confirms) after its next messages.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WantedMark<'a> {
    /// The earliest time at which to add the mark.
    pub(crate) from: Instant,
    /// The topic whose position is returned with the mark.
    pub(crate) topic: Option<&'a TopicName>,
}

impl Hub {
    /// Returns an attachment's next step, and fills `batch` with the messages to write. Unless there is
    /// [more](Batch::more), its task is woken once there is something to do.
    ///
    /// An attachment is a client's connection to its session. A mark is a point in its messages that the client is
    /// asked to confirm. Without delivery filters, a reader that is lent to a busy topic reads there, without the
    /// core's lock. With filters, a batch that they withhold entirely is skipped, and the next one is read.
    ///
    /// The batch may end with a mark. If filters withhold messages, it has no mark, and the caller may
    /// [ask](Self::mark) for one.
    pub(crate) fn poll_step(
        &self,
        (key, loan): (AttachmentKey, &LastLoan),
        budget: Budget,
        mark: Option<WantedMark<'_>>,
        batch: &mut Batch,
        cx: &Context<'_>,
    ) -> Poll<AttachmentStep> {
        batch.mark = None;
        let step = loop {
            if self.filters.withholds_nothing() {
                let lent = self.poll_lent_reader(loan, budget, mark, batch, cx);
                break lent
                    .unwrap_or_else(|| self.poll_core((key, Some(loan)), budget, mark, batch, cx));
            }
            let (no_loan, no_mark) = (None, None);
            let step = self.poll_core((key, no_loan), budget, no_mark, batch, cx);
            if batch.entries.is_empty() && batch.fleeting.is_empty() {
                break step;
            }
            self.filter(key, batch);
            if !batch.is_empty() {
                break step;
            }
            // The filters have withheld the whole batch, so the core skips it.
            self.with(|core, _| core.forgo(key));
            if !batch.more {
                break Poll::Pending;
            }
        };
        #[cfg(feature = "otel")]
        self.trace(key, batch);
        step
    }

    /// Fills `batch` with a client's next messages and presence update, under the core's lock. Applies no delivery
    /// filters. If the connection has been ended, returns its final messages first, and then its close.
    ///
    /// Once the time in `mark` has come, the batch ends with a mark for the client to confirm. With `loan`, the
    /// client's reader may then be lent to a busy topic, and `loan` records that.
    fn poll_core(
        &self,
        (key, loan): (AttachmentKey, Option<&LastLoan>),
        budget: Budget,
        mark: Option<WantedMark<'_>>,
        batch: &mut Batch,
        cx: &Context<'_>,
    ) -> Poll<AttachmentStep> {
        let mut renewals = Vec::new();
        let step = self.locked(|LockedState { core, slots, live_topics, now, samples, .. }| {
            let Some(slot) = slots.get_mut(&key) else {
                return Poll::Ready(AttachmentStep::End(failing::close()));
            };
            live_topics.take_back(core, slot);
            let is_held = slot.ended.is_some() && slot.is_end_held(core);
            if let Some(close) = slot.ended.as_ref().filter(|_| !is_held) {
                if let Some(last) = slot.final_messages.take().filter(|last| !last.is_empty()) {
                    *batch = *last;
                    batch.more = true;
                    slot.final_messages = Some(Box::default());
                    return Poll::Ready(AttachmentStep::Write { now: *now });
                }
                return Poll::Ready(AttachmentStep::End(close.clone()));
            }
            if is_held || slot.awaits_last_answer {
                slot.waker = Some(cx.waker().clone());
                return Poll::Pending;
            }
            core.review_grants(key, &mut renewals, *now);
            core.read_into(key, budget, batch);
            batch.presence = slot.view.as_mut().and_then(|view| {
                view.take_next_frame(|topic| {
                    core.try_show_presence(key, topic, &mut renewals, *now)
                })
            });
            let has_news =
                batch.presence.is_some() && slot.view.as_ref().is_some_and(|view| view.has_news());
            batch.more |= has_news;
            // Register the waker even if more messages are ready: the attachment may end while its task
            // awaits the socket.
            match &mut slot.waker {
                Some(waker) => waker.clone_from(cx.waker()),
                none => *none = Some(cx.waker().clone()),
            }
            if batch.is_empty() {
                return Poll::Pending;
            }
            samples.sample_delivery(core, slot.attached_at, batch, &self.counters);
            if let Some(wanted) = mark.filter(|wanted| *now >= wanted.from) {
                batch.mark = mark_in(core, key, wanted.topic);
            }
            if let Some(last) = loan.filter(|_| !has_news)
                && let Some(loan) = live_topics.lend(core, key, slot, cx)
            {
                last.set(loan);
            }
            Poll::Ready(AttachmentStep::Write { now: *now })
        });
        self.begin_renewals(renewals);
        step
    }

    /// Returns why this node ended an attachment, if it did and the client has nothing left to read.
    pub(crate) fn ended(&self, key: AttachmentKey) -> Option<Close> {
        self.locked(|state| {
            let slot = state.slots.get_mut(&key).filter(|slot| slot.final_messages.is_none())?;
            slot.ended.clone().filter(|_| !slot.is_end_held(&state.core))
        })
    }

    /// Waits until this node ends an attachment. Its next step may still have messages.
    pub(crate) fn poll_ended(&self, key: AttachmentKey, cx: &Context<'_>) -> Poll<Close> {
        self.locked(|state| {
            let Some(slot) = state.slots.get_mut(&key) else {
                return Poll::Ready(failing::close());
            };
            if let Some(close) = slot.ended.clone().filter(|_| !slot.is_end_held(&state.core)) {
                return Poll::Ready(close);
            }
            slot.waker = Some(cx.waker().clone());
            Poll::Pending
        })
    }

    /// Returns a mark after everything that an attachment has read, and its position in `topic`: see
    /// [`Core::mark`].
    ///
    /// A mark is a point in a client's messages that the client is asked to confirm. Returns `None` if an earlier mark
    /// is still unconfirmed, or nothing is new.
    pub(crate) fn mark(
        &self,
        key: AttachmentKey,
        topic: Option<&TopicName>,
    ) -> Option<(Mark, Option<Position>)> {
        self.locked(|state| {
            state.take_back(key);
            mark_in(&mut state.core, key, topic)
        })
    }

    /// Returns the session of an attachment, also if it has ended.
    pub(super) fn session_of(&self, key: AttachmentKey) -> Option<SessionId> {
        self.locked(|state| state.slots.get(&key).map(|slot| slot.session))
    }

    /// Removes the messages that filters withhold from a batch. Runs outside the lock, because
    /// filters are application code.
    fn filter(&self, key: AttachmentKey, batch: &mut Batch) {
        if let Some(session) = self.session_of(key) {
            batch.fleeting.retain(|entry| self.filters.deliver(session, entry));
            let mut withheld = Vec::new();
            batch.entries.retain(|entry| {
                let is_delivered = self.filters.deliver(session, entry);
                withheld.extend((!is_delivered).then(|| entry.id()));
                is_delivered
            });
            if !withheld.is_empty() {
                self.with(|core, _| {
                    core.note_withheld(session, withheld);
                    core.note_filtered(key, batch.entries.last().map(|entry| entry.id()));
                });
            }
        }
    }
}

impl AttachmentSlot {
    /// Returns whether the connection's last answers are still on their way to safety. Drops them if they will not be safe.
    fn is_end_held(&mut self, core: &Core) -> bool {
        let safety = self.last_demand.map(|demand| core.safety_of(demand));
        if safety == Some(Safety::Failed)
            && let Some(last) = &mut self.final_messages
        {
            last.acknowledged.clear();
            last.entries.retain(|entry| !entry.is_answer());
        }
        safety == Some(Safety::Pending)
    }
}

/// Sets a mark, which the client is to confirm, after all that a connection has read. Returns it with the marked
/// position in `topic`, if given. Returns `None` if an earlier mark is unconfirmed, or nothing is new.
fn mark_in(
    core: &mut Core,
    key: AttachmentKey,
    topic: Option<&TopicName>,
) -> Option<(Mark, Option<Position>)> {
    let mark = core.mark(key)?;
    Some((mark, topic.and_then(|topic| core.marked(key, topic)).cloned()))
}
