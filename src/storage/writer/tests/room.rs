//! Full and broken disks. After a full disk the same operation succeeds when there is room, without a
//! restart. After any other failure nothing is acknowledged any more.

use super::crash::scripts;
use super::script::{Run, Step, load, survivals};
use super::*;
use crate::base::SpaceRequest;
use crate::disk::simulated::{Fault, Survival};
use crate::format::metadata::Metadata;
use crate::format::segment::{Before, SEGMENT_HEADER, encode_batch};

/// Checks every directory that a crash may leave now.
fn check_all(run: &Run, seeds: u64) {
    for (seed, survival) in survivals(dqlite_seeds::scaled(seeds)) {
        let left = run.disk.fork(seed);
        left.crash(survival);
        for auto_recovery in [true, false] {
            let found = run.check_loaded(&left.fork(seed), auto_recovery);
            found.unwrap_or_else(|text| panic!("{survival:?} {seed}: {text}"));
        }
        run.check(&left).unwrap_or_else(|text| panic!("{survival:?} {seed}: {text}"));
    }
}

/// A step that failed on a full disk: the directory is as promised, and the repeated step succeeds.
fn again(run: &mut Run, step: &Step) {
    let next = run.writer.next_index().0;
    if matches!(step, Step::Append { .. }) {
        assert_eq!(run.view.next(), next, "an append that failed changes nothing");
    }
    check_all(run, 3);
    run.view = run.view.with_log(|index| index < next);
    run.step(step).unwrap_or_else(|error| panic!("again: {error}"));
}

#[test]
fn want_of_room_at_any_operation_is_over_when_there_is_room_again() {
    for (name, script) in scripts() {
        let mut at = 0;
        loop {
            let disk = SimulatedDisk::new(at);
            disk.fail_at(at, Fault::NoSpace);
            let mut run = Run::new(&disk, at % 2 == 0);
            for step in &script {
                match run.step(step) {
                    Ok(()) => {}
                    Err(StorageError::NoSpace { .. }) => again(&mut run, step),
                    // A sync of entries or of names that fails, for whatever reason, is final.
                    Err(error) => {
                        let StorageError::Failed { text } = &error else {
                            panic!("{name} at {at}: {error:?}")
                        };
                        assert!(text.starts_with("sync "), "{name} at {at}: {text}");
                        break;
                    }
                }
            }
            check_all(&run, 3);
            if disk.operations() <= at {
                break;
            }
            at += 1;
        }
        assert!(at > 50, "{name}: {at}");
    }
}

#[test]
fn want_of_room_in_a_sync_is_final_only_if_entries_or_names_are_in_doubt() {
    type Work = fn(&mut DirectoryWriter<SimulatedDisk>, &SimulatedDisk) -> Result<(), StorageError>;
    let works: [(&str, Work); 4] = [
        ("a prepared segment", prepare),
        ("a new segment", |writer, _| writer.provide_segment(64)),
        ("a longer segment", |writer, _| writer.provide_segment(9000)),
        ("a vote", |writer, _| writer.set_metadata(Term(1), NodeId(1))),
    ];
    for (name, work) in works {
        let start = |seed| {
            let disk = SimulatedDisk::new(seed);
            let mut run = Run::new(&disk, true);
            run.writer.begin().unwrap();
            if name != "a new segment" {
                run.step(&Step::Append { term: 1, sizes: &[(1, 64)] }).unwrap();
            }
            disk.take_trace();
            (disk, run)
        };
        let (disk, mut run) = start(0);
        work(&mut run.writer, &disk).unwrap();
        let syncs =
            Vec::from_iter((0..).zip(disk.take_trace()).filter(|(_, line)| line.starts_with("sync ")));
        assert!(!syncs.is_empty(), "{name}");
        for (seed, (at, line)) in (0..8).flat_map(|seed| syncs.iter().map(move |sync| (seed, sync))) {
            let (disk, mut run) = start(seed);
            disk.fail_at(*at, Fault::NoSpace);
            // Without room for a whole segment, a short one may do.
            if let Err(error) = work(&mut run.writer, &disk) {
                assert!(error.lacks_space(), "{name}, {line}: {error:?}");
                assert_eq!(disk.content("open-2"), None, "{name}, {line}");
            }
            for _ in 0..2 {
                run.step(&Step::Append { term: 1, sizes: &[(1, 4000)] }).unwrap();
                check_all(&run, 2);
            }
        }
    }

    let disk = SimulatedDisk::new(1);
    let mut writer = fresh(&disk);
    writer.append(&[entries(1, 1, 1, 64)]).unwrap();
    disk.fail_at(1, Fault::NoSpace);
    let error = writer.append(&[entries(2, 1, 1, 64)]).unwrap_err();
    assert!(matches!(&error, StorageError::Failed { text } if text.starts_with("sync open-1")), "{error:?}");
}

