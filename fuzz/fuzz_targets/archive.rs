//! Not among `targets.rs`, which the library's tests compile: the tests of dqlite-archive run this one.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    let _ = dqlite_archive::decode_any(data);
});
