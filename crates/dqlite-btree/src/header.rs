//! The database header: the first 100 bytes of page 1. Bytes that are missing read as zeros.

use crate::layout::TABLE_LEAF;

/// Size of the header.
pub const BYTES: usize = 100;

/// The first bytes of every database.
pub const MAGIC: &[u8] = b"SQLite format 3\0";

/// Offset of the two format versions: 1 for a rollback journal, 2 for a write-ahead log.
pub const FORMATS: usize = 18;

pub(crate) const PAGE_SIZE: usize = 16;
pub(crate) const RESERVED: usize = 20;
pub(crate) const COUNTER: usize = 24;
pub(crate) const PAGE_COUNT: usize = 28;
pub(crate) const FIRST_TRUNK: usize = 32;
pub(crate) const FREE_PAGES: usize = 36;
pub(crate) const LARGEST_ROOT: usize = 52;
pub(crate) const VALID_FOR: usize = 92;
const FRACTIONS: usize = 21;
const COOKIE: usize = 40;
const SCHEMA_FORMAT: usize = 44;
const ENCODING: usize = 56;

/// The page size, if this is the start of a database.
#[must_use]
pub fn page_size(first: &[u8]) -> Option<u32> {
    let size = match number(first, PAGE_SIZE, 2) {
        1 => 1 << 16,
        size => size,
    };
    (first.starts_with(MAGIC) && size.is_power_of_two() && size >= 512).then_some(size)
}

/// Bytes at the end of each page that belong to an extension.
#[must_use]
pub fn reserved_bytes(first: &[u8]) -> u32 {
    number(first, RESERVED, 1)
}

/// The page count, where SQLite trusts it: very old releases did not keep it up to date.
#[must_use]
pub fn page_count(first: &[u8]) -> Option<u32> {
    let is_valid = number(first, COUNTER, 4) == number(first, VALID_FOR, 4);
    Some(number(first, PAGE_COUNT, 4)).filter(|count| *count > 0 && is_valid)
}

/// Whether the database is in WAL mode.
#[must_use]
pub fn is_wal(first: &[u8]) -> bool {
    number(first, FORMATS + 1, 1) == 2
}

/// The text encoding, as `PRAGMA encoding` names it.
#[must_use]
pub fn encoding(first: &[u8]) -> &'static str {
    match number(first, ENCODING, 4) & 3 {
        2 => "UTF-16le",
        3 => "UTF-16be",
        _ => "UTF-8",
    }
}

/// Whether the schema table has a row. This needs 105 bytes.
#[must_use]
pub fn has_schema(first: &[u8]) -> bool {
    number(first, BYTES, 1) != u32::from(TABLE_LEAF) || number(first, BYTES + 3, 2) > 0
}

/// Sets the number by which connections notice a change of the schema.
pub fn set_schema_cookie(first: &mut [u8], cookie: u32) {
    put(first, COOKIE, &cookie.to_be_bytes());
}

/// Sets the page count, and marks it as valid.
pub fn set_page_count(first: &mut [u8], count: u32) {
    put(first, PAGE_COUNT, &count.to_be_bytes());
    put(first, VALID_FOR, &number(first, COUNTER, 4).to_be_bytes());
}

/// Checks the fields with which SQLite would refuse to open the database.
///
/// # Errors
/// What was expected, and what was found.
pub fn check(first: &[u8]) -> crate::Checked<()> {
    let unlike = |expected, found: u32| Err(crate::unlike(1, expected, found));
    match (number(first, FRACTIONS, 3), number(first, SCHEMA_FORMAT, 4)) {
        (0x40_20_20, 0..=4) => Ok(()),
        (0x40_20_20, format) => unlike("a schema format up to 4", format),
        _ => Err(crate::unlike(1, "the payload fractions 64, 32 and 32", "others")),
    }
}

pub(crate) fn number(bytes: &[u8], at: usize, len: usize) -> u32 {
    bytes.get(at..at + len).unwrap_or_default().iter().fold(0, |value, byte| value << 8 | u32::from(*byte))
}

pub(crate) fn put(image: &mut [u8], at: usize, bytes: &[u8]) {
    if let Some(place) = image.get_mut(at..at + bytes.len()) {
        place.copy_from_slice(bytes);
    }
}
