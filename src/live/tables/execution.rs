//! [`Execution`]: lends a `Tx` to each run of a function, and keeps the outcome of one that must commit only once.

use std::{mem::take, sync::Arc};

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::tx::{Lent, Tx};
use crate::{
    api::{
        handler::{ErrorOrigin, HandlerError},
        session::ClusterHandle,
        table_errors::TransactError,
    },
    group::{Tables, Transaction},
    hub::{CurrentCall, DryRun},
    id::TopicName,
    live::{
        Result,
        transactions::{CallAnswer, refuse_reused_key},
    },
    message::{Message, Refusal},
    proto::{
        CallError, Close, Recipients,
        tables::{ANSWERS, Change, Expiry, Machine, Millis, Rows, Sketch},
    },
};

/// One transaction of the application, through all its runs.
pub(super) struct Execution<'a> {
    cluster: &'a ClusterHandle,
    transaction: Transaction<'a>,
    topic: Option<TopicName>,
    id: Arc<str>,
}

impl<'a> Execution<'a> {
    /// Prepares a transaction. Its id follows from `name`, or is random.
    pub(super) fn new(
        cluster: &'a ClusterHandle,
        topic: Option<&TopicName>,
        name: Option<&str>,
    ) -> Result<Self, TransactError> {
        if CurrentCall::is_in_transaction() || DryRun::is_running() {
            return Err(mistake(
                "a transaction on tables cannot be undone with that of PostgreSQL or with a guard's dry run: run it elsewhere",
            ));
        }
        let tables = tables_of(cluster)?;
        let id = match name {
            Some(name) => digest(&SHA256, name.as_bytes()).as_ref()[..16].to_vec(),
            None => [tables.roll().to_be_bytes(), tables.roll().to_be_bytes()].concat(),
        };
        let id = URL_SAFE_NO_PAD.encode(id).into();
        Ok(Self { cluster, transaction: Transaction::new(tables), topic: topic.cloned(), id })
    }

    /// Runs a function, and commits its changes if it succeeds. Returns `None` if it must run again.
    ///
    /// An error is checked like a commit, because it may rest on reads that no longer hold.
    pub(super) async fn try_run<T>(
        &mut self,
        function: impl FnOnce(Tx) -> Result<T>,
    ) -> Result<Option<Result<T>>, TransactError> {
        self.try_lend(|lent| roll_back_if_failed(lent, function(Tx(Arc::clone(lent))))).await
    }

    /// Does the same as [`try_run`](Self::try_run), and commits the outcome too. If there is one, returns that instead.
    pub(super) async fn try_run_once(
        &mut self,
        once: &Once,
        function: impl FnOnce(Tx) -> Result<CallAnswer>,
    ) -> Result<Option<Result<CallAnswer>>, TransactError> {
        self.try_lend(|lent| {
            let tx = Tx(Arc::clone(lent));
            if let Some(first) = once.look_up(&tx)? {
                return first;
            }
            let result = roll_back_if_failed(lent, function(Tx(Arc::clone(lent))));
            roll_back_if_failed(lent, once.store(&tx, &result))?;
            result
        })
        .await
    }

    async fn try_lend<T>(
        &mut self,
        work: impl FnOnce(&Arc<Lent>) -> T,
    ) -> Result<Option<T>, TransactError> {
        let Self { cluster, transaction, topic, id } = self;
        let run = |sketch, now| {
            let may_write = true;
            let lent = lend(cluster, sketch, now, topic.clone(), Arc::clone(id), may_write);
            let value = work(&lent);
            let sketch = lent.sketch.lock().take().expect("only this takes the sketch");
            let ephemeral = take(&mut *lent.ephemeral.lock());
            (sketch, (value, ephemeral))
        };
        let Some((value, ephemeral)) = transaction.try_run(run).await? else { return Ok(None) };
        for (topic, message) in ephemeral {
            // Nothing may fail a committed transaction, and such an event may be lost anyway.
            let _ = cluster.any_topic(topic).send_fleeting(None, Recipients::Everyone, message);
        }
        Ok(Some(value))
    }
}

/// Returns a `Tx` that reads all commits which were answered before this call.
pub(super) async fn snapshot(cluster: &ClusterHandle) -> Result<Tx, TransactError> {
    let tables = tables_of(cluster)?;
    let (rows, now) = Transaction::new(tables).read().await?;
    let (sketch, id) = (Sketch::new(rows, 0, tables.limits()), format!("{:016x}", tables.roll()));
    let may_write = false;
    Ok(Tx(lend(cluster, sketch, now, None, id.into(), may_write)))
}

