//! [`CallRecord`]: the row with a call's outcome. The first answer or lasting refusal counts for all its runs.

use std::{sync::Arc, time::Duration};

use serde::Deserialize;
use serde_json::Value;
use sqlx::{Row as _, postgres::PgRow};

use super::{
    connections::Connections,
    lease::{Lease, STASHED},
    roles::Roles,
    sql::{has_code, quote},
    transaction::{Topics, lock_sql},
};
use crate::{
    api::handler::ErrorOrigin,
    hub::CurrentCall,
    id::TopicName,
    live::{
        HandlerError, Result,
        answer::Outcome,
        transactions::{CallAnswer, TransactionalCall, digest_of, refuse_reused_key},
    },
    message::{Message, Refusal},
    proto::{CallError, Close},
};

/// The SQLSTATE with which `_begin_call` says that a call has an outcome.
pub(super) const IS_REPEAT: &str = "XS001";

/// The SQLSTATEs with which a commit fails because of its handler, each with the mistake.
const MISTAKES: [(&str, &str); 3] = [
    ("25P02", "it returned `Ok` after a failed statement: return that error, or use a savepoint"),
    (
        "25P01",
        "it has ended its transaction itself: return `Ok` to commit, or an error to roll back",
    ),
    ("25006", "it has made its transaction read-only, but a call stores its answer in that"),
];

/// Statements that fail outside a transaction.
pub(super) const CHECK_TRANSACTION: &str = "SAVEPOINT exosphere; RELEASE exosphere";

pub(super) struct CallRecord {
    /// An SQL literal.
    id: String,
    digest: i64,
}

/// What [`Refusal::to_json`] writes.
#[derive(Deserialize)]
struct StoredRefusal {
    error: String,
    message: String,
    data: Option<Value>,
}

impl CallRecord {
    pub(super) fn of(call: &TransactionalCall<'_>) -> Self {
        let id = CurrentCall::id().unwrap_or_else(CurrentCall::id_on_this_node);
        Self { id: quote(&id), digest: digest_of(call.name, call.data.get()) }
    }

    /// Returns the SQL expressions that wait for any other run of the call, and lock `topics`. They fail with
    /// [`IS_REPEAT`] if the call has an outcome.
    pub(super) fn begin_sql(&self, topics: &Topics, wait: Duration, has_begin_run: bool) -> String {
        let id = &self.id;
        if has_begin_run && topics.len() <= 1 {
            let topic = topics.first().map_or_else(|| "NULL".to_owned(), |topic| quote(topic));
            return format!("exosphere._begin_run({id}, {topic}, '{}')", wait.as_millis());
        }
        format!("exosphere._begin_call({id}, NULL), {}", lock_sql(topics, wait))
    }

    pub(super) async fn look_up(
        &self,
        connections: &Arc<Connections>,
    ) -> Result<Option<CallAnswer>> {
        let row = connections.run(&self.select_outcome("NULL")).await?.pop();
        row.map(|row| self.read(&row)).transpose()
    }

    /// Commits the handler's writes with its outcome. Returns the answer as it was stored.
    pub(super) async fn commit(
        &self,
        lease: &mut Lease,
        roles: &Roles,
        topic: &TopicName,
        outcome: Outcome,
    ) -> Result<CallAnswer> {
        let Self { id, digest } = self;
        let answer = outcome.into_answer()?;
        let committing = async {
            let answer = expression_for(answer.as_ref().and_then(Message::as_text), lease).await?;
            let end = format!("exosphere._end_call({id}, {digest}, {}, {answer})", quote(topic));
            let restore = roles.restore();
            // Deferred triggers must run in the handler's role, or they would pass its row-level security.
            let finish = format!("{CHECK_TRANSACTION}; SET CONSTRAINTS ALL IMMEDIATE");
            lease.commit(&format!("{finish}; {restore}; SELECT {end} AS answer")).await
        };
        let row = committing.await.map_err(explain_mistake)?;
        read_answer(&row.ok_or(sqlx::Error::RowNotFound)?)
    }

    /// Undoes the handler's writes, and stores its error if that is a lasting refusal. Returns the first outcome.
    pub(super) async fn roll_back(
        &self,
        lease: &mut Lease,
        error: HandlerError,
    ) -> Result<CallAnswer> {
        if let ErrorOrigin::Database(fault) = error.origin {
            lease.roll_back(Some(fault)).await;
            return Err(error);
        }
        let error = error.into_call_error();
        let refusal = match &error {
            CallError::Failed(failed) if failed.is_refusal() && !failed.answer.is_temporary() => {
                Some(failed.answer.to_refusal().to_json().to_string())
            }
            _ => None,
        };
        // This also finds a broken connection whose error the handler has replaced by its own.
        lease.restart().await?;
        let refusal = expression_for(refusal.as_deref(), lease).await?;
        match lease.commit(&self.select_outcome(&refusal)).await? {
            Some(row) => self.read(&row),
            None => Err(Close::from(error).into()),
        }
    }

    fn select_outcome(&self, refusal: &str) -> String {
        let Self { id, digest } = self;
        format!("SELECT * FROM exosphere._outcome({id}, {digest}, {refusal})")
    }

    fn read(&self, row: &PgRow) -> Result<CallAnswer> {
        if row.try_get::<i64, _>("digest")? != self.digest {
            return refuse_reused_key();
        }
        let Some(refusal) = row.try_get("refusal")? else { return read_answer(row) };
        let StoredRefusal { error, message, data } = serde_json::from_str(refusal)?;
        Err(Refusal::new(message).with_code(error).with_data(data).into())
    }
}

/// Converts the error of a statement that has followed the handler.
pub(super) fn explain_mistake(error: sqlx::Error) -> HandlerError {
    match MISTAKES.iter().find(|(code, _)| has_code(&error, code)) {
        Some(&(_, mistake)) => mistake.into(),
        None => error.into(),
    }
}

fn read_answer(row: &PgRow) -> Result<CallAnswer> {
    Ok(row.try_get::<Option<String>, _>("answer")?.map(Message::from))
}

/// Returns an SQL expression for an outcome. Logs may show an integer, such as a new row's id. Anything else takes a
/// round trip, which keeps it out of them.
async fn expression_for(json: Option<&str>, lease: &mut Lease) -> sqlx::Result<String> {
    match json {
        None => Ok("NULL".to_owned()),
        Some(json) if json.parse::<i64>().is_ok() => Ok(quote(json)),
        Some(json) => lease.stash(json).await.map(|_| STASHED.to_owned()),
    }
}
