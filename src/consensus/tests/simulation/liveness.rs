//! Liveness: only a random majority of the voters is healed, and all other faults are permanent. Writes must commit, and
//! leaders must not send much more than their followers store.

use std::collections::BTreeMap;

use dqlite_seeds::{Seeds, search};

use super::checker::{Verdict, must};
use super::net::MS;
use super::scenario::Scenario;
use super::{Event, Kind, Server, Simulation};
use crate::base::{Entry, Index};
use crate::consensus::SeededBug;

const SECOND: u64 = 1000 * MS;
const NEVER: u64 = u64::MAX / 4;

/// The time for a majority to find a lasting leader.
const RECOVERY_MAX: u64 = 150 * SECOND;

/// The same with C nodes. They do not report a hung disk, so three snapshots to one may have to time out first.
const MIXED_RECOVERY_MAX: u64 = 400 * SECOND;

/// Writes go on if one leader commits in each of so many seconds. That outlasts all its limits for a stall.
const STEADY_SECONDS: u64 = 25;

/// The bytes of entries that a follower may be sent for each one in the log.
const AMPLIFICATION_MAX: u64 = 2;

/// A fault of a machine that does not end by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Defect {
    DiskHangs,
    DiskFull,
    Off,
}

impl Simulation {
    /// Lets a defect take the place of this event. Returns whether it has.
    pub(super) fn suffers(&mut self, id: u64, event: Event) -> bool {
        let place = self.place(id);
        match (place.defect, event, &mut place.server) {
            (Some(Defect::DiskHangs), Event::Disk { .. } | Event::Entries { .. }, server) => {
                if let Server::Ours(it) = server {
                    it.consensus.handle_disk_waits(Some(0));
                }
                true
            }
            (Some(Defect::DiskFull), Event::Disk { .. }, Server::Ours(it)) => {
                let jobs = it.disk.jobs.len();
                it.run_full(true);
                place.disk_busy = false;
                it.disk.jobs.len() < jobs
            }
            _ => false,
        }
    }

    fn pass(&mut self, time: u64) -> Verdict {
        self.run(u64::MAX / 2, self.now + time)
    }

    /// A bare majority of the voters, mostly without the leader.
    fn choose_majority(&mut self) -> Vec<u64> {
        let (_, members) = self.checker.configuration_at(self.checker.last());
        let mut voters: Vec<u64> = members.voters().map(|it| it.id.0).collect();
        let avoided = if self.prng.below(4) > 0 { self.leaders() } else { Vec::new() };
        voters.sort_by_cached_key(|id| (avoided.contains(id), self.prng.next_u64()));
        voters.truncate(voters.len() / 2 + 1);
        voters
    }

    /// Heals this majority. The other nodes and their links keep their faults for good, and get more.
    fn heal_only(&mut self, majority: &[u64]) {
        let now = self.now;
        self.calm = true;
        self.scenario =
            Scenario { quiet: true, over: false, reads: 10, client_every: 300 * MS, ..self.scenario.clone() };
        self.net.cuts.retain(|(from, to), until| {
            std::mem::replace(until, NEVER) > now && !(majority.contains(from) && majority.contains(to))
        });
        for id in 1..=self.count() {
            if majority.contains(&id) {
                self.place(id).stalled = 0;
                self.place(id).slow_disk = false;
                self.at(now, Event::Start { id });
            } else {
                self.break_for_good(id);
            }
        }
    }

    fn break_for_good(&mut self, id: u64) {
        if self.place(id).stalled > self.now {
            self.place(id).stalled = NEVER;
        }
        self.place(id).defect = match self.prng.below(8) {
            _ if matches!(self.place(id).server, Server::Down(_)) => Some(Defect::Off),
            0..4 => Some(Defect::DiskHangs),
            4 => Some(Defect::DiskFull),
            _ => None,
        };
        for other in (1..=self.count()).filter(|other| *other != id) {
            let ways = match self.prng.below(9) {
                0 => vec![(id, other)],
                1 => vec![(other, id)],
                2 => vec![(id, other), (other, id)],
                _ => Vec::new(),
            };
            self.net.cuts.extend(ways.into_iter().map(|way| (way, NEVER)));
        }
    }

