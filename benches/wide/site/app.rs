//! The application that all rows use, and the data that it holds.

use std::{
    collections::BTreeMap,
    iter,
    sync::{Arc, LazyLock, Mutex, MutexGuard},
    time::Duration,
};

use exosphere::{
    live::*,
    postgres,
    tables::{self, Table},
};
use serde::{Deserialize, Serialize};
use sqlx::PgPool;
use tokio::sync::Notify;

use crate::Outcome;

pub(crate) const SAID: Event<String> = Event::new("said");
pub(crate) const TABLE: Table<Row> = Table::new("/table");
const POINTED: Event<String> = Event::ephemeral("said");
const ECHO: Question<String, String> = Question::new("echo");

pub(crate) fn app() -> App {
    let history = History { messages: 10_000, ..History::default() };
    let room = Channel::new(anyone)
        .on("say", say)
        .on("point", point)
        .on("notify", notify)
        .on("ask", ask)
        .on("echo", echo)
        .on("ignore", ignore)
        .query("query", echo);
    let table = Channel::new(anyone).table().transact("set", set_in_table).query("get", get);
    App::new()
        .sign_in(sign_in)
        .inbox(History::default())
        .channel("/room/{name}", room)
        .channel("/history/{name}", Channel::new(anyone).history(history).on("say", say))
        .channel("/counted/{name}", Channel::new(anyone).presence_limit(1))
        .channel("/listed/{name}", Channel::new(anyone).presence_limit(1_000))
        .channel("/map/{name}", Channel::new(anyone).map().on("set", set_in_map))
        .channel("/table/{name}", table)
        .channel("/state/{name}", Channel::new(anyone).load(load))
        .channel("/stream/{name}", Channel::new(anyone).stream("text"))
}

/// Adds a channel with one handler that takes `Tx`, and one that does the same work in a plain transaction.
pub(crate) async fn with_postgres(url: &str) -> Outcome<App> {
    const INSERT: &str = "INSERT INTO lines (line) VALUES ($1)";
    let pool = PgPool::connect(url).await?;
    postgres::install(&pool).await?;
    sqlx::query("CREATE TABLE IF NOT EXISTS lines (line text)").execute(&pool).await?;

    async fn once(mut tx: postgres::Tx, Data(text): Data<String>) -> Result {
        sqlx::query(INSERT).bind(&text).execute(&mut *tx).await?;
        tx.emit(SAID, text).await
    }
    async fn plain(room: Topic, Data(text): Data<String>) -> Result {
        let mut transaction = POOL.get().expect("the pool is set before the start").begin().await?;
        sqlx::query(INSERT).bind(&text).execute(&mut *transaction).await?;
        transaction.commit().await?;
        Ok(room.emit(SAID, text).await?)
    }
    static POOL: std::sync::OnceLock<PgPool> = std::sync::OnceLock::new();
    POOL.get_or_init(|| pool.clone());
    let channel = Channel::new(anyone).on("once", once).on("plain", plain);
    Ok(app().postgres(pool).channel("/database/{name}", channel))
}

async fn sign_in(token: Option<Bearer>) -> Result<Option<Principal>> {
    Ok(token.map(|Bearer(name)| Principal::new(&name)).transpose()?)
}

async fn say(room: Topic, Data(text): Data<String>) -> Result {
    Ok(room.emit(SAID, text).await?)
}

async fn point(room: Topic, Data(text): Data<String>) -> Result {
    Ok(room.emit(POINTED, text).await?)
}

async fn notify(caller: Caller, Data((user, text)): Data<(String, String)>) -> Result {
    Ok(caller.cluster().user(user.as_str()).emit(SAID, text).await?)
}

async fn ask(caller: Caller, Data((user, text)): Data<(String, String)>) -> Result {
    caller.cluster().user(user.as_str()).ask(ECHO, text, Duration::from_secs(20)).await?;
    Ok(())
}

async fn echo(Data(text): Data<String>) -> Result<String> {
    Ok(text)
}

async fn ignore(Data(_): Data<String>) -> Result {
    Ok(())
}

async fn set_in_map(topic: Topic, Data(row): Data<Row>) -> Result {
    topic.map().set(key(0), &row).await?;
    Ok(())
}

fn set_in_table(tx: tables::Tx, Path(name): Path<String>, Data(row): Data<Row>) -> Result {
    let table = TABLE.at(format!("/table/{name}"));
    tx.get(&table, key(0))?;
    Ok(tx.set(&table, key(0), &row)?)
}

async fn get(tx: tables::Tx, Path(name): Path<String>) -> Result<Option<Row>> {
    Ok(tx.get(TABLE.at(format!("/table/{name}")), key(0))?)
}

async fn load() -> Result<Versioned> {
    Ok(Versioned::new(1, plain_rows()).same_for_all())
}

/// A value of a map or a table, of about 100 bytes as JSON.
#[derive(Clone, Deserialize, Serialize)]
pub(crate) struct Row {
    number: usize,
    text: String,
}

impl Row {
    pub(crate) fn new(number: usize) -> Self {
        Self { number, text: text(number * 75, 75).to_owned() }
    }
}

pub(crate) type Rows = BTreeMap<String, Row>;

pub(crate) fn key(number: usize) -> String {
    format!("key-{number}")
}

/// Returns up to 1 MiB of random words, which gzip shortens by about half, as it does prose.
pub(crate) fn text(offset: usize, bytes: usize) -> &'static str {
    static WORDS: LazyLock<String> = LazyLock::new(|| {
        let next = |state: &u32| Some(state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223));
        let letter = |state: u32| char::from(b"eeettaaoinshr   "[(state >> 28) as usize]);
        iter::successors(Some(1), next).map(letter).take(2 << 20).collect()
    });
    &WORDS[offset % (1 << 20)..][..bytes]
}

pub(crate) static PLAIN_POLLS: Notify = Notify::const_new();

/// Answers a long poll at the least cost: without a sign-in, a session or a position.
pub(crate) async fn plain_poll() -> &'static str {
    PLAIN_POLLS.notified().await;
    text(0, 120)
}

/// Returns the rows that the shared state and the axum route serve.
pub(crate) fn plain_rows() -> Arc<Rows> {
    Arc::clone(&lock_plain_rows())
}

pub(crate) fn lock_plain_rows() -> MutexGuard<'static, Arc<Rows>> {
    static ROWS: LazyLock<Mutex<Arc<Rows>>> = LazyLock::new(Mutex::default);
    ROWS.lock().expect("nothing panics with this lock")
}
