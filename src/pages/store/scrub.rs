//! Page scrub: compares pages with their checksums, in memory, in the cache and in the page file.
//!
//! A page in memory has a checksum from the first scrub or digest that saw it. A change before that shows only in a
//! comparison with other replicas.

use super::slot_set::SlotSet;
use super::{PageError, PageStore};
use crate::base::{PageAddress, PageNo};
use crate::pages::Version;

/// Where a page is damaged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PageDamage {
    Memory,
    /// In the page file. The error has the slot and the reason.
    File(PageError),
}

/// One pass over the pages of a node.
#[derive(Debug, Default)]
pub struct PageScrub {
    /// The slots checked so far. Page tables share most slots with the databases, and each is read once.
    verified: SlotSet,
}

impl PageScrub {
    /// Checks each copy of a page. The cache stays as it is.
    ///
    /// # Errors
    /// The copy that is damaged.
    pub fn check_page(&mut self, version: &Version, no: PageNo) -> Result<(), PageDamage> {
        let is_intact = match version.address(no).zip(version.access.as_deref()) {
            None => version.tree.confirm_checksum(no),
            Some((address, access)) => {
                // Check the cache first, since statements read it without verification.
                let cached = access.store.cache.peek(address.slot());
                if cached.is_some_and(|it| address.verify(it.as_slice()).is_err()) {
                    return Err(PageDamage::Memory);
                }
                return self
                    .check_slot(&access.store, (&access.database_name, no), address)
                    .map_err(PageDamage::File);
            }
        };
        if is_intact { Ok(()) } else { Err(PageDamage::Memory) }
    }

    /// Reads a slot from the file, unless this pass has done so. The caller keeps it from being written.
    ///
    /// # Errors
    /// It cannot be read, or has another checksum.
    pub fn check_slot(
        &mut self,
        store: &PageStore,
        (database, no): (&[u8], PageNo),
        address: PageAddress,
    ) -> Result<(), PageError> {
        if !self.verified.contains(address.slot()) {
            store.load(address).map_err(|why| PageError::of(database, no, address, &why))?;
            self.verified.insert(address.slot());
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{PageDamage, PageScrub};
    use crate::base::{PageNo, slot_offset};
    use crate::pages::{Database, MemoryFile, Page, View};

    #[test]
    fn neither_the_cache_nor_the_file_hides_damage_to_the_other() {
        let store = Arc::new(MemoryFile::default().store(32));
        let database = Database::new(b"a", 4096, 1);
        store.attach(&database);
        database
            .apply_pages((2..200).map(|no| (PageNo(no), Page::from_slice(&[7; 4096]))).collect())
            .unwrap();
        store.spill().unwrap();
        let version = database.pin(View::Committed);
        let no = PageNo(9);
        let slot = version.address(no).unwrap().slot();
        let check = || PageScrub::default().check_page(&version, no);
        assert_eq!(check(), Ok(()));
        store.cache.remove(slot);
        store.cache.put(slot, Page::zeroed(4096));
        assert_eq!(check(), Err(PageDamage::Memory));
        store.cache.remove(slot);
        version.read(no).unwrap();
        store.file.write(slot_offset(slot), &[8; 4096]).unwrap();
        assert!(version.read(no).is_ok() && matches!(check(), Err(PageDamage::File(_))));
    }
}