    /// A faulty C candidate raises the terms of the voters that it reaches without end, and a C voter does not tell
    /// another its term. Returns whether two C nodes of the majority were stuck like that.
    fn share_terms_between_c_nodes(&mut self, majority: &[u64]) -> bool {
        let places = (1..).zip(&mut self.places).filter(|(id, _)| majority.contains(id));
        let nodes = places
            .filter_map(|(_, place)| if let Server::CNode(it) = &mut place.server { Some(it) } else { None });
        let nodes = Vec::from_iter(nodes);
        let highest = nodes.iter().map(|it| it.term()).max().unwrap_or(0);
        let mut was_stuck = false;
        for node in nodes {
            was_stuck |= node.learn_hidden_term(highest);
        }
        was_stuck
    }

    /// Switches off the faulty C nodes that the manual tells operators to stop: leaders, which stay even if they
    /// commit nothing, and candidates that C voters of the majority obey.
    fn switch_off_obstructing_c_nodes(&mut self, majority: &[u64], have_writes_stopped: bool) {
        let was_stuck = self.share_terms_between_c_nodes(majority);
        let c_voters = Vec::from_iter(majority.iter().filter(|id| self.place(**id).kind != Kind::Ours));
        let leaders = self.leaders();
        for id in (1..=self.count()).filter(|id| !majority.contains(id)) {
            let is_obeyed = c_voters.iter().any(|to| !self.net.cuts.contains_key(&(id, **to)));
            // One of our voters that hears the candidate learns each term from it, and must win without help.
            let is_hidden =
                majority.iter().all(|to| c_voters.contains(&to) || self.net.cuts.contains_key(&(id, *to)));
            let is_awaited = is_hidden
                && c_voters.iter().any(
                    |voter| matches!(&self.place(**voter).server, Server::CNode(it) if it.waits_for(id)),
                );
            let place = self.place(id);
            let disrupts = have_writes_stopped
                && is_obeyed
                && matches!(&place.server, Server::CNode(it) if it.disrupts() || is_awaited);
            if place.kind != Kind::Ours && (was_stuck || disrupts || leaders.contains(&id)) {
                place.defect = Some(Defect::Off);
                self.kill(id);
            }
        }
    }

    /// The final phase. No change of members may be pending.
    fn outlast_faults(&mut self) -> Verdict {
        let majority = self.choose_majority();
        self.heal_only(&majority);
        let limit = if self.scenario.kinds == [Kind::Ours] { RECOVERY_MAX } else { MIXED_RECOVERY_MAX };
        let deadline = self.now + limit;
        let mut steady = 0;
        while steady < STEADY_SECONDS {
            if self.now > deadline {
                let defects = Vec::from_iter(self.places.iter().map(|it| it.defect));
                let cuts = Vec::from_iter(self.net.cuts.keys());
                return Err(format!(
                    "writes stop beside {majority:?}: {defects:?}, cut {cuts:?}{}",
                    self.describe()
                ));
            }
            self.switch_off_obstructing_c_nodes(&majority, steady == 0 && self.now > deadline - limit / 2);
            self.end_deadlocks_between_c_nodes();
            let acknowledged = self.acknowledged;
            let leaderships = self.done.leaderships;
            self.pass(5 * SECOND)?;
            let goes_on = self.acknowledged > acknowledged && self.done.leaderships == leaderships;
            steady = if goes_on { steady + 5 } else { 0 };
            // A new leader first has to find where the logs differ.
            if steady <= 5 {
                self.traffic = Traffic::default();
            }
        }
        let bounded =
            Vec::from_iter((1..=self.count()).filter(|id| majority.contains(id) || self.sends_receipts(*id)));
        self.traffic.check(&bounded).map_err(|text| text + &self.describe())
    }

    /// Whether this node's disk hangs, and its leader hears of that. Leaders repeat their entries for other faulty nodes,
    /// as C leaders do for any that has acknowledged none yet.
    fn sends_receipts(&mut self, id: u64) -> bool {
        let is_heard = self.leaders().into_iter().all(|leader| {
            let is_cut = [(id, leader), (leader, id)].iter().any(|way| self.net.cuts.contains_key(way));
            !is_cut && self.place(leader).kind == Kind::Ours
        });
        let now = self.now;
        let place = self.place(id);
        let has_term =
            matches!(&place.server, Server::Ours(it) if it.disk.stored.term == it.consensus.term());
        is_heard && has_term && place.defect == Some(Defect::DiskHangs) && place.stalled <= now
    }

