//! The API of tables: [`Table`], [`Tx`], and how a [`ClusterHandle`] or a handler runs a transaction.

pub(crate) mod backup;
mod calls;
mod changes;
mod execution;
mod tx;

use std::{borrow::Cow, fmt, marker::PhantomData, sync::Arc};

use serde::{Serialize, de::DeserializeOwned};

use super::{Caller, Result};
use crate::{
    api::{
        session::ClusterHandle,
        table_errors::{TableError, TransactError},
    },
    hub::CurrentCall,
    id::TopicName,
    message::Message,
};
use execution::{Execution, Once, snapshot};

pub use backup::BackupSummary;
pub(super) use calls::{Immediate, answer_again, run_call};
pub use calls::{Transaction, TransactionHandler};
pub use changes::{TableChange, TableChanges};
pub(super) use execution::current_rows;
pub use tx::Tx;

/// The name of a table whose values have the type `T`. The table exists while it has entries.
///
/// A name is that of a topic, such as `/stock`. [`Channel::table`](super::Channel::table) lets that topic's pages follow it.
///
/// # Examples
///
/// ```
/// use exosphere::tables::Table;
///
/// const STOCK: Table<u32> = Table::new("/stock");
///
/// let of_the_bar = STOCK.at("/stock/bar");
/// assert_eq!(of_the_bar.name(), "/stock/bar");
/// ```
pub struct Table<T> {
    name: Cow<'static, str>,
    values: PhantomData<fn(T) -> T>,
}

impl<T> Table<T> {
    /// Names a table.
    pub const fn new(name: &'static str) -> Self {
        Self { name: Cow::Borrowed(name), values: PhantomData }
    }

    /// Returns a table of the same type with another name, such as that of a tenant or a day.
    #[must_use]
    pub fn at(&self, name: impl fmt::Display) -> Self {
        Self { name: name.to_string().into(), values: PhantomData }
    }

    /// Returns the table's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    fn checked_name(&self) -> Result<Arc<str>, TableError> {
        Ok(topic_named(&self.name)?.as_str().into())
    }
}

impl<T> AsRef<Self> for Table<T> {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl<T> Clone for Table<T> {
    fn clone(&self) -> Self {
        Self { name: self.name.clone(), values: PhantomData }
    }
}

impl<T> fmt::Debug for Table<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Table").field(&self.name).finish()
    }
}

/// Reads the name of a table or a topic. Those that begin with `@` belong to the library.
fn topic_named(name: &str) -> Result<TopicName, TableError> {
    let invalid = |reason| TableError::InvalidName { name: format!("{name:.100}"), reason };
    if name.starts_with('@') {
        return Err(invalid("it must not begin with @".to_owned()));
    }
    TopicName::parse(name).map_err(|error| invalid(error.to_string()))
}

impl ClusterHandle {
    /// Runs a transaction on [tables](crate::tables), and returns its result once a majority has it on disk.
    ///
    /// The function may run several times, and only its last run counts. So it must do nothing but compute and call `Tx`.
    /// In a handler, which may itself run again, use [`Caller::transact`] or [`transact_once`](Self::transact_once).
    ///
    /// # Errors
    ///
    /// [`TransactError`]: nothing changed, unless the outcome is [unknown](TransactError::Unknown).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the transaction may commit all the same.
    #[doc(alias = "transaction", alias = "mutation", alias = "atomic")]
    pub async fn transact<T>(
        &self,
        mut function: impl FnMut(Tx) -> Result<T>,
    ) -> Result<T, TransactError> {
        if CurrentCall::with_run(|_| ()).is_some() {
            return Err(execution::mistake(
                "a handler can run again, and this transaction would then commit twice: add the handler with \
                 `Channel::transact`, or use `Caller::transact` or `transact_once`",
            ));
        }
        let mut execution = Execution::new(self, None, None)?;
        loop {
            if let Some(result) = execution.try_run(&mut function).await? {
                return result.map_err(execution::failure);
            }
        }
    }

    /// Does the same as [`transact`](Self::transact), but once for each key. A later try, on any node, gets the first result
    /// or refusal. The key has 1 to 256 bytes, and counts for 30 days, or until 32 MiB of later answers have displaced it.
    ///
    /// # Errors
    ///
    /// [`TransactError`]. Trying again is always safe.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the transaction may commit all the same.
    pub async fn transact_once<T: DeserializeOwned + Serialize>(
        &self,
        key: impl fmt::Display,
        function: impl FnMut(Tx) -> Result<T>,
    ) -> Result<T, TransactError> {
        let key = tx::key_of(key).map_err(|error| execution::failure(error.into()))?;
        let once = Once::new("key", &key, 0);
        run_once(Execution::new(self, None, Some(&key))?, &once, function).await
    }

    /// Lets a function read all tables at one instant, which follows each commit that was answered before this call.
    ///
    /// # Errors
    ///
    /// [`TransactError`]: the function has failed, or no majority answers.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn read<T>(
        &self,
        function: impl FnOnce(Tx) -> Result<T>,
    ) -> Result<T, TransactError> {
        function(snapshot(self).await?).map_err(execution::failure)
    }

    /// Returns a reader that yields each entry of a table, and then each change.
    #[doc(alias = "watch", alias = "follow")]
    pub fn changes<T>(&self, table: impl AsRef<Table<T>>) -> TableChanges<T> {
        TableChanges::new(self.clone(), table.as_ref().clone())
    }
}

impl Caller {
    /// Runs a transaction on [tables](crate::tables) as one step of an async handler. If the call runs again, a step with
    /// the same name returns its first result, and changes nothing.
    ///
    /// # Errors
    ///
    /// [`TransactError`]: nothing changed, unless the outcome is [unknown](TransactError::Unknown).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the transaction may commit all the same.
    pub async fn transact<T: DeserializeOwned + Serialize>(
        &self,
        step: impl fmt::Display,
        function: impl FnMut(Tx) -> Result<T>,
    ) -> Result<T, TransactError> {
        let step = tx::key_of(step).map_err(|error| execution::failure(error.into()))?;
        let call = CurrentCall::id().unwrap_or_else(CurrentCall::id_on_this_node);
        let (id, cluster) = (format!("{call} {step}"), self.cluster());
        let execution = Execution::new(&cluster, Some(self.topic_name()), Some(&id))?;
        run_once(execution, &Once::new("step", &id, 0), function).await
    }
}

async fn run_once<T: DeserializeOwned + Serialize>(
    mut execution: Execution<'_>,
    once: &Once,
    mut function: impl FnMut(Tx) -> Result<T>,
) -> Result<T, TransactError> {
    let mut answering = |tx| {
        let answer = Message::json(&function(tx)?)?;
        answer.parse_json::<T>()?; // Nothing may fail after the commit.
        Ok(Some(answer))
    };
    loop {
        if let Some(result) = execution.try_run_once(once, &mut answering).await? {
            let read = |answer: Option<Message>| {
                Ok(answer.unwrap_or_else(|| "null".into()).parse_json()?)
            };
            return result.and_then(read).map_err(execution::failure);
        }
    }
}
