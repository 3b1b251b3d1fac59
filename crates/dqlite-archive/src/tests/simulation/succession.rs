//! Containers of one node that replace each other.
//!
//! The third promise: after an operator has followed the printed remedies, each acknowledged and archived commit is in the
//! next plain restore or in an export. A stop that succeeds has archived all. One that fails tells the operator to keep the
//! disk, so its commits are exempt. Nobody reads the log of a container that runs.

mod deploys;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use dqlite_seeds::Seeds;
use dqlite_wire::follow::Position;

use super::operator;
use super::site::{Cluster, DAY, NOTICE_TICKS, Site};
use super::world::{Nodes, Shared};
use crate::format::header::RecordHeader;
use crate::log::Log;
use crate::ownership;
use crate::seeded::ArchiveBug;

type Episode = fn(&mut Fleet) -> anyhow::Result<()>;

const EPISODES: [Episode; 15] = [
    restores_in_a_row,
    overlapping_deploy,
    twins,
    killed_during_a_request,
    old_machine_returns,
    recovery,
    damage_under_short_lives,
    days_of_short_lives,
    outage_during_a_stop,
    copied_store,
    deploys::overlapping_lives,
    deploys::long_history,
    deploys::no_databases,
    deploys::replaced_unawares,
    deploys::claimant_dies_in_a_dispute,
];

/// Each bug with an episode that shows it, and words of the check that then fails.
const BUGS: [(ArchiveBug, u64, Episode, &str); 17] = [
    (ArchiveBug::ClaimRecordsTheEnd, 0, overlapping_deploy, "nobody was told"),
    (ArchiveBug::ClaimRecordsTheEnd, 0, twins, "nobody was told"),
    (ArchiveBug::ClaimRecordsTheEnd, 0, recovery, "nobody was told"),
    (ArchiveBug::RestoredClusterClaimsAtOnce, 0, restores_in_a_row, "has written"),
    (ArchiveBug::StartReadsAllTimelines, 0, restores_in_a_row, "requests"),
    (ArchiveBug::LateWriterLeavesNoMark, 21, old_machine_returns, "nobody was told"),
    (ArchiveBug::StartTrustsMarkers, 0, deploys::replaced_unawares, "nobody was told"),
    (ArchiveBug::EmptyClaimantHidesSource, 0, deploys::claimant_dies_in_a_dispute, "nobody was told"),
    (ArchiveBug::StopSkipsUpkeep, 0, damage_under_short_lives, "nobody was told"),
    (ArchiveBug::StopSkipsUpkeep, 0, days_of_short_lives, "nothing has expired"),
    (ArchiveBug::JournalIsNotKept, 0, damage_under_short_lives, "nobody was told"),
    (ArchiveBug::JournalIsNotKept, 0, days_of_short_lives, "nothing has expired"),
    (ArchiveBug::StopDoesNotRetry, 0, outage_during_a_stop, "gives up"),
    (ArchiveBug::ReportsReachOtherClusters, 0, recovery, "the problem of another"),
    (ArchiveBug::ClaimantIsNotExported, 0, deploys::overlapping_lives, "nobody was told"),
    (ArchiveBug::CommitsWaitForChecks, 0, deploys::long_history, "a commit may wait"),
    (ArchiveBug::SharedStoreIsCheckedOnce, 0, copied_store, "a restore gives"),
];

/// Limit for the reads and listings of a life, with its restore.
const LOOKUPS_MAX: usize = 100;

/// The clusters of an episode keep their numbers and disks until it ends.
struct Fleet {
    site: Site,
    /// The state that each cluster began with, by its identity.
    parents: BTreeMap<u64, Position>,
    /// Whether the last stop of a cluster has succeeded, unless it has run since.
    stops: BTreeMap<usize, bool>,
    /// The states that the operator has exported.
    exported: Vec<Position>,
}

impl Fleet {
    fn new(seed: u64) -> Self {
        let mut site = Site::new(seed);
        site.run(10);
        site.clusters.clear();
        Self { site, parents: BTreeMap::new(), stops: BTreeMap::new(), exported: Vec::new() }
    }

    fn add(&mut self, nodes: Nodes, parent: Position) -> usize {
        self.parents.insert(nodes.position().history, parent);
        self.site.clusters.push(Cluster { nodes: Shared::new(nodes), archivers: Default::default() });
        self.boot(self.site.clusters.len() - 1);
        self.site.clusters.len() - 1
    }

