//! Goal: whatever fails, the transactions on tables are strictly serializable, and each commits once.
//!
//! Method: clients call a shop and record when each call began, when it ended, and its answer. `porcupine-rs` then looks
//! for one order of all calls that explains the answers. `simulated` injects the faults by seeds, and `processes` into
//! real nodes.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod checker;
mod clients;
#[cfg(target_os = "linux")]
#[path = "../torture/power.rs"]
mod power;
#[cfg(target_os = "linux")]
mod processes;
#[cfg(target_os = "linux")]
mod relay;
mod shop;
mod simulated;

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|value| value.parse().unwrap())
}
