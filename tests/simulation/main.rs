//! Simulation of one node: it runs, crashes at any operation of its disk, and restarts, while clients record
//! the answers that they get. `cluster` has several nodes. A seed decides everything, and a failure prints
//! the command that repeats it.
//!
//! Checked: every acknowledged write is there, in every later read and after every restart; a refused write
//! never is; a transaction is there whole or not at all; the history is serialisable; rows, errors and "no row changed" are
//! true however their transaction ends; every request has one answer; the pages after a restart are those from before. Clients that change pages themselves count their commits: none is lost, made twice,
//! or there after it was called lost, and no page in a client's cache is out of date.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::time::Duration;

use client::Client;
use cluster::{Attack, Cluster};
use dqlite::base::Prng;
use dqlite::consensus::SeededBug;
use dqlite::disk::simulated::{Fault, Survival};
use dqlite::disk::{Disk, SimulatedDisk};
use dqlite_seeds::{Seeds, search};
use history::History;
use node::Node;
use page_client::{Commits, Mistake, PageClient};

mod client;
mod cluster;
mod history;
mod node;
mod page_client;
mod space;
mod transactions;

/// Seeds of a usual run.
const SEEDS: u64 = 300;
const CLUSTER_SEEDS: u64 = 60;
const AHEAD_SEEDS: u64 = 16;
const SLOW_SEEDS: u64 = 12;
const SPACE_SEEDS: u64 = 30;
const CLUSTER_SPACE_SEEDS: u64 = 12;

/// How long a node may take to answer all clients, in seconds of its own time.
const PATIENCE_S: usize = 90;

struct Sim {
    prng: Prng,
    disk: SimulatedDisk,
    history: History,
    clients: Vec<Client>,
    commits: Commits,
    page_clients: Vec<PageClient>,
    connections: u64,
    /// Transactions that were overtaken and continued.
    refreshed: u64,
    /// The database's pages, while nothing can have changed them.
    image: Option<Vec<u8>>,
    /// The number of transactions in parts, if the node is to make any.
    in_parts: Option<usize>,
}

impl Sim {
    fn new(seed: u64) -> Self {
        Self {
            prng: Prng::new(seed),
            disk: SimulatedDisk::new(seed),
            history: History::default(),
            clients: Vec::new(),
            commits: Commits::default(),
            page_clients: Vec::new(),
            connections: 0,
            refreshed: 0,
            image: None,
            in_parts: None,
        }
    }

    fn below(&mut self, bound: u64) -> usize {
        usize::try_from(self.prng.below(bound)).unwrap()
    }

    fn power_is_off(&self) -> bool {
        self.disk.clone().list().is_err()
    }

    fn crash(&mut self) {
        let survival = [Survival::Nothing, Survival::Everything, Survival::Torn][self.below(3)];
        self.disk.crash(survival);
        self.disk.set_capacity(None);
    }

    /// Several runs of a node on one directory.
    fn run(&mut self) -> Result<(), String> {
        for life in 0..4 {
            if self.below(3) == 0 {
                let at = self.prng.below(40);
                self.disk.fail_at(at, Fault::PowerOff);
            }
            let mut node = loop {
                let start = if self.in_parts.is_some() { Node::start_with_parts } else { Node::start };
                match start(&self.disk, &mut self.prng) {
                    Ok(node) => break node,
                    Err(_) if self.power_is_off() => self.crash(),
                    Err(text) => return Err(format!("life {life}: no start: {text}")),
                }
            };
            let clean = self.live(&mut node).map_err(|text| format!("life {life}: {text}"))?;
            self.in_parts = self.in_parts.map(|count| count + node.commits_of_parts);
            self.refreshed += node.core.stats().refreshed;
            for client in std::mem::take(&mut self.clients) {
                client.leave(&mut self.history)?;
            }
            self.page_clients.clear();
            if clean && self.below(2) == 0 {
                node.close();
            } else {
                drop(node);
                self.crash();
            }
        }
        Ok(())
    }

    fn connect(&mut self, node: &mut Node) -> Client {
        self.connections += 1;
        Client::connect(node, self.connections)
    }

    fn connect_for_pages(&mut self, node: &mut Node) -> PageClient {
        self.connections += 1;
        PageClient::connect(node, self.connections)
    }

    /// Asks for the outcome of all commits whose answers were lost.
    fn learn_of_commits(&mut self, node: &mut Node) -> Result<bool, String> {
        let mut client = self.connect_for_pages(node);
        client.open(node);
        self.page_clients.push(client);
        for number in self.commits.history.undecided() {
            if !self.quiesce(node)? {
                return Ok(false);
            }
            self.page_clients[0].ask_for_outcome(node, &self.commits, number);
        }
        if !self.quiesce(node)? {
            return Ok(false);
        }
        self.page_clients[0].read(node, &self.commits);
        self.quiesce(node)
    }

