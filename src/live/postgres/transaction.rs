//! [`Transaction`]: what a function's [`Tx`](super::Tx) does in the database, and what that leaves for the node to do.

use std::{collections::BTreeSet, mem::take, sync::Arc, time::Duration};

use sqlx::Row as _;

use super::{
    lease::{Lease, STASHED},
    record::CHECK_TRANSACTION,
    relay::ONCE,
    roles::Roles,
    schema::NOT_PERMITTED,
    sql::{has_code, quote},
};
use crate::{
    api::handler::SqlFault,
    hub::CurrentCall,
    id::{Principal, TopicName},
    live::Result,
    message::Message,
};

/// For how long a connection may wait for a topic. Another node's call mostly ends sooner, and hands it over at once.
pub(super) const SHORT_WAIT: Duration = Duration::from_millis(100);

/// The least timeout that PostgreSQL has.
pub(super) const NO_WAIT: Duration = Duration::from_millis(1);

/// For how long a transaction waits for a topic if it cannot run again.
const LONG_WAIT: Duration = Duration::from_secs(2);

/// In the order in which all nodes lock them.
pub(super) type Topics = BTreeSet<TopicName>;

pub(super) struct Transaction {
    pub(super) lease: Lease,
    roles: Arc<Roles>,
    /// `None` in a route or a job, which cannot run again.
    handler: Option<&'static str>,
    /// The topics that this run has locked, or that the next one must lock before it begins.
    pub(super) topics: Topics,
    /// True if this run has failed for a reason that the next one avoids.
    pub(super) must_run_again: bool,
    pub(super) after_commit: AfterCommit,
    /// The events that the handler has emitted without its `Tx`, each as the kind, target and message of a row.
    joined: Vec<[String; 3]>,
}

/// What the node does between a call's commit and its answer.
#[derive(Default)]
pub(super) struct AfterCommit {
    /// The relay rechecks these too, in case this node dies or is cut off.
    pub(super) rechecked_users: Vec<Principal>,
    pub(super) ephemeral: Vec<(TopicName, Message)>,
}

impl Transaction {
    pub(super) fn new(
        lease: Lease,
        roles: Arc<Roles>,
        handler: Option<&'static str>,
        topics: Topics,
    ) -> Self {
        let after_commit = AfterCommit::default();
        Self {
            lease,
            roles,
            handler,
            topics,
            must_run_again: false,
            after_commit,
            joined: Vec::new(),
        }
    }

    pub(super) async fn lock(&mut self, topics: Topics) -> Result {
        let further: Topics = topics.difference(&self.topics).cloned().collect();
        if further.is_empty() {
            return Ok(());
        }
        // This transaction may hold a topic that the other one waits for.
        let sql = self.roles.as_own(&format!("SELECT {}", lock_sql(&further, self.wait(NO_WAIT))));
        self.topics.extend(further);
        let result = self.lease.fetch(sql).await;
        self.must_run_again |= result.as_ref().is_err_and(is_conflict);
        Ok(result.map(drop)?)
    }

    pub(super) async fn emit(&mut self, topic: &TopicName, message: &str) -> Result {
        self.catch_up().await?;
        Ok(self.call("exosphere._enqueue('topic', $1, $2)", topic, message).await?)
    }

    /// Raises the version of a state. `field` is the JSON that follows that version in the message.
    pub(super) async fn change(&mut self, topic: TopicName, field: &str) -> Result {
        const CHANGE: &str = "exosphere._change($1, $2)";
        self.catch_up().await?;
        if !self.topics.insert(topic.clone()) {
            return Ok(self.call(CHANGE, &topic, field).await?);
        }
        let result =
            self.call(&waiting_at_most(self.wait(SHORT_WAIT), CHANGE), &topic, field).await;
        self.must_run_again |= result.as_ref().is_err_and(is_conflict);
        Ok(result?)
    }

    pub(super) async fn recheck(&mut self, user: Principal) -> sqlx::Result<()> {
        self.call("exosphere.recheck($2)", "", user.as_str()).await?;
        self.after_commit.rechecked_users.push(user);
        Ok(())
    }

