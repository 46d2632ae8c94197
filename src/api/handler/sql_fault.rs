//! [`SqlFault`]: which errors of PostgreSQL another run can avoid.

use std::{error::Error as StdError, iter::successors};

use sqlx::{
    error::DatabaseError,
    postgres::{PgDatabaseError, PgSeverity},
};

/// An error of the database that is not the fault of the statement.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum SqlFault {
    /// Another transaction was in the way.
    Conflict,
    /// The connection is broken, or has statements from before a migration.
    Connection,
    /// A write was refused. Outside a read-only snapshot, the connection leads to a server that takes none.
    ReadOnly,
    /// The server has ended a transaction that paused for too long. Another run helps only if the node was frozen.
    Idle,
}

impl SqlFault {
    /// Returns whether only another connection helps.
    pub(crate) fn is_of_connection(self) -> bool {
        matches!(self, Self::Connection | Self::ReadOnly)
    }

    /// Looks for such a fault in an error and in its causes.
    pub(crate) fn of(error: &(dyn StdError + 'static)) -> Option<Self> {
        successors(Some(error), |&error| error.source()).find_map(|error| {
            match error.downcast_ref() {
                Some(sqlx::Error::Io(_) | sqlx::Error::PoolTimedOut) => Some(Self::Connection),
                // Of an error of sqlx, anyhow shows only this cause.
                _ => Self::of_report(
                    error.downcast_ref::<Box<dyn DatabaseError>>()?.try_downcast_ref()?,
                ),
            }
        })
    }

    fn of_report(report: &PgDatabaseError) -> Option<Self> {
        match report.code() {
            // A failure to serialize, a deadlock, and a timeout of a lock.
            "40001" | "40P01" | "55P03" => Some(Self::Conflict),
            "25P03" => Some(Self::Idle),
            "25006" => Some(Self::ReadOnly),
            // Too many connections, and a server that stops or starts.
            "53300" | "57P01" | "57P02" | "57P03" | "57P05" => Some(Self::Connection),
            "0A000" if report.routine() == Some("RevalidateCachedQuery") => Some(Self::Connection),
            // A wrong user, password or database, or a missing right.
            "28000" | "28P01" | "3D000" | "42501" => None,
            // The connection ends, whatever the code is. So a commit may have succeeded.
            _ if matches!(report.severity(), PgSeverity::Fatal | PgSeverity::Panic) => {
                Some(Self::Connection)
            }
            // The server itself names its routine, and goes on after an `ERROR`, such as for a missing parameter.
            _ if report.severity() == PgSeverity::Error && report.routine().is_some() => None,
            // The class of connection errors, which PgBouncer uses too.
            sqlstate => sqlstate.starts_with("08").then_some(Self::Connection),
        }
    }
}
