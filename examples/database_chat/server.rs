//! A chat that keeps its messages in PostgreSQL. `README.md` says how to run it.

use exosphere::{Node, live::*, postgres::Tx};
use serde::Deserialize;
use serde_json::Value;
use sqlx::{PgPool, postgres::PgPoolOptions};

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
    State(pool): State<PgPool>,
    Path(room): Path<String>,
    user: Principal,
) -> Result<Allow> {
    let sql = "SELECT may_write FROM members WHERE user_name = $1 AND room = $2";
    let query = sqlx::query_scalar(sql).bind(user.as_str()).bind(room);
    match query.fetch_optional(&pool).await? {
        Some(true) => Ok(Allow::write()),
        Some(false) => Ok(Allow::read()),
        None => refuse("members_only", "You are not a member of this room"),
    }
}

/// Opens memberships to their own user, who may have none yet.
async fn owner(Path(name): Path<String>, user: Principal) -> Result<Allow> {
    if name != user.as_str() {
        return refuse("not_yours", "You may only see your own memberships");
    }
    Ok(Allow::write())
}

/// Sorts the newest messages first, so that `LIMIT` keeps those. Pages get them oldest first.
async fn load_room(mut tx: Tx, Path(room): Path<String>, rows: Rows) -> Result<Versioned> {
    let sql = "
        SELECT to_jsonb(messages) FROM messages
        WHERE room = $1 AND text IS NOT NULL AND number BETWEEN $2 AND $3
        ORDER BY number DESC LIMIT $4";
    let query = sqlx::query_scalar(sql).bind(room).bind(rows.first).bind(rows.last);
    let messages: Vec<Value> = query.bind(rows.limit).fetch_all(&mut *tx).await?;
    Ok(tx.versioned(messages).list("number").same_for_all())
}

async fn load_memberships(mut tx: Tx, Path(user): Path<String>) -> Result<Versioned> {
    let sql = "
        SELECT coalesce(json_object_agg(room, seen ORDER BY room), '{}')
        FROM members WHERE user_name = $1";
    let rooms: Value = sqlx::query_scalar(sql).bind(user).fetch_one(&mut *tx).await?;
    Ok(tx.versioned(rooms))
}

const SAVED: Event<Value> = Event::new("saved");
const TYPING: Event<Principal> = Event::ephemeral("typing");

/// A new message, an edit or a deletion.
#[derive(Deserialize)]
struct Change {
    id: String,
    revision: i32,
    /// `None` deletes the message.
    text: Option<String>,
}

/// Stores a change of the user's own message.
///
/// The page chooses a random `id`, and adds 1 to `revision` for each edit. Of two concurrent edits,
/// the second is refused. A deletion always wins, and its row stays so that no late edit undoes it.
async fn save(
    mut tx: Tx,
    Path(room): Path<String>,
    user: Principal,
    Data(Change { id, revision, text }): Data<Change>,
) -> Result {
    if text.as_ref().is_some_and(|text| text.chars().count() > 1000) {
        return refuse("too_long", "A message has at most 1,000 characters");
    }
    let sql = "
        INSERT INTO messages AS stored (id, room, author, revision, text)
        VALUES ($1, $2, $3, $4, $5)
        ON CONFLICT (id) DO UPDATE SET revision = $4, text = $5
        WHERE stored.room = $2 AND stored.author = $3 AND stored.text IS NOT NULL
            AND (stored.revision < $4 OR $5 IS NULL)
        RETURNING to_jsonb(stored)";
    let query = sqlx::query_scalar(sql).bind(id).bind(room).bind(user.as_str());
    match query.bind(revision).bind(text).fetch_optional(&mut *tx).await? {
        Some(message) => tx.change(SAVED, message).await,
        None => refuse("not_saved", "This is not your message, or it has just changed"),
    }
}

/// Tells the others in the room who is typing.
async fn typing(caller: Caller, user: Principal) -> Result {
    Ok(caller.emit_to_others(TYPING, user).await?)
}

#[derive(Deserialize)]
struct ReadMarker {
    room: String,
    number: i64,
}

/// Saves the number of the last message that the user has seen, and updates the user's devices.
async fn mark_read(
    mut tx: Tx,
    Path(user): Path<String>,
    Data(ReadMarker { room, number }): Data<ReadMarker>,
) -> Result {
    let sql = "UPDATE members SET seen = $3 WHERE user_name = $1 AND room = $2 AND seen < $3";
    sqlx::query(sql).bind(user).bind(room).bind(number).execute(&mut *tx).await?;
    tx.invalidate().await
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    tracing_subscriber::fmt().init();

    let url = std::env::var("DATABASE_URL").map_err(|_| "set DATABASE_URL")?;
    // A node runs up to 16 loads at once. Guards and handlers need connections too.
    let pool = PgPoolOptions::new().max_connections(20).connect(&url).await?;
    exosphere::postgres::install(&pool).await?;

    let room = Channel::new(member).load(load_room).on("save", save).on("typing", typing);
    let memberships = Channel::new(owner).load(load_memberships).on("mark_read", mark_read);
    let app = App::with_state(pool.clone())
        .postgres(pool)
        .sign_in(sign_in)
        .channel("/room/{room}", room)
        .channel("/memberships/{user}", memberships);

    let node = Node::builder("chat").mount(app).from_env().start().await?;
    node.serve("127.0.0.1:8080").await?;
    Ok(())
}
