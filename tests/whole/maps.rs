//! Goal: after any faults, all nodes, all clients and all readers of `changes` have the same map. And a device begins a
//! question once, in time, and never after its asker has heard that nothing has begun.
//!
//! Method: each seed runs three nodes of `exosphere::sim` and real clients, on WebSockets or on polls behind a balancer.
//! Clients and nodes write and ask, while nodes crash, freeze and split, and lines break and stall. `tests/proto/maps.rs`
//! checks which values the nodes keep.
//!
//! `SEED=n` runs one seed. `SEEDS=n` and `FIRST=n` choose others than the first 40.

mod site;
mod story;

use crate::{check_seeds, record, variable};

#[test]
#[ignore = "full tier: slow"]
fn clients_end_with_the_map_of_the_nodes_and_devices_begin_once_and_soon() {
    const TEST: &str =
        "maps::clients_end_with_the_map_of_the_nodes_and_devices_begin_once_and_soon";
    match variable("SEED") {
        Some(seed) => record::run_seed(seed, story::run),
        None => check_seeds(TEST, 40, story::COUNTED, &[]),
    }
}
