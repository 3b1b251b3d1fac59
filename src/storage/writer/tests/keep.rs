//! Copies of the log, and the record of its history, against a disk that fails.

use super::script::{load, survivals};
use super::*;
use crate::base::limits::SEGMENT_BYTES;
use crate::base::{History, Lineage};
use crate::disk::Folders;
use crate::disk::simulated::Fault;
use crate::storage::{dropped, records};

const LINEAGE: Lineage = Lineage {
    history: History { id: 7, parent: 6, base: (Term(2), Index(5)), base_fingerprint: 4 },
    term: Term(1_000_001),
};

/// A log with a snapshot at entry 12, closed segments, and an open one that ends with entry 30.
fn writer_with_log(has_links: bool) -> (SimulatedDisk, DirectoryWriter<SimulatedDisk>) {
    let disk = SimulatedDisk::new(1);
    if !has_links {
        disk.refuse_links();
    }
    let mut writer = fresh(&disk);
    writer.set_metadata(Term(1), NodeId(1)).unwrap();
    (1..=30).for_each(|index| writer.append(&[vec![entry(index, 1, 400)]]).unwrap());
    writer.install_snapshot_files(snapshot(&disk, 12, 1), 0).unwrap();
    (disk, writer)
}

/// Whether this directory has the snapshot and all entries after it.
fn is_whole(directory: &mut SimulatedDisk) -> bool {
    let copy = SimulatedDisk::new(2);
    fresh(&copy).set_metadata(Term(1), NodeId(1)).unwrap();
    for (name, _) in directory.list().unwrap() {
        copy.put(&name, &directory.read_all(&name).unwrap());
    }
    load(&mut copy.clone(), false)
        .is_ok_and(|loaded| loaded.snapshot.is_some() && loaded.entries.ends_with(&entries(13, 18, 1, 400)))
}

/// Cuts the power at each operation of a copy and of the truncation after it. Returns whether the writes always survive.
fn survives_power_cuts(has_links: bool, ignored: Option<&str>) -> bool {
    for number in 0.. {
        let (disk, mut writer) = writer_with_log(has_links);
        disk.ignore_syncs(ignored);
        disk.fail_at(number, Fault::PowerOff);
        let is_done = writer.keep_copy().and_then(|_| writer.truncate(Index(14))).is_ok();
        for (seed, survival) in survivals(6) {
            let mut after = disk.fork(seed);
            after.crash(survival);
            dropped::discard_partial(&mut after).unwrap();
            let is_kept = match dropped::list(&mut after).unwrap().first() {
                Some(name) => is_whole(&mut after.open_folder(name).unwrap()),
                None => load(&mut after, false).is_ok_and(|loaded| loaded.last_index == Index(30)),
            };
            if !is_kept {
                return false;
            }
        }
        if is_done {
            break;
        }
    }
    true
}

#[test]
fn after_a_power_cut_the_log_or_its_copy_has_all_writes_and_each_sync_is_needed() {
    for has_links in [true, false] {
        assert!(survives_power_cuts(has_links, None));
        let (disk, mut writer) = writer_with_log(has_links);
        writer.close().unwrap();
        let before = disk.sync_classes();
        writer.keep_copy().unwrap();
        let classes = &disk.sync_classes() - &before;
        assert!(classes.len() >= 2, "{classes:?}");
        for class in classes.iter().filter(|class| !class.contains("dropped.partial")) {
            assert!(!survives_power_cuts(has_links, Some(class)), "{class}");
        }
        // A truncation syncs the directory too, but only after it has deleted something.
        disk.crash(crate::disk::simulated::Survival::Nothing);
        assert_eq!(dropped::list(&mut disk.clone()).unwrap(), ["dropped-1"]);
    }
}

#[test]
fn links_need_no_disk_space_and_a_copy_that_does_not_fit_leaves_nothing() {
    for has_links in [true, false] {
        let (disk, mut writer) = writer_with_log(has_links);
        disk.set_capacity(Some(disk.used_bytes() + 1000));
        let kept = writer.keep_copy();
        assert_eq!(kept.is_ok(), has_links, "{kept:?}");
        assert_eq!(disk.clone().folders(|_| true).unwrap().len(), usize::from(has_links));
        disk.set_capacity(None);
        assert_eq!(writer.keep_copy().unwrap(), "dropped-1");
        assert!(is_whole(&mut disk.clone().open_folder("dropped-1").unwrap()));
    }
}

#[test]
fn only_another_log_gets_another_copy() {
    let (_, mut writer) = writer_with_log(true);
    assert_eq!([writer.keep_copy().unwrap(), writer.keep_copy().unwrap()], ["dropped-1"; 2]);
    writer.close().unwrap();
    let (first, last) = *writer.closed.back().unwrap();
    writer.truncate(first).unwrap();
    (first.0..=last.0).for_each(|index| writer.append(&[vec![entry(index, 2, 400)]]).unwrap());
    assert_eq!(writer.keep_copy().unwrap(), "dropped-2", "the same names and sizes, with other entries");
}

#[test]
fn the_lineage_is_durable_and_a_damaged_one_equals_no_other() {
    let (mut disk, mut writer) = writer_with_log(true);
    assert_eq!(records::read_lineage(&mut disk).unwrap(), Lineage::default());
    writer.set_lineage(LINEAGE).unwrap();
    disk.crash(crate::disk::simulated::Survival::Nothing);
    assert_eq!(disk.content("log-history").unwrap(), b"7 6 2 5 4 1000001\n");
    assert_eq!(records::read_lineage(&mut disk).unwrap(), LINEAGE);
    disk.put("log-history", b"7 6");
    assert_eq!(records::read_lineage(&mut disk).unwrap().history.id, u64::MAX);
}

#[test]
fn a_copy_that_lacks_the_snapshot_does_not_count_as_one_of_this_log() {
    let (mut disk, mut writer) = writer_with_log(true);
    let mut copy = disk.open_folder(&writer.keep_copy().unwrap()).unwrap();
    let snapshot = names(&copy).into_iter().find(|name| name.starts_with("snapshot-")).unwrap();
    copy.unlink(&snapshot).unwrap();
    assert_eq!(writer.keep_copy().unwrap(), "dropped-2");
    assert!(is_whole(&mut disk.open_folder("dropped-2").unwrap()));
}

#[test]
fn a_copy_is_refused_unless_it_leaves_space_for_a_segment() {
    let (disk, mut writer) = writer_with_log(false);
    writer.close().unwrap();
    let used = disk.used_bytes();
    disk.set_capacity(Some(used + SEGMENT_BYTES));
    let text = writer.keep_copy().unwrap_err().to_string();
    assert!(text.starts_with("not enough disk space for a copy of "), "{text}");
    disk.set_capacity(Some(2 * used + SEGMENT_BYTES));
    assert_eq!(writer.keep_copy().unwrap(), "dropped-1");
}
