//! Repair of single pages. A page is asked for by its number and its right checksum, so its source need not be trusted,
//! nor be at the same log entry.

use super::{ApplyError, Database, Page, Version, View, WriterId};
use crate::base::{PageNo, crc};

/// A page that needs another image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DamagedPage {
    pub no: PageNo,
    /// The checksum that the database has recorded. If it has a different one now, the page has been written since.
    pub checksum: u32,
}

impl DamagedPage {
    pub fn is_repaired_by(&self, image: &[u8]) -> bool {
        crc::page_checksum(image) == self.checksum
    }
}

impl Version {
    /// Describes a page that does not match its checksum.
    pub fn damaged_page(&self, no: PageNo) -> Option<DamagedPage> {
        self.tree.checksum(no).map(|checksum| DamagedPage { no, checksum })
    }

    /// Whether a page in memory no longer matches its checksum. Pages without one are not read.
    pub fn has_changed_in_memory(&self) -> bool {
        (1..=self.n_pages).any(|no| self.tree.has_changed(PageNo(no)))
    }

    /// The page, if one of its copies has this checksum.
    pub fn page_with(&self, no: PageNo, checksum: u32) -> Option<Page> {
        let page = self.scan(no).ok()??;
        (crc::page_checksum(page.as_slice()) == checksum).then(|| Page::clone(&page))
    }
}

impl Database {
    /// A damaged database refuses every commit, except a deletion or a replacement: neither passes its pages on.
    pub fn set_damaged(&self, is_damaged: bool) {
        self.chain().set_damaged(is_damaged);
    }

    /// Declares that the transaction of `who`, which holds the write lock, replaces all pages by those of a file.
    pub fn declare_replacement(&self, who: WriterId) {
        self.chain().declare_replacement(who);
    }

    /// Makes a committed version with these images, except for pages that have been written meanwhile. Only the thread
    /// that applies entries may call it.
    ///
    /// # Errors
    /// Transactions are still being committed, or an image does not fit. Nothing has changed.
    pub fn repair(&self, mut images: Vec<(DamagedPage, Page)>) -> Result<(), ApplyError> {
        let before = self.pin(View::Committed);
        images.retain(|(page, _)| before.tree.checksum(page.no) == Some(page.checksum));
        if !images.is_empty() {
            self.apply_pages(images.iter().map(|(page, image)| (page.no, image.clone())).collect())?;
        }
        // The same memory may fail again, so the images get their checksums at once.
        let after = self.pin(View::Committed);
        images.iter().for_each(|(page, _)| _ = after.tree.checksum(page.no));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{Database, Page, PageNo, Version, View};
    use crate::pages::{CommitDenied, MemoryFile, WriterId, page1};

    fn page(fill: u8) -> Page {
        Page::from_slice(&[fill; 4096])
    }

    fn database() -> Arc<Database> {
        let mut first = page1::base(4096, 1).as_slice().to_vec();
        dqlite_formats::btree::header::set_page_count(&mut first, 20);
        let pages = [Page::from_slice(&first)].into_iter().chain((2..=20).map(page));
        Database::from_snapshot(b"a", 4096, (1..).map(PageNo).zip(pages), 20).unwrap()
    }

    #[test]
    fn a_page_that_was_written_after_the_finding_is_not_replaced() {
        let database = database();
        let found = database.pin(View::Committed).damaged_page(PageNo(7)).unwrap();
        database.apply_pages(vec![(PageNo(7), page(1))]).unwrap();
        database.repair(vec![(found, page(7))]).unwrap();
        assert_eq!(database.pin(View::Committed).held(PageNo(7)), Some(&page(1)));
    }

    #[test]
    fn a_damaged_database_takes_only_the_transaction_that_replaces_it() {
        let database = database();
        let who = WriterId(1);
        database.set_damaged(true);
        for _ in 0..2 {
            database.reserve(who, &database.pin(View::Head)).unwrap();
            database.declare_replacement(WriterId(2));
            assert_eq!(database.check_commit(who, 1), Err(CommitDenied::Damaged));
            database.declare_replacement(who);
            assert_eq!(database.check_commit(who, 1), Ok(()));
            database.release(who);
        }
    }

    #[test]
    fn a_changed_page_gets_no_new_checksum_from_a_snapshot_or_the_page_file() {
        let database = database();
        let store = Arc::new(MemoryFile::default().store(32));
        store.attach(&database);
        let mut version = Version::clone(&database.pin(View::Committed));
        version.tree.damage(PageNo(7), page(0));
        assert!(version.has_changed_in_memory() && version.scan(PageNo(7)).is_err());
        let _slots = store.write_out([&mut version]).unwrap();
        assert!(version.address(PageNo(7)).is_some() && version.scan(PageNo(7)).is_err());
        assert!(version.damaged_page(PageNo(7)).unwrap().is_repaired_by(page(7).as_slice()));
    }

    #[test]
    fn a_transaction_that_began_before_the_finding_is_not_committed() {
        let database = database();
        let who = WriterId(1);
        database.reserve(who, &database.pin(View::Head)).unwrap();
        database.set_damaged(true);
        assert_eq!(database.check_commit(who, 1), Err(CommitDenied::Damaged));
        let found = database.pin(View::Committed).damaged_page(PageNo(7)).unwrap();
        database.repair(vec![(found, page(7))]).unwrap();
        database.set_damaged(false);
        assert_eq!(database.check_commit(who, 1), Err(CommitDenied::Damaged));
    }
}
