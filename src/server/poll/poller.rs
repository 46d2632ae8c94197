//! Serves a session whose client polls, and keeps its state from one poll to the next.
//!
//! ```text
//!            a poll comes           there is something, or it took long
//!    Away ------------------> Parked ----------------------------------> Away
//!      |                        |
//!      | too long               | a newer poll comes: the older one ends
//!      v                        v
//!     gone                    Parked
//! ```
//!
//! An answer is kept until the next poll, because only that shows that the answer has arrived. But
//! the next poll proves nothing if the answer was not fetched completely. It also proves nothing if
//! the client has dropped the connection of that answer, which it would have used again. In both
//! cases the session is attached again, and continues after what was acknowledged before.
//!
//! A postman client reports which answers it has received, in a [`Series`] of polls. It confirms in
//! separate posts which messages its application has.
//!
//! A client that drops a poll has lost its connection, so its session is detached at once. The node
//! that it comes back to then knows of the loss, and greets the client accordingly.

use std::{
    collections::{HashMap, hash_map::Entry},
    mem,
    sync::{Arc, Weak},
    task::{Context, Poll, Waker},
    time::{Duration, Instant},
};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

use crate::{
    base::{Tasks, clock},
    id::{SessionId, TopicName},
    proto::{Bookmark, Budget, Close, CloseCode, Detachment, Mark, Position},
    server::{Feed, feed::PooledBatch, mark_timer::PostedMarks, request::received::TIME_PER_BYTE},
};

/// How long a client may take from the end of an answer to its next poll. After that, its connection counts as lost.
const AWAY_TIMEOUT: Duration = Duration::from_secs(10);

/// A session whose client polls.
#[derive(Debug)]
pub(in crate::server) struct Poller {
    feed: Feed,
    path: TopicName,
    /// True if the last answer counts as lost when the client closes the connection that carried it. False for
    /// a client that closes its connection after every poll.
    watches_connection: bool,
    /// The position that the client sent when it attached. It may name nodes that this node will never know.
    attached_at: Option<Position>,
    state: Mutex<PollerState>,
}

#[derive(Debug)]
struct PollerState {
    /// The number of polls so far. Only the newest is answered.
    newest_poll: u64,
    /// The number of answers so far. The client of a series counts them too.
    answers_sent: u64,
    /// The task of the newest poll, while it waits.
    parked_waker: Option<Waker>,
    /// When the client's last poll ended, if none is open.
    away_since: Option<Instant>,
    /// How long the last answer may be on its way. Proxies and the kernel hide its progress.
    download_time: Duration,
    /// The answer to the last poll.
    last_answer: LastAnswer,
    /// The marks that the client of a series must confirm. The next poll repeats one, if that is due.
    marks: PostedMarks,
    /// True if the client has dropped a poll, so that the session is detached, or if a poll has returned the session's
    /// end.
    is_dropped: bool,
}

/// The last answer, and whether it may have arrived.
#[derive(Debug, Default)]
struct LastAnswer {
    /// The mark after the messages in the answer, if it had any.
    mark: Option<Mark>,
    /// True until the client has fetched the whole answer.
    is_incomplete: bool,
    /// The connection that carried the answer, if the client would use it again.
    connection: Option<Connection>,
}

/// A reference to a connection, which is dead once the connection is closed.
pub(in crate::server) type Connection = Weak<dyn Send + Sync>;

/// The error of a poll whose client may have missed the last answer. The variant says how to recover.
#[derive(Clone, Copy, Debug)]
pub(in crate::server) enum MissedAnswer {
    /// The session must be attached again.
    Attachment {
        /// True if a dropped connection still proves a lost answer. It proves nothing for a client
        /// that drops every connection.
        watches_connection: bool,
    },
    /// The client must begin a new series.
    Series,
}

/// The result of waiting for something to send.
#[derive(Debug)]
pub(in crate::server) enum Polled {
    /// A batch, a mark that the client of a series must confirm, or both.
    Some(Option<PooledBatch>, Option<(Mark, Option<Position>)>),
    /// A newer poll has come.
    Superseded,
    /// The session is over, or another connection has taken it over.
    Ended(Close),
}

