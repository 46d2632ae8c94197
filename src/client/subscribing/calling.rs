//! Calls of a channel's handlers by their names.
//!
//! An *envelope* is a message wrapped with the name of its channel. The *permit* is the right to queue the next push
//! or call, and keeps them in order.

use std::time::Duration;

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::Channel;
use crate::{
    client::{
        channels::ENDED,
        errors::{CallError, PushError},
        shared::{InNewSession, QueuePermit, check_length},
    },
    message::{Message, Refusal},
};

impl Channel {
    /// Calls a handler of this channel, and returns its answer as an `A`. `call::<()>` ignores the answer, if any.
    ///
    /// While the client is offline, the call waits. Calls to one channel run in the order in which they were made.
    ///
    /// # Errors
    ///
    /// [`CallError::Refused`] has the code of the handler or the node. [`CallError`] says which other errors leave open
    /// whether the handler has run.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws a call that was not sent. One that was sent may still run.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use exosphere::client::{CallError, Channel};
    ///
    /// # async fn example(auction: Channel) -> Result<(), CallError> {
    /// match auction.call::<u32>("bid", 20).await {
    ///     Ok(highest) => println!("the highest bid is {highest}"),
    ///     Err(error) if error.code() == Some("too_low") => println!("{error}"),
    ///     Err(error) => return Err(error),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn call<A: DeserializeOwned>(
        &self,
        name: &str,
        data: impl Serialize,
    ) -> Result<A, CallError> {
        let (permit, envelope) = self.begin_call(Message::json(&(name, data))?).await?;
        let answer = self.shared.ask(permit, envelope, InNewSession::NeverRunsAgain).await?;
        let answer = answer.unwrap_or_else(|| Message::text("null"));
        Ok(ignored_answer().map_or_else(|| answer.parse_json(), Ok)?)
    }

    /// Does the same as [`call`](Self::call), and gives up after `within`. The time in which a long message occupies
    /// the line does not count.
    ///
    /// # Errors
    ///
    /// As for [`call`](Self::call). After [`CallError::TimedOut`], a call that was not sent is withdrawn.
    ///
    /// # Cancel safety
    ///
    /// As for [`call`](Self::call).
    pub async fn call_within<A: DeserializeOwned>(
        &self,
        name: &str,
        data: impl Serialize,
        within: Duration,
    ) -> Result<A, CallError> {
        let answer = self.shared.within(within, self.call(name, data)).await;
        answer.unwrap_or(Err(CallError::TimedOut { within }))
    }

    /// Calls a handler without storing or repeating anything, and without an answer. This is for cursors and typing.
    /// The call is dropped while the client is offline, and if a newer one of its name comes before it is sent.
    ///
    /// # Errors
    ///
    /// [`CallError`]: the channel has ended, or the data is too large or cannot be written. Nothing was sent.
    pub fn call_fleeting(&self, name: &str, data: impl Serialize) -> Result<(), CallError> {
        self.shared.command(|machine| machine.inbox.start_routing_by_event_name());
        let envelope = self.call_envelope(Message::json(&(name, data))?)?;
        if let Err(PushError::TooLarge { bytes, limit }) = check_length(&envelope) {
            return Err(CallError::TooLarge { bytes, limit });
        }
        let kind = format!("{}\n{name}", self.name);
        self.shared.command(|machine| machine.push_fleeting_as(kind, envelope));
        Ok(())
    }

    /// Waits for the permit to queue a call, and returns it with the call's envelope. Fails if the channel's guard
    /// keeps failing.
    pub(in crate::client) async fn begin_call(
        &self,
        call: Message,
    ) -> Result<(QueuePermit<'_>, Message), CallError> {
        self.shared.command(|machine| machine.inbox.start_routing_by_event_name());
        let permit = self.acquire_permit().await.or(Err(CallError::SessionOver))?;
        let stall = self.shared.read(|machine| {
            machine.channels.stall_refusal(&self.name).filter(|_| machine.is_live()).cloned()
        });
        let envelope = self.call_envelope(call)?;
        stall.map_or(Ok((permit, envelope)), |refusal| Err(CallError::Refused(refusal)))
    }

    /// Wraps a call for this channel. Fails if the channel has ended or is read-only.
    fn call_envelope(&self, call: Message) -> Result<Message, CallError> {
        let dismissal = self.shared.read(|machine| machine.dismissal.clone());
        if let Some(refusal) = self.hold.refusal().or(dismissal) {
            return Err(CallError::Refused(refusal));
        }
        self.envelope(call).map_err(|reason| match &*reason {
            ENDED => CallError::Ended,
            _ => CallError::Refused(Refusal::new(reason)),
        })
    }
}

/// Returns the value of an answer type that holds nothing, such as `()`. It stands for any answer, so that a handler
/// can gain one without breaking deployed clients.
pub(in crate::client) fn ignored_answer<A: DeserializeOwned>() -> Option<A> {
    if size_of::<A>() == 0 { serde_json::from_value(Value::Null).ok() } else { None }
}
