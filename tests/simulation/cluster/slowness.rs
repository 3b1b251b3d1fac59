//! Disks that stay slow: those of one node, of a majority, or of all.

use std::time::Duration;

use super::Cluster;

/// Syncs within which clients must get a commit, also if that takes several elections.
const SYNCS_MAX: usize = 60;

struct SlowDisks {
    places: Vec<usize>,
    sync: Duration,
}

impl Cluster {
    /// Writes commit while the disks are slow, also after the leader's death.
    pub fn run_on_slow_disks(&mut self) -> Result<(), String> {
        self.begin()?;
        self.move_clients(|_| true)?;
        let count = self.places.len();
        let first = self.below(count as u64);
        let slow_count = [1, count / 2 + 1, count][self.below(3)];
        let slow = SlowDisks {
            places: (first..first + slow_count).map(|place| place % count).collect(),
            sync: Duration::from_millis(1000 + self.prng.below(9000)),
        };

        let leader = self.leaders()[0];
        let term = self.node(leader).core.stats().term;
        self.await_commit(&slow)?;
        self.await_commit(&slow)?;
        let has_stayed = self.leads(leader) && self.node(leader).core.stats().term == term;
        if !has_stayed && slow.places != [leader] {
            return Err(format!("leader {leader} has left without a better one; slow are {:?}", slow.places));
        }

        let leader = self.leaders().first().copied().unwrap_or(leader);
        self.kill(leader)?;
        // The first may only reveal a commit of the old leader.
        self.await_commit(&slow)?;
        self.await_commit(&slow)?;
        self.end()
    }

    fn await_commit(&mut self, slow: &SlowDisks) -> Result<(), String> {
        let committed = |cluster: &Self| cluster.history.mark() + cluster.commits.history.mark();
        let before = committed(self);
        for _ in 0..SYNCS_MAX {
            self.serve_for_one_sync(slow)?;
            if committed(self) > before {
                return Ok(());
            }
        }
        let logs = self.places.iter().filter_map(|it| it.node.as_ref()).map(|node| node.core.stats());
        let logs: Vec<_> = logs.map(|it| (it.term, it.leader, it.applied, it.last, it.failures)).collect();
        Err(format!("no commit while the syncs of {:?} take {:?}: {logs:?}", slow.places, slow.sync))
    }

    fn serve_for_one_sync(&mut self, slow: &SlowDisks) -> Result<(), String> {
        let places: Vec<usize> = self.running().into_iter().filter(|it| slow.places.contains(it)).collect();
        for &place in &places {
            self.node(place).is_log_stalled = true;
        }
        for which in 0..self.clients.len() {
            // Its old transaction may hold the write lock.
            if self.clients[which].1.is_reopening() {
                self.move_client(which)?;
            }
        }
        self.serve_for(slow.sync, 20)?;
        for place in places {
            self.node(place).is_log_stalled = false;
            self.node(place).run_disk(usize::MAX);
        }
        Ok(())
    }
}