/// The number of a poll within its session.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::server) struct PollNumber(u64);

impl PollNumber {
    pub(in crate::server) fn is_first(self) -> bool {
        self.0 == 1
    }
}

/// A poll that was accepted.
#[derive(Clone, Copy, Debug)]
pub(in crate::server) struct AcceptedPoll {
    pub(in crate::server) number: PollNumber,
    /// True if the previous poll was still open. A client sends one poll at a time, so it has lost
    /// that poll's connection.
    pub(in crate::server) is_reconnect: bool,
}

impl Poller {
    /// Creates the poller of an attached session. `watches_connection` is true if a connection that the client
    /// dropped proves that it did not get its answer.
    pub(in crate::server) fn new(
        feed: Feed,
        path: TopicName,
        watches_connection: bool,
        attached_at: Option<Position>,
    ) -> Self {
        let state = PollerState {
            newest_poll: 0,
            answers_sent: 0,
            parked_waker: None,
            away_since: Some(clock::now()),
            download_time: Duration::ZERO,
            last_answer: LastAnswer::default(),
            marks: PostedMarks::default(),
            is_dropped: false,
        };
        Self { feed, path, watches_connection, attached_at, state: Mutex::new(state) }
    }

    /// Lets the client of a series confirm late.
    pub(in crate::server) fn allow_delayed_confirmation(&self) {
        let is_patient = self.feed.series.is_some();
        self.state.lock().marks = PostedMarks::new(&self.feed, is_patient);
    }

    /// Returns when an open poll should be answered with a mark, because no further message has come to carry it.
    pub(super) fn mark_due(&self) -> Option<Instant> {
        self.state.lock().marks.due()
    }

    pub(in crate::server) fn path(&self) -> &TopicName {
        &self.path
    }

    pub(in crate::server) fn feed(&self) -> &Feed {
        &self.feed
    }

    /// Returns true if the session is over, detached, or attached elsewhere.
    pub(in crate::server) fn is_over(&self) -> bool {
        // A client that is thrown out between two polls of a series learns that from the next one.
        let is_for_next_poll = |close: &Close| {
            self.feed.series.is_some()
                && matches!(close.code, CloseCode::Forbidden | CloseCode::Policy)
        };
        self.state.lock().is_dropped
            || self.feed.ended().is_some_and(|close| !is_for_next_poll(&close))
    }

    /// Returns true if the client has stayed away for too long, or the session is over and has no
    /// open poll.
    pub(in crate::server) fn is_gone(&self, now: Instant) -> bool {
        let PollerState { away_since, download_time: transit, .. } = *self.state.lock();
        away_since.is_some_and(|since| now >= since + transit + AWAY_TIMEOUT || self.is_over())
    }

    /// Extends the deadline for the client's next poll by the time to download an answer of `bytes`.
    pub(in crate::server) fn allow_download_time(&self, number: PollNumber, bytes: usize) {
        let mut state = self.state.lock();
        if state.newest_poll == number.0 {
            state.download_time = TIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
        }
    }

    /// Begins a poll, and ends the previous one if it still waits. Checks that the client has the last answer: by its
    /// count of answers if it numbers its polls (`series`), and otherwise by its `position` or its connection.
    ///
    /// # Errors
    ///
    /// [`MissedAnswer`] if the session cannot continue here.
    pub(in crate::server) fn begin(
        &self,
        position: Option<&Position>,
        series: Option<Series>,
    ) -> Result<AcceptedPoll, MissedAnswer> {
        let mut state = self.state.lock();
        if state.is_dropped || self.feed.series != series.map(|series| series.name) {
            return Err(MissedAnswer::Attachment { watches_connection: self.watches_connection });
        }
        match series {
            Some(series) if series.answers_received != state.answers_sent => {
                return Err(MissedAnswer::Series);
            }
            Some(_) => {}
            None => {
                // The client is back, so a poll on another node no longer confirms the last answer.
                let implies_ack = false;
                self.feed.hub().with(|core, _| core.set_implied(self.feed.key(), implies_ack));
                self.acknowledge_last_answer(mem::take(&mut state.last_answer), position)?;
            }
        }
        Ok(self.enter(state))
    }

