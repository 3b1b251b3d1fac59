//! What the C library's protocol does not have: requests that a client may send once a welcome has offered them.
//! An older server of the C library never answers an unknown request, so a client must not just try.

use dqlite_protocol::extension::{FRONT_END, REPORT_AND_PARTS};

use super::frame::{begin, finish, finish_head};
use super::{HEARTBEAT_TIMEOUT_MS, response};
use crate::base::Writer;

pub use dqlite_protocol::extension::ASK;
pub use dqlite_protocol::request::{DUMP_PARTS, REPORT};

/// The welcome for a client that asked: one word longer than others.
#[must_use]
pub fn encode_welcome() -> Vec<u8> {
    let mut message = begin();
    message.u64(HEARTBEAT_TIMEOUT_MS).u64(REPORT_AND_PARTS | FRONT_END | super::load::OFFERED);
    finish(message, response::kind::WELCOME, 0).unwrap_or_default()
}

/// The answer to REPORT: names and values.
#[must_use]
pub fn encode_report(items: &[(&str, String)]) -> Vec<u8> {
    let mut message: Writer = begin();
    message.u64(items.len() as u64);
    for (name, value) in items {
        message.text(name.as_bytes()).text(value.as_bytes());
    }
    finish(message, REPORT, 0).unwrap_or_default()
}

/// A part of a database, up to its bytes: the caller sends these behind it, `len` in all.
#[must_use]
pub fn encode_part(database: &[u8], offset: u64, len: usize) -> Vec<u8> {
    let mut message = begin();
    message.text(database).u64(offset);
    finish_head(message, DUMP_PARTS, 0, len as u64).unwrap_or_default()
}
