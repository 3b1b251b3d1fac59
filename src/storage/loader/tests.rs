mod loss;

use super::{LoadOptions, Loaded, bootstrap, check, load, make_new, prepare};
use crate::base::{Entry, EntryKind, Index, NodeId, Payload, Role, Term};
use crate::codec::membership::{Configuration, Server};
use crate::disk::simulated::{Fault, Survival};
use crate::disk::{Disk, SimulatedDisk};
use crate::format::metadata::Metadata;
use crate::format::names::{SnapshotName, closed_name, snapshot_meta_name, snapshot_name};
use crate::format::segment::{Before, SEGMENT_HEADER, encode_batch};
use crate::format::snapshot::{encode_meta, encode_payload_header};
use crate::storage::records::RecoveryEntry;

fn servers(ids: &[u64]) -> Configuration {
    let server =
        |&id: &u64| Server { id: NodeId(id), address: format!("10.0.0.{id}:9001"), role: Role::Voter };
    Configuration { servers: ids.iter().map(server).collect() }
}

/// A closed segment from `first` on with entries of these terms; entry 1 is a configuration of `ids`.
fn put_segment(disk: &SimulatedDisk, first: u64, terms: &[u64], ids: &[u64]) {
    let mut bytes = SEGMENT_HEADER.to_vec();
    let mut index = Index(first);
    for &term in terms {
        let change = index == Index(1);
        let kind = if change { EntryKind::Change } else { EntryKind::Barrier };
        let payload = if change { servers(ids).encode() } else { vec![0; 8] };
        let entry = Entry { index, term: Term(term), kind, payload: Payload::from_bytes(&payload) };
        encode_batch(&[entry], Before::Durable, &mut bytes);
        index = index.next();
    }
    disk.put(&closed_name(Index(first), index.prev()), &bytes);
}

fn put_metadata(disk: &SimulatedDisk, term: u64) {
    disk.put("metadata1", &Metadata { version: 1, term: Term(term), voted_for: NodeId(2) }.encode());
}

fn put_snapshot(disk: &SimulatedDisk, term: u64, index: u64) {
    let name = SnapshotName { term: Term(term), index: Index(index), time: 5 };
    disk.put(&snapshot_meta_name(name), &encode_meta(Index(1), &servers(&[1, 2, 3]).encode()));
    disk.put(&snapshot_name(name), &encode_payload_header(0));
}

fn start(disk: &mut SimulatedDisk, id: u64) -> Result<Loaded, String> {
    let options = LoadOptions { auto_recovery: true, id: NodeId(id), wall_ns: 7 };
    load(disk, &options).map_err(|error| error.to_string())
}

#[test]
fn a_torn_write_lets_the_node_start_although_its_partial_copy_could_not_be_deleted() {
    let torn = b"the remains of a write";
    let mut kept = 0;
    for first in 0..8 {
        let mut disk = SimulatedDisk::new(1);
        put_segment(&disk, 1, &[1, 2], &[1, 2, 3]);
        put_metadata(&disk, 2);
        let mut open = SEGMENT_HEADER.to_vec();
        let payload = Payload::from_bytes(&[0; 8]);
        let entry = Entry { index: Index(3), term: Term(2), kind: EntryKind::Barrier, payload };
        encode_batch(&[entry], Before::Durable, &mut open);
        open.extend(torn);
        open.resize(4096, 0);
        disk.put("open-1", &open);
        disk.fail_at(first, Fault::NoSpace);
        disk.fail_at(first + 1, Fault::NoSpace);
        match start(&mut disk, 2) {
            Ok(loaded) => assert_eq!(loaded.last_index, Index(3)),
            Err(text) => assert!(text.contains("no storage space"), "{first}: {text}"),
        }
        kept += usize::from(disk.content("corrupt-7-open-1").is_some_and(|copy| copy == torn));
    }
    assert!(kept > 0, "no start has kept the torn bytes alone");
}

