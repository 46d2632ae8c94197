//! Tower Control: its HTTP API, its console in Chromium, its metrics, and the program `exosphere`.

#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, unused_imports, reason = "some tests are left out here")
)]
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

#[path = "../support/mod.rs"]
mod support;

mod api;
mod backends;
#[cfg(feature = "live")]
mod calls;
mod console;
mod explain;
mod license_mistakes;
mod licenses;
#[cfg(feature = "cli")]
mod members;
mod metrics;
mod mounted;
mod openapi;
mod operations;
mod people;
mod reloads;
mod removals;
mod rotation;
mod schedules;
mod settings;
#[cfg(feature = "cli")]
mod terminal;
mod token_files;
mod users;
