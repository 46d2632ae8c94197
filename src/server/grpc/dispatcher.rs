//! Executes the requests of gRPC clients, for all three methods of the service.
//!
//! A *tracking id* is a session's id as text.

use std::sync::Arc;

use tonic::{
    Code, Status,
    metadata::{Ascii, MetadataKey},
};

use super::{
    message::{AtmosphereMessage, MessageType, REFUSAL_CODE, REFUSAL_DATA, Sent},
    outcomes,
    subscription::GrpcSubscription,
};
use crate::{
    base::Tasks,
    hub::{
        AccessPermit, Application, Call, Denial, Hub, Intent, RefusalCause, Requester,
        connection::Transport,
    },
    id::{SessionId, TopicName},
    message::{
        Message,
        refusal::{Details, code},
    },
    proto::{
        ChannelPart, Close, CloseCode, SessionRecord,
        wire::channels::{OWN_USER, USERS},
    },
    server::{Feed, Negotiation, attaching},
};

/// Carries out the requests of all gRPC calls.
pub(super) struct Dispatcher {
    pub(super) hub: Arc<Hub>,
    pub(super) application: Arc<dyn Application>,
    pub(super) tasks: Tasks,
}

impl Dispatcher {
    /// Attaches the session that a SUBSCRIBE message names, or a new one. Each topic has a session
    /// of its own, so that the handler of that topic can decide about it.
    ///
    /// # Errors
    ///
    /// No handler serves the topic, the node has no room for the session or is draining, or the
    /// gate or the handler refuses.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped after the session was attached, the session is detached.
    pub(super) async fn subscribe(
        &self,
        message: &AtmosphereMessage,
        caller: &Requester,
        intent: Intent,
    ) -> Result<GrpcSubscription, Status> {
        if let Some(close) = self.hub.turned_away() {
            return Err(status_of(&close)); // The session stays on its node, or begins on another.
        }
        let position = message.read_position()?;
        let grpc = Transport::Grpc;
        let tracking_id = &message.tracking_id;
        let mut negotiation = Negotiation::for_multiplexed_session(grpc, tracking_id, position);
        negotiation.presence = message.selection();
        let permit = self.admit(caller, &message.topic, intent).await?;
        let may_evict = false;
        self.hub.check_session(&permit, negotiation.tracking_id.session(), may_evict)?;
        let feed =
            Feed::open(&self.hub, &*self.application, &self.tasks, &negotiation, &permit).await;
        match feed.ended() {
            Some(close) => Err(status_of(&close)),
            None => {
                let name = message.topic.clone();
                Ok(GrpcSubscription::new(feed, permit.topic().clone(), name, negotiation.position))
            }
        }
    }

    /// Passes a message to the handler of a topic in which the client has no session, as a post does. Returns the
    /// answer of an `App`.
    ///
    /// # Errors
    ///
    /// No handler serves the topic, or the gate or the handler refuses.
    pub(super) async fn post(
        &self,
        topic: &str,
        caller: &Requester,
        call: Call,
    ) -> Result<Option<Message>, Status> {
        let permit = self.admit(caller, topic, Intent::Post).await?;
        let no_session = None;
        self.call_handler(&permit, no_session, call).await
    }

    /// Calls the handler of the permit's topic, and returns its answer.
    async fn call_handler(
        &self,
        permit: &AccessPermit,
        session: Option<SessionId>,
        call: Call,
    ) -> Result<Option<Message>, Status> {
        let mailbox =
            self.application.mailbox(permit, session).expect("a handler serves the topic");
        mailbox.ask_for_answer(&self.hub, permit, call).await.map_err(|close| status_of(&close))
    }

