//! [`Rooms`]: the rooms of Atmosphere's own clients, on any number of nodes.
//!
//! A room is four topics: each of the two client dialects has one for messages and one for all other events.
//! Membership is stored in a session attribute, so every node knows it. A joining client gets a replay of the
//! retained messages after the last one that it received.

mod protocol;

use std::{
    collections::BTreeMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::SystemTime,
};

use tracing::Span;

use self::protocol::{Action, ClientFrame, Member, RoomsDialect, ServerFrame};
use crate::{
    api::{handler::Handler, session::Session, topic::Topic},
    base::clock,
    id::{SessionId, TopicName},
    message::Message,
    proto::{
        CallError, Close, CloseCode, CloseReason, Core, Detachment, FailedCall, Position, Refused,
        SessionState, SmallMap,
    },
};

/// The attribute with the rooms of a session.
const ATTRIBUTE: &str = "atmosphere.rooms";

/// The attribute of a session whose client has been away for so long that the others were told it has left.
const AWAY: &str = "atmosphere.away";

/// The largest room, in members, whose members are all listed and announced. Each announcement goes to all
/// members, so the cost grows with the square of the room's size.
const MAX_ANNOUNCED: usize = 100;

/// How many sessions of a room are scanned when a member joins or leaves. One member can have several.
const MAX_SCANNED: usize = 2 * MAX_ANNOUNCED;

/// How many earlier messages a client gets if it joins without a `sinceId`.
const REPLAYED: usize = 50;

/// How many messages may be numbered within a millisecond, before their numbers run ahead of the clock.
const NUMBERS_PER_MS: u64 = 1_000;

type Authorize = Box<dyn Fn(&Session, &str, &str) -> bool + Send + Sync>;

/// A handler that serves the rooms of Atmosphere's clients: `AtmosphereRooms` of atmosphere.js 5, and clients
/// that speak the protocol of Atmosphere's servers. Both kinds of client share the same rooms, on any node.
///
/// Members join and leave, see each other, talk to all or to one, and see who is typing. A member leaves
/// when its session ends, or when its client has been away for [`presence_grace`](crate::Limits). It joins again if
/// the client comes back. A client that joins gets the messages since its
/// `sinceId`, or the last 50, if the topics of the room still keep them. The names of these topics begin with
/// the route's path, followed by `/messages/`.
///
/// Without a history, a room drops each message 5 s after all members have received it.
///
/// - In a room with more than 100 members, joins and leaves are not announced.
/// - Broadcasts keep their order, and so do direct messages, and joins and leaves. But one kind can overtake another.
/// - A repeated join is not announced.
/// - atmosphere.js 5 does not report a refused join. The page just gets no member list.
///
/// # Examples
///
/// ```
/// use exosphere::{History, Node, Rooms};
///
/// let history = History { messages: 50, ..History::default() };
/// let builder = Node::builder("chat").route("/rooms", Rooms::new()).history("/rooms/messages/*", history);
/// # drop(builder);
/// ```
pub struct Rooms {
    authorize: Authorize,
    /// The last number that this node gave to a message.
    last_issued_number: AtomicU64,
}

impl Rooms {
    /// Returns a handler that lets everybody into every room. But a client whose
    /// [principal](Session::principal) is known can join only under that name.
    pub fn new() -> Self {
        Self::authorized(|session, _, member| {
            session.principal().is_none_or(|principal| principal.as_str() == member)
        })
    }

    /// Returns a handler that asks `authorize` whether a session may join a room under a name. The session,
    /// the name of the room and the id of the member are passed in this order.
    pub fn authorized(
        authorize: impl Fn(&Session, &str, &str) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { authorize: Box::new(authorize), last_issued_number: AtomicU64::new(0) }
    }

