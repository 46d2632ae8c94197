//! What nodes say about tables, and our own forms of openraft's types. So no update of that crate changes a byte.
//!
//! A stream begins with an [`Opening`]. Each message is its length in four bytes, and then MessagePack.

use std::{collections::BTreeSet, io, sync::Arc};

use bytes::{Buf, BytesMut};
use openraft::{
    EmptyNode, EntryPayload,
    raft::{AppendEntriesRequest, AppendError, AppendResult, VoteRequest},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::runtime::Runtime;
use crate::{
    hub::PeerStream,
    proto::tables::{Batch, BatchOutcome, Command, GroupId, LogPlace, Machine, VoterId},
};

/// The longest message. The largest ones have a few entries or the effects of one.
const MAX_MESSAGE_BYTES: usize = 64 << 20;

openraft::declare_raft_types!(
    /// Our choice of openraft's types.
    pub(super) Types:
        D = Arc<Command>,
        R = BatchOutcome,
        NodeId = VoterId,
        Node = EmptyNode,
        AsyncRuntime = Runtime,
);

pub(super) type Entry = openraft::Entry<LeaderId, EntryPayload<Arc<Command>, Membership>>;
type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, VoterId>;
pub(super) type LogId = openraft::LogId<LeaderId>;
pub(super) type Membership = openraft::Membership<VoterId, EmptyNode>;
pub(super) type Snapshot = openraft::Snapshot<LeaderId, Membership, Machine>;
pub(super) type SnapshotMeta = openraft::SnapshotMeta<LeaderId, Membership>;
pub(super) type StoredMembership = openraft::StoredMembership<LeaderId, Membership>;
pub(super) type Vote = openraft::Vote<LeaderId>;

/// Both directions of a stream to a peer. Each end notices when the other drops it, or when the link is lost.
pub(super) struct Conduit {
    pub(super) sink: Sink,
    pub(super) source: Source,
}

impl Conduit {
    pub(super) fn new(PeerStream { reader, writer }: PeerStream) -> Self {
        Self { sink: Sink(writer), source: Source { reader, buffer: BytesMut::new() } }
    }
}

pub(super) struct Sink(Box<dyn AsyncWrite + Send + Unpin>);

impl Sink {
    pub(super) fn send<T: Serialize>(
        &mut self,
        message: &T,
    ) -> impl Future<Output = io::Result<()>> + use<'_, T> {
        let mut bytes = vec![0; 4];
        rmp_serde::encode::write(&mut bytes, message).expect("a message can be written");
        self.send_encoded(bytes)
    }

    /// Sends a message with the names of its fields, so that a later version can add some.
    pub(super) async fn send_named(&mut self, message: &(impl Serialize + Sync)) -> io::Result<()> {
        let mut bytes = vec![0; 4];
        rmp_serde::encode::write_named(&mut bytes, message).expect("a message can be written");
        self.send_encoded(bytes).await
    }

    async fn send_encoded(&mut self, mut bytes: Vec<u8>) -> io::Result<()> {
        let length = u32::try_from(bytes.len() - 4).map_err(io::Error::other)?;
        bytes[..4].copy_from_slice(&length.to_be_bytes());
        self.0.write_all(&bytes).await
    }
}

pub(super) struct Source {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    buffer: BytesMut,
}

impl Source {
    /// Waits for the next message. Dropping the future loses none.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        loop {
            let length = self.buffer.first_chunk().map_or(0, |head| u32::from_be_bytes(*head));
            let end = 4 + length as usize;
            if end > MAX_MESSAGE_BYTES {
                return Err(io::ErrorKind::InvalidData.into());
            }
            if let Some(encoded) = self.buffer.get(4..end) {
                let message = rmp_serde::from_slice(encoded).map_err(io::Error::other);
                self.buffer.advance(end);
                return message;
            }
            self.buffer.reserve((end - self.buffer.len()).max(1 << 10));
            if self.reader.read_buf(&mut self.buffer).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}

/// The first message of a stream.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Opening {
    /// The stream is for this member. A node that is not that member drops it.
    Member { group: GroupId, voter: VoterId, purpose: Purpose },
    /// The peer shall found the next generation. It answers with a `Result<(), String>`.
    Recover,
    /// The opener sends its clock and its status, again and again.
    Status,
}

/// What one member wants of another.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Purpose {
    /// Each `Some(Append)` gets a `Some(Appended)`, and `None` ends both directions.
    Append,
    /// The answer is a [`Ballot`].
    PreVote(Candidacy),
    /// Each [`Request`] gets a [`Reply`].
    Session,
    /// Each part of the snapshot follows as `Some`, and then `None`. The answer is a [`VoteForm`].
    Snapshot(VoteForm, MetaForm),
    /// The leader hands its lead to a voter, once that has this entry. The answer is `()`.
    Transfer(VoteForm, VoterId, Option<LogPlace>),
    /// The answer is a [`Ballot`].
    Vote(Candidacy),
}

/// What a member asks of the leader.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Request {
    /// Log this batch. If it `may_be_logged` already, the leader must not return it.
    Propose { batch: Batch, may_be_logged: bool },
    /// Name an index that covers all commits so far.
    Read,
    /// Let no other batch pass before this member's next one.
    Turn,
}

/// The leader's answer, with an index that the member must apply before it goes on. A node that does not lead drops the
/// stream.
#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Reply {
    Current(u64),
    Logged(u64, BatchOutcome),
    /// The member has the turn. If it has proposed a batch, that was not logged.
    Turn(u64),
}

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Append {
    vote: VoteForm,
    previous: Option<LogPlace>,
    entries: Vec<EntryForm>,
    committed: Option<LogPlace>,
}

