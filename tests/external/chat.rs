//! The guide `docs/chat.md`, with its own SQL, Rust, JSX and Python.

use crate::{postgres::Postgres, support};

fn block(language: &str) -> &'static str {
    let mut blocks = include_str!("../../docs/chat.md").split("```");
    blocks.find_map(|block| block.strip_prefix(language)?.strip_prefix('\n')).unwrap()
}

#[test]
fn the_guide_has_the_tested_server_and_at_most_100_lines_of_code() {
    let (_, server) = include_str!("chat_server.rs").split_once("\n\n").unwrap();
    assert_eq!(block("rust"), server);
    // Blank lines do not count.
    let lines = server.lines().chain(block("jsx").lines());
    assert!(lines.clone().all(|line| line.len() <= 100));
    assert!(lines.filter(|line| !line.is_empty()).count() <= 100);
}

/// Goal: each change is stored once, both pages end equal to the database, and a frozen node holds up no other.
///
/// Method: two users on two nodes send, edit, delete and page, while a backend writes. In each of `ROUNDS` rounds, a
/// node dies inside a transaction, which then commits or rolls back. At last, a node freezes there.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn two_pages_equal_the_database_after_kills_and_a_freeze() {
    let Some(chromium) = support::has_stock_clients().then(support::chromium).flatten() else {
        return;
    };
    let Some(database) = Postgres::start().await else { return };
    database.answers().await.batch_execute(block("sql")).await.unwrap();
    let server = env!("CARGO_BIN_EXE_chat-server");
    let mut driver = support::node_js(&["pages/examples/chat-guide.mjs", server, &database.url()]);
    driver.args(["--rounds", &support::rounds(2).to_string(), "--chromium", &chromium]);
    assert!(driver.status().await.unwrap().success());
}
