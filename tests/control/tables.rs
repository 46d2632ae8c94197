//! Operators see the voters of the tables, dismiss and recover them, and write and restore backups.

use std::{fs, path::Path, process::Output};

use exosphere::{
    Node, Role,
    live::{App, Channel, anyone},
    tables::Table,
};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;

use super::{
    terminal::{asked, exosphere, row},
    users::{assert_metric, shows},
};
use crate::support::{self, Place, TIMEOUT, Tower, encoded, meet, sees, until, within};

const STOCK: Table<String> = Table::new("/stock");

const ADMIN: &str = "the token of admins";

async fn till(place: &Place, store: &str) -> Tower {
    let app = App::new().channel("/stock", Channel::new(anyone).table());
    let builder = Node::builder(place.cluster()).secret_file(place.secret());
    Tower::start(builder.mount(app).store(place.dir().join(store))).await
}

/// Starts three nodes that all vote, and have one entry.
async fn three_tills(place: &Place) -> [Tower; 3] {
    let tills = [till(place, "a").await, till(place, "b").await, till(place, "c").await];
    meet(tills.each_ref().map(|till| &till.node)).await;
    set(&tills[0], "soup", "hot").await;
    until("all three vote", || tills.iter().all(|till| voters(till) == (3, 3))).await;
    tills
}

/// Returns how many voters a node knows, and how many of them lack nothing.
fn voters(till: &Tower) -> (usize, usize) {
    let mut members = till.node.tables_report().unwrap_or_default().members;
    members.retain(|member| member.is_voter);
    (members.len(), members.iter().filter(|member| member.lag == Some(0)).count())
}

async fn set(till: &Tower, key: &str, value: &str) {
    let value = value.to_owned();
    till.node.cluster().transact(|tx| Ok(tx.set(STOCK, key, &value)?)).await.unwrap();
}

async fn get(till: &Tower, key: &str) -> Option<String> {
    till.node.cluster().read(|tx| Ok(tx.get(STOCK, key)?)).await.unwrap()
}

/// Runs the program, and types `input`. Returns whether it has succeeded, and all that it has printed.
async fn run(till: &Tower, token: &str, args: &[&str], input: &str) -> (bool, String) {
    let piped = std::process::Stdio::piped;
    let mut command = exosphere(till.control, token, args);
    let mut program = command.stdin(piped()).stdout(piped()).stderr(piped()).spawn().unwrap();
    let _ = program.stdin.take().unwrap().write_all(input.as_bytes()).await; // It may have ended.
    let output = within(TIMEOUT, "the program ends", program.wait_with_output()).await;
    let Output { status, stdout, stderr } = output.unwrap();
    (status.success(), String::from_utf8([stderr, stdout].concat()).unwrap())
}

