//! [`MemberRecords`]: one replicated record for each member of the cluster, so that every node knows who is missing.
//!
//! ```text
//!            it has caught up            a peer sees it die
//!   unknown -----------------> present --------------------> lost ---+
//!                               |   ^       it is alive       |      |  a newcomer takes its place,
//!                               |   +-------------------------+      +-> or an operator dismisses it
//!                               +--------------------------> left ---+
//!                                        it says goodbye
//! ```
//!
//! A member that has left is not missing. Its record keeps its place, so that its successor does not take that of a
//! lost member. Each newcomer takes a place if there is one, so the records never outnumber the cluster at its largest.
//!
//! A member is *unaccounted for* if it is absent, this node has never had a link to it, and nobody has marked it as
//! lost. Then nobody here knows what it did last: see [`Hold`](super::hold::Hold).

use std::{
    collections::BTreeSet,
    net::SocketAddr,
    time::{Duration, Instant},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::liveness::Liveness;
use crate::{
    id::NodeId,
    proto::{RecordKey, Records, SmallMap},
};

/// The records of all members, and this node's part in them.
#[derive(Debug)]
pub(crate) struct MemberRecords {
    own: NodeId,
    /// Each member's record, and when that was last set.
    all: SmallMap<NodeId, (MemberRecord, Instant)>,
    /// What this node has written about itself.
    own_record: Option<MemberRecord>,
    /// The nodes to which this one has had a link.
    met: BTreeSet<NodeId>,
    /// Since when this node has waited for each member that was unaccounted for.
    awaited_since: SmallMap<NodeId, Instant>,
    live_addrs: Vec<SocketAddr>,
}

/// What the cluster remembers of one member.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct MemberRecord {
    pub(crate) address: String,
    /// The member whose place it has taken.
    predecessor: Option<NodeId>,
    /// True if it has started from its predecessor's store.
    has_returned: bool,
    state: Standing,
    /// Higher for a member that has gone later. A newcomer cannot tell that from when it got the records.
    departure: u64,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Standing {
    #[default]
    Present,
    Lost,
    Left,
}

/// A change of a member's record.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum MemberEdit {
    Set(NodeId, MemberRecord),
    /// It loses against a concurrent `Set` or `Remove`.
    Update(NodeId, MemberRecord),
    Remove(NodeId),
}

/// A member that has gone without a goodbye.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct MissingMember {
    pub(crate) id: NodeId,
    pub(crate) address: String,
    pub(crate) since: Instant,
}

impl MemberRecords {
    pub(crate) fn new(own: NodeId) -> Self {
        Self {
            own,
            all: SmallMap::new(),
            own_record: None,
            met: BTreeSet::new(),
            awaited_since: SmallMap::new(),
            live_addrs: Vec::new(),
        }
    }

    /// Reads the record of `node` again, which has changed.
    pub(crate) fn handle_record(&mut self, node: NodeId, records: &Records) {
        let read = records
            .get(&RecordKey::Member(node))
            .and_then(|(record, value)| Some((rmp_serde::from_slice(value).ok()?, record.since)));
        match read {
            Some(member) => self.all.insert(node, member),
            None => self.all.remove(&node),
        };
        if !self.contains(node) {
            self.awaited_since.remove(&node);
        }
    }

    pub(crate) fn handle_live_addrs(&mut self, addrs: &[SocketAddr]) {
        addrs.clone_into(&mut self.live_addrs);
    }

    /// Notes that this node begins to wait for the members that are unaccounted for.
    pub(crate) fn handle_hold(&mut self, liveness: &Liveness, now: Instant) {
        let unaccounted: Vec<_> = self.unaccounted(liveness).map(|(node, _)| node).collect();
        for node in unaccounted {
            self.awaited_since.get_or_insert(node, now);
        }
    }

    pub(crate) fn handle_link(&mut self, peer: NodeId, liveness: &Liveness) {
        self.met.retain(|&node| {
            self.all.contains_key(&node) || liveness.is_live(node) || liveness.is_dead(node)
        });
        self.met.insert(peer);
        self.awaited_since.remove(&peer);
    }

