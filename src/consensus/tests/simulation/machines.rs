//! Whole machines in the simulation: members that are emptied, cloned or rolled back.
//!
//! A cluster grows and changes its members under random faults, while images of all disks are taken. Then some machines get
//! other disks. Raft's own invariants end there, and these take their place:
//!
//! 1. No node mixes histories: a command is applied only to the state for which it was made.
//! 2. A majority that works when the stray machines return goes on working, with all that it had committed, unless they
//!    have a majority of their own that has got ahead.
//! 3. No second leader lasts, except where the manual says that nothing can detect it.
//!
//! A run ends early at one limit that the manual names: a stray has no entry to compare, and a snapshot that looks right.

mod newcomers;
mod recoveries;
mod survival;

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};

use dqlite_seeds::{Seeds, search, variable};

use super::checker::{Verdict, must};
use super::disk::Disk;
use super::net::MS;
use super::ours::Ours;
use super::scenario::Scenario;
use super::{Event, Kind, Server, Simulation};
use crate::base::{NodeId, Role};
use crate::codec::membership::Configuration;
use crate::consensus::SeededBug;
use crate::consensus::membership::is_voter;
use crate::consensus::replica::panic_text;

/// An applied command, and the checksums of the databases around it.
pub(super) struct Transition {
    pub(super) command: u64,
    pub(super) before: u64,
    pub(super) after: u64,
    /// This node has proposed it, and so answers a client.
    pub(super) is_acknowledged: bool,
}

/// All states that any node has had.
#[derive(Default)]
pub(super) struct Histories {
    /// The state to which each command was first applied.
    bases: BTreeMap<u64, u64>,
    parents: BTreeMap<u64, u64>,
    /// The command that has led to each state.
    commands: BTreeMap<u64, u64>,
    acknowledged: BTreeSet<u64>,
    /// No disk loses an acknowledged write without a copy: none is rolled back.
    keeps_writes: bool,
    may_fork: bool,
    /// Machines that are switched off.
    off: BTreeSet<u64>,
    /// Machines whose messages are lost, in both directions.
    apart: BTreeSet<u64>,
}

impl Histories {
    pub(super) fn may_fork(&self) -> bool {
        self.may_fork
    }

    pub(super) fn is_off(&self, id: u64) -> bool {
        self.off.contains(&id)
    }

    pub(super) fn are_apart(&self, (from, to): (u64, u64)) -> bool {
        self.apart.contains(&from) || self.apart.contains(&to)
    }

    fn follows(&self, later: u64, earlier: u64) -> bool {
        std::iter::successors(self.parents.get(&later), |sum| self.parents.get(sum))
            .any(|sum| *sum == earlier)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Accident {
    /// Some machines without a vote lose their disks.
    Emptied,
    RolledBack,
    /// A machine gets an image of another one.
    Cloned,
    /// All machines but one are rolled back to the same moment.
    OthersRolledBack,
}

/// How a run has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// No majority worked without the stray machines, so only the first invariant was checked.
    NoMajority,
    OneHistory,
    StrayGaveUp,
    UndetectableLeader,
    /// The stray machine stayed off, since nothing could show that its history differs.
    NothingToCompare,
}

impl Simulation {
    pub(super) fn check_transitions(&mut self, id: u64) -> Verdict {
        let Server::Ours(node) = &mut self.place(id).server else { return Ok(()) };
        for Transition { command, before, after, is_acknowledged } in std::mem::take(&mut node.transitions) {
            let base = *self.histories.bases.entry(command).or_insert(before);
            must!(base == before, "server {id} mixes two histories{}", self.describe());
            self.histories.parents.insert(after, before);
            self.histories.commands.insert(after, command);
            self.histories.acknowledged.extend(is_acknowledged.then_some(command));
        }
        self.check_replacements(id)
    }

    fn node(&self, id: u64) -> &Ours {
        let Server::Ours(node) = &self.places[usize::try_from(id - 1).unwrap()].server else {
            panic!("{id} is down")
        };
        node
    }

    fn wait(&mut self, ms: u64) -> Verdict {
        self.run(u64::MAX / 2, self.now + ms * MS)
    }

    /// Runs under faults, and ends them. Returns images of all machines at several moments.
    fn run_with_images(&mut self) -> Result<Vec<Vec<Disk>>, String> {
        let mut images = Vec::new();
        for steps in [5, 40, 400, 1200] {
            let steps = 10 + self.prng.below(2 * steps);
            self.run(steps, u64::MAX)?;
            images
                .push(self.places.iter().map(|it| it.server.disk().clone().crash(&mut self.prng)).collect());
        }
        let steps = self.prng.below(2000);
        self.run(steps, u64::MAX)?;
        self.calm = true;
        self.scenario.changes = 0;
        self.scenario.client_every = 300 * MS;
        self.net.cuts.clear();
        for place in &mut self.places {
            place.stalled = 0;
            place.slow_disk = false;
        }
        self.wait(20_000)?;
        self.scenario.quiet = true;
        self.wait(10_000)?;
        Ok(images)
    }

