//! [`ClientCall`]: what a client has sent, whichever transport has brought it. It is parsed once, here.

use std::{sync::Arc, time::Instant};

use super::{connection::Connection, deadline::Deadline, permission_cache::CachedPermission};
#[cfg(feature = "socketio")]
use crate::hub::{Acknowledge, Emitted};
use crate::{
    api::handler::Retries,
    hub::{AnswerSlot, Call, HandlerCall},
    id::TopicName,
    message::{Message, Refusal, refusal::code},
    proto::{
        BegunPush, PushQueue,
        wire::channels::{Envelope, Request},
    },
};

/// One call, from its turn in the mailbox to its outcome.
pub(super) struct ClientCall {
    pub(super) target: Target,
    /// What the handler gets, without the envelope and the deadline.
    pub(super) message: Message,
    pub(super) kind: Kind,
    /// True if its channel belongs to an `App`.
    pub(super) is_for_app: bool,
    pub(super) deadline: Option<Deadline>,
    /// What it counts against rate limits.
    pub(super) bytes: usize,
    pub(super) arrived_at: Instant,
    /// When its turn has come, or its wait for a rate has ended.
    pub(super) began: Instant,
    pub(super) retries: Retries,
}

/// Who gets a call.
pub(super) enum Target {
    /// The raw route of the connection's own path.
    OwnRoute,
    /// The handler of a channel, with the gate's last permission for it, which may be out of date.
    Channel(TopicName, Option<Arc<CachedPermission>>),
    /// The node itself, which is asked to change the client's channels.
    Node(Box<Request>),
    /// The caller of `Session::ask`, which has this reply already.
    Asker,
    /// Nobody, for this reason.
    Nobody(Refusal),
}

/// How a call has come, which decides where its outcome goes.
pub(super) enum Kind {
    Stored(Box<BegunPush>),
    /// A message in an envelope that is not stored. It runs once at most, and gets no answer.
    Ephemeral,
    /// A message to the connection's own path that is not stored. A POST waits for its answer in a slot.
    Direct(Option<AnswerSlot>),
    /// A Socket.IO event for a channel, and how it is acknowledged.
    #[cfg(feature = "socketio")]
    Emitted(Option<Acknowledge>),
    /// A Socket.IO event for a raw route, with its name. Its handler takes it, and acknowledges it.
    #[cfg(feature = "socketio")]
    RawEvent(String, Option<Box<Emitted>>),
}

impl ClientCall {
    /// Reads a push that this node has begun.
    pub(super) fn of_push(connection: &Connection, push: Box<BegunPush>) -> Self {
        let BegunPush { arrived_at, began, .. } = *push;
        let is_reply = push.key.answered().is_some();
        let is_for_app = matches!(push.queue, PushQueue::Channel(_));
        let sent = push.message.clone();
        let mut call = Self::parse(connection, sent, Kind::Stored(push), is_for_app, began);
        call.arrived_at = arrived_at;
        if is_reply {
            call.target = Target::Asker;
        }
        call
    }

    /// Reads a message or an event that is not stored.
    pub(super) fn unstored(connection: &Connection, call: Call, now: Instant) -> Self {
        let bytes = call.bytes();
        let is_for_app = connection.app_topic_of(&call).is_some();
        let parse = |message, kind| Self::parse(connection, message, kind, is_for_app, now);
        let empty = || Message::text("");
        let call = match call {
            Call::Message(message) if Envelope::is_one(&message) => parse(message, Kind::Ephemeral),
            Call::Message(message) => parse(message, Kind::Direct(None)),
            Call::Asked(message, slot) => parse(message, Kind::Direct(Some(slot))),
            #[cfg(feature = "socketio")]
            Call::Event(event) if connection.is_channel() => match event.to_call() {
                Ok(message) => parse(message, Kind::Emitted(event.acknowledge)),
                Err(refusal) => Self {
                    target: Target::Nobody(refusal),
                    ..parse(
                        Message::json(&(&event.name, ())).unwrap_or_else(|_| empty()),
                        Kind::Emitted(event.acknowledge),
                    )
                },
            },
            #[cfg(feature = "socketio")]
            Call::Event(event) => {
                parse(empty(), Kind::RawEvent(event.name.clone(), Some(event.into())))
            }
            _ => parse(empty(), Kind::Direct(None)),
        };
        Self { bytes, ..call }
    }

    /// Finds the target of a message. `is_for_app` is true if it has an envelope for a channel of an `App`.
    fn parse(
        connection: &Connection,
        sent: Message,
        kind: Kind,
        is_for_app: bool,
        now: Instant,
    ) -> Self {
        let mut bytes = sent.len();
        let nobody = |why: &str| Target::Nobody(Refusal::own(code::REFUSED, why));
        let channel = |topic: &str| match connection.permissions.find(topic) {
            Some(cached) => Target::Channel(cached.channel.topic().clone(), Some(cached)),
            None => TopicName::parse(topic)
                .map_or_else(|why| nobody(&why.to_string()), |topic| Target::Channel(topic, None)),
        };
        let (target, mut message) = match Envelope::push_of(&sent) {
            Some((topic, message)) => (channel(topic), message),
            None if Envelope::is_one(&sent) => match Envelope::decode(&sent) {
                Some(Envelope::Request(request)) => (Target::Node(request.into()), sent),
                _ => (nobody("invalid envelope of a channel"), sent),
            },
            None if connection.is_channel() => (channel(connection.own.topic()), sent),
            None => (Target::OwnRoute, sent),
        };
        bytes -= message.len();
        let deadline = if is_for_app { Deadline::take_from(&mut message) } else { None };
        bytes += message.len();
        let is_for_app = is_for_app || connection.is_channel();
        let retries =
            if is_for_app { Retries::of_channel(connection.id()) } else { Retries::default() };
        Self {
            target,
            message,
            kind,
            is_for_app,
            deadline,
            bytes,
            arrived_at: now,
            began: now,
            retries,
        }
    }

    /// Returns what the handler gets for one run.
    pub(super) fn for_handler(&mut self) -> Call {
        #[cfg(feature = "socketio")]
        if let Kind::RawEvent(_, event) = &mut self.kind
            && let Some(event) = event.take()
        {
            return Call::Event(*event);
        }
        Call::Message(self.message.clone())
    }

    /// Records that the call has to wait, so that what the core has said about it gets out of date.
    pub(super) fn note_wait(&mut self) {
        if let Kind::Stored(push) = &mut self.kind {
            push.is_checked = false;
        }
    }

    pub(super) fn stored(&self) -> Option<&BegunPush> {
        if let Kind::Stored(push) = &self.kind { Some(push) } else { None }
    }

    /// Returns whether its handler may get it again.
    pub(super) fn may_be_retried(&self) -> bool {
        match self.kind {
            Kind::Ephemeral => false,
            #[cfg(feature = "socketio")]
            Kind::RawEvent(..) => false,
            _ => true,
        }
    }

    /// Returns whether this is a call to an `App` that is dropped rather than delayed.
    pub(super) fn is_ephemeral(&self) -> bool {
        self.is_for_app && matches!(self.kind, Kind::Ephemeral)
    }
}
