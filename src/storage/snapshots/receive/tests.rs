use super::{Compression, receive_snapshot};
use crate::base::{Index, Prng, Term};
use crate::codec::membership::{Configuration, SnapshotMeta};
use crate::disk::simulated::{Fault, Survival};
use crate::disk::{Disk, SimulatedDisk};
use crate::format::snapshot::{SnapshotDatabase, encode_database_header, encode_payload_header};
use crate::storage::{FinishedSnapshot, SnapshotHeader, StorageError};

fn header() -> SnapshotHeader {
    let configuration = Configuration::default();
    let meta = SnapshotMeta { index: Index(9), term: Term(2), configuration, configuration_index: Index(1) };
    SnapshotHeader::new(meta, 1)
}

/// A payload of databases of so many pages.
fn payload(seed: u64, sizes: &[u32]) -> Vec<u8> {
    let mut prng = Prng::new(seed);
    let mut bytes = encode_payload_header(sizes.len() as u64);
    for (at, pages) in sizes.iter().enumerate() {
        let name = format!("database {at}");
        bytes.extend(encode_database_header(name.as_bytes(), u64::from(*pages) * 512));
        for number in 1..=*pages {
            let word = prng.next_u64().to_le_bytes();
            let mut page: Vec<u8> = word.iter().copied().cycle().take(512).collect();
            if number == 1 {
                page[..16].copy_from_slice(b"SQLite format 3\0");
                page[16..20].copy_from_slice(&[2, 0, 2, 2]);
                page[28..32].copy_from_slice(&pages.to_be_bytes());
                page[92..96].copy_from_slice(&[0; 4]);
                page[24..28].copy_from_slice(&[0; 4]);
            }
            bytes.extend(page);
        }
    }
    bytes
}

fn receive(
    disk: &SimulatedDisk,
    bytes: &[u8],
    announced: usize,
    compress: bool,
) -> Result<(FinishedSnapshot, Vec<SnapshotDatabase>), StorageError> {
    receive_snapshot(
        &mut disk.clone(),
        &header(),
        bytes,
        announced as u64,
        &Compression::new(compress),
        Ok,
        Ok,
    )
}

#[test]
fn what_came_is_stored_in_the_form_that_is_asked_for_and_decoded() {
    let mut prng = Prng::for_test(11);
    for seed in 0..20 {
        let sizes: Vec<u32> =
            (0..prng.below(4)).map(|_| u32::try_from(1 + prng.below(400)).unwrap()).collect();
        let bytes = payload(seed, &sizes);
        let compress = seed % 2 == 0;
        let disk = SimulatedDisk::new(seed);
        // What follows the snapshot on the connection is not part of it.
        let more = [bytes.as_slice(), b"the next message"].concat();
        let (files, databases) = receive(&disk, &more, bytes.len(), compress).unwrap();
        let found: Vec<u32> = databases.iter().map(|database| database.n_pages).collect();
        assert_eq!(found, sizes);
        let stored = disk.content("tmp-snapshot-2-9-1").unwrap();
        assert_eq!(files.bytes, stored.len() as u64);
        assert_eq!(stored != bytes, compress, "{seed}");
        assert!(disk.content("tmp-snapshot-2-9-1.meta").is_some());
        disk.crash(Survival::Nothing);
    }
}

#[test]
fn a_connection_that_ends_early_or_brings_nonsense_leaves_nothing() {
    let good = payload(3, &[5, 300]);
    let mut of_another_format = good.clone();
    of_another_format[0] = 7;
    let mut too_many = good.clone();
    too_many[8] = 3;
    let cases = [
        (&good[..good.len() - 1], "expected 1 more bytes, but none arrived"),
        (&good[..0], "more bytes, but none arrived"),
        (&of_another_format[..], "format: expected 1, found 7"),
        (&too_many[..], "bytes, found"),
    ];
    for (bytes, expected) in cases {
        for compress in [false, true] {
            let disk = SimulatedDisk::new(1);
            let refused = receive(&disk, bytes, good.len(), compress).unwrap_err();
            assert!(matches!(refused, StorageError::Refused { .. }), "{refused:?}");
            assert!(refused.to_string().contains(expected), "{refused}");
            assert_eq!(disk.clone().list().unwrap(), []);
        }
    }
}

