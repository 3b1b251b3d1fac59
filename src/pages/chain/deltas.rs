//! Change masks: which blocks of which pages the newest versions changed. A client that has the old image of a page
//! needs only these.
//!
//! Invariant: the record covers consecutive versions, each made from the one before. Whatever it cannot describe begins
//! a new record.

use std::collections::{BTreeMap, VecDeque};

use super::Finished;
use crate::base::{PageNo, VersionSeq};
use crate::pages::{Database, Version, page1};

/// A page is divided into one block for each bit of a mask. The lowest bit stands for the first block.
const BLOCKS: usize = u64::BITS as usize;

/// Masks kept for one database: enough for a few hundred programs that write in turn.
const MASKS_MAX: usize = 1024;

/// Larger transactions are not compared, since that happens under the database's mutex.
const COMPARED_PAGES_MAX: usize = 64;

/// The masks of a database. Nothing is recorded before the first query, nor long after the last one.
#[derive(Debug, Default)]
pub(super) struct ChangeMasks {
    /// The version before the oldest mask, and the newest version.
    covered: Option<(VersionSeq, VersionSeq)>,
    /// Version, page and mask, oldest first.
    masks: VecDeque<(VersionSeq, PageNo, u64)>,
    /// The number of versions and masks recorded since the last query.
    unasked: usize,
}

impl ChangeMasks {
    /// Records the transaction that turns `base` into version `seq`.
    pub(super) fn note(&mut self, base: &Version, seq: VersionSeq, transaction: &Finished) {
        let Some((mut first, last)) = self.covered else { return };
        let pages = &transaction.pages;
        self.unasked = self.unasked.saturating_add(pages.len() + 1);
        if self.unasked > MASKS_MAX {
            *self = Self::default();
            return;
        }
        // Pages that are truncated may come back as zeros, without being written.
        let is_cut = transaction.n_pages < base.n_pages;
        let is_large = pages.len() > COMPARED_PAGES_MAX || transaction.staged.is_some();
        if (last, last.next()) != (base.seq, seq) || is_cut || is_large {
            self.masks.clear();
            self.covered = Some((seq, seq));
            return;
        }
        for (no, new) in pages {
            if self.masks.len() == MASKS_MAX
                && let Some((oldest, ..)) = self.masks.pop_front()
            {
                first = oldest;
            }
            let mask = base.held(*no).map_or(u64::MAX, |old| compare(*no, old.as_slice(), new.as_slice()));
            self.masks.push_back((seq, *no, mask));
        }
        self.covered = Some((first, seq));
    }

    fn between(&mut self, from: VersionSeq, to: VersionSeq, newest: VersionSeq) -> BTreeMap<PageNo, u64> {
        self.unasked = 0;
        let (first, last) = *self.covered.get_or_insert((newest, newest));
        let mut masks = BTreeMap::new();
        if first <= from && to <= last {
            let begin = self.masks.partition_point(|(seq, ..)| *seq <= from);
            for (_, no, mask) in self.masks.range(begin..).take_while(|(seq, ..)| *seq <= to) {
                *masks.entry(*no).or_default() |= mask;
            }
        }
        masks
    }
}

/// The blocks in which two images differ. The header of page 1 always counts: its writer keeps another form of it.
fn compare(no: PageNo, old: &[u8], new: &[u8]) -> u64 {
    let size = (new.len() / BLOCKS).max(1);
    let header = if no == PageNo(1) { page1::HEADER.div_ceil(size) } else { 0 };
    let blocks = old.chunks(size).zip(new.chunks(size)).take(BLOCKS).enumerate();
    blocks.fold(0, |mask, (at, (old, new))| mask | u64::from(at < header || old != new) << at)
}