    /// Handles the message of a `Send` call, which identifies its session by tracking id.
    ///
    /// Returns the reply: an `ACK` with the handler's answer, or the outcome of a message with an idempotency key. An
    /// empty topic means the session's own. A message for another topic is posted to its handler without a session.
    ///
    /// # Errors
    ///
    /// The session is unknown, or the gate or the handler refuses.
    pub(super) async fn send(
        &self,
        message: AtmosphereMessage,
        caller: &Requester,
    ) -> Result<AtmosphereMessage, Status> {
        let kind = message.kind()?;
        let session = self.session(&message.tracking_id).await?;
        let topic = match &*message.topic {
            "" => session.path.to_string(),
            named => named.to_owned(),
        };
        let is_session_topic =
            topic == *session.path || topic == OWN_USER && session.path.starts_with(USERS);
        let is_write = is_session_topic && kind == MessageType::Message;
        let permit = self
            .permit_for(&session, caller, if is_write { Intent::Write } else { Intent::Read })
            .await?;
        let call = match kind {
            MessageType::Message => match message.into_sent()? {
                Sent::Plain(message) => Call::Message(message),
                Sent::Keyed(keyed) if is_session_topic => {
                    let outcome = outcomes::send(&self.hub, &permit, session.id, &keyed).await?;
                    return Ok(AtmosphereMessage::outcome(&topic, session.id, keyed.key, outcome));
                }
                Sent::Keyed(_) => return Err(key_without_session()),
            },
            MessageType::Heartbeat => Call::Heartbeat,
            MessageType::Unsubscribe if is_session_topic => {
                self.hub.with(|core, now| core.close_for_client(session.id, now));
                return Ok(AtmosphereMessage::ack(&topic, session.id));
            }
            MessageType::Unsubscribe => return Err(not_subscribed()),
            MessageType::Subscribe | MessageType::Ack | MessageType::Error => {
                let why = "the message must be of type MESSAGE, HEARTBEAT or UNSUBSCRIBE";
                return Err(Status::invalid_argument(why));
            }
        };
        let answer = if is_session_topic {
            self.call_handler(&permit, Some(session.id), call).await?
        } else {
            self.post(&topic, caller, call).await?
        };
        let ack = AtmosphereMessage::ack(&topic, session.id);
        // As for a message with a key, an empty payload stands for null.
        Ok(match answer.filter(|answer| answer.as_text() != Some("null")) {
            Some(answer) => ack.with_payload(&answer),
            None => ack,
        })
    }

    /// Returns the session with a tracking id, whoever it belongs to.
    async fn session(&self, tracking_id: &str) -> Result<SessionRecord, Status> {
        let session: SessionId = tracking_id.parse().map_err(|_| unknown_session())?;
        if !attaching::try_catch_up_for(&self.hub, &self.tasks, session).await {
            return Err(Status::unavailable("this node is catching up; try another node"));
        }
        let find = || self.hub.read(|core| core.replica().session(session).cloned());
        if find().is_none() {
            attaching::catch_up(&self.hub, &self.tasks, session).await;
        }
        find().ok_or_else(unknown_session)
    }

    /// Admits the caller to the path of `session`. If the session belongs to somebody else, the error is the same as
    /// for an unknown session.
    async fn permit_for(
        &self,
        session: &SessionRecord,
        caller: &Requester,
        intent: Intent,
    ) -> Result<AccessPermit, Status> {
        // The path may yet give an anonymous caller a principal.
        if caller.holder().principal.is_some() && !session.holder.admits(caller.holder()) {
            return Err(unknown_session());
        }
        let permit = if self.is_app_channel(&session.path) {
            self.admit_subscriber(session.id, caller, &session.path, intent).await?
        } else {
            self.admit(caller, &session.path, intent).await?
        };
        if session.holder.admits(permit.holder()) { Ok(permit) } else { Err(unknown_session()) }
    }

    /// Returns whether the topic `name` is a channel of an `App`.
    pub(super) fn is_app_channel(&self, name: &str) -> bool {
        self.hub.gate().channels.covers(name)
    }

    /// Admits the caller to the channel `name`, the path of `session`. If the channel's guard refuses, and the session
    /// is the caller's, ends it.
    pub(super) async fn admit_subscriber(
        &self,
        session: SessionId,
        caller: &Requester,
        name: &str,
        intent: Intent,
    ) -> Result<AccessPermit, Status> {
        let topic = self.topic(name)?;
        let admitted = self.application.admit(caller, &topic, intent).await;
        if let Err(denial) = &admitted
            && self.hub.read(|core| {
                let record = core.replica().session(session);
                record.is_some_and(|record| record.holder.admits(caller.holder()))
            })
        {
            self.hub.end_refused_subscription(session, denial);
        }
        Ok(admitted?)
    }

    /// Admits the caller to the route of the topic `name`, or to its own inbox.
    async fn admit(
        &self,
        caller: &Requester,
        name: &str,
        intent: Intent,
    ) -> Result<AccessPermit, Status> {
        if !is_inbox(name) {
            return Ok(self.application.admit(caller, &self.topic(name)?, intent).await?);
        }
        if matches!(intent, Intent::Write | Intent::Post) {
            return Err(Status::permission_denied("only the application sends to a user"));
        }
        match self.application.admit_to_inbox(caller).await? {
            Some(permit) if name == OWN_USER || name == permit.topic().as_str() => Ok(permit),
            Some(_) => Err(Status::permission_denied("a client may read only its own inbox: @me")),
            None => Err(Status::unauthenticated("only a client that has signed in has an inbox")),
        }
    }

