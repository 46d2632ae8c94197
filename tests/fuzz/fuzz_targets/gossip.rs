//! Any gossip message from a member is either rejected, or can be processed by the membership protocol.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| exosphere::fuzz::gossip(data));
