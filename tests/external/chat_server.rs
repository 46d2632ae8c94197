//! The server of `docs/chat.md`. A test checks that they are the same.

use std::error::Error;

use deadpool_postgres::tokio_postgres::{NoTls, Row, types::ToSql};
use deadpool_postgres::{Manager, Pool};
use exosphere::{Node, live::*};
use serde::Deserialize;
use serde_json::Value;

/// Runs a statement that returns at most one row. Logs each failure with its cause.
async fn query(pool: &Pool, sql: &str, parameters: &[&(dyn ToSql + Sync)]) -> Result<Option<Row>> {
    let connection = pool.get().await.map_err(|error| {
        tracing::error!(?error, "cannot connect to the database");
        Retry::because(error)
    })?;
    let row = connection.query_opt(sql, parameters).await.inspect_err(|error| {
        tracing::error!(?error, sql, "query failed");
    })?;
    Ok(row)
}

#[derive(Deserialize)]
struct Credentials {
    user: String,
}

/// Believes `?user=ana`. Replace this with your check of a cookie or a token.
async fn sign_in(Query(Credentials { user }): Query<Credentials>) -> Result<Principal> {
    Ok(Principal::new(&user)?)
}

/// Lets the members of a room read it, and those with `may_write` write to it.
async fn member(
    State(pool): State<Pool>,
    Path(room): Path<String>,
    user: Principal,
) -> Result<Allow> {
    let sql = "SELECT may_write FROM members WHERE user_name = $1 AND room = $2";
    let Some(member) = query(&pool, sql, &[&user.as_str(), &room]).await? else {
        return refuse("members_only", "You are not a member of this room");
    };
    if member.get("may_write") { Ok(Allow::write()) } else { Ok(Allow::read()) }
}

/// Opens memberships to their own user, who may have none yet.
async fn owner(Path(name): Path<String>, user: Principal) -> Result<Allow> {
    if name != user.as_str() {
        return refuse("not_yours", "You may only see your own memberships");
    }
    Ok(Allow::write())
}

/// Loads a room's version, and the messages that a page asks for.
async fn load_room(
    State(pool): State<Pool>,
    Path(room): Path<String>,
    rows: Rows,
) -> Result<Versioned> {
    // One statement reads both, so that the version matches the messages.
    let sql = "
        WITH page AS (
            SELECT id, number, author, revision, text
            FROM messages
            WHERE room = $1 AND text IS NOT NULL AND number BETWEEN $2 AND $3
            ORDER BY number DESC
            LIMIT $4
        )
        SELECT version, to_json(ARRAY(SELECT page FROM page))::text AS messages
        FROM rooms
        WHERE name = $1";
    let found = query(&pool, sql, &[&room, &rows.first, &rows.last, &rows.limit]).await?;
    let Some(found) = found else {
        // A deleted room is an empty list with version 0.
        return Ok(Versioned::new(0, Value::Null).list("number"));
    };
    let version: i64 = found.get("version");
    let messages: Value = serde_json::from_str(found.get("messages"))?;
    Ok(Versioned::new(version.try_into()?, messages).list("number").same_for_all())
}

/// Loads a user's rooms, each with the number of the last message that the user has seen.
async fn load_memberships(State(pool): State<Pool>, Path(user): Path<String>) -> Result<Versioned> {
    let sql = "
        SELECT coalesce(json_object_agg(room, seen ORDER BY room), '{}')::text AS rooms
        FROM members
        WHERE user_name = $1";
    let found = query(&pool, sql, &[&user]).await?.ok_or("an aggregate returned no row")?;
    let rooms: Value = serde_json::from_str(found.get("rooms"))?;
    Ok(Versioned::unversioned(rooms))
}

const SAVED: Event<Value> = Event::new("saved");
const TYPING: Event<Principal> = Event::fleeting("typing");

/// A new message, an edit or a deletion.
#[derive(Deserialize)]
struct Change {
    id: String,
    revision: i32,
    /// `None` deletes the message.
    text: Option<String>,
}

/// Stores a change of the user's own message.
async fn save(
    State(pool): State<Pool>,
    Path(room): Path<String>,
    user: Principal,
    Data(Change { id, revision, text }): Data<Change>,
) -> Result<Changed> {
    if text.as_ref().is_some_and(|text| text.chars().count() > 1000) {
        return refuse("too_long", "A message has at most 1,000 characters");
    }
    let sql = "
        SELECT version, message::text
        FROM save_message(
            in_room => $1, in_author => $2, in_id => $3, in_revision => $4, in_text => $5
        )";
    let saved = query(&pool, sql, &[&room, &user.as_str(), &id, &revision, &text]).await?;
    let Some(saved) = saved else {
        return refuse("not_yours", "This is not your message");
    };
    let version: i64 = saved.get("version");
    let stored: Value = serde_json::from_str(saved.get("message"))?;
    Ok(Changed::new(version.try_into()?, SAVED, stored))
}

/// Tells the others in the room who is typing.
async fn typing(caller: Caller, user: Principal) -> Result {
    Ok(caller.emit_to_others(TYPING, user).await?)
}

/// The newest message that a user has seen in a room.
#[derive(Deserialize)]
struct ReadMarker {
    room: String,
    number: i64,
}

/// Moves a read marker forward, and makes the user's pages load their memberships again.
async fn mark_read(
    State(pool): State<Pool>,
    Path(user): Path<String>,
    memberships: Topic,
    Data(ReadMarker { room, number }): Data<ReadMarker>,
) -> Result {
    let sql = "UPDATE members SET seen = $3 WHERE user_name = $1 AND room = $2 AND seen < $3";
    query(&pool, sql, &[&user, &room, &number]).await?;
    memberships.invalidate().await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt().init();

    let url = std::env::var("DATABASE").map_err(|_| "set DATABASE to a postgres:// URL")?;
    let manager = Manager::new(url.parse()?, NoTls);
    // A node runs up to 16 loads at once. Guards and handlers need connections too.
    let pool = Pool::builder(manager).max_size(20).build()?;
    // The pool connects only when it is used. Find a wrong URL or a missing schema now.
    pool.get().await?.batch_execute("SELECT FROM rooms LIMIT 0").await?;

    let room = Channel::new(member).load(load_room).on("save", save).on("typing", typing);
    let memberships = Channel::new(owner).load(load_memberships).on("mark_read", mark_read);
    let app = App::with_state(pool)
        .sign_in(sign_in)
        .channel("/room/{room}", room)
        .channel("/memberships/{user}", memberships);

    let node = Node::builder("chat").mount(app).from_env().start().await?;
    node.drain_on_signal();
    node.serve("127.0.0.1:8080").await?;
    Ok(())
}
