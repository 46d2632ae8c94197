//! Topics: named logs of messages, which sessions read.
//!
//! A message is published at once or later, and once or repeatedly.

mod management;
#[cfg(feature = "live")]
pub(crate) mod map;
mod receipt;

use std::{fmt, sync::Arc, time::Duration};

use thiserror::Error;

use crate::{
    hub::{CurrentCall, DryRun, Hub, Incident, NotSafe, Pattern, Refusal, traces::traced},
    id::{Cause, InvalidPushKey, InvalidTopicName, PushKey, SessionId, TopicName},
    message::{JsonError, Message},
    proto::{
        self, Accounting, HandlerRun, Level, Reach, Recipients, Refused,
        streams::STREAMS,
        wire::{MAX_MESSAGE_BYTES, channels::USERS, maps},
    },
};

pub use management::{ClosureError, JoinError, ResumeError, WithdrawError};
pub use receipt::{MessageReport, NoDisk, Receipt, Stored};

/// A handle to a topic. Cheap to clone: a clone is the same topic.
///
/// A topic need not be created: it exists on every node as soon as a message is published to it or a
/// session joins it. It is removed once it has no sessions and no messages.
#[derive(Clone)]
#[doc(alias = "channel", alias = "room", alias = "Broadcaster")]
pub struct Topic {
    name: TopicName,
    pub(crate) hub: Arc<Hub>,
}

impl Topic {
    pub(crate) fn new(name: TopicName, hub: Arc<Hub>) -> Self {
        Self { name, hub }
    }

    /// Returns the topic that the application names. Warns if it has probably forgotten the slash of a channel.
    pub(crate) fn named(name: &str, hub: &Arc<Hub>) -> Result<Self, InvalidTopicName> {
        let name = TopicName::parse(name)?;
        if !name.starts_with(['/', '@']) && hub.gate().channels.covers(&format!("/{name}")) {
            let why = format_args!("the channel is /{name}");
            hub.warnings().note(Incident::TopicName, &name, why);
        }
        Ok(Self::new(name, Arc::clone(hub)))
    }

