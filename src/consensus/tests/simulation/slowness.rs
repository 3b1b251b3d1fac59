//! Lasting slowness: the syncs of one voter, of a majority or of all take seconds, and never become quick again.
//!
//! Writes must commit meanwhile, also after a handover or the leader's death. A leader may leave by itself only if its disk
//! is slow and those of a majority are not.
//!
//! A second simulation has a minority down, and new segments and snapshots that take several syncs each. No node may then
//! give up its role. The leader must stay, unless its own disk is slow and a majority runs without it.

use dqlite_seeds::{Seeds, search, variable};

use super::checker::{Verdict, must};
use super::net::MS;
use super::scenario::Scenario;
use super::{Event, Kind, Server, Simulation};
use crate::consensus::SeededBug;
use crate::consensus::tests::harness::bytes;

const SECOND: u64 = 1000 * MS;

impl Simulation {
    /// One client's write, which it repeats after each change of leader.
    fn write_within(&mut self, time: u64) -> Verdict {
        let deadline = self.now + time;
        let mut proposed = None;
        while self.now < deadline {
            for id in self.leaders() {
                self.done.writes += 1;
                let payload = bytes(self.done.writes);
                let Server::Ours(it) = &mut self.place(id).server else { continue };
                match proposed.filter(|(term, _)| *term == it.consensus.term()) {
                    Some((_, index)) if it.consensus.applied_index() >= index => return Ok(()),
                    None if it.consensus.has_applied_own_term() && it.consensus.takes_proposals() => {
                        it.propose(payload);
                        proposed = Some((it.consensus.term(), it.consensus.last_index()));
                        self.settle(id)?;
                    }
                    _ => {}
                }
            }
            self.run(u64::MAX / 2, self.now + SECOND / 4)?;
            if self.scenario.has_long_work {
                self.check_roles()?;
            }
        }
        Err(format!("no write commits in {} s{}", time / SECOND, self.describe()))
    }

    fn run_slowly(&mut self) -> Verdict {
        self.calm = true;
        self.write_within(60 * SECOND)?;
        let leader = self.leaders()[0];
        let voters = self.count();
        let slow = [1, voters / 2 + 1, voters][usize::try_from(self.prng.below(3)).unwrap()];
        let sync_time = [600, 1500, 5000, 12_000][usize::try_from(self.prng.below(4)).unwrap()] * MS;
        let first = self.any();
        for number in first..first + slow {
            self.place(number % voters + 1).sync_time = sync_time;
        }
        let limit = 60 * SECOND + 40 * sync_time;

        let leaderships = self.done.leaderships;
        (0..4).try_for_each(|_| self.write_within(limit))?;
        let has_better = slow == 1 && self.place(leader).sync_time > 0;
        must!(has_better || self.done.leaderships == leaderships, "a leader has left without a better one");

        let leader = self.leaders()[0];
        match (self.prng.below(3), &mut self.place(leader).server) {
            (0, Server::Ours(it)) => it.transfer(leader % voters + 1),
            (1, _) => self.kill(leader),
            // Its machine is silent, so no connection closes.
            _ => {
                for other in 1..=voters {
                    self.net.cuts.extend([((leader, other), u64::MAX / 4), ((other, leader), u64::MAX / 4)]);
                }
            }
        }
        self.settle(leader)?;
        (0..3).try_for_each(|_| self.write_within(limit))
    }

    /// Tells the node which sync its disk is working on.
    pub(super) fn report_sync(&mut self, id: u64) {
        let now = self.now;
        let has_long_work = self.scenario.has_long_work;
        let place = self.place(id);
        if has_long_work && let Server::Ours(it) = &mut place.server {
            let done = (now - place.work_began).checked_div(place.sync_time).filter(|_| place.disk_busy);
            it.consensus.handle_disk_waits(done.map(|syncs| place.work_began + syncs));
        }
    }

    /// Fails if a node would refuse DESCRIBE, for which a role manager replaces it.
    fn check_roles(&self) -> Verdict {
        let hangs = |server: &Server| matches!(server, Server::Ours(it) if it.consensus.hangs_alone());
        must!(
            !self.places.iter().any(|it| hangs(&it.server)),
            "a slow node gives up its role{}",
            self.describe()
        );
        Ok(())
    }

