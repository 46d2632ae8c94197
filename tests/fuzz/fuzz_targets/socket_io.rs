//! Any `POST` body from a Socket.IO client is either rejected, or parses to events that each have an argument
//! list.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|post: &str| exosphere::fuzz::socket_io(post));
