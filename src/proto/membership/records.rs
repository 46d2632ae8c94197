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
//! Each member has a *place*, which is named after the first node that had it. A node that starts from a store takes
//! the place of the store's writer, however old the store is. Any other newcomer takes a free place if there is one. So
//! the records never outnumber the cluster at its largest. A member that has left is not missing, but its record keeps
//! its place, so that its successor does not take that of a lost member.
//!
//! A node that starts from the store of one that has left does not know whether the cluster has gone on. So it *awaits*
//! those that have left together with it or later: they count, until it sees a majority or a member that awaits nobody.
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

use super::{liveness::Liveness, majority::Headcount};
use crate::{
    id::NodeId,
    proto::{RecordKey, Records, SmallMap},
};

/// A node that begins to drain this soon after a goodbye drains together with that member. Signals to all take a while.
const TOGETHER_WITHIN: Duration = Duration::from_secs(1);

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
    /// Since when each vacant place has lacked its member.
    vacant_since: SmallMap<NodeId, Instant>,
    /// The absent members that this node has learned of first, until it has chosen its place.
    absent_at_start: BTreeSet<NodeId>,
    /// The addresses of this node and of its live peers.
    addrs: SmallMap<NodeId, String>,
    /// The number of this node's departure, from the start of its drain. Nodes that drain together get the same.
    own_departure: Option<u64>,
    /// The lowest departure of the members that are awaited. `None` unless all live members await some.
    awaited_from: Option<u64>,
}

/// What the cluster remembers of one member.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default)]
pub(crate) struct MemberRecord {
    address: String,
    /// The member whose place it has taken.
    predecessor: Option<NodeId>,
    /// Its place, unless it is the first to have it.
    place: Option<NodeId>,
    /// True if it has started from its predecessor's store.
    has_returned: bool,
    /// True while the licence may still refuse it. Its place stays vacant, and its state is that of its predecessor.
    is_pending: bool,
    state: Standing,
    /// True once a majority has missed it for so long that it counts no more.
    is_uncounted: bool,
    /// The lowest departure of the members that it awaits, if it does.
    awaits_from: Option<u64>,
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
    /// Drops the held calls, because nobody will learn whether an absent member has answered them.
    GiveUpHeld,
}

/// A member that has gone without a goodbye.
#[derive(Clone, Debug, Eq, PartialEq)]
#[expect(clippy::exhaustive_structs, reason = "any values are right")]
pub struct MissingMember {
    /// The id of the last node that had its place.
    pub id: NodeId,
    /// The address of that node.
    pub address: String,
    /// Since when this node misses it.
    pub since: Instant,
}

/// A member with its record.
#[derive(Clone, Copy)]
struct Entry<'a> {
    id: NodeId,
    record: &'a MemberRecord,
    set_at: Instant,
}

impl MemberRecords {
    pub(super) fn new(own: NodeId) -> Self {
        Self {
            own,
            all: SmallMap::new(),
            own_record: None,
            met: BTreeSet::new(),
            vacant_since: SmallMap::new(),
            absent_at_start: BTreeSet::new(),
            addrs: SmallMap::new(),
            own_departure: None,
            awaited_from: None,
        }
    }

    /// Reads the record of `node` again, which has changed.
    pub(super) fn handle_record(&mut self, node: NodeId, records: &Records) {
        let read = records
            .get(&RecordKey::Member(node))
            .and_then(|(record, value)| Some((rmp_serde::from_slice(value).ok()?, record.since)));
        match read {
            Some(member) => self.all.insert(node, member),
            None => self.all.remove(&node),
        };
    }

    /// Notes the addresses of this node and of its live peers.
    pub(super) fn handle_addrs(&mut self, addrs: &[(NodeId, SocketAddr)]) {
        self.addrs = addrs.iter().map(|(node, addr)| (*node, addr.to_string())).collect();
    }

    pub(super) fn handle_link(&mut self, peer: NodeId, liveness: &Liveness) {
        self.met.retain(|&node| {
            self.all.contains_key(&node) || liveness.is_live(node) || liveness.is_dead(node)
        });
        self.met.insert(peer);
    }

