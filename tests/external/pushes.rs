//! Goal: behind nginx with round robin, pages on each transport push again within 5 s of a kill, of a broken link and of
//! a frozen node. They keep their sessions, and miss no message.
//!
//! Method: see `tests/clients/drivers/script/pushes-through-faults.mjs`. `ROUNDS` repeats the three faults. `PUSH_SITE`
//! names another build of `push_site.rs`, by its absolute path.

use crate::support;

mod long {
    use super::*;

    #[tokio::test]
    #[ignore = "full tier: other software"]
    async fn pages_behind_round_robin_push_again_after_each_fault_in_time() {
        support::require_program("nginx");
        let own = env!("CARGO_BIN_EXE_push-site");
        let site = std::env::var("PUSH_SITE").unwrap_or_else(|_| own.to_owned());
        let rounds = support::rounds(1).to_string();
        let args = ["drivers/script/pushes-through-faults.mjs", &site, "--rounds", &rounds];
        assert!(support::node_js(&args).status().await.unwrap().success());
    }
}
