//! [`TopicMap`]: the values that the cluster keeps for a topic.

mod changes;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    marker::PhantomData,
    ops::Bound,
    sync::Arc,
    time::Duration,
};

use serde::{Serialize, de::DeserializeOwned};
use thiserror::Error;
use tokio::{task::coop::consume_budget, time::sleep};

use super::{PublishError, Receipt, Topic};
use crate::{
    api::{handler::HandlerError, session::ClusterHandle},
    base::clock,
    hub::{CurrentCall, DryRun, InvalidPattern, NO_STORE, NotReady, Pattern, Refusal},
    id::TopicName,
    message::{JsonError, refusal::code},
    proto::{
        Close, CloseCode, Core, FailedCall, MapCopy, MapRefused, Reach, Refused,
        wire::maps::EntryName,
    },
};

pub use changes::{MapChange, MapChanges};

/// The longest key, in bytes.
const MAX_KEY_BYTES: usize = 256;

/// How long a write pauses while a peer lags far behind.
const LAG_PAUSE: Duration = Duration::from_millis(10);

impl Topic {
    /// Returns this topic's map, whose values have the type `T`. [`Channel::map`](crate::live::Channel::map) lets pages
    /// follow it.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(node: exosphere::Node) -> Result<(), exosphere::Error> {
    /// let readings = node.topic("/readings")?.map::<f64>();
    /// readings.set("press-7", &71.5).await?;
    /// assert_eq!(readings.get("press-7").await?, Some(71.5));
    /// # Ok(())
    /// # }
    /// ```
    #[doc(alias = "key_value", alias = "bucket", alias = "IMap")]
    pub fn map<T>(&self) -> TopicMap<T> {
        TopicMap { topic: self.clone(), values: PhantomData }
    }
}

impl ClusterHandle {
    /// Returns the names of the topics whose maps have entries and match `pattern`, in ascending order. The pattern is one
    /// of [`topics`](Self::topics). This reads the node's memory, and first waits as [`TopicMap::get`] does.
    ///
    /// # Errors
    ///
    /// [`MapError::InvalidPattern`] says what is wrong with the pattern. [`MapError::NotReady`]: this node may lack maps.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(node: exosphere::Node) -> Result<(), exosphere::Error> {
    /// for name in node.cluster().maps("/alarms/*").await? {
    ///     node.topic(&name)?.map::<String>().clear().await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn maps(&self, pattern: &str) -> Result<Vec<TopicName>, MapError> {
        let pattern: Pattern = pattern.parse()?;
        let read = |core: &Core| -> Vec<TopicName> {
            core.replica().maps().sizes(Bound::Unbounded).map(|(name, _)| name.clone()).collect()
        };
        let mut names = self.directory.hub.read_current(read).await?;
        // Matching many names would hold the core's lock for long.
        names.retain(|name| pattern.matches(name));
        Ok(names)
    }
}

/// A handle to the map of a topic: see [`Topic::map`]. Cheap to clone.
///
/// Each node has all entries, and the last writer wins. A key is any text of 1 to 256 bytes, and a value is stored as
/// JSON. Each method first waits until a starting node has found its cluster and has caught up, however long that takes.
/// A node that has worked, and has lost touch since, returns [`MapError::NotReady`] instead of old values.
pub struct TopicMap<T> {
    topic: Topic,
    values: PhantomData<fn(T) -> T>,
}

impl<T> TopicMap<T> {
    /// Sets a key's value. Returns once it is [safe](crate::Durability), and a `get` on any node finds it.
    ///
    /// In a handler, this returns at once, and the handler's answer waits instead. Elsewhere, make many writes in a
    /// [batch](crate::ClusterHandle::batch).
    ///
    /// # Errors
    ///
    /// [`MapError::WriteAfterRead`]: this run of an [`App`](crate::live::App)'s handler has read the key, with
    /// [`get`](Self::get) or [`entries`](Self::entries). After any [`MapError`], nothing changed, unless it has
    /// [`PublishError::NotSafe`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the map may change all the same.
    #[doc(alias = "put", alias = "insert")]
    pub async fn set(&self, key: impl fmt::Display, value: &T) -> Result<Receipt, MapError>
    where
        T: Serialize + DeserializeOwned,
    {
        self.write_unless_read(&key.to_string(), Some(&encode_value(value)?)).await
    }

