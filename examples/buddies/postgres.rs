//! [`Postgres`]: a store for many nodes. Everything that the example says in SQL is in this file.
//!
//! Each change is one transaction, which also writes to the table `outbox` what others must be told. So
//! neither can be there without the other, whatever dies in between.

mod pool;

use std::{
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use tokio::sync::Notify;
use tokio_postgres::{Row, Transaction};

use crate::{
    conversation::{Conversation, ROOMS, topic_of},
    store::{Entry, Event, Line, News, PAGE, StoreError},
};
use pool::{Pool, Value, begin, run};

/// Several nodes may start at once, so the tables are made under a lock.
const TABLES: &str = "
    SET LOCAL statement_timeout = 0;
    SELECT pg_advisory_xact_lock(7306001);
    CREATE SCHEMA IF NOT EXISTS buddies;
    CREATE TABLE IF NOT EXISTS secrets (one boolean PRIMARY KEY CHECK (one), secret bytea NOT NULL);
    CREATE TABLE IF NOT EXISTS people (name text PRIMARY KEY);
    CREATE TABLE IF NOT EXISTS conversations (id text PRIMARY KEY, last bigint NOT NULL DEFAULT 0);
    CREATE TABLE IF NOT EXISTS members (
        person text, conversation text, seen bigint NOT NULL, PRIMARY KEY (person, conversation)
    );
    CREATE TABLE IF NOT EXISTS messages (
        conversation text, number bigint, sender text NOT NULL, text text NOT NULL,
        at timestamptz NOT NULL DEFAULT now(), push text UNIQUE, PRIMARY KEY (conversation, number)
    );
    CREATE TABLE IF NOT EXISTS outbox (
        id bigserial PRIMARY KEY, key uuid NOT NULL DEFAULT gen_random_uuid(), topic text NOT NULL, message text NOT NULL
    )";

/// A database. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Postgres {
    pool: Arc<Pool>,
    /// Notified when this node has added to the outbox.
    written: Arc<Notify>,
}

impl Postgres {
    /// Connects to a database, and makes the tables that are missing.
    pub(crate) async fn connect(url: &str) -> Result<Self, String> {
        let pool = Arc::new(Pool::new(url)?);
        let made = async {
            let mut client = pool.client().await?;
            let transaction = begin(&mut client).await?;
            transaction.batch_execute(TABLES).await?;
            Ok::<_, StoreError>(transaction.commit().await?)
        };
        let advice = "Start the database or correct --database. Without --database, messages are kept in a file";
        made.await
            .map_err(|error| format!("{error} ({}). {advice}. {}", pool.place, pool::TLS_ADVICE))?;
        Ok(Self { pool, written: Arc::default() })
    }

    /// Runs one statement. Outside of a transaction, the names of tables need their schema.
    async fn run(&self, sql: &str, values: &[&dyn Value]) -> Result<Vec<Row>, StoreError> {
        Ok(run(&**self.pool.client().await?, sql, values).await?)
    }

    pub(crate) async fn secret(&self) -> Result<Vec<u8>, StoreError> {
        // The first node makes it.
        let make = "INSERT INTO buddies.secrets SELECT true, uuid_send(gen_random_uuid()) || uuid_send(gen_random_uuid())
            ON CONFLICT (one) DO UPDATE SET one = true RETURNING secret";
        Ok(self.run(make, &[]).await?[0].get(0))
    }

    pub(crate) async fn add_person(&self, name: &str) -> Result<bool, StoreError> {
        let mut client = self.pool.client().await?;
        let transaction = begin(&mut client).await?;
        let add = "INSERT INTO people VALUES ($1) ON CONFLICT DO NOTHING RETURNING name";
        let is_new = !run(&transaction, add, &[&name]).await?.is_empty();
        for room in ROOMS.map(|room| format!("#{room}")) {
            let open = "INSERT INTO conversations VALUES ($1) ON CONFLICT DO NOTHING";
            run(&transaction, open, &[&room]).await?;
            // What was said before is history, and not unread.
            let join = "INSERT INTO members SELECT $1, id, last FROM conversations WHERE id = $2 ON CONFLICT DO NOTHING";
            run(&transaction, join, &[&name, &room]).await?;
        }
        transaction.commit().await?;
        Ok(is_new)
    }

    pub(crate) async fn befriend(
        &self,
        person: &str,
        buddy: &str,
        conversation: &Conversation,
    ) -> Result<bool, StoreError> {
        let mut client = self.pool.client().await?;
        let transaction = begin(&mut client).await?;
        if run(&transaction, "SELECT FROM people WHERE name = $1", &[&buddy]).await?.is_empty() {
            return Ok(false);
        }
        let id = conversation.to_string();
        let open = "INSERT INTO conversations VALUES ($1) ON CONFLICT DO NOTHING RETURNING id";
        if !run(&transaction, open, &[&id]).await?.is_empty() {
            let join = "INSERT INTO members VALUES ($1, $3, 0), ($2, $3, 0)";
            run(&transaction, join, &[&person, &buddy, &id]).await?;
            self.commit(transaction, conversation.topics(), &News::Buddy { conversation: &id })
                .await?;
        }
        Ok(true)
    }

