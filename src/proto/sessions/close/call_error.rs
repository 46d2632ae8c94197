//! [`CallError`]: what a handler's error means for its call and for its session.
//!
//! A raw handler returns any error as a [`Close`]. The node converts that once, where the handler returns.

use std::{borrow::Cow, sync::Arc};

use super::{Close, CloseCode};
use crate::{
    id::TopicName,
    message::{Refusal, refusal::code},
};

/// Why a call of a handler has not succeeded.
#[derive(Clone, Debug)]
pub(crate) enum CallError {
    /// Only this call has failed, and the session goes on.
    Failed(Box<FailedCall>),
    /// The handler has ended the session. `channel` is its topic, unless that is the session's path.
    EndsSession { close: Close, channel: Option<TopicName> },
}

/// A call that was refused, or whose handler has failed.
#[derive(Clone, Debug)]
pub(crate) struct FailedCall {
    /// What the client receives, if it waits for an answer.
    pub(crate) answer: Close,
    /// The text for the log.
    pub(crate) cause: Arc<str>,
    pub(crate) kind: FailureKind,
    /// The handler's topic, unless that is the session's path.
    pub(crate) channel: Option<TopicName>,
}

/// What the node does about a failed call.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum FailureKind {
    /// It answers.
    Final,
    /// It runs the handler again.
    Retry,
    /// It answers, and reports that all of its topics are in use.
    TopicLimit,
    /// It answers, and counts the call as dropped: its transaction has never begun.
    #[cfg_attr(not(feature = "sqlx-0_9"), allow(dead_code, reason = "only `Tx` begins one"))]
    NotBegun,
}

/// The rest of a [`FailedCall`], while a [`Close`] carries it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) struct Failure {
    cause: Arc<str>,
    kind: FailureKind,
}

impl CallError {
    /// Records that the error comes from the handler of the channel `topic`.
    pub(crate) fn in_channel(mut self, topic: &TopicName) -> Self {
        match &mut self {
            Self::Failed(failed) => failed.channel = Some(topic.clone()),
            Self::EndsSession { channel, .. } => *channel = Some(topic.clone()),
        }
        self
    }

    /// Returns what the client receives.
    pub(crate) fn answer(&self) -> &Close {
        match self {
            Self::Failed(failed) => &failed.answer,
            Self::EndsSession { close, .. } => close,
        }
    }

    /// Returns the text for the log.
    pub(crate) fn cause(&self) -> &str {
        match self {
            Self::Failed(failed) => &failed.cause,
            Self::EndsSession { close, .. } => &close.reason,
        }
    }

    pub(crate) fn kind(&self) -> FailureKind {
        match self {
            Self::Failed(failed) => failed.kind,
            Self::EndsSession { .. } => FailureKind::Final,
        }
    }

    pub(crate) fn channel(&self) -> Option<&TopicName> {
        match self {
            Self::Failed(failed) => failed.channel.as_ref(),
            Self::EndsSession { channel, .. } => channel.as_ref(),
        }
    }
}

impl FailedCall {
    /// Creates a final failure. The client gets `code` and `reason`, and the log gets `cause`.
    pub(crate) fn new(code: CloseCode, reason: impl Into<Cow<'static, str>>, cause: &str) -> Self {
        Self {
            answer: Close::new(code, reason),
            cause: cause.into(),
            kind: FailureKind::Final,
            channel: None,
        }
    }

    /// Creates the failure of a function whose result exceeds a limit. Another try would not help.
    pub(crate) fn too_large(reason: String) -> Self {
        Self::new(CloseCode::TooLarge, reason.clone(), &reason).or_code(code::TOO_LARGE)
    }

    pub(crate) fn with_kind(self, kind: FailureKind) -> Self {
        Self { kind, ..self }
    }

    /// Adds a code for the client, unless the answer has one.
    pub(crate) fn or_code(self, code: &str) -> Self {
        Self { answer: self.answer.or_code(code), ..self }
    }

