//! Reports to each window which buddies are online. `App::online` is simpler, but each new buddy would cost a reconnect.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use exosphere::{SessionId, live::*};
use tokio::{task::AbortHandle, time::timeout};

use crate::{chat::Entry, conversation::Conversation};

/// All buddies who are online, so that it does not matter if a window misses one such event.
const ONLINE: Event<BTreeSet<Principal>> = Event::new("online");

/// How long a window gets reports without asking again. The page asks once a minute, and when it is connected to
/// another node. So nothing is left of a window that is gone, and a node that dies is replaced.
const LEASE: Duration = Duration::from_secs(150);

/// The task that reports to each window.
static TASKS: Mutex<BTreeMap<SessionId, AbortHandle>> = Mutex::new(BTreeMap::new());

/// Reports on the buddies of these conversations from now on, instead of those that the window had before.
#[expect(clippy::disallowed_methods, reason = "the example is no node")]
pub(crate) fn watch(window: Caller, me: &str, entries: &[Entry]) {
    let buddy =
        |entry: &Entry| Conversation::of(me, &entry.conversation)?.buddy_of(me)?.parse().ok();
    let buddies = entries.iter().filter_map(buddy).collect();
    let id = window.id();
    let mut tasks = TASKS.lock().unwrap_or_else(PoisonError::into_inner);
    let task = tokio::spawn(async move {
        let _ = timeout(LEASE, report(window, buddies)).await;
        TASKS.lock().unwrap_or_else(PoisonError::into_inner).remove(&id);
    });
    if let Some(former) = tasks.insert(id, task.abort_handle()) {
        former.abort();
    }
}

async fn report(window: Caller, buddies: Vec<Principal>) -> Result {
    let mut online = BTreeSet::new();
    let mut changes = window.cluster().watch_people(buddies);
    while let Some(change) = changes.next().await {
        online.retain(|buddy| !change.went.contains(buddy));
        online.extend(change.came);
        window.emit(ONLINE, online.clone()).await?;
    }
    Ok(())
}
