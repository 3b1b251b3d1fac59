//! Content digest: a hash of everything that SQLite can read of a database, to compare replicas and archives.
//!
//! It leaves out what correct replicas may disagree on, above all if they have run the C library:
//! * a database that was only opened, or is deleted;
//! * the change counters and SQLite's version in page 1;
//! * pages beyond the size in the header, which old releases keep;
//! * leaves of the freelist and the lock page, which SQLite need not write when a database grows again.
//!
//! Nodes of different releases compare these numbers, so the function must never change.

use std::cell::Cell;

use dqlite_formats::btree::header::{COUNTER, SQLITE_VERSION, VALID_FOR, set_field};

use super::{Freelist, Page, PageError, Version, page1, pending_page};
use crate::base::{PageNo, Prng, crc};

/// The digest, never 0, of a database that stores `stored` pages; `None` if it has no content. `image` is asked for page 1
/// and the trunks of the freelist, and `checksum` for the [`crc::page_checksum`] of the pages that count, in order.
///
/// # Errors
/// The first error from `image` or `checksum`.
pub fn content_digest<E>(
    stored: u32,
    image: impl Fn(PageNo) -> Result<Vec<u8>, E>,
    mut checksum: impl FnMut(PageNo) -> Result<u32, E>,
) -> Result<Option<u64>, E> {
    let mut first = image(PageNo(1))?;
    if stored == 0 || page1::is_marker(&first) {
        return Ok(None);
    }
    for field in [COUNTER, VALID_FOR, SQLITE_VERSION] {
        set_field(&mut first, field, 1);
    }
    if page1::is_base(&first) {
        return Ok(None);
    }
    let stated = page1::page_count(&first);
    let n_pages = if (1..stored).contains(&stated) { stated } else { stored };
    let failure = Cell::new(None);
    let free = Freelist::read_from(n_pages, |no| image(no).map_err(|error| failure.set(Some(error))).ok());
    if let Some(error) = failure.into_inner() {
        return Err(error);
    }
    let lock_page = pending_page(u32::try_from(first.len()).unwrap_or(u32::MAX));
    let mut digest = term(PageNo(1), crc::page_checksum(&first));
    for no in (2..=n_pages).map(PageNo).filter(|no| *no != lock_page && !free.is_leaf(*no)) {
        digest = digest.wrapping_add(term(no, checksum(no)?));
    }
    Ok(Some(digest.max(1)))
}

/// What a page with this checksum adds to the digest.
fn term(no: PageNo, checksum: u32) -> u64 {
    Prng::new(u64::from(no.0) << 32 | u64::from(checksum)).next_u64()
}

impl Version {
    /// Its [`content_digest`]. Only pages without a known checksum are read, so a [`super::PageScrub`] has to confirm the
    /// others. `pace` is called for each page.
    ///
    /// # Errors
    /// Page 1 or a trunk cannot be read, or `pace` has failed.
    pub fn content_digest(
        &self,
        mut pace: impl FnMut() -> Result<(), PageError>,
    ) -> Result<Option<u64>, PageError> {
        let zeros = Page::zeroed(self.page_size);
        let of_zeros = crc::page_checksum(zeros.as_slice());
        let image = |no| Ok(self.scan(no)?.as_deref().unwrap_or(&zeros).as_slice().to_vec());
        content_digest(self.n_pages, image, |no| pace().map(|()| self.tree.checksum(no).unwrap_or(of_zeros)))
    }
}

#[cfg(test)]
mod tests {
    use dqlite_formats::btree::header::{self, set_field};

    use super::content_digest;
    use crate::base::{PageNo, crc};
    use crate::pages::page1;

    fn digest(pages: &[Vec<u8>]) -> Option<u64> {
        let image = |no: PageNo| Ok::<_, ()>(pages[no.0 as usize - 1].clone());
        content_digest(pages.len().try_into().unwrap(), image, |no| Ok(crc::page_checksum(&image(no)?)))
            .unwrap()
    }

    /// Page 3 is a trunk that lists page 4, and page 6 lies beyond the end.
    fn database() -> Vec<Vec<u8>> {
        let mut pages: Vec<_> = (1..=6).map(|fill| vec![fill; 512]).collect();
        pages[0] = page1::base(512, 3_040_001).as_slice().to_vec();
        header::set_page_count(&mut pages[0], 5);
        set_field(&mut pages[0], header::FIRST_TRUNK, 3);
        set_field(&mut pages[0], header::FREE_PAGES, 2);
        pages[2][..12].copy_from_slice(&[0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 4]);
        pages
    }

    #[test]
    fn every_byte_counts_except_those_that_may_differ_between_replicas() {
        let expected = digest(&database());
        assert_eq!(expected, Some(0x7f05_e167_cd4b_3217), "the same in all releases");
        for (no, at) in (1..=6).flat_map(|no| (0..512).map(move |at| (no, at))) {
            let mut pages = database();
            pages[no - 1][at] ^= 1;
            let may_differ = matches!((no, at), (1, 24..28 | 92..100) | (4 | 6, _));
            assert_eq!(digest(&pages) == expected, may_differ, "page {no}, byte {at}");
        }
        let mut swapped = database();
        swapped.swap(1, 4);
        assert_ne!(digest(&swapped), expected);
        assert_eq!(digest(&database()[..5]), expected);
    }

    #[test]
    fn a_database_that_is_new_or_deleted_has_none() {
        for first in [page1::base(512, 3_050_000), page1::marker(&database()[0])] {
            assert_eq!(digest(&[first.as_slice().to_vec()]), None);
        }
    }

    #[test]
    fn a_trunk_that_cannot_be_read_gives_no_other_digest() {
        let image = |no: PageNo| if no.0 == 1 { Ok(database().remove(0)) } else { Err(no) };
        assert_eq!(content_digest(5, image, |_| Ok(0)), Err(PageNo(3)));
    }
}
