//! [`Denial`]: why a client is refused, in a form that each transport turns into its own answer.
//!
//! A denial is *final* unless it has a time after which the client may retry. Its `Cause` is the category under which
//! it is counted. Its `Close` is the code and the reason that the client receives.

use std::{borrow::Cow, sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Response, StatusCode};

use super::refusals::warn_of_failed_sign_in;
use crate::{
    id::{Principal, TopicName},
    message::{Refusal, refusal::code},
    proto::{CallError, Close, CloseCode, FailedCall, FailureKind},
};

/// How long a client should wait after a temporary refusal, unless a rate limit says how long.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Why a client is refused.
#[derive(Debug)]
pub(crate) struct Denial(Box<Details>);

#[derive(Debug)]
struct Details {
    cause: Cause,
    close: Close,
    /// What becomes of a call that this denies.
    failure_kind: FailureKind,
    /// When another try may help. `None` if the refusal is final.
    retry_after: Option<Duration>,
    /// The application's error. It is logged, and never sent to the client.
    fault: Option<String>,
    /// The answer that `authenticate` has made.
    response: Option<Response<Bytes>>,
    /// The channel of an `App` whose guard has refused the client for good.
    lost_channel: Option<TopicName>,
    /// The user whom the sign-in has named, although it has not admitted them.
    user: Option<Principal>,
    /// What a Socket.IO client finds in `error.data`.
    #[cfg(feature = "socketio")]
    data: Option<serde_json::Value>,
}

/// The kind of a refusal or a delay, as operators see it.
#[derive(Clone, Copy, Debug, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub(crate) enum Cause {
    Authentication,
    Expired,
    Guard,
    GuardFailed,
    /// The node itself has refused a subscription, such as one to a closed topic.
    Subscription,
    ReadOnly,
    Ready,
    ReadyWithoutSession,
    MessageRate,
    ByteRate,
    SessionRate,
    TopicRate,
    Sessions,
    Topics,
    Memory,
    /// The pages of history and the states that are on their way to clients fill their memory.
    Pages,
    /// The node is catching up, or leaves its clients to other nodes.
    Unready,
    /// A call has waited too long for its topics or a connection.
    Database,
    /// The handler has ended the session.
    Handler,
}

impl Denial {
    /// Creates a final refusal.
    pub(crate) fn new(cause: Cause, reason: impl Into<Cow<'static, str>>) -> Self {
        Self::of_close(cause, Close::new(CloseCode::Forbidden, reason))
    }

    /// Creates a temporary refusal.
    pub(crate) fn for_now(cause: Cause, reason: impl Into<Cow<'static, str>>) -> Self {
        Self::of_close(cause, Close::new(CloseCode::TryAgainLater, reason))
    }

    /// Creates the refusal of a user who was removed while the guards decided.
    pub(super) fn of_changing_access() -> Self {
        Self::for_now(Cause::Guard, "the user's access is changing: try again")
    }

    /// Creates the refusal of a [stale](super::Requester::is_stale) request. Only a new request can help.
    pub(crate) fn of_stale_request() -> Self {
        Self::for_now(
            Cause::Authentication,
            "the sign-in of this connection is outdated: connect again",
        )
    }

    /// Creates a refusal from a close, such as the error of a handler's `ready`. The close code decides whether it is
    /// temporary.
    pub(crate) fn of_close(cause: Cause, close: Close) -> Self {
        use CloseCode::{GoingAway, Internal, SlowConsumer, TryAgainLater};
        let is_temporary =
            matches!(close.code, GoingAway | Internal | SlowConsumer | TryAgainLater);
        Self(Box::new(Details {
            cause,
            close: CallError::from(close).answer().clone(),
            failure_kind: FailureKind::Final,
            retry_after: is_temporary.then_some(RETRY_AFTER),
            fault: None,
            response: None,
            lost_channel: None,
            user: None,
            #[cfg(feature = "socketio")]
            data: None,
        }))
    }

    /// Converts the error of a guard or of a shared state's load. A deliberate refusal is passed on to the client. Any
    /// other error counts as a failure of the application, and only the log shows its text.
    pub(crate) fn of_error(close: Close) -> Self {
        match close.code {
            CloseCode::Policy | CloseCode::Forbidden | CloseCode::TryAgainLater => {
                close.to_refusal().into()
            }
            _ => {
                let error = CallError::from(close);
                let mut denial = Self::failed(error.cause().to_owned());
                denial.0.failure_kind = error.kind();
                denial
            }
        }
    }

    /// Converts the application's refusal, which may be temporary or final.
    fn of_refusal(cause: Cause, refusal: Refusal) -> Self {
        let reason = refusal.reason().to_owned();
        let mut denial = if refusal.is_temporary() {
            Self::for_now(cause, reason)
        } else {
            Self::new(cause, reason)
        };
        denial.0.close = denial.0.close.with_details_of(refusal);
        denial
    }

