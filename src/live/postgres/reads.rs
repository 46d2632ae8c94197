//! Runs loads and queries, each on a read-only snapshot. They lock no topic, and always leave connections to calls.

use std::sync::Arc;

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::timeout,
};

use super::{
    Database,
    calls::BEGIN_WITHIN,
    health::Trouble,
    lease::Lease,
    read_version,
    transaction::{Topics, Transaction},
    turns::Turns,
    tx::{Purpose, Tx},
    version_sql,
};
use crate::{
    api::handler::{ErrorOrigin, SqlFault},
    base::clock,
    hub::CurrentCall,
    id::{Principal, TopicName},
    live::{
        Result, Versioned,
        answer::Outcome,
        functions::{Bound, CallReason},
        transactions::{TransactionalCall, TransactionalLoad},
    },
};

/// How many connections the reads may use at once.
pub(super) struct ReadShares {
    /// Loads and queries leave a quarter of all to calls.
    reads: Arc<Semaphore>,
    /// Queries use half of all, so that pages can still load.
    queries: Arc<Semaphore>,
    /// A user's queries use half of that. All guests count as one user.
    users: Turns<Option<Principal>>,
}

impl ReadShares {
    pub(super) fn of(connections: usize) -> Self {
        let quarters = |count: usize| (connections * count / 4).max(1);
        Self {
            reads: Arc::new(Semaphore::new(quarters(3))),
            queries: Arc::new(Semaphore::new(quarters(2))),
            users: Turns::new(quarters(1)),
        }
    }
}

impl Database {
    pub(super) async fn run_load(&self, load: TransactionalLoad<'_>) -> Result<Versioned> {
        let _permit = self.acquire_read_permit().await;
        let mut lease = self.begin_snapshot().await?;
        let version = read_version(lease.fetch(version_sql(load.topic)).await?)?;
        let purpose = Purpose::Load { version };
        let state = self.read(lease, load.topic, purpose, load.function, load.reason).await?;
        if state.version != Some(version) {
            return Err("a load that takes `Tx` must return `tx.versioned(state)`".into());
        }
        Ok(state)
    }

    pub(super) async fn run_query(&self, query: TransactionalCall<'_>) -> Result<Outcome> {
        let TransactionalCall { session, data, handler, .. } = query;
        let ReadShares { queries, users, .. } = &self.read_shares;
        let asked_at = clock::now();
        let counting = scopeguard::guard((), |()| {
            CurrentCall::with_tally(|tally| tally.add_blocked(clock::now() - asked_at));
        });
        let turn =
            async { (users.wait(session.principal().cloned()).await, acquire(queries).await) };
        let turn = self.connections.health.wait(Trouble::Queries, None, turn);
        let (_turn, permit) = timeout(BEGIN_WITHIN, turn).await.map_err(|_| self.why_waiting())?;
        let permits = vec![permit, self.acquire_read_permit().await];
        let mut lease = self.begin_snapshot().await?;
        drop(counting);
        lease.hold(permits);
        let reason = CallReason::Call(session, data);
        self.read(lease, session.path(), Purpose::Query, handler, reason).await
    }

    async fn acquire_read_permit(&self) -> OwnedSemaphorePermit {
        self.connections.health.wait(Trouble::Pool, None, acquire(&self.read_shares.reads)).await
    }

    async fn begin_snapshot(&self) -> sqlx::Result<Lease> {
        let options = "ISOLATION LEVEL REPEATABLE READ READ ONLY";
        self.connections.begin(options, "exosphere._begin('10s')").await
    }

    /// Lends a snapshot to a function, and then ends it.
    async fn read<T>(
        &self,
        lease: Lease,
        topic: &TopicName,
        purpose: Purpose,
        function: &Bound<T>,
        reason: CallReason<'_>,
    ) -> Result<T> {
        let gone = lease.gone();
        let transaction = Transaction::new(lease, Arc::clone(&self.roles), Some(""), Topics::new());
        let (tx, loan) = Tx::lend(transaction, topic, purpose);
        let result = gone.run_until_cancelled(function.call_with(reason, vec![Box::new(tx)])).await;
        let mut lease = loan.end()?.lease;
        let Some(result) = result else { return Err(lease.why_gone().await) };
        match result.as_ref().map_err(|error| error.origin) {
            Err(ErrorOrigin::Database(SqlFault::ReadOnly)) => {
                lease.roll_back(None).await;
                return Err("it has tried to write, but a query or a load can only read".into());
            }
            Err(ErrorOrigin::Database(fault)) => lease.roll_back(Some(fault)).await,
            // The result was read, whatever becomes of the connection.
            _ => _ = lease.commit("").await,
        }
        result
    }
}

async fn acquire(semaphore: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    Arc::clone(semaphore).acquire_owned().await.expect("no semaphore is ever closed")
}
