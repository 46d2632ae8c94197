//! Why a client cannot connect, push, call or listen.

use std::time::Duration;

use thiserror::Error;

use crate::message::{JsonError, Refusal, refusal::code};

/// The reason why a client did not connect.
#[derive(Clone, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum ConnectError {
    /// The sign-in of an `App` has refused the client, with a code. Trying again helps only if the refusal is
    /// temporary, or with other credentials.
    #[error("{}", .0.reason())]
    Denied(Refusal),
    /// A header is invalid, or one that the client sets itself. Trying again does not help.
    #[error(
        "invalid header {name:?}: it must be printable ASCII, and not one that the client sets itself"
    )]
    InvalidHeader {
        /// The name of the header.
        name: String,
    },
    /// A URL is invalid. Trying again does not help.
    #[error("invalid URL {url:?}: {}", expected(url))]
    InvalidUrl {
        /// The URL.
        url: String,
    },
    /// There are no certificate authorities to verify nodes with. Set another CA file.
    #[error("cannot verify nodes over TLS: {reason}")]
    NoCertificates {
        /// A human-readable description of the file and its problem.
        reason: String,
    },
    /// No URL was given. Trying again does not help.
    #[error("there is no URL to connect to")]
    NoUrl,
    /// A node has refused the client's credentials without a code, and none has accepted them. Trying again needs other
    /// ones.
    #[error("{reason}")]
    Refused {
        /// The HTTP status: 401 or 403.
        status: u16,
        /// A human-readable reason.
        reason: String,
    },
    /// No node answered, or none that understands this client. Trying again may help.
    #[error("no node can be reached; the last one tried: {reason}")]
    Unreachable {
        /// The human-readable error of the last attempt.
        reason: String,
    },
    /// A node has ended the session, as after a sign-out. The client has stopped, so trying again needs another one.
    #[error("{SESSION_ENDED}: {reason}")]
    Ended {
        /// The code that calls and listeners report too, such as `forbidden`.
        code: String,
        /// A human-readable reason.
        reason: String,
    },
}

debug_as_sentence!(ConnectError);

impl ConnectError {
    /// Returns the code of a refusal, such as `unauthorized`.
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Denied(refusal) => Some(refusal.code_or_general()),
            Self::Refused { status: 401, .. } => Some(code::UNAUTHORIZED),
            Self::Refused { .. } => Some(code::FORBIDDEN),
            Self::Ended { code, .. } => Some(code),
            _ => None,
        }
    }

    /// Returns whether the same attempt may succeed later.
    pub(super) fn is_temporary(&self) -> bool {
        match self {
            Self::Denied(refusal) => refusal.is_temporary(),
            Self::Unreachable { .. } => true,
            _ => false,
        }
    }
}

/// What errors say if a node has ended the session.
pub(super) const SESSION_ENDED: &str = "the node has ended the session";

/// Returns a hint on how to correct an invalid URL.
fn expected(url: &str) -> &'static str {
    let scheme = url.split("://").next().unwrap_or_default().to_ascii_lowercase();
    match &*scheme {
        "https" => "use wss:// in place of https://",
        "http" => "use ws:// in place of http://",
        _ => "expected one such as ws://127.0.0.1:8080/chat",
    }
}

/// The reason why a push was not acknowledged.
#[derive(Clone, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum PushError {
    /// The client or its session has ended. The push may be stored or not, as it was not
    /// acknowledged. Trying again needs another client.
    #[error("the client has ended")]
    Ended,
    /// A node refused the push. It was not handled, and never will be. Trying again helps if the
    /// reason is a temporary one.
    #[error("the push was refused: {reason}")]
    Refused {
        /// A human-readable reason.
        reason: String,
    },
    /// The push is too long. Nothing was pushed, and trying again does not help.
    #[error("the push is too large: {bytes} bytes once it is encoded, and the limit is {limit}")]
    TooLarge {
        /// Its length as JSON, in which binary messages are Base64.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
    /// The client is another user now, so it does not send the push of the user before. An earlier attempt may have
    /// been stored, in the name of that user.
    #[error("the push was given up: the client is another user now")]
    UserChanged,
}

