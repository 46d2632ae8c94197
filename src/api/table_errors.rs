//! The errors of tables, and what each means for a handler's client.

use std::{io, path::PathBuf};

use thiserror::Error;

use super::{
    handler::{ErrorOrigin, HandlerError, NOT_HANDLED},
    topic::map::MapError,
};
use crate::{
    group::Stuck,
    message::{JsonError, Refusal, refusal::code},
    proto::{
        Close, CloseCode, FailedCall,
        tables::{NoRoom, fields::AtRisk},
    },
};

/// Returns what a handler's client learns of an error, if that is one of tables.
pub(super) fn for_client(error: &(dyn std::error::Error + 'static)) -> Option<HandlerError> {
    let of_method = error.downcast_ref().map(TableError::for_client);
    of_method.or_else(|| error.downcast_ref().map(TransactError::for_client))
}

/// Why a method of [`Tx`](crate::tables::Tx) has failed. It has changed nothing, and `?` rolls the transaction back.
#[derive(Clone, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum TableError {
    /// The table is at its limit, or all tables together are. Removing entries helps. A client gets the code `table_full`.
    #[error("no room for the entry, because {reason}")]
    Full {
        /// Which limit is reached, and what to do.
        reason: String,
    },
    /// The key or the timer's name is empty or too long. A client gets the code `invalid_data`.
    #[error("invalid key of a table: it has {bytes} bytes, and 1 to 256 are allowed")]
    InvalidKey {
        /// The length of the key.
        bytes: usize,
    },
    /// The name of a table or a topic, or a pattern, is invalid. Trying again does not help.
    #[error("invalid name {name:?}: {reason}")]
    InvalidName {
        /// The name.
        name: String,
        /// What is wrong with it.
        reason: String,
    },
    /// The value cannot be written as JSON and read again, as NaN cannot. Trying again does not help.
    #[error(transparent)]
    Json(#[from] JsonError),
    /// The method cannot be used in this place. Trying again does not help.
    #[error("{advice}")]
    Misused {
        /// What to do instead.
        advice: &'static str,
    },
    /// The transaction has too many changes. A client gets the code `too_large`.
    #[error("{}", NoRoom::Run)]
    TooLarge,
    /// The transaction changes or moves something that has a field which its type lacks, and might erase that. A node of the
    /// release that has added the field can run it. A client gets the code `unavailable`.
    #[error(
        "this transaction might erase the stored field {field:?}, which this release of the application does not know: \
         finish the deploy, or call `Tx::drop_unknown_fields` if that field is gone for good"
    )]
    UnknownField {
        /// The name of the field.
        field: String,
    },
    /// A stored value has another type, perhaps that of an earlier release of the application.
    #[error("the value of {key:?} in the table {table:?} has another type: {reason}")]
    Value {
        /// The name of the table.
        table: String,
        /// The key of the value.
        key: String,
        /// What does not fit.
        reason: String,
    },
}

debug_as_sentence!(TableError);

impl TableError {
    fn for_client(&self) -> HandlerError {
        let cause = self.to_string();
        let failed = match self {
            Self::Full { .. } => FailedCall::new(CloseCode::Policy, "the table is full", &cause)
                .or_code(code::TABLE_FULL),
            Self::InvalidKey { .. } => Refusal::own(code::INVALID_DATA, cause).into(),
            Self::TooLarge => FailedCall::too_large(cause),
            Self::UnknownField { .. } => {
                let text = "nothing was changed, because another release of the application has stored this data";
                FailedCall::new(CloseCode::TryAgainLater, text, &cause).or_code(code::UNAVAILABLE)
            }
            _ => FailedCall::new(CloseCode::Internal, NOT_HANDLED, &cause),
        };
        HandlerError { close: failed.into(), origin: ErrorOrigin::Table }
    }
}

impl From<AtRisk> for TableError {
    fn from(AtRisk(field): AtRisk) -> Self {
        Self::UnknownField { field }
    }
}

impl From<NoRoom> for TableError {
    fn from(limit: NoRoom) -> Self {
        match limit {
            NoRoom::Run => Self::TooLarge,
            _ => Self::Full { reason: limit.to_string() },
        }
    }
}

