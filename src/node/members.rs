//! The members that a node remembers: who is missing, what the others must know of this one, and the warnings.

use std::time::{Duration, Instant};

use tracing::Span;

use super::{Inner, Node, inspect::calendar};
use crate::{
    base::clock,
    cluster::{Mesh, MeshConfig},
    hub::Hub,
    id::NodeId,
    proto::{Core, Impediment, MemberRules, MissingMember, WrongClock},
    report::MissingMemberReport,
};

/// How long a member is missing, or work is held back, before the node warns. A restart takes less.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// How many members a warning names.
const MAX_LISTED: usize = 5;

/// The kinds of the warnings about members.
pub(super) const WARNINGS: [&str; 5] = ["missing", "held", "minority", "minimum", "clock"];

/// The settings that concern members.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MemberSettings {
    pub(super) rules: MemberRules,
    /// True if the node looks for peers only on its own machine. No partition divides those, and a developer kills them
    /// all day.
    is_local: bool,
}

impl MemberSettings {
    pub(super) fn of(mesh: &MeshConfig) -> Self {
        let rules = MemberRules {
            kept_nodes: if mesh.keeps_min_nodes { mesh.min_nodes } else { 0 },
            allows_split_brain: mesh.allows_split_brain || mesh.is_local(),
            forget_lost_after: mesh.forget_lost_after,
        };
        Self { rules, is_local: mesh.is_local() }
    }
}

impl Node {
    /// Returns the members that have gone without a [drain](Self::drain) or a [shutdown](Self::shutdown). They have
    /// crashed, hang or are cut off.
    ///
    /// All nodes know them, and a [store](crate::Builder::store) keeps them through a restart. A member is missing until
    /// it is back, a new node replaces it, or it is [dismissed](Self::dismiss_member).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # fn example(node: exosphere::Node) {
    /// for member in node.missing_members() {
    ///     println!("the node at {} is down", member.address);
    /// }
    /// # }
    /// ```
    pub fn missing_members(&self) -> Vec<MissingMemberReport> {
        let to_calendar = calendar();
        let missing = self.inner.hub.read(|core| core.missing_members(clock::now()));
        let reports = missing.into_iter().map(|MissingMember { id, address, since }| {
            MissingMemberReport { id: id.to_string(), address, since_ms: to_calendar(since) }
        });
        reports.collect()
    }

    /// Makes all nodes forget a [missing member](Self::missing_members) that will not return, or takes the vote from an absent
    /// voter of the tables, which may have drained. Returns false, and changes nothing, if `id` names neither.
    ///
    /// It no longer counts for a majority, and no node waits for its store. So if it is only cut off, both sides of the
    /// partition may then work. If the member does return, it joins again.
    pub fn dismiss_member(&self, id: NodeId) -> bool {
        #[cfg(feature = "tables")]
        let was_voter = self.tables().try_dismiss(id);
        #[cfg(not(feature = "tables"))]
        let was_voter = false;
        self.inner.hub.with(|core, now| core.try_dismiss_member(id, now)) || was_voter
    }

    /// Starts the task that keeps the records of members true, and reports this node's impediments to others.
    pub(super) fn start_watching_members(&self, span: Span) {
        let node = self.clone();
        self.inner.hub.tasks().spawn(span, async move {
            let Inner { hub, mesh, .. } = &*node.inner;
            let may_record = || is_admitted(mesh) && !hub.join_status().awaits_majority();
            let watching = hub.watch_members(mesh.roster(), may_record);
            hub.tasks()
                .until_cancelled(async { tokio::join!(watching, node.report_impediments()) })
                .await;
        });
    }

