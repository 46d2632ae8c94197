//! [`Session`], a client as the application sees it, and [`ClusterHandle`], with which handlers reach the
//! cluster.
//!
//! A session has attributes: typed values that every node knows.

use std::{
    fmt,
    sync::{Arc, Once},
};

use serde::{Serialize, de::DeserializeOwned};
use thiserror::Error;

use crate::{
    api::{
        directory::{ClusterLookup, Params},
        members::Members,
        topic::{JoinError, PublishError, Receipt, ResumeError, Topic, Topics},
    },
    base::logging::warn,
    hub::{
        Allowed, CurrentCall, DryRun, Hub, InvalidPattern, Pattern,
        connection::{ClientRequest, Connection, Evidence, Transport},
        current_push,
        traces::traced,
    },
    id::{Cause, InvalidTopicName, NodeId, Principal, PushKey, SessionId, TopicName},
    message::{JsonError, Message},
    proto::{Attributes, Close, Core, Person, Recipients, Refused},
};

/// A client's session. Cheap to clone: a clone is the same session.
///
/// A session begins with the client's first connection and outlives it. If the client comes back within two
/// minutes, to any node, the session goes on, and the client gets the messages that it missed.
#[derive(Clone)]
pub struct Session {
    inner: Arc<Inner>,
}

struct Inner {
    id: SessionId,
    path: TopicName,
    params: Params,
    principal: Option<Principal>,
    /// What the guard has allowed the client, if the path is a channel of an `App` and this handle is for a call.
    allowed: Option<Arc<Allowed>>,
    directory: Arc<ClusterLookup>,
}

impl Session {
    pub(crate) fn new(
        id: SessionId,
        path: TopicName,
        params: Params,
        principal: Option<Principal>,
        allowed: Option<Arc<Allowed>>,
        directory: Arc<ClusterLookup>,
    ) -> Self {
        Self { inner: Arc::new(Inner { id, path, params, principal, allowed, directory }) }
    }

    /// Returns the id of this session, which is the same on every node.
    ///
    /// Show the id to nobody except the client. Anyone who knows it, and is the same
    /// [principal](Self::principal), can take the session over.
    pub fn id(&self) -> SessionId {
        self.inner.id
    }

    pub(crate) fn allowed(&self) -> Option<&Allowed> {
        self.inner.allowed.as_deref()
    }

    /// Returns the names and values of all parameters of the route's template, in order.
    #[cfg(feature = "live")]
    pub(crate) fn params(&self) -> impl Iterator<Item = (&str, &str)> {
        self.inner.params.iter()
    }

    pub(crate) fn hub(&self) -> &Arc<Hub> {
        &self.inner.directory.hub
    }

    pub(crate) fn directory(&self) -> &Arc<ClusterLookup> {
        &self.inner.directory
    }

    /// Returns the path that the client requested, decoded. It is also the name of the route's topic.
    pub fn path(&self) -> &TopicName {
        &self.inner.path
    }

    /// Returns a handle to the cluster, with its nodes, and its other topics and sessions.
    ///
    /// The handle also works in a simulated cluster. A handler that needs the `Node` itself can hold an
    /// `Arc<OnceLock<Node>>`, which you fill after `start`.
    pub fn cluster(&self) -> ClusterHandle {
        ClusterHandle::new(Arc::clone(&self.inner.directory))
    }

    /// Returns the topic of the session's [path](Self::path). The session joins it unless its handler
    /// decides otherwise.
    pub fn topic(&self) -> Topic {
        Topic::new(self.inner.path.clone(), Arc::clone(self.hub()))
    }

    /// Returns the part of the path that stands for `{name}` in the route's template.
    pub fn param(&self, name: &str) -> Option<&str> {
        self.inner.params.get(name)
    }

    /// Returns who the client is, if the application has authenticated it: see
    /// [`Builder::authenticate`](crate::Builder::authenticate). The principal is the same for the session's
    /// life, on every node.
    pub fn principal(&self) -> Option<&Principal> {
        self.inner.principal.as_ref()
    }

    /// Returns the client's connection to this node. `None` if the client is connected to another node, or
    /// away. A polling client counts as connected between two polls.
    pub fn connection(&self) -> Option<Connection> {
        if DryRun::of(self.id()).is_some() {
            return Some(Connection::new(Transport::LongPolling, Evidence::NextRequest));
        }
        self.hub().connection_of(self.inner.id)
    }

