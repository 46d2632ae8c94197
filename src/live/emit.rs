//! Emits events: to a topic, to a user, and to the [`Caller`] of a handler.

use std::{fmt, time::Instant};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use ring::digest::{SHA256, digest};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::{
    api::{
        session::{AttributeError, ClusterHandle, Session},
        topic::{Identity, PublishError, Topic},
        users::User,
    },
    hub::{CurrentCall, ShowError, show},
    id::{InvalidPushKey, PushKey, SessionId},
    message::{JsonError, event::Event},
    proto::{Core, Reach, Recipients, ShownBy},
};

impl Topic {
    /// Sends an event to all subscribers of this topic, on every node. Returns once it is [safe](crate::Durability).
    ///
    /// In a handler, this returns at once, and the handler's answer waits instead. If the handler takes `Tx`, the event is
    /// sent only if its transaction commits. Elsewhere, emit many events in a [batch](ClusterHandle::batch).
    ///
    /// To wait until all subscribers have it, [publish](Self::publish) its [message](Event::message).
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was sent, or it is not safe.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the event may be sent all the same.
    pub async fn emit<T: Serialize>(&self, event: Event<T>, data: T) -> Result<(), PublishError> {
        self.hub.until_first_write().await;
        self.secure(self.send(Recipients::Everyone, event, data)?).await
    }

    /// Sends an event, unless this topic has had one with the same name and key. The key says which event it is, as the
    /// id of a row does. Use this in a handler whose second run may skip events, or give them other data.
    ///
    /// The key counts across calls and nodes, for ten minutes: see [`publish_once`](Self::publish_once). It must not be
    /// empty. An [ephemeral](Event::ephemeral) event is always sent.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was sent, or it is not safe.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the event may be sent all the same.
    pub async fn emit_once<T: Serialize>(
        &self,
        key: impl fmt::Display,
        event: Event<T>,
        data: T,
    ) -> Result<(), PublishError> {
        self.hub.until_first_write().await;
        let sent = self.send_once(None, &key.to_string(), event, data)?;
        self.secure(sent).await
    }

    /// Publishes a committed change of this topic's [shared state](super::Channel::load), from a route or a job. A
    /// handler returns [`Changed`](super::Changed) instead.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: pages may get the change only with the node's next check of the version.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the change may be published all the same.
    pub async fn change<T: Serialize>(
        &self,
        version: u64,
        event: Event<T>,
        data: T,
    ) -> Result<(), PublishError> {
        self.publish(event.change(version, data)?).await?;
        self.secure(Sent::Stored).await
    }

    /// Sends an event with a key to one session, or else to all.
    fn send_once<T: Serialize>(
        &self,
        session: Option<SessionId>,
        key: &str,
        event: Event<T>,
        data: T,
    ) -> Result<Sent, PublishError> {
        let to = session.map_or(Recipients::Everyone, |session| Recipients::only([session]));
        if event.is_ephemeral() {
            return self.send(to, event, data);
        }
        let key = event_key(session, event.name(), key)?;
        self.publish_as(Identity::Key(key), to, event.message(data)?).map(|_| Sent::Stored)
    }

    /// Sends an event to these recipients. Stores it in the topic's log, unless the event is ephemeral.
    fn send<T: Serialize>(
        &self,
        to: Recipients,
        event: Event<T>,
        data: T,
    ) -> Result<Sent, PublishError> {
        let message = event.message(data)?;
        if event.is_ephemeral() {
            let sender = None;
            self.send_fleeting(sender, to, message).map(|()| Sent::Ephemeral)
        } else {
            self.publish_for(to, message).map(|_| Sent::Stored)
        }
    }

    /// Waits until an event is safe, unless it is ephemeral.
    async fn secure(&self, sent: Sent) -> Result<(), PublishError> {
        match sent {
            Sent::Ephemeral => Ok(()),
            Sent::Stored => Ok(self.hub.secure(Reach::Copies).await?),
        }
    }
}

/// How an event was sent.
#[derive(Clone, Copy, Debug)]
enum Sent {
    Ephemeral,
    Stored,
}

/// Returns the key under which an event is published. All versions must derive the same one. It is a digest, because the
/// application's key may be long, and the id of a session is secret.
fn event_key(to: Option<SessionId>, name: &str, key: &str) -> Result<PushKey, InvalidPushKey> {
    if key.is_empty() {
        return Err(InvalidPushKey { bytes: 0 });
    }
    let to = to.map(|session| session.to_string()).unwrap_or_default();
    let digest = digest(&SHA256, format!("{to} {} {name}{key}", name.len()).as_bytes());
    URL_SAFE_NO_PAD.encode(&digest.as_ref()[..16]).parse()
}

impl User {
    /// Sends an event to all devices of this user, and to the user's [inbox](super::App::inbox). A page hears it on the
    /// channel `@me`.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was sent, or it is not safe.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the event may be sent all the same.
    pub async fn emit<T: Serialize>(&self, event: Event<T>, data: T) -> Result<(), PublishError> {
        self.topic().emit(event, data).await
    }

