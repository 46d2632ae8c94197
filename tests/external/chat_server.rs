//! The server of `docs/chat.md`. A test checks that they are the same.

use deadpool_postgres::tokio_postgres::{NoTls, Row, types::ToSql};
use deadpool_postgres::{Manager, Pool};
use exosphere::{Access, HandlerError, Message, Node, Principal, Refusal, Retry, Session};
use exosphere::{Versioned, with_state};
use serde_json::{Value, from_str};

async fn query(pool: Pool, sql: &str, args: &[&(dyn ToSql + Sync)]) -> Result<Row, HandlerError> {
    Ok(pool.get().await.map_err(Retry::because)?.query_one(sql, args).await?)
}

async fn guard(pool: Pool, access: Access) -> Result<(), Refusal> {
    let (topic, user) = (access.topic().as_str(), access.principal().map(Principal::as_str));
    let row = query(pool, "SELECT may($1, $2, $3)", &[&topic, &user, &access.is_write()]).await;
    let may = row.map_err(|_| Refusal::temporary("Database unavailable"))?.get(0);
    if may { Ok(()) } else { Err(Refusal::new("Not allowed")) }
}

async fn load(pool: Pool, access: Access) -> Result<Versioned, HandlerError> {
    if access.param("kind") == Some("unread") {
        let row = query(pool, "SELECT unread($1)", &[&access.param("id")]).await?;
        return Ok(Versioned::unversioned(from_str::<Value>(row.get(0))?));
    }
    let (room, rows) = (access.param("id"), access.rows());
    let sql = "SELECT * FROM page($1, $2, $3, $4)";
    let row = query(pool, sql, &[&room, &rows.first, &rows.last, &rows.limit]).await?;
    Ok(Versioned::new(row.get::<_, i64>(0).try_into()?, from_str::<Value>(row.get(1))?).list("n"))
}

async fn write(pool: Pool, session: Session, message: Message) -> Result<(), HandlerError> {
    let (room, user) = (session.param("id"), session.principal().map_or("", Principal::as_str));
    if message.as_text() == Some("typing") {
        return Ok(session.broadcast_fleeting(format!("{user} is typing"))?);
    }
    let sql = "SELECT * FROM save($1, $2, $3)";
    let row = query(pool, sql, &[&room, &user, &message.as_text()]).await?;
    let version = row.try_get::<_, i64>(0).map_err(|_| Refusal::new("Not your message"))?;
    session.publish_change(version.try_into()?, from_str::<Value>(row.get(1))?).await?;
    for topic in row.get::<_, Vec<&str>>(2) {
        session.cluster().topic(topic)?.invalidate().await?;
    }
    Ok(())
}

async fn mark_read(pool: Pool, session: Session, id: Message) -> Result<(), HandlerError> {
    let user = session.principal().ok_or_else(|| Refusal::new("Sign in"))?.as_str();
    query(pool, "SELECT mark_read($1, $2)", &[&user, &id.as_text()]).await?;
    session.cluster().topic(&format!("/unread/{user}"))?.invalidate().await?;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let manager = Manager::new(std::env::var("DATABASE")?.parse()?, NoTls);
    let pool = Pool::builder(manager).max_size(20).build()?;
    let (guards, loads) = (pool.clone(), pool.clone());
    let user = |query: &str| query.split('&').find_map(|it| it.strip_prefix("user=")?.parse().ok());
    let builder = Node::builder("chat")
        .authenticate(move |request| async move { Ok(request.uri.query().and_then(user)) })
        .route("/live", with_state(pool.clone(), mark_read))
        .route("/room/{id}", with_state(pool, write))
        .authorize("/{kind}/{id}", move |access| guard(guards.clone(), access))
        .state("/{kind}/{id}", move |access| load(loads.clone(), access));
    Ok(builder.from_env().start().await?.serve("127.0.0.1:8080").await?)
}
