//! [`Socket`]: a client of a namespace, as the application sees it.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use thiserror::Error;

use super::{
    arguments::{Arguments, IntoArguments},
    broadcast::Broadcast,
    room::{room_of, shared_topic, topic_of},
};
use crate::{
    api::{
        session::Session,
        topic::{JoinError, PublishError, Receipt},
    },
    hub::DryRun,
    id::{InvalidTopicName, TopicName},
    message::event::is_reserved,
    message::{JsonError, Message},
    proto::{Close, CloseCode},
    server::socketio::{Endpoint, FROM_ALL_NAMESPACES, Started, public_id},
};

/// A client of a namespace. Cheap to clone: a clone is the same client.
#[derive(Clone, Debug)]
pub struct Socket {
    session: Session,
    started: Started,
}

impl Socket {
    pub(super) fn new(session: Session, started: Started) -> Self {
        Self { session, started }
    }

    /// Returns the id of this client, which other clients may know. It stays the same when the client recovers.
    pub fn id(&self) -> String {
        public_id(self.session.id())
    }

    /// Returns the session of this client. It has the path, its parameters, the principal and the request.
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Emits an event to this client, now or when it has recovered. Waits while the client is connected but far
    /// behind, for 20 s at most.
    ///
    /// # Errors
    ///
    /// [`EmitError`]: nothing was sent.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing was sent.
    pub async fn emit(
        &self,
        event: &str,
        arguments: impl IntoArguments,
    ) -> Result<Receipt, EmitError> {
        let message = message(event, arguments)?;
        self.session.wait_for_send_capacity().await;
        Ok(self.session.send(message).await?)
    }

    /// Emits a best-effort event to this client, if it is connected now: see
    /// [`Broadcast::emit_volatile`].
    ///
    /// # Errors
    ///
    /// [`EmitError`]: nothing was sent.
    pub fn emit_volatile(
        &self,
        event: &str,
        arguments: impl IntoArguments,
    ) -> Result<(), EmitError> {
        Ok(self.session.send_fleeting(message(event, arguments)?)?)
    }

    /// Emits an event to this client, and waits until it acknowledges the event. Returns the arguments of the
    /// acknowledgement.
    ///
    /// The event is not sent again if the client loses its connection. A handler that waits here delays the client's
    /// next events. If the client needs one of them acknowledged before it answers, wait in a task of its own.
    ///
    /// In `on_connect`, always call this from a spawned task. Awaiting it there times out.
    ///
    /// # Errors
    ///
    /// [`AcknowledgeError`]: the client may or may not have got the event.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not take the event back.
    pub async fn emit_with_ack(
        &self,
        event: &str,
        arguments: impl IntoArguments,
        timeout: Duration,
    ) -> Result<Arguments, AcknowledgeError> {
        let Arguments(mut payload) = arguments.into_arguments().map_err(EmitError::from)?;
        check(event)?;
        payload.json = payload.to_array(event);
        let endpoint = self.started.get().and_then(Weak::upgrade);
        let endpoint: Arc<Endpoint> = endpoint.ok_or(AcknowledgeError::Disconnected)?;
        let asked =
            tokio::time::timeout(timeout, endpoint.ask(self.session.id(), payload, timeout));
        let answer = asked.await.map_err(|_| AcknowledgeError::Late)?;
        answer.map(Arguments).ok_or(AcknowledgeError::Disconnected)
    }

    /// Adds this client to a room of the namespace. Returns once all nodes know that, or after a second.
    ///
    /// A room whose name begins with a slash is the topic with that name, which clients of all transports share.
    /// The client must pass the [guards](crate::Builder::authorize) of that topic, so the name may come from it. A
    /// topic without such a guard or a channel is refused.
    ///
    /// # Errors
    ///
    /// [`RoomError`]: the client is in the same rooms as before.
    pub async fn join(&self, room: &str) -> Result<(), RoomError> {
        let topic =
            topic_of(self.session.path(), room).ok_or(RoomError::TooLong { bytes: room.len() })?;
        if shared_topic(room).is_some() {
            self.session.join_through_gate(&topic).await.ok_or(RoomError::Refused)??;
        } else {
            self.session.join(topic.as_str()).await?;
        }
        until_replicated(&self.started).await;
        Ok(())
    }

    /// Adds this client to any topic, without asking its guards. Never pass on a name from a client.
    ///
    /// # Errors
    ///
    /// [`RoomError`]: the client is in the same rooms as before.
    ///
    /// # Examples
    ///
    /// This `on_connect` delivers a user's messages as `message` events, and begins with the newest 50 of the inbox.
    /// One that is sent meanwhile may come twice, or ahead of older ones.
    ///
    /// ```
    /// use exosphere::{HandlerError, socketio::{Connected, Socket}};
    ///
    /// async fn read_inbox(socket: Socket, connected: Connected) -> Result<(), HandlerError> {
    ///     let session = socket.session();
    ///     let Some(principal) = session.principal() else { return Ok(()) };
    ///     let user = session.cluster().user(principal);
    ///     if !connected.recovered() {
    ///         socket.join_topic(user.topic().name().as_str()).await?;
    ///         for earlier in user.topic().history(None, 50).messages {
    ///             socket.emit("message", earlier.message.as_text()).await?;
    ///         }
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub async fn join_topic(&self, topic: &str) -> Result<(), RoomError> {
        self.session.join(TopicName::parse(topic)?.as_str()).await?;
        until_replicated(&self.started).await;
        Ok(())
    }

