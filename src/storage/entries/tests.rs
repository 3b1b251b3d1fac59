use std::sync::atomic::{AtomicBool, Ordering};

use super::super::writer::tests::prepare;
use super::super::{DirectoryWriter, WriterConfig, WriterState};
use super::{PartReader, read_entries, scrub_log};
use crate::base::crc::{checksum, page_checksum};
use crate::base::{Entry, EntryKind, Index, LogReadError, PageNo, Payload, Prng, Term};
use crate::codec::command::encode_frames;
use crate::disk::{Disk, SimulatedDisk};
use crate::format::names::closed_name;
use crate::format::segment::{Before, SEGMENT_HEADER, encode_batch};
use crate::pages::DamagedPage;
use crate::storage::page_search::PageSearch;

fn writer(disk: &SimulatedDisk) -> DirectoryWriter<SimulatedDisk> {
    let state = WriterState { next_index: Index(1), ..WriterState::default() };
    let config = WriterConfig { block_size: 512, segment_bytes: 4096, prewrite: false };
    DirectoryWriter::new(disk.clone(), state, config)
}

/// An entry whose bytes and length follow from its place.
fn entry(index: u64, term: u64) -> Entry {
    let words = 1 + (index * 37 + term * 11) % 90;
    let bytes: Vec<u8> = (0..words).flat_map(|at| (index * 1000 + term + at).to_le_bytes()).collect();
    let payload = Payload::from_bytes(&bytes);
    Entry { index: Index(index), term: Term(term), kind: EntryKind::Command, payload }
}

fn entries(first: u64, last: u64, term: u64) -> Vec<Entry> {
    (first..=last).map(|index| entry(index, term)).collect()
}

fn read(disk: &SimulatedDisk, first: u64, last: u64) -> Result<Vec<Entry>, LogReadError> {
    read_entries(&mut disk.clone(), Index(first), Index(last))
}

#[test]
fn every_range_is_found_in_closed_and_open_segments_alike() {
    let disk = SimulatedDisk::new(1);
    let mut writer = writer(&disk);
    let mut prng = Prng::for_test(3);
    let mut last = 0;
    while last < 60 {
        let count = 1 + prng.below(4);
        writer.append(&[entries(last + 1, last + count, 1)]).unwrap();
        last += count;
        if prng.below(2) == 0 {
            prepare(&mut writer, &disk).unwrap();
        }
        for first in 1..=last {
            assert_eq!(read(&disk, first, last).unwrap(), entries(first, last, 1));
            let end = first + prng.below(last - first + 1);
            assert_eq!(read(&disk, first, end).unwrap(), entries(first, end, 1));
        }
    }
    assert!(disk.used_bytes() > 5 * 4096, "several segments");
    let refused = read(&disk, last, last + 1).unwrap_err();
    let expected = format!("entries {last} to {0}: {0} not found in a log from 1 to {last}", last + 1);
    assert_eq!(refused, expected.into());
}

fn large_writer(disk: &SimulatedDisk) -> DirectoryWriter<SimulatedDisk> {
    let state = WriterState { next_index: Index(1), ..WriterState::default() };
    let config = WriterConfig { block_size: 512, segment_bytes: 1 << 20, prewrite: false };
    DirectoryWriter::new(disk.clone(), state, config)
}

fn large(index: u64) -> Vec<Entry> {
    let payload = Payload::from_bytes(&[u8::try_from(index).unwrap(); 32 << 10]);
    vec![Entry { index: Index(index), term: Term(1), kind: EntryKind::Command, payload }]
}

/// A peer that lags gets one chunk after another: reading the log as a whole for each would take quadratic
/// time.
#[test]
fn a_piece_of_a_closed_segment_costs_what_it_holds_and_not_what_the_segment_does() {
    let disk = SimulatedDisk::new(1);
    let mut writer = large_writer(&disk);
    (1..=80).for_each(|index| writer.append(&[large(index)]).unwrap());
    let before = disk.read_bytes();
    assert_eq!(read(&disk, 20, 21).unwrap(), [large(20), large(21)].concat());
    let cost = disk.read_bytes() - before;
    // The entries, and the head of each entry before them.
    assert!(cost < (2 * 32 + 21 * 5) << 10, "{cost} bytes read");
    // A segment that is open is checked up to there.
    let before = disk.read_bytes();
    assert_eq!(read(&disk, 80, 80).unwrap(), large(80));
    let cost = disk.read_bytes() - before;
    assert!((1..2 << 20).contains(&cost), "{cost} bytes read");
}

