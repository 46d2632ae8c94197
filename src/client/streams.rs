//! [`LiveStream`]: follows the text stream of a channel. The script's `streams.js` has the same rules.
//!
//! The client subscribes to the stream's topic, and reads its history backwards until it has the latest run's start.

mod assembly;

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;

use self::assembly::Assembly;
pub use self::assembly::StreamText;
use super::{
    channels::Holder,
    errors::{CallError, ListenError, SubscribeError},
    subscribing::{Channel, Listener},
};
use crate::{
    message::{Message, stream::STOP_QUERY},
    proto::{Older, streams::CHANNEL_STREAMS},
};

/// The pause before a page of history is requested again.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The latest text of a channel's stream: see [`Channel::stream`]. Dropping it ends the subscription.
#[derive(Debug)]
pub struct LiveStream {
    /// The channel that has the stream.
    channel: Channel,
    name: String,
    /// The subscription to the stream's own topic.
    own: Channel,
    entries: Listener<Message>,
    assembly: Assembly,
    /// True from a gap until the history has been read.
    needs_history: bool,
    /// How often the client's user had changed at the beginning.
    user: u64,
}

impl Channel {
    /// Follows a stream that the server has added with `Channel::stream`. Returns once it has the text so far.
    ///
    /// # Errors
    ///
    /// [`SubscribeError`]: the channel has no such stream, or its guard refuses.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future gives the stream up.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(ticket: exosphere::client::Channel) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut draft = ticket.stream("draft").await?;
    /// loop {
    ///     let draft = draft.changed().await?;
    ///     println!("{} {:?}", draft.text, draft.end);
    /// }
    /// # }
    /// ```
    pub async fn stream(&self, name: &str) -> Result<LiveStream, SubscribeError> {
        let topic = format!("{CHANNEL_STREAMS}{}/{name}", self.name);
        let holder = Holder::Subscriber { history: 0, presence: false };
        let own = Self::open(Arc::clone(&self.shared), topic, holder).await?;
        let mut stream = LiveStream {
            channel: self.clone(),
            name: name.to_owned(),
            entries: own.on_any_message(),
            own,
            assembly: Assembly::default(),
            needs_history: true,
            user: self.shared.read(|machine| machine.current_user.changes()),
        };
        stream.read_history().await?;
        Ok(stream)
    }
}

impl LiveStream {
    /// Waits until the stream has begun again, has grown or has ended, and returns it.
    ///
    /// # Errors
    ///
    /// No more comes: the user has lost the channel, or the client has ended or is another user now.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future misses nothing.
    pub async fn changed(&mut self) -> Result<&StreamText, SubscribeError> {
        let before = self.assembly.revision();
        while self.assembly.revision() == before {
            if self.needs_history {
                self.read_history().await?;
                continue;
            }
            let heard = self.entries.next().await;
            self.check_user()?;
            match heard {
                Ok(heard) => self.assembly.handle_message(&heard.data, heard.order),
                Err(ListenError::Refused(refusal)) => {
                    return Err(SubscribeError::of_refusal(refusal));
                }
                Err(ListenError::Ended) => return Err(SubscribeError::Ended),
                Err(_) => self.needs_history = true,
            }
        }
        self.current().ok_or(SubscribeError::Ended)
    }

    /// Returns the stream as [`changed`](Self::changed) has last found it, or as it was at first. Returns `None` if it
    /// was never started, or has expired.
    pub fn current(&self) -> Option<&StreamText> {
        self.assembly.shown().filter(|_| self.check_user().is_ok())
    }

    /// Stops the stream that [`current`](Self::current) returns, and spares a later one. Returns false if it had ended.
    ///
    /// # Errors
    ///
    /// As for [`Channel::query`]. A client that may only read is refused.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the stream may still be stopped.
    pub async fn stop(&self) -> Result<bool, CallError> {
        let Some(current) = self.current() else { return Ok(false) };
        self.channel.query(STOP_QUERY, (&self.name, &current.id)).await
    }

    /// Reads the history back to the start of the latest run. Waits while the client is offline.
    async fn read_history(&mut self) -> Result<(), SubscribeError> {
        let mut before = None;
        loop {
            let page = self.own.whole_page(before.clone()).await;
            self.check_user()?;
            if let Some(refusal) = self.own.hold.refusal() {
                return Err(SubscribeError::of_refusal(refusal));
            }
            let Some(page) = page else {
                sleep(RETRY_AFTER).await;
                continue;
            };
            self.assembly.handle_page(page.messages.iter().map(|it| (&it.message, it.order)));
            if self.assembly.is_whole() || page.older != Older::Kept {
                break;
            }
            before = Some(page.start);
        }
        self.assembly.handle_history_end();
        self.needs_history = false;
        Ok(())
    }

    fn check_user(&self) -> Result<(), SubscribeError> {
        let is_same = self.own.shared.read(|it| it.current_user.changes() == self.user);
        let has_ended = self.own.shared.read(|machine| machine.is_ended());
        if is_same && !has_ended { Ok(()) } else { Err(SubscribeError::Ended) }
    }
}

impl Drop for LiveStream {
    fn drop(&mut self) {
        self.own.unsubscribe();
    }
}
