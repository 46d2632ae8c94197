//! The table of scenarios in `tests/clients/contract`, which both clients pass on each transport.

use crate::support;

async fn run(part: &str) {
    let site = env!("CARGO_BIN_EXE_contract-site");
    let puppet = env!("CARGO_BIN_EXE_contract-puppet");
    let seeds = support::rounds(2).to_string();
    let args = ["contract/run.mjs", site, puppet, "--part", part, "--seeds", &seeds];
    assert!(support::node_js(&args).status().await.unwrap().success());
}

/// `ROUNDS=50` sets the number of sequences.
#[tokio::test]
#[ignore = "full tier: other software"]
async fn both_clients_pass_each_row_alone_and_in_sequences() {
    run("steps,starts,sequences").await;
}

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn both_clients_survive_slow_lines_and_leave_dead_nodes_in_time() {
        run("lines,clusters").await;
    }
}
