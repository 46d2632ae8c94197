//! [`Line`]: a node's one connection outside the pool. It waits for no handler of the node, so it can tell what is
//! wrong. Only in a full pooler does it wait with them.
//!
//! Twice a second, it asks whether the database is there, and [surveys](super::survey) the node's transactions. In
//! between, it runs the relay's reads. One task owns the connection, so a reader that stands still holds nothing up.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI32, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use sqlx::{
    ConnectOptions as _, Connection as _, PgConnection, Row as _,
    postgres::{PgConnectOptions, PgRow},
};
use tokio::{
    sync::{Mutex, mpsc, oneshot},
    time::{sleep, sleep_until},
};

use super::{
    connections::{Connections, connect_outside},
    health::READ_ONLY,
    schema::{REVISION, REVISION_SQL},
    sql::{fetch, is_timeout, timed_out, within},
    survey,
};
use crate::{api::handler::SqlFault, base::clock};

const CHECK_EVERY: Duration = Duration::from_millis(500);

/// When the line counts as silent, unless a read may take longer.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// For how much longer than its timeout on the server a read is awaited.
const TRAVEL_TIME: Duration = Duration::from_secs(1);

const RECONNECT_AFTER: Duration = Duration::from_millis(250);

/// After how long an attempt to connect may be one that hangs.
const DOUBT_ATTEMPT_AFTER: Duration = Duration::from_secs(1);

/// How often the line asks which database it has. A pooler can move an open connection to another.
const IDENTIFY_EVERY: Duration = Duration::from_secs(5);

pub(super) struct Line {
    connections: Arc<Connections>,
    reads: mpsc::Sender<Read>,
    queue: Mutex<mpsc::Receiver<Read>>,
    revision: AtomicI32,
    identity: parking_lot::Mutex<Option<String>>,
}

struct Read {
    sql: String,
    patience: Duration,
    reply: oneshot::Sender<sqlx::Result<Reply>>,
}

pub(super) struct Reply {
    pub(super) rows: Vec<PgRow>,
    /// Rises with each new connection, which may lead to another server.
    pub(super) generation: u64,
}

/// One connection of the line.
struct Open {
    connection: PgConnection,
    options: Arc<PgConnectOptions>,
    opened_at: Instant,
}

impl Line {
    pub(super) fn new(connections: Arc<Connections>) -> Self {
        let (reads, queue) = mpsc::channel(1);
        Self {
            connections,
            reads,
            queue: queue.into(),
            revision: REVISION.into(),
            identity: None.into(),
        }
    }

    /// Keeps the line open, and serves it. Never ends.
    pub(super) async fn run(&self) {
        let mut queue = self.queue.lock().await;
        let mut failed_at = None;
        for generation in 1..u64::MAX {
            let mut open = self.open().await;
            if failed_at.is_some() {
                self.connections.handle_reconnected();
            }
            if let Err(error) =
                self.serve(&mut open, generation, failed_at.take(), &mut queue).await
            {
                failed_at = Some(clock::now());
                self.connections.health.handle_error(&error);
                self.connections.close_idle();
            }
            let _ = within(RECONNECT_AFTER, open.connection.close()).await;
        }
    }

    /// Runs statements that only read. The server cancels each after `patience`, whatever the role's own timeout is.
    pub(super) async fn read(&self, sql: &str, patience: Duration) -> sqlx::Result<Reply> {
        let millis = patience.as_millis();
        let sql =
            format!("SET LOCAL statement_timeout = {millis}; SET LOCAL lock_timeout = '1s'; {sql}");
        let (reply, replied) = oneshot::channel();
        let reading = async {
            let _ = self.reads.send(Read { sql, patience, reply }).await; // `self` has the receiver.
            replied.await.unwrap_or_else(|_| Err(timed_out("it does not answer")))
        };
        within(patience + 2 * TRAVEL_TIME, reading).await.map_err(|error| {
            // A line without a connection knows better why.
            let why = self.connections.health.why_lacking(clock::now());
            why.filter(|_| is_timeout(&error)).map_or(error, |why| timed_out(&why))
        })
    }

    /// Learns which database a connection leads to. A copy of a server's disk has its identifier, so the time of its
    /// start counts too. After a restart or a failover, all nodes learn the new one within seconds.
    pub(super) async fn identify(&self, connection: &mut PgConnection) -> sqlx::Result<()> {
        let sql = "SELECT concat_ws('@', current_database(), system_identifier, \
            extract(epoch FROM pg_postmaster_start_time())) FROM pg_control_system()";
        let row = within(ANSWER_WITHIN, fetch(connection, sql.to_owned())).await?.pop();
        *self.identity.lock() = Some(row.ok_or(sqlx::Error::RowNotFound)?.try_get(0)?);
        Ok(())
    }

    pub(super) fn set_revision(&self, revision: i32) {
        self.revision.store(revision, Relaxed);
    }

    /// Returns the revision of the schema.
    pub(super) fn revision(&self) -> i32 {
        self.revision.load(Relaxed)
    }

