//! The licence and the seats of the cluster, and the installation and removal of a licence.

use std::time::{Duration, UNIX_EPOCH};

use axum::{
    Json,
    body::Bytes,
    extract::{Path, State},
};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;

use super::publish::STORE_TIMEOUT;
use crate::{
    base::day::Day,
    control::{endpoint::routes, operator::Operator, problem::Problem, state::SharedState},
    license::{InstallError, License, RemoveError, Validity},
    node::{Node, now_ms},
    report::{LicenseReport, LicensingReport},
};

pub(super) fn routes() -> OpenApiRouter<SharedState> {
    OpenApiRouter::new()
        .routes(routes!(license, install_license))
        .routes(routes!(check_license))
        .routes(routes!(remove_license))
        .routes(routes!(licensing))
}

/// Returns the licence in force.
#[utoipa::path(get, path = "/api/v1/license", tag = "cluster", responses((status = 200, body = Option<LicenseReport>)))]
async fn license(State(node): State<Node>) -> Json<Option<LicenseReport>> {
    Json(node.own_report().license)
}

/// Returns the licence with its state, the next licence, and the use of the seats.
///
/// The answer is null if the application does not limit its number of nodes.
#[utoipa::path(get, path = "/api/v1/licensing", tag = "cluster", responses((status = 200, body = Option<LicensingReport>)))]
async fn licensing(State(node): State<Node>) -> Json<Option<LicensingReport>> {
    Json(node.licensing())
}

/// Installs a licence on all nodes, without a restart.
///
/// The body is the licence's file as it was saved, or JSON. Status 400 means that it is not a licence of the
/// application's vendor. Status 409 means that the licence would never apply to this cluster.
///
/// The answer comes once this node's store has the licence, and says if it is not saved.
#[utoipa::path(put, path = "/api/v1/license", tag = "cluster",
    request_body(content((NewLicense = "application/json"), (String = "text/plain"))),
    responses((status = 200, body = InstalledLicense)))]
async fn install_license(
    operator: Operator,
    body: Bytes,
) -> Result<Json<InstalledLicense>, Problem> {
    let token = token_in(body)?;
    let id = License::inspect(&token).map(|grant| grant.id).unwrap_or_default();
    let node = operator.node();
    // What the cluster loses by this licence, in sentences for the operator.
    let losses = node.license_losses(&token).unwrap_or_default();
    let result = node.install_unsaved(&token).map_err(refusal);
    let license = operator.record("install a licence", &id, None, result)?;
    let unsaved_reason = why_unsaved(node).await;
    Ok(Json(InstalledLicense::new(&license, node, losses, unsaved_reason)))
}

/// Says what the customer would lose by installing a licence. Changes nothing.
///
/// The body and the errors are those of an installation.
#[utoipa::path(post, path = "/api/v1/license/check", tag = "cluster",
    request_body(content((NewLicense = "application/json"), (String = "text/plain"))),
    responses((status = 200, body = CheckedLicense)))]
async fn check_license(
    State(node): State<Node>,
    body: Bytes,
) -> Result<Json<CheckedLicense>, Problem> {
    let losses = node.license_losses(token_in(body)?).map_err(refusal)?;
    Ok(Json(CheckedLicense { losses }))
}

/// Removes a licence on all nodes. The one that it had replaced applies again.
///
/// The nodes ignore the removed licence from then on, also in their files, until it is installed again.
#[utoipa::path(delete, path = "/api/v1/licenses/{id}", tag = "cluster",
    params(("id" = String, Path, description = "The licence's id.")),
    responses((status = 200, body = RemovedLicense)))]
async fn remove_license(
    operator: Operator,
    Path(id): Path<String>,
) -> Result<Json<RemovedLicense>, Problem> {
    let node = operator.node();
    let result = node.remove_unsaved(&id).map_err(|error| match error {
        RemoveError::Unknown { .. } => Problem::new(http::StatusCode::NOT_FOUND, error.to_string()),
        other => Problem::conflict(other),
    });
    operator.record("remove a licence", &id, None, result)?;
    let unsaved_reason = why_unsaved(node).await;
    let mut detail = match node.license() {
        Some(license) => {
            format!("licence {} of {} is in force", license.id(), license.grant().customer)
        }
        None => "no licence is in force".to_owned(),
    };
    if let Some(why) = &unsaved_reason {
        detail += &format!(
            ". The removal is not saved, because {why}: also take the licence out of the nodes' licence file"
        );
    }
    Ok(Json(RemovedLicense { id, saved: unsaved_reason.is_none(), detail }))
}

