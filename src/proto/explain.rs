//! Diagnostics for operators: counters, and explanations of why a message arrived or did not.

pub(super) mod accounting;
pub(super) mod explanation;
pub(super) mod facts;
pub(super) mod flight_recorder;
pub(super) mod ledger;
pub(super) mod view;
