//! Read leases in the simulation. After each step, every node's lease is checked as if a read began there, also at a
//! paused node: other processes go on reading what it has published.

use std::time::Duration;

use dqlite_seeds::{Seeds, search};

use super::checker::{Verdict, must};
use super::net::MS;
use super::scenario::Scenario;
use super::seeded_bugs::run;
use super::{Event, Kind, Server, Simulation};
use crate::base::NodeId;
use crate::consensus::{Consensus, ReadLease, SeededBug};

impl Simulation {
    /// A program reads at some node. Now and then that is quarantined instead, and gives its lease up.
    pub(super) fn read_locally(&mut self) -> Verdict {
        let id = self.any();
        let moment = self.now;
        let seconds = if !self.calm && self.prng.below(40) == 0 { 0 } else { 3 };
        let now = self.clock(id, moment);
        let place = self.place(id);
        let (Server::Ours(it), false) = (&mut place.server, place.stops || place.stalled > moment) else {
            return Ok(());
        };
        it.consensus.allow_running_ahead(id.is_multiple_of(2));
        it.consensus.set_readers_until(now.after(Duration::from_secs(seconds)), now);
        self.settle(id)
    }

    fn ours(&self, id: u64) -> Option<&Consensus> {
        let server = &self.places[usize::try_from(id - 1).unwrap()].server;
        if let Server::Ours(it) = server { Some(&it.consensus) } else { None }
    }

    fn lease_of(&self, id: u64) -> Option<(&Consensus, ReadLease)> {
        let node = self.ours(id)?;
        Some((node, node.read_lease().filter(|lease| self.clock(id, self.now) < lease.end)?))
    }

    /// A node that is down promises again when it starts, unless it may start on the C library.
    fn may_vote(&self, id: u64) -> bool {
        let place = &self.places[usize::try_from(id - 1).unwrap()];
        self.ours(id).map_or(self.now >= place.downgrade_from, |it| it.may_vote(self.clock(id, self.now)))
    }

    /// `stepped` has just had an event. What a reader can see there counts as acknowledged from now on.
    pub(super) fn check_read_leases(&mut self, stepped: u64) -> Verdict {
        if !self.scenario.local_reads {
            return Ok(());
        }
        if let Some((node, _)) = self.lease_of(stepped).filter(|(node, _)| !node.is_leader()) {
            self.acknowledge(node.applied_index().0, node.term().0);
            self.done.holder_reads += 1;
        }
        for id in 1..=self.count() {
            let Some((node, lease)) = self.lease_of(id) else { continue };
            let read = lease.index.max(node.applied_index()).0;
            must!(
                read >= self.acknowledged,
                "a stale read at {id}: {read}, {} seen elsewhere",
                self.acknowledged
            );
            if node.is_leader() {
                continue;
            }
            must!(
                node.term().0 == self.checker.last_led_term(),
                "{id} has the read lease of a replaced leader"
            );
            let change = node.replica().configurations().in_force().index.0;
            must!(change <= self.checker.last(), "{id} has a read lease during the change {change}");
            let (_, members) = self.checker.configuration_at(self.checker.last());
            let free = members.voters().filter(|voter| self.may_vote(voter.id.0)).count();
            must!(free <= members.voters().count() / 2, "{id} has a read lease, and a majority may vote");
        }
        Ok(())
    }

    /// Five voters without faults, all with readers. Returns the leader and a holder.
    fn with_holders(bug: Option<SeededBug>) -> (Self, u64, u64) {
        let scenario = Scenario {
            voters: 5,
            extra: 0,
            client_every: 20 * MS,
            reads: 0,
            quiet: true,
            away: u64::MAX / 4,
            slow_disk: 300,
            threshold: u64::MAX / 4,
            ..scenario(0)
        };
        let mut simulation = Self::new(0, bug, scenario);
        simulation.calm = true;
        simulation.run(u64::MAX / 2, 15_000 * MS).unwrap();
        let leader = simulation.leaders()[0];
        assert_eq!(simulation.ours(leader).unwrap().lease_holders(), 4);
        (simulation, leader, leader % 5 + 1)
    }

    /// Runs for so many seconds. Returns the pauses between commits that are far longer than those between writes, in ms.
    fn pauses(&mut self, seconds: u64) -> Vec<u64> {
        let first = self.acknowledgements.len() - 1;
        self.run(u64::MAX / 2, self.now + seconds * 1000 * MS).unwrap();
        let times: Vec<u64> =
            self.acknowledgements[first..].iter().map(|it| it.at).chain([self.now]).collect();
        times.windows(2).map(|pair| (pair[1] - pair[0]) / MS).filter(|pause| *pause > 150).collect()
    }

