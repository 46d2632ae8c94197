//! [`Tx`]: what a transaction's function reads and writes through.

use std::{
    collections::BTreeMap,
    fmt,
    sync::Arc,
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};

use super::{Table, topic_named};
use crate::{
    api::{session::ClusterHandle, table_errors::TableError},
    hub::Hub,
    id::{Principal, TopicName},
    message::{JsonError, Message, event::Event},
    proto::{
        ChannelPart, Pattern,
        tables::{Change, Expiry, Millis, Sketch, TIMERS, fields::UnknownFields},
        wire::maps,
    },
};

/// The longest key, in bytes.
const MAX_KEY_BYTES: usize = 256;

/// A transaction on [tables](crate::tables). It sees all tables at one instant, with its own changes.
///
/// Its changes and events take effect together, if its function returns `Ok`. In a query, a guard or
/// [`read`](ClusterHandle::read), it can only read.
///
/// A key is any text of 1 to 256 bytes, and a value is stored as JSON. Each method fails with a [`TableError`].
pub struct Tx(pub(super) Arc<Lent>);

/// What a run lends to its function.
pub(super) struct Lent {
    /// `None` once the function has returned.
    pub(super) sketch: Mutex<Option<Sketch>>,
    pub(super) ephemeral: Mutex<Vec<(TopicName, Message)>>,
    pub(super) unknown_fields: Mutex<UnknownFields>,
    pub(super) cluster: ClusterHandle,
    /// The topic of the call, if there is one.
    pub(super) topic: Option<TopicName>,
    pub(super) id: Arc<str>,
    pub(super) now: Millis,
    pub(super) may_write: bool,
}

impl Tx {
    /// Returns a key's value.
    pub fn get<T: DeserializeOwned>(
        &self,
        table: impl AsRef<Table<T>>,
        key: impl fmt::Display,
    ) -> Result<Option<T>, TableError> {
        let (table, key) = (table.as_ref().checked_name()?, Arc::from(key.to_string()));
        let value = self.with(|sketch| sketch.get(&table, &key).map(|row| row.value.clone()))?;
        value.map(|value| parse_value(&table, &key, &value)).transpose()
    }

    /// Returns all entries of a table. The transaction then runs again if any of them changes before its commit.
    #[doc(alias = "list", alias = "keys", alias = "scan")]
    pub fn entries<T: DeserializeOwned>(
        &self,
        table: impl AsRef<Table<T>>,
    ) -> Result<BTreeMap<String, T>, TableError> {
        let table = table.as_ref().checked_name()?;
        let rows = self.with(|sketch| sketch.table(&table).cloned())?.unwrap_or_default();
        let entries = rows.iter();
        entries
            .map(|(key, row)| Ok((key.to_string(), parse_value(&table, key, &row.value)?)))
            .collect()
    }

    /// Returns the sorted names of the tables that have entries and match a pattern, such as `/bills/*`.
    pub fn tables(&self, pattern: &str) -> Result<Vec<String>, TableError> {
        let invalid = |reason| TableError::InvalidName { name: pattern.to_owned(), reason };
        let parsed = pattern.parse::<Pattern>().map_err(|error| invalid(error.to_string()))?;
        let matches = |name: &&Arc<str>| TopicName::parse(name).is_ok_and(|it| parsed.matches(&it));
        self.with(|sketch| sketch.names().filter(matches).map(ToString::to_string).collect())
    }

    /// Sets a key's value, which then does not expire.
    ///
    /// If the transaction has read the old value, the fields of it that a `T` cannot read stay. Where their place is
    /// unclear, this fails with [`TableError::UnknownField`]. So an old release erases nothing that a new one has added.
    #[doc(alias = "put", alias = "insert")]
    pub fn set<T: DeserializeOwned + Serialize>(
        &self,
        table: impl AsRef<Table<T>>,
        key: impl fmt::Display,
        value: &T,
    ) -> Result<(), TableError> {
        self.write(table.as_ref(), key_of(key)?, value, Expiry::Never)
    }

    /// Does the same as [`set`](Self::set) for an entry that is removed this long after the commit, by the cluster's time.
    #[doc(alias = "ttl", alias = "expire")]
    pub fn set_for<T: DeserializeOwned + Serialize>(
        &self,
        table: impl AsRef<Table<T>>,
        key: impl fmt::Display,
        value: &T,
        duration: Duration,
    ) -> Result<(), TableError> {
        self.write(table.as_ref(), key_of(key)?, value, Expiry::After(duration))
    }

