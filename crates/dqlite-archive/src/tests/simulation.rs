//! The real archiver, the nodes' record of its reports, `confirm` and restores, through weeks of faults.
//!
//! An episode has one to three faults, a day in which they must be noticed, and a recovery. `site` has two promises, and
//! `succession` the third. `operator` follows the printed remedies.

mod operator;
mod process;
mod site;
mod succession;
mod world;

use std::sync::Arc;

use anyhow::ensure;
use dqlite_formats::protocol::archived::ExpectedArchives;
use dqlite_seeds::{Seeds, search};

use self::site::{COMMAND, DAY, EPOCH, NOTICE_TICKS, Site};

use crate::ownership;
use crate::seeded::{ArchiveBug, SEEDED};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    EmptyCluster,
    RestoredCluster,
    PlainRestore,
    Recovery,
    ClonedDisks,
    Unmounted,
    KilledCommand,
    UnusableLocation,
    RefusedNode,
    NewKey,
    LostObject,
    CorruptObject,
    CleanStop,
    KilledLeader,
    WrongClock,
    FailingStore,
    SlowStore,
    ShortLog,
}

const FAULTS: [Fault; 18] = {
    use Fault::*;
    [
        EmptyCluster,
        RestoredCluster,
        PlainRestore,
        Recovery,
        ClonedDisks,
        Unmounted,
        KilledCommand,
        UnusableLocation,
        RefusedNode,
        NewKey,
        LostObject,
        CorruptObject,
        CleanStop,
        KilledLeader,
        WrongClock,
        FailingStore,
        SlowStore,
        ShortLog,
    ]
};

/// Each bug with the fault that shows it, and words of the check that then fails.
const BUGS: [(ArchiveBug, u64, Fault, &str); 12] = [
    (ArchiveBug::ClocksChooseTheTimeline, 0, Fault::RestoredCluster, "is healthy"),
    (ArchiveBug::EmptyClusterClaims, 0, Fault::EmptyCluster, "an empty cluster"),
    (ArchiveBug::IdleWriterDoesNotWatch, 2, Fault::RestoredCluster, "a restore gives"),
    (ArchiveBug::DivergedClusterStops, 2, Fault::ClonedDisks, "stays degraded"),
    (ArchiveBug::GrowthIsIgnored, 0, Fault::RestoredCluster, "does not wait"),
    (ArchiveBug::ClaimIsForgotten, 0, Fault::Unmounted, "a restore gives"),
    (ArchiveBug::LocationIsNotNamed, 0, Fault::KilledCommand, "a restore gives"),
    (ArchiveBug::FailedStartIsSilent, 1, Fault::UnusableLocation, "a restore gives"),
    (ArchiveBug::NewKeyGetsNoBase, 1, Fault::NewKey, "does not decrypt"),
    (ArchiveBug::NodeIsNotNamed, 0, Fault::RefusedNode, "does not name"),
    (ArchiveBug::CorruptionIsIgnored, 2, Fault::CorruptObject, "checksum"),
    (ArchiveBug::StopDoesNotWait, 0, Fault::CleanStop, "after a clean stop"),
];

fn simulate(seed: u64, faults: &[Fault], episodes: usize) -> anyhow::Result<()> {
    let mut site = Site::new(seed);
    site.run(10);
    for _ in 0..episodes {
        let count = site.random.usize(..4).max(1).min(faults.len());
        let mut is_silent = false;
        work(&mut site);
        for number in 0..count {
            let fault = faults[site.random.usize(..faults.len())];
            is_silent |= matches!(fault, Fault::LostObject | Fault::CorruptObject);
            inject(&mut site, fault, number == 0)?;
            if count == 1 {
                check_alone(&mut site, fault)?;
            }
            work(&mut site);
        }
        site.run(NOTICE_TICKS);
        if !is_silent {
            site.check_health(true)?;
        }
        // The day counts from the last effect of the faults, such as the first record of a branch.
        site.run(NOTICE_TICKS);
        site.wait_a_day();
        site.check_health(false)?;
        site.recover()?;
    }
    Ok(())
}

/// A few seconds in which each cluster is busy or idle.
fn work(site: &mut Site) {
    let busy: Vec<usize> = (0..site.clusters.len()).filter(|_| site.random.bool()).collect();
    for _ in 0..site.random.usize(..5) {
        busy.iter().for_each(|cluster| site.clusters[*cluster].nodes.get().commit());
        site.run(1);
    }
}

