//! Page 1: which form of its header is stored, which one SQLite sees, and which changes must be replicated.
//!
//! Stored, and so replicated and in snapshots: bytes 18 and 19 say write-ahead log, because the nodes of the
//! C library would leave that mode otherwise. Bytes 24 and 92 hold the same change counter, which grows by
//! one with each stored image.
//!
//! Shown to SQLite: bytes 18 and 19 say rollback journal, or it would look for a log file. The two counters
//! are the version's, so SQLite notices that its page cache is out of date.

use std::ops::Range;

use dqlite_formats::btree::header::{
    self, CACHE_SIZE, COOKIE, COUNTER, FIRST_TRUNK, FORMATS, FRACTIONS, FREE_PAGES, MAGIC, PAGE_COUNT,
    RESERVED, SCHEMA_FORMAT, SQLITE_VERSION, USER_VERSION, VALID_FOR, field, put, set_field,
};

use super::Page;
use crate::base::Part;

pub(super) const HEADER: usize = header::BYTES;

/// The format versions of a database with a write-ahead log.
const WAL: [u8; 2] = [2, 2];

/// The version-valid-for number of a database that was deleted: deliberately not its change counter.
const DELETED: u32 = 0x0100_0000;

/// Page 1 of a new database, as every node makes it by itself.
pub fn base(page_size: u32, sqlite_version: u32) -> Page {
    let mut image = vec![0; page_size as usize];
    put(&mut image, 0, MAGIC);
    header::set_page_size(&mut image, page_size);
    put(&mut image, FRACTIONS, &[0x40, 0x20, 0x20]);
    set_field(&mut image, COUNTER, 1);
    header::set_page_count(&mut image, 1);
    set_field(&mut image, SQLITE_VERSION, sqlite_version);
    with_empty_schema(image)
}

/// Completes a page 1 that has only its header: the format versions, and a schema table without rows.
fn with_empty_schema(mut image: Vec<u8>) -> Page {
    put(&mut image, FORMATS, &WAL);
    put(&mut image, HEADER, &[0x0d]);
    // The start of the cell content; 65536 is written as 0.
    let start = u16::try_from(image.len()).unwrap_or(0);
    put(&mut image, HEADER + 5, &start.to_be_bytes());
    Page::from_slice(&image)
}

/// Whether an image of page 1 is still the one that [`base`] made, on any node.
pub fn is_base(image: &[u8]) -> bool {
    let size = u32::try_from(image.len()).unwrap_or_default();
    image == base(size, field(image, SQLITE_VERSION)).as_slice()
}

/// Copies the bytes of page 1 from `at` on into `out`, as SQLite must see them.
///
/// The part of `out` past the end of the page is not changed.
pub fn present(stored: &[u8], counter: u32, at: usize, out: &mut [u8]) {
    let tail = stored.part(at..);
    out.iter_mut().zip(tail).for_each(|(to, from)| *to = *from);
    header::present(out, at, counter);
}

/// The image to store when SQLite wrote `written` over `previous`. `None` when only counters and the version
/// of SQLite changed: then `previous` stays and need not be replicated.
pub fn normalise(written: &[u8], previous: &[u8], n_pages: u32) -> Option<Page> {
    let same = |range: Range<usize>| written.get(range.clone()) == previous.get(range);
    if same(0..FORMATS)
        && same(RESERVED..COUNTER)
        && page_count(previous) == n_pages
        && same(FIRST_TRUNK..VALID_FOR)
        && same(HEADER..written.len().max(previous.len()))
    {
        return None;
    }
    let mut image = written.to_vec();
    put(&mut image, FORMATS, &WAL);
    set_field(&mut image, COUNTER, counter(previous).wrapping_add(1));
    header::set_page_count(&mut image, n_pages);
    Some(Page::from_slice(&image))
}

/// Whether two images are equal apart from the counters, the page count, the freelist and SQLite's version.
pub(super) fn differs_only_in_size(one: &[u8], other: &[u8]) -> bool {
    [0..COUNTER, COOKIE..VALID_FOR, HEADER..one.len()]
        .into_iter()
        .all(|range| one.get(range.clone()).is_some_and(|bytes| Some(bytes) == other.get(range)))
}

