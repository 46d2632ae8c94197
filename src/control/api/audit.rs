//! The audit log: the actions of operators.

use axum::{
    Json,
    extract::{Query, State},
};
use utoipa_axum::{router::OpenApiRouter, routes};

use super::Paging;
use crate::{
    control::{problem::Problem, server::SharedState},
    node::{Node, Question},
    report::{AuditEntry, Page},
};

pub(super) fn routes() -> OpenApiRouter<SharedState> {
    OpenApiRouter::new().routes(routes!(audit))
}

/// Position of an entry in the merged log of all nodes: its time, its node and its number.
type AuditPosition = (u64, String, u64);

/// Lists the actions of operators on all nodes, newest first: the last 1,000 of each node.
#[utoipa::path(get, path = "/api/v1/audit", tag = "audit", params(Paging), responses((status = 200, body = Page<AuditEntry>)))]
async fn audit(
    State(node): State<Node>,
    Query(paging): Query<Paging>,
) -> Result<Json<Page<AuditEntry>>, Problem> {
    let limit = paging.limit()?;
    let before = match paging.after::<String>()? {
        Some(token) => Some(parse_token(&token).ok_or_else(Paging::wrong)?),
        None => None,
    };
    let (mut items, unanswered) = audit_entries(&node).await;
    let total = unanswered.is_empty().then_some(items.len());
    items.retain(|entry| before.as_ref().is_none_or(|before| position(entry) < *before));
    let items = items.into_iter().rev().map(|entry| (token(&entry), entry));
    Ok(Json(Page { total, unanswered, ..Page::first(items, limit) }))
}

/// Returns the actions of operators on all nodes, oldest first, and the nodes that did not answer.
pub(in crate::control) async fn audit_entries(node: &Node) -> (Vec<AuditEntry>, Vec<String>) {
    let (logs, unanswered) = node.gather::<Vec<AuditEntry>>(&Question::Audit).await;
    let mut entries: Vec<_> = logs.into_iter().flatten().collect();
    entries.sort_by_cached_key(position);
    (entries, unanswered)
}

fn position(entry: &AuditEntry) -> AuditPosition {
    (entry.at_ms, entry.node.clone(), entry.number)
}

/// Formats the position of an entry as text.
fn token(entry: &AuditEntry) -> String {
    format!("{}-{}-{}", entry.at_ms, entry.node, entry.number)
}

fn parse_token(token: &str) -> Option<AuditPosition> {
    let (at_ms, rest) = token.split_once('-')?;
    let (node, number) = rest.split_once('-')?;
    Some((at_ms.parse().ok()?, node.to_owned(), number.parse().ok()?))
}