    /// Removes a key, and waits as [`set`](Self::set) does. That is no error if the map lacks it.
    ///
    /// # Errors
    ///
    /// The same as those of [`set`](Self::set).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the map may change all the same.
    #[doc(alias = "delete")]
    pub async fn remove(&self, key: impl fmt::Display) -> Result<Receipt, MapError> {
        self.write_unless_read(&key.to_string(), None).await
    }

    /// Sets a key's value, or removes the key for `None`, even if the running handler has read it. Waits as
    /// [`set`](Self::set) does.
    ///
    /// The last writer wins, so this may replace a write that came after the read. Keep a counter or a lock in a table.
    ///
    /// # Errors
    ///
    /// [`MapError`]: nothing changed, unless it has [`PublishError::NotSafe`].
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the map may change all the same.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::live::*;
    ///
    /// async fn report(hall: Topic, Data(degrees): Data<u32>) -> Result {
    ///     let readings = hall.map::<u32>();
    ///     if readings.get("press-7").await? != Some(degrees) {
    ///         readings.overwrite("press-7", &degrees).await?;
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub async fn overwrite<'a>(
        &self,
        key: impl fmt::Display,
        value: impl Into<Option<&'a T>>,
    ) -> Result<Receipt, MapError>
    where
        T: Serialize + DeserializeOwned + 'a,
    {
        let value = value.into().map(encode_value).transpose()?;
        self.write(&key.to_string(), value.as_deref()).await
    }

    /// Removes all entries that this node has, and then waits once, as a [batch](ClusterHandle::batch) does. A handler may
    /// call this after it has read the map.
    ///
    /// Readers get one removal for each key. A key that is added meanwhile stays.
    ///
    /// # Errors
    ///
    /// [`MapError`]: some entries may be gone. Calling this again removes the rest.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, some entries may be gone.
    #[doc(alias = "purge", alias = "truncate")]
    pub async fn clear(&self) -> Result<(), MapError> {
        self.check_writable()?;
        let keys = self.keys().await?;
        let removing = async {
            for key in keys {
                self.write(&key, None).await?;
            }
            Ok::<_, MapError>(())
        };
        let (removed, safety) = self.topic.hub.run_batch(removing).await;
        removed?;
        safety.map_err(|not_safe| MapError::Topic(not_safe.into()))
    }

    /// Returns a key's value, from this node's memory.
    ///
    /// # Errors
    ///
    /// [`MapError::Value`]: the value is no `T`. [`MapError::NotReady`]: this node may lack it.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn get(&self, key: impl fmt::Display) -> Result<Option<T>, MapError>
    where
        T: DeserializeOwned,
    {
        let key = key.to_string();
        let name = EntryName::new(self.topic.name(), &key);
        CurrentCall::note_key_read(self.topic.name(), key);
        let read = |core: &Core| match CurrentCall::with_run(|run| core.replaced_entry(run, &name))
        {
            Some(Some(replaced)) => replaced.value,
            _ => core.replica().maps().get(&name).cloned(),
        };
        let value = self.topic.hub.read_current(read).await?;
        value.map(|value| parse_value(name.key(), &value)).transpose()
    }

    /// Returns all entries, as this node has them at one instant.
    ///
    /// # Errors
    ///
    /// [`MapError::Value`]: a value is no `T`. To read the map all the same, use the type `serde_json::Value`.
    /// [`MapError::NotReady`]: this node may lack entries.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    #[doc(alias = "list", alias = "keys")]
    pub async fn entries(&self) -> Result<BTreeMap<String, T>, MapError>
    where
        T: DeserializeOwned,
    {
        CurrentCall::note_entries_read(self.topic.name());
        let read = |core: &Core| {
            let replaced =
                CurrentCall::with_run(|run| core.replaced_entries(run, self.topic.name()));
            (core.replica().maps().copy_of(self.topic.name()), replaced.unwrap_or_default())
        };
        let (copy, replaced) = self.topic.hub.read_current(read).await?;
        // Sorted entries are collected without a search for each.
        let parsed = copy.entries().map(|entry| {
            Ok((entry.key.to_owned(), parse_value(entry.key, entry.value.as_bytes())?))
        });
        let mut entries = parsed.collect::<Result<BTreeMap<_, _>, MapError>>()?;
        for entry in replaced {
            let key = entry.name.key();
            match entry.value {
                Some(value) => entries.insert(key.to_owned(), parse_value(key, &value)?),
                None => entries.remove(key),
            };
        }
        Ok(entries)
    }

    /// Returns a reader that yields each entry, and then each change on any node.
    #[doc(alias = "watch", alias = "follow", alias = "listen")]
    pub fn changes(&self) -> MapChanges<T> {
        MapChanges::new(self.topic.clone())
    }

    /// Returns the keys that [`entries`](Self::entries) would return.
    async fn keys(&self) -> Result<BTreeSet<String>, MapError> {
        let read = |core: &Core| {
            let replaced =
                CurrentCall::with_run(|run| core.replaced_entries(run, self.topic.name()));
            (core.replica().maps().copy_of(self.topic.name()), replaced.unwrap_or_default())
        };
        let (copy, replaced) = self.topic.hub.read_current(read).await?;
        let mut keys: BTreeSet<_> = copy.entries().map(|entry| entry.key.to_owned()).collect();
        for entry in replaced {
            match entry.value {
                Some(_) => keys.insert(entry.name.key().to_owned()),
                None => keys.remove(entry.name.key()),
            };
        }
        Ok(keys)
    }

    async fn write_unless_read(&self, key: &str, value: Option<&str>) -> Result<Receipt, MapError> {
        if CurrentCall::has_read_key(self.topic.name(), key) {
            return Err(MapError::WriteAfterRead);
        }
        self.write(key, value).await
    }

    async fn write(&self, key: &str, value: Option<&str>) -> Result<Receipt, MapError> {
        let hub = &self.topic.hub;
        if !(1..=MAX_KEY_BYTES).contains(&key.len()) {
            return Err(MapError::InvalidKey { bytes: key.len() });
        }
        self.check_writable()?;
        if hub.gate().channels.has_table(self.topic.name()) {
            return Err(MapError::HasTable);
        }
        if DryRun::is_running() {
            return Ok(Receipt::of_dry_run(Arc::clone(hub)));
        }
        // Otherwise an import would starve the node's other tasks, and outrun its peers.
        consume_budget().await;
        // A write must also beat the values that this node is about to get.
        while hub.read_current(|core| core.is_ahead(clock::now())).await? {
            sleep(LAG_PAUSE).await;
        }
        hub.refresh_wall_clock();
        let id =
            hub.with(|core, now| CurrentCall::write_map(core, self.topic.name(), key, value, now))?;
        CurrentCall::note_emit(Reach::AllPeers);
        hub.secure(Reach::AllPeers).await.map_err(|not_safe| MapError::Topic(not_safe.into()))?;
        let hub = Arc::clone(hub);
        Ok(match id {
            Some(id) => Receipt::new(id, hub),
            None => Receipt::of_dry_run(hub),
        })
    }

    fn check_writable(&self) -> Result<(), MapError> {
        if !self.topic.hub.keeps_maps() {
            return Err(MapError::NoStore);
        }
        if DryRun::is_running() {
            return Ok(());
        }
        super::check_no_transaction(
            "keep the value in a table, or write to the map in a handler without `Tx`",
        )
        .map_err(MapError::Topic)
    }
}

