//! Liveness: a minority of the nodes has lasting faults of disks and links, and clients must still get commits.

use std::time::Duration;

use super::Cluster;

/// Periods within which commits must become regular, and for how many in a row. Those outlast all limits for a stall.
const PERIOD: Duration = Duration::from_secs(5);
const PERIODS_MAX: usize = 100;
const STEADY_PERIODS: usize = 4;

/// The longest time in which each node gets one step on average. With a fixed pace, five nodes would each work so
/// rarely that many periods pass without a commit.
const ROUND_MILLIS_MAX: u64 = 120;

impl Cluster {
    pub fn run_with_bad_minority(&mut self) -> Result<(), String> {
        self.begin()?;
        self.move_clients(|_| true)?;
        let count = self.places.len();
        let mut bad = vec![self.choose()];
        while bad.len() < count / 2 {
            bad.push(self.other_than(&bad));
        }
        for &place in &bad {
            self.node(place).is_log_stalled = self.below(3) > 0;
            for other in (0..count).filter(|other| *other != place) {
                if self.below(3) == 0 {
                    let (from, to) = [(place, other), (other, place)][self.below(2)];
                    self.cut_link(from, to);
                }
            }
        }

        let mut steady = 0;
        for _ in 0..PERIODS_MAX {
            let before = self.history.mark() + self.commits.history.mark();
            self.move_clients(|_| true)?;
            self.serve_for(PERIOD, ROUND_MILLIS_MAX / count as u64)?;
            steady = if self.history.mark() + self.commits.history.mark() > before { steady + 1 } else { 0 };
            if steady == STEADY_PERIODS {
                bad.iter().for_each(|place| self.node(*place).is_log_stalled = false);
                return self.end();
            }
        }
        Err(format!("writes stop for the faults of {bad:?}, with the links {:?} cut", self.breaks.keys()))
    }
}
