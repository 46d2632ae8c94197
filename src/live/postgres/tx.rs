//! [`Tx`]: the argument by which a handler or a load borrows its transaction.

use std::{
    fmt,
    ops::{Deref, DerefMut},
    sync::Arc,
};

use serde::Serialize;
use sqlx::PgConnection;
use tokio::sync::{Mutex, OwnedMutexGuard};

use super::{savepoint::Savepoint, transaction::Transaction};
use crate::{
    api::{topic::PublishError, users::topic_of},
    id::{Principal, TopicName},
    live::{
        Event, Result, Versioned,
        functions::{Argument, CallHandler, Context, Load, Needs, QueryHandler},
        refuse,
    },
    message::Message,
    proto::wire::MAX_MESSAGE_BYTES,
};

/// The PostgreSQL transaction of a handler, a query or a load. Pass `&mut *tx` to sqlx. It needs
/// [`App::postgres`](crate::live::App::postgres).
///
/// If a handler returns `Ok`, its writes, its answer and its events commit together. Anything else rolls back. A repeat
/// of the call gets the first answer, or the first refusal that is not temporary. If the channel has a
/// [load](crate::live::Channel::load), the calls of a topic run one at a time in the whole cluster.
///
/// After a deadlock, a wait of 2 s for a lock, or a lost connection, the handler [runs again](crate::Retry). So it does
/// if it finds [another topic](Self::lock) locked. If it pauses for 5 s between two statements, its call fails.
///
/// What the handler emits to a [`Topic`](crate::Topic) or a [`User`](crate::User) commits with it too, and so does
/// [`User::recheck`](crate::User::recheck). [`begin`](Self::begin) makes a savepoint that undoes these too. What cannot join the
/// transaction, such as a write to a map, fails. Spawned tasks and a topic's ephemeral events are no part of it.
///
/// A handler can use `SET`, also for its `ROLE`. Afterwards, the node resets the connection to what the pool's
/// `after_connect` left. Only prepared statements and the cached values of sequences stay. The pool's `before_acquire`
/// and `after_release` do not run between calls. The transaction has begun, so choose its isolation level on the pool:
/// `PgConnectOptions::options([("default_transaction_isolation", "serializable")])`.
///
/// An event follows those of its topic that had committed before it was emitted, except when the relay moves to another
/// node. It may reach the caller after the answer. An [ephemeral](Event::ephemeral) one is sent right after the commit.
///
/// In a query and in a load, this is a read-only snapshot: see [`versioned`](Self::versioned).
///
/// # Errors
///
/// The methods fail for an invalid name, for an event of over 1 MiB, and with the database. Return their errors.
///
/// # Cancel safety
///
/// If you drop the future of a method, it may still take effect with the commit.
///
/// # Examples
///
/// ```
/// use exosphere::{live::*, postgres::Tx};
///
/// const ADDED: Event<String> = Event::new("added");
///
/// async fn add(mut tx: Tx, Path(list): Path<String>, Data(text): Data<String>) -> Result {
///     let sql = "INSERT INTO items (list, text) VALUES ($1, $2)";
///     sqlx::query(sql).bind(list).bind(&text).execute(&mut *tx).await?;
///     tx.change(ADDED, text).await
/// }
/// ```
#[doc(alias = "transaction", alias = "outbox")]
pub struct Tx {
    transaction: OwnedMutexGuard<Transaction>,
    topic: TopicName,
    purpose: Purpose,
}

/// The kind of function that has borrowed a transaction.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Purpose {
    Call,
    /// Its snapshot has this version of the topic's state.
    Load {
        version: u64,
    },
    Query,
}

/// The node's claim to a transaction that a function has borrowed.
pub(super) struct Loan(Arc<Mutex<Transaction>>);

impl Loan {
    /// Takes the transaction back once the function has returned.
    pub(super) fn end(self) -> Result<Transaction> {
        let lent =
            Arc::into_inner(self.0).ok_or("it has kept its `Tx`: do not move that into a task")?;
        Ok(lent.into_inner())
    }
}

impl fmt::Debug for Loan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Loan").finish_non_exhaustive()
    }
}

impl Tx {
    pub(super) fn lend(
        transaction: Transaction,
        topic: &TopicName,
        purpose: Purpose,
    ) -> (Self, Loan) {
        let shared = Arc::new(Mutex::new(transaction));
        let transaction = Arc::clone(&shared).try_lock_owned().expect("the lock is new");
        (Self { transaction, topic: topic.clone(), purpose }, Loan(shared))
    }

    /// Locks other topics until the commit, so that their calls and this one run one at a time. Call it before you read
    /// or write their rows. The order of the topics does not matter.
    ///
    /// If another transaction has one of them, this returns an error: pass it on with `?`. The node then rolls back,
    /// waits for all topics without a connection, and runs the handler again. So no deadlock can arise.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::{live::*, postgres::Tx};
    ///
    /// const MOVED: Event<i64> = Event::new("moved");
    ///
    /// async fn pay(mut tx: Tx, Data((to, cents)): Data<(u32, i64)>) -> Result {
    ///     let payee = format!("/account/{to}");
    ///     tx.lock([&payee]).await?;
    ///     // Update both accounts here.
    ///     tx.change_in(&payee, MOVED, cents).await?;
    ///     tx.change(MOVED, -cents).await
    /// }
    /// ```
    pub async fn lock(&mut self, topics: impl IntoIterator<Item: AsRef<str>>) -> Result {
        let topics = topics.into_iter().map(|topic| TopicName::parse(topic.as_ref()));
        let topics = topics.collect::<Result<_, _>>()?;
        self.writable()?.lock(topics).await
    }

