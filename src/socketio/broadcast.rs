//! [`Broadcast`]: a selection of a namespace's clients, to emit an event to them or change their rooms.

use std::{collections::BTreeSet, time::Duration};

use futures_util::{FutureExt, future::join_all};
use tracing::Span;

use super::{
    arguments::{Arguments, IntoArguments},
    room::{shared_topic, topic_of},
    socket::{AcknowledgeError, EmitError, RoomError, Socket, check, message, until_replicated},
};
use crate::{
    api::{
        session::{ClusterHandle, Session},
        topic::{PublishError, Topic},
    },
    hub::Right,
    id::{InvalidTopicName, SessionId, TopicName},
    message::Message,
    proto::{Act, Recipients},
    server::socketio::{Started, public_id, session_range_of_public_id},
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
    rooms: Vec<Room>,
    except: Vec<Room>,
    /// The client in whose name this is done. It must pass the gates of rooms that are topics.
    sender: Option<Session>,
    /// A client that is left out.
    without: Option<SessionId>,
}

#[derive(Clone, Debug)]
enum Room {
    /// A room whose name may come from a client.
    Named(String),
    /// A topic that the application has named.
    Topic(String),
}

impl Broadcast {
    /// The maximum number of recipients or exclusions that one message can list.
    const MAX_NAMED: usize = 1_000;

    pub(crate) fn new(namespace: Topic, cluster: ClusterHandle, started: Started) -> Self {
        let rooms = Vec::new();
        let except = Vec::new();
        Self { namespace, cluster, started, rooms, except, sender: None, without: None }
    }

    pub(super) fn sent_by(mut self, session: Session) -> Self {
        self.sender = Some(session);
        self
    }

    pub(super) fn without(mut self, session: SessionId) -> Self {
        self.without = Some(session);
        self
    }

    /// Chooses the clients in a room, in addition to those of other rooms. The id of a client is a room, too.
    /// Without any room, all clients of the namespace are chosen.
    pub fn to(mut self, room: &str) -> Self {
        self.rooms.push(Room::Named(room.to_owned()));
        self
    }

    /// Chooses the clients in any topic, without asking its guards. Never pass on a name from a client.
    pub fn to_topic(mut self, topic: &str) -> Self {
        self.rooms.push(Room::Topic(topic.to_owned()));
        self
    }

    /// Leaves out the clients in a room, or the client with this id.
    pub fn except(mut self, room: &str) -> Self {
        self.except.push(Room::Named(room.to_owned()));
        self
    }

    /// Emits an event to the chosen clients.
    ///
    /// # Errors
    ///
    /// [`EmitError`]: the event was not emitted. If several rooms or exceptions are chosen, and there are more
    /// than 1,000 clients, some of them may have got it.
    pub async fn emit(&self, event: &str, arguments: impl IntoArguments) -> Result<(), EmitError> {
        let message = message(event, arguments)?;
        self.catch_up().await?;
        self.check_write_access().await?;
        self.publish(message, |topic, to, message| topic.publish_for(to, message).map(drop))
    }

    /// Emits an event to the chosen clients that are connected, and waits until each has acknowledged it, or for
    /// `timeout`. Returns each client with its answer: see [`Socket::emit_with_ack`].
    ///
    /// # Errors
    ///
    /// [`EmitError`]: nothing was sent.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future does not take the event back.
    pub async fn emit_with_ack(
        &self,
        event: &str,
        arguments: impl IntoArguments,
        timeout: Duration,
    ) -> Result<Vec<(Socket, Result<Arguments, AcknowledgeError>)>, EmitError> {
        check(event)?;
        let arguments = &arguments.into_arguments()?;
        self.catch_up().await?;
        self.check_write_access().await?;
        let ask = |socket: Socket| async move {
            let answer = socket.emit_with_ack(event, arguments, timeout).await;
            (socket, answer)
        };
        Ok(join_all(self.fetch_sockets()?.into_iter().map(ask)).await)
    }