    fn add_restored(&mut self, nodes: Nodes) -> usize {
        let parent = nodes.lineage.as_ref().unwrap().position;
        self.add(nodes, parent)
    }

    fn restore(&mut self) -> anyhow::Result<usize> {
        self.site.restored(|_| {}).map(|nodes| self.add_restored(nodes))
    }

    /// A restored cluster that has archived a commit.
    fn established(&mut self) -> anyhow::Result<usize> {
        let cluster = self.restore()?;
        self.archive_a_commit(cluster);
        Ok(cluster)
    }

    fn boot(&mut self, cluster: usize) {
        self.stops.remove(&cluster);
        self.site.start(cluster, 0);
    }

    fn commit(&self, cluster: usize) {
        self.site.clusters[cluster].nodes.get().commit();
    }

    fn archive_a_commit(&mut self, cluster: usize) {
        self.commit(cluster);
        self.site.run(20);
    }

    fn linger(&mut self) {
        let ticks = self.site.random.usize(..4);
        self.site.run(ticks);
    }

    fn position(&self, cluster: usize) -> Position {
        self.site.clusters[cluster].nodes.get().position()
    }

    fn kill(&mut self, cluster: usize) {
        self.site.clusters[cluster].archivers = Default::default();
    }

    /// As if the cluster had died between its claim and its first record.
    fn kill_without_records(&mut self, cluster: usize) {
        self.kill(cluster);
        let folder = format!("{:016x}/", self.position(cluster).history);
        self.site.volumes[0].get().store.objects.lock().unwrap().retain(|name, _| !name.starts_with(&folder));
    }

    fn signal(&mut self, cluster: usize) {
        let index = self.position(cluster).index;
        self.site.clusters[cluster].archivers[0].as_mut().unwrap().finish(index);
    }

    /// Returns whether the stop has succeeded.
    fn stop(&mut self, cluster: usize) -> bool {
        self.signal(cluster);
        for _ in 0..NOTICE_TICKS {
            let has_ended = self.site.clusters[cluster].archivers[0].as_ref().unwrap().has_ended();
            self.site.run(usize::from(!has_ended));
        }
        let has_succeeded = self.site.clusters[cluster].archivers[0].take().unwrap().has_succeeded();
        self.stops.insert(cluster, has_succeeded);
        has_succeeded
    }

    /// A run that ends before the archiver has made a request.
    fn short_life(&mut self, cluster: usize, pause: Duration) -> bool {
        self.site.skip(pause);
        self.boot(cluster);
        self.commit(cluster);
        self.stop(cluster)
    }

    fn log(&self, cluster: usize) -> Log {
        Log { store: self.site.store(0), timeline: self.position(cluster).history }
    }

    fn last_record(&self, cluster: usize) -> Option<RecordHeader> {
        self.log(cluster).header_below(u64::MAX).unwrap()
    }

    /// Follows a remedy that ends with `confirm`.
    fn follow(&mut self, remedy: &str) -> anyhow::Result<()> {
        let chosen =
            operator::confirmed_by(remedy).with_context(|| format!("nobody was told more than {remedy}"))?;
        if remedy.contains("stop any other cluster") {
            self.stop_writers_except(chosen)?;
        }
        self.exported.extend(operator::export(&self.site, remedy)?);
        let printed = operator::confirm(&self.site, remedy)?;
        self.exported.extend(operator::export(&self.site, &printed)?);
        Ok(())
    }

    /// A cluster that only reads is not seen in the archive, so it keeps running. It may begin to write while others stop.
    fn stop_writers_except(&mut self, chosen: u64) -> anyhow::Result<()> {
        loop {
            let found = ownership::survey(&self.site.store(0))?;
            let writer = (0..self.site.clusters.len()).find(|cluster| {
                let history = self.position(*cluster).history;
                history != chosen && found.knows(history) && self.is_running(*cluster)
            });
            let Some(writer) = writer else { return Ok(()) };
            self.stop(writer);
        }
    }

    fn is_running(&self, cluster: usize) -> bool {
        self.site.clusters[cluster].archivers[0].is_some()
    }