    pub(crate) async fn conversations(&self, person: &str) -> Result<Vec<Entry>, StoreError> {
        let list = "SELECT c.id, c.last, m.seen, l.number, l.sender, l.text, l.at
            FROM buddies.members m JOIN buddies.conversations c ON c.id = m.conversation
            LEFT JOIN buddies.messages l ON l.conversation = c.id AND l.number = c.last
            WHERE m.person = $1 ORDER BY c.id COLLATE \"C\"";
        let entry = |row: &Row| Entry {
            conversation: row.get(0),
            last: row.get(1),
            seen: row.get(2),
            line: row.get::<_, Option<i64>>(3).map(|_| line(row, 3)),
        };
        Ok(self.run(list, &[&person]).await?.iter().map(entry).collect())
    }

    /// Reads a page by its number, with the index of the primary key. So the last page of a million messages
    /// takes as long as the first. `OFFSET` would read all messages that it skips.
    pub(crate) async fn page(
        &self,
        conversation: &Conversation,
        before: i64,
    ) -> Result<Vec<Line>, StoreError> {
        let older = "SELECT number, sender, text, at FROM buddies.messages
            WHERE conversation = $1 AND number < $2 ORDER BY number DESC LIMIT $3";
        let (id, limit) = (conversation.to_string(), i64::try_from(PAGE).unwrap_or(i64::MAX));
        let rows = self.run(older, &[&id, &before, &limit]).await?;
        Ok(rows.iter().rev().map(|row| line(row, 0)).collect())
    }

    pub(crate) async fn say(
        &self,
        conversation: &Conversation,
        sender: &str,
        text: &str,
        push: &str,
    ) -> Result<Option<i64>, StoreError> {
        let mut client = self.pool.client().await?;
        let transaction = begin(&mut client).await?;
        let id = conversation.to_string();
        // This locks the conversation until the commit. So its numbers have no gaps, and are committed in order.
        let count = "UPDATE conversations SET last = last + 1 WHERE id = $1 RETURNING last";
        let Some(row) = run(&transaction, count, &[&id]).await?.pop() else { return Ok(None) };
        let number: i64 = row.get(0);
        let add = "INSERT INTO messages (conversation, number, sender, text, push) VALUES ($1, $2, $3, $4, $5)
            ON CONFLICT (push) DO NOTHING RETURNING number, sender, text, at";
        let Some(row) = run(&transaction, add, &[&id, &number, &sender, &text, &push]).await?.pop()
        else {
            // The handler runs again, because its node died or the answer of the database was lost.
            let stored =
                run(&transaction, "SELECT number FROM messages WHERE push = $1", &[&push]).await?;
            transaction.rollback().await?;
            return Ok(stored.first().map(|row| row.get(0)));
        };
        let see = "UPDATE members SET seen = $1 WHERE person = $2 AND conversation = $3";
        run(&transaction, see, &[&number, &sender, &id]).await?;
        let news = News::Line { conversation: &id, line: &line(&row, 0) };
        self.commit(transaction, conversation.topics(), &news).await?;
        Ok(Some(number))
    }

    pub(crate) async fn see(
        &self,
        person: &str,
        conversation: &str,
        number: i64,
    ) -> Result<(), StoreError> {
        let mut client = self.pool.client().await?;
        let transaction = begin(&mut client).await?;
        let see = "UPDATE members m SET seen = least($3, c.last) FROM conversations c
            WHERE person = $1 AND conversation = $2 AND c.id = $2 AND seen < least($3, c.last) RETURNING seen";
        if let Some(row) = run(&transaction, see, &[&person, &conversation, &number]).await?.pop() {
            let news = News::Seen { conversation, number: row.get(0) };
            self.commit(transaction, vec![topic_of(person)], &news).await?;
        }
        Ok(())
    }

    /// Commits a change together with an event for each topic.
    async fn commit(
        &self,
        transaction: Transaction<'_>,
        topics: Vec<String>,
        news: &News<'_>,
    ) -> Result<(), StoreError> {
        let add = "INSERT INTO outbox (topic, message) SELECT unnest($1::text[]), $2";
        run(&transaction, add, &[&topics, &news.to_json()]).await?;
        transaction.commit().await?;
        self.written.notify_one();
        Ok(())
    }

    pub(crate) async fn written(&self) {
        self.written.notified().await;
    }

    /// Numbers of a sequence can be committed out of order, so a row may appear behind a later one. That does
    /// no harm: this asks for all rows that are there, and not for those after the last one.
    pub(crate) async fn events(&self, except: Vec<i64>) -> Result<Vec<Event>, StoreError> {
        let oldest = "SELECT id, key::text, topic, message FROM buddies.outbox
            WHERE id NOT IN (SELECT unnest($1)) ORDER BY id LIMIT 100";
        let event = |row: &Row| Event {
            id: row.get(0),
            key: row.get(1),
            topic: row.get(2),
            message: row.get(3),
        };
        Ok(self.run(oldest, &[&except]).await?.iter().map(event).collect())
    }

    pub(crate) async fn remove(&self, ids: Vec<i64>) -> Result<(), StoreError> {
        self.run("DELETE FROM buddies.outbox WHERE id = ANY($1)", &[&ids]).await.map(drop)
    }
}

/// Reads a message from the columns that begin at `first`.
fn line(row: &Row, first: usize) -> Line {
    let at = row.get::<_, SystemTime>(first + 3).duration_since(UNIX_EPOCH).unwrap_or_default();
    Line {
        number: row.get(first),
        sender: row.get(first + 1),
        text: row.get(first + 2),
        at: i64::try_from(at.as_millis()).unwrap_or(i64::MAX),
    }
}