    /// Writes all that the handler has done without its `Tx`, once it has returned.
    pub(super) async fn finish(&mut self) -> sqlx::Result<()> {
        self.take_joined_events();
        let users =
            CurrentCall::with_joined(|joined| take(&mut joined.rechecks)).unwrap_or_default();
        if !self.joined.is_empty() || !users.is_empty() {
            self.write_joined_events().await?;
        }
        for user in users {
            self.recheck(user).await?;
        }
        Ok(())
    }

    /// Returns how long to wait for a topic, if a handler would wait for `of_handler`.
    const fn wait(&self, of_handler: Duration) -> Duration {
        if self.handler.is_some() { of_handler } else { LONG_WAIT }
    }

    /// Writes the events that the handler has emitted without its `Tx` so far, so that they precede the next one.
    async fn catch_up(&mut self) -> sqlx::Result<()> {
        self.take_joined_events();
        if self.joined.is_empty() { Ok(()) } else { self.write_joined_events().await }
    }

    fn take_joined_events(&mut self) {
        let events =
            CurrentCall::with_joined(|joined| take(&mut joined.events)).unwrap_or_default();
        for event in events {
            let kind = event.key.map_or_else(|| "topic".to_owned(), |key| format!("{ONCE}{key}"));
            self.joined.push([kind, event.topic.as_str().to_owned(), event.text]);
        }
    }

    /// The server counts the written ones, because a rollback to a savepoint may have undone some from before it.
    async fn write_joined_events(&mut self) -> sqlx::Result<()> {
        const WRITTEN: &str = "SELECT concat(0, current_setting('exosphere.joined', true))::int";
        const WRITE: &str = "set_config('exosphere.joined', $1, true), \
            (SELECT count(exosphere._enqueue(e ->> 0, e ->> 1, e ->> 2)) FROM json_array_elements($2::json) AS e)";
        let row = self.lease.fetch(format!("{CHECK_TRANSACTION}; {WRITTEN}")).await?.pop();
        let written: i32 = row.ok_or(sqlx::Error::RowNotFound)?.try_get(0)?;
        let rest = Vec::from_iter(self.joined.iter().skip(written.unsigned_abs() as usize));
        if rest.is_empty() {
            return Ok(());
        }
        let rows = serde_json::to_string(&rest).expect("texts can be written as JSON");
        self.call(WRITE, &self.joined.len().to_string(), &rows).await
    }

    /// Evaluates `expressions` in the node's role, with `topic` as `$1` and `data` as `$2`.
    async fn call(&mut self, expressions: &str, topic: &str, data: &str) -> sqlx::Result<()> {
        let Self { lease, roles, handler, .. } = self;
        if let Some(handler) = handler.filter(|handler| roles.keeps_role(handler)) {
            let result = lease.fetch_bound(format!("SELECT {expressions}"), &[topic, data]).await;
            if result.as_ref().is_err_and(|error| has_code(error, NOT_PERMITTED)) {
                roles.handle_event(handler, true);
                self.must_run_again = true;
            }
            return result.map(drop);
        }
        let role: String = lease.stash(data).await?.try_get(0)?;
        if let Some(handler) = handler {
            roles.handle_event(handler, role != roles.own());
        }
        // The topic comes last, because it may contain `$2`.
        let expressions = expressions.replace("$2", STASHED).replace("$1", &quote(topic));
        lease.fetch(roles.as_own(&format!("SELECT {expressions}"))).await.map(drop)
    }
}

/// Returns the SQL expressions that lock these topics, and wait for each for at most `wait`.
pub(super) fn lock_sql(topics: &Topics, wait: Duration) -> String {
    let names = Vec::from_iter(topics.iter().map(|topic| quote(topic))).join(", ");
    let all = format!(
        "(SELECT count(exosphere._lock(topic)) FROM unnest(ARRAY[{names}]::text[]) AS topic)"
    );
    waiting_at_most(wait, &all)
}

/// Returns SQL expressions that evaluate one with another `lock_timeout`. PostgreSQL evaluates them in their order.
fn waiting_at_most(wait: Duration, expression: &str) -> String {
    format!(
        "set_config('exosphere.wait', current_setting('lock_timeout'), true), set_config('lock_timeout', '{}', true), \
         {expression}, set_config('lock_timeout', current_setting('exosphere.wait'), true)",
        wait.as_millis()
    )
}

pub(super) fn is_conflict(error: &sqlx::Error) -> bool {
    SqlFault::of(error) == Some(SqlFault::Conflict)
}