    /// Removes this client from a room of the namespace. Waits for other nodes, as [`join`](Self::join) does.
    ///
    /// # Errors
    ///
    /// [`RoomError`]: the client is in the same rooms as before.
    pub async fn leave(&self, room: &str) -> Result<(), RoomError> {
        let Some(topic) = topic_of(self.session.path(), room) else { return Ok(()) };
        self.session.leave(topic.as_str()).await?;
        until_replicated(&self.started).await;
        Ok(())
    }

    /// Returns the rooms that this client is in, as far as this node knows. In `on_disconnect`, returns those that it
    /// was in at the end.
    ///
    /// Unlike in Socket.IO, the rooms do not include the socket's own id. Joining another socket's id has no effect.
    pub fn rooms(&self) -> Vec<String> {
        let path = self.session.path();
        self.session.further_topics().iter().filter_map(|topic| room_of(path, topic)).collect()
    }

    /// Returns the clients in a room, except for this one, to emit an event to them. If the room's name begins with
    /// a slash, this client must be allowed to write to that topic.
    pub fn to(&self, room: &str) -> Broadcast {
        self.broadcast().to(room)
    }

    /// Returns the clients in any topic, except for this one, without asking its guards. Never pass on a name from a
    /// client.
    pub fn to_topic(&self, topic: &str) -> Broadcast {
        self.broadcast().to_topic(topic)
    }

    /// Returns all other clients of the namespace except those in a room.
    pub fn except(&self, room: &str) -> Broadcast {
        self.broadcast().except(room)
    }

    /// Returns all other clients of the namespace.
    pub fn broadcast(&self) -> Broadcast {
        self.namespace().without(self.session.id())
    }

    /// Returns all clients of the namespace, including this one. So `socket.namespace().to(room)` is `io.to(room)` of
    /// Socket.IO. A room that is a topic is guarded as for [`to`](Self::to).
    #[doc(alias = "io", alias = "nsp")]
    pub fn namespace(&self) -> Broadcast {
        let topic = self.session.topic();
        let cluster = self.session.cluster();
        Broadcast::new(topic, cluster, Started::clone(&self.started)).sent_by(self.session.clone())
    }

    /// Disconnects this client from the namespace, after the events that were emitted before. It does not connect
    /// again by itself.
    ///
    /// Emit the client's final events on this node. Events from another node may arrive too late.
    pub fn disconnect(&self) {
        self.session.close(Close::new(CloseCode::Normal, "disconnected by the server"));
    }

    /// Disconnects this client from all namespaces of its connection, as `disconnect(true)` of Socket.IO does.
    pub fn disconnect_everywhere(&self) {
        self.session.close(Close::new(CloseCode::Normal, FROM_ALL_NAMESPACES));
    }
}

/// Waits until a change of rooms has replicated, because each node selects recipients from its own replica.
pub(super) async fn until_replicated(started: &Started) {
    if let Some(endpoint) = started.get().and_then(Weak::upgrade)
        && !DryRun::is_running()
    {
        endpoint.until_replicated().await;
    }
}

/// Encodes an event as a message for a topic.
pub(super) fn message(event: &str, arguments: impl IntoArguments) -> Result<Message, EmitError> {
    check(event)?;
    Ok(arguments.into_arguments()?.0.to_message(event))
}

pub(super) fn check(event: &str) -> Result<(), EmitError> {
    if is_reserved(event) { Err(EmitError::Reserved { event: event.to_owned() }) } else { Ok(()) }
}

/// Why an event was not emitted. Nobody will receive it.
#[derive(Clone, Error)]
#[non_exhaustive]
pub enum EmitError {
    /// The arguments cannot be written as JSON. Trying again does not help.
    #[error(transparent)]
    Arguments(#[from] JsonError),
    /// The room has no valid name. Trying again does not help.
    #[error("invalid room: {0}")]
    Room(#[from] InvalidTopicName),
    /// The event was not published.
    #[error(transparent)]
    Publish(#[from] PublishError),
    /// A room is a topic to which the emitting client may not write.
    #[error("the client may not write to this topic: {reason}")]
    Refused {
        /// The reason that the topic's guard gave.
        reason: String,
    },
    /// The event name is reserved by Socket.IO. Use another name.
    #[error("the event name {event:?} is reserved by Socket.IO: use another one")]
    Reserved {
        /// The name.
        event: String,
    },
}

debug_as_sentence!(EmitError);

/// Why an event was not acknowledged. The client may have got it.
#[derive(Clone, Error)]
#[non_exhaustive]
pub enum AcknowledgeError {
    /// The client is not connected, or lost its connection before it answered.
    #[error("the client is not connected, or lost its connection before it answered")]
    Disconnected,
    /// The event was not sent.
    #[error(transparent)]
    Emit(#[from] EmitError),
    /// The client did not answer in time.
    #[error(
        "the client did not answer in time; if it first waits for an acknowledgement itself, ask in a spawned task"
    )]
    Late,
}

debug_as_sentence!(AcknowledgeError);

/// Why a client did not join or leave a room. It is in the same rooms as before.
#[derive(Clone, Copy, Error)]
#[non_exhaustive]
pub enum RoomError {
    /// The client cannot join or leave.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The room has no valid name. Trying again does not help.
    #[error("invalid room: {0}")]
    Name(#[from] InvalidTopicName),
    /// The room is a topic that the client may not read.
    #[error(
        "the client may not read this topic: its guard refuses, or it has none. A room that begins with a slash is a topic"
    )]
    Refused,
    /// The name of the room is too long. Trying again does not help.
    #[error(
        "the name of the room has {bytes} bytes; together with that of its namespace, it may have about 235"
    )]
    TooLong {
        /// The length of the name.
        bytes: usize,
    },
}

debug_as_sentence!(RoomError);
