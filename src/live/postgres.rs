//! [`Database`]: runs handlers and loads in PostgreSQL transactions. Their events go through a table, the *outbox*,
//! which the [`Relay`] publishes.

mod backlog;
mod baseline;
mod calls;
mod chores;
mod connections;
mod floor;
mod health;
mod id_ranges;
mod lease;
mod line;
mod outbox;
mod own;
mod reader;
mod reads;
mod record;
mod relay;
mod roles;
mod savepoint;
mod schema;
mod sql;
mod status;
mod survey;
mod transaction;
mod turns;
mod tx;
mod watchlist;

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use futures_util::future::BoxFuture;
use sqlx::{PgPool, Row as _, postgres::PgRow};
use tokio::{
    sync::{Notify, Semaphore},
    time::timeout,
};

pub(crate) use self::relay::Relay;
use self::{
    connections::{Connections, max_leases},
    health::Trouble,
    line::Line,
    reads::ReadShares,
    record::CallRecord,
    roles::Roles,
    schema::REVISION,
    sql::quote,
    status::RelayStatus,
    turns::Turns,
};
pub use self::{
    own::OwnTx,
    savepoint::Savepoint,
    schema::{SCHEMA, SchemaError, install},
    tx::Tx,
};
use super::{
    App, Result, Retry, Versioned,
    answer::Outcome,
    transactions::{CallAnswer, TransactionalCall, TransactionalLoad, Transactions},
};
use crate::{
    api::handler::{ErrorOrigin, SqlFault},
    base::{Tasks, clock},
    hub::{CurrentCall, Incident, Warnings},
    id::TopicName,
    proto::Act,
};

/// After how long without any answer of the database a run is given up, if a peer has the database or
/// logging in fails. Otherwise a pooler may only be full, and more runs would fill it further.
const GIVE_UP_AFTER: Duration = Duration::from_secs(5);

const CHECK_MOVED_EVERY: Duration = Duration::from_millis(250);

/// The subject of the warning about an old schema.
const OLD_SCHEMA: &str = "the schema `exosphere`";

impl<S> App<S> {
    /// Lets handlers, queries and loads take a [`Tx`] from this pool, and publishes the events that the database commits.
    ///
    /// The node does not start unless the database has the [schema](install). Of merged applications, only one calls
    /// this. The simulator has no sockets, so it refuses a function that takes `Tx`.
    pub fn postgres(mut self, pool: PgPool) -> Self {
        self.apps.pools.push(pool);
        self
    }
}

/// The application's database, as one node uses it.
pub(crate) struct Database {
    connections: Arc<Connections>,
    line: Line,
    roles: Arc<Roles>,
    turns: Turns<TopicName>,
    /// The right to wait in the database for a topic that was locked before.
    patience: Semaphore,
    read_shares: ReadShares,
    committed: Notify,
    /// True while this node leaves its work to peers that have the database.
    is_left_to_peers: AtomicBool,
    pub(crate) status: RelayStatus,
}

impl Database {
    pub(crate) fn new(pool: PgPool) -> Self {
        let connections = Arc::new(Connections::new(pool));
        Self {
            line: Line::new(Arc::clone(&connections)),
            read_shares: ReadShares::of(max_leases(&connections.pool)),
            connections,
            roles: Arc::default(),
            turns: Turns::new(1),
            patience: Semaphore::new(1),
            committed: Notify::new(),
            is_left_to_peers: false.into(),
            status: RelayStatus::default(),
        }
    }

    /// Looks after the connections. Never ends.
    pub(crate) async fn maintain(&self, tasks: &Tasks) {
        tokio::join!(self.line.run(), self.connections.keep_spares(tasks));
    }

    pub(crate) fn set_left_to_peers(&self, is_left: bool) {
        self.is_left_to_peers.store(is_left, Relaxed);
    }

    /// Returns a text that differs between databases, unless the server does not show its identifier.
    pub(crate) fn identity(&self) -> Option<String> {
        self.line.identity()
    }

    /// Returns why this node lacks the database, or is too far from it to serve beside nodes that are not.
    pub(crate) fn why_lacking(&self, has_near_peer: bool, now: Instant) -> Option<String> {
        let health = &self.connections.health;
        let why_far = || if has_near_peer { health.why_slowed(now) } else { health.why_distant() };
        health.why_lacking(now).or_else(why_far)
    }

    pub(crate) fn is_near(&self) -> bool {
        self.connections.health.is_near()
    }

    /// Waits until the database answers again after a failure.
    pub(crate) async fn until_reconnected(&self) {
        self.connections.reconnected.notified().await;
    }

