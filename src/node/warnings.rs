//! Warnings, in the log and for operators, about limits that are reached or nearly so, about overload, about
//! missing peers, and about a store that has failed.

use std::{sync::Arc, time::Duration};

use tracing::warn;

use super::members::{self, MemberSettings};
use crate::{
    base::{LogThrottle, clock},
    hub::{ActiveWarnings, Hub, Incident, LoadFigures},
    proto::{LimitKind, NearLimit},
    report::WarningReport,
    store::StoreState,
};

/// How often the node checks for limits that are near.
const CHECK_EVERY: Duration = Duration::from_secs(5);

/// The shortest time between two equal warnings in the log.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// The kind of the warning about a store that does not work.
const STORE: &str = "store";

/// The kind of the warning about maps that are nearly full.
const MAPS: &str = "maps";

/// The kind of the warning about clients that are slowed.
const OVERLOAD: &str = "overload";

const STALLED_BY_CATCH_UP: &str = "calls wait for a copy on another node, which is still catching up: \
    look at the network to that node, or stop it";

/// How to let a node take larger snapshots.
const LARGER_SNAPSHOTS: &str = "raise `Limits::memory_bytes` on all nodes if it is set, or else `Limits::sessions`, \
    `Limits::total_map_keys` and `Limits::total_map_bytes`, until they fit what the cluster holds";

/// For how long a node may lack what its peers did while they were apart, before it warns.
const BEHIND_FOR: Duration = Duration::from_secs(10);

const BEHIND: &str =
    "this node still lacks what its peers did while it was cut off: look at the network to it";

/// Returns the kinds of all possible warnings.
#[cfg(feature = "control")]
pub(super) fn kinds() -> impl Iterator<Item = &'static str> {
    use crate::hub::Reachability;
    let warnings = Incident::ALL.iter().map(|incident| incident.texts().0);
    LimitKind::ALL
        .iter()
        .map(|kind| kind.name())
        .chain([MAPS, OVERLOAD, STORE])
        .chain(Reachability::KINDS)
        .chain(members::WARNINGS)
        .chain(crate::hub::TABLE_WARNINGS)
        .chain(crate::cluster::LICENSE_WARNINGS)
        .chain(warnings)
}

/// Logs each active warning once a minute, and its end, until the node ends.
///
/// Also logs nodes that were lost while the broker was unreachable, and evictions of history and of deduplication keys.
pub(super) async fn watch(hub: Arc<Hub>, settings: MemberSettings) {
    let mut active = ActiveWarnings::at_most_every(WARN_EVERY);
    let mut evictions = LogThrottle::default();
    let mut key_evictions = LogThrottle::default();
    while hub.tasks().until_cancelled(tokio::time::sleep(CHECK_EVERY)).await.is_some() {
        active.update(conditions(&hub, settings).collect(), clock::now());
        // The backplane is the broker through which nodes communicate. Its outage no longer explains these absences.
        let lost = hub.join_status().reachability().take_not_returned(clock::now());
        for node in lost {
            warn!(peer = %node.short(), "a node has died or left while the backplane was away");
        }
        let evicted = hub.read(|core| core.replica().topics().evicted());
        if let Some(messages) = evictions.update_total(evicted, WARN_EVERY, clock::now()) {
            warn!(
                messages,
                "history was dropped to make room: raise `Limits::topics` or `Limits::logs_bytes`, or tighten \
                 `Channel::rate` or `Builder::rate_limit`"
            );
        }
        if let Some(stream) = hub.with(|core, _| core.take_evicted_stream()) {
            let why = "its stream was dropped last";
            hub.warnings().note(Incident::Streams, crate::proto::streams::owner(&stream), why);
        }
        let evicted = hub.read(|core| core.replica().evicted_keys());
        if let Some(keys) = key_evictions.update_total(evicted, WARN_EVERY, clock::now()) {
            warn!(
                keys,
                "keys were forgotten before their 10 minutes, so a repeated publish may be delivered twice: raise `Limits::keys` on all nodes"
            );
        }
    }
}

