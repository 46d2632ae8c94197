//! Nodes as applications, clients and operators use them.
//!
//! The four parts are one program, so that they compile their shared code once, and their waits overlap.

#![cfg_attr(
    not(target_os = "linux"),
    allow(dead_code, unused_imports, reason = "some tests are left out here")
)]
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod application;
mod cluster;
mod control;
mod support;
mod transports;
