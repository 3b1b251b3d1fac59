//! Digest: a hash of the content of a tree, the same on every node and in every run.
//!
//! It is the sum of one term for each page that is not all zeros, made of the page's number and checksum. So it does
//! not depend on the height of the tree, nor on which pages are evicted: their addresses have the checksum.
//!
//! Nothing is computed before it is asked for. Nodes remember their sums, so only new pages are read afterwards.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use super::{FANOUT, Leaf, Node, Slot, Tree, width};
use crate::base::{PageNo, Part, Prng, crc};

/// The sum below a node; 0 while it is not known. Threads that compute it at once get the same value.
#[derive(Default)]
pub(super) struct Sum(AtomicU64);

impl Clone for Sum {
    fn clone(&self) -> Self {
        Self(AtomicU64::new(self.0.load(Ordering::Relaxed)))
    }
}

impl Sum {
    /// Invalidates the sum, after a page below the node has changed.
    pub(super) fn forget(&mut self) {
        *self.0.get_mut() = 0;
    }

    fn known(&self) -> Option<u64> {
        Some(self.0.load(Ordering::Relaxed)).filter(|sum| *sum != 0)
    }

    fn get_or(&self, terms: impl Iterator<Item = u64>) -> u64 {
        self.known().unwrap_or_else(|| {
            let sum = terms.fold(0, u64::wrapping_add);
            self.0.store(sum, Ordering::Relaxed);
            sum
        })
    }
}

/// The sum of a leaf, and the checksums of its pages in memory; each is 0 while it is not known.
#[derive(Default)]
pub(super) struct LeafSums {
    all: Sum,
    /// Allocated on demand: most databases are never asked for a digest.
    checksums: OnceLock<Box<[AtomicU32; FANOUT]>>,
}

impl Clone for LeafSums {
    fn clone(&self) -> Self {
        let copy = |checksum: &AtomicU32| AtomicU32::new(checksum.load(Ordering::Relaxed));
        let checksums = self.checksums.get().map(|all| OnceLock::from(Box::new(all.each_ref().map(copy))));
        Self { all: self.all.clone(), checksums: checksums.unwrap_or_default() }
    }
}

impl LeafSums {
    /// Invalidates the sum and the checksum of the page at `at`, which has changed.
    pub(super) fn forget(&mut self, at: usize) {
        self.all.forget();
        if let Some(checksum) = self.checksums.get_mut().and_then(|all| all.get_mut(at)) {
            *checksum.get_mut() = 0;
        }
    }

    pub(super) fn known(&self, at: usize) -> Option<u32> {
        Some(self.checksums.get()?.get(at)?.load(Ordering::Relaxed)).filter(|checksum| *checksum != 0)
    }

    fn checksum(&self, at: usize, image: &[u8]) -> u32 {
        let all = self.checksums.get_or_init(|| Box::new([const { AtomicU32::new(0) }; FANOUT]));
        let Some(place) = all.get(at) else { return crc::page_checksum(image) };
        if place.load(Ordering::Relaxed) == 0 {
            place.store(crc::page_checksum(image), Ordering::Relaxed);
        }
        place.load(Ordering::Relaxed)
    }
}

impl Tree {
    /// The checksum of a page, unless it was never written. It is computed only once.
    pub(in crate::pages) fn checksum(&self, no: PageNo) -> Option<u32> {
        self.find(no).and_then(|(leaf, at)| checksum(leaf, at))
    }

    /// Reads a page in memory, and returns whether it still has its checksum. One without a checksum gets it now.
    pub(in crate::pages) fn confirm_checksum(&self, no: PageNo) -> bool {
        let Some(((leaf, at), page)) = self.find(no).zip(self.held(no)) else { return true };
        let Some(known) = leaf.sums.known(at) else {
            leaf.sums.checksum(at, page.as_slice());
            return true;
        };
        known == crc::page_checksum(page.as_slice())
    }

    /// Whether a page in memory has a checksum, and no longer matches it.
    pub(in crate::pages) fn has_changed(&self, no: PageNo) -> bool {
        self.find(no).is_some_and(|(leaf, at)| leaf.sums.known(at).is_some()) && !self.confirm_checksum(no)
    }

    /// Replaces a page without updating its checksum, to simulate memory corruption.
    #[cfg(test)]
    pub(in crate::pages) fn damage(&mut self, no: PageNo, page: crate::pages::Page) {
        let right = self.checksum(no).unwrap();
        self.set(no, page);
        let (leaf, at) = self.find(no).unwrap();
        leaf.sums.checksums.get().unwrap()[at].store(right, Ordering::Relaxed);
    }

