//! Runs the relay of an application's database as a job of the cluster, and notices when this node alone lacks the
//! database. It then leaves to its peers its clients, the calls of those that have left, its jobs and the relay.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use tokio::time::sleep;
use tracing::Span;

use super::{Inner, Node, jobs};
use crate::{
    base::clock,
    hub::Hub,
    live::postgres::{Database, Relay},
    proto::{DatabaseAccess, Impediment},
};

/// All versions must use this name.
const JOB: &str = "exosphere postgres relay";

const CHECK_EVERY: Duration = Duration::from_millis(500);

impl Node {
    /// Starts the tasks of the database, if there is one.
    pub(super) fn start_database(&self) {
        let Some(database) = self.inner.database.clone() else { return };
        self.cluster().directory().database.get_or_init(|| Arc::clone(&database) as _);
        let relay = Relay::new(Arc::clone(&database), self.cluster());
        let hub = Arc::clone(&self.inner.hub);
        let inner = Arc::downgrade(&self.inner);
        let tasks = self.inner.hub.tasks();
        tasks.spawn(Span::current(), async move {
            let relaying = offer_relay(&hub, &relay);
            let watching = keep_checking(inner, &database);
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

    /// Tells operators, peers and the core how the database is.
    async fn check_database(&self, database: &Database, outage: &mut OwnOutage) {
        let Inner { hub, mesh, .. } = &*self.inner;
        let now = clock::now();
        let roster = mesh.roster().borrow().clone();
        let lacking = database.why_lacking(roster.has_peer_near_database(), now);
        let peer_has_database = roster.peers_with_database().next().is_some();
        outage.handle_check(lacking.is_some() && peer_has_database, now);
        database.set_left_to_peers(outage.is_lasting());
        database.warn(hub.warnings(), peer_has_database, now);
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
        hub.set_impediment(Impediment::NoDatabase, outage.is_lasting());
        if outage.is_lasting() {
            hub.gate().channel_guards.interrupt();
        }
    }
}

async fn keep_checking(inner: Weak<Inner>, database: &Database) {
    let mut outage = OwnOutage::default();
    while let Some(inner) = inner.upgrade() {
        Node { inner }.check_database(database, &mut outage).await;
        sleep(CHECK_EVERY).await;
    }
}

/// Offers this node as the relay whenever it can read.
async fn offer_relay(hub: &Arc<Hub>, relay: &Relay) {
    while jobs::run(hub, JOB, |_| relay.run()).await.is_some() {
        relay.recover().await;
    }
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
