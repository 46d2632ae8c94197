//! The replication state of a peer: its stored position, the frames that are due for it, and the posts forwarded to it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Instant,
};

use super::{
    batching::{Batching, Coalescing},
    copies::RoundTrip,
    donor::Donor,
    newcomer::Newcomer,
    saves::SaveReport,
    snapshot::{IncomingSnapshot, Snapshot},
};
use crate::{
    id::{NodeId, Seq, TopicName},
    proto::{
        Position, PostKey, SmallMap, Threshold, TopicKey, log::fleeting::PeerQueue,
        readers::held_reports::HeldReports, wire::Encoded,
    },
};

/// The streams of a link in each direction, by priority. Order is kept within each stream only.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum Lane {
    /// Requests. They are small.
    Control,
    /// Reports of what is stored, and of how far sessions have read.
    Progress,
    /// Operations, and posts that will become operations.
    Journal,
    /// Snapshots. They may be large.
    Snapshot,
}

impl Lane {
    /// All lanes, the most urgent first.
    pub const ALL: [Self; 4] = [Self::Control, Self::Progress, Self::Journal, Self::Snapshot];
}

/// A snapshot in transit to a peer. Until it is applied or lost, its contents are not sent in any
/// other way.
#[derive(Debug)]
pub(in crate::proto) struct OutgoingSnapshot {
    /// The peer's position once it has applied the snapshot.
    pub(in crate::proto) view: Position,
    /// When it was made, or the first of those that it replaces.
    pub(in crate::proto) made_at: Instant,
    /// When a part of it was sent last, or the last one has arrived.
    pub(in crate::proto) since: Instant,
    /// True while the link still carries its last parts. On a narrow link, that takes longer than any timeout.
    pub(in crate::proto) is_in_flight: bool,
    /// How much of it was sent, in bytes.
    pub(in crate::proto) bytes: u64,
    /// How many earlier snapshots were sent completely without being applied by the peer.
    pub(in crate::proto) refused: u32,
}

/// A peer.
#[derive(Debug, Default)]
pub(in crate::proto) struct Peer {
    /// True if there is a link to the peer.
    pub(in crate::proto) linked: bool,
    /// When that link began.
    pub(in crate::proto) linked_at: Option<Instant>,
    /// What this node had applied then, unless it was still starting.
    pub(in crate::proto) own_backlog: Option<Position>,
    /// True if the peer had operations when the link began, and this node had none. Then the peer is not new, and needs
    /// no snapshot from this node.
    pub(in crate::proto) had_operations_before_us: bool,
    /// True if the peer had operations of another node when the link began.
    pub(in crate::proto) has_known_others: bool,
    /// True if the peer's process is gone, although the link has not ended yet.
    pub(in crate::proto) unreachable: bool,
    /// The position up to which the peer has reported everything as stored.
    pub(in crate::proto) have: Position,
    /// How much of this node's journal the peer has on its disk. `None` if its memory must do.
    pub(in crate::proto) saved: Option<Seq>,
    pub(in crate::proto) save_report: SaveReport,
    /// Set from when the peer joins or returns, until it has caught up with this node.
    pub(in crate::proto) newcomer: Option<Newcomer>,
    /// When the peer last confirmed further operations of this node.
    pub(in crate::proto) confirmed_at: Option<Instant>,
    /// How much of this node's journal the peer was asked to confirm at once.
    pub(in crate::proto) asked: Seq,
    pub(in crate::proto) round_trip: RoundTrip,
    /// True if the peer has announced that it does not need every message at once.
    pub(in crate::proto) accepts_batches: bool,
    /// The topics in which receipts of the peer wait. `None` until it has named them, or if they are too many.
    pub(in crate::proto) awaits: Option<BTreeSet<TopicName>>,
    /// Whether this node needs every message at once, as last announced to the peer.
    pub(in crate::proto) announced_needs_all: Option<bool>,
    /// How much of this node's journal the peer had stored at the last retransmission check.
    pub(in crate::proto) stored_at_last_check: Option<Seq>,
    /// The journals that are sent to the peer, each with the next operation to send: this node's
    /// own, and those that the peer has requested.
    pub(in crate::proto) sending: SmallMap<NodeId, Seq>,
    /// True if the last batch of operations was full, so that the link is still busy with them.
    pub(in crate::proto) is_backlogged: bool,
    /// The last snapshot offered to the peer.
    pub(in crate::proto) offer: Option<OutgoingSnapshot>,
    /// Whose snapshot the peer has last reported to be receiving.
    pub(in crate::proto) donor: Option<Donor>,
    pub(in crate::proto) control: VecDeque<Encoded>,
    /// The unsent parts of that snapshot.
    pub(in crate::proto) snapshot: Option<Snapshot>,
    /// The results to send for posts that the peer has forwarded to this node.
    pub(in crate::proto) posted: VecDeque<Encoded>,
    pub(in crate::proto) forwarded_posts: ForwardedPosts,
    pub(in crate::proto) fleeting: PeerQueue,
    /// True if this node must send the peer its stored position at once.
    pub(in crate::proto) is_position_due: bool,
    /// True if this node must confirm at once how much of the peer's journal it has stored.
    pub(in crate::proto) confirmation_due: bool,
    /// The deadline for sending the peer this node's stored position.
    pub(in crate::proto) position_deadline: Option<Instant>,
    pub(in crate::proto) coalescing: Coalescing,
    /// True if a topic has changed since its last report, and since this link began.
    pub(in crate::proto) has_changes: bool,
    /// The topics for which the peer gets progress reports in batches: all of a new link, or repeated ones.
    pub(in crate::proto) unreported_topics: Vec<TopicKey>,
    /// The latest unsent progress report for each topic.
    pub(in crate::proto) reports: BTreeMap<TopicKey, Encoded>,
    /// True while earlier reports are on their way. Later ones on a topic replace each other meanwhile.
    pub(in crate::proto) has_reports_in_flight: bool,
    /// The peer's reports that are held back, because they refer to operations that this node lacks.
    pub(in crate::proto) held_reports: HeldReports,
    /// The newest snapshot from the peer, while its parts arrive.
    pub(in crate::proto) arriving: Option<IncomingSnapshot>,
}

