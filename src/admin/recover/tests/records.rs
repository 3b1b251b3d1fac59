//! What a recovery does to the vote, loss marks, identity and moves of a directory.

use dqlite_formats::cluster::PeerAdmission;
use dqlite_formats::cluster::moves::history_line;

use super::*;
use crate::codec::identity::{ClusterId, ClusterIdentity, Origin};
use crate::format::metadata::Metadata;
use crate::format::names::{CLUSTER_ID, FileName, MOVED_MEMBERS};

/// A recovery's entry is recognised differently after term 1 and after a higher one.
const TERMS: [u64; 2] = [1, 4];

const OPTIONS: LoadOptions = LoadOptions { auto_recovery: true, id: NodeId(2), wall_ns: 7 };

/// Adds a closed segment as a running node writes it. Entry 1 has three voters.
fn put_entries(disk: &SimulatedDisk, first: u64, last: u64, term: u64) {
    let mut bytes = SEGMENT_HEADER.to_vec();
    for index in first..=last {
        let (kind, payload) = match index {
            1 => (EntryKind::Change, servers(&[1, 2, 3]).encode()),
            _ => (EntryKind::Barrier, vec![0; 8]),
        };
        let entry =
            Entry { index: Index(index), term: Term(term), kind, payload: Payload::from_bytes(&payload) };
        encode_batch(&[entry], Before::Durable, &mut bytes);
    }
    disk.put(&closed_name(Index(first), Index(last)), &bytes);
}

/// Damages the last entry but one of a segment.
fn damage(disk: &SimulatedDisk, first: u64, last: u64) {
    let name = closed_name(Index(first), Index(last));
    let mut bytes = disk.content(&name).unwrap();
    let place = bytes.len() - 41;
    bytes[place] ^= 1;
    disk.put(&name, &bytes);
}

/// A member with the entries up to `last`, a vote, an identity and a pending move.
fn member(last: u64, term: u64) -> SimulatedDisk {
    let mut disk = SimulatedDisk::new(1);
    put_entries(&disk, 1, last, term);
    disk.put("metadata1", &Metadata { version: 1, term: Term(term), voted_for: NodeId(3) }.encode());
    crate::storage::identity::write(&mut disk, &ClusterIdentity::new(ClusterId(last), Origin::Founded))
        .unwrap();
    put_moves(&disk, None);
    disk
}

fn damaged_member(last: u64, term: u64) -> SimulatedDisk {
    let disk = member(last, term);
    damage(&disk, 1, last);
    disk
}

fn put_moves(disk: &SimulatedDisk, recovery: Option<RecoveryEntry>) {
    let line = history_line(recovery.map(|entry| entry.to_string()).as_deref());
    disk.put(MOVED_MEMBERS, format!("{line}1\t1\telsewhere\n").as_bytes());
}

fn recover_two(disk: &mut SimulatedDisk) -> Result<(), String> {
    let loaded = loader::load_to_recover(disk, &OPTIONS).map_err(|error| error.to_string())?;
    change(disk, &loaded, &servers(&[1, 2])).map_err(|error| error.to_string())
}

fn delete(disk: &mut SimulatedDisk, is_meant: impl Fn(FileName) -> bool) {
    for (name, _) in disk.list().unwrap().iter().filter(|(name, _)| is_meant(FileName::parse(name))) {
        disk.unlink(name).unwrap();
    }
    disk.sync_dir().unwrap();
}

fn delete_metadata(disk: &mut SimulatedDisk) {
    delete(disk, |name| matches!(name, FileName::Metadata(_)));
}

/// The records that count after a start.
#[derive(Debug, PartialEq)]
struct Records {
    lacks: Option<u64>,
    origin: Origin,
    has_moves: bool,
}

const RECOVERED_HERE: Records = Records { lacks: None, origin: Origin::Recovered, has_moves: false };
const RECOVERED_ELSEWHERE: Records = Records { origin: Origin::Assigned, ..RECOVERED_HERE };
const DAMAGED: Records = Records { lacks: Some(6), origin: Origin::Founded, has_moves: true };