#[test]
fn damaged_data_is_not_found_and_costs_no_more_than_what_depends_on_it() {
    let disk = SimulatedDisk::new(1);
    let mut writer = large_writer(&disk);
    (1..=40).for_each(|index| writer.append(&[large(index)]).unwrap());
    prepare(&mut writer, &disk).unwrap();
    let names: Vec<String> = disk.clone().list().unwrap().into_iter().map(|(name, _)| name).collect();
    for name in names {
        let mut content = disk.content(&name).unwrap();
        for damaged in [5, 38] {
            // Within the data of that entry, wherever it is.
            let place = content.windows(64).position(|bytes| bytes == [damaged; 64]);
            place.into_iter().for_each(|at| content[at + 7] ^= 1);
        }
        disk.put(&name, &content);
    }
    assert_eq!(read(&disk, 1, 4).unwrap(), (1..=4).flat_map(large).collect::<Vec<_>>());
    for (first, last) in [(5, 5), (4, 6), (38, 38), (39, 39), (37, 40)] {
        let found = read(&disk, first, last);
        let refused =
            found.map_or_else(|unread| unread.text, |found| format!("{} entries found", found.len()));
        assert!(refused.contains("not found in a log"), "{refused}");
    }
    // The name of a closed segment gives an entry's position, whatever is before it.
    assert_eq!(read(&disk, 6, 7).unwrap(), [large(6), large(7)].concat());
    assert_eq!(read(&disk, 37, 37).unwrap(), large(37));
}

#[test]
fn what_follows_a_damaged_open_segment_is_not_taken_for_what_is_missing_there() {
    let disk = SimulatedDisk::new(1);
    let mut writer = large_writer(&disk);
    (1..=33).for_each(|index| writer.append(&[large(index)]).unwrap());
    // Before the writer gives the first one its name, which it does later.
    let names: Vec<String> = disk.clone().list().unwrap().into_iter().map(|(name, _)| name).collect();
    for name in names.iter().filter(|name| name.starts_with("open-")) {
        let mut content = disk.content(name).unwrap();
        let place = content.windows(64).position(|bytes| bytes == [5; 64]);
        place.into_iter().for_each(|at| content[at + 7] ^= 1);
        disk.put(name, &content);
    }
    assert_eq!(read(&disk, 4, 4).unwrap(), large(4));
    let found = read(&disk, 5, 5).map(|found| found.len());
    assert_eq!(found.unwrap_err().text, "entries 5 to 5: 5 not found in a log from 1 to 4");
}

#[test]
fn what_was_taken_back_is_not_found_and_what_stands_there_now_is() {
    let disk = SimulatedDisk::new(1);
    let mut writer = writer(&disk);
    (0..10).for_each(|at| writer.append(&[entries(at * 3 + 1, at * 3 + 3, 1)]).unwrap());
    writer.truncate(Index(11)).unwrap();
    assert!(read(&disk, 5, 11).is_err());
    writer.append(&[entries(11, 14, 2)]).unwrap();
    let expected: Vec<Entry> = [entries(5, 10, 1), entries(11, 14, 2)].concat();
    assert_eq!(read(&disk, 5, 14).unwrap(), expected);
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a thread of the test")]
fn a_writer_at_work_never_makes_a_reader_find_an_entry_in_a_wrong_place() {
    let disk = SimulatedDisk::new(1);
    let mut writer = writer(&disk);
    writer.append(&[entries(1, 8, 1)]).unwrap();
    let over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut prng = Prng::for_test(9);
            let mut found = 0;
            while !over.load(Ordering::Relaxed) || found == 0 {
                let first = 1 + prng.below(200);
                let last = first + prng.below(20);
                let Ok(read) = read(&disk, first, last) else { continue };
                found += 1;
                for (index, got) in (first..=last).zip(&read) {
                    assert_eq!(*got, entry(index, got.term.0), "between {first} and {last}");
                }
            }
        });
        let mut prng = Prng::for_test(4);
        let mut last = 8;
        let mut term = 1;
        for _ in 0..600 {
            if last > 200 || prng.below(12) == 0 {
                last = prng.below(last);
                term += 1;
                writer.truncate(Index(last + 1)).unwrap();
            }
            let count = 1 + prng.below(5);
            writer.append(&[entries(last + 1, last + count, term)]).unwrap();
            last += count;
            if prng.below(3) == 0 {
                prepare(&mut writer, &disk).unwrap();
            }
        }
        over.store(true, Ordering::Relaxed);
        reader.join().unwrap();
    });
}