    fn switch_off(&mut self, id: u64, disk: Option<Disk>) {
        self.kill(id);
        self.histories.off.insert(id);
        if let Some(disk) = disk {
            self.place(id).server = Server::Down(disk);
        }
    }

    fn switch_on(&mut self, id: u64) {
        self.histories.off.remove(&id);
        self.at(self.now, Event::Start { id });
    }

    /// Replaces disks, and leaves the stray machines off.
    fn strike(&mut self, accident: Accident, image: &[Disk], members: &Configuration) -> Verdict {
        let disk = |id: u64| Some(image[usize::try_from(id - 1).unwrap()].clone());
        // The first node is special: its early images have no other voter.
        let stray = if self.prng.below(2) == 0 { 1 } else { self.any() };
        let original = self.any();
        self.histories.may_fork = true;
        match accident {
            Accident::Emptied => {
                for id in (1..=self.count()).filter(|id| !is_voter(members, NodeId(*id))) {
                    let emptied = (self.prng.below(2) == 0).then(Disk::default);
                    self.switch_off(id, emptied);
                }
            }
            Accident::RolledBack => self.switch_off(stray, disk(stray)),
            Accident::Cloned => self.switch_off(stray, disk(original)),
            Accident::OthersRolledBack => {
                for id in 1..=self.count() {
                    let copy = disk(id);
                    self.switch_off(id, if id == stray { None } else { copy });
                }
                self.wait(10_000)?;
                (1..=self.count()).filter(|id| *id != stray).for_each(|id| self.switch_on(id));
            }
        }
        let away = 15_000 + self.prng.below(40_000);
        self.wait(away)
    }

    /// Starts the stray machines. Half of them reach nobody at first, but their clients.
    fn bring_back(&mut self, strays: &BTreeSet<u64>) -> Verdict {
        for &id in strays {
            let until = self.now + self.prng.below(2) * self.prng.below(10_000 * MS);
            for other in 1..=self.count() {
                self.net.cuts.extend([((id, other), until), ((other, id), until)]);
            }
            self.switch_on(id);
        }
        self.wait(40_000)
    }

    /// Whether a stray has no entries, and a snapshot of another history whose index and term the leader has used too.
    fn has_lookalike_snapshot(&self, stray: u64, leader: u64) -> bool {
        let disk = self.places[usize::try_from(stray - 1).unwrap()].server.disk();
        let Some(snapshot) = &disk.stored.snapshot else { return false };
        let Ours { consensus, machine, .. } = self.node(leader);
        disk.stored.entries.is_empty()
            && consensus.term_at(snapshot.index) == Some(snapshot.term)
            && disk.image != machine.sum
            && !self.histories.follows(machine.sum, disk.image)
    }

    fn run_accident(&mut self, accident: Accident) -> Result<Outcome, String> {
        let images = self.run_with_images()?;
        let members = self.checker.configuration_at(self.checker.last()).1.clone();
        let moment = usize::try_from(self.prng.below(images.len() as u64)).unwrap();
        self.strike(accident, &images[moment], &members)?;
        let working =
            self.leaders().first().map(|id| self.node(*id)).filter(|it| it.consensus.has_applied_own_term());
        let working = working.map(|it| (it.consensus.configuration().clone(), it.machine.sum));
        let strays = self.histories.off.clone();
        let term = self.leaders().first().map(|id| self.node(*id).consensus.term());
        let is_lone = |id: &u64| !self.node(*id).consensus.replica().configurations().had_several_voters();
        let was_always_alone = self.leaders().first().is_some_and(is_lone);
        if self
            .leaders()
            .iter()
            .any(|leader| strays.iter().any(|id| self.has_lookalike_snapshot(*id, *leader)))
        {
            return Ok(Outcome::NothingToCompare);
        }
        self.bring_back(&strays)?;
        let mut outcome = Outcome::OneHistory;
        for id in 1..=self.count() {
            if let Some(text) = self.node(id).consensus.unavailable() {
                must!(self.node(id).disk.divergence.is_some(), "server {id} has failed: {text}");
                outcome = Outcome::StrayGaveUp;
            }
        }
        let Some((members, state)) = working else { return Ok(Outcome::NoMajority) };
        let has_got_ahead = |id: &u64| {
            let stray = &self.node(*id).consensus;
            let looks_elected = is_voter(&members, NodeId(*id)) && Some(stray.term()) > term;
            strays.contains(id)
                && (looks_elected || was_always_alone)
                && has_own_majority(*id, stray.configuration(), &members)
        };
        if accident == Accident::OthersRolledBack && self.leaders().iter().any(has_got_ahead) {
            return Ok(Outcome::UndetectableLeader);
        }
        let leader = self.check_majority(&members, &strays, state)?;
        for id in self.leaders().into_iter().filter(|id| *id != leader) {
            let is_reached = members.get(NodeId(id)).is_some_and(|it| it.role != Role::Spare);
            let is_outvoted = self.node(id).consensus.is_only_voter() && members.voters().count() > 1;
            let is_detectable = accident == Accident::Emptied || (is_reached && is_outvoted);
            must!(!is_detectable, "server {id} is a second leader{}", self.describe());
            outcome = Outcome::UndetectableLeader;
        }
        Ok(outcome)
    }

