//! [`Receipt`], which reports what becomes of a published message.
//!
//! A *dry run* is a call of `ready` or `disconnect` for a client without a session. It publishes nothing, so its
//! receipts have nothing to wait for. Neither have those of messages that join a transaction.

use std::{fmt, sync::Arc};

use thiserror::Error;

use crate::{
    hub::Hub,
    id::{MessageId, Seq},
    proto::{Ending, Fate, Level, Verdict},
};

/// A handle to a published message, which reports what becomes of it. Cheap to clone.
///
/// [`Topic::publish`](crate::Topic::publish) returns a receipt as proof that this node has the message.
/// [`Node::receipt`](crate::Node::receipt) makes one from a message's id, on any node.
#[derive(Clone)]
pub struct Receipt {
    id: MessageId,
    hub: Arc<Hub>,
}

impl Receipt {
    pub(crate) fn new(id: MessageId, hub: Arc<Hub>) -> Self {
        Self { id, hub }
    }

    /// Returns the receipt of a message that a [dry run](crate::hub::DryRun) has not published.
    pub(crate) fn of_dry_run(hub: Arc<Hub>) -> Self {
        Self { id: MessageId::new(hub.id(), NEVER), hub }
    }

    fn is_of_dry_run(&self) -> bool {
        self.id.seq == NEVER
    }

    /// Returns the message's id, which is the same on every node, for ever.
    pub fn id(&self) -> MessageId {
        self.id
    }

    /// Waits until `nodes` other nodes have stored the message, or all that can be reached.
    ///
    /// If fewer nodes are alive than asked for, this does not wait for more, and [`Stored::short`] is true.
    /// A node that has stopped answering counts as alive until the others notice, within two seconds.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn stored(&self, nodes: usize) -> Stored {
        if self.is_of_dry_run() {
            return Stored { nodes: 0, short: false, level: Level::Local };
        }
        let verdict = self.hub.watch(|core| core.watch_stored(self.id, nodes)).await;
        let (now, is_on_disk) =
            self.hub.with(|core, _| (core.stored_on(self.id), core.is_on_disk(self.id)));
        let (others, short) = match verdict {
            Some(Verdict::Stored { nodes, short, .. }) => (nodes, short),
            _ => (now, now < nodes), // The node has ended.
        };
        Stored { nodes: others, short, level: Level::of(others, is_on_disk) }
    }

    /// Waits until the message, which this node published, is on this node's disk. Then it survives even
    /// the death of all nodes at once.
    ///
    /// # Errors
    ///
    /// [`NoDisk`] if this node has no store, if its store has failed, or if another node published the
    /// message. The message is in memory, here and on other nodes; waiting does not help.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn durable(&self) -> Result<(), NoDisk> {
        if self.is_of_dry_run() {
            return Ok(());
        }
        match self.hub.watch(|core| core.watch_durable(self.id)).await {
            Some(Verdict::OnDisk) => Ok(()),
            _ => Err(NoDisk),
        }
    }

    /// Waits until every recipient session has received the message or ended, or until the message is
    /// dropped. Returns which of these happened.
    ///
    /// A session whose client is away counts until it is closed: after two minutes, unless the client comes
    /// back.
    ///
    /// Returns `None` if this node does not know the outcome: it has been shut down, it never had the
    /// message, or it dropped the message too long ago to have a record. [`report`](Self::report)
    /// distinguishes these cases.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn settled(&self) -> Option<Ending> {
        if self.is_of_dry_run() {
            return Some(Ending::Acknowledged);
        }
        match self.hub.watch(|core| core.await_settled(self.id)).await {
            Some(Verdict::Settled(ending)) => ending,
            _ => None,
        }
    }

    /// Returns what became of the message, as far as this node can tell at this moment.
    ///
    /// The call looks at every session of the message's topic. A page may confirm up to 6 s late, unless
    /// [`settled`](Self::settled) waits for it.
    pub fn report(&self) -> MessageReport {
        self.hub.with(|core, _| {
            let nodes = core.stored_on(self.id);
            let level = Level::of(nodes, core.is_on_disk(self.id));
            MessageReport { nodes, level, fate: core.view().fate(self.id) }
        })
    }
}

/// A number that no operation has.
const NEVER: Seq = Seq::new(u64::MAX);

impl fmt::Debug for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Receipt").field(&self.id).finish()
    }
}

/// How widely a message is replicated, and its storage level.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Stored {
    /// How many other live nodes have stored the message.
    pub nodes: usize,
    /// Whether fewer nodes have stored the message than were asked for, because there are no more.
    pub short: bool,
    /// How safely the message is stored, given the number of `nodes` that have it.
    pub level: Level,
}

/// What became of a message, as far as one node can tell at a moment.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct MessageReport {
    /// How many other live nodes have stored the message, as far as this node has heard.
    pub nodes: usize,
    /// How safely the message is stored. Only a message that this node published can have [`Level::Disk`].
    pub level: Level,
    /// What became of the message on this node.
    pub fate: Fate,
}

/// The error of [`Receipt::durable`]: this node has no store, its store has failed, or another node
/// published the message. The message is in memory, here and on other nodes. Waiting does not help; a node
/// with a [store](crate::Builder::store) does.
#[derive(Clone, Copy, Eq, Error, PartialEq)]
#[error(
    "not on disk here: this node has no working store, or another node published the message; it is in memory"
)]
#[non_exhaustive]
pub struct NoDisk;

debug_as_sentence!(NoDisk);
