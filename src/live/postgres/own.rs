//! [`OwnTx`]: a transaction that a route or a job begins and commits itself.

use std::{
    ops::{Deref, DerefMut},
    sync::Arc,
};

use tokio::time::timeout;

use super::{
    Database,
    calls::BEGIN_WITHIN,
    record::{CHECK_TRANSACTION, explain_mistake},
    transaction::{Topics, Transaction, lock_sql},
    tx::{Loan, Purpose, Tx},
};
use crate::{
    api::session::ClusterHandle,
    hub::{CurrentCall, own_work::WorkStep},
    id::TopicName,
    live::Result,
};

/// A PostgreSQL transaction outside a handler: see [`ClusterHandle::begin`]. It has the methods of [`Tx`], and
/// `&mut **tx` is its connection. Dropping it rolls back.
#[derive(Debug)]
#[must_use = "nothing takes effect without `commit`"]
pub struct OwnTx {
    tx: Tx,
    loan: Loan,
    cluster: ClusterHandle,
    step: WorkStep,
}

impl ClusterHandle {
    /// Begins a transaction in the [application's database](crate::live::App::postgres), for a route or a job. Its
    /// writes and its events commit together.
    ///
    /// `topic` is where [`Tx::emit`] and [`Tx::change`] send to. If its channel has a shared state, this first waits
    /// until it has locked the topic, as a call does.
    ///
    /// Nothing runs again here. So a wait of 2 s for a further lock is an error, and so is a pause of 5 s between two
    /// statements. Only the methods of `Tx` join the transaction: [`Topic::emit`](crate::Topic::emit) sends at once.
    ///
    /// # Errors
    ///
    /// Nothing has begun: the topic is invalid, the node has no database, that has failed or was busy for 20 s, or the
    /// running handler has a `Tx` already.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::{ClusterHandle, live::*};
    ///
    /// const CLOSED: Event<i64> = Event::new("closed");
    ///
    /// async fn close(cluster: &ClusterHandle, id: i64) -> Result {
    ///     let mut tx = cluster.begin("/tickets").await?;
    ///     let sql = "UPDATE tickets SET is_open = false WHERE id = $1";
    ///     sqlx::query(sql).bind(id).execute(&mut **tx).await?;
    ///     tx.change(CLOSED, id).await?;
    ///     tx.commit().await
    /// }
    /// ```
    pub async fn begin(&self, topic: &str) -> Result<OwnTx> {
        if CurrentCall::is_in_transaction() {
            return Err("it takes `Tx`, so it must not begin another transaction".into());
        }
        let (topic, database) = (TopicName::parse(topic)?, self.database()?);
        let step = self.directory().hub.own_work.begin_transaction();
        let kind = self.directory().hub.gate().channels.of(&topic);
        let has_state = kind.is_some_and(|kind| kind.load.is_some() && !kind.has_map);
        let topics = Topics::from_iter(has_state.then(|| topic.clone()));
        let sql = |wait| format!("exosphere._begin('0'), {}", lock_sql(&topics, wait));
        let lease = timeout(BEGIN_WITHIN, database.begin(sql, &topics)).await;
        let lease = lease.map_err(|_| database.why_waiting())??;
        let handler = None;
        let transaction = Transaction::new(lease, Arc::clone(&database.roles), handler, topics);
        let (tx, loan) = Tx::lend(transaction, &topic, Purpose::Call);
        Ok(OwnTx { tx, loan, cluster: self.clone(), step })
    }

    fn database(&self) -> Result<&Database> {
        let database = self.directory().database.get().and_then(|any| any.downcast_ref());
        Ok(database.ok_or("this node has no database: pass your pool to `App::postgres`")?)
    }
}

impl OwnTx {
    /// Commits the writes and the events.
    ///
    /// # Errors
    ///
    /// An earlier statement has failed, or the database does. If the connection was lost, all or nothing has committed.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, all or nothing commits.
    pub async fn commit(self) -> Result {
        let Self { tx, loan, cluster, step: _step } = self;
        drop(tx);
        let Transaction { mut lease, after_commit, .. } = loan.end()?;
        lease.commit(CHECK_TRANSACTION).await.map_err(explain_mistake)?;
        drop(lease);
        cluster.database()?.handle_commit(after_commit, &cluster).await;
        Ok(())
    }
}

impl Deref for OwnTx {
    type Target = Tx;

    fn deref(&self) -> &Tx {
        &self.tx
    }
}

impl DerefMut for OwnTx {
    fn deref_mut(&mut self) -> &mut Tx {
        &mut self.tx
    }
}