    pub(super) fn of_dry_run(close: Close) -> Self {
        Self::of_close(Cause::ReadyWithoutSession, close)
    }

    /// Creates the answer to a request that is older than a recheck of its user. A new one may follow at once.
    pub(super) fn of_recheck() -> Self {
        let mut denial = Self::of_close(Cause::Authentication, Close::sign_in_again());
        denial.0.retry_after = Some(Duration::ZERO);
        denial
    }

    /// Creates the answer of a node that is catching up. The client should soon try another one.
    pub(crate) fn of_catching_up(reason: String) -> Self {
        Self::for_a_second(Cause::Unready, reason)
    }

    /// Creates a refusal whose cause passes soon.
    pub(crate) fn for_a_second(cause: Cause, reason: impl Into<Cow<'static, str>>) -> Self {
        let mut denial = Self::for_now(cause, reason);
        denial.0.retry_after = Some(Duration::from_secs(1));
        denial
    }

    pub(super) fn of_rate(cause: Cause, wait: Duration) -> Self {
        let mut denial = Self::for_now(cause, cause.rate_limit_text());
        denial.0.retry_after = Some(wait);
        denial
    }

    /// Creates the refusal of a guard that has failed, has panicked or hangs.
    pub(super) fn failed(fault: String) -> Self {
        let mut denial =
            Self::for_now(Cause::GuardFailed, "access could not be checked; try again later");
        denial.0.fault = Some(fault);
        denial
    }

    /// Creates the refusal of a guard that was stopped, and is worth asking again.
    pub(super) fn interrupted() -> Self {
        let mut denial = Self::failed("the node has lost its connections to the database".into());
        denial.0.failure_kind = FailureKind::Retry;
        denial
    }

    /// Attributes a panic or a timeout to the sign-in, and logs it.
    pub(super) fn by_sign_in(mut self) -> Self {
        warn_of_failed_sign_in(self.0.fault.as_deref().unwrap_or_default());
        self.0.cause = Cause::Authentication;
        self
    }

    /// Creates the refusal of `authenticate`. A transport without responses gets the status as the reason, unless
    /// the response has a [`Refusal`] as an extension.
    pub(super) fn of_response(response: Response<Bytes>) -> Self {
        let status = response.status();
        let mut denial = if let Some(refusal) = response.extensions().get::<Refusal>() {
            Self::of_refusal(Cause::Authentication, refusal.clone())
        } else if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
            Self::for_now(Cause::Authentication, status.to_string())
        } else {
            Self::new(Cause::Authentication, status.to_string())
        };
        denial.0.response = Some(response);
        denial
    }

    /// Adds the code that fits the cause, unless the application has chosen one.
    pub(crate) fn with_code(mut self) -> Self {
        let code = match self.0.cause {
            _ if !self.is_final() => code::UNAVAILABLE,
            Cause::Authentication | Cause::Expired => code::UNAUTHORIZED,
            _ => code::FORBIDDEN,
        };
        self.0.close = self.0.close.or_code(code);
        self
    }

    /// Marks this as the answer of the guard of an `App`'s channel. If it is final, the client may not read `topic`.
    pub(super) fn by_guard_of(mut self, topic: &TopicName) -> Self {
        self.0.lost_channel = self.is_final().then(|| topic.clone());
        self
    }

    /// Names the refused user for operators.
    pub(super) fn of_user(mut self, user: Option<Principal>) -> Self {
        self.0.user = user;
        self
    }

    /// Adds what a Socket.IO client finds in `error.data`.
    #[cfg(feature = "socketio")]
    pub(crate) fn with_data(mut self, data: Option<serde_json::Value>) -> Self {
        self.0.data = data;
        self
    }

    /// Returns whether `authenticate` has answered with 401, so that a new credential may help.
    #[cfg(feature = "grpc")]
    pub(crate) fn is_unauthorized(&self) -> bool {
        self.0
            .response
            .as_ref()
            .is_some_and(|response| response.status() == StatusCode::UNAUTHORIZED)
    }

    /// Takes the answer that `authenticate` has made, if that has refused.
    pub(crate) fn take_response(&mut self) -> Option<Response<Bytes>> {
        self.0.response.take()
    }

    #[cfg(feature = "socketio")]
    pub(crate) fn take_data(&mut self) -> Option<serde_json::Value> {
        self.0.data.take()
    }

    /// Returns the channel that the client may no longer read. `None` for the refusal of a credential, a rate limit or
    /// a raw guard, which say nothing about that.
    pub(crate) fn lost_channel(&self) -> Option<&TopicName> {
        self.0.lost_channel.as_ref()
    }

    pub(super) fn user(&self) -> Option<&Principal> {
        self.0.user.as_ref()
    }

    pub(crate) fn cause(&self) -> Cause {
        self.0.cause
    }

    /// Returns the code and the reason for the client.
    pub(crate) fn close(&self) -> &Close {
        &self.0.close
    }

    pub(crate) fn reason(&self) -> Arc<str> {
        Arc::from(&*self.0.close.reason)
    }

    /// Returns the refusal that the client receives.
    pub(crate) fn to_refusal(&self) -> Refusal {
        let refusal = self.0.close.to_refusal();
        Refusal::of_parts(refusal.reason().to_owned(), !self.is_final(), refusal.details().clone())
    }

    /// Returns the error of a call that this denies. If the guard has returned `Retry`, the call runs again.
    pub(crate) fn to_failed_call(&self) -> FailedCall {
        let cause = self.explanation().into();
        FailedCall { cause, kind: self.0.failure_kind, ..self.to_refusal().into() }
    }

    /// Returns whether a guard has failed, or has refused for now.
    pub(crate) fn is_undecided(&self) -> bool {
        !self.is_final() && matches!(self.0.cause, Cause::Guard | Cause::GuardFailed)
    }

    pub(crate) fn retry_after(&self) -> Option<Duration> {
        self.0.retry_after
    }

    pub(crate) fn is_final(&self) -> bool {
        self.0.retry_after.is_none()
    }

    /// Returns whether the refusal would stand even with a renewed credential.
    pub(crate) fn is_decision(&self) -> bool {
        self.is_final() && self.0.cause != Cause::Expired
    }

    /// Returns whether `authenticate` has refused a credential, for which the client may have a newer one.
    pub(crate) fn is_about_credential(&self) -> bool {
        self.is_final() && self.0.cause == Cause::Authentication
    }

    /// Returns what has gone wrong in the application, unless it has refused on purpose.
    pub(crate) fn fault(&self) -> Option<&str> {
        self.0.fault.as_deref()
    }

    /// Returns the reason for operators.
    pub(crate) fn explanation(&self) -> &str {
        self.0.fault.as_deref().unwrap_or(&self.0.close.reason)
    }
}