    /// Notes which members are awaited: those of the live member that left last, and none if a live member awaits nobody.
    pub(super) fn note_awaited(&mut self, liveness: &Liveness) {
        let live = self.entries().filter(|entry| !liveness.is_lost(entry.id));
        let awaits = live.map(|entry| entry.record.awaits_from);
        let latest = awaits.reduce(|one, other| Some(one?.max(other?)));
        self.awaited_from = latest.unwrap_or(self.awaited_from);
    }

    /// Notes since when each place is vacant. A node that starts there and is refused does not change that.
    pub(super) fn note_vacancies(&mut self, liveness: &Liveness, now: Instant) {
        let since = self.vacancies(liveness).map(|entry| {
            let first_seen = if entry.record.state == Standing::Lost { entry.set_at } else { now };
            (entry.place(), self.vacant_since.get(&entry.place()).copied().unwrap_or(first_seen))
        });
        self.vacant_since = since.collect();
        if self.own_record.is_none() && self.absent_at_start.is_empty() {
            let never_met = self.vacancies(liveness).filter(|entry| !self.met.contains(&entry.id));
            self.absent_at_start = never_met.map(|entry| entry.id).collect();
        }
    }

    /// Notes that this node has begun to drain.
    pub(crate) fn handle_drain(&mut self, now: Instant) {
        let just_left = self.entries().filter(|entry| {
            entry.record.state == Standing::Left && now < entry.set_at + TOGETHER_WITHIN
        });
        let together = just_left.map(|entry| entry.record.departure).min();
        self.own_departure =
            self.own_departure.or(together).or_else(|| Some(self.next_departure()));
    }

    /// Takes the place of the first of a store's `writers` that has a record. If that one has left, this node awaits
    /// others, unless a minority `may_go_on`.
    pub(crate) fn replace_writer(
        &mut self,
        writers: &[NodeId],
        may_go_on: bool,
        liveness: &Liveness,
    ) -> Vec<MemberEdit> {
        let mut gone = writers.iter().filter(|&&writer| liveness.is_lost(writer));
        let Some(writer) = gone.find_map(|&writer| self.entry(writer)) else { return Vec::new() };
        let departure = (writer.record.state == Standing::Left).then_some(writer.record.departure);
        let record = MemberRecord {
            address: self.own_address().to_owned(),
            predecessor: Some(writer.id),
            place: Some(writer.place()),
            has_returned: true,
            is_pending: true,
            awaits_from: writer.record.awaits_from.or(departure).filter(|_| !may_go_on),
            ..writer.record.clone()
        };
        let edits = vec![MemberEdit::Set(self.own, record.clone()), MemberEdit::Remove(writer.id)];
        self.awaited_from = record.awaits_from;
        self.own_record = Some(record);
        edits
    }

    /// Writes the record of this node, which the licence has admitted, or corrects it.
    pub(super) fn record_self(&mut self, has_majority: bool) -> Vec<MemberEdit> {
        let address = self.own_address().to_owned();
        let record = self.own_record.get_or_insert_default();
        *record = MemberRecord {
            address,
            predecessor: record.predecessor,
            place: record.place,
            has_returned: record.has_returned,
            awaits_from: self.awaited_from.filter(|_| !has_majority),
            ..MemberRecord::default()
        };
        let is_known = self.all.get(&self.own).is_some_and(|(known, _)| known == record);
        if is_known { Vec::new() } else { vec![MemberEdit::Set(self.own, record.clone())] }
    }

