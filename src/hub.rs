//! The runtime of a node: the core behind its lock, and the node's gate, tasks, handlers, filters, store
//! thread and statistics.

mod application;
mod arrival;
mod catching_up;
pub(crate) mod connection;
#[cfg(feature = "socketio")]
mod event;
mod fan_out;
mod filters;
mod gate;
mod incidents;
mod load;
mod locked;
mod mailbox;
mod push_scope;
mod reach;
mod scribe;
mod socket_queue;
pub(crate) mod states;
mod statistics;
pub(crate) mod traces;
mod watched_files;

pub(crate) use self::{
    application::{Application, Bare},
    arrival::Arrival,
    fan_out::FanOutTarget,
    filters::{Filters, Named},
    gate::{
        Allowed, Applicant, Cause as RefusalCause, Denial, Gate, GatedMailbox, Granted,
        GuardedRoute, HeldPage, Intent, Pass, REUSED_FOR, RouteGuards, Share, Subject, Trial,
        UserKeys, Visit, counting_topics,
    },
    incidents::{Incident, Incidents},
    load::{Load, LoadFigures},
    locked::{
        CountedSocket, EXPIRED, Following, Gathering, HEARTBEAT, Hub, LISTED, LastLoan, Presence,
        PresenceSharing, Turn, WantedMark, Watching, tell, tell_failure,
    },
    mailbox::{AccessNews, Call, Callee, Callees, Fault, Full, HandlerCall, Handlers, Mailbox},
    push_scope::{
        AnswerSlot, PushScope, because, current_push, current_question, next_cause, set_answered,
    },
    reach::{FailedLookup, Links, Reach},
    scribe::Scribe,
    socket_queue::{QueueClosed, SocketCall, SocketQueue, SocketWrite, Subprotocol},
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
pub(crate) use event::{Acknowledge, Emitted, EventForm, Outline, Payload, Rejection, split};
#[cfg(feature = "socketio")]
pub(crate) use gate::CATCH_UP_TIMEOUT;
#[cfg(feature = "live")]
pub(crate) use gate::{ChannelGuard, ShowError, show};
#[cfg(feature = "control")]
pub(crate) use watched_files::FileReport;
