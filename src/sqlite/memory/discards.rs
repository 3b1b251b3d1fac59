//! Decides which freed blocks return their memory to the system.
//!
//! Archivers, snapshots and catch-ups use buffers of megabytes now and then, each time on another thread. glibc keeps them
//! resident in that thread's arena, so a node would grow until all arenas had some. Lower thresholds in glibc cure that,
//! but they belong to the host, and make large values up to four times slower. So only background threads return
//! their blocks, up to a rate, and a job that frees more reuses the rest.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Smaller blocks are too frequent, and glibc never keeps larger ones.
const BLOCK_BYTES: Range<usize> = 512 << 10..32 << 20;

/// Taking this much from the system again costs about a hundredth of a processor.
const BYTES_PER_SECOND: u64 = 16 << 20;

/// How far the returned blocks may run ahead of that rate. An archiver frees several copies of each object at once.
const BURST_MICROS: u64 = 4_000_000;

pub(super) struct Discards {
    /// When the rate will have covered all blocks so far.
    covered_at_micros: AtomicU64,
}

impl Discards {
    pub(super) const fn new() -> Self {
        Self { covered_at_micros: AtomicU64::new(0) }
    }

    /// Whether to return a block of this size. Looks at the thread and the clock only for large ones.
    #[inline]
    pub(super) fn admit(
        &self,
        size: usize,
        is_background: impl FnOnce() -> bool,
        clock: impl FnOnce() -> Duration,
    ) -> bool {
        BLOCK_BYTES.contains(&size) && is_background() && self.charge(size as u64, clock())
    }

    #[cold]
    fn charge(&self, bytes: u64, now: Duration) -> bool {
        let now = u64::try_from(now.as_micros()).unwrap_or(u64::MAX);
        let covered_at = self.covered_at_micros.load(Ordering::Relaxed).max(now);
        let is_admitted = covered_at - now < BURST_MICROS;
        if is_admitted {
            // A race only lets one more block through.
            let cost = bytes * 1_000_000 / BYTES_PER_SECOND;
            self.covered_at_micros.store(covered_at.saturating_add(cost), Ordering::Relaxed);
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::Discards;

    #[test]
    fn occasional_blocks_are_all_returned_and_a_flood_only_up_to_the_rate() {
        let returned_mib = |every_millis: usize| {
            let discards = Discards::new();
            let times = (0..60_000).step_by(every_millis).map(Duration::from_millis);
            times.filter(|now| discards.admit(1 << 20, || true, || *now)).count()
        };
        assert_eq!(returned_mib(100), 600);
        assert_eq!(returned_mib(1), 16 * 64);
    }

    #[test]
    fn small_blocks_and_those_of_requests_do_not_read_the_clock() {
        assert!(!Discards::new().admit(4096, || unreachable!(), || unreachable!()));
        assert!(!Discards::new().admit(1 << 20, || false, || unreachable!()));
    }
}
