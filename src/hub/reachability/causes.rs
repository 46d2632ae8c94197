//! What a node knows about why an address does not answer. That decides whether it warns, and what it advises.

use std::{net::SocketAddr, time::Instant};

use super::Links;
use crate::{id::NodeId, proto::SmallMap};

/// How many addresses are remembered. At the limit, the oldest cause is forgotten.
const MAX_ADDRESSES: usize = 1_024;

/// The known cause for each address, and since when it holds. An answer from the address ends it.
#[derive(Debug, Default)]
pub(super) struct Causes(SmallMap<SocketAddr, (Cause, Instant)>);

/// Why an address does not answer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Cause {
    /// Its node has said goodbye.
    Left,
    /// Its node was a member, so the secret and the ports were right. Then it crashed, or the network failed.
    Silent(NodeId),
    /// The handshake with its node fails.
    Rejected,
    /// Its node is too old for a link.
    Outdated,
}

impl Causes {
    /// Records why each address that answered `before` no longer does: its node has gone silent, or has left with a
    /// goodbye. Forgets the causes of addresses that answer again.
    pub(super) fn handle_links(&mut self, before: &Links, links: &Links, now: Instant) {
        for (&addr, &node) in &before.answered {
            if !links.answered.contains_key(&addr) {
                self.note(addr, Cause::Silent(node), now);
            }
        }
        // A member may be gone before it had a link to this node.
        for (&node, &addr) in &before.members {
            let was_linked = before.answered.values().any(|peer| *peer == node);
            if !was_linked && !links.members.contains_key(&node) {
                self.note(addr, Cause::Silent(node), now);
            }
        }
        // A goodbye may arrive after the end of the link.
        for (cause, _) in self.0.values_mut() {
            if matches!(cause, Cause::Silent(node) if links.left.contains(node)) {
                *cause = Cause::Left;
            }
        }
        for (&addr, &node) in &links.vacated {
            if self.get(addr).is_none_or(|cause| cause == Cause::Silent(node)) {
                self.note(addr, Cause::Left, now);
            }
        }
        self.0.retain(|addr, _| !links.answered.contains_key(addr));
    }

    /// Records why an address does not answer. Beyond `MAX_ADDRESSES`, forgets the oldest record.
    pub(super) fn note(&mut self, addr: SocketAddr, cause: Cause, now: Instant) {
        self.0.insert(addr, (cause, now));
        if self.0.len() > MAX_ADDRESSES
            && let Some((&oldest, _)) = self.0.iter().min_by_key(|(_, (_, since))| *since)
        {
            self.0.remove(&oldest);
        }
    }

    pub(super) fn get(&self, addr: SocketAddr) -> Option<Cause> {
        self.0.get(&addr).map(|(cause, _)| *cause)
    }

    /// Returns the latest cause for any of the addresses of one peer.
    pub(super) fn of_any_address(&self, addrs: &[SocketAddr]) -> Option<Cause> {
        let known = addrs.iter().filter_map(|addr| self.0.get(addr));
        known.max_by_key(|(_, since)| *since).map(|(cause, _)| *cause)
    }

    /// Returns the nodes that have gone silent, each with an address and the time.
    pub(super) fn silent(&self) -> SmallMap<NodeId, (SocketAddr, Instant)> {
        let silent = self.0.iter().filter_map(|(&addr, &(cause, since))| match cause {
            Cause::Silent(node) => Some((node, (addr, since))),
            Cause::Left | Cause::Outdated | Cause::Rejected => None,
        });
        silent.collect()
    }
}