    /// Begins a savepoint. Rolling it back undoes its writes, and what the handler has emitted meanwhile.
    ///
    /// A savepoint that you make in SQL, or on the bare connection, does not undo what was emitted to a
    /// [`Topic`](crate::Topic) or a [`User`](crate::User).
    pub async fn begin(&mut self) -> sqlx::Result<Savepoint<'_>> {
        Savepoint::new(self).await
    }

    /// Sends an event to the subscribers of the call's topic, if the transaction commits.
    pub async fn emit<T: Serialize>(&mut self, event: Event<T>, data: T) -> Result {
        self.emit_in(&self.topic.clone(), event, data).await
    }

    /// Does the same as [`emit`](Self::emit) in another topic.
    pub async fn emit_in<T: Serialize>(&mut self, topic: &str, event: Event<T>, data: T) -> Result {
        let (topic, message) = (TopicName::parse(topic)?, event.message(data)?);
        if event.is_ephemeral() {
            self.writable()?.after_commit.ephemeral.push((topic, message));
            return Ok(());
        }
        self.writable()?.emit(&topic, text_of(&message)?).await
    }

    /// Does the same as [`emit`](Self::emit) for all devices of a [user](crate::User), and for the user's inbox.
    pub async fn emit_to_user<T: Serialize>(
        &mut self,
        user: impl AsRef<str>,
        event: Event<T>,
        data: T,
    ) -> Result {
        let topic = topic_of(&Principal::new(user.as_ref())?);
        self.emit_in(&topic, event, data).await
    }

    /// Raises the version of the topic's [shared state](crate::live::Channel::load), and sends this change.
    ///
    /// Once the version has risen, be it through a trigger, the call's answer is `{ version, data }`, with what the
    /// handler returns as `data`. So a client's `change` would misread any other answer that has a field `version`.
    ///
    /// Versions begin at 0. If pages know versions from a table of your own, first copy those into `exosphere.states`.
    pub async fn change<T: Serialize>(&mut self, event: Event<T>, data: T) -> Result {
        self.change_in(&self.topic.clone(), event, data).await
    }

    /// Does the same as [`change`](Self::change) in another topic, which it [locks](Self::lock).
    pub async fn change_in<T: Serialize>(
        &mut self,
        topic: &str,
        event: Event<T>,
        data: T,
    ) -> Result {
        let field =
            format!(r#""change":{}"#, text_of(&Message::json(&event.write_change(data)?)?)?);
        self.writable()?.change(TopicName::parse(topic)?, &field).await
    }

    /// Raises the version as [`change`](Self::change) does, and makes the pages load the state again.
    pub async fn invalidate(&mut self) -> Result {
        let topic = self.topic.clone();
        self.writable()?.change(topic, r#""reset":true"#).await
    }

    /// [Rechecks](crate::User::recheck) a user after the commit, and before the call's answer and events are sent.
    pub async fn recheck(&mut self, user: impl AsRef<str>) -> Result {
        Ok(self.writable()?.recheck(Principal::new(user.as_ref())?).await?)
    }

    /// Returns the result of a load: its state, with the version of the snapshot from which it was read.
    pub fn versioned(&self, state: impl Serialize) -> Versioned {
        let version = if let Purpose::Load { version } = self.purpose { version } else { 0 };
        Versioned::new(version, state)
    }

    /// Returns the transaction, for an effect that a query must not have.
    fn writable(&mut self) -> Result<&mut Transaction> {
        if self.purpose == Purpose::Query {
            return Err("a query can only read: add its function with `Channel::on` instead".into());
        }
        Ok(&mut self.transaction)
    }

    fn take_from(context: &Context<'_>) -> Result<Self> {
        // Only the simulator prepares none. A test sees a refusal's text, but not that of an error.
        let why = "a simulated node has no sockets, so it cannot run a function that takes `Tx`: test that with real \
            nodes, as the guide's page on testing shows";
        context.take_prepared().map_or_else(|| refuse("no_database", why), Ok)
    }
}

fn text_of(event: &Message) -> Result<&str, PublishError> {
    let text = event.as_text().filter(|text| text.len() <= MAX_MESSAGE_BYTES);
    text.ok_or_else(|| PublishError::TooLarge { bytes: event.len() })
}

impl Deref for Tx {
    type Target = PgConnection;

    fn deref(&self) -> &PgConnection {
        self.transaction.lease.connection()
    }
}

impl DerefMut for Tx {
    fn deref_mut(&mut self) -> &mut PgConnection {
        self.transaction.lease.connection_mut()
    }
}

impl fmt::Debug for Tx {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tx").field("topic", &self.topic).finish_non_exhaustive()
    }
}

impl<S> Argument<S, CallHandler> for Tx {
    fn declare(needs: &mut Needs<S>) {
        needs.transactions += 1;
    }

    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        Self::take_from(context)
    }
}

impl<S> Argument<S, QueryHandler> for Tx {
    fn declare(needs: &mut Needs<S>) {
        needs.transactions += 1;
    }

    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        Self::take_from(context)
    }
}

impl<S> Argument<S, Load> for Tx {
    fn declare(needs: &mut Needs<S>) {
        needs.transactions += 1;
    }

    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        Self::take_from(context)
    }
}