    /// Chooses this node's place. A node without a predecessor takes a free place of a member that it has never met. If
    /// a live member has a better right to its place, or has taken that place first, it takes any free one.
    pub(super) fn choose_place(&mut self, liveness: &Liveness) {
        let place = self.own_record.as_ref().and_then(|record| record.place);
        let is_rival = |other: Entry<'_>| {
            let has_better_right = other.id == other.place() || other.id < self.own;
            liveness.is_live(other.id) && Some(other.place()) == place && has_better_right
        };
        if place.is_some() && !self.members().any(is_rival) {
            return;
        }
        let is_replaced = |node: &NodeId| !self.all.contains_key(node) && !self.met.contains(node);
        let is_overtaken = place.is_some() || self.absent_at_start.iter().any(is_replaced);
        let free = self.entries().filter(|entry| {
            let is_eligible = is_overtaken || !self.met.contains(&entry.id);
            entry.record.state != Standing::Present
                && self.is_free(entry.place(), liveness)
                && is_eligible
        });
        let last = free.max_by_key(|entry| {
            (entry.record.address == self.own_address(), entry.record.departure)
        });
        let last = last.map(|entry| (entry.id, entry.place()));
        let record = self.own_record.get_or_insert_default();
        (record.predecessor, record.place) = last.unzip();
        self.absent_at_start.clear();
    }

    /// Removes the absent members whose place this node has, and the lost ones whose address it has.
    pub(super) fn remove_replaced(&self, liveness: &Liveness) -> Vec<MemberEdit> {
        let Some(own) = self.entry(self.own).filter(|own| !own.record.is_pending) else {
            return Vec::new();
        };
        let same = self.entries().filter(|other| {
            other.place() == own.place()
                || other.record.state == Standing::Lost
                    && other.record.address == own.record.address
        });
        let replaced = same.filter(|other| liveness.is_lost(other.id));
        replaced.map(|other| MemberEdit::Remove(other.id)).collect()
    }

    /// Marks a member that leaves on purpose. One that the licence has never admitted changes nothing by leaving.
    pub(crate) fn mark_left(&self, node: NodeId) -> Option<MemberEdit> {
        let member =
            self.members().find(|member| member.id == node && !member.record.is_pending)?;
        let record = self.departed(member.record, Standing::Left);
        let departure = self.own_departure.filter(|_| node == self.own).unwrap_or(record.departure);
        Some(MemberEdit::Set(node, MemberRecord { departure, ..record }))
    }

    /// Removes a member that the licence has refused. If it was never admitted, its place stays as it was.
    pub(crate) fn remove_refused(&self, node: NodeId) -> Option<MemberEdit> {
        let mut members = self.members();
        members
            .any(|member| member.id == node && !member.record.is_pending)
            .then_some(MemberEdit::Remove(node))
    }

    /// Removes an absent member and the others of its place. Returns nothing if `node` is none.
    pub(crate) fn dismiss(&self, node: NodeId, liveness: &Liveness) -> Vec<MemberEdit> {
        let Some(member) = self.absent(liveness).find(|member| member.id == node) else {
            return Vec::new();
        };
        let has_place = |other: &Entry<'_>| other.place() == member.place();
        let give_up = self.unaccounted(liveness).find(has_place).map(|_| MemberEdit::GiveUpHeld);
        let removed =
            self.absent(liveness).filter(has_place).map(|other| MemberEdit::Remove(other.id));
        give_up.into_iter().chain(removed).collect()
    }

    /// Marks the members as lost that this node has seen die.
    pub(super) fn mark_dead(&self, liveness: &Liveness) -> Vec<MemberEdit> {
        let dead = self.absent(liveness).filter(|member| self.met.contains(&member.id));
        dead.filter_map(|member| self.mark_lost(member)).collect()
    }

    /// Marks the members as lost that are unaccounted for.
    pub(super) fn mark_unaccounted(&self, liveness: &Liveness) -> Vec<MemberEdit> {
        self.unaccounted(liveness).filter_map(|member| self.mark_lost(member)).collect()
    }

    /// Takes the members out of the count that have been lost for `time`.
    pub(super) fn uncount_lost(
        &self,
        time: Duration,
        liveness: &Liveness,
        now: Instant,
    ) -> Vec<MemberEdit> {
        let counted =
            self.lost_for(time, liveness, now).filter(|member| !member.record.is_uncounted);
        let uncount = |Entry { id, record, .. }| {
            MemberEdit::Update(id, MemberRecord { is_uncounted: true, ..record.clone() })
        };
        counted.map(uncount).collect()
    }

    /// Removes the members that have been lost for `time`.
    pub(super) fn forget_lost(
        &self,
        time: Duration,
        liveness: &Liveness,
        now: Instant,
    ) -> Vec<MemberEdit> {
        self.lost_for(time, liveness, now).map(|member| MemberEdit::Remove(member.id)).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns whether `node` is a member that has not left.
    pub(crate) fn contains(&self, node: NodeId) -> bool {
        self.members().any(|member| member.id == node)
    }

    pub(super) fn has_own_record(&self) -> bool {
        self.own_record.is_some()
    }

    /// Returns whether `node` is this one, is alive, or has had a link to this one.
    pub(super) fn has_seen(&self, node: NodeId, liveness: &Liveness) -> bool {
        !liveness.is_lost(node) || self.met.contains(&node)
    }

    pub(super) fn has_unaccounted(&self, liveness: &Liveness) -> bool {
        self.unaccounted(liveness).next().is_some()
    }

    /// Returns whether this node and its peers have brought back more stores than there are members unaccounted for.
    pub(super) fn is_majority_back(&self, liveness: &Liveness) -> bool {
        let is_back =
            |member: &Entry<'_>| member.record.has_returned && !liveness.is_lost(member.id);
        self.has_returned()
            && self.entries().filter(is_back).count()
                > one_of_each_place(self.unaccounted(liveness)).count()
    }

    /// Returns the member at whose address this node runs without its store, if the same has become of each member that
    /// is unaccounted for. Then no store is left to wait for.
    pub(super) fn displaced(&self, liveness: &Liveness) -> Option<NodeId> {
        let is_hopeless =
            self.unaccounted(liveness).all(|member| self.has_successor(member, liveness));
        let mut unaccounted = self.unaccounted(liveness);
        let member = unaccounted.find(|member| member.record.address == self.own_address())?;
        (is_hopeless && !self.has_returned()).then_some(member.id)
    }

    /// Counts the members for a majority. A node at the address of an absent member stands in for that one.
    pub(super) fn headcount(&self, liveness: &Liveness) -> Headcount {
        let mut count = Headcount::default();
        // A node counts also before its admission, and for itself while it leaves.
        let is_present = |entry: &Entry<'_>| {
            let is_staying = entry.record.state != Standing::Left || entry.record.is_pending;
            entry.id == self.own || is_staying && liveness.is_live(entry.id)
        };
        let present = || self.entries().filter(is_present);
        for member in one_of_each_place(present()) {
            if self.awaited_from.is_some() {
                count.add_newcomer();
            } else {
                count.add(member.place(), true);
            }
        }
        for _ in self.newcomers(liveness) {
            count.add_newcomer();
        }
        let counted = self.absent(liveness).filter(|member| {
            !member.record.is_uncounted
                && present().all(|other| other.place() != member.place())
                && !self.has_successor(*member, liveness)
        });
        for member in one_of_each_place(counted) {
            count.add(member.place(), false);
        }
        count
    }

    /// Returns the missing members. Those that are unaccounted for count only if `has_waited` is true.
    pub(super) fn missing(
        &self,
        liveness: &Liveness,
        has_waited: bool,
        now: Instant,
    ) -> Vec<MissingMember> {
        let is_missing = |member: &Entry<'_>| match member.record.state {
            _ if member.id == self.own || self.has_successor(*member, liveness) => false,
            Standing::Lost => true,
            Standing::Left => liveness.is_lost(member.id),
            Standing::Present => has_waited || self.met.contains(&member.id),
        };
        let missing =
            one_of_each_place(self.vacancies(liveness).filter(is_missing)).map(|member| {
                let since = self.vacant_since.get(&member.place()).copied().unwrap_or(now);
                MissingMember { id: member.id, address: member.record.address.clone(), since }
            });
        missing.collect()
    }

    fn own_address(&self) -> &str {
        self.addrs.get(&self.own).map_or("", String::as_str)
    }

    fn has_returned(&self) -> bool {
        self.own_record.as_ref().is_some_and(|own| own.has_returned)
    }

    fn mark_lost(&self, member: Entry<'_>) -> Option<MemberEdit> {
        let is_present = member.record.state == Standing::Present;
        is_present
            .then(|| MemberEdit::Update(member.id, self.departed(member.record, Standing::Lost)))
    }

    /// Returns the record of a member that has gone after all others.
    fn departed(&self, record: &MemberRecord, state: Standing) -> MemberRecord {
        MemberRecord { state, departure: self.next_departure(), ..record.clone() }
    }

    fn next_departure(&self) -> u64 {
        self.entries().map(|other| other.record.departure).max().unwrap_or(0).saturating_add(1)
    }

    /// Returns whether a node without a record, or a member at work, runs at a member's address. It will replace that one.
    fn has_successor(&self, member: Entry<'_>, liveness: &Liveness) -> bool {
        let is_there = |node: &NodeId| self.addrs.get(node) == Some(&member.record.address);
        let mut there = liveness.live().chain([self.own]).filter(is_there);
        there.any(|node| self.entry(node).is_none_or(|other| other.is_at_work(liveness)))
    }

    /// Returns whether no live node has a place.
    fn is_free(&self, place: NodeId, liveness: &Liveness) -> bool {
        self.entries().all(|entry| entry.place() != place || liveness.is_lost(entry.id))
    }

    /// Returns the live nodes without a record, which may include this one.
    fn newcomers(&self, liveness: &Liveness) -> impl Iterator<Item = NodeId> {
        liveness.live().chain([self.own]).filter(|node| !self.all.contains_key(node))
    }

    fn lost_for(
        &self,
        time: Duration,
        liveness: &Liveness,
        now: Instant,
    ) -> impl Iterator<Item = Entry<'_>> {
        self.absent(liveness).filter(move |member| {
            let since = self.vacant_since.get(&member.place());
            member.record.state == Standing::Lost
                && since.is_some_and(|&since| now.saturating_duration_since(since) >= time)
        })
    }

    fn unaccounted(&self, liveness: &Liveness) -> impl Iterator<Item = Entry<'_>> {
        self.absent(liveness).filter(|member| {
            member.record.state == Standing::Present
                && !self.met.contains(&member.id)
                && self.is_free(member.place(), liveness)
        })
    }

    /// Returns the members of the places in which nobody is at work.
    fn vacancies(&self, liveness: &Liveness) -> impl Iterator<Item = Entry<'_>> {
        let is_filled = |place| {
            self.members().any(|other| other.place() == place && other.is_at_work(liveness))
        };
        self.members()
            .filter(move |member| !member.is_at_work(liveness) && !is_filled(member.place()))
    }

    fn absent(&self, liveness: &Liveness) -> impl Iterator<Item = Entry<'_>> {
        self.members().filter(|member| liveness.is_lost(member.id))
    }

    /// Returns the members that have not left, or are awaited.
    fn members(&self) -> impl Iterator<Item = Entry<'_>> {
        self.entries().filter(|entry| {
            entry.record.state != Standing::Left
                || self.awaited_from.is_some_and(|lowest| entry.record.departure >= lowest)
        })
    }

    fn entry(&self, node: NodeId) -> Option<Entry<'_>> {
        self.entries().find(|entry| entry.id == node)
    }

    fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        self.all.iter().map(|(&id, (record, set_at))| Entry { id, record, set_at: *set_at })
    }
}

/// Leaves out each member whose place an earlier one has.
fn one_of_each_place<'a>(
    members: impl Iterator<Item = Entry<'a>>,
) -> impl Iterator<Item = Entry<'a>> {
    let mut places = smallvec::SmallVec::<NodeId, 8>::new();
    members.filter(move |member| {
        let is_first = !places.contains(&member.place());
        places.push(member.place());
        is_first
    })
}

impl Entry<'_> {
    fn place(&self) -> NodeId {
        self.record.place.unwrap_or(self.id)
    }

    /// Returns whether the member is alive and admitted.
    fn is_at_work(&self, liveness: &Liveness) -> bool {
        !liveness.is_lost(self.id) && !self.record.is_pending
    }
}

impl MemberRecord {
    /// Encodes the record with the names of its fields, so that a later version can add some.
    pub(crate) fn encode(&self) -> Bytes {
        rmp_serde::to_vec_named(self).expect("writing to memory does not fail").into()
    }
}