    /// The disks of some followers hang, and the leader's too if they are needed for a majority.
    fn outlast_stall(&mut self) -> Verdict {
        self.calm = true;
        self.pass(10 * SECOND)?;
        while self.checker.last() < 30 {
            must!(self.now < RECOVERY_MAX, "a new cluster commits nothing{}", self.describe());
            self.pass(SECOND)?;
        }
        let leader = self.leaders()[0];
        let mut hung: Vec<u64> =
            (1..=self.count()).filter(|id| *id != leader && self.prng.below(3) > 0).collect();
        // A hung C node answers only heartbeats, and a busy C leader sends none.
        hung.retain(|id| self.place(leader).kind == Kind::Ours || self.place(*id).kind == Kind::Ours);
        let voters = self.scenario.voters;
        let is_shared = hung.iter().filter(|id| **id <= voters).count() as u64 > voters / 2;
        hung.extend((is_shared && self.prng.below(2) == 0).then_some(leader));
        hung.iter().for_each(|id| self.place(*id).defect = Some(Defect::DiskHangs));

        let leaderships = self.done.leaderships;
        self.traffic = Traffic::default();
        self.pass(40 * SECOND)?;
        must!(self.leaders() == [leader] && self.done.leaderships == leaderships, "{hung:?} depose {leader}");
        self.traffic.check(&Vec::from_iter(1..=self.count()))?;
        for (id, place) in (1..).zip(&self.places) {
            let Server::Ours(it) = &place.server else { continue };
            let found = (it.consensus.commits_nothing(it.now), it.consensus.hangs_alone());
            must!(
                found == (is_shared, !is_shared && hung.contains(&id)),
                "{hung:?} hang, and {id} finds {found:?}"
            );
        }
        Ok(())
    }
}

/// The bytes of entries in appends.
#[derive(Default)]
pub(super) struct Traffic {
    /// By receiver.
    sent: BTreeMap<u64, u64>,
    /// By index.
    stored: BTreeMap<Index, u64>,
}

impl Traffic {
    pub(super) fn count(&mut self, to: u64, entries: &[Entry]) {
        for entry in entries {
            *self.sent.entry(to).or_default() += entry.payload.len() as u64;
            self.stored.insert(entry.index, entry.payload.len() as u64);
        }
    }

    fn check(&self, receivers: &[u64]) -> Verdict {
        let stored: u64 = self.stored.values().sum();
        for (id, sent) in self.sent.iter().filter(|(id, _)| receivers.contains(id)) {
            must!(
                *sent <= AMPLIFICATION_MAX * stored,
                "{sent} bytes are sent to node {id} to store {stored}"
            );
        }
        Ok(())
    }
}

/// A cluster whose members do not change, and whose other nodes are stand-bys.
fn scenario(seed: u64) -> Scenario {
    Scenario { has_stand_bys: true, changes: 0, ..Scenario::of(seed) }
}

fn run(seed: u64, bug: Option<SeededBug>) -> Verdict {
    let mut simulation = Simulation::new(seed, bug, scenario(seed));
    // Without earlier faults there is a leader, which the lasting ones then hit.
    simulation.calm = simulation.prng.below(2) == 0;
    simulation.run(1500, u64::MAX)?;
    simulation.outlast_faults()
}

fn run_stall(seed: u64, bug: Option<SeededBug>) -> Verdict {
    let scenario = Scenario { quiet: true, threshold: NEVER, client_every: 200 * MS, ..scenario(seed) };
    Simulation::new(seed, bug, scenario).outlast_stall()
}

#[test]
fn writes_go_on_with_a_healthy_majority_whatever_the_others_do() {
    Seeds::named("CLUSTERS", 100).try_run(|seed| run(seed, None));
}

#[test]
fn hung_followers_depose_no_leader_cause_no_flood_and_are_told_from_an_outage() {
    Seeds::named("CLUSTERS", 40).try_run(|seed| run_stall(seed, None));
}

#[test]
fn lasting_faults_find_each_seeded_bug() {
    let bug = SeededBug::SilentVotersAreDead;
    let shows = |seed| run(seed, Some(bug)).is_err_and(|text| text.contains("writes stop"));
    assert_eq!(run(search(bug, 20, (0..800).step_by(4), shows), None), Ok(()));

    let bug = SeededBug::ReceiptsAsRejections;
    let shows = |seed| run_stall(seed, Some(bug)).is_err_and(|text| text.contains("bytes are sent"));
    assert_eq!(run_stall(search(bug, 1, 0..200, shows), None), Ok(()));
}
