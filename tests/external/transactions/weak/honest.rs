//! The rule *honest*: what users meet agrees with what the nodes report, in both directions.

use std::time::Duration;

use exosphere::Node;

use crate::support::{now, until};

/// A wait of users from which a warning is due.
pub(crate) const LONG_WAIT: Duration = Duration::from_secs(10);

const WARNED_WITHIN: Duration = Duration::from_secs(30);

/// Returns a node's warnings about its database.
pub(crate) fn warnings(node: &Node) -> Vec<String> {
    let all = node.report().warnings.into_iter();
    let own = all.filter(|warning| ["database", "relay"].contains(&warning.kind.as_str()));
    own.map(|warning| warning.message).collect()
}

/// Checks that a fault, which has just begun, gets a warning with its cause in time.
pub(crate) async fn names(node: &Node, cause: &str) {
    let began = now();
    while !warnings(node).iter().any(|warning| warning.contains(cause)) {
        assert!(began.elapsed() < WARNED_WITHIN, "no warning has {cause:?}: {:?}", warnings(node));
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Checks that a node does not report an empty backlog.
pub(crate) fn shows_no_empty_backlog(node: &Node) {
    let relay = node.report().member.relay.unwrap();
    assert!(relay.error.is_some() || relay.backlog > 0 && relay.age_ms > 0, "{relay:?}");
}

/// Checks that no warning and no figure outlasts its fault.
pub(crate) async fn calms_down(node: &Node) {
    let began = now();
    until("all is well", || {
        let relay = node.report().member.relay.unwrap();
        warnings(node).is_empty() && relay.error.is_none() && relay.backlog == 0
    })
    .await;
    assert!(began.elapsed() < WARNED_WITHIN);
}
