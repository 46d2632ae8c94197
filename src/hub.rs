//! The runtime of a node: the core behind its lock, and the node's gate, tasks, handlers, filters, store
//! thread and statistics.

mod application;
mod catching_up;
pub(crate) mod connection;
#[cfg(feature = "socketio")]
mod event;
mod fan_out;
mod filters;
mod gate;
mod joining;
mod load;
mod locked;
mod mailbox;
mod push_scope;
mod reachability;
pub(crate) mod shared_state;
mod socket_queue;
mod statistics;
mod store_writer;
pub(crate) mod traces;
mod warnings;
mod watched_files;

pub(crate) use self::{
    application::{Application, BareSocketParts},
    fan_out::FanOutTarget,
    filters::{Filters, Named},
    gate::{
        AccessPermit, Allowed, BucketOwner, Cause as RefusalCause, Denial, DryRun, Gate,
        GatedMailbox, Granted, GuardedRoute, HeldPage, Intent, REUSED_FOR, RefusedClient,
        Requester, RouteGuards, UserKeys, Visit, counting_topics,
    },
    joining::JoinStatus,
    load::{Load, LoadFigures},
    locked::{
        AttachmentStep, CountedSocket, EXPIRED, HEARTBEAT, Hub, LISTED, LastLoan, OnlineFeed,
        Presence, PresenceFeed, PresenceSharing, PushCork, WantedMark, send_outcome,
        send_push_failure,
    },
    mailbox::{
        AccessNews, BoundHandler, Call, EventReceivers, HandlerCall, HandlerFault, Handlers,
        Mailbox, MailboxFull,
    },
    push_scope::{
        AnswerSlot, PushScope, because, current_push, current_question, next_cause, set_answered,
    },
    reachability::{FailedLookup, Links, Reachability},
    socket_queue::{QueueClosed, SocketCall, SocketQueue, SocketWrite, Subprotocol},
    store_writer::StoreWriter,
    warnings::{ActiveWarnings, Incident, Warnings},
    watched_files::{FileKind, WatchedFiles},
};
pub use self::{
    filters::{Filter, FilterError, FilterInfo},
    gate::{Access, Rate, Rates},
    locked::{OnlineChange, PresenceChange},
    socket_queue::WebSocketEnd,
    statistics::{Browser, Connections, Statistics, Times},
};
pub use crate::proto::{InvalidPattern, wire::rows::Rows};
pub(crate) use crate::{message::Refusal, proto::Pattern};
#[cfg(feature = "socketio")]
pub(crate) use event::{Acknowledge, DecodedEvent, Emitted, EventForm, Payload, Rejection, split};
#[cfg(feature = "socketio")]
pub(crate) use gate::CATCH_UP_TIMEOUT;
#[cfg(feature = "live")]
pub(crate) use gate::{ChannelGuard, ShowError, show};
#[cfg(feature = "control")]
pub(crate) use watched_files::FileReport;
