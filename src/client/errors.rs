//! Why a client cannot connect, or cannot push.

use thiserror::Error;

/// The reason why a client did not connect.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum ConnectError {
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
    /// A node has refused the client's credentials, and none has accepted them. Trying again needs other ones.
    #[error("{reason}")]
    Refused {
        /// The HTTP status: 401 or 403.
        status: u16,
        /// A human-readable reason.
        reason: String,
    },
    /// No node answered, or none that understands this client. Trying again may help, unless the client has ended.
    #[error("no node can be reached; the last one tried: {reason}")]
    Unreachable {
        /// The human-readable error of the last attempt.
        reason: String,
    },
}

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
#[derive(Clone, Debug, Eq, Error, PartialEq)]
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

/// Why a client is not subscribed to a channel.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum SubscribeError {
    /// The session has ended.
    #[error("the client's session has ended")]
    Ended,
    /// The node is of an earlier version. Another node may help.
    #[error("the node is of an earlier version, which has no channels: upgrade it")]
    OldNode,
    /// A guard has refused the client, or the name is invalid. Trying again does not help.
    #[error("the channel was refused: {reason}")]
    Refused {
        /// What the node has said.
        reason: String,
    },
    /// No node has accepted the channel within 30 s. A client whose queue of events is full reads no answer.
    #[error("no node has accepted the channel in time: try again, and keep calling `next`")]
    TimedOut,
}
