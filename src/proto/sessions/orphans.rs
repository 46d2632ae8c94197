//! The pace at which a node adopts the sessions of dead nodes.
//!
//! A node that is taken for dead may only be slow, or cut off for a moment. It then claims back each session that
//! was adopted, and these operations make it slower still. So only a few sessions are adopted at once. The others
//! wait for [`DOUBT_FOR`], in which most of their clients reconnect anyway if the node is really dead.
//!
//! A client may claim its session on another node just as this one adopts it. So the pushes of an adopted session wait until
//! the peers know of the adoption. By then the client's node has named the push that it runs.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use crate::{
    id::{NodeId, SessionId},
    proto::{Stamp, replication::peers::Peers},
};

/// How long the death of a node that did not say goodbye is in doubt.
pub(in crate::proto) const DOUBT_FOR: Duration = Duration::from_secs(5);

/// The search for sessions to adopt, which goes through all sessions in slices.
#[derive(Debug, Default)]
pub(crate) struct Orphans {
    /// When the next slice is due, and the session after which it begins.
    search: Option<(Instant, Option<SessionId>)>,
    /// For each death in doubt: until when, and how many more sessions may be adopted before that.
    doubts: BTreeMap<NodeId, (Instant, usize)>,
    /// The claim of the latest adoption, until the peers know it.
    pub(in crate::proto) unconfirmed: Option<Stamp>,
}

impl Orphans {
    /// Notes a death that may be false. Only `few` sessions of that node are adopted for now.
    pub(crate) fn doubt(&mut self, node: NodeId, few: usize, now: Instant) {
        self.doubts.retain(|_, (until, _)| now < *until);
        self.doubts.insert(node, (now + DOUBT_FOR, few));
    }

    /// Returns whether a session of the dead `owner` may be adopted now, and counts it if so.
    pub(crate) fn admit(&mut self, owner: NodeId, now: Instant) -> bool {
        match self.doubts.get_mut(&owner).filter(|(until, _)| now < *until) {
            Some((_, 0)) => return false,
            Some((_, left)) => *left -= 1,
            None => {}
        }
        true
    }

    /// Returns whether `claim` may be an adoption to which a peer has made a rival.
    pub(crate) fn may_have_rival(&self, claim: Stamp, peers: &Peers) -> bool {
        self.unconfirmed.is_some() && !is_known(claim, peers)
    }

    /// Returns true once, when the peers have learned of all adoptions.
    pub(crate) fn take_confirmed(&mut self, peers: &Peers) -> bool {
        self.unconfirmed.take_if(|claim| is_known(*claim, peers)).is_some()
    }

    /// Schedules the next slice of the search: the one after a session, or the first.
    pub(crate) fn search(&mut self, after: Option<SessionId>, due: Instant) {
        self.search = Some((due, after));
    }

    /// Takes the next slice if it is due, and returns the session after which it begins.
    pub(crate) fn take_due(&mut self, now: Instant) -> Option<Option<SessionId>> {
        self.search.take_if(|(due, _)| *due <= now).map(|(_, after)| after)
    }

    /// Returns when the next slice is due, if a search is under way.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.search.map(|(due, _)| due)
    }
}

fn is_known(claim: Stamp, peers: &Peers) -> bool {
    peers.live().all(|peer| !peer.linked || claim.is_known_at(&peer.have))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[expect(clippy::disallowed_methods, reason = "some instant to count from")]
    fn only_a_few_sessions_are_adopted_while_a_death_is_in_doubt() {
        let (mut orphans, now) = (Orphans::default(), Instant::now());
        let [doubted, left] = [1, 2].map(NodeId::from_bits);
        orphans.doubt(doubted, 2, now);
        assert_eq!([(); 3].map(|()| orphans.admit(doubted, now)), [true, true, false]);
        assert!(orphans.admit(left, now));
        assert!(orphans.admit(doubted, now + DOUBT_FOR));
    }
}
