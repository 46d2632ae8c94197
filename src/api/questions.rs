//! Questions between clients and the application: messages whose sender waits for an answer.
//!
//! A client's question is a push, and is identified by that push's key.

use std::{sync::Arc, time::Duration};

use crate::{
    api::{
        session::Session,
        topic::{PublishError, Receipt},
    },
    hub::{current_question, set_answered},
    id::{Answer, Cause, PushKey},
    message::{AnswerError, Message},
};

impl Session {
    /// Answers the message that the handler receives in the current call.
    ///
    /// A client that has asked, with `ask` of `exosphere.js` or of [`client`](crate::client), gets the answer to this
    /// very message, on whichever node it is by then. Any other client gets an ordinary message, as from
    /// [`send`](Self::send). The same goes for a second answer.
    ///
    /// A client that used `ask` is also notified if the handler returns without an answer, or with an error.
    /// To refuse a message and give its sender a reason, return a [`Refusal`](crate::Refusal).
    ///
    /// What the client gets depends on how it sent the message:
    ///
    /// | sent with | an answer | a refusal |
    /// |---|---|---|
    /// | `ask` | `ask` returns it | `ask` fails with the reason |
    /// | `push` | an ordinary message | `onError(error, pushed)`, or in Rust `Event::PushFailed` |
    /// | a plain POST | an ordinary message | 400 with the reason |
    /// | gRPC, with a key | the payload of the `ACK` | an `ERROR` with the reason |
    /// | gRPC, without a key | an ordinary message | an `ERROR`, or the status of `Send` |
    /// | anything else | an ordinary message | nothing: the node only logs it |
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was sent.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing was sent.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::{Close, Message, Refusal, Session};
    ///
    /// async fn say(session: Session, message: Message) -> Result<(), Close> {
    ///     if message.len() > 500 {
    ///         return Err(Refusal::new("at most 500 characters, please").into());
    ///     }
    ///     let receipt = session.topic().publish(message).await?;
    ///     session.answer(receipt.id().to_string()).await?;
    ///     Ok(())
    /// }
    /// ```
    pub async fn answer(&self, message: impl Into<Message>) -> Result<Receipt, PublishError> {
        match current_question(self.id()) {
            Some(question) => self.answer_to(question, message.into()),
            None => self.send(message).await,
        }
    }

    /// Returns the acknowledgement callback for the event that is being handled, if the client waits for an
    /// answer.
    ///
    /// The callback sends its payload to the client as that answer.
    #[cfg(feature = "socketio")]
    pub(crate) fn answering(&self) -> Option<crate::hub::Acknowledge> {
        let session = self.clone();
        let question = current_question(self.id())?;
        Some(Box::new(move |payload| {
            // If the node is shutting down, the session's next node handles the push and answers.
            // Only an event that its client may retry has a key under which a failure is recorded.
            let is_keyed_event = question.is_event();
            let sent = session.answer_to(question, payload.to_answer());
            if sent.is_err() && is_keyed_event {
                set_answered(); // The client must learn that the answer is lost, and not get an empty one.
            }
        }))
    }

    /// Sends the answer to a client's question, and marks the question as answered.
    fn answer_to(&self, question: PushKey, message: Message) -> Result<Receipt, PublishError> {
        let cause = Cause::answer(self.id(), question, Answer::Message);
        let receipt = self.send_with_cause(message, Some(cause))?;
        set_answered();
        self.hub().counters().answered();
        Ok(receipt)
    }

    /// Sends a message to this client, and waits for its answer, on whichever node the client is.
    ///
    /// Pages answer with `onQuestion` of `exosphere.js`, and programs in Rust with
    /// [`ClientBuilder::on_question`](crate::client::ClientBuilder::on_question). All other clients get an ordinary
    /// message, and the call ends with [`AnswerError::TimedOut`].
    ///
    /// If the client is away, it gets the question if it reconnects before the timeout.
    ///
    /// A handler that asks its own client holds up the client's next messages. Once about 64 of them wait, or 1 MiB
    /// (4 MiB of pushes), the node stops reading from the client, and the answer does not arrive in time. If a client
    /// may send that much, ask from a task of your own, as with `tokio::spawn`.
    ///
    /// # Errors
    ///
    /// [`AnswerError`]: there is no answer. If the client has the question, it may have acted on it.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws the question, unless the client has it already.
    ///
    /// # Examples
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use exosphere::{AnswerError, Session};
    ///
    /// async fn may_close(session: &Session) -> Result<bool, AnswerError> {
    ///     let answer = session.ask("close the room?", Duration::from_secs(30)).await?;
    ///     Ok(answer.as_text() == Some("yes"))
    /// }
    /// ```
    #[doc(alias = "RPC", alias = "request", alias = "call")]
    pub async fn ask(
        &self,
        message: impl Into<Message>,
        within: Duration,
    ) -> Result<Message, AnswerError> {
        Arc::clone(self.hub()).ask(self.id(), message.into(), within).await
    }
}
