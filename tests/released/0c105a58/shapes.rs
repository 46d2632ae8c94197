//! Sign-ins, extractors and handlers as applications of `0c105a58` write them. The compiler must infer their types.

use exosphere::{
    ClusterHandle,
    live::{bearer::Bearer, functions::Extract, *},
    postgres::Tx,
};
use sqlx::PgPool;

const ADDED: Event<String> = Event::new("added");

struct Customer(Principal);

impl Extract for Customer {
    type From = (State<PgPool>, Principal);

    async fn extract((State(_), user): Self::From) -> Result<Self> {
        Ok(Self(user))
    }
}

struct Owner(Customer);

impl Extract for Owner {
    type From = (Customer,);

    async fn extract((customer,): Self::From) -> Result<Self> {
        Ok(Self(customer))
    }
}

fn application(pool: PgPool) -> App<PgPool> {
    let list = Channel::new(async |_: Owner, _: Topic, _: ClusterHandle| Ok(Allow::write()))
        .load(async |tx: Tx, _: Customer, _: Topic, _: ClusterHandle| Ok(tx.versioned([1, 2])))
        .on("write", write)
        .on("emit", emit_once)
        .on_read("read", async |_: Tx, _: Owner| Ok(1));
    App::with_state(pool.clone())
        .sign_in(async |Bearer(token)| Ok(Principal::new(&token)?))
        .sign_in(async |_: Option<Bearer>| Ok(None))
        .postgres(pool)
        .channel("/list/{id}", list)
}

/// A handler's future must be `Send`, so each of these futures must be.
async fn write(mut tx: Tx, user: Principal) -> Result {
    sqlx::query("DELETE FROM items").execute(&mut *tx).await?;
    tx.emit(ADDED, String::new()).await?;
    tx.emit_in("/list/1", ADDED, String::new()).await?;
    tx.emit_to_user("ana", ADDED, String::new()).await?;
    tx.change(ADDED, String::new()).await?;
    tx.change_in("/list/1", ADDED, String::new()).await?;
    tx.invalidate().await?;
    tx.recheck(&user).await
}

async fn emit_once(topic: Topic, caller: Caller, cluster: ClusterHandle) -> Result {
    topic.emit_once(7, ADDED, String::new()).await?;
    caller.emit_once("key", ADDED, String::new()).await?;
    cluster.user("ana").emit_once(String::new(), ADDED, String::new()).await?;
    Ok(cluster.user("ana").recheck().await?)
}