debug_as_sentence!(PushError);

/// Why a client is not subscribed to a channel.
#[derive(Clone, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum SubscribeError {
    /// An `App` or the node has refused the channel or its state, with a code. The refusal is temporary if a guard or a load has
    /// kept failing. Only then does trying again help.
    #[error("the channel was refused: {}", .0.reason())]
    Denied(Refusal),
    /// The session has ended.
    #[error("the client's session has ended")]
    Ended,
    /// A raw guard has refused the client without a code, or the name is invalid. Trying again does not help.
    #[error("the channel was refused: {reason}")]
    Refused {
        /// The reason that the node gave.
        reason: String,
    },
    /// No node has accepted the channel within 30 s. A client whose queue of events is full reads no answer.
    #[error("no node has accepted the channel in time: try again, and keep calling `next`")]
    TimedOut,
}

debug_as_sentence!(SubscribeError);

impl SubscribeError {
    /// Returns the code of a refusal, such as `forbidden`.
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Denied(refusal) => Some(refusal.code_or_general()),
            Self::Refused { .. } => Some(code::REFUSED),
            _ => None,
        }
    }

    /// Returns the error for a refusal. That of a raw guard may have no code.
    pub(super) fn of_refusal(refusal: Refusal) -> Self {
        match refusal.code() {
            Some(_) => Self::Denied(refusal),
            None => Self::Refused { reason: refusal.reason().to_owned() },
        }
    }
}

/// Why a call has no answer.
#[derive(Clone, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum CallError {
    /// The application has ended the channel or the state. Nothing was sent. Subscribing again helps.
    #[error("the channel has ended")]
    Ended,
    /// The data cannot be written, and nothing was sent. Or the handler has run, and its answer has another type.
    #[error(transparent)]
    Json(#[from] JsonError),
    /// The handler or the node has refused the call, or the handler has failed. Trying again may help if the refusal
    /// is temporary. After the code `internal`, the handler may have committed its work all the same.
    #[error("{}", .0.reason())]
    Refused(Refusal),
    /// The session has ended or expired, or the client is another user now. The handler may have run.
    #[error("the session ended before an answer came; the handler may have run")]
    SessionOver,
    /// No answer came in time. The handler may have run, if the call was sent. Trying again may help.
    #[error("no answer came within {within:?}; the handler may have run")]
    TimedOut {
        /// How long the caller was willing to wait.
        within: Duration,
    },
    /// The call is too long. It was not sent, and trying again does not help.
    #[error("the call is too large: {bytes} bytes, and the limit is {limit}")]
    TooLarge {
        /// Its length, as it would be sent.
        bytes: usize,
        /// The limit.
        limit: usize,
    },
}

debug_as_sentence!(CallError);

impl CallError {
    /// Returns the code of a [refusal](Self::Refused), such as `invalid_data` or one of the handler's. That of
    /// [`TooLarge`](Self::TooLarge) is `too_large`.
    pub fn code(&self) -> Option<&str> {
        match self {
            Self::Refused(refusal) => Some(refusal.code_or_general()),
            Self::TooLarge { .. } => Some(code::TOO_LARGE),
            _ => None,
        }
    }
}

/// Why a listener has no event.
#[derive(Clone, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum ListenError {
    /// The application has ended the channel, the state or the client. No more events come.
    #[error("the channel has ended")]
    Ended,
    /// Events may be missing here, or the client is another user now and the channel begins again. The listener
    /// continues.
    #[error("events may be lost")]
    Gap,
    /// An event has data of another type. The listener continues.
    #[error(transparent)]
    Json(#[from] JsonError),
    /// The node has ended the channel or the session, or has refused the presence. No more events come.
    #[error("{}", .0.reason())]
    Refused(Refusal),
}

debug_as_sentence!(ListenError);

impl ListenError {
    /// Returns the code of a [refusal](Self::Refused), such as `forbidden`.
    pub fn code(&self) -> Option<&str> {
        if let Self::Refused(refusal) = self { Some(refusal.code_or_general()) } else { None }
    }
}