    /// Adds a member to an Atmosphere room, and sends it the member list and the earlier messages after number `since`.
    ///
    /// The others get an announcement only if the member was not in the room yet, with this session or another, and the
    /// room is small enough to list all its members.
    async fn join(
        &self,
        session: &Session,
        room: &str,
        member: Member,
        since: Option<u64>,
    ) -> Result<(), Close> {
        let room_handle = Room::new(session, room)?;
        if !(self.authorize)(session, room, &member.id) {
            return room_handle.refuse(member.dialect, "Unauthorized").await;
        }
        room_handle.check_limit(member.dialect)?;
        let others = room_handle.present_members();
        let has_all_members = others.len() < MAX_SCANNED;
        let mut rooms = rooms_of(session);
        let is_rejoining = rooms.get(room).is_some_and(|known| known.id == member.id);
        let previous_member = rooms.insert(room.to_owned(), member.clone());
        session.set_attribute(ATTRIBUTE, &rooms).await?;
        if let Some(previous_member) =
            previous_member.filter(|previous| previous.dialect != member.dialect)
        {
            room_handle.leave_topics(previous_member.dialect).await?;
        }
        let is_new = others.iter().all(|(_, other)| other.id != member.id);
        let listed =
            others.into_iter().map(|(_, other)| other).filter(|other| other.id != member.id);
        let mut listed: Vec<_> = listed.take(MAX_ANNOUNCED - 1).collect();
        let is_small_room = has_all_members && listed.len() < MAX_ANNOUNCED - 1;
        listed.push(member.clone());
        session.send(member.dialect.encode(room, &ServerFrame::Joined(&listed))).await?;
        session.join(room_handle.topic(member.dialect, EVENTS).name().as_str()).await?;
        room_handle.join_messages(member.dialect, since)?;
        if is_new && !is_rejoining && is_small_room {
            let has_joined = true;
            room_handle.broadcast(EVENTS, &ServerFrame::Presence(&member, has_joined)).await?;
        }
        Ok(())
    }

    /// Carries out a member's action in a room that it has joined.
    async fn act(&self, session: &Session, room: &str, action: Action) -> Result<(), Close> {
        let room_handle = Room::new(session, room)?;
        let Some(member) = rooms_of(session).remove(room) else {
            return room_handle.refuse(RoomsDialect::Members, "join the room first").await;
        };
        match action {
            Action::Leave => room_handle.leave(&member).await,
            Action::Broadcast(data) => {
                let number = self.next_number(&room_handle);
                room_handle
                    .broadcast(MESSAGES, &ServerFrame::Message(&member, &data, Some(number)))
                    .await
            }
            Action::Typing(is_typing) => {
                room_handle.broadcast(EVENTS, &ServerFrame::Typing(&member, is_typing)).await
            }
            Action::Direct(target, data) => {
                let targets = room_handle.members(Some(&target));
                if targets.is_empty() {
                    let error = format!("Member not found: {target}");
                    return room_handle.refuse(member.dialect, &error).await;
                }
                let number = None; // Only broadcasts are numbered.
                for (id, target) in targets {
                    let text =
                        target.dialect.encode(room, &ServerFrame::Message(&member, &data, number));
                    if let Some(target) = session.cluster().session(id) {
                        target.send(text).await?;
                    }
                }
                Ok(())
            }
        }
    }

    /// Returns the number for the next message. It is a timestamp, raised if necessary above every message
    /// number that this node knows in the room.
    fn next_number(&self, room: &Room<'_>) -> u64 {
        let since_epoch =
            clock::calendar().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let now = u64::try_from(since_epoch.as_millis()).unwrap_or_default() * NUMBERS_PER_MS;
        let highest_in_room = room.last_number();
        let number_after = |last: u64| now.max(highest_in_room.max(last) + 1);
        let last =
            self.last_issued_number
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |last| Some(number_after(last)));
        number_after(last.unwrap_or_else(|last| last))
    }
}

impl Default for Rooms {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Rooms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rooms").finish_non_exhaustive()
    }
}

impl Handler for Rooms {
    async fn ready(&self, _: &Session) -> Result<(), Close> {
        Ok(())
    }