    /// Emits a best-effort event to the chosen clients that are connected now, like `volatile` in
    /// Socket.IO. It is the first to be dropped for a client that reads slowly, and no client
    /// recovers it.
    ///
    /// # Errors
    ///
    /// The same as for [`emit`](Self::emit). If the guard of a topic has to wait, the event is emitted once it has
    /// answered, and no error is reported.
    pub fn emit_volatile(
        &self,
        event: &str,
        arguments: impl IntoArguments,
    ) -> Result<(), EmitError> {
        let message = message(event, arguments)?;
        let Some(sender) = self.sender.as_ref().filter(|_| self.guarded_topics().next().is_some())
        else {
            return self.publish_fleeting(message);
        };
        let broadcast = self.clone();
        let mut emitting = Box::pin(async move {
            broadcast.check_write_access().await?;
            broadcast.publish_fleeting(message)
        });
        // Most guards answer at once, and the event then keeps its place among the others.
        (&mut emitting).now_or_never().unwrap_or_else(|| {
            sender.spawn(Span::current(), emitting.map(drop));
            Ok(())
        })
    }

    /// Returns the chosen rooms that are topics, and whose names may come from a client.
    fn guarded_topics(&self) -> impl Iterator<Item = TopicName> {
        self.rooms.iter().filter_map(|room| match room {
            Room::Named(name) => shared_topic(name),
            Room::Topic(_) => None,
        })
    }

    /// Checks that the sender may write to all [guarded topics](Self::guarded_topics).
    async fn check_write_access(&self) -> Result<(), EmitError> {
        let Some(sender) = &self.sender else { return Ok(()) };
        for topic in self.guarded_topics() {
            let passed = sender.check_room(&topic, Right::Write).await;
            passed.map_err(|denial| EmitError::Refused { reason: denial.reason().to_string() })?;
        }
        Ok(())
    }

    /// Waits until this node knows who is in which room.
    async fn catch_up(&self) -> Result<(), PublishError> {
        self.namespace.hub.read_current(|_| ()).await.map_err(|_| PublishError::NotReady)
    }

    fn publish_fleeting(&self, message: Message) -> Result<(), EmitError> {
        self.publish(message, |topic, to, message| topic.send_fleeting(None, to, message))
    }

    /// Publishes to the chosen clients by `publish`: once to a room's topic if possible, and otherwise to the namespace
    /// with lists of recipients.
    ///
    /// `MAX_NAMED` is the most sessions that one message can list as recipients or as excluded. A room that is a
    /// socket's id (`find_socket`) is reached through such a list too.
    fn publish(
        &self,
        message: Message,
        publish: impl Fn(&Topic, Recipients, Message) -> Result<(), PublishError>,
    ) -> Result<(), EmitError> {
        let excluded = self.excluded_sessions()?;
        let is_simple = self.rooms.len() <= 1 && excluded.len() <= Self::MAX_NAMED;
        let topic = match self.rooms.first() {
            Some(room) if is_simple && self.find_socket(room).is_none() => self.topic(room)?,
            None if is_simple => Some(self.namespace.clone()),
            _ => None,
        };
        if let Some(topic) = topic {
            return Ok(publish(&topic, Recipients::except(excluded), message)?);
        }
        let chosen: Vec<_> = self.chosen_sessions()?.into_iter().collect();
        for recipients in chosen.chunks(Self::MAX_NAMED) {
            publish(
                &self.namespace,
                Recipients::only(recipients.iter().copied()),
                message.clone(),
            )?;
        }
        Ok(())
    }

    /// Returns the chosen clients that are connected, as far as this node knows. No other node is asked.
    ///
    /// # Errors
    ///
    /// [`InvalidTopicName`] if a topic has no valid name.
    pub fn fetch_sockets(&self) -> Result<Vec<Socket>, InvalidTopicName> {
        let mut sockets = self.sockets()?;
        sockets.retain(|socket| socket.session().is_connected());
        Ok(sockets)
    }

    /// Returns the chosen clients, including those that are away and may recover.
    pub(crate) fn sockets(&self) -> Result<Vec<Socket>, InvalidTopicName> {
        let sessions =
            self.chosen_sessions()?.into_iter().filter_map(|id| self.cluster.session(id));
        Ok(sessions.map(|session| Socket::new(session, Started::clone(&self.started))).collect())
    }

    /// Adds the chosen clients to a room. Waits for other nodes, as [`Socket::join`] does.
    ///
    /// # Errors
    ///
    /// [`RoomError`]: one client could not join, and the remaining clients were skipped.
    pub async fn join(&self, room: &str) -> Result<(), RoomError> {
        self.join_without_waiting(room).await?;
        until_replicated(&self.started).await;
        Ok(())
    }

