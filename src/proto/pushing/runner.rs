//! Who runs a push. Only the owner of a session begins a push, but the session may move while the handler runs.
//!
//! ```text
//!             begin             the handler returns: Handled
//!   waiting --------> running ------------------------------> done
//!      ^                 |
//!      +-----------------+
//!       the runner resigns, or is lost
//! ```
//!
//! An owner names the runner to the next one, in [`Released`](crate::proto::Released). That node begins no push of the
//! session while this one is running.

use serde::{Deserialize, Serialize};

use crate::id::{MessageId, NodeId, PushKey};

/// One run of a push: the node that has begun it, and the end of that node's journal at that moment.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(transparent)]
pub(crate) struct Runner(pub(in crate::proto) MessageId);

impl Runner {
    pub(in crate::proto) fn node(self) -> NodeId {
        self.0.origin
    }

    /// Returns the key that the runner records as handled if it leaves the push to another node. So the session's inbox
    /// carries that news, also in snapshots and through nodes of earlier versions.
    pub(in crate::proto) fn resignation(self) -> PushKey {
        PushKey::Named(format!("resigned:{}", self.0).into())
    }
}
