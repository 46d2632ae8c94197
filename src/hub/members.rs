//! Passes the roster to the core, and sends the clients to other nodes while this one may not serve them.

use std::time::Duration;

use tokio::{sync::watch, time::sleep};
use tracing::{info, warn};

use super::Hub;
use crate::proto::{Act, Close, CloseCode, Impediment, Member, MemberFacts, Roster};

const CHECK_EVERY: Duration = Duration::from_millis(200);

impl Hub {
    /// Keeps the records of members true, until the node ends. It checks after each change of the roster or of this
    /// node's impediments, and periodically unless the node has never had a peer.
    ///
    /// `is_admitted` returns false while the licence may still refuse this node, or too few nodes run to begin a cluster.
    pub(crate) async fn watch_members(
        &self,
        mut rosters: watch::Receiver<Roster>,
        is_admitted: impl Fn() -> bool,
    ) {
        let mut last_blocker = None;
        while !self.tasks().is_cancelled() {
            let roster = rosters.borrow_and_update().clone();
            let facts = member_facts(&roster, is_admitted());
            let has_members = self.with(|core, now| {
                for peer in roster.members().iter().filter(|member| !member.this) {
                    core.handle_impediments(peer.id, peer.impediments(), now);
                }
                core.check_members(&facts, now);
                core.has_members()
            });
            let impediments = self.impediments();
            let blocker = impediments.blocker(Act::Serve);
            if std::mem::replace(&mut last_blocker, blocker) != blocker {
                log_service(blocker);
            }
            if let Some(blocker) = blocker {
                for (number, client) in self.attachments().into_iter().enumerate() {
                    self.send_away(client, redirect_close(&roster, number, blocker.to_string()));
                }
            }
            let is_idle = !has_members && roster.members().len() == 1 && blocker.is_none();
            tokio::select! {
                biased;
                Ok(()) = rosters.changed() => {}
                () = self.until_impediments(|changed| changed != impediments) => {}
                () = sleep(CHECK_EVERY), if !is_idle => {}
            }
        }
    }
}

/// Returns what the core must know of a roster.
pub(crate) fn member_facts(roster: &Roster, is_admitted: bool) -> MemberFacts {
    let addrs = roster.members().iter().map(|member| (member.id, member.addr)).collect();
    MemberFacts { addrs, is_admitted }
}

/// Returns the close frame for client `number`. Its target rotates through the ready peers that have a public URL. If
/// none has one, the client gets `reason`, and comes back the way it came.
pub(crate) fn redirect_close(roster: &Roster, number: usize, reason: impl Into<String>) -> Close {
    let is_host = |member: &&Member| !member.this && member.impediments().allows(Act::Ready);
    let urls = Vec::from_iter(roster.members().iter().filter(is_host).filter_map(Member::url));
    match urls.get(number % urls.len().max(1)) {
        Some(url) => Close::go_to(url),
        None => Close::new(CloseCode::GoingAway, reason.into()),
    }
}

/// Logs that the node begins or ceases to send its clients away. The licence logs its own state.
fn log_service(blocker: Option<Impediment>) {
    match blocker {
        Some(Impediment::NoSeat) => {}
        Some(why @ (Impediment::Minority | Impediment::TooFew)) => {
            info!("{why}: sending its clients away") // A warning follows if this lasts.
        }
        Some(why) => warn!("{why}: sending its clients away"),
        None => info!("this node accepts clients"),
    }
}