impl From<AppendEntriesRequest<Types>> for Append {
    fn from(request: AppendEntriesRequest<Types>) -> Self {
        Self {
            vote: request.vote.into(),
            previous: request.prev_log_id.map(place_of),
            entries: request.entries.iter().map(EntryForm::from).collect(),
            committed: request.leader_commit.map(place_of),
        }
    }
}

impl From<Append> for AppendEntriesRequest<Types> {
    fn from(append: Append) -> Self {
        Self {
            vote: append.vote.into(),
            prev_log_id: append.previous.map(log_id_of),
            entries: append.entries.into_iter().map(Entry::from).collect(),
            leader_commit: append.committed.map(log_id_of),
        }
    }
}

#[derive(Debug, Deserialize, Serialize)]
pub(super) enum Appended {
    Conflict(LogPlace),
    HigherVote(VoteForm),
    UpTo(Option<LogPlace>),
}

impl From<AppendResult<Types>> for Appended {
    fn from(result: AppendResult<Types>) -> Self {
        match result {
            Ok(last) => Self::UpTo(last.map(place_of)),
            Err(AppendError::Conflict { log_id, .. }) => Self::Conflict(place_of(log_id)),
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
        }
    }
}

impl From<Appended> for AppendResult<Types> {
    fn from(appended: Appended) -> Self {
        match appended {
            Appended::Conflict(at) => {
                Err(AppendError::Conflict { log_id: log_id_of(at), hint: None })
            }
            Appended::HigherVote(vote) => Err(AppendError::HigherVote(vote.into())),
            Appended::UpTo(last) => Ok(last.map(log_id_of)),
        }
    }
}

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Candidacy {
    vote: VoteForm,
    last_entry: Option<LogPlace>,
    /// The vote of the leader that has handed its lead over.
    handed_over_by: Option<VoteForm>,
}

impl From<VoteRequest<Types>> for Candidacy {
    fn from(request: VoteRequest<Types>) -> Self {
        Self {
            vote: request.vote.into(),
            last_entry: request.last_log_id.map(place_of),
            handed_over_by: request.leadership_transfer_from.map(VoteForm::from),
        }
    }
}

impl From<Candidacy> for VoteRequest<Types> {
    fn from(candidacy: Candidacy) -> Self {
        Self {
            vote: candidacy.vote.into(),
            last_log_id: candidacy.last_entry.map(log_id_of),
            leadership_transfer_from: candidacy.handed_over_by.map(Vote::from),
        }
    }
}

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Ballot {
    pub(super) vote: VoteForm,
    pub(super) is_granted: bool,
    pub(super) last_entry: Option<LogPlace>,
}

#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(super) struct VoteForm {
    term: u64,
    leader: VoterId,
    is_committed: bool,
}

impl From<Vote> for VoteForm {
    fn from(Vote { leader_id, committed }: Vote) -> Self {
        Self { term: leader_id.term, leader: leader_id.node_id, is_committed: committed }
    }
}

impl From<VoteForm> for Vote {
    fn from(VoteForm { term, leader, is_committed }: VoteForm) -> Self {
        Self { leader_id: LeaderId { term, node_id: leader }, committed: is_committed }
    }
}

#[derive(Debug, Deserialize, Serialize)]
pub(super) struct EntryForm(LogPlace, Payload);

#[derive(Debug, Deserialize, Serialize)]
enum Payload {
    Blank,
    Command(Arc<Command>),
    Members(MembersForm),
}

impl From<&Entry> for EntryForm {
    fn from(entry: &Entry) -> Self {
        let payload = match &entry.payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(command) => Payload::Command(Arc::clone(command)),
            EntryPayload::Membership(members) => Payload::Members(members.into()),
        };
        Self(place_of(entry.log_id), payload)
    }
}

impl From<EntryForm> for Entry {
    fn from(EntryForm(place, payload): EntryForm) -> Self {
        let payload = match payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Command(command) => EntryPayload::Normal(command),
            Payload::Members(members) => EntryPayload::Membership(members.into()),
        };
        Self { log_id: log_id_of(place), payload }
    }
}

#[derive(Debug, Deserialize, Serialize)]
struct MembersForm {
    /// Two sets while the voters change.
    voters: Vec<BTreeSet<VoterId>>,
    all: Vec<VoterId>,
}

impl From<&Membership> for MembersForm {
    fn from(members: &Membership) -> Self {
        let all = members.nodes().map(|(id, _)| *id).collect();
        Self { voters: members.get_joint_config().clone(), all }
    }
}

impl From<MembersForm> for Membership {
    fn from(MembersForm { voters, all }: MembersForm) -> Self {
        Self::new_with_defaults(voters, all)
    }
}

/// Where in the log a snapshot was taken, and who was a member then.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct MetaForm {
    last_entry: Option<LogPlace>,
    members_since: Option<LogPlace>,
    members: MembersForm,
}

impl From<&SnapshotMeta> for MetaForm {
    fn from(meta: &SnapshotMeta) -> Self {
        Self {
            last_entry: meta.last_log_id.map(place_of),
            members_since: meta.last_membership.log_id().map(place_of),
            members: meta.last_membership.membership().into(),
        }
    }
}

impl From<MetaForm> for SnapshotMeta {
    fn from(MetaForm { last_entry, members_since, members }: MetaForm) -> Self {
        let last_membership = StoredMembership::new(members_since.map(log_id_of), members.into());
        Self { last_log_id: last_entry.map(log_id_of), last_membership }
    }
}

pub(super) fn place_of(LogId { leader_id, index }: LogId) -> LogPlace {
    LogPlace { term: leader_id.term, leader: leader_id.node_id, index }
}

pub(super) fn log_id_of(LogPlace { term, leader, index }: LogPlace) -> LogId {
    LogId::new(LeaderId { term, node_id: leader }, index)
}
