//! [`Application`]: how transports reach the application. Each method that concerns a topic takes an [`AccessPermit`]
//! from the gate.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response};

use super::{
    AccessPermit, CountedSocket, Denial, GatedMailbox, Intent, Requester, SocketCall, SocketQueue,
};
use crate::{
    id::{SessionId, TopicName},
    proto::Attached,
};

/// The gate and the handlers of a node.
pub(crate) trait Application: Send + Sync {
    /// Returns whether there is a handler of sessions for `path`.
    fn has_route(&self, path: &str) -> bool;

    /// Returns whether there is a handler of bare WebSockets for `path`.
    fn is_bare(&self, path: &str) -> bool;

    /// Returns whether any guard may ask for the request of a client that is connected already.
    #[cfg(any(feature = "grpc", feature = "socketio"))]
    fn has_guards(&self) -> bool;

    /// See [`Gate::identify`](super::Gate::identify).
    fn identify<'a>(
        &'a self,
        requester: Requester,
        topic: Option<&'a TopicName>,
        added: &'a mut HeaderMap,
    ) -> BoxFuture<'a, Result<Requester, Denial>>;

    /// See [`Gate::admit`](super::Gate::admit).
    fn admit<'a>(
        &'a self,
        requester: &'a Requester,
        topic: &'a TopicName,
        intent: Intent,
    ) -> BoxFuture<'a, Result<AccessPermit, Denial>>;

    /// See [`Gate::admit_again`](super::Gate::admit_again).
    fn admit_again<'a>(
        &'a self,
        requester: &'a Requester,
        asked: (SessionId, &'a TopicName, Intent),
    ) -> BoxFuture<'a, Result<AccessPermit, Denial>>;

    /// Records that a limit of the node has refused a client, and returns the refusal.
    fn refuse(&self, requester: &Requester, topic: Option<&TopicName>, denial: Denial) -> Denial;

    /// Returns the mailbox of a session, which is the same while the session is known here. Without a session,
    /// returns one for a single message. Returns `None` if the path has no handler of sessions.
    ///
    /// The guards of further topics see the request of `permit` from now on.
    fn mailbox(&self, permit: &AccessPermit, session: Option<SessionId>) -> Option<GatedMailbox>;

    /// Begins to ask the gate about the topics that a returning client has chosen. Call it while the session has a
    /// mailbox. The future waits for the first answers, but not for long.
    fn resume_channels(&self, attached: &Attached) -> Option<BoxFuture<'static, ()>>;

    /// Admits the client of `permit` to read a channel, as `intent` says. The channel `@me` is its user's topic.
    fn admit_reader<'a>(
        &'a self,
        permit: &'a AccessPermit,
        name: &'a str,
        intent: Intent,
    ) -> BoxFuture<'a, Result<AccessPermit, Denial>>;

    /// Admits a client to a session that reads the inbox of its own user. `None` if the client has not signed in.
    #[cfg(any(feature = "grpc", feature = "socketio"))]
    fn admit_to_inbox<'a>(
        &'a self,
        requester: &'a Requester,
    ) -> BoxFuture<'a, Result<Option<AccessPermit>, Denial>>;

    /// Returns the handler's answer to a request that does not connect a client. `None` if it does not answer.
    fn request<'a>(
        &'a self,
        permit: &'a AccessPermit,
        session: Option<SessionId>,
        request: Request<Bytes>,
    ) -> BoxFuture<'a, Option<Response<Bytes>>>;

    /// Returns what a path shows of who is present there, if it shares that.
    fn presence_sharing(&self, path: &TopicName) -> Option<Arc<super::PresenceSharing>>;

    /// Returns the parts of a bare WebSocket. `None` if the path has no handler of bare WebSockets.
    fn bare(&self, permit: &AccessPermit) -> Option<BareSocketParts>;

    /// Returns how the handler of `path` exchanges Socket.IO events.
    #[cfg(feature = "socketio")]
    fn event_form(&self, path: &str) -> super::EventForm;

    /// Returns the client's key for an event at `path`, and the event as a message. `None` if it has no key, so that
    /// the handler gets the event each time that it is sent.
    #[cfg(feature = "socketio")]
    fn to_push(
        &self,
        path: &str,
        event: &super::Emitted,
    ) -> Option<(String, crate::message::Message)>;
}

/// The parts of a bare WebSocket: the mailbox for what comes in, and the queue for what goes out.
#[derive(Debug)]
pub(crate) struct BareSocketParts {
    pub(crate) mailbox: GatedMailbox<SocketCall>,
    pub(crate) queue: Arc<SocketQueue>,
    /// The longest message, in bytes, that the handler receives as a whole.
    pub(crate) whole_bytes: usize,
    /// Counts the WebSocket as open until it is dropped.
    pub(crate) counted: CountedSocket,
}
