//! Fleeting messages: best-effort updates such as typing indicators and cursors, which are never stored.

use super::{
    session::Session,
    topic::{PublishError, Topic},
};
use crate::{
    id::{SessionId, TopicName},
    message::Message,
    proto::{Fleeting, Recipients},
};

impl Topic {
    /// Sends a best-effort message, such as a typing indicator, to the clients that are connected now and
    /// read this topic, on every node.
    ///
    /// The message is never kept, acknowledged or sent again. It is the first to be dropped for a client that reads
    /// slowly: at most 512 such messages, or 64 KiB, wait for a client. At most 1,024, or 2 MiB, wait for another node.
    /// Beyond that, the oldest is dropped. A [filter](crate::Builder::filter) sees it as any other message.
    ///
    /// It may overtake ordinary messages, but a slow client receives ordinary messages first. A `Subscription` never
    /// receives it. Clients other than `exosphere.js` and `exosphere::client` see an ordinary message without an id
    /// or position.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was sent.
    #[doc(alias = "ephemeral", alias = "volatile")]
    pub fn publish_fleeting(&self, message: impl Into<Message>) -> Result<(), PublishError> {
        self.send_fleeting(None, Recipients::Everyone, message.into())
    }

    /// Runs the application's filters on an ephemeral message, and sends it to the recipients `to` in this topic.
    /// `from` is the sending session, if there is one.
    pub(crate) fn send_fleeting(
        &self,
        from: Option<SessionId>,
        to: Recipients,
        message: Message,
    ) -> Result<(), PublishError> {
        let message = Fleeting::new(from, self.name().clone(), to, self.filter(message)?);
        Ok(self.hub.effect(|core, _| core.publish_fleeting(&message))?)
    }
}

impl Session {
    /// Sends a best-effort message to everyone else in the topic of this session's [path](Self::path): see
    /// [`Topic::publish_fleeting`].
    ///
    /// If the session does so again while the message still waits for a slow client, that client gets only the latest
    /// one. Named events replace only those of the same name. If the topic [shares its
    /// presence](crate::Builder::share_presence), pages learn who has sent it.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was sent.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::{Close, Message, Session};
    ///
    /// async fn message(session: Session, message: Message) -> Result<(), Close> {
    ///     match message.as_text() {
    ///         Some("typing") => session.broadcast_fleeting(message)?,
    ///         _ => drop(session.broadcast(message).await?),
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub fn broadcast_fleeting(&self, message: impl Into<Message>) -> Result<(), PublishError> {
        let topic = self.topic();
        let others = Recipients::except([self.id()]);
        // The sender is named only where the readers know each other's names anyway.
        if self.directory().presence_sharing(topic.name()).is_none() {
            return topic.send_fleeting(Some(self.id()), others, message.into());
        }
        let sender = (self.id(), self.principal());
        let message =
            Fleeting::signed(sender, topic.name().clone(), others, topic.filter(message.into())?);
        Ok(self.hub().effect(|core, _| core.publish_fleeting(&message))?)
    }

    /// Sends a best-effort message to this client alone, if it is connected: see [`Topic::publish_fleeting`].
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was sent.
    #[doc(alias = "ephemeral", alias = "volatile")]
    pub fn send_fleeting(&self, message: impl Into<Message>) -> Result<(), PublishError> {
        let topic = TopicName::private(self.id());
        let message = Fleeting::new(None, topic, Recipients::Everyone, message.into());
        Ok(self.hub().effect(|core, _| core.publish_fleeting(&message))?)
    }
}
