//! [`Embedded`]: a store for one node, in a file. It needs no server, so one command runs the example.

use std::{
    env, fs,
    path::PathBuf,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use redb::{
    Database, Error, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction,
    backends::InMemoryBackend,
};
use tokio::{sync::Notify, task::spawn_blocking};
use tracing::{info, warn};
use uuid::Uuid;

use crate::{
    conversation::{Conversation, ROOMS, topic_of},
    store::{Entry, Event, Line, News, PAGE, StoreError},
};

/// The secret of the node, under the name `secret`.
const SECRETS: TableDefinition<&str, &[u8]> = TableDefinition::new("secrets");
const PEOPLE: TableDefinition<&str, ()> = TableDefinition::new("people");
/// By conversation, the number of its last message.
const CONVERSATIONS: TableDefinition<&str, i64> = TableDefinition::new("conversations");
/// By person and conversation, the number of the last message that was seen.
const MEMBERS: TableDefinition<(&str, &str), i64> = TableDefinition::new("members");
/// By conversation and number, the sender, the text and the time of a message.
const MESSAGES: TableDefinition<(&str, i64), (&str, &str, i64)> = TableDefinition::new("messages");
/// By the id of a client's push, the number of the message that it has become.
const PUSHES: TableDefinition<&str, i64> = TableDefinition::new("pushes");
/// By number, the key, the topic and the text of an event.
const OUTBOX: TableDefinition<i64, (&str, &str, &str)> = TableDefinition::new("outbox");

/// A database in this process. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Embedded {
    database: Arc<Database>,
    grown: Arc<Notify>,
}

impl Embedded {
    /// Opens the file of a cluster. If another process has it, messages are kept in memory.
    pub(crate) fn open(cluster: &str) -> Result<Self, StoreError> {
        let file = file_of(cluster);
        let opened = file.as_ref().map(|file| {
            file.parent().map_or(Ok(()), fs::create_dir_all)?;
            let mut options = fs::File::options();
            // It has the key that signs tokens, and what people say in private. On Windows, it is as private as its folder.
            #[cfg(unix)]
            std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
            options.create(true).append(true).open(file)?;
            Database::create(file).map_err(Error::from)
        });
        let advice = "for several nodes, start each with the same --database URL";
        let database = match (opened, file) {
            (Some(Ok(database)), Some(file)) => {
                info!("messages are kept in {}; {advice}", file.display());
                database
            }
            (failed, file) => {
                let file = file.unwrap_or_default();
                let why = failed.and_then(Result::err).map_or_else(
                    || "there is no home directory".to_owned(),
                    |error| format!("{}: {error}", file.display()),
                );
                warn!("messages are kept in memory, and end with this process ({why}); {advice}");
                Database::builder()
                    .create_with_backend(InMemoryBackend::new())
                    .map_err(Error::from)?
            }
        };
        let tables = database.begin_write().map_err(Error::from)?;
        make_tables(&tables)?;
        tables.commit().map_err(Error::from)?;
        Ok(Self { database: Arc::new(database), grown: Arc::default() })
    }

    /// Makes a change, all of it or nothing. What `change` returns is known to be on the disk.
    async fn change<T: Send + 'static>(
        &self,
        change: impl FnOnce(&WriteTransaction) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, StoreError> {
        let database = Arc::clone(&self.database);
        let work = move || {
            let transaction = database.begin_write()?;
            let changed = change(&transaction)?;
            transaction.commit()?;
            Ok::<_, Error>(changed)
        };
        let changed = spawn_blocking(work).await.expect("the database does not panic")?;
        self.grown.notify_one();
        Ok(changed)
    }

    pub(crate) async fn secret(&self) -> Result<Vec<u8>, StoreError> {
        let make = |change: &WriteTransaction| {
            let mut secrets = change.open_table(SECRETS)?;
            if let Some(secret) = secrets.get("secret")? {
                return Ok(secret.value().to_vec());
            }
            let secret = [Uuid::new_v4(), Uuid::new_v4()].map(Uuid::into_bytes).concat();
            secrets.insert("secret", &*secret)?;
            Ok(secret)
        };
        self.change(make).await
    }

