//! [`Transaction`]: runs a caller's function until one run commits.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use scopeguard::ScopeGuard;
use tokio::{sync::oneshot, time::timeout_at};

use super::{
    Tables,
    draft::{Caller, Draft, Stage, Ticket, Verdict},
    member::Member,
    relay,
};
use crate::{
    base::clock,
    proto::tables::{Millis, Rows, Sketch},
};

/// How long a transaction or a read waits for a majority. A handler is cancelled after 25 s.
pub(super) const PATIENCE: Duration = Duration::from_secs(16);

/// Within this time, a majority that has come together commits.
pub(super) const FAILOVER: Duration = Duration::from_secs(5);

/// One transaction, through all its runs.
pub(crate) struct Transaction<'a> {
    tables: &'a Arc<Tables>,
    deadline: Instant,
    /// The deadline of its first run. It is early if the tables have been stuck for long.
    begins_by: Instant,
    /// True once a run has failed. The next ones keep all others of this node waiting.
    has_failed: bool,
    ticket: Option<Ticket>,
}

/// Why a transaction has no result.
#[derive(Clone, Debug)]
pub(crate) enum Stuck {
    /// Nothing has changed.
    NotBegun(Arc<str>),
    /// A run was proposed, and may commit.
    Unknown(Arc<str>),
}

impl<'a> Transaction<'a> {
    pub(crate) fn new(tables: &'a Arc<Tables>) -> Self {
        let now = clock::now();
        let begins_by = now + if tables.current.get().is_stuck { FAILOVER } else { PATIENCE };
        Self { tables, deadline: now + PATIENCE, begins_by, has_failed: false, ticket: None }
    }

    /// Runs `work` once, with the cluster's time, and proposes its sketch. Returns `None` if it must run again.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the run may commit all the same.
    pub(crate) async fn try_run<T>(
        &mut self,
        work: impl FnOnce(Sketch, Millis) -> (Sketch, T),
    ) -> Result<Option<T>, Stuck> {
        let member = self.until_usable().await?;
        let reserves = self.has_failed;
        let begin = |draft: &mut Draft| {
            draft.is_reserved = reserves;
            draft.begin(|| member.copy.rows())
        };
        let (base, revision) = member.draft.with(begin).await;
        let reservation =
            reserves.then(|| scopeguard::guard((), |()| member.draft.release(|_| ())));
        let now = member.now();
        let (sketch, value) =
            work(Sketch::new(base, member.scope.roll(), self.tables.limits()), now);
        let (run, rows) = sketch.finish();
        let has_effects = run.has_effects();
        let (stage, (sender, verdict)) = (Stage::default(), oneshot::channel());
        let caller = Caller { stage: stage.clone(), verdict: sender };
        let add = |draft: &mut Draft| draft.try_add(run, rows, revision, caller);
        let is_added = match reservation.map(ScopeGuard::into_inner) {
            Some(()) => member.draft.release(add),
            None => member.draft.with(add).await,
        };
        self.has_failed = true;
        self.ticket = None;
        if !is_added {
            return Ok(None);
        }
        member.draft.has_runs.notify_one();
        match timeout_at(self.deadline.into(), member.scope.until_stopped(verdict)).await {
            Ok(Some(Ok(Verdict::Committed(mark)))) => {
                if has_effects {
                    relay::until_published(&member, mark).await;
                }
                Ok(Some(value))
            }
            Ok(Some(Ok(Verdict::RunAgain(ticket)))) => {
                self.ticket = Some(ticket);
                Ok(None)
            }
            _ if stage.try_withdraw() => Ok(None),
            _ => Err(Stuck::Unknown(self.tables.obstacle())),
        }
    }

    /// Returns the tables with all that was committed before this call, and the cluster's time.
    pub(crate) async fn read(&self) -> Result<(Rows, Millis), Stuck> {
        loop {
            let member = self.until_usable().await?;
            let current = member.scope.until_stopped(member.reads.until_current());
            if let Ok(Some(())) = timeout_at(self.deadline.into(), current).await {
                return Ok((member.copy.rows(), member.now()));
            }
        }
    }

    async fn until_usable(&self) -> Result<Arc<Member>, Stuck> {
        let usable = self.tables.hub().tasks().until_cancelled(self.tables.until_usable());
        let deadline = if self.has_failed { self.deadline } else { self.begins_by };
        match timeout_at(deadline.into(), usable).await {
            Ok(Some(member)) if clock::now() < self.deadline => Ok(member),
            Ok(None) => Err(Stuck::NotBegun("the node has ended".into())),
            _ => Err(Stuck::NotBegun(self.tables.obstacle())),
        }
    }
}
