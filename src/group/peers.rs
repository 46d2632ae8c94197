//! [`Peers`]: the status of each peer. A peer is *present* for as long as the stream of its statuses is open.

use std::{
    collections::BTreeMap,
    io,
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::{
    Shared,
    wire::{Conduit, Opening},
};
use crate::{
    base::clock,
    id::NodeId,
    proto::tables::{Millis, Status},
};

/// How often a status is sent although it has not changed, for the sake of its clock.
const REPEAT_EVERY: Duration = Duration::from_secs(1);

/// The pauses between the tries to reach a peer. One of 0.2.2 refuses each.
const RETRY_AFTER: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct Peers(Mutex<State>);

#[derive(Default)]
struct State {
    heard: BTreeMap<NodeId, Heard>,
    streams: u64,
}

struct Heard {
    status: Arc<Status>,
    clock: Millis,
    at: Instant,
    /// The number of the stream that has brought it.
    stream: u64,
}

impl Peers {
    pub(super) fn status_of(&self, node: NodeId) -> Option<Arc<Status>> {
        self.0.lock().heard.get(&node).map(|heard| Arc::clone(&heard.status))
    }

    /// Returns the statuses of the present peers.
    pub(super) fn statuses(&self) -> Vec<(NodeId, Arc<Status>)> {
        self.0.lock().heard.iter().map(|(node, it)| (*node, Arc::clone(&it.status))).collect()
    }

    /// Returns what the clocks of the peers show that `counts` accepts.
    pub(super) fn clocks(&self, counts: impl Fn(&Status) -> bool) -> Vec<Millis> {
        let now = clock::now();
        let state = self.0.lock();
        let counted = state.heard.values().filter(|heard| counts(&heard.status));
        counted.map(|heard| heard.clock.after(now.saturating_duration_since(heard.at))).collect()
    }
}

/// Takes the statuses of a peer, until its stream ends.
pub(super) async fn listen(shared: &Shared, peer: NodeId, mut conduit: Conduit) -> io::Result<()> {
    let Shared { peers: Peers(state), news, .. } = shared;
    let stream = {
        let mut state = state.lock();
        state.streams += 1;
        state.streams
    };
    let _absent = scopeguard::guard((), |()| {
        state.lock().heard.retain(|_, heard| heard.stream != stream);
        news.notify_one();
    });
    loop {
        let (clock, status) = conduit.source.receive::<(Millis, Status)>().await?;
        let heard = Heard { status: status.into(), clock, at: clock::now(), stream };
        if state.lock().heard.insert(peer, heard).is_none() {
            news.notify_one();
        }
    }
}

/// Sends this node's status to a peer, for as long as that is in the roster.
pub(super) async fn tell(shared: Arc<Shared>, peer: NodeId) {
    while shared.around.roster.borrow().get(peer).is_some() {
        let _ = keep_telling(&shared, peer).await; // The link may be down, and come back.
        sleep(RETRY_AFTER).await;
    }
}

async fn keep_telling(shared: &Shared, peer: NodeId) -> io::Result<()> {
    let mut status = shared.status.until(Option::clone).await;
    let mut conduit = shared.open(peer, &Opening::Status).await?;
    loop {
        conduit.sink.send_named(&((shared.around.calendar)(), &*status)).await?;
        let changed = shared.status.until(|latest| latest.clone().filter(|it| *it != status));
        let latest = tokio::select! {
            biased;
            ended = conduit.source.receive::<()>() => return ended,
            latest = timeout(REPEAT_EVERY, changed) => latest,
        };
        status = latest.unwrap_or(status);
    }
}
