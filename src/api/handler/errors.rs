//! The errors that a handler may return, and what each means for its client.

use std::{error::Error as StdError, fmt};

use super::Retry;
use crate::{
    api::{
        claims::InvalidClaims,
        dismissal::DismissError,
        session::AttributeError,
        streams::StreamError,
        topic::{ClosureError, JoinError, NoDisk, PublishError, ResumeError, WithdrawError},
    },
    base::with_causes,
    hub::{InvalidPattern, Refusal},
    id::{InvalidPrincipal, InvalidPushKey, InvalidTopicName},
    message::{AnswerError, JsonError},
    proto::{CallError, Close, CloseCode, FailedCall, FailureKind, InvalidToken},
};

fn topic_limit() -> FailedCall {
    let reason = "the limit of topics is reached; try again later";
    FailedCall::new(CloseCode::TryAgainLater, reason, reason).with_kind(FailureKind::TopicLimit)
}

impl From<AttributeError> for Close {
    fn from(err: AttributeError) -> Self {
        FailedCall::new(CloseCode::Policy, err.to_string(), &err.to_string()).into()
    }
}

impl From<JoinError> for Close {
    fn from(err: JoinError) -> Self {
        if err == JoinError::NoRoom {
            return topic_limit().into();
        }
        FailedCall::new(CloseCode::Policy, err.to_string(), &err.to_string()).into()
    }
}

impl From<JsonError> for Close {
    /// Converts a JSON error into the failure of one message, after which the session goes on. The client learns the
    /// cause only if the JSON could not be read.
    fn from(err: JsonError) -> Self {
        let cause = err.to_string();
        match err {
            JsonError::Read { .. } => {
                FailedCall::new(CloseCode::Policy, cause.clone(), &cause).into()
            }
            // The client must not learn what the application wanted to send.
            _ => FailedCall::new(CloseCode::Internal, NOT_HANDLED, &cause).into(),
        }
    }
}

impl From<PublishError> for Close {
    /// Converts a failed publish into the failure of one message. If the node is shutting down, closes the connection
    /// instead.
    fn from(err: PublishError) -> Self {
        let cause = err.to_string();
        let code = match err {
            PublishError::TooLarge { .. } => CloseCode::TooLarge,
            PublishError::Json(invalid) => return invalid.into(),
            PublishError::TooManyTopics => return topic_limit().into(),
            PublishError::InTransaction { .. } => {
                return FailedCall::new(CloseCode::Internal, NOT_HANDLED, &cause).into();
            }
            PublishError::NotReady | PublishError::NotSafe => return Retry::because(cause).into(),
            // The client should continue on another node.
            PublishError::ShuttingDown => return Self::new(CloseCode::GoingAway, cause),
            // The client must not learn the names of the application's filters.
            PublishError::Filtered { reason, .. } => {
                return FailedCall::new(CloseCode::Policy, reason, &cause).into();
            }
            _ => CloseCode::Policy,
        };
        FailedCall::new(code, cause.clone(), &cause).into()
    }
}

/// The error of a handler, a guard, a load or a sign-in. `?` makes one of any error.
///
/// A [`Refusal`] reaches the client. Any other error is logged, and the client learns only that something has failed.
/// A [`Close`] ends the session.
///
/// In a [`Handler`](crate::Handler), whose methods return a [`Close`], `.map_err(HandlerError::from)?` has the same effect as
/// `?` in a [`fallible`](crate::fallible) function.
pub struct HandlerError {
    pub(crate) close: Close,
    #[cfg_attr(not(feature = "live"), expect(dead_code, reason = "only an `App` asks"))]
    pub(crate) origin: ErrorOrigin,
}

/// The errors that an `App` treats differently from a raw route.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum ErrorOrigin {
    /// A text that is not the expected JSON. In a raw route, that text is the client's.
    Json,
    /// An invalid name of a user.
    Principal,
    #[cfg(feature = "sqlx-0_9")]
    Database(super::SqlFault),
    /// A limit of tables, or their lack of a majority. It is not the outcome of a call.
    #[cfg(feature = "tables")]
    Table,
    Other,
}

impl fmt::Display for HandlerError {
    /// Writes the cause, which is for the log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(CallError::from(self.close.clone()).cause())
    }
}

impl fmt::Debug for HandlerError {
    /// Writes the cause, because Rust prints this form of an error that `main` returns.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl From<HandlerError> for Close {
    fn from(error: HandlerError) -> Self {
        error.close
    }
}

impl From<HandlerError> for CallError {
    fn from(error: HandlerError) -> Self {
        error.close.into()
    }
}

impl From<Close> for HandlerError {
    fn from(close: Close) -> Self {
        Self { close, origin: ErrorOrigin::Other }
    }
}

impl<E: Into<Box<dyn StdError + Send + Sync>>> From<E> for HandlerError {
    /// Converts any error that a handler returns with `?`. An error of an unknown type fails the message as an internal
    /// error, and only the log shows its text.
    fn from(error: E) -> Self {
        let error = error.into();
        // These error types have their own conversion to `Close`, which keeps internal details out of the
        // client's answer.
        if let Some(refused) = error.downcast_ref::<PublishError>() {
            return Close::from(refused.clone()).into();
        }
        if let Some(refused) = error.downcast_ref::<JoinError>() {
            return Close::from(*refused).into();
        }
        #[cfg(feature = "live")]
        if let Some(refused) =
            error.downcast_ref().and_then(crate::api::topic::map::MapError::for_client)
        {
            return refused;
        }
        #[cfg(feature = "tables")]
        if let Some(refused) = crate::api::table_errors::for_client(&*error) {
            return refused;
        }
        if let Some(invalid) = error.downcast_ref::<JsonError>() {
            return Self { close: invalid.clone().into(), origin: ErrorOrigin::Json };
        }
        let close = FailedCall::new(CloseCode::Internal, NOT_HANDLED, &with_causes(&*error)).into();
        let origin = if error.is::<InvalidPrincipal>() {
            ErrorOrigin::Principal
        } else {
            ErrorOrigin::Other
        };
        #[cfg(feature = "sqlx-0_9")]
        let origin = super::SqlFault::of(&*error).map_or(origin, ErrorOrigin::Database);
        Self { close, origin }
    }
}

impl From<Refusal> for HandlerError {
    fn from(refusal: Refusal) -> Self {
        Close::from(refusal).into()
    }
}

/// Lets `?` turn these errors into a [`Close`] that fails one message. The node logs the cause.
macro_rules! fail_the_message {
    ($($error:ty),*) => {$(
        impl From<$error> for Close {
            fn from(error: $error) -> Self {
                HandlerError::from(error).close
            }
        }
    )*};
}

fail_the_message!(
    AnswerError,
    ClosureError,
    DismissError,
    InvalidClaims,
    InvalidPattern,
    InvalidPrincipal,
    InvalidPushKey,
    InvalidToken,
    InvalidTopicName,
    NoDisk,
    ResumeError,
    StreamError,
    WithdrawError
);

/// The answer to a client that must not learn why its message failed.
pub(crate) const NOT_HANDLED: &str = "the message could not be handled";
