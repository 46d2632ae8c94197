//! Shared state: clients load a topic's state from the application, and follow its numbered changes.

use std::fmt;

use bytes::Bytes;
use serde::Serialize;

use super::{
    handler::HandlerError,
    session::Session,
    topic::{PublishError, Receipt, Topic},
};
use crate::{
    hub::{
        Access, current_question,
        states::{Loaded, Loader},
    },
    message::{JsonError, Message},
    proto::Close,
};

/// The longest state, as JSON.
const MAX_BYTES: usize = 8 << 20;

/// The highest version that JavaScript can count to.
pub(crate) const MAX_VERSION: u64 = (1 << 53) - 1;

/// The state of a topic, with the number of its last change: see [`Builder::state`](crate::Builder::state).
#[must_use]
pub struct Versioned {
    version: u64,
    json: Result<String, serde_json::Error>,
    is_shared: bool,
}

impl Versioned {
    /// Creates a state, which clients get as JSON of at most 8 MiB. Read both values in one statement or transaction.
    pub fn new(version: u64, state: impl Serialize) -> Self {
        Self { version, json: serde_json::to_string(&state), is_shared: false }
    }

    /// Says that every client that passes the topic's guards may have this state. Clients that ask together then
    /// share one load.
    pub fn same_for_all(self) -> Self {
        Self { is_shared: true, ..self }
    }

    fn encode(self) -> Result<Loaded, HandlerError> {
        let version = checked(self.version)?;
        let json = format!(r#"{{"version":{version},"state":{}}}"#, self.json?);
        if json.len() > MAX_BYTES {
            return Err(format!(
                "the state has {} bytes, and the limit is 8 MiB: split the topic",
                json.len()
            )
            .into());
        }
        Ok(Loaded { version, json: Some(Bytes::from(json)), is_private: !self.is_shared })
    }
}

impl fmt::Debug for Versioned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Versioned").field("version", &self.version).finish_non_exhaustive()
    }
}

fn checked(version: u64) -> Result<u64, HandlerError> {
    if version > MAX_VERSION {
        return Err(format!(
            "the version {version} is too high: count the changes of a topic from 1"
        )
        .into());
    }
    Ok(version)
}

pub(crate) fn state_loader<Fut>(load: impl Fn(Access) -> Fut + Send + Sync + 'static) -> Loader
where
    Fut: Future<Output = Result<Versioned, HandlerError>> + Send + 'static,
{
    Box::new(move |access| {
        let loading = load(access);
        Box::pin(async { Ok(loading.await?.encode()?) })
    })
}

pub(crate) fn version_loader<Fut>(load: impl Fn(Access) -> Fut + Send + Sync + 'static) -> Loader
where
    Fut: Future<Output = Result<u64, HandlerError>> + Send + 'static,
{
    Box::new(move |access| {
        let loading = load(access);
        Box::pin(async {
            Ok(Loaded { version: checked(loading.await?)?, json: None, is_private: false })
        })
    })
}

impl Message {
    /// Creates the message for a change of a [shared state](crate::Builder::state): `{"version":7,"change":...}`.
    /// Publish it in any way, or write its text to an outbox.
    ///
    /// # Errors
    ///
    /// [`JsonError`]: the change cannot be written as JSON.
    pub fn change(version: u64, change: impl Serialize) -> Result<Self, JsonError> {
        #[derive(Serialize)]
        struct Change<T> {
            version: u64,
            change: T,
        }
        Self::json(&Change { version, change })
    }
}

impl Topic {
    /// Tells the clients of a [shared state](crate::Builder::state) that it has this version. Those that lack it
    /// load the state again. This suits a change that is too large to publish, such as an import.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was published.
    ///
    /// # Cancel safety
    ///
    /// As for [`publish`](Self::publish).
    pub async fn publish_version(&self, version: u64) -> Result<Receipt, PublishError> {
        self.publish(version_message(version)).await
    }
}

impl Session {
    /// Publishes a committed change of the [shared state](crate::Builder::state) of this session's topic, and answers
    /// the client that has made it with `{"version":7}`.
    ///
    /// If you publish and answer separately instead, answer within a second of publishing. Otherwise the sender may
    /// briefly display its change twice.
    ///
    /// # Errors
    ///
    /// The change is no JSON, or was not published. Clients then get it with their next load.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future may leave the change published, and the client without its version.
    pub async fn publish_change(&self, version: u64, change: impl Serialize) -> Result<(), Close> {
        self.topic().publish(Message::change(version, change)?).await?;
        if current_question(self.id()).is_some() {
            self.answer(version_message(version)).await?;
        }
        Ok(())
    }
}

fn version_message(version: u64) -> String {
    format!(r#"{{"version":{version}}}"#)
}
