//! The questions that the server asks a user's device, and the two rounds in which it does that.
//!
//! ```text
//!   node                                device
//!    | -- Offer(name) ------------------> |  notes its own time
//!    | <----------------------- Ticket -- |  or Unknown
//!    | -- Begin(ticket, time left) -----> |  begins only within that time, counted from its note
//!    | <----------------------- Answer -- |  or Late
//! ```
//!
//! The device has made its note before the node computed the time that is left. So it never begins after the timeout,
//! however long a message travels, and no clocks are compared. Only one device gets the second round, and a ticket
//! counts once.
//!
//! While it waits for the answer, the node may repeat `Begin` without any time left. A page that has replaced the one
//! with the ticket replies `Abandoned`. If the repeat says that the question is withdrawn, the page aborts its work.

use std::{fmt, marker::PhantomData};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::event::{NAME_RULE, is_valid_name};

/// The name of a question to a device, the type `T` of its data, and the type `A` of its answer.
///
/// # Examples
///
/// ```
/// use exosphere::live::asking::Question;
///
/// const STOP: Question<u32, bool> = Question::new("stop");
///
/// assert_eq!(STOP.name(), "stop");
/// ```
#[doc(alias = "command", alias = "RPC")]
pub struct Question<T, A> {
    name: &'static str,
    types: PhantomData<fn(T) -> A>,
}

impl<T, A> Question<T, A> {
    /// Creates a question.
    ///
    /// # Panics
    ///
    /// As [`Event::new`](super::event::Event::new) does. In a `const`, that is a compile error.
    #[track_caller]
    pub const fn new(name: &'static str) -> Self {
        assert!(is_valid_name(name), "{}", NAME_RULE);
        Self { name, types: PhantomData }
    }

    /// Returns the name.
    pub const fn name(self) -> &'static str {
        self.name
    }
}

impl<T, A> Clone for Question<T, A> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T, A> Copy for Question<T, A> {}

impl<T, A> fmt::Debug for Question<T, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Question").field(&self.name).finish()
    }
}

/// What a node sends to a device.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum Round {
    /// Asks who handles the question of this name.
    #[serde(rename = "exosphere:offer")]
    Offer(String),
    #[serde(rename = "exosphere:begin")]
    Begin(Begin),
}

/// The second round.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Begin {
    pub(crate) ticket: String,
    /// A text that is the same in each run of the handler that asks, a dot, and a checksum of the data.
    pub(crate) id: String,
    pub(crate) within_ms: u64,
    pub(crate) data: Box<RawValue>,
    /// True if nobody waits for the answer any more.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) withdrawn: bool,
}

/// Returns how far a device is from its person. A page ends its ticket with `@` and that number. For any other it is 0.
#[cfg(feature = "live")]
pub(crate) fn distance(ticket: &str) -> u64 {
    ticket.rsplit_once('@').and_then(|(_, number)| number.parse().ok()).unwrap_or_default()
}

/// What a device replies.
#[derive(Debug, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Reply {
    Ticket(String),
    /// The device has no function for the question yet.
    Unknown,
    /// The time was over, and the device has not begun.
    Late,
    /// The device has begun this question with other data, for an earlier run. It does not begin again.
    OtherData,
    /// The page that had the ticket is gone. It may have begun.
    Abandoned,
    Answer(Box<RawValue>),
}