#[test]
fn a_term_below_that_of_the_log_is_raised_and_stored_before_anybody_acts_in_it() {
    let mut disk = SimulatedDisk::new(1);
    put_segment(&disk, 1, &[1, 4, 2], &[1, 2, 3]);
    put_metadata(&disk, 3);
    let loaded = start(&mut disk, 2).unwrap();
    assert_eq!((loaded.term, loaded.voted_for, loaded.metadata_version), (Term(4), NodeId(0), 2));
    assert_eq!(loaded.last_term, Term(2));
    let stored = Metadata { version: 2, term: Term(4), voted_for: NodeId(0) }.encode();
    assert_eq!(disk.content("metadata2"), Some(stored.to_vec()));
    assert_eq!(loaded.configuration, servers(&[1, 2, 3]));
    assert!(loaded.configuration_committed);
}

#[test]
fn a_vote_is_kept_when_the_term_is() {
    let mut disk = SimulatedDisk::new(1);
    put_segment(&disk, 1, &[1, 3], &[1, 2, 3]);
    put_metadata(&disk, 3);
    let loaded = start(&mut disk, 2).unwrap();
    assert_eq!((loaded.term, loaded.voted_for, loaded.metadata_version), (Term(3), NodeId(2), 1));
}

#[test]
fn a_vote_that_was_read_is_not_forgotten_though_whoever_wrote_it_never_synced_it() {
    let mut disk = SimulatedDisk::new(1);
    put_segment(&disk, 1, &[1, 3], &[1, 2, 3]);
    put_metadata(&disk, 3);
    let mut file = disk.open("metadata1").unwrap();
    let newer = Metadata { version: 3, term: Term(4), voted_for: NodeId(3) };
    disk.write_at(&mut file, 0, &newer.encode()).unwrap();
    for _ in 0..2 {
        let loaded = start(&mut disk, 2).unwrap();
        assert_eq!((loaded.term, loaded.voted_for, loaded.metadata_version), (Term(4), NodeId(3), 3));
        disk.crash(Survival::Nothing);
    }
}

#[test]
fn without_metadata_only_a_node_whose_vote_nobody_counts_starts() {
    let mut disk = SimulatedDisk::new(1);
    put_segment(&disk, 1, &[1, 3], &[1, 2, 3]);
    let text = start(&mut disk, 2).unwrap_err();
    assert!(text.starts_with("io: neither metadata1 nor metadata2 is there"), "{text}");
    assert_eq!(disk.list().unwrap().len(), 1, "a refusal leaves the directory as it was");

    let mut alone = SimulatedDisk::new(1);
    put_segment(&alone, 1, &[1, 3], &[2]);
    assert_eq!(start(&mut alone, 2).unwrap().term, Term(3));
    let mut other = SimulatedDisk::new(1);
    put_segment(&other, 1, &[1, 3], &[2]);
    assert!(start(&mut other, 3).is_err(), "a node that is not the voter");
    // The result of `dqlite_node_recover` in an empty directory.
    let mut recovered = SimulatedDisk::new(1);
    put_segment(&recovered, 1, &[1], &[1, 2, 3]);
    assert_eq!(start(&mut recovered, 2).unwrap().term, Term(1));
}

#[test]
fn of_two_snapshots_the_higher_index_counts_if_the_log_bears_it_out() {
    let mut disk = SimulatedDisk::new(1);
    put_metadata(&disk, 2);
    put_segment(&disk, 10, &[2, 2, 1, 2], &[]);
    put_snapshot(&disk, 2, 11);
    put_snapshot(&disk, 1, 12);
    assert_eq!(start(&mut disk, 2).unwrap().snapshot.unwrap().meta.index, Index(12));

    // Entry 12 has another term: that snapshot belongs to a history that was truncated.
    let mut disk = SimulatedDisk::new(1);
    put_metadata(&disk, 2);
    put_segment(&disk, 10, &[2, 2, 2, 2], &[]);
    put_snapshot(&disk, 2, 11);
    put_snapshot(&disk, 1, 12);
    assert_eq!(start(&mut disk, 2).unwrap().snapshot.unwrap().meta.index, Index(11));

    // The log was cut at the snapshot that C takes for the older one.
    let mut disk = SimulatedDisk::new(1);
    put_metadata(&disk, 2);
    put_segment(&disk, 13, &[2, 2], &[]);
    put_snapshot(&disk, 2, 11);
    put_snapshot(&disk, 1, 12);
    assert_eq!(start(&mut disk, 2).unwrap().snapshot.unwrap().meta.index, Index(12));
}

