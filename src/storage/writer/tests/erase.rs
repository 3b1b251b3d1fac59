//! Erasure of the log, against a disk whose power fails.

use super::script::{load, survivals};
use super::*;
use crate::codec::identity::ClusterIdentity;
use crate::disk::simulated::{Fault, Survival};
use crate::format::names::{CLUSTER_ID, CLUSTER_ID_AFTER_RECOVER, METADATA, closed_name};
use crate::storage::identity::{self, LoadedLog};
use crate::storage::loader::{self, LoadOptions, Loaded};
use crate::storage::records::{self, RecoveryEntry};

/// The directory of node 1 in term 3, with 30 entries and these snapshots.
fn lone_directory(snapshots: &[u64]) -> (SimulatedDisk, DirectoryWriter<SimulatedDisk>) {
    let disk = SimulatedDisk::new(1);
    records::write(&mut disk.clone(), CLUSTER_ID, "identity\n").unwrap();
    let mut writer = fresh(&disk);
    writer.set_metadata(Term(3), NodeId(1)).unwrap();
    (1..=30).for_each(|index| writer.append(&[vec![entry(index, 1, 400)]]).unwrap());
    for &index in snapshots {
        writer.install_snapshot_files(snapshot(&disk, index, 1), 0).unwrap();
    }
    (disk, writer)
}

fn load_as(disk: &mut SimulatedDisk, id: NodeId) -> Result<Loaded, String> {
    let options = LoadOptions { auto_recovery: false, id, wall_ns: 7 };
    loader::prepare(disk).and_then(|()| loader::load(disk, &options)).map_err(|error| error.to_string())
}

/// Cuts the power at each operation of an erasure. Returns the first directory that is neither empty nor still node 1's.
fn find_flaw(snapshots: &[u64], ignored: Option<&str>) -> Option<String> {
    for number in 0.. {
        let (disk, mut writer) = lone_directory(snapshots);
        disk.ignore_syncs(ignored);
        disk.fail_at(number, Fault::PowerOff);
        let is_done = writer.erase().is_ok();
        for (seed, survival) in survivals(8) {
            let mut after = disk.fork(seed);
            after.crash(survival);
            let found = names(&after);
            let has_identity = found.iter().any(|name| name == CLUSTER_ID);
            let is_right = load_as(&mut after, NodeId(2)).is_ok_and(|loaded| {
                let is_empty = loaded.last_index == Index(0);
                let is_whole = loaded.last_index == Index(30);
                let is_inherited = has_identity
                    && (is_whole || loaded.is_being_erased)
                    && loaded.snapshot.as_ref().map(|it| it.meta.index.0) == snapshots.last().copied()
                    && loaded.voted_for == NodeId(1)
                    && loaded.configuration.servers.len() == 1;
                let is_new =
                    is_empty && !has_identity && (loaded.term, loaded.voted_for) == (Term(1), NodeId(0));
                if is_done { is_new } else { is_empty || is_inherited }
            });
            if !is_right {
                return Some(format!("operation {number}, {survival:?}: {found:?}"));
            }
        }
        if is_done {
            break;
        }
    }
    None
}

#[test]
fn a_power_cut_during_an_erasure_leaves_no_log_or_one_that_is_still_inherited() {
    for snapshots in [&[][..], &[12], &[12, 25], &[12, 30]] {
        assert_eq!(find_flaw(snapshots, None), None, "{snapshots:?}");
    }
}

#[test]
fn each_sync_of_an_erasure_is_needed() {
    let (disk, mut writer) = lone_directory(&[12, 25]);
    let before = disk.sync_classes();
    writer.erase().unwrap();
    let classes = &disk.sync_classes() - &before;
    let classes = Vec::from_iter(classes.into_iter().filter(|class| class.starts_with("sync_dir")));
    assert!(classes.len() >= 3, "{classes:?}");
    for class in classes {
        assert!(find_flaw(&[12, 25], Some(&class)).is_some(), "{class}");
    }
}

#[test]
fn a_half_erased_log_starts_only_under_a_new_id() {
    let (mut disk, _writer) = lone_directory(&[12]);
    load_as(&mut disk.fork(1), NodeId(1)).unwrap();
    records::begin_erasure(&mut disk, Term(3), NodeId(1)).unwrap();
    let refusal = load_as(&mut disk, NodeId(1)).err().unwrap();
    assert!(refusal.contains("a part of its log may be erased"), "{refusal}");
    let loaded = load_as(&mut disk, NodeId(2)).unwrap();
    assert_eq!((loaded.last_index, loaded.is_being_erased), (Index(30), true));

    disk.unlink(METADATA[0]).unwrap();
    assert_eq!(load_as(&mut disk, NodeId(1)).err(), Some(refusal), "without the stored term");
}

/// Starts node 1, and checks that the record of the erasure neither counts nor stays.
fn assert_forgets_erasure(disk: &mut SimulatedDisk) {
    assert!(!load_as(disk, NodeId(1)).unwrap().is_being_erased);
    disk.crash(Survival::Nothing);
    assert!(!names(disk).iter().any(|name| name == "erasing"));
}

