//! The earlier revisions of the schema, and their update while nodes serve.

use std::cell::Cell;

use exosphere::postgres;
use serde_json::Value;
use sqlx::PgPool;

use super::{ADDED, Site, TABLES, connect, next, rights::may_emit, weak::list};
use crate::{
    postgres::Postgres,
    support::{Place, until},
};

const FIRST: &str = include_str!("../../released/databases/0c105a58-schema.sql");
const SECOND: &str = include_str!("../../released/databases/19532933.sql");

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_node_warns_of_the_first_revision_and_serves_through_its_update() {
    let server = Postgres::start().await;
    let connect_as = async |role: &str| {
        PgPool::connect(&server.url().replace("postgres@", &format!("{role}@"))).await.unwrap()
    };
    let setup = format!(
        "CREATE ROLE owner; CREATE ROLE app LOGIN; CREATE ROLE backend; CREATE ROLE reporter IN ROLE pg_read_all_data;
        CREATE ROLE both_ways IN ROLE pg_read_all_data; GRANT CREATE ON DATABASE postgres TO owner;
        {TABLES}; GRANT ALL ON items, items_id_seq TO app; SET ROLE owner; {FIRST};
        GRANT USAGE ON SCHEMA exosphere TO app, backend, both_ways; GRANT ALL ON ALL TABLES IN SCHEMA exosphere TO app"
    );
    server.answers().await.batch_execute(&setup).await.unwrap();
    let (pool, admin) = (connect_as("app").await, connect_as("postgres").await);
    let site = Site { server, place: Place::new("revisions"), pool };
    postgres::install(&site.pool).await.unwrap();
    let tower = site.start(list()).await;
    let is_warned = || tower.node.report().warnings.iter().any(|warning| warning.kind == "schema");
    let ana = connect(&tower, "ana").await;
    let list = ana.subscribe("/list/2").await.unwrap();
    let mut added = list.on(ADDED);
    let calls = Cell::new(0);

    let calling = async {
        loop {
            list.call::<Value>("add", calls.get().to_string()).await.unwrap();
            assert_eq!(next(&mut added).await, calls.get().to_string());
            calls.update(|calls| calls + 1);
        }
    };
    let updating = async {
        until("the node warns, and serves", || is_warned() && calls.get() > 10).await;
        // The update must not wait for a transaction that has emitted.
        let open = site.server.answers().await;
        open.batch_execute("BEGIN; SELECT exosphere.invalidate('/list/3')").await.unwrap();
        tokio::try_join!(postgres::install(&admin), postgres::install(&admin)).unwrap();
        open.batch_execute("SELECT exosphere.invalidate('/list/3'); COMMIT").await.unwrap();
        let before = calls.get();
        until("the warning ends", || !is_warned() && calls.get() > before + 10).await;
    };
    tokio::select! {
        () = calling => {}
        () = updating => {}
    }

    site.run(postgres::SCHEMA).await;
    assert_eq!(site.count("version FROM exosphere.states WHERE topic = '/list/3'").await, 2);
    assert_eq!(site.count("sum(version) FROM exosphere.settings").await, 1);
    for (role, may) in [
        ("owner", true),
        ("app", true),
        ("backend", true),
        ("both_ways", false),
        ("reporter", false),
    ] {
        assert_eq!(may_emit(&site.server, role).await, may, "{role}");
    }
    site.run("SET ROLE app; SELECT exosphere._change('/a', '\"a\":1'), exosphere._change('/a', '\"a\":1')").await;
}

#[tokio::test]
#[ignore = "full tier: other software"]
async fn a_role_that_may_only_read_cannot_emit_in_a_new_schema_or_after_an_update() {
    const READERS: &str =
        "CREATE ROLE analyst; CREATE ROLE browser; CREATE ROLE auditor; CREATE ROLE trusted;
        ALTER DEFAULT PRIVILEGES GRANT USAGE ON SCHEMAS TO analyst, browser;
        ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO analyst";
    const GRANTS: &str = "GRANT USAGE ON SCHEMA exosphere TO auditor, trusted;
        GRANT SELECT (answer) ON exosphere.calls TO auditor, trusted;
        GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA exosphere TO trusted";
    // The second revision gave this to each role that had `USAGE`.
    let second =
        format!("{SECOND}; GRANT EXECUTE ON FUNCTION exosphere._as_owner TO analyst, browser");
    for (revision, schema) in [(1, FIRST), (2, &second), (3, postgres::SCHEMA)] {
        let server = Postgres::start().await;
        for sql in [READERS, schema, GRANTS] {
            server.answers().await.batch_execute(sql).await.unwrap();
        }

        postgres::install(&PgPool::connect(&server.url()).await.unwrap()).await.unwrap();

        for role in ["analyst", "browser", "auditor", "trusted"] {
            assert_eq!(may_emit(&server, role).await, role == "trusted", "{role} in {revision}");
        }
    }
}
