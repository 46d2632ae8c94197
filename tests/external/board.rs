//! Shared state in Chromium: the example `board`.

use std::{fs::File, process::Command};

use crate::{postgres::Postgres, support};

async fn drive(scene: &str, program: &str, options: &[&str]) {
    support::require_program("nginx");
    let chromium = support::chromium();
    let mut driver =
        support::node_js(&["pages/examples/board.mjs", scene, program, "--chromium", &chromium]);
    assert!(driver.args(options).env("RUST_LOG", "error").status().await.unwrap().success());
}

async fn drive_board(scene: &str, options: &[&str]) {
    support::require_packages("examples/board/page");
    let folder = tempfile::tempdir().unwrap();
    let page = folder.path().to_str().unwrap();
    // Vite refuses two builds of one project at once.
    let turn = File::create(concat!(env!("CARGO_TARGET_TMPDIR"), "/board.lock")).unwrap();
    turn.lock().unwrap();
    let mut npm = Command::new("npm");
    npm.current_dir(support::repository().join("examples/board/page"));
    let built = npm.args(["run", "build", "--", "--outDir", page]).output().unwrap();
    assert!(built.status.success(), "{built:?}");
    drop(turn);
    let options = [options, &["--page", page]].concat();
    drive(scene, support::program("board").to_str().unwrap(), &options).await;
}

/// Goal: dragging, cursors, presence, notifications, the guard and the renewal of tokens work on a desktop and a
/// phone, and the board outlives its process.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn people_share_a_board_on_the_embedded_database() {
    let shots = concat!(env!("CARGO_TARGET_TMPDIR"), "/board");
    drive_board("embedded", &["--shots", shots]).await;
}

mod long {
    use super::*;

    /// Goal: with no proxy and no setting, a page goes on within 3 s of its node's death, and still gets new tokens.
    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn a_page_outlives_its_nodes_on_the_embedded_database_in_time() {
        drive_board("twice", &[]).await;
    }

    /// Goal: a page gets past a node that hangs within 15 s, and outlives a restart of its only node. Each card that was
    /// added meanwhile is stored once.
    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn a_page_outlives_a_hang_and_a_restart_on_the_embedded_database_in_time() {
        drive_board("outages", &[]).await;
    }

    /// Goal: each move is stored once, and four pages end with the database's board.
    ///
    /// Method: each of `ROUNDS` rounds has 100 moves, and kills one of three nodes behind nginx. In the last round and
    /// in every third before it, the node dies between its commit and its publish.
    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn four_pages_equal_the_database_after_moving_the_same_cards_through_kills() {
        let database = Postgres::start().await;
        let options = ["--database", &database.url(), "--rounds", &support::rounds(2).to_string()];
        drive_board("kills", &options).await;
    }
}
