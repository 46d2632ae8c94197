//! [`Lease`]: one connection of the pool, for one transaction.

use std::{future::ready, io, sync::Arc, time::Duration};

use futures_util::TryStreamExt as _;
use sqlx::{
    AssertSqlSafe, Connection as _, Executor as _, PgConnection, Row as _, SqlSafeStr as _,
    postgres::{PgRow, PgTransactionManager},
};
use sqlx_core::transaction::TransactionManager as _;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;

use super::{
    connections::{Connections, Held},
    sql::{fetch, is_timeout, within},
    watchlist::Mark,
};
use crate::{api::handler::SqlFault, base::clock, live::HandlerError};

/// For how long a call waits for a statement of the library. It then tries again.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// For how long the last words of a server may take, once it has ended a transaction.
const LAST_WORDS_WITHIN: Duration = Duration::from_millis(300);

/// The SQL expression for the text that [`Lease::stash`] has sent.
pub(super) const STASHED: &str = "current_setting('exosphere.data')";

/// Dropping a lease before its transaction has ended cancels its statement and rolls back, unless its commit is under way.
pub(super) struct Lease {
    connections: Arc<Connections>,
    /// `None` only while the lease is dropped.
    place: Option<(Held, OwnedSemaphorePermit)>,
    mark: Mark,
    gone: CancellationToken,
    phase: Phase,
    /// Further permits, which last as long as the server works for this lease.
    permits: Vec<OwnedSemaphorePermit>,
}

/// ```text
/// Idle --begin--> Open --commit--> Committing --end--> Idle or Spent
/// ```
#[derive(Clone, Copy, Eq, PartialEq)]
enum Phase {
    Idle,
    Open,
    /// Cancelling a commit that waits for a replica would complete it without that replica.
    Committing,
    /// The transaction has ended, but the connection is unfit for another.
    Spent,
}

impl Lease {
    pub(super) fn new(
        connections: Arc<Connections>,
        held: Held,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        let (mark, gone) = connections.watchlist.add(clock::now());
        Self {
            connections,
            place: Some((held, permit)),
            mark,
            gone,
            phase: Phase::Idle,
            permits: Vec::new(),
        }
    }

    /// Begins a transaction with these `options`, and evaluates `expressions` in it. Rolls back if they fail.
    pub(super) async fn begin(&mut self, options: &str, expressions: &str) -> sqlx::Result<()> {
        let begin = format!("BEGIN {options}");
        let select = format!("SELECT pg_backend_pid(), {}, {expressions}", self.mark.to_sql());
        self.phase = Phase::Open;
        let gone = self.gone.clone();
        let connection = self.connection_mut();
        // sqlx must count the transaction, to make a handler's own `begin` a savepoint. On a spare, it still does.
        let beginning = async {
            if connection.is_in_transaction() {
                return fetch(connection, format!("{begin}; {select}")).await;
            }
            PgTransactionManager::begin(connection, Some(AssertSqlSafe(begin).into_sql_str()))
                .await?;
            fetch(connection, select).await
        };
        let result = within(ANSWER_WITHIN, unless(&gone, beginning)).await;
        let row = self.end_if_failed(result).await?.pop().ok_or(sqlx::Error::RowNotFound)?;
        self.connections.watchlist.handle_begun(self.mark, row.try_get(0)?);
        Ok(())
    }

    /// Keeps `permits` until the server has ended its work for this lease.
    pub(super) fn hold(&mut self, permits: Vec<OwnedSemaphorePermit>) {
        self.permits = permits;
    }

    /// Runs statements in the open transaction.
    pub(super) async fn fetch(&mut self, sql: String) -> sqlx::Result<Vec<PgRow>> {
        let gone = self.gone.clone();
        within(ANSWER_WITHIN, unless(&gone, fetch(self.connection_mut(), sql))).await
    }

    /// Runs one statement in the open transaction, with texts for its parameters.
    pub(super) async fn fetch_bound(&mut self, sql: String, texts: &[&str]) -> sqlx::Result<PgRow> {
        // An old PgBouncer cannot keep prepared statements. If the application keeps some, this one can.
        let is_kept = self.connection().cached_statements_size() > 0;
        let query = sqlx::query(AssertSqlSafe(sql)).persistent(is_kept);
        let query = texts.iter().fold(query, |query, text| query.bind(*text));
        let gone = self.gone.clone();
        within(ANSWER_WITHIN, unless(&gone, query.fetch_one(self.connection_mut()))).await
    }

    /// Sends a text that later statements of the transaction read as [`STASHED`], so that it is not in their SQL. Needs
    /// no rights. Returns the current role.
    pub(super) async fn stash(&mut self, text: &str) -> sqlx::Result<PgRow> {
        let sql = "SELECT current_setting('role'), length(set_config('exosphere.data', $1, true))";
        self.fetch_bound(sql.to_owned(), &[text]).await
    }

    /// Runs last statements and commits, in one round trip. Returns the last row. Rolls back if they fail.
    pub(super) async fn commit(&mut self, sql: &str) -> sqlx::Result<Option<PgRow>> {
        self.phase = Phase::Committing;
        let result = self.end(&format!("{sql}; COMMIT")).await;
        self.end_if_failed(result).await
    }

    /// Rolls back, and begins another transaction.
    pub(super) async fn restart(&mut self) -> sqlx::Result<()> {
        let mark = self.mark.to_sql();
        let sql = format!("ROLLBACK; BEGIN ISOLATION LEVEL READ COMMITTED; SELECT {mark}");
        let result = self.fetch(sql).await;
        self.end_if_failed(result).await.map(drop)
    }