#[test]
fn a_disk_that_is_too_small_refuses_appends_and_goes_on_when_it_grows() {
    for capacity in (0..40_000).step_by(997) {
        for (_, script) in scripts() {
            let disk = SimulatedDisk::new(capacity);
            disk.set_capacity(Some(capacity));
            let mut run = Run::new(&disk, false);
            for step in &script {
                if let Err(error) = run.step(step) {
                    assert!(matches!(error, StorageError::NoSpace { .. }), "{error:?}");
                    // Still full: still refused, and still whole.
                    let _ = run.step(step);
                    disk.set_capacity(None);
                    again(&mut run, step);
                }
            }
            check_all(&run, 2);
        }
    }
}

#[test]
fn after_a_failure_of_the_disk_nothing_is_written_or_acknowledged() {
    for (name, script) in scripts() {
        let mut at = 0;
        loop {
            let disk = SimulatedDisk::new(at);
            disk.fail_at(at, Fault::Broken);
            let mut run = Run::new(&disk, at % 2 == 0);
            let mut failed = false;
            for step in &script {
                let before = disk.operations();
                match run.step(step) {
                    Ok(()) => assert!(!failed, "{name} at {at}: {step:?} was acknowledged"),
                    Err(error) => {
                        assert!(matches!(error, StorageError::Failed { .. }), "{name} at {at}: {error:?}");
                        let snapshot = matches!(step, Step::Snapshot { .. } | Step::Restore { .. });
                        assert!(
                            !failed || snapshot || disk.operations() == before,
                            "{name} at {at}: {step:?}"
                        );
                        if run.writer.io.check().is_ok() {
                            // Only the snapshot beside the writer failed; the next one succeeds.
                            assert!(snapshot, "{name} at {at}: {step:?}");
                            again(&mut run, step);
                        } else {
                            failed = true;
                        }
                    }
                }
            }
            check_all(&run, 3);
            if disk.operations() <= at {
                break;
            }
            at += 1;
        }
    }
}

#[test]
fn what_a_failed_sync_left_to_be_read_is_durable_once_a_start_has_taken_it() {
    for seed in 0..64 {
        let disk = SimulatedDisk::new(seed);
        let mut run = Run::new(&disk, false);
        run.step(&Step::Append { term: 1, sizes: &[(1, 496)] }).unwrap();
        disk.fail_at(1, Fault::Broken);
        run.step(&Step::Append { term: 1, sizes: &[(1, 496), (1, 2000)] }).unwrap_err();
        // Another process, the same operating system.
        let loaded = run.check_loaded(&disk, true).unwrap_or_else(|text| panic!("{seed}: {text}"));
        disk.crash(Survival::Nothing);
        let again = load(&mut disk.clone(), true).unwrap_or_else(|text| panic!("{seed}: {text}"));
        assert_eq!(again.entries, loaded.entries, "{seed}");
        assert_eq!(again.last_index, Index(3), "{seed}");
    }
}

