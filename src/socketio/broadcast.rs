//! [`Broadcast`]: a selection of a namespace's clients, to emit an event to them or change their rooms.

use std::collections::BTreeSet;

use super::{
    arguments::IntoArguments,
    socket::{EmitError, RoomError, Socket, message, topic_of},
};
use crate::{
    app::{
        session::ClusterHandle,
        topic::{PublishError, Topic},
    },
    id::{InvalidTopicName, SessionId},
    message::Message,
    proto::Recipients,
    server::socketio::{Started, public_id, sessions_like},
};

/// Some clients of a namespace, on all nodes. Each gets an event once, however many rooms it is in.
///
/// ```no_run
/// # async fn example(node: exosphere::Node) -> Result<(), Box<dyn std::error::Error>> {
/// let chat = node.namespace("/chat")?;
/// chat.to("lobby").to("kitchen").except("muted").emit("news", ("fire", 7)).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "choosing clients does nothing by itself"]
pub struct Broadcast {
    namespace: Topic,
    cluster: ClusterHandle,
    started: Started,
    rooms: Vec<String>,
    except: Vec<String>,
    without: Option<SessionId>,
}

impl Broadcast {
    /// The maximum number of recipients or exclusions that one message can list.
    const MAX_NAMED: usize = 1_000;

    pub(crate) fn new(namespace: Topic, cluster: ClusterHandle, started: Started) -> Self {
        let rooms = Vec::new();
        let except = Vec::new();
        Self { namespace, cluster, started, rooms, except, without: None }
    }

    pub(super) fn without(mut self, session: SessionId) -> Self {
        self.without = Some(session);
        self
    }

    /// Chooses the clients in a room, in addition to those of other rooms. The id of a client is a room, too.
    /// Without any room, all clients of the namespace are chosen.
    pub fn to(mut self, room: &str) -> Self {
        self.rooms.push(room.to_owned());
        self
    }

    /// Leaves out the clients in a room, or the client with this id.
    pub fn except(mut self, room: &str) -> Self {
        self.except.push(room.to_owned());
        self
    }

    /// Emits an event to the chosen clients.
    ///
    /// # Errors
    ///
    /// [`EmitError`]: the event was not emitted. If several rooms or exceptions are chosen, and there are more
    /// than 1,000 clients, some of them may have got it.
    pub async fn emit(&self, event: &str, arguments: impl IntoArguments) -> Result<(), EmitError> {
        self.publish(message(event, arguments)?, |topic, to, message| {
            topic.publish_for(to, message).map(drop)
        })
    }

    /// Emits a best-effort event to the chosen clients that are connected now, like `volatile` in
    /// Socket.IO. It is the first to be dropped for a client that reads slowly, and no client
    /// recovers it.
    ///
    /// # Errors
    ///
    /// The same as for [`emit`](Self::emit).
    pub fn emit_volatile(
        &self,
        event: &str,
        arguments: impl IntoArguments,
    ) -> Result<(), EmitError> {
        self.publish(message(event, arguments)?, |topic, to, message| {
            topic.send_fleeting(None, to, message)
        })
    }

    fn publish(
        &self,
        message: Message,
        publish: impl Fn(&Topic, Recipients, Message) -> Result<(), PublishError>,
    ) -> Result<(), EmitError> {
        let excluded = self.excluded()?;
        let is_simple = self.rooms.len() <= 1 && excluded.len() <= Self::MAX_NAMED;
        let topic = match self.rooms.first() {
            Some(room) if is_simple && self.find(room).is_none() => Some(self.topic(room)?),
            None if is_simple => Some(self.namespace.clone()),
            _ => None,
        };
        if let Some(topic) = topic {
            return Ok(publish(&topic, Recipients::except(excluded), message)?);
        }
        let chosen: Vec<_> = self.chosen()?.into_iter().collect();
        for some in chosen.chunks(Self::MAX_NAMED) {
            publish(&self.namespace, Recipients::only(some.iter().copied()), message.clone())?;
        }
        Ok(())
    }

    /// Returns the chosen clients, as far as this node knows. No other node is asked.
    ///
    /// # Errors
    ///
    /// [`InvalidTopicName`] if a room has no valid name.
    pub fn fetch_sockets(&self) -> Result<Vec<Socket>, InvalidTopicName> {
        let sessions = self.chosen()?.into_iter().filter_map(|id| self.cluster.session(id));
        Ok(sessions.map(|session| Socket::new(session, Started::clone(&self.started))).collect())
    }

    /// Adds the chosen clients to a room.
    ///
    /// # Errors
    ///
    /// [`RoomError`]: one client could not join, and the remaining clients were skipped.
    pub async fn join(&self, room: &str) -> Result<(), RoomError> {
        let topic = self.topic(room)?;
        for session in self.chosen()? {
            topic.add(session).await?;
        }
        Ok(())
    }

    /// Removes the chosen clients from a room.
    ///
    /// # Errors
    ///
    /// [`RoomError`]: one client could not leave, and the remaining clients were skipped.
    pub async fn leave(&self, room: &str) -> Result<(), RoomError> {
        let topic = self.topic(room)?;
        for session in self.chosen()? {
            topic.remove(session).await?;
        }
        Ok(())
    }

    /// Disconnects the chosen clients from the namespace. They do not connect again by themselves.
    ///
    /// # Errors
    ///
    /// [`InvalidTopicName`] if a room has no valid name.
    pub fn disconnect(&self) -> Result<(), InvalidTopicName> {
        self.fetch_sockets()?.iter().for_each(Socket::disconnect);
        Ok(())
    }

    fn topic(&self, room: &str) -> Result<Topic, InvalidTopicName> {
        self.cluster.topic(topic_of(self.namespace.name(), room)?.as_str())
    }

    /// Returns the session whose socket id is `room`, on any node.
    fn find(&self, room: &str) -> Option<SessionId> {
        let clients = self.namespace.readers(sessions_like(room)?);
        clients.into_iter().find(|client| public_id(*client) == room)
    }

    fn members(&self, room: &str) -> Result<Vec<SessionId>, InvalidTopicName> {
        match self.find(room) {
            Some(client) => Ok(vec![client]),
            None => Ok(self.topic(room)?.readers(..)),
        }
    }

    fn excluded(&self) -> Result<BTreeSet<SessionId>, InvalidTopicName> {
        let mut excluded = BTreeSet::from_iter(self.without);
        for room in &self.except {
            excluded.extend(self.members(room)?);
        }
        Ok(excluded)
    }

    fn chosen(&self) -> Result<BTreeSet<SessionId>, InvalidTopicName> {
        let mut chosen = BTreeSet::new();
        for room in &self.rooms {
            chosen.extend(self.members(room)?);
        }
        if self.rooms.is_empty() {
            chosen.extend(self.namespace.readers(..));
        }
        let excluded = self.excluded()?;
        chosen.retain(|client| !excluded.contains(client));
        Ok(chosen)
    }
}
