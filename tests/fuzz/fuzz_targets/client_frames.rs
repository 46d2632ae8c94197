//! The WebSocket reader never panics, and parses a client's bytes the same however they are split.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|input: (u8, &[u8])| {
    let (chunk_bytes, bytes) = input;
    exosphere::fuzz::client_frames(bytes, usize::from(chunk_bytes).max(1));
});