    /// Begins the first poll.
    pub(in crate::server) fn start(&self) -> AcceptedPoll {
        self.enter(self.state.lock())
    }

    /// Numbers a new poll, and wakes the parked one so that it ends as superseded.
    fn enter(&self, mut state: MutexGuard<'_, PollerState>) -> AcceptedPoll {
        state.newest_poll += 1;
        state.away_since = None;
        let is_away = false;
        self.feed.hub().with(|core, _| core.set_away(self.feed.key(), is_away));
        let number = PollNumber(state.newest_poll);
        let parked_waker = state.parked_waker.take();
        drop(state);
        let is_reconnect = parked_waker.is_some();
        if let Some(waker) = parked_waker {
            waker.wake();
        }
        AcceptedPoll { number, is_reconnect }
    }

    /// Keeps the topics in which a client is behind out of the first answer of a series. If each poll reaches another
    /// node, their unconfirmed messages would otherwise fill every answer.
    pub(super) fn carry_pause_over(&self, number: PollNumber, paused: &[TopicName]) {
        let paused = match (self.feed.series, number.0) {
            (Some(_), 1) if !paused.is_empty() => paused,
            (Some(_), 2) => &[],
            _ => return,
        };
        self.feed.hub().with(|core, _| core.pause_before_first_mark(self.feed.key(), paused));
    }

    /// Counts an answer that contains no messages. Returns false if the poll is not the newest, and
    /// so must not give this answer.
    pub(in crate::server) fn try_count_answer(&self, number: PollNumber) -> bool {
        let mut state = self.state.lock();
        let is_newest = state.newest_poll == number.0;
        state.answers_sent += u64::from(is_newest);
        is_newest
    }

    /// Acknowledges the messages of the last `answer`, if the client has received it. The client's `position`
    /// shows that. Without one, the answer must have been fetched whole, on a connection that is still open. Fails if
    /// the client may lack the answer, or is ahead of this node: the session must then be attached again.
    fn acknowledge_last_answer(
        &self,
        answer: LastAnswer,
        position: Option<&Position>,
    ) -> Result<(), MissedAnswer> {
        if let Some(mark) = answer.mark {
            let is_dropped =
                answer.connection.is_some_and(|connection| connection.strong_count() == 0);
            let has_arrived = match position {
                Some(position) => self.feed.has_reached_mark(&self.path, position),
                None => !answer.is_incomplete && !is_dropped,
            };
            if !has_arrived {
                return Err(MissedAnswer::Attachment {
                    watches_connection: self.watches_connection && !is_dropped,
                });
            }
            self.feed.acknowledge(mark);
        }
        let Some(token) = position else { return Ok(()) };
        let position = &Bookmark::path_part(token);
        let is_ahead_in_other_topics = self.feed.is_behind(token);
        self.feed.hub().with(|core, _| {
            // A client that is ahead of what this node sent has polled another node. Attaching it
            // again waits until this node has those messages, which avoids duplicates.
            let is_ahead = is_ahead_in_other_topics
                || core
                    .given(self.feed.key(), &self.path)
                    .is_some_and(|sent| !sent.includes(position));
            // The position with which it has attached is exempt: it may name nodes that this one will never know.
            if is_ahead && self.attached_at.as_ref() != Some(token) {
                return Err(MissedAnswer::Attachment {
                    watches_connection: self.watches_connection,
                });
            }
            if answer.mark.is_none() {
                core.resume_at(self.feed.session(), &self.path, position);
            }
            Ok(())
        })
    }

