//! The members that a node remembers: who is missing, and what the node does below a lasting minimum.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use tokio::time::{sleep, timeout};
use tracing::{Span, info};

use super::{Inner, Node, inspect::calendar};
use crate::{
    base::clock,
    cluster::{MeshConfig, SeatStatus},
    hub::{Hub, Unfit},
    id::NodeId,
    proto::{Close, CloseCode, MemberFacts, MissingMember, Roster},
    report::MissingMemberReport,
};

const CHECK_EVERY: Duration = Duration::from_millis(200);

/// How long a node waits for its links to all live members, before it writes its record without them.
const LINKS_WITHIN: Duration = Duration::from_secs(15);

/// How long a member is missing, or work is held back, before the node warns. A restart takes less.
const WARN_AFTER: Duration = Duration::from_secs(10);

/// How many members a warning names.
const MAX_LISTED: usize = 5;

/// The kinds of the warnings about members.
pub(super) const WARNINGS: [&str; 3] = ["missing", "held", "minimum"];

/// The settings that concern members.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct MemberSettings {
    /// The number of nodes below which this one does not work. 0 if there is none.
    pub(super) kept_nodes: usize,
    forget_lost_after: Option<Duration>,
    /// True if the node looks for peers only on its own machine, where a developer kills nodes all day.
    is_local: bool,
}

impl MemberSettings {
    pub(super) fn of(mesh: &MeshConfig) -> Self {
        Self {
            kept_nodes: if mesh.keeps_min_nodes { mesh.min_nodes } else { 0 },
            forget_lost_after: mesh.forget_lost_after,
            is_local: mesh.is_local(),
        }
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

    /// Makes all nodes forget a [missing member](Self::missing_members) that will not return. Returns false, and changes
    /// nothing, if `id` names none.
    ///
    /// No node waits for that member's store any more. If the member does return, it joins again.
    pub fn dismiss_member(&self, id: NodeId) -> bool {
        self.inner.hub.with(|core, now| core.try_dismiss_member(id, now))
    }

    /// Starts the task that keeps the records of members true, and the minimum.
    pub(super) fn start_watching_members(&self, span: Span) {
        let watching = watch(Arc::downgrade(&self.inner));
        let tasks = self.inner.hub.tasks().clone();
        self.inner.hub.tasks().spawn(span, async move {
            tasks.until_cancelled(watching).await;
        });
    }

    fn member_facts(&self, roster: &Roster) -> MemberFacts {
        let mesh = &self.inner.mesh;
        let seat = mesh.enforcer().map(|enforcer| enforcer.lock().seat_status().borrow().clone());
        MemberFacts {
            addr: mesh.addr(),
            live_addrs: roster.members().iter().map(|member| member.addr).collect(),
            is_admitted: matches!(seat, None | Some(SeatStatus::Granted | SeatStatus::Standby(_))),
            is_link_overdue: clock::now() >= self.inner.started_at + LINKS_WITHIN,
            forget_lost_after: self.inner.member_settings.forget_lost_after,
        }
    }

    /// Sends the clients away while the node sees fewer nodes than it must keep.
    async fn keep_minimum(&self, was_below: &mut bool) {
        const WHY: &str = "this node sees fewer nodes than `min_nodes`";
        let hub = &self.inner.hub;
        // Until a node has first had its minimum, it is not ready anyway.
        let is_below =
            !hub.join_status().is_too_small() && hub.read(|core| core.is_below_minimum());
        if std::mem::replace(was_below, is_below) != is_below {
            hub.join_status().set_unfit(Unfit::TooFewNodes, is_below.then(|| WHY.to_owned()));
            if is_below {
                info!("{WHY}: sending its clients away");
            } else {
                info!("this node sees enough nodes again");
            }
            #[cfg(feature = "grpc")]
            super::startup::update_grpc_health(self).await;
        }
        if is_below {
            for client in hub.attachments() {
                hub.send_away(client, Close::new(CloseCode::GoingAway, WHY));
            }
        }
    }
}

/// Checks the members after each change of the roster, and periodically unless the node has never had a peer.
async fn watch(inner: Weak<Inner>) {
    let Some(mut rosters) = inner.upgrade().map(|inner| inner.mesh.roster()) else { return };
    let mut was_below = false;
    while let Some(inner) = inner.upgrade() {
        let node = Node { inner };
        let roster = rosters.borrow_and_update().clone();
        let facts = node.member_facts(&roster);
        let has_members = node.inner.hub.with(|core, now| {
            core.check_members(&facts, now);
            core.has_members()
        });
        node.keep_minimum(&mut was_below).await;
        node.yield_while_behind(&roster).await;
        drop(node);
        let is_lone = !has_members && roster.members().len() == 1;
        let pause = if is_lone { Duration::MAX } else { CHECK_EVERY };
        if let Ok(Err(_)) = timeout(pause, rosters.changed()).await {
            sleep(pause).await; // The mesh has ended, and the node is about to.
        }
    }
}

/// Returns the kind and the text of each current warning about members.
pub(super) fn warnings(
    hub: &Hub,
    settings: MemberSettings,
    now: Instant,
) -> impl Iterator<Item = (&'static str, String)> {
    let (missing, held_since, is_below, session_time) = hub.read(|core| {
        let session_time = core.limits().session_kept;
        (
            core.missing_members(now),
            core.holds_work_since(now),
            core.is_below_minimum(),
            session_time,
        )
    });
    let is_lasting = |since: Instant| now >= since + WARN_AFTER;
    let lasting: Vec<_> = missing.iter().filter(|member| is_lasting(member.since)).collect();
    let missing = (!lasting.is_empty() && !settings.is_local).then(|| missing_warning(&lasting));
    let held = held_since.is_some_and(is_lasting).then(|| {
        format!(
            "a store may be outdated, so its open calls, jobs and timers wait until more than half of its members are \
             back: start the missing nodes, or dismiss them. After a dismissal or {session_time:?}, those calls \
             are dropped, and a timer that has fired elsewhere may fire again"
        )
    });
    let minimum = (is_below && hub.join_status().is_unfit_for(Unfit::TooFewNodes)).then(|| {
        format!(
            "this node sees fewer than {} nodes, so it serves no client and begins no call, job or timer: start the \
             missing nodes, or repair the network between them",
            settings.kept_nodes
        )
    });
    let all = WARNINGS.into_iter().zip([missing, held, minimum]);
    all.filter_map(|(kind, text)| Some((kind, text?)))
}

fn missing_warning(missing: &[&MissingMember]) -> String {
    let describe = |member: &&MissingMember| format!("{} at {}", member.id.short(), member.address);
    let listed = Vec::from_iter(missing.iter().take(MAX_LISTED).map(describe)).join(", ");
    let advice = "If it is gone for good, dismiss it in the console, or with `exosphere dismiss`";
    match missing.len() {
        1 => format!("node {listed} is missing: start it again, or repair its network. {advice}"),
        count => format!(
            "{count} nodes are missing ({listed}): start each again, or repair its network. {advice}"
        ),
    }
}
