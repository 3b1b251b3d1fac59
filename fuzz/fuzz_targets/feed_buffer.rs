//! A frame of the change feed's buffer, as it is and with a correct checksum. An event survives being stored again.
#![no_main]

#[path = "../../crates/dqlite-node/src/commands/changes/backlog/frame.rs"]
#[allow(unused)]
mod frame;

use twox_hash::XxHash3_64;

fn check(file: &[u8]) {
    let read = |mut file: &[u8]| frame::read(&mut file).expect("memory is readable");
    let Some((event, length)) = read(file) else { return };
    assert_eq!(read(&file[..length as usize - 1]), None, "a torn frame");
    let mut again = Vec::new();
    frame::encode(&event, &mut again);
    assert_eq!(read(&again), Some((event, again.len() as u64)));
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    check(data);
    let body = &data[..data.len() / 8 * 8];
    check(&[&XxHash3_64::oneshot(body).to_le_bytes(), &(body.len() as u64 / 8).to_le_bytes(), body].concat());
});