/// Returns what the latest entry of the audit log names, and whether that was done.
async fn audited(till: &Tower) -> Value {
    let audit = till.get("/api/v1/audit").await;
    json!([audit["items"][0]["what"], audit["items"][0]["done"]])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_sees_the_voters_and_dismisses_one_that_has_drained() {
    let place = Place::new("voters");
    let [a, b, drained] = three_tills(&place).await;
    let id = drained.node.id().to_string();
    let address = drained.node.addr().to_string();

    let report = shows(&a, "tables", "/keys", 1).await;
    assert_eq!(json!([report["tables"], report["obstacle"]]), json!([1, null]));
    shows(&b, "cluster", "/tables/keys", 1).await;
    let shown = asked(&a, &["tables"]).await;
    assert!(shown.starts_with("tables 1   keys 1   bytes "), "{shown}");
    assert_eq!([" leader ", " voter "].map(|role| shown.matches(role).count()), [1, 2], "{shown}");
    assert_metric(&a, "exosphere_tables_voters_reachable 3").await;
    let (is_done, said) = run(&a, ADMIN, &["dismiss", &id], "").await;
    assert!(!is_done && said.contains("missing are: none"), "{said}");

    drained.node.shutdown().await;

    until("the voter is absent", || voters(&a) == (3, 2)).await;
    sees(&a.node, 2).await;
    assert_eq!(
        row(&asked(&a, &["tables"]).await, &id)[1..],
        [&*address, "voter", "absent", "store"]
    );
    assert_metric(&a, "exosphere_tables_voters 3").await;
    assert_metric(&a, "exosphere_tables_voters_reachable 2").await;
    assert_eq!(a.get("/api/v1/cluster").await["missing"], json!([]));
    assert_eq!(asked(&a, &["dismiss", &address]).await, format!("dismissed {id} at {address}\n"));
    b.node.shutdown().await;
    set(&a, "soup", "cold").await;
    until("one voter is left", || voters(&a) == (1, 1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dismissal_without_a_majority_names_the_recovery() {
    let place = Place::new("dismissal");
    let [a, b, c] = three_tills(&place).await;
    b.node.shutdown().await;
    c.node.shutdown().await;
    sees(&a.node, 1).await;

    let (is_done, said) = run(&a, ADMIN, &["dismiss", &c.node.id().to_string()], "").await;
    assert!(!is_done && said.contains("exosphere recover"), "{said}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_undoes_deletions_and_a_cut_off_file_changes_nothing() {
    let place = Place::new("backups");
    let [a, b, c] = three_tills(&place).await;
    let map = a.node.topic("/readings").unwrap().map::<u32>();
    map.set("oven", &180).await.unwrap();
    // The file is larger than the body of any other request may be.
    for number in 0..30 {
        set(&a, &format!("menu {number}"), &"x".repeat(100_000)).await;
    }
    let folder = place.dir().join("backups");
    fs::create_dir(&folder).unwrap();
    let [whole, cut, wrong] =
        ["whole", "cut", "wrong"].map(|name| folder.join(name).display().to_string());

    assert!(asked(&a, &["backup", &whole]).await.starts_with("wrote "));
    assert_eq!(audited(&a).await, json!(["download a backup", true]));
    #[cfg(unix)]
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&fs::metadata(&whole).unwrap()) & 0o777, 0o600);
    let text = fs::read_to_string(&whole).unwrap();
    let (is_done, said) = run(&a, "the token of operators", &["backup", &whole], "").await;
    assert!(!is_done && said.contains("requires the role Admin"), "{said}");
    assert!(fs::read_to_string(&whole).unwrap() == text, "a failure keeps the earlier backup");
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 1, "no temporary file is left");

    a.node.cluster().transact(|tx| Ok(tx.remove(STOCK, "soup")?)).await.unwrap();
    set(&a, "pie", "new").await;
    map.overwrite("oven", None).await.unwrap();
    fs::write(&cut, &text[..text.rfind("{\"entries\"").unwrap()]).unwrap();
    fs::write(&wrong, format!("menu\n{text}")).unwrap();
    for (token, args, reason) in [
        (ADMIN, &["restore", &*whole][..], "nothing changed"),
        ("the token of operators", &["restore", &*whole, "--yes"][..], "requires the role Admin"),
        (ADMIN, &["restore", &*wrong, "--yes"][..], "because of its line 1"),
        (ADMIN, &["restore", &*cut, "--yes"][..], "the file ends before its last line"),
    ] {
        let (is_done, said) = run(&b, token, args, "").await;
        assert!(!is_done && said.contains(reason), "{said}");
    }
    assert_eq!(audited(&b).await, json!(["restore a backup", false]));
    assert_eq!((get(&c, "soup").await, get(&c, "pie").await), (None, Some("new".to_owned())));
    assert!(map.entries().await.unwrap().is_empty());

    let (is_done, said) = run(&b, ADMIN, &["restore", &whole], "y\n").await;
    assert!(is_done && said.starts_with("this replaces all tables and maps"), "{said}");
    assert!(said.ends_with("restored 31 entries of tables and 1 of maps\n"), "{said}");
    assert_eq!(audited(&b).await, json!(["restore a backup", true]));
    assert_eq!((get(&c, "soup").await, get(&c, "pie").await), (Some("hot".to_owned()), None));
    shows(&a, "maps/%2Freadings", "/items/0/text", "180").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_command_recovers_the_tables_after_two_of_three_nodes_are_gone() {
    let place = Place::new("recovery");
    let [a, b, c] = three_tills(&place).await;
    assert!(asked(&a, &["recover", "--yes"]).await.starts_with("no recovery is needed"));
    assert_eq!(a.ask(Some(Role::Admin), "POST", "/api/v1/tables/recovery", None).await.status, 409);
    let lost = [&b, &c].map(|till| till.node.addr().to_string());

    b.node.shutdown().await;
    c.node.shutdown().await;

    let is_stuck = || a.node.tables_report().is_some_and(|report| report.obstacle.is_some());
    until("a recovery is possible", || is_stuck() && a.node.plan_table_recovery().is_ok()).await;
    sees(&a.node, 1).await;
    let shown = asked(&a, &["tables"]).await;
    assert!(shown.contains("reaches 1 of 3 voters"), "{shown}");
    let (is_done, said) = run(&a, ADMIN, &["recover"], "n\n").await;
    assert!(!is_done && lost.iter().all(|address| said.contains(address)), "{said}");
    assert!(said.contains("must stay off") && said.contains("writes may be lost"), "{said}");
    assert!(is_stuck());

    let (is_done, said) = run(&a, ADMIN, &["recover"], "y\n").await;
    assert!(is_done && said.contains("recovered: "), "{said}");
    assert_eq!(audited(&a).await, json!(["recover", true]));
    assert_eq!(get(&a, "soup").await.as_deref(), Some("hot"));
    set(&a, "soup", "cold").await;
    assert_eq!(voters(&a), (1, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_an_admin_backs_up_restores_and_recovers() {
    let place = Place::new("table-roles");
    let till = till(&place, "a").await;
    shows(&till, "tables", "", Value::Null).await;
    assert!(asked(&till, &["tables"]).await.starts_with("this node has no tables"));
    for (method, path) in [
        ("GET", "/api/v1/tables/recovery"),
        ("POST", "/api/v1/tables/recovery"),
        ("POST", "/api/v1/backup"),
        ("POST", "/api/v1/restore"),
    ] {
        for role in [Role::Read, Role::Operate] {
            assert_eq!(till.ask(Some(role), method, path, None).await.status, 403, "{path}");
            assert_eq!(audited(&till).await, json!([format!("{method} {path}"), false]));
        }
    }
    assert_eq!(till.ask(Some(Role::Read), "GET", "/api/v1/backup", None).await.status, 405);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_changes_the_limits_of_tables() {
    let place = Place::new("table-limits");
    let till = till(&place, "a").await;
    set(&till, "soup", "hot").await;
    for name in ["table_bytes", "total_table_bytes"] {
        till.act("PATCH", "/api/v1/limits", Some(json!({ name: 150 }))).await;
        shows(&till, "limits", &format!("/{name}"), 150).await;
        let cluster = till.node.cluster();
        let refused = cluster.transact(|tx| Ok(tx.set(STOCK, "pie", &String::new())?)).await;
        assert!(refused.unwrap_err().to_string().contains(&format!("`Limits::{name}`")));
        till.act("PATCH", "/api/v1/limits", Some(json!({ name: 1_000 }))).await;
    }
    set(&till, "pie", "new").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "full tier: other software"]
async fn the_console_dismisses_an_absent_voter_and_recovers_the_tables() {
    let chromium = support::chromium();
    let places = [Place::new("console-voter"), Place::new("console-recovery")];
    let [working, _stays, drained] = three_tills(&places[0]).await;
    let [stuck, second, third] = three_tills(&places[1]).await;
    for till in [drained, second, third] {
        till.node.shutdown().await;
    }
    sees(&working.node, 2).await;
    sees(&stuck.node, 1).await;

    let link = |till: &Tower| format!("http://{}/?token={}", till.control, encoded(ADMIN));
    let shots = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("screenshots/console");
    let args = [
        "pages/console/tables.mjs",
        &link(&working),
        &link(&stuck),
        shots.to_str().unwrap(),
        "--chromium",
        &chromium,
    ];
    let output = support::node_js(&args).output().await.unwrap();
    let [said, why] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{said}{why}");
    assert_eq!(get(&stuck, "soup").await.as_deref(), Some("hot"));
}
