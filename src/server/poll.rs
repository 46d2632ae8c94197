//! Long polling: one poll, and the state of a session from one poll to the next.

pub(super) mod long_poll;
pub(super) mod poller;