    /// Runs for so many seconds. Returns the most uncommitted entries that the leader has had at a look.
    fn backlog(&mut self, seconds: u64) -> u64 {
        let look = |_| {
            self.run(u64::MAX / 2, self.now + 20 * MS).unwrap();
            let leader = self.ours(self.leaders()[0]).unwrap();
            leader.last_index().0 - leader.commit_index().0
        };
        (0..seconds * 50).map(look).max().unwrap()
    }

    /// The members to which the leader denies a lease.
    fn withheld(&self, leader: u64) -> Vec<u64> {
        let node = self.ours(leader).unwrap();
        (1..=self.count()).filter(|id| *id != leader && node.withholds_lease(NodeId(*id))).collect()
    }
}

/// Every other seed has C nodes too.
fn scenario(seed: u64) -> Scenario {
    let usual = Scenario::of(seed);
    let kinds =
        if seed.is_multiple_of(2) { vec![Kind::Ours] } else { [&usual.kinds[..], &[Kind::Ours; 2]].concat() };
    let away = if seed.is_multiple_of(3) { 300 * MS } else { usual.away };
    Scenario { local_reads: true, kinds, away, ..usual }
}

#[test]
fn no_read_by_a_lease_is_stale_whatever_happens() {
    let seeds = Seeds::named("CLUSTERS", 16);
    let mut counts = [0; 3];
    for done in seeds.try_run(|seed| run(seed, None, scenario(seed), 10_000)) {
        counts
            .iter_mut()
            .zip([done.holder_reads, done.installs, done.changes])
            .for_each(|(all, more)| *all += more);
    }
    assert!(!seeds.is_full() || !counts.contains(&0), "the runs do too little: {counts:?}");
}

#[test]
fn a_bug_in_each_safety_rule_is_found() {
    for (bug, recorded) in [
        (SeededBug::ReadLeaseFromGrant, 0),
        (SeededBug::ReadLeaseBeyondLeaders, 18),
        (SeededBug::GrantorVotes, 0),
        (SeededBug::CommitWithoutHolders, 0),
        (SeededBug::GrantWithoutIndex, 44),
        (SeededBug::LeasedReadWithoutWait, 0),
        (SeededBug::HolderAheadOfLeader, 156),
        (SeededBug::ReleaseWithReadLeases, 32),
        (SeededBug::ReadLeaseDuringChange, 34),
    ] {
        let shows = |seed| run(seed, Some(bug), scenario(seed), 10_000).is_err();
        search(bug, recorded, (0..200).step_by(2), shows);
    }
}

#[test]
fn a_holder_with_a_slow_disk_delays_commits_once_and_gets_its_lease_back_when_it_has_recovered() {
    let (mut simulation, leader, holder) = Simulation::with_holders(None);
    let usual = simulation.backlog(2);
    simulation.scenario.slow_disk = 150;
    simulation.place(holder).slow_disk = true;
    let pauses = simulation.pauses(3);
    assert!(pauses.iter().sum::<u64>() < 1000, "{pauses:?}");
    assert!(!simulation.ours(leader).unwrap().is_too_slow_for_leases(NodeId(holder)));
    for _ in 0..10 {
        assert!(simulation.backlog(1) <= 2 * usual);
        assert_eq!(simulation.withheld(leader), [holder]);
        assert!(simulation.lease_of(holder).is_none());
    }
    let node = simulation.ours(leader).unwrap();
    assert!(node.is_too_slow_for_leases(NodeId(holder)) && node.lease_holders() == 3);

    // The simulated disk joins no writes, so it has a long queue to work off.
    simulation.place(holder).slow_disk = false;
    let lacks = |simulation: &Simulation| {
        let node = simulation.ours(leader).unwrap();
        node.last_index().0 - node.stored_by(NodeId(holder)).0
    };
    let mut lacked = vec![lacks(&simulation)];
    while lacks(&simulation) > usual {
        assert!(lacked.len() < 30, "it does not catch up: {lacked:?}");
        assert_eq!(simulation.pauses(1), [0; 0]);
        lacked.push(lacks(&simulation));
    }
    assert_eq!(simulation.pauses(6), [0; 0]);
    assert_eq!(simulation.withheld(leader), [0; 0], "{lacked:?}");
    assert!(simulation.lease_of(holder).is_some());
}