impl Peer {
    /// Returns up to where the peer keeps the journal of this node, `own`, as safely as it can.
    pub(super) fn kept_until(&self, own: NodeId) -> Seq {
        let stored = self.have.get(own);
        self.saved.map_or(stored, |saved| saved.min(stored))
    }

    /// Returns whether progress reports are due for the peer.
    pub(super) fn awaits_reports(&self) -> bool {
        self.has_changes || !self.unreported_topics.is_empty()
    }

    /// Returns when a confirmation or operations are due for the peer. The peer's [`Lane::Progress`] is polled by then.
    pub(super) fn timer(&self, batching: &Batching) -> Option<Instant> {
        [self.position_deadline, self.coalescing.due(), batching.operations_due_at()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Returns whether a timer polls the peer's [`Lane::Progress`] by `time`, so that the lane need not be woken.
    pub(super) fn has_timer_due_by(&self, time: Instant, batching: &Batching) -> bool {
        self.timer(batching).is_some_and(|timer| timer <= time)
    }

    /// Sends the journal of `origin` from `from` on, unless that repeats operations while the peer is still getting
    /// earlier ones, or a snapshot.
    ///
    /// They are then late, or wait for those, but are not lost. Sending them again would delay the rest.
    pub(super) fn resend(&mut self, origin: NodeId, from: Seq, now: Instant) {
        let gets_snapshot =
            self.snapshot.is_some() || self.donor.is_some_and(|donor| donor.is_sending(now));
        if !(self.is_backlogged || gets_snapshot) || !self.sending.contains_key(&origin) {
            self.sending.insert(origin, from);
        }
    }

    /// Forgets `origin`, which is dead: nothing of it is expected any more.
    pub(in crate::proto) fn forget(&mut self, origin: NodeId) {
        self.have.forget(origin);
        self.sending.remove(&origin);
    }
}

/// How many forwarded posts may await a peer's answer. At the limit, the client must post again later.
const MAX_FORWARDED: usize = 256;

/// How many bytes of posts may wait to be sent to a peer. At the limit, the client must post again later.
const MAX_FORWARDED_BYTES: usize = 8 << 20;

/// The posts that were forwarded to a peer and whose results are awaited.
#[derive(Debug, Default)]
pub(in crate::proto) struct ForwardedPosts {
    /// The posts that the peer has not answered.
    unanswered: BTreeSet<PostKey>,
    /// The unanswered posts that are not sent yet, in the order in which they were made.
    waiting: BTreeMap<PostKey, Encoded>,
    /// The length of the waiting posts together, in bytes.
    waiting_bytes: usize,
}

impl ForwardedPosts {
    /// Adds a post that is to be sent.
    pub(in crate::proto) fn insert(&mut self, key: PostKey, frame: Encoded) {
        self.unanswered.insert(key);
        self.waiting_bytes += frame.len();
        self.waiting.insert(key, frame);
    }

    /// Removes a post that is answered or no longer awaited. If it was not sent yet, it will not
    /// be. Returns whether its result was awaited until now.
    pub(in crate::proto) fn remove(&mut self, key: PostKey) -> bool {
        if let Some(frame) = self.waiting.remove(&key) {
            self.waiting_bytes -= frame.len();
        }
        self.unanswered.remove(&key)
    }

    /// Takes the post that is to be sent next.
    pub(in crate::proto) fn pop(&mut self) -> Option<Encoded> {
        let (_, frame) = self.waiting.pop_first()?;
        self.waiting_bytes -= frame.len();
        Some(frame)
    }

    /// Returns whether one more post may be forwarded.
    pub(in crate::proto) fn has_room(&self) -> bool {
        let is_full =
            self.unanswered.len() >= MAX_FORWARDED || self.waiting_bytes >= MAX_FORWARDED_BYTES;
        !Threshold::ForwardedPosts.is_crossed_if(is_full)
    }

    /// Returns the posts that were not answered.
    pub(in crate::proto) fn into_unanswered(self) -> impl Iterator<Item = PostKey> {
        self.unanswered.into_iter()
    }
}