    pub(crate) async fn add_person(&self, name: &str) -> Result<bool, StoreError> {
        let name = name.to_owned();
        let add = move |change: &WriteTransaction| {
            if change.open_table(PEOPLE)?.insert(&*name, ())?.is_some() {
                return Ok(false);
            }
            let mut conversations = change.open_table(CONVERSATIONS)?;
            for room in ROOMS.map(|room| format!("#{room}")) {
                let last = conversations.get(&*room)?.map_or(0, |last| last.value());
                conversations.insert(&*room, last)?;
                // What was said before is history, and not unread.
                change.open_table(MEMBERS)?.insert((&*name, &*room), last)?;
            }
            Ok(true)
        };
        self.change(add).await
    }

    pub(crate) async fn befriend(
        &self,
        person: &str,
        buddy: &str,
        conversation: &Conversation,
    ) -> Result<bool, StoreError> {
        let (person, buddy) = (person.to_owned(), buddy.to_owned());
        let conversation = conversation.clone();
        let begin = move |change: &WriteTransaction| {
            if change.open_table(PEOPLE)?.get(&*buddy)?.is_none() {
                return Ok(false);
            }
            let id = conversation.to_string();
            let mut conversations = change.open_table(CONVERSATIONS)?;
            if conversations.get(&*id)?.is_none() {
                conversations.insert(&*id, 0)?;
                let mut members = change.open_table(MEMBERS)?;
                members.insert((&*person, &*id), 0)?;
                members.insert((&*buddy, &*id), 0)?;
                publish(change, conversation.topics(), &News::Buddy { conversation: &id })?;
            }
            Ok(true)
        };
        self.change(begin).await
    }

    pub(crate) fn conversations(&self, person: &str) -> Result<Vec<Entry>, StoreError> {
        let list = || {
            let read = self.database.begin_read()?;
            let (conversations, messages) =
                (read.open_table(CONVERSATIONS)?, read.open_table(MESSAGES)?);
            let mut entries = Vec::new();
            for member in read.open_table(MEMBERS)?.range((person, "")..)? {
                let (key, seen) = member?;
                let (of, conversation) = key.value();
                if of != person {
                    break;
                }
                let last = conversations.get(conversation)?.map_or(0, |last| last.value());
                let line = messages.get((conversation, last))?.map(|it| line(last, it.value()));
                let conversation = conversation.to_owned();
                entries.push(Entry { conversation, last, seen: seen.value(), line });
            }
            Ok::<_, Error>(entries)
        };
        Ok(list()?)
    }

    pub(crate) fn page(
        &self,
        conversation: &Conversation,
        before: i64,
    ) -> Result<Vec<Line>, StoreError> {
        let id = conversation.to_string();
        let page = || {
            let read = self.database.begin_read()?;
            let messages = read.open_table(MESSAGES)?;
            let newest_first = messages.range((&*id, 0)..(&*id, before.max(0)))?.rev().take(PAGE);
            let lines = newest_first.map(|it| it.map(|(key, it)| line(key.value().1, it.value())));
            let mut lines = lines.collect::<Result<Vec<_>, _>>()?;
            lines.reverse();
            Ok::<_, Error>(lines)
        };
        Ok(page()?)
    }

    pub(crate) async fn say(
        &self,
        conversation: &Conversation,
        sender: &str,
        text: &str,
        push: &str,
    ) -> Result<Option<i64>, StoreError> {
        let (conversation, sender) = (conversation.clone(), sender.to_owned());
        let (text, push) = (text.to_owned(), push.to_owned());
        let add = move |change: &WriteTransaction| {
            let id = conversation.to_string();
            let mut pushes = change.open_table(PUSHES)?;
            if let Some(number) = pushes.get(&*push)? {
                return Ok(Some(number.value())); // The handler runs again.
            }
            let mut conversations = change.open_table(CONVERSATIONS)?;
            let Some(last) = conversations.get(&*id)?.map(|last| last.value()) else {
                return Ok(None);
            };
            let (number, at) = (last + 1, now_millis());
            conversations.insert(&*id, number)?;
            pushes.insert(&*push, number)?;
            change.open_table(MESSAGES)?.insert((&*id, number), (&*sender, &*text, at))?;
            change.open_table(MEMBERS)?.insert((&*sender, &*id), number)?;
            let line = Line { number, sender, text, at };
            publish(change, conversation.topics(), &News::Line { conversation: &id, line: &line })?;
            Ok(Some(number))
        };
        self.change(add).await
    }

