//! The origins of a replica: in which order they were last active, and which are retired.
//!
//! A retired origin is dead, and positions no longer name it. Its messages stay in
//! [the past](crate::proto::log::topic_log) of their topics. Snapshots carry all this, so a restart does not make a
//! retired origin new again.
//!
//! A dead node of which no operation was applied is forgotten without a trace, as if it had never been heard of.
//!
//! `applied` covers the operations that this node has applied, without retired origins. `known` also names recently
//! retired ones. `elsewhere` has the origins that peers have retired, and this node has not yet.

use std::{
    collections::{BTreeSet, VecDeque},
    sync::Arc,
};

use bytes::Bytes;

use super::{
    Change, Replica,
    ends::{End, Ends},
};
use crate::{
    id::{MessageId, NodeId, Seq, TopicName},
    proto::{Position, Threshold, TopicKey, TopicState, log::topics::Retired, position::PAST},
};

/// How many retired origins are remembered. Operations of an older one would count as new.
const MAX_RETIRED: usize = 4_096;

/// How many retired origins the position `known` names, from which peers learn that they lack some operations.
const MAX_KNOWN_RETIRED: usize = 64;

/// What a replica knows about its origins, besides their positions.
#[derive(Debug)]
pub(in crate::proto) struct Origins {
    own: NodeId,
    /// This node, and those that are believed to be alive.
    alive: BTreeSet<NodeId>,
    /// The origins that are not retired. The one whose operation was applied last comes last.
    active: Vec<NodeId>,
    /// The retired origins in the order of their retirement, and the same with the ends of their journals.
    order: VecDeque<NodeId>,
    retired: Ends,
    /// The origins that only other nodes have retired so far, and where their journals end.
    elsewhere: Position,
}

/// What a snapshot says about retirements.
#[derive(Debug)]
pub(super) struct Retirements {
    /// The origins that are retired here because the sender has retired them.
    pub(super) done: BTreeSet<NodeId>,
    /// All origins that the sender has retired.
    pub(super) by_sender: Ends,
    /// True if each side has retired operations that the other lacks, as after a long partition.
    pub(super) is_reunion: bool,
    /// The origins that the sender is yet to retire because another node has, and where their journals end.
    pub(super) pending: Position,
}

impl Origins {
    /// Creates the record of which nodes' journals are active or retired. At first, only this node, `own`, is alive.
    pub(super) fn new(own: NodeId) -> Self {
        Self {
            own,
            alive: BTreeSet::from([own]),
            active: Vec::new(),
            order: VecDeque::new(),
            retired: Ends::default(),
            elsewhere: Position::new(),
        }
    }

    pub(in crate::proto) fn own(&self) -> NodeId {
        self.own
    }

    pub(in crate::proto) fn is_alive(&self, node: NodeId) -> bool {
        self.alive.contains(&node)
    }

    pub(in crate::proto) fn is_retired(&self, origin: NodeId) -> bool {
        self.retired.get(origin).is_some()
    }
}

impl Replica {
    /// Returns whether operations of `origin` are accepted. Peers refuse a position with too many origins. So
    /// at the limit, the operations of further origins are ignored until others are forgotten.
    pub(in crate::proto) fn has_room_for(&self, origin: NodeId) -> bool {
        let applied = self.applied();
        if applied.get(origin) > Seq::FIRST {
            return true;
        }
        let others = applied.iter().filter(|&(node, _)| node != self.origins.own()).count();
        others < Position::MAX_OTHERS && !self.is_retired(origin)
    }

    /// Returns whether this node stays within the limit of origins if it adds those of `view`.
    pub(in crate::proto) fn has_room_for_all(&self, view: &Position) -> bool {
        let mut after = self.applied().clone();
        after.merge(view);
        self.strip(&mut after);
        after.iter().filter(|&(node, _)| node != self.origins.own()).count() <= Position::MAX_OTHERS
    }