    /// Does the same as [`emit`](Self::emit), but once for each key: see [`Topic::emit_once`].
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was sent, or it is not safe.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the event may be sent all the same.
    pub async fn emit_once<T: Serialize>(
        &self,
        key: impl fmt::Display,
        event: Event<T>,
        data: T,
    ) -> Result<(), PublishError> {
        self.topic().emit_once(key, event, data).await
    }
}

/// The client that has called a handler, in the channel of that call. Cheap to clone.
#[derive(Clone)]
pub struct Caller {
    session: Session,
}

impl Caller {
    pub(super) fn new(session: Session) -> Self {
        Self { session }
    }

    /// Returns the id of the client's session. Show it to no other client: with it, the same user can take the session
    /// over.
    pub fn id(&self) -> SessionId {
        self.session.id()
    }

    /// Returns a text that identifies the current call. It is the same if the call runs again, on whichever node, and
    /// different for every other call. To write to a database only once, put it into a unique column.
    ///
    /// If the client has given the call a key, all calls of that user with this topic, name and key have one id.
    ///
    /// Returns `None` in tasks that the handler starts, and for calls without a key that are not stored: ephemeral
    /// ones, a POST, and those of Socket.IO and gRPC. No other node runs those again.
    #[doc(alias = "push_id", alias = "idempotency")]
    pub fn call_id(&self) -> Option<String> {
        CurrentCall::id()
    }

    #[cfg(feature = "tables")]
    pub(super) fn topic_name(&self) -> &crate::id::TopicName {
        self.session.path()
    }

    /// Returns a handle to the cluster, with its other topics and its users.
    pub fn cluster(&self) -> ClusterHandle {
        self.session.cluster()
    }

    /// Sends an event to this client alone, on this channel. A client that has only posted hears nothing.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was sent, or it is not safe.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the event may be sent all the same.
    pub async fn emit<T: Serialize>(&self, event: Event<T>, data: T) -> Result<(), PublishError> {
        let topic = self.session.topic();
        topic.secure(topic.send(Recipients::only([self.id()]), event, data)?).await
    }

    /// Does the same as [`emit`](Self::emit), but once for each key: see [`Topic::emit_once`].
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was sent, or it is not safe.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the event may be sent all the same.
    pub async fn emit_once<T: Serialize>(
        &self,
        key: impl fmt::Display,
        event: Event<T>,
        data: T,
    ) -> Result<(), PublishError> {
        let topic = self.session.topic();
        let sent = topic.send_once(Some(self.id()), &key.to_string(), event, data)?;
        topic.secure(sent).await
    }

    /// Sends an event to all other subscribers of this channel. If the channel has
    /// [presence](super::Channel::presence), pages learn who has sent an [ephemeral](Event::ephemeral) one.
    ///
    /// Use it for ephemeral events: a stored one would be missing from the caller's own history.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was sent, or it is not safe.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the event may be sent all the same.
    #[doc(alias = "broadcast")]
    pub async fn emit_to_others<T: Serialize>(
        &self,
        event: Event<T>,
        data: T,
    ) -> Result<(), PublishError> {
        if event.is_ephemeral() {
            self.session.broadcast_fleeting(event.message(data)?)
        } else {
            let topic = self.session.topic();
            topic.secure(topic.send(Recipients::except([self.id()]), event, data)?).await
        }
    }

    /// Shows an attribute of this client, such as a status, in the [presence](super::Channel::presence) of this channel
    /// and of no other. It lasts until the client unsubscribes, or its session ends. It hides the guard's value of that
    /// name.
    ///
    /// # Errors
    ///
    /// [`AttributeError`]: presence is unchanged.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing changed.
    pub async fn show(&self, name: &str, value: impl Serialize) -> Result<(), AttributeError> {
        let value = serde_json::to_value(value);
        let value = value.map_err(|error| JsonError::Write { reason: error.to_string() })?;
        self.session.hub().with(|core, now| self.show_value(core, name, value, now))
    }

    /// Sets one field in the JSON object that this channel's presence shows of the caller.
    fn show_value(
        &self,
        core: &mut Core,
        name: &str,
        value: Value,
        now: Instant,
    ) -> Result<(), AttributeError> {
        let (id, topic) = (self.id(), self.session.path());
        // Nobody sees a client that has not subscribed, and nothing would remove its attribute.
        if !core.replica().is_member(id, topic) {
            return Ok(());
        }
        let attribute = ShownBy::Handler.attribute(topic);
        let current_json = core.replica().attributes(id).and_then(|all| all.get(&attribute));
        let mut object: Map<_, _> =
            current_json.and_then(|json| serde_json::from_str(json).ok()).unwrap_or_default();
        object.insert(name.to_owned(), value);
        let object = Value::Object(object).to_string();
        show(core, id, (topic, ShownBy::Handler), Some(&object), now).map_err(|error| match error {
            ShowError::NoRoom { bytes } => AttributeError::TooLarge { bytes },
            ShowError::Refused(refused) => refused.into(),
        })
    }
}

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Caller").field("channel", self.session.path()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::derived;

    #[test]
    fn an_event_has_the_released_key() {
        assert_eq!(
            event_key(None, "said", "17").unwrap().to_string(),
            derived::text("key of emit_once")
        );
    }
}