#[test]
fn what_the_judge_refuses_leaves_nothing() {
    let disk = SimulatedDisk::new(1);
    let bytes = payload(3, &[5]);
    let judge = |databases: Vec<SnapshotDatabase>| Err::<(), _>(format!("{} is wrong", databases[0].n_pages));
    let len = bytes.len() as u64;
    let refused = receive_snapshot(
        &mut disk.clone(),
        &header(),
        bytes.as_slice(),
        len,
        &Compression::new(true),
        Ok,
        judge,
    );
    assert_eq!(refused.unwrap_err().to_string(), "read back tmp-snapshot-2-9-1: 5 is wrong");
    assert_eq!(disk.clone().list().unwrap(), []);
}

/// The number of the first such operation, when these bytes are received without compression.
fn position_of(operation: &str, bytes: &[u8]) -> u64 {
    let disk = SimulatedDisk::new(1);
    receive(&disk, bytes, bytes.len(), false).unwrap();
    disk.take_trace().iter().position(|line| line.starts_with(operation)).unwrap() as u64
}

#[test]
fn a_failure_in_the_search_for_a_quota_leaves_only_temporary_files() {
    let bytes = payload(3, &[5, 300]);
    let (_, expected) = receive(&SimulatedDisk::new(1), &bytes, bytes.len(), false).unwrap();
    let count = position_of("create tmp-snapshot", &bytes);
    assert!(count > 0);
    for (fault, at) in [Fault::NoSpace, Fault::Broken, Fault::PowerOff]
        .into_iter()
        .flat_map(|it| (0..count).map(move |at| (it, at)))
    {
        let mut disk = SimulatedDisk::new(1);
        disk.fail_at(at, fault);
        let found = receive(&disk, &bytes, bytes.len(), false).ok();
        assert_eq!(
            found.is_some_and(|(_, found)| found[1].pages == expected[1].pages),
            fault != Fault::PowerOff
        );
        disk.crash(Survival::Everything);
        assert!(disk.list().unwrap().iter().all(|(name, _)| name.starts_with("tmp-")));
    }
}

#[test]
fn any_failing_operation_is_reported_as_what_it_is_and_touches_nothing_else() {
    let bytes = payload(3, &[5, 300]);
    let first = position_of("create tmp-snapshot", &bytes);
    for fault in [Fault::NoSpace, Fault::Broken, Fault::PowerOff] {
        for at in 0.. {
            let disk = SimulatedDisk::new(1);
            disk.put("0000000000000001-0000000000000001", b"precious");
            disk.fail_at(first + at, fault);
            let Err(failed) = receive(&disk, &bytes, bytes.len(), false) else {
                assert!(at > 4, "{at}");
                break;
            };
            let room = matches!(failed, StorageError::NoSpace { .. });
            // A sync that fails on a full disk has lost its data.
            assert!(!room || fault == Fault::NoSpace, "{failed:?}");
            disk.crash(Survival::Torn);
            let mut left = disk.clone();
            let strange = |name: &str| !name.starts_with("tmp-") && !name.starts_with("0000000000000001-");
            assert!(!left.list().unwrap().iter().any(|(name, _)| strange(name)));
            assert_eq!(disk.content("0000000000000001-0000000000000001").unwrap(), b"precious");
            receive(&disk, &bytes, bytes.len(), false).unwrap();
        }
    }
}

#[test]
fn a_snapshot_that_exceeds_a_quota_is_compressed_when_it_is_sent_again() {
    let bytes = payload(1, &[200]);
    let len = bytes.len() as u64;
    let (_, expected) = receive(&SimulatedDisk::new(1), &bytes, bytes.len(), false).unwrap();
    for (fault, falls_back) in [(Fault::NoSpace, true), (Fault::Broken, false)] {
        let compression = Compression::new(false);
        let attempt =
            |mut disk| receive_snapshot(&mut disk, &header(), &bytes[..], len, &compression, Ok, Ok);
        let failing = SimulatedDisk::new(1);
        failing.fail_at(position_of("write", &bytes), fault);
        attempt(failing).unwrap_err();
        // A transfer that breaks off says nothing about disk space.
        receive_snapshot(&mut SimulatedDisk::new(1), &header(), &bytes[..99], len, &compression, Ok, Ok)
            .unwrap_err();
        let (files, found) = attempt(SimulatedDisk::new(1)).unwrap();
        assert_eq!(files.bytes < len, falls_back);
        assert!(found[0].pages == expected[0].pages);
    }
}