    /// Returns whether the call was refused on purpose, which concerns only its client.
    pub(crate) fn is_refusal(&self) -> bool {
        use CloseCode::{Forbidden, Normal, Policy, TryAgainLater};
        matches!(self.answer.code, Forbidden | Normal | Policy | TryAgainLater)
    }
}

impl Close {
    /// Adds the code and the data of a refusal.
    pub(crate) fn with_details_of(self, refusal: Refusal) -> Self {
        Self { refusal: Some(Arc::new(refusal)), ..self }
    }

    /// Returns whether this error of one message is temporary, so that its sender should try again.
    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self.code, CloseCode::Internal | CloseCode::TryAgainLater)
    }

    /// Converts this error to the refusal that the client receives.
    pub(crate) fn to_refusal(&self) -> Refusal {
        let details = self.refusal.as_ref().map(|refusal| refusal.details().clone());
        Refusal::of_parts(self.reason.to_string(), self.is_temporary(), details.unwrap_or_default())
    }

    /// Returns the code for a refusal that has none of its own.
    #[allow(dead_code, reason = "only an `App` and gRPC need it")]
    pub(crate) fn general_code(&self) -> &'static str {
        use CloseCode::{Forbidden, GoingAway, Internal, SlowConsumer, TooLarge, TryAgainLater};
        match self.code {
            Forbidden => code::FORBIDDEN,
            GoingAway | SlowConsumer | TryAgainLater => code::UNAVAILABLE,
            Internal => code::INTERNAL,
            TooLarge => code::TOO_LARGE,
            _ => code::REFUSED,
        }
    }

    /// Returns the refusal that the client receives, if this error has a code.
    pub(crate) fn coded(&self) -> Option<Refusal> {
        self.refusal.as_ref()?.code()?;
        Some(self.to_refusal())
    }

    /// Adds a code for the client, unless the error has one.
    pub(crate) fn or_code(self, code: &str) -> Self {
        Self { refusal: Some(Arc::new(self.to_refusal().or_code(code))), ..self }
    }
}

impl From<Close> for CallError {
    fn from(mut close: Close) -> Self {
        match close.failure.take() {
            Some(Failure { cause, kind }) => {
                FailedCall { answer: close, cause, kind, channel: None }.into()
            }
            None => Self::EndsSession { close, channel: None },
        }
    }
}

impl From<FailedCall> for CallError {
    fn from(failed: FailedCall) -> Self {
        Self::Failed(Box::new(failed))
    }
}

impl From<Refusal> for CallError {
    fn from(refusal: Refusal) -> Self {
        FailedCall::from(refusal).into()
    }
}

impl From<Refusal> for FailedCall {
    fn from(refusal: Refusal) -> Self {
        let close_code = match refusal.code() {
            Some(code::INTERNAL) if refusal.is_temporary() => CloseCode::Internal,
            _ if refusal.is_temporary() => CloseCode::TryAgainLater,
            Some(code::FORBIDDEN | code::UNAUTHORIZED) => CloseCode::Forbidden,
            _ => CloseCode::Policy,
        };

        let failed = Self::new(close_code, refusal.reason().to_owned(), refusal.reason());
        Self { answer: failed.answer.with_details_of(refusal), ..failed }
    }
}

impl From<FailedCall> for Close {
    fn from(FailedCall { answer, cause, kind, .. }: FailedCall) -> Self {
        Self { failure: Some(Failure { cause, kind }), ..answer }
    }
}

impl From<CallError> for Close {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Failed(failed) => (*failed).into(),
            CallError::EndsSession { close, .. } => close,
        }
    }
}

impl From<Refusal> for Close {
    /// Refuses one message. Its sender gets the reason if it waits for an answer, and the session goes on.
    fn from(refusal: Refusal) -> Self {
        FailedCall::from(refusal).into()
    }
}
