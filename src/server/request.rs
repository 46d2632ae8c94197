//! Reads a request: who asks, from where, for what, and with which body.

pub(super) mod allowed_origin;
pub(super) mod callback;
pub(super) mod client_version;
pub(super) mod connect_policy;
pub(super) mod content;
pub(super) mod cookies;
pub(super) mod history_terms;
pub(super) mod host;
pub(super) mod local;
pub(super) mod negotiation;
pub(super) mod origin;
pub(super) mod parameters;
pub(super) mod preflight;
pub(super) mod presence_selection;
pub(super) mod received;
pub(super) mod resume_point;
