//! [`Reader`]: reads the rows of the outbox through the line.
//!
//! While few rows wait, one statement reads them all. Otherwise the reader *scans* their headers into the
//! [backlog](super::backlog), which chooses the rows to read.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sqlx::{Row as _, postgres::PgRow};
use uuid::Uuid;

use super::{
    backlog::{BatchSize, Header, TopicHash},
    line::Line,
    outbox::{KEPT_FOR, Outbox},
    sql::{array, has_code},
};
use crate::{base::clock, id::MessageId};

pub(super) const BATCH: BatchSize = BatchSize { rows: 250, bytes: 2 << 20 };

const SCAN_ROWS: usize = 25_000;

/// How many rows the backlog holds. Later events wait their turn, and their number is estimated.
const MAX_BACKLOG: usize = 500_000;

/// For how long a read may take. That doubles with each timeout, so that a slow database still makes progress.
const FIRST_PATIENCE: Duration = Duration::from_secs(2);
const MAX_PATIENCE: Duration = Duration::from_secs(32);

/// The SQLSTATE of a statement's timeout.
const IS_CANCELLED: &str = "57014";

/// A row of the outbox.
pub(super) struct Row {
    pub(super) id: i64,
    pub(super) key: Uuid,
    pub(super) kind: String,
    pub(super) target: String,
    pub(super) message: String,
}

pub(super) struct Batch {
    pub(super) rows: Vec<Row>,
    /// For each relay, the newest message whose row it has deleted. Empty unless this node may have missed such rows.
    pub(super) deleted: Vec<MessageId>,
}

pub(super) struct Reader<'a> {
    line: &'a Line,
    outbox: &'a Mutex<Outbox>,
    generation: Option<u64>,
    patience: Duration,
    /// About how many rows no scan has reached. Zero if the last read has seen all.
    unscanned: u64,
    saw_all_at: Option<Instant>,
}

/// Why a read has no result.
pub(super) enum ReadError {
    /// The line has a new connection, or the database is slow. Reading from the beginning helps.
    Interrupted(Option<sqlx::Error>),
    Failed(sqlx::Error),
}

impl From<sqlx::Error> for ReadError {
    fn from(error: sqlx::Error) -> Self {
        Self::Failed(error)
    }
}

impl<'a> Reader<'a> {
    pub(super) fn new(line: &'a Line, outbox: &'a Mutex<Outbox>) -> Self {
        let patience = FIRST_PATIENCE;
        Self { line, outbox, generation: None, patience, unscanned: 0, saw_all_at: None }
    }

    /// Returns the next rows. Pass each to [`Outbox::handle_row`].
    pub(super) async fn read(&mut self, has_room_for_events: bool) -> Result<Batch, ReadError> {
        let began = clock::now();
        let was_away = self.saw_all_at.is_none_or(|at| began >= at + KEPT_FOR / 2);
        let (rows, vanished) = if self.is_behind() || !has_room_for_events {
            self.scan().await?;
            self.read_chosen(has_room_for_events).await?
        } else {
            (self.read_all().await?, 0)
        };
        let may_have_missed = (was_away || vanished > 0) && self.line.revision() >= 2;
        let deleted = if may_have_missed { self.read_deleted().await? } else { Vec::new() };
        if self.unscanned == 0 {
            self.saw_all_at = Some(began);
        }
        if clock::now() < began + FIRST_PATIENCE / 4 && !self.is_behind() {
            self.patience = FIRST_PATIENCE;
        }
        Ok(Batch { rows, deleted })
    }

    pub(super) fn is_behind(&self) -> bool {
        self.unscanned > 0 || self.outbox.lock().backlog.len() > 0
    }

    /// Returns how many rows wait.
    pub(super) fn waiting(&self) -> u64 {
        self.unscanned + self.outbox.lock().waiting() as u64
    }

    async fn read_all(&mut self) -> Result<Vec<Row>, ReadError> {
        let ranges = self.outbox.lock().unseen.to_sql(i64::MAX);
        let rows = self.select_rows(&format!("{ranges}, {}, {}", BATCH.rows, BATCH.bytes)).await?;
        let bytes: usize = rows.iter().map(|row| row.message.len()).sum();
        if rows.len() >= BATCH.rows || bytes >= BATCH.bytes {
            self.unscanned = 1;
        }
        Ok(rows)
    }