    /// Publishes a message to every session in the topic, on every node.
    ///
    /// Unlike `emit`, this returns as soon as this node has the message, which takes no network round trip. The
    /// [`Receipt`] waits for more, and so does a [batch](crate::ClusterHandle::batch).
    ///
    /// Messages published on one node reach every session in the order in which they were
    /// published. Messages from different nodes may reach different sessions in different orders.
    ///
    /// In a handler that takes `Tx`, the message is published only after the commit. Its receipt then names no message,
    /// and waits for nothing.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was published.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing was published.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(node: exosphere::Node) -> Result<(), exosphere::Error> {
    /// let prices = node.topic("prices/EURUSD")?;
    /// let receipt = prices.publish("1.0843").await?;
    /// println!("published as {}", receipt.id());
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "broadcast")]
    pub async fn publish(&self, message: impl Into<Message>) -> Result<Receipt, PublishError> {
        self.hub.until_first_write().await;
        self.publish_for(Recipients::Everyone, message.into())
    }

    /// Publishes a message to the given sessions of the topic, at most 1,000.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was published.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing was published.
    pub async fn publish_to(
        &self,
        sessions: impl IntoIterator<Item = SessionId>,
        message: impl Into<Message>,
    ) -> Result<Receipt, PublishError> {
        self.hub.until_first_write().await;
        self.publish_for(Recipients::only(sessions), message.into())
    }

    /// Publishes a message to all sessions of the topic except the given ones, at most 1,000.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was published.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing was published.
    pub async fn publish_except(
        &self,
        sessions: impl IntoIterator<Item = SessionId>,
        message: impl Into<Message>,
    ) -> Result<Receipt, PublishError> {
        self.hub.until_first_write().await;
        self.publish_for(Recipients::except(sessions), message.into())
    }

    /// Publishes a message, unless one was published to this topic with the same key, on any node.
    ///
    /// Returns the receipt of the first message. So a caller that does not know whether it has published, for
    /// example because its node died, can publish again. `key` is any text of 1 to 128 bytes, such as the id
    /// of a row in a database.
    ///
    /// The cluster remembers a key for 10 minutes, and the last 655,360 keys of all topics together. A node recognizes
    /// the keys that have reached it: await [`Receipt::stored`] to know that another node has this one. If two nodes
    /// publish with one key at the same moment, each client gets one of the two messages. A client that moves between
    /// these nodes can get both. So can a client that later polls both nodes without a session.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was published now. A message that was refused does not use up its key.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing was published.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(node: exosphere::Node) -> Result<(), exosphere::Error> {
    /// let orders = node.topic("/orders")?;
    /// let first = orders.publish_once("order 17", "paid").await?;
    /// let again = orders.publish_once("order 17", "paid").await?;
    /// assert_eq!(first.id(), again.id());
    /// # Ok(())
    /// # }
    /// ```
    pub async fn publish_once(
        &self,
        key: &str,
        message: impl Into<Message>,
    ) -> Result<Receipt, PublishError> {
        self.hub.until_first_write().await;
        self.publish_as(Identity::Key(key.parse()?), Recipients::Everyone, message.into())
    }

    /// Returns the name of this topic.
    pub fn name(&self) -> &TopicName {
        &self.name
    }

    /// Returns whether a session is in this topic, as far as this node knows.
    #[cfg(feature = "control")]
    pub(crate) fn is_read_by(&self, session: SessionId) -> bool {
        self.read(|topic| topic.members.get(&session).is_some_and(|member| member.until.is_none()))
    }

    /// Returns whether any session is in this topic, as far as this node knows.
    #[cfg(feature = "control")]
    pub(crate) fn is_read(&self) -> bool {
        self.read(|topic| topic.members.values().any(|member| member.until.is_none()))
    }

    /// Waits until no session reads this topic, as far as this node knows.
    #[cfg(feature = "control")]
    pub(crate) async fn until_unread(&self) {
        self.hub.until(|| !self.is_read()).await;
    }

    /// Returns the sessions in this topic, on all nodes, as far as this node knows.
    pub fn members(&self) -> Vec<SessionId> {
        self.read(|topic| topic.members.keys().copied().collect())
    }

    /// Returns the sessions within a range of ids that are in this topic and have not left it.
    #[cfg(feature = "socketio")]
    pub(crate) fn readers(&self, among: impl std::ops::RangeBounds<SessionId>) -> Vec<SessionId> {
        self.read(|topic| {
            let readers = topic.members.range(among).filter(|(_, member)| member.until.is_none());
            readers.map(|(&session, _)| session).collect()
        })
    }

    /// Returns what became of the messages that this node stored in this topic.
    ///
    /// The node removes a topic that has neither sessions nor messages, and counts from zero when the topic
    /// exists again. [`Node::accounting`](crate::Node::accounting) goes on counting.
    pub fn accounting(&self) -> Accounting {
        self.read(|topic| topic.log.accounting())
    }

    /// Publishes a message after a delay, even if this node has died by then.
    ///
    /// `name` is any text of 1 to 128 bytes. The message replaces any that is scheduled in this topic under
    /// the same name, on any node. [`cancel`](Self::cancel) cancels it, on any node.
    ///
    /// Returns once the message is [safe](crate::Durability). One of the live nodes publishes it when the
    /// delay is over, and up to two seconds later if a node dies just then. It is published once, within the
    /// limits of [`publish_once`](Self::publish_once). Filters run when it is scheduled, not when it is due.
    /// If the topic is closed when the message is due, it is not published.
    ///
    /// Each scheduled message uses one `publish_once` key. Above roughly 100 per second, the cluster therefore
    /// forgets keys in less than 10 minutes.
    ///
    /// If two nodes change one name before they hear of each other, the later change by their clocks wins.
    ///
    /// # After failures
    ///
    /// - A node starts its timer when it learns of the message. If the only surviving node learned of the message
    ///   late, it also publishes it late.
    /// - A node that starts from its store first checks for cancellations, which can delay the message by two
    ///   seconds. After a process pause, this check can take five seconds.
    /// - A node can publish the message early if its clock was set ahead between its stop and its start from a store.
    /// - If both sides of a partition work, both publish the message, and each client gets it once. A cancellation reaches the
    ///   other side only when the partition heals.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing changed.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the message may be published all the same.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// # async fn example(node: exosphere::Node) -> Result<(), exosphere::Error> {
    /// let auction = node.topic("/auction/17")?;
    /// auction.publish_in("end", Duration::from_secs(600), "sold").await?;
    /// // A late bid extends the auction.
    /// auction.publish_in("end", Duration::from_secs(60), "sold").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn publish_in(
        &self,
        name: &str,
        delay: Duration,
        message: impl Into<Message>,
    ) -> Result<Stored, PublishError> {
        let period = None;
        self.publish_later(name, message.into(), delay, period).await
    }

    /// Publishes a message again and again, first after one `period`, until it is [cancelled](Self::cancel). The
    /// shortest period is 100 ms.
    ///
    /// Otherwise like [`publish_in`](Self::publish_in). Repetitions due while no node was up are skipped.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing changed.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the message may be published all the same.
    pub async fn publish_every(
        &self,
        name: &str,
        period: Duration,
        message: impl Into<Message>,
    ) -> Result<Stored, PublishError> {
        self.publish_later(name, message.into(), period, Some(period)).await
    }

    /// Cancels the message scheduled in this topic under `name`. Returns whether this node knew of one.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing changed.
    pub fn cancel(&self, name: &str) -> Result<bool, PublishError> {
        check_no_transaction(TIMER_ADVICE)?;
        Ok(self.hub.effect(|core, now| core.cancel_later(self.name(), name, now))?)
    }

    /// Returns whether a message is scheduled in this topic under `name`, as far as this node knows.
    pub fn is_scheduled(&self, name: &str) -> bool {
        self.hub.with(|core, _| core.is_waiting(self.name(), name))
    }

    /// Filters a message, and schedules it under `name` to be published after `delay`, and then every `period` if that
    /// is set. Waits until that is safe. Does nothing in a dry run (a call of `ready` or
    /// `disconnect` for a client without a session).
    async fn publish_later(
        &self,
        name: &str,
        message: Message,
        delay: Duration,
        period: Option<Duration>,
    ) -> Result<Stored, PublishError> {
        let _valid: PushKey = name.parse()?;
        if DryRun::is_running() {
            let other_nodes = 0;
            return Ok(Receipt::of_dry_run(Arc::clone(&self.hub)).stored(other_nodes).await);
        }
        let message = self.filter(message)?;
        let key = (self.name(), name);
        check_no_transaction(TIMER_ADVICE)?;
        self.hub.until_first_write().await;
        self.hub.refresh_wall_clock();
        let accepted =
            self.hub.with(|core, now| core.publish_later(key, &message, delay, period, now))?;
        self.hub.until_safe(Reach::Copies).await?;
        let nodes = self.hub.read(|core| core.stored_on(accepted));
        let level = Level::of(nodes, self.hub.read(|core| core.is_on_disk(accepted)));
        Ok(Stored { nodes, short: nodes == 0, level })
    }

    /// Reads this node's state of the topic. Returns the default if the node does not have the topic.
    pub(super) fn read<T: Default>(&self, read: impl FnOnce(&proto::TopicState) -> T) -> T {
        self.hub.read(|core| {
            let topics = core.replica().topics();
            topics.find(&self.name).map(|key| read(topics.get(key))).unwrap_or_default()
        })
    }

    /// Passes a message through the publish filters. If one refuses it, the refusal is counted in the metrics.
    pub(super) fn filter(&self, message: Message) -> Result<Message, PublishError> {
        self.filter_as(&[&self.name], message)
    }

    fn filter_as(&self, names: &[&TopicName], message: Message) -> Result<Message, PublishError> {
        if maps::is_event(message.as_bytes()) && self.hub.gate().channels.has_map(&self.name) {
            return Err(PublishError::MapEvent);
        }
        let filtered = self.hub.filters().publish(names, message);
        Ok(filtered.inspect_err(|_| self.hub.counters().refused())?)
    }

    pub(crate) fn publish_for(
        &self,
        to: Recipients,
        message: Message,
    ) -> Result<Receipt, PublishError> {
        self.publish_as(Identity::PlaceInRun, to, message)
    }

    pub(crate) fn publish_as(
        &self,
        identity: Identity,
        to: Recipients,
        message: Message,
    ) -> Result<Receipt, PublishError> {
        self.publish_filtered(&[&self.name], identity, to, message)
    }

    /// Publishes a message of the library itself, which belongs in no trace of the application.
    #[cfg(feature = "control")]
    pub(crate) fn publish_untraced(&self, message: Message) -> Result<(), PublishError> {
        let message = self.filter_as(&[&self.name], message)?;
        self.hub.with(|core, now| {
            core.publish_because(&self.name, Recipients::Everyone, message, None, now)
        })?;
        Ok(())
    }

    /// Publishes a message that passes the filters of `path` as well as those of this topic.
    pub(super) fn publish_from(
        &self,
        path: &TopicName,
        message: Message,
    ) -> Result<Receipt, PublishError> {
        self.publish_filtered(
            &[path, &self.name],
            Identity::PlaceInRun,
            Recipients::Everyone,
            message,
        )
    }

    /// Runs the filters of the topics `filtered_as` on a message, and publishes it unless it is a repeat.
    /// Publishes nothing in a dry run (a call of `ready` or `disconnect` for a client without a session).
    fn publish_filtered(
        &self,
        filtered_as: &[&TopicName],
        identity: Identity,
        to: Recipients,
        message: Message,
    ) -> Result<Receipt, PublishError> {
        if DryRun::is_running() {
            return Ok(Receipt::of_dry_run(Arc::clone(&self.hub)));
        }
        if CurrentCall::is_in_transaction() {
            return self.join_transaction(identity, &to, &message);
        }
        let id = traced(&self.name, self.filter_as(filtered_as, message)?, |message| {
            drop(message.as_bytes().clone()); // The first clone allocates, which must not happen under the lock.
            self.hub.with(|core, now| match identity {
                Identity::PlaceInRun => CurrentCall::publish(core, &self.name, to, message, now),
                Identity::Key(key) => {
                    core.publish_because(&self.name, to, message, Some(Cause::published(key)), now)
                }
                Identity::Unique => {
                    CurrentCall::with_run(HandlerRun::skip);
                    core.publish(&self.name, to, message, now)
                }
            })
        })?;
        CurrentCall::note_emit(Reach::Copies);
        self.hub.warn_of_other_data(&self.name);
        Ok(Receipt::new(id, Arc::clone(&self.hub)))
    }

    /// Leaves a message to the current call's transaction. The relay filters and publishes it after the commit.
    fn join_transaction(
        &self,
        identity: Identity,
        to: &Recipients,
        message: &Message,
    ) -> Result<Receipt, PublishError> {
        // The id of a session is secret, and the relay of an older node would send the message to all.
        if !matches!(to, Recipients::Everyone) || self.name.is_private() {
            return Err(PublishError::InTransaction { advice: SESSION_ADVICE });
        }
        if message.len() > MAX_MESSAGE_BYTES {
            return Err(PublishError::TooLarge { bytes: message.len() });
        }
        let key = if let Identity::Key(key) = identity { Some(key) } else { None };
        match CurrentCall::with_joined(|joined| joined.add(&self.name, key, message)) {
            Some(Err(advice)) => Err(PublishError::InTransaction { advice }),
            _ => Ok(Receipt::of_dry_run(Arc::clone(&self.hub))),
        }
    }
}

