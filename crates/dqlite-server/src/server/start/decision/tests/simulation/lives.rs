//! What happens to the machines in one run, what an operator does, and what must hold in the end.

use dqlite_seeds::Seeds;

use super::*;

impl World {
    /// Processes start, end, and create or drop tables. A complete cluster may lose one disk.
    fn run_wild(&mut self) -> Result<(), String> {
        let scripts = [0, 1, 3][self.random(3)];
        let lifetime = [6, 15, 60][self.random(3)];
        for _ in 0..self.random(600) {
            let at = self.random(3);
            let is_script = self.random(4) < scripts;
            let chance = self.random(lifetime);
            if chance == 2 && !self.has_lost_disk && self.clusters.iter().any(|it| it.members.len() == 3) {
                self.has_lost_disk = true;
                self.machines[at] = Machine::default();
            }
            let machine = &mut self.machines[at];
            match (&machine.process, &machine.disk.node) {
                (None, _) => self.launch(at, !is_script),
                _ if chance == 0 => machine.process = None,
                (Some(Process { phase: Phase::Serving, .. }), Some(node)) if chance == 1 => {
                    let cluster = &mut self.clusters[node.cluster];
                    cluster.has_table = !cluster.has_table;
                    cluster.had_table = true;
                }
                _ => self.advance(at)?,
            }
        }
        Ok(())
    }

    /// All machines run their server, and a service manager starts it again. Returns the cluster of each that serves.
    fn run_steadily(&mut self) -> Result<[Option<usize>; 3], String> {
        for _ in 0..400 {
            let at = self.random(3);
            match &self.machines[at].process {
                Some(process) if !process.given.peers.is_empty() => self.advance(at)?,
                _ => self.launch(at, true),
            }
        }
        Ok(self.machines.each_ref().map(|machine| match (&machine.process, &machine.disk.node) {
            (Some(Process { phase: Phase::Serving, .. }), Some(node)) => Some(node.cluster),
            _ => None,
        }))
    }

    /// What the machine says once its start has come as far as it can.
    fn read_log(&mut self, at: usize) -> Result<Option<Result<Wait, Refusal>>, String> {
        for _ in 0..20 {
            if self.machines[at].report.is_none() {
                self.advance(at)?;
            }
        }
        Ok(self.machines[at].report.clone())
    }

    /// An operator follows the first message that asks for something. All processes run, so no wait for one is left.
    fn follow_remedy(&mut self, serving: [Option<usize>; 3]) -> Result<(), String> {
        // The log of a node that serves names a peer of another cluster. The operator keeps the larger one.
        let size = |at: &usize| serving[*at].map(|it| self.clusters[it].members.len());
        let several = serving.iter().flatten().collect::<BTreeSet<_>>().len() > 1;
        let mut emptied = (0..3).filter(|at| several && serving[*at].is_some()).min_by_key(size);
        for at in 0..3 {
            let (message, remedy) = match self.read_log(at)? {
                Some(Err(it @ Refusal::CannotMerge { .. })) => (it.to_string(), "move its directory away"),
                Some(Err(it @ Refusal::StrayLog { .. })) => (it.to_string(), "empty it"),
                Some(Err(other)) => return Err(format!("a server is refused: {other}")),
                Some(Ok(_)) | None => continue,
            };
            assert!(message.contains(remedy), "{message}");
            emptied = Some(at);
        }
        let Some(at) = emptied else {
            return Err(format!(
                "the machines wait for ever: {:?}",
                self.machines.each_ref().map(|it| &it.report)
            ));
        };
        let had_tables = self.clusters.iter().filter(|it| it.had_table).count();
        if !self.has_scripts {
            return Err("an operator is needed, although every process had the same options".to_owned());
        }
        // A script founds a cluster on an emptied disk.
        if self.machines[at].disk.node.is_some() && had_tables < 2 && !self.has_lost_disk {
            return Err("there are two clusters, although at most one had tables".to_owned());
        }
        self.machines[at] = Machine::default();
        Ok(())
    }
}

/// Returns how often the operator had to act.
fn simulate(seed: u64, bug: Option<Bug>) -> Result<usize, String> {
    let mut world = World {
        machines: Default::default(),
        clusters: Vec::new(),
        bug,
        random: seed,
        last_id: 1,
        has_scripts: false,
        has_lost_disk: false,
        replacements: ADDRESSES.map(|it| Replacement::new(it, Duration::ZERO)),
    };
    world.run_wild()?;
    for remedies in 0..6 {
        let serving = world.run_steadily()?;
        if serving[0].is_some() && serving == [serving[0]; 3] {
            return Ok(remedies);
        }
        world.follow_remedy(serving)?;
    }
    Err("the remedies do not end in one cluster".to_owned())
}

#[test]
fn machines_with_the_same_peers_end_in_one_cluster_and_delete_nothing_that_counts() {
    let seeds = Seeds::named("START", 1000);
    let remedies = seeds.try_run(|seed| simulate(seed, None));
    let has_both = remedies.contains(&0) && remedies.contains(&1);
    assert!(has_both || !seeds.is_full(), "both ordinary lives and remedies expected");
}

#[test]
fn the_simulation_finds_each_seeded_bug() {
    for (bug, expected) in [
        (Bug::FounderGivesWay, "has begun to join"),
        (Bug::FounderGivesWayUnseen, "wait for ever"),
        (Bug::OnlyEmptyNodesAreMarked, "has begun to join"),
        (Bug::AnyFoundingIsFinished, "two clusters"),
    ] {
        let is_found =
            (0..20_000).any(|seed| simulate(seed, Some(bug)).is_err_and(|it| it.contains(expected)));
        assert!(is_found, "{expected}");
    }
}

/// Two nodes with tables refuse each other while a third begins to join one, whose tables are dropped later. That is
/// too rare to search for.
#[test]
fn a_refused_start_remembers_that_its_peers_may_have_begun_to_join() {
    let seed = 519_244_931_950;
    assert!(simulate(seed, Some(Bug::MarkerListsNoPeers)).is_err_and(|it| it.contains("has begun to join")));
    assert!(simulate(seed, None).is_ok());
}
