//! Tables on real nodes: their settings, their stores, their limits and their backups.

use std::{fs, path::Path};

use exosphere::{
    Builder, Limits, Node, StartError,
    tables::{BackupError, Table},
};
use tokio::time::{sleep, timeout};

use super::{NUMBERS, SECOND, STOCK, app, count, entries, entries_of, stock};

fn builder(dir: &Path) -> Builder {
    let cluster = dir.file_name().unwrap().to_string_lossy();
    Node::builder(cluster).secret_file(dir.join("secret")).bind("127.0.0.1:0")
}

async fn until(what: &str, holds: impl Fn() -> bool) {
    let waiting = async {
        while !holds() {
            sleep(SECOND / 50).await;
        }
    };
    assert!(timeout(60 * SECOND, waiting).await.is_ok(), "never true: {what}");
}

fn voters(node: &Node) -> usize {
    node.tables_report().map_or(0, |it| it.members.iter().filter(|member| member.is_voter).count())
}

#[tokio::test]
async fn tables_need_a_store_and_on_several_machines_a_count() {
    let dir = tempfile::tempdir().unwrap();
    assert!(matches!(builder(dir.path()).mount(app()).start().await, Err(StartError::NoStore)));
    let exposed = builder(dir.path()).mount(app()).memory_only().bind("0.0.0.0:0").start().await;
    assert!(exposed.unwrap_err().to_string().contains("min_nodes"));

    let without_channels = builder(dir.path()).start().await.unwrap();
    let refused = count(&without_channels.cluster()).await.unwrap_err();
    assert!(refused.to_string().contains("memory_only"), "{refused}");
}

#[tokio::test]
async fn a_program_without_tables_keeps_none_and_its_store_opens_after_it_gets_some() {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("store");
    let start = async || builder(dir.path()).store(&store).start().await.unwrap();
    let node = start().await;
    node.topic("/a").unwrap().map().set("a", &1).await.unwrap();
    node.shutdown().await;
    assert!(!store.join("tables").exists());

    for expected in 1..=2 {
        let node = start().await;
        assert_eq!(count(&node.cluster()).await.unwrap(), expected);
        node.shutdown().await;
    }
}

#[tokio::test]
async fn a_node_in_memory_votes_only_until_one_with_a_store_has_joined() {
    let dir = tempfile::tempdir().unwrap();
    let first = builder(dir.path()).memory_only().start().await.unwrap();
    count(&first.cluster()).await.unwrap();
    let joining = || builder(dir.path()).seed(first.addr().to_string());
    let second = joining().memory_only().start().await.unwrap();
    until("both vote", || voters(&second) == 2).await;

    let third = joining().store(dir.path().join("store")).start().await.unwrap();
    let leads_alone = || {
        third.tables_report().is_some_and(|report| {
            report.members.iter().all(|it| it.is_voter == it.has_store) && report.members.len() == 3
        })
    };
    until("only the node with a store votes", leads_alone).await;
    assert_eq!(count(&second.cluster()).await.unwrap(), 2);
}

#[tokio::test]
async fn a_full_table_refuses_at_once_and_names_its_setting() {
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).memory_only().start().await.unwrap();
    let cluster = node.cluster();
    let fill = async |table: &str| {
        let table = STOCK.at(table);
        cluster.transact(|tx| (0..7).try_for_each(|key| Ok(tx.set(&table, key, &1)?))).await
    };
    let mut limits = Limits::default();
    limits.table_bytes = 500;
    node.set_limits(limits.clone()).unwrap();
    assert!(fill("/a").await.unwrap_err().to_string().contains("`Limits::table_bytes`"));

    (limits.table_bytes, limits.total_table_bytes) = (1_000, 1_000);
    node.set_limits(limits).unwrap();
    fill("/a").await.unwrap();
    assert!(fill("/b").await.unwrap_err().to_string().contains("`Limits::total_table_bytes`"));
    cluster.transact_once("room", |tx| Ok(tx.clear(STOCK.at("/a"))?)).await.unwrap();
    fill("/b").await.unwrap();
}

#[tokio::test]
async fn a_restore_undoes_deletions_and_an_incomplete_backup_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).mount(app()).memory_only().start().await.unwrap();
    let (cluster, map) = (node.cluster(), node.topic("/map").unwrap().map::<u32>());
    let (file, texts) = (dir.path().join("backup.jsonl"), Table::<Option<String>>::new("/texts"));
    stock(&cluster, "soup", 3).await;
    for key in 0..3 {
        let text = (key > 0).then(|| "\u{e9}\n".repeat(100_000));
        cluster.transact(|tx| Ok(tx.set(&texts, key, &text)?)).await.unwrap();
    }
    map.set("kept", &1).await.unwrap();
    let summary = cluster.backup(&file).await.unwrap();
    assert_eq!((summary.table_entries, summary.map_entries), (4, 1));
    cluster.transact(|tx| Ok(tx.clear(STOCK).and_then(|()| tx.clear(&texts))?)).await.unwrap();
    count(&cluster).await.unwrap();
    map.remove("kept").await.unwrap();
    map.set("later", &2).await.unwrap();

    let whole = fs::read_to_string(&file).unwrap();
    fs::write(&file, whole.rsplit_once("{\"entries").unwrap().0).unwrap();
    assert!(matches!(cluster.restore(&file).await, Err(BackupError::Invalid { line: 7, .. })));
    assert_eq!(cluster.read(|tx| Ok(tx.tables("*")?)).await.unwrap(), ["/numbers"]);

    fs::write(&file, whole.repeat(2)).unwrap();
    assert!(matches!(cluster.restore(&file).await, Err(BackupError::Invalid { line: 8, .. })));

    fs::write(&file, format!("\u{feff}{}", whole.replace('\n', "\r\n"))).unwrap();
    assert_eq!(cluster.restore(&file).await.unwrap(), summary);
    assert_eq!(entries_of(&cluster, STOCK).await, entries([("soup", 3)]));
    assert_eq!(entries_of(&cluster, NUMBERS).await, entries([]));
    assert_eq!(cluster.read(|tx| Ok(tx.get(&texts, 0)?)).await.unwrap(), Some(None));
    assert_eq!(map.entries().await.unwrap(), entries([("kept", 1)]));
}
