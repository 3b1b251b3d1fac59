//! A machine that has run alone becomes a member under a new ID, with its old disk. Its power may fail at each step.
//!
//! It must end with exactly the cluster's data, and with a copy of all its own writes. Its leader may be a C node.

use dqlite_seeds::{Seeds, search, variable};

use super::*;

impl Simulation {
    /// Runs a sole member with some restarts, and returns its disk.
    fn run_alone(&mut self) -> Result<Disk, String> {
        self.calm = true;
        // Its commands must differ from those of the cluster.
        self.done.writes = 1 << 32;
        for _ in 0..=self.prng.below(4) {
            self.switch_on(1);
            let time = 100 + self.prng.below(3000);
            self.wait(time)?;
            self.switch_off(1, None);
        }
        // The log counts as inherited only with an entry of the last term.
        self.switch_on(1);
        while self.place(1).server.disk().stored.terms().last()
            != Some(&self.place(1).server.disk().stored.term.0)
        {
            self.wait(100)?;
        }
        self.switch_off(1, None);
        Ok(Disk { is_foreign: true, ..self.place(1).server.disk().clone() })
    }

    /// The last machine is a stand-by, which first starts on this disk.
    fn run_newcomer(&mut self, disk: Disk) -> Verdict {
        let id = self.count();
        let own = disk.exportable();
        self.calm = true;
        self.histories.may_fork = true;
        self.place(id).kind = Kind::Ours;
        self.switch_off(id, Some(disk));
        self.wait(15_000)?;
        let terms = self.terms_of_leaders();
        let mut crashes = self.prng.below(4);
        let has_crashed = crashes > 0;
        self.switch_on(id);
        for _ in 0..400 {
            self.wait(50)?;
            if crashes > 0 && !self.place(id).server.disk().jobs.is_empty() && self.prng.below(3) == 0 {
                crashes -= 1;
                self.kill(id);
            }
        }
        self.wait(40_000)?;
        self.scenario.over = true;
        self.wait(5000)?;

        let machines = Vec::from_iter(self.places.iter().map(|it| it.server.machine()));
        must!(machines.iter().all(|it| *it == machines[0]), "the newcomer has other data{}", self.describe());
        let has_writes = own.image != 0 || !own.commands.is_empty();
        let is_kept =
            self.node(id).disk.kept.iter().any(|it| (it.image, &it.commands) == (own.image, &own.commands));
        must!(is_kept || !has_writes, "the newcomer has dropped its writes");
        must!(has_crashed || self.terms_of_leaders() == terms, "the newcomer has deposed the leader");
        Ok(())
    }

    fn terms_of_leaders(&mut self) -> Vec<crate::base::Term> {
        self.leaders().into_iter().map(|id| self.place(id).server.disk().stored.term).collect()
    }
}

fn run(seed: u64, bug: Option<SeededBug>) -> Verdict {
    let usual = Scenario {
        swaps: false,
        settings_differ: false,
        away: 1000 * MS,
        reads: 0,
        quiet: true,
        client_every: 100 * MS,
        ..Scenario::of(seed)
    };
    let alone = Scenario { voters: 1, extra: 0, kinds: vec![Kind::Ours], ..usual.clone() };
    let is_alone = seed.is_multiple_of(4);
    let cluster = Scenario { voters: if is_alone { 1 } else { 3 }, extra: 1, has_stand_bys: true, ..usual };
    let all = || {
        let disk = Simulation::new(!seed, None, alone).run_alone()?;
        let mut simulation = Simulation::new(seed, bug, cluster);
        simulation.traced = variable("CLUSTERS_TRACE").unwrap_or(0);
        simulation.run_newcomer(disk)
    };
    catch_unwind(AssertUnwindSafe(all)).unwrap_or_else(|panic| Err(panic_text(panic.as_ref()).to_owned()))
}

#[test]
fn a_lone_machine_joins_under_a_new_id_and_keeps_a_copy_of_its_writes() {
    Seeds::named("CLUSTERS", 40).try_run(|seed| run(seed, None));
}

#[test]
fn newcomers_find_each_seeded_bug() {
    for (bug, recorded) in [(SeededBug::InheritedLogIsOwn, 0), (SeededBug::DroppedWithoutCopy, 0)] {
        run(search(bug, recorded, 0..64, |seed| run(seed, Some(bug)).is_err()), None).unwrap();
    }
}
