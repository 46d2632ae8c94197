//! The server of `docs/chat.md`. A test checks that they are the same.

use std::{error::Error, time::Duration};

use deadpool_postgres::tokio_postgres::{NoTls, Row, types::ToSql};
use deadpool_postgres::{Manager, Pool};
use exosphere::{
    Access, HandlerError, Message, Node, Principal, Refusal, Retry, Session, Versioned,
    bytes::Bytes,
    http::{Response, request::Parts},
    with_state,
};
use serde::Deserialize;
use serde_json::Value;

/// Runs a statement that returns at most one row. Logs each failure with its cause.
async fn query(
    pool: &Pool,
    sql: &str,
    parameters: &[&(dyn ToSql + Sync)],
) -> Result<Option<Row>, HandlerError> {
    let connection = pool.get().await.map_err(|error| {
        tracing::error!(?error, "cannot connect to the database");
        Retry::because(error)
    })?;
    let row = connection.query_opt(sql, parameters).await.inspect_err(|error| {
        tracing::error!(?error, sql, "query failed");
    })?;
    Ok(row)
}

/// Believes `?user=ana`. Replace this with your check of a cookie or a token.
async fn sign_in(request: Parts) -> Result<Option<Principal>, Response<Bytes>> {
    let mut pairs = request.uri.query().unwrap_or_default().split('&');
    let name = pairs.find_map(|pair| pair.strip_prefix("user="));
    Ok(name.and_then(|name| Principal::new(name).ok()))
}

/// Returns the name of a signed-in user, and refuses anybody else.
fn user_name(principal: Option<&Principal>) -> Result<&str, Refusal> {
    principal.map(Principal::as_str).ok_or_else(|| Refusal::new("Sign in first"))
}

/// Lets the members of a room read it, and those with `may_write` write to it.
async fn guard_room(pool: Pool, access: Access) -> Result<(), Refusal> {
    let user = user_name(access.principal())?;
    let room = access.param("room");
    let sql = "SELECT may_write FROM members WHERE user_name = $1 AND room = $2";
    let Ok(member) = query(&pool, sql, &[&user, &room]).await else {
        // `query` has logged the cause. After a temporary refusal, the page tries again.
        return Err(Refusal::temporary("The database is unavailable"));
    };
    let Some(member) = member else {
        return Err(Refusal::new("You are not a member of this room"));
    };
    let may_write: bool = member.get("may_write");
    if access.is_write() && !may_write {
        return Err(Refusal::new("You may only read this room"));
    }
    Ok(())
}

/// Lets users read their own memberships, even if they have none yet.
async fn guard_memberships(access: Access) -> Result<(), Refusal> {
    let user = user_name(access.principal())?;
    if access.is_write() || access.param("user") != Some(user) {
        return Err(Refusal::new("You may only read your own memberships"));
    }
    Ok(())
}

/// Loads a room's version, and the messages that a page asks for.
async fn load_room(pool: Pool, access: Access) -> Result<Versioned, HandlerError> {
    let room = access.param("room");
    let rows = access.rows();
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
async fn load_memberships(pool: Pool, access: Access) -> Result<Versioned, HandlerError> {
    let user = access.param("user");
    let sql = "
        SELECT coalesce(json_object_agg(room, seen ORDER BY room), '{}')::text AS rooms
        FROM members
        WHERE user_name = $1";
    let found = query(&pool, sql, &[&user]).await?.ok_or("an aggregate returned no row")?;
    let rooms: Value = serde_json::from_str(found.get("rooms"))?;
    Ok(Versioned::unversioned(rooms))
}

/// A new message, an edit or a deletion.
#[derive(Deserialize)]
struct Change {
    id: String,
    revision: i32,
    /// `None` deletes the message.
    text: Option<String>,
}

/// Saves a change and publishes it, or passes on that a user is typing.
async fn write(pool: Pool, session: Session, message: Message) -> Result<(), HandlerError> {
    let user = user_name(session.principal())?;
    if message.as_text() == Some("typing") {
        session.broadcast_fleeting(format!("{user} is typing"))?;
        return Ok(());
    }

    let room = session.param("room");
    let Change { id, revision, text } = message.parse_json()?;
    if text.as_ref().is_some_and(|text| text.chars().count() > 1000) {
        return Err(Refusal::new("A message has at most 1,000 characters").into());
    }
    let sql = "
        SELECT version, message::text
        FROM save_message(
            in_room => $1, in_author => $2, in_id => $3, in_revision => $4, in_text => $5
        )";
    let Some(saved) = query(&pool, sql, &[&room, &user, &id, &revision, &text]).await? else {
        return Err(Refusal::new("This is not your message").into());
    };
    let version: i64 = saved.get("version");
    let stored: Value = serde_json::from_str(saved.get("message"))?;
    session.publish_change(version.try_into()?, stored).await?;
    Ok(())
}

/// The newest message that a user has seen in a room.
#[derive(Deserialize)]
struct ReadMarker {
    room: String,
    number: i64,
}

/// Moves a read marker forward, and makes the user's pages load their memberships again.
async fn mark_read(pool: Pool, session: Session, message: Message) -> Result<(), HandlerError> {
    let user = user_name(session.principal())?;
    let ReadMarker { room, number } = message.parse_json()?;
    let sql = "UPDATE members SET seen = $3 WHERE user_name = $1 AND room = $2 AND seen < $3";
    query(&pool, sql, &[&user, &room, &number]).await?;
    let memberships = session.cluster().topic(&format!("/memberships/{user}"))?;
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

    let node = Node::builder("chat")
        .authenticate(sign_in)
        .route("/live", with_state(pool.clone(), mark_read))
        .route("/room/{room}", with_state(pool.clone(), write))
        .authorize("/room/{room}", {
            let pool = pool.clone();
            move |access| guard_room(pool.clone(), access)
        })
        .state("/room/{room}", {
            let pool = pool.clone();
            move |access| load_room(pool.clone(), access)
        })
        .authorize("/memberships/{user}", guard_memberships)
        .state("/memberships/{user}", move |access| load_memberships(pool.clone(), access))
        .remember_access(Duration::from_secs(10)) // saves the guard's query for most messages
        .from_env()
        .start()
        .await?;
    node.drain_on_signal();
    node.serve("127.0.0.1:8080").await?;
    Ok(())
}
