//! [`Lease`]: one connection of the pool, for one transaction.

use std::{io, sync::Arc, time::Duration};

use sqlx::{
    AssertSqlSafe, Connection as _, PgConnection, SqlSafeStr as _,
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
use crate::{api::handler::SqlFault, base::clock};

/// For how long a call waits for a statement of the library. It then tries again.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);

/// For how long the last words of a server may take, once it has ended a transaction.
const LAST_WORDS_WITHIN: Duration = Duration::from_millis(300);

/// The SQL expression for the text that [`Lease::stash`] has sent.
pub(super) const STASHED: &str = "current_setting('exosphere.data')";

/// Dropping a lease before its transaction has ended rolls that back, unless its commit is under way.
pub(super) struct Lease {
    connections: Arc<Connections>,
    /// `None` only while the lease is dropped.
    place: Option<(Held, OwnedSemaphorePermit)>,
    mark: Mark,
    gone: CancellationToken,
    /// False from the first statement until the server has confirmed the end of the transaction.
    is_idle: bool,
    /// Set if nobody needs the transaction once the lease is dropped. These permits last as long as its statement.
    query_permits: Option<Vec<OwnedSemaphorePermit>>,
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
            is_idle: true,
            query_permits: None,
        }
    }

    /// Begins a transaction with these `options`, and evaluates `expressions` in it. Rolls back if they fail.
    pub(super) async fn begin(&mut self, options: &str, expressions: &str) -> sqlx::Result<()> {
        let sql = format!("BEGIN {options}; SELECT {}, {expressions}", self.mark.to_sql());
        self.is_idle = false;
        let gone = self.gone.clone();
        let connection = self.connection_mut();
        // sqlx must count the transaction, to make a handler's own `begin` a savepoint. On a spare, it still does.
        let beginning = async {
            if connection.is_in_transaction() {
                return fetch(connection, sql).await.map(drop);
            }
            PgTransactionManager::begin(connection, Some(AssertSqlSafe(sql).into_sql_str())).await
        };
        let result = within(ANSWER_WITHIN, unless(&gone, beginning)).await;
        self.end_if_failed(result).await
    }

    /// Lets the server cancel a statement that still runs when this lease is dropped. Keeps `permits` until it has.
    pub(super) fn cancel_when_dropped(&mut self, permits: Vec<OwnedSemaphorePermit>) {
        self.query_permits = Some(permits);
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
        let result = self.fetch(format!("{sql}; COMMIT")).await;
        let mut rows = self.end_if_failed(result).await?;
        self.handle_end();
        Ok(rows.pop())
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
            Some(SqlFault::Conflict) | None => {
                let connection = self.connection_mut();
                PgTransactionManager::start_rollback(connection);
                if within(ANSWER_WITHIN, connection.ping()).await.is_ok() {
                    self.handle_end();
                }
            }
        }
    }

    /// Runs statements in a transaction of their own, and waits for as long as the server works on them.
    pub(super) async fn run(mut self, sql: &str) -> sqlx::Result<Vec<PgRow>> {
        let mark = self.mark.to_sql();
        let sql = format!("SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SELECT {mark}; {sql}");
        self.is_idle = false;
        let gone = self.gone.clone();
        let result = unless(&gone, fetch(self.connection_mut(), sql)).await;
        match &result {
            Ok(_) => self.handle_end(),
            Err(error) if SqlFault::of(error).is_some_and(SqlFault::is_of_connection) => {
                self.connections.close_idle();
            }
            Err(_) => {}
        }
        Ok(result?.split_off(1))
    }

    /// Returns why the transaction is [gone](Self::gone). A server that has ended it has said why.
    pub(super) async fn why_gone(&mut self) -> sqlx::Error {
        match within(LAST_WORDS_WITHIN, self.connection_mut().ping()).await {
            Err(error) if SqlFault::of(&error) == Some(SqlFault::Idle) => error,
            _ => {
                self.connections.close_idle();
                silent()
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

    async fn end_if_failed<T>(&mut self, result: sqlx::Result<T>) -> sqlx::Result<T> {
        // After a timeout, the statement may still run, and the other connections may be sound.
        if let Err(error) = &result
            && !is_timeout(error)
        {
            self.roll_back(SqlFault::of(error)).await;
        }
        result
    }

    fn handle_end(&mut self) {
        // A handler may have leaked a savepoint, which sqlx would count for good.
        self.is_idle = PgTransactionManager::get_transaction_depth(self.connection()) <= 1;
        self.connections.health.handle_answer(clock::now());
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let Some((mut held, permit)) = self.place.take() else { return };
        if self.is_idle {
            self.connections.watchlist.remove(self.mark);
            return self.connections.keep(held);
        }
        // Closing the socket would not end a statement or a commit that waits. So the place stays taken until then.
        let connections = Arc::clone(&self.connections);
        let (mark, gone) = (self.mark, self.gone.clone());
        let query_permits = self.query_permits.take();
        if query_permits.is_some() {
            connections.watchlist.give_up(mark);
        }
        self.connections.spawn(async move {
            // This frees its topics a round trip before the socket's end would.
            PgTransactionManager::start_rollback(&mut held.connection);
            let _ = unless(&gone, held.connection.ping()).await;
            connections.watchlist.remove(mark);
            drop((held, permit, query_permits));
        });
    }
}

/// Awaits a statement, unless its transaction is gone.
async fn unless<T>(
    gone: &CancellationToken,
    statement: impl Future<Output = sqlx::Result<T>>,
) -> sqlx::Result<T> {
    gone.run_until_cancelled(statement).await.unwrap_or_else(|| Err(silent()))
}

fn silent() -> sqlx::Error {
    let why = "the connection has died in silence, as after a failover";
    io::Error::new(io::ErrorKind::ConnectionAborted, why).into()
}