#[test]
fn a_damaged_snapshot_whose_entries_are_not_in_the_log_is_refused_with_both_reasons() {
    let mut disk = SimulatedDisk::new(1);
    put_metadata(&disk, 1);
    put_segment(&disk, 9, &[1, 1], &[]);
    put_snapshot(&disk, 1, 9);
    put_snapshot(&disk, 1, 20);
    disk.put("snapshot-1-20-5", &[4, 0x22, 0x4d, 0x18, 0]);
    let before = disk.list().unwrap();
    let text = start(&mut disk, 2).unwrap_err();
    assert!(text.starts_with("io: LZ4F_getFrameInfo ERROR_frameHeader_incomplete"), "{text}");
    assert!(
        text.contains("in snapshot-1-20-5; without it: expected closed segments up to index 20"),
        "{text}"
    );
    assert_eq!(disk.list().unwrap(), before);
}

#[test]
fn an_uncompressed_snapshot_is_compared_with_the_checksum_in_its_metadata() {
    let sum = crate::base::crc::checksum(0, &encode_payload_header(0));
    for (stored, has_checksum) in [(0, Some(false)), (sum, Some(true)), (sum ^ 1, None)] {
        let mut disk = SimulatedDisk::new(1);
        put_metadata(&disk, 1);
        put_snapshot(&disk, 1, 5);
        let mut meta = disk.content("snapshot-1-5-5.meta").unwrap();
        crate::format::snapshot::set_data_checksum(&mut meta, stored);
        disk.put("snapshot-1-5-5.meta", &meta);
        assert_eq!(
            start(&mut disk, 2).ok().map(|loaded| loaded.snapshot.unwrap().has_checksum()),
            has_checksum
        );
    }
}

#[test]
fn the_newest_change_counts_and_is_not_known_to_be_committed() {
    let mut disk = SimulatedDisk::new(1);
    put_metadata(&disk, 1);
    put_snapshot(&disk, 1, 5);
    let mut bytes = SEGMENT_HEADER.to_vec();
    let payload = Payload::from_bytes(&servers(&[1, 2]).encode());
    encode_batch(
        &[Entry { index: Index(6), term: Term(1), kind: EntryKind::Change, payload }],
        Before::Durable,
        &mut bytes,
    );
    disk.put("open-1", &bytes);
    let loaded = start(&mut disk, 2).unwrap();
    assert_eq!((loaded.configuration, loaded.configuration_index), (servers(&[1, 2]), Index(6)));
    assert!(!loaded.configuration_committed);
    assert_eq!(loaded.closed_segments, [(Index(6), Index(6))]);
}

#[test]
fn a_cluster_is_begun_only_by_the_ids_that_do_so_and_only_where_nothing_is() {
    let mut disk = SimulatedDisk::new(1);
    assert_eq!(bootstrap(&mut disk, NodeId(2), "a"), Ok(false));
    assert_eq!(disk.list().unwrap(), []);
    assert_eq!(bootstrap(&mut disk, NodeId(1), "127.0.0.1:9001"), Ok(true));
    assert_eq!(disk.content(&closed_name(Index(1), Index(1))).unwrap().len(), 80);
    assert_eq!(bootstrap(&mut disk, NodeId(1), "127.0.0.1:9001"), Ok(false));
    let loaded = start(&mut disk, 1).unwrap();
    assert_eq!((loaded.term, loaded.last_index, loaded.notes.len()), (Term(1), Index(1), 0));

    for name in ["snapshot-1-2-3", "open-1", "corrupt-1-open-1", "0000000000000005-0000000000000006"] {
        let mut disk = SimulatedDisk::new(1);
        disk.put(name, &[1]);
        assert_eq!(bootstrap(&mut disk, NodeId(1), "a"), Ok(false), "beside {name}");
    }
}

