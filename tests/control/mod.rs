//! Tower Control: its HTTP API, its console in Chromium, its metrics, and the program `exosphere`.

mod api;
mod backends;
#[cfg(feature = "live")]
mod calls;
mod console;
mod explain;
mod license_mistakes;
mod licenses;
#[cfg(feature = "live")]
mod maps;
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
#[cfg(all(feature = "cli", feature = "tables"))]
mod tables;
#[cfg(feature = "cli")]
mod terminal;
mod token_files;
mod users;