    /// Returns the request with which the client connected to this node. `None` if the client is connected
    /// to another node, or away.
    pub fn request(&self) -> Option<ClientRequest> {
        match DryRun::of(self.id()) {
            Some(dry_run) => Some(dry_run.request.clone()),
            None => self.hub().request_of(self.inner.id),
        }
    }

    /// Returns a text that identifies the message which the handler receives in the current call. It is the
    /// same whenever a handler receives that message again, on whichever node, and different for every other
    /// message of any client. No other user can choose the same id.
    ///
    /// The id also stays the same if `exosphere.js` or the Rust client sends the message again in a later
    /// session. For a Socket.IO event that holds only if its key is a random UUID, and its user has signed in.
    ///
    /// So a handler can write to a database once: put the text into a unique column, and ignore a row that is
    /// there already. Within one session, what a handler publishes is deduplicated without this id.
    ///
    /// Returns `None` outside of [`Handler::message`](crate::Handler::message), in tasks that the handler
    /// starts, and for messages of clients that do not number them: those are handled at most once.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::{Close, Message, Session};
    ///
    /// # async fn execute(sql: &str, values: [Option<&str>; 2]) {}
    /// async fn message(session: &Session, message: Message) -> Result<(), Close> {
    ///     let once = session.push_id(); // `None` becomes NULL, which conflicts with no row.
    ///     let text = message.as_text().unwrap_or_default();
    ///     execute("INSERT INTO said VALUES ($1, $2) ON CONFLICT DO NOTHING", [once.as_deref(), Some(text)]).await;
    ///     session.broadcast(message).await?;
    ///     Ok(())
    /// }
    /// ```
    pub fn push_id(&self) -> Option<String> {
        current_push().map(|(key, scope)| scope.id_of(&key))
    }

    /// Returns the key that the client gave to the message which the handler receives in the current call. It
    /// is unique within the session. See [`push_id`](Self::push_id), which is unique in the cluster, and which
    /// is `None` in the same cases.
    pub fn push_key(&self) -> Option<PushKey> {
        // Programs have always seen the key of a call as a name.
        current_push()
            .map(|(key, _)| if key.is_call() { PushKey::Named(key.to_name()) } else { key })
    }

    /// Sends a message to this client alone, now or when it is back.
    ///
    /// There is no order between these messages and those of a topic.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was sent.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing was sent.
    pub async fn send(&self, message: impl Into<Message>) -> Result<Receipt, PublishError> {
        super::topic::check_no_transaction(super::topic::SESSION_ADVICE)?;
        self.send_with_cause(message.into(), None)
    }

    /// Sends a message to this client, as the answer that `cause` names, if any. Sends nothing in a dry run.
    ///
    /// A dry run is a call of `ready` or `disconnect` for a client without a session, and has no effects.
    pub(super) fn send_with_cause(
        &self,
        message: Message,
        cause: Option<Cause>,
    ) -> Result<Receipt, PublishError> {
        let hub = self.hub();
        if DryRun::is_running() {
            return Ok(Receipt::of_dry_run(Arc::clone(hub)));
        }
        let session = self.inner.id;
        let topic = TopicName::private(session);
        let id = traced(&topic, message, |message| {
            hub.with(|core, now| {
                core.replica().session(session).ok_or(Refused::NoSession)?;
                match cause {
                    Some(_) => {
                        core.publish_because(&topic, Recipients::Everyone, message, cause, now)
                    }
                    None => CurrentCall::publish(core, &topic, Recipients::Everyone, message, now),
                }
            })
        })?;
        hub.warn_of_other_data(&topic);
        Ok(Receipt::new(id, Arc::clone(hub)))
    }

    /// Adds this session to a topic, which its client reads from now on. Harmless if the session is in the
    /// topic already.
    ///
    /// The client of a new session may supply a position. The session then reads the topic of its path
    /// from there on, as far as messages are kept. So a client that may join a topic may also read the
    /// topic's retained messages.
    ///
    /// Other nodes learn of a join a moment later. If a node publishes in that moment and then dies, its message may
    /// reach the session late.
    ///
    /// A plain WebSocket cannot subscribe to `@me`. To deliver its user's messages, join `user.topic().name()`.
    ///
    /// # Errors
    ///
    /// [`JoinError`]: the session's topics are unchanged.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing changed.
    pub async fn join(&self, topic: &str) -> Result<(), JoinError> {
        self.warn_if_slash_missing(topic);
        let topic = TopicName::parse(topic)?;
        Ok(self.hub().effect(|core, now| core.join_for_application(self.inner.id, &topic, now))?)
    }