#[test]
fn preparing_deletes_what_was_never_finished_unless_the_metadata_is_damaged() {
    let mut disk = SimulatedDisk::new(1);
    disk.put("tmp-x", &[1]);
    disk.put("keep.txt", &[1]);
    check(&mut disk).unwrap();
    assert_eq!(disk.list().unwrap().len(), 2, "checking changes nothing");
    disk.put("metadata1", &[0; 40]);
    let text = prepare(&mut disk).unwrap_err().to_string();
    assert!(text.starts_with("io: metadata1 has size 40 instead of 32; "), "{text}");
    assert!(disk.content("tmp-x").is_some());
    disk.unlink("metadata1").unwrap();
    prepare(&mut disk).unwrap();
    assert_eq!(disk.list().unwrap(), [("keep.txt".to_owned(), 1)]);
}

#[test]
fn of_a_long_log_the_end_is_in_memory_and_the_lengths_of_all() {
    let mut disk = SimulatedDisk::new(1);
    put_metadata(&disk, 1);
    put_segment(&disk, 1, &[1], &[2]);
    let command = |index| {
        let payload = Payload::from_bytes(&vec![7; 6 << 20]);
        Entry { index: Index(index), term: Term(1), kind: EntryKind::Command, payload }
    };
    for index in 2..=6 {
        let mut bytes = SEGMENT_HEADER.to_vec();
        encode_batch(&[command(index)], Before::Durable, &mut bytes);
        let name = if index < 5 { closed_name(Index(index), Index(index)) } else { format!("open-{index}") };
        disk.put(&name, &bytes);
    }
    let loaded = start(&mut disk, 2).unwrap();
    let here: Vec<bool> = loaded.entries.iter().map(|entry| entry.payload.is_in_memory()).collect();
    assert_eq!(here, [true, false, false, false, true, true], "configurations stay");
    assert!(loaded.entries[1..].iter().all(|entry| entry.payload.len() == 6 << 20));
}

/// A truncation that was interrupted leaves a segment beside its own beginning.
#[test]
fn of_segments_that_overlap_only_those_stay_in_memory() {
    let mut disk = SimulatedDisk::new(1);
    put_metadata(&disk, 1);
    put_segment(&disk, 1, &[1], &[2]);
    for (first, last) in [(2, 2), (3, 3), (4, 5), (4, 4), (6, 6), (7, 7), (8, 8)] {
        let mut bytes = SEGMENT_HEADER.to_vec();
        for index in first..=last {
            let payload = Payload::from_bytes(&vec![7; 6 << 20]);
            let entry = Entry { index: Index(index), term: Term(1), kind: EntryKind::Command, payload };
            encode_batch(&[entry], Before::Durable, &mut bytes);
        }
        disk.put(&closed_name(Index(first), Index(last)), &bytes);
    }
    let loaded = start(&mut disk, 2).unwrap();
    let here = loaded.entries.iter().filter(|entry| entry.payload.is_in_memory()).map(|entry| entry.index.0);
    assert_eq!(here.collect::<Vec<_>>(), [1, 4, 5, 7, 8]);
    assert_eq!(disk.content(&closed_name(Index(4), Index(4))), None);
}

#[test]
fn a_skimmed_segment_shows_damaged_data_if_it_is_checked() {
    let mut disk = SimulatedDisk::new(1);
    let name = closed_name(Index(2), Index(3));
    put_segment(&disk, 2, &[1, 1], &[1]);
    let mut bytes = disk.content(&name).unwrap();
    let size = bytes.len() as u64;
    assert!(crate::storage::entries::skim(&mut disk, &name, size, true).is_some());
    *bytes.last_mut().unwrap() ^= 1;
    disk.put(&name, &bytes);
    let is_skimmed = |checks| crate::storage::entries::skim(&mut disk, &name, size, checks).is_some();
    assert_eq!([false, true].map(is_skimmed), [true, false]);
}