/// Appends, fails an append of four batches on a full disk, appends another batch of the same size, with a
/// power failure at each operation of that. Returns the defects of the remaining directories.
fn stale_tail(ignored: Option<&str>) -> Result<(), String> {
    let same: &[(u64, usize)] = &[(1, 496), (1, 496), (1, 496), (1, 496)];
    for power_off in 0..20 {
        let disk = SimulatedDisk::new(power_off);
        disk.ignore_syncs(ignored);
        let mut run = Run::new(&disk, false);
        run.step(&Step::Append { term: 1, sizes: &[(1, 488)] }).unwrap();
        disk.fail_at(0, Fault::NoSpace);
        disk.fail_at(power_off + 1, Fault::PowerOff);
        let refused = run.step(&Step::Append { term: 1, sizes: same }).unwrap_err();
        assert!(matches!(refused, StorageError::NoSpace { .. }) || power_off < 2, "{refused:?}");
        let _ = run.step(&Step::Append { term: 2, sizes: &[(1, 496)] });
        for (seed, survival) in survivals(64) {
            let left = disk.fork(seed);
            left.crash(survival);
            run.check(&left).map_err(|text| format!("{power_off}, {survival:?} {seed}: {text}"))?;
        }
    }
    Ok(())
}

#[test]
fn what_a_failed_append_left_never_follows_the_next_one() {
    stale_tail(None).unwrap();
    stale_tail(Some("sync open-#: write, zeros")).unwrap_err();
}

#[test]
fn a_refused_append_leaves_nothing_where_not_even_zeros_have_room() {
    let disk = SimulatedDisk::new(1);
    let mut run = Run::new(&disk, false);
    run.step(&Step::Append { term: 1, sizes: &[(1, 64)] }).unwrap();
    let used = run.writer.current.as_ref().unwrap().used;
    (0..2).for_each(|number| disk.fail_at(number, Fault::NoSpace));
    let refused = run.step(&Step::Append { term: 1, sizes: &[(1, 64), (1, 64), (1, 64), (1, 64)] });
    assert!(matches!(refused, Err(StorageError::NoSpace { .. })));
    // Else a start after a kill would find whole batches there.
    assert_eq!(disk.content("open-1").unwrap().len() as u64, used);
    run.step(&Step::Append { term: 2, sizes: &[(1, 64)] }).unwrap();
    check_all(&run, 16);
}

#[test]
fn a_failed_append_leaves_no_bytes_and_no_file_behind() {
    let disk = SimulatedDisk::new(1);
    let mut writer = fresh(&disk);
    writer.append(&[entries(1, 1, 1, 64)]).unwrap();
    for index in 2..=100 {
        disk.fail_at(0, Fault::NoSpace);
        let error = writer.append(&[entries(index, 1, 1, 64)]);
        if error.is_ok() {
            // The disk had no room for a whole segment: a short one was used.
            assert_eq!(writer.next_index(), Index(index + 1));
            continue;
        }
        // The first operation is the write, or the making of the next segment.
        assert!(matches!(error, Err(StorageError::NoSpace { .. })), "{index}: {error:?}");
        writer.append(&[entries(index, 1, 1, 64)]).unwrap();
    }
    writer.close().unwrap();
    let segments = names(&disk).len();
    assert!(segments <= 100 * 96 / 4096 + 3, "{:?}", names(&disk));
}

#[test]
fn the_words_for_a_full_disk_begin_as_those_of_c() {
    let disk = SimulatedDisk::new(1);
    disk.set_capacity(Some(100));
    let error = fresh(&disk).append(&[entries(1, 1, 1, 64)]).unwrap_err();
    let text = error.to_string();
    assert!(text.starts_with("not enough space to allocate 4096 bytes: "), "{text}");
}