fn assert_is_refused_as_half_erased(disk: &mut SimulatedDisk) {
    let refusal = load_as(disk, NodeId(1)).err().unwrap_or_default();
    assert!(refusal.contains("a part of its log may be erased"), "{refusal}");
}

/// The directory of node 1, in which an erasure has begun.
fn half_erased() -> (SimulatedDisk, DirectoryWriter<SimulatedDisk>) {
    let (mut disk, writer) = lone_directory(&[12]);
    records::begin_erasure(&mut disk, Term(3), NodeId(1)).unwrap();
    (disk, writer)
}

#[test]
fn an_erasure_is_forgotten_once_a_release_that_ignores_it_has_written_in_a_later_term() {
    let (mut disk, mut writer) = half_erased();
    writer.set_metadata(Term(4), NodeId(1)).unwrap();
    writer.append(&[vec![entry(31, 4, 400)]]).unwrap();
    assert_forgets_erasure(&mut disk);
}

#[test]
fn an_erasure_is_remembered_after_a_leader_has_only_raised_the_term() {
    let (mut disk, mut writer) = half_erased();
    writer.set_metadata(Term(4), NodeId(0)).unwrap();
    assert_is_refused_as_half_erased(&mut disk);
}

#[test]
fn an_erasure_is_forgotten_once_the_log_has_been_deleted() {
    for bootstraps in [false, true] {
        let (mut disk, _writer) = half_erased();
        for name in names(&disk).iter().filter(|name| !records::FILES.contains(&name.as_str())) {
            disk.unlink(name).unwrap();
        }
        assert!(!bootstraps || loader::bootstrap(&mut disk, NodeId(1), "@1").unwrap());
        assert_forgets_erasure(&mut disk);
    }
}

/// A half-erased directory whose log ends with the entry of a recovery that sets these members.
fn ending_in_recovery(members: &Configuration) -> SimulatedDisk {
    let (mut disk, mut writer) = half_erased();
    writer.close().unwrap();
    let mut file = disk.create(&closed_name(Index(31), Index(31))).unwrap();
    disk.write_at(&mut file, 0, &RecoveryEntry::segment(Index(31), members, Term(1))).unwrap();
    disk.sync(&mut file).unwrap();
    disk
}

#[test]
fn an_erasure_goes_on_when_it_has_reached_an_old_recovery() {
    let mut disk = ending_in_recovery(&alone("@1"));
    assert_is_refused_as_half_erased(&mut disk);
    let loaded = load_as(&mut disk, NodeId(2)).unwrap();
    assert_eq!((loaded.last_index, loaded.is_being_erased), (Index(31), true));
    assert_eq!(records::read(&mut disk, CLUSTER_ID).unwrap().as_deref(), Some("identity\n"));
}

#[test]
fn an_erasure_that_has_reached_an_old_recovery_is_remembered_without_the_vote() {
    let mut disk = ending_in_recovery(&alone("@1"));
    METADATA.iter().for_each(|name| drop(disk.unlink(name)));
    assert_is_refused_as_half_erased(&mut disk);
}

#[test]
fn an_erasure_is_forgotten_after_a_recovery_that_has_recorded_itself() {
    let members = alone("@1");
    let mut disk = ending_in_recovery(&members);
    let entry = RecoveryEntry::new(Index(31), &members);
    let log = LoadedLog { entries: &[], configuration: (&members, Index(1)) };
    let made = ClusterIdentity::provisional(None, &[NodeId(1)], entry.provisional_id());
    let text = identity::after_recover(&mut disk, made, entry, log).unwrap();
    records::write(&mut disk, CLUSTER_ID_AFTER_RECOVER, &text).unwrap();
    assert_forgets_erasure(&mut disk);
    // The first start has ended before an election, and before the identity was replaced.
    load_as(&mut disk, NodeId(1)).unwrap();
}

#[test]
fn an_erasure_is_forgotten_after_a_recovery_with_other_members() {
    let mut members = alone("@1");
    members.servers[0].id = NodeId(2);
    assert_forgets_erasure(&mut ending_in_recovery(&members));
}

#[test]
fn the_record_of_an_erasure_does_not_count_for_another_clusters_log() {
    let (mut disk, _writer) = half_erased();
    records::write(&mut disk, CLUSTER_ID, "another identity\n").unwrap();
    assert_forgets_erasure(&mut disk);
}

#[test]
fn an_erased_directory_takes_another_log_and_keeps_the_copy() {
    let (mut disk, mut writer) = lone_directory(&[12, 25]);
    let copy = writer.keep_copy().unwrap();
    writer.erase().unwrap();
    writer.append(&[entries(1, 3, 1, 48)]).unwrap();
    disk.crash(Survival::Nothing);
    let loaded = load(&mut disk, false).unwrap();
    assert_eq!((loaded.snapshot.is_none(), loaded.entries), (true, entries(1, 3, 1, 48)));
    assert_eq!(crate::storage::dropped::list(&mut disk).unwrap(), [copy]);
}
