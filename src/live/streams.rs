//! The text streams of channels: how a channel declares one, and how a client stops it.

use super::{
    Channel, Data, Result,
    functions::{Argument, Context, QueryHandler},
    refuse,
};
use crate::{
    api::topic::Topic,
    message::{refusal::code, stream::STOP_QUERY},
};

impl<S: Clone + Send + Sync + 'static> Channel<S> {
    /// Gives each topic a [text stream](Topic::stream) of this name, such as the answer of a language model. Each
    /// client that the guard admits may read it, and each that may [write](super::Allow::write) may stop it.
    ///
    /// The name has 1 to 64 ASCII letters, digits, `_` and `-`. A channel may have several streams.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::live::*;
    ///
    /// async fn greet(ticket: Topic) -> Result {
    ///     let mut writer = ticket.stream("draft")?.start().await?;
    ///     writer.append("Dear ").await?;
    ///     writer.append("customer").await?;
    ///     Ok(writer.finish().await?)
    /// }
    ///
    /// let ticket: Channel = Channel::new(signed_in).stream("draft").on("greet", greet);
    /// ```
    #[doc(alias = "tokens", alias = "llm")]
    pub fn stream(mut self, name: &'static str) -> Self {
        self.streams.push(name);
        if self.streams.len() == 1 { self.query(STOP_QUERY, stop) } else { self }
    }
}

/// This is a query, because a call would wait for the handler that writes the stream.
async fn stop(_: MayWrite, topic: Topic, Data((name, id)): Data<(String, String)>) -> Result<bool> {
    let stream = topic.stream(&name).or_else(|error| refuse(code::NOT_FOUND, error.to_string()))?;
    Ok(stream.stop_run(&id).await?)
}

/// An argument that refuses a client that may only read.
struct MayWrite;

impl<S> Argument<S, QueryHandler> for MayWrite {
    fn extract(context: &Context<'_>, _: &S) -> Result<Self> {
        if context.allowed().is_some_and(|allowed| allowed.may_write) {
            Ok(Self)
        } else {
            refuse(code::FORBIDDEN, "you may only read this channel")
        }
    }
}
