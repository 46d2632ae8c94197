//! [`Baseline`]: the state in which the pool's `after_connect` leaves a connection, and the way back to it.
//!
//! sqlx cannot run that hook again, and PostgreSQL lists no custom setting, such as `app.tenant`. So the node opens one
//! connection at its start, and finds the names of those in the statements that sqlx logs meanwhile.

use std::{fmt, sync::Arc, time::Duration};

use parking_lot::Mutex;
use sqlx::{ConnectOptions as _, Connection as _, PgConnection, PgPool, Row as _};
use tracing::{
    Event, Metadata, Subscriber,
    field::{Field, Visit},
    instrument::WithSubscriber as _,
    level_filters::LevelFilter,
    span,
};

use super::{
    connections::connect_outside,
    sql::{fetch, quote},
};

/// `DISCARD ALL`, except for sqlx's prepared statements, and for the cached values of sequences, which would be wasted.
const DISCARD: &str = "SET SESSION AUTHORIZATION DEFAULT; RESET ALL; CLOSE ALL; UNLISTEN *; DISCARD TEMP; \
    SELECT pg_advisory_unlock_all()";

/// Matches statements that leave more than settings, or that do not show the names of theirs.
const BEYOND_SETTINGS: &str = concat!(
    r"\m(temp|temporary|listen|declare|execute|authorization)\M|pg_temp\.|advisory_lock",
    r"|set_config\s*\((?!\s*'[^']*'\s*,)"
);

pub(super) struct Baseline {
    /// The statements that bring a connection back, outside a transaction.
    pub(super) reset: String,
    /// False if they lose something. Each function then needs a new connection.
    pub(super) is_complete: bool,
}

impl Baseline {
    pub(super) async fn of(pool: &PgPool) -> sqlx::Result<Self> {
        let level = "error".parse().expect("that is a level");
        let options = (*pool.connect_options()).clone();
        let options = options.log_statements(level).log_slow_statements(level, Duration::MAX);
        let log = Arc::new(StatementLog::default());
        let learning = async {
            let mut connection = connect_outside(pool, options).await?;
            // So the log is empty only in a program that was compiled without logging.
            fetch(&mut connection, "SELECT 1".to_owned()).await?;
            let statements = log.0.lock().to_lowercase().replace('"', "");
            let baseline = Self::read(&mut connection, &statements).await?;
            connection.close().await?;
            Ok(baseline)
        };
        learning.with_subscriber(Arc::clone(&log)).await
    }

    async fn read(connection: &mut PgConnection, statements: &str) -> sqlx::Result<Self> {
        let text = quote(statements);
        let find = |pattern| format!("(regexp_matches({text}, {}, 'g'))[1]", quote(pattern));
        let (custom_names, functions) = (find(r"\w+(?:\.\w+)+"), find(r"(\w+)\s*\("));
        // The role comes last, because it may lack the right to set the others.
        let sql = format!(
            "SELECT string_agg(format('set_config(%L, %L, false)', name, current_setting(name)), ', ' ORDER BY name = 'role'),
                {text} ~ {} OR EXISTS (
                    SELECT FROM pg_proc WHERE pronamespace <> 'pg_catalog'::regnamespace
                    AND lower(proname) IN (SELECT {functions}))
            FROM (
                SELECT name FROM pg_settings WHERE source = 'session' AND name !~ '^transaction_(iso|read|def)'
                UNION SELECT {custom_names} UNION SELECT 'role'
            ) AS names WHERE current_setting(name, true) IS NOT NULL",
            quote(BEYOND_SETTINGS)
        );
        let row = fetch(connection, sql).await?.pop().ok_or(sqlx::Error::RowNotFound)?;
        let (settings, does_more): (&str, bool) = (row.try_get(0)?, row.try_get(1)?);
        let is_complete = !does_more && !statements.is_empty();
        Ok(Self { reset: format!("{DISCARD}, {settings}"), is_complete })
    }
}

/// Collects the statements that sqlx logs.
#[derive(Default)]
struct StatementLog(Mutex<String>);

impl Visit for &StatementLog {
    fn record_str(&mut self, _: &Field, text: &str) {
        // A summary that is cut short is followed by its whole statement.
        if !text.ends_with('\u{2026}') {
            self.0.lock().extend([text, "\n"]);
        }
    }

    fn record_debug(&mut self, _: &Field, _: &dyn fmt::Debug) {}
}

impl Subscriber for StatementLog {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "sqlx::query"
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::ERROR)
    }

    fn event(&self, event: &Event<'_>) {
        event.record(&mut &*self);
    }

    fn new_span(&self, _: &span::Attributes<'_>) -> span::Id {
        span::Id::from_u64(1)
    }

    fn record(&self, _: &span::Id, _: &span::Record<'_>) {}

    fn record_follows_from(&self, _: &span::Id, _: &span::Id) {}

    fn enter(&self, _: &span::Id) {}

    fn exit(&self, _: &span::Id) {}
}
