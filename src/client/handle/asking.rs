//! The calls with which an application asks its handler, and answers it.

use std::{sync::Arc, time::Duration};

use super::{Client, ClientBuilder, Pusher};
use crate::{
    client::questions::AnswerCallback,
    message::{AnswerError, Message},
};

impl Client {
    /// Pushes a message to the handler, and waits for its answer for `within`. Returns `None` if the handler has
    /// accepted the message and answered nothing.
    ///
    /// The handler receives the message as with [`push`](Self::push), and the answer arrives even if the
    /// node dies. A question can overtake pushes that are not acknowledged yet.
    ///
    /// The time in which a long message occupies the line does not count. For a fixed deadline, drop the future.
    ///
    /// # Errors
    ///
    /// - [`AnswerError::Refused`]: the handler refused the message, or a filter or a limit did. The reason says why.
    /// - [`AnswerError::TimedOut`], [`AnswerError::SessionOver`]: the message may have been handled.
    /// - [`AnswerError::NoNode`]: the client's node is of an earlier version, which answers nothing.
    /// - [`AnswerError::TooLarge`]: nothing was pushed.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the question. It may have been handled.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// use exosphere::{AnswerError, client::Client};
    ///
    /// # async fn example(client: &Client) -> Result<(), AnswerError> {
    /// match client.ask("hello", Duration::from_secs(10)).await {
    ///     Ok(answer) => println!("said, and answered with {answer:?}"),
    ///     Err(AnswerError::Refused { reason }) => println!("not said: {reason}"),
    ///     Err(error) => return Err(error),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "RPC", alias = "request", alias = "call")]
    pub async fn ask(
        &self,
        message: impl Into<Message>,
        within: Duration,
    ) -> Result<Option<Message>, AnswerError> {
        self.shared.ask_handler(message.into(), within).await
    }
}

impl Pusher {
    /// Asks as [`Client::ask`] does.
    ///
    /// # Errors
    ///
    /// The same as for [`Client::ask`].
    ///
    /// # Cancel safety
    ///
    /// The same as for [`Client::ask`].
    pub async fn ask(
        &self,
        message: impl Into<Message>,
        within: Duration,
    ) -> Result<Option<Message>, AnswerError> {
        self.0.ask_handler(message.into(), within).await
    }
}

impl ClientBuilder {
    /// Answers the questions that the application asks with `Session::ask`. An error is a refusal, with the reason.
    ///
    /// Without this, questions are ordinary messages, and nobody answers them. `answer` runs on the client's task,
    /// so it must not block. At most 16 answers are in progress at a time.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use exosphere::{Message, client::Client};
    ///
    /// async fn answer(question: Message) -> Result<Message, String> {
    ///     match question.as_text() {
    ///         Some("temperature") => Ok("21".into()),
    ///         _ => Err("I do not know".to_owned()),
    ///     }
    /// }
    ///
    /// # async fn example() -> Result<(), exosphere::client::ConnectError> {
    /// let client = Client::builder(["ws://127.0.0.1:8080/devices/7"]).on_question(answer).connect().await?;
    /// # drop(client);
    /// # Ok(())
    /// # }
    /// ```
    pub fn on_question<F, Fut>(mut self, answer: F) -> Self
    where
        F: Fn(Message) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Message, String>> + Send + 'static,
    {
        self.answering = Some(AnswerCallback(Arc::new(move |message| Box::pin(answer(message)))));
        self
    }
}