/// Waits for the node's store. Returns why it lacks the latest change of the licences, if it does.
async fn why_unsaved(node: &Node) -> Option<String> {
    match timeout(STORE_TIMEOUT, node.save_licenses()).await {
        Ok(saved) => saved.err().map(|error| error.to_string()),
        Err(_) => Some("the disk does not answer".to_owned()),
    }
}

/// What installing a licence would do.
#[derive(Debug, Serialize, ToSchema)]
struct CheckedLicense {
    /// The seats and features that the customer would lose, and a change of the customer, for people to read.
    losses: Vec<String>,
}

/// A licence that was removed.
#[derive(Debug, Serialize, ToSchema)]
struct RemovedLicense {
    /// Its id.
    id: String,
    /// True if this node's store has the removal. Otherwise it lasts only while one node runs.
    saved: bool,
    /// Which licence is in force now, for people to read.
    detail: String,
}

/// A licence to install.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewLicense {
    /// The licence as the vendor has issued it: `EXO1.<...>.<...>`.
    token: String,
}

/// Returns the token in a body. The content type does not matter, because `curl` calls every body a form.
fn token_in(body: Bytes) -> Result<Bytes, Problem> {
    if !body.trim_ascii_start().starts_with(b"{") {
        return Ok(body);
    }
    // The parser's own error could quote the token.
    let wrong = r#"the body must be the licence, or JSON such as {"token": "EXO1..."}"#;
    let NewLicense { token } =
        serde_json::from_slice(&body).map_err(|_| Problem::invalid(wrong))?;
    Ok(token.into())
}

fn refusal(error: InstallError) -> Problem {
    match error {
        InstallError::Invalid(invalid) => Problem::invalid(invalid),
        other => Problem::conflict(other),
    }
}

/// A licence that was installed.
#[derive(Debug, Serialize, ToSchema)]
struct InstalledLicense {
    /// Its id.
    id: String,
    /// True if it is in force now. Otherwise, the nodes keep it until its turn comes.
    in_force: bool,
    /// When it begins, in seconds since the Unix epoch.
    not_before: u64,
    /// True if this node's store has it. Otherwise it lasts only while one node runs.
    saved: bool,
    /// The seats and features that the customer loses by it, and a change of the customer, for people to read.
    losses: Vec<String>,
    /// Whether it is in force, or when it will be, for people to read.
    detail: String,
}

impl InstalledLicense {
    /// Builds the response to an installation: when the licence applies, and whether it is saved. `losses` says in
    /// sentences what the cluster loses by this licence.
    fn new(
        license: &License,
        node: &Node,
        losses: Vec<String>,
        unsaved_reason: Option<String>,
    ) -> Self {
        let grant = license.grant();
        let now = UNIX_EPOCH + Duration::from_millis(now_ms());
        let current = node.license();
        let in_force = current.as_ref() == Some(license);
        let state = if in_force {
            "is in force".to_owned()
        } else if matches!(license.validity(now), Validity::NotYet) {
            format!("begins on {}", Day(grant.not_before))
        } else {
            let id = current.as_ref().map_or("ID", License::id);
            format!(
                "is kept, and applies when the licence in force has ended. If that one is wrong, remove it \
                 with `exosphere license remove {id}`"
            )
        };
        let mut detail = format!("the licence of {} {state}", grant.customer);
        if let Some(why) = &unsaved_reason {
            detail += &format!(
                ". It is not saved, because {why}: also add it to the nodes' licence file"
            );
        }
        Self {
            id: grant.id.clone(),
            in_force,
            not_before: grant.not_before,
            saved: unsaved_reason.is_none(),
            losses,
            detail,
        }
    }
}
