//! [`Error`], which combines the errors of this crate so that `main` can return any of them.

use std::fmt;

use thiserror::Error;

#[cfg(feature = "live")]
use crate::api::{asking::AskError, topic::map::MapError};
#[cfg(feature = "control")]
use crate::control::ControlError;
use crate::{
    api::{
        dismissal::DismissError,
        streams::StreamError,
        topic::{JoinError, PublishError},
    },
    base::with_causes,
    hub::InvalidPattern,
    id::InvalidTopicName,
    message::JsonError,
    node::{ServeError, StartError},
};

/// Any error of this crate, for a `main` that need not tell them apart.
///
/// Rust prints the [`Debug`](fmt::Debug) form of an error that `main` returns. Here that form is a readable
/// sentence: the error, followed by its causes. The same holds for each of the other errors. `{:#?}` adds the
/// variant.
#[derive(Error)]
#[non_exhaustive]
pub enum Error {
    /// See [`AskError`].
    #[cfg(feature = "live")]
    #[error(transparent)]
    Ask(#[from] AskError),
    /// See [`ControlError`].
    #[cfg(feature = "control")]
    #[error(transparent)]
    Control(#[from] ControlError),
    /// See [`DismissError`].
    #[error(transparent)]
    Dismiss(#[from] DismissError),
    /// See [`InvalidPattern`].
    #[error(transparent)]
    InvalidPattern(#[from] InvalidPattern),
    /// See [`InvalidTopicName`].
    #[error(transparent)]
    InvalidTopicName(#[from] InvalidTopicName),
    /// See [`JoinError`].
    #[error(transparent)]
    Join(#[from] JoinError),
    /// See [`JsonError`].
    #[error(transparent)]
    Json(#[from] JsonError),
    /// See [`MapError`].
    #[cfg(feature = "live")]
    #[error(transparent)]
    Map(#[from] MapError),
    /// See [`PublishError`].
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// See [`ServeError`].
    #[error(transparent)]
    Serve(#[from] ServeError),
    /// See [`StartError`].
    #[error(transparent)]
    Start(#[from] StartError),
    /// See [`StreamError`].
    #[error(transparent)]
    Stream(#[from] StreamError),
    /// A backup was not written or not restored.
    #[cfg(feature = "tables")]
    #[error(transparent)]
    Backup(#[from] crate::api::table_errors::BackupError),
    /// The tables were not recovered.
    #[cfg(feature = "tables")]
    #[error(transparent)]
    Recover(#[from] crate::api::table_errors::RecoverError),
    /// A table was not read or changed.
    #[cfg(feature = "tables")]
    #[error(transparent)]
    Table(#[from] crate::api::table_errors::TableError),
    /// A transaction has no result.
    #[cfg(feature = "tables")]
    #[error(transparent)]
    Transact(#[from] crate::api::table_errors::TransactError),
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if f.alternate() {
            return match self {
                #[cfg(feature = "live")]
                Self::Ask(error) => f.debug_tuple("Ask").field(error).finish(),
                #[cfg(feature = "control")]
                Self::Control(error) => f.debug_tuple("Control").field(error).finish(),
                Self::Dismiss(error) => f.debug_tuple("Dismiss").field(error).finish(),
                #[cfg(feature = "tables")]
                Self::Backup(error) => f.debug_tuple("Backup").field(error).finish(),
                #[cfg(feature = "tables")]
                Self::Recover(error) => f.debug_tuple("Recover").field(error).finish(),
                #[cfg(feature = "tables")]
                Self::Table(error) => f.debug_tuple("Table").field(error).finish(),
                #[cfg(feature = "tables")]
                Self::Transact(error) => f.debug_tuple("Transact").field(error).finish(),
                Self::InvalidPattern(error) => {
                    f.debug_tuple("InvalidPattern").field(error).finish()
                }
                Self::InvalidTopicName(error) => {
                    f.debug_tuple("InvalidTopicName").field(error).finish()
                }
                Self::Join(error) => f.debug_tuple("Join").field(error).finish(),
                Self::Json(error) => f.debug_tuple("Json").field(error).finish(),
                #[cfg(feature = "live")]
                Self::Map(error) => f.debug_tuple("Map").field(error).finish(),
                Self::Publish(error) => f.debug_tuple("Publish").field(error).finish(),
                Self::Serve(error) => f.debug_tuple("Serve").field(error).finish(),
                Self::Start(error) => f.debug_tuple("Start").field(error).finish(),
                Self::Stream(error) => f.debug_tuple("Stream").field(error).finish(),
            };
        }
        f.write_str(&with_causes(self))
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn debug_output_is_a_sentence() {
        let taken = io::Error::new(io::ErrorKind::AddrInUse, "the address is taken");
        let error = Error::from(ServeError::Bind(taken));
        assert_eq!(format!("{error:?}"), "cannot listen for clients: the address is taken");
        assert!(format!("{error:#?}").starts_with("Serve("), "{error:#?}");
    }
}