/// The name and the content of the only segment with entries.
fn segment(disk: &SimulatedDisk) -> (String, Vec<u8>) {
    let files = disk.clone().list().unwrap().into_iter();
    files
        .map(|(name, _)| (name.clone(), disk.content(&name).unwrap()))
        .find(|it| it.1.first() == Some(&1))
        .unwrap()
}

#[test]
fn no_flipped_bit_gives_other_entries() {
    let disk = SimulatedDisk::new(1);
    let mut writer = writer(&disk);
    (1..=3).for_each(|index| writer.append(&[entries(index, index, 1)]).unwrap());
    let (name, good) = segment(&disk);
    let mut refused = 0;
    for at in 0..good.iter().rposition(|byte| *byte != 0).unwrap() {
        let mut flipped = good.clone();
        flipped[at] ^= 1 << (at % 7);
        disk.put(&name, &flipped);
        match read(&disk, 2, 3) {
            Ok(found) => assert_eq!(found, entries(2, 3, 1), "byte {at}"),
            Err(_) => refused += 1,
        }
    }
    assert!(refused > 1000, "{refused}");
}

#[test]
fn each_part_of_an_entry_is_verified_when_it_is_read_and_costs_only_its_blocks() {
    let disk = SimulatedDisk::new(1);
    let mut prng = Prng::for_test(1);
    let bytes: Vec<u8> = (0..50_000).flat_map(|_| prng.next_u64().to_le_bytes()).collect();
    let second = Entry { payload: Payload::from_bytes(&bytes), ..entry(2, 1) };
    large_writer(&disk).append(&[vec![entry(1, 1), second]]).unwrap();
    let is_read = |reader: &mut PartReader, range: std::ops::Range<usize>| {
        let found = reader.read(&mut disk.clone(), Index(2), range.clone());
        found.map(|found| assert!(found[0].payload == Payload::from_bytes(&bytes[range]))).is_ok()
    };
    let mut reader = PartReader::default();
    for range in [0..8, 60_000..140_000, 399_000..400_000, 0..400_000] {
        assert!(is_read(&mut reader, range));
    }
    let before = disk.read_bytes();
    assert!(is_read(&mut reader, 300_000..304_096));
    assert!(disk.read_bytes() - before < 80_000);

    let (name, mut content) = segment(&disk);
    let at = content.windows(8).position(|found| found == &bytes[301_000..301_008]).unwrap();
    content[at] ^= 1;
    disk.put(&name, &content);
    assert!(!is_read(&mut reader, 300_000..304_096), "it was intact when the first part was read");
    assert!(is_read(&mut reader, 0..8));
    assert!(!is_read(&mut PartReader::default(), 0..8));
}

/// A segment with a batch for each entry.
fn segment_bytes(first: u64, last: u64) -> Vec<u8> {
    let mut bytes = SEGMENT_HEADER.to_vec();
    (first..=last).for_each(|index| encode_batch(&[entry(index, 1)], Before::Durable, &mut bytes));
    bytes
}

fn with_closed(ranges: &[(u64, u64)]) -> SimulatedDisk {
    let disk = SimulatedDisk::new(1);
    for &(first, last) in ranges {
        disk.put(&closed_name(Index(first), Index(last)), &segment_bytes(first, last));
    }
    disk
}

fn scrub(disk: &SimulatedDisk, oldest: u64, snapshot: u64, durable: u64) -> Vec<String> {
    scrub_log(&mut disk.clone(), Index(oldest), Index(snapshot), Index(durable)).unwrap()
}

