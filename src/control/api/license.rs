//! The licence and the seats of the cluster, and the installation of a licence.

use std::time::{Duration, UNIX_EPOCH};

use axum::{Json, body::Bytes, extract::State};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::{router::OpenApiRouter, routes};

use crate::{
    base::day::Day,
    control::{operator::Operator, problem::Problem, state::SharedState},
    license::{InstallError, License, Validity},
    node::{Node, now_ms},
    report::{LicenseReport, LicensingReport},
};

pub(super) fn routes() -> OpenApiRouter<SharedState> {
    OpenApiRouter::new().routes(routes!(license, install_license)).routes(routes!(licensing))
}

/// Returns the licence in force.
#[utoipa::path(get, path = "/api/v1/license", tag = "cluster", responses((status = 200, body = Option<LicenseReport>)))]
async fn license(State(node): State<Node>) -> Json<Option<LicenseReport>> {
    Json(node.report().license)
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
#[utoipa::path(put, path = "/api/v1/license", tag = "cluster",
    request_body(content((NewLicense = "application/json"), (String = "text/plain"))),
    responses((status = 200, body = InstalledLicense)))]
async fn install_license(
    operator: Operator,
    body: Bytes,
) -> Result<Json<InstalledLicense>, Problem> {
    let token = token_in(body)?;
    let id = License::inspect(&token).map(|grant| grant.id).unwrap_or_default();
    let result = operator.node().install_license(&token).map_err(refusal);
    let license = operator.record("install a licence", &id, None, result)?;
    Ok(Json(InstalledLicense::new(&license, operator.node())))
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
    /// Whether it is in force, or when it will be, for people to read.
    detail: String,
}

impl InstalledLicense {
    fn new(license: &License, node: &Node) -> Self {
        let grant = license.grant();
        let now = UNIX_EPOCH + Duration::from_millis(now_ms());
        let in_force = node.license().as_ref() == Some(license);
        let state = if in_force {
            "is in force".to_owned()
        } else if matches!(license.validity(now), Validity::NotYet) {
            format!("begins on {}", Day(grant.not_before))
        } else {
            "is kept, and applies when the licence in force has ended".to_owned()
        };
        Self {
            id: grant.id.clone(),
            in_force,
            not_before: grant.not_before,
            detail: format!("the licence of {} {state}", grant.customer),
        }
    }
}
