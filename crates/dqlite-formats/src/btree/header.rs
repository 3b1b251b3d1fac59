//! The database header: the first 100 bytes of page 1. Bytes that are missing read as zeros.

use crate::btree::layout::TABLE_LEAF;

/// Size of the header.
pub const BYTES: usize = 100;

/// The first bytes of every database.
pub const MAGIC: &[u8] = b"SQLite format 3\0";

/// Offset of the two format versions: 1 for a rollback journal, 2 for a write-ahead log.
pub const FORMATS: usize = 18;

// Offsets of the other fields. Each has four bytes, unless its comment says otherwise.
/// Two bytes.
pub const PAGE_SIZE: usize = 16;
/// One byte.
pub const RESERVED: usize = 20;
/// Three bytes, which are the same in every database.
pub const FRACTIONS: usize = 21;
pub const COUNTER: usize = 24;
pub const PAGE_COUNT: usize = 28;
pub const FIRST_TRUNK: usize = 32;
pub const FREE_PAGES: usize = 36;
pub const COOKIE: usize = 40;
pub const SCHEMA_FORMAT: usize = 44;
pub const CACHE_SIZE: usize = 48;
pub const LARGEST_ROOT: usize = 52;
const ENCODING: usize = 56;
pub const USER_VERSION: usize = 60;
const INCREMENTAL: usize = 64;
/// The change counter for which the page count is valid.
pub const VALID_FOR: usize = 92;
pub const SQLITE_VERSION: usize = 96;

/// Offset of the bytes that SQLite locks in a file.
const PENDING_BYTE: u32 = 1 << 30;

/// The number of the page with the pending byte, which never holds data.
pub fn pending_page(page_size: u32) -> u32 {
    PENDING_BYTE / page_size.max(1) + 1
}

/// The field of four bytes at this offset.
pub fn field(first: &[u8], at: usize) -> u32 {
    number(first, at, 4)
}

/// Sets the field of four bytes at this offset.
pub fn set_field(first: &mut [u8], at: usize, value: u32) {
    put(first, at, &value.to_be_bytes());
}

/// The page size that the header states, valid or not. 65536 does not fit the field, and is written as 1.
pub fn stated_page_size(first: &[u8]) -> u32 {
    match number(first, PAGE_SIZE, 2) {
        1 => 1 << 16,
        size => size,
    }
}

/// The reverse of [`stated_page_size`].
pub fn set_page_size(first: &mut [u8], size: u32) {
    put(first, PAGE_SIZE, &u16::try_from(size).unwrap_or(1).to_be_bytes());
}

/// The page size, if this is the start of a database.
pub fn page_size(first: &[u8]) -> Option<u32> {
    let size = stated_page_size(first);
    (first.starts_with(MAGIC) && size.is_power_of_two() && size >= 512).then_some(size)
}

/// Bytes at the end of each page that belong to an extension.
pub fn reserved_bytes(first: &[u8]) -> u32 {
    number(first, RESERVED, 1)
}

/// The page count, where SQLite trusts it: very old releases did not keep it up to date.
pub fn page_count(first: &[u8]) -> Option<u32> {
    let is_valid = field(first, COUNTER) == field(first, VALID_FOR);
    Some(field(first, PAGE_COUNT)).filter(|count| *count > 0 && is_valid)
}

/// Whether the database is in WAL mode.
pub fn is_wal(first: &[u8]) -> bool {
    number(first, FORMATS + 1, 1) == 2
}

/// The text encoding, as `PRAGMA encoding` names it.
pub fn encoding(first: &[u8]) -> &'static str {
    match field(first, ENCODING) & 3 {
        2 => "UTF-16le",
        3 => "UTF-16be",
        _ => "UTF-8",
    }
}

/// Whether the schema table has a row. This needs 105 bytes.
pub fn has_schema(first: &[u8]) -> bool {
    number(first, BYTES, 1) != u32::from(TABLE_LEAF) || number(first, BYTES + 3, 2) > 0
}

/// Sets the number by which connections notice a change of the schema.
pub fn set_schema_cookie(first: &mut [u8], cookie: u32) {
    set_field(first, COOKIE, cookie);
}

/// Sets the page count, and marks it as valid.
pub fn set_page_count(first: &mut [u8], count: u32) {
    set_field(first, PAGE_COUNT, count);
    set_field(first, VALID_FOR, field(first, COUNTER));
}

/// Switches auto-vacuum on in the only page of a database. False if it is on, or the database has had a schema.
pub fn set_auto_vacuum(first: &mut [u8], is_incremental: bool) -> bool {
    let is_new = field(first, COOKIE) == 0 && field(first, LARGEST_ROOT) == 0;
    if is_new {
        set_field(first, LARGEST_ROOT, 1);
        set_field(first, INCREMENTAL, is_incremental.into());
    }
    is_new
}

/// Rewrites the header so that SQLite sees rollback journal mode and this change counter. `part` begins at offset
/// `at` of page 1.
pub fn present(part: &mut [u8], at: usize, counter: u32) {
    overlay(part, at, FORMATS, &[1, 1]);
    overlay(part, at, COUNTER, &counter.to_be_bytes());
    overlay(part, at, VALID_FOR, &counter.to_be_bytes());
}

/// Writes a field as far as it lies in `part`, which begins at `at` of page 1.
pub fn overlay(part: &mut [u8], at: usize, offset: usize, bytes: &[u8]) {
    for (place, byte) in (offset..).zip(bytes) {
        if let Some(to) = place.checked_sub(at).and_then(|place| part.get_mut(place)) {
            *to = *byte;
        }
    }
}

/// Checks the fields whose wrong values would make SQLite refuse the database.
pub fn check(first: &[u8]) -> crate::btree::Checked<()> {
    let unlike = |expected, found: u32| Err(crate::btree::unlike(1, expected, found));
    match (number(first, FRACTIONS, 3), field(first, SCHEMA_FORMAT)) {
        (0x40_20_20, 0..=4) => Ok(()),
        (0x40_20_20, format) => unlike("a schema format up to 4", format),
        _ => Err(crate::btree::unlike(1, "the payload fractions 64, 32 and 32", "others")),
    }
}

pub(crate) fn number(bytes: &[u8], at: usize, len: usize) -> u32 {
    bytes.get(at..at + len).unwrap_or_default().iter().fold(0, |value, byte| value << 8 | u32::from(*byte))
}

/// Overwrites bytes of an image.
///
/// # Panics
/// If they are not all within it; [`overlay`] is for parts of a page.
pub fn put(image: &mut [u8], at: usize, bytes: &[u8]) {
    image.split_at_mut(at).1.split_at_mut(bytes.len()).0.copy_from_slice(bytes);
}
