//! The audit log: the actions of operators.

use axum::{
    Json,
    extract::{Query, State},
};
use utoipa_axum::{router::OpenApiRouter, routes};

use super::Paging;
use crate::{
    control::{guard::Operator, problem::Problem, server::Desk},
    node::Question,
    report::{AuditEntry, Page},
};

pub(super) fn routes() -> OpenApiRouter<Desk> {
    OpenApiRouter::new().routes(routes!(audit))
}

/// Position of an entry in the merged log of all nodes: its time, its node and its number.
type Place = (u64, String, u64);

/// Lists the actions of operators on all nodes, newest first: the last 1,000 of each node.
#[utoipa::path(get, path = "/api/v1/audit", tag = "audit", params(Paging), responses((status = 200, body = Page<AuditEntry>)))]
async fn audit(
    State(desk): State<Desk>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<AuditEntry>>, Problem> {
    let limit = paging.limit()?;
    let before = match paging.after::<String>()? {
        Some(token) => Some(read(&token).ok_or_else(Paging::wrong)?),
        None => None,
    };
    let (mut items, unanswered) = desk.audit_entries().await;
    let total = unanswered.is_empty().then_some(items.len());
    items.retain(|entry| before.as_ref().is_none_or(|before| place(entry) < *before));
    let items = items.into_iter().rev().map(|entry| (token(&entry), entry));
    Ok(Json(Page { total, unanswered, ..Page::first(items, limit) }))
}

impl Desk {
    /// Returns the actions of operators on all nodes, oldest first, and the nodes that did not answer.
    pub(in crate::control) async fn audit_entries(&self) -> (Vec<AuditEntry>, Vec<String>) {
        let (logs, unanswered) = self.node().gather::<Vec<AuditEntry>>(&Question::Audit).await;
        let mut entries: Vec<_> = logs.into_iter().flatten().collect();
        entries.sort_by_cached_key(place);
        (entries, unanswered)
    }

    /// Publishes a message for an operator. The audit log records the operator, the message, the target and
    /// the result.
    pub(in crate::control) async fn audited_message<T>(
        &self,
        operator: &Operator,
        what: &str,
        target: impl ToString,
        message: Option<String>,
        act: impl Future<Output = Result<T, Problem>>,
    ) -> Result<T, Problem> {
        let result = act.await;
        let mut entry = AuditEntry::default();
        (entry.at_ms, entry.node) = (crate::node::now_ms(), self.node().id().to_string());
        (entry.who, entry.what) = (operator.name.clone(), what.to_owned());
        (entry.target, entry.message, entry.done) = (target.to_string(), message, result.is_ok());
        entry.detail = result.as_ref().err().map(Problem::detail).unwrap_or_default();
        self.node().audit_log().write(entry);
        result
    }
}

fn place(entry: &AuditEntry) -> Place {
    (entry.at_ms, entry.node.clone(), entry.number)
}

/// Formats the position of an entry as text.
fn token(entry: &AuditEntry) -> String {
    format!("{}-{}-{}", entry.at_ms, entry.node, entry.number)
}

fn read(token: &str) -> Option<Place> {
    let (at_ms, rest) = token.split_once('-')?;
    let (node, number) = rest.split_once('-')?;
    Some((at_ms.parse().ok()?, node.to_owned(), number.parse().ok()?))
}