    pub(super) fn identity(&self) -> Option<String> {
        self.identity.lock().clone()
    }

    /// Serves a connection until it fails, or the pool would renew it. The one before it may have `failed_at` some time.
    async fn serve(
        &self,
        open: &mut Open,
        generation: u64,
        failed_at: Option<Instant>,
        queue: &mut mpsc::Receiver<Read>,
    ) -> sqlx::Result<()> {
        let mut check_at = clock::now();
        let mut identify_at = check_at;
        while !self.is_outdated(open) {
            let connection = &mut open.connection;
            tokio::select! {
                biased;
                () = sleep_until(check_at.into()) => {
                    within(ANSWER_WITHIN, self.check(connection)).await?;
                    let surveying = survey::run(connection, &self.connections, failed_at);
                    broken_by(&within(ANSWER_WITHIN, surveying).await)?;
                    if check_at >= identify_at && self.identity().is_some() {
                        broken_by(&self.identify(connection).await)?;
                        identify_at = check_at + IDENTIFY_EVERY;
                    }
                    check_at = clock::now() + CHECK_EVERY;
                }
                Some(read) = queue.recv() => read.run(connection, generation).await?,
            }
        }
        Ok(())
    }

    fn is_outdated(&self, open: &Open) -> bool {
        let pool = &self.connections.pool;
        let age = clock::now().saturating_duration_since(open.opened_at);
        pool.options().get_max_lifetime().is_some_and(|lifetime| age >= lifetime)
            || !Arc::ptr_eq(&open.options, &pool.connect_options())
    }

    /// Fails wherever a call could not begin, such as on a standby.
    async fn check(&self, connection: &mut PgConnection) -> sqlx::Result<()> {
        let setting = "current_setting('transaction_read_only')::bool";
        let sql = format!("SELECT {REVISION_SQL}, {setting}, exosphere._begin('2s')");
        let began = clock::now();
        let row = fetch(connection, sql).await?.pop().ok_or(sqlx::Error::RowNotFound)?;
        self.set_revision(row.try_get(0)?);
        let is_read_only = row.try_get(1)?;
        self.connections.health.set_read_only(is_read_only);
        if is_read_only {
            return Err(std::io::Error::other(READ_ONLY).into());
        }
        self.connections.health.handle_check(began, clock::now());
        Ok(())
    }

    /// Connects until that works.
    ///
    /// An attempt may take as long as the pool allows. But it may also hang or pause although the server is back. So
    /// a second one begins as soon as a quick probe gets through.
    async fn open(&self) -> Open {
        loop {
            let overtaking = async {
                sleep(DOUBT_ATTEMPT_AFTER).await;
                self.until_probe_connects().await;
                self.attempt().await
            };
            let attempted = tokio::select! {
                biased;
                attempted = self.attempt() => attempted,
                attempted = overtaking => attempted,
            };
            match attempted {
                Ok(open) => return open,
                // Only the probe can tell whether it was the login that took too long.
                Err(error) if is_timeout(&error) || matches!(error, sqlx::Error::PoolTimedOut) => {
                    self.connections.health.handle_error(&error);
                }
                Err(error) => self.connections.health.handle_failed_login(&error),
            }
            sleep(RECONNECT_AFTER).await;
        }
    }

    async fn attempt(&self) -> sqlx::Result<Open> {
        let pool = &self.connections.pool;
        let options = pool.connect_options();
        let mut connection = connect_outside(pool, (*options).clone()).await?;
        within(ANSWER_WITHIN, self.check(&mut connection)).await?;
        Ok(Open { connection, options, opened_at: clock::now() })
    }

    /// Also learns why connecting fails, which a pool does not say.
    async fn until_probe_connects(&self) {
        loop {
            match within(ANSWER_WITHIN, self.connections.pool.connect_options().connect()).await {
                Ok(probe) => {
                    self.connections.health.handle_login(clock::now());
                    return drop(within(RECONNECT_AFTER, probe.close()).await);
                }
                Err(error) => self.connections.health.handle_failed_login(&error),
            }
            sleep(RECONNECT_AFTER).await;
        }
    }
}

impl Read {
    /// Runs the read, unless nobody waits for it any more. Fails if the connection does.
    async fn run(self, connection: &mut PgConnection, generation: u64) -> sqlx::Result<()> {
        if self.reply.is_closed() {
            return Ok(());
        }
        let rows = within(self.patience + TRAVEL_TIME, fetch(connection, self.sql)).await;
        let broken = broken_by(&rows);
        let _ = self.reply.send(rows.map(|rows| Reply { rows, generation }));
        broken
    }
}

/// Returns a copy of an error if that is one of the connection.
fn broken_by<T>(result: &sqlx::Result<T>) -> sqlx::Result<()> {
    match result {
        Err(sqlx::Error::Io(error)) => {
            Err(std::io::Error::new(error.kind(), error.to_string()).into())
        }
        Err(error) if SqlFault::of(error).is_some_and(SqlFault::is_of_connection) => {
            Err(std::io::Error::other(error.to_string()).into())
        }
        _ => Ok(()),
    }
}
