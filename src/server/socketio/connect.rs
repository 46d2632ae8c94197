//! Connects a client to a namespace: attaches the session that the client had there, or a new one.
//!
//! The `pid` of Socket.IO is the session's id, by which only its own client can resume the session. The `sid`
//! is derived from it, and other clients may know it.
//!
//! An *offset* is the position that the client got with its last event. A `Channel` here is the session of one
//! namespace. `Denied::Elsewhere` ends the whole connection, so that the client reconnects, perhaps to another node.

use std::{ops::RangeInclusive, sync::Arc, time::Duration};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use http::HeaderMap;
use ring::digest;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;
use tracing::Span;

use super::{
    channel::Channel,
    connection::{End, EngineConnection, EngineTransport, Work},
    packet,
};
use crate::{
    hub::{AccessPermit, Call, Denial, Intent, Rejection, connection::Transport},
    id::{InvalidTopicName, SessionId, TopicName},
    message::{Refusal, refusal::code},
    proto::{Act, Attached, ChannelPart, Close, CloseCode, Core, Offsets, Position},
    server::{Feed, Negotiation, attaching},
};

/// The path that stands for the namespace `/`, because `/` is not a valid topic name.
pub(crate) const ROOT: &str = "/socket.io";

/// The namespace in which a client reads the inbox of its user.
const INBOX: &str = "/@me";

/// The most namespaces of one connection.
const MAX_NAMESPACES: usize = 64;

/// How long the CONNECT response waits at most for the namespace's connect handler.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);

/// How many leading bytes of a session id its `sid` reveals: enough to find the session among a million.
const SID_OPEN_BYTES: usize = 3;

/// How many digest bytes follow that prefix in the `sid`: enough to rule out collisions.
const SID_DIGEST_BYTES: usize = 12;

/// The part of the client's `auth` by which it resumes a session.
#[derive(Debug, Default, Deserialize)]
struct RecoveryRequest {
    pid: Option<Value>,
    offset: Option<Value>,
}

impl RecoveryRequest {
    fn session(&self) -> Option<SessionId> {
        self.pid.as_ref()?.as_str()?.parse().ok()
    }

    fn offset(&self) -> Option<Position> {
        Position::parse_token(self.offset.as_ref()?.as_str()?).ok()
    }
}

/// Why a client's request to connect to a namespace failed.
pub(super) enum Denied {
    /// The client learns the reason, and does not try again by itself.
    Rejected(Rejection),
    /// The node closes the connection, so the client reconnects, possibly to another node.
    Elsewhere,
}

impl From<Rejection> for Denied {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<Denial> for Denied {
    /// Converts the gate's denial to the reaction of Socket.IO. A final denial, or a guard's temporary one with a code,
    /// rejects only this namespace. Any other ends the connection, so that the client reconnects, perhaps to another
    /// node.
    fn from(mut denial: Denial) -> Self {
        // The guard of one channel must not end the connection of all.
        if denial.close().coded().is_some() && (denial.is_final() || denial.is_undecided()) {
            let data = Some(denial.to_refusal().to_json());
            Self::Rejected(Rejection { message: denial.reason().to_string(), data })
        } else if denial.is_final() {
            Self::Rejected(Rejection {
                message: denial.reason().to_string(),
                data: denial.take_data(),
            })
        } else {
            Self::Elsewhere
        }
    }
}

/// Returns a session's public id (its `sid`), which is safe to show to other clients.
pub(crate) fn public_id(session: SessionId) -> String {
    let digest = digest::digest(&digest::SHA256, format!("socket.io {session}").as_bytes());
    let open = &session.to_bits().to_be_bytes()[..SID_OPEN_BYTES];
    URL_SAFE_NO_PAD.encode([open, &digest.as_ref()[..SID_DIGEST_BYTES]].concat())
}

/// Returns the narrow range of session ids that may have this public id, or `None` if `id` is malformed.
///
/// A public id is base64. Its first `SID_OPEN_BYTES` are those of the session id, and the rest is a digest.
pub(crate) fn session_range_of_public_id(id: &str) -> Option<RangeInclusive<SessionId>> {
    const ID_CHARS: usize = (SID_OPEN_BYTES + SID_DIGEST_BYTES) * 4 / 3;
    let bytes = Some(id).filter(|id| id.len() == ID_CHARS)?;
    let bytes = URL_SAFE_NO_PAD.decode(bytes).ok()?;
    let mut first = [0; 16];
    let mut last = [u8::MAX; 16];
    for end in [&mut first, &mut last] {
        end[..SID_OPEN_BYTES].copy_from_slice(&bytes[..SID_OPEN_BYTES]);
    }
    let [first, last] = [first, last].map(|half| SessionId::from_bits(u128::from_be_bytes(half)));
    Some(first..=last)
}

/// Returns the path of a namespace, which begins with a slash.
///
/// # Errors
///
/// [`InvalidTopicName`] if the path is not a valid topic name.
pub(crate) fn path_of(namespace: &str) -> Result<TopicName, InvalidTopicName> {
    match namespace {
        "/" => TopicName::parse(ROOT),
        path if path.starts_with('/') => TopicName::parse(path),
        name => TopicName::parse(&format!("/{name}")),
    }
}

impl EngineConnection {
    /// Begins to connect the client to a namespace. A channel of an `App` does so in a task of its own, so that its guard
    /// holds up no other. For any other namespace, returns the work.
    pub(super) fn begin_connect(self: &Arc<Self>, namespace: String, auth: String) -> Option<Work> {
        let mut state = self.state.lock();
        if state.channel_in(&namespace).is_some() {
            return None;
        }
        if state.channels.len() + state.connecting.len() >= MAX_NAMESPACES {
            drop(state);
            let why = "too many namespaces on one connection";
            self.send(packet::refusal(&namespace, self.rejection(code::TOO_MANY_CHANNELS, why)));
            return None;
        }
        let work = Box::pin(Arc::clone(self).connect(namespace.clone(), auth));
        if !self.endpoint.hub.gate().channels.covers(&namespace) {
            return Some(work);
        }
        let connected = CancellationToken::new();
        state.connecting.push((namespace.clone(), connected.clone()));
        drop(state);
        let connection = Arc::clone(self);
        self.endpoint.tasks.spawn(Span::current(), async move {
            let _done = connected.drop_guard();
            connection.endpoint.tasks.until_cancelled(work).await;
            connection.state.lock().connecting.retain(|(name, _)| *name != namespace);
        });
        None
    }

