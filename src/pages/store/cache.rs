//! Page cache: the evicted pages that were used last.
//!
//! It consists of sets of eight pages, like a processor's cache, each with a mutex of its own. A slot of the page file
//! belongs to one set. In a set a page that was read once is evicted before one that was used again.

use std::fmt;
use std::sync::{Mutex, MutexGuard};

use crate::base::lock;
use crate::pages::Page;

const WAYS: usize = 8;

#[derive(Default)]
struct Set {
    /// Slots of the page file; 0 for none.
    slots: [u32; WAYS],
    pages: [Option<Page>; WAYS],
    /// A bit for each page that was used since the clock hand passed it.
    used: u8,
    hand: usize,
    hits: u64,
}

pub(super) struct PageCache(Box<[Mutex<Set>]>);

impl PageCache {
    /// A cache for this many pages, at least eight.
    pub(super) fn new(pages: usize) -> Self {
        Self((0..(pages / WAYS).max(1)).map(|_| Mutex::default()).collect())
    }

    fn set(&self, slot: u32) -> Option<MutexGuard<'_, Set>> {
        // Neighbours go to different sets, whatever the number of sets.
        let mixed = u64::from(slot).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        let at = usize::try_from((mixed * self.0.len() as u64) >> 32).ok()?;
        self.0.get(at).map(lock)
    }

    /// Returns the page, and marks it as used.
    pub(super) fn get(&self, slot: u32) -> Option<Page> {
        let mut set = self.set(slot)?;
        let at = set.find(slot)?;
        set.used |= 1 << at;
        set.hits += 1;
        set.pages.get(at)?.clone()
    }

    /// Returns the page without marking it as used or counting a hit.
    pub(super) fn peek(&self, slot: u32) -> Option<Page> {
        let set = self.set(slot)?;
        set.pages.get(set.find(slot)?)?.clone()
    }

    /// Adds a page, or replaces the one of the same slot.
    pub(super) fn put(&self, slot: u32, page: Page) {
        let replaced = self.set(slot).and_then(|mut set| set.put(slot, page));
        // Freed outside of the mutex.
        drop(replaced);
    }

    /// Drops the page of this slot.
    pub(super) fn remove(&self, slot: u32) {
        drop(self.set(slot).and_then(|mut set| set.remove(slot)));
    }

    /// The number of pages.
    pub(super) fn len(&self) -> usize {
        self.0.iter().map(|set| lock(set).pages.iter().flatten().count()).sum()
    }

    /// How often [`Self::get`] has found its page.
    pub(super) fn hits(&self) -> u64 {
        self.0.iter().map(|set| lock(set).hits).sum()
    }
}

impl Set {
    fn find(&self, slot: u32) -> Option<usize> {
        self.slots.iter().position(|known| *known == slot)
    }

    fn put(&mut self, slot: u32, page: Page) -> Option<Page> {
        let at = self.find(slot).unwrap_or_else(|| self.advance());
        *self.slots.get_mut(at)? = slot;
        self.pages.get_mut(at)?.replace(page)
    }

    fn remove(&mut self, slot: u32) -> Option<Page> {
        let at = self.find(slot)?;
        *self.slots.get_mut(at)? = 0;
        self.pages.get_mut(at)?.take()
    }

    /// Advances the clock hand to the next page that was not used since the hand last passed it, and returns its
    /// position.
    fn advance(&mut self) -> usize {
        loop {
            let at = self.hand;
            self.hand = (at + 1) % WAYS;
            if self.used & 1 << at == 0 {
                return at;
            }
            self.used &= !(1 << at);
        }
    }
}

impl fmt::Debug for PageCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PageCache({} pages)", self.0.len() * WAYS)
    }
}

#[cfg(test)]
mod tests {
    use super::{PageCache, WAYS};
    use crate::pages::Page;

    fn page(value: u32) -> Page {
        Page::from_slice(&value.to_le_bytes())
    }

    #[test]
    fn a_page_that_was_used_again_outlives_those_that_were_read_once() {
        let cache = PageCache::new(0);
        cache.put(1, page(1));
        for slot in 2..100 {
            assert_eq!(cache.get(1), Some(page(1)), "before {slot}");
            cache.put(slot, page(slot));
            assert_eq!(cache.peek(slot), Some(page(slot)));
        }
        let kept = (1..100).filter(|slot| cache.peek(*slot).is_some()).count();
        assert_eq!(kept, WAYS);
        for slot in 100..110 {
            cache.put(slot, page(slot));
        }
        assert_eq!(cache.get(1), None, "nobody used it any more");
    }

    #[test]
    fn a_slot_has_the_page_that_was_put_last() {
        let cache = PageCache::new(1000);
        for value in 0..3 {
            (1..200).for_each(|slot| cache.put(slot, page(slot * 10 + value)));
        }
        let found: Vec<_> = (1..200).filter_map(|slot| Some((slot, cache.get(slot)?))).collect();
        assert!(found.len() > 190, "{} of 199 pages", found.len());
        assert!(found.iter().all(|(slot, found)| *found == page(slot * 10 + 2)));
    }
}