fn start(disk: &mut SimulatedDisk) -> Result<Records, String> {
    let loaded = loader::load(disk, &OPTIONS).map_err(|error| error.to_string())?;
    let configuration = (&loaded.configuration, loaded.configuration_index);
    let identity = settle(disk, LoadedLog { entries: &loaded.entries, configuration });
    let origin = identity.map_err(|error| error.to_string())?.ok_or("no identity")?.origin;
    let has_moves = disk.content(MOVED_MEMBERS).is_some();
    Ok(Records { lacks: loaded.lacks.map(|(_, index)| index.0), origin, has_moves })
}

/// Another survivor after the published steps: it has lost entries, and gets a shorter log that was recovered.
fn with_copied_log(term: u64) -> SimulatedDisk {
    let mut source = member(6, term);
    let mut disk = damaged_member(20, term);
    recover_two(&mut source).unwrap();
    assert_eq!(start(&mut disk).unwrap().lacks, Some(20));
    delete(&mut disk, |name| matches!(name, FileName::Closed(..) | FileName::Metadata(_)));
    for (name, _) in source.list().unwrap() {
        if matches!(FileName::parse(&name), FileName::Closed(..)) {
            disk.put(&name, &source.content(&name).unwrap());
        }
    }
    disk
}

/// Calls `check` with the directory and the result after each fault at each operation of `work`.
fn interrupt<T>(
    begun: &SimulatedDisk,
    work: impl Fn(&mut SimulatedDisk) -> Result<T, String>,
    check: impl Fn(&mut SimulatedDisk, Option<Result<T, String>>, &str),
) {
    let mut whole = begun.fork(0);
    let before = whole.operations();
    assert!(work(&mut whole).is_ok());
    let crashes = [Survival::Nothing, Survival::Everything].into_iter().chain([Survival::Torn; 6]);
    let faults =
        crashes.map(|it| (Fault::PowerOff, Some(it))).chain([(Fault::Broken, None), (Fault::NoSpace, None)]);
    for (seed, (fault, survival)) in (0..).zip(faults) {
        for number in 0..=whole.operations() - before {
            let mut disk = begun.fork(seed);
            disk.fail_at(number, fault);
            let result = work(&mut disk);
            survival.into_iter().for_each(|survival| disk.crash(survival));
            let place = format!("{fault:?} at operation {number}, {survival:?}");
            // A copy has no fault pending.
            check(&mut disk.fork(seed), survival.is_none().then_some(result), &place);
        }
    }
}

#[test]
fn a_copied_log_voids_all_records_wherever_its_first_start_is_interrupted() {
    for term in TERMS {
        interrupt(&with_copied_log(term), start, |disk, _, place| {
            assert_eq!(start(disk), Ok(RECOVERED_ELSEWHERE), "term {term}, {place}");
        });
    }
}

#[test]
fn a_copied_log_admits_only_members_whatever_identity_its_directory_had() {
    for origin in [Some(Origin::Founded), Some(Origin::Assigned), None] {
        let mut disk = with_copied_log(4);
        let old = origin.map(|it| ClusterIdentity::new(ClusterId(20), it));
        match &old {
            Some(old) => crate::storage::identity::write(&mut disk, old).unwrap(),
            None => disk.unlink(CLUSTER_ID).unwrap(),
        }
        for _ in 0..2 {
            start(&mut disk).unwrap();
            let own = crate::storage::identity::read(&mut disk).unwrap().unwrap();
            for theirs in [old.as_ref(), None] {
                let admission = PeerAdmission::of((&own, NodeId(2)), (theirs, NodeId(3)), false);
                assert_eq!(admission, PeerAdmission::IfMember, "{origin:?}, {theirs:?}");
            }
        }
    }
}

#[test]
fn a_vote_that_is_lost_after_the_first_start_is_not_excused() {
    for term in TERMS {
        let mut disk = with_copied_log(term);
        start(&mut disk).unwrap();
        delete_metadata(&mut disk);
        assert!(
            start(&mut disk).unwrap_err().contains("a vote of this node may be forgotten"),
            "term {term}"
        );
    }
}

