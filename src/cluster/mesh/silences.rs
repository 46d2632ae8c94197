//! Finds the links that stay silent after gossip has given up their peers.
//!
//! QUIC ends a silent connection after its idle timeout, but never before three round trips. A queue on the link, or a
//! pause of this process, can stretch those to half a minute. A dead node would keep its sessions for all that time.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use crate::id::NodeId;

/// For each suspected peer, how many datagrams it has sent, and since when that number has stood still.
#[derive(Debug, Default)]
pub(super) struct Silences(BTreeMap<NodeId, (u64, Instant)>);

impl Silences {
    /// Takes the number of datagrams from each suspected peer. Returns the peers that have sent none for `limit`.
    pub(super) fn observe(
        &mut self,
        suspects: impl Iterator<Item = (NodeId, u64)>,
        limit: Duration,
        now: Instant,
    ) -> Vec<NodeId> {
        let before = std::mem::take(&mut self.0);
        for (node, datagrams) in suspects {
            let unchanged = before.get(&node).filter(|(earlier, _)| *earlier == datagrams);
            self.0.insert(node, unchanged.copied().unwrap_or((datagrams, now)));
        }
        let silent = self.0.iter().filter(|(_, (_, since))| now >= *since + limit);
        silent.map(|(&node, _)| node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::clock;

    #[test]
    fn a_datagram_or_the_end_of_the_suspicion_begins_the_count_again() {
        let (node, start) = (NodeId::from_bits(1), clock::now());
        let mut silences = Silences::default();
        let mut is_silent = |second, datagrams: Option<u64>| {
            let suspects = datagrams.map(|datagrams| (node, datagrams)).into_iter();
            let now = start + Duration::from_secs(second);
            silences.observe(suspects, Duration::from_secs(2), now) == [node]
        };
        assert!(!is_silent(0, Some(5)));
        assert!(!is_silent(2, Some(6)));
        assert!(!is_silent(3, None));
        assert!(!is_silent(4, Some(6)));
        assert!(!is_silent(5, Some(6)));
        assert!(is_silent(6, Some(6)));
    }
}