    /// Ends a transaction that has failed. After a `fault` of the connection, gives that up instead.
    pub(super) async fn roll_back(&mut self, fault: Option<SqlFault>) {
        match fault {
            Some(SqlFault::Connection | SqlFault::ReadOnly) => self.connections.close_idle(),
            Some(SqlFault::Idle) => {}
            Some(SqlFault::Conflict) | None => drop(self.end("ROLLBACK").await),
        }
    }

    /// Runs statements in a transaction of their own, and waits for as long as the server works on them.
    pub(super) async fn run(mut self, sql: &str) -> sqlx::Result<Vec<PgRow>> {
        let mark = self.mark.to_sql();
        let sql = format!("SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SELECT {mark}; {sql}");
        self.phase = Phase::Committing;
        let gone = self.gone.clone();
        let result = unless(&gone, fetch(self.connection_mut(), sql)).await;
        match &result {
            Ok(_) => self.handle_end(true),
            Err(error) if SqlFault::of(error).is_some_and(SqlFault::is_of_connection) => {
                self.connections.close_idle();
            }
            Err(_) => {}
        }
        Ok(result?.split_off(1))
    }

    /// Returns why the transaction is [gone](Self::gone). A server that has ended it has said why.
    pub(super) async fn why_gone(&mut self) -> HandlerError {
        match within(LAST_WORDS_WITHIN, self.connection_mut().ping()).await {
            Ok(()) => "it paused for over 5 s after a failed statement, or has ended its transaction itself".into(),
            Err(error) if SqlFault::of(&error) == Some(SqlFault::Idle) => error.into(),
            Err(_) => {
                self.connections.close_idle();
                silent().into()
            }
        }
    }

    /// Returns the signal that the server does not have this transaction.
    pub(super) fn gone(&self) -> CancellationToken {
        self.gone.clone()
    }

    pub(super) fn connection(&self) -> &PgConnection {
        &self.place.as_ref().expect("the lease is not dropped").0.connection
    }

    pub(super) fn connection_mut(&mut self) -> &mut PgConnection {
        &mut self.place.as_mut().expect("the lease is not dropped").0.connection
    }

    /// Runs statements that end the transaction, and returns their last row. Resets the connection in the same request,
    /// because a pooler may then give it to another client.
    async fn end(&mut self, sql: &str) -> sqlx::Result<Option<PgRow>> {
        let connections = Arc::clone(&self.connections);
        let baseline = connections.baseline.get().expect("a node checks its database first");
        let sql = AssertSqlSafe(format!("{sql}; SELECT 1 AS ended; {}", baseline.reset));
        let (mut last, mut has_ended) = (None, false);
        let gone = self.gone.clone();
        let ending = self.connection_mut().fetch(sqlx::raw_sql(sql)).try_for_each(|row| {
            has_ended |= row.try_column("ended").is_ok();
            if !has_ended {
                last = Some(row);
            }
            ready(Ok(()))
        });
        match within(ANSWER_WITHIN, unless(&gone, ending)).await {
            Err(error) if !has_ended => return Err(error),
            reset => self.handle_end(reset.is_ok() && baseline.is_complete),
        }
        Ok(last)
    }

    async fn end_if_failed<T>(&mut self, result: sqlx::Result<T>) -> sqlx::Result<T> {
        // After a timeout, the statement may still run, and the other connections may be sound.
        if let Err(error) = &result
            && !is_timeout(error)
        {
            self.roll_back(SqlFault::of(error)).await;
        }
        result
    }

    fn handle_end(&mut self, is_clean: bool) {
        // A handler may have leaked a savepoint, which sqlx would count for good.
        let has_savepoint = PgTransactionManager::get_transaction_depth(self.connection()) > 1;
        self.phase = if is_clean && !has_savepoint { Phase::Idle } else { Phase::Spent };
        self.connections.health.handle_answer(clock::now());
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some((mut held, permit)) = self.place.take() else { return };
        match self.phase {
            Phase::Idle => {
                self.connections.watchlist.remove(self.mark);
                return self.connections.keep(held);
            }
            Phase::Spent => return self.connections.watchlist.remove(self.mark),
            Phase::Open => self.connections.watchlist.give_up(self.mark),
            Phase::Committing => {}
        }
        // Closing the socket would not end a statement or a commit that waits. So the place stays taken until then.
        let connections = Arc::clone(&self.connections);
        let (mark, gone) = (self.mark, self.gone.clone());
        let permits = std::mem::take(&mut self.permits);
        self.connections.spawn(async move {
            // This frees its topics a round trip before the socket's end would.
            PgTransactionManager::start_rollback(&mut held.connection);
            let _ = unless(&gone, held.connection.ping()).await;
            connections.watchlist.remove(mark);
            drop((held, permit, permits));
        });
    }
}

/// Awaits a statement, unless its transaction is gone.
async fn unless<T>(
    gone: &CancellationToken,
    statement: impl Future<Output = sqlx::Result<T>>,
) -> sqlx::Result<T> {
    if gone.is_cancelled() {
        let why = "the transaction has paused for over 5 s between two statements, or its connection has died";
        return Err(io::Error::new(io::ErrorKind::ConnectionAborted, why).into());
    }
    gone.run_until_cancelled(statement).await.unwrap_or_else(|| Err(silent()))
}

fn silent() -> sqlx::Error {
    let why = "the connection has died in silence, as after a failover";
    io::Error::new(io::ErrorKind::ConnectionAborted, why).into()
}
