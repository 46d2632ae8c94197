//! Raft's requests: how a member sends them, and how it answers them.

use std::{io, sync::Arc, time::Duration};

use futures_util::{
    FutureExt, Stream, StreamExt,
    future::{BoxFuture, ready},
    stream::{self, BoxStream},
};
use openraft::{
    EmptyNode, RaftNetworkFactory, RaftNetworkV2,
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{Backoff, RPCOption},
    raft::{
        AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use serde::de::DeserializeOwned;

use super::{
    member::{Contacts, Raft},
    wire::{
        Append, Appended, Ballot, Conduit, MetaForm, Purpose, Snapshot, Types, Vote, VoteForm,
        log_id_of, place_of,
    },
};
use crate::proto::tables::{Machine, Part, VoterId};

/// The pause after a request that has failed. Trying costs nothing while the peer is absent.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// Gives Raft its connections.
pub(super) struct Network(pub(super) Arc<Contacts>);

impl RaftNetworkFactory<Types> for Network {
    type Network = Connection;

    async fn new_client(&mut self, voter: VoterId, _: &EmptyNode) -> Connection {
        Connection { contacts: Arc::clone(&self.0), voter }
    }
}

/// Sends requests to one member. They have no time limit, because their streams end with the link.
pub(super) struct Connection {
    contacts: Arc<Contacts>,
    voter: VoterId,
}

impl Connection {
    async fn ask<T: DeserializeOwned>(&self, purpose: Purpose) -> Result<T, RPCError<Types>> {
        let asking =
            async { self.contacts.open(self.voter, purpose).await?.source.receive().await };
        asking.await.map_err(unreachable)
    }

    async fn ask_for_vote(&self, purpose: Purpose) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let Ballot { vote, is_granted, last_entry } = self.ask(purpose).await?;
        Ok(VoteResponse::new(Vote::from(vote), last_entry.map(log_id_of), is_granted))
    }

    async fn send_snapshot(
        &self,
        vote: Vote,
        Snapshot { meta, snapshot }: Snapshot,
    ) -> io::Result<VoteForm> {
        let purpose = Purpose::Snapshot(vote.into(), (&meta).into());
        let mut conduit = self.contacts.open(self.voter, purpose).await?;
        let mut parts: Box<dyn Iterator<Item = Part> + Send> = Box::new(snapshot.parts());
        loop {
            let part = parts.next();
            conduit.sink.send(&part).await?;
            if part.is_none() {
                return conduit.source.receive().await;
            }
            tokio::task::yield_now().await;
        }
    }
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = Machine;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let mut answers = self.stream_append(stream::iter([request]), option).await?;
        answers.next().await.ok_or_else(|| unreachable(io::ErrorKind::UnexpectedEof.into()))?
    }

    /// Sends each request at once. Waiting for the answer to the last one would cost each commit a further round trip.
    fn stream_append<'s, S>(
        &'s mut self,
        mut requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<Answers<'s>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        Box::pin(async move {
            let conduit = self.contacts.open(self.voter, Purpose::Append).await;
            let Conduit { mut sink, source } = conduit.map_err(unreachable)?;
            let sending = async move {
                while let Some(request) = requests.next().await {
                    sink.send(&Some(Append::from(request))).await?;
                }
                sink.send(&None::<Append>).await
            };
            // If sending fails, the answers say why.
            let sending = sending.into_stream().filter_map(|_| ready(None));
            let answers = stream::unfold(Some(source), |source| async move {
                let mut source = source?;
                match source.receive::<Option<Appended>>().await {
                    Ok(answer) => Some((Ok(answer?.into()), Some(source))),
                    Err(error) => Some((Err(unreachable(error)), None)),
                }
            });
            Ok(stream::select(sending, answers).boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_for_vote(Purpose::Vote(request.into())).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask_for_vote(Purpose::PreVote(request.into())).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancelled: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            biased;
            closed = cancelled => Err(closed.into()),
            sent = self.send_snapshot(vote, snapshot) => match sent {
                Ok(vote) => Ok(SnapshotResponse::new(vote.into())),
                Err(error) => Err(Unreachable::new(&error).into()),
            },
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let last_entry = request.last_log_id().copied().map(place_of);
        let purpose =
            Purpose::Transfer((*request.from_leader()).into(), *request.to_node_id(), last_entry);
        self.ask(purpose).await.map(Ok)
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(RETRY_AFTER)))
    }
}

type Answers<'s> = BoxStream<'s, Result<AppendResult<Types>, RPCError<Types>>>;

fn unreachable(error: io::Error) -> RPCError<Types> {
    Unreachable::new(&error).into()
}

/// Answers a request of another member's Raft.
pub(super) async fn answer(raft: &Raft, purpose: Purpose, mut conduit: Conduit) -> io::Result<()> {
    let voted = match purpose {
        Purpose::Append => return take_entries(raft, conduit).await,
        Purpose::PreVote(candidacy) => raft.pre_vote(candidacy.into()).await,
        Purpose::Session => unreachable!("a session is no request of Raft"),
        Purpose::Snapshot(vote, meta) => return take_snapshot(raft, vote, meta, conduit).await,
        Purpose::Transfer(vote, to, last_entry) => {
            let request = TransferLeaderRequest::new(vote.into(), to, last_entry.map(log_id_of));
            let taken = raft.handle_transfer_leader(request).await.map_err(io::Error::other)?;
            return conduit.sink.send(&taken.map_err(io::Error::other)?).await;
        }
        Purpose::Vote(candidacy) => raft.vote(candidacy.into()).await,
    };
    let VoteResponse { vote, vote_granted, last_log_id } = voted.map_err(io::Error::other)?;
    let last_entry = last_log_id.map(place_of);
    conduit.sink.send(&Ballot { vote: vote.into(), is_granted: vote_granted, last_entry }).await
}

async fn take_entries(raft: &Raft, Conduit { mut sink, source }: Conduit) -> io::Result<()> {
    let requests = stream::unfold(source, |mut source| async move {
        let request = source.receive::<Option<Append>>().await.ok()??;
        Some((request.into(), source))
    });
    let mut results = std::pin::pin!(raft.stream_append(requests));
    while let Some(result) = results.next().await {
        sink.send(&Some(Appended::from(result.map_err(io::Error::other)?))).await?;
    }
    sink.send(&None::<Appended>).await
}

async fn take_snapshot(
    raft: &Raft,
    vote: VoteForm,
    meta: MetaForm,
    mut conduit: Conduit,
) -> io::Result<()> {
    let mut machine = Machine::default();
    while let Some(part) = conduit.source.receive().await? {
        machine.load(part);
        tokio::task::yield_now().await;
    }
    let snapshot = Snapshot { meta: meta.into(), snapshot: machine };
    let taken =
        raft.install_full_snapshot(vote.into(), snapshot).await.map_err(io::Error::other)?;
    conduit.sink.send(&VoteForm::from(taken.vote)).await
}
