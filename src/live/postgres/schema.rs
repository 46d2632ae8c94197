//! Installs the schema, and checks it when a node starts.

use std::{error::Error as StdError, fmt, time::Duration};

use sqlx::{Executor as _, PgConnection, PgPool, Row as _, postgres::PgRow};

use super::{
    Database,
    baseline::Baseline,
    sql::{self, has_code, quote, within},
};
use crate::{api::handler::SqlFault, base::logging::warn};

/// The SQL that creates the schema `exosphere`, or updates an older one, for your own migrations. Its head says which
/// rights a role needs.
///
/// A call's outcome is kept for 30 days. To change that, set `keep_calls` in the table `exosphere.settings`.
pub const SCHEMA: &str = include_str!("schema.sql");

const VERSION: i32 = 1;

/// The revision of [`SCHEMA`]. Nodes need only the first one.
pub(super) const REVISION: i32 = 3;

/// The SQL expression for the revision that the database has.
pub(super) const REVISION_SQL: &str =
    "1 + num_nonnulls(to_regproc('exosphere._revision_2'), to_regproc('exosphere._revision_3'))";

/// The SQLSTATE of a role that lacks a right.
pub(super) const NOT_PERMITTED: &str = "42501";

const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// Creates the [schema](SCHEMA), or updates it. Several nodes may do so at once, while others serve.
///
/// If the role may use an older schema but not update it, that stays as it is, and the node warns.
///
/// # Errors
///
/// The database cannot be reached, the role may not create a schema, or the schema is newer than this library.
///
/// # Cancel safety
///
/// Dropping the future does all of it, or nothing.
pub async fn install(pool: &PgPool) -> Result<(), SchemaError> {
    let installing = async {
        let lock = "BEGIN ISOLATION LEVEL READ COMMITTED; SELECT pg_advisory_xact_lock(hashtext('exosphere'))";
        let mut transaction = pool.begin_with(lock).await?;
        let is_update = has_schema(&mut transaction).await?;
        if !is_update || read_revision(&mut transaction).await? < REVISION {
            match transaction.execute(sqlx::raw_sql(SCHEMA)).await {
                Err(error) if is_update && has_code(&error, NOT_PERMITTED) => return Ok(()),
                result => result?,
            };
        }
        Ok(transaction.commit().await?)
    };
    installing.await.map_err(SchemaError::of)
}

impl Database {
    /// Checks that the database has the schema, and that no other cluster uses it. Learns what the node must know of it.
    pub(crate) async fn check(&self, cluster: &str) -> Result<(), SchemaError> {
        let checking = async {
            let mut connection = self.connections.pool.acquire().await?;
            if !has_schema(&mut connection).await? {
                return Err(Problem::Missing);
            }
            self.line.set_revision(read_revision(&mut connection).await?);
            if let Err(error) = self.line.identify(&mut connection).await {
                // A server may hide its identifier. This node then refuses no peer.
                if SqlFault::of(&error).is_some() {
                    return Err(error.into());
                }
                warn!(%error, "cannot tell whether all nodes use one database: let this role execute `pg_control_system`");
            }
            let role =
                fetch(&mut connection, "SELECT current_setting('role')".to_owned()).await?.pop();
            self.roles.set_own(role.ok_or(sqlx::Error::RowNotFound)?.try_get(0)?);
            let own = quote(cluster);
            let sql = format!(
                "SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
                UPDATE exosphere.settings SET cluster = {own} WHERE cluster IS NULL;
                SELECT cluster FROM exosphere.settings WHERE cluster <> {own}"
            );
            match fetch(&mut connection, sql).await?.pop() {
                Some(row) => Err(Problem::OtherCluster(row.try_get(0)?)),
                None => Ok(()),
            }
        };
        checking.await.map_err(SchemaError::of)?;
        let baseline = within(ANSWER_WITHIN, Baseline::of(&self.connections.pool)).await;
        let baseline = baseline.map_err(|error| SchemaError::of(error.into()))?;
        if !self.connections.baseline.get_or_init(|| baseline).is_complete {
            warn!(
                "each transaction takes a new connection, which is slow: let the pool's `after_connect` only change \
                 settings that its SQL names"
            );
        }
        Ok(())
    }
}

/// Returns whether the database has the schema. Another version is an error.
async fn has_schema(connection: &mut PgConnection) -> Result<bool, Problem> {
    let sql = "SELECT 1 FROM pg_tables WHERE schemaname = 'exosphere' AND tablename = 'settings'";
    if fetch(connection, sql.to_owned()).await?.is_empty() {
        return Ok(false);
    }
    let row = fetch(connection, "SELECT version FROM exosphere.settings".to_owned()).await?.pop();
    match row.ok_or(Problem::NoVersion)?.try_get(0)? {
        VERSION => Ok(true),
        other => Err(Problem::Version(other)),
    }
}

async fn read_revision(connection: &mut PgConnection) -> sqlx::Result<i32> {
    let row = fetch(connection, format!("SELECT {REVISION_SQL}")).await?.pop();
    row.ok_or(sqlx::Error::RowNotFound)?.try_get(0)
}

async fn fetch(connection: &mut PgConnection, sql: String) -> sqlx::Result<Vec<PgRow>> {
    within(ANSWER_WITHIN, sql::fetch(connection, sql)).await
}

/// Why the schema cannot be installed or used. Its text says what to do.
pub struct SchemaError(Problem);

#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error(
        "the database lacks the schema `exosphere`: call `exosphere::postgres::install(&pool)`, or add \
         `exosphere::postgres::SCHEMA` to your migrations"
    )]
    Missing,
    #[error(
        "the table `exosphere.settings` is empty: run `INSERT INTO exosphere.settings VALUES ({VERSION})`"
    )]
    NoVersion,
    #[error(
        "the schema `exosphere` has version {0}, and this program knows only {VERSION}: upgrade exosphere"
    )]
    Version(i32),
    #[error(
        "the schema `exosphere` serves the cluster {0:?}: use that name, or another database. If that cluster no \
         longer uses it, run `UPDATE exosphere.settings SET cluster = NULL`"
    )]
    OtherCluster(String),
    #[error(
        "cannot use the schema `exosphere`: {0}. Connect as its owner, or grant this role `USAGE ON SCHEMA \
         exosphere` and `ALL ON ALL TABLES IN SCHEMA exosphere`"
    )]
    NotPermitted(sqlx::Error),
    #[error("cannot use the schema `exosphere`: {0}")]
    Database(#[from] sqlx::Error),
}

impl SchemaError {
    fn of(problem: Problem) -> Self {
        match problem {
            Problem::Database(error) if has_code(&error, NOT_PERMITTED) => {
                Self(Problem::NotPermitted(error))
            }
            problem => Self(problem),
        }
    }
}

impl fmt::Display for SchemaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

debug_as_sentence!(SchemaError);

impl StdError for SchemaError {}