    /// One run of the node. Returns whether it ends with everything answered and stored.
    fn live(&mut self, node: &mut Node) -> Result<bool, String> {
        let first = self.connect(node);
        self.clients.push(first);
        for request in [
            |client: &mut Client, node: &mut Node| client.open(node, "test"),
            Client::dump,
            Client::create_table,
        ] {
            request(&mut self.clients[0], node);
            if !self.quiesce(node)? {
                return Ok(false);
            }
            let image = std::mem::take(&mut self.clients[0].image);
            if !image.is_empty() && self.image.take().is_some_and(|before| before != image) {
                return Err("the pages are not those from before".to_owned());
            }
        }
        let mark = self.history.mark();
        self.clients[0].read(node, mark, &mut self.prng);
        if !self.quiesce(node)? {
            return Ok(false);
        }
        if let Some(code) = self.clients[0].failure {
            return Err(format!("the first read after a start failed: {code}"));
        }
        let found = self.clients[0].found.clone();
        self.history.restarted(&found)?;
        if !self.learn_of_commits(node)? {
            return Ok(false);
        }
        self.image = None;
        for _ in 0..3 {
            let client = self.connect(node);
            self.clients.push(client);
        }
        let second = self.connect_for_pages(node);
        self.page_clients.push(second);
        let fault =
            [None, None, Some(Fault::PowerOff), Some(Fault::PowerOff), Some(Fault::Broken)][self.below(5)];
        if let Some(fault) = fault {
            let at = self.prng.below(300);
            self.disk.fail_at(at, fault);
        }
        for _ in 0..150 + self.below(600) {
            self.step(node)?;
            if self.power_is_off() {
                return Ok(false);
            }
        }
        self.disk.set_capacity(None);
        if !self.quiesce(node)? || fault.is_some() {
            return Ok(false);
        }
        let mut last = self.connect(node);
        last.dump(node);
        self.clients.push(last);
        if !self.quiesce(node)? {
            return Ok(false);
        }
        self.image = self.clients.last().map(|client| client.image.clone()).filter(|image| !image.is_empty());
        Ok(true)
    }

    /// One random event.
    fn step(&mut self, node: &mut Node) -> Result<(), String> {
        let at = self.below(self.clients.len() as u64);
        let page_client = &mut self.page_clients[at % 2];
        match self.prng.below(30) {
            24..28 => page_client.act(node, &mut self.commits, &mut self.prng),
            28 => drop(page_client.take(node, &mut self.commits, usize::MAX)?),
            29 if page_client.is_lost() || self.prng.below(8) == 0 => {
                let next = self.connect_for_pages(node);
                let gone = std::mem::replace(&mut self.page_clients[at % 2], next);
                node.core.handle_gone(gone.conn, node.now);
                node.collect();
            }
            29 => {}
            0..6 => self.clients[at].act(node, &mut self.history, &mut self.prng),
            6..11 => {
                let job = self.below(8);
                node.run_job(job);
            }
            11..14 => {
                let count = 1 + self.below(4);
                node.run_disk(count);
            }
            14..17 => node.deliver(),
            17..20 => {
                let count = [1, 20, 1 << 30][self.below(3)];
                self.clients[at].take(node, &mut self.history, count)?;
            }
            20 => {
                let time = Duration::from_millis(self.prng.below(3000));
                node.pass(time);
            }
            21 => {
                node.run_snapshot();
                let steps = self.prng.below(8);
                node.prepare(steps);
            }
            22 if self.clients[at].is_lost() || self.below(4) == 0 => {
                let next = self.connect(node);
                let gone = std::mem::replace(&mut self.clients[at], next);
                node.core.handle_gone(gone.conn, node.now);
                node.collect();
                gone.leave(&mut self.history)?;
            }
            _ if self.below(6) == 0 => {
                let more = self.prng.below(20_000);
                let full = self.below(2) == 0;
                self.disk.set_capacity(full.then(|| self.disk.used_bytes() + more));
            }
            _ => {}
        }
        match node.closed.pop() {
            Some(conn) if self.clients.iter().any(|client| client.conn == conn) => {
                Err(format!("the node closed the connection {}", conn.0))
            }
            _ => Ok(()),
        }
    }

