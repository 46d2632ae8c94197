//! Nothing that one function leaves on its connection reaches the next one.

use exosphere::live::*;
use serde_json::{Value, json};
use sqlx::{AssertSqlSafe, Executor as _, PgPool, Row as _, postgres::PgPoolOptions};

use super::{Site, connect};
use crate::{postgres::Postgres, support::Tower};

const SHOW: &str = "SELECT concat_ws(', ', session_user, current_user, current_setting('work_mem'),
    current_setting('search_path'), 'region ' || coalesce(current_setting('app.region', true), ''),
    'tenant ' || coalesce(current_setting('app.tenant', true), ''), to_regclass('own'), to_regclass('left_over'),
    (SELECT count(*) FROM pg_cursors WHERE is_holdable), (SELECT count(*) FROM pg_listening_channels()),
    (SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objid = 7)), pg_backend_pid()";

const SETTINGS: &str =
    "SELECT set_config('app.tenant', 'acme', false), pg_advisory_lock(7); SET app.region = 'us';
    SET work_mem = '9MB'; SET search_path = acme; SET ROLE tenant";

const OBJECTS: &str =
    "CREATE TEMP TABLE left_over (); DECLARE held CURSOR WITH HOLD FOR SELECT 1; LISTEN news";

async fn run(tx: &mut Tx, sql: &str) -> Result {
    Ok(tx.execute(sqlx::raw_sql(AssertSqlSafe(sql))).await.map(drop)?)
}

async fn leave(mut tx: Tx, Data((sql, is_refused)): Data<(String, bool)>) -> Result {
    run(&mut tx, &sql).await?;
    if is_refused { refuse("no", "No.") } else { Ok(()) }
}

async fn load(mut tx: Tx) -> Result<Versioned> {
    run(&mut tx, SETTINGS).await?;
    Ok(tx.versioned(()))
}

async fn show(mut tx: Tx) -> Result<(String, i32)> {
    let row = tx.fetch_one(sqlx::raw_sql(SHOW)).await?;
    Ok((row.try_get(0)?, row.try_get(1)?))
}

/// Starts a node whose functions share one connection.
async fn start(site: &Site, url: &str, after_connect: &'static [&'static str]) -> Tower {
    site.run("CREATE ROLE tenant; CREATE ROLE app SUPERUSER").await;
    let pool = PgPoolOptions::new().max_connections(1).after_connect(move |connection, _| {
        Box::pin(async move {
            for sql in after_connect {
                connection.execute(*sql).await?;
            }
            Ok(())
        })
    });
    let list = Channel::<PgPool>::new(anyone).load(load).on("leave", leave).query("peek", leave);
    site.start_with(&pool.connect(url).await.unwrap(), list.on("show", show)).await
}

/// Lets each kind of function leave something. Returns whether the connection has stayed the same one.
async fn check(tower: &Tower, expected: &str) -> bool {
    let (ana, bob) = (connect(tower, "ana").await, connect(tower, "bob").await);
    let (list, bobs) = (ana.subscribe("/list/1").await, bob.subscribe("/list/1").await);
    let (list, bobs) = (list.unwrap(), bobs.unwrap());
    let mut pids = Vec::new();
    let mut is_clean = async |after: &str| {
        let (shown, pid): (String, i32) = bobs.call("show", ()).await.unwrap();
        assert_eq!(shown, expected, "after {after}");
        pids.push(pid);
    };

    is_clean("the start").await;
    let failing = format!("{SETTINGS}; DO $$ BEGIN RAISE read_only_sql_transaction; END $$");
    for sql in [SETTINGS, OBJECTS, "RESET ALL; RESET ROLE", "SET SESSION AUTHORIZATION app"] {
        for is_refused in [false, true] {
            assert_eq!(list.call::<()>("leave", (sql, is_refused)).await.is_err(), is_refused);
            is_clean(sql).await;
        }
    }
    for sql in [SETTINGS, &failing] {
        let _ = list.query::<Value>("peek", json!([sql, false])).await;
        is_clean("a query").await;
    }
    ana.shared_state::<()>("/list/2").await.unwrap();
    is_clean("a load").await;
    pids.iter().all(|pid| *pid == pids[0])
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_connection_is_as_after_connect_left_it() {
    let site = Site::new().await;
    let setup = &["SET\napp.region = 'eu'", "SET search_path = shop, public", "SET ROLE app"];
    let tower = start(&site, &site.server.url(), setup).await;

    let expected = "postgres, app, 4MB, shop, public, region eu, tenant , 0, 0, 0";
    assert!(check(&tower, expected).await, "the connection was replaced");
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn what_after_connect_does_beyond_named_settings_stays_too() {
    const INIT: &str = "CREATE FUNCTION init() RETURNS text LANGUAGE sql
        AS $$ SELECT set_config('app.region', 'eu', false) $$";
    let setups: [(&[&str], _); 3] = [
        (&["SELECT init()"], "eu, tenant "),
        (&["SELECT set_config(concat('app', '.', 'region'), 'eu', false)"], "eu, tenant "),
        (&["CREATE TEMP TABLE own ()"], ", tenant , own"),
    ];
    for (setup, kept) in setups {
        let site = Site::new().await;
        site.run(INIT).await;
        let tower = start(&site, &site.server.url(), setup).await;
        let expected =
            format!(r#"postgres, postgres, 4MB, "$user", public, region {kept}, 0, 0, 0"#);
        check(&tower, &expected).await;
    }
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_connection_of_pgbouncer_is_reset_before_another_client_gets_it() {
    let site = Site::new().await;
    let (pooler, _) = Postgres::pooler_for(site.server.port, 1, &site.place).await;
    let url = format!("postgres://postgres@127.0.0.1:{}/postgres", pooler.port);
    let tower = start(&site, &url, &[]).await;

    check(&tower, r#"postgres, postgres, 4MB, "$user", public, region , tenant , 0, 0, 0"#).await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_reset_that_fails_does_not_fail_its_committed_call() {
    let site = Site::new().await;
    let tower = start(&site, &site.server.url(), &["SET ROLE app"]).await;
    let ana = connect(&tower, "ana").await;
    let list = ana.subscribe("/list/1").await.unwrap();
    site.run(
        "CREATE FUNCTION spoil() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN RESET ROLE; ALTER ROLE app RENAME TO gone; RETURN NULL; END $$;
        CREATE TRIGGER spoil AFTER INSERT ON exosphere.calls FOR EACH ROW EXECUTE FUNCTION spoil()",
    )
    .await;

    list.call::<()>("leave", ("INSERT INTO items (text) VALUES ('tea')", false)).await.unwrap();

    assert_eq!(site.items().await, ["tea"]);
}