/// Returns the current warnings of a node. The store and the incidents log their own.
pub(super) fn current(hub: &Hub, settings: MemberSettings) -> Vec<WarningReport> {
    let report = |kind: &str, message| WarningReport {
        kind: kind.to_owned(),
        node: hub.id().to_string(),
        message,
    };
    let mut warnings: Vec<_> = conditions(hub, settings)
        .chain(hub.warnings().current(clock::now()))
        .map(|(kind, message)| report(kind, message))
        .collect();
    if let Some(store_writer) = hub.store_writer()
        && let StoreState::Failed { reason } = store_writer.state()
    {
        let advice = store_writer.advice();
        let message =
            format!("the store has failed, and the node tries to use it again: {reason}. {advice}");
        warnings.push(report(STORE, message));
    }
    warnings
}

/// Returns the kind and the text of each warning about a limit, the machine's load, or peers.
fn conditions(hub: &Hub, settings: MemberSettings) -> impl Iterator<Item = (&'static str, String)> {
    let near = hub.with(|core, _| core.view().near_limits());
    let near = near.into_iter().map(|near| (near.kind.name(), sentence(&near)));
    let now = clock::now();
    let is_cut_off = hub.read(|core| core.is_cut_off(now));
    let of_peers = hub.join_status().reachability().warnings(is_cut_off, now);
    let is_stalled = hub.read(|core| core.is_stalled_by_catch_up(now));
    let of_load = is_stalled
        .then(|| STALLED_BY_CATCH_UP.to_owned())
        .or_else(|| overload(hub.load().figures()));
    let of_load = of_load.map(|message| (OVERLOAD, message));
    let is_behind = hub.has_started() && hub.read(|core| core.lacks_backlog_for(BEHIND_FOR, now));
    let of_backlog = is_behind.then(|| (Incident::CatchingUp.texts().0, BEHIND.to_owned()));
    let of_maps = hub.read(|core| core.replica().maps().nearly_full());
    let of_maps =
        of_maps.map(|usage| (MAPS, format!("writes are refused at the limit, and {usage}")));
    let of_members = members::warnings(hub, settings, now);
    near.chain(of_maps)
        .chain(of_peers)
        .chain(of_members)
        .chain(of_load)
        .chain(of_backlog)
        .chain(hub.table_warnings())
}

/// Returns the text of the warning about overload, if there is any.
fn overload(load: LoadFigures) -> Option<String> {
    if !load.is_overloaded {
        return None;
    }
    let (delay, hold) = (load.longest_delay.as_millis(), load.longest_hold.as_millis());
    Some(if load.is_late {
        format!(
            "this node is overloaded, and slows its clients: its tasks wait up to {delay} ms to run, and the \
             core's lock is held for up to {hold} ms; add cores or nodes, and keep blocking code out of handlers"
        )
    } else {
        "another node cannot keep up with this one, so clients are slowed: look at that node's load and \
         network (`exosphere_link_lag_operations` names it), or split the cluster"
            .to_owned()
    })
}

