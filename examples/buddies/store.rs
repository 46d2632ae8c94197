//! [`Store`]: where conversations are kept. PostgreSQL for several nodes, or a file for one.
//!
//! Whatever changes here and concerns others is an [`Event`]. It is written together with the change, into
//! the outbox, from which `publisher.rs` publishes it.

use std::time::Duration;

use serde::Serialize;
use thiserror::Error;

use crate::{conversation::Conversation, embedded::Embedded, postgres::Postgres};

/// How many messages a page of history has.
pub(crate) const PAGE: usize = 50;

/// A message of a conversation.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Line {
    /// 1 for the first message of the conversation, 2 for the next, and so on without gaps.
    pub(crate) number: i64,
    pub(crate) sender: String,
    pub(crate) text: String,
    /// Milliseconds since 1970.
    pub(crate) at: i64,
}

/// A conversation in the list of a person. What lies between `seen` and `last` is unread.
#[derive(Debug, Serialize)]
pub(crate) struct Entry {
    pub(crate) conversation: String,
    /// The number of the last message, or 0.
    pub(crate) last: i64,
    /// The number of the last message that the person has seen in any window.
    pub(crate) seen: i64,
    pub(crate) line: Option<Line>,
}

/// What the windows of others are told.
#[derive(Debug, Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub(crate) enum News<'a> {
    /// Somebody said something.
    Line { conversation: &'a str, line: &'a Line },
    /// A person has seen the messages up to this number, in one of their windows.
    Seen { conversation: &'a str, number: i64 },
    /// Two people have become buddies.
    Buddy { conversation: &'a str },
}

impl News<'_> {
    pub(crate) fn to_json(&self) -> String {
        serde_json::to_string(self).expect("news is texts and numbers")
    }
}

/// A row of the outbox: a message that is to be published once.
#[derive(Clone, Debug)]
pub(crate) struct Event {
    pub(crate) id: i64,
    /// Unique for ever, so that publishing the row again has no effect.
    pub(crate) key: String,
    pub(crate) topic: String,
    pub(crate) message: String,
}

/// Why something was not stored or read.
#[derive(Debug, Error)]
pub(crate) enum StoreError {
    /// Trying again helps, once the database is back. A change may have been made all the same.
    #[error("the database does not answer: {0}")]
    Away(String),
    /// Trying again does not help.
    #[error("the database refuses this: {0}")]
    Refused(String),
}

impl From<redb::Error> for StoreError {
    fn from(error: redb::Error) -> Self {
        Self::Refused(error.to_string())
    }
}

/// Where conversations are kept. Cheap to clone.
#[derive(Clone)]
pub(crate) enum Store {
    Embedded(Embedded),
    Postgres(Postgres),
}

impl Store {
    /// Returns random bytes that all nodes with this store share.
    pub(crate) async fn secret(&self) -> Result<Vec<u8>, StoreError> {
        match self {
            Self::Embedded(embedded) => embedded.secret().await,
            Self::Postgres(postgres) => postgres.secret().await,
        }
    }

    /// Adds a person, who is in all rooms from now on. Returns whether the name was free.
    pub(crate) async fn add_person(&self, name: &str) -> Result<bool, StoreError> {
        match self {
            Self::Embedded(embedded) => embedded.add_person(name).await,
            Self::Postgres(postgres) => postgres.add_person(name).await,
        }
    }

    /// Begins the conversation of two people, if there is none. Returns `None` if there is no such buddy.
    pub(crate) async fn befriend(
        &self,
        person: &str,
        buddy: &str,
    ) -> Result<Option<Conversation>, StoreError> {
        let conversation = Conversation::between(person, buddy);
        let is_there = match self {
            Self::Embedded(embedded) => embedded.befriend(person, buddy, &conversation).await?,
            Self::Postgres(postgres) => postgres.befriend(person, buddy, &conversation).await?,
        };
        Ok(is_there.then_some(conversation))
    }

    /// Returns the conversations of a person.
    pub(crate) async fn conversations(&self, person: &str) -> Result<Vec<Entry>, StoreError> {
        match self {
            Self::Embedded(embedded) => embedded.conversations(person),
            Self::Postgres(postgres) => postgres.conversations(person).await,
        }
    }

    /// Returns the last [`PAGE`] messages with a number below `before`, the oldest first.
    pub(crate) async fn page(
        &self,
        conversation: &Conversation,
        before: i64,
    ) -> Result<Vec<Line>, StoreError> {
        match self {
            Self::Embedded(embedded) => embedded.page(conversation, before),
            Self::Postgres(postgres) => postgres.page(conversation, before).await,
        }
    }

    /// Stores a message and its event. `push` names it: if it is stored already, nothing changes. Returns the
    /// number of the message, or `None` if there is no such conversation.
    pub(crate) async fn say(
        &self,
        conversation: &Conversation,
        sender: &str,
        text: &str,
        push: &str,
    ) -> Result<Option<i64>, StoreError> {
        match self {
            Self::Embedded(embedded) => embedded.say(conversation, sender, text, push).await,
            Self::Postgres(postgres) => postgres.say(conversation, sender, text, push).await,
        }
    }

    /// Notes that a person has seen the messages up to `number`, and tells all windows of that person.
    pub(crate) async fn see(
        &self,
        person: &str,
        conversation: &Conversation,
        number: i64,
    ) -> Result<(), StoreError> {
        let conversation = conversation.to_string();
        match self {
            Self::Embedded(embedded) => embedded.see(person, &conversation, number).await,
            Self::Postgres(postgres) => postgres.see(person, &conversation, number).await,
        }
    }

    /// Waits until this node has added to the outbox.
    pub(crate) async fn written(&self) {
        match self {
            Self::Embedded(embedded) => embedded.written().await,
            Self::Postgres(postgres) => postgres.written().await,
        }
    }

    /// Returns the oldest events of the outbox, except those with these ids.
    pub(crate) async fn events(&self, except: Vec<i64>) -> Result<Vec<Event>, StoreError> {
        match self {
            Self::Embedded(embedded) => embedded.events(except),
            Self::Postgres(postgres) => in_time(postgres.events(except)).await,
        }
    }

    /// Removes events that are published.
    pub(crate) async fn remove(&self, ids: Vec<i64>) -> Result<(), StoreError> {
        match self {
            Self::Embedded(embedded) => embedded.remove(ids).await,
            Self::Postgres(postgres) => in_time(postgres.remove(ids)).await,
        }
    }
}

/// Gives work up if the database is frozen. Its host still answers then, so no connection breaks.
pub(crate) async fn in_time<T>(
    work: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, StoreError> {
    let done = tokio::time::timeout(Duration::from_secs(8), work).await;
    done.unwrap_or_else(|_| Err(StoreError::Away("it is silent".to_owned())))
}