impl From<Refusal> for Denial {
    fn from(refusal: Refusal) -> Self {
        Self::of_refusal(Cause::Guard, refusal)
    }
}

impl Cause {
    /// Returns the name in metrics and reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Authentication => "authentication",
            Self::Expired => "expired",
            Self::Guard => "guard",
            Self::GuardFailed => "guard_failed",
            Self::Subscription => "subscription",
            Self::ReadOnly => "read_only",
            Self::Ready => "ready",
            Self::ReadyWithoutSession => "ready_without_session",
            Self::MessageRate => "message_rate",
            Self::ByteRate => "byte_rate",
            Self::SessionRate => "session_rate",
            Self::TopicRate => "topic_rate",
            Self::Sessions => "sessions",
            Self::Topics => "topics",
            Self::Memory => "memory",
            Self::Pages => "pages",
            Self::Unready => "unready",
            Self::Database => "database",
            Self::Handler => "handler",
        }
    }

    /// Returns whether the client has exceeded a rate limit.
    pub(crate) fn is_rate(self) -> bool {
        matches!(self, Self::MessageRate | Self::ByteRate | Self::SessionRate | Self::TopicRate)
    }

    /// Returns the text that says which rate limit the client has exceeded.
    pub(super) fn rate_limit_text(self) -> &'static str {
        match self {
            Self::ByteRate => "too many bytes in a short time",
            Self::SessionRate => "too many new sessions in a short time",
            Self::TopicRate => "too many new topics in a short time",
            _ => "too many messages in a short time",
        }
    }

    /// Returns advice for operators. `None` for a refusal that the application makes on purpose.
    pub(super) fn advice(self) -> Option<&'static str> {
        match self {
            Self::Authentication
            | Self::Expired
            | Self::Guard
            | Self::Handler
            | Self::ReadOnly
            | Self::Ready
            | Self::Subscription
            | Self::Unready
            | Self::Database => None,
            Self::GuardFailed => Some("the guard must answer in time, and without an error"),
            Self::ReadyWithoutSession => Some(
                "a client without a session must pass the handler's `ready`; to let a backend post, \
                 add `Builder::authorize` for this route, which then decides instead",
            ),
            Self::MessageRate | Self::ByteRate | Self::SessionRate | Self::TopicRate => Some(
                "if the client behaves as intended, raise `Channel::rate` for a channel of an `App`, \
                 or `Builder::rate_limit` for the path at which clients connect",
            ),
            Self::Sessions => Some("raise `Limits::sessions` on all nodes"),
            Self::Topics => Some("raise `Limits::topics` on all nodes"),
            Self::Memory => Some("raise `Limits::posted_bytes` or `Limits::partial_bytes`"),
            Self::Pages => Some(
                "it asks again soon. If that lasts, load smaller states or pages, or add nodes",
            ),
        }
    }
}
