//! The calls with which an application subscribes to channels, and writes to them.
//!
//! An *envelope* is a message wrapped with the name of its channel. The *permit* is the right to queue the next push
//! or call, and keeps them in order.

mod calling;
mod listening;

use std::{fmt, pin::Pin, sync::Arc, time::Duration};

pub(super) use self::calling::ignored_answer;
pub use self::listening::{Heard, Listener, Presence};
use super::{
    channels::{ENDED, Hold, Holder},
    errors::{PushError, SubscribeError},
    handle::Client,
    outbox::Acknowledgement,
    shared::{InNewSession, Pushed, QueuePermit, Shared, check_length},
};
use crate::{
    id::TopicName,
    message::{AnswerError, Message},
    proto::wire::channels::Envelope,
};

impl Client {
    /// Subscribes to a channel, such as `/project/7`. `@me` is the channel of the client's own user.
    ///
    /// [`Channel::on`] hears its events. Other messages come from [`next`](Self::next), with their topic. The channel
    /// comes back by itself after a lost connection and after an expired session: with what it has missed, or with a
    /// [gap](super::Event::Gap). Any number of channels and [states](Self::follow) may hold one topic. Each message
    /// still comes once, so only the first channel brings a history.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(client: exosphere::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let project = client.subscribe("/project/7").history(50).await?;
    /// let number: u64 = project.call("comment", "Looks good").await?;
    /// println!("this is comment {number}");
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "join", alias = "channel")]
    pub fn subscribe(&self, topic: impl Into<String>) -> Subscribe {
        Subscribe {
            shared: Arc::clone(&self.shared),
            name: topic.into(),
            history: 0,
            presence: false,
        }
    }
}

/// A subscription that begins once it is awaited: see [`Client::subscribe`]. It fails with a [`SubscribeError`].
/// Dropping its future gives the channel up.
#[must_use = "nothing is subscribed until this is awaited"]
pub struct Subscribe {
    shared: Arc<Shared>,
    name: String,
    history: usize,
    presence: bool,
}

impl Subscribe {
    /// Asks for this many of the topic's older messages, at most 1,000. They come before the live ones, without a
    /// gap and without a duplicate.
    pub const fn history(mut self, messages: usize) -> Self {
        self.history = messages;
        self
    }

    /// Asks for [who is present](super::Event::Presence), if the topic's route shares that.
    pub const fn presence(mut self) -> Self {
        self.presence = true;
        self
    }
}

impl IntoFuture for Subscribe {
    type Output = Result<Channel, SubscribeError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { shared, name, history, presence } = self;
        Box::pin(Channel::open(shared, name, Holder::Subscriber { history, presence }))
    }
}

impl fmt::Debug for Subscribe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Subscribe").field(&self.name).finish()
    }
}

/// A channel of a [`Client`]: it [calls](Self::call) handlers, and [hears](Self::on) events. Cheap to clone.
/// Dropping it does not unsubscribe.
#[derive(Clone)]
pub struct Channel {
    pub(super) shared: Arc<Shared>,
    pub(super) name: String,
    pub(super) hold: Hold,
}

impl Channel {
    /// Validates the name, subscribes, and waits for the node's answer.
    pub(super) async fn open(
        shared: Arc<Shared>,
        name: String,
        holder: Holder,
    ) -> Result<Self, SubscribeError> {
        TopicName::parse(&name)
            .map_err(|error| SubscribeError::Refused { reason: error.to_string() })?;
        let hold = shared.subscribe(&name, holder).await?;
        Ok(Self { shared, name, hold })
    }

    /// Does the same as [`Client::push`], in the order of all pushes and questions of the client. After a renewal, it
    /// waits until the node has said whether a read-only channel has become writable. Later calls wait behind it.
    ///
    /// # Errors
    ///
    /// As for [`Client::push`]. [`PushError::Refused`] if the client may only read the channel, or it has ended.
    ///
    /// # Cancel safety
    ///
    /// As for [`Client::push`].
    pub async fn push(&self, message: impl Into<Message>) -> Result<Acknowledgement, PushError> {
        self.begin_push(message).await?.await
    }

    /// Does the same as [`Client::begin_push`].
    ///
    /// # Errors
    ///
    /// As for [`push`](Self::push).
    ///
    /// # Cancel safety
    ///
    /// As for [`Client::begin_push`].
    pub async fn begin_push(&self, message: impl Into<Message>) -> Result<Pushed, PushError> {
        let message = message.into();
        let permit = self.acquire_permit().await?;
        let envelope = self.envelope(message).map_err(|reason| PushError::Refused { reason })?;
        self.shared.push_in(permit, envelope).await
    }

    /// Does the same as [`Client::push_fleeting`].
    ///
    /// # Errors
    ///
    /// As for [`push`](Self::push).
    pub fn push_fleeting(&self, message: impl Into<Message>) -> Result<(), PushError> {
        let envelope =
            self.envelope(message.into()).map_err(|reason| PushError::Refused { reason })?;
        check_length(&envelope)?;
        self.shared.command(|machine| machine.push_fleeting(envelope));
        Ok(())
    }

    /// Does the same as [`Client::ask`].
    ///
    /// # Errors
    ///
    /// As for [`Client::ask`].
    ///
    /// # Cancel safety
    ///
    /// As for [`Client::ask`].
    pub async fn ask(
        &self,
        message: impl Into<Message>,
        within: Duration,
    ) -> Result<Option<Message>, AnswerError> {
        let message = message.into();
        let asking = async {
            let (permit, envelope) = self.question(message).await?;
            self.shared.ask_raw(permit, envelope, InNewSession::MayRunAgain).await
        };
        self.shared.within(within, asking).await.unwrap_or(Err(AnswerError::TimedOut { within }))
    }

    /// Ends this channel and its clones. The client leaves the topic, unless another channel or a state holds it.
    /// Its messages that the client has queued still come.
    pub fn unsubscribe(&self) {
        self.shared.handle(|machine, _| machine.channels.release(&self.name, &self.hold));
    }

    /// Waits for the permit to queue a question, and returns it with the question's envelope.
    pub(super) async fn question(
        &self,
        message: Message,
    ) -> Result<(QueuePermit<'_>, Message), AnswerError> {
        let permit = self.acquire_permit().await.or(Err(AnswerError::SessionOver))?;
        let envelope = self.envelope(message).map_err(|reason| AnswerError::Refused { reason })?;
        Ok((permit, envelope))
    }

    /// Waits for earlier calls, and then while the node decides whether a read-only channel has become writable.
    async fn acquire_permit(&self) -> Result<QueuePermit<'_>, PushError> {
        let shared = &self.shared;
        let permit = shared.acquire_permit().await?;
        let decided =
            shared.wait_for_channels(|machine| !machine.channels.may_become_writable(&self.name));
        shared.as_one_user(decided).await?;
        Ok(permit)
    }

    /// Wraps a message for this channel. Returns the reason instead if the channel has ended or is read-only.
    fn envelope(&self, message: Message) -> Result<Message, String> {
        if self.hold.is_released() {
            return Err(ENDED.to_owned());
        }
        match self.shared.read(|machine| machine.channels.refusal(&self.name)) {
            Some(reason) => Err(reason),
            None => Ok(Envelope::Push { topic: self.name.clone(), message }.encode()),
        }
    }
}

impl fmt::Debug for Channel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Channel").field(&self.name).finish()
    }
}
