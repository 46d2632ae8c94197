//! Any text is either rejected as a node's licence claim, or parses and formats back to the same text.
#![no_main]

use exosphere::proto::licensing::SeatRequest;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    if let Ok(claim) = text.parse::<SeatRequest>() {
        assert_eq!(claim.to_string(), text);
        assert!(text.len() <= 1024);
    }
});
