//! Shared state: clients load a topic's state from the application, and follow its numbered changes.
#![cfg_attr(not(feature = "live"), allow(dead_code, reason = "only an `App` loads states"))]

mod list;

use std::{fmt, sync::Arc};

use bytes::Bytes;
use serde::Serialize;

use super::{
    handler::HandlerError,
    topic::{Identity, PublishError, Receipt, Topic},
};
use crate::{
    hub::{
        Access, Incident, Rows,
        shared_state::{Loaded, Loader, StateJson},
    },
    message::{JsonError, Message},
    proto::{Close, FailedCall, Recipients},
};

/// The longest state, as JSON.
pub(crate) const MAX_BYTES: usize = 8 << 20;

/// The highest version that JavaScript can count to.
pub(crate) const MAX_VERSION: u64 = (1 << 53) - 1;

/// The state of a topic, with the number of its last change: see [`Channel::load`](crate::live::Channel::load).
#[must_use]
pub struct Versioned {
    pub(crate) version: Option<u64>,
    json: Result<String, serde_json::Error>,
    /// The field that orders the rows, if the state is a list.
    cursor: Option<&'static str>,
    is_shared: bool,
}

impl Versioned {
    /// Creates a state, which clients get as JSON of at most 8 MiB. Read both values in one statement or transaction.
    pub fn new(version: u64, state: impl Serialize) -> Self {
        Self { version: Some(version), ..Self::unversioned(state) }
    }

    /// Creates a state without versions and changes, such as a count. Clients load it again after
    /// [`Topic::invalidate`], or if they may have missed that. The node makes no periodic checks.
    pub fn unversioned(state: impl Serialize) -> Self {
        Self { version: None, json: serde_json::to_string(&state), cursor: None, is_shared: false }
    }

    /// Says that the state is a part of a long list: an array with the rows that the load's [`Rows`] name, in any order.
    /// `null` counts as an empty array.
    ///
    /// `cursor` is the name of a field that each row has. Its value is a unique integer that never changes, and is
    /// higher in newer rows. Clients get the rows oldest first, and can load older pages.
    ///
    /// # Examples
    ///
    /// ```
    /// use exosphere::live::*;
    ///
    /// async fn load(wanted: Rows) -> Result<Versioned> {
    ///     let Rows { first, last, limit, .. } = wanted;
    ///     let newest = (first.max(1)..=last.min(900)).rev().take(limit.try_into()?);
    ///     let rows: Vec<_> = newest.map(|n| serde_json::json!({ "n": n })).collect();
    ///     Ok(Versioned::new(900, rows).list("n"))
    /// }
    /// ```
    #[doc(alias = "window", alias = "pagination")]
    pub fn list(self, cursor: &'static str) -> Self {
        Self { cursor: Some(cursor), ..self }
    }

    /// Says that every client that passes the topic's guards may have this state. Clients that ask together then
    /// share one load.
    pub fn same_for_all(self) -> Self {
        Self { is_shared: true, ..self }
    }

    /// Encodes the shared state as the JSON that clients receive, and checks its version and size.
    ///
    /// A state with a `cursor` field is a list, of which only the requested `rows` are encoded.
    fn encode(self, rows: Rows) -> Result<Loaded, HandlerError> {
        let version = checked_version(self.version.unwrap_or(0))?;
        let json = match self.cursor {
            Some(cursor) => {
                format!(r#"{{"version":{version},{}}}"#, list::window(&self.json?, cursor, rows)?)
            }
            None => format!(r#"{{"version":{version},"state":{}}}"#, self.json?),
        };
        if json.len() > MAX_BYTES {
            let bytes = json.len();
            let reason =
                format!("the state has {bytes} bytes, and the limit is 8 MiB: split the topic");
            return Err(Close::from(FailedCall::too_large(reason)).into());
        }
        Ok(Loaded {
            version: self.version,
            rows: self.cursor.and(Some(rows)),
            json: Some(StateJson::new(Bytes::from(json))),
            is_private: !self.is_shared,
        })
    }
}

impl fmt::Debug for Versioned {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Versioned").field("version", &self.version).finish_non_exhaustive()
    }
}

/// Returns the version of a shared state, or an error if it exceeds `MAX_VERSION`.
pub(crate) fn checked_version(version: u64) -> Result<u64, HandlerError> {
    if version > MAX_VERSION {
        return Err(format!(
            "the version {version} is too high: count the changes of a topic from 1"
        )
        .into());
    }
    Ok(version)
}

/// Wraps the application's load function as a [`Loader`].
pub(crate) fn state_loader<Fut>(load: impl Fn(Access) -> Fut + Send + Sync + 'static) -> Loader
where
    Fut: Future<Output = Result<Versioned, HandlerError>> + Send + 'static,
{
    Arc::new(move |access| {
        let rows = access.rows();
        let loading = load(access);
        Box::pin(async move { Ok(loading.await?.encode(rows)?) })
    })
}

/// Wraps the application's version function as a [`Loader`] that returns no data.
pub(crate) fn version_loader<Fut>(load: impl Fn(Access) -> Fut + Send + Sync + 'static) -> Loader
where
    Fut: Future<Output = Result<u64, HandlerError>> + Send + 'static,
{
    Arc::new(move |access| {
        let loading = load(access);
        Box::pin(async {
            Ok(Loaded {
                version: Some(checked_version(loading.await?)?),
                rows: None,
                json: None,
                is_private: false,
            })
        })
    })
}

#[cfg(feature = "control")]
impl Message {
    /// Creates the message for a change of a shared state: `{"version":7,"change":...}`.
    pub(crate) fn change(version: u64, change: impl Serialize) -> Result<Self, JsonError> {
        Self::json(&crate::message::event::Change { version, change })
    }
}

impl Topic {
    /// Tells the clients of a [shared state](crate::live::Channel::load) that it has this version. Those that lack it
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

    /// Makes the clients of a [shared state](crate::live::Channel::load) load it again, whatever version they have. Call it
    /// after the commit. A client runs one load at a time, and its last one begins after the last call.
    ///
    /// A backend does the same by publishing `{"version":0,"reset":true}`.
    ///
    /// # Errors
    ///
    /// [`PublishError`]: nothing was published.
    ///
    /// # Cancel safety
    ///
    /// As for [`publish`](Self::publish).
    #[doc(alias = "reload", alias = "refresh")]
    pub async fn invalidate(&self) -> Result<Receipt, PublishError> {
        self.publish_reset(0).await
    }

    pub(crate) async fn publish_reset(&self, version: u64) -> Result<Receipt, PublishError> {
        // A handler's second run may have written more since the first one has made the clients load.
        let reset = format!(r#"{{"version":{version},"reset":true}}"#);
        self.hub.until_first_write().await;
        self.publish_as(Identity::Unique, Recipients::Everyone, reset.into())
    }

    /// Publishes a committed change, or else its version, so that clients load it. The commit stands in any case.
    pub(crate) fn publish_committed(&self, version: u64, change: Result<Message, JsonError>) {
        let publish = |message| self.publish_for(Recipients::Everyone, message);
        match change.map_err(PublishError::from).and_then(publish) {
            Ok(_) | Err(PublishError::NotReady | PublishError::ShuttingDown) => {}
            Err(error) => {
                self.hub.warnings().note(Incident::Change, self.name(), error);
                let _ = publish(version_message(version).into()); // The check of versions remains.
            }
        }
    }
}

fn version_message(version: u64) -> String {
    format!(r#"{{"version":{version}}}"#)
}
