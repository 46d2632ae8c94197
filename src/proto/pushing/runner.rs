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
//! A node names its run in its handover, and in its answers to [queries](super::fence). The owner begins no push of that
//! queue while that run lasts. If the runner is lost, the owner asks all peers, because one may know that the run has ended.

use std::time::Instant;

use serde::{Deserialize, Serialize};

use crate::{
    id::{MessageId, NodeId, PushKey},
    proto::{Inbox, membership::liveness::Liveness, wire::marks::CallMark},
};

/// One run of a push: the node that has begun it, and a number that the node uses only once.
#[derive(Clone, Copy, Debug, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
#[serde(transparent)]
pub(crate) struct Runner(pub(crate) MessageId);

/// The pushes of one session that handlers are running.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(transparent)]
pub(crate) struct Running(pub(crate) Vec<(PushKey, Runner)>);

impl Running {
    pub(crate) fn merge(&mut self, other: Self) {
        self.0.extend(other.0);
        self.0.sort_unstable();
        self.0.dedup();
    }

    /// Drops the runs that have ended: the push is handled, or its runner is not a live peer or has resigned.
    pub(super) fn retain_live(&mut self, inbox: &Inbox, liveness: &Liveness, now: Instant) {
        self.0.retain(|(key, runner)| {
            let is_open = inbox.open().any(|push| push.key == *key);
            is_open
                && liveness.is_live(runner.0.origin)
                && !inbox.has(&CallMark::Resigned(*runner).key(), now)
        });
    }

    /// Returns whether one of the runners is a peer that is no longer live.
    pub(crate) fn has_lost_runner(&self, liveness: &Liveness) -> bool {
        self.0.iter().any(|(_, runner)| liveness.is_lost(runner.0.origin))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The former owners of a session that may have begun one of its pushes. The beginning of a run is not journaled.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct PossibleRunners {
    /// The node that has accepted the push. It is kept apart, so that most pushes allocate nothing.
    first: Option<NodeId>,
    later: Vec<NodeId>,
}

impl PossibleRunners {
    pub(super) fn new(first: NodeId) -> Self {
        Self { first: Some(first), later: Vec::new() }
    }

    pub(super) fn insert(&mut self, node: NodeId) {
        if self.first != Some(node) && !self.later.contains(&node) {
            self.later.push(node);
        }
    }

    pub(super) fn retain(&mut self, keeps: impl Fn(NodeId) -> bool) {
        self.first.take_if(|node| !keeps(*node));
        self.later.retain(|&node| keeps(node));
    }

    pub(crate) fn is_any_lost(&self, liveness: &Liveness) -> bool {
        self.first.iter().chain(&self.later).any(|&node| liveness.is_lost(node))
    }
}