    /// What a start restores, after the operator has ended its wait with any of the printed choices.
    fn restored_with_help(&mut self) -> anyhow::Result<Nodes> {
        let wait = match self.site.restored(|_| {}) {
            Ok(nodes) => return Ok(nodes),
            Err(error) => error.to_string(),
        };
        println!("the start waits: {wait}");
        if wait.contains("or with that option of confirm") {
            let written = Vec::from_iter(ownership::survey(&self.site.store(0))?.written());
            let chosen = self.site.random.choice(written).context("no timeline")?;
            self.follow(&format!(
                "stop any other cluster; dqlite-node confirm --timeline {chosen:016x} /near"
            ))?;
        } else {
            let choice = self
                .site
                .random
                .choice(Vec::from_iter(wait.split(" (").filter(|it| it.contains("dqlite-node confirm"))))
                .with_context(|| format!("nobody was told more than {wait}"))?;
            self.follow(choice)?;
        }
        self.site.restored(|_| {}).context("after the remedy")
    }

    /// Checks the promise, and ends the episode.
    fn check(&mut self) -> anyhow::Result<()> {
        (0..self.site.clusters.len()).for_each(|cluster| self.kill(cluster));
        let nodes = self.restored_with_help()?;
        (0..self.site.clusters.len()).try_for_each(|it| self.check_kept(it, &nodes))?;
        self.site.clusters.clear();
        self.stops.clear();
        self.exported.clear();
        Ok(())
    }

    fn check_kept(&self, cluster: usize, restored: &Nodes) -> anyhow::Result<()> {
        let owed = match self.stops.get(&cluster) {
            Some(false) => None,
            Some(true) => Some(self.position(cluster)),
            None => self.last_record(cluster).map(|it| it.to.position),
        };
        let newest = restored.lineage.as_ref().unwrap().position;
        let lineage =
            |end: &Position| std::iter::successors(Some(*end), |it| self.parents.get(&it.history).copied());
        let mut ancestors = self.exported.iter().chain([&newest]).flat_map(lineage);
        // Index 2 is the state that was restored.
        if let Some(owed) = owed.filter(|it| it.index > 2) {
            let is_kept = ancestors.any(|it| it.history == owed.history && it.index >= owed.index);
            ensure!(is_kept, "a restore lacks {owed}, and nobody was told");
        }
        let nodes = self.site.clusters[cluster].nodes.get();
        let commit = nodes.model.commits.iter().find(|it| it.moment.position == newest);
        ensure!(commit.is_none_or(|it| it.state == restored.model.last().state), "{newest} has other pages");
        Ok(())
    }
}

fn restores_in_a_row(fleet: &mut Fleet) -> anyhow::Result<()> {
    let store = Arc::clone(&fleet.site.volumes[0].get().store);
    let counts = || (*store.lookups.lock().unwrap(), store.objects.lock().unwrap().len());
    let mut writers = 0;
    for life in 0..40 {
        let (lookups, objects) = counts();
        let cluster = fleet.restore()?;
        let writes = fleet.site.random.u8(..4) > 0;
        fleet.linger();
        if writes {
            fleet.commit(cluster);
        }
        ensure!(fleet.stop(cluster), "the stop of life {life} has failed");
        ensure!(writes || counts().1 == objects, "life {life} has written without a change");
        // The first restores read what the last episode has left.
        ensure!(
            writers < 2 || counts().0 - lookups <= LOOKUPS_MAX,
            "life {life} makes {} requests",
            counts().0 - lookups
        );
        writers += usize::from(writes);
    }
    Ok(())
}

/// The old container commits during the download, and perhaps before or after the new one's first change.
fn overlapping_deploy(fleet: &mut Fleet) -> anyhow::Result<()> {
    let old = fleet.established()?;
    let late = fleet.site.random.u8(..3);
    let nodes = fleet.site.restored(|site| {
        let mut nodes = site.clusters[old].nodes.get();
        nodes.commit();
        // This makes a gap.
        if site.random.u8(..4) == 0 {
            nodes.first_index = nodes.position().index;
        }
        drop(nodes);
        site.run(20);
    })?;
    let new = fleet.add_restored(nodes);
    fleet.site.check_restore(new, 0).context("after a commit during the download")?;
    if late == 1 {
        fleet.archive_a_commit(old);
        ensure!(
            fleet.site.problem(new, 0).is_some_and(|it| it.contains("dqlite-node export")),
            "no command exports the commit"
        );
    }
    fleet.commit(new);
    fleet.linger();
    if late == 2 {
        fleet.commit(old);
    }
    let is_clean = fleet.stop(old) & fleet.stop(new) && fleet.site.restore(0).is_ok();
    ensure!(is_clean || late > 0, "a deploy that loses nothing needs an operator");
    Ok(())
}