    /// Waits for a batch or a request to confirm, as the answer to the poll `number`. Records the answer so that the
    /// next poll can prove its arrival: by a count if the client numbers its polls (`series`), and otherwise by a mark
    /// after its messages and by `connection`, which will carry it.
    pub(in crate::server) fn poll(
        &self,
        number: PollNumber,
        budget: Budget,
        connection: Option<&Connection>,
        cx: &Context<'_>,
    ) -> Poll<Polled> {
        let mut state = self.state.lock();
        if state.newest_poll != number.0 {
            return Poll::Ready(Polled::Superseded);
        }
        state.parked_waker = None;
        let batch = match self.feed.poll_without_mark(budget, cx) {
            Poll::Ready(Ok((mut batch, now))) => {
                let was_hurried = batch.hurry;
                state.marks.handle_batch(&mut batch, now);
                // A batch that has only asked for a mark is no answer.
                let is_answer = !was_hurried || !batch.is_empty();
                if !is_answer && batch.more {
                    cx.waker().wake_by_ref();
                }
                is_answer.then_some(batch)
            }
            Poll::Ready(Err(close)) => {
                state.is_dropped = true;
                return Poll::Ready(Polled::Ended(close));
            }
            Poll::Pending => None,
        };
        let confirmation_request =
            self.feed.series.and_then(|_| state.marks.ask(&self.feed, &self.path));
        if batch.is_none() && confirmation_request.is_none() {
            state.parked_waker = Some(cx.waker().clone());
            return Poll::Pending;
        }
        if self.feed.series.is_some() {
            state.answers_sent += 1;
        } else {
            let connection = connection.filter(|_| self.watches_connection).cloned();
            let mark = self.feed.mark_without_position();
            state.last_answer = LastAnswer { mark, is_incomplete: true, connection };
        }
        Poll::Ready(Polled::Some(batch, confirmation_request))
    }

    /// Undoes the counting of an answer whose content is held back for a later answer.
    pub(in crate::server) fn uncount_answer(&self) {
        let mut state = self.state.lock();
        state.answers_sent = state.answers_sent.saturating_sub(1);
    }

    /// Acknowledges a batch that produced no output for the client, so that it does not stay pending.
    pub(in crate::server) fn skip(&self) {
        if let Some(mark) = mem::take(&mut self.state.lock().last_answer).mark {
            self.feed.acknowledge(mark);
        }
    }

    /// Ends a poll. `is_whole` is true if the client has fetched the whole answer. Otherwise the
    /// client counts as gone. `implies_ack` is true if the client polls again only after it has
    /// received the answer.
    pub(in crate::server) fn leave(&self, number: PollNumber, is_whole: bool, implies_ack: bool) {
        let mut state = self.state.lock();
        if state.newest_poll == number.0 {
            state.parked_waker = None;
            state.away_since = Some(clock::now());
            state.last_answer.is_incomplete &= !is_whole;
            if !is_whole {
                state.is_dropped = true;
                self.feed.detach(Detachment::Lost);
            } else {
                // Otherwise this node would claim the session back, and so end the client's next poll on another node.
                self.feed.hub().with(|core, _| {
                    let is_away = true;
                    core.set_away(self.feed.key(), is_away);
                    core.set_implied(self.feed.key(), implies_ack);
                });
            }
        }
    }
}

/// How often to look for clients that have stopped polling.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

/// How many sessions the sweep checks before it yields to other tasks. Detaching them takes about 0.1 ms.
const SWEEP_SLICE: usize = 16;

/// The sessions of this node whose clients poll.
///
/// Between two polls, a client counts as connected: its session stays attached, and messages wait
/// for the next poll. Only a client that stays away is detached.
#[derive(Debug, Default)]
pub(in crate::server) struct Polls {
    by_session: Mutex<HashMap<SessionId, Arc<Poller>>>,
    /// Wakes the sweep task when a session begins to poll, in case there was none before.
    poller_added: Notify,
}

impl Polls {
    /// Adds a session that begins to poll here. It replaces an older one with the same id.
    pub(in crate::server) fn insert(&self, session: SessionId, poller: Arc<Poller>) {
        let mut by_session = self.by_session.lock();
        if poller.is_over() {
            return; // A later poll may have overtaken this one, and must not be replaced.
        }
        let replaced = by_session.insert(session, poller);
        drop(by_session);
        drop(replaced); // Detaches the session after the lock was released.
        self.poller_added.notify_one();
    }