    /// Moves `origin` to the end of the active nodes, because one of its operations was just applied. A new node is
    /// appended, and retired nodes make room for it in the `known` position if necessary.
    pub(super) fn note_active(&mut self, origin: NodeId) {
        let active = &mut self.origins.active;
        match active.iter().rposition(|&active| active == origin) {
            Some(at) => active[at..].rotate_left(1),
            None => {
                active.push(origin);
                self.limit_known_origins();
            }
        }
    }

    /// Retires a dead origin of which no reader needs a message. Returns false and changes nothing if it still owns
    /// sessions, or if any of its messages is kept.
    pub fn forget(&mut self, origin: NodeId) -> bool {
        let is_free =
            !self.owners.contains_key(&origin) && self.topics.keeping(&[origin]).is_empty();
        if is_free {
            self.retire(&[origin]);
        }
        is_free
    }

    /// Retires the dead nodes `origins`: removes them from this replica's positions, so that positions stay small. They
    /// must own no sessions, and all readers must have their kept messages. Returns what the caller needs to update
    /// other positions in the same way.
    pub(in crate::proto) fn retire<'a>(&mut self, origins: &'a [NodeId]) -> Retired<'a> {
        for known in self.sessions.values_mut().filter(|known| known.inbox.has_handled()) {
            let inbox = &mut Arc::make_mut(known).inbox;
            origins.iter().for_each(|&origin| inbox.forget(origin));
        }
        let mut in_order = origins.to_vec();
        in_order
            .sort_by_key(|origin| self.origins.active.iter().position(|active| active == origin));
        for origin in in_order {
            if self.applied.get(origin) > Seq::FIRST {
                self.note_retired(origin);
            } else {
                // Its first operations may exist beyond a partition, and must count as new.
                self.origins.active.retain(|&active| active != origin);
            }
        }
        self.topics.horizons_mut().renew(&self.applied, self.origins.own);
        self.topics.retire(origins)
    }

    /// Notes that another node has retired origins whose journals end at `ends`.
    pub(super) fn note_retired_elsewhere(&mut self, ends: &Position) {
        let mut ends = ends.clone();
        ends.retain(|origin| self.applied.get(origin) > Seq::FIRST && !self.is_alive(origin));
        if self.origins.elsewhere.merge(&ends) {
            self.changes.push_back(Change::RetiredElsewhere);
        }
    }

    /// Returns the origins that other nodes have retired, and of which this node has the same operations.
    pub(in crate::proto) fn retired_elsewhere(&self) -> impl Iterator<Item = NodeId> {
        let same =
            self.origins.elsewhere.iter().filter(|&(origin, end)| self.applied.get(origin) == end);
        same.map(|(origin, _)| origin)
    }

    /// Notes whether a node is believed to be alive.
    pub(in crate::proto) fn set_alive(&mut self, node: NodeId, is_alive: bool) {
        if is_alive {
            self.origins.alive.insert(node);
            self.origins.elsewhere.forget(node);
        } else {
            self.origins.alive.remove(&node);
        }
    }

    /// Reinstates a retired origin that has turned out to be alive, or to have done more. Its journal continues
    /// where it was at its retirement. Returns whether the origin was retired.
    pub fn recall(&mut self, origin: NodeId) -> bool {
        let Some(end) = self.origins.retired.remove(origin) else { return false };
        let next = end.exact().unwrap_or_else(|| self.known.get(origin));
        self.origins.order.retain(|&retired| retired != origin);
        self.known.advance(origin, next);
        self.applied.advance(origin, next);
        self.note_active(origin);
        self.topics.recall(origin, next);
        true
    }

    /// Returns whether any origins are retired. Other nodes may still refer to their decisions.
    pub fn has_retired(&self) -> bool {
        !self.origins.order.is_empty()
    }

    /// Returns whether an origin is dead and forgotten.
    pub fn is_retired(&self, origin: NodeId) -> bool {
        self.origins.is_retired(origin)
    }

    /// Returns where the journal of a retired origin would continue, if that is known.
    pub(in crate::proto) fn end_of_retired(&self, origin: NodeId) -> Option<Seq> {
        self.origins.retired.get(origin)?.exact()
    }

    /// Returns whether this node is sure to have had an operation, whose origin it may have retired long ago.
    pub(super) fn has_had(&self, id: MessageId) -> bool {
        self.known.covers(id) || self.origins.retired.cover(id)
    }

    /// Returns the place of an origin in the order of retirement, if it is retired.
    pub(in crate::proto) fn retirement_index(&self, origin: NodeId) -> Option<usize> {
        self.is_retired(origin)
            .then(|| self.origins.order.iter().rposition(|&known| known == origin))?
    }

    /// Removes the retired origins from a position, because nothing more will come from them.
    pub fn strip(&self, position: &mut Position) {
        if self.has_retired() {
            position.retain(|origin| !self.is_retired(origin));
        }
    }

    /// Makes a reader's position from another node, or from an earlier time, mean the same in a topic here.
    pub(in crate::proto) fn translate(&self, topic: TopicKey, position: &mut Position) {
        if let Some(topic) = self.topics.try_get(topic) {
            topic.log.translate(position, &self.origins);
        }
        self.strip(position);
    }

    /// Adjusts a position from another node or an earlier time for the retirements of dead nodes here, so that it
    /// covers the same messages of `topic`. Unlike [`translate`](Self::translate), this also works for a topic that is
    /// not open.
    pub(crate) fn translate_in(&self, topic: &TopicName, position: &mut Position) {
        match self.topics.find(topic) {
            Some(key) => self.translate(key, position),
            None => {
                if let Some(gone) = self.topics.gone(topic) {
                    gone.translate(position, &self.origins);
                }
                self.strip(position);
                position.merge(&self.topics.end_of(topic, &Position::new()));
            }
        }
    }

    /// Returns the place in positions of a message of a topic.
    pub(in crate::proto) fn place_of(&self, topic: &TopicState, id: MessageId) -> MessageId {
        if self.is_alive(id.origin) { id } else { topic.log.place_of(id) }
    }

    /// Returns whether a position has to be [translated](Self::translate) before it is merged into one that was.
    pub(in crate::proto) fn is_foreign(&self, position: &Position) -> bool {
        self.has_retired() && position.iter().any(|(origin, _)| self.is_retired(origin))
    }

    pub(in crate::proto) fn origins(&self) -> &Origins {
        &self.origins
    }

    fn is_alive(&self, node: NodeId) -> bool {
        self.origins.is_alive(node)
    }

    /// Returns the origins that are neither alive nor retired. The one that was active first comes first.
    pub(in crate::proto) fn inactive(&self) -> Vec<NodeId> {
        self.origins.active.iter().copied().filter(|&origin| !self.is_alive(origin)).collect()
    }

    /// Encodes four values for a snapshot: the lists of retired and active nodes, the horizons (summaries of forgotten
    /// topics), the nodes that only peers have retired so far, and the ends of the retired journals.
    pub(in crate::proto) fn encode_origins(&self) -> Bytes {
        let Origins { active, order, retired, elsewhere, .. } = &self.origins;
        let ends: Vec<_> = order.iter().filter_map(|&origin| retired.get(origin)).collect();
        let mut bytes =
            rmp_serde::to_vec(&(order, active)).expect("writing to memory does not fail");
        self.topics.horizons().encode(&mut bytes);
        rmp_serde::encode::write(&mut bytes, elsewhere)
            .and_then(|()| rmp_serde::encode::write(&mut bytes, &ends))
            .expect("writing to memory does not fail");
        bytes.into()
    }

    /// Merges a snapshot's `encoded` lists of retired and active nodes, and its summaries of forgotten topics. `news`
    /// covers the operations that the snapshot brings, and `view` is its sender's known position.
    ///
    /// A dead node that the sender has retired is retired here too, and removed from `news`, unless this node has
    /// operations or sessions of it. If it has operations, it only records that a peer has retired that node. Returns
    /// the nodes that were retired now, and those that the sender has yet to retire.
    pub(super) fn merge_origins(
        &mut self,
        mut encoded: &[u8],
        view: &Position,
        news: &mut Position,
    ) -> Retirements {
        let (retired, active): (Vec<NodeId>, Vec<NodeId>) =
            rmp_serde::from_read(&mut encoded).unwrap_or_default();
        self.topics.horizons_mut().merge(&mut encoded);
        let pending = rmp_serde::from_read(&mut encoded).unwrap_or_default();
        // Stores up to 0.2.2 have only the ends that their position names.
        let ends: Vec<End> = rmp_serde::from_read(encoded)
            .unwrap_or_else(|_| retired.iter().map(|&origin| End::at(view.get(origin))).collect());
        let by_sender: Ends = retired.iter().copied().zip(ends).collect();
        let sender_end =
            |origin| by_sender.get(origin).and_then(End::exact).unwrap_or_else(|| view.get(origin));
        let has_more = self
            .known
            .iter()
            .any(|(origin, next)| self.is_retired(origin) && next > sender_end(origin));
        let mut new = BTreeSet::new();
        // The oldest may be missing here because they were evicted, and must not push out the latest.
        let max_adopted = MAX_RETIRED - self.origins.order.len().min(MAX_RETIRED / 2);
        for origin in retired.into_iter().rev().take(max_adopted).rev() {
            let is_new = self.applied.get(origin) == Seq::FIRST && !self.is_retired(origin);
            if is_new && !self.is_alive(origin) && !self.owners.contains_key(&origin) {
                news.forget(origin);
                self.note_retired(origin);
                new.insert(origin);
            } else if self.applied.get(origin) > Seq::FIRST && !self.is_alive(origin) {
                news.advance(origin, sender_end(origin));
                let end = Some(news.get(origin)).filter(|&end| end > Seq::FIRST);
                let end = end.unwrap_or_else(|| self.applied.get(origin));
                self.note_retired_elsewhere(&Position::from_iter([(origin, end)]));
            }
        }
        let unlisted =
            news.iter().map(|(origin, _)| origin).filter(|origin| !active.contains(origin));
        for origin in unlisted.chain(active.iter().copied()).collect::<Vec<_>>() {
            if news.get(origin) > self.applied.get(origin) {
                self.note_active(origin);
            }
        }
        Retirements { is_reunion: has_more && !new.is_empty(), done: new, by_sender, pending }
    }

    /// Takes over the ends of the retired journals from a snapshot whose parts are all merged.
    pub(super) fn merge_ends(&mut self, by_sender: &Ends) {
        self.origins.retired.merge(by_sender);
        for &origin in self.origins.order.iter().rev().take(MAX_KNOWN_RETIRED) {
            self.known.advance(origin, self.end_of_retired(origin).unwrap_or(Seq::FIRST));
        }
        self.limit_known_origins();
    }

    /// Moves an origin from the active to the retired ones, and forgets the oldest retired ones at the limits.
    fn note_retired(&mut self, origin: NodeId) {
        self.untaken_snapshot_view.forget(origin);
        self.origins.elsewhere.forget(origin);
        self.applied.forget(origin);
        let Origins { active, order, retired, .. } = &mut self.origins;
        active.retain(|&active| active != origin);
        if origin != PAST && retired.try_insert(origin, self.known.get(origin)) {
            order.push_back(origin);
        }
        if let Some(&old) = order.iter().nth_back(MAX_KNOWN_RETIRED) {
            Threshold::RetiredNodes.record_crossed();
            self.known.forget(old);
        }
        if order.len() > MAX_RETIRED
            && let Some(first) = order.pop_front()
        {
            retired.remove(first);
        }
    }

    /// Removes retired nodes from the position `known`, oldest first, until it names fewer than `MAX_OTHERS` nodes.
    /// Peers refuse a position that names too many.
    fn limit_known_origins(&mut self) {
        let mut recent = self.origins.order.iter().rev().take(MAX_KNOWN_RETIRED).rev();
        while self.known.iter().count() >= Position::MAX_OTHERS
            && let Some(&origin) = recent.next()
        {
            self.known.forget(origin);
        }
    }
}
