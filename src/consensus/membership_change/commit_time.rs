//! How long a leader's entries take to commit, sampled at its ticks. On fast disks and links the result is zero.

use std::time::Duration;

use crate::base::{Index, Time};

#[derive(Debug, Default)]
pub(super) struct CommitTime {
    sample: Option<Sample>,
    /// The commit index at the last tick.
    committed: Index,
    /// The times of the last two samples that have committed.
    times: [Duration; 2],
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
            Some(sample) => self.times = [self.times[1], sample.last.since(sample.first)],
            None if committed > before => self.times = [Duration::ZERO; 2],
            None => {}
        }
        self.sample = (committed < index).then_some(Sample { index, first: now, last: now });
    }

    /// How long commits take for now. Neither a disk that hangs nor a single stall counts as slow.
    pub(super) fn lasting(&self) -> Duration {
        self.times[0].min(self.times[1])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_slow_commits_count_from_their_end_until_a_quick_one() {
        let mut time = CommitTime::default();
        let mut now = Time::default();
        let seen =
            [(1, 0), (2, 0), (2, 0), (3, 2), (3, 2), (3, 3), (3, 3), (4, 4)].map(|(last, committed)| {
                now = now.after(Duration::from_secs(1));
                time.tick(Some(Index(last)), Index(committed), now);
                time.lasting().as_secs()
            });
        assert_eq!(seen, [0, 0, 0, 0, 0, 1, 1, 0]);
    }
}
