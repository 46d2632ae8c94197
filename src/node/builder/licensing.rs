//! The settings that limit the number of nodes.

use std::{num::NonZeroU32, path::PathBuf};

use super::Builder;
use crate::license::{IfFull, License, PublicKey};

impl Builder {
    /// Gives this node a licence, which limits the number of active nodes. Defaults to none.
    ///
    /// Once the node has a seat, its licence applies to all nodes that trust the vendor. Of those that are in force, the one that was
    /// [issued](crate::Grant::issued_ms) last applies. Licences are not added up.
    ///
    /// Each node that takes clients holds one of the licence's seats. A node that drains or has died holds none. So
    /// during a partition, each side can fill all seats. The nodes that came last give way 30 s after it has healed: see
    /// [`Node::ended`](crate::Node::ended). Peers disconnect a node that ignores its limit.
    ///
    /// Neither a smaller licence nor an expiry stops a running node. After the days of grace, new nodes start only
    /// within `max_unlicensed_nodes`, or as the first of a cluster. Nodes warn from 30 days before the end.
    ///
    /// A node takes its seat only once it has found its cluster and [`min_nodes`](Self::min_nodes). That usually adds
    /// two or three seconds to its start. If the search takes more than four, [`start`](Self::start) returns a node
    /// that is not ready, and `Node::ended` reports a refusal.
    pub fn license(mut self, license: License) -> Self {
        self.mesh.licensing.licenses = vec![license];
        self.mesh.licensing.file = None;
        self
    }

    /// Gives this node the licences in a file, in place of a [`license`](Self::license). The node verifies them with
    /// the keys of [`max_unlicensed_nodes`](Self::max_unlicensed_nodes).
    ///
    /// The file may hold several licences, such as the current one and its renewal. The node reads it again within five
    /// seconds of a change.
    pub fn license_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.mesh.licensing.file = Some(path.into());
        self
    }

    /// Sets how many nodes may be active in a cluster in which no node has a licence of one of `vendors`.
    /// The application contains the public keys of these vendors. One node may always be active. Defaults
    /// to any number: a node with neither this setting nor a [`license`](Self::license) has no limit, and
    /// other nodes do not count it.
    pub fn max_unlicensed_nodes(
        mut self,
        nodes: u32,
        vendors: impl IntoIterator<Item = PublicKey>,
    ) -> Self {
        self.mesh.licensing.unlicensed = Some(NonZeroU32::new(nodes).unwrap_or(NonZeroU32::MIN));
        self.mesh.licensing.vendors.extend(vendors);
        self
    }

    /// Sets whether the node runs as a standby if no licensed seat is free, instead of failing. Defaults to false.
    ///
    /// A standby is a member that keeps a copy of everything, and has no clients. [`start`](Self::start) returns it as
    /// any other node. `/healthz` says why it is not ready. It takes the seat of the next node that drains or dies.
    /// A node that has to give way after a partition becomes a standby again.
    ///
    /// If such a node is the last one and has no [`store`](Self::store), its [drain](crate::Node::drain) waits for a
    /// successor, as long as its pace allows. So a deploy with one seat keeps the messages and sessions.
    pub fn wait_for_seat(mut self, waits: bool) -> Self {
        self.mesh.licensing.if_full = if waits { IfFull::Wait } else { IfFull::Fail };
        self
    }
}