/// Fails with `advice` if the current call has a transaction, whose rollback could not undo an effect.
pub(super) fn check_no_transaction(advice: &'static str) -> Result<(), PublishError> {
    if CurrentCall::is_in_transaction() {
        return Err(PublishError::InTransaction { advice });
    }
    Ok(())
}

/// How the text of each error `InTransaction` begins.
pub(super) const CANNOT_JOIN: &str =
    "this cannot join the transaction of a handler that takes `Tx`";

pub(super) const SESSION_ADVICE: &str =
    "emit to the whole topic or to a user, return it as the answer, or make the event ephemeral";

const TIMER_ADVICE: &str =
    "store the time in a table that a job reads, or use timers in a handler without `Tx`";

impl fmt::Debug for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Topic").field(&self.name).finish()
    }
}

/// What makes a message the repeat of an earlier one.
pub(crate) enum Identity {
    /// Its kind, and its number in the run of a handler. Outside of a handler, it is no repeat.
    PlaceInRun,
    /// The application's key.
    Key(PushKey),
    /// Nothing.
    Unique,
}

/// Why a message was not published. Nobody will receive it, except after [`NotSafe`](Self::NotSafe).
#[derive(Clone, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum PublishError {
    /// A [filter](crate::Builder::filter) of this node refused the message. The filter decides whether
    /// trying again helps.
    #[error("message refused by filter {filter:?}: {reason}")]
    Filtered {
        /// The name of the filter.
        filter: String,
        /// The reason that the filter gives.
        reason: String,
    },
    /// The running handler takes `Tx`, and a rollback could not undo this. Trying again does not help.
    #[error("{CANNOT_JOIN}: {advice}")]
    InTransaction {
        /// What to do instead.
        advice: &'static str,
    },
    /// The key is not valid. Trying again does not help.
    #[error("invalid message key: it has {} bytes, and 1 to 128 are allowed", .0.bytes)]
    InvalidKey(#[from] InvalidPushKey),
    /// The name is not a valid topic name. Trying again does not help.
    #[error(transparent)]
    InvalidTopicName(#[from] InvalidTopicName),
    /// The data of an event cannot be written as JSON. Trying again does not help.
    #[error(transparent)]
    Json(#[from] JsonError),
    /// The message is an event by which the channel's map reports a write. Trying again does not help.
    #[error(
        "events whose names begin with `map:` come only from the channel's map: write to the map instead"
    )]
    MapEvent,
    /// This node sees too few members of its cluster, is catching up with it, or cannot write to its store. Another node
    /// may take the message, and so may this one later. A call whose handler returns this runs again on a node that is ready.
    #[error(
        "this node takes no work now, and its `/healthz` says why: its store has failed, or it is cut off from most of its cluster or catching up with it. Use another node, or try again later"
    )]
    NotReady,
    /// This node has made the change, but has stopped or has waited in vain before it was [safe](crate::Durability). It may
    /// take effect, or be lost. Repeat it on another node, or later.
    #[error(
        "this node could not store the change safely, so it may take effect or be lost: repeat it on another node, or later"
    )]
    NotSafe,
    /// The session that the message was for has ended. Trying again does not help.
    #[error("this client has no open session: it ended, or the message was posted without one")]
    SessionOver,
    /// This node is shutting down. Another node may take the message.
    #[error("this node is shutting down: publish on another node")]
    ShuttingDown,
    /// The message is longer than 1 MiB. Trying again does not help.
    #[error("the message has {bytes} bytes; the limit is 1 MiB")]
    TooLarge {
        /// The length of the message.
        bytes: usize,
    },
    /// The topic is new, and the node has as many topics as it may have: see
    /// [`Limits::topics`](crate::Limits::topics). Waiting helps, and so does leaving topics.
    #[error(
        "this node has as many topics as `Limits::topics` allows: raise the limit, or wait until topics are unused"
    )]
    TooManyTopics,
    /// The message names more than 1,000 sessions. Giving them a topic of their own helps.
    #[error("the message names {named} sessions; the limit is 1,000: use a topic of their own")]
    TooManyRecipients {
        /// How many sessions the message names.
        named: usize,
    },
    /// The messages that wait to be [published later](Topic::publish_in) take 64 MiB. Cancelling some helps.
    #[error("too many messages wait to be published later: cancel some, or wait")]
    TooManyWaiting,
    /// The topic is [closed](Topic::close). Waiting until it is opened again helps.
    #[error("the topic is closed: an operator or the application must open it")]
    TopicClosed,
}