    /// Removes a key, and returns its value.
    #[doc(alias = "delete")]
    pub fn remove<T: DeserializeOwned + Serialize>(
        &self,
        table: impl AsRef<Table<T>>,
        key: impl fmt::Display,
    ) -> Result<Option<T>, TableError> {
        let key = key.to_string();
        let value = self.get(table.as_ref(), &key)?;
        let (table, is_followed) = self.writable(table.as_ref().checked_name()?)?;
        if let Some(seen) = self.seen(&table, &key)? {
            self.0.unknown_fields.lock().handle_removal::<T>(&seen)?;
            self.change(Change::Remove { table, key: key.into(), is_followed })?;
        }
        Ok(value)
    }

    /// Removes all entries of a table, whatever their number and their type.
    #[doc(alias = "truncate", alias = "drop")]
    pub fn clear<T: DeserializeOwned + Serialize>(
        &self,
        table: impl AsRef<Table<T>>,
    ) -> Result<(), TableError> {
        let (table, is_followed) = self.writable(table.as_ref().checked_name()?)?;
        for seen in self.with(|sketch| sketch.seen_values(&table))? {
            self.0.unknown_fields.lock().handle_removal::<T>(&seen)?;
        }
        self.change(Change::Clear { table, is_followed })
    }

    /// Lets the rest of this transaction erase the fields that its types cannot read. Call it once your types have given up a
    /// field for good.
    pub fn drop_unknown_fields(&self) {
        self.0.unknown_fields.lock().allow_dropping();
    }

    /// Sends an event to the topic of the call, after the commit.
    pub fn emit<T: Serialize>(&self, event: Event<T>, data: T) -> Result<(), TableError> {
        let advice = "this transaction belongs to no call, so `emit` has no topic: use `emit_in`";
        self.send(self.0.topic.clone().ok_or(TableError::Misused { advice })?, event, data)
    }

    /// Sends an event to a topic, after the commit.
    pub fn emit_in<T: Serialize>(
        &self,
        topic: &str,
        event: Event<T>,
        data: T,
    ) -> Result<(), TableError> {
        self.send(topic_named(topic)?, event, data)
    }

    /// Sends an event to all devices of a [user](ClusterHandle::user), after the commit.
    pub fn emit_to_user<T: Serialize>(
        &self,
        user: impl AsRef<str>,
        event: Event<T>,
        data: T,
    ) -> Result<(), TableError> {
        self.send(self.0.cluster.user(user).topic().name().clone(), event, data)
    }

    /// [Rechecks](crate::User::recheck) a user after the commit, and before its writes, events and answer reach any client.
    #[doc(alias = "revoke", alias = "kick")]
    pub fn recheck(&self, user: impl AsRef<str>) -> Result<(), TableError> {
        // No client is signed in under a name that is invalid.
        let Ok(user) = Principal::new(user.as_ref()) else { return self.check_may_write() };
        self.change(Change::Recheck { user: user.as_str().into() })
    }

    /// Sets a timer, which sends an event to a topic this long after the commit. It replaces that topic's timer of this
    /// name. The timer is kept as entries are, and fires once.
    #[doc(alias = "timer", alias = "schedule")]
    pub fn emit_after<T: Serialize>(
        &self,
        topic: &str,
        name: impl fmt::Display,
        delay: Duration,
        event: Event<T>,
        data: T,
    ) -> Result<(), TableError> {
        let topic = topic_named(topic)?;
        let value = self.checked_event(&topic, &event.message(data)?)?;
        let (table, key) = (TIMERS.into(), timer_key(&topic, name)?);
        let expiry = Expiry::After(delay);
        self.change(Change::Set { table, key, value, expiry, is_followed: false })
    }

    /// Cancels a timer of [`emit_after`](Self::emit_after). Returns false if there is none, or it has fired.
    pub fn cancel(&self, topic: &str, name: impl fmt::Display) -> Result<bool, TableError> {
        let (table, key) = (Arc::from(TIMERS), timer_key(&topic_named(topic)?, name)?);
        let is_set = self.with(|sketch| sketch.get(&table, &key).is_some())?;
        self.change(Change::Remove { table, key, is_followed: false })?;
        Ok(is_set)
    }

    /// Returns a text that is the same in all runs of this transaction, and different in each other one. It can serve as
    /// the key of a new entry.
    pub fn id(&self) -> &str {
        &self.0.id
    }