    /// Connects the client to a namespace, and answers it.
    async fn connect(self: Arc<Self>, namespace: String, auth: String) {
        match self.try_connect(&namespace, auth).await {
            Ok(()) => {}
            Err(Denied::Elsewhere) => self.end(End::SentAway),
            Err(Denied::Rejected(mut rejection)) => {
                let is_of_app =
                    namespace == INBOX || self.endpoint.hub.gate().channels.covers(&namespace);
                if is_of_app && rejection.data.is_none() {
                    rejection = self.rejection(code::REFUSED, &rejection.message);
                }
                self.send(packet::refusal(&namespace, rejection));
            }
        }
    }

    /// Returns one of the node's own rejections. Without an `App`, it has no data, as with Socket.IO's own server.
    fn rejection(&self, code: &'static str, message: &str) -> Rejection {
        let has_app = !self.endpoint.hub.gate().channels.is_empty();
        Rejection {
            data: has_app.then(|| Refusal::own(code, message).to_json()),
            ..Rejection::new(message)
        }
    }

    /// Admits the client to a namespace, resumes or begins its session, and calls the connect handler. Then adds the
    /// channel to this connection.
    async fn try_connect(self: &Arc<Self>, namespace: &str, auth: String) -> Result<(), Denied> {
        let endpoint = &self.endpoint;
        let recovery_request: RecoveryRequest = serde_json::from_str(&auth)
            .map_err(|_| self.rejection(code::REFUSED, "`auth` must be a JSON object"))?;
        let permit = self.admit(namespace, &auth, Intent::Connect).await?;
        if matches!(self.state.lock().transport, EngineTransport::Ended { .. }) {
            return Err(Denied::Elsewhere); // The client may have resumed its session on a new connection.
        }
        let resumed = match recovery_request.session().filter(|_| endpoint.settings.recovery) {
            Some(session) => self.resume(session, recovery_request.offset(), &permit).await,
            None => None,
        };
        let recovered = resumed.is_some();
        let (feed, offsets) = match resumed {
            Some(resumed) => resumed,
            None => (self.begin(&permit).await?, Offsets::new(Position::new())),
        };
        let session = feed.session();
        let greeted = feed.mailbox().ask(Call::Connected { auth, recovered });
        let greeted = tokio::time::timeout(GREETING_TIMEOUT, greeted).await;
        let is_sent_away = |close: Close| {
            matches!(
                close.code,
                CloseCode::GoingAway | CloseCode::Superseded | CloseCode::TryAgainLater
            )
        };
        if feed.ended().is_some_and(is_sent_away) {
            if !recovered {
                feed.close(); // The client has not learnt the id of its new session.
            }
            return Err(Denied::Elsewhere);
        }
        // If the handler has only disconnected the client, the client connects, gets its events, and is disconnected.
        if let Ok(Err(close)) = greeted {
            feed.close();
            return Err(Rejection::new(&close.reason).into());
        }
        let offsets = endpoint.settings.recovery.then_some(offsets);
        let mut greeting = json!({ "sid": public_id(session) });
        if !recovered {
            endpoint.until_replicated().await;
        }
        if offsets.is_some() {
            greeting["pid"] = session.to_string().into();
        }
        let greeting = Some(greeting.to_string());
        let form = endpoint.application.event_form(permit.topic());
        let settings = &endpoint.settings;
        let mut channel =
            Channel::new(namespace.to_owned(), feed, &permit, form, offsets, greeting, settings);
        // Guards need `auth` again if an upgrade to a WebSocket moves the connection to another node.
        if endpoint.application.has_guards()
            && self.state.lock().transport != EngineTransport::Socket
        {
            channel.auth = Some(permit.requester().auth().into());
        }
        self.add(channel);
        Ok(())
    }