debug_as_sentence!(PublishError);

impl From<(String, Refusal)> for PublishError {
    fn from((filter, refusal): (String, Refusal)) -> Self {
        Self::Filtered { filter, reason: refusal.reason().to_owned() }
    }
}

impl From<NotSafe> for PublishError {
    fn from(NotSafe: NotSafe) -> Self {
        Self::NotSafe
    }
}

impl From<Refused> for PublishError {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Leaving => Self::ShuttingDown,
            Refused::Stopped => Self::NotReady,
            Refused::NoRoom => Self::TooManyTopics,
            Refused::TooManyWaiting => Self::TooManyWaiting,
            Refused::TopicClosed => Self::TopicClosed,
            Refused::TooLarge { bytes } => Self::TooLarge { bytes },
            Refused::TooManyRecipients { named } => Self::TooManyRecipients { named },
            _ => Self::SessionOver,
        }
    }
}

/// All topics whose names match a pattern, at the time of each call. Cheap to clone.
///
/// The private topics of sessions are never included.
#[derive(Clone)]
pub struct Topics {
    pub(super) pattern: Pattern,
    pub(super) hub: Arc<Hub>,
}

impl Topics {
    pub(crate) fn new(pattern: Pattern, hub: Arc<Hub>) -> Self {
        Self { pattern, hub }
    }