    /// Also returns how many of the chosen rows another relay has deleted meanwhile.
    async fn read_chosen(&mut self, with_events: bool) -> Result<(Vec<Row>, usize), ReadError> {
        let mut ids = {
            let backlog = &mut self.outbox.lock().backlog;
            if with_events { backlog.take(BATCH) } else { backlog.take_rechecks(BATCH) }
        };
        if ids.is_empty() {
            return Ok((Vec::new(), 0));
        }
        let chosen = array(ids.iter());
        let rows = self.select_rows(&format!("{chosen}, {chosen}, {}, NULL", ids.len())).await?;
        if rows.len() == ids.len() {
            return Ok((rows, 0));
        }
        ids.retain(|&id| rows.iter().all(|row| row.id != id));
        for &id in &ids {
            self.outbox.lock().backlog.remove(id);
        }
        Ok((rows, ids.len()))
    }

    async fn select_rows(&mut self, arguments: &str) -> Result<Vec<Row>, ReadError> {
        let columns = "id, key::text, kind, target, message";
        let sql = format!("SELECT {columns} FROM exosphere._pending({arguments})");
        Ok(self.fetch(&sql).await?.iter().map(Row::read).collect::<sqlx::Result<_>>()?)
    }

    async fn scan(&mut self) -> Result<(), ReadError> {
        let is_full = self.outbox.lock().backlog.len() >= MAX_BACKLOG;
        let ranges = self.outbox.lock().unseen.to_sql(if is_full { 0 } else { i64::MAX });
        // One text is read far faster than as many rows. The table's statistics are never right, so the plan is fixed.
        let sql = format!(
            "SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL jit = off;
            SELECT string_agg(header, ' '), (SELECT max(id) FROM exosphere.outbox) FROM (
                SELECT header FROM unnest({ranges}) AS ids (first, last), LATERAL (
                    SELECT concat_ws(' ', id, (kind = 'recheck')::int, hashtextextended(target, 0),
                        octet_length(message), (date_part('epoch', now() - at) * 1000)::bigint) AS header
                    FROM exosphere.outbox WHERE id BETWEEN first AND last ORDER BY id LIMIT {SCAN_ROWS}
                ) AS of_range LIMIT {SCAN_ROWS}
            ) AS headers"
        );
        let row = self.fetch(&sql).await?.pop().ok_or(sqlx::Error::RowNotFound)?;
        let headers =
            parse_headers(row.try_get::<Option<_>, _>(0)?.unwrap_or_default(), clock::now());
        let highest = row.try_get::<Option<i64>, _>(1)?.unwrap_or_default();
        let mut outbox = self.outbox.lock();
        outbox.handle_scan(&headers);
        self.unscanned = if is_full || headers.len() >= SCAN_ROWS {
            let scanned = outbox.backlog.highest_id().filter(|&id| id > 0).unwrap_or(highest);
            highest.saturating_sub(scanned).max(1).unsigned_abs()
        } else {
            0
        };
        Ok(())
    }

    async fn read_deleted(&mut self) -> Result<Vec<MessageId>, ReadError> {
        let rows = self.fetch("SELECT message FROM exosphere.deleted").await?;
        Ok(rows.iter().filter_map(|row| row.try_get::<&str, _>(0).ok()?.parse().ok()).collect())
    }

    async fn fetch(&mut self, sql: &str) -> Result<Vec<PgRow>, ReadError> {
        match self.line.read(sql, self.patience).await {
            Ok(reply) if *self.generation.get_or_insert(reply.generation) == reply.generation => {
                Ok(reply.rows)
            }
            Ok(_) => {
                self.generation = None;
                Err(ReadError::Interrupted(None))
            }
            Err(error) if has_code(&error, IS_CANCELLED) && self.patience < MAX_PATIENCE => {
                self.patience *= 2;
                Err(ReadError::Interrupted(Some(error)))
            }
            Err(error) => Err(ReadError::Failed(error)),
        }
    }
}

impl Row {
    fn read(row: &PgRow) -> sqlx::Result<Self> {
        let key = row.try_get::<&str, _>("key")?.parse();
        Ok(Self {
            id: row.try_get("id")?,
            key: key.map_err(|error: uuid::Error| sqlx::Error::Decode(error.into()))?,
            kind: row.try_get("kind")?,
            target: row.try_get("target")?,
            message: row.try_get("message")?,
        })
    }
}

/// Reads five numbers for each row, and returns the rows in the order of their ids.
fn parse_headers(text: &str, now: Instant) -> Vec<Header> {
    let numbers = Vec::from_iter(text.split(' ').map_while(|number| number.parse::<i64>().ok()));
    let headers = numbers.as_chunks().0.iter().map(|&[id, is_recheck, hash, bytes, age_ms]| {
        let age = Duration::from_millis(age_ms.try_into().unwrap_or(0));
        Header {
            id,
            topic: (is_recheck == 0).then_some(TopicHash(hash)),
            bytes: bytes.try_into().unwrap_or(0),
            emitted_at: now.checked_sub(age).unwrap_or(now),
        }
    });
    let mut headers = Vec::from_iter(headers);
    headers.sort_by_key(|header| header.id);
    headers
}
