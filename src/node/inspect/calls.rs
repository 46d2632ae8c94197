//! Reports on the calls of the whole cluster: which have failed, and how long each handler takes.

use std::{cmp::Reverse, time::Duration};

use serde::de::DeserializeOwned;

use crate::{
    api::reports::{FailedCallList, HandlerList, HandlerReport, MissingNodes},
    base::clock,
    hub::RECENT_FOR,
    id::{NodeId, Principal},
    node::{
        Node,
        operator_requests::{MAX_FAILED_CALLS, OperatorRequest},
    },
    proto::SmallMap,
    report::{CallFilter, FailedCallReport, RecentCalls},
};

/// For how long the list of failed calls names a node that has stopped.
const FAILURES_MISSED_FOR: Duration = Duration::from_secs(3_600);

impl Node {
    /// Returns the latest failed calls on all nodes, and the refusals of the user whom `filter` names.
    pub(crate) async fn failed_calls(&self, filter: CallFilter) -> FailedCallList {
        let user = filter.principal.as_deref().and_then(|name| Principal::new(name).ok());
        let refusals =
            async { if user.is_some() { self.refusals_of(None, user).await } else { Vec::new() } };
        let request = OperatorRequest::FailedCalls(filter);
        let calls = self.gather_lists::<FailedCallReport>(request, FAILURES_MISSED_FOR);
        let ((calls, missing), mut refusals) = tokio::join!(calls, refusals);
        let calls = calls
            .into_iter()
            .map(|(node, call)| FailedCallReport { node: node.to_string(), ..call });
        let mut items: Vec<_> = calls.collect();
        items.sort_by_key(|call| Reverse(call.at_ms));
        items.truncate(MAX_FAILED_CALLS);
        refusals.reverse();
        FailedCallList { items, refusals, missing }
    }

    /// Returns the recent calls of each handler on all nodes, the slowest handler first.
    pub(crate) async fn handler_reports(&self) -> HandlerList {
        let (answers, missing) = self.gather_lists(OperatorRequest::HandlerRuns, RECENT_FOR).await;
        let mut sums = SmallMap::<(String, String), RecentCalls>::new();
        for (_, (channel, name, calls)) in answers {
            sums.get_or_insert_default((channel, name)).add(&calls);
        }
        let reports = sums.into_iter().map(|((channel, name), calls)| HandlerReport {
            channel,
            name,
            calls: calls.count(),
            retries: calls.retries,
            runs: calls.count().saturating_add(calls.retries),
            per_second: calls.per_second,
            refused: calls.refused,
            failed: calls.failed,
            p50_us: calls.percentile_us(&calls.durations_us, 50),
            p99_us: calls.percentile_us(&calls.durations_us, 99),
            wait_p99_us: calls.percentile_us(&calls.waits_us, 99),
        });
        let mut items: Vec<_> = reports.collect();
        items.sort_by_key(|handler| Reverse(handler.p99_us));
        HandlerList { items, missing }
    }

    /// Asks all nodes for a list. Returns each item with its node. A node that has stopped within `span` counts as gone.
    async fn gather_lists<T: DeserializeOwned>(
        &self,
        request: OperatorRequest,
        span: Duration,
    ) -> (Vec<(NodeId, T)>, MissingNodes) {
        let mut items = Vec::new();
        let gone = self.inner.hub.read(|core| core.members_gone_within(span, clock::now()));
        let gone = gone.iter().map(NodeId::to_string).collect();
        let mut missing = MissingNodes { gone, ..MissingNodes::default() };
        for (node, answer) in self.ask_all::<Vec<T>>(&request).await {
            match answer {
                Ok(list) => items.extend(list.into_iter().map(|item| (node, item))),
                Err(_) => missing.unanswered.push(node.to_string()),
            }
        }
        (items, missing)
    }
}