/// The only page of a database that was just deleted: an empty schema, and a mark for the other nodes.
pub fn marker(previous: &[u8]) -> Page {
    let mut image = vec![0; previous.len()];
    put(&mut image, 0, previous.part(..HEADER));
    let counter = match field(previous, COUNTER).wrapping_add(1) {
        DELETED => DELETED + 1,
        other => other,
    };
    set_field(&mut image, COUNTER, counter);
    set_field(&mut image, VALID_FOR, DELETED);
    // Clear the page count and freelist; the default cache size and largest root page; the user version, vacuum mode
    // and application ID.
    put(&mut image, PAGE_COUNT, &[0; 12]);
    put(&mut image, CACHE_SIZE, &[0; 8]);
    put(&mut image, USER_VERSION, &[0; 12]);
    // Other connections must read the schema again.
    set_field(&mut image, COOKIE, field(previous, COOKIE).wrapping_add(1));
    with_empty_schema(image)
}

/// Whether SQLite reserves bytes at the end of each page: replicated databases never do.
pub(super) fn reserves_bytes(image: &[u8]) -> bool {
    image.get(RESERVED) != Some(&0)
}

/// Whether an image of page 1 is a deletion mark.
pub fn is_marker(image: &[u8]) -> bool {
    page_count(image) == 0 && field(image, VALID_FOR) == DELETED
}

/// The page count that the header gives; 0 in a deletion mark.
pub fn page_count(image: &[u8]) -> u32 {
    field(image, PAGE_COUNT)
}

/// The first trunk page of the freelist, and the number of all free pages.
pub(super) fn freelist(image: &[u8]) -> (u32, u32) {
    (field(image, FIRST_TRUNK), field(image, FREE_PAGES))
}

/// The schema cookie in the header.
pub(super) fn schema_cookie(image: &[u8]) -> u32 {
    field(image, COOKIE)
}

/// Gives the header another schema cookie.
pub fn spoil_schema_cookie(image: &mut [u8]) {
    header::overlay(image, 0, COOKIE, &(schema_cookie(image) ^ 0x4000_0000).to_be_bytes());
}

/// The change counter in the header.
pub fn counter(image: &[u8]) -> u32 {
    field(image, COUNTER)
}

/// Whether a locally produced image may be stored for a database of `n_pages` pages: its header must have the values
/// that other nodes expect.
pub fn is_sound(image: &[u8], n_pages: u32) -> bool {
    let counters = (field(image, COUNTER), field(image, VALID_FOR));
    let deleted = is_marker(image) && n_pages == 1;
    image.get(FORMATS..RESERVED) == Some(&WAL)
        && (deleted || (counters.0 == counters.1 && page_count(image) == n_pages))
}

/// Checks the part of a header that snapshots rely on: the magic number and the page size.
///
/// # Errors
/// A text with what was expected.
pub fn check_format(image: &[u8]) -> Result<(), String> {
    if !image.starts_with(MAGIC) {
        return Err("expected the header of a SQLite database in page 1".to_owned());
    }
    if header::stated_page_size(image) as usize != image.len() {
        return Err(format!("expected a page size of {} in page 1", image.len()));
    }
    Ok(())
}