    /// Admits the client to the route of a namespace, or to the inbox of its user.
    pub(super) async fn admit(
        &self,
        namespace: &str,
        auth: &str,
        intent: Intent,
    ) -> Result<AccessPermit, Denied> {
        let application = &self.endpoint.application;
        let path = path_of(namespace).ok().filter(|_| namespace != ROOT);
        if let Some(path) = path.filter(|path| application.has_route(path.as_str())) {
            return Ok(application.admit(&self.requester(auth)?, &path, intent).await?);
        }
        if namespace != INBOX {
            if let Ok(path) = path_of(namespace) {
                self.endpoint
                    .hub
                    .check_peers_lack(&path, ChannelPart::Guard)
                    .map_err(Denial::from)?;
            }
            return Err(self.rejection(code::NOT_FOUND, "Invalid namespace").into());
        }
        let mut requester = self.requester(auth)?;
        if self.endpoint.settings.auth_token {
            let no_topic = None;
            requester = application.identify(requester, no_topic, &mut HeaderMap::new()).await?;
        }
        let anonymous = || {
            let refusal = Refusal::new("only a client that has signed in has an inbox");
            Denial::from(refusal.with_code(code::UNAUTHORIZED))
        };
        let permit = application.admit_to_inbox(&requester).await?.ok_or_else(anonymous)?;
        // `identify` has replaced the user of the connection's request, whose credential may have expired.
        if self.client.validity(&self.endpoint.hub).is_valid() {
            Ok(permit)
        } else {
            Err(Denied::Elsewhere)
        }
    }

    /// Adds the session of a namespace to this connection.
    ///
    /// If the connection has ended or moved to another node meanwhile, detaches the session instead.
    pub(super) fn add(self: &Arc<Self>, channel: Channel) {
        self.endpoint.register(channel.feed.session(), self);
        let mut state = self.state.lock();
        let is_over = matches!(
            state.transport,
            EngineTransport::Ended { .. } | EngineTransport::Moved { .. }
        );
        if !is_over {
            return state.insert(channel);
        }
        drop(state);
        channel.feed.detach(End::Left.detachment());
    }

    /// Attaches a new session.
    async fn begin(&self, permit: &AccessPermit) -> Result<Feed, Denied> {
        let hub = &self.endpoint.hub;
        if !hub.may(Act::Stay) {
            return Err(Denied::Elsewhere);
        }
        let (resume_id, may_evict) = (None, false);
        let offset = None;
        hub.check_session(permit, resume_id, may_evict)?;
        Ok(self.open(resume_id, offset, permit).await)
    }