    /// Passes each change of this node's impediments to its peers, and to gRPC's health service.
    async fn report_impediments(&self) {
        let Inner { hub, mesh, .. } = &*self.inner;
        while !hub.tasks().is_cancelled() {
            let impediments = hub.impediments();
            #[cfg(feature = "grpc")]
            self.inner.grpc.set_serving(impediments.allows(crate::proto::Act::Ready)).await;
            if mesh.announcement().impediments != impediments.announced() {
                mesh.announce(|own| own.impediments = impediments.announced()).await;
            }
            hub.until_impediments(|changed| changed != impediments).await;
        }
    }
}

/// Returns false while the licence may still refuse a node.
pub(super) fn is_admitted(mesh: &Mesh) -> bool {
    mesh.enforcer().is_none_or(|enforcer| enforcer.lock().seat_status().borrow().admits())
}

/// Returns the kind and the text of each current warning about members.
pub(super) fn warnings(
    hub: &Hub,
    settings: MemberSettings,
    now: Instant,
) -> impl Iterator<Item = (&'static str, String)> {
    let is_lasting = |since: Instant| now >= since + WARN_AFTER;
    let mut missing = hub.read(|core| core.missing_members(now));
    missing.retain(|member| is_lasting(member.since) && !settings.is_local);
    let missing = (!missing.is_empty()).then(|| missing_warning(&missing));
    let held = hub.read(|core| core.holds_work_since(now)).is_some_and(is_lasting).then(|| {
        let session_time = hub.read(|core| core.limits().session_kept);
        format!(
            "a store may be outdated, so its open calls, jobs and timers wait until more than half of its members are \
             back: start the missing nodes, or dismiss them. After a dismissal or {session_time:?}, those calls \
             are dropped, and a timer that has fired elsewhere may fire again"
        )
    });
    let minority = hub.impediments().contains(Impediment::Minority).then(|| {
        let (present, total) = hub.read(Core::headcount);
        format!(
            "this node sees {present} of {total} members, so it serves no client and takes no call, event, write or job: \
             start the missing nodes, or repair the network to them. If they are gone for good, start new nodes, dismiss \
             them in the console or with `exosphere dismiss`, or run this node with `EXOSPHERE_ALLOW_SPLIT_BRAIN=true` \
             (`Builder::allow_split_brain`). First make sure that they have stopped: otherwise both sides will work"
        )
    });
    let minimum = hub.impediments().contains(Impediment::TooFew).then(|| {
        format!(
            "this node sees fewer than {} nodes, so it serves no client and takes no call, event, write or job: start \
             the missing nodes, or repair the network between them",
            settings.rules.kept_nodes
        )
    });
    let clocks = hub.read(|core| core.wrong_clocks(now));
    let clock = (!clocks.is_empty()).then(|| clock_warning(&clocks));
    let all = WARNINGS.into_iter().zip([missing, held, minority, minimum, clock]);
    all.filter_map(|(kind, text)| Some((kind, text?)))
}

fn clock_warning(clocks: &[WrongClock]) -> String {
    let describe = |clock: &WrongClock| {
        let direction = if clock.is_ahead { "ahead of" } else { "behind" };
        let seconds = clock.by.as_secs_f64().round();
        format!("the clock of node {} is {seconds} s {direction} the others", clock.node.short())
    };
    let listed = Vec::from_iter(clocks.iter().take(MAX_LISTED).map(describe)).join(", and ");
    format!(
        "{listed}: set the time there, for example with NTP. Until then, nodes with a right clock do its jobs and timers"
    )
}

fn missing_warning(missing: &[MissingMember]) -> String {
    let describe = |member: &MissingMember| format!("{} at {}", member.id.short(), member.address);
    let listed = Vec::from_iter(missing.iter().take(MAX_LISTED).map(describe)).join(", ");
    let advice = "If it is gone for good, dismiss it in the console, or with `exosphere dismiss`";
    match missing.len() {
        1 => format!("node {listed} is missing: start it again, or repair its network. {advice}"),
        count => format!(
            "{count} nodes are missing ({listed}): start each again, or repair its network. {advice}"
        ),
    }
}
