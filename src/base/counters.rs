//! Counters of a running node, used by any thread: no locks, no clocks.

use std::sync::atomic::{AtomicU64, Ordering};

use super::histogram::Latency;

/// A counter that only grows.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds `count`.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// The present value.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The number of buckets in [`Sizes`]. The last one counts all values above 2^15.
const STEPS: usize = 17;

/// A histogram of small numbers, in powers of two.
#[derive(Debug, Default)]
pub struct Sizes {
    steps: [AtomicU64; STEPS],
    total: AtomicU64,
}

impl Sizes {
    /// Counts one number.
    pub fn record(&self, size: usize) {
        let step = usize::try_from(size.max(1).next_power_of_two().ilog2()).unwrap_or(STEPS).min(STEPS - 1);
        if let Some(counter) = self.steps.get(step) {
            counter.fetch_add(1, Ordering::Relaxed);
        }
        self.total.fetch_add(size as u64, Ordering::Relaxed);
    }

    /// Returns each bucket's upper bound and cumulative count. The last bucket has no bound.
    pub fn up_to(&self) -> impl Iterator<Item = (Option<u64>, u64)> {
        let counts = self.steps.iter().map(|step| step.load(Ordering::Relaxed));
        counts.enumerate().scan(0_u64, |sum, (at, count)| {
            *sum += count;
            Some(((at + 1 < STEPS).then_some(1 << at), *sum))
        })
    }

    /// The sum of all numbers.
    pub fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }
}

/// Counters of a disk.
#[derive(Debug)]
pub struct DiskCounters {
    /// Syncs of files and of the directory, and how long each took.
    pub syncs: Latency,
    pub bytes: Counter,
    /// Nanoseconds of a monotonic clock.
    pub now_ns: fn() -> u64,
}

impl DiskCounters {
    /// Counters at zero; `now_ns` returns the time.
    pub fn new(now_ns: fn() -> u64) -> Self {
        Self { syncs: Latency::default(), bytes: Counter::default(), now_ns }
    }
}

/// Counters of reads from a page file.
#[derive(Debug, Default)]
pub struct PageCounters {
    /// Pages that were in the operating system's page cache.
    pub from_system: Counter,
    /// Pages that needed a blocking read, or for which the system could not report whether they were cached.
    pub from_disk: Counter,
    /// The duration of each read that `from_disk` counts.
    pub waits: Latency,
    /// Reads that failed, or found a damaged page.
    pub errors: Counter,
}

#[cfg(test)]
mod tests {
    use super::Sizes;

    #[test]
    fn sizes_are_counted_up_to_powers_of_two() {
        let sizes = Sizes::default();
        for size in [0, 1, 2, 3, 4, 5, 100, usize::MAX >> 1] {
            sizes.record(size);
        }
        let found: Vec<_> = sizes.up_to().collect();
        assert_eq!(found[..4], [(Some(1), 2), (Some(2), 3), (Some(4), 5), (Some(8), 6)]);
        assert_eq!((found[7], found[16]), ((Some(128), 7), (None, 8)));
    }
}
