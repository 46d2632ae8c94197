//! Tests that need further crates or programs: a gRPC client, OpenTelemetry, and the released script.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

#[path = "../support/mod.rs"]
mod support;

mod board;
mod buddies;
#[path = "../support/certificates.rs"]
mod certificates;
mod channels;
mod chat;
mod contract;
mod gate;
mod grpc;
mod login;
mod page_defaults;
mod postgres;
mod pushes;
mod released;
#[cfg(unix)]
mod torture;
mod transactions;
mod typescript;
