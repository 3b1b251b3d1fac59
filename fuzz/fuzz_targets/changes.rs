#![no_main]

#[path = "../../crates/dqlite-changes/tests/decoding/fuzz.rs"]
mod target;

libfuzzer_sys::fuzz_target!(|data: &[u8]| drop(target::two_states(data)));
