//! Finds the changes of shared states that were committed and never published. While a topic has clients here, the node
//! asks the application for its version now and then, and publishes that if it is new. A version below one that clients
//! already had means that the state was restored or made again.

use std::{mem::take, sync::Arc, time::Duration};

use tracing::Span;

use super::ClusterLookup;
use crate::{
    api::session::ClusterHandle,
    hub::{RequestCopy, Requester, shared_state::ClientLoader},
    id::{SessionId, TopicName},
    proto::Core,
    server,
};

/// For how many readers one check asks, if the application refuses them.
const MAX_REFUSED: usize = 32;

/// The result of a check.
#[derive(Clone, Copy, Eq, PartialEq)]
enum VersionCheck {
    Version(u64),
    /// The application has refused every reader, perhaps because the state is deleted.
    Refused,
}

impl ClusterLookup {
    /// Records that a channel has a new client, and starts the periodic version check if its shared state has none yet.
    pub(super) fn watch_version(self: &Arc<Self>, topic: &TopicName, client: &Requester) {
        let Some(every) = self.hub.gate().states.interval(topic) else { return };
        let client = server::lasting_copy(client, RequestCopy::WithCredentials);
        let mut watched = self.hub.gate().states.watched.lock();
        let is_new = !watched.contains_key(topic);
        watched.entry(topic.clone()).or_default().new_client = Some(client);
        drop(watched);
        if is_new {
            let (directory, topic) = (Arc::clone(self), topic.clone());
            self.clients.spawn(Span::none(), async move {
                if directory.hub.gate().channels.has_map(&topic) {
                    directory.clients.until_cancelled(directory.check_map(&topic, every)).await;
                } else {
                    directory
                        .clients
                        .until_cancelled(directory.check_versions(&topic, every))
                        .await;
                }
            });
        }
    }

    /// Checks the version of a topic's shared state periodically, to find changes that nobody has published. Ends once
    /// the topic has no clients here.
    ///
    /// Publishes the version if it is new, and a reset if it is lower than one that was published or served to a
    /// client. If the application refuses every reader, invalidates the state.
    async fn check_versions(self: &Arc<Self>, name: &TopicName, interval: Duration) {
        let Ok(topic) = ClusterHandle::new(Arc::clone(self)).topic(name) else { return };
        let mut last_announced = None;
        let mut highest_served = 0;
        let mut last_failed_reader = None;
        loop {
            tokio::time::sleep(interval).await;
            let skipped = None;
            let has_reader = self.hub.read(|core| next_reader(core, name, skipped)).is_some();
            let new_client = {
                let mut watched = self.hub.gate().states.watched.lock();
                let activity = watched.entry(name.clone()).or_default();
                let new_client = activity.new_client.take();
                if new_client.is_none() && !has_reader {
                    watched.remove(name);
                    return;
                }
                if activity.is_unversioned {
                    continue;
                }
                highest_served = take(&mut activity.served).max(highest_served);
                new_client
            };
            let published = || self.hub.read(|core| published_version(core, name));
            let highest_known = highest_served.max(published());
            let checked = match new_client.filter(|_| !has_reader) {
                Some(client) => self.load_version_as_moved_reader(name, interval, &client).await,
                None => self.load_version_as_reader(name, interval, &mut last_failed_reader).await,
            };
            let Some(checked) = checked else { continue };
            let publish_result = match checked {
                VersionCheck::Version(version) if version < highest_known => {
                    topic.publish_reset(version).await
                }
                _ if Some(checked) == last_announced => continue,
                VersionCheck::Refused => topic.invalidate().await,
                // The later change shows clients what they lack.
                VersionCheck::Version(version) if version < published() => {
                    last_announced = None;
                    continue;
                }
                VersionCheck::Version(version) => topic.publish_version(version).await,
            };
            if publish_result.is_ok() {
                last_announced = Some(checked);
                highest_served = 0;
            }
        }
    }

    /// Loads the version on behalf of one of the topic's readers. If the application refuses a reader, tries the next.
    /// `last_failed_reader` holds the last reader that failed, so that the next check continues after it.
    ///
    /// Returns `Refused` if the application has refused all readers that were tried. Returns `None` if no reader could
    /// be tried, the load failed temporarily, or the state has no version.
    async fn load_version_as_reader(
        &self,
        topic: &TopicName,
        interval: Duration,
        last_failed_reader: &mut Option<SessionId>,
    ) -> Option<VersionCheck> {
        let mut tried = Vec::new();
        let mut checked = None;
        while tried.len() < MAX_REFUSED
            && let Some(reader) =
                self.hub.read(|core| next_reader(core, topic, *last_failed_reader))
            && !tried.contains(&reader)
        {
            tried.push(reader);
            let before = last_failed_reader.replace(reader);
            let Some((requester, _)) = self.requesters.latest(reader) else { continue };
            let loading =
                ClientLoader { hub: &self.hub, requester: &requester, topic, allowed: None };
            match loading.version(interval).await {
                Ok(version) => {
                    *last_failed_reader = before;
                    return version.map(VersionCheck::Version);
                }
                Err(denial) if denial.is_final() => checked = Some(VersionCheck::Refused),
                Err(_) => return None,
            }
        }
        checked
    }

    /// Loads the version on behalf of a client that was here since the last check. A client that polls through a load
    /// balancer changes its node all the time, so each node may find it absent at each check.
    ///
    /// Returns `None` if the topic has no subscribers any more, the load fails, or the state has no version.
    async fn load_version_as_moved_reader(
        &self,
        topic: &TopicName,
        interval: Duration,
        requester: &Requester,
    ) -> Option<VersionCheck> {
        if !self.hub.read(|core| has_subscribers(core, topic)) {
            return None;
        }
        let loading = ClientLoader { hub: &self.hub, requester, topic, allowed: None };
        loading.version(interval).await.ok()?.map(VersionCheck::Version)
    }
}

fn has_subscribers(core: &Core, topic: &TopicName) -> bool {
    let topics = core.replica().topics();
    topics.find(topic).is_some_and(|key| !topics.get(key).members.is_empty())
}

fn published_version(core: &Core, topic: &TopicName) -> u64 {
    let topics = core.replica().topics();
    topics.find(topic).map_or(0, |key| topics.get(key).log.version.0)
}

/// Returns the first admitted reader of a topic that is connected to this node and has an id above `skipped`. If there
/// is none above, starts again at the lowest id. `None` if the topic has no such reader.
fn next_reader(core: &Core, topic: &TopicName, skipped: Option<SessionId>) -> Option<SessionId> {
    let topics = core.replica().topics();
    let members = topics.get(topics.find(topic)?).members.keys().copied();
    let mut here = members
        .filter(|&session| {
            core.attachment_of(session).is_some() && core.is_admitted(session, topic)
        })
        .peekable();
    let first = *here.peek()?;
    Some(here.find(|&session| Some(session) > skipped).unwrap_or(first))
}
