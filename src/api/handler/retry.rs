//! [`Retry`]: a handler's request for another run, and the pauses between its runs.

use std::{error::Error as StdError, time::Duration};

use super::errors::{HandlerError, NOT_HANDLED};
use crate::base::with_causes;
use crate::{
    message::refusal::code::UNAVAILABLE,
    proto::{Backoff, CallError, Close, CloseCode, FailedCall, FailureKind},
};

/// The pauses between the runs of a handler.
const BACKOFF: Backoff = Backoff::from_millis(250, 8_000);

/// How often a handler is run again for one message.
const MAX_RETRIES: u32 = 6;

/// An error with which a handler asks to get its message again, for example because its database is restarting.
///
/// The node runs the handler up to six more times, after pauses that grow from 0.25 s to 8 s. The client's later
/// messages wait meanwhile. If the last run asks again, the message fails as with any other error.
///
/// A message is not published again if an earlier run has published one with its topic, recipients and event name, and
/// with its number among those. Writes to your database are repeated: give them
/// [`Session::push_id`](crate::Session::push_id) as a unique key.
///
/// A channel's guard can return it too. A call then waits for the guard in the same way. On a raw route, only
/// [`Handler::message`](crate::Handler::message) is run again. Elsewhere this is an ordinary error.
///
/// # Examples
///
/// ```
/// use exosphere::{Close, Message, Retry, Session};
///
/// # async fn save(_: &Message) -> std::io::Result<()> { Ok(()) }
/// async fn say(session: Session, message: Message) -> Result<(), Close> {
///     save(&message).await.map_err(Retry::because)?;
///     session.topic().publish(message).await?;
///     Ok(())
/// }
/// ```
#[derive(Debug)]
#[doc(alias = "requeue", alias = "nack")]
pub struct Retry(String);

impl Retry {
    /// Creates the error. Only the log shows `cause`, never the client.
    pub fn because(cause: impl Into<Box<dyn StdError + Send + Sync>>) -> Self {
        Self(with_causes(&*cause.into()))
    }
}

impl From<Retry> for Close {
    fn from(retry: Retry) -> Self {
        FailedCall::new(CloseCode::Internal, NOT_HANDLED, &retry.0)
            .with_kind(FailureKind::Retry)
            .into()
    }
}

impl From<Retry> for HandlerError {
    fn from(retry: Retry) -> Self {
        Close::from(retry).into()
    }
}

/// How often a handler has asked for one message again.
#[derive(Debug, Default)]
pub(crate) struct Retries(u32);

impl Retries {
    /// Returns whether the handler has asked for a further run.
    pub(crate) fn has_begun(&self) -> bool {
        self.0 > 0
    }

    /// Counts a retry and returns the pause before it, or returns `None` if the handler's `result` is final.
    ///
    /// A handler is retried if it asks for that, at most `MAX_RETRIES` times (`self.0` is the count so far). Once
    /// retries have begun, a refusal with the code `UNAVAILABLE` is retried too.
    pub(crate) fn pause_after(&mut self, result: &Result<(), CallError>) -> Option<Duration> {
        let error = result.as_ref().err()?;
        // A channel's guard often needs the same database as the handler that waits for it.
        let is_unavailable =
            || error.answer().coded().is_some_and(|why| why.code() == Some(UNAVAILABLE));
        if self.0 == MAX_RETRIES
            || !(error.kind() == FailureKind::Retry || self.has_begun() && is_unavailable())
        {
            return None;
        }
        self.0 += 1;
        Some(BACKOFF.pause(self.0 - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hub::Refusal;

    #[test]
    fn only_a_retry_gets_further_runs_and_only_six() {
        let mut retries = Retries::default();
        assert_eq!(retries.pause_after(&Err(Refusal::temporary("busy").into())), None);
        let pauses = std::iter::from_fn(|| {
            retries.pause_after(&Err(Close::from(Retry::because("away")).into()))
        });
        let pauses: Vec<_> = pauses.map(|pause| pause.as_millis()).collect();
        assert_eq!(pauses, [250, 500, 1_000, 2_000, 4_000, 8_000]);
    }
}
