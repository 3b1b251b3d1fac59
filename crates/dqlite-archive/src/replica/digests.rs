//! The digests of one database's pages, in memory: eight bytes for each page.

use std::collections::BTreeMap;

/// Digests are kept in blocks, so that a huge page number costs no memory for the pages before it.
const BLOCK_PAGES: u32 = 128;

/// A page that was never set has the digest 0, like a page of zeros.
#[derive(Default)]
pub struct PageDigests(BTreeMap<u32, Box<[u64; BLOCK_PAGES as usize]>>);

impl PageDigests {
    pub fn get(&self, page: u32) -> u64 {
        self.0.get(&(page / BLOCK_PAGES)).and_then(|block| block.get(place(page))).copied().unwrap_or(0)
    }

    pub fn set(&mut self, page: u32, digest: u64) {
        let block = self.0.entry(page / BLOCK_PAGES).or_insert_with(|| Box::new([0; BLOCK_PAGES as usize]));
        if let Some(known) = block.get_mut(place(page)) {
            *known = digest;
        }
    }

    /// Forgets the pages after `last`.
    pub fn truncate(&mut self, last: u32) {
        drop(self.0.split_off(&(last / BLOCK_PAGES + 1)));
        if let Some(block) = self.0.get_mut(&(last / BLOCK_PAGES)) {
            block.get_mut(place(last) + 1..).unwrap_or_default().fill(0);
        }
    }

    pub fn sum(&self) -> u64 {
        self.0.values().flat_map(|block| block.iter().copied()).fold(0, u64::wrapping_add)
    }
}

fn place(page: u32) -> usize {
    (page % BLOCK_PAGES) as usize
}

#[cfg(test)]
mod tests {
    use super::PageDigests;

    #[test]
    fn a_cut_forgets_exactly_the_later_pages() {
        let mut digests = PageDigests::default();
        (1..=300).chain([u32::MAX]).for_each(|page| digests.set(page, 1));
        for last in (1..=300).rev() {
            digests.truncate(last);
            assert_eq!((digests.sum(), digests.get(last), digests.get(last + 1)), (last.into(), 1, 0));
        }
    }
}
