//! Runs the relay of an application's database as a job of the cluster, and gives the work of a node that alone lacks
//! the database to its peers: its clients, the calls of those that have left, and the relay.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use tokio::{sync::watch, task::yield_now, time::sleep};
use tracing::{Span, info, warn};

use super::{Inner, Node, jobs, redirect};
use crate::{
    base::clock,
    hub::{Hub, Unfit},
    live::postgres::{Database, Relay},
    proto::{Close, DatabaseAccess, MemberState, Roster},
};

/// All versions must use this name.
const JOB: &str = "exosphere postgres relay";

const CHECK_EVERY: Duration = Duration::from_millis(500);

impl Node {
    /// Starts the tasks of the database, if there is one.
    pub(super) fn start_database(&self) {
        let Some(database) = self.inner.database.clone() else { return };
        let relay = Relay::new(Arc::clone(&database), self.cluster());
        let hub = Arc::clone(&self.inner.hub);
        let inner = Arc::downgrade(&self.inner);
        let tasks = self.inner.hub.tasks();
        tasks.spawn(Span::current(), async move {
            let (is_lost, until_lost) = watch::channel(false);
            let relaying = offer_relay(&hub, &relay, until_lost);
            let watching = keep_checking(inner, &database, is_lost);
            let maintaining = database.maintain(hub.tasks());
            let interrupting = async {
                loop {
                    database.until_reconnected().await;
                    hub.gate().channel_guards.interrupt();
                }
            };
            let all =
                async { tokio::join!(maintaining, watching, relaying, relay.ring(), interrupting) };
            hub.tasks().until_cancelled(all).await;
        });
    }

    /// Tells operators and peers how the database is, and sends the clients away while that is due.
    async fn check_database(&self, database: &Database, outage: &mut OwnOutage) {
        let Inner { hub, mesh, .. } = &*self.inner;
        let now = clock::now();
        let roster = mesh.roster().borrow().clone();
        let lacking = database.why_lacking(roster.has_peer_near_database(), now);
        let peer_has_database = roster.peers_with_database().next().is_some();
        database.warn(hub.warnings(), peer_has_database, now);
        let was_lasting = outage.is_lasting();
        outage.handle_check(lacking.is_some() && peer_has_database, now);
        database.set_left_to_peers(outage.is_lasting());
        hub.join_status().set_database(database.identity());
        let access = match lacking {
            None if database.is_near() => DatabaseAccess::Near,
            None => DatabaseAccess::Far,
            Some(_) if outage.is_lasting() => DatabaseAccess::Lost,
            Some(_) => DatabaseAccess::Unknown,
        };
        if mesh.announcement().database != access {
            mesh.announce(|own| own.database = access).await;
        }
        if lacking.is_none() && mesh.announcement().state == MemberState::Active {
            adopt_stranded_calls(hub, &roster).await;
        }

        if outage.is_lasting() != was_lasting {
            // Anybody can read this in the health check, so it does not quote the error.
            let why = "other nodes reach the database, and this one cannot, or only slowly";
            let lasting = outage.is_lasting().then(|| why.to_owned());
            hub.join_status().set_unfit(Unfit::NoDatabase, lasting);
            if outage.is_lasting() {
                warn!(error = lacking, "{why}: sending its clients away");
            } else {
                info!("this node accepts clients again");
            }
            #[cfg(feature = "grpc")]
            super::startup::update_grpc_health(self).await;
        }
        if outage.is_lasting() {
            hub.gate().channel_guards.interrupt();
            for (number, client) in hub.attachments().into_iter().enumerate() {
                hub.send_away(client, redirect_close(&roster, number));
            }
        }
    }
}

async fn keep_checking(inner: Weak<Inner>, database: &Database, is_lost: watch::Sender<bool>) {
    let mut outage = OwnOutage::default();
    while let Some(inner) = inner.upgrade() {
        Node { inner }.check_database(database, &mut outage).await;
        is_lost.send_replace(outage.is_lasting());
        sleep(CHECK_EVERY).await;
    }
}

/// Offers this node as the relay whenever it can read, unless it has lost the database while a peer has it.
async fn offer_relay(hub: &Arc<Hub>, relay: &Relay, mut is_lost: watch::Receiver<bool>) {
    while is_lost.wait_for(|is_lost| !is_lost).await.is_ok() {
        let until_lost = async { _ = is_lost.wait_for(|is_lost| *is_lost).await };
        let failed = tokio::select! {
            biased;
            ended = jobs::run(hub, JOB, |_| relay.run()) => ended,
            () = until_lost => continue,
        };
        if failed.is_none() {
            return;
        }
        relay.recover().await;
    }
}

/// Takes over the calls that clients have left on nodes without a database, unless a node with a lower id can.
async fn adopt_stranded_calls(hub: &Hub, roster: &Roster) {
    let owners = Vec::from_iter(roster.peers_that_lost_database().map(|member| member.id));
    if owners.is_empty() || roster.peers_with_database().any(|member| member.id < hub.id()) {
        return;
    }
    let mut after = None;
    while let Some(last) = hub.with(|core, now| core.adopt_stranded_pushes(&owners, after, now)) {
        after = Some(last);
        yield_now().await;
    }
}

/// Returns the close frame for client `number`. Its target rotates through the nodes that have the database.
fn redirect_close(roster: &Roster, number: usize) -> Close {
    let reason = "this node has no database: connect to another node";
    redirect::close_for(number, roster.peers_with_database(), reason)
}

/// The time for which a node has lacked the database while a peer had it.
#[derive(Default)]
struct OwnOutage(Option<(Instant, Instant)>);

impl OwnOutage {
    /// When a database fails or returns for all, the nodes notice that and tell each other within this time.
    const LASTS_FROM: Duration = Duration::from_secs(3);

    fn handle_check(&mut self, holds: bool, now: Instant) {
        self.0 = holds.then(|| (self.0.map_or(now, |(first, _)| first), now));
    }

    fn is_lasting(&self) -> bool {
        self.0.is_some_and(|(first, last)| last >= first + Self::LASTS_FROM)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_that_a_peer_notices_later_sends_nobody_away() {
        let mut outage = OwnOutage::default();
        let start = clock::now();
        let checks = [(0, true), (2, true), (3, false), (4, true), (7, true), (8, false)];
        let lasting = checks.map(|(seconds, holds)| {
            outage.handle_check(holds, start + Duration::from_secs(seconds));
            outage.is_lasting()
        });
        assert_eq!(lasting, [false, false, false, false, true, false]);
    }
}
