//! The operator who makes a request, and the audit log's record of what the operator does.

use axum::{
    Extension,
    extract::{FromRequestParts, rejection::ExtensionRejection},
};
use http::{StatusCode, request::Parts};

use super::{Role, problem::Problem, state::SharedState};
use crate::{
    node::{Node, now_ms},
    report::AuditEntry,
};

// The audit log's names of the actions that Atmosphere's API has too.
pub(super) const CLOSE_SESSION: &str = "close a session";
pub(super) const EMPTY_TOPIC: &str = "let all sessions leave a topic";
pub(super) const PUBLISH: &str = "publish to a topic";
pub(super) const RESUME_SESSION: &str = "resume a session";
pub(super) const SEND: &str = "send to a session";

/// An operator whose token was accepted. Each route that changes something takes one as an argument.
#[derive(Clone)]
pub(super) struct Operator {
    /// The operator's name in the audit log.
    pub(super) name: String,
    pub(super) role: Role,
    pub(super) state: SharedState,
}

impl Operator {
    /// Returns the node that received the request.
    pub(super) fn node(&self) -> &Node {
        &self.state.node
    }

    /// Runs an action that returns nothing, and records it with its result. Success is `204 No Content`.
    pub(super) async fn run(
        &self,
        what: &str,
        target: &str,
        act: impl Future<Output = Result<(), Problem>>,
    ) -> Result<StatusCode, Problem> {
        self.record(what, target, None, act.await)?;
        Ok(StatusCode::NO_CONTENT)
    }

    /// Writes an action and its result to the audit log, and returns the result. `message` is the text that the
    /// action published, if any.
    pub(super) fn record<T>(
        &self,
        what: &str,
        target: &str,
        message: Option<String>,
        result: Result<T, Problem>,
    ) -> Result<T, Problem> {
        let detail = result.as_ref().err().map(Problem::detail).unwrap_or_default();
        let entry = AuditEntry { message, ..self.entry(what, target, result.is_ok(), detail) };
        self.node().audit_log().write(entry);
        result
    }

    /// Builds an audit log entry for this operator. The log assigns its number later.
    pub(super) fn entry(&self, what: &str, target: &str, done: bool, detail: String) -> AuditEntry {
        AuditEntry {
            at_ms: now_ms(),
            node: self.node().id().to_string(),
            who: self.name.clone(),
            what: what.to_owned(),
            target: target.to_owned(),
            done,
            detail,
            ..AuditEntry::default()
        }
    }
}

/// Takes the operator that the guard has put into the request.
impl<S: Send + Sync> FromRequestParts<S> for Operator {
    type Rejection = ExtensionRejection;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Self::Rejection> {
        Ok(Extension::from_request_parts(parts, state).await?.0)
    }
}
