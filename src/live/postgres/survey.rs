//! Looks at overdue transactions from the server's side: whether they still exist, and what they wait for.

use std::time::Instant;

use sqlx::{PgConnection, Row as _, postgres::PgRow};

use super::{
    connections::Connections,
    health::Trouble,
    sql::{self, array},
    watchlist::{MARK_CLASS, Mark},
};
use crate::base::clock;

/// Surveys the overdue transactions, if there are any. `failed_at` is when the line's last connection failed, if it did.
pub(super) async fn run(
    line: &mut PgConnection,
    connections: &Connections,
    failed_at: Option<Instant>,
) -> sqlx::Result<()> {
    let Connections { watchlist, health, .. } = connections;
    let overdue = watchlist.overdue(clock::now());
    if !overdue.is_empty() {
        let columns = "objid::bigint, pid, state, wait_event_type, wait_event";
        // The timeout for a pause has ended with the transaction's first error, so this applies it.
        let failed = "SELECT NULL, pid, state, NULL, NULL FROM pg_stat_activity \
             WHERE state = 'idle in transaction (aborted)' AND state_change > now() - interval '5s'";
        let marked = select_marked(columns, &is_among(&overdue));
        let rows = fetch(line, format!("{marked} UNION ALL {failed}")).await?;
        let now = clock::now();
        for mark in overdue {
            let process = watchlist.process(mark);
            let row = rows.iter().find(|row| match row.try_get::<i64, _>(0) {
                Ok(id) => id == i64::from(mark.0),
                Err(_) => row.try_get(1).is_ok_and(|pid| Some(pid) == process),
            });
            watchlist.handle_search(mark, row.is_some(), now);
            if let Some(trouble) = row.and_then(trouble_of) {
                health.handle_trouble(trouble, None, now);
            }
        }
    }

    let given_up = watchlist.given_up();
    if !given_up.is_empty() {
        fetch(line, select_marked("pg_cancel_backend(pid)", &is_among(&given_up))).await?;
    }
    // One failed connection is evidence about all that are as old. Their transactions would keep their locks for 5 s.
    let suspects = failed_at.map_or_else(Vec::new, |at| watchlist.begun_before(at));
    if !suspects.is_empty() {
        let is_idle = "state = 'idle in transaction' AND state_change < now() - interval '1s'";
        terminate(line, &format!("{is_idle} AND {}", is_among(&suspects))).await?;
    }
    // A frozen node that was in the middle of a statement keeps its topic. On a Unix socket, no timeout ends that.
    if health.has(Trouble::Topic, clock::now()) {
        let is_stuck = "state = 'active' AND wait_event_type = 'Client' \
            AND query_start < now() - interval '7s' \
            AND pid IN (SELECT pid FROM pg_locks JOIN pg_class ON pg_class.oid = relation \
                WHERE relname = 'states' AND relnamespace = 'exosphere'::regnamespace AND mode <> 'AccessShareLock')";
        terminate(line, is_stuck).await?;
    }
    Ok(())
}

/// Runs a statement as the role that has logged in. Another role may neither see nor signal that one's processes.
async fn fetch(line: &mut PgConnection, statement: String) -> sqlx::Result<Vec<PgRow>> {
    sql::fetch(line, format!("SET LOCAL role = none; {statement}")).await
}

fn trouble_of(row: &PgRow) -> Option<Trouble> {
    let text = |column| row.try_get::<&str, _>(column).unwrap_or_default();
    match (text("state"), text("wait_event_type"), text("wait_event")) {
        (_, _, "SyncRep") => Some(Trouble::Replica),
        (_, "Lock", _) => Some(Trouble::Lock),
        ("active", ..) => Some(Trouble::Slow),
        _ => None,
    }
}

/// Ends server processes. Never use it for one that waits in a commit: it would commit without its replica.
async fn terminate(line: &mut PgConnection, condition: &str) -> sqlx::Result<()> {
    fetch(line, select_marked("pg_terminate_backend(pid)", condition)).await.map(drop)
}

/// Returns the SQL that selects from the transactions of all nodes of this database.
fn select_marked(columns: &str, condition: &str) -> String {
    format!(
        "SELECT {columns} FROM pg_locks JOIN pg_stat_activity USING (pid) WHERE locktype = 'advisory' \
         AND classid = {MARK_CLASS} AND objsubid = 2 AND datname = current_database() AND {condition}"
    )
}

fn is_among(marks: &[Mark]) -> String {
    format!("objid = ANY ({}::oid[])", array(marks.iter().map(|mark| mark.0)))
}
