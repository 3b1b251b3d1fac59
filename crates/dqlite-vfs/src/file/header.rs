//! The database header in page 1: how SQLite is shown it, and what a cluster can store.

use crate::cookie::COOKIE;

/// The change counter, and its copy that says for which one the header is valid.
pub const COUNTERS: [usize; 2] = [24, 92];

/// Offset and length of SQLite's read when it opens a file, and of the one that checks its cache in each transaction.
pub const READ_AT_OPEN: (u64, usize) = (0, 100);
pub const CACHE_CHECK: (u64, usize) = (24, 16);

const PAGE_SIZE: usize = 16;
const RESERVED: usize = 20;
const LARGEST_ROOT: usize = 52;
const INCREMENTAL: usize = 64;

pub fn number(image: &[u8], at: usize) -> u32 {
    let bytes = image.get(at..at + 4).and_then(|bytes| bytes.try_into().ok());
    bytes.map_or(0, u32::from_be_bytes)
}

/// Shows the header of page 1 as SQLite expects it here: with a rollback journal, and with the connection's own change
/// counter and schema cookie. `part` begins at `at` of the page.
pub fn present(counter: u32, cookie: u32, at: usize, part: &mut [u8]) {
    let mut put = |place: usize, bytes: &[u8]| {
        for (place, byte) in (place..).zip(bytes) {
            if let Some(to) = place.checked_sub(at).and_then(|place| part.get_mut(place)) {
                *to = *byte;
            }
        }
    };
    put(18, &[1, 1]);
    put(COOKIE.start, &cookie.to_be_bytes());
    COUNTERS.iter().for_each(|place| put(*place, &counter.to_be_bytes()));
}

/// Checks that a database with this page 1 can be stored where pages have `page_size` bytes.
pub fn check_layout(first: &[u8], page_size: u32) -> Result<(), String> {
    let found = match number(first, PAGE_SIZE) >> 16 {
        1 => 65536,
        size => size,
    };
    if found != page_size {
        return Err(format!(
            "a page size of {page_size} expected, as in all databases of the cluster, found {found}. Convert the \
             source first: PRAGMA page_size={page_size}; VACUUM INTO 'converted.db'"
        ));
    }
    match first.get(RESERVED) {
        None | Some(0) => Ok(()),
        Some(reserved) => Err(format!(
            "no reserved bytes per page expected, as in all databases of the cluster, found {reserved}. To import such \
             a database, use .dump and .read"
        )),
    }
}

/// Switches auto-vacuum on in the only page of a database. False if it is on, or the database has had a schema.
pub fn set_auto_vacuum(first: &mut [u8], is_incremental: bool) -> bool {
    let is_new = number(first, COOKIE.start) == 0 && number(first, LARGEST_ROOT) == 0;
    for (at, value) in [(LARGEST_ROOT, 1), (INCREMENTAL, u32::from(is_incremental))] {
        if let Some(place) = first.get_mut(at..at + 4).filter(|_| is_new) {
            place.copy_from_slice(&value.to_be_bytes());
        }
    }
    is_new
}