    /// Lets all work finish; `false` when the power fails meanwhile.
    fn quiesce(&mut self, node: &mut Node) -> Result<bool, String> {
        for _ in 0..PATIENCE_S {
            let mut busy = true;
            while busy {
                busy = node.has_jobs() || node.has_disk_work();
                node.run_job(0);
                node.run_disk(usize::MAX);
                node.deliver();
                node.run_snapshot();
                for client in &mut self.clients {
                    busy |= client.take(node, &mut self.history, usize::MAX)?;
                }
                for client in &mut self.page_clients {
                    busy |= client.take(node, &mut self.commits, usize::MAX)?;
                }
            }
            if self.power_is_off() {
                return Ok(false);
            }
            let pages_wait = self.page_clients.iter().any(PageClient::is_waiting);
            if !pages_wait && !self.clients.iter().any(Client::is_waiting) {
                return Ok(true);
            }
            node.pass(Duration::from_secs(1));
        }
        let waiting = self.clients.iter().filter(|client| client.is_waiting()).map(Client::state);
        let for_pages = self.page_clients.iter().filter(|client| client.is_waiting());
        let waiting: Vec<String> = waiting.chain(for_pages.map(PageClient::state)).collect();
        Err(format!("never answered: {}", waiting.join("; ")))
    }
}

/// Runs these seeds. `run` says whether all rare events have occurred. A full run that lacks one goes on with fixed
/// seeds, so that it does not fail by chance.
fn run_until_covered(seeds: &Seeds, mut run: impl FnMut(u64) -> Result<bool, String>) {
    let is_covered = seeds.try_run(&mut run).contains(&true);
    assert!(is_covered || !seeds.is_full() || Seeds::fixed(100).any(run), "the runs do nothing");
}

#[test]
fn whatever_happens_clients_are_told_the_truth_and_the_node_starts_again() {
    let mut refreshed = 0;
    Seeds::named("NODE", SEEDS).try_run(|seed| {
        let mut sim = Sim::new(seed);
        sim.run().map(|()| refreshed += sim.refreshed)
    });
    println!("{refreshed} transactions refreshed");
}

#[test]
fn a_transaction_in_parts_is_whole_or_absent_whatever_happens_to_its_node() {
    run_until_covered(&Seeds::named("NODE", SEEDS / 2), |seed| {
        let mut sim = Sim { in_parts: Some(0), ..Sim::new(seed) };
        sim.run().map(|()| sim.in_parts > Some(10))
    });
}

#[test]
fn a_transaction_in_parts_is_whole_or_absent_on_all_nodes_while_leaders_die() {
    run_until_covered(&Seeds::named("NODE", CLUSTER_SEEDS / 2), |seed| {
        let mut cluster = Cluster::new(seed, None).with_parts();
        cluster.run().map(|()| cluster.commits_of_parts() > 10 && cluster.leaders_lost > 0)
    });
}

#[test]
fn transactions_in_parts_survive_full_disks_and_leaders_that_run_ahead() {
    Seeds::named("NODE", CLUSTER_SPACE_SEEDS).try_run(|seed| {
        let mut cluster = Cluster::new(seed / 2, None).with_parts();
        match seed % 2 {
            0 => cluster.run_on_small_disks(&mut Default::default()),
            _ => cluster.run_with_stalling_leaders(&mut Default::default()),
        }
    });
}

#[test]
fn seeded_bugs_of_transactions_in_parts_are_found() {
    for (bug, recorded) in [(SeededBug::SnapshotBetweenParts, 0), (SeededBug::PartsForAll, 309)] {
        let run = |cluster: Cluster| cluster.with_parts().run();
        let seed = search(bug, recorded, (1..4000).step_by(4).chain(0..200), |seed| {
            run(Cluster::new(seed, None).with_bug(bug)).is_err()
        });
        assert_eq!(run(Cluster::new(seed, None)), Ok(()), "seed {seed} without {bug:?}");
    }
}

#[test]
fn a_refresh_without_a_check_of_the_reads_is_found_out() {
    SeededBug::seed(Some(SeededBug::UncheckedReads));
    let found = (0..SEEDS).find_map(|seed| Sim::new(seed).run().err());
    SeededBug::seed(None);
    assert!(found.as_ref().is_some_and(|text| text.contains("not serialisable")), "{found:?}");
}

#[test]
fn a_node_on_a_small_disk_frees_all_space_that_can_be_freed() {
    let mut counts = space::Counts::default();
    Seeds::named("NODE", SPACE_SEEDS).try_run(|seed| space::SmallDisk::new(seed, &mut counts).run());
    println!("{counts:?}");
}