/// Two containers restore the same state. One writes, and may be replaced, before the other does.
fn twins(fleet: &mut Fleet) -> anyhow::Result<()> {
    let slow = fleet.restore()?;
    replace(fleet, 1..4)?;
    fleet.commit(slow);
    fleet.stop(slow);
    Ok(())
}

fn replace(fleet: &mut Fleet, lives: std::ops::Range<usize>) -> anyhow::Result<()> {
    for _ in 0..fleet.site.random.usize(lives) {
        let cluster = fleet.restore()?;
        fleet.commit(cluster);
        ensure!(fleet.stop(cluster), "a stop has failed");
    }
    Ok(())
}

/// Its claim or record arrives while the next container runs.
fn killed_during_a_request(fleet: &mut Fleet) -> anyhow::Result<()> {
    let killed = fleet.restore()?;
    fleet.commit(killed);
    fleet.linger();
    fleet.site.volumes[0].get().delayed = Some(Vec::new());
    fleet.commit(killed);
    fleet.site.run(2);
    fleet.kill(killed);
    let requests = fleet.site.volumes[0].get().delayed.take().unwrap();
    let next = fleet.restore()?;
    fleet.commit(next);
    fleet.linger();
    requests.iter().try_for_each(|(name, bytes)| fleet.site.store(0).create(name, bytes).map(drop))?;
    fleet.stop(next);
    Ok(())
}

fn old_machine_returns(fleet: &mut Fleet) -> anyhow::Result<()> {
    let old = fleet.established()?;
    fleet.kill(old);
    // A start does not probe a timeline that was replaced six times or more.
    replace(fleet, 1..10)?;
    if fleet.site.random.bool() {
        ensure!(!fleet.short_life(old, DAY / 24), "a stop succeeds although no restore takes its commit");
    } else {
        fleet.boot(old);
        fleet.commit(old);
        fleet.linger();
        fleet.linger();
    }
    Ok(())
}

/// A member is recovered, which may have missed a commit. Then the others boot again.
fn recovery(fleet: &mut Fleet) -> anyhow::Result<()> {
    let old = fleet.established()?;
    let missed = fleet.site.random.usize(..2);
    fleet.archive_a_commit(old);
    fleet.kill(old);
    let nodes = fleet.site.clusters[old].nodes.get().recovered(missed, &mut fleet.site.random);
    let parent = Position { history: fleet.position(old).history, ..nodes.position() };
    let new = fleet.add(nodes, parent);
    fleet.archive_a_commit(new);
    ensure!(missed > 0 || fleet.site.problem(new, 0).is_none(), "a complete recovery is degraded");
    fleet.site.clusters[old].nodes.get().stranger = Some(fleet.site.clusters[new].nodes.share());
    fleet.boot(old);
    fleet.site.run(NOTICE_TICKS);
    let Some(problem) = fleet.site.problem(new, 0) else { return Ok(()) };
    ensure!(
        !problem.contains("has claimed the archive"),
        "a cluster shows the problem of another: {problem}"
    );
    fleet.follow(&problem)
}

fn damage_under_short_lives(fleet: &mut Fleet) -> anyhow::Result<()> {
    let job = fleet.established()?;
    (0..2).for_each(|_| fleet.archive_a_commit(job));
    fleet.stop(job);
    let name = fleet.log(job).record_name(1);
    let store = Arc::clone(&fleet.site.volumes[0].get().store);
    if fleet.site.random.bool() {
        store.objects.lock().unwrap().remove(&name);
    } else {
        *store.objects.lock().unwrap().get_mut(&name).unwrap().last_mut().unwrap() ^= 1;
    }
    ensure!((0..8).all(|_| fleet.short_life(job, DAY / 24)), "a stop has failed");
    Ok(())
}