    /// Returns the names of the matching topics that this node knows now, sorted.
    pub fn names(&self) -> Vec<TopicName> {
        let mut names: Vec<_> = self.hub.with(|core, _| {
            let topics = core.replica().topics().iter().map(|(_, topic)| &topic.name);
            let matching = topics.filter(|name| !name.is_private() && self.pattern.matches(name));
            matching.cloned().collect()
        });
        names.sort();
        names
    }

    /// Publishes a message to each matching topic that exists now. A topic that is created meanwhile does
    /// not get it. Neither does a [stream](crate::TextStream), and a [user](crate::User) only if the pattern begins
    /// with `@user/`.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: one topic refused the message. The message was not published to this topic, nor to
    /// the topics whose names come after.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing was published.
    pub async fn publish(&self, message: impl Into<Message>) -> Result<Vec<Receipt>, PublishError> {
        let message = message.into();
        let mut receipts = Vec::new();
        let names_users = self.pattern.to_string().starts_with(USERS);
        let is_open = |name: &TopicName| {
            !name.starts_with(STREAMS) && (names_users || !name.starts_with(USERS))
        };
        for name in self.names().into_iter().filter(is_open) {
            let topic = Topic::new(name, Arc::clone(&self.hub));
            receipts.push(topic.publish(message.clone()).await?);
        }
        Ok(receipts)
    }
}

impl fmt::Debug for Topics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Topics").field("pattern", &self.pattern).finish_non_exhaustive()
    }
}