#[test]
fn a_snapshot_that_cannot_be_written_leaves_no_files() {
    let mut at = 0;
    loop {
        let disk = SimulatedDisk::new(1);
        disk.fail_at(at, Fault::NoSpace);
        let done = write_snapshot(&mut disk.clone(), &header(5, 1), &[TwoPages], true);
        if disk.operations() <= at {
            done.unwrap();
            break;
        }
        match done.unwrap_err() {
            StorageError::NoSpace { .. } => assert_eq!(names(&disk), [] as [String; 0], "at {at}"),
            error => assert!(error.to_string().starts_with("sync "), "{error}"),
        }
        at += 1;
    }
    assert_eq!(at, 6);
}

#[test]
fn what_does_not_fit_takes_no_room_from_what_does() {
    for large in [9_000, 200_000] {
        let disk = SimulatedDisk::new(1);
        let mut run = Run::new(&disk, true);
        run.step(&Step::Append { term: 1, sizes: &[(1, 64)] }).unwrap();
        let used = disk.used_bytes();
        disk.set_capacity(Some(used + 8_000));
        let refused = run.writer.append(&[entries(2, 1, 1, large)]).unwrap_err();
        assert!(matches!(refused, StorageError::NoSpace { .. }), "{refused:?}");
        assert_eq!(disk.used_bytes(), used, "what it took is given back");
        run.step(&Step::Metadata { term: 2, vote: 1 }).unwrap();
        run.step(&Step::Append { term: 2, sizes: &[(1, 5_000)] }).unwrap();
        check_all(&run, 3);
    }
}

#[test]
fn where_a_whole_segment_has_no_room_entries_have() {
    for capacity in [1500, 3000, 4000] {
        let disk = SimulatedDisk::new(1);
        disk.set_capacity(Some(capacity));
        let mut run = Run::new(&disk, true);
        for _ in 0..10 {
            let ahead = run.step(&Step::Ahead);
            assert!(matches!(ahead, Err(StorageError::NoSpace { .. })), "{ahead:?}: the room is for entries");
            run.step(&Step::Append { term: 1, sizes: &[(1, 64)] }).unwrap();
        }
        let refused = run.step(&Step::Append { term: 1, sizes: &[(1, 4000)] }).unwrap_err();
        assert!(matches!(refused, StorageError::NoSpace { .. }), "{refused:?}");
        check_all(&run, 3);
        disk.set_capacity(None);
        again(&mut run, &Step::Append { term: 1, sizes: &[(1, 4000)] });
        run.step(&Step::Append { term: 1, sizes: &[(1, 400)] }).unwrap();
        assert_eq!(disk.content("open-3").unwrap().len(), 4096, "with room it is a whole one again");
    }
}

#[test]
fn a_segment_that_found_no_room_waits_until_there_is_room_for_entries_beside_it() {
    let disk = SimulatedDisk::new(1);
    let mut writer = fresh(&disk);
    disk.set_capacity(Some(100));
    writer.append(&[entries(1, 1, 1, 64)]).unwrap_err();
    for _ in 0..3 {
        disk.set_capacity(Some(disk.used_bytes() + 6000));
        let refused = writer.take_preparation().map(drop);
        assert!(matches!(refused, Err(StorageError::NoSpace { .. })), "{refused:?}: the room is for entries");
    }
    disk.set_capacity(Some(disk.used_bytes() + 9000));
    prepare(&mut writer, &disk).unwrap();
    writer.append(&[entries(1, 1, 1, 64)]).unwrap();
}

#[test]
fn a_full_disk_costs_the_log_before_the_newest_snapshot_and_no_write() {
    let disk = SimulatedDisk::new(1);
    let mut run = Run::new(&disk, false);
    for _ in 0..8 {
        run.step(&Step::Append { term: 1, sizes: &[(1, 3000)] }).unwrap();
    }
    run.step(&Step::Snapshot { index: 3, trailing: 100 }).unwrap();
    run.step(&Step::Snapshot { index: 7, trailing: 100 }).unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    run.writer.append(&[entries(9, 1, 1, 100_000)]).unwrap_err();
    let oldest = crate::format::names::closed_name(Index(1), Index(1));
    assert!(names(&disk).contains(&oldest), "it would not have been enough");
    for _ in 0..4 {
        run.step(&Step::Append { term: 1, sizes: &[(1, 3000)] }).unwrap();
    }
    assert!(!names(&disk).contains(&oldest));
    check_all(&run, 3);
}