    /// Returns the time that the clocks of a majority of the voters had reached when this run began.
    pub fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + self.0.now.since(Millis(0))
    }

    fn write<T: DeserializeOwned + Serialize>(
        &self,
        table: &Table<T>,
        key: Arc<str>,
        value: &T,
        expiry: Expiry,
    ) -> Result<(), TableError> {
        let (table, is_followed) = self.writable(table.checked_name()?)?;
        let unwritable = |reason| JsonError::Write { reason };
        let json = serde_json::to_vec(value).map_err(|error| unwritable(error.to_string()))?;
        // For example, NaN becomes null. Each reader of the table would then fail.
        if let Err(error) = serde_json::from_slice::<T>(&json) {
            return Err(unwritable(format!("the value could not be read again: {error}")).into());
        }
        let seen = self.seen(&table, &key)?;
        let value = self.0.unknown_fields.lock().handle_set::<T>(seen, &json)?;
        self.change(Change::Set { table, key, value, expiry, is_followed })
    }

    fn seen(&self, table: &str, key: &str) -> Result<Option<Bytes>, TableError> {
        self.with(|sketch| sketch.seen(table, key).map(|row| row.value.clone()))
    }

    fn send<T: Serialize>(
        &self,
        topic: TopicName,
        event: Event<T>,
        data: T,
    ) -> Result<(), TableError> {
        let message = event.message(data)?;
        let bytes = self.checked_event(&topic, &message)?;
        if event.is_ephemeral() {
            self.check_may_write()?;
            self.0.ephemeral.lock().push((topic, message));
            return Ok(());
        }
        self.change(Change::Emit { topic: topic.as_str().into(), message: bytes })
    }

    fn checked_event(&self, topic: &TopicName, message: &Message) -> Result<Bytes, TableError> {
        if maps::is_event(message.as_bytes()) && self.hub().gate().channels.has_map(topic) {
            let advice = "clients would take this event for a write: give it a name that does not begin with `map:`";
            return Err(TableError::Misused { advice });
        }
        Ok(message.as_bytes().clone())
    }

    /// Returns the name of a table that may be written, and whether pages follow it.
    fn writable(&self, table: Arc<str>) -> Result<(Arc<str>, bool), TableError> {
        self.check_may_write()?;
        if self.hub().gate().channels.of(&table).is_some_and(|kind| kind.has_map && !kind.has_table)
        {
            let advice = "the pages of this topic follow its map, and would never see its table: write \
                          `Channel::table` in place of `Channel::map`";
            return Err(TableError::Misused { advice });
        }
        let is_followed = is_followed(self.hub(), &table);
        Ok((table, is_followed))
    }

    pub(super) fn change(&self, change: Change) -> Result<(), TableError> {
        self.check_may_write()?;
        Ok(self.with(|sketch| sketch.change(change))??)
    }

    fn check_may_write(&self) -> Result<(), TableError> {
        let advice =
            "this `Tx` can only read: write in a handler of `Channel::transact`, or in `transact`";
        if self.0.may_write { Ok(()) } else { Err(TableError::Misused { advice }) }
    }

    pub(super) fn with<T>(&self, act: impl FnOnce(&mut Sketch) -> T) -> Result<T, TableError> {
        let advice =
            "this transaction has ended: do not keep its `Tx` after its function has returned";
        self.0.sketch.lock().as_mut().map(act).ok_or(TableError::Misused { advice })
    }

    fn hub(&self) -> &Hub {
        self.0.cluster.hub()
    }
}

impl fmt::Debug for Tx {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tx").field("id", &self.0.id).finish_non_exhaustive()
    }
}

/// Returns whether clients follow a table: those of this node, or of a peer if only that has the channel.
pub(super) fn is_followed(hub: &Hub, table: &str) -> bool {
    match hub.gate().channels.of(table) {
        Some(kind) => kind.has_table,
        None => hub.pattern_of_peers(table, ChannelPart::Load).is_some(),
    }
}

pub(super) fn key_of(key: impl fmt::Display) -> Result<Arc<str>, TableError> {
    let key = key.to_string();
    if !(1..=MAX_KEY_BYTES).contains(&key.len()) {
        return Err(TableError::InvalidKey { bytes: key.len() });
    }
    Ok(key.into())
}

fn timer_key(topic: &TopicName, name: impl fmt::Display) -> Result<Arc<str>, TableError> {
    Ok(format!("{topic}\n{}", key_of(name)?).into())
}

pub(super) fn parse_value<T: DeserializeOwned>(
    table: &str,
    key: &str,
    value: &[u8],
) -> Result<T, TableError> {
    serde_json::from_slice(value).map_err(|error| TableError::Value {
        table: table.to_owned(),
        key: key.to_owned(),
        reason: error.to_string(),
    })
}