impl<T> Clone for TopicMap<T> {
    fn clone(&self) -> Self {
        self.topic.map()
    }
}

impl<T> fmt::Debug for TopicMap<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("TopicMap").field(self.topic.name()).finish()
    }
}

impl Topic {
    /// Returns the entries of this topic's map, which the caller can read without the core's lock.
    pub(crate) async fn copy_of_map(&self) -> Result<MapCopy, MapError> {
        Ok(self.hub.read_current(|core| core.replica().maps().copy_of(self.name())).await?)
    }
}

fn encode_value<T: Serialize + DeserializeOwned>(value: &T) -> Result<String, JsonError> {
    let value = serde_json::to_string(value);
    let value = value.map_err(|error| JsonError::Write { reason: error.to_string() })?;
    // For example, NaN becomes null. Each reader of the map would then fail.
    if let Err(error) = serde_json::from_str::<T>(&value) {
        let reason = format!("the value could not be read again: {error}");
        return Err(JsonError::Write { reason });
    }
    Ok(value)
}

fn parse_value<T: DeserializeOwned>(key: &str, value: &[u8]) -> Result<T, MapError> {
    serde_json::from_slice(value)
        .map_err(|error| MapError::Value { key: key.to_owned(), reason: error.to_string() })
}

/// Why a map was not read or changed.
#[derive(Clone, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum MapError {
    /// The map is at its limit, or all maps together are. Removing entries helps. A client gets the code `map_full`.
    #[error("no room for the entry, because {reason}")]
    Full {
        /// Which limit is reached, and what to do.
        reason: String,
    },
    /// The topic's channel has a table. Trying again does not help.
    #[error(
        "the pages of this topic follow its table, and would never see its map: write in a transaction"
    )]
    HasTable,
    /// The key is empty or too long. Trying again does not help. A client gets the code `invalid_data`.
    #[error("invalid key of a map: it has {bytes} bytes, and 1 to 256 are allowed")]
    InvalidKey {
        /// The length of the key.
        bytes: usize,
    },
    /// The pattern of [`ClusterHandle::maps`] is invalid. Trying again does not help.
    #[error(transparent)]
    InvalidPattern(#[from] InvalidPattern),
    /// The value cannot be written as JSON and read again, as NaN cannot. Trying again does not help.
    #[error(transparent)]
    Json(#[from] JsonError),
    /// The node has no store, and the application has not chosen memory. Trying again does not help.
    #[error("{NO_STORE}")]
    NoStore,
    /// This node sees too few members of its cluster, has not caught up with it within 10 s, or cannot write to its store.
    /// Another node may answer, and so may this one later. A call whose handler returns this runs again on a node that is ready.
    #[error("{}", PublishError::NotReady)]
    NotReady,
    /// A stored value has another type, perhaps that of an earlier release of the application.
    #[error("the value of {key:?} has another type: {reason}")]
    Value {
        /// The key of the value.
        key: String,
        /// What does not fit.
        reason: String,
    },
    /// The topic does not take the write's event, for example because it is too large or the node is shutting down.
    #[error(transparent)]
    Topic(PublishError),
    /// A handler has read a key, and has then called `set` or `remove` for it. Nothing changed, and trying again does not
    /// help. A client gets the code `internal`.
    #[error(
        "the handler has read this key of the map before it writes it, so two such calls at once would lose a write: \
         keep the value in a table and use `Channel::transact`, or call `overwrite` if the last writer may win"
    )]
    WriteAfterRead,
}