    /// Returns the topic with a name, if a handler serves it.
    fn topic(&self, name: &str) -> Result<TopicName, Status> {
        let topic = TopicName::parse(name);
        let topic = topic.map_err(|error| Status::invalid_argument(error.to_string()))?;
        if self.application.has_route(topic.as_str()) {
            Ok(topic)
        } else {
            self.hub.check_peers_lack(&topic, ChannelPart::Guard).map_err(Denial::from)?;
            Err(Status::not_found("no handler serves this topic"))
        }
    }
}

/// Returns whether a client means a user's inbox by this name.
pub(super) fn is_inbox(name: &str) -> bool {
    name == OWN_USER || name.starts_with(USERS)
}

/// Returns the status of a request to unsubscribe from a topic that the client has not subscribed
/// to.
pub(super) fn not_subscribed() -> Status {
    Status::not_found("this topic is not subscribed to")
}

/// Returns the status of a keyed message to a topic for which the client has no session.
pub(super) fn key_without_session() -> Status {
    Status::failed_precondition(
        "a message with a key needs a session of its topic: subscribe first",
    )
}

/// Returns the status of a call whose session has ended.
pub(super) fn status_of(close: &Close) -> Status {
    let code = match close.code {
        CloseCode::Forbidden => Code::PermissionDenied,
        CloseCode::GoingAway | CloseCode::SlowConsumer | CloseCode::TryAgainLater => {
            Code::Unavailable
        }
        CloseCode::Normal => Code::FailedPrecondition,
        CloseCode::NotText | CloseCode::Policy | CloseCode::Protocol => Code::InvalidArgument,
        CloseCode::TooLarge => Code::ResourceExhausted,
        CloseCode::Superseded => Code::Aborted,
        _ => Code::Internal,
    };
    with_details(Status::new(code, &*close.reason), close)
}

/// Returns the status of a request that exceeds a limit.
pub(super) fn exhausted(code: &str, why: impl Into<String>) -> Status {
    status_of(&Close::new(CloseCode::TooLarge, why.into()).or_code(code))
}

/// Returns the code of a refusal that has only a status. `None` if that status has several meanings, or is no refusal.
pub(super) fn code_of(status: Code) -> Option<&'static str> {
    Some(match status {
        Code::FailedPrecondition | Code::InvalidArgument | Code::Unimplemented => code::REFUSED,
        Code::NotFound => code::NOT_FOUND,
        Code::OutOfRange => code::TOO_LARGE,
        Code::PermissionDenied => code::FORBIDDEN,
        Code::Unauthenticated => code::UNAUTHORIZED,
        Code::Unavailable => code::UNAVAILABLE,
        _ => return None,
    })
}

/// Adds the code and the data of a refusal to its status.
fn with_details(mut status: Status, close: &Close) -> Status {
    let general = code_of(status.code()).unwrap_or_else(|| close.general_code());
    let refusal = close.to_refusal().or_code(general);
    let Details { code, data } = refusal.details().clone();
    let data = data.map(|data| to_ascii(&data.to_string()));
    for (name, value) in [(REFUSAL_CODE, code), (REFUSAL_DATA, data)] {
        let name = MetadataKey::<Ascii>::from_bytes(name.as_bytes()).expect("the name is valid");
        if let Some(value) = value.and_then(|value| value.parse().ok()) {
            status.metadata_mut().insert(name, value);
        }
    }
    status
}

/// Escapes the characters of a JSON text that metadata cannot carry.
fn to_ascii(json: &str) -> String {
    let escape = |unit: u16| match u8::try_from(unit) {
        Ok(byte @ b' '..=b'~') => char::from(byte).to_string(),
        _ => format!("\\u{unit:04x}"),
    };
    json.encode_utf16().map(escape).collect()
}

fn unknown_session() -> Status {
    Status::not_found("there is no session with this tracking id")
}

impl From<Denial> for Status {
    fn from(denial: Denial) -> Self {
        Self::from(&denial)
    }
}

impl From<&Denial> for Status {
    fn from(denial: &Denial) -> Self {
        let reason = &*denial.close().reason;
        let status = match denial.cause() {
            RefusalCause::Expired => Self::unauthenticated(reason),
            _ if denial.is_unauthorized() => Self::unauthenticated(reason),
            cause if cause.is_rate() || cause == RefusalCause::Sessions => {
                Self::resource_exhausted(reason)
            }
            _ => return status_of(denial.close()),
        };
        with_details(status, denial.close())
    }
}
