//! The recoveries that LXD, Incus and MicroK8s publish, on members that have stopped one by one with unequal logs.
//!
//! No node may mix histories. In the end there is one leader, and every member has its data and its configuration, unless the
//! member holds a write that the leader lacks.

use dqlite_seeds::{Seeds, search, variable};

use super::*;
use crate::base::{Entry, EntryKind, Term};
use crate::consensus::Change;
use crate::consensus::log_view::barrier;
use crate::consensus::tests::harness::{change, voters};

#[derive(Clone, Copy, Debug)]
enum Procedure {
    /// LXD and Incus after a loss of quorum: one member is left, and adds the others again with their directories.
    OneSurvivor,
    /// Incus and LXD 5.0 for new addresses: each member is recovered with the same list.
    OnEveryMember,
    /// Later releases of LXD: one member is recovered, and its directory copied.
    CopiedDirectory,
    /// MicroK8s: the same, without term and vote.
    CopiedLog,
}

impl Disk {
    pub(super) fn recovered(&self, members: &Configuration) -> Self {
        let mut disk = self.clone();
        let entry = change(self.next_index().0, 1, members);
        disk.stored.entries.push(entry.clone());
        Self { recovery: Some(entry), ..disk }
    }

    fn writes(&self) -> impl Iterator<Item = &Entry> {
        self.stored.entries.iter().filter(|entry| entry.kind == EntryKind::Command)
    }
}

impl Simulation {
    fn on_leader(&mut self, act: impl FnOnce(&mut Ours)) -> Verdict {
        if let Some(&id) = self.leaders().first() {
            let now = self.clock(id, self.now);
            if let Server::Ours(node) = &mut self.place(id).server {
                node.consensus.note_time(now);
                act(node);
            }
            self.settle(id)?;
        }
        self.wait(400)
    }

    /// Cuts all links of a node, or repairs them. A new identity has the same effect as a cut.
    fn set_apart(&mut self, id: u64, is_apart: bool) {
        if is_apart {
            self.histories.apart.insert(id);
        } else {
            self.histories.apart.remove(&id);
        }
    }

    /// The members lose contact one by one. Those that are left elect leaders and change roles; in some runs they write.
    fn fall_apart(&mut self, order: &[u64]) -> Verdict {
        self.wait(10_000)?;
        self.scenario.over = self.prng.below(3) > 0;
        self.histories.may_fork = true;
        for &id in order {
            self.set_apart(id, true);
            for _ in 0..self.prng.below(5) {
                let other = self.any();
                let role = if self.prng.below(2) == 0 { Role::Spare } else { Role::StandBy };
                match self.prng.below(4) {
                    0 => self.on_leader(|it| it.transfer(other))?,
                    1 => self.on_leader(|it| it.change(&Change::Assign { id: NodeId(order[0]), role }))?,
                    2 => self.on_leader(|it| _ = it.consensus.propose(EntryKind::Barrier, barrier()))?,
                    _ => self.wait(7000)?,
                }
            }
        }
        self.wait(7000)
    }

    fn run_recovery(&mut self, procedure: Procedure) -> Verdict {
        self.calm = true;
        self.scenario.quiet = true;
        self.histories.keeps_writes = true;
        let mut ids: Vec<u64> = (1..=self.count()).collect();
        ids.rotate_left(usize::try_from(self.any()).unwrap());
        self.fall_apart(&ids)?;
        let (kept, lost) = ids.split_at(match procedure {
            Procedure::OneSurvivor => 1,
            Procedure::OnEveryMember => ids.len(),
            Procedure::CopiedDirectory | Procedure::CopiedLog => 2,
        });
        kept.iter().for_each(|id| self.switch_off(*id, None));
        let first = self.place(kept[0]).server.disk().recovered(&voters(kept));
        for &id in kept {
            let mut disk = first.clone();
            match procedure {
                Procedure::OnEveryMember => disk = self.place(id).server.disk().recovered(&voters(kept)),
                Procedure::CopiedLog if id != kept[0] => {
                    disk.stored.term = Term(0);
                    disk.stored.vote = NodeId(0);
                }
                Procedure::OneSurvivor | Procedure::CopiedDirectory | Procedure::CopiedLog => {}
            }
            self.switch_off(id, Some(disk));
        }
        for &id in kept.iter().rev() {
            self.set_apart(id, false);
            self.switch_on(id);
            let pause = self.prng.below(10_000);
            self.wait(pause)?;
        }
        self.wait(15_000)?;
        lost.iter().try_for_each(|id| self.add_again(*id))?;
        self.scenario.over = false;
        self.wait(20_000)?;
        self.scenario.over = true;
        self.wait(3000)?;
        self.check_members()
    }

    /// A member returns. If it has not restarted, it still knows what its old cluster has committed.
    fn add_again(&mut self, id: u64) -> Verdict {
        if self.prng.below(2) == 0 {
            self.kill(id);
        }
        self.on_leader(|it| it.change(&Change::Add { id: NodeId(id), address: format!("node-{id}") }))?;
        self.set_apart(id, false);
        self.on_leader(|it| it.change(&Change::Assign { id: NodeId(id), role: Role::StandBy }))?;
        self.wait(10_000)
    }

    fn check_members(&self) -> Verdict {
        let is_recovered = |id: &u64| self.node(*id).disk.recovery.is_some();
        let leader = self.leaders().into_iter().find(is_recovered);
        let leader = self.node(leader.ok_or_else(|| format!("no leader{}", self.describe()))?);
        for id in 1..=self.count() {
            let node = self.node(id);
            let has_own_write = node.disk.writes().any(|own| !leader.disk.writes().any(|it| it == own));
            let follows = node.machine == leader.machine
                && node.consensus.configuration() == leader.consensus.configuration();
            must!(
                follows || has_own_write,
                "server {id} stays out without a write of its own{}",
                self.describe()
            );
        }
        Ok(())
    }
}

fn run(seed: u64, bug: Option<SeededBug>) -> Verdict {
    use Procedure::{CopiedDirectory, CopiedLog, OnEveryMember, OneSurvivor};
    let procedure =
        [OneSurvivor, OnEveryMember, CopiedDirectory, CopiedLog][usize::try_from(seed % 4).unwrap()];
    let scenario = Scenario {
        voters: if seed.is_multiple_of(5) { 5 } else { 3 },
        extra: 0,
        kinds: vec![Kind::Ours],
        swaps: false,
        threshold: 10_000,
        away: 1000 * MS,
        reads: 0,
        client_every: 1000 * MS,
        ..Scenario::of(seed)
    };
    let mut simulation = Simulation::new(seed, bug, scenario);
    simulation.traced = variable("CLUSTERS_TRACE").unwrap_or(0);
    simulation.run_recovery(procedure).map_err(|text| format!("{procedure:?}: {text}"))
}

#[test]
fn published_recoveries_bring_back_all_members_without_writes_of_their_own() {
    Seeds::named("CLUSTERS", 40).try_run(|seed| run(seed, None));
}

#[test]
fn recoveries_find_a_node_that_stays_out_for_barriers() {
    let shows =
        |seed| run(seed, Some(SeededBug::BarriersCountAsWrites)).is_err_and(|it| it.contains("stays out"));
    search(SeededBug::BarriersCountAsWrites, 10, 0..64, shows);
}
