//! Misdelivered dials: a member's name resolves to the address of another member.

use std::time::Duration;

use dqlite::consensus::SeededBug;

use super::Cluster;
use super::network::Break;

impl Cluster {
    /// This node's dials for one member reach another, until its links are repaired.
    pub(super) fn misdirect(&mut self, from: usize) {
        let meant = self.other_than(&[from]);
        let reached = self.other_than(&[from, meant]);
        self.misdirected.insert((from, meant), reached);
    }

    /// One node misses writes, and then swaps its address with another. The former leader still has the old addresses.
    fn run_with_swapped_addresses(&mut self) -> Result<(), String> {
        self.begin()?;
        let stale = self.leaders()[0];
        let behind = self.other_than(&[stale]);
        let current = self.other_than(&[stale, behind]);
        self.break_links(behind, stale, Break::Refuses);
        self.break_links(behind, current, Break::Refuses);
        self.serve_for(Duration::from_secs(2), 10)?;
        self.kill(stale)?;
        self.start(stale)?;
        self.reconnect(stale);
        self.misdirected.extend([((stale, behind), current), ((stale, current), behind)]);
        self.serve_for(Duration::from_secs(15), 60)?;
        // Of three nodes, no two can exchange messages.
        match self.leaders().first() {
            Some(place) => Err(format!("{} leads by another node's votes", self.places[*place].id)),
            None => self.end(),
        }
    }
}

#[test]
fn swapped_addresses_elect_nobody_and_lose_no_write() {
    let is_found = |seed: &u64| {
        let mut cluster = Cluster::new(*seed, None).with_bug(SeededBug::UncheckedReceiver);
        cluster.places.len() == 3
            && cluster.run_with_swapped_addresses().is_err_and(|text| text.contains("another node's votes"))
    };
    let seed = (0..100).find(is_found).expect("the seeded bug is found");
    assert_eq!(Cluster::new(seed, None).run_with_swapped_addresses(), Ok(()), "seed {seed}");
}
