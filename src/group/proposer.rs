//! A member's requests to the leader: one batch of runs at a time, and one confirmation of reads at a time.

use std::{io, mem::take, sync::Arc, time::Duration};

use openraft::async_runtime::WatchReceiver;
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, mpsc, oneshot},
    time::{sleep, timeout},
};

use super::{
    draft::{Caller, Draft, Verdict},
    member::Member,
    sessions::TURN_LASTS,
    wire::{Conduit, Reply, Request},
};
use crate::proto::tables::{Batch, BatchOutcome, ProposerId, VoterId};

/// The pause after a request that no leader has answered.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// Proposes the runs of the member's draft.
pub(super) async fn propose(member: Arc<Member>) {
    let id = ProposerId(member.scope.roll());
    let mut proposer =
        Proposer { session: Session::new(&member), id, batches: 0, failed: Vec::new() };
    let mut has_turn = false;
    loop {
        let rebase = |draft: &mut Draft| (draft.rebase(member.copy.rows()), draft.is_empty());
        let (failed, is_empty) = member.draft.with(rebase).await;
        proposer.failed.extend(failed);
        proposer.failed.retain(|caller| !caller.is_gone());
        has_turn = if has_turn {
            proposer.run_failed_again().await;
            proposer.send_batch().await
        } else if !proposer.failed.is_empty() {
            proposer.try_get_turn().await
        } else if is_empty {
            member.draft.has_runs.notified().await;
            false
        } else {
            proposer.send_batch().await
        };
    }
}

struct Proposer {
    session: Session,
    id: ProposerId,
    batches: u64,
    /// The callers whose runs have failed. They run again in the node's next turn.
    failed: Vec<Caller>,
}

impl Proposer {
    async fn try_get_turn(&mut self) -> bool {
        let Ok(Reply::Turn(index)) = self.session.ask(&Request::Turn).await else { return false };
        self.session.member.copy.until_applied(index).await;
        true
    }

    async fn run_failed_again(&mut self) {
        let (ticket, mut all_dropped) = mpsc::channel(1);
        for caller in self.failed.drain(..) {
            let _ = caller.verdict.send(Verdict::RunAgain(ticket.clone())); // The caller may be gone.
        }
        drop(ticket);
        let _ = timeout(TURN_LASTS, all_dropped.recv()).await;
    }

    /// Sends the next batch until a leader has answered, or all its callers are gone. Returns whether the node has got a
    /// turn instead.
    async fn send_batch(&mut self) -> bool {
        let member = Arc::clone(&self.session.member);
        let (runs, callers) = member.draft.with(Draft::take_batch).await;
        self.batches += 1;
        let batch = Batch { proposer: self.id, number: self.batches, runs };
        let mut request = Request::Propose { batch, may_be_logged: false };
        while !callers.iter().all(Caller::is_gone) {
            match (self.session.ask(&request).await, &mut request) {
                (Ok(Reply::Logged(index, outcome)), _) => {
                    self.answer(callers, &outcome);
                    member.copy.until_applied(index).await;
                    return false;
                }
                (Ok(Reply::Turn(index)), Request::Propose { batch, .. }) => {
                    member.draft.with(|draft| draft.put_back(take(&mut batch.runs), callers)).await;
                    member.copy.until_applied(index).await;
                    return true;
                }
                (_, Request::Propose { may_be_logged, .. }) => *may_be_logged = true,
                _ => unreachable!("the request is a proposal"),
            }
        }
        self.session.conduit = None; // That ends a turn.
        false
    }

    fn answer(&mut self, callers: Vec<Caller>, outcome: &BatchOutcome) {
        for (caller, &is_committed) in callers.into_iter().zip(&outcome.committed) {
            if is_committed {
                let _ = caller.verdict.send(Verdict::Committed(outcome.mark)); // The caller may be gone.
            } else {
                caller.stage.handle_unlogged();
                self.failed.push(caller);
            }
        }
    }
}

/// Those who wait to read the node's copy.
#[derive(Default)]
pub(super) struct Reads {
    waiting: Mutex<Vec<oneshot::Sender<()>>>,
    has_readers: Notify,
}

impl Reads {
    /// Waits until the node's copy has all that was committed before this call. Never returns once the member has stopped.
    pub(super) async fn until_current(&self) {
        let (reader, is_current) = oneshot::channel();
        self.waiting.lock().push(reader);
        self.has_readers.notify_one();
        if is_current.await.is_err() {
            std::future::pending().await
        }
    }
}

/// Asks the leader how far the member's readers must wait. One question serves all who have come since the last.
pub(super) async fn read(member: Arc<Member>) {
    let mut session = Session::new(&member);
    let mut readers = Vec::new();
    loop {
        readers.append(&mut member.reads.waiting.lock());
        readers.retain(|reader| !reader.is_closed());
        if readers.is_empty() {
            member.reads.has_readers.notified().await;
        } else if let Ok(Reply::Current(index)) = session.ask(&Request::Read).await {
            member.copy.until_applied(index).await;
            for reader in readers.drain(..) {
                let _ = reader.send(()); // The reader may be gone.
            }
        }
    }
}

/// A stream to whichever member leads.
struct Session {
    member: Arc<Member>,
    conduit: Option<(VoterId, Conduit)>,
}

impl Session {
    fn new(member: &Arc<Member>) -> Self {
        Self { member: Arc::clone(member), conduit: None }
    }

    /// Asks the leader once. Fails, after a pause, if there is none or another member takes the lead meanwhile.
    async fn ask(&mut self, request: &Request) -> io::Result<Reply> {
        let reply = self.try_ask(request).await;
        if reply.is_err() {
            sleep(RETRY_AFTER).await;
        }
        reply
    }

    async fn try_ask(&mut self, request: &Request) -> io::Result<Reply> {
        let mut changes = self.member.raft.server_metrics();
        let leader =
            changes.borrow_and_update().current_leader.ok_or(io::ErrorKind::NotConnected)?;
        let open = self.conduit.take().filter(|(other, _)| *other == leader);
        let asking = async {
            let mut conduit = match open {
                Some((_, conduit)) => conduit,
                None => self.member.open_session(leader).await?,
            };
            conduit.sink.send(request).await?;
            io::Result::Ok((conduit.source.receive().await?, conduit))
        };
        let is_replaced = async {
            while changes.borrow_and_update().current_leader == Some(leader) {
                changes.changed().await.ok()?;
            }
            Some(())
        };
        let (reply, conduit) = tokio::select! {
            biased;
            asked = asking => asked?,
            _ = is_replaced => return Err(io::ErrorKind::ConnectionAborted.into()),
        };
        self.conduit = Some((leader, conduit));
        Ok(reply)
    }
}