    /// The digest of all pages, which have `page_size` bytes each. It reads nothing from the page file.
    pub(in crate::pages) fn digest(&self, page_size: u32) -> u64 {
        static ZEROS: [u8; 65536] = [0; 65536];
        let known = match &*self.root {
            Node::Inner(inner) => inner.sum.known(),
            Node::Leaf(leaf) => leaf.sums.all.known(),
        };
        known.unwrap_or_else(|| {
            let zeros = crc::page_checksum(ZEROS.part(..page_size as usize));
            sum(&self.root, self.level, 0, zeros)
        })
    }
}

/// The sum of the pages under `node`. `first` is the key of the node's first page. `zeros` is the checksum of a page of
/// zeros, which one replica may store and another may never have written.
fn sum(node: &Node, level: u32, first: u64, zeros: u32) -> u64 {
    match node {
        Node::Inner(inner) => inner.sum.get_or(inner.children.iter().zip(0..).filter_map(|(child, at)| {
            Some(sum(child.as_ref()?, level.saturating_sub(1), first + at * width(level), zeros))
        })),
        Node::Leaf(leaf) => leaf.sums.all.get_or((0..FANOUT).zip(first..).filter_map(|(at, key)| {
            let checksum = checksum(leaf, at).filter(|checksum| *checksum != zeros)?;
            Some(Prng::new(key << 32 | u64::from(checksum)).next_u64())
        })),
    }
}

fn checksum(leaf: &Leaf, at: usize) -> Option<u32> {
    match leaf.slots.get(at)? {
        Slot::Held(page) => Some(leaf.sums.checksum(at, page.as_slice())),
        Slot::Evicted(address) => {
            address.and_then(|address| u32::try_from(address.to_bits() & u64::from(u32::MAX)).ok())
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::Tree;
    use crate::base::{PageAddress, PageNo, Prng};
    use crate::pages::Page;

    fn page(value: u32) -> Page {
        Page::from_slice(&value.to_le_bytes())
    }

    /// The digest of a new tree with these pages, all in memory.
    fn digest_of(pages: &BTreeMap<u32, u32>) -> u64 {
        let mut tree = Tree::new();
        pages.iter().for_each(|(no, value)| tree.set(PageNo(*no), page(*value)));
        tree.digest(4)
    }

    #[test]
    fn a_page_that_changes_beneath_its_checksum_is_noticed_until_it_is_written_again() {
        let mut tree = Tree::new();
        tree.set(PageNo(1), page(1));
        assert!(tree.confirm_checksum(PageNo(1)) && tree.confirm_checksum(PageNo(1)));
        let super::Node::Leaf(leaf) = std::sync::Arc::make_mut(&mut tree.root) else { panic!("a leaf") };
        leaf.slots[0] = super::Slot::Held(page(2));
        assert!(!tree.confirm_checksum(PageNo(1)) && !tree.confirm_checksum(PageNo(1)));
        tree.set(PageNo(1), page(3));
        assert!(tree.confirm_checksum(PageNo(1)));
    }

    #[test]
    fn the_digest_stands_for_the_content_however_the_tree_came_to_have_it() {
        let mut prng = Prng::for_test(7);
        let mut below = |bound: u32| u32::try_from(prng.below(bound.into())).unwrap();
        let mut tree = Tree::new();
        let mut model = BTreeMap::new();
        let mut frozen = Vec::new();
        let mut seen = BTreeMap::new();
        for step in 0..1000 {
            let reach = [60, 200, 5000, 300_000][below(4) as usize];
            let no = 1 + below(reach);
            match below(12) {
                0 => {
                    tree.truncate(no);
                    model.retain(|key, _| *key <= no);
                }
                1 => frozen.push((tree.clone(), digest_of(&model))),
                2 => {
                    let written = tree.pages_in_memory(PageNo(1), 9).into_iter().map(|(no, page)| {
                        let address = PageAddress::new(1 + step, page.as_slice()).unwrap();
                        (no, page, address)
                    });
                    tree.evict(&written.collect::<Vec<_>>());
                }
                _ => {
                    let value = below(4);
                    tree.set(PageNo(no), page(value));
                    model.insert(no, value);
                    model.retain(|_, value| *value != 0);
                }
            }
            if below(2) == 0 {
                assert_eq!(tree.digest(4), digest_of(&model), "step {step}");
                assert_eq!(*seen.entry(tree.digest(4)).or_insert_with(|| model.clone()), model);
            }
        }
        frozen.iter().for_each(|(tree, digest)| assert_eq!(tree.digest(4), *digest));
        assert_ne!(digest_of(&[(1, 1), (2, 2)].into()), digest_of(&[(1, 2), (2, 1)].into()));
    }
}