fn inject(site: &mut Site, fault: Fault, is_first: bool) -> anyhow::Result<()> {
    let cluster = site.random.usize(..site.clusters.len());
    let location = site.random.usize(..2);
    let nodes = site.clusters[cluster].nodes.share();
    let volume = site.volumes[location].share();
    // A cluster that has never seen a volume cannot miss it, nor expect an archiver that has never run.
    let is_mounted = site.volumes.iter().all(|it| it.get().mount_point.is_none());
    println!("{:?}: {fault:?} in cluster {cluster}, location {location}", site.now);
    match fault {
        Fault::EmptyCluster if is_mounted => site.found(None),
        Fault::RestoredCluster if is_mounted => {
            site.restore(location).into_iter().for_each(|it| site.found(Some(it.1)))
        }
        Fault::ClonedDisks => {
            let copy = nodes.get().copy(&mut site.random);
            site.add(copy);
        }
        Fault::PlainRestore if is_mounted => site.restored(|_| {}).into_iter().for_each(|it| site.add(it)),
        Fault::Recovery if is_mounted => {
            let recovered = nodes.get().recovered(site.random.usize(..3), &mut site.random);
            site.add(recovered);
        }
        Fault::Unmounted if is_first => {
            volume.get().mount_point = Some(Arc::default());
            if site.random.bool() {
                site.reboot(cluster);
            }
        }
        Fault::KilledCommand if is_first => site.clusters[cluster].archivers[COMMAND] = None,
        Fault::UnusableLocation if is_first => {
            volume.get().refused = vec![0, 1, 2, COMMAND];
            nodes.get().expected = ExpectedArchives::default();
            site.reboot(cluster);
        }
        Fault::RefusedNode => {
            site.volumes[0].get().refused.push(1);
            site.start(cluster, 1);
        }
        Fault::NewKey => {
            site.key = site.key % 2 + 1;
            (0..site.clusters.len()).for_each(|cluster| site.reboot(cluster));
        }
        Fault::LostObject | Fault::CorruptObject => damage(site, location, fault == Fault::LostObject),
        Fault::CleanStop if is_first => stop(site)?,
        Fault::KilledLeader => {
            let leader = nodes.get().leader;
            nodes.get().leader = site.random.u64(..3);
            site.start(cluster, leader as usize);
        }
        Fault::WrongClock => nodes.get().epoch = EPOCH + DAY * site.random.u32(..800) - DAY * 400,
        Fault::FailingStore => *volume.get().store.faults.lock().unwrap() = Some(site.random.fork()),
        Fault::SlowStore => volume.get().delayed = Some(Vec::new()),
        Fault::ShortLog => {
            let mut nodes = nodes.get();
            nodes.commit();
            nodes.first_index = nodes.position().index;
        }
        _ => {}
    }
    Ok(())
}

/// Mostly among the newest objects, which the newest state needs.
fn damage(site: &mut Site, location: usize, is_lost: bool) {
    let store = Arc::clone(&site.volumes[location].get().store);
    let mut objects = store.objects.lock().unwrap();
    let mut names = store.created.lock().unwrap().clone();
    names.retain(|name| objects.get(name).is_some_and(|bytes| is_lost || !bytes.is_empty()));
    let reach = if site.random.u8(..4) == 0 { names.len() } else { names.len().min(6) };
    let Some(name) = site.random.choice(&names[names.len() - reach..]) else { return };
    println!("the object is {name}");
    if is_lost {
        objects.remove(name);
    } else if let Some(bytes) = objects.get_mut(name) {
        let at = site.random.usize(..bytes.len());
        bytes[at] ^= 1;
    }
}

/// All archivers get SIGTERM just after some commits, and any of them may be the one that must store these.
fn stop(site: &mut Site) -> anyhow::Result<()> {
    let cluster = &mut site.clusters[0];
    let leader = site.random.usize(..3);
    (0..3).for_each(|_| cluster.nodes.get().commit());
    let index = cluster.nodes.get().position().index;
    for (number, archiver) in cluster.archivers.iter_mut().flatten().enumerate() {
        archiver.finish(if number == leader || number == COMMAND { index } else { 0 });
    }
    site.run(NOTICE_TICKS);
    ensure!(site.clusters[0].archivers.iter().flatten().all(|it| it.has_succeeded()), "a stop has failed");
    (0..2)
        .try_for_each(|location| site.check_restore(0, location))
        .map_err(|it| it.context("after a clean stop"))?;
    site.reboot(0);
    Ok(())
}