impl Database {
    /// The blocks that differ between two versions, for those changed pages of which that is known. Works for
    /// versions after the first call.
    pub fn changed_blocks(&self, from: VersionSeq, to: VersionSeq) -> BTreeMap<PageNo, u64> {
        let mut chain = self.chain();
        let newest = chain.head().seq;
        chain.masks.between(from, to, newest)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::{BLOCKS, COMPARED_PAGES_MAX, MASKS_MAX};
    use crate::base::{PageNo, Prng};
    use crate::pages::{Changes, Database, Page, Version, View, WriterId};

    const SIZE: usize = 512;

    fn image(version: &Version, no: PageNo) -> Vec<u8> {
        version.held(no).map_or(vec![0; SIZE], |page| page.as_slice().to_vec())
    }

    /// Changes one byte in each of the pages.
    fn write(database: &Database, n_pages: u32, places: &[(u32, usize)]) -> Arc<Version> {
        let who = WriterId(1);
        let head = database.pin(View::Head);
        let changed = places.iter().map(|&(no, at)| {
            let mut image = image(&head, PageNo(no));
            image[at] = image[at].wrapping_add(1);
            (PageNo(no), Page::from_slice(&image))
        });
        let changes = Changes::new(changed.collect(), n_pages);
        database.reserve(who, &head).unwrap();
        let version = database.publish(who, head, changes);
        database.release(who);
        version
    }

    #[test]
    fn the_changed_blocks_turn_an_old_image_into_the_new_one() {
        let database = Database::new(b"test", 512, 3_040_001);
        let mut prng = Prng::for_test(5);
        let mut versions = vec![database.pin(View::Head)];
        let mut checked = 0;
        let mut below = |end: usize| usize::try_from(prng.below(end as u64)).unwrap();
        for _ in 0..3000 {
            let before = database.pin(View::Head).n_pages();
            let n_pages = match below(40) {
                0 => before.div_ceil(2),
                1..4 => before + 2,
                _ => before,
            };
            let places = (0..below(4))
                .map(|_| (1 + u32::try_from(below(n_pages as usize)).unwrap(), 100 + below(412)));
            versions.push(write(&database, n_pages, &places.collect::<Vec<_>>()));
            match below(50) {
                0 => drop(database.discard_speculative()),
                1..20 => drop(database.commit_to(database.head_seq())),
                _ => {}
            }
            let old = &versions[versions.len() - 1 - below(versions.len().min(12))];
            let new = database.pin(if below(2) == 0 { View::Head } else { View::Committed });
            for (no, mask) in database.changed_blocks(old.seq(), new.seq()) {
                let mut patched = image(old, no);
                let expected = image(&new, no);
                for at in (0..SIZE).filter(|at| mask >> (at * BLOCKS / SIZE) & 1 == 1) {
                    patched[at] = expected[at];
                }
                assert_eq!(patched, expected, "{no:?} from {} to {}", old.seq(), new.seq());
                checked += usize::from(mask.count_ones() < 20);
            }
        }
        assert!(checked > 3000, "{checked}");
    }

    #[test]
    fn nothing_is_known_of_old_versions_large_transactions_or_while_nobody_asks() {
        let database = Database::new(b"test", 512, 3_040_001);
        let all: Vec<_> = (2..).map(|no| (no, 0)).take(COMPARED_PAGES_MAX + 1).collect();
        let first = write(&database, 100, &all).seq();
        let last_two = || database.changed_blocks(database.head_seq().prev().prev(), database.head_seq());
        assert!(last_two_after(&database).is_empty(), "recorded from here on");
        for _ in 0..MASKS_MAX {
            assert_eq!(last_two_after(&database), [(PageNo(2), 0b101)].into());
        }
        assert!(database.changed_blocks(first.next().next(), database.head_seq()).is_empty());
        write(&database, 100, &all);
        assert!(last_two().is_empty());
        (0..MASKS_MAX).for_each(|_| drop(write(&database, 100, &[(2, 0)])));
        assert_eq!(database.chain().masks.masks.capacity(), 0);
        assert!(last_two().is_empty());
    }

    /// Changes two blocks of page 2, in two versions.
    fn last_two_after(database: &Database) -> BTreeMap<PageNo, u64> {
        let from = database.head_seq();
        write(database, 100, &[(2, 7)]);
        database.changed_blocks(from, write(database, 100, &[(2, 16)]).seq())
    }
}
