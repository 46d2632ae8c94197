//! Feeds the messages of a session to one client, whatever its transport.
//!
//! A transport repeats these steps:
//!
//! 1. [`Feed::poll`] takes a batch from the topics' logs, and the transport writes it.
//! 2. [`Feed::mark`] sets a mark behind everything that was taken. One mark at a time is open.
//! 3. The transport waits for evidence that the client has received everything before the mark: a
//!    pong, a confirmation, the next poll, or a [`TimedMark`].
//! 4. [`Feed::acknowledge`] moves the session's position to the mark.

use std::{
    cell::Cell,
    ops::{Deref, DerefMut},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::{history::fill_pages, stock::try_detach_after_return};
use crate::{
    base::clock,
    hub::{AttachmentStep, Call, GatedMailbox, HeldPage, Hub, IsIdle, LastLoan, WantedMark},
    id::{PushKey, SessionId, TopicName},
    message::Message,
    proto::{
        Attached, AttachmentKey, Batch, Bookmark, Budget, Choice, Close, Detachment, Entry, Mark,
        Position, Push, PushFacts, wire::postman::Subscribed,
    },
};

/// How much is taken from the logs at once.
pub(crate) const BUDGET: Budget = Budget { messages: 256, bytes: 64 << 10 };

/// A session that is attached to a client. Dropping it detaches the session as after a lost connection.
#[derive(Debug)]
pub(crate) struct Feed {
    hub: Arc<Hub>,
    mailbox: GatedMailbox,
    attached: Attached,
    /// The id of the `Series` of requests that form this connection, for a postman client without a
    /// WebSocket.
    pub(super) series: Option<u64>,
    /// What the client has received in all its topics, if it reports that by a position token.
    pub(super) bookmark: Option<Box<Mutex<Bookmark>>>,
    /// True for a stock client, which the node [disconnects gracefully](super::stock).
    pub(super) is_stock: bool,
    loan: LastLoan,
    is_detached: AtomicBool,
    /// The last value that was passed to [`hold_fleeting`](Self::hold_fleeting).
    holds_fleeting: bool,
    /// The memory of the pages in the last batch. A transport asks for the next batch once it has written that one.
    history_pages: OnceLock<Box<Mutex<Vec<HeldPage>>>>,
}

impl Feed {
    pub(crate) fn new(hub: Arc<Hub>, mailbox: GatedMailbox, attached: Attached) -> Self {
        Self {
            hub,
            mailbox,
            attached,
            series: None,
            bookmark: None,
            is_stock: false,
            loan: Default::default(),
            is_detached: Default::default(),
            holds_fleeting: false,
            history_pages: OnceLock::new(),
        }
    }

    /// Detaches the session, which its client may resume. Only the first call has an effect.
    pub(crate) fn detach(&self, why: Detachment) {
        self.detach_for(why, None);
    }

    /// Like [`detach`](Self::detach), but keeps the session for `at_most`.
    pub(super) fn detach_for(&self, why: Detachment, at_most: Option<Duration>) {
        if !self.is_detached.swap(true, Ordering::Relaxed) {
            self.hub.detach_for(self.key(), why, at_most);
        }
    }

    /// Takes the next batch of messages for the client, within `budget`, with the current time. Reports the batch's
    /// gaps to the handler, and fills in the page where a message answers a request for history. Unless there is
    /// [more](Batch::more), the task is woken once there is another batch. `mark` asks for a mark, a point in the
    /// delivery that the client can confirm. It is made right after the batch, before the core can change.
    ///
    /// The batch leaves out the messages that the client's position token covers, and may be empty for that reason.
    ///
    /// # Errors
    ///
    /// The session is over, or another connection has taken it over.
    #[inline]
    pub(crate) fn poll(
        &self,
        budget: Budget,
        mark: Option<WantedMark<'_>>,
        cx: &Context<'_>,
    ) -> Poll<Result<(PooledBatch, Instant), Close>> {
        let mut batch = PooledBatch(Some(SPARE_BATCH.take().unwrap_or_default()));
        if let Some(history_pages) = self.history_pages.get() {
            history_pages.lock().clear();
        }
        let reader = (self.key(), &self.loan);
        let step = ready!(self.hub.poll_step(reader, budget, mark, &mut batch, cx));
        if let (Some(bookmark), AttachmentStep::Write { now }) = (&self.bookmark, &step) {
            // This removes what the position token covers, and records the rest as sent.
            bookmark.lock().send(&mut batch.entries, self.attached.resumed, *now);
        }
        for entry in batch.entries.iter_mut().filter(|entry| entry.has_pages()) {
            let page_memory = &mut self.history_pages.get_or_init(Box::default).lock();
            if let Some(filled) = fill_pages(&self.hub, self.session(), entry, page_memory) {
                *entry = filled;
            }
        }
        for gap in &batch.gaps {
            self.mailbox.post(Call::Gap(gap.clone()));
        }
        Poll::Ready(match step {
            AttachmentStep::Write { now } => Ok((batch, now)),
            AttachmentStep::End(close) => Err(close),
        })
    }

    /// Sets whether ephemeral messages stay in the client's queue, instead of being part of the next batches. Only a
    /// change takes the core's lock.
    pub(super) fn hold_fleeting(&mut self, is_held: bool) {
        if self.holds_fleeting != is_held {
            self.holds_fleeting = is_held;
            self.hub.with(|core, _| core.hold_fleeting(self.key(), is_held));
        }
    }

    /// Passes a push of the client to the core, and runs its handler in this task until that has to wait.
    ///
    /// # Errors
    ///
    /// The client may only read.
    pub(crate) fn push_and_run(&self, key: &PushKey, message: &Message) -> Result<Push, Close> {
        self.check_push(key, message)?;
        let (facts, no_post) = (PushFacts::of_key(key), None);
        Ok(self.mailbox.call_returned_by(|IsIdle(is_idle)| {
            let running = self.hub.begin_run();
            let (push, begun) = self.hub.with(|core, now| {
                let push = core.push_for(self.key(), no_post, key, message, facts, now);
                let may_begin = is_idle && push == Push::Accepted;
                (push, if may_begin { core.begin_accepted(self.key(), now) } else { None })
            });
            (push, begun.map(|begun| Call::Begun(Box::new(begun), running)))
        }))
    }

    /// Passes a client's push to the core, and returns whether it is accepted, deferred or refused. `facts` is what the
    /// transport knows about the push beyond its key. Fails if the push is a write, and the client may only read.
    #[cfg(any(feature = "grpc", feature = "sim", feature = "socketio"))]
    pub(crate) fn push_with(
        &self,
        key: &PushKey,
        message: &Message,
        facts: PushFacts,
    ) -> Result<Push, Close> {
        self.check_push(key, message)?;
        let no_post = None;
        Ok(self.hub.with(|core, now| core.push_for(self.key(), no_post, key, message, facts, now)))
    }

    fn check_push(&self, key: &PushKey, message: &Message) -> Result<(), Close> {
        if super::request::received::is_write(key, message) {
            self.mailbox.check_write()
        } else {
            Ok(())
        }
    }

    /// Sets a mark after all messages taken so far, and returns it with its position in `topic`.
    /// Returns `None` if a mark is still unacknowledged or nothing was taken since the last one.
    pub(crate) fn mark(&self, topic: Option<&TopicName>) -> Option<(Mark, Option<Position>)> {
        let mark = self.hub.mark(self.key(), topic)?;
        if let Some(bookmark) = &self.bookmark {
            bookmark.lock().mark();
        }
        Some(mark)
    }

    /// Does the same as [`mark`](Self::mark), for a client that is not told the mark's position.
    pub(super) fn mark_without_position(&self) -> Option<Mark> {
        self.mark(None).map(|(mark, _)| mark)
    }

    /// Does the same as [`poll`](Self::poll), but asks for no mark.
    #[inline]
    pub(super) fn poll_without_mark(
        &self,
        budget: Budget,
        cx: &Context<'_>,
    ) -> Poll<Result<(PooledBatch, Instant), Close>> {
        self.poll(budget, None, cx)
    }

    /// Records that the client has everything before `mark`. A mark that is not open has no effect.
    pub(crate) fn acknowledge(&self, mark: Mark) {
        self.hub.with(|core, _| core.acknowledge(self.key(), mark));
    }

    /// Returns true if a client with this token has all messages up to the unacknowledged mark, or if there is no
    /// such mark. `topic` is that of its path.
    pub(super) fn has_reached_mark(&self, topic: &TopicName, token: &Position) -> bool {
        let has_path = self.hub.read(|core| {
            core.marked(self.key(), topic).is_none_or(|marked| token.includes(marked))
        });
        has_path
            && self.bookmark.as_ref().is_none_or(|bookmark| bookmark.lock().has_reached_mark(token))
    }

    /// Returns true if a client with this token has read its other topics on another node since it came here.
    pub(super) fn is_behind(&self, token: &Position) -> bool {
        self.bookmark.as_ref().is_some_and(|bookmark| bookmark.lock().is_behind(token))
    }

    /// Returns the client's [token](Bookmark) after all messages read for it so far. `topic` is that of its path.
    pub(super) fn token(&self, topic: &TopicName) -> Option<String> {
        token_of(&self.position(topic)?)
    }

    /// Returns, for each of `entries`, the position token with which the client can resume after that message.
    /// `entries` must be those of the last batch: the tokens are computed backwards from the position after it. All are
    /// `None` if the client uses no tokens, or its connection has lost the session.
    pub(super) fn tokens(&self, topic: &TopicName, entries: &[Arc<Entry>]) -> Vec<Option<String>> {
        let mut tokens = vec![None; entries.len()];
        if let Some((mut position, bookmark)) = self.position(topic).zip(self.bookmark.as_ref()) {
            let bookmark = bookmark.lock();
            for (token, entry) in tokens.iter_mut().zip(entries).rev() {
                *token = token_of(&position);
                bookmark.step_back(&mut position, entry);
            }
        }
        tokens
    }

    /// Returns the position from which the client can resume `topic` once it has received all that was passed to its
    /// transport. Returns `None` if there is none, or if this connection no longer has the session.
    fn position(&self, topic: &TopicName) -> Option<Position> {
        let sent_position = self.hub.read(|core| {
            core.session_of(self.key())?;
            Some(core.given(self.key(), topic).cloned())
        })?;
        match &self.bookmark {
            Some(bookmark) => bookmark.lock().token(sent_position.as_ref()),
            None => sent_position,
        }
    }

    /// Returns whether the client's session `earlier` has accepted a push that is new to this one.
    pub(super) fn had_push(&self, earlier: SessionId, key: &PushKey) -> bool {
        let now = clock::now();
        self.hub.read(|core| core.replica().had_push(self.session(), earlier, key, now))
    }

    /// Returns whether the session is bound to a browser's cookie.
    pub(super) fn is_bound(&self) -> bool {
        self.hub.read(|core| {
            let session = core.replica().session(self.session());
            session.is_some_and(|session| session.holder.browser.is_some())
        })
    }

    /// Returns the session's channels, each with a flag that is true if the application has joined the session to it.
    pub(super) fn subscribed(&self) -> Subscribed {
        let session = self.session();
        self.hub.read(|core| {
            let with_choice = |topic| {
                let choice = core.replica().choice(session, &topic);
                (topic, choice.is_some_and(|choice| choice.has(Choice::APPLICATION)))
            };
            core.replica().channels_of(session).into_iter().map(with_choice).collect()
        })
    }

    /// Closes the session for good.
    pub(crate) fn close(&self) {
        self.hub.with(|core, now| core.close_from(self.key(), now));
    }

    /// Returns why this node ended the attachment, if it did.
    pub(crate) fn ended(&self) -> Option<Close> {
        self.hub.ended(self.key())
    }

    /// Returns whether a recheck has ended this connection, or has left it open only for an answer.
    #[cfg(any(feature = "grpc", feature = "socketio"))]
    pub(super) fn is_ending_for_recheck(&self) -> bool {
        self.hub.is_ending_for_recheck(self.key())
    }

    pub(crate) fn hub(&self) -> &Arc<Hub> {
        &self.hub
    }

    pub(crate) fn mailbox(&self) -> &GatedMailbox {
        &self.mailbox
    }

    pub(crate) fn attached(&self) -> &Attached {
        &self.attached
    }

    pub(crate) fn key(&self) -> AttachmentKey {
        self.attached.key
    }

    pub(crate) fn session(&self) -> SessionId {
        self.attached.session
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        let is_awaited =
            self.is_stock && !*self.is_detached.get_mut() && try_detach_after_return(self);
        if !is_awaited {
            self.detach(Detachment::Lost);
        }
    }
}

/// Returns the token of a position, unless it is too long for the client to send it back.
pub(super) fn token_of(position: &Position) -> Option<String> {
    Some(position.token()).filter(|token| token.len() <= Position::MAX_TOKEN_CHARS)
}

/// A batch whose memory the thread reuses once this is dropped, so that no client keeps a buffer.
#[derive(Debug)]
pub(crate) struct PooledBatch(Option<Box<Batch>>);

thread_local! {
    static SPARE_BATCH: Cell<Option<Box<Batch>>> = const { Cell::new(None) };
}

impl PooledBatch {
    pub(super) fn has_only_presence(&self) -> bool {
        let Batch { entries, fleeting, gaps, acknowledged, presence, .. } = &**self;
        presence.is_some()
            && entries.is_empty()
            && fleeting.is_empty()
            && gaps.is_empty()
            && acknowledged.is_empty()
    }
}

impl Deref for PooledBatch {
    type Target = Batch;

    fn deref(&self) -> &Batch {
        self.0.as_ref().expect("only `drop` takes the batch")
    }
}

impl DerefMut for PooledBatch {
    fn deref_mut(&mut self) -> &mut Batch {
        self.0.as_mut().expect("only `drop` takes the batch")
    }
}

impl Drop for PooledBatch {
    /// Empties the batch, and keeps it as this thread's spare, so that the next batch reuses its memory.
    fn drop(&mut self) {
        self.entries.clear();
        self.fleeting.clear();
        self.gaps.clear();
        self.acknowledged.clear();
        self.presence = None;
        self.hurry = false;
        self.shows_life = false;
        let _ = SPARE_BATCH.try_with(|spare| spare.set(self.0.take())); // The thread may be ending.
    }
}

/// The open mark of a client that sends no confirmations. The node acknowledges the mark itself
/// once the connection has outlasted a timeout that would have revealed a loss.
#[derive(Debug)]
pub(super) struct TimedMark {
    open: Option<(Mark, Instant)>,
    loss_timeout: Duration,
}

impl TimedMark {
    /// A bit longer than the TCP timeout for unacknowledged data.
    pub(super) const LOSS_TIMEOUT: Duration = Duration::from_secs(32);

    /// Creates the mark for a connection whose loss is detected within `loss_timeout`.
    pub(super) fn new(loss_timeout: Duration) -> Self {
        Self { open: None, loss_timeout }
    }

    /// Sets a mark after all messages taken so far, unless a mark is still unacknowledged.
    pub(super) fn start(&mut self, feed: &Feed) {
        if self.open.is_none() {
            self.open =
                feed.mark_without_position().map(|mark| (mark, clock::now() + self.loss_timeout));
        }
    }

    /// Acknowledges the open mark, and sets the next one.
    pub(super) fn acknowledge(&mut self, feed: &Feed) {
        if let Some((mark, _)) = self.open.take() {
            feed.acknowledge(mark);
            self.start(feed);
        }
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.open.map(|(_, due)| due)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::pin::Pin;

    use super::*;
    use crate::{
        base::Tasks,
        hub::{AccessPermit, BoundHandler, Mailbox},
        id::NodeId,
        proto::CoreLimits,
        server::Negotiation,
    };

    pub(crate) const SESSION: SessionId = SessionId::from_bits(7);

    struct Nobody;

    impl BoundHandler for Nobody {
        fn call(
            &self,
            _: Call,
        ) -> Pin<Box<dyn Future<Output = Result<(), crate::proto::CallError>> + Send + '_>>
        {
            Box::pin(async { Ok(()) })
        }

        fn end(&self, _: Close) {}
    }

    pub(crate) fn path() -> TopicName {
        TopicName::parse("/chat").unwrap()
    }

    /// Attaches a client with this query to a new node, whose handler does nothing.
    pub(crate) fn connect(query: &str) -> (Feed, Negotiation) {
        let tasks = Tasks::default();
        let hub = Hub::new(NodeId::from_bits(1), CoreLimits::default(), tasks.clone());
        let uri = format!("/chat?{query}").parse().unwrap();
        let asked = Negotiation::read(&uri, &http::HeaderMap::new()).unwrap();
        let attached =
            hub.attach(None, SESSION, &AccessPermit::unchecked("/chat"), asked.connection(), None);
        (
            Feed::new(
                Arc::new(hub),
                GatedMailbox::unchecked(Arc::new(Mailbox::new(Nobody, tasks))),
                attached,
            ),
            asked,
        )
    }
}