/// A log of several segments and two snapshots, on a disk with so much room.
fn with_old_files(free: u64) -> Run {
    let disk = SimulatedDisk::new(1);
    let mut run = Run::new(&disk, false);
    for _ in 0..8 {
        run.step(&Step::Append { term: 1, sizes: &[(1, 1000), (1, 1000), (1, 1000)] }).unwrap();
    }
    run.step(&Step::Snapshot { index: 3, trailing: 100 }).unwrap();
    run.step(&Step::Snapshot { index: 18, trailing: 100 }).unwrap();
    disk.set_capacity(Some(disk.used_bytes() + free));
    run
}

#[test]
fn a_vote_and_a_truncation_make_room_for_themselves() {
    for step in [Step::Metadata { term: 2, vote: 1 }, Step::Truncate(21)] {
        let mut run = with_old_files(0);
        // Else the room of the open segment is enough.
        run.step(&Step::Truncate(22)).unwrap();
        run.disk.set_capacity(Some(run.disk.used_bytes()));
        run.step(&step).unwrap();
        run.disk.set_capacity(None);
        check_all(&run, 3);
    }
}

fn request(wanted: u64, unreserves: bool) -> SpaceRequest {
    SpaceRequest { wanted, unreserves, trailing: None }
}

#[test]
fn obsolete_files_are_deleted_as_far_as_space_is_wanted_and_the_oldest_first() {
    let mut run = with_old_files(1000);
    let before = run.writer.free_space(request(1000, false)).unwrap();
    assert!(before.free == 1000 && before.obsolete > 18_000 && before.snapshot > 0, "{before:?}");
    let mut left = Vec::new();
    for wanted in [1001, 6000, u64::MAX] {
        let usage = run.writer.free_space(request(wanted, false)).unwrap();
        assert_eq!(usage.free, run.disk.clone().free_bytes().unwrap());
        assert!(usage.free >= wanted.min(before.obsolete), "{usage:?}");
        left.push(names(&run.disk).iter().filter(|name| name.starts_with('0')).count());
        check_all(&run, 3);
    }
    assert!(left[0] > left[1] && left[1] > left[2], "{left:?}");
    assert_eq!(run.writer.free_space(request(0, false)).unwrap().obsolete, 0);
}

#[test]
fn the_segment_in_use_is_deleted_too_if_a_snapshot_covers_it() {
    let mut run = with_old_files(0);
    run.disk.set_capacity(None);
    run.step(&Step::Snapshot { index: 24, trailing: 100 }).unwrap();
    run.writer.free_space(request(u64::MAX, false)).unwrap();
    assert!(names(&run.disk).iter().all(|name| name.starts_with("snapshot")), "{:?}", names(&run.disk));
    check_all(&run, 3);
    run.step(&Step::Append { term: 1, sizes: &[(1, 64)] }).unwrap();
    check_all(&run, 3);
}

#[test]
fn the_log_gives_back_its_reserve_and_takes_none_until_the_next_request() {
    let disk = SimulatedDisk::new(1);
    let mut run = Run::new(&disk, true);
    run.step(&Step::Append { term: 1, sizes: &[(1, 64)] }).unwrap();
    run.step(&Step::Ahead).unwrap();
    let used = disk.used_bytes();
    let reserved = run.writer.free_space(request(0, false)).unwrap().reserved;
    assert!(reserved > 4096);
    assert_eq!(run.writer.free_space(request(0, true)).unwrap().reserved, 0);
    assert_eq!(disk.used_bytes(), used - reserved);
    run.step(&Step::Ahead).unwrap_err();
    check_all(&run, 8);
    run.step(&Step::Append { term: 1, sizes: &[(1, 1000)] }).unwrap();
    assert!(disk.used_bytes() < 2048);
    check_all(&run, 8);
    run.writer.free_space(request(0, false)).unwrap();
    run.step(&Step::Ahead).unwrap();
}

