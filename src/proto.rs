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

mod condition;
mod core;
#[cfg(any(test, feature = "client", feature = "sim", feature = "tables"))]
pub mod dice;
mod duties;
mod explain;
pub mod licensing;
mod limits;
mod log;
mod maps;
mod membership;
mod op;
mod position;
pub mod progress;
mod pushing;
mod readers;
mod replica;
mod replication;
mod safety;
mod sessions;
#[cfg(feature = "tables")]
pub mod tables;
#[cfg(test)]
pub(crate) mod testing;
mod time;
mod tools;
pub mod wire;

#[cfg(feature = "node")]
pub(crate) use limits::{TABLE_BYTES, TOTAL_TABLE_BYTES};

#[cfg(feature = "node")]
pub(crate) use self::core::BegunPush;
#[cfg(feature = "node")]
pub(crate) use condition::clocks::WrongClock;
pub use condition::{
    startup::{Search, Stage},
    table::{Act, Impediment, Impediments},
};
pub use core::{Attached, Core, CoreEvent, Ended, MapRefused, Outputs, Push};
pub use duties::{
    exclusives::{ExclusiveReader, LeaseState},
    schedules::Scheduled,
};
pub use explain::{
    accounting::{Accounting, DropCause, Dropped, Ending, Tally},
    explanation::{Explanation, Outcome},
    facts::{DeliveryFacts, InTopic, Kept, Step, What},
    flight_recorder::{Deliveries, FlightLimits},
    view::{Fate, Lag, LimitKind, NearLimit, Pending, Usage, View},
};
pub use limits::{CoreLimits, Refused};
#[cfg(any(feature = "client", feature = "nats", feature = "redis"))]
pub(crate) use log::published_keys::TWINS_WITHIN;
#[cfg(any(feature = "client", feature = "node"))]
pub(crate) use log::streams;
#[cfg(feature = "socketio")]
pub(crate) use log::version::HighestVersion;
pub use log::{
    closure::{Closure, Closures},
    entry::Entry,
    fleeting::Fleeting,
    history::{HistoryReader, Older, Page},
    pattern::{InvalidPattern, Pattern, Selection},
    recipients::Recipients,
    topic_log::{Cursor, History, LogLimits, TopicLog},
    topics::{TopicKey, TopicState, Topics},
};
pub use maps::{MapCopy, MapEntry, MapLimits, MapSize, MapUsage, Maps};
#[cfg(feature = "sqlx-0_9")]
pub(crate) use membership::announcement::DatabaseAccess;
pub use membership::{
    announcement::{Announcement, InvalidAnnouncement, MemberState},
    events::NodeEvent,
    members::{MemberFacts, MemberRules},
    records::MissingMember,
    roster::{Departure, Member, MemberEvent, Roster},
};
#[cfg(feature = "node")]
pub(crate) use membership::{
    catalog::ChannelPart,
    public_urls::{ClientLocation, PublicUrls},
};
pub use op::Op;
#[cfg(any(feature = "nats", feature = "redis"))]
pub(crate) use position::PAST;
pub use position::{InvalidToken, Position};
#[cfg(feature = "node")]
pub(crate) use pushing::fence::Missing;
#[cfg(any(feature = "grpc", feature = "socketio"))]
pub(crate) use pushing::outcomes::PushOutcome;
#[cfg(feature = "node")]
pub(crate) use pushing::repeats::HandlerRun;
pub use pushing::{
    durability::{Durability, Level, SlowConsumers, StoredPush},
    facts::PushFacts,
    handled_keys::HandledKeys,
    inbox::{Inbox, InboxMemory, OpenPush},
    post::{Post, PostKey, Posted},
    queues::PushQueue,
    unconfirmed::CallOutcome,
    watches::{Verdict, WatchKey},
};
#[cfg(feature = "node")]
pub(crate) use readers::bookmark::Bookmark;
pub(crate) use readers::confirmation::PartialConfirmation;
pub(crate) use readers::grants::{Grant, Renewal, Scope};
pub use readers::{
    attachment::Parting,
    batch::{AttachmentKey, Batch, Budget, Gap, Mark},
    live_topic::{LiveTopic, Loan},
    subscriptions::{Reading, StartAt, SubscriptionKey},
};
pub use replica::{Change, Replica};
pub use replication::{
    doubts::Doubt,
    journal::{Tail, TailLimits},
    peer::Lane,
    record_key::{ReaderKey, RecordKey, TimerKey},
    recorder::{Recorded, Work},
    records::{Record, Records},
    snapshot::Snapshot,
    uptime::Tick,
};
pub use safety::{Demand, Reach, Safety};
#[cfg(feature = "node")]
pub(crate) use sessions::audience::Identity;
#[cfg(feature = "node")]
pub(crate) use sessions::close::call_error::{CallError, FailedCall, FailureKind};
#[cfg(feature = "socketio")]
pub(crate) use sessions::offsets::{Offsets, in_order};
pub(crate) use sessions::shown::ShownBy;
pub use sessions::{
    attributes::{Attribute, Attributes},
    audience::{Audience, AudienceKey, Person},
    choice::Choice,
    close::{Close, CloseCode},
    dismissal::{Dismissal, Dismissed, UserDismissal},
    pace::Pace,
    recheck::Recheck,
    session::{
        CloseReason, Closed, Detachment, Holder, Membership, Presence, Released, SessionRecord,
        SessionState, Stamp,
    },
};
pub use time::Time;
pub(crate) use tools::backoff::Backoff;
#[cfg(feature = "node")]
pub(crate) use tools::deadlines::Deadlines;
pub use tools::{
    shared_map::SharedMap,
    small_map::{SmallMap, SmallSet},
    threshold::Threshold,
};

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