/// A copy-on-write file system needs space even to write the same bytes again.
#[test]
fn a_start_without_space_to_rewrite_a_vote_goes_on_only_if_the_medium_has_it() {
    let mut outcomes = std::collections::BTreeSet::new();
    for seed in 0..16 {
        let mut disk = SimulatedDisk::new(seed);
        put_segment(&disk, 1, &[1, 3], &[1, 2, 3]);
        put_metadata(&disk, 3);
        let mut file = disk.open("metadata1").unwrap();
        let newer = Metadata { version: 3, term: Term(4), voted_for: NodeId(3) }.encode();
        disk.write_at(&mut file, 0, &newer).unwrap();
        disk.fail_at(0, Fault::Broken);
        disk.sync(&mut file).unwrap_err();
        let medium = disk.fork(seed);
        medium.crash(Survival::Nothing);
        let is_stored = medium.content("metadata1") == Some(newer.to_vec());

        let mut rehearsal = disk.fork(seed);
        start(&mut rehearsal, 2).unwrap();
        let rewrite = rehearsal.take_trace().iter().position(|line| line.starts_with("write metadata1"));
        disk.fail_at(rewrite.unwrap() as u64, Fault::NoSpace);
        let vote = start(&mut disk, 2).map(|loaded| loaded.voted_for);
        assert_eq!(vote.clone().ok(), is_stored.then_some(NodeId(3)), "seed {seed}: {vote:?}");
        outcomes.insert(is_stored);
    }
    assert_eq!(outcomes.len(), 2, "the failed sync loses the vote with some seeds");
}

#[test]
fn a_member_that_has_only_its_vote_left_begins_no_second_cluster() {
    let mut disk = SimulatedDisk::new(1);
    put_metadata(&disk, 3);
    let before = disk.list().unwrap();
    assert_eq!(bootstrap(&mut disk, NodeId(1), "a"), Ok(false));
    assert_eq!(disk.list().unwrap(), before);
}

#[test]
fn a_segment_of_another_format_is_not_skimmed() {
    let mut disk = SimulatedDisk::new(1);
    let name = closed_name(Index(2), Index(3));
    put_segment(&disk, 2, &[1, 1], &[1]);
    let mut bytes = disk.content(&name).unwrap();
    bytes[0] += 1;
    disk.put(&name, &bytes);
    assert!(crate::storage::entries::skim(&mut disk, &name, bytes.len() as u64, true).is_none());
}

#[test]
fn a_directory_with_a_vote_or_a_log_is_not_new_and_keeps_its_files() {
    for name in ["metadata1", "open-1", "snapshot-2-9-3", "0000000000000001-0000000000000001"] {
        let mut disk = SimulatedDisk::new(1);
        disk.put("tmp-left", &[1]);
        disk.put(name, &[1]);
        assert_eq!(make_new(&mut disk), Ok(false), "beside {name}");
        assert_eq!(disk.list().unwrap().len(), 2, "beside {name}");
    }
}

#[test]
fn no_power_failure_carries_a_void_record_into_the_history_of_a_recovery() {
    let recovered = SimulatedDisk::new(1);
    put_segment(&recovered, 1, &[1, 3], &[1, 2, 3]);
    put_metadata(&recovered, 3);
    let entry = RecoveryEntry::segment(Index(3), &servers(&[2]), Term(3));
    recovered.put(&closed_name(Index(3), Index(3)), &entry);
    recovered.put("diverged", b"before the recovery\n");
    for number in 0.. {
        let mut has_started = false;
        for seed in 0..16 {
            let mut disk = recovered.fork(seed);
            disk.fail_at(number, Fault::PowerOff);
            has_started = start(&mut disk, 2).is_ok();
            disk.crash(Survival::Torn);
            start(&mut disk, 2).unwrap();
            assert_eq!(disk.content("diverged"), None, "operation {number}, seed {seed}");
        }
        if has_started {
            break;
        }
    }
}