#[test]
fn a_slow_holder_that_keeps_its_lease_is_found() {
    let (mut simulation, _, holder) = Simulation::with_holders(Some(SeededBug::SlowHolderKeepsLease));
    let usual = simulation.backlog(2);
    simulation.place(holder).slow_disk = true;
    assert!(simulation.pauses(3).iter().sum::<u64>() >= 1000);
    assert!(simulation.backlog(1) > 2 * usual);
}

#[test]
fn a_leader_with_a_slow_disk_withdraws_all_leases_and_hands_over() {
    let (mut simulation, first, _) = Simulation::with_holders(None);
    // Only such a leader applies ahead of its disk.
    let leader = if first == 2 { 4 } else { 2 };
    let Server::Ours(it) = &mut simulation.place(first).server else { unreachable!() };
    it.transfer(leader);
    assert_eq!(simulation.pauses(2), [0; 0], "at a transfer");
    simulation.place(leader).slow_disk = true;
    let pauses = simulation.pauses(3);
    assert!(pauses.iter().sum::<u64>() < 1000, "{pauses:?}");
    assert_eq!(simulation.withheld(leader).len(), 4);
    assert_eq!(simulation.ours(leader).unwrap().lease_holders(), 0);

    simulation.pauses(15);
    let successor = simulation.leaders()[0];
    assert_ne!(successor, leader);
    assert_eq!(simulation.pauses(5), [0; 0]);
    assert_eq!(simulation.ours(successor).unwrap().lease_holders(), 3);
}

#[test]
fn a_holder_that_takes_a_few_ms_longer_keeps_its_lease_while_commits_always_wait() {
    let (mut simulation, leader, holder) = Simulation::with_holders(None);
    simulation.scenario.client_every = 8 * MS;
    simulation.scenario.slow_disk = 10;
    simulation.place(holder).slow_disk = true;
    for _ in 0..8 {
        assert_eq!(simulation.pauses(1), [0; 0]);
        assert_eq!(simulation.withheld(leader), [0; 0]);
        assert_eq!(simulation.ours(leader).unwrap().lease_holders(), 4);
    }
}

#[test]
fn a_distant_holder_keeps_its_lease_until_its_disk_is_slow() {
    let (mut simulation, leader, holder) = Simulation::with_holders(None);
    simulation.scenario.local_reads = false;
    simulation.pauses(4);
    simulation.net.distances.insert(holder, 25 * MS);
    simulation.scenario.local_reads = true;
    simulation.pauses(3);
    for _ in 0..8 {
        simulation.pauses(1);
        assert_eq!(simulation.withheld(leader), [0; 0]);
        assert!(simulation.lease_of(holder).is_some());
    }
    simulation.place(holder).slow_disk = true;
    simulation.pauses(3);
    assert_eq!(simulation.withheld(leader), [holder]);
}

#[test]
fn a_slow_holder_is_judged_anew_after_its_restart() {
    let (mut simulation, leader, holder) = Simulation::with_holders(None);
    simulation.place(holder).slow_disk = true;
    simulation.pauses(3);
    assert_eq!(simulation.withheld(leader), [holder]);
    simulation.kill(holder);
    simulation.place(holder).slow_disk = false;
    simulation.at(simulation.now + MS, Event::Start { id: holder });
    simulation.pauses(3);
    assert_eq!(simulation.withheld(leader), [0; 0]);
    assert!(simulation.lease_of(holder).is_some());
}

#[test]
fn writes_pause_once_for_a_holder_that_dies_and_not_for_one_that_stops_or_is_removed() {
    let (mut simulation, _, holder) = Simulation::with_holders(None);
    simulation.kill(holder);
    let pauses = simulation.pauses(15);
    assert!(matches!(pauses[..], [..1000]), "{pauses:?}");

    let (mut simulation, leader, holder) = Simulation::with_holders(None);
    simulation.stop(holder).unwrap();
    assert_eq!(simulation.pauses(3), [0; 0]);
    assert!(simulation.ours(holder).is_none(), "the stop has not ended");
    let Server::Ours(it) = &mut simulation.place(leader).server else { unreachable!() };
    it.change(&crate::consensus::Change::Remove { id: NodeId(holder % 5 + 1) });
    assert_eq!(simulation.pauses(3), [0; 0]);
    assert_eq!(simulation.ours(leader).unwrap().lease_holders(), 2);
}

#[test]
fn a_follower_without_readers_holds_no_lease() {
    let (mut simulation, leader, _) = Simulation::with_holders(None);
    simulation.scenario.local_reads = false;
    assert_eq!(simulation.pauses(4), [0; 0]);
    assert_eq!(simulation.ours(leader).unwrap().lease_holders(), 0);
}