/// What is promised for a fault that comes alone.
fn check_alone(site: &mut Site, fault: Fault) -> anyhow::Result<()> {
    let unattended = |site: &Site| {
        ownership::to_continue(&site.store(0), site.secret_key().as_ref(), None, &std::env::temp_dir())
    };
    match fault {
        Fault::EmptyCluster => {
            site.run(NOTICE_TICKS);
            let taken = unattended(site).ok().flatten().map(|archive| archive.timelines()[0].history());
            let newest = site.archived_positions(0);
            ensure!(newest.iter().any(|it| Some(it.history) == taken), "an empty cluster hides the data");
        }
        Fault::RestoredCluster if site.random.bool() => {
            site.run(NOTICE_TICKS);
            site.clusters[0].nodes.get().commit();
            site.run(NOTICE_TICKS);
            ensure!(unattended(site).is_err(), "a restore does not wait, although both clusters were alive");
        }
        Fault::Unmounted if site.volumes[0].get().mount_point.is_some() && site.random.bool() => {
            site.clusters[0].nodes.get().commit();
            let index = site.clusters[0].nodes.get().position().index;
            site.clusters[0].archivers[0].iter_mut().for_each(|it| it.finish(index));
            site.run(NOTICE_TICKS);
            let archiver = site.clusters[0].archivers[0].take();
            ensure!(!archiver.is_some_and(|it| it.has_succeeded()), "a stop succeeds without the volume");
        }
        Fault::RefusedNode => {
            site.run(NOTICE_TICKS);
            let problem = site.problem(0, 0).unwrap_or_default();
            let is_named = problem.contains("node 1") && problem.lines().count() == 1;
            ensure!(is_named, "status does not name the node: {problem}");
            site.check_restore(0, 0)?;
        }
        _ => {}
    }
    Ok(())
}

#[test]
fn healthy_implies_restorable_and_remedies_work() {
    Seeds::named("ARCHIVE", 6).try_run(|seed| simulate(seed, &FAULTS, 14));
}

#[test]
fn an_empty_cluster_does_not_hide_a_restored_one_that_has_not_written() {
    let mut site = Site::new(0);
    site.run(10);
    let restored = site.restored(|_| {}).unwrap();
    site.clusters.clear();
    site.add(restored);
    site.run(10);
    site.found(None);
    check_alone(&mut site, Fault::EmptyCluster).unwrap();
    site.check_restore(0, 0).unwrap();
}

#[test]
fn a_restored_cluster_that_has_not_written_is_healthy_again_once_its_volume_is_back() {
    // In the second run, the mount point also gets a copy without the key.
    for keys in [&[1][..], &[0, 1]] {
        let mut site = Site::new(0);
        site.key = 1;
        site.reboot(0);
        site.run(10);
        let restored = site.restored(|_| {}).unwrap();
        site.clusters.clear();
        site.add(restored);
        site.run(10);
        site.volumes[1].get().mount_point = Some(Arc::default());
        for key in keys {
            site.key = *key;
            site.start(0, COMMAND);
            site.run(NOTICE_TICKS);
        }
        site.recover().unwrap();
        assert_eq!(site.clusters[0].nodes.get().model.commits.len(), 1, "it needs no write");
    }
}

#[test]
fn a_stop_fails_whichever_archiver_wrote_to_the_mount_point() {
    for seed in 0..8 {
        let mut site = Site::new(seed);
        site.run(10);
        site.volumes[0].get().mount_point = Some(Arc::default());
        site.clusters[0].nodes.get().commit();
        site.run(NOTICE_TICKS);
        site.start(0, 1);
        site.run(2);
        let index = site.clusters[0].nodes.get().position().index;
        site.clusters[0].archivers[1].as_mut().unwrap().finish(index);
        site.run(NOTICE_TICKS);
        assert!(!site.clusters[0].archivers[1].as_ref().unwrap().has_succeeded(), "seed {seed}");
    }
}

#[test]
fn each_seeded_bug_is_found() {
    for (bug, recorded, fault, words) in BUGS {
        find(bug, recorded, words, |seed| simulate(seed, &[fault], 2));
    }
}

/// Fails unless a seed fails with these words, and only with the bug.
fn find(bug: ArchiveBug, recorded: u64, words: &str, run: impl Fn(u64) -> anyhow::Result<()>) {
    SEEDED.set(Some(bug));
    let shows = |seed| run(seed).is_err_and(|error| format!("{error:#}").contains(words));
    let seed = search(bug, recorded, 0..40, shows);
    SEEDED.set(None);
    run(seed).unwrap_or_else(|error| panic!("seed {seed} fails without {bug:?}: {error:#}"));
}
