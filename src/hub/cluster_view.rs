//! Sends clients the list of the cluster's nodes, and each change of it.

use std::{sync::Arc, time::Duration};

use parking_lot::RwLock;

use super::Hub;
use crate::proto::{
    AttachmentKey, ClientLocation, PublicUrls, Roster,
    wire::postman::{ClusterView, FromNode},
};

/// How many clients receive a change before each pause. When a peer has died, its clients are more urgent.
const CLIENTS_AT_ONCE: usize = 100;
const PAUSE: Duration = Duration::from_millis(20);

impl Hub {
    pub(crate) fn public_urls(&self) -> &RwLock<PublicUrls> {
        &self.public_urls
    }

    /// Returns the list of nodes for a client at `location`, and subscribes the client to later changes.
    pub(crate) fn subscribe_cluster_view(
        &self,
        key: AttachmentKey,
        location: ClientLocation,
    ) -> Option<ClusterView> {
        self.locked(|state| state.slots.get_mut(&key).map(|slot| slot.location = Some(location)));
        self.public_urls.read().view(location)
    }

    /// Applies a new roster, and sends the new list of nodes to each client whose list has changed.
    ///
    /// The roster lists the cluster's nodes. The list that a client gets depends on its network location. Clients are
    /// updated in groups, with a pause after each.
    ///
    /// A *view* here is that list. Each client's encoded copy waits in its slot, the hub's record of its connection.
    pub(crate) async fn broadcast_cluster_view(&self, roster: &Roster) {
        let before = self.public_urls.read().clone();
        let may_stop = self.read(|core| core.may_stop_with(roster.members().len()));
        self.public_urls.write().handle_roster(roster, may_stop);
        for location in ClientLocation::ALL {
            let view = self.public_urls.read().view(location);
            let Some(view) = view.filter(|view| before.view(location).as_ref() != Some(view))
            else {
                continue;
            };
            let frame: Arc<str> = FromNode::Cluster(view).encode().into();
            let keys: Vec<_> = self.locked(|state| {
                let slots = state.slots.iter().filter(|(_, slot)| slot.location == Some(location));
                slots.map(|(key, _)| *key).collect()
            });
            for keys in keys.chunks(CLIENTS_AT_ONCE) {
                for &key in keys {
                    let frame = Some(Arc::clone(&frame));
                    self.change_slot(key, |slot| slot.view.get_or_insert_default().cluster = frame);
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}
