//! Any datagram is either rejected, or is a beacon that is unchanged after it is sealed and opened again.
#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| exosphere::fuzz::beacon(bytes));
