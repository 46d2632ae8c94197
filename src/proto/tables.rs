//! Tables: values that only transactions change. This module decides, and `group` runs it on Raft.
//!
//! A node runs a transaction on a frozen copy of all `Rows`, which yields a `Run`: what it has read, and what it
//! changes. Raft orders the runs. Each node's `Machine` then checks a run's reads, and applies all of it or nothing.
//!
//! The nodes that share a log are a *group*, and each is a *member* of it. Raft proves nothing about who founds a group,
//! who votes in it, and what follows a recovery. Those rules are in [`next_step`] and [`wanted_voters`].

pub(crate) mod backup;
mod effects;
mod events;
pub(crate) mod fields;
mod machine;
mod rows;
mod run;
mod status;
mod steps;
mod time;
mod voters;

pub(crate) use effects::{Effect, Touch};
pub(crate) use events::{Ancestry, EffectId, EventFilter};
pub(crate) use machine::{Action, Batch, BatchOutcome, Command, Machine, Part, ProposerId};
pub(crate) use rows::{ANSWERS, Change, Expiry, Row, Rows, STAGED, TIMERS, TableRows};
pub(crate) use run::{MAX_RUN_BYTES, NoRoom, Run, Sketch, TableLimits};
pub use status::{
    Group, GroupId, Lineage, LogPlace, LoggedStart, Standing, Start, Status, VoterId,
};
pub use steps::{Recovery, Step, Survey, next_step, plan_recovery};
pub(crate) use time::{Millis, Reading, majority_clock};
pub use voters::{Attendance, Candidate, REPLACED_AFTER, majority_of, wanted_voters};
