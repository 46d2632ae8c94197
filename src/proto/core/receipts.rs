//! Reports to callers how safely a message is stored, now or [later](crate::proto::Verdict).

use crate::{
    id::MessageId,
    proto::{Core, WatchKey},
};

impl Core {
    /// Watches a message until every recipient has it or is gone, or until the message is gone.
    pub fn watch_settled(&mut self, id: MessageId) -> WatchKey {
        self.watches.watch_settled(id, &mut self.replica)
    }

    /// Watches a message until this many other live nodes have stored it, or all of them if there are fewer.
    pub fn watch_stored(&mut self, id: MessageId, nodes: usize) -> WatchKey {
        let key = self.watches.watch_stored(id, nodes, &self.peers);
        if id.origin == self.id && self.watches.awaits_nodes(key) {
            self.peers.await_copies(nodes, self.replica.applied());
        }
        key
    }

    /// Watches a message until it is on this node's disk.
    pub fn watch_durable(&mut self, id: MessageId) -> WatchKey {
        self.watches.watch_durable(id, (id.origin == self.id).then_some(&self.disk))
    }

    /// Removes a watch, and its result if that was not fetched yet.
    pub fn unwatch(&mut self, key: WatchKey) {
        self.watches.unwatch(key, &mut self.replica);
    }

    /// Returns how many other live nodes have stored a message, as far as this node has heard.
    pub fn stored_on(&self, id: MessageId) -> usize {
        self.peers.storing(id).count()
    }

    /// Returns whether a message of this node's own journal is on its disk.
    pub fn is_on_disk(&self, id: MessageId) -> bool {
        id.origin == self.id && self.disk.has(id.seq)
    }
}