    /// Removes this session from a topic. The client still gets what was published before. If the topic is one
    /// of its channels, it is told that the channel has ended.
    ///
    /// # Errors
    ///
    /// [`JoinError`]: the session's topics are unchanged.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing changed.
    pub async fn leave(&self, topic: &str) -> Result<(), JoinError> {
        let topic = TopicName::parse(topic)?;
        Ok(self.hub().effect(|core, now| core.leave(self.inner.id, &topic, now))?)
    }

    /// Publishes a message to a topic, as [`Topic::publish`] does.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was published.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing was published.
    pub async fn publish(
        &self,
        topic: &str,
        message: impl Into<Message>,
    ) -> Result<Receipt, PublishError> {
        self.warn_if_slash_missing(topic);
        let topic = Topic::new(TopicName::parse(topic)?, Arc::clone(self.hub()));
        topic.publish_for(Recipients::Everyone, message.into())
    }

    /// Publishes a message to everyone else in the topic of its [path](Self::path).
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was published.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing was published.
    pub async fn broadcast(&self, message: impl Into<Message>) -> Result<Receipt, PublishError> {
        self.topic().publish_except([self.inner.id], message).await
    }

    /// Returns the topics that the session has joined besides that of its path, also after its end.
    #[cfg(feature = "socketio")]
    pub(crate) fn further_topics(&self) -> Vec<TopicName> {
        self.hub().read(|core| core.replica().further_topics(self.inner.id))
    }

    /// Returns whether the client is connected to any node, as far as this one knows.
    #[cfg(feature = "socketio")]
    pub(crate) fn is_connected(&self) -> bool {
        let presence =
            self.hub().read(|core| Some(core.replica().session(self.inner.id)?.presence));
        presence == Some(crate::proto::Presence::Attached)
    }

    /// Waits while a connected client has so many unread messages that further ones might replace them.
    #[cfg(feature = "socketio")]
    pub(crate) async fn wait_for_send_capacity(&self) {
        let topic = TopicName::private(self.inner.id);
        let is_backlogged = |core: &Core| {
            let topic = core.replica().topics().by_name(&topic);
            topic.is_some_and(|topic| topic.log.is_backlogged(crate::base::clock::now()))
        };
        let has_room = || !self.hub().read(is_backlogged) || !self.is_connected();
        // A backlog that stops moving ends with time alone, which wakes nobody.
        let recheck = std::time::Duration::from_secs(1);
        while tokio::time::timeout(recheck, self.hub().until(has_room)).await.is_err() {}
    }

    /// Warns once if `name` is the session's path without the leading slash, which is a different topic.
    fn warn_if_slash_missing(&self, name: &str) {
        static WARNED: Once = Once::new();
        let path = self.inner.path.as_str();
        if path.strip_prefix('/') == Some(name) {
            WARNED.call_once(|| {
                warn!(
                    "topic {name:?} differs from the session's path {path:?}: it has no leading slash"
                );
            });
        }
    }

    /// Publishes a message to every topic of the cluster.
    pub(crate) async fn publish_everywhere(&self, message: Message) -> Result<(), PublishError> {
        let all = "*".parse::<Pattern>().expect("`*` is a valid pattern");
        Topics::new(all, Arc::clone(self.hub())).publish(message).await.map(drop)
    }

    /// Ends the client's connection, on whichever node it is, so that the client connects again. A long
    /// poll is answered, a stream ends, and a WebSocket is closed with 1001. The session goes on, as after
    /// a lost connection. Until the client is back, the reason for its absence is
    /// [`Detachment::Resumed`](crate::Detachment::Resumed).
    ///
    /// # Errors
    ///
    /// [`ResumeError`]: nothing happened.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing happened.
    pub async fn resume(&self) -> Result<(), ResumeError> {
        let topic = TopicName::private(self.inner.id);
        Ok(self.hub().effect(|core, now| core.resume(&topic, now))?)
    }

    /// Ends the session. Its client gets what was sent before, and then the code and the reason, on whichever node
    /// it is connected. Harmless if the session has ended already.
    pub fn close(&self, close: Close) {
        if let Some(dry_run) = DryRun::of(self.id()) {
            dry_run.closed.lock().get_or_insert(close);
        } else if !DryRun::is_running() {
            self.hub().end(self.inner.id, close);
        }
    }