    /// Returns the session of a client that has polled here before, unless the session is over.
    pub(in crate::server) fn find(
        &self,
        session: SessionId,
        path: &TopicName,
    ) -> Option<Arc<Poller>> {
        let poller = self.by_session.lock().get(&session).cloned()?;
        (poller.path() == path && !poller.is_over()).then_some(poller)
    }

    /// Detaches the sessions of clients that have stopped polling. Runs until the node shuts down.
    pub(in crate::server) async fn sweep(&self, tasks: &Tasks) {
        while !tasks.is_cancelled() {
            let is_idle = self.by_session.lock().is_empty();
            tokio::select! {
                biased;
                () = tasks.cancelled() => {}
                () = self.poller_added.notified(), if is_idle => {}
                () = tokio::time::sleep(SWEEP_EVERY), if !is_idle => self.remove_gone().await,
            }
        }
        let left = std::mem::take(&mut *self.by_session.lock());
        drop(left);
    }

    /// Removes the sessions whose clients are gone. Works in slices, so that polls and other tasks can run in
    /// between: 100,000 sessions take a tenth of a second.
    async fn remove_gone(&self) {
        let now = clock::now();
        let sessions: Vec<_> = self.by_session.lock().keys().copied().collect();
        for slice in sessions.chunks(SWEEP_SLICE) {
            let remove = |&session| match self.by_session.lock().entry(session) {
                Entry::Occupied(poller) if poller.get().is_gone(now) => Some(poller.remove()),
                _ => None,
            };
            slice.iter().filter_map(remove).for_each(drop); // Detaches after the lock was released.
            tokio::task::yield_now().await;
        }
    }
}

/// The id of a series, and a request's place in it. A series is one logical connection: an event stream
/// or polls, together with posts. The node that begins the series sends the id in its greeting.
///
/// A client that has missed an answer begins a new series. So a poll for the next answer proves
/// that all earlier ones have arrived. And a late confirmation, by a post, is not mistaken for one
/// of the client's next connection. A poll that reaches another node than the last one is answered
/// in a new series of that node.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Series {
    /// 64 bits that name the claim with which the series began, written as 16 hexadecimal digits.
    pub(crate) name: u64,
    /// How many answers to polls the client has received.
    pub(crate) answers_received: u64,
}