    /// Adds the chosen clients to a room, as [`join`](Self::join) does, but does not wait for other nodes. If the room
    /// is a topic outside the namespace, the socket that makes this broadcast, if any, must be allowed to read it.
    pub(crate) async fn join_without_waiting(&self, room: &str) -> Result<(), RoomError> {
        self.namespace.hub.until_impediments(|set| set.allows(Act::Read)).await;
        let topic = self
            .topic(&Room::Named(room.to_owned()))?
            .ok_or(RoomError::TooLong { bytes: room.len() })?;
        if let Some(sender) = self.sender.as_ref().filter(|_| shared_topic(room).is_some()) {
            sender.check_room(topic.name(), Right::Read).await.map_err(|_| RoomError::Refused)?;
        }
        for session in self.chosen_sessions()? {
            topic.add(session).await?;
        }
        Ok(())
    }

    /// Removes the chosen clients from a room. Waits for other nodes, as [`Socket::join`] does.
    ///
    /// # Errors
    ///
    /// [`RoomError`]: one client could not leave, and the remaining clients were skipped.
    pub async fn leave(&self, room: &str) -> Result<(), RoomError> {
        self.leave_without_waiting(room).await?;
        until_replicated(&self.started).await;
        Ok(())
    }

    /// Does the same as [`leave`](Self::leave), but does not wait for other nodes.
    pub(crate) async fn leave_without_waiting(&self, room: &str) -> Result<(), RoomError> {
        self.namespace.hub.until_impediments(|set| set.allows(Act::Read)).await;
        let Some(topic) = self.topic(&Room::Named(room.to_owned()))? else { return Ok(()) };
        for session in self.chosen_sessions()? {
            topic.remove(session).await?;
        }
        Ok(())
    }

    /// Disconnects the chosen clients from the namespace. They do not connect again by themselves.
    ///
    /// # Errors
    ///
    /// [`InvalidTopicName`] if a topic has no valid name.
    pub fn disconnect(&self) -> Result<(), InvalidTopicName> {
        self.sockets()?.iter().for_each(Socket::disconnect);
        Ok(())
    }

    /// Returns the topic of a room, or `None` for a room that cannot exist and so is empty.
    fn topic(&self, room: &Room) -> Result<Option<Topic>, InvalidTopicName> {
        match room {
            Room::Named(name) => topic_of(self.namespace.name(), name)
                .map(|topic| self.cluster.topic(&topic))
                .transpose(),
            Room::Topic(name) => self.cluster.topic(name).map(Some),
        }
    }

    /// Returns whether a socket has chosen a room that is a topic without a guard, such as the namespace's own.
    fn is_closed_to_sender(&self, room: &Room) -> bool {
        let Room::Named(name) = room else { return false };
        self.sender.is_some()
            && shared_topic(name).is_some_and(|topic| !self.namespace.hub.gate().covers(&topic))
    }

    /// Returns the session whose socket id is `room`, on any node.
    fn find_socket(&self, room: &Room) -> Option<SessionId> {
        let Room::Named(room) = room else { return None };
        let clients = self.namespace.readers(session_range_of_public_id(room)?);
        clients.into_iter().find(|client| public_id(*client) == *room)
    }

    fn members(&self, room: &Room) -> Result<Vec<SessionId>, InvalidTopicName> {
        match self.find_socket(room) {
            Some(client) => Ok(vec![client]),
            None => Ok(self.topic(room)?.map(|topic| topic.readers(..)).unwrap_or_default()),
        }
    }

    fn excluded_sessions(&self) -> Result<BTreeSet<SessionId>, InvalidTopicName> {
        let mut excluded = BTreeSet::from_iter(self.without);
        for room in &self.except {
            excluded.extend(self.members(room)?);
        }
        Ok(excluded)
    }

    /// Returns the sessions in the chosen rooms, or in the whole namespace if no room is chosen, without the excluded
    /// ones.
    fn chosen_sessions(&self) -> Result<BTreeSet<SessionId>, InvalidTopicName> {
        let mut chosen = BTreeSet::new();
        for room in self.rooms.iter().filter(|room| !self.is_closed_to_sender(room)) {
            chosen.extend(self.members(room)?);
        }
        if self.rooms.is_empty() {
            chosen.extend(self.namespace.readers(..));
        }
        let excluded = self.excluded_sessions()?;
        chosen.retain(|client| !excluded.contains(client));
        Ok(chosen)
    }
}
