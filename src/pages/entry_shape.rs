//! The rules for the pages of a log entry, on which every node that applies it relies.
//!
//! Only a bug can break them. The entry would then reach all replicas alike, so no comparison would find it. The check
//! reads the list of pages and the header of page 1, and no other content.

use super::{PAGE_NO_MAX, Page, page1, pending_page};
use crate::base::PageNo;

/// The properties against which the pages of a transaction or a group are checked.
#[derive(Clone, Copy)]
pub(super) struct EntryShape {
    pub(super) page_size: u32,
    /// The page count before the change.
    pub(super) before: u32,
    pub(super) n_pages: u32,
    pub(super) deletes: bool,
}

impl EntryShape {
    /// The error says what was expected and found.
    pub(super) fn check(self, pages: &[(PageNo, Page)]) -> Result<(), String> {
        let Self { page_size, before, n_pages, deletes } = self;
        if !(1..=PAGE_NO_MAX).contains(&n_pages) {
            return Err(format!("expected 1 to {PAGE_NO_MAX} pages, found {n_pages}"));
        }

        let mut lowest = 1;
        let lock_page = pending_page(page_size);
        for (no, image) in pages {
            if !(lowest..=n_pages).contains(&no.0) || *no == lock_page {
                return Err(format!(
                    "expected a page from {lowest} to {n_pages}, not {lock_page}, found {no}"
                ));
            }
            let found = image.as_slice().len();
            if found != page_size as usize {
                return Err(format!("page {no}: expected {page_size} bytes, found {found}"));
            }
            lowest = no.0 + 1;
        }

        // Followers learn the size and a deletion from page 1. If it disagreed, they would build another
        // database than the leader has.
        match pages.first().filter(|(no, _)| *no == PageNo(1)).map(|(_, image)| image.as_slice()) {
            None if n_pages != before => {
                Err(format!("expected page 1, since {before} pages became {n_pages}"))
            }
            Some(first) if !page1::is_sound(first, n_pages) => Err(format!(
                "expected a header in stored form for {n_pages} pages, found one for {}",
                page1::page_count(first)
            )),
            first if deletes != first.is_some_and(page1::is_marker) => {
                Err("expected a deletion mark in a deletion, and only there".to_owned())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rule_refuses_an_entry_that_breaks_it() {
        let same = |n_pages| EntryShape { page_size: 512, before: n_pages, n_pages, deletes: false };
        let zeros =
            |numbers: &[u32]| Vec::from_iter(numbers.iter().map(|no| (PageNo(*no), Page::zeroed(512))));
        let base = vec![(PageNo(1), page1::base(512, 1))];
        let mark = vec![(PageNo(1), page1::marker(base[0].1.as_slice()))];
        let deletion = EntryShape { before: 9, deletes: true, ..same(1) };
        for (shape, pages) in
            [(same(9), &zeros(&[2, 9])), (same(9), &vec![]), (same(1), &base), (deletion, &mark)]
        {
            assert_eq!(shape.check(pages), Ok(()));
        }
        for (shape, pages, flaw) in [
            (same(0), vec![], "pages, found 0"),
            (same(u32::MAX), vec![], "pages, found 4294967295"),
            (same(9), zeros(&[0]), "found 0"),
            (same(9), zeros(&[10]), "found 10"),
            (same(9), zeros(&[3, 3]), "from 4 to 9"),
            (same(PAGE_NO_MAX), zeros(&[2_097_153]), "found 2097153"),
            (EntryShape { page_size: 1024, ..same(9) }, zeros(&[2]), "expected 1024 bytes"),
            (EntryShape { before: 8, ..same(9) }, zeros(&[9]), "expected page 1"),
            (same(9), base.clone(), "found one for 1"),
            (deletion, [mark.clone(), zeros(&[2])].concat(), "found 2"),
            (deletion, base, "deletion mark"),
            (same(1), mark, "deletion mark"),
        ] {
            let found = shape.check(&pages).unwrap_err();
            assert!(found.contains(flaw), "{flaw}: {found}");
        }
    }
}