    pub(crate) async fn see(
        &self,
        person: &str,
        conversation: &str,
        number: i64,
    ) -> Result<(), StoreError> {
        let (person, id) = (person.to_owned(), conversation.to_owned());
        let see = move |change: &WriteTransaction| {
            let last = change.open_table(CONVERSATIONS)?.get(&*id)?.map_or(0, |last| last.value());
            let number = number.min(last);
            let mut members = change.open_table(MEMBERS)?;
            if members.get((&*person, &*id))?.is_some_and(|seen| seen.value() < number) {
                members.insert((&*person, &*id), number)?;
                let news = News::Seen { conversation: &id, number };
                publish(change, vec![topic_of(&person)], &news)?;
            }
            Ok(())
        };
        self.change(see).await
    }

    pub(crate) async fn written(&self) {
        self.grown.notified().await;
    }

    pub(crate) fn events(&self, except: Vec<i64>) -> Result<Vec<Event>, StoreError> {
        // This store commits its events in the order of their ids.
        let first = except.into_iter().max().map_or(0, |last| last + 1);
        let oldest = || {
            let outbox = self.database.begin_read()?.open_table(OUTBOX)?;
            let event =
                |(id, event): (redb::AccessGuard<i64>, redb::AccessGuard<(&str, &str, &str)>)| {
                    let (key, topic, message) = event.value();
                    let (key, topic, message) =
                        (key.to_owned(), topic.to_owned(), message.to_owned());
                    Event { id: id.value(), key, topic, message }
                };
            let events = outbox.range(first..)?.take(100).map(|it| it.map(event));
            Ok::<_, Error>(events.collect::<Result<Vec<_>, _>>()?)
        };
        Ok(oldest()?)
    }

    pub(crate) async fn remove(&self, ids: Vec<i64>) -> Result<(), StoreError> {
        let remove = move |change: &WriteTransaction| {
            let mut outbox = change.open_table(OUTBOX)?;
            ids.iter().try_for_each(|id| outbox.remove(id).map(drop))?;
            Ok(())
        };
        self.change(remove).await
    }
}

fn make_tables(change: &WriteTransaction) -> Result<(), Error> {
    change.open_table(SECRETS)?;
    change.open_table(PEOPLE)?;
    change.open_table(CONVERSATIONS)?;
    change.open_table(MEMBERS)?;
    change.open_table(MESSAGES)?;
    change.open_table(PUSHES)?;
    change.open_table(OUTBOX)?;
    Ok(())
}

/// Adds an event for each topic.
fn publish(change: &WriteTransaction, topics: Vec<String>, news: &News<'_>) -> Result<(), Error> {
    let mut outbox = change.open_table(OUTBOX)?;
    for topic in topics {
        // A key that counted again from a lower number would be taken for published, so it is random.
        let key = Uuid::new_v4().to_string();
        let id = outbox.last()?.map_or(0, |(last, _)| last.value()) + 1;
        outbox.insert(id, (&*key, &*topic, &*news.to_json()))?;
    }
    Ok(())
}

fn line(number: i64, (sender, text, at): (&str, &str, i64)) -> Line {
    Line { number, sender: sender.to_owned(), text: text.to_owned(), at }
}

/// Returns the file of a cluster, beside the secrets of other clusters.
fn file_of(cluster: &str) -> Option<PathBuf> {
    let name = cluster.replace(|it: char| !it.is_ascii_alphanumeric(), "_");
    Some(env::home_dir()?.join(".local/state/exosphere").join(format!("{name}.redb")))
}

#[expect(clippy::disallowed_methods, reason = "the example is no node")]
fn now_millis() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}