#[test]
fn a_leaders_change_of_the_members_voids_nothing() {
    let mut disk = member(6, 1);
    let payload = Payload::from_bytes(&servers(&[1, 2]).encode());
    let mut bytes = SEGMENT_HEADER.to_vec();
    let entry = Entry { index: Index(7), term: Term(1), kind: EntryKind::Change, payload };
    encode_batch(&[entry], Before::Durable, &mut bytes);
    disk.put(&closed_name(Index(7), Index(7)), &bytes);
    assert_eq!(start(&mut disk), Ok(Records { lacks: None, ..DAMAGED }));
    delete_metadata(&mut disk);
    start(&mut disk).unwrap_err();
}

#[test]
fn a_log_that_damage_cuts_back_to_an_old_recovery_keeps_its_records() {
    let disk = member(3, 4);
    // As the C library leaves a directory that it has recovered and run.
    disk.put(&closed_name(Index(4), Index(4)), &RecoveryEntry::segment(Index(4), &servers(&[1, 2]), Term(1)));
    put_entries(&disk, 5, 6, 4);
    damage(&disk, 5, 6);
    interrupt(&disk, start, |disk, _, place| {
        for _ in 0..2 {
            assert_eq!(start(disk), Ok(DAMAGED), "{place}");
        }
    });
}

#[test]
fn a_recovery_that_fails_or_is_undone_keeps_all_records_and_says_truly_what_it_did() {
    for term in TERMS {
        interrupt(&damaged_member(6, term), recover_two, |disk, result, place| {
            let entry = closed_name(Index(5), Index(5));
            let is_set = disk.content(&entry).is_some();
            if let Some(result) = result {
                let says_so =
                    result.as_ref().err().is_none_or(|text| text.contains("the new members are set"));
                assert_eq!(says_so, is_set, "{place}: {result:?}");
            }
            let mut undone = disk.fork(0);
            delete(&mut undone, |name| name == FileName::parse(&entry));
            assert_eq!(start(&mut undone), Ok(DAMAGED), "term {term}, {place}");
            recover_two(disk).unwrap();
            assert_eq!(load(disk).unwrap().given_up, Some(Index(6)), "term {term}, {place}");
            assert_eq!(start(disk), Ok(RECOVERED_HERE), "term {term}, {place}");
        });
    }
}

#[test]
fn a_recovery_keeps_its_identity_wherever_a_second_one_or_the_first_start_is_interrupted() {
    let mut disk = damaged_member(6, 4);
    recover_two(&mut disk).unwrap();
    interrupt(&disk, recover_two, |disk, _, place| assert_eq!(start(disk), Ok(RECOVERED_HERE), "{place}"));
    interrupt(&disk, start, |disk, _, place| assert_eq!(start(disk), Ok(RECOVERED_HERE), "{place}"));
}

#[test]
fn a_recovery_voids_the_records_although_the_c_library_has_run_since() {
    let mut disk = damaged_member(20, 4);
    disk.put("lacking-4-90", &servers(&[1, 2, 3]).encode());
    recover_two(&mut disk).unwrap();
    put_entries(&disk, 20, 21, 4);
    assert_eq!(start(&mut disk), Ok(RECOVERED_HERE));
}

#[test]
fn a_recovery_that_is_repeated_on_the_old_log_begins_another_history() {
    let mut disk = member(6, 4);
    recover_two(&mut disk).unwrap();
    start(&mut disk).unwrap();
    delete(&mut disk, |name| name == FileName::Closed(Index(7), Index(7)));
    delete_metadata(&mut disk);
    recover_two(&mut disk).unwrap();
    assert_eq!(start(&mut disk), Ok(RECOVERED_HERE));
}

#[test]
fn moves_that_were_made_after_a_recovery_or_by_release_3_stay() {
    let mut disk = member(6, 4);
    recover_two(&mut disk).unwrap();
    let recovery = load(&mut disk).unwrap().recovery;
    let earlier = disk.fork(0);
    put_moves(&disk, recovery);
    earlier.put(MOVED_MEMBERS, b"1\t1\telsewhere\n");
    for mut disk in [disk, earlier] {
        assert_eq!(start(&mut disk), Ok(Records { has_moves: true, ..RECOVERED_HERE }));
    }
}
