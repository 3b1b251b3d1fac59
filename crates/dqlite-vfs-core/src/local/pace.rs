//! Whether readers should wait for the local node. A follower applies an entry only once it is on its disk, so with a
//! slow disk the leader answers sooner. Either way a reader gets the leader's version.

use std::ops::Range;
use std::time::Duration;

/// A wait is slow if it exceeds this, plus the round trips that a short query at the leader may need for its pages.
const WAIT_ALLOWED: Duration = Duration::from_millis(20);
const ROUND_TRIPS: u32 = 4;

/// By how many the slow waits must outnumber the others. A single stall changes nothing.
const SLOW_WAITS: u32 = 8;

/// After this long, a reader waits again, to find out whether the node has recovered.
const RETRY_AFTER: Duration = Duration::from_secs(5);

/// Times are counted from any fixed moment.
#[derive(Debug, Default)]
pub(super) struct Pace {
    slow_waits: u32,
    last_end: Duration,
}

impl Pace {
    pub(super) fn is_worth_waiting(&self, now: Duration) -> bool {
        self.slow_waits < SLOW_WAITS || now >= self.last_end + RETRY_AFTER
    }

    pub(super) fn note_wait(&mut self, wait: Range<Duration>, round_trip: Duration) {
        // Readers that wait together have met the same sync.
        if wait.start < self.last_end {
            return;
        }
        self.last_end = wait.end;
        self.slow_waits = if wait.end > wait.start + WAIT_ALLOWED + ROUND_TRIPS * round_trip {
            (self.slow_waits + 1).min(SLOW_WAITS)
        } else {
            self.slow_waits.saturating_sub(1)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Twenty waits of 100 ms, which begin this far apart.
    fn after_waits(apart: u32, round_trip: u32) -> Pace {
        let mut pace = Pace::default();
        for start in (0..20).map(|number| number * apart * MS) {
            pace.note_wait(start..start + 100 * MS, round_trip * MS);
        }
        pace
    }

    #[test]
    fn a_slow_node_is_bypassed_until_it_keeps_up() {
        let mut pace = after_waits(100, 1);
        assert!(!pace.is_worth_waiting(6999 * MS));
        assert!(pace.is_worth_waiting(7000 * MS));
        pace.note_wait(7000 * MS..7100 * MS, MS);
        assert!(!pace.is_worth_waiting(7100 * MS));
        pace.note_wait(13_000 * MS..13_001 * MS, MS);
        assert!(pace.is_worth_waiting(13_001 * MS));
    }

    #[test]
    fn one_stall_or_a_distant_leader_is_no_reason_to_bypass_it() {
        assert!(after_waits(1, 1).is_worth_waiting(2000 * MS));
        assert!(after_waits(100, 30).is_worth_waiting(2000 * MS));
    }
}