#[test]
fn a_start_that_has_no_room_for_a_copy_leaves_none() {
    let disk = SimulatedDisk::new(1);
    // Written by C, which does not report torn batches.
    let mut bytes = SEGMENT_HEADER.to_vec();
    for (index, len) in [(1, 64), (2, 1504), (3, 64)] {
        encode_batch(&[Entry { index: Index(0), ..entry(index, 1, len) }], Before::Durable, &mut bytes);
    }
    // A sector of the second batch was not written.
    bytes[512..1024].fill(0);
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() as u64 + 1;
    bytes.resize(8192, 0);
    disk.put("open-1", &bytes);
    disk.put("metadata1", &Metadata { version: 1, term: Term(1), voted_for: NodeId(1) }.encode());
    disk.set_capacity(Some(disk.used_bytes() + end - 1));
    for _ in 0..3 {
        load(&mut disk.clone(), true).unwrap_err();
        assert_eq!(names(&disk), ["metadata1", "open-1"]);
    }
    // The zeros at its end need none.
    disk.set_capacity(Some(disk.used_bytes() + end));
    load(&mut disk.clone(), true).unwrap();
    assert_eq!(disk.content("corrupt-7-open-1").unwrap(), bytes);
}

#[test]
fn a_vote_that_finds_no_room_leaves_no_file() {
    let disk = SimulatedDisk::new(1);
    disk.set_capacity(Some(10));
    let refused = fresh(&disk).set_metadata(Term(1), NodeId(1));
    assert!(matches!(refused, Err(StorageError::NoSpace { .. })), "{refused:?}");
    assert_eq!(names(&disk), [""; 0]);
}

/// Entries 1 to 3 in a closed segment, and a segment in use whose only append was refused.
fn with_empty_segment() -> Run {
    let disk = SimulatedDisk::new(1);
    let mut run = Run::new(&disk, false);
    for step in [Step::Append { term: 1, sizes: &[(3, 64)] }, Step::Close, Step::Ahead] {
        run.step(&step).unwrap();
    }
    disk.fail_at(0, Fault::NoSpace);
    run.step(&Step::Append { term: 1, sizes: &[(1, 64)] }).unwrap_err();
    run
}

#[test]
fn a_segment_whose_only_append_was_refused_is_deleted_and_not_closed() {
    let mut run = with_empty_segment();
    run.step(&Step::Close).unwrap();
    assert_eq!(names(&run.disk), [crate::format::names::closed_name(Index(1), Index(3))]);
}

#[test]
fn an_empty_segment_keeps_its_room_for_the_entries_after_a_truncation() {
    let mut run = with_empty_segment();
    run.step(&Step::Truncate(3)).unwrap();
    run.disk.set_capacity(Some(run.disk.used_bytes()));
    run.step(&Step::Append { term: 2, sizes: &[(1, 64)] }).unwrap();
    run.disk.set_capacity(None);
    check_all(&run, 3);
}

#[test]
fn a_segment_that_cannot_be_deleted_does_not_count_as_free_space() {
    let disk = SimulatedDisk::new(1);
    let mut writer = fresh(&disk);
    writer.append(&[entries(1, 2, 1, 64)]).unwrap();
    writer.close().unwrap();
    // The log ends before the snapshot, so its last segment is the anchor of the next open one.
    snapshot(&disk, 5, 1).place(&mut Io::new(disk.clone())).unwrap();
    let closed = vec![(Index(1), Index(2))];
    let state =
        WriterState { next_index: Index(3), closed, snapshot_index: Index(5), ..WriterState::default() };
    let mut writer = DirectoryWriter::new(disk.clone(), state, small(false));
    let before = names(&disk);
    disk.set_capacity(Some(disk.used_bytes()));
    assert_eq!(writer.free_space(request(10_000, false)).unwrap().free, 0);
    assert_eq!(names(&disk), before);
}
