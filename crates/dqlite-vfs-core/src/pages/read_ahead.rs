//! Read-ahead: which pages to ask for along with one that is missing, since each request costs a round trip.
//!
//! A sequential scan doubles its window with each miss. Scattered misses fetch one page each until several
//! fall into one region, which is then fetched if the cache has free space. So a few look-ups stay cheap in a
//! database of any size, and guesses about scattered reads never evict a page.

use std::collections::VecDeque;
use std::ops::Range;

/// The size of a region, and the most that one request asks for.
const REGION_BYTES: usize = 1 << 20;

/// Misses before any region is fetched: enough to read a schema and a row.
const WARM_UP: u32 = 12;

/// This many misses in a region fetch one of its `PARTS` parts. The next miss fetches the rest.
const MISSES_FOR_PART: u32 = 3;
const PARTS: u32 = 8;

/// How many scans are tracked at once. A join has several, and interior B-tree pages interrupt each.
const SCANS_MAX: usize = 4;

/// How many regions have their misses counted. Misses scattered over a large database are forgotten before
/// they add up.
const REGIONS_MAX: usize = 256;

/// Limits for one request, in pages.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub page_size: usize,
    /// The total size of the cache. `room` is its free space.
    pub capacity: usize,
    pub room: usize,
}

/// The recent misses of one cache.
#[derive(Debug, Default)]
pub struct ReadAhead {
    /// For each scan, the page after its last window and the size of that window. The newest scan is last.
    scans: VecDeque<(u32, u32)>,
    /// Regions with their misses, oldest first.
    regions: VecDeque<(u32, u32)>,
    misses: u32,
}

impl ReadAhead {
    /// The pages to ask for when `page` is missing. They include it, and may reach beyond the end of the database.
    pub fn handle_miss(&mut self, page: u32, limits: Limits) -> Range<u32> {
        let pages = |count: usize| u32::try_from(count).unwrap_or(u32::MAX).max(1);
        let region = pages(REGION_BYTES / limits.page_size);
        self.misses = self.misses.saturating_add(1);
        // Pages at the end of a window may have been cached, or belong to another table.
        let continues_scan =
            |&(next, window): &(u32, u32)| (next..=next.saturating_add(window / 2)).contains(&page);
        let scan = self.scans.iter().position(continues_scan).and_then(|at| self.scans.remove(at));
        let window = scan.map_or(1, |(_, window)| (window * 2).min(region).min(pages(limits.capacity / 4)));
        let mut range = page..page.saturating_add(window);
        let block =
            match self.count_in(page / region, (limits.capacity / region as usize).clamp(1, REGIONS_MAX)) {
                _ if self.misses <= WARM_UP => 1,
                ..MISSES_FOR_PART => 1,
                MISSES_FOR_PART => region / PARTS,
                _ => region,
            };
        if window < block && window <= 2 && block as usize <= limits.room {
            let start = page - page % block;
            range = start.max(1)..start.saturating_add(block);
        }
        if self.scans.len() == SCANS_MAX {
            self.scans.pop_front();
        }
        self.scans.push_back((range.end, window));
        range
    }

    /// Counts a miss in a region, and returns how many it has had.
    fn count_in(&mut self, region: u32, regions_max: usize) -> u32 {
        if let Some((_, misses)) = self.regions.iter_mut().find(|(other, _)| *other == region) {
            *misses = misses.saturating_add(1);
            return *misses;
        }
        if self.regions.len() >= regions_max {
            self.regions.pop_front();
        }
        self.regions.push_back((region, 1));
        1
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::{Limits, ReadAhead};

    const CAPACITY: usize = 16384;

    /// Requests and fetched pages for these reads, with a cache that starts with so much room.
    fn cost(reads: impl IntoIterator<Item = u32>, capacity: usize, room: usize) -> (usize, usize) {
        let mut ahead = ReadAhead::default();
        let mut cached = BTreeSet::new();
        let mut requests = 0;
        for page in reads {
            if !cached.contains(&page) {
                let limits = Limits { page_size: 4096, capacity, room: room.saturating_sub(cached.len()) };
                let range = ahead.handle_miss(page, limits);
                assert!(
                    range.contains(&page) && range.start > 0 && range.len() <= capacity,
                    "{page}: {range:?}"
                );
                cached.extend(range);
                requests += 1;
            }
        }
        (requests, cached.len())
    }

    fn scattered(count: u64, n_pages: u64) -> impl Iterator<Item = u32> {
        let mixed = |at: u64| (at.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32).pow(2) >> 16;
        (1..=count).map(move |at| u32::try_from(mixed(at) % n_pages + 1).unwrap())
    }

    #[test]
    fn scattered_reads_of_a_database_that_fits_take_few_requests() {
        for count in [500, 2000] {
            let (requests, _) = cost(scattered(count, 6000), CAPACITY, CAPACITY);
            assert!(requests < 120, "{requests}");
        }
    }

    #[test]
    fn scattered_reads_of_a_huge_database_or_with_a_full_cache_fetch_little_else() {
        assert_eq!(cost([2, 9, 40, 700_000, 1_900_000], CAPACITY, CAPACITY), (5, 5));
        for (n_pages, room) in [(2_600_000, CAPACITY), (50_000, 0)] {
            let (_, pages) = cost(scattered(5000, n_pages), CAPACITY, room);
            assert!(pages < 5500, "{pages}");
        }
    }

    #[test]
    fn scans_take_few_requests_also_in_turns_and_stay_within_the_cache() {
        let (requests, _) = cost((1..=5000).flat_map(|page| [page, 100_000 + page]), CAPACITY, 0);
        assert!(requests < 60, "{requests}");
        assert_eq!(cost(1..=100, 3, 3), (100, 100));
        cost([u32::MAX - 2, u32::MAX - 1], CAPACITY, CAPACITY);
    }
}