    /// Sets an attribute of this session, such as the name or the status of its user. Every node of the
    /// cluster then knows it, for as long as the session lives. See also [`Presence`](crate::Presence).
    ///
    /// If two nodes set the same attribute at the same time, all nodes keep the same one of the two values.
    ///
    /// # Errors
    ///
    /// [`AttributeError`]: the attributes are unchanged.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing changed.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::{Close, Message, Session};
    ///
    /// async fn set_status(session: Session, message: Message) -> Result<(), Close> {
    ///     session.set_attribute("status", message.as_text().unwrap_or("here")).await?;
    ///     let status: Option<String> = session.attribute("status")?;
    ///     println!("{status:?}");
    ///     Ok(())
    /// }
    /// ```
    pub async fn set_attribute<T>(&self, name: &str, value: &T) -> Result<(), AttributeError>
    where
        T: Serialize + Sync + ?Sized,
    {
        let value = Message::json(value)?;
        self.change_attribute(name, value.as_text())
    }

    /// Removes an attribute of this session. Harmless if there is none with this name.
    ///
    /// # Errors
    ///
    /// [`AttributeError`]: the attributes are unchanged.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before it is ready means that nothing changed.
    pub async fn remove_attribute(&self, name: &str) -> Result<(), AttributeError> {
        self.change_attribute(name, None)
    }

    /// Returns an attribute of this session, on whichever node it was set. Returns `None` if it was not set.
    /// [`Handler::disconnect`](crate::Handler::disconnect) can still read it.
    ///
    /// # Errors
    ///
    /// [`JsonError::Read`]: the attribute has another type.
    pub fn attribute<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, JsonError> {
        if let Some(dry_run) = DryRun::of(self.id()) {
            return read(dry_run.attributes.lock().get(name).map(|value| &**value));
        }
        let find = |core: &Core| core.replica().attributes(self.id())?.get(name).cloned();
        read(self.hub().with(|core, _| find(core)).as_deref())
    }

    /// Sets a session attribute, or with `None` removes it, within the limits of size. In a dry run (a call of `ready`
    /// or `disconnect` for a client without a session), only the stand-in session's copy changes.
    fn change_attribute(&self, name: &str, value: Option<&str>) -> Result<(), AttributeError> {
        if !(1..=MAX_NAME_BYTES).contains(&name.len()) {
            return Err(AttributeError::InvalidName { bytes: name.len() });
        }
        if let Some(dry_run) = DryRun::of(self.id()) {
            let mut attributes = dry_run.attributes.lock();
            match value {
                Some(value) => attributes.insert(name.to_owned(), value.into()),
                None => attributes.remove(name),
            };
        }
        if DryRun::is_running() {
            return Ok(());
        }
        self.hub().with(|core, now| {
            let known = core.replica().attributes(self.id());
            let bytes = known.map_or(0, |known| known.bytes_with(name, value));
            if bytes > Attributes::MAX_BYTES && value.is_some() {
                Err(AttributeError::TooLarge { bytes })
            } else {
                Ok(core.set_attribute(self.id(), name, value, now)?)
            }
        })
    }
}

/// The longest name of an attribute, in bytes.
pub(crate) const MAX_NAME_BYTES: usize = 64;

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("path", &self.inner.path).finish_non_exhaustive()
    }
}

/// A [handler](crate::Handler)'s access to the nodes, topics and sessions of the cluster. Cheap to clone.
///
/// Handlers that use this handle can be simulated, because [`sim`](crate::sim) provides the same one.
#[derive(Clone)]
pub struct ClusterHandle {
    pub(super) directory: Arc<ClusterLookup>,
}

impl ClusterHandle {
    pub(crate) fn new(directory: Arc<ClusterLookup>) -> Self {
        Self { directory }
    }

    #[cfg(feature = "sqlx-0_9")]
    pub(crate) fn directory(&self) -> &ClusterLookup {
        &self.directory
    }

    #[cfg(feature = "tables")]
    pub(crate) fn hub(&self) -> &Arc<crate::hub::Hub> {
        &self.directory.hub
    }

    #[cfg(feature = "tables")]
    pub(crate) fn tables(&self) -> Option<&Arc<crate::group::Tables>> {
        self.directory.tables.get()
    }

    /// Returns a topic, which may be one of the library.
    #[cfg(feature = "tables")]
    pub(crate) fn any_topic(&self, name: TopicName) -> Topic {
        Topic::new(name, Arc::clone(&self.directory.hub))
    }

    /// Returns the id of the node that runs the handler.
    pub fn node(&self) -> NodeId {
        self.directory.hub.id()
    }

