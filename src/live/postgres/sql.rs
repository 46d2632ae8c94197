//! Writes and runs the library's own statements.
//!
//! They are plain texts, not prepared statements. So they pass any PgBouncer, and several share one round trip. Logs
//! show such texts, so an application's data is bound instead.

use std::{io, time::Duration};

use sqlx::{AssertSqlSafe, Executor as _, PgConnection, postgres::PgRow};
use tokio::time::timeout;

/// Runs statements whose values are all numbers or [quoted](quote).
pub(super) async fn fetch(connection: &mut PgConnection, sql: String) -> sqlx::Result<Vec<PgRow>> {
    connection.fetch_all(sqlx::raw_sql(AssertSqlSafe(sql))).await
}

/// Waits for an answer for at most `patience`. sqlx sets no keepalive, so it would wait for hours for a host that has
/// vanished.
pub(super) async fn within<T>(
    patience: Duration,
    statement: impl Future<Output = sqlx::Result<T>>,
) -> sqlx::Result<T> {
    timeout(patience, statement).await.unwrap_or_else(|_| Err(timed_out("it does not answer")))
}

pub(super) fn timed_out(why: &str) -> sqlx::Error {
    io::Error::new(io::ErrorKind::TimedOut, why).into()
}

pub(super) fn is_timeout(error: &sqlx::Error) -> bool {
    matches!(error, sqlx::Error::Io(error) if error.kind() == io::ErrorKind::TimedOut)
}

pub(super) fn has_code(error: &sqlx::Error, sqlstate: &str) -> bool {
    error.as_database_error().and_then(|error| error.code()).is_some_and(|code| code == sqlstate)
}

/// Returns a text as an SQL literal, whatever `standard_conforming_strings` is. The server refuses one with NUL.
pub(super) fn quote(text: &str) -> String {
    format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''").replace('\0', r"\000"))
}

/// Returns numbers or ids as the literal of an array.
pub(super) fn array(items: impl Iterator<Item: ToString>) -> String {
    quote(&format!("{{{}}}", items.map(|item| item.to_string()).collect::<Vec<_>>().join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_ends_its_literal() {
        assert_eq!(quote("\\'; --\0"), r"E'\\''; --\000'");
    }
}
