//! Extensions of the C library's protocol: requests that a client may send once a welcome has offered them. An
//! older server of the C library never answers an unknown request, so a client must not simply try one.

use crate::protocol::frame::{begin, finish, finish_head};
use crate::protocol::{DecodeError, Reader};
use crate::protocol::{HEARTBEAT_TIMEOUT_MS, response};

pub use crate::protocol::request::{DUMP_PARTS, REPORT};

/// The client ID that asks for extensions. Released clients send 0, and the C library only stores it.
pub const ASK: u64 = u64::from_le_bytes(*b"extends?");

/// The bit of the welcome's second word that offers REPORT and DUMP_PARTS.
pub const REPORT_AND_PARTS: u64 = 1;

/// The bit that offers RESTRICT and EXPIRY.
pub const FRONT_END: u64 = 2;

/// The welcome for a client that asked: one word longer than others.
pub fn encode_welcome() -> Vec<u8> {
    let mut message = begin();
    message.u64(HEARTBEAT_TIMEOUT_MS).u64(
        REPORT_AND_PARTS
            | FRONT_END
            | crate::protocol::load::OFFERED
            | crate::protocol::verify::OFFERED
            | crate::protocol::activity::OFFERED
            | crate::protocol::pages::FLUSH_OFFERED
            | crate::protocol::pages::STAGE_OFFERED
            | crate::protocol::open::SWITCH_OFFERED,
    );
    finish(message, response::WELCOME, 0).unwrap_or_default()
}

/// The bits with which the body of a welcome offers extensions; 0 from the C library.
pub fn decode_offers(body: &[u8]) -> Result<u64, DecodeError> {
    let mut r = Reader::new(body);
    r.u64("heartbeat timeout")?;
    if r.is_empty() { Ok(0) } else { r.u64("extensions") }
}

/// A name in a report, and its value.
pub type ReportItem<'a> = (&'a [u8], &'a [u8]);

/// The items in the body of a report.
pub fn decode_report(body: &[u8]) -> Result<Vec<ReportItem<'_>>, DecodeError> {
    let mut r = Reader::new(body);
    (0..r.count("report", u64::MAX, 16)?).map(|_| Ok((r.text("name")?, r.text("value")?))).collect()
}

/// The answer to REPORT: names and values.
pub fn encode_report(items: &[(&str, String)]) -> Vec<u8> {
    let mut message = begin();
    message.u64(items.len() as u64);
    for (name, value) in items {
        message.text(name.as_bytes()).text(value.as_bytes());
    }
    finish(message, REPORT, 0).unwrap_or_default()
}

/// Encodes the start of a message with a part of a database. The caller sends the part's `len` bytes after it.
pub fn encode_part(database: &[u8], offset: u64, len: usize) -> Vec<u8> {
    let mut message = begin();
    message.text(database).u64(offset);
    finish_head(message, DUMP_PARTS, 0, len as u64).unwrap_or_default()
}
