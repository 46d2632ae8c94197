//! The interface to the protocol that finds out which members are alive.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::Future,
    net::SocketAddr,
    sync::Arc,
};

use bytes::Bytes;
use tokio::sync::watch;

use crate::{
    id::NodeId,
    proto::{Announcement, licensing::Papers},
};

/// The announcements of the members, including this node.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(crate) struct News {
    /// The announcements of the live members.
    pub(crate) told: BTreeMap<NodeId, Arc<Announcement>>,
    /// The licence claims and tokens of the live members that have a node limit.
    pub(crate) papers: BTreeMap<NodeId, Papers>,
    /// The members that have announced that they leave.
    pub(crate) left: BTreeSet<NodeId>,
}

/// Knows which members of the cluster are alive, by exchanging messages with some of them.
///
/// It has no socket. The messages that it sends leave through a channel, each with the address that a member
/// advertises. The messages that arrive are passed to [`handle`](Self::handle).
pub(crate) trait Membership: Send + Sync + 'static {
    /// Why a message is refused.
    type Refusal: std::error::Error + Send + Sync + 'static;

    /// Begins to exchange messages with the member at `addr`, since there is a link to it now.
    fn meet(&self, addr: SocketAddr);

    /// Handles a message from the member `from`, which advertises `from_addr`.
    ///
    /// # Errors
    ///
    /// The message breaks the rules, or too many wait. Nothing was changed. The peer repeats
    /// whatever matters, so the message may be forgotten.
    fn handle(
        &self,
        from_addr: SocketAddr,
        from: NodeId,
        bytes: Bytes,
    ) -> Result<(), Self::Refusal>;

    /// Returns the live members, including this node, with the addresses that they advertise.
    fn members(&self) -> watch::Receiver<BTreeMap<NodeId, SocketAddr>>;

    /// Returns what members announce about themselves. It is at least as new as [`members`](Self::members).
    fn news(&self) -> watch::Receiver<News>;

    /// Sets what this node announces about itself from now on.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, some of it may not be sent.
    fn announce(&self, announcement: &Announcement) -> impl Future<Output = ()> + Send;

    /// Sets what this node announces about licences from now on.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, some of it may not be sent.
    fn present(&self, papers: &Papers) -> impl Future<Output = ()> + Send;

    /// Announces that this node leaves, and waits until the others know, a moment at most.
    ///
    /// # Cancel safety
    ///
    /// Once the future was polled, the others learn of it in time, even if it is dropped.
    fn leave(&self) -> impl Future<Output = ()> + Send;
}