    /// Resumes the client's previous session. Returns `None` if the session has ended, or if messages for
    /// the client were lost.
    ///
    /// `offset` is the position of the last event that the client has received. Returns the session's feed, and the
    /// state that numbers its further events.
    pub(super) async fn resume(
        &self,
        session: SessionId,
        offset: Option<Position>,
        permit: &AccessPermit,
    ) -> Option<(Feed, Offsets)> {
        let endpoint = &self.endpoint;
        attaching::catch_up(&endpoint.hub, &endpoint.tasks, session).await;
        let is_known = |core: &Core| {
            core.replica().session_of(session, permit.topic(), permit.holder()).is_some()
        };
        if !endpoint.hub.may(Act::Stay) || !endpoint.hub.with(|core, _| is_known(core)) {
            return None;
        }
        let feed = self.open(Some(session), offset.clone(), permit).await;
        let Attached { resumed, ready_due, .. } = *feed.attached();
        // The previous node may have died before it had replicated the client's rooms.
        if !resumed || ready_due || !try_await_room_access(&feed).await {
            feed.close();
            return None;
        }

        let recover = |core: &mut Core, _| {
            let offsets =
                Offsets::resumed(offset.clone().unwrap_or_default(), core.replica().applied());
            core.recover(feed.key(), offset.as_ref()).then_some(offsets)
        };
        // Without an offset, and sometimes with one, only the previous node knows what the client received.
        let mut offsets = offset.as_ref().and_then(|_| endpoint.hub.with(recover));
        if offsets.is_none() {
            // Wait until that node has reported it.
            endpoint.wait_until(|core| !core.is_asking(session)).await;
            offsets = endpoint.hub.with(recover);
        }
        let Some(offsets) = offsets else {
            feed.close();
            return None;
        };
        Some((feed, offsets))
    }

    /// Attaches `session`, or a new session if it is `None`, with this connection's current transport.
    async fn open(
        &self,
        session: Option<SessionId>,
        offset: Option<Position>,
        permit: &AccessPermit,
    ) -> Feed {
        let endpoint = &self.endpoint;
        let transport = match self.state.lock().transport {
            EngineTransport::Socket => Transport::SocketIoWebSocket,
            _ => Transport::SocketIoPolling,
        };
        let asked = session.map(|session| session.to_string()).unwrap_or_default();
        let mut negotiation = Negotiation::for_multiplexed_session(transport, &asked, offset);
        let seeded = endpoint.peers.get().and_then(|peers| peers.seeded_session());
        let fresh = seeded.unwrap_or_else(SessionId::random);
        negotiation.new_session_id =
            Some(if endpoint.settings.recovery { fresh } else { fresh.for_one_connection() });
        Feed::open(&endpoint.hub, &*endpoint.application, &endpoint.tasks, &negotiation, permit)
            .await
    }
}

/// Waits until the gate has decided about all rooms of a client that returns. One offset covers them all, so the client
/// cannot read some rooms ahead of others. Returns false if that takes too long.
async fn try_await_room_access(feed: &Feed) -> bool {
    const TIMEOUT: Duration = Duration::from_secs(10);
    const PAUSE: Duration = Duration::from_millis(50);
    let decided = async {
        while feed.hub().read(|core| core.held_topics(feed.key()).next().is_some()) {
            tokio::time::sleep(PAUSE).await;
        }
    };
    tokio::time::timeout(TIMEOUT, decided).await.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::derived;

    #[test]
    fn the_public_id_hides_the_session() {
        let id = |bits| public_id(SessionId::from_bits(bits));
        assert_eq!(id(7).len(), 20);
        assert_ne!(id(7), id(8));
        assert!(!id(7).contains(&SessionId::from_bits(7).to_string()[..8]));
    }

    #[test]
    fn a_public_id_maps_to_a_range_that_contains_its_session() {
        let session = SessionId::from_bits(0xabcd_ef01 << 96 | 7);
        let like = session_range_of_public_id(&public_id(session)).unwrap();
        assert!(like.contains(&session));
        assert!(!like.contains(&SessionId::from_bits(0xabcd_f001 << 96 | 7)));
        for other in ["", "lobby", "a room of 20 letters"] {
            assert_eq!(session_range_of_public_id(other), None, "{other}");
        }
    }

    #[test]
    fn a_namespace_maps_to_a_valid_topic_path_or_is_refused() {
        let path = |namespace| path_of(namespace).map(|path| path.to_string());
        assert_eq!(path("/").unwrap(), "/socket.io");
        assert_eq!(path("/chat/lobby").unwrap(), "/chat/lobby");
        assert_eq!(path("chat").unwrap(), "/chat");
        for wrong in ["", "//", "/a/", "/a\nb"] {
            assert!(path(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_malformed_pid_or_offset_is_ignored() {
        let recovery_request = |json: &str| serde_json::from_str::<RecoveryRequest>(json).unwrap();
        assert!(recovery_request("{}").session().is_none());
        assert!(recovery_request(r#"{"pid":7,"offset":{}}"#).session().is_none());
        assert!(recovery_request(r#"{"pid":"a","offset":"a"}"#).offset().is_none());
    }

    #[test]
    fn a_session_has_the_released_public_id() {
        assert_eq!(public_id(derived::SESSION), derived::text("socket.io id"));
    }
}