/// Why a transaction or a read has no result. In a handler, `?` gives the client what each variant says.
#[derive(Clone, Error)]
#[non_exhaustive]
pub enum TransactError {
    /// The function has returned an error, or the application has made a mistake. Nothing changed.
    #[error("{reason}")]
    #[non_exhaustive]
    Failed {
        /// The text of that error.
        reason: String,
        #[doc(hidden)]
        close: Box<Close>,
    },
    /// No majority of the voters answers. Nothing changed, and trying again may help. A client gets the code
    /// `unavailable`.
    #[error("the transaction has not begun: {reason}")]
    NotBegun {
        /// What is in the way, and what to do.
        reason: String,
    },
    /// The function has [refused](crate::live::refuse). Nothing changed.
    #[error("{0}")]
    Refused(Refusal),
    /// The majority was lost during the commit, which may have happened or may still happen. Trying again with the same key
    /// is safe. A client gets the code `outcome_unknown`.
    #[error("the transaction may have committed, or may still commit: {reason}")]
    Unknown {
        /// What is in the way, and what to do.
        reason: String,
    },
}

debug_as_sentence!(TransactError);

impl TransactError {
    fn for_client(&self) -> HandlerError {
        // The reason names the cluster's machines.
        let failed = |code, text| {
            FailedCall::new(CloseCode::TryAgainLater, text, &self.to_string()).or_code(code)
        };
        let close = match self {
            Self::Failed { close, .. } => Close::clone(close),
            Self::NotBegun { .. } => failed(
                code::UNAVAILABLE,
                "nothing was changed, because too few of the servers answer",
            )
            .into(),
            Self::Refused(refusal) => refusal.clone().into(),
            Self::Unknown { .. } => {
                let text =
                    "the change may have been made, or may still be: too few of the servers answer";
                failed(code::OUTCOME_UNKNOWN, text).into()
            }
        };
        HandlerError { close, origin: ErrorOrigin::Table }
    }
}

impl From<Stuck> for TransactError {
    fn from(stuck: Stuck) -> Self {
        match stuck {
            Stuck::NotBegun(why) => Self::NotBegun { reason: why.to_string() },
            Stuck::Unknown(why) => Self::Unknown { reason: why.to_string() },
        }
    }
}

/// Why a backup was not written or not restored.
#[derive(Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The cluster has no tables and no maps, as after all its stores were replaced. An earlier backup is unchanged.
    #[error(
        "there is nothing to back up: if the cluster has had data, start a node that has it, or restore"
    )]
    Empty,
    /// The file cannot be read or written. An earlier backup of that name is unchanged, and so is the cluster.
    #[error("cannot use the file {}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// The file is no complete backup, or exceeds a limit. Nothing changed.
    #[error("the backup cannot be restored, because of its line {line}: {reason}")]
    Invalid {
        /// The number of the line, from 1.
        line: u64,
        /// What is wrong with it.
        reason: String,
    },
    /// The maps cannot be read for a backup. Trying again may help.
    #[error("cannot read the maps")]
    Maps(#[from] MapError),
    /// A restore has replaced the tables, and perhaps some maps. Run it again.
    #[error("the tables are restored, but not all maps: run the restore again")]
    PartlyRestored(#[source] MapError),
    /// The tables cannot be read or written. Nothing changed, unless the outcome is [unknown](TransactError::Unknown).
    #[error("cannot use the tables")]
    Tables(#[from] TransactError),
}

debug_as_sentence!(BackupError);

/// Why the tables were not recovered. Nothing changed.
#[derive(Clone, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum RecoverError {
    /// The node that has the longest log could not begin. Trying again may help.
    #[error("the recovery has not begun: {reason}")]
    Failed {
        /// What went wrong.
        reason: String,
    },
    /// A majority of the voters answers, or the cluster has no tables.
    #[error("the tables need no recovery: a majority of their voters answers, or there are none")]
    NotNeeded,
}

debug_as_sentence!(RecoverError);

impl RecoverError {
    pub(crate) fn of(failure: Option<String>) -> Self {
        failure.map_or(Self::NotNeeded, |reason| Self::Failed { reason })
    }
}
