//! `Tx` and the relay, with a real PostgreSQL. In `faults.rs`, nodes and databases fail. In `weak.rs`, they half work.

mod calls;
mod effects;
mod faults;
mod guide;
mod locks;
mod own;
mod queries;
mod relay;
mod released;
mod resets;
mod revisions;
mod rights;
mod second_runs;
mod tenants;
mod weak;

use std::time::Duration;

use exosphere::{
    client::{Client, Listener},
    live::*,
    postgres::{self, Tx},
};
use serde::Deserialize;
use sqlx::{PgPool, postgres::PgPoolOptions};

use crate::{
    postgres::Postgres,
    support::{Place, TIMEOUT, Tower, until, within},
};

const ADDED: Event<String> = Event::new("added");

const TABLES: &str = "CREATE TABLE items (id bigserial PRIMARY KEY, list text, text text)";

/// A database with the schema and the table `items`.
struct Site {
    server: Postgres,
    place: Place,
    pool: PgPool,
}

#[derive(Deserialize)]
struct Login {
    user: String,
}

impl Site {
    async fn new() -> Self {
        let server = Postgres::start().await;
        let pool = PgPoolOptions::new().max_connections(4).connect(&server.url()).await.unwrap();
        tokio::try_join!(postgres::install(&pool), postgres::install(&pool)).unwrap();
        let site = Self { server, place: Place::new("transactions"), pool };
        site.run(TABLES).await;
        site
    }

    async fn start(&self, list: Channel<PgPool>) -> Tower {
        self.start_with(&self.pool, list).await
    }

    async fn start_with(&self, pool: &PgPool, list: Channel<PgPool>) -> Tower {
        let app = App::with_state(pool.clone())
            .sign_in(async |Query(login): Query<Login>| Ok(Principal::new(&login.user)?))
            .postgres(pool.clone())
            .channel("/list/{id}", list);
        Tower::start(self.place.node().mount(app)).await
    }

    async fn run(&self, sql: &str) {
        self.server.answers().await.batch_execute(sql).await.unwrap();
    }

    async fn items(&self) -> Vec<String> {
        sqlx::query_scalar("SELECT text FROM items ORDER BY id")
            .fetch_all(&self.pool)
            .await
            .unwrap()
    }
}

/// Waits until an SQL condition holds.
async fn until_true(server: &Postgres, condition: &str) {
    let database = server.answers().await;
    let holds = async {
        while !database
            .query_one(&format!("SELECT {condition}"), &[])
            .await
            .unwrap()
            .get::<_, bool>(0)
        {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    within(TIMEOUT, condition, holds).await;
}

async fn connect(tower: &Tower, user: &str) -> Client {
    Client::builder([format!("ws://{}/live?user={user}", tower.http)]).await.unwrap()
}

async fn next(listener: &mut Listener<String>) -> String {
    within(TIMEOUT, "an event arrives", listener.next()).await.unwrap().data
}

async fn insert(tx: &mut Tx, text: &str) -> Result<i64> {
    let sql = "INSERT INTO items (text) VALUES ($1) RETURNING id";
    Ok(sqlx::query_scalar(sql).bind(text).fetch_one(&mut **tx).await?)
}

async fn add(mut tx: Tx, Data(text): Data<String>) -> Result<i64> {
    let id = insert(&mut tx, &text).await?;
    tx.change(ADDED, text).await?;
    Ok(id)
}

async fn load(mut tx: Tx) -> Result<Versioned> {
    let sql = "SELECT text FROM items ORDER BY id";
    let items: Vec<String> = sqlx::query_scalar(sql).fetch_all(&mut *tx).await?;
    Ok(tx.versioned(items))
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_node_says_what_is_wrong_with_its_schema_or_its_application() {
    let site = Site::new().await;
    let error =
        async |app: App| site.place.node().mount(app).start().await.unwrap_err().to_string();
    let app = || App::new().postgres(site.pool.clone());

    let list = Channel::new(anyone).on("add", add);
    assert!(error(App::new().channel("/list", list)).await.contains("`App::postgres`"));
    let list = Channel::new(anyone).on("add", async |_: Tx, _: Tx| Ok(()));
    assert!(error(app().channel("/list", list)).await.contains("takes `Tx` twice"));

    site.run("UPDATE exosphere.settings SET cluster = 'staging'").await;
    assert!(error(app()).await.contains(r#"serves the cluster "staging""#));
    site.run("UPDATE exosphere.settings SET version = 2").await;
    assert!(error(app()).await.contains("has version 2"));
    assert!(postgres::install(&site.pool).await.is_err());
    site.run("DROP SCHEMA exosphere CASCADE").await;
    assert!(error(app()).await.contains("postgres::install"));

    site.run(postgres::SCHEMA).await;
    site.place.node().mount(app()).start().await.unwrap();
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn nodes_with_one_cluster_name_and_two_databases_refuse_each_other() {
    let (site, elsewhere) = (Site::new().await, Site::new().await);
    site.run("CREATE DATABASE staging").await;
    let staging = site.server.url().replace(
        &format!("{}/postgres", site.server.port),
        &format!("{}/staging", site.server.port),
    );
    let staging = PgPool::connect(&staging).await.unwrap();
    postgres::install(&staging).await.unwrap();
    let copy = site.server.standby().await;
    copy.answers().await.batch_execute("SELECT pg_promote()").await.unwrap();
    let of_copy = PgPool::connect(&copy.url()).await.unwrap();
    let mut towers = Vec::new();

    for pool in [&site.pool, &site.pool, &staging, &elsewhere.pool, &of_copy] {
        towers.push(site.start_with(pool, Channel::new(anyone)).await);
    }

    for (tower, members) in towers.iter().zip([2, 2, 1, 1, 1]) {
        let warnings = || tower.node.report().warnings.into_iter();
        let is_warned = || warnings().any(|warning| warning.message.contains("another database"));
        let count = || tower.node.members().current().members().len();
        until("the node says why", || is_warned() || count() > members).await;
        until("the nodes of one database meet", || count() >= members).await;
        assert_eq!(count(), members);
    }
}