/// Returns the tables with all commits that were answered before this call.
pub(in crate::live) async fn current_rows(cluster: &ClusterHandle) -> Result<Rows, TransactError> {
    Ok(Transaction::new(tables_of(cluster)?).read().await?.0)
}

fn tables_of(cluster: &ClusterHandle) -> Result<&Arc<Tables>, TransactError> {
    let tables = cluster.tables().ok_or_else(|| mistake("the node is not running"))?;
    tables.mistake().map_or(Ok(tables), |advice| Err(mistake(advice)))
}

fn lend(
    cluster: &ClusterHandle,
    sketch: Sketch,
    now: Millis,
    topic: Option<TopicName>,
    id: Arc<str>,
    may_write: bool,
) -> Arc<Lent> {
    let (sketch, ephemeral, cluster) = (Some(sketch).into(), Mutex::default(), cluster.clone());
    let unknown_fields = Mutex::default();
    Arc::new(Lent { sketch, ephemeral, unknown_fields, cluster, topic, id, now, may_write })
}

fn roll_back_if_failed<T>(lent: &Lent, result: Result<T>) -> Result<T> {
    if result.is_err() {
        lent.sketch.lock().as_mut().expect("the run has not ended").roll_back();
        lent.ephemeral.lock().clear();
    }
    result
}

/// Converts what a function has returned.
pub(super) fn failure(error: HandlerError) -> TransactError {
    match refusal_in(&error) {
        Some(refusal) => TransactError::Refused(refusal),
        None => {
            TransactError::Failed { reason: error.to_string(), close: error.into_close().into() }
        }
    }
}

pub(super) fn mistake(advice: &str) -> TransactError {
    failure(advice.into())
}

/// Returns the application's own refusal. A limit of the tables is none, because it passes.
fn refusal_in(error: &HandlerError) -> Option<Refusal> {
    let is_own = error.origin == ErrorOrigin::Other;
    match CallError::from(Close::clone(&error.close)) {
        CallError::Failed(failed) if is_own && failed.is_refusal() => {
            Some(failed.answer.to_refusal())
        }
        _ => None,
    }
}

/// The entry with the outcome of work that must commit only once. Two runs of that work conflict over it.
pub(super) struct Once {
    key: Arc<str>,
    /// Tells the work from other work whose client has given it the same key.
    digest: i64,
}

/// The value of that entry.
#[derive(Deserialize, Serialize)]
struct Outcome<'a> {
    digest: i64,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    answer: Option<&'a RawValue>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    refusal: Option<String>,
}

impl Once {
    pub(super) fn new(kind: &str, name: &str, digest: i64) -> Self {
        Self { key: format!("{kind} {name}").into(), digest }
    }

    pub(super) fn look_up(&self, tx: &Tx) -> Result<Option<Result<CallAnswer>>> {
        let stored = tx.with(|sketch| sketch.get(&ANSWERS.into(), &self.key).cloned())?;
        let Some(stored) = stored else { return Ok(None) };
        let Outcome { digest, answer, refusal } = serde_json::from_slice(&stored.value)?;
        Ok(Some(match refusal {
            _ if digest != self.digest => refuse_reused_key(),
            Some(refusal) => Err(Refusal::decode(&refusal).into()),
            None => Ok(answer.map(|answer| Message::text(answer.get()))),
        }))
    }

    /// Stores an answer, or a refusal that lasts. After any other error, a retry runs the function again.
    fn store(&self, tx: &Tx, result: &Result<CallAnswer>) -> Result {
        let (answer, refusal) = match result {
            Ok(answer) => (answer.as_ref(), None),
            Err(error) => match refusal_in(error).filter(|refusal| !refusal.is_temporary()) {
                Some(refusal) => (None, Some(refusal.encode())),
                None => return Ok(()),
            },
        };
        let answer = answer.map(|answer| serde_json::from_slice(answer.as_bytes())).transpose()?;
        let value = serde_json::to_vec(&Outcome { digest: self.digest, answer, refusal })?;
        Ok(tx.change(Change::Set {
            table: ANSWERS.into(),
            key: Arc::clone(&self.key),
            value: bytes::Bytes::copy_from_slice(&value),
            expiry: Expiry::After(Machine::ANSWERS_KEPT_FOR),
            is_followed: false,
        })?)
    }
}