/// Checks an image that a client wrote, for a database of `n_pages` pages.
///
/// # Errors
/// A text with what was expected and found.
pub fn check_written(image: &[u8], n_pages: u32) -> Result<(), String> {
    check_format(image)?;
    if reserves_bytes(image) {
        return Err("expected pages without reserved bytes".to_owned());
    }
    let found = page_count(image);
    if found != n_pages {
        return Err(format!("expected a page count of {n_pages} in page 1, found {found}"));
    }
    let format = field(image, SCHEMA_FORMAT);
    if format > 4 { Err(format!("expected a schema format up to 4, found {format}")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::{base, check_written, counter, is_base, is_sound, marker, normalise, page_count, present};

    #[test]
    fn the_base_page_is_the_one_of_the_c_library() {
        let page = base(4096, 3_040_001);
        let mut expected = [0u8; 4096];
        expected[..16].copy_from_slice(b"SQLite format 3\0");
        for (at, byte) in [(16, 0x10), (18, 2), (19, 2), (21, 0x40), (22, 0x20), (23, 0x20), (27, 1), (31, 1)]
        {
            expected[at] = byte;
        }
        for (at, byte) in [(95, 1), (96, 0), (97, 0x2e), (98, 0x63), (99, 0x01), (100, 0x0d), (105, 0x10)] {
            expected[at] = byte;
        }
        assert_eq!(page.as_slice(), expected);
        assert!(is_sound(page.as_slice(), 1) && is_base(page.as_slice()));
        assert!(!is_base(marker(page.as_slice()).as_slice()));
        let large = base(65536, 1);
        assert_eq!((&large.as_slice()[16..18], &large.as_slice()[105..107]), (&[0, 1][..], &[0, 0][..]));
    }

    #[test]
    fn a_part_of_page_1_is_shown_like_the_whole() {
        let page = base(512, 1);
        let mut whole = [0; 512];
        present(page.as_slice(), 0x0102_0304, 0, &mut whole);
        assert_eq!(whole[16..28], [2, 0, 1, 1, 0, 0x40, 0x20, 0x20, 1, 2, 3, 4]);
        assert_eq!(whole[92..96], [1, 2, 3, 4]);
        for at in 0..130 {
            for len in 0..40 {
                let mut part = vec![0xff; len];
                present(page.as_slice(), 0x0102_0304, at, &mut part);
                assert_eq!(part, whole[at..at + len], "{len} bytes at {at}");
            }
        }
        let mut past = [7; 4];
        present(page.as_slice(), 1, 510, &mut past);
        assert_eq!(past, [0, 0, 7, 7]);
    }

    #[test]
    fn counters_alone_are_not_worth_storing_and_anything_else_is() {
        let previous = base(512, 1);
        for at in 0..512 {
            let mut written = previous.as_slice().to_vec();
            written[at] ^= 0x55;
            let stored = normalise(&written, previous.as_slice(), 1);
            let ignored = matches!(at, 18 | 19 | 24..=31 | 92..=99);
            assert_eq!(stored.is_none(), ignored, "byte {at}");
            if let Some(stored) = stored {
                assert!(is_sound(stored.as_slice(), 1), "byte {at}");
                assert_eq!(counter(stored.as_slice()), 2);
            }
        }
        let grown = normalise(previous.as_slice(), previous.as_slice(), 9).expect("the size changed");
        assert_eq!(page_count(grown.as_slice()), 9);
    }

    #[test]
    fn stored_counters_begin_anew_behind_the_last_one() {
        let mut previous = base(512, 1).as_slice().to_vec();
        previous[24..28].fill(0xff);
        previous[40..44].fill(0xff);
        let grown = normalise(&previous, &previous, 9).expect("the size changed");
        assert_eq!((counter(grown.as_slice()), is_sound(grown.as_slice(), 9)), (0, true));
        let mark = marker(&previous);
        assert_eq!((counter(mark.as_slice()), &mark.as_slice()[40..44]), (0, &[0; 4][..]));
    }

    #[test]
    fn a_deletion_mark_has_no_pages_and_counters_that_differ() {
        let mut previous = base(512, 1).as_slice().to_vec();
        previous[24..28].copy_from_slice(&0x00ff_ffffu32.to_be_bytes());
        previous[300] = 9;
        let mark = marker(&previous);
        let image = mark.as_slice();
        assert_eq!(page_count(image), 0);
        assert_eq!(image[92..96], [1, 0, 0, 0]);
        assert_ne!(image[24..28], image[92..96]);
        assert_eq!((image[43], image[100], image[105], image[300]), (1, 0x0d, 2, 0));
        assert!(is_sound(image, 1) && !is_sound(image, 2));
    }

    #[test]
    fn a_client_may_not_write_a_header_that_reserves_bytes() {
        let mut image = base(512, 1).as_slice().to_vec();
        assert_eq!(check_written(&image, 1), Ok(()));
        image[20] = 8;
        assert_eq!(check_written(&image, 1), Err("expected pages without reserved bytes".to_owned()));
    }
}