    /// Returns how many snapshots slow followers have installed.
    fn run_long_work(&mut self) -> Result<u64, String> {
        self.calm = true;
        self.write_within(60 * SECOND)?;
        let leader = self.leaders()[0];
        let voters = self.count();
        let mut followers: Vec<u64> = (1..=voters).filter(|id| *id != leader).collect();
        followers.sort_by_cached_key(|_| self.prng.next_u64());
        let down = self.prng.below(voters / 2 + 3).min(voters / 2);
        let (dead, running) = followers.split_at(usize::try_from(down).unwrap());

        // In half of the runs, a follower first misses more entries than the log keeps.
        let late = running[0];
        self.run(u64::MAX / 2, self.now + SECOND)?;
        if self.prng.below(2) == 0 {
            self.kill(late);
            (0..3 * self.scenario.threshold).try_for_each(|_| self.write_within(60 * SECOND))?;
            self.run(u64::MAX / 2, self.now + 10 * SECOND)?;
            self.at(self.now, Event::Start { id: late });
        }
        let sync_time = [2000, 4000, 6000, 9500, 12_000][usize::try_from(self.prng.below(5)).unwrap()] * MS;
        for &id in running.iter().chain([&leader]) {
            let is_slow = id == late || self.prng.below(3) == 0;
            self.place(id).sync_time = if is_slow { sync_time } else { 0 };
        }
        let has_better = self.place(leader).sync_time > 0 && running.len() as u64 > voters / 2;
        let leaderships = self.done.leaderships;
        let installs = self.done.installs;
        self.run(u64::MAX / 2, self.now + 2 * SECOND)?;
        dead.iter().for_each(|id| self.kill(*id));

        for _ in 0..12 {
            let written = self.write_within(60 * SECOND + 60 * sync_time);
            let stays = self.leaders() == [leader] && self.done.leaderships == leaderships;
            must!(has_better || stays, "syncs of {} ms depose {leader}{}", sync_time / MS, self.describe());
            written?;
        }
        Ok(self.done.installs - installs)
    }

    /// All disks are slow, and a write is on its way to them.
    fn transfer_slowly(&mut self, sync_time: u64) -> Verdict {
        self.calm = true;
        self.write_within(60 * SECOND)?;
        for id in 1..=self.count() {
            self.place(id).sync_time = sync_time;
        }
        (0..2).try_for_each(|_| self.write_within(60 * SECOND))?;
        must!(self.write_within(SECOND / 4).is_err(), "a write commits without a sync");

        let leader = self.leaders()[0];
        let target = leader % self.count() + 1;
        if let Server::Ours(it) = &mut self.place(leader).server {
            it.transfer(target);
        }
        self.settle(leader)?;
        self.write_within(60 * sync_time)?;
        must!(self.leaders() == [target], "node {target} has not taken over");
        Ok(())
    }
}

fn run(seed: u64, bug: Option<SeededBug>) -> Verdict {
    simulation(seed, bug).run_slowly()
}

fn simulation(seed: u64, bug: Option<SeededBug>) -> Simulation {
    let scenario = Scenario {
        kinds: vec![Kind::Ours],
        extra: 0,
        away: u64::MAX / 4,
        threshold: u64::MAX / 4,
        client_every: 1000 * SECOND,
        over: true,
        ..Scenario::of(seed)
    };
    Simulation::new(seed, bug, scenario)
}

fn run_long_work(seed: u64, bug: Option<SeededBug>) -> Result<u64, String> {
    let mut simulation = simulation(seed, bug);
    simulation.scenario = Scenario { has_long_work: true, threshold: 7, trailing: 2, ..simulation.scenario };
    simulation.traced = variable("CLUSTERS_TRACE").unwrap_or(0);
    simulation.run_long_work()
}

#[test]
fn slow_syncs_of_segments_and_snapshots_change_no_leader_and_no_role() {
    let seeds = Seeds::named("CLUSTERS", 100);
    let installs: u64 = seeds.try_run(|seed| run_long_work(seed, None)).iter().sum();
    assert!(!seeds.is_full() || installs > 0, "no slow follower needs a snapshot");
}

#[test]
fn slow_syncs_of_segments_and_snapshots_find_each_seeded_bug() {
    for (bug, recorded) in [(SeededBug::UnreportedSyncs, 3), (SeededBug::HungSinceLastCommit, 3)] {
        let shows = |seed| run_long_work(seed, Some(bug)).is_err_and(|text| text.contains("depose"));
        run_long_work(search(bug, recorded, 0..200, shows), None).unwrap();
    }
}

#[test]
fn a_transfer_on_slow_disks_reaches_its_target() {
    for (seed, seconds) in (0..12).zip([2, 5].into_iter().cycle()) {
        assert_eq!(simulation(seed, None).transfer_slowly(seconds * SECOND), Ok(()), "seed {seed}");
    }
}

#[test]
fn writes_commit_while_disks_stay_slow_and_no_leader_leaves_without_a_better_one() {
    Seeds::named("CLUSTERS", 100).try_run(|seed| run(seed, None));
}

#[test]
fn slow_disks_find_each_seeded_bug() {
    for (bug, recorded, symptom) in [
        (SeededBug::SilentWhileStoring, 34, "without a better one"),
        (SeededBug::LeavesWithoutSuccessor, 24, "no write commits"),
        (SeededBug::FixedElectionTimeout, 2, "no write commits"),
    ] {
        let shows = |seed| run(seed, Some(bug)).is_err_and(|text| text.contains(symptom));
        assert_eq!(run(search(bug, recorded, 0..200, shows), None), Ok(()));
    }
}
