//! Which roles may emit, and handlers that change their role.

use exosphere::{
    live::*,
    postgres::{self, Tx},
};
use sqlx::{Executor as _, PgPool};

use super::{ADDED, Site, connect, insert, load, next};
use crate::postgres::Postgres;

const ACTIONS: [&str; 6] = [
    "emit('/list/1', 'added')",
    "emit_to_user('ana', 'added')",
    "change('/list/1', 'added'), exosphere.change('/list/1', 'added')",
    "invalidate('/list/1')",
    "lock('/list/1')",
    "recheck('ana')",
];

/// Returns whether a role may do all that applications do. It must not be able to do only some of it.
pub(super) async fn may_emit(server: &Postgres, role: &str) -> bool {
    let database = server.answers().await;
    database.batch_execute(&format!("SET ROLE {role}")).await.unwrap();
    let mut codes = Vec::new();
    for action in ACTIONS {
        let result = database.batch_execute(&format!("SELECT exosphere.{action}")).await;
        codes.push(result.err().map(|error| error.code().unwrap().code().to_owned()));
    }
    codes.dedup();
    assert!(codes == [None] || codes == [Some("42501".to_owned())], "{role}: {codes:?}");
    codes == [None]
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn only_roles_that_were_meant_to_can_emit() {
    let site = Site::new().await;
    site.run(
        "CREATE ROLE stranger; CREATE ROLE backend; CREATE ROLE worker IN ROLE backend; CREATE ROLE auditor;
        CREATE ROLE reporter IN ROLE pg_read_all_data; CREATE ROLE both_ways IN ROLE pg_read_all_data;
        GRANT USAGE ON SCHEMA exosphere TO backend, auditor;
        GRANT SELECT ON ALL TABLES IN SCHEMA exosphere TO auditor;
        GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA exosphere TO both_ways",
    )
    .await;

    for (role, may) in [
        ("stranger", false),
        ("reporter", false),
        ("auditor", false),
        ("backend", true),
        ("worker", true),
        ("both_ways", true),
    ] {
        assert_eq!(may_emit(&site.server, role).await, may, "{role}");
    }

    let reporter = site.server.answers().await;
    reporter.batch_execute("SET ROLE reporter").await.unwrap();
    for detour in [
        "exosphere._enqueue('topic', '/list/1', '[]')",
        "exosphere._change('/list/1', '')",
        "exosphere._as_owner(true, 'lock', '/list/1', NULL, NULL)",
        "exosphere._as_owner((SELECT NULL::exosphere._permit LIMIT 0), 'lock', '/list/1', NULL, NULL)",
    ] {
        let error = reporter.batch_execute(&format!("SELECT {detour}")).await.unwrap_err();
        assert_eq!(error.code().unwrap().code(), "42501", "{detour}");
    }

    site.run(
        "CREATE FUNCTION announce() RETURNS void LANGUAGE sql SECURITY DEFINER
            AS $$ SELECT exosphere.emit('/list/1', 'added') $$;
        ALTER FUNCTION announce OWNER TO backend; SET ROLE stranger; SELECT announce()",
    )
    .await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_handler_keeps_its_row_level_security_while_it_emits() {
    async fn add(mut tx: Tx, Data(role): Data<Option<String>>) -> Result<Vec<String>> {
        if role.is_some() {
            tx.execute("SET LOCAL ROLE tenant").await?;
        }
        tx.lock(["/list/2"]).await?;
        insert(&mut tx, "mine").await?;
        tx.emit(ADDED, "emitted".to_owned()).await?;
        tx.change_in("/list/$2", ADDED, "changed".to_owned()).await?;
        tx.recheck("bob").await?;
        Ok(sqlx::query_scalar("SELECT DISTINCT text FROM items ORDER BY 1")
            .fetch_all(&mut *tx)
            .await?)
    }
    async fn deny(mut tx: Tx) -> Result {
        tx.execute("SET LOCAL ROLE tenant").await?;
        refuse("no", "No.")
    }
    let site = Site::new().await;
    site.run(
        "CREATE ROLE tenant; GRANT ALL ON items, items_id_seq TO tenant; INSERT INTO items (text) VALUES ('theirs');
        ALTER TABLE items ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON items USING (text = 'mine')",
    )
    .await;
    let list = Channel::new(anyone).load(load).on("add", add).on("later", add).on("deny", deny);
    let tower = site.start(list).await;
    let ana = connect(&tower, "ana").await;
    let list = ana.subscribe("/list/1").await.unwrap();
    let mut added = list.on(ADDED);
    let mut changed = ana.subscribe("/list/$2").await.unwrap().on(ADDED);

    for (handler, role, rows) in [
        ("add", Some("tenant"), &["mine"][..]),
        ("add", Some("tenant"), &["mine"]),
        ("later", None, &["mine", "theirs"]),
        ("later", Some("tenant"), &["mine"]),
    ] {
        assert_eq!(list.call::<Vec<String>>(handler, role).await.unwrap(), rows);
        assert_eq!([next(&mut added).await, next(&mut changed).await], ["emitted", "changed"]);
    }
    assert_eq!(site.items().await.len(), 5);
    assert_eq!(list.call::<()>("deny", ()).await.unwrap_err().code(), Some("no"));
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn install_uses_a_given_schema_and_refuses_a_role_of_its_name() {
    let server = Postgres::start().await;
    let roles = "CREATE ROLE app LOGIN; CREATE ROLE exosphere LOGIN SUPERUSER";
    server.answers().await.batch_execute(roles).await.unwrap();
    let install = async |role: &str| {
        let url = server.url().replace("postgres@", &format!("{role}@"));
        postgres::install(&PgPool::connect(&url).await.unwrap()).await
    };

    assert!(install("exosphere").await.unwrap_err().to_string().contains("Use another role"));

    server
        .answers()
        .await
        .batch_execute("CREATE SCHEMA exosphere AUTHORIZATION app")
        .await
        .unwrap();
    install("app").await.unwrap();
}
