//! How a leader serves the members: it logs their batches, gives them turns, and confirms their reads.
//!
//! Plain retries would starve all nodes but the leader on a busy key. So a node whose run has failed gets a *turn*: no
//! other batch is logged until it has run its transactions again, on all that was committed. Turns give no safety.

use std::{io, sync::Arc, time::Duration};

use openraft::ReadPolicy;
use tokio::{
    sync::{RwLock, RwLockWriteGuard},
    time::timeout,
};

use super::{
    copy::INLINE_BYTES,
    member::Member,
    wire::{Conduit, Reply, Request},
};
use crate::proto::tables::{Action, Batch, BatchOutcome, Command, Reading, Run};

/// After how long an unused turn lapses.
pub(super) const TURN_LASTS: Duration = Duration::from_secs(2);

/// A batch holds this for reading until it is applied, and a turn for writing. The lock serves them in their order.
pub(super) type Turns = RwLock<()>;

/// Answers the requests of one member. Ends with an error as soon as this member does not lead.
pub(super) async fn serve(member: &Member, mut conduit: Conduit) -> io::Result<()> {
    let mut turn = None;
    loop {
        let request = match turn {
            None => conduit.source.receive().await?,
            Some(_) => match timeout(TURN_LASTS, conduit.source.receive()).await {
                Ok(request) => request?,
                Err(_) => {
                    turn = None;
                    continue;
                }
            },
        };
        let held = turn.take();
        let reply = match request {
            Request::Propose { batch, may_be_logged } => {
                try_log(member, batch, may_be_logged, held).await?
            }
            Request::Read => Some(Reply::Current(confirm_lead(member).await?)),
            Request::Turn => {
                drop(held);
                None
            }
        };
        let reply = match reply {
            Some(reply) => reply,
            None if member.raft.is_leader() => {
                turn = Some(member.turns.write().await);
                Reply::Turn(member.copy.applied())
            }
            None => return Err(io::ErrorKind::NotConnected.into()),
        };
        conduit.sink.send(&reply).await?;
    }
}

/// Logs a batch. Returns `None` instead if it has waited for another node's turn, and would now fail.
async fn try_log(
    member: &Member,
    batch: Batch,
    may_be_logged: bool,
    turn: Option<RwLockWriteGuard<'_, ()>>,
) -> io::Result<Option<Reply>> {
    let _shared = match (&turn, member.turns.try_read()) {
        (Some(_), _) => None,
        (None, Ok(shared)) => Some(shared),
        (None, Err(_)) => {
            let shared = member.turns.read().await;
            if !may_be_logged && would_fail(member, &batch) {
                return Ok(None);
            }
            Some(shared)
        }
    };
    let (index, outcome) = log(member, Action::Batch(batch)).await?;
    Ok(Some(Reply::Logged(index, outcome)))
}

fn would_fail(member: &Member, batch: &Batch) -> bool {
    let mut rows = member.copy.rows();
    let is_small = batch.runs.iter().map(Run::bytes).sum::<usize>() <= INLINE_BYTES;
    is_small && !batch.runs.iter().all(|run| run.try_apply(&mut rows))
}

/// Returns an index that covers all commits so far, and all expiries that are due.
async fn confirm_lead(member: &Member) -> io::Result<u64> {
    member.raft.ensure_linearizable(ReadPolicy::ReadIndex).await.map_err(io::Error::other)?;
    let reading = member.reading();
    while member.copy.read(|machine| machine.has_due(reading)) {
        log_at(member, reading, Action::Tick).await?;
    }
    Ok(member.copy.applied())
}

/// Logs an action, and waits until it is applied here. Returns its index and its outcome.
pub(super) async fn log(member: &Member, action: Action) -> io::Result<(u64, BatchOutcome)> {
    log_at(member, member.reading(), action).await
}

async fn log_at(
    member: &Member,
    reading: Option<Reading>,
    action: Action,
) -> io::Result<(u64, BatchOutcome)> {
    let command = Arc::new(Command { reading, relayed: member.relayed.safe(), action });
    let written = member.raft.client_write(command).await.map_err(io::Error::other)?;
    Ok((written.log_id.index, written.data))
}
