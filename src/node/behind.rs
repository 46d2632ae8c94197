//! Gives the clients of a node that returns to the cluster to a peer that is ahead of it, while its catch-up is slow.
//!
//! The peers have adopted the node's sessions. Until it has their operations, it can neither run the calls of those
//! sessions, nor claim them back before they expire.

use std::{ops::Range, time::Duration};

use tracing::{info, warn};

use super::{Node, redirect};
use crate::{
    Member,
    base::clock,
    hub::Unfit,
    proto::{MemberState, Roster},
};

/// The ages of a link at which its peer gets the clients. Most catch-ups are over earlier. The end lets in again those
/// clients that can reach no other node.
const YIELDS_AT: Range<Duration> = Duration::from_secs(3)..Duration::from_secs(60);

const WHY: &str = "this node was cut off, and is catching up with the cluster";

impl Node {
    /// Sends the clients away while a peer that can serve them is ahead of this node.
    pub(super) async fn yield_while_behind(&self, roster: &Roster) {
        let hub = &self.inner.hub;
        let hosts = self.hosts_ahead(roster);
        let is_behind = !hosts.is_empty();
        if hub.join_status().is_unfit_for(Unfit::Behind) != is_behind {
            hub.join_status().set_unfit(Unfit::Behind, is_behind.then(|| WHY.to_owned()));
            if is_behind {
                warn!("{WHY}: sending its clients to other nodes");
            } else {
                info!("this node accepts clients again");
            }
            #[cfg(feature = "grpc")]
            super::startup::update_grpc_health(self).await;
        }
        if is_behind {
            for (number, client) in hub.attachments().into_iter().enumerate() {
                hub.send_away(client, redirect::close_for(number, hosts.iter().copied(), WHY));
            }
        }
    }

    fn hosts_ahead<'a>(&self, roster: &'a Roster) -> Vec<&'a Member> {
        let now = clock::now();
        let ahead = self.inner.hub.read(|core| Vec::from_iter(core.peers_ahead()));
        let is_ahead = |member: &Member| {
            ahead.iter().any(|&(peer, linked_at)| {
                peer == member.id && YIELDS_AT.contains(&now.saturating_duration_since(linked_at))
            })
        };
        let can_serve =
            |member: &Member| member.state() == MemberState::Active && !member.has_lost_database();
        roster.members().iter().filter(|member| is_ahead(member) && can_serve(member)).collect()
    }
}