    /// Decodes a frame of Atmosphere's room protocol, and joins a room or acts in one. If that fails but the session
    /// goes on, the client also gets an error frame.
    async fn message(&self, session: &Session, message: Message) -> Result<(), Close> {
        mark_present(session).await;
        let (done, room) = match ClientFrame::decode(message.as_text().unwrap_or_default()) {
            Ok(ClientFrame::Join { room, member, since }) => {
                (self.join(session, &room, member, since).await, room)
            }
            Ok(ClientFrame::Act { room, action }) => (self.act(session, &room, action).await, room),
            Err(error) => {
                let close =
                    FailedCall::new(CloseCode::Policy, error.to_string(), "invalid frame").into();
                (Err(close), String::new())
            }
        };
        if let Err(close) = &done
            && matches!(close.clone().into(), CallError::Failed(_))
        {
            session
                .send(RoomsDialect::Members.encode(&room, &ServerFrame::Error(&close.reason)))
                .await?;
        }
        done
    }

    /// Starts a timer when a client disconnects. If the client is still away after the presence grace period, its rooms
    /// learn that it has left.
    async fn detached(&self, session: &Session, _: Detachment) {
        let (hub, absent) = (Arc::clone(session.hub()), session.clone());
        let grace = hub.read(|core| core.limits().presence_grace);
        hub.tasks().clone().spawn(Span::current(), async move {
            let waited = hub.tasks().until_cancelled(tokio::time::sleep(grace)).await;
            if waited.is_some() && hub.why_detached(absent.id()).is_some() {
                mark_away(&absent).await;
            }
        });
    }

    async fn resumed(&self, session: &Session) {
        mark_present(session).await;
    }

    /// Marks the client as present. It may have returned to this node just before its last node marked it as away.
    async fn heartbeat(&self, session: &Session) {
        mark_present(session).await;
    }

    async fn disconnect(&self, session: &Session, _: CloseReason) {
        if !is_away(session) {
            announce(session, false).await;
        }
    }
}

fn is_away(session: &Session) -> bool {
    session.attribute(AWAY) == Ok(Some(true))
}

/// Records that a session's client is away. If it was not, tells its rooms that it has left.
async fn mark_away(session: &Session) {
    let away = true;
    set_away(session, away).await;
}

/// Records that a session's client is there. If it was away, tells its rooms that it is back.
async fn mark_present(session: &Session) {
    let away = false;
    set_away(session, away).await;
}

/// Records whether a session's client is away, and tells its rooms of a change.
async fn set_away(session: &Session, away: bool) {
    if is_away(session) != away && session.set_attribute(AWAY, &away).await.is_ok() {
        announce(session, !away).await;
    }
}

/// Tells all rooms of a session that it has joined or left.
async fn announce(session: &Session, has_joined: bool) {
    for (room, member) in rooms_of(session) {
        if let Ok(room) = Room::new(session, &room) {
            let _ = room.announce(&member, has_joined).await; // The node may be shutting down.
        }
    }
}

/// Returns each route path under which `topic` would be an internal topic of a room. Those topics have the form
/// `{path}/{MESSAGES or EVENTS}/{dialect}/{room}`, and no client may name one itself.
pub(super) fn possible_routes(topic: &str) -> impl Iterator<Item = &str> {
    let is_of_room = |below: &str| {
        let mut segments = below.split('/');
        let is_dialect = |name| RoomsDialect::ALL.iter().any(|dialect| dialect.name() == name);
        matches!(segments.next(), Some(MESSAGES | EVENTS))
            && segments.next().is_some_and(is_dialect)
            && segments.next().is_some()
    };
    let slashes = topic.match_indices('/').map(|(at, _)| at);
    slashes.filter(move |at| is_of_room(&topic[at + 1..])).map(|at| &topic[..at])
}

/// Returns the rooms that a session has joined, with its member record in each.
fn rooms_of(session: &Session) -> BTreeMap<String, Member> {
    session.attribute(ATTRIBUTE).ok().flatten().unwrap_or_default()
}