debug_as_sentence!(MapError);

impl From<NotReady> for MapError {
    fn from(NotReady: NotReady) -> Self {
        Self::NotReady
    }
}

impl From<MapRefused> for MapError {
    fn from(refused: MapRefused) -> Self {
        match refused {
            MapRefused::Full(usage) => Self::Full { reason: usage.to_string() },
            MapRefused::Topic(Refused::Stopped) => Self::NotReady,
            MapRefused::Topic(refused) => Self::Topic(refused.into()),
        }
    }
}

impl MapError {
    /// Returns what a handler's client learns of this error, unless it is an internal one.
    pub(crate) fn for_client(&self) -> Option<HandlerError> {
        match self {
            Self::Full { .. } => {
                let failed =
                    FailedCall::new(CloseCode::Policy, "the map is full", &self.to_string());
                Some(Close::from(failed.or_code(code::MAP_FULL)).into())
            }
            Self::HasTable => None,
            Self::InvalidKey { .. } => {
                Some(Refusal::own(code::INVALID_DATA, self.to_string()).into())
            }
            Self::NotReady => Some(PublishError::NotReady.into()),
            Self::Topic(refused) => Some(refused.clone().into()),
            Self::InvalidPattern(_)
            | Self::Json(_)
            | Self::NoStore
            | Self::Value { .. }
            | Self::WriteAfterRead => None,
        }
    }
}
