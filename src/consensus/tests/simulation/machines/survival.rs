//! Any sequence of recoveries, recovered clones, restarts and returning members, right or wrong.
//!
//! Whichever history wins, each acknowledged write that a surviving disk held is in the cluster, or can be exported from a node
//! that says so. Cluster identities are left out, so more nodes reach each other here than in a real cluster.

use dqlite_seeds::{Seeds, search, variable};

use super::super::disk::Writes;
use super::*;
use crate::base::Term;
use crate::consensus::Change;
use crate::consensus::tests::harness::voters;

/// What an operator, a host or an accident does next.
#[derive(Clone, Copy, Debug)]
enum Step {
    Restart,
    /// A machine stays off until the next `Return`.
    Lose,
    Return,
    /// One machine, or some, lose contact with the rest for a while.
    Split,
    /// A recovery of one node, whose directory or log is then copied to the other survivors.
    Recover,
    RecoverEach,
    /// An earlier image of a member is recovered on the last machine.
    RecoverClone,
    /// Every leader adds all machines, as LXD and Incus do.
    AddAll,
}

impl Histories {
    fn commands_of(&self, writes: &Writes) -> BTreeSet<u64> {
        let states = std::iter::successors(Some(&writes.image), |sum| self.parents.get(sum));
        states.filter_map(|sum| self.commands.get(sum)).chain(&writes.commands).copied().collect()
    }
}

impl Simulation {
    /// Checks that the node has a copy of each acknowledged write that its disk has dropped.
    pub(super) fn check_replacements(&mut self, id: u64) -> Verdict {
        let Server::Ours(node) = &mut self.place(id).server else { return Ok(()) };
        let replacements = std::mem::take(&mut node.disk.replacements);
        if !self.histories.keeps_writes {
            return Ok(());
        }
        for (before, after) in replacements {
            let mut lost = &self.histories.commands_of(&before) & &self.histories.acknowledged;
            for kept in self.node(id).disk.kept.iter().chain([&after]) {
                lost = &lost - &self.histories.commands_of(kept);
            }
            must!(
                lost.is_empty(),
                "server {id} has dropped {} acknowledged writes{}",
                lost.len(),
                self.describe()
            );
        }
        Ok(())
    }

    /// Some machines, at least one, in random order.
    fn some_machines(&mut self) -> Vec<u64> {
        let mut ids = vec![self.any()];
        for _ in 0..self.prng.below(4) {
            let id = self.any();
            if !ids.contains(&id) {
                ids.push(id);
            }
        }
        ids
    }

    /// The list of a recovery. LXD cannot drop members, and lists the lost ones as spares.
    fn recovered_members(&mut self, survivors: &[u64]) -> Configuration {
        let mut members = voters(survivors);
        if self.prng.below(2) == 0 {
            let lost: Vec<u64> = (1..=self.count()).filter(|id| !survivors.contains(id)).collect();
            for mut server in voters(&lost).servers {
                server.role = Role::Spare;
                members.servers.push(server);
            }
        }
        members
    }

    /// Stops a machine, and returns its disk.
    fn take_disk(&mut self, id: u64) -> Disk {
        self.switch_off(id, None);
        self.place(id).server.disk().clone()
    }

    /// An operator replaces the log of a stopped machine. The copies that its node has kept stay.
    fn overwrite(&mut self, id: u64, disk: Disk) {
        let Disk { kept, replacements, .. } = self.take_disk(id);
        self.switch_off(id, Some(Disk { kept, replacements, divergence: None, ..disk }));
    }

    fn recover(&mut self, on_each: bool) -> Verdict {
        let survivors = self.some_machines();
        let members = self.recovered_members(&survivors);
        let disks: Vec<Disk> = survivors.iter().map(|id| self.take_disk(*id)).collect();
        if disks.iter().all(|disk| disk.next_index().0 > 1) {
            let only_log = self.prng.below(2) == 0;
            for (&id, own) in survivors.iter().zip(&disks) {
                let mut disk = if on_each { own } else { &disks[0] }.recovered(&members);
                if only_log && !on_each && id != survivors[0] {
                    disk.stored.term = Term(0);
                    disk.stored.vote = NodeId(0);
                    disk.lineage = Default::default();
                }
                self.overwrite(id, disk);
            }
        }
        for &id in survivors.iter().rev() {
            self.switch_on(id);
            let pause = self.prng.below(8000);
            self.wait(pause)?;
        }
        Ok(())
    }

    /// Every leader makes every machine a stand-by or a voter.
    fn add_all(&mut self) -> Verdict {
        for id in (1..=self.count()).map(NodeId) {
            let role = if self.prng.below(2) == 0 { Role::Voter } else { Role::StandBy };
            for change in [Change::Add { id, address: format!("node-{id}") }, Change::Assign { id, role }] {
                for leader in self.leaders() {
                    let now = self.clock(leader, self.now);
                    if let Server::Ours(node) = &mut self.place(leader).server
                        && node.consensus.configuration().get(id).is_none_or(|it| it.role == Role::Spare)
                    {
                        node.consensus.note_time(now);
                        node.change(&change);
                    }
                    self.settle(leader)?;
                }
                self.wait(400)?;
            }
            self.wait(6000)?;
        }
        Ok(())
    }