#[test]
fn clients_of_a_cluster_whose_disks_fill_are_answered() {
    let mut counts = cluster::space::Counts::default();
    run_until_covered(&Seeds::named("NODE", CLUSTER_SPACE_SEEDS), |seed| {
        Cluster::new(seed, None).run_on_small_disks(&mut counts)?;
        Ok(counts.undecided > 0 && counts.refused_reads > 0)
    });
    println!("{counts:?}");
}

#[test]
fn a_disk_that_lies_about_its_syncs_is_found_out() {
    let lied_to = |seed| {
        let mut sim = Sim::new(seed);
        sim.disk.ignore_syncs(Some("sync open-#: write"));
        sim.run().is_err()
    };
    assert!((0..30).any(lied_to));
}

#[test]
fn clients_of_a_cluster_are_told_the_truth_while_leaders_die() {
    let mut leaders_lost = 0;
    let mut commits = 0;
    Seeds::named("NODE", CLUSTER_SEEDS).try_run(|seed| {
        let mut cluster = Cluster::new(seed, None);
        cluster.run().map(|()| {
            leaders_lost += cluster.leaders_lost;
            commits += cluster.commits.history.mark();
        })
    });
    println!("{leaders_lost} leaders lost, {commits} commits of pages");
}

#[test]
fn a_leader_that_is_ahead_of_its_disk_loses_no_write_when_it_dies_or_the_disk_fails_or_fills() {
    let mut counts = cluster::ahead::Counts::default();
    run_until_covered(&Seeds::named("NODE", AHEAD_SEEDS), |seed| {
        Cluster::new(seed, None).run_with_stalling_leaders(&mut counts)?;
        Ok(counts.killed.min(counts.failed).min(counts.full) > 0)
    });
    println!("{counts:?}");
}

#[test]
fn writes_commit_while_disks_stay_slow_and_no_leader_leaves_without_a_better_one() {
    Seeds::named("NODE", SLOW_SEEDS).try_run(|seed| Cluster::new(seed, None).run_on_slow_disks());
}

#[test]
fn writes_go_on_beside_a_minority_with_lasting_faults() {
    Seeds::named("NODE", SLOW_SEEDS).try_run(|seed| Cluster::new(seed, None).run_with_bad_minority());
}

#[test]
fn followers_that_are_silent_during_a_sync_depose_their_leader() {
    let bug = SeededBug::SilentWhileStoring;
    search(bug, 0, 0..60, |seed| Cluster::new(seed, None).with_bug(bug).run_on_slow_disks().is_err());
}

#[test]
fn a_leader_with_little_disk_space_waits_for_its_own_log() {
    let runs_ahead = |segments| Cluster::new(2, None).runs_ahead_on(segments * node::SEGMENT_BYTES);
    assert_eq!([8, 1000].map(runs_ahead), [Ok(false), Ok(true)]);
}

#[test]
fn a_leader_that_runs_ahead_without_a_majority_loses_writes() {
    let run = |mut cluster: Cluster| cluster.run_with_stalling_leaders(&mut Default::default());
    let bug = SeededBug::UnsyncedLeaderCounts;
    let seed = search(bug, 0, 0..100, |seed| run(Cluster::new(seed, None).with_bug(bug)).is_err());
    assert_eq!(run(Cluster::new(seed, None)), Ok(()), "seed {seed} without the bug");
}

#[test]
fn mistakes_of_clients_that_change_pages_are_found() {
    for (mistake, recorded) in [(Mistake::KeepsPages, 1), (Mistake::AssumesLoss, 54)] {
        search(mistake, recorded, 0..200, |seed| Cluster::new(seed, Some(mistake)).run().is_err());
    }
}

#[test]
fn seeded_bugs_of_leases_and_transactions_give_clients_wrong_answers() {
    for (bug, recorded, attack) in [
        (SeededBug::NoWaitAfterStart, 7, Attack::Restart),
        (SeededBug::LeaseDuringTransfer, 7, Attack::Transfer),
        (SeededBug::LeaseByTicks, 2, Attack::Pause),
        (SeededBug::EarlyLeaseCheck, 4, Attack::Pause),
        (SeededBug::ProvisionalEnd, 1, Attack::Refusal),
        (SeededBug::ProvisionalAnswers, 1, Attack::Refusal),
        (SeededBug::UnconfirmedUnderLock, 0, Attack::Pause),
        (SeededBug::LastingConfirmation, 1, Attack::Pause),
    ] {
        let fails = |seed| Cluster::new(seed, None).with_bug(bug).run_under(attack).is_err();
        let seed = search(bug, recorded, 0..300, fails);
        assert_eq!(Cluster::new(seed, None).run_under(attack), Ok(()), "seed {seed} without {bug:?}");
    }
}