    /// Returns the nodes of the cluster, now and after each change.
    pub fn members(&self) -> Members {
        self.directory.members.renewed()
    }

    /// Returns whether this node has begun to drain or to shut down. A loop of your own that publishes should then begin
    /// no further work, because the node soon publishes nothing more.
    pub fn is_stopping(&self) -> bool {
        self.directory.is_stopping()
    }

    /// Returns the session `id`, on whichever node its client is, if this node knows the session.
    pub fn session(&self, id: SessionId) -> Option<Session> {
        self.directory.session(id)
    }

    /// Returns the topic called `name`.
    ///
    /// # Errors
    ///
    /// [`InvalidTopicName`] says what is wrong with the name.
    pub fn topic(&self, name: &str) -> Result<Topic, InvalidTopicName> {
        Topic::named(name, &self.directory.hub)
    }

    /// Returns all topics whose names match `pattern`, in which `*` stands for any text, including slashes,
    /// `{name}` for any one segment, and `{*name}` for all further ones.
    ///
    /// # Errors
    ///
    /// [`InvalidPattern`] says what is wrong with the pattern.
    pub fn topics(&self, pattern: &str) -> Result<Topics, InvalidPattern> {
        Ok(Topics::new(pattern.parse()?, Arc::clone(&self.directory.hub)))
    }

    /// Runs `writes`, and then waits once until all that they have done is [safe](crate::Durability). Within them, `emit`,
    /// `set` and `remove` return at once, as they do in a handler. Tasks that they spawn wait for themselves.
    ///
    /// A batch is no transaction: readers get each write at once, and an error undoes nothing.
    ///
    /// # Errors
    ///
    /// The error of `writes`, or else [`PublishError::NotSafe`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, its writes so far may take effect.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// async fn import(prices: exosphere::Topic) -> Result<(), exosphere::Error> {
    ///     for article in 0..10_000 {
    ///         prices.map::<u32>().set(article, &100).await?;
    ///     }
    ///     Ok(())
    /// }
    ///
    /// # async fn example(node: exosphere::Node) -> Result<(), exosphere::Error> {
    /// node.cluster().batch(import(node.topic("/prices")?)).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "bulk", alias = "flush", alias = "pipeline")]
    pub async fn batch<T, E: From<PublishError>>(
        &self,
        writes: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let (written, safety) = self.directory.hub.run_batch(writes).await;
        let value = written?;
        safety.map_err(PublishError::from)?;
        Ok(value)
    }
}

impl fmt::Debug for ClusterHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterHandle")
            .field("node", &self.directory.hub.id())
            .finish_non_exhaustive()
    }
}

impl Person {
    /// Returns an attribute of this person, or a value that its channel shows. Returns `None` if it was not set.
    ///
    /// # Errors
    ///
    /// [`JsonError::Read`]: the attribute has another type.
    pub fn attribute<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, JsonError> {
        match self.shown().get(name) {
            Some(shown) => read(Some(&shown.to_string())),
            None => read(self.attributes.get(name).map(|value| &**value)),
        }
    }
}

fn read<T: DeserializeOwned>(value: Option<&str>) -> Result<Option<T>, JsonError> {
    value.map(|value| Message::text(value).parse_json()).transpose()
}

/// Why an attribute was not set. The session's attributes are unchanged.
#[derive(Clone, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum AttributeError {
    /// The name is empty or too long. Another name helps.
    #[error("the name of the attribute has {bytes} bytes; it must have 1 to {MAX_NAME_BYTES}")]
    InvalidName {
        /// The length of the name.
        bytes: usize,
    },
    /// The value cannot be written as JSON. Trying again does not help.
    #[error(transparent)]
    Json(#[from] JsonError),
    /// The session has ended. Trying again does not help.
    #[error("this client has no open session: it ended, or the message was posted without one")]
    SessionOver,
    /// This node is shutting down. The session continues on another node.
    #[error("this node is shutting down: the client continues on another node")]
    ShuttingDown,
    /// The names and values of the session's attributes would have more than 4 KiB together, or the attributes would
    /// be too many. Removing some helps.
    #[error(
        "the session's attributes would be too many or too large, with {bytes} bytes; the limit is 4 KiB, in 60 channels: remove some"
    )]
    TooLarge {
        /// How many bytes they would have.
        bytes: usize,
    },
}

debug_as_sentence!(AttributeError);

impl From<Refused> for AttributeError {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Leaving => Self::ShuttingDown,
            _ => Self::SessionOver,
        }
    }
}