    /// Takes the place of the first of a store's `writers` that has a record.
    pub(crate) fn replace_writer(
        &mut self,
        writers: &[NodeId],
        addr: SocketAddr,
        liveness: &Liveness,
    ) -> Vec<MemberEdit> {
        let has_place = |writer: NodeId| self.all.contains_key(&writer) && liveness.is_lost(writer);
        let Some(&writer) = writers.iter().find(|&&writer| has_place(writer)) else {
            return Vec::new();
        };
        let record = MemberRecord { has_returned: true, ..MemberRecord::new(addr, Some(writer)) };
        self.own_record = Some(record.clone());
        vec![MemberEdit::Set(self.own, record), MemberEdit::Remove(writer)]
    }

    /// Writes this node's record, or corrects it. A node without a predecessor takes a free place of a member that it has
    /// never met. If its predecessor is alive, or a lower id has chosen the same one, it takes any free place.
    pub(crate) fn record_self(&mut self, addr: SocketAddr, liveness: &Liveness) -> Vec<MemberEdit> {
        let mut record = self.own_record.take().unwrap_or_default();
        record.address = addr.to_string();
        let is_taken = |predecessor| {
            let mut lower = self.all.iter().filter(|(node, _)| **node < self.own);
            liveness.is_live(predecessor)
                || lower.any(|(_, (other, _))| other.predecessor == Some(predecessor))
        };
        let must_choose_again = record.predecessor.is_some_and(is_taken);
        let mut edits = Vec::new();
        if record.predecessor.is_none() || must_choose_again {
            let is_eligible = |node| must_choose_again || !self.met.contains(&node);
            record.predecessor = self.choose_predecessor(&record.address, is_eligible, liveness);
            edits.extend(record.predecessor.map(MemberEdit::Remove));
        }
        if self.all.get(&self.own).is_none_or(|(known, _)| *known != record) {
            edits.insert(0, MemberEdit::Set(self.own, record.clone()));
        }
        self.own_record = Some(record);
        edits
    }

    /// Marks a member that leaves on purpose.
    pub(crate) fn mark_left(&self, node: NodeId) -> Option<MemberEdit> {
        let (record, _) = self.all.get(&node).filter(|_| self.contains(node))?;
        Some(MemberEdit::Set(node, self.departed(record, Standing::Left)))
    }

    /// Marks the members as lost that this node has seen die.
    pub(crate) fn mark_dead(&self, liveness: &Liveness) -> Vec<MemberEdit> {
        let dead = self.absent(liveness).filter(|(node, ..)| self.met.contains(node));
        dead.filter_map(|(node, record, _)| self.mark_lost(node, record)).collect()
    }

    /// Marks the members as lost that are unaccounted for.
    pub(crate) fn mark_unaccounted(&self, liveness: &Liveness) -> Vec<MemberEdit> {
        self.unaccounted(liveness)
            .filter_map(|(node, record)| self.mark_lost(node, record))
            .collect()
    }

    /// Removes the members that have been lost for `time`.
    pub(crate) fn forget_lost(
        &self,
        time: Duration,
        liveness: &Liveness,
        now: Instant,
    ) -> Vec<MemberEdit> {
        let overdue = self.absent(liveness).filter(|(_, record, since)| {
            record.state == Standing::Lost && now.saturating_duration_since(*since) >= time
        });
        overdue.map(|(node, ..)| MemberEdit::Remove(node)).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns whether `node` is a member that has not left.
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.all.get(&node).is_some_and(|(record, _)| record.state != Standing::Left)
    }

    pub(crate) fn has_own_record(&self) -> bool {
        self.own_record.is_some()
    }

    /// Returns whether `node` is this one, is alive, or has had a link to this one.
    pub(crate) fn has_seen(&self, node: NodeId, liveness: &Liveness) -> bool {
        !liveness.is_lost(node) || self.met.contains(&node)
    }

    pub(crate) fn is_absent(&self, node: NodeId, liveness: &Liveness) -> bool {
        self.contains(node) && liveness.is_lost(node)
    }

    pub(crate) fn is_unaccounted(&self, node: NodeId, liveness: &Liveness) -> bool {
        self.unaccounted(liveness).any(|(unaccounted, _)| unaccounted == node)
    }

    pub(crate) fn has_unaccounted(&self, liveness: &Liveness) -> bool {
        self.unaccounted(liveness).next().is_some()
    }