/// Returns the text of a warning: the problem, and what to do about it.
fn sentence(near: &NearLimit) -> String {
    let NearLimit { kind, used, limit, .. } = *near;
    let peer = near.peer.map_or_else(String::new, |peer| peer.short());
    let mib = used >> 20;
    let of_mib = limit >> 20;
    match kind {
        LimitKind::ExclusiveNames => format!(
            "the cluster has {used} of at most {limit} names of exclusive subscriptions and jobs; at the \
             limit, a name without a reader loses its position, or else a new name waits: call \
             `remove_exclusive` for names that are no longer used"
        ),
        LimitKind::Origins => format!(
            "{used} of at most {limit} other nodes are remembered; operations of further nodes are \
             ignored: upgrade all nodes, and look for a subscription that the application does not read"
        ),
        LimitKind::Sessions => format!(
            "the cluster has {used} of at most {limit} sessions; further clients get HTTP 503: raise \
             `Limits::sessions` on all nodes, and `Limits::memory_bytes` if it is set"
        ),
        LimitKind::Topics => format!(
            "{used} of at most {limit} topics have sessions; no further one is opened then: raise \
             `Limits::topics` on all nodes"
        ),
        LimitKind::SnapshotIn if near.is_reached() => format!(
            "refused a snapshot of more than {of_mib} MiB from node {peer}, so this node cannot catch \
             up: {LARGER_SNAPSHOTS}"
        ),
        LimitKind::SnapshotIn => format!(
            "a snapshot from node {peer} takes {mib} of at most {of_mib} MiB: {LARGER_SNAPSHOTS}"
        ),
        LimitKind::SnapshotOut => format!(
            "node {peer} does not take over snapshots of {mib} MiB, so it cannot catch up: see its log"
        ),
        LimitKind::Unconfirmed => format!(
            "node {peer} has yet to confirm {used} operations, and from {limit} on needs a snapshot of \
             everything: look at its load and its network"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        base::{Tasks, logging::PanickingLog},
        id::{NodeId, TopicName},
        proto::{CoreLimits, Recipients},
    };

    #[tokio::test(start_paused = true)]
    async fn a_nearly_reached_limit_has_the_same_warning_in_the_log_and_the_report() {
        let log = PanickingLog::default();
        let _log = log.install();
        let limits = CoreLimits { topics: 5, ..CoreLimits::default() };
        let hub = Arc::new(Hub::new(NodeId::from_bits(1), limits, Tasks::guarded()));
        let settings = MemberSettings::default();
        hub.tasks().spawn(tracing::Span::none(), watch(Arc::clone(&hub), settings));
        let swept = Arc::clone(&hub);
        hub.tasks().spawn(tracing::Span::none(), async move { swept.sweep().await });
        let session = crate::id::SessionId::from_bits(1);
        let connection = crate::Connection::new(crate::Transport::WebSocket, crate::Evidence::Pong);
        hub.attach(None, session, &crate::hub::AccessPermit::unchecked("/a"), connection, None);
        let idle = TopicName::parse("/idle").unwrap();
        hub.with(|core, now| core.publish(&idle, Recipients::Everyone, "m".into(), now)).unwrap();
        for name in ["/a", "/b", "/c", "/d"] {
            assert!(current(&hub, settings).is_empty());
            let topic = TopicName::parse(name).unwrap();
            hub.with(|core, now| core.join(session, &topic, now)).unwrap();
        }
        let line = log.line_with("4 of at most 5 topics").await;
        assert!(line.contains("WARN") && line.contains(r#"kind="topics""#), "{line}");
        assert!(line.contains(&current(&hub, settings)[0].message), "{line}");
    }

    #[test]
    fn each_warning_names_the_problem_and_gives_advice() {
        let peer = NodeId::from_bits(7);
        for (kind, used, limit, problem, advice) in [
            (LimitKind::Origins, 255, 255, "255 of at most 255", "upgrade all nodes"),
            (LimitKind::Sessions, 8, 10, "8 of at most 10", "raise `Limits::sessions`"),
            (LimitKind::Topics, 8, 10, "8 of at most 10", "raise `Limits::topics`"),
            (LimitKind::SnapshotIn, 8 << 20, 9 << 20, "8 of at most 9 MiB", "memory_bytes"),
            (LimitKind::SnapshotIn, 9 << 20, 9 << 20, "refused a snapshot", "memory_bytes"),
            (LimitKind::SnapshotOut, 9 << 20, 9 << 20, "snapshots of 9 MiB", "see its log"),
            (LimitKind::Unconfirmed, 8, 10, "confirm 8 operations", "look at its load"),
        ] {
            let text = sentence(&NearLimit { kind, used, limit, peer: Some(peer) });
            assert!(text.contains(problem) && text.contains(advice), "{text}");
            let is_own =
                matches!(kind, LimitKind::Origins | LimitKind::Sessions | LimitKind::Topics);
            assert_eq!(text.contains(&peer.short()), !is_own, "{text}");
        }
    }
}
