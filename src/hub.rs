//! The runtime of a node: the core behind its lock, and the node's gate, tasks, handlers, filters, store
//! thread and statistics.
//!
//! The Rust client uses only [`OnDrop`] and the `clock`, `dial` and `pem` modules.

#[cfg(feature = "node")]
mod arrival;
pub(crate) mod clock;
#[cfg(any(feature = "client", feature = "nats", feature = "redis"))]
#[cfg_attr(
    not(any(feature = "client", feature = "redis")),
    allow(dead_code, reason = "NATS dials by itself")
)]
pub(crate) mod dial;
#[cfg(feature = "socketio")]
mod event;
#[cfg(feature = "node")]
mod fan_out;
#[cfg(feature = "node")]
mod filters;
#[cfg(feature = "node")]
mod front;
#[cfg(feature = "node")]
mod gate;
#[cfg(feature = "node")]
mod line;
#[cfg(feature = "node")]
mod load;
#[cfg(feature = "node")]
mod locked;
#[cfg(feature = "node")]
pub(crate) mod logging;
#[cfg(feature = "node")]
mod mailbox;
#[cfg_attr(not(feature = "node"), allow(dead_code, reason = "a client reads certificates only"))]
pub(crate) mod pem;
#[cfg(feature = "node")]
mod scribe;
#[cfg(feature = "node")]
mod statistics;
#[cfg(feature = "node")]
mod tasks;
#[cfg(feature = "node")]
pub(crate) mod traces;
#[cfg(feature = "node")]
mod warning_limiter;

#[cfg(feature = "node")]
pub(crate) use self::{
    arrival::Arrival,
    fan_out::FanOutTarget,
    filters::{Filters, Named},
    front::{Bare, Front},
    gate::{
        Applicant, Cause as RefusalCause, Denial, Gate, GatedMailbox, Granted, GuardedRoute,
        Intent, Pass, RouteGuards, Share, Subject, Trial, Visit, counting_topics,
    },
    line::{Happening, Line, Over, Saying, Subprotocol},
    load::{Load, LoadFigures},
    locked::{
        CountedSocket, EXPIRED, Following, HEARTBEAT, Hub, LISTED, LastLoan, Presence, Turn,
        WantedMark, Watching,
    },
    mailbox::{
        Call, Callee, Callees, Fault, Full, Handlers, Mailbox, Word, because, current_push,
        current_question, next_cause, set_answered,
    },
    pem::{LOOK_EVERY, Stamps},
    scribe::Scribe,
    tasks::{Failure, Tasks, message_of},
    warning_limiter::WarningLimiter,
};
#[cfg(feature = "node")]
pub use self::{
    filters::{Filter, FilterError, FilterInfo, Refusal},
    gate::{Access, Rate, Rates},
    line::WebSocketEnd,
    locked::{OnlineChange, PresenceChange},
    statistics::{Browser, Connections, Statistics, Times},
};
#[cfg(feature = "node")]
pub use crate::proto::InvalidPattern;
#[cfg(feature = "node")]
pub(crate) use crate::proto::Pattern;
#[cfg(feature = "socketio")]
pub(crate) use event::{Acknowledge, Emitted, Outline, Payload, Rejection, is_reserved, split};

/// Calls a function when it is dropped. It cleans up after a future, even one that is dropped while it waits.
pub(crate) struct OnDrop<F: FnOnce()>(Option<F>);

impl<F: FnOnce()> OnDrop<F> {
    pub(crate) fn new(clean_up: F) -> Self {
        Self(Some(clean_up))
    }

    /// Drops the function without calling it.
    #[cfg(feature = "node")]
    pub(crate) fn disarm(mut self) {
        self.0 = None;
    }
}

impl<F: FnOnce()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        self.0.take().into_iter().for_each(|clean_up| clean_up());
    }
}