    /// Raises the warnings that hold now, and ends the others.
    pub(crate) fn warn(&self, warnings: &Warnings, peer_has_database: bool, now: Instant) {
        let health = &self.connections.health;
        let lacking = health.why_lacking(now);
        if let Some(why) = &lacking {
            health.handle_trouble(Trouble::Unreachable, Some(why), now);
            if health.is_queued(now) {
                health.handle_trouble(Trouble::Pooler, None, now);
            }
            self.status.handle_lack(peer_has_database);
        } else if let Some(why) = health.why_slowed(now) {
            health.handle_trouble(Trouble::Distant, Some(&why), now);
        }
        // A node that sends its clients away says why at once.
        let is_left = self.is_left_to_peers.load(Relaxed);
        let current = if is_left { health.first_trouble(now) } else { health.warning(now) };
        for trouble in Trouble::ALL {
            let advice = current.as_ref().filter(|(current, _)| *current == trouble);
            warnings.set(Incident::Database, trouble.texts().0, advice.map(|(_, advice)| advice));
        }

        let relay = self.status.report(now);
        let why = self.status.is_stuck(now).then(|| {
            let lag =
                format!("{} events wait, the oldest for {} s", relay.backlog, relay.age_ms / 1_000);
            relay.error.unwrap_or(lag)
        });
        warnings.set(Incident::Relay, "the outbox", why);

        let revision = self.line.revision();
        let why =
            (revision < REVISION).then(|| format!("it has revision {revision} of {REVISION}"));
        warnings.set(Incident::Schema, OLD_SCHEMA, why);
    }

    /// Runs a call, unless this node has lost the database, and another has taken over the session. That node is faster,
    /// and the call's record lets only one run commit.
    async fn run_unless_moved(&self, call: TransactionalCall<'_>) -> Result<CallAnswer> {
        let hub = call.session.hub();
        let mut running = pin!(self.run_call(call));
        loop {
            if let Ok(result) = timeout(CHECK_MOVED_EVERY, running.as_mut()).await {
                return result;
            }
            if hub.impediments().yields(Act::Own) && CurrentCall::has_moved(hub) {
                return Err(Retry::because("another node is nearer to the database").into());
            }
        }
    }

    /// Runs `work`, unless the database stops answering this node. Says which of its errors another run can avoid.
    async fn supervise<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        const TICK: Duration = Duration::from_secs(1);
        let health = &self.connections.health;
        let mut work = pin!(work);
        let mut was_frozen = false;
        let result = loop {
            let began = clock::now();
            let result = timeout(TICK, work.as_mut()).await;
            let now = clock::now();
            was_frozen |= now > began + 2 * TICK;
            if let Ok(result) = result {
                break result;
            }
            if let Some(why) = health.why_lacking(now)
                && health.silent_for(now) >= GIVE_UP_AFTER
                && (health.cannot_log_in() || self.is_left_to_peers.load(Relaxed))
            {
                return Err(
                    Retry::because(format!("this node cannot use the database: {why}")).into()
                );
            }
        };
        result.map_err(|error| match error.origin {
            ErrorOrigin::Database(SqlFault::Idle) if !was_frozen => {
                "it paused for over 5 s between two statements: call slow services without `Tx`"
                    .into()
            }
            _ => error.retry_if_transient(),
        })
    }
}

impl Transactions for Database {
    fn run<'a>(&'a self, call: TransactionalCall<'a>) -> BoxFuture<'a, Result<CallAnswer>> {
        Box::pin(self.supervise(self.run_unless_moved(call)))
    }

    fn look_up<'a>(
        &'a self,
        call: TransactionalCall<'a>,
    ) -> BoxFuture<'a, Result<Option<CallAnswer>>> {
        Box::pin(
            self.supervise(async move { CallRecord::of(&call).look_up(&self.connections).await }),
        )
    }

    fn query<'a>(&'a self, query: TransactionalCall<'a>) -> BoxFuture<'a, Result<Outcome>> {
        Box::pin(self.supervise(self.run_query(query)))
    }

    fn load<'a>(&'a self, load: TransactionalLoad<'a>) -> BoxFuture<'a, Result<Versioned>> {
        Box::pin(self.supervise(self.run_load(load)))
    }

    fn version<'a>(&'a self, topic: &'a TopicName) -> BoxFuture<'a, Result<u64>> {
        Box::pin(self.supervise(async {
            let sql = format!("SELECT exosphere._begin('10s'); {}", version_sql(topic));
            read_version(self.connections.run(&sql).await?)
        }))
    }
}

fn version_sql(topic: &TopicName) -> String {
    format!(
        "SELECT coalesce((SELECT version FROM exosphere.states WHERE topic = {}), 0)",
        quote(topic)
    )
}

fn read_version(mut rows: Vec<PgRow>) -> Result<u64> {
    Ok(rows.pop().ok_or(sqlx::Error::RowNotFound)?.try_get::<i64, _>(0)?.try_into()?)
}