impl Series {
    /// Reads `<name>.<had>`.
    pub(in crate::server) fn read(text: &str) -> Option<Self> {
        let (name, had) = text.split_once('.')?;
        let is_name = name.len() == 16 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
        let name = u64::from_str_radix(name, 16).ok().filter(|_| is_name);
        let had = had.parse().ok().filter(|_| had.bytes().all(|byte| byte.is_ascii_digit()));
        Some(Self { name: name?, answers_received: had? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        id::{NodeId, Seq},
        proto::Recipients,
        server::feed::{
            BUDGET,
            tests::{SESSION, connect, path},
        },
    };

    const POLLED: crate::Connection = crate::Connection {
        transport: crate::Transport::LongPolling,
        evidence: crate::Evidence::NextRequest,
    };

    fn poller() -> Poller {
        let (feed, _) = connect("X-Atmosphere-Transport=long-polling");
        Poller::new(feed, path(), true, None)
    }

    fn park(poller: &Poller, number: PollNumber) {
        let cx = Context::from_waker(Waker::noop());
        let polled = poller.poll(number, BUDGET, None, &cx);
        assert!(polled.is_pending());
    }

    #[tokio::test]
    async fn a_client_that_drops_a_poll_is_detached_at_once() {
        let poller = poller();
        let begun = poller.start();
        park(&poller, begun.number);
        poller.leave(begun.number, false, true);
        assert!(poller.is_over());
        assert!(poller.begin(None, None).is_err());
        let session = poller.feed().session();
        assert!(
            poller
                .feed
                .hub()
                .attach(
                    Some(session),
                    SessionId::random(),
                    &crate::hub::AccessPermit::unchecked("/chat"),
                    POLLED,
                    None
                )
                .was_gone
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_sweep_removes_absent_clients_in_slices() {
        let polls = Polls::default();
        for _ in 0..SWEEP_SLICE + 1 {
            let poller = poller();
            poller.leave(poller.start().number, true, true);
            polls.insert(SessionId::random(), Arc::new(poller));
        }
        polls.remove_gone().await;
        assert_eq!(polls.by_session.lock().len(), SWEEP_SLICE + 1);
        tokio::time::advance(AWAY_TIMEOUT).await;
        let mut sweep = std::pin::pin!(polls.remove_gone());
        assert!(futures_util::poll!(&mut sweep).is_pending());
        assert_eq!(polls.by_session.lock().len(), 1);
        sweep.await;
        assert!(polls.by_session.lock().is_empty());
    }

    #[tokio::test]
    async fn a_poll_that_replaces_an_open_poll_counts_as_a_reconnect() {
        let poller = poller();
        let first = poller.start();
        assert!(!first.is_reconnect);
        park(&poller, first.number);
        let second = poller.begin(None, None).unwrap();
        assert!(second.is_reconnect);
        poller.leave(first.number, false, true);
        assert!(!poller.is_over(), "the client has a newer poll");
        park(&poller, second.number);
        poller.leave(second.number, true, true);
        assert!(!poller.begin(None, None).unwrap().is_reconnect);
    }

    #[tokio::test]
    async fn a_polling_client_that_is_ahead_of_this_node_must_be_attached_again() {
        for (has_mark, is_ahead) in [(true, true), (true, false), (false, true), (false, false)] {
            let poller = poller();
            let hub = poller.feed.hub();
            hub.with(|core, now| {
                core.join(SESSION, &path(), now).unwrap();
                if has_mark {
                    core.publish(&path(), Recipients::Everyone, "m".into(), now).unwrap();
                }
            });
            let number = poller.start().number;
            let polled = poller.poll(number, BUDGET, None, &Context::from_waker(Waker::noop()));
            assert_eq!(polled.is_ready(), has_mark);
            poller.leave(number, true, false);
            let mut at = hub.read(|core| core.given(poller.feed.key(), &path()).unwrap().clone());
            if is_ahead {
                at.advance(NodeId::from_bits(2), Seq::FIRST.next());
            }
            let is_lost =
                matches!(poller.begin(Some(&at), None), Err(MissedAnswer::Attachment { .. }));
            assert_eq!(is_lost, is_ahead, "the last answer had a mark: {has_mark}");
        }
    }

    #[tokio::test]
    async fn a_position_that_names_an_unknown_node_does_not_cause_repeated_attaching() {
        let at: Position = [(NodeId::from_bits(2), Seq::new(5))].into_iter().collect();
        let poller = Poller { attached_at: Some(at.clone()), ..poller() };
        poller.feed.hub().with(|core, now| core.join(SESSION, &path(), now)).unwrap();
        poller.leave(poller.start().number, true, false);
        assert!(poller.begin(Some(&at), None).is_ok());
    }

    #[tokio::test]
    async fn a_dropped_poll_counts_as_one_lost_connection() {
        let poller = poller();
        let hub = Arc::clone(poller.feed.hub());
        hub.count_statistics(true);
        poller.leave(poller.start().number, false, true);
        drop(poller);
        assert!(hub.statistics().unwrap().detached.contains(&(Detachment::Lost, 1)));
    }

    #[test]
    fn a_series_of_polls_is_parsed_as_an_id_and_a_count() {
        let read = Series::read;
        assert_eq!(read("00000000000000aB.7"), Some(Series { name: 0xab, answers_received: 7 }));
        for text in ["", "ab.7", "00000000000000ab", "00000000000000ab.", "+0000000000000ab.7"] {
            assert_eq!(read(text), None, "{text}");
        }
        assert_eq!(read("00000000000000ab.+7"), None);
    }
}
