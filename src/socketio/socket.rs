//! [`Socket`]: a client of a namespace, as the application sees it.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use thiserror::Error;

use super::{
    arguments::{Arguments, IntoArguments},
    broadcast::Broadcast,
};
use crate::{
    app::{
        session::Session,
        topic::{JoinError, PublishError, Receipt},
    },
    hub::is_reserved,
    id::{InvalidTopicName, TopicName},
    message::{JsonError, Message},
    proto::{Close, CloseCode},
    server::socketio::{Endpoint, Started, public_id},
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

    /// Emits an event to this client, now or when it has recovered.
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
        Ok(self.session.send(message(event, arguments)?).await?)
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
    /// The event is not sent again if the client loses its connection.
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
        patience: Duration,
    ) -> Result<Arguments, AcknowledgeError> {
        let Arguments(mut payload) = arguments.into_arguments().map_err(EmitError::from)?;
        check(event)?;
        payload.json = payload.to_array(event);
        let endpoint = self.started.get().and_then(Weak::upgrade);
        let endpoint: Arc<Endpoint> = endpoint.ok_or(AcknowledgeError::Disconnected)?;
        let asked =
            tokio::time::timeout(patience, endpoint.ask(self.session.id(), payload, patience));
        let answer = asked.await.map_err(|_| AcknowledgeError::Late)?;
        answer.map(Arguments).ok_or(AcknowledgeError::Disconnected)
    }

    /// Adds this client to a room of the namespace.
    ///
    /// A room whose name begins with a slash is the topic with that name, which clients of all transports share.
    /// The client must pass the [guards](crate::Builder::authorize) of that topic, so the name may come from it. A
    /// topic without any guard is open to it.
    ///
    /// # Errors
    ///
    /// [`RoomError`]: the client is in the same rooms as before.
    pub async fn join(&self, room: &str) -> Result<(), RoomError> {
        let topic = topic_of(self.session.path(), room)?;
        if is_shared(room) {
            self.session.pass_gate(&topic, false).await.map_err(|_| RoomError::Refused)?;
        }
        Ok(self.session.join(topic.as_str()).await?)
    }

    /// Adds this client to any topic, without asking its guards. Never pass on a name from a client.
    ///
    /// # Errors
    ///
    /// [`RoomError`]: the client is in the same rooms as before.
    pub async fn join_topic(&self, topic: &str) -> Result<(), RoomError> {
        Ok(self.session.join(TopicName::parse(topic)?.as_str()).await?)
    }

    /// Removes this client from a room of the namespace.
    ///
    /// # Errors
    ///
    /// [`RoomError`]: the client is in the same rooms as before.
    pub async fn leave(&self, room: &str) -> Result<(), RoomError> {
        let topic = topic_of(self.session.path(), room)?;
        Ok(self.session.leave(topic.as_str()).await?)
    }

    /// Returns the rooms that this client is in, as far as this node knows.
    pub fn rooms(&self) -> Vec<String> {
        let path = self.session.path();
        let topics = self.session.topics().into_iter().filter(|topic| topic != path);
        topics.filter_map(|topic| room_of(path, &topic)).collect()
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
        let topic = self.session.topic();
        let cluster = self.session.cluster();
        Broadcast::new(topic, cluster, Started::clone(&self.started)).sent_by(self.session.clone())
    }

    /// Disconnects this client from the namespace. It does not connect again by itself.
    pub fn disconnect(&self) {
        self.session.close(Close::new(CloseCode::Normal, "disconnected by the server"));
    }
}

/// Encodes an event as a message for a topic.
pub(super) fn message(event: &str, arguments: impl IntoArguments) -> Result<Message, EmitError> {
    check(event)?;
    Ok(arguments.into_arguments()?.0.to_message(event))
}

fn check(event: &str) -> Result<(), EmitError> {
    if is_reserved(event) { Err(EmitError::Reserved { event: event.to_owned() }) } else { Ok(()) }
}

/// The characters escaped in a room's name: those that are invalid or special in a topic name.
const ESCAPED: &AsciiSet = &CONTROLS.add(b'/').add(b'%');

/// Returns whether a room is a topic that lies outside of its namespace.
pub(super) fn is_shared(room: &str) -> bool {
    room.starts_with('/')
}

/// Returns the topic of a room.
pub(super) fn topic_of(path: &TopicName, room: &str) -> Result<TopicName, InvalidTopicName> {
    if is_shared(room) {
        TopicName::parse(room)
    } else {
        TopicName::parse(&format!("socket.io{path}#{}", utf8_percent_encode(room, ESCAPED)))
    }
}

/// Returns the room of a topic. `None` if the topic is private, or belongs to another namespace.
fn room_of(path: &TopicName, topic: &TopicName) -> Option<String> {
    if topic.as_str().starts_with('/') {
        return Some(topic.to_string());
    }
    let room = topic.as_str().strip_prefix("socket.io")?.strip_prefix(path.as_str())?;
    Some(percent_decode_str(room.strip_prefix('#')?).decode_utf8_lossy().into_owned())
}

/// Why an event was not emitted. Nobody will receive it.
#[derive(Clone, Debug, Error)]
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

/// Why an event was not acknowledged. The client may have got it.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum AcknowledgeError {
    /// The client is not connected, or lost its connection before it answered.
    #[error("the client is not connected, or lost its connection before it answered")]
    Disconnected,
    /// The event was not sent.
    #[error(transparent)]
    Emit(#[from] EmitError),
    /// The client did not answer in time.
    #[error("the client did not answer in time")]
    Late,
}

/// Why a client did not join or leave a room. It is in the same rooms as before.
#[derive(Clone, Copy, Debug, Error)]
#[non_exhaustive]
pub enum RoomError {
    /// The client cannot join or leave.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The room has no valid name. Trying again does not help.
    #[error("invalid room: {0}")]
    Name(#[from] InvalidTopicName),
    /// The room is a topic that the client may not read.
    #[error("the client may not read this topic")]
    Refused,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_room_has_a_topic_of_its_own() {
        let path = TopicName::parse("/chat").unwrap();
        for room in ["lobby", "a/b", "a//", "100%", "a\nb", "#", "~x", "", "/news"] {
            let topic = topic_of(&path, room).unwrap();
            assert_eq!(room_of(&path, &topic).as_deref(), Some(room));
        }
        assert_eq!(topic_of(&path, "/news").unwrap().as_str(), "/news");
        let other = topic_of(&TopicName::parse("/chats").unwrap(), "lobby").unwrap();
        assert_eq!(room_of(&path, &other), None);
        assert!(topic_of(&path, &"x".repeat(300)).is_err());
    }
}
