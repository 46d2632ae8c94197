//! [`Connections`]: the owner of all connections that a node uses.
//!
//! - A transaction runs on a [`Lease`], which is a connection of the application's pool.
//! - A lease that is given up keeps its place until its server process has finished. So the pool bounds those too.
//! - Between two leases, a connection is a *spare*. The pool would ping it twice.
//! - The [line](super::line) is the one connection outside the pool. It watches the others, and serves the relay.

use std::{
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use sqlx::{
    Connection as _, PgConnection, PgPool, Postgres,
    pool::PoolConnection,
    postgres::{PgConnectOptions, PgRow, PgTransactionManager},
};
use sqlx_core::transaction::TransactionManager as _;
use tokio::{
    sync::{Notify, Semaphore},
    time::sleep,
};
use tracing::Span;

use super::{
    baseline::Baseline,
    health::{Health, Trouble},
    lease::Lease,
    sql::{fetch, is_timeout, within},
    watchlist::Watchlist,
};
use crate::{
    api::handler::SqlFault,
    base::{Tasks, clock},
};

/// When a spare goes back to the pool: after this time without use, or after this time in all, so that the pool can
/// renew it.
const SPARE_IDLE_FOR: Duration = Duration::from_secs(1);
const SPARE_HELD_FOR: Duration = Duration::from_secs(30);

/// For how long a spare can keep the application's own queries waiting.
const CHECK_SPARES_EVERY: Duration = Duration::from_millis(50);

const RETURN_WITHIN: Duration = Duration::from_secs(3);

pub(super) struct Connections {
    pub(super) pool: PgPool,
    /// Is set before the node starts.
    pub(super) baseline: OnceLock<Baseline>,
    pub(super) health: Health,
    pub(super) watchlist: Watchlist,
    permits: Arc<Semaphore>,
    /// `None` unless [`keep_spares`](Self::keep_spares) runs.
    spares: Mutex<Option<Vec<Held>>>,
    pub(super) reconnected: Notify,
    tasks: OnceLock<Tasks>,
}

/// A connection that is out of its pool. Dropping it closes it.
pub(super) struct Held {
    pub(super) connection: PoolConnection<Postgres>,
    taken_at: Instant,
    used_at: Instant,
}

impl Connections {
    pub(super) fn new(pool: PgPool) -> Self {
        Self {
            permits: Arc::new(Semaphore::new(max_leases(&pool))),
            pool,
            baseline: OnceLock::new(),
            health: Health::new(clock::now()),
            watchlist: Watchlist::new(uuid::Uuid::new_v4().as_fields().0),
            spares: Mutex::new(None),
            reconnected: Notify::new(),
            tasks: OnceLock::new(),
        }
    }

    /// [Begins](Lease::begin) a transaction.
    pub(super) async fn begin(
        self: &Arc<Self>,
        options: &str,
        expressions: &str,
    ) -> sqlx::Result<Lease> {
        or_again(|| async {
            let mut lease = self.lease().await?;
            lease.begin(options, expressions).await.map(|()| lease)
        })
        .await
    }

    /// [Runs](Lease::run) statements that may run twice.
    pub(super) async fn run(self: &Arc<Self>, sql: &str) -> sqlx::Result<Vec<PgRow>> {
        or_again(|| async { self.lease().await?.run(sql).await }).await
    }

    /// Takes back a connection that has no transaction.
    pub(super) fn keep(&self, held: Held) {
        let held = Held { used_at: clock::now(), ..held };
        let mut spares = self.spares.lock();
        match spares.as_mut() {
            Some(spares) if self.may_keep(&held) => spares.push(held),
            _ => self.spawn(held.return_to_pool()),
        }
    }

    /// Closes all idle connections, because one has failed. Finding them out one by one would take a timeout each.
    pub(super) fn close_idle(&self) {
        if let Some(spares) = self.spares.lock().as_mut() {
            spares.clear();
        }
        while let Some(mut connection) = self.pool.try_acquire() {
            connection.close_on_drop();
        }
    }

    /// Handles a line that works again. The attempts to connect since its failure may hang, or pause for seconds.
    pub(super) fn handle_reconnected(&self) {
        self.close_idle();
        self.reconnected.notify_waiters();
    }

    /// Keeps spares, and returns them to the pool in time. Never ends.
    pub(super) async fn keep_spares(&self, tasks: &Tasks) {
        self.tasks.get_or_init(|| tasks.clone());
        *self.spares.lock() = Some(Vec::new());
        let _closing = scopeguard::guard((), |()| *self.spares.lock() = None);
        loop {
            sleep(CHECK_SPARES_EVERY).await;
            if let Some(spares) = self.spares.lock().as_mut() {
                for held in spares.extract_if(.., |held| !self.may_keep(held)) {
                    self.spawn(held.return_to_pool());
                }
            }
        }
    }

    /// Runs work that nobody awaits. Drops it if the node does not run.
    pub(super) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let Some(tasks) = self.tasks.get().filter(|tasks| !tasks.is_cancelled()) else { return };
        let own_tasks = tasks.clone();
        tasks.spawn(Span::none(), async move { _ = own_tasks.until_cancelled(work).await });
    }

    /// Waits for a connection. Only its first statement shows whether it still works.
    async fn lease(self: &Arc<Self>) -> sqlx::Result<Lease> {
        let permit = Arc::clone(&self.permits).acquire_owned();
        let permit = self.health.wait(Trouble::Pool, None, permit).await;
        let permit = permit.expect("the semaphore is never closed");
        let spare = self.spares.lock().as_mut().and_then(Vec::pop);
        let held = match spare {
            Some(spare) => spare,
            None => self.health.wait(Trouble::Connecting, None, self.take_from_pool()).await?,
        };
        Ok(Lease::new(Arc::clone(self), held, permit))
    }

    async fn take_from_pool(&self) -> sqlx::Result<Held> {
        // `acquire` would ping an idle connection, without a deadline.
        let mut connection = loop {
            if let Some(connection) = self.pool.try_acquire() {
                break connection;
            }
            tokio::select! {
                biased;
                connection = self.pool.acquire() => break connection?,
                () = self.reconnected.notified() => {}
            }
        };
        connection.close_on_drop();
        let now = clock::now();
        Ok(Held { connection, taken_at: now, used_at: now })
    }

    fn may_keep(&self, held: &Held) -> bool {
        let pool = &self.pool;
        let has_more = pool.num_idle() > 0 || pool.size() < pool.options().get_max_connections();
        let due_at = (held.used_at + SPARE_IDLE_FOR).min(held.taken_at + SPARE_HELD_FOR);
        has_more && !pool.is_closed() && clock::now() < due_at
    }
}

