//! The latest images of pages, in a file of bounded size. A page that is found here is stored as a patch.
//!
//! Each page has one possible slot. A miss costs space in the archive and nothing else, so errors count as misses, and an
//! archiver can start anywhere with an empty cache.

use std::collections::HashMap;
use std::fs::File;
use std::os::unix::fs::FileExt;

use crate::format::body::checksum;

/// The page size of clusters. Pages of other sizes are not cached.
const SLOT_BYTES: usize = 4096;

/// Where a page image comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    Entry,
    /// A small batch of pages within a copy. Most likely a concurrent commit has changed them.
    Copy,
    /// A full batch from a copy's sequential pass over a database.
    BulkCopy,
}

#[derive(Clone, Copy)]
struct Slot {
    database: u64,
    page: u32,
    checksum: u64,
    /// The image came in a copy, not in an entry.
    is_copied: bool,
}

#[derive(Clone, Copy)]
struct CachedDatabase {
    /// IDs are never reused, so the slots of a deleted database need not be cleared.
    id: u64,
    /// No later page is cached.
    last_page: u32,
}

#[derive(Default)]
pub struct PageCache {
    file: Option<File>,
    slots: Vec<Option<Slot>>,
    databases: HashMap<Vec<u8>, CachedDatabase>,
    last_id: u64,
    /// The database of the next pages.
    selected: Vec<u8>,
    previous: Vec<u8>,
}

impl PageCache {
    /// A cache that fills up to `bytes` of an empty file.
    pub fn new(file: File, bytes: u64) -> Self {
        let slots = vec![None; usize::try_from(bytes / SLOT_BYTES as u64).unwrap_or(0)];
        Self { file: Some(file), slots, previous: vec![0; SLOT_BYTES], ..Self::default() }
    }

    /// Selects a database, and forgets its pages beyond `page_count`.
    pub fn select(&mut self, name: &[u8], page_count: Option<u32>) {
        name.clone_into(&mut self.selected);
        let Some(database) = self.databases.get_mut(name) else {
            self.last_id += 1;
            self.databases.insert(name.to_vec(), CachedDatabase { id: self.last_id, last_page: 0 });
            return;
        };
        let count = page_count.unwrap_or(u32::MAX);
        let slots = self.slots.len();
        for page in (count..database.last_page).take(slots) {
            if let Some(slot) = self.slots.get_mut(slot_of(database.id, page + 1, slots)) {
                slot.take_if(|slot| slot.database == database.id && slot.page > count);
            }
        }
        database.last_page = database.last_page.min(count);
    }

    pub fn forget_database(&mut self, name: &[u8]) {
        self.databases.remove(name);
    }

    /// Forgets the images that came in a copy. A later base may come from another node, and only the pages that the log
    /// has written are certain to be the same there.
    pub fn forget_copied(&mut self) {
        self.slots.iter_mut().for_each(|slot| _ = slot.take_if(|slot| slot.is_copied));
    }

    /// Stores the new image of a page of the selected database, and returns the previous one if it is known.
    pub fn replace(&mut self, page: u32, image: &[u8], origin: Origin) -> Option<&[u8]> {
        if image.len() != SLOT_BYTES {
            return None;
        }
        let file = self.file.as_ref()?;
        let database = self.databases.get_mut(&self.selected)?;
        let number = slot_of(database.id, page, self.slots.len());
        let slot = self.slots.get_mut(number)?;
        let offset = number as u64 * SLOT_BYTES as u64;
        let known = slot.filter(|slot| (slot.database, slot.page) == (database.id, page));
        // A copy that is larger than the cache would only overwrite itself.
        if origin == Origin::BulkCopy && slot.is_some() && known.is_none() {
            return None;
        }
        let is_hit = known.is_some_and(|known| {
            file.read_exact_at(&mut self.previous, offset).is_ok()
                && checksum(&self.previous) == known.checksum
        });
        let new = Slot {
            database: database.id,
            page,
            checksum: checksum(image),
            is_copied: origin != Origin::Entry,
        };
        *slot = file.write_all_at(image, offset).ok().map(|()| new);
        database.last_page = database.last_page.max(page);
        is_hit.then_some(&self.previous)
    }
}

/// The pages of one database get consecutive slots, so they collide only if it is larger than the cache.
fn slot_of(database: u64, page: u32, slots: usize) -> usize {
    let first = database.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    (first + u64::from(page)).checked_rem(slots as u64).and_then(|slot| slot.try_into().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_with_a_flipped_bit_is_a_miss() {
        let file = tempfile::tempfile().unwrap();
        let image = [2; SLOT_BYTES];
        let mut cache = PageCache::new(file.try_clone().unwrap(), SLOT_BYTES as u64);
        cache.select(b"a", None);
        assert_eq!(cache.replace(1, &image, Origin::Entry), None);
        assert_eq!(cache.replace(1, &image, Origin::Entry), Some(&image[..]));
        file.write_all_at(&[3], 100).unwrap();
        assert_eq!(cache.replace(1, &image, Origin::Entry), None);
    }
}
