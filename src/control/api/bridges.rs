//! The bridges of the cluster.

use std::collections::BTreeMap;

use axum::{Json, extract::State};
use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::{router::OpenApiRouter, routes};

use crate::{
    control::server::SharedState,
    node::{Node, Question},
    report::BridgeReport,
};

pub(super) fn routes() -> OpenApiRouter<SharedState> {
    OpenApiRouter::new().routes(routes!(bridges))
}

/// The bridges of the cluster, and the nodes that did not answer.
#[derive(Debug, Serialize, ToSchema)]
struct Bridges {
    /// The bridges, ordered by name. Their counts are those of all live nodes together.
    items: Vec<BridgeReport>,
    /// The ids of the nodes that did not answer within a second.
    unanswered: Vec<String>,
}

/// Lists the bridges to brokers.
#[utoipa::path(get, path = "/api/v1/bridges", tag = "bridges", responses((status = 200, body = Bridges)))]
async fn bridges(State(node): State<Node>) -> Json<Bridges> {
    let (reports, unanswered) = node.gather::<Vec<BridgeReport>>(&Question::Bridges).await;
    let mut all = BTreeMap::new();
    reports.into_iter().flatten().for_each(|report| add(&mut all, report));
    Json(Bridges { items: all.into_values().collect(), unanswered })
}

/// Adds the counts of one node to those of the others. The state is that of the node that runs the bridge.
fn add(all: &mut BTreeMap<String, BridgeReport>, mut report: BridgeReport) {
    let known = all.entry(report.name.clone()).or_default();
    if report.node.is_some() || known.name.is_empty() {
        std::mem::swap(known, &mut report);
    }
    known.messages += report.messages;
    known.refused += report.refused;
    known.gaps += report.gaps;
    known.lost += report.lost;
    known.last_error = known.last_error.take().or(report.last_error);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_that_runs_a_bridge_says_how_it_is() {
        let report = |state: &str, messages| {
            let mut report = BridgeReport::default();
            (report.name, report.state, report.messages) = ("a".into(), state.into(), messages);
            report.node = (state != "standby").then(|| state.to_owned());
            report
        };
        let reports = [report("standby", 1), report("connected", 2), report("standby", 4)];
        let mut all = BTreeMap::new();
        reports.into_iter().for_each(|report| add(&mut all, report));
        let [bridge] = &all.into_values().collect::<Vec<_>>()[..] else { panic!("one bridge") };
        assert_eq!((&*bridge.state, bridge.messages), ("connected", 7));
    }
}
