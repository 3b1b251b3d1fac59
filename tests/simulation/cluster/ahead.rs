//! Faults of a leader that has acknowledged writes which are not on its own disk yet.

use std::time::Duration;

use dqlite::disk::simulated::Fault;

use super::Cluster;
use crate::node::Node;

/// How often each fault has hit such a leader.
#[derive(Debug, Default)]
pub struct Counts {
    pub killed: u64,
    pub failed: u64,
    pub full: u64,
}

impl Cluster {
    /// A run in which the disks of leaders stall, and then recover or not.
    pub fn run_with_stalling_leaders(&mut self, counts: &mut Counts) -> Result<(), String> {
        self.begin()?;
        for _ in 0..5 {
            self.stall_leader(counts)?;
            self.settle()?;
        }
        self.end()
    }

    /// Whether a leader with a stalled disk of this size applies what the others have committed.
    pub fn runs_ahead_on(&mut self, capacity: u64) -> Result<bool, String> {
        self.places.iter().for_each(|place| place.disk.set_capacity(Some(capacity)));
        self.begin()?;
        self.move_clients(|_| true)?;
        let leader = self.leaders()[0];
        let before = self.node(leader).core.stats().last;
        self.node(leader).is_log_stalled = true;
        self.serve_for(Duration::from_millis(600), 4)?;
        assert!(self.node(leader).core.stats().commit > before, "nothing was committed");
        Ok(self.node(leader).is_ahead())
    }

    fn stall_leader(&mut self, counts: &mut Counts) -> Result<(), String> {
        self.move_clients(|_| true)?;
        self.serve_for(Duration::from_millis(1500), 30)?;
        let Some(leader) = self.leaders().first().copied() else { return Ok(()) };
        let cut_off = (self.below(4) == 0).then(|| self.other_than(&[leader]));
        cut_off.into_iter().for_each(|place| self.isolate(place));
        self.node(leader).is_log_stalled = true;
        self.serve_for(Duration::from_millis(600), 4)?;
        self.node(leader).is_log_stalled = false;
        let is_ahead = self.node(leader).is_ahead();
        if let Some(cut_off) = cut_off {
            return self.elect_without_newest_log(leader, cut_off);
        }
        let disk = self.places[leader].disk.clone();
        match self.below(5) {
            0 => {
                counts.killed += u64::from(is_ahead);
                self.kill(leader)?;
            }
            1 => {
                disk.fail_at(self.prng.below(3), Fault::Broken);
                self.serve_for(Duration::from_millis(1000), 20)?;
                counts.failed += u64::from(is_ahead && self.node(leader).core.stats().unavailable.is_some());
                self.kill(leader)?;
            }
            2 | 3 => {
                disk.set_capacity(Some(0));
                let time = Duration::from_millis(1000 + self.prng.below(9000));
                self.serve_for(time, 40)?;
                let stats = self.node(leader).core.stats();
                counts.full += u64::from(stats.applied > stats.last);
                disk.set_capacity(None);
            }
            _ => {}
        }
        Ok(())
    }

    /// The leader restarts, and makes a majority with a follower that got none of its last entries.
    fn elect_without_newest_log(&mut self, leader: usize, cut_off: usize) -> Result<(), String> {
        self.kill(leader)?;
        self.repair()?;
        let newest = self.other_than(&[leader, cut_off]);
        self.isolate(newest);
        self.serve_for(Duration::from_secs(9), 80)
    }

    pub(super) fn node(&mut self, place: usize) -> &mut Node {
        self.places[place].node.as_mut().unwrap()
    }
}