#[test]
fn a_scrub_finds_a_gap_unless_it_lies_before_the_log_began() {
    let disk = with_closed(&[(1, 3), (7, 9)]);
    assert_eq!(scrub(&disk, 1, 0, 9), ["log entries 4 to 6 are missing"]);
    assert_eq!(scrub(&disk, 1, 9, 9), ["log entries 4 to 6 are missing"], "before the snapshot");
    assert_eq!(scrub(&disk, 1, 0, 5), ["log entries 4 to 5 are missing"], "at the durable end");
    assert_eq!(scrub(&disk, 1, 0, 12).last().unwrap(), "log entries 10 to 12 are missing");
    assert_eq!(scrub(&disk, 7, 9, 9), [""; 0]);
}

#[test]
fn a_scrub_finds_damage_in_closed_and_open_segments_up_to_the_durable_entry() {
    for (name, first, last) in [(closed_name(Index(1), Index(3)), 1, 3), ("open-1".to_owned(), 4, 6)] {
        let disk = with_closed(&[(1, 3)]);
        disk.put("open-1", &segment_bytes(4, 6));
        assert_eq!(scrub(&disk, 1, 0, 6), [""; 0]);
        let mut bytes = segment_bytes(first, last);
        *bytes.last_mut().unwrap() ^= 1;
        disk.put(&name, &bytes);
        assert_eq!(scrub(&disk, 1, 0, 6), [format!("log segment {name} is damaged at entry {last}")]);
        assert_eq!(scrub(&disk, 1, 0, last - 1), [""; 0]);
    }
}

/// The number of bytes that `work` reads.
fn cost_of(disk: &SimulatedDisk, work: impl FnOnce()) -> u64 {
    let before = disk.read_bytes();
    work();
    disk.read_bytes() - before
}

#[test]
fn open_segments_after_the_wanted_entries_are_not_read() {
    let disk = with_closed(&[(1, 3)]);
    let costs = || {
        let reading = cost_of(&disk, || assert_eq!(read(&disk, 1, 3).unwrap(), entries(1, 3, 1)));
        (reading, cost_of(&disk, || assert_eq!(scrub(&disk, 1, 0, 3), [""; 0])))
    };
    let alone = costs();
    disk.put("open-1", &segment_bytes(4, 6));
    assert_eq!(costs(), alone);
}

#[test]
fn a_segment_of_another_format_gives_no_entries_and_counts_as_damage() {
    let disk = SimulatedDisk::new(1);
    let name = closed_name(Index(1), Index(3));
    let mut bytes = segment_bytes(1, 3);
    bytes[0] += 1;
    disk.put(&name, &bytes);
    read(&disk, 1, 3).unwrap_err();
    assert_eq!(scrub(&disk, 1, 0, 3), [format!("log segment {name} is damaged at entry 1")]);
}

#[test]
fn a_batch_that_is_cut_short_is_damaged_even_if_its_checksum_matches_the_rest() {
    let disk = SimulatedDisk::new(1);
    let name = closed_name(Index(1), Index(1));
    let mut bytes = segment_bytes(1, 1);
    bytes.truncate(bytes.len() - 8);
    let sum = checksum(0, &bytes[40..]);
    bytes[12..16].copy_from_slice(&sum.to_le_bytes());
    disk.put(&name, &bytes);
    read(&disk, 1, 1).unwrap_err();
    assert_eq!(scrub(&disk, 1, 0, 1), [format!("log segment {name} is damaged at entry 1")]);
}

#[test]
fn a_search_for_pages_reads_no_segment_after_the_one_that_has_them() {
    let image = [7; 512];
    let payload = encode_frames(b"a", 512, vec![(PageNo(2), image.into())]);
    let mut bytes = SEGMENT_HEADER.to_vec();
    encode_batch(&[Entry { payload, ..entry(1, 1) }], Before::Durable, &mut bytes);
    let disk = with_closed(&[(2, 4)]);
    disk.put(&closed_name(Index(1), Index(1)), &bytes);
    let cost_up_to = |last| {
        let page = DamagedPage { no: PageNo(2), checksum: page_checksum(&image) };
        let mut search = PageSearch::new(b"a", [page]);
        let cost = cost_of(&disk, || search.read_log(&mut disk.clone(), Index(last)));
        assert_eq!(search.missing(), []);
        cost
    };
    assert_eq!(cost_up_to(4), cost_up_to(1));
}
