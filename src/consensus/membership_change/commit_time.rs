//! How long a leader's entries take to commit, sampled at its ticks. On fast disks and links the result is zero.

use std::time::Duration;

use crate::base::{Index, Time};

#[derive(Debug, Default)]
pub(super) struct CommitTime {
    sample: Option<Sample>,
    /// The commit index at the last tick.
    committed: Index,
    latest: Duration,
}

/// An entry, with the first and the last tick at which it was uncommitted.
#[derive(Debug)]
struct Sample {
    index: Index,
    first: Time,
    last: Time,
}

impl CommitTime {
    /// Counts one tick. `last` is the end of the log, if this node leads.
    pub(super) fn tick(&mut self, last: Option<Index>, committed: Index, now: Time) {
        let before = std::mem::replace(&mut self.committed, committed);
        let Some(index) = last else {
            self.sample = None;
            return;
        };
        match &mut self.sample {
            Some(sample) if committed < sample.index => {
                sample.last = now;
                return;
            }
            Some(sample) => self.latest = sample.last.since(sample.first),
            None if committed > before => self.latest = Duration::ZERO,
            None => {}
        }
        self.sample = (committed < index).then_some(Sample { index, first: now, last: now });
    }

    /// The time of the last sample that has committed. A disk that hangs therefore does not count as slow.
    pub(super) fn latest(&self) -> Duration {
        self.latest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_commit_counts_from_its_end_until_the_next_commit() {
        let mut time = CommitTime::default();
        let mut now = Time::default();
        let seen = [(1, 0), (2, 0), (2, 0), (2, 2), (2, 2), (3, 3)].map(|(last, committed)| {
            now = now.after(Duration::from_secs(1));
            time.tick(Some(Index(last)), Index(committed), now);
            time.latest().as_secs()
        });
        assert_eq!(seen, [0, 0, 0, 2, 2, 0]);
    }
}