impl Held {
    /// Returns the connection to the pool, or closes it if it does not answer. Dropped into the pool, a silent one would
    /// keep its place for as long as TCP tries.
    async fn return_to_pool(mut self) {
        let returning = async {
            // sqlx has not seen the last commit, which shared a round trip. So let it end an empty transaction.
            if self.connection.is_in_transaction() {
                fetch(&mut self.connection, "BEGIN".to_owned()).await?;
                PgTransactionManager::commit(&mut self.connection).await?;
            }
            self.connection.return_to_pool().await;
            Ok(())
        };
        let _ = within(RETURN_WITHIN, returning).await;
    }
}

/// Opens a connection that has run the pool's `after_connect`, also if the pool is full.
pub(super) async fn connect_outside(
    pool: &PgPool,
    options: PgConnectOptions,
) -> sqlx::Result<PgConnection> {
    let copy = pool.options().clone().min_connections(0).max_connections(1);
    Ok(copy.connect_lazy_with(options).acquire().await?.detach())
}

/// Returns one less than the pool has connections. So a handler can also use the pool itself, without a deadlock.
pub(super) fn max_leases(pool: &PgPool) -> usize {
    let leases = pool.options().get_max_connections().saturating_sub(1);
    (leases as usize).clamp(1, Semaphore::MAX_PERMITS)
}

/// Tries a second time if a connection had ended while it was idle. The other idle ones are closed by then.
async fn or_again<T, F>(attempt: impl Fn() -> F) -> sqlx::Result<T>
where
    F: Future<Output = sqlx::Result<T>>,
{
    match attempt().await {
        Err(error)
            if SqlFault::of(&error).is_some_and(SqlFault::is_of_connection)
                && !is_timeout(&error) =>
        {
            attempt().await
        }
        result => result,
    }
}
