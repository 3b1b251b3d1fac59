//! Hot pages: those that one statement fetches again and again, as in the inner loop of a join.
//!
//! SQLite decodes a lent page at each fetch, but a page in its own cache only once. So hot pages are not lent.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use crate::base::PageNo;

/// A statement's first fetches are not counted by page, so short statements allocate and copy nothing.
const UNCOUNTED_FETCHES: u32 = 2048;

/// A page is hot after so many visits, which cost about as much as a copy.
const HOT_VISITS: u8 = 16;

/// Limit for the hot pages of a statement; further ones are still lent.
const HOT_BYTES_MAX: u32 = 512 << 10;

/// The same for all statements of the process together, and how much they have.
const TOTAL_BYTES_MAX: u32 = 1 << 20;
static TOTAL_BYTES: AtomicU32 = AtomicU32::new(0);

const SLOTS: usize = 512;

/// What is known of a page that a statement fetches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Visit {
    /// This may be the first fetch of the page.
    Unknown,
    /// The statement has fetched it before.
    Repeated,
    /// The same, and often enough for a copy.
    Hot,
}

pub(super) struct Visits {
    epoch: u64,
    fetches: u32,
    hot_bytes: u32,
    total_bytes: &'static AtomicU32,
    /// A direct-mapped table of pages and their visits. A hot page keeps its slot.
    slots: Vec<(PageNo, u8)>,
}

impl Default for Visits {
    fn default() -> Self {
        Self::new(0, &TOTAL_BYTES)
    }
}

impl Drop for Visits {
    fn drop(&mut self) {
        // Most statements have no hot page, and write to no shared memory.
        if self.hot_bytes > 0 {
            self.total_bytes.fetch_sub(self.hot_bytes, Relaxed);
        }
    }
}

impl Visits {
    fn new(epoch: u64, total_bytes: &'static AtomicU32) -> Self {
        Self { epoch, fetches: 0, hot_bytes: 0, total_bytes, slots: Vec::new() }
    }

    /// Counts a fetch. A new `epoch` begins a new statement.
    pub(super) fn count(&mut self, epoch: u64, no: PageNo, page_size: u32) -> Visit {
        if epoch != self.epoch {
            *self = Self::new(epoch, self.total_bytes);
        }
        if self.fetches < UNCOUNTED_FETCHES {
            self.fetches += 1;
            return Visit::Unknown;
        }
        let Some((known, visits)) = self.slots.get_mut(no.0 as usize % SLOTS) else {
            self.slots = vec![(no, 0); SLOTS];
            return Visit::Unknown;
        };
        if *visits == HOT_VISITS {
            return if *known == no { Visit::Hot } else { Visit::Unknown };
        }
        if *known != no {
            *known = no;
            *visits = 1;
            return Visit::Unknown;
        }
        if self.hot_bytes < HOT_BYTES_MAX && self.total_bytes.load(Relaxed) < TOTAL_BYTES_MAX {
            *visits += 1;
            if *visits == HOT_VISITS {
                self.hot_bytes += page_size;
                self.total_bytes.fetch_add(page_size, Relaxed);
            }
        }
        Visit::Repeated
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::base::Prng;

    #[test]
    fn statements_share_one_limit_until_they_end() {
        static TOTAL: AtomicU32 = AtomicU32::new(0);
        let mut all = [(); 6].map(|()| Visits::new(0, &TOTAL));
        for visits in &mut all {
            for fetch in 0..9000 {
                visits.count(0, PageNo(2 + fetch % 200), 4096);
            }
        }
        assert_eq!(all.map(|it| it.hot_bytes >> 10), [512, 512, 0, 0, 0, 0]);
        assert_eq!(TOTAL.load(Relaxed), 0);
    }

    #[test]
    fn no_first_visit_is_missed_and_hot_pages_are_limited() {
        static TOTAL: AtomicU32 = AtomicU32::new(0);
        let mut random = Prng::for_test(1);
        let mut visits = Visits::new(0, &TOTAL);
        for (epoch, pages, fetches, expected) in
            [(1, 10, 9000, 10), (2, 10, 2000, 0), (3, 700, 50_000, 128), (4, 100_000, 9000, 0)]
        {
            let mut seen = BTreeSet::new();
            let mut hot = BTreeSet::new();
            for _ in 0..fetches {
                let no = PageNo(2 + u32::try_from(random.below(pages)).unwrap());
                match visits.count(epoch, no, 4096) {
                    Visit::Unknown => seen.extend([no]),
                    Visit::Repeated => {}
                    Visit::Hot => hot.extend([no]),
                }
                assert!(seen.contains(&no), "{no:?} in statement {epoch}");
            }
            assert_eq!(hot.len(), expected, "statement {epoch}");
        }
    }
}