    fn take_step(&mut self, step: Step, image: &Disk) -> Verdict {
        match step {
            Step::Restart => self.some_machines().into_iter().for_each(|id| self.kill(id)),
            Step::Lose => self.some_machines().into_iter().for_each(|id| self.switch_off(id, None)),
            Step::Return => self.histories.off.clone().into_iter().for_each(|id| self.switch_on(id)),
            Step::Split => {
                let side = self.some_machines();
                let until = self.now + self.prng.below(40_000 * MS);
                for other in (1..=self.count()).filter(|id| !side.contains(id)) {
                    for &id in &side {
                        self.net.cuts.extend([((id, other), until), ((other, id), until)]);
                    }
                }
            }
            Step::Recover => self.recover(false)?,
            Step::RecoverEach => self.recover(true)?,
            Step::RecoverClone => {
                let id = self.count();
                self.overwrite(id, image.recovered(&voters(&[id])));
                self.switch_on(id);
            }
            Step::AddAll => self.add_all()?,
        }
        let pause = self.prng.below(15_000);
        self.wait(pause)
    }

    /// Returns how many copies the nodes have kept.
    fn run_steps(&mut self) -> Result<usize, String> {
        use Step::*;
        self.calm = true;
        self.scenario.quiet = true;
        self.histories.may_fork = true;
        self.histories.keeps_writes = true;
        self.wait(15_000)?;
        let original = self.any().min(self.scenario.voters);
        let image = self.place(original).server.disk().clone().crash(&mut self.prng);
        let steps = [
            Restart,
            Restart,
            Lose,
            Return,
            Split,
            Recover,
            Recover,
            RecoverEach,
            RecoverClone,
            AddAll,
            AddAll,
        ];
        let mut taken = Vec::new();
        for _ in 0..3 + self.prng.below(8) {
            let step = steps[usize::try_from(self.prng.below(steps.len() as u64)).unwrap()];
            taken.push(step);
            self.take_step(step, &image).map_err(|text| format!("{taken:?}: {text}"))?;
        }
        self.net.cuts.clear();
        for step in [Return, AddAll, Restart, AddAll] {
            self.take_step(step, &image).map_err(|text| format!("{taken:?} and the end: {text}"))?;
        }
        self.scenario.over = true;
        self.wait(40_000)?;
        self.check_reports().map_err(|text| format!("{taken:?}: {text}"))?;
        Ok((1..=self.count()).map(|id| self.node(id).disk.kept.len()).sum())
    }

    /// A member that has acknowledged writes which its leader lacks says so. Copies are reported as long as they exist.
    fn check_reports(&self) -> Verdict {
        let writes = |id| self.histories.commands_of(&self.node(id).disk.exportable());
        for leader in self.leaders() {
            let members = &self.node(leader).consensus.configuration().servers;
            for id in members.iter().filter(|it| it.role != Role::Spare).map(|it| it.id.0) {
                let node = &self.node(id).consensus;
                let has_more = !(&writes(id) & &self.histories.acknowledged).is_subset(&writes(leader));
                let says_so = node.divergence().is_some()
                    || node.other_leader(self.clock(id, self.now)).is_some()
                    || node.leader().is_some_and(|own| own.0 != leader);
                must!(
                    !has_more || says_so,
                    "server {id} hides writes that {leader} lacks{}",
                    self.describe()
                );
            }
        }
        Ok(())
    }
}

fn run(seed: u64, bug: Option<SeededBug>) -> Result<usize, String> {
    let usual = Scenario::of(seed);
    let scenario = Scenario {
        voters: 3,
        extra: 1 + seed % 2,
        kinds: vec![Kind::Ours],
        swaps: false,
        // Half of the runs catch up by snapshots.
        threshold: if seed % 4 < 2 { usual.threshold } else { 10_000 },
        away: 8000 * MS,
        reads: 0,
        client_every: 700 * MS,
        ..usual
    };
    let all = || {
        let mut simulation = Simulation::new(seed, bug, scenario);
        simulation.traced = variable("CLUSTERS_TRACE").unwrap_or(0);
        simulation.run_steps()
    };
    catch_unwind(AssertUnwindSafe(all)).unwrap_or_else(|panic| Err(panic_text(panic.as_ref()).to_owned()))
}

#[test]
fn no_sequence_of_recoveries_destroys_an_acknowledged_write() {
    let seeds = Seeds::named("CLUSTERS", 32);
    let copies = seeds.try_run(|seed| run(seed, None));
    assert!(!seeds.is_full() || copies.iter().any(|kept| *kept > 0), "no run needs a copy");
}

#[test]
fn a_log_that_ends_where_that_of_another_recovery_begins_is_not_continued() {
    run(2_099_873, None).unwrap();
}

#[test]
fn sequences_of_recoveries_find_each_seeded_bug() {
    for (bug, recorded) in [(SeededBug::DroppedWithoutCopy, 5), (SeededBug::UnnamedHistories, 20)] {
        let shows = |seed| run(seed, Some(bug)).is_err_and(|text| text.contains("has dropped"));
        search(bug, recorded, 0..variable("CLUSTERS_BUG_SEEDS").unwrap_or(400), shows);
    }
}