    /// Checks that the voters which had `state` still commit on top of it. Returns their leader.
    fn check_majority(
        &mut self,
        members: &Configuration,
        strays: &BTreeSet<u64>,
        state: u64,
    ) -> Result<u64, String> {
        let voters: Vec<u64> = members.voters().map(|it| it.id.0).filter(|id| !strays.contains(id)).collect();
        let states: Vec<u64> = voters.iter().map(|id| self.node(*id).machine.sum).collect();
        self.wait(10_000)?;
        for (id, before) in voters.iter().zip(states) {
            let now = self.node(*id).machine.sum;
            must!(
                self.histories.follows(now, before),
                "voter {id} was stopped by {strays:?}{}",
                self.describe()
            );
            must!(
                self.histories.follows(now, state),
                "voter {id} was overwritten by {strays:?}{}",
                self.describe()
            );
        }
        self.node(voters[0]).consensus.leader().map(|id| id.0).ok_or_else(|| "there is no leader".to_owned())
    }
}

/// Whether a stray has a majority of its `own` voters among the machines that hear no leader of `members`.
fn has_own_majority(stray: u64, own: &Configuration, members: &Configuration) -> bool {
    let is_unreached = |id| members.get(id).is_none_or(|it| it.role == Role::Spare);
    let backers = own.voters().filter(|it| it.id.0 != stray && is_unreached(it.id)).count();
    backers > 0 && 2 * (backers + 1) > own.voters().count()
}

fn run(seed: u64, bug: Option<SeededBug>) -> Result<(Accident, Outcome), String> {
    let accidents = [Accident::Emptied, Accident::RolledBack, Accident::Cloned, Accident::OthersRolledBack];
    let accident = accidents[usize::try_from(seed % 4).unwrap()];
    let voters = if seed % 8 < 4 { 1 } else { 3 };
    let usual = Scenario::of(seed);
    let scenario = Scenario {
        voters,
        extra: 5 - voters,
        kinds: vec![Kind::Ours],
        swaps: false,
        threshold: usual.threshold * if seed.is_multiple_of(3) { 1 } else { 20 },
        away: 3000 * MS,
        faults: [2, 1, 1, 3, 0, 0],
        reads: 0,
        changes: 60,
        client_every: usual.client_every.min(30 * MS),
        ..usual
    };
    let all = || {
        let mut simulation = Simulation::new(seed, bug, scenario);
        simulation.traced = variable("CLUSTERS_TRACE").unwrap_or(0);
        simulation.run_accident(accident)
    };
    let result = catch_unwind(AssertUnwindSafe(all))
        .unwrap_or_else(|panic| Err(panic_text(panic.as_ref()).to_owned()));
    result.map(|outcome| (accident, outcome)).map_err(|text| format!("{accident:?}: {text}"))
}

#[test]
fn stray_machines_mix_no_histories_and_leave_a_working_majority_alone() {
    let seeds = Seeds::named("CLUSTERS", 32);
    let mut outcomes = BTreeMap::<_, u64>::new();
    for outcome in seeds.try_run(|seed| run(seed, None)) {
        *outcomes.entry(outcome).or_default() += 1;
    }
    if seeds.is_full() {
        writeln!(std::io::stdout(), "{outcomes:?}").unwrap();
    }
    // Only one run in sixteen ends with a node that gives up, so it may take further seeds.
    let has = |wanted| {
        outcomes.keys().any(|(_, outcome)| *outcome == wanted)
            || Seeds::fixed(400).any(|seed| run(seed, None).map(|(_, outcome)| outcome == wanted))
    };
    assert!(
        !seeds.is_full() || (has(Outcome::OneHistory) && has(Outcome::StrayGaveUp)),
        "the runs do nothing: {outcomes:?}"
    );
}

#[test]
fn a_deposed_leader_does_not_take_its_successor_for_a_stray() {
    run(703_317_699_808, None).unwrap();
}

#[test]
fn a_follower_may_count_its_age_from_an_append_that_was_long_on_its_way() {
    run(7_000_860, None).unwrap();
}

#[test]
fn random_accidents_find_each_seeded_bug() {
    let seeds = variable("CLUSTERS_BUG_SEEDS").unwrap_or(200);
    // Only every fourth seed has the accident in which a bug can show.
    for (bug, recorded, symptom) in [
        (SeededBug::EmptyLogVotes, 324, "is a second leader"),
        (SeededBug::OnlyVoterLeadsOn, 17, "is a second leader"),
        (SeededBug::UncomparedHistories, 23, "mixes two histories"),
    ] {
        let shows = |seed| run(seed, Some(bug)).is_err_and(|text| text.contains(symptom));
        let seed = search(bug, recorded, (0..seeds).map(|it| recorded + 4 * it), shows);
        run(seed, None).unwrap();
    }
}
