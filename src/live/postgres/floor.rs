//! [`Floor`]: the id up to which the outbox has no row, and can get none.
//!
//! A missing id may belong to an open transaction, so each poll looks for it again. Most have rolled back or were
//! deleted, and while an old snapshot exists, PostgreSQL visits each deleted row. A transaction locks the table before
//! it takes an id. So once all that held the table have ended, no id below the highest of that time can appear.

use sqlx::{Row as _, postgres::PgRow};

/// What one look at the whole table has found.
pub(super) struct Sweep {
    /// The transactions that were writing just before that look.
    writers_before: Vec<String>,
    /// The lowest and the highest id of an event.
    pub(super) ids: Option<(i64, i64)>,
    /// The key of the row with the lowest id.
    pub(super) lowest_key: Option<String>,
    writers_after: Vec<String>,
}

impl Sweep {
    /// Returns three statements, each of which needs its own snapshot.
    pub(super) fn sql() -> String {
        let writers = "SELECT string_agg(virtualtransaction, ' ') FROM pg_locks \
            WHERE relation = 'exosphere.outbox'::regclass AND mode = 'RowExclusiveLock'";
        let rows = "SELECT min(id), max(id), (SELECT key::text FROM exosphere.outbox WHERE id > 0 ORDER BY id LIMIT 1) \
            FROM exosphere.outbox WHERE id > 0";
        format!("SET LOCAL enable_seqscan = off; SET LOCAL jit = off; {writers}; {rows}; {writers}")
    }

    pub(super) fn read(rows: &[PgRow]) -> sqlx::Result<Self> {
        let [before, table, after] = rows else { return Err(sqlx::Error::RowNotFound) };
        let writers = |row: &PgRow| -> sqlx::Result<_> {
            let all = row.try_get::<Option<&str>, _>(0)?.unwrap_or_default();
            Ok(all.split_whitespace().map(str::to_owned).collect())
        };
        Ok(Self {
            writers_before: writers(before)?,
            ids: Option::zip(table.try_get(0)?, table.try_get(1)?),
            lowest_key: table.try_get(2)?,
            writers_after: writers(after)?,
        })
    }
}

#[derive(Default)]
pub(super) struct Floor {
    /// The highest id of an earlier sweep.
    highest: i64,
    /// The transactions that may have had lower ones.
    writers: Vec<String>,
}

impl Floor {
    /// Returns the floor, if the sweep shows one.
    pub(super) fn handle_sweep(&mut self, sweep: Sweep) -> Option<i64> {
        if self.writers.iter().any(|writer| sweep.writers_before.contains(writer)) {
            return None;
        }
        let Some((lowest, highest)) = sweep.ids else { return Some(self.highest) };
        let floor = self.highest.min(lowest - 1);
        *self = Self { highest, writers: sweep.writers_after };
        Some(floor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sweep(ids: Option<(i64, i64)>, writer: &str) -> Sweep {
        let writers = || vec![writer.to_owned()];
        Sweep { writers_before: writers(), ids, lowest_key: None, writers_after: writers() }
    }

    #[test]
    fn the_floor_stays_below_each_row_and_each_open_transaction() {
        let mut floor = Floor::default();
        assert_eq!(floor.handle_sweep(sweep(Some((5, 9)), "long")), Some(0));
        assert_eq!(floor.handle_sweep(sweep(None, "long")), None);
        assert_eq!(floor.handle_sweep(sweep(Some((3, 20)), "short")), Some(2));
        assert_eq!(floor.handle_sweep(sweep(None, "next")), Some(20));
    }
}