    /// Returns whether this node and its peers have brought back more stores than there are members unaccounted for.
    pub(crate) fn is_majority_back(&self, liveness: &Liveness) -> bool {
        let is_back = |(node, (record, _)): &(&NodeId, &(MemberRecord, _))| {
            record.has_returned && !liveness.is_lost(**node)
        };
        self.has_returned()
            && self.all.iter().filter(is_back).count() > self.unaccounted(liveness).count()
    }

    /// Returns the only member that is unaccounted for, if this node runs at its address and has brought back no store.
    pub(crate) fn displaced(&self, addr: SocketAddr, liveness: &Liveness) -> Option<NodeId> {
        let mut unaccounted = self.unaccounted(liveness);
        let (node, record) = unaccounted.next()?;
        let is_displaced = record.address == addr.to_string() && !self.has_returned();
        (is_displaced && unaccounted.next().is_none()).then_some(node)
    }

    /// Returns the missing members. Those that are unaccounted for count only if `has_waited` is true.
    pub(crate) fn missing(
        &self,
        liveness: &Liveness,
        has_waited: bool,
        now: Instant,
    ) -> Vec<MissingMember> {
        let absent = self.absent(liveness).filter(|(_, record, _)| !self.has_successor(record));
        let missing = absent.filter_map(|(id, record, set_at)| {
            let awaited_since = self.awaited_since.get(&id).copied();
            let since = if record.state == Standing::Lost {
                awaited_since.unwrap_or(set_at)
            } else if self.met.contains(&id) {
                now
            } else {
                awaited_since.filter(|_| has_waited)?
            };
            Some(MissingMember { id, address: record.address.clone(), since })
        });
        missing.collect()
    }

    fn has_returned(&self) -> bool {
        self.own_record.as_ref().is_some_and(|own| own.has_returned)
    }

    fn mark_lost(&self, node: NodeId, record: &MemberRecord) -> Option<MemberEdit> {
        let is_present = record.state == Standing::Present;
        is_present.then(|| MemberEdit::Update(node, self.departed(record, Standing::Lost)))
    }

    /// Returns the record of a member that has gone after all others.
    fn departed(&self, record: &MemberRecord, state: Standing) -> MemberRecord {
        let last = self.all.values().map(|(other, _)| other.departure).max().unwrap_or(0);
        MemberRecord { state, departure: last.saturating_add(1), ..record.clone() }
    }

    /// Returns whether a node runs at a lost member's address. It takes that member's place once it has caught up.
    fn has_successor(&self, record: &MemberRecord) -> bool {
        record.state == Standing::Lost
            && record.address.parse().is_ok_and(|addr| self.live_addrs.contains(&addr))
    }

    /// Returns the member that is lost or has left at `address`, or else the one that went last.
    fn choose_predecessor(
        &self,
        address: &str,
        is_eligible: impl Fn(NodeId) -> bool,
        liveness: &Liveness,
    ) -> Option<NodeId> {
        let gone = self.all.iter().filter(|&(&node, (record, _))| {
            record.state != Standing::Present && liveness.is_lost(node) && is_eligible(node)
        });
        let last =
            gone.max_by_key(|(_, (record, _))| (record.address == address, record.departure));
        last.map(|(&node, _)| node)
    }

    fn unaccounted(&self, liveness: &Liveness) -> impl Iterator<Item = (NodeId, &MemberRecord)> {
        let absent = self.absent(liveness).map(|(node, record, _)| (node, record));
        absent
            .filter(|(node, record)| record.state == Standing::Present && !self.met.contains(node))
    }

    fn absent(
        &self,
        liveness: &Liveness,
    ) -> impl Iterator<Item = (NodeId, &MemberRecord, Instant)> {
        let all = self.all.iter().map(|(&node, (record, since))| (node, record, *since));
        all.filter(|(node, record, _)| record.state != Standing::Left && liveness.is_lost(*node))
    }
}

impl MemberRecord {
    fn new(addr: SocketAddr, predecessor: Option<NodeId>) -> Self {
        Self { address: addr.to_string(), predecessor, ..Self::default() }
    }

    /// Encodes the record with the names of its fields, so that a later version can add some.
    pub(crate) fn encode(&self) -> Bytes {
        rmp_serde::to_vec_named(self).expect("writing to memory does not fail").into()
    }
}
