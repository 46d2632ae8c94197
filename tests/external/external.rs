//! Tests that need further crates or programs: a gRPC client, OpenTelemetry, and what released versions offered.

#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

#[path = "../support/mod.rs"]
mod support;

mod channels;
mod gate;
mod grpc;
mod released;
#[path = "../released/interface.rs"]
mod released_interface;
#[path = "../released/b0ac285.rs"]
mod released_interface_b0ac285;
