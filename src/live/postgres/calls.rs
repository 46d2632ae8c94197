//! Runs a call: waits for its topics, begins its transaction, lends that to its handler, and commits.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{
    Database,
    health::Trouble,
    lease::Lease,
    record::{CallRecord, IS_REPEAT, explain_mistake},
    sql::has_code,
    transaction::{AfterCommit, NO_WAIT, SHORT_WAIT, Topics, Transaction, is_conflict},
    tx::{Purpose, Tx},
};
use crate::{
    api::{handler::NOT_HANDLED, session::ClusterHandle, users::User},
    base::clock,
    hub::CurrentCall,
    id::TopicName,
    live::{
        Result, Retry,
        functions::CallReason,
        transactions::{CallAnswer, TransactionalCall},
    },
    proto::{Backoff, Close, CloseCode, FailedCall, FailureKind, HandlerRun, Recipients},
};

/// For how long a call or a query waits for its turn and a connection. A handler is cancelled after 25 s in all.
pub(super) const BEGIN_WITHIN: Duration = Duration::from_secs(20);

/// The pauses between the tries to lock a topic that a transaction elsewhere holds.
const LOCK_BACKOFF: Backoff = Backoff::from_millis(10, 500);

impl Database {
    pub(super) async fn run_call(&self, call: TransactionalCall<'_>) -> Result<CallAnswer> {
        let TransactionalCall { session, name, data, handler, has_state } = call;
        let record = CallRecord::of(&call);
        let topic = session.path();
        let mut topics = Topics::from_iter(has_state.then(|| topic.clone()));
        loop {
            let asked_at = clock::now();
            let begun = timeout(BEGIN_WITHIN, self.begin_in_turn(&record, &topics)).await;
            CurrentCall::with_tally(|tally| tally.add_blocked(clock::now() - asked_at));
            let (_turns, begun) = begun.map_err(|_| self.not_begun())?;
            let mut lease = match begun {
                Err(error) if has_code(&error, IS_REPEAT) => {
                    let first = record.look_up(&self.connections).await?;
                    return Ok(first.ok_or("its record has just expired")?);
                }
                begun => begun?,
            };
            if CurrentCall::is_given_up(session.hub()) {
                lease.roll_back(None).await;
                let why = "its client gave up while it waited for the database";
                return Err(Retry::because(why).into());
            }

            let gone = lease.gone();
            let transaction =
                Transaction::new(lease, Arc::clone(&self.roles), Some(name), topics.clone());
            let (tx, loan) = Tx::lend(transaction, topic, Purpose::Call);
            let running = handler.call_with(CallReason::Call(session, data), vec![Box::new(tx)]);
            let result = gone.run_until_cancelled(CurrentCall::in_transaction(running)).await;
            let mut transaction = loan.end()?;
            let result = match result {
                Some(Ok(outcome)) if !transaction.must_run_again => {
                    Some(transaction.finish().await.map(|()| outcome).map_err(explain_mistake))
                }
                result => result,
            };
            let lease = &mut transaction.lease;
            let answer = match result {
                None => return Err(lease.why_gone().await),
                Some(_) if transaction.must_run_again => {
                    lease.roll_back(None).await;
                    CurrentCall::with_run(HandlerRun::restart);
                    topics = transaction.topics;
                    continue;
                }
                Some(Ok(outcome)) => record.commit(lease, &self.roles, topic, outcome).await?,
                Some(Err(error)) => return record.roll_back(lease, error).await,
            };
            drop(transaction.lease);
            self.handle_commit(transaction.after_commit, &session.cluster()).await;
            return Ok(answer);
        }
    }

    /// Waits for this node's earlier calls of these topics, and then [begins](Self::begin). Later calls wait until the
    /// first part of the result is dropped.
    async fn begin_in_turn(
        &self,
        record: &CallRecord,
        topics: &Topics,
    ) -> (Vec<impl Send + use<'_>>, sqlx::Result<Lease>) {
        let mut turns = Vec::new();
        for topic in topics {
            let turn = self.turns.wait(topic.clone());
            turns.push(self.connections.health.wait(Trouble::Topic, Some(topic), turn).await);
        }
        let sql = |wait| record.begin_sql(topics, wait, self.line.revision() >= 2);
        (turns, self.begin(sql, topics).await)
    }

    /// Begins a transaction with the expressions of `sql`, which lock its topics and wait for each for the given time.
    /// While one is held elsewhere, tries again after pauses, in which the caller has no connection.
    pub(super) async fn begin(
        &self,
        sql: impl Fn(Duration) -> String,
        topics: &Topics,
    ) -> sqlx::Result<Lease> {
        let (began, mut tries) = (clock::now(), 0);
        loop {
            // A busy topic goes only to calls that wait in the database. But many such waits would fill the pool.
            let patience = (tries > 0).then(|| self.patience.try_acquire());
            let wait = if matches!(patience, Some(Err(_))) { NO_WAIT } else { SHORT_WAIT };
            match self.connections.begin("", &sql(wait)).await {
                Err(error) if is_conflict(&error) => drop(patience),
                begun => return begun,
            }
            let names = Vec::from_iter(topics.iter().map(TopicName::as_str)).join(" or ");
            self.connections.health.handle_wait(Trouble::Topic, &names, began, clock::now());
            sleep(LOCK_BACKOFF.pause(tries)).await;
            tries += 1;
        }
    }

    /// Returns the failure of a call that has not begun. It may wait for the commit of an earlier run, on any node.
    fn not_begun(&self) -> Close {
        let cause =
            format!("{}. If it has run before, that run may still commit", self.why_waiting());
        let failed = FailedCall::new(CloseCode::Internal, NOT_HANDLED, &cause);
        failed.with_kind(FailureKind::NotBegun).into()
    }

    /// Says why a call or a query has not begun in time.
    pub(super) fn why_waiting(&self) -> String {
        let warning = self.connections.health.warning(clock::now());
        let cause = warning.map_or_else(String::new, |(trouble, detailed)| {
            let (problem, advice) = trouble.texts();
            // The node's warning names the topic of any call.
            format!(
                ", because {problem}: {}",
                if trouble == Trouble::Topic { advice } else { &detailed }
            )
        });
        format!("it has waited {BEGIN_WITHIN:?} for the database{cause}")
    }

    /// Does what has waited for a call's commit. Ignores errors, because nothing may fail a committed call.
    pub(super) async fn handle_commit(&self, work: AfterCommit, cluster: &ClusterHandle) {
        let users: Vec<_> = work.rechecked_users.iter().map(|user| cluster.user(user)).collect();
        join_all(users.iter().map(User::recheck)).await;
        self.committed.notify_one();
        for (topic, message) in work.ephemeral {
            if let Ok(topic) = cluster.topic(&topic) {
                let _ = topic.send_fleeting(None, Recipients::Everyone, message);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_call_that_has_waited_does_not_blame_the_topic_of_another_call() {
        let database = Database::new(sqlx::PgPool::connect_lazy("postgres://127.0.0.1").unwrap());
        for seconds in [0, 3, 6] {
            let at = clock::now() + Duration::from_secs(seconds);
            database.connections.health.handle_trouble(Trouble::Topic, Some("/other"), at);
        }

        let why = database.why_waiting();

        assert!(why.contains("calls wait for a topic") && !why.contains("/other"), "{why}");
    }
}
