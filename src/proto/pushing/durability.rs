//! How safely a message must be stored before it counts as accepted, and what happens to slow
//! clients.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::id::PushKey;

/// How safely a node stores what it has done, before it says "ok": before it acknowledges or answers a call, and before
/// `emit` and `set` return.
///
/// Except with [`Local`](Self::Local), a node that has a [store](crate::Builder::store) also waits for its disk and
/// theirs, and accepts nothing while that has failed.
///
/// There may be too few peers, or they may still be catching up. The node then goes on as soon as that is certain, which
/// takes two seconds. Only [`Strict`](Self::Strict) makes no such exception.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum Durability {
    /// Only in the memory of this node, which waits for nothing. What it has answered is lost if it dies just then, and a
    /// `get` on another node may miss an answered `set`.
    Local,
    /// On this many further nodes. The default is one.
    Replicated(usize),
    /// The same as the default, but the node warns if it has no store.
    Disk,
    /// In the memory of this many further nodes, and never of fewer. A node that has too few peers accepts no
    /// pushes, sends the clients that push to other nodes, and answers its health check with 503.
    Strict(usize),
}

impl Durability {
    /// Returns how many peers must store a push, if the cluster has that many.
    pub(crate) const fn peers(self) -> usize {
        match self {
            Self::Local => 0,
            Self::Replicated(wanted) | Self::Strict(wanted) => wanted,
            Self::Disk => 1,
        }
    }
}

impl Default for Durability {
    fn default() -> Self {
        Self::Replicated(1)
    }
}

/// How safely a push is stored.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Hash, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Level {
    /// One node has it in memory.
    Local,
    /// Other nodes have it in memory, too.
    Replicated,
    /// At least the disk of the node that accepted it has it.
    Disk,
}

impl Level {
    /// Returns the level of what so many `peers` have.
    pub(crate) fn of(peers: usize, is_on_disk: bool) -> Self {
        match peers {
            _ if is_on_disk => Self::Disk,
            0 => Self::Local,
            _ => Self::Replicated,
        }
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Local => "local",
            Self::Replicated => "replicated",
            Self::Disk => "disk",
        })
    }
}

/// The treatment of a connected client that reads too slowly, once a limit drops a message that it
/// was to get. The client is notified of the gap in either case.
///
/// Each client has a send buffer. A batch is up to 256 messages or 64 KiB, or a single larger message.
///
/// - A WebSocket buffers 256 KiB and one batch.
/// - An event stream, a streamed response or a long poll buffers one batch.
/// - gRPC buffers one batch for each topic.
/// - A bare WebSocket has two buffers, each of 64 KiB or one message. Senders wait when both are full.
///
/// Linux buffers another 128 KiB of unsent data. Over HTTP/2, a client that answers pings stays connected even if it
/// does not read its event stream.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub enum SlowConsumers {
    /// The client stays connected, and is notified of a gap when it reads again. This is the
    /// default.
    #[default]
    Gap,
    /// The connection is closed with [`CloseCode::SlowConsumer`](crate::proto::CloseCode::SlowConsumer).
    /// The client is notified of the gap once it has come back.
    ///
    /// A gRPC stream ends with `UNAVAILABLE`, an event stream ends, and a polling client counts as disconnected. The
    /// session survives, with `Detachment::Slow`. A client that has stopped reading may not get the close code.
    Close,
}

/// An acknowledgement: a push is stored and need not be sent again.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct StoredPush {
    /// The client's key for the push.
    pub key: PushKey,
    /// How safely it is stored.
    pub level: Level,
    /// The number of nodes that have stored it, as far as this one has heard. This node is included.
    pub nodes: usize,
}
