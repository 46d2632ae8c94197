//! Lets the clients of a map check their copies.
//!
//! Events and loads keep a copy right, except around a crash. Then a client may have a write that has died with its
//! node, or miss one that returns from a disk. So each node sends its clients the map's checksum now and then.

use std::{sync::Arc, time::Duration};

use super::ClusterLookup;
use crate::{id::TopicName, proto::wire::maps::Checksum};

impl ClusterLookup {
    /// Sends the checksum of a topic's map to the clients that follow it here, until there are none. While neither the
    /// map nor its clients change, the pauses double.
    pub(super) async fn check_map(self: &Arc<Self>, topic: &TopicName, interval: Duration) {
        let mut last_checksum = None;
        let mut quiet_rounds = 0_u64;
        loop {
            tokio::time::sleep(interval).await;
            let has_followers = self.hub.read(|core| !core.map_followers(topic).is_empty());
            let has_new_client = {
                let mut watched = self.hub.gate().states.watched.lock();
                let new_client =
                    watched.get_mut(topic).and_then(|activity| activity.new_client.take());
                if new_client.is_none() && !has_followers {
                    watched.remove(topic);
                    return;
                }
                new_client.is_some()
            };
            let checksum = self.checksum_of(topic);
            let has_changed = std::mem::replace(&mut last_checksum, checksum) != checksum;
            quiet_rounds = if has_changed || has_new_client { 1 } else { quiet_rounds + 1 };
            if quiet_rounds.is_power_of_two() {
                self.send_checksum(topic, checksum);
            }
        }
    }

    /// Returns `None` for a table whose events are still under way.
    fn checksum_of(&self, topic: &TopicName) -> Option<Checksum> {
        #[cfg(feature = "tables")]
        if self.hub.gate().channels.has_table(topic) {
            return self.tables.get()?.settled_checksum(topic);
        }
        Some(self.hub.read(|core| core.replica().maps().size_of(topic).checksum))
    }

    fn send_checksum(&self, topic: &TopicName, checksum: Option<Checksum>) {
        if !self.hub.gate().channels.has_table(topic) {
            self.hub.with(|core, now| core.send_map_checksum(topic, now));
        } else if let Some(checksum) = checksum {
            self.hub.with(|core, now| core.send_checksum(topic, checksum, now));
        }
    }
}
