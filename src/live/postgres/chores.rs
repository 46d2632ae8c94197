//! [`Chores`]: deletes what is old. It uses the pool, so however long that takes, the relay goes on publishing.

use std::{
    convert::Infallible,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::time::sleep;

use super::{
    Database,
    floor::Sweep,
    outbox::{Handled, Handling, Outbox},
    sql::{array, quote},
};
use crate::{
    base::clock,
    hub::{Hub, Incident},
    id::MessageId,
    proto::Reach,
};

const CLEAN_EVERY: Duration = Duration::from_secs(1);

/// How many rows of the outbox one transaction deletes.
const CLEAN_ROWS: usize = 5_000;

/// The least time between two sweeps. One that visits many deleted rows is followed by ten times its duration.
const SWEEP_EVERY: Duration = Duration::from_secs(5);

const WARN_AFTER: Duration = Duration::from_secs(5);

/// The subject of the warning.
const FAILING: &str = "the relay cannot delete old rows, so its tables grow";

/// A chore may be slow, and needs no replica: a row that comes back is recognized.
const SETTINGS: &str = "SET LOCAL statement_timeout = '60s'; SET LOCAL synchronous_commit = local";

pub(super) struct Chores<'a> {
    pub(super) database: &'a Database,
    pub(super) outbox: &'a Mutex<Outbox>,
    pub(super) hub: &'a Hub,
}

impl Chores<'_> {
    pub(super) async fn run(&self) -> Infallible {
        let warnings = self.hub.warnings();
        let _ending = scopeguard::guard((), |()| warnings.end(Incident::Database, FAILING));
        let mut sweep_at = clock::now();
        let mut failing_since = None;
        loop {
            sleep(CLEAN_EVERY).await;
            let began = clock::now();
            match self.run_once(&mut sweep_at).await {
                Ok(()) => {
                    failing_since = None;
                    warnings.end(Incident::Database, FAILING);
                }
                Err(error) => {
                    if clock::now() >= *failing_since.get_or_insert(began) + WARN_AFTER {
                        warnings.note(Incident::Database, FAILING, error);
                    }
                }
            }
        }
    }

    async fn run_once(&self, sweep_at: &mut Instant) -> sqlx::Result<()> {
        while self.clean().await? == CLEAN_ROWS {}
        let began = clock::now();
        if began >= *sweep_at {
            let rows =
                self.database.connections.run(&format!("{SETTINGS}; {}", Sweep::sql())).await?;
            self.outbox.lock().handle_sweep(Sweep::read(&rows)?);
            *sweep_at = began + SWEEP_EVERY.max(10 * (clock::now() - began));
        }
        Ok(())
    }

    /// Deletes old calls, and the rows whose messages are safe. Returns how many rows those were.
    async fn clean(&self) -> sqlx::Result<usize> {
        let mut rows = Vec::from_iter(self.outbox.lock().due(clock::now()).take(CLEAN_ROWS));
        let safe_until = self.hub.read(|core| core.safe_until(Reach::Copies));
        let is_unsafe = |id: MessageId| id.seq >= safe_until;
        if let Some(at) = rows.iter().position(|row| self.own_message(row).is_some_and(is_unsafe)) {
            rows.truncate(at);
        }
        let newest = rows.iter().filter_map(|row| self.own_message(row)).max_by_key(|id| id.seq);
        let reported = self.outbox.lock().reported_losses.clone();

        let ids = array(rows.iter().map(|row| row.id));
        let keys = array(rows.iter().map(|row| row.key));
        let mut sql = format!("{SETTINGS}; SELECT exosphere._clean({ids}, {keys})");
        if self.database.line.revision() >= 2 {
            sql += &record_sql(newest, &reported);
        }
        self.database.connections.run(&sql).await?;

        let mut outbox = self.outbox.lock();
        outbox.handle_deleted(&rows);
        outbox.reported_losses.retain(|loss| !reported.contains(loss));
        Ok(rows.len())
    }

    fn own_message(&self, row: &Handled) -> Option<MessageId> {
        match row.how {
            Handling::Published(id) if id.origin == self.hub.id() => Some(id),
            _ => None,
        }
    }
}

/// Returns the statements that record the `newest` message whose row is deleted, and drop the records that have served.
fn record_sql(newest: Option<MessageId>, reported: &[MessageId]) -> String {
    let mut sql = format!(
        "; DELETE FROM exosphere.deleted WHERE at < now() - interval '30 days' OR message = ANY ({})",
        array(reported.iter())
    );
    if let Some(newest) = newest {
        sql += &format!(
            "; INSERT INTO exosphere.deleted VALUES ({}, {}) \
             ON CONFLICT (node) DO UPDATE SET message = excluded.message, at = excluded.at",
            quote(&newest.origin.to_string()),
            quote(&newest.to_string())
        );
    }
    sql
}
