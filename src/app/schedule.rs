//! Messages that are published later, once or again and again.

use std::{sync::Arc, time::Duration};

use super::topic::{PublishError, Receipt, Stored, Topic};
use crate::{id::PushKey, message::Message};

impl Topic {
    /// Publishes a message after a delay, even if this node has died by then.
    ///
    /// `name` is any text of 1 to 128 bytes. The message replaces one of this topic that waits under the same name,
    /// on whichever node that was scheduled. [`cancel`](Self::cancel) cancels it, on any node.
    ///
    /// Returns once another node has the message, if there is one. One of the live nodes publishes it when the
    /// delay is over, and up to two seconds later if a node dies just then. It is published once, within the
    /// limits of [`publish_once`](Self::publish_once). Filters see it now, and not then. If the topic is closed
    /// then, it is not published.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing changed.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the message may be published all the same.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// # async fn example(node: exosphere::Node) -> Result<(), exosphere::Error> {
    /// let auction = node.topic("/auction/17")?;
    /// auction.publish_in("end", Duration::from_secs(600), "sold").await?;
    /// // A late bid extends the auction.
    /// auction.publish_in("end", Duration::from_secs(60), "sold").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn publish_in(
        &self,
        name: &str,
        delay: Duration,
        message: impl Into<Message>,
    ) -> Result<Stored, PublishError> {
        self.publish_later(name, message.into(), delay, None).await
    }

    /// Publishes a message again and again, first after one `period`, until it is [cancelled](Self::cancel). The
    /// shortest period is 100 ms.
    ///
    /// All else is as for [`publish_in`](Self::publish_in). Times at which no node was there are skipped.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing changed.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the message may be published all the same.
    pub async fn publish_every(
        &self,
        name: &str,
        period: Duration,
        message: impl Into<Message>,
    ) -> Result<Stored, PublishError> {
        self.publish_later(name, message.into(), period, Some(period)).await
    }

    /// Cancels the message that waits in this topic under `name`. Returns whether this node knew of one.
    ///
    /// # Errors
    ///
    /// [`PublishError::ShuttingDown`]: nothing changed.
    pub fn cancel(&self, name: &str) -> Result<bool, PublishError> {
        Ok(self.hub.with(|core, now| core.cancel_later(self.name(), name, now))?)
    }

    /// Returns whether a message waits in this topic under `name`, as far as this node knows.
    pub fn is_scheduled(&self, name: &str) -> bool {
        self.hub.with(|core, _| core.is_waiting(self.name(), name))
    }

    async fn publish_later(
        &self,
        name: &str,
        message: Message,
        delay: Duration,
        period: Option<Duration>,
    ) -> Result<Stored, PublishError> {
        let _valid: PushKey = name.parse()?;
        let message = self.filter(message)?;
        let key = (self.name(), name);
        let accepted =
            self.hub.with(|core, now| core.publish_later(key, &message, delay, period, now))?;
        Ok(Receipt::new(accepted, Arc::clone(&self.hub)).stored(1).await)
    }
}
