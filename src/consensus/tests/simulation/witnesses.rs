//! Witnesses in the simulation. After each step a read begins at every follower, also at a paused one. Its request may take any
//! time and reach any node, so every leader is checked against all witnesses so far. No clock takes part.

use dqlite_seeds::{Seeds, search};

use super::checker::{Verdict, must};
use super::scenario::Scenario;
use super::seeded_bugs::run;
use super::{Kind, Server, Simulation};
use crate::consensus::SeededBug;

impl Simulation {
    pub(super) fn check_witnesses(&mut self) -> Verdict {
        if !self.scenario.by_quorum {
            return Ok(());
        }
        let nodes = (1..).zip(&self.places).filter_map(|(id, place)| match &place.server {
            Server::Ours(it) => Some((id, &it.consensus)),
            Server::CNode(_) | Server::Down(_) => None,
        });
        let seen = nodes.clone().filter_map(|(_, node)| node.witness());
        self.witnesses.extend(seen.map(|witness| (witness, self.acknowledged)));
        if self.seeded_bugs == Some(SeededBug::RememberedWitness) {
            self.witnesses.values_mut().for_each(|acknowledged| *acknowledged = self.acknowledged);
        }
        for (id, leader) in nodes.filter(|(_, node)| node.is_leader()) {
            let applied = leader.applied_index().0;
            for (witness, acknowledged) in self.witnesses.iter().filter(|it| leader.is_confirmed_by(*it.0)) {
                must!(
                    applied >= *acknowledged,
                    "a stale read at {id} with {witness:?}: {applied}, {acknowledged} acknowledged"
                );
                self.done.witnessed_reads += 1;
            }
        }
        Ok(())
    }
}

/// Leaders are often paused or cut off, so that they are replaced without knowing it. Every other seed has C nodes too.
fn scenario(seed: u64) -> Scenario {
    let usual = Scenario::of(seed);
    let kinds =
        if seed.is_multiple_of(2) { vec![Kind::Ours] } else { [&usual.kinds[..], &[Kind::Ours; 2]].concat() };
    let mut faults = usual.faults;
    faults[1] += 4;
    faults[2] += 4;
    Scenario { by_quorum: true, kinds, faults, has_stand_bys: seed.is_multiple_of(4), ..usual }
}

#[test]
fn no_read_that_a_witness_confirms_is_stale_whatever_happens() {
    let seeds = Seeds::named("CLUSTERS", 16);
    let mut reads = 0;
    let mut changes = 0;
    for done in seeds.try_run(|seed| run(seed, None, scenario(seed), 10_000)) {
        reads += done.witnessed_reads;
        changes += done.changes;
    }
    assert!(!seeds.is_full() || (reads > 0 && changes > 0), "too little: {reads} reads, {changes} changes");
}

#[test]
fn a_bug_in_each_rule_for_witnesses_is_found() {
    for (bug, recorded) in [
        (SeededBug::WitnessOfAnyTerm, 8),
        (SeededBug::WitnessIsMajority, 8),
        (SeededBug::RememberedWitness, 8),
    ] {
        let shows = |seed| run(seed, Some(bug), scenario(seed), 10_000).is_err();
        search(bug, recorded, (0..200).step_by(2), shows);
    }
}
