//! The protocol, as state machines that do no I/O.
//!
//! Nothing below this module reads a clock, draws a random number, spawns a task, takes a lock or
//! touches a socket. A machine is a plain value: the caller gives it an input and the time, and
//! collects its outputs afterwards. The same machines run in production, in the simulations
//! (`tests/proto/simulation`) and in fuzzing. So a test can replay a lost acknowledgement a million
//! times in a second.
//!
//! This module is public for tools and tests only. Semantic versioning does not cover it.
//!
//! # How to drive a machine
//!
//! Every machine has the same four kinds of methods. Their names tell them apart:
//!
//! | kind | named | takes | example |
//! |---|---|---|---|
//! | reports an event from outside | `handle_*` | `&mut self`, the event, `now` | `handle_frame` |
//! | does what the application asks for | a verb | `&mut self` | `publish`, `close` |
//! | returns what to do next | `poll_*` | `&mut self` | `poll_transmit`, `poll_work`, `poll_timeout` |
//! | returns the current state | a noun | `&self` | `replica`, `position` |
//!
//! After each call of the first two kinds, empty the core's [`Outputs`], which also name the lanes to
//! poll. Then wait for the next input or for the instant that `poll_timeout` names.
//!
//! # Reading order
//!
//! [`Position`], [`Op`], [`TopicLog`], [`SessionRecord`], [`Replica`], [`Core`]; then [`wire`].

mod accounting;
mod announcement;
mod attachment;
mod attachments;
mod attributes;
mod audience;
mod batch;
mod batching;
mod closure;
mod core;
mod deadlines;
mod dependencies;
#[cfg(any(feature = "client", feature = "sim"))]
pub mod dice;
mod disk;
mod dismissal;
mod durability;
mod durable_readers;
mod entry;
mod exclusives;
mod explanation;
mod fleeting;
mod flight;
mod forgotten_topics;
mod held_reports;
mod history;
mod idle_topics;
mod inbox;
mod journal;
mod large_topics;
mod lease;
mod ledger;
pub mod licensing;
mod limits;
mod live_topic;
mod liveness;
mod log_reader;
mod news;
#[cfg(feature = "socketio")]
mod offsets;
mod op;
mod orphans;
mod pace;
mod pattern;
mod peer;
mod peers;
mod position;
mod post;
mod posts;
pub mod progress;
mod published_keys;
mod pushes;
mod recipients;
mod recorder;
mod records;
mod replica;
mod roster;
#[cfg(any(feature = "client", feature = "node"))]
#[cfg_attr(not(feature = "node"), allow(dead_code, reason = "a client reads certificates only"))]
pub(crate) mod saved_text;
mod schedules;
mod session;
mod shared_map;
mod snapshot;
mod subscriptions;
mod sweep_timer;
mod takeovers;
mod testimony;
#[cfg(test)]
pub(crate) mod testing;
mod time;
mod topic_log;
mod topics;
mod view;
mod watches;
pub mod wire;
mod withdrawals;
mod work;

pub use accounting::{Accounting, DropCause, Dropped, Ending, Tally};
pub use announcement::{Announcement, InvalidAnnouncement, MemberState};
pub use attachment::Parting;
pub use attributes::{Attribute, Attributes};
#[cfg(feature = "node")]
pub(crate) use audience::Identity;
pub use audience::{Audience, AudienceKey, Person};
pub use batch::{AttachmentKey, Batch, Budget, Gap, Mark};
pub use closure::{Closure, Closures};
pub use core::{Attached, Core, CoreEvent, Ended, Outputs, Push};
pub use dismissal::{Dismissal, Dismissed};
pub use durability::{Durability, Level, SlowConsumers, StoredPush};
pub use entry::Entry;
pub use exclusives::{ExclusiveReader, LeaseState};
pub use explanation::{Explanation, Outcome};
pub use fleeting::Fleeting;
pub use flight::{Deliveries, FlightLimits};
pub use history::{HistoryReader, Older, Page};
pub use inbox::{Inbox, InboxMemory, OpenPush};
pub use journal::{Tail, TailLimits};
pub use limits::{CoreLimits, Refused};
pub use live_topic::{LiveTopic, Loan};
pub use news::NodeEvent;
#[cfg(feature = "socketio")]
pub(crate) use offsets::{Offsets, in_order};
pub use op::Op;
pub use pace::Pace;
pub use pattern::{InvalidPattern, Pattern, Selection};
pub use peer::Lane;
#[cfg(any(feature = "nats", feature = "redis"))]
pub(crate) use position::PAST;
pub use position::{InvalidToken, Position};
pub use post::{Post, PostKey, Posted};
pub use recipients::Recipients;
pub use recorder::{Recorded, Work};
pub use records::{Record, Records};
pub use replica::{Change, Replica};
pub use roster::{Departure, Member, MemberEvent, Roster};
pub use schedules::Scheduled;
pub use session::{
    Close, CloseCode, CloseReason, Closed, Detachment, Holder, Membership, Presence, Released,
    SessionRecord, SessionState, Stamp,
};
pub use shared_map::SharedMap;
pub use snapshot::Snapshot;
pub use subscriptions::{Reading, StartAt, SubscriptionKey};
#[doc(hidden)] // The released name.
pub use testimony::InTopic as Seat;
pub use testimony::{InTopic, Kept, Step, Testimony, What};
pub use time::Time;
pub use topic_log::{Cursor, History, LogLimits, TopicLog};
pub use topics::{TopicKey, TopicState, Topics};
pub use view::{Fate, Lag, LimitKind, NearLimit, Pending, Usage, View};
pub use watches::{Verdict, WatchKey};

/// The values in the chapter "Derived values" of `proto-notes.md`, which every version must derive alike.
#[cfg(test)]
pub(crate) mod derived {
    use crate::id::SessionId;

    /// The session that the values are for.
    pub(crate) const SESSION: SessionId =
        SessionId::from_bits(0x1234_5678_9abc_def0_1234_5678_9abc_def0);

    /// Returns the value with this name.
    pub(crate) fn text(name: &str) -> String {
        let blocks = include_str!("../proto-notes.md").split("```derived\n").skip(1);
        let lines: String = blocks.filter_map(|block| block.split("```").next()).collect();
        let lines = lines.replace("\n  ", "");
        let value = lines.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        value.unwrap_or_else(|| panic!("the notes have no value `{name}`")).trim().to_owned()
    }

    /// Returns the value with this name, which is in hex.
    pub(crate) fn bytes(name: &str) -> Vec<u8> {
        let hex = text(name);
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        (0..hex.len()).step_by(2).map(byte).collect()
    }
}