/// The retention is three days, and short lives keep up to three times as much.
fn days_of_short_lives(fleet: &mut Fleet) -> anyhow::Result<()> {
    let job = fleet.established()?;
    ensure!((0..24).all(|_| fleet.short_life(job, DAY / 2)), "a stop has failed");
    ensure!(!fleet.log(job).has_record(0)?, "nothing has expired");
    let timeline = crate::Timeline::load(fleet.log(job))?;
    let kept = timeline.spans().last().map_or(0, |span| span.end().time_us - span.start().time_us);
    ensure!(Duration::from_micros(kept) >= DAY * 3, "too much has expired");
    Ok(())
}

fn outage_during_a_stop(fleet: &mut Fleet) -> anyhow::Result<()> {
    let cluster = if fleet.site.random.bool() { fleet.restore()? } else { fleet.established()? };
    fleet.site.volumes[0].get().refused.push(0);
    fleet.commit(cluster);
    fleet.signal(cluster);
    fleet.site.run(10);
    fleet.site.volumes[0].get().refused.clear();
    ensure!(fleet.stop(cluster), "a stop gives up early");
    Ok(())
}

/// A follower gets a copy of the store as its location.
fn copied_store(fleet: &mut Fleet) -> anyhow::Result<()> {
    let cluster = fleet.established()?;
    let objects = fleet.site.volumes[0].get().store.objects.lock().unwrap().clone();
    *fleet.site.volumes[1].get().store.objects.lock().unwrap() = objects;
    fleet.site.start_in(cluster, 1, 1);
    fleet.site.run(10);
    fleet.commit(cluster);
    fleet.site.run(NOTICE_TICKS);
    fleet.site.check_health(false)
}

fn simulate(seed: u64, episodes: &[Episode]) -> anyhow::Result<()> {
    let mut fleet = Fleet::new(seed);
    let mut order = Vec::from_iter(episodes.iter().enumerate());
    fleet.site.random.shuffle(&mut order);
    order.into_iter().try_for_each(|(number, episode)| {
        episode(&mut fleet).and_then(|()| fleet.check()).with_context(|| format!("episode {number}"))
    })
}

#[test]
fn an_archived_commit_is_restored_or_someone_is_told() {
    Seeds::named("ARCHIVE", 4).try_run(|seed| simulate(seed, &EPISODES));
}

/// Overlapping lives have the most orders of events, and each takes little time.
#[test]
fn overlapping_lives_leave_no_commit_behind_unnoticed() {
    Seeds::named("ARCHIVE", 4).try_run(|seed| simulate(seed, &[deploys::overlapping_lives]));
}

#[test]
fn short_lives_under_a_clock_that_is_ahead_delete_nothing_early() {
    let mut fleet = Fleet::new(0);
    let job = fleet.established().unwrap();
    assert!(fleet.short_life(job, DAY));
    fleet.site.clusters[job].nodes.get().epoch += DAY * 400;
    assert!((0..7).all(|_| fleet.short_life(job, DAY / 4)));
    assert!(fleet.log(job).has_record(0).unwrap());
}

#[test]
fn a_reader_repairs_damage_after_a_claimant_has_died_without_records() {
    let mut fleet = Fleet::new(0);
    let source = fleet.established().unwrap();
    let store = Arc::clone(&fleet.site.volumes[0].get().store);
    fleet.kill(source);
    let dead = fleet.established().unwrap();
    fleet.kill_without_records(dead);
    let reader = fleet.restore().unwrap();
    let name = fleet.log(source).record_name(0);
    fleet.site.run(NOTICE_TICKS);
    assert!(fleet.last_record(reader).is_none());
    *store.objects.lock().unwrap().get_mut(&name).unwrap().last_mut().unwrap() ^= 1;
    fleet.site.wait_a_day();
    fleet.site.check_restore(reader, 0).unwrap();
}

#[test]
fn a_first_record_that_arrives_after_the_next_claim_is_noticed() {
    let mut fleet = Fleet::new(0);
    let killed = fleet.established().unwrap();
    let store = Arc::clone(&fleet.site.volumes[0].get().store);
    fleet.kill(killed);
    let (name, record) =
        store.objects.lock().unwrap().remove_entry(&fleet.log(killed).record_name(0)).unwrap();
    fleet.established().unwrap();
    store.objects.lock().unwrap().insert(name, record);
    fleet.check().unwrap();
}

#[test]
fn each_seeded_bug_is_found() {
    for (bug, recorded, episode, words) in BUGS {
        super::find(bug, recorded, words, |seed| simulate(seed, &[episode]));
    }
}