/// The segment in the names of the topics that carry a room's numbered messages.
const MESSAGES: &str = "messages";

/// The segment in the names of the topics that carry a room's other events: joins, leaves and typing.
const EVENTS: &str = "events";

/// One session's handle to a room and to its topics.
struct Room<'a> {
    session: &'a Session,
    name: &'a str,
    /// The topics with messages and those with events, for each dialect.
    topics: SmallMap<(RoomsDialect, &'static str), Topic>,
}

impl<'a> Room<'a> {
    /// Creates a session's handle to the room `name`. A room has two topics for each dialect of the protocol: one for
    /// messages, and one for events such as joins. Fails if `name` makes a topic name invalid.
    fn new(session: &'a Session, name: &'a str) -> Result<Self, Close> {
        let mut topics = SmallMap::new();
        for dialect in RoomsDialect::ALL {
            for part in [MESSAGES, EVENTS] {
                let topic = format!("{}/{part}/{}/{name}", session.path(), dialect.name());
                let topic = session.cluster().topic(&topic).map_err(crate::PublishError::from)?;
                topics.insert((dialect, part), topic);
            }
        }
        Ok(Self { session, name, topics })
    }

    fn topic(&self, dialect: RoomsDialect, part: &'static str) -> &Topic {
        &self.topics[&(dialect, part)]
    }

    /// Returns the first [`MAX_SCANNED`] sessions in this room that are not away, with their member records.
    fn present_members(&self) -> Vec<(SessionId, Member)> {
        self.members(None)
    }

    /// Returns sessions in this room with their member records, as far as this node knows them. With `member_id`, these
    /// are all sessions of the member with that id. With `None`, they are the first [`MAX_SCANNED`] that are not away.
    fn members(&self, member_id: Option<&str>) -> Vec<(SessionId, Member)> {
        // A substring search avoids parsing the attributes of all other sessions.
        let quoted_id =
            member_id.map(|id| serde_json::Value::from(id).to_string()).unwrap_or_default();
        let at_most = if member_id.is_some() { usize::MAX } else { MAX_SCANNED };
        let members: Vec<_> = self.session.hub().read(|core| {
            let replica = core.replica();
            let names = RoomsDialect::ALL.map(|dialect| self.topic(dialect, EVENTS).name());
            let topics = names.into_iter().filter_map(|name| replica.topics().find(name));
            let sessions = topics.flat_map(|topic| replica.topics().get(topic).members.keys());
            let found = sessions.filter_map(|&id| {
                let attributes = replica.attributes(id)?;
                let is_away = attributes.get(AWAY).is_some_and(|away| &**away == "true");
                // A direct message waits for a member that is away.
                let attribute =
                    attributes.get(ATTRIBUTE).filter(|_| !is_away || member_id.is_some())?;
                Some((id, Arc::clone(attribute)))
            });
            found.take(at_most).collect()
        });
        let member = |(id, attribute): (SessionId, Arc<str>)| {
            let mut rooms: BTreeMap<String, Member> = serde_json::from_str(&attribute).ok()?;
            let member = rooms.remove(self.name)?;
            member_id.is_none_or(|member_id| member.id == member_id).then_some((id, member))
        };
        members
            .into_iter()
            .filter(|(_, listed)| listed.contains(&quoted_id))
            .filter_map(member)
            .collect()
    }

    /// Sends a frame to everybody in the room except this session.
    async fn broadcast(&self, part: &'static str, frame: &ServerFrame<'_>) -> Result<(), Close> {
        for dialect in RoomsDialect::ALL {
            let text = dialect.encode(self.name, frame);
            self.topic(dialect, part).publish_except([self.session.id()], text).await?;
        }
        Ok(())
    }

    async fn refuse(&self, dialect: RoomsDialect, error: &str) -> Result<(), Close> {
        self.session.send(dialect.encode(self.name, &ServerFrame::Error(error))).await?;
        Ok(())
    }

