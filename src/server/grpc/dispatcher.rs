//! Carries out what gRPC clients ask for, whichever call they use.

use std::sync::Arc;

use tonic::{Code, Status};

use super::{
    message::{AtmosphereMessage, MessageType},
    subscription::GrpcSubscription,
};
use crate::{
    connection::{ClientRequest, Transport},
    hub::{Call, Front, Hub, Tasks},
    id::{SessionId, TopicName},
    proto::{Close, CloseCode, CloseReason, Holder},
    server::{Feed, Negotiation, opening},
};

/// Carries out the requests of all gRPC calls.
pub(super) struct Dispatcher {
    pub(super) hub: Arc<Hub>,
    pub(super) front: Arc<dyn Front>,
    pub(super) tasks: Tasks,
}

impl Dispatcher {
    /// Returns true if one of these sessions is still being taken over from another node. Reading
    /// must pause, because messages that the client sent to that node may still be in flight.
    pub(super) fn is_taking_over<'a>(
        &self,
        mut subscriptions: impl Iterator<Item = &'a GrpcSubscription>,
    ) -> bool {
        self.hub.with(|core, _| subscriptions.any(|it| core.is_taking_over(it.feed.session())))
    }

    /// Attaches the session that a SUBSCRIBE message names, or a new one. Each topic has a session
    /// of its own, so that the handler of that topic can decide about it.
    ///
    /// # Errors
    ///
    /// No handler serves the topic, the node has no room for the session or is draining, or the
    /// handler objects.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped after the session was attached, the session is detached.
    pub(super) async fn subscribe(
        &self,
        message: &AtmosphereMessage,
        Caller { holder, request }: Caller,
    ) -> Result<GrpcSubscription, Status> {
        if let Some(close) = self.hub.turned_away() {
            return Err(status_of(&close)); // The session stays on its node, or begins on another.
        }
        let topic = self.topic(&message.topic)?;
        let position = message.read_position()?;
        let grpc = Transport::Grpc;
        let asked = &message.tracking_id;
        let mut negotiation = Negotiation::of_stream(grpc, asked, position, holder);
        negotiation.presence = message.viewed();
        let asked = negotiation.asked.session();
        let holder = &negotiation.holder;
        if !self.hub.with(|core, _| core.has_room_for_session(asked, topic.as_str(), holder)) {
            let why = "the limit of sessions is reached; try again later";
            return Err(Status::resource_exhausted(why));
        }
        let asked = (&negotiation, request);
        let feed = Feed::open(&self.hub, &*self.front, &self.tasks, asked, &topic).await;
        match feed.ended() {
            Some(close) => Err(status_of(&close)),
            None => Ok(GrpcSubscription::new(feed, topic)),
        }
    }

    /// Passes a message to the handler of a topic. The sender is a session of that topic, or
    /// anonymous, as in a post without a session.
    ///
    /// # Errors
    ///
    /// No handler serves the topic, or the handler rejects the message.
    pub(super) async fn tell(
        &self,
        topic: &str,
        session: Option<SessionId>,
        holder: &Holder,
        call: Call,
    ) -> Result<(), Status> {
        let topic = self.topic(topic)?;
        let principal = holder.principal.as_ref();
        let mailbox = match session {
            Some(session) => self.front.mailbox(session, topic.as_str(), principal),
            None => self.front.visitor(opening::fresh_id(), topic.as_str(), principal),
        };
        let mailbox = mailbox.expect("a handler serves the topic");
        mailbox.ask(call).await.map_err(|close| status_of(&close))
    }

    /// Handles the message of a `Send` call, which identifies its session by tracking id.
    ///
    /// # Errors
    ///
    /// The session is unknown, or [`tell`](Self::tell) fails.
    pub(super) async fn send(
        &self,
        message: AtmosphereMessage,
        holder: &Holder,
    ) -> Result<AtmosphereMessage, Status> {
        let kind = message.kind()?;
        let (session, path) = self.session(&message.tracking_id, holder).await?;
        let topic = match &*message.topic {
            "" => path.clone(),
            named => named.to_owned(),
        };
        let named = (topic == path).then_some(session);
        match kind {
            MessageType::Message => {
                let call = Call::Message(message.into_message()?);
                self.tell(&topic, named, holder, call).await?;
            }
            MessageType::Heartbeat => self.tell(&topic, named, holder, Call::Heartbeat).await?,
            MessageType::Unsubscribe if named.is_some() => {
                self.hub.with(|core, now| core.close(session, CloseReason::Client, now));
            }
            MessageType::Unsubscribe => return Err(not_subscribed()),
            MessageType::Subscribe | MessageType::Ack | MessageType::Error => {
                let why = "the message must be of type MESSAGE, HEARTBEAT or UNSUBSCRIBE";
                return Err(Status::invalid_argument(why));
            }
        }
        Ok(AtmosphereMessage::ack(&topic, session))
    }

    /// Returns the session with a tracking id, and its path.
    async fn session(
        &self,
        tracking_id: &str,
        holder: &Holder,
    ) -> Result<(SessionId, String), Status> {
        let unknown = || Status::not_found("there is no session with this tracking id");
        let session: SessionId = tracking_id.parse().map_err(|_| unknown())?;
        let mut path = self.path_of(session, holder);
        if path.is_none() {
            opening::catch_up(&self.hub, &self.tasks, session).await;
            path = self.path_of(session, holder);
        }
        Ok((session, path.ok_or_else(unknown)?))
    }

    fn path_of(&self, session: SessionId, holder: &Holder) -> Option<String> {
        self.hub.with(|core, _| {
            let known = core.replica().session(session);
            known.filter(|known| known.holder.admits(holder)).map(|known| known.path.to_string())
        })
    }

    /// Returns the topic with a name, if a handler serves it.
    fn topic(&self, name: &str) -> Result<TopicName, Status> {
        let topic = TopicName::parse(name);
        let topic = topic.map_err(|error| Status::invalid_argument(error.to_string()))?;
        if self.front.has_route(topic.as_str()) {
            Ok(topic)
        } else {
            Err(Status::not_found("no handler serves this topic"))
        }
    }
}

/// Returns the status of calls that are open when the node shuts down, or that begin after that.
pub(super) fn shutting_down() -> Status {
    Status::unavailable("this node is shutting down; try another node")
}

/// Returns the status of a request to unsubscribe from a topic that the client has not subscribed
/// to.
pub(super) fn not_subscribed() -> Status {
    Status::not_found("this topic is not subscribed to")
}

/// Returns the status of a call whose session has ended.
pub(super) fn status_of(close: &Close) -> Status {
    let code = match close.code {
        CloseCode::Forbidden => Code::PermissionDenied,
        CloseCode::GoingAway | CloseCode::SlowConsumer => Code::Unavailable,
        CloseCode::Normal => Code::FailedPrecondition,
        CloseCode::NotText | CloseCode::Policy | CloseCode::Protocol => Code::InvalidArgument,
        CloseCode::TooLarge => Code::ResourceExhausted,
        CloseCode::Superseded => Code::Aborted,
        _ => Code::Internal,
    };
    Status::new(code, &*close.reason)
}

/// The client that makes a gRPC call, and its request. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Caller {
    pub(super) holder: Holder,
    pub(super) request: ClientRequest,
}