    async fn leave(&self, member: &Member) -> Result<(), Close> {
        let mut rooms = rooms_of(self.session);
        rooms.remove(self.name);
        self.session.set_attribute(ATTRIBUTE, &rooms).await?;
        self.leave_topics(member.dialect).await?;
        self.announce(member, false).await
    }

    async fn leave_topics(&self, dialect: RoomsDialect) -> Result<(), Close> {
        for part in [MESSAGES, EVENTS] {
            self.session.leave(self.topic(dialect, part).name().as_str()).await?;
        }
        Ok(())
    }

    /// Refuses a join that would fail at the limit of a session's topics, before the client is told that it has joined.
    ///
    /// A join needs up to three new topics: the room's two, and the session's private topic.
    fn check_limit(&self, dialect: RoomsDialect) -> Result<(), Close> {
        let session = self.session.id();
        let topics = self.session.hub().read(|core| {
            let replica = core.replica();
            let is_new = |topic: &TopicName| replica.membership(session, topic).is_none();
            let room_topics =
                [MESSAGES, EVENTS].map(|part| self.topic(dialect, part).name().clone());
            let new_topic_count = room_topics
                .iter()
                .chain([&TopicName::private(session)])
                .filter(|topic| is_new(topic))
                .count();
            replica.topics_of(session).len() + new_topic_count
        });
        if topics > SessionState::MAX_TOPICS {
            return Err(crate::JoinError::from(Refused::TooManyTopics).into());
        }
        Ok(())
    }

    /// Announces to the room that a member has come back (`has_joined`) or left. Does nothing if the member is also
    /// there with another session, or if the room has more than `MAX_ANNOUNCED` sessions.
    async fn announce(&self, member: &Member, has_joined: bool) -> Result<(), Close> {
        let members = self.present_members();
        let mut others = members.iter().filter(|(id, _)| *id != self.session.id());
        if members.len() > MAX_ANNOUNCED || others.any(|(_, other)| other.id == member.id) {
            return Ok(());
        }
        self.broadcast(EVENTS, &ServerFrame::Presence(member, has_joined)).await
    }

    /// Subscribes the session to the room's messages: the retained ones after number `since`, and new ones.
    /// Harmless if the session is already subscribed.
    fn join_messages(&self, dialect: RoomsDialect, since: Option<u64>) -> Result<(), Close> {
        let topic = self.topic(dialect, MESSAGES).name();
        let session = self.session.id();
        let joined = self.session.hub().effect(|core, now| {
            let topics = core.replica().topics();
            let known = topics.find(topic).map(|topic| topics.get(topic));
            if !known.is_some_and(|topic| topic.members.contains_key(&session)) {
                let from = replay_start(core, topic, since);
                core.resume_at(session, topic, &from);
            }
            core.join_for_application(session, topic, now)
        });
        Ok(joined.map_err(crate::JoinError::from)?)
    }

    /// Returns the highest number among the room's last messages on this node.
    fn last_number(&self) -> u64 {
        self.topic(RoomsDialect::Members, MESSAGES).read(|topic| {
            let last = topic.log.iter().rev().take(REPLAYED);
            last.filter_map(|entry| protocol::number_of(entry.message())).max().unwrap_or_default()
        })
    }
}

/// Returns the position from which a joining client reads a room's messages: before the kept messages whose numbers are
/// above `since`. With `None`, it is before the last `REPLAYED` messages.
fn replay_start(core: &Core, topic: &TopicName, since: Option<u64>) -> Position {
    let topics = core.replica().topics();
    let mut start = topics.end_of(topic, core.replica().applied());
    let is_wanted = |message: &Message| match since {
        Some(since) => protocol::number_of(message).is_some_and(|number| number > since),
        None => true,
    };
    let kept = topics.by_name(topic).into_iter().flat_map(|topic| topic.log.latest_first());
    let at_most = if since.is_some() { usize::MAX } else { REPLAYED };
    for entry in kept.filter(|entry| is_wanted(entry.message())).take(at_most) {
        start.retreat(entry.place());
    }
    start
}
